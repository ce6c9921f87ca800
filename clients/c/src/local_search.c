/* ---- Collecting the local licenses for a checkout, and the files that have a problem ---- */

#define MAX_SKIPPED_FILES 10 /* how many of the other files in a directory an error may name */

/* Why a file or code cannot be used, starting with what most likely explains a failure. */
enum cause {
    NO_CAUSE,
    UNSUPPORTED,
    CANCELED_CODE,
    EXPIRED,
    NOT_STARTED,
    OTHER_TERMS,
    DAMAGED,
    OTHER_VENDOR,
    UNREADABLE,
    CLOCK_SET_BACK,
    TRIAL_NOT_SAVED,
    TRIAL_ENDED,
    REPLACED,
    OTHER_MACHINE,
    POOL_LICENSE,
    OTHER_FEATURE,
    SKIPPED,
    CAUSES
};

/* A license code that a search has found, or a file that has a problem. */
struct finding {
    struct finding *next;
    char source[SOURCE_SIZE];
    int is_named;      /* 0 if the file was only found in a default directory */
    char *code, *json; /* the code as a JSON string, and its unverified fields; NULL for a file */
    char id[ID_SIZE];  /* set once the signature is verified */
    int key;           /* the index of the key that signed it */
    double first_day, last_day; /* since 1970; without a date, -FOREVER_S and FOREVER_S */
    int is_own; /* it is the vendor's code for this machine and the current feature */
    const struct finding *replacement;
    struct {
        char name[2 * TRIAL_NAME_BYTES + 1];
        int is_started, is_tried;
        double days, left_s;
        double begins_s; /* when `left_s` starts to run; negative if that is not known yet */
    } trial;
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
    found->first_day = found->last_day = FOREVER_S; /* files are sorted before codes */
    found->is_named = found->is_relevant = is_named, found->cause = cause;
    set_error(&found->problem, 0, "%s", text);
    return found;
}

/* Add the codes in ASCII text, which this function overwrites. */
static void read_plain_codes(struct license_search *search, const char *source, int is_named,
                             char *text) {
    char date[16];
    unwrap_text(text);
    for (const char *at = text; (at = strstr(at, CODE_START)); at++) {
        char *code = copy_code(at, "-"), *other = copy_code(at, "--");
        /* Only the signature tells what a long dash stands for. */
        if (other && (!code || (strcmp(code, other) && find_signer(search->client, other) >= 0)))
            free(code), code = other;
        else free(other);
        char *json = apply_refusals(search->client, code, decode_signed(code, NULL, 0));
        struct finding *found =
            add_finding(search, source, is_named, json ? NO_CAUSE : DAMAGED,
                        "is damaged: a license code in it is incomplete or was changed");
        if (!found || !json) {
            free(code), free(json);
            continue;
        }
        found->code = code, found->json = json;
        found->first_day = code_day(found, "starts", date, -FOREVER_S);
        found->last_day = code_day(found, "expires", date, FOREVER_S);
    }
}

/* Add the codes in the content of a file, and in `depth` levels of email parts. Returns whether
   there are any, even damaged ones. */
static int read_codes(struct license_search *search, const char *source, int is_named,
                      const struct text *content, int depth) {
    struct finding **first = search->last;
    struct text text = {0};
    if (content->data) add_bytes(&text, content->data, content->size);
    if (!text.data) return 0;
    reduce_to_ascii(&text);
    char *plain = copy_string(text.data);
    if (plain) read_plain_codes(search, source, is_named, plain);
    free(plain);
    for (const char *at = depth ? find_email_part(text.data) : NULL, *next; at; at = next) {
        struct text part = {0};
        next = find_email_part(at);
        decode_email_part(at, next ? next : strchr(at, 0), &part);
        read_codes(search, source, is_named, &part, depth - 1);
        free(part.data);
    }
    free(text.data);
    return *first != NULL;
}

/* The message for each `read_result`. */
static const char *const read_problems[] = {"",
                                            "does not exist",
                                            "is a directory without a readable *.lic file",
                                            "cannot be read: not a regular file",
                                            "cannot be read: larger than 1024 KiB",
                                            "cannot be read: Permission denied",
                                            "cannot be read"};

static void read_license_file(struct license_search *search, const char *path, int is_named) {
    struct text content = {0};
    enum read_result result = read_regular_file(path, MAX_LICENSE_BYTES, 1, &content);
    if (result) add_finding(search, path, is_named, UNREADABLE, read_problems[result]);
    else if (!read_codes(search, path, is_named, &content, MAX_EMAIL_DEPTH))
        add_finding(search, path, is_named, DAMAGED,
                    "is damaged or not a license file: it contains no license code");
    free(content.data);
}

/* Return whether a default directory that cannot be listed is worth reporting. A service account is
   often unable to enter the home directory that it has inherited. */
static int is_unreadable_directory(const char *path) {
    struct text content = {0};
    char parent[PATH_SIZE];
    enum read_result result = read_regular_file(path, 0, 1, &content);
    free(content.data);
    snprintf(parent, sizeof parent, "%.*s", (int)(strlen(path) - strlen("/licenses")), path);
    return result != NO_FILE && result != A_DIRECTORY && path_exists(parent);
}

/* Read the license files in a directory, or else the path itself. */
static void read_license_path(struct license_search *search, const char *path, int is_named) {
    struct text names = {0};
    char file[PATH_SIZE];
    const char *slash = strchr(path, 0)[-1] == *SLASH ? "" : SLASH;
    list_directory(path, &names);
    const char *name = next_file_name(&names, "", LICENSE_FILE);
    if (!name && (is_named || (!names.size && is_unreadable_directory(path))))
        read_license_file(search, path, is_named);
    for (; name; name = next_file_name(&names, name, LICENSE_FILE))
        if (snprintf(file, sizeof file, "%s%s%s", path, slash, name) < PATH_SIZE)
            read_license_file(search, file, is_named);
    name = "";
    for (int i = 0; i < MAX_SKIPPED_FILES && (name = next_file_name(&names, name, OTHER_FILE)); i++)
        if (snprintf(file, sizeof file, "%s%s%s", path, slash, name) < PATH_SIZE)
            add_finding(search, file, 0, SKIPPED, "was skipped: its name does not end in .lic");
    free(names.data);
}

static int lasts_longer(const struct finding *one, const struct finding *other) {
    return one->last_day != other->last_day ? one->last_day > other->last_day
                                            : one->first_day > other->first_day;
}

/* Merge-sort a list, so that the codes that last longest, and then the newest, come first. */
static struct finding *sort_findings(struct finding *left) {
    if (!left || !left->next) return left;
    struct finding *middle = left, *sorted, **last = &sorted;
    for (struct finding *ahead = left->next; ahead && ahead->next; ahead = ahead->next->next)
        middle = middle->next;
    struct finding *right = sort_findings(middle->next);
    middle->next = NULL;
    for (left = sort_findings(left); left && right; last = &(*last)->next) {
        struct finding **from = lasts_longer(right, left) ? &right : &left;
        *last = *from, *from = (*from)->next;
    }
    *last = left ? left : right;
    return sorted;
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
    if (own.size && !read_codes(search, "the program's own license", 1, &own, MAX_EMAIL_DEPTH))
        read_license_path(search, own.data, 1);
    add_variable(&paths, "LICRAFT_LICENSE");
    if (read_codes(search, "the text in LICRAFT_LICENSE", 1, &paths, MAX_EMAIL_DEPTH))
        *paths.data = 0;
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
    search->findings = sort_findings(search->findings), search->last = NULL;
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
