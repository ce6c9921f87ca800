/* ---- The server list ---- */

/* Normalize a URL to `http://host:port`, optionally followed by a reverse proxy's path prefix.
   Returns 0 if it is invalid. The client contacts only URLs that pass this check. */
static int server_url(const char *from, size_t length, char *into) {
    static const char in_path[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZ/~"
                                  "abcdefghijklmnopqrstuvwxyz0123456789.-_%:[]";
    const char *scheme = strstr(from, "://"), *in_host = in_path + 28;
    int named = scheme && scheme < from + length;
    while (length && from[length - 1] == '/') length--;
    if (!length || length + 8 > URL_SIZE) return 0;
    strcpy(into, named ? "" : "http://");
    strncat(into, from, length);
    char *host = strstr(into, "://");
    size_t size = host ? strcspn(host += 3, "/") : 0;
    for (char *at = into; host && at < host + size; at++)
        if (*at >= 'A' && *at <= 'Z') *at = (char)(*at + 32);
    if (!size || (strncmp(into, "http://", 7) && strncmp(into, "https://", 8))) return 0;
    const char *bracket = memchr(host, ']', size), *colon = strchr(bracket ? bracket : host, ':');
    long port = named ? 80 : 0;
    if (colon && colon < host + size) {
        port = strtol(colon + 1, NULL, 10);
        if (colon + 1 + strspn(colon + 1, "0123456789") != host + size) return 0;
    }
    return *host != ':' && port > 0 && port < 65536 && strspn(host, in_host) >= size &&
           strspn(host, in_path) == strlen(host);
}

static struct server *add_server(struct route *route, const char *url) {
    struct server **at = &route->servers;
    int number = 0;
    for (; *at && (*at)->number == number; at = &(*at)->next, number++)
        if (!strcmp((*at)->url, url)) return *at;
    for (struct server *other = *at; other; other = other->next)
        if (!strcmp(other->url, url)) return other;
    struct server *server = number < MAX_SERVERS ? calloc(1, sizeof *server) : NULL;
    if (!server) return NULL;
    strcpy(server->url, url);
    server->route = route, server->number = number;
    server->place = UNLISTED;
    server->next = *at;
    return *at = server;
}

/* Free servers that are no longer listed or used, because pools in containers change addresses
   often. Call this only when no session is open, since a session may refer to a server. */
static void forget_servers(struct client *client, struct route *route) {
    for (struct server **at = &route->servers, *server; (server = *at);) {
        int used = server->place != UNLISTED || server->given || server == route->preferred;
        for (struct seat *seat = client->seats; seat && !used; seat = seat->next)
            used = seat->home == server;
        for (struct cleanup *cleanup = client->cleanups; cleanup && !used; cleanup = cleanup->next)
            used = cleanup->server == server;
        if (used) {
            at = &server->next;
            continue;
        }
        *at = server->next;
        free(server);
    }
}

/* Clear a pool's server list, before adding the new list received from `from`. */
static void clear_server_list(struct route *route, int pool, const struct server *from) {
    for (struct server *server = route->servers; server; server = server->next) {
        if (server->pool != pool) continue;
        server->place = server->given ? UNLISTED / 2 + server->number : UNLISTED;
        server->pool = from->pool;
        server->version = from->version;
        server->is_down = server->listed = 0;
        *server->name = 0;
    }
}

/* Update a pool's server list from a response, if that list is newer. An application may configure
   several pools, and one pool's list does not affect the others. Returns whether it was newer. */
static int learn_servers(struct server *from, const char *list) {
    struct route *route = from->route;
    double version = json_number(json_member(list, "version"), 0);
    const char *entry = json_first(json_member(list, "list"));
    char url[URL_SIZE], text[URL_SIZE];
    int place = 0, down_count = 0;
    if (!entry || version <= from->version || version > 1e15) return 0;
    if (!from->pool) from->pool = ++route->pools;
    from->version = version;
    clear_server_list(route, from->pool, from);
    for (; entry && place < MAX_LISTED; entry = json_next(entry)) {
        int is_down = json_equals(json_member(entry, "state"), "down");
        down_count += is_down;
        /* If the pool was configured with HTTPS, never send the access token unencrypted. */
        if (!json_string(json_member(entry, "url"), text, sizeof text) ||
            !server_url(text, strlen(text), url) || (route->secure && strncmp(url, "https", 5)))
            continue;
        struct server *server = add_server(route, url);
        if (!server) continue;
        /* Two servers that list the same third server belong to the same pool. */
        if (server->pool && server->pool != from->pool)
            clear_server_list(route, server->pool, from);
        if (server->listed++) { /* a shared URL has no single server's name or state */
            server->is_down = *server->name = 0;
            continue;
        }
        server->place = MAX_LISTED * from->pool + place++;
        server->pool = from->pool;
        server->version = version;
        server->is_down = is_down;
        json_string(json_member(entry, "name"), server->name, sizeof server->name);
    }
    for (struct server *server = route->servers; server; server = server->next) {
        if (server->pool == from->pool) server->down_count = down_count;
        /* Forget the servers of a saved list that have left the pool. */
        if (!server->given && !server->pool) server->place = UNLISTED;
    }
    return 1;
}

/* The caller holds the lock. */
static void record_failure(struct server *server) {
    server->failed_at = clock_s();
    server->return_at = server->failed_at + RETURN_S;
}

/* Mark all servers in the pool of `from` as a site's if one is. The caller holds the lock. */
static void spread_site_mark(struct server *from) {
    const struct route *route = from->route;
    if (!from->pool) return;
    for (struct server *server = route->servers; server; server = server->next)
        if (server->pool == from->pool) from->is_site |= server->is_site;
    for (struct server *server = route->servers; server; server = server->next)
        if (server->pool == from->pool) server->is_site = from->is_site;
}

/* Return whether a configured server may be in another pool than `own`. */
static int may_list_other_pool(const struct server *own) {
    const struct route *route = own->route;
    int given = 0, others = 0;
    lock();
    for (const struct server *server = route->servers; server; server = server->next) {
        given += server->given;
        others += server->given && server != own && !(own->is_site && server->is_site) &&
                  (!own->pool || server->pool != own->pool);
    }
    unlock();
    return given > 1 && others;
}

static int may_be_balancer(const struct server *server) {
    lock();
    int listed = server->listed;
    unlock();
    return listed != 1;
}

static int is_only_url(const struct server *own) {
    int others = 0;
    lock();
    for (const struct server *server = own->route->servers; server; server = server->next)
        others += server != own && server->place != UNLISTED;
    unlock();
    return !others;
}

static int is_https(const char *url) {
    return !strncmp(url, "https", 5);
}

#define CA_ADVICE "set LICRAFT_CA, or the application's ca_file, to the pool's ca.crt"
#define NEW_FILE_ADVICE "get a new copy from your license administrator"
#define EXPIRED_CERTIFICATE "the server's certificate or this application's ca.crt has expired"

/* One HTTP request. transport.c passes it to one of the transports below. */
struct request {
    const struct client *client;
    struct server *server;
    const char *authorization; /* a header line, or NULL */
    void *call; /* the transport's state; NULL if the request could not be started */
    const char *header; /* an additional header line, or NULL */
    int uses_sockets, done;
    long status; /* 0 until the whole response has arrived */
    struct text response;
    int wants_certificate;
    struct text certificate; /* the server's DER certificate, if requested and available */
    char failure[ERROR_SIZE];
};
