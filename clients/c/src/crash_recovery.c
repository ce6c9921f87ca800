/* ---- Checkouts that first use or free the seats left by crashes and unconfirmed checkins ---- */

#define NOT_EXCHANGED (-1)

/* Return the known server whose URL is this JSON string, or NULL. */
static struct server *find_recorded_server(const struct route *route, const char *url) {
    lock();
    struct server *server = route->servers;
    while (server && !json_equals(url, server->url)) server = server->next;
    unlock();
    return server;
}

/* Return a server that this route shares with the record's writer on this machine, or NULL. */
static struct server *find_common_server(const struct route *route, const char *record) {
    struct server *server = NULL;
    if (!is_from_here(record)) return NULL;
    for (const char *url = json_first(json_member(record, "servers")); url && !server;
         url = json_next(url))
        server = find_recorded_server(route, url);
    return server;
}

/* Return the first of the recorded seats that covers the request, or NULL. */
static const char *find_replaceable(const struct acquire_request *acquire, const char *seat) {
    char feature[FEATURE_SIZE];
    for (; seat && acquire->features == 1; seat = json_next(seat))
        if (json_string(json_member(seat, "feature"), feature, sizeof feature) &&
            !strcmp(feature, find_granted(acquire, seat)->feature) &&
            json_number(json_member(seat, "count"), 0) >= (double)acquire->wants->count)
            return seat;
    return NULL;
}

/* Request the seats in exchange for a recorded one. Returns a result code and sets `acquire->why`,
   or returns NOT_EXCHANGED if the pool denies that. */
static int exchange_seat(struct session *session, struct acquire_request *acquire,
                         const char *seat) {
    struct acquire_request attempt = *acquire;
    struct server *home = find_recorded_server(session->route, json_member(seat, "url"));
    char token[TOKEN_SIZE];
    if (!json_string(json_member(seat, "token"), token, sizeof token)) return NOT_EXCHANGED;
    lock();
    if (home) session->route->preferred = home;
    unlock();
    attempt.instead_of = token;
    attempt.wait_s = attempt.place_at = 0;
    int code = acquire_seats(session, &attempt);
    if (code && code != LICRAFT_UNAVAILABLE) return NOT_EXCHANGED;
    acquire->why = attempt.why, acquire->may_move_on = attempt.may_move_on;
    if (!code || acquire->may_move_on || acquire->wait_s <= 0) return code;
    acquire->instead_of = token;
    code = acquire_seats(session, acquire);
    acquire->instead_of = NULL;
    session->on_poll = NULL;
    return code;
}

/* Check in a record's seats other than `except`. Returns whether the pool has accepted that, and
   clears `are_confirmed` if it does not know one of them. */
static int check_in_recorded(struct session *session, struct server *server, const char *record,
                             const char *except, int *are_confirmed) {
    const char *seat = json_first(json_member(record, "seats"));
    char token[TOKEN_SIZE];
    /* The repeat of an unconfirmed checkin takes no longer than a checkout's first round. */
    double extra_s = json_member(record, "exchange_until") ? 0 : 2 * HANG_S;
    int good = 1;
    for (; seat && good; seat = json_next(seat)) {
        if (seat == except || !json_string(json_member(seat, "token"), token, sizeof token))
            continue;
        struct server *home = find_recorded_server(session->route, json_member(seat, "url"));
        char *body = build_checkin_body(token);
        double began = clock_s();
        int is_confirmed = 0;
        good = body && !send_checkin(session, home ? home : server, body, 2 * HANG_S, extra_s,
                                     &is_confirmed);
        lock();
        if (body) finish_checkin(session->client, session->route, body, is_confirmed);
        unlock();
        *are_confirmed &= is_confirmed;
        session->has_met_silence = !good && clock_s() >= began + 2 * HANG_S;
        free(body);
    }
    return good;
}

/* Go through the records in `names` that no process has locked. Given a request, exchange the first
   seat that covers it, as `exchange_seat` does. Given NULL, check in all seats. `may_remove` allows
   deleting the records whose checkin the pool has answered without confirming it. */
static int recover_seats(struct session *session, const struct text *names,
                         struct acquire_request *acquire, int may_remove) {
    int code = NOT_EXCHANGED, is_done = 0;
    for (size_t at = 0; names->data && at < names->size && !is_done;
         at += strlen(names->data + at) + 1) {
        struct text content = {0};
        char path[PATH_SIZE];
        intptr_t file;
        if (names->data[at] == '.' || !format_record_path(names->data + at, path)) continue;
        const char *record = read_file(path, &content) ? json_validate(content.data) : NULL;
        const char *seats = json_first(json_member(record, "seats"));
        const char *seat =
            acquire && may_exchange(record) ? find_replaceable(acquire, seats) : NULL;
        struct server *server =
            seat || !acquire ? find_common_server(session->route, record) : NULL;
        if (server && is_intact(seats) && lock_file(path, MUST_BE_WRITABLE, &file) > 0) {
            if (seat) code = exchange_seat(session, acquire, seat);
            int is_skipped = !seat && was_just_checked_in(record), is_confirmed = !is_skipped;
            int has_ended =
                is_skipped || (!(seat && code) &&
                               check_in_recorded(session, server, record, seat, &is_confirmed));
            if (has_ended && (may_remove || is_confirmed)) remove_file(path);
            else if (has_ended && !is_skipped) mark_checked_in(file, &content);
            unlock_file(file);
            is_done = seat || !has_ended;
        }
        free(content.data);
    }
    return code;
}

/* Run `acquire_seats` in a new session. An exchange of abandoned seats comes first, because a
   checkin would give them to a waiting request. */
static int check_out(struct client *client, struct acquire_request *acquire) {
    struct session session;
    struct text names = {0};
    char directory[PATH_SIZE];
    if (client->unreachable.code) return (acquire->why = client->unreachable).code;
    if (!acquire->instead_of && format_record_path("", directory))
        list_directory(directory, &names);
    int is_open = session_open(&session, client);
    session.route = acquire->route;
    int code = is_open ? recover_seats(&session, &names, acquire, 1)
                       : set_error(&acquire->why, LICRAFT_FAILED, "no memory for connections");
    if (code == NOT_EXCHANGED) {
        recover_seats(&session, &names, NULL, 0);
        code = acquire_seats(&session, acquire);
        session.on_poll = NULL;
        /* After a denial those records stay, because a down server may have missed the checkin. */
        if (!code) recover_seats(&session, &names, NULL, 1);
    }
    session_close(&session);
    free(names.data);
    return code;
}
