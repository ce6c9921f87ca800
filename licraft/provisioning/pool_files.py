"""Generation of a pool's configuration files, certificates and tokens.

`licraft init`, `licraft demo` and `licraft server add` use this module. Existing files are never
overwritten, with two exceptions: a new HTTPS certificate replaces the old one, and a joining server
is added to the existing configuration files. Private keys and tokens are created with mode 0600.
"""

import json
import os
import re
import secrets
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import cast

import yaml

from licraft.config.addresses import HostPort, is_loopback, parse_address
from licraft.config.loading import load_settings, parse_settings
from licraft.errors import SettingsError, TextError
from licraft.provisioning.certificate_authority import (
    CertificateWithKey,
    create_ca,
    find_signing_ca,
    issue_certificate,
)
from licraft.provisioning.systemd_unit import render_unit
from licraft.util.atomic_files import atomic_write, write_atomically
from licraft.util.conventions import DEFAULT_API_PORT as DEFAULT_API_PORT
from licraft.util.portable.files import copy_permissions, create_descriptor
from licraft.util.strict_yaml import read_yaml
from licraft.util.text_input import read_pem, read_text
from licraft.util.value_parsing import NAME_PATTERN, parse_server_url

DEFAULT_SERVER_NAMES = (
    "alpha",
    "beta",
    "gamma",
    "delta",
    "epsilon",
    "zeta",
    "eta",
    "theta",
    "iota",
)
PEER_PORT_OFFSET = 100
TOKEN_BYTES = 32
SECRET_BYTES = 32
PRIVATE_MODE = 0o600
RESERVED_SERVER_NAMES = ("ca", "vendor")
"""Names that a server cannot have.

The certificate or key of such a server would overwrite another file in the pool directory.
"""
INHERITED_KEYS = (
    *("vendor_keys", "expiry_grace", "lease", "ttl", "drift", "borrowing", "leader_handback"),
    *("notify", "ldap", "log", "usage_keep", "usage_names", "public_url", "license_updates"),
    "audit_keep",
    *("outbound", "oidc"),
)
"""The configuration keys that a joining server copies from an existing server."""


@dataclass(frozen=True, slots=True)
class ListedServer:
    """An entry of the `servers` list: a name, the API URL, and the peer address as `host:port`."""

    name: str
    api: str
    peer: str


@dataclass(frozen=True, slots=True)
class PlannedServer:
    """A server whose files are to be generated. Clients and peers connect to it at `host`."""

    name: str
    host: str
    api_port: int
    peer_port: int
    https: bool = False
    generation: int = 1
    witness: bool = False
    shared_api_url: str = ""
    """The `api` URL that all other servers of the pool have, if they all have the same."""

    @property
    def api_url(self) -> str:
        """The URL that clients connect to."""
        own = f"http{'s' * self.https}://{HostPort(self.host, self.api_port)}"
        return self.shared_api_url or own

    @property
    def peer_address(self) -> str:
        """The address that other servers connect to, as `host:port`."""
        return str(HostPort(self.host, self.peer_port))

    @property
    def server_list_entry(self) -> ListedServer:
        """This server's entry in the `servers` list of a configuration file."""
        return ListedServer(self.name, self.api_url, self.peer_address)

    def listen_address(self, port: int) -> str:
        """Return the address to bind for `port`: `host` if that is loopback, else all interfaces.

        Binding the host name would be wrong, because many systems resolve their own name to
        127.0.1.1 in /etc/hosts. A name may have addresses of either family, so it gets `::`.
        """
        if is_loopback(self.host):
            return str(HostPort(self.host, port))
        is_ipv4 = self.host.replace(".", "").isdigit()
        return str(HostPort("0.0.0.0" if is_ipv4 else "::", port))


@dataclass(frozen=True, slots=True)
class PlannedPool:
    """A pool whose files are to be generated. `servers` is in order of leader priority."""

    pool: str
    servers: tuple[PlannedServer, ...]
    tokens: bool = True
    units: bool = False
    """Whether each server gets a systemd unit."""
    public_url: str = ""
    is_site: bool = False
    """Whether the pool will lease its seats, and so needs no license file and no vendor keys."""
    vendor_keys: tuple[Path, ...] = ()
    """Files with vendors' public keys, which are combined into the pool's vendor.pub."""


@dataclass(frozen=True, slots=True)
class PoolFile:
    """The name, content and mode of a file to write into the pool directory."""

    name: str
    text: str
    mode: int = 0o644


def plan_local_servers(count: int, port: int) -> tuple[PlannedServer, ...]:
    """Choose names and ports for `count` servers that all run on this machine's loopback.

    API ports start at `port`, and peer ports start 100 higher.
    """
    return tuple(
        PlannedServer(name, "127.0.0.1", port + number, port + PEER_PORT_OFFSET + number)
        for number, name in enumerate(DEFAULT_SERVER_NAMES[:count])
    )


def parse_server(text: str) -> PlannedServer:
    """Parse `NAME=HOST[:APIPORT:PEERPORT]`. Raise ValueError with the reason if it is invalid."""
    name, equals, address = text.partition("=")
    if not equals:
        raise ValueError(f"{text!r} is not NAME=HOST or NAME=HOST:APIPORT:PEERPORT")
    if not NAME_PATTERN.fullmatch(name):
        raise ValueError(f"{name!r} is not a name: letters, digits and . _ -, at most 64")
    if name in RESERVED_SERVER_NAMES:
        raise ValueError(f"{name!r} cannot be a server's name: another file is called {name}.crt")
    has_ports = ":" in address.rpartition("]")[2]
    ports = "" if has_ports else f":{DEFAULT_API_PORT}:{DEFAULT_API_PORT + PEER_PORT_OFFSET}"
    api, _, peer_port = (address + ports).rpartition(":")
    try:
        host, api_number = parse_address(api)
        peer_number = parse_address(f"x:{peer_port}").port
    except ValueError:
        raise ValueError(f"{address!r} is not HOST or HOST:APIPORT:PEERPORT") from None
    if api_number == peer_number:
        raise ValueError(
            f"{name} uses port {api_number} twice; the API port and the peer port must differ"
        )
    return PlannedServer(name, host, api_number, peer_number)


def write_new_pool_files(directory: Path, plan: PlannedPool, now: datetime) -> list[PoolFile]:
    """Write the files of a new pool into `directory`, which must be empty or not exist.

    Raises SettingsError, with nothing written, if the directory is not empty or if two of the
    planned servers have the same name or address. Configuration files are written last, so that the
    files they refer to already exist.
    """
    files = list(_generate_pool_files(plan, now))
    for file in files:
        if file.name.endswith(".yaml"):
            parse_settings(file.text, source=file.name, directory=directory, environ={})
    with require_empty_directory(directory):
        for server in plan.servers:
            (directory / _default_data_dir(server)).mkdir(parents=True, mode=0o700)
        for file in files:
            create_file(directory / file.name, file.text, file.mode)
    return files


@contextmanager
def require_empty_directory(directory: Path) -> Iterator[None]:
    """Create `directory` if needed, and verify that it is empty and writable.

    Raises SettingsError otherwise.
    """
    try:
        directory.mkdir(parents=True, exist_ok=True)
        present = sorted(entry.name for entry in directory.iterdir())
        if present:
            more = " and more" if present[1:] else ""
            raise SettingsError(
                str(directory),
                [
                    f"found {present[0]}{more}; expected an empty directory, since nothing is"
                    " overwritten"
                ],
            )
        yield
    except OSError as error:
        raise SettingsError(str(directory), [f"cannot be written: {error.strerror}"]) from error


def needs_https(directory: Path, new: PlannedServer, others: Sequence[ListedServer]) -> bool:
    """Return whether a joining server gets an HTTPS certificate from the pool's CA.

    It does if the others have one, or if it is the first that clients reach over a network.
    """
    urls = {other.name: parse_server_url(other.api) for other in others}
    if not is_loopback(new.host) and all(is_loopback(url.host) for url in urls.values()):
        return True
    secure = (name for name, url in urls.items() if url.scheme == "https")
    return any((directory / f"{name}-https.crt").exists() for name in secure)


def write_joining_server(
    directory: Path,
    pool: str,
    other_servers: Sequence[ListedServer],
    new: PlannedServer,
    now: datetime,
    external: Collection[str] = (),
) -> list[PoolFile]:
    """Write the files of a server that will join `pool`, and return the files that were written.

    `directory` must be the pool directory that `licraft init` created, because the pool's CA signs
    the new certificate. The new server is also added to the configuration files of the existing
    servers, `other_servers`, and those files are part of the result. The result is empty if the new
    server's files already exist. No certificates are issued for the settings in `external`
    (`peer_tls`, `api.tls`): the administrator supplies those.

    Raises SettingsError if the CA is missing, or if another server has the same name or address.
    """
    tokens = (directory / "admin.token").exists()
    config = _render_config(
        pool, new, [*other_servers, new.server_list_entry], tokens=tokens, join=True
    )
    kept = [other for other in other_servers if (directory / f"{other.name}.yaml").exists()]
    if kept:
        config = _copy_inherited_keys(directory / f"{kept[0].name}.yaml", config)
    if kept and "peer_tls" in external:
        config = _copy_trusted_ca(directory / f"{kept[0].name}.yaml", config)
    settings = parse_settings(config, source=f"{new.name}.yaml", directory=directory, environ={})
    is_private = "@" in (settings.outbound.proxy or "") or any(
        not (directory / f"{other.name}.yaml").stat().st_mode & stat.S_IROTH for other in kept[:1]
    )
    units = [_generate_unit_file(new)] if any(directory.glob("*.service")) else []
    kinds = ("yaml",) if "peer_tls" in external else ("crt", "key", "yaml")
    names = [f"{new.name}.{kind}" for kind in kinds]
    written = [name for name in names if (directory / name).exists()]
    if written == names and _strip_config_comments(
        read_text(directory / names[-1])
    ) == _strip_config_comments(config):
        return []
    if written:
        raise SettingsError(
            str(directory),
            [
                f"{written[0]} already exists and will not be overwritten: move {new.name}'s "
                "files away"
            ],
        )
    files: list[PoolFile] = []
    if "peer_tls" not in external:
        with load_pool_ca(directory) as authority:
            files += _generate_peer_certificate(authority, new, now)
    if new.https and "api.tls" not in external:
        with load_pool_ca(directory) as authority:
            files += _generate_https_certificate(authority, new.name, new.host, now)
    files += [*units, PoolFile(names[-1], config, PRIVATE_MODE if is_private else 0o644)]
    try:
        (directory / _default_data_dir(new)).mkdir(parents=True, mode=0o700, exist_ok=True)
        for file in files:
            create_file(directory / file.name, file.text, file.mode)
    except OSError as error:
        raise SettingsError(
            str(error.filename), [f"cannot be written: {error.strerror}"]
        ) from error
    names = [other.name for other in other_servers]
    for other in kept:
        path = directory / f"{other.name}.yaml"
        if text := _update_server_list(path, names, [*kept, new.server_list_entry]):
            replace_file(path, text)
            files.append(PoolFile(path.name, text))
    return files


def _strip_config_comments(config: str) -> list[str]:
    """Return the lines of a configuration without the parts that differ between releases."""
    config = re.sub(r'"\[::\]:(\d+)"', r"0.0.0.0:\1", config)
    return [line for raw in config.splitlines() if (line := re.sub(r"(^|\s+)#.*", "", raw))]


def _update_server_list(path: Path, names: Sequence[str], needed: Sequence[ListedServer]) -> str:
    """Return the text of a configuration file with an updated `servers` list.

    Servers that are not in `names` are removed from the list, and the `needed` servers are added.
    Return "" if the file is invalid, or if the list's formatting prevents replacing it.

    The list must stay current because a server that has lost its data accepts connections only from
    the servers listed in its configuration.
    """
    with suppress(SettingsError, TextError):
        before = load_settings(path, {}).servers
        listed = {s.name: ListedServer(s.name, s.api, s.peer) for s in before if s.name in names}
        listed |= {server.name: server for server in needed if server.name not in listed}
        text = _replace_server_list(read_text(path), [*listed.values()])
        after = parse_settings(text, source=path.name, directory=path.parent, environ={}).servers
        if [server.name for server in after] == [*listed]:
            return text
    return ""


def _copy_inherited_keys(model: Path, config: str) -> str:
    """Return `config` with the `INHERITED_KEYS` copied from another server's file, `model`.

    Raises SettingsError.
    """
    load_settings(model, {})
    theirs, own = (cast("dict[str, object]", read_yaml(t)) for t in (read_text(model), config))
    for key in INHERITED_KEYS:
        if key in theirs and theirs[key] != own.get(key):
            flow = yaml.safe_dump([theirs[key]], default_flow_style=True, sort_keys=False)
            line = f"{key}: {flow.strip()[1:-1]}\n"
            found = re.search(rf"^{key}:.*\n", config, re.MULTILINE)
            config = config.replace(found[0], line) if found else config + line
    return config


def _copy_trusted_ca(model: Path, config: str) -> str:
    """Return `config` with `peer_tls.ca` copied from another server's valid file, `model`."""
    theirs = cast("dict[str, dict[str, str] | None]", read_yaml(read_text(model))).get("peer_tls")
    return (
        config.replace("{ca: ca.crt,", f"{{ca: {json.dumps(theirs['ca'])},") if theirs else config
    )


@contextmanager
def load_pool_ca(directory: Path) -> Iterator[CertificateWithKey]:
    """Load the CA of a pool directory, for use in a `with` block.

    File and parsing errors, whether from loading or from the block, are re-raised as SettingsError.
    """
    try:
        yield find_signing_ca(read_pem(directory / "ca.crt"), read_pem(directory / "ca.key"))
    except (OSError, TextError, ValueError) as error:
        reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else str(error)
        raise SettingsError(
            str(directory),
            [f"{reason}; expected what `licraft init` wrote, with ca.crt and ca.key"],
        ) from error


def write_https_certificate(directory: Path, server: str, now: datetime) -> list[Path]:
    """Issue an HTTPS certificate and key for `server`, replacing any existing ones.

    `directory` must contain the server's configuration file and the pool's CA. Raises
    SettingsError.
    """
    host = parse_server_url(
        load_settings(directory / f"{server}.yaml", {}).own_server_entry.api
    ).host
    with load_pool_ca(directory) as authority:
        files = _generate_https_certificate(authority, server, host, now)
        for file in files:
            write_atomically(directory / file.name, file.text.encode(), file.mode)
    return [directory / file.name for file in files]


def create_file(path: Path, text: str, mode: int = 0o644) -> None:
    """Create a file that has `mode` from the start. Raise OSError if the file already exists."""
    with os.fdopen(create_descriptor(path, mode), "wb") as file:
        file.write(text.encode())


def replace_file(path: Path, text: str, mode: int = 0o644) -> None:
    """Replace a file atomically, preserving its owner and mode. Raises SettingsError."""
    path = path.resolve()
    try:
        with atomic_write(path, mode) as file:
            file.write(text.encode())
            with suppress(FileNotFoundError, PermissionError):
                allowed = 0o770 if mode == PRIVATE_MODE else 0o777
                copy_permissions(path.stat(), file.fileno(), allowed)
    except OSError as error:
        raise SettingsError(str(path), [f"cannot be written: {error.strerror}"]) from error


def _generate_pool_files(plan: PlannedPool, now: datetime) -> Iterator[PoolFile]:
    """Yield the files of a new pool, with freshly generated keys and tokens."""
    ca = create_ca(plan.pool, now)
    yield PoolFile("ca.crt", ca.cert)
    yield PoolFile("ca.key", ca.key, 0o600)
    for server in plan.servers:
        yield from _generate_peer_certificate(ca, server, now)
        if server.https:
            yield from _generate_https_certificate(ca, server.name, server.host, now)
    if plan.tokens:
        for role in ("admin", "client"):
            yield PoolFile(f"{role}.token", secrets.token_urlsafe(TOKEN_BYTES) + "\n", 0o600)
    yield PoolFile("pool.secret", secrets.token_hex(SECRET_BYTES) + "\n", 0o600)
    if plan.vendor_keys:
        yield PoolFile("vendor.pub", "\n".join(map(read_text, plan.vendor_keys)))
    if plan.units:
        yield from map(_generate_unit_file, plan.servers)
    listed = [server.server_list_entry for server in plan.servers]
    for server in plan.servers:
        text = _render_config(
            plan.pool, server, listed, tokens=plan.tokens, public_url=plan.public_url
        )
        if plan.is_site:
            text = text.replace(_LICENSES.format(name=server.name), _NO_LICENSES)
        yield PoolFile(f"{server.name}.yaml", text)


def _generate_peer_certificate(
    ca: CertificateWithKey, server: PlannedServer, now: datetime
) -> Iterator[PoolFile]:
    """Yield the certificate and key with which a server authenticates to its peers."""
    certificate = issue_certificate(ca, server.name, server.host, now)
    yield PoolFile(f"{server.name}.crt", certificate.cert)
    yield PoolFile(f"{server.name}.key", certificate.key, 0o600)


def _generate_https_certificate(
    ca: CertificateWithKey, server: str, host: str, now: datetime
) -> list[PoolFile]:
    """Return the certificate and key that a server uses for HTTPS connections from clients."""
    certificate = issue_certificate(ca, server, host, now, https=True)
    return [
        PoolFile(f"{server}-https.crt", certificate.cert),
        PoolFile(f"{server}-https.key", certificate.key, 0o600),
    ]


def _generate_unit_file(server: PlannedServer) -> PoolFile:
    return PoolFile(f"{server.name}.service", render_unit(server.name))


def _render_config(
    pool: str,
    server: PlannedServer,
    servers: Sequence[ListedServer],
    *,
    tokens: bool,
    join: bool = False,
    public_url: str = "",
) -> str:
    """Return the text of a server's configuration file, including explanatory comments."""
    return _CONFIGURATION.format(
        pool=_quote_yaml(pool),
        server=_quote_yaml(server.name),
        join=_JOIN if join else _SECRET,
        generation=_GENERATION.format(server.generation) if server.generation > 1 else "",
        witness=_WITNESS if server.witness else "",
        name=server.name,
        data_dir=_default_data_dir(server),
        api_listen=_quote_yaml(server.listen_address(server.api_port)),
        tls=_TLS.format(name=server.name) if server.https else "",
        public_url=_PUBLIC_URL.format(url=_quote_yaml(public_url)) if public_url else "",
        servers=_render_server_list(servers),
        peer_listen=_quote_yaml(server.listen_address(server.peer_port)),
        licenses=_LICENSES.format(name=server.name),
        tokens=_TOKENS if tokens else _NO_TOKENS,
    )


def _render_server_list(servers: Sequence[ListedServer]) -> str:
    """Format servers as the YAML entries of the `servers` list."""
    width = max(len(_quote_yaml(entry.name)) for entry in servers) + 1
    return "\n".join(
        f"  - {{name: {_quote_yaml(entry.name) + ',':<{width}} api: {_quote_yaml(entry.api)},"
        f" peer: {_quote_yaml(entry.peer)}}}"
        for entry in servers
    )


def rewrite_config_for_new_pool(text: str, servers: Sequence[ListedServer]) -> str:
    """Return configuration text for forming a new pool, without `join` and `generation`."""
    for template in (_JOIN, _GENERATION):
        text = text.replace(template.rsplit("\n", 2)[0] + "\n", "")  # The setting's comment.
    text = re.sub(r"^(join|generation):.*\n", "", text, flags=re.MULTILINE)
    return _replace_server_list(text, servers)


def _replace_server_list(text: str, listed_servers: Sequence[ListedServer]) -> str:
    servers = f"servers:\n{_render_server_list(listed_servers)}\n"
    return re.sub(r"^servers:.*\n(?:[ \t-].*\n)*", lambda _: servers, text, flags=re.MULTILINE)


def _default_data_dir(server: PlannedServer) -> str:
    return f"data/{server.name}"


def _quote_yaml(text: str) -> str:
    """Quote `text` if YAML would otherwise parse it as a number, a boolean or a list."""
    plain = "[" not in text and read_yaml(text) == text
    return text if plain else f'"{text}"'


_JOIN = """\

# This server joins an existing pool. With `false` it would take part in forming a new pool.
join: true
"""

_GENERATION = """\

# An earlier server had this name. If this one loses its data too, remove it and add it again.
generation: {}
"""

_WITNESS = """\

# This server only votes. It holds no seats, and clients do not use it.
witness: true
"""

_SECRET = """\

# The pool key, to which vendors bind licenses, is derived from this secret when the pool is
# first formed; after that the file has no effect. Back it up: you need it to restore a lost
# pool with the same licenses.
pool_secret: pool.secret
"""

_PUBLIC_URL = """\

# The one URL at which clients and administrators reach the pool, through a load balancer. Add
# `proxies: [ADDRESS]` to `api` above, so that the audit log and the policy see their addresses.
public_url: {url}
"""

_TLS = ", tls: {{cert: {name}-https.crt, key: {name}-https.key}}"

_LICENSES = """\
# A license file that this server offers to the pool when it starts. It need not exist:
# `licraft license install FILE` installs one on the whole pool.
license_file: {name}.lic

# The public keys of the vendors whose license codes are trusted.
vendor_keys: [vendor.pub]
"""

_NO_LICENSES = """\
# This pool is a site: it gets its seats and the vendors' public keys from its parent pool.
vendor_keys: []
"""

_TOKENS = """\
# Access tokens. The `admin` token can change the pool; the `client` token can check out seats.
tokens: {admin: admin.token, client: client.token}
"""

_NO_TOKENS = """\
# No access tokens: allowed only because the API listens on loopback.
tokens: none
"""

_CONFIGURATION = """\
# Configuration of the license server {server} in the pool {pool}.
# Paths are relative to this file. Durations: 500ms, 3s, 2m.

pool: {pool}
server: {server}
{join}{generation}{witness}
# This server's persistent state: the replicated log and the ledger of the seats that it has
# granted. Never share this directory between servers, and never restore it from a backup.
data_dir: {data_dir}

# Where clients and administrators connect. `tls` goes with https:// in `servers` below. Without
# it, access tokens are sent unencrypted.
api: {{listen: {api_listen}{tls}}}
{public_url}
# All servers of the pool; use the same list in every configuration file. The first server
# that is running and caught up becomes the leader. Once the pool is formed, its replicated
# membership takes precedence: change that with `licraft server add` and `remove`.
servers:
{servers}

# Where the other servers connect, and the certificates that authenticate them (mutual TLS).
peer_listen: {peer_listen}
peer_tls: {{ca: ca.crt, cert: {name}.crt, key: {name}.key}}

{licenses}
{tokens}
# An unresponsive server is marked down after `lease`. A client that cannot reach any server
# keeps its seats for `ttl`, which must be at least 4 * lease. A longer `ttl` lets clients
# survive longer outages; a shorter one frees the seats of a crashed client sooner. `drift` is
# the largest fraction by which the clock rates of two machines may differ.
lease: 3s
ttl: 60s
drift: 0.01

# A server borrows seats from the pool when more than this fraction of its allocation is in use.
borrowing: {{threshold: 0.8}}

# Hand leadership back to a server of higher priority once it is up again.
leader_handback: true

log: {{level: info}}
"""
