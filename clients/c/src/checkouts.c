/* ---- Checkouts ---- */

#define MAX_ABANDONED 32 /* request IDs in one report of duplicates */

struct feature_count {
    const char *feature;
    long count;
};

struct acquire_request {
    uintptr_t claim;
    struct route *route;
    /* Do not wait for an unreachable pool. This is cleared if the pool may have granted seats. */
    int may_move_on;
    int can_use_trial; /* if this request fails */
    struct feature_count wants[MAX_FEATURES];
    int features;
    int alternatives; /* how many further entries of `wants` may be granted instead of the first */
    const char *version, *required, *booking;
    const char *instead_of; /* the token of the expired seat being replaced, or NULL */
    double wait_s, began;
    /* If nonzero, when the expired seat was last renewed. See `awaits_network`. */
    double renewed_at;
    double ttl; /* of the granted seats, or 0; a stalled server may keep its own grant that long */
    char id[NONCE_SIZE], nonce[PROOF_NONCE_SIZE];
    int over;        /* the caller has stopped waiting */
    int retry;       /* an earlier attempt with this ID may have been executed */
    int omits_retry; /* the current URL refused the request as a retry */
    /* For each URL, when the first attempt was sent that may have granted seats in a response that
       was lost, or 0. */
    double unanswered_at[MAX_SERVERS];
    int may_have_duplicates; /* any attempt, with any ID, has had such an unknown outcome */
    /* The suffixes of `id`: the one that each URL was sent, the one for the next URL, and the
       highest so far. */
    int suffixes[MAX_SERVERS], next_suffix, last_suffix;
    double watch_s;  /* the period of the watch (see server_watch.c) */
    double place_at; /* when to poll for the queue position; 0 for never */
    struct request place;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* the errors from all servers that failed */
    int unproved, silent, reachable;
    int skips_more; /* it was granted a canceled code, and its nonce now asks for another one */
    int was_queued; /* it has waited at the current URL until a timeout or a failure */
    /* A site's denial. While it has a code, the request goes only to the parent pool. */
    licraft_error referral;
    int was_referred, may_wait_at_site;
    int unauthorized; /* the parent pool has rejected the access token */
};

static const char *checkout_path(const struct acquire_request *acquire) {
    return acquire->features > 1 ? SEVERAL_PATH : ONE_PATH;
}

/* Write the request ID for one server into REQUEST_ID_SIZE bytes. */
static void format_request_id(const struct acquire_request *acquire, const struct server *server,
                              char *into) {
    snprintf(into, REQUEST_ID_SIZE, "%s.%d", acquire->id, acquire->suffixes[server->number]);
}

/* Return when the ID of `server` was first sent, to any URL, with an unknown outcome, or 0. */
static double find_unanswered(const struct acquire_request *acquire, const struct server *server) {
    double first_at = FOREVER_S;
    for (int i = 0; i < MAX_SERVERS; i++)
        if (acquire->unanswered_at[i] > 0 &&
            acquire->suffixes[i] == acquire->suffixes[server->number])
            first_at = min_of(first_at, acquire->unanswered_at[i]);
    return first_at < FOREVER_S ? first_at : 0;
}

/* Append a JSON array of the requested features or alternatives, except for the first. */
static void add_others(struct text *text, const struct acquire_request *acquire) {
    add(text, "[");
    for (int i = 1; i < acquire->features + acquire->alternatives; i++)
        add_json(text, i > 1 ? ",?" : "?", acquire->wants[i].feature);
    add(text, "]");
}

/* Build the checkout request for one server. */
static char *build_checkout_body(struct client *client, struct acquire_request *acquire,
                                 struct server *server, double wait_s) {
    struct text body = {0};
    char id[REQUEST_ID_SIZE];
    double waited = clock_s() - acquire->began;
    format_request_id(acquire, server, id);
    if (acquire->features > 1) {
        for (int i = 0; i < acquire->features; i++)
            add_json(&body, i ? ",?:#" : "{'features':{?:#", acquire->wants[i].feature,
                     (double)acquire->wants[i].count);
        add(&body, "}");
    } else {
        add_json(&body, "{'feature':?,'count':#", acquire->wants->feature,
                 (double)acquire->wants->count);
    }
    if (acquire->alternatives) add_json(&body, ",'alternatives':"), add_others(&body, acquire);
    add_json(&body, ",'id':?,'wait':%", id, wait_s);
    if (acquire->version) add_json(&body, ",'version':?", acquire->version);
    if (acquire->required) add_json(&body, ",'options':"), add(&body, acquire->required);
    if (client->proves) add_json(&body, ",'nonce':?", acquire->nonce);
    if (waited > 1 && !acquire->over) add_json(&body, ",'waited':%", waited);
    if (acquire->booking) add_json(&body, ",'booking':?", acquire->booking);
    if (acquire->instead_of) add_json(&body, ",'instead_of':?", acquire->instead_of);
    add_json(&body, ",'client':");
    add(&body, client->about);
    add(&body, acquire->retry && !acquire->omits_retry ? RETRY_ENDING : "}");
    return body.data;
}

/* Check in, in the background, what unanswered attempts with another ID than that of `spared` may
   have been granted. `spared` may be NULL. Those IDs are never used again. */
static void check_in_orphans(struct client *client, struct acquire_request *acquire,
                             const struct server *spared) {
    int over = acquire->over, omits_retry = acquire->omits_retry;
    lock();
    for (struct server *server = acquire->route->servers; server; server = server->next) {
        int at = server->number;
        if (acquire->unanswered_at[at] <= 0 ||
            (spared && acquire->suffixes[at] == acquire->suffixes[spared->number]))
            continue;
        acquire->unanswered_at[at] = acquire->omits_retry = 0;
        acquire->over = 1, acquire->retry = server->listed != 1;
        queue_cleanup(client, server, checkout_path(acquire),
                      build_checkout_body(client, acquire, server, 0), max_of(60, acquire->ttl));
    }
    unlock();
    acquire->over = over, acquire->omits_retry = omits_retry;
}

/* Ask the server that has granted these seats to end what its peers granted for the same request.
   That works even after this process has exited, and also for the ID that is kept. A checkin of
   that duplicate would mark the ID as ended on all servers, and the application would lose its
   seats in the next failover. */
static void end_duplicates(struct client *client, const struct acquire_request *acquire,
                           struct server *server, const char *granted) {
    struct text body = {0};
    char token[TOKEN_SIZE], id[REQUEST_ID_SIZE];
    int count = 0;
    add_json(&body, "{'tokens':[],'keep':[");
    for (int i = 0; granted && i < MAX_FEATURES; granted = json_next(granted), i++)
        if (json_string(json_member(granted, "token"), token, sizeof token))
            add_json(&body, count++ ? ",?" : "?", token);
    add_json(&body, "],'abandoned':[");
    for (int i = 0; i <= acquire->last_suffix && i < MAX_ABANDONED; i++) {
        snprintf(id, sizeof id, "%s.%d", acquire->id, acquire->last_suffix - i);
        add_json(&body, i ? ",?" : "?", id);
    }
    add(&body, "]}");
    lock();
    queue_cleanup(client, server, CHECKIN_PATH, body.data, RESPONSE_S);
    unlock();
}

/* Verify the proof of a granted seat, and apply the signed terms. Returns a result code and sets
   `why`. */
static int verify_grant(const struct acquire_request *acquire, struct seat *seat, const char *proof,
                        licraft_error *why) {
    struct proved_seats proved = {0};
    struct shown_codes shown = {json_member(proof, "code"), json_member(proof, "units_code"),
                                json_member(proof, "renewals")};
    if (!json_string(json_member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key))
        return set_error(why, LICRAFT_NOT_PROVED, NO_PROOF_CAUSES);
    add_to_proof(&proved, seat->request_id, "granted", seat->id, seat, seat->ttl, shown,
                 seat->paid.units);
    seat->is_signed =
        verify_pool_signature(proof, seat->pool_key, acquire->nonce, seat->feature, &proved);
    free(proved.rows.data);
    skip_if_canceled(seat->client, shown.code), skip_if_canceled(seat->client, shown.units_code);
    if (verify_shown_codes(seat, shown, acquire->version, acquire->required, why)) return why->code;
    if (!seat->is_signed)
        return set_error(why, LICRAFT_NOT_PROVED, "the licensed pool did not sign this response");
    limit_ttl(seat);
    return LICRAFT_OK;
}

/* Parse a granted seat, check that it matches the request, and verify its proof. Returns a result
   code and sets `acquire->why`. */
static int read_seat(struct acquire_request *acquire, const struct feature_count *want,
                     const char *granted, struct seat *seat) {
    const char *body = granted, *url = seat->home->url;
    licraft_error why;
    /* A multi-feature response is sorted by feature name, so search for this feature. */
    for (; body; body = json_next(body))
        if (json_string(json_member(body, "feature"), seat->feature, sizeof seat->feature) &&
            !strcmp(seat->feature, want->feature))
            break;
    seat->count = want->count;
    seat->ttl = json_number(json_member(body, "ttl"), 0);
    seat->heartbeat = json_number(json_member(body, "heartbeat"), 0);
    if (!json_string(json_member(body, "token"), seat->token, sizeof seat->token) ||
        !*seat->token || !json_string(json_member(body, "id"), seat->id, sizeof seat->id) ||
        !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        json_number(json_member(body, "count"), 0) != (double)want->count)
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                         "%s: granted seats that do not match the request", url);
    acquire->ttl = seat->ttl;
    seat->heartbeat = clamp(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    seat->idle_after = clamp(0, json_number(json_member(body, "idle_after"), 0), 1e9);
    seat->has_time_limit = json_member(body, "ends_in") != NULL;
    json_string(json_member(body, "server"), seat->server, sizeof seat->server);
    read_license(seat, body);
    read_payment(&seat->paid, body);
    format_request_id(acquire, seat->home, seat->request_id);
    if (seat->client->proves && verify_grant(acquire, seat, json_member(body, "proof"), &why))
        return set_error(&acquire->why, LICRAFT_NOT_PROVED,
                         "%s: did not prove that the vendor has licensed its pool: %s", url,
                         why.text);
    return LICRAFT_OK;
}

/* Return the alternative that a response grants. If it grants none of them, return the first
   feature, so that `read_seat` accepts nothing else. */
static const struct feature_count *find_granted(const struct acquire_request *acquire,
                                                const char *granted) {
    char feature[FEATURE_SIZE];
    json_string(json_member(granted, "feature"), feature, sizeof feature);
    for (int i = 1; i <= acquire->alternatives; i++)
        if (!strcmp(feature, acquire->wants[i].feature)) return &acquire->wants[i];
    return acquire->wants;
}

/* Sleep for `seconds`, or until the claim ends. */
static void sleep_while_live(struct client *client, uintptr_t claim, double seconds) {
    double until = clock_s() + seconds;
    lock();
    while (live_claim(claim) && clock_s() < until)
        cond_wait_for(&client->changed, clamp(0, until - clock_s(), CLOCK_POLL_S));
    unlock();
}

/* Renew seats whose TTL was partly or wholly spent in the queue. They may move to another server
   meanwhile. Returns whether all were renewed. */
static int renew_after_wait(struct session *session, struct seat **seats, int count) {
    struct seat *batch[MAX_FEATURES];
    struct server *server = seats[0]->home;
    int balancer = may_be_balancer(server);
    double until = clock_s() + 2 * RESPONSE_S;
    for (int i = 0; i < count; i++) {
        seats[i]->confirm_by = seats[i]->sent_at + seats[i]->ttl;
        seats[i]->sent_at = clock_s(), seats[i]->waits = 1;
    }
    if (!balancer) send_heartbeat(session, NULL, server, seats, count, RESPONSE_S);
    for (int is_moving = 0;;) {
        int left = 0;
        for (int i = 0; i < count; i++) {
            if (seats[i]->state != HELD) return 0;
            if (seats[i]->confirm_by <= 0) continue;
            is_moving |= seats[i]->pending || seats[i]->confirm != 0;
            seats[i]->waits = 1;
            batch[left++] = seats[i];
        }
        if (!left) return 1;
        if (!(balancer || is_moving) || batch[0]->due_at > until) return 0;
        sleep_while_live(session->client, session->claim, batch[0]->due_at - clock_s());
        if (is_canceled(session)) return 0;
        renew_batch(session, batch, left);
    }
}

/* If the client has met a canceled code since it made the request's nonce, make a new one, and
   check in the granted seats, which the next attempt may need. Returns whether that succeeded. */
static int prepare_other_code(struct session *session, struct acquire_request *acquire,
                              struct server *server, const char *granted) {
    char nonce[PROOF_NONCE_SIZE], token[TOKEN_SIZE];
    int good = make_proof_nonce(session->client, nonce) && strlen(nonce) > strlen(acquire->nonce);
    if (good) strcpy(acquire->nonce, nonce);
    for (int i = 0; good && granted && i < MAX_FEATURES; granted = json_next(granted), i++) {
        json_string(json_member(granted, "token"), token, sizeof token);
        char *body = build_checkin_body(token);
        good = body && !check_in(session, server, body, RESPONSE_S, RESPONSE_S);
        free(body);
    }
    return good;
}

/* Accept the seats that a server granted, or check them in if they cannot be used. */
static enum outcome accept_grant(struct session *session, struct acquire_request *acquire,
                                 struct server *server, const struct response *response) {
    struct client *client = session->client;
    const char *granted = first_granted(checkout_path(acquire), response->body);
    struct seat *batch[MAX_FEATURES], *seats = NULL, **last = &seats;
    int code = LICRAFT_OK, count = 0, late = 0;
    for (; count < acquire->features && !code; count++, last = &(*last)->sibling) {
        struct seat *seat = batch[count] = *last = calloc(1, sizeof *seat);
        if (!seat) {
            code = set_error(&acquire->why, LICRAFT_FAILED, "no memory for a seat");
            break;
        }
        seat->client = client, seat->home = server, seat->sent_at = response->sent_at;
        code = read_seat(acquire, count ? &acquire->wants[count] : find_granted(acquire, granted),
                         granted, seat);
        if (!code && !seat->options)
            code = set_error(&acquire->why, LICRAFT_FAILED, "no memory for a seat");
        late |= clock_s() - seat->sent_at > seat->heartbeat;
    }
    int renews = !code && late;
    if (renews && !renew_after_wait(session, batch, count))
        code =
            set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                      "%s: granted seats after a wait, but then failed to renew them", server->url);
    acquire->skips_more =
        code == LICRAFT_NOT_PROVED && prepare_other_code(session, acquire, server, granted);
    lock();
    struct claim *claim = live_claim(acquire->claim);
    if (!code && !claim)
        code = set_error(&acquire->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        /* A renewal may have replaced the tokens. */
        for (int i = 0; renews && i < count; i++) queue_checkin(batch[i]);
        if (!renews && !acquire->skips_more) check_in_granted(client, server, granted);
        acquire->next_suffix = ++acquire->last_suffix; /* the checkin ends the old ID */
        free_seats(seats);
    } else {
        add_seats(claim, seats);
        server->route->preferred = server;
        remember_route(client, acquire->wants->feature, server->route);
    }
    unlock();
    return code == LICRAFT_FAILED ? FINAL : code ? TRY_NEXT : DONE;
}

/* If a retry was refused, omit the mark from now on. Returns whether to send the request again. */
static int omit_refused_retry(struct acquire_request *acquire) {
    if (acquire->omits_retry || !is_retry_rejection(&acquire->why)) return 0;
    return acquire->omits_retry = 1;
}

/* Return whether a request stays with a silent server until the pool marks it as down. After
   an outage, thousands of former holders and waiters arrive at once. If they took the busy servers
   for hung, they would keep all of them busy with requests that are then abandoned. */
static int is_patient(const struct acquire_request *acquire, double slice_s) {
    return slice_s > MAX_WATCH_S &&
           (acquire->instead_of || clock_s() - acquire->began >= QUEUED_S);
}

/* Send one checkout request, and accept the seats if it is granted. */
static enum outcome send_checkout(struct session *session, struct acquire_request *acquire,
                                  struct server *server, double timeout_s, double slice_s,
                                  struct response *response) {
    const char *path = checkout_path(acquire);
    double *unanswered_at = &acquire->unanswered_at[server->number];
    struct server_watch watch = {.server = server, .period_s = acquire->watch_s};
    if (*unanswered_at <= 0) acquire->suffixes[server->number] = acquire->next_suffix;
    acquire->next_suffix = acquire->suffixes[server->number];
    /* A seat that a slow server has granted under another ID may be the one to wait for. */
    int has_time = clock_s() + RESPONSE_S < acquire->began + acquire->wait_s;
    if (has_time) check_in_orphans(session->client, acquire, server);
    double first_at = find_unanswered(acquire, server);
    acquire->retry = first_at > 0;
    char *body = build_checkout_body(session->client, acquire, server, slice_s);
    if (!body) return set_error(&acquire->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
    if (slice_s > 0 && !acquire->was_referred && may_list_other_pool(server))
        session->header = "Prefer: referral";
    session->is_patient = is_patient(acquire, slice_s);
    session->watch = slice_s > 0 ? &watch : NULL;
    call_server(session, server, path, body, timeout_s, slice_s, response);
    end_watch_requests(session, &watch, 0);
    if (response->was_lost) request_end(session, &acquire->place); /* it may hang too */
    session->header = NULL, session->is_patient = 0, session->watch = NULL;
    free(body);
    enum outcome outcome =
        classify_response(session->client, server, response, expected_member(path), &acquire->why);
    acquire->reachable = response->status || response->silent;
    acquire->silent |= response->silent;
    const char *denial = json_member(response->body, "code");
    int may_become_free = json_equals(denial, "no_seats") || json_equals(denial, "limit_reached");
    double queue_length = json_number(json_member(response->body, "waiting"), 0);
    if (may_become_free)
        acquire->watch_s = clamp(WATCH_S, queue_length / WATCHES_PER_S, MAX_WATCH_S);
    if (response->refers)
        acquire->may_wait_at_site = may_become_free || json_member(response->body, "opens");
    if (outcome == DONE) {
        /* 200 means that an earlier attempt got these seats, so their TTL may have begun then. */
        if (response->status == 200 && first_at > 0) response->sent_at = first_at;
        *unanswered_at = 0;
        outcome = accept_grant(session, acquire, server, response);
        /* The ID that is kept must not be checked in. */
        for (int i = 0; outcome == DONE && i < MAX_SERVERS; i++)
            if (acquire->suffixes[i] == acquire->next_suffix) acquire->unanswered_at[i] = 0;
        check_in_orphans(session->client, acquire, NULL);
        /* The latest cleanup runs first, so the report does not wait for a stalled server. */
        if (outcome == DONE && acquire->may_have_duplicates)
            end_duplicates(session->client, acquire, server, first_granted(path, response->body));
    } else if (outcome == TRY_NEXT && response->arrived) {
        acquire->may_have_duplicates = 1;
        if (*unanswered_at <= 0) *unanswered_at = response->sent_at;
        /* A server that is left this early may only be slow, and then its peers miss its grant.
           With an ID of its own, that can be checked in, but not during a wait in manual mode. */
        if (response->silent && !response->alive && !response->was_lost && first_at <= 0 &&
            response->took_s < RESPONSE_S && !(has_time && session->client->by_hand))
            acquire->next_suffix = ++acquire->last_suffix;
    } else if (outcome == FINAL && *unanswered_at <= 0 && is_retry_rejection(&acquire->why)) {
        /* Without the mark, this server cannot find another server's grant. */
        acquire->next_suffix = ++acquire->last_suffix;
    } else if (outcome == TRY_NEXT && response->status && !may_be_balancer(server)) {
        *unanswered_at = 0;
    }
    free(response->text);
    return outcome;
}

/* Return whether a long poll ended only because its time, or a proxy's, was up. */
static int has_poll_expired(const struct acquire_request *acquire, enum outcome outcome,
                            const struct response *response, double slice_s) {
    if (slice_s <= 0 || clock_s() >= acquire->began + acquire->wait_s) return 0;
    if (outcome == TRY_NEXT)
        return response->status == 504 && response->alive && response->took_s >= 1;
    return outcome == FINAL && response->took_s >= 0.9 * slice_s &&
           (acquire->why.code == LICRAFT_NO_SEATS || acquire->why.code == LICRAFT_DENIED);
}

/* Request the seats at one URL, and stay in the queue until the caller's wait expires. */
static enum outcome request_seats(struct session *session, struct acquire_request *acquire,
                                  struct server_walk *walk, struct server *server,
                                  double timeout_s) {
    acquire->omits_retry = acquire->was_queued = 0;
    for (int was_broken = 0;;) {
        double slice_s = clamp(0, acquire->began + acquire->wait_s - clock_s(), SLICE_S);
        struct response response = {0};
        acquire->skips_more = 0;
        enum outcome outcome =
            send_checkout(session, acquire, server, timeout_s, slice_s, &response);
        if (acquire->skips_more) continue;
        acquire->was_queued |= response.was_lost;
        /* The server may have granted the seats. The request ID makes the retry idempotent. */
        if (response.broken && (response.was_lost || !was_broken++)) continue;
        if (outcome == FINAL && omit_refused_retry(acquire)) continue;
        if (outcome == FINAL && response.refers) {
            int is_first = !acquire->was_referred++;
            acquire->unanswered_at[server->number] = 0;
            if (may_list_other_pool(server)) {
                acquire->referral = acquire->why;
                return REFERRED;
            }
            /* No parent is configured, but the site may have assumed one and skipped its queue. */
            if (is_first && acquire->may_wait_at_site && clock_s() < walk->deadline) continue;
        }
        if (has_poll_expired(acquire, outcome, &response, slice_s)) {
            acquire->was_queued = 1, was_broken = 0;
            continue;
        }
        if (outcome == FINAL) acquire->unanswered_at[server->number] = 0;
        plan_repeat(walk, server, &response);
        /* A TCP load balancer passes on the refusal of a dead server. */
        if (!response.status && !response.silent && is_only_url(server) && may_be_balancer(server))
            walk->repeat_until[server->number] = walk->deadline + RESPONSE_S;
        return outcome;
    }
}

/* Try servers until one grants or denies the request. Unless `each` is set, stop after the first
   reachable server. Once a server has timed out, the others must pass a health check first. */
static enum outcome try_servers(struct session *session, struct acquire_request *acquire,
                                double timeout_s, int each) {
    struct server_walk walk = {.side = acquire->referral.code ? AT_PARENT : ANY_POOL,
                               .suspect_s = SUSPECT_S + acquire->wait_s,
                               .deadline = acquire->began + acquire->wait_s};
    struct server *server;
    int silent = acquire->silent;
    acquire->unproved = acquire->silent = 0;
    *acquire->reasons = 0;
    while (!is_canceled(session) &&
           (server = next_attempt(session, &walk, silent, timeout_s, acquire->reasons))) {
        enum outcome outcome = request_seats(session, acquire, &walk, server, timeout_s);
        if (outcome == FINAL && walk.side && acquire->why.code == LICRAFT_NOT_AUTHORIZED)
            outcome = TRY_NEXT, acquire->unauthorized = 1;
        if (outcome == DONE || outcome == FINAL) return outcome;
        request_end(session, &acquire->place);
        if (outcome == REFERRED) {
            walk.side = AT_PARENT, each = 1;
            continue;
        }
        /* During a long wait, each poll may reach a bad server, so those failures do not add up. */
        if (acquire->was_queued) walk.repeats[server->number] = 0, each = 1;
        silent |= acquire->silent;
        acquire->unproved += acquire->why.code == LICRAFT_NOT_PROVED;
        add_reason(acquire->reasons, acquire->why.text);
        if (!each && acquire->reachable) break;
    }
    acquire->silent |= silent;
    return TRY_NEXT;
}

/* Periodically poll for the queue position, in parallel with the queued checkout request. */
static void poll_queue_position(struct session *session, struct server *server) {
    struct acquire_request *acquire = session->with;
    char path[API_PATH_SIZE];
    if (acquire->place.done) {
        lock();
        struct claim *claim = live_claim(acquire->claim);
        if (claim)
            update_queue_position(
                claim, acquire->features > 1,
                json_member(json_validate(acquire->place.response.data), "waiting"));
        unlock();
        request_end(session, &acquire->place);
    }
    if (!acquire->place.call) session->polled_at = 0;
    if (clock_s() < acquire->place_at) return;
    acquire->place_at = clock_s() + PLACE_S, session->polled_at = clock_s();
    request_end(session, &acquire->place);
    request_begin(session, &acquire->place, server, format_queue_path(session->client, path), NULL,
                  0);
}

/* Return whether a request must retry unreachable servers even if its wait is over. */
static int awaits_network(struct client *client, const struct acquire_request *acquire) {
    lock();
    int awaits = acquire->renewed_at > 0 && is_reconnecting(client, acquire->renewed_at);
    unlock();
    return awaits;
}

/* Acquire seats from the pool, with retries. Returns a result code and sets `acquire->why`. */
static int acquire_seats(struct session *session, struct acquire_request *acquire) {
    struct client *client = session->client;
    double pause = 0.5, timeout_s = HANG_S;
    enum outcome outcome = TRY_NEXT;
    session->claim = acquire->claim, acquire->watch_s = WATCH_S;
    if (acquire->place_at > 0) session->on_poll = poll_queue_position, session->with = acquire;
    /* Retries reuse the ID and the nonce, because a server signs only a request's first nonce. */
    if (!make_nonce(acquire->id) || (client->proves && !make_proof_nonce(client, acquire->nonce)))
        return set_error(&acquire->why, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    for (int round = 0; outcome == TRY_NEXT; round++) {
        int is_wait_over = clock_s() >= acquire->began + acquire->wait_s;
        int each = round < 2 || (is_wait_over && awaits_network(client, acquire));
        /* A checkin that has timed out counts as the first round, which has a short timeout. */
        if (session->has_met_silence) session->has_met_silence = 0, acquire->silent = 1;
        else outcome = try_servers(session, acquire, timeout_s, each);
        /* Increase the timeout, because distant or busy servers need longer. */
        double left_s = acquire->began + acquire->wait_s - clock_s();
        timeout_s = clamp(4 * HANG_S, min_of(2 * timeout_s, left_s / 2), QUEUE_CHECK_S);
        if (outcome != TRY_NEXT || (!round && acquire->silent)) continue;
        for (int i = 0; i < MAX_SERVERS; i++)
            if (acquire->unanswered_at[i] > 0) acquire->may_move_on = 0;
        if (acquire->may_move_on && !acquire->referral.code) break;
        if (is_canceled(session) || acquire->unproved) break;
        if (pause > left_s && !awaits_network(client, acquire)) break;
        /* After an outage, all clients return at once, and a watch needs a second connection. */
        if (round < 2 && !acquire->referral.code) acquire->watch_s = OUTAGE_WATCH_S;
        if (acquire->may_wait_at_site) acquire->referral.code = LICRAFT_OK;
        else if (acquire->unauthorized) break;
        lock();
        double rest_s = pause * (0.75 + 0.5 * random_fraction(client));
        unlock();
        sleep_while_live(client, acquire->claim, rest_s);
        pause = clamp(0, pause * 1.5, 3.5);
    }
    acquire->over = 1;
    request_end(session, &acquire->place);
    check_in_orphans(client, acquire, NULL);
    if (outcome != TRY_NEXT) return outcome == DONE ? LICRAFT_OK : acquire->why.code;
    if (is_canceled(session))
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (acquire->unproved)
        return set_error(&acquire->why, LICRAFT_NOT_PROVED,
                         "no server proved that it is licensed: %s", acquire->reasons);
    if (acquire->referral.code)
        return set_error(&acquire->why, acquire->referral.code,
                         "%s; the parent pool is unavailable (%s)", acquire->referral.text,
                         acquire->reasons);
    return set_error(&acquire->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                     acquire->reasons);
}
