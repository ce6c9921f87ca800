/* ---- Queue positions. Callers hold the lock. ----
   The pool lists a waiting request once for each queue that it stands in: for each of its features
   or alternatives, and for each counted feature that could pay for it. */

#define MAX_QUEUES 128 /* how many of a request's queues are considered */

/* The client's requests for one feature, in the queue of the feature that would pay for it. */
struct queue {
    const char *asked, *counted; /* JSON strings */
    int earlier; /* how many more entries belong to earlier claims; negative after the claim's */
};

static int is_requested(const struct claim *claim, const char *feature) {
    char other[FEATURE_SIZE];
    for (const char *one = json_first(claim->other_features); one; one = json_next(one))
        if (json_string(one, other, sizeof other) && !strcmp(other, feature)) return 1;
    return !strcmp(claim->feature, feature);
}

static int count_earlier_requests(const struct claim *claim, const char *feature) {
    int count = 0;
    for (const struct claim *prior = claim->next; prior; prior = prior->next)
        count += !prior->seats && !prior->why.code && is_requested(prior, feature);
    return count;
}

static int is_same_value(const char *one, const char *other) {
    return !strncmp(one, other, (size_t)(skip_value(one, DEPTH) - one));
}

/* Update a claim's queue position from the list of this client's queued requests. In each queue,
   the client's earlier claims come first. If `needs_all` is 0, any queue can serve the claim, so
   its best position is reported. */
static void update_queue_position(struct claim *claim, int needs_all, const char *waiting) {
    struct queue queues[MAX_QUEUES], *end = queues;
    char feature[FEATURE_SIZE];
    int best = 0;
    for (const char *one = json_first(waiting); one; one = json_next(one)) {
        const char *counted = json_member(one, "feature"),
                   *product = json_member(json_member(one, "product"), "feature"),
                   *asked = product ? product : counted;
        if (!counted || !json_string(asked, feature, sizeof feature) ||
            !is_requested(claim, feature))
            continue;
        struct queue *queue = queues;
        while (queue < end &&
               !(is_same_value(queue->asked, asked) && is_same_value(queue->counted, counted)))
            queue++;
        if (queue == queues + MAX_QUEUES) continue;
        if (queue == end)
            *end++ = (struct queue){asked, counted, count_earlier_requests(claim, feature)};
        if (queue->earlier-- != 0) continue;
        int place = (int)clamp(0, json_number(json_member(one, "place"), 0), 1e9);
        if (!best || (place && place < best)) best = place;
        if (needs_all) break;
    }
    if (best && best != claim->place) claim->place = best, queue_event(claim, LICRAFT_QUEUED);
}
