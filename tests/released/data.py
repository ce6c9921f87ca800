"""The data directory of a released license server, and the current server's responses when started
on it.

The server is the last remaining member of a pool of three, so that it can start alone. Binary files
are stored as text: non-ASCII bytes are escaped, and line breaks are ignored. `machine` has the
files of a machine with an offline checkout.
"""

import contextlib
import io
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from datetime import date, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import httpx
from msgspec.structs import replace
from support.network.loopback import free_ports
from support.real.processes import POOL, ServerPool, wait_for

from licraft import __version__
from licraft.cli.main import main
from licraft.client import Client
from licraft.licensing.codes import make_code
from licraft.offline.saved_seats import SavedSeats
from licraft.server.seats.tokens import decode_trusted_token
from licraft.vendor import read_code, write_license_file
from released import earlier
from released.short_log import command_of

BINARY = ("journal", "journal.closed", "snapshot")
NOT_KEPT = ("lock", "place")
"""Files without pool data. `place` has an inode, which would mark every checkout as a backup."""
MACHINE = ["0a1b2c", "3d4e5f", "607182"]
"""The fingerprint of the machine with the offline checkout."""
ANN = {"user": "ann", "host": "ws1", "app": "cad", "pid": 4711, "id": "c-1"}
POLICY = """\
number: 3
groups:
  design: ann, bob
rules:
- deny: sim
  for: eve
  say: ask the lab
- limit: cad
  for: everyone
  each: 6
- reserve: cad
  for: group design
  seats: 2
- offline: cad
  for: everyone
  time: 20d
  together: 3
- priority: cad
  for: bob
  place: 5
"""
CONFIG = f"""\
pool: {POOL}
server: alpha
data_dir: alpha
api: {{listen: "127.0.0.1:7700"}}
servers: [{{name: alpha, api: "http://127.0.0.1:7700", peer: "127.0.0.1:7800"}}]
vendor_keys: [vendor.pub]
tokens: none
lease: 1s
ttl: 20s
"""
ASKED = [
    "status",
    "features",
    "servers",
    "authorizations",
    "license show",
    "distribution show cad",
    "pool request",
    "audit show",
    "audit verify --against-pool {data}/audit.log",
    "admin list",
    "policy show",
    "booking list",
    "offline list",
    "offline list --pool",
    "queue",
    "why sim --user eve",
    "why cad --user ann -n 5",
    "free cad",
    "report usage --by user --dir {kept}/usage",
    "borrowing set cad --threshold 0.5 --floor 2",
    "distribution set cad alpha:9",
    "allocations add cad -- -1",
    "leader transfer alpha",
    "checkin ann-1",
    "offline renew cad",
    "offline return cad",
    "booking end 4711",
]
"""The commands that are run with `--json` to query the server, using the server's own release."""

CHANGES = {
    *("applied_index", "incarnation", "index", "lease_remaining", "term", "trouble", "warning"),
    *("advice", "concerns", "days", "detail", "help", "week"),
    *("status.version", "heartbeat.servers.version", "late.servers.version"),
    *("client.id", "health.summary"),
}
"""Fields that vary between runs or time zones, or that are only meant for people.

Lists used to show the id that a client had sent. That id is now secret, so lists show a name
derived from it.
"""
PROSE = re.compile(
    r"\.(failovers|transfers|next_steps)\.\d+\.(text|why)$|\.held\.\d+\.reason$|\.changes\.lines$"
)
"""Sentences for people, in fields whose names stand for data in other responses."""
CORRECTED = {
    f".why cad --user ann -n 5.{key}" for key in ("in_service", "in_use", "taken", "unused")
}
"""The counts that releases up to 0.5 wrongly gave as 0 for a request above a limit."""
GOES_ON = {
    *("as_of", "begin", "clock", "end", "granted_at", "last_heartbeat", "since", "until"),
    "last_active",
}
"""Timestamps that keep advancing, because a server starts at the time of the recording."""
GONE_ON_S = 3600


def as_text(data: bytes) -> str:
    """Binary data as lines of ASCII."""
    text = data.decode("latin-1").encode("unicode_escape").decode("ascii")
    return re.sub(r"(?=\\xa5LJ1)|(?<=,)(?=\[\[)", "\n", text).lstrip("\n") + "\n"


def as_bytes(text: str) -> bytes:
    """The reverse of `as_text`."""
    return text.replace("\n", "").encode("ascii").decode("unicode_escape").encode("latin-1")


def unpack(folder: Path, directory: Path) -> None:
    """Decode the recorded files in `folder` into a server's data directory."""
    shutil.copytree(folder, directory, dirs_exist_ok=True)
    for path in list(directory.glob("alpha/*.txt")):
        path.with_suffix("").write_bytes(as_bytes(path.read_text("ascii")))
        path.unlink()


# --- Replaying recorded data ---


def answers(folder: Path) -> dict[str, Any]:
    """Return the output of the commands for a server started on the data in `folder`."""
    with served(folder) as (url, copy), tempfile.TemporaryDirectory() as scratch:
        # A report rebuilds the summaries of an earlier release, so it gets a copy.
        kept = Path(shutil.copytree(folder / "alpha", Path(scratch) / "alpha"))
        held, ended = _tokens(kept / "record.log")
        with httpx.Client(base_url=url, trust_env=False) as http:
            said = {"heartbeat": http.post("/v1/heartbeats", json={"tokens": held}).json()}
            said["GET /v1/pool"] = http.get("/v1/pool").json()
            for command in ASKED:
                said[command] = run(command.format(data=copy / "alpha", kept=kept), url)
            said["late"] = http.post("/v1/heartbeats", json={"tokens": ended}).json()
            headers = {"licraft-user": "zo%C3%AB@ws1"}
            http.post("/v1/leader", json={"server": "alpha"}, headers=headers)
            said["who"] = http.get("/v1/audit").json()["records"][-1]["who"]
            # This comes last, because it adds an audit record.
            logged = len(_usage_events(kept))
            usage = http.get("/v1/usage").text.splitlines()
            said["usage"] = [json.loads(line) for line in usage[:logged]]
        return said


@contextlib.contextmanager
def served(folder: Path) -> Iterator[tuple[str, Path]]:
    """Start a server on a copy of the data in `folder`, at the time of the recording.

    Commands run at that time too, on the machine with the offline checkout.
    """
    left_s = recorded_at_s(folder)
    with tempfile.TemporaryDirectory() as name:
        copy = Path(name)
        unpack(folder, copy)
        with server(copy, left_s) as url, machine(copy / "machine", left_s):
            yield url, copy


class _Since:
    """The clocks of a machine that booted one minute before a given time, running on from that
    time.
    """

    def __init__(self, wall_s: float) -> None:
        self._wall_s, self._begun_s = wall_s, time.monotonic()

    def now(self) -> float:
        return 60 + time.monotonic() - self._begun_s

    def wall(self) -> float:
        return self._wall_s + time.monotonic() - self._begun_s


@contextlib.contextmanager
def machine(folder: Path, wall_s: float) -> Iterator[None]:
    """Have commands run on the machine whose offline seats are in `folder`, at that time."""
    clock, prepare = _Since(wall_s), SavedSeats.__init__

    class ShiftedDatetime(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime.fromtimestamp(clock.wall(), tz)

    with (
        mock.patch("licraft.client.proofs.license_terms.datetime", ShiftedDatetime),
        # Quotas make some responses depend on the user, so it is the same as in the recordings.
        mock.patch.dict(os.environ, {"LICRAFT_OFFLINE": str(folder), "LOGNAME": "root"}),
        mock.patch("licraft.offline.saved_seats.machine_fingerprint", return_value=MACHINE),
        mock.patch("licraft.offline.trusted_time.read_boot_id", return_value=f"at {wall_s}"),
        mock.patch.object(SavedSeats, "__init__", lambda files, _=None: prepare(files, clock)),
    ):
        yield


def _tokens(record: Path) -> tuple[list[str], list[str]]:
    """Return the tokens of current and past checkouts in a server's ledger.

    Checkouts that their own client checked in are omitted, because the second release made new
    checkouts from those tokens.
    """
    lines = [line for line in json_lines(record) if isinstance(line, list)]
    returned = {e.get("checkout") for e in _usage_events(record.parent) if e["kind"] == "returned"}
    ended = [line[1] for line in lines if line[0] == "-"]
    granted = {line[1]: line[4] for line in lines if line[0] in "+="}
    return (
        [token for id, token in granted.items() if id not in ended],
        [token for id, token in granted.items() if id in ended and id not in returned],
    )


def json_lines(path: Path) -> list[Any]:
    """Read a file with one JSON value per line."""
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def _usage_events(data_dir: Path) -> list[Any]:
    return [
        event for file in sorted(data_dir.glob("usage/**/*.jsonl")) for event in json_lines(file)
    ]


def recorded_at_s(folder: Path) -> float:
    """When the data in `folder` was recorded: the wall clock at the last grant."""
    lines = [line for line in json_lines(folder / "alpha/record.log") if isinstance(line, list)]
    return max(value for line in lines for value in line if isinstance(value, float))


@contextlib.contextmanager
def server(directory: Path, wall_s: float, ports: list[int] | None = None) -> Iterator[str]:
    """Run the server of `directory`/alpha.yaml with its clock set to `wall_s`; yield its URL."""
    api, peer = ports or free_ports(2)
    environ = {key: value for key, value in os.environ.items() if not key.startswith("LICRAFT_")}
    listens = {"LICRAFT_API_LISTEN": api, "LICRAFT_PEER_LISTEN": peer}
    environ |= {name: f"127.0.0.1:{port}" for name, port in listens.items()}
    command = earlier.command_of(wall_s, directory / "alpha.yaml")
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, env=environ, stdout=log, stderr=log)
    url = f"http://127.0.0.1:{api}"

    def ready() -> bool:
        assert process.poll() is None, (directory / "log").read_text()[-3000:]
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(f"{url}/readyz", trust_env=False).status_code == 200
        return False

    try:
        wait_for(ready, 60, "the server is ready")
        yield url
    finally:
        process.kill()
        process.wait()


def output_of(*arguments: Any, url: str = "") -> str:
    """Run a command that must succeed, and return what it prints."""
    output = io.StringIO()
    with mock.patch.dict(os.environ, {"LICRAFT_SERVERS": url}), contextlib.redirect_stdout(output):
        try:
            main([str(argument) for argument in arguments])
        except SystemExit as end:
            if end.code:
                raise AssertionError(f"{arguments} exited with status {end.code}") from None
    return output.getvalue()


RENAMED = {
    "allocations add": "seats add",
    "authorizations": "holders",
    "borrowing set": "seats borrowing",
    "checkin": "revoke",
    "distribution set": "seats distribute",
    "distribution show": "seats show",
    "leader transfer": "server lead",
    "offline list --pool": "offline list --all-machines",
    "pool request": "license request",
    "servers": "server list",
}
"""The recorded answers are keyed by the commands' names of that time."""


def run(command: str, url: str) -> Any:
    """Run a command, which may have its recorded name, and return its JSON output."""
    for old, new in RENAMED.items():
        if command.startswith(old):
            command = new + command.removeprefix(old)
    line, dashes, rest = command.partition(" -- ")
    arguments = [*line.split(), "--json", *dashes.split(), *rest.split()]
    output = io.StringIO()
    with (
        mock.patch.dict(os.environ, {"LICRAFT_SERVERS": url}),
        contextlib.redirect_stdout(output),
        contextlib.suppress(SystemExit),
    ):
        main(arguments)
    return json.loads(output.getvalue() or "null")


def lost(before: Any, now: Any, where: str = "") -> Iterator[str]:
    """Yield the earlier values that are now missing or different. Additional values are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key, value in before.items():
            within = f"{where.rpartition('.')[2]}.{key}"
            if key not in now:
                yield f"{where}.{key} is gone"
            elif key == "version" and now[key] == __version__:
                continue  # A server's licraft version changes with every release.
            elif PROSE.search(f"{where}.{key}") or (
                key == "token" and value != now[key] and _adds_only_address(value, now[key])
            ):
                continue
            elif not CHANGES & {key, f"{where}.{key}".lstrip("."), within} and not (
                key in GOES_ON and _is_within_an_hour(value, now[key])
            ):
                yield from lost(value, now[key], f"{where}.{key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        for number, (old, new) in enumerate(zip(before, now, strict=True)):
            yield from lost(old, new, f"{where}.{number}")
    elif before != now and not (before == 0 and where in CORRECTED):
        yield f"{where}: was {before!r}, is {now!r}"


def _adds_only_address(before: str, now: str) -> bool:
    """Whether a new checkout token has the earlier one's fields, and the address as of 1.2."""
    return decode_trusted_token(now) == replace(decode_trusted_token(before), address="127.0.0.1")


def _is_within_an_hour(before: Any, now: Any) -> bool:
    """Whether two times, or the times of the same servers, are at most an hour apart."""
    if isinstance(before, dict) and isinstance(now, dict):
        return before.keys() == now.keys() and all(
            _is_within_an_hour(before[k], now[k]) for k in before
        )
    times = [datetime.fromisoformat(str(time)) for time in (before, now)]
    return abs(times[1] - times[0]) < timedelta(seconds=GONE_ON_S)


# --- Recording a new format ---


def write(folder: Path, record_more: Callable[[ServerPool], None]) -> None:
    """Run a pool for a minute and keep its last server's data; `record_more` runs at the end."""
    with tempfile.TemporaryDirectory() as name:
        pool = ServerPool(Path(name) / "pool", 3, lease_s=1.0, ttl_s=20.0)
        try:
            _live(pool)
            with machine(folder / "machine", time.time()):
                _use(pool)
                _administer(pool)
            remove_locks(folder / "machine")
            record_more(pool)
            # The last grant dates the recording (see `recorded_at_s`).
            pool.checkin("alpha", pool.checkout("alpha", "cad", 1, id="ann-5", client=ANN)["token"])
            time.sleep(3)  # A replay would race with the end of that checkout's quota claim.
            keep_directory(pool, folder)
        finally:
            pool.close()


def keep_directory(pool: ServerPool, folder: Path) -> None:
    """Stop a pool's only server, and store its files in the form that `unpack` reads."""
    pool.stop("alpha")
    ignored = shutil.ignore_patterns(*NOT_KEPT)
    shutil.copytree(pool.directory / "data/alpha", folder / "alpha", ignore=ignored)
    for path in (folder / "alpha" / binary for binary in BINARY):
        path.with_name(f"{path.name}.txt").write_text(as_text(path.read_bytes()), "ascii")
        path.unlink()
    shutil.copy(pool.directory / "vendor.pub", folder)
    (folder / "alpha.yaml").write_text(CONFIG)


def remove_locks(directory: Path) -> None:
    """Remove the empty lock files that commands leave behind."""
    for path in directory.glob("*.lock"):
        path.unlink()


def _live(pool: ServerPool) -> None:
    pool.start(run=command_of)
    pool.wait_ready()
    pool_key = wait_for(lambda: pool.get("alpha", "/v1/pool")["pool_key"], 20, "the pool has a key")
    codes = [
        make_code(pool.vendor, feature="cad", count=12, version="2027", options={"site": "north"}),
        make_code(pool.vendor, feature="sim", count=5, expires=date(2999, 12, 31), pool=POOL),
        make_code(pool.vendor, feature="old", count=3, expires=date(2020, 1, 1)),
        make_code(pool.vendor, feature="cam", count=8, pool_key=pool_key),
    ]
    text = write_license_file(POOL, 7, [read_code(code, [pool.vendor.public]) for code in codes])
    _change(pool, "PUT", "/v1/license", content=text.encode())
    pool.wait_everywhere(partial(_is_licensed, pool), 10, "licensed")
    _fail_over(pool)
    _change(pool, "PUT", "/v1/priority", {"servers": ["alpha", "gamma"]})
    client = {"user": "bob", "host": "ws2", "app": "sim", "pid": 17}
    moved = pool.checkout("beta", "cad", 1, id="bob-1", client=client)["token"]
    shares = {"alpha": 6, "beta": 4, "gamma": 2}
    _change(pool, "PUT", "/v1/features/cad/distribution", {"distribution": shares})
    for name in ("gamma", "beta"):
        _change(pool, "POST", f"/v1/servers/{name}/drain")
    wait_for(partial(_is_moved, pool, moved), 20, "the seat of a drained server has moved")
    for name in ("gamma", "beta"):
        _change(pool, "DELETE", f"/v1/servers/{name}")
        wait_for(partial(_is_gone, pool, name), 90, f"{name} is gone")
    # A long TTL keeps the seats from expiring while a slow machine records or replays the data.
    _change(pool, "PUT", "/v1/pool", {"ttl": 120, "grace": 7200, "backup_interval": 86_400})
    _change(pool, "PUT", "/v1/features/cad/distribution", {"distribution": {"alpha": 10}})
    _change(pool, "PUT", "/v1/features/cad/borrowing", {"threshold": 0.7, "floor": 3, "cap": 11})
    _change(pool, "POST", "/v1/features/sim/allocations", {"count": -1})
    pool.checkout("alpha", "cad", 2, id="ann-1", client=ANN)
    pool.checkout("alpha", "sim", 1, id="ann-2", client=ANN)


def _fail_over(pool: ServerPool) -> None:
    """Leave the record of a failover in which a checkout expired."""

    def is_recorded() -> bool:
        records = pool.get("alpha", "/v1/failovers")["failovers"]
        return any(record["final"] and record["expired"] for record in records)

    pool.grant("gamma", wait=10, id="cy-1", client={"user": "cy", "host": "ws3"})
    wait_for(partial(_is_logged, pool, b'"cy-1"'), 20, "alpha knows the checkout")
    pool.kill("gamma")
    wait_for(is_recorded, 90, "the failover has ended", poll_s=1.0)
    pool.start("gamma", run=command_of)
    pool.wait_ready()


def _use(pool: ServerPool) -> None:
    """Set up a policy, a job and an offline checkout, all of which appear in the usage log."""
    for text in ("number: 2\n", POLICY):
        _change(pool, "PUT", "/v1/policy", {"text": text})
    url, admin = pool.urls["alpha"], pool.admin
    with mock.patch.dict(os.environ, {"LICRAFT_TOKEN": admin, "LICRAFT_BOOKING": ""}):
        assert run("offline take cad --days 14", url)["feature"] == "cad"
        assert run("booking make 4711 cad=2 sim=1 --for 8h --user ann", url)["state"] == "booked"
        later = "booking make monday sim=2 --from 2999-12-31T08:00 --for 9h --user bob"
        assert run(later, url)["state"] == "planned"
    step = pool.checkout("alpha", "cad", 1, id="ann-3", client=ANN, booking="4711")
    assert step.status == 201, step
    returned = pool.checkout("alpha", "cad", 1, id="ann-4", client=ANN)["token"]
    assert pool.checkin("alpha", returned).status == 200
    assert pool.checkout("alpha", "sim", client=ANN | {"user": "eve"}).code == "excluded"
    wait_for(partial(_is_logged, pool, b'"denied"'), 20, "the denial is in the usage log")


def _administer(pool: ServerPool) -> None:
    """Use the commands of state version 3, and leave a tombstone of a revoked checkout."""
    with Client([pool.urls["alpha"]], pool.admin, user="bob", host="ws2") as client:
        contacts = {"cad": "cad@example.com"}
        client.set_pool(shown_as="Acme", contact="help desk", contacts=contacts, public=True)
        client.add_administrator("carol", "administers")
        client.add_administrator("dave", "reads")
        client.remove_administrator("dave")
        client.change_booking("monday", {"sim": 1}, user="bob")
        pool.checkout("alpha", "cam", 1, id="ann-6", client=ANN)
        client.remove("ann-6")
        client.ask("ann-1", "needed for a demo")


def _is_logged(pool: ServerPool, text: bytes) -> bool:
    files = (pool.directory / "data/alpha/usage").glob("*.jsonl")
    return any(text in file.read_bytes() for file in files)


def _is_licensed(pool: ServerPool, server: str) -> bool:
    return bool(pool.get(server, "/v1/license")["sequence"] == 7)


def _is_moved(pool: ServerPool, token: str) -> bool:
    return pool.status_of("alpha", token) in ("adopted", "converted")


def _is_gone(pool: ServerPool, server: str) -> bool:
    return server not in pool.get("alpha", "/v1/pool")["priority"]


def _change(pool: ServerPool, method: str, path: str, body: Any = None, **more: Any) -> None:
    answer = pool.ask("alpha", method, path, body, **more)
    assert answer.status in (200, 204), (path, answer)
