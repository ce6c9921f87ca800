"""Recognition of this machine's own host names and addresses."""

import socket
from contextlib import suppress


def is_own_host(host: str) -> bool:
    """Return whether an address of `host` belongs to this machine. Nothing is sent to it."""
    with suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                # Binding alone proves nothing: load balancers set ip_nonlocal_bind. IPv4 needs it,
                # because the route to a secondary address starts at the primary one.
                if family == socket.AF_INET:
                    probe.bind((address[0], 0))
                probe.connect(address)
                if probe.getsockname()[0] == address[0]:
                    return True
    return False
