/* ---- Begin and end ---- */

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
    if (client->servers) return LICRAFT_OK;
    return fail(error, LICRAFT_INVALID, "no license server is named: set LICRAFT_SERVERS");
}

static int read_token(struct client *client, const char *token, licraft_error *error) {
    struct text header = {0};
    size_t length = strlen(token += strspn(token, " \t\r\n"));
    while (length && strchr(" \t\r\n", token[length - 1])) length--;
    for (size_t i = 0; i < length; i++)
        if (token[i] <= ' ' || token[i] > '~')
            return fail(error, LICRAFT_INVALID, "the access token has a character that none has");
    add(&header, "Authorization: Bearer ");
    add_bytes(&header, token, length);
    client->headers = curl_slist_append(NULL, "Content-Type: application/json");
    int good = client->headers && curl_slist_append(client->headers, "Expect:") && header.data &&
               (!length || curl_slist_append(client->headers, header.data));
    free(header.data);
    return good ? LICRAFT_OK : fail(error, LICRAFT_FAILED, "no memory for a client");
}

static const char *user_name(void) {
    const char *names[] = {"LOGNAME", "USER", "USERNAME"}, *found = NULL;
    for (int i = 0; i < 3 && !found; i++) found = getenv(names[i]);
    return found ? found : "";
}

static void describe(struct client *client, const licraft_settings *settings) {
    struct text about = {0};
    char host[256];
    host_name(host, sizeof host);
    put(&about, "{'id':?,'user':^,'host':^,'app':^,'pid':#}", client->id,
        settings->user ? settings->user : user_name(), settings->host ? settings->host : host,
        settings->app ? settings->app : "", (double)this_process());
    client->about = about.data;
}

static void destroy(struct client *client) {
    lock();
    for (struct client **at = &clients; *at; at = &(*at)->next)
        if (*at == client) {
            *at = client->next;
            break;
        }
    unlock();
    while (client->idle_count) curl_multi_cleanup(client->idle[--client->idle_count]);
    for (struct server *server; (server = client->servers); free(server))
        client->servers = server->next;
    for (struct errand *errand; (errand = client->errands); free(errand)) {
        client->errands = errand->next;
        free(errand->body);
    }
    curl_slist_free_all(client->headers);
    free(client->about);
    free(client->ca_file);
    signal_close(&client->changed);
    free(client);
}

static int set_up(struct client *client, const licraft_settings *settings, licraft_error *error) {
    const char *servers = settings->servers ? settings->servers : getenv("LICRAFT_SERVERS");
    const char *token =
        settings->token || settings->servers ? settings->token : getenv("LICRAFT_TOKEN");
    client->on_lost = settings->on_lost, client->context = settings->context;
    client->by_hand = settings->by_hand;
    client->proves = settings->vendor_key != NULL;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->chance, sizeof client->chance))
        return fail(error, LICRAFT_FAILED, "this machine gives no random numbers");
    if (client->proves && !CAN_PROVE)
        return fail(error, LICRAFT_INVALID,
                    "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (client->proves && !read_vendor_keys(client, settings->vendor_key))
        return fail(error, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (settings->ca_file) {
        FILE *file = fopen(settings->ca_file, "r");
        if (!file)
            return fail(error, LICRAFT_INVALID, "ca_file %s: cannot be read", settings->ca_file);
        fclose(file);
#ifndef _WIN32
        /* Since 8.21 libcurl takes NULL for the folder of the system's authorities. */
        if (curl_version_info(CURLVERSION_NOW)->version_num >= 0x081500) client->ca_folder = "/sys";
#endif
        client->ca_file = malloc(strlen(settings->ca_file) + 1);
        if (client->ca_file) strcpy(client->ca_file, settings->ca_file);
    }
    describe(client, settings);
    if (!client->about || (settings->ca_file && !client->ca_file))
        return fail(error, LICRAFT_FAILED, "no memory for a client");
    int code = read_servers(client, servers ? servers : "", error);
    return code ? code : read_token(client, token ? token : "", error);
}

/* Leave an errand for each server that has seats: to check in all of them. */
static void return_all(struct client *client) {
    while (client->seats) {
        struct server *home = client->seats->home;
        struct text body = {0};
        int count = 0;
        for (struct seat *seat = client->seats, *next; seat && count < BATCH_SEATS / 5;
             seat = next) {
            next = seat->next;
            if (seat->home != home) continue;
            put(&body, count++ ? ",?" : "{'tokens':[?", seat->token);
            forget_seat(seat);
        }
        add(&body, "]}");
        leave_errand(client, home, 0, body.data, CLOSE_S);
    }
}

/* Give all seats back and end, by the time `until`, with the lock, which it opens. A thread that is
   in `on_lost` is waited for last, and not at all if it is this one: it frees the client then. */
static void close_client(struct client *client, double until) {
    struct errand *errand;
    struct line line;
    int own = client->telling && same_thread(client->teller, this_thread());
    client->closing = 1;
    client->guests++;
    tell(&client->changed);
    while (client->guests > 1 + client->telling && clock_s() < until)
        await(&client->changed, until - clock_s());
    return_all(client);
    unlock();
    if (line_open(&line, client)) {
        line.until = until;
        while (!given_up(&line) && (errand = next_errand(client, until))) {
            run_errand(&line, errand, most(2 * HANG_S, (until - clock_s()) / 2));
            free(errand->body);
            free(errand);
        }
    }
    line_close(&line);
    lock();
    while (client->guests > 1 + own && clock_s() < until)
        await(&client->changed, until - clock_s());
    end_thread(&client->beats);
    end_thread(&client->tells);
    client->closed = 1;
    leave(client);
}

void licraft_close(licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) close_client(client, clock_s() + CLOSE_S);
    else unlock();
}

#if defined _WIN32
static void at_exit(void) {
}
#else
/* Close what the program has left open when it ends, or unloads this code: a thread that still ran
   would use libraries that have cleaned up. */
static void close_all(void) {
    double until = clock_s() + CLOSE_S;
    while (lock_within(until - clock_s())) {
        struct client *open = clients, *ending = clients;
        while (open && (open->closing || open->handle <= inherited)) open = open->next;
        while (ending && (ending->closed || ending->handle <= inherited)) ending = ending->next;
        if (open) {
            close_client(open, until);
            continue;
        }
        unlock();
        if (!ending || clock_s() > until) return;
        nap(); /* another thread closes it */
    }
}

/* Libraries clean up in the opposite order in which they were set up. */
static void at_exit(void) {
    static int done;
    if (!done) done = !atexit(close_all);
}
#endif

licraft_client *licraft_open(const licraft_settings *settings, licraft_error *error) {
    const licraft_settings none = {0};
    struct client *client = calloc(1, sizeof *client);
    fail(error, LICRAFT_OK, "%s", "");
    /* Nothing undoes this: other parts of the program may use curl without saying so. */
    if (!client || curl_global_init(CURL_GLOBAL_DEFAULT) || !signal_open(&client->changed)) {
        free(client);
        fail(error, LICRAFT_FAILED, "no memory for a client");
        return NULL;
    }
    if (set_up(client, settings ? settings : &none, error)) {
        destroy(client);
        return NULL;
    }
    lock();
    at_exit();
    uintptr_t handle = client->handle = new_handle();
    client->next = clients, clients = client;
    int good = client->by_hand || start_thread(&client->beats, keep, client, 0);
    if (good && !client->by_hand && client->on_lost)
        good = start_thread(&client->tells, announce, client, 1);
    client->guests = client->beats.runs + client->tells.runs;
    if (good) {
        unlock();
        return (licraft_client *)handle;
    }
    fail(error, LICRAFT_FAILED, "no thread can be started");
    close_client(client, clock_s() + CLOSE_S);
    return NULL;
}
