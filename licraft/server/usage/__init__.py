"""The usage log on this server's disk, and the computation of usage reports from it.

`usage_log` writes the pool's events to `log_files`, after `repeated_checkouts`, `limit_holders` and
`anonymize` have filtered them. `backfill` fetches older history from a peer or a backup.
`summary_files` stores a summary beside each finished file, and `log_parts` reads the log with its
summaries.
`report_worker` is the child process that computes reports and summaries for `report_jobs`.
With an age for names, `name_expiry` has that process run `name_removal`.
In a demo, reports also read `simulated_usage`.

At a parent, `site_logs` keeps a copy of each site's log in `site_log_files`, which is filled by
`log_transfer`. `site_replay` passes those copies to a report.
"""
