"""Helpers shared by the network channels: secrets, trusted CAs and HTTP error handling."""

import re
import ssl
import time
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import unquote, urlsplit

from licraft.errors import TextError
from licraft.system.certificates import read_ca_file
from licraft.system.notifications.messages import DeliveryError, describe_error
from licraft.system.outbound import Route, get_route
from licraft.system.web_requests import USER_AGENT
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.text_input import read_text, to_safe_line

TIMEOUT_S = 15.0
MAX_RESPONSE_BYTES = 4096
_MAX_RETRY_AFTER_S = 3600.0
_MAX_QUOTED_CHARS = 150
_RETRIED_4XX = (408, 425, 429)

Secret = str | Path
"""A secret, or the path of a file that holds it. The file is read on every send, to allow
rotation.
"""


@dataclass(frozen=True, slots=True)
class WebhookEndpoint:
    """A webhook URL. Only the host may be displayed, because the rest is often a credential."""

    host: str
    url: str = field(repr=False)
    """The URL without its user name and password."""
    login: str = field(repr=False)
    """The basic authentication credentials as `user:password`, or an empty string."""
    route: Route

    @classmethod
    def from_secret(cls, secret: Secret) -> WebhookEndpoint:
        """Create an endpoint from a URL, given directly or in a file.

        Raise DeliveryError if the file is unreadable or the URL is invalid.
        """
        text = read_secret(secret, "url_file")
        with suppress(ValueError):
            parts = urlsplit(text)
            if re.fullmatch(r"https?://[!-~]+", text) and parts.hostname and parts.port != 0:
                login, _, place = parts.netloc.rpartition("@")
                if login and ":" not in login:
                    login += ":"
                url = parts._replace(netloc=place).geturl()
                route = get_route().for_notifications()
                return cls(parts.hostname, url, unquote(login), route)
        where = "`url_file` does not contain" if isinstance(secret, Path) else "`url` is not"
        raise DeliveryError(f"{where} a valid http or https URL")

    def headers(self) -> dict[str, str]:
        """Return the User-Agent and Authorization headers to send with every request."""
        basic = {"Authorization": f"Basic {b64encode(self.login.encode()).decode()}"}
        return {"User-Agent": USER_AGENT, **(basic if self.login else {})}

    def connection_error(self, reason: str) -> DeliveryError:
        """Return the error for a request that got no response, with secrets redacted."""
        advice = self.route.advise_on_failure(self.url, reason)
        return DeliveryError(f"{self.host}: {self._redact(reason)}{advice}")

    def response_error(
        self, status: int, body: str, retry_after: str, *secrets: str
    ) -> DeliveryError:
        """Return the error for an unsuccessful response, quoting its body with secrets redacted."""
        reason = self._redact(body, *secrets)
        if 300 <= status < 400:
            reason = "redirects are not followed; configure the final URL"
        proxy = self.route.name_proxy(self.url)
        return DeliveryError(
            f"{self.host}: HTTP status {status}{': ' if reason else ''}{reason}{proxy}",
            is_permanent=status < 500 and status not in _RETRIED_4XX,
            retry_after_s=_parse_retry_after(retry_after),
        )

    def _redact(self, text: str, *secrets: str) -> str:
        """Remove the URL's credentials and `secrets` from `text`. Error pages often quote them."""
        text = self.route.hide_password(text)
        parts = urlsplit(self.url)
        basic = b64encode(self.login.encode()).decode()
        private = " ".join([parts.path, parts.query, self.login, basic, *secrets])
        words = set(re.findall(r"[^\W_]{4,}", f"{private} {unquote(private)}"))
        whole = {parts.path.strip("/"), parts.query, self.login.partition(":")[2]} - {""}
        for secret in sorted(words | whole, key=len, reverse=True):
            # Match short secrets only as whole words, or they would match inside ordinary words.
            pattern = re.escape(secret) if len(secret) > 3 else rf"\b{re.escape(secret)}\b"
            text = re.sub(pattern, "...", text, flags=re.IGNORECASE)
        return to_safe_line(text)[:_MAX_QUOTED_CHARS]


def read_url_host(secret: Secret) -> str:
    """Return the host of a URL that is given directly or in a file, or "" on any error."""
    try:
        return WebhookEndpoint.from_secret(secret).host
    except DeliveryError:
        return ""


def read_secret(secret: Secret, setting: str) -> str:
    """Return a channel's secret, such as a password, reading it from its file if needed.

    Raise DeliveryError if that fails. The error names the setting and not the file's path, because
    an administrator may have pasted the secret itself where the path belongs.
    """
    try:
        return read_text(secret).strip() if isinstance(secret, Path) else secret
    except TextError as error:
        raise DeliveryError(f"`{setting}`: {error.detail}") from None


def tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Return a TLS context that trusts the system's CAs and `ca_file`. Raises DeliveryError."""
    try:
        return create_outgoing_context(read_ca_file(ca_file) if ca_file else None, system_cas=True)
    except (TextError, ValueError, ssl.SSLError) as error:
        raise DeliveryError(f"`ca_file`: {describe_error(error)}") from None


def _parse_retry_after(header: str) -> float:
    """Convert a Retry-After header (RFC 9110, 10.2.3) to seconds; return 0 if it is invalid."""
    try:
        is_number = header.strip().isdecimal()
        seconds = (
            int(header) if is_number else parsedate_to_datetime(header).timestamp() - time.time()
        )
    except ValueError, OverflowError:
        return 0.0
    return max(0.0, min(seconds, _MAX_RETRY_AFTER_S))
