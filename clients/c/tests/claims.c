/* Test driver for the asynchronous API. It reads one command per line and prints one result line
   for each, with tab-separated fields. It also runs on Windows. */

#include "../licraft.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#ifndef _WIN32
#include <pthread.h>
#include <sys/time.h>
#include <time.h>
#endif

#define SEATS 200

static licraft_client *client;
static licraft_seat *seats[SEATS];

static void show(const licraft_report *report) {
    printf("%d\t%d\t%d\t%.0f\t%.0f\t%.0f\t%d\t%d\t%s\t%s\n", report->event, report->code,
           report->held, (double)report->tag, (double)report->left_ms, (double)report->ttl_ms,
           report->place, report->license_days, report->server, report->text);
}

#ifndef _WIN32
static int days_ahead;

/* Replaces the C library's function, so that the `days` command changes the client's date. */
time_t time(time_t *into) {
    struct timeval now;
    gettimeofday(&now, NULL);
    time_t shifted = now.tv_sec + 86400L * __atomic_load_n(&days_ahead, __ATOMIC_RELAXED);
    return into ? *into = shifted : shifted;
}

static pthread_t waiter;
static licraft_report heard;

/* Wait indefinitely for a seat, or for an event if `seat` is NULL. */
static void *wait_long(void *seat) {
    heard.size = sizeof heard;
    if (seat) licraft_held(seat, -1, &heard);
    else licraft_next(client, -1, &heard);
    return NULL;
}
#endif

int main(void) {
    char line[30000], text[1000];
    client = licraft_new();
    printf("%u %d\n", (unsigned)licraft_version(), (int)sizeof(licraft_report));
    while (fflush(stdout), fgets(line, sizeof line, stdin)) {
        const char *word[7] = {0}, *command = line;
        licraft_report report = {0};
        line[strcspn(line, "\r\n")] = 0;
        for (int i = 1, at = 0; i < 7 && line[at += (int)strcspn(line + at, "\t")]; i++)
            line[at++] = 0, word[i] = line + at;
        /* The seventh word has the license options, with spaces for line breaks. */
        for (char *at = (char *)word[6]; at && (at = strchr(at, ' '));) *at = '\n';
        int number = word[1] ? atoi(word[1]) : 0;
        licraft_seat **seat = &seats[number >= 0 && number < SEATS ? number : 0];
        report.size = sizeof report;
        if (!strcmp(command, "set")) {
            printf("%d\n", licraft_set(client, word[1], word[2]));
        } else if (!strcmp(command, "request")) {
            *seat = licraft_request(client, word[2], atoi(word[3]), word[5], atoi(word[4]),
                                    (uint64_t)number);
            printf("%d\n", *seat != NULL);
        } else if (!strcmp(command, "with")) {
            *seat = licraft_request_with(client, word[2], atoi(word[3]), *word[5] ? word[5] : NULL,
                                         word[6], atoi(word[4]), (uint64_t)number);
            printf("%d\n", *seat != NULL);
        } else if (!strcmp(command, "any")) {
            *seat = licraft_request_any(client, word[2], word[5], atoi(word[3]), NULL, word[6],
                                        atoi(word[4]), (uint64_t)number);
            printf("%d\n", *seat != NULL);
        } else if (!strcmp(command, "paid")) {
            int units = licraft_paid(*seat, word[2], text, LICRAFT_FEATURE_SIZE);
            printf("%d\t%s\n", units, text);
        } else if (!strcmp(command, "offline")) {
            int code = licraft_offline_take(client, word[2], atoi(word[3]), word[5], word[6],
                                            atoi(word[4]), &report);
            if (code == report.code) show(&report);
            else puts("the result differs from the report");
        } else if (!strcmp(command, "return")) {
            if (licraft_offline_return(client, word[1], &report) == report.code) show(&report);
            else puts("the result differs from the report");
        } else if (!strcmp(command, "activate")) {
            licraft_activate(client, word[1], word[2], word[3], &report), show(&report);
        } else if (!strcmp(command, "deactivate")) {
            licraft_deactivate(client, word[1], &report), show(&report);
        } else if (!strcmp(command, "held")) {
            licraft_held(*seat, atoi(word[2]), &report), show(&report);
            /* Act like an application that was built with an older, shorter report struct.. */
        } else if (!strcmp(command, "short")) {
            report.size = 16, report.tag = 77;
            licraft_held(*seat, 0, &report), show(&report);
        } else if (!strcmp(command, "next")) {
            licraft_next(client, number, &report), show(&report);
        } else if (!strcmp(command, "text")) {
            int length = licraft_text(*seat, word[4], word[2], text, atoi(word[3]));
            printf("%d\t%s\n", length, text);
        } else if (!strcmp(command, "machine")) {
            int length = licraft_machine_id(text, number);
            printf("%d\t%s\n", length, text);
        } else if (!strcmp(command, "idle")) {
            printf("%.0f\n", (double)licraft_idle(*seat, atoi(word[2])));
        } else if (!strcmp(command, "checkin")) {
            printf("%d\n", licraft_checkin(*seat));
        } else if (!strcmp(command, "release")) {
            licraft_release(*seat), puts("done");
        } else if (!strcmp(command, "wake")) {
            licraft_wake(client), puts("done");
        } else if (!strcmp(command, "close")) {
            licraft_close(client), puts("done");
        } else if (!strcmp(command, "exit")) {
            puts("done"), exit(0);
#ifndef _WIN32
        } else if (!strcmp(command, "days")) {
            __atomic_store_n(&days_ahead, number, __ATOMIC_RELAXED), puts("done");
        } else if (!strcmp(command, "wait")) {
            printf("%d\n", pthread_create(&waiter, NULL, wait_long, word[1] ? *seat : NULL));
        } else if (!strcmp(command, "join")) {
            pthread_join(waiter, NULL), show(&heard);
#endif
        } else {
            puts("no such command");
        }
    }
    licraft_close(client);
    return 0;
}
