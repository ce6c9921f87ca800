/* ---- Proved seats whose license code has expired ----
   Heartbeats normally deliver a renewal code. If none has, the client replaces its checkout, which
   may then be under any code. */

#define NEW_PROOF_INTERVAL_S 3600.0

/* Return how many days the seat can still be kept without a newer code; negative once it cannot. */
static long grace_days_left(const struct seat *seat) {
    return parse_date(seat->expires) + seat->grace_days + TOLERANCE_DAYS - current_day();
}

static int is_past_grace(const struct seat *seat) {
    return (*seat->expires && grace_days_left(seat) < 0) ||
           (seat->unsigned_until > 0 && clock_s() > seat->unsigned_until);
}

/* Return whether to ask for a new proof after a heartbeat. The caller holds the lock. */
static int needs_new_proof(struct seat *seat) {
    if (!seat->client->proves || !seat->claim || !check_held(seat)) return 0;
    if (*seat->pending_id || is_past_grace(seat)) return *seat->pending_id || !seat->failures;
    int expired = *seat->expires && current_day() > parse_date(seat->expires);
    return (expired || seat->unsigned_until > 0) && !seat->failures &&
           clock_s() >= seat->new_proof_at;
}

/* Continue a seat under the checkout `fresh`. The server has ended the old checkout, so this is
   needed even if `fresh` is not `proved`; the seat then keeps its terms. The caller holds the
   lock. */
static void take_over_checkout(struct seat *seat, struct seat *fresh, int proved) {
    int is_same = !strcmp(seat->id, fresh->id);
    if (!is_same) queue_checkin(seat);
    if (proved || (fresh->is_signed && !strcmp(fresh->pool_key, seat->pool_key))) {
        seat->unsigned_until = 0;
    } else if (!is_same && seat->unsigned_until <= 0) {
        seat->unsigned_until = clock_s() + DAY_S * (double)(grace_days_left(seat) + 1);
    }
    strcpy(seat->id, fresh->id), strcpy(seat->token, fresh->token);
    strcpy(seat->request_id, fresh->request_id), strcpy(seat->server, fresh->server);
    seat->paid = fresh->paid;
    seat->due_at = clock_s(); /* only a signed heartbeat extends the seat */
    if (!proved) return;
    char *options = seat->options;
    seat->options = fresh->options, fresh->options = options;
    strcpy(seat->version, fresh->version), strcpy(seat->expires, fresh->expires);
    strcpy(seat->pool_key, fresh->pool_key), strcpy(seat->code_signature, fresh->code_signature);
    strcpy(seat->units_code_signature, fresh->units_code_signature);
    strcpy(seat->renewal_signatures, fresh->renewal_signatures);
    strcpy(seat->last_day, fresh->last_day);
    seat->license_days = fresh->license_days, seat->grace_days = fresh->grace_days;
    seat->max_ttl = fresh->max_ttl;
    limit_ttl(seat);
}

/* Send one checkout request that replaces a seat's checkout. Returns whether to send it again
   without the `retry` mark. */
static int send_replacement(struct session *session, struct seat *seat,
                            struct acquire_request *acquire, double timeout_s) {
    struct client *client = session->client;
    struct seat fresh = {0};
    struct response response;
    char *body = build_checkout_body(client, acquire, seat->home, 0);
    if (!body) return 0;
    call_server(session, seat->home, ONE_PATH, body, timeout_s, -1, &response);
    free(body);
    enum outcome outcome = classify_response(client, seat->home, &response, "token", &acquire->why);
    fresh.client = client, fresh.home = seat->home;
    int code = outcome == DONE ? read_seat(acquire, acquire->wants, response.body, &fresh)
                               : LICRAFT_UNAVAILABLE;
    lock();
    if (outcome != TRY_NEXT) {
        *seat->pending_id = 0;
    } else if (response.arrived) {
        strcpy(seat->pending_id, acquire->id), strcpy(seat->pending_nonce, acquire->nonce);
    }
    if (code != LICRAFT_UNAVAILABLE && seat->claim && check_held(seat))
        take_over_checkout(seat, &fresh, !code && fresh.options);
    else if (outcome == DONE && strcmp(fresh.id, seat->id))
        check_in_granted(client, seat->home, response.body);
    unlock();
    free(fresh.options);
    free(response.text);
    return outcome == FINAL && omit_refused_retry(acquire);
}

/* Ask a seat's server for a new proof. The seat is `busy`, so no heartbeat changes it meanwhile. */
static void request_new_proof(struct session *session, struct seat *seat) {
    struct client *client = session->client;
    struct acquire_request acquire = {0};
    char *version = NULL, *required = NULL;
    lock();
    struct claim *claim = seat->claim;
    if (claim && claim->version) version = copy_string(claim->version);
    if (claim && claim->required) required = copy_string(claim->required);
    int ready = claim && !version == !claim->version && !required == !claim->required;
    if (claim && !claim->plain) acquire.booking = client->booking;
    seat->new_proof_at = clock_s() + NEW_PROOF_INTERVAL_S;
    unlock();
    acquire.wants->feature = seat->feature, acquire.wants->count = seat->count;
    acquire.features = acquire.over = 1;
    acquire.retry = *seat->pending_id && may_be_balancer(seat->home);
    acquire.version = version, acquire.required = required, acquire.instead_of = seat->token;
    strcpy(acquire.id, seat->pending_id), strcpy(acquire.nonce, seat->pending_nonce);
    if (ready &&
        (*acquire.id || (make_nonce(acquire.id) && make_proof_nonce(client, acquire.nonce))))
        while (send_replacement(session, seat, &acquire, clamp(1, seat->heartbeat, RESPONSE_S)))
            continue;
    free(version);
    free(required);
}

/* Get new proofs for the seats of a heartbeat batch that need one, and give up those whose grace
   period is over. Seats that would delay other heartbeats wait for their next one. */
static void check_license_expiry(struct session *session, struct seat **batch, int count) {
    double began = 0;
    for (int i = 0; i < count && !is_canceled(session); i++) {
        struct seat *seat = batch[i];
        char reason[100];
        lock();
        int is_needed = needs_new_proof(seat), is_last_attempt = is_past_grace(seat);
        unlock();
        if (!is_needed) continue;
        if (began <= 0) began = clock_s();
        else if (clock_s() > began + min_of(seat->ttl / 10, RESPONSE_S)) return;
        request_new_proof(session, seat);
        lock();
        if (is_last_attempt && is_past_grace(seat) && check_held(seat)) {
            snprintf(reason, sizeof reason,
                     "its license expired on %s, and the pool has not proved a renewal",
                     seat->expires);
            queue_checkin(seat);
            lose_seat(seat, reason);
        }
        unlock();
    }
}
