/* A client for licraft's HTTP API. licraft.h documents the functions, and
   docs/reference/http.rst the protocol.

   SPDX-License-Identifier: Apache-2.0
   SPDX-FileCopyrightText: The licraft maintainers

   A seat is valid for `ttl` seconds, counted from when the request that granted or renewed it was
   sent. One global lock guards all shared state. It is never held during a network request or an
   application callback.

   -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM   support proofs, offline seats and local licenses
   -DLICRAFT_LOAD_CURL                     load libcurl at run time, and need it only for HTTPS
   -DLICRAFT_NO_CURL                       plain HTTP only; on Windows, same as -DLICRAFT_WINHTTP
   -DLICRAFT_WINHTTP                       use WinHTTP and Schannel instead of libcurl
   -DLICRAFT_SHARED                        export the functions from a shared library

   In the licraft repository, join.py generates this file from the sources in clients/c/src. */

#define _POSIX_C_SOURCE 200809L
#define _DEFAULT_SOURCE
#define _DARWIN_C_SOURCE
#define _CRT_RAND_S
#ifndef _CRT_SECURE_NO_WARNINGS
#define _CRT_SECURE_NO_WARNINGS
#endif

#if defined LICRAFT_NO_CURL && defined _WIN32 && !defined LICRAFT_WINHTTP
#define LICRAFT_WINHTTP
#endif

#include "licraft.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define MAX_SERVERS 64
#define MAX_LISTED 16 /* servers in a pool's list, or in a connection file */
#define URL_SIZE 513
#define NAME_SIZE 129
#define ID_SIZE 129
#define KEY_SIZE 64
#define NONCE_SIZE 33
#define BOOT_ID_SIZE 64
#define MAX_KEYS 5           /* vendor keys; a proof nonce has room for this many fingerprints */
#define PROOF_NONCE_SIZE 129 /* the format is `3.RANDOM.FINGERPRINT,FINGERPRINT` */
#define REQUEST_ID_SIZE (NONCE_SIZE + 12)
#define SIGNATURE_SIZE 89
#define TOKEN_SIZE 2049
#define FEATURE_SIZE LICRAFT_FEATURE_SIZE
#define MAX_FEATURES 100 /* per request */
#define MAX_ALTERNATIVES 15
#define REASONS_SIZE 400
#define ERROR_SIZE 320
#define SHORTENED_SIZE 256
#define API_PATH_SIZE 1600 /* has room for a percent-encoded client ID of 128 UTF-8 characters */
#define PATH_SIZE 4096
#define SOURCE_SIZE 111 /* how much of a path a message shows */
#define MAX_RESPONSE (4 << 20)
#define DAY_S 86400.0
#define MAX_TTL_S (366 * DAY_S)
#define FOREVER_S 1e18
#define BATCH_SEATS 500
#define BATCH_BYTES (128 * 1024)
#define MAX_IDLE_TRANSPORTS 4

#define SUSPECT_S 5.0  /* how long a server that failed is tried after the others */
#define RETURN_S 60.0  /* when it comes first again, if it may be in an earlier pool of the list */
#define HANG_S 0.35    /* how long to wait for a response before suspecting the server */
#define RESPONSE_S 5.0 /* the longest that a healthy server may take to respond */
#define QUEUED_S 2.0   /* a request that has lasted this long was probably in a queue */
/* Interval between checks that a request which waits behind a load balancer is still queued. */
#define QUEUE_CHECK_S 15.0
/* Interval between clock reads, because timers stop while the machine is suspended. */
#define CLOCK_POLL_S 1.0

#ifndef SLICE_S
#define SLICE_S 40.0 /* the longest single long poll, because proxies close idle connections */
#endif
#ifndef PLACE_S
#define PLACE_S 10.0 /* interval between polls for a request's queue position */
#endif
#ifndef CLOSE_S
#define CLOSE_S 3.0 /* timeout for closing a client, and for waiting until `on_lost` returns */
#endif

/* Applications refer to clients and seats by number (see "Handles"). After fork(), handles up to
   and including `inherited` belong to the parent and are invalid in the child. */
static uintptr_t last_handle = 0x10000, inherited = 0x10000;


/* ---- Strings ---- */

/* A growable string buffer. After an allocation failure, `data` is NULL and `failed` is set. */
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

static char *copy_string(const char *text) {
    char *copy = malloc(strlen(text) + 1);
    return copy ? strcpy(copy, text) : NULL;
}

static void to_lower(char *text) {
    for (; *text; text++)
        if (*text >= 'A' && *text <= 'Z') *text = (char)(*text + 32);
}

/* Write bytes as a NUL-terminated hexadecimal string. */
static void to_hex(const unsigned char *bytes, int count, char *into) {
    for (int i = 0; i < count; i++) snprintf(into + 2 * i, 3, "%02x", bytes[i]);
}

/* Return the length of the UTF-8 character at `at`, or 0 if it is invalid. */
static int utf8_length(const char *at) {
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

/* Append a JSON string. It must be escaped exactly as the servers do, because proofs sign the
   encoded bytes. */
static void add_quoted(struct text *text, const char *value, int most) {
    static const char special[] = "\"\\\b\f\n\r\t", names[] = "\"\\bfnrt";
    add(text, "\"");
    for (int length; *value && most > 0; value += length ? length : 1, most--) {
        const char *found = strchr(special, *value);
        char escaped[8];
        length = utf8_length(value);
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

/* Append JSON from a template. In the template, ' is a double quote, ? a string, ^ a string
   truncated to the servers' limit of 128 characters, # an integer, and % a number with three
   decimals. Pass all numbers as doubles. The decimal point is written by hand, because printf would
   use the locale's separator. */
static void add_json(struct text *text, const char *pattern, ...) {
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

/* Return whether a character is safe to print. Control characters could manipulate a terminal, and
   bidirectional controls could reorder the text. */
static int is_printable(const char *at, int length) {
    const unsigned char *byte = (const unsigned char *)at;
    if (length == 1) return *byte >= 0x20 && *byte != 0x7f;
    if (length == 2) return *byte != 0xc2 || byte[1] >= 0xa0;
    if (length == 3 && *byte == 0xe2 && byte[1] == 0x80)
        return byte[2] < 0x8b || (byte[2] > 0x8f && byte[2] < 0xa8) || byte[2] > 0xae;
    return length == 4 || (length == 3 && !(*byte == 0xe2 && byte[1] == 0x81 && byte[2] >= 0xa0));
}

/* Set an error, reducing any text from a server to one printable line. Returns `code`. */
static int set_error(licraft_error *error, int code, const char *format, ...) {
    va_list values;
    if (!error) return code;
    error->code = code;
    va_start(values, format);
    vsnprintf(error->text, sizeof error->text, format, values);
    va_end(values);
    for (char *at = error->text; *at;) {
        int length = utf8_length(at);
        if (!is_printable(at, length)) memset(at, ' ', length ? (size_t)length : 1);
        at += length ? length : 1;
    }
    return code;
}

static const char base64_digits[] =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

static void add_base64(struct text *text, const char *from, size_t size) {
    for (size_t at = 0; at < size; at += 3) {
        unsigned long bits = 0;
        for (size_t i = at; i < at + 3; i++)
            bits = bits << 8 | (i < size ? (unsigned char)from[i] : 0u);
        for (size_t i = 0; i < 4; i++)
            add_bytes(text, at + i > size ? "=" : &base64_digits[bits >> (18 - 6 * i) & 63], 1);
    }
}

/* Decode standard or URL-safe base64, ignoring whitespace. Returns the number of bytes, or -1. */
static long base64(const char *from, size_t length, unsigned char *into, size_t size) {
    unsigned long bits = 0;
    size_t count = 0;
    int held = 0;
    for (; length && *from != '='; from++, length--) {
        char digit = *from == '-' ? '+' : *from == '_' ? '/' : *from;
        const char *found = digit ? strchr(base64_digits, digit) : NULL;
        if (digit == '\n' || digit == '\r' || digit == ' ') continue;
        if (!found) return -1;
        bits = (bits << 6 | (unsigned long)(found - base64_digits)) & 0xffffff;
        if ((held += 6) < 8) continue;
        held -= 8;
        if (count == size) return -1;
        into[count++] = (unsigned char)(bits >> held & 0xff);
    }
    return (long)count;
}

/* The CRC-32 of zlib. */
static uint32_t crc32_of(const char *bytes, size_t size) {
    uint32_t crc = 0xffffffff;
    for (size_t i = 0; i < size; i++) {
        crc ^= (unsigned char)bytes[i];
        for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0xedb88320 : 0);
    }
    return ~crc;
}


/* ---- SHA-256 (FIPS 180-4). Builds without a cryptography library need it too. ---- */

static uint32_t rotate_right(uint32_t word, int bits) {
    return word >> bits | word << (32 - bits);
}

/* Mix the block in the first 16 words of `w` into `hash`. */
static void hash_block(uint32_t hash[8], uint32_t w[64]) {
    static const uint32_t constants[64] = {
        0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4,
        0xab1c5ed5, 0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe,
        0x9bdc06a7, 0xc19bf174, 0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f,
        0x4a7484aa, 0x5cb0a9dc, 0x76f988da, 0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7,
        0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967, 0x27b70a85, 0x2e1b2138, 0x4d2c6dfc,
        0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85, 0xa2bfe8a1, 0xa81a664b,
        0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070, 0x19a4c116,
        0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
        0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7,
        0xc67178f2};
    uint32_t v[8]; /* the standard's working variables, a to h */
    memcpy(v, hash, sizeof v);
    for (int t = 16; t < 64; t++)
        w[t] = (rotate_right(w[t - 2], 17) ^ rotate_right(w[t - 2], 19) ^ w[t - 2] >> 10) +
               (rotate_right(w[t - 15], 7) ^ rotate_right(w[t - 15], 18) ^ w[t - 15] >> 3) +
               w[t - 7] + w[t - 16];
    for (int t = 0; t < 64; t++) {
        uint32_t a = v[0], e = v[4];
        uint32_t t1 = (rotate_right(e, 6) ^ rotate_right(e, 11) ^ rotate_right(e, 25)) +
                      ((e & v[5]) ^ (~e & v[6])) + v[7] + constants[t] + w[t];
        uint32_t t2 = (rotate_right(a, 2) ^ rotate_right(a, 13) ^ rotate_right(a, 22)) +
                      ((a & v[1]) ^ (a & v[2]) ^ (v[1] & v[2]));
        memmove(v + 1, v, 7 * sizeof *v);
        v[0] = t1 + t2, v[4] += t1;
    }
    for (int i = 0; i < 8; i++) hash[i] += v[i];
}

static void sha256_of(const void *bytes, size_t size, unsigned char digest[32]) {
    uint32_t hash[8] = {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a,
                        0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19};
    /* The message is followed by a 1 bit, by zeros, and by its length in the last 8 bytes. */
    for (size_t at = 0; at < size + 9; at += 64) {
        uint32_t w[64] = {0};
        for (size_t i = 0; i < 64 && at + i <= size; i++) {
            uint32_t byte = at + i < size ? ((const unsigned char *)bytes)[at + i] : 0x80;
            w[i / 4] |= byte << (24 - i % 4 * 8);
        }
        if (size + 9 <= at + 64) w[14] = (uint32_t)(size >> 29), w[15] = (uint32_t)(size << 3);
        hash_block(hash, w);
    }
    for (int i = 0; i < 32; i++) digest[i] = (unsigned char)(hash[i / 4] >> (24 - i % 4 * 8));
}


/* ---- A minimal JSON reader. A value is a pointer to its first character in the text. ---- */

static const char *skip_space(const char *at) {
    return at + strspn(at, " \t\r\n");
}

static const char *skip_string(const char *at) {
    if (*at++ != '"') return NULL;
    while (*at != '"') {
        if (*at == '\\') at++;
        if (!*at++) return NULL;
    }
    return at + 1;
}

/* Return a pointer just past a value, or NULL if it is malformed or nested too deeply. */
static const char *skip_value(const char *at, int depth) {
    if (*at == '"') return skip_string(at);
    if (*at != '{' && *at != '[') {
        size_t length = strspn(at, "+-.0123456789Eaeflnrstu");
        return length ? at + length : NULL;
    }
    char end = *at == '{' ? '}' : ']';
    if (!depth) return NULL;
    at = skip_space(at + 1);
    if (*at == end) return at + 1;
    for (;;) {
        if (end == '}') {
            if (!(at = skip_string(at)) || *(at = skip_space(at)) != ':') return NULL;
            at = skip_space(at + 1);
        }
        if (!(at = skip_value(at, depth - 1))) return NULL;
        at = skip_space(at);
        if (*at == end) return at + 1;
        if (*at != ',') return NULL;
        at = skip_space(at + 1);
    }
}

#define DEPTH 16

/* Return the top-level value if the whole text is valid JSON, else NULL. The functions below accept
   only validated values. */
static const char *json_validate(const char *text) {
    const char *value = text ? skip_space(text) : NULL,
               *end = value ? skip_value(value, DEPTH) : NULL;
    return end && !*skip_space(end) ? value : NULL;
}

static int json_equals(const char *value, const char *text) {
    size_t length = strlen(text);
    return value && *value == '"' && !strncmp(value + 1, text, length) && value[length + 1] == '"';
}

static const char *json_key_value(const char *name) {
    return skip_space(skip_space(skip_string(name)) + 1);
}

/* Iterate over the keys of an object. Both functions return NULL at the end. */
static const char *json_first_key(const char *object) {
    return object && *object == '{' && *(object = skip_space(object + 1)) == '"' ? object : NULL;
}

static const char *json_next_key(const char *name) {
    name = skip_space(skip_value(json_key_value(name), DEPTH));
    return *name == ',' ? skip_space(name + 1) : NULL;
}

/* Return the value of an object's member, or NULL. */
static const char *json_member(const char *object, const char *name) {
    for (const char *at = json_first_key(object); at; at = json_next_key(at))
        if (json_equals(at, name)) return json_key_value(at);
    return NULL;
}

/* Append a value verbatim. */
static void add_value(struct text *text, const char *value) {
    add_bytes(text, value, (size_t)(skip_value(value, DEPTH) - value));
}

/* Iterate over the elements of an array. Both functions return NULL at the end. */
static const char *json_first(const char *array) {
    if (!array || *array != '[') return NULL;
    array = skip_space(array + 1);
    return *array == ']' ? NULL : array;
}

static const char *json_next(const char *element) {
    element = element ? skip_space(skip_value(element, DEPTH)) : "";
    return *element == ',' ? skip_space(element + 1) : NULL;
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

/* Decode a string. Returns 0 and an empty string if the value is not a string or does not fit. */
static int json_string(const char *value, char *into, size_t size) {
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

/* Parse a number, or return `otherwise`. strtod is not used because it depends on the locale. */
static double json_number(const char *value, double otherwise) {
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

/* The result of `read_regular_file`. */
enum read_result { WAS_READ, NO_FILE, A_DIRECTORY, NOT_REGULAR, TOO_LARGE, NO_ACCESS, READ_FAILED };

/* Why a file in the machine's license directory is not trusted. */
enum distrust { NOT_DISTRUSTED, UNTRUSTED_OWNER, UNTRUSTED_LINK };

/* Whether `lock_file` accepts an existing file that it cannot open for writing. */
enum lock_access { MUST_BE_WRITABLE, MAY_BE_READ_ONLY };

#if defined _WIN32

/* ---- Windows: clock, locking, threads, user and host names ---- */

#ifndef WIN32_LEAN_AND_MEAN
#define WIN32_LEAN_AND_MEAN /* avoids winsock.h, which conflicts with libcurl's header */
#endif
#include <process.h>
#include <windows.h>
/* These need windows.h. */
#include <aclapi.h>
#include <sddl.h>
#ifdef _MSC_VER
#pragma comment(lib, "advapi32")
#endif

typedef DWORD thread_id;
typedef CONDITION_VARIABLE cond_var;

struct thread {
    HANDLE handle;
    void (*work)(void *);
    void *with;
    int runs;
};

struct sigpipe_guard {
    int unused;
};

static SRWLOCK mutex = SRWLOCK_INIT;

static double clock_s(void) {
    return (double)GetTickCount64() / 1000;
}

/* No clock stops in every kind of sleep, so any long pause between two calls counts as one. */
static int has_slept(double passed_s, double *awake_s) {
    (void)awake_s;
    return passed_s > 30;
}

static void lock(void) {
    AcquireSRWLockExclusive(&mutex);
}

static void unlock(void) {
    ReleaseSRWLockExclusive(&mutex);
}

static int cond_create(cond_var *change) {
    InitializeConditionVariable(change);
    return 1;
}

static void cond_wait_for(cond_var *change, double seconds) {
    SleepConditionVariableSRW(change, &mutex, (DWORD)(seconds * 1000) + 1, 0);
}

static void cond_notify_all(cond_var *change) {
    WakeAllConditionVariable(change);
}

static void cond_dispose(cond_var *change) {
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

static void block_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    (void)sigpipe_guard;
}

static void restore_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    (void)sigpipe_guard;
}

static int random_bytes(unsigned char *into, size_t size) {
    for (size_t i = 0; i < size; i++) {
        unsigned value;
        if (rand_s(&value)) return 0;
        into[i] = (unsigned char)value;
    }
    return 1;
}

static void nap(void) {
    Sleep(2);
}

static BOOL CALLBACK run_once(INIT_ONCE *once, void *work, void **unused) {
    (void)once, (void)unused;
    (*(void (**)(void))work)();
    return TRUE;
}

/* Run `work` once per process. Only one such function is supported. */
static void once(void (*work)(void)) {
    static INIT_ONCE done = INIT_ONCE_STATIC_INIT;
    InitOnceExecuteOnce(&done, run_once, &work, NULL);
}

/* Convert UTF-8 to UTF-16 in a PATH_SIZE buffer. The result is empty if it does not fit. */
static wchar_t *wide(const char *text, wchar_t *into) {
    if (!MultiByteToWideChar(CP_UTF8, 0, text, -1, into, PATH_SIZE)) *into = 0;
    return into;
}

static void add_wide(struct text *text, const wchar_t *more) {
    int size = WideCharToMultiByte(CP_UTF8, 0, more, -1, NULL, 0, NULL, NULL);
    char *bytes = size > 0 ? malloc((size_t)size) : NULL;
    int good = bytes && WideCharToMultiByte(CP_UTF8, 0, more, -1, bytes, size, NULL, NULL);
    add(text, good ? bytes : "");
    free(bytes);
}

/* Append the value of an environment variable. Returns 0 if it is unset or empty. */
static int add_variable(struct text *text, const char *name) {
    wchar_t named[PATH_SIZE];
    DWORD size = GetEnvironmentVariableW(wide(name, named), NULL, 0);
    wchar_t *value = size ? malloc(size * sizeof *value) : NULL;
    DWORD length = value ? GetEnvironmentVariableW(named, value, size) : 0;
    int is_set = length && length < size;
    if (is_set) add_wide(text, value);
    free(value);
    return is_set;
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

/* ---- Windows: files and clocks. posix_files.c documents each function. ---- */

#define SLASH "\\"
#define PATH_SEPARATOR ";"
#define FILETIME_1970 116444736000000000ULL
#define ADMINISTRATORS_SID "S-1-5-32-544"
#define SYSTEM_SID "S-1-5-18"
#define TRUSTED_INSTALLER_SID "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464"

static uint64_t ticks_of(FILETIME time) {
    return ((uint64_t)time.dwHighDateTime << 32 | time.dwLowDateTime) - FILETIME_1970;
}

static int add_user_directory(struct text *text, const char *variable, const char *usual) {
    if (add_variable(text, variable)) return 1;
    return add_variable(text, "USERPROFILE") ? add(text, usual), 1 : 0;
}

static void add_state_path(struct text *text, const char *name) {
    if (add_user_directory(text, "LOCALAPPDATA", "\\AppData\\Local"))
        add(text, "\\licraft\\"), add(text, name);
}

static void add_license_directory(struct text *text, int is_machine_wide) {
    if (is_machine_wide && !add_variable(text, "PROGRAMDATA")) add(text, "C:\\ProgramData");
    if (is_machine_wide || add_user_directory(text, "APPDATA", "\\AppData\\Roaming"))
        add(text, "\\licraft\\licenses");
}

/* shell32 is loaded at run time, so that applications need not link with it. */
static void add_machine_trial_prefix(struct text *text) {
    typedef HRESULT(WINAPI * folder_finder)(HWND, int, HANDLE, DWORD, wchar_t *);
    const int csidl_common_appdata = 0x23;
    HMODULE library = LoadLibraryExW(L"shell32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    FARPROC found = library ? GetProcAddress(library, "SHGetFolderPathW") : NULL;
    folder_finder find = (folder_finder)(void (*)(void))found;
    wchar_t path[MAX_PATH];
    add_wide(text,
             find && !find(NULL, csidl_common_appdata, NULL, 0, path) ? path : L"C:\\ProgramData");
    add(text, "\\licraft\\trials\\");
    if (library) FreeLibrary(library);
}

static void list_directory(const char *path, struct text *names) {
    char all[PATH_SIZE];
    wchar_t pattern[PATH_SIZE];
    WIN32_FIND_DATAW entry;
    snprintf(all, sizeof all, "%s/*", path);
    HANDLE directory = FindFirstFileW(wide(all, pattern), &entry);
    if (directory == INVALID_HANDLE_VALUE) return;
    do {
        add_wide(names, entry.cFileName);
        add_bytes(names, "", 1);
    } while (FindNextFileW(directory, &entry));
    FindClose(directory);
}

static int path_exists(const char *path) {
    wchar_t named[PATH_SIZE];
    return GetFileAttributesW(wide(path, named)) != INVALID_FILE_ATTRIBUTES;
}

/* Returns NULL if the file cannot be opened. */
static HANDLE open_file(const char *path, DWORD access, DWORD how) {
    wchar_t named[PATH_SIZE];
    HANDLE file = CreateFileW(wide(path, named), access,
                              FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE, NULL, how,
                              FILE_ATTRIBUTE_NORMAL, NULL);
    return file == INVALID_HANDLE_VALUE ? NULL : file;
}

static int read_to_end(HANDLE file, size_t limit, struct text *into) {
    char chunk[4096];
    DWORD size = 0;
    int good = 0;
    add(into, "");
    while (file && !into->failed &&
           (good = into->size < limit && ReadFile(file, chunk, sizeof chunk, &size, NULL)) && size)
        add_bytes(into, chunk, size);
    return good && !into->failed;
}

static int read_file(const char *path, struct text *into) {
    HANDLE file = open_file(path, GENERIC_READ, OPEN_EXISTING);
    int good = read_to_end(file, MAX_RESPONSE, into);
    if (file) CloseHandle(file);
    return good;
}

/* Any user can create files under ProgramData. */
static int is_trusted_file(const char *path) {
    (void)path;
    return 0;
}

/* Return whether an account is a direct member of the local Administrators group. Expanding a
   domain group could wait for the network. netapi32 is loaded at run time, like shell32. */
static int is_local_administrator(PSID account) {
    typedef DWORD(WINAPI * member_lister)(LPCWSTR, LPCWSTR, DWORD, PSID **, DWORD, DWORD *, DWORD *,
                                          DWORD_PTR *);
    typedef DWORD(WINAPI * buffer_freer)(void *);
    DWORD group[SECURITY_MAX_SID_SIZE / sizeof(DWORD)], size = sizeof group;
    wchar_t name[257], domain[257]; /* the group's name depends on the language of Windows */
    DWORD name_size = 257, domain_size = 257, count = 0, total = 0;
    SID_NAME_USE use;
    PSID *members = NULL;
    int is_member = 0;
    if (!CreateWellKnownSid(WinBuiltinAdministratorsSid, NULL, group, &size) ||
        !LookupAccountSidW(NULL, group, name, &name_size, domain, &domain_size, &use))
        return 0;
    HMODULE library = LoadLibraryExW(L"netapi32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    if (!library) return 0;
    member_lister list =
        (member_lister)(void (*)(void))GetProcAddress(library, "NetLocalGroupGetMembers");
    buffer_freer release =
        (buffer_freer)(void (*)(void))GetProcAddress(library, "NetApiBufferFree");
    if (list && release && !list(NULL, name, 0, &members, MAXDWORD, &count, &total, NULL))
        for (DWORD i = 0; members && i < count; i++) is_member |= EqualSid(account, members[i]);
    if (members) release(members);
    FreeLibrary(library);
    return is_member;
}

static int is_current_user(PSID account) {
    TOKEN_USER user[16]; /* the SID is stored after the first element */
    HANDLE token;
    DWORD size;
    if (!OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &token)) return 0;
    int is_known = GetTokenInformation(token, TokenUser, user, sizeof user, &size);
    CloseHandle(token);
    return is_known && EqualSid(account, user->User.Sid);
}

/* The same rule as in licraft/util/portable/ownership.py. */
static int has_trusted_owner(HANDLE file) {
    PSECURITY_DESCRIPTOR descriptor = NULL;
    PSID owner = NULL;
    char *sid = NULL;
    if (GetSecurityInfo(file, SE_FILE_OBJECT, OWNER_SECURITY_INFORMATION, &owner, NULL, NULL, NULL,
                        &descriptor))
        return 0;
    int is_trusted = owner && ConvertSidToStringSidA(owner, &sid) &&
                     (!strcmp(sid, ADMINISTRATORS_SID) || !strcmp(sid, SYSTEM_SID) ||
                      !strcmp(sid, TRUSTED_INSTALLER_SID) || is_current_user(owner) ||
                      is_local_administrator(owner));
    LocalFree(sid);
    LocalFree(descriptor);
    return is_trusted;
}

/* Open a file or a directory. Returns INVALID_HANDLE_VALUE if that fails. */
static HANDLE open_entry(const wchar_t *path, DWORD access, int follows_links) {
    return CreateFileW(
        path, access, FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE, NULL, OPEN_EXISTING,
        FILE_FLAG_BACKUP_SEMANTICS | (follows_links ? 0 : FILE_FLAG_OPEN_REPARSE_POINT), NULL);
}

static int is_untrusted_link(const wchar_t *path) {
    DWORD attributes = GetFileAttributesW(path);
    if (attributes == INVALID_FILE_ATTRIBUTES || !(attributes & FILE_ATTRIBUTE_REPARSE_POINT))
        return 0;
    HANDLE link = open_entry(path, READ_CONTROL, 0);
    if (link == INVALID_HANDLE_VALUE) return 1;
    int is_trusted = has_trusted_owner(link);
    CloseHandle(link);
    return !is_trusted;
}

/* Unless `why` is NULL, check the owner once the file is open, so that nobody can swap it. */
static enum read_result read_entry(const char *path, size_t limit, int follows_links,
                                   struct text *into, enum distrust *why) {
    wchar_t named[PATH_SIZE];
    BY_HANDLE_FILE_INFORMATION about;
    HANDLE file = open_entry(wide(path, named), GENERIC_READ, follows_links);
    if (file == INVALID_HANDLE_VALUE) {
        DWORD error = GetLastError();
        if (error == ERROR_FILE_NOT_FOUND || error == ERROR_PATH_NOT_FOUND) return NO_FILE;
        return error == ERROR_ACCESS_DENIED ? NO_ACCESS : READ_FAILED;
    }
    if (why && !has_trusted_owner(file)) {
        CloseHandle(file);
        return *why = UNTRUSTED_OWNER, NO_ACCESS;
    }
    enum read_result result = GetFileType(file) != FILE_TYPE_DISK                 ? NOT_REGULAR
                              : !GetFileInformationByHandle(file, &about)         ? READ_FAILED
                              : about.dwFileAttributes & FILE_ATTRIBUTE_DIRECTORY ? A_DIRECTORY
                              : about.nFileSizeHigh || about.nFileSizeLow > limit ? TOO_LARGE
                              : read_to_end(file, limit + 1, into)                ? WAS_READ
                                                                                  : READ_FAILED;
    CloseHandle(file);
    return result;
}

static enum read_result read_regular_file(const char *path, size_t limit, int follows_links,
                                          struct text *into) {
    return read_entry(path, limit, follows_links, into, NULL);
}

/* Any user can make the file, or one of the two directories above it, a link to some other file. */
static enum read_result read_machine_file(const char *path, size_t limit, struct text *into,
                                          enum distrust *why) {
    wchar_t named[PATH_SIZE], *slash = named;
    wide(path, named);
    for (int level = 0; level < 3 && slash; level++) {
        if (is_untrusted_link(named)) return *why = UNTRUSTED_LINK, NO_ACCESS;
        if ((slash = wcsrchr(named, L'\\'))) *slash = 0;
    }
    return read_entry(path, limit, 1, into, why);
}

static int replace_public_file(const char *path, const char *temporary, const char *text) {
    wchar_t old_name[PATH_SIZE], new_name[PATH_SIZE];
    HANDLE file = open_file(temporary, GENERIC_WRITE, CREATE_NEW);
    DWORD size = (DWORD)strlen(text), written = 0;
    if (!file) return 0;
    int good = WriteFile(file, text, size, &written, NULL) && written == size;
    wide(temporary, old_name), wide(path, new_name);
    good = CloseHandle(file) && good && MoveFileExW(old_name, new_name, MOVEFILE_REPLACE_EXISTING);
    if (!good) DeleteFileW(old_name);
    return good;
}

static int write_file(const char *path, const char *bytes, size_t size) {
    HANDLE file = open_file(path, GENERIC_WRITE, CREATE_ALWAYS);
    DWORD written = 0;
    int good = file && WriteFile(file, bytes, (DWORD)size, &written, NULL) && written == size &&
               FlushFileBuffers(file);
    return file && CloseHandle(file) && good;
}

static void create_empty_file(const char *path) {
    HANDLE file = open_file(path, GENERIC_WRITE, CREATE_NEW);
    if (file) CloseHandle(file);
}

static void make_directory(const char *path) {
    wchar_t named[PATH_SIZE];
    CreateDirectoryW(wide(path, named), NULL);
}

static int move_file(const char *from, const char *to) {
    wchar_t old_name[PATH_SIZE], new_name[PATH_SIZE];
    return MoveFileExW(wide(from, old_name), wide(to, new_name),
                       MOVEFILE_REPLACE_EXISTING | MOVEFILE_WRITE_THROUGH);
}

static void remove_file(const char *path) {
    wchar_t named[PATH_SIZE];
    DeleteFileW(wide(path, named));
}

static int file_identity(const char *path, uint64_t *place, uint64_t *came) {
    BY_HANDLE_FILE_INFORMATION about;
    HANDLE file = open_file(path, 0, OPEN_EXISTING);
    int good = file && GetFileInformationByHandle(file, &about);
    if (file) CloseHandle(file);
    if (!good) return 0;
    *place = (uint64_t)about.nFileIndexHigh << 32 | about.nFileIndexLow;
    *came = ticks_of(about.ftCreationTime) * 100;
    return 1;
}

/* Lock the first byte, for compatibility with Python's `msvcrt.locking`. */
static int lock_file(const char *path, enum lock_access mode, intptr_t *into) {
    HANDLE file = open_file(path, GENERIC_WRITE, OPEN_ALWAYS);
    if (!file && mode == MAY_BE_READ_ONLY) file = open_file(path, GENERIC_READ, OPEN_EXISTING);
    if (!file) return -1;
    if (LockFile(file, 0, 0, 1, 0)) return *into = (intptr_t)file, 1;
    int taken = GetLastError() == ERROR_LOCK_VIOLATION;
    CloseHandle(file);
    return taken ? 0 : -1;
}

static int write_locked_file(intptr_t file, const char *bytes, size_t size) {
    DWORD written = 0;
    SetFilePointer((HANDLE)file, 0, NULL, FILE_BEGIN);
    return WriteFile((HANDLE)file, bytes, (DWORD)size, &written, NULL) && written == size;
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

static void read_boot_session(char *into) {
    typedef LONG(WINAPI * system_query)(int, void *, ULONG, ULONG *);
    const int system_time_of_day_information = 3;
    HMODULE library = GetModuleHandleW(L"ntdll.dll");
    FARPROC found = library ? GetProcAddress(library, "NtQuerySystemInformation") : NULL;
    system_query query = (system_query)(void (*)(void))found;
    uint64_t times[6] = {0}; /* BootTime is the first, and BootTimeBias the fifth */
    *into = 0;
    if (!query || query(system_time_of_day_information, times, sizeof times, NULL)) return;
    ULONG counter = *(const volatile ULONG *)(uintptr_t)0x7FFE02C4; /* KUSER_SHARED_DATA.BootId */
    snprintf(into, BOOT_ID_SIZE, "%lu-%" PRIu64, (unsigned long)counter, times[0] - times[4]);
}
#else

/* ---- Linux and macOS: clock, locking, threads, user and host names ---- */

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

/* Return the nanoseconds since boot, including time spent suspended. */
static long long uptime_ns(void) {
    struct timespec now = {0, 0};
#if defined __linux__
    clock_gettime(CLOCK_BOOTTIME, &now);
#elif defined __APPLE__
    clock_gettime(CLOCK_MONOTONIC, &now);
#else
#error "unsupported system: add a monotonic clock that keeps running during suspend"
#endif
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Return seconds on a monotonic clock that keeps running during suspend. A process restored from a
   checkpoint may see the uptime go backward. The elapsed time is then unknown, so this clock jumps
   ahead far enough to expire every seat. */
static double clock_s(void) {
    static long long latest, ahead;
    while (1) {
        /* Read the uptime last, so that it is at least what any other thread has recorded. */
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

/* Return whether the machine has slept since the call `passed_s` ago, which has set `awake_s`. */
static int has_slept(double passed_s, double *awake_s) {
    struct timespec now = {0, 0};
    double before_s = *awake_s;
#if defined __linux__
    clock_gettime(CLOCK_MONOTONIC_RAW, &now);
#else
    clock_gettime(CLOCK_UPTIME_RAW, &now);
#endif
    *awake_s = (double)now.tv_sec + (double)now.tv_nsec / 1e9; /* this clock stops during sleep */
    return passed_s - (*awake_s - before_s) > 1;
}

typedef pthread_t thread_id;
typedef pthread_cond_t cond_var;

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

/* Reinitialize the lock in a forked child. A thread that held the lock in the parent does not exist
   in the child, so it would never release it. */
static void reset_lock_after_fork(void) {
    static long owner;
    long process = this_process(), found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
    while (found != process) {
        if (found == -process) { /* another thread is reinitializing it */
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
    reset_lock_after_fork();
    pthread_mutex_lock(&mutex);
}

/* Acquire the lock with a timeout, because a signal handler may have called `exit` on the thread
   that holds it. */
static int lock_within(double seconds) {
    double until = clock_s() + seconds;
    reset_lock_after_fork();
    while (pthread_mutex_trylock(&mutex)) {
        if (clock_s() > until) return 0;
        nap();
    }
    return 1;
}

static void unlock(void) {
    pthread_mutex_unlock(&mutex);
}

static int cond_create(cond_var *change) {
    pthread_condattr_t how;
    if (pthread_condattr_init(&how)) return 0;
#if !defined __APPLE__
    pthread_condattr_setclock(&how, CLOCK_MONOTONIC); /* the wall clock can be set back */
#endif
    int good = !pthread_cond_init(change, &how);
    pthread_condattr_destroy(&how);
    return good;
}

/* Wait on a condition variable for up to `seconds`. The caller holds the lock. */
static void cond_wait_for(cond_var *change, double seconds) {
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

static void cond_notify_all(cond_var *change) {
    pthread_cond_broadcast(change);
}

static void cond_dispose(cond_var *change) {
    pthread_cond_destroy(change);
}

static void *run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return NULL;
}

/* Start a thread. All signals except synchronous faults are blocked in it, so that the
   application's own threads handle them. A thread that runs application callbacks inherits its
   creator's signal mask instead. */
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

/* Join a thread that has finished its work, or detach one that has not. */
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

/* Suppresses SIGPIPE. TLS libraries write to broken connections, which would kill an application
   that does not handle the signal. */
struct sigpipe_guard {
    sigset_t before;
    int pending;
};

static int pipe_pending(void) {
    sigset_t pending;
    return !sigpending(&pending) && sigismember(&pending, SIGPIPE) == 1;
}

static void block_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    sigset_t pipe;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    sigpipe_guard->pending = pipe_pending();
    pthread_sigmask(SIG_BLOCK, &pipe, &sigpipe_guard->before);
}

static void restore_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    sigset_t pipe;
    int number;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    if (!sigpipe_guard->pending && pipe_pending()) sigwait(&pipe, &number);
    pthread_sigmask(SIG_SETMASK, &sigpipe_guard->before, NULL);
}

/* Get random bytes from the kernel. The system call is preferred because it needs no file
   descriptor. Linux has had it since 3.17, but glibc has wrapped it only since 2.25. */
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

/* Run `work` once per process. Only one such function is supported. */
static void once(void (*work)(void)) {
    static pthread_once_t done = PTHREAD_ONCE_INIT;
    pthread_once(&done, work);
}

/* Append the value of an environment variable. Returns 0 if it is unset or empty. */
static int add_variable(struct text *text, const char *name) {
    const char *value = getenv(name);
    return value && *value ? add(text, value), 1 : 0;
}

/* Append the current user's name or home directory. Returns 0 if the user is unknown. */
static int add_passwd_field(struct text *text, int home) {
    struct passwd entry, *found = NULL;
    char room[16384];
    if (getpwuid_r(getuid(), &entry, room, sizeof room, &found) || !found) return 0;
    return add(text, home ? found->pw_dir : found->pw_name), 1;
}

static void add_account(struct text *text) {
    if (!add_passwd_field(text, 0)) add_json(text, "#", (double)getuid());
}

static void add_host(struct text *text) {
    char name[256] = "";
    add(text, gethostname(name, sizeof name - 1) ? "" : name);
}

/* ---- Linux and macOS: files and clocks for offline seats and local licenses ---- */

#include <dirent.h>
#include <sys/file.h>
#include <sys/stat.h>
#if defined __APPLE__
#include <sys/sysctl.h>
#endif

#define SLASH "/"
#define PATH_SEPARATOR ":"

/* Append the user's directory that an XDG variable names, or its default below the home directory.
   macOS has one directory for all purposes. Returns 0 if the user has no home directory. */
static int add_user_directory(struct text *text, const char *variable, const char *usual) {
#if defined __APPLE__
    (void)variable, usual = "/Library/Application Support";
#else
    const char *value = getenv(variable); /* the XDG specification ignores a relative path */
    if (value && *value == '/') return add(text, value), 1;
#endif
    return add_variable(text, "HOME") || add_passwd_field(text, 1) ? add(text, usual), 1 : 0;
}

/* Append the path of `name` in the directory for this user's state, if there is one. */
static void add_state_path(struct text *text, const char *name) {
    if (add_user_directory(text, "XDG_STATE_HOME", "/.local/state"))
        add(text, "/licraft/"), add(text, name);
}

/* Append the user's or the machine's directory for license files, if there is one. */
static void add_license_directory(struct text *text, int is_machine_wide) {
#if defined __APPLE__
    if (is_machine_wide) add(text, "/Library/Application Support");
#else
    if (is_machine_wide) add(text, "/etc");
#endif
    if (is_machine_wide || add_user_directory(text, "XDG_CONFIG_HOME", "/.config"))
        add(text, "/licraft/licenses");
}

/* Append the start of the path of a machine-wide trial record, which no variable may redirect. */
static void add_machine_trial_prefix(struct text *text) {
#if defined __APPLE__
    add(text, "/Users/Shared/.licraft-trial-");
#else
    add(text, "/var/tmp/.licraft-trial-");
#endif
}

static int path_exists(const char *path) {
    return !access(path, F_OK);
}

/* Append the names of a directory's entries, each NUL-terminated. */
static void list_directory(const char *path, struct text *names) {
    DIR *directory = opendir(path);
    for (struct dirent *entry; directory && (entry = readdir(directory));)
        add_bytes(names, entry->d_name, strlen(entry->d_name) + 1);
    if (directory) closedir(directory);
}

/* Append the rest of an open file. Returns 0 if that fails, or if it has `limit` bytes or more. */
static int read_to_end(int file, size_t limit, struct text *into) {
    char chunk[4096];
    ssize_t size = -1;
    add(into, "");
    while (file >= 0 && into->size < limit && (size = read(file, chunk, sizeof chunk)) > 0 &&
           !into->failed)
        add_bytes(into, chunk, (size_t)size);
    return !size && !into->failed;
}

/* Append the contents of a file. Returns 0 if it is unreadable or too large. */
static int read_file(const char *path, struct text *into) {
    int file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    int good = read_to_end(file, MAX_RESPONSE, into);
    if (file >= 0) close(file);
    return good;
}

/* Return whether a file belongs to this user or to root. */
static int is_trusted_file(const char *path) {
    struct stat about;
    return !lstat(path, &about) && (about.st_uid == 0 || about.st_uid == geteuid());
}

/* Append the contents of a regular file of at most `limit` bytes. This never blocks on a FIFO. */
static enum read_result read_regular_file(const char *path, size_t limit, int follows_links,
                                          struct text *into) {
    struct stat about;
    int file =
        open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY | (follows_links ? 0 : O_NOFOLLOW));
    if (file < 0) return errno == ENOENT ? NO_FILE : errno == EACCES ? NO_ACCESS : READ_FAILED;
    enum read_result result = fstat(file, &about)                  ? READ_FAILED
                              : S_ISDIR(about.st_mode)             ? A_DIRECTORY
                              : !S_ISREG(about.st_mode)            ? NOT_REGULAR
                              : about.st_size > (off_t)limit       ? TOO_LARGE
                              : read_to_end(file, limit + 1, into) ? WAS_READ
                                                                   : READ_FAILED;
    close(file);
    return result;
}

/* Like `read_regular_file`, for a file in the machine's license directory. If another user may have
   planted it, this fails and sets `why`. Here, only root can write to that directory. */
static enum read_result read_machine_file(const char *path, size_t limit, struct text *into,
                                          enum distrust *why) {
    (void)why;
    return read_regular_file(path, limit, 1, into);
}

/* Replace a file that all users can read, by way of the new file `temporary`. There is no fsync,
   which would make checkouts slow. */
static int replace_public_file(const char *path, const char *temporary, const char *text) {
    int file = open(temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644);
    if (file < 0) return 0;
    fchmod(file, 0644); /* whatever the umask */
    int good = write(file, text, strlen(text)) == (ssize_t)strlen(text);
    good = !close(file) && good && !rename(temporary, path);
    if (!good) unlink(temporary);
    return good;
}

/* Write and fsync a file that only its owner can read. */
static int write_file(const char *path, const char *bytes, size_t size) {
    int file = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NONBLOCK, 0600);
    int good = file >= 0 && write(file, bytes, size) == (ssize_t)size && !fsync(file);
    return file >= 0 && !close(file) && good;
}

/* Create a file that only its owner can read, unless it exists. */
static void create_empty_file(const char *path) {
    int file = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (file >= 0) close(file);
}

static void make_directory(const char *path) {
    mkdir(path, 0700);
}

/* Rename a file, and sync its directory, so that a power failure cannot bring back seats that were
   returned. Some file systems cannot sync a directory, so that step may fail. */
static int move_file(const char *from, const char *to) {
    char parent[PATH_SIZE];
    const char *slash = strrchr(to, '/');
    if (rename(from, to)) return 0;
    snprintf(parent, sizeof parent, "%.*s.", slash ? (int)(slash + 1 - to) : 0, to);
    int directory = open(parent, O_RDONLY | O_CLOEXEC);
    if (directory >= 0) fsync(directory), close(directory);
    return 1;
}

static void remove_file(const char *path) {
    unlink(path);
}

/* Get a file's inode number (`place`) and its change time in nanoseconds (`came`), which
   distinguish it from a copy. Returns 0 if the file does not exist. */
static int file_identity(const char *path, uint64_t *place, uint64_t *came) {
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

/* Lock a file until `unlock_file` or process exit. Returns 1 on success, 0 if the file is already
   locked, or -1 if locking is not possible in this directory. */
static int lock_file(const char *path, enum lock_access mode, intptr_t *into) {
    /* NFS locks only a writable file. A FIFO in its place must not block. */
    int file = open(path, O_WRONLY | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0600);
    if (file < 0 && mode == MAY_BE_READ_ONLY) file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (file < 0) return -1;
    if (!flock(file, LOCK_EX | LOCK_NB)) return *into = file, 1;
    int taken = errno == EWOULDBLOCK || errno == EACCES || errno == EDEADLK;
    close(file);
    return taken ? 0 : -1;
}

/* Overwrite the start of a file that `lock_file` has opened. */
static int write_locked_file(intptr_t file, const char *bytes, size_t size) {
    return pwrite((int)file, bytes, size, 0) == (ssize_t)size;
}

static void unlock_file(intptr_t file) {
    flock((int)file, LOCK_UN); /* a child process may have inherited the descriptor */
    close((int)file);
}

static double wall_s(void) {
    struct timespec now = {0, 0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Return the monotonic clock that all processes on this machine share. */
static double uptime_s(void) {
    return (double)uptime_ns() / 1e9;
}

/* Read what identifies this boot where Linux's boot ID is missing, or "". See `read_boot_session`
   in licraft/util/portable/uptime.py. */
static void read_boot_session(char *into) {
#if defined __APPLE__
    size_t size = BOOT_ID_SIZE - 1;
    memset(into, 0, BOOT_ID_SIZE);
    if (sysctlbyname("kern.bootsessionuuid", into, &size, NULL, 0)) *into = 0;
#else
    const int get_seals = 1034; /* F_GET_SEALS, which fails for a file that is on a disk */
    char path[48], token[NONCE_SIZE];
    unsigned char bytes[NONCE_SIZE / 2];
    struct stat about;
    snprintf(path, sizeof path, "/dev/shm/licraft-boot-%lu", (unsigned long)geteuid());
    int file = open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_APPEND | O_NONBLOCK | O_CLOEXEC, 0600);
    int good = file >= 0 && fcntl(file, get_seals) >= 0 && !fstat(file, &about) &&
               about.st_uid == geteuid();
    if (good && !about.st_size && random_bytes(bytes, sizeof bytes)) {
        to_hex(bytes, sizeof bytes, token);
        good = write(file, token, NONCE_SIZE - 1) > 0;
    }
    good = good && pread(file, into, NONCE_SIZE - 1, 0) == NONCE_SIZE - 1;
    into[good ? NONCE_SIZE - 1 : 0] = 0;
    if (file >= 0) close(file);
#endif
}
#endif


/* ---- The client's data structures ---- */

/* A known server. It is kept while a pool lists it, the application configured it, or it has seats
   of this client. */
struct server {
    struct server *next;
    struct route *route;
    /* `place` is the priority order: servers listed by a pool, then configured ones. */
    int number, place;
    int given;
    int is_down, down_count; /* by its pool's list: whether it is down, and how many servers are */
    int uses_system_cas; /* they verified it last time, instead of the connection file's CA */
    int is_site; /* known to be a site's; other servers may then be those of its parent pool */
    /* How many servers of the pool's list have this URL. The URL is *direct* if that is exactly
       one. Any other URL may be a load balancer, where each request can reach another server. */
    int listed;
    int pool;         /* identifies the server's pool; 0 if not yet known */
    double version;   /* of that pool's server list */
    double failed_at; /* time of the last failure; 0 if the last request succeeded */
    double return_at; /* RETURN_S after the last failure; 0 if it has never failed */
    char name[NAME_SIZE], url[URL_SIZE];
};

#define UNLISTED 100000

/* The header with an access token. Replaced ones are kept, because requests may still use them. */
struct authorization {
    struct authorization *previous;
    char *line;
};

/* The content of a connection file. `servers` and `aliases` have normalized URLs, each followed by
   a comma. `aliases` may be NULL. */
struct pool_connection {
    char *pool, *servers, *aliases, *token, *ca;
    int is_admin;
};

static void free_pool_connection(struct pool_connection *connection) {
    free(connection->pool), free(connection->servers), free(connection->aliases);
    free(connection->token), free(connection->ca);
    memset(connection, 0, sizeof *connection);
}

/* A locked file with the tokens of seats. See checkout_records.c. */
struct record {
    char *path; /* NULL if there is no file */
    intptr_t file;
    size_t size;
};

/* The servers that share an access token: those of the settings, or of one connection file. Neither
   that token nor a seat's token is ever sent to the servers of another route. */
struct route {
    struct server *servers, *preferred;
    int pools;
    struct authorization *authorization; /* NULL without an access token */
    char *withheld_token; /* a given token, until the pool has recognized its fingerprint */
    double reload_at;     /* the earliest time to look for new addresses in the connection file */
    double skip_until;    /* until then, a request that can use a trial does not ask this pool */
    double slowest_s;                    /* duration of the slowest recent heartbeat */
    struct record record;
    double ca_check_due_s;    /* on the wall clock */
    licraft_error ca_warning; /* its text is empty unless the CA certificate expires soon */
    int ca_warning_pending;   /* the application has not yet fetched the event */
    char ca_copy[PATH_SIZE];  /* a file with `ca_pem`, if libcurl needs one; see curl_ca.c */
    FILE *ca_stream;          /* keeps that file alive if it is anonymous */
    /* The remaining members do not change after the client starts. */
    struct route *next;
    int is_scheme_omitted;  /* a server for which HTTP is only implied may expect HTTPS */
    int secure;             /* servers that are learned must use HTTPS */
    char file[SOURCE_SIZE]; /* the connection file's path for messages, or empty */
    char *path;             /* the connection file, or NULL */
    int is_file_shared;     /* whether it was found in the machine's directory */
    int uses_file_token, uses_file_servers; /* whether no setting has replaced them */
    struct pool_connection *origin;         /* the file as it was at the start, or NULL */
    char *ca_pem;           /* the file's CA certificates; NULL if it has none, or with `ca_file` */
    char *list_path;        /* the saved server list, or NULL */
};

/* The route that has last granted a feature. */
struct pool_choice {
    struct pool_choice *next;
    struct route *route;
    char feature[FEATURE_SIZE];
};

/* A background request that outlives the application's call, such as a checkin to retry. */
struct cleanup {
    struct cleanup *next;
    struct server *server;
    /* NULL for a checkin, and CHECKIN_PATH for a request to end duplicates. Otherwise, the path of
       a checkout whose response was lost: repeat it, and check in any seats that it granted. */
    const char *again;
    double due_at, until, timeout_s;
    char *body;
};

/* An activation's file that could not be written. See licraft/client/local/seat_store.py. */
struct unsaved_file {
    struct unsaved_file *next;
    char id[ID_SIZE], mark[48]; /* `mark` is the fingerprint of the file that it replaces */
    char *text;
};

/* A recorded seat whose checkin no server has confirmed. See checkout_records.c. */
struct returned_seat {
    struct returned_seat *next;
    struct route *route;
    char *entry; /* its JSON object in a record */
    char *path;  /* its unlocked record; NULL while it is still in the route's record */
    double expires_at, exchange_s;
    char token[TOKEN_SIZE];
};

/* LAPSED means that the seat expired and is being reacquired. A seat never returns to HELD. */
enum seat_state { HELD, LAPSED, LOST, RETURNED };

/* What a seat has cost. `feature` is empty unless the seat was paid with units of another one. */
struct payment {
    char feature[FEATURE_SIZE];
    int32_t units;
};

/* What licenses a seat that has no server. */
enum model { OFFLINE, NODE_LOCKED, TRIAL };

static const char *const model_names[] = {"offline", "node-locked", "trial"};

/* One checkout, a share of this machine's offline seats, or a use of a local license. */
struct seat {
    struct client *client;
    struct claim *claim;  /* NULL before the application gets the seat, and after checkin */
    struct seat *next;    /* next in the client's list of seats that need heartbeats */
    struct seat *sibling; /* next seat of the same claim */
    struct server *home;  /* the server that holds the checkout; NULL if there is none */
    enum model model;     /* if `home` is NULL */
    int is_activation;    /* an offline seat from an activation key */
    enum seat_state state;
    const char *lapse; /* why the seat expired */
    long count;
    double sent_at, ttl, heartbeat;
    double due_at; /* when the next heartbeat is due */
    int failures, pending, busy, asked, waits;
    double confirm; /* the `down_index` to confirm (negative during a recovery), or 0 */
    /* Nonzero until a seat that was granted after a wait is first renewed. Only before this time is
       it certain that the seat has not expired. */
    double confirm_by;
    double idle_after; /* 0 if the pool does not reclaim idle seats */
    double last_s;     /* how long before a seat without a server ends to warn the application */
    intptr_t *locks;   /* `count` lock files that keep other processes from using an offline seat */
    int is_recorded;   /* its token is in the client's checkout record */
    int has_time_limit;
    int license_days;
    char last_day[16]; /* `expires` as applications see it, which includes installed renewals */
    char *options;     /* JSON, or NULL */
    char *ask;         /* the message of the latest release request, or NULL */
    int ask_unreported;
    char ask_id[ID_SIZE];
    char id[ID_SIZE], pool_key[KEY_SIZE], feature[FEATURE_SIZE], token[TOKEN_SIZE];
    char server[NAME_SIZE], version[FEATURE_SIZE], expires[16], until[32];
    char shortened[SHORTENED_SIZE]; /* why an offline seat ends earlier than requested */
    licraft_error renewal_problem;  /* why an activation's renewals are failing */
    struct payment paid;
    /* The remaining members are used only with a vendor key. */
    double max_ttl;       /* the license code's limit for `ttl`; 0 for none */
    double max_offline_s; /* the license code's limit for offline checkouts */
    int grace_days;       /* how long the seat may be kept after `expires` */
    int is_signed;        /* the pool signed the response that granted the seat */
    double new_proof_at;  /* the earliest time to ask for a new proof */
    /* If nonzero, the seat continues under a checkout that the pool did not sign, which other
       clients may hold too. It ends at this time, unless it gets a new proof. */
    double unsigned_until;
    /* These identify the license code and, for a product, the code of its units. */
    char code_signature[SIGNATURE_SIZE], units_code_signature[SIGNATURE_SIZE];
    char renewal_signatures[2 * SIGNATURE_SIZE]; /* the same for their renewals */
    char request_id[REQUEST_ID_SIZE];
    /* A request for a new proof that got no response, and may have replaced the checkout. */
    char pending_id[NONCE_SIZE], pending_nonce[PROOF_NONCE_SIZE];
    /* When a local license ends, and when its code's grace period ends on the wall clock. */
    double ends_at, grace_ends_s;
    char trial_name[33]; /* the name of a trial's record */
};

#define MAX_EVENTS 8

/* The object behind a `licraft_seat` handle: first a pending request, then one seat per feature. */
struct claim {
    struct client *client;
    struct claim *next, *next_named;
    uintptr_t handle;
    uint64_t tag;
    struct seat *seats;
    struct seat *local_seats; /* found for some features, while the others are still requested */
    int is_first_local;       /* `local_seats` has the first feature */
    int plain;                /* created by licraft_checkout; its only event triggers `on_lost` */
    int asking;               /* a background job is requesting seats */
    const void *maintainer;   /* the latest request that got offline seats; its job renews them */
    licraft_error why;        /* a nonzero code means that the claim has ended permanently */
    int latest, place;
    double idle_since; /* 0 while in use */
    int events, kinds[MAX_EVENTS];
    /* Sequence numbers that order events across the client's claims. */
    unsigned long long numbers[MAX_EVENTS];
    char *version, *required;   /* the requested version and options (see options.c), or NULL */
    char feature[FEATURE_SIZE]; /* the first requested feature */
    char *other_features;       /* the rest, or the alternatives, as a JSON array; or NULL */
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
    PROXY,
    LICENSE, /* the only one that may change after the client starts, under the lock */
    SETTINGS
};

static const char *const setting_names[SETTINGS] = {
    "servers", "token",   "ca_file", "vendor_key", "grace", "app",    "user",
    "host",    "project", "display", "client_id",  "proxy", "license"};

struct client {
    struct client *next;
    uintptr_t handle;
    cond_var changed;
    struct thread heartbeats, callbacks; /* threads that send heartbeats and call `on_lost` */
    struct job *jobs;
    int references; /* number of threads using this struct */
    enum { FRESH, STARTING, STARTED } stage;
    int closing, closed;
    double closing_at;
    void *idle[MAX_IDLE_TRANSPORTS]; /* pool of unused transports and their connections */
    int idle_count, sessions;
    struct pool_choice *choices;
    struct claim *claims; /* newest first */
    struct seat *seats;
    struct cleanup *cleanups;
    double confirms_until; /* checkouts wait for the cleanups until then */
    struct returned_seat *returned;
    struct unsaved_file *unsaved;
    unsigned long long events;
    int woken;
    int in_callback; /* `callback_thread` is running `on_lost` for `callback_seat` */
    thread_id callback_thread;
    licraft_seat *callback_seat;
    double back_at;             /* when heartbeat processing should next run, unless suspended */
    double away_until, away_s;  /* end and duration of the last suspension */
    double checked_at, awake_s; /* the clock readings of the last check for a sleep */
    double woke_at;             /* the end of the machine's last sleep */
    unsigned long long random_state;
    char skipped_codes[PROOF_NONCE_SIZE]; /* the end of each proof nonce; it only grows */
    licraft_error failure; /* a settings error, which makes every request fail */
    /* The remaining members do not change after the client starts. */
    char *given[SETTINGS];
    struct route *routes; /* at least one, which has no servers if none are configured */
    char file_problems[REASONS_SIZE]; /* why connection files cannot be used */
    licraft_error unreachable; /* if set, why no pool can be used */
    char id[NONCE_SIZE];
    char *about, *booking, *directory;
    int booking_is_inferred; /* it may not exist, so this machine's offline seats come first */
    char proxy[URL_SIZE];      /* `http://host:port`, or empty */
    char *proxy_authorization; /* a header line, or NULL */
    char *ca_pem;              /* the contents of `ca_file`, for Schannel */
    double grace_s;
    int plain;      /* created by licraft_open */
    int is_service; /* a temporary client for a request to an activation service */
    int by_hand, proves, keys;
    unsigned char vendor_keys[32 * MAX_KEYS];
    char fingerprints[17 * MAX_KEYS + 1];
    struct refusal *refusals;
    size_t refusal_count;
    void (*on_lost)(licraft_seat *, const licraft_error *, void *);
    void *context;
};

/* Return the ID sent to servers: the shared `client_id` setting if present, else the random ID. */
static const char *effective_client_id(const struct client *client) {
    const char *chosen = client->given[CLIENT_ID];
    return chosen && *chosen ? chosen : client->id;
}

static int has_several_routes(const struct client *client) {
    return client->routes->next != NULL;
}

static double min_of(double one, double other) {
    return one < other ? one : other;
}

static double max_of(double one, double other) {
    return one > other ? one : other;
}

static double clamp(double low, double value, double high) {
    return max_of(low, min_of(value, high));
}

/* Return a random number from 0 to 1, for jitter between clients that started together. */
static double random_fraction(struct client *client) {
    client->random_state = client->random_state * 6364136223846793005ULL + 1442695040888963407ULL;
    return (double)(client->random_state >> 11) / 9007199254740992.0;
}

/* Convert a `wait_ms` argument to seconds. A negative value means no limit. */
static double timeout_seconds(int64_t wait_ms) {
    return wait_ms < 0 ? 1e9 : min_of((double)wait_ms / 1000, 1e9);
}

/* A machine may need a minute for its network after it wakes. That includes a try at its end. */
#define RECONNECT_S 62.0

static void detect_sleep(struct client *client) {
    double now = clock_s();
    if (has_slept(now - client->checked_at, &client->awake_s)) client->woke_at = now;
    client->checked_at = now;
}

/* Return whether the machine has slept since `renewed_at`, and woke within a minute. The caller
   holds the lock. */
static int is_reconnecting(struct client *client, double renewed_at) {
    detect_sleep(client);
    return client->woke_at > renewed_at && clock_s() < client->woke_at + RECONNECT_S;
}

/* Record that the process is running and when it should next run, to detect suspensions. The caller
   holds the lock. */
static void record_activity(struct client *client, double back_in_s) {
    double now = clock_s();
    if (now > client->back_at + 1) client->away_until = now, client->away_s = now - client->back_at;
    client->back_at = now + back_in_s;
    detect_sleep(client);
}

/* Return whether the process was suspended (the machine slept, or the process was stopped) when a
   seat was due for renewal. The calling thread may be the first to wake up. */
static int was_suspended(const struct seat *seat) {
    const struct client *client = seat->client;
    return clock_s() > client->back_at + max_of(1, seat->heartbeat) ||
           (client->away_until > seat->sent_at && client->away_s > seat->heartbeat);
}


/* ---- Dates, in UTC and the Gregorian calendar ---- */

static long days_since_1970(int year, int month, int day) {
    year -= month < 3;
    return 365L * year + year / 4 - year / 100 + year / 400 +
           (153 * (month + (month < 3 ? 9 : -3)) + 2) / 5 + day - 719469;
}

static long current_day(void) {
    return (long)(time(NULL) / 86400);
}

/* Convert a date such as `2027-12-31` to days since 1970. Returns -1 if it is malformed. */
static long parse_date(const char *date) {
    int year, month, day;
    if (sscanf(date, "%4d-%2d-%2d", &year, &month, &day) != 3) return -1;
    return days_since_1970(year, month, day);
}

/* Format a Unix timestamp like `2026-12-30T12:00:00Z`. `into` must hold 32 bytes. */
static const char *format_iso_time(double seconds, char *into) {
    long long all = (long long)clamp(0, seconds, DAY_S * (double)days_since_1970(9999, 12, 31));
    long day = (long)(all / 86400);
    int year = 1970 + (int)(day / 366), month = 1, rest = (int)(all % 86400);
    long begins = days_since_1970(year, 1, 1);
    for (;;) {
        long next = days_since_1970(year + month / 12, month % 12 + 1, 1);
        if (next > day) break;
        begins = next, year += month / 12, month = month % 12 + 1;
    }
    snprintf(into, 32, "%04d-%02d-%02dT%02d:%02d:%02dZ", year % 10000, month % 100,
             (int)((day - begins + 1) % 100), rest / 3600, rest / 60 % 60, rest % 60);
    return into;
}

/* Format the day of a Unix timestamp like `2026-12-30`. `into` must hold 32 bytes. */
static const char *format_date(double seconds, char *into) {
    format_iso_time(seconds, into);
    into[10] = 0;
    return into;
}


/* ---- License options that a request requires, kept as a JSON array of `NAME=VALUE` ---- */

#define MAX_REQUIRED_OPTIONS 8
#define MAX_OPTION_CHARS 321
#define OPTION_SIZE (4 * MAX_OPTION_CHARS + 1)

/* Convert lines of `NAME=VALUE` to a JSON array, which the caller frees. It is NULL if there are no
   options. Returns a result code and sets `error`. */
static int parse_required_options(const char *lines, char **into, licraft_error *error) {
    struct text list = {0};
    char option[OPTION_SIZE];
    int count = 0, code = LICRAFT_OK;
    for (const char *at = lines ? lines : ""; !code && *(at += strspn(at, "\r\n"));) {
        size_t length = strcspn(at, "\r\n"), characters = 0;
        for (size_t i = 0; i < length; i++) characters += (at[i] & 0xc0) != 0x80;
        snprintf(option, sizeof option, "%.*s", (int)min_of((double)length, OPTION_SIZE - 1), at);
        at += length;
        if (characters > MAX_OPTION_CHARS || length >= OPTION_SIZE)
            code = set_error(error, LICRAFT_INVALID, "options: %.40s... is too long", option);
        else if (*option == '=' || !strchr(option, '='))
            code = set_error(error, LICRAFT_INVALID, "options: expected NAME=VALUE, found %.128s",
                             option);
        else if (count == MAX_REQUIRED_OPTIONS)
            code = set_error(error, LICRAFT_INVALID, "options: at most %d can be required",
                             MAX_REQUIRED_OPTIONS);
        else add_json(&list, count++ ? ",?" : "[?", option);
    }
    if (count) add(&list, "]");
    if (list.failed) code = set_error(error, LICRAFT_FAILED, "no memory for a request");
    if (code) free(list.data);
    *into = code ? NULL : list.data;
    return code;
}

/* Return whether the JSON object `options` has everything in `required`. If not, `missing` holds
   the first missing option; it must have OPTION_SIZE bytes. */
static int has_options(const char *options, const char *required, char *missing) {
    char found[OPTION_SIZE];
    for (const char *one = json_first(required); one; one = json_next(one)) {
        char *equals = json_string(one, missing, OPTION_SIZE) ? strchr(missing, '=') : NULL;
        if (!equals) return 0;
        *equals = 0;
        const char *value = json_member(options, missing);
        *equals = '=';
        if (!json_string(value, found, sizeof found) || strcmp(found, equals + 1)) return 0;
    }
    return 1;
}


/* ---- Application versions, ordered as in licraft/core/product_version.py ---- */

/* One component of a version. `rank` is -1 for a pre-release tag, 0 for the end of the version, 1
   for a post-release tag and 2 for a number. Components of rank 1 are comparable only if they have
   the same `kind`, and unknown words are never comparable. */
struct version_part {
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

/* Return the index of a word in a NULL-terminated list, or -1. */
static int index_of_word(const char *const *words, const char *text, size_t length) {
    for (int i = 0; words[i]; i++)
        if (strlen(words[i]) == length && !strncmp(words[i], text, length)) return i;
    return -1;
}

/* Normalize a version in place. Returns a pointer to its first component. */
static const char *normalize_version(char *text) {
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
    return index_of_word(prefixes, text, length) >= 0 && is_digit(*number) ? number : text;
}

static const char *next_part(const char *at) {
    while (*at && !is_digit(*at) && !is_letter(*at)) at++;
    return at;
}

/* Parse one component, and advance `at` past it. */
static struct version_part read_part(const char **at, int is_first) {
    static const char *const before[] = {"dev", "alpha", "beta", "pre", "preview", "rc", NULL};
    static const char *const behind[] = {"sp", "update", "u",   "patch", "p",  "hotfix",
                                         "hf", "fix",    "rev", "build", "cu", NULL};
    const char *text = next_part(*at), *end = text;
    while (is_digit(*text) ? is_digit(*end) : is_letter(*end)) end++;
    struct version_part part = {1, UNKNOWN_WORD, text, (size_t)(end - text)};
    int early = index_of_word(before, text, part.length),
        late = index_of_word(behind, text, part.length);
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
            LETTER; /* `2025b` is a release, but only the vendor knows whether `1.0b2` is a beta */
    }
    return part;
}

/* Return whether a license for one version covers another. 2026 covers 2025.4 and 2026 SP1. */
static int version_covers(const char *licensed, const char *asked) {
    char texts[2][FEATURE_SIZE];
    if (!*licensed || !asked) return 1;
    if (strlen(licensed) >= FEATURE_SIZE || strlen(asked) >= FEATURE_SIZE) return 0;
    licensed = normalize_version(strcpy(texts[0], licensed));
    asked = normalize_version(strcpy(texts[1], asked));
    for (int is_first = 1;; is_first = 0) {
        struct version_part bound = read_part(&licensed, is_first),
                            part = read_part(&asked, is_first);
        if (!bound.rank) return 1;
        int alike = part.rank == bound.rank && part.kind == bound.kind;
        int order = part.length != bound.length ? (part.length < bound.length ? -1 : 1)
                                                : memcmp(part.text, bound.text, part.length);
        if (alike && !order) continue;
        if (part.kind == UNKNOWN_WORD || bound.kind == UNKNOWN_WORD) return 0;
        return alike ? order < 0 : (part.rank < 1 || bound.rank < 1) && part.rank < bound.rank;
    }
}


/* ---- Durations in license options, parsed as in licraft/util/value_parsing.py ---- */

#define DIGITS "0123456789"
#define BLANKS " \t\r\n\v\f"
#define MAX_DURATION_CHARS 100

/* Return the length of a number such as `12` or `1.5` at `at`, or 0 if there is none. */
static size_t decimal_length(const char *at) {
    size_t whole = strspn(at, DIGITS);
    size_t fraction = whole && at[whole] == '.' ? strspn(at + whole + 1, DIGITS) : 0;
    return whole + (fraction ? fraction + 1 : 0);
}

/* Return the seconds in a unit, or 0 if it is unknown. */
static double unit_seconds(const char *name, size_t length) {
    static const struct {
        const char *names[6];
        double seconds;
    } units[] = {{{"ms", "millisecond", "milliseconds"}, 0.001},
                 {{"s", "sec", "secs", "second", "seconds"}, 1},
                 {{"m", "min", "mins", "minute", "minutes"}, 60},
                 {{"h", "hr", "hrs", "hour", "hours"}, 3600},
                 {{"d", "day", "days"}, DAY_S},
                 {{"w", "week", "weeks"}, 7 * DAY_S}};
    for (size_t i = 0; i < sizeof units / sizeof *units; i++)
        if (index_of_word(units[i].names, name, length) >= 0) return units[i].seconds;
    return 0;
}

/* Parse a number of seconds without a unit, such as `90`, `1e3` or `inf`. Returns -1 otherwise. */
static double parse_plain_seconds(const char *text) {
    static const char *const endless[] = {"inf", "infinity", NULL};
    char lower[MAX_DURATION_CHARS + 1];
    to_lower(strcpy(lower, text + (*text == '+')));
    size_t length = decimal_length(lower);
    if (length && lower[length] == 'e') {
        size_t sign = lower[length + 1] == '+' || lower[length + 1] == '-';
        size_t digits = strspn(lower + length + 1 + sign, DIGITS);
        if (digits) length += 1 + sign + digits;
    }
    int is_endless = index_of_word(endless, lower, strcspn(lower, BLANKS)) >= 0;
    if (is_endless) length = strcspn(lower, BLANKS);
    if (!length || lower[length + strspn(lower + length, BLANKS)]) return -1;
    return is_endless ? 1e18 : json_number(lower, 0);
}

/* Parse a duration such as `90`, `1h30m` or `2 weeks` into seconds. Returns 0 if it is malformed.
 */
static double parse_duration(const char *text) {
    if (strlen(text) > MAX_DURATION_CHARS) return 0;
    double total = parse_plain_seconds(text += strspn(text, BLANKS)), previous = 1e18;
    if (total >= 0) return total;
    for (total = 0; *text; text += strspn(text, BLANKS)) {
        size_t digits = decimal_length(text);
        const char *name = text + digits + strspn(text + digits, BLANKS);
        size_t letters = strspn(name, "abcdefghijklmnopqrstuvwxyz");
        double unit = unit_seconds(name, letters);
        if (!digits || unit <= 0 || unit >= previous) return 0; /* each unit once, largest first */
        total += json_number(text, 0) * unit;
        previous = unit, text = name + letters;
    }
    return total;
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


/* ---- The server list ---- */

/* Normalize a URL to `http://host:port`, optionally followed by a reverse proxy's path prefix.
   Returns 0 if it is invalid. The client contacts only URLs that pass this check. */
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

static struct server *add_server(struct route *route, const char *url) {
    struct server **at = &route->servers;
    int number = 0;
    for (; *at && (*at)->number == number; at = &(*at)->next, number++)
        if (!strcmp((*at)->url, url)) return *at;
    for (struct server *other = *at; other; other = other->next)
        if (!strcmp(other->url, url)) return other;
    struct server *server = number < MAX_SERVERS ? calloc(1, sizeof *server) : NULL;
    if (!server) return NULL;
    strcpy(server->url, url);
    server->route = route, server->number = number;
    server->place = UNLISTED;
    server->next = *at;
    return *at = server;
}

/* Free servers that are no longer listed or used, because pools in containers change addresses
   often. Call this only when no session is open, since a session may refer to a server. */
static void forget_servers(struct client *client, struct route *route) {
    for (struct server **at = &route->servers, *server; (server = *at);) {
        int used = server->place != UNLISTED || server->given || server == route->preferred;
        for (struct seat *seat = client->seats; seat && !used; seat = seat->next)
            used = seat->home == server;
        for (struct cleanup *cleanup = client->cleanups; cleanup && !used; cleanup = cleanup->next)
            used = cleanup->server == server;
        if (used) {
            at = &server->next;
            continue;
        }
        *at = server->next;
        free(server);
    }
}

/* Clear a pool's server list, before adding the new list received from `from`. */
static void clear_server_list(struct route *route, int pool, const struct server *from) {
    for (struct server *server = route->servers; server; server = server->next) {
        if (server->pool != pool) continue;
        server->place = server->given ? UNLISTED / 2 + server->number : UNLISTED;
        server->pool = from->pool;
        server->version = from->version;
        server->is_down = server->listed = 0;
        *server->name = 0;
    }
}

/* Update a pool's server list from a response, if that list is newer. An application may configure
   several pools, and one pool's list does not affect the others. Returns whether it was newer. */
static int learn_servers(struct server *from, const char *list) {
    struct route *route = from->route;
    double version = json_number(json_member(list, "version"), 0);
    const char *entry = json_first(json_member(list, "list"));
    char url[URL_SIZE], text[URL_SIZE];
    int place = 0, down_count = 0;
    if (!entry || version <= from->version || version > 1e15) return 0;
    if (!from->pool) from->pool = ++route->pools;
    from->version = version;
    clear_server_list(route, from->pool, from);
    for (; entry && place < MAX_LISTED; entry = json_next(entry)) {
        int is_down = json_equals(json_member(entry, "state"), "down");
        down_count += is_down;
        /* If the pool was configured with HTTPS, never send the access token unencrypted. */
        if (!json_string(json_member(entry, "url"), text, sizeof text) ||
            !server_url(text, strlen(text), url) || (route->secure && strncmp(url, "https", 5)))
            continue;
        struct server *server = add_server(route, url);
        if (!server) continue;
        /* Two servers that list the same third server belong to the same pool. */
        if (server->pool && server->pool != from->pool)
            clear_server_list(route, server->pool, from);
        if (server->listed++) { /* a shared URL has no single server's name or state */
            server->is_down = *server->name = 0;
            continue;
        }
        server->place = MAX_LISTED * from->pool + place++;
        server->pool = from->pool;
        server->version = version;
        server->is_down = is_down;
        json_string(json_member(entry, "name"), server->name, sizeof server->name);
    }
    for (struct server *server = route->servers; server; server = server->next) {
        if (server->pool == from->pool) server->down_count = down_count;
        /* Forget the servers of a saved list that have left the pool. */
        if (!server->given && !server->pool) server->place = UNLISTED;
    }
    return 1;
}

/* The caller holds the lock. */
static void record_failure(struct server *server) {
    server->failed_at = clock_s();
    server->return_at = server->failed_at + RETURN_S;
}

/* Mark all servers in the pool of `from` as a site's if one is. The caller holds the lock. */
static void spread_site_mark(struct server *from) {
    const struct route *route = from->route;
    if (!from->pool) return;
    for (struct server *server = route->servers; server; server = server->next)
        if (server->pool == from->pool) from->is_site |= server->is_site;
    for (struct server *server = route->servers; server; server = server->next)
        if (server->pool == from->pool) server->is_site = from->is_site;
}

/* Return whether a configured server may be in another pool than `own`. */
static int may_list_other_pool(const struct server *own) {
    const struct route *route = own->route;
    int given = 0, others = 0;
    lock();
    for (const struct server *server = route->servers; server; server = server->next) {
        given += server->given;
        others += server->given && server != own && !(own->is_site && server->is_site) &&
                  (!own->pool || server->pool != own->pool);
    }
    unlock();
    return given > 1 && others;
}

static int may_be_balancer(const struct server *server) {
    lock();
    int listed = server->listed;
    unlock();
    return listed != 1;
}

static int is_only_url(const struct server *own) {
    int others = 0;
    lock();
    for (const struct server *server = own->route->servers; server; server = server->next)
        others += server != own && server->place != UNLISTED;
    unlock();
    return !others;
}

static int is_https(const char *url) {
    return !strncmp(url, "https", 5);
}

#define CA_ADVICE "set LICRAFT_CA, or the application's ca_file, to the pool's ca.crt"
#define NEW_FILE_ADVICE "get a new copy from your license administrator"
#define EXPIRED_CERTIFICATE "the server's certificate or this application's ca.crt has expired"

/* One HTTP request. transport.c passes it to one of the transports below. */
struct request {
    const struct client *client;
    struct server *server;
    const char *authorization; /* a header line, or NULL */
    void *call; /* the transport's state; NULL if the request could not be started */
    const char *header; /* an additional header line, or NULL */
    int uses_sockets, done;
    long status; /* 0 until the whole response has arrived */
    struct text response;
    int wants_certificate;
    struct text certificate; /* the server's DER certificate, if requested and available */
    char failure[ERROR_SIZE];
};


/* ---- Files in the user's state directory ---- */

static void make_parent_directories(char *path) {
    for (char *at = path; (at = strchr(at + 1, *SLASH)); *at = *SLASH) {
        *at = 0;
        make_directory(path);
    }
}

/* Return whether no other user can have written a file. On Windows, the profile's permissions
   ensure that. */
static int is_own_state_file(const char *path) {
#if defined _WIN32
    return path_exists(path);
#else
    struct stat about;
    return *path == '/' && !lstat(path, &about) && about.st_uid == geteuid() &&
           !(about.st_mode & 022);
#endif
}

static int replace_state_file(const char *path, const char *text) {
    char temporary[PATH_SIZE];
    uint32_t unique;
    if (!random_bytes((unsigned char *)&unique, sizeof unique) ||
        snprintf(temporary, PATH_SIZE, "%s.%08" PRIx32, path, unique) >= PATH_SIZE)
        return 0;
    make_parent_directories(temporary);
    return replace_public_file(path, temporary, text);
}


/* ---- The saved server list of a connection file ----
   With it, later programs find a pool that has grown, even while the file's servers are down. The
   Python client shares these files. Failures here never affect a checkout. */

#define MAX_SAVED_LIST_BYTES (64 * 1024)

static void add_given_urls(struct text *text, const struct route *route) {
    for (const struct server *server = route->servers; server; server = server->next)
        if (server->given) add(text, text->size ? "," : ""), add(text, server->url);
}

/* The access token goes to these servers, so another user's list is ignored. */
static int read_saved_list(const struct route *route, struct text *into) {
    return is_own_state_file(route->list_path) &&
           read_regular_file(route->list_path, MAX_SAVED_LIST_BYTES, 0, into) == WAS_READ;
}

/* Add the servers that earlier programs have learned. `token` is the one in the connection file. */
static void load_server_list(struct route *route, const char *token) {
    struct text key = {0}, path = {0}, saved = {0};
    char name[20], url[URL_SIZE];
    add_given_urls(&key, route);
    size_t length = key.size;
    add(&key, " "), add(&key, token);
    if (key.failed) return;
    snprintf(name, sizeof name, "servers" SLASH "%08" PRIx32, crc32_of(key.data, key.size));
    add_state_path(&path, name);
    if ((route->list_path = path.data) && read_saved_list(route, &saved) &&
        strcspn(saved.data, "\n") == length && !memcmp(saved.data, key.data, length)) {
        const char *at = saved.data + length;
        for (int i = 0; i < MAX_LISTED && *(at += strspn(at, "\n")); i++, at += length) {
            length = strcspn(at, "\n");
            if (!at[length]) break; /* the line is incomplete */
            if (!server_url(at, length, url) || (route->secure && !is_https(url))) continue;
            struct server *server = add_server(route, url);
            if (server) server->place = UNLISTED / 2 + server->number;
        }
    }
    free(key.data);
    free(saved.data);
}

/* Save the servers that the pool has listed, if they have changed. The caller holds the lock. */
static void save_server_list(const struct route *route) {
    struct text text = {0}, saved = {0};
    if (!route->list_path) return;
    add_given_urls(&text, route), add(&text, "\n");
    size_t heading = text.size;
    for (int place = MAX_LISTED; place < MAX_LISTED * (route->pools + 1); place++)
        for (const struct server *server = route->servers; server; server = server->next)
            if (server->place == place && !server->given) add(&text, server->url), add(&text, "\n");
    if (text.data &&
        (read_saved_list(route, &saved) ? strcmp(saved.data, text.data) : text.size > heading))
        replace_state_file(route->list_path, text.data);
    free(text.data);
    free(saved.data);
}


/* ---- The HTTP proxy that `proxy` or LICRAFT_PROXY names ----
   Requests for http:// URLs go to the proxy in absolute form. For https:// URLs, the proxy opens a
   tunnel (CONNECT), and TLS runs between the client and the server. */

static void add_percent_decoded(struct text *text, const char *from, const char *end) {
    for (; from < end; from++) {
        char byte = *from;
        if (byte == '%' && strspn(from + 1, "0123456789abcdefABCDEF") >= 2) {
            char digits[] = {from[1], from[2], 0};
            byte = (char)strtol(digits, NULL, 16), from += 2;
        }
        add_bytes(text, &byte, 1);
    }
}

/* Build the header for a URL's `user:password`. Returns NULL if out of memory. */
static char *build_proxy_authorization(const char *from, const char *end) {
    struct text credentials = {0}, header = {0};
    add_percent_decoded(&credentials, from, end);
    if (!memchr(from, ':', (size_t)(end - from))) add(&credentials, ":");
    if (credentials.failed) return NULL;
    add(&header, "Proxy-Authorization: Basic ");
    add_base64(&header, credentials.data, credentials.size);
    free(credentials.data);
    return header.data;
}

/* Parse `http://[user:password@]host[:port]`. An empty text means no proxy. Returns a result code
   and sets `error`, which never repeats the text, because it may contain a password. */
static int read_proxy(struct client *client, const char *text, const char *source,
                      licraft_error *error) {
    size_t length = strlen(text += strspn(text, " \t\r\n"));
    while (length && strchr(" \t\r\n", text[length - 1])) length--;
    if (!length) return LICRAFT_OK;
    char scheme[8];
    snprintf(scheme, sizeof scheme, "%.7s", text);
    to_lower(scheme);
    const char *start = text + strlen(scheme), *at = strrchr(start, '@');
    const char *host = at ? at + 1 : start;
    const char *end = text + length;
    while (end > host && end[-1] == '/') end--;
    if (end > host && end[-1] == ':') end--;
    const char *bracket = strchr(host, ']'), *colon = strchr(bracket ? bracket : host, ':');
    /* The default port is that of any http:// URL. libcurl would take 1080. */
    char address[URL_SIZE];
    snprintf(address, sizeof address, "%.*s%s", (int)(end - host), host,
             colon && colon < end ? "" : ":80");
    if (strcmp(scheme, "http://") || strstr(host, "://") ||
        (at && start + strcspn(start, "/?# \t\r\n") < at) ||
        !server_url(address, strlen(address), client->proxy) ||
        strchr(client->proxy + 7, '/'))
        return set_error(error, LICRAFT_INVALID,
                         "%s: expected http://host:port or http://user:password@host:port, with "
                         "special characters in the user name and password percent-encoded",
                         source);
    if (at && !(client->proxy_authorization = build_proxy_authorization(start, at)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    return LICRAFT_OK;
}

/* Some versions of tinyproxy respond to a wrong password with 401. */
static int is_proxy_challenge(long status) {
    return status == 407 || status == 401;
}

/* Return whether a response with this status counts although its body is incomplete. A proxy that
   rejects a request without reading all of it resets the connection. */
static int needs_no_body(const struct request *request, long status) {
    return *request->client->proxy && is_proxy_challenge(status);
}

/* Explain an error response that came from the proxy, in ERROR_SIZE bytes. */
static void describe_proxy_status(char *into, const struct client *client, long status) {
    snprintf(into, ERROR_SIZE, "%s (status %ld)",
             status >= 500                 ? "the server is not reachable from there"
             : !is_proxy_challenge(status) ? "access denied"
             : client->proxy_authorization
                 ? "the proxy rejected the user name or password"
                 : "the proxy requires a password: use http://user:password@host:port",
             status);
}

#if defined LICRAFT_WINHTTP || defined LICRAFT_LOAD_CURL || defined LICRAFT_NO_CURL
#define OWN_SOCKETS
#if defined _WIN32

/* ---- Windows: nonblocking sockets. posix_sockets.c documents each function. ----
   Winsock is loaded at run time, so that applications need not link with it. */

#include <winsock2.h>
#include <ws2tcpip.h>

typedef SOCKET socket_id;

#define NO_SOCKET INVALID_SOCKET
#define NET(function) winsock.function
#define MAX_WATCHES FD_SETSIZE

struct watch {
    socket_id socket;
    int writes;
};

#define WINSOCK_FUNCTIONS(EACH)                                                                    \
    EACH(int, WSAStartup, (WORD, WSADATA *))                                                       \
    EACH(int, WSAGetLastError, (void))                                                             \
    EACH(SOCKET, WSASocketW, (int, int, int, WSAPROTOCOL_INFOW *, GROUP, DWORD))                   \
    EACH(int, closesocket, (SOCKET))                                                               \
    EACH(int, ioctlsocket, (SOCKET, long, u_long *))                                               \
    EACH(int, getsockopt, (SOCKET, int, int, char *, int *))                                       \
    EACH(int, setsockopt, (SOCKET, int, int, const char *, int))                                   \
    EACH(int, connect, (SOCKET, const struct sockaddr *, int))                                     \
    EACH(int, send, (SOCKET, const char *, int, int))                                              \
    EACH(int, recv, (SOCKET, char *, int, int))                                                    \
    EACH(int, select, (int, fd_set *, fd_set *, fd_set *, const struct timeval *))                 \
    EACH(int, inet_pton, (int, const char *, void *))                                              \
    EACH(int, getaddrinfo, (const char *, const char *, const ADDRINFOA *, ADDRINFOA **))          \
    EACH(void, freeaddrinfo, (ADDRINFOA *))

#define DECLARE(type, name, parameters) type(WSAAPI *name) parameters;
#define FIND(type, name, parameters)                                                               \
    &&(winsock.name = (type(WSAAPI *) parameters)(void (*)(void))GetProcAddress(library, #name))

static struct {
    WINSOCK_FUNCTIONS(DECLARE)
} winsock;

static int load_winsock(void) {
    HMODULE library = LoadLibraryExW(L"ws2_32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    WSADATA unused;
    return library WINSOCK_FUNCTIONS(FIND) && !winsock.WSAStartup(MAKEWORD(2, 2), &unused);
}

static socket_id open_socket(int family) {
    u_long on = 1;
    SOCKET opened = winsock.WSASocketW(family, SOCK_STREAM, IPPROTO_TCP, NULL, 0,
                                       WSA_FLAG_OVERLAPPED | WSA_FLAG_NO_HANDLE_INHERIT);
    if (opened == NO_SOCKET || !winsock.ioctlsocket(opened, (long)FIONBIO, &on)) return opened;
    winsock.closesocket(opened);
    return NO_SOCKET;
}

static void close_socket(socket_id socket) {
    winsock.closesocket(socket);
}

static int socket_error(void) {
    return winsock.WSAGetLastError();
}

static int would_block(void) {
    return socket_error() == WSAEWOULDBLOCK;
}

static void describe_socket_error(char *into, const char *what, int error) {
    snprintf(into, ERROR_SIZE, "%s (error %d)", what, error);
}

/* This uses select, because WSAPoll misses failed connections before Windows 10 version 2004. */
static int wait_for_sockets(const struct watch *watches, int count, double seconds) {
    fd_set reading = {0}, writing = {0}, failing = {0};
    long ms = seconds > 0 ? (long)(seconds * 1000) + 1 : 0;
    struct timeval timeout = {ms / 1000, ms % 1000 * 1000};
    if (!count) return Sleep((DWORD)ms), 0;
    for (int i = 0; i < count; i++) {
        reading.fd_array[reading.fd_count++] = watches[i].socket;
        failing.fd_array[failing.fd_count++] = watches[i].socket;
        if (watches[i].writes) writing.fd_array[writing.fd_count++] = watches[i].socket;
    }
    return winsock.select(0, &reading, writing.fd_count ? &writing : NULL, &failing, &timeout) > 0;
}

static void pin_library(void) {
    HMODULE own;
    GetModuleHandleExW(GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_PIN,
                       (const wchar_t *)(void *)&mutex, &own);
}
#else

/* ---- Linux and macOS: nonblocking sockets ---- */

#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

typedef int socket_id;

#define NO_SOCKET (-1)
#define NET(function) function /* a socket function that every system has */
#define MAX_WATCHES 128

/* A socket to wait for. It is ready when it has input or, with `writes`, accepts output. */
struct watch {
    socket_id socket;
    int writes;
};

/* Open a TCP socket that child processes do not inherit. */
static socket_id open_socket(int family) {
#if defined SOCK_CLOEXEC
    return socket(family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
#else
    int opened = socket(family, SOCK_STREAM, 0), on = 1;
    if (opened < 0 ||
        (!fcntl(opened, F_SETFD, FD_CLOEXEC) && !fcntl(opened, F_SETFL, O_NONBLOCK) &&
         !setsockopt(opened, SOL_SOCKET, SO_NOSIGPIPE, &on, sizeof on)))
        return opened;
    close(opened);
    return NO_SOCKET;
#endif
}

static void close_socket(socket_id socket) {
    close(socket);
}

static int socket_error(void) {
    return errno;
}

/* Return whether the last call failed only because it would have had to wait. */
static int would_block(void) {
    return errno == EAGAIN || errno == EINPROGRESS || errno == EINTR;
}

static void describe_socket_error(char *into, const char *what, int error) {
    snprintf(into, ERROR_SIZE, "%s: %s", what, strerror(error));
}

/* Wait for up to `seconds`, and return whether a socket is ready or has failed. */
static int wait_for_sockets(const struct watch *watches, int count, double seconds) {
    struct pollfd polled[MAX_WATCHES] = {{0}};
    for (int i = 0; i < count; i++) {
        polled[i].fd = watches[i].socket;
        polled[i].events = watches[i].writes ? POLLIN | POLLOUT : POLLIN;
    }
    return poll(polled, (nfds_t)count, seconds > 0 ? (int)(seconds * 1000) + 1 : 0) > 0;
}

#if defined __GLIBC__ && !defined __USE_GNU /* glibc declares these only with _GNU_SOURCE */
typedef struct {
    const char *dli_fname;
    void *dli_fbase;
    const char *dli_sname;
    void *dli_saddr;
} Dl_info;
int dladdr(const void *address, Dl_info *info);
#endif

/* Keep `dlclose` from unloading this code, because a thread that outlives its client runs it. */
static void pin_library(void) {
    Dl_info own;
    if (dladdr(&mutex, &own)) dlopen(own.dli_fname, RTLD_LAZY | RTLD_NOLOAD | RTLD_NODELETE);
}
#endif

/* ---- DNS lookups for the socket transport ----
   getaddrinfo can block for a long time, so each lookup runs in a thread. DNS can fail too, so a
   name is looked up again only after a request has failed, and its old addresses are kept until
   there are new ones. */

#define MAX_ADDRESSES 8
#define SLOW_LOOKUP_S 0.2 /* after this long, use the old addresses or leave the thread behind */
#define RELOOKUP_S 1.0    /* the shortest interval between lookups of a name that has addresses */

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* The addresses of a host in the order to try them, without ports. */
struct address_list {
    int count;
    union address at[MAX_ADDRESSES];
};

/* The global lock guards `thread.runs` and `abandoned`. */
struct lookup {
    struct thread thread;
    int abandoned; /* the thread frees this struct */
    struct address_list found;
    char name[URL_SIZE];
};

/* An entry in a transport's DNS cache. */
struct known_host {
    struct known_host *next;
    struct lookup *lookup; /* NULL if none is in progress */
    double started_at;     /* of the latest lookup */
    int pinned;
    struct address_list addresses;
    char name[URL_SIZE];
};

/* Parse an IPv4 or IPv6 address. Returns 0 if the text is something else. */
static int parse_address(const char *text, union address *into) {
    memset(into, 0, sizeof *into);
    if (NET(inet_pton)(AF_INET, text, &into->v4.sin_addr) == 1) into->v4.sin_family = AF_INET;
    else if (NET(inet_pton)(AF_INET6, text, &into->v6.sin6_addr) == 1)
        into->v6.sin6_family = AF_INET6;
    else return 0;
    return 1;
}

/* Return the first entry from `entry` on that has, or does not have, an address of `family`. */
static struct addrinfo *next_address(struct addrinfo *entry, int family, int same) {
    while (entry && (entry->ai_family == family) != same) entry = entry->ai_next;
    return entry;
}

/* Alternate between IPv6 and IPv4, because one of them may be broken on this network. */
static void list_addresses(struct addrinfo *all, struct address_list *into) {
    struct addrinfo *next[2] = {all, next_address(all, all->ai_family, 0)};
    for (int turn = 0; (next[0] || next[1]) && into->count < MAX_ADDRESSES; turn = !turn) {
        struct addrinfo *entry = next[turn];
        if (!entry) continue;
        if (entry->ai_addrlen <= sizeof(union address))
            memcpy(&into->at[into->count++], entry->ai_addr, entry->ai_addrlen);
        next[turn] = next_address(entry->ai_next, all->ai_family, !turn);
    }
}

static void lookup_thread_main(void *it) {
    struct lookup *lookup = it;
    struct addrinfo hints = {0}, *all = NULL;
    hints.ai_socktype = SOCK_STREAM;
    if (!NET(getaddrinfo)(lookup->name, NULL, &hints, &all) && all) {
        list_addresses(all, &lookup->found);
        NET(freeaddrinfo)(all);
    }
    lock();
    int abandoned = lookup->abandoned;
    lookup->thread.runs = 0;
    unlock();
    if (abandoned) free(lookup);
}

/* Return whether a lookup is in progress. If one has just finished, store its result. */
static int is_resolving(struct known_host *host) {
    struct lookup *lookup = host->lookup;
    if (!lookup) return 0;
    lock();
    int runs = lookup->thread.runs;
    unlock();
    if (runs) {
        if (!host->pinned && clock_s() > host->started_at + SLOW_LOOKUP_S)
            host->pinned = 1, pin_library();
        return 1;
    }
    end_thread(&lookup->thread);
    if (lookup->found.count) host->addresses = lookup->found;
    free(lookup);
    host->lookup = NULL;
    return 0;
}

/* Free a list of cache entries, without waiting for slow lookups. */
static void free_hosts(struct known_host *host) {
    for (struct known_host *next; host; free(host), host = next) {
        next = host->next;
        while (is_resolving(host) && !host->pinned) nap();
        if (!host->lookup) continue;
        lock();
        int runs = host->lookup->abandoned = host->lookup->thread.runs;
        if (runs) end_thread(&host->lookup->thread);
        unlock();
        if (!runs) is_resolving(host);
    }
}

static struct known_host *find_host(struct known_host *cache, const char *name) {
    while (cache && strcmp(cache->name, name)) cache = cache->next;
    return cache;
}

/* Make `name` the first entry of the cache, and look it up if necessary. `failed` means that the
   previous request to this host failed. Returns 0 if there is no memory or no thread. */
static int begin_lookup(struct known_host **cache, const char *name, int failed) {
    struct known_host **at = cache, *host;
    for (int i = 1; *at && strcmp((*at)->name, name); i++) {
        if (i < 2 * MAX_SERVERS) at = &(*at)->next;
        else free_hosts(*at), *at = NULL;
    }
    if ((host = *at)) *at = host->next;
    else if ((host = calloc(1, sizeof *host))) strcpy(host->name, name);
    else return 0;
    host->next = *cache, *cache = host;
    if (is_resolving(host)) return 1;
    if (host->addresses.count && (!failed || clock_s() < host->started_at + RELOOKUP_S)) return 1;
    struct lookup *lookup = calloc(1, sizeof *lookup);
    if (!lookup) return host->addresses.count;
    strcpy(lookup->name, name);
    host->started_at = clock_s();
    lock();
    if (start_thread(&lookup->thread, lookup_thread_main, lookup, 0)) host->lookup = lookup;
    else free(lookup);
    unlock();
    return host->lookup || host->addresses.count;
}

/* Get the addresses of a name, which are none if it is unknown. Returns 0 if it is too early. */
static int finish_lookup(struct known_host *cache, const char *name, struct address_list *into) {
    struct known_host *host = find_host(cache, name);
    into->count = 0;
    if (!host) return 1;
    if (is_resolving(host) &&
        (!host->addresses.count || clock_s() < host->started_at + SLOW_LOOKUP_S))
        return 0;
    *into = host->addresses;
    return 1;
}

/* ---- An incremental parser for HTTP/1.1 responses (RFC 9112) ---- */

#define MAX_FRAMING (256 << 10) /* bytes of headers or chunk framing between two parts of a body */

enum parse_state {
    AT_STATUS,
    AT_HEADER,
    IN_BODY,
    IN_BODY_UNTIL_CLOSE,
    AT_CHUNK_SIZE,
    IN_CHUNK,
    AT_CHUNK_END,
    AT_TRAILER,
    PARSED
};

/* Zero this struct before each response. */
struct http_parser {
    enum parse_state state;
    const char *error; /* once set, further input is ignored */
    int headers_only;  /* set by the caller, for the response to CONNECT */
    long status;
    int keep_alive, chunked, has_length;
    size_t left; /* of the body or the current chunk */
    size_t framing, line_size;
    char line[128]; /* in lowercase; the lines that matter are short, so the rest is dropped */
};

static const char invalid_response[] = "the response is not valid HTTP";
static const char oversized_response[] = "the response is too large";

/* Read a size in base 10 or 16, and advance `text`. Sizes above MAX_RESPONSE are not exact. */
static size_t read_size(const char **text, size_t base) {
    static const char digits[] = "0123456789abcdef";
    size_t size = 0;
    for (const char *digit; (digit = memchr(digits, **text, base)); ++*text)
        if (size <= MAX_RESPONSE) size = size * base + (size_t)(digit - digits);
    return size;
}

/* Return the value in a header line if the line starts with `name`, or else NULL. */
static const char *header_value(const char *line, const char *name) {
    if (strncmp(line, name, strlen(name))) return NULL;
    line += strlen(name);
    return line + strspn(line, " \t");
}

/* This and the next functions parse one line, and return an error message or NULL. */
static const char *parse_status_line(struct http_parser *parser, const char *line) {
    if (strncmp(line, "http/1.1 ", 9) && strncmp(line, "http/1.0 ", 9)) return invalid_response;
    const char *end = line + 9;
    parser->status = (long)read_size(&end, 10);
    if (end != line + 12 || (*end && *end != ' ') || parser->status < 100) return invalid_response;
    parser->keep_alive = line[7] == '1';
    parser->chunked = parser->has_length = 0;
    parser->state = AT_HEADER;
    return NULL;
}

static const char *parse_header(struct http_parser *parser, const char *line, int truncated) {
    const char *value, *end;
    if ((value = end = header_value(line, "content-length:"))) {
        size_t length = read_size(&end, 10);
        if (truncated || end == value || *end || (parser->has_length && length != parser->left))
            return invalid_response;
        parser->has_length = 1, parser->left = length;
    } else if ((value = header_value(line, "transfer-encoding:"))) {
        if (truncated || parser->chunked || strcmp(value, "chunked")) return invalid_response;
        parser->chunked = 1;
    } else if ((value = header_value(line, "connection:"))) {
        if (truncated || strstr(value, "close")) parser->keep_alive = 0;
    }
    return NULL;
}

static const char *end_headers(struct http_parser *parser) {
    if (parser->status < 200) {
        parser->state = AT_STATUS; /* an interim response, such as 100 Continue */
    } else if (parser->headers_only || parser->status == 204 || parser->status == 304) {
        parser->state = PARSED;
    } else if (parser->chunked) {
        parser->state = AT_CHUNK_SIZE;
        if (parser->has_length) parser->keep_alive = 0; /* a proxy may disagree about the end */
    } else if (parser->has_length) {
        if (parser->left > MAX_RESPONSE) return oversized_response;
        parser->state = parser->left ? IN_BODY : PARSED;
    } else {
        parser->state = IN_BODY_UNTIL_CLOSE, parser->keep_alive = 0;
    }
    return NULL;
}

static const char *parse_chunk_size(struct http_parser *parser, const char *line, int truncated) {
    const char *end = line;
    parser->left = read_size(&end, 16);
    if (end == line) return invalid_response;
    end += strspn(end, " \t");
    if (*end != ';' && (*end || truncated)) return invalid_response;
    parser->state = parser->left ? IN_CHUNK : AT_TRAILER;
    return parser->left > MAX_RESPONSE ? oversized_response : NULL;
}

static const char *parse_line(struct http_parser *parser) {
    char *line = parser->line;
    int truncated = parser->line_size >= sizeof parser->line;
    size_t size = truncated ? sizeof parser->line - 1 : parser->line_size;
    if (size && line[size - 1] == '\r') size--;
    while (size > 1 && (line[size - 1] == ' ' || line[size - 1] == '\t')) size--;
    line[size] = 0;
    parser->line_size = 0;
    if (strlen(line) != size) return invalid_response;
    to_lower(line);
    switch (parser->state) {
    case AT_STATUS:
        return parse_status_line(parser, line);
    case AT_HEADER:
        return size ? parse_header(parser, line, truncated) : end_headers(parser);
    case AT_CHUNK_SIZE:
        return parse_chunk_size(parser, line, truncated);
    case AT_CHUNK_END:
        parser->state = AT_CHUNK_SIZE;
        return size ? invalid_response : NULL;
    default: /* trailers are ignored */
        if (!size) parser->state = PARSED;
        return NULL;
    }
}

/* Append as many of the bytes to `body` as belong to it, and return their number. */
static size_t parse_body(struct http_parser *parser, const char *bytes, size_t size,
                         struct text *body) {
    if (parser->state != IN_BODY_UNTIL_CLOSE) {
        if (size > parser->left) size = parser->left;
        if (!(parser->left -= size))
            parser->state = parser->state == IN_BODY ? PARSED : AT_CHUNK_END;
    }
    if (body->size + size > MAX_RESPONSE) parser->error = oversized_response;
    else add_bytes(body, bytes, size);
    if (body->failed) parser->error = "no memory for the response";
    parser->framing = 0;
    return size;
}

/* Parse the next bytes of a response. It is complete when the state is PARSED without an error. */
static void parse_http(struct http_parser *parser, const char *bytes, size_t size,
                       struct text *body) {
    for (size_t at = 0; at < size && !parser->error;) {
        enum parse_state state = parser->state;
        if (state == PARSED) {
            parser->keep_alive = 0; /* the next response must not start with these bytes */
            return;
        } else if (state == IN_BODY || state == IN_BODY_UNTIL_CLOSE || state == IN_CHUNK) {
            at += parse_body(parser, bytes + at, size - at, body);
        } else if (++parser->framing > MAX_FRAMING) {
            parser->error = oversized_response;
        } else if (bytes[at++] == '\n') {
            parser->error = parse_line(parser);
        } else if (parser->line_size++ < sizeof parser->line - 1) {
            parser->line[parser->line_size - 1] = bytes[at - 1];
        }
    }
}

/* Tell the parser that the server has closed the connection. */
static void parse_http_end(struct http_parser *parser) {
    parser->keep_alive = 0;
    if (parser->state == IN_BODY_UNTIL_CLOSE) parser->state = PARSED;
    if (parser->state != PARSED && !parser->error)
        parser->error = "the connection closed before the response was complete";
}
#if defined _WIN32

/* ---- Windows: TLS for the socket transport ----
   WinHTTP can check a certificate only against the system's trust store. An application's own check
   would run after WinHTTP has the request, and cannot reliably keep it from being sent. Here,
   nothing is encrypted until the certificate has passed. Connections through a proxy use this code
   too, so that there is one way to open a tunnel.

   These functions only transform bytes; the caller sends and receives them. */

#define SECURITY_WIN32
#include <stddef.h>
#include <wincrypt.h>
#include <security.h>
#include <schannel.h>
#ifdef _MSC_VER
#pragma comment(lib, "crypt32")
#endif

#define MAX_TLS_INPUT (256 << 10) /* unprocessed bytes; a record has at most 18 KB */
#define EXCLUSIVE_ENABLE_CA 1     /* CERT_CHAIN_EXCLUSIVE_ENABLE_CA_FLAG, since Windows 8 */
#define TLS_ALERT 21              /* a record's content type */

struct tls {
    CredHandle credentials;
    CtxtHandle context;
    int has_context;
    int verified;       /* the handshake is complete, and the certificate has passed */
    int closed;         /* by the server */
    const char *ca_pem; /* NULL for the system's trust store */
    int also_system_cas;
    struct text input, certificate;
    char host[URL_SIZE];
};

static SecurityFunctionTableW *sspi;

/* Schannel is loaded at run time, so that applications need not link with it. */
static int load_schannel(void) {
    HMODULE library = LoadLibraryExW(L"secur32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    FARPROC init = library ? GetProcAddress(library, "InitSecurityInterfaceW") : NULL;
    return init && (sspi = ((INIT_SECURITY_INTERFACE_W)(void (*)(void))init)());
}

/* Build a certificate store from PEM text. Returns NULL if the text has no certificates. */
static HCERTSTORE make_cert_store(const char *text) {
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

/* Return whether a certificate lists an IP address among its subject alternative names. */
static int is_for_address(const CERT_CONTEXT *shown, const union address *address) {
    const CERT_EXTENSION *extension = CertFindExtension(
        szOID_SUBJECT_ALT_NAME2, shown->pCertInfo->cExtension, shown->pCertInfo->rgExtension);
    int is_v4 = address->any.sa_family == AF_INET, found = 0;
    const void *wanted = is_v4 ? (const void *)&address->v4.sin_addr : &address->v6.sin6_addr;
    CERT_ALT_NAME_INFO *names = NULL;
    DWORD size = 0;
    if (!extension ||
        !CryptDecodeObjectEx(X509_ASN_ENCODING, X509_ALTERNATE_NAME, extension->Value.pbData,
                             extension->Value.cbData, CRYPT_DECODE_ALLOC_FLAG, NULL, &names, &size))
        return 0;
    for (DWORD i = 0; i < names->cAltEntry; i++) {
        const CERT_ALT_NAME_ENTRY *name = &names->rgAltEntry[i];
        found |= name->dwAltNameChoice == CERT_ALT_NAME_IP_ADDRESS &&
                 name->IPAddress.cbData == (is_v4 ? 4u : 16u) &&
                 !memcmp(name->IPAddress.pbData, wanted, name->IPAddress.cbData);
    }
    LocalFree(names);
    return found;
}

static int is_for_host(const CERT_CONTEXT *shown, const CERT_CHAIN_CONTEXT *chain,
                       const char *host) {
    SSL_EXTRA_CERT_CHAIN_POLICY_PARA https = {0};
    CERT_CHAIN_POLICY_PARA policy = {0};
    CERT_CHAIN_POLICY_STATUS status = {0};
    wchar_t name[PATH_SIZE];
    union address address;
    if (parse_address(host, &address)) return is_for_address(shown, &address);
    https.cbSize = sizeof https, https.dwAuthType = AUTHTYPE_SERVER;
    https.pwszServerName = wide(host, name);
    https.fdwChecks = 0x100; /* SECURITY_FLAG_IGNORE_UNKNOWN_CA: the caller has checked the CA */
    policy.dwFlags = CERT_CHAIN_POLICY_ALLOW_UNKNOWN_CA_FLAG;
    policy.cbSize = sizeof policy, policy.pvExtraPolicyPara = &https;
    status.cbSize = sizeof status;
    return *name && /* an empty name would skip the check */
           CertVerifyCertificateChainPolicy(CERT_CHAIN_POLICY_SSL, chain, &policy, &status) &&
           !status.dwError;
}

/* Create an engine that trusts only the CAs in `store`. Windows rejects a larger configuration than
   it knows, so the second attempt is without the flag that trusts an issuing CA. */
static int create_engine(HCERTSTORE store, HCERTCHAINENGINE *engine) {
    enum { WINDOWS_7_SIZE = offsetof(CERT_CHAIN_ENGINE_CONFIG, hExclusiveRoot) + 2 * sizeof store };
    union {
        CERT_CHAIN_ENGINE_CONFIG config;
        DWORD words[(WINDOWS_7_SIZE + sizeof store) / sizeof(DWORD)]; /* older headers have less */
    } only;
    memset(&only, 0, sizeof only);
    only.config.hExclusiveRoot = store;
    only.config.cbSize = sizeof only.words;
    only.words[WINDOWS_7_SIZE / sizeof(DWORD)] = EXCLUSIVE_ENABLE_CA;
    if (CertCreateCertificateChainEngine(&only.config, engine)) return 1;
    only.config.cbSize = WINDOWS_7_SIZE;
    return CertCreateCertificateChainEngine(&only.config, engine);
}

static int is_in_store(const CERT_CONTEXT *wanted, HCERTSTORE store) {
    const CERT_CONTEXT *each = NULL;
    while ((each = CertEnumCertificatesInStore(store, each)))
        if (each->cbCertEncoded == wanted->cbCertEncoded &&
            !memcmp(each->pbCertEncoded, wanted->pbCertEncoded, each->cbCertEncoded))
            return CertFreeCertificateContext(each), 1;
    return 0;
}

/* Return whether valid signatures lead from the server's certificate to a CA in `store`. */
static int is_issued_by(const CERT_SIMPLE_CHAIN *chain, HCERTSTORE store) {
    for (DWORD i = 1; i < chain->cElement; i++) {
        const CERT_CONTEXT *subject = chain->rgpElement[i - 1]->pCertContext;
        const CERT_CONTEXT *issuer = chain->rgpElement[i]->pCertContext;
        if (!CryptVerifyCertificateSignatureEx(
                0, X509_ASN_ENCODING, CRYPT_VERIFY_CERT_SIGN_SUBJECT_CERT, (void *)subject,
                CRYPT_VERIFY_CERT_SIGN_ISSUER_CERT, (void *)issuer, 0, NULL))
            return 0;
        if (is_in_store(issuer, store)) return 1;
    }
    return 0;
}

/* Return a chain's errors. Windows 7 and Wine report a missing root above a trusted issuing CA. */
static DWORD find_chain_errors(const CERT_CHAIN_CONTEXT *chain, HCERTSTORE store) {
    const DWORD no_root = CERT_TRUST_IS_PARTIAL_CHAIN | CERT_TRUST_IS_UNTRUSTED_ROOT;
    DWORD errors = chain->TrustStatus.dwErrorStatus;
    int is_anchored =
        (errors & no_root) && store && chain->cChain && is_issued_by(chain->rgpChain[0], store);
    return is_anchored ? errors & ~no_root : errors;
}

/* Check that the server's certificate chains to a trusted CA and is for this host. Sets
   `verified`, or returns an error message. */
static const char *verify_chain(struct tls *tls, const char *ca_pem) {
    HCERTSTORE store = NULL;
    DWORD errors = 0;
    CERT_CHAIN_PARA wanted = {0};
    HCERTCHAINENGINE engine = NULL; /* the default engine uses the system's trust store */
    const CERT_CONTEXT *shown = NULL;
    const CERT_CHAIN_CONTEXT *chain = NULL;
    char for_servers[] = szOID_PKIX_KP_SERVER_AUTH, *usage = for_servers;
    const char *error = NULL;
    wanted.cbSize = sizeof wanted;
    wanted.RequestedUsage.Usage.cUsageIdentifier = 1;
    wanted.RequestedUsage.Usage.rgpszUsageIdentifier = &usage;
    if ((ca_pem && (!(store = make_cert_store(ca_pem)) || !create_engine(store, &engine))) ||
        sspi->QueryContextAttributesW(&tls->context, SECPKG_ATTR_REMOTE_CERT_CONTEXT,
                                      (void *)&shown) != SEC_E_OK ||
        !shown ||
        !CertGetCertificateChain(engine, shown, NULL, shown->hCertStore, &wanted,
                                 CERT_CHAIN_CACHE_ONLY_URL_RETRIEVAL, NULL, &chain)) {
        error = "its certificate could not be checked: add the pool's ca.crt to the Windows trust "
                "store, and unset LICRAFT_CA or ca_file";
    } else if ((errors = find_chain_errors(chain, store)) == CERT_TRUST_IS_NOT_TIME_VALID) {
        error = EXPIRED_CERTIFICATE;
    } else if (errors != CERT_TRUST_NO_ERROR) {
        error = "its certificate is not trusted: " CA_ADVICE;
    } else if (!is_for_host(shown, chain, tls->host)) {
        error = "its certificate is for another host: use the name or address in the certificate";
    } else {
        add_bytes(&tls->certificate, (const char *)shown->pbCertEncoded, shown->cbCertEncoded);
        tls->verified = 1;
    }
    if (chain) CertFreeCertificateChain(chain);
    if (engine) CertFreeCertificateChainEngine(engine);
    if (shown) CertFreeCertificateContext(shown);
    if (store) CertCloseStore(store, 0);
    return error;
}

static const char *verify_server(struct tls *tls) {
    const char *error = verify_chain(tls, tls->ca_pem);
    return error && tls->also_system_cas && !verify_chain(tls, NULL) ? NULL : error;
}

/* Drop the input that Schannel has processed. One of `buffers` may have the size of the rest. */
static void keep_extra_input(struct tls *tls, const SecBuffer *buffers, int count) {
    size_t extra = 0;
    for (int i = 0; i < count; i++)
        if (buffers[i].BufferType == SECBUFFER_EXTRA) extra = buffers[i].cbBuffer;
    if (extra) memmove(tls->input.data, tls->input.data + tls->input.size - extra, extra);
    tls->input.size = extra;
}

/* Process the input of the handshake, and append the next message to `output`. */
static SECURITY_STATUS continue_handshake(struct tls *tls, struct text *output) {
    const ULONG flags = ISC_REQ_STREAM | ISC_REQ_CONFIDENTIALITY | ISC_REQ_REPLAY_DETECT |
                        ISC_REQ_SEQUENCE_DETECT | ISC_REQ_ALLOCATE_MEMORY |
                        ISC_REQ_USE_SUPPLIED_CREDS | ISC_REQ_MANUAL_CRED_VALIDATION;
    SecBuffer in[2] = {{(ULONG)tls->input.size, SECBUFFER_TOKEN, tls->input.data},
                       {0, SECBUFFER_EMPTY, NULL}};
    SecBuffer out = {0, SECBUFFER_TOKEN, NULL};
    SecBufferDesc received = {SECBUFFER_VERSION, 2, in}, to_send = {SECBUFFER_VERSION, 1, &out};
    wchar_t name[PATH_SIZE];
    ULONG granted = 0;
    SECURITY_STATUS status = sspi->InitializeSecurityContextW(
        &tls->credentials, tls->has_context ? &tls->context : NULL, wide(tls->host, name), flags, 0,
        0, tls->has_context ? &received : NULL, 0, &tls->context, &to_send, &granted, NULL);
    if (status == SEC_E_OK || status == SEC_I_CONTINUE_NEEDED) {
        tls->has_context = 1;
        keep_extra_input(tls, in, 2);
        if (out.pvBuffer) add_bytes(output, out.pvBuffer, out.cbBuffer);
    }
    if (out.pvBuffer) sspi->FreeContextBuffer(out.pvBuffer);
    return status == SEC_E_OK && !(granted & ISC_RET_CONFIDENTIALITY) ? SEC_E_ALGORITHM_MISMATCH
                                                                      : status;
}

/* Decrypt the next record of the input, and append its content to `plain`. */
static SECURITY_STATUS decrypt_record(struct tls *tls, struct text *plain) {
    SecBuffer parts[4] = {{(ULONG)tls->input.size, SECBUFFER_DATA, tls->input.data}};
    SecBufferDesc record = {SECBUFFER_VERSION, 4, parts};
    int is_alert = *tls->input.data == TLS_ALERT;
    SECURITY_STATUS status = sspi->DecryptMessage(&tls->context, &record, 0, NULL);
    if (status != SEC_E_OK) return status;
    if (is_alert) return SEC_I_CONTEXT_EXPIRED; /* Wine 8 does not report close_notify */
    for (int i = 0; i < 4; i++)
        if (parts[i].BufferType == SECBUFFER_DATA && parts[i].cbBuffer)
            add_bytes(plain, parts[i].pvBuffer, parts[i].cbBuffer);
    keep_extra_input(tls, parts, 4);
    return status;
}

static void tls_free(struct tls *tls) {
    if (!tls) return;
    if (tls->has_context) sspi->DeleteSecurityContext(&tls->context);
    sspi->FreeCredentialsHandle(&tls->credentials);
    free(tls->input.data);
    free(tls->certificate.data);
    free(tls);
}

/* Start a handshake, and append its first message to `output`. Returns NULL on failure. */
static struct tls *tls_begin(const char *host, const char *ca_pem, struct text *output) {
    wchar_t provider[] = UNISP_NAME_W;
    SCHANNEL_CRED settings = {0};
    struct tls *tls = calloc(1, sizeof *tls);
    settings.dwVersion = SCHANNEL_CRED_VERSION;
    settings.grbitEnabledProtocols = SP_PROT_TLS1_2_CLIENT; /* the newest that Windows 10 has */
    settings.dwFlags =
        SCH_CRED_MANUAL_CRED_VALIDATION | SCH_CRED_NO_DEFAULT_CREDS | SCH_USE_STRONG_CRYPTO;
    if (!tls || sspi->AcquireCredentialsHandleW(NULL, provider, SECPKG_CRED_OUTBOUND, NULL,
                                                &settings, NULL, NULL, &tls->credentials, NULL))
        return free(tls), NULL;
    strcpy(tls->host, host);
    tls->ca_pem = ca_pem;
    if (continue_handshake(tls, output) == SEC_I_CONTINUE_NEEDED) return tls;
    tls_free(tls);
    return NULL;
}

/* Process received bytes. Appends decrypted data to `plain`, and handshake messages to `output`.
   Returns an error message or NULL. A renegotiation is an error, because it could replace the
   certificate. */
static const char *tls_receive(struct tls *tls, const char *bytes, size_t size, struct text *plain,
                               struct text *output) {
    add_bytes(&tls->input, bytes, size);
    if (tls->input.failed || tls->input.size > MAX_TLS_INPUT) return oversized_response;
    for (size_t before = 0; tls->input.size && tls->input.size != before;) {
        int handshaking = !tls->verified;
        before = tls->input.size;
        SECURITY_STATUS status =
            handshaking ? continue_handshake(tls, output) : decrypt_record(tls, plain);
        if (status == SEC_E_INCOMPLETE_MESSAGE) break;
        if (handshaking && status == SEC_E_OK) {
            const char *error = verify_server(tls);
            if (error) return error;
        } else if (handshaking && status != SEC_I_CONTINUE_NEEDED) {
            return "the TLS handshake failed: the server must offer HTTPS with TLS 1.2";
        } else if (!handshaking && status == SEC_I_CONTEXT_EXPIRED) {
            tls->closed = 1;
            break;
        } else if (!handshaking && status != SEC_E_OK) {
            return "the TLS connection failed";
        }
    }
    return NULL;
}

/* Append the encrypted `plain` to `output`. Returns 0 on failure. */
static int tls_encrypt(struct tls *tls, const struct text *plain, struct text *output) {
    SecPkgContext_StreamSizes sizes;
    if (!tls->verified ||
        sspi->QueryContextAttributesW(&tls->context, SECPKG_ATTR_STREAM_SIZES, &sizes))
        return 0;
    char *room = malloc(sizes.cbHeader + sizes.cbMaximumMessage + sizes.cbTrailer);
    int good = room && sizes.cbMaximumMessage;
    for (size_t at = 0; good && at < plain->size; at += sizes.cbMaximumMessage) {
        ULONG size = (ULONG)min_of((double)(plain->size - at), sizes.cbMaximumMessage);
        SecBuffer parts[4] = {
            {sizes.cbHeader, SECBUFFER_STREAM_HEADER, room},
            {size, SECBUFFER_DATA, room + sizes.cbHeader},
            {sizes.cbTrailer, SECBUFFER_STREAM_TRAILER, room + sizes.cbHeader + size}};
        SecBufferDesc record = {SECBUFFER_VERSION, 4, parts};
        memcpy(parts[1].pvBuffer, plain->data + at, size);
        good = sspi->EncryptMessage(&tls->context, 0, &record, 0) == SEC_E_OK;
        for (int i = 0; good && i < 3; i++) add_bytes(output, parts[i].pvBuffer, parts[i].cbBuffer);
    }
    free(room);
    return good;
}
#endif

/* ---- HTTP transport: the client's own sockets ----
   It speaks plain HTTP, and on Windows also HTTPS. Nothing here blocks, so the
   callers enforce timeouts and cancel requests. */

#define NEXT_ADDRESS_S 0.2 /* how long a connection may take before another address is tried */
#define MAX_IDLE_S 118.0   /* firewalls silently drop connections that are idle for long */
#define MAX_IDLE_CONNECTIONS 8
#define TICK_S 0.005 /* interval between checks for something that no socket signals */

struct endpoint {
    char host[URL_SIZE]; /* without the brackets of an IPv6 address */
    long port;
};

struct connection {
    struct connection *next;
    const struct route *route; /* whose CA has verified the server */
    struct endpoint endpoint;
    socket_id socket;
    struct tls *tls; /* NULL for plain HTTP */
    double idle_since;
};

struct socket_call {
    struct socket_call *next;
    struct request *request;
    struct endpoint endpoint;
    struct endpoint peer; /* what the socket connects to: the proxy, or else `endpoint` */
    int secure;
    enum { CALL_NEW, CALL_RESOLVING, CALL_CONNECTING, CALL_CONNECTED } stage;
    int failed; /* the previous request to this server failed */
    struct address_list addresses;
    socket_id attempts[MAX_ADDRESSES];
    int tried, connect_error;
    double next_attempt_at;
    struct connection *connection;
    int may_be_stale; /* the connection was reused, and nothing has been received on it since */
    struct text message, output; /* the request, and the bytes for the socket */
    size_t sent;                 /* of `output` */
    int queued;                  /* `message` is in `output` */
    int arrived;
    struct http_parser parser;
};

struct socket_transport {
    struct socket_call *calls;
    struct connection *idle; /* most recently used first */
    struct known_host *hosts;
};

static void close_connections(struct connection *connection) {
    for (struct connection *next; connection; free(connection), connection = next) {
        next = connection->next;
#if defined _WIN32
        tls_free(connection->tls);
#endif
        close_socket(connection->socket);
    }
}

static void close_attempts(struct socket_call *call) {
    while (call->tried)
        if (call->attempts[--call->tried] != NO_SOCKET) close_socket(call->attempts[call->tried]);
}

static void fail_socket_call(struct socket_call *call, const char *reason) {
    snprintf(call->request->failure, ERROR_SIZE, "%s", reason);
    call->request->done = 1;
}

/* Parse the `host:port` of a URL that passed `server_url`. Returns the path that follows. */
static const char *parse_endpoint(const char *authority, long default_port, struct endpoint *into) {
    size_t size = strcspn(authority, "/");
    snprintf(into->host, sizeof into->host, "%.*s", (int)size, authority);
    char *bracket = strchr(into->host, ']'), *colon = strchr(bracket ? bracket : into->host, ':');
    into->port = colon ? strtol(colon + 1, NULL, 10) : default_port;
    if (colon) *colon = 0;
    if (*into->host == '[' && bracket && !bracket[1]) {
        *bracket = 0;
        memmove(into->host, into->host + 1, strlen(into->host));
        char *zone = strstr(into->host, "%25");
        if (zone) memmove(zone + 1, zone + 3, strlen(zone + 2));
    }
    return authority + size;
}

/* Take an idle connection to the call's server, if there is one that is still open. */
static struct connection *take_idle_connection(struct socket_transport *transport,
                                               const struct socket_call *call) {
    for (struct connection **at = &transport->idle, *idle; (idle = *at);) {
        struct watch watch = {idle->socket, 0};
        int stale = clock_s() > idle->idle_since + MAX_IDLE_S || wait_for_sockets(&watch, 1, 0);
        if (!stale && (idle->route != call->request->server->route ||
                       strcmp(idle->endpoint.host, call->endpoint.host) ||
                       idle->endpoint.port != call->endpoint.port || !idle->tls != !call->secure)) {
            at = &idle->next;
            continue;
        }
        *at = idle->next, idle->next = NULL;
        if (!stale) return idle;
        close_connections(idle);
    }
    return NULL;
}

static void keep_connection(struct socket_transport *transport, struct connection *connection) {
    connection->idle_since = clock_s();
    connection->next = transport->idle, transport->idle = connection;
    for (int i = 1; i < MAX_IDLE_CONNECTIONS && connection->next; i++)
        connection = connection->next;
    close_connections(connection->next);
    connection->next = NULL;
}

/* Start to open a new connection for a call. */
static void begin_connection(struct socket_transport *transport, struct socket_call *call) {
    call->addresses.count = parse_address(call->peer.host, call->addresses.at);
    call->stage = call->addresses.count ? CALL_CONNECTING : CALL_RESOLVING;
    if (call->stage == CALL_RESOLVING &&
        !begin_lookup(&transport->hosts, call->peer.host, call->failed))
        fail_socket_call(call, "no memory or no thread for a DNS lookup");
}

static void try_next_address(struct socket_call *call) {
    union address *address = &call->addresses.at[call->tried];
    unsigned char port[2] = {(unsigned char)(call->peer.port >> 8), (unsigned char)call->peer.port};
    int is_v4 = address->any.sa_family == AF_INET;
    memcpy(is_v4 ? &address->v4.sin_port : &address->v6.sin6_port, port, sizeof port);
    socket_id opened = open_socket(address->any.sa_family);
    if (opened != NO_SOCKET &&
        (!NET(connect)(opened, &address->any, is_v4 ? sizeof address->v4 : sizeof address->v6) ||
         would_block())) {
        call->next_attempt_at = clock_s() + NEXT_ADDRESS_S;
    } else {
        call->connect_error = socket_error();
        if (opened != NO_SOCKET) close_socket(opened);
        opened = NO_SOCKET;
    }
    call->attempts[call->tried++] = opened;
}

static void add_header(struct text *message, const char *line) {
    if (line) add(message, line), add(message, "\r\n");
}

#if defined _WIN32
static void begin_handshake(struct socket_call *call) {
    const char *from_file = call->request->server->route->ca_pem;
    const char *ca_pem = from_file ? from_file : call->request->client->ca_pem;
    if (!(call->connection->tls = tls_begin(call->endpoint.host, ca_pem, &call->output)))
        fail_socket_call(call, "cannot start a TLS handshake: enable TLS 1.2 in Windows");
    else call->connection->tls->also_system_cas = from_file != NULL;
}

/* Ask the proxy for a tunnel to the server. */
static void begin_tunnel(struct socket_call *call) {
    const char *host = call->endpoint.host;
    char target[URL_SIZE + 24], lines[2 * sizeof target + 40];
    snprintf(target, sizeof target, strchr(host, ':') ? "[%s]:%ld" : "%s:%ld", host,
             call->endpoint.port);
    snprintf(lines, sizeof lines, "CONNECT %s HTTP/1.1\r\nHost: %s\r\n", target, target);
    add(&call->output, lines);
    add_header(&call->output, call->request->client->proxy_authorization);
    add(&call->output, "\r\n");
    call->parser.headers_only = 1;
}

/* Act on the proxy's response. The client speaks first in TLS, so no bytes follow it. */
static void enter_tunnel(struct socket_call *call) {
    long status = call->parser.status;
    memset(&call->parser, 0, sizeof call->parser);
    if (status / 100 == 2) {
        begin_handshake(call);
        return;
    }
    describe_proxy_status(call->request->failure, call->request->client, status);
    call->request->done = 1;
}
#endif

/* Make a successful attempt the call's connection. */
static void use_attempt(struct socket_call *call, int attempt) {
    struct connection *connection = call->connection = calloc(1, sizeof *connection);
    int on = 1;
    if (!connection) {
        fail_socket_call(call, "no memory for a request");
        return;
    }
    connection->endpoint = call->endpoint, connection->socket = call->attempts[attempt];
    connection->route = call->request->server->route;
    call->attempts[attempt] = NO_SOCKET;
    close_attempts(call);
    NET(setsockopt)(connection->socket, IPPROTO_TCP, TCP_NODELAY, (const char *)&on, sizeof on);
    call->stage = CALL_CONNECTED;
#if defined _WIN32
    if (call->secure && *call->request->client->proxy) begin_tunnel(call);
    else if (call->secure) begin_handshake(call);
#endif
}

/* Try the addresses in overlapping attempts, and use the first that connects (RFC 8305). */
static void continue_connecting(struct socket_call *call) {
    int pending = 0;
    while (call->tried < call->addresses.count && clock_s() >= call->next_attempt_at)
        try_next_address(call);
    for (int i = 0; i < call->tried; i++) {
        struct watch watch = {call->attempts[i], 1};
        int error = 0;
        socklen_t size = sizeof error;
        if (watch.socket == NO_SOCKET) continue;
        if (!wait_for_sockets(&watch, 1, 0)) {
            pending++;
            continue;
        }
        if (NET(getsockopt)(watch.socket, SOL_SOCKET, SO_ERROR, (char *)&error, &size))
            error = socket_error();
        if (!error) {
            use_attempt(call, i);
            return;
        }
        close_socket(watch.socket);
        call->attempts[i] = NO_SOCKET, call->connect_error = error, call->next_attempt_at = 0;
    }
    if (pending || call->tried < call->addresses.count) return;
    describe_socket_error(call->request->failure, "cannot connect", call->connect_error);
    call->request->done = 1;
}

/* Queue the request, but with TLS only after the server's certificate has passed. Then send what
   the socket accepts. */
static void send_output(struct socket_call *call) {
    struct text *output = &call->output;
#if defined _WIN32
    struct tls *tls = call->connection->tls;
    if (!call->queued && tls && tls->verified) {
        call->queued = 1;
        if (!tls_encrypt(tls, &call->message, output))
            fail_socket_call(call, "cannot encrypt the request");
    }
#endif
    if (!call->queued && !call->secure) {
        call->queued = 1;
        add_bytes(output, call->message.data, call->message.size);
    }
    if (output->failed) fail_socket_call(call, "no memory for a request");
    if (call->request->done || call->sent == output->size) return;
    call->arrived |= call->queued;
    /* After a failure, receiving reports the error, or a response that the server sent early. The
       session suppresses SIGPIPE. */
    long sent = (long)NET(send)(call->connection->socket, output->data + call->sent,
                                (unsigned)(output->size - call->sent), 0);
    if (sent > 0) call->sent += (size_t)sent;
}

/* Pass received bytes to the parser. Returns 0 if the server has ended the TLS session. */
static int process_input(struct socket_call *call, const char *bytes, size_t size) {
#if defined _WIN32
    struct tls *tls = call->connection->tls;
    if (tls) {
        struct text plain = {0};
        const char *error = tls_receive(tls, bytes, size, &plain, &call->output);
        if (plain.failed) error = "no memory for the response";
        if (plain.size) call->may_be_stale = 0;
        if (error) call->parser.error = error;
        parse_http(&call->parser, plain.data, plain.size, &call->request->response);
        free(plain.data);
        return !tls->closed;
    }
#endif
    call->may_be_stale = 0;
    parse_http(&call->parser, bytes, size, &call->request->response);
    return 1;
}

static void complete_socket_call(struct socket_transport *transport, struct socket_call *call) {
    struct request *request = call->request;
    request->status = call->parser.status, request->done = 1;
#if defined _WIN32
    const struct tls *tls = call->connection->tls;
    if (request->wants_certificate && tls && tls->certificate.data)
        add_bytes(&request->certificate, tls->certificate.data, tls->certificate.size);
#endif
    if (!call->parser.keep_alive || !call->queued || call->sent < call->output.size) return;
    keep_connection(transport, call->connection);
    call->connection = NULL;
}

static void receive_input(struct socket_transport *transport, struct socket_call *call) {
    char bytes[16384];
    long size = (long)NET(recv)(call->connection->socket, bytes, sizeof bytes, 0);
    if (size < 0 && would_block()) return;
    int error = size < 0 ? socket_error() : 0;
    if (size <= 0 || !process_input(call, bytes, (size_t)size)) parse_http_end(&call->parser);
    if (call->parser.error && call->may_be_stale) {
        /* The server closed the idle connection just now. Every request is safe to repeat. */
        close_connections(call->connection);
        call->connection = NULL;
        call->may_be_stale = call->queued = 0;
        call->sent = call->output.size = 0;
        memset(&call->parser, 0, sizeof call->parser);
        begin_connection(transport, call);
    } else if (error && !call->secure && needs_no_body(call->request, call->parser.status)) {
        complete_socket_call(transport, call);
    } else if (error) {
        describe_socket_error(call->request->failure, "the connection failed", error);
        call->request->done = 1;
    } else if (call->parser.error) {
        fail_socket_call(call, call->parser.error);
#if defined _WIN32
    } else if (call->parser.state == PARSED && call->parser.headers_only) {
        enter_tunnel(call);
#endif
    } else if (call->parser.state == PARSED) {
        complete_socket_call(transport, call);
    }
}

/* Do whatever a call can do without waiting. */
static void continue_socket_call(struct socket_transport *transport, struct socket_call *call) {
    const int *done = &call->request->done;
    if (call->stage == CALL_NEW) {
        call->may_be_stale = (call->connection = take_idle_connection(transport, call)) != NULL;
        if (call->connection) call->stage = CALL_CONNECTED;
        else begin_connection(transport, call);
    } else if (call->stage == CALL_CONNECTED) {
        receive_input(transport, call);
    }
    if (!*done && call->stage == CALL_RESOLVING &&
        finish_lookup(transport->hosts, call->peer.host, &call->addresses)) {
        if (call->addresses.count) call->stage = CALL_CONNECTING;
        else fail_socket_call(call, "cannot resolve the host name");
    }
    if (!*done && call->stage == CALL_CONNECTING) continue_connecting(call);
    if (!*done && call->stage == CALL_CONNECTED) send_output(call);
}

/* Add the sockets that a call waits for. Returns 0 if it also waits for something else. */
static int add_watches(const struct socket_call *call, struct watch *watches, int *count) {
    if (*count + MAX_ADDRESSES > MAX_WATCHES) return 0;
    if (call->stage == CALL_CONNECTED) {
        struct watch watch = {call->connection->socket, call->sent < call->output.size};
        watches[(*count)++] = watch;
        return 1;
    }
    for (int i = 0; i < call->tried; i++) {
        struct watch watch = {call->attempts[i], 1};
        if (watch.socket != NO_SOCKET) watches[(*count)++] = watch;
    }
    return call->stage == CALL_CONNECTING && call->tried == call->addresses.count;
}

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void sockets_poll(struct socket_transport *transport, double seconds) {
    for (double until = clock_s() + seconds;;) {
        struct watch watches[MAX_WATCHES];
        int count = 0, completed = 0, only_sockets = 1;
        for (struct socket_call *call = transport->calls; call; call = call->next) {
            if (call->request->done) continue;
            continue_socket_call(transport, call);
            if (call->request->done) completed = 1;
            else only_sockets &= add_watches(call, watches, &count);
        }
        double left_s = until - clock_s();
        if (completed || left_s <= 0) return;
        wait_for_sockets(watches, count, only_sockets ? left_s : min_of(left_s, TICK_S));
    }
}

static void sockets_cancel(struct socket_transport *transport, struct request *request) {
    struct socket_call *call = request->call, **at = &transport->calls;
    while (*at != call) at = &(*at)->next;
    *at = call->next;
    close_attempts(call);
    close_connections(call->connection);
    free(call->message.data);
    free(call->output.data);
    free(call);
    request->call = NULL;
}

/* Start a request. Returns 0 if out of memory. */
static int sockets_send(struct socket_transport *transport, struct request *request,
                        const struct client *client, const char *url, const char *body,
                        int failed) {
    struct socket_call *call = request->call = calloc(1, sizeof *call);
    if (!call) return 0;
    call->request = request, call->failed = failed;
    call->next = transport->calls, transport->calls = call;
    call->secure = is_https(url);
    const char *authority = strstr(url, "://") + 3;
    const char *path = parse_endpoint(authority, call->secure ? 443 : 80, &call->endpoint);
    int forwarded = *client->proxy && !call->secure; /* the proxy reads this request */
    call->peer = call->endpoint;
    if (*client->proxy) parse_endpoint(client->proxy + strlen("http://"), 80, &call->peer);
    struct text *message = &call->message;
    add(message, body ? "POST " : "GET ");
    add(message, forwarded ? url : path);
    add(message, " HTTP/1.1\r\nHost: ");
    add_bytes(message, authority, (size_t)(path - authority));
    add(message, "\r\nAccept: */*\r\nContent-Type: application/json\r\n");
    add_header(message, request->authorization);
    add_header(message, request->header);
    if (forwarded) add_header(message, client->proxy_authorization);
    if (body) add_json(message, "Content-Length: #\r\n", (double)strlen(body));
    add(message, "\r\n");
    add(message, body ? body : "");
    for (; *path; path++)
        if (*path <= ' ' || *path > '~') fail_socket_call(call, "the URL is not valid");
    if (message->failed) return sockets_cancel(transport, request), 0;
    return 1;
}

static void sockets_close(struct socket_transport *transport) {
    close_connections(transport->idle);
    free_hosts(transport->hosts);
}
#endif

#if defined LICRAFT_WINHTTP

/* ---- HTTP transport: WinHTTP ----
   It serves plain HTTP, and HTTPS with the system's trust store, unless a proxy is set. WinHTTP
   then checks the certificate itself before it sends anything, and none of its checks is ever
   turned off.

   WinHTTP's callback threads only record that a step of a request has completed. The session's own
   thread starts the next step. */

#include <winhttp.h>
#ifdef _MSC_VER
#pragma comment(lib, "winhttp")
#endif

struct winhttp {
    HINTERNET session;
    struct http_call *calls;
};

/* WinHTTP uses this struct until it has closed `handle`, which may be after the request ends. */
struct http_call {
    struct http_call *next;
    struct request *request;
    HINTERNET connection;
    char *body;
    char chunk[8192];
    /* The remaining members are guarded by `calls_lock`. */
    HINTERNET handle;
    int owners, resolving, arrived;
    DWORD step, result; /* the completed step (or 0), and its byte count or error code */
};

static SRWLOCK calls_lock = SRWLOCK_INIT;
static CONDITION_VARIABLE calls_changed = CONDITION_VARIABLE_INIT;

static const char *library_init(void) {
    pin_library(); /* WinHTTP may call back into the DLL at any time */
    return NULL;
}

static void unref_call(struct http_call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    int last = !--call->owners;
    ReleaseSRWLockExclusive(&calls_lock);
    if (!last) return;
    free(call->body);
    free(call);
}

static void close_call(struct http_call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    HINTERNET handle = call->handle;
    call->handle = NULL;
    ReleaseSRWLockExclusive(&calls_lock);
    if (handle) WinHttpCloseHandle(handle);
}

/* Record that a step completed. An error is never overwritten. */
static void record_step(struct http_call *call, DWORD step, DWORD result) {
    AcquireSRWLockExclusive(&calls_lock);
    if (call->step != WINHTTP_CALLBACK_STATUS_REQUEST_ERROR)
        call->step = step, call->result = result;
    WakeAllConditionVariable(&calls_changed);
    ReleaseSRWLockExclusive(&calls_lock);
}

static void CALLBACK on_winhttp_status(HINTERNET handle, DWORD_PTR context, DWORD status,
                                       void *about, DWORD size) {
    struct http_call *call = (struct http_call *)context;
    (void)handle;
    if (!call) return;
    if (status == WINHTTP_CALLBACK_STATUS_HANDLE_CLOSING) {
        unref_call(call);
    } else if (status == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        record_step(call, status, ((WINHTTP_ASYNC_RESULT *)about)->dwError);
    } else if (status & WINHTTP_CALLBACK_FLAG_ALL_COMPLETIONS) {
        record_step(call, status, size);
    } else {
        AcquireSRWLockExclusive(&calls_lock);
        call->resolving = status == WINHTTP_CALLBACK_STATUS_RESOLVING_NAME;
        call->arrived |= status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST;
        ReleaseSRWLockExclusive(&calls_lock);
    }
}

static void library_close(void *it) {
    struct winhttp *transport = it;
    if (transport->session) WinHttpCloseHandle(transport->session);
    free(transport);
}

static void *library_open(void) {
    struct winhttp *transport = calloc(1, sizeof *transport);
    if (!transport) return NULL;
    transport->session =
        WinHttpOpen(L"licraft", WINHTTP_ACCESS_TYPE_NO_PROXY, NULL, NULL, WINHTTP_FLAG_ASYNC);
    /* The client enforces its own timeouts, which are always shorter than these. */
    if (transport->session && WinHttpSetTimeouts(transport->session, 0, 120000, 120000, 120000))
        return transport;
    library_close(transport);
    return NULL;
}

/* Close the connections. The next request opens the library again. */
static void *library_disconnect(void *it) {
    library_close(it);
    return NULL;
}

static void library_cancel(void *it, struct request *request) {
    struct http_call *call = request->call;
    struct http_call **at = &((struct winhttp *)it)->calls;
    while (*at != call) at = &(*at)->next;
    *at = call->next;
    close_call(call);
    if (call->connection) WinHttpCloseHandle(call->connection);
    unref_call(call);
    request->call = NULL;
}

/* Create the WinHTTP handles for a request. */
static int open_call(struct winhttp *transport, struct http_call *call, const char *url) {
    wchar_t whole[PATH_SIZE], host[URL_SIZE];
    URL_COMPONENTS parts = {0};
    DWORD without =
        WINHTTP_DISABLE_COOKIES | WINHTTP_DISABLE_REDIRECTS | WINHTTP_DISABLE_AUTHENTICATION;
    DWORD_PTR context = (DWORD_PTR)call;
    parts.dwStructSize = sizeof parts;
    parts.lpszHostName = host, parts.dwHostNameLength = URL_SIZE, parts.dwUrlPathLength = (DWORD)-1;
    if (!WinHttpCrackUrl(wide(url, whole), 0, 0, &parts) ||
        !(call->connection = WinHttpConnect(transport->session, host, parts.nPort, 0)))
        return 0;
    HINTERNET handle = call->handle = WinHttpOpenRequest(
        call->connection, call->body ? L"POST" : L"GET", parts.lpszUrlPath, NULL, NULL, NULL,
        parts.nScheme == INTERNET_SCHEME_HTTPS ? WINHTTP_FLAG_SECURE : 0);
    if (!handle ||
        !WinHttpSetOption(handle, WINHTTP_OPTION_CONTEXT_VALUE, &context, sizeof context) ||
        WinHttpSetStatusCallback(handle, on_winhttp_status, WINHTTP_CALLBACK_FLAG_ALL_NOTIFICATIONS,
                                 0) == WINHTTP_INVALID_STATUS_CALLBACK)
        return 0;
    call->owners++;
    return WinHttpSetOption(handle, WINHTTP_OPTION_DISABLE_FEATURE, &without, sizeof without);
}

/* Start a request. `failed` is ignored, because Windows manages its own DNS cache. */
static int library_send(void *it, struct request *request, const struct client *client,
                        const char *url, const char *body, int failed) {
    struct winhttp *transport = it;
    struct http_call *call = request->call = calloc(1, sizeof *call);
    char lines[PATH_SIZE];
    wchar_t headers[PATH_SIZE];
    DWORD size = body ? (DWORD)strlen(body) : 0;
    const char *authorization = request->authorization;
    (void)client, (void)failed;
    if (!call) return 0;
    call->request = request, call->owners = 1;
    call->next = transport->calls, transport->calls = call;
    if (body && !(call->body = copy_string(body))) return library_cancel(transport, request), 0;
    snprintf(lines, sizeof lines, "Content-Type: application/json%s%s%s%s",
             request->header ? "\r\n" : "", request->header ? request->header : "",
             authorization ? "\r\n" : "", authorization ? authorization : "");
    if (!open_call(transport, call, url) ||
        !WinHttpSendRequest(call->handle, wide(lines, headers), (DWORD)-1, call->body, size, size,
                            (DWORD_PTR)call))
        record_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, GetLastError());
    return 1;
}

static void fail_call(struct http_call *call, DWORD error) {
    const char *text = "the connection has failed";
    if (error == ERROR_WINHTTP_CANNOT_CONNECT) text = "cannot connect";
    if (error == ERROR_WINHTTP_NAME_NOT_RESOLVED) text = "cannot resolve the host name";
    if (error == ERROR_WINHTTP_SECURE_FAILURE || error == ERROR_WINHTTP_SECURE_INVALID_CA ||
        error == ERROR_WINHTTP_SECURE_CHANNEL_ERROR)
        text = "TLS failed, or its certificate is not trusted: " CA_ADVICE;
    snprintf(call->request->failure, ERROR_SIZE, "%s (error %lu)", text, error);
    call->request->done = 1;
}

/* Start the step that follows the one that just completed. */
static void continue_call(struct http_call *call, HINTERNET handle, DWORD step, DWORD result) {
    struct request *request = call->request;
    DWORD status = 0, size = sizeof status;
    int read = step == WINHTTP_CALLBACK_STATUS_READ_COMPLETE;
    if (read) add_bytes(&request->response, call->chunk, result);
    if (step == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        fail_call(call, result);
    } else if (request->response.failed || request->response.size > MAX_RESPONSE) {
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

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void library_poll(void *it, double seconds) {
    double until = clock_s() + seconds;
    AcquireSRWLockExclusive(&calls_lock);
    for (;;) {
        struct http_call *call = ((struct winhttp *)it)->calls;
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
        continue_call(call, handle, step, result);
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

static int library_has_sent(const struct request *request) {
    return is_set(&((const struct http_call *)request->call)->arrived);
}

static int library_is_resolving(const struct request *request) {
    return is_set(&((const struct http_call *)request->call)->resolving);
}
#elif defined LICRAFT_NO_CURL

/* ---- A build without libcurl ----
   `library_init` fails, so the other functions are never called. */

#define library_init() "HTTPS needs libcurl, and this application was built with LICRAFT_NO_CURL"
#define library_open() NULL
#define library_close(library) (void)0
#define library_disconnect(library) NULL
#define library_send(library, request, client, url, body, failed) 0
#define library_cancel(library, request) (void)0
#define library_poll(library, seconds) (void)0
#define library_has_sent(request) 0
#define library_is_resolving(request) 0
#else
#if defined LICRAFT_LOAD_CURL

/* ---- Loading libcurl at run time ----
   These constants and struct layouts are stable for as long as the library is named libcurl.so.4:
   https://curl.se/libcurl/abi.html */

#include <dlfcn.h>

#ifndef LICRAFT_CURL_NAMES
#if defined __APPLE__
#define LICRAFT_CURL_NAMES "/usr/lib/libcurl.4.dylib"
#else
#define LICRAFT_CURL_NAMES "libcurl.so.4", "libcurl-gnutls.so.4", "libcurl-nss.so.4"
#endif
#endif

typedef void CURL, CURLM, CURLSH;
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
    const char *host;
    int features;
    const char *ssl_version;
} curl_version_info_data;

enum {
    CURLE_OK = 0,
    CURLE_COULDNT_RESOLVE_HOST = 6,
    CURLE_COULDNT_CONNECT = 7,
    CURLE_SSL_CONNECT_ERROR = 35,
    CURLM_OK = 0,
    CURLMSG_DONE = 1,
    CURLVERSION_FIRST = 0,
    CURL_GLOBAL_DEFAULT = 3,
    CURL_HTTP_VERSION_1_1 = 2,
    CURL_SOCKOPT_OK = 0,
    CURL_SOCKOPT_ERROR = 1,
    CURL_LOCK_DATA_SSL_SESSION = 4,
    CURLSHOPT_SHARE = 1,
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
    CURLOPT_SHARE = 10100,
    CURLOPT_PRIVATE = 10103,
    CURLOPT_NOPROXY = 10177,
    CURLOPT_PROXYHEADER = 10228,
    CURLOPT_WRITEFUNCTION = 20011,
    CURLOPT_SSL_CTX_FUNCTION = 20108,
    CURLOPT_SOCKOPTFUNCTION = 20148,
    CURLINFO_PRIVATE = 0x100015,
    CURLINFO_RESPONSE_CODE = 0x200002,
    CURLINFO_REQUEST_SIZE = 0x20000c,
    CURLINFO_HTTP_CONNECTCODE = 0x200016,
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
    EACH(CURLSH *, curl_share_init, (void))                                                        \
    EACH(int, curl_share_setopt, (CURLSH *, int, ...))                                             \
    EACH(int, curl_share_cleanup, (CURLSH *))                                                      \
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

/* Functions of the OpenSSL that libcurl uses, if any. */
static void *(*get_verify_settings)(void *context);
static int (*set_verify_flags)(void *settings, unsigned long flags);

static CURLcode allow_partial_chain(CURL *easy, void *context, void *unused) {
    (void)easy, (void)unused;
    set_verify_flags(get_verify_settings(context), 0x80000 /* X509_V_FLAG_PARTIAL_CHAIN */);
    return CURLE_OK;
}

/* Trust an issuing CA without its root, as libcurl itself does since 7.68. RHEL 8 has 7.61. */
static void trust_issuing_cas(CURL *easy) {
    const curl_version_info_data *curl = curl_version_info(CURLVERSION_FIRST);
    if (get_verify_settings && set_verify_flags && curl->version_num < 0x074400 &&
        curl->ssl_version && !strncmp(curl->ssl_version, "OpenSSL/", 8))
        curl_easy_setopt(easy, CURLOPT_SSL_CTX_FUNCTION, allow_partial_chain);
}

/* The library is never unloaded, because its DNS resolver threads may outlive a client. */
static int load_curl(void) {
    static const char *const names[] = {LICRAFT_CURL_NAMES};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        void *library = dlopen(names[i], RTLD_NOW | RTLD_LOCAL);
        if (!(library CURL_FUNCTIONS(FIND))) continue;
        *(void **)&get_verify_settings = dlsym(library, "SSL_CTX_get0_param");
        *(void **)&set_verify_flags = dlsym(library, "X509_VERIFY_PARAM_set_flags");
        return 1;
    }
    return 0;
}
#else
#include <curl/curl.h>
#define load_curl() 1
#endif

/* ---- Passing the CA certificates of a connection file to libcurl ---- */

#if defined __linux__
#include <sys/syscall.h>
#endif

#define CAINFO_BLOB ((CURLoption)40309) /* since 7.77, and not with every TLS library */

static int has_content(const char *path, const char *expected) {
    struct text found = {0};
    int is_same = read_regular_file(path, strlen(expected), 1, &found) == WAS_READ &&
                  !strcmp(found.data, expected);
    free(found.data);
    return is_same;
}

/* Copy the certificates to an anonymous file, which needs no writable directory. */
static int copy_ca_to_memory_file(struct route *route) {
#if defined SYS_memfd_create
    int file = (int)syscall(SYS_memfd_create, "licraft-ca", 1 /* MFD_CLOEXEC */);
    if (file < 0) return 0;
    snprintf(route->ca_copy, PATH_SIZE, "/proc/self/fd/%d", file);
    if (write(file, route->ca_pem, strlen(route->ca_pem)) > 0 &&
        has_content(route->ca_copy, route->ca_pem) && (route->ca_stream = fdopen(file, "r")))
        return 1;
    close(file);
#endif
    return *route->ca_copy = 0;
}

/* Make `route->ca_copy` the path of a file with the certificates. The caller holds the lock. */
static int copy_ca_to_file(struct route *route) {
    char *path = route->ca_copy;
    if (route->ca_stream || (!*path && copy_ca_to_memory_file(route))) return 1;
    if (!route->list_path || snprintf(path, PATH_SIZE, "%s-%08" PRIx32 ".crt", route->list_path,
                                      crc32_of(route->ca_pem, strlen(route->ca_pem))) >= PATH_SIZE)
        return 0;
    return (is_own_state_file(path) && has_content(path, route->ca_pem)) ||
           replace_state_file(path, route->ca_pem);
}

/* Returns 0 if libcurl needs a file, and none can be written. */
static int set_route_ca(CURL *easy, struct route *route) {
    struct {
        void *data;
        size_t size;
        unsigned flags;
    } blob = {route->ca_pem, strlen(route->ca_pem), 0};
    if (curl_easy_setopt(easy, CAINFO_BLOB, &blob) == CURLE_OK) return 1;
    lock();
    int good = copy_ca_to_file(route) && !curl_easy_setopt(easy, CURLOPT_CAINFO, route->ca_copy);
    unlock();
    return good;
}

/* ---- HTTP transport: libcurl ---- */

/* Numeric option values, because the headers may be older than the library. */
#define CA_CACHE_TIMEOUT ((CURLoption)321) /* since 7.87 */
#define EASY_QUICK_EXIT ((CURLoption)322)  /* since 7.87 */
#define MULTI_QUICK_EXIT ((CURLMoption)21) /* since 8.20 */
#define REVOKE_BEST_EFFORT (1L << 3)       /* since 7.70 */

#include <sys/stat.h>

/* A resumed TLS session verifies no certificate and yields a new session. Drop all sessions after
   this time, so that one verification is not trusted forever. */
#define REVERIFY_S DAY_S

struct curl_transport {
    CURLM *multi;
    CURLSH *tls_sessions; /* outlives the requests' easy handles; NULL until the first request */
    double reverify_at;
    struct stat ca_file; /* as it was when `tls_sessions` was created */
    int ca_file_changed;
};

struct http_call {
    CURL *easy;
    struct curl_slist *headers, *proxy_headers;
    int never_connected;
    /* A connection file's CA is trusted in addition to the system's, but libcurl cannot combine
       them. If one rejects the server, the request is restarted with the other. */
    int uses_system_cas, is_restarted;
    char url[URL_SIZE + API_PATH_SIZE], first_failure[ERROR_SIZE];
    const char *body;
};

/* Initialize libcurl, and return an error message or NULL. It is never cleaned up, because the
   application may be using it too. */
static const char *library_init(void) {
    if (!load_curl())
        return "libcurl is needed for HTTPS and was not found: install libcurl4 or libcurl";
    return curl_global_init(CURL_GLOBAL_DEFAULT) ? "libcurl could not be initialized" : NULL;
}

static CURLM *open_multi(void) {
    CURLM *multi = curl_multi_init();
    /* On cleanup, do not wait for a DNS resolver thread, which can block for a long time. */
    if (multi) curl_multi_setopt(multi, MULTI_QUICK_EXIT, 1L);
    return multi;
}

static void library_close(void *it) {
    struct curl_transport *transport = it;
    if (transport->multi) curl_multi_cleanup(transport->multi);
    if (transport->tls_sessions) curl_share_cleanup(transport->tls_sessions);
    free(transport);
}

static void *library_open(void) {
    struct curl_transport *transport = calloc(1, sizeof *transport);
    if (transport && !(transport->multi = open_multi())) return library_close(transport), NULL;
    return transport;
}

/* Close the connections but keep the TLS sessions, which another server behind the same load
   balancer can resume. Returns NULL if the transport had to be closed. */
static void *library_disconnect(void *it) {
    struct curl_transport *transport = it;
    curl_multi_cleanup(transport->multi);
    if (!(transport->multi = open_multi())) return library_close(transport), NULL;
    return transport;
}

static int is_unchanged(const struct stat *before, const struct stat *now) {
    return before->st_ino == now->st_ino && before->st_size == now->st_size &&
           before->st_mtime == now->st_mtime && before->st_ctime == now->st_ctime;
}

/* Return the TLS sessions that a new request may resume, or NULL if it must not resume any. libcurl
   offers a session only to the host and port that it came from. It does not notice a changed CA
   file, after which the sessions of servers that are no longer trusted must be dropped. */
static CURLSH *usable_tls_sessions(struct curl_transport *transport, const char *ca_path) {
    struct stat ca_file;
    if (!ca_path || stat(ca_path, &ca_file)) memset(&ca_file, 0, sizeof ca_file);
    if (transport->tls_sessions) {
        int changed = ca_file.st_size > 0 && !is_unchanged(&transport->ca_file, &ca_file);
        if (!changed && clock_s() < transport->reverify_at) return transport->tls_sessions;
        transport->ca_file_changed |= changed;
        if (curl_share_cleanup(transport->tls_sessions)) return NULL; /* a request still uses it */
    }
    transport->ca_file = ca_file, transport->reverify_at = clock_s() + REVERIFY_S;
    if ((transport->tls_sessions = curl_share_init()) &&
        curl_share_setopt(transport->tls_sessions, CURLSHOPT_SHARE, CURL_LOCK_DATA_SSL_SESSION)) {
        curl_share_cleanup(transport->tls_sessions);
        transport->tls_sessions = NULL;
    }
    return transport->tls_sessions;
}

/* Keep child processes from inheriting a socket. */
static int set_close_on_exec(void *unused, curl_socket_t connection, curlsocktype purpose) {
    (void)unused, (void)purpose;
#if defined _WIN32
    SetHandleInformation((HANDLE)connection, HANDLE_FLAG_INHERIT, 0);
    return CURL_SOCKOPT_OK;
#else
    return fcntl(connection, F_SETFD, FD_CLOEXEC) ? CURL_SOCKOPT_ERROR : CURL_SOCKOPT_OK;
#endif
}

static size_t on_response_data(char *from, size_t one, size_t count, void *into) {
    struct request *request = into;
    if (request->response.size + one * count > MAX_RESPONSE) return 0;
    add_bytes(&request->response, from, one * count);
    return request->response.failed ? 0 : one * count;
}

static void library_cancel(void *it, struct request *request) {
    struct curl_transport *transport = it;
    struct http_call *call = request->call;
    if (call->easy) curl_multi_remove_handle(transport->multi, call->easy);
    curl_easy_cleanup(call->easy);
    curl_slist_free_all(call->headers);
    curl_slist_free_all(call->proxy_headers);
    free(call);
    request->call = NULL;
}

static int start_call(void *it, struct request *request, const char *url, const char *body,
                      int failed, int uses_system_cas) {
    const struct client *client = request->client;
    struct route *route = request->server->route;
    struct curl_transport *transport = it;
    struct http_call *call = request->call = calloc(1, sizeof *call);
    if (!call) return 0;
    snprintf(call->url, sizeof call->url, "%s", url);
    call->body = body, call->uses_system_cas = uses_system_cas;
    CURL *easy = call->easy = curl_easy_init();
    call->headers = curl_slist_append(NULL, "Content-Type: application/json");
    if (!easy || !call->headers || !curl_slist_append(call->headers, "Expect:") ||
        (request->authorization && !curl_slist_append(call->headers, request->authorization)) ||
        (request->header && !curl_slist_append(call->headers, request->header)) ||
        (client->proxy_authorization &&
         !(call->proxy_headers = curl_slist_append(NULL, client->proxy_authorization))))
        return library_cancel(transport, request), 0;
    curl_easy_setopt(easy, CURLOPT_URL, url);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, call->headers);
    if (body) curl_easy_setopt(easy, CURLOPT_POSTFIELDS, body);
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    /* Even empty values override variables such as https_proxy and no_proxy. */
    curl_easy_setopt(easy, CURLOPT_PROXY, client->proxy);
    curl_easy_setopt(easy, CURLOPT_NOPROXY, "");
    curl_easy_setopt(easy, CURLOPT_PROXYHEADER, call->proxy_headers);
    /* DNS can fail too, so resolve a name again only after a failed request. libcurl also caches
       failed lookups, since 8.16 for half of this timeout. */
    curl_easy_setopt(easy, CURLOPT_DNS_CACHE_TIMEOUT, failed ? 1L : -1L);
    curl_easy_setopt(easy, EASY_QUICK_EXIT, 1L);
    curl_easy_setopt(easy, CURLOPT_SOCKOPTFUNCTION, set_close_on_exec);
    curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, request->failure);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, on_response_data);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    curl_easy_setopt(easy, CURLOPT_PRIVATE, request);
    int uses_route_ca = route->ca_pem && is_https(url) && !uses_system_cas;
    if (uses_route_ca && !set_route_ca(easy, route)) {
        strcpy(request->failure, "this libcurl needs the pool's CA in a file, and none could be "
                                 "written: set LICRAFT_CA");
        return library_cancel(transport, request), 0;
    }
    if (client->given[CA_FILE] || uses_route_ca) {
        const char *directory = NULL; /* must not contain any CA certificates */
#ifndef _WIN32
        /* Since 8.21, libcurl treats NULL as the system's CA directory. */
        if (curl_version_info(CURLVERSION_FIRST)->version_num >= 0x081500) directory = "/sys";
#endif
        if (!uses_route_ca) curl_easy_setopt(easy, CURLOPT_CAINFO, client->given[CA_FILE]);
        curl_easy_setopt(easy, CURLOPT_CAPATH, directory);
    }
#if defined LICRAFT_LOAD_CURL
    trust_issuing_cas(easy);
#endif
    const char *ca_path = client->given[CA_FILE];
    CURLSH *sessions = is_https(url) ? usable_tls_sessions(transport, ca_path) : NULL;
    if (sessions) curl_easy_setopt(easy, CURLOPT_SHARE, sessions);
    else curl_easy_setopt(easy, CURLOPT_SSL_SESSIONID_CACHE, 0L);
    /* libcurl would keep using the old CA certificates for up to a day. */
    if (transport->ca_file_changed) curl_easy_setopt(easy, CA_CACHE_TIMEOUT, 0L);
    if (request->wants_certificate) {
        /* libcurl reports certificates only after a full handshake. A retry may use any connection,
           so that a slow handshake cannot cost a seat. */
        curl_easy_setopt(easy, CURLOPT_CERTINFO, 1L);
        curl_easy_setopt(easy, CURLOPT_FRESH_CONNECT, failed ? 0L : 1L);
        curl_easy_setopt(easy, CURLOPT_SSL_SESSIONID_CACHE, 0L);
    }
    /* Schannel would reject a CA that has no revocation list, and a pool's CA has none. */
    curl_easy_setopt(easy, CURLOPT_SSL_OPTIONS, REVOKE_BEST_EFFORT);
    if (curl_multi_add_handle(transport->multi, easy) != CURLM_OK)
        return library_cancel(transport, request), 0;
    return 1;
}

/* Start a request. `failed` means that the previous request to this server failed. */
static int library_send(void *it, struct request *request, const struct client *client,
                        const char *url, const char *body, int failed) {
    (void)client;
    lock();
    int uses_system_cas = request->server->uses_system_cas;
    unlock();
    return start_call(it, request, url, body, failed, uses_system_cas);
}

static int is_verification_failure(CURLcode result) {
    return (int)result == 60 || (int)result == 77; /* the certificate, or the CAs; names vary */
}

/* Recent versions of libcurl report a pretransfer time even in this case. A failure to connect is
   not enough, because libcurl reconnects by itself if a reused connection breaks. */
static int has_never_connected(CURL *easy, CURLcode result) {
    long sent = 0;
    curl_easy_getinfo(easy, CURLINFO_REQUEST_SIZE, &sent);
    return !sent && (result == CURLE_COULDNT_RESOLVE_HOST || result == CURLE_COULDNT_CONNECT ||
                     result == CURLE_SSL_CONNECT_ERROR || is_verification_failure(result));
}

/* Return whether verification failed for another reason than the host name or the date. */
static int is_untrusted(const struct request *request, CURLcode result) {
    return is_verification_failure(result) && !strstr(request->failure, "subject name") &&
           !strstr(request->failure, "expired") && !strstr(request->failure, "not yet valid");
}

/* Restart a completed request if the other CAs may verify its server, to which nothing has been
   sent yet. Returns whether it was restarted. */
static int try_other_cas(void *it, struct request *request, CURLcode result) {
    struct http_call *call = request->call, *again;
    if (call->is_restarted && result == CURLE_OK) {
        lock();
        request->server->uses_system_cas = call->uses_system_cas;
        unlock();
    }
    if (!request->server->route->ca_pem || !is_verification_failure(result)) return 0;
    if (call->is_restarted) {
        if (is_untrusted(request, result)) strcpy(request->failure, call->first_failure);
        return 0;
    }
    strcpy(call->first_failure, request->failure);
    start_call(it, request, call->url, call->body, 0, !call->uses_system_cas);
    again = request->call, request->call = call;
    if (!again) return 0;
    strcpy(again->first_failure, call->first_failure);
    library_cancel(it, request);
    request->call = again, *request->failure = 0;
    return again->is_restarted = 1;
}

/* The server's own certificate is the first of the chain. */
static void copy_certificate(CURL *easy, struct text *into) {
    struct curl_certinfo *chain = NULL;
    if (curl_easy_getinfo(easy, CURLINFO_CERTINFO, &chain) || !chain || chain->num_of_certs < 1)
        return;
    for (const struct curl_slist *field = chain->certinfo[0]; field; field = field->next)
        if (!strncmp(field->data, "Cert:", 5)) next_certificate(field->data, into);
}

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void library_poll(void *it, double seconds) {
    CURLM *multi = ((struct curl_transport *)it)->multi;
    int running, left, ready = 0, news = 0;
    CURLMsg *message;
    curl_multi_perform(multi, &running);
    while ((message = curl_multi_info_read(multi, &left))) {
        struct request *request;
        if (message->msg != CURLMSG_DONE) continue;
        CURLcode result = message->data.result;
        curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, (char **)&request);
        news = 1;
        if (try_other_cas(it, request, result)) continue;
        request->done = 1;
        ((struct http_call *)request->call)->never_connected =
            has_never_connected(message->easy_handle, result);
        long status = 0, tunnel_status = 0;
        curl_easy_getinfo(message->easy_handle, CURLINFO_RESPONSE_CODE, &status);
        if (result == CURLE_OK || needs_no_body(request, status)) request->status = status;
        if (result == CURLE_OK && request->wants_certificate)
            copy_certificate(message->easy_handle, &request->certificate);
        curl_easy_getinfo(message->easy_handle, CURLINFO_HTTP_CONNECTCODE, &tunnel_status);
        if (tunnel_status >= 300) {
            describe_proxy_status(request->failure, request->client, tunnel_status);
            request->status = 0;
        }
        /* OpenSSL reports the same error for an expired server certificate and an expired CA. */
        if (strstr(request->failure, "certificate has expired"))
            snprintf(request->failure, ERROR_SIZE, "%s", EXPIRED_CERTIFICATE);
        if (strstr(request->failure, "unable to get local issuer certificate") ||
            (*request->server->route->file && is_untrusted(request, result)))
            snprintf(request->failure, ERROR_SIZE, "its certificate is not trusted: %s", CA_ADVICE);
        if (!*request->failure)
            snprintf(request->failure, ERROR_SIZE, "%s", curl_easy_strerror(result));
    }
    if (news || seconds <= 0) return;
    double before = clock_s();
    curl_multi_wait(multi, NULL, 0, (int)(seconds * 1000) + 1, &ready);
    if (!ready && clock_s() - before < seconds / 2) nap(); /* libcurl had no socket to wait on */
}

static int has_reached(const struct request *request, CURLINFO point) {
    const struct http_call *call = request->call;
    double took_s = 0;
    curl_easy_getinfo(call->easy, point, &took_s);
    return took_s > 0;
}

static int library_has_sent(const struct request *request) {
    const struct http_call *call = request->call;
    return !call->never_connected && has_reached(request, CURLINFO_PRETRANSFER_TIME);
}

static int library_is_resolving(const struct request *request) {
    return !has_reached(request, CURLINFO_NAMELOOKUP_TIME);
}
#endif


/* ---- Choosing the HTTP transport for a request ----
   The library is libcurl or WinHTTP. The client uses its own sockets in these cases:

   -DLICRAFT_LOAD_CURL, -DLICRAFT_NO_CURL   for plain HTTP, so that libcurl is optional
   -DLICRAFT_WINHTTP                        for HTTPS with a private CA, and with a proxy; see
                                            schannel.c */

/* The connections and the requests in progress of one session. */
struct transport {
    void *library; /* NULL until a request needs it */
    int library_calls;
    int reopen_library; /* its connections must not be used again */
#if defined OWN_SOCKETS
    struct socket_transport sockets;
#endif
};

static const char *library_failure; /* why the library is unusable, or NULL */
static const char *sockets_failure;

static void begin_transports(void) {
    library_failure = library_init();
#if defined LICRAFT_WINHTTP
    if (!load_winsock() || !load_schannel())
        sockets_failure = "ca_file and proxy need ws2_32.dll and secur32.dll, which could not be "
                          "loaded: instead of ca_file, use the Windows trust store";
#endif
}

static int uses_sockets(const struct client *client, const struct server *server) {
    (void)client, (void)server;
#if defined LICRAFT_WINHTTP
    return *client->proxy ||
           (is_https(server->url) && (client->given[CA_FILE] || server->route->ca_pem));
#elif defined OWN_SOCKETS
    return !is_https(server->url);
#else
    return 0;
#endif
}

/* Return why this build or this machine cannot send requests to a server, or NULL if it can. */
static const char *transport_failure(const struct client *client, const struct server *server) {
    return uses_sockets(client, server) ? sockets_failure : library_failure;
}

/* Initialize the transports. It is an error if none of the client's servers can be contacted.
   Returns a result code and sets `error`. */
static int transport_init(const struct client *client, licraft_error *error) {
    const char *failure = NULL;
    once(begin_transports);
    for (const struct route *route = client->routes; route; route = route->next)
        for (const struct server *server = route->servers; server; server = server->next)
            if (!(failure = transport_failure(client, server))) return LICRAFT_OK;
    return failure ? set_error(error, LICRAFT_FAILED, "%s", failure) : LICRAFT_OK;
}

/* Return whether `ca_file` is usable. For Schannel, this also loads it. */
static int transport_check_ca(struct client *client) {
#if defined LICRAFT_WINHTTP
    struct text text = {0};
    HCERTSTORE store = read_file(client->given[CA_FILE], &text) ? make_cert_store(text.data) : NULL;
    client->ca_pem = text.data;
    return store && CertCloseStore(store, 0);
#else
    FILE *file = fopen(client->given[CA_FILE], "r");
    return file && !fclose(file);
#endif
}

/* Add the PEM text of the trusted CAs. libcurl rereads the file, so a new one takes effect. */
static void transport_read_cas(const struct client *client, struct text *pem) {
    add(pem, client->ca_pem ? client->ca_pem : "");
#ifndef _WIN32
    struct stat file; /* reading a pipe would leave nothing for libcurl */
    if (stat(client->given[CA_FILE], &file) || !S_ISREG(file.st_mode)) return;
#endif
    if (!client->ca_pem) read_file(client->given[CA_FILE], pem);
}

static void *transport_open(void) {
    return calloc(1, sizeof(struct transport));
}

static void transport_close(struct transport *transport) {
    if (transport->library) library_close(transport->library);
#if defined OWN_SOCKETS
    sockets_close(&transport->sockets);
#endif
    free(transport);
}

/* Make later requests open new connections. */
static void transport_disconnect(struct transport *transport) {
    transport->reopen_library = transport->library != NULL;
#if defined OWN_SOCKETS
    close_connections(transport->sockets.idle);
    transport->sockets.idle = NULL;
#endif
}

/* Start a request. `failed` means that the previous request to this server failed. Returns 0 if out
   of memory. */
static int transport_send(struct transport *transport, struct request *request,
                          const struct client *client, const char *url, const char *body,
                          int failed) {
    const char *failure = transport_failure(client, request->server);
    if (failure) {
        snprintf(request->failure, ERROR_SIZE, "%s", failure);
        return request->done = 1;
    }
#if defined OWN_SOCKETS
    if ((request->uses_sockets = uses_sockets(client, request->server)))
        return sockets_send(&transport->sockets, request, client, url, body, failed);
#endif
    if (transport->reopen_library && !transport->library_calls) {
        transport->library = library_disconnect(transport->library);
        transport->reopen_library = 0;
    }
    if (!transport->library && !(transport->library = library_open())) return 0;
    if (!library_send(transport->library, request, client, url, body, failed)) return 0;
    transport->library_calls++;
    return 1;
}

/* Cancel a request if it is still in progress, and free the transport's state for it. */
static void transport_cancel(struct transport *transport, struct request *request) {
    if (!request->call) return;
#if defined OWN_SOCKETS
    if (request->uses_sockets) {
        sockets_cancel(&transport->sockets, request);
        return;
    }
#endif
    library_cancel(transport->library, request);
    transport->library_calls--;
}

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void transport_poll(struct transport *transport, double seconds) {
#if defined OWN_SOCKETS
    /* There is no way to wait for both transports at once, so they take short turns. */
    if (transport->library_calls && transport->sockets.calls) seconds = min_of(seconds, TICK_S);
    sockets_poll(&transport->sockets, transport->library_calls ? 0 : seconds);
#else
    if (!transport->library_calls) nap();
#endif
    if (transport->library_calls) library_poll(transport->library, seconds);
}

/* Return whether the server may have received the request. */
static int has_arrived(const struct request *request) {
    if (!request->call) return 0;
#if defined OWN_SOCKETS
    if (request->uses_sockets) return ((const struct socket_call *)request->call)->arrived;
#endif
    return library_has_sent(request);
}

static int is_looking_up(const struct request *request) {
#if defined OWN_SOCKETS
    if (request->uses_sockets)
        return ((const struct socket_call *)request->call)->stage == CALL_RESOLVING;
#endif
    return library_is_resolving(request);
}

/* Return the reason that a request has no response. */
static const char *request_error(const struct request *request) {
    return *request->failure        ? request->failure
           : !request->call         ? "no memory for a request"
           : is_looking_up(request) ? "the DNS lookup did not complete"
                                    : "did not respond";
}


/* ---- Warning that the pool's CA certificate is about to expire ----
   `licraft renew` renews the pool's CA, but cannot update the clients' copies of ca.crt. The Python
   client applies the same rule. */

#define CA_WARNING_S (30 * 86400.0)
#define CA_INTERVAL_S 86400.0

/* The expiry of the CA certificates in a PEM file. */
struct ca_summary {
    int count, any_expires_soon;
    double expires_s; /* of the CA that verifies the server; 0 if there is none */
};

static int expires_soon(double expires_s, double now_s) {
    return now_s < expires_s && expires_s <= now_s + CA_WARNING_S;
}

/* Summarize when the CAs in `pem` expire. A renewed CA keeps its name, and one valid copy is
   enough, so the latest expiry applies. If no CA has the name of the server's `issuer`, an
   intermediate CA signed the server's certificate, and any of the CAs may be the root. */
static struct ca_summary summarize_cas(const char *pem, struct der issuer, double now_s) {
    struct ca_summary summary = {0, 0, 0};
    struct certificate ca;
    struct text bytes = {0};
    double issuer_expires_s = 0;
    while ((pem = next_certificate(pem, &bytes))) {
        if (!parse_certificate(&bytes, &ca) || !ca.is_ca) continue;
        summary.count++;
        summary.any_expires_soon |= expires_soon(ca.expires_s, now_s);
        summary.expires_s = max_of(summary.expires_s, ca.expires_s);
        if (der_equals(ca.subject, issuer))
            issuer_expires_s = max_of(issuer_expires_s, ca.expires_s);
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
    const struct route *route = server->route;
    if (!(client->given[CA_FILE] || route->ca_pem) || !is_https(server->url)) return;
    lock();
    int due = wall_s() >= route->ca_check_due_s;
    unlock();
    if (!due) return;
    if (route->ca_pem) add(&check->pem, route->ca_pem);
    else transport_read_cas(client, &check->pem);
    struct ca_summary summary = summarize_cas(check->pem.data, unknown, wall_s());
    /* Fetching the certificate can cost a new connection, so do it only if it affects the
       result. */
    check->needs_certificate = summary.count > 1 && summary.any_expires_soon;
}

/* The check stays due until a server has responded. */
static void end_ca_check(struct ca_check *check, struct client *client,
                         const struct request *request) {
    if (check->pem.data && request->status) {
        struct certificate server = {{NULL, 0}, {NULL, 0}, 0, 0};
        double now_s = wall_s();
        struct route *route = request->server->route;
        char date[32];
        parse_certificate(&request->certificate, &server);
        double expires_s = summarize_cas(check->pem.data, server.issuer, now_s).expires_s;
        lock();
        if (now_s >= route->ca_check_due_s) { /* another thread may have been faster */
            route->ca_check_due_s = now_s + CA_INTERVAL_S;
            route->ca_warning_pending = expires_soon(expires_s, now_s);
            *route->ca_warning.text = 0;
            if (route->ca_warning_pending)
                set_error(
                    &route->ca_warning, 0,
                    "the certificate authority in %.300s expires on %.10s, and no license server "
                    "can be reached after that: ask your administrator for the pool's new %s",
                    route->ca_pem ? route->file : client->given[CA_FILE],
                    format_iso_time(expires_s, date), route->ca_pem ? "connection file" : "ca.crt");
            cond_notify_all(&client->changed);
        }
        unlock();
    }
    free(check->pem.data);
}


/* ---- Requests ---- */

/* A set of connections, used by one thread at a time. */
struct session {
    struct client *client;
    struct route *route; /* where requests go that are not about a seat with a home server */
    void *transport;
    int for_heartbeats; /* this session sends the heartbeats */
    int yields;         /* cancel when a seat is due for renewal */
    uintptr_t claim;    /* cancel when this claim ends; 0 for none */
    double until;       /* if nonzero, a deadline that overrides the other ways to cancel */
    double linger_s;    /* how long requests may continue once the client is closing */
    double connect_s;   /* if nonzero, the timeout for a connection and its TLS handshake */
    struct session *owner; /* if not NULL, cancel when that session is canceled */
    int is_patient;     /* stay with a silent server that has the request (see `is_patient`) */
    int has_met_silence; /* the checkin of a recorded seat has just timed out */
    const char *header; /* an additional header line for POST requests, or NULL */
    struct sigpipe_guard sigpipe_guard;
    /* Called repeatedly while a request waits in a server's queue. */
    void (*on_poll)(struct session *, struct server *);
    void *with;
    double polled_at; /* when `on_poll` sent a request that is still unanswered, or 0 */
    struct server_watch *watch; /* not NULL while a checkout request may wait in a queue */
};

/* A server's response. If none arrived, `status` is 0 and `failure` has the reason. */
struct response {
    long status;
    const char *body; /* JSON, or NULL */
    char *text;
    double sent_at, took_s;
    int silent; /* the request timed out or was canceled */
    /* `arrived`: the server may have received the request. `broken`: the connection then closed. */
    int arrived, broken;
    int alive;      /* a health check at the same URL got a response meanwhile */
    int was_lost;   /* the request was abandoned because its server or its connection has failed */
    int superseded; /* another attempt with the same ID has replaced this queued request */
    int refers;     /* a site has denied the request, and its parent pool may grant it */
    char failure[ERROR_SIZE];
};

static int session_open(struct session *session, struct client *client) {
    memset(session, 0, sizeof *session);
    session->client = client;
    lock();
    client->sessions++;
    if (client->idle_count) session->transport = client->idle[--client->idle_count];
    unlock();
    block_sigpipe(&session->sigpipe_guard);
    return session->transport || (session->transport = transport_open());
}

static void session_close(struct session *session) {
    struct client *client = session->client;
    void *unused = session->transport;
    lock();
    if (unused && client->idle_count < MAX_IDLE_TRANSPORTS) {
        client->idle[client->idle_count++] = unused;
        unused = NULL;
    }
    unlock();
    if (unused) transport_close(unused);
    restore_sigpipe(&session->sigpipe_guard);
    lock();
    if (!--client->sessions)
        for (struct route *route = client->routes; route; route = route->next)
            forget_servers(client, route);
    cond_notify_all(&client->changed);
    unlock();
}

/* Start a POST of `body`, which must outlive the request, or a GET if `body` is NULL. */
static int request_begin(struct session *session, struct request *request, struct server *server,
                         const char *path, const char *body, int wants_certificate) {
    char url[URL_SIZE + API_PATH_SIZE];
    memset(request, 0, sizeof *request);
    request->client = session->client, request->wants_certificate = wants_certificate;
    request->server = server;
    request->header = body ? session->header : NULL;
    snprintf(url, sizeof url, "%s%s", server->url, path);
    lock();
    int failed = server->failed_at > 0;
    if (server->route->authorization) request->authorization = server->route->authorization->line;
    unlock();
    return transport_send(session->transport, request, session->client, url, body, failed);
}

static void request_end(struct session *session, struct request *request) {
    transport_cancel(session->transport, request);
    free(request->response.data);
    free(request->certificate.data);
    memset(request, 0, sizeof *request);
}

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void session_poll(struct session *session, double seconds) {
    transport_poll(session->transport, min_of(seconds, 0.1));
}

/* Return the seconds until the next seat renewal, seat expiry or, optionally, cleanup is due. */
static double seconds_until_due(struct client *client, int cleanups) {
    double now = clock_s(), until = MAX_TTL_S + now;
    int held = 0;
    lock();
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        double end = seat->sent_at + seat->ttl;
        if (seat->busy || seat->state != HELD) continue;
        until = min_of(until, min_of(seat->due_at, end));
        held = 1;
    }
    if (!held) until = now + CLOCK_POLL_S;
    for (struct cleanup *cleanup = cleanups ? client->cleanups : NULL; cleanup;
         cleanup = cleanup->next)
        until = min_of(until, cleanup->due_at);
    unlock();
    return until > now ? until - now : 0;
}

static struct claim *live_claim(uintptr_t handle);

static int is_canceled(struct session *session) {
    if (session->owner) return is_canceled(session->owner);
    if (session->until > 0) return clock_s() > session->until;
    lock();
    const struct client *client = session->client;
    int over = (client->closing && clock_s() >= client->closing_at + session->linger_s) ||
               (session->claim && !live_claim(session->claim));
    if (session->for_heartbeats) record_activity(session->client, 0.1);
    unlock();
    return over || (session->yields && seconds_until_due(session->client, 0) <= 0);
}

/* Return whether another server behind the same URL might handle a request that failed like this.
 */
static int is_worth_repeating(const struct response *response) {
    return response->silent || response->broken || response->superseded ||
           (response->status >= 502 && response->status <= 504);
}

/* Write the path that lists this client's queued requests into API_PATH_SIZE bytes. */
static const char *format_queue_path(const struct client *client, char *path) {
    static const char unescaped[] = "0123456789abcdef"; /* covers a random ID */
    const char *id = effective_client_id(client);
    for (size_t at = strlen(strcpy(path, "/v1/queue?id=")); *id && at + 4 < API_PATH_SIZE; id++)
        at += (size_t)snprintf(path + at, 4, strchr(unescaped, *id) ? "%c" : "%%%02X",
                               (unsigned char)*id);
    return path;
}

static int lists_no_request(const struct request *queue) {
    const char *waiting = json_member(json_validate(queue->response.data), "waiting");
    return queue->status == 200 && waiting && !json_first(waiting);
}

static int replace_token(struct route *route, const char *rejected, const char *problem);
static void reload_servers(struct route *route);

enum failure { NO_FAILURE, CONNECTION_FAILED, SERVER_FAILED };
static enum failure watch_server(struct session *session, struct server_watch *watch);

/* Send a request to one server, with a timeout of `timeout_s`. If `wait_s` is 0 or more, the server
   may queue the request. In that case the timeout triggers a health check, and the request is
   abandoned if that check fails too. After that, the session's watch decides.

   Behind a load balancer, a healthy server may answer that check while the request is stuck at a
   hung one. There, an overdue request is abandoned sooner, and the later checks ask whether the
   pool has queued it. */
static void call_server(struct session *session, struct server *server, const char *path,
                        const char *body, double timeout_s, double wait_s,
                        struct response *response) {
    struct request request, probe = {0};
    struct ca_check ca_check;
    char queue_path[API_PATH_SIZE];
    begin_ca_check(&ca_check, session->client, server);
    int balancer = may_be_balancer(server), checks_queue = 0, missed = 0;
    double overdue_s = balancer ? clamp(1.5, 4 * timeout_s, RESPONSE_S) : RESPONSE_S;
    double now = clock_s(), probe_at = now + timeout_s, overdue_at = now + wait_s + overdue_s;
    double connect_by = now + session->connect_s;
    enum failure failure = NO_FAILURE;
    memset(response, 0, sizeof *response);
    response->sent_at = now;
    int begun = request_begin(session, &request, server, path, body, ca_check.needs_certificate);
    while (begun && !request.done && !is_canceled(session)) {
        now = clock_s();
        if (response->alive && balancer && now > overdue_at) break;
        if (session->connect_s > 0 && !has_arrived(&request)) {
            if (is_looking_up(&request)) connect_by = now + session->connect_s;
            if (now > connect_by) break;
        }
        if (session->watch) {
            if ((failure = watch_server(session, session->watch))) break;
            balancer = may_be_balancer(server);
            if (!balancer && (response->alive || (session->is_patient && has_arrived(&request)))) {
                request_end(session, &probe);
                probe_at = overdue_at = response->sent_at + wait_s + RESPONSE_S;
            }
        }
        if (now >= probe_at) {
            /* A check of the queue may itself have reached a hung server, so it gets two tries. */
            if (wait_s < 0 || now > overdue_at || (probe.call && (!checks_queue || missed++)))
                break;
            request_end(session, &probe);
            if (!request_begin(session, &probe, server,
                               checks_queue ? format_queue_path(session->client, queue_path)
                                            : "/healthz",
                               NULL, 0))
                break;
            probe_at = now + (checks_queue ? RESPONSE_S : timeout_s);
        }
        if (session->on_poll && wait_s > 0) session->on_poll(session, server);
        session_poll(session, probe_at - now);
        if (probe.done) {
            int lives = probe.status && !(checks_queue && lists_no_request(&probe));
            request_end(session, &probe);
            if (!lives && !request.done) break;
            probe_at = clock_s() + (wait_s > 0 ? QUEUE_CHECK_S : timeout_s);
            if (balancer && wait_s > 0 && !checks_queue)
                checks_queue = 1, probe_at = response->sent_at + overdue_s;
            response->alive = 1, missed = 0;
        }
    }
    response->took_s = clock_s() - response->sent_at;
    response->silent = begun && !request.done;
    response->arrived = has_arrived(&request);
    snprintf(response->failure, sizeof response->failure, "%s", request_error(&request));
    if (request.status) {
        response->status = request.status;
        response->text = request.response.data;
        request.response.data = NULL;
        response->body = json_validate(response->text);
    } else {
        response->broken = (request.done || failure == CONNECTION_FAILED) && response->arrived;
        response->was_lost = failure != NO_FAILURE;
    }
    /* A TCP load balancer sends all requests of a connection to the same server. */
    if (failure || (balancer && is_worth_repeating(response)))
        transport_disconnect(session->transport);
    end_ca_check(&ca_check, session->client, &request);
    request_end(session, &probe);
    int has_new_token = request.status == 401 &&
                        replace_token(server->route, request.authorization, response->body);
    request_end(session, &request);
    if (!has_new_token) return;
    free(response->text);
    call_server(session, server, path, body, timeout_s, wait_s, response);
}

static const char *proxy_label(const struct client *client) {
    return *client->proxy ? " through the proxy " : "";
}

/* Return whether a URL is only a host, so that its port may have been forgotten. */
static int is_missing_port(const char *url) {
    const char *host = strstr(url, "://") + 3, *bracket = strchr(host, ']');
    return !strpbrk(bracket ? bracket : host, ":/");
}

static void set_unreachable(licraft_error *error, const struct client *client,
                            const struct server *server, const char *reason) {
    const char *file = server->route->file;
    int trusts_file = *file && !client->given[CA_FILE];
    licraft_error why;
    if (trusts_file && strstr(reason, CA_ADVICE))
        set_error(
            &why, 0,
            "its certificate is not signed by the CA in the connection file %s: " NEW_FILE_ADVICE,
            file);
    else if (trusts_file && !strcmp(reason, EXPIRED_CERTIFICATE))
        set_error(
            &why, 0,
            "its certificate has expired, or the one in the connection file %s: " NEW_FILE_ADVICE,
            file);
    else if (!*file && !client->is_service && is_missing_port(server->url) &&
             !strstr(reason, "certificate"))
        set_error(&why, 0, "%s (the URL has no port; license servers usually use 7700)", reason);
    else set_error(&why, 0, "%s", reason);
    set_error(error, LICRAFT_UNAVAILABLE, "%s%s%s: %s", server->url, proxy_label(client),
              client->proxy, why.text);
}

static void set_unauthorized(licraft_error *error, int code, const struct route *route,
                             const char *detail) {
    if (route->uses_file_token)
        set_error(error, code,
                  "the pool rejects the access token in the connection file %s: " NEW_FILE_ADVICE,
                  route->file);
    else set_error(error, code, "%s", detail);
}

/* Only a checkout can be REFERRED, from a site to its parent pool. */
enum outcome { DONE, FINAL, TRY_NEXT, REFERRED };

/* Classify a response as a success (DONE), an error that every server would return (FINAL), or a
   failure to retry on another server (TRY_NEXT). Other services also respond with JSON, so
   `expected` names a member that only a license server's response has, or is NULL if a success
   has no body. */
static enum outcome classify_response(struct client *client, struct server *server,
                                      struct response *response, const char *expected,
                                      licraft_error *error) {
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
    const char *code = json_member(response->body, "code"),
               *found = json_member(response->body, "type");
    char detail[2000] = "";
    int done = expected ? response->status / 100 == 2 && json_member(response->body, expected)
                        : response->status == 204,
        known = LICRAFT_DENIED;
    int problem = found && !strncmp(found, type, sizeof type - 1);
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (json_equals(code, codes[i].name)) problem = 1, known = codes[i].code;
    for (size_t i = 0; i < sizeof harmless / sizeof *harmless; i++)
        if (json_equals(code, harmless[i])) problem = 1, response->arrived = 0;
    problem &= json_string(json_member(response->body, "detail"), detail, sizeof detail);
    int elsewhere = !done && !problem;
    for (size_t i = 0; i < sizeof passing / sizeof *passing; i++)
        elsewhere |= response->status == passing[i];
    response->superseded = problem && json_equals(code, "superseded");
    const char *use_parent = json_member(response->body, "use_parent");
    response->refers = problem && use_parent && *use_parent == 't';
    lock();
    server->failed_at = 0;
    if (elsewhere) record_failure(server);
    if ((done || problem) && learn_servers(server, json_member(response->body, "servers")))
        save_server_list(server->route);
    server->is_site |= response->refers;
    spread_site_mark(server);
    unlock();
    if (done) return DONE;
    if (elsewhere && !problem) reload_servers(server->route);
    elsewhere |= response->superseded;
    int by_proxy = *client->proxy && !is_https(server->url) && !problem &&
                   is_proxy_challenge(response->status);
    if (by_proxy) {
        describe_proxy_status(response->failure, client, response->status);
        response->arrived = 0;
    }
    if (!elsewhere && response->status == 401)
        set_unauthorized(error, known, server->route, detail);
    else if (!elsewhere) set_error(error, known, "%s", detail);
    else if (!response->status || by_proxy)
        set_unreachable(error, client, server, response->failure);
    else if (problem) set_error(error, LICRAFT_UNAVAILABLE, "%s: %s", server->url, detail);
    else
        set_error(error, LICRAFT_UNAVAILABLE,
                  "%s%s%s: responded with status %ld, but not in the format of a license server",
                  server->url, proxy_label(client), client->proxy, response->status);
    return elsewhere ? TRY_NEXT : FINAL;
}


/* ---- The failover order ---- */

#define MAX_REPEATS 7 /* further attempts at a possible load balancer, as in the Python client */
/* How long after a walk's deadline a request that timed out is still repeated. It is longer if a
   health check has shown that some server behind the URL is alive. */
#define REPEAT_SILENT_S 1.2
#define REPEAT_ALIVE_S 6.0

/* Which pool to use if the application has configured both a site and its parent. */
enum side { ANY_POOL, AT_SITE, AT_PARENT };

/* An iterator that visits each server once, in failover order. It then returns to the possible load
   balancers that failed, because the next request there may reach a working server. */
struct server_walk {
    struct server *home; /* tried first; if NULL, the server that last granted seats */
    int trusted;         /* try `home` first even if it failed recently */
    enum side side;
    double suspect_s;
    double deadline;
    char asked[MAX_SERVERS], repeats[MAX_SERVERS];
    double repeat_until[MAX_SERVERS]; /* 0 if no repeat is planned */
};

static const struct route *find_walk_route(const struct session *session,
                                           const struct server_walk *walk) {
    return walk->home ? walk->home->route : session->route;
}

static int is_on_side(const struct server *server, enum side side) {
    return side == ANY_POOL || server->is_site == (side == AT_SITE);
}

/* Plan another attempt at a possible load balancer, if `response` gives a reason for one. */
static void plan_repeat(struct server_walk *walk, const struct server *server,
                        const struct response *response) {
    if (!is_worth_repeating(response) || !may_be_balancer(server)) return;
    walk->repeat_until[server->number] =
        !response->silent ? clock_s() + DAY_S
                          : walk->deadline + (response->alive ? REPEAT_ALIVE_S : REPEAT_SILENT_S);
}

/* Return the server with a planned repeat that has had the fewest so far, or NULL. */
static struct server *next_repeat(const struct session *session, struct server_walk *walk) {
    const struct route *route = find_walk_route(session, walk);
    struct server *best = NULL;
    lock();
    for (struct server *server = route->servers; server; server = server->next)
        if (clock_s() < walk->repeat_until[server->number] && is_on_side(server, walk->side) &&
            walk->repeats[server->number] < (best ? walk->repeats[best->number] : MAX_REPEATS))
            best = server;
    if (best) walk->repeats[best->number]++, walk->repeat_until[best->number] = 0;
    unlock();
    return best;
}

/* Return the next server that has not been asked yet, or NULL. */
static struct server *next_server(const struct session *session, struct server_walk *walk) {
    const struct route *route = find_walk_route(session, walk);
    struct server *best = NULL;
    double lowest = 0, now = clock_s();
    lock();
    struct server *home = walk->home ? walk->home : route->preferred;
    int is_earlier = !walk->home && home && home->pool; /* configured before the pool of `home` */
    for (struct server *server = route->servers; server; server = server->next) {
        if (is_earlier && server->given && server->pool == home->pool) is_earlier = 0;
        int suspected = server->failed_at > 0 && now < server->failed_at + walk->suspect_s;
        double rank = server == home && walk->trusted ? -2
                      : suspected                     ? 2 * UNLISTED + server->failed_at
                      : server == home                ? -1
                                                      : server->place;
        if (walk->asked[server->number] || (server->place == UNLISTED && server != walk->home))
            continue;
        if (!is_on_side(server, walk->side)) continue;
        /* A new request starts at the site, even if the parent has granted the previous one. */
        if (!walk->home && server->is_site && !suspected) rank -= 2 * UNLISTED;
        /* A site that has not referred any request is known only by its place in the list. */
        else if (is_earlier && server->given && !suspected && server->return_at > 0 &&
                 now >= server->return_at)
            rank -= UNLISTED;
        /* Only the pool that granted a seat can renew it or check it in. */
        if (walk->home && walk->home->pool && server->pool && server->pool != walk->home->pool)
            continue;
        if (!best || rank < lowest) best = server, lowest = rank;
    }
    if (best) walk->asked[best->number] = 1;
    unlock();
    return best;
}

static void add_reason(char *reasons, const char *reason) {
    if (strstr(reasons, reason)) return; /* a repeat has failed in the same way */
    if (*reasons) strncat(reasons, "; ", REASONS_SIZE - 1 - strlen(reasons));
    size_t size = strlen(reasons);
    while (*reason && size < REASONS_SIZE - 1) reasons[size++] = *reason++;
    reasons[size] = 0;
}

/* Return the next server in `walk` that responds to a health check. All remaining servers are
   probed in parallel, because waiting for each timeout in turn would be slow. Errors from
   unreachable servers are appended to `reasons`. */
static struct server *next_reachable(struct session *session, struct server_walk *walk,
                                     double timeout_s, char *reasons) {
    struct request probes[MAX_SERVERS];
    struct server *servers[MAX_SERVERS], *found = NULL;
    double until = clock_s() + timeout_s;
    int count = 0, left;
    while (count < MAX_SERVERS && (servers[count] = next_server(session, walk))) count++;
    if (count < 2) return count ? *servers : NULL;
    for (int i = 0; i < count; i++)
        request_begin(session, &probes[i], servers[i], "/healthz", NULL, 0);
    do {
        session_poll(session, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (probes[i].status) found = servers[i];
            left += !probes[i].done;
        }
    } while (left && !found && clock_s() < until && !is_canceled(session));
    for (int i = 0; i < count; i++) {
        licraft_error why;
        if (found && (!probes[i].done || probes[i].status)) {
            walk->asked[servers[i]->number] = servers[i] == found; /* others may be tried later */
        } else {
            struct response response = {.silent = !probes[i].done};
            plan_repeat(walk, servers[i], &response);
            set_unreachable(&why, session->client, servers[i], request_error(&probes[i]));
            if (reasons) add_reason(reasons, why.text);
            lock();
            record_failure(servers[i]);
            unlock();
        }
        request_end(session, &probes[i]);
    }
    if (!found) reload_servers(servers[0]->route);
    return found;
}

/* Return where to send a request next, or NULL. With `probe`, a server that has not been asked yet
   must first pass a health check. */
static struct server *next_attempt(struct session *session, struct server_walk *walk, int probe,
                                   double timeout_s, char *reasons) {
    struct server *server =
        probe ? next_reachable(session, walk, timeout_s, reasons) : next_server(session, walk);
    return server ? server : next_repeat(session, walk);
}

/* The caller holds the lock. */
static struct pool_choice **find_choice(struct client *client, const char *feature) {
    struct pool_choice **at = &client->choices;
    while (*at && strcmp((*at)->feature, feature)) at = &(*at)->next;
    return at;
}

static struct route *recall_route(struct client *client, const char *feature) {
    lock();
    const struct pool_choice *choice = *find_choice(client, feature);
    struct route *route = choice ? choice->route : client->routes;
    unlock();
    return route;
}

/* Start later requests for a feature at this route. The caller holds the lock. */
static void remember_route(struct client *client, const char *feature, struct route *route) {
    if (!has_several_routes(client) || strlen(feature) >= FEATURE_SIZE) return;
    struct pool_choice **at = find_choice(client, feature);
    if (*at || (*at = calloc(1, sizeof **at)))
        strcpy((*at)->feature, feature), (*at)->route = route;
}


/* ---- Watching the server at which a request waits ----
   A client cannot tell a hung server from a busy one. The pool can, because a busy server keeps its
   lease. Servers of every release answer a heartbeat without tokens with their list. The periods
   are those of licraft/client/checkouts/server_watch.py.

   The pool cannot see that a client has lost its route to a server, but the client's connections
   fail. Through an HTTP proxy they do not, so there a server is also left if only its peers keep
   answering. */

#ifndef WATCH_S
#define WATCH_S 3.0
#endif
#define OUTAGE_WATCH_S 15.0
#define MAX_WATCH_S 20.0
#define WATCHES_PER_S 50 /* how often the requests in one queue ask in total */
#define MAX_SILENCE_S 3.0
#define MAX_WATCH_REQUESTS 4
#define MAX_MISSES 2

struct server_watch {
    struct server *server;
    double period_s, round_at, next_at; /* the next round, and the next request of this round */
    struct server_walk walk;
    /* The first request goes to `server`. If it is not answered, it outlasts its round. */
    struct request asked[MAX_WATCH_REQUESTS];
    double first_sent_at;
    int count, down_count;
    int misses; /* the rounds in a row in which a peer has answered in place of `server` */
    char body[64];
};

static void end_watch_requests(struct session *session, struct server_watch *watch, int kept) {
    while (watch->count > kept) request_end(session, &watch->asked[--watch->count]);
}

static void begin_watch_round(struct session *session, struct server_watch *watch) {
    end_watch_requests(session, watch, has_arrived(watch->asked));
    watch->walk = (struct server_walk){.home = watch->server, .trusted = 1, .suspect_s = SUSPECT_S};
    watch->next_at = watch->round_at > 0 ? clock_s() : FOREVER_S; /* the first round only waits */
    lock();
    if (watch->round_at <= 0) watch->down_count = watch->server->down_count;
    watch->round_at = clock_s() + watch->period_s * (0.8 + 0.4 * random_fraction(session->client));
    snprintf(watch->body, sizeof watch->body, "{\"tokens\":[],\"servers_version\":%.0f}",
             watch->server->version);
    unlock();
}

/* Return what the outcome of one of the watch's requests shows. Silence alone proves nothing. */
static enum failure read_watch_response(struct session *session, struct server_watch *watch,
                                        const struct request *asked) {
    struct server *own = watch->server, *from = asked->server;
    struct response response = {.status = 200, .body = json_validate(asked->response.data)};
    if (!asked->status && from == own && has_arrived(asked)) return CONNECTION_FAILED;
    if (asked->status != 200 ||
        classify_response(session->client, from, &response, "results", NULL) != DONE)
        return NO_FAILURE;
    lock();
    int is_same_pool = !own->pool || own->pool == from->pool, is_down = own->is_down;
    int is_direct = own->listed == 1, down_count = from->down_count;
    unlock();
    if (!is_same_pool) return NO_FAILURE;
    if (is_down) return SERVER_FAILED;
    /* Behind a load balancer, any server that has just failed may have the request. */
    if (!is_direct && down_count > watch->down_count) return CONNECTION_FAILED;
    watch->misses = from == own ? 0 : watch->misses + (watch->next_at < FOREVER_S);
    if (is_direct && *session->client->proxy && watch->misses >= MAX_MISSES) return SERVER_FAILED;
    watch->down_count = down_count, watch->next_at = FOREVER_S;
    /* An open connection that has been silent since the previous round is dead if a newer one
       works, or if the pool is reachable and no new one can be opened. */
    double long_ago = clock_s() - 0.8 * watch->period_s;
    int is_silent = !watch->asked->done && has_arrived(watch->asked);
    is_silent = (is_silent && watch->first_sent_at < long_ago) ||
                (session->polled_at > 0 && session->polled_at < long_ago);
    if (!is_silent) return NO_FAILURE;
    if (from == own) return CONNECTION_FAILED;
    const struct request *newer = &watch->asked[watch->asked[1].server == own];
    return newer->server == own && !has_arrived(newer) ? SERVER_FAILED : NO_FAILURE;
}

/* Once per period, ask the server, or else its peers. Call this often: it does not block. */
static enum failure watch_server(struct session *session, struct server_watch *watch) {
    for (struct request *asked = watch->asked; asked < watch->asked + watch->count; asked++) {
        if (!asked->done) continue;
        enum failure failure = read_watch_response(session, watch, asked);
        request_end(session, asked);
        if (failure) return failure;
    }
    if (clock_s() >= watch->round_at) begin_watch_round(session, watch);
    if (clock_s() < watch->next_at || watch->count == MAX_WATCH_REQUESTS) return NO_FAILURE;
    struct server *next = next_server(session, &watch->walk);
    if (!next && !may_be_balancer(watch->server)) return NO_FAILURE;
    if (!watch->count) watch->first_sent_at = clock_s();
    request_begin(session, &watch->asked[watch->count++], next ? next : watch->server,
                  "/v1/heartbeats", watch->body, 0);
    watch->next_at = clock_s() + min_of(watch->period_s / 3, MAX_SILENCE_S);
    return NO_FAILURE;
}


/* ---- Canceled codes and leaked pool keys, as in licraft/schema/refusal_list.py ---- */

#define ALWAYS_REFUSED "0001-01-01" /* the last day of an entry without a date */
#define ENTRY_CHARACTERS "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_:-"
#define SKIP_DIGITS 6
#define WHOM_TO_ASK ": ask your license administrator or the vendor for a current license"

struct refusal {
    char hash[16], last_day[11];
};

static int compare_refusals(const void *one, const void *other) {
    return memcmp(one, other, sizeof(struct refusal));
}

/* Parse and sort the `Refuse:` lines of vendor.pub. Returns a result code and sets `error`. */
static int read_refusals(struct client *client, const char *text, licraft_error *error) {
    static const char mark[] = "Refuse:";
    size_t count = 0;
    for (const char *at = text; (at = strstr(at, mark)); at++) count++;
    if (count && !(client->refusals = calloc(count, sizeof *client->refusals)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    while ((text = strstr(text, mark))) {
        struct refusal *entry = &client->refusals[client->refusal_count++];
        char checked[32];
        text += strlen(mark), text += strspn(text, " \t\r\n");
        size_t size = strspn(text, ENTRY_CHARACTERS);
        int is_dated = size == 27 && text[16] == ':';
        memcpy(entry->last_day, is_dated ? text + 17 : ALWAYS_REFUSED, 10);
        if (is_dated) format_date(DAY_S * (double)parse_date(entry->last_day), checked);
        if (strspn(text, "0123456789abcdef") != 16 ||
            (is_dated ? strcmp(checked, entry->last_day) != 0 : size != 16))
            return set_error(error, LICRAFT_INVALID,
                             "vendor_key: the line `Refuse: %.*s` is damaged",
                             size < 40 ? (int)size : 40, text);
        memcpy(entry->hash, text, 16);
    }
    if (count) qsort(client->refusals, count, sizeof *client->refusals, compare_refusals);
    return LICRAFT_OK;
}

/* Return the entry with the earliest last day for some text, or NULL. */
static const struct refusal *find_refusal(const struct client *client, const char *text,
                                          size_t size) {
    const struct refusal *all = client->refusals;
    size_t low = 0, high = client->refusal_count;
    unsigned char digest[32];
    char hash[17];
    sha256_of(text, size, digest), to_hex(digest, 8, hash);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (memcmp(all[middle].hash, hash, 16) < 0) low = middle + 1;
        else high = middle;
    }
    return low < client->refusal_count && !memcmp(all[low].hash, hash, 16) ? &all[low] : NULL;
}

/* Return the entry of a license code, given as a JSON string, or NULL. */
static const struct refusal *find_canceled(const struct client *client, const char *code) {
    const struct refusal *found = NULL;
    char *text = client->refusals && code ? malloc(strlen(code) + 1) : NULL;
    if (text && json_string(code, text, strlen(code) + 1) && strrchr(text, '.'))
        found = find_refusal(client, text, (size_t)(strrchr(text, '.') - text));
    free(text);
    return found;
}

/* Let a listed code expire early, by putting `expires` and `refusal` before its own fields in
   `json`. Takes over `json`, and returns the text to use instead, or NULL if out of memory. */
static char *apply_refusals(const struct client *client, const char *code, char *json) {
    const char *fields = client->refusals ? json_validate(json) : NULL;
    if (!fields || !json_first_key(fields)) return json;
    const struct refusal *found = find_canceled(client, code);
    const char *last_day = found ? found->last_day : NULL, *reason = "was canceled by the vendor";
    char pool_key[2 * KEY_SIZE], expires[16];
    struct text text = {0};
    if (json_string(json_member(fields, "pool_key"), pool_key, sizeof pool_key) &&
        (found = find_refusal(client, pool_key, strlen(pool_key))) &&
        (!last_day || strcmp(found->last_day, last_day) < 0))
        last_day = found->last_day, reason = "is for a pool key that the vendor has withdrawn";
    json_string(json_member(fields, "expires"), expires, sizeof expires);
    if (!last_day || (*expires && strcmp(expires, last_day) <= 0)) return json;
    add_json(&text, "{'expires':?,'refusal':?,", last_day, reason), add(&text, fields + 1);
    free(json);
    return text.data;
}

/* Ask servers from now on to prove other codes than this one, if it is canceled and the nonce has
   room. The caller does not hold the lock. */
static void skip_if_canceled(struct client *client, const char *code) {
    const struct refusal *found = find_canceled(client, code);
    char item[SKIP_DIGITS + 2];
    if (!found || parse_date(found->last_day) >= current_day()) return;
    snprintf(item, sizeof item, ",%.*s", SKIP_DIGITS, found->hash);
    lock();
    size_t used = strlen("4..") + NONCE_SIZE + strlen(client->fingerprints);
    if (!strstr(client->skipped_codes, item) &&
        used + strlen(client->skipped_codes) + strlen(item) <= PROOF_NONCE_SIZE)
        strcat(client->skipped_codes, item);
    unlock();
}


/* ---- License proofs: see "Proofs" in docs/reference/http.rst ---- */

#define TOLERANCE_DAYS 1 /* for time zones and clock errors */
#define DEFAULT_GRACE_DAYS 7
#define DEFAULT_MAX_OFFLINE_S (30 * DAY_S)
#define NO_PROOF_CAUSES                                                                            \
    "the pool may have no code from this vendor that is bound to its key and covers the "          \
    "requested "                                                                                   \
    "version and options"

/* `verify_signature` checks an Ed25519 signature, using whichever library was compiled in. */
#if defined LICRAFT_OPENSSL
#include <openssl/err.h>
#include <openssl/evp.h>
#define CAN_PROVE 1
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    ERR_set_mark(); /* keep the application's OpenSSL error queue clean */
    EVP_PKEY *owner = EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, NULL, key, 32);
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    int good = owner && context && EVP_DigestVerifyInit(context, NULL, NULL, NULL, owner) == 1 &&
               EVP_DigestVerify(context, signature, 64, (const unsigned char *)text, size) == 1;
    EVP_MD_CTX_free(context);
    EVP_PKEY_free(owner);
    ERR_pop_to_mark();
    return good;
}
#elif defined LICRAFT_SODIUM
#include <sodium.h>
#define CAN_PROVE 1
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    return sodium_init() >= 0 &&
           !crypto_sign_verify_detached(signature, (const unsigned char *)text, size, key);
}
#else
#define CAN_PROVE 0
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    return (void)key, (void)text, (void)size, (void)signature, 0;
}
#endif

/* Parse the keys in vendor.pub. Each PEM block holds a 12-byte Ed25519 header and a 32-byte key.
   Returns 0 if any key is invalid. */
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
            memcmp(bytes, kind, 12))
            return 0;
        sha256_of(bytes + 12, 32, digest);
        memcpy(client->vendor_keys + 32 * client->keys, bytes + 12, 32);
        if (client->keys) *print++ = ',';
        to_hex(digest, 8, print);
        print += 16;
    }
    return client->keys;
}

/* Return whether today is between the `starts` and `expires` dates of a license or delegation. */
static int is_valid_today(const char *license) {
    long today = current_day();
    char date[16];
    return (!json_string(json_member(license, "starts"), date, sizeof date) ||
            parse_date(date) <= today + TOLERANCE_DAYS) &&
           (!json_string(json_member(license, "expires"), date, sizeof date) ||
            parse_date(date) >= today - TOLERANCE_DAYS);
}

/* Verify and decode a signed string `KIND.CONTENT.SIGNATURE`. Returns the JSON content, which the
   caller frees, or NULL if none of the keys signed it. If `keys` is NULL, the signature is not
   checked. */
static char *decode_signed(const char *value, const unsigned char *keys, int count) {
    size_t size = value ? strlen(value) + 1 : 1;
    char *text = malloc(size), *content = calloc(1, size);
    unsigned char signature[64];
    int good = 0;
    if (text && content && json_string(value, text, size)) {
        char *begin = strchr(text, '.'), *end = strrchr(text, '.');
        good = end > begin && !keys;
        if (end > begin && base64(end + 1, strlen(end + 1), signature, sizeof signature) == 64)
            for (int i = 0; i < count && !good; i++)
                good = verify_signature(keys + 32 * i, text, (size_t)(end - text), signature);
        good = good &&
               base64(begin + 1, (size_t)(end - begin - 1), (unsigned char *)content, size - 1) > 0;
    }
    free(text);
    if (good && json_validate(content)) return content;
    free(content);
    return NULL;
}

/* Verify and decode a license code like `decode_signed`, and apply the vendor's list to it. */
static char *decode_license(const struct client *client, const char *code) {
    return apply_refusals(client, code, decode_signed(code, client->vendor_keys, client->keys));
}

/* Copy the text after the last dot of a license code, given as a JSON string, into SIGNATURE_SIZE
   bytes. It is empty if `code` is NULL. */
static const char *copy_code_signature(const char *code, char *into) {
    const char *end = code && *code == '"' ? skip_string(code) - 1 : NULL, *begin = end;
    while (begin && begin > code + 1 && begin[-1] != '.') begin--;
    snprintf(into, SIGNATURE_SIZE, "%.*s", end ? (int)(end - begin) : 0, end ? begin : "");
    return into;
}

/* The license codes that a response has for a seat, as JSON strings or NULL. */
struct shown_codes {
    const char *code;
    const char *units_code; /* if `code` is a price code */
    const char
        *renewals; /* an object with the last renewal of each code, by the code's signature */
};

static const char *find_renewal(struct shown_codes shown, const char *code) {
    char signature[SIGNATURE_SIZE];
    return code ? json_member(shown.renewals, copy_code_signature(code, signature)) : NULL;
}

/* Copy the signatures of both codes' renewals into 2 * SIGNATURE_SIZE bytes. */
static const char *copy_renewal_signatures(struct shown_codes shown, char *into) {
    copy_code_signature(find_renewal(shown, shown.code), into);
    copy_code_signature(find_renewal(shown, shown.units_code), strchr(into, 0));
    return into;
}

/* The seats in the message that the pool must sign. */
struct proved_seats {
    struct text rows;
    int has_units; /* a seat has a units code, which makes it version 4 of the format */
};

static void add_to_proof(struct proved_seats *proved, const char *asked, const char *status,
                         const char *id, const struct seat *seat, double ttl,
                         struct shown_codes shown, int32_t units) {
    char signature[SIGNATURE_SIZE];
    struct text *rows = &proved->rows;
    add(rows, rows->size ? ",[" : "[");
    add_json(rows, "?,?,?,?,#,#,?", asked, status, id, seat->feature, (double)seat->count,
             ttl * 1000, copy_code_signature(shown.code, signature));
    if (shown.units_code) {
        add_json(rows, ",?,#", copy_code_signature(shown.units_code, signature), (double)units);
        proved->has_units = 1;
    }
    add(rows, "]");
}

/* If the proof delegates signing to a site's own server, verify that the delegation covers
   `feature`, and replace `key` with that server's key. Returns 1 if the delegation is valid or
   absent, otherwise 0. */
static int verify_site_delegation(const char *proof, const char *feature, unsigned char *key) {
    const char *value = json_member(proof, "site");
    char found[FEATURE_SIZE];
    if (!value || *value != '"') return 1;
    char *text = strncmp(value, "\"SITE1.", 7) ? NULL : decode_signed(value, key, 1);
    const char *site = json_validate(text), *features = json_member(site, "features");
    int good = is_valid_today(site) && json_string(json_member(site, "key"), found, sizeof found) &&
               base64(found, strlen(found), key, 32) == 32;
    int named = !features || *features != '[';
    for (const char *one = json_first(features); one; one = json_next(one))
        named |= json_string(one, found, sizeof found) && !strcmp(found, feature);
    free(text);
    return good && named;
}

/* Return whether the pool, or a site server that it delegated to, signed `proved` and `nonce`. */
static int verify_pool_signature(const char *proof, const char *pool_key, const char *nonce,
                                 const char *feature, const struct proved_seats *proved) {
    char server[4 * NAME_SIZE], found[2 * KEY_SIZE];
    unsigned char key[32], signature[64];
    struct text text = {0};
    if (proved->rows.failed ||
        !json_string(json_member(proof, "pool_key"), found, sizeof found) ||
        strcmp(found, pool_key) ||
        !json_string(json_member(proof, "server"), server, sizeof server) ||
        base64(pool_key, strlen(pool_key), key, sizeof key) != 32 ||
        !json_string(json_member(proof, "signature"), found, sizeof found) ||
        base64(found, strlen(found), signature, sizeof signature) != 64 ||
        !verify_site_delegation(proof, feature, key))
        return 0;
    add_json(&text, "['licraft proof #',?,?,?,[", proved->has_units ? 4.0 : 3.0, nonce, server,
             pool_key);
    add(&text, proved->rows.data);
    add(&text, "]]");
    int good = !text.failed && verify_signature(key, text.data, text.size, signature);
    free(text.data);
    return good;
}

/* Set the last day that the application sees: a date, or "" for none. */
static void show_last_day(struct seat *seat, const char *date) {
    snprintf(seat->last_day, sizeof seat->last_day, "%.15s", date);
    seat->license_days = *date ? (int)max_of(0, (double)(parse_date(date) - current_day())) : -1;
}

/* Copy the version, expiry and options from a license code, ticket or response into a seat. */
static void read_license(struct seat *seat, const char *license) {
    const char *options = json_member(license, "options");
    struct text text = {0};
    json_string(json_member(license, "version"), seat->version, sizeof seat->version);
    json_string(json_member(license, "expires"), seat->expires, sizeof seat->expires);
    show_last_day(seat, seat->expires);
    double days = json_number(json_member(license, "expires_in_days"), seat->license_days);
    if (*seat->expires) seat->license_days = (int)clamp(0, days, 1e9);
    add(&text, "{");
    for (const char *name = json_first_key(options); name; name = json_next_key(name)) {
        /* These two options determine which seats exist and mean nothing to applications. */
        if (json_equals(name, "replaces") ||
            (json_equals(name, "overdraft") && json_member(options, "replaces")))
            continue;
        if (text.size > 1) add(&text, ",");
        add_value(&text, name);
        add(&text, ":");
        add_value(&text, json_key_value(name));
    }
    add(&text, "}");
    free(seat->options);
    seat->options = text.data;
}

static int read_grace_days(const char *license) {
    return (int)clamp(0, json_number(json_member(license, "grace_days"), DEFAULT_GRACE_DAYS), 365);
}

/* Copy the limits that a license code sets for proved seats into a seat. */
static void read_license_limits(struct seat *seat, const char *license) {
    const char *offline = json_member(json_member(license, "options"), "offline");
    char duration[FEATURE_SIZE];
    json_string(offline, duration, sizeof duration);
    seat->max_offline_s = offline ? parse_duration(duration) : DEFAULT_MAX_OFFLINE_S;
    seat->max_ttl = json_number(json_member(license, "max_ttl"), 0);
    seat->grace_days = read_grace_days(license);
}

/* Apply the limits in the code of a product's units, where they are stricter than the seat's. */
static void apply_units_limits(struct seat *seat, const char *units) {
    char expires[sizeof seat->expires];
    double max_ttl = json_number(json_member(units, "max_ttl"), 0);
    if (max_ttl > 0 && (seat->max_ttl <= 0 || max_ttl < seat->max_ttl)) seat->max_ttl = max_ttl;
    if (!json_string(json_member(units, "expires"), expires, sizeof expires)) return;
    long last_day = parse_date(expires), grace_ends = last_day + read_grace_days(units);
    if (*seat->expires && parse_date(seat->expires) + seat->grace_days < grace_ends)
        grace_ends = parse_date(seat->expires) + seat->grace_days;
    if (!*seat->expires || last_day < parse_date(seat->expires)) {
        strcpy(seat->expires, expires);
        show_last_day(seat, expires);
    }
    seat->grace_days = (int)(grace_ends - parse_date(seat->expires));
}

/* Return whether a code is node-locked or a trial. Such a code never licenses a pool. */
static int is_local_code(const char *license) {
    const char *machine = json_member(license, "machine"),
               *days = json_member(license, "trial_days");
    return (machine && *machine != 'n') || (days && *days != 'n');
}

/* Check the terms of a license code for `feature` against a seat, and the version and options that
   the application requested. `license` is NULL if the vendor did not sign it. The dates are not
   checked if it `is_renewal`. Returns a result code and sets `why`. */
static int check_license_terms(const struct seat *seat, const char *license, const char *feature,
                               const char *version, const char *required, int is_renewal,
                               licraft_error *why) {
    char found[OPTION_SIZE];
    if (!license)
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is not signed by the vendor");
    if (!json_string(json_member(license, "feature"), found, sizeof found) ||
        strcmp(found, feature))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is for another feature");
    if (is_local_code(license))
        return set_error(why, LICRAFT_NOT_PROVED,
                         "its license code is a node-locked or trial code");
    if (!json_string(json_member(license, "pool_key"), found, sizeof found) ||
        strcmp(found, seat->pool_key))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is not bound to this pool");
    json_string(json_member(license, "expires"), found, sizeof found);
    if (parse_date(found) < current_day() - TOLERANCE_DAYS &&
        json_string(json_member(license, "refusal"), found, sizeof found))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code %s" WHOM_TO_ASK, found);
    if (!is_renewal && !is_valid_today(license))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code has expired or not started");
    json_string(json_member(license, "version"), found, sizeof found);
    if (!version_covers(found, version))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is for version %s, not %s",
                         found, version);
    if (!has_options(json_member(license, "options"), required, found))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code does not have the option %s",
                         found);
    return LICRAFT_OK;
}

/* Verify that the vendor signed `code`, a JSON string, and that its terms permit the seat today. If
   so, copy them into the seat. Returns a result code and sets `why`. */
static int verify_license(struct seat *seat, const char *code, const char *version,
                          const char *required, licraft_error *why) {
    char *text = decode_license(seat->client, code);
    const char *license = json_validate(text);
    int result = check_license_terms(seat, license, seat->feature, version, required, 0, why);
    if (!result) {
        read_license(seat, license);
        read_license_limits(seat, license);
        copy_code_signature(code, seat->code_signature);
    }
    free(text);
    return result;
}

/* Return whether a seat was paid with the feature that `code` names: none, unless it is a price
   code. This does not verify the code. */
static int matches_payment(const struct seat *seat, const char *code) {
    char feature[FEATURE_SIZE], *text = decode_signed(code, NULL, 0);
    json_string(json_member(json_validate(text), "paid_with"), feature, sizeof feature);
    free(text);
    return !strcmp(feature, seat->paid.feature);
}

/* Write the last day of a verified code into 16 bytes, or "" if it has none. Its renewal counts if
   that would permit the seat too. */
static void find_renewed_day(const struct seat *seat, struct shown_codes shown, const char *code,
                             const char *version, const char *required, char *into) {
    const struct client *client = seat->client;
    char feature[FEATURE_SIZE], later[16];
    char *text = apply_refusals(client, code, decode_signed(code, NULL, 0));
    char *renewal = decode_license(client, find_renewal(shown, code));
    json_string(json_member(json_validate(text), "feature"), feature, sizeof feature);
    json_string(json_member(json_validate(text), "expires"), into, sizeof later);
    json_string(json_member(json_validate(renewal), "expires"), later, sizeof later);
    if (*into && (!*later || strcmp(later, into) > 0) &&
        !check_license_terms(seat, json_validate(renewal), feature, version, required, 1, NULL))
        strcpy(into, later);
    free(text);
    free(renewal);
}

/* Show the application the last day of the installed renewals. It is never enforced. */
static void show_renewals(struct seat *seat, struct shown_codes shown, const char *version,
                          const char *required) {
    char own[16], units[16];
    if (!*copy_renewal_signatures(shown, seat->renewal_signatures)) return;
    find_renewed_day(seat, shown, shown.code, version, required, own);
    find_renewed_day(seat, shown, shown.units_code, NULL, NULL, units);
    show_last_day(seat, *units && (!*own || strcmp(units, own) < 0) ? units : own);
}

/* Do the same as `verify_license` for all the codes that a response has for a seat. */
static int verify_shown_codes(struct seat *seat, struct shown_codes shown, const char *version,
                              const char *required, licraft_error *why) {
    char *text = decode_license(seat->client, shown.units_code);
    const char *units = json_validate(text);
    licraft_error fault;
    int result;
    if (!matches_payment(seat, shown.code))
        result = set_error(why, LICRAFT_NOT_PROVED, "its payment does not match its license code");
    else if (shown.units_code &&
             check_license_terms(seat, units, seat->paid.feature, NULL, NULL, 0, &fault))
        result = set_error(why, LICRAFT_NOT_PROVED, "for the units that were paid, %s", fault.text);
    else result = verify_license(seat, shown.code, version, required, why);
    if (!result) {
        if (units) apply_units_limits(seat, units);
        copy_code_signature(shown.units_code, seat->units_code_signature);
        show_renewals(seat, shown, version, required);
    }
    free(text);
    return result;
}

/* Shorten a seat's TTL to the limit in its license code. */
static void limit_ttl(struct seat *seat) {
    if (seat->max_ttl <= 0 || seat->ttl <= seat->max_ttl) return;
    seat->ttl = seat->max_ttl;
    seat->heartbeat = min_of(seat->heartbeat, seat->ttl / 3);
}


/* ---- Handles ----
   The application gets a number for each client and seat instead of an address. Numbers are never
   reused, so it is safe to use a handle after another thread or licraft_close has freed it. */

static struct client *clients;    /* newest first */
static struct claim *named[1024]; /* hash table by handle; each bucket is newest first */

static uintptr_t new_handle(void) {
    return last_handle += 16; /* aligned like a pointer, because some runtimes check that */
}

static struct claim **claim_bucket(uintptr_t handle) {
    return &named[handle / 16 % (sizeof named / sizeof *named)];
}

/* Return the client for a handle, or NULL if it is closing or gone. The caller holds the lock. */
static struct client *find_client(const licraft_client *handle) {
    struct client *client = clients;
    while (client && client->handle != (uintptr_t)handle) client = client->next;
    return client && client->handle > inherited && !client->closing ? client : NULL;
}

static struct claim *find_claim(uintptr_t handle) {
    struct claim *claim = handle > inherited ? *claim_bucket(handle) : NULL;
    while (claim && claim->handle > handle) claim = claim->next_named;
    return claim && claim->handle == handle ? claim : NULL;
}

/* Like `find_claim`, but returns NULL if the claim has ended or its client is closing. */
static struct claim *live_claim(uintptr_t handle) {
    struct claim *claim = find_claim(handle);
    return claim && !claim->why.code && !claim->client->closing ? claim : NULL;
}

/* Create a claim. Returns NULL if out of memory. The caller holds the lock. */
static struct claim *new_claim(struct client *client, const char *feature) {
    struct claim *claim = calloc(1, sizeof *claim);
    if (!claim) return NULL;
    claim->client = client, claim->handle = new_handle();
    snprintf(claim->feature, sizeof claim->feature, "%s", feature);
    struct claim **name = claim_bucket(claim->handle);
    claim->next_named = *name, *name = claim;
    claim->next = client->claims, client->claims = claim;
    return claim;
}

/* Take a reference that keeps a client in memory until `unlock_and_release`. */
static struct client *retain_client(const licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->references++;
    unlock();
    return client;
}

static void destroy_client(struct client *client);

/* Drop a reference and release the lock. Dropping the last reference frees a closed client. */
static void unlock_and_release(struct client *client) {
    int last = !--client->references && client->closed;
    cond_notify_all(&client->changed);
    unlock();
    if (last) destroy_client(client);
}


/* ---- A locked file with a route's tokens, from which its seats can be recovered after a crash.
   licraft/offline/checkout_records.py explains it. Failures here never affect a checkout. ---- */

#define LONG_TTL_S 60.0
#define MAX_RECORDED 100
#define INSTALLATION_ID_SIZE 33
#define SAME_BOOT_S 10.0
#define REPEAT_AFTER_S 15.0 /* how long a checkin that the pool has not confirmed is not repeated  \
                             */

/* Write the path of a record, or with "" of their directory, into PATH_SIZE bytes. Returns 0 if
   there is none. */
static int format_record_path(const char *name, char *into) {
    struct text state = {0}, host = {0};
    add_state_path(&state, "checkouts");
    add_host(&host);
    if (host.data) to_lower(host.data);
    int good = state.data && host.data &&
               snprintf(into, PATH_SIZE, "%s" SLASH "%s" SLASH "%s", state.data, host.data, name) <
                   PATH_SIZE;
    free(state.data);
    free(host.data);
    return good;
}

/* Read what distinguishes Linux machines that have the same host name. */
static const char *read_installation_id(char *into) {
    struct text id = {0};
    snprintf(into, INSTALLATION_ID_SIZE, "%.32s", read_file("/etc/machine-id", &id) ? id.data : "");
    free(id.data);
    return into;
}

/* Read Linux's boot ID, or "". Earlier releases expect no other ID in the clients' files. */
static const char *read_boot_id(char *into) {
    struct text file = {0};
    const char *id = read_file("/proc/sys/kernel/random/boot_id", &file) ? file.data : "";
    snprintf(into, BOOT_ID_SIZE, "%.*s", (int)strcspn(id, "\n"), id);
    free(file.data);
    return into;
}

/* Return whether a record was written on this machine, and no clone can still use its seats. */
static int is_from_here(const char *record) {
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE], recorded[BOOT_ID_SIZE];
    double shift_s = json_number(json_member(record, "booted"), 0) - (wall_s() - uptime_s());
    if (!json_string(json_member(record, "machine"), recorded, sizeof recorded) ||
        strcmp(recorded, read_installation_id(machine)))
        return 0;
    return json_member(record, "exchange_until") ||
           (json_string(json_member(record, "boot"), recorded, sizeof recorded) &&
            !strcmp(recorded, read_boot_id(boot)) &&
            (*boot || max_of(shift_s, -shift_s) < SAME_BOOT_S));
}

static int may_exchange(const char *record) {
    const char *until = json_member(record, "exchange_until");
    return !until || wall_s() < json_number(until, 0);
}

/* Return whether a server would accept the checkin of a record's seats. */
static int is_intact(const char *seat) {
    char token[TOKEN_SIZE];
    for (int count = 0; seat; seat = json_next(seat)) {
        json_string(json_member(seat, "token"), token, sizeof token);
        if (!*token || ++count > MAX_RECORDED) return 0;
        for (const char *at = token; *at; at++)
            if (*at < ' ' || *at > '~') return 0;
    }
    return 1;
}

static int was_just_checked_in(const char *record) {
    double age_s = wall_s() - json_number(json_member(record, "checked_in"), 0);
    return age_s >= 0 && age_s < REPEAT_AFTER_S;
}

/* Note in a locked record that the pool has responded to the checkin of its seats. */
static void mark_checked_in(intptr_t file, const struct text *content) {
    struct text text = {0};
    add_json(&text, "{'checked_in':#", (double)(long long)wall_s());
    for (const char *key = json_first_key(json_validate(content->data)); key;
         key = json_next_key(key)) {
        if (json_equals(key, "checked_in")) continue;
        add(&text, ","), add_value(&text, key), add(&text, ":");
        add_value(&text, json_key_value(key));
    }
    add(&text, "}");
    while (!text.failed && text.size < content->size) add(&text, " ");
    if (!text.failed) write_locked_file(file, text.data, text.size);
    free(text.data);
}

static int create_record(struct record *record) {
    unsigned char bytes[16];
    char name[NONCE_SIZE + 5], path[PATH_SIZE];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, name);
    if (!format_record_path(strcat(name, ".json"), path)) return 0;
    int locked = lock_file(path, MUST_BE_WRITABLE, &record->file);
    if (locked < 0) {
        make_parent_directories(path);
        locked = lock_file(path, MUST_BE_WRITABLE, &record->file);
    }
    record->size = 0;
    if (locked > 0 && (record->path = copy_string(path))) return 1;
    remove_file(path);
    if (locked > 0) unlock_file(record->file);
    return 0;
}

static void remove_record(struct record *record) {
    if (!record->path) return;
    remove_file(record->path);
    unlock_file(record->file);
    free(record->path);
    record->path = NULL;
}

/* Complete `text`, which ends in a member, and write it. Removes the file if that fails. */
static void write_record(struct record *record, const struct route *route, struct text *text) {
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE];
    int servers = 0;
    if (!record->path && !create_record(record)) return;
    add_json(text, ",'machine':?,'boot':?,'booted':%,'servers':[", read_installation_id(machine),
             read_boot_id(boot), wall_s() - uptime_s());
    for (struct server *server = route->servers; server; server = server->next)
        if (server->given) add_json(text, servers++ ? ",?" : "?", server->url);
    add(text, "]}");
    /* With padding, one write replaces the content, so a crash cannot leave half of it. */
    while (!text->failed && text->size < record->size) add(text, " ");
    record->size = text->size;
    if (text->failed || !write_locked_file(record->file, text->data, text->size))
        remove_record(record);
}

static int needs_record(const struct seat *seat) {
    return seat->home && seat->state == HELD && seat->ttl > LONG_TTL_S;
}

static void add_record_entry(struct text *text, const struct seat *seat) {
    add_json(text, "{'feature':?,'count':#,'url':?,'token':?}", seat->feature, (double)seat->count,
             seat->home->url, seat->token);
}

static void save_route_record(struct client *client, struct route *route) {
    struct text text = {0};
    int seats = 0;
    for (struct returned_seat *seat = client->returned; seat; seat = seat->next) {
        if (seat->route != route || seat->path) continue;
        add_json(&text, seats++ ? "," : "{'seats':[");
        add(&text, seat->entry);
    }
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        if (seat->home->route != route) continue;
        seat->is_recorded = seats < MAX_RECORDED && needs_record(seat);
        if (!seat->is_recorded) continue;
        add_json(&text, seats++ ? "," : "{'seats':[");
        add_record_entry(&text, seat);
    }
    if (seats) add(&text, "]"), write_record(&route->record, route, &text);
    else remove_record(&route->record);
    free(text.data);
}

/* Make the records list the client's current seats. The caller holds the lock, here and below. */
static void save_record(struct client *client) {
    for (struct route *route = client->routes; route; route = route->next)
        save_route_record(client, route);
}

/* Keep a seat on record until `finish_checkin`. Returns 0 if out of memory. */
static int keep_returned_seat(const struct seat *seat) {
    struct text entry = {0};
    add_record_entry(&entry, seat);
    struct returned_seat *returned = entry.data ? calloc(1, sizeof *returned) : NULL;
    if (!returned) return free(entry.data), 0;
    returned->route = seat->home->route, returned->entry = entry.data;
    returned->expires_at = clock_s() + seat->ttl;
    /* An exchange would pass a time limit on, even if the checkin has arrived. */
    returned->exchange_s = seat->has_time_limit ? 0 : seat->ttl;
    strcpy(returned->token, seat->token);
    returned->next = seat->client->returned, seat->client->returned = returned;
    return 1;
}

static int is_in_checkin(const struct returned_seat *seat, const struct route *route,
                         const char *body) {
    return seat->route == route && (!body || strstr(body, seat->token));
}

/* Write an unlocked record of a checkin's seats that have none yet. One of them keeps the path, so
   that a successful retry removes the file. */
static void leave_returned_seats(struct client *client, struct route *route, const char *body) {
    struct returned_seat *first = NULL;
    struct record record = {0};
    struct text text = {0};
    double exchange_s = MAX_TTL_S;
    for (struct returned_seat *seat = client->returned; seat; seat = seat->next) {
        if (seat->path || !is_in_checkin(seat, route, body)) continue;
        add_json(&text, first ? "," : "{'seats':[");
        add(&text, seat->entry);
        exchange_s = min_of(exchange_s, seat->exchange_s);
        if (!first) first = seat;
    }
    if (!first) return;
    add_json(&text, "],'exchange_until':%", exchange_s > 0 ? wall_s() + exchange_s : 0.0);
    write_record(&record, route, &text);
    if ((first->path = record.path)) unlock_file(record.file);
    free(text.data);
}

/* Take the seats of a checkin out of the route's record, and leave them to recovery unless it is
   confirmed. `body` is that of the request, or NULL for all seats of a closing client. */
static void finish_checkin(struct client *client, struct route *route, const char *body,
                           int is_confirmed) {
    int is_outdated = !body;
    if (!is_confirmed) leave_returned_seats(client, route, body);
    for (struct returned_seat **at = &client->returned, *seat; (seat = *at);) {
        int is_sent = is_in_checkin(seat, route, body);
        is_outdated |= is_sent;
        if (is_sent && is_confirmed && seat->path) remove_file(seat->path);
        int awaits_retry = seat->path && body && clock_s() < seat->expires_at;
        if (is_sent ? awaits_retry && !is_confirmed : awaits_retry || !seat->path) {
            at = &seat->next;
            continue;
        }
        *at = seat->next;
        free(seat->entry), free(seat->path), free(seat);
    }
    if (is_outdated) save_route_record(client, route);
}


/* ---- Lifecycle of seats and claims. Callers hold the lock. ---- */

static void queue_cleanup(struct client *client, struct server *server, const char *again,
                          char *body, double for_s) {
    struct cleanup *cleanup = body ? calloc(1, sizeof *cleanup) : NULL;
    if (!cleanup) {
        free(body); /* the server frees the seat when its TTL expires */
        return;
    }
    cleanup->server = server, cleanup->again = again, cleanup->body = body;
    cleanup->due_at = clock_s();
    cleanup->until = cleanup->due_at + for_s;
    cleanup->timeout_s = 2 * HANG_S;
    cleanup->next = client->cleanups;
    client->cleanups = cleanup;
}

static char *build_checkin_body(const char *token) {
    struct text body = {0};
    add_json(&body, "{'tokens':[?]}", token);
    return body.data;
}

/* Queue an event for the application. Consecutive LICRAFT_QUEUED events are coalesced, and a full
   queue drops warnings that no longer apply. */
static void queue_event(struct claim *claim, int event) {
    if (claim->plain && event != LICRAFT_ENDED) return;
    if (claim->events && claim->latest == LICRAFT_QUEUED && event == LICRAFT_QUEUED)
        claim->events--;
    if (claim->events == MAX_EVENTS) claim->events -= 2;
    claim->numbers[claim->events] = ++claim->client->events;
    claim->kinds[claim->events++] = claim->latest = event;
    cond_notify_all(&claim->client->changed);
}

/* Parse the `paid` member of a response or of an offline seat's file. */
static void read_payment(struct payment *into, const char *object) {
    const char *paid = json_member(object, "paid");
    json_string(json_member(paid, "feature"), into->feature, sizeof into->feature);
    into->units = (int32_t)clamp(0, json_number(json_member(paid, "count"), 0), 1e9);
}

/* Release an offline seat's lock files, so that other processes can use it. */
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

/* Free a list of seats that does not belong to a claim. */
static void free_seats(struct seat *seats) {
    for (struct seat *seat; (seat = seats); free_seat(seat)) seats = seat->sibling;
}

/* Queue a checkin, so that the seat is freed at once if its server still counts it as in use. */
static void queue_checkin(struct seat *seat) {
    if (seat->home && *seat->token)
        queue_cleanup(seat->client, seat->home, NULL, build_checkin_body(seat->token), seat->ttl);
}

/* End a claim permanently, for the reason in `claim->why`. All of its features end together. */
static void end_claim(struct claim *claim) {
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (seat->state == HELD || seat->state == LAPSED) queue_checkin(seat);
        seat->state = LOST;
        unlock_seat(seat);
    }
    queue_event(claim, claim->seats ? LICRAFT_ENDED : LICRAFT_REFUSED);
}

/* Mark a seat as lost, and notify the application if it holds the seat. */
static void lose_seat(struct seat *seat, const char *reason) {
    seat->state = LOST;
    if (!seat->claim || seat->claim->why.code) return;
    set_error(&seat->claim->why, LICRAFT_LOST, "the seat of %s was lost: %s", seat->feature,
              reason);
    end_claim(seat->claim);
}

/* Return whether to replace an expired seat. The blocking API does so only after a sleep, and only
   if a callback tells the application when the seat is lost for good. */
static int may_reacquire(const struct seat *seat) {
    struct client *client = seat->client;
    int has_slept = is_reconnecting(client, seat->sent_at);
    if (seat->claim->plain) return has_slept && seat->home && client->on_lost && !client->by_hand;
    return has_slept || !seat->home || client->grace_s > 0 || was_suspended(seat);
}

static const char *expiry_reason(const struct seat *seat) {
    return seat->model == TRIAL         ? "the trial has ended"
           : seat->model == NODE_LOCKED ? "the license has expired"
           : seat->is_activation        ? "the activation must be renewed"
           : !seat->home                ? "the offline period has expired"
           : was_suspended(seat) && seat->claim && may_reacquire(seat)
               ? "this machine slept, or the program was stopped"
               : "no license server has renewed it in time";
}

/* Return whether a seat may be used right now. If its TTL has passed, it is marked as lapsed or
   lost, which cannot be undone. */
static int check_held(struct seat *seat) {
    if (seat->state != HELD || clock_s() < seat->sent_at + seat->ttl) return seat->state == HELD;
    if (seat->claim && may_reacquire(seat)) {
        seat->state = LAPSED;
        seat->lapse = expiry_reason(seat);
        unlock_seat(seat);
        cond_notify_all(&seat->client->changed);
    } else {
        queue_checkin(seat);
        lose_seat(seat, expiry_reason(seat));
    }
    return 0;
}

/* Return whether all seats of a claim may be used right now. */
static int check_all_held(struct claim *claim) {
    int held = claim->seats != NULL;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) held &= check_held(seat);
    return held;
}

/* Free a seat that the application no longer holds, unless a heartbeat for it is in flight. */
static void free_if_unused(struct seat *seat) {
    if (!seat->claim && !seat->busy) free_seat(seat);
}

static void drop_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **own = &seat->claim->seats;
    while (*at && *at != seat) at = &(*at)->next;
    while (*own != seat) own = &(*own)->sibling;
    if (*at) *at = seat->next;
    *own = seat->sibling;
    int stays_recorded = seat->is_recorded && seat->state == HELD && keep_returned_seat(seat);
    seat->claim = NULL, seat->state = RETURNED;
    if (seat->is_recorded && !stays_recorded) save_record(seat->client);
    free_if_unused(seat);
}

/* Return the claim's seat for a feature, or its first seat if `feature` is NULL. */
static struct seat *find_seat(struct claim *claim, const char *feature) {
    struct seat *seat = claim ? claim->seats : NULL;
    while (seat && feature && strcmp(seat->feature, feature)) seat = seat->sibling;
    return seat;
}

static struct seat *join_seats(struct seat *first, struct seat *second) {
    struct seat **end = &first;
    while (*end) end = &(*end)->sibling;
    *end = second;
    return first;
}

/* Attach newly granted seats to a claim, either as its first seats or to replace an expired one. */
static void add_seats(struct claim *claim, struct seat *seats) {
    struct client *client = claim->client;
    struct seat *old = find_seat(claim, seats->feature), *local = claim->local_seats;
    seats = claim->is_first_local ? join_seats(local, seats) : join_seats(seats, local);
    claim->local_seats = NULL;
    for (struct seat *seat = seats; seat; seat = seat->sibling) {
        seat->claim = claim;
        if (!seat->home) continue;
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * random_fraction(client));
        seat->next = client->seats, client->seats = seat;
    }
    if (old) {
        seats->sibling = old->sibling, old->sibling = seats;
        if (strcmp(old->token, seats->token)) queue_checkin(old);
        drop_seat(old);
    } else {
        claim->seats = seats, claim->place = 0;
        queue_event(claim, LICRAFT_GRANTED);
    }
    while (seats && !needs_record(seats)) seats = seats->sibling;
    if (seats) save_record(client);
    cond_notify_all(&client->changed);
}

static void forget_claim(struct claim *claim) {
    struct claim **at = &claim->client->claims, **name = claim_bucket(claim->handle);
    while (claim->seats) drop_seat(claim->seats);
    while (*at != claim) at = &(*at)->next;
    while (*name != claim) name = &(*name)->next_named;
    *at = claim->next;
    *name = claim->next_named;
    cond_notify_all(&claim->client->changed);
    free_seats(claim->local_seats);
    free(claim->version);
    free(claim->required);
    free(claim->other_features);
    free(claim);
}


/* ---- Heartbeats. licraft/client/checkouts/heartbeat_timing.py explains the timing. ---- */

#define CONFIRMATION_S 0.5 /* how long a checkout waits for the checkin of a lost seat */

/* Return the heartbeat timeout for the seats' home server, or the longer timeout for another
   server, which may have to contact the home server. At a possible load balancer, the timeout
   leaves time for several more attempts. */
static double heartbeat_timeout(struct seat **batch, int count, const struct server *server,
                                int after_failure) {
    double ttl = MAX_TTL_S, left = MAX_TTL_S, now = clock_s();
    lock();
    for (int i = 0; i < count; i++) {
        ttl = min_of(ttl, batch[i]->ttl);
        left = min_of(left, batch[i]->sent_at + batch[i]->ttl - now);
    }
    double home_s =
        max_of(clamp(0.25, ttl / 12, 1), min_of(3 * server->route->slowest_s, left * 3 / 4));
    int at_home = server == batch[0]->home, balancer = server->listed != 1;
    unlock();
    if (balancer) {
        /* After a failure, the server that gets the request may be waiting for a hung one. */
        double least_s = after_failure ? min_of(ttl / 8 + 0.5, 2.5) : clamp(0.25, ttl / 12, 1);
        return clamp(least_s, home_s, left / 3);
    }
    if (at_home) return home_s;
    return min_of(max_of(2 * home_s, ttl / 4), max_of(ttl / 8 + 0.5, left * 3 / 4));
}

/* Return how long a failover waits for a connection to `server`, or 0 for the whole heartbeat
   timeout. The clients of a failed server all try the leader first, and this timeout passes those
   that it has no time for on to the next server. It grows with each failure, for slow networks.
   It applies only in the first half of the TTL, which leaves time for a slow handshake. */
static double connect_timeout(struct client *client, const struct seat *seat,
                              const struct server *server) {
    lock();
    double timeout_s = max_of(1, 3 * server->route->slowest_s) * (1 + seat->failures);
    timeout_s *= 1 + random_fraction(client) / 3;
    int is_urgent = clock_s() > seat->sent_at + seat->ttl / 2;
    if (is_urgent || server == seat->home || server->listed != 1) timeout_s = 0;
    unlock();
    return timeout_s;
}

/* Schedule a retry, with backoff, for a seat that was not renewed. */
static void schedule_retry(struct client *client, struct seat *seat) {
    double delay = 0.75;
    for (int i = 0; i < seat->failures && delay < 6; i++) delay *= 1.5;
    seat->failures++;
    seat->waits = 0;
    delay = min_of(delay, min_of(seat->ttl / 10, 6));
    seat->due_at = clock_s() + delay * (0.67 + 0.66 * random_fraction(client));
}

static void apply_renewal(struct client *client, struct seat *seat, struct server *server,
                          const char *result, double sent_at) {
    double ttl = json_number(json_member(result, "ttl"), seat->ttl);
    char token[TOKEN_SIZE], name[NAME_SIZE];
    int moved = json_string(json_member(result, "token"), token, sizeof token) && *token;
    if (!check_held(seat) && seat->state != LAPSED) {
        /* The response came too late. The seat is no longer in use, so check it in. */
        queue_cleanup(client, server, NULL, build_checkin_body(moved ? token : seat->token),
                      seat->ttl);
        return;
    }
    if (moved) {
        strcpy(seat->token, token);
        json_string(json_member(result, "id"), seat->id, sizeof seat->id);
    }
    if (json_string(json_member(result, "server"), name, sizeof name)) strcpy(seat->server, name);
    else if ((moved || server != seat->home) && *server->name) strcpy(seat->server, server->name);
    if (ttl > 0 && ttl <= MAX_TTL_S) {
        seat->heartbeat *= ttl / seat->ttl;
        seat->ttl = ttl;
    }
    limit_ttl(seat);
    seat->idle_after =
        clamp(0, json_number(json_member(result, "idle_after"), seat->idle_after), 1e9);
    seat->home = server;
    seat->sent_at = sent_at, seat->confirm_by = 0;
    /* After a failure, many clients renew at once, so add more jitter to the next heartbeat. */
    double early = moved || seat->failures ? 0.5 : 0.1;
    seat->due_at = sent_at + seat->heartbeat * (1 - early * random_fraction(client));
    seat->failures = seat->pending = seat->waits = 0;
}

/* Store a release request or a time-limit warning. Successive heartbeats repeat the same one, so
   duplicates are ignored. */
static void store_release_request(struct seat *seat, const char *ask) {
    char id[ID_SIZE], by[4 * 64 + 1], words[4 * 200 + 1];
    licraft_error message;
    if (!json_string(json_member(ask, "id"), id, sizeof id) || !strcmp(id, seat->ask_id)) return;
    json_string(json_member(ask, "by"), by, sizeof by);
    json_string(json_member(ask, "note"), words, sizeof words);
    if (json_equals(json_member(ask, "cause"), "time_limit"))
        set_error(&message, 0, "time limit for the seat of %s: %s", seat->feature, words);
    else
        set_error(&message, 0, "%s is asking for your seat of %s%s%s", *by ? by : "somebody",
                  seat->feature, *words ? ": " : "", words);
    char *text = copy_string(message.text);
    if (!text) return; /* The next heartbeat delivers it again. */
    free(seat->ask);
    seat->ask = text, seat->ask_unreported = 1;
    strcpy(seat->ask_id, id);
    cond_notify_all(&seat->client->changed);
}

/* Return whether the server could not read the token, which means that it is in another pool. */
static int is_from_other_pool(const char *result) {
    return json_equals(json_member(result, "code"), "not_authorized") &&
           json_equals(json_member(result, "id"), "");
}

static int is_renewed(const char *result) {
    const char *status = json_member(result, "status");
    return json_equals(status, "renewed") || json_equals(status, "adopted") ||
           json_equals(status, "converted");
}

/* Apply one heartbeat result to a seat. A seat that must be confirmed keeps its `waits` flag. */
static void apply_heartbeat_result(struct client *client, struct seat *seat, struct server *server,
                                   const char *result, double sent_at) {
    const char *status = json_member(result, "status");
    char text[NAME_SIZE];
    int same = !json_string(json_member(result, "id"), text, sizeof text) || !*text ||
               !strcmp(text, seat->id);
    if (!same && !json_equals(status, "converted")) {
        schedule_retry(client, seat); /* the result is for a different seat */
    } else if (is_renewed(result)) {
        apply_renewal(client, seat, server, result, sent_at);
        store_release_request(seat, json_member(result, "ask"));
    } else if (json_equals(status, "confirm") && seat->confirm_by > 0 &&
               clock_s() >= seat->confirm_by) {
        lose_seat(seat, "it may have expired before it was first renewed");
    } else if (json_equals(status, "confirm") && seat->confirm == 0 && check_held(seat)) {
        /* Confirm only a seat that is still valid, which proves that no other client has it. */
        seat->confirm = json_number(json_member(result, "down_index"), 0);
        if (seat->confirm == 0) schedule_retry(client, seat);
    } else if (json_equals(status, "lost") && *seat->pending_id) {
        schedule_retry(client, seat); /* this client's request for a new proof may have ended it */
    } else if (json_equals(status, "lost") && check_held(seat)) {
        json_string(json_member(result, "code"), text, sizeof text);
        if (strcmp(text, "not_authorized")) {
            /* The pool keeps the seat until this checkin confirms the loss. */
            queue_cleanup(client, server, NULL, build_checkin_body(seat->token), seat->ttl);
            client->confirms_until = clock_s() + CONFIRMATION_S;
        }
        lose_seat(seat, !strcmp(text, "removed") ? "an administrator revoked the checkout"
                        : !strcmp(text, "idle")  ? "the seat was idle for too long"
                        : !strcmp(text, "time_limit")
                            ? "the checkout has reached the time limit of the pool's policy"
                        : !strcmp(text, "released")
                            ? "its user released it with `licraft release` or in the web UI"
                        : json_equals(json_member(result, "cause"), "site_lease")
                            ? "the site's lease from its parent pool has ended"
                        : json_equals(json_member(result, "cause"), "site_excess")
                            ? "the site uses more seats than its parent pool has for it"
                        : !strcmp(text, "not_licensed") ? "the license has expired"
                        : !strcmp(text, "unknown_feature")
                            ? "the pool has no license for this feature any more"
                        : !strcmp(text, "no_seats")
                            ? "the server failed, and the others have no seats left"
                        : *text && strcmp(text, "not_authorized")
                            ? text
                            : "the server no longer knows this checkout");
    } else if (json_equals(status, "pending")) {
        double after_s = json_number(json_member(result, "retry_after"), 0.75);
        json_string(json_member(result, "server"), text, sizeof text);
        /* A client that uses a load balancer may be unable to reach the named server itself. */
        if (server->listed != 1) seat->home = server;
        for (struct server *other = server->route->servers; other; other = other->next)
            if (server->listed == 1 && *text && !strcmp(other->name, text) &&
                other->pool == server->pool)
                seat->home = other;
        schedule_retry(client, seat);
        seat->failures = seat->pending = 1;
        seat->due_at =
            clock_s() + clamp(0.25, after_s * (0.5 + 0.5 * random_fraction(client)), seat->ttl / 4);
    } else {
        schedule_retry(client, seat);
    }
}

/* Return the license code that a heartbeat result refers to, as a JSON string, or NULL. */
static const char *find_delivered_code(const char *response, const char *position) {
    const char *code = json_first(json_member(json_member(response, "proof"), "codes"));
    double index = json_number(position, -1);
    for (; code && index > 0; index--) code = json_next(code);
    return index < 0 ? NULL : code;
}

static struct shown_codes find_delivered_codes(const char *response, const char *result) {
    struct shown_codes shown = {
        find_delivered_code(response, json_member(result, "license_code")),
        find_delivered_code(response, json_member(result, "units_license_code")),
        json_member(json_member(response, "proof"), "renewals")};
    return shown;
}

/* Move a seat to the license codes that a signed heartbeat delivered, if they permit the seat.
   The caller holds the lock. */
static void adopt_delivered_codes(struct seat *seat, struct shown_codes shown) {
    char signature[2 * SIGNATURE_SIZE], *options = seat->options;
    if (!shown.code || !seat->claim || seat->unsigned_until > 0 ||
        (!strcmp(copy_code_signature(shown.code, signature), seat->code_signature) &&
         !strcmp(copy_code_signature(shown.units_code, signature), seat->units_code_signature) &&
         !strcmp(copy_renewal_signatures(shown, signature), seat->renewal_signatures)))
        return;
    seat->options = NULL;
    verify_shown_codes(seat, shown, seat->claim->version, seat->claim->required, NULL);
    if (seat->options) free(options);
    else seat->options = options;
}

/* Return whether the pool signed the renewals in a heartbeat response, if there are any. */
static int verify_heartbeat_proof(struct seat **batch, int count, const char *response,
                                  const char *nonce) {
    struct proved_seats proved = {0};
    const char *proof = json_member(response, "proof"),
               *result = json_first(json_member(response, "results"));
    const char *pool_key = NULL, *feature = "";
    char id[ID_SIZE], status[NAME_SIZE];
    unsigned char key[32];
    int good = 1;
    for (int i = 0; i < count; i++) {
        if (!batch[i]->asked) continue;
        if (is_renewed(result)) {
            json_string(json_member(result, "id"), id, sizeof id);
            json_string(json_member(result, "status"), status, sizeof status);
            feature = batch[i]->feature;
            add_to_proof(&proved, batch[i]->id, status, id, batch[i],
                         json_number(json_member(result, "ttl"), 0),
                         find_delivered_codes(response, result), 0);
            good &= !pool_key || !strcmp(pool_key, batch[i]->pool_key);
            pool_key = batch[i]->pool_key;
            good &= base64(pool_key, strlen(pool_key), key, sizeof key) == 32 &&
                    verify_site_delegation(proof, feature, key);
        }
        result = json_next(result);
    }
    if (pool_key && good) good = verify_pool_signature(proof, pool_key, nonce, feature, &proved);
    free(proved.rows.data);
    return good;
}

static int make_nonce(char *into) {
    unsigned char bytes[16];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, into);
    return 1;
}

/* Create a nonce that requests a proof for one of the vendor's keys. This takes the lock. */
static int make_proof_nonce(const struct client *client, char *into) {
    char random[NONCE_SIZE];
    if (!make_nonce(random)) return 0;
    snprintf(into, PROOF_NONCE_SIZE, "4.%s.%s", random, client->fingerprints);
    lock();
    strcat(into, client->skipped_codes);
    unlock();
    return 1;
}

/* Build a heartbeat request for the seats in a batch that still need renewal. Returns their
   number. */
static int build_heartbeat_body(struct client *client, const struct server *server,
                                struct seat **batch, int count, const char *nonce,
                                struct text *body) {
    struct text confirm = {0}, idle = {0};
    int asked = 0, idles = 0;
    lock();
    add_json(body, "{'tokens':[");
    for (int i = 0; i < count; i++) {
        struct seat *seat = batch[i];
        seat->asked = seat->waits && check_held(seat);
        if (!seat->asked) continue;
        double since = seat->claim && seat->idle_after > 0 ? seat->claim->idle_since : 0;
        idles |= since > 0;
        add_json(&idle, asked ? ",%" : "%", since > 0 ? clock_s() - since : 0.0);
        add_json(body, asked++ ? ",?" : "?", seat->token);
        if (seat->confirm == 0) continue;
        add_json(&confirm, confirm.size ? ",?:#" : "?:#", seat->id, seat->confirm);
    }
    add_json(body, "],'confirm':{");
    add(body, confirm.data ? confirm.data : "");
    add_json(body, "},'servers_version':#,'client':?", server->version, client->id);
    if (*nonce) add_json(body, ",'nonce':?", nonce);
    if (idles && idle.data) add_json(body, ",'idle':["), add(body, idle.data), add(body, "]");
    add(body, "}");
    unlock();
    free(idle.data);
    free(confirm.data);
    return body->failed ? 0 : asked;
}

enum verdict { NO_RESPONSE, NO, YES };

/* Send one heartbeat for the seats in a batch that still need renewal. Returns NO_RESPONSE if the
   server is unreachable, YES if it sent valid results, and otherwise NO. `walk` may be NULL. */
static enum verdict send_heartbeat(struct session *session, struct server_walk *walk,
                                   struct server *server, struct seat **batch, int count,
                                   double timeout_s) {
    struct client *client = session->client;
    char nonce[PROOF_NONCE_SIZE] = "";
    struct text body = {0};
    struct response response;
    int results = 0, asked = 0, good = 0, reachable = 1, at_home = server == batch[0]->home;
    if (!client->proves || make_proof_nonce(client, nonce))
        asked = build_heartbeat_body(client, server, batch, count, nonce, &body);
    if (asked) {
        session->connect_s = connect_timeout(client, batch[0], server);
        call_server(session, server, "/v1/heartbeats", body.data, timeout_s, -1, &response);
        session->connect_s = 0;
        reachable = response.status || response.took_s >= timeout_s;
        good = classify_response(client, server, &response, "results", NULL) == DONE;
        if (walk) plan_repeat(walk, server, &response);
        for (const char *result = good ? json_first(json_member(response.body, "results")) : NULL;
             result; result = json_next(result), results++)
            good &= at_home || !is_from_other_pool(result);
        lock();
        good = good && results == asked;
        if (good && client->proves)
            good = verify_heartbeat_proof(batch, count, response.body, nonce);
        const char *result = good ? json_first(json_member(response.body, "results")) : NULL;
        for (int i = 0; i < count && result; i++) {
            if (!batch[i]->asked) continue;
            if (client->proves && is_renewed(result))
                adopt_delivered_codes(batch[i], find_delivered_codes(response.body, result));
            apply_heartbeat_result(client, batch[i], server, result, response.sent_at);
            result = json_next(result);
        }
        if (!good) record_failure(server);
        if (reachable && (at_home || !response.status)) {
            /* After a timeout, double the next timeout. */
            double took = response.status ? response.took_s : timeout_s * 2 / 3;
            server->route->slowest_s = max_of(took, server->route->slowest_s / 2);
        }
        unlock();
        free(response.text);
    }
    free(body.data);
    return good ? YES : reachable ? NO : NO_RESPONSE;
}

static int count_unrenewed(struct seat **batch, int count, int to_confirm) {
    int found = 0;
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits && !check_held(batch[i])) batch[i]->waits = 0;
        found += batch[i]->waits && (!to_confirm || batch[i]->confirm != 0);
    }
    unlock();
    return found;
}

/* One thread renews all seats, and a pool that hangs must not cost those of another pool. Return
   the longest timeout that they allow, and set `is_due` if one of them is waiting for its turn. */
static double limit_for_other_routes(struct client *client, const struct route *route,
                                     int *is_due) {
    double limit_s = FOREVER_S, now = clock_s();
    if (!has_several_routes(client)) return limit_s;
    lock();
    for (const struct seat *seat = client->seats; seat; seat = seat->next) {
        if (seat->home->route == route || seat->state != HELD) continue;
        limit_s = min_of(limit_s, seat->ttl / 4);
        *is_due |= !seat->failures && seat->due_at <= now;
    }
    unlock();
    return limit_s;
}

/* Renew a batch of seats at their home server, failing over to other servers if necessary. */
static void renew_batch(struct session *session, struct seat **batch, int count) {
    struct client *client = session->client;
    struct server *home = batch[0]->home, *server;
    int failures = batch[0]->failures, pending = batch[0]->pending;
    /* A failure at a load balancer is no reason to prefer other URLs, which may be unreachable. */
    int balancer = may_be_balancer(home), trusted = !failures || pending || balancer;
    int left = failures ? 1 + trusted : 3;
    double ends_at = batch[0]->sent_at + batch[0]->ttl;
    struct server_walk walk = {
        .home = home, .trusted = trusted, .suspect_s = batch[0]->ttl, .deadline = ends_at};
    for (int attempt = 0; count_unrenewed(batch, count, 0); attempt++) {
        int is_other_due = 0;
        double limit_s = limit_for_other_routes(client, home->route, &is_other_due);
        if (attempt && is_other_due) break;
        server = left <= 0 ? NULL
                 : balancer && attempt
                     ? next_reachable(session, &walk, clamp(0.25, batch[0]->ttl / 12, 1), NULL)
                     : next_server(session, &walk);
        /* Once the seats are in backoff, each scheduled retry is a repeat. */
        if (!server && (!failures || pending)) server = next_repeat(session, &walk);
        if (!server) break;
        double timeout_s =
            min_of(heartbeat_timeout(batch, count, server, attempt || failures), limit_s);
        enum verdict verdict = send_heartbeat(session, &walk, server, batch, count, timeout_s);
        if (verdict == YES && count_unrenewed(batch, count, 1))
            verdict = send_heartbeat(session, &walk, server, batch, count, timeout_s);
        left -= verdict != NO_RESPONSE;
        lock();
        for (int i = 0; i < count; i++) {
            if (verdict == YES && batch[i]->waits) schedule_retry(client, batch[i]);
            /* A confirmation that a load balancer failed to deliver goes with the next attempt. */
            if (server->listed == 1) batch[i]->confirm = 0;
        }
        unlock();
    }
    lock();
    for (int i = 0; i < count; i++)
        if (batch[i]->waits) schedule_retry(client, batch[i]);
    unlock();
}

/* Release the seats that `collect_due_seats` marked as busy. */
static void release_batch(struct seat **batch, int count) {
    lock();
    for (int i = 0; i < count; i++) {
        batch[i]->busy = 0;
        free_if_unused(batch[i]);
    }
    unlock();
}

/* Collect up to BATCH_SEATS seats that share a home server and are due, or nearly due, for
   renewal. */
static int collect_due_seats(struct client *client, struct seat **batch) {
    int count = 0;
    size_t size = 0;
    double now = clock_s();
    lock();
    for (struct seat *seat = client->seats; seat && !count; seat = seat->next)
        if (!seat->busy && seat->due_at <= now && check_held(seat)) batch[count++] = seat;
    for (struct seat *seat = count ? client->seats : NULL;
         seat && count < BATCH_SEATS && size < BATCH_BYTES; seat = seat->next) {
        double early = seat->failures ? 0 : seat->heartbeat / 2;
        if (seat == batch[0] || seat->busy || seat->home != batch[0]->home ||
            seat->due_at > now + early || !seat->failures != !batch[0]->failures ||
            !check_held(seat))
            continue;
        size += strlen(seat->token);
        batch[count++] = seat;
    }
    for (int i = 0; i < count; i++) {
        batch[i]->busy = batch[i]->waits = 1;
        batch[i]->confirm = 0;
    }
    unlock();
    return count;
}


/* ---- Checkins and other background cleanup ---- */

#define CHECKIN_PATH "/v1/checkins"

/* Send a checkin to the seats' home server, or to another server if it does not respond. A seat
   that is reported as unknown is not confirmed: the checkin may not have reached its server.
   `extra_s` extends the time for repeats at a load balancer (see failover.c). */
static int send_checkin(struct session *session, struct server *home, const char *body,
                        double timeout_s, double extra_s, int *is_confirmed) {
    struct server_walk walk = {
        .home = home, .trusted = 1, .suspect_s = SUSPECT_S, .deadline = clock_s() + extra_s};
    struct server *server = next_server(session, &walk);
    licraft_error why;
    int may_repeat = !may_be_balancer(home);
    while (server && !is_canceled(session)) {
        struct response response;
        call_server(session, server, CHECKIN_PATH, body, timeout_s, -1, &response);
        enum outcome outcome =
            classify_response(session->client, server, &response, "released", &why);
        const char *unknown = json_first(json_member(response.body, "unknown"));
        if (server != home && json_equals(unknown, "")) outcome = TRY_NEXT; /* a different pool */
        *is_confirmed = outcome == DONE && !unknown;
        free(response.text);
        if (outcome != TRY_NEXT) return outcome == DONE ? LICRAFT_OK : why.code;
        plan_repeat(&walk, server, &response);
        if (server == home && response.silent) transport_disconnect(session->transport);
        server = next_attempt(session, &walk, response.silent, timeout_s, NULL);
        /* The first request may have met a dead connection. */
        if (!server && may_repeat) server = home, may_repeat = 0;
    }
    return LICRAFT_UNAVAILABLE;
}

/* Check in seats, and update their record. Returns a result code. */
static int check_in(struct session *session, struct server *home, const char *body,
                    double timeout_s, double extra_s) {
    struct route *route = home->route;
    int is_confirmed = 0,
        code = send_checkin(session, home, body, timeout_s, extra_s, &is_confirmed);
    lock();
    finish_checkin(session->client, route, body, is_confirmed);
    unlock();
    return code;
}

#define ONE_PATH "/v1/authorizations"
#define SEVERAL_PATH "/v1/checkouts"
#define RETRY_ENDING ",\"retry\":true}" /* the last member, so that it is easy to remove */

/* Return whether a `retry` was refused, because the checkout with its ID has already ended. */
static int is_retry_rejection(const licraft_error *why) {
    return why->code == LICRAFT_INVALID && strstr(why->text, "`retry`");
}

/* Return the JSON member that identifies a valid response to a checkout at `path`. */
static const char *expected_member(const char *path) {
    return strcmp(path, ONE_PATH) ? "authorizations" : "token";
}

static const char *first_granted(const char *path, const char *body) {
    return strcmp(path, ONE_PATH) ? json_first(json_member(body, "authorizations")) : body;
}

/* Queue a checkin for every seat in a checkout response. The caller holds the lock. */
static void check_in_granted(struct client *client, struct server *server, const char *granted) {
    char token[TOKEN_SIZE];
    for (int i = 0; granted && i < MAX_FEATURES; granted = json_next(granted), i++)
        if (json_string(json_member(granted, "token"), token, sizeof token) && *token)
            queue_cleanup(client, server, NULL, build_checkin_body(token),
                          clamp(60, json_number(json_member(granted, "ttl"), 0), MAX_TTL_S));
}

/* Run one cleanup request. Returns 1 if it is finished, or 0 if it should be retried. */
static int run_cleanup(struct session *session, struct cleanup *cleanup, double timeout_s) {
    struct client *client = session->client;
    struct response response;
    licraft_error why;
    if (!cleanup->again)
        return check_in(session, cleanup->server, cleanup->body, timeout_s, timeout_s) !=
               LICRAFT_UNAVAILABLE;
    call_server(session, cleanup->server, cleanup->again, cleanup->body, timeout_s, -1, &response);
    int is_checkout = strcmp(cleanup->again, CHECKIN_PATH) != 0;
    const char *expected = is_checkout ? expected_member(cleanup->again) : "released";
    enum outcome outcome = classify_response(client, cleanup->server, &response, expected, &why);
    lock();
    if (outcome == DONE && is_checkout)
        check_in_granted(client, cleanup->server, first_granted(cleanup->again, response.body));
    unlock();
    free(response.text);
    char *ending = strstr(cleanup->body, RETRY_ENDING);
    if (outcome != FINAL || !ending || !is_retry_rejection(&why)) return outcome != TRY_NEXT;
    strcpy(ending, "}");
    return run_cleanup(session, cleanup, timeout_s);
}

static struct cleanup *next_cleanup(struct client *client, double before) {
    lock();
    struct cleanup **at = &client->cleanups, *found;
    while (*at && (*at)->due_at > before) at = &(*at)->next;
    if ((found = *at)) *at = found->next;
    unlock();
    return found;
}

/* Run the cleanup requests that are due, but stop as soon as a seat needs renewing. */
static void run_cleanups(struct session *session) {
    struct cleanup *cleanup;
    session->yields = 1;
    while (!is_canceled(session) && (cleanup = next_cleanup(session->client, clock_s()))) {
        if (run_cleanup(session, cleanup, cleanup->timeout_s) || clock_s() > cleanup->until) {
            free(cleanup->body);
            free(cleanup);
            continue;
        }
        lock();
        cleanup->due_at = clock_s() + 1 + random_fraction(session->client);
        cleanup->timeout_s = min_of(2 * cleanup->timeout_s, RESPONSE_S); /* the link may be slow */
        cleanup->next = session->client->cleanups;
        session->client->cleanups = cleanup;
        unlock();
    }
    lock();
    if (session->client->confirms_until > 0) cond_notify_all(&session->client->changed);
    session->client->confirms_until = 0;
    unlock();
}

/* Wait briefly for the pool to free lost seats, which a new checkout may need. */
static void wait_for_confirmations(struct client *client) {
    lock();
    while (!client->by_hand && !client->closing && clock_s() < client->confirms_until)
        cond_wait_for(&client->changed, max_of(0, client->confirms_until - clock_s()));
    unlock();
}


/* ---- Queue positions. Callers hold the lock. ----
   The pool lists a waiting request once for each queue that it stands in: for each of its features
   or alternatives, and for each counted feature that could pay for it. */

#define MAX_QUEUES 128 /* how many of a request's queues are considered */

/* The client's requests for one feature, in the queue of the feature that would pay for it. */
struct queue {
    const char *asked, *counted; /* JSON strings */
    int earlier; /* how many more entries belong to earlier claims; negative after the claim's */
};

static int is_requested(const struct claim *claim, const char *feature) {
    char other[FEATURE_SIZE];
    for (const char *one = json_first(claim->other_features); one; one = json_next(one))
        if (json_string(one, other, sizeof other) && !strcmp(other, feature)) return 1;
    return !strcmp(claim->feature, feature);
}

static int count_earlier_requests(const struct claim *claim, const char *feature) {
    int count = 0;
    for (const struct claim *prior = claim->next; prior; prior = prior->next)
        count += !prior->seats && !prior->why.code && is_requested(prior, feature);
    return count;
}

static int is_same_value(const char *one, const char *other) {
    return !strncmp(one, other, (size_t)(skip_value(one, DEPTH) - one));
}

/* Update a claim's queue position from the list of this client's queued requests. In each queue,
   the client's earlier claims come first. If `needs_all` is 0, any queue can serve the claim, so
   its best position is reported. */
static void update_queue_position(struct claim *claim, int needs_all, const char *waiting) {
    struct queue queues[MAX_QUEUES], *end = queues;
    char feature[FEATURE_SIZE];
    int best = 0;
    for (const char *one = json_first(waiting); one; one = json_next(one)) {
        const char *counted = json_member(one, "feature"),
                   *product = json_member(json_member(one, "product"), "feature"),
                   *asked = product ? product : counted;
        if (!counted || !json_string(asked, feature, sizeof feature) ||
            !is_requested(claim, feature))
            continue;
        struct queue *queue = queues;
        while (queue < end &&
               !(is_same_value(queue->asked, asked) && is_same_value(queue->counted, counted)))
            queue++;
        if (queue == queues + MAX_QUEUES) continue;
        if (queue == end)
            *end++ = (struct queue){asked, counted, count_earlier_requests(claim, feature)};
        if (queue->earlier-- != 0) continue;
        int place = (int)clamp(0, json_number(json_member(one, "place"), 0), 1e9);
        if (!best || (place && place < best)) best = place;
        if (needs_all) break;
    }
    if (best && best != claim->place) claim->place = best, queue_event(claim, LICRAFT_QUEUED);
}


/* ---- Checkouts ---- */

#define MAX_ABANDONED 32 /* request IDs in one report of duplicates */

struct feature_count {
    const char *feature;
    long count;
};

struct acquire_request {
    uintptr_t claim;
    struct route *route;
    /* Do not wait for an unreachable pool. This is cleared if the pool may have granted seats. */
    int may_move_on;
    int can_use_trial; /* if this request fails */
    struct feature_count wants[MAX_FEATURES];
    int features;
    int alternatives; /* how many further entries of `wants` may be granted instead of the first */
    const char *version, *required, *booking;
    const char *instead_of; /* the token of the expired seat being replaced, or NULL */
    double wait_s, began;
    /* If nonzero, when the expired seat was last renewed. See `awaits_network`. */
    double renewed_at;
    double ttl; /* of the granted seats, or 0; a stalled server may keep its own grant that long */
    char id[NONCE_SIZE], nonce[PROOF_NONCE_SIZE];
    int over;        /* the caller has stopped waiting */
    int retry;       /* an earlier attempt with this ID may have been executed */
    int omits_retry; /* the current URL refused the request as a retry */
    /* For each URL, when the first attempt was sent that may have granted seats in a response that
       was lost, or 0. */
    double unanswered_at[MAX_SERVERS];
    int may_have_duplicates; /* any attempt, with any ID, has had such an unknown outcome */
    /* The suffixes of `id`: the one that each URL was sent, the one for the next URL, and the
       highest so far. */
    int suffixes[MAX_SERVERS], next_suffix, last_suffix;
    double watch_s;  /* the period of the watch (see server_watch.c) */
    double place_at; /* when to poll for the queue position; 0 for never */
    struct request place;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* the errors from all servers that failed */
    int unproved, silent, reachable;
    int skips_more; /* it was granted a canceled code, and its nonce now asks for another one */
    int was_queued; /* it has waited at the current URL until a timeout or a failure */
    /* A site's denial. While it has a code, the request goes only to the parent pool. */
    licraft_error referral;
    int was_referred, may_wait_at_site;
    int unauthorized; /* the parent pool has rejected the access token */
};

static const char *checkout_path(const struct acquire_request *acquire) {
    return acquire->features > 1 ? SEVERAL_PATH : ONE_PATH;
}

/* Write the request ID for one server into REQUEST_ID_SIZE bytes. */
static void format_request_id(const struct acquire_request *acquire, const struct server *server,
                              char *into) {
    snprintf(into, REQUEST_ID_SIZE, "%s.%d", acquire->id, acquire->suffixes[server->number]);
}

/* Return when the ID of `server` was first sent, to any URL, with an unknown outcome, or 0. */
static double find_unanswered(const struct acquire_request *acquire, const struct server *server) {
    double first_at = FOREVER_S;
    for (int i = 0; i < MAX_SERVERS; i++)
        if (acquire->unanswered_at[i] > 0 &&
            acquire->suffixes[i] == acquire->suffixes[server->number])
            first_at = min_of(first_at, acquire->unanswered_at[i]);
    return first_at < FOREVER_S ? first_at : 0;
}

/* Append a JSON array of the requested features or alternatives, except for the first. */
static void add_others(struct text *text, const struct acquire_request *acquire) {
    add(text, "[");
    for (int i = 1; i < acquire->features + acquire->alternatives; i++)
        add_json(text, i > 1 ? ",?" : "?", acquire->wants[i].feature);
    add(text, "]");
}

/* Build the checkout request for one server. */
static char *build_checkout_body(struct client *client, struct acquire_request *acquire,
                                 struct server *server, double wait_s) {
    struct text body = {0};
    char id[REQUEST_ID_SIZE];
    double waited = clock_s() - acquire->began;
    format_request_id(acquire, server, id);
    if (acquire->features > 1) {
        for (int i = 0; i < acquire->features; i++)
            add_json(&body, i ? ",?:#" : "{'features':{?:#", acquire->wants[i].feature,
                     (double)acquire->wants[i].count);
        add(&body, "}");
    } else {
        add_json(&body, "{'feature':?,'count':#", acquire->wants->feature,
                 (double)acquire->wants->count);
    }
    if (acquire->alternatives) add_json(&body, ",'alternatives':"), add_others(&body, acquire);
    add_json(&body, ",'id':?,'wait':%", id, wait_s);
    if (acquire->version) add_json(&body, ",'version':?", acquire->version);
    if (acquire->required) add_json(&body, ",'options':"), add(&body, acquire->required);
    if (client->proves) add_json(&body, ",'nonce':?", acquire->nonce);
    if (waited > 1 && !acquire->over) add_json(&body, ",'waited':%", waited);
    if (acquire->booking) add_json(&body, ",'booking':?", acquire->booking);
    if (acquire->instead_of) add_json(&body, ",'instead_of':?", acquire->instead_of);
    add_json(&body, ",'client':");
    add(&body, client->about);
    add(&body, acquire->retry && !acquire->omits_retry ? RETRY_ENDING : "}");
    return body.data;
}

/* Check in, in the background, what unanswered attempts with another ID than that of `spared` may
   have been granted. `spared` may be NULL. Those IDs are never used again. */
static void check_in_orphans(struct client *client, struct acquire_request *acquire,
                             const struct server *spared) {
    int over = acquire->over, omits_retry = acquire->omits_retry;
    lock();
    for (struct server *server = acquire->route->servers; server; server = server->next) {
        int at = server->number;
        if (acquire->unanswered_at[at] <= 0 ||
            (spared && acquire->suffixes[at] == acquire->suffixes[spared->number]))
            continue;
        acquire->unanswered_at[at] = acquire->omits_retry = 0;
        acquire->over = 1, acquire->retry = server->listed != 1;
        queue_cleanup(client, server, checkout_path(acquire),
                      build_checkout_body(client, acquire, server, 0), max_of(60, acquire->ttl));
    }
    unlock();
    acquire->over = over, acquire->omits_retry = omits_retry;
}

/* Ask the server that has granted these seats to end what its peers granted for the same request.
   That works even after this process has exited, and also for the ID that is kept. A checkin of
   that duplicate would mark the ID as ended on all servers, and the application would lose its
   seats in the next failover. */
static void end_duplicates(struct client *client, const struct acquire_request *acquire,
                           struct server *server, const char *granted) {
    struct text body = {0};
    char token[TOKEN_SIZE], id[REQUEST_ID_SIZE];
    int count = 0;
    add_json(&body, "{'tokens':[],'keep':[");
    for (int i = 0; granted && i < MAX_FEATURES; granted = json_next(granted), i++)
        if (json_string(json_member(granted, "token"), token, sizeof token))
            add_json(&body, count++ ? ",?" : "?", token);
    add_json(&body, "],'abandoned':[");
    for (int i = 0; i <= acquire->last_suffix && i < MAX_ABANDONED; i++) {
        snprintf(id, sizeof id, "%s.%d", acquire->id, acquire->last_suffix - i);
        add_json(&body, i ? ",?" : "?", id);
    }
    add(&body, "]}");
    lock();
    queue_cleanup(client, server, CHECKIN_PATH, body.data, RESPONSE_S);
    unlock();
}

/* Verify the proof of a granted seat, and apply the signed terms. Returns a result code and sets
   `why`. */
static int verify_grant(const struct acquire_request *acquire, struct seat *seat, const char *proof,
                        licraft_error *why) {
    struct proved_seats proved = {0};
    struct shown_codes shown = {json_member(proof, "code"), json_member(proof, "units_code"),
                                json_member(proof, "renewals")};
    if (!json_string(json_member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key))
        return set_error(why, LICRAFT_NOT_PROVED, NO_PROOF_CAUSES);
    add_to_proof(&proved, seat->request_id, "granted", seat->id, seat, seat->ttl, shown,
                 seat->paid.units);
    seat->is_signed =
        verify_pool_signature(proof, seat->pool_key, acquire->nonce, seat->feature, &proved);
    free(proved.rows.data);
    skip_if_canceled(seat->client, shown.code), skip_if_canceled(seat->client, shown.units_code);
    if (verify_shown_codes(seat, shown, acquire->version, acquire->required, why)) return why->code;
    if (!seat->is_signed)
        return set_error(why, LICRAFT_NOT_PROVED, "the licensed pool did not sign this response");
    limit_ttl(seat);
    return LICRAFT_OK;
}

/* Parse a granted seat, check that it matches the request, and verify its proof. Returns a result
   code and sets `acquire->why`. */
static int read_seat(struct acquire_request *acquire, const struct feature_count *want,
                     const char *granted, struct seat *seat) {
    const char *body = granted, *url = seat->home->url;
    licraft_error why;
    /* A multi-feature response is sorted by feature name, so search for this feature. */
    for (; body; body = json_next(body))
        if (json_string(json_member(body, "feature"), seat->feature, sizeof seat->feature) &&
            !strcmp(seat->feature, want->feature))
            break;
    seat->count = want->count;
    seat->ttl = json_number(json_member(body, "ttl"), 0);
    seat->heartbeat = json_number(json_member(body, "heartbeat"), 0);
    if (!json_string(json_member(body, "token"), seat->token, sizeof seat->token) ||
        !*seat->token || !json_string(json_member(body, "id"), seat->id, sizeof seat->id) ||
        !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        json_number(json_member(body, "count"), 0) != (double)want->count)
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                         "%s: granted seats that do not match the request", url);
    acquire->ttl = seat->ttl;
    seat->heartbeat = clamp(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    seat->idle_after = clamp(0, json_number(json_member(body, "idle_after"), 0), 1e9);
    seat->has_time_limit = json_member(body, "ends_in") != NULL;
    json_string(json_member(body, "server"), seat->server, sizeof seat->server);
    read_license(seat, body);
    read_payment(&seat->paid, body);
    format_request_id(acquire, seat->home, seat->request_id);
    if (seat->client->proves && verify_grant(acquire, seat, json_member(body, "proof"), &why))
        return set_error(&acquire->why, LICRAFT_NOT_PROVED,
                         "%s: did not prove that the vendor has licensed its pool: %s", url,
                         why.text);
    return LICRAFT_OK;
}

/* Return the alternative that a response grants. If it grants none of them, return the first
   feature, so that `read_seat` accepts nothing else. */
static const struct feature_count *find_granted(const struct acquire_request *acquire,
                                                const char *granted) {
    char feature[FEATURE_SIZE];
    json_string(json_member(granted, "feature"), feature, sizeof feature);
    for (int i = 1; i <= acquire->alternatives; i++)
        if (!strcmp(feature, acquire->wants[i].feature)) return &acquire->wants[i];
    return acquire->wants;
}

/* Sleep for `seconds`, or until the claim ends. */
static void sleep_while_live(struct client *client, uintptr_t claim, double seconds) {
    double until = clock_s() + seconds;
    lock();
    while (live_claim(claim) && clock_s() < until)
        cond_wait_for(&client->changed, clamp(0, until - clock_s(), CLOCK_POLL_S));
    unlock();
}

/* Renew seats whose TTL was partly or wholly spent in the queue. They may move to another server
   meanwhile. Returns whether all were renewed. */
static int renew_after_wait(struct session *session, struct seat **seats, int count) {
    struct seat *batch[MAX_FEATURES];
    struct server *server = seats[0]->home;
    int balancer = may_be_balancer(server);
    double until = clock_s() + 2 * RESPONSE_S;
    for (int i = 0; i < count; i++) {
        seats[i]->confirm_by = seats[i]->sent_at + seats[i]->ttl;
        seats[i]->sent_at = clock_s(), seats[i]->waits = 1;
    }
    if (!balancer) send_heartbeat(session, NULL, server, seats, count, RESPONSE_S);
    for (int is_moving = 0;;) {
        int left = 0;
        for (int i = 0; i < count; i++) {
            if (seats[i]->state != HELD) return 0;
            if (seats[i]->confirm_by <= 0) continue;
            is_moving |= seats[i]->pending || seats[i]->confirm != 0;
            seats[i]->waits = 1;
            batch[left++] = seats[i];
        }
        if (!left) return 1;
        if (!(balancer || is_moving) || batch[0]->due_at > until) return 0;
        sleep_while_live(session->client, session->claim, batch[0]->due_at - clock_s());
        if (is_canceled(session)) return 0;
        renew_batch(session, batch, left);
    }
}

/* If the client has met a canceled code since it made the request's nonce, make a new one, and
   check in the granted seats, which the next attempt may need. Returns whether that succeeded. */
static int prepare_other_code(struct session *session, struct acquire_request *acquire,
                              struct server *server, const char *granted) {
    char nonce[PROOF_NONCE_SIZE], token[TOKEN_SIZE];
    int good = make_proof_nonce(session->client, nonce) && strlen(nonce) > strlen(acquire->nonce);
    if (good) strcpy(acquire->nonce, nonce);
    for (int i = 0; good && granted && i < MAX_FEATURES; granted = json_next(granted), i++) {
        json_string(json_member(granted, "token"), token, sizeof token);
        char *body = build_checkin_body(token);
        good = body && !check_in(session, server, body, RESPONSE_S, RESPONSE_S);
        free(body);
    }
    return good;
}

/* Accept the seats that a server granted, or check them in if they cannot be used. */
static enum outcome accept_grant(struct session *session, struct acquire_request *acquire,
                                 struct server *server, const struct response *response) {
    struct client *client = session->client;
    const char *granted = first_granted(checkout_path(acquire), response->body);
    struct seat *batch[MAX_FEATURES], *seats = NULL, **last = &seats;
    int code = LICRAFT_OK, count = 0, late = 0;
    for (; count < acquire->features && !code; count++, last = &(*last)->sibling) {
        struct seat *seat = batch[count] = *last = calloc(1, sizeof *seat);
        if (!seat) {
            code = set_error(&acquire->why, LICRAFT_FAILED, "no memory for a seat");
            break;
        }
        seat->client = client, seat->home = server, seat->sent_at = response->sent_at;
        code = read_seat(acquire, count ? &acquire->wants[count] : find_granted(acquire, granted),
                         granted, seat);
        if (!code && !seat->options)
            code = set_error(&acquire->why, LICRAFT_FAILED, "no memory for a seat");
        late |= clock_s() - seat->sent_at > seat->heartbeat;
    }
    int renews = !code && late;
    if (renews && !renew_after_wait(session, batch, count))
        code =
            set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                      "%s: granted seats after a wait, but then failed to renew them", server->url);
    acquire->skips_more =
        code == LICRAFT_NOT_PROVED && prepare_other_code(session, acquire, server, granted);
    lock();
    struct claim *claim = live_claim(acquire->claim);
    if (!code && !claim)
        code = set_error(&acquire->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        /* A renewal may have replaced the tokens. */
        for (int i = 0; renews && i < count; i++) queue_checkin(batch[i]);
        if (!renews && !acquire->skips_more) check_in_granted(client, server, granted);
        acquire->next_suffix = ++acquire->last_suffix; /* the checkin ends the old ID */
        free_seats(seats);
    } else {
        add_seats(claim, seats);
        server->route->preferred = server;
        remember_route(client, acquire->wants->feature, server->route);
    }
    unlock();
    return code == LICRAFT_FAILED ? FINAL : code ? TRY_NEXT : DONE;
}

/* If a retry was refused, omit the mark from now on. Returns whether to send the request again. */
static int omit_refused_retry(struct acquire_request *acquire) {
    if (acquire->omits_retry || !is_retry_rejection(&acquire->why)) return 0;
    return acquire->omits_retry = 1;
}

/* Return whether a request stays with a silent server until the pool marks it as down. After
   an outage, thousands of former holders and waiters arrive at once. If they took the busy servers
   for hung, they would keep all of them busy with requests that are then abandoned. */
static int is_patient(const struct acquire_request *acquire, double slice_s) {
    return slice_s > MAX_WATCH_S &&
           (acquire->instead_of || clock_s() - acquire->began >= QUEUED_S);
}

/* Send one checkout request, and accept the seats if it is granted. */
static enum outcome send_checkout(struct session *session, struct acquire_request *acquire,
                                  struct server *server, double timeout_s, double slice_s,
                                  struct response *response) {
    const char *path = checkout_path(acquire);
    double *unanswered_at = &acquire->unanswered_at[server->number];
    struct server_watch watch = {.server = server, .period_s = acquire->watch_s};
    if (*unanswered_at <= 0) acquire->suffixes[server->number] = acquire->next_suffix;
    acquire->next_suffix = acquire->suffixes[server->number];
    /* A seat that a slow server has granted under another ID may be the one to wait for. */
    int has_time = clock_s() + RESPONSE_S < acquire->began + acquire->wait_s;
    if (has_time) check_in_orphans(session->client, acquire, server);
    double first_at = find_unanswered(acquire, server);
    acquire->retry = first_at > 0;
    char *body = build_checkout_body(session->client, acquire, server, slice_s);
    if (!body) return set_error(&acquire->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
    if (slice_s > 0 && !acquire->was_referred && may_list_other_pool(server))
        session->header = "Prefer: referral";
    session->is_patient = is_patient(acquire, slice_s);
    session->watch = slice_s > 0 ? &watch : NULL;
    call_server(session, server, path, body, timeout_s, slice_s, response);
    end_watch_requests(session, &watch, 0);
    if (response->was_lost) request_end(session, &acquire->place); /* it may hang too */
    session->header = NULL, session->is_patient = 0, session->watch = NULL;
    free(body);
    enum outcome outcome =
        classify_response(session->client, server, response, expected_member(path), &acquire->why);
    acquire->reachable = response->status || response->silent;
    acquire->silent |= response->silent;
    const char *denial = json_member(response->body, "code");
    int may_become_free = json_equals(denial, "no_seats") || json_equals(denial, "limit_reached");
    double queue_length = json_number(json_member(response->body, "waiting"), 0);
    if (may_become_free)
        acquire->watch_s = clamp(WATCH_S, queue_length / WATCHES_PER_S, MAX_WATCH_S);
    if (response->refers)
        acquire->may_wait_at_site = may_become_free || json_member(response->body, "opens");
    if (outcome == DONE) {
        /* 200 means that an earlier attempt got these seats, so their TTL may have begun then. */
        if (response->status == 200 && first_at > 0) response->sent_at = first_at;
        *unanswered_at = 0;
        outcome = accept_grant(session, acquire, server, response);
        /* The ID that is kept must not be checked in. */
        for (int i = 0; outcome == DONE && i < MAX_SERVERS; i++)
            if (acquire->suffixes[i] == acquire->next_suffix) acquire->unanswered_at[i] = 0;
        check_in_orphans(session->client, acquire, NULL);
        /* The latest cleanup runs first, so the report does not wait for a stalled server. */
        if (outcome == DONE && acquire->may_have_duplicates)
            end_duplicates(session->client, acquire, server, first_granted(path, response->body));
    } else if (outcome == TRY_NEXT && response->arrived) {
        acquire->may_have_duplicates = 1;
        if (*unanswered_at <= 0) *unanswered_at = response->sent_at;
        /* A server that is left this early may only be slow, and then its peers miss its grant.
           With an ID of its own, that can be checked in, but not during a wait in manual mode. */
        if (response->silent && !response->alive && !response->was_lost && first_at <= 0 &&
            response->took_s < RESPONSE_S && !(has_time && session->client->by_hand))
            acquire->next_suffix = ++acquire->last_suffix;
    } else if (outcome == FINAL && *unanswered_at <= 0 && is_retry_rejection(&acquire->why)) {
        /* Without the mark, this server cannot find another server's grant. */
        acquire->next_suffix = ++acquire->last_suffix;
    } else if (outcome == TRY_NEXT && response->status && !may_be_balancer(server)) {
        *unanswered_at = 0;
    }
    free(response->text);
    return outcome;
}

/* Return whether a long poll ended only because its time, or a proxy's, was up. */
static int has_poll_expired(const struct acquire_request *acquire, enum outcome outcome,
                            const struct response *response, double slice_s) {
    if (slice_s <= 0 || clock_s() >= acquire->began + acquire->wait_s) return 0;
    if (outcome == TRY_NEXT)
        return response->status == 504 && response->alive && response->took_s >= 1;
    return outcome == FINAL && response->took_s >= 0.9 * slice_s &&
           (acquire->why.code == LICRAFT_NO_SEATS || acquire->why.code == LICRAFT_DENIED);
}

/* Request the seats at one URL, and stay in the queue until the caller's wait expires. */
static enum outcome request_seats(struct session *session, struct acquire_request *acquire,
                                  struct server_walk *walk, struct server *server,
                                  double timeout_s) {
    acquire->omits_retry = acquire->was_queued = 0;
    for (int was_broken = 0;;) {
        double slice_s = clamp(0, acquire->began + acquire->wait_s - clock_s(), SLICE_S);
        struct response response = {0};
        acquire->skips_more = 0;
        enum outcome outcome =
            send_checkout(session, acquire, server, timeout_s, slice_s, &response);
        if (acquire->skips_more) continue;
        acquire->was_queued |= response.was_lost;
        /* The server may have granted the seats. The request ID makes the retry idempotent. */
        if (response.broken && (response.was_lost || !was_broken++)) continue;
        if (outcome == FINAL && omit_refused_retry(acquire)) continue;
        if (outcome == FINAL && response.refers) {
            int is_first = !acquire->was_referred++;
            acquire->unanswered_at[server->number] = 0;
            if (may_list_other_pool(server)) {
                acquire->referral = acquire->why;
                return REFERRED;
            }
            /* No parent is configured, but the site may have assumed one and skipped its queue. */
            if (is_first && acquire->may_wait_at_site && clock_s() < walk->deadline) continue;
        }
        if (has_poll_expired(acquire, outcome, &response, slice_s)) {
            acquire->was_queued = 1, was_broken = 0;
            continue;
        }
        if (outcome == FINAL) acquire->unanswered_at[server->number] = 0;
        plan_repeat(walk, server, &response);
        /* A TCP load balancer passes on the refusal of a dead server. */
        if (!response.status && !response.silent && is_only_url(server) && may_be_balancer(server))
            walk->repeat_until[server->number] = walk->deadline + RESPONSE_S;
        return outcome;
    }
}

/* Try servers until one grants or denies the request. Unless `each` is set, stop after the first
   reachable server. Once a server has timed out, the others must pass a health check first. */
static enum outcome try_servers(struct session *session, struct acquire_request *acquire,
                                double timeout_s, int each) {
    struct server_walk walk = {.side = acquire->referral.code ? AT_PARENT : ANY_POOL,
                               .suspect_s = SUSPECT_S + acquire->wait_s,
                               .deadline = acquire->began + acquire->wait_s};
    struct server *server;
    int silent = acquire->silent;
    acquire->unproved = acquire->silent = 0;
    *acquire->reasons = 0;
    while (!is_canceled(session) &&
           (server = next_attempt(session, &walk, silent, timeout_s, acquire->reasons))) {
        enum outcome outcome = request_seats(session, acquire, &walk, server, timeout_s);
        if (outcome == FINAL && walk.side && acquire->why.code == LICRAFT_NOT_AUTHORIZED)
            outcome = TRY_NEXT, acquire->unauthorized = 1;
        if (outcome == DONE || outcome == FINAL) return outcome;
        request_end(session, &acquire->place);
        if (outcome == REFERRED) {
            walk.side = AT_PARENT, each = 1;
            continue;
        }
        /* During a long wait, each poll may reach a bad server, so those failures do not add up. */
        if (acquire->was_queued) walk.repeats[server->number] = 0, each = 1;
        silent |= acquire->silent;
        acquire->unproved += acquire->why.code == LICRAFT_NOT_PROVED;
        add_reason(acquire->reasons, acquire->why.text);
        if (!each && acquire->reachable) break;
    }
    acquire->silent |= silent;
    return TRY_NEXT;
}

/* Periodically poll for the queue position, in parallel with the queued checkout request. */
static void poll_queue_position(struct session *session, struct server *server) {
    struct acquire_request *acquire = session->with;
    char path[API_PATH_SIZE];
    if (acquire->place.done) {
        lock();
        struct claim *claim = live_claim(acquire->claim);
        if (claim)
            update_queue_position(
                claim, acquire->features > 1,
                json_member(json_validate(acquire->place.response.data), "waiting"));
        unlock();
        request_end(session, &acquire->place);
    }
    if (!acquire->place.call) session->polled_at = 0;
    if (clock_s() < acquire->place_at) return;
    acquire->place_at = clock_s() + PLACE_S, session->polled_at = clock_s();
    request_end(session, &acquire->place);
    request_begin(session, &acquire->place, server, format_queue_path(session->client, path), NULL,
                  0);
}

/* Return whether a request must retry unreachable servers even if its wait is over. */
static int awaits_network(struct client *client, const struct acquire_request *acquire) {
    lock();
    int awaits = acquire->renewed_at > 0 && is_reconnecting(client, acquire->renewed_at);
    unlock();
    return awaits;
}

/* Acquire seats from the pool, with retries. Returns a result code and sets `acquire->why`. */
static int acquire_seats(struct session *session, struct acquire_request *acquire) {
    struct client *client = session->client;
    double pause = 0.5, timeout_s = HANG_S;
    enum outcome outcome = TRY_NEXT;
    session->claim = acquire->claim, acquire->watch_s = WATCH_S;
    if (acquire->place_at > 0) session->on_poll = poll_queue_position, session->with = acquire;
    /* Retries reuse the ID and the nonce, because a server signs only a request's first nonce. */
    if (!make_nonce(acquire->id) || (client->proves && !make_proof_nonce(client, acquire->nonce)))
        return set_error(&acquire->why, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    for (int round = 0; outcome == TRY_NEXT; round++) {
        int is_wait_over = clock_s() >= acquire->began + acquire->wait_s;
        int each = round < 2 || (is_wait_over && awaits_network(client, acquire));
        /* A checkin that has timed out counts as the first round, which has a short timeout. */
        if (session->has_met_silence) session->has_met_silence = 0, acquire->silent = 1;
        else outcome = try_servers(session, acquire, timeout_s, each);
        /* Increase the timeout, because distant or busy servers need longer. */
        double left_s = acquire->began + acquire->wait_s - clock_s();
        timeout_s = clamp(4 * HANG_S, min_of(2 * timeout_s, left_s / 2), QUEUE_CHECK_S);
        if (outcome != TRY_NEXT || (!round && acquire->silent)) continue;
        for (int i = 0; i < MAX_SERVERS; i++)
            if (acquire->unanswered_at[i] > 0) acquire->may_move_on = 0;
        if (acquire->may_move_on && !acquire->referral.code) break;
        if (is_canceled(session) || acquire->unproved) break;
        if (pause > left_s && !awaits_network(client, acquire)) break;
        /* After an outage, all clients return at once, and a watch needs a second connection. */
        if (round < 2 && !acquire->referral.code) acquire->watch_s = OUTAGE_WATCH_S;
        if (acquire->may_wait_at_site) acquire->referral.code = LICRAFT_OK;
        else if (acquire->unauthorized) break;
        lock();
        double rest_s = pause * (0.75 + 0.5 * random_fraction(client));
        unlock();
        sleep_while_live(client, acquire->claim, rest_s);
        pause = clamp(0, pause * 1.5, 3.5);
    }
    acquire->over = 1;
    request_end(session, &acquire->place);
    check_in_orphans(client, acquire, NULL);
    if (outcome != TRY_NEXT) return outcome == DONE ? LICRAFT_OK : acquire->why.code;
    if (is_canceled(session))
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (acquire->unproved)
        return set_error(&acquire->why, LICRAFT_NOT_PROVED,
                         "no server proved that it is licensed: %s", acquire->reasons);
    if (acquire->referral.code)
        return set_error(&acquire->why, acquire->referral.code,
                         "%s; the parent pool is unavailable (%s)", acquire->referral.text,
                         acquire->reasons);
    return set_error(&acquire->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                     acquire->reasons);
}


/* ---- Checkouts that first use or free the seats left by crashes and unconfirmed checkins ---- */

#define NOT_EXCHANGED (-1)

/* Return the known server whose URL is this JSON string, or NULL. */
static struct server *find_recorded_server(const struct route *route, const char *url) {
    lock();
    struct server *server = route->servers;
    while (server && !json_equals(url, server->url)) server = server->next;
    unlock();
    return server;
}

/* Return a server that this route shares with the record's writer on this machine, or NULL. */
static struct server *find_common_server(const struct route *route, const char *record) {
    struct server *server = NULL;
    if (!is_from_here(record)) return NULL;
    for (const char *url = json_first(json_member(record, "servers")); url && !server;
         url = json_next(url))
        server = find_recorded_server(route, url);
    return server;
}

/* Return the first of the recorded seats that covers the request, or NULL. */
static const char *find_replaceable(const struct acquire_request *acquire, const char *seat) {
    char feature[FEATURE_SIZE];
    for (; seat && acquire->features == 1; seat = json_next(seat))
        if (json_string(json_member(seat, "feature"), feature, sizeof feature) &&
            !strcmp(feature, find_granted(acquire, seat)->feature) &&
            json_number(json_member(seat, "count"), 0) >= (double)acquire->wants->count)
            return seat;
    return NULL;
}

/* Request the seats in exchange for a recorded one. Returns a result code and sets `acquire->why`,
   or returns NOT_EXCHANGED if the pool denies that. */
static int exchange_seat(struct session *session, struct acquire_request *acquire,
                         const char *seat) {
    struct acquire_request attempt = *acquire;
    struct server *home = find_recorded_server(session->route, json_member(seat, "url"));
    char token[TOKEN_SIZE];
    if (!json_string(json_member(seat, "token"), token, sizeof token)) return NOT_EXCHANGED;
    lock();
    if (home) session->route->preferred = home;
    unlock();
    attempt.instead_of = token;
    attempt.wait_s = attempt.place_at = 0;
    int code = acquire_seats(session, &attempt);
    if (code && code != LICRAFT_UNAVAILABLE) return NOT_EXCHANGED;
    acquire->why = attempt.why, acquire->may_move_on = attempt.may_move_on;
    if (!code || acquire->may_move_on || acquire->wait_s <= 0) return code;
    acquire->instead_of = token;
    code = acquire_seats(session, acquire);
    acquire->instead_of = NULL;
    session->on_poll = NULL;
    return code;
}

/* Check in a record's seats other than `except`. Returns whether the pool has accepted that, and
   clears `are_confirmed` if it does not know one of them. */
static int check_in_recorded(struct session *session, struct server *server, const char *record,
                             const char *except, int *are_confirmed) {
    const char *seat = json_first(json_member(record, "seats"));
    char token[TOKEN_SIZE];
    /* The repeat of an unconfirmed checkin takes no longer than a checkout's first round. */
    double extra_s = json_member(record, "exchange_until") ? 0 : 2 * HANG_S;
    int good = 1;
    for (; seat && good; seat = json_next(seat)) {
        if (seat == except || !json_string(json_member(seat, "token"), token, sizeof token))
            continue;
        struct server *home = find_recorded_server(session->route, json_member(seat, "url"));
        char *body = build_checkin_body(token);
        double began = clock_s();
        int is_confirmed = 0;
        good = body && !send_checkin(session, home ? home : server, body, 2 * HANG_S, extra_s,
                                     &is_confirmed);
        lock();
        if (body) finish_checkin(session->client, session->route, body, is_confirmed);
        unlock();
        *are_confirmed &= is_confirmed;
        session->has_met_silence = !good && clock_s() >= began + 2 * HANG_S;
        free(body);
    }
    return good;
}

/* Go through the records in `names` that no process has locked. Given a request, exchange the first
   seat that covers it, as `exchange_seat` does. Given NULL, check in all seats. `may_remove` allows
   deleting the records whose checkin the pool has answered without confirming it. */
static int recover_seats(struct session *session, const struct text *names,
                         struct acquire_request *acquire, int may_remove) {
    int code = NOT_EXCHANGED, is_done = 0;
    for (size_t at = 0; names->data && at < names->size && !is_done;
         at += strlen(names->data + at) + 1) {
        struct text content = {0};
        char path[PATH_SIZE];
        intptr_t file;
        if (names->data[at] == '.' || !format_record_path(names->data + at, path)) continue;
        const char *record = read_file(path, &content) ? json_validate(content.data) : NULL;
        const char *seats = json_first(json_member(record, "seats"));
        const char *seat =
            acquire && may_exchange(record) ? find_replaceable(acquire, seats) : NULL;
        struct server *server =
            seat || !acquire ? find_common_server(session->route, record) : NULL;
        if (server && is_intact(seats) && lock_file(path, MUST_BE_WRITABLE, &file) > 0) {
            if (seat) code = exchange_seat(session, acquire, seat);
            int is_skipped = !seat && was_just_checked_in(record), is_confirmed = !is_skipped;
            int has_ended =
                is_skipped || (!(seat && code) &&
                               check_in_recorded(session, server, record, seat, &is_confirmed));
            if (has_ended && (may_remove || is_confirmed)) remove_file(path);
            else if (has_ended && !is_skipped) mark_checked_in(file, &content);
            unlock_file(file);
            is_done = seat || !has_ended;
        }
        free(content.data);
    }
    return code;
}

/* Run `acquire_seats` in a new session. An exchange of abandoned seats comes first, because a
   checkin would give them to a waiting request. */
static int check_out(struct client *client, struct acquire_request *acquire) {
    struct session session;
    struct text names = {0};
    char directory[PATH_SIZE];
    if (client->unreachable.code) return (acquire->why = client->unreachable).code;
    if (!acquire->instead_of && format_record_path("", directory))
        list_directory(directory, &names);
    int is_open = session_open(&session, client);
    session.route = acquire->route;
    int code = is_open ? recover_seats(&session, &names, acquire, 1)
                       : set_error(&acquire->why, LICRAFT_FAILED, "no memory for connections");
    if (code == NOT_EXCHANGED) {
        recover_seats(&session, &names, NULL, 0);
        code = acquire_seats(&session, acquire);
        session.on_poll = NULL;
        /* After a denial those records stay, because a down server may have missed the checkin. */
        if (!code) recover_seats(&session, &names, NULL, 1);
    }
    session_close(&session);
    free(names.data);
    return code;
}



/* ---- Choosing among the pools of several connection files ---- */

#define POOL_RETRY_S 2.0 /* pause before a waiting request tries the unreachable pools again */
#define SLOW_FAILURE_S 0.5
#define SKIP_S 60.0

/* The errors of the pools that could not serve a request. */
struct pool_failures {
    licraft_error best;
    char others[REASONS_SIZE];
};

/* Return 0 if a result is final. Otherwise the next pool is tried, and the error with the highest
   rank is reported first. */
static int rank_pool_failure(int code) {
    static const int codes[] = {LICRAFT_UNKNOWN_FEATURE, LICRAFT_NOT_AUTHORIZED,
                                LICRAFT_NOT_LICENSED, LICRAFT_NOT_PROVED, LICRAFT_UNAVAILABLE};
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (code == codes[i]) return (int)i + 1;
    return 0;
}

static void add_pool_failure(struct pool_failures *failures, const struct client *client,
                             const struct route *route, const licraft_error *why) {
    licraft_error labeled = *why;
    if (has_several_routes(client) && !strstr(why->text, route->file))
        set_error(&labeled, why->code, "%s: %s", route->file, why->text);
    int is_best = rank_pool_failure(why->code) > rank_pool_failure(failures->best.code);
    add_reason(failures->others, is_best ? failures->best.text : labeled.text);
    if (is_best) failures->best = labeled;
}

/* Report that no pool has served a request, and name the damaged files. Returns a result code. */
static int report_pool_failures(const struct pool_failures *failures, const struct client *client,
                                licraft_error *why) {
    const char *problems = client->file_problems;
    int room = (int)sizeof why->text - (*problems ? 3 + (int)min_of(strlen(problems), 240) : 0);
    return set_error(why, failures->best.code, "%.*s%s%s%s%s", room, failures->best.text,
                     *problems ? "; " : "", problems, *failures->others ? "; " : "",
                     failures->others);
}

/* Iterate over a client's routes, beginning with `first`. Returns NULL after the last. */
static struct route *next_route(const struct client *client, const struct route *first,
                                const struct route *previous) {
    struct route *next = previous == first ? client->routes : previous->next;
    return next == first ? next->next : next;
}

/* Like `check_out`, but do not keep every use of a trial waiting for a pool that times out. */
static int check_out_unless_silent(struct client *client, struct acquire_request *acquire) {
    struct route *route = acquire->route;
    double began = clock_s();
    lock();
    int skips = acquire->can_use_trial && began < route->skip_until;
    unlock();
    if (skips)
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                         "no license server answered a moment ago");
    int code = check_out(client, acquire);
    int is_silent = code == LICRAFT_UNAVAILABLE && clock_s() - began >= SLOW_FAILURE_S;
    lock();
    route->skip_until = acquire->can_use_trial && is_silent ? clock_s() + SKIP_S : 0;
    unlock();
    return code;
}

/* Check out at the first pool that has the features, or only at `acquire->route` if that is set.
   Returns a result code and sets `acquire->why`. */
static int check_out_anywhere(struct client *client, struct acquire_request *acquire) {
    wait_for_confirmations(client);
    if (acquire->route || client->unreachable.code) return check_out(client, acquire);
    struct route *first = recall_route(client, acquire->wants->feature);
    for (;;) {
        struct pool_failures failures = {0};
        for (struct route *route = first; route; route = next_route(client, first, route)) {
            struct acquire_request attempt = *acquire;
            attempt.route = route, attempt.may_move_on = has_several_routes(client);
            int code = check_out_unless_silent(client, &attempt);
            if (!rank_pool_failure(code)) return acquire->why = attempt.why, code;
            add_pool_failure(&failures, client, route, &attempt.why);
            if (code == LICRAFT_UNAVAILABLE && !attempt.may_move_on)
                return report_pool_failures(&failures, client, &acquire->why);
        }
        double left_s = acquire->began + acquire->wait_s - clock_s();
        if (awaits_network(client, acquire)) left_s = RECONNECT_S;
        lock();
        int is_live = live_claim(acquire->claim) != NULL;
        double pause = POOL_RETRY_S * (0.75 + 0.5 * random_fraction(client));
        unlock();
        if (failures.best.code != LICRAFT_UNAVAILABLE || left_s <= 0 || !is_live)
            return report_pool_failures(&failures, client, &acquire->why);
        sleep_while_live(client, acquire->claim, min_of(pause, left_s));
    }
}


/* ---- Proved seats whose license code has expired ----
   Heartbeats normally deliver a renewal code. If none has, the client replaces its checkout, which
   may then be under any code. */

#define NEW_PROOF_INTERVAL_S 3600.0

/* Return how many days the seat can still be kept without a newer code; negative once it cannot. */
static long grace_days_left(const struct seat *seat) {
    return parse_date(seat->expires) + seat->grace_days + TOLERANCE_DAYS - current_day();
}

static int is_past_grace(const struct seat *seat) {
    return (*seat->expires && grace_days_left(seat) < 0) ||
           (seat->unsigned_until > 0 && clock_s() > seat->unsigned_until);
}

/* Return whether to ask for a new proof after a heartbeat. The caller holds the lock. */
static int needs_new_proof(struct seat *seat) {
    if (!seat->client->proves || !seat->claim || !check_held(seat)) return 0;
    if (*seat->pending_id || is_past_grace(seat)) return *seat->pending_id || !seat->failures;
    int expired = *seat->expires && current_day() > parse_date(seat->expires);
    return (expired || seat->unsigned_until > 0) && !seat->failures &&
           clock_s() >= seat->new_proof_at;
}

/* Continue a seat under the checkout `fresh`. The server has ended the old checkout, so this is
   needed even if `fresh` is not `proved`; the seat then keeps its terms. The caller holds the
   lock. */
static void take_over_checkout(struct seat *seat, struct seat *fresh, int proved) {
    int is_same = !strcmp(seat->id, fresh->id);
    if (!is_same) queue_checkin(seat);
    if (proved || (fresh->is_signed && !strcmp(fresh->pool_key, seat->pool_key))) {
        seat->unsigned_until = 0;
    } else if (!is_same && seat->unsigned_until <= 0) {
        seat->unsigned_until = clock_s() + DAY_S * (double)(grace_days_left(seat) + 1);
    }
    strcpy(seat->id, fresh->id), strcpy(seat->token, fresh->token);
    strcpy(seat->request_id, fresh->request_id), strcpy(seat->server, fresh->server);
    seat->paid = fresh->paid;
    seat->due_at = clock_s(); /* only a signed heartbeat extends the seat */
    if (!proved) return;
    char *options = seat->options;
    seat->options = fresh->options, fresh->options = options;
    strcpy(seat->version, fresh->version), strcpy(seat->expires, fresh->expires);
    strcpy(seat->pool_key, fresh->pool_key), strcpy(seat->code_signature, fresh->code_signature);
    strcpy(seat->units_code_signature, fresh->units_code_signature);
    strcpy(seat->renewal_signatures, fresh->renewal_signatures);
    strcpy(seat->last_day, fresh->last_day);
    seat->license_days = fresh->license_days, seat->grace_days = fresh->grace_days;
    seat->max_ttl = fresh->max_ttl;
    limit_ttl(seat);
}

/* Send one checkout request that replaces a seat's checkout. Returns whether to send it again
   without the `retry` mark. */
static int send_replacement(struct session *session, struct seat *seat,
                            struct acquire_request *acquire, double timeout_s) {
    struct client *client = session->client;
    struct seat fresh = {0};
    struct response response;
    char *body = build_checkout_body(client, acquire, seat->home, 0);
    if (!body) return 0;
    call_server(session, seat->home, ONE_PATH, body, timeout_s, -1, &response);
    free(body);
    enum outcome outcome = classify_response(client, seat->home, &response, "token", &acquire->why);
    fresh.client = client, fresh.home = seat->home;
    int code = outcome == DONE ? read_seat(acquire, acquire->wants, response.body, &fresh)
                               : LICRAFT_UNAVAILABLE;
    lock();
    if (outcome != TRY_NEXT) {
        *seat->pending_id = 0;
    } else if (response.arrived) {
        strcpy(seat->pending_id, acquire->id), strcpy(seat->pending_nonce, acquire->nonce);
    }
    if (code != LICRAFT_UNAVAILABLE && seat->claim && check_held(seat))
        take_over_checkout(seat, &fresh, !code && fresh.options);
    else if (outcome == DONE && strcmp(fresh.id, seat->id))
        check_in_granted(client, seat->home, response.body);
    unlock();
    free(fresh.options);
    free(response.text);
    return outcome == FINAL && omit_refused_retry(acquire);
}

/* Ask a seat's server for a new proof. The seat is `busy`, so no heartbeat changes it meanwhile. */
static void request_new_proof(struct session *session, struct seat *seat) {
    struct client *client = session->client;
    struct acquire_request acquire = {0};
    char *version = NULL, *required = NULL;
    lock();
    struct claim *claim = seat->claim;
    if (claim && claim->version) version = copy_string(claim->version);
    if (claim && claim->required) required = copy_string(claim->required);
    int ready = claim && !version == !claim->version && !required == !claim->required;
    if (claim && !claim->plain) acquire.booking = client->booking;
    seat->new_proof_at = clock_s() + NEW_PROOF_INTERVAL_S;
    unlock();
    acquire.wants->feature = seat->feature, acquire.wants->count = seat->count;
    acquire.features = acquire.over = 1;
    acquire.retry = *seat->pending_id && may_be_balancer(seat->home);
    acquire.version = version, acquire.required = required, acquire.instead_of = seat->token;
    strcpy(acquire.id, seat->pending_id), strcpy(acquire.nonce, seat->pending_nonce);
    if (ready &&
        (*acquire.id || (make_nonce(acquire.id) && make_proof_nonce(client, acquire.nonce))))
        while (send_replacement(session, seat, &acquire, clamp(1, seat->heartbeat, RESPONSE_S)))
            continue;
    free(version);
    free(required);
}

/* Get new proofs for the seats of a heartbeat batch that need one, and give up those whose grace
   period is over. Seats that would delay other heartbeats wait for their next one. */
static void check_license_expiry(struct session *session, struct seat **batch, int count) {
    double began = 0;
    for (int i = 0; i < count && !is_canceled(session); i++) {
        struct seat *seat = batch[i];
        char reason[100];
        lock();
        int is_needed = needs_new_proof(seat), is_last_attempt = is_past_grace(seat);
        unlock();
        if (!is_needed) continue;
        if (began <= 0) began = clock_s();
        else if (clock_s() > began + min_of(seat->ttl / 10, RESPONSE_S)) return;
        request_new_proof(session, seat);
        lock();
        if (is_last_attempt && is_past_grace(seat) && check_held(seat)) {
            snprintf(reason, sizeof reason,
                     "its license expired on %s, and the pool has not proved a renewal",
                     seat->expires);
            queue_checkin(seat);
            lose_seat(seat, reason);
        }
        unlock();
    }
}


/* ---- Identifiers that many machines share, as in licraft/offline/placeholders.py ---- */

/* Return whether a stripped value is an unset /etc/machine-id or firmware UUID. */
static int is_unset(const char *value, size_t size) {
    size_t ones = 0;
    while (ones < size && value[ones] == '\xff') ones++;
    return (size == 16 && ones == 16) || (size == 13 && !memcmp(value, "uninitialized", 13)) ||
           (size == 15 && !memcmp(value, "\2\0\3\0\4\0\5\0\6\0\7\0\10\0\11", 15));
}

/* Return whether a serial number is a placeholder, whatever its case and punctuation. */
static int is_generic_serial(const char *value, size_t size) {
    /* Each word is followed by a space, or by `*` if it is a prefix. */
    const char *word = "na none unknown empty invalid oem deadbeef 123456789 0123456789 1234567890 "
                       "0123456789abcdef default*tobefilled*notspecified*notapplicable*"
                       "notavailable*serialnumber*systemserial*baseboardserial*type2boardserial*"
                       "qm000*drivescsi*drivevirtio*vmwarenvme*persistentdisk*nvmecard*localssd*"
                       "0000000000000000000*";
    char text[256] = "";
    size_t length = 0, scsi_header = size >= 2 && !memcmp(value, "\0\x80", 2) ? 4 : 0;
    for (size_t at = scsi_header; at < size && length < sizeof text - 1; at++)
        if (memchr(base64_digits, value[at], 62)) text[length++] = value[at]; /* alphanumeric */
    to_lower(text);
    for (size_t end; (end = strcspn(word, " *")); word += end + 1)
        if (!strncmp(text, word, end) && (word[end] == '*' || length == end)) return 1;
    return strspn(text, "0") == length ||
           (length >= 4 && (strspn(text, "f") == length || strspn(text, "x") == length));
}


/* ---- The machine ID of node-locked licenses. licraft/offline/machine_id.py specifies it. ---- */

#define MAX_ID_ENTRIES 8
#define ID_ENTRY_SIZE 10 /* a letter for the kind of identifier, and eight hexadecimal digits */
#define MAX_IDENTIFIERS 512
#define ID_MARKER "N0000000" /* its last digit has the flags below */

enum { ID_IN_CONTAINER = 1, ID_REPLACES = 2, ID_IS_HOST_NAME = 4 };

/* How an identifier is used. licraft/offline/fingerprint.py explains the words. */
enum { IS_SPARE = 1, IS_VIRTIO = 2, IS_GENERIC = 4 };

static const char id_letters[] = "SUPKNH"; /* in the order of the entries */

/* The entries of a machine ID, in their standard order. */
struct id_entries {
    int count;
    char entries[MAX_ID_ENTRIES + 1][ID_ENTRY_SIZE]; /* the last is room for an insertion */
};

struct machine {
    struct id_entries unique, legacy; /* without placeholders, and as earlier releases have them */
    char virtio[ID_ENTRY_SIZE];       /* the first virtio disk, or empty */
    int is_container;
    char present[MAX_IDENTIFIERS * (ID_ENTRY_SIZE - 1) + 1]; /* all entries, concatenated */
};

static char id_letter(const char *kind) {
    static const char *const kinds[] = {"system",       "machine", "UUID", "board",
                                        "SerialNumber", "disk",    "card"};
    size_t which = 0;
    while (which < sizeof kinds / sizeof *kinds && strcmp(kind, kinds[which])) which++;
    return "SUUPPKNH"[which];
}

static int compare_id_entries(const void *one, const void *other) {
    const char *first = one, *second = other;
    return *first == *second ? strcmp(first, second)
                             : (int)(strchr(id_letters, *first) - strchr(id_letters, *second));
}

static void add_id_entry(struct id_entries *id, const char *entry) {
    for (int i = 0; i < id->count; i++)
        if (!strcmp(id->entries[i], entry)) return;
    strcpy(id->entries[id->count], entry);
    qsort(id->entries, (size_t)id->count + 1, ID_ENTRY_SIZE, compare_id_entries);
    id->count += id->count < MAX_ID_ENTRIES;
    /* The host name is used only if the machine has nothing else. */
    id->count -= id->count > 1 && *id->entries[id->count - 1] == 'H';
}

/* Add an identifier that has the given hash. */
static void add_identifier(struct machine *machine, const char *kind, int use,
                           const unsigned char *digest) {
    char entry[ID_ENTRY_SIZE];
    snprintf(entry, sizeof entry, "%c%02X%02X%02X%02X", id_letter(kind), digest[0], digest[1],
             digest[2], digest[3]);
    /* Spare devices leave room for the entries of the ID. */
    size_t room = sizeof entry * (use & IS_SPARE ? 2 * MAX_ID_ENTRIES : 1);
    if (!strstr(machine->present, entry) &&
        strlen(machine->present) + room <= sizeof machine->present)
        strcat(machine->present, entry);
    if (!(use & (IS_SPARE | IS_VIRTIO))) add_id_entry(&machine->legacy, entry);
    if (!use) add_id_entry(&machine->unique, entry);
    if (use == IS_VIRTIO && !*machine->virtio) strcpy(machine->virtio, entry);
}

/* Return whether more than half of the kinds of identifier in an ID are present, if the kind `lost`
   is not. Network cards do not count among them, but an unchanged card breaks a tie. */
static int has_majority(const struct id_entries *id, const struct machine *here, char lost) {
    int score = 0;
    for (const char *letter = id_letters; *letter; letter++) {
        int is_listed = 0, is_present = 0;
        for (int i = 0; i < id->count; i++) {
            if (*id->entries[i] != *letter) continue;
            is_listed = 1, is_present |= *letter != lost && strstr(here->present, id->entries[i]);
        }
        score += *letter == 'N' ? is_present : 2 * is_present - is_listed;
    }
    return score > 0;
}

/* Return the entries of an ID that also matches its machine in earlier releases. */
static struct id_entries encode_id_entries(const struct machine *machine) {
    struct id_entries id = machine->unique, deciding = id;
    const char *added = machine->virtio, *first = machine->unique.entries[0];
    int flags = 0;
    if (*added) add_id_entry(&deciding, added);
    if ((!*first || *first == 'H') && (*added || strcmp(first, machine->legacy.entries[0]))) {
        flags = *added ? ID_REPLACES : ID_REPLACES | ID_IS_HOST_NAME;
        id = machine->legacy, added = *added ? added : first;
    } else if (machine->is_container && !has_majority(&deciding, machine, 'S')) {
        flags = ID_IN_CONTAINER;
    }
    if (!flags && !*added) return id;
    if (id.count > MAX_ID_ENTRIES - 2) id.count = MAX_ID_ENTRIES - 2;
    snprintf(id.entries[id.count++], ID_ENTRY_SIZE, ID_MARKER "%c", '0' + flags);
    if (*added) *strcpy(id.entries[id.count++], added) = 'N';
    return id;
}

/* Write the ID into LICRAFT_MACHINE_ID_SIZE bytes. It is empty if there are no identifiers. */
static const char *format_machine_id(const struct machine *machine, char *into) {
    struct id_entries id = encode_id_entries(machine);
    unsigned char digest[32];
    strcpy(into, "M1");
    for (int i = 0; i < id.count; i++) strcat(strcat(into, "-"), id.entries[i]);
    size_t length = strlen(into);
    sha256_of(into, length, digest);
    if (!*machine->present || !CAN_PROVE) *into = 0;
    else snprintf(into + length, 6, "-%02X%02X", digest[0], digest[1]);
    return into;
}

/* Return whether the ID in a license, in standard form, is for this machine. */
static int is_licensed_machine(const char *licensed, const struct machine *here) {
    struct id_entries id = {0};
    char added_letter = 0;
    for (const char *at = licensed; (at = strchr(at, '-')) && id.count < MAX_ID_ENTRIES;) {
        char *entry = id.entries[id.count];
        if (strcspn(++at, "-") != ID_ENTRY_SIZE - 1) continue;
        memcpy(entry, at, ID_ENTRY_SIZE - 1);
        if (added_letter) *entry = added_letter;
        id.count++;
        if (strncmp(entry, ID_MARKER, strlen(ID_MARKER))) continue;
        long flags = strtol(entry + 1, NULL, 16);
        added_letter = flags & ID_IS_HOST_NAME ? 'H' : 'K';
        id.count = flags & ID_REPLACES ? 0 : id.count - 1;
    }
    return has_majority(&id, here, 0);
}


/* ---- Machine fingerprint: the same hardware traits as in licraft/offline/fingerprint.py ---- */

#define MAX_TRAITS 16

struct traits {
    int count;
    char hashes[MAX_TRAITS][7];
    struct machine machine; /* the same identifiers, for the machine ID */
};

static int has_trait(const struct traits *traits, const char *hash) {
    for (int i = 0; i < traits->count; i++)
        if (!strcmp(traits->hashes[i], hash)) return 1;
    return 0;
}

static void add_trait_as(struct traits *traits, const char *kind, int use, const char *value,
                         size_t size) {
    struct text text = {0};
    unsigned char digest[32];
    char hash[7];
    while (size && strchr(" \n", *value)) value++, size--; /* also strips NUL bytes */
    while (size && strchr(" \n", value[size - 1])) size--;
    if (!size) return;
    add(&text, "licraft "), add(&text, kind), add(&text, " "), add_bytes(&text, value, size);
    if (text.data) {
        sha256_of(text.data, text.size, digest);
        to_hex(digest, 3, hash);
        if (!(use & (IS_SPARE | IS_VIRTIO)) && traits->count < MAX_TRAITS &&
            !has_trait(traits, hash))
            strcpy(traits->hashes[traits->count++], hash);
        if (!is_unset(value, size)) add_identifier(&traits->machine, kind, use, digest);
    }
    free(text.data);
}

/* Add a serial number or a similar text, which may be a placeholder. */
static void add_trait(struct traits *traits, const char *kind, const char *value, size_t size) {
    add_trait_as(traits, kind, is_generic_serial(value, size) ? IS_GENERIC : 0, value, size);
}

#if defined _WIN32 || defined TEST_SMBIOS

/* Add all the strings of a baseboard. The string with this `number` is its serial number. */
static void add_board_trait(struct traits *traits, const char *strings, size_t size, int number) {
    size_t at = number ? 0 : size;
    while (--number > 0 && at < size) at += strlen(strings + at) + 1;
    int is_generic = at >= size || is_generic_serial(strings + at, strlen(strings + at));
    add_trait_as(traits, "board", is_generic ? IS_GENERIC : 0, strings, size);
}

/* Add the machine's UUID and its baseboard, from the firmware's SMBIOS table. */
static void add_smbios_traits(struct traits *traits, const char *table, size_t size) {
    while (size >= 4 && (unsigned char)table[1] >= 4) {
        size_t length = (unsigned char)table[1], end = length;
        while (end + 1 < size && (table[end] || table[end + 1])) end++;
        if (end + 1 >= size) return;
        if (*table == 1 && size >= 24) add_trait_as(traits, "machine", 0, table + 8, 16);
        if (*table == 2)
            add_board_trait(traits, table + length, end - length,
                            length > 7 ? (unsigned char)table[7] : 0);
        table += end + 2, size -= end + 2;
    }
}

#endif

#if defined _WIN32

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
    if (make_id && !make_id(&id) && !(id.Data4[2] & 1)) { /* the UUID ends in a MAC address */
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
        add_smbios_traits(traits, table + 8, size - 8);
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

static int is_greater(const struct text *one, const struct text *other) {
    int order = memcmp(one->data, other->data, one->size < other->size ? one->size : other->size);
    return order ? order > 0 : one->size > other->size;
}

/* Return whether a device is built in, unlike a USB docking station or flash drive. */
static int is_built_in(const char *device) {
    char *real = realpath(device, NULL);
    int inside = real && !strstr(real, "/usb");
    free(real);
    return inside;
}

static int has_file(const char *directory, const char *name, struct text *content) {
    char path[2 * PATH_SIZE];
    snprintf(path, sizeof path, "%s/%s", directory, name);
    return content ? read_file(path, content) : !access(path, F_OK);
}

/* Return whether a network interface is wired and has a permanent MAC address. */
static int is_wired(const char *card) {
    struct text given = {0};
    int wired = has_file(card, "device", NULL) && !has_file(card, "phy80211", NULL) &&
                has_file(card, "addr_assign_type", &given) && json_number(given.data, -1) == 0;
    free(given.data);
    return wired;
}

/* Keep `value` if it is one of the two greatest so far, and free the value that is dropped. */
static void keep_greatest(struct text greatest[2], struct text value) {
    for (int i = 0; i < 2 && value.data; i++) {
        struct text there = greatest[i];
        if (!there.data || is_greater(&value, &there)) greatest[i] = value, value = there;
        else if (!is_greater(&there, &value)) break;
    }
    free(value.data);
}

/* Add the devices of a kind. All but two are spare. Those two are chosen by value, so device
   renaming has no effect. */
static void add_device_traits(struct traits *traits, const char *kind, const char *root,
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
            if (!value.data || !is_built_in(device) ||
                (strstr(*patterns, "/net/") && !is_wired(device))) {
                free(value.data);
                continue;
            }
            add_trait_as(traits, kind, IS_SPARE, value.data, value.size);
            keep_greatest(greatest, value);
        }
        globfree(&found);
    }
    for (int i = 1; i >= 0; i--) {
        if (greatest[i].data) add_trait(traits, kind, greatest[i].data, greatest[i].size);
        free(greatest[i].data);
    }
}

static void add_virtio_traits(struct traits *traits, const char *root) {
    char path[PATH_SIZE];
    glob_t found = {0};
    snprintf(path, sizeof path, "%s/sys/block/vd*/serial", root);
    size_t count = glob(path, 0, NULL, &found) ? 0 : found.gl_pathc;
    for (size_t i = 0; i < count; i++) {
        struct text value = {0};
        if (read_file(found.gl_pathv[i], &value)) {
            int use = IS_VIRTIO | (is_generic_serial(value.data, value.size) ? IS_GENERIC : 0);
            add_trait_as(traits, "disk", use, value.data, value.size);
        }
        free(value.data);
    }
    globfree(&found);
}

/* Return whether this is a container into which no /etc/machine-id is mounted. */
static int has_container_system_id(const char *root) {
    static const char *const signs[] = {".dockerenv", "run/.containerenv", "run/systemd/container",
                                        "run/secrets/kubernetes.io", ".singularity.d"};
    struct text mounts = {0};
    int found = 0;
    for (size_t i = 0; i < sizeof signs / sizeof *signs; i++)
        found |= has_file(root, signs[i], NULL);
    if (found && has_file(root, "proc/self/mountinfo", &mounts))
        found = !strstr(mounts.data, " /etc/machine-id ");
    free(mounts.data);
    return found;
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
    add_device_traits(traits, "disk", root, disks);
    add_device_traits(traits, "card", root, cards);
    add_virtio_traits(traits, root);
    traits->machine.is_container = has_container_system_id(root);
}

#endif

/* Collect this machine's traits. `root` is empty except in tests, which use a fake file system. */
static void find_traits(struct traits *traits, const char *root) {
    struct text name = {0};
    memset(traits, 0, sizeof *traits);
    add_host(&name);
    if (name.data)
        to_lower(name.data), add_trait_as(traits, "name", 0, name.data, strcspn(name.data, "."));
    free(name.data);
    system_traits(traits, root);
}

/* Describe this machine. The result is cached, because reading it starts a process on macOS. */
static const struct machine *find_machine(struct machine *into) {
    static struct machine known;
    struct traits traits;
    lock();
    *into = known;
    unlock();
    if (*into->present) return into;
    find_traits(&traits, "");
    *into = traits.machine;
    lock();
    /* With only a host name, the process may just have run out of file descriptors. */
    if (*into->legacy.entries[0] != 'H') known = *into;
    unlock();
    return into;
}

/* Write this machine's ID into LICRAFT_MACHINE_ID_SIZE bytes. It is empty if that fails. */
static const char *find_machine_id(char *into) {
    struct machine here;
    return format_machine_id(find_machine(&here), into);
}

/* Add the spare devices that a ticket names, which newer ones have pushed out of the traits. */
static void add_spare_traits(struct traits *traits, const char *taken_on) {
    char hash[7] = "";
    for (const char *entry = traits->machine.present; *entry; entry += ID_ENTRY_SIZE - 1) {
        to_lower(memcpy(hash, entry + 1, 6));
        for (const char *one = json_first(taken_on); one; one = json_next(one))
            if (json_equals(one, hash) && traits->count < MAX_TRAITS && !has_trait(traits, hash))
                strcpy(traits->hashes[traits->count++], hash);
    }
}

/* Return whether more than half of the traits in a ticket match this machine. */
static int matches_machine(const char *taken_on, const struct traits *traits) {
    struct traits here = *traits;
    int all = 0, same = 0;
    add_spare_traits(&here, taken_on);
    for (const char *one = json_first(taken_on); one; one = json_next(one)) all++;
    for (int i = 0; i < here.count; i++) {
        const char *one = json_first(taken_on);
        while (one && !json_equals(one, here.hashes[i])) one = json_next(one);
        same += one != NULL;
    }
    return 2 * same > all;
}


/* ---- Offline seat files. licraft/offline/saved_seats.py has the format and locking rules. ---- */

#define BEHIND_S 600.0 /* how far the clock may lag until a time server corrects it */
#define COUNTERS_DIFFER_S 60.0 /* between the uptimes that earlier releases saved on Windows */
#define MAX_LOCK_SLOTS 200
#define STORE_LOCK_S 5.0 /* how long to wait for `files.lock` */
#define NOT_LOCKED ((intptr_t)-1)
#define MAKE_WRITABLE "make this directory writable"
#define WITH_LOCKS ", on a file system that supports locks"
#define OR_ANOTHER_DIRECTORY ", or set LICRAFT_OFFLINE to another directory for new seats"

/* The latest trusted time, with the clock values at that point, to detect a clock that was set
   back. See licraft/offline/trusted_time.py. */
struct clock_reading {
    double seen_s, steady_s, ahead_s;
    int unsure;
    char boot[BOOT_ID_SIZE], session[BOOT_ID_SIZE];
};

/* What all programs on this machine know about an activation, besides its ticket. */
struct activation_state {
    double entered_s; /* when its key was entered; the latest is preferred */
    double budget_s, waited_s, waited_since_s; /* see activation_renewals.c */
    licraft_error problem; /* why the last renewal failed; only the text is saved */
    char refusal[32];      /* the service's error code if `problem` is its refusal, or empty */
};

/* The contents of a `.seat` file. The seats are valid from `asked_s` for the ticket's duration. */
struct saved_seat {
    char id[ID_SIZE], held[48];
    char mark[48]; /* fingerprint of the source file; empty if this came from the pool */
    char *ticket, *signed_text; /* a JSON object, and a JSON string or NULL */
    int by_text;
    struct payment paid;
    double asked_s;
    struct activation_state activation;
    struct clock_reading moment, stored_moment; /* now, and as in the file */
    double read_at; /* `clock_s()` just before `moment` was read */
};

static void free_saved(struct saved_seat *saved) {
    free(saved->ticket);
    free(saved->signed_text);
    saved->ticket = saved->signed_text = NULL;
}

static char *copy_value(const char *value) {
    struct text text = {0};
    if (value) add_value(&text, value);
    return text.data;
}

/* Take an initial clock reading, which trusts the wall clock. */
static void read_clocks(struct clock_reading *moment) {
    memset(moment, 0, sizeof *moment);
    if (!*read_boot_id(moment->boot)) read_boot_session(moment->session);
    moment->seen_s = wall_s(), moment->steady_s = uptime_s();
}

/* Initialize the record of an offline checkout. Call this before its request is sent. */
static void begin_saved(struct saved_seat *saved, const char *id) {
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    read_clocks(&saved->moment);
    saved->asked_s = saved->moment.seen_s;
}

/* Return whether a reboot is certain, so that the whole uptime has passed since `last`. */
static int has_rebooted(const struct clock_reading *last, const struct clock_reading *now) {
    if (*last->boot && *now->boot)
        return strcmp(now->boot, last->boot) || now->steady_s < last->steady_s;
    return now->steady_s < last->steady_s - COUNTERS_DIFFER_S;
}

/* Adjust the raw reading `now` so that its trusted time never precedes that of `last`. */
static void advance_reading(const struct clock_reading *last, struct clock_reading *now) {
    double wall = now->seen_s, passed_s = now->steady_s - last->steady_s;
    int boots_differ = strcmp(now->boot, last->boot);
    int sessions_differ = strcmp(now->session, last->session);
    if (((*now->boot && !boots_differ) || (*now->session && !sessions_differ)) && passed_s >= 0) {
        now->seen_s = last->seen_s + passed_s;
        now->unsure = 0;
    } else {
        double earliest_s = last->seen_s - BEHIND_S, told_s = wall + last->ahead_s;
        double least_s = has_rebooted(last, now) ? now->steady_s : max_of(0, passed_s);
        int has_other_session = *now->session && *last->session && sessions_differ;
        if (told_s < earliest_s) told_s = max_of(told_s, wall);
        now->seen_s = max_of(last->seen_s + least_s, told_s);
        now->unsure = (passed_s < 0 || boots_differ || has_other_session) && told_s < earliest_s;
    }
    now->ahead_s = *now->boot ? now->seen_s - wall : max_of(0, now->seen_s - wall);
}

static void update_reading(struct saved_seat *saved) {
    saved->stored_moment = saved->moment;
    saved->read_at = clock_s();
    read_clocks(&saved->moment);
    advance_reading(&saved->stored_moment, &saved->moment);
}

static double offline_duration(const struct saved_seat *saved) {
    return clamp(0,
                 json_number(json_member(saved->ticket, "until"), 0) -
                     json_number(json_member(saved->ticket, "taken"), 0),
                 MAX_TTL_S);
}

static double offline_time_left(const struct saved_seat *saved) {
    return min_of(saved->asked_s - saved->moment.seen_s + offline_duration(saved), MAX_TTL_S);
}

/* Format the time that the wall clock will show when the seats expire. */
static const char *format_offline_expiry(const struct saved_seat *saved, char *into) {
    return format_iso_time(saved->asked_s + offline_duration(saved) - saved->moment.ahead_s, into);
}

/* Return how many processes may use the seats at once. This exceeds the seat count if the license
   lets processes of the same user or host share a seat. If `options` is NULL, the ticket's apply.
 */
static long count_lock_slots(const struct saved_seat *saved, const char *options) {
    if (!options) options = json_member(saved->ticket, "options");
    double count = json_number(json_member(saved->ticket, "count"), 0), programs = MAX_LOCK_SLOTS;
    char text[FEATURE_SIZE];
    json_string(json_member(options, "share"), text, sizeof text);
    to_lower(text);
    for (const char *kind = text; kind; kind = strchr(kind, ',')) {
        kind += kind != text;
        kind += strspn(kind, " ");
        if ((strncmp(kind, "user", 4) && strncmp(kind, "host", 4)) ||
            !strchr(",", kind[4 + strspn(kind + 4, " ")]))
            return (long)clamp(0, count, MAX_LOCK_SLOTS);
    }
    if (json_string(json_member(options, "share_limit"), text, sizeof text) &&
        !text[strspn(text, "0123456789")])
        programs = json_number(text, MAX_LOCK_SLOTS);
    return (long)clamp(0, count * programs, MAX_LOCK_SLOTS);
}

/* Build the path of an offline seat's file in a PATH_SIZE buffer. It is empty if it is too long. */
static const char *seat_file_path(const struct client *client, const char *id, const char *ending,
                                  char *into) {
    if (snprintf(into, PATH_SIZE, "%s/%s%s", client->directory, id, ending) >= PATH_SIZE) *into = 0;
    return into;
}

/* Write a fingerprint that distinguishes a file from its copies into a 48-byte buffer. It is empty
   if the file does not exist. */
static const char *file_fingerprint(const struct client *client, const char *id, const char *ending,
                                    char *into) {
    char path[PATH_SIZE];
    uint64_t place, came;
    *into = 0;
    if (file_identity(seat_file_path(client, id, ending, path), &place, &came))
        snprintf(into, 48, "%" PRIu64 ".%" PRIu64, place, came);
    return into;
}

/* Keep others from changing the seat files until `unlock_store`. Returns NOT_LOCKED if that fails,
   which must not prevent a renewal or a return. Never call this with the global lock held. */
static intptr_t lock_store(const struct client *client) {
    char path[PATH_SIZE];
    intptr_t file = NOT_LOCKED;
    double deadline = clock_s() + STORE_LOCK_S;
    seat_file_path(client, "files", ".lock", path);
    while (!lock_file(path, MUST_BE_WRITABLE, &file) && clock_s() < deadline) nap();
    return file;
}

static void unlock_store(intptr_t file) {
    if (file != NOT_LOCKED) unlock_file(file);
}

static int was_checked_in(const struct client *client, const char *id) {
    char mark[48];
    return *file_fingerprint(client, id, ".returning", mark) ||
           *file_fingerprint(client, id, ".returned", mark);
}

/* Return whether the pool still holds the seats, as far as this machine knows. If not, the file may
   have been restored from a backup. */
static int is_confirmed(const struct client *client, const struct saved_seat *saved) {
    char mark[48];
    return *saved->held && !strcmp(saved->held, file_fingerprint(client, saved->id, ".held", mark));
}

static void parse_activation_state(const char *object, struct activation_state *state) {
    char problem[2000];
    state->entered_s = clamp(0, json_number(json_member(object, "entered_s"), 0), 1e12);
    state->budget_s = clamp(0, json_number(json_member(object, "budget_s"), 0), 1e12);
    state->waited_s = clamp(0, json_number(json_member(object, "waited_s"), 0), 1e12);
    state->waited_since_s = clamp(0, json_number(json_member(object, "waited_since_s"), 0), 1e12);
    json_string(json_member(object, "refusal"), state->refusal, sizeof state->refusal);
    json_string(json_member(object, "problem"), problem, sizeof problem);
    set_error(&state->problem, 0, "%s", problem);
}

/* Parse a seat file: one line of JSON, then one line with its hash. Returns 0 if it is corrupt. */
static int parse_saved(char *text, struct saved_seat *saved) {
    char *check = strchr(text, '\n'), hash[65];
    unsigned char digest[32];
    if (!check || !CAN_PROVE) return 0; /* leave the seat to programs that can verify it */
    sha256_of(text, (size_t)(check - text), digest);
    *check++ = 0;
    to_hex(digest, 32, hash);
    const char *file = json_validate(text), *moment = json_member(file, "moment"),
               *flag = json_member(file, "by_text");
    if (strncmp(skip_space(check), hash, 64) || *skip_space(skip_space(check) + 64)) return 0;
    saved->ticket = copy_value(json_member(file, "ticket"));
    saved->signed_text = copy_value(json_member(file, "signed"));
    saved->by_text = flag && *flag == 't';
    read_payment(&saved->paid, file);
    parse_activation_state(json_member(file, "activation"), &saved->activation);
    saved->asked_s = json_number(json_member(file, "asked_s"), -1);
    saved->moment.seen_s = json_number(json_member(moment, "seen_s"), -1);
    saved->moment.steady_s = json_number(json_member(moment, "steady_s"), -1);
    saved->moment.ahead_s = json_number(json_member(moment, "ahead_s"), 0);
    json_string(json_member(moment, "boot"), saved->moment.boot, sizeof saved->moment.boot);
    json_string(json_member(moment, "session"), saved->moment.session, BOOT_ID_SIZE);
    json_string(json_member(file, "held"), saved->held, sizeof saved->held);
    double times[] = {saved->asked_s, saved->moment.seen_s, saved->moment.steady_s,
                      saved->moment.ahead_s + 5e11};
    for (int i = 0; i < 4; i++)
        if (!(times[i] >= 0 && times[i] < 1e12)) return 0;
    return saved->ticket && (saved->signed_text || !json_member(file, "signed"));
}

/* Remember `text`, which could not replace the `.seat` file of `saved`. This takes the text. */
static void keep_unsaved(const struct client *client, const struct saved_seat *saved,
                         struct text *text) {
    struct unsaved_file **at = (struct unsaved_file **)(uintptr_t)&client->unsaved;
    char mark[48];
    file_fingerprint(client, saved->id, ".seat", mark);
    if (*saved->mark && strcmp(saved->mark, mark)) return; /* another process has replaced it */
    lock();
    while (*at && strcmp((*at)->id, saved->id)) at = &(*at)->next;
    if (*at || (*at = calloc(1, sizeof **at))) {
        strcpy((*at)->id, saved->id), strcpy((*at)->mark, mark);
        free((*at)->text);
        (*at)->text = text->data, text->data = NULL;
    }
    unlock();
}

/* Append what `keep_unsaved` has for the file with `saved->mark`. Returns 0 if there is nothing. */
static int read_unsaved(const struct client *client, const struct saved_seat *saved,
                        struct text *into) {
    lock();
    for (const struct unsaved_file *file = client->unsaved; file; file = file->next)
        if (!strcmp(file->id, saved->id) && !strcmp(file->mark, saved->mark)) add(into, file->text);
    unlock();
    return into->data && !into->failed;
}

/* Load one of an offline seat's files, and update its clock reading. Returns 0 if the file is
   corrupt or missing. */
static int read_saved(const struct client *client, const char *id, const char *ending,
                      struct saved_seat *saved) {
    struct text text = {0};
    char path[PATH_SIZE];
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    int good = *file_fingerprint(client, id, ending, saved->mark) &&
               (read_unsaved(client, saved, &text) ||
                read_file(seat_file_path(client, id, ending, path), &text)) &&
               parse_saved(text.data, saved);
    free(text.data);
    if (good) update_reading(saved);
    else free_saved(saved);
    return good;
}

/* If `name` is an ID followed by `ending`, copy the ID into ID_SIZE bytes and return 1. */
static int parse_file_name(const char *name, const char *ending, char *id) {
    size_t length = strlen(name), rest = strlen(ending);
    if (length <= rest || length - rest >= ID_SIZE || strcmp(name + length - rest, ending))
        return 0;
    snprintf(id, ID_SIZE, "%.*s", (int)(length - rest), name);
    return 1;
}

/* An iterator over the readable files with one ending. It must be run to its end. */
struct saved_walk {
    const struct client *client;
    const char *ending;
    struct text names;
    size_t at;
};

/* Replace `saved` with the contents of the next file. Returns 0 at the end. */
static int next_saved(struct saved_walk *walk, struct saved_seat *saved) {
    char id[ID_SIZE];
    free_saved(saved);
    if (!walk->at) list_directory(walk->client->directory, &walk->names);
    while (walk->names.data && walk->at < walk->names.size) {
        const char *name = walk->names.data + walk->at;
        walk->at += strlen(name) + 1;
        if (parse_file_name(name, walk->ending, id) &&
            read_saved(walk->client, id, walk->ending, saved))
            return 1;
    }
    free(walk->names.data);
    return 0;
}

static int is_for_feature(const struct saved_seat *saved, const char *feature) {
    char found[FEATURE_SIZE];
    return json_string(json_member(saved->ticket, "feature"), found, sizeof found) &&
           !strcmp(found, feature);
}

/* Return whether a vendor's activation service issued the ticket. Its `pool` is then a URL. */
static int is_activation(const struct saved_seat *saved) {
    char pool[URL_SIZE];
    json_string(json_member(saved->ticket, "pool"), pool, sizeof pool);
    return strstr(pool, "://") != NULL;
}

/* Create a directory and its parents. A failure shows when a file is written there. */
static void make_directories(const char *directory) {
    char path[PATH_SIZE];
    for (size_t length = 1; length <= strlen(directory); length++) {
        if (!strchr("/\\", directory[length])) continue; /* also matches the final NUL */
        snprintf(path, sizeof path, "%.*s", (int)length, directory);
        make_directory(path);
    }
}

static int rename_saved(const struct client *client, const char *id, const char *from,
                        const char *to) {
    char old_path[PATH_SIZE], new_path[PATH_SIZE];
    return move_file(seat_file_path(client, id, from, old_path),
                     seat_file_path(client, id, to, new_path));
}

static void remove_saved(const struct client *client, const char *id, const char *ending) {
    char path[PATH_SIZE];
    remove_file(seat_file_path(client, id, ending, path));
}

/* Delete all files of an offline checkout. */
static void forget_saved(const struct client *client, const char *id) {
    struct text names = {0};
    size_t length = strlen(id);
    list_directory(client->directory, &names);
    for (size_t at = 0; names.data && at < names.size; at += strlen(names.data + at) + 1)
        if (!strncmp(names.data + at, id, length) && names.data[at + length] == '.')
            remove_saved(client, id, names.data + at + length);
    free(names.data);
}

/* Delete a checkout whose file has expired. Returns 0 if it was renewed in the meantime. */
static int forget_if_expired(const struct client *client, const char *id, const char *ending) {
    struct saved_seat stored;
    intptr_t store = lock_store(client);
    int is_read = read_saved(client, id, ending, &stored);
    int is_renewed = is_read && offline_time_left(&stored) > 0;
    if (is_read && !is_renewed) forget_saved(client, id);
    unlock_store(store);
    free_saved(&stored);
    return !is_renewed;
}

/* Write a seat file atomically, and return whether that succeeded. Times are never rounded in the
   holder's favor. If another process has rewritten the file since it was read, its version is kept,
   because it may be a renewal by an earlier release, which does not use `lock_store`. */
static int write_saved(const struct client *client, const struct saved_seat *saved,
                       const char *ending) {
    const struct clock_reading *moment = &saved->moment;
    const struct activation_state *state = &saved->activation;
    struct text text = {0};
    unsigned char digest[32];
    char hash[65], temporary[NONCE_SIZE + 5] = ".", mark[48], path[PATH_SIZE];
    int written = 0;
    add_json(&text, "{'ticket':"), add(&text, saved->ticket);
    add_json(&text, ",'asked_s':%,'moment':{'seen_s':%,'steady_s':%,'boot':?,'ahead_s':%",
             saved->asked_s, moment->seen_s + 0.001, moment->steady_s, moment->boot,
             moment->ahead_s);
    add_json(&text, ",'session':?}", moment->session);
    if (saved->signed_text) add_json(&text, ",'signed':"), add(&text, saved->signed_text);
    if (saved->by_text) add_json(&text, ",'by_text':true");
    if (*saved->paid.feature)
        add_json(&text, ",'paid':{'feature':?,'count':#}", saved->paid.feature,
                 (double)saved->paid.units);
    if (is_activation(saved))
        add_json(&text,
                 ",'activation':{'entered_s':%,'problem':?,'refusal':?,'budget_s':%,'waited_s':%,"
                 "'waited_since_s':%}",
                 state->entered_s, state->problem.text, state->refusal, state->budget_s,
                 state->waited_s, state->waited_since_s);
    add_json(&text, ",'held':?}", saved->held);
    if (text.data && make_nonce(temporary + 1)) {
        sha256_of(text.data, text.size, digest);
        to_hex(digest, 32, hash);
        add(&text, "\n"), add(&text, hash), add(&text, "\n");
        seat_file_path(client, saved->id, strcat(temporary, ".new"), path);
        written = !text.failed && write_file(path, text.data, text.size) &&
                  (!*saved->mark ||
                   !strcmp(saved->mark, file_fingerprint(client, saved->id, ending, mark))) &&
                  rename_saved(client, saved->id, temporary, ending);
        if (!written) remove_file(path);
        if (!written && !text.failed && is_activation(saved) && !strcmp(ending, ".seat"))
            keep_unsaved(client, saved, &text);
    }
    free(text.data);
    return written;
}

static const char *slot_path(const struct client *client, const char *id, long number, char *into) {
    char ending[32];
    snprintf(ending, sizeof ending, ".%ld.lock", number);
    return seat_file_path(client, id, ending, into);
}

/* Save seats that the pool has just confirmed, along with their `.held` marker file, and the lock
   files, which a process in a read-only sandbox could not create. */
static int write_confirmed(const struct client *client, struct saved_seat *saved) {
    char path[PATH_SIZE];
    for (long number = count_lock_slots(saved, NULL); number > 0; number--)
        create_empty_file(slot_path(client, saved->id, number, path));
    if (!*file_fingerprint(client, saved->id, ".held", saved->held))
        write_file(seat_file_path(client, saved->id, ".held", path), "", 0);
    file_fingerprint(client, saved->id, ".held", saved->held);
    return write_saved(client, saved, ".seat");
}

static double ticket_end_s(const struct saved_seat *saved) {
    return json_number(json_member(saved->ticket, "until"), 0);
}

/* Carry an activation's state over to its new ticket, whose trusted time starts again. */
static void keep_activation_state(struct saved_seat *fresh, const struct saved_seat *stored) {
    struct activation_state *state = &fresh->activation, old = stored->activation;
    double shift_s = fresh->moment.seen_s - stored->moment.seen_s;
    state->entered_s = max_of(state->entered_s, old.entered_s);
    state->budget_s = old.budget_s + shift_s, state->waited_since_s = old.waited_since_s + shift_s;
    state->waited_s = old.waited_s;
}

/* Save the pool's response to the request or renewal of `previous`. A longer renewal that was saved
   in the meantime stays, unless `previous` is NULL. Returns LICRAFT_LOST if the seats were returned
   in the meantime, and LICRAFT_FAILED if they cannot be saved. */
static int save_grant(const struct client *client, struct saved_seat *fresh,
                      const struct saved_seat *previous) {
    struct saved_seat stored = {0};
    char mark[48];
    intptr_t store = lock_store(client);
    int code = LICRAFT_OK, is_returning = *file_fingerprint(client, fresh->id, ".returning", mark);
    const char *ending = is_returning ? ".returning" : ".seat";
    if (*file_fingerprint(client, fresh->id, ".returned", mark)) {
        code = LICRAFT_LOST;
    } else if (!read_saved(client, fresh->id, ending, &stored) || !previous ||
               ticket_end_s(&stored) <= max_of(ticket_end_s(previous), ticket_end_s(fresh))) {
        if (stored.ticket) keep_activation_state(fresh, &stored);
        if (!(is_returning ? write_saved(client, fresh, ending) : write_confirmed(client, fresh)))
            code = LICRAFT_FAILED;
    }
    unlock_store(store);
    free_saved(&stored);
    return code;
}

/* Mark offline seats as returned on this machine, because the pool no longer holds them. */
static void mark_returned(const struct client *client, const char *id) {
    intptr_t store = lock_store(client);
    rename_saved(client, id, ".returning", ".returned");
    rename_saved(client, id, ".seat", ".returned");
    remove_saved(client, id, ".held");
    unlock_store(store);
}

/* Disable seats before their return is sent. Returns 0 if that fails. */
static int begin_return(const struct client *client, const char *id) {
    intptr_t store = lock_store(client);
    int is_renamed = rename_saved(client, id, ".seat", ".returning");
    if (is_renamed) remove_saved(client, id, ".held");
    unlock_store(store);
    return is_renamed;
}

/* Make seats usable again after a return that the pool did not execute. */
static void undo_return(const struct client *client, const char *id, int was_confirmed) {
    struct saved_seat stored = {0};
    intptr_t store = lock_store(client);
    if (rename_saved(client, id, ".returning", ".seat") && was_confirmed &&
        read_saved(client, id, ".seat", &stored) && !stored.moment.unsure)
        write_confirmed(client, &stored);
    unlock_store(store);
    free_saved(&stored);
}

/* Take one lock file per requested seat. Returns 1 on success, 0 if other processes are using too
   many of the seats, or -1 on error. */
static int lock_slots(const struct saved_seat *saved, struct seat *seat) {
    char path[PATH_SIZE];
    long places = count_lock_slots(saved, NULL), count = 0;
    /* With a vendor key, the seat has the signed options, and the pool cannot allow more sharing.
     */
    if (seat->options) places = (long)min_of(places, count_lock_slots(saved, seat->options));
    if (seat->count > places) return 0;
    intptr_t *locks = calloc((size_t)seat->count, sizeof *locks);
    int locked = locks ? 0 : -1;
    for (long number = 1; number <= places && count < seat->count && locked >= 0; number++) {
        slot_path(seat->client, saved->id, number, path);
        locked = lock_file(path, MAY_BE_READ_ONLY, &locks[count]);
        count += locked > 0;
    }
    if (count == seat->count) return seat->locks = locks, 1;
    while (count) unlock_file(locks[--count]);
    free(locks);
    return locked < 0 ? -1 : 0;
}


/* ---- Offline seats: used without a server, and renewed when a server is reachable ----
   licraft/client/local/offline.py implements the same logic. */

#define RENEW_FRACTION 0.75 /* renew when less than this fraction of the duration is left */
#define CHECKPOINT_S 600.0  /* interval for saving the current time, and renewing if needed */
/* Warn when this much time, or a third of the duration, is left. */
#define OFFLINE_WARNING_S 3600.0
#define PROBE_S 1.0           /* timeout for checking whether a server is reachable */
#define RENEWAL_TIMEOUT_S 4.0 /* timeout for a renewal */

/* Return the last day of a license code, given as a JSON string, without verifying it. Returns -1
   if it has none, or if `pool_key` is given and the code is not bound to it. */
static long read_last_day(const char *code, const char *pool_key) {
    char date[16], *text = decode_signed(code, NULL, 0);
    const char *license = json_validate(text);
    json_string(json_member(license, "expires"), date, sizeof date);
    if (pool_key && !json_equals(json_member(license, "pool_key"), pool_key)) *date = 0;
    free(text);
    return parse_date(date);
}

/* Return the first license code of a ticket that has not expired before `day`, or else its last. */
static const char *find_current_code(const char *ticket, long day) {
    const char *code = json_member(ticket, "code");
    const char *renewal = json_first(json_member(json_member(ticket, "period"), "renewals"));
    for (; renewal; renewal = json_next(renewal)) {
        long last_day = read_last_day(code, NULL);
        if (last_day < 0 || last_day >= day) break;
        code = json_member(renewal, "code");
    }
    return code;
}

/* What a signed ticket says about its period. See licraft/offline/proof_dates.py. */
struct ticket_period {
    double requested_s; /* the duration that a renewal requests */
    double until_s;     /* the expiry time by the wall clock */
    /* When verification ends, and when it does for clients that ignore renewals; 0 if it lasts. */
    double proof_end_s, older_clients_end_s;
    char shortened[SHORTENED_SIZE];
    char last_day[16]; /* the last day that an activation's key is paid for, or empty */
};

/* Return when one of a ticket's codes expires, if clients begin to reject it during the period that
   ends at `until_s`, or else 0. */
static double find_code_end_s(const struct saved_seat *saved, const char *code, double until_s) {
    char pool_key[KEY_SIZE];
    json_string(json_member(saved->ticket, "pool_key"), pool_key, sizeof pool_key);
    double end_s = (double)(read_last_day(code, pool_key) + 1) * DAY_S;
    double rejected_s = until_s - (end_s + TOLERANCE_DAYS * DAY_S);
    return rejected_s > 0 && rejected_s < offline_duration(saved) ? end_s : 0;
}

/* This reads the signed text, because a file's copy of the ticket may not have `period`. */
static struct ticket_period read_period(const struct saved_seat *saved) {
    struct ticket_period period = {0};
    char *text = decode_signed(saved->signed_text, NULL, 0);
    const char *ticket = json_validate(text), *member = json_member(ticket, "period");
    const char *first = json_member(ticket, "code"), *last = find_current_code(ticket, INT32_MAX);
    double requested_s = json_number(json_member(member, "requested_s"), offline_duration(saved));
    period.requested_s = clamp(0, requested_s, MAX_TTL_S);
    period.until_s = saved->asked_s + offline_duration(saved) - saved->moment.ahead_s;
    period.proof_end_s = find_code_end_s(saved, last, period.until_s);
    if (first != last) period.older_clients_end_s = find_code_end_s(saved, first, period.until_s);
    json_string(json_member(member, "shortened"), period.shortened, sizeof period.shortened);
    json_string(json_member(member, "last_day"), period.last_day, sizeof period.last_day);
    if (period.proof_end_s > 0)
        strcpy(period.shortened,
               "its license code expires then, and the server sent no renewal of that code");
    free(text);
    return period;
}

/* Verify that a licensed pool signed the ticket, and that the license code allows its duration. The
   signed ticket replaces the unsigned copy from the file. Returns a result code and sets `why`. */
static int verify_ticket(struct saved_seat *saved, struct seat *seat, licraft_error *why) {
    static const char unproved[] = "it does not prove that the vendor has licensed its pool";
    licraft_error fault;
    unsigned char key[32];
    char *ticket = NULL, time[32];
    if (saved->signed_text && !strncmp(saved->signed_text, "\"OFF1.", 6) &&
        json_string(json_member(saved->ticket, "pool_key"), seat->pool_key,
                    sizeof seat->pool_key) &&
        base64(seat->pool_key, strlen(seat->pool_key), key, sizeof key) == 32)
        ticket = decode_signed(saved->signed_text, key, 1);
    if (!ticket) return set_error(why, LICRAFT_NOT_PROVED, "%s", unproved);
    free(saved->ticket);
    saved->ticket = copy_value(json_validate(ticket));
    free(ticket);
    if (verify_license(seat, find_current_code(saved->ticket, current_day()), NULL, NULL, &fault))
        return set_error(why, LICRAFT_NOT_PROVED, "%s: %s", unproved, fault.text);
    double until = json_number(json_member(saved->ticket, "until"), 0),
           taken = json_number(json_member(saved->ticket, "taken"), 0);
    if (seat->max_offline_s <= 0)
        return set_error(why, LICRAFT_NOT_PROVED, "its license code forbids offline use");
    /* Servers round the duration to whole seconds. */
    if (until - taken > seat->max_offline_s + 0.5 ||
        (!is_activation(saved) && until - wall_s() > seat->max_offline_s + TOLERANCE_DAYS * DAY_S))
        return set_error(why, LICRAFT_NOT_PROVED, "it lasts longer than its license code allows");
    if (wall_s() <= until + TOLERANCE_DAYS * DAY_S) return LICRAFT_OK;
    if (is_activation(saved))
        return set_error(why, LICRAFT_NOT_PROVED, "it expired on %s", format_iso_time(until, time));
    return set_error(why, LICRAFT_NOT_PROVED, "%s: it has expired", unproved);
}

/* Return whether this machine may renew or return the seats. Otherwise, another machine may be
   using them. */
static int is_own_seat(const struct client *client, const struct saved_seat *saved,
                       const struct traits *traits) {
    return json_equals(json_member(saved->ticket, "id"), saved->id) &&
           !was_checked_in(client, saved->id) &&
           matches_machine(json_member(saved->ticket, "machine"), traits);
}

/* Check that saved offline seats are usable for the feature of `seat`, and copy their license
   details into `seat`. Returns a result code and sets `why`. */
static int validate_saved(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                          licraft_error *why) {
    char time[32];
    if (!seat->client->proves) read_license(seat, saved->ticket);
    else if (!saved->signed_text || !json_member(saved->ticket, "code"))
        return set_error(
            why, LICRAFT_NOT_PROVED,
            "it has no license proof: check it out again with a long response code (--proof)");
    else if (verify_ticket(saved, seat, why)) return LICRAFT_NOT_PROVED;
    if (!seat->options) return set_error(why, LICRAFT_FAILED, "out of memory");
    seat->paid = saved->paid;
    if ((seat->is_activation = is_activation(saved))) {
        struct ticket_period period = read_period(saved);
        show_last_day(seat, period.last_day);
    }
    if (!json_equals(json_member(saved->ticket, "id"), saved->id) ||
        !is_for_feature(saved, seat->feature))
        return set_error(why, LICRAFT_DENIED, "its file is a copy of another seat's file");
    if (*saved->mark && was_checked_in(seat->client, saved->id)) /* or else `save_grant` checks */
        return set_error(why, LICRAFT_LOST, "it was given back");
    if (!matches_machine(json_member(saved->ticket, "machine"), traits))
        return set_error(why, LICRAFT_DENIED, "it was checked out on another machine");
    if (*saved->activation.refusal)
        return set_error(why, LICRAFT_NOT_LICENSED, "%s", saved->activation.problem.text);
    if (saved->moment.unsure)
        return set_error(why, LICRAFT_DENIED,
                         "the clock shows %s, which is earlier than a time it showed before: "
                         "correct the clock, or renew the seat",
                         format_iso_time(wall_s(), time));
    if (offline_time_left(saved) <= 0)
        return set_error(why, LICRAFT_DENIED, "it expired on %s",
                         format_offline_expiry(saved, time));
    return LICRAFT_OK;
}

/* Check that saved seats cover the requested version and options. `seat` has their license details.
   Returns a result code and sets `why`. */
static int check_saved_terms(const struct saved_seat *saved, const struct seat *seat,
                             const char *version, const char *required, licraft_error *why) {
    int code = seat->client->proves ? LICRAFT_NOT_PROVED : LICRAFT_NOT_LICENSED;
    char found[OPTION_SIZE];
    json_string(json_member(saved->ticket, "version"), found, sizeof found);
    const char *licensed = version_covers(found, version) ? seat->version : found;
    const char *subject = is_activation(saved) ? "this activation key" : "it";
    if (!version_covers(licensed, version))
        return set_error(why, code, "%s is for version %s, not %s", subject, licensed, version);
    if (!has_options(seat->options, required, found))
        return set_error(why, code, "%s does not have %s%s", subject,
                         is_activation(saved) ? "" : "the option ", found);
    return LICRAFT_OK;
}

/* Decode and validate `signed_text`, which the pool has just sent. Returns a result code and sets
   `why`. */
static int read_ticket(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                       licraft_error *why) {
    char *content = decode_signed(saved->signed_text, NULL, 0);
    saved->ticket = copy_value(json_validate(content));
    free(content);
    update_reading(saved);
    return saved->ticket ? validate_saved(saved, seat, traits, why)
                         : set_error(why, LICRAFT_UNAVAILABLE, "the server sent a damaged ticket");
}

static void add_machine(struct text *body, const struct traits *traits) {
    add_json(body, "'machine':[");
    for (int i = 0; i < traits->count; i++) add_json(body, i ? ",?" : "?", traits->hashes[i]);
    add(body, "]");
}

/* The end of every request for a ticket. */
#define ACCEPTS_RENEWALS ",\"accepts_renewals\":true}"

/* Build the request that extends offline seats to `seconds` from now. */
static void build_renewal(const struct saved_seat *saved, const struct traits *traits,
                          double seconds, char path[ID_SIZE + 30], struct text *body) {
    char key[KEY_SIZE + 1];
    struct traits here = *traits;
    add_spare_traits(&here, json_member(saved->ticket, "machine"));
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    add_json(body, "{'key':?,'seconds':#,", key, seconds);
    add_machine(body, &here);
    add(body, ACCEPTS_RENEWALS);
    snprintf(path, ID_SIZE + 30, "/v1/offline/%s/renewal", saved->id);
}

/* Ask the pool to extend offline seats by the requested duration from now. Returns the response's
   `ticket`, which the caller frees, or NULL, and sets `paid`. If the pool has revoked the seats,
   they are marked as returned on this machine. */
static char *request_renewal(struct session *session, const struct saved_seat *saved,
                             const struct traits *traits, struct payment *paid) {
    struct client *client = session->client;
    struct text body = {0};
    struct server *server;
    char path[ID_SIZE + 30], *ticket = NULL;
    double until = clock_s() + RENEWAL_TIMEOUT_S;
    struct server_walk walk = {.suspect_s = SUSPECT_S, .deadline = until};
    build_renewal(saved, traits, read_period(saved).requested_s, path, &body);
    while (body.data && clock_s() < until && !is_canceled(session) &&
           (server = next_attempt(session, &walk, 1, PROBE_S, NULL))) {
        struct response response;
        call_server(session, server, path, body.data, min_of(PROBE_S, until - clock_s()), 0,
                    &response);
        enum outcome outcome = classify_response(client, server, &response, "ticket", NULL);
        const char *code = json_member(response.body, "code");
        if (outcome == DONE) ticket = copy_value(json_member(response.body, "ticket"));
        if (outcome == DONE) read_payment(paid, response.body);
        if (outcome == FINAL && json_equals(code, "removed")) mark_returned(client, saved->id);
        if (json_equals(code, "not_found")) outcome = TRY_NEXT; /* the server is in another pool */
        free(response.text);
        if (outcome != TRY_NEXT) break;
        plan_repeat(&walk, server, &response);
    }
    free(body.data);
    return ticket;
}

/* Return whether the session's route may get the secret key of a ticket. Among several, it must
   lead to the pool that the ticket names, if it names one. */
static int may_have_issued(struct session *session, const struct saved_seat *saved) {
    struct server_walk walk = {.suspect_s = SUSPECT_S};
    char key[KEY_SIZE];
    json_string(json_member(saved->ticket, "pool_key"), key, sizeof key);
    int is_issuer = !*key || !has_several_routes(session->client);
    for (struct server *server; !is_issuer && !is_canceled(session) &&
                                (server = next_attempt(session, &walk, 1, PROBE_S, NULL));) {
        struct response response;
        call_server(session, server, "/v1/pool", NULL, PROBE_S, 0, &response);
        is_issuer = json_equals(json_member(response.body, "pool_key"), key);
        free(response.text);
    }
    return is_issuer;
}

/* Renew and save offline seats, if a server of their pool is reachable. */
static void renew_saved(uintptr_t claim, const struct saved_seat *saved, struct seat *seat,
                        const struct traits *traits) {
    struct client *client = seat->client;
    struct saved_seat renewed;
    struct session session;
    if (client->unreachable.code) return;
    begin_saved(&renewed, saved->id);
    int is_open = session_open(&session, client);
    session.claim = claim;
    for (struct route *route = client->routes; is_open && route && !renewed.signed_text;
         route = route->next) {
        session.route = route;
        if (may_have_issued(&session, saved))
            renewed.signed_text = request_renewal(&session, saved, traits, &renewed.paid);
    }
    session_close(&session);
    if (renewed.signed_text && !read_ticket(&renewed, seat, traits, NULL))
        save_grant(client, &renewed, saved);
    free_saved(&renewed);
}

/* Reread and validate the file of an offline seat. Returns a result code and sets `why`. */
static int reload_saved(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                        licraft_error *why) {
    free_saved(saved);
    if (read_saved(seat->client, seat->id, ".seat", saved))
        return validate_saved(saved, seat, traits, why);
    if (was_checked_in(seat->client, seat->id))
        return set_error(why, LICRAFT_LOST, "it was given back");
    return set_error(why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
}

static void set_offline_expiry(const struct saved_seat *saved, struct seat *seat) {
    char option[FEATURE_SIZE];
    double period_s = offline_duration(saved);
    seat->sent_at = saved->read_at, seat->ttl = offline_time_left(saved);
    seat->renewal_problem = saved->activation.problem;
    if (seat->ttl >= RENEW_FRACTION * period_s) *seat->renewal_problem.text = 0;
    /* A subscription's last tickets are shorter than the product's period. */
    if (is_activation(saved) &&
        json_string(json_member(seat->options, "offline"), option, sizeof option))
        period_s = parse_duration(option);
    seat->last_s = min_of(OFFLINE_WARNING_S, period_s / 3);
    format_offline_expiry(saved, seat->until);
    struct ticket_period period = read_period(saved);
    strcpy(seat->shortened, period.shortened);
}

/* Validate and lock saved offline seats for `seat`. Returns a result code and sets `why`. */
static int use_saved(const struct acquire_request *acquire, struct saved_seat *saved,
                     struct seat *seat, const struct traits *traits, licraft_error *why) {
    int code = validate_saved(saved, seat, traits, why);
    if (!code) code = check_saved_terms(saved, seat, acquire->version, acquire->required, why);
    if (code) return code;
    /* No checkout waits for an activation service, which is asked in the background instead. */
    if (!is_activation(saved) && !is_confirmed(seat->client, saved))
        renew_saved(acquire->claim, saved, seat, traits);
    int taken = lock_slots(saved, seat);
    if (taken < 0)
        return set_error(why, LICRAFT_FAILED,
                         "cannot lock offline seats in %s; " MAKE_WRITABLE WITH_LOCKS,
                         seat->client->directory);
    if (!taken)
        return set_error(why, LICRAFT_NO_SEATS,
                         "other programs on this machine are using too many of its %.0f seats",
                         json_number(json_member(saved->ticket, "count"), 0));
    /* Validate again, because another process could check the seat in until it was locked. */
    code = reload_saved(saved, seat, traits, why);
    if (!code) code = check_saved_terms(saved, seat, acquire->version, acquire->required, why);
    if (code) unlock_seat(seat);
    else set_offline_expiry(saved, seat);
    return code;
}

/* The state of one checkout's search for offline seats. */
struct offline_search {
    struct traits traits;        /* empty until they are needed */
    char failures[REASONS_SIZE]; /* why files were rejected */
    int has_activation;          /* one of those files is an activation */
    int is_service_down;         /* and its service could not be reached */
    int is_last_resort;          /* all other sources have failed */
    int is_reconnecting;         /* the machine has just woken, so no rate limit applies */
    int has_seats;               /* the claim has got offline seats */
    char asked[REASONS_SIZE];    /* the IDs of the activations whose services were asked */
    double waited_s;             /* the duration of those requests */
};


/* ---- Renewing activations ----
   The service knows whether a key is paid, and a ticket is only a cache of that. So the service is
   asked before a checkout is denied, and once a day in the background.
   licraft/client/local/activations.py follows the same rules, and shares the state in the files. */

#define SERVICE_TIMEOUT_S 20.0
#define SERVICE_IS_DOWN "the activation service is not available"
#define CHECKOUT_WAIT_S 5.0 /* how long one checkout waits for services in total */
#define CLOSING_WAIT_S 2.0  /* how long closing waits for refreshes per day */
/* The rate limit for checkouts. Each request adds ASK_INTERVAL_S to the file's `budget_s`, and none
   is sent while that is more than ASK_BURST_S ahead. A request that hung costs two bursts. */
#define ASK_INTERVAL_S 15.0
#define ASK_BURST_S 60.0
#define HUNG_S 2.0
/* One program asks for all. If it holds its lock for longer than this, it is stopped or hung. */
#define RENEWAL_TURN_S (CHECKOUT_WAIT_S + 1)
#define MAX_TURNS 2
#define TURN_POLL_S 0.05

static int post_to_service(struct session *owner, const char *url, const char *path,
                           const char *body, double timeout_s, char **ticket, licraft_error *why);

/* Return whether the application's vendor signed a ticket's code, or the vendor is unknown. */
static int is_from_vendor(const struct client *client, const struct saved_seat *saved) {
    char *license =
        decode_signed(json_member(saved->ticket, "code"), client->vendor_keys, client->keys);
    int is_signed = license != NULL;
    free(license);
    return is_signed || !client->proves;
}

static int is_own_activation(const struct client *client, const struct saved_seat *saved,
                             const struct traits *traits) {
    return is_activation(saved) && is_own_seat(client, saved, traits) &&
           is_from_vendor(client, saved);
}

/* Append the members that identify this machine to a service, and close the object. */
static void add_machine_identity(struct text *body, const struct client *client,
                                 const struct traits *traits) {
    char id[LICRAFT_MACHINE_ID_SIZE];
    add_json(body, ",'host':^,'machine_id':?}", client->given[HOST],
             format_machine_id(&traits->machine, id));
}

/* Like `read_ticket`, but name a wrong clock, which makes a valid ticket fail verification. */
static int read_activation_ticket(struct saved_seat *fresh, struct seat *seat,
                                  const struct traits *traits, licraft_error *why) {
    char now[32], then[32];
    int code = read_ticket(fresh, seat, traits, why);
    double taken_s = json_number(json_member(fresh->ticket, "taken"), wall_s());
    if (code && max_of(taken_s - wall_s(), wall_s() - taken_s) > DAY_S)
        set_error(why, code,
                  "this machine's clock shows %s, but the activation service's shows %s: correct "
                  "the clock",
                  format_iso_time(wall_s(), now), format_iso_time(taken_s, then));
    return code;
}

/* Renew an activation, and save its new ticket. Returns a result code and sets `why`. */
static int renew_activation(struct session *session, const struct saved_seat *saved,
                            const struct traits *traits, double timeout_s, licraft_error *why) {
    struct seat seat = {.client = session->client, .count = 1};
    struct saved_seat fresh;
    struct traits here = *traits;
    char key[KEY_SIZE + 1], url[URL_SIZE], path[ID_SIZE + 30];
    struct text body = {0};
    begin_saved(&fresh, saved->id);
    add_spare_traits(&here, json_member(saved->ticket, "machine"));
    json_string(json_member(saved->ticket, "feature"), seat.feature, sizeof seat.feature);
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    json_string(json_member(saved->ticket, "pool"), url, sizeof url);
    snprintf(path, sizeof path, "/v1/offline/%s/renewal", saved->id);
    add_json(&body, "{'key':?,", key), add_machine(&body, &here);
    add_machine_identity(&body, seat.client, traits);
    int code = post_to_service(session, url, path, body.data, timeout_s, &fresh.signed_text, why);
    free(body.data);
    if (!code && read_activation_ticket(&fresh, &seat, traits, why))
        code = why->code = LICRAFT_NOT_PROVED;
    /* A ticket that cannot be saved is used from memory. */
    if (!code && save_grant(seat.client, &fresh, saved) == LICRAFT_LOST)
        code = set_error(why, LICRAFT_FAILED, "it was given back");
    free(seat.options);
    free_saved(&fresh);
    return code;
}

/* Note why a renewal has failed. A refusal also expires the ticket, for clients of 1.0. */
static void note_failure(struct saved_seat *saved, const licraft_error *why) {
    struct activation_state *state = &saved->activation;
    int is_refusal = why->code == LICRAFT_LOST || why->code == LICRAFT_NOT_LICENSED;
    if (is_refusal || !*state->refusal) state->problem = *why;
    if (!is_refusal) return;
    strcpy(state->refusal, why->code == LICRAFT_LOST ? "removed" : "not_licensed");
    saved->stored_moment = saved->moment;
    saved->asked_s = max_of(0, saved->moment.seen_s - offline_duration(saved));
}

static double find_budget_s(const struct saved_seat *saved) {
    double ahead_s = saved->activation.budget_s - saved->moment.seen_s;
    return saved->moment.seen_s + (ahead_s > 0 && ahead_s <= 3 * ASK_BURST_S ? ahead_s : 0);
}

static int is_wait_outdated(const struct saved_seat *saved) {
    double age_s = saved->moment.seen_s - saved->activation.waited_since_s;
    return age_s < 0 || age_s >= DAY_S;
}

/* Save the outcome of a request about the ticket `asked`: its `failure` unless that is NULL, its
   cost under the rate limit, and how long closing has waited for it. */
static void save_outcome(const struct client *client, const struct saved_seat *asked,
                         const licraft_error *failure, double cost_s, double waited_s) {
    struct saved_seat saved;
    struct activation_state *state = &saved.activation;
    int is_refusal_lost = 0;
    intptr_t store = lock_store(client);
    if (read_saved(client, asked->id, ".seat", &saved)) {
        double now_s = saved.moment.seen_s;
        int was_refused = *state->refusal;
        /* Another process may have saved a newer ticket in the meantime. */
        if (failure && saved.signed_text && asked->signed_text &&
            !strcmp(saved.signed_text, asked->signed_text))
            note_failure(&saved, failure);
        if (cost_s > 0)
            state->budget_s = min_of(find_budget_s(&saved) + cost_s,
                                     now_s + max_of(cost_s, ASK_BURST_S + ASK_INTERVAL_S));
        if (waited_s > 0 && is_wait_outdated(&saved))
            state->waited_s = 0, state->waited_since_s = now_s;
        state->waited_s += waited_s;
        saved.moment = saved.stored_moment; /* in a shared home, it may be another machine's */
        is_refusal_lost = !write_saved(client, &saved, ".seat") && !was_refused && *state->refusal;
    }
    unlock_store(store);
    if (is_refusal_lost) mark_returned(client, asked->id); /* that works on a full disk */
    free_saved(&saved);
}

static int is_rate_limited(const struct offline_search *search, const struct saved_seat *saved) {
    return !search->is_reconnecting && find_budget_s(saved) > saved->moment.seen_s + ASK_BURST_S;
}

enum turn { MUST_ASK, WAS_RENEWED, HAS_FAILED };

/* Return what another program has learned since `saved` was read, which gets its failure. */
static enum turn read_outcome(const struct offline_search *search, const struct client *client,
                              struct saved_seat *saved, int is_late) {
    struct saved_seat now;
    enum turn turn = MUST_ASK;
    if (!read_saved(client, saved->id, ".seat", &now)) return turn;
    /* Each request changes the budget. One lost request must not deny all programs, though. */
    double change_s = now.activation.budget_s - saved->activation.budget_s;
    int is_final = is_late || *now.activation.refusal || search->is_reconnecting ||
                   is_rate_limited(search, &now);
    if (ticket_end_s(&now) != ticket_end_s(saved) ||
        offline_duration(&now) != offline_duration(saved) ||
        (max_of(change_s, -change_s) > 1 && is_final))
        turn = *now.activation.problem.text ? HAS_FAILED : WAS_RENEWED;
    if (turn == HAS_FAILED) saved->activation = now.activation;
    free_saved(&now);
    return turn;
}

/* Wait for other programs' requests about a ticket. The caller must pass `file` to `unlock_store`.
   That lock is freed if its holder dies. If that hangs, the others compete for a second one. */
static enum turn take_turn(const struct offline_search *search, struct session *session,
                           struct saved_seat *saved, intptr_t *file) {
    char ending[32], path[PATH_SIZE];
    for (double began = clock_s(); !is_canceled(session);) {
        double waited_s = clock_s() - began, turns = 1 + waited_s / RENEWAL_TURN_S;
        int locked = turns < MAX_TURNS + 1 ? 0 : -1;
        for (int number = 1; !locked && number <= turns; number++) {
            snprintf(ending, sizeof ending, ".renewal.%d.lock", number);
            seat_file_path(session->client, saved->id, ending, path);
            locked = lock_file(path, MUST_BE_WRITABLE, file);
        }
        /* It is too late to send a retry, or to wait any longer for another program's. */
        int is_late = waited_s >= (locked ? HUNG_S : CHECKOUT_WAIT_S);
        enum turn turn = read_outcome(search, session->client, saved, is_late);
        if (locked || turn != MUST_ASK) return turn;
        sleep_while_live(session->client, session->claim, TURN_POLL_S);
    }
    return HAS_FAILED;
}

/* Renew an activation for a checkout, within the limits. Returns whether it is renewed, and
   otherwise notes the failure in `saved`. The request is charged only afterward, so that programs
   that start meanwhile wait for its outcome. */
static int renew_for_checkout(struct offline_search *search, struct session *session,
                              struct saved_seat *saved, int is_own) {
    licraft_error why;
    intptr_t file = NOT_LOCKED;
    double began = clock_s(), timeout_s = CHECKOUT_WAIT_S - search->waited_s;
    enum turn turn = HAS_FAILED;
    if (timeout_s > 0 && !strstr(search->asked, saved->id) && !is_rate_limited(search, saved)) {
        add_reason(search->asked, saved->id);
        turn = take_turn(search, session, saved, &file);
    }
    if (!is_own) *saved->activation.problem.text = *saved->activation.refusal = 0;
    if (turn == MUST_ASK) {
        /* A retry gets the rest of the time. Taking over from a dead program starts again. */
        double sent = clock_s();
        if (sent - began >= min_of(HUNG_S, timeout_s)) began = sent;
        int code =
            renew_activation(session, saved, &search->traits, timeout_s - (sent - began), &why);
        int has_hung = code == LICRAFT_UNAVAILABLE && clock_s() - sent >= HUNG_S &&
                       !search->is_reconnecting; /* a network that is starting is no hung service */
        if (!code || !is_canceled(session))
            save_outcome(session->client, saved, code && is_own ? &why : NULL,
                         has_hung ? 2 * ASK_BURST_S : ASK_INTERVAL_S, 0);
        if (code) note_failure(saved, &why);
        else turn = WAS_RENEWED;
    }
    unlock_store(file);
    search->waited_s += clock_s() - began;
    return turn == WAS_RENEWED;
}

static int count_own_activations(const struct client *client, const char *feature,
                                 const struct traits *traits) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int count = 0;
    while (next_saved(&walk, &saved))
        count += is_for_feature(&saved, feature) && is_own_activation(client, &saved, traits);
    return count;
}

/* Like `use_saved`, but renew a ticket that does not cover the request if nothing else does. The
   expired ticket of the preferred key is renewed at once, before a pool or an older key is used. */
static int use_activation(struct offline_search *search, const struct acquire_request *acquire,
                          struct saved_seat *saved, struct seat *seat, int is_preferred) {
    struct client *client = seat->client;
    struct session session = {.client = client, .claim = acquire->claim};
    const struct traits *traits = &search->traits;
    const struct activation_state *state = &saved->activation;
    licraft_error why;
    char reason[1200];
    int code = use_saved(acquire, saved, seat, traits, &why);
    if (!code) return code;
    int is_renewable = code != LICRAFT_NO_SEATS && code != LICRAFT_FAILED &&
                       json_equals(json_member(saved->ticket, "id"), saved->id) &&
                       !was_checked_in(client, saved->id);
    int is_own = is_own_activation(client, saved, traits);
    int is_urgent = is_preferred && is_own && !*state->refusal &&
                    (saved->moment.unsure || offline_time_left(saved) <= 0);
    /* With several keys, only the first failure delays a checkout. */
    if (is_urgent && *state->problem.text)
        is_urgent = count_own_activations(client, seat->feature, traits) < 2;
    if (is_renewable && (is_urgent || search->is_last_resort) &&
        renew_for_checkout(search, &session, saved, is_own) &&
        !(code = reload_saved(saved, seat, traits, &why)))
        code = use_saved(acquire, saved, seat, traits, &why);
    if (!code) return code;
    const char *problem = is_renewable && !*state->refusal ? state->problem.text : "";
    snprintf(reason, sizeof reason, "the activation of %.128s cannot be used: %s%s%s",
             seat->feature, *state->refusal ? state->problem.text : why.text,
             *problem ? "; the activation cannot be renewed: " : "", problem);
    add_reason(search->failures, reason);
    search->has_activation = 1;
    search->is_service_down |= strstr(problem, SERVICE_IS_DOWN) != NULL;
    return code;
}

static int is_refresh_due(const struct client *client, const struct saved_seat *saved) {
    double length_s = offline_duration(saved), left_s = offline_time_left(saved);
    if (*saved->activation.refusal) return -left_s >= DAY_S;
    return length_s - left_s >= min_of(DAY_S, length_s / 4) || !is_confirmed(client, saved);
}

/* Renew this machine's activations of a feature that are due. This outlasts a checkin, and briefly
   delays closing, because a program that exits at once would otherwise never renew. */
static void refresh_activations(struct client *client, const char *feature,
                                const struct traits *traits) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    while (next_saved(&walk, &saved)) {
        if (!is_for_feature(&saved, feature) || !is_refresh_due(client, &saved) ||
            !is_own_activation(client, &saved, traits))
            continue;
        struct session session = {.client = client};
        licraft_error why;
        double spent_s = is_wait_outdated(&saved) ? 0 : saved.activation.waited_s;
        intptr_t store = lock_store(client); /* in a read-only sandbox, every run would wait */
        unlock_store(store);
        if (store != NOT_LOCKED) session.linger_s = max_of(0, CLOSING_WAIT_S - spent_s);
        int is_sent = !is_canceled(&session);
        int code = is_sent && renew_activation(&session, &saved, traits, SERVICE_TIMEOUT_S, &why);
        lock();
        double waited_s = client->closing ? clock_s() - client->closing_at : 0;
        unlock();
        if (session.linger_s <= 0 && waited_s > 0) continue; /* the service had no time */
        if (code || waited_s > 0) save_outcome(client, &saved, code ? &why : NULL, 0, waited_s);
    }
}

/* Give a running seat the terms of its current ticket, which `copy` has, or expire the seat if the
   ticket no longer permits it. Reacquiring it then finds another key, or names the cause. The
   caller holds the lock. */
static void follow_activation(struct seat *seat, const struct saved_seat *saved, struct seat *copy,
                              int is_valid, int is_covered) {
    char *options = seat->options;
    if (is_covered) {
        seat->options = copy->options, copy->options = options;
        strcpy(seat->version, copy->version);
        show_last_day(seat, copy->last_day);
    } else if (is_valid || *saved->activation.refusal) {
        seat->ttl = 0;
    }
}


/* ---- Finding offline seats for a request, and maintaining them while they are in use ---- */

struct seat_file {
    double entered_s;
    char id[ID_SIZE];
};

static int compare_seat_files(const void *one, const void *other) {
    const struct seat_file *first = one, *second = other;
    if (first->entered_s == second->entered_s) return strcmp(first->id, second->id);
    return first->entered_s > second->entered_s ? -1 : 1;
}

/* Fill `files` with an array of `struct seat_file`. The key that was entered last is first. */
static void list_seat_files(const struct client *client, struct text *files) {
    struct text names = {0};
    struct seat_file file = {0};
    struct saved_seat saved;
    if (client->directory) list_directory(client->directory, &names);
    for (size_t at = 0; names.data && at < names.size; at += strlen(names.data + at) + 1) {
        if (!parse_file_name(names.data + at, ".seat", file.id)) continue;
        read_saved(client, file.id, ".seat", &saved);
        file.entered_s = saved.activation.entered_s;
        add_bytes(files, (const char *)&file, sizeof file);
        free_saved(&saved);
    }
    free(names.data);
    if (files->data) qsort(files->data, files->size / sizeof file, sizeof file, compare_seat_files);
}

/* Return a usable offline seat from `files`, or NULL. */
static struct seat *find_offline(struct client *client, const struct acquire_request *acquire,
                                 const struct feature_count *want, const struct text *files,
                                 struct offline_search *search) {
    struct seat *seat = calloc(1, sizeof *seat);
    int activations = 0;
    for (size_t at = 0; seat && at < files->size; at += sizeof(struct seat_file)) {
        struct saved_seat saved;
        licraft_error why;
        char reason[1000];
        strcpy(seat->id, ((const struct seat_file *)(const void *)(files->data + at))->id);
        seat->client = client, seat->count = want->count;
        snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
        if (!CAN_PROVE) {
            set_error(&why, LICRAFT_INVALID,
                      "this program was compiled without OpenSSL or libsodium");
        } else if (!read_saved(client, seat->id, ".seat", &saved)) {
            set_error(&why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
        } else {
            int other = !is_for_feature(&saved, want->feature);
            int activation = !other && is_activation(&saved);
            if (!other && !search->traits.count) find_traits(&search->traits, "");
            int used = activation
                           ? !use_activation(search, acquire, &saved, seat, !activations++)
                           : !other && !use_saved(acquire, &saved, seat, &search->traits, &why);
            free_saved(&saved);
            if (used) return seat;
            if (other || activation) continue;
        }
        snprintf(reason, sizeof reason, "the offline seat %s cannot be used: %s", seat->id,
                 why.text);
        add_reason(search->failures, reason);
    }
    free_seats(seat);
    return NULL;
}

/* Return offline seats for all features of a request, or for the first of its alternatives that has
   any, or NULL. `choice` is set to the index of that alternative. */
static struct seat *find_all_offline(struct client *client, const struct acquire_request *acquire,
                                     int *choice, struct offline_search *search) {
    struct text files = {0};
    struct seat *seats = NULL, **last = &seats;
    int found = 0;
    search->has_activation = search->is_service_down = *search->failures = 0;
    list_seat_files(client, &files);
    for (*choice = 0; files.data && found < acquire->features;) {
        const struct feature_count *want = &acquire->wants[found + *choice];
        if ((*last = find_offline(client, acquire, want, &files, search)))
            found++, last = &(*last)->sibling;
        else if (++*choice > acquire->alternatives) break;
    }
    free(files.data);
    if (found == acquire->features) return seats;
    lock();
    free_seats(seats);
    unlock();
    return NULL;
}

/* Satisfy a claim if this machine has offline seats for it. If they are only for an alternative,
   first ask the pool for the preferred features, without waiting. Returns whether it did. */
static int use_offline(struct client *client, struct acquire_request *acquire,
                       struct offline_search *search) {
    int choice, is_from_pool = 0;
    struct seat *seats = find_all_offline(client, acquire, &choice, search);
    if (!seats) return 0;
    if (choice && !search->is_last_resort) {
        acquire->alternatives = choice - 1, acquire->wait_s = 0;
        is_from_pool = !check_out_anywhere(client, acquire);
    }
    lock();
    struct claim *claim = is_from_pool ? NULL : live_claim(acquire->claim);
    if (claim) add_seats(claim, seats), claim->maintainer = search;
    else free_seats(seats);
    unlock();
    search->has_seats = !is_from_pool;
    return 1;
}

static int is_offline(const struct seat *seat) {
    return !seat->home && seat->model == OFFLINE;
}

/* Save the current time in a seat's file, and renew the seat if it is due. `copy` holds the seat's
   client, ID and feature. If the file has become unusable, the seat keeps its current expiry. */
static void maintain_offline_seat(uintptr_t handle, struct seat *copy,
                                  const struct traits *traits) {
    struct saved_seat saved = {0};
    int is_activated = copy->is_activation;
    double latest_at = clock_s() + CHECKPOINT_S; /* the machine may sleep during this call */
    intptr_t store = lock_store(copy->client);
    int code = reload_saved(&saved, copy, traits, NULL);
    if (!code && store != NOT_LOCKED) write_saved(copy->client, &saved, ".seat");
    unlock_store(store);
    if (is_activated) {
        refresh_activations(copy->client, copy->feature, traits);
        code = reload_saved(&saved, copy, traits, NULL);
    } else if (!code && (offline_time_left(&saved) < RENEW_FRACTION * offline_duration(&saved) ||
                         !is_confirmed(copy->client, &saved))) {
        renew_saved(handle, &saved, copy, traits);
        code = reload_saved(&saved, copy, traits, NULL);
    }
    lock();
    struct seat *seat = find_seat(live_claim(handle), copy->feature);
    if (seat && is_offline(seat) && !strcmp(seat->id, copy->id) && check_held(seat)) {
        int is_valid = !code;
        /* A renewal may have come from a license code with other terms. */
        if (is_valid)
            code =
                check_saved_terms(&saved, copy, seat->claim->version, seat->claim->required, NULL);
        if (is_activated) follow_activation(seat, &saved, copy, is_valid, !code);
        if (!code) set_offline_expiry(&saved, seat);
        /* Keep rereading the file: the user may renew from the command line at the last minute. */
        double left_s = seat->sent_at + seat->ttl - clock_s();
        double soon_s = left_s > seat->last_s ? left_s - seat->last_s : left_s / 4;
        if (!code) soon_s = min_of(soon_s, offline_duration(&saved) / 20);
        seat->due_at = min_of(clock_s() + max_of(0.25, soon_s), latest_at);
        if (code == LICRAFT_LOST)
            lose_seat(seat, is_activated ? "this machine was deactivated"
                                         : "an administrator revoked the checkout");
        cond_notify_all(&seat->client->changed);
    }
    unlock();
    free_saved(&saved);
    free(copy->options);
}

/* Maintain the offline seats that a search has found, until they end or are reacquired. */
static void maintain_offline_seats(struct client *client, const struct acquire_request *acquire,
                                   const struct offline_search *search) {
    int maintained = 0;
    for (;;) {
        struct seat copy = {0}, *soonest = NULL;
        lock();
        struct claim *claim = live_claim(acquire->claim);
        if (claim && claim->maintainer != search) claim = NULL;
        for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling)
            if (is_offline(seat) && check_held(seat) &&
                (!soonest || seat->due_at < soonest->due_at))
                soonest = seat;
        double pause = soonest ? soonest->due_at - clock_s() : 0;
        if (soonest)
            copy.client = client, strcpy(copy.id, soonest->id),
            strcpy(copy.feature, soonest->feature), copy.is_activation = soonest->is_activation;
        unlock();
        if (!copy.client) break;
        if (pause > 0) sleep_while_live(client, acquire->claim, pause);
        else maintain_offline_seat(acquire->claim, &copy, &search->traits), maintained++;
    }
    if (maintained >= acquire->features) return;
    /* The application has checked in before this thread got to its seats. */
    for (int i = 0; i < acquire->features + acquire->alternatives; i++)
        refresh_activations(client, acquire->wants[i].feature, &search->traits);
}


/* ---- The encoded parts of a saved email, as in licraft/util/saved_email.py ---- */

#define MAX_EMAIL_DEPTH 3 /* levels of emails, if each is attached to the next */

/* Return the text after a lowercase `prefix`, which may occur in either case, or NULL. */
static const char *skip_prefix(const char *text, const char *prefix) {
    for (; *prefix; text++, prefix++)
        if ((*text >= 'A' && *text <= 'Z' ? *text + 32 : *text) != *prefix) return NULL;
    return text;
}

/* Return the value of the next `Content-Transfer-Encoding` header, or NULL. */
static const char *find_email_part(const char *line) {
    for (; *line; line += strcspn(line, "\n"), line += *line != 0) {
        const char *value = skip_prefix(line, "content-transfer-encoding:");
        if (value) return value + strspn(value, " \n");
    }
    return NULL;
}

static void decode_quoted_printable(const char *at, const char *end, struct text *into) {
    for (; at < end; at++) {
        char byte = *at, hex[3] = "";
        if (byte == '=' && end - at > 2) memcpy(hex, at + 1, 2);
        if (byte == '=' && at[1] == '\n') {
            at++;
            continue;
        }
        if (strspn(hex, DIGITS "ABCDEFabcdef") == 2) byte = (char)strtol(hex, NULL, 16), at += 2;
        add_bytes(into, &byte, 1);
    }
}

/* Decode the part that `find_email_part` has returned, up to `end`. `into` stays empty unless the
   part is encoded. */
static void decode_email_part(const char *encoding, const char *end, struct text *into) {
    const char *body = encoding, *at;
    while (body < end && strncmp(body, "\n\n", 2)) body++;
    body += body < end ? 2 : 0;
    if (skip_prefix(encoding, "quoted-printable")) decode_quoted_printable(body, end, into);
    if (!skip_prefix(encoding, "base64")) return;
    for (at = body; at < end && (strchr(base64_digits, *at) || strchr(" \n", *at));) at++;
    add_bytes(into, body, (size_t)(at - body)); /* reserves the room */
    if (!into->data) return;
    into->size = (size_t)base64(body, into->size, (unsigned char *)into->data, into->size);
    into->data[into->size] = 0;
}


/* ---- Finding the codes in license files, as in licraft/offline/license_files.py ---- */

#define MAX_LICENSE_BYTES (1024 * 1024)
#define SIGNATURE_CHARS 86
#define CODE_START "LIC1.ey" /* a payload starts with `{"` */
#define LONG_DASH '~'        /* word processors substitute a long dash for one or two hyphens */

/* Return the ASCII character that a Unicode character stands for in a license file, or `?`. The
   classes are those of licraft/util/pasted_codes.py. */
static char to_ascii(unsigned letter) {
    static const struct {
        unsigned short first, last;
        char ascii;
    } ranges[] = {{'\t', '\t', ' '},     {'\v', '\f', ' '},     {'\r', '\r', '\n'},
                  {0x1c, 0x1f, ' '},     {0x85, 0x85, ' '},     {0xa0, 0xa0, ' '},
                  {0xad, 0xad, ' '},     {0x34f, 0x34f, ' '},   {0x61c, 0x61c, ' '},
                  {0x1680, 0x1680, ' '}, {0x180e, 0x180e, ' '}, {0x2000, 0x200f, ' '},
                  {0x2028, 0x202f, ' '}, {0x205f, 0x206f, ' '}, {0x3000, 0x3000, ' '},
                  {0xfeff, 0xfeff, ' '}, {0x2010, 0x2012, '-'}, {0x2013, 0x2015, LONG_DASH},
                  {0x2212, 0x2212, '-'}, {0xfe58, 0xfe58, '-'}, {0xfe63, 0xfe63, '-'},
                  {0xff0d, 0xff0d, '-'}};
    if (letter >= ' ' && letter < LONG_DASH) return (char)letter;
    for (size_t i = 0; i < sizeof ranges / sizeof *ranges; i++)
        if (letter >= ranges[i].first && letter <= ranges[i].last) return ranges[i].ascii;
    return letter == '\n' ? '\n' : '?';
}

/* Convert UTF-8, UTF-16 or Windows-1252 to ASCII, in place. NUL characters are dropped, which also
   takes care of UTF-32, and of UTF-16 without a byte order mark. */
static void reduce_to_ascii(struct text *file) {
    const unsigned char *at = (const unsigned char *)file->data, *end = at + file->size;
    int is_little = file->size >= 2 && !memcmp(at, "\xff\xfe", 2);
    int is_big = file->size >= 4 && (!memcmp(at, "\xfe\xff", 2) || !memcmp(at, "\0\0\xfe\xff", 4));
    char *to = file->data;
    unsigned previous = 0;
    for (int length; at < end; at += length) {
        unsigned letter = *at;
        if ((is_little || is_big) && at + 1 < end) {
            length = 2, letter = (unsigned)at[is_little] << 8 | at[is_big];
        } else if ((length = utf8_length((const char *)at)) > 1) {
            letter &= 0x7fu >> length;
            for (int i = 1; i < length; i++) letter = letter << 6 | (at[i] & 0x3fu);
        } else {
            length = 1, letter = letter == 0x96 || letter == 0x97 ? 0x2013 : letter;
        }
        if (letter && (letter != '\n' || previous != '\r')) *to++ = to_ascii(letter);
        if (letter) previous = letter;
    }
    *to = 0;
}

/* Remove the blanks and email quote markers from ASCII text, and undo quoted-printable encoding. */
static void unwrap_text(char *text) {
    static const char *const escapes[] = {"09", "0A", "0D", "20", "2D", "2E", "5F", NULL};
    char *to = text;
    int is_line_start = 1;
    for (const char *at = text; *at; at++) {
        int escape = *at == '=' ? index_of_word(escapes, at + 1, 2) : -1;
        char letter = escape < 0 ? *at : " \n\n -._"[escape];
        if (escape >= 0) at += 2;
        else if (letter == '=' && at[1 + strspn(at + 1, " ")] == '\n') continue;
        if (letter == ' ' || (is_line_start && strchr(">|", letter))) continue;
        is_line_start = letter == '\n';
        if (!is_line_start) *to++ = letter;
    }
    *to = 0;
}

/* Copy the code at the start of unwrapped text as a JSON string, with `dash` for each long dash.
   The caller frees it. Returns NULL if the code is incomplete. */
static char *copy_code(const char *at, const char *dash) {
    struct text code = {0};
    size_t end = SIZE_MAX;
    add(&code, "\"LIC1.");
    for (at += 5; code.size < end && !code.failed; at++) {
        if (*at == LONG_DASH) add(&code, dash);
        else if (*at == '.' && end == SIZE_MAX) add(&code, "."), end = code.size + SIGNATURE_CHARS;
        else if (*at && (strchr("-_", *at) || memchr(base64_digits, *at, 62)))
            add_bytes(&code, at, 1);
        else break;
    }
    if (code.size != end) return free(code.data), NULL;
    add(&code, "\"");
    return code.data;
}

enum file_kind { LICENSE_FILE, CONNECTION_FILE, OTHER_FILE, HIDDEN_FILE };

static int has_suffix(const char *name, const char *suffix) {
    return strlen(name) >= strlen(suffix) && skip_prefix(strchr(name, 0) - strlen(suffix), suffix);
}

static enum file_kind classify_file(const char *name) {
    if (has_suffix(name, ".lic") || has_suffix(name, ".lic.txt")) return LICENSE_FILE;
    if (*name == '.') return HIDDEN_FILE;
    return has_suffix(name, ".licraft") || has_suffix(name, ".licraft.txt") ? CONNECTION_FILE
                                                                            : OTHER_FILE;
}

/* Return the first name of this kind after `previous` in a directory listing, or NULL. */
static const char *next_file_name(const struct text *names, const char *previous,
                                  enum file_kind kind) {
    const char *next = NULL;
    for (size_t at = 0; names->data && at < names->size; at += strlen(names->data + at) + 1) {
        const char *name = names->data + at;
        if (strcmp(name, previous) > 0 && (!next || strcmp(name, next) < 0) &&
            classify_file(name) == kind)
            next = name;
    }
    return next;
}


/* ---- The record of how much of a trial this machine has used ----
   licraft/offline/trial_clock.py specifies it. All clients on a machine share the records. */

#define TRIAL_NAME_BYTES 16
#define MAX_RECORD_BYTES 128
#define FAR_AHEAD_S (180 * DAY_S)   /* a clock that jumps this far past an end may be wrong */
#define CLOCK_IS_SET_S 1735689600.0 /* a clock that shows a time before 2025 is not set yet */

/* When a trial started, and how much of it was used at `steady_s` of the boot `boot`. */
struct trial_record {
    double start_s, used_s, steady_s;
    char boot[65]; /* `-` if unknown */
};

/* Write the name of a trial's record into 33 bytes. `key` is the index of the signing key. */
static void format_trial_name(const struct client *client, int key, const char *code_id,
                              char *into) {
    struct machine here;
    char text[ID_SIZE + 50];
    unsigned char digest[32];
    snprintf(text, sizeof text, "licraft trial %.16s %.128s %.9s", client->fingerprints + 17 * key,
             code_id, find_machine(&here)->legacy.entries[0]);
    sha256_of(text, strlen(text), digest);
    to_hex(digest, TRIAL_NAME_BYTES, into);
}

/* Append the path of the user's or the machine's copy of a record, if there is a place for it. */
static void add_trial_path(struct text *path, const char *name, int is_machine_wide) {
    if (is_machine_wide) add_machine_trial_prefix(path);
    else add_state_path(path, "trials" SLASH);
    if (path->size) add(path, name);
}

/* Parse the content of a record file. Returns 0 if it is damaged. */
static int parse_trial_record(const char *text, struct trial_record *record) {
    char start[16], used[16], steady[16], again[MAX_RECORD_BYTES];
    if (sscanf(text, "1 %15[" DIGITS "] %15[" DIGITS "] %15[" DIGITS "] %64s", start, used, steady,
               record->boot) != 4)
        return 0;
    record->start_s = json_number(start, 0), record->used_s = json_number(used, 0);
    record->steady_s = json_number(steady, 0);
    snprintf(again, sizeof again, "1 %s %s %s %s\n", start, used, steady, record->boot);
    return !strcmp(text, again);
}

/* Initialize a record with no time used, and with the current uptime and boot ID. */
static void begin_record(struct trial_record *record, double start_s) {
    struct clock_reading clocks;
    read_clocks(&clocks);
    record->start_s = start_s, record->used_s = 0;
    record->steady_s = (double)(long long)clocks.steady_s;
    strcpy(record->boot, *clocks.boot ? clocks.boot : "-");
}

/* Return how far this process's clock is ahead of the kernel's, as under `faketime`. */
static double read_clock_shift_s(void) {
    struct text status = {0};
    const char *booted = read_file("/proc/stat", &status) ? strstr(status.data, "\nbtime ") : NULL;
    double shift_s = booted ? (double)time(NULL) - uptime_s() - json_number(booted + 7, 0) : 0;
    free(status.data);
    return shift_s > DAY_S || shift_s < -DAY_S ? shift_s : 0;
}

/* Add a saved copy and the uptime since then to `now`, which has the current uptime and boot ID. A
   trial that began before the clock was set gets its start from `now_s`. */
static void merge_trial_record(struct trial_record *now, struct trial_record *copy, double now_s) {
    double passed_s = !strcmp(now->boot, copy->boot) ? max_of(0, now->steady_s - copy->steady_s)
                      : strcmp(now->boot, "-") && strcmp(copy->boot, "-") ? now->steady_s
                                                                          : 0;
    if (copy->start_s < CLOCK_IS_SET_S && now_s >= CLOCK_IS_SET_S) {
        /* An earlier release may have counted the jump as use. */
        if (copy->start_s + copy->used_s >= CLOCK_IS_SET_S)
            copy->start_s += copy->used_s, copy->used_s = 0;
        else copy->start_s = max_of(CLOCK_IS_SET_S, now_s - copy->used_s - passed_s);
    }
    now->start_s = min_of(now->start_s, copy->start_s);
    now->used_s = max_of(now->used_s, copy->used_s + passed_s);
}

static void follow_wall_clock(struct trial_record *record, double now_s) {
    if (now_s >= CLOCK_IS_SET_S) record->used_s = max_of(record->used_s, now_s - record->start_s);
}

static int is_clock_set_back(const struct trial_record *record, double now_s) {
    return now_s < record->start_s + record->used_s - DAY_S;
}

static int write_trial_record(char *path, const struct trial_record *record) {
    char line[2 * MAX_RECORD_BYTES], random[NONCE_SIZE], temporary[PATH_SIZE];
    char *slash = strrchr(path, *SLASH);
    if (!make_nonce(random) || snprintf(temporary, PATH_SIZE, "%s.%s", path, random) >= PATH_SIZE)
        return 0;
    *slash = 0, make_directories(path), *slash = *SLASH;
    snprintf(line, sizeof line, "1 %.0f %.0f %.0f %s\n", record->start_s, record->used_s,
             record->steady_s, record->boot);
    return replace_public_file(path, temporary, line);
}

/* Whose machine-wide copy of a record counts. */
enum record_owner { ANY_OWNER, TRUSTED_OWNER };

/* Read the user's or the machine's copy of a record. Returns 0 if it is missing or damaged. */
static int read_copy(const char *name, const char *suffix, int is_machine_wide,
                     enum record_owner owner, struct trial_record *copy) {
    struct text path = {0}, content = {0};
    add_trial_path(&path, name, is_machine_wide);
    if (path.size) add(&path, suffix);
    int found = path.data &&
                (!is_machine_wide || owner == ANY_OWNER || is_trusted_file(path.data)) &&
                !read_regular_file(path.data, MAX_RECORD_BYTES, 0, &content) &&
                parse_trial_record(content.data, copy);
    free(path.data);
    free(content.data);
    return found;
}

/* Merge the copies of a record. Returns 0 if there is none; the record then starts at `now_s`. */
static int read_copies(const char *name, const char *suffix, double now_s, enum record_owner owner,
                       struct trial_record *record) {
    int found = 0;
    begin_record(record, FOREVER_S);
    for (int i = 0; i < 2; i++) {
        struct trial_record copy;
        if (read_copy(name, suffix, i, owner, &copy))
            merge_trial_record(record, &copy, now_s), found = 1;
    }
    if (!found) record->start_s = now_s;
    return found;
}

/* Write all copies of a record. Returns whether any was saved. */
static int write_copies(const char *name, const char *suffix, const struct trial_record *record) {
    int written = 0;
    for (int i = 0; i < 2; i++) {
        struct text path = {0};
        add_trial_path(&path, name, i);
        if (path.size) add(&path, suffix);
        written |= path.data && write_trial_record(path.data, record);
        free(path.data);
    }
    return written;
}

/* A trial's record, and the one that applies if the clock turns out to have been ahead. */
struct trial {
    struct trial_record saved, fallback;
    int is_new, has_fallback;
};

/* Return whether a clock that went back may be right now. An ended trial stays ended. */
static int may_be_corrected(const struct trial_record *record, double now_s, double length_s) {
    int has_ended = record->used_s >= length_s && record->used_s < length_s + FAR_AHEAD_S;
    return !has_ended && now_s >= CLOCK_IS_SET_S && read_clock_shift_s() >= 0;
}

/* Replace an unknown boot ID with the session, if there is one. An equal one proves the boot. */
static struct trial_record with_session(struct trial_record record) {
    char session[BOOT_ID_SIZE] = "";
    if (!strcmp(record.boot, "-")) read_boot_session(session);
    if (*session) strcpy(record.boot, session);
    return record;
}

/* Read what `write_boot_record` has saved in this boot, plus the uptime since. Returns 0 if there
   is nothing. */
static int read_boot_record(const char *name, struct trial_record *record) {
    int found = 0;
    begin_record(record, FOREVER_S);
    struct trial_record copy, now = with_session(*record);
    for (int i = 0; i < 2 && strcmp(now.boot, "-"); i++)
        if (read_copy(name, ".boot", i, ANY_OWNER, &copy) && !strcmp(copy.boot, now.boot))
            merge_trial_record(&now, &copy, 0), found = 1;
    record->start_s = now.start_s, record->used_s = now.used_s;
    return found;
}

static void write_boot_record(const char *name, struct trial_record record) {
    record = with_session(record);
    write_copies(name, ".boot", &record);
}

static struct trial_record read_across_boots(const char *name, double now_s, double length_s,
                                             struct trial *trial) {
    struct trial_record counted, proven, *record = &trial->saved, *fallback = &trial->fallback;
    trial->is_new = !read_copies(name, "", now_s, ANY_OWNER, &counted);
    trial->has_fallback = read_copies(name, ".fallback", 0, ANY_OWNER, fallback);
    *record = counted;
    follow_wall_clock(record, now_s);
    if (counted.used_s < min_of(record->used_s - DAY_S, length_s + FAR_AHEAD_S)) {
        /* Either the machine was off, or the clock is ahead. */
        *fallback = counted, trial->has_fallback = 1;
    } else if (is_clock_set_back(record, now_s) && may_be_corrected(record, now_s, length_s)) {
        double start_s = record->start_s;
        if (trial->has_fallback) start_s = min_of(start_s, fallback->start_s);
        int is_long_before = now_s < start_s - length_s && record->used_s < length_s;
        if ((!trial->has_fallback && record->used_s < DAY_S) ||
            (is_long_before && read_boot_record(name, &proven))) {
            /* The clock was ahead at the first start. */
            *fallback = *record, trial->has_fallback = 1;
            fallback->start_s = now_s - record->used_s;
        }
        if (trial->has_fallback && !is_clock_set_back(fallback, now_s)) {
            follow_wall_clock(fallback, now_s);
            record->used_s = fallback->used_s;
            return *fallback;
        }
    }
    return *record;
}

/* Read a trial's records without writing anything, and return the one that applies. It omits the
   time that a wrong clock has added in this boot. */
static struct trial_record peek_trial(const char *name, double now_s, double length_s,
                                      struct trial *trial) {
    struct trial_record proven, record = read_across_boots(name, now_s, length_s, trial);
    if (!read_boot_record(name, &proven) || is_clock_set_back(&proven, now_s)) return record;
    if (record.start_s < proven.start_s) return record; /* an older use of this trial counts */
    follow_wall_clock(&proven, now_s);
    if (proven.used_s >= record.used_s || read_clock_shift_s() < 0) return record;
    if (proven.used_s < trial->fallback.used_s) trial->fallback = proven;
    trial->saved.used_s = proven.used_s;
    return proven;
}

/* Start a trial or update its record. Returns 0 if a new record cannot be saved anywhere. */
static int advance_trial(const char *name, double now_s, double length_s,
                         struct trial_record *record) {
    struct trial trial;
    *record = peek_trial(name, now_s, length_s, &trial);
    if (trial.has_fallback) write_copies(name, ".fallback", &trial.fallback);
    struct trial_record proven;
    int has_proof = read_boot_record(name, &proven);
    int is_kept = has_proof && proven.start_s == record->start_s && proven.used_s <= record->used_s;
    if (!is_kept && !is_clock_set_back(record, now_s)) write_boot_record(name, *record);
    else if (has_proof) write_boot_record(name, proven);
    return write_copies(name, "", &trial.saved) || !trial.is_new;
}


/* ---- Collecting the local licenses for a checkout, and the files that have a problem ---- */

#define MAX_SKIPPED_FILES 10 /* how many of the other files in a directory an error may name */

/* Why a file or code cannot be used, starting with what most likely explains a failure. */
enum cause {
    NO_CAUSE,
    UNSUPPORTED,
    CANCELED_CODE,
    EXPIRED,
    NOT_STARTED,
    OTHER_TERMS,
    DAMAGED,
    OTHER_VENDOR,
    UNREADABLE,
    CLOCK_SET_BACK,
    TRIAL_NOT_SAVED,
    TRIAL_ENDED,
    REPLACED,
    OTHER_MACHINE,
    POOL_LICENSE,
    OTHER_FEATURE,
    SKIPPED,
    CAUSES
};

/* A license code that a search has found, or a file that has a problem. */
struct finding {
    struct finding *next;
    char source[SOURCE_SIZE];
    int is_named;      /* 0 if the file was only found in a default directory */
    char *code, *json; /* the code as a JSON string, and its unverified fields; NULL for a file */
    char id[ID_SIZE];  /* set once the signature is verified */
    int key;           /* the index of the key that signed it */
    double first_day, last_day; /* since 1970; without a date, -FOREVER_S and FOREVER_S */
    int is_own; /* it is the vendor's code for this machine and the current feature */
    const struct finding *replacement;
    struct {
        char name[2 * TRIAL_NAME_BYTES + 1];
        int is_started, is_tried;
        double days, left_s;
        double begins_s; /* when `left_s` starts to run; negative if that is not known yet */
    } trial;
    enum cause cause;
    int is_relevant;       /* it was meant for this checkout, so a pool's error mentions it too */
    licraft_error problem; /* its text is a predicate whose subject is `source` */
};

/* One checkout's search through the local licenses. */
struct license_search {
    struct client *client;
    const char *version, *required;
    struct finding *findings, **last;
};

/* Return a field of a code, or NULL if it is missing or null. */
static const char *code_field(const struct finding *found, const char *name) {
    const char *value = json_member(found->json, name);
    return value && *value != 'n' ? value : NULL;
}

/* Return a date in a code as days since 1970, or `otherwise`. `text` must hold 16 bytes. */
static double code_day(const struct finding *found, const char *name, char *text,
                       double otherwise) {
    return json_string(code_field(found, name), text, 16) ? (double)parse_date(text) : otherwise;
}

static int is_code_for(const struct finding *found, const char *feature) {
    char name[FEATURE_SIZE];
    return is_local_code(found->json) &&
           json_string(code_field(found, "feature"), name, sizeof name) && !strcmp(name, feature);
}

/* Return the index of the vendor's key that signed a code, or -1. */
static int find_signer(const struct client *client, const char *code) {
    for (int key = 0; key < client->keys; key++) {
        char *json = decode_signed(code, client->vendor_keys + 32 * key, 1);
        if (json) return free(json), key;
    }
    return -1;
}

/* Copy a path into SOURCE_SIZE bytes. A long path loses its start, so the file's name remains. */
static const char *shorten_path(const char *path, char *into) {
    int is_long = strlen(path) >= SOURCE_SIZE;
    if (is_long) path += strlen(path) - (SOURCE_SIZE - 4);
    while (is_long && (*path & 0xc0) == 0x80) path++;
    return strcat(strcpy(into, is_long ? "..." : ""), path);
}

/* Add a finding, with a problem unless `cause` is NO_CAUSE. Returns NULL if out of memory. */
static struct finding *add_finding(struct license_search *search, const char *source, int is_named,
                                   enum cause cause, const char *text) {
    struct finding *found = *search->last = calloc(1, sizeof *found);
    if (!found) return NULL;
    search->last = &found->next;
    shorten_path(source, found->source);
    found->first_day = found->last_day = FOREVER_S; /* files are sorted before codes */
    found->is_named = found->is_relevant = is_named, found->cause = cause;
    set_error(&found->problem, 0, "%s", text);
    return found;
}

/* Add the codes in ASCII text, which this function overwrites. */
static void read_plain_codes(struct license_search *search, const char *source, int is_named,
                             char *text) {
    char date[16];
    unwrap_text(text);
    for (const char *at = text; (at = strstr(at, CODE_START)); at++) {
        char *code = copy_code(at, "-"), *other = copy_code(at, "--");
        /* Only the signature tells what a long dash stands for. */
        if (other && (!code || (strcmp(code, other) && find_signer(search->client, other) >= 0)))
            free(code), code = other;
        else free(other);
        char *json = apply_refusals(search->client, code, decode_signed(code, NULL, 0));
        struct finding *found =
            add_finding(search, source, is_named, json ? NO_CAUSE : DAMAGED,
                        "is damaged: a license code in it is incomplete or was changed");
        if (!found || !json) {
            free(code), free(json);
            continue;
        }
        found->code = code, found->json = json;
        found->first_day = code_day(found, "starts", date, -FOREVER_S);
        found->last_day = code_day(found, "expires", date, FOREVER_S);
    }
}

/* Add the codes in the content of a file, and in `depth` levels of email parts. Returns whether
   there are any, even damaged ones. */
static int read_codes(struct license_search *search, const char *source, int is_named,
                      const struct text *content, int depth) {
    struct finding **first = search->last;
    struct text text = {0};
    if (content->data) add_bytes(&text, content->data, content->size);
    if (!text.data) return 0;
    reduce_to_ascii(&text);
    char *plain = copy_string(text.data);
    if (plain) read_plain_codes(search, source, is_named, plain);
    free(plain);
    for (const char *at = depth ? find_email_part(text.data) : NULL, *next; at; at = next) {
        struct text part = {0};
        next = find_email_part(at);
        decode_email_part(at, next ? next : strchr(at, 0), &part);
        read_codes(search, source, is_named, &part, depth - 1);
        free(part.data);
    }
    free(text.data);
    return *first != NULL;
}

/* The message for each `read_result`. */
static const char *const read_problems[] = {"",
                                            "does not exist",
                                            "is a directory without a readable *.lic file",
                                            "cannot be read: not a regular file",
                                            "cannot be read: larger than 1024 KiB",
                                            "cannot be read: Permission denied",
                                            "cannot be read"};

static void read_license_file(struct license_search *search, const char *path, int is_named) {
    struct text content = {0};
    enum read_result result = read_regular_file(path, MAX_LICENSE_BYTES, 1, &content);
    if (result) add_finding(search, path, is_named, UNREADABLE, read_problems[result]);
    else if (!read_codes(search, path, is_named, &content, MAX_EMAIL_DEPTH))
        add_finding(search, path, is_named, DAMAGED,
                    "is damaged or not a license file: it contains no license code");
    free(content.data);
}

/* Return whether a default directory that cannot be listed is worth reporting. A service account is
   often unable to enter the home directory that it has inherited. */
static int is_unreadable_directory(const char *path) {
    struct text content = {0};
    char parent[PATH_SIZE];
    enum read_result result = read_regular_file(path, 0, 1, &content);
    free(content.data);
    snprintf(parent, sizeof parent, "%.*s", (int)(strlen(path) - strlen("/licenses")), path);
    return result != NO_FILE && result != A_DIRECTORY && path_exists(parent);
}

/* Read the license files in a directory, or else the path itself. */
static void read_license_path(struct license_search *search, const char *path, int is_named) {
    struct text names = {0};
    char file[PATH_SIZE];
    const char *slash = strchr(path, 0)[-1] == *SLASH ? "" : SLASH;
    list_directory(path, &names);
    const char *name = next_file_name(&names, "", LICENSE_FILE);
    if (!name && (is_named || (!names.size && is_unreadable_directory(path))))
        read_license_file(search, path, is_named);
    for (; name; name = next_file_name(&names, name, LICENSE_FILE))
        if (snprintf(file, sizeof file, "%s%s%s", path, slash, name) < PATH_SIZE)
            read_license_file(search, file, is_named);
    name = "";
    for (int i = 0; i < MAX_SKIPPED_FILES && (name = next_file_name(&names, name, OTHER_FILE)); i++)
        if (snprintf(file, sizeof file, "%s%s%s", path, slash, name) < PATH_SIZE)
            add_finding(search, file, 0, SKIPPED, "was skipped: its name does not end in .lic");
    free(names.data);
}

static int lasts_longer(const struct finding *one, const struct finding *other) {
    return one->last_day != other->last_day ? one->last_day > other->last_day
                                            : one->first_day > other->first_day;
}

/* Merge-sort a list, so that the codes that last longest, and then the newest, come first. */
static struct finding *sort_findings(struct finding *left) {
    if (!left || !left->next) return left;
    struct finding *middle = left, *sorted, **last = &sorted;
    for (struct finding *ahead = left->next; ahead && ahead->next; ahead = ahead->next->next)
        middle = middle->next;
    struct finding *right = sort_findings(middle->next);
    middle->next = NULL;
    for (left = sort_findings(left); left && right; last = &(*last)->next) {
        struct finding **from = lasts_longer(right, left) ? &right : &left;
        *last = *from, *from = (*from)->next;
    }
    *last = left ? left : right;
    return sorted;
}

/* Read all local licenses: the `license` setting, $LICRAFT_LICENSE and the default directories. */
static void begin_search(struct license_search *search, struct client *client, const char *version,
                         const char *required) {
    struct text own = {0}, paths = {0};
    *search = (struct license_search){client, version, required, NULL, &search->findings};
    if (!client->proves) return;
    lock();
    if (client->given[LICENSE]) add(&own, client->given[LICENSE]);
    unlock();
    if (own.size && !read_codes(search, "the program's own license", 1, &own, MAX_EMAIL_DEPTH))
        read_license_path(search, own.data, 1);
    add_variable(&paths, "LICRAFT_LICENSE");
    if (read_codes(search, "the text in LICRAFT_LICENSE", 1, &paths, MAX_EMAIL_DEPTH))
        *paths.data = 0;
    for (char *at = paths.data; at && *(at += strspn(at, PATH_SEPARATOR BLANKS "\""));) {
        char *path = at, *end = at + strcspn(at, PATH_SEPARATOR);
        at = *end ? end + 1 : end;
        while (strchr(BLANKS "\"", end[-1])) end--;
        *end = 0;
        read_license_path(search, path, 1);
    }
    for (int is_machine_wide = 0; is_machine_wide < 2; is_machine_wide++) {
        struct text directory = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) read_license_path(search, directory.data, 0);
        free(directory.data);
    }
    search->findings = sort_findings(search->findings), search->last = NULL;
    free(own.data);
    free(paths.data);
}

static void end_search(struct license_search *search) {
    for (struct finding *found; (found = search->findings); free(found)) {
        search->findings = found->next;
        free(found->code);
        free(found->json);
    }
}


/* ---- The record that keeps an expired local license from being revived by the clock ----
   licraft/offline/expiry_record.py specifies it. */

/* Return a recorded time plus the uptime since then, or -1 if there is none. */
static double read_recorded_time(const char *name, const char *suffix) {
    struct trial_record record;
    return read_copies(name, suffix, 0, TRUSTED_OWNER, &record) ? record.used_s : -1;
}

static void record_time(const char *name, const char *suffix, double time_s) {
    struct trial_record record;
    begin_record(&record, 0);
    record.used_s = time_s;
    write_copies(name, suffix, &record);
}

/* Return the time without the clock's forward jumps in this boot, and record it if needed. */
static double find_proven_time(const char *name, double now_s) {
    struct trial_record proven;
    if (read_boot_record(name, &proven) && proven.used_s <= now_s) return proven.used_s;
    proven.start_s = 0, proven.used_s = now_s;
    if (now_s >= CLOCK_IS_SET_S) write_boot_record(name, proven);
    return now_s;
}

/* Return whether a license that ends at `ends_s` looks valid only by a clock that was set back. */
static int is_revived(const char *name, double ends_s, double now_s) {
    double earliest_s = read_recorded_time(name, ".expired");
    if (earliest_s < 0 || now_s >= ends_s) return 0;
    return max_of(earliest_s, now_s - read_clock_shift_s()) >= ends_s || now_s < earliest_s - DAY_S;
}

/* Record that a license was checked. A license works even if that cannot be saved. */
static void record_check(const char *name, double ends_s, double now_s) {
    double earliest_s = read_recorded_time(name, ".expired");
    if (now_s >= ends_s) {
        double reached_s = read_recorded_time(name, ".valid");
        if (reached_s < 0) {
            double past_end_s = now_s - read_clock_shift_s() - ends_s;
            reached_s = past_end_s >= 0 && past_end_s < FAR_AHEAD_S ? ends_s : 0;
        }
        earliest_s = max_of(earliest_s, reached_s);
    } else {
        if (earliest_s > 0 && now_s < ends_s - FAR_AHEAD_S &&
            read_recorded_time(name, ".valid") < 0)
            earliest_s = 0;
        record_time(name, ".valid", find_proven_time(name, now_s));
    }
    if (earliest_s >= 0) record_time(name, ".expired", earliest_s);
}


/* ---- Choosing a node-locked or trial code, as in licraft/client/local/local_codes.py ---- */

/* Verify a code's signature. Returns the index of the key, or -1 after recording the problem. */
static int verify_code(const struct client *client, struct finding *found) {
    char vendor[17];
    if (*found->id) return found->key;
    int key = found->key = find_signer(client, found->code);
    if (key >= 0) return json_string(code_field(found, "id"), found->id, sizeof found->id), key;
    json_string(code_field(found, "vendor"), vendor, sizeof vendor);
    found->cause =
        strlen(vendor) == 16 && strstr(client->fingerprints, vendor) ? DAMAGED : OTHER_VENDOR;
    set_error(&found->problem, 0, "%s",
              found->cause == DAMAGED
                  ? "is damaged: a license code in it was changed"
                  : "is from another vendor, or is damaged: this program's vendor did not sign it");
    return -1;
}

/* Return whether a code has a field that could be a restriction which this client would ignore. */
static int has_unknown_fields(const struct finding *found) {
    static const char *const known[] = {"vendor",  "id",         "feature", "version", "count",
                                        "starts",  "expires",    "pool",    "options", "grace_days",
                                        "machine", "trial_days", "refusal", NULL};
    for (const char *name = json_first_key(found->json); name; name = json_next_key(name))
        if (index_of_word(known, name + 1, (size_t)(skip_string(name) - name - 2)) < 0) return 1;
    return code_field(found, "pool") != NULL;
}

static int is_trial(const struct finding *found) {
    return code_field(found, "trial_days") != NULL;
}

static int is_for_another_machine(const struct finding *found) {
    char licensed[LICRAFT_MACHINE_ID_SIZE];
    struct machine here;
    const char *machine = code_field(found, "machine");
    json_string(machine, licensed, sizeof licensed);
    return machine && !is_licensed_machine(licensed, find_machine(&here));
}

/* Mark the feature's codes that the vendor has signed for this machine. The signatures of other
   machines' codes matter only for an error message. */
static void select_own_codes(struct license_search *search, const char *feature) {
    for (struct finding *found = search->findings; found; found = found->next) {
        licraft_error *why = &found->problem;
        found->is_own = 0;
        if (!is_code_for(found, feature)) continue;
        if (is_for_another_machine(found))
            found->cause = set_error(why, OTHER_MACHINE, "is for another machine");
        else if (has_unknown_fields(found))
            found->cause = set_error(why, UNSUPPORTED, "needs a newer version of the program");
        else found->is_own = verify_code(search->client, found) >= 0;
    }
}

/* Return whether `day` is within a code's dates, without any tolerance. */
static int is_in_force(const struct finding *found, double day) {
    return found->first_day <= day && day <= found->last_day;
}

/* Return whether the option `replaces` of a code lists the ID of `old`. */
static int lists_as_replaced(const struct finding *found, const struct finding *old) {
    char ids[OPTION_SIZE], id[ID_SIZE];
    json_string(json_member(code_field(found, "options"), "replaces"), ids, sizeof ids);
    if (!*ids || !json_string(code_field(old, "id"), id, sizeof id)) return 0;
    for (const char *at = ids; *(at += strspn(at, " ")); at += strcspn(at, " "))
        if (strcspn(at, " ") == strlen(id) && !strncmp(at, id, strlen(id))) return 1;
    return 0;
}

/* Record that `newest` replaces the codes that `link` lists, and those that they list. A trial
   replaces only trials, so that its end cannot take a purchase with it. */
static void replace_listed(struct license_search *search, const char *feature,
                           const struct finding *newest, const struct finding *link) {
    for (struct finding *old = search->findings; old; old = old->next)
        if (!old->replacement && lists_as_replaced(link, old) && is_code_for(old, feature) &&
            (is_trial(old) || !is_trial(newest)) && verify_code(search->client, old) >= 0 &&
            strcmp(old->id, newest->id))
            old->replacement = newest, replace_listed(search, feature, newest, old);
}

/* Mark the codes that are replaced on `day`. Of two that replace each other, the first stays. */
static void find_replaced(struct license_search *search, const char *feature, double day) {
    struct finding *found;
    for (found = search->findings; found; found = found->next) found->replacement = NULL;
    for (found = search->findings; found; found = found->next)
        if (found->is_own && !found->replacement && is_in_force(found, day))
            replace_listed(search, feature, found, found);
}

/* Return whether a code is a cancellation for this machine, or one of those makes it void. */
static int is_canceled_code(const struct license_search *search, const struct finding *found) {
    const double cancellation_expires = 10957; /* 2000-01-01 */
    char id[ID_SIZE], day[16], vendor[4 * 128 + 1], own_vendor[sizeof vendor];
    json_string(code_field(found, "vendor"), own_vendor, sizeof own_vendor);
    for (const struct finding *each = search->findings; each; each = each->next) {
        if (!each->is_own || each->last_day != cancellation_expires) continue;
        const char *options = code_field(each, "options");
        if (!json_string(json_member(options, "cancels"), id, sizeof id)) continue;
        int has_day = json_string(json_member(options, "last_day"), day, sizeof day) != 0;
        int outlasts = !has_day || (double)parse_date(day) < found->last_day;
        json_string(code_field(each, "vendor"), vendor, sizeof vendor);
        int is_named = !strcmp(vendor, own_vendor) && !strcmp(id, found->id);
        if (each == found || (is_named && outlasts)) return 1;
    }
    return 0;
}

/* Check whether a code permits the request on `day`. Returns a cause and sets `why`. */
static enum cause check_local_terms(const struct license_search *search,
                                    const struct finding *found, long count, double day,
                                    licraft_error *why) {
    char text[OPTION_SIZE];
    double most = json_number(code_field(found, "count"), FOREVER_S);
    if (found->replacement)
        return set_error(why, REPLACED, "is replaced by %s", found->replacement->id);
    if (is_canceled_code(search, found))
        return set_error(why, CANCELED_CODE, "was canceled by the vendor");
    if (code_day(found, "expires", text, day) < day - TOLERANCE_DAYS)
        return code_field(found, "refusal")
                   ? set_error(why, CANCELED_CODE, "was canceled by the vendor")
                   : set_error(why, EXPIRED, "expired on %s", text);
    if (code_day(found, "starts", text, day) > day + TOLERANCE_DAYS)
        return set_error(why, NOT_STARTED, "is not valid yet: it starts on %s", text);
    json_string(code_field(found, "version"), text, FEATURE_SIZE);
    if (!version_covers(text, search->version))
        return set_error(why, OTHER_TERMS, "is for version %s, not %s", text, search->version);
    if (!has_options(code_field(found, "options"), search->required, text))
        return set_error(why, OTHER_TERMS, "does not have %s", text);
    if ((double)count > most)
        return set_error(why, OTHER_TERMS, "allows a count of at most %.0f, not %ld", most, count);
    return NO_CAUSE;
}

/* Update a code's expiry record, and refuse the code if the clock was set back since then. */
static void check_clock(const struct client *client, struct finding *found, double now_s) {
    char expires[16], subject[ID_SIZE + 16], name[2 * TRIAL_NAME_BYTES + 1], today[32];
    double ends_s = DAY_S * (found->last_day + 1 + TOLERANCE_DAYS);
    if (!json_string(code_field(found, "expires"), expires, sizeof expires)) return;
    snprintf(subject, sizeof subject, "%s %s", expires, found->id);
    format_trial_name(client, found->key, subject, name);
    record_check(name, ends_s, now_s);
    if (!is_revived(name, ends_s, now_s)) return;
    found->is_own = 0; /* an expired code replaces nothing */
    found->cause = set_error(&found->problem, CLOCK_SET_BACK,
                             "expired on %s, and then the clock was set back to %s: if that "
                             "date is right, ask for a new code",
                             expires, format_date(now_s, today));
}

/* Extend the last day of a seat by the node-locked codes that start later and leave no gap. */
static void follow_renewals(struct license_search *search, struct seat *seat, double today) {
    char date[16];
    while (*seat->last_day) {
        double day = (double)parse_date(seat->last_day) + 1;
        struct finding *next = search->findings;
        find_replaced(search, seat->feature, day);
        for (; next; next = next->next)
            if (next->is_own && !is_trial(next) && next->first_day > today &&
                is_in_force(next, day) && !check_local_terms(search, next, seat->count, day, NULL))
                break;
        if (!next) return;
        json_string(code_field(next, "expires"), date, sizeof date);
        show_last_day(seat, date);
    }
}

/* Return a seat under a code for at most `left_s` from `now_s`, or NULL if out of memory. */
static struct seat *make_local_seat(struct client *client, const struct finding *found,
                                    const struct feature_count *want, double now_s, double left_s) {
    struct seat *seat = calloc(1, sizeof *seat);
    if (seat) read_license(seat, found->json), read_license_limits(seat, found->json);
    if (!seat || !seat->options) return free_seats(seat), NULL;
    seat->client = client, seat->count = want->count;
    seat->model = is_trial(found) ? TRIAL : NODE_LOCKED;
    snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
    strcpy(seat->id, found->id), strcpy(seat->trial_name, found->trial.name);
    copy_code_signature(found->code, seat->code_signature);
    seat->grace_ends_s = DAY_S * (found->last_day + TOLERANCE_DAYS + seat->grace_days + 1);
    left_s = min_of(left_s, seat->grace_ends_s - now_s);
    if (left_s < FOREVER_S) format_iso_time(now_s + left_s, seat->until);
    seat->ends_at = clock_s() + left_s;
    return seat;
}

/* Find out how much of a trial is left, without starting it. */
static void read_trial(const struct client *client, struct finding *found, double now_s) {
    struct trial trial;
    format_trial_name(client, found->key, found->id, found->trial.name);
    found->trial.days = json_number(code_field(found, "trial_days"), 0);
    double length_s = found->trial.days * DAY_S;
    found->trial.left_s = length_s - peek_trial(found->trial.name, now_s, length_s, &trial).used_s;
    found->trial.is_started = !trial.is_new;
    found->trial.begins_s = found->trial.is_started ? now_s : -1;
    found->trial.is_tried = 0;
}

/* Start or continue a trial. Returns a cause, which is explained in `found->problem`. */
static enum cause use_trial(struct finding *found, double now_s) {
    licraft_error *why = &found->problem;
    double days = found->trial.days;
    struct trial_record record;
    char today[32], last_day[32];
    if (!advance_trial(found->trial.name, now_s, days * DAY_S, &record)) {
        struct text path = {0};
        add_trial_path(&path, found->trial.name, 0);
        set_error(why, 0, "is a trial that cannot start: cannot write %s",
                  path.data ? path.data : "its record");
        return free(path.data), TRIAL_NOT_SAVED;
    }
    int has_ended = record.used_s >= days * DAY_S;
    format_date(now_s, today), format_date(record.start_s + days * DAY_S, last_day);
    if (has_ended && strcmp(last_day, today) <= 0)
        return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that ended on %s", days, last_day);
    if (has_ended) return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that has ended", days);
    if (is_clock_set_back(&record, now_s))
        return set_error(
            why, CLOCK_SET_BACK,
            "is a trial, and the clock was set back to %s: correct the date to continue", today);
    return NO_CAUSE;
}

static int is_usable_trial(const struct finding *found) {
    return found->is_own && !found->cause && is_trial(found);
}

/* A running trial goes first, so that an extension keeps its days. */
static int is_earlier_trial(const struct finding *one, const struct finding *other) {
    if (one->trial.is_started != other->trial.is_started) return one->trial.is_started;
    if (one->last_day != other->last_day) return one->last_day < other->last_day;
    return one->trial.days > other->trial.days;
}

/* Return each usable trial once, in the order of their use, and then NULL. */
static struct finding *next_trial(struct license_search *search) {
    struct finding *next = NULL;
    for (struct finding *found = search->findings; found; found = found->next)
        if (is_usable_trial(found) && !found->trial.is_tried &&
            (!next || is_earlier_trial(found, next)))
            next = found;
    if (next) next->trial.is_tried = 1;
    return next;
}

/* Return when `found` and the trials after it end, if each starts only when it is needed. */
static double find_end_of_trials(struct license_search *search, const struct finding *found,
                                 double now_s) {
    double end_s = 0;
    for (; found; found = next_trial(search)) {
        for (struct finding *same = search->findings; same; same = same->next)
            if (same->trial.begins_s < 0 && !strcmp(same->trial.name, found->trial.name))
                same->trial.begins_s = max_of(now_s, end_s); /* codes may share a record */
        double expires_s = (found->last_day + 1) * DAY_S - 1;
        end_s = max_of(end_s, min_of(found->trial.begins_s + found->trial.left_s, expires_s));
    }
    return end_s;
}

static struct seat *use_trials(struct license_search *search, const struct feature_count *want,
                               double now_s) {
    struct finding *found;
    char date[32];
    for (found = search->findings; found; found = found->next)
        if (is_usable_trial(found)) read_trial(search->client, found, now_s);
    while ((found = next_trial(search))) {
        if ((found->cause = use_trial(found, now_s))) continue;
        double end_s = find_end_of_trials(search, found, now_s);
        double left_s = max_of(found->trial.left_s, end_s - now_s);
        struct seat *seat = make_local_seat(search->client, found, want, now_s, left_s);
        if (seat) show_last_day(seat, format_date(end_s, date));
        return seat;
    }
    return NULL;
}

/* Return a seat under the node-locked code that lasts longest, or else the first usable trial, or
   NULL. This starts no trial that it does not use. */
static struct seat *find_local(struct license_search *search, const struct feature_count *want,
                               int allows_trials) {
    double now_s = max_of(0, (double)time(NULL)), today = (double)(long)(now_s / DAY_S);
    struct seat *seat = NULL;
    select_own_codes(search, want->feature);
    for (struct finding *found = search->findings; found; found = found->next)
        if (found->is_own) check_clock(search->client, found, now_s);
    find_replaced(search, want->feature, today);
    for (struct finding *found = search->findings; found; found = found->next) {
        if (!found->is_own) continue;
        found->cause = check_local_terms(search, found, want->count, today, &found->problem);
        if (!seat && !found->cause && !is_trial(found))
            seat = make_local_seat(search->client, found, want, now_s, FOREVER_S);
    }
    if (!seat && allows_trials) seat = use_trials(search, want, now_s);
    if (seat) follow_renewals(search, seat, today);
    return seat;
}


/* ---- Why no local license fits a request, as in licraft/client/local/local_errors.py ---- */

#define MAX_MESSAGE_BYTES 499 /* what `licraft_error` can hold */
#define NO_RANK (2 * CAUSES)

/* Decide which findings explain that the features of a request have no local license. Returns
   whether any of them is relevant. */
static int classify_findings(struct license_search *search, const struct acquire_request *acquire) {
    int has_relevant = 0;
    for (struct finding *found = search->findings; found; found = found->next) {
        char feature[FEATURE_SIZE];
        int is_wanted = 0;
        for (int i = 0; i < acquire->features + acquire->alternatives; i++)
            is_wanted |= is_code_for(found, acquire->wants[i].feature);
        if (found->code) found->is_relevant = is_wanted;
        if (is_wanted) verify_code(search->client, found);
        if (found->code && !is_wanted) {
            json_string(code_field(found, "feature"), feature, sizeof feature);
            if (!is_local_code(found->json))
                found->cause = set_error(
                    &found->problem, POOL_LICENSE,
                    "is a pool's license: install it on a license server, and set LICRAFT_SERVERS");
            else if (verify_code(search->client, found) >= 0)
                found->cause =
                    set_error(&found->problem, OTHER_FEATURE, "is for the feature %s", feature);
            else if (found->cause == DAMAGED) found->is_relevant = found->is_named;
            else if (!found->is_named) found->cause = NO_CAUSE; /* vendors share the directories */
        }
        has_relevant |= found->cause && found->is_relevant;
    }
    return has_relevant;
}

/* Append a problem to `list`, unless it is a repeat, or the list would exceed `room`. The first
   problem is always added. */
static void add_problem(struct text *list, const struct finding *found, size_t room) {
    char line[SOURCE_SIZE + sizeof found->problem.text];
    snprintf(line, sizeof line, "%s %s", found->source, found->problem.text);
    if (list->data && (strstr(list->data, line) || list->size + 2 + strlen(line) > room)) return;
    add(list, list->size ? "; " : ""), add(list, line);
}

static void add_how_to_connect(struct text *text) {
    char path[SOURCE_SIZE];
    add(text, "put your administrator's connection file (.licraft) in ");
    for (int is_machine_wide = 0; is_machine_wide < 2; is_machine_wide++) {
        struct text directory = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) add(text, shorten_path(directory.data, path));
        if (directory.data && !is_machine_wide) add(text, " or ");
        free(directory.data);
    }
    add(text, ", or set LICRAFT_SERVERS");
}

static void add_where_to_put_a_license(struct text *list) {
    add(list, "no license file was found. For a license server, ");
    add_how_to_connect(list);
    add(list, ". For a license of your own, put it there, or set LICRAFT_LICENSE");
}

/* Append how to use a license server, if that fits into `room`. */
static void suggest_server(struct text *list, size_t room) {
    struct text advice = {0};
    add(&advice, "; for a license server, "), add_how_to_connect(&advice);
    if (advice.data && list->size + advice.size <= room) add(list, advice.data);
    free(advice.data);
}

/* Append `part`, shortened to at most `room` bytes. */
static void add_shortened(struct text *text, const char *part, size_t room) {
    size_t length = strlen(part) <= room ? strlen(part) : room - 3;
    while (length && (part[length] & 0xc0) == 0x80) length--;
    add_bytes(text, part, length), add(text, part[length] ? "..." : "");
}

/* Return the position of a problem in a message, or NO_RANK: the relevant ones first, each by its
   cause. Any file that cannot be read may be the one for this machine. */
static int rank_problem(const struct finding *found, int lists_all) {
    if (!found->cause || !(lists_all || found->is_relevant)) return NO_RANK;
    return (int)found->cause + CAUSES * (!found->is_relevant || found->cause == OTHER_MACHINE);
}

/* List as many problems as fit into `room`. Each cause is named once before any is repeated. */
static void list_problems(const struct license_search *search, int lists_all, size_t room,
                          struct text *list) {
    int is_named[CAUSES] = {0};
    for (int repeats = 0; repeats < 2; repeats++)
        for (int rank = 0; rank < NO_RANK; rank++)
            for (const struct finding *found = search->findings; found; found = found->next)
                if (rank_problem(found, lists_all) == rank && (repeats || !is_named[found->cause]))
                    add_problem(list, found, room), is_named[found->cause] = 1;
}

/* Write an error text of at most `room` bytes: `start`, `link`, all problems or the relevant ones,
   and what to send the vendor. That last part is never cut off. */
static void describe_problems(const struct license_search *search, int lists_all, const char *start,
                              const char *link, size_t room, licraft_error *error) {
    struct text list = {0}, message = {0};
    const struct finding *found, *named = NULL;
    char advice[220], machine[LICRAFT_MACHINE_ID_SIZE];
    int best = NO_RANK;
    for (found = search->findings; found; found = found->next)
        if (*found->id && rank_problem(found, lists_all) < best)
            named = found, best = rank_problem(found, lists_all);
    snprintf(advice, sizeof advice, ". Send the vendor this machine ID: %s%s%.64s%s",
             find_machine_id(machine), named ? " (license ID: " : "", named ? named->id : "",
             named ? ")" : "");
    room -= strlen(advice) + strlen(link);
    list_problems(search, lists_all, room > strlen(start) ? room - strlen(start) : 0, &list);
    if (!list.size) add_where_to_put_a_license(&list);
    if (lists_all && best == TRIAL_ENDED && !*search->client->file_problems)
        suggest_server(&list, room > strlen(start) ? room - strlen(start) : 0);
    add_shortened(&message, start,
                  (size_t)max_of((double)(room / 3), (double)room - (double)list.size));
    room -= message.size;
    add(&message, link), add_shortened(&message, list.data ? list.data : "", room);
    add(&message, advice);
    if (message.data) set_error(error, error->code, "%s", message.data);
    free(list.data);
    free(message.data);
}

/* Add the local causes to the error of a request, in at most `room` bytes. Without a pool, they
   replace the error, unless it `is_about_offline_seats`. */
static void explain_failure(struct license_search *search, struct acquire_request *acquire,
                            int is_about_offline_seats, size_t room) {
    licraft_error *why = &acquire->why, start = *why;
    int has_relevant = classify_findings(search, acquire);
    int has_pool = search->client->unreachable.code != LICRAFT_INVALID;
    if (!search->client->proves || ((has_pool || is_about_offline_seats) && !has_relevant)) return;
    if (!has_pool) why->code = LICRAFT_NOT_LICENSED;
    if (has_pool || is_about_offline_seats) {
        describe_problems(search, 0, start.text, "; on this machine, ", room, why);
        return;
    }
    struct text names = {0};
    for (int i = 0; i < acquire->features + acquire->alternatives; i++)
        add(&names, i ? ", " : "no license for "), add(&names, acquire->wants[i].feature);
    const char *files = search->client->file_problems;
    if (*files) add(&names, ": "), add(&names, files);
    if (*files && !has_relevant) set_error(why, why->code, "%s", names.data ? names.data : files);
    else
        describe_problems(search, 1, names.data ? names.data : "", *files ? "; " : ": ", room, why);
    free(names.data);
}


/* ---- Seats under a node-locked or trial license, as in licraft/client/local/local_licenses.py ---- */

#ifndef REFRESH_S
#define REFRESH_S 600.0 /* interval for saving a trial's record, and looking for new licenses */
#endif
#define SAME_END_S 60.0 /* how much two measurements of the same end may differ */

/* Extend a local seat toward the end of its license, and schedule its next refresh. A new license
   may arrive in the last minute. */
static void extend_local_seat(struct seat *seat) {
    seat->sent_at = clock_s(), seat->last_s = OFFLINE_WARNING_S;
    double left_s = seat->ends_at - seat->sent_at;
    double soon_s = left_s > seat->last_s ? left_s - seat->last_s : left_s / 4;
    seat->ttl = clamp(0, left_s, MAX_TTL_S);
    seat->due_at = seat->sent_at + min_of(max_of(1, soon_s), REFRESH_S);
}

/* Return whether `use_local` would use a trial. This starts none. */
static int needs_trial(struct license_search *search, const struct acquire_request *acquire) {
    for (int i = 0; i < acquire->features + acquire->alternatives; i++) {
        struct seat *bought = find_local(search, &acquire->wants[i], 0);
        int is_bought = bought != NULL;
        free_seats(bought);
        if (is_bought && acquire->alternatives) return 0;
        for (struct finding *found = search->findings; found && !is_bought; found = found->next) {
            if (!is_usable_trial(found)) continue;
            read_trial(search->client, found, max_of(0, (double)time(NULL)));
            if (found->trial.left_s > 0) return 1;
        }
    }
    return 0;
}

/* Find local licenses for a request, and remove their features from it. If none remain, the claim
   is granted; otherwise it gets these seats together with the others. Returns a result code and
   sets `acquire->why`. */
static int use_local(struct license_search *search, struct acquire_request *acquire,
                     int allows_trials) {
    struct seat *seats = NULL, **last = &seats;
    struct text others = {0};
    int missing = 0, is_first_local = 0;
    for (int i = 0; i < acquire->features + acquire->alternatives; i++) {
        if (!(*last = find_local(search, &acquire->wants[i], allows_trials))) {
            acquire->wants[missing++] = acquire->wants[i];
            continue;
        }
        extend_local_seat(*last);
        last = &(*last)->sibling, is_first_local |= !i;
        if (acquire->alternatives) missing = acquire->features = acquire->alternatives = 0;
    }
    if (seats) acquire->features = missing;
    lock();
    struct claim *claim = live_claim(acquire->claim);
    const char *license = search->client->given[LICENSE];
    int code = LICRAFT_OK;
    if (license && *license && !search->client->proves) {
        code = set_error(&acquire->why, LICRAFT_INVALID,
                         "license: needs `vendor_key`, to verify the vendor's signature");
    } else if (!claim) {
        free_seats(seats);
    } else if (seats && missing) {
        claim->local_seats = seats, claim->is_first_local = is_first_local;
        /* The claim waits only in the queues of the remaining features. */
        snprintf(claim->feature, sizeof claim->feature, "%s", acquire->wants->feature);
        add_others(&others, acquire);
        free(claim->other_features);
        claim->other_features = others.data;
    } else if (seats) {
        add_seats(claim, seats);
    }
    unlock();
    return code;
}

/* Save a seat's trial record, and move the seat to a newer license that lasts as long, if
   there is one. The caller holds the lock, which is released temporarily. */
static void refresh_local_seat(struct seat *seat) {
    struct client *client = seat->client;
    struct claim *claim = seat->claim;
    char *version = claim->version ? copy_string(claim->version) : NULL;
    char *required = claim->required ? copy_string(claim->required) : NULL;
    int is_searching = !version == !claim->version && !required == !claim->required;
    struct feature_count want = {seat->feature, seat->count};
    struct seat *found = NULL;
    extend_local_seat(seat);
    seat->busy = 1;
    unlock();
    double now_s = max_of(0, (double)time(NULL));
    struct trial_record record;
    if (seat->model == TRIAL) advance_trial(seat->trial_name, now_s, FOREVER_S, &record);
    if (is_searching) {
        struct license_search search;
        begin_search(&search, client, version, required);
        found = find_local(&search, &want, seat->model == TRIAL);
        end_search(&search);
    }
    free(version);
    free(required);
    lock();
    if (seat->grace_ends_s <= now_s) seat->ends_at = min_of(seat->ends_at, clock_s());
    if (seat->claim && check_held(seat)) {
        if (found && (!*found->until || found->ends_at >= seat->ends_at - SAME_END_S) &&
            (strcmp(found->code_signature, seat->code_signature) ||
             strcmp(found->last_day, seat->last_day)))
            extend_local_seat(found), add_seats(seat->claim, found), found = NULL;
        else extend_local_seat(seat);
    }
    free_seats(found);
    seat->busy = 0;
    free_if_unused(seat);
}

static struct seat *find_due_local_seat(struct client *client, double now) {
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        for (struct seat *seat = claim->seats; seat; seat = seat->sibling)
            if (seat->model != OFFLINE && !seat->busy && seat->due_at <= now && check_held(seat))
                return seat;
    return NULL;
}

/* Refresh the local seats that are due. The caller holds the lock. */
static void refresh_local_seats(struct client *client) {
    double now = clock_s();
    for (struct seat *seat; !client->closing && (seat = find_due_local_seat(client, now));)
        refresh_local_seat(seat);
}


/* ---- Jobs: one background thread for each asynchronous request ---- */

#define MAX_REACQUIRES 10 /* how many jobs may start reacquiring seats within one second */
#define SERVICE_RETRY_S 5.0

struct job {
    struct job *next;
    struct client *client;
    struct thread thread;
    struct acquire_request acquire;
    const char *lapse; /* why the seat is being reacquired; NULL for an initial request */
    int was_activated; /* the seat that is being reacquired came from an activation */
    /* `acquire` points into the remaining members. */
    char *names, *alternatives, *version, *required;
    char token[TOKEN_SIZE];
};

static void free_job(struct job *job) {
    if (!job) return;
    free(job->names);
    free(job->alternatives);
    free(job->version);
    free(job->required);
    free(job);
}

/* Create a job for a claim. Returns NULL if out of memory. */
static struct job *new_job(struct claim *claim, const char *names, double wait_s) {
    struct job *job = calloc(1, sizeof *job);
    if (!job) return NULL;
    job->client = claim->client;
    job->names = copy_string(names);
    job->acquire.version = job->version = claim->version ? copy_string(claim->version) : NULL;
    job->acquire.required = job->required = claim->required ? copy_string(claim->required) : NULL;
    job->acquire.claim = claim->handle, job->acquire.booking = claim->client->booking;
    job->acquire.began = clock_s(), job->acquire.wait_s = wait_s;
    if (!job->names || (claim->version && !job->version) || (claim->required && !job->required))
        return free_job(job), NULL;
    return job;
}

/* Get seats from local licenses, or else from offline seats or a pool, or else from a renewed
   activation. `offline` is NULL to use neither offline seats nor activations. Returns a result code
   and sets `acquire->why`. */
static int try_sources(struct license_search *search, struct acquire_request *acquire,
                       int allows_trials, struct offline_search *offline) {
    int code = use_local(search, acquire, allows_trials);
    if (code || !acquire->features) return code;
    if (offline) offline->is_last_resort = 0;
    if (offline && use_offline(search->client, acquire, offline)) return LICRAFT_OK;
    code = check_out_anywhere(search->client, acquire);
    if (!code || !offline || !offline->has_activation) return code;
    offline->is_last_resort = 1;
    return use_offline(search->client, acquire, offline) ? LICRAFT_OK : code;
}

static void drop_local_seats(uintptr_t handle) {
    lock();
    struct claim *claim = live_claim(handle);
    if (claim) free_seats(claim->local_seats), claim->local_seats = NULL;
    unlock();
}

/* Like `try_sources`, but use a trial only if nothing else grants the seats at once. */
static int use_best_source(struct license_search *search, struct acquire_request *acquire,
                           struct offline_search *offline) {
    if (needs_trial(search, acquire)) {
        struct acquire_request attempt = *acquire;
        attempt.wait_s = attempt.place_at = 0, attempt.can_use_trial = 1;
        if (!try_sources(search, &attempt, 0, offline)) return LICRAFT_OK;
        drop_local_seats(attempt.claim);
    }
    return try_sources(search, acquire, 1, offline);
}

/* Like `use_best_source`, for an activation's expired seat. An unreachable service is retried
   during the grace period, and for a minute after the machine has slept. */
static int reacquire_activation(struct license_search *search, struct acquire_request *acquire,
                                struct offline_search *offline) {
    struct session session = {.client = search->client, .claim = acquire->claim};
    double grace_ends_at = acquire->began + acquire->wait_s;
    for (;; memset(offline, 0, sizeof *offline)) {
        struct acquire_request attempt = *acquire;
        double tried_at = attempt.began = clock_s();
        attempt.wait_s = attempt.renewed_at = 0; /* no pool may delay the next try */
        offline->is_reconnecting = awaits_network(search->client, acquire);
        int code = use_best_source(search, &attempt, offline);
        acquire->why = attempt.why;
        if (!code || is_canceled(&session)) return code;
        if (!offline->is_service_down)
            return clock_s() < grace_ends_at ? check_out_anywhere(search->client, acquire) : code;
        double ends_at = awaits_network(search->client, acquire) ? FOREVER_S : grace_ends_at;
        if (clock_s() >= ends_at) return code;
        sleep_while_live(search->client, acquire->claim,
                         min_of(ends_at, tried_at + SERVICE_RETRY_S) - clock_s());
    }
}

static void run_job(void *it) {
    struct job *job = it;
    struct client *client = job->client;
    struct acquire_request *acquire = &job->acquire;
    struct license_search search;
    struct offline_search offline = {0};
    char reason[1000], *failures = offline.failures;
    begin_search(&search, client, acquire->version, acquire->required);
    int uses_offline = !job->lapse && (!acquire->booking || client->booking_is_inferred);
    int code = job->was_activated
                   ? reacquire_activation(&search, acquire, &offline)
                   : use_best_source(&search, acquire, uses_offline ? &offline : NULL);
    if (code) {
        licraft_error why = acquire->why;
        if (offline.has_activation && client->unreachable.code)
            set_error(&acquire->why, LICRAFT_NOT_LICENSED, "%s", failures);
        else if (offline.has_activation)
            set_error(&acquire->why, code, "%.250s; %s", why.text, failures);
        else if (code != LICRAFT_UNAVAILABLE && !client->unreachable.code) *failures = 0;
        else if (*failures) set_error(&acquire->why, code, "%s; %s", failures, why.text);
        /* The message about a lost seat starts with its feature and the lapse. */
        double used = job->lapse ? 65.0 + (double)(strlen(job->names) + strlen(job->lapse)) : 0;
        explain_failure(&search, acquire, *failures, MAX_MESSAGE_BYTES - (size_t)min_of(used, 250));
    }
    end_search(&search);
    lock();
    struct claim *claim = live_claim(acquire->claim);
    if (claim) claim->asking = 0;
    if (claim && code && job->lapse) {
        snprintf(reason, sizeof reason, "%s, and the seat could not be reacquired: %s", job->lapse,
                 acquire->why.text);
        struct seat *seat = find_seat(claim, job->names);
        queue_checkin(seat);
        lose_seat(seat, offline.has_activation ? acquire->why.text : reason);
    } else if (claim && code) {
        claim->why = acquire->why;
        end_claim(claim);
    }
    unlock();
    if (offline.has_seats) maintain_offline_seats(client, acquire, &offline);
    lock();
    job->thread.runs = 0;
    unlock_and_release(client);
}

/* Free finished jobs. The caller holds the lock, here and in the functions below. */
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

/* Start a job's thread, or fail its claim if that is not possible. */
static void start_job(struct claim *claim, struct job *job) {
    struct client *client = claim->client;
    if (job && start_thread(&job->thread, run_job, job, 0)) {
        job->next = client->jobs, client->jobs = job;
        client->references++;
        claim->asking = 1;
        return;
    }
    set_error(&claim->why, LICRAFT_FAILED,
              job ? "cannot start a thread" : "no memory for a request");
    free_job(job);
    end_claim(claim);
}

/* Start a job to replace an expired seat, unless the rate limit is reached. */
static void reacquire_seat(struct seat *seat) {
    struct client *client = seat->client;
    int others = 0;
    for (struct job *job = client->jobs; job; job = job->next)
        others += job->lapse && job->thread.runs && clock_s() < job->acquire.began + 1;
    if (others >= MAX_REACQUIRES) return;
    struct job *job = new_job(seat->claim, seat->feature, seat->claim->plain ? 0 : client->grace_s);
    if (job) {
        if (seat->claim->plain) job->acquire.booking = NULL;
        job->was_activated = seat->is_activation;
        /* A local license or a ticket that was withdrawn does not return with the network. */
        if (seat->home || (seat->model == OFFLINE && seat->ttl > 0))
            job->acquire.renewed_at = seat->sent_at;
        job->lapse = seat->lapse, job->acquire.features = 1;
        job->acquire.wants->feature = job->names, job->acquire.wants->count = seat->count;
        /* With the old token, a policy that would deny a new checkout allows the replacement. */
        if (seat->home) job->acquire.instead_of = strcpy(job->token, seat->token);
        if (seat->home) job->acquire.route = seat->home->route;
    }
    start_job(seat->claim, job);
}

/* Parse a feature list such as `cad,sim=2`. Returns a result code and sets `error`. */
static int parse_features(struct job *job, long count, licraft_error *error) {
    struct acquire_request *acquire = &job->acquire;
    for (char *at = job->names; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, "=, \t\r\n");
        double number = (double)count;
        at = end + strspn(end, " ");
        if (*at == '=') {
            at += 1 + strspn(at + 1, " ");
            size_t digits = strspn(at, "0123456789");
            number = digits && strchr(", \t\r\n", at[digits]) ? json_number(at, 0) : 0;
            at += digits;
        } else if (at == end && *at) {
            at++;
        }
        *end = 0;
        if (end == name)
            return set_error(error, LICRAFT_INVALID, "missing feature name before `=`");
        if (number < 1 || number > 1000000)
            return set_error(error, LICRAFT_INVALID, "%.128s: expected a count of 1 to 1000000",
                             name);
        if (acquire->features == MAX_FEATURES)
            return set_error(error, LICRAFT_INVALID, "more than %d features were requested",
                             MAX_FEATURES);
        for (int i = 0; i < acquire->features; i++)
            if (!strcmp(name, acquire->wants[i].feature))
                return set_error(error, LICRAFT_INVALID, "%.128s is listed twice", name);
        acquire->wants[acquire->features].feature = name;
        acquire->wants[acquire->features++].count = (long)number;
    }
    return acquire->features ? LICRAFT_OK
                             : set_error(error, LICRAFT_INVALID, "no feature was specified");
}

/* Parse a list such as `lite,basic`, after `parse_features`. Returns a result code and sets
   `error`. */
static int parse_alternatives(struct job *job, const char *list, licraft_error *error) {
    struct acquire_request *acquire = &job->acquire;
    if (!list) return LICRAFT_OK;
    if (!(job->alternatives = copy_string(list)))
        return set_error(error, LICRAFT_FAILED, "no memory for a request");
    for (char *at = job->alternatives; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, ",");
        at = *end ? end + 1 : end;
        while (strchr(" \t\r\n", end[-1])) end--;
        *end = 0;
        if (acquire->features > 1)
            return set_error(error, LICRAFT_INVALID,
                             "a request for several features cannot have alternatives");
        if (strchr(name, '='))
            return set_error(error, LICRAFT_INVALID,
                             "%.128s: an alternative cannot have its own count", name);
        int is_repeated = 0;
        for (int i = 0; i <= acquire->alternatives; i++)
            is_repeated |= !strcmp(name, acquire->wants[i].feature);
        if (is_repeated) continue;
        if (acquire->alternatives == MAX_ALTERNATIVES)
            return set_error(error, LICRAFT_INVALID, "more than %d alternatives were requested",
                             MAX_ALTERNATIVES);
        acquire->wants[++acquire->alternatives] =
            (struct feature_count){name, acquire->wants->count};
    }
    return LICRAFT_OK;
}


/* ---- Events and reports. Callers hold the lock. ----
   Events do not depend on a thread running on time: any thread that inspects a claim updates it. */

#define IDLE_WARNING_S 60.0

static double seat_time_left(const struct seat *seat) {
    return seat->state == HELD ? max_of(0, seat->sent_at + seat->ttl - clock_s()) : 0;
}

/* Return the seconds until the pool reclaims an idle seat, or -1 if it will not. */
static double idle_left(const struct seat *seat) {
    double since = seat->claim->idle_since;
    return since > 0 && seat->idle_after > 0 ? max_of(0, since + seat->idle_after - clock_s()) : -1;
}

static int is_idle_soon(const struct seat *seat) {
    double left = idle_left(seat);
    return left >= 0 && left <= max_of(IDLE_WARNING_S, 2 * seat->heartbeat);
}

/* Return whether a seat is about to expire, and put the warning in `why`. A heartbeat may be
   slightly late without causing a warning; failing over to another server takes less time than that
   margin. */
static int needs_warning(const struct seat *seat, licraft_error *why) {
    double left = seat_time_left(seat), spare = seat->ttl - seat->heartbeat;
    if (seat->state == LAPSED)
        set_error(why, 0, "reacquiring the seat of %s: %s", seat->feature, seat->lapse);
    else if (!seat->home && left <= seat->last_s)
        set_error(why, 0, "the %s seat of %s expires on %s", model_names[seat->model],
                  seat->feature, seat->until);
    else if (seat->home && left <= (seat->failures ? spare - min_of(1, spare / 4) : spare / 2))
        set_error(why, 0, "no license server has renewed the seat of %s: it expires in %.0f s",
                  seat->feature, left);
    else if (is_idle_soon(seat))
        set_error(why, 0, "the seat of %s is idle: it will be reclaimed in %.0f s", seat->feature,
                  idle_left(seat));
    else return 0;
    return 1;
}

/* Update a claim's state and events. Returns the seconds until the next update is needed. */
static double update_claim(struct claim *claim) {
    double pause = CLOCK_POLL_S;
    int warned = 0;
    check_all_held(claim);
    if (claim->why.code) return pause;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        warned |= !claim->plain && needs_warning(seat, NULL);
        if (seat->state == HELD)
            pause = min_of(pause, min_of(seat_time_left(seat), seat->ttl / 20));
    }
    if (warned != (claim->latest == LICRAFT_WARNING))
        queue_event(claim, warned ? LICRAFT_WARNING : LICRAFT_RESUMED);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->state == LAPSED && !claim->asking && !claim->client->closing)
            reacquire_seat(seat);
    return max_of(0.005, pause);
}

static double update_claims(struct client *client) {
    double pause = CLOCK_POLL_S;
    if (!client->closing) reap_jobs(client);
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        pause = min_of(pause, update_claim(claim));
    return pause;
}

/* Return the claim with the oldest event. `plain` selects claims from licraft_checkout (1) or from
   licraft_request (0). */
static struct claim *claim_with_oldest_event(struct client *client, int plain) {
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

/* Return how many seconds all seats of a claim stay valid if they are not renewed. */
static double claim_time_left(struct claim *claim) {
    double left = claim && check_all_held(claim) ? 1e9 : 0;
    for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling)
        left = min_of(left, seat_time_left(seat));
    return left;
}

static void empty_report(licraft_report *report, int event) {
    memset(report, 0, sizeof *report);
    report->event = event, report->license_days = -1;
}

/* Fill a report with the current state of a claim. */
static void fill_report(struct claim *claim, licraft_report *report) {
    double left = claim_time_left(claim), ttl = claim->seats ? 1e9 : 0;
    licraft_error why = claim->why;
    empty_report(report, claim->latest);
    if (claim->plain && !why.code) report->event = LICRAFT_GRANTED;
    report->code = why.code, report->held = left > 0;
    report->tag = claim->tag, report->place = claim->place;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        int days = seat->license_days;
        ttl = min_of(ttl, seat->ttl);
        if (is_idle_soon(seat)) left = min_of(left, idle_left(seat));
        if (days >= 0 && (report->license_days < 0 || days < report->license_days))
            report->license_days = days;
        if (!*why.text) needs_warning(seat, &why);
    }
    if (claim->seats) strcpy(report->server, claim->seats->server);
    else if (!why.code && claim->place)
        set_error(&why, 0, "waiting for %s, at position %d in the queue", claim->feature,
                  claim->place);
    report->left_ms = (int64_t)(left * 1000), report->ttl_ms = (int64_t)(ttl * 1000);
    strcpy(report->text, why.text);
}

/* Report a release request that the application has not yet fetched. Release requests are kept
   outside the event queue, which may drop events. */
static int take_release_request(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
            if (!seat->ask_unreported || claim->plain || claim->why.code) continue;
            fill_report(claim, report);
            report->event = LICRAFT_ASKED, seat->ask_unreported = 0;
            strcpy(report->text, seat->ask);
            return 1;
        }
    return 0;
}

/* Return the route of a claim's seats, or the first if they have no server. */
static struct route *find_claim_route(const struct claim *claim) {
    for (const struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->home) return seat->home->route;
    return claim->client->routes;
}

/* Report a route's CA warning once, on any of its seats. It never precedes LICRAFT_GRANTED, because
   applications treat the first event other than LICRAFT_QUEUED as the result of their request. */
static int take_ca_warning(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next) {
        if (!claim->seats || claim->plain || claim->why.code) continue;
        struct route *route = find_claim_route(claim);
        if (!route->ca_warning_pending) continue;
        fill_report(claim, report);
        report->event = LICRAFT_CA_EXPIRING, route->ca_warning_pending = 0;
        strcpy(report->text, route->ca_warning.text);
        return 1;
    }
    return 0;
}

/* Copy a report to the application's struct, truncated to that struct's `size`. */
static void copy_report(licraft_report *report, licraft_report *into) {
    if (!into) return;
    report->size = into->size;
    memcpy(into, report, into->size < sizeof *report ? into->size : sizeof *report);
}


/* ---- A route's servers and access token ---- */

#define BEARER_HEADER "Authorization: Bearer "

static int reject_server(const char *text, size_t length, licraft_error *error) {
    int shown = length > 80 ? 80 : (int)length;
    if (strcspn(text, ":/@") < length)
        return set_error(error, LICRAFT_INVALID, "server `%.*s`: expected http://host:port", shown,
                         text);
    return set_error(
        error, LICRAFT_INVALID,
        "server `%.*s`: expected a URL with scheme and port, such as https://%.*s:7700", shown,
        text, shown, text);
}

/* Parse a server list: `http://alpha:7700,http://beta:7700`, or `7700@alpha:@beta` as in other
   license managers, where an omitted port means 7700. */
static int read_servers(struct route *route, const char *text, licraft_error *error) {
    route->secure = 1;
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
        const char *fragment = memchr(text, '#', length); /* as in the web UI's address */
        size_t url_length = fragment && fragment > text && !strncmp(fragment - 1, "/#/", 3)
                                ? (size_t)(fragment - text)
                                : length;
        if (!server_url(at ? turned : text, at ? strlen(turned) : url_length, url))
            return reject_server(text, length, error);
        struct server *server = add_server(route, url);
        if (!server)
            return set_error(error, LICRAFT_INVALID, "no room for more than %d servers",
                             MAX_SERVERS);
        server->given = 1;
        server->place = UNLISTED / 2 + server->number;
        route->secure &= is_https(url);
        const char *slash = memchr(text, '/', length);
        route->is_scheme_omitted |= !slash || slash[1] != '/';
        text += length;
    }
    return LICRAFT_OK;
}

static int is_valid_token(const char *token, size_t length) {
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~') return 0;
    return 1;
}

static int read_token(struct route *route, const char *token, licraft_error *error) {
    struct text header = {0};
    token += strspn(token, " \t\r\n");
    /* During a rotation, a token file has two lines, and the newer token comes first. */
    size_t length = strcspn(token, "\n");
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    if (!is_valid_token(token, length))
        return set_error(
            error, LICRAFT_INVALID,
            "the access token is not valid: only printable ASCII characters are allowed");
    if (!length) return LICRAFT_OK;
    add(&header, BEARER_HEADER);
    add_bytes(&header, token, length);
    struct authorization *added = header.data ? malloc(sizeof *added) : NULL;
    if (!added)
        return free(header.data), set_error(error, LICRAFT_FAILED, "no memory for a client");
    *added = (struct authorization){route->authorization, header.data};
    route->authorization = added;
    return LICRAFT_OK;
}

/* Return the access token, or NULL. */
static const char *current_token(const struct route *route) {
    return route->authorization ? route->authorization->line + strlen(BEARER_HEADER) : NULL;
}

static void free_routes(struct route *routes) {
    for (struct route *route; (route = routes); free(route)) {
        routes = route->next;
        for (struct server *server; (server = route->servers); free(server))
            route->servers = server->next;
        if (route->ca_stream) fclose(route->ca_stream);
        for (struct authorization *one; (one = route->authorization); free(one))
            route->authorization = one->previous, free(one->line);
        if (route->origin) free_pool_connection(route->origin);
        free(route->origin);
        free(route->path);
        free(route->withheld_token);
        free(route->ca_pem);
        free(route->list_path);
    }
}


/* ---- Parsing a connection file, as in licraft/offline/connection_file.py ---- */

#define CONNECTION_BEGIN "BEGINLICRAFTCONNECTION"
#define CONNECTION_END "ENDLICRAFTCONNECTION"
#define MAX_ALIASES 64

/* What the blocks of one file contain. */
struct connection_scan {
    struct pool_connection first; /* `pool` is NULL until an intact block is found */
    int has_block, has_several;
};

static int is_same_connection(const struct pool_connection *one,
                              const struct pool_connection *other) {
    return !strcmp(one->pool, other->pool) && !strcmp(one->servers, other->servers) &&
           !strcmp(one->token, other->token) && !strcmp(one->ca, other->ca) &&
           one->is_admin == other->is_admin;
}

/* Decode a string member, which the caller frees. It is "" if missing, and NULL if invalid. */
static char *copy_string_member(const char *object, const char *name) {
    const char *value = json_member(object, name);
    size_t size = value ? (size_t)(skip_value(value, DEPTH) - value) : 1;
    char *text = malloc(size);
    if (text && !json_string(value, text, size) && value) return free(text), NULL;
    return text;
}

static int is_pool_name(const char *name) {
    for (const char *at = name; *at; at++)
        if (!memchr(base64_digits, *at, 62) && (at == name || !strchr("._-", *at))) return 0;
    return *name && strlen(name) <= 64;
}

static int has_valid_prefix(const char *url) {
    static const char *const invalid[] = {"", ".", "..", "v1", NULL};
    for (const char *at = strstr(url, "://") + 3; (at = strchr(at, '/'));) {
        at++;
        if (index_of_word(invalid, at, strcspn(at, "/")) >= 0 || strpbrk(at, "%:[]")) return 0;
    }
    return 1;
}

/* Convert a JSON array to `pool_connection.servers`. Returns NULL if it is invalid. */
static char *copy_server_urls(const char *array, int limit) {
    struct text list = {0};
    char text[URL_SIZE], url[URL_SIZE];
    int count = 0;
    for (const char *one = json_first(array); one; one = json_next(one)) {
        if (++count > limit || !json_string(one, text, sizeof text) ||
            !server_url(text, strlen(text), url) || !has_valid_prefix(url))
            return free(list.data), NULL;
        add(&list, url), add(&list, ",");
    }
    return list.data;
}

/* Decode the Base64 digits between the markers. Returns 0 if they are damaged. */
static int decode_connection(const char *digits, size_t length, struct pool_connection *into) {
    char checksum[9], *content = calloc(length + 1, 1);
    long size = content ? base64(digits, length, (unsigned char *)content, length) : 0;
    if (size <= 8 || length % 4 == 1 || strlen(content) != (size_t)size) return free(content), 0;
    snprintf(checksum, sizeof checksum, "%08" PRIx32, crc32_of(content + 8, (size_t)size - 8));
    const char *object = memcmp(checksum, content, 8) ? NULL : json_validate(content + 8);
    const char *admin = json_member(object, "admin");
    into->pool = copy_string_member(object, "pool");
    into->token = copy_string_member(object, "token");
    into->ca = copy_string_member(object, "ca");
    into->servers = copy_server_urls(json_member(object, "servers"), MAX_LISTED);
    into->aliases = copy_server_urls(json_member(object, "aliases"), MAX_ALIASES);
    into->is_admin = admin && !strncmp(admin, "true", 4);
    int good = into->pool && into->token && into->ca && into->servers && is_pool_name(into->pool) &&
               is_valid_token(into->token, strlen(into->token)) &&
               (!admin || into->is_admin || !strncmp(admin, "false", 5));
    free(content);
    return good;
}

/* Keep only the Base64 digits, without quoted-printable escapes. Dropping the NULs first decodes
   UTF-16 and UTF-32. The caller frees the result, which is NULL if out of memory. */
static char *copy_base64_digits(const struct text *content) {
    char *digits = calloc(content->size + 3, 1), *to = digits;
    if (!digits) return NULL;
    for (size_t i = 0; i < content->size; i++)
        if (content->data[i]) *to++ = content->data[i];
    for (const char *at = to = digits; *at; at++) {
        if (*at == '=' && strspn(at + 1, DIGITS "ABCDEF") >= 2) at += 2;
        else if (strchr(base64_digits, *at)) *to++ = *at;
    }
    *to = 0;
    return digits;
}

/* Decode the blocks in `content`, and in `depth` levels of email parts. `content` is overwritten.
 */
static void scan_connections(struct connection_scan *scan, struct text *content, int depth) {
    char *digits = content->data ? copy_base64_digits(content) : NULL;
    if (!digits) return;
    for (char *at = strstr(digits, CONNECTION_BEGIN), *next; at; at = next) {
        struct pool_connection found = {0};
        at += strlen(CONNECTION_BEGIN);
        if ((next = strstr(at, CONNECTION_BEGIN))) *next = 0;
        const char *end = strstr(at, CONNECTION_END);
        int is_intact = decode_connection(at, end ? (size_t)(end - at) : strlen(at), &found);
        scan->has_block = 1;
        if (is_intact && !scan->first.pool) {
            scan->first = found;
            continue;
        }
        scan->has_several |= is_intact && !is_same_connection(&scan->first, &found);
        free_pool_connection(&found);
    }
    free(digits);
    reduce_to_ascii(content);
    for (const char *at = depth ? find_email_part(content->data) : NULL, *next; at; at = next) {
        struct text part = {0};
        next = find_email_part(at);
        decode_email_part(at, next ? next : strchr(at, 0), &part);
        scan_connections(scan, &part, depth - 1);
        free(part.data);
    }
}

/* Read a connection file, however it was saved. Returns NULL, or what is wrong with it. In both
   cases, the caller frees `into`. A file `is_shared` if it was found in the machine's directory. */
static const char *read_connection(const char *path, int is_shared, struct pool_connection *into) {
    struct connection_scan scan = {0};
    struct text content = {0};
    enum distrust why = NOT_DISTRUSTED;
    enum read_result result = is_shared ? read_machine_file(path, MAX_LICENSE_BYTES, &content, &why)
                                        : read_regular_file(path, MAX_LICENSE_BYTES, 1, &content);
    int is_rich_text = !result && !strncmp(content.data, "{\\rtf", 5);
    if (!result) scan_connections(&scan, &content, MAX_EMAIL_DEPTH);
    free(content.data);
    *into = scan.first;
    if (why == UNTRUSTED_OWNER)
        return "is ignored because another user owns it: have an administrator delete it or, if it "
               "is genuine, run `takeown /a /f FILE`";
    if (why == UNTRUSTED_LINK)
        return "is ignored because it is reached through another user's link or junction: have an "
               "administrator remove the link";
    if (result == NO_FILE) return "cannot be read: No such file or directory";
    if (result) return read_problems[result == A_DIRECTORY ? NOT_REGULAR : result];
    if (scan.has_several) return "contains several connections: save each in a file of its own";
    if (into->pool) return NULL;
    if (is_rich_text) return "was saved as rich text: save it as plain text";
    return scan.has_block ? "is incomplete or was changed: " NEW_FILE_ADVICE
                          : "has no line `BEGIN LICRAFT CONNECTION`";
}


/* ---- Finding the connection files, and creating a route for each ---- */

#define MAX_STRAY_ENTRIES 50
#define RELOAD_S 1.0

struct found_connection {
    struct found_connection *next;
    struct pool_connection content;
    int is_named;  /* by $LICRAFT_CONNECTION */
    int is_shared; /* found in the machine's directory */
    char path[PATH_SIZE], source[SOURCE_SIZE];
};

/* Append a file's connection to `list`, or its problem to `client->file_problems`. */
static void collect_connection(struct client *client, struct found_connection **list,
                               const char *path, int is_named, int is_shared) {
    struct found_connection found = {.is_named = is_named, .is_shared = is_shared};
    const char *problem = read_connection(path, is_shared, &found.content);
    snprintf(found.path, PATH_SIZE, "%s", path);
    shorten_path(path, found.source);
    if (!problem && found.content.is_admin && !is_named)
        problem = "has an administrator's token: remove it from there";
    while (!problem && *list && !is_same_connection(&(*list)->content, &found.content))
        list = &(*list)->next;
    if (!problem && !*list) {
        if ((*list = malloc(sizeof found))) {
            **list = found;
            return;
        }
        problem = "cannot be read: out of memory";
    }
    if (problem) {
        licraft_error why;
        set_error(&why, 0, "the connection file %s %s", found.source, problem);
        add_reason(client->file_problems, why.text);
    }
    free_pool_connection(&found.content);
}

/* Read the file that $LICRAFT_CONNECTION names, or else the user's files and then the machine's. */
static struct found_connection *find_connections(struct client *client) {
    struct found_connection *list = NULL;
    struct text variable = {0};
    char path[PATH_SIZE];
    add_variable(&variable, "LICRAFT_CONNECTION");
    while (variable.data && variable.size && strchr(BLANKS "\"", variable.data[variable.size - 1]))
        variable.data[--variable.size] = 0;
    if (variable.data && variable.size)
        collect_connection(client, &list, variable.data + strspn(variable.data, BLANKS "\""), 1,
                           0);
    for (int is_machine_wide = 0; !variable.size && !variable.failed && is_machine_wide < 2;
         is_machine_wide++) {
        struct text directory = {0}, names = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) list_directory(directory.data, &names);
        for (const char *name = ""; (name = next_file_name(&names, name, CONNECTION_FILE));)
            if (snprintf(path, sizeof path, "%s" SLASH "%s", directory.data, name) < PATH_SIZE)
                collect_connection(client, &list, path, 0, is_machine_wide);
        free(directory.data);
        free(names.data);
    }
    free(variable.data);
    return list;
}

static int have_common_server(const char *urls, const char *others) {
    for (; *urls; urls = strchr(urls, ',') + 1)
        for (const char *other = others; *other; other = strchr(other, ',') + 1)
            if (!strncmp(urls, other, strcspn(urls, ",") + 1)) return 1;
    return 0;
}

/* Return whether two files are for one pool, whose address may have changed. */
static int is_same_pool(const struct pool_connection *one, const struct pool_connection *other) {
    return have_common_server(one->servers, other->servers) ||
           (!strcmp(one->pool, other->pool) && !strcmp(one->ca, other->ca) && *one->token &&
            !strcmp(one->token, other->token));
}

static int is_one_pool(const struct found_connection *list) {
    for (; list; list = list->next)
        for (const struct found_connection *other = list->next; other; other = other->next)
            if (!is_same_pool(&list->content, &other->content)) return 0;
    return 1;
}

static void free_connections(struct found_connection *list) {
    for (struct found_connection *found; (found = list); free(found))
        list = found->next, free_pool_connection(&found->content);
}

/* Send only a token's fingerprint until the pool has recognized it, because the token may be
   another pool's, or the port may expect HTTPS. Returns a result code and sets `error`. */
static int withhold_token(struct route *route, const char *token, licraft_error *error) {
    unsigned char digest[32];
    char fingerprint[32] = "fingerprint:";
    sha256_of(token, strlen(token), digest);
    to_hex(digest, 4, strchr(fingerprint, 0));
    if (!(route->withheld_token = copy_string(token)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    return read_token(route, fingerprint, error);
}

/* Create the route of a file, with the `servers` that the application has named or else the file's.
   `token` replaces the file's own, unless it is NULL. The route takes the file's content. Returns a
   result code and sets `error`. */
static int create_file_route(const struct client *client, struct found_connection *found,
                             const char *servers, const char *token, struct route **into,
                             licraft_error *error) {
    struct route *route = *into = calloc(1, sizeof *route);
    struct pool_connection *content = route ? (route->origin = malloc(sizeof *content)) : NULL;
    if (!content) return set_error(error, LICRAFT_FAILED, "no memory for a client");
    *content = found->content, memset(&found->content, 0, sizeof found->content);
    strcpy(route->file, found->source);
    route->is_file_shared = found->is_shared;
    route->uses_file_token = !token, route->uses_file_servers = !servers;
    int uses_ca = !client->given[CA_FILE] && *content->ca;
    if (!(route->path = copy_string(found->path)) ||
        (uses_ca && !(route->ca_pem = copy_string(content->ca))))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    int code = read_servers(route, servers ? servers : content->servers, error);
    route->secure = strstr(servers ? servers : content->servers, "https://") != NULL;
    if (!servers) load_server_list(route, content->token);
    if (code) return code;
    if (token && !servers && !found->is_named && strcmp(token, content->token))
        return withhold_token(route, token, error);
    return read_token(route, token ? token : content->token, error);
}

/* Report a connection file at `path`, which is not searched. Returns whether there is one. */
static int report_stray_file(struct client *client, const char *path, const char *directory,
                             int is_shared) {
    struct pool_connection found;
    char source[SOURCE_SIZE], place[SOURCE_SIZE];
    licraft_error why;
    int is_stray = !read_connection(path, is_shared, &found) && !found.is_admin;
    if (is_stray) {
        set_error(&why, 0, "the connection file %s is not used: save it as %s" SLASH "%s.licraft",
                  shorten_path(path, source), shorten_path(directory, place), found.pool);
        add_reason(client->file_problems, why.text);
    }
    free_pool_connection(&found);
    return is_stray;
}

/* Look for a stray file in `parent` and `depth` levels below it. Returns whether there is one. */
static int find_stray_file(struct client *client, const char *parent, const char *directory,
                           int is_shared, int depth) {
    struct text names = {0};
    char path[PATH_SIZE];
    int is_found = 0, entries = 0;
    list_directory(parent, &names);
    for (size_t at = 0; names.data && at < names.size && !is_found && entries++ < MAX_STRAY_ENTRIES;
         at += strlen(names.data + at) + 1)
        if (names.data[at] != '.' &&
            snprintf(path, sizeof path, "%s" SLASH "%s", parent, names.data + at) < PATH_SIZE)
            is_found = report_stray_file(client, path, directory, is_shared) ||
                       (depth && find_stray_file(client, path, directory, is_shared, depth - 1));
    free(names.data);
    return is_found;
}

/* Report a connection file with the wrong name, or next to a license directory. */
static void report_stray_connection(struct client *client) {
    char parent[PATH_SIZE];
    for (int is_shared = 0; is_shared < 2 && !*client->file_problems; is_shared++) {
        struct text directory = {0};
        add_license_directory(&directory, is_shared);
        if (!directory.data) continue;
        snprintf(parent, sizeof parent, "%.*s", (int)(directory.size - strlen("/licenses")),
                 directory.data);
        find_stray_file(client, parent, directory.data, is_shared, 1);
        free(directory.data);
    }
}

/* Replace the client's route, which has no servers, with those of the connection files, if there
   are any. Returns a result code and sets `error`. */
static int use_connection_files(struct client *client, licraft_error *error) {
    struct found_connection *list = find_connections(client);
    struct route *routes = NULL, **last = &routes;
    const char *token = current_token(client->routes);
    int code = LICRAFT_OK, uses_all = !token || is_one_pool(list);
    if (!list) report_stray_connection(client);
    for (struct found_connection *found = list; found && !code; found = found->next) {
        if (uses_all || !strcmp(found->content.token, token))
            code = create_file_route(client, found, NULL, token, last, error);
        if (*last) last = &(*last)->next;
    }
    free_connections(list);
    if (routes) free_routes(client->routes), client->routes = routes;
    else if (!uses_all)
        add_reason(client->file_problems,
                   "an access token is given, but this computer has connection files for several "
                   "pools: remove the token, or set LICRAFT_CONNECTION to one of them");
    return code;
}

/* Append the route's URLs with the schemes of a file. Returns 0 unless all are the file's servers.
   `port@host` cannot say HTTPS, so `http` matches `https`. The reverse never does. */
static int match_servers(const struct route *route, const struct pool_connection *file,
                         struct text *urls) {
    char url[URL_SIZE + 2];
    for (const struct server *server = route->servers; server; server = server->next) {
        int is_listed = 0;
        for (int is_secure = is_https(server->url); is_secure < 2 && !is_listed; is_secure++) {
            snprintf(url, sizeof url, "http%s%s,", is_secure ? "s" : "", strchr(server->url, ':'));
            is_listed = have_common_server(url, file->servers) ||
                        (file->aliases && have_common_server(url, file->aliases));
        }
        if (!is_listed) return 0;
        add(urls, url);
    }
    return !urls->failed;
}

/* If a connection file has all the servers that the application has named, use its CA and token.
   Otherwise, an address without a scheme must recognize the token first. Returns a result code and
   sets `error`. */
static int use_file_of_servers(struct client *client, licraft_error *error) {
    struct found_connection *list = find_connections(client);
    struct route *route = NULL;
    int code = LICRAFT_OK;
    *client->file_problems = 0; /* the other files do not concern this client */
    for (struct found_connection *found = list; found && !route && !code; found = found->next) {
        struct text urls = {0};
        if (match_servers(client->routes, &found->content, &urls))
            code = create_file_route(client, found, urls.data, current_token(client->routes),
                                     &route, error);
        free(urls.data);
    }
    free_connections(list);
    if (route) free_routes(client->routes), client->routes = route;
    else if (!code && client->routes->is_scheme_omitted && current_token(client->routes))
        code = withhold_token(client->routes, current_token(client->routes), error);
    return code;
}

/* Read a route's file again. Returns whether it is still for that pool. The caller frees `into`. */
static int reread_connection(const struct route *route, struct pool_connection *into) {
    const struct pool_connection *origin = route->origin;
    if (read_connection(route->path, route->is_file_shared, into) || into->is_admin) return 0;
    return is_same_pool(into, origin) ||
           (*origin->ca && !strcmp(into->ca, origin->ca) && !strcmp(into->pool, origin->pool));
}

/* After a server has `rejected` a header, switch to a withheld token if the `problem` asks for it.
   Or look for a new token in the route's file, so that a running program survives a rotation.
   Returns whether there is another token to try. */
static int replace_token(struct route *route, const char *rejected, const char *problem) {
    struct pool_connection found = {0};
    const char *next = NULL;
    if (route->uses_file_token && reread_connection(route, &found)) next = found.token;
    if (route->withheld_token && json_equals(json_member(problem, "code"), "not_authorized") &&
        json_equals(json_member(problem, "detail"), "send the access token itself"))
        next = route->withheld_token;
    lock();
    const char *token = current_token(route);
    if (next && (!token || strcmp(token, next))) read_token(route, next, NULL);
    int is_new = route->authorization && route->authorization->line != rejected;
    unlock();
    free_pool_connection(&found);
    return is_new;
}

static int has_new_server(const char *urls, const char *known) {
    char url[URL_SIZE + 1];
    for (; *urls; urls = strchr(urls, ',') + 1) {
        snprintf(url, sizeof url, "%.*s", (int)strcspn(urls, ",") + 1, urls);
        if (!have_common_server(url, known)) return 1;
    }
    return 0;
}

/* After a failure, switch to the servers in the route's file if their addresses have changed. */
static void reload_servers(struct route *route) {
    struct pool_connection found = {0};
    struct text before = {0};
    lock();
    int is_due = route->uses_file_servers && clock_s() >= route->reload_at;
    if (is_due) route->reload_at = clock_s() + RELOAD_S;
    unlock();
    int is_usable = is_due && reread_connection(route, &found);
    lock();
    int secure = route->secure, pool = 0;
    if (is_usable) add_given_urls(&before, route), add(&before, ",");
    if (before.data && has_new_server(found.servers, before.data) &&
        !(secure && strstr(found.servers, "http://"))) {
        for (struct server *server = route->servers; server; server = server->next) {
            if (server->given && server->pool) pool = server->pool;
            if (server->given && !server->listed) server->place = UNLISTED;
            server->given = 0;
        }
        read_servers(route, found.servers, NULL);
        /* Seats are renewed only in the pool that granted them. */
        for (struct server *server = route->servers; server; server = server->next)
            if (server->given && !server->pool) server->pool = pool;
        route->secure = secure;
    }
    unlock();
    free(before.data);
    free_pool_connection(&found);
}


/* ---- Settings ---- */

/* Store a setting until the client starts. Returns a result code. The client remembers the first
   error. */
static int set_option(struct client *client, const char *name, const char *value) {
    licraft_error *failure = client->failure.code ? NULL : &client->failure;
    struct text text = {0};
    int which = 0;
    while (which < SETTINGS && (!name || strcmp(name, setting_names[which]))) which++;
    if (which == SETTINGS)
        return set_error(failure, LICRAFT_INVALID, "there is no setting `%.80s`", name ? name : "");
    if (!value) return LICRAFT_OK;
    if (client->stage != FRESH && which != LICENSE)
        return set_error(failure, LICRAFT_INVALID, "%s: set it before the first request", name);
    if (which == GRACE &&
        (!*value || value[strspn(value, "0123456789.")] || json_number(value, -1) < 0))
        return set_error(failure, LICRAFT_INVALID, "grace: expected seconds, found `%.80s`", value);
    if (which == VENDOR_KEY && !CAN_PROVE)
        return set_error(
            failure, LICRAFT_INVALID,
            "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (which == VENDOR_KEY && !strstr(value, "-----BEGIN PUBLIC KEY-----"))
        return set_error(failure, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (which == VENDOR_KEY && client->given[which]) add(&text, client->given[which]);
    add(&text, value);
    if (text.failed) return set_error(failure, LICRAFT_FAILED, "no memory for a client");
    free(client->given[which]);
    client->given[which] = text.data;
    return LICRAFT_OK;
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

/* The booking of the job that `salloc` has started, by the same rules as in the Python client. */
static int add_salloc_booking(struct text *text) {
    struct text name = {0};
    int found = !add_variable(&name, "SLURM_TASK_PID") && add_variable(&name, "SLURM_CLUSTER_NAME");
    if (found) add(&name, ".");
    found = found && add_variable(&name, "SLURM_JOB_ID") && !name.failed && strlen(name.data) <= 64;
    if (found && !name.data[strspn(name.data, "abcdefghijklmnopqrstuvwxyz0123456789._-")])
        return *text = name, 1;
    free(name.data);
    return 0;
}

/* Fill in unset settings from the environment and the system. Returns 0 if out of memory. */
static int fill_default_settings(struct client *client) {
    struct text found[SETTINGS] = {{0}}, booking = {0}, directory = {0}, about = {0};
    char **given = client->given;
    int good = 1;
    if (!given[SERVERS] && !given[ACCESS_TOKEN])
        add_variable(&found[ACCESS_TOKEN], "LICRAFT_TOKEN");
    if (!given[CA_FILE]) add_variable(&found[CA_FILE], "LICRAFT_CA");
    if (!given[SERVERS]) add_variable(&found[SERVERS], "LICRAFT_SERVERS");
    if (!given[PROXY]) add_variable(&found[PROXY], "LICRAFT_PROXY");
    if (!given[USER]) add_user(&found[USER]);
    if (!given[HOST]) add_host(&found[HOST]);
    if (!given[PROJECT] && !client->plain) add_variable(&found[PROJECT], "LICRAFT_PROJECT");
    if (!given[APP]) add_variable(&found[APP], "LICRAFT_APP");
    if (!given[DISPLAY]) add_display(&found[DISPLAY]);
    if (!given[CLIENT_ID]) add_variable(&found[CLIENT_ID], "LICRAFT_CLIENT_ID");
    for (int i = 0; i < SETTINGS; i++) {
        if (found[i].data) given[i] = found[i].data;
        good &= !found[i].failed;
    }
    if (!good) return 0;
    add_json(&about, "{'id':^,'user':^,'host':^,'app':^,'pid':#", effective_client_id(client),
             given[USER], given[HOST], given[APP] ? given[APP] : "", (double)this_process());
    for (int i = PROJECT; i <= DISPLAY; i++)
        if (given[i] && *given[i]) add_json(&about, ",?:^", setting_names[i], given[i]);
    add(&about, "}");
    if (!add_variable(&booking, "LICRAFT_BOOKING"))
        client->booking_is_inferred = add_salloc_booking(&booking);
    if (!add_variable(&directory, "LICRAFT_OFFLINE")) add_state_path(&directory, "offline");
    client->about = about.data, client->booking = booking.data, client->directory = directory.data;
    return !about.failed && !booking.failed && !directory.failed;
}

/* Validate and apply the settings. Returns a result code and sets `error`. */
static int apply_settings(struct client *client, licraft_error *error) {
    char **given = client->given;
    const char *ca_source = given[CA_FILE] ? "" : " (it is set by LICRAFT_CA)";
    const char *proxy_source = given[PROXY] ? "proxy" : "LICRAFT_PROXY";
    int code;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->random_state, sizeof client->random_state))
        return set_error(error, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    struct route *route = client->routes = calloc(1, sizeof *route);
    if (!route || !fill_default_settings(client))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    client->grace_s = min_of(json_number(given[GRACE], 0), 1e9);
    client->proves = given[VENDOR_KEY] != NULL;
    if (client->proves && !read_vendor_keys(client, given[VENDOR_KEY]))
        return set_error(error, LICRAFT_INVALID,
                         "vendor_key: expected the text of vendor.pub, with at most %d keys",
                         MAX_KEYS);
    if (client->proves && (code = read_refusals(client, given[VENDOR_KEY], error))) return code;
    if (given[CA_FILE] && !transport_check_ca(client))
        return set_error(error, LICRAFT_INVALID, "ca_file %s: cannot be read%s", given[CA_FILE],
                         ca_source);
    if (given[SERVERS] && (code = read_servers(route, given[SERVERS], error))) return code;
    if (given[ACCESS_TOKEN] && (code = read_token(route, given[ACCESS_TOKEN], error))) return code;
    if (given[PROXY] && (code = read_proxy(client, given[PROXY], proxy_source, error))) return code;
    if (route->servers) code = use_file_of_servers(client, error);
    else code = use_connection_files(client, error);
    if (code) return code;
    if (transport_init(client, &client->unreachable) || client->routes->servers) return LICRAFT_OK;
    if (*client->file_problems)
        return set_error(&client->unreachable, LICRAFT_INVALID, "%s", client->file_problems),
               LICRAFT_OK;
    struct text license = {0}, advice = {0};
    add_how_to_connect(&advice);
    set_error(&client->unreachable, LICRAFT_INVALID, "no license server is configured: %s%s",
              advice.data ? advice.data : "set LICRAFT_SERVERS",
              !client->proves && add_variable(&license, "LICRAFT_LICENSE")
                  ? ". LICRAFT_LICENSE is used only by a program that sets `vendor_key`"
                  : "");
    free(license.data);
    free(advice.data);
    return LICRAFT_OK;
}


/* ---- Client lifecycle: threads, startup and shutdown ---- */

/* Renew the seats and run the cleanups that are due. Returns the seconds until more are due. */
static double run_due_work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct session session;
    int count;
    lock();
    record_activity(client, 0.1);
    refresh_local_seats(client);
    update_claims(client);
    unlock();
    if (seconds_until_due(client, 1) > 0) return seconds_until_due(client, 1);
    if (session_open(&session, client)) {
        session.for_heartbeats = 1;
        while (!is_canceled(&session) && (count = collect_due_seats(client, batch))) {
            renew_batch(&session, batch, count);
            if (client->proves) check_license_expiry(&session, batch, count);
            release_batch(batch, count);
            lock();
            save_record(client); /* tokens and TTLs may have changed */
            unlock();
        }
        run_cleanups(&session);
    }
    session_close(&session);
    return seconds_until_due(client, 1);
}

/* Call `on_lost` for each lost seat in turn. The caller holds the lock. It is released during the
   callback, which may block and may call any licraft function. */
static void report_losses(struct client *client) {
    struct claim *claim;
    while (!client->in_callback && !client->closing &&
           (update_claims(client), claim = claim_with_oldest_event(client, 1))) {
        licraft_error why = claim->why;
        licraft_seat *seat = (licraft_seat *)claim->handle;
        take_event(claim);
        if (!client->on_lost) continue;
        client->in_callback = 1, client->callback_thread = this_thread(),
        client->callback_seat = seat;
        unlock();
        client->on_lost(seat, &why, client->context);
        lock();
        client->in_callback = 0;
        cond_notify_all(&client->changed);
    }
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = retain_client(handle);
    if (!client) return CLOCK_POLL_S;
    double pause = run_due_work(client);
    lock();
    if (client->by_hand) record_activity(client, pause), report_losses(client);
    unlock_and_release(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void heartbeat_thread_main(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = clamp(0.005, run_due_work(client), CLOCK_POLL_S);
        lock();
        record_activity(client, pause);
        if (!client->closing) cond_wait_for(&client->changed, pause);
    }
    client->heartbeats.runs = 0;
    unlock_and_release(client);
}

/* The thread that calls `on_lost`. */
static void callback_thread_main(void *it) {
    struct client *client = it;
    lock();
    while (report_losses(client), !client->closing) {
        double pause = update_claims(client);
        if (!claim_with_oldest_event(client, 1)) cond_wait_for(&client->changed, pause);
    }
    client->callbacks.runs = 0;
    unlock_and_release(client);
}

static void destroy_client(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) transport_close(client->idle[--client->idle_count]);
    free_routes(client->routes);
    for (struct pool_choice *choice; (choice = client->choices); free(choice))
        client->choices = choice->next;
    for (struct cleanup *cleanup; (cleanup = client->cleanups); free(cleanup)) {
        client->cleanups = cleanup->next;
        free(cleanup->body);
    }
    for (struct unsaved_file *file; (file = client->unsaved); free(file)) {
        client->unsaved = file->next;
        free(file->text);
    }
    for (struct job *job; (job = client->jobs); free_job(job)) client->jobs = job->next;
    for (int i = 0; i < SETTINGS; i++) free(client->given[i]);
    free(client->about);
    free(client->proxy_authorization);
    free(client->booking);
    free(client->directory);
    free(client->ca_pem);
    free(client->refusals);
    cond_dispose(&client->changed);
    free(client);
}

/* Queue checkins for all seats, grouped by home server. */
static void queue_all_checkins(struct client *client) {
    while (client->seats) {
        struct server *home = client->seats->home;
        struct text body = {0};
        int count = 0;
        for (struct seat *seat = client->seats, *next; seat && count < BATCH_SEATS / 5;
             seat = next) {
            next = seat->next;
            if (seat->home != home) continue;
            add_json(&body, count++ ? ",?" : "{'tokens':[?", seat->token);
            drop_seat(seat);
        }
        add(&body, "]}");
        queue_cleanup(client, home, NULL, body.data, CLOSE_S);
    }
    while (client->claims) forget_claim(client->claims);
}

/* Try each pending cleanup once, stopping at the deadline `until`. */
static void run_final_cleanups(struct client *client, double until) {
    struct cleanup *cleanup;
    struct session session;
    if (session_open(&session, client)) {
        session.until = until;
        while (!is_canceled(&session) && (cleanup = next_cleanup(client, until + MAX_TTL_S))) {
            run_cleanup(&session, cleanup, max_of(2 * HANG_S, (until - clock_s()) / 2));
            free(cleanup->body);
            free(cleanup);
        }
    }
    session_close(&session);
}

/* Check in all seats and close the client by the deadline `until`. The caller holds the lock, and
   this function releases it. A thread running `on_lost` is waited for last. If that is the current
   thread, it is not waited for, and it frees the client later. */
static void close_client(struct client *client, double until) {
    int own = client->in_callback && same_thread(client->callback_thread, this_thread());
    client->closing = 1, client->closing_at = clock_s();
    client->references++;
    cond_notify_all(&client->changed);
    while (client->references > 1 + client->in_callback && clock_s() < until)
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    queue_all_checkins(client);
    if (client->cleanups) {
        unlock();
        run_final_cleanups(client, until);
        lock();
    }
    for (struct route *route = client->routes; route; route = route->next)
        finish_checkin(client, route, NULL, 0);
    while (client->references > 1 + own && clock_s() < until)
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    end_thread(&client->heartbeats);
    end_thread(&client->callbacks);
    for (struct job *job = client->jobs; job; job = job->next) end_thread(&job->thread);
    client->closed = 1;
    unlock_and_release(client);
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
/* Close any open clients at process exit or library unload. Otherwise their threads could call into
   libraries that have already been cleaned up. */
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
        nap(); /* another thread is closing a client */
    }
}

/* Register `close_all` after the libraries are initialized, so that it runs before their
   cleanup. */
static void at_exit(void) {
    static int done;
#if defined LICRAFT_OPENSSL
    if (!done) OPENSSL_init_crypto(OPENSSL_INIT_LOAD_CRYPTO_STRINGS, NULL); /* libcurl may not */
#endif
    if (!done) done = !atexit(close_all);
}
#endif

/* Apply the settings and start the threads, if not already done. The caller holds a reference and
   the lock, which is released temporarily. Returns a result code and sets `error`. */
static int start_client(struct client *client, licraft_error *error) {
    if (client->stage == FRESH && !client->failure.code) {
        licraft_error failure = {0};
        client->stage = STARTING;
        unlock();
        int good = !apply_settings(client, &failure);
        lock();
        if (good) at_exit();
        client->back_at = clock_s();
        detect_sleep(client);
        if (good && !client->by_hand && !client->closing) {
            good = start_thread(&client->heartbeats, heartbeat_thread_main, client, 0) &&
                   (!client->on_lost ||
                    start_thread(&client->callbacks, callback_thread_main, client, 1));
            client->references += client->heartbeats.runs + client->callbacks.runs;
            if (!good) set_error(&failure, LICRAFT_FAILED, "cannot start a thread");
        }
        if (!good) client->failure = failure;
        client->stage = STARTED;
        cond_notify_all(&client->changed);
    }
    while (client->stage == STARTING) cond_wait_for(&client->changed, CLOCK_POLL_S);
    if (error) *error = client->failure;
    return client->failure.code;
}

uint32_t licraft_version(void) {
    return LICRAFT_VERSION;
}

licraft_client *licraft_new(void) {
    struct client *client = calloc(1, sizeof *client);
    if (!client || !cond_create(&client->changed)) return free(client), NULL;
    lock();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    unlock();
    return (licraft_client *)handle;
}

int32_t licraft_set(licraft_client *handle, const char *name, const char *value) {
    lock();
    struct client *client = find_client(handle);
    int code = client ? set_option(client, name, value) : LICRAFT_INVALID;
    unlock();
    return code;
}

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0}, *given = settings ? settings : &none;
    licraft_client *handle = licraft_new();
    struct client *client = retain_client(handle);
    if (!client) return set_error(error, LICRAFT_FAILED, "no memory for a client"), NULL;
    lock();
    client->plain = 1, client->by_hand = given->by_hand;
    client->on_lost = given->on_lost, client->context = given->context;
    set_option(client, "servers", given->servers);
    set_option(client, "token", given->token);
    set_option(client, "ca_file", given->ca_file);
    set_option(client, "vendor_key", given->vendor_key);
    set_option(client, "app", given->app);
    set_option(client, "user", given->user);
    set_option(client, "host", given->host);
    int code = start_client(client, error);
    /* With a vendor key, a local license may make servers unnecessary. */
    if (!code && !client->proves && (code = client->unreachable.code) && error)
        *error = client->unreachable;
    unlock_and_release(client);
    if (code) licraft_close(handle);
    return code ? NULL : handle;
}


/* ---- Public functions for seats ---- */

/* Return the seat handle to the application. Fails if the client is closing, because closing checks
   the seats in. */
static licraft_seat *finish_checkout(struct client *client, struct acquire_request *acquire,
                                     int code, licraft_error *error) {
    lock();
    struct claim *claim = find_claim(acquire->claim);
    if (code && claim) forget_claim(claim);
    if (code) set_error(error, code, "%s", acquire->why.text);
    else if (client->closing)
        code = set_error(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    unlock_and_release(client);
    return code ? NULL : (licraft_seat *)acquire->claim;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct acquire_request acquire = {0};
    set_error(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature)
        return set_error(error, LICRAFT_INVALID, "no feature was specified"), NULL;
    if (count < 1 || count > 1000000)
        return set_error(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count),
               NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return set_error(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = retain_client(handle);
    if (!client)
        return set_error(error, LICRAFT_INVALID,
                         "the client is closed or belongs to another process"),
               NULL;
    acquire.wants->feature = feature, acquire.wants->count = count, acquire.features = 1;
    acquire.version = version, acquire.wait_s = wait_s, acquire.began = clock_s();
    lock();
    int code = start_client(client, &acquire.why);
    struct claim *claim = code ? NULL : new_claim(client, feature);
    if (claim) claim->plain = 1, acquire.claim = claim->handle;
    if (claim && version) claim->version = copy_string(version);
    if (!code && (!claim || (version && !claim->version)))
        code = set_error(&acquire.why, LICRAFT_FAILED, "no memory for a seat");
    unlock();
    if (!code) {
        struct license_search search;
        begin_search(&search, client, version, NULL);
        if (use_best_source(&search, &acquire, NULL))
            explain_failure(&search, &acquire, 0, MAX_MESSAGE_BYTES), code = acquire.why.code;
        end_search(&search);
    }
    return finish_checkout(client, &acquire, code, error);
}

/* Start the background job for a new claim, or fail the claim. */
static void begin_claim(struct claim *claim, const char *features, const char *alternatives,
                        long count, const char *version, const char *options, double wait_s) {
    struct text others = {0};
    claim->why = claim->client->failure;
    if (!claim->why.code) parse_required_options(options, &claim->required, &claim->why);
    if (version) claim->version = copy_string(version);
    struct job *job = version && !claim->version ? NULL : new_job(claim, features, wait_s);
    if (claim->why.code || (job && (parse_features(job, count, &claim->why) ||
                                    parse_alternatives(job, alternatives, &claim->why)))) {
        free_job(job);
        end_claim(claim);
        return;
    }
    if (job) {
        snprintf(claim->feature, sizeof claim->feature, "%s", job->acquire.wants->feature);
        add_others(&others, &job->acquire);
        claim->other_features = others.data;
        job->acquire.place_at = job->acquire.began + min_of(1, PLACE_S);
    }
    start_job(claim, job);
}

licraft_seat *licraft_request(licraft_client *handle, const char *features, int32_t count,
                              const char *version, int64_t wait_ms, uint64_t tag) {
    return licraft_request_with(handle, features, count, version, NULL, wait_ms, tag);
}

licraft_seat *licraft_request_with(licraft_client *handle, const char *features, int32_t count,
                                   const char *version, const char *options, int64_t wait_ms,
                                   uint64_t tag) {
    return licraft_request_any(handle, features, NULL, count, version, options, wait_ms, tag);
}

licraft_seat *licraft_request_any(licraft_client *handle, const char *features,
                                  const char *alternatives, int32_t count, const char *version,
                                  const char *options, int64_t wait_ms, uint64_t tag) {
    struct client *client = retain_client(handle);
    if (!client) return NULL;
    lock();
    start_client(client, NULL);
    struct claim *claim = client->closing ? NULL : new_claim(client, "");
    licraft_seat *seat = claim ? (licraft_seat *)claim->handle : NULL;
    if (claim) {
        claim->tag = tag;
        begin_claim(claim, features ? features : "", alternatives, count, version, options,
                    timeout_seconds(wait_ms));
    }
    unlock_and_release(client);
    return seat;
}

/* Set the error for a handle that has no claim. */
static int explain_stale_handle(const licraft_seat *handle, licraft_error *why) {
    if (!handle) return set_error(why, LICRAFT_INVALID, "the seat handle is NULL");
    if ((uintptr_t)handle <= inherited)
        return set_error(why, LICRAFT_LOST, "the seat belongs to the parent process");
    return set_error(why, LICRAFT_INVALID, "the seat was checked in");
}

/* Wait for a state change, holding a reference so that the client is not freed meanwhile. The
   caller holds the lock. */
static void wait_with_reference(struct client *client, int *referenced, double seconds) {
    if (!*referenced) client->references++;
    *referenced = 1;
    cond_wait_for(&client->changed, seconds);
}

int32_t licraft_held(licraft_seat *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + timeout_seconds(wait_ms), left_s;
    struct client *client = NULL;
    struct claim *claim;
    licraft_report report;
    licraft_error why;
    int referenced = 0;
    lock();
    while ((claim = find_claim((uintptr_t)handle))) {
        client = claim->client;
        update_claim(claim);
        fill_report(claim, &report);
        if (report.held || report.code) break;
        if (client->closing) claim = NULL;
        if (!claim || (left_s = until - clock_s()) <= 0) break;
        /* A seat may have expired since `update_claim` ran, so check again soon. */
        wait_with_reference(client, &referenced,
                            min_of(left_s, claim->asking ? CLOCK_POLL_S : 0.01));
    }
    if (!claim) {
        empty_report(&report, LICRAFT_ENDED);
        report.code = explain_stale_handle(handle, &why);
        strcpy(report.text, why.text);
    }
    if (referenced) unlock_and_release(client);
    else unlock();
    copy_report(&report, into);
    return report.held;
}

int32_t licraft_next(licraft_client *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + timeout_seconds(wait_ms);
    licraft_report report;
    int referenced = 0;
    empty_report(&report, LICRAFT_NOTHING);
    lock();
    struct client *client = find_client(handle);
    while (client && !client->closing) {
        double pause = update_claims(client), left_s = until - clock_s();
        struct claim *claim = claim_with_oldest_event(client, 0);
        if (claim) fill_report(claim, &report), report.event = take_event(claim);
        if (claim || take_release_request(client, &report) || take_ca_warning(client, &report))
            break;
        if (left_s <= 0) break;
        if (client->woken) {
            client->woken = 0;
            break;
        }
        wait_with_reference(client, &referenced, min_of(pause, left_s));
    }
    if (!client || client->closing) report.event = LICRAFT_CLOSED;
    if (referenced) unlock_and_release(client);
    else unlock();
    copy_report(&report, into);
    return report.event;
}

void licraft_wake(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->woken = 1, cond_notify_all(&client->changed);
    unlock();
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    int valid = claim && check_all_held(claim);
    if (!claim) explain_stale_handle(handle, why);
    else if (!valid && !claim->why.code)
        set_error(why, LICRAFT_UNAVAILABLE, "%s",
                  claim->seats ? "the seat is being reacquired"
                               : "the seat request is still pending");
    else if (why) *why = claim->why;
    unlock();
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    double left = claim_time_left(find_claim((uintptr_t)handle));
    unlock();
    return left;
}

/* Return the named property of a seat, or NULL. If it is allocated, `made` is set and the caller
   must free it. */
static const char *seat_property(const struct seat *seat, const char *name, char **made) {
    if (!strcmp(name, "options")) return seat->options;
    if (!strcmp(name, "ask")) return seat->ask;
    if (!strcmp(name, "renewal_problem") && *seat->renewal_problem.text)
        return seat->renewal_problem.text;
    if (!strcmp(name, "model")) return seat->home ? "pool" : model_names[seat->model];
    if (!strncmp(name, "option.", 7)) {
        size_t size = strlen(seat->options) + 1;
        *made = malloc(size);
        return *made && json_string(json_member(seat->options, name + 7), *made, size) ? *made
                                                                                       : NULL;
    }
    const char *text = !strcmp(name, "id")          ? seat->id
                       : !strcmp(name, "feature")   ? seat->feature
                       : !strcmp(name, "version")   ? seat->version
                       : !strcmp(name, "expires")   ? seat->last_day
                       : !strcmp(name, "until")     ? seat->until
                       : !strcmp(name, "shortened") ? seat->shortened
                       : !strcmp(name, "ca_warning")
                           ? find_claim_route(seat->claim)->ca_warning.text
                           : "";
    return *text ? text : NULL;
}

/* Copy as much of `text`, which may be NULL, as fits into the application's buffer. Returns its
   length, or -1. */
static int32_t copy_text(const char *text, char *into, int32_t size) {
    int32_t length = text ? (int32_t)strlen(text) : -1, fits = length < size ? length
                                                               : size > 0    ? size - 1
                                                                             : 0;
    while (fits > 0 && (text[fits] & 0xc0) == 0x80) fits--; /* do not split a UTF-8 character */
    if (into && size > 0) snprintf(into, (size_t)size, "%.*s", (int)fits, text ? text : "");
    return length;
}

int32_t licraft_text(licraft_seat *handle, const char *feature, const char *name, char *into,
                     int32_t size) {
    char *made = NULL;
    lock();
    struct seat *seat = find_seat(find_claim((uintptr_t)handle), feature);
    int32_t length = copy_text(seat && name ? seat_property(seat, name, &made) : NULL, into, size);
    unlock();
    free(made);
    return length;
}

int32_t licraft_machine_id(char *into, int32_t size) {
    char id[LICRAFT_MACHINE_ID_SIZE];
    return copy_text(*find_machine_id(id) ? id : NULL, into, size);
}

int32_t licraft_paid(licraft_seat *handle, const char *feature, char *into, int32_t size) {
    lock();
    struct seat *seat = find_seat(find_claim((uintptr_t)handle), feature);
    int is_paid = copy_text(seat ? seat->paid.feature : NULL, into, size) > 0;
    int32_t units = is_paid ? seat->paid.units : -1;
    unlock();
    return units;
}

int64_t licraft_idle(licraft_seat *handle, int32_t idle) {
    double soonest = -1;
    lock();
    struct claim *claim = live_claim((uintptr_t)handle);
    if (claim && (!idle || claim->idle_since <= 0)) claim->idle_since = idle ? clock_s() : 0;
    for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling) {
        double left = idle_left(seat);
        if (left >= 0 && (soonest < 0 || left < soonest)) soonest = left;
    }
    if (claim) update_claim(claim);
    unlock();
    return soonest < 0 ? -1 : (int64_t)(soonest * 1000);
}

/* Free a claim. Returns the body of the checkin request to send to `home`, or NULL if no checkin is
   needed. */
static char *release_claim(struct claim *claim, struct server **home, double *ttl) {
    struct text body = {0};
    check_all_held(claim);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (!seat->home || seat->state == LOST) continue;
        add_json(&body, body.size ? ",?" : "{'tokens':[?", seat->token);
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
        char *body = release_claim(claim, &home, &ttl);
        queue_cleanup(client, home, NULL, body, ttl);
    }
    unlock();
}

int licraft_checkin(licraft_seat *handle) {
    struct session session;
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
    char *body = release_claim(claim, &home, &ttl);
    client->references++;
    client->sessions++; /* keeps `home` from being freed */
    /* Wait for `on_lost` to return, because the caller may next free data that it uses. */
    while (client->callback_seat == handle && client->in_callback && !client->closing &&
           clock_s() < until && !same_thread(client->callback_thread, this_thread()))
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    unlock();
    if (body) {
        code = session_open(&session, client)
                   ? check_in(&session, home, body, 2 * HANG_S, 2 * HANG_S)
                   : LICRAFT_UNAVAILABLE;
        session_close(&session);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) queue_cleanup(client, home, NULL, body, ttl);
    else free(body);
    client->sessions--;
    unlock_and_release(client);
    return code;
}


/* ---- Requests that check out or return offline seats ---- */

/* A server answers within 10 s, even if it cannot commit the change. */
#define OFFLINE_TIMEOUT_S 15.0
#define OFFLINE_ATTEMPTS 3
#define OFFLINE_RETRY_S 0.5

/* The state of one call of licraft_offline_take or licraft_offline_return. */
struct offline_call {
    struct session session;
    struct client *client;
    struct traits traits;
    struct server *server; /* the server that responded last */
    enum side side;
    /* `pool_key` is that of a pool that is not a site. The others come from a site. */
    char pool_key[KEY_SIZE], site_key[KEY_SIZE], parent[NAME_SIZE];
    int lists_parent;
    licraft_error why;
    /* The outcome of the latest request: */
    char *reply;     /* a JSON value from the response, or NULL */
    char denial[32]; /* the server's error code, or empty */
    int unknown;     /* it failed, but the pool may have executed it */
    struct payment paid;
};

/* Record which pool a server belongs to, given its response to `GET /v1/pool`. */
static void read_pool(struct offline_call *call, struct server *server, const char *view) {
    const char *parent = json_member(view, "parent");
    int is_site = parent && *parent == '"' && !json_equals(parent, "");
    json_string(json_member(view, "pool_key"), is_site ? call->site_key : call->pool_key, KEY_SIZE);
    if (!is_site) return;
    json_string(parent, call->parent, sizeof call->parent);
    lock();
    server->is_site = 1;
    spread_site_mark(server);
    unlock();
    call->lists_parent = may_list_other_pool(server);
}

/* Send a request to one server, and record the outcome in `call`. */
static enum outcome ask_server(struct offline_call *call, struct server_walk *walk,
                               struct server *server, const char *path, const char *body,
                               const char *member) {
    struct response response;
    double timeout_s = !body && may_be_balancer(server) ? RESPONSE_S : OFFLINE_TIMEOUT_S;
    call_server(&call->session, server, path, body, timeout_s, -1, &response);
    enum outcome outcome = classify_response(call->client, server, &response, member, &call->why);
    plan_repeat(walk, server, &response);
    const char *code = json_member(response.body, "code");
    /* A change that timed out for lack of a quorum may still be committed. */
    if (body && outcome == TRY_NEXT)
        call->unknown |= response.arrived || json_equals(code, "no_quorum");
    if (outcome == FINAL) json_string(code, call->denial, sizeof call->denial);
    if (outcome == DONE) {
        call->server = server, call->unknown = 0;
        call->reply = member ? copy_value(json_member(response.body, member)) : NULL;
        read_payment(&call->paid, response.body);
        if (!body) read_pool(call, server, response.body);
    }
    free(response.text);
    return outcome;
}

/* Send an idempotent request, or a GET if `body` is NULL, and repeat it while its outcome is
   unknown. The response's `member` goes to `call->reply`. Returns a result code. */
static int ask_pool(struct offline_call *call, const char *path, const char *body,
                    const char *member) {
    char reasons[REASONS_SIZE];
    licraft_error other_pool = {0};
    double deadline = clock_s() + 2 * RESPONSE_S;
    free(call->reply);
    call->reply = NULL, call->unknown = *call->denial = 0;
    if (call->client->unreachable.code) return (call->why = call->client->unreachable).code;
    for (int attempt = 1;; attempt++) {
        struct server_walk walk = {.home = call->server,
                                   .trusted = 1,
                                   .side = call->side,
                                   .suspect_s = SUSPECT_S,
                                   .deadline = deadline};
        struct server *server;
        *reasons = 0;
        /* Stay with the server that has just responded: the quickest may be in another pool. */
        int probe = attempt > 1 || !call->server;
        while (!is_canceled(&call->session) &&
               (server = next_attempt(&call->session, &walk, probe, RESPONSE_S, reasons))) {
            probe = 1;
            enum outcome outcome = ask_server(call, &walk, server, path, body, member);
            if (outcome == DONE) return LICRAFT_OK;
            if (outcome == TRY_NEXT) add_reason(reasons, call->why.text);
            else if (!strcmp(call->denial, "not_found")) other_pool = call->why;
            else return call->why.code;
        }
        if (!call->unknown || attempt == OFFLINE_ATTEMPTS || is_canceled(&call->session)) break;
        for (double until = clock_s() + OFFLINE_RETRY_S; clock_s() < until;) {
            lock();
            cond_wait_for(&call->client->changed, max_of(0, until - clock_s()));
            unlock();
        }
    }
    if (other_pool.code && !call->unknown) return (call->why = other_pool).code;
    *call->denial = 0;
    if (is_canceled(&call->session))
        return set_error(&call->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    return set_error(&call->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                     reasons);
}

/* Like `ask_pool`, for a POST of `body`, which is freed. */
static int post_to_pool(struct offline_call *call, const char *path, struct text *body,
                        const char *member) {
    call->unknown = *call->denial = 0;
    int code = body->data ? ask_pool(call, path, body->data, member)
                          : set_error(&call->why, LICRAFT_FAILED, "no memory for a request");
    free(body->data);
    return code;
}

/* Send further requests only to the site, or only to its parent. Other pools have no sides. */
static void choose_side(struct offline_call *call, enum side side) {
    if (*call->site_key) call->side = side, call->server = NULL;
}

static void choose_route(struct offline_call *call, struct route *route) {
    if (call->session.route == route) return;
    call->session.route = route, call->server = NULL, call->side = ANY_POOL;
    call->lists_parent = call->unknown = *call->pool_key = *call->site_key = 0;
}

/* Prefer the first server if it responds promptly. A site is listed before its parent, and only the
   site says that the two belong together. */
static void prefer_first_server(struct offline_call *call) {
    struct server_walk walk = {.suspect_s = SUSPECT_S};
    struct server *first =
        call->client->unreachable.code ? NULL : next_server(&call->session, &walk);
    struct response response;
    if (!first || !may_list_other_pool(first)) return;
    call_server(&call->session, first, "/healthz", NULL, PROBE_S, -1, &response);
    if (response.status) call->server = first;
    free(response.text);
}

/* Fetch the public key that identifies the pool, unless it is known. If the pool is a site, also
   try to fetch its parent's. Returns a result code. */
static int fetch_pool_key(struct offline_call *call) {
    if (*call->pool_key || *call->site_key) return LICRAFT_OK;
    prefer_first_server(call);
    int code = ask_pool(call, "/v1/pool", NULL, "pool_key");
    for (int i = 0; i < MAX_SERVERS && call->lists_parent && !*call->pool_key; i++) {
        choose_side(call, AT_PARENT);
        if (ask_pool(call, "/v1/pool", NULL, "pool_key")) break;
    }
    choose_side(call, ANY_POOL);
    return code;
}

/* Send further requests to the pool that issued a ticket. Returns 0 if it is not configured. */
static int choose_issuing_pool(struct offline_call *call, const struct saved_seat *saved) {
    const char *key = json_member(saved->ticket, "pool_key");
    int at_site = json_equals(key, "") || json_equals(key, call->site_key);
    choose_side(call, at_site ? AT_SITE : AT_PARENT);
    return at_site || json_equals(key, call->pool_key) ||
           (call->lists_parent && json_equals(json_member(saved->ticket, "pool"), call->parent));
}

/* Choose the first route, from `route` on, whose pool may have issued a ticket. No other pool may
   get the ticket's secret key. Returns a result code. */
static int choose_issuing_route(struct offline_call *call, const struct saved_seat *saved,
                                struct route *route) {
    struct pool_failures failures = {0};
    if (!has_several_routes(call->client)) return LICRAFT_OK;
    for (; route; route = route->next) {
        choose_route(call, route);
        if (fetch_pool_key(call)) add_pool_failure(&failures, call->client, route, &call->why);
        else if (choose_issuing_pool(call, saved)) return LICRAFT_OK;
    }
    if (failures.best.code) return report_pool_failures(&failures, call->client, &call->why);
    strcpy(call->denial, "not_found");
    return set_error(&call->why, LICRAFT_DENIED, "no connection file is for the pool of this seat");
}

/* Request the seats that an `.asked` file describes. `about` is the client's JSON object.
   The signed ticket goes to `call->reply`. Returns a result code. */
static int request_offline_seats(struct offline_call *call, const struct saved_seat *asked,
                                 const char *about, const char *required, double seconds) {
    struct text body = {0};
    char feature[FEATURE_SIZE], version[FEATURE_SIZE];
    json_string(json_member(asked->ticket, "feature"), feature, sizeof feature);
    json_string(json_member(asked->ticket, "version"), version, sizeof version);
    add_json(&body, "{'feature':?,'id':?,'count':#,", feature, asked->id,
             json_number(json_member(asked->ticket, "count"), 0));
    add_machine(&body, &call->traits);
    if (seconds > 0) add_json(&body, ",'seconds':#", seconds);
    if (*version) add_json(&body, ",'version':?", version);
    if (required) add_json(&body, ",'options':"), add(&body, required);
    add_json(&body, ",'client':"), add(&body, about), add(&body, ACCEPTS_RENEWALS);
    return post_to_pool(call, "/v1/offline", &body, "ticket");
}

/* Tell the pool that this machine no longer uses the seats of a ticket. Returns a result code. */
static int send_return(struct offline_call *call, const char *id, const char *ticket) {
    struct text body = {0};
    char key[KEY_SIZE + 1], path[ID_SIZE + 30];
    json_string(json_member(ticket, "key"), key, sizeof key);
    add_json(&body, "{'key':?}", key);
    snprintf(path, sizeof path, "/v1/offline/%s/return", id);
    return post_to_pool(call, path, &body, NULL);
}


/* ---- Returning offline seats, and completing operations that were interrupted ----
   licraft/client/local/offline.py implements the same logic. */

static int directory_error(struct offline_call *call, const char *action, const char *more_advice) {
    return set_error(&call->why, LICRAFT_FAILED,
                     "cannot %s offline seats in %s; " MAKE_WRITABLE "%s", action,
                     call->client->directory, more_advice);
}

/* Take all locks of an offline checkout for `holder`, so that no program can use its seats. Returns
   the same values as `lock_slots`. */
static int lock_all_slots(struct client *client, const struct saved_seat *saved,
                          struct seat *holder) {
    holder->client = client, holder->count = count_lock_slots(saved, NULL);
    return holder->count > 0 ? lock_slots(saved, holder) : -1;
}

/* Send the return of seats that are marked `.returning`. Returns a result code. */
static int complete_return(struct offline_call *call, const struct saved_seat *saved) {
    int code;
    for (struct route *route = call->client->routes;
         !(code = choose_issuing_route(call, saved, route));) {
        call->side = ANY_POOL, call->server = NULL; /* the previous seats may be another pool's */
        code = send_return(call, saved->id, saved->ticket);
        int is_elsewhere = code == LICRAFT_NOT_AUTHORIZED || !strcmp(call->denial, "not_found");
        if (!code || !is_elsewhere || !(route = call->session.route->next)) break;
    }
    if (!code) mark_returned(call->client, saved->id);
    return code;
}

/* Return the seats that the pool has just granted in `call->reply`, which were never saved. If that
   fails, the `.asked` file remains for a later attempt. Returns a result code. */
static int return_unsaved(struct offline_call *call, const char *id) {
    char *ticket = decode_signed(call->reply, NULL, 0);
    int code = send_return(call, id, json_validate(ticket));
    if (!code) forget_saved(call->client, id);
    free(ticket);
    return code;
}

/* Return any seats that the pool granted to a request whose response was lost. Returns a result
   code. */
static int cancel_request(struct offline_call *call, const struct saved_seat *asked) {
    struct text about = {0};
    char user[FEATURE_SIZE], host[FEATURE_SIZE], mark[48];
    if (*file_fingerprint(call->client, asked->id, ".seat", mark) ||
        was_checked_in(call->client, asked->id)) {
        remove_saved(call->client, asked->id, ".asked"); /* the response did arrive */
        return LICRAFT_OK;
    }
    int code = fetch_pool_key(call);
    if (code || !choose_issuing_pool(call, asked)) return code;
    json_string(json_member(asked->ticket, "user"), user, sizeof user);
    json_string(json_member(asked->ticket, "host"), host, sizeof host);
    add_json(&about, "{'user':^,'host':^}", user, host);
    code = about.data ? request_offline_seats(call, asked, about.data, NULL, 0) : LICRAFT_FAILED;
    free(about.data);
    if (!code) return return_unsaved(call, asked->id);
    if (*call->denial && !call->unknown) forget_saved(call->client, asked->id);
    return code;
}

/* Complete the operation that left a file with this `ending`, unless it is still running in another
   process. Returns a result code. */
static int finish_operation(struct offline_call *call, const struct saved_seat *saved,
                            const char *ending) {
    struct seat holder = {0};
    char mark[48];
    int code;
    *call->denial = 0;
    if (lock_all_slots(call->client, saved, &holder) <= 0 ||
        !*file_fingerprint(call->client, saved->id, ending, mark))
        code = set_error(&call->why, LICRAFT_INVALID,
                         "another program on this machine is returning the seat");
    else if (strcmp(ending, ".asked")) code = complete_return(call, saved);
    else code = cancel_request(call, saved);
    unlock_seat(&holder);
    return code;
}

/* Complete interrupted checkouts and returns, because the pool may hold seats that nobody uses.
   Also delete the records of returned seats that have expired. Returns LICRAFT_UNAVAILABLE if the
   pool did not respond, and otherwise LICRAFT_OK. */
static int finish_interrupted(struct offline_call *call) {
    static const char *const endings[] = {".returned", ".returning", ".asked"};
    struct route *route = call->session.route;
    int code = LICRAFT_OK;
    for (int i = 0; i < 3; i++) {
        struct saved_walk walk = {call->client, endings[i], {0}, 0};
        struct saved_seat saved = {0};
        while (next_saved(&walk, &saved)) {
            if (i < 2 && offline_time_left(&saved) <= 0)
                forget_if_expired(call->client, saved.id, endings[i]);
            else if (i > 0 && !saved.by_text && code != LICRAFT_UNAVAILABLE &&
                     may_have_issued(&call->session, &saved))
                code = finish_operation(call, &saved, endings[i]);
            choose_route(call, route);
        }
    }
    return code == LICRAFT_UNAVAILABLE ? code : LICRAFT_OK;
}

/* Return the seats in a `.seat` file. Returns a result code. */
static int return_saved(struct offline_call *call, struct saved_seat *saved, const char *name) {
    struct client *client = call->client;
    struct seat holder = {0};
    int locked = lock_all_slots(client, saved, &holder), confirmed = is_confirmed(client, saved);
    *call->denial = 0;
    if (locked < 0) return directory_error(call, "lock", WITH_LOCKS);
    if (!locked)
        return set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: a program on this machine is still using the seat: close that "
                         "program first",
                         name);
    /* Disable the seats first, so that no failure leaves them usable after the pool has granted
       them to someone else. */
    int is_repeated = was_checked_in(client, saved->id);
    if (!is_repeated && !begin_return(client, saved->id)) {
        unlock_seat(&holder);
        return directory_error(call, "return", "");
    }
    int code = complete_return(call, saved);
    licraft_error why = call->why;
    if (code && (call->unknown || is_repeated)) {
        code = set_error(&call->why, LICRAFT_UNAVAILABLE,
                         "%.128s can no longer be used on this machine, but the pool has not "
                         "confirmed the return, so try again later: %s",
                         name, why.text);
    } else if (code) {
        undo_return(client, saved->id, confirmed);
        set_error(&call->why, code, "%.128s was not returned: %s", name, why.text);
    }
    unlock_seat(&holder);
    return code;
}

/* Return all offline seats whose feature or ID is `name`, and repeat unconfirmed returns. Seats of
   another pool are an error only if there are no others. Returns a result code. */
static int return_offline(struct offline_call *call, const char *name) {
    int returned = 0, failed = 0;
    int code = set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: this machine has no such seat offline", name);
    for (int again = 1; again >= 0; again--) {
        struct saved_walk walk = {call->client, again ? ".returning" : ".seat", {0}, 0};
        struct saved_seat saved = {0};
        while (next_saved(&walk, &saved)) {
            if (failed || is_activation(&saved) ||
                (strcmp(saved.id, name) && !is_for_feature(&saved, name)) ||
                (!again && !is_own_seat(call->client, &saved, &call->traits)))
                continue;
            code = again ? finish_operation(call, &saved, walk.ending)
                         : return_saved(call, &saved, name);
            returned |= !code;
            failed = code && strcmp(call->denial, "not_found");
        }
    }
    if (failed || !returned) return code;
    finish_interrupted(call);
    return set_error(&call->why, LICRAFT_OK, "returned the offline seats of %.128s", name);
}


/* ---- Checking seats out for offline use, and the public functions for offline seats ----
   licraft/client/local/offline.py implements the same logic. */

#define MAX_OFFLINE_SEATS 100

struct offline_order {
    const char *version;
    char *required;
    double seconds;   /* 0 for the default */
    struct seat seat; /* the client, feature and count; on success, also the terms and expiry */
};

/* Set the expiry of new or renewed seats, limited to their license proof, and describe it. */
static void report_period(struct offline_call *call, const struct saved_seat *saved,
                          struct seat *seat) {
    struct ticket_period period = read_period(saved);
    char older[200] = "", time[32];
    set_offline_expiry(saved, seat);
    if (period.proof_end_s > 0) {
        seat->ttl = max_of(0, seat->ttl - (period.until_s - period.proof_end_s));
        format_iso_time(period.proof_end_s, seat->until);
    }
    if (period.older_clients_end_s > 0)
        snprintf(older, sizeof older,
                 "; after %s, verifying clients up to 0.5.1 need `licraft offline refresh`",
                 format_iso_time(period.older_clients_end_s, time));
    set_error(&call->why, LICRAFT_OK, "%.128s: %ld checked out for offline use until %s%s%s%s",
              seat->feature, seat->count, seat->until,
              *period.shortened ? "; the period is shorter than requested: " : "", period.shortened,
              older);
}

/* Verify the ticket in `call->reply`, and save it. `fresh` has the checkout's ID and the time of
   the request. Returns a result code. */
static int save_granted(struct offline_call *call, struct offline_order *order,
                        struct saved_seat *fresh, const struct saved_seat *previous) {
    struct seat *seat = &order->seat;
    licraft_error why;
    fresh->signed_text = copy_value(call->reply), fresh->paid = call->paid;
    int code = read_ticket(fresh, seat, &call->traits, &why);
    if (code == LICRAFT_NOT_PROVED && !json_member(fresh->ticket, "code"))
        set_error(&why, code, "it has no license proof: " NO_PROOF_CAUSES);
    if (!code) code = check_saved_terms(fresh, seat, order->version, order->required, &why);
    if (code)
        set_error(&call->why, code, "the offline seat of %.128s cannot be used: %s", seat->feature,
                  why.text);
    else if ((code = save_grant(call->client, fresh, previous)) == LICRAFT_LOST)
        set_error(&call->why, code, "%.128s: it was given back", seat->feature);
    else if (code) directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    else report_period(call, fresh, seat);
    free_saved(fresh);
    return code;
}

/* Extend seats that this machine already has. Returns a result code. */
static int extend_saved(struct offline_call *call, struct offline_order *order,
                        const struct saved_seat *saved) {
    struct saved_seat fresh;
    struct text body = {0};
    char path[ID_SIZE + 30], until[32];
    double count = json_number(json_member(saved->ticket, "count"), 0);
    *call->denial = 0;
    read_license(&order->seat, saved->ticket);
    if (count != (double)order->seat.count ||
        check_saved_terms(saved, &order->seat, order->version, order->required, NULL))
        return set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: this machine has %.0f offline until %s%s: return that checkout "
                         "first",
                         order->seat.feature, count, format_offline_expiry(saved, until),
                         count == (double)order->seat.count ? ", with another version or options"
                                                            : "");
    begin_saved(&fresh, saved->id);
    build_renewal(saved, &call->traits,
                  order->seconds > 0 ? order->seconds : read_period(saved).requested_s, path,
                  &body);
    int code = post_to_pool(call, path, &body, "ticket");
    if (!strcmp(call->denial, "removed")) mark_returned(call->client, saved->id);
    if (call->unknown) remove_saved(call->client, saved->id, ".held"); /* verify before next use */
    return code ? code : save_granted(call, order, &fresh, saved);
}

/* Generate an ID that is short enough to type, such as `k3m77qpx`. */
static int make_offline_id(char *into) {
    unsigned char bytes[8];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    for (int i = 0; i < 8; i++) into[i] = "abcdefghijklmnopqrstuvwxyz234567"[bytes[i] % 32];
    into[8] = 0;
    return 1;
}

/* Send the request that `asked` describes, and save or return the seats. Returns a result code. */
static int request_and_save(struct offline_call *call, struct offline_order *order,
                            const struct saved_seat *asked) {
    struct client *client = call->client;
    struct saved_seat fresh;
    begin_saved(&fresh, asked->id);
    int code = request_offline_seats(call, asked, client->about, order->required, order->seconds);
    if (code) {
        if (!call->unknown) forget_saved(client, asked->id);
    } else if ((code = save_granted(call, order, &fresh, asked))) {
        licraft_error why = call->why;
        return_unsaved(call, asked->id);
        call->why = why;
    } else {
        remove_saved(client, asked->id, ".asked");
    }
    return code;
}

/* Check out new seats. The request is saved first, so that a later call can return the seats if the
   response is lost. Returns a result code. */
static int take_new(struct offline_call *call, struct offline_order *order) {
    struct client *client = call->client;
    struct saved_seat asked;
    struct seat holder = {0};
    struct text ticket = {0};
    char id[9];
    if (!make_offline_id(id))
        return set_error(&call->why, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    begin_saved(&asked, id);
    add_json(&ticket,
             "{'id':?,'feature':?,'count':#,'pool':'','pool_key':?,'key':'','machine':[],"
             "'taken':0,'until':0,'user':^,'host':^,'version':?}",
             id, order->seat.feature, (double)order->seat.count,
             call->side == AT_SITE ? call->site_key : call->pool_key,
             client->given[USER], client->given[HOST], order->version ? order->version : "");
    if (!(asked.ticket = ticket.data))
        return set_error(&call->why, LICRAFT_FAILED, "no memory for a request");
    make_directories(client->directory);
    int code = lock_all_slots(client, &asked, &holder) > 0 && write_saved(client, &asked, ".asked")
                   ? request_and_save(call, order, &asked)
                   : directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    unlock_seat(&holder);
    free_saved(&asked);
    return code;
}

/* Like `take_new`. A parent pool is preferred to its site, whose offline seats have no license
   proof and end with its lease. */
static int take_from_best_pool(struct offline_call *call, struct offline_order *order) {
    choose_side(call, *call->pool_key ? AT_PARENT : AT_SITE);
    if (call->side == AT_SITE && call->client->proves)
        return set_error(&call->why, LICRAFT_NOT_PROVED,
                         "%.128s: an offline seat from a site has no license proof, and the parent "
                         "pool %s is unavailable or not among the configured servers",
                         order->seat.feature, call->parent);
    int code = take_new(call, order);
    if (code != LICRAFT_NO_SEATS || call->side != AT_PARENT || call->unknown ||
        call->client->proves)
        return code;
    licraft_error why = call->why;
    choose_side(call, AT_SITE); /* its floor may have unused seats */
    code = take_new(call, order);
    int is_denied = code == LICRAFT_NO_SEATS || code == LICRAFT_UNKNOWN_FEATURE ||
                    code == LICRAFT_NOT_LICENSED || code == LICRAFT_DENIED;
    return is_denied ? (call->why = why).code : code;
}

/* Renew this machine's offline seats of a feature, or check out new ones. Returns a result code. */
static int take_offline(struct offline_call *call, struct offline_order *order) {
    struct saved_walk walk = {call->client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int code, has_seats = 0;
    if ((code = fetch_pool_key(call)) || (code = finish_interrupted(call))) return code;
    if ((code = fetch_pool_key(call))) return code; /* a return may have used another route */
    while (next_saved(&walk, &saved)) {
        if (has_seats || !is_for_feature(&saved, order->seat.feature) ||
            !is_own_seat(call->client, &saved, &call->traits) || !choose_issuing_pool(call, &saved))
            continue;
        if (offline_time_left(&saved) <= 0 && forget_if_expired(call->client, saved.id, ".seat"))
            continue;
        code = extend_saved(call, order, &saved);
        has_seats = !code || (strcmp(call->denial, "removed") && strcmp(call->denial, "not_found"));
    }
    return has_seats ? code : take_from_best_pool(call, order);
}

/* Like `take_offline`, at the pool from which this machine has the feature, or else at the first
   that has it. */
static int take_offline_anywhere(struct offline_call *call, struct offline_order *order) {
    struct client *client = call->client;
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    struct pool_failures failures = {0};
    struct route *first = recall_route(client, order->seat.feature);
    if (client->unreachable.code) return (call->why = client->unreachable).code;
    while (has_several_routes(client) && next_saved(&walk, &saved))
        if (is_for_feature(&saved, order->seat.feature) &&
            is_own_seat(client, &saved, &call->traits) &&
            !choose_issuing_route(call, &saved, client->routes))
            first = call->session.route;
    for (struct route *route = first; route; route = next_route(client, first, route)) {
        choose_route(call, route);
        int code = take_offline(call, order);
        if (!rank_pool_failure(code) || call->unknown) return code;
        add_pool_failure(&failures, client, route, &call->why);
    }
    return report_pool_failures(&failures, client, &call->why);
}

/* Start the client and open a session. Returns a result code. Always call `end_offline_call`. */
static int begin_offline_call(struct offline_call *call, licraft_client *handle,
                              const char *feature) {
    if (!feature || !*feature)
        return set_error(&call->why, LICRAFT_INVALID, "no feature was specified");
    if (strlen(feature) >= FEATURE_SIZE)
        return set_error(&call->why, LICRAFT_INVALID, "the feature name is too long");
    if (!CAN_PROVE)
        return set_error(
            &call->why, LICRAFT_INVALID,
            "offline seats: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (!(call->client = retain_client(handle)))
        return set_error(&call->why, LICRAFT_INVALID,
                         "the client is closed or belongs to another process");
    lock();
    int code = start_client(call->client, &call->why);
    unlock();
    if (code) return code;
    if (!call->client->directory)
        return set_error(&call->why, LICRAFT_FAILED,
                         "this user has no home directory for offline seats; set LICRAFT_OFFLINE");
    find_traits(&call->traits, "");
    int is_open = call->client->unreachable.code || session_open(&call->session, call->client);
    call->session.route = call->client->routes;
    if (is_open) return LICRAFT_OK;
    return set_error(&call->why, LICRAFT_FAILED, "no memory for connections");
}

/* Release the resources of a call, and report its result. */
static int end_offline_call(struct offline_call *call, int code, licraft_report *report,
                            licraft_report *into) {
    if (call->session.client) session_close(&call->session);
    if (call->client) lock(), unlock_and_release(call->client);
    free(call->reply);
    if (code) empty_report(report, LICRAFT_REFUSED);
    report->code = code;
    strcpy(report->text, call->why.text);
    copy_report(report, into);
    return code;
}

int32_t licraft_offline_take(licraft_client *handle, const char *feature, int32_t count,
                             const char *version, const char *options, int64_t seconds,
                             licraft_report *into) {
    struct offline_call call = {0};
    struct offline_order order = {0};
    licraft_report report;
    int code;
    if (count < 1 || count > MAX_OFFLINE_SEATS)
        code = set_error(&call.why, LICRAFT_INVALID, "count: expected 1 to %d, found %ld",
                         MAX_OFFLINE_SEATS, (long)count);
    else if (seconds < 0 || (double)seconds > MAX_TTL_S)
        code = set_error(&call.why, LICRAFT_INVALID, "seconds: expected 0 to %.0f (366 days)",
                         MAX_TTL_S);
    else if (version && strlen(version) >= FEATURE_SIZE)
        code = set_error(&call.why, LICRAFT_INVALID, "the version is too long");
    else code = parse_required_options(options, &order.required, &call.why);
    if (!code && !(code = begin_offline_call(&call, handle, feature))) {
        order.version = version && *version ? version : NULL, order.seconds = (double)seconds;
        order.seat.client = call.client, order.seat.count = count;
        strcpy(order.seat.feature, feature);
        code = take_offline_anywhere(&call, &order);
    }
    empty_report(&report, LICRAFT_GRANTED);
    report.left_ms = report.ttl_ms = (int64_t)(order.seat.ttl * 1000);
    report.license_days = order.seat.license_days;
    free(order.required);
    free(order.seat.options);
    return end_offline_call(&call, code, &report, into);
}

int32_t licraft_offline_return(licraft_client *handle, const char *feature, licraft_report *into) {
    struct offline_call call = {0};
    licraft_report report;
    int code = begin_offline_call(&call, handle, feature);
    empty_report(&report, LICRAFT_ENDED);
    return end_offline_call(&call, code ? code : return_offline(&call, feature), &report, into);
}


/* ---- The system's proxy and its exceptions, which apply only to activation services ---- */

/* Copy the host of a normalized URL into URL_SIZE bytes. Returns the text that follows it. */
static const char *copy_url_host(const char *url, char *into) {
    const char *host = strstr(url, "://") + 3;
    size_t size = *host == '[' ? strcspn(host, "]") + 1 : strcspn(host, ":/");
    snprintf(into, URL_SIZE, "%.*s", (int)size, host);
    return host + strlen(into);
}

/* Copy a list's next entry into URL_SIZE bytes, in lowercase. Returns 0 at the end of the list. */
static int next_exception(const char **list, const char *separators, char *into) {
    if (!*list) return 0;
    size_t length = strcspn(*list += strspn(*list, separators), separators);
    snprintf(into, URL_SIZE, "%.*s", (int)length, *list);
    to_lower(into);
    *list += length;
    return length > 0;
}

#if defined _WIN32
/* Winsock is loaded at run time, so that applications need not link with it. */
static int parse_ip_family(int family, const char *text, void *into) {
    typedef int(WSAAPI * parser)(int, const char *, void *);
    HMODULE library = LoadLibraryExW(L"ws2_32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    parser parse = library ? (parser)(void (*)(void))GetProcAddress(library, "inet_pton") : NULL;
    return parse ? parse(family, text, into) : 0;
}

/* Append a text value of Internet Options. */
static void add_internet_option(struct text *text, HKEY key, const wchar_t *name) {
    DWORD size = 0;
    if (RegQueryValueExW(key, name, NULL, NULL, NULL, &size)) return;
    wchar_t *value = calloc(size / 2 + 2, sizeof *value); /* it may not end with a NUL */
    if (value && !RegQueryValueExW(key, name, NULL, NULL, (BYTE *)value, &size))
        add_wide(text, value);
    free(value);
}

/* Match a pattern in which `*` stands for any characters. */
static int matches_wildcards(const char *pattern, const char *text) {
    for (const char *after_star = NULL, *retry = text; *text;) {
        if (*pattern == '*') after_star = ++pattern, retry = text;
        else if (*pattern == *text) pattern++, text++;
        else if (after_star) pattern = after_star, text = ++retry;
        else return 0;
    }
    return !pattern[strspn(pattern, "*")];
}

/* Match a URL against ProxyOverride, whose entries are `<local>` or `[scheme://]host[:port]`. */
static int matches_proxy_override(const char *list, const char *url) {
    char host[URL_SIZE], entry[URL_SIZE], subject[URL_SIZE + 40];
    const char *rest = copy_url_host(url, host), *scheme = is_https(url) ? "https://" : "http://";
    long port = *rest == ':' ? strtol(rest + 1, NULL, 10) : is_https(url) ? 443 : 80;
    while (next_exception(&list, ";" BLANKS, entry)) {
        const char *colon = strrchr(entry, ':');
        snprintf(subject, sizeof subject, colon && !strpbrk(colon, "/]") ? "%s%s:%ld" : "%s%s",
                 strstr(entry, "://") ? scheme : "", host, port);
        if (strcmp(entry, "<local>") ? matches_wildcards(entry, subject) : !strpbrk(host, ".:"))
            return 1;
    }
    return 0;
}

/* Add the proxy of Internet Options: `host:port`, or one such entry for each scheme. */
static void add_windows_proxy(struct text *proxy, const char *url) {
    DWORD is_enabled = 0, size = sizeof is_enabled;
    struct text all = {0}, exceptions = {0};
    HKEY key;
    if (RegOpenKeyExW(HKEY_CURRENT_USER,
                      L"Software\\Microsoft\\Windows\\CurrentVersion\\Internet Settings", 0,
                      KEY_READ, &key))
        return;
    if (!RegQueryValueExW(key, L"ProxyEnable", NULL, NULL, (BYTE *)&is_enabled, &size) &&
        is_enabled)
        add_internet_option(&all, key, L"ProxyServer");
    add_internet_option(&exceptions, key, L"ProxyOverride");
    RegCloseKey(key);
    const char *entry = matches_proxy_override(exceptions.data, url) ? NULL : all.data;
    if (entry && strchr(entry, '=') && (entry = strstr(entry, is_https(url) ? "https=" : "http=")))
        entry = strchr(entry, '=') + 1;
    if (entry) add_bytes(proxy, entry, strcspn(entry, ";"));
    free(all.data), free(exceptions.data);
}
#else
#include <arpa/inet.h>
#include <sys/socket.h>
#define parse_ip_family inet_pton
#define add_windows_proxy(proxy, url) (void)0
#endif

/* Parse an IP address, without its brackets, zone and prefix length. Returns its bits, or 0. */
static int parse_ip(const char *text, unsigned char into[16]) {
    char bare[URL_SIZE];
    text += *text == '[';
    snprintf(bare, sizeof bare, "%.*s", (int)strcspn(text, "]%/"), text);
    if (parse_ip_family(AF_INET, bare, into) == 1) return 32;
    return parse_ip_family(AF_INET6, bare, into) == 1 ? 128 : 0;
}

/* Return whether an IP address is `network`, or is in it if that has a prefix length. */
static int is_in_network(const unsigned char *address, int bits, const char *network) {
    unsigned char base[16];
    const char *slash = strchr(network, '/');
    long prefix = slash ? strtol(slash + 1, NULL, 10) : bits;
    if (slash && (!slash[1] || slash[1 + strspn(slash + 1, DIGITS)])) return 0;
    if (parse_ip(network, base) != bits || prefix > bits) return 0;
    for (int i = 0; i < prefix; i++)
        if ((address[i / 8] ^ base[i / 8]) & 0x80 >> i % 8) return 0;
    return 1;
}

/* Return whether a host name is `domain` or is below it. Dots around either do not count. */
static int is_in_domain(const char *host, const char *domain) {
    domain += strncmp(domain, "*.", 2) ? strspn(domain, ".") : 2;
    size_t size = strlen(host), length = strlen(domain);
    size -= size && host[size - 1] == '.', length -= length && domain[length - 1] == '.';
    return length && length <= size && !strncmp(host + size - length, domain, length) &&
           (length == size || host[size - length - 1] == '.');
}

/* Match a URL against `no_proxy` by curl's rules. `*.example.com` also counts as a domain. */
static int matches_no_proxy(const char *list, const char *url) {
    char host[URL_SIZE], entry[URL_SIZE];
    unsigned char address[16];
    copy_url_host(url, host);
    int bits = parse_ip(host, address);
    while (next_exception(&list, "," BLANKS, entry))
        if (!strcmp(entry, "*") ||
            (bits ? is_in_network(address, bits, entry) : is_in_domain(host, entry)))
            return 1;
    return 0;
}

/* Give a client the system's proxy for a normalized URL. Returns a result code and sets `why`. */
static int use_system_proxy(struct client *client, const char *url, licraft_error *why) {
    struct text proxy = {0}, exceptions = {0}, whole = {0};
    if (!add_variable(&proxy, is_https(url) ? "https_proxy" : "http_proxy") &&
        !(is_https(url) && add_variable(&proxy, "HTTPS_PROXY")))
        add_windows_proxy(&proxy, url);
    add(&exceptions, "localhost,127.0.0.1,[::1],");
    if (!add_variable(&exceptions, "no_proxy")) add_variable(&exceptions, "NO_PROXY");
    if (proxy.data && *proxy.data && !matches_no_proxy(exceptions.data, url))
        add(&whole, strstr(proxy.data, "://") ? "" : "http://"), add(&whole, proxy.data);
    int code = whole.data ? read_proxy(client, whole.data, "the system's proxy", why) : LICRAFT_OK;
    free(proxy.data), free(exceptions.data), free(whole.data);
    return code;
}



/* ---- Activation keys. An activation is an offline seat whose ticket names the vendor's service.
   licraft/client/local/activation_service.py implements the same requests. ---- */

#define MAX_PASTED_KEY 4096

/* Prepare a client that has none of the settings for the customer's pool. Returns a result code and
   sets `why`. */
static int prepare_service_client(struct client *client, const char *url, licraft_error *why) {
    struct text ca_file = {0};
    int code;
    client->is_service = 1;
    if (!(client->routes = calloc(1, sizeof *client->routes)))
        return set_error(why, LICRAFT_FAILED, "no memory for a request");
    if ((code = read_servers(client->routes, url, why))) return code;
    if (!client->routes->servers)
        return set_error(why, LICRAFT_INVALID, "no activation service was specified");
    add_variable(&ca_file, "SSL_CERT_FILE");
    if ((client->given[CA_FILE] = ca_file.data) && !transport_check_ca(client))
        return set_error(why, LICRAFT_INVALID, "SSL_CERT_FILE cannot be read");
    code = use_system_proxy(client, client->routes->servers->url, why);
    return code ? code : transport_init(client, why);
}

/* Send an idempotent request, which ends when `owner` is canceled. Unless `ticket` is NULL, it gets
   the response's ticket, which the caller frees. Returns a result code, which is LICRAFT_LOST if
   the activation has ended, and sets `why`. */
static int post_to_service(struct session *owner, const char *url, const char *path,
                           const char *body, double timeout_s, char **ticket, licraft_error *why) {
    struct client *client = body ? calloc(1, sizeof *client) : NULL;
    struct session session;
    struct response response;
    licraft_error error;
    if (!client || !cond_create(&client->changed))
        return free(client), set_error(why, LICRAFT_FAILED, "no memory for a request");
    int code = prepare_service_client(client, url, why);
    if (code) return destroy_client(client), code;
    if (session_open(&session, client)) {
        struct server *server = client->routes->servers;
        session.owner = owner;
        call_server(&session, server, path, body, timeout_s, -1, &response);
        enum outcome outcome =
            classify_response(client, server, &response, ticket ? "ticket" : NULL, &error);
        int has_ended = json_equals(json_member(response.body, "code"), "removed");
        int is_unknown = json_equals(json_member(response.body, "code"), "not_found");
        if (outcome == FINAL && is_unknown && !ticket)
            code = LICRAFT_OK; /* a new service has no place to free for the returned ticket */
        else if (outcome == TRY_NEXT)
            code = set_error(why, LICRAFT_UNAVAILABLE, SERVICE_IS_DOWN " (%s)", error.text);
        else if (outcome != DONE)
            code = set_error(why, has_ended ? LICRAFT_LOST : error.code, "%s", error.text);
        else if (ticket) *ticket = copy_value(json_member(response.body, "ticket"));
        free(response.text);
    } else {
        code = set_error(why, LICRAFT_FAILED, "no memory for connections");
    }
    session_close(&session);
    destroy_client(client);
    return code;
}

/* Return a time for the key that is being entered, which is later than that of all others. */
static double choose_entered_s(const struct client *client) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    double entered_s = wall_s();
    while (next_saved(&walk, &saved)) entered_s = max_of(entered_s, saved.activation.entered_s + 1);
    return entered_s;
}

/* Verify and save the ticket in `fresh->signed_text`. Returns a result code. */
static int save_activation(struct offline_call *call, struct saved_seat *fresh, struct seat *seat) {
    char *content = decode_signed(fresh->signed_text, NULL, 0);
    licraft_error why = {LICRAFT_NOT_PROVED, "it is not an activation"};
    json_string(json_member(json_validate(content), "id"), fresh->id, sizeof fresh->id);
    free(content);
    int is_named = *fresh->id && !fresh->id[strspn(fresh->id, "abcdefghijklmnopqrstuvwxyz234567")];
    if (!is_named || read_activation_ticket(fresh, seat, &call->traits, &why) ||
        !is_activation(fresh))
        return set_error(&call->why, why.code, "the activation of %.128s cannot be used: %s",
                         seat->feature, why.text);
    make_directories(call->client->directory);
    fresh->activation.entered_s = choose_entered_s(call->client);
    remove_saved(call->client, fresh->id, ".returned"); /* a client of 1.0 gave up a refused one */
    if (save_grant(call->client, fresh, NULL))
        return directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    set_offline_expiry(fresh, seat);
    return set_error(&call->why, LICRAFT_OK, "%.128s is activated", seat->feature);
}

int32_t licraft_activate(licraft_client *handle, const char *feature, const char *key,
                         const char *url, licraft_report *into) {
    struct offline_call call = {0};
    struct saved_seat fresh = {0};
    struct seat seat = {0};
    struct text body = {0};
    licraft_report report;
    int code = key && strlen(key) <= MAX_PASTED_KEY
                   ? begin_offline_call(&call, handle, feature)
                   : set_error(&call.why, LICRAFT_INVALID, "this is not an activation key");
    if (!code) {
        struct session owner = {.client = call.client};
        seat.client = call.client, seat.count = 1;
        strcpy(seat.feature, feature);
        begin_saved(&fresh, "");
        add_json(&body, "{'key':?,'feature':?,", key, feature);
        add_machine(&body, &call.traits), add_machine_identity(&body, call.client, &call.traits);
        code = post_to_service(&owner, url ? url : "", "/v1/activations", body.data,
                               SERVICE_TIMEOUT_S, &fresh.signed_text, &call.why);
    }
    if (!code) code = save_activation(&call, &fresh, &seat);
    empty_report(&report, LICRAFT_GRANTED);
    report.left_ms = report.ttl_ms = (int64_t)(seat.ttl * 1000);
    free(body.data), free(seat.options);
    free_saved(&fresh);
    return end_offline_call(&call, code, &report, into);
}

/* Release this machine at the service of an activation. Returns a result code. */
static int deactivate_saved(struct offline_call *call, const struct saved_seat *saved) {
    struct session owner = {.client = call->client};
    struct text body = {0};
    char key[KEY_SIZE + 1], url[URL_SIZE], path[ID_SIZE + 30];
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    json_string(json_member(saved->ticket, "pool"), url, sizeof url);
    add_json(&body, "{'key':?}", key);
    snprintf(path, sizeof path, "/v1/offline/%s/return", saved->id);
    int code = post_to_service(&owner, url, path, body.data, SERVICE_TIMEOUT_S, NULL, &call->why);
    free(body.data);
    if (!code) mark_returned(call->client, saved->id);
    return code;
}

/* Release all of this machine's activations of a feature. Returns a result code. */
static int deactivate(struct offline_call *call, const char *feature) {
    struct saved_walk walk = {call->client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int code = LICRAFT_OK, count = 0;
    while (next_saved(&walk, &saved))
        if (!code && is_for_feature(&saved, feature) &&
            is_own_activation(call->client, &saved, &call->traits))
            count++, code = deactivate_saved(call, &saved);
    if (code) return code;
    return set_error(&call->why, count ? LICRAFT_OK : LICRAFT_INVALID, "%.128s is %s", feature,
                     count ? "deactivated" : "not activated on this machine");
}

int32_t licraft_deactivate(licraft_client *handle, const char *feature, licraft_report *into) {
    struct offline_call call = {0};
    licraft_report report;
    int code = begin_offline_call(&call, handle, feature);
    empty_report(&report, LICRAFT_ENDED);
    return end_offline_call(&call, code ? code : deactivate(&call, feature), &report, into);
}
