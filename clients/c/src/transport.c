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
