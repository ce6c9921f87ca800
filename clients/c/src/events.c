/* ---- Events and reports. The caller has the lock. ----

   No thread has to be on time for them: each one that looks at a claim brings it up to date. */

#define IDLE_WARNING_S 60.0

static double left_of(const struct seat *seat) {
    return seat->state == HELD ? most(0, seat->sent_at + seat->ttl - clock_s()) : 0;
}

/* In how many seconds the pool takes back a seat that is not used; -1 if it does not. */
static double idle_left(const struct seat *seat) {
    double since = seat->claim->idle_since;
    return since > 0 && seat->idle_after > 0 ? most(0, since + seat->idle_after - clock_s()) : -1;
}

static int is_idle_soon(const struct seat *seat) {
    double left = idle_left(seat);
    return left >= 0 && left <= most(IDLE_WARNING_S, 2 * seat->heartbeat);
}

/* Whether a seat is about to end, and then one line about it. A heartbeat may be a little late: a
   lost server costs less than that. */
static int warns(const struct seat *seat, licraft_error *why) {
    double left = left_of(seat), spare = seat->ttl - seat->heartbeat;
    if (seat->state == LAPSED)
        fail(why, 0, "a new seat of %s is asked for: %s", seat->feature, seat->lapse);
    else if (!seat->home && left <= seat->last_s)
        fail(why, 0, "the offline seat of %s ends on %s", seat->feature, seat->until);
    else if (seat->home && left <= (seat->failures ? spare - least(1, spare / 4) : spare / 2))
        fail(why, 0, "no license server renews the seat of %s: it ends in %.0f s", seat->feature,
             left);
    else if (is_idle_soon(seat))
        fail(why, 0, "the seat of %s is not used: it ends in %.0f s", seat->feature,
             idle_left(seat));
    else return 0;
    return 1;
}

/* Bring a claim up to date. Returns after how many seconds that is to be done again. */
static double review(struct claim *claim) {
    double pause = LOOK_S;
    int warned = 0;
    all_hold(claim);
    if (claim->why.code) return pause;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        warned |= !claim->plain && warns(seat, NULL);
        if (seat->state == HELD) pause = least(pause, least(left_of(seat), seat->ttl / 20));
    }
    if (warned != (claim->latest == LICRAFT_WARNING))
        note(claim, warned ? LICRAFT_WARNING : LICRAFT_RESUMED);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling)
        if (seat->state == LAPSED && !claim->asking && !claim->client->closing) ask_again(seat);
    return most(0.005, pause);
}

static double review_all(struct client *client) {
    double pause = LOOK_S;
    if (!client->closing) reap_jobs(client);
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        pause = least(pause, review(claim));
    return pause;
}

/* The claim with the oldest event, among those of licraft_checkout or among the others. */
static struct claim *with_event(struct client *client, int plain) {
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

/* For how many seconds all seats of a claim stay valid if nothing renews them. */
static double remaining(struct claim *claim) {
    double left = claim && all_hold(claim) ? 1e9 : 0;
    for (struct seat *seat = seat_of(claim, NULL); seat; seat = seat->sibling)
        left = least(left, left_of(seat));
    return left;
}

static void empty_report(licraft_report *report, int event) {
    memset(report, 0, sizeof *report);
    report->event = event, report->license_days = -1;
}

/* Say how a claim is now. */
static void describe(struct claim *claim, licraft_report *report) {
    double left = remaining(claim), ttl = claim->seats ? 1e9 : 0;
    licraft_error why = claim->why;
    empty_report(report, claim->latest);
    if (claim->plain && !why.code) report->event = LICRAFT_GRANTED;
    report->code = why.code, report->held = left > 0;
    report->tag = claim->tag, report->place = claim->place;
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        int days = seat->license_days;
        ttl = least(ttl, seat->ttl);
        if (is_idle_soon(seat)) left = least(left, idle_left(seat));
        if (days >= 0 && (report->license_days < 0 || days < report->license_days))
            report->license_days = days;
        if (!*why.text) warns(seat, &why);
    }
    if (claim->seats) strcpy(report->server, claim->seats->server);
    else if (!why.code && claim->place)
        fail(&why, 0, "waiting for %s, at place %d", claim->feature, claim->place);
    report->left_ms = (int64_t)(left * 1000), report->ttl_ms = (int64_t)(ttl * 1000);
    strcpy(report->text, why.text);
}

/* Report an ask for a seat that is held, if the program has not fetched it yet. Asks stand beside
   the other events, of which some may be left out. */
static int take_ask(struct client *client, licraft_report *report) {
    for (struct claim *claim = client->claims; claim; claim = claim->next)
        for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
            if (!seat->ask_untold || claim->plain || claim->why.code) continue;
            describe(claim, report);
            report->event = LICRAFT_ASKED, seat->ask_untold = 0;
            strcpy(report->text, seat->ask);
            return 1;
        }
    return 0;
}

/* Report the CA warning once, with any seat that is held. It never precedes LICRAFT_GRANTED:
   programs take the first event other than LICRAFT_QUEUED as the result of their request. */
static int take_ca_warning(struct client *client, licraft_report *report) {
    if (!client->ca_warning_pending) return 0;
    for (struct claim *claim = client->claims; claim; claim = claim->next) {
        if (!claim->seats || claim->plain || claim->why.code) continue;
        describe(claim, report);
        report->event = LICRAFT_CA_EXPIRING, client->ca_warning_pending = 0;
        strcpy(report->text, client->ca_warning.text);
        return 1;
    }
    return 0;
}

/* Copy a report to the program, as far as its own is long. */
static void hand_over(licraft_report *report, licraft_report *into) {
    if (!into) return;
    report->size = into->size;
    memcpy(into, report, into->size < sizeof *report ? into->size : sizeof *report);
}
