"""Makes a server notice changed files quickly. Pass this module as `changed` to `start`."""

from licraft.daemon import file_watcher, reload


def install(grace_s: float = 1.0):
    file_watcher.POLL_INTERVAL_S = 0.03
    reload.GRACE_S = grace_s
