/* ---- Strings ---- */

/* A growable string buffer. After an allocation failure, `data` is NULL and `failed` is set. */
struct text {
    char *data;
    size_t size, room;
    int failed;
};

static void add_bytes(struct text *text, const char *from, size_t size) {
    if (text->failed) return;
    if (text->size + size >= text->room) {
        size_t room = 2 * (text->size + size) + 64;
        char *data = realloc(text->data, room);
        if (!data) {
            free(text->data);
            text->data = NULL;
            text->failed = 1;
            return;
        }
        text->data = data, text->room = room;
    }
    memcpy(text->data + text->size, from, size);
    text->size += size;
    text->data[text->size] = 0;
}

static void add(struct text *text, const char *more) {
    add_bytes(text, more, strlen(more));
}

static char *copy_string(const char *text) {
    char *copy = malloc(strlen(text) + 1);
    return copy ? strcpy(copy, text) : NULL;
}

static void to_lower(char *text) {
    for (; *text; text++)
        if (*text >= 'A' && *text <= 'Z') *text = (char)(*text + 32);
}

/* Write bytes as a NUL-terminated hexadecimal string. */
static void to_hex(const unsigned char *bytes, int count, char *into) {
    for (int i = 0; i < count; i++) snprintf(into + 2 * i, 3, "%02x", bytes[i]);
}

/* Return the length of the UTF-8 character at `at`, or 0 if it is invalid. */
static int utf8_length(const char *at) {
    const unsigned char *byte = (const unsigned char *)at;
    int length = *byte < 0x80   ? 1
                 : *byte < 0xc2 ? 0
                 : *byte < 0xe0 ? 2
                 : *byte < 0xf0 ? 3
                 : *byte < 0xf5 ? 4
                                : 0;
    for (int i = 1; i < length; i++)
        if ((byte[i] & 0xc0) != 0x80) return 0;
    if ((*byte == 0xe0 && byte[1] < 0xa0) || (*byte == 0xed && byte[1] > 0x9f)) return 0;
    if ((*byte == 0xf0 && byte[1] < 0x90) || (*byte == 0xf4 && byte[1] > 0x8f)) return 0;
    return length;
}

/* Append a JSON string. It must be escaped exactly as the servers do, because proofs sign the
   encoded bytes. */
static void add_quoted(struct text *text, const char *value, int most) {
    static const char special[] = "\"\\\b\f\n\r\t", names[] = "\"\\bfnrt";
    add(text, "\"");
    for (int length; *value && most > 0; value += length ? length : 1, most--) {
        const char *found = strchr(special, *value);
        char escaped[8];
        length = utf8_length(value);
        if (found) {
            snprintf(escaped, sizeof escaped, "\\%c", names[found - special]);
            add(text, escaped);
        } else if (length == 1 && (unsigned char)*value < 0x20) {
            snprintf(escaped, sizeof escaped, "\\u%04x", (unsigned)*value);
            add(text, escaped);
        } else {
            add_bytes(text, length ? value : "?", length ? (size_t)length : 1);
        }
    }
    add(text, "\"");
}

/* Append JSON from a template. In the template, ' is a double quote, ? a string, ^ a string
   truncated to the servers' limit of 128 characters, # an integer, and % a number with three
   decimals. Pass all numbers as doubles. The decimal point is written by hand, because printf would
   use the locale's separator. */
static void add_json(struct text *text, const char *pattern, ...) {
    va_list values;
    va_start(values, pattern);
    for (; *pattern; pattern++) {
        char digits[40];
        if (*pattern == '?' || *pattern == '^') {
            add_quoted(text, va_arg(values, const char *), *pattern == '^' ? 128 : TOKEN_SIZE);
        } else if (*pattern == '#') {
            snprintf(digits, sizeof digits, "%.0f", va_arg(values, double));
            add(text, digits);
        } else if (*pattern == '%') {
            long long number = (long long)(va_arg(values, double) * 1000);
            snprintf(digits, sizeof digits, "%s%.0f.%03d", number < 0 ? "-" : "",
                     (double)(llabs(number) / 1000), (int)(llabs(number) % 1000));
            add(text, digits);
        } else {
            add_bytes(text, *pattern == '\'' ? "\"" : pattern, 1);
        }
    }
    va_end(values);
}

/* Return whether a character is safe to print. Control characters could manipulate a terminal, and
   bidirectional controls could reorder the text. */
static int is_printable(const char *at, int length) {
    const unsigned char *byte = (const unsigned char *)at;
    if (length == 1) return *byte >= 0x20 && *byte != 0x7f;
    if (length == 2) return *byte != 0xc2 || byte[1] >= 0xa0;
    if (length == 3 && *byte == 0xe2 && byte[1] == 0x80)
        return byte[2] < 0x8b || (byte[2] > 0x8f && byte[2] < 0xa8) || byte[2] > 0xae;
    return length == 4 || (length == 3 && !(*byte == 0xe2 && byte[1] == 0x81 && byte[2] >= 0xa0));
}

/* Set an error, reducing any text from a server to one printable line. Returns `code`. */
static int set_error(licraft_error *error, int code, const char *format, ...) {
    va_list values;
    if (!error) return code;
    error->code = code;
    va_start(values, format);
    vsnprintf(error->text, sizeof error->text, format, values);
    va_end(values);
    for (char *at = error->text; *at;) {
        int length = utf8_length(at);
        if (!is_printable(at, length)) memset(at, ' ', length ? (size_t)length : 1);
        at += length ? length : 1;
    }
    return code;
}

static const char base64_digits[] =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

static void add_base64(struct text *text, const char *from, size_t size) {
    for (size_t at = 0; at < size; at += 3) {
        unsigned long bits = 0;
        for (size_t i = at; i < at + 3; i++)
            bits = bits << 8 | (i < size ? (unsigned char)from[i] : 0u);
        for (size_t i = 0; i < 4; i++)
            add_bytes(text, at + i > size ? "=" : &base64_digits[bits >> (18 - 6 * i) & 63], 1);
    }
}

/* Decode standard or URL-safe base64, ignoring whitespace. Returns the number of bytes, or -1. */
static long base64(const char *from, size_t length, unsigned char *into, size_t size) {
    unsigned long bits = 0;
    size_t count = 0;
    int held = 0;
    for (; length && *from != '='; from++, length--) {
        char digit = *from == '-' ? '+' : *from == '_' ? '/' : *from;
        const char *found = digit ? strchr(base64_digits, digit) : NULL;
        if (digit == '\n' || digit == '\r' || digit == ' ') continue;
        if (!found) return -1;
        bits = (bits << 6 | (unsigned long)(found - base64_digits)) & 0xffffff;
        if ((held += 6) < 8) continue;
        held -= 8;
        if (count == size) return -1;
        into[count++] = (unsigned char)(bits >> held & 0xff);
    }
    return (long)count;
}

/* The CRC-32 of zlib. */
static uint32_t crc32_of(const char *bytes, size_t size) {
    uint32_t crc = 0xffffffff;
    for (size_t i = 0; i < size; i++) {
        crc ^= (unsigned char)bytes[i];
        for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0xedb88320 : 0);
    }
    return ~crc;
}
