/* ---- A locked file with a route's tokens, from which its seats can be recovered after a crash.
   licraft/offline/checkout_records.py explains it. Failures here never affect a checkout. ---- */

#define LONG_TTL_S 60.0
#define MAX_RECORDED 100
#define INSTALLATION_ID_SIZE 33
#define SAME_BOOT_S 10.0
#define REPEAT_AFTER_S 15.0 /* how long a checkin that the pool has not confirmed is not repeated  \
                             */

/* Write the path of a record, or with "" of their directory, into PATH_SIZE bytes. Returns 0 if
   there is none. */
static int format_record_path(const char *name, char *into) {
    struct text state = {0}, host = {0};
    add_state_path(&state, "checkouts");
    add_host(&host);
    if (host.data) to_lower(host.data);
    int good = state.data && host.data &&
               snprintf(into, PATH_SIZE, "%s" SLASH "%s" SLASH "%s", state.data, host.data, name) <
                   PATH_SIZE;
    free(state.data);
    free(host.data);
    return good;
}

/* Read what distinguishes Linux machines that have the same host name. */
static const char *read_installation_id(char *into) {
    struct text id = {0};
    snprintf(into, INSTALLATION_ID_SIZE, "%.32s", read_file("/etc/machine-id", &id) ? id.data : "");
    free(id.data);
    return into;
}

/* Read Linux's boot ID, or "". Earlier releases expect no other ID in the clients' files. */
static const char *read_boot_id(char *into) {
    struct text file = {0};
    const char *id = read_file("/proc/sys/kernel/random/boot_id", &file) ? file.data : "";
    snprintf(into, BOOT_ID_SIZE, "%.*s", (int)strcspn(id, "\n"), id);
    free(file.data);
    return into;
}

/* Return whether a record was written on this machine, and no clone can still use its seats. */
static int is_from_here(const char *record) {
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE], recorded[BOOT_ID_SIZE];
    double shift_s = json_number(json_member(record, "booted"), 0) - (wall_s() - uptime_s());
    if (!json_string(json_member(record, "machine"), recorded, sizeof recorded) ||
        strcmp(recorded, read_installation_id(machine)))
        return 0;
    return json_member(record, "exchange_until") ||
           (json_string(json_member(record, "boot"), recorded, sizeof recorded) &&
            !strcmp(recorded, read_boot_id(boot)) &&
            (*boot || max_of(shift_s, -shift_s) < SAME_BOOT_S));
}

static int may_exchange(const char *record) {
    const char *until = json_member(record, "exchange_until");
    return !until || wall_s() < json_number(until, 0);
}

/* Return whether a server would accept the checkin of a record's seats. */
static int is_intact(const char *seat) {
    char token[TOKEN_SIZE];
    for (int count = 0; seat; seat = json_next(seat)) {
        json_string(json_member(seat, "token"), token, sizeof token);
        if (!*token || ++count > MAX_RECORDED) return 0;
        for (const char *at = token; *at; at++)
            if (*at < ' ' || *at > '~') return 0;
    }
    return 1;
}

static int was_just_checked_in(const char *record) {
    double age_s = wall_s() - json_number(json_member(record, "checked_in"), 0);
    return age_s >= 0 && age_s < REPEAT_AFTER_S;
}

/* Note in a locked record that the pool has responded to the checkin of its seats. */
static void mark_checked_in(intptr_t file, const struct text *content) {
    struct text text = {0};
    add_json(&text, "{'checked_in':#", (double)(long long)wall_s());
    for (const char *key = json_first_key(json_validate(content->data)); key;
         key = json_next_key(key)) {
        if (json_equals(key, "checked_in")) continue;
        add(&text, ","), add_value(&text, key), add(&text, ":");
        add_value(&text, json_key_value(key));
    }
    add(&text, "}");
    while (!text.failed && text.size < content->size) add(&text, " ");
    if (!text.failed) write_locked_file(file, text.data, text.size);
    free(text.data);
}

static int create_record(struct record *record) {
    unsigned char bytes[16];
    char name[NONCE_SIZE + 5], path[PATH_SIZE];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, name);
    if (!format_record_path(strcat(name, ".json"), path)) return 0;
    int locked = lock_file(path, MUST_BE_WRITABLE, &record->file);
    if (locked < 0) {
        make_parent_directories(path);
        locked = lock_file(path, MUST_BE_WRITABLE, &record->file);
    }
    record->size = 0;
    if (locked > 0 && (record->path = copy_string(path))) return 1;
    remove_file(path);
    if (locked > 0) unlock_file(record->file);
    return 0;
}

static void remove_record(struct record *record) {
    if (!record->path) return;
    remove_file(record->path);
    unlock_file(record->file);
    free(record->path);
    record->path = NULL;
}

/* Complete `text`, which ends in a member, and write it. Removes the file if that fails. */
static void write_record(struct record *record, const struct route *route, struct text *text) {
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE];
    int servers = 0;
    if (!record->path && !create_record(record)) return;
    add_json(text, ",'machine':?,'boot':?,'booted':%,'servers':[", read_installation_id(machine),
             read_boot_id(boot), wall_s() - uptime_s());
    for (struct server *server = route->servers; server; server = server->next)
        if (server->given) add_json(text, servers++ ? ",?" : "?", server->url);
    add(text, "]}");
    /* With padding, one write replaces the content, so a crash cannot leave half of it. */
    while (!text->failed && text->size < record->size) add(text, " ");
    record->size = text->size;
    if (text->failed || !write_locked_file(record->file, text->data, text->size))
        remove_record(record);
}

static int needs_record(const struct seat *seat) {
    return seat->home && seat->state == HELD && seat->ttl > LONG_TTL_S;
}

static void add_record_entry(struct text *text, const struct seat *seat) {
    add_json(text, "{'feature':?,'count':#,'url':?,'token':?}", seat->feature, (double)seat->count,
             seat->home->url, seat->token);
}

static void save_route_record(struct client *client, struct route *route) {
    struct text text = {0};
    int seats = 0;
    for (struct returned_seat *seat = client->returned; seat; seat = seat->next) {
        if (seat->route != route || seat->path) continue;
        add_json(&text, seats++ ? "," : "{'seats':[");
        add(&text, seat->entry);
    }
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        if (seat->home->route != route) continue;
        seat->is_recorded = seats < MAX_RECORDED && needs_record(seat);
        if (!seat->is_recorded) continue;
        add_json(&text, seats++ ? "," : "{'seats':[");
        add_record_entry(&text, seat);
    }
    if (seats) add(&text, "]"), write_record(&route->record, route, &text);
    else remove_record(&route->record);
    free(text.data);
}

/* Make the records list the client's current seats. The caller holds the lock, here and below. */
static void save_record(struct client *client) {
    for (struct route *route = client->routes; route; route = route->next)
        save_route_record(client, route);
}

/* Keep a seat on record until `finish_checkin`. Returns 0 if out of memory. */
static int keep_returned_seat(const struct seat *seat) {
    struct text entry = {0};
    add_record_entry(&entry, seat);
    struct returned_seat *returned = entry.data ? calloc(1, sizeof *returned) : NULL;
    if (!returned) return free(entry.data), 0;
    returned->route = seat->home->route, returned->entry = entry.data;
    returned->expires_at = clock_s() + seat->ttl;
    /* An exchange would pass a time limit on, even if the checkin has arrived. */
    returned->exchange_s = seat->has_time_limit ? 0 : seat->ttl;
    strcpy(returned->token, seat->token);
    returned->next = seat->client->returned, seat->client->returned = returned;
    return 1;
}

static int is_in_checkin(const struct returned_seat *seat, const struct route *route,
                         const char *body) {
    return seat->route == route && (!body || strstr(body, seat->token));
}

/* Write an unlocked record of a checkin's seats that have none yet. One of them keeps the path, so
   that a successful retry removes the file. */
static void leave_returned_seats(struct client *client, struct route *route, const char *body) {
    struct returned_seat *first = NULL;
    struct record record = {0};
    struct text text = {0};
    double exchange_s = MAX_TTL_S;
    for (struct returned_seat *seat = client->returned; seat; seat = seat->next) {
        if (seat->path || !is_in_checkin(seat, route, body)) continue;
        add_json(&text, first ? "," : "{'seats':[");
        add(&text, seat->entry);
        exchange_s = min_of(exchange_s, seat->exchange_s);
        if (!first) first = seat;
    }
    if (!first) return;
    add_json(&text, "],'exchange_until':%", exchange_s > 0 ? wall_s() + exchange_s : 0.0);
    write_record(&record, route, &text);
    if ((first->path = record.path)) unlock_file(record.file);
    free(text.data);
}

/* Take the seats of a checkin out of the route's record, and leave them to recovery unless it is
   confirmed. `body` is that of the request, or NULL for all seats of a closing client. */
static void finish_checkin(struct client *client, struct route *route, const char *body,
                           int is_confirmed) {
    int is_outdated = !body;
    if (!is_confirmed) leave_returned_seats(client, route, body);
    for (struct returned_seat **at = &client->returned, *seat; (seat = *at);) {
        int is_sent = is_in_checkin(seat, route, body);
        is_outdated |= is_sent;
        if (is_sent && is_confirmed && seat->path) remove_file(seat->path);
        int awaits_retry = seat->path && body && clock_s() < seat->expires_at;
        if (is_sent ? awaits_retry && !is_confirmed : awaits_retry || !seat->path) {
            at = &seat->next;
            continue;
        }
        *at = seat->next;
        free(seat->entry), free(seat->path), free(seat);
    }
    if (is_outdated) save_route_record(client, route);
}
