"""Runs a server that checks for license updates every second, and believes a clock jump at once.

Run this module in place of `licraft`.
"""

from dataclasses import replace

from licraft.__main__ import main
from licraft.server import lifecycle
from licraft.server.license import updates


def install():
    updates.CHECK_INTERVAL_S = updates.RETRY_INTERVAL_S = 1.0
    updates._START_DELAY_S = updates._INSTALL_RETRY_S = 1.0
    create = lifecycle.ServerConfig
    lifecycle.ServerConfig = lambda **given: replace(create(**given), wall_believed_after_s=0.0)


if __name__ == "__main__":
    install()
    main()
