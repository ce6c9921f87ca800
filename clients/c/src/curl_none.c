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
