"""The behavior that the clients of all languages share. Each scenario runs all of them
concurrently.
"""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from itertools import count, cycle
from pathlib import Path

from support.external.tinyproxy import run_tinyproxy
from support.real.expiring_ca import https_server
from support.real.processes import ServerPool, untrusted_vendor_key, wait_for

from conformance.projects import key_line
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey, public_text
from licraft.licensing.license_file import write_license_file
from licraft.offline.connection_file import PoolConnection, format_connection

PATIENCE_S = 60
FEATURES = {"cad": 2, "many": 30, "dialog": 30, "unbound": 30, "units": 12}
"""The seats per feature. Each language has its own copy of each feature; a holder takes two
seats.
"""
PRICE = 5
"""How many units a seat of each language's sim costs."""
OPTIONS = {"edition": "Gr\u00f6\u00dfe <&> \U0001f3e0", "long": "x" * 250}
CODES = {"1": "noseats", "3": "notlicensed", "5": "notproved", "6": "invalid", "9": "lost"}
"""The error numbers in licraft.h. Some languages print names instead."""


def key_of(vendor: VendorPrivateKey) -> str:
    line = key_line(public_text(vendor.public))
    return f"-----BEGIN PUBLIC KEY-----\n{line}\n-----END PUBLIC KEY-----"


class Holder:
    """A running program from holders/, and its output."""

    def __init__(self, name, command, at, environ, arguments, output: Path):
        self.name, self._output, self._stop = name, output, output.with_suffix(".stop")
        with output.open("ab") as file:
            self.process = subprocess.Popen(
                ["bash", "-c", f'exec {command} "$@"', name, *arguments, self._stop],
                cwd=at,
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )

    def __repr__(self):
        lines = self._lines()
        told = [line[:300] for line in lines[:-1] if not line.startswith("working")]
        return "\n".join([f"{self.name}, status {self.process.poll()}:", *told[-20:], *lines[-1:]])

    def _lines(self) -> list[str]:
        return self._output.read_text("utf-8", "replace").split("\n")[:-1]

    def said(self, word: str) -> list[list[str]]:
        """Return the second word and the remainder of each output line that starts with `word`."""
        lines = (line.split(" ", 2) for line in self._lines())
        return [line[1:] for line in lines if line[0] == word]

    @property
    def id(self) -> str:
        return self.said("granted")[0][0]

    @property
    def machine(self) -> str:
        return self.said("machine")[0][0]

    @property
    def server(self) -> str:
        return self.said("working")[-1][0]

    @property
    def steps(self) -> int:
        return len(self.said("working"))

    def stop(self):
        self._stop.touch()


def wait_for_all(holders: Iterable[Holder], condition: Callable[[Holder], object], what: str):
    """Wait until `condition` is true for every holder. Fail immediately if one exits before
    that.
    """

    def holds(holder):
        ended = holder.process.poll() is not None
        return condition(holder) or (ended and "ended")

    for holder in holders:
        with suppress(AssertionError):
            wait_for(lambda holder=holder: holds(holder), PATIENCE_S, what)
        assert condition(holder), f"not so: {what}\n{holder!r}"


def wait_for_progress(holders: list[Holder]):
    """Wait until every holder has done two more steps, so that one step started after this call."""
    before = {holder: holder.steps for holder in holders}
    wait_for_all(holders, lambda h: h.steps > before[h] + 1, "works")


def wait_for_exit(holders: list[Holder], word: str, code: str):
    """Wait until every holder has printed `word` once, with `code` and a message, and has
    exited.
    """
    status = {"refused": 2, "lost": 3}[word]
    wait_for_all(holders, lambda h: h.process.poll() == status, f"is {word}")
    for holder in holders:
        ((said, text),) = holder.said(word)
        assert CODES.get(said, said.lower().replace("_", "")) == code, holder
        assert text.strip(), holder
        assert word == "lost" or not holder.steps, holder


class ScenarioPool:
    """A pool with features for each of `programs`, which maps a name to a command and its
    directory.
    """

    def __init__(self, pool: ServerPool, programs: dict[str, tuple[str, Path]], environ):
        self.pool, self.programs = pool, programs
        self.environ = environ | {
            "LICRAFT_SERVERS": ",".join(pool.urls.values()),
            "LICRAFT_TOKEN": pool.client,
        }
        self._holders: list[Holder] = []
        self._numbers = count()
        pool_key = json.loads(pool.licraft("license", "request", "--json").stdout)["pool_key"]
        codes = [
            make_code(
                pool.vendor,
                feature=f"{feature}-{name}",
                count=seats,
                version="2.0",
                options=OPTIONS,
                pool_key=None if feature == "unbound" else pool_key,
            )
            for feature, seats in FEATURES.items()
            for name in programs
        ]
        codes += [
            make_code(
                pool.vendor,
                feature=f"sim-{name}",
                paid_with=f"units-{name}",
                price=PRICE,
                version="2.0",
                pool_key=pool_key,
            )
            for name in programs
        ]
        text = write_license_file(None, 1, [read_code(c, [pool.vendor.public]) for c in codes])
        assert pool.ask(pool.names[0], "PUT", "/v1/license", content=text.encode()).status == 200
        pool.wait_everywhere(lambda at: pool.get(at, "/v1/license")["sequence"], 20, "licensed")

    def start(
        self, feature="cad", *, key=None, wait_s=4 * PATIENCE_S, but="", environ=None
    ) -> list[Holder]:
        """Start each program, except the one called `but`. `sim/cad` means sim, or else cad."""
        key = key_of(self.pool.vendor) if key is None else key
        started = [
            Holder(
                name,
                command,
                at,
                self.environ | (environ or {}),
                ["/".join(f"{each}-{name}" for each in feature.split("/")), key, str(wait_s)],
                self.pool.directory / f"{next(self._numbers)}-{name}.out",
            )
            for name, (command, at) in self.programs.items()
            if name != but
        ]
        self._holders += started
        return started

    def hold(self, feature="cad", **arguments) -> list[Holder]:
        holders = self.start(feature, **arguments)
        wait_for_progress(holders)
        return holders

    def held(self) -> dict[str, dict]:
        """The pool's checkouts, by their ids."""
        at = next(filter(self.pool.running, self.pool.names))
        return {line["id"]: line for line in self.pool.holders(at)}

    def finish(self, holders: list[Holder]):
        """Stop the holders, and assert that their seats are freed without waiting for the ttl."""
        for holder in holders:
            holder.stop()
        wait_for_all(holders, lambda h: h.process.poll() == 0 and not h.said("lost"), "ends well")
        theirs = {holder.id for holder in holders}
        wait_for(lambda: not theirs & set(self.held()), self.pool.ttl_s / 2, "given back")

    def close(self):
        for holder in self._holders:
            holder.process.kill()
            holder.process.wait()


def proved(stage: ScenarioPool):
    """A seat is proved, with its options. Another vendor's key, none, or an unbound code fail."""
    holders, trusting = stage.hold("many"), stage.hold("unbound", key="any")
    held = stage.held()
    for holder in holders:
        assert json.loads(holder.said("granted")[0][1]) == OPTIONS, holder
        assert held[holder.id]["count"] == 2, holder
        assert held[holder.id]["client"]["app"] == "Zeichnung \u00e4\u20ac", holder
    stage.finish(holders + trusting)
    deceived = stage.start("many", key=key_of(untrusted_vendor_key()), wait_s=0)
    wait_for_exit(deceived + stage.start("unbound", wait_s=0), "refused", "notproved")
    wait_for_exit(stage.start(key="", but="python"), "refused", "invalid")


def refused_queued_and_revoked(stage: ScenarioPool):
    """Without free seats a client is denied or waits, here for seats that are then revoked.

    The holders first receive a release request, and keep working.
    """
    first = stage.hold()
    refused, waiting = stage.start(wait_s=0), stage.start()
    wait_for_exit(refused, "refused", "noseats")
    wait_for_all(waiting, lambda h: h.said("queued") == [["1"]] and not h.steps, "is the next")
    note = "bis 11 Uhr, Gr\u00fc\u00dfe"
    # A server accepts ten release requests from one address.
    for holder, at in zip(first, cycle(stage.pool.names)):
        ask = {"checkout": holder.id, "by": "yuri", "note": note}
        answer = stage.pool.ask(at, "POST", "/v1/asks", ask)
        assert answer.status == 201, answer
    wait_for_all(first, lambda h: h.said("asked"), "is asked")
    wait_for_progress(first)
    for holder in first:
        ((by, text),) = holder.said("asked")
        assert (by, text[-len(note) :]) == ("yuri", note), holder
        path = f"/v1/authorizations/{holder.id}"
        assert stage.pool.ask(holder.server, "DELETE", path).status == 204
    wait_for_exit(first, "lost", "lost")
    wait_for_progress(waiting)
    stage.finish(waiting)


def priced_with_an_alternative(stage: ScenarioPool):
    """A program pays for its first choice, gets its second, or waits for whichever is free."""
    first, second = stage.hold("sim/cad"), stage.hold("sim/cad")
    waiting = stage.start("sim/cad")
    wait_for_all(waiting, lambda h: h.said("queued") == [["1"]] and not h.steps, "is the next")
    stage.finish(first)
    wait_for_progress(waiting)
    for holder in first + waiting:
        assert holder.said("feature") == [[f"sim-{holder.name}"]], holder
        assert holder.said("paid") == [[str(2 * PRICE), f"units-{holder.name}"]], holder
    for holder in second:
        assert (holder.said("feature"), holder.said("paid")) == ([[f"cad-{holder.name}"]], [])
    stage.finish(second + waiting)


def asleep(stage: ScenarioPool):
    """After a sleep for longer than the ttl a program has a new seat, or does no further work."""
    lucky, unlucky = stage.hold("many"), stage.hold()
    for holder in lucky + unlucky:
        os.kill(holder.process.pid, signal.SIGSTOP)
    successors = stage.hold()
    wait_for_all(lucky, lambda h: h.id not in stage.held(), "its seat has expired")
    before = {holder: holder.steps for holder in unlucky}
    for holder in lucky + unlucky:
        os.kill(holder.process.pid, signal.SIGCONT)
    wait_for_exit(unlucky, "lost", "lost")
    for holder in unlucky:
        assert holder.steps <= before[holder] + 1, holder  # It may have slept within a step.
    wait_for_progress(lucky)
    wait_for_all(lucky, lambda h: h.said("resumed"), "is notified of its new seat")
    features = {line["feature"] for line in stage.held().values()}
    assert {f"many-{holder.name}" for holder in lucky} <= features
    stage.finish(lucky + successors)


def granting_server_killed(stage: ScenarioPool):
    """Programs work for ten ttl, and the server of each is killed meanwhile."""
    pool, holders = stage.pool, stage.hold()
    end = time.monotonic() + 10 * pool.ttl_s
    for server in {holder.server for holder in holders}:
        pool.kill(server)
        wait_for_all(holders, lambda h, server=server: h.server not in (server, ""), "has moved")
        pool.start(server)
        pool.wait_ready()
    while time.monotonic() < end:
        wait_for_progress(holders)
    assert len(stage.held()) == len(holders)
    stage.finish(holders)


def all_servers_killed(stage: ScenarioPool):
    """Programs are warned in time, work for no longer than the ttl, and end by themselves."""
    pool, holders = stage.pool, stage.hold("dialog")
    pool.kill(*pool.names)
    time.sleep(pool.ttl_s)
    before = {holder: holder.steps for holder in holders}
    wait_for_exit(holders, "lost", "lost")
    for holder in holders:
        assert holder.steps <= before[holder] + 1, holder
        assert any(0 < int(left) < pool.ttl_s * 1000 for (left,) in holder.said("warning")), holder


def ca_expires_soon(programs: dict[str, tuple[str, Path]], environ, directory: Path):
    """Programs with an old ca.crt are warned once, and keep working. It needs its own server."""
    with https_server(directory) as server, ExitStack() as cleanup:
        (file := directory / "old-ca.crt").write_text(server.ca_copy(10))
        environ = environ | {"LICRAFT_SERVERS": server.url, "LICRAFT_CA": str(file)}
        holders, arguments = [], ["cad", "any", str(PATIENCE_S)]
        for name, (command, at) in programs.items():
            holders.append(Holder(name, command, at, environ, arguments, directory / f"{name}.out"))
            cleanup.callback(holders[-1].process.wait)
            cleanup.callback(holders[-1].process.kill)
        wait_for_all(holders, lambda h: h.said("ca"), "is warned of the CA's expiry")
        wait_for_progress(holders)
        for holder in holders:
            assert holder.said("ca") == [["expiring", server.warning(file, 10)]], holder
            assert not holder.said("warning"), holder


def with_a_connection_file(programs: dict[str, tuple[str, Path]], environ, directory: Path):
    """Each program finds an HTTPS server, its token and its private CA with no licraft variable."""
    with https_server(directory, tokens=True) as server:
        text = format_connection(
            PoolConnection("acme", (server.url,), server.token, server.ca.cert)
        )
        # Wine sets APPDATA itself.
        profiles = Path(environ["WINEPREFIX"]).glob("drive_c/users/*/AppData/Roaming")
        environ = environ | {"XDG_CONFIG_HOME": str(directory)}
        arguments = ["cad", "any", str(PATIENCE_S)]
        with ExitStack() as cleanup:
            for base in (directory, *profiles):
                file = base / "licraft/licenses/acme.licraft"
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(text, "utf-16", newline="\r\n")
                cleanup.callback(file.unlink)
            for name, (command, at) in programs.items():
                holder = Holder(name, command, at, environ, arguments, directory / f"{name}.out")
                cleanup.callback(holder.process.wait)
                cleanup.callback(holder.process.kill)
                wait_for_progress([holder])


def through_a_proxy(programs: dict[str, tuple[str, Path]], environ, directory: Path):
    """Each program reaches an HTTPS server through the proxy that LICRAFT_PROXY names."""
    with https_server(directory) as server, run_tinyproxy(directory) as proxy:
        (file := directory / "trusted.crt").write_text(server.ca.cert)
        environ = environ | {"LICRAFT_SERVERS": server.url, "LICRAFT_CA": str(file)}
        environ["LICRAFT_PROXY"] = proxy.url
        arguments = ["cad", "any", str(PATIENCE_S)]
        for name, (command, at) in programs.items():
            tunnels = proxy.log.read_text().count("CONNECT localhost:")
            holder = Holder(name, command, at, environ, arguments, directory / f"{name}.out")
            try:
                wait_for_progress([holder])
            finally:
                holder.process.kill()
                holder.process.wait()
            assert proxy.log.read_text().count("CONNECT localhost:") > tunnels, holder
