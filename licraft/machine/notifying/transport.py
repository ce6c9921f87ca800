"""What the network channels share: secrets, TLS trust, and the meaning of HTTP responses."""

from __future__ import annotations

import re
import ssl
import time
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import unquote, urlsplit

from licraft import __version__
from licraft.errors import TextError
from licraft.machine.notifying.messages import DeliveryError, describe_error
from licraft.texts import one_line, read_pem, read_text

TIMEOUT_S = 15.0
MAX_RESPONSE_BYTES = 4096
USER_AGENT = f"licraft/{__version__}"
_MAX_RETRY_AFTER_S = 3600.0
_MAX_SHOWN = 150
_RETRIED_4XX = (408, 425, 429)

Secret = str | Path
"""A secret, or the file that has it. A file is read for each message, so it can be rotated."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An HTTP URL. Only its host may be shown: the rest is often a credential."""

    host: str
    url: str = field(repr=False)
    """Without user and password."""
    login: str = field(repr=False)
    """`user:password`, or empty."""

    @classmethod
    def read(cls, secret: Secret) -> Endpoint:
        """Raises DeliveryError if the file is unreadable or the URL invalid."""
        text = read_secret(secret, "url_file")
        with suppress(ValueError):
            parts = urlsplit(text)
            if re.fullmatch(r"https?://[!-~]+", text) and parts.hostname and parts.port != 0:
                login, _, place = parts.netloc.rpartition("@")
                if login and ":" not in login:
                    login += ":"
                return cls(parts.hostname, parts._replace(netloc=place).geturl(), unquote(login))
        where = "`url_file` does not contain" if isinstance(secret, Path) else "`url` is not"
        raise DeliveryError(f"{where} a valid http or https URL")

    def headers(self) -> dict[str, str]:
        """The headers of every request."""
        basic = {"Authorization": f"Basic {b64encode(self.login.encode()).decode()}"}
        return {"User-Agent": USER_AGENT, **(basic if self.login else {})}

    def connection_error(self, reason: str) -> DeliveryError:
        """The error for a request that got no response."""
        return DeliveryError(f"{self.host}: {self._redact(reason)}")

    def response_error(
        self, status: int, body: str, retry_after: str, *secrets: str
    ) -> DeliveryError:
        """The error for a response that is no success. Its body often has the reason."""
        reason = self._redact(body, *secrets)
        if 300 <= status < 400:
            reason = "redirects are not followed; configure the final URL"
        return DeliveryError(
            f"{self.host}: HTTP status {status}{': ' if reason else ''}{reason}",
            final=status < 500 and status not in _RETRIED_4XX,
            retry_after_s=_parse_retry_after(retry_after),
        )

    def _redact(self, text: str, *secrets: str) -> str:
        """Error pages often quote the request."""
        parts = urlsplit(self.url)
        basic = b64encode(self.login.encode()).decode()
        private = " ".join([parts.path, parts.query, self.login, basic, *secrets])
        words = set(re.findall(r"[^\W_]{4,}", f"{private} {unquote(private)}"))
        whole = {parts.path.strip("/"), parts.query, self.login.partition(":")[2]} - {""}
        for secret in sorted(words | whole, key=len, reverse=True):
            # A short one would also match inside ordinary words.
            pattern = re.escape(secret) if len(secret) > 3 else rf"\b{re.escape(secret)}\b"
            text = re.sub(pattern, "...", text, flags=re.IGNORECASE)
        return one_line(text)[:_MAX_SHOWN]


def host_of(secret: Secret) -> str:
    """The host of a URL; empty if it cannot be read."""
    try:
        return Endpoint.read(secret).host
    except DeliveryError:
        return ""


def read_secret(secret: Secret, setting: str) -> str:
    """Raises DeliveryError if the file is unreadable.

    The error names the setting and not the path, which may be a secret pasted into the wrong key.
    """
    try:
        return read_text(secret).strip() if isinstance(secret, Path) else secret
    except TextError as error:
        raise DeliveryError(f"`{setting}`: {error.detail}") from None


def tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Trusts the system's certificate authorities and `ca_file`; raises DeliveryError."""
    context = ssl.create_default_context()
    if ca_file is not None:
        try:
            context.load_verify_locations(cadata=read_pem(ca_file))
        except (TextError, ValueError, ssl.SSLError) as error:
            raise DeliveryError(f"`notify.ca_file`: {describe_error(error)}") from None
    return context


def _parse_retry_after(header: str) -> float:
    """Seconds, from either form of the header (RFC 9110, 10.2.3); 0 if it is invalid."""
    try:
        is_number = header.strip().isdecimal()
        seconds = (
            int(header) if is_number else parsedate_to_datetime(header).timestamp() - time.time()
        )
    except (ValueError, OverflowError):
        return 0.0
    return max(0.0, min(seconds, _MAX_RETRY_AFTER_S))
