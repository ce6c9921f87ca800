/* ---- Jobs: one background thread for each asynchronous request ---- */

#define MAX_REACQUIRES 10 /* how many jobs may start reacquiring seats within one second */
#define SERVICE_RETRY_S 5.0

struct job {
    struct job *next;
    struct client *client;
    struct thread thread;
    struct acquire_request acquire;
    const char *lapse; /* why the seat is being reacquired; NULL for an initial request */
    int was_activated; /* the seat that is being reacquired came from an activation */
    /* `acquire` points into the remaining members. */
    char *names, *alternatives, *version, *required;
    char token[TOKEN_SIZE];
};

static void free_job(struct job *job) {
    if (!job) return;
    free(job->names);
    free(job->alternatives);
    free(job->version);
    free(job->required);
    free(job);
}

/* Create a job for a claim. Returns NULL if out of memory. */
static struct job *new_job(struct claim *claim, const char *names, double wait_s) {
    struct job *job = calloc(1, sizeof *job);
    if (!job) return NULL;
    job->client = claim->client;
    job->names = copy_string(names);
    job->acquire.version = job->version = claim->version ? copy_string(claim->version) : NULL;
    job->acquire.required = job->required = claim->required ? copy_string(claim->required) : NULL;
    job->acquire.claim = claim->handle, job->acquire.booking = claim->client->booking;
    job->acquire.began = clock_s(), job->acquire.wait_s = wait_s;
    if (!job->names || (claim->version && !job->version) || (claim->required && !job->required))
        return free_job(job), NULL;
    return job;
}

/* Get seats from local licenses, or else from offline seats or a pool, or else from a renewed
   activation. `offline` is NULL to use neither offline seats nor activations. Returns a result code
   and sets `acquire->why`. */
static int try_sources(struct license_search *search, struct acquire_request *acquire,
                       int allows_trials, struct offline_search *offline) {
    int code = use_local(search, acquire, allows_trials);
    if (code || !acquire->features) return code;
    if (offline) offline->is_last_resort = 0;
    if (offline && use_offline(search->client, acquire, offline)) return LICRAFT_OK;
    code = check_out_anywhere(search->client, acquire);
    if (!code || !offline || !offline->has_activation) return code;
    offline->is_last_resort = 1;
    return use_offline(search->client, acquire, offline) ? LICRAFT_OK : code;
}

static void drop_local_seats(uintptr_t handle) {
    lock();
    struct claim *claim = live_claim(handle);
    if (claim) free_seats(claim->local_seats), claim->local_seats = NULL;
    unlock();
}

/* Like `try_sources`, but use a trial only if nothing else grants the seats at once. */
static int use_best_source(struct license_search *search, struct acquire_request *acquire,
                           struct offline_search *offline) {
    if (needs_trial(search, acquire)) {
        struct acquire_request attempt = *acquire;
        attempt.wait_s = attempt.place_at = 0, attempt.can_use_trial = 1;
        if (!try_sources(search, &attempt, 0, offline)) return LICRAFT_OK;
        drop_local_seats(attempt.claim);
    }
    return try_sources(search, acquire, 1, offline);
}

/* Like `use_best_source`, for an activation's expired seat. An unreachable service is retried
   during the grace period, and for a minute after the machine has slept. */
static int reacquire_activation(struct license_search *search, struct acquire_request *acquire,
                                struct offline_search *offline) {
    struct session session = {.client = search->client, .claim = acquire->claim};
    double grace_ends_at = acquire->began + acquire->wait_s;
    for (;; memset(offline, 0, sizeof *offline)) {
        struct acquire_request attempt = *acquire;
        double tried_at = attempt.began = clock_s();
        attempt.wait_s = attempt.renewed_at = 0; /* no pool may delay the next try */
        offline->is_reconnecting = awaits_network(search->client, acquire);
        int code = use_best_source(search, &attempt, offline);
        acquire->why = attempt.why;
        if (!code || is_canceled(&session)) return code;
        if (!offline->is_service_down)
            return clock_s() < grace_ends_at ? check_out_anywhere(search->client, acquire) : code;
        double ends_at = awaits_network(search->client, acquire) ? FOREVER_S : grace_ends_at;
        if (clock_s() >= ends_at) return code;
        sleep_while_live(search->client, acquire->claim,
                         min_of(ends_at, tried_at + SERVICE_RETRY_S) - clock_s());
    }
}

static void run_job(void *it) {
    struct job *job = it;
    struct client *client = job->client;
    struct acquire_request *acquire = &job->acquire;
    struct license_search search;
    struct offline_search offline = {0};
    char reason[1000], *failures = offline.failures;
    begin_search(&search, client, acquire->version, acquire->required);
    int uses_offline = !job->lapse && (!acquire->booking || client->booking_is_inferred);
    int code = job->was_activated
                   ? reacquire_activation(&search, acquire, &offline)
                   : use_best_source(&search, acquire, uses_offline ? &offline : NULL);
    if (code) {
        licraft_error why = acquire->why;
        if (offline.has_activation && client->unreachable.code)
            set_error(&acquire->why, LICRAFT_NOT_LICENSED, "%s", failures);
        else if (offline.has_activation)
            set_error(&acquire->why, code, "%.250s; %s", why.text, failures);
        else if (code != LICRAFT_UNAVAILABLE && !client->unreachable.code) *failures = 0;
        else if (*failures) set_error(&acquire->why, code, "%s; %s", failures, why.text);
        /* The message about a lost seat starts with its feature and the lapse. */
        double used = job->lapse ? 65.0 + (double)(strlen(job->names) + strlen(job->lapse)) : 0;
        explain_failure(&search, acquire, *failures, MAX_MESSAGE_BYTES - (size_t)min_of(used, 250));
    }
    end_search(&search);
    lock();
    struct claim *claim = live_claim(acquire->claim);
    if (claim) claim->asking = 0;
    if (claim && code && job->lapse) {
        snprintf(reason, sizeof reason, "%s, and the seat could not be reacquired: %s", job->lapse,
                 acquire->why.text);
        struct seat *seat = find_seat(claim, job->names);
        queue_checkin(seat);
        lose_seat(seat, offline.has_activation ? acquire->why.text : reason);
    } else if (claim && code) {
        claim->why = acquire->why;
        end_claim(claim);
    }
    unlock();
    if (offline.has_seats) maintain_offline_seats(client, acquire, &offline);
    lock();
    job->thread.runs = 0;
    unlock_and_release(client);
}

/* Free finished jobs. The caller holds the lock, here and in the functions below. */
static void reap_jobs(struct client *client) {
    for (struct job **at = &client->jobs, *job; (job = *at);) {
        if (job->thread.runs) {
            at = &job->next;
            continue;
        }
        *at = job->next;
        end_thread(&job->thread);
        free_job(job);
    }
}

/* Start a job's thread, or fail its claim if that is not possible. */
static void start_job(struct claim *claim, struct job *job) {
    struct client *client = claim->client;
    if (job && start_thread(&job->thread, run_job, job, 0)) {
        job->next = client->jobs, client->jobs = job;
        client->references++;
        claim->asking = 1;
        return;
    }
    set_error(&claim->why, LICRAFT_FAILED,
              job ? "cannot start a thread" : "no memory for a request");
    free_job(job);
    end_claim(claim);
}

/* Start a job to replace an expired seat, unless the rate limit is reached. */
static void reacquire_seat(struct seat *seat) {
    struct client *client = seat->client;
    int others = 0;
    for (struct job *job = client->jobs; job; job = job->next)
        others += job->lapse && job->thread.runs && clock_s() < job->acquire.began + 1;
    if (others >= MAX_REACQUIRES) return;
    struct job *job = new_job(seat->claim, seat->feature, seat->claim->plain ? 0 : client->grace_s);
    if (job) {
        if (seat->claim->plain) job->acquire.booking = NULL;
        job->was_activated = seat->is_activation;
        /* A local license or a ticket that was withdrawn does not return with the network. */
        if (seat->home || (seat->model == OFFLINE && seat->ttl > 0))
            job->acquire.renewed_at = seat->sent_at;
        job->lapse = seat->lapse, job->acquire.features = 1;
        job->acquire.wants->feature = job->names, job->acquire.wants->count = seat->count;
        /* With the old token, a policy that would deny a new checkout allows the replacement. */
        if (seat->home) job->acquire.instead_of = strcpy(job->token, seat->token);
        if (seat->home) job->acquire.route = seat->home->route;
    }
    start_job(seat->claim, job);
}

/* Parse a feature list such as `cad,sim=2`. Returns a result code and sets `error`. */
static int parse_features(struct job *job, long count, licraft_error *error) {
    struct acquire_request *acquire = &job->acquire;
    for (char *at = job->names; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, "=, \t\r\n");
        double number = (double)count;
        at = end + strspn(end, " ");
        if (*at == '=') {
            at += 1 + strspn(at + 1, " ");
            size_t digits = strspn(at, "0123456789");
            number = digits && strchr(", \t\r\n", at[digits]) ? json_number(at, 0) : 0;
            at += digits;
        } else if (at == end && *at) {
            at++;
        }
        *end = 0;
        if (end == name)
            return set_error(error, LICRAFT_INVALID, "missing feature name before `=`");
        if (number < 1 || number > 1000000)
            return set_error(error, LICRAFT_INVALID, "%.128s: expected a count of 1 to 1000000",
                             name);
        if (acquire->features == MAX_FEATURES)
            return set_error(error, LICRAFT_INVALID, "more than %d features were requested",
                             MAX_FEATURES);
        for (int i = 0; i < acquire->features; i++)
            if (!strcmp(name, acquire->wants[i].feature))
                return set_error(error, LICRAFT_INVALID, "%.128s is listed twice", name);
        acquire->wants[acquire->features].feature = name;
        acquire->wants[acquire->features++].count = (long)number;
    }
    return acquire->features ? LICRAFT_OK
                             : set_error(error, LICRAFT_INVALID, "no feature was specified");
}

/* Parse a list such as `lite,basic`, after `parse_features`. Returns a result code and sets
   `error`. */
static int parse_alternatives(struct job *job, const char *list, licraft_error *error) {
    struct acquire_request *acquire = &job->acquire;
    if (!list) return LICRAFT_OK;
    if (!(job->alternatives = copy_string(list)))
        return set_error(error, LICRAFT_FAILED, "no memory for a request");
    for (char *at = job->alternatives; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, ",");
        at = *end ? end + 1 : end;
        while (strchr(" \t\r\n", end[-1])) end--;
        *end = 0;
        if (acquire->features > 1)
            return set_error(error, LICRAFT_INVALID,
                             "a request for several features cannot have alternatives");
        if (strchr(name, '='))
            return set_error(error, LICRAFT_INVALID,
                             "%.128s: an alternative cannot have its own count", name);
        int is_repeated = 0;
        for (int i = 0; i <= acquire->alternatives; i++)
            is_repeated |= !strcmp(name, acquire->wants[i].feature);
        if (is_repeated) continue;
        if (acquire->alternatives == MAX_ALTERNATIVES)
            return set_error(error, LICRAFT_INVALID, "more than %d alternatives were requested",
                             MAX_ALTERNATIVES);
        acquire->wants[++acquire->alternatives] =
            (struct feature_count){name, acquire->wants->count};
    }
    return LICRAFT_OK;
}
