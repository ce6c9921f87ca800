/* ---- Seats and their claims: how they begin and end. The caller has the lock. ---- */

static void leave_errand(struct client *client, struct server *server, const char *again,
                         char *body, double for_s) {
    struct errand *errand = body ? calloc(1, sizeof *errand) : NULL;
    if (!errand) {
        free(body); /* then the seat comes free when its time is over */
        return;
    }
    errand->server = server, errand->again = again, errand->body = body;
    errand->due_at = clock_s();
    errand->until = errand->due_at + for_s;
    errand->patience_s = 2 * HANG_S;
    errand->next = client->errands;
    client->errands = errand;
}

static char *checkin_of(const char *token) {
    struct text body = {0};
    put(&body, "{'tokens':[?]}", token);
    return body.data;
}

/* Keep an event for the program. Only the latest place is of use, and warnings that are over may
   be left out. */
static void note(struct claim *claim, int event) {
    if (claim->plain && event != LICRAFT_ENDED) return;
    if (claim->events && claim->latest == LICRAFT_QUEUED && event == LICRAFT_QUEUED)
        claim->events--;
    if (claim->events == MAX_EVENTS) claim->events -= 2;
    claim->numbers[claim->events] = ++claim->client->events;
    claim->kinds[claim->events++] = claim->latest = event;
    tell(&claim->client->changed);
}

/* Let other programs of this machine use an offline seat. */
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

/* Free seats that no claim has got. */
static void free_seats(struct seat *seats) {
    for (struct seat *seat; (seat = seats); free_seat(seat)) seats = seat->sibling;
}

/* If its server still counts a seat, it is free at once. */
static void give_back(struct seat *seat) {
    if (seat->home && *seat->token)
        leave_errand(seat->client, seat->home, NULL, checkin_of(seat->token), seat->ttl);
}

/* End a claim for good, for the reason that it has been given: all its features or none. */
static void end_claim(struct claim *claim) {
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (seat->state == HELD || seat->state == LAPSED) give_back(seat);
        seat->state = LOST;
        unlock_seat(seat);
    }
    note(claim, claim->seats ? LICRAFT_ENDED : LICRAFT_REFUSED);
}

/* End a seat, and tell the program if it has got it. */
static void lose(struct seat *seat, const char *reason) {
    seat->state = LOST;
    if (!seat->claim || seat->claim->why.code) return;
    fail(&seat->claim->why, LICRAFT_LOST, "the seat of %s is lost: %s", seat->feature, reason);
    end_claim(seat->claim);
}

static const char *why_over(const struct seat *seat) {
    return !seat->home ? "its time offline is over"
           : was_away(seat) && seat->claim && !seat->claim->plain
               ? "this machine slept, or the program was stopped"
               : "no license server has renewed it in time";
}

/* Whether a seat may be used at this moment. Its time is over for good. */
static int holds(struct seat *seat) {
    if (seat->state != HELD || clock_s() < seat->sent_at + seat->ttl) return seat->state == HELD;
    if (seat->claim && !seat->claim->plain &&
        (!seat->home || seat->client->grace_s > 0 || was_away(seat))) {
        seat->state = LAPSED;
        seat->lapse = why_over(seat);
        unlock_seat(seat);
        tell(&seat->client->changed);
    } else {
        give_back(seat);
        lose(seat, why_over(seat));
    }
    return 0;
}

/* Whether all seats of a claim may be used at this moment. */
static int all_hold(struct claim *claim) {
    int held = claim->seats != NULL;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) held &= holds(seat);
    return held;
}

/* Free a seat that the program has no more, unless a heartbeat for it is under way. */
static void release(struct seat *seat) {
    if (!seat->claim && !seat->busy) free_seat(seat);
}

static void drop_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **own = &seat->claim->seats;
    while (*at && *at != seat) at = &(*at)->next;
    while (*own != seat) own = &(*own)->sibling;
    if (*at) *at = seat->next;
    *own = seat->sibling;
    seat->claim = NULL, seat->state = RETURNED;
    release(seat);
}

/* The seat of a feature, or with NULL the first one. */
static struct seat *seat_of(struct claim *claim, const char *feature) {
    struct seat *seat = claim ? claim->seats : NULL;
    while (seat && feature && strcmp(seat->feature, feature)) seat = seat->sibling;
    return seat;
}

/* Give a claim its first seats, or one in place of another whose time has run out. */
static void add_seats(struct claim *claim, struct seat *seats) {
    struct client *client = claim->client;
    struct seat *old = seat_of(claim, seats->feature);
    for (struct seat *seat = seats; seat; seat = seat->sibling) {
        seat->claim = claim;
        if (!seat->home) continue;
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * chance(client));
        seat->next = client->seats, client->seats = seat;
    }
    if (old) {
        seats->sibling = old->sibling, old->sibling = seats;
        if (strcmp(old->token, seats->token)) give_back(old);
        drop_seat(old);
    } else {
        claim->seats = seats, claim->place = 0;
        note(claim, LICRAFT_GRANTED);
    }
    tell(&client->changed);
}

static void forget_claim(struct claim *claim) {
    struct claim **at = &claim->client->claims, **name = place_of(claim->handle);
    while (claim->seats) drop_seat(claim->seats);
    while (*at != claim) at = &(*at)->next;
    while (*name != claim) name = &(*name)->next_named;
    *at = claim->next;
    *name = claim->next_named;
    tell(&claim->client->changed);
    free(claim->version);
    free(claim);
}
