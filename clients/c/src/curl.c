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
