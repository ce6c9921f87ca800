/* ---- Finding the codes in license files, as in licraft/offline/license_files.py ---- */

#define MAX_LICENSE_BYTES (1024 * 1024)
#define SIGNATURE_CHARS 86
#define CODE_START "LIC1.ey" /* a payload starts with `{"` */
#define LONG_DASH '~'        /* word processors substitute a long dash for one or two hyphens */

/* Return the ASCII character that a Unicode character stands for in a license file, or `?`. The
   classes are those of licraft/util/pasted_codes.py. */
static char to_ascii(unsigned letter) {
    static const struct {
        unsigned short first, last;
        char ascii;
    } ranges[] = {{'\t', '\t', ' '},     {'\v', '\f', ' '},     {'\r', '\r', '\n'},
                  {0x1c, 0x1f, ' '},     {0x85, 0x85, ' '},     {0xa0, 0xa0, ' '},
                  {0xad, 0xad, ' '},     {0x34f, 0x34f, ' '},   {0x61c, 0x61c, ' '},
                  {0x1680, 0x1680, ' '}, {0x180e, 0x180e, ' '}, {0x2000, 0x200f, ' '},
                  {0x2028, 0x202f, ' '}, {0x205f, 0x206f, ' '}, {0x3000, 0x3000, ' '},
                  {0xfeff, 0xfeff, ' '}, {0x2010, 0x2012, '-'}, {0x2013, 0x2015, LONG_DASH},
                  {0x2212, 0x2212, '-'}, {0xfe58, 0xfe58, '-'}, {0xfe63, 0xfe63, '-'},
                  {0xff0d, 0xff0d, '-'}};
    if (letter >= ' ' && letter < LONG_DASH) return (char)letter;
    for (size_t i = 0; i < sizeof ranges / sizeof *ranges; i++)
        if (letter >= ranges[i].first && letter <= ranges[i].last) return ranges[i].ascii;
    return letter == '\n' ? '\n' : '?';
}

/* Convert UTF-8, UTF-16 or Windows-1252 to ASCII, in place. NUL characters are dropped, which also
   takes care of UTF-32, and of UTF-16 without a byte order mark. */
static void reduce_to_ascii(struct text *file) {
    const unsigned char *at = (const unsigned char *)file->data, *end = at + file->size;
    int is_little = file->size >= 2 && !memcmp(at, "\xff\xfe", 2);
    int is_big = file->size >= 4 && (!memcmp(at, "\xfe\xff", 2) || !memcmp(at, "\0\0\xfe\xff", 4));
    char *to = file->data;
    unsigned previous = 0;
    for (int length; at < end; at += length) {
        unsigned letter = *at;
        if ((is_little || is_big) && at + 1 < end) {
            length = 2, letter = (unsigned)at[is_little] << 8 | at[is_big];
        } else if ((length = utf8_length((const char *)at)) > 1) {
            letter &= 0x7fu >> length;
            for (int i = 1; i < length; i++) letter = letter << 6 | (at[i] & 0x3fu);
        } else {
            length = 1, letter = letter == 0x96 || letter == 0x97 ? 0x2013 : letter;
        }
        if (letter && (letter != '\n' || previous != '\r')) *to++ = to_ascii(letter);
        if (letter) previous = letter;
    }
    *to = 0;
}

/* Remove the blanks and email quote markers from ASCII text, and undo quoted-printable encoding. */
static void unwrap_text(char *text) {
    static const char *const escapes[] = {"09", "0A", "0D", "20", "2D", "2E", "5F", NULL};
    char *to = text;
    int is_line_start = 1;
    for (const char *at = text; *at; at++) {
        int escape = *at == '=' ? index_of_word(escapes, at + 1, 2) : -1;
        char letter = escape < 0 ? *at : " \n\n -._"[escape];
        if (escape >= 0) at += 2;
        else if (letter == '=' && at[1 + strspn(at + 1, " ")] == '\n') continue;
        if (letter == ' ' || (is_line_start && strchr(">|", letter))) continue;
        is_line_start = letter == '\n';
        if (!is_line_start) *to++ = letter;
    }
    *to = 0;
}

/* Copy the code at the start of unwrapped text as a JSON string, with `dash` for each long dash.
   The caller frees it. Returns NULL if the code is incomplete. */
static char *copy_code(const char *at, const char *dash) {
    struct text code = {0};
    size_t end = SIZE_MAX;
    add(&code, "\"LIC1.");
    for (at += 5; code.size < end && !code.failed; at++) {
        if (*at == LONG_DASH) add(&code, dash);
        else if (*at == '.' && end == SIZE_MAX) add(&code, "."), end = code.size + SIGNATURE_CHARS;
        else if (*at && (strchr("-_", *at) || memchr(base64_digits, *at, 62)))
            add_bytes(&code, at, 1);
        else break;
    }
    if (code.size != end) return free(code.data), NULL;
    add(&code, "\"");
    return code.data;
}

enum file_kind { LICENSE_FILE, CONNECTION_FILE, OTHER_FILE, HIDDEN_FILE };

static int has_suffix(const char *name, const char *suffix) {
    return strlen(name) >= strlen(suffix) && skip_prefix(strchr(name, 0) - strlen(suffix), suffix);
}

static enum file_kind classify_file(const char *name) {
    if (has_suffix(name, ".lic") || has_suffix(name, ".lic.txt")) return LICENSE_FILE;
    if (*name == '.') return HIDDEN_FILE;
    return has_suffix(name, ".licraft") || has_suffix(name, ".licraft.txt") ? CONNECTION_FILE
                                                                            : OTHER_FILE;
}

/* Return the first name of this kind after `previous` in a directory listing, or NULL. */
static const char *next_file_name(const struct text *names, const char *previous,
                                  enum file_kind kind) {
    const char *next = NULL;
    for (size_t at = 0; names->data && at < names->size; at += strlen(names->data + at) + 1) {
        const char *name = names->data + at;
        if (strcmp(name, previous) > 0 && (!next || strcmp(name, next) < 0) &&
            classify_file(name) == kind)
            next = name;
    }
    return next;
}
