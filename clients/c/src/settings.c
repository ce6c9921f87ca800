/* ---- Settings ---- */

/* Keep a setting until the client starts. Returns a code; the client keeps its first fault. */
static int set(struct client *client, const char *name, const char *value) {
    licraft_error *fault = client->fault.code ? NULL : &client->fault;
    struct text text = {0};
    int which = 0;
    while (which < SETTINGS && (!name || strcmp(name, setting_names[which]))) which++;
    if (which == SETTINGS)
        return fail(fault, LICRAFT_INVALID, "there is no setting `%.80s`", name ? name : "");
    if (!value) return LICRAFT_OK;
    if (client->stage != FRESH)
        return fail(fault, LICRAFT_INVALID, "%s: set it before the first request", name);
    if (which == GRACE &&
        (!*value || value[strspn(value, "0123456789.")] || number_of(value, -1) < 0))
        return fail(fault, LICRAFT_INVALID, "grace: expected seconds, found `%.80s`", value);
    if (which == VENDOR_KEY && !CAN_PROVE)
        return fail(fault, LICRAFT_INVALID,
                    "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (which == VENDOR_KEY && !strstr(value, "-----BEGIN PUBLIC KEY-----"))
        return fail(fault, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (which == VENDOR_KEY && client->given[which]) add(&text, client->given[which]);
    add(&text, value);
    if (text.failed) return fail(fault, LICRAFT_FAILED, "no memory for a client");
    free(client->given[which]);
    client->given[which] = text.data;
    return LICRAFT_OK;
}

/* Read `http://alpha:7700,http://beta:7700`, or `7700@alpha:@beta` as other license managers have
   it, where a port that is not named is the usual one. */
static int read_servers(struct client *client, const char *text, licraft_error *error) {
    client->secure = 1;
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
        if (!server_url(at ? turned : text, at ? strlen(turned) : length, url))
            return fail(error, LICRAFT_INVALID, "server `%.*s`: expected http://host:port",
                        length > 80 ? 80 : (int)length, text);
        struct server *server = add_server(client, url);
        if (!server)
            return fail(error, LICRAFT_INVALID, "no room for more than %d servers", MAX_SERVERS);
        server->given = 1;
        server->place = NOWHERE / 2 + server->number;
        client->secure &= !strncmp(url, "https", 5);
        text += length;
    }
    return LICRAFT_OK;
}

static int read_token(struct client *client, const char *token, licraft_error *error) {
    struct text header = {0};
    size_t length = strlen(token += strspn(token, " \t\r\n"));
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~')
            return fail(error, LICRAFT_INVALID, "the access token has a character that none has");
    if (!length) return LICRAFT_OK;
    add(&header, "Authorization: Bearer ");
    add_bytes(&header, token, length);
    client->authorization = header.data;
    return header.data ? LICRAFT_OK : fail(error, LICRAFT_FAILED, "no memory for a client");
}

static void add_user(struct text *text) {
    static const char *const names[] = {"LOGNAME", "USER", "LNAME", "USERNAME"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (add_variable(text, names[i])) return;
    add_account(text);
}

/* The user's desktop session, by the same rules as in the Python client. */
static void add_display(struct text *text) {
    if (add_variable(text, "LICRAFT_DISPLAY")) return;
    if (add_variable(text, "DISPLAY")) { /* `:10.0` and `:10.1` are screens of the display `:10` */
        char *number = text->data ? strrchr(text->data, ':') : NULL;
        if (number) number[strcspn(number, ".")] = 0;
    } else if (!add_variable(text, "WAYLAND_DISPLAY")) {
        add_variable(text, "SESSIONNAME");
    }
}

/* Ask the system for the settings that the program has not given. Returns 0 without memory. */
static int complete(struct client *client) {
    struct text found[SETTINGS] = {{0}}, booking = {0}, folder = {0}, about = {0};
    char **given = client->given;
    int good = 1;
    if (!given[SERVERS] && !given[ACCESS_TOKEN])
        add_variable(&found[ACCESS_TOKEN], "LICRAFT_TOKEN");
    if (!given[SERVERS] && !given[CA_FILE]) add_variable(&found[CA_FILE], "LICRAFT_CA");
    if (!given[SERVERS]) add_variable(&found[SERVERS], "LICRAFT_SERVERS");
    if (!given[USER]) add_user(&found[USER]);
    if (!given[HOST]) add_host(&found[HOST]);
    if (!given[PROJECT] && !client->plain) add_variable(&found[PROJECT], "LICRAFT_PROJECT");
    if (!given[APP]) add_variable(&found[APP], "LICRAFT_APP");
    if (!given[DISPLAY]) add_display(&found[DISPLAY]);
    if (!given[CLIENT_ID]) add_variable(&found[CLIENT_ID], "LICRAFT_CLIENT_ID");
    for (int i = 0; i < SETTINGS; i++) {
        if (!given[i]) given[i] = found[i].data;
        good &= !found[i].failed;
    }
    if (!good) return 0;
    /* `checkout_of` adds the members that servers of version 0.1 refuse, and the closing brace. */
    put(&about, "{'id':^,'user':^,'host':^,'app':^,'pid':#", id_of(client), given[USER],
        given[HOST], given[APP] ? given[APP] : "", (double)this_process());
    add_variable(&booking, "LICRAFT_BOOKING");
    if (!add_variable(&folder, "LICRAFT_OFFLINE")) add_folder(&folder);
    client->about = about.data, client->booking = booking.data, client->folder = folder.data;
    return !about.failed && !booking.failed && !folder.failed;
}

/* Read the settings. Returns a code, and says why they cannot be used. */
static int set_up(struct client *client, licraft_error *error) {
    char **given = client->given;
    int code;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->chance, sizeof client->chance))
        return fail(error, LICRAFT_FAILED, "this machine gives no random numbers");
    if (!complete(client)) return fail(error, LICRAFT_FAILED, "no memory for a client");
    client->grace_s = least(number_of(given[GRACE], 0), 1e9);
    client->proves = given[VENDOR_KEY] != NULL;
    if (client->proves && !read_vendor_keys(client, given[VENDOR_KEY]))
        return fail(error, LICRAFT_INVALID,
                    "vendor_key: expected the text of vendor.pub, of up to %d", MAX_KEYS);
    if (given[CA_FILE] && !wires_trust(client))
        return fail(error, LICRAFT_INVALID, "ca_file %s: cannot be read", given[CA_FILE]);
    if (given[SERVERS] && (code = read_servers(client, given[SERVERS], error))) return code;
    if (given[ACCESS_TOKEN] && (code = read_token(client, given[ACCESS_TOKEN], error))) return code;
    if (!wires_begin(&client->unreachable) && !client->servers)
        fail(&client->unreachable, LICRAFT_INVALID,
             "no license server is named: set LICRAFT_SERVERS");
    return LICRAFT_OK;
}
