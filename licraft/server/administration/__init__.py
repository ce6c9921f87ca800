"""Answers administrators.

`changes` commits their changes, `views` makes the answers of the `GET` calls, `trouble` lists the
pool's faults, and `audit_log` keeps the audit on disk.
"""
