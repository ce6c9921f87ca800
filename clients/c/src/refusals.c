/* ---- Canceled codes and leaked pool keys, as in licraft/schema/refusal_list.py ---- */

#define ALWAYS_REFUSED "0001-01-01" /* the last day of an entry without a date */
#define ENTRY_CHARACTERS "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_:-"
#define SKIP_DIGITS 6
#define WHOM_TO_ASK ": ask your license administrator or the vendor for a current license"

struct refusal {
    char hash[16], last_day[11];
};

static int compare_refusals(const void *one, const void *other) {
    return memcmp(one, other, sizeof(struct refusal));
}

/* Parse and sort the `Refuse:` lines of vendor.pub. Returns a result code and sets `error`. */
static int read_refusals(struct client *client, const char *text, licraft_error *error) {
    static const char mark[] = "Refuse:";
    size_t count = 0;
    for (const char *at = text; (at = strstr(at, mark)); at++) count++;
    if (count && !(client->refusals = calloc(count, sizeof *client->refusals)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    while ((text = strstr(text, mark))) {
        struct refusal *entry = &client->refusals[client->refusal_count++];
        char checked[32];
        text += strlen(mark), text += strspn(text, " \t\r\n");
        size_t size = strspn(text, ENTRY_CHARACTERS);
        int is_dated = size == 27 && text[16] == ':';
        memcpy(entry->last_day, is_dated ? text + 17 : ALWAYS_REFUSED, 10);
        if (is_dated) format_date(DAY_S * (double)parse_date(entry->last_day), checked);
        if (strspn(text, "0123456789abcdef") != 16 ||
            (is_dated ? strcmp(checked, entry->last_day) != 0 : size != 16))
            return set_error(error, LICRAFT_INVALID,
                             "vendor_key: the line `Refuse: %.*s` is damaged",
                             size < 40 ? (int)size : 40, text);
        memcpy(entry->hash, text, 16);
    }
    if (count) qsort(client->refusals, count, sizeof *client->refusals, compare_refusals);
    return LICRAFT_OK;
}

/* Return the entry with the earliest last day for some text, or NULL. */
static const struct refusal *find_refusal(const struct client *client, const char *text,
                                          size_t size) {
    const struct refusal *all = client->refusals;
    size_t low = 0, high = client->refusal_count;
    unsigned char digest[32];
    char hash[17];
    sha256_of(text, size, digest), to_hex(digest, 8, hash);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (memcmp(all[middle].hash, hash, 16) < 0) low = middle + 1;
        else high = middle;
    }
    return low < client->refusal_count && !memcmp(all[low].hash, hash, 16) ? &all[low] : NULL;
}

/* Return the entry of a license code, given as a JSON string, or NULL. */
static const struct refusal *find_canceled(const struct client *client, const char *code) {
    const struct refusal *found = NULL;
    char *text = client->refusals && code ? malloc(strlen(code) + 1) : NULL;
    if (text && json_string(code, text, strlen(code) + 1) && strrchr(text, '.'))
        found = find_refusal(client, text, (size_t)(strrchr(text, '.') - text));
    free(text);
    return found;
}

/* Let a listed code expire early, by putting `expires` and `refusal` before its own fields in
   `json`. Takes over `json`, and returns the text to use instead, or NULL if out of memory. */
static char *apply_refusals(const struct client *client, const char *code, char *json) {
    const char *fields = client->refusals ? json_validate(json) : NULL;
    if (!fields || !json_first_key(fields)) return json;
    const struct refusal *found = find_canceled(client, code);
    const char *last_day = found ? found->last_day : NULL, *reason = "was canceled by the vendor";
    char pool_key[2 * KEY_SIZE], expires[16];
    struct text text = {0};
    if (json_string(json_member(fields, "pool_key"), pool_key, sizeof pool_key) &&
        (found = find_refusal(client, pool_key, strlen(pool_key))) &&
        (!last_day || strcmp(found->last_day, last_day) < 0))
        last_day = found->last_day, reason = "is for a pool key that the vendor has withdrawn";
    json_string(json_member(fields, "expires"), expires, sizeof expires);
    if (!last_day || (*expires && strcmp(expires, last_day) <= 0)) return json;
    add_json(&text, "{'expires':?,'refusal':?,", last_day, reason), add(&text, fields + 1);
    free(json);
    return text.data;
}

/* Ask servers from now on to prove other codes than this one, if it is canceled and the nonce has
   room. The caller does not hold the lock. */
static void skip_if_canceled(struct client *client, const char *code) {
    const struct refusal *found = find_canceled(client, code);
    char item[SKIP_DIGITS + 2];
    if (!found || parse_date(found->last_day) >= current_day()) return;
    snprintf(item, sizeof item, ",%.*s", SKIP_DIGITS, found->hash);
    lock();
    size_t used = strlen("4..") + NONCE_SIZE + strlen(client->fingerprints);
    if (!strstr(client->skipped_codes, item) &&
        used + strlen(client->skipped_codes) + strlen(item) <= PROOF_NONCE_SIZE)
        strcat(client->skipped_codes, item);
    unlock();
}
