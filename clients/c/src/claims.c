/* ---- The program's calls about seats ---- */

/* Hand seats to the program, unless it has begun to close the client, which gives them back. */
static licraft_seat *hand_out(struct client *client, struct wish *wish, int code,
                              licraft_error *error) {
    lock();
    struct claim *claim = find_claim(wish->claim);
    if (code && claim) forget_claim(claim);
    if (code) fail(error, code, "%s", wish->why.text);
    else if (client->closing) code = fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    leave(client);
    return code ? NULL : (licraft_seat *)wish->claim;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct wish wish = {0};
    fail(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature) return fail(error, LICRAFT_INVALID, "no feature is named"), NULL;
    if (count < 1 || count > 1000000)
        return fail(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count), NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return fail(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_INVALID, "this process has no such client"), NULL;
    wish.wants->feature = feature, wish.wants->count = count, wish.features = 1;
    wish.version = version, wish.wait_s = wait_s, wish.began = clock_s();
    lock();
    int code = start(client, &wish.why);
    struct claim *claim = code ? NULL : new_claim(client, feature);
    if (claim) claim->plain = 1, wish.claim = claim->handle;
    else if (!code) code = fail(&wish.why, LICRAFT_FAILED, "no memory for a seat");
    unlock();
    return hand_out(client, &wish, code ? code : check_out(client, &wish), error);
}

/* Start the job of a new claim, or refuse it. */
static void begin_claim(struct claim *claim, const char *features, long count, const char *version,
                        double wait_s) {
    if (version) claim->version = copy_of(version);
    struct job *job = version && !claim->version ? NULL : new_job(claim, features, wait_s);
    claim->why = claim->client->fault;
    if (claim->why.code || (job && read_wants(job, count, &claim->why))) {
        free_job(job);
        end_claim(claim);
        return;
    }
    if (job) {
        snprintf(claim->feature, sizeof claim->feature, "%s", job->wish.wants->feature);
        job->wish.place_at = job->wish.began + least(1, PLACE_S);
    }
    start_job(claim, job);
}

licraft_seat *licraft_request(licraft_client *handle, const char *features, int32_t count,
                              const char *version, int64_t wait_ms, uint64_t tag) {
    struct client *client = enter(handle);
    if (!client) return NULL;
    lock();
    start(client, NULL);
    struct claim *claim = client->closing ? NULL : new_claim(client, "");
    licraft_seat *seat = claim ? (licraft_seat *)claim->handle : NULL;
    if (claim) {
        claim->tag = tag;
        begin_claim(claim, features ? features : "", count, version, seconds_of(wait_ms));
    }
    leave(client);
    return seat;
}

/* Say why a handle has no claim. */
static int why_gone(const licraft_seat *handle, licraft_error *why) {
    if (!handle) return fail(why, LICRAFT_INVALID, "there is no seat");
    if ((uintptr_t)handle <= inherited)
        return fail(why, LICRAFT_LOST, "the parent process has the seat");
    return fail(why, LICRAFT_INVALID, "the seat has been given back");
}

/* Wait for a change, with the lock. Only a guest may: the client stays in memory for it. */
static void await_as_guest(struct client *client, int *guest, double seconds) {
    if (!*guest) client->guests++;
    *guest = 1;
    await(&client->changed, seconds);
}

int32_t licraft_held(licraft_seat *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + seconds_of(wait_ms), left_s;
    struct client *client = NULL;
    struct claim *claim;
    licraft_report report;
    licraft_error why;
    int guest = 0;
    lock();
    while ((claim = find_claim((uintptr_t)handle))) {
        client = claim->client;
        review(claim);
        describe(claim, &report);
        if (report.held || report.code) break;
        if (client->closing) claim = NULL;
        if (!claim || (left_s = until - clock_s()) <= 0) break;
        /* A seat whose time has run out just now has not been reviewed as such. */
        await_as_guest(client, &guest, least(left_s, claim->asking ? LOOK_S : 0.01));
    }
    if (!claim) {
        empty_report(&report, LICRAFT_ENDED);
        report.code = why_gone(handle, &why);
        strcpy(report.text, why.text);
    }
    if (guest) leave(client);
    else unlock();
    hand_over(&report, into);
    return report.held;
}

int32_t licraft_next(licraft_client *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + seconds_of(wait_ms);
    licraft_report report;
    int guest = 0;
    empty_report(&report, LICRAFT_NOTHING);
    lock();
    struct client *client = find_client(handle);
    while (client && !client->closing) {
        double pause = review_all(client), left_s = until - clock_s();
        struct claim *claim = with_event(client, 0);
        if (claim) describe(claim, &report), report.event = take_event(claim);
        if (claim || take_ask(client, &report) || take_ca_warning(client, &report)) break;
        if (left_s <= 0) break;
        if (client->woken) {
            client->woken = 0;
            break;
        }
        await_as_guest(client, &guest, least(pause, left_s));
    }
    if (!client || client->closing) report.event = LICRAFT_CLOSED;
    if (guest) leave(client);
    else unlock();
    hand_over(&report, into);
    return report.event;
}

void licraft_wake(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->woken = 1, tell(&client->changed);
    unlock();
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    int valid = claim && all_hold(claim);
    if (!claim) why_gone(handle, why);
    else if (!valid && !claim->why.code)
        fail(why, LICRAFT_UNAVAILABLE, "a seat is being asked for");
    else if (why) *why = claim->why;
    unlock();
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    double left = remaining(find_claim((uintptr_t)handle));
    unlock();
    return left;
}

/* The text with a name about a seat, or NULL; `made` gets one that is to be freed. */
static const char *text_of(const struct seat *seat, const char *name, char **made) {
    if (!strcmp(name, "options")) return seat->options;
    if (!strcmp(name, "ask")) return seat->ask;
    if (!strncmp(name, "option.", 7)) {
        size_t size = strlen(seat->options) + 1;
        *made = malloc(size);
        return *made && string_of(member(seat->options, name + 7), *made, size) ? *made : NULL;
    }
    const char *text = !strcmp(name, "id")           ? seat->id
                       : !strcmp(name, "version")    ? seat->version
                       : !strcmp(name, "expires")    ? seat->expires
                       : !strcmp(name, "until")      ? seat->until
                       : !strcmp(name, "ca_warning") ? seat->client->ca_warning.text
                                                     : "";
    return *text ? text : NULL;
}

int32_t licraft_text(licraft_seat *handle, const char *feature, const char *name, char *into,
                     int32_t size) {
    char *made = NULL;
    lock();
    struct seat *seat = seat_of(find_claim((uintptr_t)handle), feature);
    const char *text = seat && name ? text_of(seat, name, &made) : NULL;
    int32_t length = text ? (int32_t)strlen(text) : -1, fits = length < size ? length
                                                               : size > 0    ? size - 1
                                                                             : 0;
    while (fits > 0 && (text[fits] & 0xc0) == 0x80) fits--; /* whole characters */
    if (into && size > 0) snprintf(into, (size_t)size, "%.*s", (int)fits, text ? text : "");
    unlock();
    free(made);
    return length;
}

int64_t licraft_idle(licraft_seat *handle, int32_t idle) {
    double soonest = -1;
    lock();
    struct claim *claim = live_claim((uintptr_t)handle);
    if (claim && (!idle || claim->idle_since <= 0)) claim->idle_since = idle ? clock_s() : 0;
    for (struct seat *seat = seat_of(claim, NULL); seat; seat = seat->sibling) {
        double left = idle_left(seat);
        if (left >= 0 && (soonest < 0 || left < soonest)) soonest = left;
    }
    if (claim) review(claim);
    unlock();
    return soonest < 0 ? -1 : (int64_t)(soonest * 1000);
}

/* Free a claim. Returns the request that gives its seats back at `home`, or NULL if there is none.
 */
static char *resign(struct claim *claim, struct server **home, double *ttl) {
    struct text body = {0};
    all_hold(claim);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (!seat->home || seat->state == LOST) continue;
        put(&body, body.size ? ",?" : "{'tokens':[?", seat->token);
        *home = seat->home, *ttl = seat->ttl;
    }
    if (body.size) add(&body, "]}");
    forget_claim(claim);
    return body.data;
}

void licraft_release(licraft_seat *handle) {
    struct server *home = NULL;
    double ttl = 0;
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    if (claim) {
        struct client *client = claim->client;
        char *body = resign(claim, &home, &ttl);
        leave_errand(client, home, NULL, body, ttl);
    }
    unlock();
}

int licraft_checkin(licraft_seat *handle) {
    struct line line;
    struct server *home = NULL;
    double until = clock_s() + CLOSE_S, ttl = 0;
    int code = LICRAFT_OK;
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    if (!claim) {
        int theirs = handle && (uintptr_t)handle <= inherited;
        unlock();
        return theirs ? LICRAFT_LOST : LICRAFT_OK;
    }
    struct client *client = claim->client;
    char *body = resign(claim, &home, &ttl);
    client->guests++;
    client->lines++; /* `home` stays */
    /* The program may free afterwards what `on_lost` uses. */
    while (client->told == handle && client->telling && !client->closing && clock_s() < until &&
           !same_thread(client->teller, this_thread()))
        await(&client->changed, most(0, until - clock_s()));
    unlock();
    if (body) {
        code = line_open(&line, client) ? check_in(&line, home, body, 2 * HANG_S)
                                        : LICRAFT_UNAVAILABLE;
        line_close(&line);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) leave_errand(client, home, NULL, body, ttl);
    else free(body);
    client->lines--;
    leave(client);
    return code;
}
