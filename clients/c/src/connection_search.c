/* ---- Finding the connection files, and creating a route for each ---- */

#define MAX_STRAY_ENTRIES 50
#define RELOAD_S 1.0

struct found_connection {
    struct found_connection *next;
    struct pool_connection content;
    int is_named;  /* by $LICRAFT_CONNECTION */
    int is_shared; /* found in the machine's directory */
    char path[PATH_SIZE], source[SOURCE_SIZE];
};

/* Append a file's connection to `list`, or its problem to `client->file_problems`. */
static void collect_connection(struct client *client, struct found_connection **list,
                               const char *path, int is_named, int is_shared) {
    struct found_connection found = {.is_named = is_named, .is_shared = is_shared};
    const char *problem = read_connection(path, is_shared, &found.content);
    snprintf(found.path, PATH_SIZE, "%s", path);
    shorten_path(path, found.source);
    if (!problem && found.content.is_admin && !is_named)
        problem = "has an administrator's token: remove it from there";
    while (!problem && *list && !is_same_connection(&(*list)->content, &found.content))
        list = &(*list)->next;
    if (!problem && !*list) {
        if ((*list = malloc(sizeof found))) {
            **list = found;
            return;
        }
        problem = "cannot be read: out of memory";
    }
    if (problem) {
        licraft_error why;
        set_error(&why, 0, "the connection file %s %s", found.source, problem);
        add_reason(client->file_problems, why.text);
    }
    free_pool_connection(&found.content);
}

/* Read the file that $LICRAFT_CONNECTION names, or else the user's files and then the machine's. */
static struct found_connection *find_connections(struct client *client) {
    struct found_connection *list = NULL;
    struct text variable = {0};
    char path[PATH_SIZE];
    add_variable(&variable, "LICRAFT_CONNECTION");
    while (variable.data && variable.size && strchr(BLANKS "\"", variable.data[variable.size - 1]))
        variable.data[--variable.size] = 0;
    if (variable.data && variable.size)
        collect_connection(client, &list, variable.data + strspn(variable.data, BLANKS "\""), 1,
                           0);
    for (int is_machine_wide = 0; !variable.size && !variable.failed && is_machine_wide < 2;
         is_machine_wide++) {
        struct text directory = {0}, names = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) list_directory(directory.data, &names);
        for (const char *name = ""; (name = next_file_name(&names, name, CONNECTION_FILE));)
            if (snprintf(path, sizeof path, "%s" SLASH "%s", directory.data, name) < PATH_SIZE)
                collect_connection(client, &list, path, 0, is_machine_wide);
        free(directory.data);
        free(names.data);
    }
    free(variable.data);
    return list;
}

static int have_common_server(const char *urls, const char *others) {
    for (; *urls; urls = strchr(urls, ',') + 1)
        for (const char *other = others; *other; other = strchr(other, ',') + 1)
            if (!strncmp(urls, other, strcspn(urls, ",") + 1)) return 1;
    return 0;
}

/* Return whether two files are for one pool, whose address may have changed. */
static int is_same_pool(const struct pool_connection *one, const struct pool_connection *other) {
    return have_common_server(one->servers, other->servers) ||
           (!strcmp(one->pool, other->pool) && !strcmp(one->ca, other->ca) && *one->token &&
            !strcmp(one->token, other->token));
}

static int is_one_pool(const struct found_connection *list) {
    for (; list; list = list->next)
        for (const struct found_connection *other = list->next; other; other = other->next)
            if (!is_same_pool(&list->content, &other->content)) return 0;
    return 1;
}

static void free_connections(struct found_connection *list) {
    for (struct found_connection *found; (found = list); free(found))
        list = found->next, free_pool_connection(&found->content);
}

/* Send only a token's fingerprint until the pool has recognized it, because the token may be
   another pool's, or the port may expect HTTPS. Returns a result code and sets `error`. */
static int withhold_token(struct route *route, const char *token, licraft_error *error) {
    unsigned char digest[32];
    char fingerprint[32] = "fingerprint:";
    sha256_of(token, strlen(token), digest);
    to_hex(digest, 4, strchr(fingerprint, 0));
    if (!(route->withheld_token = copy_string(token)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    return read_token(route, fingerprint, error);
}

/* Create the route of a file, with the `servers` that the application has named or else the file's.
   `token` replaces the file's own, unless it is NULL. The route takes the file's content. Returns a
   result code and sets `error`. */
static int create_file_route(const struct client *client, struct found_connection *found,
                             const char *servers, const char *token, struct route **into,
                             licraft_error *error) {
    struct route *route = *into = calloc(1, sizeof *route);
    struct pool_connection *content = route ? (route->origin = malloc(sizeof *content)) : NULL;
    if (!content) return set_error(error, LICRAFT_FAILED, "no memory for a client");
    *content = found->content, memset(&found->content, 0, sizeof found->content);
    strcpy(route->file, found->source);
    route->is_file_shared = found->is_shared;
    route->uses_file_token = !token, route->uses_file_servers = !servers;
    int uses_ca = !client->given[CA_FILE] && *content->ca;
    if (!(route->path = copy_string(found->path)) ||
        (uses_ca && !(route->ca_pem = copy_string(content->ca))))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    int code = read_servers(route, servers ? servers : content->servers, error);
    route->secure = strstr(servers ? servers : content->servers, "https://") != NULL;
    if (!servers) load_server_list(route, content->token);
    if (code) return code;
    if (token && !servers && !found->is_named && strcmp(token, content->token))
        return withhold_token(route, token, error);
    return read_token(route, token ? token : content->token, error);
}

/* Report a connection file at `path`, which is not searched. Returns whether there is one. */
static int report_stray_file(struct client *client, const char *path, const char *directory,
                             int is_shared) {
    struct pool_connection found;
    char source[SOURCE_SIZE], place[SOURCE_SIZE];
    licraft_error why;
    int is_stray = !read_connection(path, is_shared, &found) && !found.is_admin;
    if (is_stray) {
        set_error(&why, 0, "the connection file %s is not used: save it as %s" SLASH "%s.licraft",
                  shorten_path(path, source), shorten_path(directory, place), found.pool);
        add_reason(client->file_problems, why.text);
    }
    free_pool_connection(&found);
    return is_stray;
}

/* Look for a stray file in `parent` and `depth` levels below it. Returns whether there is one. */
static int find_stray_file(struct client *client, const char *parent, const char *directory,
                           int is_shared, int depth) {
    struct text names = {0};
    char path[PATH_SIZE];
    int is_found = 0, entries = 0;
    list_directory(parent, &names);
    for (size_t at = 0; names.data && at < names.size && !is_found && entries++ < MAX_STRAY_ENTRIES;
         at += strlen(names.data + at) + 1)
        if (names.data[at] != '.' &&
            snprintf(path, sizeof path, "%s" SLASH "%s", parent, names.data + at) < PATH_SIZE)
            is_found = report_stray_file(client, path, directory, is_shared) ||
                       (depth && find_stray_file(client, path, directory, is_shared, depth - 1));
    free(names.data);
    return is_found;
}

/* Report a connection file with the wrong name, or next to a license directory. */
static void report_stray_connection(struct client *client) {
    char parent[PATH_SIZE];
    for (int is_shared = 0; is_shared < 2 && !*client->file_problems; is_shared++) {
        struct text directory = {0};
        add_license_directory(&directory, is_shared);
        if (!directory.data) continue;
        snprintf(parent, sizeof parent, "%.*s", (int)(directory.size - strlen("/licenses")),
                 directory.data);
        find_stray_file(client, parent, directory.data, is_shared, 1);
        free(directory.data);
    }
}

/* Replace the client's route, which has no servers, with those of the connection files, if there
   are any. Returns a result code and sets `error`. */
static int use_connection_files(struct client *client, licraft_error *error) {
    struct found_connection *list = find_connections(client);
    struct route *routes = NULL, **last = &routes;
    const char *token = current_token(client->routes);
    int code = LICRAFT_OK, uses_all = !token || is_one_pool(list);
    if (!list) report_stray_connection(client);
    for (struct found_connection *found = list; found && !code; found = found->next) {
        if (uses_all || !strcmp(found->content.token, token))
            code = create_file_route(client, found, NULL, token, last, error);
        if (*last) last = &(*last)->next;
    }
    free_connections(list);
    if (routes) free_routes(client->routes), client->routes = routes;
    else if (!uses_all)
        add_reason(client->file_problems,
                   "an access token is given, but this computer has connection files for several "
                   "pools: remove the token, or set LICRAFT_CONNECTION to one of them");
    return code;
}

/* Append the route's URLs with the schemes of a file. Returns 0 unless all are the file's servers.
   `port@host` cannot say HTTPS, so `http` matches `https`. The reverse never does. */
static int match_servers(const struct route *route, const struct pool_connection *file,
                         struct text *urls) {
    char url[URL_SIZE + 2];
    for (const struct server *server = route->servers; server; server = server->next) {
        int is_listed = 0;
        for (int is_secure = is_https(server->url); is_secure < 2 && !is_listed; is_secure++) {
            snprintf(url, sizeof url, "http%s%s,", is_secure ? "s" : "", strchr(server->url, ':'));
            is_listed = have_common_server(url, file->servers) ||
                        (file->aliases && have_common_server(url, file->aliases));
        }
        if (!is_listed) return 0;
        add(urls, url);
    }
    return !urls->failed;
}

/* If a connection file has all the servers that the application has named, use its CA and token.
   Otherwise, an address without a scheme must recognize the token first. Returns a result code and
   sets `error`. */
static int use_file_of_servers(struct client *client, licraft_error *error) {
    struct found_connection *list = find_connections(client);
    struct route *route = NULL;
    int code = LICRAFT_OK;
    *client->file_problems = 0; /* the other files do not concern this client */
    for (struct found_connection *found = list; found && !route && !code; found = found->next) {
        struct text urls = {0};
        if (match_servers(client->routes, &found->content, &urls))
            code = create_file_route(client, found, urls.data, current_token(client->routes),
                                     &route, error);
        free(urls.data);
    }
    free_connections(list);
    if (route) free_routes(client->routes), client->routes = route;
    else if (!code && client->routes->is_scheme_omitted && current_token(client->routes))
        code = withhold_token(client->routes, current_token(client->routes), error);
    return code;
}

/* Read a route's file again. Returns whether it is still for that pool. The caller frees `into`. */
static int reread_connection(const struct route *route, struct pool_connection *into) {
    const struct pool_connection *origin = route->origin;
    if (read_connection(route->path, route->is_file_shared, into) || into->is_admin) return 0;
    return is_same_pool(into, origin) ||
           (*origin->ca && !strcmp(into->ca, origin->ca) && !strcmp(into->pool, origin->pool));
}

/* After a server has `rejected` a header, switch to a withheld token if the `problem` asks for it.
   Or look for a new token in the route's file, so that a running program survives a rotation.
   Returns whether there is another token to try. */
static int replace_token(struct route *route, const char *rejected, const char *problem) {
    struct pool_connection found = {0};
    const char *next = NULL;
    if (route->uses_file_token && reread_connection(route, &found)) next = found.token;
    if (route->withheld_token && json_equals(json_member(problem, "code"), "not_authorized") &&
        json_equals(json_member(problem, "detail"), "send the access token itself"))
        next = route->withheld_token;
    lock();
    const char *token = current_token(route);
    if (next && (!token || strcmp(token, next))) read_token(route, next, NULL);
    int is_new = route->authorization && route->authorization->line != rejected;
    unlock();
    free_pool_connection(&found);
    return is_new;
}

static int has_new_server(const char *urls, const char *known) {
    char url[URL_SIZE + 1];
    for (; *urls; urls = strchr(urls, ',') + 1) {
        snprintf(url, sizeof url, "%.*s", (int)strcspn(urls, ",") + 1, urls);
        if (!have_common_server(url, known)) return 1;
    }
    return 0;
}

/* After a failure, switch to the servers in the route's file if their addresses have changed. */
static void reload_servers(struct route *route) {
    struct pool_connection found = {0};
    struct text before = {0};
    lock();
    int is_due = route->uses_file_servers && clock_s() >= route->reload_at;
    if (is_due) route->reload_at = clock_s() + RELOAD_S;
    unlock();
    int is_usable = is_due && reread_connection(route, &found);
    lock();
    int secure = route->secure, pool = 0;
    if (is_usable) add_given_urls(&before, route), add(&before, ",");
    if (before.data && has_new_server(found.servers, before.data) &&
        !(secure && strstr(found.servers, "http://"))) {
        for (struct server *server = route->servers; server; server = server->next) {
            if (server->given && server->pool) pool = server->pool;
            if (server->given && !server->listed) server->place = UNLISTED;
            server->given = 0;
        }
        read_servers(route, found.servers, NULL);
        /* Seats are renewed only in the pool that granted them. */
        for (struct server *server = route->servers; server; server = server->next)
            if (server->given && !server->pool) server->pool = pool;
        route->secure = secure;
    }
    unlock();
    free(before.data);
    free_pool_connection(&found);
}
