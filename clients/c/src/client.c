/* ---- A client, and all that belongs to it ---- */

/* A server that a list names, or the program, or that has seats. Others are forgotten. */
struct server {
    struct server *next;
    int number, place; /* place: in the pools' lists; behind them those that the program named */
    int given, drained;
    int pool;         /* servers of one pool have the same number; 0: it has not said which */
    double version;   /* of that pool's list */
    double failed_at; /* 0: it helped the last time */
    char name[NAME_SIZE], url[URL_SIZE];
};

#define NOWHERE 100000

/* What is left to do when a program has its answer already. */
struct errand {
    struct errand *next;
    struct server *server;
    const char *again; /* a path: ask for seats that may have been granted, and check them in */
    double due_at, until, patience_s;
    char *body;
};

/* LAPSED: its time has run out, and a new one is asked for. No seat is ever HELD again. */
enum seat_state { HELD, LAPSED, LOST, RETURNED };

/* One checkout, or a part of the offline seats of this machine. */
struct seat {
    struct client *client;
    struct claim *claim;  /* NULL: the program has given it back, or has not got it yet */
    struct seat *next;    /* among those of the client that servers renew */
    struct seat *sibling; /* among those of the claim */
    struct server *home;  /* the server that has it; NULL: it is offline */
    enum seat_state state;
    const char *lapse; /* why it has lapsed */
    long count;
    double sent_at, ttl, heartbeat;
    double due_at; /* the next heartbeat */
    int failures, pending, busy, asked, waits;
    double confirm;    /* the index that a server wants to have confirmed, or -1 */
    double idle_after; /* 0: the pool takes no idle seats back */
    double last_s;     /* so long before the end of an offline seat the program is warned */
    intptr_t *locks;   /* `count` files that keep other programs from an offline seat */
    int license_days;
    char *options; /* JSON, or NULL */
    char *ask;     /* a line about the latest colleague who has asked for it, or NULL */
    int ask_untold;
    char ask_id[ID_SIZE];
    char id[ID_SIZE], pool_key[KEY_SIZE], feature[FEATURE_SIZE], token[TOKEN_SIZE];
    char server[NAME_SIZE], version[FEATURE_SIZE], expires[16], until[32];
};

#define MAX_EVENTS 8

/* What the handle of a seat stands for: a request, and then a seat of each of its features. */
struct claim {
    struct client *client;
    struct claim *next, *next_named;
    uintptr_t handle;
    uint64_t tag;
    struct seat *seats;
    int plain;         /* of licraft_checkout: its one event is for `on_lost` */
    int asking;        /* a job asks for seats */
    licraft_error why; /* with a code it is over for good */
    int latest, place;
    double idle_since; /* 0: it is used */
    int events, kinds[MAX_EVENTS];
    unsigned long long numbers[MAX_EVENTS]; /* their order among those of the client */
    char *version;
    char feature[FEATURE_SIZE]; /* the first one that it asks for */
};

enum setting {
    SERVERS,
    ACCESS_TOKEN,
    CA_FILE,
    VENDOR_KEY,
    GRACE,
    APP,
    USER,
    HOST,
    PROJECT,
    DISPLAY,
    CLIENT_ID,
    SETTINGS
};

static const char *const setting_names[SETTINGS] = {
    "servers", "token", "ca_file", "vendor_key", "grace",    "app",
    "user",    "host",  "project", "display",    "client_id"};

struct client {
    struct client *next;
    uintptr_t handle;
    signal_to changed;
    struct thread beats, tells; /* one sends heartbeats, and one calls `on_lost` */
    struct job *jobs;
    int guests; /* threads that use this memory */
    enum { FRESH, STARTING, STARTED } stage;
    int closing, closed;
    void *idle[IDLE_LINES]; /* connections that no thread uses */
    int idle_count, lines;
    struct server *servers, *preferred;
    int secure, pools;
    struct claim *claims; /* the newest first */
    struct seat *seats;
    struct errand *errands;
    unsigned long long events;
    int woken;
    int telling; /* `teller` is in `on_lost`, about the seat `told` */
    thread_id teller;
    licraft_seat *told;
    double slowest_s;          /* what the slowest of the latest heartbeats took */
    double back_at;            /* when the heartbeats are looked after again, if the program runs */
    double away_until, away_s; /* the last time that it did not */
    unsigned long long chance;
    licraft_error fault;      /* of its settings: each request is refused */
    double ca_check_due_s;    /* on the wall clock */
    licraft_error ca_warning; /* its text is empty unless the CA certificate expires soon */
    int ca_warning_pending;   /* the program has not fetched it as an event yet */
    /* These do not change once it has started. */
    char *given[SETTINGS];
    licraft_error unreachable; /* why it has offline seats alone */
    char id[NONCE_SIZE];
    char *about, *authorization, *booking, *folder;
    char *authorities; /* the text of `ca_file`, for WinHTTP */
    double grace_s;
    int plain; /* of licraft_open */
    int by_hand, proves, keys;
    unsigned char vendor_keys[32 * MAX_KEYS];
    char fingerprints[17 * MAX_KEYS + 1];
    void (*on_lost)(licraft_seat *, const licraft_error *, void *);
    void *context;
};

/* The id that servers know a client by: the one that it shares with others, or its random one. */
static const char *id_of(const struct client *client) {
    const char *chosen = client->given[CLIENT_ID];
    return chosen && *chosen ? chosen : client->id;
}

static double least(double one, double other) {
    return one < other ? one : other;
}

static double most(double one, double other) {
    return one > other ? one : other;
}

static double within(double low, double value, double high) {
    return most(low, least(value, high));
}

/* From 0 to 1, so that clients that began together do not ask together. */
static double chance(struct client *client) {
    client->chance = client->chance * 6364136223846793005ULL + 1442695040888963407ULL;
    return (double)(client->chance >> 11) / 9007199254740992.0;
}

/* Seconds for which a caller waits. */
static double seconds_of(int64_t wait_ms) {
    return wait_ms < 0 ? 1e9 : least((double)wait_ms / 1000, 1e9);
}

/* Note that the program runs, and by when that is noted again. The caller has the lock. */
static void attend(struct client *client, double back_in_s) {
    double now = clock_s();
    if (now > client->back_at + 1) client->away_until = now, client->away_s = now - client->back_at;
    client->back_at = now + back_in_s;
}

/* Whether the program did not run when a seat was to be renewed: its machine slept, or it was
   stopped. The thread that asks may be the first one to wake up. */
static int was_away(const struct seat *seat) {
    const struct client *client = seat->client;
    return clock_s() > client->back_at + most(1, seat->heartbeat) ||
           (client->away_until > seat->sent_at && client->away_s > seat->heartbeat);
}
