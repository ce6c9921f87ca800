"""Waits at a start for an address, a port, a name or a file that is not there yet."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Awaitable, Callable
from typing import TypeVar

from licraft.errors import SettingsError

log = logging.getLogger(__name__)

T = TypeVar("T")

RETRY_S = 1.0
PATIENCE_S = 8.0
"""How long a start at a terminal waits, where the cause is as often a mistake as a delay."""


class NotThereYet(SettingsError):
    """Something that the configuration names is missing, and may still come.

    A person at a terminal waits for `patience_s` seconds.
    """

    def __init__(self, source: str, problems: list[str], patience_s: float = math.inf) -> None:
        self.patience_s = patience_s
        super().__init__(source, problems)


async def when_there(step: Callable[[], Awaitable[T]]) -> T:
    """Do a step of a start; while it raises NotThereYet, try again each second.

    A service manager or a container waits for ever: nobody sees the error there, and the machine
    may still be booting.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    told = ""
    while True:
        try:
            return await step()
        except NotThereYet as fault:
            if loop.time() - began_s >= fault.patience_s and not _is_service():
                raise
            if str(fault) != told:
                told = str(fault)
                log.warning("%s; trying again until that is mended", told)
        await asyncio.sleep(RETRY_S)


def _is_service() -> bool:
    """Whether systemd waits for this process (sd_notify(3)), or it is the first of a container."""
    return bool(os.environ.get("NOTIFY_SOCKET")) or os.getpid() == 1
