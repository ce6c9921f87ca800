/* ---- Offline seats: used without a server, and renewed when a server is reachable ----
   licraft/client/local/offline.py implements the same logic. */

#define RENEW_FRACTION 0.75 /* renew when less than this fraction of the duration is left */
#define CHECKPOINT_S 600.0  /* interval for saving the current time, and renewing if needed */
/* Warn when this much time, or a third of the duration, is left. */
#define OFFLINE_WARNING_S 3600.0
#define PROBE_S 1.0           /* timeout for checking whether a server is reachable */
#define RENEWAL_TIMEOUT_S 4.0 /* timeout for a renewal */

/* Return the last day of a license code, given as a JSON string, without verifying it. Returns -1
   if it has none, or if `pool_key` is given and the code is not bound to it. */
static long read_last_day(const char *code, const char *pool_key) {
    char date[16], *text = decode_signed(code, NULL, 0);
    const char *license = json_validate(text);
    json_string(json_member(license, "expires"), date, sizeof date);
    if (pool_key && !json_equals(json_member(license, "pool_key"), pool_key)) *date = 0;
    free(text);
    return parse_date(date);
}

/* Return the first license code of a ticket that has not expired before `day`, or else its last. */
static const char *find_current_code(const char *ticket, long day) {
    const char *code = json_member(ticket, "code");
    const char *renewal = json_first(json_member(json_member(ticket, "period"), "renewals"));
    for (; renewal; renewal = json_next(renewal)) {
        long last_day = read_last_day(code, NULL);
        if (last_day < 0 || last_day >= day) break;
        code = json_member(renewal, "code");
    }
    return code;
}

/* What a signed ticket says about its period. See licraft/offline/proof_dates.py. */
struct ticket_period {
    double requested_s; /* the duration that a renewal requests */
    double until_s;     /* the expiry time by the wall clock */
    /* When verification ends, and when it does for clients that ignore renewals; 0 if it lasts. */
    double proof_end_s, older_clients_end_s;
    char shortened[SHORTENED_SIZE];
    char last_day[16]; /* the last day that an activation's key is paid for, or empty */
};

/* Return when one of a ticket's codes expires, if clients begin to reject it during the period that
   ends at `until_s`, or else 0. */
static double find_code_end_s(const struct saved_seat *saved, const char *code, double until_s) {
    char pool_key[KEY_SIZE];
    json_string(json_member(saved->ticket, "pool_key"), pool_key, sizeof pool_key);
    double end_s = (double)(read_last_day(code, pool_key) + 1) * DAY_S;
    double rejected_s = until_s - (end_s + TOLERANCE_DAYS * DAY_S);
    return rejected_s > 0 && rejected_s < offline_duration(saved) ? end_s : 0;
}

/* This reads the signed text, because a file's copy of the ticket may not have `period`. */
static struct ticket_period read_period(const struct saved_seat *saved) {
    struct ticket_period period = {0};
    char *text = decode_signed(saved->signed_text, NULL, 0);
    const char *ticket = json_validate(text), *member = json_member(ticket, "period");
    const char *first = json_member(ticket, "code"), *last = find_current_code(ticket, INT32_MAX);
    double requested_s = json_number(json_member(member, "requested_s"), offline_duration(saved));
    period.requested_s = clamp(0, requested_s, MAX_TTL_S);
    period.until_s = saved->asked_s + offline_duration(saved) - saved->moment.ahead_s;
    period.proof_end_s = find_code_end_s(saved, last, period.until_s);
    if (first != last) period.older_clients_end_s = find_code_end_s(saved, first, period.until_s);
    json_string(json_member(member, "shortened"), period.shortened, sizeof period.shortened);
    json_string(json_member(member, "last_day"), period.last_day, sizeof period.last_day);
    if (period.proof_end_s > 0)
        strcpy(period.shortened,
               "its license code expires then, and the server sent no renewal of that code");
    free(text);
    return period;
}

/* Verify that a licensed pool signed the ticket, and that the license code allows its duration. The
   signed ticket replaces the unsigned copy from the file. Returns a result code and sets `why`. */
static int verify_ticket(struct saved_seat *saved, struct seat *seat, licraft_error *why) {
    static const char unproved[] = "it does not prove that the vendor has licensed its pool";
    licraft_error fault;
    unsigned char key[32];
    char *ticket = NULL, time[32];
    if (saved->signed_text && !strncmp(saved->signed_text, "\"OFF1.", 6) &&
        json_string(json_member(saved->ticket, "pool_key"), seat->pool_key,
                    sizeof seat->pool_key) &&
        base64(seat->pool_key, strlen(seat->pool_key), key, sizeof key) == 32)
        ticket = decode_signed(saved->signed_text, key, 1);
    if (!ticket) return set_error(why, LICRAFT_NOT_PROVED, "%s", unproved);
    free(saved->ticket);
    saved->ticket = copy_value(json_validate(ticket));
    free(ticket);
    if (verify_license(seat, find_current_code(saved->ticket, current_day()), NULL, NULL, &fault))
        return set_error(why, LICRAFT_NOT_PROVED, "%s: %s", unproved, fault.text);
    double until = json_number(json_member(saved->ticket, "until"), 0),
           taken = json_number(json_member(saved->ticket, "taken"), 0);
    if (seat->max_offline_s <= 0)
        return set_error(why, LICRAFT_NOT_PROVED, "its license code forbids offline use");
    /* Servers round the duration to whole seconds. */
    if (until - taken > seat->max_offline_s + 0.5 ||
        (!is_activation(saved) && until - wall_s() > seat->max_offline_s + TOLERANCE_DAYS * DAY_S))
        return set_error(why, LICRAFT_NOT_PROVED, "it lasts longer than its license code allows");
    if (wall_s() <= until + TOLERANCE_DAYS * DAY_S) return LICRAFT_OK;
    if (is_activation(saved))
        return set_error(why, LICRAFT_NOT_PROVED, "it expired on %s", format_iso_time(until, time));
    return set_error(why, LICRAFT_NOT_PROVED, "%s: it has expired", unproved);
}

/* Return whether this machine may renew or return the seats. Otherwise, another machine may be
   using them. */
static int is_own_seat(const struct client *client, const struct saved_seat *saved,
                       const struct traits *traits) {
    return json_equals(json_member(saved->ticket, "id"), saved->id) &&
           !was_checked_in(client, saved->id) &&
           matches_machine(json_member(saved->ticket, "machine"), traits);
}

/* Check that saved offline seats are usable for the feature of `seat`, and copy their license
   details into `seat`. Returns a result code and sets `why`. */
static int validate_saved(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                          licraft_error *why) {
    char time[32];
    if (!seat->client->proves) read_license(seat, saved->ticket);
    else if (!saved->signed_text || !json_member(saved->ticket, "code"))
        return set_error(
            why, LICRAFT_NOT_PROVED,
            "it has no license proof: check it out again with a long response code (--proof)");
    else if (verify_ticket(saved, seat, why)) return LICRAFT_NOT_PROVED;
    if (!seat->options) return set_error(why, LICRAFT_FAILED, "out of memory");
    seat->paid = saved->paid;
    if ((seat->is_activation = is_activation(saved))) {
        struct ticket_period period = read_period(saved);
        show_last_day(seat, period.last_day);
    }
    if (!json_equals(json_member(saved->ticket, "id"), saved->id) ||
        !is_for_feature(saved, seat->feature))
        return set_error(why, LICRAFT_DENIED, "its file is a copy of another seat's file");
    if (*saved->mark && was_checked_in(seat->client, saved->id)) /* or else `save_grant` checks */
        return set_error(why, LICRAFT_LOST, "it was given back");
    if (!matches_machine(json_member(saved->ticket, "machine"), traits))
        return set_error(why, LICRAFT_DENIED, "it was checked out on another machine");
    if (*saved->activation.refusal)
        return set_error(why, LICRAFT_NOT_LICENSED, "%s", saved->activation.problem.text);
    if (saved->moment.unsure)
        return set_error(why, LICRAFT_DENIED,
                         "the clock shows %s, which is earlier than a time it showed before: "
                         "correct the clock, or renew the seat",
                         format_iso_time(wall_s(), time));
    if (offline_time_left(saved) <= 0)
        return set_error(why, LICRAFT_DENIED, "it expired on %s",
                         format_offline_expiry(saved, time));
    return LICRAFT_OK;
}

/* Check that saved seats cover the requested version and options. `seat` has their license details.
   Returns a result code and sets `why`. */
static int check_saved_terms(const struct saved_seat *saved, const struct seat *seat,
                             const char *version, const char *required, licraft_error *why) {
    int code = seat->client->proves ? LICRAFT_NOT_PROVED : LICRAFT_NOT_LICENSED;
    char found[OPTION_SIZE];
    json_string(json_member(saved->ticket, "version"), found, sizeof found);
    const char *licensed = version_covers(found, version) ? seat->version : found;
    const char *subject = is_activation(saved) ? "this activation key" : "it";
    if (!version_covers(licensed, version))
        return set_error(why, code, "%s is for version %s, not %s", subject, licensed, version);
    if (!has_options(seat->options, required, found))
        return set_error(why, code, "%s does not have %s%s", subject,
                         is_activation(saved) ? "" : "the option ", found);
    return LICRAFT_OK;
}

/* Decode and validate `signed_text`, which the pool has just sent. Returns a result code and sets
   `why`. */
static int read_ticket(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                       licraft_error *why) {
    char *content = decode_signed(saved->signed_text, NULL, 0);
    saved->ticket = copy_value(json_validate(content));
    free(content);
    update_reading(saved);
    return saved->ticket ? validate_saved(saved, seat, traits, why)
                         : set_error(why, LICRAFT_UNAVAILABLE, "the server sent a damaged ticket");
}

static void add_machine(struct text *body, const struct traits *traits) {
    add_json(body, "'machine':[");
    for (int i = 0; i < traits->count; i++) add_json(body, i ? ",?" : "?", traits->hashes[i]);
    add(body, "]");
}

/* The end of every request for a ticket. */
#define ACCEPTS_RENEWALS ",\"accepts_renewals\":true}"

/* Build the request that extends offline seats to `seconds` from now. */
static void build_renewal(const struct saved_seat *saved, const struct traits *traits,
                          double seconds, char path[ID_SIZE + 30], struct text *body) {
    char key[KEY_SIZE + 1];
    struct traits here = *traits;
    add_spare_traits(&here, json_member(saved->ticket, "machine"));
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    add_json(body, "{'key':?,'seconds':#,", key, seconds);
    add_machine(body, &here);
    add(body, ACCEPTS_RENEWALS);
    snprintf(path, ID_SIZE + 30, "/v1/offline/%s/renewal", saved->id);
}

/* Ask the pool to extend offline seats by the requested duration from now. Returns the response's
   `ticket`, which the caller frees, or NULL, and sets `paid`. If the pool has revoked the seats,
   they are marked as returned on this machine. */
static char *request_renewal(struct session *session, const struct saved_seat *saved,
                             const struct traits *traits, struct payment *paid) {
    struct client *client = session->client;
    struct text body = {0};
    struct server *server;
    char path[ID_SIZE + 30], *ticket = NULL;
    double until = clock_s() + RENEWAL_TIMEOUT_S;
    struct server_walk walk = {.suspect_s = SUSPECT_S, .deadline = until};
    build_renewal(saved, traits, read_period(saved).requested_s, path, &body);
    while (body.data && clock_s() < until && !is_canceled(session) &&
           (server = next_attempt(session, &walk, 1, PROBE_S, NULL))) {
        struct response response;
        call_server(session, server, path, body.data, min_of(PROBE_S, until - clock_s()), 0,
                    &response);
        enum outcome outcome = classify_response(client, server, &response, "ticket", NULL);
        const char *code = json_member(response.body, "code");
        if (outcome == DONE) ticket = copy_value(json_member(response.body, "ticket"));
        if (outcome == DONE) read_payment(paid, response.body);
        if (outcome == FINAL && json_equals(code, "removed")) mark_returned(client, saved->id);
        if (json_equals(code, "not_found")) outcome = TRY_NEXT; /* the server is in another pool */
        free(response.text);
        if (outcome != TRY_NEXT) break;
        plan_repeat(&walk, server, &response);
    }
    free(body.data);
    return ticket;
}

/* Return whether the session's route may get the secret key of a ticket. Among several, it must
   lead to the pool that the ticket names, if it names one. */
static int may_have_issued(struct session *session, const struct saved_seat *saved) {
    struct server_walk walk = {.suspect_s = SUSPECT_S};
    char key[KEY_SIZE];
    json_string(json_member(saved->ticket, "pool_key"), key, sizeof key);
    int is_issuer = !*key || !has_several_routes(session->client);
    for (struct server *server; !is_issuer && !is_canceled(session) &&
                                (server = next_attempt(session, &walk, 1, PROBE_S, NULL));) {
        struct response response;
        call_server(session, server, "/v1/pool", NULL, PROBE_S, 0, &response);
        is_issuer = json_equals(json_member(response.body, "pool_key"), key);
        free(response.text);
    }
    return is_issuer;
}

/* Renew and save offline seats, if a server of their pool is reachable. */
static void renew_saved(uintptr_t claim, const struct saved_seat *saved, struct seat *seat,
                        const struct traits *traits) {
    struct client *client = seat->client;
    struct saved_seat renewed;
    struct session session;
    if (client->unreachable.code) return;
    begin_saved(&renewed, saved->id);
    int is_open = session_open(&session, client);
    session.claim = claim;
    for (struct route *route = client->routes; is_open && route && !renewed.signed_text;
         route = route->next) {
        session.route = route;
        if (may_have_issued(&session, saved))
            renewed.signed_text = request_renewal(&session, saved, traits, &renewed.paid);
    }
    session_close(&session);
    if (renewed.signed_text && !read_ticket(&renewed, seat, traits, NULL))
        save_grant(client, &renewed, saved);
    free_saved(&renewed);
}

/* Reread and validate the file of an offline seat. Returns a result code and sets `why`. */
static int reload_saved(struct saved_seat *saved, struct seat *seat, const struct traits *traits,
                        licraft_error *why) {
    free_saved(saved);
    if (read_saved(seat->client, seat->id, ".seat", saved))
        return validate_saved(saved, seat, traits, why);
    if (was_checked_in(seat->client, seat->id))
        return set_error(why, LICRAFT_LOST, "it was given back");
    return set_error(why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
}

static void set_offline_expiry(const struct saved_seat *saved, struct seat *seat) {
    char option[FEATURE_SIZE];
    double period_s = offline_duration(saved);
    seat->sent_at = saved->read_at, seat->ttl = offline_time_left(saved);
    seat->renewal_problem = saved->activation.problem;
    if (seat->ttl >= RENEW_FRACTION * period_s) *seat->renewal_problem.text = 0;
    /* A subscription's last tickets are shorter than the product's period. */
    if (is_activation(saved) &&
        json_string(json_member(seat->options, "offline"), option, sizeof option))
        period_s = parse_duration(option);
    seat->last_s = min_of(OFFLINE_WARNING_S, period_s / 3);
    format_offline_expiry(saved, seat->until);
    struct ticket_period period = read_period(saved);
    strcpy(seat->shortened, period.shortened);
}

/* Validate and lock saved offline seats for `seat`. Returns a result code and sets `why`. */
static int use_saved(const struct acquire_request *acquire, struct saved_seat *saved,
                     struct seat *seat, const struct traits *traits, licraft_error *why) {
    int code = validate_saved(saved, seat, traits, why);
    if (!code) code = check_saved_terms(saved, seat, acquire->version, acquire->required, why);
    if (code) return code;
    /* No checkout waits for an activation service, which is asked in the background instead. */
    if (!is_activation(saved) && !is_confirmed(seat->client, saved))
        renew_saved(acquire->claim, saved, seat, traits);
    int taken = lock_slots(saved, seat);
    if (taken < 0)
        return set_error(why, LICRAFT_FAILED,
                         "cannot lock offline seats in %s; " MAKE_WRITABLE WITH_LOCKS,
                         seat->client->directory);
    if (!taken)
        return set_error(why, LICRAFT_NO_SEATS,
                         "other programs on this machine are using too many of its %.0f seats",
                         json_number(json_member(saved->ticket, "count"), 0));
    /* Validate again, because another process could check the seat in until it was locked. */
    code = reload_saved(saved, seat, traits, why);
    if (!code) code = check_saved_terms(saved, seat, acquire->version, acquire->required, why);
    if (code) unlock_seat(seat);
    else set_offline_expiry(saved, seat);
    return code;
}

/* The state of one checkout's search for offline seats. */
struct offline_search {
    struct traits traits;        /* empty until they are needed */
    char failures[REASONS_SIZE]; /* why files were rejected */
    int has_activation;          /* one of those files is an activation */
    int is_service_down;         /* and its service could not be reached */
    int is_last_resort;          /* all other sources have failed */
    int is_reconnecting;         /* the machine has just woken, so no rate limit applies */
    int has_seats;               /* the claim has got offline seats */
    char asked[REASONS_SIZE];    /* the IDs of the activations whose services were asked */
    double waited_s;             /* the duration of those requests */
};
