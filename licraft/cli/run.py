"""`licraft run`: a license server with its HTTP API, until SIGTERM or Ctrl-C.

Begin reading at `serve`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import resource
import signal
import socket
import ssl
import sys
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path

import click
import uvloop

from licraft.api.access import Tokens
from licraft.api.server import ApiServer
from licraft.cli.common.failures import MAJORITY
from licraft.cli.common.output import at_terminal, printable, say
from licraft.cli.common.server_processes import run_command
from licraft.cli.common.types import Count
from licraft.cli.processes import Sibling, further_servers, supervise
from licraft.configuration.loading import load_settings, variables_in
from licraft.configuration.problems import warnings
from licraft.configuration.secret_files import open_secrets, tokens_to_guess
from licraft.configuration.settings import MAX_SERVERS, Settings
from licraft.errors import LicenseError, SettingsError, TextError
from licraft.licensing.keys import load_trusted_keys
from licraft.machine.certificates import Expiries, load_pair, read_pem
from licraft.machine.waiting import PATIENCE_S, NotThereYet, when_there
from licraft.monitoring.credentials import fingerprint
from licraft.replication.files import JOURNAL_NAME
from licraft.replication.peer_transport import PeerCredentials
from licraft.server.license.license_keeper import LicenseKeeper
from licraft.server.lifecycle import RunningServer, start_server
from licraft.texts import read_text, tokens

log = logging.getLogger("licraft")

_SWITCH_S = 0.0005
_LOOK_S = 0.1
_LATE_S = 1.0
_ALONE_S = 5.0
_EXPIRY_S = 600.0
_FEW_FILES = 4096
_SERVING = ("serving", "recovering", "draining")
"""The states in which a server answers clients: it renews seats, even if it grants none."""


@click.command()
@click.option(
    "--config",
    "config",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="The configuration of the server (YAML).",
)
@click.option(
    "--processes",
    type=Count(1, MAX_SERVERS),
    default=1,
    help="Run so many servers here, each on a core, behind one port; default: 1.",
)
@click.option("--check", is_flag=True, help="Read the configuration and its files, and end.")
def run(config: Path, processes: int, check: bool) -> None:
    """Run one license server in the foreground.

    Ctrl-C or SIGTERM stops it: it hands its unused seats and leadership over first, and
    grants again at once when it is started again. SIGHUP makes it read the files again that
    its configuration names: licenses, access tokens and certificates, and vendor keys, also keys
    that were added to `vendor_keys`. SIGUSR2 makes it start anew in the same process.

    \b
    licraft run --config pool/alpha.yaml
    licraft run --config pool/alpha.yaml --processes 2
    LICRAFT_LOG_LEVEL=debug licraft run --config pool/alpha.yaml
    """
    settings = load_settings(config, os.environ)
    if check:
        _check(config, settings)
        return
    start_logging(settings)
    if variables := variables_in(os.environ):
        log.info("variables that count before %s: %s", config, ", ".join(variables))
    raise_file_limit()
    # The thread that writes to the disk needs the interpreter for moments only, and must not wait
    # 5 ms for each: that is Python's default.
    sys.setswitchinterval(_SWITCH_S)
    sibling = None
    if processes > 1 or further_servers(settings):
        sibling = supervise(settings, processes, notify)
        settings = sibling.settings
        start_logging(settings, settings.server)
    if uvloop.run(serve(config, settings, sibling)):
        for number in (signal.SIGHUP, signal.SIGUSR2):
            signal.signal(number, signal.SIG_IGN)  # Until the new server listens to them.
        os.execv(sys.executable, run_command(config))


def _check(config: Path, settings: Settings) -> None:
    """Read the files that a start needs, and print likely mistakes; raises as a start would."""
    read_tokens(settings)
    if (peer := settings.peer_tls) is not None:
        PeerCredentials(peer.ca, peer.cert, peer.key).check()
    if (tls := settings.api.tls) is not None:
        load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), "api.tls", tls.cert, tls.key)
    _, missing = load_trusted_keys(settings.vendor_keys)
    lacking = [f"vendor key {path} does not exist yet: copy vendor.pub there" for path in missing]
    for line in (*warnings(settings), *open_secrets(settings), *lacking):
        say(line)
    click.echo(printable(f"{config}: the configuration and its files can be used"))


async def serve(config: Path, settings: Settings, sibling: Sibling | None = None) -> bool:
    """Run a server until a signal ends it; raises the error that keeps it from starting.

    `config` is the file of its `settings`. A `sibling` has other servers beside it on its machine.
    Returns whether the server is to start anew.
    """
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    signals: set[int] = set()

    def end(number: int) -> None:
        signals.add(number)
        stop.set()

    # The settings of a sibling come from the process that runs them all.
    for number in (signal.SIGTERM, signal.SIGINT, *(() if sibling else (signal.SIGUSR2,))):
        loop.add_signal_handler(number, end, number)
    # A starting server may have read some files hours ago: it can wait for an address.
    changed = asyncio.Event()
    loop.add_signal_handler(signal.SIGHUP, changed.set)
    starting = asyncio.ensure_future(start(settings, sibling))
    stopping = asyncio.ensure_future(stop.wait())
    await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
    if not starting.done():
        starting.cancel()
        await asyncio.wait([starting])
        return signals == {signal.SIGUSR2}
    running, api = starting.result()
    licenses = Licenses(config, settings.vendor_keys, running.server.keeper)
    expiries = Expiries()
    note_certificate(settings, running, api, expiries)
    note_peer_certificates(settings, api, expiries)
    tasks = {loop.create_task(licenses.read_late_keys()), loop.create_task(tell_of(expiries))}

    def read_again() -> None:
        tasks.add(loop.create_task(reread(settings, running, api, licenses, expiries)))

    loop.add_signal_handler(signal.SIGHUP, read_again)
    if changed.is_set():
        read_again()
    state, tell = running.server.status, notify
    if sibling is not None:
        ready = asyncio.Event()
        taking_part = loop.create_task(sibling.take_part(running.server, api, ready))
        tasks.add(taking_part)
        state, tell = _state_after(ready, taking_part, state), sibling.tell
    try:
        await until_stopped(state, stop, running.check_dismissal, tell)
    finally:
        tell("STOPPING=1")
        for task in tasks:
            task.cancel()
        await running.stop()
        await api.stop()
    log.info("%s has stopped", settings.server)
    return signals == {signal.SIGUSR2}


def _state_after(
    ready: asyncio.Event, task: asyncio.Task[None], state: Callable[[], str]
) -> Callable[[], str]:
    """The `state` of a server that is starting until a task calls it `ready`; raises its error."""

    def found() -> str:
        if task.done():
            task.result()
        return state() if ready.is_set() else "starting"

    return found


async def start(
    settings: Settings, sibling: Sibling | None = None
) -> tuple[RunningServer, ApiServer]:
    """Start a server and its HTTP API; repeats a step that raises NotThereYet."""

    async def tokens() -> Tokens | None:
        return read_tokens(settings)

    accepted = await when_there(tokens)
    running = await when_there(lambda: start_server(settings))
    try:
        (host, port), tls = sibling.listen if sibling else settings.api.listen, settings.api.tls
        pair = (tls.cert, tls.key) if tls else None
        api = ApiServer(
            running.server,
            host,
            port,
            tls=pair,
            tokens=accepted,
            urls=[entry.api for entry in settings.servers],
            proxies=settings.api.proxies,
        )
        api.credentials.server = settings.server
        await running.server.know_rules()  # Meanwhile programs turn to the other servers.
        running.server.administrators.tell(api.admit)
        await when_there(api.start)
    except BaseException:
        await running.stop()
        raise
    note_tokens(running, accepted)
    note_doubts(settings, running)
    log.info("%s serves on %s:%d", settings.server, host, api.port)
    return running, api


async def reread(
    settings: Settings,
    running: RunningServer,
    api: ApiServer,
    licenses: Licenses,
    expiries: Expiries,
) -> None:
    """Read licenses, keys, tokens and certificates again; a faulty one keeps its old value."""
    log.info("SIGHUP: reading license_file, vendor_keys, tokens and certificates again")
    licenses.reread()
    faults = []
    try:
        await api.read_certificate()
        note_certificate(settings, running, api, expiries)
    except SettingsError as fault:
        faults.append(f"the certificate for programs stays as it was: {fault}")
    try:
        tokens = read_tokens(settings)
        api.accept(tokens)
        note_tokens(running, tokens)
    except SettingsError as fault:
        faults.append(f"the access tokens stay as they were: {fault}")
    try:
        running.read_certificates()
        note_peer_certificates(settings, api, expiries)
    except SettingsError as fault:
        faults.append(f"the certificates of peers stay as they were: {fault}")
    for text in faults:
        log.error("%s", text)
    api.credentials.faults = faults
    note_doubts(settings, running, faults)
    expiries.tell(time.time())


def note_certificate(
    settings: Settings, running: RunningServer, api: ApiServer, expiries: Expiries
) -> None:
    """Note the certificate that programs see, for the log, `licraft status` and `deploy`."""
    if tls := settings.api.tls:
        running.server.note_certificate("the certificate in `api.tls`", api.certificate_ends_s)
        expiries.note(f"the certificate in `api.tls` ({tls.cert})", api.certificate_ends_s)
        text = read_pem("api.tls", "cert", tls.cert)
        api.credentials.certificates["api.tls.cert"] = fingerprint(text)


def note_peer_certificates(settings: Settings, api: ApiServer, expiries: Expiries) -> None:
    """Note the certificates by which servers meet, for the log and `licraft deploy`."""
    if tls := settings.peer_tls:
        own_s, authority_s = PeerCredentials(tls.ca, tls.cert, tls.key).ends_s()
        expiries.note(f"this server's peer certificate ({tls.cert})", own_s)
        expiries.note(f"the authority in `peer_tls.ca` ({tls.ca})", authority_s)
        for key, path in (("cert", tls.cert), ("ca", tls.ca)):
            text = read_pem("peer_tls", key, path)
            api.credentials.certificates[f"peer_tls.{key}"] = fingerprint(text)


async def tell_of(expiries: Expiries) -> None:
    """Have the log name the certificates whose end comes near."""
    while True:
        expiries.tell(time.time())
        await asyncio.sleep(_EXPIRY_S)


def note_tokens(running: RunningServer, tokens: Tokens | None) -> None:
    """Have `licraft status` warn if another server takes other access tokens."""
    running.server.note_tokens(tokens.admin | tokens.client if tokens else ())


def note_doubts(settings: Settings, running: RunningServer, faults: Sequence[str] = ()) -> None:
    """Have the log and `licraft status` warn of likely mistakes, and of secrets that are none.

    `licraft status` also shows the `faults` of a reload.
    """
    found = [*warnings(settings), *open_secrets(settings), *tokens_to_guess(settings)]
    if running.copied:
        found.append(
            f"{settings.data_dir} was copied since the last start: if that was a backup,"
            f" {settings.server} has forgotten seats that are offline, and may lack the latest"
            " license and policy"
        )
    running.server.note_files([*faults, *found])
    for text in found:
        log.warning("%s", text)


class Licenses:
    """The license file and the vendors' keys of a running server, as its configuration has them."""

    def __init__(self, config: Path, key_files: Sequence[Path], keeper: LicenseKeeper) -> None:
        """`key_files` are the `vendor_keys` that the server was started with."""
        self._config = config
        self._key_files = key_files
        self._keeper = keeper

    def reread(self) -> None:
        """Read the list of vendor keys again, the keys and the license file.

        If the list or a key is faulty, all old keys stay.
        """
        try:
            self._key_files = load_settings(self._config, os.environ).vendor_keys
        except SettingsError as fault:
            log.error("the list of vendor keys stays as it was: %s", fault)
        self._read()

    async def read_late_keys(self) -> None:
        """Read the vendors' keys when those come that were missing."""
        while True:
            missing = [path for path in self._key_files if not path.exists()]
            await asyncio.sleep(_LATE_S)
            if any(path.exists() for path in missing):
                self._read()

    def _read(self) -> None:
        try:
            keys, missing = load_trusted_keys(self._key_files)
        except LicenseError as fault:
            log.error("the vendor keys stay as they were: %s", fault)
            self._keeper.reread()
            return
        for path in missing:
            log.warning("vendor key %s does not exist yet: copy vendor.pub there", path)
        self._keeper.reread(keys)


async def until_stopped(
    state: Callable[[], str],
    stop: asyncio.Event,
    check: Callable[[], None] = lambda: None,
    tell: Callable[[str], None] | None = None,
) -> None:
    """Wait for `stop`; `tell` systemd each `state` of the server until it serves, and that it does.

    Until then `check` is called again and again: it raises an error if the server can never serve.

    Services that systemd starts after this one may ask it for seats, so a server that still joins
    its pool is not ready.
    """
    waiting = asyncio.ensure_future(stop.wait())
    tell, told = tell or notify, ""
    alone_at = time.monotonic() + _ALONE_S
    try:
        while not waiting.done():
            word = state()
            if word in _SERVING:
                tell(f"READY=1\nSTATUS={word}")
                break
            check()
            if word != told:
                tell(f"STATUS={word}")
                told = word
            if word == "starting" and time.monotonic() >= alone_at:
                log.warning("this server grants nothing yet: %s", MAJORITY)
                alone_at = float("inf")
            await asyncio.wait([waiting], timeout=_LOOK_S)
        await waiting
    finally:
        waiting.cancel()


def raise_file_limit() -> int:
    """Let this process open as many files as its hard limit allows; returns how many.

    Every connection of a client is an open file, and the usual soft limit is 1,024 (getrlimit(2)).
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The kernel refuses if its own limit was set below the hard one. Then the soft limit stays.
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != resource.RLIM_INFINITY and limit < _FEW_FILES:
        log.warning(
            "this process may open %d files only, and each connection of a client is one: "
            "raise its hard limit (systemd: LimitNOFILE=65536)",
            limit,
        )
    return limit


def read_tokens(settings: Settings) -> Tokens | None:
    """Read the access tokens; None where the configuration says `tokens: none`.

    Raises SettingsError, or NotThereYet if a file is missing.
    """
    files = settings.tokens
    if files is None:
        return None
    # A server that has served for years goes on with such tokens, and warns of them.
    # Unlike `Path.exists`, this does not raise on an unreadable data_dir: the start reports that.
    has_served = os.path.exists(settings.data_dir / JOURNAL_NAME)
    odd = [] if has_served else list(tokens_to_guess(settings))
    if odd:
        raise SettingsError("tokens", odd)
    admin, client = _tokens_in("admin", files.admin), _tokens_in("client", files.client)
    if set(admin) & set(client):
        problem = (
            f"{files.admin} and {files.client} hold the same token, so every program could change"
            " the pool: empty one of them, and `licraft token new` makes another token"
        )
        raise SettingsError("tokens", [problem])
    return Tokens(frozenset(admin), frozenset(client), old=frozenset([*admin[1:], *client[1:]]))


def _tokens_in(key: str, path: Path) -> list[str]:
    """The tokens in a file, the newest first, so that programs can change from one to the next."""
    source = f"tokens.{key}"
    try:
        found = list(dict.fromkeys(tokens(read_text(path), str(path))))
    except TextError as fault:
        problem = f"{fault}; `licraft init` makes one"
        if isinstance(fault.__cause__, FileNotFoundError):
            raise NotThereYet(source, [problem], PATIENCE_S) from fault
        raise SettingsError(source, [problem]) from fault
    if not found:
        problem = f"{path} is empty: expected an access token"
        raise NotThereYet(source, [problem], PATIENCE_S)
    return found


def notify(state: str) -> None:
    """Tell systemd the state of this service, if systemd has started it (sd_notify(3))."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
        try:
            sock.sendto(state.encode(), address)
        except OSError as fault:
            log.warning("systemd was not notified: %s", fault)


class JsonFormatter(logging.Formatter):
    """One JSON object a line: time, level, logger, message, and the traceback if there is one.

    The lines of several servers in one log have the name of theirs.
    """

    def __init__(self, server: str = "") -> None:
        super().__init__()
        self._server = {"server": server} if server else {}

    def format(self, record: logging.LogRecord) -> str:
        """One log record as a line."""
        fields = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            **self._server,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        return json.dumps(fields, ensure_ascii=False)


def log_format(settings: Settings, server: str = "") -> logging.Formatter:
    """The configured format; without one, people at a terminal get text, and others JSON.

    Each line names the `server`, if one is given.
    """
    given = "format" in settings.log.model_fields_set
    if settings.log.format == "json" and (given or not at_terminal()):
        return JsonFormatter(server)
    named = f"{server} " if server else ""
    return logging.Formatter(f"%(asctime)s %(levelname)s {named}%(name)s: %(message)s")


def start_logging(settings: Settings, server: str = "") -> None:
    """Log to standard error, from the configured level up; several servers are told apart."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(log_format(settings, server))
    logging.basicConfig(level=settings.log.level.upper(), handlers=[handler], force=True)
    # Below `warning`, these write about their own internals.
    for name in ("pysyncobj", "asyncio"):
        logging.getLogger(name).setLevel(max(logging.WARNING, logging.root.level))
