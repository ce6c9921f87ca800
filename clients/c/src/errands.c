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

/* Do an errand; returns whether it is done with. */
static int run_errand(struct line *line, struct errand *errand, double patience_s) {
    struct client *client = line->client;
    struct answer answer;
    char token[TOKEN_SIZE];
    if (!errand->again)
        return check_in(line, errand->server, errand->body, patience_s) != LICRAFT_UNAVAILABLE;
    ask(line, errand->server, "/v1/authorizations", errand->body, patience_s, -1, &answer);
    enum meaning meaning = understand(client, errand->server, &answer, "token", NULL);
    if (meaning == DONE && string_of(member(answer.body, "token"), token, sizeof token)) {
        lock();
        leave_errand(client, errand->server, 0, checkin_of(token),
                     number_of(member(answer.body, "ttl"), 60));
        unlock();
    }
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

/* Renew the seats that are due, and do errands; returns in how many seconds the next are. */
static double work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct line line;
    int count;
    if (idle_for(client, 1) > 0) return idle_for(client, 1);
    if (line_open(&line, client)) {
        while (!given_up(&line) && (count = due_seats(client, batch))) renew(&line, batch, count);
        run_errands(&line);
    }
    line_close(&line);
    return idle_for(client, 1);
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = enter(handle);
    if (!client) return LOOK_S;
    double pause = work(client);
    lock();
    if (client->by_hand) tell_losses(client);
    leave(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void keep(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = work(client);
        lock();
        if (!client->closing) await(&client->changed, within(0.005, pause, LOOK_S));
    }
    client->beats.runs = 0;
    leave(client);
}

/* The thread that calls `on_lost`. */
static void announce(void *it) {
    struct client *client = it;
    lock();
    while (tell_losses(client), !client->closing) {
        double until = clock_s() + LOOK_S;
        for (struct seat *seat = client->seats; seat; seat = seat->next)
            if (seat->state == HELD) until = least(until, seat->sent_at + seat->ttl);
        await(&client->changed, most(0.005, until - clock_s()));
    }
    client->tells.runs = 0;
    leave(client);
}

int licraft_checkin(licraft_seat *handle) {
    struct line line;
    double until = clock_s() + CLOSE_S;
    lock();
    struct seat *seat = find_seat(handle);
    if (!seat) {
        int theirs = handle && (uintptr_t)handle <= inherited;
        unlock();
        return theirs ? LICRAFT_LOST : LICRAFT_OK;
    }
    struct client *client = seat->client;
    struct server *home = seat->home;
    double ttl = seat->ttl;
    int held = holds(seat), code = LICRAFT_OK;
    char *body = held ? checkin_of(seat->token) : NULL;
    client->guests++;
    client->lines++; /* `home` stays */
    forget_seat(seat);
    /* The program may free afterwards what `on_lost` uses. */
    while (client->told == handle && client->telling && !client->closing && clock_s() < until &&
           !same_thread(client->teller, this_thread()))
        await(&client->changed, until - clock_s());
    unlock();
    if (body) {
        code = line_open(&line, client) ? check_in(&line, home, body, 2 * HANG_S)
                                        : LICRAFT_UNAVAILABLE;
        line_close(&line);
    }
    lock();
    if (code == LICRAFT_UNAVAILABLE) leave_errand(client, home, 0, body, ttl);
    else free(body);
    client->lines--;
    leave(client);
    return code;
}
