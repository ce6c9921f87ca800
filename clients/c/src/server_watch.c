/* ---- Watching the server at which a request waits ----
   A client cannot tell a hung server from a busy one. The pool can, because a busy server keeps its
   lease. Servers of every release answer a heartbeat without tokens with their list. The periods
   are those of licraft/client/checkouts/server_watch.py.

   The pool cannot see that a client has lost its route to a server, but the client's connections
   fail. Through an HTTP proxy they do not, so there a server is also left if only its peers keep
   answering. */

#ifndef WATCH_S
#define WATCH_S 3.0
#endif
#define OUTAGE_WATCH_S 15.0
#define MAX_WATCH_S 20.0
#define WATCHES_PER_S 50 /* how often the requests in one queue ask in total */
#define MAX_SILENCE_S 3.0
#define MAX_WATCH_REQUESTS 4
#define MAX_MISSES 2

struct server_watch {
    struct server *server;
    double period_s, round_at, next_at; /* the next round, and the next request of this round */
    struct server_walk walk;
    /* The first request goes to `server`. If it is not answered, it outlasts its round. */
    struct request asked[MAX_WATCH_REQUESTS];
    double first_sent_at;
    int count, down_count;
    int misses; /* the rounds in a row in which a peer has answered in place of `server` */
    char body[64];
};

static void end_watch_requests(struct session *session, struct server_watch *watch, int kept) {
    while (watch->count > kept) request_end(session, &watch->asked[--watch->count]);
}

static void begin_watch_round(struct session *session, struct server_watch *watch) {
    end_watch_requests(session, watch, has_arrived(watch->asked));
    watch->walk = (struct server_walk){.home = watch->server, .trusted = 1, .suspect_s = SUSPECT_S};
    watch->next_at = watch->round_at > 0 ? clock_s() : FOREVER_S; /* the first round only waits */
    lock();
    if (watch->round_at <= 0) watch->down_count = watch->server->down_count;
    watch->round_at = clock_s() + watch->period_s * (0.8 + 0.4 * random_fraction(session->client));
    snprintf(watch->body, sizeof watch->body, "{\"tokens\":[],\"servers_version\":%.0f}",
             watch->server->version);
    unlock();
}

/* Return what the outcome of one of the watch's requests shows. Silence alone proves nothing. */
static enum failure read_watch_response(struct session *session, struct server_watch *watch,
                                        const struct request *asked) {
    struct server *own = watch->server, *from = asked->server;
    struct response response = {.status = 200, .body = json_validate(asked->response.data)};
    if (!asked->status && from == own && has_arrived(asked)) return CONNECTION_FAILED;
    if (asked->status != 200 ||
        classify_response(session->client, from, &response, "results", NULL) != DONE)
        return NO_FAILURE;
    lock();
    int is_same_pool = !own->pool || own->pool == from->pool, is_down = own->is_down;
    int is_direct = own->listed == 1, down_count = from->down_count;
    unlock();
    if (!is_same_pool) return NO_FAILURE;
    if (is_down) return SERVER_FAILED;
    /* Behind a load balancer, any server that has just failed may have the request. */
    if (!is_direct && down_count > watch->down_count) return CONNECTION_FAILED;
    watch->misses = from == own ? 0 : watch->misses + (watch->next_at < FOREVER_S);
    if (is_direct && *session->client->proxy && watch->misses >= MAX_MISSES) return SERVER_FAILED;
    watch->down_count = down_count, watch->next_at = FOREVER_S;
    /* An open connection that has been silent since the previous round is dead if a newer one
       works, or if the pool is reachable and no new one can be opened. */
    double long_ago = clock_s() - 0.8 * watch->period_s;
    int is_silent = !watch->asked->done && has_arrived(watch->asked);
    is_silent = (is_silent && watch->first_sent_at < long_ago) ||
                (session->polled_at > 0 && session->polled_at < long_ago);
    if (!is_silent) return NO_FAILURE;
    if (from == own) return CONNECTION_FAILED;
    const struct request *newer = &watch->asked[watch->asked[1].server == own];
    return newer->server == own && !has_arrived(newer) ? SERVER_FAILED : NO_FAILURE;
}

/* Once per period, ask the server, or else its peers. Call this often: it does not block. */
static enum failure watch_server(struct session *session, struct server_watch *watch) {
    for (struct request *asked = watch->asked; asked < watch->asked + watch->count; asked++) {
        if (!asked->done) continue;
        enum failure failure = read_watch_response(session, watch, asked);
        request_end(session, asked);
        if (failure) return failure;
    }
    if (clock_s() >= watch->round_at) begin_watch_round(session, watch);
    if (clock_s() < watch->next_at || watch->count == MAX_WATCH_REQUESTS) return NO_FAILURE;
    struct server *next = next_server(session, &watch->walk);
    if (!next && !may_be_balancer(watch->server)) return NO_FAILURE;
    if (!watch->count) watch->first_sent_at = clock_s();
    request_begin(session, &watch->asked[watch->count++], next ? next : watch->server,
                  "/v1/heartbeats", watch->body, 0);
    watch->next_at = clock_s() + min_of(watch->period_s / 3, MAX_SILENCE_S);
    return NO_FAILURE;
}
