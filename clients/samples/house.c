/* An application that runs unchanged under every license model: docs/sell/license-models.rst. */

#include "licraft.h"

#include <stdio.h>

static const char vendor_key[] =
#include "vendor_key.h"
    ;

static void show_license(licraft_seat *seat) {
    char text[LICRAFT_FEATURE_SIZE];
    if (licraft_text(seat, NULL, "model", text, sizeof text) > 0) printf("license: %s\n", text);
    if (licraft_text(seat, NULL, "expires", text, sizeof text) > 0) printf("last day: %s\n", text);
    int units = licraft_paid(seat, NULL, text, sizeof text);
    if (units >= 0) printf("paid: %d %s\n", units, text);
}

int main(void) {
    const char *parts[] = {"walls", "roof", "door"};
    licraft_report report = {.size = sizeof report};

    licraft_client *client = licraft_new();
    licraft_set(client, "vendor_key", vendor_key);
    licraft_set(client, "grace", "3600"); /* in an outage, licraft_held pauses this long */
    licraft_seat *seat = licraft_request(client, "cad", 1, NULL, 0, 0);

    if (licraft_held(seat, -1, &report)) show_license(seat);
    for (int i = 0; i < 3 && licraft_held(seat, -1, &report); i++) puts(parts[i]);
    if (!report.held) fprintf(stderr, "cannot run: %s\n", report.text);
    licraft_close(client); /* checks in the seat */
    return !report.held;
}
