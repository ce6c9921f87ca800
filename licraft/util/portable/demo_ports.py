"""Lets commands without any settings find all servers of a running `licraft demo`.

The demo marks each server's port by binding a Unix socket, which accepts connections only as long
as the demo runs. On Linux, its name is in the abstract namespace; on macOS, it is a file. Every
`licraft exec` imports this module.
"""

import _socket
import os
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress


@contextmanager
def mark_demo_port(port: int) -> Iterator[None]:
    """Mark a loopback port as a demo server's for the duration of the block."""
    name = _name_mark(port)
    with closing(_open_socket()) as mark:
        _remove_file(name)  # A demo that was killed leaves it behind.
        with suppress(OSError):
            mark.bind(name)
        try:
            yield
        finally:
            _remove_file(name)


def is_demo_port(port: int) -> bool:
    """Return whether a running demo has a server on a loopback port."""
    with suppress(OSError), closing(_open_socket()) as probe:
        probe.connect(_name_mark(port))
        return True
    return False


def _open_socket() -> _socket.socket:
    if sys.platform == "win32":
        raise OSError("Windows has no Unix sockets")
    return _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)


def _name_mark(port: int) -> str:
    name = f"\0licraft-demo-{port}"
    if sys.platform == "darwin":
        # Not in $TMPDIR, which differs between sessions and may exceed the 104 bytes of a name.
        name = f"/tmp/.licraft-demo-{os.getuid()}-{port}"
    return name


def _remove_file(name: str) -> None:
    if os.path.isabs(name):
        with suppress(OSError):
            os.unlink(name)
