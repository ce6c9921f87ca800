"""Lets commands without any settings find all servers of a running `licraft demo`.

The demo marks each server's port by binding a name in Linux's abstract socket namespace. Unlike a
file, the mark is gone as soon as the demo is. Every `licraft exec` imports this module.
"""

from __future__ import annotations

import _socket
import sys
from contextlib import closing, suppress


def mark_demo_port(port: int) -> _socket.socket:
    """Mark a loopback port as a demo server's until the result is closed."""
    mark = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    with suppress(OSError):  # Other systems have no such namespace.
        mark.bind(_name_mark(port))
    return mark


def is_demo_port(port: int) -> bool:
    """Return whether a running demo has a server on a loopback port."""
    if sys.platform != "linux":
        return False
    try:
        with closing(_socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)) as probe:
            probe.connect(_name_mark(port))
    except OSError:
        return False
    return True


def _name_mark(port: int) -> str:
    return f"\0licraft-demo-{port}"
