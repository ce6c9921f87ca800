"""The proxy for a server's requests to the internet, and the advice when they fail."""

import os
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import quote
from urllib.request import getproxies

from licraft.errors import TextError
from licraft.util.outgoing_proxy import (
    LOOPBACK,
    ProxyUrl,
    find_system_proxy,
    is_exception,
    split_exceptions,
)
from licraft.util.text_input import read_text

PROXY_SETTING = "`outbound.proxy` (`licraft setup --proxy URL`)"
ALL_NOTIFICATIONS = "<notifications>"
"""The entry of `no_proxy` that keeps the proxy for license updates alone."""


@dataclass(frozen=True, slots=True)
class Route:
    """A proxy and its exceptions. Without `proxy`, the environment decides. "" means no proxy."""

    proxy: str | None = field(default=None, repr=False)
    no_proxy: str = ""
    password_file: Path | None = None
    fallback: str = ""
    """The scheme whose proxy in the environment applies if the URL's has none."""

    def for_notifications(self) -> Route:
        """Return the route that notifications take."""
        return Route() if ALL_NOTIFICATIONS in split_exceptions(self.no_proxy) else self

    def read_proxy(self) -> ProxyUrl | None:
        """Return the configured proxy with its current password. Raises ValueError."""
        proxy = (
            _require_valid(ProxyUrl.parse(self.proxy), "`outbound.proxy`") if self.proxy else None
        )
        try:
            if proxy and self.password_file:
                return replace(proxy, password=parse_password(read_text(self.password_file)))
        except TextError as error:  # Its path may be the password, pasted by mistake.
            raise ValueError(f"`outbound.proxy_password_file`: {error.detail}") from None
        return proxy

    def list_warnings(self) -> list[str]:
        """Return what is wrong with the configured proxy, or is probably a mistake."""
        try:
            proxy = self.read_proxy()
        except ValueError as error:
            return [f"{error}. License updates and notifications cannot use the proxy"]
        if proxy and (password := proxy.password.decode(errors="replace")) != password.strip():
            key = "proxy_password_file" if self.password_file else "proxy"
            return [
                f"the proxy's password in `outbound.{key}` begins or ends with whitespace, which "
                "is sent as part of it: remove that unless it belongs to the password"
            ]
        return []

    def find_proxy(self, url: str) -> ProxyUrl | None:
        """Return the proxy for a URL, or None for a direct request. Raises ValueError."""
        if is_exception(url, self.no_proxy):
            return None
        if self.proxy is None:
            return _require_valid(find_system_proxy(url, self.fallback), "the environment's proxy")
        return None if is_exception(url, LOOPBACK) else self.read_proxy()

    def make_variables(self) -> dict[str, str]:
        """Return the variables that give another program this route."""
        if self.proxy is None:
            return {}
        url = self.proxy
        with suppress(ValueError):  # The program may not need the proxy.
            url = proxy.url if (proxy := self.read_proxy()) else ""
        entries = [each.removeprefix("*.") for each in split_exceptions(self.no_proxy)]
        values = dict.fromkeys(("https_proxy", "http_proxy"), url)
        values["no_proxy"] = "*" if "*" in entries else ",".join([LOOPBACK, *entries])
        return values | {name.upper(): value for name, value in values.items()}

    def hide_password(self, text: str) -> str:
        """Remove the proxy's password from what a web server or a program has written."""
        proxies = [ProxyUrl.parse(url) for scheme, url in getproxies().items() if scheme != "no"]
        with suppress(ValueError):
            proxies += filter(None, [self.read_proxy()])
        for proxy in (each for each in proxies if each.password):
            basic = [value.split()[1] for value in proxy.headers.values()]
            for secret in (*basic, quote(proxy.password, ""), os.fsdecode(proxy.password)):
                text = text.replace(secret, "...")
        return re.sub(r"(://[^\s:/]*:)\S*@", r"\1...@", text)

    def name_proxy(self, url: str) -> str:
        """Return the end of a message about a failed request, if that went through a proxy."""
        with suppress(ValueError):
            if proxy := self.find_proxy(url):
                return (
                    f"; it went through the proxy {proxy.address}: check {PROXY_SETTING} and "
                    "`outbound.no_proxy`"
                )
        return ""

    def advise_on_failure(self, url: str, reason: str) -> str:
        """Return the setting to change after a request has got no response, to end a message."""
        if "certificate" in reason.lower():
            return (
                "; if your company's CA has signed it, set `outbound.ca_file` "
                "(`licraft setup --ca-file FILE`)"
            )
        if (named := self.name_proxy(url)) or is_exception(url, LOOPBACK):
            return named
        if "`outbound." in reason:
            return ""
        if _configured.proxy:
            return (
                "; if it needs the proxy, change `outbound.no_proxy` (`licraft setup --no-proxy`)"
            )
        return f"; if this network needs a proxy, set {PROXY_SETTING}"


_configured = Route()


def use_route(route: Route) -> None:
    """Set the route of this process's license updates and notifications."""
    global _configured
    _configured = route


def get_route() -> Route:
    """Return the route of this process."""
    return _configured


def parse_password(text: str) -> bytes:
    """Return the password in a file's text. Spaces belong to it, but line breaks do not."""
    return text.strip("\n").encode()


def _require_valid(proxy: ProxyUrl | None, name: str) -> ProxyUrl | None:
    if proxy and not proxy.is_valid:
        raise ValueError(f"{name} is not valid: expected a host, and a port from 1 to 65535")
    return proxy
