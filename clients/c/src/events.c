/* ---- Events and reports. Callers hold the lock. ----
   Events do not depend on a thread running on time: any thread that inspects a claim updates it. */

#define IDLE_WARNING_S 60.0

static double seat_time_left(const struct seat *seat) {
    return seat->state == HELD ? max_of(0, seat->sent_at + seat->ttl - clock_s()) : 0;
}

/* Return the seconds until the pool reclaims an idle seat, or -1 if it will not. */
static double idle_left(const struct seat *seat) {
    double since = seat->claim->idle_since;
    return since > 0 && seat->idle_after > 0 ? max_of(0, since + seat->idle_after - clock_s()) : -1;
}

static int is_idle_soon(const struct seat *seat) {
    double left = idle_left(seat);
    return left >= 0 && left <= max_of(IDLE_WARNING_S, 2 * seat->heartbeat);
}

/* Return whether a seat is about to expire, and put the warning in `why`. A heartbeat may be
   slightly late without causing a warning; failing over to another server takes less time than that
   margin. */
static int needs_warning(const struct seat *seat, licraft_error *why) {
    double left = seat_time_left(seat), spare = seat->ttl - seat->heartbeat;
    if (seat->state == LAPSED)
        set_error(why, 0, "reacquiring the seat of %s: %s", seat->feature, seat->lapse);
    else if (!seat->home && left <= seat->last_s)
        set_error(why, 0, "the %s seat of %s expires on %s", model_names[seat->model],
                  seat->feature, seat->until);
    else if (seat->home && left <= (seat->failures ? spare - min_of(1, spare / 4) : spare / 2))
        set_error(why, 0, "no license server has renewed the seat of %s: it expires in %.0f s",
                  seat->feature, left);
    else if (is_idle_soon(seat))
        set_error(why, 0, "the seat of %s is idle: it will be reclaimed in %.0f s", seat->feature,
                  idle_left(seat));
    else return 0;
    return 1;
}

/* Update a claim's state and events. Returns the seconds until the next update is needed. */
static double update_claim(struct claim *claim) {
    double pause = CLOCK_POLL_S;
    int warned = 0;
    check_all_held(claim);
    if (claim->why.code) return pause;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        warned |= !claim->plain && needs_warning(seat, NULL);
        if (seat->state == HELD)
            pause = min_of(pause, min_of(seat_time_left(seat), seat->ttl / 20));
    }
    if (warned != (claim->latest == LICRAFT_WARNING))
        queue_event(claim, warned ? LICRAFT_WARNING : LICRAFT_RESUMED);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->state == LAPSED && !claim->asking && !claim->client->closing)
            reacquire_seat(seat);
    return max_of(0.005, pause);
}

static double update_claims(struct client *client) {
    double pause = CLOCK_POLL_S;
    if (!client->closing) reap_jobs(client);
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        pause = min_of(pause, update_claim(claim));
    return pause;
}

/* Return the claim with the oldest event. `plain` selects claims from licraft_checkout (1) or from
   licraft_request (0). */
static struct claim *claim_with_oldest_event(struct client *client, int plain) {
    struct claim *oldest = NULL;
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        if (claim->events && claim->plain == plain &&
            (!oldest || *claim->numbers < *oldest->numbers))
            oldest = claim;
    return oldest;
}

static int take_event(struct claim *claim) {
    int event = *claim->kinds;
    claim->events--;
    for (int i = 0; i < claim->events; i++)
        claim->kinds[i] = claim->kinds[i + 1], claim->numbers[i] = claim->numbers[i + 1];
    return event;
}

/* Return how many seconds all seats of a claim stay valid if they are not renewed. */
static double claim_time_left(struct claim *claim) {
    double left = claim && check_all_held(claim) ? 1e9 : 0;
    for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling)
        left = min_of(left, seat_time_left(seat));
    return left;
}

static void empty_report(licraft_report *report, int event) {
    memset(report, 0, sizeof *report);
    report->event = event, report->license_days = -1;
}

/* Fill a report with the current state of a claim. */
static void fill_report(struct claim *claim, licraft_report *report) {
    double left = claim_time_left(claim), ttl = claim->seats ? 1e9 : 0;
    licraft_error why = claim->why;
    empty_report(report, claim->latest);
    if (claim->plain && !why.code) report->event = LICRAFT_GRANTED;
    report->code = why.code, report->held = left > 0;
    report->tag = claim->tag, report->place = claim->place;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        int days = seat->license_days;
        ttl = min_of(ttl, seat->ttl);
        if (is_idle_soon(seat)) left = min_of(left, idle_left(seat));
        if (days >= 0 && (report->license_days < 0 || days < report->license_days))
            report->license_days = days;
        if (!*why.text) needs_warning(seat, &why);
    }
    if (claim->seats) strcpy(report->server, claim->seats->server);
    else if (!why.code && claim->place)
        set_error(&why, 0, "waiting for %s, at position %d in the queue", claim->feature,
                  claim->place);
    report->left_ms = (int64_t)(left * 1000), report->ttl_ms = (int64_t)(ttl * 1000);
    strcpy(report->text, why.text);
}

/* Report a release request that the application has not yet fetched. Release requests are kept
   outside the event queue, which may drop events. */
static int take_release_request(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
            if (!seat->ask_unreported || claim->plain || claim->why.code) continue;
            fill_report(claim, report);
            report->event = LICRAFT_ASKED, seat->ask_unreported = 0;
            strcpy(report->text, seat->ask);
            return 1;
        }
    return 0;
}

/* Return the route of a claim's seats, or the first if they have no server. */
static struct route *find_claim_route(const struct claim *claim) {
    for (const struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->home) return seat->home->route;
    return claim->client->routes;
}

/* Report a route's CA warning once, on any of its seats. It never precedes LICRAFT_GRANTED, because
   applications treat the first event other than LICRAFT_QUEUED as the result of their request. */
static int take_ca_warning(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next) {
        if (!claim->seats || claim->plain || claim->why.code) continue;
        struct route *route = find_claim_route(claim);
        if (!route->ca_warning_pending) continue;
        fill_report(claim, report);
        report->event = LICRAFT_CA_EXPIRING, route->ca_warning_pending = 0;
        strcpy(report->text, route->ca_warning.text);
        return 1;
    }
    return 0;
}

/* Copy a report to the application's struct, truncated to that struct's `size`. */
static void copy_report(licraft_report *report, licraft_report *into) {
    if (!into) return;
    report->size = into->size;
    memcpy(into, report, into->size < sizeof *report ? into->size : sizeof *report);
}
