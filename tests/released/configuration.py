"""Configuration keys and environment variables, and their effects.

Each is tried on a minimal configuration. Its effect is the change in the resulting settings,
regardless of their internal names. No change means that the value is the default.
"""

import contextlib
import io
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel

from licraft.cli.main import main
from licraft.config.loading import parse_settings
from licraft.errors import SettingsError

Manifest = dict[str, dict[str, dict[str, Any]]]

FOLDER = Path("/etc/licraft")
TLS = "{cert: a.crt, key: a.key}"
ALPHA, BETA = (
    f"{{name: {name}, api: 'http://127.0.0.1:{port}', peer: '127.0.0.1:{port + 100}'}}"
    for name, port in (("alpha", 7700), ("beta", 7701))
)
HTTPS = f"servers: [{ALPHA.replace('http', 'https')}]"
LEAST = f"""
pool: acme
server: alpha
data_dir: data
api: {{listen: '127.0.0.1:7700'}}
servers: [{ALPHA}, {BETA}]
tokens: none
expiry_grace: 0s
"""
"""The minimal configuration. Where a default has changed, it sets the released default."""

TRIED: dict[str, list[str]] = {
    "api.listen": [
        "api: {listen: 'localhost:1'}",
        "api: {listen: '[::1]:65535'}",
        "api: {listen: '127.0.0.1:0'}",
        "{api: {listen: '0.0.0.0:7700'}, tokens: {admin: a, client: b}}",
    ],
    "api.proxies": ["api: {listen: '127.0.0.1:7700', proxies: [10.0.0.5, 10.1.0.0/16]}"],
    "api.tls": [
        f"{{api: {{listen: '127.0.0.1:7700', tls: {TLS}}}, {HTTPS}}}",
    ],
    "borrowing.threshold": [
        f"borrowing: {{threshold: {value}}}" for value in ("0.8", "0.001", "0", "1", "1.001")
    ],
    "client_urls": ["client_urls: ['http://203.0.113.5:7700']"],
    "outbound.proxy": ["outbound: {proxy: 'http://proxy:3128'}", "outbound: {proxy: ''}"],
    "outbound.no_proxy": ["outbound: {no_proxy: 'a.example,b.example'}"],
    "outbound.ca_file": ["outbound: {ca_file: company-ca.crt}"],
    "data_dir": ["data_dir: /var/lib/licraft/alpha", "data_dir: ../alpha"],
    "drift": [f"drift: {value}" for value in ("0.01", "0", "0.2", "0.201", "-0.001")],
    "expiry_grace": [f"expiry_grace: {value}" for value in ("0s", "36h", "90d", "90.1d")],
    "generation": ["generation: 2", "generation: 0"],
    "join": ["join: false", "join: true"],
    **{
        f"ldap.{key}": [f"ldap: {{urls: ['ldaps://dc1.example.com'], base: dc=example, {more}}}"]
        for key, more in {
            "urls": "",
            "base": "",
            "bind_dn": "bind_dn: a@b.example, password_file: ldap.password",
            "password_file": "password_file: ldap.password",
            "ca_file": "ca_file: company-ca.crt",
            "starttls": "starttls: false",
            "user_attribute": "user_attribute: uid",
            "interval": "interval: 10s",
            "timeout": "timeout: 60s",
        }.items()
    },
    "witness": ["witness: false", "witness: true"],
    "leader_handback": ["leader_handback: true", "leader_handback: false"],
    "lease": [
        *(f"lease: {value}" for value in ("3s", "3", "50ms", "49ms", "0.25m", "15.1s")),
        "{lease: 600s, ttl: 2400s}",
        "{lease: 601s, ttl: 2404s}",
    ],
    "license_file": ["license_file: acme.lic", "license_file: /etc/acme.lic"],
    "log.format": [f"log: {{format: {value}}}" for value in ("json", "text", "xml")],
    "log.level": [
        f"log: {{level: {value}}}" for value in ("info", "debug", "warning", "error", "fatal")
    ],
    "notify.after": [f"notify: {{after: {value}}}" for value in ("2m", "0s", "1d", "25h")],
    "notify.advice": ["notify: {advice: true}", "notify: {advice: false}"],
    "notify.ca_file": ["notify: {ca_file: company-ca.crt}"],
    **{
        f"notify.{chat}": [f"notify: {{{chat}: {{url_file: chat.url}}}}"]
        for chat in ("mattermost", "slack", "teams")
    },
    "notify.pagerduty": ["notify: {pagerduty: {key_file: pagerduty.key}}"],
    "notify.command": ["notify: {command: /usr/local/bin/tell}"],
    "notify.mail": [
        "notify: {mail: {to: [a@b.example], from: c@d.example}}",
        "notify: {mail: {to: [a@b.example], from: c@d.example, server: 'mx:587', security: tls}}",
        "notify: {mail: {to: a, from: c@d.example}}",
    ],
    "notify.webhook": ["notify: {webhook: {url: 'https://a.example/x', secret_file: s}}"],
    "oidc": [
        "{tokens: {admin: a, client: b},"
        " oidc: {issuer: 'https://id.example.com', client_id: c, roles: {reads: [r]}}}"
    ],
    "peer_listen": ["peer_listen: '127.0.0.1:9000'"],
    "peer_tls": [
        "{peer_tls: {ca: ca.crt, cert: /a.crt, key: a.key}, peer_listen: '0.0.0.0:7800'}",
        "peer_listen: '0.0.0.0:7800'",
    ],
    "pool": [
        f"pool: {value}" for value in ("Acme.2_x-y", "7up", "_x", f"{'x' * 64}", f"{'x' * 65}")
    ],
    "pool_secret": ["pool_secret: pool.secret"],
    "public_url": ["public_url: https://licenses.example.com/licenses", "public_url: licenses"],
    "server": ["server: beta", "server: gamma"],
    "servers": [
        "servers: [{name: alpha, api: 'https://a.example.com', peer: 'localhost:1'}]",
        f"servers: [{BETA}, {ALPHA}]",
    ],
    "tokens": ["tokens: {admin: admin.token, client: /client.token}", "tokens: {admin: a}"],
    "ttl": [
        *(f"ttl: {value}" for value in ("60s", "1m", "12s", "11.9s", "7d", "7.1d")),
        "{ttl: 200ms, lease: 50ms}",
    ],
    "audit_keep": ["audit_keep: 400d"],
    "usage_keep": [f"usage_keep: {value}" for value in ("400d", "1d", "23h")],
    "usage_names": ["usage_names: true", "usage_names: false", "usage_names: 90d"],
    "license_updates": ["license_updates: true", "license_updates: false"],
    "vendor_keys": ["vendor_keys: [a.pub, /b.pub]", "vendor_keys: []"],
}
"""Key -> YAML snippets that set it, up to its bounds and beyond them."""

MOST = {"servers": 9, "vendor_keys": 64}
"""Key -> how many entries its list may have."""

VARIABLES: dict[str, list[str]] = {
    "LICRAFT_API_LISTEN": ["127.0.0.1:1"],
    "LICRAFT_BORROWING_THRESHOLD": ["0.5"],
    "LICRAFT_DATA_DIR": ["/data"],
    "LICRAFT_DRIFT": ["0.02"],
    "LICRAFT_EXPIRY_GRACE": ["2d"],
    "LICRAFT_LEADER_HANDBACK": ["false", "no"],
    "LICRAFT_LEASE": ["2s", "500ms"],
    "LICRAFT_LICENSE_FILE": ["x.lic"],
    "LICRAFT_LICENSE_UPDATES": ["true"],
    "LICRAFT_LOG_FORMAT": ["text"],
    "LICRAFT_LOG_LEVEL": ["debug"],
    "LICRAFT_PEER_LISTEN": ["127.0.0.1:2"],
    "LICRAFT_POOL": ["other", "123"],
    "LICRAFT_TTL": ["90s", ""],
    "LICRAFT_USAGE_KEEP": ["400d"],
    "LICRAFT_USAGE_NAMES": ["false"],
}
"""Variable -> values that it is given."""

TOGETHER: dict[str, dict[str, str]] = {
    "LICRAFT_API_TLS_CERT, _KEY": {
        "LICRAFT_API_TLS_CERT": "v.crt",
        "LICRAFT_API_TLS_KEY": "v.key",
    },
    "LICRAFT_PEER_TLS_CA, _CERT, _KEY": {
        "LICRAFT_PEER_TLS_CA": "v.ca",
        "LICRAFT_PEER_TLS_CERT": "v.crt",
        "LICRAFT_PEER_TLS_KEY": "v.key",
    },
    "LICRAFT_TOKENS_ADMIN, _CLIENT": {
        "LICRAFT_TOKENS_ADMIN": "v.admin",
        "LICRAFT_TOKENS_CLIENT": "v.client",
    },
    "LICRAFT_TOKENS": {"LICRAFT_TOKENS": "none"},
}
"""Variables that only work in combination. Token variables override the file."""


def describe() -> Manifest:
    """Describe the effect of every tried value, by key and by variable."""
    manifest: Manifest = {
        key: {text: _meaning(yaml.safe_load(text)) for text in texts}
        for key, texts in TRIED.items()
    }
    for key, most in MOST.items():
        for count in (most, most + 1):
            meaning = _meaning(_list(key, count))
            manifest[key][f"{count} entries"] = meaning if "refused" in meaning else {"gives": []}
    for variable, values in VARIABLES.items():
        manifest[variable] = {value: _meaning({}, {variable: value}) for value in values}
    for name, variables in TOGETHER.items():
        said: dict[str, Any] = yaml.safe_load(HTTPS) if "API_TLS" in name else {}
        if name == "LICRAFT_TOKENS":
            said = {"tokens": {"admin": "a", "client": "b"}}
        manifest[name] = {" ".join(variables.values()): _meaning(said, variables)}
    manifest["licraft init"] = _initial_files()
    return manifest


def _initial_files() -> dict[str, dict[str, Any]]:
    """The files of a new pool, with their modes."""
    with tempfile.TemporaryDirectory() as name, contextlib.redirect_stdout(io.StringIO()):
        folder = Path(name, "pool")
        with contextlib.suppress(SystemExit):
            main(["init", str(folder), "--servers", "2"])
        return {
            str(path.relative_to(folder)): {"gives": [f"{path.stat().st_mode & 0o777:o}"]}
            for path in folder.rglob("*")
        }


def _list(key: str, count: int) -> dict[str, Any]:
    if key == "vendor_keys":
        return {key: [f"{n}.pub" for n in range(count)]}
    entries = [
        {"name": f"s{n}", "api": f"http://127.0.0.1:{n + 1000}", "peer": f"127.0.0.1:{n + 2000}"}
        for n in range(count)
    ]
    return {"server": "s0", key: entries}


def _meaning(said: dict[str, Any], environ: Mapping[str, str] | None = None) -> dict[str, Any]:
    before = _values(yaml.safe_load(LEAST), {})
    try:
        now = _values(yaml.safe_load(LEAST) | said, environ or {})
    except SettingsError:
        return {"refused": True}
    return {"gives": sorted(value for key, value in now.items() if before.get(key) != value)}


def _values(document: dict[str, Any], environ: Mapping[str, str]) -> dict[str, str]:
    text = yaml.safe_dump(document)
    return dict(_leaves(parse_settings(text, source="file", directory=FOLDER, environ=environ)))


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, BaseModel):
        for name in (*type(value).model_fields, *_derived(value)):
            yield from _leaves(getattr(value, name), f"{path}.{name}")
    elif isinstance(value, list | tuple):
        for number, item in enumerate(value):
            yield from _leaves(item, f"{path}.{number}")
    else:
        yield path, str(value)


def _derived(value: BaseModel) -> list[str]:
    return [name for name, found in vars(type(value)).items() if isinstance(found, property)]


# --- Breaking changes ---


def broken(released: Manifest, today: Manifest) -> list[str]:
    """Return the changes that would break existing configurations, one per line."""
    found = []
    for key, texts in released.items():
        for text, entry in texts.items():
            now = today.get(key, {}).get(text, {"refused": True})
            if "refused" in entry:
                continue
            if "refused" in now:
                found.append(f"{key}: {text} is refused")
            elif not {*entry["gives"]} <= {*now["gives"]} or bool(entry["gives"]) != bool(
                now["gives"]
            ):
                found.append(f"{key}: {text} gave {entry['gives']} and gives {now['gives']}")
    return found
