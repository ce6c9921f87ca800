/* ---- Requests ---- */

/* The connections that one thread uses at a time. */
struct line {
    struct client *client;
    CURLM *multi;
    int yields;   /* give up when a seat is to be renewed */
    double until; /* give up then, for the client is being closed; 0: never */
    struct hush hush;
};

struct request {
    CURL *easy;
    struct text answer;
    int done;
    CURLcode result;
    char fault[CURL_ERROR_SIZE];
};

/* What a server said. `status` is 0 if nothing came, and then `fault` says why. */
struct answer {
    long status;
    const char *body; /* JSON, or NULL */
    char *text;
    double sent_at, took_s;
    int silent;          /* it was given up */
    int arrived, broken; /* the server may have got the request; then the connection ended */
    char fault[CURL_ERROR_SIZE];
};

/* Numbers of options, for the headers may be older than the library. */
#define EASY_QUICK_EXIT ((CURLoption)322)  /* since 7.87 */
#define MULTI_QUICK_EXIT ((CURLMoption)21) /* since 8.20 */
#define REVOKE_BEST_EFFORT (1L << 3)       /* since 7.70 */

static int line_open(struct line *line, struct client *client) {
    memset(line, 0, sizeof *line);
    line->client = client;
    lock();
    client->lines++;
    if (client->idle_count) line->multi = client->idle[--client->idle_count];
    unlock();
    hush_begin(&line->hush);
    if (line->multi || !(line->multi = curl_multi_init())) return line->multi != NULL;
    /* Do not wait for a thread that looks for a name: that takes as long as name servers do. */
    curl_multi_setopt(line->multi, MULTI_QUICK_EXIT, 1L);
    return 1;
}

static void line_close(struct line *line) {
    struct client *client = line->client;
    CURLM *unused = line->multi;
    lock();
    if (unused && client->idle_count < IDLE_LINES) {
        client->idle[client->idle_count++] = unused;
        unused = NULL;
    }
    unlock();
    if (unused) curl_multi_cleanup(unused);
    hush_end(&line->hush);
    lock();
    if (!--client->lines) forget_servers(client);
    tell(&client->changed);
    unlock();
}

static int server_failed(const struct server *server) {
    lock();
    int failed = server->failed_at > 0;
    unlock();
    return failed;
}

static size_t receive(char *from, size_t one, size_t count, void *into) {
    struct request *request = into;
    if (request->answer.size + one * count > MAX_ANSWER) return 0;
    add_bytes(&request->answer, from, one * count);
    return request->answer.failed ? 0 : one * count;
}

/* Send `body`, which has to stay, or ask without one. */
static int request_begin(struct line *line, struct request *request, const struct server *server,
                         const char *path, const char *body) {
    char url[URL_SIZE + 40];
    memset(request, 0, sizeof *request);
    CURL *easy = request->easy = curl_easy_init();
    if (!easy) return 0;
    snprintf(url, sizeof url, "%s%s", server->url, path);
    curl_easy_setopt(easy, CURLOPT_URL, url);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, line->client->headers);
    if (body) curl_easy_setopt(easy, CURLOPT_POSTFIELDS, body);
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(easy, CURLOPT_PROXY, "");
    /* Name servers fail, too: look a name up again only when its address was no use, or when there
       was none. libcurl remembers that as well, since 8.16 for half of this time. */
    curl_easy_setopt(easy, CURLOPT_DNS_CACHE_TIMEOUT, server_failed(server) ? 1L : -1L);
    curl_easy_setopt(easy, EASY_QUICK_EXIT, 1L);
    curl_easy_setopt(easy, CURLOPT_SOCKOPTFUNCTION, keep_private);
    curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, request->fault);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, receive);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    curl_easy_setopt(easy, CURLOPT_PRIVATE, request);
    if (line->client->ca_file) {
        curl_easy_setopt(easy, CURLOPT_CAINFO, line->client->ca_file);
        curl_easy_setopt(easy, CURLOPT_CAPATH, line->client->ca_folder);
    }
    /* Windows' own TLS refuses authorities without a list of revoked certificates, as a pool's. */
    curl_easy_setopt(easy, CURLOPT_SSL_OPTIONS, REVOKE_BEST_EFFORT);
    if (curl_multi_add_handle(line->multi, easy) == CURLM_OK) return 1;
    curl_easy_cleanup(easy);
    request->easy = NULL;
    return 0;
}

static void request_end(struct line *line, struct request *request) {
    if (request->easy) {
        curl_multi_remove_handle(line->multi, request->easy);
        curl_easy_cleanup(request->easy);
    }
    free(request->answer.data);
    memset(request, 0, sizeof *request);
}

/* Send and receive, for `seconds` at most or until something has happened. */
static void line_turn(struct line *line, double seconds) {
    int running, left, ready = 0, news = 0;
    CURLMsg *message;
    curl_multi_perform(line->multi, &running);
    while ((message = curl_multi_info_read(line->multi, &left))) {
        struct request *request;
        if (message->msg != CURLMSG_DONE) continue;
        CURLcode result = message->data.result;
        curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, (char **)&request);
        request->done = news = 1;
        request->result = result;
    }
    if (news || seconds <= 0) return;
    double before = clock_s(), wait_s = seconds < 0.1 ? seconds : 0.1;
    curl_multi_wait(line->multi, NULL, 0, (int)(wait_s * 1000) + 1, &ready);
    if (!ready && clock_s() - before < wait_s / 2) nap(); /* it has no connection to wait for */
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

static int given_up(struct line *line) {
    if (line->until > 0) return clock_s() > line->until;
    lock();
    int closing = line->client->closing;
    unlock();
    return closing || (line->yields && idle_for(line->client, 0) <= 0);
}

/* Seconds that a request took to get so far; 0 if it has not. */
static double reached_s(const struct request *request, CURLINFO point) {
    double took_s = 0;
    if (request->easy) curl_easy_getinfo(request->easy, point, &took_s);
    return took_s;
}

/* Why a request has no answer. */
static const char *fault_of(const struct request *request) {
    return !request->easy    ? "no memory for a request"
           : *request->fault ? request->fault
           : request->done   ? curl_easy_strerror(request->result)
           : reached_s(request, CURLINFO_NAMELOOKUP_TIME) > 0
               ? "does not answer"
               : "no name server has told its address";
}

/* Ask one server, and give it up when it has been silent for `patience_s`. With a `wait_s` of 0 or
   more it may have the request wait in a queue: then it is given up when it is silent to others,
   too. */
static void ask(struct line *line, struct server *server, const char *path, const char *body,
                double patience_s, double wait_s, struct answer *answer) {
    struct request request, look = {0};
    double now = clock_s(), doubt_at = now + patience_s;
    memset(answer, 0, sizeof *answer);
    answer->sent_at = now;
    int begun = request_begin(line, &request, server, path, body);
    while (begun && !request.done && !given_up(line)) {
        now = clock_s();
        if (now >= doubt_at) {
            if (wait_s < 0 || look.easy || now > answer->sent_at + wait_s + ANSWER_S) break;
            if (!request_begin(line, &look, server, "/healthz", NULL)) break;
            doubt_at = now + patience_s;
        }
        line_turn(line, doubt_at - now);
        if (look.done) {
            int lives = look.result == CURLE_OK;
            request_end(line, &look);
            if (!lives && !request.done) break;
            doubt_at = clock_s() + (wait_s > 0 ? WATCH_S : patience_s);
        }
    }
    answer->took_s = clock_s() - answer->sent_at;
    answer->silent = begun && !request.done;
    answer->arrived = reached_s(&request, CURLINFO_PRETRANSFER_TIME) > 0;
    snprintf(answer->fault, sizeof answer->fault, "%s", fault_of(&request));
    if (request.done && request.result == CURLE_OK) {
        curl_easy_getinfo(request.easy, CURLINFO_RESPONSE_CODE, &answer->status);
        answer->text = request.answer.data;
        request.answer.data = NULL;
        answer->body = json(answer->text);
    } else {
        answer->broken = request.done && answer->arrived;
    }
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
    size_t size = strlen(reasons);
    snprintf(reasons + size, REASONS_SIZE - size, "%s%s", size ? "; " : "", reason);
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
    for (int i = 0; i < count; i++) request_begin(line, &looks[i], servers[i], "/healthz", NULL);
    do {
        line_turn(line, until - clock_s());
        left = 0;
        for (int i = 0; i < count && !found; i++) {
            if (looks[i].done && looks[i].result == CURLE_OK) found = servers[i];
            left += !looks[i].done;
        }
    } while (left && !found && clock_s() < until && !given_up(line));
    for (int i = 0; i < count; i++) {
        char reason[URL_SIZE + CURL_ERROR_SIZE];
        if (found && (!looks[i].done || looks[i].result == CURLE_OK)) {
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
