/* ---- Jobs: a thread for each request that the program does not wait for ---- */

#define ASK_AT_ONCE 10 /* so many jobs begin to ask for new seats within a second */

struct job {
    struct job *next;
    struct client *client;
    struct thread thread;
    struct wish wish;
    const char *lapse;     /* why a new seat is asked for; NULL: these are the first ones */
    char *names, *version; /* the wish points into these, and to `token` */
    char token[TOKEN_SIZE];
};

static void free_job(struct job *job) {
    if (!job) return;
    free(job->names);
    free(job->version);
    free(job);
}

/* A job for a claim; NULL without memory. */
static struct job *new_job(struct claim *claim, const char *names, double wait_s) {
    struct job *job = calloc(1, sizeof *job);
    if (!job) return NULL;
    job->client = claim->client;
    job->names = copy_of(names);
    job->wish.version = job->version = claim->version ? copy_of(claim->version) : NULL;
    job->wish.claim = claim->handle, job->wish.booking = claim->client->booking;
    job->wish.began = clock_s(), job->wish.wait_s = wait_s;
    if (!job->names || (claim->version && !job->version)) return free_job(job), NULL;
    return job;
}

static void run_job(void *it) {
    struct job *job = it;
    struct client *client = job->client;
    struct wish *wish = &job->wish;
    char faults[REASONS_SIZE] = "", reason[1000];
    int offline = !job->lapse && !wish->booking && use_offline(client, wish, faults);
    int code = offline ? LICRAFT_OK : check_out(client, wish);
    lock();
    struct claim *claim = live_claim(wish->claim);
    if (claim) claim->asking = 0;
    if (claim && code && job->lapse) {
        snprintf(reason, sizeof reason, "%s, and there is no new one: %s", job->lapse,
                 wish->why.text);
        struct seat *seat = seat_of(claim, job->names);
        give_back(seat);
        lose(seat, reason);
    } else if (claim && code) {
        if (code != LICRAFT_UNAVAILABLE && !client->unreachable.code) *faults = 0;
        fail(&claim->why, code, "%s%s%s", faults, *faults ? "; " : "", wish->why.text);
        end_claim(claim);
    }
    unlock();
    if (offline) look_after_offline(client, wish->claim);
    lock();
    job->thread.runs = 0;
    leave(client);
}

/* Free the jobs that are done. The caller has the lock, here and below. */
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

/* Start a job, or end its claim. */
static void start_job(struct claim *claim, struct job *job) {
    struct client *client = claim->client;
    if (job && start_thread(&job->thread, run_job, job, 0)) {
        job->next = client->jobs, client->jobs = job;
        client->guests++;
        claim->asking = 1;
        return;
    }
    fail(&claim->why, LICRAFT_FAILED, job ? "no thread can be started" : "no memory for a request");
    free_job(job);
    end_claim(claim);
}

/* Ask for a new seat in place of one whose time has run out, when it is its turn. */
static void ask_again(struct seat *seat) {
    struct client *client = seat->client;
    int others = 0;
    for (struct job *job = client->jobs; job; job = job->next)
        others += job->lapse && job->thread.runs && clock_s() < job->wish.began + 1;
    if (others >= ASK_AT_ONCE) return;
    struct job *job = new_job(seat->claim, seat->feature, client->grace_s);
    if (job) {
        job->lapse = seat->lapse, job->wish.features = 1;
        job->wish.wants->feature = job->names, job->wish.wants->count = seat->count;
        /* A policy does not refuse it then, as it may refuse a new one. */
        if (seat->home) job->wish.instead_of = strcpy(job->token, seat->token);
    }
    start_job(seat->claim, job);
}

/* Read `cad,sim=2`. Returns a code, and says why not. */
static int read_wants(struct job *job, long count, licraft_error *error) {
    struct wish *wish = &job->wish;
    for (char *at = job->names; *(at += strspn(at, ", \t\r\n"));) {
        char *name = at, *end = at + strcspn(at, "=, \t\r\n");
        double number = (double)count;
        at = end + strspn(end, " ");
        if (*at == '=') {
            at += 1 + strspn(at + 1, " ");
            size_t digits = strspn(at, "0123456789");
            number = digits && strchr(", \t\r\n", at[digits]) ? number_of(at, 0) : 0;
            at += digits;
        } else if (at == end && *at) {
            at++;
        }
        *end = 0;
        if (end == name) return fail(error, LICRAFT_INVALID, "no feature is named before `=`");
        if (number < 1 || number > 1000000)
            return fail(error, LICRAFT_INVALID, "%.128s: expected a count of 1 to 1000000", name);
        if (wish->features == MAX_FEATURES)
            return fail(error, LICRAFT_INVALID, "more than %d features are named", MAX_FEATURES);
        for (int i = 0; i < wish->features; i++)
            if (!strcmp(name, wish->wants[i].feature))
                return fail(error, LICRAFT_INVALID, "%.128s is named twice", name);
        wish->wants[wish->features].feature = name;
        wish->wants[wish->features++].count = (long)number;
    }
    return wish->features ? LICRAFT_OK : fail(error, LICRAFT_INVALID, "no feature is named");
}
