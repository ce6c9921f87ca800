/* ---- Activation keys. An activation is an offline seat whose ticket names the vendor's service.
   licraft/client/local/activation_service.py implements the same requests. ---- */

#define MAX_PASTED_KEY 4096

/* Prepare a client that has none of the settings for the customer's pool. Returns a result code and
   sets `why`. */
static int prepare_service_client(struct client *client, const char *url, licraft_error *why) {
    struct text ca_file = {0};
    int code;
    client->is_service = 1;
    if (!(client->routes = calloc(1, sizeof *client->routes)))
        return set_error(why, LICRAFT_FAILED, "no memory for a request");
    if ((code = read_servers(client->routes, url, why))) return code;
    if (!client->routes->servers)
        return set_error(why, LICRAFT_INVALID, "no activation service was specified");
    add_variable(&ca_file, "SSL_CERT_FILE");
    if ((client->given[CA_FILE] = ca_file.data) && !transport_check_ca(client))
        return set_error(why, LICRAFT_INVALID, "SSL_CERT_FILE cannot be read");
    code = use_system_proxy(client, client->routes->servers->url, why);
    return code ? code : transport_init(client, why);
}

/* Send an idempotent request, which ends when `owner` is canceled. Unless `ticket` is NULL, it gets
   the response's ticket, which the caller frees. Returns a result code, which is LICRAFT_LOST if
   the activation has ended, and sets `why`. */
static int post_to_service(struct session *owner, const char *url, const char *path,
                           const char *body, double timeout_s, char **ticket, licraft_error *why) {
    struct client *client = body ? calloc(1, sizeof *client) : NULL;
    struct session session;
    struct response response;
    licraft_error error;
    if (!client || !cond_create(&client->changed))
        return free(client), set_error(why, LICRAFT_FAILED, "no memory for a request");
    int code = prepare_service_client(client, url, why);
    if (code) return destroy_client(client), code;
    if (session_open(&session, client)) {
        struct server *server = client->routes->servers;
        session.owner = owner;
        call_server(&session, server, path, body, timeout_s, -1, &response);
        enum outcome outcome =
            classify_response(client, server, &response, ticket ? "ticket" : NULL, &error);
        int has_ended = json_equals(json_member(response.body, "code"), "removed");
        int is_unknown = json_equals(json_member(response.body, "code"), "not_found");
        if (outcome == FINAL && is_unknown && !ticket)
            code = LICRAFT_OK; /* a new service has no place to free for the returned ticket */
        else if (outcome == TRY_NEXT)
            code = set_error(why, LICRAFT_UNAVAILABLE, SERVICE_IS_DOWN " (%s)", error.text);
        else if (outcome != DONE)
            code = set_error(why, has_ended ? LICRAFT_LOST : error.code, "%s", error.text);
        else if (ticket) *ticket = copy_value(json_member(response.body, "ticket"));
        free(response.text);
    } else {
        code = set_error(why, LICRAFT_FAILED, "no memory for connections");
    }
    session_close(&session);
    destroy_client(client);
    return code;
}

/* Return a time for the key that is being entered, which is later than that of all others. */
static double choose_entered_s(const struct client *client) {
    struct saved_walk walk = {client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    double entered_s = wall_s();
    while (next_saved(&walk, &saved)) entered_s = max_of(entered_s, saved.activation.entered_s + 1);
    return entered_s;
}

/* Verify and save the ticket in `fresh->signed_text`. Returns a result code. */
static int save_activation(struct offline_call *call, struct saved_seat *fresh, struct seat *seat) {
    char *content = decode_signed(fresh->signed_text, NULL, 0);
    licraft_error why = {LICRAFT_NOT_PROVED, "it is not an activation"};
    json_string(json_member(json_validate(content), "id"), fresh->id, sizeof fresh->id);
    free(content);
    int is_named = *fresh->id && !fresh->id[strspn(fresh->id, "abcdefghijklmnopqrstuvwxyz234567")];
    if (!is_named || read_activation_ticket(fresh, seat, &call->traits, &why) ||
        !is_activation(fresh))
        return set_error(&call->why, why.code, "the activation of %.128s cannot be used: %s",
                         seat->feature, why.text);
    make_directories(call->client->directory);
    fresh->activation.entered_s = choose_entered_s(call->client);
    remove_saved(call->client, fresh->id, ".returned"); /* a client of 1.0 gave up a refused one */
    if (save_grant(call->client, fresh, NULL))
        return directory_error(call, "save", OR_ANOTHER_DIRECTORY);
    set_offline_expiry(fresh, seat);
    return set_error(&call->why, LICRAFT_OK, "%.128s is activated", seat->feature);
}

int32_t licraft_activate(licraft_client *handle, const char *feature, const char *key,
                         const char *url, licraft_report *into) {
    struct offline_call call = {0};
    struct saved_seat fresh = {0};
    struct seat seat = {0};
    struct text body = {0};
    licraft_report report;
    int code = key && strlen(key) <= MAX_PASTED_KEY
                   ? begin_offline_call(&call, handle, feature)
                   : set_error(&call.why, LICRAFT_INVALID, "this is not an activation key");
    if (!code) {
        struct session owner = {.client = call.client};
        seat.client = call.client, seat.count = 1;
        strcpy(seat.feature, feature);
        begin_saved(&fresh, "");
        add_json(&body, "{'key':?,'feature':?,", key, feature);
        add_machine(&body, &call.traits), add_machine_identity(&body, call.client, &call.traits);
        code = post_to_service(&owner, url ? url : "", "/v1/activations", body.data,
                               SERVICE_TIMEOUT_S, &fresh.signed_text, &call.why);
    }
    if (!code) code = save_activation(&call, &fresh, &seat);
    empty_report(&report, LICRAFT_GRANTED);
    report.left_ms = report.ttl_ms = (int64_t)(seat.ttl * 1000);
    free(body.data), free(seat.options);
    free_saved(&fresh);
    return end_offline_call(&call, code, &report, into);
}

/* Release this machine at the service of an activation. Returns a result code. */
static int deactivate_saved(struct offline_call *call, const struct saved_seat *saved) {
    struct session owner = {.client = call->client};
    struct text body = {0};
    char key[KEY_SIZE + 1], url[URL_SIZE], path[ID_SIZE + 30];
    json_string(json_member(saved->ticket, "key"), key, sizeof key);
    json_string(json_member(saved->ticket, "pool"), url, sizeof url);
    add_json(&body, "{'key':?}", key);
    snprintf(path, sizeof path, "/v1/offline/%s/return", saved->id);
    int code = post_to_service(&owner, url, path, body.data, SERVICE_TIMEOUT_S, NULL, &call->why);
    free(body.data);
    if (!code) mark_returned(call->client, saved->id);
    return code;
}

/* Release all of this machine's activations of a feature. Returns a result code. */
static int deactivate(struct offline_call *call, const char *feature) {
    struct saved_walk walk = {call->client, ".seat", {0}, 0};
    struct saved_seat saved = {0};
    int code = LICRAFT_OK, count = 0;
    while (next_saved(&walk, &saved))
        if (!code && is_for_feature(&saved, feature) &&
            is_own_activation(call->client, &saved, &call->traits))
            count++, code = deactivate_saved(call, &saved);
    if (code) return code;
    return set_error(&call->why, count ? LICRAFT_OK : LICRAFT_INVALID, "%.128s is %s", feature,
                     count ? "deactivated" : "not activated on this machine");
}

int32_t licraft_deactivate(licraft_client *handle, const char *feature, licraft_report *into) {
    struct offline_call call = {0};
    licraft_report report;
    int code = begin_offline_call(&call, handle, feature);
    empty_report(&report, LICRAFT_ENDED);
    return end_offline_call(&call, code ? code : deactivate(&call, feature), &report, into);
}
