/* ---- The record of how much of a trial this machine has used ----
   licraft/offline/trial_clock.py specifies it. All clients on a machine share the records. */

#define TRIAL_NAME_BYTES 16
#define MAX_RECORD_BYTES 128
#define FAR_AHEAD_S (180 * DAY_S)   /* a clock that jumps this far past an end may be wrong */
#define CLOCK_IS_SET_S 1735689600.0 /* a clock that shows a time before 2025 is not set yet */

/* When a trial started, and how much of it was used at `steady_s` of the boot `boot`. */
struct trial_record {
    double start_s, used_s, steady_s;
    char boot[65]; /* `-` if unknown */
};

/* Write the name of a trial's record into 33 bytes. `key` is the index of the signing key. */
static void format_trial_name(const struct client *client, int key, const char *code_id,
                              char *into) {
    struct machine here;
    char text[ID_SIZE + 50];
    unsigned char digest[32];
    snprintf(text, sizeof text, "licraft trial %.16s %.128s %.9s", client->fingerprints + 17 * key,
             code_id, find_machine(&here)->legacy.entries[0]);
    sha256_of(text, strlen(text), digest);
    to_hex(digest, TRIAL_NAME_BYTES, into);
}

/* Append the path of the user's or the machine's copy of a record, if there is a place for it. */
static void add_trial_path(struct text *path, const char *name, int is_machine_wide) {
    if (is_machine_wide) add_machine_trial_prefix(path);
    else add_state_path(path, "trials" SLASH);
    if (path->size) add(path, name);
}

/* Parse the content of a record file. Returns 0 if it is damaged. */
static int parse_trial_record(const char *text, struct trial_record *record) {
    char start[16], used[16], steady[16], again[MAX_RECORD_BYTES];
    if (sscanf(text, "1 %15[" DIGITS "] %15[" DIGITS "] %15[" DIGITS "] %64s", start, used, steady,
               record->boot) != 4)
        return 0;
    record->start_s = json_number(start, 0), record->used_s = json_number(used, 0);
    record->steady_s = json_number(steady, 0);
    snprintf(again, sizeof again, "1 %s %s %s %s\n", start, used, steady, record->boot);
    return !strcmp(text, again);
}

/* Initialize a record with no time used, and with the current uptime and boot ID. */
static void begin_record(struct trial_record *record, double start_s) {
    struct clock_reading clocks;
    read_clocks(&clocks);
    record->start_s = start_s, record->used_s = 0;
    record->steady_s = (double)(long long)clocks.steady_s;
    strcpy(record->boot, *clocks.boot ? clocks.boot : "-");
}

/* Return how far this process's clock is ahead of the kernel's, as under `faketime`. */
static double read_clock_shift_s(void) {
    struct text status = {0};
    const char *booted = read_file("/proc/stat", &status) ? strstr(status.data, "\nbtime ") : NULL;
    double shift_s = booted ? (double)time(NULL) - uptime_s() - json_number(booted + 7, 0) : 0;
    free(status.data);
    return shift_s > DAY_S || shift_s < -DAY_S ? shift_s : 0;
}

/* Add a saved copy and the uptime since then to `now`, which has the current uptime and boot ID. A
   trial that began before the clock was set gets its start from `now_s`. */
static void merge_trial_record(struct trial_record *now, struct trial_record *copy, double now_s) {
    double passed_s = !strcmp(now->boot, copy->boot) ? max_of(0, now->steady_s - copy->steady_s)
                      : strcmp(now->boot, "-") && strcmp(copy->boot, "-") ? now->steady_s
                                                                          : 0;
    if (copy->start_s < CLOCK_IS_SET_S && now_s >= CLOCK_IS_SET_S) {
        /* An earlier release may have counted the jump as use. */
        if (copy->start_s + copy->used_s >= CLOCK_IS_SET_S)
            copy->start_s += copy->used_s, copy->used_s = 0;
        else copy->start_s = max_of(CLOCK_IS_SET_S, now_s - copy->used_s - passed_s);
    }
    now->start_s = min_of(now->start_s, copy->start_s);
    now->used_s = max_of(now->used_s, copy->used_s + passed_s);
}

static void follow_wall_clock(struct trial_record *record, double now_s) {
    if (now_s >= CLOCK_IS_SET_S) record->used_s = max_of(record->used_s, now_s - record->start_s);
}

static int is_clock_set_back(const struct trial_record *record, double now_s) {
    return now_s < record->start_s + record->used_s - DAY_S;
}

static int write_trial_record(char *path, const struct trial_record *record) {
    char line[2 * MAX_RECORD_BYTES], random[NONCE_SIZE], temporary[PATH_SIZE];
    char *slash = strrchr(path, *SLASH);
    if (!make_nonce(random) || snprintf(temporary, PATH_SIZE, "%s.%s", path, random) >= PATH_SIZE)
        return 0;
    *slash = 0, make_directories(path), *slash = *SLASH;
    snprintf(line, sizeof line, "1 %.0f %.0f %.0f %s\n", record->start_s, record->used_s,
             record->steady_s, record->boot);
    return replace_public_file(path, temporary, line);
}

/* Whose machine-wide copy of a record counts. */
enum record_owner { ANY_OWNER, TRUSTED_OWNER };

/* Read the user's or the machine's copy of a record. Returns 0 if it is missing or damaged. */
static int read_copy(const char *name, const char *suffix, int is_machine_wide,
                     enum record_owner owner, struct trial_record *copy) {
    struct text path = {0}, content = {0};
    add_trial_path(&path, name, is_machine_wide);
    if (path.size) add(&path, suffix);
    int found = path.data &&
                (!is_machine_wide || owner == ANY_OWNER || is_trusted_file(path.data)) &&
                !read_regular_file(path.data, MAX_RECORD_BYTES, 0, &content) &&
                parse_trial_record(content.data, copy);
    free(path.data);
    free(content.data);
    return found;
}

/* Merge the copies of a record. Returns 0 if there is none; the record then starts at `now_s`. */
static int read_copies(const char *name, const char *suffix, double now_s, enum record_owner owner,
                       struct trial_record *record) {
    int found = 0;
    begin_record(record, FOREVER_S);
    for (int i = 0; i < 2; i++) {
        struct trial_record copy;
        if (read_copy(name, suffix, i, owner, &copy))
            merge_trial_record(record, &copy, now_s), found = 1;
    }
    if (!found) record->start_s = now_s;
    return found;
}

/* Write all copies of a record. Returns whether any was saved. */
static int write_copies(const char *name, const char *suffix, const struct trial_record *record) {
    int written = 0;
    for (int i = 0; i < 2; i++) {
        struct text path = {0};
        add_trial_path(&path, name, i);
        if (path.size) add(&path, suffix);
        written |= path.data && write_trial_record(path.data, record);
        free(path.data);
    }
    return written;
}

/* A trial's record, and the one that applies if the clock turns out to have been ahead. */
struct trial {
    struct trial_record saved, fallback;
    int is_new, has_fallback;
};

/* Return whether a clock that went back may be right now. An ended trial stays ended. */
static int may_be_corrected(const struct trial_record *record, double now_s, double length_s) {
    int has_ended = record->used_s >= length_s && record->used_s < length_s + FAR_AHEAD_S;
    return !has_ended && now_s >= CLOCK_IS_SET_S && read_clock_shift_s() >= 0;
}

/* Replace an unknown boot ID with the session, if there is one. An equal one proves the boot. */
static struct trial_record with_session(struct trial_record record) {
    char session[BOOT_ID_SIZE] = "";
    if (!strcmp(record.boot, "-")) read_boot_session(session);
    if (*session) strcpy(record.boot, session);
    return record;
}

/* Read what `write_boot_record` has saved in this boot, plus the uptime since. Returns 0 if there
   is nothing. */
static int read_boot_record(const char *name, struct trial_record *record) {
    int found = 0;
    begin_record(record, FOREVER_S);
    struct trial_record copy, now = with_session(*record);
    for (int i = 0; i < 2 && strcmp(now.boot, "-"); i++)
        if (read_copy(name, ".boot", i, ANY_OWNER, &copy) && !strcmp(copy.boot, now.boot))
            merge_trial_record(&now, &copy, 0), found = 1;
    record->start_s = now.start_s, record->used_s = now.used_s;
    return found;
}

static void write_boot_record(const char *name, struct trial_record record) {
    record = with_session(record);
    write_copies(name, ".boot", &record);
}

static struct trial_record read_across_boots(const char *name, double now_s, double length_s,
                                             struct trial *trial) {
    struct trial_record counted, proven, *record = &trial->saved, *fallback = &trial->fallback;
    trial->is_new = !read_copies(name, "", now_s, ANY_OWNER, &counted);
    trial->has_fallback = read_copies(name, ".fallback", 0, ANY_OWNER, fallback);
    *record = counted;
    follow_wall_clock(record, now_s);
    if (counted.used_s < min_of(record->used_s - DAY_S, length_s + FAR_AHEAD_S)) {
        /* Either the machine was off, or the clock is ahead. */
        *fallback = counted, trial->has_fallback = 1;
    } else if (is_clock_set_back(record, now_s) && may_be_corrected(record, now_s, length_s)) {
        double start_s = record->start_s;
        if (trial->has_fallback) start_s = min_of(start_s, fallback->start_s);
        int is_long_before = now_s < start_s - length_s && record->used_s < length_s;
        if ((!trial->has_fallback && record->used_s < DAY_S) ||
            (is_long_before && read_boot_record(name, &proven))) {
            /* The clock was ahead at the first start. */
            *fallback = *record, trial->has_fallback = 1;
            fallback->start_s = now_s - record->used_s;
        }
        if (trial->has_fallback && !is_clock_set_back(fallback, now_s)) {
            follow_wall_clock(fallback, now_s);
            record->used_s = fallback->used_s;
            return *fallback;
        }
    }
    return *record;
}

/* Read a trial's records without writing anything, and return the one that applies. It omits the
   time that a wrong clock has added in this boot. */
static struct trial_record peek_trial(const char *name, double now_s, double length_s,
                                      struct trial *trial) {
    struct trial_record proven, record = read_across_boots(name, now_s, length_s, trial);
    if (!read_boot_record(name, &proven) || is_clock_set_back(&proven, now_s)) return record;
    if (record.start_s < proven.start_s) return record; /* an older use of this trial counts */
    follow_wall_clock(&proven, now_s);
    if (proven.used_s >= record.used_s || read_clock_shift_s() < 0) return record;
    if (proven.used_s < trial->fallback.used_s) trial->fallback = proven;
    trial->saved.used_s = proven.used_s;
    return proven;
}

/* Start a trial or update its record. Returns 0 if a new record cannot be saved anywhere. */
static int advance_trial(const char *name, double now_s, double length_s,
                         struct trial_record *record) {
    struct trial trial;
    *record = peek_trial(name, now_s, length_s, &trial);
    if (trial.has_fallback) write_copies(name, ".fallback", &trial.fallback);
    struct trial_record proven;
    int has_proof = read_boot_record(name, &proven);
    int is_kept = has_proof && proven.start_s == record->start_s && proven.used_s <= record->used_s;
    if (!is_kept && !is_clock_set_back(record, now_s)) write_boot_record(name, *record);
    else if (has_proof) write_boot_record(name, proven);
    return write_copies(name, "", &trial.saved) || !trial.is_new;
}
