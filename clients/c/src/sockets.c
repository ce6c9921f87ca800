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
