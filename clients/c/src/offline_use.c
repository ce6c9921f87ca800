/* ---- Finding offline seats for a request, and maintaining them while they are in use ---- */

struct seat_file {
    double entered_s;
    char id[ID_SIZE];
};

static int compare_seat_files(const void *one, const void *other) {
    const struct seat_file *first = one, *second = other;
    if (first->entered_s == second->entered_s) return strcmp(first->id, second->id);
    return first->entered_s > second->entered_s ? -1 : 1;
}

/* Fill `files` with an array of `struct seat_file`. The key that was entered last is first. */
static void list_seat_files(const struct client *client, struct text *files) {
    struct text names = {0};
    struct seat_file file = {0};
    struct saved_seat saved;
    if (client->directory) list_directory(client->directory, &names);
    for (size_t at = 0; names.data && at < names.size; at += strlen(names.data + at) + 1) {
        if (!parse_file_name(names.data + at, ".seat", file.id)) continue;
        read_saved(client, file.id, ".seat", &saved);
        file.entered_s = saved.activation.entered_s;
        add_bytes(files, (const char *)&file, sizeof file);
        free_saved(&saved);
    }
    free(names.data);
    if (files->data) qsort(files->data, files->size / sizeof file, sizeof file, compare_seat_files);
}

/* Return a usable offline seat from `files`, or NULL. */
static struct seat *find_offline(struct client *client, const struct acquire_request *acquire,
                                 const struct feature_count *want, const struct text *files,
                                 struct offline_search *search) {
    struct seat *seat = calloc(1, sizeof *seat);
    int activations = 0;
    for (size_t at = 0; seat && at < files->size; at += sizeof(struct seat_file)) {
        struct saved_seat saved;
        licraft_error why;
        char reason[1000];
        strcpy(seat->id, ((const struct seat_file *)(const void *)(files->data + at))->id);
        seat->client = client, seat->count = want->count;
        snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
        if (!CAN_PROVE) {
            set_error(&why, LICRAFT_INVALID,
                      "this program was compiled without OpenSSL or libsodium");
        } else if (!read_saved(client, seat->id, ".seat", &saved)) {
            set_error(&why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
        } else {
            int other = !is_for_feature(&saved, want->feature);
            int activation = !other && is_activation(&saved);
            if (!other && !search->traits.count) find_traits(&search->traits, "");
            int used = activation
                           ? !use_activation(search, acquire, &saved, seat, !activations++)
                           : !other && !use_saved(acquire, &saved, seat, &search->traits, &why);
            free_saved(&saved);
            if (used) return seat;
            if (other || activation) continue;
        }
        snprintf(reason, sizeof reason, "the offline seat %s cannot be used: %s", seat->id,
                 why.text);
        add_reason(search->failures, reason);
    }
    free_seats(seat);
    return NULL;
}

/* Return offline seats for all features of a request, or for the first of its alternatives that has
   any, or NULL. `choice` is set to the index of that alternative. */
static struct seat *find_all_offline(struct client *client, const struct acquire_request *acquire,
                                     int *choice, struct offline_search *search) {
    struct text files = {0};
    struct seat *seats = NULL, **last = &seats;
    int found = 0;
    search->has_activation = search->is_service_down = *search->failures = 0;
    list_seat_files(client, &files);
    for (*choice = 0; files.data && found < acquire->features;) {
        const struct feature_count *want = &acquire->wants[found + *choice];
        if ((*last = find_offline(client, acquire, want, &files, search)))
            found++, last = &(*last)->sibling;
        else if (++*choice > acquire->alternatives) break;
    }
    free(files.data);
    if (found == acquire->features) return seats;
    lock();
    free_seats(seats);
    unlock();
    return NULL;
}

/* Satisfy a claim if this machine has offline seats for it. If they are only for an alternative,
   first ask the pool for the preferred features, without waiting. Returns whether it did. */
static int use_offline(struct client *client, struct acquire_request *acquire,
                       struct offline_search *search) {
    int choice, is_from_pool = 0;
    struct seat *seats = find_all_offline(client, acquire, &choice, search);
    if (!seats) return 0;
    if (choice && !search->is_last_resort) {
        acquire->alternatives = choice - 1, acquire->wait_s = 0;
        is_from_pool = !check_out_anywhere(client, acquire);
    }
    lock();
    struct claim *claim = is_from_pool ? NULL : live_claim(acquire->claim);
    if (claim) add_seats(claim, seats), claim->maintainer = search;
    else free_seats(seats);
    unlock();
    search->has_seats = !is_from_pool;
    return 1;
}

static int is_offline(const struct seat *seat) {
    return !seat->home && seat->model == OFFLINE;
}

/* Save the current time in a seat's file, and renew the seat if it is due. `copy` holds the seat's
   client, ID and feature. If the file has become unusable, the seat keeps its current expiry. */
static void maintain_offline_seat(uintptr_t handle, struct seat *copy,
                                  const struct traits *traits) {
    struct saved_seat saved = {0};
    int is_activated = copy->is_activation;
    double latest_at = clock_s() + CHECKPOINT_S; /* the machine may sleep during this call */
    intptr_t store = lock_store(copy->client);
    int code = reload_saved(&saved, copy, traits, NULL);
    if (!code && store != NOT_LOCKED) write_saved(copy->client, &saved, ".seat");
    unlock_store(store);
    if (is_activated) {
        refresh_activations(copy->client, copy->feature, traits);
        code = reload_saved(&saved, copy, traits, NULL);
    } else if (!code && (offline_time_left(&saved) < RENEW_FRACTION * offline_duration(&saved) ||
                         !is_confirmed(copy->client, &saved))) {
        renew_saved(handle, &saved, copy, traits);
        code = reload_saved(&saved, copy, traits, NULL);
    }
    lock();
    struct seat *seat = find_seat(live_claim(handle), copy->feature);
    if (seat && is_offline(seat) && !strcmp(seat->id, copy->id) && check_held(seat)) {
        int is_valid = !code;
        /* A renewal may have come from a license code with other terms. */
        if (is_valid)
            code =
                check_saved_terms(&saved, copy, seat->claim->version, seat->claim->required, NULL);
        if (is_activated) follow_activation(seat, &saved, copy, is_valid, !code);
        if (!code) set_offline_expiry(&saved, seat);
        /* Keep rereading the file: the user may renew from the command line at the last minute. */
        double left_s = seat->sent_at + seat->ttl - clock_s();
        double soon_s = left_s > seat->last_s ? left_s - seat->last_s : left_s / 4;
        if (!code) soon_s = min_of(soon_s, offline_duration(&saved) / 20);
        seat->due_at = min_of(clock_s() + max_of(0.25, soon_s), latest_at);
        if (code == LICRAFT_LOST)
            lose_seat(seat, is_activated ? "this machine was deactivated"
                                         : "an administrator revoked the checkout");
        cond_notify_all(&seat->client->changed);
    }
    unlock();
    free_saved(&saved);
    free(copy->options);
}

/* Maintain the offline seats that a search has found, until they end or are reacquired. */
static void maintain_offline_seats(struct client *client, const struct acquire_request *acquire,
                                   const struct offline_search *search) {
    int maintained = 0;
    for (;;) {
        struct seat copy = {0}, *soonest = NULL;
        lock();
        struct claim *claim = live_claim(acquire->claim);
        if (claim && claim->maintainer != search) claim = NULL;
        for (struct seat *seat = find_seat(claim, NULL); seat; seat = seat->sibling)
            if (is_offline(seat) && check_held(seat) &&
                (!soonest || seat->due_at < soonest->due_at))
                soonest = seat;
        double pause = soonest ? soonest->due_at - clock_s() : 0;
        if (soonest)
            copy.client = client, strcpy(copy.id, soonest->id),
            strcpy(copy.feature, soonest->feature), copy.is_activation = soonest->is_activation;
        unlock();
        if (!copy.client) break;
        if (pause > 0) sleep_while_live(client, acquire->claim, pause);
        else maintain_offline_seat(acquire->claim, &copy, &search->traits), maintained++;
    }
    if (maintained >= acquire->features) return;
    /* The application has checked in before this thread got to its seats. */
    for (int i = 0; i < acquire->features + acquire->alternatives; i++)
        refresh_activations(client, acquire->wants[i].feature, &search->traits);
}
