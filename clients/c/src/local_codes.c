/* ---- Choosing a node-locked or trial code, as in licraft/client/local/local_codes.py ---- */

/* Verify a code's signature. Returns the index of the key, or -1 after recording the problem. */
static int verify_code(const struct client *client, struct finding *found) {
    char vendor[17];
    if (*found->id) return found->key;
    int key = found->key = find_signer(client, found->code);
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
                                        "machine", "trial_days", "refusal", NULL};
    for (const char *name = json_first_key(found->json); name; name = json_next_key(name))
        if (index_of_word(known, name + 1, (size_t)(skip_string(name) - name - 2)) < 0) return 1;
    return code_field(found, "pool") != NULL;
}

static int is_trial(const struct finding *found) {
    return code_field(found, "trial_days") != NULL;
}

static int is_for_another_machine(const struct finding *found) {
    char licensed[LICRAFT_MACHINE_ID_SIZE];
    struct machine here;
    const char *machine = code_field(found, "machine");
    json_string(machine, licensed, sizeof licensed);
    return machine && !is_licensed_machine(licensed, find_machine(&here));
}

/* Mark the feature's codes that the vendor has signed for this machine. The signatures of other
   machines' codes matter only for an error message. */
static void select_own_codes(struct license_search *search, const char *feature) {
    for (struct finding *found = search->findings; found; found = found->next) {
        licraft_error *why = &found->problem;
        found->is_own = 0;
        if (!is_code_for(found, feature)) continue;
        if (is_for_another_machine(found))
            found->cause = set_error(why, OTHER_MACHINE, "is for another machine");
        else if (has_unknown_fields(found))
            found->cause = set_error(why, UNSUPPORTED, "needs a newer version of the program");
        else found->is_own = verify_code(search->client, found) >= 0;
    }
}

/* Return whether `day` is within a code's dates, without any tolerance. */
static int is_in_force(const struct finding *found, double day) {
    return found->first_day <= day && day <= found->last_day;
}

/* Return whether the option `replaces` of a code lists the ID of `old`. */
static int lists_as_replaced(const struct finding *found, const struct finding *old) {
    char ids[OPTION_SIZE], id[ID_SIZE];
    json_string(json_member(code_field(found, "options"), "replaces"), ids, sizeof ids);
    if (!*ids || !json_string(code_field(old, "id"), id, sizeof id)) return 0;
    for (const char *at = ids; *(at += strspn(at, " ")); at += strcspn(at, " "))
        if (strcspn(at, " ") == strlen(id) && !strncmp(at, id, strlen(id))) return 1;
    return 0;
}

/* Record that `newest` replaces the codes that `link` lists, and those that they list. A trial
   replaces only trials, so that its end cannot take a purchase with it. */
static void replace_listed(struct license_search *search, const char *feature,
                           const struct finding *newest, const struct finding *link) {
    for (struct finding *old = search->findings; old; old = old->next)
        if (!old->replacement && lists_as_replaced(link, old) && is_code_for(old, feature) &&
            (is_trial(old) || !is_trial(newest)) && verify_code(search->client, old) >= 0 &&
            strcmp(old->id, newest->id))
            old->replacement = newest, replace_listed(search, feature, newest, old);
}

/* Mark the codes that are replaced on `day`. Of two that replace each other, the first stays. */
static void find_replaced(struct license_search *search, const char *feature, double day) {
    struct finding *found;
    for (found = search->findings; found; found = found->next) found->replacement = NULL;
    for (found = search->findings; found; found = found->next)
        if (found->is_own && !found->replacement && is_in_force(found, day))
            replace_listed(search, feature, found, found);
}

/* Return whether a code is a cancellation for this machine, or one of those makes it void. */
static int is_canceled_code(const struct license_search *search, const struct finding *found) {
    const double cancellation_expires = 10957; /* 2000-01-01 */
    char id[ID_SIZE], day[16], vendor[4 * 128 + 1], own_vendor[sizeof vendor];
    json_string(code_field(found, "vendor"), own_vendor, sizeof own_vendor);
    for (const struct finding *each = search->findings; each; each = each->next) {
        if (!each->is_own || each->last_day != cancellation_expires) continue;
        const char *options = code_field(each, "options");
        if (!json_string(json_member(options, "cancels"), id, sizeof id)) continue;
        int has_day = json_string(json_member(options, "last_day"), day, sizeof day) != 0;
        int outlasts = !has_day || (double)parse_date(day) < found->last_day;
        json_string(code_field(each, "vendor"), vendor, sizeof vendor);
        int is_named = !strcmp(vendor, own_vendor) && !strcmp(id, found->id);
        if (each == found || (is_named && outlasts)) return 1;
    }
    return 0;
}

/* Check whether a code permits the request on `day`. Returns a cause and sets `why`. */
static enum cause check_local_terms(const struct license_search *search,
                                    const struct finding *found, long count, double day,
                                    licraft_error *why) {
    char text[OPTION_SIZE];
    double most = json_number(code_field(found, "count"), FOREVER_S);
    if (found->replacement)
        return set_error(why, REPLACED, "is replaced by %s", found->replacement->id);
    if (is_canceled_code(search, found))
        return set_error(why, CANCELED_CODE, "was canceled by the vendor");
    if (code_day(found, "expires", text, day) < day - TOLERANCE_DAYS)
        return code_field(found, "refusal")
                   ? set_error(why, CANCELED_CODE, "was canceled by the vendor")
                   : set_error(why, EXPIRED, "expired on %s", text);
    if (code_day(found, "starts", text, day) > day + TOLERANCE_DAYS)
        return set_error(why, NOT_STARTED, "is not valid yet: it starts on %s", text);
    json_string(code_field(found, "version"), text, FEATURE_SIZE);
    if (!version_covers(text, search->version))
        return set_error(why, OTHER_TERMS, "is for version %s, not %s", text, search->version);
    if (!has_options(code_field(found, "options"), search->required, text))
        return set_error(why, OTHER_TERMS, "does not have %s", text);
    if ((double)count > most)
        return set_error(why, OTHER_TERMS, "allows a count of at most %.0f, not %ld", most, count);
    return NO_CAUSE;
}

/* Update a code's expiry record, and refuse the code if the clock was set back since then. */
static void check_clock(const struct client *client, struct finding *found, double now_s) {
    char expires[16], subject[ID_SIZE + 16], name[2 * TRIAL_NAME_BYTES + 1], today[32];
    double ends_s = DAY_S * (found->last_day + 1 + TOLERANCE_DAYS);
    if (!json_string(code_field(found, "expires"), expires, sizeof expires)) return;
    snprintf(subject, sizeof subject, "%s %s", expires, found->id);
    format_trial_name(client, found->key, subject, name);
    record_check(name, ends_s, now_s);
    if (!is_revived(name, ends_s, now_s)) return;
    found->is_own = 0; /* an expired code replaces nothing */
    found->cause = set_error(&found->problem, CLOCK_SET_BACK,
                             "expired on %s, and then the clock was set back to %s: if that "
                             "date is right, ask for a new code",
                             expires, format_date(now_s, today));
}

/* Extend the last day of a seat by the node-locked codes that start later and leave no gap. */
static void follow_renewals(struct license_search *search, struct seat *seat, double today) {
    char date[16];
    while (*seat->last_day) {
        double day = (double)parse_date(seat->last_day) + 1;
        struct finding *next = search->findings;
        find_replaced(search, seat->feature, day);
        for (; next; next = next->next)
            if (next->is_own && !is_trial(next) && next->first_day > today &&
                is_in_force(next, day) && !check_local_terms(search, next, seat->count, day, NULL))
                break;
        if (!next) return;
        json_string(code_field(next, "expires"), date, sizeof date);
        show_last_day(seat, date);
    }
}

/* Return a seat under a code for at most `left_s` from `now_s`, or NULL if out of memory. */
static struct seat *make_local_seat(struct client *client, const struct finding *found,
                                    const struct feature_count *want, double now_s, double left_s) {
    struct seat *seat = calloc(1, sizeof *seat);
    if (seat) read_license(seat, found->json), read_license_limits(seat, found->json);
    if (!seat || !seat->options) return free_seats(seat), NULL;
    seat->client = client, seat->count = want->count;
    seat->model = is_trial(found) ? TRIAL : NODE_LOCKED;
    snprintf(seat->feature, sizeof seat->feature, "%s", want->feature);
    strcpy(seat->id, found->id), strcpy(seat->trial_name, found->trial.name);
    copy_code_signature(found->code, seat->code_signature);
    seat->grace_ends_s = DAY_S * (found->last_day + TOLERANCE_DAYS + seat->grace_days + 1);
    left_s = min_of(left_s, seat->grace_ends_s - now_s);
    if (left_s < FOREVER_S) format_iso_time(now_s + left_s, seat->until);
    seat->ends_at = clock_s() + left_s;
    return seat;
}

/* Find out how much of a trial is left, without starting it. */
static void read_trial(const struct client *client, struct finding *found, double now_s) {
    struct trial trial;
    format_trial_name(client, found->key, found->id, found->trial.name);
    found->trial.days = json_number(code_field(found, "trial_days"), 0);
    double length_s = found->trial.days * DAY_S;
    found->trial.left_s = length_s - peek_trial(found->trial.name, now_s, length_s, &trial).used_s;
    found->trial.is_started = !trial.is_new;
    found->trial.begins_s = found->trial.is_started ? now_s : -1;
    found->trial.is_tried = 0;
}

/* Start or continue a trial. Returns a cause, which is explained in `found->problem`. */
static enum cause use_trial(struct finding *found, double now_s) {
    licraft_error *why = &found->problem;
    double days = found->trial.days;
    struct trial_record record;
    char today[32], last_day[32];
    if (!advance_trial(found->trial.name, now_s, days * DAY_S, &record)) {
        struct text path = {0};
        add_trial_path(&path, found->trial.name, 0);
        set_error(why, 0, "is a trial that cannot start: cannot write %s",
                  path.data ? path.data : "its record");
        return free(path.data), TRIAL_NOT_SAVED;
    }
    int has_ended = record.used_s >= days * DAY_S;
    format_date(now_s, today), format_date(record.start_s + days * DAY_S, last_day);
    if (has_ended && strcmp(last_day, today) <= 0)
        return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that ended on %s", days, last_day);
    if (has_ended) return set_error(why, TRIAL_ENDED, "is a %.0f-day trial that has ended", days);
    if (is_clock_set_back(&record, now_s))
        return set_error(
            why, CLOCK_SET_BACK,
            "is a trial, and the clock was set back to %s: correct the date to continue", today);
    return NO_CAUSE;
}

static int is_usable_trial(const struct finding *found) {
    return found->is_own && !found->cause && is_trial(found);
}

/* A running trial goes first, so that an extension keeps its days. */
static int is_earlier_trial(const struct finding *one, const struct finding *other) {
    if (one->trial.is_started != other->trial.is_started) return one->trial.is_started;
    if (one->last_day != other->last_day) return one->last_day < other->last_day;
    return one->trial.days > other->trial.days;
}

/* Return each usable trial once, in the order of their use, and then NULL. */
static struct finding *next_trial(struct license_search *search) {
    struct finding *next = NULL;
    for (struct finding *found = search->findings; found; found = found->next)
        if (is_usable_trial(found) && !found->trial.is_tried &&
            (!next || is_earlier_trial(found, next)))
            next = found;
    if (next) next->trial.is_tried = 1;
    return next;
}

/* Return when `found` and the trials after it end, if each starts only when it is needed. */
static double find_end_of_trials(struct license_search *search, const struct finding *found,
                                 double now_s) {
    double end_s = 0;
    for (; found; found = next_trial(search)) {
        for (struct finding *same = search->findings; same; same = same->next)
            if (same->trial.begins_s < 0 && !strcmp(same->trial.name, found->trial.name))
                same->trial.begins_s = max_of(now_s, end_s); /* codes may share a record */
        double expires_s = (found->last_day + 1) * DAY_S - 1;
        end_s = max_of(end_s, min_of(found->trial.begins_s + found->trial.left_s, expires_s));
    }
    return end_s;
}

static struct seat *use_trials(struct license_search *search, const struct feature_count *want,
                               double now_s) {
    struct finding *found;
    char date[32];
    for (found = search->findings; found; found = found->next)
        if (is_usable_trial(found)) read_trial(search->client, found, now_s);
    while ((found = next_trial(search))) {
        if ((found->cause = use_trial(found, now_s))) continue;
        double end_s = find_end_of_trials(search, found, now_s);
        double left_s = max_of(found->trial.left_s, end_s - now_s);
        struct seat *seat = make_local_seat(search->client, found, want, now_s, left_s);
        if (seat) show_last_day(seat, format_date(end_s, date));
        return seat;
    }
    return NULL;
}

/* Return a seat under the node-locked code that lasts longest, or else the first usable trial, or
   NULL. This starts no trial that it does not use. */
static struct seat *find_local(struct license_search *search, const struct feature_count *want,
                               int allows_trials) {
    double now_s = max_of(0, (double)time(NULL)), today = (double)(long)(now_s / DAY_S);
    struct seat *seat = NULL;
    select_own_codes(search, want->feature);
    for (struct finding *found = search->findings; found; found = found->next)
        if (found->is_own) check_clock(search->client, found, now_s);
    find_replaced(search, want->feature, today);
    for (struct finding *found = search->findings; found; found = found->next) {
        if (!found->is_own) continue;
        found->cause = check_local_terms(search, found, want->count, today, &found->problem);
        if (!seat && !found->cause && !is_trial(found))
            seat = make_local_seat(search->client, found, want, now_s, FOREVER_S);
    }
    if (!seat && allows_trials) seat = use_trials(search, want, now_s);
    if (seat) follow_renewals(search, seat, today);
    return seat;
}
