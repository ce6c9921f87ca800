/* ---- The saved server list of a connection file ----
   With it, later programs find a pool that has grown, even while the file's servers are down. The
   Python client shares these files. Failures here never affect a checkout. */

#define MAX_SAVED_LIST_BYTES (64 * 1024)

static void add_given_urls(struct text *text, const struct route *route) {
    for (const struct server *server = route->servers; server; server = server->next)
        if (server->given) add(text, text->size ? "," : ""), add(text, server->url);
}

/* The access token goes to these servers, so another user's list is ignored. */
static int read_saved_list(const struct route *route, struct text *into) {
    return is_own_state_file(route->list_path) &&
           read_regular_file(route->list_path, MAX_SAVED_LIST_BYTES, 0, into) == WAS_READ;
}

/* Add the servers that earlier programs have learned. `token` is the one in the connection file. */
static void load_server_list(struct route *route, const char *token) {
    struct text key = {0}, path = {0}, saved = {0};
    char name[20], url[URL_SIZE];
    add_given_urls(&key, route);
    size_t length = key.size;
    add(&key, " "), add(&key, token);
    if (key.failed) return;
    snprintf(name, sizeof name, "servers" SLASH "%08" PRIx32, crc32_of(key.data, key.size));
    add_state_path(&path, name);
    if ((route->list_path = path.data) && read_saved_list(route, &saved) &&
        strcspn(saved.data, "\n") == length && !memcmp(saved.data, key.data, length)) {
        const char *at = saved.data + length;
        for (int i = 0; i < MAX_LISTED && *(at += strspn(at, "\n")); i++, at += length) {
            length = strcspn(at, "\n");
            if (!at[length]) break; /* the line is incomplete */
            if (!server_url(at, length, url) || (route->secure && !is_https(url))) continue;
            struct server *server = add_server(route, url);
            if (server) server->place = UNLISTED / 2 + server->number;
        }
    }
    free(key.data);
    free(saved.data);
}

/* Save the servers that the pool has listed, if they have changed. The caller holds the lock. */
static void save_server_list(const struct route *route) {
    struct text text = {0}, saved = {0};
    if (!route->list_path) return;
    add_given_urls(&text, route), add(&text, "\n");
    size_t heading = text.size;
    for (int place = MAX_LISTED; place < MAX_LISTED * (route->pools + 1); place++)
        for (const struct server *server = route->servers; server; server = server->next)
            if (server->place == place && !server->given) add(&text, server->url), add(&text, "\n");
    if (text.data &&
        (read_saved_list(route, &saved) ? strcmp(saved.data, text.data) : text.size > heading))
        replace_state_file(route->list_path, text.data);
    free(text.data);
    free(saved.data);
}
