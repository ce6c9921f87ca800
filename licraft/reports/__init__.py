"""Reports on the use of a pool, computed from its usage log.

`spans` finds the time of a report, `log_lines` decodes the log, and `usage` follows it.
`feature_use` counts the seats of one feature, `licensed` the licensed ones, and `calendar` sums
them up by hours, days and months. `results` has the report as data. `advice`, `tables` and `page`
put it into words, CSV and HTML, with bars by `chart`. `sheet` shortens it for the page in the
browser, and `denied` lists denials for that page. `checkouts` lists single checkouts instead of
sums, as `checkout_rows`. Nothing here reads files or clocks. Begin reading at `usage.Usage`.
"""
