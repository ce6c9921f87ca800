"""The environment and signal settings with which `licraft exec` was called.

A shell adds and drops variables and unblocks signals. Python ignores two signals and may set
LC_CTYPE. The launcher, `packaging/bin/licraft`, therefore saves the originals in variables.
"""

import binascii
import os
import signal
from contextlib import suppress

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Iterable


def read_caller_environment() -> dict[bytes, bytes]:
    """Return the caller's environment variables."""
    # The parts are Base64, numbered from the end. The last one is a period.
    encoded = ""
    number = 1
    while part := os.environ.get(f"_LICRAFT_ENVIRON_{number}"):
        encoded = part + encoded
        number += 1
    if encoded.endswith("."):
        return _parse_environment(binascii.a2b_base64(encoded[:-1]))
    variables = {
        name: value for name, value in os.environb.items() if not name.startswith(b"_LICRAFT_")
    }
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        if (locale := _parse_environment(file.read()).get(b"LC_CTYPE")) is None:
            variables.pop(b"LC_CTYPE", None)
        else:
            variables[b"LC_CTYPE"] = locale
    return variables


def restore_caller_signals(mask: Iterable[int]) -> None:
    """Ignore and block the signals that the caller did. `mask` is the one Python started with."""
    ignored = _read_signals("_LICRAFT_IGNORED")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_IGN if number in ignored else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, {*mask, *_read_signals("_LICRAFT_BLOCKED")})


def _parse_environment(block: bytes) -> dict[bytes, bytes]:
    variables: dict[bytes, bytes] = {}
    for name, separator, value in (entry.partition(b"=") for entry in block.split(b"\0")):
        if name and separator:
            variables.setdefault(name, value)
    return variables


def _read_signals(variable: str) -> set[int]:
    bits = int(os.environ.get(variable, "0"), 16)
    return {bit + 1 for bit in range(bits.bit_length()) if bits >> bit & 1}
