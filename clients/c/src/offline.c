/* ---- Seats that this machine has taken along: used without a server, and renewed when one is
   near. licraft/client/offline.py does the same. ---- */

#define RENEWED_AT 0.75  /* they are renewed when less than this part of their time is left */
#define PUT_DOWN_S 600.0 /* how often the time is put down, and a server is asked if need be */
#define LAST_S 3600.0    /* the program is warned when so much time is left, or a third of all */
#define NEAR_S 1.0       /* how long a server may take to show that it is near */
#define ASKED_S 4.0      /* how long the pool may take for a renewal */

/* Whether the licensed pool has signed a ticket, which then takes the place of the file's own. */
static int ticket_proved(struct saved *saved, struct seat *seat) {
    unsigned char key[32];
    char *ticket = NULL;
    if (saved->signed_text && !strncmp(saved->signed_text, "\"OFF1.", 6) &&
        string_of(member(saved->ticket, "pool_key"), seat->pool_key, sizeof seat->pool_key) &&
        base64(seat->pool_key, strlen(seat->pool_key), key, sizeof key) == 32)
        ticket = opened(saved->signed_text, key, 1);
    if (!ticket) return 0;
    free(saved->ticket);
    saved->ticket = copy_value(json(ticket));
    free(ticket);
    return vendor_licensed(seat, saved->ticket) &&
           wall_s() <= number_of(member(saved->ticket, "until"), 0) + 86400;
}

/* Whether saved seats cannot be used for `seat`, which has its feature and gets its license.
   Returns a code, and says why. */
static int fault_of_saved(struct saved *saved, struct seat *seat, const struct traits *traits,
                          licraft_error *why) {
    char time[32];
    if (!seat->client->proves) read_license(seat, saved->ticket);
    else if (!saved->signed_text || !member(saved->ticket, "code"))
        return fail(
            why, LICRAFT_NOT_PROVED,
            "it has no proof of its license: take it along again, by the long answer (--proof)");
    else if (!ticket_proved(saved, seat))
        return fail(why, LICRAFT_NOT_PROVED,
                    "it does not prove that the vendor has licensed its pool");
    if (!seat->options) return fail(why, LICRAFT_FAILED, "there is no memory for it");
    if (!says(member(saved->ticket, "id"), saved->id) ||
        !says(member(saved->ticket, "feature"), seat->feature))
        return fail(why, LICRAFT_DENIED, "its file is a copy of another one");
    if (was_given_back(seat->client, saved->id))
        return fail(why, LICRAFT_LOST, "it was given back");
    if (!fits(member(saved->ticket, "machine"), traits))
        return fail(why, LICRAFT_DENIED, "it was taken on another machine");
    if (saved->moment.unsure)
        return fail(why, LICRAFT_DENIED,
                    "the clock shows %s, and was later before: set it right, or renew the seat",
                    iso(wall_s(), time));
    if (time_left(saved) <= 0)
        return fail(why, LICRAFT_DENIED, "it ended on %s", until_of(saved, time));
    return LICRAFT_OK;
}

/* Have the pool keep seats for their whole length from now on. Returns its answer's `ticket`, which
   is to be freed, or NULL. If it keeps them no more, this machine gives them up. */
static char *ask_renewal(struct line *line, const struct saved *saved,
                         const struct traits *traits) {
    struct client *client = line->client;
    struct walk walk = {NULL, 0, SUSPECT_S, 0, {0}};
    struct text body = {0};
    struct server *server;
    char key[KEY_SIZE + 1], path[ID_SIZE + 30], *ticket = NULL;
    double until = clock_s() + ASKED_S;
    string_of(member(saved->ticket, "key"), key, sizeof key);
    put(&body, "{'key':?,'seconds':#,'machine':[", key, length_of(saved));
    for (int i = 0; i < traits->count; i++) put(&body, i ? ",?" : "?", traits->hashes[i]);
    add(&body, "]}");
    snprintf(path, sizeof path, "/v1/offline/%s/renewal", saved->id);
    while (body.data && clock_s() < until && !given_up(line) &&
           (server = next_awake(line, &walk, NEAR_S, NULL))) {
        struct answer answer;
        ask(line, server, path, body.data, least(NEAR_S, until - clock_s()), 0, &answer);
        enum meaning meaning = understand(client, server, &answer, "ticket", NULL);
        const char *code = member(answer.body, "code");
        if (meaning == DONE) ticket = copy_value(member(answer.body, "ticket"));
        if (meaning == FINAL && says(code, "removed")) give_up(client, saved->id);
        if (says(code, "not_found")) meaning = ELSEWHERE; /* it is of another pool */
        free(answer.text);
        if (meaning != ELSEWHERE) break;
    }
    free(body.data);
    return ticket;
}

/* Renew saved seats if a server of their pool is near, and save them. */
static void renew_saved(uintptr_t claim, const struct saved *saved, struct seat *seat,
                        const struct traits *traits) {
    struct client *client = seat->client;
    struct saved renewed = {0};
    struct line line;
    if (client->unreachable.code) return;
    strcpy(renewed.id, saved->id);
    first_moment(&renewed.moment); /* before the request is sent */
    renewed.asked_s = renewed.moment.seen_s;
    if (line_open(&line, client)) {
        line.claim = claim;
        renewed.signed_text = ask_renewal(&line, saved, traits);
    }
    line_close(&line);
    char *content = opened(renewed.signed_text, NULL, 0);
    renewed.ticket = copy_value(json(content));
    catch_up(&renewed);
    if (renewed.ticket && !fault_of_saved(&renewed, seat, traits, NULL))
        save_held(client, &renewed);
    free(content);
    free_saved(&renewed);
}

/* Read the seats with an id anew. Returns a code, and says why they cannot be used. */
static int read_again(struct saved *saved, struct seat *seat, const struct traits *traits,
                      licraft_error *why) {
    free_saved(saved);
    if (read_saved(seat->client, seat->id, saved)) return fault_of_saved(saved, seat, traits, why);
    if (was_given_back(seat->client, seat->id)) return fail(why, LICRAFT_LOST, "it was given back");
    return fail(why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
}

static void count_from(const struct saved *saved, struct seat *seat) {
    seat->sent_at = saved->read_at, seat->ttl = time_left(saved);
    seat->last_s = least(LAST_S, length_of(saved) / 3);
    until_of(saved, seat->until);
}

/* Use saved seats for `seat`. Returns a code, and says why not. */
static int use_saved(const struct wish *wish, struct saved *saved, struct seat *seat,
                     const struct traits *traits, licraft_error *why) {
    char version[FEATURE_SIZE];
    int code = fault_of_saved(saved, seat, traits, why);
    if (code) return code;
    string_of(member(saved->ticket, "version"), version, sizeof version);
    if (!covers(version, wish->version))
        return fail(why, LICRAFT_NOT_LICENSED, "it is for version %s, not %s", version,
                    wish->version);
    if (!is_held(seat->client, saved)) renew_saved(wish->claim, saved, seat, traits);
    int taken = take_places(saved, seat);
    if (taken < 0)
        return fail(why, LICRAFT_FAILED,
                    "no file can be locked in %s; LICRAFT_OFFLINE names another folder",
                    seat->client->folder);
    if (!taken)
        return fail(why, LICRAFT_NO_SEATS, "other programs here use too many of its %.0f",
                    number_of(member(saved->ticket, "count"), 0));
    /* Only now can nobody give it back any more. */
    if ((code = read_again(saved, seat, traits, why))) unlock_seat(seat);
    else count_from(saved, seat);
    return code;
}

/* An offline seat among the files with these names, or NULL. `faults` gets why others do not help.
 */
static struct seat *find_offline(struct client *client, const struct wish *wish,
                                 const struct want *want, const struct text *names,
                                 struct traits *traits, char *faults) {
    struct seat *seat = calloc(1, sizeof *seat);
    for (size_t at = 0, length; seat && at < names->size; at += length + 1) {
        const char *name = names->data + at;
        struct saved saved;
        licraft_error why;
        char reason[1000];
        length = strlen(name);
        if (length <= 5 || length - 5 >= ID_SIZE || strcmp(name + length - 5, ".seat")) continue;
        seat->client = client, seat->count = want->count;
        snprintf(seat->id, sizeof seat->id, "%.*s", (int)length - 5, name);
        snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
        if (!CAN_PROVE) {
            fail(&why, LICRAFT_INVALID, "this program was compiled without OpenSSL or libsodium");
        } else if (!read_saved(client, seat->id, &saved)) {
            fail(&why, LICRAFT_DENIED, "its file is damaged, or cannot be read");
        } else {
            int other = !says(member(saved.ticket, "feature"), want->feature);
            if (!other && !traits->count) find_traits(traits, "");
            int used = !other && !use_saved(wish, &saved, seat, traits, &why);
            free_saved(&saved);
            if (used) return seat;
            if (other) continue;
        }
        snprintf(reason, sizeof reason, "the offline seat %s does not help: %s", seat->id,
                 why.text);
        add_reason(faults, reason);
    }
    free_seats(seat);
    return NULL;
}

/* Give a claim offline seats of all its features, or none. */
static int use_offline(struct client *client, const struct wish *wish, char *faults) {
    struct text names = {0};
    struct traits traits = {0};
    struct seat *seats = NULL, **last = &seats;
    int found = 0;
    if (client->folder) list_folder(client->folder, &names);
    while (names.data && found < wish->features &&
           (*last = find_offline(client, wish, &wish->wants[found], &names, &traits, faults)))
        found++, last = &(*last)->sibling;
    free(names.data);
    lock();
    struct claim *claim = found == wish->features ? live_claim(wish->claim) : NULL;
    if (claim) add_seats(claim, seats);
    else free_seats(seats);
    unlock();
    return claim != NULL;
}

/* Put the time of a seat down, and renew it if it has been used for a while. `copy` has its client,
   id and feature. If its file is of no use any more, it keeps the end that it has. */
static void look_after(uintptr_t handle, struct seat *copy, const struct traits *traits) {
    struct saved saved = {0};
    int code = read_again(&saved, copy, traits, NULL);
    if (!code) save(copy->client, &saved);
    if (!code &&
        (time_left(&saved) < RENEWED_AT * length_of(&saved) || !is_held(copy->client, &saved))) {
        renew_saved(handle, &saved, copy, traits);
        code = read_again(&saved, copy, traits, NULL);
    }
    lock();
    struct seat *seat = seat_of(live_claim(handle), copy->feature);
    if (seat && !seat->home && holds(seat)) {
        if (!code) count_from(&saved, seat);
        /* Somebody may renew it by the command line, even in the last minute. */
        double left_s = seat->sent_at + seat->ttl - clock_s();
        double soon_s = left_s > seat->last_s ? left_s - seat->last_s : left_s / 4;
        if (!code) soon_s = least(soon_s, length_of(&saved) / 20);
        seat->due_at = clock_s() + within(0.25, soon_s, PUT_DOWN_S);
        if (code == LICRAFT_LOST) lose(seat, "an administrator has ended it");
        tell(&seat->client->changed);
    }
    unlock();
    free_saved(&saved);
    free(copy->options);
}

/* Look after the offline seats of a claim, as long as it has any. */
static void look_after_offline(struct client *client, uintptr_t handle) {
    struct traits traits;
    find_traits(&traits, "");
    for (;;) {
        struct seat copy = {0}, *soonest = NULL;
        lock();
        for (struct seat *seat = seat_of(live_claim(handle), NULL); seat; seat = seat->sibling)
            if (!seat->home && holds(seat) && (!soonest || seat->due_at < soonest->due_at))
                soonest = seat;
        double pause = soonest ? soonest->due_at - clock_s() : 0;
        if (soonest)
            copy.client = client, strcpy(copy.id, soonest->id),
            strcpy(copy.feature, soonest->feature);
        unlock();
        if (!copy.client) return;
        if (pause > 0) rest(client, handle, pause);
        else look_after(handle, &copy, &traits);
    }
}
