/* ---- Checkins, and what else is left to do ---- */

/* Give seats back at their server or, if it does not answer, at another one. */
static int check_in(struct line *line, struct server *home, const char *body, double patience_s) {
    struct walk walk = {home, 1, SUSPECT_S, 0, {0}};
    struct server *server = next_server(line->client, &walk);
    licraft_error why;
    while (server && !given_up(line)) {
        struct answer answer;
        ask(line, server, "/v1/checkins", body, patience_s, -1, &answer);
        enum meaning meaning = understand(line->client, server, &answer, "released", &why);
        const char *unknown = first(member(answer.body, "unknown"));
        if (server != home && says(unknown, "")) meaning = ELSEWHERE; /* it is of another pool */
        free(answer.text);
        if (meaning != ELSEWHERE) return meaning == DONE ? LICRAFT_OK : why.code;
        server = answer.silent ? next_awake(line, &walk, patience_s, NULL)
                               : next_server(line->client, &walk);
    }
    return LICRAFT_UNAVAILABLE;
}

#define ONE_PATH "/v1/authorizations"
#define SEVERAL_PATH "/v1/checkouts"

/* A member that the answer to a checkout has, and the first seats in it. */
static const char *mark_of(const char *path) {
    return strcmp(path, ONE_PATH) ? "authorizations" : "token";
}

static const char *first_granted(const char *path, const char *body) {
    return strcmp(path, ONE_PATH) ? first(member(body, "authorizations")) : body;
}

/* Give back all that an answer grants. The caller has the lock. */
static void disown(struct client *client, struct server *server, const char *granted) {
    char token[TOKEN_SIZE];
    for (int i = 0; granted && i < MAX_FEATURES; granted = next(granted), i++)
        if (string_of(member(granted, "token"), token, sizeof token) && *token)
            leave_errand(client, server, NULL, checkin_of(token),
                         within(60, number_of(member(granted, "ttl"), 0), MAX_TTL_S));
}

/* Do an errand; returns whether it is done with. */
static int run_errand(struct line *line, struct errand *errand, double patience_s) {
    struct client *client = line->client;
    struct answer answer;
    if (!errand->again)
        return check_in(line, errand->server, errand->body, patience_s) != LICRAFT_UNAVAILABLE;
    ask(line, errand->server, errand->again, errand->body, patience_s, -1, &answer);
    enum meaning meaning =
        understand(client, errand->server, &answer, mark_of(errand->again), NULL);
    lock();
    if (meaning == DONE) disown(client, errand->server, first_granted(errand->again, answer.body));
    unlock();
    free(answer.text);
    return meaning != ELSEWHERE;
}

static struct errand *next_errand(struct client *client, double before) {
    lock();
    struct errand **at = &client->errands, *found;
    while (*at && (*at)->due_at > before) at = &(*at)->next;
    if ((found = *at)) *at = found->next;
    unlock();
    return found;
}

/* Do the errands that are due, while no seat is to be renewed. */
static void run_errands(struct line *line) {
    struct errand *errand;
    line->yields = 1;
    while (!given_up(line) && (errand = next_errand(line->client, clock_s()))) {
        if (run_errand(line, errand, errand->patience_s) || clock_s() > errand->until) {
            free(errand->body);
            free(errand);
            continue;
        }
        lock();
        errand->due_at = clock_s() + 1 + chance(line->client);
        errand->patience_s = least(2 * errand->patience_s, ANSWER_S); /* the line may be slow */
        errand->next = line->client->errands;
        line->client->errands = errand;
        unlock();
    }
}
