/* ---- Public functions for seats ---- */

/* Return the seat handle to the application. Fails if the client is closing, because closing checks
   the seats in. */
static licraft_seat *finish_checkout(struct client *client, struct acquire_request *acquire,
                                     int code, licraft_error *error) {
    lock();
    struct claim *claim = find_claim(acquire->claim);
    if (code && claim) forget_claim(claim);
    if (code) set_error(error, code, "%s", acquire->why.text);
    else if (client->closing)
        code = set_error(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    unlock_and_release(client);
    return code ? NULL : (licraft_seat *)acquire->claim;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct acquire_request acquire = {0};
    set_error(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature)
        return set_error(error, LICRAFT_INVALID, "no feature was specified"), NULL;
    if (count < 1 || count > 1000000)
        return set_error(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count),
               NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return set_error(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = retain_client(handle);
    if (!client)
        return set_error(error, LICRAFT_INVALID,
                         "the client is closed or belongs to another process"),
               NULL;
    acquire.wants->feature = feature, acquire.wants->count = count, acquire.features = 1;
    acquire.version = version, acquire.wait_s = wait_s, acquire.began = clock_s();
    lock();
    int code = start_client(client, &acquire.why);
    struct claim *claim = code ? NULL : new_claim(client, feature);
    if (claim) claim->plain = 1, acquire.claim = claim->handle;
    if (claim && version) claim->version = copy_string(version);
    if (!code && (!claim || (version && !claim->version)))
        code = set_error(&acquire.why, LICRAFT_FAILED, "no memory for a seat");
    unlock();
    if (!code) {
        struct license_search search;
        begin_search(&search, client, version, NULL);
        if (use_best_source(&search, &acquire, NULL))
            explain_failure(&search, &acquire, 0, MAX_MESSAGE_BYTES), code = acquire.why.code;
        end_search(&search);
    }
    return finish_checkout(client, &acquire, code, error);
}

/* Start the background job for a new claim, or fail the claim. */
static void begin_claim(struct claim *claim, const char *features, const char *alternatives,
                        long count, const char *version, const char *options, double wait_s) {
    struct text others = {0};
    claim->why = claim->client->failure;
    if (!claim->why.code) parse_required_options(options, &claim->required, &claim->why);
    if (version) claim->version = copy_string(version);
    struct job *job = version && !claim->version ? NULL : new_job(claim, features, wait_s);
    if (claim->why.code || (job && (parse_features(job, count, &claim->why) ||
                                    parse_alternatives(job, alternatives, &claim->why)))) {
        free_job(job);
        end_claim(claim);
        return;
    }
    if (job) {
        snprintf(claim->feature, sizeof claim->feature, "%s", job->acquire.wants->feature);
        add_others(&others, &job->acquire);
        claim->other_features = others.data;
        job->acquire.place_at = job->acquire.began + min_of(1, PLACE_S);
    }
    start_job(claim, job);
}

licraft_seat *licraft_request(licraft_client *handle, const char *features, int32_t count,
                              const char *version, int64_t wait_ms, uint64_t tag) {
    return licraft_request_with(handle, features, count, version, NULL, wait_ms, tag);
}

licraft_seat *licraft_request_with(licraft_client *handle, const char *features, int32_t count,
                                   const char *version, const char *options, int64_t wait_ms,
                                   uint64_t tag) {
    return licraft_request_any(handle, features, NULL, count, version, options, wait_ms, tag);
}

licraft_seat *licraft_request_any(licraft_client *handle, const char *features,
                                  const char *alternatives, int32_t count, const char *version,
                                  const char *options, int64_t wait_ms, uint64_t tag) {
    struct client *client = retain_client(handle);
    if (!client) return NULL;
    lock();
    start_client(client, NULL);
    struct claim *claim = client->closing ? NULL : new_claim(client, "");
    licraft_seat *seat = claim ? (licraft_seat *)claim->handle : NULL;
    if (claim) {
        claim->tag = tag;
        begin_claim(claim, features ? features : "", alternatives, count, version, options,
                    timeout_seconds(wait_ms));
    }
    unlock_and_release(client);
    return seat;
}

/* Set the error for a handle that has no claim. */
static int explain_stale_handle(const licraft_seat *handle, licraft_error *why) {
    if (!handle) return set_error(why, LICRAFT_INVALID, "the seat handle is NULL");
    if ((uintptr_t)handle <= inherited)
        return set_error(why, LICRAFT_LOST, "the seat belongs to the parent process");
    return set_error(why, LICRAFT_INVALID, "the seat was checked in");
}

/* Wait for a state change, holding a reference so that the client is not freed meanwhile. The
   caller holds the lock. */
static void wait_with_reference(struct client *client, int *referenced, double seconds) {
    if (!*referenced) client->references++;
    *referenced = 1;
    cond_wait_for(&client->changed, seconds);
}

int32_t licraft_held(licraft_seat *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + timeout_seconds(wait_ms), left_s;
    struct client *client = NULL;
    struct claim *claim;
    licraft_report report;
    licraft_error why;
    int referenced = 0;
    lock();
    while ((claim = find_claim((uintptr_t)handle))) {
        client = claim->client;
        update_claim(claim);
        fill_report(claim, &report);
        if (report.held || report.code) break;
        if (client->closing) claim = NULL;
        if (!claim || (left_s = until - clock_s()) <= 0) break;
        /* A seat may have expired since `update_claim` ran, so check again soon. */
        wait_with_reference(client, &referenced,
                            min_of(left_s, claim->asking ? CLOCK_POLL_S : 0.01));
    }
    if (!claim) {
        empty_report(&report, LICRAFT_ENDED);
        report.code = explain_stale_handle(handle, &why);
        strcpy(report.text, why.text);
    }
    if (referenced) unlock_and_release(client);
    else unlock();
    copy_report(&report, into);
    return report.held;
}

int32_t licraft_next(licraft_client *handle, int64_t wait_ms, licraft_report *into) {
    double until = clock_s() + timeout_seconds(wait_ms);
    licraft_report report;
    int referenced = 0;
    empty_report(&report, LICRAFT_NOTHING);
    lock();
    struct client *client = find_client(handle);
    while (client && !client->closing) {
        double pause = update_claims(client), left_s = until - clock_s();
        struct claim *claim = claim_with_oldest_event(client, 0);
        if (claim) fill_report(claim, &report), report.event = take_event(claim);
        if (claim || take_release_request(client, &report) || take_ca_warning(client, &report))
            break;
        if (left_s <= 0) break;
        if (client->woken) {
            client->woken = 0;
            break;
        }
        wait_with_reference(client, &referenced, min_of(pause, left_s));
    }
    if (!client || client->closing) report.event = LICRAFT_CLOSED;
    if (referenced) unlock_and_release(client);
    else unlock();
    copy_report(&report, into);
    return report.event;
}

void licraft_wake(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->woken = 1, cond_notify_all(&client->changed);
    unlock();
}

int licraft_valid(licraft_seat *handle, licraft_error *why) {
    lock();
    struct claim *claim = find_claim((uintptr_t)handle);
    int valid = claim && check_all_held(claim);
    if (!claim) explain_stale_handle(handle, why);
    else if (!valid && !claim->why.code)
        set_error(why, LICRAFT_UNAVAILABLE, "%s",
                  claim->seats ? "the seat is being reacquired"
                               : "the seat request is still pending");
    else if (why) *why = claim->why;
    unlock();
    return valid;
}

double licraft_remaining(licraft_seat *handle) {
    lock();
    double left = claim_time_left(find_claim((uintptr_t)handle));
    unlock();
    return left;
}

/* Return the named property of a seat, or NULL. If it is allocated, `made` is set and the caller
   must free it. */
static const char *seat_property(const struct seat *seat, const char *name, char **made) {
    if (!strcmp(name, "options")) return seat->options;
    if (!strcmp(name, "ask")) return seat->ask;
    if (!strcmp(name, "renewal_problem") && *seat->renewal_problem.text)
        return seat->renewal_problem.text;
    if (!strcmp(name, "model")) return seat->home ? "pool" : model_names[seat->model];
    if (!strncmp(name, "option.", 7)) {
        size_t size = strlen(seat->options) + 1;
        *made = malloc(size);
        return *made && json_string(json_member(seat->options, name + 7), *made, size) ? *made
                                                                                       : NULL;
    }
    const char *text = !strcmp(name, "id")          ? seat->id
                       : !strcmp(name, "feature")   ? seat->feature
                       : !strcmp(name, "version")   ? seat->version
                       : !strcmp(name, "expires")   ? seat->last_day
                       : !strcmp(name, "until")     ? seat->until
                       : !strcmp(name, "shortened") ? seat->shortened
                       : !strcmp(name, "ca_warning")
                           ? find_claim_route(seat->claim)->ca_warning.text
                           : "";
    return *text ? text : NULL;
}

/* Copy as much of `text`, which may be NULL, as fits into the application's buffer. Returns its
   length, or -1. */
static int32_t copy_text(const char *text, char *into, int32_t size) {
    int32_t length = text ? (int32_t)strlen(text) : -1, fits = length < size ? length
                                                               : size > 0    ? size - 1
                                                                             : 0;
    while (fits > 0 && (text[fits] & 0xc0) == 0x80) fits--; /* do not split a UTF-8 character */
    if (into && size > 0) snprintf(into, (size_t)size, "%.*s", (int)fits, text ? text : "");
    return length;
}

int32_t licraft_text(licraft_seat *handle, const char *feature, const char *name, char *into,
                     int32_t size) {
    char *made = NULL;
    lock();
    struct seat *seat = find_seat(find_claim((uintptr_t)handle), feature);
    int32_t length = copy_text(seat && name ? seat_property(seat, name, &made) : NULL, into, size);
    unlock();
    free(made);
    return length;
}

int32_t licraft_machine_id(char *into, int32_t size) {
    char id[LICRAFT_MACHINE_ID_SIZE];
    return copy_text(*find_machine_id(id) ? id : NULL, into, size);
}

int32_t licraft_paid(licraft_seat *handle, const char *feature, char *into, int32_t size) {
    lock();
    struct seat *seat = find_seat(find_claim((uintptr_t)handle), feature);
    int is_paid = copy_text(seat ? seat->paid.feature : NULL, into, size) > 0;
    int32_t units = is_paid ? seat->paid.units : -1;
    unlock();
    return units;
}

int64_t licraft_idle(licraft_seat *handle, int32_t idle) {
    double soonest = -1;
    lock();
    struct claim *claim = live_claim((uintptr_t)handle);
    if (claim && (!idle || claim->idle_since <= 0)) claim->idle_since = idle ? clock_s() : 0;
    for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling) {
        double left = idle_left(seat);
        if (left >= 0 && (soonest < 0 || left < soonest)) soonest = left;
    }
    if (claim) update_claim(claim);
    unlock();
    return soonest < 0 ? -1 : (int64_t)(soonest * 1000);
}

/* Free a claim. Returns the body of the checkin request to send to `home`, or NULL if no checkin is
   needed. */
static char *release_claim(struct claim *claim, struct server **home, double *ttl) {
    struct text body = {0};
    check_all_held(claim);
    for (struct seat *seat = claim->seats; seat; seat = seat->sibling) {
        if (!seat->home || seat->state == LOST) continue;
        add_json(&body, body.size ? ",?" : "{'tokens':[?", seat->token);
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
        char *body = release_claim(claim, &home, &ttl);
        queue_cleanup(client, home, NULL, body, ttl);
    }
    unlock();
}

int licraft_checkin(licraft_seat *handle) {
    struct session session;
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
    char *body = release_claim(claim, &home, &ttl);
    client->references++;
    client->sessions++; /* keeps `home` from being freed */
    /* Wait for `on_lost` to return, because the caller may next free data that it uses. */
    while (client->callback_seat == handle && client->in_callback && !client->closing &&
           clock_s() < until && !same_thread(client->callback_thread, this_thread()))
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    unlock();
    if (body) {
        code = session_open(&session, client)
                   ? check_in(&session, home, body, 2 * HANG_S, 2 * HANG_S)
                   : LICRAFT_UNAVAILABLE;
        session_close(&session);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) queue_cleanup(client, home, NULL, body, ttl);
    else free(body);
    client->sessions--;
    unlock_and_release(client);
    return code;
}
