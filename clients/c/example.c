/* Draw a house while there is a seat of cad. */

#include "licraft.h"

#include <stdio.h>

static const char vendor_key[] =
#include "vendor_key.h"
    ;

int main(void) {
    const char *parts[] = {"walls", "roof", "door"};
    licraft_report report = {.size = sizeof report};

    licraft_client *client = licraft_new();
    licraft_set(client, "vendor_key", vendor_key);
    licraft_set(client, "grace", "3600"); /* in an outage, licraft_held pauses this long */
    licraft_seat *seat = licraft_request(client, "cad", 1, NULL, 10000, 0);

    for (int i = 0; i < 3 && licraft_held(seat, -1, NULL); i++) {
        puts(parts[i]); /* your program works here */
        while (licraft_next(client, 1000, &report) != LICRAFT_NOTHING) {
            if (report.event == LICRAFT_WARNING) fprintf(stderr, "save now: %s\n", report.text);
            if (report.event == LICRAFT_CA_EXPIRING) fprintf(stderr, "%s\n", report.text);
        }
    }
    if (!licraft_held(seat, -1, &report)) fprintf(stderr, "no license: %s\n", report.text);
    licraft_close(client); /* gives the seat back */
    return !report.held;
}
