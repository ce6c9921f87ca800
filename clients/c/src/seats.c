/* ---- Lifecycle of seats and claims. Callers hold the lock. ---- */

static void queue_cleanup(struct client *client, struct server *server, const char *again,
                          char *body, double for_s) {
    struct cleanup *cleanup = body ? calloc(1, sizeof *cleanup) : NULL;
    if (!cleanup) {
        free(body); /* the server frees the seat when its TTL expires */
        return;
    }
    cleanup->server = server, cleanup->again = again, cleanup->body = body;
    cleanup->due_at = clock_s();
    cleanup->until = cleanup->due_at + for_s;
    cleanup->timeout_s = 2 * HANG_S;
    cleanup->next = client->cleanups;
    client->cleanups = cleanup;
}

static char *build_checkin_body(const char *token) {
    struct text body = {0};
    add_json(&body, "{'tokens':[?]}", token);
    return body.data;
}

/* Queue an event for the application. Consecutive LICRAFT_QUEUED events are coalesced, and a full
   queue drops warnings that no longer apply. */
static void queue_event(struct claim *claim, int event) {
    if (claim->plain && event != LICRAFT_ENDED) return;
    if (claim->events && claim->latest == LICRAFT_QUEUED && event == LICRAFT_QUEUED)
        claim->events--;
    if (claim->events == MAX_EVENTS) claim->events -= 2;
    claim->numbers[claim->events] = ++claim->client->events;
    claim->kinds[claim->events++] = claim->latest = event;
    cond_notify_all(&claim->client->changed);
}

/* Parse the `paid` member of a response or of an offline seat's file. */
static void read_payment(struct payment *into, const char *object) {
    const char *paid = json_member(object, "paid");
    json_string(json_member(paid, "feature"), into->feature, sizeof into->feature);
    into->units = (int32_t)clamp(0, json_number(json_member(paid, "count"), 0), 1e9);
}

/* Release an offline seat's lock files, so that other processes can use it. */
static void unlock_seat(struct seat *seat) {
    for (long i = 0; seat->locks && i < seat->count; i++) unlock_file(seat->locks[i]);
    free(seat->locks);
    seat->locks = NULL;
}

static void free_seat(struct seat *seat) {
    unlock_seat(seat);
    free(seat->options);
    free(seat->ask);
    free(seat);
}

/* Free a list of seats that does not belong to a claim. */
static void free_seats(struct seat *seats) {
    for (struct seat *seat; (seat = seats); free_seat(seat)) seats = seat->sibling;
}

/* Queue a checkin, so that the seat is freed at once if its server still counts it as in use. */
static void queue_checkin(struct seat *seat) {
    if (seat->home && *seat->token)
        queue_cleanup(seat->client, seat->home, NULL, build_checkin_body(seat->token), seat->ttl);
}

/* End a claim permanently, for the reason in `claim->why`. All of its features end together. */
static void end_claim(struct claim *claim) {
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (seat->state == HELD || seat->state == LAPSED) queue_checkin(seat);
        seat->state = LOST;
        unlock_seat(seat);
    }
    queue_event(claim, claim->seats ? LICRAFT_ENDED : LICRAFT_REFUSED);
}

/* Mark a seat as lost, and notify the application if it holds the seat. */
static void lose_seat(struct seat *seat, const char *reason) {
    seat->state = LOST;
    if (!seat->claim || seat->claim->why.code) return;
    set_error(&seat->claim->why, LICRAFT_LOST, "the seat of %s was lost: %s", seat->feature,
              reason);
    end_claim(seat->claim);
}

/* Return whether to replace an expired seat. The blocking API does so only after a sleep, and only
   if a callback tells the application when the seat is lost for good. */
static int may_reacquire(const struct seat *seat) {
    struct client *client = seat->client;
    int has_slept = is_reconnecting(client, seat->sent_at);
    if (seat->claim->plain) return has_slept && seat->home && client->on_lost && !client->by_hand;
    return has_slept || !seat->home || client->grace_s > 0 || was_suspended(seat);
}

static const char *expiry_reason(const struct seat *seat) {
    return seat->model == TRIAL         ? "the trial has ended"
           : seat->model == NODE_LOCKED ? "the license has expired"
           : seat->is_activation        ? "the activation must be renewed"
           : !seat->home                ? "the offline period has expired"
           : was_suspended(seat) && seat->claim && may_reacquire(seat)
               ? "this machine slept, or the program was stopped"
               : "no license server has renewed it in time";
}

/* Return whether a seat may be used right now. If its TTL has passed, it is marked as lapsed or
   lost, which cannot be undone. */
static int check_held(struct seat *seat) {
    if (seat->state != HELD || clock_s() < seat->sent_at + seat->ttl) return seat->state == HELD;
    if (seat->claim && may_reacquire(seat)) {
        seat->state = LAPSED;
        seat->lapse = expiry_reason(seat);
        unlock_seat(seat);
        cond_notify_all(&seat->client->changed);
    } else {
        queue_checkin(seat);
        lose_seat(seat, expiry_reason(seat));
    }
    return 0;
}

/* Return whether all seats of a claim may be used right now. */
static int check_all_held(struct claim *claim) {
    int held = claim->seats != NULL;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) held &= check_held(seat);
    return held;
}

/* Free a seat that the application no longer holds, unless a heartbeat for it is in flight. */
static void free_if_unused(struct seat *seat) {
    if (!seat->claim && !seat->busy) free_seat(seat);
}

static void drop_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **own = &seat->claim->seats;
    while (*at && *at != seat) at = &(*at)->next;
    while (*own != seat) own = &(*own)->sibling;
    if (*at) *at = seat->next;
    *own = seat->sibling;
    int stays_recorded = seat->is_recorded && seat->state == HELD && keep_returned_seat(seat);
    seat->claim = NULL, seat->state = RETURNED;
    if (seat->is_recorded && !stays_recorded) save_record(seat->client);
    free_if_unused(seat);
}

/* Return the claim's seat for a feature, or its first seat if `feature` is NULL. */
static struct seat *find_seat(struct claim *claim, const char *feature) {
    struct seat *seat = claim ? claim->seats : NULL;
    while (seat && feature && strcmp(seat->feature, feature)) seat = seat->sibling;
    return seat;
}

static struct seat *join_seats(struct seat *first, struct seat *second) {
    struct seat **end = &first;
    while (*end) end = &(*end)->sibling;
    *end = second;
    return first;
}

/* Attach newly granted seats to a claim, either as its first seats or to replace an expired one. */
static void add_seats(struct claim *claim, struct seat *seats) {
    struct client *client = claim->client;
    struct seat *old = find_seat(claim, seats->feature), *local = claim->local_seats;
    seats = claim->is_first_local ? join_seats(local, seats) : join_seats(seats, local);
    claim->local_seats = NULL;
    for (struct seat *seat = seats; seat; seat = seat->sibling) {
        seat->claim = claim;
        if (!seat->home) continue;
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * random_fraction(client));
        seat->next = client->seats, client->seats = seat;
    }
    if (old) {
        seats->sibling = old->sibling, old->sibling = seats;
        if (strcmp(old->token, seats->token)) queue_checkin(old);
        drop_seat(old);
    } else {
        claim->seats = seats, claim->place = 0;
        queue_event(claim, LICRAFT_GRANTED);
    }
    while (seats && !needs_record(seats)) seats = seats->sibling;
    if (seats) save_record(client);
    cond_notify_all(&client->changed);
}

static void forget_claim(struct claim *claim) {
    struct claim **at = &claim->client->claims, **name = claim_bucket(claim->handle);
    while (claim->seats) drop_seat(claim->seats);
    while (*at != claim) at = &(*at)->next;
    while (*name != claim) name = &(*name)->next_named;
    *at = claim->next;
    *name = claim->next_named;
    cond_notify_all(&claim->client->changed);
    free_seats(claim->local_seats);
    free(claim->version);
    free(claim->required);
    free(claim->other_features);
    free(claim);
}
