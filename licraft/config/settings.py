"""The pydantic model of a license server's configuration file, with all defaults.

To add a key, add a field here and an example to `config/all-settings.yaml`. The field's docstring
appears in the manual. A validator's ValueError text is shown after the word "expected" in the error
message. All other messages come from the `validation` module.
"""

import ipaddress
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal, Self
from urllib.parse import urlsplit

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationInfo, model_validator

from licraft.config.addresses import (
    HostPort,
    is_loopback,
    is_secure_url,
    is_wildcard,
    parse_address,
)
from licraft.util.outgoing_proxy import ProxyUrl
from licraft.util.portable.files import is_valid_name
from licraft.util.value_parsing import (
    NAME_DESCRIPTION,
    NAME_PATTERN,
    parse_duration,
    parse_pool_url,
    parse_server_url,
    relay_url,
    to_float_or_nan,
)

MAX_SERVERS = 9
MAX_GENERATION = 1000
MAX_CLIENT_URLS = 8
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
EXPECTED_TOKENS = "{admin: FILE, client: FILE}, or `tokens: none` for a pool on loopback"
_RESERVED_PATHS = ("/web", "/metrics", "/healthz", "/readyz")


def _validate_name(value: object) -> str:
    if not isinstance(value, str) or not NAME_PATTERN.fullmatch(value):
        raise ValueError(f"{NAME_DESCRIPTION} (in quotes if YAML takes it for a number)")
    return value


def _validate_generation(value: object) -> int:
    if type(value) is not int or not 1 <= value <= MAX_GENERATION:
        raise ValueError(
            f"a whole number from 1 to {MAX_GENERATION}, as reported by `licraft server add`"
        )
    return value


def _validate_path(value: object, info: ValidationInfo) -> Path:
    """Resolve a path relative to the configuration file's directory, expanding `~`.

    Paths with shell variables, or with Windows syntax on other systems, are rejected, because the
    server would otherwise start with an empty directory of that literal name. A path that already
    exists is always taken literally.
    """
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError("a path (relative to this file)")
    # On Windows, a server's absolute path must not get the drive of the pool directory.
    folder = Path((info.context or {}).get("folder", ""))
    path = Path(value) if value.startswith("/") else folder / value
    if is_valid_name(value) and os.path.exists(path):  # False if a directory is inaccessible.
        return path
    if value == "~" or value.startswith("~/"):
        return Path(value).expanduser()
    if re.search(r"\$[{(\w]|%\w+%", value):
        raise ValueError("a literal path, since environment variables are not expanded here")
    if folder.drive:  # Only Windows has drives, and not in the directory of a Linux server.
        if re.match("[a-z]{2,}://", value):
            raise ValueError(r"a path, such as C:\licraft\data")
    elif "\\" in value or re.match("[A-Za-z]:/|[a-z]+://", value):
        raise ValueError("a Unix path, such as /var/lib/licraft")
    if not value.isprintable():
        raise ValueError("a path without invisible characters: type it again")
    return path


def _validate_address(value: object) -> HostPort:
    return parse_address(value if isinstance(value, str) else "")


def _validate_peer_address(value: object) -> str:
    address = _validate_address(value)
    if is_wildcard(address.host):
        raise ValueError("a host:port that the other servers can reach, such as 10.0.0.5:7800")
    return str(address)


def _validate_api_url(value: object) -> str:
    try:
        found = parse_server_url(value)
    except ValueError as error:
        with suppress(ValueError):
            parse_pool_url(value)
            error = ValueError(f"{error}: a URL with a path belongs in `public_url`")
        raise error from None
    if is_wildcard(found.host):
        raise ValueError("a URL that clients can reach, such as http://10.0.0.5:7700")
    # Always include the port, so that duplicate addresses compare equal.
    return str(found._replace(port=found.port or (443 if found.scheme == "https" else 80)))


def validate_public_url(value: object) -> str:
    """Return a pool's public URL in normal form. Raise ValueError with what was expected."""
    found = parse_pool_url(value)
    if is_wildcard(found.host):
        raise ValueError("a URL that clients can reach, such as https://licenses.example.com")
    if found.path in _RESERVED_PATHS or found.path.startswith("/server-"):
        raise ValueError(f"a path other than {found.path}, which the server uses itself")
    return str(found)


def _validate_network(value: object) -> Network:
    try:
        return ipaddress.ip_network(value if isinstance(value, str) else "", strict=False)
    except ValueError:
        raise ValueError("an address or a network, such as 10.0.0.5 or 10.1.0.0/16") from None


def _validate_tokens_section(value: object) -> object:
    if value == "none":
        return None
    if not isinstance(value, dict):
        raise ValueError(EXPECTED_TOKENS)
    return value


def _make_duration_validator(low_s: float, high_s: float) -> BeforeValidator:
    return BeforeValidator(lambda value: parse_duration(value, low_s, high_s))


_RETENTION_S = 86_400, 100 * 365 * 86_400


def _validate_usage_names(value: object) -> bool | float:
    try:
        return value if isinstance(value, bool) else parse_duration(value, *_RETENTION_S)
    except ValueError:
        raise ValueError("true, false, or a duration of at least 1d, such as 90d") from None


def _validate_clock_drift(value: object) -> float:
    if not 0 <= (found := to_float_or_nan(value)) <= 0.2:
        raise ValueError("a number from 0 to 0.2")
    return found


def _validate_borrowing_threshold(value: object) -> float:
    if not 0 < (found := to_float_or_nan(value)) <= 1:
        raise ValueError("a number above 0, at most 1")
    return found


def _validate_email_address(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[!-?A-~]+@[!-?A-~]+", value):
        raise ValueError("an email address, such as admin@example.com")
    return value


def _validate_http_url(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"https?://[!-~]+", value):
        raise ValueError("a URL, such as https://chat.example.com/hooks/licraft")
    return value


def _validate_proxy_url(value: object) -> str:
    """Leave the port to `Route`: a wrong one must not keep a server from granting seats."""
    is_http = isinstance(value, str) and value.startswith("http://")
    if value != "" and (not is_http or ProxyUrl.parse(str(value)).has_path):
        raise ValueError("http://host:port or http://user:password@host:port")
    return str(value)


def _validate_no_proxy(value: object) -> str:
    entries = value if isinstance(value, list) else [value]
    if not all(isinstance(each, str) and re.fullmatch("[ -~]*", each) for each in entries):
        raise ValueError("hosts, domains and networks, such as [chat.example.com, 10.0.0.0/8]")
    return ",".join(map(str, entries))


def _validate_integration_key(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[!-~]{32}", value):
        raise ValueError("an integration key of 32 characters")
    return value


def _validate_ldap_url(value: object) -> str:
    pattern = r"ldaps?://([A-Za-z0-9][\w.-]*|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?/?"
    with suppress(ValueError):
        is_url = isinstance(value, str) and re.fullmatch(pattern, value, re.ASCII)
        if is_url and urlsplit(str(value)).port != 0:
            return str(value).rstrip("/")
    raise ValueError("a URL without a path, such as ldaps://dc1.example.com or ldap://10.0.0.5:389")


def _validate_base_dn(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[\w.-]+ *=.*[^,]", value):
        raise ValueError("a distinguished name, such as dc=example,dc=com")
    return value


def _validate_bind_dn(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r".+[=@\\].+", value):
        raise ValueError("a distinguished name, or an account such as licraft@example.com")
    return value


def _validate_ldap_attribute(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[A-Za-z][A-Za-z0-9-]*", value):
        raise ValueError("the name of an attribute, such as uid")
    return value


def _validate_issuer(value: object) -> str:
    if not isinstance(value, str) or not is_secure_url(value) or re.search(r"[?#]|/\.well-", value):
        raise ValueError("the provider's issuer URL, such as https://login.example.com/realms/acme")
    return value


def _validate_word(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[!-~]+", value):
        raise ValueError("text without spaces (in quotes if YAML takes it for a number)")
    return value


Word = Annotated[str, BeforeValidator(_validate_word)]
ClaimValues = list[Annotated[str, Field(min_length=1)]]
HttpUrl = Annotated[str, BeforeValidator(_validate_http_url)]
IntegrationKey = Annotated[str, BeforeValidator(_validate_integration_key)]
EmailAddress = Annotated[str, BeforeValidator(_validate_email_address)]
Name = Annotated[str, BeforeValidator(_validate_name)]
FilePath = Annotated[Path, BeforeValidator(_validate_path)]
PemFile = Annotated[FilePath, Field(description="a PEM file")]
HostPortSetting = Annotated[HostPort, BeforeValidator(_validate_address)]
TrustedNetwork = Annotated[Network, BeforeValidator(_validate_network)]


class ConfigSection(BaseModel):
    """Base class for the sections of a configuration file.

    Unknown keys are rejected, and values are not coerced to another type. A validator is built
    at its first use, which saves each command the time for those of the sections.
    """

    model_config = ConfigDict(
        extra="forbid", strict=True, frozen=True, hide_input_in_errors=True, defer_build=True
    )


class TlsSettings(ConfigSection):
    """The paths of a TLS certificate and its private key, both PEM files."""

    cert: PemFile
    """The certificate, in PEM format."""
    key: PemFile
    """The certificate's private key, in PEM format."""


class PeerTlsSettings(TlsSettings):
    """Mutual TLS between servers: this server's certificate and key, and the trusted CA."""

    ca: PemFile
    """The certificate of the pool's certificate authority (CA), in PEM format."""


class TokenFiles(ConfigSection):
    """The paths of the access token files.

    `admin` tokens can change the pool; `client` tokens can hold seats.
    """

    admin: Annotated[FilePath, Field(description="the file of the administrators' token")]
    """The file with the tokens that can change the pool."""
    client: Annotated[FilePath, Field(description="the file of the clients' token")]
    """The file with the tokens for applications."""


class ApiSettings(ConfigSection):
    """The `api` section: the HTTP listener for clients and administrators."""

    listen: HostPortSetting
    """The `HOST:PORT` to which clients and administrators connect. `0.0.0.0:7700` listens on all
    IPv4 addresses of the machine, and `"[::]:7700"` on all addresses, or on IPv4 if the machine has
    no IPv6. `licraft init` writes `[::]` for a server with a host name other than `localhost`.
    """
    tls: TlsSettings | None = None
    """The certificate with which the server offers HTTPS to clients."""
    proxies: Annotated[list[TrustedNetwork], Field(max_length=64)] = []
    """The addresses or networks of trusted reverse proxies, such as `[10.0.0.5, 10.1.0.0/16]`. For
    requests from these proxies, the audit log and the policy use the client address in the
    `X-Forwarded-For` header. The header is ignored in all other requests.
    """


class ServerEntry(ConfigSection):
    """An entry of the `servers` list: a name, the API URL, and the peer address as `host:port`."""

    name: Name
    """The server's name."""
    api: Annotated[str, BeforeValidator(_validate_api_url)]
    """The server's URL for clients, such as `http://10.0.0.11:7700`."""
    peer: Annotated[str, BeforeValidator(_validate_peer_address)]
    """The `HOST:PORT` at which the other servers reach it, such as `10.0.0.11:7800`."""


class BorrowingDefaults(ConfigSection):
    """The `borrowing` section: when a server borrows more seats from its peers.

    A server borrows when the fraction of its allocated seats that are in use exceeds `threshold`.
    """

    threshold: Annotated[float, BeforeValidator(_validate_borrowing_threshold)] = 0.8
    """A server borrows more seats of a feature when more than this fraction of its allocation is in
    use. It must be greater than 0 and at most 1. `licraft seats borrowing` overrides it for
    individual features.
    """


class MailSettings(ConfigSection):
    """Email notification settings: the recipients, the sender and the SMTP server."""

    to: Annotated[list[EmailAddress], Field(min_length=1, max_length=64)]
    """The list of recipients."""
    sender: Annotated[EmailAddress, Field(alias="from")]
    """The sender's address."""
    server: HostPortSetting = HostPort("localhost", 25)
    """The SMTP server."""
    security: Literal["none", "starttls", "tls"] | None = None
    """`none`, `starttls` or `tls`. The default is `tls` on port 465, `none` for `localhost`,
    `127.0.0.1` and `::1`, and otherwise `starttls`.
    """
    user: str = ""
    """The SMTP user name."""
    password_file: FilePath | None = None
    """The file with the SMTP password."""


class WebhookUrlSettings(ConfigSection):
    """The URL of an incoming webhook. The URL is a secret, so it can also be read from a file."""

    url: Annotated[HttpUrl | None, Field(repr=False)] = None
    """The URL."""
    url_file: FilePath | None = None
    """A file with the URL, instead of `url`."""

    @model_validator(mode="after")
    def _require_url_or_url_file(self) -> Self:
        if (self.url is None) == (self.url_file is None):
            raise ValueError("either `url` or `url_file`")
        return self


class WebhookSettings(WebhookUrlSettings):
    """A generic webhook: the URL that receives notifications, and the signing secret."""

    secret_file: FilePath | None = None
    """A file with the secret that signs the requests."""


class PagerDutySettings(ConfigSection):
    """The integration key of a PagerDuty service, and optionally a regional Events API URL."""

    key: Annotated[IntegrationKey | None, Field(repr=False)] = None
    """An Events API v2 integration key."""
    key_file: FilePath | None = None
    """A file with the key, instead of `key`."""
    url: Annotated[HttpUrl | None, Field(repr=False)] = None
    """The Events API of another region."""

    @model_validator(mode="after")
    def _require_key_or_key_file(self) -> Self:
        if (self.key is None) == (self.key_file is None):
            raise ValueError("either `key` or `key_file`")
        return self


class NotifySettings(ConfigSection):
    """The `notify` section: the channels through which a server sends alerts."""

    after_s: Annotated[float, _make_duration_validator(0, 86400), Field(alias="after")] = 120.0
    """How long an alert must be active before a notification is sent, up to `1d`."""
    advice: bool = True
    """Whether to also send advice on seat shortages, and a reminder after a restore."""
    mail: MailSettings | None = None
    """Email notifications."""
    slack: WebhookUrlSettings | None = None
    """A Slack incoming webhook."""
    teams: WebhookUrlSettings | None = None
    """A Microsoft Teams workflow."""
    mattermost: WebhookUrlSettings | None = None
    """A Mattermost incoming webhook."""
    pagerduty: PagerDutySettings | None = None
    """A PagerDuty service."""
    webhook: WebhookSettings | None = None
    """A URL that receives each notification as a POST request."""
    command: FilePath | None = None
    """A program that receives each notification on its standard input."""
    ca_file: FilePath | None = None
    """CA certificates (PEM) that the channels trust instead of `outbound.ca_file`."""

    def secret_files(self) -> dict[str, Path]:
        """Return the files that contain passwords, URLs and keys, by dotted configuration key."""
        return {
            f"notify.{name}.{key}": path
            for name, section in self
            if isinstance(section, ConfigSection)
            for key, path in section
            if isinstance(path, Path)
        }


class OutboundSettings(ConfigSection):
    """The `outbound` section: how the server reaches vendors, chat services and `oidc.issuer`."""

    proxy: Annotated[
        Annotated[str, BeforeValidator(_validate_proxy_url)] | None, Field(repr=False)
    ] = None
    """The HTTP proxy, as `http://[user:password@]host:port`, or `""` for none. The default is
    `https_proxy` or `http_proxy` in the server's environment. Email does not use it. In the
    login, write `%` as `%25`. The default port is 80.
    """
    proxy_password_file: FilePath | None = None
    """A file with the password for the user in `proxy`."""
    no_proxy: Annotated[str, BeforeValidator(_validate_no_proxy)] = ""
    """The hosts, domains and networks that are reached directly, as a list or separated by commas.
    `localhost`, `127.0.0.1` and `::1` never use `proxy`.
    """
    ca_file: PemFile | None = None
    """CA certificates (PEM, DER or PKCS #7) to trust in addition to the system's, such as that of a
    proxy that inspects TLS.
    """

    @model_validator(mode="after")
    def _require_user_for_password(self) -> Self:
        if self.proxy_password_file and self.proxy != "" and "@" not in (self.proxy or ""):
            raise ValueError("`proxy: http://user@host:port` with `proxy_password_file`")
        return self


class LdapSettings(ConfigSection):
    """The `ldap` section: the directory from which the policy's LDAP groups are read."""

    urls: Annotated[
        list[Annotated[str, BeforeValidator(_validate_ldap_url)]],
        Field(min_length=1, max_length=8, description="a list such as [ldaps://dc1.example.com]"),
    ]
    """Up to eight `ldaps://` or `ldap://` URLs, which are tried in order."""
    base: Annotated[str, BeforeValidator(_validate_base_dn)]
    """The DN below which groups and users are searched."""
    bind_dn: Annotated[str, BeforeValidator(_validate_bind_dn)] | None = None
    """The account to log in with: a DN, or `user@domain` for Active Directory. Without it, the bind
    is anonymous.
    """
    password_file: FilePath | None = None
    """The file that contains the account's password."""
    ca_file: PemFile | None = None
    """The CA certificates (PEM) to trust instead of the system's CAs."""
    starttls: bool = True
    """Whether `ldap://` URLs use StartTLS. `false` is allowed only for loopback."""
    user_attribute: Annotated[str, BeforeValidator(_validate_ldap_attribute)] | None = None
    """The attribute that has the login name. The default is `sAMAccountName`, or else `uid`."""
    interval_s: Annotated[float, _make_duration_validator(10, 86400), Field(alias="interval")] = (
        900.0
    )
    """The time between synchronizations, from `10s` to `1d`."""
    timeout_s: Annotated[float, _make_duration_validator(1, 60), Field(alias="timeout")] = 10.0
    """How long to wait for a connection or response, from `1s` to `60s`."""

    @model_validator(mode="after")
    def _require_password_and_tls(self) -> Self:
        if (self.bind_dn is None) != (self.password_file is None):
            raise ValueError("both `bind_dn` and `password_file`, or neither for an anonymous bind")
        for url in map(urlsplit, () if self.starttls else self.urls):
            if url.scheme == "ldap" and not is_loopback(url.hostname or ""):
                raise ValueError(
                    f"`starttls: true` or ldaps://, since {url.netloc} is not loopback"
                )
        return self


class OidcRoles(ConfigSection):
    """The values of the claim that give each role. The first role that matches applies."""

    administers: ClaimValues = []
    """The values that give full access, such as `[license-admins]`."""
    helpdesk: ClaimValues = []
    """The values that give the helpdesk role."""
    reads: ClaimValues = []
    """The values that give read-only access."""

    @model_validator(mode="after")
    def _require_value(self) -> Self:
        if not any(values for _, values in self):
            raise ValueError("a value for at least one role, such as administers: [license-admins]")
        return self


class OidcSettings(ConfigSection):
    """The `oidc` section: the OpenID Connect provider at which administrators sign in."""

    issuer: Annotated[str, BeforeValidator(_validate_issuer)]
    """The provider's issuer URL, exactly as in its ID tokens. It needs HTTPS, except on loopback.
    """
    client_id: Word
    """The ID of this pool's client at the provider. Give each pool a client of its own."""
    claim: Word = "groups"
    """The claim of the ID token that decides a person's role: a text, or a list of texts."""
    scopes: list[Word] = ["openid", "profile"]
    """The scopes that the web UI requests. It always includes `openid`."""
    roles: OidcRoles
    """The values of the claim that give each role. They must match exactly."""


class LogSettings(ConfigSection):
    """The `log` section: the format and level of a server's log output."""

    format: Literal["json", "text"] = "json"
    """`json` (one object per line) or `text`. If the key is not set and the output is a terminal,
    the server uses `text`.
    """
    level: Literal["debug", "info", "warning", "error"] = "info"
    """`debug`, `info`, `warning` or `error`."""


class Settings(ConfigSection):
    """A license server's complete configuration file.

    Durations are in seconds, and their YAML keys omit the `_s` suffix. `servers` is in order of
    leader priority. That list applies only until the pool is formed; after that, the pool's
    replicated membership and priority (`licraft server priority`) take precedence.
    """

    pool: Name
    """The name of the pool. License files and license codes can be bound to this name."""
    server: Annotated[Name, Field(description="this server's name, one of `servers`")]
    """The name of this server. It must appear in `servers`."""
    join: bool = False
    """Whether the server joins an existing pool and never creates a new one. `licraft server add`
    sets this key.
    """
    generation: Annotated[int, BeforeValidator(_validate_generation)] | None = None
    """For a server that reuses the name of a removed server: 2 for the first replacement, and so
    on. It is needed only while `data_dir` is empty, and implies `join`. `licraft server add` sets
    this key.
    """
    witness: bool = False
    """Whether the server only votes, and holds no seats."""
    data_dir: Annotated[FilePath, Field(description="a directory for this server alone")]
    """This server's data directory, on a local disk. It is created at the first start. Never
    share it between servers, copy it or restore it from a backup.
    """
    api: ApiSettings
    """The HTTP listener for clients and administrators."""
    public_url: Annotated[str, BeforeValidator(validate_public_url)] | None = None
    """The one URL at which clients and administrators reach the pool through a load balancer, such
    as `https://gateway.example.com/licenses`. Servers give it to clients instead of their own URLs,
    and accept requests with or without its path. If all `servers` have the same `api` URL, that URL
    is the default.
    """
    client_urls: Annotated[
        list[Annotated[str, BeforeValidator(_validate_api_url)]], Field(max_length=MAX_CLIENT_URLS)
    ] = []
    """The URLs that connection files list for this server instead of its `api` URL, such as one in
    the office and one behind NAT. `licraft setup --address` sets this key.
    """
    servers: Annotated[list[ServerEntry], Field(min_length=1, max_length=MAX_SERVERS)]
    """A list of all servers (1 to 9), in order of preference as leader."""
    peer_listen: HostPortSetting | None = None
    """The `HOST:PORT` to which the other servers connect. It must not overlap with
    `api.listen`. The default is this server's `peer` address in `servers`.
    """
    peer_tls: PeerTlsSettings | None = None
    """Mutual TLS between servers, which is required unless `peer_listen` is a loopback address.
    `cert` must contain this server's name, or its `peer` host if it is from your company's CA.
    """
    pool_secret: FilePath | None = None
    """A file with the secret from which a new pool generates the pool key, to which vendors bind
    licenses. `licraft pool restore` needs a copy to restore a lost pool with the same key. Without
    this setting or its file, the pool key is random. It has no effect on an existing pool.
    """
    license_file: FilePath | None = None
    """A license file that this server installs on the pool, at startup and when it changes. If the
    pool already has a file from the same vendor, the new one must have a higher sequence number.
    You do not need this key if you use `licraft license install`.
    """
    vendor_keys: Annotated[list[FilePath], Field(max_length=64)] = []
    """A list of up to 64 files with vendors' public keys. A license code is valid only if one of
    these vendors signed it. If a file is missing, the server reports that and starts anyway. A site
    also gets its parent's keys.
    """
    license_updates: bool = False
    """Whether this server fetches renewals and added seats every six hours, from each vendor whose
    public key file names an address. It sends nothing but the request for its pool's file.
    """
    tokens: Annotated[TokenFiles | None, BeforeValidator(_validate_tokens_section)]
    """The access token files, each with one token per line and nothing else. The server accepts
    every token in a file. The value `none` gives full access to all programs on this machine, and
    is allowed only if `api.listen` is a loopback address.
    """
    lease_s: Annotated[float, _make_duration_validator(0.05, 600), Field(alias="lease")] = 3.0
    """How long a server may grant seats without contact with a majority of the servers, from `50ms`
    to `600s`. An unresponsive server is marked as down after this time.
    """
    ttl_s: Annotated[float, _make_duration_validator(0.2, 7 * 86400), Field(alias="ttl")] = 60.0
    """How long a client keeps its seats without a response from any server, from 4 times `lease` to
    `7d`. A longer `ttl` lets clients survive longer outages. A shorter one frees the seats of a
    crashed application sooner. To change it in an existing pool, run `licraft pool set --ttl`. A
    license code's `max_ttl` can shorten it.
    """
    drift: Annotated[float, BeforeValidator(_validate_clock_drift)] = 0.01
    """How much faster one machine's clock may run than another's, as a fraction from 0 to 0.2."""
    borrowing: BorrowingDefaults = BorrowingDefaults()
    """When a server borrows unallocated seats, or seats from other servers."""
    leader_handback: bool = True
    """Whether leadership returns to the preferred leader once it has been healthy for 10 s. That is
    the first server in `servers`, unless an administrator has chosen another.
    """
    expiry_grace_s: Annotated[
        float, _make_duration_validator(0, 90 * 86400), Field(alias="expiry_grace")
    ] = 7 * 86400.0
    """How long clients keep their seats after a feature's last license code has expired, from `0s`
    to `90d`. New checkouts are denied as soon as the code expires. A site uses its parent's value.
    """
    notify: NotifySettings = NotifySettings()
    """The notification channels. Slack, Teams, Mattermost and PagerDuty require the package extra
    `licraft[notify]`.
    """
    outbound: OutboundSettings = OutboundSettings()
    """The proxy and the company's CA for license updates, notifications and `oidc`."""
    ldap: LdapSettings | None = None
    """The directory from which the policy's LDAP groups are read. It requires the package extra
    `licraft[ldap]`.
    """
    oidc: OidcSettings | None = None
    """The OpenID Connect provider at which administrators sign in to the web UI."""
    log: LogSettings = LogSettings()
    """The server's log, which is written to standard error."""
    usage_keep_s: Annotated[
        float | None, _make_duration_validator(*_RETENTION_S), Field(alias="usage_keep")
    ] = None
    """The retention period of the usage log, at least `1d`, such as `400d`. With or without it, the
    oldest events are deleted when the log reaches 1 GB.
    """
    usage_names: Annotated[bool | float, BeforeValidator(_validate_usage_names)] = True
    """Whether the usage log has user and host names, or for how long: `true`, `false`, or at least
    `1d`, such as `90d`. An age removes the names from older events for good, and keeps the figures.
    """
    audit_keep_s: Annotated[
        float | None, _make_duration_validator(*_RETENTION_S), Field(alias="audit_keep")
    ] = None
    """The retention period of the audit log and of replaced policies, at least `1d`, such as
    `400d`. Without it, only their sizes are limited.
    """

    @property
    def usage_names_s(self) -> float | None:
        """The age at which names are removed from the usage log, if there is one."""
        return None if isinstance(self.usage_names, bool) else self.usage_names

    @property
    def own_server_entry(self) -> ServerEntry:
        """This server's entry in `servers`."""
        return next(entry for entry in self.servers if entry.name == self.server)

    @property
    def notify_with_defaults(self) -> NotifySettings:
        """The `notify` section, with `outbound.ca_file` unless it has its own."""
        ca_file = self.notify.ca_file or self.outbound.ca_file
        return self.notify.model_copy(update={"ca_file": ca_file})

    @property
    def servers_share_api_url(self) -> bool:
        """Whether all of several `servers` have the same `api` URL, that of a load balancer."""
        return len(self.servers) > 1 and len({entry.api for entry in self.servers}) == 1

    @property
    def effective_public_url(self) -> str:
        """The one URL at which clients reach the pool, or "" if they use each server's own."""
        return self.public_url or (self.servers[0].api if self.servers_share_api_url else "")

    def list_urls_of(self, server: str, own_url: str) -> list[str]:
        """Return the URLs that may reach a server: its own, and one below the public URL."""
        public = [relay_url(url, server)] if (url := self.effective_public_url) else []
        is_shared = self.servers_share_api_url and own_url == self.servers[0].api
        return public if is_shared else [own_url, *public]

    @property
    def peer_address(self) -> HostPort:
        """The address on which this server accepts connections from other servers.

        This is `peer_listen` if set, or else the `peer` address of this server's entry in
        `servers`.
        """
        return self.peer_listen or parse_address(self.own_server_entry.peer)

    @property
    def listens_on_advertised_ports(self) -> bool:
        """Whether this server listens on the same ports that its entry in `servers` advertises."""
        own = self.own_server_entry
        return parse_address(own.peer).port == self.peer_address.port and (
            self.servers_share_api_url or parse_server_url(own.api).port == self.api.listen.port
        )
