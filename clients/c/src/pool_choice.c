/* ---- Choosing among the pools of several connection files ---- */

#define POOL_RETRY_S 2.0 /* pause before a waiting request tries the unreachable pools again */
#define SLOW_FAILURE_S 0.5
#define SKIP_S 60.0

/* The errors of the pools that could not serve a request. */
struct pool_failures {
    licraft_error best;
    char others[REASONS_SIZE];
};

/* Return 0 if a result is final. Otherwise the next pool is tried, and the error with the highest
   rank is reported first. */
static int rank_pool_failure(int code) {
    static const int codes[] = {LICRAFT_UNKNOWN_FEATURE, LICRAFT_NOT_AUTHORIZED,
                                LICRAFT_NOT_LICENSED, LICRAFT_NOT_PROVED, LICRAFT_UNAVAILABLE};
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (code == codes[i]) return (int)i + 1;
    return 0;
}

static void add_pool_failure(struct pool_failures *failures, const struct client *client,
                             const struct route *route, const licraft_error *why) {
    licraft_error labeled = *why;
    if (has_several_routes(client) && !strstr(why->text, route->file))
        set_error(&labeled, why->code, "%s: %s", route->file, why->text);
    int is_best = rank_pool_failure(why->code) > rank_pool_failure(failures->best.code);
    add_reason(failures->others, is_best ? failures->best.text : labeled.text);
    if (is_best) failures->best = labeled;
}

/* Report that no pool has served a request, and name the damaged files. Returns a result code. */
static int report_pool_failures(const struct pool_failures *failures, const struct client *client,
                                licraft_error *why) {
    const char *problems = client->file_problems;
    int room = (int)sizeof why->text - (*problems ? 3 + (int)min_of(strlen(problems), 240) : 0);
    return set_error(why, failures->best.code, "%.*s%s%s%s%s", room, failures->best.text,
                     *problems ? "; " : "", problems, *failures->others ? "; " : "",
                     failures->others);
}

/* Iterate over a client's routes, beginning with `first`. Returns NULL after the last. */
static struct route *next_route(const struct client *client, const struct route *first,
                                const struct route *previous) {
    struct route *next = previous == first ? client->routes : previous->next;
    return next == first ? next->next : next;
}

/* Like `check_out`, but do not keep every use of a trial waiting for a pool that times out. */
static int check_out_unless_silent(struct client *client, struct acquire_request *acquire) {
    struct route *route = acquire->route;
    double began = clock_s();
    lock();
    int skips = acquire->can_use_trial && began < route->skip_until;
    unlock();
    if (skips)
        return set_error(&acquire->why, LICRAFT_UNAVAILABLE,
                         "no license server answered a moment ago");
    int code = check_out(client, acquire);
    int is_silent = code == LICRAFT_UNAVAILABLE && clock_s() - began >= SLOW_FAILURE_S;
    lock();
    route->skip_until = acquire->can_use_trial && is_silent ? clock_s() + SKIP_S : 0;
    unlock();
    return code;
}

/* Check out at the first pool that has the features, or only at `acquire->route` if that is set.
   Returns a result code and sets `acquire->why`. */
static int check_out_anywhere(struct client *client, struct acquire_request *acquire) {
    wait_for_confirmations(client);
    if (acquire->route || client->unreachable.code) return check_out(client, acquire);
    struct route *first = recall_route(client, acquire->wants->feature);
    for (;;) {
        struct pool_failures failures = {0};
        for (struct route *route = first; route; route = next_route(client, first, route)) {
            struct acquire_request attempt = *acquire;
            attempt.route = route, attempt.may_move_on = has_several_routes(client);
            int code = check_out_unless_silent(client, &attempt);
            if (!rank_pool_failure(code)) return acquire->why = attempt.why, code;
            add_pool_failure(&failures, client, route, &attempt.why);
            if (code == LICRAFT_UNAVAILABLE && !attempt.may_move_on)
                return report_pool_failures(&failures, client, &acquire->why);
        }
        double left_s = acquire->began + acquire->wait_s - clock_s();
        if (awaits_network(client, acquire)) left_s = RECONNECT_S;
        lock();
        int is_live = live_claim(acquire->claim) != NULL;
        double pause = POOL_RETRY_S * (0.75 + 0.5 * random_fraction(client));
        unlock();
        if (failures.best.code != LICRAFT_UNAVAILABLE || left_s <= 0 || !is_live)
            return report_pool_failures(&failures, client, &acquire->why);
        sleep_while_live(client, acquire->claim, min_of(pause, left_s));
    }
}
