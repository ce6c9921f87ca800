/* ---- The failover order ---- */

#define MAX_REPEATS 7 /* further attempts at a possible load balancer, as in the Python client */
/* How long after a walk's deadline a request that timed out is still repeated. It is longer if a
   health check has shown that some server behind the URL is alive. */
#define REPEAT_SILENT_S 1.2
#define REPEAT_ALIVE_S 6.0

/* Which pool to use if the application has configured both a site and its parent. */
enum side { ANY_POOL, AT_SITE, AT_PARENT };

/* An iterator that visits each server once, in failover order. It then returns to the possible load
   balancers that failed, because the next request there may reach a working server. */
struct server_walk {
    struct server *home; /* tried first; if NULL, the server that last granted seats */
    int trusted;         /* try `home` first even if it failed recently */
    enum side side;
    double suspect_s;
    double deadline;
    char asked[MAX_SERVERS], repeats[MAX_SERVERS];
    double repeat_until[MAX_SERVERS]; /* 0 if no repeat is planned */
};

static const struct route *find_walk_route(const struct session *session,
                                           const struct server_walk *walk) {
    return walk->home ? walk->home->route : session->route;
}

static int is_on_side(const struct server *server, enum side side) {
    return side == ANY_POOL || server->is_site == (side == AT_SITE);
}

/* Plan another attempt at a possible load balancer, if `response` gives a reason for one. */
static void plan_repeat(struct server_walk *walk, const struct server *server,
                        const struct response *response) {
    if (!is_worth_repeating(response) || !may_be_balancer(server)) return;
    walk->repeat_until[server->number] =
        !response->silent ? clock_s() + DAY_S
                          : walk->deadline + (response->alive ? REPEAT_ALIVE_S : REPEAT_SILENT_S);
}

/* Return the server with a planned repeat that has had the fewest so far, or NULL. */
static struct server *next_repeat(const struct session *session, struct server_walk *walk) {
    const struct route *route = find_walk_route(session, walk);
    struct server *best = NULL;
    lock();
    for (struct server *server = route->servers; server; server = server->next)
        if (clock_s() < walk->repeat_until[server->number] && is_on_side(server, walk->side) &&
            walk->repeats[server->number] < (best ? walk->repeats[best->number] : MAX_REPEATS))
            best = server;
    if (best) walk->repeats[best->number]++, walk->repeat_until[best->number] = 0;
    unlock();
    return best;
}

/* Return the next server that has not been asked yet, or NULL. */
static struct server *next_server(const struct session *session, struct server_walk *walk) {
    const struct route *route = find_walk_route(session, walk);
    struct server *best = NULL;
    double lowest = 0, now = clock_s();
    lock();
    struct server *home = walk->home ? walk->home : route->preferred;
    int is_earlier = !walk->home && home && home->pool; /* configured before the pool of `home` */
    for (struct server *server = route->servers; server; server = server->next) {
        if (is_earlier && server->given && server->pool == home->pool) is_earlier = 0;
        int suspected = server->failed_at > 0 && now < server->failed_at + walk->suspect_s;
        double rank = server == home && walk->trusted ? -2
                      : suspected                     ? 2 * UNLISTED + server->failed_at
                      : server == home                ? -1
                                                      : server->place;
        if (walk->asked[server->number] || (server->place == UNLISTED && server != walk->home))
            continue;
        if (!is_on_side(server, walk->side)) continue;
        /* A new request starts at the site, even if the parent has granted the previous one. */
        if (!walk->home && server->is_site && !suspected) rank -= 2 * UNLISTED;
        /* A site that has not referred any request is known only by its place in the list. */
        else if (is_earlier && server->given && !suspected && server->return_at > 0 &&
                 now >= server->return_at)
            rank -= UNLISTED;
        /* Only the pool that granted a seat can renew it or check it in. */
        if (walk->home && walk->home->pool && server->pool && server->pool != walk->home->pool)
            continue;
        if (!best || rank < lowest) best = server, lowest = rank;
    }
    if (best) walk->asked[best->number] = 1;
    unlock();
    return best;
}

static void add_reason(char *reasons, const char *reason) {
    if (strstr(reasons, reason)) return; /* a repeat has failed in the same way */
    if (*reasons) strncat(reasons, "; ", REASONS_SIZE - 1 - strlen(reasons));
    size_t size = strlen(reasons);
    while (*reason && size < REASONS_SIZE - 1) reasons[size++] = *reason++;
    reasons[size] = 0;
}

/* Return the next server in `walk` that responds to a health check. All remaining servers are
   probed in parallel, because waiting for each timeout in turn would be slow. Errors from
   unreachable servers are appended to `reasons`. */
static struct server *next_reachable(struct session *session, struct server_walk *walk,
                                     double timeout_s, char *reasons) {
    struct request probes[MAX_SERVERS];
    struct server *servers[MAX_SERVERS], *found = NULL;
    double until = clock_s() + timeout_s;
    int count = 0, left;
    while (count < MAX_SERVERS && (servers[count] = next_server(session, walk))) count++;
    if (count < 2) return count ? *servers : NULL;
    for (int i = 0; i < count; i++)
        request_begin(session, &probes[i], servers[i], "/healthz", NULL, 0);
    do {
        session_poll(session, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (probes[i].status) found = servers[i];
            left += !probes[i].done;
        }
    } while (left && !found && clock_s() < until && !is_canceled(session));
    for (int i = 0; i < count; i++) {
        licraft_error why;
        if (found && (!probes[i].done || probes[i].status)) {
            walk->asked[servers[i]->number] = servers[i] == found; /* others may be tried later */
        } else {
            struct response response = {.silent = !probes[i].done};
            plan_repeat(walk, servers[i], &response);
            set_unreachable(&why, session->client, servers[i], request_error(&probes[i]));
            if (reasons) add_reason(reasons, why.text);
            lock();
            record_failure(servers[i]);
            unlock();
        }
        request_end(session, &probes[i]);
    }
    if (!found) reload_servers(servers[0]->route);
    return found;
}

/* Return where to send a request next, or NULL. With `probe`, a server that has not been asked yet
   must first pass a health check. */
static struct server *next_attempt(struct session *session, struct server_walk *walk, int probe,
                                   double timeout_s, char *reasons) {
    struct server *server =
        probe ? next_reachable(session, walk, timeout_s, reasons) : next_server(session, walk);
    return server ? server : next_repeat(session, walk);
}

/* The caller holds the lock. */
static struct pool_choice **find_choice(struct client *client, const char *feature) {
    struct pool_choice **at = &client->choices;
    while (*at && strcmp((*at)->feature, feature)) at = &(*at)->next;
    return at;
}

static struct route *recall_route(struct client *client, const char *feature) {
    lock();
    const struct pool_choice *choice = *find_choice(client, feature);
    struct route *route = choice ? choice->route : client->routes;
    unlock();
    return route;
}

/* Start later requests for a feature at this route. The caller holds the lock. */
static void remember_route(struct client *client, const char *feature, struct route *route) {
    if (!has_several_routes(client) || strlen(feature) >= FEATURE_SIZE) return;
    struct pool_choice **at = find_choice(client, feature);
    if (*at || (*at = calloc(1, sizeof **at)))
        strcpy((*at)->feature, feature), (*at)->route = route;
}
