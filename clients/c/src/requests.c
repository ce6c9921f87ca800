/* ---- Requests ---- */

/* The connections that one thread uses at a time. */
struct line {
    struct client *client;
    void *wires;
    int keeps;       /* it is that of the heartbeats */
    int yields;      /* give up when a seat is to be renewed */
    uintptr_t claim; /* give up when this one is over; 0: it works for none */
    double until;    /* give up then, and not before; 0: never */
    struct hush hush;
    /* Called again and again while a request waits in the queue of a server. */
    void (*meanwhile)(struct line *, struct server *);
    void *with;
};

/* What a server said. `status` is 0 if nothing came, and then `fault` says why. */
struct answer {
    long status;
    const char *body; /* JSON, or NULL */
    char *text;
    double sent_at, took_s;
    int silent;          /* it was given up */
    int arrived, broken; /* the server may have got the request; then the connection ended */
    char fault[FAULT_SIZE];
};

static int line_open(struct line *line, struct client *client) {
    memset(line, 0, sizeof *line);
    line->client = client;
    lock();
    client->lines++;
    if (client->idle_count) line->wires = client->idle[--client->idle_count];
    unlock();
    hush_begin(&line->hush);
    return line->wires || (line->wires = wires_open());
}

static void line_close(struct line *line) {
    struct client *client = line->client;
    void *unused = line->wires;
    lock();
    if (unused && client->idle_count < IDLE_LINES) {
        client->idle[client->idle_count++] = unused;
        unused = NULL;
    }
    unlock();
    if (unused) wires_close(unused);
    hush_end(&line->hush);
    lock();
    if (!--client->lines) forget_servers(client);
    tell(&client->changed);
    unlock();
}

/* Send `body`, which has to stay, or ask without one. */
static int request_begin(struct line *line, struct request *request, const struct server *server,
                         const char *path, const char *body, int wants_certificate) {
    char url[URL_SIZE + ID_SIZE + 40];
    memset(request, 0, sizeof *request);
    request->wants_certificate = wants_certificate;
    snprintf(url, sizeof url, "%s%s", server->url, path);
    lock();
    int failed = server->failed_at > 0;
    unlock();
    return wires_send(line->wires, request, line->client, url, body, failed);
}

static void request_end(struct line *line, struct request *request) {
    wires_drop(line->wires, request);
    free(request->answer.data);
    free(request->certificate.data);
    memset(request, 0, sizeof *request);
}

/* Send and receive, for `seconds` at most or until something has happened. */
static void line_turn(struct line *line, double seconds) {
    wires_turn(line->wires, least(seconds, 0.1));
}

/* Seconds until a seat is to be renewed or ends, or until an errand is due. */
static double idle_for(struct client *client, int errands) {
    double now = clock_s(), until = MAX_TTL_S + now;
    int held = 0;
    lock();
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        double end = seat->sent_at + seat->ttl;
        if (seat->busy || seat->state != HELD) continue;
        until = least(until, least(seat->due_at, end));
        held = 1;
    }
    if (!held) until = now + LOOK_S;
    for (struct errand *errand = errands ? client->errands : NULL; errand; errand = errand->next)
        until = least(until, errand->due_at);
    unlock();
    return until > now ? until - now : 0;
}

static struct claim *live_claim(uintptr_t handle);

static int given_up(struct line *line) {
    if (line->until > 0) return clock_s() > line->until;
    lock();
    int over = line->client->closing || (line->claim && !live_claim(line->claim));
    if (line->keeps) attend(line->client, 0.1);
    unlock();
    return over || (line->yields && idle_for(line->client, 0) <= 0);
}

/* Ask one server, and give it up when it has been silent for `patience_s`. With a `wait_s` of 0 or
   more it may have the request wait in a queue: then it is given up when it is silent to others,
   too. */
static void ask(struct line *line, struct server *server, const char *path, const char *body,
                double patience_s, double wait_s, struct answer *answer) {
    struct request request, look = {0};
    struct ca_check ca_check;
    begin_ca_check(&ca_check, line->client, server);
    double now = clock_s(), doubt_at = now + patience_s;
    memset(answer, 0, sizeof *answer);
    answer->sent_at = now;
    int begun = request_begin(line, &request, server, path, body, ca_check.needs_certificate);
    while (begun && !request.done && !given_up(line)) {
        now = clock_s();
        if (now >= doubt_at) {
            if (wait_s < 0 || look.call || now > answer->sent_at + wait_s + ANSWER_S) break;
            if (!request_begin(line, &look, server, "/healthz", NULL, 0)) break;
            doubt_at = now + patience_s;
        }
        if (line->meanwhile && wait_s > 0) line->meanwhile(line, server);
        line_turn(line, doubt_at - now);
        if (look.done) {
            int lives = look.status != 0;
            request_end(line, &look);
            if (!lives && !request.done) break;
            doubt_at = clock_s() + (wait_s > 0 ? WATCH_S : patience_s);
        }
    }
    answer->took_s = clock_s() - answer->sent_at;
    answer->silent = begun && !request.done;
    answer->arrived = has_arrived(&request);
    snprintf(answer->fault, sizeof answer->fault, "%s", fault_of(&request));
    if (request.status) {
        answer->status = request.status;
        answer->text = request.answer.data;
        request.answer.data = NULL;
        answer->body = json(answer->text);
    } else {
        answer->broken = request.done && answer->arrived;
    }
    end_ca_check(&ca_check, line->client, &request);
    request_end(line, &look);
    request_end(line, &request);
}

enum meaning { DONE, FINAL, ELSEWHERE };

/* What an answer means: it is done, every server would refuse it, or another one may help. Other
   services answer in JSON, too: `expected` names a member that only a license server's has. */
static enum meaning understand(struct client *client, struct server *server, struct answer *answer,
                               const char *expected, licraft_error *error) {
    static const struct {
        const char *name;
        int code;
    } codes[] = {
        {"no_seats", LICRAFT_NO_SEATS},         {"unknown_feature", LICRAFT_UNKNOWN_FEATURE},
        {"not_licensed", LICRAFT_NOT_LICENSED}, {"not_authorized", LICRAFT_NOT_AUTHORIZED},
        {"invalid_request", LICRAFT_INVALID},   {"too_large", LICRAFT_INVALID},
        {"limit_reached", LICRAFT_DENIED},      {"excluded", LICRAFT_DENIED},
    };
    static const long passing[] = {408, 421, 425, 429, 500, 501, 502, 503, 504};
    static const char *const harmless[] = {"overloaded", "no_quorum", "recovering", "draining"};
    static const char type[] = "\"urn:licraft:problem:";
    const char *code = member(answer->body, "code"), *found = member(answer->body, "type");
    char detail[2000] = "";
    int done = answer->status / 100 == 2 && member(answer->body, expected), known = LICRAFT_DENIED;
    int problem = found && !strncmp(found, type, sizeof type - 1);
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (says(code, codes[i].name)) problem = 1, known = codes[i].code;
    for (size_t i = 0; i < sizeof harmless / sizeof *harmless; i++)
        if (says(code, harmless[i])) problem = 1, answer->arrived = 0;
    problem &= string_of(member(answer->body, "detail"), detail, sizeof detail);
    int elsewhere = !done && !problem;
    for (size_t i = 0; i < sizeof passing / sizeof *passing; i++)
        elsewhere |= answer->status == passing[i];
    lock();
    server->failed_at = elsewhere ? clock_s() : 0;
    if (done || problem) learn_servers(client, server, member(answer->body, "servers"));
    unlock();
    if (done) return DONE;
    if (!elsewhere) fail(error, known, "%s", detail);
    else if (!answer->status)
        fail(error, LICRAFT_UNAVAILABLE, "%s: %s", server->url, answer->fault);
    else if (problem) fail(error, LICRAFT_UNAVAILABLE, "%s: %s", server->url, detail);
    else
        fail(error, LICRAFT_UNAVAILABLE, "%s: answers %ld, and not as a license server does",
             server->url, answer->status);
    return elsewhere ? ELSEWHERE : FINAL;
}

static void add_reason(char *reasons, const char *reason) {
    if (*reasons) strncat(reasons, "; ", REASONS_SIZE - 1 - strlen(reasons));
    size_t size = strlen(reasons);
    while (*reason && size < REASONS_SIZE - 1) reasons[size++] = *reason++;
    reasons[size] = 0;
}

/* The next server of a walk that answers at all. Waiting for silent ones in turn would take long,
   so all that are left are looked at side by side. `reasons` gets those that do not answer. */
static struct server *next_awake(struct line *line, struct walk *walk, double patience_s,
                                 char *reasons) {
    struct request looks[MAX_SERVERS];
    struct server *servers[MAX_SERVERS], *found = NULL;
    double until = clock_s() + patience_s;
    int count = 0, left;
    while (count < MAX_SERVERS && (servers[count] = next_server(line->client, walk))) count++;
    if (count < 2) return count ? *servers : NULL;
    for (int i = 0; i < count; i++) request_begin(line, &looks[i], servers[i], "/healthz", NULL, 0);
    do {
        line_turn(line, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (looks[i].status) found = servers[i];
            left += !looks[i].done;
        }
    } while (left && !found && clock_s() < until && !given_up(line));
    for (int i = 0; i < count; i++) {
        char reason[URL_SIZE + FAULT_SIZE];
        if (found && (!looks[i].done || looks[i].status)) {
            walk->asked[servers[i]->number] = servers[i] == found; /* the others' turn may come */
        } else {
            snprintf(reason, sizeof reason, "%s: %s", servers[i]->url, fault_of(&looks[i]));
            if (reasons) add_reason(reasons, reason);
            lock();
            servers[i]->failed_at = clock_s();
            unlock();
        }
        request_end(line, &looks[i]);
    }
    return found;
}
