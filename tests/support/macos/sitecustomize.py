"""Makes Python on Linux lack what it lacks on macOS, if this directory is in PYTHONPATH.

The kernel and ps(1) are still Linux's. The missing names are those that typeshed omits for macOS.
"""

# These modules choose their implementation by `sys.platform` when they are imported.
import asyncio  # noqa: F401
import ctypes.util  # noqa: F401
import os
import signal
import socket
import sys
import time
import urllib.request  # noqa: F401
import uuid  # noqa: F401
import zoneinfo  # noqa: F401

MISSING = {
    os: "fdatasync memfd_create pidfd_open pipe2 posix_fadvise sched_getaffinity waitid",
    signal: "sigtimedwait sigwaitinfo",
    socket: "SOCK_CLOEXEC SOCK_NONBLOCK TCP_INFO TCP_KEEPIDLE",
    time: "CLOCK_BOOTTIME",
}


def refuse_linux_features(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(2, "No such file or directory", str(arguments[0]))
    elif event in ("socket.bind", "socket.connect"):
        if isinstance(arguments[1], str) and arguments[1].startswith("\0"):
            raise FileNotFoundError(2, "No such file or directory")
    elif event == "ctypes.dlsym" and arguments[1] in ("prctl", "sigtimedwait"):
        raise AttributeError(f"symbol not found: {arguments[1]}")


sys.platform = "darwin"
os.process_cpu_count = os.cpu_count  # As `os` defines it where there is no `sched_getaffinity`.
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.addaudithook(refuse_linux_features)
