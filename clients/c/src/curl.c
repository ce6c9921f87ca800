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
