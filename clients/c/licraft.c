/* A client of licraft's HTTP API. licraft.h says what it does, docs/http.rst which rules it keeps.

   SPDX-License-Identifier: Apache-2.0
   SPDX-FileCopyrightText: The licraft maintainers

   A seat is valid for `ttl` seconds from when the request was sent that granted or renewed it. One
   lock guards all that threads share. No thread holds it while a request is under way, or while a
   function of the program runs.

   Compile it with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM to check proofs by the vendor's key. */

#define _POSIX_C_SOURCE 200809L
#define _DEFAULT_SOURCE
#define _DARWIN_C_SOURCE
#define _CRT_RAND_S

#include "licraft.h"

#include <curl/curl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_SERVERS 64
#define URL_SIZE 513
#define NAME_SIZE 129
#define ID_SIZE 129
#define KEY_SIZE 64
#define NONCE_SIZE 33
#define MAX_KEYS 5    /* of a vendor: so many fingerprints fit into a request for a proof */
#define ASKS_SIZE 129 /* such a request: `2.RANDOM.FINGERPRINT,FINGERPRINT` */
#define TOKEN_SIZE 2049
#define FEATURE_SIZE 513
#define REASONS_SIZE 400
#define MAX_ANSWER (4 << 20)
#define MAX_TTL_S (366 * 86400.0)
#define BATCH_SEATS 500
#define BATCH_BYTES (128 * 1024)
#define IDLE_LINES 4

#define SUSPECT_S 5.0 /* how long a server that did not help is asked after the others */
#define HANG_S 0.35   /* how long a server may be silent before it is doubted */
#define ANSWER_S 5.0  /* how long a server that works may take for an answer */
#define WATCH_S 15.0  /* how often a server in whose queue we wait is looked at */
#define LOOK_S 1.0    /* the clock is read this often: timers stand still while a machine sleeps */

#ifndef SLICE_S
#define SLICE_S 40.0 /* how long one request waits there: proxies end silent connections */
#endif
#ifndef CLOSE_S
#define CLOSE_S 3.0 /* how long the end of a client may take, or a wait for `on_lost` */
#endif

/* The program knows clients and seats by numbers: see "Handles". A child process made by fork has
   no right to those of its parent, which are not above `inherited`. */
static uintptr_t last_handle = 0x10000, inherited = 0x10000;

#if defined _WIN32

/* ---- Windows: clock, lock, thread, names ---- */

#include <process.h>
#include <time.h>
#include <windows.h>

typedef DWORD thread_id;
typedef CONDITION_VARIABLE signal_to;

struct thread {
    HANDLE handle;
    void (*work)(void *);
    void *with;
    int runs;
};

struct hush {
    int unused;
};

static SRWLOCK mutex = SRWLOCK_INIT;

static double clock_s(void) {
    return (double)GetTickCount64() / 1000;
}

static void lock(void) {
    AcquireSRWLockExclusive(&mutex);
}

static void unlock(void) {
    ReleaseSRWLockExclusive(&mutex);
}

static int signal_open(signal_to *change) {
    InitializeConditionVariable(change);
    return 1;
}

static void await(signal_to *change, double seconds) {
    SleepConditionVariableSRW(change, &mutex, (DWORD)(seconds * 1000) + 1, 0);
}

static void tell(signal_to *change) {
    WakeAllConditionVariable(change);
}

static void signal_close(signal_to *change) {
    (void)change;
}

static unsigned __stdcall run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return 0;
}

static int start_thread(struct thread *thread, void (*work)(void *), void *with,
                        int calls_program) {
    (void)calls_program;
    thread->work = work, thread->with = with;
    thread->handle = (HANDLE)_beginthreadex(NULL, 0, run_thread, thread, 0, NULL);
    return thread->runs = thread->handle != NULL;
}

static void end_thread(struct thread *thread) {
    if (!thread->handle) return;
    if (!thread->runs) WaitForSingleObject(thread->handle, INFINITE);
    CloseHandle(thread->handle);
}

static thread_id this_thread(void) {
    return GetCurrentThreadId();
}

static int same_thread(thread_id one, thread_id other) {
    return one == other;
}

static long this_process(void) {
    return (long)GetCurrentProcessId();
}

static void nap(void) {
    Sleep(2);
}

static void hush_begin(struct hush *hush) {
    (void)hush;
}

static void hush_end(struct hush *hush) {
    (void)hush;
}

static int random_bytes(unsigned char *into, size_t size) {
    for (size_t i = 0; i < size; i++) {
        unsigned value;
        if (rand_s(&value)) return 0;
        into[i] = (unsigned char)value;
    }
    return 1;
}

static int keep_private(void *unused, curl_socket_t connection, curlsocktype purpose) {
    (void)unused, (void)purpose;
    SetHandleInformation((HANDLE)connection, HANDLE_FLAG_INHERIT, 0);
    return CURL_SOCKOPT_OK;
}

static void host_name(char *into, size_t size) {
    const char *name = getenv("COMPUTERNAME");
    snprintf(into, size, "%s", name ? name : "");
}
#else

/* ---- Linux and macOS: clock, lock, thread, names ---- */

#include <fcntl.h>
#include <pthread.h>
#define AWAY_NS (400 * 86400 * 1000000000LL)

#include <signal.h>
#include <sys/random.h>
#include <time.h>
#include <unistd.h>

/* Nanoseconds since the machine was started, also those in which it slept. */
static long long uptime_ns(void) {
    struct timespec now = {0, 0};
#if defined __linux__
    clock_gettime(CLOCK_BOOTTIME, &now);
#elif defined __APPLE__
    clock_gettime(CLOCK_MONOTONIC, &now);
#else
#error "name this system's clock that goes on while the machine sleeps"
#endif
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Seconds on a clock that nobody can set, and that goes on while the machine sleeps. A program that
   is started again from a checkpoint may find a shorter uptime. Nobody knows how long it was away,
   so this clock leaps ahead by more than any seat lasts. */
static double clock_s(void) {
    static long long latest, ahead;
    while (1) {
        /* In this order: the uptime shows no less than when another thread read it. */
        long long before = __atomic_load_n(&latest, __ATOMIC_SEQ_CST);
        long long shift = __atomic_load_n(&ahead, __ATOMIC_SEQ_CST);
        long long uptime = uptime_ns(), now = uptime + shift;
        if (now >= before) {
            __atomic_compare_exchange_n(&latest, &before, now, 0, __ATOMIC_SEQ_CST,
                                        __ATOMIC_SEQ_CST);
            return (double)now / 1e9;
        }
        __atomic_compare_exchange_n(&ahead, &shift, before - uptime + AWAY_NS, 0, __ATOMIC_SEQ_CST,
                                    __ATOMIC_SEQ_CST);
    }
}

typedef pthread_t thread_id;
typedef pthread_cond_t signal_to;

struct thread {
    pthread_t handle;
    void (*work)(void *);
    void *with;
    int started, runs;
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static long this_process(void) {
    return (long)getpid();
}

static void nap(void) {
    struct timespec pause = {0, 2000000};
    nanosleep(&pause, NULL);
}

/* Give a child process made by fork a lock of its own: a thread that held the lock in the parent
   does not exist here, and would never open it. */
static void own_lock(void) {
    static long owner;
    long process = this_process(), found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
    while (found != process) {
        if (found == -process) { /* another thread is doing so */
            nap();
            found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
        } else if (__atomic_compare_exchange_n(&owner, &found, -process, 0, __ATOMIC_ACQ_REL,
                                               __ATOMIC_ACQUIRE)) {
            pthread_mutex_init(&mutex, NULL);
            inherited = last_handle;
            __atomic_store_n(&owner, found = process, __ATOMIC_RELEASE);
        }
    }
}

static void lock(void) {
    own_lock();
    pthread_mutex_lock(&mutex);
}

/* Take the lock if that takes no more than some seconds: a signal's handler may have called `exit`
   on the thread that holds it. */
static int lock_within(double seconds) {
    double until = clock_s() + seconds;
    own_lock();
    while (pthread_mutex_trylock(&mutex)) {
        if (clock_s() > until) return 0;
        nap();
    }
    return 1;
}

static void unlock(void) {
    pthread_mutex_unlock(&mutex);
}

static int signal_open(signal_to *change) {
    pthread_condattr_t how;
    if (pthread_condattr_init(&how)) return 0;
#if !defined __APPLE__
    pthread_condattr_setclock(&how, CLOCK_MONOTONIC); /* a wall clock may be set back */
#endif
    int good = !pthread_cond_init(change, &how);
    pthread_condattr_destroy(&how);
    return good;
}

/* Wait until somebody tells of a change, or for some seconds. The caller has the lock. */
static void await(signal_to *change, double seconds) {
    struct timespec until = {0, 0};
    long whole = (long)seconds, rest = (long)((seconds - (double)whole) * 1e9);
#if defined __APPLE__
    until.tv_sec = whole, until.tv_nsec = rest;
    pthread_cond_timedwait_relative_np(change, &mutex, &until);
#else
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += whole + (until.tv_nsec + rest) / 1000000000;
    until.tv_nsec = (until.tv_nsec + rest) % 1000000000;
    pthread_cond_timedwait(change, &mutex, &until);
#endif
}

static void tell(signal_to *change) {
    pthread_cond_broadcast(change);
}

static void signal_close(signal_to *change) {
    pthread_cond_destroy(change);
}

static void *run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return NULL;
}

/* Start a thread. It gets no signals, for the program's own threads handle them, but those of its
   own faults. A thread that calls the program gets the same ones as the thread that starts it. */
static int start_thread(struct thread *thread, void (*work)(void *), void *with,
                        int calls_program) {
    static const int own[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGABRT, SIGSYS};
    sigset_t others, before;
    thread->work = work, thread->with = with;
    sigfillset(&others);
    for (size_t i = 0; i < sizeof own / sizeof *own; i++) sigdelset(&others, own[i]);
    if (calls_program) sigemptyset(&others);
    pthread_sigmask(SIG_BLOCK, &others, &before);
    thread->started = thread->runs = !pthread_create(&thread->handle, NULL, run_thread, thread);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return thread->started;
}

/* Wait for the last steps of a thread that has done its work, and leave one alone that has not. */
static void end_thread(struct thread *thread) {
    if (!thread->started) return;
    if (thread->runs) pthread_detach(thread->handle);
    else pthread_join(thread->handle, NULL);
}

static thread_id this_thread(void) {
    return pthread_self();
}

static int same_thread(thread_id one, thread_id other) {
    return pthread_equal(one, other);
}

/* TLS libraries write to broken connections, which ends a program that does not expect SIGPIPE. */
struct hush {
    sigset_t before;
    int pending;
};

static int pipe_pending(void) {
    sigset_t pending;
    return !sigpending(&pending) && sigismember(&pending, SIGPIPE) == 1;
}

static void hush_begin(struct hush *hush) {
    sigset_t pipe;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    hush->pending = pipe_pending();
    pthread_sigmask(SIG_BLOCK, &pipe, &hush->before);
}

static void hush_end(struct hush *hush) {
    sigset_t pipe;
    int number;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    if (!hush->pending && pipe_pending()) sigwait(&pipe, &number);
    pthread_sigmask(SIG_SETMASK, &hush->before, NULL);
}

/* The kernel gives them without a file, which a program may have no descriptor left for. */
static int random_bytes(unsigned char *into, size_t size) {
    return !getentropy(into, size);
}

/* Keep a connection from programs that this one starts. */
static int keep_private(void *unused, curl_socket_t connection, curlsocktype purpose) {
    (void)unused, (void)purpose;
    return fcntl(connection, F_SETFD, FD_CLOEXEC) ? CURL_SOCKOPT_ERROR : CURL_SOCKOPT_OK;
}

static void host_name(char *into, size_t size) {
    if (gethostname(into, size)) *into = 0;
    into[size - 1] = 0;
}
#endif


/* ---- Texts ---- */

/* A text that grows; `data` is NULL once there was no memory for it. */
struct text {
    char *data;
    size_t size, room;
    int failed;
};

static void add_bytes(struct text *text, const char *from, size_t size) {
    if (text->failed) return;
    if (text->size + size >= text->room) {
        size_t room = 2 * (text->size + size) + 64;
        char *data = realloc(text->data, room);
        if (!data) {
            free(text->data);
            text->data = NULL;
            text->failed = 1;
            return;
        }
        text->data = data, text->room = room;
    }
    memcpy(text->data + text->size, from, size);
    text->size += size;
    text->data[text->size] = 0;
}

static void add(struct text *text, const char *more) {
    add_bytes(text, more, strlen(more));
}

/* The length of the UTF-8 character that `at` begins with; 0 if it is none. */
static int character(const char *at) {
    const unsigned char *byte = (const unsigned char *)at;
    int length = *byte < 0x80   ? 1
                 : *byte < 0xc2 ? 0
                 : *byte < 0xe0 ? 2
                 : *byte < 0xf0 ? 3
                 : *byte < 0xf5 ? 4
                                : 0;
    for (int i = 1; i < length; i++)
        if ((byte[i] & 0xc0) != 0x80) return 0;
    if ((*byte == 0xe0 && byte[1] < 0xa0) || (*byte == 0xed && byte[1] > 0x9f)) return 0;
    if ((*byte == 0xf0 && byte[1] < 0x90) || (*byte == 0xf4 && byte[1] > 0x8f)) return 0;
    return length;
}

/* Add a text as JSON, written as servers write it: proofs are signed over such texts. */
static void add_quoted(struct text *text, const char *value, int most) {
    static const char special[] = "\"\\\b\f\n\r\t", names[] = "\"\\bfnrt";
    add(text, "\"");
    for (int length; *value && most > 0; value += length ? length : 1, most--) {
        const char *found = strchr(special, *value);
        char escaped[8];
        length = character(value);
        if (found) {
            snprintf(escaped, sizeof escaped, "\\%c", names[found - special]);
            add(text, escaped);
        } else if (length == 1 && (unsigned char)*value < 0x20) {
            snprintf(escaped, sizeof escaped, "\\u%04x", (unsigned)*value);
            add(text, escaped);
        } else {
            add_bytes(text, length ? value : "?", length ? (size_t)length : 1);
        }
    }
    add(text, "\"");
}

/* Add JSON by a pattern, in which ' stands for a quotation mark, ? for a text, ^ for one of which
   servers take 128 characters, # for a whole number, and % for one of thousandths: printf would
   write a comma there if the program's locale has one. All numbers are doubles. */
static void put(struct text *text, const char *pattern, ...) {
    va_list values;
    va_start(values, pattern);
    for (; *pattern; pattern++) {
        char digits[40];
        if (*pattern == '?' || *pattern == '^') {
            add_quoted(text, va_arg(values, const char *), *pattern == '^' ? 128 : TOKEN_SIZE);
        } else if (*pattern == '#') {
            snprintf(digits, sizeof digits, "%.0f", va_arg(values, double));
            add(text, digits);
        } else if (*pattern == '%') {
            double number = va_arg(values, double);
            long whole = (long)number;
            snprintf(digits, sizeof digits, "%ld.%03d", whole,
                     (int)((number - (double)whole) * 1000));
            add(text, digits);
        } else {
            add_bytes(text, *pattern == '\'' ? "\"" : pattern, 1);
        }
    }
    va_end(values);
}

/* Whether a character shows: controls could change a terminal, others the order of its text. */
static int shows(const char *at, int length) {
    const unsigned char *byte = (const unsigned char *)at;
    if (length == 1) return *byte >= 0x20 && *byte != 0x7f;
    if (length == 2) return *byte != 0xc2 || byte[1] >= 0xa0;
    if (length == 3 && *byte == 0xe2 && byte[1] == 0x80)
        return byte[2] < 0x8b || (byte[2] > 0x8f && byte[2] < 0xa8) || byte[2] > 0xae;
    return length == 4 || (length == 3 && !(*byte == 0xe2 && byte[1] == 0x81 && byte[2] >= 0xa0));
}

/* Set an error; whatever a server has said becomes one printable line. Returns the code. */
static int fail(licraft_error *error, int code, const char *format, ...) {
    va_list values;
    if (!error) return code;
    error->code = code;
    va_start(values, format);
    vsnprintf(error->text, sizeof error->text, format, values);
    va_end(values);
    for (char *at = error->text; *at;) {
        int length = character(at);
        if (!shows(at, length)) memset(at, ' ', length ? (size_t)length : 1);
        at += length ? length : 1;
    }
    return code;
}


/* ---- JSON: enough to read answers. A value is the place in the text where it begins. ---- */

static const char *blank(const char *at) {
    return at + strspn(at, " \t\r\n");
}

static const char *after_string(const char *at) {
    if (*at++ != '"') return NULL;
    while (*at != '"') {
        if (*at == '\\') at++;
        if (!*at++) return NULL;
    }
    return at + 1;
}

/* Where the value ends; NULL if it is none, or is nested too deeply. */
static const char *after(const char *at, int depth) {
    if (*at == '"') return after_string(at);
    if (*at != '{' && *at != '[') {
        size_t length = strspn(at, "+-.0123456789Eaeflnrstu");
        return length ? at + length : NULL;
    }
    char end = *at == '{' ? '}' : ']';
    if (!depth) return NULL;
    at = blank(at + 1);
    if (*at == end) return at + 1;
    for (;;) {
        if (end == '}') {
            if (!(at = after_string(at)) || *(at = blank(at)) != ':') return NULL;
            at = blank(at + 1);
        }
        if (!(at = after(at, depth - 1))) return NULL;
        at = blank(at);
        if (*at == end) return at + 1;
        if (*at != ',') return NULL;
        at = blank(at + 1);
    }
}

#define DEPTH 16

/* The text's value if all of it is JSON, else NULL. What follows reads such values only. */
static const char *json(const char *text) {
    const char *value = text ? blank(text) : NULL, *end = value ? after(value, DEPTH) : NULL;
    return end && !*blank(end) ? value : NULL;
}

/* The member of an object, or NULL. */
static const char *member(const char *object, const char *name) {
    size_t length = strlen(name);
    if (!object || *object != '{') return NULL;
    for (const char *at = blank(object + 1); *at == '"';) {
        int found = !strncmp(at + 1, name, length) && at[length + 1] == '"';
        at = blank(blank(after_string(at)) + 1);
        if (found) return at;
        at = blank(after(at, DEPTH));
        if (*at == ',') at = blank(at + 1);
    }
    return NULL;
}

/* The element behind another one, or the first one of an array; NULL at the end. */
static const char *first(const char *array) {
    if (!array || *array != '[') return NULL;
    array = blank(array + 1);
    return *array == ']' ? NULL : array;
}

static const char *next(const char *element) {
    element = element ? blank(after(element, DEPTH)) : "";
    return *element == ',' ? blank(element + 1) : NULL;
}

static unsigned hex4(const char *at) {
    unsigned value = 0;
    for (int i = 0; i < 4; i++) {
        const char *digits = "0123456789abcdef0123456789ABCDEF",
                   *found = at[i] ? strchr(digits, at[i]) : NULL;
        if (!found) return 0;
        value = 16 * value + (unsigned)(found - digits) % 16;
    }
    return value;
}

/* Decode a string. Returns 0, and an empty text, if it is none or does not fit. */
static int string_of(const char *value, char *into, size_t size) {
    char *to = into, *end = into + size - 1;
    *into = 0;
    if (!value || *value != '"') return 0;
    for (const char *at = value + 1; *at != '"';) {
        static const char names[] = "\"\\/bfnrt", special[] = "\"\\/\b\f\n\r\t";
        unsigned code = (unsigned char)*at++;
        char bytes[4];
        int count = 1;
        bytes[0] = (char)code;
        if (code == '\\' && *at == 'u') {
            code = hex4(at + 1);
            at += code ? 5 : 0;
            if (code >= 0xd800 && code < 0xdc00 && at[0] == '\\' && at[1] == 'u') {
                unsigned low = hex4(at + 2);
                code = low >= 0xdc00 && low < 0xe000
                           ? 0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00)
                           : 0;
                at += 6;
            }
            if (!code || (code >= 0xd800 && code < 0xe000)) return *into = 0;
            count = code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
            for (int i = count - 1; i > 0; i--, code >>= 6) bytes[i] = (char)(0x80 | (code & 0x3f));
            bytes[0] = (char)(count == 1 ? code : (0xf00u >> count & 0xff) | code);
        } else if (code == '\\') {
            const char *found = *at ? strchr(names, *at++) : NULL;
            if (!found) return *into = 0;
            bytes[0] = special[found - names];
        }
        if (to + count > end) return *into = 0;
        memcpy(to, bytes, (size_t)count);
        to += count;
        *to = 0;
    }
    return 1;
}

/* A number, or `otherwise`. strtod would look for a comma where the program's locale has one. */
static double number_of(const char *value, double otherwise) {
    double number = 0, unit = 1;
    int negative = value && *value == '-', power = 0;
    if (!value || !strchr("0123456789", value[negative]) || !value[negative]) return otherwise;
    for (value += negative; *value >= '0' && *value <= '9'; value++)
        number = 10 * number + (*value - '0');
    if (*value == '.')
        for (value++; *value >= '0' && *value <= '9'; value++)
            number += (*value - '0') * (unit /= 10);
    if (*value == 'e' || *value == 'E') {
        int down = *++value == '-';
        for (value += down || *value == '+'; *value >= '0' && *value <= '9' && power < 400; value++)
            power = 10 * power + (*value - '0');
        for (; power > 0; power--) number = down ? number / 10 : number * 10;
    }
    return negative ? -number : number;
}

static int says(const char *value, const char *text) {
    size_t length = strlen(text);
    return value && *value == '"' && !strncmp(value + 1, text, length) && value[length + 1] == '"';
}


/* ---- A client and its servers ---- */

/* A server that a list names, or the program, or that has seats. Others are forgotten. */
struct server {
    struct server *next;
    int number, place; /* place: in the pools' lists; behind them those that the program named */
    int given, drained;
    int pool;         /* servers of one pool have the same number; 0: it has not said which */
    double version;   /* of that pool's list */
    double failed_at; /* 0: it helped the last time */
    char name[NAME_SIZE], url[URL_SIZE];
};

#define NOWHERE 100000

/* What is left to do when a program has its answer already. */
struct errand {
    struct errand *next;
    struct server *server;
    int again; /* ask for a checkout that may have been granted, and check it in */
    double due_at, until, patience_s;
    char *body;
};

/* News for the program. */
struct event {
    struct event *next;
    licraft_seat *seat;
    licraft_error what;
};

enum seat_state { HELD, LOST, RETURNED };

struct seat {
    struct client *client;
    struct seat *next, *next_named;
    uintptr_t handle;    /* 0: the program has given it back, or has not got it yet */
    struct server *home; /* the server that has it */
    enum seat_state state;
    struct event loss;
    long count;
    double sent_at, ttl, heartbeat;
    double due_at; /* the next heartbeat */
    int failures, pending, busy, asked, waits;
    double confirm; /* the index that a server wants to have confirmed, or -1 */
    char id[ID_SIZE], pool_key[KEY_SIZE], feature[FEATURE_SIZE], token[TOKEN_SIZE];
};

struct client {
    struct client *next;
    uintptr_t handle;
    signal_to changed;
    struct thread beats, tells; /* one sends heartbeats, and one calls `on_lost` */
    int guests;                 /* threads that use this memory */
    int closing, closed;
    CURLM *idle[IDLE_LINES];
    int idle_count, lines;
    struct server *servers, *preferred;
    int secure, pools;
    struct seat *seats;
    struct errand *errands;
    struct event *events;
    int telling; /* `teller` is in `on_lost`, about the seat `told` */
    thread_id teller;
    licraft_seat *told;
    double slowest_s; /* what the slowest of the latest heartbeats took */
    unsigned long long chance;
    /* These do not change. */
    char id[NONCE_SIZE];
    char *about, *ca_file;
    const char *ca_folder; /* without authorities */
    struct curl_slist *headers;
    int by_hand, proves, keys;
    unsigned char vendor_keys[32 * MAX_KEYS];
    char fingerprints[17 * MAX_KEYS + 1];
    void (*on_lost)(licraft_seat *, const licraft_error *, void *);
    void *context;
};

static double least(double one, double other) {
    return one < other ? one : other;
}

static double most(double one, double other) {
    return one > other ? one : other;
}

static double within(double low, double value, double high) {
    return most(low, least(value, high));
}

/* From 0 to 1, so that clients that began together do not ask together. */
static double chance(struct client *client) {
    client->chance = client->chance * 6364136223846793005ULL + 1442695040888963407ULL;
    return (double)(client->chance >> 11) / 9007199254740992.0;
}

/* Bring a URL into the form `http://host:port`, perhaps with the path of a proxy in front of the
   servers; 0 if it is none. Nothing else is ever asked. */
static int server_url(const char *from, size_t length, char *into) {
    static const char in_path[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZ/~"
                                  "abcdefghijklmnopqrstuvwxyz0123456789.-_%:[]";
    const char *scheme = strstr(from, "://"), *in_host = in_path + 28;
    int named = scheme && scheme < from + length;
    while (length && from[length - 1] == '/') length--;
    if (!length || length + 8 > URL_SIZE) return 0;
    strcpy(into, named ? "" : "http://");
    strncat(into, from, length);
    char *host = strstr(into, "://");
    size_t size = host ? strcspn(host += 3, "/") : 0;
    for (char *at = into; host && at < host + size; at++)
        if (*at >= 'A' && *at <= 'Z') *at = (char)(*at + 32);
    if (!size || (strncmp(into, "http://", 7) && strncmp(into, "https://", 8))) return 0;
    const char *bracket = memchr(host, ']', size), *colon = strchr(bracket ? bracket : host, ':');
    long port = named ? 80 : 0;
    if (colon && colon < host + size) {
        port = strtol(colon + 1, NULL, 10);
        if (colon + 1 + strspn(colon + 1, "0123456789") != host + size) return 0;
    }
    return *host != ':' && port > 0 && port < 65536 && strspn(host, in_host) >= size &&
           strspn(host, in_path) == strlen(host);
}

static struct server *add_server(struct client *client, const char *url) {
    struct server **at = &client->servers;
    int number = 0;
    for (; *at && (*at)->number == number; at = &(*at)->next, number++)
        if (!strcmp((*at)->url, url)) return *at;
    for (struct server *other = *at; other; other = other->next)
        if (!strcmp(other->url, url)) return other;
    struct server *server = number < MAX_SERVERS ? calloc(1, sizeof *server) : NULL;
    if (!server) return NULL;
    strcpy(server->url, url);
    server->number = number;
    server->place = NOWHERE;
    server->next = *at;
    return *at = server;
}

/* Forget servers that are in no list any more: pools in containers get new addresses all the time.
   No thread has a line open, and could use one. */
static void forget_servers(struct client *client) {
    for (struct server **at = &client->servers, *server; (server = *at);) {
        int used = server->place != NOWHERE || server->given || server == client->preferred;
        for (struct seat *seat = client->seats; seat && !used; seat = seat->next)
            used = seat->home == server;
        for (struct errand *errand = client->errands; errand && !used; errand = errand->next)
            used = errand->server == server;
        if (used) {
            at = &server->next;
            continue;
        }
        *at = server->next;
        free(server);
    }
}

/* Strike the servers of a pool off its list, before `from` tells the new one. */
static void unlist(struct client *client, int pool, const struct server *from) {
    for (struct server *server = client->servers; server; server = server->next) {
        if (server->pool != pool) continue;
        server->place = server->given ? NOWHERE / 2 + server->number : NOWHERE;
        server->pool = from->pool;
        server->version = from->version;
        server->drained = 0;
        *server->name = 0;
    }
}

/* Take the list of a server's pool from its answer, if it is newer. A program may name several
   pools, and the list of one says nothing about the others. */
static void learn_servers(struct client *client, struct server *from, const char *list) {
    double version = number_of(member(list, "version"), 0);
    const char *entry = first(member(list, "list"));
    char url[URL_SIZE], text[URL_SIZE];
    int place = 0;
    if (!entry || version <= from->version || version > 1e15) return;
    if (!from->pool) from->pool = ++client->pools;
    from->version = version;
    unlist(client, from->pool, from);
    for (; entry && place < 16; entry = next(entry)) {
        /* The access token is never sent unencrypted to a pool that was named by https. */
        if (!string_of(member(entry, "url"), text, sizeof text) ||
            !server_url(text, strlen(text), url) || (client->secure && strncmp(url, "https", 5)))
            continue;
        struct server *server = add_server(client, url);
        if (!server) continue;
        /* Two servers that name a third are of one pool. */
        if (server->pool && server->pool != from->pool) unlist(client, server->pool, from);
        server->place = 16 * from->pool + place++;
        server->pool = from->pool;
        server->version = version;
        server->drained = says(member(entry, "state"), "draining");
        string_of(member(entry, "name"), server->name, sizeof server->name);
    }
}

/* The servers in the order in which to ask them, each once. */
struct walk {
    struct server *home; /* asked first; NULL: the one that granted something last */
    int trusted;         /* even if it did not help lately */
    double suspect_s;
    int spare_drained; /* leave out servers that are being emptied */
    char asked[MAX_SERVERS];
};

static struct server *next_server(struct client *client, struct walk *walk) {
    struct server *best = NULL;
    double lowest = 0, now = clock_s();
    lock();
    struct server *home = walk->home ? walk->home : client->preferred;
    for (struct server *server = client->servers; server; server = server->next) {
        int suspected = server->failed_at > 0 && now < server->failed_at + walk->suspect_s;
        double rank = server == home && walk->trusted ? -2
                      : suspected                     ? 2 * NOWHERE + server->failed_at
                      : server == home                ? -1
                                                      : server->place;
        if (walk->asked[server->number] || (server->place == NOWHERE && server != walk->home))
            continue;
        if (walk->spare_drained && server->drained && server != home) continue;
        /* Another pool knows nothing of a seat. */
        if (walk->home && walk->home->pool && server->pool && server->pool != walk->home->pool)
            continue;
        if (!best || rank < lowest) best = server, lowest = rank;
    }
    if (best) walk->asked[best->number] = 1;
    unlock();
    return best;
}


/* ---- Requests ---- */

/* The connections that one thread uses at a time. */
struct line {
    struct client *client;
    CURLM *multi;
    int yields;   /* give up when a seat is to be renewed */
    double until; /* give up then, for the client is being closed; 0: never */
    struct hush hush;
};

struct request {
    CURL *easy;
    struct text answer;
    int done;
    CURLcode result;
    char fault[CURL_ERROR_SIZE];
};

/* What a server said. `status` is 0 if nothing came, and then `fault` says why. */
struct answer {
    long status;
    const char *body; /* JSON, or NULL */
    char *text;
    double sent_at, took_s;
    int silent;          /* it was given up */
    int arrived, broken; /* the server may have got the request; then the connection ended */
    char fault[CURL_ERROR_SIZE];
};

/* Numbers of options, for the headers may be older than the library. */
#define EASY_QUICK_EXIT ((CURLoption)322)  /* since 7.87 */
#define MULTI_QUICK_EXIT ((CURLMoption)21) /* since 8.20 */
#define REVOKE_BEST_EFFORT (1L << 3)       /* since 7.70 */

static int line_open(struct line *line, struct client *client) {
    memset(line, 0, sizeof *line);
    line->client = client;
    lock();
    client->lines++;
    if (client->idle_count) line->multi = client->idle[--client->idle_count];
    unlock();
    hush_begin(&line->hush);
    if (line->multi || !(line->multi = curl_multi_init())) return line->multi != NULL;
    /* Do not wait for a thread that looks for a name: that takes as long as name servers do. */
    curl_multi_setopt(line->multi, MULTI_QUICK_EXIT, 1L);
    return 1;
}

static void line_close(struct line *line) {
    struct client *client = line->client;
    CURLM *unused = line->multi;
    lock();
    if (unused && client->idle_count < IDLE_LINES) {
        client->idle[client->idle_count++] = unused;
        unused = NULL;
    }
    unlock();
    if (unused) curl_multi_cleanup(unused);
    hush_end(&line->hush);
    lock();
    if (!--client->lines) forget_servers(client);
    tell(&client->changed);
    unlock();
}

static int server_failed(const struct server *server) {
    lock();
    int failed = server->failed_at > 0;
    unlock();
    return failed;
}

static size_t receive(char *from, size_t one, size_t count, void *into) {
    struct request *request = into;
    if (request->answer.size + one * count > MAX_ANSWER) return 0;
    add_bytes(&request->answer, from, one * count);
    return request->answer.failed ? 0 : one * count;
}

/* Send `body`, which has to stay, or ask without one. */
static int request_begin(struct line *line, struct request *request, const struct server *server,
                         const char *path, const char *body) {
    char url[URL_SIZE + 40];
    memset(request, 0, sizeof *request);
    CURL *easy = request->easy = curl_easy_init();
    if (!easy) return 0;
    snprintf(url, sizeof url, "%s%s", server->url, path);
    curl_easy_setopt(easy, CURLOPT_URL, url);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, line->client->headers);
    if (body) curl_easy_setopt(easy, CURLOPT_POSTFIELDS, body);
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(easy, CURLOPT_PROXY, "");
    /* Name servers fail, too: look a name up again only when its address was no use, or when there
       was none. libcurl remembers that as well, since 8.16 for half of this time. */
    curl_easy_setopt(easy, CURLOPT_DNS_CACHE_TIMEOUT, server_failed(server) ? 1L : -1L);
    curl_easy_setopt(easy, EASY_QUICK_EXIT, 1L);
    curl_easy_setopt(easy, CURLOPT_SOCKOPTFUNCTION, keep_private);
    curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, request->fault);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, receive);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    curl_easy_setopt(easy, CURLOPT_PRIVATE, request);
    if (line->client->ca_file) {
        curl_easy_setopt(easy, CURLOPT_CAINFO, line->client->ca_file);
        curl_easy_setopt(easy, CURLOPT_CAPATH, line->client->ca_folder);
    }
    /* Windows' own TLS refuses authorities without a list of revoked certificates, as a pool's. */
    curl_easy_setopt(easy, CURLOPT_SSL_OPTIONS, REVOKE_BEST_EFFORT);
    if (curl_multi_add_handle(line->multi, easy) == CURLM_OK) return 1;
    curl_easy_cleanup(easy);
    request->easy = NULL;
    return 0;
}

static void request_end(struct line *line, struct request *request) {
    if (request->easy) {
        curl_multi_remove_handle(line->multi, request->easy);
        curl_easy_cleanup(request->easy);
    }
    free(request->answer.data);
    memset(request, 0, sizeof *request);
}

/* Send and receive, for `seconds` at most or until something has happened. */
static void line_turn(struct line *line, double seconds) {
    int running, left, ready = 0, news = 0;
    CURLMsg *message;
    curl_multi_perform(line->multi, &running);
    while ((message = curl_multi_info_read(line->multi, &left))) {
        struct request *request;
        if (message->msg != CURLMSG_DONE) continue;
        CURLcode result = message->data.result;
        curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, (char **)&request);
        request->done = news = 1;
        request->result = result;
    }
    if (news || seconds <= 0) return;
    double before = clock_s(), wait_s = seconds < 0.1 ? seconds : 0.1;
    curl_multi_wait(line->multi, NULL, 0, (int)(wait_s * 1000) + 1, &ready);
    if (!ready && clock_s() - before < wait_s / 2) nap(); /* it has no connection to wait for */
}

/* Seconds until a seat is to be renewed or ends, or until an errand is due. */
static double idle_for(struct client *client, int errands) {
    double now = clock_s(), until = MAX_TTL_S + now;
    int held = 0;
    lock();
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        double end = seat->sent_at + seat->ttl;
        if (seat->busy || seat->state != HELD) continue;
        until = least(until, least(seat->due_at, end));
        held = 1;
    }
    if (!held) until = now + LOOK_S;
    for (struct errand *errand = errands ? client->errands : NULL; errand; errand = errand->next)
        until = least(until, errand->due_at);
    unlock();
    return until > now ? until - now : 0;
}

static int given_up(struct line *line) {
    if (line->until > 0) return clock_s() > line->until;
    lock();
    int closing = line->client->closing;
    unlock();
    return closing || (line->yields && idle_for(line->client, 0) <= 0);
}

/* Seconds that a request took to get so far; 0 if it has not. */
static double reached_s(const struct request *request, CURLINFO point) {
    double took_s = 0;
    if (request->easy) curl_easy_getinfo(request->easy, point, &took_s);
    return took_s;
}

/* Why a request has no answer. */
static const char *fault_of(const struct request *request) {
    return !request->easy    ? "no memory for a request"
           : *request->fault ? request->fault
           : request->done   ? curl_easy_strerror(request->result)
           : reached_s(request, CURLINFO_NAMELOOKUP_TIME) > 0
               ? "does not answer"
               : "no name server has told its address";
}

/* Ask one server, and give it up when it has been silent for `patience_s`. With a `wait_s` of 0 or
   more it may have the request wait in a queue: then it is given up when it is silent to others,
   too. */
static void ask(struct line *line, struct server *server, const char *path, const char *body,
                double patience_s, double wait_s, struct answer *answer) {
    struct request request, look = {0};
    double now = clock_s(), doubt_at = now + patience_s;
    memset(answer, 0, sizeof *answer);
    answer->sent_at = now;
    int begun = request_begin(line, &request, server, path, body);
    while (begun && !request.done && !given_up(line)) {
        now = clock_s();
        if (now >= doubt_at) {
            if (wait_s < 0 || look.easy || now > answer->sent_at + wait_s + ANSWER_S) break;
            if (!request_begin(line, &look, server, "/healthz", NULL)) break;
            doubt_at = now + patience_s;
        }
        line_turn(line, doubt_at - now);
        if (look.done) {
            int lives = look.result == CURLE_OK;
            request_end(line, &look);
            if (!lives && !request.done) break;
            doubt_at = clock_s() + (wait_s > 0 ? WATCH_S : patience_s);
        }
    }
    answer->took_s = clock_s() - answer->sent_at;
    answer->silent = begun && !request.done;
    answer->arrived = reached_s(&request, CURLINFO_PRETRANSFER_TIME) > 0;
    snprintf(answer->fault, sizeof answer->fault, "%s", fault_of(&request));
    if (request.done && request.result == CURLE_OK) {
        curl_easy_getinfo(request.easy, CURLINFO_RESPONSE_CODE, &answer->status);
        answer->text = request.answer.data;
        request.answer.data = NULL;
        answer->body = json(answer->text);
    } else {
        answer->broken = request.done && answer->arrived;
    }
    request_end(line, &look);
    request_end(line, &request);
}

enum meaning { DONE, FINAL, ELSEWHERE };

/* What an answer means: it is done, every server would refuse it, or another one may help. Other
   services answer in JSON, too: `expected` names a member that only a license server's has. */
static enum meaning understand(struct client *client, struct server *server, struct answer *answer,
                               const char *expected, licraft_error *error) {
    static const struct {
        const char *name;
        int code;
    } codes[] = {
        {"no_seats", LICRAFT_NO_SEATS},         {"unknown_feature", LICRAFT_UNKNOWN_FEATURE},
        {"not_licensed", LICRAFT_NOT_LICENSED}, {"not_authorized", LICRAFT_NOT_AUTHORIZED},
        {"invalid_request", LICRAFT_INVALID},   {"too_large", LICRAFT_INVALID},
        {"limit_reached", LICRAFT_DENIED},      {"excluded", LICRAFT_DENIED},
    };
    static const long passing[] = {408, 421, 425, 429, 500, 501, 502, 503, 504};
    static const char *const harmless[] = {"overloaded", "no_quorum", "recovering", "draining"};
    static const char type[] = "\"urn:licraft:problem:";
    const char *code = member(answer->body, "code"), *found = member(answer->body, "type");
    char detail[2000] = "";
    int done = answer->status / 100 == 2 && member(answer->body, expected), known = LICRAFT_DENIED;
    int problem = found && !strncmp(found, type, sizeof type - 1);
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (says(code, codes[i].name)) problem = 1, known = codes[i].code;
    for (size_t i = 0; i < sizeof harmless / sizeof *harmless; i++)
        if (says(code, harmless[i])) problem = 1, answer->arrived = 0;
    problem &= string_of(member(answer->body, "detail"), detail, sizeof detail);
    int elsewhere = !done && !problem;
    for (size_t i = 0; i < sizeof passing / sizeof *passing; i++)
        elsewhere |= answer->status == passing[i];
    lock();
    server->failed_at = elsewhere ? clock_s() : 0;
    if (done || problem) learn_servers(client, server, member(answer->body, "servers"));
    unlock();
    if (done) return DONE;
    if (!elsewhere) fail(error, known, "%s", detail);
    else if (!answer->status)
        fail(error, LICRAFT_UNAVAILABLE, "%s: %s", server->url, answer->fault);
    else if (problem) fail(error, LICRAFT_UNAVAILABLE, "%s: %s", server->url, detail);
    else
        fail(error, LICRAFT_UNAVAILABLE, "%s: answers %ld, and not as a license server does",
             server->url, answer->status);
    return elsewhere ? ELSEWHERE : FINAL;
}

static void add_reason(char *reasons, const char *reason) {
    size_t size = strlen(reasons);
    snprintf(reasons + size, REASONS_SIZE - size, "%s%s", size ? "; " : "", reason);
}

/* The next server of a walk that answers at all. Waiting for silent ones in turn would take long,
   so all that are left are looked at side by side. `reasons` gets those that do not answer. */
static struct server *next_awake(struct line *line, struct walk *walk, double patience_s,
                                 char *reasons) {
    struct request looks[MAX_SERVERS];
    struct server *servers[MAX_SERVERS], *found = NULL;
    double until = clock_s() + patience_s;
    int count = 0, left;
    while (count < MAX_SERVERS && (servers[count] = next_server(line->client, walk))) count++;
    if (count < 2) return count ? *servers : NULL;
    for (int i = 0; i < count; i++) request_begin(line, &looks[i], servers[i], "/healthz", NULL);
    do {
        line_turn(line, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (looks[i].done && looks[i].result == CURLE_OK) found = servers[i];
            left += !looks[i].done;
        }
    } while (left && !found && clock_s() < until && !given_up(line));
    for (int i = 0; i < count; i++) {
        char reason[URL_SIZE + CURL_ERROR_SIZE];
        if (found && (!looks[i].done || looks[i].result == CURLE_OK)) {
            walk->asked[servers[i]->number] = servers[i] == found; /* the others' turn may come */
        } else {
            snprintf(reason, sizeof reason, "%s: %s", servers[i]->url, fault_of(&looks[i]));
            if (reasons) add_reason(reasons, reason);
            lock();
            servers[i]->failed_at = clock_s();
            unlock();
        }
        request_end(line, &looks[i]);
    }
    return found;
}


/* ---- Proofs: docs/http.rst, "Proofs" ---- */

/* Whether the owner of an Ed25519 key has signed a text. */
#if defined LICRAFT_OPENSSL
#include <openssl/err.h>
#include <openssl/evp.h>
#define CAN_PROVE 1
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    ERR_set_mark(); /* leave no errors behind for the program's own use of the library */
    EVP_PKEY *owner = EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, NULL, key, 32);
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    int good = owner && context && EVP_DigestVerifyInit(context, NULL, NULL, NULL, owner) == 1 &&
               EVP_DigestVerify(context, signature, 64, (const unsigned char *)text, size) == 1;
    EVP_MD_CTX_free(context);
    EVP_PKEY_free(owner);
    ERR_pop_to_mark();
    return good;
}
static int sha256_of(const unsigned char *key, unsigned char *digest) {
    return EVP_Digest(key, 32, digest, NULL, EVP_sha256(), NULL) == 1;
}
#elif defined LICRAFT_SODIUM
#include <sodium.h>
#define CAN_PROVE 1
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return sodium_init() >= 0 &&
           !crypto_sign_verify_detached(signature, (const unsigned char *)text, size, key);
}
static int sha256_of(const unsigned char *key, unsigned char *digest) {
    return !crypto_hash_sha256(digest, key, 32);
}
#else
#define CAN_PROVE 0
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return (void)key, (void)text, (void)size, (void)signature, 0;
}
static int sha256_of(const unsigned char *key, unsigned char *digest) {
    return (void)key, (void)digest, 0;
}
#endif

/* Decode base64, of either alphabet, with blanks or without; the number of bytes, or -1. */
static long base64(const char *from, size_t length, unsigned char *into, size_t size) {
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    unsigned long bits = 0;
    size_t count = 0;
    int held = 0;
    for (; length && *from != '='; from++, length--) {
        char digit = *from == '-' ? '+' : *from == '_' ? '/' : *from;
        const char *found = digit ? strchr(digits, digit) : NULL;
        if (digit == '\n' || digit == '\r' || digit == ' ') continue;
        if (!found) return -1;
        bits = (bits << 6 | (unsigned long)(found - digits)) & 0xffffff;
        if ((held += 6) < 8) continue;
        held -= 8;
        if (count == size) return -1;
        into[count++] = (unsigned char)(bits >> held & 0xff);
    }
    return (long)count;
}

/* Read the keys of vendor.pub: each a PEM text of 12 bytes that say Ed25519, and 32 that are the
   key. Returns 0 if one cannot be used. */
static int read_vendor_keys(struct client *client, const char *text) {
    static const unsigned char kind[] = {0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0};
    static const char begin[] = "-----BEGIN PUBLIC KEY-----";
    unsigned char bytes[44], digest[32];
    char *print = client->fingerprints;
    for (client->keys = 0; (text = strstr(text, begin)); client->keys++) {
        text += sizeof begin - 1;
        const char *end = strstr(text, "-----END");
        if (!end || client->keys == MAX_KEYS ||
            base64(text, (size_t)(end - text), bytes, sizeof bytes) != 44 ||
            memcmp(bytes, kind, 12) || !sha256_of(bytes + 12, digest))
            return 0;
        memcpy(client->vendor_keys + 32 * client->keys, bytes + 12, 32);
        if (client->keys) *print++ = ',';
        for (int i = 0; i < 8; i++, print += 2) snprintf(print, 3, "%02x", digest[i]);
    }
    return client->keys;
}

/* Days since 1970 of a date `2027-12-31`, in the Gregorian calendar; -1 if it is none. */
static long day_of(const char *date) {
    int year, month, day;
    if (sscanf(date, "%4d-%2d-%2d", &year, &month, &day) != 3) return -1;
    year -= month < 3;
    return 365L * year + year / 4 - year / 100 + year / 400 +
           (153 * (month + (month < 3 ? 9 : -3)) + 2) / 5 + day - 719469;
}

/* Whether a license, or what else has such dates, counts today. Days begin at different moments
   around the world, and clocks are off. */
static int counts_today(const char *license) {
    long today = (long)(time(NULL) / 86400);
    char date[16];
    return (!string_of(member(license, "starts"), date, sizeof date) ||
            day_of(date) <= today + 1) &&
           (!string_of(member(license, "expires"), date, sizeof date) || day_of(date) >= today - 1);
}

/* Open a signed text `KIND.CONTENT.SIGNATURE`: its content, which is JSON and to be freed, or NULL
   if none of the keys has signed it. */
static char *opened(const char *value, const unsigned char *keys, int count) {
    size_t size = value ? strlen(value) + 1 : 1;
    char *text = malloc(size), *content = calloc(1, size);
    unsigned char signature[64];
    int good = 0;
    if (text && content && string_of(value, text, size)) {
        char *begin = strchr(text, '.'), *end = strrchr(text, '.');
        if (end > begin && base64(end + 1, strlen(end + 1), signature, sizeof signature) == 64)
            for (int i = 0; i < count && !good; i++)
                good = signed_by(keys + 32 * i, text, (size_t)(end - text), signature);
        good = good &&
               base64(begin + 1, (size_t)(end - begin - 1), (unsigned char *)content, size - 1) > 0;
    }
    free(text);
    if (good && json(content)) return content;
    free(content);
    return NULL;
}

/* Add a seat to what a pool has to sign: in the form of version 0.1, and in that of later ones. */
static void add_proved(struct text parts[2], const char *asked, const char *status, const char *id,
                       const char *feature, long count, double ttl) {
    const char *comma = parts->size ? "," : "";
    add(&parts[0], comma);
    put(&parts[0], "[?,?,#,#]", id, feature, (double)count, ttl * 1000);
    add(&parts[1], comma);
    put(&parts[1], "[?,?,?,?,#,#]", asked, status, id, feature, (double)count, ttl * 1000);
}

/* Replace a pool's key by that of a site's own server, if the pool lets it grant a feature.
   Returns 0 if it does not, and 1 if a proof has no such link. */
static int site_vouched(const char *proof, const char *feature, unsigned char *key) {
    const char *value = member(proof, "site");
    char found[FEATURE_SIZE];
    if (!value || *value != '"') return 1;
    char *text = strncmp(value, "\"SITE1.", 7) ? NULL : opened(value, key, 1);
    const char *site = json(text), *features = member(site, "features");
    int good = counts_today(site) && string_of(member(site, "key"), found, sizeof found) &&
               base64(found, strlen(found), key, 32) == 32;
    int named = !features || *features != '[';
    for (const char *one = first(features); one; one = next(one))
        named |= string_of(one, found, sizeof found) && !strcmp(found, feature);
    free(text);
    return good && named;
}

/* Whether the pool with this key has signed the parts, for the request with this nonce: 2, or 1 if
   that is in the form of version 0.1. A site's own server may have done so for it. */
static int pool_signed(const char *proof, const char *pool_key, const char *nonce,
                       const char *feature, const struct text parts[2]) {
    char server[4 * NAME_SIZE], found[2 * KEY_SIZE];
    unsigned char key[32], signature[64];
    int good = 0;
    if (!string_of(member(proof, "pool_key"), found, sizeof found) || strcmp(found, pool_key) ||
        !string_of(member(proof, "server"), server, sizeof server) ||
        base64(pool_key, strlen(pool_key), key, sizeof key) != 32 ||
        !string_of(member(proof, "signature"), found, sizeof found) ||
        base64(found, strlen(found), signature, sizeof signature) != 64 ||
        !site_vouched(proof, feature, key))
        return 0;
    for (int form = 2; form && !good; form--) {
        struct text text = {0};
        put(&text, "['licraft proof #',?,?,?,[", (double)form, nonce, server, pool_key);
        add(&text, parts[form - 1].data ? parts[form - 1].data : "");
        add(&text, "]]");
        if (!parts[form - 1].failed && !text.failed &&
            signed_by(key, text.data, text.size, signature))
            good = form;
        free(text.data);
    }
    return good;
}

/* Whether the vendor has licensed a feature to the pool with this key, and today: 2 if programs may
   share a seat. */
static int vendor_licensed(const struct client *client, const char *proof, const char *feature,
                           const char *pool_key) {
    char *text = opened(member(proof, "code"), client->vendor_keys, client->keys);
    const char *license = json(text);
    char found[FEATURE_SIZE];
    int good =
        counts_today(license) && string_of(member(license, "feature"), found, sizeof found) &&
        !strcmp(found, feature) && string_of(member(license, "pool_key"), found, sizeof found) &&
        !strcmp(found, pool_key);
    const char *share = member(member(license, "options"), "share");
    good += good && share && *share == '"' && !says(share, "");
    free(text);
    return good;
}


/* ---- Handles ----

   A program has a number for each client and seat, and not its address. So it may use one that is
   gone, which another thread, or the client's end, has freed: nothing has the same number again. */

static struct client *clients;   /* the newest first */
static struct seat *named[1024]; /* by handle; in each list the newest first */

static uintptr_t new_handle(void) {
    return last_handle += 16; /* as if it were an address: some runtimes look at that */
}

static struct seat **place_of(uintptr_t handle) {
    return &named[handle / 16 % (sizeof named / sizeof *named)];
}

/* The client of a handle if it is not being closed, else NULL. The caller has the lock. */
static struct client *find_client(const licraft_client *handle) {
    struct client *client = clients;
    while (client && client->handle != (uintptr_t)handle) client = client->next;
    return client && client->handle > inherited && !client->closing ? client : NULL;
}

static struct seat *find_seat(const licraft_seat *handle) {
    struct seat *seat = (uintptr_t)handle > inherited ? *place_of((uintptr_t)handle) : NULL;
    while (seat && seat->handle > (uintptr_t)handle) seat = seat->next_named;
    return seat && seat->handle == (uintptr_t)handle ? seat : NULL;
}

/* Keep a client in memory until `leave`. */
static struct client *enter(const licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->guests++;
    unlock();
    return client;
}

static void destroy(struct client *client);

/* Opens the lock that the caller has. The last one frees a client that is closed. */
static void leave(struct client *client) {
    int last = !--client->guests && client->closed;
    tell(&client->changed);
    unlock();
    if (last) destroy(client);
}


/* ---- Seats, and news of them ---- */

static void leave_errand(struct client *client, struct server *server, int again, char *body,
                         double for_s) {
    struct errand *errand = body ? calloc(1, sizeof *errand) : NULL;
    if (!errand) {
        free(body); /* then the seat comes free when its time is over */
        return;
    }
    errand->server = server, errand->again = again, errand->body = body;
    errand->due_at = clock_s();
    errand->until = errand->due_at + for_s;
    errand->patience_s = 2 * HANG_S;
    errand->next = client->errands;
    client->errands = errand;
}

static char *checkin_of(const char *token) {
    struct text body = {0};
    put(&body, "{'tokens':[?]}", token);
    return body.data;
}

/* End a seat, and tell the program if it has got it. */
static void lose(struct seat *seat, const char *reason) {
    struct event **last = &seat->client->events;
    if (seat->state != HELD) return;
    seat->state = LOST;
    fail(&seat->loss.what, LICRAFT_LOST, "the seat of %s is lost: %s", seat->feature, reason);
    if (!seat->handle) return;
    while (*last) last = &(*last)->next;
    *last = &seat->loss;
    seat->loss.seat = (licraft_seat *)seat->handle;
    tell(&seat->client->changed);
}

/* Whether a seat may be used at this moment. Its time is over for good. */
static int holds(struct seat *seat) {
    if (seat->state == HELD && clock_s() >= seat->sent_at + seat->ttl) {
        /* If its server still counts it, it is free at once. */
        leave_errand(seat->client, seat->home, 0, checkin_of(seat->token), seat->ttl);
        lose(seat, "no license server has renewed it in time");
    }
    return seat->state == HELD;
}

/* Free a seat that the program has no more, unless a heartbeat for it is under way. */
static void release(struct seat *seat) {
    if (!seat->handle && !seat->busy) free(seat);
}

static void forget_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **name = place_of(seat->handle);
    struct event **event = &seat->client->events;
    while (*at != seat) at = &(*at)->next;
    while (*name != seat) name = &(*name)->next_named;
    while (*event && *event != &seat->loss) event = &(*event)->next;
    *at = seat->next;
    *name = seat->next_named;
    if (*event) *event = seat->loss.next;
    seat->handle = 0;
    if (seat->state == HELD) seat->state = RETURNED;
    release(seat);
}

/* Take the oldest event that the program has not heard of. The caller has the lock. */
static int next_event(struct client *client, struct event *into) {
    for (struct seat *seat = client->seats; seat; seat = seat->next) holds(seat);
    if (!client->events) return 0;
    *into = *client->events;
    client->events = into->next;
    return 1;
}

/* Tell the program of its losses, one after the other. The caller has the lock, which is open while
   the program's function runs: that may take as long as it likes, and call all functions here. */
static void tell_losses(struct client *client) {
    struct event event;
    while (!client->telling && !client->closing && next_event(client, &event)) {
        if (!client->on_lost) continue;
        client->telling = 1, client->teller = this_thread(), client->told = event.seat;
        unlock();
        client->on_lost(event.seat, &event.what, client->context);
        lock();
        client->telling = 0;
        tell(&client->changed);
    }
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    if (!handle) return fail(why, LICRAFT_INVALID, "there is no seat"), 0;
    lock();
    struct seat *seat = find_seat(handle);
    int valid = seat && holds(seat), theirs = (uintptr_t)handle <= inherited;
    if (seat && why) *why = seat->loss.what;
    unlock();
    if (theirs) fail(why, LICRAFT_LOST, "the parent process has the seat");
    else if (!seat) fail(why, LICRAFT_INVALID, "the seat has been given back");
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    struct seat *seat = find_seat(handle);
    double left = seat && holds(seat) ? seat->sent_at + seat->ttl - clock_s() : 0;
    unlock();
    return left > 0 ? left : 0;
}


/* ---- Heartbeats. licraft/client/heartbeat_timing.py explains these times. ---- */

/* How long to wait for the server that has the seats, or for another one, which may have to ask it.
 */
static double patience(struct client *client, struct seat **batch, int count, int at_home) {
    double ttl = MAX_TTL_S, left = MAX_TTL_S, now = clock_s();
    lock();
    for (int i = 0; i < count; i++) {
        ttl = least(ttl, batch[i]->ttl);
        left = least(left, batch[i]->sent_at + batch[i]->ttl - now);
    }
    double home_s = most(within(0.25, ttl / 12, 1), least(3 * client->slowest_s, left * 3 / 4));
    unlock();
    if (at_home) return home_s;
    return least(most(2 * home_s, ttl / 4), most(ttl / 8 + 0.5, left * 3 / 4));
}

/* Try again soon: nobody has renewed it this time. */
static void postpone(struct client *client, struct seat *seat) {
    double delay = 0.75;
    for (int i = 0; i < seat->failures && delay < 6; i++) delay *= 1.5;
    seat->failures++;
    seat->waits = 0;
    delay = least(delay, least(seat->ttl / 10, 6));
    seat->due_at = clock_s() + delay * (0.67 + 0.66 * chance(client));
}

static void prolong(struct client *client, struct seat *seat, struct server *server,
                    const char *result, double sent_at) {
    double ttl = number_of(member(result, "ttl"), seat->ttl);
    char token[TOKEN_SIZE];
    int moved = string_of(member(result, "token"), token, sizeof token) && *token;
    if (!holds(seat)) {
        /* The answer came too late. Nobody uses the seat: free it. */
        leave_errand(client, server, 0, checkin_of(moved ? token : seat->token), seat->ttl);
        return;
    }
    if (moved) {
        strcpy(seat->token, token);
        string_of(member(result, "id"), seat->id, sizeof seat->id);
    }
    if (ttl > 0 && ttl <= MAX_TTL_S) {
        seat->heartbeat *= ttl / seat->ttl;
        seat->ttl = ttl;
    }
    seat->home = server;
    seat->sent_at = sent_at;
    /* After a failure many clients ask at the same time: spread their next heartbeats. */
    double early = moved || seat->failures ? 0.5 : 0.1;
    seat->due_at = sent_at + seat->heartbeat * (1 - early * chance(client));
    seat->failures = seat->pending = seat->waits = 0;
}

/* Whether a server says that it cannot read a token: it is of another pool. */
static int is_foreign(const char *result) {
    return says(member(result, "code"), "not_authorized") && says(member(result, "id"), "");
}

static int helps(const char *result) {
    const char *status = member(result, "status");
    return says(status, "renewed") || says(status, "adopted") || says(status, "converted");
}

/* Take one result for a seat. One that is to be confirmed goes on waiting. */
static void take_result(struct client *client, struct seat *seat, struct server *server,
                        const char *result, double sent_at) {
    const char *status = member(result, "status");
    char text[NAME_SIZE];
    int same =
        !string_of(member(result, "id"), text, sizeof text) || !*text || !strcmp(text, seat->id);
    if (!same && !says(status, "converted")) {
        postpone(client, seat); /* it is about another seat */
    } else if (helps(result)) {
        prolong(client, seat, server, result, sent_at);
    } else if (says(status, "confirm") && seat->confirm < 0 && holds(seat)) {
        /* Only a seat that is valid now: this proves that nobody else can have it. */
        seat->confirm = number_of(member(result, "down_index"), -1);
        if (seat->confirm < 0) postpone(client, seat);
    } else if (says(status, "lost")) {
        string_of(member(result, "code"), text, sizeof text);
        lose(seat,
             !strcmp(text, "removed")           ? "an administrator has ended it"
             : !strcmp(text, "not_licensed")    ? "its license has expired"
             : !strcmp(text, "unknown_feature") ? "the pool has no license for it any more"
             : !strcmp(text, "no_seats") ? "its server failed, and the others have no seats left"
             : *text && strcmp(text, "not_authorized") ? text
                                                       : "its server does not know it any more");
    } else if (says(status, "pending")) {
        double after_s = number_of(member(result, "retry_after"), 0.75);
        string_of(member(result, "server"), text, sizeof text);
        for (struct server *other = client->servers; other; other = other->next)
            if (*text && !strcmp(other->name, text) && other->pool == server->pool)
                seat->home = other;
        postpone(client, seat);
        seat->failures = seat->pending = 1;
        seat->due_at =
            clock_s() + within(0.25, after_s * (0.5 + 0.5 * chance(client)), seat->ttl / 4);
    } else {
        postpone(client, seat);
    }
}

/* Whether the pool has signed what an answer renews. */
static int beat_proved(struct seat **batch, int count, const char *answer, const char *nonce) {
    struct text parts[2] = {{0}, {0}};
    const char *proof = member(answer, "proof"), *result = first(member(answer, "results"));
    const char *pool_key = NULL, *feature = "";
    char id[ID_SIZE], status[NAME_SIZE];
    unsigned char key[32];
    int good = 1;
    for (int i = 0; i < count; i++) {
        if (!batch[i]->asked) continue;
        if (helps(result)) {
            string_of(member(result, "id"), id, sizeof id);
            string_of(member(result, "status"), status, sizeof status);
            feature = batch[i]->feature;
            add_proved(parts, batch[i]->id, status, id, feature, batch[i]->count,
                       number_of(member(result, "ttl"), 0));
            good &= !pool_key || !strcmp(pool_key, batch[i]->pool_key);
            pool_key = batch[i]->pool_key;
            good &= base64(pool_key, strlen(pool_key), key, sizeof key) == 32 &&
                    site_vouched(proof, feature, key);
        }
        result = next(result);
    }
    good = !pool_key || (good && pool_signed(proof, pool_key, nonce, feature, parts));
    free(parts[0].data);
    free(parts[1].data);
    return good;
}

static int make_nonce(char *into) {
    unsigned char bytes[16];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    for (int i = 0; i < 16; i++) snprintf(into + 2 * i, 3, "%02x", bytes[i]);
    return 1;
}

/* Make a request for a proof by one of the vendor's keys. */
static int make_asks(const struct client *client, char *into) {
    char random[NONCE_SIZE];
    if (!make_nonce(random)) return 0;
    snprintf(into, ASKS_SIZE, "2.%s.%s", random, client->fingerprints);
    return 1;
}

/* Write a heartbeat for the seats of a batch that wait for one; returns how many these are. */
static int write_beat(struct client *client, const struct server *server, struct seat **batch,
                      int count, const char *nonce, struct text *body) {
    struct text confirm = {0};
    int asked = 0;
    lock();
    put(body, "{'tokens':[");
    for (int i = 0; i < count; i++) {
        struct seat *seat = batch[i];
        seat->asked = seat->waits && holds(seat);
        if (!seat->asked) continue;
        put(body, asked++ ? ",?" : "?", seat->token);
        if (seat->confirm < 0) continue;
        put(&confirm, confirm.size ? ",?:#" : "?:#", seat->id, seat->confirm);
    }
    put(body, "],'confirm':{");
    add(body, confirm.data ? confirm.data : "");
    put(body, "},'servers_version':#,'client':?", server->version, client->id);
    if (*nonce) put(body, ",'nonce':?", nonce);
    add(body, "}");
    unlock();
    free(confirm.data);
    return body->failed ? 0 : asked;
}

enum said { NOBODY, NO, YES };

/* Ask one server to renew the seats of a batch that wait for it: is it there, and does it help? */
static enum said beat(struct line *line, struct server *server, struct seat **batch, int count,
                      double patience_s) {
    struct client *client = line->client;
    char nonce[ASKS_SIZE] = "";
    struct text body = {0};
    struct answer answer;
    int results = 0, asked = 0, good = 0, there = 1, at_home = server == batch[0]->home;
    if (!client->proves || make_asks(client, nonce))
        asked = write_beat(client, server, batch, count, nonce, &body);
    if (asked) {
        ask(line, server, "/v1/heartbeats", body.data, patience_s, -1, &answer);
        there = answer.status || answer.took_s >= patience_s;
        good = understand(client, server, &answer, "results", NULL) == DONE;
        for (const char *result = good ? first(member(answer.body, "results")) : NULL; result;
             result = next(result), results++)
            good &= at_home || !is_foreign(result);
        lock();
        good = good && results == asked &&
               (!client->proves || beat_proved(batch, count, answer.body, nonce));
        const char *result = good ? first(member(answer.body, "results")) : NULL;
        for (int i = 0; i < count && result; i++) {
            if (!batch[i]->asked) continue;
            take_result(client, batch[i], server, result, answer.sent_at);
            result = next(result);
        }
        if (!good) server->failed_at = clock_s();
        if (there && (at_home || !answer.status)) {
            /* After silence the next wait is twice as long. */
            double took = answer.status ? answer.took_s : patience_s * 2 / 3;
            client->slowest_s = most(took, client->slowest_s / 2);
        }
        unlock();
        free(answer.text);
    }
    free(body.data);
    return good ? YES : there ? NO : NOBODY;
}

static int waiting(struct seat **batch, int count, int to_confirm) {
    int found = 0;
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits && !holds(batch[i])) batch[i]->waits = 0;
        found += batch[i]->waits && (!to_confirm || batch[i]->confirm >= 0);
    }
    unlock();
    return found;
}

/* Renew seats that one server has, there or at the next one that helps. */
static void renew(struct line *line, struct seat **batch, int count) {
    struct client *client = line->client;
    struct server *home = batch[0]->home, *server;
    int failures = batch[0]->failures, pending = batch[0]->pending,
        left = failures ? 1 + pending : 3;
    struct walk walk = {home, !failures || pending, batch[0]->ttl, 0, {0}};
    double ends_at = batch[0]->sent_at + batch[0]->ttl;
    while (left > 0 && waiting(batch, count, 0)) {
        /* A server that is being emptied would soon send the seats on. */
        walk.spare_drained = ends_at - clock_s() > 0.4 * batch[0]->ttl;
        if (!(server = next_server(client, &walk))) break;
        double patience_s = patience(client, batch, count, server == home);
        enum said said = beat(line, server, batch, count, patience_s);
        if (said == YES && waiting(batch, count, 1))
            said = beat(line, server, batch, count, patience_s);
        left -= said != NOBODY;
        lock();
        for (int i = 0; i < count; i++) {
            if (said == YES && batch[i]->waits) postpone(client, batch[i]);
            batch[i]->confirm = -1;
        }
        unlock();
    }
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits) postpone(client, batch[i]);
        batch[i]->busy = 0;
        release(batch[i]);
    }
    unlock();
}

/* Take up to BATCH_SEATS seats of one server that are due, and those that soon will be. */
static int due_seats(struct client *client, struct seat **batch) {
    int count = 0;
    size_t size = 0;
    double now = clock_s();
    lock();
    for (struct seat *seat = client->seats; seat && !count; seat = seat->next)
        if (!seat->busy && seat->due_at <= now && holds(seat)) batch[count++] = seat;
    for (struct seat *seat = count ? client->seats : NULL;
         seat && count < BATCH_SEATS && size < BATCH_BYTES; seat = seat->next) {
        double early = seat->failures ? 0 : seat->heartbeat / 2;
        if (seat == batch[0] || seat->busy || seat->home != batch[0]->home ||
            seat->due_at > now + early || !seat->failures != !batch[0]->failures || !holds(seat))
            continue;
        size += strlen(seat->token);
        batch[count++] = seat;
    }
    for (int i = 0; i < count; i++) {
        batch[i]->busy = batch[i]->waits = 1;
        batch[i]->confirm = -1;
    }
    unlock();
    return count;
}


/* ---- Checkins, and what else is left to do ---- */

/* Give seats back at their server or, if it does not answer, at another one. */
static int check_in(struct line *line, struct server *home, const char *body, double patience_s) {
    struct walk walk = {home, 1, SUSPECT_S, 0, {0}};
    struct server *server = next_server(line->client, &walk);
    licraft_error why;
    while (server && !given_up(line)) {
        struct answer answer;
        ask(line, server, "/v1/checkins", body, patience_s, -1, &answer);
        enum meaning meaning = understand(line->client, server, &answer, "released", &why);
        const char *unknown = first(member(answer.body, "unknown"));
        if (server != home && says(unknown, "")) meaning = ELSEWHERE; /* it is of another pool */
        free(answer.text);
        if (meaning != ELSEWHERE) return meaning == DONE ? LICRAFT_OK : why.code;
        server = answer.silent ? next_awake(line, &walk, patience_s, NULL)
                               : next_server(line->client, &walk);
    }
    return LICRAFT_UNAVAILABLE;
}

/* Do an errand; returns whether it is done with. */
static int run_errand(struct line *line, struct errand *errand, double patience_s) {
    struct client *client = line->client;
    struct answer answer;
    char token[TOKEN_SIZE];
    if (!errand->again)
        return check_in(line, errand->server, errand->body, patience_s) != LICRAFT_UNAVAILABLE;
    ask(line, errand->server, "/v1/authorizations", errand->body, patience_s, -1, &answer);
    enum meaning meaning = understand(client, errand->server, &answer, "token", NULL);
    if (meaning == DONE && string_of(member(answer.body, "token"), token, sizeof token)) {
        lock();
        leave_errand(client, errand->server, 0, checkin_of(token),
                     number_of(member(answer.body, "ttl"), 60));
        unlock();
    }
    free(answer.text);
    return meaning != ELSEWHERE;
}

static struct errand *next_errand(struct client *client, double before) {
    lock();
    struct errand **at = &client->errands, *found;
    while (*at && (*at)->due_at > before) at = &(*at)->next;
    if ((found = *at)) *at = found->next;
    unlock();
    return found;
}

/* Do the errands that are due, while no seat is to be renewed. */
static void run_errands(struct line *line) {
    struct errand *errand;
    line->yields = 1;
    while (!given_up(line) && (errand = next_errand(line->client, clock_s()))) {
        if (run_errand(line, errand, errand->patience_s) || clock_s() > errand->until) {
            free(errand->body);
            free(errand);
            continue;
        }
        lock();
        errand->due_at = clock_s() + 1 + chance(line->client);
        errand->patience_s = least(2 * errand->patience_s, ANSWER_S); /* the line may be slow */
        errand->next = line->client->errands;
        line->client->errands = errand;
        unlock();
    }
}

/* Renew the seats that are due, and do errands; returns in how many seconds the next are. */
static double work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct line line;
    int count;
    if (idle_for(client, 1) > 0) return idle_for(client, 1);
    if (line_open(&line, client)) {
        while (!given_up(&line) && (count = due_seats(client, batch))) renew(&line, batch, count);
        run_errands(&line);
    }
    line_close(&line);
    return idle_for(client, 1);
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = enter(handle);
    if (!client) return LOOK_S;
    double pause = work(client);
    lock();
    if (client->by_hand) tell_losses(client);
    leave(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void keep(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = work(client);
        lock();
        if (!client->closing) await(&client->changed, within(0.005, pause, LOOK_S));
    }
    client->beats.runs = 0;
    leave(client);
}

/* The thread that calls `on_lost`. */
static void announce(void *it) {
    struct client *client = it;
    lock();
    while (tell_losses(client), !client->closing) {
        double until = clock_s() + LOOK_S;
        for (struct seat *seat = client->seats; seat; seat = seat->next)
            if (seat->state == HELD) until = least(until, seat->sent_at + seat->ttl);
        await(&client->changed, most(0.005, until - clock_s()));
    }
    client->tells.runs = 0;
    leave(client);
}

int licraft_checkin(licraft_seat *handle) {
    struct line line;
    double until = clock_s() + CLOSE_S;
    lock();
    struct seat *seat = find_seat(handle);
    if (!seat) {
        int theirs = handle && (uintptr_t)handle <= inherited;
        unlock();
        return theirs ? LICRAFT_LOST : LICRAFT_OK;
    }
    struct client *client = seat->client;
    struct server *home = seat->home;
    double ttl = seat->ttl;
    int held = holds(seat), code = LICRAFT_OK;
    char *body = held ? checkin_of(seat->token) : NULL;
    client->guests++;
    client->lines++; /* `home` stays */
    forget_seat(seat);
    /* The program may free afterwards what `on_lost` uses. */
    while (client->told == handle && client->telling && !client->closing && clock_s() < until &&
           !same_thread(client->teller, this_thread()))
        await(&client->changed, until - clock_s());
    unlock();
    if (body) {
        code = line_open(&line, client) ? check_in(&line, home, body, 2 * HANG_S)
                                        : LICRAFT_UNAVAILABLE;
        line_close(&line);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) leave_errand(client, home, 0, body, ttl);
    else free(body);
    client->lines--;
    leave(client);
    return code;
}


/* ---- Checkouts ---- */

struct wish {
    const char *feature, *version;
    long count;
    double wait_s, began;
    char id[NONCE_SIZE], nonce[ASKS_SIZE];
    int older;                 /* a server of version 0.1 was met, which knows no `waited` */
    char unheard[MAX_SERVERS]; /* servers that may have granted seats without our knowing */
    licraft_seat *seat;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* of all servers that could not help */
    int unproved, silent, there;
};

/* The request as one server gets it: each knows it by another id, since each may grant seats. */
static char *checkout_of(struct client *client, struct wish *wish, struct server *server,
                         double wait_s) {
    struct text body = {0};
    char id[NONCE_SIZE + 12];
    double waited = clock_s() - wish->began;
    snprintf(id, sizeof id, "%s.%d", wish->id, server->number);
    put(&body, "{'feature':?,'id':?,'count':#,'wait':%", wish->feature, id, (double)wish->count,
        wait_s);
    if (wish->version) put(&body, ",'version':?", wish->version);
    if (client->proves) put(&body, ",'nonce':?", wish->nonce);
    if (waited > 1 && !wish->older) put(&body, ",'waited':%", waited);
    put(&body, ",'client':");
    add(&body, client->about);
    add(&body, "}");
    return body.data;
}

/* Read a granted seat: is it what was asked for, and proved? Returns a code, and says why. */
static int read_seat(struct client *client, struct wish *wish, struct server *server,
                     const struct answer *answer, struct seat *seat) {
    const char *body = answer->body, *proof = member(body, "proof");
    struct text parts[2] = {{0}, {0}};
    char asked[NONCE_SIZE + 12];
    seat->client = client, seat->home = server, seat->confirm = -1;
    seat->count = wish->count, seat->sent_at = answer->sent_at;
    seat->ttl = number_of(member(body, "ttl"), 0);
    seat->heartbeat = number_of(member(body, "heartbeat"), 0);
    if (!string_of(member(body, "token"), seat->token, sizeof seat->token) || !*seat->token ||
        !string_of(member(body, "id"), seat->id, sizeof seat->id) ||
        !string_of(member(body, "feature"), seat->feature, sizeof seat->feature) ||
        strcmp(seat->feature, wish->feature) || !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        number_of(member(body, "count"), 0) != (double)wish->count)
        return fail(&wish->why, LICRAFT_UNAVAILABLE,
                    "%s: granted something else than was asked for", server->url);
    seat->heartbeat = within(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    if (!client->proves) return LICRAFT_OK;
    snprintf(asked, sizeof asked, "%s.%d", wish->id, server->number);
    add_proved(parts, asked, "granted", seat->id, seat->feature, seat->count, seat->ttl);
    int good = string_of(member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key)
                   ? vendor_licensed(client, proof, seat->feature, seat->pool_key)
                   : 0;
    int form = good ? pool_signed(proof, seat->pool_key, wish->nonce, seat->feature, parts) : 0;
    /* Version 0.1 did not sign for which request its answer is: there the ids are the same. */
    good = form == 2 || (form == 1 && (good == 2 || !strncmp(seat->id, asked, strlen(asked))));
    free(parts[0].data);
    free(parts[1].data);
    return good ? LICRAFT_OK
                : fail(&wish->why, LICRAFT_NOT_PROVED,
                       "%s: did not prove that the vendor has licensed its pool", server->url);
}

/* Take what a server has granted, or give it back. */
static enum meaning take(struct line *line, struct wish *wish, struct server *server,
                         const struct answer *answer) {
    struct client *client = line->client;
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) return fail(&wish->why, LICRAFT_FAILED, "no memory for a seat"), FINAL;
    int code = read_seat(client, wish, server, answer, seat);
    if (!code && clock_s() - seat->sent_at > seat->heartbeat) {
        /* The wait has used up much of its time: renew it before the program gets it. */
        seat->sent_at = clock_s(), seat->waits = 1;
        beat(line, server, &seat, 1, ANSWER_S);
        if (seat->waits || seat->failures || seat->state != HELD)
            code = fail(&wish->why, LICRAFT_UNAVAILABLE,
                        "%s: granted seats after a wait, and did not renew them", server->url);
    }
    lock();
    if (!code && client->closing)
        code = fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        if (*seat->token) leave_errand(client, server, 0, checkin_of(seat->token), 60);
        free(seat);
    } else {
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * chance(client));
        seat->handle = new_handle();
        wish->seat = (licraft_seat *)seat->handle;
        struct seat **name = place_of(seat->handle);
        seat->next_named = *name, *name = seat;
        seat->next = client->seats, client->seats = seat;
        client->preferred = server;
    }
    unlock();
    return code ? ELSEWHERE : DONE;
}

/* Ask one server for the seats, and wait in its queue as long as the program would. */
static enum meaning ask_for_seats(struct line *line, struct wish *wish, struct server *server,
                                  double patience_s) {
    for (;;) {
        double slice_s = within(0, wish->began + wish->wait_s - clock_s(), SLICE_S);
        char *body = checkout_of(line->client, wish, server, slice_s);
        struct answer answer;
        if (!body) return fail(&wish->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
        ask(line, server, "/v1/authorizations", body, patience_s, slice_s, &answer);
        if (answer.broken) {
            /* It may have granted the seats. By the id it knows that this is the same request. */
            double sent_at = answer.sent_at;
            ask(line, server, "/v1/authorizations", body, patience_s, slice_s, &answer);
            answer.sent_at = sent_at, answer.arrived = 1;
        }
        free(body);
        enum meaning meaning = understand(line->client, server, &answer, "token", &wish->why);
        wish->unheard[server->number] = meaning == ELSEWHERE && answer.arrived;
        wish->there = answer.status || answer.silent;
        wish->silent |= answer.silent;
        if (meaning == DONE) meaning = take(line, wish, server, &answer);
        free(answer.text);
        if (meaning != FINAL) return meaning;
        if (wish->why.code == LICRAFT_INVALID && !wish->older &&
            strstr(wish->why.text, "`waited`")) {
            wish->older = 1;
        } else if ((wish->why.code != LICRAFT_NO_SEATS && wish->why.code != LICRAFT_DENIED) ||
                   slice_s <= 0 || clock_s() < answer.sent_at + 0.9 * slice_s ||
                   clock_s() >= wish->began + wish->wait_s) {
            return FINAL;
        }
    }
}

/* Ask servers until one decides: each of them, or only one that is there. After a silent one the
   others have to show that they are awake. */
static enum meaning ask_around(struct line *line, struct wish *wish, double patience_s, int each) {
    struct walk walk = {NULL, 0, SUSPECT_S + wish->wait_s, 0, {0}};
    struct server *server;
    int silent = wish->silent;
    wish->unproved = wish->silent = 0;
    *wish->reasons = 0;
    while (!given_up(line) && (server = silent ? next_awake(line, &walk, patience_s, wish->reasons)
                                               : next_server(line->client, &walk))) {
        enum meaning meaning = ask_for_seats(line, wish, server, patience_s);
        if (meaning != ELSEWHERE) return meaning;
        silent |= wish->silent;
        wish->unproved += wish->why.code == LICRAFT_NOT_PROVED;
        add_reason(wish->reasons, wish->why.text);
        if (!each && wish->there) break;
    }
    wish->silent |= silent;
    return ELSEWHERE;
}

/* Hand seats to the program, unless it has begun to close the client, which gives them back. */
static licraft_seat *hand_out(struct client *client, licraft_seat *seat, licraft_error *error) {
    lock();
    if (seat && client->closing) {
        fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
        seat = NULL;
    }
    leave(client);
    return seat;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct wish wish = {0};
    struct line line;
    double pause = 0.5, patience_s = HANG_S;
    fail(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature) return fail(error, LICRAFT_INVALID, "no feature is named"), NULL;
    if (count < 1 || count > 1000000)
        return fail(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count), NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return fail(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_INVALID, "this process has no such client"), NULL;
    wish.feature = feature, wish.version = version, wish.count = count, wish.wait_s = wait_s;
    wish.began = clock_s();
    int ready = line_open(&line, client);
    enum meaning meaning = ready ? ELSEWHERE : FINAL;
    if (!ready) fail(&wish.why, LICRAFT_FAILED, "no memory for connections");
    /* Both stay the same when a request is repeated: a server proves it for its first nonce only.
     */
    if (!make_nonce(wish.id) || (client->proves && !make_asks(client, wish.nonce)))
        meaning = FINAL, fail(&wish.why, LICRAFT_FAILED, "this machine gives no random numbers");
    for (int round = 0; meaning == ELSEWHERE; round++) {
        meaning = ask_around(&line, &wish, patience_s, round < 2);
        /* Ask more patiently: far servers, and busy ones, need longer. */
        double left_s = wish.began + wait_s - clock_s();
        patience_s = most(4 * HANG_S, least(2 * patience_s, left_s / 2));
        if (meaning != ELSEWHERE || (!round && wish.silent)) continue;
        if (given_up(&line) || wish.unproved || pause > left_s) break;
        lock();
        await(&client->changed, pause * (0.75 + 0.5 * chance(client)));
        unlock();
        pause = within(0, pause * 1.5, 3.5);
    }
    wish.older = 1; /* nobody waits any more */
    lock();
    for (struct server *server = client->servers; server; server = server->next)
        if (wish.unheard[server->number])
            leave_errand(client, server, 1, checkout_of(client, &wish, server, 0), 60);
    unlock();
    if (meaning == FINAL) fail(error, wish.why.code, "%s", wish.why.text);
    else if (meaning == ELSEWHERE && given_up(&line))
        fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    else if (meaning == ELSEWHERE && wish.unproved)
        fail(error, LICRAFT_NOT_PROVED, "no seat that a license is proved for: %s", wish.reasons);
    else if (meaning == ELSEWHERE)
        fail(error, LICRAFT_UNAVAILABLE, "no license server could answer (%s)", wish.reasons);
    line_close(&line);
    return hand_out(client, wish.seat, error);
}


/* ---- Begin and end ---- */

/* Read `http://alpha:7700,http://beta:7700`, or `7700@alpha:@beta` as other license managers have
   it, where a port that is not named is the usual one. */
static int read_servers(struct client *client, const char *text, licraft_error *error) {
    client->secure = 1;
    for (text += strspn(text, ",; \t\r\n"); *text; text += strspn(text, ",;: \t\r\n")) {
        size_t length = strcspn(text, ",; \t\r\n");
        const char *at = memchr(text, '@', length);
        char url[URL_SIZE], turned[URL_SIZE] = "";
        if (at && !memchr(text, '/', length)) {
            length = (size_t)(at - text) + strcspn(at, ",;: \t\r\n");
            int port = (int)(at - text), host = (int)length - port - 1;
            if (length < 300 && strspn(text, "0123456789") == (size_t)port)
                snprintf(turned, sizeof turned, "%.*s:%.*s", host, at + 1, port ? port : 4,
                         port ? text : "7700");
        }
        if (!server_url(at ? turned : text, at ? strlen(turned) : length, url))
            return fail(error, LICRAFT_INVALID, "server `%.*s`: expected http://host:port",
                        length > 80 ? 80 : (int)length, text);
        struct server *server = add_server(client, url);
        if (!server)
            return fail(error, LICRAFT_INVALID, "no room for more than %d servers", MAX_SERVERS);
        server->given = 1;
        server->place = NOWHERE / 2 + server->number;
        client->secure &= !strncmp(url, "https", 5);
        text += length;
    }
    if (client->servers) return LICRAFT_OK;
    return fail(error, LICRAFT_INVALID, "no license server is named: set LICRAFT_SERVERS");
}

static int read_token(struct client *client, const char *token, licraft_error *error) {
    struct text header = {0};
    size_t length = strlen(token += strspn(token, " \t\r\n"));
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~')
            return fail(error, LICRAFT_INVALID, "the access token has a character that none has");
    add(&header, "Authorization: Bearer ");
    add_bytes(&header, token, length);
    client->headers = curl_slist_append(NULL, "Content-Type: application/json");
    int good = client->headers && curl_slist_append(client->headers, "Expect:") && header.data &&
               (!length || curl_slist_append(client->headers, header.data));
    free(header.data);
    return good ? LICRAFT_OK : fail(error, LICRAFT_FAILED, "no memory for a client");
}

static const char *user_name(void) {
    const char *names[] = {"LOGNAME", "USER", "USERNAME"}, *found = NULL;
    for (int i = 0; i < 3 && !found; i++) found = getenv(names[i]);
    return found ? found : "";
}

static void describe(struct client *client, const licraft_settings *settings) {
    struct text about = {0};
    char host[256];
    host_name(host, sizeof host);
    put(&about, "{'id':?,'user':^,'host':^,'app':^,'pid':#}", client->id,
        settings->user ? settings->user : user_name(), settings->host ? settings->host : host,
        settings->app ? settings->app : "", (double)this_process());
    client->about = about.data;
}

static void destroy(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) curl_multi_cleanup(client->idle[--client->idle_count]);
    for (struct server *server; (server = client->servers); free(server))
        client->servers = server->next;
    for (struct errand *errand; (errand = client->errands); free(errand)) {
        client->errands = errand->next;
        free(errand->body);
    }
    curl_slist_free_all(client->headers);
    free(client->about);
    free(client->ca_file);
    signal_close(&client->changed);
    free(client);
}

static int set_up(struct client *client, const licraft_settings *settings, licraft_error *error) {
    const char *servers = settings->servers ? settings->servers : getenv("LICRAFT_SERVERS");
    const char *token =
        settings->token || settings->servers ? settings->token : getenv("LICRAFT_TOKEN");
    client->on_lost = settings->on_lost, client->context = settings->context;
    client->by_hand = settings->by_hand;
    client->proves = settings->vendor_key != NULL;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->chance, sizeof client->chance))
        return fail(error, LICRAFT_FAILED, "this machine gives no random numbers");
    if (client->proves && !CAN_PROVE)
        return fail(error, LICRAFT_INVALID,
                    "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (client->proves && !read_vendor_keys(client, settings->vendor_key))
        return fail(error, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (settings->ca_file) {
        FILE *file = fopen(settings->ca_file, "r");
        if (!file)
            return fail(error, LICRAFT_INVALID, "ca_file %s: cannot be read", settings->ca_file);
        fclose(file);
#ifndef _WIN32
        /* Since 8.21 libcurl takes NULL for the folder of the system's authorities. */
        if (curl_version_info(CURLVERSION_NOW)->version_num >= 0x081500) client->ca_folder = "/sys";
#endif
        client->ca_file = malloc(strlen(settings->ca_file) + 1);
        if (client->ca_file) strcpy(client->ca_file, settings->ca_file);
    }
    describe(client, settings);
    if (!client->about || (settings->ca_file && !client->ca_file))
        return fail(error, LICRAFT_FAILED, "no memory for a client");
    int code = read_servers(client, servers ? servers : "", error);
    return code ? code : read_token(client, token ? token : "", error);
}

/* Leave an errand for each server that has seats: to check in all of them. */
static void return_all(struct client *client) {
    while (client->seats) {
        struct server *home = client->seats->home;
        struct text body = {0};
        int count = 0;
        for (struct seat *seat = client->seats, *next; seat && count < BATCH_SEATS / 5;
             seat = next) {
            next = seat->next;
            if (seat->home != home) continue;
            put(&body, count++ ? ",?" : "{'tokens':[?", seat->token);
            forget_seat(seat);
        }
        add(&body, "]}");
        leave_errand(client, home, 0, body.data, CLOSE_S);
    }
}

/* Give all seats back and end, by the time `until`, with the lock, which it opens. A thread that is
   in `on_lost` is waited for last, and not at all if it is this one: it frees the client then. */
static void close_client(struct client *client, double until) {
    struct errand *errand;
    struct line line;
    int own = client->telling && same_thread(client->teller, this_thread());
    client->closing = 1;
    client->guests++;
    tell(&client->changed);
    while (client->guests > 1 + client->telling && clock_s() < until)
        await(&client->changed, until - clock_s());
    return_all(client);
    unlock();
    if (line_open(&line, client)) {
        line.until = until;
        while (!given_up(&line) && (errand = next_errand(client, until))) {
            run_errand(&line, errand, most(2 * HANG_S, (until - clock_s()) / 2));
            free(errand->body);
            free(errand);
        }
    }
    line_close(&line);
    lock();
    while (client->guests > 1 + own && clock_s() < until)
        await(&client->changed, until - clock_s());
    end_thread(&client->beats);
    end_thread(&client->tells);
    client->closed = 1;
    leave(client);
}

void licraft_close(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) close_client(client, clock_s() + CLOSE_S);
    else unlock();
}

#if defined _WIN32
static void at_exit(void) {
}
#else
/* Close what the program has left open when it ends, or unloads this code: a thread that still ran
   would use libraries that have cleaned up. */
static void close_all(void) {
    double until = clock_s() + CLOSE_S;
    while (lock_within(until - clock_s())) {
        struct client *open = clients, *ending = clients;
        while (open && (open->closing || open->handle <= inherited)) open = open->next;
        while (ending && (ending->closed || ending->handle <= inherited)) ending = ending->next;
        if (open) {
            close_client(open, until);
            continue;
        }
        unlock();
        if (!ending || clock_s() > until) return;
        nap(); /* another thread closes it */
    }
}

/* Libraries clean up in the opposite order in which they were set up. */
static void at_exit(void) {
    static int done;
    if (!done) done = !atexit(close_all);
}
#endif

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0};
    struct client *client = calloc(1, sizeof *client);
    fail(error, LICRAFT_OK, "%s", "");
    /* Nothing undoes this: other parts of the program may use curl without saying so. */
    if (!client || curl_global_init(CURL_GLOBAL_DEFAULT) || !signal_open(&client->changed)) {
        free(client);
        fail(error, LICRAFT_FAILED, "no memory for a client");
        return NULL;
    }
    if (set_up(client, settings ? settings : &none, error)) {
        destroy(client);
        return NULL;
    }
    lock();
    at_exit();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    int good = client->by_hand || start_thread(&client->beats, keep, client, 0);
    if (good && !client->by_hand && client->on_lost)
        good = start_thread(&client->tells, announce, client, 1);
    client->guests = client->beats.runs + client->tells.runs;
    if (good) {
        unlock();
        return (licraft_client *)handle;
    }
    fail(error, LICRAFT_FAILED, "no thread can be started");
    close_client(client, clock_s() + CLOSE_S);
    return NULL;
}
