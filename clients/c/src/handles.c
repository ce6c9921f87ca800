/* ---- Handles ----

   A program has a number for each client and seat, and not its address. So it may use one that is
   gone, which another thread, or the client's end, has freed: nothing has the same number again. */

static struct client *clients;   /* the newest first */
static struct seat *named[1024]; /* by handle; in each list the newest first */

static uintptr_t new_handle(void) {
    return last_handle += 16; /* as if it were an address: some runtimes look at that */
}

static struct seat **place_of(uintptr_t handle) {
    return &named[handle / 16 % (sizeof named / sizeof *named)];
}

/* The client of a handle if it is not being closed, else NULL. The caller has the lock. */
static struct client *find_client(const licraft_client *handle) {
    struct client *client = clients;
    while (client && client->handle != (uintptr_t)handle) client = client->next;
    return client && client->handle > inherited && !client->closing ? client : NULL;
}

static struct seat *find_seat(const licraft_seat *handle) {
    struct seat *seat = (uintptr_t)handle > inherited ? *place_of((uintptr_t)handle) : NULL;
    while (seat && seat->handle > (uintptr_t)handle) seat = seat->next_named;
    return seat && seat->handle == (uintptr_t)handle ? seat : NULL;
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
