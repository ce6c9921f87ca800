/* ---- The machine ID of node-locked licenses. licraft/offline/machine_id.py specifies it. ---- */

#define MAX_ID_ENTRIES 8
#define ID_ENTRY_SIZE 10 /* a letter for the kind of identifier, and eight hexadecimal digits */

static const char id_letters[] = "SUPKNH"; /* in the order of the entries */

/* The entries of a machine ID, in their standard order. */
struct id_entries {
    int count;
    char entries[MAX_ID_ENTRIES + 1][ID_ENTRY_SIZE]; /* the last is room for an insertion */
};

/* Return whether many machines have this value: an unset /etc/machine-id, or a firmware UUID that
   was never filled in. */
static int is_placeholder(const char *value, size_t size) {
    size_t ones = 0;
    while (ones < size && value[ones] == '\xff') ones++;
    return (size == 16 && ones == 16) || (size == 13 && !memcmp(value, "uninitialized", 13)) ||
           (size == 15 && !memcmp(value, "\2\0\3\0\4\0\5\0\6\0\7\0\10\0\11", 15));
}

static char id_letter(const char *kind) {
    static const char *const kinds[] = {"system",       "machine", "UUID", "board",
                                        "SerialNumber", "disk",    "card"};
    size_t which = 0;
    while (which < sizeof kinds / sizeof *kinds && strcmp(kind, kinds[which])) which++;
    return "SUUPPKNH"[which];
}

static int compare_id_entries(const void *one, const void *other) {
    const char *first = one, *second = other;
    return *first == *second ? strcmp(first, second)
                             : (int)(strchr(id_letters, *first) - strchr(id_letters, *second));
}

/* Add the entry for an identifier that has the given hash. */
static void add_id_entry(struct id_entries *id, const char *kind, const unsigned char *digest) {
    char *entry = id->entries[id->count];
    snprintf(entry, ID_ENTRY_SIZE, "%c%02X%02X%02X%02X", id_letter(kind), digest[0], digest[1],
             digest[2], digest[3]);
    for (int i = 0; i < id->count; i++)
        if (!strcmp(id->entries[i], entry)) return;
    qsort(id->entries, (size_t)id->count + 1, ID_ENTRY_SIZE, compare_id_entries);
    id->count += id->count < MAX_ID_ENTRIES;
}

/* Write the ID into LICRAFT_MACHINE_ID_SIZE bytes. It is empty if there are no entries. The host
   name is used only if the machine has nothing else. */
static const char *format_machine_id(const struct id_entries *id, char *into) {
    unsigned char digest[32];
    strcpy(into, "M1");
    for (int i = 0; i < id->count; i++)
        if (!i || *id->entries[i] != 'H') strcat(strcat(into, "-"), id->entries[i]);
    size_t length = strlen(into);
    if (!id->count || !sha256_of(into, length, digest)) *into = 0;
    else snprintf(into + length, 6, "-%02X%02X", digest[0], digest[1]);
    return into;
}

/* Return whether the ID in a license and this machine's ID, in standard form, are one machine. More
   than half of the licensed kinds of identifier must still be present. Network cards do not count
   among them, but an unchanged card breaks a tie. */
static int is_licensed_machine(const char *licensed, const char *here) {
    int score = 0;
    for (const char *letter = id_letters; *letter; letter++) {
        int is_listed = 0, is_present = 0;
        for (const char *at = licensed; (at = strchr(at, '-')); at++) {
            char entry[ID_ENTRY_SIZE + 2];
            if (at[1] != *letter || strcspn(at + 1, "-") != ID_ENTRY_SIZE - 1) continue;
            snprintf(entry, sizeof entry, "%.*s-", ID_ENTRY_SIZE, at);
            is_listed = 1, is_present |= strstr(here, entry) != NULL;
        }
        score += *letter == 'N' ? is_present : 2 * is_present - is_listed;
    }
    return score > 0;
}
