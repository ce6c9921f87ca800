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

#include "texts.c"

#include "sha256.c"

#include "json.c"

/* The result of `read_regular_file`. */
enum read_result { WAS_READ, NO_FILE, A_DIRECTORY, NOT_REGULAR, TOO_LARGE, NO_ACCESS, READ_FAILED };

/* Why a file in the machine's license directory is not trusted. */
enum distrust { NOT_DISTRUSTED, UNTRUSTED_OWNER, UNTRUSTED_LINK };

/* Whether `lock_file` accepts an existing file that it cannot open for writing. */
enum lock_access { MUST_BE_WRITABLE, MAY_BE_READ_ONLY };

#if defined _WIN32
#include "windows.c"
#include "windows_files.c"
#else
#include "posix.c"
#include "posix_files.c"
#endif

#include "client.c"

#include "dates.c"

#include "options.c"

#include "versions.c"

#include "durations.c"

#include "certificates.c"

#include "servers.c"

#include "state_files.c"

#include "saved_servers.c"

#include "proxy.c"

#if defined LICRAFT_WINHTTP || defined LICRAFT_LOAD_CURL || defined LICRAFT_NO_CURL
#define OWN_SOCKETS
#if defined _WIN32
#include "windows_sockets.c"
#else
#include "posix_sockets.c"
#endif
#include "resolver.c"
#include "http_parser.c"
#if defined _WIN32
#include "schannel.c"
#endif
#include "sockets.c"
#endif

#if defined LICRAFT_WINHTTP
#include "winhttp.c"
#elif defined LICRAFT_NO_CURL
#include "curl_none.c"
#else
#if defined LICRAFT_LOAD_CURL
#include "curl_loaded.c"
#else
#include <curl/curl.h>
#define load_curl() 1
#endif
#include "curl_ca.c"
#include "curl.c"
#endif

#include "transport.c"

#include "ca_expiry.c"

#include "requests.c"

#include "failover.c"

#include "server_watch.c"

#include "refusals.c"

#include "proofs.c"

#include "handles.c"

#include "checkout_records.c"

#include "seats.c"

#include "heartbeats.c"

#include "cleanups.c"

#include "queue_position.c"

#include "checkouts.c"

#include "crash_recovery.c"


#include "pool_choice.c"

#include "license_expiry.c"

#include "placeholders.c"

#include "machine_id.c"

#include "traits.c"

#include "saved_seats.c"

#include "offline.c"

#include "activation_renewals.c"

#include "offline_use.c"

#include "saved_email.c"

#include "license_files.c"

#include "trial_clock.c"

#include "local_search.c"

#include "expiry_record.c"

#include "local_codes.c"

#include "local_errors.c"

#include "local_licenses.c"

#include "jobs.c"

#include "events.c"

#include "routes.c"

#include "connection_files.c"

#include "connection_search.c"

#include "settings.c"

#include "lifecycle.c"

#include "claims.c"

#include "offline_requests.c"

#include "offline_returns.c"

#include "offline_checkouts.c"

#include "system_proxy.c"

#include "activations.c"
