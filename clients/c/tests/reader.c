/* Call functions inside the client. Without arguments: say for each line of input what `text` and
   `number` in it are, as JSON. With the name of a part: try that one. With a seed and a number of
   rounds: read damaged answers, which a sanitizer watches. */

#define clock_gettime read_clock
#include "../licraft.c"
#undef clock_gettime

int clock_gettime(clockid_t clock, struct timespec *now);

static double back_s; /* by how much less the clocks show here than those of the system */

int read_clock(clockid_t clock, struct timespec *now) {
    int failed = clock_gettime(clock, now);
    now->tv_sec -= (time_t)back_s;
    return failed;
}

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
    "\"removed\"}]}",
    "{\"status\":503,\"code\":\"no_quorum\",\"detail\":\"\\u001b[31mno "
    "majority\",\"retry_after\":1.5}",
    "{\"ticket\":{\"id\":\"a.1\",\"feature\":\"cad\",\"count\":2,\"machine\":[\"abcdef\"],"
    "\"pool_key\":\"AAAA\",\"code\":\"LIC1.e30.CCCC\",\"taken\":1000,\"until\":2000,\"options\":"
    "{\"share\":\"user, host\",\"share_limit\":\"3\"}},\"asked_s\":1.8e9,\"moment\":{\"seen_s\":"
    "1.8e9,\"steady_s\":5.5,\"boot\":\"b\",\"ahead_s\":-0.1},\"signed\":\"OFF1.e30.EEEE\"}",
    "{\"authorizations\":[{\"feature\":\"sim\"},{\"feature\":\"cad\",\"count\":2,\"id\":\"a\","
    "\"token\":\"t\",\"ttl\":6,\"idle_after\":9}],\"expires\":\"2027-12-31\",\"options\":"
    "{\"replaces\":\"x\",\"a\":\"b\"},\"waiting\":[{\"feature\":\"cad\",\"place\":3}]}",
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

/* A copy with some bytes changed, left out or repeated, in memory of just its size. */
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

/* Read a text as the file of an offline seat, whose hash is right. */
static void read_as_file(const char *text, struct seat *seat) {
    struct text file = {0};
    struct saved saved = {0};
    struct traits traits = {1, {"abcdef"}};
    unsigned char digest[32];
    char hash[65];
    sha256_of(text, strlen(text), digest);
    to_hex(digest, 32, hash);
    add(&file, text), add(&file, "\n"), add(&file, hash);
    strcpy(saved.id, "a.1"), strcpy(seat->feature, "cad");
    if (file.data && parse_saved(file.data, &saved)) {
        catch_up(&saved);
        places_of(&saved), count_from(&saved, seat);
        seat->client->proves = (int)pick(2);
        fault_of_saved(&saved, seat, &traits, NULL);
        seat->client->proves = 1;
    }
    free_saved(&saved);
    free(file.data);
}

static void read_everything(struct client *client, struct seat *seat, const char *text) {
    struct answer answer = {0};
    struct wish wish = {0};
    licraft_error why;
    struct server *home = client->servers;
    unsigned char key[32] = {0};
    answer.status = pick(2) ? 200 : 503;
    answer.body = json(text);
    answer.sent_at = clock_s();
    struct want want = {"cad", 2};
    understand(client, home, &answer, "results", &why);
    seat->state = HELD, seat->sent_at = clock_s(), seat->ttl = 60, seat->waits = seat->asked = 1;
    strcpy(seat->id, "a.1");
    beat_proved(&seat, 1, answer.body, "nonce");
    for (const char *result = first(member(answer.body, "results")); result; result = next(result))
        take_result(client, seat, home, result, answer.sent_at);
    struct seat granted = {0};
    struct claim claim = {0};
    granted.client = claim.client = client, granted.home = home;
    read_seat(&wish, &want, first_granted(pick(2) ? ONE_PATH : SEVERAL_PATH, answer.body),
              &granted);
    vendor_licensed(&granted, member(answer.body, "proof"));
    read_license(&granted, answer.body);
    wish.wants[0] = want, wish.features = 1;
    note_place(&claim, &wish, member(answer.body, "waiting"));
    read_as_file(text, &granted);
    free(granted.options);
    covers(text, "R2026a SP1"), covers("v5.6.0-rc1", text);
    struct job *job = new_job(&claim, text, 0);
    if (job) read_wants(job, 1, &why);
    free_job(job);
    read_vendor_keys(client, text);
    site_vouched(member(answer.body, "proof"), "cad", key);
    read_servers(client, text, &why);
    free(client->authorization);
    client->authorization = NULL;
    read_token(client, text, &why);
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
    destroy(client);
}

static struct client *open_client(const char *servers) {
    licraft_settings settings = {0};
    licraft_error error;
    settings.servers = servers, settings.by_hand = 1;
    struct client *client = find_client(licraft_open(&settings, &error));
    if (!client) puts(error.text), exit(0);
    return client;
}

/* What becomes of a seat whose time ran out before the answer came. */
static void answer_late(const char *text) {
    struct client *client = open_client("http://alpha:7700");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) exit(1);
    seat->client = client, seat->ttl = 60, seat->sent_at = clock_s() - 61, seat->confirm = -1;
    seat->home = client->servers, strcpy(seat->token, "a|alpha|1");
    take_result(client, seat, client->servers, json(text), clock_s() - 2);
    printf("%s, %s, %s\n", seat->state == HELD ? "held" : "lost",
           seat->confirm < 0 ? "not confirmed" : "confirmed",
           client->errands->next ? "given back again" : "given back");
    free(seat);
    destroy(client);
}

/* The same for a seat of a request, which asks for a new one. */
static void answer_lapsed(const char *text) {
    struct client *client = open_client("http://alpha:7700");
    struct claim *claim = new_claim(client, "cad");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!claim || !seat) exit(1);
    client->grace_s = 10;
    seat->client = client, seat->home = client->servers, seat->confirm = -1;
    seat->ttl = 60, seat->sent_at = clock_s() - 61;
    add_seats(claim, seat);
    take_result(client, seat, client->servers, json(text), clock_s() - 2);
    printf("%s, %s\n",
           remaining(claim) > 0 ? "held"
           : claim->why.code    ? "lost"
                                : "lapsed",
           seat->confirm < 0 ? "not confirmed" : "confirmed");
    forget_claim(claim);
    destroy(client);
}

/* Whether a seat is valid after the program was started again from a checkpoint, on a machine with
   an uptime that is shorter by so many seconds. */
static void restart(const char *shorter) {
    struct client *client = open_client("http://alpha:7700");
    struct seat *seat = calloc(1, sizeof *seat);
    if (!seat) exit(1);
    seat->client = client, seat->ttl = 60, seat->sent_at = clock_s();
    int before = holds(seat);
    back_s = atof(shorter);
    int after = holds(seat);
    double now = clock_s();
    printf("%d, then %d, and time goes on: %d\n", before, after, clock_s() >= now);
    free(seat);
    destroy(client);
}

/* What becomes of a seat that is granted while the client is being closed, or just before. */
static void grant_late(const char *text) {
    for (int before = 0; before < 2; before++) {
        struct client *client = open_client("http://alpha:7700");
        struct line line = {0};
        struct wish wish = {0};
        struct answer answer = {0};
        line.client = client, wish.claim = new_claim(client, "cad")->handle;
        wish.wants->feature = "cad", wish.wants->count = 1, wish.features = 1;
        answer.status = 201, answer.body = json(text), answer.sent_at = clock_s();
        client->guests = 1;
        client->closing = !before;
        int code = take(&line, &wish, client->servers, &answer) == DONE ? 0 : wish.why.code;
        licraft_error why;
        client->closing = 1;
        licraft_seat *seat = hand_out(client, &wish, code, &why);
        return_all(client);
        printf("%s, %s\n", seat ? "granted" : why.text, client->errands ? "given back" : "kept");
        destroy(client);
    }
}

/* Whether a client learns of a server after it has heard of many others. */
static void move_often(const char *url) {
    struct client *client = open_client("http://alpha:7700");
    struct line line;
    char text[200];
    for (int i = 1; i <= 200; i++) {
        snprintf(text, sizeof text,
                 "{\"version\":%d,\"list\":[{\"url\":\"http://10.0.0.%d:7700\"}]}", i, i);
        if (i == 200) sprintf(text, "{\"version\":%d,\"list\":[{\"url\":\"%s\"}]}", i, url);
        line_open(&line, client);
        learn_servers(client, client->servers, text);
        line_close(&line);
    }
    for (struct server *server = client->servers; server; server = server->next) puts(server->url);
    destroy(client);
}

static void show_servers(const char *text) {
    struct client *client = open_client(text);
    for (struct server *server = client->servers; server; server = server->next) puts(server->url);
    destroy(client);
}

/* Say for each line `LICENSED|ASKED` of the input whether one version covers the other. */
static void compare_versions(void) {
    char line[200], *asked;
    while (fgets(line, sizeof line, stdin) && (asked = strchr(line, '|'))) {
        *asked++ = 0, asked[strcspn(asked, "\n")] = 0;
        printf("%d\n", covers(line, asked));
    }
}

static void show_traits(const char *root) {
    struct traits traits;
    find_traits(&traits, root);
    for (int i = 0; i < traits.count; i++) puts(traits.hashes[i]);
}

/* Say for each line with a moment and the clocks of now which moment follows; `-` is no boot. */
static void follow_moments(void) {
    struct moment last, now;
    char time[32];
    while (scanf("%lf %lf %63s %lf %lf %lf %63s", &last.seen_s, &last.steady_s, last.boot,
                 &last.ahead_s, &now.seen_s, &now.steady_s, now.boot) == 7) {
        last.boot[strcspn(last.boot, "-")] = now.boot[strcspn(now.boot, "-")] = 0;
        follow(&last, &now);
        printf("%.0f %.0f %d %s\n", now.seen_s, now.ahead_s, now.unsure, iso(now.seen_s, time));
    }
}

static void show_ca_summary(const char *path) {
    struct text pem = {0};
    read_file(path, &pem);
    struct ca_summary summary = summarize_cas(pem.data, (struct der){NULL, 0}, 0);
    printf("%d %.0f\n", summary.count, summary.expires_s);
    free(pem.data);
}

/* Check out on several days, and print whether an event is pending, and the warning. Before the
   last one, the file `renewed` replaces that in LICRAFT_CA. */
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
        printf("%d %s\n", client->ca_warning_pending, text);
        client->ca_warning_pending = 0;
        licraft_checkin(seat);
    }
    licraft_close(handle);
}

/* A copy with a few changed bytes, perhaps cut off. It has no spare byte but a requested zero, so
   that a sanitizer sees every read past its end. */
static struct text mutated(const struct text *from, struct client *random, int with_zero) {
    static const char special[] = "\x00\x01\x17\x18\x30\x7f\x80\x81\x82\x84\x85\xff-=\r";
    struct text copy = *from;
    if (chance(random) < 0.2) copy.size = 1 + (size_t)(chance(random) * (double)from->size);
    if (!(copy.data = calloc(1, copy.size + (size_t)with_zero))) exit(1);
    memcpy(copy.data, from->data, copy.size);
    for (int left = (int)(chance(random) * 4); left >= 0; left--) {
        char byte = (char)(int)(chance(random) * 256);
        if (chance(random) < 0.5) byte = special[(int)(chance(random) * (sizeof special - 1))];
        copy.data[(size_t)(chance(random) * (double)copy.size)] = byte;
    }
    return copy;
}

/* Parse mutations of a PEM file and of its certificates; print how many pass, and how many fail. */
static void fuzz_certificates(const char *path) {
    struct client random = {.chance = 1};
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
        else if (!strcmp(part, "versions")) compare_versions();
        else if (!strcmp(part, "traits")) show_traits(with);
        else if (!strcmp(part, "moments")) follow_moments();
        else if (!strcmp(part, "ca_summary")) show_ca_summary(with);
        else if (!strcmp(part, "ca_days")) follow_ca_warning(with);
        else if (!strcmp(part, "ca_fuzz")) fuzz_certificates(with);
        else fuzz(strtoull(part, NULL, 10), atol(with));
        return 0;
    }
    while (fgets(line, sizeof line, stdin)) {
        const char *value = json(line);
        struct text said = {0};
        if (!string_of(member(value, "text"), text, sizeof text)) strcpy(text, "(none)");
        add_quoted(&said, text, sizeof text);
        printf("[%s,%.17g]\n", said.data, number_of(member(value, "number"), -1));
        free(said.data);
    }
    return 0;
}
