"""Downloads a vendor's license update from a web server that cannot be trusted to behave."""

import time
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

from licraft.errors import LicenseError
from licraft.system.outbound import PROXY_SETTING, get_route
from licraft.system.web_requests import DEADLINE_S, WebRequestError, WebResponse, send_request
from licraft.util.text_input import to_safe_line

_MAX_REDIRECTS = 10
_STATUS_HINTS = {
    401: "the web server wants a login, but license updates must be public files",
    403: "access is forbidden; some object stores also report this for a missing file",
    407: f"the proxy wants a login: put it into {PROXY_SETTING}",
}


def download_update(
    url: str, max_bytes: int, ca_file: Path | None = None, deadline_s: float = DEADLINE_S
) -> str | None:
    """Return the text at `url`, or None if there is no such file. This call blocks.

    It trusts `ca_file` besides the system's CAs. Raises LicenseError, whose text never quotes the
    response.
    """
    check_update_url(url)
    end = time.monotonic() + deadline_s
    for _ in range(_MAX_REDIRECTS + 1):
        response = _get(url, max_bytes + 1, ca_file, end - time.monotonic())
        if not response.location:
            break
        _check_redirect(url, response.location)
        url = response.location
    else:
        raise LicenseError(f"the web server redirects more than {_MAX_REDIRECTS} times")
    if response.status in (404, 410):
        return None
    if not 200 <= response.status < 300:
        hint = _STATUS_HINTS.get(response.status, "try again later, or tell the vendor")
        raise LicenseError(f"HTTP status {response.status}: {hint}{get_route().name_proxy(url)}")
    if len(response.body) > max_bytes:
        raise LicenseError(f"the response has more than {max_bytes} bytes, too many for an update")
    return response.body.decode("utf-8", "replace")


def check_update_url(url: str) -> None:
    """Raise LicenseError unless `url` is an HTTPS address, or a plain one on this machine."""
    with suppress(ValueError):
        parts = urlsplit(url)
        is_plain = url.isascii() and url.isprintable() and " " not in url and parts.port != 0
        is_secure = parts.scheme == "https" or (parts.scheme == "http" and _is_loopback(url))
        if is_plain and is_secure and parts.hostname and "@" not in parts.netloc:
            return
    raise LicenseError("the address must be an https:// URL without a user name")


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def _get(url: str, max_bytes: int, ca_file: Path | None, deadline_s: float) -> WebResponse:
    route = get_route()
    headers = {"Cache-Control": "no-cache"}
    try:
        return send_request(
            url, route, ca_file, headers, max_bytes=max_bytes, deadline_s=deadline_s
        )
    except WebRequestError as error:
        reason = to_safe_line(route.hide_password(str(error)))[:150]
        advice = route.advise_on_failure(url, reason)
        raise LicenseError(f"the download failed: {reason}{advice}") from None


def _check_redirect(url: str, target: str) -> None:
    """Allow a redirect neither to plain HTTP nor from the network to this machine."""
    try:
        check_update_url(target)
    except LicenseError:
        raise LicenseError("the web server redirects to an address without HTTPS") from None
    if _is_loopback(target) and not _is_loopback(url):
        raise LicenseError("the web server redirects to this machine")
