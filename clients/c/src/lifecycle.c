/* ---- Client lifecycle: threads, startup and shutdown ---- */

/* Renew the seats and run the cleanups that are due. Returns the seconds until more are due. */
static double run_due_work(struct client *client) {
    struct seat *batch[BATCH_SEATS];
    struct session session;
    int count;
    lock();
    record_activity(client, 0.1);
    refresh_local_seats(client);
    update_claims(client);
    unlock();
    if (seconds_until_due(client, 1) > 0) return seconds_until_due(client, 1);
    if (session_open(&session, client)) {
        session.for_heartbeats = 1;
        while (!is_canceled(&session) && (count = collect_due_seats(client, batch))) {
            renew_batch(&session, batch, count);
            if (client->proves) check_license_expiry(&session, batch, count);
            release_batch(batch, count);
            lock();
            save_record(client); /* tokens and TTLs may have changed */
            unlock();
        }
        run_cleanups(&session);
    }
    session_close(&session);
    return seconds_until_due(client, 1);
}

/* Call `on_lost` for each lost seat in turn. The caller holds the lock. It is released during the
   callback, which may block and may call any licraft function. */
static void report_losses(struct client *client) {
    struct claim *claim;
    while (!client->in_callback && !client->closing &&
           (update_claims(client), claim = claim_with_oldest_event(client, 1))) {
        licraft_error why = claim->why;
        licraft_seat *seat = (licraft_seat *)claim->handle;
        take_event(claim);
        if (!client->on_lost) continue;
        client->in_callback = 1, client->callback_thread = this_thread(),
        client->callback_seat = seat;
        unlock();
        client->on_lost(seat, &why, client->context);
        lock();
        client->in_callback = 0;
        cond_notify_all(&client->changed);
    }
}

double licraft_heartbeat(licraft_client *handle) {
    struct client *client = retain_client(handle);
    if (!client) return CLOCK_POLL_S;
    double pause = run_due_work(client);
    lock();
    if (client->by_hand) record_activity(client, pause), report_losses(client);
    unlock_and_release(client);
    return pause;
}

/* The thread that sends heartbeats. */
static void heartbeat_thread_main(void *it) {
    struct client *client = it;
    lock();
    while (!client->closing) {
        unlock();
        double pause = clamp(0.005, run_due_work(client), CLOCK_POLL_S);
        lock();
        record_activity(client, pause);
        if (!client->closing) cond_wait_for(&client->changed, pause);
    }
    client->heartbeats.runs = 0;
    unlock_and_release(client);
}

/* The thread that calls `on_lost`. */
static void callback_thread_main(void *it) {
    struct client *client = it;
    lock();
    while (report_losses(client), !client->closing) {
        double pause = update_claims(client);
        if (!claim_with_oldest_event(client, 1)) cond_wait_for(&client->changed, pause);
    }
    client->callbacks.runs = 0;
    unlock_and_release(client);
}

static void destroy_client(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) transport_close(client->idle[--client->idle_count]);
    free_routes(client->routes);
    for (struct pool_choice *choice; (choice = client->choices); free(choice))
        client->choices = choice->next;
    for (struct cleanup *cleanup; (cleanup = client->cleanups); free(cleanup)) {
        client->cleanups = cleanup->next;
        free(cleanup->body);
    }
    for (struct unsaved_file *file; (file = client->unsaved); free(file)) {
        client->unsaved = file->next;
        free(file->text);
    }
    for (struct job *job; (job = client->jobs); free_job(job)) client->jobs = job->next;
    for (int i = 0; i < SETTINGS; i++) free(client->given[i]);
    free(client->about);
    free(client->proxy_authorization);
    free(client->booking);
    free(client->directory);
    free(client->ca_pem);
    free(client->refusals);
    cond_dispose(&client->changed);
    free(client);
}

/* Queue checkins for all seats, grouped by home server. */
static void queue_all_checkins(struct client *client) {
    while (client->seats) {
        struct server *home = client->seats->home;
        struct text body = {0};
        int count = 0;
        for (struct seat *seat = client->seats, *next; seat && count < BATCH_SEATS / 5;
             seat = next) {
            next = seat->next;
            if (seat->home != home) continue;
            add_json(&body, count++ ? ",?" : "{'tokens':[?", seat->token);
            drop_seat(seat);
        }
        add(&body, "]}");
        queue_cleanup(client, home, NULL, body.data, CLOSE_S);
    }
    while (client->claims) forget_claim(client->claims);
}

/* Try each pending cleanup once, stopping at the deadline `until`. */
static void run_final_cleanups(struct client *client, double until) {
    struct cleanup *cleanup;
    struct session session;
    if (session_open(&session, client)) {
        session.until = until;
        while (!is_canceled(&session) && (cleanup = next_cleanup(client, until + MAX_TTL_S))) {
            run_cleanup(&session, cleanup, max_of(2 * HANG_S, (until - clock_s()) / 2));
            free(cleanup->body);
            free(cleanup);
        }
    }
    session_close(&session);
}

/* Check in all seats and close the client by the deadline `until`. The caller holds the lock, and
   this function releases it. A thread running `on_lost` is waited for last. If that is the current
   thread, it is not waited for, and it frees the client later. */
static void close_client(struct client *client, double until) {
    int own = client->in_callback && same_thread(client->callback_thread, this_thread());
    client->closing = 1, client->closing_at = clock_s();
    client->references++;
    cond_notify_all(&client->changed);
    while (client->references > 1 + client->in_callback && clock_s() < until)
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    queue_all_checkins(client);
    if (client->cleanups) {
        unlock();
        run_final_cleanups(client, until);
        lock();
    }
    for (struct route *route = client->routes; route; route = route->next)
        finish_checkin(client, route, NULL, 0);
    while (client->references > 1 + own && clock_s() < until)
        cond_wait_for(&client->changed, max_of(0, until - clock_s()));
    end_thread(&client->heartbeats);
    end_thread(&client->callbacks);
    for (struct job *job = client->jobs; job; job = job->next) end_thread(&job->thread);
    client->closed = 1;
    unlock_and_release(client);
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
/* Close any open clients at process exit or library unload. Otherwise their threads could call into
   libraries that have already been cleaned up. */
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
        nap(); /* another thread is closing a client */
    }
}

/* Register `close_all` after the libraries are initialized, so that it runs before their
   cleanup. */
static void at_exit(void) {
    static int done;
#if defined LICRAFT_OPENSSL
    if (!done) OPENSSL_init_crypto(OPENSSL_INIT_LOAD_CRYPTO_STRINGS, NULL); /* libcurl may not */
#endif
    if (!done) done = !atexit(close_all);
}
#endif

/* Apply the settings and start the threads, if not already done. The caller holds a reference and
   the lock, which is released temporarily. Returns a result code and sets `error`. */
static int start_client(struct client *client, licraft_error *error) {
    if (client->stage == FRESH && !client->failure.code) {
        licraft_error failure = {0};
        client->stage = STARTING;
        unlock();
        int good = !apply_settings(client, &failure);
        lock();
        if (good) at_exit();
        client->back_at = clock_s();
        detect_sleep(client);
        if (good && !client->by_hand && !client->closing) {
            good = start_thread(&client->heartbeats, heartbeat_thread_main, client, 0) &&
                   (!client->on_lost ||
                    start_thread(&client->callbacks, callback_thread_main, client, 1));
            client->references += client->heartbeats.runs + client->callbacks.runs;
            if (!good) set_error(&failure, LICRAFT_FAILED, "cannot start a thread");
        }
        if (!good) client->failure = failure;
        client->stage = STARTED;
        cond_notify_all(&client->changed);
    }
    while (client->stage == STARTING) cond_wait_for(&client->changed, CLOCK_POLL_S);
    if (error) *error = client->failure;
    return client->failure.code;
}

uint32_t licraft_version(void) {
    return LICRAFT_VERSION;
}

licraft_client *licraft_new(void) {
    struct client *client = calloc(1, sizeof *client);
    if (!client || !cond_create(&client->changed)) return free(client), NULL;
    lock();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    unlock();
    return (licraft_client *)handle;
}

int32_t licraft_set(licraft_client *handle, const char *name, const char *value) {
    lock();
    struct client *client = find_client(handle);
    int code = client ? set_option(client, name, value) : LICRAFT_INVALID;
    unlock();
    return code;
}

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0}, *given = settings ? settings : &none;
    licraft_client *handle = licraft_new();
    struct client *client = retain_client(handle);
    if (!client) return set_error(error, LICRAFT_FAILED, "no memory for a client"), NULL;
    lock();
    client->plain = 1, client->by_hand = given->by_hand;
    client->on_lost = given->on_lost, client->context = given->context;
    set_option(client, "servers", given->servers);
    set_option(client, "token", given->token);
    set_option(client, "ca_file", given->ca_file);
    set_option(client, "vendor_key", given->vendor_key);
    set_option(client, "app", given->app);
    set_option(client, "user", given->user);
    set_option(client, "host", given->host);
    int code = start_client(client, error);
    /* With a vendor key, a local license may make servers unnecessary. */
    if (!code && !client->proves && (code = client->unreachable.code) && error)
        *error = client->unreachable;
    unlock_and_release(client);
    if (code) licraft_close(handle);
    return code ? NULL : handle;
}
