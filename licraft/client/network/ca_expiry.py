"""Warning about the upcoming expiry of the CA certificate that the client trusts.

`licraft renew` renews the pool's CA, but cannot update the copies of `ca.crt` on client machines.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable

from licraft.client.callbacks import DispatchingLogger
from licraft.util.conventions import CA_WARNING_S
from licraft.util.outgoing_tls import list_ca_expiries_s

LOGGER = "licraft.client.ca"
_INTERVAL_S = 86_400

_log = DispatchingLogger(LOGGER)


class CaExpiryMonitor:
    """Checks the trusted CA certificate for upcoming expiry, and warns at most once a day."""

    def __init__(self, file: str, replacement: str = "ca.crt") -> None:
        """Monitor the CA bundle at `file`.

        `file` is empty if the certificates did not come from a file.
        """
        self._file = file
        self._replacement = replacement
        self._due_s = float("-inf")

    def warn_if_expiring(self, get_context: Callable[[], ssl.SSLContext], issuer: object) -> None:
        """Warn if the trusted certificate of the CA named `issuer` expires within 30 days.

        `issuer` is the CA that signed a license server's TLS certificate.
        """
        now_s = time.time()
        if now_s < self._due_s:
            return
        self._due_s = now_s + _INTERVAL_S
        context = get_context()
        relevant = list_ca_expiries_s(context, issuer)
        # The issuer is an intermediate CA, so any trusted CA may be its root.
        if not relevant and self._file:
            relevant = list_ca_expiries_s(context)
        # A renewed CA keeps its name, and one valid copy is enough.
        ends_s = max(relevant, default=0)
        if now_s < ends_s <= now_s + CA_WARNING_S:
            _log.warning(
                "the certificate authority in %s expires on %s, and no license server can be"
                " reached after that: ask your administrator for the pool's new %s",
                self._file or "the trust store",
                time.strftime("%Y-%m-%d", time.gmtime(ends_s)),
                self._replacement,
            )
