/* ---- Heartbeats. licraft/client/heartbeat_timing.py explains these times. ---- */

/* How long to wait for the server that has the seats, or for another one, which may have to ask it.
 */
static double patience(struct client *client, struct seat **batch, int count, int at_home) {
    double ttl = MAX_TTL_S, left = MAX_TTL_S, now = clock_s();
    lock();
    for (int i = 0; i < count; i++) {
        ttl = least(ttl, batch[i]->ttl);
        left = least(left, batch[i]->sent_at + batch[i]->ttl - now);
    }
    double home_s = most(within(0.25, ttl / 12, 1), least(3 * client->slowest_s, left * 3 / 4));
    unlock();
    if (at_home) return home_s;
    return least(most(2 * home_s, ttl / 4), most(ttl / 8 + 0.5, left * 3 / 4));
}

/* Try again soon: nobody has renewed it this time. */
static void postpone(struct client *client, struct seat *seat) {
    double delay = 0.75;
    for (int i = 0; i < seat->failures && delay < 6; i++) delay *= 1.5;
    seat->failures++;
    seat->waits = 0;
    delay = least(delay, least(seat->ttl / 10, 6));
    seat->due_at = clock_s() + delay * (0.67 + 0.66 * chance(client));
}

static void prolong(struct client *client, struct seat *seat, struct server *server,
                    const char *result, double sent_at) {
    double ttl = number_of(member(result, "ttl"), seat->ttl);
    char token[TOKEN_SIZE];
    int moved = string_of(member(result, "token"), token, sizeof token) && *token;
    if (!holds(seat) && seat->state != LAPSED) {
        /* The answer came too late. Nobody uses the seat: free it. */
        leave_errand(client, server, NULL, checkin_of(moved ? token : seat->token), seat->ttl);
        return;
    }
    if (moved) {
        strcpy(seat->token, token);
        string_of(member(result, "id"), seat->id, sizeof seat->id);
    }
    if ((moved || server != seat->home) &&
        !string_of(member(result, "server"), seat->server, NAME_SIZE))
        strcpy(seat->server, server->name);
    if (ttl > 0 && ttl <= MAX_TTL_S) {
        seat->heartbeat *= ttl / seat->ttl;
        seat->ttl = ttl;
    }
    seat->home = server;
    seat->sent_at = sent_at;
    /* After a failure many clients ask at the same time: spread their next heartbeats. */
    double early = moved || seat->failures ? 0.5 : 0.1;
    seat->due_at = sent_at + seat->heartbeat * (1 - early * chance(client));
    seat->failures = seat->pending = seat->waits = 0;
}

/* Keep a colleague's ask, or a time limit's warning. Several heartbeats bring the same one. */
static void hear_ask(struct seat *seat, const char *ask) {
    char id[ID_SIZE], by[4 * 64 + 1], words[4 * 200 + 1];
    licraft_error line;
    if (!string_of(member(ask, "id"), id, sizeof id) || !strcmp(id, seat->ask_id)) return;
    string_of(member(ask, "by"), by, sizeof by);
    string_of(member(ask, "note"), words, sizeof words);
    if (says(member(ask, "cause"), "time_limit"))
        fail(&line, 0, "time limit for the seat of %s: %s", seat->feature, words);
    else
        fail(&line, 0, "%s asks for the seat of %s%s%s", *by ? by : "somebody", seat->feature,
             *words ? ": " : "", words);
    char *text = copy_of(line.text);
    if (!text) return; /* The next heartbeat brings it again. */
    free(seat->ask);
    seat->ask = text, seat->ask_untold = 1;
    strcpy(seat->ask_id, id);
    tell(&seat->client->changed);
}

/* Whether a server says that it cannot read a token: it is of another pool. */
static int is_foreign(const char *result) {
    return says(member(result, "code"), "not_authorized") && says(member(result, "id"), "");
}

static int helps(const char *result) {
    const char *status = member(result, "status");
    return says(status, "renewed") || says(status, "adopted") || says(status, "converted");
}

/* Take one result for a seat. One that is to be confirmed goes on waiting. */
static void take_result(struct client *client, struct seat *seat, struct server *server,
                        const char *result, double sent_at) {
    const char *status = member(result, "status");
    char text[NAME_SIZE];
    int same =
        !string_of(member(result, "id"), text, sizeof text) || !*text || !strcmp(text, seat->id);
    if (!same && !says(status, "converted")) {
        postpone(client, seat); /* it is about another seat */
    } else if (helps(result)) {
        prolong(client, seat, server, result, sent_at);
        hear_ask(seat, member(result, "ask"));
    } else if (says(status, "confirm") && seat->confirm < 0 && holds(seat)) {
        /* Only a seat that is valid now: this proves that nobody else can have it. */
        seat->confirm = number_of(member(result, "down_index"), -1);
        if (seat->confirm < 0) postpone(client, seat);
    } else if (says(status, "lost") && holds(seat)) {
        string_of(member(result, "code"), text, sizeof text);
        lose(seat,
             !strcmp(text, "removed")           ? "an administrator has ended it"
             : !strcmp(text, "idle")            ? "the program has not used it for too long"
             : !strcmp(text, "time_limit")      ? "it has reached the time limit of the policy"
             : !strcmp(text, "released")        ? "its user has released it from elsewhere"
             : !strcmp(text, "not_licensed")    ? "its license has expired"
             : !strcmp(text, "unknown_feature") ? "the pool has no license for it any more"
             : !strcmp(text, "no_seats") ? "its server failed, and the others have no seats left"
             : *text && strcmp(text, "not_authorized") ? text
                                                       : "its server does not know it any more");
    } else if (says(status, "pending")) {
        double after_s = number_of(member(result, "retry_after"), 0.75);
        string_of(member(result, "server"), text, sizeof text);
        for (struct server *other = client->servers; other; other = other->next)
            if (*text && !strcmp(other->name, text) && other->pool == server->pool)
                seat->home = other;
        postpone(client, seat);
        seat->failures = seat->pending = 1;
        seat->due_at =
            clock_s() + within(0.25, after_s * (0.5 + 0.5 * chance(client)), seat->ttl / 4);
    } else {
        postpone(client, seat);
    }
}

/* Whether the pool has signed what an answer renews. */
static int beat_proved(struct seat **batch, int count, const char *answer, const char *nonce) {
    struct text parts[2] = {{0}, {0}};
    const char *proof = member(answer, "proof"), *result = first(member(answer, "results"));
    const char *pool_key = NULL, *feature = "";
    char id[ID_SIZE], status[NAME_SIZE];
    unsigned char key[32];
    int good = 1;
    for (int i = 0; i < count; i++) {
        if (!batch[i]->asked) continue;
        if (helps(result)) {
            string_of(member(result, "id"), id, sizeof id);
            string_of(member(result, "status"), status, sizeof status);
            feature = batch[i]->feature;
            add_proved(parts, batch[i]->id, status, id, feature, batch[i]->count,
                       number_of(member(result, "ttl"), 0));
            good &= !pool_key || !strcmp(pool_key, batch[i]->pool_key);
            pool_key = batch[i]->pool_key;
            good &= base64(pool_key, strlen(pool_key), key, sizeof key) == 32 &&
                    site_vouched(proof, feature, key);
        }
        result = next(result);
    }
    good = !pool_key || (good && pool_signed(proof, pool_key, nonce, feature, parts));
    free(parts[0].data);
    free(parts[1].data);
    return good;
}

static int make_nonce(char *into) {
    unsigned char bytes[16];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, into);
    return 1;
}

/* Make a request for a proof by one of the vendor's keys. */
static int make_asks(const struct client *client, char *into) {
    char random[NONCE_SIZE];
    if (!make_nonce(random)) return 0;
    snprintf(into, ASKS_SIZE, "2.%s.%s", random, client->fingerprints);
    return 1;
}

/* Write a heartbeat for the seats of a batch that wait for one; returns how many these are. */
static int write_beat(struct client *client, const struct server *server, struct seat **batch,
                      int count, const char *nonce, struct text *body) {
    struct text confirm = {0}, idle = {0};
    int asked = 0, idles = 0;
    lock();
    put(body, "{'tokens':[");
    for (int i = 0; i < count; i++) {
        struct seat *seat = batch[i];
        seat->asked = seat->waits && holds(seat);
        if (!seat->asked) continue;
        double since = seat->claim && seat->idle_after > 0 ? seat->claim->idle_since : 0;
        idles |= since > 0;
        put(&idle, asked ? ",%" : "%", since > 0 ? clock_s() - since : 0.0);
        put(body, asked++ ? ",?" : "?", seat->token);
        if (seat->confirm < 0) continue;
        put(&confirm, confirm.size ? ",?:#" : "?:#", seat->id, seat->confirm);
    }
    put(body, "],'confirm':{");
    add(body, confirm.data ? confirm.data : "");
    put(body, "},'servers_version':#,'client':?", server->version, client->id);
    if (*nonce) put(body, ",'nonce':?", nonce);
    if (idles && idle.data) put(body, ",'idle':["), add(body, idle.data), add(body, "]");
    add(body, "}");
    unlock();
    free(idle.data);
    free(confirm.data);
    return body->failed ? 0 : asked;
}

enum said { NOBODY, NO, YES };

/* Ask one server to renew the seats of a batch that wait for it: is it there, and does it help? */
static enum said beat(struct line *line, struct server *server, struct seat **batch, int count,
                      double patience_s) {
    struct client *client = line->client;
    char nonce[ASKS_SIZE] = "";
    struct text body = {0};
    struct answer answer;
    int results = 0, asked = 0, good = 0, there = 1, at_home = server == batch[0]->home;
    if (!client->proves || make_asks(client, nonce))
        asked = write_beat(client, server, batch, count, nonce, &body);
    if (asked) {
        ask(line, server, "/v1/heartbeats", body.data, patience_s, -1, &answer);
        there = answer.status || answer.took_s >= patience_s;
        good = understand(client, server, &answer, "results", NULL) == DONE;
        for (const char *result = good ? first(member(answer.body, "results")) : NULL; result;
             result = next(result), results++)
            good &= at_home || !is_foreign(result);
        lock();
        good = good && results == asked &&
               (!client->proves || beat_proved(batch, count, answer.body, nonce));
        const char *result = good ? first(member(answer.body, "results")) : NULL;
        for (int i = 0; i < count && result; i++) {
            if (!batch[i]->asked) continue;
            take_result(client, batch[i], server, result, answer.sent_at);
            result = next(result);
        }
        if (!good) server->failed_at = clock_s();
        if (there && (at_home || !answer.status)) {
            /* After silence the next wait is twice as long. */
            double took = answer.status ? answer.took_s : patience_s * 2 / 3;
            client->slowest_s = most(took, client->slowest_s / 2);
        }
        unlock();
        free(answer.text);
    }
    free(body.data);
    return good ? YES : there ? NO : NOBODY;
}

static int waiting(struct seat **batch, int count, int to_confirm) {
    int found = 0;
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits && !holds(batch[i])) batch[i]->waits = 0;
        found += batch[i]->waits && (!to_confirm || batch[i]->confirm >= 0);
    }
    unlock();
    return found;
}

/* Renew seats that one server has, there or at the next one that helps. */
static void renew(struct line *line, struct seat **batch, int count) {
    struct client *client = line->client;
    struct server *home = batch[0]->home, *server;
    int failures = batch[0]->failures, pending = batch[0]->pending,
        left = failures ? 1 + pending : 3;
    struct walk walk = {home, !failures || pending, batch[0]->ttl, 0, {0}};
    double ends_at = batch[0]->sent_at + batch[0]->ttl;
    while (left > 0 && waiting(batch, count, 0)) {
        /* A server that is being emptied would soon send the seats on. */
        walk.spare_drained = ends_at - clock_s() > 0.4 * batch[0]->ttl;
        if (!(server = next_server(client, &walk))) break;
        double patience_s = patience(client, batch, count, server == home);
        enum said said = beat(line, server, batch, count, patience_s);
        if (said == YES && waiting(batch, count, 1))
            said = beat(line, server, batch, count, patience_s);
        left -= said != NOBODY;
        lock();
        for (int i = 0; i < count; i++) {
            if (said == YES && batch[i]->waits) postpone(client, batch[i]);
            batch[i]->confirm = -1;
        }
        unlock();
    }
    lock();
    for (int i = 0; i < count; i++) {
        if (batch[i]->waits) postpone(client, batch[i]);
        batch[i]->busy = 0;
        release(batch[i]);
    }
    unlock();
}

/* Take up to BATCH_SEATS seats of one server that are due, and those that soon will be. */
static int due_seats(struct client *client, struct seat **batch) {
    int count = 0;
    size_t size = 0;
    double now = clock_s();
    lock();
    for (struct seat *seat = client->seats; seat && !count; seat = seat->next)
        if (!seat->busy && seat->due_at <= now && holds(seat)) batch[count++] = seat;
    for (struct seat *seat = count ? client->seats : NULL;
         seat && count < BATCH_SEATS && size < BATCH_BYTES; seat = seat->next) {
        double early = seat->failures ? 0 : seat->heartbeat / 2;
        if (seat == batch[0] || seat->busy || seat->home != batch[0]->home ||
            seat->due_at > now + early || !seat->failures != !batch[0]->failures || !holds(seat))
            continue;
        size += strlen(seat->token);
        batch[count++] = seat;
    }
    for (int i = 0; i < count; i++) {
        batch[i]->busy = batch[i]->waits = 1;
        batch[i]->confirm = -1;
    }
    unlock();
    return count;
}
