/* ---- Renewing activations ----
   The service knows whether a key is paid, and a ticket is only a cache of that. So the service is
   asked before a checkout is denied, and once a day in the background.
   licraft/client/local/activations.py follows the same rules, and shares the state in the files. */

#define SERVICE_TIMEOUT_S 20.0
#define SERVICE_IS_DOWN "the activation service is not available"
#define CHECKOUT_WAIT_S 5.0 /* how long one checkout waits for services in total */
#define CLOSING_WAIT_S 2.0  /* how long closing waits for refreshes per day */
/* The rate limit for checkouts. Each request adds ASK_INTERVAL_S to the file's `budget_s`, and none
   is sent while that is more than ASK_BURST_S ahead. A request that hung costs two bursts. */
#define ASK_INTERVAL_S 15.0
#define ASK_BURST_S 60.0
#define HUNG_S 2.0
/* One program asks for all. If it holds its lock for longer than this, it is stopped or hung. */
#define RENEWAL_TURN_S (CHECKOUT_WAIT_S + 1)
#define MAX_TURNS 2
#define TURN_POLL_S 0.05

static int post_to_service(struct session *owner, const char *url, const char *path,
                           const char *body, double timeout_s, char **ticket, licraft_error *why);

/* Return whether the application's vendor signed a ticket's code, or the vendor is unknown. */
static int is_from_vendor(const struct client *client, const struct saved_seat *saved) {
    char *license =
        decode_signed(json_member(saved->ticket, "code"), client->vendor_keys, client->keys);
    int is_signed = license != NULL;
    free(license);
    return is_signed || !client->proves;
}

static int is_own_activation(const struct client *client, const struct saved_seat *saved,
                             const struct traits *traits) {
    return is_activation(saved) && is_own_seat(client, saved, traits) &&
           is_from_vendor(client, saved);
}

/* Append the members that identify this machine to a service, and close the object. */
static void add_machine_identity(struct text *body, const struct client *client,
                                 const struct traits *traits) {
    char id[LICRAFT_MACHINE_ID_SIZE];
    add_json(body, ",'host':^,'machine_id':?}", client->given[HOST],
             format_machine_id(&traits->machine, id));
}

/* Like `read_ticket`, but name a wrong clock, which makes a valid ticket fail verification. */
static int read_activation_ticket(struct saved_seat *fresh, struct seat *seat,
                                  const struct traits *traits, licraft_error *why) {
    char now[32], then[32];
    int code = read_ticket(fresh, seat, traits, why);
    double taken_s = json_number(json_member(fresh->ticket, "taken"), wall_s());
    if (code && max_of(taken_s - wall_s(), wall_s() - taken_s) > DAY_S)
        set_error(why, code,
                  "this machine's clock shows %s, but the activation service's shows %s: correct "
                  "the clock",
                  format_iso_time(wall_s(), now), format_iso_time(taken_s, then));
    return code;
}

/* Renew an activation, and save its new ticket. Returns a result code and sets `why`. */
static int renew_activation(struct session *session, const struct saved_seat *saved,
                            const struct traits *traits, double timeout_s, licraft_error *why) {
    struct seat seat = {.client = session->client, .count = 1};
    struct saved_seat fresh;
    struct traits here = *traits;
    char key[KEY_SIZE + 1], url[URL_SIZE], path[ID_SIZE + 30];
    struct text body = {0};
    begin_saved(&fresh, saved->id);
    add_spare_traits(&here, json_member(saved->ticket, "machine"));
    json_string(json_member(saved->ticket, "feature"), seat.feature, sizeof seat.feature);
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    json_string(json_member(saved->ticket, "pool"), url, sizeof url);
    snprintf(path, sizeof path, "/v1/offline/%s/renewal", saved->id);
    add_json(&body, "{'key':?,", key), add_machine(&body, &here);
    add_machine_identity(&body, seat.client, traits);
    int code = post_to_service(session, url, path, body.data, timeout_s, &fresh.signed_text, why);
    free(body.data);
    if (!code && read_activation_ticket(&fresh, &seat, traits, why))
        code = why->code = LICRAFT_NOT_PROVED;
    /* A ticket that cannot be saved is used from memory. */
    if (!code && save_grant(seat.client, &fresh, saved) == LICRAFT_LOST)
        code = set_error(why, LICRAFT_FAILED, "it was given back");
    free(seat.options);
    free_saved(&fresh);
    return code;
}

/* Note why a renewal has failed. A refusal also expires the ticket, for clients of 1.0. */
static void note_failure(struct saved_seat *saved, const licraft_error *why) {
    struct activation_state *state = &saved->activation;
    int is_refusal = why->code == LICRAFT_LOST || why->code == LICRAFT_NOT_LICENSED;
    if (is_refusal || !*state->refusal) state->problem = *why;
    if (!is_refusal) return;
    strcpy(state->refusal, why->code == LICRAFT_LOST ? "removed" : "not_licensed");
    saved->stored_moment = saved->moment;
    saved->asked_s = max_of(0, saved->moment.seen_s - offline_duration(saved));
}

static double find_budget_s(const struct saved_seat *saved) {
    double ahead_s = saved->activation.budget_s - saved->moment.seen_s;
    return saved->moment.seen_s + (ahead_s > 0 && ahead_s <= 3 * ASK_BURST_S ? ahead_s : 0);
}

static int is_wait_outdated(const struct saved_seat *saved) {
    double age_s = saved->moment.seen_s - saved->activation.waited_since_s;
    return age_s < 0 || age_s >= DAY_S;
}

/* Save the outcome of a request about the ticket `asked`: its `failure` unless that is NULL, its
   cost under the rate limit, and how long closing has waited for it. */
static void save_outcome(const struct client *client, const struct saved_seat *asked,
                         const licraft_error *failure, double cost_s, double waited_s) {
    struct saved_seat saved;
    struct activation_state *state = &saved.activation;
    int is_refusal_lost = 0;
    intptr_t store = lock_store(client);
    if (read_saved(client, asked->id, ".seat", &saved)) {
        double now_s = saved.moment.seen_s;
        int was_refused = *state->refusal;
        /* Another process may have saved a newer ticket in the meantime. */
        if (failure && saved.signed_text && asked->signed_text &&
            !strcmp(saved.signed_text, asked->signed_text))
            note_failure(&saved, failure);
        if (cost_s > 0)
            state->budget_s = min_of(find_budget_s(&saved) + cost_s,
                                     now_s + max_of(cost_s, ASK_BURST_S + ASK_INTERVAL_S));
        if (waited_s > 0 && is_wait_outdated(&saved))
            state->waited_s = 0, state->waited_since_s = now_s;
        state->waited_s += waited_s;
        saved.moment = saved.stored_moment; /* in a shared home, it may be another machine's */
        is_refusal_lost = !write_saved(client, &saved, ".seat") && !was_refused && *state->refusal;
    }
    unlock_store(store);
    if (is_refusal_lost) mark_returned(client, asked->id); /* that works on a full disk */
    free_saved(&saved);
}

static int is_rate_limited(const struct offline_search *search, const struct saved_seat *saved) {
    return !search->is_reconnecting && find_budget_s(saved) > saved->moment.seen_s + ASK_BURST_S;
}

enum turn { MUST_ASK, WAS_RENEWED, HAS_FAILED };

/* Return what another program has learned since `saved` was read, which gets its failure. */
static enum turn read_outcome(const struct offline_search *search, const struct client *client,
                              struct saved_seat *saved, int is_late) {
    struct saved_seat now;
    enum turn turn = MUST_ASK;
    if (!read_saved(client, saved->id, ".seat", &now)) return turn;
    /* Each request changes the budget. One lost request must not deny all programs, though. */
    double change_s = now.activation.budget_s - saved->activation.budget_s;
    int is_final = is_late || *now.activation.refusal || search->is_reconnecting ||
                   is_rate_limited(search, &now);
    if (ticket_end_s(&now) != ticket_end_s(saved) ||
        offline_duration(&now) != offline_duration(saved) ||
        (max_of(change_s, -change_s) > 1 && is_final))
        turn = *now.activation.problem.text ? HAS_FAILED : WAS_RENEWED;
    if (turn == HAS_FAILED) saved->activation = now.activation;
    free_saved(&now);
    return turn;
}

/* Wait for other programs' requests about a ticket. The caller must pass `file` to `unlock_store`.
   That lock is freed if its holder dies. If that hangs, the others compete for a second one. */
static enum turn take_turn(const struct offline_search *search, struct session *session,
                           struct saved_seat *saved, intptr_t *file) {
    char ending[32], path[PATH_SIZE];
    for (double began = clock_s(); !is_canceled(session);) {
        double waited_s = clock_s() - began, turns = 1 + waited_s / RENEWAL_TURN_S;
        int locked = turns < MAX_TURNS + 1 ? 0 : -1;
        for (int number = 1; !locked && number <= turns; number++) {
            snprintf(ending, sizeof ending, ".renewal.%d.lock", number);
            seat_file_path(session->client, saved->id, ending, path);
            locked = lock_file(path, MUST_BE_WRITABLE, file);
        }
        /* It is too late to send a retry, or to wait any longer for another program's. */
        int is_late = waited_s >= (locked ? HUNG_S : CHECKOUT_WAIT_S);
        enum turn turn = read_outcome(search, session->client, saved, is_late);
        if (locked || turn != MUST_ASK) return turn;
        sleep_while_live(session->client, session->claim, TURN_POLL_S);
    }
    return HAS_FAILED;
}

/* Renew an activation for a checkout, within the limits. Returns whether it is renewed, and
   otherwise notes the failure in `saved`. The request is charged only afterward, so that programs
   that start meanwhile wait for its outcome. */
static int renew_for_checkout(struct offline_search *search, struct session *session,
                              struct saved_seat *saved, int is_own) {
    licraft_error why;
    intptr_t file = NOT_LOCKED;
    double began = clock_s(), timeout_s = CHECKOUT_WAIT_S - search->waited_s;
    enum turn turn = HAS_FAILED;
    if (timeout_s > 0 && !strstr(search->asked, saved->id) && !is_rate_limited(search, saved)) {
        add_reason(search->asked, saved->id);
        turn = take_turn(search, session, saved, &file);
    }
    if (!is_own) *saved->activation.problem.text = *saved->activation.refusal = 0;
    if (turn == MUST_ASK) {
        /* A retry gets the rest of the time. Taking over from a dead program starts again. */
        double sent = clock_s();
        if (sent - began >= min_of(HUNG_S, timeout_s)) began = sent;
        int code =
            renew_activation(session, saved, &search->traits, timeout_s - (sent - began), &why);
        int has_hung = code == LICRAFT_UNAVAILABLE && clock_s() - sent >= HUNG_S &&
                       !search->is_reconnecting; /* a network that is starting is no hung service */
        if (!code || !is_canceled(session))
            save_outcome(session->client, saved, code && is_own ? &why : NULL,
                         has_hung ? 2 * ASK_BURST_S : ASK_INTERVAL_S, 0);
        if (code) note_failure(saved, &why);
        else turn = WAS_RENEWED;
    }
    unlock_store(file);
    search->waited_s += clock_s() - began;
    return turn == WAS_RENEWED;
}

static int count_own_activations(const struct client *client, const char *feature,
                                 const struct traits *traits) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int count = 0;
    while (next_saved(&walk, &saved))
        count += is_for_feature(&saved, feature) && is_own_activation(client, &saved, traits);
    return count;
}

/* Like `use_saved`, but renew a ticket that does not cover the request if nothing else does. The
   expired ticket of the preferred key is renewed at once, before a pool or an older key is used. */
static int use_activation(struct offline_search *search, const struct acquire_request *acquire,
                          struct saved_seat *saved, struct seat *seat, int is_preferred) {
    struct client *client = seat->client;
    struct session session = {.client = client, .claim = acquire->claim};
    const struct traits *traits = &search->traits;
    const struct activation_state *state = &saved->activation;
    licraft_error why;
    char reason[1200];
    int code = use_saved(acquire, saved, seat, traits, &why);
    if (!code) return code;
    int is_renewable = code != LICRAFT_NO_SEATS && code != LICRAFT_FAILED &&
                       json_equals(json_member(saved->ticket, "id"), saved->id) &&
                       !was_checked_in(client, saved->id);
    int is_own = is_own_activation(client, saved, traits);
    int is_urgent = is_preferred && is_own && !*state->refusal &&
                    (saved->moment.unsure || offline_time_left(saved) <= 0);
    /* With several keys, only the first failure delays a checkout. */
    if (is_urgent && *state->problem.text)
        is_urgent = count_own_activations(client, seat->feature, traits) < 2;
    if (is_renewable && (is_urgent || search->is_last_resort) &&
        renew_for_checkout(search, &session, saved, is_own) &&
        !(code = reload_saved(saved, seat, traits, &why)))
        code = use_saved(acquire, saved, seat, traits, &why);
    if (!code) return code;
    const char *problem = is_renewable && !*state->refusal ? state->problem.text : "";
    snprintf(reason, sizeof reason, "the activation of %.128s cannot be used: %s%s%s",
             seat->feature, *state->refusal ? state->problem.text : why.text,
             *problem ? "; the activation cannot be renewed: " : "", problem);
    add_reason(search->failures, reason);
    search->has_activation = 1;
    search->is_service_down |= strstr(problem, SERVICE_IS_DOWN) != NULL;
    return code;
}

static int is_refresh_due(const struct client *client, const struct saved_seat *saved) {
    double length_s = offline_duration(saved), left_s = offline_time_left(saved);
    if (*saved->activation.refusal) return -left_s >= DAY_S;
    return length_s - left_s >= min_of(DAY_S, length_s / 4) || !is_confirmed(client, saved);
}

/* Renew this machine's activations of a feature that are due. This outlasts a checkin, and briefly
   delays closing, because a program that exits at once would otherwise never renew. */
static void refresh_activations(struct client *client, const char *feature,
                                const struct traits *traits) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    while (next_saved(&walk, &saved)) {
        if (!is_for_feature(&saved, feature) || !is_refresh_due(client, &saved) ||
            !is_own_activation(client, &saved, traits))
            continue;
        struct session session = {.client = client};
        licraft_error why;
        double spent_s = is_wait_outdated(&saved) ? 0 : saved.activation.waited_s;
        intptr_t store = lock_store(client); /* in a read-only sandbox, every run would wait */
        unlock_store(store);
        if (store != NOT_LOCKED) session.linger_s = max_of(0, CLOSING_WAIT_S - spent_s);
        int is_sent = !is_canceled(&session);
        int code = is_sent && renew_activation(&session, &saved, traits, SERVICE_TIMEOUT_S, &why);
        lock();
        double waited_s = client->closing ? clock_s() - client->closing_at : 0;
        unlock();
        if (session.linger_s <= 0 && waited_s > 0) continue; /* the service had no time */
        if (code || waited_s > 0) save_outcome(client, &saved, code ? &why : NULL, 0, waited_s);
    }
}

/* Give a running seat the terms of its current ticket, which `copy` has, or expire the seat if the
   ticket no longer permits it. Reacquiring it then finds another key, or names the cause. The
   caller holds the lock. */
static void follow_activation(struct seat *seat, const struct saved_seat *saved, struct seat *copy,
                              int is_valid, int is_covered) {
    char *options = seat->options;
    if (is_covered) {
        seat->options = copy->options, copy->options = options;
        strcpy(seat->version, copy->version);
        show_last_day(seat, copy->last_day);
    } else if (is_valid || *saved->activation.refusal) {
        seat->ttl = 0;
    }
}
