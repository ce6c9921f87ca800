/* ---- The threads of a client, its begin and its end ---- */

/* Renew the seats that are due, and do errands; returns in how many seconds the next are. */
static double work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct line line;
    int count;
    lock();
    attend(client, 0.1);
    review_all(client);
    unlock();
    if (idle_for(client, 1) > 0) return idle_for(client, 1);
    if (line_open(&line, client)) {
        line.keeps = 1;
        while (!given_up(&line) && (count = due_seats(client, batch))) renew(&line, batch, count);
        run_errands(&line);
    }
    line_close(&line);
    return idle_for(client, 1);
}

/* Tell the program of its losses, one after the other. The caller has the lock, which is open while
   the program's function runs: that may take as long as it likes, and call all functions here. */
static void tell_losses(struct client *client) {
    struct claim *claim;
    while (!client->telling && !client->closing &&
           (review_all(client), claim = with_event(client, 1))) {
        licraft_error why = claim->why;
        licraft_seat *seat = (licraft_seat *)claim->handle;
        take_event(claim);
        if (!client->on_lost) continue;
        client->telling = 1, client->teller = this_thread(), client->told = seat;
        unlock();
        client->on_lost(seat, &why, client->context);
        lock();
        client->telling = 0;
        tell(&client->changed);
    }
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = enter(handle);
    if (!client) return LOOK_S;
    double pause = work(client);
    lock();
    if (client->by_hand) attend(client, pause), tell_losses(client);
    leave(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void keep(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = within(0.005, work(client), LOOK_S);
        lock();
        attend(client, pause);
        if (!client->closing) await(&client->changed, pause);
    }
    client->beats.runs = 0;
    leave(client);
}

/* The thread that calls `on_lost`. */
static void announce(void *it) {
    struct client *client = it;
    lock();
    while (tell_losses(client), !client->closing) {
        double pause = review_all(client);
        if (!with_event(client, 1)) await(&client->changed, pause);
    }
    client->tells.runs = 0;
    leave(client);
}

static void destroy(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) wires_close(client->idle[--client->idle_count]);
    for (struct server *server; (server = client->servers); free(server))
        client->servers = server->next;
    for (struct errand *errand; (errand = client->errands); free(errand)) {
        client->errands = errand->next;
        free(errand->body);
    }
    for (struct job *job; (job = client->jobs); free_job(job)) client->jobs = job->next;
    for (int i = 0; i < SETTINGS; i++) free(client->given[i]);
    free(client->about);
    free(client->authorization);
    free(client->booking);
    free(client->folder);
    free(client->authorities);
    signal_close(&client->changed);
    free(client);
}

/* Leave an errand for each server that has seats: to check in all of them. */
static void return_all(struct client *client) {
    while (client->seats) {
        struct server *home = client->seats->home;
        struct text body = {0};
        int count = 0;
        for (struct seat *seat = client->seats, *next; seat && count < BATCH_SEATS / 5;
             seat = next) {
            next = seat->next;
            if (seat->home != home) continue;
            put(&body, count++ ? ",?" : "{'tokens':[?", seat->token);
            drop_seat(seat);
        }
        add(&body, "]}");
        leave_errand(client, home, NULL, body.data, CLOSE_S);
    }
    while (client->claims) forget_claim(client->claims);
}

/* Do each errand once, by the time `until`. */
static void last_errands(struct client *client, double until) {
    struct errand *errand;
    struct line line;
    if (line_open(&line, client)) {
        line.until = until;
        while (!given_up(&line) && (errand = next_errand(client, until + MAX_TTL_S))) {
            run_errand(&line, errand, most(2 * HANG_S, (until - clock_s()) / 2));
            free(errand->body);
            free(errand);
        }
    }
    line_close(&line);
}

/* Give all seats back and end, by the time `until`, with the lock, which it opens. A thread that is
   in `on_lost` is waited for last, and not at all if it is this one: it frees the client then. */
static void close_client(struct client *client, double until) {
    int own = client->telling && same_thread(client->teller, this_thread());
    client->closing = 1;
    client->guests++;
    tell(&client->changed);
    while (client->guests > 1 + client->telling && clock_s() < until)
        await(&client->changed, most(0, until - clock_s()));
    return_all(client);
    if (client->errands) {
        unlock();
        last_errands(client, until);
        lock();
    }
    while (client->guests > 1 + own && clock_s() < until)
        await(&client->changed, most(0, until - clock_s()));
    end_thread(&client->beats);
    end_thread(&client->tells);
    for (struct job *job = client->jobs; job; job = job->next) end_thread(&job->thread);
    client->closed = 1;
    leave(client);
}

void licraft_close(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) close_client(client, clock_s() + CLOSE_S);
    else unlock();
}

#if defined _WIN32
static void at_exit(void) {
}
#else
/* Close what the program has left open when it ends, or unloads this code: a thread that still ran
   would use libraries that have cleaned up. */
static void close_all(void) {
    double until = clock_s() + CLOSE_S;
    while (lock_within(until - clock_s())) {
        struct client *open = clients, *ending = clients;
        while (open && (open->closing || open->handle <= inherited)) open = open->next;
        while (ending && (ending->closed || ending->handle <= inherited)) ending = ending->next;
        if (open) {
            close_client(open, until);
            continue;
        }
        unlock();
        if (!ending || clock_s() > until) return;
        nap(); /* another thread closes it */
    }
}

/* Libraries clean up in the opposite order in which they were set up. */
static void at_exit(void) {
    static int done;
    if (!done) done = !atexit(close_all);
}
#endif

/* Read the settings and start the threads, unless that is done. The caller is a guest, and has the
   lock, which is open meanwhile. Returns a code, and says why the client cannot be used. */
static int start(struct client *client, licraft_error *error) {
    if (client->stage == FRESH && !client->fault.code) {
        licraft_error fault = {0};
        client->stage = STARTING;
        unlock();
        int good = !set_up(client, &fault);
        lock();
        if (good) at_exit();
        client->back_at = clock_s();
        if (good && !client->by_hand && !client->closing) {
            good = start_thread(&client->beats, keep, client, 0) &&
                   (!client->on_lost || start_thread(&client->tells, announce, client, 1));
            client->guests += client->beats.runs + client->tells.runs;
            if (!good) fail(&fault, LICRAFT_FAILED, "no thread can be started");
        }
        if (!good) client->fault = fault;
        client->stage = STARTED;
        tell(&client->changed);
    }
    while (client->stage == STARTING) await(&client->changed, LOOK_S);
    if (error) *error = client->fault;
    return client->fault.code;
}

uint32_t licraft_version(void) {
    return LICRAFT_VERSION;
}

licraft_client *licraft_new(void) {
    struct client *client = calloc(1, sizeof *client);
    if (!client || !signal_open(&client->changed)) return free(client), NULL;
    lock();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    unlock();
    return (licraft_client *)handle;
}

int32_t licraft_set(licraft_client *handle, const char *name, const char *value) {
    lock();
    struct client *client = find_client(handle);
    int code = client ? set(client, name, value) : LICRAFT_INVALID;
    unlock();
    return code;
}

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0}, *given = settings ? settings : &none;
    licraft_client *handle = licraft_new();
    struct client *client = enter(handle);
    if (!client) return fail(error, LICRAFT_FAILED, "no memory for a client"), NULL;
    lock();
    client->plain = 1, client->by_hand = given->by_hand;
    client->on_lost = given->on_lost, client->context = given->context;
    set(client, "servers", given->servers);
    set(client, "token", given->token);
    set(client, "ca_file", given->ca_file);
    set(client, "vendor_key", given->vendor_key);
    set(client, "app", given->app);
    set(client, "user", given->user);
    set(client, "host", given->host);
    int code = start(client, error);
    if (!code && (code = client->unreachable.code) && error) *error = client->unreachable;
    leave(client);
    if (code) licraft_close(handle);
    return code ? NULL : handle;
}
