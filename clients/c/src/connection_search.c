/* ---- Finding the connection files, and creating a route for each ---- */

struct found_connection {
    struct found_connection *next;
    struct pool_connection content;
    char path[PATH_SIZE], source[SOURCE_SIZE];
};

/* Append a file's connection to `list`, or its problem to `client->file_problems`. */
static void collect_connection(struct client *client, struct found_connection **list,
                               const char *path, int is_named) {
    struct found_connection found = {0};
    const char *problem = read_connection(path, &found.content);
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
        collect_connection(client, &list, variable.data + strspn(variable.data, BLANKS "\""), 1);
    for (int is_machine_wide = 0; !variable.size && !variable.failed && is_machine_wide < 2;
         is_machine_wide++) {
        struct text directory = {0}, names = {0};
        add_license_directory(&directory, is_machine_wide);
        if (directory.data) list_directory(directory.data, &names);
        for (const char *name = ""; (name = next_file_name(&names, name, CONNECTION_FILE));)
            if (snprintf(path, sizeof path, "%s" SLASH "%s", directory.data, name) < PATH_SIZE)
                collect_connection(client, &list, path, 0);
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

static int is_one_pool(const struct found_connection *list) {
    for (; list; list = list->next)
        for (const struct found_connection *other = list->next; other; other = other->next)
            if (!have_common_server(list->content.servers, other->content.servers)) return 0;
    return 1;
}

/* Create the route of a file. `token` replaces the file's own, unless it is NULL. Returns a result
   code and sets `error`. */
static int create_file_route(const struct client *client, struct found_connection *found,
                             const char *token, struct route **into, licraft_error *error) {
    struct pool_connection *content = &found->content;
    struct route *route = *into = calloc(1, sizeof *route);
    if (!route) return set_error(error, LICRAFT_FAILED, "no memory for a client");
    strcpy(route->file, found->source);
    if (!token) route->token_path = copy_string(found->path);
    if (!client->given[CA_FILE] && *content->ca) route->ca_pem = content->ca, content->ca = NULL;
    int code = read_servers(route, content->servers, error);
    route->secure = strstr(content->servers, "https://") != NULL;
    load_server_list(route, content->token);
    return code ? code : read_token(route, token ? token : content->token, error);
}

/* Replace the client's route, which has no servers, with those of the connection files, if there
   are any. Returns a result code and sets `error`. */
static int use_connection_files(struct client *client, licraft_error *error) {
    struct found_connection *list = find_connections(client);
    struct route *routes = NULL, **last = &routes;
    const char *token = current_token(client->routes);
    /* The application's own token goes only to a pool that it certainly belongs to. */
    int code = LICRAFT_OK, uses_all = !token || is_one_pool(list);
    for (struct found_connection *found; (found = list); free(found)) {
        list = found->next;
        if (!code && (uses_all || !strcmp(found->content.token, token)))
            code = create_file_route(client, found, token, last, error);
        if (*last) last = &(*last)->next;
        free_pool_connection(&found->content);
    }
    if (routes) free_routes(client->routes), client->routes = routes;
    else if (!uses_all)
        add_reason(client->file_problems,
                   "an access token is given, but this computer has connection files for several "
                   "pools: remove the token, or set LICRAFT_CONNECTION to one of them");
    return code;
}

/* After a server has `rejected` a header, look for a new token in the route's file, so that a
   running program survives a rotation. Returns whether there is another token to try. */
static int reload_token(struct route *route, const char *rejected) {
    struct pool_connection found;
    struct text urls = {0};
    if (!route->token_path) return 0;
    int is_usable = !read_connection(route->token_path, &found) && !found.is_admin;
    lock();
    const char *token = current_token(route);
    add_given_urls(&urls, route), add(&urls, ",");
    if (is_usable && urls.data && have_common_server(urls.data, found.servers) &&
        (!token || strcmp(token, found.token)))
        read_token(route, found.token, NULL);
    int is_new = route->authorization && route->authorization->line != rejected;
    unlock();
    free(urls.data);
    free_pool_connection(&found);
    return is_new;
}
