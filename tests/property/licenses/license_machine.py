"""A state machine for license files and codes on three restarting servers, compared with an oracle.

It uses the real license managers and replicated state on real files. The Raft log is a list, and
time is virtual. Files and codes are installed, added, copied to disk, committed late or lost. For
each vendor, the file with the highest sequence number must win on every server, and the pool must
grant what the codes say.
"""

import asyncio
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from license_codes import CODES, KEYS, WRITTEN, of_one_vendor, some_rows, some_shares, written
from license_oracle import NOTHING, Code, File, LicenseOracle, Share
from support.state.pools import NAMES, TODAY, form, noon
from support.state.strategies import servers

from licraft.core.codec import encode_entry
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.licenses.license import LicenseFile
from licraft.core.log.commands import (
    Command,
    InstallLicense,
    LogEntry,
    Release,
    RenewLease,
    ReportLicenseConflict,
    ServerUp,
    unwrap_audited,
)
from licraft.core.log.events import LicenseChanged
from licraft.core.seats.borrow_types import LendLevel
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.errors import LicenseError, NotExecuted, OutcomeUnknown
from licraft.licensing.license_file import file_numbers
from licraft.server.config import ServerConfig
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.context import ServerContext
from licraft.server.license.manager import LicenseManager
from licraft.server.license.storage import backup_path
from licraft.testing import ManualClock
from licraft.testing.loop import VirtualLoop

POOL = "acme"
TURN_S = 0.5
SETTLED_S = 15.0

ahead = st.sampled_from([-1, 0, 0, 1, 1, 1, 2])
on_disk = st.sampled_from([-1, 0, 0, 0, 0, 1, 2])
"""How far ahead the sequence number of a file on a server's disk is. An equal number causes a
conflict.
"""
pools = st.sampled_from([None, None, POOL, POOL, POOL, "other"])
places = st.sampled_from(["given", "given", "copy"])


@dataclass
class Call:
    """An administrator's request to a server. `fates` has its outcomes in the log."""

    task: asyncio.Task[int]
    file: File | None = None
    code: Code | None = None
    share: Share = None
    refused: bool = False
    fates: list[tuple[str, File]] = field(default_factory=list)


class Server:
    """One server: its disk and, while it runs, its state and license manager."""

    def __init__(self, name: str, world: LicenseMachine, directory: Path):
        self.name, self.world = name, world
        self.directory, self.given = directory / name, directory / f"{name}.given"
        self.directory.mkdir()
        self.copy = self.directory / "license.yaml"
        self.keys = {"vendor"}
        self.connected = self.running = self.lossy = False
        self.sequence = self.applied = 0
        self.call: Call | None = None
        self.start()

    def start(self):
        """Start the process and apply the server's own log."""
        self.running = True
        self.pool = ReplicatedState()
        keys = tuple(KEYS[name].public for name in sorted(self.keys))
        config = ServerConfig(
            POOL, self.name, (), self.directory, vendor_keys=keys, license_file=self.given
        )
        way = self
        self.keeper = LicenseManager(
            ServerContext(config, ManualClock(), self.pool, None, way, None)
        )
        self.apply_to(self.applied)

    def stop(self):
        """As by `kill -9`."""
        self.running = self.connected = False
        call = self.call.task if self.call else None
        for task in (self.keeper._reconcile_task, self.keeper._sync_task, call):
            if task is not None:
                task.cancel()
        self.call = None

    def follow(self):
        """Catch up with the log. A server that was away for long gets a snapshot."""
        ahead = self.world.ahead
        if ahead is not None and ahead.state.index > self.pool.state.index + 3:
            self.pool.restore(ahead.state.index, ahead.snapshot())
            self.keeper.refresh()
        self.apply_to(len(self.world.log))
        self.applied = len(self.world.log)

    def apply_to(self, last: int):
        for index in range(self.pool.state.index + 1, last + 1):
            applied = self.pool.apply(index, self.world.log[index - 1])
            if any(isinstance(event, LicenseChanged) for event in applied.events):
                self.keeper.refresh()

    def submit(self, command: Command) -> asyncio.Future[CommandOutcome]:
        """Stand in for the function through which the license manager proposes commands."""
        future = self.world.loop.create_future()
        # The requester may be gone, in which case nobody reads the result.
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        # The server may propose the same file by itself, having found it on its disk.
        call = self.call if self.call and self.call.task is asyncio.current_task() else None
        self.world.loop.call_later(
            self.world.delay_s, self.arrive, self.keeper, command, call, future
        )
        return future

    def arrive(
        self,
        keeper: LicenseManager,
        command: Command,
        call: Call | None,
        future: asyncio.Future[CommandOutcome],
    ):
        """Append a command to the log, if its server is still running and connected."""
        if keeper is not self.keeper or not self.running:
            if not future.done():
                future.set_exception(OutcomeUnknown("the server is stopping"))
        elif self.lossy and not future.done():
            future.set_exception(NotExecuted("this server has come back"))
        elif not self.connected:
            self.world.loop.call_later(TURN_S, self.arrive, keeper, command, call, future)
        else:
            outcome = self.world.commit(self, command, call)
            if not future.done():
                future.set_result(outcome)


class LicenseMachine(RuleBasedStateMachine):
    """A pool of three, its log, and what its administrators do with license files."""

    def __init__(self):
        super().__init__()
        self.patch = pytest.MonkeyPatch()
        # Nobody cuts the power here: what is written counts as on disk.
        self.patch.setattr(os, "fsync", lambda _: None)
        self.loop = VirtualLoop()
        self.directory = Path(tempfile.mkdtemp(prefix="license-"))
        self.oracle = LicenseOracle(POOL, NAMES)
        self.log: list[bytes] = []
        self.ahead: ReplicatedState | None = None
        self.delay_s = 0.1
        self.files: dict[str, File] = {}
        self.renewals = 0
        self.knows = LATEST_STATE_VERSION
        self.servers = {name: Server(name, self, self.directory) for name in NAMES}

    @initialize(
        knows=st.sampled_from([1, LATEST_STATE_VERSION]),
        keys=st.sampled_from([("vendor",), tuple(KEYS)]),
    )
    def form(self, knows, keys):
        self.knows, self.oracle.first_release = knows, knows == 1
        for server in self.servers.values():
            server.connected = True
            server.keys = set(keys)
            self.reread(server)

        async def begin():
            self.put(form(pool=POOL))
            for name in NAMES:
                self.put(ServerUp(name, 1, 0.8, "nonce", knows))
                self.renew(name, 0)

        self.loop.run_until_complete(begin())

    def teardown(self):
        for server in self.servers.values():
            server.stop()
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()
        shutil.rmtree(self.directory)
        self.patch.undo()

    # -- the log ------------------------------------------------------------------------------

    def put(self, command: Command, by: str = "") -> CommandOutcome:
        """Commit a command; whoever is connected applies it."""
        entry = LogEntry(by, 1, 0, (command,))
        self.log.append(encode_entry(entry, self.knows))
        if self.ahead is None:
            self.ahead = ReplicatedState()
        (outcome,) = self.ahead.apply(len(self.log), self.log[-1]).outcomes
        for server in self.servers.values():
            if server.running and server.connected:
                server.follow()
        return outcome

    def commit(self, server: Server, command: Command, call: Call | None) -> CommandOutcome:
        """Commit a license manager's proposal, and check the outcome against the oracle."""
        plain = unwrap_audited(command)
        if isinstance(plain, ReportLicenseConflict):
            self.oracle.report_conflict(server.name, plain.sequence, contradicts=bool(plain.sha256))
            return self.put(command, server.name)
        assert isinstance(plain, InstallLicense)
        assert plain.base is not None
        text = plain.license.text
        base = self.oracle.history.get(plain.base, NOTHING)
        file, by_call = self.meant(plain.license, base, call)
        before = self.oracle.current
        fate = self.oracle.commit(file, plain.base)
        if fate == "done":
            self.files.setdefault(text, file)
        if call is not None and by_call:
            call.fates.append((fate, before))
        outcome = self.put(command, server.name)
        told = {"done": "done", "overtaken": "none"}.get(fate, "refused")
        assert str(outcome.effect) == told
        assert outcome.count == self.oracle.current.sequence
        return outcome

    def meant(self, license: LicenseFile, base: File, call: Call | None) -> tuple[File, bool]:
        """Return what the oracle says a server made from `base`, and whether it was for this
        request.
        """
        codes = [
            (found, code.distribution)
            for found, code in zip(
                re.findall("LIC1[.][.A-Za-z0-9_-]+", license.text), license.codes, strict=True
            )
        ]

        def is_it(file: File | None) -> bool:
            rows = [(WRITTEN[code.name], share) for code, share in file.rows] if file else []
            return (
                file is not None
                and (file.pool, file.sequence) == (license.pool, license.sequence)
                and rows == codes
                and [file.number(code.signer) for code, _ in file.rows] == file_numbers(license)
            )

        if call is not None:
            if call.code is not None:
                asked = self.oracle.with_code(base, call.code, call.share)
            else:
                assert call.file is not None
                asked = self.oracle.with_file(base, call.file)
            if asked is not None and is_it(asked):
                return asked, True
        found = (self.oracle.with_file(base, file) for file in list(self.files.values()))
        expected = [file for file in found if file is not None and is_it(file)]
        assert expected, "a server proposes a file that follows from none that it was given"
        return expected[0], False

    def renew(self, name: str, day: int):
        self.renewals += 1
        wall_s = noon(TODAY + timedelta(days=day))
        self.put(RenewLease(name, 1, self.renewals, {}, wall_s))
        self.oracle.report_day(name, day)

    def let_pass(self, seconds: float):
        """Advance time, and let the servers check their files."""

        async def turns():
            for _ in range(round(seconds / TURN_S)):
                for server in self.servers.values():
                    if server.running:
                        server.keeper.tick(has_lease=server.connected)
                await asyncio.sleep(TURN_S)

        self.loop.run_until_complete(turns())
        if self.loop.faults:
            raise self.loop.faults[0]
        for server in self.servers.values():
            if server.call and server.call.task.done():
                call, server.call = server.call, None
                self.judge(call)

    def judge(self, call: Call):
        """Check the response to an administrator's request."""
        fault = call.task.exception()
        if fault is None:
            self.judge_success(call, call.task.result())
            return
        fates = [fate for fate, _ in call.fates]
        if isinstance(fault, LicenseError):
            twins = [
                code
                for file in self.oracle.history.values()
                for code, _ in file.rows
                if call.code and code.id == call.code.id and code != call.code
            ]
            history = [NOTHING, *self.oracle.history.values()]
            older = fault.code == "stale_sequence" and any(
                call.file and self.oracle.with_file(file, call.file) is None for file in history
            )
            assert call.refused or fates[-1:] == [fault.code] or twins or older, fault
            return
        assert isinstance(fault, NotExecuted | OutcomeUnknown)
        assert "done" not in fates

    def judge_success(self, call: Call, number: int):
        assert not call.refused
        fates = [fate for fate, _ in call.fates]
        if call.file is not None:
            assert set(fates[:-1]) <= {"overtaken"}
            assert number >= call.file.sequence
            assert set(call.file.rows) <= set(self.oracle.history[number].rows)
            return
        assert call.code is not None
        assert any(code == call.code for code, _ in self.oracle.history[number].rows)
        if fates[-1:] == ["done"]:
            _, before = call.fates[-1]
            assert number == before.sequence + 1

    # -- administrators -----------------------------------------------------------------------

    def ask(self, server: Server, call: Callable[[], Coroutine[Any, Any, int]], **what: Any):
        async def begin():
            server.call = Call(asyncio.get_running_loop().create_task(call()), **what)

        self.loop.run_until_complete(begin())

    def file(self, sequence: int, pool: str | None, rows: tuple[tuple[Code, Share], ...]) -> File:
        """A file numbered `sequence` after the pool's; the same text is the same file."""
        made = File(pool, max(1, self.oracle.current.sequence + sequence), rows)
        self.files[written(made)] = made
        return made

    @rule(
        name=servers,
        sequence=ahead,
        pool=pools,
        rows=of_one_vendor | some_rows,
        settle=st.booleans(),
    )
    def install(self, name, sequence, pool, rows, settle):
        server = self.servers[name]
        if not server.running or server.call or not server.pool.state.is_formed:
            return
        file = self.file(sequence, pool, rows)
        refused = self.oracle.refuses(file, server.keys)
        text = written(file)
        # Forced, so that pools get files without a valid code too.
        self.ask(
            server, lambda: server.keeper.install(text, force=True), file=file, refused=refused
        )
        self.let_pass(3 * TURN_S if settle else 0.0)

    @precondition(lambda self: self.oracle.current.sequence)
    @rule(name=servers)
    def install_again(self, name):
        """The very file that the pool has, which is no conflict."""
        server, file = self.servers[name], self.oracle.current
        texts = [text for text, known in self.files.items() if known == file]
        if server.running and not server.call and server.pool.state.is_formed:
            refused = self.oracle.refuses(file, server.keys)
            self.ask(server, lambda: server.keeper.install(texts[0]), file=file, refused=refused)

    @rule(name=servers, code=st.sampled_from(CODES), share=some_shares, settle=st.booleans())
    def add_code(self, name, code, share, settle):
        server = self.servers[name]
        if not server.running or server.call or not server.pool.state.is_formed:
            return
        status = self.oracle.status(code)
        if not server.connected and status in ("expired", "not_started", "valid"):
            return  # What day it believes it is depends on when it was cut off.
        refused = code.signer not in server.keys or status in ("other_pool", "expired")
        self.ask(
            server,
            lambda: server.keeper.add_code(WRITTEN[code.name], share, None),
            code=code,
            share=share,
            refused=refused,
        )
        self.let_pass(3 * TURN_S if settle else 0.0)

    @rule(name=servers, place=places, sequence=on_disk, pool=pools, rows=of_one_vendor | some_rows)
    def put_on_disk(self, name, place, sequence, pool, rows):
        """Somebody gives a server a file, or a backup comes back while it is down."""
        server = self.servers[name]
        if place == "given" or not server.running:
            path = server.given if place == "given" else server.copy
            path.write_text(written(self.file(sequence, pool, rows)))

    @rule(name=servers)
    def take_away(self, name):
        self.servers[name].given.unlink(missing_ok=True)

    @rule(name=servers, keys=st.sampled_from([("vendor",), ("vendor", "stranger"), ("stranger",)]))
    def change_keys(self, name, keys):
        """Change the vendor keys with which a server verifies its files."""
        server = self.servers[name]
        if server.running and not server.call:
            server.keys = set(keys)
            self.reread(server)

    def reread(self, server: Server):
        async def read():
            server.keeper.reload([KEYS[key].public for key in sorted(server.keys)])

        self.loop.run_until_complete(read())

    # -- failures and time

    @rule(name=servers)
    def stop(self, name):
        self.servers[name].stop()

    @rule(name=servers, connected=st.booleans())
    def come(self, name, connected):
        """Start a server if necessary, and connect or disconnect it."""
        server = self.servers[name]

        async def follow():
            if not server.running:
                server.start()
            server.connected = connected
            if connected:
                server.follow()

        self.loop.run_until_complete(follow())

    @rule(name=servers, lossy=st.booleans())
    def lose(self, name, lossy):
        """Drop a server's proposals for a while."""
        self.servers[name].lossy = lossy

    @rule(delay_s=st.sampled_from([0.0, 0.1, 0.4, 1.1]), seconds=st.sampled_from([0.5, 2.0]))
    def wait(self, delay_s, seconds):
        self.let_pass(seconds)
        self.delay_s = delay_s

    @rule(name=servers, day=st.integers(0, 6))
    def day_passes(self, name, day):
        """A server reports the date on its clock, which may be wrong."""
        self.in_loop(lambda: self.renew(name, day))

    @rule()
    def give_back(self):
        """No seat is in use, so the servers release their excess seats."""
        assert self.ahead is not None
        for feature, pool in list(self.ahead.state.table.features.items()):
            for name, count in list(pool.allocations.items()):
                release = Release(feature, name, count, "", "", LendLevel.OFFERED, False, True)
                self.in_loop(partial(self.release, name, release))

    def release(self, name: str, command: Release):
        assert self.ahead is not None
        serial = self.ahead.state.servers[name].requests + 1
        self.log.append(encode_entry(LogEntry(name, 1, serial, (command,)), self.knows))
        self.ahead.apply(len(self.log), self.log[-1])
        for server in self.servers.values():
            if server.running and server.connected:
                server.follow()

    def in_loop(self, work: Callable[[], object]):
        async def run():
            work()

        self.loop.run_until_complete(run())

    @rule()
    def all_is_settled(self):
        """All servers are up, have checked their files, and have had time to report the result."""
        for name, server in self.servers.items():
            self.come(name, connected=True)
            server.lossy = False
        self.delay_s = 0.1
        for _ in range(2):
            for server in self.servers.values():
                self.reread(server)
            self.let_pass(SETTLED_S)
        current = self.oracle.current
        for server in self.servers.values():
            assert server.call is None
            given = self.meaning(server.given)
            follows = self.oracle.with_file(current, given)
            newer = follows is not None and follows.sequence > current.sequence
            assert (
                not newer
                or self.oracle.refuses(given, server.keys)
                or self.oracle.needs_force(given, follows)
            )
            text = server.pool.state.license.text
            if current.sequence:
                assert server.copy.exists()
                assert server.copy.read_text() == text
                assert self.files[text] == current
            found = [self.meaning(server.given), self.meaning(backup_path(server.copy))]
            contradicts = any(
                self.oracle.compare(file, current, server.keys) == "contradicts" for file in found
            )
            assert (server.name in self.oracle.conflicts) == contradicts
            assert (server.keeper.conflict is not None) == contradicts
            for feature in self.oracle.features():
                signers = {c.signer for c, _ in current.rows if c.feature == feature}
                assert server.keeper.is_verified(feature) == (signers <= server.keys)

    def meaning(self, path: Path) -> File:
        return self.files[path.read_text()] if path.exists() else NOTHING

    # -- invariants

    @invariant()
    def the_pool_has_the_greatest_file(self):
        for server in self.servers.values():
            if server.running:
                license = server.pool.state.license
                assert license.sequence >= (server.sequence if server.connected else 0)
                server.sequence = max(server.sequence, license.sequence)
            if server.running and server.connected:
                installed = [(c.id, c.count) for c in server.pool.state.license.codes]
                assert server.pool.state.license.sequence == self.oracle.current.sequence
                assert installed == [(c.id, c.count) for c, _ in self.oracle.current.rows]
                members = server.pool.state.servers.values()
                shown = {member.name for member in members if member.license_conflict}
                assert shown == self.oracle.conflicts

    @invariant()
    def it_grants_what_its_codes_say(self):
        if self.ahead is None:
            return
        state = self.ahead.state
        assert (state.pool_day - TODAY).days == self.oracle.day
        assert self.oracle.features() <= state.table.features.keys()
        for feature, pool in state.table.features.items():
            assert (pool.entitled, str(pool.status)) == self.oracle.grants(feature)
            assert pool.deployed >= pool.entitled
            assert pool.status != "valid" or pool.versions == self.oracle.versions(feature)
            wanted = self.oracle.shared_out(feature)
            if pool.status == "valid":
                kept = {n: seats for n, seats in (pool.target or {}).items() if seats}
                assert kept == {n: seats for n, seats in (wanted or {}).items() if seats}
