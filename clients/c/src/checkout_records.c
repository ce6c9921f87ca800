/* ---- A locked file with a route's tokens, from which its seats can be recovered after a crash.
   licraft/offline/checkout_records.py explains it. Failures here never affect a checkout. ---- */

#define LONG_TTL_S 60.0
#define MAX_RECORDED 100
#define INSTALLATION_ID_SIZE 33
#define SAME_BOOT_S 10.0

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

/* Return whether a record was written on this machine since its last boot. */
static int is_from_this_boot(const char *record) {
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE], recorded[BOOT_ID_SIZE];
    double shift_s = json_number(json_member(record, "booted"), 0) - (wall_s() - uptime_s());
    return json_string(json_member(record, "machine"), recorded, sizeof recorded) &&
           !strcmp(recorded, read_installation_id(machine)) &&
           json_string(json_member(record, "boot"), recorded, sizeof recorded) &&
           !strcmp(recorded, read_boot_id(boot)) &&
           (*boot || max_of(shift_s, -shift_s) < SAME_BOOT_S);
}

static int create_record(struct route *route) {
    unsigned char bytes[16];
    char name[NONCE_SIZE + 5], path[PATH_SIZE];
    if (!random_bytes(bytes, sizeof bytes)) return 0;
    to_hex(bytes, sizeof bytes, name);
    if (!format_record_path(strcat(name, ".json"), path)) return 0;
    int locked = lock_file(path, MUST_BE_WRITABLE, &route->record_file);
    if (locked < 0) {
        make_parent_directories(path);
        locked = lock_file(path, MUST_BE_WRITABLE, &route->record_file);
    }
    route->record_size = 0;
    if (locked > 0 && (route->record_path = copy_string(path))) return 1;
    remove_file(path);
    if (locked > 0) unlock_file(route->record_file);
    return 0;
}

static void remove_record(struct route *route) {
    if (!route->record_path) return;
    remove_file(route->record_path);
    unlock_file(route->record_file);
    free(route->record_path);
    route->record_path = NULL;
}

static int needs_record(const struct seat *seat) {
    return seat->home && seat->state == HELD && seat->ttl > LONG_TTL_S && !seat->client->closing;
}

static void save_route_record(struct client *client, struct route *route) {
    struct text text = {0};
    char machine[INSTALLATION_ID_SIZE], boot[BOOT_ID_SIZE];
    int seats = 0, servers = 0;
    for (struct seat *seat = client->seats; seat; seat = seat->next) {
        if (seat->home->route != route) continue;
        seat->is_recorded = seats < MAX_RECORDED && needs_record(seat);
        if (!seat->is_recorded) continue;
        add_json(&text, seats++ ? "," : "{'seats':[");
        add_json(&text, "{'feature':?,'count':#,'url':?,'token':?}", seat->feature,
                 (double)seat->count, seat->home->url, seat->token);
    }
    if (seats && (route->record_path || create_record(route))) {
        add_json(&text, "],'machine':?,'boot':?,'booted':%,'servers':[",
                 read_installation_id(machine), read_boot_id(boot), wall_s() - uptime_s());
        for (struct server *server = route->servers; server; server = server->next)
            if (server->given) add_json(&text, servers++ ? ",?" : "?", server->url);
        add(&text, "]}");
        /* With padding, one write replaces the content, so a crash cannot leave half of it. */
        while (!text.failed && text.size < route->record_size) add(&text, " ");
        route->record_size = text.size;
        if (text.failed || !write_locked_file(route->record_file, text.data, text.size)) seats = 0;
    }
    if (!seats) remove_record(route);
    free(text.data);
}

/* Make the records list the client's current seats. The caller holds the lock. */
static void save_record(struct client *client) {
    for (struct route *route = client->routes; route; route = route->next)
        save_route_record(client, route);
}
