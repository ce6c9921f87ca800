"""Sets the key that encrypts the session tickets of an `ssl.SSLContext`.

The `ssl` module has no API for this, so this module calls OpenSSL through ctypes. It assumes that
the `SSL_CTX` pointer is the first field of a context (`PySSLContext` in CPython's `_ssl.c`). A
wrong assumption could crash the process, so call `find_obstacle` first: it runs this file in a
child process. That is also why this file imports only the standard library.
"""

from __future__ import annotations

import _ssl
import os
import ssl
import subprocess
import sys
from functools import cache
from typing import Any

KEY_BYTES = 80
"""A key name of 16 bytes, an HMAC key of 32 bytes, and an AES key of 32 bytes."""
_GET_TICKET_KEYS, _SET_TICKET_KEYS = 58, 59  # SSL_CTRL_* in openssl/ssl.h
_PROBE_TIMEOUT_S = 60.0
_PASSED = "passed"


def find_obstacle() -> str:
    """Return why `set_ticket_key` must not be called with this Python, or "" if it is safe."""
    command = [sys.executable, "-I", "-S", __file__, sys.version, ssl.OPENSSL_VERSION]
    try:
        probe = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_PROBE_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"cannot run the compatibility check: {error}"
    if probe.returncode == 0 and probe.stdout.strip() == _PASSED:
        return ""
    last_line = probe.stderr.strip().rpartition("\n")[2]
    return last_line or f"the compatibility check exited with status {probe.returncode}"


def set_ticket_key(context: ssl.SSLContext, key: bytes) -> None:
    """Make a server context issue and accept only tickets that are encrypted with `key`."""
    if _load_openssl().SSL_CTX_ctrl(_find_ssl_ctx(context), _SET_TICKET_KEYS, len(key), key) != 1:
        raise ValueError(f"OpenSSL rejected a ticket key of {len(key)} bytes")


@cache
def _load_openssl() -> Any:
    """Return the OpenSSL library that the `ssl` module uses, which need not be the system's."""
    import ctypes  # Some Python builds have no ctypes.

    # A lookup in the extension module also searches the libraries that it is linked with. A
    # built-in module has no file, and None selects the interpreter itself.
    library = ctypes.PyDLL(getattr(_ssl, "__file__", None))
    pointer, long = ctypes.c_void_p, ctypes.c_long
    library.OpenSSL_version_num.restype = ctypes.c_ulong
    library.SSL_CTX_get_verify_mode.argtypes = [pointer]
    library.SSL_CTX_ctrl.argtypes = [pointer, ctypes.c_int, long, pointer]
    library.SSL_CTX_ctrl.restype = long
    return library


def _find_ssl_ctx(context: ssl.SSLContext) -> int | None:
    import ctypes  # Some Python builds have no ctypes.

    if not isinstance(context, _ssl._SSLContext):
        raise TypeError(f"expected an ssl.SSLContext, found {type(context).__name__}")
    return ctypes.c_void_p.from_address(id(context) + object.__basicsize__).value


def _check_assumptions(python_version: str, openssl_version: str) -> str:
    """Return the first assumption that is wrong, or "". This may crash the process."""
    import ctypes  # Some Python builds have no ctypes.

    if (python_version, openssl_version) != (sys.version, ssl.OPENSSL_VERSION):
        return "Python or OpenSSL was updated while the server was starting"
    if sys.implementation.name != "cpython" or not openssl_version.startswith("OpenSSL "):
        return "this needs CPython with OpenSSL"
    library = _load_openssl()
    if library.OpenSSL_version_num() != ssl.OPENSSL_VERSION_NUMBER:
        return "found a different OpenSSL library than the ssl module uses"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for mode in (ssl.CERT_OPTIONAL, ssl.CERT_NONE):  # OpenSSL has the same values for these two.
        context.verify_mode = mode
        if library.SSL_CTX_get_verify_mode(_find_ssl_ctx(context)) != mode:
            return "ssl.SSLContext has an unknown memory layout"
    key, stored = os.urandom(KEY_BYTES), ctypes.create_string_buffer(KEY_BYTES)
    set_ticket_key(context, key)
    library.SSL_CTX_ctrl(_find_ssl_ctx(context), _GET_TICKET_KEYS, KEY_BYTES, stored)
    return "" if stored.raw == key else "OpenSSL did not store the ticket key"


if __name__ == "__main__":
    if obstacle := _check_assumptions(*sys.argv[1:]):
        sys.exit(obstacle)
    sys.stdout.write(_PASSED)
