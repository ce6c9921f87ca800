/* ---- Alternatives at a server that predates them: ask for each feature in turn ---- */

#define TURN_S 10.0 /* how long to wait for one feature before trying all of them again */

static int is_denial(int code) {
    return code == LICRAFT_NO_SEATS || code == LICRAFT_UNKNOWN_FEATURE ||
           code == LICRAFT_NOT_LICENSED || code == LICRAFT_DENIED;
}

/* Request only the alternative at `index`, as a new request that waits for up to `wait_s`. Returns
   a result code, and sets `acquire->why` and `acquire->may_become_free`. */
static int check_out_one(struct client *client, struct acquire_request *acquire, int index,
                         double wait_s) {
    struct acquire_request one = {0};
    double now = clock_s();
    one.claim = acquire->claim, one.wants[0] = acquire->wants[index], one.features = 1;
    one.version = acquire->version, one.required = acquire->required;
    one.booking = acquire->booking, one.route = acquire->route;
    one.legacy = acquire->legacy, one.omits_options = acquire->omits_options;
    /* The time that the request has already waited preserves its queue position. */
    one.began = wait_s > 0 ? acquire->began : now;
    one.wait_s = now - one.began + wait_s;
    one.place_at = now + min_of(1, PLACE_S);
    int code = check_out(client, &one);
    acquire->legacy = one.legacy, acquire->omits_options = one.omits_options;
    acquire->why = one.why, acquire->may_become_free = one.may_become_free;
    return code;
}

/* Request each alternative without waiting. If none is granted, `acquire->why` has the most useful
   error, and `awaited` is the first that is worth waiting for and not `hopeless`, or -1. */
static int try_each_alternative(struct client *client, struct acquire_request *acquire,
                                const char *hopeless, int *awaited) {
    licraft_error best = {0};
    int best_rank = 0;
    *awaited = -1;
    for (int i = 0; i <= acquire->alternatives; i++) {
        int code = check_out_one(client, acquire, i, 0);
        if (code == LICRAFT_UNAVAILABLE && *awaited < 0) *awaited = i;
        if (!is_denial(code)) return code;
        if (acquire->may_become_free && !hopeless[i] && *awaited < 0) *awaited = i;
        int rank = acquire->may_become_free ? 3 : code != LICRAFT_UNKNOWN_FEATURE ? 2 : 1;
        if (rank > best_rank) best = acquire->why, best_rank = rank;
    }
    return (acquire->why = best).code;
}

/* Like `check_out`, but also works if a server rejects the request's alternatives. */
static int check_out_any(struct client *client, struct acquire_request *acquire) {
    char hopeless[MAX_ALTERNATIVES + 1] = {0};
    int code = check_out(client, acquire), awaited;
    if (!code || !acquire->alternatives || !is_alternatives_rejection(&acquire->why)) return code;
    acquire->may_move_on = 0;
    for (;;) {
        code = try_each_alternative(client, acquire, hopeless, &awaited);
        double now = clock_s(), left_s = acquire->began + acquire->wait_s - now;
        double turn_s = min_of(left_s, TURN_S);
        if (!(is_denial(code) || code == LICRAFT_UNAVAILABLE) || awaited < 0 || left_s <= 0)
            return code;
        code = check_out_one(client, acquire, awaited, turn_s);
        int is_early = clock_s() < now + turn_s / 2;
        /* A server does not queue a request that it can never grant, such as a too large one. */
        if (is_denial(code)) hopeless[awaited] = (char)is_early;
        else if (code != LICRAFT_UNAVAILABLE || is_early || left_s <= TURN_S) return code;
    }
}
