/* ---- Seats, and news of them ---- */

static void leave_errand(struct client *client, struct server *server, int again, char *body,
                         double for_s) {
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

/* End a seat, and tell the program if it has got it. */
static void lose(struct seat *seat, const char *reason) {
    struct event **last = &seat->client->events;
    if (seat->state != HELD) return;
    seat->state = LOST;
    fail(&seat->loss.what, LICRAFT_LOST, "the seat of %s is lost: %s", seat->feature, reason);
    if (!seat->handle) return;
    while (*last) last = &(*last)->next;
    *last = &seat->loss;
    seat->loss.seat = (licraft_seat *)seat->handle;
    tell(&seat->client->changed);
}

/* Whether a seat may be used at this moment. Its time is over for good. */
static int holds(struct seat *seat) {
    if (seat->state == HELD && clock_s() >= seat->sent_at + seat->ttl) {
        /* If its server still counts it, it is free at once. */
        leave_errand(seat->client, seat->home, 0, checkin_of(seat->token), seat->ttl);
        lose(seat, "no license server has renewed it in time");
    }
    return seat->state == HELD;
}

/* Free a seat that the program has no more, unless a heartbeat for it is under way. */
static void release(struct seat *seat) {
    if (!seat->handle && !seat->busy) free(seat);
}

static void forget_seat(struct seat *seat) {
    struct seat **at = &seat->client->seats, **name = place_of(seat->handle);
    struct event **event = &seat->client->events;
    while (*at != seat) at = &(*at)->next;
    while (*name != seat) name = &(*name)->next_named;
    while (*event && *event != &seat->loss) event = &(*event)->next;
    *at = seat->next;
    *name = seat->next_named;
    if (*event) *event = seat->loss.next;
    seat->handle = 0;
    if (seat->state == HELD) seat->state = RETURNED;
    release(seat);
}

/* Take the oldest event that the program has not heard of. The caller has the lock. */
static int next_event(struct client *client, struct event *into) {
    for (struct seat *seat = client->seats; seat; seat = seat->next) holds(seat);
    if (!client->events) return 0;
    *into = *client->events;
    client->events = into->next;
    return 1;
}

/* Tell the program of its losses, one after the other. The caller has the lock, which is open while
   the program's function runs: that may take as long as it likes, and call all functions here. */
static void tell_losses(struct client *client) {
    struct event event;
    while (!client->telling && !client->closing && next_event(client, &event)) {
        if (!client->on_lost) continue;
        client->telling = 1, client->teller = this_thread(), client->told = event.seat;
        unlock();
        client->on_lost(event.seat, &event.what, client->context);
        lock();
        client->telling = 0;
        tell(&client->changed);
    }
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    if (!handle) return fail(why, LICRAFT_INVALID, "there is no seat"), 0;
    lock();
    struct seat *seat = find_seat(handle);
    int valid = seat && holds(seat), theirs = (uintptr_t)handle <= inherited;
    if (seat && why) *why = seat->loss.what;
    unlock();
    if (theirs) fail(why, LICRAFT_LOST, "the parent process has the seat");
    else if (!seat) fail(why, LICRAFT_INVALID, "the seat has been given back");
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    struct seat *seat = find_seat(handle);
    double left = seat && holds(seat) ? seat->sent_at + seat->ttl - clock_s() : 0;
    unlock();
    return left > 0 ? left : 0;
}
