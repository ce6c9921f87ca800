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
