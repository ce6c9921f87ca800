/* ---- Checkins and other background cleanup ---- */

#define CHECKIN_PATH "/v1/checkins"

/* Send a checkin to the seats' home server, or to another server if it does not respond. A seat
   that is reported as unknown is not confirmed: the checkin may not have reached its server.
   `extra_s` extends the time for repeats at a load balancer (see failover.c). */
static int send_checkin(struct session *session, struct server *home, const char *body,
                        double timeout_s, double extra_s, int *is_confirmed) {
    struct server_walk walk = {
        .home = home, .trusted = 1, .suspect_s = SUSPECT_S, .deadline = clock_s() + extra_s};
    struct server *server = next_server(session, &walk);
    licraft_error why;
    int may_repeat = !may_be_balancer(home);
    while (server && !is_canceled(session)) {
        struct response response;
        call_server(session, server, CHECKIN_PATH, body, timeout_s, -1, &response);
        enum outcome outcome =
            classify_response(session->client, server, &response, "released", &why);
        const char *unknown = json_first(json_member(response.body, "unknown"));
        if (server != home && json_equals(unknown, "")) outcome = TRY_NEXT; /* a different pool */
        *is_confirmed = outcome == DONE && !unknown;
        free(response.text);
        if (outcome != TRY_NEXT) return outcome == DONE ? LICRAFT_OK : why.code;
        plan_repeat(&walk, server, &response);
        if (server == home && response.silent) transport_disconnect(session->transport);
        server = next_attempt(session, &walk, response.silent, timeout_s, NULL);
        /* The first request may have met a dead connection. */
        if (!server && may_repeat) server = home, may_repeat = 0;
    }
    return LICRAFT_UNAVAILABLE;
}

/* Check in seats, and update their record. Returns a result code. */
static int check_in(struct session *session, struct server *home, const char *body,
                    double timeout_s, double extra_s) {
    struct route *route = home->route;
    int is_confirmed = 0,
        code = send_checkin(session, home, body, timeout_s, extra_s, &is_confirmed);
    lock();
    finish_checkin(session->client, route, body, is_confirmed);
    unlock();
    return code;
}

#define ONE_PATH "/v1/authorizations"
#define SEVERAL_PATH "/v1/checkouts"
#define RETRY_ENDING ",\"retry\":true}" /* the last member, so that it is easy to remove */

/* Return whether a `retry` was refused, because the checkout with its ID has already ended. */
static int is_retry_rejection(const licraft_error *why) {
    return why->code == LICRAFT_INVALID && strstr(why->text, "`retry`");
}

/* Return the JSON member that identifies a valid response to a checkout at `path`. */
static const char *expected_member(const char *path) {
    return strcmp(path, ONE_PATH) ? "authorizations" : "token";
}

static const char *first_granted(const char *path, const char *body) {
    return strcmp(path, ONE_PATH) ? json_first(json_member(body, "authorizations")) : body;
}

/* Queue a checkin for every seat in a checkout response. The caller holds the lock. */
static void check_in_granted(struct client *client, struct server *server, const char *granted) {
    char token[TOKEN_SIZE];
    for (int i = 0; granted && i < MAX_FEATURES; granted = json_next(granted), i++)
        if (json_string(json_member(granted, "token"), token, sizeof token) && *token)
            queue_cleanup(client, server, NULL, build_checkin_body(token),
                          clamp(60, json_number(json_member(granted, "ttl"), 0), MAX_TTL_S));
}

/* Run one cleanup request. Returns 1 if it is finished, or 0 if it should be retried. */
static int run_cleanup(struct session *session, struct cleanup *cleanup, double timeout_s) {
    struct client *client = session->client;
    struct response response;
    licraft_error why;
    if (!cleanup->again)
        return check_in(session, cleanup->server, cleanup->body, timeout_s, timeout_s) !=
               LICRAFT_UNAVAILABLE;
    call_server(session, cleanup->server, cleanup->again, cleanup->body, timeout_s, -1, &response);
    int is_checkout = strcmp(cleanup->again, CHECKIN_PATH) != 0;
    const char *expected = is_checkout ? expected_member(cleanup->again) : "released";
    enum outcome outcome = classify_response(client, cleanup->server, &response, expected, &why);
    lock();
    if (outcome == DONE && is_checkout)
        check_in_granted(client, cleanup->server, first_granted(cleanup->again, response.body));
    unlock();
    free(response.text);
    char *ending = strstr(cleanup->body, RETRY_ENDING);
    if (outcome != FINAL || !ending || !is_retry_rejection(&why)) return outcome != TRY_NEXT;
    strcpy(ending, "}");
    return run_cleanup(session, cleanup, timeout_s);
}

static struct cleanup *next_cleanup(struct client *client, double before) {
    lock();
    struct cleanup **at = &client->cleanups, *found;
    while (*at && (*at)->due_at > before) at = &(*at)->next;
    if ((found = *at)) *at = found->next;
    unlock();
    return found;
}

/* Run the cleanup requests that are due, but stop as soon as a seat needs renewing. */
static void run_cleanups(struct session *session) {
    struct cleanup *cleanup;
    session->yields = 1;
    while (!is_canceled(session) && (cleanup = next_cleanup(session->client, clock_s()))) {
        if (run_cleanup(session, cleanup, cleanup->timeout_s) || clock_s() > cleanup->until) {
            free(cleanup->body);
            free(cleanup);
            continue;
        }
        lock();
        cleanup->due_at = clock_s() + 1 + random_fraction(session->client);
        cleanup->timeout_s = min_of(2 * cleanup->timeout_s, RESPONSE_S); /* the link may be slow */
        cleanup->next = session->client->cleanups;
        session->client->cleanups = cleanup;
        unlock();
    }
    lock();
    if (session->client->confirms_until > 0) cond_notify_all(&session->client->changed);
    session->client->confirms_until = 0;
    unlock();
}

/* Wait briefly for the pool to free lost seats, which a new checkout may need. */
static void wait_for_confirmations(struct client *client) {
    lock();
    while (!client->by_hand && !client->closing && clock_s() < client->confirms_until)
        cond_wait_for(&client->changed, max_of(0, client->confirms_until - clock_s()));
    unlock();
}
