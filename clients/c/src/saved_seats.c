/* ---- The files of offline seats: licraft/offline/saved_seats.py describes them ---- */

#define BEHIND_S 600.0 /* so much a clock may be behind until a time server corrects it */
#define MAX_PLACES 200

/* A time that was seen, and the clocks at that moment: licraft/offline/machine_time.py. */
struct moment {
    double seen_s, steady_s, ahead_s;
    int unsure;
    char boot[64];
};

/* What a `.seat` file says. The seats are good from `asked_s` on, for as long as the ticket says.
 */
struct saved {
    char id[ID_SIZE], held[48];
    char mark[48]; /* of the file that it was read from; empty: it is the pool's answer */
    char *ticket, *signed_text; /* JSON: an object, and a string or NULL */
    int by_text;
    double asked_s;
    struct moment moment;
    double read_at; /* no later than that moment, by the client's clock */
};

static void free_saved(struct saved *saved) {
    free(saved->ticket);
    free(saved->signed_text);
    saved->ticket = saved->signed_text = NULL;
}

static char *copy_value(const char *value) {
    struct text text = {0};
    if (value) add_value(&text, value);
    return text.data;
}

/* The first moment, for which the wall clock is believed. */
static void first_moment(struct moment *moment) {
    struct text boot = {0};
    memset(moment, 0, sizeof *moment);
    if (read_file("/proc/sys/kernel/random/boot_id", &boot))
        snprintf(moment->boot, sizeof moment->boot, "%.*s", (int)strcspn(boot.data, "\n"),
                 boot.data);
    free(boot.data);
    moment->seen_s = wall_s(), moment->steady_s = uptime_s();
}

/* The moment behind `last`, which is never before it, from the clocks that `now` has. */
static void follow(const struct moment *last, struct moment *now) {
    int restarted =
        now->steady_s < last->steady_s - UPTIMES_DIFFER_S || strcmp(now->boot, last->boot);
    double wall = now->seen_s, told_s = wall + last->ahead_s;
    double least_s = last->seen_s + most(0, now->steady_s - (restarted ? 0 : last->steady_s));
    now->seen_s = *now->boot && !restarted ? least_s : most(least_s, told_s);
    now->ahead_s = now->seen_s - wall;
    now->unsure = restarted && told_s < last->seen_s - BEHIND_S;
}

static void catch_up(struct saved *saved) {
    struct moment last = saved->moment;
    saved->read_at = clock_s();
    first_moment(&saved->moment);
    follow(&last, &saved->moment);
}

static double length_of(const struct saved *saved) {
    return within(0,
                  number_of(member(saved->ticket, "until"), 0) -
                      number_of(member(saved->ticket, "taken"), 0),
                  MAX_TTL_S);
}

static double time_left(const struct saved *saved) {
    return least(saved->asked_s - saved->moment.seen_s + length_of(saved), MAX_TTL_S);
}

/* The end of the seats, as the clock on the wall will show it. */
static const char *until_of(const struct saved *saved, char *into) {
    return iso(saved->asked_s + length_of(saved) - saved->moment.ahead_s, into);
}

/* How many programs may use the seats at once: more if the license lets those of one user on one
   machine share a seat. */
static long places_of(const struct saved *saved) {
    const char *options = member(saved->ticket, "options");
    double count = number_of(member(saved->ticket, "count"), 0), programs = MAX_PLACES;
    char text[FEATURE_SIZE];
    string_of(member(options, "share"), text, sizeof text);
    to_lower(text);
    for (const char *kind = text; kind; kind = strchr(kind, ',')) {
        kind += kind != text;
        kind += strspn(kind, " ");
        if ((strncmp(kind, "user", 4) && strncmp(kind, "host", 4)) ||
            !strchr(",", kind[4 + strspn(kind + 4, " ")]))
            return (long)within(0, count, MAX_PLACES);
    }
    if (string_of(member(options, "share_limit"), text, sizeof text) &&
        !text[strspn(text, "0123456789")])
        programs = number_of(text, MAX_PLACES);
    return (long)within(0, count * programs, MAX_PLACES);
}

/* The path of one of the files of some seats, in PATH_SIZE bytes; an empty one if it is longer. */
static const char *file_of(const struct client *client, const char *id, const char *ending,
                           char *into) {
    if (snprintf(into, PATH_SIZE, "%s/%s%s", client->folder, id, ending) >= PATH_SIZE) *into = 0;
    return into;
}

/* Tell a file from its copies, in 48 bytes; the text is empty if there is no such file. */
static const char *mark_of_file(const struct client *client, const char *id, const char *ending,
                                char *into) {
    char path[PATH_SIZE];
    uint64_t place, came;
    *into = 0;
    if (place_of_file(file_of(client, id, ending, path), &place, &came))
        snprintf(into, 48, "%" PRIu64 ".%" PRIu64, place, came);
    return into;
}

static int was_given_back(const struct client *client, const char *id) {
    char mark[48];
    return *mark_of_file(client, id, ".returning", mark) ||
           *mark_of_file(client, id, ".returned", mark);
}

/* Whether the pool keeps the seats as far as this machine knows. If not, the file may be a copy
   from a backup. */
static int is_held(const struct client *client, const struct saved *saved) {
    char mark[48];
    return *saved->held && !strcmp(saved->held, mark_of_file(client, saved->id, ".held", mark));
}

/* Read the content of a file: a line of JSON, and a line with its hash. Returns 0 if it is damaged.
 */
static int parse_saved(char *text, struct saved *saved) {
    char *check = strchr(text, '\n'), hash[65];
    unsigned char digest[32];
    if (!check || !sha256_of(text, (size_t)(check - text), digest)) return 0;
    *check++ = 0;
    to_hex(digest, 32, hash);
    const char *file = json(text), *moment = member(file, "moment"),
               *flag = member(file, "by_text");
    if (strncmp(blank(check), hash, 64) || *blank(blank(check) + 64)) return 0;
    saved->ticket = copy_value(member(file, "ticket"));
    saved->signed_text = copy_value(member(file, "signed"));
    saved->by_text = flag && *flag == 't';
    saved->asked_s = number_of(member(file, "asked_s"), -1);
    saved->moment.seen_s = number_of(member(moment, "seen_s"), -1);
    saved->moment.steady_s = number_of(member(moment, "steady_s"), -1);
    saved->moment.ahead_s = number_of(member(moment, "ahead_s"), 0);
    string_of(member(moment, "boot"), saved->moment.boot, sizeof saved->moment.boot);
    string_of(member(file, "held"), saved->held, sizeof saved->held);
    double times[] = {saved->asked_s, saved->moment.seen_s, saved->moment.steady_s,
                      saved->moment.ahead_s + 5e11};
    for (int i = 0; i < 4; i++)
        if (!(times[i] >= 0 && times[i] < 1e12)) return 0;
    return saved->ticket && (saved->signed_text || !member(file, "signed"));
}

/* Read the seats with an id, as they are now. Returns 0 if their file is damaged or gone. */
static int read_saved(const struct client *client, const char *id, struct saved *saved) {
    struct text text = {0};
    char path[PATH_SIZE];
    memset(saved, 0, sizeof *saved);
    snprintf(saved->id, sizeof saved->id, "%s", id);
    mark_of_file(client, id, ".seat", saved->mark);
    int good =
        read_file(file_of(client, id, ".seat", path), &text) && parse_saved(text.data, saved);
    free(text.data);
    if (good) catch_up(saved);
    else free_saved(saved);
    return good;
}

/* Write the file of some seats: a crash leaves the old one or the new one. No time is rounded in
   their favor. If another program has written it since it was read, that may be a renewal, and
   stays. */
static void save(const struct client *client, const struct saved *saved) {
    const struct moment *moment = &saved->moment;
    struct text text = {0};
    unsigned char digest[32];
    char hash[65], ending[NONCE_SIZE + 5] = ".", mark[48], path[PATH_SIZE], fresh[PATH_SIZE];
    put(&text, "{'ticket':"), add(&text, saved->ticket);
    put(&text, ",'asked_s':%,'moment':{'seen_s':%,'steady_s':%,'boot':?,'ahead_s':%}",
        saved->asked_s, moment->seen_s + 0.001, moment->steady_s, moment->boot, moment->ahead_s);
    if (saved->signed_text) put(&text, ",'signed':"), add(&text, saved->signed_text);
    if (saved->by_text) put(&text, ",'by_text':true");
    put(&text, ",'held':?}", saved->held);
    if (text.data && sha256_of(text.data, text.size, digest) && make_nonce(ending + 1)) {
        to_hex(digest, 32, hash);
        add(&text, "\n"), add(&text, hash), add(&text, "\n");
        file_of(client, saved->id, strcat(ending, ".new"), fresh);
        if (text.failed || !write_file(fresh, text.data, text.size) ||
            (*saved->mark && strcmp(saved->mark, mark_of_file(client, saved->id, ".seat", mark))) ||
            !move_file(fresh, file_of(client, saved->id, ".seat", path)))
            remove_file(fresh);
    }
    free(text.data);
}

/* Save seats of which the pool has just said that it keeps them. */
static void save_held(const struct client *client, struct saved *saved) {
    char path[PATH_SIZE];
    if (!*mark_of_file(client, saved->id, ".held", saved->held))
        write_file(file_of(client, saved->id, ".held", path), "", 0);
    mark_of_file(client, saved->id, ".held", saved->held);
    save(client, saved);
}

/* Use seats no more on this machine: the pool does not keep them. */
static void give_up(const struct client *client, const char *id) {
    char path[PATH_SIZE], returned[PATH_SIZE];
    move_file(file_of(client, id, ".seat", path), file_of(client, id, ".returned", returned));
    remove_file(file_of(client, id, ".held", path));
}

/* Lock a file for each of a seat's count. Returns 1, 0 if other programs use too many, or -1. */
static int take_places(const struct saved *saved, struct seat *seat) {
    char ending[32], path[PATH_SIZE];
    long places = places_of(saved), count = 0;
    if (seat->count > places) return 0;
    intptr_t *locks = calloc((size_t)seat->count, sizeof *locks);
    int locked = locks ? 0 : -1;
    for (long number = 1; number <= places && count < seat->count && locked >= 0; number++) {
        snprintf(ending, sizeof ending, ".%ld.lock", number);
        locked = lock_file(file_of(seat->client, saved->id, ending, path), &locks[count]);
        count += locked > 0;
    }
    if (count == seat->count) return seat->locks = locks, 1;
    while (count) unlock_file(locks[--count]);
    free(locks);
    return locked < 0 ? -1 : 0;
}
