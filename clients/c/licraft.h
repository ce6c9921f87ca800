/* Hold seats of a licraft pool, from C and from all languages that can call C.

   SPDX-License-Identifier: Apache-2.0
   SPDX-FileCopyrightText: The licraft maintainers

   Copy licraft.h and licraft.c into your program, and link it with libcurl and threads:

       cc program.c licraft.c -lcurl -lpthread

   docs/c.rst has other ways, and an example. With -DLICRAFT_PRIVATE other parts of the process do
   not see these functions: so a program and its plugins can each have a copy.

   Every function may be called from any thread, but not from a signal's handler. In a child process
   made by fork a seat of its parent is not valid, and nothing here touches it; the child may open a
   client of its own. */

#ifndef LICRAFT_H
#define LICRAFT_H

#include <stdint.h>

#if defined LICRAFT_SHARED && defined _WIN32
#define LICRAFT_API __declspec(dllexport)
#elif defined LICRAFT_SHARED && defined __GNUC__
#define LICRAFT_API __attribute__((visibility("default")))
#elif defined LICRAFT_PRIVATE && defined __GNUC__ && !defined _WIN32
#define LICRAFT_API __attribute__((visibility("hidden")))
#else
#define LICRAFT_API
#endif

#ifdef __cplusplus
extern "C" {
#endif

/* What went wrong. The values never change their meaning. */
enum {
    LICRAFT_OK = 0,
    LICRAFT_NO_SEATS = 1,        /* not enough seats are free */
    LICRAFT_UNKNOWN_FEATURE = 2, /* the pool has no such feature */
    LICRAFT_NOT_LICENSED = 3,    /* the license has expired, or does not cover this version */
    LICRAFT_NOT_AUTHORIZED = 4,  /* the access token is missing or wrong */
    LICRAFT_NOT_PROVED = 5,      /* no server has proved that the vendor licensed its pool */
    LICRAFT_INVALID = 6,         /* an argument or a setting cannot be used */
    LICRAFT_UNAVAILABLE = 7,     /* no license server could answer */
    LICRAFT_DENIED = 8,          /* denied for another reason */
    LICRAFT_LOST = 9,            /* the seat was held, and is lost */
    LICRAFT_FAILED = 10          /* this machine has no memory or no random numbers left */
};

/* Handles are numbers, and no addresses. They may be freed in any order and more than once, and
   used afterwards: then a seat is not held, and a client is closed. NULL counts as freed. */
typedef struct licraft_client licraft_client;
typedef struct licraft_seat licraft_seat;


/* ---- Requests and events. Texts are UTF-8, and are copied. A `wait_ms` of -1 has no end. ---- */

/* It grows when something is added here. licraft_version() has that of the loaded library. */
#define LICRAFT_VERSION 4

/* What has happened to a seat. Later versions may know more: ignore those. */
enum {
    LICRAFT_NOTHING = 0, /* nothing yet */
    LICRAFT_GRANTED = 1,
    LICRAFT_REFUSED = 2, /* for good: `code` and `text` say why */
    LICRAFT_WARNING = 3, /* it ends in `left_ms`; with `held` 0 a new seat is asked for */
    LICRAFT_RESUMED = 4, /* the warning is over */
    LICRAFT_ENDED = 5,   /* lost for good, or given back: stop working */
    LICRAFT_CLOSED = 6,  /* the client is closed: no more events come */
    LICRAFT_QUEUED = 7,  /* the request waits, and has a new `place` */
    LICRAFT_ASKED = 8,   /* a colleague asks for the seat, or its time limit is near: show `text` */
    /* The CA certificate in `ca_file` expires within 30 days: show or log `text`. The seat stays.
       A client reports it at most once a day, after LICRAFT_GRANTED. */
    LICRAFT_CA_EXPIRING = 9
};

/* An event, or how a seat is now: 696 bytes on all systems, without gaps. Set `size` to
   sizeof(licraft_report): no more is filled. New members come at the end. */
typedef struct licraft_report {
    uint32_t size;
    int32_t event;
    int32_t code;         /* LICRAFT_OK, or why it is refused or has ended */
    int32_t held;         /* 1: work may go on */
    uint64_t tag;         /* as given to licraft_request */
    int64_t left_ms;      /* for how long it stays held if nothing renews it */
    int64_t ttl_ms;       /* for how long a renewal counts */
    int32_t place;        /* in the queue, from 1; 0: not known */
    int32_t license_days; /* from the grant to the license's last day; -1: not known, or none */
    char server[136];     /* the name of the server that has it; empty for an offline seat */
    char text[512];       /* one line for people */
} licraft_report;

LICRAFT_API uint32_t licraft_version(void);

/* A client without settings; NULL if there is no memory. licraft_close ends it. */
LICRAFT_API licraft_client *licraft_new(void);

/* Give a setting, before the first request. A `value` of NULL changes nothing.

       servers      URLs separated by commas; else the variable LICRAFT_SERVERS
       token        the access token; without this and `servers`: LICRAFT_TOKEN
       vendor_key   the text of vendor.pub: servers have to prove their license. Up to 5 keys, in
                    one text or in several calls
       ca_file      certificate authorities (PEM) for https; without this and `servers`: the file
                    in LICRAFT_CA; else the system's
       grace        for how many seconds to ask for a new seat when the time of one has run out
       app, user, host, project, display   for administrators, policies and shared seats. The
                    defaults are LICRAFT_APP, the system's user and host, LICRAFT_PROJECT, and
                    LICRAFT_DISPLAY or the desktop session
       client_id    a secret of all programs that share a seat by `share=id`; else
                    LICRAFT_CLIENT_ID; else random

   Returns LICRAFT_OK or LICRAFT_INVALID. There is no need to look: after a wrong name or value each
   request is refused, with the reason. */
LICRAFT_API int32_t licraft_set(licraft_client *client, const char *name, const char *value);

/* Ask for `count` seats of a feature. `cad,sim=2` asks for several features, all or none: then the
   handle is for all of them, and a name without a number has `count`. `version` is the program's
   version, or NULL. Offline seats of this machine come first.

   Returns at once, and NULL only without memory or with a closed client. GRANTED or REFUSED follows
   within `wait_ms` and some 4 s. Free the handle in any case: licraft_checkin or licraft_release.
 */
LICRAFT_API licraft_seat *licraft_request(licraft_client *client, const char *features,
                                          int32_t count, const char *version, int64_t wait_ms,
                                          uint64_t tag);

/* Whether work may go on: 1 or 0. It waits up to `wait_ms` only while that is not decided: during
   the request, and while a new seat is asked for after the machine has slept. `report` may be NULL;
   its `event` is the latest one other than LICRAFT_ASKED and LICRAFT_CA_EXPIRING, which
   licraft_next still gets. */
LICRAFT_API int32_t licraft_held(licraft_seat *seat, int64_t wait_ms, licraft_report *report);

/* Fetch the oldest event of a client's seats, and return its `event`: LICRAFT_NOTHING after
   `wait_ms` or licraft_wake. The other members say how the seat is now. A seat that was freed has
   no events. Fetching is optional: warnings that are over may then be left out. */
LICRAFT_API int32_t licraft_next(licraft_client *client, int64_t wait_ms, licraft_report *report);

/* Have one call of licraft_next return now; if none waits, the next one that would. */
LICRAFT_API void licraft_wake(licraft_client *client);

/* Copy a text about a granted seat into `size` bytes, with a zero at its end. Returns its length,
   which may be more than fits, or -1 if there is none. `feature` is one of several, or NULL.

       id           as administrators see it
       version      the newest version that is licensed
       expires      the license's last day, 2027-12-31; without `vendor_key` in its last 30 days
       options      all options of the license code, as a JSON object
       option.NAME  one of them
       until        the end of an offline seat, 2027-12-31T12:00:00Z
       ask          the text of the latest LICRAFT_ASKED; also for a seat of licraft_checkout
       ca_warning   the text of LICRAFT_CA_EXPIRING while it applies; also for such a seat */
LICRAFT_API int32_t licraft_text(licraft_seat *seat, const char *feature, const char *name,
                                 char *into, int32_t size);

/* Say that the program does not use a seat for now (1), or does again (0). Returns in how many
   milliseconds the pool takes it back, after a WARNING; -1 if it does not. */
LICRAFT_API int64_t licraft_idle(licraft_seat *seat, int32_t idle);

/* As licraft_checkin, but it never waits: the client gives the seat back in the background. Both
   also end a request. */
LICRAFT_API void licraft_release(licraft_seat *seat);


/* ---- Calls that wait, and a function that is called back. Handles are the same as above. ---- */

/* A code from above, and one line of text for people. */
typedef struct licraft_error {
    int code;
    char text[500];
} licraft_error;

/* Fill it with zeros, and set what you need. Texts are copied. */
typedef struct licraft_settings {
    const char *servers;    /* URLs separated by commas; NULL: the variable LICRAFT_SERVERS */
    const char *token;      /* the access token; if both are NULL: LICRAFT_TOKEN */
    const char *ca_file;    /* certificate authorities (PEM) for https; NULL: the system's, or
                               the file in LICRAFT_CA if `servers` is NULL too */
    const char *vendor_key; /* the text of vendor.pub, or of up to 5: servers have to prove their
                               license by one of these keys */
    const char *app;        /* the program's name, for administrators */
    const char *user;       /* who works with it; NULL: the user of this process */
    const char *host;       /* where; NULL: the name of this machine */
    int by_hand;            /* no thread is started: the program calls licraft_heartbeat */

    /* Called once for each seat of licraft_checkout that is lost, for one after the other, on a
       thread that does nothing else; with `by_hand` within licraft_heartbeat. It may take long,
       call any function here, and end the program. */
    void (*on_lost)(licraft_seat *seat, const licraft_error *why, void *context);
    void *context;
} licraft_settings;

/* Begin. `settings` may be NULL: then the two variables say where the pool is. No request is sent.
   Returns NULL if something is wrong, and says what in `error`. Each `error` here may be NULL. */
LICRAFT_API licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error);

/* Give all seats back and end, within 3 s or so. Checkouts that wait in other threads fail, and a
   call of `on_lost` that takes longer is left alone. The client must not be used any more. Its
   seats are not valid; they may still be checked in, which does nothing. NULL is ignored. */
LICRAFT_API void licraft_close(licraft_client *client);

/* Take `count` seats of `feature`, and wait for them up to `wait_s` seconds; if servers do not
   answer, it takes up to 4 s more. `version` is the program's version or NULL. Returns NULL if
   there are none, and says why in `error`. */
LICRAFT_API licraft_seat *licraft_checkout(licraft_client *client, const char *feature, long count,
                                           double wait_s, const char *version,
                                           licraft_error *error);

/* Whether the seat may be used now: 1 or 0. It sends nothing, and never waits for a server. A seat
   of licraft_checkout that is not valid stays so. `why` has the reason. NULL is not valid. */
LICRAFT_API int licraft_valid(licraft_seat *seat, licraft_error *why);

/* For how many seconds the seat stays valid if no server answers any more. */
LICRAFT_API double licraft_remaining(licraft_seat *seat);

/* Give a seat back, within 2 s or so. Returns LICRAFT_OK, or LICRAFT_UNAVAILABLE if no server has
   confirmed it yet: the client goes on trying. NULL, and a seat that was given back, are ignored.
 */
LICRAFT_API int licraft_checkin(licraft_seat *seat);

/* Renew the seats that are due. Only for clients with `by_hand`: call it again after so many
   seconds as it returns, at the latest. It takes some seconds if servers do not answer. */
LICRAFT_API double licraft_heartbeat(licraft_client *client);

#ifdef __cplusplus
}
#endif

#endif
