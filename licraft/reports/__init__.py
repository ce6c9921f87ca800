"""Usage reports, computed from a pool's usage log.

Each package imports only from those before it: `model`, `log`, `history`, `analysis`, `rendering`.

The modules beside them build the reports. `usage_report_builder` builds the usage report, and
`denials` lists denials for the web UI. `checkouts` lists individual checkouts instead of totals,
and `metering` totals those checkouts for a usage statement.

Nothing in this package reads a file or a clock. Start reading at
`usage_report_builder.UsageReportBuilder`.
"""
