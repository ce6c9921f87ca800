/* ---- Handles ----

   A program has a number for each client and seat, and not its address. So it may use one that is
   gone, which another thread, or the client's end, has freed: nothing has the same number again. */

static struct client *clients;    /* the newest first */
static struct claim *named[1024]; /* by handle; in each list the newest first */

static uintptr_t new_handle(void) {
    return last_handle += 16; /* as if it were an address: some runtimes look at that */
}

static struct claim **place_of(uintptr_t handle) {
    return &named[handle / 16 % (sizeof named / sizeof *named)];
}

/* The client of a handle if it is not being closed, else NULL. The caller has the lock. */
static struct client *find_client(const licraft_client *handle) {
    struct client *client = clients;
    while (client && client->handle != (uintptr_t)handle) client = client->next;
    return client && client->handle > inherited && !client->closing ? client : NULL;
}

static struct claim *find_claim(uintptr_t handle) {
    struct claim *claim = handle > inherited ? *place_of(handle) : NULL;
    while (claim && claim->handle > handle) claim = claim->next_named;
    return claim && claim->handle == handle ? claim : NULL;
}

/* The same, if it may still get seats. */
static struct claim *live_claim(uintptr_t handle) {
    struct claim *claim = find_claim(handle);
    return claim && !claim->why.code && !claim->client->closing ? claim : NULL;
}

/* NULL without memory. The caller has the lock. */
static struct claim *new_claim(struct client *client, const char *feature) {
    struct claim *claim = calloc(1, sizeof *claim);
    if (!claim) return NULL;
    claim->client = client, claim->handle = new_handle();
    snprintf(claim->feature, sizeof claim->feature, "%s", feature);
    struct claim **name = place_of(claim->handle);
    claim->next_named = *name, *name = claim;
    claim->next = client->claims, client->claims = claim;
    return claim;
}

/* Keep a client in memory until `leave`. */
static struct client *enter(const licraft_client *handle) {
    lock();
    struct client *client = find_client(handle);
    if (client) client->guests++;
    unlock();
    return client;
}

static void destroy(struct client *client);

/* Opens the lock that the caller has. The last one frees a client that is closed. */
static void leave(struct client *client) {
    int last = !--client->guests && client->closed;
    tell(&client->changed);
    unlock();
    if (last) destroy(client);
}
