/* ---- X.509 certificates (RFC 5280): only what the CA expiry warning needs ----

   Nothing here decides whom to trust, so a certificate that cannot be parsed is skipped. */

/* DER bytes that have not been read yet. `at` is NULL for an element that is missing. */
struct der {
    const unsigned char *at;
    size_t size;
};

enum {
    DER_BOOLEAN = 0x01,
    DER_INTEGER = 0x02,
    DER_OCTETS = 0x04,
    DER_OID = 0x06,
    DER_UTC_TIME = 0x17,
    DER_GENERALIZED_TIME = 0x18,
    DER_SEQUENCE = 0x30,
    DER_ISSUER_ID = 0x81,
    DER_SUBJECT_ID = 0x82,
    DER_VERSION = 0xa0,
    DER_EXTENSIONS = 0xa3
};

struct certificate {
    struct der issuer, subject; /* they point into the parsed bytes */
    double expires_s;
    int is_ca;
};

/* Consume the next element if it is complete and has this tag, and return its content. */
static struct der der_take(struct der *from, int tag) {
    struct der content = {NULL, 0};
    if (from->size < 2 || from->at[0] != tag) return content;
    size_t size = from->at[1], header = 2;
    if (size & 0x80) {
        header += size & 0x7f;
        if (header == 2 || header > 6 || header > from->size) return content;
        size = 0;
        for (size_t i = 2; i < header; i++) size = size << 8 | from->at[i];
    }
    if (size > from->size - header) return content;
    content.at = from->at + header, content.size = size;
    from->at += header + size, from->size -= header + size;
    return content;
}

static int der_equals(struct der one, struct der other) {
    return one.at && other.at && one.size == other.size && !memcmp(one.at, other.at, one.size);
}

/* Consume a time, `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`. Returns seconds since 1970, or 0. */
static double der_take_time(struct der *from) {
    struct der time = der_take(from, DER_UTC_TIME);
    int is_short = time.at != NULL, year, month, day, hour, minute, second;
    char digits[16] = "";
    if (!is_short) time = der_take(from, DER_GENERALIZED_TIME);
    if (time.size != (is_short ? 13u : 15u)) return 0;
    if (is_short) strcpy(digits, *time.at < '5' ? "20" : "19");
    memcpy(digits + strlen(digits), time.at, time.size);
    if (strspn(digits, "0123456789") != 14 || digits[14] != 'Z' ||
        sscanf(digits, "%4d%2d%2d%2d%2d%2d", &year, &month, &day, &hour, &minute, &second) != 6 ||
        month < 1 || month > 12 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60)
        return 0;
    return 86400.0 * (double)days_since_1970(year, month, day) + 3600 * hour + 60 * minute + second;
}

/* Whether the extension basicConstraints marks a certificate as a CA. */
static int has_ca_flag(struct der extensions) {
    static const unsigned char oid[] = {0x55, 0x1d, 0x13};
    const struct der basic_constraints = {oid, sizeof oid};
    struct der list = der_take(&extensions, DER_SEQUENCE), extension;
    while ((extension = der_take(&list, DER_SEQUENCE)).at) {
        if (!der_equals(der_take(&extension, DER_OID), basic_constraints)) continue;
        der_take(&extension, DER_BOOLEAN); /* critical */
        struct der value = der_take(&extension, DER_OCTETS);
        struct der constraints = der_take(&value, DER_SEQUENCE);
        struct der flag = der_take(&constraints, DER_BOOLEAN);
        return flag.size == 1 && *flag.at;
    }
    return 0;
}

/* Returns 0, and leaves `into` as it is, if the bytes are not a certificate. */
static int parse_certificate(const struct text *bytes, struct certificate *into) {
    struct der all = {(const unsigned char *)bytes->data, bytes->data ? bytes->size : 0};
    struct der whole = der_take(&all, DER_SEQUENCE), fields = der_take(&whole, DER_SEQUENCE);
    struct certificate found;
    int is_version_1 = !der_take(&fields, DER_VERSION).at;
    der_take(&fields, DER_INTEGER);  /* serialNumber */
    der_take(&fields, DER_SEQUENCE); /* signature */
    found.issuer = der_take(&fields, DER_SEQUENCE);
    struct der validity = der_take(&fields, DER_SEQUENCE);
    der_take_time(&validity); /* notBefore */
    found.expires_s = der_take_time(&validity);
    found.subject = der_take(&fields, DER_SEQUENCE);
    if (!der_take(&fields, DER_SEQUENCE).at || found.expires_s <= 0) return 0; /* the public key */
    der_take(&fields, DER_ISSUER_ID);
    der_take(&fields, DER_SUBJECT_ID);
    found.is_ca = is_version_1 ? der_equals(found.issuer, found.subject)
                               : has_ca_flag(der_take(&fields, DER_EXTENSIONS));
    *into = found;
    return 1;
}

/* Replace `into` with the DER bytes of the next certificate in a PEM text, which are empty if it
   is damaged. Returns the rest of the text, or NULL if it has no further certificate. */
static const char *next_certificate(const char *pem, struct text *into) {
    static const char begin[] = "-----BEGIN ", label[] = "CERTIFICATE-----";
    while (pem && (pem = strstr(pem, begin))) {
        pem += sizeof begin - 1;
        if (!strncmp(pem, "TRUSTED ", 8)) pem += 8; /* as `openssl x509 -trustout` writes it */
        if (strncmp(pem, label, sizeof label - 1)) continue;
        pem += sizeof label - 1;
        size_t length = strcspn(pem, "-");
        free(into->data);
        into->data = malloc(into->room = length + 1);
        long size = into->data ? base64(pem, length, (unsigned char *)into->data, length) : 0;
        into->size = size > 0 ? (size_t)size : 0;
        return pem + length;
    }
    return NULL;
}
