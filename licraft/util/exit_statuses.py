"""The exit statuses of `licraft`."""

OK = 0
DENIED = 1
USAGE = 2
UNAVAILABLE = 3
BAD_LICENSE = 4
NOT_AUTHORIZED = 5
INTERRUPTED = 130
STOPPED = 70
"""A server stopped because of a disk error or a broken invariant.

A service manager may restart it.
"""
