/* ---- Warning that the pool's CA certificate is about to expire ----
   `licraft renew` renews the pool's CA, but cannot update the clients' copies of ca.crt. The Python
   client applies the same rule. */

#define CA_WARNING_S (30 * 86400.0)
#define CA_INTERVAL_S 86400.0

/* The expiry of the CA certificates in a PEM file. */
struct ca_summary {
    int count, any_expires_soon;
    double expires_s; /* of the CA that verifies the server; 0 if there is none */
};

static int expires_soon(double expires_s, double now_s) {
    return now_s < expires_s && expires_s <= now_s + CA_WARNING_S;
}

/* Summarize when the CAs in `pem` expire. A renewed CA keeps its name, and one valid copy is
   enough, so the latest expiry applies. If no CA has the name of the server's `issuer`, an
   intermediate CA signed the server's certificate, and any of the CAs may be the root. */
static struct ca_summary summarize_cas(const char *pem, struct der issuer, double now_s) {
    struct ca_summary summary = {0, 0, 0};
    struct certificate ca;
    struct text bytes = {0};
    double issuer_expires_s = 0;
    while ((pem = next_certificate(pem, &bytes))) {
        if (!parse_certificate(&bytes, &ca) || !ca.is_ca) continue;
        summary.count++;
        summary.any_expires_soon |= expires_soon(ca.expires_s, now_s);
        summary.expires_s = max_of(summary.expires_s, ca.expires_s);
        if (der_equals(ca.subject, issuer))
            issuer_expires_s = max_of(issuer_expires_s, ca.expires_s);
    }
    free(bytes.data);
    if (issuer_expires_s > 0) summary.expires_s = issuer_expires_s;
    return summary;
}

/* The daily check, which spans one request because it may need the server's certificate. */
struct ca_check {
    struct text pem; /* empty if no check is due */
    int needs_certificate;
};

static void begin_ca_check(struct ca_check *check, struct client *client,
                           const struct server *server) {
    const struct der unknown = {NULL, 0};
    memset(check, 0, sizeof *check);
    const struct route *route = server->route;
    if (!(client->given[CA_FILE] || route->ca_pem) || !is_https(server->url)) return;
    lock();
    int due = wall_s() >= route->ca_check_due_s;
    unlock();
    if (!due) return;
    if (route->ca_pem) add(&check->pem, route->ca_pem);
    else transport_read_cas(client, &check->pem);
    struct ca_summary summary = summarize_cas(check->pem.data, unknown, wall_s());
    /* Fetching the certificate can cost a new connection, so do it only if it affects the
       result. */
    check->needs_certificate = summary.count > 1 && summary.any_expires_soon;
}

/* The check stays due until a server has responded. */
static void end_ca_check(struct ca_check *check, struct client *client,
                         const struct request *request) {
    if (check->pem.data && request->status) {
        struct certificate server = {{NULL, 0}, {NULL, 0}, 0, 0};
        double now_s = wall_s();
        struct route *route = request->server->route;
        char date[32];
        parse_certificate(&request->certificate, &server);
        double expires_s = summarize_cas(check->pem.data, server.issuer, now_s).expires_s;
        lock();
        if (now_s >= route->ca_check_due_s) { /* another thread may have been faster */
            route->ca_check_due_s = now_s + CA_INTERVAL_S;
            route->ca_warning_pending = expires_soon(expires_s, now_s);
            *route->ca_warning.text = 0;
            if (route->ca_warning_pending)
                set_error(
                    &route->ca_warning, 0,
                    "the certificate authority in %.300s expires on %.10s, and no license server "
                    "can be reached after that: ask your administrator for the pool's new %s",
                    route->ca_pem ? route->file : client->given[CA_FILE],
                    format_iso_time(expires_s, date), route->ca_pem ? "connection file" : "ca.crt");
            cond_notify_all(&client->changed);
        }
        unlock();
    }
    free(check->pem.data);
}
