/* ---- The HTTP proxy that `proxy` or LICRAFT_PROXY names ----
   Requests for http:// URLs go to the proxy in absolute form. For https:// URLs, the proxy opens a
   tunnel (CONNECT), and TLS runs between the client and the server. */

static void add_percent_decoded(struct text *text, const char *from, const char *end) {
    for (; from < end; from++) {
        char byte = *from;
        if (byte == '%' && strspn(from + 1, "0123456789abcdefABCDEF") >= 2) {
            char digits[] = {from[1], from[2], 0};
            byte = (char)strtol(digits, NULL, 16), from += 2;
        }
        add_bytes(text, &byte, 1);
    }
}

/* Build the header for a URL's `user:password`. Returns NULL if out of memory. */
static char *build_proxy_authorization(const char *from, const char *end) {
    struct text credentials = {0}, header = {0};
    add_percent_decoded(&credentials, from, end);
    if (!memchr(from, ':', (size_t)(end - from))) add(&credentials, ":");
    if (credentials.failed) return NULL;
    add(&header, "Proxy-Authorization: Basic ");
    add_base64(&header, credentials.data, credentials.size);
    free(credentials.data);
    return header.data;
}

/* Parse `http://[user:password@]host[:port]`. An empty text means no proxy. Returns a result code
   and sets `error`, which never repeats the text, because it may contain a password. */
static int read_proxy(struct client *client, const char *text, const char *source,
                      licraft_error *error) {
    size_t length = strlen(text += strspn(text, " \t\r\n"));
    while (length && strchr(" \t\r\n", text[length - 1])) length--;
    if (!length) return LICRAFT_OK;
    char scheme[8];
    snprintf(scheme, sizeof scheme, "%.7s", text);
    to_lower(scheme);
    const char *start = text + strlen(scheme), *at = strrchr(start, '@');
    const char *host = at ? at + 1 : start;
    const char *end = text + length;
    while (end > host && end[-1] == '/') end--;
    if (end > host && end[-1] == ':') end--;
    const char *bracket = strchr(host, ']'), *colon = strchr(bracket ? bracket : host, ':');
    /* The default port is that of any http:// URL. libcurl would take 1080. */
    char address[URL_SIZE];
    snprintf(address, sizeof address, "%.*s%s", (int)(end - host), host,
             colon && colon < end ? "" : ":80");
    if (strcmp(scheme, "http://") || strstr(host, "://") ||
        (at && start + strcspn(start, "/?# \t\r\n") < at) ||
        !server_url(address, strlen(address), client->proxy) ||
        strchr(client->proxy + 7, '/'))
        return set_error(error, LICRAFT_INVALID,
                         "%s: expected http://host:port or http://user:password@host:port, with "
                         "special characters in the user name and password percent-encoded",
                         source);
    if (at && !(client->proxy_authorization = build_proxy_authorization(start, at)))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    return LICRAFT_OK;
}

/* Some versions of tinyproxy respond to a wrong password with 401. */
static int is_proxy_challenge(long status) {
    return status == 407 || status == 401;
}

/* Return whether a response with this status counts although its body is incomplete. A proxy that
   rejects a request without reading all of it resets the connection. */
static int needs_no_body(const struct request *request, long status) {
    return *request->client->proxy && is_proxy_challenge(status);
}

/* Explain an error response that came from the proxy, in ERROR_SIZE bytes. */
static void describe_proxy_status(char *into, const struct client *client, long status) {
    snprintf(into, ERROR_SIZE, "%s (status %ld)",
             status >= 500                 ? "the server is not reachable from there"
             : !is_proxy_challenge(status) ? "access denied"
             : client->proxy_authorization
                 ? "the proxy rejected the user name or password"
                 : "the proxy requires a password: use http://user:password@host:port",
             status);
}
