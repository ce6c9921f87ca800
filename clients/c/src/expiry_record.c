/* ---- The record that keeps an expired local license from being revived by the clock ----
   licraft/offline/expiry_record.py specifies it. */

/* Return a recorded time plus the uptime since then, or -1 if there is none. */
static double read_recorded_time(const char *name, const char *suffix) {
    struct trial_record record;
    return read_copies(name, suffix, 0, TRUSTED_OWNER, &record) ? record.used_s : -1;
}

static void record_time(const char *name, const char *suffix, double time_s) {
    struct trial_record record;
    begin_record(&record, 0);
    record.used_s = time_s;
    write_copies(name, suffix, &record);
}

/* Return the time without the clock's forward jumps in this boot, and record it if needed. */
static double find_proven_time(const char *name, double now_s) {
    struct trial_record proven;
    if (read_boot_record(name, &proven) && proven.used_s <= now_s) return proven.used_s;
    proven.start_s = 0, proven.used_s = now_s;
    if (now_s >= CLOCK_IS_SET_S) write_boot_record(name, proven);
    return now_s;
}

/* Return whether a license that ends at `ends_s` looks valid only by a clock that was set back. */
static int is_revived(const char *name, double ends_s, double now_s) {
    double earliest_s = read_recorded_time(name, ".expired");
    if (earliest_s < 0 || now_s >= ends_s) return 0;
    return max_of(earliest_s, now_s - read_clock_shift_s()) >= ends_s || now_s < earliest_s - DAY_S;
}

/* Record that a license was checked. A license works even if that cannot be saved. */
static void record_check(const char *name, double ends_s, double now_s) {
    double earliest_s = read_recorded_time(name, ".expired");
    if (now_s >= ends_s) {
        double reached_s = read_recorded_time(name, ".valid");
        if (reached_s < 0) {
            double past_end_s = now_s - read_clock_shift_s() - ends_s;
            reached_s = past_end_s >= 0 && past_end_s < FAR_AHEAD_S ? ends_s : 0;
        }
        earliest_s = max_of(earliest_s, reached_s);
    } else {
        if (earliest_s > 0 && now_s < ends_s - FAR_AHEAD_S &&
            read_recorded_time(name, ".valid") < 0)
            earliest_s = 0;
        record_time(name, ".valid", find_proven_time(name, now_s));
    }
    if (earliest_s >= 0) record_time(name, ".expired", earliest_s);
}
