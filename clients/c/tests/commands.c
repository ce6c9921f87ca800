/* Test driver for the blocking API. It reads one command per line and prints one result line for
   each. Lost seats are reported on separate lines that start with `lost`. */

#include "../licraft.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#define SEATS 2000

static licraft_client *client;
static licraft_seat *seats[SEATS];

static void lost(licraft_seat *seat, const licraft_error *why, void *does) {
    sigset_t off;
    pthread_sigmask(SIG_BLOCK, NULL, &off);
    printf("lost%s: %s\n", sigismember(&off, SIGSEGV) || sigismember(&off, SIGTERM) ? " deaf" : "",
           why->text);
    if (!strcmp(does, "checkin")) licraft_checkin(seat);
    if (!strcmp(does, "close")) licraft_close(client);
    if (!strcmp(does, "exit")) exit(3);
    if (!strcmp(does, "block")) sleep(1), puts("lost: goes on");
    if (!strcmp(does, "hang")) sleep(3600);
}

static void close_again(void) {
    licraft_close(client);
}

/* Exhaust the file descriptors, as an application with many open files would. */
static int fill(void) {
    int count = 0;
    while (open("/dev/null", O_RDONLY) >= 0) count++;
    return count;
}

/* Report the state of a seat as seen from a forked child. */
static void look_in_child(licraft_seat *seat) {
    fflush(stdout);
    pid_t child = fork();
    if (!child) {
        licraft_error why, denied;
        int valid = licraft_valid(seat, &why), code = licraft_checkin(seat);
        licraft_seat *another = licraft_checkout(client, "cad", 1, 0, NULL, &denied);
        licraft_close(client);
        printf("child %d %d %d %s\n", valid, code, another != NULL, why.text);
        fflush(stdout);
        _exit(0);
    }
    waitpid(child, NULL, 0);
}

static void *wait_for_a_seat(void *unused) {
    licraft_error error;
    (void)unused;
    licraft_checkout(client, "cad", 1, 3600, NULL, &error);
    printf("waited %d %s\n", error.code, error.text);
    return NULL;
}

int main(int count, char **arguments) {
    licraft_settings settings = {0};
    licraft_error error;
    char line[1000], command[20], feature[300], key[1000] = "";
    char nothing[] = "", *does = nothing;
    int waits = 0;
    pthread_t waiting;
    for (int i = 1; i + 1 < count; i += 2) {
        if (!strcmp(arguments[i], "ca")) settings.ca_file = arguments[i + 1];
        if (!strcmp(arguments[i], "user")) settings.user = arguments[i + 1];
        if (!strcmp(arguments[i], "by_hand")) settings.by_hand = atoi(arguments[i + 1]);
        if (!strcmp(arguments[i], "lost")) does = arguments[i + 1];
        if (strcmp(arguments[i], "key")) continue;
        FILE *file = fopen(arguments[i + 1], "r");
        if (file) key[fread(key, 1, sizeof key - 1, file)] = 0, fclose(file);
        settings.vendor_key = key;
    }
    settings.on_lost = lost;
    settings.context = does;
    setvbuf(stdout, NULL, _IOLBF, 0);
    if (!strcmp(does, "exit")) atexit(close_again);
    client = licraft_open(&settings, &error);
    printf("open %d %s\n", error.code, error.text);
    while (client && fgets(line, sizeof line, stdin)) {
        int number = 0;
        long many = 1;
        double wait_s = 0;
        if (sscanf(line, "%19s %d %299s %ld %lf", command, &number, feature, &many, &wait_s) < 1)
            continue;
        if (!strcmp(command, "checkout")) {
            seats[number] = licraft_checkout(client, feature, many, wait_s, NULL, &error);
            printf("checkout %d %s\n", error.code, error.text);
        } else if (!strcmp(command, "license")) {
            printf("license %d\n", licraft_set(client, "license", feature));
        } else if (!strcmp(command, "valid")) {
            int valid = licraft_valid(seats[number], &error);
            printf("valid %d %.1f %s\n", valid, licraft_remaining(seats[number]), error.text);
        } else if (!strcmp(command, "checkin")) {
            printf("checkin %d\n", licraft_checkin(seats[number]));
            seats[number] = NULL;
        } else if (!strcmp(command, "heartbeat")) {
            printf("heartbeat %.1f\n", licraft_heartbeat(client));
        } else if (!strcmp(command, "fork")) {
            look_in_child(seats[number]);
        } else if (!strcmp(command, "start")) {
            fflush(stdout);
            /* Count the connections that a child process inherits. */
            if (system(
                    "echo started $(readlink /proc/$$/fd/* | sed -n 's/socket:.\\([0-9]*\\)./\\1/p'"
                    " | grep -cwFf - /proc/net/tcp)"))
                return 1;
        } else if (!strcmp(command, "fill")) {
            printf("filled %d\n", fill() > 0);
        } else if (!strcmp(command, "wait")) {
            waits = !pthread_create(&waiting, NULL, wait_for_a_seat, NULL);
        } else if (!strcmp(command, "exit")) {
            return 0;
        } else if (!strcmp(command, "close")) {
            break;
        }
    }
    licraft_close(client);
    if (waits) pthread_join(waiting, NULL);
    /* Garbage collectors free what they find in any order. */
    for (int i = 0; i < SEATS; i++)
        if (seats[i] && (licraft_valid(seats[i], NULL) || licraft_checkin(seats[i]))) return 1;
    puts("closed");
    return 0;
}
