"""The defaults for how long `licraft exec` keeps a command suspended while it has no seats."""

NEW_POOL_GRACE_S = 3600.0
LEGACY_GRACE_S = 10.0
"""Applies to pools from before state version 6 until the grace is set, and to offline seats."""
