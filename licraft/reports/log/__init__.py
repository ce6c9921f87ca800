"""Decoding of the usage log, and the summaries that stand in for its events.

`log_events` decodes the log. `summarizer` turns a run of events into a `log_summary`, which mostly
consists of integer `columns` and can be stored. `log_replay` passes both to a report.
"""
