/* ---- Offline seat files. licraft/offline/saved_seats.py has the format and locking rules. ---- */

#define BEHIND_S 600.0 /* how far the clock may lag until a time server corrects it */
#define COUNTERS_DIFFER_S 60.0 /* between the uptimes that earlier releases saved on Windows */
#define MAX_LOCK_SLOTS 200
#define STORE_LOCK_S 5.0 /* how long to wait for `files.lock` */
#define NOT_LOCKED ((intptr_t)-1)
#define MAKE_WRITABLE "make this directory writable"
#define WITH_LOCKS ", on a file system that supports locks"
#define OR_ANOTHER_DIRECTORY ", or set LICRAFT_OFFLINE to another directory for new seats"

/* The latest trusted time, with the clock values at that point, to detect a clock that was set
   back. See licraft/offline/trusted_time.py. */
struct clock_reading {
    double seen_s, steady_s, ahead_s;
    int unsure;
    char boot[BOOT_ID_SIZE], session[BOOT_ID_SIZE];
};

/* What all programs on this machine know about an activation, besides its ticket. */
struct activation_state {
    double entered_s; /* when its key was entered; the latest is preferred */
    double budget_s, waited_s, waited_since_s; /* see activation_renewals.c */
    licraft_error problem; /* why the last renewal failed; only the text is saved */
    char refusal[32];      /* the service's error code if `problem` is its refusal, or empty */
};

/* The contents of a `.seat` file. The seats are valid from `asked_s` for the ticket's duration. */
struct saved_seat {
    char id[ID_SIZE], held[48];
    char mark[48]; /* fingerprint of the source file; empty if this came from the pool */
    char *ticket, *signed_text; /* a JSON object, and a JSON string or NULL */
    int by_text;
    struct payment paid;
    double asked_s;
    struct activation_state activation;
    struct clock_reading moment, stored_moment; /* now, and as in the file */
    double read_at; /* `clock_s()` just before `moment` was read */
};

static void free_saved(struct saved_seat *saved) {
    free(saved->ticket);
    free(saved->signed_text);
    saved->ticket = saved->signed_text = NULL;
}

static char *copy_value(const char *value) {
    struct text text = {0};
    if (value) add_value(&text, value);
    return text.data;
}

/* Take an initial clock reading, which trusts the wall clock. */
static void read_clocks(struct clock_reading *moment) {
    memset(moment, 0, sizeof *moment);
    if (!*read_boot_id(moment->boot)) read_boot_session(moment->session);
    moment->seen_s = wall_s(), moment->steady_s = uptime_s();
}

/* Initialize the record of an offline checkout. Call this before its request is sent. */
static void begin_saved(struct saved_seat *saved, const char *id) {
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    read_clocks(&saved->moment);
    saved->asked_s = saved->moment.seen_s;
}

/* Return whether a reboot is certain, so that the whole uptime has passed since `last`. */
static int has_rebooted(const struct clock_reading *last, const struct clock_reading *now) {
    if (*last->boot && *now->boot)
        return strcmp(now->boot, last->boot) || now->steady_s < last->steady_s;
    return now->steady_s < last->steady_s - COUNTERS_DIFFER_S;
}

/* Adjust the raw reading `now` so that its trusted time never precedes that of `last`. */
static void advance_reading(const struct clock_reading *last, struct clock_reading *now) {
    double wall = now->seen_s, passed_s = now->steady_s - last->steady_s;
    int boots_differ = strcmp(now->boot, last->boot);
    int sessions_differ = strcmp(now->session, last->session);
    if (((*now->boot && !boots_differ) || (*now->session && !sessions_differ)) && passed_s >= 0) {
        now->seen_s = last->seen_s + passed_s;
        now->unsure = 0;
    } else {
        double earliest_s = last->seen_s - BEHIND_S, told_s = wall + last->ahead_s;
        double least_s = has_rebooted(last, now) ? now->steady_s : max_of(0, passed_s);
        int has_other_session = *now->session && *last->session && sessions_differ;
        if (told_s < earliest_s) told_s = max_of(told_s, wall);
        now->seen_s = max_of(last->seen_s + least_s, told_s);
        now->unsure = (passed_s < 0 || boots_differ || has_other_session) && told_s < earliest_s;
    }
    now->ahead_s = *now->boot ? now->seen_s - wall : max_of(0, now->seen_s - wall);
}

static void update_reading(struct saved_seat *saved) {
    saved->stored_moment = saved->moment;
    saved->read_at = clock_s();
    read_clocks(&saved->moment);
    advance_reading(&saved->stored_moment, &saved->moment);
}

static double offline_duration(const struct saved_seat *saved) {
    return clamp(0,
                 json_number(json_member(saved->ticket, "until"), 0) -
                     json_number(json_member(saved->ticket, "taken"), 0),
                 MAX_TTL_S);
}

static double offline_time_left(const struct saved_seat *saved) {
    return min_of(saved->asked_s - saved->moment.seen_s + offline_duration(saved), MAX_TTL_S);
}

/* Format the time that the wall clock will show when the seats expire. */
static const char *format_offline_expiry(const struct saved_seat *saved, char *into) {
    return format_iso_time(saved->asked_s + offline_duration(saved) - saved->moment.ahead_s, into);
}

/* Return how many processes may use the seats at once. This exceeds the seat count if the license
   lets processes of the same user or host share a seat. If `options` is NULL, the ticket's apply.
 */
static long count_lock_slots(const struct saved_seat *saved, const char *options) {
    if (!options) options = json_member(saved->ticket, "options");
    double count = json_number(json_member(saved->ticket, "count"), 0), programs = MAX_LOCK_SLOTS;
    char text[FEATURE_SIZE];
    json_string(json_member(options, "share"), text, sizeof text);
    to_lower(text);
    for (const char *kind = text; kind; kind = strchr(kind, ',')) {
        kind += kind != text;
        kind += strspn(kind, " ");
        if ((strncmp(kind, "user", 4) && strncmp(kind, "host", 4)) ||
            !strchr(",", kind[4 + strspn(kind + 4, " ")]))
            return (long)clamp(0, count, MAX_LOCK_SLOTS);
    }
    if (json_string(json_member(options, "share_limit"), text, sizeof text) &&
        !text[strspn(text, "0123456789")])
        programs = json_number(text, MAX_LOCK_SLOTS);
    return (long)clamp(0, count * programs, MAX_LOCK_SLOTS);
}

/* Build the path of an offline seat's file in a PATH_SIZE buffer. It is empty if it is too long. */
static const char *seat_file_path(const struct client *client, const char *id, const char *ending,
                                  char *into) {
    if (snprintf(into, PATH_SIZE, "%s/%s%s", client->directory, id, ending) >= PATH_SIZE) *into = 0;
    return into;
}

/* Write a fingerprint that distinguishes a file from its copies into a 48-byte buffer. It is empty
   if the file does not exist. */
static const char *file_fingerprint(const struct client *client, const char *id, const char *ending,
                                    char *into) {
    char path[PATH_SIZE];
    uint64_t place, came;
    *into = 0;
    if (file_identity(seat_file_path(client, id, ending, path), &place, &came))
        snprintf(into, 48, "%" PRIu64 ".%" PRIu64, place, came);
    return into;
}

/* Keep others from changing the seat files until `unlock_store`. Returns NOT_LOCKED if that fails,
   which must not prevent a renewal or a return. Never call this with the global lock held. */
static intptr_t lock_store(const struct client *client) {
    char path[PATH_SIZE];
    intptr_t file = NOT_LOCKED;
    double deadline = clock_s() + STORE_LOCK_S;
    seat_file_path(client, "files", ".lock", path);
    while (!lock_file(path, MUST_BE_WRITABLE, &file) && clock_s() < deadline) nap();
    return file;
}

static void unlock_store(intptr_t file) {
    if (file != NOT_LOCKED) unlock_file(file);
}

static int was_checked_in(const struct client *client, const char *id) {
    char mark[48];
    return *file_fingerprint(client, id, ".returning", mark) ||
           *file_fingerprint(client, id, ".returned", mark);
}

/* Return whether the pool still holds the seats, as far as this machine knows. If not, the file may
   have been restored from a backup. */
static int is_confirmed(const struct client *client, const struct saved_seat *saved) {
    char mark[48];
    return *saved->held && !strcmp(saved->held, file_fingerprint(client, saved->id, ".held", mark));
}

static void parse_activation_state(const char *object, struct activation_state *state) {
    char problem[2000];
    state->entered_s = clamp(0, json_number(json_member(object, "entered_s"), 0), 1e12);
    state->budget_s = clamp(0, json_number(json_member(object, "budget_s"), 0), 1e12);
    state->waited_s = clamp(0, json_number(json_member(object, "waited_s"), 0), 1e12);
    state->waited_since_s = clamp(0, json_number(json_member(object, "waited_since_s"), 0), 1e12);
    json_string(json_member(object, "refusal"), state->refusal, sizeof state->refusal);
    json_string(json_member(object, "problem"), problem, sizeof problem);
    set_error(&state->problem, 0, "%s", problem);
}

/* Parse a seat file: one line of JSON, then one line with its hash. Returns 0 if it is corrupt. */
static int parse_saved(char *text, struct saved_seat *saved) {
    char *check = strchr(text, '\n'), hash[65];
    unsigned char digest[32];
    if (!check || !CAN_PROVE) return 0; /* leave the seat to programs that can verify it */
    sha256_of(text, (size_t)(check - text), digest);
    *check++ = 0;
    to_hex(digest, 32, hash);
    const char *file = json_validate(text), *moment = json_member(file, "moment"),
               *flag = json_member(file, "by_text");
    if (strncmp(skip_space(check), hash, 64) || *skip_space(skip_space(check) + 64)) return 0;
    saved->ticket = copy_value(json_member(file, "ticket"));
    saved->signed_text = copy_value(json_member(file, "signed"));
    saved->by_text = flag && *flag == 't';
    read_payment(&saved->paid, file);
    parse_activation_state(json_member(file, "activation"), &saved->activation);
    saved->asked_s = json_number(json_member(file, "asked_s"), -1);
    saved->moment.seen_s = json_number(json_member(moment, "seen_s"), -1);
    saved->moment.steady_s = json_number(json_member(moment, "steady_s"), -1);
    saved->moment.ahead_s = json_number(json_member(moment, "ahead_s"), 0);
    json_string(json_member(moment, "boot"), saved->moment.boot, sizeof saved->moment.boot);
    json_string(json_member(moment, "session"), saved->moment.session, BOOT_ID_SIZE);
    json_string(json_member(file, "held"), saved->held, sizeof saved->held);
    double times[] = {saved->asked_s, saved->moment.seen_s, saved->moment.steady_s,
                      saved->moment.ahead_s + 5e11};
    for (int i = 0; i < 4; i++)
        if (!(times[i] >= 0 && times[i] < 1e12)) return 0;
    return saved->ticket && (saved->signed_text || !json_member(file, "signed"));
}

/* Remember `text`, which could not replace the `.seat` file of `saved`. This takes the text. */
static void keep_unsaved(const struct client *client, const struct saved_seat *saved,
                         struct text *text) {
    struct unsaved_file **at = (struct unsaved_file **)(uintptr_t)&client->unsaved;
    char mark[48];
    file_fingerprint(client, saved->id, ".seat", mark);
    if (*saved->mark && strcmp(saved->mark, mark)) return; /* another process has replaced it */
    lock();
    while (*at && strcmp((*at)->id, saved->id)) at = &(*at)->next;
    if (*at || (*at = calloc(1, sizeof **at))) {
        strcpy((*at)->id, saved->id), strcpy((*at)->mark, mark);
        free((*at)->text);
        (*at)->text = text->data, text->data = NULL;
    }
    unlock();
}

/* Append what `keep_unsaved` has for the file with `saved->mark`. Returns 0 if there is nothing. */
static int read_unsaved(const struct client *client, const struct saved_seat *saved,
                        struct text *into) {
    lock();
    for (const struct unsaved_file *file = client->unsaved; file; file = file->next)
        if (!strcmp(file->id, saved->id) && !strcmp(file->mark, saved->mark)) add(into, file->text);
    unlock();
    return into->data && !into->failed;
}

/* Load one of an offline seat's files, and update its clock reading. Returns 0 if the file is
   corrupt or missing. */
static int read_saved(const struct client *client, const char *id, const char *ending,
                      struct saved_seat *saved) {
    struct text text = {0};
    char path[PATH_SIZE];
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    int good = *file_fingerprint(client, id, ending, saved->mark) &&
               (read_unsaved(client, saved, &text) ||
                read_file(seat_file_path(client, id, ending, path), &text)) &&
               parse_saved(text.data, saved);
    free(text.data);
    if (good) update_reading(saved);
    else free_saved(saved);
    return good;
}

/* If `name` is an ID followed by `ending`, copy the ID into ID_SIZE bytes and return 1. */
static int parse_file_name(const char *name, const char *ending, char *id) {
    size_t length = strlen(name), rest = strlen(ending);
    if (length <= rest || length - rest >= ID_SIZE || strcmp(name + length - rest, ending))
        return 0;
    snprintf(id, ID_SIZE, "%.*s", (int)(length - rest), name);
    return 1;
}

/* An iterator over the readable files with one ending. It must be run to its end. */
struct saved_walk {
    const struct client *client;
    const char *ending;
    struct text names;
    size_t at;
};

/* Replace `saved` with the contents of the next file. Returns 0 at the end. */
static int next_saved(struct saved_walk *walk, struct saved_seat *saved) {
    char id[ID_SIZE];
    free_saved(saved);
    if (!walk->at) list_directory(walk->client->directory, &walk->names);
    while (walk->names.data && walk->at < walk->names.size) {
        const char *name = walk->names.data + walk->at;
        walk->at += strlen(name) + 1;
        if (parse_file_name(name, walk->ending, id) &&
            read_saved(walk->client, id, walk->ending, saved))
            return 1;
    }
    free(walk->names.data);
    return 0;
}

static int is_for_feature(const struct saved_seat *saved, const char *feature) {
    char found[FEATURE_SIZE];
    return json_string(json_member(saved->ticket, "feature"), found, sizeof found) &&
           !strcmp(found, feature);
}

/* Return whether a vendor's activation service issued the ticket. Its `pool` is then a URL. */
static int is_activation(const struct saved_seat *saved) {
    char pool[URL_SIZE];
    json_string(json_member(saved->ticket, "pool"), pool, sizeof pool);
    return strstr(pool, "://") != NULL;
}

/* Create a directory and its parents. A failure shows when a file is written there. */
static void make_directories(const char *directory) {
    char path[PATH_SIZE];
    for (size_t length = 1; length <= strlen(directory); length++) {
        if (!strchr("/\\", directory[length])) continue; /* also matches the final NUL */
        snprintf(path, sizeof path, "%.*s", (int)length, directory);
        make_directory(path);
    }
}

static int rename_saved(const struct client *client, const char *id, const char *from,
                        const char *to) {
    char old_path[PATH_SIZE], new_path[PATH_SIZE];
    return move_file(seat_file_path(client, id, from, old_path),
                     seat_file_path(client, id, to, new_path));
}

static void remove_saved(const struct client *client, const char *id, const char *ending) {
    char path[PATH_SIZE];
    remove_file(seat_file_path(client, id, ending, path));
}

/* Delete all files of an offline checkout. */
static void forget_saved(const struct client *client, const char *id) {
    struct text names = {0};
    size_t length = strlen(id);
    list_directory(client->directory, &names);
    for (size_t at = 0; names.data && at < names.size; at += strlen(names.data + at) + 1)
        if (!strncmp(names.data + at, id, length) && names.data[at + length] == '.')
            remove_saved(client, id, names.data + at + length);
    free(names.data);
}

/* Delete a checkout whose file has expired. Returns 0 if it was renewed in the meantime. */
static int forget_if_expired(const struct client *client, const char *id, const char *ending) {
    struct saved_seat stored;
    intptr_t store = lock_store(client);
    int is_read = read_saved(client, id, ending, &stored);
    int is_renewed = is_read && offline_time_left(&stored) > 0;
    if (is_read && !is_renewed) forget_saved(client, id);
    unlock_store(store);
    free_saved(&stored);
    return !is_renewed;
}

/* Write a seat file atomically, and return whether that succeeded. Times are never rounded in the
   holder's favor. If another process has rewritten the file since it was read, its version is kept,
   because it may be a renewal by an earlier release, which does not use `lock_store`. */
static int write_saved(const struct client *client, const struct saved_seat *saved,
                       const char *ending) {
    const struct clock_reading *moment = &saved->moment;
    const struct activation_state *state = &saved->activation;
    struct text text = {0};
    unsigned char digest[32];
    char hash[65], temporary[NONCE_SIZE + 5] = ".", mark[48], path[PATH_SIZE];
    int written = 0;
    add_json(&text, "{'ticket':"), add(&text, saved->ticket);
    add_json(&text, ",'asked_s':%,'moment':{'seen_s':%,'steady_s':%,'boot':?,'ahead_s':%",
             saved->asked_s, moment->seen_s + 0.001, moment->steady_s, moment->boot,
             moment->ahead_s);
    add_json(&text, ",'session':?}", moment->session);
    if (saved->signed_text) add_json(&text, ",'signed':"), add(&text, saved->signed_text);
    if (saved->by_text) add_json(&text, ",'by_text':true");
    if (*saved->paid.feature)
        add_json(&text, ",'paid':{'feature':?,'count':#}", saved->paid.feature,
                 (double)saved->paid.units);
    if (is_activation(saved))
        add_json(&text,
                 ",'activation':{'entered_s':%,'problem':?,'refusal':?,'budget_s':%,'waited_s':%,"
                 "'waited_since_s':%}",
                 state->entered_s, state->problem.text, state->refusal, state->budget_s,
                 state->waited_s, state->waited_since_s);
    add_json(&text, ",'held':?}", saved->held);
    if (text.data && make_nonce(temporary + 1)) {
        sha256_of(text.data, text.size, digest);
        to_hex(digest, 32, hash);
        add(&text, "\n"), add(&text, hash), add(&text, "\n");
        seat_file_path(client, saved->id, strcat(temporary, ".new"), path);
        written = !text.failed && write_file(path, text.data, text.size) &&
                  (!*saved->mark ||
                   !strcmp(saved->mark, file_fingerprint(client, saved->id, ending, mark))) &&
                  rename_saved(client, saved->id, temporary, ending);
        if (!written) remove_file(path);
        if (!written && !text.failed && is_activation(saved) && !strcmp(ending, ".seat"))
            keep_unsaved(client, saved, &text);
    }
    free(text.data);
    return written;
}

static const char *slot_path(const struct client *client, const char *id, long number, char *into) {
    char ending[32];
    snprintf(ending, sizeof ending, ".%ld.lock", number);
    return seat_file_path(client, id, ending, into);
}

/* Save seats that the pool has just confirmed, along with their `.held` marker file, and the lock
   files, which a process in a read-only sandbox could not create. */
static int write_confirmed(const struct client *client, struct saved_seat *saved) {
    char path[PATH_SIZE];
    for (long number = count_lock_slots(saved, NULL); number > 0; number--)
        create_empty_file(slot_path(client, saved->id, number, path));
    if (!*file_fingerprint(client, saved->id, ".held", saved->held))
        write_file(seat_file_path(client, saved->id, ".held", path), "", 0);
    file_fingerprint(client, saved->id, ".held", saved->held);
    return write_saved(client, saved, ".seat");
}

static double ticket_end_s(const struct saved_seat *saved) {
    return json_number(json_member(saved->ticket, "until"), 0);
}

/* Carry an activation's state over to its new ticket, whose trusted time starts again. */
static void keep_activation_state(struct saved_seat *fresh, const struct saved_seat *stored) {
    struct activation_state *state = &fresh->activation, old = stored->activation;
    double shift_s = fresh->moment.seen_s - stored->moment.seen_s;
    state->entered_s = max_of(state->entered_s, old.entered_s);
    state->budget_s = old.budget_s + shift_s, state->waited_since_s = old.waited_since_s + shift_s;
    state->waited_s = old.waited_s;
}

/* Save the pool's response to the request or renewal of `previous`. A longer renewal that was saved
   in the meantime stays, unless `previous` is NULL. Returns LICRAFT_LOST if the seats were returned
   in the meantime, and LICRAFT_FAILED if they cannot be saved. */
static int save_grant(const struct client *client, struct saved_seat *fresh,
                      const struct saved_seat *previous) {
    struct saved_seat stored = {0};
    char mark[48];
    intptr_t store = lock_store(client);
    int code = LICRAFT_OK, is_returning = *file_fingerprint(client, fresh->id, ".returning", mark);
    const char *ending = is_returning ? ".returning" : ".seat";
    if (*file_fingerprint(client, fresh->id, ".returned", mark)) {
        code = LICRAFT_LOST;
    } else if (!read_saved(client, fresh->id, ending, &stored) || !previous ||
               ticket_end_s(&stored) <= max_of(ticket_end_s(previous), ticket_end_s(fresh))) {
        if (stored.ticket) keep_activation_state(fresh, &stored);
        if (!(is_returning ? write_saved(client, fresh, ending) : write_confirmed(client, fresh)))
            code = LICRAFT_FAILED;
    }
    unlock_store(store);
    free_saved(&stored);
    return code;
}

/* Mark offline seats as returned on this machine, because the pool no longer holds them. */
static void mark_returned(const struct client *client, const char *id) {
    intptr_t store = lock_store(client);
    rename_saved(client, id, ".returning", ".returned");
    rename_saved(client, id, ".seat", ".returned");
    remove_saved(client, id, ".held");
    unlock_store(store);
}

/* Disable seats before their return is sent. Returns 0 if that fails. */
static int begin_return(const struct client *client, const char *id) {
    intptr_t store = lock_store(client);
    int is_renamed = rename_saved(client, id, ".seat", ".returning");
    if (is_renamed) remove_saved(client, id, ".held");
    unlock_store(store);
    return is_renamed;
}

/* Make seats usable again after a return that the pool did not execute. */
static void undo_return(const struct client *client, const char *id, int was_confirmed) {
    struct saved_seat stored = {0};
    intptr_t store = lock_store(client);
    if (rename_saved(client, id, ".returning", ".seat") && was_confirmed &&
        read_saved(client, id, ".seat", &stored) && !stored.moment.unsure)
        write_confirmed(client, &stored);
    unlock_store(store);
    free_saved(&stored);
}

/* Take one lock file per requested seat. Returns 1 on success, 0 if other processes are using too
   many of the seats, or -1 on error. */
static int lock_slots(const struct saved_seat *saved, struct seat *seat) {
    char path[PATH_SIZE];
    long places = count_lock_slots(saved, NULL), count = 0;
    /* With a vendor key, the seat has the signed options, and the pool cannot allow more sharing.
     */
    if (seat->options) places = (long)min_of(places, count_lock_slots(saved, seat->options));
    if (seat->count > places) return 0;
    intptr_t *locks = calloc((size_t)seat->count, sizeof *locks);
    int locked = locks ? 0 : -1;
    for (long number = 1; number <= places && count < seat->count && locked >= 0; number++) {
        slot_path(seat->client, saved->id, number, path);
        locked = lock_file(path, MAY_BE_READ_ONLY, &locks[count]);
        count += locked > 0;
    }
    if (count == seat->count) return seat->locks = locks, 1;
    while (count) unlock_file(locks[--count]);
    free(locks);
    return locked < 0 ? -1 : 0;
}
