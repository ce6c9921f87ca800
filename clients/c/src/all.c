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

#include "texts.c"

#include "json.c"

#if defined _WIN32
#include "windows.c"
#include "windows_files.c"
#else
#include "posix.c"
#include "posix_files.c"
#endif

#include "client.c"

#include "dates.c"

#include "certificates.c"

#include "servers.c"

#if defined LICRAFT_WINHTTP
#include "winhttp.c"
#else
#if defined LICRAFT_LOAD_CURL
#include "curl_loaded.c"
#else
#include <curl/curl.h>
#define load_curl() 1
#endif
#include "curl.c"
#endif

#include "ca_expiry.c"

#include "requests.c"

#include "proofs.c"

#include "handles.c"

#include "seats.c"

#include "heartbeats.c"

#include "errands.c"

#include "checkouts.c"

#include "versions.c"

#include "traits.c"

#include "saved_seats.c"

#include "offline.c"

#include "jobs.c"

#include "events.c"

#include "settings.c"

#include "life.c"

#include "claims.c"
