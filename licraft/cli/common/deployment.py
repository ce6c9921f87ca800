"""Gives the servers of a pool the files of its folder, so that the pool serves all the while.

All machines are looked at before any is changed. Begin reading at `Deployment.give`.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Sequence
from contextlib import suppress

import click

from licraft.cli.common.failures import NotPossible
from licraft.cli.common.folder_pool import FolderPool
from licraft.cli.common.machines import (
    Action,
    FromFolder,
    Installed,
    Machine,
    MachineFault,
    Shell,
    State,
)
from licraft.cli.common.next_steps import path, program
from licraft.cli.common.output import listed, printable, say
from licraft.configuration.addresses import is_loopback
from licraft.configuration.pool_folder import LOGIN, ROLES, FolderServer
from licraft.errors import PoolUnavailable, SettingsError
from licraft.machine.certificates import load_pair
from licraft.machine.processes import machine_of
from licraft.monitoring.credentials import Credentials, fingerprint
from licraft.monitoring.reload import ReloadStep, failures
from licraft.replication.peer_transport import PeerCredentials
from licraft.texts import headings, read_pem, read_text

_SERVING = ("serving", "recovering", "draining")
_START_S = 120.0
_RELOAD_S = 20.0
_ASK_S = 0.25
_LOOK_S = 2.0
_CERTIFICATES = ("peer_tls.ca", "peer_tls.cert", "api.tls.cert")


class Deployment:
    """Some servers of a pool, with their machines."""

    def __init__(self, pool: FolderPool, names: Sequence[str] = (), login: str = "") -> None:
        """Choose the servers with these `names`, or all; `login` is a pattern for ssh."""
        self._pool = pool
        kept = pool.folder / LOGIN
        self._login = login or (read_text(kept).strip() if kept.exists() else "")
        self._named = bool(names)
        self._shells: dict[str, Shell] = {}
        known = [server.name for server in pool.servers]
        if unknown := [name for name in names if name not in known]:
            raise NotPossible(
                f"{listed(unknown)}: the servers of the pool with files in {pool.folder} are"
                f" {listed(known)}"
            )
        self._servers = [s for s in pool.servers if s.name in names or not names]
        self._missed: dict[str, str] = {}
        """The reason for each server that does not get its files."""
        self._reloads_before: dict[str, int | None] = {}
        self.partly_reloaded: list[str] = []
        """The servers at which a step of a reload has failed."""
        if not names:
            for server in pool.strangers:
                say(f"{server.config} is left out: {server.name} is no server of the pool")
        for server in self._servers:
            for other in pool.servers:
                if other is not server and other.settings.own.peer == server.settings.own.peer:
                    raise NotPossible(
                        f"{server.name} and {other.name} have the same address: move the files of"
                        f" the removed one out of {pool.folder}"
                    )

    def look(self) -> list[Machine]:
        """Find the machines, the leader's last; raises MachineFault if none is reached."""
        absent = () if self._named else self._pool.missing
        self._missed = dict.fromkeys(absent, f"{self._pool.folder} has no configuration of it")
        found = []
        for server in reversed(self._servers):
            try:
                machine = self._machine(server)
            except MachineFault as fault:
                self._missed[server.name] = fault.message
                continue
            if machine.state is State.STOPPED and server.name in self._pool.states:
                self._missed[server.name] = (
                    "it runs, but neither as a service nor here from the folder: stop it, or give"
                    " it its files yourself"
                )
            else:
                found.append(machine)
        if not found:
            self.check_all_reached("nothing was changed")
        leader = self._pool.view.leader if self._pool.view else None
        return sorted(found, key=lambda machine: machine.server.name == machine_of(leader or ""))

    def check_all_reached(self, then: str) -> None:
        """Raise MachineFault if the last look has missed a server; `then` ends the message."""
        for name, reason in self._missed.items():
            say(f"{name}: {reason}")
        if self._missed:
            raise MachineFault(f"{listed(sorted(self._missed))} not reached: {then}")

    def give(
        self,
        *,
        start: bool = False,
        restart: bool = False,
        dry_run: bool = False,
        check: bool = True,
    ) -> None:
        """Give each server its files, and wait until it goes by them; raises MachineFault.

        With `start` servers are started that do not run; with `restart` the others are restarted,
        also where a reload would do. Without `check` the certificates may be faulty: others follow.
        """
        self._pool.read_authorities()
        machines = self.look()
        for machine in machines:
            _check(machine)
            if check:
                _check_certificates(machine.server)
        plan = {machine: self._action(machine, start, restart) for machine in machines}
        if dry_run:
            for machine, action in plan.items():
                _tell(machine, f"{action.value} (dry run)")
            self.check_all_reached("nothing was changed")
            return
        # In a pool that stands still no server serves until others have their files, too.
        states = [
            self._pool.states.get(m.server.name) for m in machines if m.state is State.RUNNING
        ]
        stands = all(states) and {*self._pool.states.values()}.isdisjoint(_SERVING)
        rolling = [m for m in machines if plan[m] is Action.RESTART and not stands]
        together = [machine for machine in machines if machine not in rolling]
        for machine in together:
            self._give(machine, plan[machine])
        running = {m.server.name for m in machines if plan[m] is not Action.COPY}
        majority = 2 * len(running | self._pool.states.keys()) > len(self._pool.servers)
        for machine in together:
            self._finish(machine, plan[machine], wait=majority)
        away = [*self._missed, *(m.server.name for m in together if plan[m] is Action.COPY)]
        if rolling and away and not self._named:
            waiting = [machine.server.name for machine in rolling]
            again = self._again(*waiting)
            self.check_all_reached(f"no server is restarted, unless it is named: {again}")
            raise MachineFault(f"{listed(away)} not running: restart the others by {again}")
        for machine in rolling:
            self._give(machine, Action.RESTART)
            self._finish(machine, Action.RESTART, wait=True)
        self.check_all_reached(f"the files are still to be given: {self._again(*self._missed)}")

    def _give(self, machine: Machine, action: Action) -> None:
        """Begin an action so that its result can be told from that of an earlier one."""
        if action is Action.RELOAD:
            self._count_reloads(machine.server)
        elif action is Action.RESTART and isinstance(machine, FromFolder):
            before = self._credentials(machine.server)

            def refusal() -> str:
                now = self._credentials(machine.server)
                refused = before and now and now.refused_restarts > before.refused_restarts
                return now.last_refusal if now and refused else ""

            machine.refusal = refusal
        machine.give(action)

    def _credentials(self, server: FolderServer) -> Credentials | None:
        with suppress(PoolUnavailable):
            return self._pool.credentials(server.name, server.settings.own.api)
        return None

    def _again(self, *names: str) -> str:
        words = (program(), "deploy", *names, "--dir", path(self._pool.folder, ""))
        return f"`{' '.join(words)}`"

    def _machine(self, server: FolderServer) -> Machine:
        here = FromFolder(server)
        login = self._login_of(server)
        if here.state is State.RUNNING or not (login or server.unit.exists()):
            return here
        others = [other for other in self._pool.servers if other is not server]
        shared = any(o.host == server.host or self._login_of(o) == login for o in others)
        return Installed(server, self._shells.setdefault(login, Shell(login)), shared=shared)

    def _login_of(self, server: FolderServer) -> str:
        """The destination for ssh; empty for this machine."""
        pattern = self._login or ("" if is_loopback(server.host) else "{host}")
        return pattern.replace("{name}", server.name).replace("{host}", server.host)

    @staticmethod
    def _action(machine: Machine, start: bool, restart: bool) -> Action:
        if machine.state is State.RUNNING:
            return Action.RESTART if restart or machine.outdated else Action.RELOAD
        # systemd reloads no server that waits for its pool.
        waits = machine.state is State.STARTING
        return Action.START if waits or (start and isinstance(machine, Installed)) else Action.COPY

    def _finish(self, machine: Machine, action: Action, *, wait: bool) -> None:
        """Wait for the end of an action if a majority runs, and tell it."""
        if action is Action.COPY and isinstance(machine, FromFolder):
            config = path(self._pool.folder, machine.server.config.name)
            _tell(machine, f"does not run here: {program()} run --config {config}")
        elif action is Action.COPY:
            _tell(machine, action.value)
        elif action is Action.RELOAD or wait:
            failed = self._wait(machine, reloads=action is Action.RELOAD)
            _tell(machine, f"{action.value} only in part" if failed else action.value)
            for step in failed:
                say(f"{machine.server.name}: {step}")
            self.partly_reloaded += [machine.server.name] if failed else []
        else:
            _tell(machine, f"{action.value}; it serves when more than half of the pool runs")

    def _count_reloads(self, server: FolderServer) -> None:
        """Note how often a machine's servers have reloaded, to recognize the next reload."""
        for name, url in self._pool.urls_of(server).items():
            self._reloads_before[name] = None
            with suppress(PoolUnavailable):
                told = self._pool.credentials(name, url)
                self._reloads_before[name] = told.reloads if told else None

    def _wait(self, machine: Machine, *, reloads: bool) -> list[ReloadStep]:
        """Wait until a server goes by its files, and after a start until it serves.

        Returns the failed steps of a reload that did apply the tokens and certificates.
        """
        look_s = time.monotonic() + _LOOK_S
        deadline_s = time.monotonic() + (_RELOAD_S if reloads else _START_S)
        while time.monotonic() < deadline_s:
            reason, steps = self._unfinished(machine.server, reloads=reloads)
            if reloads and not reason:
                return steps
            if steps:
                break  # The reload is over, and waiting would change nothing.
            if not reloads and (not reason or time.monotonic() > look_s):
                state, look_s = machine.state_now(), time.monotonic() + _LOOK_S
                if state is State.FAILED:
                    reason = "it has ended"
                    break
                if state is State.RUNNING and not reason:
                    return []
                if not reason:  # The further servers of its machine may take a while.
                    reason = f"it is {state.value}"
                    time.sleep(_LOOK_S / 2)
            time.sleep(_ASK_S)
        for line in machine.last_words().splitlines():
            say(f"{machine.server.name}: {line}")
        failed = "has not read its files" if reloads else "does not serve"
        raise MachineFault(
            f"{machine.server.name} {failed}: {reason}. No further server is restarted: mend it,"
            f" then {self._again()}"
        )

    def _unfinished(self, server: FolderServer, *, reloads: bool) -> tuple[str, list[ReloadStep]]:
        """Why a server is not known to go by the folder's files yet, and its failed reload steps.

        The reason is empty if it does.
        """
        urls = self._pool.urls_of(server)
        failed: list[ReloadStep] = []
        try:
            for name, url in urls.items() if reloads else [*urls.items()][:1]:
                if (told := self._pool.credentials(name, url)) is None:
                    continue
                if reloads and (before := self._reloads_before.get(name)) is not None:
                    if told.reloads == before:
                        return "it has not finished the reload", []
                    failed += [step for step in failures(told.last_reload) if step not in failed]
                if reason := _difference(server, told):
                    return reason, failed
        except PoolUnavailable as fault:
            return str(fault), []
        if reloads:
            return "", failed
        view = self._pool.view_of(server)
        state = view.state if view else "silent"
        return "" if state in _SERVING else f"its state is {state}", []


def _tell(machine: Machine, outcome: str) -> None:
    given = f"got {listed(machine.changed, 4)}; " if machine.changed else ""
    click.echo(printable(f"{machine.server.name}: {given}{outcome}"))


def _difference(server: FolderServer, told: Credentials) -> str:
    """The first file of the folder that a server does not use; empty if it uses all."""
    files = server.files()
    for key in _CERTIFICATES:
        file = files.get(key)
        if file and file.exists() and told.certificates.get(key) != fingerprint(read_pem(file)):
            return "; ".join(told.faults) or f"it uses another {file.name}"
    for role in ROLES:
        wanted = {*map(fingerprint, server.tokens(role))}
        if not wanted:
            continue
        # A server ignores headings that it has not accepted before.
        odd = len(headings(read_text(files[f"tokens.{role}"]), role))
        needed = {*map(fingerprint, server.tokens(role)[: -odd or None])}
        if not needed <= {t.fingerprint for t in told.tokens if t.role == role} <= wanted:
            return "; ".join(told.faults) or f"it accepts other {role} tokens"
    return ""


def _check(machine: Machine) -> None:
    """Refuse files with which a server would fail, or that it must not get."""
    server = machine.server
    files = {key: file for key, file in server.files().items() if file.exists()}
    source = str(server.config)
    if isinstance(machine, Installed):
        secret = server.config.with_name("ca.key")
        for key, file in files.items():
            if secret.exists() and secret.read_bytes().strip() in file.read_bytes():
                raise SettingsError(
                    source, [f"`{key}` has the key of ca.key, which no server gets"]
                )
        for key, file in server.files().items():
            if file in machine.lacking and not key.startswith("vendor_keys"):
                raise SettingsError(source, [f"`{key}`: {file} does not exist"])
            if file in machine.lacking:
                say(f"{file} does not exist: {server.name} grants no seats of that vendor")
    admin, client = server.tokens("admin"), server.tokens("client")
    for role, tokens in (("admin", admin), ("client", client)):
        if f"tokens.{role}" in files and not tokens:
            raise SettingsError(source, [f"`tokens.{role}` is empty: `licraft token new {role}`"])
    if {*admin} & {*client}:
        raise SettingsError(source, ["`tokens`: both files hold the same token"])


def _check_certificates(server: FolderServer) -> None:
    """Refuse certificates that do not fit their keys, or that the other servers would refuse."""
    files = {key: file for key, file in server.files().items() if file.exists()}
    source = str(server.config)
    if {"api.tls.cert", "api.tls.key"} <= files.keys():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        load_pair(context, source, files["api.tls.cert"], files["api.tls.key"])
    if {"peer_tls.ca", "peer_tls.cert", "peer_tls.key"} <= files.keys():
        try:
            PeerCredentials(*(files[f"peer_tls.{key}"] for key in ("ca", "cert", "key"))).check()
        except SettingsError as fault:
            problems = [*fault.problems, "`licraft renew` makes new certificates"]
            raise SettingsError(source, problems) from fault
