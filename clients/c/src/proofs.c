/* ---- License proofs: see "Proofs" in docs/reference/http.rst ---- */

#define TOLERANCE_DAYS 1 /* for time zones and clock errors */
#define DEFAULT_GRACE_DAYS 7
#define DEFAULT_MAX_OFFLINE_S (30 * DAY_S)
#define NO_PROOF_CAUSES                                                                            \
    "the pool may have no code from this vendor that is bound to its key and covers the "          \
    "requested "                                                                                   \
    "version and options"

/* `verify_signature` checks an Ed25519 signature, using whichever library was compiled in. */
#if defined LICRAFT_OPENSSL
#include <openssl/err.h>
#include <openssl/evp.h>
#define CAN_PROVE 1
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    ERR_set_mark(); /* keep the application's OpenSSL error queue clean */
    EVP_PKEY *owner = EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, NULL, key, 32);
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    int good = owner && context && EVP_DigestVerifyInit(context, NULL, NULL, NULL, owner) == 1 &&
               EVP_DigestVerify(context, signature, 64, (const unsigned char *)text, size) == 1;
    EVP_MD_CTX_free(context);
    EVP_PKEY_free(owner);
    ERR_pop_to_mark();
    return good;
}
#elif defined LICRAFT_SODIUM
#include <sodium.h>
#define CAN_PROVE 1
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    return sodium_init() >= 0 &&
           !crypto_sign_verify_detached(signature, (const unsigned char *)text, size, key);
}
#else
#define CAN_PROVE 0
static int verify_signature(const unsigned char *key, const char *text, size_t size,
                            const unsigned char *signature) {
    return (void)key, (void)text, (void)size, (void)signature, 0;
}
#endif

/* Parse the keys in vendor.pub. Each PEM block holds a 12-byte Ed25519 header and a 32-byte key.
   Returns 0 if any key is invalid. */
static int read_vendor_keys(struct client *client, const char *text) {
    static const unsigned char kind[] = {0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0};
    static const char begin[] = "-----BEGIN PUBLIC KEY-----";
    unsigned char bytes[44], digest[32];
    char *print = client->fingerprints;
    for (client->keys = 0; (text = strstr(text, begin)); client->keys++) {
        text += sizeof begin - 1;
        const char *end = strstr(text, "-----END");
        if (!end || client->keys == MAX_KEYS ||
            base64(text, (size_t)(end - text), bytes, sizeof bytes) != 44 ||
            memcmp(bytes, kind, 12))
            return 0;
        sha256_of(bytes + 12, 32, digest);
        memcpy(client->vendor_keys + 32 * client->keys, bytes + 12, 32);
        if (client->keys) *print++ = ',';
        to_hex(digest, 8, print);
        print += 16;
    }
    return client->keys;
}

/* Return whether today is between the `starts` and `expires` dates of a license or delegation. */
static int is_valid_today(const char *license) {
    long today = current_day();
    char date[16];
    return (!json_string(json_member(license, "starts"), date, sizeof date) ||
            parse_date(date) <= today + TOLERANCE_DAYS) &&
           (!json_string(json_member(license, "expires"), date, sizeof date) ||
            parse_date(date) >= today - TOLERANCE_DAYS);
}

/* Verify and decode a signed string `KIND.CONTENT.SIGNATURE`. Returns the JSON content, which the
   caller frees, or NULL if none of the keys signed it. If `keys` is NULL, the signature is not
   checked. */
static char *decode_signed(const char *value, const unsigned char *keys, int count) {
    size_t size = value ? strlen(value) + 1 : 1;
    char *text = malloc(size), *content = calloc(1, size);
    unsigned char signature[64];
    int good = 0;
    if (text && content && json_string(value, text, size)) {
        char *begin = strchr(text, '.'), *end = strrchr(text, '.');
        good = end > begin && !keys;
        if (end > begin && base64(end + 1, strlen(end + 1), signature, sizeof signature) == 64)
            for (int i = 0; i < count && !good; i++)
                good = verify_signature(keys + 32 * i, text, (size_t)(end - text), signature);
        good = good &&
               base64(begin + 1, (size_t)(end - begin - 1), (unsigned char *)content, size - 1) > 0;
    }
    free(text);
    if (good && json_validate(content)) return content;
    free(content);
    return NULL;
}

/* Verify and decode a license code like `decode_signed`, and apply the vendor's list to it. */
static char *decode_license(const struct client *client, const char *code) {
    return apply_refusals(client, code, decode_signed(code, client->vendor_keys, client->keys));
}

/* Copy the text after the last dot of a license code, given as a JSON string, into SIGNATURE_SIZE
   bytes. It is empty if `code` is NULL. */
static const char *copy_code_signature(const char *code, char *into) {
    const char *end = code && *code == '"' ? skip_string(code) - 1 : NULL, *begin = end;
    while (begin && begin > code + 1 && begin[-1] != '.') begin--;
    snprintf(into, SIGNATURE_SIZE, "%.*s", end ? (int)(end - begin) : 0, end ? begin : "");
    return into;
}

/* The license codes that a response has for a seat, as JSON strings or NULL. */
struct shown_codes {
    const char *code;
    const char *units_code; /* if `code` is a price code */
    const char
        *renewals; /* an object with the last renewal of each code, by the code's signature */
};

static const char *find_renewal(struct shown_codes shown, const char *code) {
    char signature[SIGNATURE_SIZE];
    return code ? json_member(shown.renewals, copy_code_signature(code, signature)) : NULL;
}

/* Copy the signatures of both codes' renewals into 2 * SIGNATURE_SIZE bytes. */
static const char *copy_renewal_signatures(struct shown_codes shown, char *into) {
    copy_code_signature(find_renewal(shown, shown.code), into);
    copy_code_signature(find_renewal(shown, shown.units_code), strchr(into, 0));
    return into;
}

/* The seats in the message that the pool must sign. */
struct proved_seats {
    struct text rows;
    int has_units; /* a seat has a units code, which makes it version 4 of the format */
};

static void add_to_proof(struct proved_seats *proved, const char *asked, const char *status,
                         const char *id, const struct seat *seat, double ttl,
                         struct shown_codes shown, int32_t units) {
    char signature[SIGNATURE_SIZE];
    struct text *rows = &proved->rows;
    add(rows, rows->size ? ",[" : "[");
    add_json(rows, "?,?,?,?,#,#,?", asked, status, id, seat->feature, (double)seat->count,
             ttl * 1000, copy_code_signature(shown.code, signature));
    if (shown.units_code) {
        add_json(rows, ",?,#", copy_code_signature(shown.units_code, signature), (double)units);
        proved->has_units = 1;
    }
    add(rows, "]");
}

/* If the proof delegates signing to a site's own server, verify that the delegation covers
   `feature`, and replace `key` with that server's key. Returns 1 if the delegation is valid or
   absent, otherwise 0. */
static int verify_site_delegation(const char *proof, const char *feature, unsigned char *key) {
    const char *value = json_member(proof, "site");
    char found[FEATURE_SIZE];
    if (!value || *value != '"') return 1;
    char *text = strncmp(value, "\"SITE1.", 7) ? NULL : decode_signed(value, key, 1);
    const char *site = json_validate(text), *features = json_member(site, "features");
    int good = is_valid_today(site) && json_string(json_member(site, "key"), found, sizeof found) &&
               base64(found, strlen(found), key, 32) == 32;
    int named = !features || *features != '[';
    for (const char *one = json_first(features); one; one = json_next(one))
        named |= json_string(one, found, sizeof found) && !strcmp(found, feature);
    free(text);
    return good && named;
}

/* Return whether the pool, or a site server that it delegated to, signed `proved` and `nonce`. */
static int verify_pool_signature(const char *proof, const char *pool_key, const char *nonce,
                                 const char *feature, const struct proved_seats *proved) {
    char server[4 * NAME_SIZE], found[2 * KEY_SIZE];
    unsigned char key[32], signature[64];
    struct text text = {0};
    if (proved->rows.failed ||
        !json_string(json_member(proof, "pool_key"), found, sizeof found) ||
        strcmp(found, pool_key) ||
        !json_string(json_member(proof, "server"), server, sizeof server) ||
        base64(pool_key, strlen(pool_key), key, sizeof key) != 32 ||
        !json_string(json_member(proof, "signature"), found, sizeof found) ||
        base64(found, strlen(found), signature, sizeof signature) != 64 ||
        !verify_site_delegation(proof, feature, key))
        return 0;
    add_json(&text, "['licraft proof #',?,?,?,[", proved->has_units ? 4.0 : 3.0, nonce, server,
             pool_key);
    add(&text, proved->rows.data);
    add(&text, "]]");
    int good = !text.failed && verify_signature(key, text.data, text.size, signature);
    free(text.data);
    return good;
}

/* Set the last day that the application sees: a date, or "" for none. */
static void show_last_day(struct seat *seat, const char *date) {
    snprintf(seat->last_day, sizeof seat->last_day, "%.15s", date);
    seat->license_days = *date ? (int)max_of(0, (double)(parse_date(date) - current_day())) : -1;
}

/* Copy the version, expiry and options from a license code, ticket or response into a seat. */
static void read_license(struct seat *seat, const char *license) {
    const char *options = json_member(license, "options");
    struct text text = {0};
    json_string(json_member(license, "version"), seat->version, sizeof seat->version);
    json_string(json_member(license, "expires"), seat->expires, sizeof seat->expires);
    show_last_day(seat, seat->expires);
    double days = json_number(json_member(license, "expires_in_days"), seat->license_days);
    if (*seat->expires) seat->license_days = (int)clamp(0, days, 1e9);
    add(&text, "{");
    for (const char *name = json_first_key(options); name; name = json_next_key(name)) {
        /* These two options determine which seats exist and mean nothing to applications. */
        if (json_equals(name, "replaces") ||
            (json_equals(name, "overdraft") && json_member(options, "replaces")))
            continue;
        if (text.size > 1) add(&text, ",");
        add_value(&text, name);
        add(&text, ":");
        add_value(&text, json_key_value(name));
    }
    add(&text, "}");
    free(seat->options);
    seat->options = text.data;
}

static int read_grace_days(const char *license) {
    return (int)clamp(0, json_number(json_member(license, "grace_days"), DEFAULT_GRACE_DAYS), 365);
}

/* Copy the limits that a license code sets for proved seats into a seat. */
static void read_license_limits(struct seat *seat, const char *license) {
    const char *offline = json_member(json_member(license, "options"), "offline");
    char duration[FEATURE_SIZE];
    json_string(offline, duration, sizeof duration);
    seat->max_offline_s = offline ? parse_duration(duration) : DEFAULT_MAX_OFFLINE_S;
    seat->max_ttl = json_number(json_member(license, "max_ttl"), 0);
    seat->grace_days = read_grace_days(license);
}

/* Apply the limits in the code of a product's units, where they are stricter than the seat's. */
static void apply_units_limits(struct seat *seat, const char *units) {
    char expires[sizeof seat->expires];
    double max_ttl = json_number(json_member(units, "max_ttl"), 0);
    if (max_ttl > 0 && (seat->max_ttl <= 0 || max_ttl < seat->max_ttl)) seat->max_ttl = max_ttl;
    if (!json_string(json_member(units, "expires"), expires, sizeof expires)) return;
    long last_day = parse_date(expires), grace_ends = last_day + read_grace_days(units);
    if (*seat->expires && parse_date(seat->expires) + seat->grace_days < grace_ends)
        grace_ends = parse_date(seat->expires) + seat->grace_days;
    if (!*seat->expires || last_day < parse_date(seat->expires)) {
        strcpy(seat->expires, expires);
        show_last_day(seat, expires);
    }
    seat->grace_days = (int)(grace_ends - parse_date(seat->expires));
}

/* Return whether a code is node-locked or a trial. Such a code never licenses a pool. */
static int is_local_code(const char *license) {
    const char *machine = json_member(license, "machine"),
               *days = json_member(license, "trial_days");
    return (machine && *machine != 'n') || (days && *days != 'n');
}

/* Check the terms of a license code for `feature` against a seat, and the version and options that
   the application requested. `license` is NULL if the vendor did not sign it. The dates are not
   checked if it `is_renewal`. Returns a result code and sets `why`. */
static int check_license_terms(const struct seat *seat, const char *license, const char *feature,
                               const char *version, const char *required, int is_renewal,
                               licraft_error *why) {
    char found[OPTION_SIZE];
    if (!license)
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is not signed by the vendor");
    if (!json_string(json_member(license, "feature"), found, sizeof found) ||
        strcmp(found, feature))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is for another feature");
    if (is_local_code(license))
        return set_error(why, LICRAFT_NOT_PROVED,
                         "its license code is a node-locked or trial code");
    if (!json_string(json_member(license, "pool_key"), found, sizeof found) ||
        strcmp(found, seat->pool_key))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is not bound to this pool");
    json_string(json_member(license, "expires"), found, sizeof found);
    if (parse_date(found) < current_day() - TOLERANCE_DAYS &&
        json_string(json_member(license, "refusal"), found, sizeof found))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code %s" WHOM_TO_ASK, found);
    if (!is_renewal && !is_valid_today(license))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code has expired or not started");
    json_string(json_member(license, "version"), found, sizeof found);
    if (!version_covers(found, version))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code is for version %s, not %s",
                         found, version);
    if (!has_options(json_member(license, "options"), required, found))
        return set_error(why, LICRAFT_NOT_PROVED, "its license code does not have the option %s",
                         found);
    return LICRAFT_OK;
}

/* Verify that the vendor signed `code`, a JSON string, and that its terms permit the seat today. If
   so, copy them into the seat. Returns a result code and sets `why`. */
static int verify_license(struct seat *seat, const char *code, const char *version,
                          const char *required, licraft_error *why) {
    char *text = decode_license(seat->client, code);
    const char *license = json_validate(text);
    int result = check_license_terms(seat, license, seat->feature, version, required, 0, why);
    if (!result) {
        read_license(seat, license);
        read_license_limits(seat, license);
        copy_code_signature(code, seat->code_signature);
    }
    free(text);
    return result;
}

/* Return whether a seat was paid with the feature that `code` names: none, unless it is a price
   code. This does not verify the code. */
static int matches_payment(const struct seat *seat, const char *code) {
    char feature[FEATURE_SIZE], *text = decode_signed(code, NULL, 0);
    json_string(json_member(json_validate(text), "paid_with"), feature, sizeof feature);
    free(text);
    return !strcmp(feature, seat->paid.feature);
}

/* Write the last day of a verified code into 16 bytes, or "" if it has none. Its renewal counts if
   that would permit the seat too. */
static void find_renewed_day(const struct seat *seat, struct shown_codes shown, const char *code,
                             const char *version, const char *required, char *into) {
    const struct client *client = seat->client;
    char feature[FEATURE_SIZE], later[16];
    char *text = apply_refusals(client, code, decode_signed(code, NULL, 0));
    char *renewal = decode_license(client, find_renewal(shown, code));
    json_string(json_member(json_validate(text), "feature"), feature, sizeof feature);
    json_string(json_member(json_validate(text), "expires"), into, sizeof later);
    json_string(json_member(json_validate(renewal), "expires"), later, sizeof later);
    if (*into && (!*later || strcmp(later, into) > 0) &&
        !check_license_terms(seat, json_validate(renewal), feature, version, required, 1, NULL))
        strcpy(into, later);
    free(text);
    free(renewal);
}

/* Show the application the last day of the installed renewals. It is never enforced. */
static void show_renewals(struct seat *seat, struct shown_codes shown, const char *version,
                          const char *required) {
    char own[16], units[16];
    if (!*copy_renewal_signatures(shown, seat->renewal_signatures)) return;
    find_renewed_day(seat, shown, shown.code, version, required, own);
    find_renewed_day(seat, shown, shown.units_code, NULL, NULL, units);
    show_last_day(seat, *units && (!*own || strcmp(units, own) < 0) ? units : own);
}

/* Do the same as `verify_license` for all the codes that a response has for a seat. */
static int verify_shown_codes(struct seat *seat, struct shown_codes shown, const char *version,
                              const char *required, licraft_error *why) {
    char *text = decode_license(seat->client, shown.units_code);
    const char *units = json_validate(text);
    licraft_error fault;
    int result;
    if (!matches_payment(seat, shown.code))
        result = set_error(why, LICRAFT_NOT_PROVED, "its payment does not match its license code");
    else if (shown.units_code &&
             check_license_terms(seat, units, seat->paid.feature, NULL, NULL, 0, &fault))
        result = set_error(why, LICRAFT_NOT_PROVED, "for the units that were paid, %s", fault.text);
    else result = verify_license(seat, shown.code, version, required, why);
    if (!result) {
        if (units) apply_units_limits(seat, units);
        copy_code_signature(shown.units_code, seat->units_code_signature);
        show_renewals(seat, shown, version, required);
    }
    free(text);
    return result;
}

/* Shorten a seat's TTL to the limit in its license code. */
static void limit_ttl(struct seat *seat) {
    if (seat->max_ttl <= 0 || seat->ttl <= seat->max_ttl) return;
    seat->ttl = seat->max_ttl;
    seat->heartbeat = min_of(seat->heartbeat, seat->ttl / 3);
}
