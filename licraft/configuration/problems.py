"""The faults of a configuration, in words: `key.path: found X; expected Y`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from licraft.configuration.addresses import is_loopback, is_wildcard
from licraft.configuration.settings import (
    MAX_SERVERS,
    TOKENS,
    Api,
    Borrowing,
    Log,
    PeerTls,
    Section,
    ServerEntry,
    Settings,
    Tls,
    TokenFiles,
)
from licraft.values import shown_duration, url

LEASES_PER_TTL = 4
"""A holder must outlive the time until its silent server is called down."""

_DECIMAL_COMMA = re.compile(r"\d+,\d+")
_LEAST_GRACE_S = 600.0
"""A shorter time is probably a number of days without its unit."""

_SECTIONS: dict[str, type[Section]] = {
    "api": Api,
    "tls": Tls,
    "peer_tls": PeerTls,
    "servers": ServerEntry,
    "tokens": TokenFiles,
    "borrowing": Borrowing,
    "log": Log,
}
_MISSING = {
    "pool": "the pool's name",
    "server": "this server's name, one of `servers`",
    "data_dir": "a directory for this server alone",
    "api": "{listen: HOST:PORT} (in `servers`: a URL)",
    "listen": "HOST:PORT",
    "servers": "the list of the pool's servers, in leader priority order",
    "tokens": TOKENS,
    "admin": "the file of the administrators' token",
    "client": "the file of the clients' token",
    "name": "the server's name",
    "peer": "HOST:PORT that the other servers can reach",
    "ca": "a PEM file",
    "cert": "a PEM file",
    "key": "a PEM file",
}
"""The expected value of each required key, for the message that it is missing."""

_STAND_IN: dict[str, Any] = {
    "pool": "x",
    "server": "x",
    "data_dir": "x",
    "api": {"listen": "127.0.0.1:1"},
    "servers": [{"name": "x", "api": "http://127.0.0.1:1", "peer": "127.0.0.1:2"}],
    "tokens": "none",
}
"""Values for required keys that are missing or faulty, so that the other keys can be compared."""


def examine(
    document: dict[Any, Any], folder: Path, origin: Mapping[tuple[str, ...], str]
) -> tuple[Settings, list[str]]:
    """The settings in `document` and all its problems; use the settings only if there are none.

    `origin` has the environment variable that set a key, for the messages.
    """
    context = {"folder": folder}
    faults: list[ErrorDetails] = []
    try:
        settings = Settings.model_validate(document, context=context)
    except ValidationError as fault:
        faults = fault.errors(include_url=False)
        faulty = {details["loc"][0] for details in faults}
        sound = {key: value for key, value in document.items() if key not in faulty}
        settings = Settings.model_validate(_STAND_IN | sound, context=context)
    problems = [_problem(fault, origin) for fault in faults]
    # Keys contradict each other only if all of them are as the user wrote them.
    wrong = {str(fault["loc"][0]) for fault in faults}
    problems += [text for keys, text in _contradictions(settings) if not keys & wrong]
    return settings, problems


def warnings(settings: Settings) -> Iterator[str]:
    """Warnings about settings that are likely mistakes, though a server can run with them."""
    told, listen = url(settings.own.api), settings.api.listen
    if told.scheme == "http" and told.port == 80 != listen.port:
        yield (
            f"clients are told to use port 80, and {settings.server} listens on port {listen.port}:"
            f" unless a proxy leads there, write `api: {told._replace(port=listen.port)}`"
            " in `servers`"
        )
    if 0 < settings.expiry_grace_s < _LEAST_GRACE_S:
        grace = shown_duration(settings.expiry_grace_s)
        yield (
            f"`expiry_grace` is {grace}, after which holders lose the seats of an expired license:"
            " write `14d` for days"
        )


def _problem(fault: ErrorDetails, origin: Mapping[tuple[str, ...], str]) -> str:
    path = tuple(str(part) for part in fault["loc"])
    where = ".".join(path) + (f" ({origin[path]})" if path in origin else "")
    return f"{where}: found {_found(fault)}; expected {_expected(fault)}"


def _found(fault: ErrorDetails) -> str:
    if fault["type"] == "missing" or fault["input"] is None:
        return "nothing"
    if fault["type"] == "extra_forbidden":
        return "an unknown key"
    if fault["type"] in ("too_short", "too_long"):
        return f"{len(fault['input'])} entries"
    if fault["loc"][0] == "tokens" and isinstance(fault["input"], str):
        return "text"  # It may be the token itself, which must not get into a log.
    text = repr(fault["input"])
    return text if len(text) <= 60 else f"{text[:60]}..."


def _expected(fault: ErrorDetails) -> str:
    context, path, given = fault.get("ctx", {}), fault["loc"], fault["input"]
    if isinstance(given, str) and _DECIMAL_COMMA.fullmatch(given.strip()):
        return f"a point in the number: {given.strip().replace(',', '.')}"
    match fault["type"]:
        case "missing":
            return _MISSING[str(path[-1])]
        case "extra_forbidden":
            known = _keys_of(path[:-1])
            near = difflib.get_close_matches(str(path[-1]), known, n=1)
            return f"`{near[0]}`?" if near else f"only {', '.join(known)}"
        case "value_error":
            return str(context["error"])
        case "literal_error":
            return f"one of {context['expected']}".replace(" or ", ", ")
        case "invalid_key":
            return "keys of text (a number has a point, as in 0.8)"
        case "model_type":
            return f"keys below it: {', '.join(_keys_of(path))}"
        case "too_short" | "too_long":
            return f"1 to {context.get('max_length', MAX_SERVERS)}"
        case "bool_type":
            return "true or false"
        case "list_type":
            return "a list"
        case _:
            return fault["msg"].removeprefix("Input should be ")


def _keys_of(path: tuple[int | str, ...]) -> list[str]:
    """The keys of the section at `path`, as the file has them."""
    names = [part for part in path if isinstance(part, str)]
    section = _SECTIONS[names[-1]] if names else Settings
    return [field.alias or name for name, field in section.model_fields.items()]


def _contradictions(settings: Settings) -> Iterator[tuple[set[str], str]]:
    """Keys that are right by themselves and wrong together, with the problem."""
    listen, tokens = settings.api.listen, settings.tokens
    if settings.ttl_s < LEASES_PER_TTL * settings.lease_s:
        yield (
            {"ttl", "lease"},
            f"ttl: found {settings.ttl_s:g} seconds; expected at least {LEASES_PER_TTL} * lease ="
            f" {LEASES_PER_TTL * settings.lease_s:g} seconds",
        )
    if tokens is None and not is_loopback(listen.host):
        yield (
            {"tokens", "api"},
            "tokens: found none; expected {admin: FILE, client: FILE}, since api.listen is"
            f" {listen}, which is not loopback",
        )
    if tokens is not None and tokens.admin == tokens.client:
        yield (
            {"tokens"},
            "tokens.client: found the administrators' file; expected another one, since with it"
            " every client is an administrator",
        )
    for text in _repetitions(settings.servers):
        yield {"servers"}, text
    names = [entry.name for entry in settings.servers]
    if settings.server in names:
        yield from _contradictions_of_own_entry(settings, names.index(settings.server))
    else:
        yield (
            {"server", "servers"},
            f"server: found {settings.server!r}; expected one of `servers`: {', '.join(names)}",
        )


def _contradictions_of_own_entry(settings: Settings, number: int) -> Iterator[tuple[set[str], str]]:
    api, peer = settings.api, settings.peer_address
    if api.tls and settings.own.api.startswith("http:"):
        yield (
            {"api", "servers", "server"},
            f"servers.{number}.api: found {settings.own.api}; expected https://, since api.tls is"
            " set",
        )
    keys = {"peer_listen", "peer_tls", "api", "servers", "server"}
    if settings.peer_tls is None and not is_loopback(peer.host):
        yield (
            keys,
            "peer_tls: found nothing; expected {ca: FILE, cert: FILE, key: FILE}, since peers are"
            f" accepted on {peer}, which is not loopback",
        )
    same_host = (
        peer.host == api.listen.host or is_wildcard(peer.host) or is_wildcard(api.listen.host)
    )
    if peer.port == api.listen.port and same_host:
        key = "peer_listen" if settings.peer_listen else "api.listen"
        yield keys, f"{key}: found port {peer.port}; expected different ports for API and peers"


def _repetitions(servers: list[ServerEntry]) -> Iterator[str]:
    """Names and addresses that two servers have, or one server twice."""
    seen: dict[str, str] = {}
    for number, entry in enumerate(servers):
        places = {
            "name": f"name {entry.name}",
            "peer": entry.peer,
            "api": entry.api.partition("//")[2],
        }
        for key, value in places.items():
            path = f"servers.{number}.{key}"
            first = seen.setdefault(value, path)
            if first != path:
                yield f"{path}: found {getattr(entry, key)!r}; expected another than {first}"
