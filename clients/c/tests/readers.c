/* Calls the read-only functions of the API while other threads check seats out and in, and while
   the client sends heartbeats. It runs until its standard input ends; build it with
   -fsanitize=thread.

   ThreadSanitizer reports a missing lock only if nothing else orders the two accesses. So each
   reader thread calls one function and no other, and all threads share their handles and counters
   through relaxed atomics, which order nothing.

   Prints "ready" once every reader has seen every worker's seats held in several rounds. */

#include "../licraft.h"

#include <pthread.h>
#include <stdio.h>
#include <time.h>

#define LOAD(variable) __atomic_load_n(&(variable), __ATOMIC_RELAXED)
#define STORE(variable, value) __atomic_store_n(&(variable), (value), __ATOMIC_RELAXED)
#define WORKERS 3
#define ROUNDS 5

static licraft_client *client;
static licraft_seat *seats[WORKERS + 1]; /* the last one is held throughout, so it is renewed */
static int rounds[WORKERS], stopping;

static void pause_briefly(void) {
    struct timespec pause = {0, 1000000};
    nanosleep(&pause, NULL);
}

static int read_valid(licraft_seat *seat) {
    licraft_error why;
    return licraft_valid(seat, &why);
}

static int read_remaining(licraft_seat *seat) {
    return licraft_remaining(seat) > 0;
}

static int read_held(licraft_seat *seat) {
    licraft_report report = {.size = sizeof report};
    return licraft_held(seat, 0, &report);
}

static int read_text(licraft_seat *seat) {
    char id[100];
    return licraft_text(seat, NULL, "id", id, sizeof id) > 0;
}

static int read_idle(licraft_seat *seat) {
    return licraft_idle(seat, 0) == -1;
}

static int read_next(licraft_seat *unused) {
    licraft_report report = {.size = sizeof report};
    (void)unused;
    return licraft_next(client, 0, &report) != LICRAFT_CLOSED;
}

static int read_wake(licraft_seat *unused) {
    (void)unused;
    licraft_wake(client);
    return 1;
}

static int read_version(licraft_seat *unused) {
    (void)unused;
    return licraft_version() == LICRAFT_VERSION;
}

static struct reader {
    int (*read)(licraft_seat *);
    licraft_seat *seen[WORKERS + 1];
    pthread_t thread;
} readers[] = {{.read = read_valid}, {.read = read_remaining}, {.read = read_held},
               {.read = read_text},  {.read = read_idle},      {.read = read_next},
               {.read = read_wake},  {.read = read_version}};
#define READERS (sizeof readers / sizeof *readers)

static void *keep_reading(void *argument) {
    struct reader *reader = argument;
    for (; !LOAD(stopping); pause_briefly())
        for (int i = 0; i <= WORKERS; i++) {
            licraft_seat *seat = LOAD(seats[i]);
            if (reader->read(seat)) STORE(reader->seen[i], seat);
        }
    return NULL;
}

/* Alternates between the blocking and the asynchronous functions. */
static void *work(void *argument) {
    licraft_seat **slot = argument;
    long worker = slot - seats;
    for (int round = 0; !LOAD(stopping); STORE(rounds[worker], ++round)) {
        licraft_seat *seat = round % 2 ? licraft_request(client, "cad", 1, NULL, 60000, 0)
                                       : licraft_checkout(client, "cad", 1, 60, NULL, NULL);
        STORE(*slot, seat);
        for (size_t i = 0; i < READERS; i++)
            while (LOAD(readers[i].seen[worker]) != seat && !LOAD(stopping)) pause_briefly();
        if (round % 2) licraft_release(seat);
        else licraft_checkin(seat);
    }
    return NULL;
}

int main(void) {
    pthread_t workers[WORKERS];
    licraft_error why;
    client = licraft_open(NULL, &why);
    if (client) seats[WORKERS] = licraft_checkout(client, "cad", 1, 60, NULL, &why);
    if (!seats[WORKERS]) return fprintf(stderr, "%s\n", why.text), 1;
    for (size_t i = 0; i < READERS; i++)
        if (pthread_create(&readers[i].thread, NULL, keep_reading, &readers[i])) return 1;
    for (int i = 0; i < WORKERS; i++)
        if (pthread_create(&workers[i], NULL, work, &seats[i])) return 1;
    for (int i = 0; i < WORKERS; i++)
        while (LOAD(rounds[i]) < ROUNDS) pause_briefly();
    puts("ready");
    fflush(stdout);
    while (getchar() != EOF) continue;
    STORE(stopping, 1);
    for (int i = 0; i < WORKERS; i++) pthread_join(workers[i], NULL);
    for (size_t i = 0; i < READERS; i++) pthread_join(readers[i].thread, NULL);
    licraft_close(client);
    return 0;
}
