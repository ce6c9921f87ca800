"""Which proxy a request to the internet uses, and the login for it.

HTTP libraries differ in both, so licraft leaves neither to them.
"""

from __future__ import annotations

import re
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import quote, unquote_to_bytes, urlsplit

from licraft.util.conventions import DEFAULT_PROXY_PORT

LOOPBACK = "localhost,127.0.0.1,::1"
_URL = re.compile(r"(?s)(?:(\w+)://)?(?:(.*)@)?([^/]*)(.*)")
"""The login ends at the last `@`, so it may contain any character."""
_ADDRESS = re.compile(r"(?:[\w.-]+|\[[\w.:]+\])(?::(\d{0,9}))?")


@dataclass(frozen=True)
class ProxyUrl:
    """The parts of a proxy's URL. The login is not percent-encoded."""

    scheme: str
    address: str = field(repr=False)
    """`host:port`. Unless it is valid, it may be a login whose `@host` is missing."""
    user: bytes = field(repr=False)
    password: bytes = field(repr=False)
    has_path: bool
    """A proxy has none, so the URL may be that of a proxy auto-configuration (PAC) file."""

    @classmethod
    def parse(cls, text: str) -> ProxyUrl:
        """Split any text. In its login, `%` and two hexadecimal digits stand for one byte.

        A missing port is added, because urllib, requests and curl would each choose another.
        """
        scheme, login, address, path = _URL.findall(text.strip())[0]
        user, _, password = login.encode("utf-8", "surrogateescape").partition(b":")
        scheme = scheme.lower() or "http"
        if (found := _ADDRESS.fullmatch(address)) and not found[1]:
            address = f"{address.rstrip(':')}:{443 if scheme == 'https' else DEFAULT_PROXY_PORT}"
        has_path = path not in ("", "/")
        return cls(scheme, address, unquote_to_bytes(user), unquote_to_bytes(password), has_path)

    @property
    def is_valid(self) -> bool:
        """Whether the address is a host with a possible port."""
        found = _ADDRESS.fullmatch(self.address)
        return found is not None and 0 < int(found[1] or 0) <= 65535

    @property
    def url(self) -> str:
        """The URL with a percent-encoded login, which every program reads alike."""
        login = f"{quote(self.user, '')}:{quote(self.password, '')}".rstrip(":")
        return f"{self.scheme}://{login and f'{login}@'}{self.address}"

    @property
    def headers(self) -> dict[str, str]:
        """The header with the login, if there is one."""
        basic = b64encode(self.user + b":" + self.password).decode()
        return {"Proxy-Authorization": f"Basic {basic}"} if self.user else {}


def split_exceptions(no_proxy: str) -> list[str]:
    """Return the entries of a `no_proxy` list."""
    return no_proxy.replace(",", " ").split()


def is_exception(url: str, no_proxy: str) -> bool:
    """Return whether a `no_proxy` list has a URL's host.

    As in curl, a name includes its subdomains, and a network matches only a host that is written as
    an address. Beyond that, `*` may be one of several entries, `*.` may precede a domain, and a
    host may have a port.
    """
    parts = urlsplit(url)
    host = (parts.hostname or "").rstrip(".")
    port = parts.port or (443 if parts.scheme == "https" else 80)
    for entry in split_exceptions(no_proxy.lower()):
        name = re.sub(rf"^([^:]*|\[.*\]):{port}$", r"\1", entry)
        name = re.sub(r"^\*\.|[][]", "", name).strip(".")
        is_subdomain = host.endswith(f".{name}") and not name.replace(".", "").isdigit()
        if name in ("*", host) or is_subdomain:
            return True
        with suppress(ValueError):
            if ip_address(host) in ip_network(name, strict=False):
                return True
    return False


def find_system_proxy(url: str, fallback: str = "") -> ProxyUrl | None:
    """Return the environment's proxy for a URL, or else that of Windows or macOS.

    `fallback` is a scheme whose proxy applies if the URL's has none.
    """
    # Clients start faster without it.
    from urllib.request import getproxies, getproxies_environment, proxy_bypass

    proxies = getproxies()
    proxy = proxies.get(urlsplit(url).scheme) or proxies.get(fallback)
    if not proxy or is_exception(url, proxies.get("no", "")):
        return None
    if not getproxies_environment() and proxy_bypass(urlsplit(url).netloc):
        return None
    return ProxyUrl.parse(proxy)
