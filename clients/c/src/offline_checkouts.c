/* ---- Checking seats out for offline use, and the public functions for offline seats ----
   licraft/client/local/offline.py implements the same logic. */

#define MAX_OFFLINE_SEATS 100

struct offline_order {
    const char *version;
    char *required;
    double seconds;   /* 0 for the default */
    struct seat seat; /* the client, feature and count; on success, also the terms and expiry */
};

/* Set the expiry of new or renewed seats, limited to their license proof, and describe it. */
static void report_period(struct offline_call *call, const struct saved_seat *saved,
                          struct seat *seat) {
    struct ticket_period period = read_period(saved);
    char older[200] = "", time[32];
    set_offline_expiry(saved, seat);
    if (period.proof_end_s > 0) {
        seat->ttl = max_of(0, seat->ttl - (period.until_s - period.proof_end_s));
        format_iso_time(period.proof_end_s, seat->until);
    }
    if (period.older_clients_end_s > 0)
        snprintf(older, sizeof older,
                 "; after %s, verifying clients up to 0.5.1 need `licraft offline refresh`",
                 format_iso_time(period.older_clients_end_s, time));
    set_error(&call->why, LICRAFT_OK, "%.128s: %ld checked out for offline use until %s%s%s%s",
              seat->feature, seat->count, seat->until,
              *period.shortened ? "; the period is shorter than requested: " : "", period.shortened,
              older);
}

/* Verify the ticket in `call->reply`, and save it. `fresh` has the checkout's ID and the time of
   the request. Returns a result code. */
static int save_granted(struct offline_call *call, struct offline_order *order,
                        struct saved_seat *fresh, const struct saved_seat *previous) {
    struct seat *seat = &order->seat;
    licraft_error why;
    fresh->signed_text = copy_value(call->reply), fresh->paid = call->paid;
    int code = read_ticket(fresh, seat, &call->traits, &why);
    if (code == LICRAFT_NOT_PROVED && !json_member(fresh->ticket, "code"))
        set_error(&why, code, "it has no license proof: " NO_PROOF_CAUSES);
    if (!code) code = check_saved_terms(fresh, seat, order->version, order->required, &why);
    if (code)
        set_error(&call->why, code, "the offline seat of %.128s cannot be used: %s", seat->feature,
                  why.text);
    else if ((code = save_grant(call->client, fresh, previous)) == LICRAFT_LOST)
        set_error(&call->why, code, "%.128s: it was given back", seat->feature);
    else if (code) directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    else report_period(call, fresh, seat);
    free_saved(fresh);
    return code;
}

/* Extend seats that this machine already has. Returns a result code. */
static int extend_saved(struct offline_call *call, struct offline_order *order,
                        const struct saved_seat *saved) {
    struct saved_seat fresh;
    struct text body = {0};
    char path[ID_SIZE + 30], until[32];
    double count = json_number(json_member(saved->ticket, "count"), 0);
    *call->denial = 0;
    read_license(&order->seat, saved->ticket);
    if (count != (double)order->seat.count ||
        check_saved_terms(saved, &order->seat, order->version, order->required, NULL))
        return set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: this machine has %.0f offline until %s%s: return that checkout "
                         "first",
                         order->seat.feature, count, format_offline_expiry(saved, until),
                         count == (double)order->seat.count ? ", with another version or options"
                                                            : "");
    begin_saved(&fresh, saved->id);
    build_renewal(saved, &call->traits,
                  order->seconds > 0 ? order->seconds : read_period(saved).requested_s, path,
                  &body);
    int code = post_to_pool(call, path, &body, "ticket");
    if (!strcmp(call->denial, "removed")) mark_returned(call->client, saved->id);
    if (call->unknown) remove_saved(call->client, saved->id, ".held"); /* verify before next use */
    return code ? code : save_granted(call, order, &fresh, saved);
}

/* Generate an ID that is short enough to type, such as `k3m77qpx`. */
static int make_offline_id(char *into) {
    unsigned char bytes[8];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    for (int i = 0; i < 8; i++) into[i] = "abcdefghijklmnopqrstuvwxyz234567"[bytes[i] % 32];
    into[8] = 0;
    return 1;
}

/* Send the request that `asked` describes, and save or return the seats. Returns a result code. */
static int request_and_save(struct offline_call *call, struct offline_order *order,
                            const struct saved_seat *asked) {
    struct client *client = call->client;
    struct saved_seat fresh;
    begin_saved(&fresh, asked->id);
    int code = request_offline_seats(call, asked, client->about, order->required, order->seconds);
    if (code) {
        if (!call->unknown) forget_saved(client, asked->id);
    } else if ((code = save_granted(call, order, &fresh, asked))) {
        licraft_error why = call->why;
        return_unsaved(call, asked->id);
        call->why = why;
    } else {
        remove_saved(client, asked->id, ".asked");
    }
    return code;
}

/* Check out new seats. The request is saved first, so that a later call can return the seats if the
   response is lost. Returns a result code. */
static int take_new(struct offline_call *call, struct offline_order *order) {
    struct client *client = call->client;
    struct saved_seat asked;
    struct seat holder = {0};
    struct text ticket = {0};
    char id[9];
    if (!make_offline_id(id))
        return set_error(&call->why, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    begin_saved(&asked, id);
    add_json(&ticket,
             "{'id':?,'feature':?,'count':#,'pool':'','pool_key':?,'key':'','machine':[],"
             "'taken':0,'until':0,'user':^,'host':^,'version':?}",
             id, order->seat.feature, (double)order->seat.count,
             call->side == AT_SITE ? call->site_key : call->pool_key,
             client->given[USER], client->given[HOST], order->version ? order->version : "");
    if (!(asked.ticket = ticket.data))
        return set_error(&call->why, LICRAFT_FAILED, "no memory for a request");
    make_directories(client->directory);
    int code = lock_all_slots(client, &asked, &holder) > 0 && write_saved(client, &asked, ".asked")
                   ? request_and_save(call, order, &asked)
                   : directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    unlock_seat(&holder);
    free_saved(&asked);
    return code;
}

/* Like `take_new`. A parent pool is preferred to its site, whose offline seats have no license
   proof and end with its lease. */
static int take_from_best_pool(struct offline_call *call, struct offline_order *order) {
    choose_side(call, *call->pool_key ? AT_PARENT : AT_SITE);
    if (call->side == AT_SITE && call->client->proves)
        return set_error(&call->why, LICRAFT_NOT_PROVED,
                         "%.128s: an offline seat from a site has no license proof, and the parent "
                         "pool %s is unavailable or not among the configured servers",
                         order->seat.feature, call->parent);
    int code = take_new(call, order);
    if (code != LICRAFT_NO_SEATS || call->side != AT_PARENT || call->unknown ||
        call->client->proves)
        return code;
    licraft_error why = call->why;
    choose_side(call, AT_SITE); /* its floor may have unused seats */
    code = take_new(call, order);
    int is_denied = code == LICRAFT_NO_SEATS || code == LICRAFT_UNKNOWN_FEATURE ||
                    code == LICRAFT_NOT_LICENSED || code == LICRAFT_DENIED;
    return is_denied ? (call->why = why).code : code;
}

/* Renew this machine's offline seats of a feature, or check out new ones. Returns a result code. */
static int take_offline(struct offline_call *call, struct offline_order *order) {
    struct saved_walk walk = {call->client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int code, has_seats = 0;
    if ((code = fetch_pool_key(call)) || (code = finish_interrupted(call))) return code;
    if ((code = fetch_pool_key(call))) return code; /* a return may have used another route */
    while (next_saved(&walk, &saved)) {
        if (has_seats || !is_for_feature(&saved, order->seat.feature) ||
            !is_own_seat(call->client, &saved, &call->traits) || !choose_issuing_pool(call, &saved))
            continue;
        if (offline_time_left(&saved) <= 0 && forget_if_expired(call->client, saved.id, ".seat"))
            continue;
        code = extend_saved(call, order, &saved);
        has_seats = !code || (strcmp(call->denial, "removed") && strcmp(call->denial, "not_found"));
    }
    return has_seats ? code : take_from_best_pool(call, order);
}

/* Like `take_offline`, at the pool from which this machine has the feature, or else at the first
   that has it. */
static int take_offline_anywhere(struct offline_call *call, struct offline_order *order) {
    struct client *client = call->client;
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    struct pool_failures failures = {0};
    struct route *first = recall_route(client, order->seat.feature);
    if (client->unreachable.code) return (call->why = client->unreachable).code;
    while (has_several_routes(client) && next_saved(&walk, &saved))
        if (is_for_feature(&saved, order->seat.feature) &&
            is_own_seat(client, &saved, &call->traits) &&
            !choose_issuing_route(call, &saved, client->routes))
            first = call->session.route;
    for (struct route *route = first; route; route = next_route(client, first, route)) {
        choose_route(call, route);
        int code = take_offline(call, order);
        if (!rank_pool_failure(code) || call->unknown) return code;
        add_pool_failure(&failures, client, route, &call->why);
    }
    return report_pool_failures(&failures, client, &call->why);
}

/* Start the client and open a session. Returns a result code. Always call `end_offline_call`. */
static int begin_offline_call(struct offline_call *call, licraft_client *handle,
                              const char *feature) {
    if (!feature || !*feature)
        return set_error(&call->why, LICRAFT_INVALID, "no feature was specified");
    if (strlen(feature) >= FEATURE_SIZE)
        return set_error(&call->why, LICRAFT_INVALID, "the feature name is too long");
    if (!CAN_PROVE)
        return set_error(
            &call->why, LICRAFT_INVALID,
            "offline seats: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (!(call->client = retain_client(handle)))
        return set_error(&call->why, LICRAFT_INVALID,
                         "the client is closed or belongs to another process");
    lock();
    int code = start_client(call->client, &call->why);
    unlock();
    if (code) return code;
    if (!call->client->directory)
        return set_error(&call->why, LICRAFT_FAILED,
                         "this user has no home directory for offline seats; set LICRAFT_OFFLINE");
    find_traits(&call->traits, "");
    int is_open = call->client->unreachable.code || session_open(&call->session, call->client);
    call->session.route = call->client->routes;
    if (is_open) return LICRAFT_OK;
    return set_error(&call->why, LICRAFT_FAILED, "no memory for connections");
}

/* Release the resources of a call, and report its result. */
static int end_offline_call(struct offline_call *call, int code, licraft_report *report,
                            licraft_report *into) {
    if (call->session.client) session_close(&call->session);
    if (call->client) lock(), unlock_and_release(call->client);
    free(call->reply);
    if (code) empty_report(report, LICRAFT_REFUSED);
    report->code = code;
    strcpy(report->text, call->why.text);
    copy_report(report, into);
    return code;
}

int32_t licraft_offline_take(licraft_client *handle, const char *feature, int32_t count,
                             const char *version, const char *options, int64_t seconds,
                             licraft_report *into) {
    struct offline_call call = {0};
    struct offline_order order = {0};
    licraft_report report;
    int code;
    if (count < 1 || count > MAX_OFFLINE_SEATS)
        code = set_error(&call.why, LICRAFT_INVALID, "count: expected 1 to %d, found %ld",
                         MAX_OFFLINE_SEATS, (long)count);
    else if (seconds < 0 || (double)seconds > MAX_TTL_S)
        code = set_error(&call.why, LICRAFT_INVALID, "seconds: expected 0 to %.0f (366 days)",
                         MAX_TTL_S);
    else if (version && strlen(version) >= FEATURE_SIZE)
        code = set_error(&call.why, LICRAFT_INVALID, "the version is too long");
    else code = parse_required_options(options, &order.required, &call.why);
    if (!code && !(code = begin_offline_call(&call, handle, feature))) {
        order.version = version && *version ? version : NULL, order.seconds = (double)seconds;
        order.seat.client = call.client, order.seat.count = count;
        strcpy(order.seat.feature, feature);
        code = take_offline_anywhere(&call, &order);
    }
    empty_report(&report, LICRAFT_GRANTED);
    report.left_ms = report.ttl_ms = (int64_t)(order.seat.ttl * 1000);
    report.license_days = order.seat.license_days;
    free(order.required);
    free(order.seat.options);
    return end_offline_call(&call, code, &report, into);
}

int32_t licraft_offline_return(licraft_client *handle, const char *feature, licraft_report *into) {
    struct offline_call call = {0};
    licraft_report report;
    int code = begin_offline_call(&call, handle, feature);
    empty_report(&report, LICRAFT_ENDED);
    return end_offline_call(&call, code ? code : return_offline(&call, feature), &report, into);
}
