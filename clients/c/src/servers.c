/* ---- The servers of a client, and in which order they are asked ---- */

/* Bring a URL into the form `http://host:port`, perhaps with the path of a proxy in front of the
   servers; 0 if it is none. Nothing else is ever asked. */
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

static struct server *add_server(struct client *client, const char *url) {
    struct server **at = &client->servers;
    int number = 0;
    for (; *at && (*at)->number == number; at = &(*at)->next, number++)
        if (!strcmp((*at)->url, url)) return *at;
    for (struct server *other = *at; other; other = other->next)
        if (!strcmp(other->url, url)) return other;
    struct server *server = number < MAX_SERVERS ? calloc(1, sizeof *server) : NULL;
    if (!server) return NULL;
    strcpy(server->url, url);
    server->number = number;
    server->place = NOWHERE;
    server->next = *at;
    return *at = server;
}

/* Forget servers that are in no list any more: pools in containers get new addresses all the time.
   No thread has a line open, and could use one. */
static void forget_servers(struct client *client) {
    for (struct server **at = &client->servers, *server; (server = *at);) {
        int used = server->place != NOWHERE || server->given || server == client->preferred;
        for (struct seat *seat = client->seats; seat && !used; seat = seat->next)
            used = seat->home == server;
        for (struct errand *errand = client->errands; errand && !used; errand = errand->next)
            used = errand->server == server;
        if (used) {
            at = &server->next;
            continue;
        }
        *at = server->next;
        free(server);
    }
}

/* Strike the servers of a pool off its list, before `from` tells the new one. */
static void unlist(struct client *client, int pool, const struct server *from) {
    for (struct server *server = client->servers; server; server = server->next) {
        if (server->pool != pool) continue;
        server->place = server->given ? NOWHERE / 2 + server->number : NOWHERE;
        server->pool = from->pool;
        server->version = from->version;
        server->drained = 0;
        *server->name = 0;
    }
}

/* Take the list of a server's pool from its answer, if it is newer. A program may name several
   pools, and the list of one says nothing about the others. */
static void learn_servers(struct client *client, struct server *from, const char *list) {
    double version = number_of(member(list, "version"), 0);
    const char *entry = first(member(list, "list"));
    char url[URL_SIZE], text[URL_SIZE];
    int place = 0;
    if (!entry || version <= from->version || version > 1e15) return;
    if (!from->pool) from->pool = ++client->pools;
    from->version = version;
    unlist(client, from->pool, from);
    for (; entry && place < 16; entry = next(entry)) {
        /* The access token is never sent unencrypted to a pool that was named by https. */
        if (!string_of(member(entry, "url"), text, sizeof text) ||
            !server_url(text, strlen(text), url) || (client->secure && strncmp(url, "https", 5)))
            continue;
        struct server *server = add_server(client, url);
        if (!server) continue;
        /* Two servers that name a third are of one pool. */
        if (server->pool && server->pool != from->pool) unlist(client, server->pool, from);
        server->place = 16 * from->pool + place++;
        server->pool = from->pool;
        server->version = version;
        server->drained = says(member(entry, "state"), "draining");
        string_of(member(entry, "name"), server->name, sizeof server->name);
    }
}

/* The servers in the order in which to ask them, each once. */
struct walk {
    struct server *home; /* asked first; NULL: the one that granted something last */
    int trusted;         /* even if it did not help lately */
    double suspect_s;
    int spare_drained; /* leave out servers that are being emptied */
    char asked[MAX_SERVERS];
};

static struct server *next_server(struct client *client, struct walk *walk) {
    struct server *best = NULL;
    double lowest = 0, now = clock_s();
    lock();
    struct server *home = walk->home ? walk->home : client->preferred;
    for (struct server *server = client->servers; server; server = server->next) {
        int suspected = server->failed_at > 0 && now < server->failed_at + walk->suspect_s;
        double rank = server == home && walk->trusted ? -2
                      : suspected                     ? 2 * NOWHERE + server->failed_at
                      : server == home                ? -1
                                                      : server->place;
        if (walk->asked[server->number] || (server->place == NOWHERE && server != walk->home))
            continue;
        if (walk->spare_drained && server->drained && server != home) continue;
        /* Another pool knows nothing of a seat. */
        if (walk->home && walk->home->pool && server->pool && server->pool != walk->home->pool)
            continue;
        if (!best || rank < lowest) best = server, lowest = rank;
    }
    if (best) walk->asked[best->number] = 1;
    unlock();
    return best;
}

/* One request to a server. libcurl or WinHTTP carries it: each has the same functions below. */
struct request {
    void *call; /* theirs; NULL: it could not be begun */
    int done;
    long status; /* 0 unless the whole answer has come */
    struct text answer;
    int wants_certificate;
    struct text certificate; /* the server's, as DER, if it is wanted and the TLS library has it */
    char fault[FAULT_SIZE];
};
