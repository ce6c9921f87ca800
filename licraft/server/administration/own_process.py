"""The process of a running server: the last lines of its log, and the signals that it obeys."""

from __future__ import annotations

import logging
import os
import re
import signal
from collections import deque

from licraft.clock import iso
from licraft.pool_bodies import LogLine

MOST_LINES = 500
MOST_CHARS = 1000

_SIGNALS = {"reload": signal.SIGHUP, "restart": signal.SIGUSR2, "stop": signal.SIGTERM}
_URL = re.compile(r"\b(https?://)(?:[^\s/]*@)?([^\s/?'\"`]*)([^\s'\"`]*)")
_KEY = re.compile(r"[A-Za-z0-9_-]{40,}")
"""Access tokens, keys and secrets that licraft makes are at least so long."""


class OwnProcess(logging.Handler):
    """Keeps the last lines that this process logs, and sends it the signals of `licraft run`."""

    def __init__(self) -> None:
        super().__init__()
        self._lines: deque[LogLine] = deque(maxlen=MOST_LINES)

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a line; of an exception it has the kind and the text, and no traceback."""
        try:
            text = record.getMessage()
            if record.exc_info and (fault := record.exc_info[1]) is not None:
                text += f": {type(fault).__name__}: {fault}"
        except Exception:  # noqa: BLE001  # A faulty log line must not end its caller.
            self.handleError(record)
            return
        shown = _without_secrets(text[: 2 * MOST_CHARS])[:MOST_CHARS]
        self._lines.append(LogLine(iso(record.created), record.levelname.lower(), shown))

    def lines(self) -> list[LogLine]:
        """The lines that are kept, the oldest first."""
        return list(self._lines.copy())  # Other threads log, too.

    def orders(self) -> list[str]:
        """The orders that this process obeys now.

        One of several on a machine does not listen to SIGUSR2, and is started again when it ends.
        """
        heard = [order for order, number in _SIGNALS.items() if callable(signal.getsignal(number))]
        return heard if "restart" in heard else [order for order in heard if order == "reload"]

    def obey(self, order: str) -> None:
        """Send this process the signal for one of its `orders`."""
        os.kill(os.getpid(), _SIGNALS[order])


def _without_secrets(text: str) -> str:
    """A message may quote a faulty file: a webhook's URL is a secret but for its host."""
    text = _URL.sub(lambda url: url[1] + url[2] + ("/..." if len(url[3]) > 1 else url[3]), text)
    return _KEY.sub("...", text).encode(errors="replace").decode()
