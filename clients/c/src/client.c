/* ---- The client's data structures ---- */

/* A known server. It is kept while a pool lists it, the application configured it, or it has seats
   of this client. */
struct server {
    struct server *next;
    struct route *route;
    /* `place` is the priority order: servers listed by a pool, then configured ones. */
    int number, place;
    int given;
    int is_down, down_count; /* by its pool's list: whether it is down, and how many servers are */
    int uses_system_cas; /* they verified it last time, instead of the connection file's CA */
    int is_site; /* known to be a site's; other servers may then be those of its parent pool */
    /* How many servers of the pool's list have this URL. The URL is *direct* if that is exactly
       one. Any other URL may be a load balancer, where each request can reach another server. */
    int listed;
    int pool;         /* identifies the server's pool; 0 if not yet known */
    double version;   /* of that pool's server list */
    double failed_at; /* time of the last failure; 0 if the last request succeeded */
    double return_at; /* RETURN_S after the last failure; 0 if it has never failed */
    char name[NAME_SIZE], url[URL_SIZE];
};

#define UNLISTED 100000

/* The header with an access token. Replaced ones are kept, because requests may still use them. */
struct authorization {
    struct authorization *previous;
    char *line;
};

/* The content of a connection file. `servers` and `aliases` have normalized URLs, each followed by
   a comma. `aliases` may be NULL. */
struct pool_connection {
    char *pool, *servers, *aliases, *token, *ca;
    int is_admin;
};

static void free_pool_connection(struct pool_connection *connection) {
    free(connection->pool), free(connection->servers), free(connection->aliases);
    free(connection->token), free(connection->ca);
    memset(connection, 0, sizeof *connection);
}

/* A locked file with the tokens of seats. See checkout_records.c. */
struct record {
    char *path; /* NULL if there is no file */
    intptr_t file;
    size_t size;
};

/* The servers that share an access token: those of the settings, or of one connection file. Neither
   that token nor a seat's token is ever sent to the servers of another route. */
struct route {
    struct server *servers, *preferred;
    int pools;
    struct authorization *authorization; /* NULL without an access token */
    char *withheld_token; /* a given token, until the pool has recognized its fingerprint */
    double reload_at;     /* the earliest time to look for new addresses in the connection file */
    double skip_until;    /* until then, a request that can use a trial does not ask this pool */
    double slowest_s;                    /* duration of the slowest recent heartbeat */
    struct record record;
    double ca_check_due_s;    /* on the wall clock */
    licraft_error ca_warning; /* its text is empty unless the CA certificate expires soon */
    int ca_warning_pending;   /* the application has not yet fetched the event */
    char ca_copy[PATH_SIZE];  /* a file with `ca_pem`, if libcurl needs one; see curl_ca.c */
    FILE *ca_stream;          /* keeps that file alive if it is anonymous */
    /* The remaining members do not change after the client starts. */
    struct route *next;
    int is_scheme_omitted;  /* a server for which HTTP is only implied may expect HTTPS */
    int secure;             /* servers that are learned must use HTTPS */
    char file[SOURCE_SIZE]; /* the connection file's path for messages, or empty */
    char *path;             /* the connection file, or NULL */
    int is_file_shared;     /* whether it was found in the machine's directory */
    int uses_file_token, uses_file_servers; /* whether no setting has replaced them */
    struct pool_connection *origin;         /* the file as it was at the start, or NULL */
    char *ca_pem;           /* the file's CA certificates; NULL if it has none, or with `ca_file` */
    char *list_path;        /* the saved server list, or NULL */
};

/* The route that has last granted a feature. */
struct pool_choice {
    struct pool_choice *next;
    struct route *route;
    char feature[FEATURE_SIZE];
};

/* A background request that outlives the application's call, such as a checkin to retry. */
struct cleanup {
    struct cleanup *next;
    struct server *server;
    /* NULL for a checkin, and CHECKIN_PATH for a request to end duplicates. Otherwise, the path of
       a checkout whose response was lost: repeat it, and check in any seats that it granted. */
    const char *again;
    double due_at, until, timeout_s;
    char *body;
};

/* An activation's file that could not be written. See licraft/client/local/seat_store.py. */
struct unsaved_file {
    struct unsaved_file *next;
    char id[ID_SIZE], mark[48]; /* `mark` is the fingerprint of the file that it replaces */
    char *text;
};

/* A recorded seat whose checkin no server has confirmed. See checkout_records.c. */
struct returned_seat {
    struct returned_seat *next;
    struct route *route;
    char *entry; /* its JSON object in a record */
    char *path;  /* its unlocked record; NULL while it is still in the route's record */
    double expires_at, exchange_s;
    char token[TOKEN_SIZE];
};

/* LAPSED means that the seat expired and is being reacquired. A seat never returns to HELD. */
enum seat_state { HELD, LAPSED, LOST, RETURNED };

/* What a seat has cost. `feature` is empty unless the seat was paid with units of another one. */
struct payment {
    char feature[FEATURE_SIZE];
    int32_t units;
};

/* What licenses a seat that has no server. */
enum model { OFFLINE, NODE_LOCKED, TRIAL };

static const char *const model_names[] = {"offline", "node-locked", "trial"};

/* One checkout, a share of this machine's offline seats, or a use of a local license. */
struct seat {
    struct client *client;
    struct claim *claim;  /* NULL before the application gets the seat, and after checkin */
    struct seat *next;    /* next in the client's list of seats that need heartbeats */
    struct seat *sibling; /* next seat of the same claim */
    struct server *home;  /* the server that holds the checkout; NULL if there is none */
    enum model model;     /* if `home` is NULL */
    int is_activation;    /* an offline seat from an activation key */
    enum seat_state state;
    const char *lapse; /* why the seat expired */
    long count;
    double sent_at, ttl, heartbeat;
    double due_at; /* when the next heartbeat is due */
    int failures, pending, busy, asked, waits;
    double confirm; /* the `down_index` to confirm (negative during a recovery), or 0 */
    /* Nonzero until a seat that was granted after a wait is first renewed. Only before this time is
       it certain that the seat has not expired. */
    double confirm_by;
    double idle_after; /* 0 if the pool does not reclaim idle seats */
    double last_s;     /* how long before a seat without a server ends to warn the application */
    intptr_t *locks;   /* `count` lock files that keep other processes from using an offline seat */
    int is_recorded;   /* its token is in the client's checkout record */
    int has_time_limit;
    int license_days;
    char last_day[16]; /* `expires` as applications see it, which includes installed renewals */
    char *options;     /* JSON, or NULL */
    char *ask;         /* the message of the latest release request, or NULL */
    int ask_unreported;
    char ask_id[ID_SIZE];
    char id[ID_SIZE], pool_key[KEY_SIZE], feature[FEATURE_SIZE], token[TOKEN_SIZE];
    char server[NAME_SIZE], version[FEATURE_SIZE], expires[16], until[32];
    char shortened[SHORTENED_SIZE]; /* why an offline seat ends earlier than requested */
    licraft_error renewal_problem;  /* why an activation's renewals are failing */
    struct payment paid;
    /* The remaining members are used only with a vendor key. */
    double max_ttl;       /* the license code's limit for `ttl`; 0 for none */
    double max_offline_s; /* the license code's limit for offline checkouts */
    int grace_days;       /* how long the seat may be kept after `expires` */
    int is_signed;        /* the pool signed the response that granted the seat */
    double new_proof_at;  /* the earliest time to ask for a new proof */
    /* If nonzero, the seat continues under a checkout that the pool did not sign, which other
       clients may hold too. It ends at this time, unless it gets a new proof. */
    double unsigned_until;
    /* These identify the license code and, for a product, the code of its units. */
    char code_signature[SIGNATURE_SIZE], units_code_signature[SIGNATURE_SIZE];
    char renewal_signatures[2 * SIGNATURE_SIZE]; /* the same for their renewals */
    char request_id[REQUEST_ID_SIZE];
    /* A request for a new proof that got no response, and may have replaced the checkout. */
    char pending_id[NONCE_SIZE], pending_nonce[PROOF_NONCE_SIZE];
    /* When a local license ends, and when its code's grace period ends on the wall clock. */
    double ends_at, grace_ends_s;
    char trial_name[33]; /* the name of a trial's record */
};

#define MAX_EVENTS 8

/* The object behind a `licraft_seat` handle: first a pending request, then one seat per feature. */
struct claim {
    struct client *client;
    struct claim *next, *next_named;
    uintptr_t handle;
    uint64_t tag;
    struct seat *seats;
    struct seat *local_seats; /* found for some features, while the others are still requested */
    int is_first_local;       /* `local_seats` has the first feature */
    int plain;                /* created by licraft_checkout; its only event triggers `on_lost` */
    int asking;               /* a background job is requesting seats */
    const void *maintainer;   /* the latest request that got offline seats; its job renews them */
    licraft_error why;        /* a nonzero code means that the claim has ended permanently */
    int latest, place;
    double idle_since; /* 0 while in use */
    int events, kinds[MAX_EVENTS];
    /* Sequence numbers that order events across the client's claims. */
    unsigned long long numbers[MAX_EVENTS];
    char *version, *required;   /* the requested version and options (see options.c), or NULL */
    char feature[FEATURE_SIZE]; /* the first requested feature */
    char *other_features;       /* the rest, or the alternatives, as a JSON array; or NULL */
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
    PROXY,
    LICENSE, /* the only one that may change after the client starts, under the lock */
    SETTINGS
};

static const char *const setting_names[SETTINGS] = {
    "servers", "token",   "ca_file", "vendor_key", "grace", "app",    "user",
    "host",    "project", "display", "client_id",  "proxy", "license"};

struct client {
    struct client *next;
    uintptr_t handle;
    cond_var changed;
    struct thread heartbeats, callbacks; /* threads that send heartbeats and call `on_lost` */
    struct job *jobs;
    int references; /* number of threads using this struct */
    enum { FRESH, STARTING, STARTED } stage;
    int closing, closed;
    double closing_at;
    void *idle[MAX_IDLE_TRANSPORTS]; /* pool of unused transports and their connections */
    int idle_count, sessions;
    struct pool_choice *choices;
    struct claim *claims; /* newest first */
    struct seat *seats;
    struct cleanup *cleanups;
    double confirms_until; /* checkouts wait for the cleanups until then */
    struct returned_seat *returned;
    struct unsaved_file *unsaved;
    unsigned long long events;
    int woken;
    int in_callback; /* `callback_thread` is running `on_lost` for `callback_seat` */
    thread_id callback_thread;
    licraft_seat *callback_seat;
    double back_at;             /* when heartbeat processing should next run, unless suspended */
    double away_until, away_s;  /* end and duration of the last suspension */
    double checked_at, awake_s; /* the clock readings of the last check for a sleep */
    double woke_at;             /* the end of the machine's last sleep */
    unsigned long long random_state;
    char skipped_codes[PROOF_NONCE_SIZE]; /* the end of each proof nonce; it only grows */
    licraft_error failure; /* a settings error, which makes every request fail */
    /* The remaining members do not change after the client starts. */
    char *given[SETTINGS];
    struct route *routes; /* at least one, which has no servers if none are configured */
    char file_problems[REASONS_SIZE]; /* why connection files cannot be used */
    licraft_error unreachable; /* if set, why no pool can be used */
    char id[NONCE_SIZE];
    char *about, *booking, *directory;
    int booking_is_inferred; /* it may not exist, so this machine's offline seats come first */
    char proxy[URL_SIZE];      /* `http://host:port`, or empty */
    char *proxy_authorization; /* a header line, or NULL */
    char *ca_pem;              /* the contents of `ca_file`, for Schannel */
    double grace_s;
    int plain;      /* created by licraft_open */
    int is_service; /* a temporary client for a request to an activation service */
    int by_hand, proves, keys;
    unsigned char vendor_keys[32 * MAX_KEYS];
    char fingerprints[17 * MAX_KEYS + 1];
    struct refusal *refusals;
    size_t refusal_count;
    void (*on_lost)(licraft_seat *, const licraft_error *, void *);
    void *context;
};

/* Return the ID sent to servers: the shared `client_id` setting if present, else the random ID. */
static const char *effective_client_id(const struct client *client) {
    const char *chosen = client->given[CLIENT_ID];
    return chosen && *chosen ? chosen : client->id;
}

static int has_several_routes(const struct client *client) {
    return client->routes->next != NULL;
}

static double min_of(double one, double other) {
    return one < other ? one : other;
}

static double max_of(double one, double other) {
    return one > other ? one : other;
}

static double clamp(double low, double value, double high) {
    return max_of(low, min_of(value, high));
}

/* Return a random number from 0 to 1, for jitter between clients that started together. */
static double random_fraction(struct client *client) {
    client->random_state = client->random_state * 6364136223846793005ULL + 1442695040888963407ULL;
    return (double)(client->random_state >> 11) / 9007199254740992.0;
}

/* Convert a `wait_ms` argument to seconds. A negative value means no limit. */
static double timeout_seconds(int64_t wait_ms) {
    return wait_ms < 0 ? 1e9 : min_of((double)wait_ms / 1000, 1e9);
}

/* A machine may need a minute for its network after it wakes. That includes a try at its end. */
#define RECONNECT_S 62.0

static void detect_sleep(struct client *client) {
    double now = clock_s();
    if (has_slept(now - client->checked_at, &client->awake_s)) client->woke_at = now;
    client->checked_at = now;
}

/* Return whether the machine has slept since `renewed_at`, and woke within a minute. The caller
   holds the lock. */
static int is_reconnecting(struct client *client, double renewed_at) {
    detect_sleep(client);
    return client->woke_at > renewed_at && clock_s() < client->woke_at + RECONNECT_S;
}

/* Record that the process is running and when it should next run, to detect suspensions. The caller
   holds the lock. */
static void record_activity(struct client *client, double back_in_s) {
    double now = clock_s();
    if (now > client->back_at + 1) client->away_until = now, client->away_s = now - client->back_at;
    client->back_at = now + back_in_s;
    detect_sleep(client);
}

/* Return whether the process was suspended (the machine slept, or the process was stopped) when a
   seat was due for renewal. The calling thread may be the first to wake up. */
static int was_suspended(const struct seat *seat) {
    const struct client *client = seat->client;
    return clock_s() > client->back_at + max_of(1, seat->heartbeat) ||
           (client->away_until > seat->sent_at && client->away_s > seat->heartbeat);
}
