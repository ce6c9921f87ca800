/* Client library for the licraft floating-license server. It checks out seats from a pool of
   license servers and keeps them renewed. Use it from C, or from any language that can call C.

   SPDX-License-Identifier: Apache-2.0
   SPDX-FileCopyrightText: The licraft maintainers

   Copy licraft.h and licraft.c into your project, and link with libcurl and pthreads:

       cc program.c licraft.c -lcurl -lpthread

   See docs/sell/c.rst for an example, and docs/reference/c-api.rst for other build options.
   -DLICRAFT_PRIVATE gives these functions hidden visibility, so that an application and its plugins
   can each contain a copy.

   All functions are thread-safe, but none may be called from a signal handler. After fork(), the
   parent's seats are not valid in the child, and calls in the child never affect them. The child
   may open its own client. */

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

/* Result codes. Their values are stable across versions. */
enum {
    LICRAFT_OK = 0,
    LICRAFT_NO_SEATS = 1,        /* not enough seats are free */
    LICRAFT_UNKNOWN_FEATURE = 2, /* the pool has no such feature */
    LICRAFT_NOT_LICENSED = 3,    /* the license is missing, has expired, or does not fit */
    LICRAFT_NOT_AUTHORIZED = 4,  /* the access token is missing or incorrect */
    LICRAFT_NOT_PROVED = 5,      /* no server proved that the vendor licensed its pool */
    LICRAFT_INVALID = 6,         /* an argument or a setting is invalid */
    LICRAFT_UNAVAILABLE = 7,     /* no license server could handle the request */
    LICRAFT_DENIED = 8,          /* the request was denied for another reason */
    LICRAFT_LOST = 9,            /* the seat was held but has been lost */
    LICRAFT_FAILED = 10          /* a local failure, such as no memory or no random numbers */
};

/* Opaque handles. Their values are IDs, not addresses, so it is safe to free them in any order, to
   free them twice, and to use them after they are freed. A freed seat behaves as not held, and a
   freed client as closed. NULL behaves like a freed handle. */
typedef struct licraft_client licraft_client;
typedef struct licraft_seat licraft_seat;


/* ---- Asynchronous API: requests and events ----
   Strings are UTF-8, and the library copies them. A `wait_ms` of -1 waits indefinitely. */

/* The API version of this header, which increases with every addition. licraft_version() returns
   the API version of the loaded library. */
#define LICRAFT_VERSION 8

/* The size of a buffer that has room for any feature name. */
#define LICRAFT_FEATURE_SIZE 513

/* The size of a buffer that has room for any machine ID. */
#define LICRAFT_MACHINE_ID_SIZE 88

/* Event types. Later versions may add more, so ignore any that you do not recognize. */
enum {
    LICRAFT_NOTHING = 0, /* no event is available yet */
    LICRAFT_GRANTED = 1,
    LICRAFT_REFUSED = 2, /* the request failed permanently; see `code` and `text` */
    /* The seat may expire in `left_ms`, or, if `held` is 0, it has expired and the client is trying
       to reacquire it. */
    LICRAFT_WARNING = 3,
    LICRAFT_RESUMED = 4, /* the previous warning no longer applies */
    LICRAFT_ENDED = 5,   /* the seat was lost permanently or checked in: stop working */
    LICRAFT_CLOSED = 6,  /* the client is closed; no more events will follow */
    LICRAFT_QUEUED = 7,  /* the request is queued, and its position (`place`) changed */
    /* Another user is asking for the seat, or the pool will soon end it: show `text`. */
    LICRAFT_ASKED = 8,
    /* The pool's CA certificate expires within 30 days: show or log `text`. The seat remains
       valid. A client reports this event at most once a day, after LICRAFT_GRANTED. */
    LICRAFT_CA_EXPIRING = 9
};

/* An event, or the current state of a seat. The struct is 696 bytes on every platform and has no
   padding. Set `size` to sizeof(licraft_report) before the call; the library writes at most that
   many bytes. Future versions add members only at the end. */
typedef struct licraft_report {
    uint32_t size;
    int32_t event;
    int32_t code;    /* LICRAFT_OK, or the reason the seat was denied or has ended */
    int32_t held;    /* 1 if the seat is valid and the application may keep working */
    uint64_t tag;    /* the value passed to licraft_request */
    int64_t left_ms; /* how long the seat stays valid if it is not renewed */
    int64_t ttl_ms;  /* how long the seat stays valid after each renewal */
    int32_t place;   /* queue position, starting at 1; 0 if unknown */
    /* Days from the grant to the license's last valid day; -1 if that day is unknown or the license
       never expires. */
    int32_t license_days;
    char server[136]; /* name of the seat's server; empty if it has none */
    char text[512];   /* a one-line message for the user */
} licraft_report;

LICRAFT_API uint32_t licraft_version(void);

/* Create a client with no settings. Returns NULL if out of memory. Free it with licraft_close. */
LICRAFT_API licraft_client *licraft_new(void);

/* Set a client option. Call this before the first request. A NULL `value` is ignored.

       servers      Comma-separated URLs of the servers, or of a load balancer in front of them.
                    Default: $LICRAFT_SERVERS. If neither names a server, the client reads
                    connection files when it starts: the one in $LICRAFT_CONNECTION, or else each
                    *.licraft in the user's and the machine's license directory. A file supplies
                    a pool's servers, token and CA. A request goes to the first pool that has its
                    features. The time limits in this header apply to each pool that is tried.
       token        The access token. Default, if `servers` is also unset: $LICRAFT_TOKEN, or else
                    the connection file's.
       vendor_key   The contents of vendor.pub. If set, servers must prove that the vendor licensed
                    them. Accepts up to 5 keys, in one string or in several calls.
       license      A node-locked or trial license, which needs no server: text that contains
                    license codes, or the path of a file or directory. $LICRAFT_LICENSE and the
                    standard directories are searched too. Local licenses need `vendor_key`. This
                    option may be set or replaced at any time, also after licraft_open. Added in API
                    version 7.
       ca_file      A PEM file of CA certificates for HTTPS. Default: $LICRAFT_CA, or else the
                    connection file's CA and the system's trust store.
       proxy        An HTTP proxy, as `http://[user:password@]host:port`, or "" for none. Default:
                    $LICRAFT_PROXY. $http_proxy and $https_proxy are ignored.
       grace        How many seconds to keep trying to reacquire a seat that has expired.
       app, user, host, project, display
                    Identify the client for administrators, policies and seat sharing. Defaults:
                    $LICRAFT_APP, the current user, the host name, $LICRAFT_PROJECT, and
                    $LICRAFT_DISPLAY or the desktop session.
       client_id    A secret known to all applications that share a seat through the license option
                    `share=id`. Default: $LICRAFT_CLIENT_ID, or else a random ID.

   Returns a result code. Checking it is optional: after an invalid name or value, every request
   fails and reports the reason. */
LICRAFT_API int32_t licraft_set(licraft_client *client, const char *name, const char *value);

/* Request `count` seats of a feature, without blocking. A list such as `cad,sim=2` requests several
   features, all or nothing. One handle then covers them all, and `count` applies to each feature
   that has no number. `version` is the application's version, or NULL. This machine's node-locked
   licenses, trials and offline seats are tried before the pool, in that order. With
   $LICRAFT_BOOKING, offline seats are skipped.

   Returns NULL only if out of memory or if the client is closed. A LICRAFT_GRANTED or
   LICRAFT_REFUSED event follows within `wait_ms` plus about 4 s, or 12 s if servers pass health
   checks but do not respond to the request. In either case, free the handle with licraft_checkin or
   licraft_release. */
LICRAFT_API licraft_seat *licraft_request(licraft_client *client, const char *features,
                                          int32_t count, const char *version, int64_t wait_ms,
                                          uint64_t tag);

/* Like licraft_request, but the seats must come from a license code that has the given options.
   `options` is NULL, or up to 8 lines of `NAME=VALUE`, such as "edition=pro\nregion=eu". It applies
   to every feature. If the pool has no such code, the request fails with LICRAFT_NOT_LICENSED.
   Added in API version 5. */
LICRAFT_API licraft_seat *licraft_request_with(licraft_client *client, const char *features,
                                               int32_t count, const char *version,
                                               const char *options, int64_t wait_ms, uint64_t tag);

/* Like licraft_request_with, but get the first of several features that is available: `feature`, or
   else one of `alternatives`, a comma-separated list of up to 15 features in order of preference.
   `count`, `version` and `options` apply to whichever is granted, and licraft_text returns its name
   as "feature". A request that waits gets the first that becomes free. If `alternatives` is NULL or
   empty, this is licraft_request_with. Added in API version 6. */
LICRAFT_API licraft_seat *licraft_request_any(licraft_client *client, const char *feature,
                                              const char *alternatives, int32_t count,
                                              const char *version, const char *options,
                                              int64_t wait_ms, uint64_t tag);

/* Return 1 if the seat is valid and the application may keep working, otherwise 0. This blocks, for
   up to `wait_ms`, only while the outcome is undecided: during the initial request, and while an
   expired seat is being reacquired. That happens after the machine was suspended, during `grace`,
   and when an offline seat or a local license ends. After the machine has slept, unreachable
   servers are retried for a minute, even without `grace`.

   `report` may be NULL. Its `event` is the most recent event other than LICRAFT_ASKED and
   LICRAFT_CA_EXPIRING, which only licraft_next returns. */
LICRAFT_API int32_t licraft_held(licraft_seat *seat, int64_t wait_ms, licraft_report *report);

/* Fetch the oldest pending event of the client's seats, and return its type. Returns
   LICRAFT_NOTHING if `wait_ms` elapses or licraft_wake is called. The other members of `report`
   describe the seat's current state. Freed seats produce no events. Fetching events is optional; if
   they pile up, warnings that no longer apply may be dropped. */
LICRAFT_API int32_t licraft_next(licraft_client *client, int64_t wait_ms, licraft_report *report);

/* Interrupt one blocked licraft_next call. If none is blocked, the next call that would block
   returns immediately instead. */
LICRAFT_API void licraft_wake(licraft_client *client);

/* Copy a property of a granted seat into the buffer `into` of `size` bytes, NUL-terminated. Returns
   the length of the full value, which may exceed the buffer, or -1 if there is no value. `feature`
   selects one feature of a multi-feature request, or is NULL. `name` is one of:

       id           The checkout ID that administrators see.
       feature      The feature that was granted. Added in API version 6.
       model        `trial`, `node-locked`, `offline` or `pool`. Added in API version 7.
       version      The newest version that the license covers.
       expires      The license's last valid day, such as 2027-12-31. Without `vendor_key`, it is
                    available only for seats granted in the license's last 30 days. It includes
                    installed renewals and trial extensions, except for an offline seat. For an
                    activation, it is the last day that was paid for; a lifetime key has none.
       options      The options of the license code, as a JSON object.
       option.NAME  The value of one option.
       until        When an offline seat, a trial or a node-locked seat ends, such as
                    2027-12-31T12:00:00Z.
       shortened    Why an offline seat ends earlier than requested.
       ask          The message of the latest LICRAFT_ASKED event.
       ca_warning   The message of LICRAFT_CA_EXPIRING, for as long as it applies.
       renewal_problem
                    Why an activation's renewals are failing, once a quarter of its period has
                    passed. Show it, so that the user can act before the seat ends.

   With `vendor_key`, `version`, `expires` and the options change when the seat moves to another
   license code, such as a renewal. This also works for seats from licraft_checkout. */
LICRAFT_API int32_t licraft_text(licraft_seat *seat, const char *feature, const char *name,
                                 char *into, int32_t size);

/* Return how many units a granted seat has cost, which may be 0, and copy the name of the counted
   feature into `into` as licraft_text does. Returns -1 and an empty name if the seat was not paid
   with another feature. `feature` is as in licraft_text, and `into` may be NULL. A leveled seat
   costs the units that it added to its group, and an offline seat those of its whole checkout.
   With `vendor_key`, the license proof covers both values, except for an offline seat. This also
   works for seats from licraft_checkout. Added in API version 6. */
LICRAFT_API int32_t licraft_paid(licraft_seat *seat, const char *feature, char *into, int32_t size);

/* Copy this machine's ID into `into` as licraft_text does, and return its length. A customer sends
   it to the vendor to get a node-locked license. Returns -1 if the machine has no usable
   identifier, or the library was built without OpenSSL or libsodium. Added in API version 7. */
LICRAFT_API int32_t licraft_machine_id(char *into, int32_t size);

/* Mark a seat as idle (1) or as in use again (0). Returns the number of milliseconds until the pool
   reclaims the idle seat, or -1 if it will not. A LICRAFT_WARNING event comes first. */
LICRAFT_API int64_t licraft_idle(licraft_seat *seat, int32_t idle);

/* Like licraft_checkin, but never blocks: the client checks the seat in from the background. Both
   functions also cancel a pending request. */
LICRAFT_API void licraft_release(licraft_seat *seat);


/* ---- Offline seats. Added in API version 5. ----
   Both functions block while they contact the pool, and return a result code. `report` may be NULL.
   Its `code` is the result, and its `text` describes the success or the failure. The seats are
   stored in the same files that `licraft offline` and the Python client use. */

/* Check out `count` seats of one feature for offline use on this machine, for `seconds`, or for the
   pool's default duration if that is 0. If this machine already has them, they are renewed, and 0
   keeps their duration. `version` and `options` are as in licraft_request_with. On success,
   `left_ms` is the time until the seats expire. If that is less than requested, `text` says why. To
   use them, call licraft_request, which then needs no server. */
LICRAFT_API int32_t licraft_offline_take(licraft_client *client, const char *feature, int32_t count,
                                         const char *version, const char *options, int64_t seconds,
                                         licraft_report *report);

/* Return this machine's offline seats of a feature to the pool. This fails with LICRAFT_INVALID if
   there are none, or if a program, including this one, is using them. After
   LICRAFT_UNAVAILABLE, call it again later; the seats stay usable only if the pool cannot have
   received the request. */
LICRAFT_API int32_t licraft_offline_return(licraft_client *client, const char *feature,
                                           licraft_report *report);


/* ---- Activation keys. Added in API version 8. ----
   Both functions block while they contact the vendor's service, through the system's proxy. They
   return a result code, and `report`, which may be NULL, has a `text` for the user. */

/* Activate this machine with a `key` that the user has pasted, at the service at `url`. From then
   on, licraft_request needs no server for `feature`, and renews the activation daily in the
   background. It waits for the service, for up to 5 s, only if the saved activation has expired or
   does not cover the request. Of several keys, the one that was entered last is preferred.
   licraft_checkout does not use activations.

   Errors: LICRAFT_INVALID for a typo, LICRAFT_NOT_LICENSED for a key that is unknown, expired or
   canceled, LICRAFT_NO_SEATS if it is in use on other machines, and LICRAFT_UNAVAILABLE. */
LICRAFT_API int32_t licraft_activate(licraft_client *client, const char *feature, const char *key,
                                     const char *url, licraft_report *report);

/* Release this machine, so that its key works on another one. This fails with LICRAFT_INVALID if it
   is not activated, and with LICRAFT_DENIED if the key has been moved too often. */
LICRAFT_API int32_t licraft_deactivate(licraft_client *client, const char *feature,
                                       licraft_report *report);


/* ---- Blocking API, with a callback for lost seats. It uses the same handles as above. ---- */

/* A result code (see above) and a one-line message for the user. */
typedef struct licraft_error {
    int code;
    char text[500];
} licraft_error;

/* Settings for licraft_open. Zero-initialize the struct, then set the members that you need. The
   library copies the strings. */
typedef struct licraft_settings {
    const char *servers; /* comma-separated URLs; if NULL, $LICRAFT_SERVERS or connection files */
    const char *token;   /* the access token; if it and `servers` are NULL, $LICRAFT_TOKEN */
    /* A PEM file of CA certificates for HTTPS. If NULL, the client uses $LICRAFT_CA, or else the
       connection file's CA and the system's trust store. */
    const char *ca_file;
    /* The contents of vendor.pub (up to 5 keys). If set, servers must prove that their license was
       signed with one of these keys. */
    const char *vendor_key;
    const char *app;  /* the application's name, shown to administrators */
    const char *user; /* the user's name; if NULL, the user running this process */
    const char *host; /* the host name; if NULL, this machine's name */
    int by_hand;      /* if nonzero, call licraft_heartbeat yourself: no thread does */

    /* Called once for each seat from licraft_checkout that is lost. Calls run one at a time on a
       dedicated thread, or inside licraft_heartbeat if `by_hand` is set. The callback may block,
       call any licraft function, or exit the process. */
    void (*on_lost)(licraft_seat *seat, const licraft_error *why, void *context);
    void *context;
} licraft_settings;

/* Create a client, without contacting a server. If `settings` is NULL, the client uses
   $LICRAFT_SERVERS and $LICRAFT_TOKEN, or else connection files (see licraft_set). With
   `vendor_key`, servers are optional, because there may be a local license. On failure, returns
   NULL and fills in `error`. Every `error` parameter in this header may be NULL. */
LICRAFT_API licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error);

/* Check in all seats and close the client, within about 3 s. Checkouts that are blocked in other
   threads fail. An `on_lost` callback that takes longer is left running. Do not use the client
   afterward. Its seats become invalid, and checking them in is a harmless no-op. A NULL client is
   ignored. An activation's daily renewal delays this call, by at most 2 s a day. Except on Windows,
   exit() closes any open clients. */
LICRAFT_API void licraft_close(licraft_client *client);

/* Check out `count` seats of `feature`, waiting up to `wait_s` seconds for them to become free. If
   servers do not respond, the call can take up to 4 s longer, or about 12 s if they still pass
   health checks. `version` is the application's version, or NULL. This machine's node-locked
   licenses and trials are tried before the pool. On failure, returns NULL and fills in `error`. */
LICRAFT_API licraft_seat *licraft_checkout(licraft_client *client, const char *feature, long count,
                                           double wait_s, const char *version,
                                           licraft_error *error);

/* Return 1 if the seat may be used now. Otherwise return 0 and put the reason in `why`. This never
   contacts or waits for a server. A NULL seat is invalid. Once a seat from licraft_checkout is
   invalid, it stays invalid, with one exception: after the machine has slept, a client with
   `on_lost` and without `by_hand` tries for a minute to reacquire it. Until then, `why` has the
   code LICRAFT_UNAVAILABLE. */
LICRAFT_API int licraft_valid(licraft_seat *seat, licraft_error *why);

/* Return how many seconds the seat stays valid if it cannot be renewed. */
LICRAFT_API double licraft_remaining(licraft_seat *seat);

/* Check in a seat, within about 2 s. If another thread is running `on_lost` for the seat, this
   first waits up to 3 s for it to return. Returns a result code. After LICRAFT_UNAVAILABLE, no
   server has confirmed the checkin yet, and the client keeps retrying. After fork(), it returns
   LICRAFT_LOST for the parent's seats. NULL and seats that are already checked in are ignored. */
LICRAFT_API int licraft_checkin(licraft_seat *seat);

/* Renew the seats that are due. This is only for clients with `by_hand` set. Returns the maximum
   number of seconds until the next call. It can block for several seconds if servers do not
   respond. */
LICRAFT_API double licraft_heartbeat(licraft_client *client);

#ifdef __cplusplus
}
#endif

#endif
