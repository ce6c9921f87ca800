/* ---- Choosing a node-locked or trial code, as in licraft/client/local_codes.py ---- */

#define SOURCE_SIZE 111 /* how much of a path a message shows */

/* Why a file or code cannot be used, starting with what most likely explains a failure. */
enum cause {
    NO_CAUSE,
    UNSUPPORTED,
    OTHER_MACHINE,
    EXPIRED,
    NOT_STARTED,
    OTHER_TERMS,
    DAMAGED,
    OTHER_VENDOR,
    UNREADABLE,
    CLOCK_SET_BACK,
    TRIAL_NOT_SAVED,
    TRIAL_ENDED,
    POOL_LICENSE,
    OTHER_FEATURE,
    CAUSES
};

/* A license code that a search has found, or a file that has a problem. */
struct finding {
    struct finding *next;
    char source[SOURCE_SIZE];
    int is_named;      /* 0 if the file was only found in a default directory */
    char *code, *json; /* the code as a JSON string, and its unverified fields; NULL for a file */
    char id[ID_SIZE];  /* set once the signature is verified */
    int is_tried;
    enum cause cause;
    int is_relevant;       /* it was meant for this checkout, so a pool's error mentions it too */
    licraft_error problem; /* its text is a predicate whose subject is `source` */
};

/* One checkout's search through the local licenses. */
struct license_search {
    struct client *client;
    const char *version, *required;
    struct finding *findings, **last;
};

/* Return a field of a code, or NULL if it is missing or null. */
static const char *code_field(const struct finding *found, const char *name) {
    const char *value = json_member(found->json, name);
    return value && *value != 'n' ? value : NULL;
}

/* Return a date in a code as days since 1970, or `otherwise`. `text` must hold 16 bytes. */
static double code_day(const struct finding *found, const char *name, char *text,
                       double otherwise) {
    return json_string(code_field(found, name), text, 16) ? (double)parse_date(text) : otherwise;
}

static int is_code_for(const struct finding *found, const char *feature) {
    char name[FEATURE_SIZE];
    return is_local_code(found->json) &&
           json_string(code_field(found, "feature"), name, sizeof name) && !strcmp(name, feature);
}

/* Return the index of the vendor's key that signed a code, or -1. */
static int find_signer(const struct client *client, const char *code) {
    for (int key = 0; key < client->keys; key++) {
        char *json = decode_signed(code, client->vendor_keys + 32 * key, 1);
        if (json) return free(json), key;
    }
    return -1;
}

/* Copy a path into SOURCE_SIZE bytes. A long path loses its start, so the file's name remains. */
static const char *shorten_path(const char *path, char *into) {
    int is_long = strlen(path) >= SOURCE_SIZE;
    if (is_long) path += strlen(path) - (SOURCE_SIZE - 4);
    while (is_long && (*path & 0xc0) == 0x80) path++;
    return strcat(strcpy(into, is_long ? "..." : ""), path);
}

/* Add a finding, with a problem unless `cause` is NO_CAUSE. Returns NULL if out of memory. */
static struct finding *add_finding(struct license_search *search, const char *source, int is_named,
                                   enum cause cause, const char *text) {
    struct finding *found = *search->last = calloc(1, sizeof *found);
    if (!found) return NULL;
    search->last = &found->next;
    shorten_path(source, found->source);
    found->is_named = found->is_relevant = is_named, found->cause = cause;
    set_error(&found->problem, 0, "%s", text);
    return found;
}

/* Add the codes in the content of a file, which this function overwrites. */
static void read_codes(struct license_search *search, const char *source, int is_named,
                       struct text *content) {
    reduce_to_ascii(content);
    unwrap_text(content->data);
    const char *at = strstr(content->data, CODE_START);
    if (!at)
        add_finding(search, source, is_named, DAMAGED,
                    "is damaged or not a license file: it contains no license code");
    for (; at; at = strstr(at + 1, CODE_START)) {
        char *code = copy_code(at, "-"), *other = copy_code(at, "--");
        /* Only the signature tells what a long dash stands for. */
        if (other && (!code || (strcmp(code, other) && find_signer(search->client, other) >= 0)))
            free(code), code = other;
        else free(other);
        char *json = decode_signed(code, NULL, 0);
        struct finding *found =
            add_finding(search, source, is_named, json ? NO_CAUSE : DAMAGED,
                        "is damaged: a license code in it is incomplete or was changed");
        if (found && json) found->code = code, found->json = json;
        else free(code), free(json);
    }
}

static void read_license_file(struct license_search *search, const char *path, int is_named) {
    static const char *const problems[] = {"",
                                           "does not exist",
                                           "is a directory without a readable *.lic file",
                                           "cannot be read: not a regular file",
                                           "cannot be read: larger than 1024 KiB",
                                           "cannot be read: Permission denied",
                                           "cannot be read"};
    struct text content = {0};
    enum read_result result = read_regular_file(path, MAX_LICENSE_BYTES, 1, &content);
    if (result) add_finding(search, path, is_named, UNREADABLE, problems[result]);
    else read_codes(search, path, is_named, &content);
    free(content.data);
}

/* Read the license files in a directory. A path that the user named may also be a file. */
static void read_license_path(struct license_search *search, const char *path, int is_named) {
    struct text names = {0};
    char file[PATH_SIZE];
    list_directory(path, &names);
    const char *name = next_license_name(&names, "");
    if (!name && is_named) read_license_file(search, path, is_named);
    for (; name; name = next_license_name(&names, name))
        if (snprintf(file, sizeof file, "%s" SLASH "%s", path, name) < PATH_SIZE)
            read_license_file(search, file, is_named);
    free(names.data);
}

/* Read all local licenses: the `license` setting, $LICRAFT_LICENSE and the default directories. */
static void begin_search(struct license_search *search, struct client *client, const char *version,
                         const char *required) {
    struct text own = {0}, paths = {0};
    *search = (struct license_search){client, version, required, NULL, &search->findings};
    if (!client->proves) return;
    lock();
    if (client->given[LICENSE]) add(&own, client->given[LICENSE]);
    unlock();
    if (own.data && strstr(own.data, "LIC1."))
        read_codes(search, "the program's own license", 1, &own);
    else if (own.data && own.size) read_license_path(search, own.data, 1);
    add_variable(&paths, "LICRAFT_LICENSE");
    for (char *at = paths.data; at && *(at += strspn(at, PATH_SEPARATOR BLANKS "\""));) {
        char *path = at, *end = at + strcspn(at, PATH_SEPARATOR);
        at = *end ? end + 1 : end;
        while (strchr(BLANKS "\"", end[-1])) end--;
        *end = 0;
        read_license_path(search, path, 1);
    }
    for (int is_machine_wide = 0; is_machine_wide < 2; is_machine_wide++) {
        struct text directory = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) read_license_path(search, directory.data, 0);
        free(directory.data);
    }
    free(own.data);
    free(paths.data);
}

static void end_search(struct license_search *search) {
    for (struct finding *found; (found = search->findings); free(found)) {
        search->findings = found->next;
        free(found->code);
        free(found->json);
    }
}

/* Verify a code's signature. Returns the index of the key, or -1 after recording the problem. */
static int verify_code(const struct client *client, struct finding *found) {
    char vendor[17];
    int key = find_signer(client, found->code);
    if (key >= 0) return json_string(code_field(found, "id"), found->id, sizeof found->id), key;
    json_string(code_field(found, "vendor"), vendor, sizeof vendor);
    found->cause =
        strlen(vendor) == 16 && strstr(client->fingerprints, vendor) ? DAMAGED : OTHER_VENDOR;
    set_error(&found->problem, 0, "%s",
              found->cause == DAMAGED
                  ? "is damaged: a license code in it was changed"
                  : "is from another vendor, or is damaged: this program's vendor did not sign it");
    return -1;
}

/* Return whether a code has a field that could be a restriction which this client would ignore. */
static int has_unknown_fields(const struct finding *found) {
    static const char *const known[] = {"vendor",  "id",         "feature", "version", "count",
                                        "starts",  "expires",    "pool",    "options", "grace_days",
                                        "machine", "trial_days", NULL};
    for (const char *name = json_first_key(found->json); name; name = json_next_key(name))
        if (index_of_word(known, name + 1, (size_t)(skip_string(name) - name - 2)) < 0) return 1;
    return code_field(found, "pool") != NULL;
}

/* Check the terms of a verified code, whose details are in `seat`. Returns a cause, which is
   explained in `found->problem`. */
static enum cause check_local_terms(const struct license_search *search, struct finding *found,
                                    const struct seat *seat) {
    licraft_error *why = &found->problem;
    const char *machine = code_field(found, "machine");
    char text[OPTION_SIZE], here[LICRAFT_MACHINE_ID_SIZE];
    double today = (double)current_day(), most = json_number(code_field(found, "count"), FOREVER_S);
    if (has_unknown_fields(found))
        return set_error(why, UNSUPPORTED, "needs a newer version of the program");
    json_string(machine, text, LICRAFT_MACHINE_ID_SIZE);
    if (machine && !is_licensed_machine(text, find_machine_id(here)))
        return set_error(why, OTHER_MACHINE, "is for another machine");
    if (code_day(found, "expires", text, today) < today - TOLERANCE_DAYS)
        return set_error(why, EXPIRED, "expired on %s", text);
    if (code_day(found, "starts", text, today) > today + TOLERANCE_DAYS)
        return set_error(why, NOT_STARTED, "is not valid yet: it starts on %s", text);
    if (!version_covers(seat->version, search->version))
        return set_error(why, OTHER_TERMS, "is for version %s, not %s", seat->version,
                         search->version);
    if (!has_options(seat->options, search->required, text))
        return set_error(why, OTHER_TERMS, "does not have %s", text);
    if ((double)seat->count > most)
        return set_error(why, OTHER_TERMS, "allows a count of at most %.0f, not %ld", most,
                         seat->count);
    return NO_CAUSE;
}

/* Start or continue the trial that `seat` names, and set `left_s`. Returns a cause, which is
   explained in `found->problem`. */
static enum cause use_trial(struct finding *found, struct seat *seat, double now_s,
                            double *left_s) {
    licraft_error *why = &found->problem;
    double days = json_number(code_field(found, "trial_days"), 0);
    struct trial_record record;
    char today[32], last_day[32];
    if (!advance_trial(seat->trial_name, now_s, &record)) {
        struct text path = {0};
        add_trial_path(&path, seat->trial_name, 0);
        set_error(why, 0, "is a trial that cannot start: cannot write %s",
                  path.data ? path.data : "its record");
        return free(path.data), TRIAL_NOT_SAVED;
    }
    *left_s = days * DAY_S - record.used_s;
    format_date(now_s, today), format_date(record.start_s + days * DAY_S, last_day);
    if (*left_s <= 0 && strcmp(last_day, today) <= 0)
        return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that ended on %s", days, last_day);
    if (*left_s <= 0)
        return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that has ended", days);
    if (now_s < record.start_s + record.used_s - DAY_S)
        return set_error(
            why, CLOCK_SET_BACK,
            "is a trial, and the clock was set back to %s: correct the date to continue", today);
    if (strcmp(format_date(now_s + *left_s, last_day), seat->expires) < 0 || !*seat->expires) {
        memcpy(seat->expires, last_day, 11);
        seat->license_days = (int)(parse_date(last_day) - parse_date(today));
    }
    return NO_CAUSE;
}

/* Return a seat under a code, or NULL after recording why the code does not permit it. */
static struct seat *use_code(struct license_search *search, struct finding *found,
                             const struct feature_count *want) {
    char text[LICRAFT_MACHINE_ID_SIZE];
    double began = clock_s(), now_s = max_of(0, (double)time(NULL)), left_s = FOREVER_S;
    int key = verify_code(search->client, found);
    struct seat *seat = key < 0 ? NULL : calloc(1, sizeof *seat);
    if (seat) read_license(seat, found->json), read_license_limits(seat, found->json);
    if (!seat || !seat->options) return free_seats(seat), NULL;
    seat->client = search->client, seat->count = want->count;
    seat->model = code_field(found, "trial_days") ? TRIAL : NODE_LOCKED;
    snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
    strcpy(seat->id, found->id);
    copy_code_signature(found->code, seat->code_signature);
    found->cause = check_local_terms(search, found, seat);
    if (!found->cause && seat->model == TRIAL) {
        format_trial_name(seat->client, key, seat->id, find_machine_id(text), seat->trial_name);
        found->cause = use_trial(found, seat, now_s, &left_s);
    }
    if (found->cause) return free_seats(seat), NULL;
    seat->grace_ends_s = DAY_S * (code_day(found, "expires", text, FOREVER_S) + TOLERANCE_DAYS +
                                  seat->grace_days + 1);
    left_s = min_of(left_s, seat->grace_ends_s - now_s);
    if (left_s < FOREVER_S) format_iso_time(now_s + left_s, seat->until);
    seat->ends_at = began + left_s;
    return seat;
}

/* Return the untried code to try next, or NULL: the node-locked code that lasts longest, or else
   the first trial. */
static struct finding *next_code(const struct license_search *search, const char *feature,
                                 int allows_trials) {
    struct finding *best = NULL;
    double best_day = 0;
    char text[16];
    for (struct finding *found = search->findings; found; found = found->next) {
        if (found->cause || found->is_tried || !is_code_for(found, feature)) continue;
        int is_trial = code_field(found, "trial_days") != NULL;
        double day = is_trial ? -FOREVER_S : code_day(found, "expires", text, FOREVER_S);
        if ((allows_trials || !is_trial) && (!best || day > best_day)) best = found, best_day = day;
    }
    return best;
}

/* Return a seat under the best local code, or NULL. This starts no trial that it does not use. */
static struct seat *find_local(struct license_search *search, const struct feature_count *want,
                               int allows_trials) {
    struct seat *seat = NULL;
    for (struct finding *found; !seat && (found = next_code(search, want->feature, allows_trials));)
        found->is_tried = 1, seat = use_code(search, found, want);
    return seat;
}
