/* ---- A route's servers and access token ---- */

#define BEARER_HEADER "Authorization: Bearer "

static int reject_server(const char *text, size_t length, licraft_error *error) {
    int shown = length > 80 ? 80 : (int)length;
    if (strcspn(text, ":/@") < length)
        return set_error(error, LICRAFT_INVALID, "server `%.*s`: expected http://host:port", shown,
                         text);
    return set_error(
        error, LICRAFT_INVALID,
        "server `%.*s`: expected a URL with scheme and port, such as https://%.*s:7700", shown,
        text, shown, text);
}

/* Parse a server list: `http://alpha:7700,http://beta:7700`, or `7700@alpha:@beta` as in other
   license managers, where an omitted port means 7700. */
static int read_servers(struct route *route, const char *text, licraft_error *error) {
    route->secure = 1;
    for (text += strspn(text, ",; \t\r\n"); *text; text += strspn(text, ",;: \t\r\n")) {
        size_t length = strcspn(text, ",; \t\r\n");
        const char *at = memchr(text, '@', length);
        char url[URL_SIZE], turned[URL_SIZE] = "";
        if (at && !memchr(text, '/', length)) {
            length = (size_t)(at - text) + strcspn(at, ",;: \t\r\n");
            int port = (int)(at - text), host = (int)length - port - 1;
            if (length < 300 && strspn(text, "0123456789") == (size_t)port)
                snprintf(turned, sizeof turned, "%.*s:%.*s", host, at + 1, port ? port : 4,
                         port ? text : "7700");
        }
        const char *fragment = memchr(text, '#', length); /* as in the web UI's address */
        size_t url_length = fragment && fragment > text && !strncmp(fragment - 1, "/#/", 3)
                                ? (size_t)(fragment - text)
                                : length;
        if (!server_url(at ? turned : text, at ? strlen(turned) : url_length, url))
            return reject_server(text, length, error);
        struct server *server = add_server(route, url);
        if (!server)
            return set_error(error, LICRAFT_INVALID, "no room for more than %d servers",
                             MAX_SERVERS);
        server->given = 1;
        server->place = UNLISTED / 2 + server->number;
        route->secure &= is_https(url);
        const char *slash = memchr(text, '/', length);
        route->is_scheme_omitted |= !slash || slash[1] != '/';
        text += length;
    }
    return LICRAFT_OK;
}

static int is_valid_token(const char *token, size_t length) {
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~') return 0;
    return 1;
}

static int read_token(struct route *route, const char *token, licraft_error *error) {
    struct text header = {0};
    token += strspn(token, " \t\r\n");
    /* During a rotation, a token file has two lines, and the newer token comes first. */
    size_t length = strcspn(token, "\n");
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    if (!is_valid_token(token, length))
        return set_error(
            error, LICRAFT_INVALID,
            "the access token is not valid: only printable ASCII characters are allowed");
    if (!length) return LICRAFT_OK;
    add(&header, BEARER_HEADER);
    add_bytes(&header, token, length);
    struct authorization *added = header.data ? malloc(sizeof *added) : NULL;
    if (!added)
        return free(header.data), set_error(error, LICRAFT_FAILED, "no memory for a client");
    *added = (struct authorization){route->authorization, header.data};
    route->authorization = added;
    return LICRAFT_OK;
}

/* Return the access token, or NULL. */
static const char *current_token(const struct route *route) {
    return route->authorization ? route->authorization->line + strlen(BEARER_HEADER) : NULL;
}

static void free_routes(struct route *routes) {
    for (struct route *route; (route = routes); free(route)) {
        routes = route->next;
        for (struct server *server; (server = route->servers); free(server))
            route->servers = server->next;
        if (route->ca_stream) fclose(route->ca_stream);
        for (struct authorization *one; (one = route->authorization); free(one))
            route->authorization = one->previous, free(one->line);
        if (route->origin) free_pool_connection(route->origin);
        free(route->origin);
        free(route->path);
        free(route->withheld_token);
        free(route->ca_pem);
        free(route->list_path);
    }
}
