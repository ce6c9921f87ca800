/* ---- JSON: enough to read answers. A value is the place in the text where it begins. ---- */

static const char *blank(const char *at) {
    return at + strspn(at, " \t\r\n");
}

static const char *after_string(const char *at) {
    if (*at++ != '"') return NULL;
    while (*at != '"') {
        if (*at == '\\') at++;
        if (!*at++) return NULL;
    }
    return at + 1;
}

/* Where the value ends; NULL if it is none, or is nested too deeply. */
static const char *after(const char *at, int depth) {
    if (*at == '"') return after_string(at);
    if (*at != '{' && *at != '[') {
        size_t length = strspn(at, "+-.0123456789Eaeflnrstu");
        return length ? at + length : NULL;
    }
    char end = *at == '{' ? '}' : ']';
    if (!depth) return NULL;
    at = blank(at + 1);
    if (*at == end) return at + 1;
    for (;;) {
        if (end == '}') {
            if (!(at = after_string(at)) || *(at = blank(at)) != ':') return NULL;
            at = blank(at + 1);
        }
        if (!(at = after(at, depth - 1))) return NULL;
        at = blank(at);
        if (*at == end) return at + 1;
        if (*at != ',') return NULL;
        at = blank(at + 1);
    }
}

#define DEPTH 16

/* The text's value if all of it is JSON, else NULL. What follows reads such values only. */
static const char *json(const char *text) {
    const char *value = text ? blank(text) : NULL, *end = value ? after(value, DEPTH) : NULL;
    return end && !*blank(end) ? value : NULL;
}

static int says(const char *value, const char *text) {
    size_t length = strlen(text);
    return value && *value == '"' && !strncmp(value + 1, text, length) && value[length + 1] == '"';
}

static const char *value_of(const char *name) {
    return blank(blank(after_string(name)) + 1);
}

/* The name of the first member of an object, or of the one behind another; NULL at the end. */
static const char *first_name(const char *object) {
    return object && *object == '{' && *(object = blank(object + 1)) == '"' ? object : NULL;
}

static const char *next_name(const char *name) {
    name = blank(after(value_of(name), DEPTH));
    return *name == ',' ? blank(name + 1) : NULL;
}

/* The member of an object, or NULL. */
static const char *member(const char *object, const char *name) {
    for (const char *at = first_name(object); at; at = next_name(at))
        if (says(at, name)) return value_of(at);
    return NULL;
}

/* Add a value as it is written. */
static void add_value(struct text *text, const char *value) {
    add_bytes(text, value, (size_t)(after(value, DEPTH) - value));
}

/* The element behind another one, or the first one of an array; NULL at the end. */
static const char *first(const char *array) {
    if (!array || *array != '[') return NULL;
    array = blank(array + 1);
    return *array == ']' ? NULL : array;
}

static const char *next(const char *element) {
    element = element ? blank(after(element, DEPTH)) : "";
    return *element == ',' ? blank(element + 1) : NULL;
}

static unsigned hex4(const char *at) {
    unsigned value = 0;
    for (int i = 0; i < 4; i++) {
        const char *digits = "0123456789abcdef0123456789ABCDEF",
                   *found = at[i] ? strchr(digits, at[i]) : NULL;
        if (!found) return 0;
        value = 16 * value + (unsigned)(found - digits) % 16;
    }
    return value;
}

/* Decode a string. Returns 0, and an empty text, if it is none or does not fit. */
static int string_of(const char *value, char *into, size_t size) {
    char *to = into, *end = into + size - 1;
    *into = 0;
    if (!value || *value != '"') return 0;
    for (const char *at = value + 1; *at != '"';) {
        static const char names[] = "\"\\/bfnrt", special[] = "\"\\/\b\f\n\r\t";
        unsigned code = (unsigned char)*at++;
        char bytes[4];
        int count = 1;
        bytes[0] = (char)code;
        if (code == '\\' && *at == 'u') {
            code = hex4(at + 1);
            at += code ? 5 : 0;
            if (code >= 0xd800 && code < 0xdc00 && at[0] == '\\' && at[1] == 'u') {
                unsigned low = hex4(at + 2);
                code = low >= 0xdc00 && low < 0xe000
                           ? 0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00)
                           : 0;
                at += 6;
            }
            if (!code || (code >= 0xd800 && code < 0xe000)) return *into = 0;
            count = code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
            for (int i = count - 1; i > 0; i--, code >>= 6) bytes[i] = (char)(0x80 | (code & 0x3f));
            bytes[0] = (char)(count == 1 ? code : (0xf00u >> count & 0xff) | code);
        } else if (code == '\\') {
            const char *found = *at ? strchr(names, *at++) : NULL;
            if (!found) return *into = 0;
            bytes[0] = special[found - names];
        }
        if (to + count > end) return *into = 0;
        memcpy(to, bytes, (size_t)count);
        to += count;
        *to = 0;
    }
    return 1;
}

/* A number, or `otherwise`. strtod would look for a comma where the program's locale has one. */
static double number_of(const char *value, double otherwise) {
    double number = 0, unit = 1;
    int negative = value && *value == '-', power = 0;
    if (!value || !strchr("0123456789", value[negative]) || !value[negative]) return otherwise;
    for (value += negative; *value >= '0' && *value <= '9'; value++)
        number = 10 * number + (*value - '0');
    if (*value == '.')
        for (value++; *value >= '0' && *value <= '9'; value++)
            number += (*value - '0') * (unit /= 10);
    if (*value == 'e' || *value == 'E') {
        int down = *++value == '-';
        for (value += down || *value == '+'; *value >= '0' && *value <= '9' && power < 400; value++)
            power = 10 * power + (*value - '0');
        for (; power > 0; power--) number = down ? number / 10 : number * 10;
    }
    return negative ? -number : number;
}
