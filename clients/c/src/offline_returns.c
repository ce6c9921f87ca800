/* ---- Returning offline seats, and completing operations that were interrupted ----
   licraft/client/local/offline.py implements the same logic. */

static int directory_error(struct offline_call *call, const char *action, const char *more_advice) {
    return set_error(&call->why, LICRAFT_FAILED,
                     "cannot %s offline seats in %s; " MAKE_WRITABLE "%s", action,
                     call->client->directory, more_advice);
}

/* Take all locks of an offline checkout for `holder`, so that no program can use its seats. Returns
   the same values as `lock_slots`. */
static int lock_all_slots(struct client *client, const struct saved_seat *saved,
                          struct seat *holder) {
    holder->client = client, holder->count = count_lock_slots(saved, NULL);
    return holder->count > 0 ? lock_slots(saved, holder) : -1;
}

/* Send the return of seats that are marked `.returning`. Returns a result code. */
static int complete_return(struct offline_call *call, const struct saved_seat *saved) {
    int code;
    for (struct route *route = call->client->routes;
         !(code = choose_issuing_route(call, saved, route));) {
        call->side = ANY_POOL, call->server = NULL; /* the previous seats may be another pool's */
        code = send_return(call, saved->id, saved->ticket);
        int is_elsewhere = code == LICRAFT_NOT_AUTHORIZED || !strcmp(call->denial, "not_found");
        if (!code || !is_elsewhere || !(route = call->session.route->next)) break;
    }
    if (!code) mark_returned(call->client, saved->id);
    return code;
}

/* Return the seats that the pool has just granted in `call->reply`, which were never saved. If that
   fails, the `.asked` file remains for a later attempt. Returns a result code. */
static int return_unsaved(struct offline_call *call, const char *id) {
    char *ticket = decode_signed(call->reply, NULL, 0);
    int code = send_return(call, id, json_validate(ticket));
    if (!code) forget_saved(call->client, id);
    free(ticket);
    return code;
}

/* Return any seats that the pool granted to a request whose response was lost. Returns a result
   code. */
static int cancel_request(struct offline_call *call, const struct saved_seat *asked) {
    struct text about = {0};
    char user[FEATURE_SIZE], host[FEATURE_SIZE], mark[48];
    if (*file_fingerprint(call->client, asked->id, ".seat", mark) ||
        was_checked_in(call->client, asked->id)) {
        remove_saved(call->client, asked->id, ".asked"); /* the response did arrive */
        return LICRAFT_OK;
    }
    int code = fetch_pool_key(call);
    if (code || !choose_issuing_pool(call, asked)) return code;
    json_string(json_member(asked->ticket, "user"), user, sizeof user);
    json_string(json_member(asked->ticket, "host"), host, sizeof host);
    add_json(&about, "{'user':^,'host':^}", user, host);
    code = about.data ? request_offline_seats(call, asked, about.data, NULL, 0) : LICRAFT_FAILED;
    free(about.data);
    if (!code) return return_unsaved(call, asked->id);
    if (*call->denial && !call->unknown) forget_saved(call->client, asked->id);
    return code;
}

/* Complete the operation that left a file with this `ending`, unless it is still running in another
   process. Returns a result code. */
static int finish_operation(struct offline_call *call, const struct saved_seat *saved,
                            const char *ending) {
    struct seat holder = {0};
    char mark[48];
    int code;
    *call->denial = 0;
    if (lock_all_slots(call->client, saved, &holder) <= 0 ||
        !*file_fingerprint(call->client, saved->id, ending, mark))
        code = set_error(&call->why, LICRAFT_INVALID,
                         "another program on this machine is returning the seat");
    else if (strcmp(ending, ".asked")) code = complete_return(call, saved);
    else code = cancel_request(call, saved);
    unlock_seat(&holder);
    return code;
}

/* Complete interrupted checkouts and returns, because the pool may hold seats that nobody uses.
   Also delete the records of returned seats that have expired. Returns LICRAFT_UNAVAILABLE if the
   pool did not respond, and otherwise LICRAFT_OK. */
static int finish_interrupted(struct offline_call *call) {
    static const char *const endings[] = {".returned", ".returning", ".asked"};
    struct route *route = call->session.route;
    int code = LICRAFT_OK;
    for (int i = 0; i < 3; i++) {
        struct saved_walk walk = {call->client, endings[i], {0}, 0};
        struct saved_seat saved = {0};
        while (next_saved(&walk, &saved)) {
            if (i < 2 && offline_time_left(&saved) <= 0)
                forget_if_expired(call->client, saved.id, endings[i]);
            else if (i > 0 && !saved.by_text && code != LICRAFT_UNAVAILABLE &&
                     may_have_issued(&call->session, &saved))
                code = finish_operation(call, &saved, endings[i]);
            choose_route(call, route);
        }
    }
    return code == LICRAFT_UNAVAILABLE ? code : LICRAFT_OK;
}

/* Return the seats in a `.seat` file. Returns a result code. */
static int return_saved(struct offline_call *call, struct saved_seat *saved, const char *name) {
    struct client *client = call->client;
    struct seat holder = {0};
    int locked = lock_all_slots(client, saved, &holder), confirmed = is_confirmed(client, saved);
    *call->denial = 0;
    if (locked < 0) return directory_error(call, "lock", WITH_LOCKS);
    if (!locked)
        return set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: a program on this machine is still using the seat: close that "
                         "program first",
                         name);
    /* Disable the seats first, so that no failure leaves them usable after the pool has granted
       them to someone else. */
    int is_repeated = was_checked_in(client, saved->id);
    if (!is_repeated && !begin_return(client, saved->id)) {
        unlock_seat(&holder);
        return directory_error(call, "return", "");
    }
    int code = complete_return(call, saved);
    licraft_error why = call->why;
    if (code && (call->unknown || is_repeated)) {
        code = set_error(&call->why, LICRAFT_UNAVAILABLE,
                         "%.128s can no longer be used on this machine, but the pool has not "
                         "confirmed the return, so try again later: %s",
                         name, why.text);
    } else if (code) {
        undo_return(client, saved->id, confirmed);
        set_error(&call->why, code, "%.128s was not returned: %s", name, why.text);
    }
    unlock_seat(&holder);
    return code;
}

/* Return all offline seats whose feature or ID is `name`, and repeat unconfirmed returns. Seats of
   another pool are an error only if there are no others. Returns a result code. */
static int return_offline(struct offline_call *call, const char *name) {
    int returned = 0, failed = 0;
    int code = set_error(&call->why, LICRAFT_INVALID,
                         "%.128s: this machine has no such seat offline", name);
    for (int again = 1; again >= 0; again--) {
        struct saved_walk walk = {call->client, again ? ".returning" : ".seat", {0}, 0};
        struct saved_seat saved = {0};
        while (next_saved(&walk, &saved)) {
            if (failed || is_activation(&saved) ||
                (strcmp(saved.id, name) && !is_for_feature(&saved, name)) ||
                (!again && !is_own_seat(call->client, &saved, &call->traits)))
                continue;
            code = again ? finish_operation(call, &saved, walk.ending)
                         : return_saved(call, &saved, name);
            returned |= !code;
            failed = code && strcmp(call->denial, "not_found");
        }
    }
    if (failed || !returned) return code;
    finish_interrupted(call);
    return set_error(&call->why, LICRAFT_OK, "returned the offline seats of %.128s", name);
}
