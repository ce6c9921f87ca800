/* ---- Heartbeats. licraft/client/checkouts/heartbeat_timing.py explains the timing. ---- */

#define CONFIRMATION_S 0.5 /* how long a checkout waits for the checkin of a lost seat */

/* Return the heartbeat timeout for the seats' home server, or the longer timeout for another
   server, which may have to contact the home server. At a possible load balancer, the timeout
   leaves time for several more attempts. */
static double heartbeat_timeout(struct seat **batch, int count, const struct server *server,
                                int after_failure) {
    double ttl = MAX_TTL_S, left = MAX_TTL_S, now = clock_s();
    lock();
    for (int i = 0; i < count; i++) {
        ttl = min_of(ttl, batch[i]->ttl);
        left = min_of(left, batch[i]->sent_at + batch[i]->ttl - now);
    }
    double home_s =
        max_of(clamp(0.25, ttl / 12, 1), min_of(3 * server->route->slowest_s, left * 3 / 4));
    int at_home = server == batch[0]->home, balancer = server->listed != 1;
    unlock();
    if (balancer) {
        /* After a failure, the server that gets the request may be waiting for a hung one. */
        double least_s = after_failure ? min_of(ttl / 8 + 0.5, 2.5) : clamp(0.25, ttl / 12, 1);
        return clamp(least_s, home_s, left / 3);
    }
    if (at_home) return home_s;
    return min_of(max_of(2 * home_s, ttl / 4), max_of(ttl / 8 + 0.5, left * 3 / 4));
}

/* Return how long a failover waits for a connection to `server`, or 0 for the whole heartbeat
   timeout. The clients of a failed server all try the leader first, and this timeout passes those
   that it has no time for on to the next server. It grows with each failure, for slow networks.
   It applies only in the first half of the TTL, which leaves time for a slow handshake. */
static double connect_timeout(struct client *client, const struct seat *seat,
                              const struct server *server) {
    lock();
    double timeout_s = max_of(1, 3 * server->route->slowest_s) * (1 + seat->failures);
    timeout_s *= 1 + random_fraction(client) / 3;
    int is_urgent = clock_s() > seat->sent_at + seat->ttl / 2;
    if (is_urgent || server == seat->home || server->listed != 1) timeout_s = 0;
    unlock();
    return timeout_s;
}

/* Schedule a retry, with backoff, for a seat that was not renewed. */
static void schedule_retry(struct client *client, struct seat *seat) {
    double delay = 0.75;
    for (int i = 0; i < seat->failures && delay < 6; i++) delay *= 1.5;
    seat->failures++;
    seat->waits = 0;
    delay = min_of(delay, min_of(seat->ttl / 10, 6));
    seat->due_at = clock_s() + delay * (0.67 + 0.66 * random_fraction(client));
}

static void apply_renewal(struct client *client, struct seat *seat, struct server *server,
                          const char *result, double sent_at) {
    double ttl = json_number(json_member(result, "ttl"), seat->ttl);
    char token[TOKEN_SIZE], name[NAME_SIZE];
    int moved = json_string(json_member(result, "token"), token, sizeof token) && *token;
    if (!check_held(seat) && seat->state != LAPSED) {
        /* The response came too late. The seat is no longer in use, so check it in. */
        queue_cleanup(client, server, NULL, build_checkin_body(moved ? token : seat->token),
                      seat->ttl);
        return;
    }
    if (moved) {
        strcpy(seat->token, token);
        json_string(json_member(result, "id"), seat->id, sizeof seat->id);
    }
    if (json_string(json_member(result, "server"), name, sizeof name)) strcpy(seat->server, name);
    else if ((moved || server != seat->home) && *server->name) strcpy(seat->server, server->name);
    if (ttl > 0 && ttl <= MAX_TTL_S) {
        seat->heartbeat *= ttl / seat->ttl;
        seat->ttl = ttl;
    }
    limit_ttl(seat);
    seat->idle_after =
        clamp(0, json_number(json_member(result, "idle_after"), seat->idle_after), 1e9);
    seat->home = server;
    seat->sent_at = sent_at, seat->confirm_by = 0;
    /* After a failure, many clients renew at once, so add more jitter to the next heartbeat. */
    double early = moved || seat->failures ? 0.5 : 0.1;
    seat->due_at = sent_at + seat->heartbeat * (1 - early * random_fraction(client));
    seat->failures = seat->pending = seat->waits = 0;
}

/* Store a release request or a time-limit warning. Successive heartbeats repeat the same one, so
   duplicates are ignored. */
static void store_release_request(struct seat *seat, const char *ask) {
    char id[ID_SIZE], by[4 * 64 + 1], words[4 * 200 + 1];
    licraft_error message;
    if (!json_string(json_member(ask, "id"), id, sizeof id) || !strcmp(id, seat->ask_id)) return;
    json_string(json_member(ask, "by"), by, sizeof by);
    json_string(json_member(ask, "note"), words, sizeof words);
    if (json_equals(json_member(ask, "cause"), "time_limit"))
        set_error(&message, 0, "time limit for the seat of %s: %s", seat->feature, words);
    else
        set_error(&message, 0, "%s is asking for your seat of %s%s%s", *by ? by : "somebody",
                  seat->feature, *words ? ": " : "", words);
    char *text = copy_string(message.text);
    if (!text) return; /* The next heartbeat delivers it again. */
    free(seat->ask);
    seat->ask = text, seat->ask_unreported = 1;
    strcpy(seat->ask_id, id);
    cond_notify_all(&seat->client->changed);
}

/* Return whether the server could not read the token, which means that it is in another pool. */
static int is_from_other_pool(const char *result) {
    return json_equals(json_member(result, "code"), "not_authorized") &&
           json_equals(json_member(result, "id"), "");
}

static int is_renewed(const char *result) {
    const char *status = json_member(result, "status");
    return json_equals(status, "renewed") || json_equals(status, "adopted") ||
           json_equals(status, "converted");
}

/* Apply one heartbeat result to a seat. A seat that must be confirmed keeps its `waits` flag. */
static void apply_heartbeat_result(struct client *client, struct seat *seat, struct server *server,
                                   const char *result, double sent_at) {
    const char *status = json_member(result, "status");
    char text[NAME_SIZE];
    int same = !json_string(json_member(result, "id"), text, sizeof text) || !*text ||
               !strcmp(text, seat->id);
    if (!same && !json_equals(status, "converted")) {
        schedule_retry(client, seat); /* the result is for a different seat */
    } else if (is_renewed(result)) {
        apply_renewal(client, seat, server, result, sent_at);
        store_release_request(seat, json_member(result, "ask"));
    } else if (json_equals(status, "confirm") && seat->confirm_by > 0 &&
               clock_s() >= seat->confirm_by) {
        lose_seat(seat, "it may have expired before it was first renewed");
    } else if (json_equals(status, "confirm") && seat->confirm == 0 && check_held(seat)) {
        /* Confirm only a seat that is still valid, which proves that no other client has it. */
        seat->confirm = json_number(json_member(result, "down_index"), 0);
        if (seat->confirm == 0) schedule_retry(client, seat);
    } else if (json_equals(status, "lost") && *seat->pending_id) {
        schedule_retry(client, seat); /* this client's request for a new proof may have ended it */
    } else if (json_equals(status, "lost") && check_held(seat)) {
        json_string(json_member(result, "code"), text, sizeof text);
        if (strcmp(text, "not_authorized")) {
            /* The pool keeps the seat until this checkin confirms the loss. */
            queue_cleanup(client, server, NULL, build_checkin_body(seat->token), seat->ttl);
            client->confirms_until = clock_s() + CONFIRMATION_S;
        }
        lose_seat(seat, !strcmp(text, "removed") ? "an administrator revoked the checkout"
                        : !strcmp(text, "idle")  ? "the seat was idle for too long"
                        : !strcmp(text, "time_limit")
                            ? "the checkout has reached the time limit of the pool's policy"
                        : !strcmp(text, "released")
                            ? "its user released it with `licraft release` or in the web UI"
                        : json_equals(json_member(result, "cause"), "site_lease")
                            ? "the site's lease from its parent pool has ended"
                        : json_equals(json_member(result, "cause"), "site_excess")
                            ? "the site uses more seats than its parent pool has for it"
                        : !strcmp(text, "not_licensed") ? "the license has expired"
                        : !strcmp(text, "unknown_feature")
                            ? "the pool has no license for this feature any more"
                        : !strcmp(text, "no_seats")
                            ? "the server failed, and the others have no seats left"
                        : *text && strcmp(text, "not_authorized")
                            ? text
                            : "the server no longer knows this checkout");
    } else if (json_equals(status, "pending")) {
        double after_s = json_number(json_member(result, "retry_after"), 0.75);
        json_string(json_member(result, "server"), text, sizeof text);
        /* A client that uses a load balancer may be unable to reach the named server itself. */
        if (server->listed != 1) seat->home = server;
        for (struct server *other = server->route->servers; other; other = other->next)
            if (server->listed == 1 && *text && !strcmp(other->name, text) &&
                other->pool == server->pool)
                seat->home = other;
        schedule_retry(client, seat);
        seat->failures = seat->pending = 1;
        seat->due_at =
            clock_s() + clamp(0.25, after_s * (0.5 + 0.5 * random_fraction(client)), seat->ttl / 4);
    } else {
        schedule_retry(client, seat);
    }
}

/* Return the license code that a heartbeat result refers to, as a JSON string, or NULL. */
static const char *find_delivered_code(const char *response, const char *position) {
    const char *code = json_first(json_member(json_member(response, "proof"), "codes"));
    double index = json_number(position, -1);
    for (; code && index > 0; index--) code = json_next(code);
    return index < 0 ? NULL : code;
}

static struct shown_codes find_delivered_codes(const char *response, const char *result) {
    struct shown_codes shown = {
        find_delivered_code(response, json_member(result, "license_code")),
        find_delivered_code(response, json_member(result, "units_license_code")),
        json_member(json_member(response, "proof"), "renewals")};
    return shown;
}

/* Move a seat to the license codes that a signed heartbeat delivered, if they permit the seat.
   The caller holds the lock. */
static void adopt_delivered_codes(struct seat *seat, struct shown_codes shown) {
    char signature[2 * SIGNATURE_SIZE], *options = seat->options;
    if (!shown.code || !seat->claim || seat->unsigned_until > 0 ||
        (!strcmp(copy_code_signature(shown.code, signature), seat->code_signature) &&
         !strcmp(copy_code_signature(shown.units_code, signature), seat->units_code_signature) &&
         !strcmp(copy_renewal_signatures(shown, signature), seat->renewal_signatures)))
        return;
    seat->options = NULL;
    verify_shown_codes(seat, shown, seat->claim->version, seat->claim->required, NULL);
    if (seat->options) free(options);
    else seat->options = options;
}

/* Return whether the pool signed the renewals in a heartbeat response, if there are any. */
static int verify_heartbeat_proof(struct seat **batch, int count, const char *response,
                                  const char *nonce) {
    struct proved_seats proved = {0};
    const char *proof = json_member(response, "proof"),
               *result = json_first(json_member(response, "results"));
    const char *pool_key = NULL, *feature = "";
    char id[ID_SIZE], status[NAME_SIZE];
    unsigned char key[32];
    int good = 1;
    for (int i = 0; i < count; i++) {
        if (!batch[i]->asked) continue;
        if (is_renewed(result)) {
            json_string(json_member(result, "id"), id, sizeof id);
            json_string(json_member(result, "status"), status, sizeof status);
            feature = batch[i]->feature;
            add_to_proof(&proved, batch[i]->id, status, id, batch[i],
                         json_number(json_member(result, "ttl"), 0),
                         find_delivered_codes(response, result), 0);
            good &= !pool_key || !strcmp(pool_key, batch[i]->pool_key);
            pool_key = batch[i]->pool_key;
            good &= base64(pool_key, strlen(pool_key), key, sizeof key) == 32 &&
                    verify_site_delegation(proof, feature, key);
        }
        result = json_next(result);
    }
    if (pool_key && good) good = verify_pool_signature(proof, pool_key, nonce, feature, &proved);
    free(proved.rows.data);
    return good;
}

static int make_nonce(char *into) {
    unsigned char bytes[16];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, into);
    return 1;
}

/* Create a nonce that requests a proof for one of the vendor's keys. This takes the lock. */
static int make_proof_nonce(const struct client *client, char *into) {
    char random[NONCE_SIZE];
    if (!make_nonce(random)) return 0;
    snprintf(into, PROOF_NONCE_SIZE, "4.%s.%s", random, client->fingerprints);
    lock();
    strcat(into, client->skipped_codes);
    unlock();
    return 1;
}

/* Build a heartbeat request for the seats in a batch that still need renewal. Returns their
   number. */
static int build_heartbeat_body(struct client *client, const struct server *server,
                                struct seat **batch, int count, const char *nonce,
                                struct text *body) {
    struct text confirm = {0}, idle = {0};
    int asked = 0, idles = 0;
    lock();
    add_json(body, "{'tokens':[");
    for (int i = 0; i < count; i++) {
        struct seat *seat = batch[i];
        seat->asked = seat->waits && check_held(seat);
        if (!seat->asked) continue;
        double since = seat->claim && seat->idle_after > 0 ? seat->claim->idle_since : 0;
        idles |= since > 0;
        add_json(&idle, asked ? ",%" : "%", since > 0 ? clock_s() - since : 0.0);
        add_json(body, asked++ ? ",?" : "?", seat->token);
        if (seat->confirm == 0) continue;
        add_json(&confirm, confirm.size ? ",?:#" : "?:#", seat->id, seat->confirm);
    }
    add_json(body, "],'confirm':{");
    add(body, confirm.data ? confirm.data : "");
    add_json(body, "},'servers_version':#,'client':?", server->version, client->id);
    if (*nonce) add_json(body, ",'nonce':?", nonce);
    if (idles && idle.data) add_json(body, ",'idle':["), add(body, idle.data), add(body, "]");
    add(body, "}");
    unlock();
    free(idle.data);
    free(confirm.data);
    return body->failed ? 0 : asked;
}

enum verdict { NO_RESPONSE, NO, YES };

/* Send one heartbeat for the seats in a batch that still need renewal. Returns NO_RESPONSE if the
   server is unreachable, YES if it sent valid results, and otherwise NO. `walk` may be NULL. */
static enum verdict send_heartbeat(struct session *session, struct server_walk *walk,
                                   struct server *server, struct seat **batch, int count,
                                   double timeout_s) {
    struct client *client = session->client;
    char nonce[PROOF_NONCE_SIZE] = "";
    struct text body = {0};
    struct response response;
    int results = 0, asked = 0, good = 0, reachable = 1, at_home = server == batch[0]->home;
    if (!client->proves || make_proof_nonce(client, nonce))
        asked = build_heartbeat_body(client, server, batch, count, nonce, &body);
    if (asked) {
        session->connect_s = connect_timeout(client, batch[0], server);
        call_server(session, server, "/v1/heartbeats", body.data, timeout_s, -1, &response);
        session->connect_s = 0;
        reachable = response.status || response.took_s >= timeout_s;
        good = classify_response(client, server, &response, "results", NULL) == DONE;
        if (walk) plan_repeat(walk, server, &response);
        for (const char *result = good ? json_first(json_member(response.body, "results")) : NULL;
             result; result = json_next(result), results++)
            good &= at_home || !is_from_other_pool(result);
        lock();
        good = good && results == asked;
        if (good && client->proves)
            good = verify_heartbeat_proof(batch, count, response.body, nonce);
        const char *result = good ? json_first(json_member(response.body, "results")) : NULL;
        for (int i = 0; i < count && result; i++) {
            if (!batch[i]->asked) continue;
            if (client->proves && is_renewed(result))
                adopt_delivered_codes(batch[i], find_delivered_codes(response.body, result));
            apply_heartbeat_result(client, batch[i], server, result, response.sent_at);
            result = json_next(result);
        }
        if (!good) record_failure(server);
        if (reachable && (at_home || !response.status)) {
            /* After a timeout, double the next timeout. */
            double took = response.status ? response.took_s : timeout_s * 2 / 3;
            server->route->slowest_s = max_of(took, server->route->slowest_s / 2);
        }
        unlock();
        free(response.text);
    }
    free(body.data);
    return good ? YES : reachable ? NO : NO_RESPONSE;
}

static int count_unrenewed(struct seat **batch, int count, int to_confirm) {
    int found = 0;
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits && !check_held(batch[i])) batch[i]->waits = 0;
        found += batch[i]->waits && (!to_confirm || batch[i]->confirm != 0);
    }
    unlock();
    return found;
}

/* One thread renews all seats, and a pool that hangs must not cost those of another pool. Return
   the longest timeout that they allow, and set `is_due` if one of them is waiting for its turn. */
static double limit_for_other_routes(struct client *client, const struct route *route,
                                     int *is_due) {
    double limit_s = FOREVER_S, now = clock_s();
    if (!has_several_routes(client)) return limit_s;
    lock();
    for (const struct seat *seat = client->seats; seat; seat = seat->next) {
        if (seat->home->route == route || seat->state != HELD) continue;
        limit_s = min_of(limit_s, seat->ttl / 4);
        *is_due |= !seat->failures && seat->due_at <= now;
    }
    unlock();
    return limit_s;
}

/* Renew a batch of seats at their home server, failing over to other servers if necessary. */
static void renew_batch(struct session *session, struct seat **batch, int count) {
    struct client *client = session->client;
    struct server *home = batch[0]->home, *server;
    int failures = batch[0]->failures, pending = batch[0]->pending;
    /* A failure at a load balancer is no reason to prefer other URLs, which may be unreachable. */
    int balancer = may_be_balancer(home), trusted = !failures || pending || balancer;
    int left = failures ? 1 + trusted : 3;
    double ends_at = batch[0]->sent_at + batch[0]->ttl;
    struct server_walk walk = {
        .home = home, .trusted = trusted, .suspect_s = batch[0]->ttl, .deadline = ends_at};
    for (int attempt = 0; count_unrenewed(batch, count, 0); attempt++) {
        int is_other_due = 0;
        double limit_s = limit_for_other_routes(client, home->route, &is_other_due);
        if (attempt && is_other_due) break;
        server = left <= 0 ? NULL
                 : balancer && attempt
                     ? next_reachable(session, &walk, clamp(0.25, batch[0]->ttl / 12, 1), NULL)
                     : next_server(session, &walk);
        /* Once the seats are in backoff, each scheduled retry is a repeat. */
        if (!server && (!failures || pending)) server = next_repeat(session, &walk);
        if (!server) break;
        double timeout_s =
            min_of(heartbeat_timeout(batch, count, server, attempt || failures), limit_s);
        enum verdict verdict = send_heartbeat(session, &walk, server, batch, count, timeout_s);
        if (verdict == YES && count_unrenewed(batch, count, 1))
            verdict = send_heartbeat(session, &walk, server, batch, count, timeout_s);
        left -= verdict != NO_RESPONSE;
        lock();
        for (int i = 0; i < count; i++) {
            if (verdict == YES && batch[i]->waits) schedule_retry(client, batch[i]);
            /* A confirmation that a load balancer failed to deliver goes with the next attempt. */
            if (server->listed == 1) batch[i]->confirm = 0;
        }
        unlock();
    }
    lock();
    for (int i = 0; i < count; i++)
        if (batch[i]->waits) schedule_retry(client, batch[i]);
    unlock();
}

/* Release the seats that `collect_due_seats` marked as busy. */
static void release_batch(struct seat **batch, int count) {
    lock();
    for (int i = 0; i < count; i++) {
        batch[i]->busy = 0;
        free_if_unused(batch[i]);
    }
    unlock();
}

/* Collect up to BATCH_SEATS seats that share a home server and are due, or nearly due, for
   renewal. */
static int collect_due_seats(struct client *client, struct seat **batch) {
    int count = 0;
    size_t size = 0;
    double now = clock_s();
    lock();
    for (struct seat *seat = client->seats; seat && !count; seat = seat->next)
        if (!seat->busy && seat->due_at <= now && check_held(seat)) batch[count++] = seat;
    for (struct seat *seat = count ? client->seats : NULL;
         seat && count < BATCH_SEATS && size < BATCH_BYTES; seat = seat->next) {
        double early = seat->failures ? 0 : seat->heartbeat / 2;
        if (seat == batch[0] || seat->busy || seat->home != batch[0]->home ||
            seat->due_at > now + early || !seat->failures != !batch[0]->failures ||
            !check_held(seat))
            continue;
        size += strlen(seat->token);
        batch[count++] = seat;
    }
    for (int i = 0; i < count; i++) {
        batch[i]->busy = batch[i]->waits = 1;
        batch[i]->confirm = 0;
    }
    unlock();
    return count;
}
