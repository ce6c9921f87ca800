/* ---- Requests that check out or return offline seats ---- */

/* A server answers within 10 s, even if it cannot commit the change. */
#define OFFLINE_TIMEOUT_S 15.0
#define OFFLINE_ATTEMPTS 3
#define OFFLINE_RETRY_S 0.5

/* The state of one call of licraft_offline_take or licraft_offline_return. */
struct offline_call {
    struct session session;
    struct client *client;
    struct traits traits;
    struct server *server; /* the server that responded last */
    enum side side;
    /* `pool_key` is that of a pool that is not a site. The others come from a site. */
    char pool_key[KEY_SIZE], site_key[KEY_SIZE], parent[NAME_SIZE];
    int lists_parent;
    licraft_error why;
    /* The outcome of the latest request: */
    char *reply;     /* a JSON value from the response, or NULL */
    char denial[32]; /* the server's error code, or empty */
    int unknown;     /* it failed, but the pool may have executed it */
    struct payment paid;
};

/* Record which pool a server belongs to, given its response to `GET /v1/pool`. */
static void read_pool(struct offline_call *call, struct server *server, const char *view) {
    const char *parent = json_member(view, "parent");
    int is_site = parent && *parent == '"' && !json_equals(parent, "");
    json_string(json_member(view, "pool_key"), is_site ? call->site_key : call->pool_key, KEY_SIZE);
    if (!is_site) return;
    json_string(parent, call->parent, sizeof call->parent);
    lock();
    server->is_site = 1;
    spread_site_mark(server);
    unlock();
    call->lists_parent = may_list_other_pool(server);
}

/* Send a request to one server, and record the outcome in `call`. */
static enum outcome ask_server(struct offline_call *call, struct server_walk *walk,
                               struct server *server, const char *path, const char *body,
                               const char *member) {
    struct response response;
    double timeout_s = !body && may_be_balancer(server) ? RESPONSE_S : OFFLINE_TIMEOUT_S;
    call_server(&call->session, server, path, body, timeout_s, -1, &response);
    enum outcome outcome = classify_response(call->client, server, &response, member, &call->why);
    plan_repeat(walk, server, &response);
    const char *code = json_member(response.body, "code");
    /* A change that timed out for lack of a quorum may still be committed. */
    if (body && outcome == TRY_NEXT)
        call->unknown |= response.arrived || json_equals(code, "no_quorum");
    if (outcome == FINAL) json_string(code, call->denial, sizeof call->denial);
    if (outcome == DONE) {
        call->server = server, call->unknown = 0;
        call->reply = member ? copy_value(json_member(response.body, member)) : NULL;
        read_payment(&call->paid, response.body);
        if (!body) read_pool(call, server, response.body);
    }
    free(response.text);
    return outcome;
}

/* Send an idempotent request, or a GET if `body` is NULL, and repeat it while its outcome is
   unknown. The response's `member` goes to `call->reply`. Returns a result code. */
static int ask_pool(struct offline_call *call, const char *path, const char *body,
                    const char *member) {
    char reasons[REASONS_SIZE];
    licraft_error other_pool = {0};
    double deadline = clock_s() + 2 * RESPONSE_S;
    free(call->reply);
    call->reply = NULL, call->unknown = *call->denial = 0;
    if (call->client->unreachable.code) return (call->why = call->client->unreachable).code;
    for (int attempt = 1;; attempt++) {
        struct server_walk walk = {.home = call->server,
                                   .trusted = 1,
                                   .side = call->side,
                                   .suspect_s = SUSPECT_S,
                                   .deadline = deadline};
        struct server *server;
        *reasons = 0;
        /* Stay with the server that has just responded: the quickest may be in another pool. */
        int probe = attempt > 1 || !call->server;
        while (!is_canceled(&call->session) &&
               (server = next_attempt(&call->session, &walk, probe, RESPONSE_S, reasons))) {
            probe = 1;
            enum outcome outcome = ask_server(call, &walk, server, path, body, member);
            if (outcome == DONE) return LICRAFT_OK;
            if (outcome == TRY_NEXT) add_reason(reasons, call->why.text);
            else if (!strcmp(call->denial, "not_found")) other_pool = call->why;
            else return call->why.code;
        }
        if (!call->unknown || attempt == OFFLINE_ATTEMPTS || is_canceled(&call->session)) break;
        for (double until = clock_s() + OFFLINE_RETRY_S; clock_s() < until;) {
            lock();
            cond_wait_for(&call->client->changed, max_of(0, until - clock_s()));
            unlock();
        }
    }
    if (other_pool.code && !call->unknown) return (call->why = other_pool).code;
    *call->denial = 0;
    if (is_canceled(&call->session))
        return set_error(&call->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    return set_error(&call->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                     reasons);
}

/* Like `ask_pool`, for a POST of `body`, which is freed. */
static int post_to_pool(struct offline_call *call, const char *path, struct text *body,
                        const char *member) {
    call->unknown = *call->denial = 0;
    int code = body->data ? ask_pool(call, path, body->data, member)
                          : set_error(&call->why, LICRAFT_FAILED, "no memory for a request");
    free(body->data);
    return code;
}

/* Send further requests only to the site, or only to its parent. Other pools have no sides. */
static void choose_side(struct offline_call *call, enum side side) {
    if (*call->site_key) call->side = side, call->server = NULL;
}

static void choose_route(struct offline_call *call, struct route *route) {
    if (call->session.route == route) return;
    call->session.route = route, call->server = NULL, call->side = ANY_POOL;
    call->lists_parent = call->unknown = *call->pool_key = *call->site_key = 0;
}

/* Prefer the first server if it responds promptly. A site is listed before its parent, and only the
   site says that the two belong together. */
static void prefer_first_server(struct offline_call *call) {
    struct server_walk walk = {.suspect_s = SUSPECT_S};
    struct server *first =
        call->client->unreachable.code ? NULL : next_server(&call->session, &walk);
    struct response response;
    if (!first || !may_list_other_pool(first)) return;
    call_server(&call->session, first, "/healthz", NULL, PROBE_S, -1, &response);
    if (response.status) call->server = first;
    free(response.text);
}

/* Fetch the public key that identifies the pool, unless it is known. If the pool is a site, also
   try to fetch its parent's. Returns a result code. */
static int fetch_pool_key(struct offline_call *call) {
    if (*call->pool_key || *call->site_key) return LICRAFT_OK;
    prefer_first_server(call);
    int code = ask_pool(call, "/v1/pool", NULL, "pool_key");
    for (int i = 0; i < MAX_SERVERS && call->lists_parent && !*call->pool_key; i++) {
        choose_side(call, AT_PARENT);
        if (ask_pool(call, "/v1/pool", NULL, "pool_key")) break;
    }
    choose_side(call, ANY_POOL);
    return code;
}

/* Send further requests to the pool that issued a ticket. Returns 0 if it is not configured. */
static int choose_issuing_pool(struct offline_call *call, const struct saved_seat *saved) {
    const char *key = json_member(saved->ticket, "pool_key");
    int at_site = json_equals(key, "") || json_equals(key, call->site_key);
    choose_side(call, at_site ? AT_SITE : AT_PARENT);
    return at_site || json_equals(key, call->pool_key) ||
           (call->lists_parent && json_equals(json_member(saved->ticket, "pool"), call->parent));
}

/* Choose the first route, from `route` on, whose pool may have issued a ticket. No other pool may
   get the ticket's secret key. Returns a result code. */
static int choose_issuing_route(struct offline_call *call, const struct saved_seat *saved,
                                struct route *route) {
    struct pool_failures failures = {0};
    if (!has_several_routes(call->client)) return LICRAFT_OK;
    for (; route; route = route->next) {
        choose_route(call, route);
        if (fetch_pool_key(call)) add_pool_failure(&failures, call->client, route, &call->why);
        else if (choose_issuing_pool(call, saved)) return LICRAFT_OK;
    }
    if (failures.best.code) return report_pool_failures(&failures, call->client, &call->why);
    strcpy(call->denial, "not_found");
    return set_error(&call->why, LICRAFT_DENIED, "no connection file is for the pool of this seat");
}

/* Request the seats that an `.asked` file describes. `about` is the client's JSON object.
   The signed ticket goes to `call->reply`. Returns a result code. */
static int request_offline_seats(struct offline_call *call, const struct saved_seat *asked,
                                 const char *about, const char *required, double seconds) {
    struct text body = {0};
    char feature[FEATURE_SIZE], version[FEATURE_SIZE];
    json_string(json_member(asked->ticket, "feature"), feature, sizeof feature);
    json_string(json_member(asked->ticket, "version"), version, sizeof version);
    add_json(&body, "{'feature':?,'id':?,'count':#,", feature, asked->id,
             json_number(json_member(asked->ticket, "count"), 0));
    add_machine(&body, &call->traits);
    if (seconds > 0) add_json(&body, ",'seconds':#", seconds);
    if (*version) add_json(&body, ",'version':?", version);
    if (required) add_json(&body, ",'options':"), add(&body, required);
    add_json(&body, ",'client':"), add(&body, about), add(&body, ACCEPTS_RENEWALS);
    return post_to_pool(call, "/v1/offline", &body, "ticket");
}

/* Tell the pool that this machine no longer uses the seats of a ticket. Returns a result code. */
static int send_return(struct offline_call *call, const char *id, const char *ticket) {
    struct text body = {0};
    char key[KEY_SIZE + 1], path[ID_SIZE + 30];
    json_string(json_member(ticket, "key"), key, sizeof key);
    add_json(&body, "{'key':?}", key);
    snprintf(path, sizeof path, "/v1/offline/%s/return", id);
    return post_to_pool(call, path, &body, NULL);
}
