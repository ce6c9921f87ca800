/* Test driver for the client's internal functions. With no arguments, it parses each input line as
   JSON and prints its `text` and `number` members. With a scenario name, it runs that scenario.
   With a seed and a number of rounds, it fuzzes the response parsers under a sanitizer. */

#define TEST_SMBIOS
#define clock_gettime read_clock
#include "../licraft.c"
#undef clock_gettime

int clock_gettime(clockid_t clock, struct timespec *now);

static double back_s; /* seconds subtracted from the system clocks */

int read_clock(clockid_t clock, struct timespec *now) {
    int failed = clock_gettime(clock, now);
    now->tv_sec -= (time_t)back_s;
    return failed;
}

/* All but the last two characters of a signature. */
#define SIGNATURE                                                                                  \
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

static const char *const answers[] = {
    "{\"id\":\"a.1\",\"token\":\"t|\\u00e9\\ud83d\\ude00\",\"feature\":\"cad\",\"count\":2,"
    "\"server\":"
    "\"alpha\",\"ttl\":60.0,\"heartbeat\":20.0,\"servers\":{\"version\":7,\"list\":[{\"name\":"
    "\"alpha\","
    "\"url\":\"http://"
    "10.0.0.11:7700\",\"role\":\"leader\",\"state\":\"up\"},{\"name\":\"beta\",\"url\":"
    "\"http://"
    "[::1]:7700\",\"role\":\"follower\",\"state\":\"draining\"}]},\"proof\":{\"pool_key\":\"AAAA\","
    "\"server\":\"alpha\",\"signature\":\"BBBB\",\"code\":\"LIC1.e30.CCCC\","
    "\"site\":\"SITE1.e30.DDDD\"}}",
    "{\"results\":[{\"id\":\"a.1\",\"status\":\"adopted\",\"ttl\":6e1,\"token\":\"new\",\"server\":"
    "\"beta\"},"
    "{\"id\":\"a.1\",\"status\":\"confirm\",\"down_index\":17},{\"id\":\"a.1\",\"status\":"
    "\"pending\","
    "\"retry_after\":0.5,\"server\":\"alpha\"},{\"id\":\"a.1\",\"status\":\"lost\",\"code\":"
    "\"removed\"},{\"status\":\"renewed\",\"license_code\":1}],\"proof\":{\"codes\":[\"\",\"LIC1."
    "e30.CC\"]}}",
    "1w 2.5 days3h",
    "\xef\xbb\xbf> Dear Ann,=20\r\n> "
    "LIC1.eyJmZWF0dXJlIjoiY2FkIiwibWFjaGluZSI6Ik0xIn0=\n=2E" SIGNATURE
    "\xe2\x80\x94 \x96\nLIC1.eyJmZWF0dXJlIjoic2ltIiwidHJpYWxfZGF5cyI6MX0." SIGNATURE "AA",
    "{\"id\":\"a\",\"feature\":\"cad\",\"machine\":\"M1-S3F9A02C1-N0C55A9D2-8E41\",\"count\":2,"
    "\"starts\":\"2020-01-01\",\"expires\":\"9999-12-31\",\"options\":{\"a\":\"b\"}}",
    "1 1800000000 86400 5000 0b2f6c1e-boot\n",
    "a=b\nreplaces=x",
    "{\"status\":503,\"code\":\"no_quorum\",\"detail\":\"\\u001b[31mno "
    "majority\",\"retry_after\":1.5}",
    "{\"ticket\":{\"id\":\"a.1\",\"feature\":\"cad\",\"count\":2,\"machine\":[\"abcdef\"],"
    "\"pool_key\":\"AAAA\",\"code\":\"LIC1.e30.CCCC\",\"taken\":1000,\"until\":2000,\"options\":"
    "{\"share\":\"user, host\",\"share_limit\":\"3\"}},\"asked_s\":1.8e9,\"moment\":{\"seen_s\":"
    "1.8e9,\"steady_s\":5.5,\"boot\":\"b\",\"ahead_s\":-0.1},\"signed\":\"OFF1.e30.EEEE\"}",
    "{\"authorizations\":[{\"feature\":\"sim\"},{\"feature\":\"cad\",\"count\":2,\"id\":\"a\","
    "\"token\":\"t\",\"ttl\":6,\"idle_after\":9}],\"expires\":\"2027-12-31\",\"options\":"
    "{\"replaces\":\"x\",\"a\":\"b\"},\"waiting\":[{\"feature\":\"cad\",\"place\":3},"
    "{\"feature\":\"units\",\"place\":2,\"product\":{\"feature\":\"cad\"}}],"
    "\"paid\":{\"feature\":\"units\",\"count\":25}}",
    "cad, sim = 2,cam=30 Release Candidate 2 v1.0b2",
    "http://alpha:7700, 7700@beta:7701@gamma; https://[fe80::1%25eth0]:7700/ delta:7700",
    "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n"
    "-----END PUBLIC KEY-----\n",
};

static unsigned long long state;

static unsigned pick(unsigned below) {
    state = state * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(state >> 33) % below;
}

/* Return a copy with some bytes changed, dropped or repeated, in a buffer of exactly its size. */
static char *damaged(const char *text) {
    static const char likely[] = "\"\\{}[],:u0-eE.\x01\xc3\xf0@/%";
    size_t length = strlen(text), from = 0, size = 0;
    char *copy = malloc(2 * length + 2);
    unsigned rate = 1 + pick(200);
    for (; copy && from < length && size < 2 * length; from++) {
        unsigned what = pick(rate) ? 9 : pick(5);
        if (what == 0) continue;
        if (what == 1) from = pick((unsigned)length);
        copy[size++] = what == 2   ? likely[pick(sizeof likely - 1)]
                       : what == 3 ? (char)(1 + pick(255))
                                   : text[from];
        if (what == 4) break;
    }
    char *fitting = malloc(size + 1);
    if (copy && fitting) memcpy(fitting, copy, size), fitting[size] = 0;
    free(copy);
    return fitting;
}

/* Parse `text` as an offline seat file with a correct hash. */
static void read_as_file(const char *text, struct seat *seat) {
    struct text file = {0};
    struct saved_seat saved = {0};
    struct traits traits = {.count = 1, .hashes = {"abcdef"}};
    unsigned char digest[32];
    char hash[65];
    sha256_of(text, strlen(text), digest);
    to_hex(digest, 32, hash);
    add(&file, text), add(&file, "\n"), add(&file, hash);
    strcpy(saved.id, "a.1"), strcpy(seat->feature, "cad");
    if (file.data && parse_saved(file.data, &saved)) {
        update_reading(&saved);
        count_lock_slots(&saved, NULL), set_offline_expiry(&saved, seat);
        seat->client->proves = (int)pick(2);
        validate_saved(&saved, seat, &traits, NULL);
        seat->client->proves = 1;
    }
    free_saved(&saved);
    free(file.data);
}

/* Parse `text` as a license file in some encoding, as a code's fields, and as a trial record. */
static void read_as_license(struct client *client, const char *text, struct seat *seat) {
    static const char *const marks[] = {"", "", "\xff\xfe", "\xfe\xff"};
    struct license_search search = {client, "1.0", NULL, NULL, &search.findings};
    struct acquire_request acquire = {.wants = {{"cad", 1}}, .features = 1};
    struct finding fields = {.json = (char *)json_validate(text)};
    struct trial_record record;
    struct text file = {0};
    unsigned encoding = pick(4);
    add(&file, marks[encoding]);
    for (const char *at = text; *at; at++) {
        add_bytes(&file, "", encoding == 3), add_bytes(&file, at, 1);
        add_bytes(&file, "", encoding == 2 && at[1]);
    }
    read_codes(&search, text, (int)pick(2), &file, MAX_EMAIL_DEPTH);
    file.size = 0;
    add(&file, "Content-Transfer-Encoding: ");
    add(&file, pick(2) ? "base64\n\n" : "quoted-printable\n\n"), add(&file, text);
    read_codes(&search, text, 0, &file, MAX_EMAIL_DEPTH);
    search.findings = sort_findings(search.findings);
    free_seats(find_local(&search, acquire.wants, 1));
    set_error(&acquire.why, LICRAFT_NO_SEATS, "%s", text);
    explain_failure(&search, &acquire, 0, MAX_MESSAGE_BYTES - pick(251));
    end_search(&search);
    free(file.data);
    check_local_terms(&search, &fields, seat->count, 0, &fields.problem);
    is_for_another_machine(&fields), has_unknown_fields(&fields);
    lists_as_replaced(&fields, &fields);
    parse_trial_record(text, &record), classify_file(text);
}

static void read_everything(struct client *client, struct seat *seat, const char *text) {
    struct response response = {0};
    struct acquire_request acquire = {0};
    licraft_error why;
    struct server *home = client->routes->servers;
    unsigned char key[32] = {0};
    response.status = pick(2) ? 200 : 503;
    response.body = json_validate(text);
    response.sent_at = clock_s();
    struct feature_count want = {"cad", 2};
    classify_response(client, home, &response, "results", &why);
    seat->state = HELD, seat->sent_at = clock_s(), seat->ttl = 60, seat->waits = seat->asked = 1;
    strcpy(seat->id, "a.1");
    verify_heartbeat_proof(&seat, 1, response.body, "nonce");
    for (const char *result = json_first(json_member(response.body, "results")); result;
         result = json_next(result))
        apply_heartbeat_result(client, seat, home, result, response.sent_at);
    struct seat granted = {0};
    struct claim claim = {0};
    granted.client = claim.client = client, granted.home = home;
    read_seat(&acquire, &want, first_granted(pick(2) ? ONE_PATH : SEVERAL_PATH, response.body),
              &granted);
    verify_license(&granted, json_member(json_member(response.body, "proof"), "code"), text, NULL,
                   &why);
    read_license(&granted, response.body);
    strcpy(claim.feature, want.feature);
    update_queue_position(&claim, (int)pick(2), json_member(response.body, "waiting"));
    read_as_file(text, &granted);
    read_as_license(client, text, &granted);
    free(granted.options);
    version_covers(text, "R2026a SP1"), version_covers("v5.6.0-rc1", text);
    char *required, missing[OPTION_SIZE];
    parse_required_options(text, &required, &why);
    has_options(json_member(response.body, "options"), required, missing);
    free(required);
    parse_duration(text);
    struct job *job = new_job(&claim, text, 0);
    if (job) parse_features(job, 1, &why);
    free_job(job);
    job = new_job(&claim, "cad", 0);
    if (job && !parse_features(job, 1, &why)) parse_alternatives(job, text, &why);
    if (job) find_granted(&job->acquire, response.body);
    free_job(job);
    read_vendor_keys(client, text);
    read_refusals(client, text, &why);
    free(client->refusals), client->refusals = NULL, client->refusal_count = 0;
    verify_site_delegation(json_member(response.body, "proof"), "cad", key);
    read_servers(client->routes, text, &why);
    read_token(client->routes, text, &why);
}

static void fuzz(unsigned long long seed, long rounds) {
    licraft_settings settings = {0};
    settings.servers = "http://alpha:7700", settings.by_hand = 1;
    struct client *client = find_client(licraft_open(&settings, NULL));
    struct seat *seat = calloc(1, sizeof *seat);
    if (!client || !seat) exit(1);
    client->proves = 1;
    seat->client = client;
    for (state = seed; rounds > 0; rounds--) {
        char *text = damaged(answers[pick(sizeof answers / sizeof *answers)]);
        if (text) read_everything(client, seat, text);
        free(text);
    }
    free(seat);
    destroy_client(client);
}

static struct client *open_client(const char *servers) {
    licraft_settings settings = {0};
    licraft_error error;
    settings.servers = servers, settings.by_hand = 1;
    struct client *client = find_client(licraft_open(&settings, &error));
    if (!client) puts(error.text), exit(0);
    return client;
}

/* Print the order of the servers now and after a minute, if a and b have failed, and c has granted
   a seat. `list` is c's server list. */
static void show_return(const char *list) {
    struct client *client = open_client("http://a:1,http://b:1,http://c:1");
    struct session session = {.client = client, .route = client->routes};
    struct server *a = client->routes->servers, *c = a->next->next, *next;
    record_failure(a), record_failure(a->next);
    a->failed_at = 0; /* it has denied a request since */
    learn_servers(c, json_validate(list));
    client->routes->preferred = c;
    for (int seconds = 30; seconds < 90; seconds += 31) {
        struct server_walk walk = {.suspect_s = SUSPECT_S};
        back_s = -seconds;
        while ((next = next_server(&session, &walk))) putchar(next->url[7]);
        putchar('\n');
    }
    destroy_client(client);
}

/* Print what happens to a seat that expired before the heartbeat response arrived. */
static void answer_late(const char *text) {
    struct client *client = open_client("http://alpha:7700");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) exit(1);
    seat->client = client, seat->ttl = 60, seat->sent_at = clock_s() - 61;
    seat->home = client->routes->servers, strcpy(seat->token, "a|alpha|1");
    apply_heartbeat_result(client, seat, client->routes->servers, json_validate(text), clock_s() - 2);
    printf("%s, %s, %s\n", seat->state == HELD ? "held" : "lost",
           seat->confirm == 0 ? "not confirmed" : "confirmed",
           client->cleanups->next ? "given back again" : "given back");
    free(seat);
    destroy_client(client);
}

/* Like `answer_late`, for a seat from licraft_request, which the client tries to reacquire. */
static void answer_lapsed(const char *text) {
    struct client *client = open_client("http://alpha:7700");
    struct claim *claim = new_claim(client, "cad");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!claim || !seat) exit(1);
    client->grace_s = 10;
    seat->client = client, seat->home = client->routes->servers;
    seat->ttl = 60, seat->sent_at = clock_s() - 61;
    add_seats(claim, seat);
    apply_heartbeat_result(client, seat, client->routes->servers, json_validate(text), clock_s() - 2);
    printf("%s, %s\n",
           claim_time_left(claim) > 0 ? "held"
           : claim->why.code          ? "lost"
                                      : "lapsed",
           seat->confirm == 0 ? "not confirmed" : "confirmed");
    forget_claim(claim);
    destroy_client(client);
}

/* Print whether a seat is valid after the process is restored from a checkpoint on a machine whose
   uptime is `shorter` seconds less. */
static void restart(const char *shorter) {
    struct client *client = open_client("http://alpha:7700");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) exit(1);
    seat->client = client, seat->ttl = 60, seat->sent_at = clock_s();
    int before = check_held(seat);
    back_s = atof(shorter);
    int after = check_held(seat);
    double now = clock_s();
    printf("%d, then %d, and time goes on: %d\n", before, after, clock_s() >= now);
    free(seat);
    destroy_client(client);
}

/* Print what happens to a seat that is granted just before, or while, the client closes. */
static void grant_late(const char *text) {
    for (int before = 0; before < 2; before++) {
        struct client *client = open_client("http://alpha:7700");
        struct session line = {0};
        struct acquire_request acquire = {0};
        struct response response = {0};
        line.client = client, acquire.claim = new_claim(client, "cad")->handle;
        acquire.wants->feature = "cad", acquire.wants->count = 1, acquire.features = 1;
        response.status = 201, response.body = json_validate(text), response.sent_at = clock_s();
        client->references = 1;
        client->closing = !before;
        int code = accept_grant(&line, &acquire, client->routes->servers, &response) == DONE
                       ? 0
                       : acquire.why.code;
        licraft_error why;
        client->closing = 1;
        licraft_seat *seat = finish_checkout(client, &acquire, code, &why);
        queue_all_checkins(client);
        printf("%s, %s\n", seat ? "granted" : why.text, client->cleanups ? "given back" : "kept");
        destroy_client(client);
    }
}

/* Check that a client still learns a new server address after many address changes. */
static void move_often(const char *url) {
    struct client *client = open_client("http://alpha:7700");
    struct session line;
    char text[200];
    for (int i = 1; i <= 200; i++) {
        snprintf(text, sizeof text,
                 "{\"version\":%d,\"list\":[{\"url\":\"http://10.0.0.%d:7700\"}]}", i, i);
        if (i == 200) sprintf(text, "{\"version\":%d,\"list\":[{\"url\":\"%s\"}]}", i, url);
        session_open(&line, client);
        learn_servers(client->routes->servers, text);
        session_close(&line);
    }
    for (struct server *server = client->routes->servers; server; server = server->next) puts(server->url);
    destroy_client(client);
}

static void show_servers(const char *text) {
    struct client *client = open_client(text);
    for (struct server *server = client->routes->servers; server; server = server->next) puts(server->url);
    destroy_client(client);
}

/* For each input line `LICENSED|REQUESTED`, print whether the first version covers the second. */
static void compare_versions(void) {
    char line[200], *asked;
    while (fgets(line, sizeof line, stdin) && (asked = strchr(line, '|'))) {
        *asked++ = 0, asked[strcspn(asked, "\n")] = 0;
        printf("%d\n", version_covers(line, asked));
    }
}

/* For each input line, print the seconds of that duration. */
static void parse_durations(void) {
    char line[200];
    while (fgets(line, sizeof line, stdin)) {
        line[strcspn(line, "\n")] = 0;
        printf("%.17g\n", parse_duration(line));
    }
}

static void show_traits(const char *root) {
    struct traits traits;
    char id[LICRAFT_MACHINE_ID_SIZE];
    find_traits(&traits, root);
    for (int i = 0; i < traits.count; i++) puts(traits.hashes[i]);
    puts(format_machine_id(&traits.machine, id));
}

/* Print the ID of a machine whose SMBIOS table is in this file. */
static void show_smbios_id(const char *path) {
    struct traits traits = {0};
    struct text table = {0};
    char id[LICRAFT_MACHINE_ID_SIZE];
    if (read_file(path, &table)) add_smbios_traits(&traits, table.data, table.size);
    puts(format_machine_id(&traits.machine, id));
    free(table.data);
}

/* For each input line `LICENSED ROOT`, print the ID of the machine whose files are in ROOT, and
   whether it is the licensed machine. */
static void compare_machines(void) {
    char licensed[LICRAFT_MACHINE_ID_SIZE], id[LICRAFT_MACHINE_ID_SIZE], root[1000];
    struct traits traits;
    while (scanf("%87s %999[^\n]", licensed, root) == 2) {
        find_traits(&traits, root);
        printf("%s %d\n", format_machine_id(&traits.machine, id),
               is_licensed_machine(licensed, &traits.machine));
    }
}

/* For each input line with a ticket, print whether it is for the machine whose files are in `root`,
   and the request that renews it. */
static void compare_tickets(const char *root) {
    char line[1000], path[ID_SIZE + 30];
    struct traits traits;
    find_traits(&traits, root);
    while (fgets(line, sizeof line, stdin)) {
        struct saved_seat saved = {.ticket = line};
        struct text body = {0};
        build_renewal(&saved, &traits, 1, path, &body);
        printf("%d\n%s\n", matches_machine(json_member(line, "machine"), &traits), body.data);
        free(body.data);
    }
}

/* For each input line with a saved clock reading and the current clocks, print the next reading. A
   boot ID of `-` means none. */
static void follow_moments(void) {
    struct clock_reading last, now;
    char time[32];
    while (scanf("%lf %lf %63s %63s %lf %lf %lf %63s %63s", &last.seen_s, &last.steady_s, last.boot,
                 last.session, &last.ahead_s, &now.seen_s, &now.steady_s, now.boot,
                 now.session) == 9) {
        last.session[strcspn(last.session, "-")] = now.session[strcspn(now.session, "-")] = 0;
        last.boot[strcspn(last.boot, "-")] = now.boot[strcspn(now.boot, "-")] = 0;
        advance_reading(&last, &now);
        printf("%.0f %.0f %d %s\n", now.seen_s, now.ahead_s, now.unsure,
               format_iso_time(now.seen_s, time));
    }
}

static void show_ca_summary(const char *path) {
    struct text pem = {0};
    read_file(path, &pem);
    struct ca_summary summary = summarize_cas(pem.data, (struct der){NULL, 0}, 0);
    printf("%d %.0f\n", summary.count, summary.expires_s);
    free(pem.data);
}

/* Check out a seat on several days. Print whether an event is pending, and the warning. Before the
   last checkout, the file `renewed` replaces the file in LICRAFT_CA. */
static void follow_ca_warning(const char *renewed) {
    static const int hours[] = {0, 25, 48, 50, 75};
    licraft_settings settings = {.by_hand = 1};
    licraft_client *handle = licraft_open(&settings, NULL);
    struct client *client = find_client(handle);
    for (int i = 0; i < 5; i++) {
        char text[500];
        back_s = -3600.0 * hours[i];
        if (i == 4 && rename(renewed, getenv("LICRAFT_CA"))) exit(1);
        licraft_seat *seat = licraft_checkout(handle, "cad", 1, 60, NULL, NULL);
        if (!seat) exit(1);
        licraft_text(seat, NULL, "ca_warning", text, sizeof text);
        printf("%d %s\n", client->routes->ca_warning_pending, text);
        client->routes->ca_warning_pending = 0;
        licraft_checkin(seat);
    }
    licraft_close(handle);
}

/* Return a copy with a few bytes changed, possibly truncated. It has no spare bytes except an
   optional NUL, so that a sanitizer detects every read past its end. */
static struct text mutated(const struct text *from, struct client *random, int with_zero) {
    static const char special[] = "\x00\x01\x17\x18\x30\x7f\x80\x81\x82\x84\x85\xff-=\r";
    struct text copy = *from;
    if (random_fraction(random) < 0.2)
        copy.size = 1 + (size_t)(random_fraction(random) * (double)from->size);
    if (!(copy.data = calloc(1, copy.size + (size_t)with_zero))) exit(1);
    memcpy(copy.data, from->data, copy.size);
    for (int left = (int)(random_fraction(random) * 4); left >= 0; left--) {
        char byte = (char)(int)(random_fraction(random) * 256);
        if (random_fraction(random) < 0.5)
            byte = special[(int)(random_fraction(random) * (sizeof special - 1))];
        copy.data[(size_t)(random_fraction(random) * (double)copy.size)] = byte;
    }
    return copy;
}

/* Parse mutations of a PEM file and of its certificates; print how many pass, and how many fail. */
static void fuzz_certificates(const char *path) {
    struct client random = {.random_state = 1};
    struct text pem = {0}, bytes = {0};
    struct certificate original, found;
    long results[2] = {0, 0};
    read_file(path, &pem);
    for (const char *rest = pem.data; (rest = next_certificate(rest, &bytes));) {
        if (!parse_certificate(&bytes, &original)) exit(1);
        for (int round = 0; round < 20000; round++) {
            struct text copy = mutated(&bytes, &random, 0);
            /* Keep the two outer lengths right, or a cut would never get past them. */
            for (size_t at = 2; round % 2 && at <= 6 && at + 2 <= copy.size; at += 4) {
                size_t length = copy.size - at - 2;
                copy.data[at] = (char)(length >> 8), copy.data[at + 1] = (char)length;
            }
            results[parse_certificate(&copy, &found)]++;
            free(copy.data);
            if (round % 20) continue;
            copy = mutated(&pem, &random, 1);
            summarize_cas(copy.data, original.subject, 0);
            free(copy.data);
        }
    }
    printf("%ld %ld\n", results[1], results[0]);
    free(pem.data);
    free(bytes.data);
}

/* For each line of input, print the proxy's URL and header, or that the line is invalid. */
static void parse_proxies(void) {
    char line[2000];
    while (fgets(line, sizeof line, stdin)) {
        struct client client = {0};
        if (read_proxy(&client, line, "proxy", NULL)) puts("invalid");
        else
            printf("%s|%s\n", client.proxy,
                   client.proxy_authorization ? client.proxy_authorization : "");
        free(client.proxy_authorization);
    }
}

/* For each path in the input, print the connection in that file as JSON, or its problem. */
static void parse_connection_files(void) {
    char path[PATH_SIZE];
    while (fgets(path, sizeof path, stdin)) {
        struct pool_connection found;
        struct text said = {0};
        path[strcspn(path, "\n")] = 0;
        const char *problem = read_connection(path, 0, &found);
        if (problem) add_json(&said, "?", problem);
        else
            add_json(&said, "[?,?,?,?,#]", found.pool, found.servers, found.token, found.ca,
                     (double)found.is_admin);
        puts(said.data);
        free(said.data);
        free_pool_connection(&found);
    }
}

int main(int count, char **arguments) {
    char line[20000], text[20000];
    if (count > 2) {
        const char *part = arguments[1], *with = arguments[2];
        if (!strcmp(part, "answer")) answer_late(with);
        else if (!strcmp(part, "lapsed")) answer_lapsed(with);
        else if (!strcmp(part, "grant")) grant_late(with);
        else if (!strcmp(part, "restart")) restart(with);
        else if (!strcmp(part, "move")) move_often(with);
        else if (!strcmp(part, "servers")) show_servers(with);
        else if (!strcmp(part, "return")) show_return(with);
        else if (!strcmp(part, "versions")) compare_versions();
        else if (!strcmp(part, "durations")) parse_durations();
        else if (!strcmp(part, "proxies")) parse_proxies();
        else if (!strcmp(part, "connections")) parse_connection_files();
        else if (!strcmp(part, "traits")) show_traits(with);
        else if (!strcmp(part, "machines")) compare_machines();
        else if (!strcmp(part, "tickets")) compare_tickets(with);
        else if (!strcmp(part, "smbios")) show_smbios_id(with);
        else if (!strcmp(part, "moments")) follow_moments();
        else if (!strcmp(part, "ca_summary")) show_ca_summary(with);
        else if (!strcmp(part, "ca_days")) follow_ca_warning(with);
        else if (!strcmp(part, "ca_fuzz")) fuzz_certificates(with);
        else fuzz(strtoull(part, NULL, 10), atol(with));
        return 0;
    }
    while (fgets(line, sizeof line, stdin)) {
        const char *value = json_validate(line);
        struct text said = {0};
        if (!json_string(json_member(value, "text"), text, sizeof text)) strcpy(text, "(none)");
        add_quoted(&said, text, sizeof text);
        printf("[%s,%.17g]\n", said.data, json_number(json_member(value, "number"), -1));
        free(said.data);
    }
    return 0;
}
