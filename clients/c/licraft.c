/* A client of licraft's HTTP API. licraft.h says what it does, docs/http.rst which rules it keeps.

   SPDX-License-Identifier: Apache-2.0
   SPDX-FileCopyrightText: The licraft maintainers

   A seat is valid for `ttl` seconds from when the request was sent that granted or renewed it. One
   lock guards all that threads share. No thread holds it while a request is under way, or while a
   function of the program runs.

   -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM   check proofs, and use offline seats
   -DLICRAFT_LOAD_CURL                     find libcurl when the program runs: Linux and macOS
   -DLICRAFT_WINHTTP                       use Windows' own HTTP in place of libcurl
   -DLICRAFT_SHARED                        export the functions from a shared library

   In licraft's own source this file is made of the parts in clients/c/src, by join.py. */

#define _POSIX_C_SOURCE 200809L
#define _DEFAULT_SOURCE
#define _DARWIN_C_SOURCE
#define _CRT_RAND_S
#ifndef _CRT_SECURE_NO_WARNINGS
#define _CRT_SECURE_NO_WARNINGS
#endif

#include "licraft.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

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
#define MAX_FEATURES 100 /* of one request */
#define REASONS_SIZE 400
#define FAULT_SIZE 256
#define PATH_SIZE 4096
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
#ifndef PLACE_S
#define PLACE_S 10.0 /* how often a request asks for its place there */
#endif
#ifndef CLOSE_S
#define CLOSE_S 3.0 /* how long the end of a client may take, or a wait for `on_lost` */
#endif

/* The program knows clients and seats by numbers: see "Handles". A child process made by fork has
   no right to those of its parent, which are not above `inherited`. */
static uintptr_t last_handle = 0x10000, inherited = 0x10000;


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

static char *copy_of(const char *text) {
    char *copy = malloc(strlen(text) + 1);
    return copy ? strcpy(copy, text) : NULL;
}

static void to_lower(char *text) {
    for (; *text; text++)
        if (*text >= 'A' && *text <= 'Z') *text = (char)(*text + 32);
}

/* Write bytes as hexadecimal digits, and a zero behind them. */
static void to_hex(const unsigned char *bytes, int count, char *into) {
    for (int i = 0; i < count; i++) snprintf(into + 2 * i, 3, "%02x", bytes[i]);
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
            long long number = (long long)(va_arg(values, double) * 1000);
            snprintf(digits, sizeof digits, "%s%.0f.%03d", number < 0 ? "-" : "",
                     (double)(llabs(number) / 1000), (int)(llabs(number) % 1000));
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

static int says(const char *value, const char *text) {
    size_t length = strlen(text);
    return value && *value == '"' && !strncmp(value + 1, text, length) && value[length + 1] == '"';
}

static const char *value_of(const char *name) {
    return blank(blank(after_string(name)) + 1);
}

/* The name of the first member of an object, or of the one behind another; NULL at the end. */
static const char *first_name(const char *object) {
    return object && *object == '{' && *(object = blank(object + 1)) == '"' ? object : NULL;
}

static const char *next_name(const char *name) {
    name = blank(after(value_of(name), DEPTH));
    return *name == ',' ? blank(name + 1) : NULL;
}

/* The member of an object, or NULL. */
static const char *member(const char *object, const char *name) {
    for (const char *at = first_name(object); at; at = next_name(at))
        if (says(at, name)) return value_of(at);
    return NULL;
}

/* Add a value as it is written. */
static void add_value(struct text *text, const char *value) {
    add_bytes(text, value, (size_t)(after(value, DEPTH) - value));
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

#if defined _WIN32

/* ---- Windows: clock, lock, thread, names ---- */

#ifndef WIN32_LEAN_AND_MEAN
#define WIN32_LEAN_AND_MEAN /* else it brings sockets that libcurl's header does not want */
#endif
#include <process.h>
#include <windows.h>
#ifdef _MSC_VER
#pragma comment(lib, "advapi32")
#endif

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

#if !defined LICRAFT_WINHTTP
static void nap(void) {
    Sleep(2);
}

static BOOL CALLBACK run_once(INIT_ONCE *once, void *work, void **unused) {
    (void)once, (void)unused;
    (*(void (**)(void))work)();
    return TRUE;
}

/* Do the one piece of work that a process needs once. */
static void once(void (*work)(void)) {
    static INIT_ONCE done = INIT_ONCE_STATIC_INIT;
    InitOnceExecuteOnce(&done, run_once, &work, NULL);
}
#endif

/* A text as Windows wants it, in PATH_SIZE characters; an empty one if it does not fit. */
static wchar_t *wide(const char *text, wchar_t *into) {
    if (!MultiByteToWideChar(CP_UTF8, 0, text, -1, into, PATH_SIZE)) *into = 0;
    return into;
}

static void add_wide(struct text *text, const wchar_t *more) {
    char bytes[3 * PATH_SIZE];
    add(text,
        WideCharToMultiByte(CP_UTF8, 0, more, -1, bytes, sizeof bytes, NULL, NULL) ? bytes : "");
}

/* Add a variable of the environment; 0 if it is empty. */
static int add_variable(struct text *text, const char *name) {
    wchar_t named[PATH_SIZE], value[PATH_SIZE];
    DWORD length = GetEnvironmentVariableW(wide(name, named), value, PATH_SIZE);
    if (!length || length >= PATH_SIZE) return 0;
    return add_wide(text, value), 1;
}

static void add_account(struct text *text) {
    wchar_t name[257];
    DWORD size = sizeof name / sizeof *name;
    add_wide(text, GetUserNameW(name, &size) ? name : L"");
}

static void add_host(struct text *text) {
    wchar_t name[257];
    DWORD size = sizeof name / sizeof *name;
    add_wide(text, GetComputerNameExW(ComputerNamePhysicalDnsHostname, name, &size) ? name : L"");
}

/* ---- Windows: the files and clocks of offline seats. posix_files.c says what each function does.
 * ---- */

#define FILETIME_1970 116444736000000000ULL

static uint64_t ticks_of(FILETIME time) {
    return ((uint64_t)time.dwHighDateTime << 32 | time.dwLowDateTime) - FILETIME_1970;
}

static void add_folder(struct text *text) {
    if (add_variable(text, "LOCALAPPDATA")) add(text, "\\licraft\\offline");
    else if (add_variable(text, "USERPROFILE")) add(text, "\\AppData\\Local\\licraft\\offline");
}

static void list_folder(const char *path, struct text *names) {
    char all[PATH_SIZE];
    wchar_t pattern[PATH_SIZE];
    WIN32_FIND_DATAW entry;
    snprintf(all, sizeof all, "%s/*", path);
    HANDLE folder = FindFirstFileW(wide(all, pattern), &entry);
    if (folder == INVALID_HANDLE_VALUE) return;
    do {
        add_wide(names, entry.cFileName);
        add_bytes(names, "", 1);
    } while (FindNextFileW(folder, &entry));
    FindClose(folder);
}

/* NULL if it cannot be opened. */
static HANDLE open_file(const char *path, DWORD access, DWORD how) {
    wchar_t named[PATH_SIZE];
    HANDLE file = CreateFileW(wide(path, named), access,
                              FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE, NULL, how,
                              FILE_ATTRIBUTE_NORMAL, NULL);
    return file == INVALID_HANDLE_VALUE ? NULL : file;
}

static int read_file(const char *path, struct text *into) {
    char chunk[4096];
    HANDLE file = open_file(path, GENERIC_READ, OPEN_EXISTING);
    DWORD size = 0;
    int good = 0;
    add(into, "");
    while (file && !into->failed &&
           (good = into->size < MAX_ANSWER && ReadFile(file, chunk, sizeof chunk, &size, NULL)) &&
           size)
        add_bytes(into, chunk, size);
    if (file) CloseHandle(file);
    return good && !into->failed;
}

static int write_file(const char *path, const char *bytes, size_t size) {
    HANDLE file = open_file(path, GENERIC_WRITE, CREATE_ALWAYS);
    DWORD written = 0;
    int good = file && WriteFile(file, bytes, (DWORD)size, &written, NULL) && written == size &&
               FlushFileBuffers(file);
    return file && CloseHandle(file) && good;
}

static int move_file(const char *from, const char *to) {
    wchar_t old_name[PATH_SIZE], new_name[PATH_SIZE];
    return MoveFileExW(wide(from, old_name), wide(to, new_name), MOVEFILE_REPLACE_EXISTING);
}

static void remove_file(const char *path) {
    wchar_t named[PATH_SIZE];
    DeleteFileW(wide(path, named));
}

static int place_of_file(const char *path, uint64_t *place, uint64_t *came) {
    BY_HANDLE_FILE_INFORMATION about;
    HANDLE file = open_file(path, 0, OPEN_EXISTING);
    int good = file && GetFileInformationByHandle(file, &about);
    if (file) CloseHandle(file);
    if (!good) return 0;
    *place = (uint64_t)about.nFileIndexHigh << 32 | about.nFileIndexLow;
    *came = ticks_of(about.ftCreationTime) * 100;
    return 1;
}

/* The first byte is locked, as by Python's `msvcrt.locking`. */
static int lock_file(const char *path, intptr_t *into) {
    HANDLE file = open_file(path, GENERIC_WRITE, OPEN_ALWAYS);
    if (!file) return -1;
    if (LockFile(file, 0, 0, 1, 0)) return *into = (intptr_t)file, 1;
    int taken = GetLastError() == ERROR_LOCK_VIOLATION;
    CloseHandle(file);
    return taken ? 0 : -1;
}

static void unlock_file(intptr_t file) {
    UnlockFile((HANDLE)file, 0, 0, 1, 0);
    CloseHandle((HANDLE)file);
}

static double wall_s(void) {
    FILETIME now;
    GetSystemTimeAsFileTime(&now);
    return (double)ticks_of(now) / 1e7;
}

static double uptime_s(void) {
    return clock_s();
}

/* Since 3.13 Python reads another counter. One that is a little ahead is no sign of a restart. */
#define UPTIMES_DIFFER_S 60.0
#else

/* ---- Linux and macOS: clock, lock, thread, names ---- */

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <pwd.h>
#include <signal.h>
#include <unistd.h>
#if defined __linux__
#include <sys/syscall.h>
#else
#include <sys/random.h>
#endif

#define AWAY_NS (400 * 86400 * 1000000000LL)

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

/* The kernel gives them without a file, which a program may have no descriptor left for. glibc has
   a function for that since 2.25, and Linux the call since 3.17. */
static int random_bytes(unsigned char *into, size_t size) {
#if defined __linux__
#if defined SYS_getrandom
    if (syscall(SYS_getrandom, into, size, 0) == (long)size) return 1;
#endif
    int file = open("/dev/urandom", O_RDONLY | O_CLOEXEC);
    int good = file >= 0 && read(file, into, size) == (ssize_t)size;
    if (file >= 0) close(file);
    return good;
#else
    return !getentropy(into, size);
#endif
}

/* Do the one piece of work that a process needs once. */
static void once(void (*work)(void)) {
    static pthread_once_t done = PTHREAD_ONCE_INIT;
    pthread_once(&done, work);
}

/* Add a variable of the environment; 0 if it is empty. */
static int add_variable(struct text *text, const char *name) {
    const char *value = getenv(name);
    return value && *value ? add(text, value), 1 : 0;
}

/* Add the name of this process's user, or the home folder; 0 if the system knows no such user. */
static int add_of_account(struct text *text, int home) {
    struct passwd entry, *found = NULL;
    char room[16384];
    if (getpwuid_r(getuid(), &entry, room, sizeof room, &found) || !found) return 0;
    return add(text, home ? found->pw_dir : found->pw_name), 1;
}

static void add_account(struct text *text) {
    if (!add_of_account(text, 0)) put(text, "#", (double)getuid());
}

static void add_host(struct text *text) {
    char name[256] = "";
    add(text, gethostname(name, sizeof name - 1) ? "" : name);
}

/* ---- Linux and macOS: the files and clocks of offline seats ---- */

#include <dirent.h>
#include <sys/file.h>
#include <sys/stat.h>

/* Add the usual folder of this user's offline seats, if there is one. */
static void add_folder(struct text *text) {
#if defined __APPLE__
    const char *below = "/Library/Application Support/licraft/offline";
#else
    const char *below = "/.local/state/licraft/offline";
    if (add_variable(text, "XDG_STATE_HOME")) {
        add(text, "/licraft/offline");
        return;
    }
#endif
    if (add_variable(text, "HOME") || add_of_account(text, 1)) add(text, below);
}

/* Add the names in a folder, each with its zero. */
static void list_folder(const char *path, struct text *names) {
    DIR *folder = opendir(path);
    for (struct dirent *entry; folder && (entry = readdir(folder));)
        add_bytes(names, entry->d_name, strlen(entry->d_name) + 1);
    if (folder) closedir(folder);
}

/* Add the content of a file. Returns 0 if it cannot be read, or is too long. */
static int read_file(const char *path, struct text *into) {
    char chunk[4096];
    int file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    ssize_t size = -1;
    add(into, "");
    while (file >= 0 && into->size < MAX_ANSWER && (size = read(file, chunk, sizeof chunk)) > 0 &&
           !into->failed)
        add_bytes(into, chunk, (size_t)size);
    if (file >= 0) close(file);
    return !size && !into->failed;
}

/* Write a file to the disk, which its user alone can read. */
static int write_file(const char *path, const char *bytes, size_t size) {
    int file = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    int good = file >= 0 && write(file, bytes, size) == (ssize_t)size && !fsync(file);
    return file >= 0 && !close(file) && good;
}

static int move_file(const char *from, const char *to) {
    return !rename(from, to);
}

static void remove_file(const char *path) {
    unlink(path);
}

/* Where a file is on the disk, and when it came there, in nanoseconds: a copy has others. Returns 0
   if there is none. */
static int place_of_file(const char *path, uint64_t *place, uint64_t *came) {
    struct stat file;
    if (stat(path, &file)) return 0;
#if defined __APPLE__
    struct timespec changed = file.st_ctimespec;
#else
    struct timespec changed = file.st_ctim;
#endif
    *place = (uint64_t)file.st_ino;
    *came = (uint64_t)changed.tv_sec * 1000000000 + (uint64_t)changed.tv_nsec;
    return 1;
}

/* Lock a file until `unlock_file` or the program's end: 1, 0 if another one has it, -1 if the
   folder cannot tell. */
static int lock_file(const char *path, intptr_t *into) {
    int file = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (file < 0) return -1;
    if (!flock(file, LOCK_EX | LOCK_NB)) return *into = file, 1;
    int taken = errno == EWOULDBLOCK || errno == EACCES || errno == EDEADLK;
    close(file);
    return taken ? 0 : -1;
}

static void unlock_file(intptr_t file) {
    flock((int)file, LOCK_UN); /* a child process may have a share in the lock */
    close((int)file);
}

static double wall_s(void) {
    struct timespec now = {0, 0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* The steady clock as all programs of this machine read it. */
static double uptime_s(void) {
    return (double)uptime_ns() / 1e9;
}

#define UPTIMES_DIFFER_S 0.0
#endif


/* ---- A client, and all that belongs to it ---- */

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
    const char *again; /* a path: ask for seats that may have been granted, and check them in */
    double due_at, until, patience_s;
    char *body;
};

/* LAPSED: its time has run out, and a new one is asked for. No seat is ever HELD again. */
enum seat_state { HELD, LAPSED, LOST, RETURNED };

/* One checkout, or a part of the offline seats of this machine. */
struct seat {
    struct client *client;
    struct claim *claim;  /* NULL: the program has given it back, or has not got it yet */
    struct seat *next;    /* among those of the client that servers renew */
    struct seat *sibling; /* among those of the claim */
    struct server *home;  /* the server that has it; NULL: it is offline */
    enum seat_state state;
    const char *lapse; /* why it has lapsed */
    long count;
    double sent_at, ttl, heartbeat;
    double due_at; /* the next heartbeat */
    int failures, pending, busy, asked, waits;
    double confirm;    /* the index that a server wants to have confirmed, or -1 */
    double idle_after; /* 0: the pool takes no idle seats back */
    double last_s;     /* so long before the end of an offline seat the program is warned */
    intptr_t *locks;   /* `count` files that keep other programs from an offline seat */
    int license_days;
    char *options; /* JSON, or NULL */
    char *ask;     /* a line about the latest colleague who has asked for it, or NULL */
    int ask_untold;
    char ask_id[ID_SIZE];
    char id[ID_SIZE], pool_key[KEY_SIZE], feature[FEATURE_SIZE], token[TOKEN_SIZE];
    char server[NAME_SIZE], version[FEATURE_SIZE], expires[16], until[32];
};

#define MAX_EVENTS 8

/* What the handle of a seat stands for: a request, and then a seat of each of its features. */
struct claim {
    struct client *client;
    struct claim *next, *next_named;
    uintptr_t handle;
    uint64_t tag;
    struct seat *seats;
    int plain;         /* of licraft_checkout: its one event is for `on_lost` */
    int asking;        /* a job asks for seats */
    licraft_error why; /* with a code it is over for good */
    int latest, place;
    double idle_since; /* 0: it is used */
    int events, kinds[MAX_EVENTS];
    unsigned long long numbers[MAX_EVENTS]; /* their order among those of the client */
    char *version;
    char feature[FEATURE_SIZE]; /* the first one that it asks for */
};

enum setting {
    SERVERS,
    ACCESS_TOKEN,
    CA_FILE,
    VENDOR_KEY,
    GRACE,
    APP,
    USER,
    HOST,
    PROJECT,
    DISPLAY,
    CLIENT_ID,
    SETTINGS
};

static const char *const setting_names[SETTINGS] = {
    "servers", "token", "ca_file", "vendor_key", "grace",    "app",
    "user",    "host",  "project", "display",    "client_id"};

struct client {
    struct client *next;
    uintptr_t handle;
    signal_to changed;
    struct thread beats, tells; /* one sends heartbeats, and one calls `on_lost` */
    struct job *jobs;
    int guests; /* threads that use this memory */
    enum { FRESH, STARTING, STARTED } stage;
    int closing, closed;
    void *idle[IDLE_LINES]; /* connections that no thread uses */
    int idle_count, lines;
    struct server *servers, *preferred;
    int secure, pools;
    struct claim *claims; /* the newest first */
    struct seat *seats;
    struct errand *errands;
    unsigned long long events;
    int woken;
    int telling; /* `teller` is in `on_lost`, about the seat `told` */
    thread_id teller;
    licraft_seat *told;
    double slowest_s;          /* what the slowest of the latest heartbeats took */
    double back_at;            /* when the heartbeats are looked after again, if the program runs */
    double away_until, away_s; /* the last time that it did not */
    unsigned long long chance;
    licraft_error fault;      /* of its settings: each request is refused */
    double ca_check_due_s;    /* on the wall clock */
    licraft_error ca_warning; /* its text is empty unless the CA certificate expires soon */
    int ca_warning_pending;   /* the program has not fetched it as an event yet */
    /* These do not change once it has started. */
    char *given[SETTINGS];
    licraft_error unreachable; /* why it has offline seats alone */
    char id[NONCE_SIZE];
    char *about, *authorization, *booking, *folder;
    char *authorities; /* the text of `ca_file`, for WinHTTP */
    double grace_s;
    int plain; /* of licraft_open */
    int by_hand, proves, keys;
    unsigned char vendor_keys[32 * MAX_KEYS];
    char fingerprints[17 * MAX_KEYS + 1];
    void (*on_lost)(licraft_seat *, const licraft_error *, void *);
    void *context;
};

/* The id that servers know a client by: the one that it shares with others, or its random one. */
static const char *id_of(const struct client *client) {
    const char *chosen = client->given[CLIENT_ID];
    return chosen && *chosen ? chosen : client->id;
}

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

/* Seconds for which a caller waits. */
static double seconds_of(int64_t wait_ms) {
    return wait_ms < 0 ? 1e9 : least((double)wait_ms / 1000, 1e9);
}

/* Note that the program runs, and by when that is noted again. The caller has the lock. */
static void attend(struct client *client, double back_in_s) {
    double now = clock_s();
    if (now > client->back_at + 1) client->away_until = now, client->away_s = now - client->back_at;
    client->back_at = now + back_in_s;
}

/* Whether the program did not run when a seat was to be renewed: its machine slept, or it was
   stopped. The thread that asks may be the first one to wake up. */
static int was_away(const struct seat *seat) {
    const struct client *client = seat->client;
    return clock_s() > client->back_at + most(1, seat->heartbeat) ||
           (client->away_until > seat->sent_at && client->away_s > seat->heartbeat);
}


/* ---- Dates, in UTC and the Gregorian calendar ---- */

static long days_since_1970(int year, int month, int day) {
    year -= month < 3;
    return 365L * year + year / 4 - year / 100 + year / 400 +
           (153 * (month + (month < 3 ? 9 : -3)) + 2) / 5 + day - 719469;
}

/* Days since 1970 of a date `2027-12-31`; -1 if it is none. */
static long day_of(const char *date) {
    int year, month, day;
    if (sscanf(date, "%4d-%2d-%2d", &year, &month, &day) != 3) return -1;
    return days_since_1970(year, month, day);
}

/* Write seconds since 1970 as `2026-12-30T12:00:00Z`, into 32 bytes. */
static const char *iso(double seconds, char *into) {
    long long all = (long long)within(0, seconds, 2.5e11);
    int year = 1970, month = 1, rest = (int)(all % 86400);
    long day = (long)(all / 86400), begins = 0;
    for (;;) {
        snprintf(into, 32, "%04d-%02d-01", year + month / 12, month % 12 + 1);
        if (day_of(into) > day) break;
        begins = day_of(into), year += month / 12, month = month % 12 + 1;
    }
    snprintf(into, 32, "%04d-%02d-%02dT%02d:%02d:%02dZ", year % 10000, month % 100,
             (int)((day - begins + 1) % 100), rest / 3600, rest / 60 % 60, rest % 60);
    return into;
}


/* ---- X.509 certificates (RFC 5280): only what the CA expiry warning needs ----

   Nothing here decides whom to trust, so a certificate that cannot be parsed is skipped. */

/* DER bytes that have not been read yet. `at` is NULL for an element that is missing. */
struct der {
    const unsigned char *at;
    size_t size;
};

enum {
    DER_BOOLEAN = 0x01,
    DER_INTEGER = 0x02,
    DER_OCTETS = 0x04,
    DER_OID = 0x06,
    DER_UTC_TIME = 0x17,
    DER_GENERALIZED_TIME = 0x18,
    DER_SEQUENCE = 0x30,
    DER_ISSUER_ID = 0x81,
    DER_SUBJECT_ID = 0x82,
    DER_VERSION = 0xa0,
    DER_EXTENSIONS = 0xa3
};

struct certificate {
    struct der issuer, subject; /* they point into the parsed bytes */
    double expires_s;
    int is_ca;
};

/* Consume the next element if it is complete and has this tag, and return its content. */
static struct der der_take(struct der *from, int tag) {
    struct der content = {NULL, 0};
    if (from->size < 2 || from->at[0] != tag) return content;
    size_t size = from->at[1], header = 2;
    if (size & 0x80) {
        header += size & 0x7f;
        if (header == 2 || header > 6 || header > from->size) return content;
        size = 0;
        for (size_t i = 2; i < header; i++) size = size << 8 | from->at[i];
    }
    if (size > from->size - header) return content;
    content.at = from->at + header, content.size = size;
    from->at += header + size, from->size -= header + size;
    return content;
}

static int der_equals(struct der one, struct der other) {
    return one.at && other.at && one.size == other.size && !memcmp(one.at, other.at, one.size);
}

/* Consume a time, `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`. Returns seconds since 1970, or 0. */
static double der_take_time(struct der *from) {
    struct der time = der_take(from, DER_UTC_TIME);
    int is_short = time.at != NULL, year, month, day, hour, minute, second;
    char digits[16] = "";
    if (!is_short) time = der_take(from, DER_GENERALIZED_TIME);
    if (time.size != (is_short ? 13u : 15u)) return 0;
    if (is_short) strcpy(digits, *time.at < '5' ? "20" : "19");
    memcpy(digits + strlen(digits), time.at, time.size);
    if (strspn(digits, "0123456789") != 14 || digits[14] != 'Z' ||
        sscanf(digits, "%4d%2d%2d%2d%2d%2d", &year, &month, &day, &hour, &minute, &second) != 6 ||
        month < 1 || month > 12 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60)
        return 0;
    return 86400.0 * (double)days_since_1970(year, month, day) + 3600 * hour + 60 * minute + second;
}

/* Whether the extension basicConstraints marks a certificate as a CA. */
static int has_ca_flag(struct der extensions) {
    static const unsigned char oid[] = {0x55, 0x1d, 0x13};
    const struct der basic_constraints = {oid, sizeof oid};
    struct der list = der_take(&extensions, DER_SEQUENCE), extension;
    while ((extension = der_take(&list, DER_SEQUENCE)).at) {
        if (!der_equals(der_take(&extension, DER_OID), basic_constraints)) continue;
        der_take(&extension, DER_BOOLEAN); /* critical */
        struct der value = der_take(&extension, DER_OCTETS);
        struct der constraints = der_take(&value, DER_SEQUENCE);
        struct der flag = der_take(&constraints, DER_BOOLEAN);
        return flag.size == 1 && *flag.at;
    }
    return 0;
}

/* Returns 0, and leaves `into` as it is, if the bytes are not a certificate. */
static int parse_certificate(const struct text *bytes, struct certificate *into) {
    struct der all = {(const unsigned char *)bytes->data, bytes->data ? bytes->size : 0};
    struct der whole = der_take(&all, DER_SEQUENCE), fields = der_take(&whole, DER_SEQUENCE);
    struct certificate found;
    int is_version_1 = !der_take(&fields, DER_VERSION).at;
    der_take(&fields, DER_INTEGER);  /* serialNumber */
    der_take(&fields, DER_SEQUENCE); /* signature */
    found.issuer = der_take(&fields, DER_SEQUENCE);
    struct der validity = der_take(&fields, DER_SEQUENCE);
    der_take_time(&validity); /* notBefore */
    found.expires_s = der_take_time(&validity);
    found.subject = der_take(&fields, DER_SEQUENCE);
    if (!der_take(&fields, DER_SEQUENCE).at || found.expires_s <= 0) return 0; /* the public key */
    der_take(&fields, DER_ISSUER_ID);
    der_take(&fields, DER_SUBJECT_ID);
    found.is_ca = is_version_1 ? der_equals(found.issuer, found.subject)
                               : has_ca_flag(der_take(&fields, DER_EXTENSIONS));
    *into = found;
    return 1;
}

/* Replace `into` with the DER bytes of the next certificate in a PEM text, which are empty if it
   is damaged. Returns the rest of the text, or NULL if it has no further certificate. */
static const char *next_certificate(const char *pem, struct text *into) {
    static const char begin[] = "-----BEGIN ", label[] = "CERTIFICATE-----";
    while (pem && (pem = strstr(pem, begin))) {
        pem += sizeof begin - 1;
        if (!strncmp(pem, "TRUSTED ", 8)) pem += 8; /* as `openssl x509 -trustout` writes it */
        if (strncmp(pem, label, sizeof label - 1)) continue;
        pem += sizeof label - 1;
        size_t length = strcspn(pem, "-");
        free(into->data);
        into->data = malloc(into->room = length + 1);
        long size = into->data ? base64(pem, length, (unsigned char *)into->data, length) : 0;
        into->size = size > 0 ? (size_t)size : 0;
        return pem + length;
    }
    return NULL;
}


/* ---- The servers of a client, and in which order they are asked ---- */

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

/* One request to a server. libcurl or WinHTTP carries it: each has the same functions below. */
struct request {
    void *call; /* theirs; NULL: it could not be begun */
    int done;
    long status; /* 0 unless the whole answer has come */
    struct text answer;
    int wants_certificate;
    struct text certificate; /* the server's, as DER, if it is wanted and the TLS library has it */
    char fault[FAULT_SIZE];
};

#if defined LICRAFT_WINHTTP

/* ---- HTTP by WinHTTP ----

   WinHTTP's own threads only note that a step of a call has ended. The thread of the line begins
   the next step. */

#include <stddef.h>
#include <wincrypt.h>
#include <winhttp.h>
#ifdef _MSC_VER
#pragma comment(lib, "crypt32")
#pragma comment(lib, "winhttp")
#endif

struct wires {
    HINTERNET session;
    struct call *calls;
};

/* WinHTTP uses this memory until it has closed `handle`, which may be after the request's end. */
struct call {
    struct call *next;
    struct request *request;
    HINTERNET connection;
    char *body, *authorities;
    char chunk[8192];
    /* Under `calls_lock`. */
    HINTERNET handle;
    int owners, resolving, arrived;
    DWORD step, result; /* the step that has ended, or 0; its bytes or its error */
};

static SRWLOCK calls_lock = SRWLOCK_INIT;
static CONDITION_VARIABLE calls_changed = CONDITION_VARIABLE_INIT;

/* Whether this machine can send requests. A DLL stays loaded from now on: WinHTTP may call it. */
static int wires_begin(licraft_error *error) {
    HMODULE own;
    (void)error;
    GetModuleHandleExW(GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_PIN,
                       (const wchar_t *)(void *)&calls_lock, &own);
    return LICRAFT_OK;
}

/* The certificates of a PEM text; NULL if there are none. */
static HCERTSTORE store_of(const char *text) {
    static const char begin[] = "-----BEGIN CERTIFICATE-----";
    HCERTSTORE store = CertOpenStore(CERT_STORE_PROV_MEMORY, 0, 0, 0, NULL);
    unsigned char bytes[16384];
    int count = 0;
    while (store && (text = strstr(text, begin))) {
        text += sizeof begin - 1;
        long size = base64(text, strcspn(text, "-"), bytes, sizeof bytes);
        count +=
            size > 0 && CertAddEncodedCertificateToStore(store, X509_ASN_ENCODING, bytes,
                                                         (DWORD)size, CERT_STORE_ADD_ALWAYS, NULL);
    }
    if (store && !count) CertCloseStore(store, 0);
    return count ? store : NULL;
}

/* Whether `ca_file` can be used. */
static int wires_trust(struct client *client) {
    struct text text = {0};
    HCERTSTORE store = read_file(client->given[CA_FILE], &text) ? store_of(text.data) : NULL;
    client->authorities = text.data;
    return store && CertCloseStore(store, 0);
}

/* Add the PEM text of the trusted CAs, as it was when the client started. */
static void wires_read_cas(const struct client *client, struct text *pem) {
    add(pem, client->authorities);
}

static void copy_certificate(HINTERNET handle, struct text *into) {
    const CERT_CONTEXT *shown = NULL;
    DWORD size = sizeof shown;
    if (!WinHttpQueryOption(handle, WINHTTP_OPTION_SERVER_CERT_CONTEXT, (void *)&shown, &size))
        return;
    add_bytes(into, (const char *)shown->pbCertEncoded, shown->cbCertEncoded);
    CertFreeCertificateContext(shown);
}

/* Whether one of the authorities vouches for the server of a request. WinHTTP checks its name. */
static int is_trusted(HINTERNET handle, const char *authorities) {
    CERT_CHAIN_ENGINE_CONFIG only = {0};
    CERT_CHAIN_PARA wanted = {0};
    HCERTCHAINENGINE engine = NULL;
    const CERT_CONTEXT *shown = NULL;
    const CERT_CHAIN_CONTEXT *chain = NULL;
    char for_servers[] = szOID_PKIX_KP_SERVER_AUTH, *usage = for_servers;
    DWORD size = sizeof shown;
    /* Its size in Windows 7: a system refuses a greater one than it knows. */
    only.cbSize = offsetof(CERT_CHAIN_ENGINE_CONFIG, hExclusiveTrustedPeople) + sizeof(HCERTSTORE);
    wanted.cbSize = sizeof wanted;
    wanted.RequestedUsage.Usage.cUsageIdentifier = 1;
    wanted.RequestedUsage.Usage.rgpszUsageIdentifier = &usage;
    int good =
        (only.hExclusiveRoot = store_of(authorities)) != NULL &&
        WinHttpQueryOption(handle, WINHTTP_OPTION_SERVER_CERT_CONTEXT, (void *)&shown, &size) &&
        CertCreateCertificateChainEngine(&only, &engine) &&
        CertGetCertificateChain(engine, shown, NULL, shown->hCertStore, &wanted,
                                CERT_CHAIN_CACHE_ONLY_URL_RETRIEVAL, NULL, &chain) &&
        chain->TrustStatus.dwErrorStatus == CERT_TRUST_NO_ERROR;
    if (chain) CertFreeCertificateChain(chain);
    if (engine) CertFreeCertificateChainEngine(engine);
    if (shown) CertFreeCertificateContext(shown);
    if (only.hExclusiveRoot) CertCloseStore(only.hExclusiveRoot, 0);
    return good;
}

static void disown_call(struct call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    int last = !--call->owners;
    ReleaseSRWLockExclusive(&calls_lock);
    if (!last) return;
    free(call->body);
    free(call->authorities);
    free(call);
}

static void close_call(struct call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    HINTERNET handle = call->handle;
    call->handle = NULL;
    ReleaseSRWLockExclusive(&calls_lock);
    if (handle) WinHttpCloseHandle(handle);
}

/* Note the end of a step. An error is the last one. */
static void note_step(struct call *call, DWORD step, DWORD result) {
    AcquireSRWLockExclusive(&calls_lock);
    if (call->step != WINHTTP_CALLBACK_STATUS_REQUEST_ERROR)
        call->step = step, call->result = result;
    WakeAllConditionVariable(&calls_changed);
    ReleaseSRWLockExclusive(&calls_lock);
}

static void CALLBACK hear(HINTERNET handle, DWORD_PTR context, DWORD status, void *about,
                          DWORD size) {
    struct call *call = (struct call *)context;
    if (!call) return;
    if (status == WINHTTP_CALLBACK_STATUS_HANDLE_CLOSING) {
        disown_call(call);
    } else if (status == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        note_step(call, status, ((WINHTTP_ASYNC_RESULT *)about)->dwError);
    } else if (status & WINHTTP_CALLBACK_FLAG_ALL_COMPLETIONS) {
        note_step(call, status, size);
    } else if (status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST && call->authorities &&
               !is_trusted(handle, call->authorities)) {
        /* Nothing has been sent yet, and closing ends the request: .NET's WinHttpHandler checks
           certificates in this way. Wine sends the request all the same. */
        note_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, ERROR_WINHTTP_SECURE_FAILURE);
        close_call(call);
    } else {
        AcquireSRWLockExclusive(&calls_lock);
        call->resolving = status == WINHTTP_CALLBACK_STATUS_RESOLVING_NAME;
        call->arrived |= status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST;
        ReleaseSRWLockExclusive(&calls_lock);
    }
}

static void wires_close(void *it) {
    struct wires *wires = it;
    if (wires->session) WinHttpCloseHandle(wires->session);
    free(wires);
}

static void *wires_open(void) {
    struct wires *wires = calloc(1, sizeof *wires);
    if (!wires) return NULL;
    wires->session =
        WinHttpOpen(L"licraft", WINHTTP_ACCESS_TYPE_NO_PROXY, NULL, NULL, WINHTTP_FLAG_ASYNC);
    /* The client gives requests up itself, and lets none wait for so long. */
    if (wires->session && WinHttpSetTimeouts(wires->session, 0, 120000, 120000, 120000))
        return wires;
    wires_close(wires);
    return NULL;
}

static void wires_drop(void *it, struct request *request) {
    struct call *call = request->call;
    if (!call) return;
    struct call **at = &((struct wires *)it)->calls;
    while (*at != call) at = &(*at)->next;
    *at = call->next;
    close_call(call);
    if (call->connection) WinHttpCloseHandle(call->connection);
    disown_call(call);
    request->call = NULL;
}

/* Make the handles of a call. */
static int open_call(struct wires *wires, struct call *call, const char *url) {
    wchar_t whole[PATH_SIZE], host[URL_SIZE];
    URL_COMPONENTS parts = {0};
    DWORD without =
        WINHTTP_DISABLE_COOKIES | WINHTTP_DISABLE_REDIRECTS | WINHTTP_DISABLE_AUTHENTICATION;
    DWORD own_check = SECURITY_FLAG_IGNORE_UNKNOWN_CA;
    DWORD_PTR context = (DWORD_PTR)call;
    parts.dwStructSize = sizeof parts;
    parts.lpszHostName = host, parts.dwHostNameLength = URL_SIZE, parts.dwUrlPathLength = (DWORD)-1;
    if (!WinHttpCrackUrl(wide(url, whole), 0, 0, &parts) ||
        !(call->connection = WinHttpConnect(wires->session, host, parts.nPort, 0)))
        return 0;
    HINTERNET handle = call->handle = WinHttpOpenRequest(
        call->connection, call->body ? L"POST" : L"GET", parts.lpszUrlPath, NULL, NULL, NULL,
        parts.nScheme == INTERNET_SCHEME_HTTPS ? WINHTTP_FLAG_SECURE : 0);
    if (!handle ||
        !WinHttpSetOption(handle, WINHTTP_OPTION_CONTEXT_VALUE, &context, sizeof context) ||
        WinHttpSetStatusCallback(handle, hear, WINHTTP_CALLBACK_FLAG_ALL_NOTIFICATIONS, 0) ==
            WINHTTP_INVALID_STATUS_CALLBACK)
        return 0;
    call->owners++;
    return WinHttpSetOption(handle, WINHTTP_OPTION_DISABLE_FEATURE, &without, sizeof without) &&
           (!call->authorities ||
            WinHttpSetOption(handle, WINHTTP_OPTION_SECURITY_FLAGS, &own_check, sizeof own_check));
}

/* Begin a request. Windows remembers the addresses of names in its own way. */
static int wires_send(void *it, struct request *request, const struct client *client,
                      const char *url, const char *body, int failed) {
    struct wires *wires = it;
    struct call *call = request->call = calloc(1, sizeof *call);
    char lines[PATH_SIZE];
    wchar_t headers[PATH_SIZE];
    DWORD size = body ? (DWORD)strlen(body) : 0;
    (void)failed;
    if (!call) return 0;
    call->request = request, call->owners = 1;
    call->next = wires->calls, wires->calls = call;
    if ((body && !(call->body = copy_of(body))) ||
        (client->authorities && !strncmp(url, "https", 5) &&
         !(call->authorities = copy_of(client->authorities))))
        return wires_drop(wires, request), 0;
    snprintf(lines, sizeof lines, "Content-Type: application/json%s%s",
             client->authorization ? "\r\n" : "",
             client->authorization ? client->authorization : "");
    if (!open_call(wires, call, url) ||
        !WinHttpSendRequest(call->handle, wide(lines, headers), (DWORD)-1, call->body, size, size,
                            (DWORD_PTR)call))
        note_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, GetLastError());
    return 1;
}

static void fail_call(struct call *call, DWORD error) {
    const char *text = error == ERROR_WINHTTP_CANNOT_CONNECT      ? "cannot be connected to"
                       : error == ERROR_WINHTTP_NAME_NOT_RESOLVED ? "its name is not known"
                       : error == ERROR_WINHTTP_SECURE_FAILURE    ? "its certificate is not trusted"
                                                                  : "the connection has failed";
    snprintf(call->request->fault, FAULT_SIZE, "%s (error %lu)", text, error);
    call->request->done = 1;
}

/* Begin the step behind the one that has ended. */
static void go_on(struct call *call, HINTERNET handle, DWORD step, DWORD result) {
    struct request *request = call->request;
    DWORD status = 0, size = sizeof status;
    int read = step == WINHTTP_CALLBACK_STATUS_READ_COMPLETE;
    if (read) add_bytes(&request->answer, call->chunk, result);
    if (step == WINHTTP_CALLBACK_STATUS_HEADERS_AVAILABLE && request->wants_certificate)
        copy_certificate(handle, &request->certificate);
    if (step == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        fail_call(call, result);
    } else if (request->answer.failed || request->answer.size > MAX_ANSWER) {
        fail_call(call, ERROR_NOT_ENOUGH_MEMORY);
    } else if (read && !result) {
        WinHttpQueryHeaders(handle, WINHTTP_QUERY_STATUS_CODE | WINHTTP_QUERY_FLAG_NUMBER, NULL,
                            &status, &size, NULL);
        request->status = (long)status, request->done = 1;
    } else if (step == WINHTTP_CALLBACK_STATUS_SENDREQUEST_COMPLETE
                   ? !WinHttpReceiveResponse(handle, NULL)
                   : !WinHttpReadData(handle, call->chunk, sizeof call->chunk, NULL)) {
        fail_call(call, GetLastError());
    }
}

/* Send and receive, for `seconds` at most or until a request is done. */
static void wires_turn(void *it, double seconds) {
    double until = clock_s() + seconds;
    AcquireSRWLockExclusive(&calls_lock);
    for (;;) {
        struct call *call = ((struct wires *)it)->calls;
        while (call && (!call->step || call->request->done)) call = call->next;
        if (!call) {
            double left_s = until - clock_s();
            if (left_s <= 0) break;
            SleepConditionVariableSRW(&calls_changed, &calls_lock, (DWORD)(left_s * 1000) + 1, 0);
            continue;
        }
        HINTERNET handle = call->handle;
        DWORD step = call->step, result = call->result;
        call->step = 0;
        ReleaseSRWLockExclusive(&calls_lock);
        go_on(call, handle, step, result);
        if (call->request->done) return;
        AcquireSRWLockExclusive(&calls_lock);
    }
    ReleaseSRWLockExclusive(&calls_lock);
}

static int is_set(const int *flag) {
    AcquireSRWLockExclusive(&calls_lock);
    int set = *flag;
    ReleaseSRWLockExclusive(&calls_lock);
    return set;
}

/* Whether the server may have got a request. */
static int has_arrived(const struct request *request) {
    const struct call *call = request->call;
    return call && is_set(&call->arrived);
}

/* Why a request has no answer. */
static const char *fault_of(const struct request *request) {
    const struct call *call = request->call;
    return !call                      ? "no memory for a request"
           : *request->fault          ? request->fault
           : is_set(&call->resolving) ? "no name server has told its address"
                                      : "does not answer";
}
#else
#if defined LICRAFT_LOAD_CURL

/* ---- libcurl, found when the program runs. Its numbers and layouts stay as long as its name is
   libcurl.so.4: https://curl.se/libcurl/abi.html ---- */

#include <dlfcn.h>

#ifndef LICRAFT_CURL_NAMES
#if defined __APPLE__
#define LICRAFT_CURL_NAMES "/usr/lib/libcurl.4.dylib"
#else
#define LICRAFT_CURL_NAMES "libcurl.so.4", "libcurl-gnutls.so.4", "libcurl-nss.so.4"
#endif
#endif

typedef void CURL, CURLM;
typedef int CURLcode, CURLoption, CURLMoption, CURLINFO, curl_socket_t, curlsocktype;

struct curl_slist {
    char *data;
    struct curl_slist *next;
};

struct curl_certinfo {
    int num_of_certs;
    struct curl_slist **certinfo;
};

typedef struct {
    int msg;
    CURL *easy_handle;
    union {
        void *whatever;
        CURLcode result;
    } data;
} CURLMsg;

typedef struct {
    int age;
    const char *version;
    unsigned version_num;
} curl_version_info_data;

enum {
    CURLE_OK = 0,
    CURLM_OK = 0,
    CURLMSG_DONE = 1,
    CURLVERSION_FIRST = 0,
    CURL_GLOBAL_DEFAULT = 3,
    CURL_HTTP_VERSION_1_1 = 2,
    CURL_SOCKOPT_OK = 0,
    CURL_SOCKOPT_ERROR = 1,
    CURLOPT_FRESH_CONNECT = 74,
    CURLOPT_HTTP_VERSION = 84,
    CURLOPT_DNS_CACHE_TIMEOUT = 92,
    CURLOPT_NOSIGNAL = 99,
    CURLOPT_SSL_SESSIONID_CACHE = 150,
    CURLOPT_CERTINFO = 172,
    CURLOPT_SSL_OPTIONS = 216,
    CURLOPT_WRITEDATA = 10001,
    CURLOPT_URL = 10002,
    CURLOPT_PROXY = 10004,
    CURLOPT_ERRORBUFFER = 10010,
    CURLOPT_POSTFIELDS = 10015,
    CURLOPT_HTTPHEADER = 10023,
    CURLOPT_CAINFO = 10065,
    CURLOPT_CAPATH = 10097,
    CURLOPT_PRIVATE = 10103,
    CURLOPT_WRITEFUNCTION = 20011,
    CURLOPT_SOCKOPTFUNCTION = 20148,
    CURLINFO_PRIVATE = 0x100015,
    CURLINFO_RESPONSE_CODE = 0x200002,
    CURLINFO_NAMELOOKUP_TIME = 0x300004,
    CURLINFO_PRETRANSFER_TIME = 0x300006,
    CURLINFO_CERTINFO = 0x400022
};

#define CURL_FUNCTIONS(EACH)                                                                       \
    EACH(CURLcode, curl_global_init, (long))                                                       \
    EACH(curl_version_info_data *, curl_version_info, (int))                                       \
    EACH(struct curl_slist *, curl_slist_append, (struct curl_slist *, const char *))              \
    EACH(void, curl_slist_free_all, (struct curl_slist *))                                         \
    EACH(CURL *, curl_easy_init, (void))                                                           \
    EACH(CURLcode, curl_easy_setopt, (CURL *, CURLoption, ...))                                    \
    EACH(CURLcode, curl_easy_getinfo, (CURL *, CURLINFO, ...))                                     \
    EACH(const char *, curl_easy_strerror, (CURLcode))                                             \
    EACH(void, curl_easy_cleanup, (CURL *))                                                        \
    EACH(CURLM *, curl_multi_init, (void))                                                         \
    EACH(int, curl_multi_setopt, (CURLM *, CURLMoption, ...))                                      \
    EACH(int, curl_multi_add_handle, (CURLM *, CURL *))                                            \
    EACH(int, curl_multi_remove_handle, (CURLM *, CURL *))                                         \
    EACH(int, curl_multi_perform, (CURLM *, int *))                                                \
    EACH(int, curl_multi_wait, (CURLM *, void *, unsigned, int, int *))                            \
    EACH(CURLMsg *, curl_multi_info_read, (CURLM *, int *))                                        \
    EACH(int, curl_multi_cleanup, (CURLM *))

#define DECLARE(type, name, parameters) static type(*name) parameters;
#define FIND(type, name, parameters) &&(*(void **)&name = dlsym(library, #name))

CURL_FUNCTIONS(DECLARE)

/* The library stays loaded: its threads that look for names may outlive a client. */
static int load_curl(void) {
    static const char *const names[] = {LICRAFT_CURL_NAMES};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        void *library = dlopen(names[i], RTLD_NOW | RTLD_LOCAL);
        if (library CURL_FUNCTIONS(FIND)) return 1;
    }
    return 0;
}
#else
#include <curl/curl.h>
#define load_curl() 1
#endif

/* ---- HTTP by libcurl ---- */

/* Numbers of options, for the headers may be older than the library. */
#define EASY_QUICK_EXIT ((CURLoption)322)  /* since 7.87 */
#define MULTI_QUICK_EXIT ((CURLMoption)21) /* since 8.20 */
#define REVOKE_BEST_EFFORT (1L << 3)       /* since 7.70 */

struct call {
    CURL *easy;
    struct curl_slist *headers;
};

static const char *curl_fault;

/* Nothing undoes this: other parts of the program may use curl without saying so. */
static void begin_curl(void) {
    if (!load_curl())
        curl_fault = "libcurl is needed and was not found: install libcurl4 or libcurl";
    else if (curl_global_init(CURL_GLOBAL_DEFAULT)) curl_fault = "libcurl cannot be set up";
}

/* Whether this machine can send requests. Returns a code, and says why not. */
static int wires_begin(licraft_error *error) {
    once(begin_curl);
    return curl_fault ? fail(error, LICRAFT_FAILED, "%s", curl_fault) : LICRAFT_OK;
}

/* Whether `ca_file` can be used. */
static int wires_trust(struct client *client) {
    FILE *file = fopen(client->given[CA_FILE], "r");
    return file && !fclose(file);
}

/* Add the PEM text of the trusted CAs. libcurl rereads the file, so a new one takes effect. */
static void wires_read_cas(const struct client *client, struct text *pem) {
    add(pem, "");
#ifndef _WIN32
    struct stat file; /* reading a pipe would leave nothing for libcurl */
    if (stat(client->given[CA_FILE], &file) || !S_ISREG(file.st_mode)) return;
#endif
    read_file(client->given[CA_FILE], pem);
}

static void *wires_open(void) {
    CURLM *multi = curl_multi_init();
    /* Do not wait for a thread that looks for a name: that takes as long as name servers do. */
    if (multi) curl_multi_setopt(multi, MULTI_QUICK_EXIT, 1L);
    return multi;
}

static void wires_close(void *wires) {
    curl_multi_cleanup(wires);
}

/* Keep a connection from programs that this one starts. */
static int keep_private(void *unused, curl_socket_t connection, curlsocktype purpose) {
    (void)unused, (void)purpose;
#if defined _WIN32
    SetHandleInformation((HANDLE)connection, HANDLE_FLAG_INHERIT, 0);
    return CURL_SOCKOPT_OK;
#else
    return fcntl(connection, F_SETFD, FD_CLOEXEC) ? CURL_SOCKOPT_ERROR : CURL_SOCKOPT_OK;
#endif
}

static size_t receive(char *from, size_t one, size_t count, void *into) {
    struct request *request = into;
    if (request->answer.size + one * count > MAX_ANSWER) return 0;
    add_bytes(&request->answer, from, one * count);
    return request->answer.failed ? 0 : one * count;
}

static void wires_drop(void *wires, struct request *request) {
    struct call *call = request->call;
    if (!call) return;
    if (call->easy) curl_multi_remove_handle(wires, call->easy);
    curl_easy_cleanup(call->easy);
    curl_slist_free_all(call->headers);
    free(call);
    request->call = NULL;
}

/* Begin a request; `failed` says that its server did not help the last time. */
static int wires_send(void *wires, struct request *request, const struct client *client,
                      const char *url, const char *body, int failed) {
    struct call *call = request->call = calloc(1, sizeof *call);
    if (!call) return 0;
    CURL *easy = call->easy = curl_easy_init();
    call->headers = curl_slist_append(NULL, "Content-Type: application/json");
    if (!easy || !call->headers || !curl_slist_append(call->headers, "Expect:") ||
        (client->authorization && !curl_slist_append(call->headers, client->authorization)))
        return wires_drop(wires, request), 0;
    curl_easy_setopt(easy, CURLOPT_URL, url);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, call->headers);
    if (body) curl_easy_setopt(easy, CURLOPT_POSTFIELDS, body);
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(easy, CURLOPT_PROXY, "");
    /* Name servers fail, too: look a name up again only when its address was no use, or when there
       was none. libcurl remembers that as well, since 8.16 for half of this time. */
    curl_easy_setopt(easy, CURLOPT_DNS_CACHE_TIMEOUT, failed ? 1L : -1L);
    curl_easy_setopt(easy, EASY_QUICK_EXIT, 1L);
    curl_easy_setopt(easy, CURLOPT_SOCKOPTFUNCTION, keep_private);
    curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, request->fault);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, receive);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    curl_easy_setopt(easy, CURLOPT_PRIVATE, request);
    if (client->given[CA_FILE]) {
        const char *folder = NULL; /* one without authorities */
#ifndef _WIN32
        /* Since 8.21 libcurl takes NULL for the folder of the system's authorities. */
        if (curl_version_info(CURLVERSION_FIRST)->version_num >= 0x081500) folder = "/sys";
#endif
        curl_easy_setopt(easy, CURLOPT_CAINFO, client->given[CA_FILE]);
        curl_easy_setopt(easy, CURLOPT_CAPATH, folder);
    }
    if (request->wants_certificate) {
        /* libcurl reports certificates only after a full handshake. A retry may use any connection,
           so that a slow handshake cannot cost a seat. */
        curl_easy_setopt(easy, CURLOPT_CERTINFO, 1L);
        curl_easy_setopt(easy, CURLOPT_FRESH_CONNECT, failed ? 0L : 1L);
        curl_easy_setopt(easy, CURLOPT_SSL_SESSIONID_CACHE, 0L);
    }
    /* Windows' own TLS refuses authorities without a list of revoked certificates, as a pool's. */
    curl_easy_setopt(easy, CURLOPT_SSL_OPTIONS, REVOKE_BEST_EFFORT);
    if (curl_multi_add_handle(wires, easy) != CURLM_OK) return wires_drop(wires, request), 0;
    return 1;
}

/* The server's own certificate is the first of the chain. */
static void copy_certificate(CURL *easy, struct text *into) {
    struct curl_certinfo *chain = NULL;
    if (curl_easy_getinfo(easy, CURLINFO_CERTINFO, &chain) || !chain || chain->num_of_certs < 1)
        return;
    for (const struct curl_slist *field = chain->certinfo[0]; field; field = field->next)
        if (!strncmp(field->data, "Cert:", 5)) next_certificate(field->data, into);
}

/* Send and receive, for `seconds` at most or until a request is done. */
static void wires_turn(void *wires, double seconds) {
    int running, left, ready = 0, news = 0;
    CURLMsg *message;
    curl_multi_perform(wires, &running);
    while ((message = curl_multi_info_read(wires, &left))) {
        struct request *request;
        if (message->msg != CURLMSG_DONE) continue;
        CURLcode result = message->data.result;
        curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, (char **)&request);
        request->done = news = 1;
        if (result == CURLE_OK)
            curl_easy_getinfo(message->easy_handle, CURLINFO_RESPONSE_CODE, &request->status);
        if (result == CURLE_OK && request->wants_certificate)
            copy_certificate(message->easy_handle, &request->certificate);
        /* OpenSSL has one message for the certificates of both sides. */
        if (strstr(request->fault, "certificate has expired"))
            snprintf(request->fault, FAULT_SIZE, "%s",
                     "the server's certificate has expired, or this program's ca.crt has");
        if (!*request->fault)
            snprintf(request->fault, FAULT_SIZE, "%s", curl_easy_strerror(result));
    }
    if (news || seconds <= 0) return;
    double before = clock_s();
    curl_multi_wait(wires, NULL, 0, (int)(seconds * 1000) + 1, &ready);
    if (!ready && clock_s() - before < seconds / 2) nap(); /* it has no connection to wait for */
}

static int has_reached(const struct request *request, CURLINFO point) {
    const struct call *call = request->call;
    double took_s = 0;
    if (call) curl_easy_getinfo(call->easy, point, &took_s);
    return took_s > 0;
}

/* Whether the server may have got a request. */
static int has_arrived(const struct request *request) {
    return has_reached(request, CURLINFO_PRETRANSFER_TIME);
}

/* Why a request has no answer. */
static const char *fault_of(const struct request *request) {
    return !request->call                                   ? "no memory for a request"
           : *request->fault                                ? request->fault
           : has_reached(request, CURLINFO_NAMELOOKUP_TIME) ? "does not answer"
                                                            : "no name server has told its address";
}
#endif


/* ---- The warning before the CA certificate in `ca_file` expires ----

   `licraft renew` renews the pool's CA, but cannot update the copies of ca.crt that clients have.
   The rule is that of licraft/client/ca_expiry.py. */

#define CA_WARNING_S (30 * 86400.0)
#define CA_INTERVAL_S 86400.0

/* What a PEM text says about the expiry of its CA certificates. */
struct ca_summary {
    int count, any_expires_soon;
    double expires_s; /* of the CA that verifies the server; 0 if there is none */
};

static int expires_soon(double expires_s, double now_s) {
    return now_s < expires_s && expires_s <= now_s + CA_WARNING_S;
}

/* A renewed CA keeps its name, and one valid copy is enough, so the latest expiry applies. If no CA
   has the name of the server's `issuer`, an intermediate CA has signed, and any may be its root. */
static struct ca_summary summarize_cas(const char *pem, struct der issuer, double now_s) {
    struct ca_summary summary = {0, 0, 0};
    struct certificate ca;
    struct text bytes = {0};
    double issuer_expires_s = 0;
    while ((pem = next_certificate(pem, &bytes))) {
        if (!parse_certificate(&bytes, &ca) || !ca.is_ca) continue;
        summary.count++;
        summary.any_expires_soon |= expires_soon(ca.expires_s, now_s);
        summary.expires_s = most(summary.expires_s, ca.expires_s);
        if (der_equals(ca.subject, issuer)) issuer_expires_s = most(issuer_expires_s, ca.expires_s);
    }
    free(bytes.data);
    if (issuer_expires_s > 0) summary.expires_s = issuer_expires_s;
    return summary;
}

/* The daily check, which spans one request because it may need the server's certificate. */
struct ca_check {
    struct text pem; /* empty if no check is due */
    int needs_certificate;
};

static void begin_ca_check(struct ca_check *check, struct client *client,
                           const struct server *server) {
    const struct der unknown = {NULL, 0};
    memset(check, 0, sizeof *check);
    if (!client->given[CA_FILE] || strncmp(server->url, "https", 5)) return;
    lock();
    int due = wall_s() >= client->ca_check_due_s;
    unlock();
    if (!due) return;
    wires_read_cas(client, &check->pem);
    struct ca_summary summary = summarize_cas(check->pem.data, unknown, wall_s());
    /* It can cost a new connection, so it is requested only if it can change the result. */
    check->needs_certificate = summary.count > 1 && summary.any_expires_soon;
}

/* The check stays due until a server has responded. */
static void end_ca_check(struct ca_check *check, struct client *client,
                         const struct request *request) {
    if (check->pem.data && request->status) {
        struct certificate server = {{NULL, 0}, {NULL, 0}, 0, 0};
        double now_s = wall_s();
        char date[32];
        parse_certificate(&request->certificate, &server);
        double expires_s = summarize_cas(check->pem.data, server.issuer, now_s).expires_s;
        lock();
        if (now_s >= client->ca_check_due_s) { /* another thread may have been faster */
            client->ca_check_due_s = now_s + CA_INTERVAL_S;
            client->ca_warning_pending = expires_soon(expires_s, now_s);
            *client->ca_warning.text = 0;
            if (client->ca_warning_pending)
                fail(&client->ca_warning, 0,
                     "the certificate authority in %.300s expires on %.10s, and no license server "
                     "can be reached after that: ask your administrator for the pool's new ca.crt",
                     client->given[CA_FILE], iso(expires_s, date));
            tell(&client->changed);
        }
        unlock();
    }
    free(check->pem.data);
}


/* ---- Requests ---- */

/* The connections that one thread uses at a time. */
struct line {
    struct client *client;
    void *wires;
    int keeps;       /* it is that of the heartbeats */
    int yields;      /* give up when a seat is to be renewed */
    uintptr_t claim; /* give up when this one is over; 0: it works for none */
    double until;    /* give up then, and not before; 0: never */
    struct hush hush;
    /* Called again and again while a request waits in the queue of a server. */
    void (*meanwhile)(struct line *, struct server *);
    void *with;
};

/* What a server said. `status` is 0 if nothing came, and then `fault` says why. */
struct answer {
    long status;
    const char *body; /* JSON, or NULL */
    char *text;
    double sent_at, took_s;
    int silent;          /* it was given up */
    int arrived, broken; /* the server may have got the request; then the connection ended */
    char fault[FAULT_SIZE];
};

static int line_open(struct line *line, struct client *client) {
    memset(line, 0, sizeof *line);
    line->client = client;
    lock();
    client->lines++;
    if (client->idle_count) line->wires = client->idle[--client->idle_count];
    unlock();
    hush_begin(&line->hush);
    return line->wires || (line->wires = wires_open());
}

static void line_close(struct line *line) {
    struct client *client = line->client;
    void *unused = line->wires;
    lock();
    if (unused && client->idle_count < IDLE_LINES) {
        client->idle[client->idle_count++] = unused;
        unused = NULL;
    }
    unlock();
    if (unused) wires_close(unused);
    hush_end(&line->hush);
    lock();
    if (!--client->lines) forget_servers(client);
    tell(&client->changed);
    unlock();
}

/* Send `body`, which has to stay, or ask without one. */
static int request_begin(struct line *line, struct request *request, const struct server *server,
                         const char *path, const char *body, int wants_certificate) {
    char url[URL_SIZE + ID_SIZE + 40];
    memset(request, 0, sizeof *request);
    request->wants_certificate = wants_certificate;
    snprintf(url, sizeof url, "%s%s", server->url, path);
    lock();
    int failed = server->failed_at > 0;
    unlock();
    return wires_send(line->wires, request, line->client, url, body, failed);
}

static void request_end(struct line *line, struct request *request) {
    wires_drop(line->wires, request);
    free(request->answer.data);
    free(request->certificate.data);
    memset(request, 0, sizeof *request);
}

/* Send and receive, for `seconds` at most or until something has happened. */
static void line_turn(struct line *line, double seconds) {
    wires_turn(line->wires, least(seconds, 0.1));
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

static struct claim *live_claim(uintptr_t handle);

static int given_up(struct line *line) {
    if (line->until > 0) return clock_s() > line->until;
    lock();
    int over = line->client->closing || (line->claim && !live_claim(line->claim));
    if (line->keeps) attend(line->client, 0.1);
    unlock();
    return over || (line->yields && idle_for(line->client, 0) <= 0);
}

/* Ask one server, and give it up when it has been silent for `patience_s`. With a `wait_s` of 0 or
   more it may have the request wait in a queue: then it is given up when it is silent to others,
   too. */
static void ask(struct line *line, struct server *server, const char *path, const char *body,
                double patience_s, double wait_s, struct answer *answer) {
    struct request request, look = {0};
    struct ca_check ca_check;
    begin_ca_check(&ca_check, line->client, server);
    double now = clock_s(), doubt_at = now + patience_s;
    memset(answer, 0, sizeof *answer);
    answer->sent_at = now;
    int begun = request_begin(line, &request, server, path, body, ca_check.needs_certificate);
    while (begun && !request.done && !given_up(line)) {
        now = clock_s();
        if (now >= doubt_at) {
            if (wait_s < 0 || look.call || now > answer->sent_at + wait_s + ANSWER_S) break;
            if (!request_begin(line, &look, server, "/healthz", NULL, 0)) break;
            doubt_at = now + patience_s;
        }
        if (line->meanwhile && wait_s > 0) line->meanwhile(line, server);
        line_turn(line, doubt_at - now);
        if (look.done) {
            int lives = look.status != 0;
            request_end(line, &look);
            if (!lives && !request.done) break;
            doubt_at = clock_s() + (wait_s > 0 ? WATCH_S : patience_s);
        }
    }
    answer->took_s = clock_s() - answer->sent_at;
    answer->silent = begun && !request.done;
    answer->arrived = has_arrived(&request);
    snprintf(answer->fault, sizeof answer->fault, "%s", fault_of(&request));
    if (request.status) {
        answer->status = request.status;
        answer->text = request.answer.data;
        request.answer.data = NULL;
        answer->body = json(answer->text);
    } else {
        answer->broken = request.done && answer->arrived;
    }
    end_ca_check(&ca_check, line->client, &request);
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
    if (*reasons) strncat(reasons, "; ", REASONS_SIZE - 1 - strlen(reasons));
    size_t size = strlen(reasons);
    while (*reason && size < REASONS_SIZE - 1) reasons[size++] = *reason++;
    reasons[size] = 0;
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
    for (int i = 0; i < count; i++) request_begin(line, &looks[i], servers[i], "/healthz", NULL, 0);
    do {
        line_turn(line, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (looks[i].status) found = servers[i];
            left += !looks[i].done;
        }
    } while (left && !found && clock_s() < until && !given_up(line));
    for (int i = 0; i < count; i++) {
        char reason[URL_SIZE + FAULT_SIZE];
        if (found && (!looks[i].done || looks[i].status)) {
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
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return EVP_Digest(bytes, size, digest, NULL, EVP_sha256(), NULL) == 1;
}
#elif defined LICRAFT_SODIUM
#include <sodium.h>
#define CAN_PROVE 1
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return sodium_init() >= 0 &&
           !crypto_sign_verify_detached(signature, (const unsigned char *)text, size, key);
}
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return !crypto_hash_sha256(digest, bytes, size);
}
#else
#define CAN_PROVE 0
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return (void)key, (void)text, (void)size, (void)signature, 0;
}
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return (void)bytes, (void)size, memset(digest, 0, 32), 0;
}
#endif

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
            memcmp(bytes, kind, 12) || !sha256_of(bytes + 12, 32, digest))
            return 0;
        memcpy(client->vendor_keys + 32 * client->keys, bytes + 12, 32);
        if (client->keys) *print++ = ',';
        to_hex(digest, 8, print);
        print += 16;
    }
    return client->keys;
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
   if none of the keys has signed it. With `keys` of NULL the signature does not matter. */
static char *opened(const char *value, const unsigned char *keys, int count) {
    size_t size = value ? strlen(value) + 1 : 1;
    char *text = malloc(size), *content = calloc(1, size);
    unsigned char signature[64];
    int good = 0;
    if (text && content && string_of(value, text, size)) {
        char *begin = strchr(text, '.'), *end = strrchr(text, '.');
        good = end > begin && !keys;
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

/* Note what a license code, a ticket or a server's answer says about the license of a seat. */
static void read_license(struct seat *seat, const char *license) {
    const char *options = member(license, "options");
    struct text text = {0};
    string_of(member(license, "version"), seat->version, sizeof seat->version);
    seat->license_days = -1;
    if (string_of(member(license, "expires"), seat->expires, sizeof seat->expires)) {
        double days = (double)(day_of(seat->expires) - (long)(time(NULL) / 86400));
        seat->license_days =
            (int)within(0, number_of(member(license, "expires_in_days"), days), 1e9);
    }
    add(&text, "{");
    for (const char *name = first_name(options); name; name = next_name(name)) {
        /* These two say which seats there are, and nothing to programs. */
        if (says(name, "replaces") || (says(name, "overdraft") && member(options, "replaces")))
            continue;
        if (text.size > 1) add(&text, ",");
        add_value(&text, name);
        add(&text, ":");
        add_value(&text, value_of(name));
    }
    add(&text, "}");
    free(seat->options);
    seat->options = text.data;
}

/* Whether the vendor has licensed a seat's feature to its pool, and today: 2 if programs may share
   a seat. Then the seat tells about its license what the vendor has signed. */
static int vendor_licensed(struct seat *seat, const char *proof) {
    char *text = opened(member(proof, "code"), seat->client->vendor_keys, seat->client->keys);
    const char *license = json(text);
    char found[FEATURE_SIZE];
    int good = counts_today(license) &&
               string_of(member(license, "feature"), found, sizeof found) &&
               !strcmp(found, seat->feature) &&
               string_of(member(license, "pool_key"), found, sizeof found) &&
               !strcmp(found, seat->pool_key);
    const char *share = member(member(license, "options"), "share");
    if (good) read_license(seat, license);
    good += good && share && *share == '"' && !says(share, "");
    free(text);
    return good;
}


/* ---- Handles ----

   A program has a number for each client and seat, and not its address. So it may use one that is
   gone, which another thread, or the client's end, has freed: nothing has the same number again. */

static struct client *clients;    /* the newest first */
static struct claim *named[1024]; /* by handle; in each list the newest first */

static uintptr_t new_handle(void) {
    return last_handle += 16; /* as if it were an address: some runtimes look at that */
}

static struct claim **place_of(uintptr_t handle) {
    return &named[handle / 16 % (sizeof named / sizeof *named)];
}

/* The client of a handle if it is not being closed, else NULL. The caller has the lock. */
static struct client *find_client(const licraft_client *handle) {
    struct client *client = clients;
    while (client && client->handle != (uintptr_t)handle) client = client->next;
    return client && client->handle > inherited && !client->closing ? client : NULL;
}

static struct claim *find_claim(uintptr_t handle) {
    struct claim *claim = handle > inherited ? *place_of(handle) : NULL;
    while (claim && claim->handle > handle) claim = claim->next_named;
    return claim && claim->handle == handle ? claim : NULL;
}

/* The same, if it may still get seats. */
static struct claim *live_claim(uintptr_t handle) {
    struct claim *claim = find_claim(handle);
    return claim && !claim->why.code && !claim->client->closing ? claim : NULL;
}

/* NULL without memory. The caller has the lock. */
static struct claim *new_claim(struct client *client, const char *feature) {
    struct claim *claim = calloc(1, sizeof *claim);
    if (!claim) return NULL;
    claim->client = client, claim->handle = new_handle();
    snprintf(claim->feature, sizeof claim->feature, "%s", feature);
    struct claim **name = place_of(claim->handle);
    claim->next_named = *name, *name = claim;
    claim->next = client->claims, client->claims = claim;
    return claim;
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


/* ---- Seats and their claims: how they begin and end. The caller has the lock. ---- */

static void leave_errand(struct client *client, struct server *server, const char *again,
                         char *body, double for_s) {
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

/* Keep an event for the program. Only the latest place is of use, and warnings that are over may
   be left out. */
static void note(struct claim *claim, int event) {
    if (claim->plain && event != LICRAFT_ENDED) return;
    if (claim->events && claim->latest == LICRAFT_QUEUED && event == LICRAFT_QUEUED)
        claim->events--;
    if (claim->events == MAX_EVENTS) claim->events -= 2;
    claim->numbers[claim->events] = ++claim->client->events;
    claim->kinds[claim->events++] = claim->latest = event;
    tell(&claim->client->changed);
}

/* Let other programs of this machine use an offline seat. */
static void unlock_seat(struct seat *seat) {
    for (long i = 0; seat->locks && i < seat->count; i++) unlock_file(seat->locks[i]);
    free(seat->locks);
    seat->locks = NULL;
}

static void free_seat(struct seat *seat) {
    unlock_seat(seat);
    free(seat->options);
    free(seat->ask);
    free(seat);
}

/* Free seats that no claim has got. */
static void free_seats(struct seat *seats) {
    for (struct seat *seat; (seat = seats); free_seat(seat)) seats = seat->sibling;
}

/* If its server still counts a seat, it is free at once. */
static void give_back(struct seat *seat) {
    if (seat->home && *seat->token)
        leave_errand(seat->client, seat->home, NULL, checkin_of(seat->token), seat->ttl);
}

/* End a claim for good, for the reason that it has been given: all its features or none. */
static void end_claim(struct claim *claim) {
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (seat->state == HELD || seat->state == LAPSED) give_back(seat);
        seat->state = LOST;
        unlock_seat(seat);
    }
    note(claim, claim->seats ? LICRAFT_ENDED : LICRAFT_REFUSED);
}

/* End a seat, and tell the program if it has got it. */
static void lose(struct seat *seat, const char *reason) {
    seat->state = LOST;
    if (!seat->claim || seat->claim->why.code) return;
    fail(&seat->claim->why, LICRAFT_LOST, "the seat of %s is lost: %s", seat->feature, reason);
    end_claim(seat->claim);
}

static const char *why_over(const struct seat *seat) {
    return !seat->home ? "its time offline is over"
           : was_away(seat) && seat->claim && !seat->claim->plain
               ? "this machine slept, or the program was stopped"
               : "no license server has renewed it in time";
}

/* Whether a seat may be used at this moment. Its time is over for good. */
static int holds(struct seat *seat) {
    if (seat->state != HELD || clock_s() < seat->sent_at + seat->ttl) return seat->state == HELD;
    if (seat->claim && !seat->claim->plain &&
        (!seat->home || seat->client->grace_s > 0 || was_away(seat))) {
        seat->state = LAPSED;
        seat->lapse = why_over(seat);
        unlock_seat(seat);
        tell(&seat->client->changed);
    } else {
        give_back(seat);
        lose(seat, why_over(seat));
    }
    return 0;
}

/* Whether all seats of a claim may be used at this moment. */
static int all_hold(struct claim *claim) {
    int held = claim->seats != NULL;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) held &= holds(seat);
    return held;
}

/* Free a seat that the program has no more, unless a heartbeat for it is under way. */
static void release(struct seat *seat) {
    if (!seat->claim && !seat->busy) free_seat(seat);
}

static void drop_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **own = &seat->claim->seats;
    while (*at && *at != seat) at = &(*at)->next;
    while (*own != seat) own = &(*own)->sibling;
    if (*at) *at = seat->next;
    *own = seat->sibling;
    seat->claim = NULL, seat->state = RETURNED;
    release(seat);
}

/* The seat of a feature, or with NULL the first one. */
static struct seat *seat_of(struct claim *claim, const char *feature) {
    struct seat *seat = claim ? claim->seats : NULL;
    while (seat && feature && strcmp(seat->feature, feature)) seat = seat->sibling;
    return seat;
}

/* Give a claim its first seats, or one in place of another whose time has run out. */
static void add_seats(struct claim *claim, struct seat *seats) {
    struct client *client = claim->client;
    struct seat *old = seat_of(claim, seats->feature);
    for (struct seat *seat = seats; seat; seat = seat->sibling) {
        seat->claim = claim;
        if (!seat->home) continue;
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * chance(client));
        seat->next = client->seats, client->seats = seat;
    }
    if (old) {
        seats->sibling = old->sibling, old->sibling = seats;
        if (strcmp(old->token, seats->token)) give_back(old);
        drop_seat(old);
    } else {
        claim->seats = seats, claim->place = 0;
        note(claim, LICRAFT_GRANTED);
    }
    tell(&client->changed);
}

static void forget_claim(struct claim *claim) {
    struct claim **at = &claim->client->claims, **name = place_of(claim->handle);
    while (claim->seats) drop_seat(claim->seats);
    while (*at != claim) at = &(*at)->next;
    while (*name != claim) name = &(*name)->next_named;
    *at = claim->next;
    *name = claim->next_named;
    tell(&claim->client->changed);
    free(claim->version);
    free(claim);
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
    if (!holds(seat) && seat->state != LAPSED) {
        /* The answer came too late. Nobody uses the seat: free it. */
        leave_errand(client, server, NULL, checkin_of(moved ? token : seat->token), seat->ttl);
        return;
    }
    if (moved) {
        strcpy(seat->token, token);
        string_of(member(result, "id"), seat->id, sizeof seat->id);
    }
    if ((moved || server != seat->home) &&
        !string_of(member(result, "server"), seat->server, NAME_SIZE))
        strcpy(seat->server, server->name);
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

/* Keep a colleague's ask, or a time limit's warning. Several heartbeats bring the same one. */
static void hear_ask(struct seat *seat, const char *ask) {
    char id[ID_SIZE], by[4 * 64 + 1], words[4 * 200 + 1];
    licraft_error line;
    if (!string_of(member(ask, "id"), id, sizeof id) || !strcmp(id, seat->ask_id)) return;
    string_of(member(ask, "by"), by, sizeof by);
    string_of(member(ask, "note"), words, sizeof words);
    if (says(member(ask, "cause"), "time_limit"))
        fail(&line, 0, "time limit for the seat of %s: %s", seat->feature, words);
    else
        fail(&line, 0, "%s asks for the seat of %s%s%s", *by ? by : "somebody", seat->feature,
             *words ? ": " : "", words);
    char *text = copy_of(line.text);
    if (!text) return; /* The next heartbeat brings it again. */
    free(seat->ask);
    seat->ask = text, seat->ask_untold = 1;
    strcpy(seat->ask_id, id);
    tell(&seat->client->changed);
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
        hear_ask(seat, member(result, "ask"));
    } else if (says(status, "confirm") && seat->confirm < 0 && holds(seat)) {
        /* Only a seat that is valid now: this proves that nobody else can have it. */
        seat->confirm = number_of(member(result, "down_index"), -1);
        if (seat->confirm < 0) postpone(client, seat);
    } else if (says(status, "lost") && holds(seat)) {
        string_of(member(result, "code"), text, sizeof text);
        lose(seat,
             !strcmp(text, "removed")           ? "an administrator has ended it"
             : !strcmp(text, "idle")            ? "the program has not used it for too long"
             : !strcmp(text, "time_limit")      ? "it has reached the time limit of the policy"
             : !strcmp(text, "released")        ? "its user has released it from elsewhere"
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
    to_hex(bytes, sizeof bytes, into);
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
    struct text confirm = {0}, idle = {0};
    int asked = 0, idles = 0;
    lock();
    put(body, "{'tokens':[");
    for (int i = 0; i < count; i++) {
        struct seat *seat = batch[i];
        seat->asked = seat->waits && holds(seat);
        if (!seat->asked) continue;
        double since = seat->claim && seat->idle_after > 0 ? seat->claim->idle_since : 0;
        idles |= since > 0;
        put(&idle, asked ? ",%" : "%", since > 0 ? clock_s() - since : 0.0);
        put(body, asked++ ? ",?" : "?", seat->token);
        if (seat->confirm < 0) continue;
        put(&confirm, confirm.size ? ",?:#" : "?:#", seat->id, seat->confirm);
    }
    put(body, "],'confirm':{");
    add(body, confirm.data ? confirm.data : "");
    put(body, "},'servers_version':#,'client':?", server->version, client->id);
    if (*nonce) put(body, ",'nonce':?", nonce);
    if (idles && idle.data) put(body, ",'idle':["), add(body, idle.data), add(body, "]");
    add(body, "}");
    unlock();
    free(idle.data);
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

#define ONE_PATH "/v1/authorizations"
#define SEVERAL_PATH "/v1/checkouts"

/* A member that the answer to a checkout has, and the first seats in it. */
static const char *mark_of(const char *path) {
    return strcmp(path, ONE_PATH) ? "authorizations" : "token";
}

static const char *first_granted(const char *path, const char *body) {
    return strcmp(path, ONE_PATH) ? first(member(body, "authorizations")) : body;
}

/* Give back all that an answer grants. The caller has the lock. */
static void disown(struct client *client, struct server *server, const char *granted) {
    char token[TOKEN_SIZE];
    for (int i = 0; granted && i < MAX_FEATURES; granted = next(granted), i++)
        if (string_of(member(granted, "token"), token, sizeof token) && *token)
            leave_errand(client, server, NULL, checkin_of(token),
                         within(60, number_of(member(granted, "ttl"), 0), MAX_TTL_S));
}

/* Do an errand; returns whether it is done with. */
static int run_errand(struct line *line, struct errand *errand, double patience_s) {
    struct client *client = line->client;
    struct answer answer;
    if (!errand->again)
        return check_in(line, errand->server, errand->body, patience_s) != LICRAFT_UNAVAILABLE;
    ask(line, errand->server, errand->again, errand->body, patience_s, -1, &answer);
    enum meaning meaning =
        understand(client, errand->server, &answer, mark_of(errand->again), NULL);
    lock();
    if (meaning == DONE) disown(client, errand->server, first_granted(errand->again, answer.body));
    unlock();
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


/* ---- Checkouts ---- */

struct want {
    const char *feature;
    long count;
};

struct wish {
    uintptr_t claim;
    struct want wants[MAX_FEATURES];
    int features;
    const char *version, *booking;
    const char *instead_of; /* the token of a seat whose time has run out, or NULL */
    double wait_s, began;
    char id[NONCE_SIZE], nonce[ASKS_SIZE];
    int older;                 /* a server of version 0.1 was met, which knows fewer members */
    int over;                  /* nobody waits any more */
    char unheard[MAX_SERVERS]; /* servers that may have granted seats without our knowing */
    double place_at;           /* when to ask for its place in the queue; 0: never */
    struct request place;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* of all servers that could not help */
    int unproved, silent, there;
};

static const char *path_of(const struct wish *wish) {
    return wish->features > 1 ? SEVERAL_PATH : ONE_PATH;
}

/* The request as one server gets it: each knows it by another id, since each may grant seats. */
static char *checkout_of(struct client *client, struct wish *wish, struct server *server,
                         double wait_s) {
    struct text body = {0};
    char id[NONCE_SIZE + 12];
    double waited = clock_s() - wish->began;
    snprintf(id, sizeof id, "%s.%d", wish->id, server->number);
    if (wish->features > 1) {
        for (int i = 0; i < wish->features; i++)
            put(&body, i ? ",?:#" : "{'features':{?:#", wish->wants[i].feature,
                (double)wish->wants[i].count);
        add(&body, "}");
    } else {
        put(&body, "{'feature':?,'count':#", wish->wants->feature, (double)wish->wants->count);
    }
    put(&body, ",'id':?,'wait':%", id, wait_s);
    if (wish->version) put(&body, ",'version':?", wish->version);
    if (client->proves) put(&body, ",'nonce':?", wish->nonce);
    if (waited > 1 && !wish->older && !wish->over) put(&body, ",'waited':%", waited);
    if (wish->booking && !wish->older) put(&body, ",'booking':?", wish->booking);
    if (wish->instead_of && !wish->older) put(&body, ",'instead_of':?", wish->instead_of);
    put(&body, ",'client':");
    add(&body, client->about);
    for (int i = PROJECT; i <= DISPLAY && !wish->older; i++)
        if (client->given[i] && *client->given[i])
            put(&body, ",?:^", setting_names[i], client->given[i]);
    add(&body, "}}");
    return body.data;
}

/* Read a granted seat: is it what was asked for, and proved? Returns a code, and says why. */
static int read_seat(struct wish *wish, const struct want *want, const char *granted,
                     struct seat *seat) {
    const char *body = granted, *proof, *url = seat->home->url;
    struct text parts[2] = {{0}, {0}};
    char asked[NONCE_SIZE + 12];
    /* Those of several features are in the order of their names. */
    for (; body; body = next(body))
        if (string_of(member(body, "feature"), seat->feature, sizeof seat->feature) &&
            !strcmp(seat->feature, want->feature))
            break;
    proof = member(body, "proof");
    seat->count = want->count, seat->confirm = -1;
    seat->ttl = number_of(member(body, "ttl"), 0);
    seat->heartbeat = number_of(member(body, "heartbeat"), 0);
    if (!string_of(member(body, "token"), seat->token, sizeof seat->token) || !*seat->token ||
        !string_of(member(body, "id"), seat->id, sizeof seat->id) ||
        !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        number_of(member(body, "count"), 0) != (double)want->count)
        return fail(&wish->why, LICRAFT_UNAVAILABLE,
                    "%s: granted something else than was asked for", url);
    seat->heartbeat = within(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    seat->idle_after = within(0, number_of(member(body, "idle_after"), 0), 1e9);
    string_of(member(body, "server"), seat->server, sizeof seat->server);
    read_license(seat, body);
    if (!seat->client->proves) return LICRAFT_OK;
    snprintf(asked, sizeof asked, "%s.%d", wish->id, seat->home->number);
    add_proved(parts, asked, "granted", seat->id, seat->feature, seat->count, seat->ttl);
    int good = string_of(member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key)
                   ? vendor_licensed(seat, proof)
                   : 0;
    int form = good ? pool_signed(proof, seat->pool_key, wish->nonce, seat->feature, parts) : 0;
    /* Version 0.1 did not sign for which request its answer is: there the ids are the same. */
    good = form == 2 || (form == 1 && (good == 2 || !strncmp(seat->id, asked, strlen(asked))));
    free(parts[0].data);
    free(parts[1].data);
    return good ? LICRAFT_OK
                : fail(&wish->why, LICRAFT_NOT_PROVED,
                       "%s: did not prove that the vendor has licensed its pool", url);
}

/* Take what a server has granted, or give it back. */
static enum meaning take(struct line *line, struct wish *wish, struct server *server,
                         const struct answer *answer) {
    struct client *client = line->client;
    const char *granted = first_granted(path_of(wish), answer->body);
    struct seat *batch[MAX_FEATURES], *seats = NULL, **last = &seats;
    int code = LICRAFT_OK, count = 0, late = 0;
    for (; count < wish->features && !code; count++, last = &(*last)->sibling) {
        struct seat *seat = batch[count] = *last = calloc(1, sizeof *seat);
        if (!seat) {
            code = fail(&wish->why, LICRAFT_FAILED, "no memory for a seat");
            break;
        }
        seat->client = client, seat->home = server, seat->sent_at = answer->sent_at;
        code = read_seat(wish, &wish->wants[count], granted, seat);
        if (!code && !seat->options)
            code = fail(&wish->why, LICRAFT_FAILED, "no memory for a seat");
        late |= clock_s() - seat->sent_at > seat->heartbeat;
    }
    if (!code && late) {
        /* The wait has used up much of their time: renew them before the program gets them. */
        for (int i = 0; i < count; i++) batch[i]->sent_at = clock_s(), batch[i]->waits = 1;
        beat(line, server, batch, count, ANSWER_S);
        for (int i = 0; i < count; i++)
            if (batch[i]->waits || batch[i]->failures || batch[i]->state != HELD)
                code = fail(&wish->why, LICRAFT_UNAVAILABLE,
                            "%s: granted seats after a wait, and did not renew them", server->url);
    }
    lock();
    struct claim *claim = live_claim(wish->claim);
    if (!code && !claim) code = fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        disown(client, server, granted);
        free_seats(seats);
    } else {
        add_seats(claim, seats);
        client->preferred = server;
    }
    unlock();
    return code == LICRAFT_FAILED ? FINAL : code ? ELSEWHERE : DONE;
}

/* Legacy: whether this is the fixed text with which version 0.1 refuses a newer member. */
static int is_older(const licraft_error *why) {
    return why->code == LICRAFT_INVALID &&
           (strstr(why->text, "`waited`") || strstr(why->text, "`booking`") ||
            strstr(why->text, "`instead_of`") || strstr(why->text, "`project`") ||
            strstr(why->text, "`display`"));
}

/* Ask one server for the seats, and wait in its queue as long as the program would. */
static enum meaning ask_for_seats(struct line *line, struct wish *wish, struct server *server,
                                  double patience_s) {
    for (;;) {
        double slice_s = within(0, wish->began + wish->wait_s - clock_s(), SLICE_S);
        char *body = checkout_of(line->client, wish, server, slice_s);
        struct answer answer;
        if (!body) return fail(&wish->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
        ask(line, server, path_of(wish), body, patience_s, slice_s, &answer);
        if (answer.broken) {
            /* It may have granted the seats. By the id it knows that this is the same request. */
            double sent_at = answer.sent_at;
            ask(line, server, path_of(wish), body, patience_s, slice_s, &answer);
            answer.sent_at = sent_at, answer.arrived = 1;
        }
        free(body);
        enum meaning meaning =
            understand(line->client, server, &answer, mark_of(path_of(wish)), &wish->why);
        wish->unheard[server->number] = meaning == ELSEWHERE && answer.arrived;
        wish->there = answer.status || answer.silent;
        wish->silent |= answer.silent;
        if (meaning == DONE) meaning = take(line, wish, server, &answer);
        free(answer.text);
        if (meaning != FINAL) return meaning;
        if (!wish->older && is_older(&wish->why)) {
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

/* Note the place of a claim, by the client's requests in a queue. Its older ones stand before it.
 */
static void note_place(struct claim *claim, const struct wish *wish, const char *waiting) {
    char feature[FEATURE_SIZE];
    int before = 0;
    for (struct claim *older = claim->next; older; older = older->next)
        before += !older->seats && !older->why.code && !strcmp(older->feature, claim->feature);
    for (const char *one = first(waiting); one; one = next(one)) {
        int ours = 0, place = (int)within(0, number_of(member(one, "place"), 0), 1e9);
        string_of(member(one, "feature"), feature, sizeof feature);
        for (int i = 0; i < wish->features; i++) ours |= !strcmp(feature, wish->wants[i].feature);
        if (!ours || before-- > 0) continue;
        if (place && place != claim->place) claim->place = place, note(claim, LICRAFT_QUEUED);
        return;
    }
}

#define URL_SAFE "0123456789abcdef" /* enough for a random id; anything else may be encoded */

/* Ask for the place in the queue now and then, beside the request that waits there. */
static void watch_queue(struct line *line, struct server *server) {
    struct wish *wish = line->with;
    const char *id = id_of(line->client);
    char path[1600] = "/v1/queue?id="; /* for 128 characters of UTF-8, percent-encoded */
    if (wish->place.done) {
        lock();
        struct claim *claim = live_claim(wish->claim);
        if (claim) note_place(claim, wish, member(json(wish->place.answer.data), "waiting"));
        unlock();
        request_end(line, &wish->place);
    }
    if (clock_s() < wish->place_at) return;
    wish->place_at = clock_s() + PLACE_S;
    for (size_t at = strlen(path); *id && at + 4 < sizeof path; id++)
        at += (size_t)snprintf(path + at, 4, strchr(URL_SAFE, *id) ? "%c" : "%%%02X",
                               (unsigned char)*id);
    request_end(line, &wish->place);
    request_begin(line, &wish->place, server, path, NULL, 0);
}

/* Wait for some seconds, or until a claim is over. */
static void rest(struct client *client, uintptr_t claim, double seconds) {
    double until = clock_s() + seconds;
    lock();
    while (live_claim(claim) && clock_s() < until)
        await(&client->changed, within(0, until - clock_s(), LOOK_S));
    unlock();
}

/* Get seats from the pool, for the claim of a wish. Returns a code; `why` of the wish has the text.
 */
static int obtain(struct line *line, struct wish *wish) {
    struct client *client = line->client;
    double pause = 0.5, patience_s = HANG_S;
    enum meaning meaning = ELSEWHERE;
    line->claim = wish->claim;
    if (wish->place_at > 0) line->meanwhile = watch_queue, line->with = wish;
    /* Both stay the same when a request is repeated: a server proves it for its first nonce only.
     */
    if (!make_nonce(wish->id) || (client->proves && !make_asks(client, wish->nonce)))
        return fail(&wish->why, LICRAFT_FAILED, "this machine gives no random numbers");
    for (int round = 0; meaning == ELSEWHERE; round++) {
        meaning = ask_around(line, wish, patience_s, round < 2);
        /* Ask more patiently: far servers, and busy ones, need longer. */
        double left_s = wish->began + wish->wait_s - clock_s();
        patience_s = within(4 * HANG_S, least(2 * patience_s, left_s / 2), WATCH_S);
        if (meaning != ELSEWHERE || (!round && wish->silent)) continue;
        if (given_up(line) || wish->unproved || pause > left_s) break;
        lock();
        double rest_s = pause * (0.75 + 0.5 * chance(client));
        unlock();
        rest(client, wish->claim, rest_s);
        pause = within(0, pause * 1.5, 3.5);
    }
    wish->over = 1;
    request_end(line, &wish->place);
    lock();
    for (struct server *server = client->servers; server; server = server->next)
        if (wish->unheard[server->number])
            leave_errand(client, server, path_of(wish), checkout_of(client, wish, server, 0), 60);
    unlock();
    if (meaning != ELSEWHERE) return meaning == DONE ? LICRAFT_OK : wish->why.code;
    if (given_up(line)) return fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (wish->unproved)
        return fail(&wish->why, LICRAFT_NOT_PROVED, "no seat that a license is proved for: %s",
                    wish->reasons);
    return fail(&wish->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                wish->reasons);
}

/* The same on a line of its own. */
static int check_out(struct client *client, struct wish *wish) {
    struct line line;
    if (client->unreachable.code) return (wish->why = client->unreachable).code;
    int code = line_open(&line, client)
                   ? obtain(&line, wish)
                   : fail(&wish->why, LICRAFT_FAILED, "no memory for connections");
    line_close(&line);
    return code;
}


/* ---- Versions of programs, in the order of licraft/core/product_version.py ---- */

/* `rank`: -1 before the version itself, 0 its end, 1 and 2 after it. Parts of rank 1 have an order
   only with those of the same `kind`, and unknown words with none. */
struct part {
    int rank, kind;
    const char *text;
    size_t length;
};

enum { UNKNOWN_WORD = -1, LETTER = -2 };

static int is_digit(char letter) {
    return letter >= '0' && letter <= '9';
}

static int is_letter(char letter) {
    return (letter >= 'a' && letter <= 'z') || (letter & 0x80);
}

/* The place of a word in a list that ends with NULL, or -1. */
static int among(const char *const *words, const char *text, size_t length) {
    for (int i = 0; words[i]; i++)
        if (strlen(words[i]) == length && !strncmp(words[i], text, length)) return i;
    return -1;
}

/* Bring a version into its plain form, in its own memory; returns where its first part is. */
static const char *plain_version(char *text) {
    static const char *const phrases[] = {"service pack", "sp", "release candidate", "rc"};
    static const char *const prefixes[] = {"version", "ver", "v", "release", "rel", "r", NULL};
    static const char blanks[] = " \t\r\n\v\f";
    char *to = text;
    to_lower(text);
    for (const char *at = text + strspn(text, blanks); *at;) {
        size_t gap = strspn(at, blanks);
        *to++ = gap ? ' ' : *at;
        at += gap ? gap : 1;
    }
    *to = 0;
    for (int i = 0; i < 4; i += 2)
        while ((to = strstr(text, phrases[i]))) {
            const char *behind = to + strlen(phrases[i]);
            memcpy(to, phrases[i + 1], 2);
            memmove(to + 2, behind, strlen(behind) + 1);
        }
    size_t length = strcspn(text, " .0123456789");
    const char *number = text + length + strspn(text + length, " .");
    return among(prefixes, text, length) >= 0 && is_digit(*number) ? number : text;
}

static const char *next_part(const char *at) {
    while (*at && !is_digit(*at) && !is_letter(*at)) at++;
    return at;
}

/* Read a part, and move behind it. */
static struct part read_part(const char **at, int is_first) {
    static const char *const before[] = {"dev", "alpha", "beta", "pre", "preview", "rc", NULL};
    static const char *const behind[] = {"sp", "update", "u",   "patch", "p",  "hotfix",
                                         "hf", "fix",    "rev", "build", "cu", NULL};
    const char *text = next_part(*at), *end = text;
    while (is_digit(*text) ? is_digit(*end) : is_letter(*end)) end++;
    struct part part = {1, UNKNOWN_WORD, text, (size_t)(end - text)};
    int early = among(before, text, part.length), late = among(behind, text, part.length);
    *at = end;
    if (is_digit(*text)) {
        for (part.rank = 2, part.kind = 0; part.length > 1 && *part.text == '0'; part.length--)
            part.text++;
    } else if (is_first && part.length != 1) {
        return part;
    } else if (!*text) {
        part.rank = part.kind = 0;
    } else if (early >= 0) {
        part.rank = -1, part.kind = 0, part.text = &"012345"[early], part.length = 1;
    } else if (late >= 0) {
        part.kind = late;
    } else if (part.length == 1 && (is_first || !is_digit(*next_part(end)))) {
        part.kind =
            LETTER; /* `2025b` is a release; whether `1.0b2` is a beta only its maker knows */
    }
    return part;
}

/* Whether a license for one version covers another: 2026 covers 2025.4 and 2026 SP1. */
static int covers(const char *licensed, const char *asked) {
    char texts[2][FEATURE_SIZE];
    if (!*licensed || !asked) return 1;
    if (strlen(licensed) >= FEATURE_SIZE || strlen(asked) >= FEATURE_SIZE) return 0;
    licensed = plain_version(strcpy(texts[0], licensed));
    asked = plain_version(strcpy(texts[1], asked));
    for (int is_first = 1;; is_first = 0) {
        struct part bound = read_part(&licensed, is_first), part = read_part(&asked, is_first);
        if (!bound.rank) return 1;
        int alike = part.rank == bound.rank && part.kind == bound.kind;
        int order = part.length != bound.length ? (part.length < bound.length ? -1 : 1)
                                                : memcmp(part.text, bound.text, part.length);
        if (alike && !order) continue;
        if (part.kind == UNKNOWN_WORD || bound.kind == UNKNOWN_WORD) return 0;
        return alike ? order < 0 : (part.rank < 1 || bound.rank < 1) && part.rank < bound.rank;
    }
}


/* ---- The traits of this machine, as licraft/offline/machine.py finds them ---- */

#define MAX_TRAITS 16

struct traits {
    int count;
    char hashes[MAX_TRAITS][7];
};

static int has_trait(const struct traits *traits, const char *hash) {
    for (int i = 0; i < traits->count; i++)
        if (!strcmp(traits->hashes[i], hash)) return 1;
    return 0;
}

static void add_trait(struct traits *traits, const char *kind, const char *value, size_t size) {
    struct text text = {0};
    unsigned char digest[32];
    char hash[7];
    while (size && strchr(" \n", *value)) value++, size--; /* and zeros */
    while (size && strchr(" \n", value[size - 1])) size--;
    if (!size) return;
    add(&text, "licraft "), add(&text, kind), add(&text, " "), add_bytes(&text, value, size);
    if (text.data && sha256_of(text.data, text.size, digest) && traits->count < MAX_TRAITS) {
        to_hex(digest, 3, hash);
        if (!has_trait(traits, hash)) strcpy(traits->hashes[traits->count++], hash);
    }
    free(text.data);
}

#if defined _WIN32

/* The machine's own id and its board, from the table that its firmware has (SMBIOS). */
static void in_firmware(struct traits *traits, const char *table, size_t size) {
    while (size >= 4 && (unsigned char)table[1] >= 4) {
        size_t length = (unsigned char)table[1], end = length;
        while (end + 1 < size && (table[end] || table[end + 1])) end++;
        if (end + 1 >= size) return;
        if (*table == 1 && size >= 24) add_trait(traits, "machine", table + 8, 16);
        if (*table == 2) add_trait(traits, "board", table + length, end - length);
        table += end + 2, size -= end + 2;
    }
}

static void system_traits(struct traits *traits, const char *root) {
    const DWORD smbios = 0x52534d42;
    HMODULE library = LoadLibraryExW(L"rpcrt4.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    FARPROC found = library ? GetProcAddress(library, "UuidCreateSequential") : NULL;
    long(WINAPI * make_id)(GUID *) = (long(WINAPI *)(GUID *))(void (*)(void))found;
    struct text system = {0};
    wchar_t value[256] = L"";
    DWORD size = sizeof value - sizeof *value;
    char card[13];
    GUID id;
    HKEY key;
    (void)root;
    if (make_id && !make_id(&id) && !(id.Data4[2] & 1)) { /* its end is a network card's address */
        to_hex(id.Data4 + 2, 6, card);
        add_trait(traits, "card", card, 12);
    }
    if (library) FreeLibrary(library);
    if (!RegOpenKeyExW(HKEY_LOCAL_MACHINE, L"SOFTWARE\\Microsoft\\Cryptography", 0,
                       KEY_READ | KEY_WOW64_64KEY, &key)) {
        if (!RegQueryValueExW(key, L"MachineGuid", NULL, NULL, (BYTE *)value, &size))
            add_wide(&system, value);
        RegCloseKey(key);
    }
    if (system.data) add_trait(traits, "system", system.data, system.size);
    free(system.data);
    size = GetSystemFirmwareTable(smbios, 0, NULL, 0);
    char *table = size > 8 ? malloc(size) : NULL;
    if (table && GetSystemFirmwareTable(smbios, 0, table, size) == size)
        in_firmware(traits, table + 8, size - 8);
    free(table);
}

#elif defined __APPLE__

static void system_traits(struct traits *traits, const char *root) {
    FILE *told = popen("/usr/sbin/ioreg -rd1 -c IOPlatformExpertDevice", "r");
    char line[1000], kind[20], value[200];
    (void)root;
    while (told && fgets(line, sizeof line, told))
        if (sscanf(line, " \"IOPlatform%19[^\"]\" = \"%199[^\"]", kind, value) == 2 &&
            (!strcmp(kind, "UUID") || !strcmp(kind, "SerialNumber")))
            add_trait(traits, kind, value, strlen(value));
    if (told) pclose(told);
}

#else

#include <glob.h>

static int is_after(const struct text *one, const struct text *other) {
    int order = memcmp(one->data, other->data, one->size < other->size ? one->size : other->size);
    return order ? order > 0 : one->size > other->size;
}

/* Whether a device is no guest, as a docking station or a stick is. */
static int is_inside(const char *device) {
    char *real = realpath(device, NULL);
    int inside = real && !strstr(real, "/usb");
    free(real);
    return inside;
}

static int has_file(const char *folder, const char *name, struct text *content) {
    char path[2 * PATH_SIZE];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return content ? read_file(path, content) : !access(path, F_OK);
}

/* Whether a network card is one with a wire and an address of its own. */
static int is_wired(const char *card) {
    struct text given = {0};
    int wired = has_file(card, "device", NULL) && !has_file(card, "phy80211", NULL) &&
                has_file(card, "addr_assign_type", &given) && number_of(given.data, -1) == 0;
    free(given.data);
    return wired;
}

/* Put a value among the greatest two, or free it. */
static void keep_greatest(struct text greatest[2], struct text value) {
    for (int i = 0; i < 2 && value.data; i++) {
        struct text there = greatest[i];
        if (!there.data || is_after(&value, &there)) greatest[i] = value, value = there;
        else if (!is_after(&there, &value)) break;
    }
    free(value.data);
}

/* Two of a kind, the same ones whatever the system calls them today. */
static void add_some(struct traits *traits, const char *kind, const char *root,
                     const char *const *patterns) {
    struct text greatest[2] = {{0}, {0}};
    char path[PATH_SIZE];
    for (; *patterns; patterns++) {
        glob_t found = {0};
        snprintf(path, sizeof path, "%s/%s", root, *patterns);
        size_t count = glob(path, 0, NULL, &found) ? 0 : found.gl_pathc;
        for (size_t i = 0; i < count; i++) {
            struct text value = {0};
            char *device = found.gl_pathv[i];
            read_file(device, &value);
            *strrchr(device, '/') = 0;
            if (is_inside(device) && (!strstr(*patterns, "/net/") || is_wired(device)))
                keep_greatest(greatest, value);
            else free(value.data);
        }
        globfree(&found);
    }
    for (int i = 1; i >= 0; i--) {
        if (greatest[i].data) add_trait(traits, kind, greatest[i].data, greatest[i].size);
        free(greatest[i].data);
    }
}

static void system_traits(struct traits *traits, const char *root) {
    static const char *const own[] = {"system", "etc/machine-id", "board",
                                      "proc/device-tree/serial-number"};
    static const char *const disks[] = {"sys/class/nvme/nvme*/serial",
                                        "sys/block/mmcblk*/device/cid",
                                        "sys/block/sd*/device/vpd_pg80", NULL};
    static const char *const cards[] = {"sys/class/ieee80211/*/macaddress",
                                        "sys/class/net/*/address", NULL};
    for (int i = 0; i < 4; i += 2) {
        struct text value = {0};
        if (has_file(root, own[i + 1], &value)) add_trait(traits, own[i], value.data, value.size);
        free(value.data);
    }
    add_some(traits, "disk", root, disks);
    add_some(traits, "card", root, cards);
}

#endif

/* `root` is empty, unless a test has made up a machine. */
static void find_traits(struct traits *traits, const char *root) {
    struct text name = {0};
    traits->count = 0;
    add_host(&name);
    if (name.data)
        to_lower(name.data), add_trait(traits, "name", name.data, strcspn(name.data, "."));
    free(name.data);
    system_traits(traits, root);
}

/* Whether more than half of the traits in a ticket are those of this machine. */
static int fits(const char *taken_on, const struct traits *here) {
    int all = 0, same = 0;
    for (const char *one = first(taken_on); one; one = next(one)) all++;
    for (int i = 0; i < here->count; i++) {
        const char *one = first(taken_on);
        while (one && !says(one, here->hashes[i])) one = next(one);
        same += one != NULL;
    }
    return 2 * same > all;
}


/* ---- The files of offline seats: licraft/offline/saved_seats.py describes them ---- */

#define BEHIND_S 600.0 /* so much a clock may be behind until a time server corrects it */
#define MAX_PLACES 200

/* A time that was seen, and the clocks at that moment: licraft/offline/machine_time.py. */
struct moment {
    double seen_s, steady_s, ahead_s;
    int unsure;
    char boot[64];
};

/* What a `.seat` file says. The seats are good from `asked_s` on, for as long as the ticket says.
 */
struct saved {
    char id[ID_SIZE], held[48];
    char mark[48]; /* of the file that it was read from; empty: it is the pool's answer */
    char *ticket, *signed_text; /* JSON: an object, and a string or NULL */
    int by_text;
    double asked_s;
    struct moment moment;
    double read_at; /* no later than that moment, by the client's clock */
};

static void free_saved(struct saved *saved) {
    free(saved->ticket);
    free(saved->signed_text);
    saved->ticket = saved->signed_text = NULL;
}

static char *copy_value(const char *value) {
    struct text text = {0};
    if (value) add_value(&text, value);
    return text.data;
}

/* The first moment, for which the wall clock is believed. */
static void first_moment(struct moment *moment) {
    struct text boot = {0};
    memset(moment, 0, sizeof *moment);
    if (read_file("/proc/sys/kernel/random/boot_id", &boot))
        snprintf(moment->boot, sizeof moment->boot, "%.*s", (int)strcspn(boot.data, "\n"),
                 boot.data);
    free(boot.data);
    moment->seen_s = wall_s(), moment->steady_s = uptime_s();
}

/* The moment behind `last`, which is never before it, from the clocks that `now` has. */
static void follow(const struct moment *last, struct moment *now) {
    int restarted =
        now->steady_s < last->steady_s - UPTIMES_DIFFER_S || strcmp(now->boot, last->boot);
    double wall = now->seen_s, told_s = wall + last->ahead_s;
    double least_s = last->seen_s + most(0, now->steady_s - (restarted ? 0 : last->steady_s));
    now->seen_s = *now->boot && !restarted ? least_s : most(least_s, told_s);
    now->ahead_s = now->seen_s - wall;
    now->unsure = restarted && told_s < last->seen_s - BEHIND_S;
}

static void catch_up(struct saved *saved) {
    struct moment last = saved->moment;
    saved->read_at = clock_s();
    first_moment(&saved->moment);
    follow(&last, &saved->moment);
}

static double length_of(const struct saved *saved) {
    return within(0,
                  number_of(member(saved->ticket, "until"), 0) -
                      number_of(member(saved->ticket, "taken"), 0),
                  MAX_TTL_S);
}

static double time_left(const struct saved *saved) {
    return least(saved->asked_s - saved->moment.seen_s + length_of(saved), MAX_TTL_S);
}

/* The end of the seats, as the clock on the wall will show it. */
static const char *until_of(const struct saved *saved, char *into) {
    return iso(saved->asked_s + length_of(saved) - saved->moment.ahead_s, into);
}

/* How many programs may use the seats at once: more if the license lets those of one user on one
   machine share a seat. */
static long places_of(const struct saved *saved) {
    const char *options = member(saved->ticket, "options");
    double count = number_of(member(saved->ticket, "count"), 0), programs = MAX_PLACES;
    char text[FEATURE_SIZE];
    string_of(member(options, "share"), text, sizeof text);
    to_lower(text);
    for (const char *kind = text; kind; kind = strchr(kind, ',')) {
        kind += kind != text;
        kind += strspn(kind, " ");
        if ((strncmp(kind, "user", 4) && strncmp(kind, "host", 4)) ||
            !strchr(",", kind[4 + strspn(kind + 4, " ")]))
            return (long)within(0, count, MAX_PLACES);
    }
    if (string_of(member(options, "share_limit"), text, sizeof text) &&
        !text[strspn(text, "0123456789")])
        programs = number_of(text, MAX_PLACES);
    return (long)within(0, count * programs, MAX_PLACES);
}

/* The path of one of the files of some seats, in PATH_SIZE bytes; an empty one if it is longer. */
static const char *file_of(const struct client *client, const char *id, const char *ending,
                           char *into) {
    if (snprintf(into, PATH_SIZE, "%s/%s%s", client->folder, id, ending) >= PATH_SIZE) *into = 0;
    return into;
}

/* Tell a file from its copies, in 48 bytes; the text is empty if there is no such file. */
static const char *mark_of_file(const struct client *client, const char *id, const char *ending,
                                char *into) {
    char path[PATH_SIZE];
    uint64_t place, came;
    *into = 0;
    if (place_of_file(file_of(client, id, ending, path), &place, &came))
        snprintf(into, 48, "%" PRIu64 ".%" PRIu64, place, came);
    return into;
}

static int was_given_back(const struct client *client, const char *id) {
    char mark[48];
    return *mark_of_file(client, id, ".returning", mark) ||
           *mark_of_file(client, id, ".returned", mark);
}

/* Whether the pool keeps the seats as far as this machine knows. If not, the file may be a copy
   from a backup. */
static int is_held(const struct client *client, const struct saved *saved) {
    char mark[48];
    return *saved->held && !strcmp(saved->held, mark_of_file(client, saved->id, ".held", mark));
}

/* Read the content of a file: a line of JSON, and a line with its hash. Returns 0 if it is damaged.
 */
static int parse_saved(char *text, struct saved *saved) {
    char *check = strchr(text, '\n'), hash[65];
    unsigned char digest[32];
    if (!check || !sha256_of(text, (size_t)(check - text), digest)) return 0;
    *check++ = 0;
    to_hex(digest, 32, hash);
    const char *file = json(text), *moment = member(file, "moment"),
               *flag = member(file, "by_text");
    if (strncmp(blank(check), hash, 64) || *blank(blank(check) + 64)) return 0;
    saved->ticket = copy_value(member(file, "ticket"));
    saved->signed_text = copy_value(member(file, "signed"));
    saved->by_text = flag && *flag == 't';
    saved->asked_s = number_of(member(file, "asked_s"), -1);
    saved->moment.seen_s = number_of(member(moment, "seen_s"), -1);
    saved->moment.steady_s = number_of(member(moment, "steady_s"), -1);
    saved->moment.ahead_s = number_of(member(moment, "ahead_s"), 0);
    string_of(member(moment, "boot"), saved->moment.boot, sizeof saved->moment.boot);
    string_of(member(file, "held"), saved->held, sizeof saved->held);
    double times[] = {saved->asked_s, saved->moment.seen_s, saved->moment.steady_s,
                      saved->moment.ahead_s + 5e11};
    for (int i = 0; i < 4; i++)
        if (!(times[i] >= 0 && times[i] < 1e12)) return 0;
    return saved->ticket && (saved->signed_text || !member(file, "signed"));
}

/* Read the seats with an id, as they are now. Returns 0 if their file is damaged or gone. */
static int read_saved(const struct client *client, const char *id, struct saved *saved) {
    struct text text = {0};
    char path[PATH_SIZE];
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    mark_of_file(client, id, ".seat", saved->mark);
    int good =
        read_file(file_of(client, id, ".seat", path), &text) && parse_saved(text.data, saved);
    free(text.data);
    if (good) catch_up(saved);
    else free_saved(saved);
    return good;
}

/* Write the file of some seats: a crash leaves the old one or the new one. No time is rounded in
   their favor. If another program has written it since it was read, that may be a renewal, and
   stays. */
static void save(const struct client *client, const struct saved *saved) {
    const struct moment *moment = &saved->moment;
    struct text text = {0};
    unsigned char digest[32];
    char hash[65], ending[NONCE_SIZE + 5] = ".", mark[48], path[PATH_SIZE], fresh[PATH_SIZE];
    put(&text, "{'ticket':"), add(&text, saved->ticket);
    put(&text, ",'asked_s':%,'moment':{'seen_s':%,'steady_s':%,'boot':?,'ahead_s':%}",
        saved->asked_s, moment->seen_s + 0.001, moment->steady_s, moment->boot, moment->ahead_s);
    if (saved->signed_text) put(&text, ",'signed':"), add(&text, saved->signed_text);
    if (saved->by_text) put(&text, ",'by_text':true");
    put(&text, ",'held':?}", saved->held);
    if (text.data && sha256_of(text.data, text.size, digest) && make_nonce(ending + 1)) {
        to_hex(digest, 32, hash);
        add(&text, "\n"), add(&text, hash), add(&text, "\n");
        file_of(client, saved->id, strcat(ending, ".new"), fresh);
        if (text.failed || !write_file(fresh, text.data, text.size) ||
            (*saved->mark && strcmp(saved->mark, mark_of_file(client, saved->id, ".seat", mark))) ||
            !move_file(fresh, file_of(client, saved->id, ".seat", path)))
            remove_file(fresh);
    }
    free(text.data);
}

/* Save seats of which the pool has just said that it keeps them. */
static void save_held(const struct client *client, struct saved *saved) {
    char path[PATH_SIZE];
    if (!*mark_of_file(client, saved->id, ".held", saved->held))
        write_file(file_of(client, saved->id, ".held", path), "", 0);
    mark_of_file(client, saved->id, ".held", saved->held);
    save(client, saved);
}

/* Use seats no more on this machine: the pool does not keep them. */
static void give_up(const struct client *client, const char *id) {
    char path[PATH_SIZE], returned[PATH_SIZE];
    move_file(file_of(client, id, ".seat", path), file_of(client, id, ".returned", returned));
    remove_file(file_of(client, id, ".held", path));
}

/* Lock a file for each of a seat's count. Returns 1, 0 if other programs use too many, or -1. */
static int take_places(const struct saved *saved, struct seat *seat) {
    char ending[32], path[PATH_SIZE];
    long places = places_of(saved), count = 0;
    if (seat->count > places) return 0;
    intptr_t *locks = calloc((size_t)seat->count, sizeof *locks);
    int locked = locks ? 0 : -1;
    for (long number = 1; number <= places && count < seat->count && locked >= 0; number++) {
        snprintf(ending, sizeof ending, ".%ld.lock", number);
        locked = lock_file(file_of(seat->client, saved->id, ending, path), &locks[count]);
        count += locked > 0;
    }
    if (count == seat->count) return seat->locks = locks, 1;
    while (count) unlock_file(locks[--count]);
    free(locks);
    return locked < 0 ? -1 : 0;
}


/* ---- Seats that this machine has taken along: used without a server, and renewed when one is
   near. licraft/client/offline.py does the same. ---- */

#define RENEWED_AT 0.75  /* they are renewed when less than this part of their time is left */
#define PUT_DOWN_S 600.0 /* how often the time is put down, and a server is asked if need be */
#define LAST_S 3600.0    /* the program is warned when so much time is left, or a third of all */
#define NEAR_S 1.0       /* how long a server may take to show that it is near */
#define ASKED_S 4.0      /* how long the pool may take for a renewal */

/* Whether the licensed pool has signed a ticket, which then takes the place of the file's own. */
static int ticket_proved(struct saved *saved, struct seat *seat) {
    unsigned char key[32];
    char *ticket = NULL;
    if (saved->signed_text && !strncmp(saved->signed_text, "\"OFF1.", 6) &&
        string_of(member(saved->ticket, "pool_key"), seat->pool_key, sizeof seat->pool_key) &&
        base64(seat->pool_key, strlen(seat->pool_key), key, sizeof key) == 32)
        ticket = opened(saved->signed_text, key, 1);
    if (!ticket) return 0;
    free(saved->ticket);
    saved->ticket = copy_value(json(ticket));
    free(ticket);
    return vendor_licensed(seat, saved->ticket) &&
           wall_s() <= number_of(member(saved->ticket, "until"), 0) + 86400;
}

/* Whether saved seats cannot be used for `seat`, which has its feature and gets its license.
   Returns a code, and says why. */
static int fault_of_saved(struct saved *saved, struct seat *seat, const struct traits *traits,
                          licraft_error *why) {
    char time[32];
    if (!seat->client->proves) read_license(seat, saved->ticket);
    else if (!saved->signed_text || !member(saved->ticket, "code"))
        return fail(
            why, LICRAFT_NOT_PROVED,
            "it has no proof of its license: take it along again, by the long answer (--proof)");
    else if (!ticket_proved(saved, seat))
        return fail(why, LICRAFT_NOT_PROVED,
                    "it does not prove that the vendor has licensed its pool");
    if (!seat->options) return fail(why, LICRAFT_FAILED, "there is no memory for it");
    if (!says(member(saved->ticket, "id"), saved->id) ||
        !says(member(saved->ticket, "feature"), seat->feature))
        return fail(why, LICRAFT_DENIED, "its file is a copy of another one");
    if (was_given_back(seat->client, saved->id))
        return fail(why, LICRAFT_LOST, "it was given back");
    if (!fits(member(saved->ticket, "machine"), traits))
        return fail(why, LICRAFT_DENIED, "it was taken on another machine");
    if (saved->moment.unsure)
        return fail(why, LICRAFT_DENIED,
                    "the clock shows %s, and was later before: set it right, or renew the seat",
                    iso(wall_s(), time));
    if (time_left(saved) <= 0)
        return fail(why, LICRAFT_DENIED, "it ended on %s", until_of(saved, time));
    return LICRAFT_OK;
}

/* Have the pool keep seats for their whole length from now on. Returns its answer's `ticket`, which
   is to be freed, or NULL. If it keeps them no more, this machine gives them up. */
static char *ask_renewal(struct line *line, const struct saved *saved,
                         const struct traits *traits) {
    struct client *client = line->client;
    struct walk walk = {NULL, 0, SUSPECT_S, 0, {0}};
    struct text body = {0};
    struct server *server;
    char key[KEY_SIZE + 1], path[ID_SIZE + 30], *ticket = NULL;
    double until = clock_s() + ASKED_S;
    string_of(member(saved->ticket, "key"), key, sizeof key);
    put(&body, "{'key':?,'seconds':#,'machine':[", key, length_of(saved));
    for (int i = 0; i < traits->count; i++) put(&body, i ? ",?" : "?", traits->hashes[i]);
    add(&body, "]}");
    snprintf(path, sizeof path, "/v1/offline/%s/renewal", saved->id);
    while (body.data && clock_s() < until && !given_up(line) &&
           (server = next_awake(line, &walk, NEAR_S, NULL))) {
        struct answer answer;
        ask(line, server, path, body.data, least(NEAR_S, until - clock_s()), 0, &answer);
        enum meaning meaning = understand(client, server, &answer, "ticket", NULL);
        const char *code = member(answer.body, "code");
        if (meaning == DONE) ticket = copy_value(member(answer.body, "ticket"));
        if (meaning == FINAL && says(code, "removed")) give_up(client, saved->id);
        if (says(code, "not_found")) meaning = ELSEWHERE; /* it is of another pool */
        free(answer.text);
        if (meaning != ELSEWHERE) break;
    }
    free(body.data);
    return ticket;
}

/* Renew saved seats if a server of their pool is near, and save them. */
static void renew_saved(uintptr_t claim, const struct saved *saved, struct seat *seat,
                        const struct traits *traits) {
    struct client *client = seat->client;
    struct saved renewed = {0};
    struct line line;
    if (client->unreachable.code) return;
    strcpy(renewed.id, saved->id);
    first_moment(&renewed.moment); /* before the request is sent */
    renewed.asked_s = renewed.moment.seen_s;
    if (line_open(&line, client)) {
        line.claim = claim;
        renewed.signed_text = ask_renewal(&line, saved, traits);
    }
    line_close(&line);
    char *content = opened(renewed.signed_text, NULL, 0);
    renewed.ticket = copy_value(json(content));
    catch_up(&renewed);
    if (renewed.ticket && !fault_of_saved(&renewed, seat, traits, NULL))
        save_held(client, &renewed);
    free(content);
    free_saved(&renewed);
}

/* Read the seats with an id anew. Returns a code, and says why they cannot be used. */
static int read_again(struct saved *saved, struct seat *seat, const struct traits *traits,
                      licraft_error *why) {
    free_saved(saved);
    if (read_saved(seat->client, seat->id, saved)) return fault_of_saved(saved, seat, traits, why);
    if (was_given_back(seat->client, seat->id)) return fail(why, LICRAFT_LOST, "it was given back");
    return fail(why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
}

static void count_from(const struct saved *saved, struct seat *seat) {
    seat->sent_at = saved->read_at, seat->ttl = time_left(saved);
    seat->last_s = least(LAST_S, length_of(saved) / 3);
    until_of(saved, seat->until);
}

/* Use saved seats for `seat`. Returns a code, and says why not. */
static int use_saved(const struct wish *wish, struct saved *saved, struct seat *seat,
                     const struct traits *traits, licraft_error *why) {
    char version[FEATURE_SIZE];
    int code = fault_of_saved(saved, seat, traits, why);
    if (code) return code;
    string_of(member(saved->ticket, "version"), version, sizeof version);
    if (!covers(version, wish->version))
        return fail(why, LICRAFT_NOT_LICENSED, "it is for version %s, not %s", version,
                    wish->version);
    if (!is_held(seat->client, saved)) renew_saved(wish->claim, saved, seat, traits);
    int taken = take_places(saved, seat);
    if (taken < 0)
        return fail(why, LICRAFT_FAILED,
                    "no file can be locked in %s; LICRAFT_OFFLINE names another folder",
                    seat->client->folder);
    if (!taken)
        return fail(why, LICRAFT_NO_SEATS, "other programs here use too many of its %.0f",
                    number_of(member(saved->ticket, "count"), 0));
    /* Only now can nobody give it back any more. */
    if ((code = read_again(saved, seat, traits, why))) unlock_seat(seat);
    else count_from(saved, seat);
    return code;
}

/* An offline seat among the files with these names, or NULL. `faults` gets why others do not help.
 */
static struct seat *find_offline(struct client *client, const struct wish *wish,
                                 const struct want *want, const struct text *names,
                                 struct traits *traits, char *faults) {
    struct seat *seat = calloc(1, sizeof *seat);
    for (size_t at = 0, length; seat && at < names->size; at += length + 1) {
        const char *name = names->data + at;
        struct saved saved;
        licraft_error why;
        char reason[1000];
        length = strlen(name);
        if (length <= 5 || length - 5 >= ID_SIZE || strcmp(name + length - 5, ".seat")) continue;
        seat->client = client, seat->count = want->count;
        snprintf(seat->id, sizeof seat->id, "%.*s", (int)length - 5, name);
        snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
        if (!CAN_PROVE) {
            fail(&why, LICRAFT_INVALID, "this program was compiled without OpenSSL or libsodium");
        } else if (!read_saved(client, seat->id, &saved)) {
            fail(&why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
        } else {
            int other = !says(member(saved.ticket, "feature"), want->feature);
            if (!other && !traits->count) find_traits(traits, "");
            int used = !other && !use_saved(wish, &saved, seat, traits, &why);
            free_saved(&saved);
            if (used) return seat;
            if (other) continue;
        }
        snprintf(reason, sizeof reason, "the offline seat %s does not help: %s", seat->id,
                 why.text);
        add_reason(faults, reason);
    }
    free_seats(seat);
    return NULL;
}

/* Give a claim offline seats of all its features, or none. */
static int use_offline(struct client *client, const struct wish *wish, char *faults) {
    struct text names = {0};
    struct traits traits = {0};
    struct seat *seats = NULL, **last = &seats;
    int found = 0;
    if (client->folder) list_folder(client->folder, &names);
    while (names.data && found < wish->features &&
           (*last = find_offline(client, wish, &wish->wants[found], &names, &traits, faults)))
        found++, last = &(*last)->sibling;
    free(names.data);
    lock();
    struct claim *claim = found == wish->features ? live_claim(wish->claim) : NULL;
    if (claim) add_seats(claim, seats);
    else free_seats(seats);
    unlock();
    return claim != NULL;
}

/* Put the time of a seat down, and renew it if it has been used for a while. `copy` has its client,
   id and feature. If its file is of no use any more, it keeps the end that it has. */
static void look_after(uintptr_t handle, struct seat *copy, const struct traits *traits) {
    struct saved saved = {0};
    int code = read_again(&saved, copy, traits, NULL);
    if (!code) save(copy->client, &saved);
    if (!code &&
        (time_left(&saved) < RENEWED_AT * length_of(&saved) || !is_held(copy->client, &saved))) {
        renew_saved(handle, &saved, copy, traits);
        code = read_again(&saved, copy, traits, NULL);
    }
    lock();
    struct seat *seat = seat_of(live_claim(handle), copy->feature);
    if (seat && !seat->home && holds(seat)) {
        if (!code) count_from(&saved, seat);
        /* Somebody may renew it by the command line, even in the last minute. */
        double left_s = seat->sent_at + seat->ttl - clock_s();
        double soon_s = left_s > seat->last_s ? left_s - seat->last_s : left_s / 4;
        if (!code) soon_s = least(soon_s, length_of(&saved) / 20);
        seat->due_at = clock_s() + within(0.25, soon_s, PUT_DOWN_S);
        if (code == LICRAFT_LOST) lose(seat, "an administrator has ended it");
        tell(&seat->client->changed);
    }
    unlock();
    free_saved(&saved);
    free(copy->options);
}

/* Look after the offline seats of a claim, as long as it has any. */
static void look_after_offline(struct client *client, uintptr_t handle) {
    struct traits traits;
    find_traits(&traits, "");
    for (;;) {
        struct seat copy = {0}, *soonest = NULL;
        lock();
        for (struct seat *seat = seat_of(live_claim(handle), NULL); seat; seat = seat->sibling)
            if (!seat->home && holds(seat) && (!soonest || seat->due_at < soonest->due_at))
                soonest = seat;
        double pause = soonest ? soonest->due_at - clock_s() : 0;
        if (soonest)
            copy.client = client, strcpy(copy.id, soonest->id),
            strcpy(copy.feature, soonest->feature);
        unlock();
        if (!copy.client) return;
        if (pause > 0) rest(client, handle, pause);
        else look_after(handle, &copy, &traits);
    }
}


/* ---- Jobs: a thread for each request that the program does not wait for ---- */

#define ASK_AT_ONCE 10 /* so many jobs begin to ask for new seats within a second */

struct job {
    struct job *next;
    struct client *client;
    struct thread thread;
    struct wish wish;
    const char *lapse;     /* why a new seat is asked for; NULL: these are the first ones */
    char *names, *version; /* the wish points into these, and to `token` */
    char token[TOKEN_SIZE];
};

static void free_job(struct job *job) {
    if (!job) return;
    free(job->names);
    free(job->version);
    free(job);
}

/* A job for a claim; NULL without memory. */
static struct job *new_job(struct claim *claim, const char *names, double wait_s) {
    struct job *job = calloc(1, sizeof *job);
    if (!job) return NULL;
    job->client = claim->client;
    job->names = copy_of(names);
    job->wish.version = job->version = claim->version ? copy_of(claim->version) : NULL;
    job->wish.claim = claim->handle, job->wish.booking = claim->client->booking;
    job->wish.began = clock_s(), job->wish.wait_s = wait_s;
    if (!job->names || (claim->version && !job->version)) return free_job(job), NULL;
    return job;
}

static void run_job(void *it) {
    struct job *job = it;
    struct client *client = job->client;
    struct wish *wish = &job->wish;
    char faults[REASONS_SIZE] = "", reason[1000];
    int offline = !job->lapse && !wish->booking && use_offline(client, wish, faults);
    int code = offline ? LICRAFT_OK : check_out(client, wish);
    lock();
    struct claim *claim = live_claim(wish->claim);
    if (claim) claim->asking = 0;
    if (claim && code && job->lapse) {
        snprintf(reason, sizeof reason, "%s, and there is no new one: %s", job->lapse,
                 wish->why.text);
        struct seat *seat = seat_of(claim, job->names);
        give_back(seat);
        lose(seat, reason);
    } else if (claim && code) {
        if (code != LICRAFT_UNAVAILABLE && !client->unreachable.code) *faults = 0;
        fail(&claim->why, code, "%s%s%s", faults, *faults ? "; " : "", wish->why.text);
        end_claim(claim);
    }
    unlock();
    if (offline) look_after_offline(client, wish->claim);
    lock();
    job->thread.runs = 0;
    leave(client);
}

/* Free the jobs that are done. The caller has the lock, here and below. */
static void reap_jobs(struct client *client) {
    for (struct job **at = &client->jobs, *job; (job = *at);) {
        if (job->thread.runs) {
            at = &job->next;
            continue;
        }
        *at = job->next;
        end_thread(&job->thread);
        free_job(job);
    }
}

/* Start a job, or end its claim. */
static void start_job(struct claim *claim, struct job *job) {
    struct client *client = claim->client;
    if (job && start_thread(&job->thread, run_job, job, 0)) {
        job->next = client->jobs, client->jobs = job;
        client->guests++;
        claim->asking = 1;
        return;
    }
    fail(&claim->why, LICRAFT_FAILED, job ? "no thread can be started" : "no memory for a request");
    free_job(job);
    end_claim(claim);
}

/* Ask for a new seat in place of one whose time has run out, when it is its turn. */
static void ask_again(struct seat *seat) {
    struct client *client = seat->client;
    int others = 0;
    for (struct job *job = client->jobs; job; job = job->next)
        others += job->lapse && job->thread.runs && clock_s() < job->wish.began + 1;
    if (others >= ASK_AT_ONCE) return;
    struct job *job = new_job(seat->claim, seat->feature, client->grace_s);
    if (job) {
        job->lapse = seat->lapse, job->wish.features = 1;
        job->wish.wants->feature = job->names, job->wish.wants->count = seat->count;
        /* A policy does not refuse it then, as it may refuse a new one. */
        if (seat->home) job->wish.instead_of = strcpy(job->token, seat->token);
    }
    start_job(seat->claim, job);
}

/* Read `cad,sim=2`. Returns a code, and says why not. */
static int read_wants(struct job *job, long count, licraft_error *error) {
    struct wish *wish = &job->wish;
    for (char *at = job->names; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, "=, \t\r\n");
        double number = (double)count;
        at = end + strspn(end, " ");
        if (*at == '=') {
            at += 1 + strspn(at + 1, " ");
            size_t digits = strspn(at, "0123456789");
            number = digits && strchr(", \t\r\n", at[digits]) ? number_of(at, 0) : 0;
            at += digits;
        } else if (at == end && *at) {
            at++;
        }
        *end = 0;
        if (end == name) return fail(error, LICRAFT_INVALID, "no feature is named before `=`");
        if (number < 1 || number > 1000000)
            return fail(error, LICRAFT_INVALID, "%.128s: expected a count of 1 to 1000000", name);
        if (wish->features == MAX_FEATURES)
            return fail(error, LICRAFT_INVALID, "more than %d features are named", MAX_FEATURES);
        for (int i = 0; i < wish->features; i++)
            if (!strcmp(name, wish->wants[i].feature))
                return fail(error, LICRAFT_INVALID, "%.128s is named twice", name);
        wish->wants[wish->features].feature = name;
        wish->wants[wish->features++].count = (long)number;
    }
    return wish->features ? LICRAFT_OK : fail(error, LICRAFT_INVALID, "no feature is named");
}


/* ---- Events and reports. The caller has the lock. ----

   No thread has to be on time for them: each one that looks at a claim brings it up to date. */

#define IDLE_WARNING_S 60.0

static double left_of(const struct seat *seat) {
    return seat->state == HELD ? most(0, seat->sent_at + seat->ttl - clock_s()) : 0;
}

/* In how many seconds the pool takes back a seat that is not used; -1 if it does not. */
static double idle_left(const struct seat *seat) {
    double since = seat->claim->idle_since;
    return since > 0 && seat->idle_after > 0 ? most(0, since + seat->idle_after - clock_s()) : -1;
}

static int is_idle_soon(const struct seat *seat) {
    double left = idle_left(seat);
    return left >= 0 && left <= most(IDLE_WARNING_S, 2 * seat->heartbeat);
}

/* Whether a seat is about to end, and then one line about it. A heartbeat may be a little late: a
   lost server costs less than that. */
static int warns(const struct seat *seat, licraft_error *why) {
    double left = left_of(seat), spare = seat->ttl - seat->heartbeat;
    if (seat->state == LAPSED)
        fail(why, 0, "a new seat of %s is asked for: %s", seat->feature, seat->lapse);
    else if (!seat->home && left <= seat->last_s)
        fail(why, 0, "the offline seat of %s ends on %s", seat->feature, seat->until);
    else if (seat->home && left <= (seat->failures ? spare - least(1, spare / 4) : spare / 2))
        fail(why, 0, "no license server renews the seat of %s: it ends in %.0f s", seat->feature,
             left);
    else if (is_idle_soon(seat))
        fail(why, 0, "the seat of %s is not used: it ends in %.0f s", seat->feature,
             idle_left(seat));
    else return 0;
    return 1;
}

/* Bring a claim up to date. Returns after how many seconds that is to be done again. */
static double review(struct claim *claim) {
    double pause = LOOK_S;
    int warned = 0;
    all_hold(claim);
    if (claim->why.code) return pause;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        warned |= !claim->plain && warns(seat, NULL);
        if (seat->state == HELD) pause = least(pause, least(left_of(seat), seat->ttl / 20));
    }
    if (warned != (claim->latest == LICRAFT_WARNING))
        note(claim, warned ? LICRAFT_WARNING : LICRAFT_RESUMED);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->state == LAPSED && !claim->asking && !claim->client->closing) ask_again(seat);
    return most(0.005, pause);
}

static double review_all(struct client *client) {
    double pause = LOOK_S;
    if (!client->closing) reap_jobs(client);
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        pause = least(pause, review(claim));
    return pause;
}

/* The claim with the oldest event, among those of licraft_checkout or among the others. */
static struct claim *with_event(struct client *client, int plain) {
    struct claim *oldest = NULL;
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        if (claim->events && claim->plain == plain &&
            (!oldest || *claim->numbers < *oldest->numbers))
            oldest = claim;
    return oldest;
}

static int take_event(struct claim *claim) {
    int event = *claim->kinds;
    claim->events--;
    for (int i = 0; i < claim->events; i++)
        claim->kinds[i] = claim->kinds[i + 1], claim->numbers[i] = claim->numbers[i + 1];
    return event;
}

/* For how many seconds all seats of a claim stay valid if nothing renews them. */
static double remaining(struct claim *claim) {
    double left = claim && all_hold(claim) ? 1e9 : 0;
    for (struct seat *seat = seat_of(claim, NULL); seat; seat = seat->sibling)
        left = least(left, left_of(seat));
    return left;
}

static void empty_report(licraft_report *report, int event) {
    memset(report, 0, sizeof *report);
    report->event = event, report->license_days = -1;
}

/* Say how a claim is now. */
static void describe(struct claim *claim, licraft_report *report) {
    double left = remaining(claim), ttl = claim->seats ? 1e9 : 0;
    licraft_error why = claim->why;
    empty_report(report, claim->latest);
    if (claim->plain && !why.code) report->event = LICRAFT_GRANTED;
    report->code = why.code, report->held = left > 0;
    report->tag = claim->tag, report->place = claim->place;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        int days = seat->license_days;
        ttl = least(ttl, seat->ttl);
        if (is_idle_soon(seat)) left = least(left, idle_left(seat));
        if (days >= 0 && (report->license_days < 0 || days < report->license_days))
            report->license_days = days;
        if (!*why.text) warns(seat, &why);
    }
    if (claim->seats) strcpy(report->server, claim->seats->server);
    else if (!why.code && claim->place)
        fail(&why, 0, "waiting for %s, at place %d", claim->feature, claim->place);
    report->left_ms = (int64_t)(left * 1000), report->ttl_ms = (int64_t)(ttl * 1000);
    strcpy(report->text, why.text);
}

/* Report an ask for a seat that is held, if the program has not fetched it yet. Asks stand beside
   the other events, of which some may be left out. */
static int take_ask(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
            if (!seat->ask_untold || claim->plain || claim->why.code) continue;
            describe(claim, report);
            report->event = LICRAFT_ASKED, seat->ask_untold = 0;
            strcpy(report->text, seat->ask);
            return 1;
        }
    return 0;
}

/* Report the CA warning once, with any seat that is held. It never precedes LICRAFT_GRANTED:
   programs take the first event other than LICRAFT_QUEUED as the result of their request. */
static int take_ca_warning(struct client *client, licraft_report *report) {
    if (!client->ca_warning_pending) return 0;
    for (struct claim *claim = client->claims; claim; claim = claim->next) {
        if (!claim->seats || claim->plain || claim->why.code) continue;
        describe(claim, report);
        report->event = LICRAFT_CA_EXPIRING, client->ca_warning_pending = 0;
        strcpy(report->text, client->ca_warning.text);
        return 1;
    }
    return 0;
}

/* Copy a report to the program, as far as its own is long. */
static void hand_over(licraft_report *report, licraft_report *into) {
    if (!into) return;
    report->size = into->size;
    memcpy(into, report, into->size < sizeof *report ? into->size : sizeof *report);
}


/* ---- Settings ---- */

/* Keep a setting until the client starts. Returns a code; the client keeps its first fault. */
static int set(struct client *client, const char *name, const char *value) {
    licraft_error *fault = client->fault.code ? NULL : &client->fault;
    struct text text = {0};
    int which = 0;
    while (which < SETTINGS && (!name || strcmp(name, setting_names[which]))) which++;
    if (which == SETTINGS)
        return fail(fault, LICRAFT_INVALID, "there is no setting `%.80s`", name ? name : "");
    if (!value) return LICRAFT_OK;
    if (client->stage != FRESH)
        return fail(fault, LICRAFT_INVALID, "%s: set it before the first request", name);
    if (which == GRACE &&
        (!*value || value[strspn(value, "0123456789.")] || number_of(value, -1) < 0))
        return fail(fault, LICRAFT_INVALID, "grace: expected seconds, found `%.80s`", value);
    if (which == VENDOR_KEY && !CAN_PROVE)
        return fail(fault, LICRAFT_INVALID,
                    "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (which == VENDOR_KEY && !strstr(value, "-----BEGIN PUBLIC KEY-----"))
        return fail(fault, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (which == VENDOR_KEY && client->given[which]) add(&text, client->given[which]);
    add(&text, value);
    if (text.failed) return fail(fault, LICRAFT_FAILED, "no memory for a client");
    free(client->given[which]);
    client->given[which] = text.data;
    return LICRAFT_OK;
}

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
    return LICRAFT_OK;
}

static int read_token(struct client *client, const char *token, licraft_error *error) {
    struct text header = {0};
    size_t length = strlen(token += strspn(token, " \t\r\n"));
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~')
            return fail(error, LICRAFT_INVALID, "the access token has a character that none has");
    if (!length) return LICRAFT_OK;
    add(&header, "Authorization: Bearer ");
    add_bytes(&header, token, length);
    client->authorization = header.data;
    return header.data ? LICRAFT_OK : fail(error, LICRAFT_FAILED, "no memory for a client");
}

static void add_user(struct text *text) {
    static const char *const names[] = {"LOGNAME", "USER", "LNAME", "USERNAME"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (add_variable(text, names[i])) return;
    add_account(text);
}

/* The user's desktop session, by the same rules as in the Python client. */
static void add_display(struct text *text) {
    if (add_variable(text, "LICRAFT_DISPLAY")) return;
    if (add_variable(text, "DISPLAY")) { /* `:10.0` and `:10.1` are screens of the display `:10` */
        char *number = text->data ? strrchr(text->data, ':') : NULL;
        if (number) number[strcspn(number, ".")] = 0;
    } else if (!add_variable(text, "WAYLAND_DISPLAY")) {
        add_variable(text, "SESSIONNAME");
    }
}

/* Ask the system for the settings that the program has not given. Returns 0 without memory. */
static int complete(struct client *client) {
    struct text found[SETTINGS] = {{0}}, booking = {0}, folder = {0}, about = {0};
    char **given = client->given;
    int good = 1;
    if (!given[SERVERS] && !given[ACCESS_TOKEN])
        add_variable(&found[ACCESS_TOKEN], "LICRAFT_TOKEN");
    if (!given[SERVERS] && !given[CA_FILE]) add_variable(&found[CA_FILE], "LICRAFT_CA");
    if (!given[SERVERS]) add_variable(&found[SERVERS], "LICRAFT_SERVERS");
    if (!given[USER]) add_user(&found[USER]);
    if (!given[HOST]) add_host(&found[HOST]);
    if (!given[PROJECT] && !client->plain) add_variable(&found[PROJECT], "LICRAFT_PROJECT");
    if (!given[APP]) add_variable(&found[APP], "LICRAFT_APP");
    if (!given[DISPLAY]) add_display(&found[DISPLAY]);
    if (!given[CLIENT_ID]) add_variable(&found[CLIENT_ID], "LICRAFT_CLIENT_ID");
    for (int i = 0; i < SETTINGS; i++) {
        if (!given[i]) given[i] = found[i].data;
        good &= !found[i].failed;
    }
    if (!good) return 0;
    /* `checkout_of` adds the members that servers of version 0.1 refuse, and the closing brace. */
    put(&about, "{'id':^,'user':^,'host':^,'app':^,'pid':#", id_of(client), given[USER],
        given[HOST], given[APP] ? given[APP] : "", (double)this_process());
    add_variable(&booking, "LICRAFT_BOOKING");
    if (!add_variable(&folder, "LICRAFT_OFFLINE")) add_folder(&folder);
    client->about = about.data, client->booking = booking.data, client->folder = folder.data;
    return !about.failed && !booking.failed && !folder.failed;
}

/* Read the settings. Returns a code, and says why they cannot be used. */
static int set_up(struct client *client, licraft_error *error) {
    char **given = client->given;
    int code;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->chance, sizeof client->chance))
        return fail(error, LICRAFT_FAILED, "this machine gives no random numbers");
    if (!complete(client)) return fail(error, LICRAFT_FAILED, "no memory for a client");
    client->grace_s = least(number_of(given[GRACE], 0), 1e9);
    client->proves = given[VENDOR_KEY] != NULL;
    if (client->proves && !read_vendor_keys(client, given[VENDOR_KEY]))
        return fail(error, LICRAFT_INVALID,
                    "vendor_key: expected the text of vendor.pub, of up to %d", MAX_KEYS);
    if (given[CA_FILE] && !wires_trust(client))
        return fail(error, LICRAFT_INVALID, "ca_file %s: cannot be read", given[CA_FILE]);
    if (given[SERVERS] && (code = read_servers(client, given[SERVERS], error))) return code;
    if (given[ACCESS_TOKEN] && (code = read_token(client, given[ACCESS_TOKEN], error))) return code;
    if (!wires_begin(&client->unreachable) && !client->servers)
        fail(&client->unreachable, LICRAFT_INVALID,
             "no license server is named: set LICRAFT_SERVERS");
    return LICRAFT_OK;
}


/* ---- The threads of a client, its begin and its end ---- */

/* Renew the seats that are due, and do errands; returns in how many seconds the next are. */
static double work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct line line;
    int count;
    lock();
    attend(client, 0.1);
    review_all(client);
    unlock();
    if (idle_for(client, 1) > 0) return idle_for(client, 1);
    if (line_open(&line, client)) {
        line.keeps = 1;
        while (!given_up(&line) && (count = due_seats(client, batch))) renew(&line, batch, count);
        run_errands(&line);
    }
    line_close(&line);
    return idle_for(client, 1);
}

/* Tell the program of its losses, one after the other. The caller has the lock, which is open while
   the program's function runs: that may take as long as it likes, and call all functions here. */
static void tell_losses(struct client *client) {
    struct claim *claim;
    while (!client->telling && !client->closing &&
           (review_all(client), claim = with_event(client, 1))) {
        licraft_error why = claim->why;
        licraft_seat *seat = (licraft_seat *)claim->handle;
        take_event(claim);
        if (!client->on_lost) continue;
        client->telling = 1, client->teller = this_thread(), client->told = seat;
        unlock();
        client->on_lost(seat, &why, client->context);
        lock();
        client->telling = 0;
        tell(&client->changed);
    }
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = enter(handle);
    if (!client) return LOOK_S;
    double pause = work(client);
    lock();
    if (client->by_hand) attend(client, pause), tell_losses(client);
    leave(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void keep(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = within(0.005, work(client), LOOK_S);
        lock();
        attend(client, pause);
        if (!client->closing) await(&client->changed, pause);
    }
    client->beats.runs = 0;
    leave(client);
}

/* The thread that calls `on_lost`. */
static void announce(void *it) {
    struct client *client = it;
    lock();
    while (tell_losses(client), !client->closing) {
        double pause = review_all(client);
        if (!with_event(client, 1)) await(&client->changed, pause);
    }
    client->tells.runs = 0;
    leave(client);
}

static void destroy(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) wires_close(client->idle[--client->idle_count]);
    for (struct server *server; (server = client->servers); free(server))
        client->servers = server->next;
    for (struct errand *errand; (errand = client->errands); free(errand)) {
        client->errands = errand->next;
        free(errand->body);
    }
    for (struct job *job; (job = client->jobs); free_job(job)) client->jobs = job->next;
    for (int i = 0; i < SETTINGS; i++) free(client->given[i]);
    free(client->about);
    free(client->authorization);
    free(client->booking);
    free(client->folder);
    free(client->authorities);
    signal_close(&client->changed);
    free(client);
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
            drop_seat(seat);
        }
        add(&body, "]}");
        leave_errand(client, home, NULL, body.data, CLOSE_S);
    }
    while (client->claims) forget_claim(client->claims);
}

/* Do each errand once, by the time `until`. */
static void last_errands(struct client *client, double until) {
    struct errand *errand;
    struct line line;
    if (line_open(&line, client)) {
        line.until = until;
        while (!given_up(&line) && (errand = next_errand(client, until + MAX_TTL_S))) {
            run_errand(&line, errand, most(2 * HANG_S, (until - clock_s()) / 2));
            free(errand->body);
            free(errand);
        }
    }
    line_close(&line);
}

/* Give all seats back and end, by the time `until`, with the lock, which it opens. A thread that is
   in `on_lost` is waited for last, and not at all if it is this one: it frees the client then. */
static void close_client(struct client *client, double until) {
    int own = client->telling && same_thread(client->teller, this_thread());
    client->closing = 1;
    client->guests++;
    tell(&client->changed);
    while (client->guests > 1 + client->telling && clock_s() < until)
        await(&client->changed, most(0, until - clock_s()));
    return_all(client);
    if (client->errands) {
        unlock();
        last_errands(client, until);
        lock();
    }
    while (client->guests > 1 + own && clock_s() < until)
        await(&client->changed, most(0, until - clock_s()));
    end_thread(&client->beats);
    end_thread(&client->tells);
    for (struct job *job = client->jobs; job; job = job->next) end_thread(&job->thread);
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

/* Read the settings and start the threads, unless that is done. The caller is a guest, and has the
   lock, which is open meanwhile. Returns a code, and says why the client cannot be used. */
static int start(struct client *client, licraft_error *error) {
    if (client->stage == FRESH && !client->fault.code) {
        licraft_error fault = {0};
        client->stage = STARTING;
        unlock();
        int good = !set_up(client, &fault);
        lock();
        if (good) at_exit();
        client->back_at = clock_s();
        if (good && !client->by_hand && !client->closing) {
            good = start_thread(&client->beats, keep, client, 0) &&
                   (!client->on_lost || start_thread(&client->tells, announce, client, 1));
            client->guests += client->beats.runs + client->tells.runs;
            if (!good) fail(&fault, LICRAFT_FAILED, "no thread can be started");
        }
        if (!good) client->fault = fault;
        client->stage = STARTED;
        tell(&client->changed);
    }
    while (client->stage == STARTING) await(&client->changed, LOOK_S);
    if (error) *error = client->fault;
    return client->fault.code;
}

uint32_t licraft_version(void) {
    return LICRAFT_VERSION;
}

licraft_client *licraft_new(void) {
    struct client *client = calloc(1, sizeof *client);
    if (!client || !signal_open(&client->changed)) return free(client), NULL;
    lock();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    unlock();
    return (licraft_client *)handle;
}

int32_t licraft_set(licraft_client *handle, const char *name, const char *value) {
    lock();
    struct client *client = find_client(handle);
    int code = client ? set(client, name, value) : LICRAFT_INVALID;
    unlock();
    return code;
}

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0}, *given = settings ? settings : &none;
    licraft_client *handle = licraft_new();
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_FAILED, "no memory for a client"), NULL;
    lock();
    client->plain = 1, client->by_hand = given->by_hand;
    client->on_lost = given->on_lost, client->context = given->context;
    set(client, "servers", given->servers);
    set(client, "token", given->token);
    set(client, "ca_file", given->ca_file);
    set(client, "vendor_key", given->vendor_key);
    set(client, "app", given->app);
    set(client, "user", given->user);
    set(client, "host", given->host);
    int code = start(client, error);
    if (!code && (code = client->unreachable.code) && error) *error = client->unreachable;
    leave(client);
    if (code) licraft_close(handle);
    return code ? NULL : handle;
}


/* ---- The program's calls about seats ---- */

/* Hand seats to the program, unless it has begun to close the client, which gives them back. */
static licraft_seat *hand_out(struct client *client, struct wish *wish, int code,
                              licraft_error *error) {
    lock();
    struct claim *claim = find_claim(wish->claim);
    if (code && claim) forget_claim(claim);
    if (code) fail(error, code, "%s", wish->why.text);
    else if (client->closing) code = fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    leave(client);
    return code ? NULL : (licraft_seat *)wish->claim;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct wish wish = {0};
    fail(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature) return fail(error, LICRAFT_INVALID, "no feature is named"), NULL;
    if (count < 1 || count > 1000000)
        return fail(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count), NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return fail(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_INVALID, "this process has no such client"), NULL;
    wish.wants->feature = feature, wish.wants->count = count, wish.features = 1;
    wish.version = version, wish.wait_s = wait_s, wish.began = clock_s();
    lock();
    int code = start(client, &wish.why);
    struct claim *claim = code ? NULL : new_claim(client, feature);
    if (claim) claim->plain = 1, wish.claim = claim->handle;
    else if (!code) code = fail(&wish.why, LICRAFT_FAILED, "no memory for a seat");
    unlock();
    return hand_out(client, &wish, code ? code : check_out(client, &wish), error);
}

/* Start the job of a new claim, or refuse it. */
static void begin_claim(struct claim *claim, const char *features, long count, const char *version,
                        double wait_s) {
    if (version) claim->version = copy_of(version);
    struct job *job = version && !claim->version ? NULL : new_job(claim, features, wait_s);
    claim->why = claim->client->fault;
    if (claim->why.code || (job && read_wants(job, count, &claim->why))) {
        free_job(job);
        end_claim(claim);
        return;
    }
    if (job) {
        snprintf(claim->feature, sizeof claim->feature, "%s", job->wish.wants->feature);
        job->wish.place_at = job->wish.began + least(1, PLACE_S);
    }
    start_job(claim, job);
}

licraft_seat *licraft_request(licraft_client *handle, const char *features, int32_t count,
                              const char *version, int64_t wait_ms, uint64_t tag) {
    struct client *client = enter(handle);
    if (!client) return NULL;
    lock();
    start(client, NULL);
    struct claim *claim = client->closing ? NULL : new_claim(client, "");
    licraft_seat *seat = claim ? (licraft_seat *)claim->handle : NULL;
    if (claim) {
        claim->tag = tag;
        begin_claim(claim, features ? features : "", count, version, seconds_of(wait_ms));
    }
    leave(client);
    return seat;
}

/* Say why a handle has no claim. */
static int why_gone(const licraft_seat *handle, licraft_error *why) {
    if (!handle) return fail(why, LICRAFT_INVALID, "there is no seat");
    if ((uintptr_t)handle <= inherited)
        return fail(why, LICRAFT_LOST, "the parent process has the seat");
    return fail(why, LICRAFT_INVALID, "the seat has been given back");
}

/* Wait for a change, with the lock. Only a guest may: the client stays in memory for it. */
static void await_as_guest(struct client *client, int *guest, double seconds) {
    if (!*guest) client->guests++;
    *guest = 1;
    await(&client->changed, seconds);
}

int32_t licraft_held(licraft_seat *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + seconds_of(wait_ms), left_s;
    struct client *client = NULL;
    struct claim *claim;
    licraft_report report;
    licraft_error why;
    int guest = 0;
    lock();
    while ((claim = find_claim((uintptr_t)handle))) {
        client = claim->client;
        review(claim);
        describe(claim, &report);
        if (report.held || report.code) break;
        if (client->closing) claim = NULL;
        if (!claim || (left_s = until - clock_s()) <= 0) break;
        /* A seat whose time has run out just now has not been reviewed as such. */
        await_as_guest(client, &guest, least(left_s, claim->asking ? LOOK_S : 0.01));
    }
    if (!claim) {
        empty_report(&report, LICRAFT_ENDED);
        report.code = why_gone(handle, &why);
        strcpy(report.text, why.text);
    }
    if (guest) leave(client);
    else unlock();
    hand_over(&report, into);
    return report.held;
}

int32_t licraft_next(licraft_client *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + seconds_of(wait_ms);
    licraft_report report;
    int guest = 0;
    empty_report(&report, LICRAFT_NOTHING);
    lock();
    struct client *client = find_client(handle);
    while (client && !client->closing) {
        double pause = review_all(client), left_s = until - clock_s();
        struct claim *claim = with_event(client, 0);
        if (claim) describe(claim, &report), report.event = take_event(claim);
        if (claim || take_ask(client, &report) || take_ca_warning(client, &report)) break;
        if (left_s <= 0) break;
        if (client->woken) {
            client->woken = 0;
            break;
        }
        await_as_guest(client, &guest, least(pause, left_s));
    }
    if (!client || client->closing) report.event = LICRAFT_CLOSED;
    if (guest) leave(client);
    else unlock();
    hand_over(&report, into);
    return report.event;
}

void licraft_wake(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->woken = 1, tell(&client->changed);
    unlock();
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    int valid = claim && all_hold(claim);
    if (!claim) why_gone(handle, why);
    else if (!valid && !claim->why.code)
        fail(why, LICRAFT_UNAVAILABLE, "a seat is being asked for");
    else if (why) *why = claim->why;
    unlock();
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    double left = remaining(find_claim((uintptr_t)handle));
    unlock();
    return left;
}

/* The text with a name about a seat, or NULL; `made` gets one that is to be freed. */
static const char *text_of(const struct seat *seat, const char *name, char **made) {
    if (!strcmp(name, "options")) return seat->options;
    if (!strcmp(name, "ask")) return seat->ask;
    if (!strncmp(name, "option.", 7)) {
        size_t size = strlen(seat->options) + 1;
        *made = malloc(size);
        return *made && string_of(member(seat->options, name + 7), *made, size) ? *made : NULL;
    }
    const char *text = !strcmp(name, "id")           ? seat->id
                       : !strcmp(name, "version")    ? seat->version
                       : !strcmp(name, "expires")    ? seat->expires
                       : !strcmp(name, "until")      ? seat->until
                       : !strcmp(name, "ca_warning") ? seat->client->ca_warning.text
                                                     : "";
    return *text ? text : NULL;
}

int32_t licraft_text(licraft_seat *handle, const char *feature, const char *name, char *into,
                     int32_t size) {
    char *made = NULL;
    lock();
    struct seat *seat = seat_of(find_claim((uintptr_t)handle), feature);
    const char *text = seat && name ? text_of(seat, name, &made) : NULL;
    int32_t length = text ? (int32_t)strlen(text) : -1, fits = length < size ? length
                                                               : size > 0    ? size - 1
                                                                             : 0;
    while (fits > 0 && (text[fits] & 0xc0) == 0x80) fits--; /* whole characters */
    if (into && size > 0) snprintf(into, (size_t)size, "%.*s", (int)fits, text ? text : "");
    unlock();
    free(made);
    return length;
}

int64_t licraft_idle(licraft_seat *handle, int32_t idle) {
    double soonest = -1;
    lock();
    struct claim *claim = live_claim((uintptr_t)handle);
    if (claim && (!idle || claim->idle_since <= 0)) claim->idle_since = idle ? clock_s() : 0;
    for (struct seat *seat = seat_of(claim, NULL); seat; seat = seat->sibling) {
        double left = idle_left(seat);
        if (left >= 0 && (soonest < 0 || left < soonest)) soonest = left;
    }
    if (claim) review(claim);
    unlock();
    return soonest < 0 ? -1 : (int64_t)(soonest * 1000);
}

/* Free a claim. Returns the request that gives its seats back at `home`, or NULL if there is none.
 */
static char *resign(struct claim *claim, struct server **home, double *ttl) {
    struct text body = {0};
    all_hold(claim);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (!seat->home || seat->state == LOST) continue;
        put(&body, body.size ? ",?" : "{'tokens':[?", seat->token);
        *home = seat->home, *ttl = seat->ttl;
    }
    if (body.size) add(&body, "]}");
    forget_claim(claim);
    return body.data;
}

void licraft_release(licraft_seat *handle) {
    struct server *home = NULL;
    double ttl = 0;
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    if (claim) {
        struct client *client = claim->client;
        char *body = resign(claim, &home, &ttl);
        leave_errand(client, home, NULL, body, ttl);
    }
    unlock();
}

int licraft_checkin(licraft_seat *handle) {
    struct line line;
    struct server *home = NULL;
    double until = clock_s() + CLOSE_S, ttl = 0;
    int code = LICRAFT_OK;
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    if (!claim) {
        int theirs = handle && (uintptr_t)handle <= inherited;
        unlock();
        return theirs ? LICRAFT_LOST : LICRAFT_OK;
    }
    struct client *client = claim->client;
    char *body = resign(claim, &home, &ttl);
    client->guests++;
    client->lines++; /* `home` stays */
    /* The program may free afterwards what `on_lost` uses. */
    while (client->told == handle && client->telling && !client->closing && clock_s() < until &&
           !same_thread(client->teller, this_thread()))
        await(&client->changed, most(0, until - clock_s()));
    unlock();
    if (body) {
        code = line_open(&line, client) ? check_in(&line, home, body, 2 * HANG_S)
                                        : LICRAFT_UNAVAILABLE;
        line_close(&line);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) leave_errand(client, home, NULL, body, ttl);
    else free(body);
    client->lines--;
    leave(client);
    return code;
}
