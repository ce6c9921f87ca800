/* ---- Checkouts ---- */

struct want {
    const char *feature;
    long count;
};

struct wish {
    uintptr_t claim;
    struct want wants[MAX_FEATURES];
    int features;
    const char *version, *booking;
    const char *instead_of; /* the token of a seat whose time has run out, or NULL */
    double wait_s, began;
    char id[NONCE_SIZE], nonce[ASKS_SIZE];
    int older;                 /* a server of version 0.1 was met, which knows fewer members */
    int over;                  /* nobody waits any more */
    char unheard[MAX_SERVERS]; /* servers that may have granted seats without our knowing */
    double place_at;           /* when to ask for its place in the queue; 0: never */
    struct request place;
    licraft_error why;
    char reasons[REASONS_SIZE]; /* of all servers that could not help */
    int unproved, silent, there;
};

static const char *path_of(const struct wish *wish) {
    return wish->features > 1 ? SEVERAL_PATH : ONE_PATH;
}

/* The request as one server gets it: each knows it by another id, since each may grant seats. */
static char *checkout_of(struct client *client, struct wish *wish, struct server *server,
                         double wait_s) {
    struct text body = {0};
    char id[NONCE_SIZE + 12];
    double waited = clock_s() - wish->began;
    snprintf(id, sizeof id, "%s.%d", wish->id, server->number);
    if (wish->features > 1) {
        for (int i = 0; i < wish->features; i++)
            put(&body, i ? ",?:#" : "{'features':{?:#", wish->wants[i].feature,
                (double)wish->wants[i].count);
        add(&body, "}");
    } else {
        put(&body, "{'feature':?,'count':#", wish->wants->feature, (double)wish->wants->count);
    }
    put(&body, ",'id':?,'wait':%", id, wait_s);
    if (wish->version) put(&body, ",'version':?", wish->version);
    if (client->proves) put(&body, ",'nonce':?", wish->nonce);
    if (waited > 1 && !wish->older && !wish->over) put(&body, ",'waited':%", waited);
    if (wish->booking && !wish->older) put(&body, ",'booking':?", wish->booking);
    if (wish->instead_of && !wish->older) put(&body, ",'instead_of':?", wish->instead_of);
    put(&body, ",'client':");
    add(&body, client->about);
    for (int i = PROJECT; i <= DISPLAY && !wish->older; i++)
        if (client->given[i] && *client->given[i])
            put(&body, ",?:^", setting_names[i], client->given[i]);
    add(&body, "}}");
    return body.data;
}

/* Read a granted seat: is it what was asked for, and proved? Returns a code, and says why. */
static int read_seat(struct wish *wish, const struct want *want, const char *granted,
                     struct seat *seat) {
    const char *body = granted, *proof, *url = seat->home->url;
    struct text parts[2] = {{0}, {0}};
    char asked[NONCE_SIZE + 12];
    /* Those of several features are in the order of their names. */
    for (; body; body = next(body))
        if (string_of(member(body, "feature"), seat->feature, sizeof seat->feature) &&
            !strcmp(seat->feature, want->feature))
            break;
    proof = member(body, "proof");
    seat->count = want->count, seat->confirm = -1;
    seat->ttl = number_of(member(body, "ttl"), 0);
    seat->heartbeat = number_of(member(body, "heartbeat"), 0);
    if (!string_of(member(body, "token"), seat->token, sizeof seat->token) || !*seat->token ||
        !string_of(member(body, "id"), seat->id, sizeof seat->id) ||
        !(seat->ttl > 0 && seat->ttl < MAX_TTL_S) ||
        number_of(member(body, "count"), 0) != (double)want->count)
        return fail(&wish->why, LICRAFT_UNAVAILABLE,
                    "%s: granted something else than was asked for", url);
    seat->heartbeat = within(seat->ttl / 20, seat->heartbeat, seat->ttl / 2);
    seat->idle_after = within(0, number_of(member(body, "idle_after"), 0), 1e9);
    string_of(member(body, "server"), seat->server, sizeof seat->server);
    read_license(seat, body);
    if (!seat->client->proves) return LICRAFT_OK;
    snprintf(asked, sizeof asked, "%s.%d", wish->id, seat->home->number);
    add_proved(parts, asked, "granted", seat->id, seat->feature, seat->count, seat->ttl);
    int good = string_of(member(proof, "pool_key"), seat->pool_key, sizeof seat->pool_key)
                   ? vendor_licensed(seat, proof)
                   : 0;
    int form = good ? pool_signed(proof, seat->pool_key, wish->nonce, seat->feature, parts) : 0;
    /* Version 0.1 did not sign for which request its answer is: there the ids are the same. */
    good = form == 2 || (form == 1 && (good == 2 || !strncmp(seat->id, asked, strlen(asked))));
    free(parts[0].data);
    free(parts[1].data);
    return good ? LICRAFT_OK
                : fail(&wish->why, LICRAFT_NOT_PROVED,
                       "%s: did not prove that the vendor has licensed its pool", url);
}

/* Take what a server has granted, or give it back. */
static enum meaning take(struct line *line, struct wish *wish, struct server *server,
                         const struct answer *answer) {
    struct client *client = line->client;
    const char *granted = first_granted(path_of(wish), answer->body);
    struct seat *batch[MAX_FEATURES], *seats = NULL, **last = &seats;
    int code = LICRAFT_OK, count = 0, late = 0;
    for (; count < wish->features && !code; count++, last = &(*last)->sibling) {
        struct seat *seat = batch[count] = *last = calloc(1, sizeof *seat);
        if (!seat) {
            code = fail(&wish->why, LICRAFT_FAILED, "no memory for a seat");
            break;
        }
        seat->client = client, seat->home = server, seat->sent_at = answer->sent_at;
        code = read_seat(wish, &wish->wants[count], granted, seat);
        if (!code && !seat->options)
            code = fail(&wish->why, LICRAFT_FAILED, "no memory for a seat");
        late |= clock_s() - seat->sent_at > seat->heartbeat;
    }
    if (!code && late) {
        /* The wait has used up much of their time: renew them before the program gets them. */
        for (int i = 0; i < count; i++) batch[i]->sent_at = clock_s(), batch[i]->waits = 1;
        beat(line, server, batch, count, ANSWER_S);
        for (int i = 0; i < count; i++)
            if (batch[i]->waits || batch[i]->failures || batch[i]->state != HELD)
                code = fail(&wish->why, LICRAFT_UNAVAILABLE,
                            "%s: granted seats after a wait, and did not renew them", server->url);
    }
    lock();
    struct claim *claim = live_claim(wish->claim);
    if (!code && !claim) code = fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (code) {
        disown(client, server, granted);
        free_seats(seats);
    } else {
        add_seats(claim, seats);
        client->preferred = server;
    }
    unlock();
    return code == LICRAFT_FAILED ? FINAL : code ? ELSEWHERE : DONE;
}

/* Legacy: whether this is the fixed text with which version 0.1 refuses a newer member. */
static int is_older(const licraft_error *why) {
    return why->code == LICRAFT_INVALID &&
           (strstr(why->text, "`waited`") || strstr(why->text, "`booking`") ||
            strstr(why->text, "`instead_of`") || strstr(why->text, "`project`") ||
            strstr(why->text, "`display`"));
}

/* Ask one server for the seats, and wait in its queue as long as the program would. */
static enum meaning ask_for_seats(struct line *line, struct wish *wish, struct server *server,
                                  double patience_s) {
    for (;;) {
        double slice_s = within(0, wish->began + wish->wait_s - clock_s(), SLICE_S);
        char *body = checkout_of(line->client, wish, server, slice_s);
        struct answer answer;
        if (!body) return fail(&wish->why, LICRAFT_FAILED, "no memory for a request"), FINAL;
        ask(line, server, path_of(wish), body, patience_s, slice_s, &answer);
        if (answer.broken) {
            /* It may have granted the seats. By the id it knows that this is the same request. */
            double sent_at = answer.sent_at;
            ask(line, server, path_of(wish), body, patience_s, slice_s, &answer);
            answer.sent_at = sent_at, answer.arrived = 1;
        }
        free(body);
        enum meaning meaning =
            understand(line->client, server, &answer, mark_of(path_of(wish)), &wish->why);
        wish->unheard[server->number] = meaning == ELSEWHERE && answer.arrived;
        wish->there = answer.status || answer.silent;
        wish->silent |= answer.silent;
        if (meaning == DONE) meaning = take(line, wish, server, &answer);
        free(answer.text);
        if (meaning != FINAL) return meaning;
        if (!wish->older && is_older(&wish->why)) {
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

/* Note the place of a claim, by the client's requests in a queue. Its older ones stand before it.
 */
static void note_place(struct claim *claim, const struct wish *wish, const char *waiting) {
    char feature[FEATURE_SIZE];
    int before = 0;
    for (struct claim *older = claim->next; older; older = older->next)
        before += !older->seats && !older->why.code && !strcmp(older->feature, claim->feature);
    for (const char *one = first(waiting); one; one = next(one)) {
        int ours = 0, place = (int)within(0, number_of(member(one, "place"), 0), 1e9);
        string_of(member(one, "feature"), feature, sizeof feature);
        for (int i = 0; i < wish->features; i++) ours |= !strcmp(feature, wish->wants[i].feature);
        if (!ours || before-- > 0) continue;
        if (place && place != claim->place) claim->place = place, note(claim, LICRAFT_QUEUED);
        return;
    }
}

#define URL_SAFE "0123456789abcdef" /* enough for a random id; anything else may be encoded */

/* Ask for the place in the queue now and then, beside the request that waits there. */
static void watch_queue(struct line *line, struct server *server) {
    struct wish *wish = line->with;
    const char *id = id_of(line->client);
    char path[1600] = "/v1/queue?id="; /* for 128 characters of UTF-8, percent-encoded */
    if (wish->place.done) {
        lock();
        struct claim *claim = live_claim(wish->claim);
        if (claim) note_place(claim, wish, member(json(wish->place.answer.data), "waiting"));
        unlock();
        request_end(line, &wish->place);
    }
    if (clock_s() < wish->place_at) return;
    wish->place_at = clock_s() + PLACE_S;
    for (size_t at = strlen(path); *id && at + 4 < sizeof path; id++)
        at += (size_t)snprintf(path + at, 4, strchr(URL_SAFE, *id) ? "%c" : "%%%02X",
                               (unsigned char)*id);
    request_end(line, &wish->place);
    request_begin(line, &wish->place, server, path, NULL, 0);
}

/* Wait for some seconds, or until a claim is over. */
static void rest(struct client *client, uintptr_t claim, double seconds) {
    double until = clock_s() + seconds;
    lock();
    while (live_claim(claim) && clock_s() < until)
        await(&client->changed, within(0, until - clock_s(), LOOK_S));
    unlock();
}

/* Get seats from the pool, for the claim of a wish. Returns a code; `why` of the wish has the text.
 */
static int obtain(struct line *line, struct wish *wish) {
    struct client *client = line->client;
    double pause = 0.5, patience_s = HANG_S;
    enum meaning meaning = ELSEWHERE;
    line->claim = wish->claim;
    if (wish->place_at > 0) line->meanwhile = watch_queue, line->with = wish;
    /* Both stay the same when a request is repeated: a server proves it for its first nonce only.
     */
    if (!make_nonce(wish->id) || (client->proves && !make_asks(client, wish->nonce)))
        return fail(&wish->why, LICRAFT_FAILED, "this machine gives no random numbers");
    for (int round = 0; meaning == ELSEWHERE; round++) {
        meaning = ask_around(line, wish, patience_s, round < 2);
        /* Ask more patiently: far servers, and busy ones, need longer. */
        double left_s = wish->began + wish->wait_s - clock_s();
        patience_s = within(4 * HANG_S, least(2 * patience_s, left_s / 2), WATCH_S);
        if (meaning != ELSEWHERE || (!round && wish->silent)) continue;
        if (given_up(line) || wish->unproved || pause > left_s) break;
        lock();
        double rest_s = pause * (0.75 + 0.5 * chance(client));
        unlock();
        rest(client, wish->claim, rest_s);
        pause = within(0, pause * 1.5, 3.5);
    }
    wish->over = 1;
    request_end(line, &wish->place);
    lock();
    for (struct server *server = client->servers; server; server = server->next)
        if (wish->unheard[server->number])
            leave_errand(client, server, path_of(wish), checkout_of(client, wish, server, 0), 60);
    unlock();
    if (meaning != ELSEWHERE) return meaning == DONE ? LICRAFT_OK : wish->why.code;
    if (given_up(line)) return fail(&wish->why, LICRAFT_UNAVAILABLE, "the client is being closed");
    if (wish->unproved)
        return fail(&wish->why, LICRAFT_NOT_PROVED, "no seat that a license is proved for: %s",
                    wish->reasons);
    return fail(&wish->why, LICRAFT_UNAVAILABLE, "no license server could answer (%s)",
                wish->reasons);
}

/* The same on a line of its own. */
static int check_out(struct client *client, struct wish *wish) {
    struct line line;
    if (client->unreachable.code) return (wish->why = client->unreachable).code;
    int code = line_open(&line, client)
                   ? obtain(&line, wish)
                   : fail(&wish->why, LICRAFT_FAILED, "no memory for connections");
    line_close(&line);
    return code;
}
