/* ---- Checkouts ---- */

struct wish {
    const char *feature, *version;
    long count;
    double wait_s, began;
    char id[NONCE_SIZE], nonce[ASKS_SIZE];
    int older;                 /* a server of version 0.1 was met, which knows no `waited` */
    char unheard[MAX_SERVERS]; /* servers that may have granted seats without our knowing */
    licraft_seat *seat;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* of all servers that could not help */
    int unproved, silent, there;
};

/* The request as one server gets it: each knows it by another id, since each may grant seats. */
static char *checkout_of(struct client *client, struct wish *wish, struct server *server,
                         double wait_s) {
    struct text body = {0};
    char id[NONCE_SIZE + 12];
    double waited = clock_s() - wish->began;
    snprintf(id, sizeof id, "%s.%d", wish->id, server->number);
    put(&body, "{'feature':?,'id':?,'count':#,'wait':%", wish->feature, id, (double)wish->count,
        wait_s);
    if (wish->version) put(&body, ",'version':?", wish->version);
    if (client->proves) put(&body, ",'nonce':?", wish->nonce);
    if (waited > 1 && !wish->older) put(&body, ",'waited':%", waited);
    put(&body, ",'client':");
    add(&body, client->about);
    add(&body, "}");
    return body.data;
}

/* Read a granted seat: is it what was asked for, and proved? Returns a code, and says why. */
static int read_seat(struct client *client, struct wish *wish, struct server *server,
                     const struct answer *answer, struct seat *seat) {
    const char *body = answer->body, *proof = member(body, "proof");
    struct text parts[2] = {{0}, {0}};
    char asked[NONCE_SIZE + 12];
    seat->client = client, seat->home = server, seat->confirm = -1;
    seat->count = wish->count, seat->sent_at = answer->sent_at;
    seat->ttl = number_of(member(body, "ttl"), 0);
    seat->heartbeat = number_of(member(body, "heartbeat"), 0);
    if (!string_of(member(body, "token"), seat->token, sizeof seat->token) || !*seat->token ||
        !string_of(member(body, "id"), seat->id, sizeof seat->id) ||
        !string_of(member(body, "feature"), seat->feature, sizeof seat->feature) ||
        strcmp(seat->feature, wish->feature) || !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        number_of(member(body, "count"), 0) != (double)wish->count)
        return fail(&wish->why, LICRAFT_UNAVAILABLE,
                    "%s: granted something else than was asked for", server->url);
    seat->heartbeat = within(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    if (!client->proves) return LICRAFT_OK;
    snprintf(asked, sizeof asked, "%s.%d", wish->id, server->number);
    add_proved(parts, asked, "granted", seat->id, seat->feature, seat->count, seat->ttl);
    int good = string_of(member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key)
                   ? vendor_licensed(client, proof, seat->feature, seat->pool_key)
                   : 0;
    int form = good ? pool_signed(proof, seat->pool_key, wish->nonce, seat->feature, parts) : 0;
    /* Version 0.1 did not sign for which request its answer is: there the ids are the same. */
    good = form == 2 || (form == 1 && (good == 2 || !strncmp(seat->id, asked, strlen(asked))));
    free(parts[0].data);
    free(parts[1].data);
    return good ? LICRAFT_OK
                : fail(&wish->why, LICRAFT_NOT_PROVED,
                       "%s: did not prove that the vendor has licensed its pool", server->url);
}

/* Take what a server has granted, or give it back. */
static enum meaning take(struct line *line, struct wish *wish, struct server *server,
                         const struct answer *answer) {
    struct client *client = line->client;
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) return fail(&wish->why, LICRAFT_FAILED, "no memory for a seat"), FINAL;
    int code = read_seat(client, wish, server, answer, seat);
    if (!code && clock_s() - seat->sent_at > seat->heartbeat) {
        /* The wait has used up much of its time: renew it before the program gets it. */
        seat->sent_at = clock_s(), seat->waits = 1;
        beat(line, server, &seat, 1, ANSWER_S);
        if (seat->waits || seat->failures || seat->state != HELD)
            code = fail(&wish->why, LICRAFT_UNAVAILABLE,
                        "%s: granted seats after a wait, and did not renew them", server->url);
    }
    lock();
    if (!code && client->closing)
        code = fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        if (*seat->token) leave_errand(client, server, 0, checkin_of(seat->token), 60);
        free(seat);
    } else {
        seat->due_at = seat->sent_at + seat->heartbeat * (1 - 0.5 * chance(client));
        seat->handle = new_handle();
        wish->seat = (licraft_seat *)seat->handle;
        struct seat **name = place_of(seat->handle);
        seat->next_named = *name, *name = seat;
        seat->next = client->seats, client->seats = seat;
        client->preferred = server;
    }
    unlock();
    return code ? ELSEWHERE : DONE;
}

/* Ask one server for the seats, and wait in its queue as long as the program would. */
static enum meaning ask_for_seats(struct line *line, struct wish *wish, struct server *server,
                                  double patience_s) {
    for (;;) {
        double slice_s = within(0, wish->began + wish->wait_s - clock_s(), SLICE_S);
        char *body = checkout_of(line->client, wish, server, slice_s);
        struct answer answer;
        if (!body) return fail(&wish->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
        ask(line, server, "/v1/authorizations", body, patience_s, slice_s, &answer);
        if (answer.broken) {
            /* It may have granted the seats. By the id it knows that this is the same request. */
            double sent_at = answer.sent_at;
            ask(line, server, "/v1/authorizations", body, patience_s, slice_s, &answer);
            answer.sent_at = sent_at, answer.arrived = 1;
        }
        free(body);
        enum meaning meaning = understand(line->client, server, &answer, "token", &wish->why);
        wish->unheard[server->number] = meaning == ELSEWHERE && answer.arrived;
        wish->there = answer.status || answer.silent;
        wish->silent |= answer.silent;
        if (meaning == DONE) meaning = take(line, wish, server, &answer);
        free(answer.text);
        if (meaning != FINAL) return meaning;
        if (wish->why.code == LICRAFT_INVALID && !wish->older &&
            strstr(wish->why.text, "`waited`")) {
            wish->older = 1;
        } else if ((wish->why.code != LICRAFT_NO_SEATS && wish->why.code != LICRAFT_DENIED) ||
                   slice_s <= 0 || clock_s() < answer.sent_at + 0.9 * slice_s ||
                   clock_s() >= wish->began + wish->wait_s) {
            return FINAL;
        }
    }
}

/* Ask servers until one decides: each of them, or only one that is there. After a silent one the
   others have to show that they are awake. */
static enum meaning ask_around(struct line *line, struct wish *wish, double patience_s, int each) {
    struct walk walk = {NULL, 0, SUSPECT_S + wish->wait_s, 0, {0}};
    struct server *server;
    int silent = wish->silent;
    wish->unproved = wish->silent = 0;
    *wish->reasons = 0;
    while (!given_up(line) && (server = silent ? next_awake(line, &walk, patience_s, wish->reasons)
                                               : next_server(line->client, &walk))) {
        enum meaning meaning = ask_for_seats(line, wish, server, patience_s);
        if (meaning != ELSEWHERE) return meaning;
        silent |= wish->silent;
        wish->unproved += wish->why.code == LICRAFT_NOT_PROVED;
        add_reason(wish->reasons, wish->why.text);
        if (!each && wish->there) break;
    }
    wish->silent |= silent;
    return ELSEWHERE;
}

/* Hand seats to the program, unless it has begun to close the client, which gives them back. */
static licraft_seat *hand_out(struct client *client, licraft_seat *seat, licraft_error *error) {
    lock();
    if (seat && client->closing) {
        fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
        seat = NULL;
    }
    leave(client);
    return seat;
}

licraft_seat *licraft_checkout(licraft_client *handle, const char *feature, long count,
                               double wait_s, const char *version, licraft_error *error) {
    struct wish wish = {0};
    struct line line;
    double pause = 0.5, patience_s = HANG_S;
    fail(error, LICRAFT_OK, "%s", "");
    if (!feature || !*feature) return fail(error, LICRAFT_INVALID, "no feature is named"), NULL;
    if (count < 1 || count > 1000000)
        return fail(error, LICRAFT_INVALID, "count: expected 1 to 1000000, found %ld", count), NULL;
    if (!(wait_s >= 0 && wait_s < 1e9))
        return fail(error, LICRAFT_INVALID, "wait_s: expected seconds"), NULL;
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_INVALID, "this process has no such client"), NULL;
    wish.feature = feature, wish.version = version, wish.count = count, wish.wait_s = wait_s;
    wish.began = clock_s();
    int ready = line_open(&line, client);
    enum meaning meaning = ready ? ELSEWHERE : FINAL;
    if (!ready) fail(&wish.why, LICRAFT_FAILED, "no memory for connections");
    /* Both stay the same when a request is repeated: a server proves it for its first nonce only.
     */
    if (!make_nonce(wish.id) || (client->proves && !make_asks(client, wish.nonce)))
        meaning = FINAL, fail(&wish.why, LICRAFT_FAILED, "this machine gives no random numbers");
    for (int round = 0; meaning == ELSEWHERE; round++) {
        meaning = ask_around(&line, &wish, patience_s, round < 2);
        /* Ask more patiently: far servers, and busy ones, need longer. */
        double left_s = wish.began + wait_s - clock_s();
        patience_s = most(4 * HANG_S, least(2 * patience_s, left_s / 2));
        if (meaning != ELSEWHERE || (!round && wish.silent)) continue;
        if (given_up(&line) || wish.unproved || pause > left_s) break;
        lock();
        await(&client->changed, pause * (0.75 + 0.5 * chance(client)));
        unlock();
        pause = within(0, pause * 1.5, 3.5);
    }
    wish.older = 1; /* nobody waits any more */
    lock();
    for (struct server *server = client->servers; server; server = server->next)
        if (wish.unheard[server->number])
            leave_errand(client, server, 1, checkout_of(client, &wish, server, 0), 60);
    unlock();
    if (meaning == FINAL) fail(error, wish.why.code, "%s", wish.why.text);
    else if (meaning == ELSEWHERE && given_up(&line))
        fail(error, LICRAFT_UNAVAILABLE, "the client is being closed");
    else if (meaning == ELSEWHERE && wish.unproved)
        fail(error, LICRAFT_NOT_PROVED, "no seat that a license is proved for: %s", wish.reasons);
    else if (meaning == ELSEWHERE)
        fail(error, LICRAFT_UNAVAILABLE, "no license server could answer (%s)", wish.reasons);
    line_close(&line);
    return hand_out(client, wish.seat, error);
}
