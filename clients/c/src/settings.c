/* ---- Settings ---- */

/* Store a setting until the client starts. Returns a result code. The client remembers the first
   error. */
static int set_option(struct client *client, const char *name, const char *value) {
    licraft_error *failure = client->failure.code ? NULL : &client->failure;
    struct text text = {0};
    int which = 0;
    while (which < SETTINGS && (!name || strcmp(name, setting_names[which]))) which++;
    if (which == SETTINGS)
        return set_error(failure, LICRAFT_INVALID, "there is no setting `%.80s`", name ? name : "");
    if (!value) return LICRAFT_OK;
    if (client->stage != FRESH && which != LICENSE)
        return set_error(failure, LICRAFT_INVALID, "%s: set it before the first request", name);
    if (which == GRACE &&
        (!*value || value[strspn(value, "0123456789.")] || json_number(value, -1) < 0))
        return set_error(failure, LICRAFT_INVALID, "grace: expected seconds, found `%.80s`", value);
    if (which == VENDOR_KEY && !CAN_PROVE)
        return set_error(
            failure, LICRAFT_INVALID,
            "vendor_key: compile licraft.c with -DLICRAFT_OPENSSL or -DLICRAFT_SODIUM");
    if (which == VENDOR_KEY && !strstr(value, "-----BEGIN PUBLIC KEY-----"))
        return set_error(failure, LICRAFT_INVALID, "vendor_key: expected the text of vendor.pub");
    if (which == VENDOR_KEY && client->given[which]) add(&text, client->given[which]);
    add(&text, value);
    if (text.failed) return set_error(failure, LICRAFT_FAILED, "no memory for a client");
    free(client->given[which]);
    client->given[which] = text.data;
    return LICRAFT_OK;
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

/* The booking of the job that `salloc` has started, by the same rules as in the Python client. */
static int add_salloc_booking(struct text *text) {
    struct text name = {0};
    int found = !add_variable(&name, "SLURM_TASK_PID") && add_variable(&name, "SLURM_CLUSTER_NAME");
    if (found) add(&name, ".");
    found = found && add_variable(&name, "SLURM_JOB_ID") && !name.failed && strlen(name.data) <= 64;
    if (found && !name.data[strspn(name.data, "abcdefghijklmnopqrstuvwxyz0123456789._-")])
        return *text = name, 1;
    free(name.data);
    return 0;
}

/* Fill in unset settings from the environment and the system. Returns 0 if out of memory. */
static int fill_default_settings(struct client *client) {
    struct text found[SETTINGS] = {{0}}, booking = {0}, directory = {0}, about = {0};
    char **given = client->given;
    int good = 1;
    if (!given[SERVERS] && !given[ACCESS_TOKEN])
        add_variable(&found[ACCESS_TOKEN], "LICRAFT_TOKEN");
    if (!given[CA_FILE]) add_variable(&found[CA_FILE], "LICRAFT_CA");
    if (!given[SERVERS]) add_variable(&found[SERVERS], "LICRAFT_SERVERS");
    if (!given[PROXY]) add_variable(&found[PROXY], "LICRAFT_PROXY");
    if (!given[USER]) add_user(&found[USER]);
    if (!given[HOST]) add_host(&found[HOST]);
    if (!given[PROJECT] && !client->plain) add_variable(&found[PROJECT], "LICRAFT_PROJECT");
    if (!given[APP]) add_variable(&found[APP], "LICRAFT_APP");
    if (!given[DISPLAY]) add_display(&found[DISPLAY]);
    if (!given[CLIENT_ID]) add_variable(&found[CLIENT_ID], "LICRAFT_CLIENT_ID");
    for (int i = 0; i < SETTINGS; i++) {
        if (found[i].data) given[i] = found[i].data;
        good &= !found[i].failed;
    }
    if (!good) return 0;
    add_json(&about, "{'id':^,'user':^,'host':^,'app':^,'pid':#", effective_client_id(client),
             given[USER], given[HOST], given[APP] ? given[APP] : "", (double)this_process());
    for (int i = PROJECT; i <= DISPLAY; i++)
        if (given[i] && *given[i]) add_json(&about, ",?:^", setting_names[i], given[i]);
    add(&about, "}");
    if (!add_variable(&booking, "LICRAFT_BOOKING"))
        client->booking_is_inferred = add_salloc_booking(&booking);
    if (!add_variable(&directory, "LICRAFT_OFFLINE")) add_state_path(&directory, "offline");
    client->about = about.data, client->booking = booking.data, client->directory = directory.data;
    return !about.failed && !booking.failed && !directory.failed;
}

/* Validate and apply the settings. Returns a result code and sets `error`. */
static int apply_settings(struct client *client, licraft_error *error) {
    char **given = client->given;
    const char *ca_source = given[CA_FILE] ? "" : " (it is set by LICRAFT_CA)";
    const char *proxy_source = given[PROXY] ? "proxy" : "LICRAFT_PROXY";
    int code;
    if (!make_nonce(client->id) ||
        !random_bytes((unsigned char *)&client->random_state, sizeof client->random_state))
        return set_error(error, LICRAFT_FAILED,
                         "cannot get random numbers from the operating system");
    struct route *route = client->routes = calloc(1, sizeof *route);
    if (!route || !fill_default_settings(client))
        return set_error(error, LICRAFT_FAILED, "no memory for a client");
    client->grace_s = min_of(json_number(given[GRACE], 0), 1e9);
    client->proves = given[VENDOR_KEY] != NULL;
    if (client->proves && !read_vendor_keys(client, given[VENDOR_KEY]))
        return set_error(error, LICRAFT_INVALID,
                         "vendor_key: expected the text of vendor.pub, with at most %d keys",
                         MAX_KEYS);
    if (client->proves && (code = read_refusals(client, given[VENDOR_KEY], error))) return code;
    if (given[CA_FILE] && !transport_check_ca(client))
        return set_error(error, LICRAFT_INVALID, "ca_file %s: cannot be read%s", given[CA_FILE],
                         ca_source);
    if (given[SERVERS] && (code = read_servers(route, given[SERVERS], error))) return code;
    if (given[ACCESS_TOKEN] && (code = read_token(route, given[ACCESS_TOKEN], error))) return code;
    if (given[PROXY] && (code = read_proxy(client, given[PROXY], proxy_source, error))) return code;
    if (route->servers) code = use_file_of_servers(client, error);
    else code = use_connection_files(client, error);
    if (code) return code;
    if (transport_init(client, &client->unreachable) || client->routes->servers) return LICRAFT_OK;
    if (*client->file_problems)
        return set_error(&client->unreachable, LICRAFT_INVALID, "%s", client->file_problems),
               LICRAFT_OK;
    struct text license = {0}, advice = {0};
    add_how_to_connect(&advice);
    set_error(&client->unreachable, LICRAFT_INVALID, "no license server is configured: %s%s",
              advice.data ? advice.data : "set LICRAFT_SERVERS",
              !client->proves && add_variable(&license, "LICRAFT_LICENSE")
                  ? ". LICRAFT_LICENSE is used only by a program that sets `vendor_key`"
                  : "");
    free(license.data);
    free(advice.data);
    return LICRAFT_OK;
}
