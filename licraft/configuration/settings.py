"""The settings of a license server: each key of its configuration file, with its default.

To add a key, add a field here and explain it in `config/node.yaml`. The text of a validator's
ValueError follows the word "expected" in a message; `problems` has the other messages.
"""

from __future__ import annotations

import ipaddress
import os
import re
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationInfo, model_validator

from licraft.configuration.addresses import HostPort, is_wildcard, parse_address
from licraft.values import A_NAME, NAME, duration, number, url

MAX_SERVERS = 9
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
TOKENS = "{admin: FILE, client: FILE}, or `tokens: none` for a pool on loopback"


def _name(value: object) -> str:
    if not isinstance(value, str) or not NAME.fullmatch(value):
        raise ValueError(f"{A_NAME} (in quotes if YAML takes it for a number)")
    return value


def _path(value: object, info: ValidationInfo) -> Path:
    """A path, which is relative to the folder of the file; `~` is the home folder.

    A path that a shell or Windows would read in another way is refused: a server would start with
    an empty folder of that name. But a path that exists is meant as it is written.
    """
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError("a path (relative to this file)")
    path = Path((info.context or {})["folder"], value)
    if os.path.exists(path):  # False also where the folder above is closed to this user.
        return path
    if value == "~" or value.startswith("~/"):
        return Path(value).expanduser()
    if re.search(r"\$[{(\w]|%\w+%", value):
        raise ValueError("a path written out, since variables are not replaced here")
    if "\\" in value or re.match("[A-Za-z]:/|[a-z]+://", value):
        raise ValueError("a path of this system, such as /var/lib/licraft")
    if not value.isprintable():
        raise ValueError("a path without invisible characters: type it again")
    return path


def _address(value: object) -> HostPort:
    return parse_address(value if isinstance(value, str) else "")


def _peer(value: object) -> str:
    address = _address(value)
    if is_wildcard(address.host):
        raise ValueError("a host:port that the other servers can reach, such as 10.0.0.5:7800")
    return str(address)


def _url(value: object) -> str:
    found = url(value)
    if is_wildcard(found.host):
        raise ValueError("a URL that clients can reach, such as http://10.0.0.5:7700")
    # An address has one spelling, so that a repetition is noticed.
    return str(found._replace(port=found.port or (443 if found.scheme == "https" else 80)))


def _network(value: object) -> Network:
    try:
        return ipaddress.ip_network(value if isinstance(value, str) else "", strict=False)
    except ValueError:
        raise ValueError("an address or a network, such as 10.0.0.5 or 10.1.0.0/16") from None


def _tokens(value: object) -> object:
    if value == "none":
        return None
    if not isinstance(value, dict):
        raise ValueError(TOKENS)
    return value


def _duration(low_s: float, high_s: float) -> BeforeValidator:
    return BeforeValidator(lambda value: duration(value, low_s, high_s))


def _drift(value: object) -> float:
    if not 0 <= (found := number(value)) <= 0.2:
        raise ValueError("a number from 0 to 0.2")
    return found


def _threshold(value: object) -> float:
    if not 0 < (found := number(value)) <= 1:
        raise ValueError("a number above 0, at most 1")
    return found


def _person(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[!-?A-~]+@[!-?A-~]+", value):
        raise ValueError("a mail address, such as admin@example.com")
    return value


def _web_address(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"https?://[!-~]+", value):
        raise ValueError("a URL, such as https://chat.example.com/hooks/licraft")
    return value


def _integration_key(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[!-~]{32}", value):
        raise ValueError("an integration key of 32 characters")
    return value


WebAddress = Annotated[str, BeforeValidator(_web_address)]
IntegrationKey = Annotated[str, BeforeValidator(_integration_key)]
Person = Annotated[str, BeforeValidator(_person)]
Name = Annotated[str, BeforeValidator(_name)]
FilePath = Annotated[Path, BeforeValidator(_path)]
PemFile = Annotated[FilePath, Field(description="a PEM file")]
Listener = Annotated[HostPort, BeforeValidator(_address)]
TrustedNetwork = Annotated[Network, BeforeValidator(_network)]


class Section(BaseModel):
    """A part of the file: unknown keys are refused, and values are not converted."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True, hide_input_in_errors=True)


class Tls(Section):
    """A certificate and its key (PEM)."""

    cert: PemFile
    key: PemFile


class PeerTls(Tls):
    """The certificate with which servers prove who they are, and the authority that they trust."""

    ca: PemFile


class TokenFiles(Section):
    """The files of the access tokens: `admin` may change the pool, `client` may hold seats."""

    admin: Annotated[FilePath, Field(description="the file of the administrators' token")]
    client: Annotated[FilePath, Field(description="the file of the clients' token")]


class Api(Section):
    """Where this server accepts clients and administrators."""

    listen: Listener
    tls: Tls | None = None
    proxies: Annotated[list[TrustedNetwork], Field(max_length=64)] = []


class ServerEntry(Section):
    """A server of the pool: the URL for clients, and `host:port` for other servers."""

    name: Name
    api: Annotated[str, BeforeValidator(_url)]
    peer: Annotated[str, BeforeValidator(_peer)]


class Borrowing(Section):
    """When a server borrows seats: the part of its own that may be in use."""

    threshold: Annotated[float, BeforeValidator(_threshold)] = 0.8


class MailSettings(Section):
    """The people who get mail, and the SMTP server that takes it."""

    to: Annotated[list[Person], Field(min_length=1, max_length=64)]
    sender: Annotated[Person, Field(alias="from")]
    server: Listener = HostPort("localhost", 25)
    security: Literal["none", "starttls", "tls"] | None = None
    user: str = ""
    password_file: FilePath | None = None


class UrlSettings(Section):
    """The URL of an incoming webhook. It is a secret, so it may be kept in a file."""

    url: Annotated[WebAddress | None, Field(repr=False)] = None
    url_file: FilePath | None = None

    @model_validator(mode="after")
    def _require_one_url(self) -> Self:
        if (self.url is None) == (self.url_file is None):
            raise ValueError("either `url` or `url_file`")
        return self


class WebhookSettings(UrlSettings):
    """The URL that gets each message as a POST, and the secret that signs it."""

    secret_file: FilePath | None = None


class PagerDutySettings(Section):
    """The integration key of a PagerDuty service, and the URL of another region's Events API."""

    key: Annotated[IntegrationKey | None, Field(repr=False)] = None
    key_file: FilePath | None = None
    url: Annotated[WebAddress | None, Field(repr=False)] = None

    @model_validator(mode="after")
    def _require_one_key(self) -> Self:
        if (self.key is None) == (self.key_file is None):
            raise ValueError("either `key` or `key_file`")
        return self


class Notify(Section):
    """The channels through which a server sends alerts."""

    after_s: Annotated[float, _duration(0, 86400), Field(alias="after")] = 120.0
    advice: bool = True
    mail: MailSettings | None = None
    slack: UrlSettings | None = None
    teams: UrlSettings | None = None
    mattermost: UrlSettings | None = None
    pagerduty: PagerDutySettings | None = None
    webhook: WebhookSettings | None = None
    command: FilePath | None = None
    ca_file: FilePath | None = None

    def secret_files(self) -> dict[str, Path]:
        """The files with passwords, URLs and keys, by their keys in the configuration."""
        return {
            f"notify.{name}.{key}": path
            for name, section in self
            if isinstance(section, Section)
            for key, path in section
            if isinstance(path, Path)
        }


class Log(Section):
    """The format and the level of a server's log."""

    format: Literal["json", "text"] = "json"
    level: Literal["debug", "info", "warning", "error"] = "info"


class Settings(Section):
    """The whole file. Durations are in seconds; their keys in the file are without `_s`.

    `servers` is in the order of leader priority. It counts until the pool is formed: from then on
    the pool has a list of its own.
    """

    pool: Name
    server: Annotated[Name, Field(description="this server's name, one of `servers`")]
    join: bool = False
    data_dir: Annotated[FilePath, Field(description="a directory for this server alone")]
    api: Api
    servers: Annotated[list[ServerEntry], Field(min_length=1, max_length=MAX_SERVERS)]
    peer_listen: Listener | None = None
    peer_tls: PeerTls | None = None
    pool_secret: FilePath | None = None
    license_file: FilePath | None = None
    vendor_keys: Annotated[list[FilePath], Field(max_length=64)] = []
    tokens: Annotated[TokenFiles | None, BeforeValidator(_tokens)]
    lease_s: Annotated[float, _duration(0.05, 600), Field(alias="lease")] = 3.0
    ttl_s: Annotated[float, _duration(0.2, 7 * 86400), Field(alias="ttl")] = 60.0
    drift: Annotated[float, BeforeValidator(_drift)] = 0.01
    borrowing: Borrowing = Borrowing()
    leader_handback: bool = True
    expiry_grace_s: Annotated[float, _duration(0, 90 * 86400), Field(alias="expiry_grace")] = (
        7 * 86400.0
    )
    notify: Notify = Notify()
    log: Log = Log()
    usage_keep_s: Annotated[
        float | None, _duration(86400, 100 * 365 * 86400), Field(alias="usage_keep")
    ] = None
    usage_names: bool = True

    @property
    def own(self) -> ServerEntry:
        """This server's entry of `servers`."""
        return next(entry for entry in self.servers if entry.name == self.server)

    @property
    def peer_address(self) -> HostPort:
        """Where this server accepts the others: `peer_listen`, or `peer` of its own entry."""
        return self.peer_listen or parse_address(self.own.peer)

    @property
    def listens_there(self) -> bool:
        """Whether this server listens at the ports of its own entry of `servers`."""
        told = url(self.own.api).port, parse_address(self.own.peer).port
        return told == (self.api.listen.port, self.peer_address.port)
