/* ---- Proofs: docs/http.rst, "Proofs" ---- */

/* Whether the owner of an Ed25519 key has signed a text. */
#if defined LICRAFT_OPENSSL
#include <openssl/err.h>
#include <openssl/evp.h>
#define CAN_PROVE 1
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    ERR_set_mark(); /* leave no errors behind for the program's own use of the library */
    EVP_PKEY *owner = EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, NULL, key, 32);
    EVP_MD_CTX *context = EVP_MD_CTX_new();
    int good = owner && context && EVP_DigestVerifyInit(context, NULL, NULL, NULL, owner) == 1 &&
               EVP_DigestVerify(context, signature, 64, (const unsigned char *)text, size) == 1;
    EVP_MD_CTX_free(context);
    EVP_PKEY_free(owner);
    ERR_pop_to_mark();
    return good;
}
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return EVP_Digest(bytes, size, digest, NULL, EVP_sha256(), NULL) == 1;
}
#elif defined LICRAFT_SODIUM
#include <sodium.h>
#define CAN_PROVE 1
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return sodium_init() >= 0 &&
           !crypto_sign_verify_detached(signature, (const unsigned char *)text, size, key);
}
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return !crypto_hash_sha256(digest, bytes, size);
}
#else
#define CAN_PROVE 0
static int signed_by(const unsigned char *key, const char *text, size_t size,
                     const unsigned char *signature) {
    return (void)key, (void)text, (void)size, (void)signature, 0;
}
static int sha256_of(const void *bytes, size_t size, unsigned char *digest) {
    return (void)bytes, (void)size, memset(digest, 0, 32), 0;
}
#endif

/* Read the keys of vendor.pub: each a PEM text of 12 bytes that say Ed25519, and 32 that are the
   key. Returns 0 if one cannot be used. */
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
            memcmp(bytes, kind, 12) || !sha256_of(bytes + 12, 32, digest))
            return 0;
        memcpy(client->vendor_keys + 32 * client->keys, bytes + 12, 32);
        if (client->keys) *print++ = ',';
        to_hex(digest, 8, print);
        print += 16;
    }
    return client->keys;
}

/* Whether a license, or what else has such dates, counts today. Days begin at different moments
   around the world, and clocks are off. */
static int counts_today(const char *license) {
    long today = (long)(time(NULL) / 86400);
    char date[16];
    return (!string_of(member(license, "starts"), date, sizeof date) ||
            day_of(date) <= today + 1) &&
           (!string_of(member(license, "expires"), date, sizeof date) || day_of(date) >= today - 1);
}

/* Open a signed text `KIND.CONTENT.SIGNATURE`: its content, which is JSON and to be freed, or NULL
   if none of the keys has signed it. With `keys` of NULL the signature does not matter. */
static char *opened(const char *value, const unsigned char *keys, int count) {
    size_t size = value ? strlen(value) + 1 : 1;
    char *text = malloc(size), *content = calloc(1, size);
    unsigned char signature[64];
    int good = 0;
    if (text && content && string_of(value, text, size)) {
        char *begin = strchr(text, '.'), *end = strrchr(text, '.');
        good = end > begin && !keys;
        if (end > begin && base64(end + 1, strlen(end + 1), signature, sizeof signature) == 64)
            for (int i = 0; i < count && !good; i++)
                good = signed_by(keys + 32 * i, text, (size_t)(end - text), signature);
        good = good &&
               base64(begin + 1, (size_t)(end - begin - 1), (unsigned char *)content, size - 1) > 0;
    }
    free(text);
    if (good && json(content)) return content;
    free(content);
    return NULL;
}

/* Add a seat to what a pool has to sign: in the form of version 0.1, and in that of later ones. */
static void add_proved(struct text parts[2], const char *asked, const char *status, const char *id,
                       const char *feature, long count, double ttl) {
    const char *comma = parts->size ? "," : "";
    add(&parts[0], comma);
    put(&parts[0], "[?,?,#,#]", id, feature, (double)count, ttl * 1000);
    add(&parts[1], comma);
    put(&parts[1], "[?,?,?,?,#,#]", asked, status, id, feature, (double)count, ttl * 1000);
}

/* Replace a pool's key by that of a site's own server, if the pool lets it grant a feature.
   Returns 0 if it does not, and 1 if a proof has no such link. */
static int site_vouched(const char *proof, const char *feature, unsigned char *key) {
    const char *value = member(proof, "site");
    char found[FEATURE_SIZE];
    if (!value || *value != '"') return 1;
    char *text = strncmp(value, "\"SITE1.", 7) ? NULL : opened(value, key, 1);
    const char *site = json(text), *features = member(site, "features");
    int good = counts_today(site) && string_of(member(site, "key"), found, sizeof found) &&
               base64(found, strlen(found), key, 32) == 32;
    int named = !features || *features != '[';
    for (const char *one = first(features); one; one = next(one))
        named |= string_of(one, found, sizeof found) && !strcmp(found, feature);
    free(text);
    return good && named;
}

/* Whether the pool with this key has signed the parts, for the request with this nonce: 2, or 1 if
   that is in the form of version 0.1. A site's own server may have done so for it. */
static int pool_signed(const char *proof, const char *pool_key, const char *nonce,
                       const char *feature, const struct text parts[2]) {
    char server[4 * NAME_SIZE], found[2 * KEY_SIZE];
    unsigned char key[32], signature[64];
    int good = 0;
    if (!string_of(member(proof, "pool_key"), found, sizeof found) || strcmp(found, pool_key) ||
        !string_of(member(proof, "server"), server, sizeof server) ||
        base64(pool_key, strlen(pool_key), key, sizeof key) != 32 ||
        !string_of(member(proof, "signature"), found, sizeof found) ||
        base64(found, strlen(found), signature, sizeof signature) != 64 ||
        !site_vouched(proof, feature, key))
        return 0;
    for (int form = 2; form && !good; form--) {
        struct text text = {0};
        put(&text, "['licraft proof #',?,?,?,[", (double)form, nonce, server, pool_key);
        add(&text, parts[form - 1].data ? parts[form - 1].data : "");
        add(&text, "]]");
        if (!parts[form - 1].failed && !text.failed &&
            signed_by(key, text.data, text.size, signature))
            good = form;
        free(text.data);
    }
    return good;
}

/* Note what a license code, a ticket or a server's answer says about the license of a seat. */
static void read_license(struct seat *seat, const char *license) {
    const char *options = member(license, "options");
    struct text text = {0};
    string_of(member(license, "version"), seat->version, sizeof seat->version);
    seat->license_days = -1;
    if (string_of(member(license, "expires"), seat->expires, sizeof seat->expires)) {
        double days = (double)(day_of(seat->expires) - (long)(time(NULL) / 86400));
        seat->license_days =
            (int)within(0, number_of(member(license, "expires_in_days"), days), 1e9);
    }
    add(&text, "{");
    for (const char *name = first_name(options); name; name = next_name(name)) {
        /* These two say which seats there are, and nothing to programs. */
        if (says(name, "replaces") || (says(name, "overdraft") && member(options, "replaces")))
            continue;
        if (text.size > 1) add(&text, ",");
        add_value(&text, name);
        add(&text, ":");
        add_value(&text, value_of(name));
    }
    add(&text, "}");
    free(seat->options);
    seat->options = text.data;
}

/* Whether the vendor has licensed a seat's feature to its pool, and today: 2 if programs may share
   a seat. Then the seat tells about its license what the vendor has signed. */
static int vendor_licensed(struct seat *seat, const char *proof) {
    char *text = opened(member(proof, "code"), seat->client->vendor_keys, seat->client->keys);
    const char *license = json(text);
    char found[FEATURE_SIZE];
    int good = counts_today(license) &&
               string_of(member(license, "feature"), found, sizeof found) &&
               !strcmp(found, seat->feature) &&
               string_of(member(license, "pool_key"), found, sizeof found) &&
               !strcmp(found, seat->pool_key);
    const char *share = member(member(license, "options"), "share");
    if (good) read_license(seat, license);
    good += good && share && *share == '"' && !says(share, "");
    free(text);
    return good;
}
