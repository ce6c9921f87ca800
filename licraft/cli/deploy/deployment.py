"""Rolling deployment of a pool directory's files, without interrupting service.

Every machine is inspected before any machine is changed. The entry point is `Deployment.run`.
"""

import ssl
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import click

from licraft.cli.common.rolling_upgrade import explain_no_rolling_upgrade
from licraft.cli.common.terminal.errors import DENIED, CommandError
from licraft.cli.common.terminal.next_steps import licraft_shell_command, quote_path
from licraft.cli.common.terminal.output import join_names, print_message, sanitize_for_terminal
from licraft.cli.deploy.installation import PROGRAM
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.deploy.root_shell import DeployError, RootShell
from licraft.cli.deploy.server_log import list_log_messages
from licraft.cli.deploy.services import LOG_TAIL_LINES, ProcessState
from licraft.cli.deploy.targets import (
    DeployAction,
    DeployTarget,
    InstalledTarget,
    LocalTarget,
)
from licraft.config.addresses import is_loopback
from licraft.core.state_version import OLDEST_SERVED_VERSION
from licraft.errors import PoolUnavailable, SettingsError
from licraft.provisioning import windows_layout
from licraft.provisioning.archive import find_own_archive
from licraft.provisioning.external_certificates import has_external_certificate
from licraft.provisioning.pool_directory import ROLES, SSH_LOGIN_FILE, ConfiguredServer
from licraft.replication.peer_credentials import PeerCredentials
from licraft.reports.numpy_support import OLD_CPU_PROBLEM
from licraft.schema.config_reload import ReloadStep, failed_steps
from licraft.schema.credentials import Credentials, fingerprint
from licraft.system.certificates import load_certificate_and_key
from licraft.system.own_addresses import is_own_host
from licraft.system.server_process_names import parse_machine_name
from licraft.util.text_input import find_heading_lines, read_pem, read_text

_SERVING_STATES = ("serving", "recovering", "draining", "witness")
_START_TIMEOUT_S = 120.0
_RELOAD_TIMEOUT_S = 20.0
_API_POLL_INTERVAL_S = 0.25
_PROCESS_POLL_INTERVAL_S = 2.0
_CERTIFICATE_KEYS = ("peer_tls.ca", "peer_tls.cert", "api.tls.cert")


overwrite_option = click.option(
    "--overwrite",
    metavar="NAME",
    multiple=True,
    help="Replace the files that were edited on this server's machine, and keep a copy of each. "
    "Repeat it for more servers.",
)


class DeployRefusedError(click.ClickException):
    """A refusal, before any change, because edited files or seats would be lost."""

    exit_code = DENIED


class Deployment:
    """A deployment of configuration, certificates and tokens to a pool's servers."""

    def __init__(
        self,
        pool: ManagedPool,
        names: Sequence[str] = (),
        login: str = "",
        archive: Path | None = None,
        upgrade: bool = False,
        *,
        overwrite: Sequence[str] = (),
    ) -> None:
        """Prepare a deployment to the servers in `names`, or to all servers if it is empty.

        `login` is a pattern for each server's ssh destination, such as `admin@{host}`. The
        unpacked `archive`, by default this process's own, is installed on the machines that have no
        licraft, and with `upgrade` on all. Only the servers in `overwrite` may lose edited files.
        """
        self._archive = archive or find_own_archive()
        self._upgrade = upgrade
        if upgrade and not self._archive:
            raise CommandError(
                "this licraft does not run from an archive: use --archive FILE. The archive has "
                "its own Python, so the servers need none"
            )
        self.retry_options = ["--upgrade"] if upgrade else []
        """The options that a command needs to continue this deployment."""
        self._pool = pool
        kept = pool.directory / SSH_LOGIN_FILE
        self._login = login or (read_text(kept).strip() if kept.exists() else "")
        self._has_explicit_names = bool(names)
        self._shells: dict[str, RootShell] = {}
        self._may_overwrite = set(overwrite)
        known = [server.name for server in pool.servers]
        if unknown := [name for name in (*names, *overwrite) if name not in known]:
            raise CommandError(
                f"{join_names(unknown)}: unknown server; the pool's servers with files in "
                f"{pool.directory} are {join_names(known)}"
            )
        self._servers = [s for s in pool.servers if s.name in names or not names]
        self._skipped: dict[str, str] = {}
        """The servers that will not receive their files, with the reason for each."""
        self._reloads_before: dict[str, int | None] = {}
        self.partly_reloaded: list[str] = []
        """The servers on which at least one reload step failed."""
        self.check_start: Callable[[ConfiguredServer], None] = lambda _: None
        """A hook that raises DeployError if it knows why a server will not start."""
        self.checks_cpu = True
        """Whether to warn of a machine on which the archive cannot compute usage reports."""
        if not names:
            for server in pool.non_members:
                print_message(
                    f"skipping {server.config}: {server.name} is not a member of the pool"
                )
        for server in self._servers:
            for other in pool.servers:
                if (
                    other is not server
                    and other.settings.own_server_entry.peer
                    == server.settings.own_server_entry.peer
                ):
                    raise CommandError(
                        f"{server.name} and {other.name} have the same address: move the removed "
                        f"server's files out of {pool.directory}"
                    )

    def inspect_machines(self) -> list[DeployTarget]:
        """Inspect the servers' machines and return them with the leader's machine last.

        Raise DeployError if no machine can be reached, and DeployRefusedError if a deployment would
        lose something. Call this before changing the pool directory.
        """
        absent = () if self._has_explicit_names else self._pool.unconfigured
        self._skipped = dict.fromkeys(
            absent, f"{self._pool.directory} has no configuration file for this server"
        )
        found = []
        for server in reversed(self._servers):
            try:
                target = self._inspect_machine(server)
            except DeployError as error:
                self._skipped[server.name] = error.message
                continue
            if target.state is ProcessState.STOPPED and server.name in self._pool.states:
                self._skipped[server.name] = _explain_unmanaged_server(target)
            else:
                found.append(target)
        if not found:
            self.require_all_servers_reached("nothing was changed")
        self._require_no_edits(found)
        moving = [target.server.name for target in found if target.changes_url]
        if len(moving) > 1 and not self._has_explicit_names:
            raise DeployRefusedError(
                f"{join_names(moving)} would get new URLs within seconds, and applications could "
                "lose their seats. Nothing was changed. Deploy to one server at a time, and wait "
                f"for one ttl after each, or else run {self._format_retry_command(*moving)}"
            )
        leader = self._pool.view.leader if self._pool.view else None
        return sorted(
            found, key=lambda target: target.server.name == parse_machine_name(leader or "")
        )

    def _require_no_edits(self, targets: list[DeployTarget]) -> None:
        edited = [t for t in targets if t.edited_files and t.server.name not in self._may_overwrite]
        for target in edited:
            for path in target.edited_files:
                print_message(f"{target.server.name}: {path} was edited or installed by hand")
        if edited:
            options = " ".join(f"--overwrite {target.server.name}" for target in edited)
            raise DeployRefusedError(
                f"no file was replaced. Copy the edited files to {self._pool.directory}, or "
                f"discard them with {options}"
            )
        # A file that was installed by hand may differ once the caller has changed its original.
        self._may_overwrite.update(target.server.name for target in targets)

    def require_all_servers_reached(self, consequence: str) -> None:
        """Raise DeployError if `inspect_machines` could not reach every server.

        `consequence` is appended to the error message.
        """
        for name, reason in self._skipped.items():
            print_message(f"{name}: {reason}")
        if self._skipped:
            raise DeployError(f"{join_names(sorted(self._skipped))} not reached: {consequence}")

    def run(
        self,
        *,
        start: bool = False,
        restart: bool = False,
        dry_run: bool = False,
        check: bool = True,
    ) -> None:
        """Copy each server's files, and wait until the server uses them.

        Raise DeployError on failure. `start` also starts servers that are not running. `restart`
        restarts running servers even where a reload would be enough. `check=False` skips
        certificate validation, for callers that deploy further certificates afterward.
        """
        self._pool.reload_ca_certificates()
        machines = self.inspect_machines()
        for machine in machines:
            _validate_files(machine)
            if check:
                validate_certificates(machine.server)
        plan = {
            machine: self._choose_deploy_action(machine, start, restart) for machine in machines
        }
        self._prepare_installations(machines, upload=not dry_run)
        if dry_run:
            for machine, action in plan.items():
                _print_outcome(machine, f"{action.value} (dry run)")
            self.require_all_servers_reached("nothing was changed")
            return
        # In a stalled pool no server can serve until the others have their files too, so a rolling
        # restart would never finish.
        states = [
            self._pool.states.get(m.server.name)
            for m in machines
            if m.state is ProcessState.RUNNING
        ]
        stands = all(states) and {*self._pool.states.values()}.isdisjoint(_SERVING_STATES)
        rolling = [m for m in machines if plan[m] is DeployAction.RESTART and not stands]
        together = [machine for machine in machines if machine not in rolling]
        for machine in together:
            self._begin_deploy_action(machine, plan[machine])
        running = {m.server.name for m in machines if plan[m] is not DeployAction.COPY}
        majority = 2 * len(running | self._pool.states.keys()) > len(self._pool.servers)
        for machine in together:
            self._finish_deploy_action(machine, plan[machine], wait=majority)
        away = [*self._skipped, *(m.server.name for m in together if plan[m] is DeployAction.COPY)]
        if rolling and away and not self._has_explicit_names:
            waiting = [machine.server.name for machine in rolling]
            again = self._format_retry_command(*waiting)
            self.require_all_servers_reached(
                f"no server was restarted; to restart them anyway, name them: {again}"
            )
            raise DeployError(
                f"{join_names(away)} not running: to restart the other servers anyway, run {again}"
            )
        for machine in rolling:
            self._begin_deploy_action(machine, DeployAction.RESTART)
            self._finish_deploy_action(machine, DeployAction.RESTART, wait=True)
        self.require_all_servers_reached(
            f"to deploy the remaining files, run {self._format_retry_command(*self._skipped)}"
        )

    def _prepare_installations(self, machines: list[DeployTarget], *, upload: bool) -> None:
        """Check and upload the archive for all machines, before any server is stopped."""
        releases = [each.installation.release.info for each in machines if each.installation]
        is_after_1_2 = any(each.state_version > OLDEST_SERVED_VERSION for each in releases)
        if is_after_1_2 and (reason := explain_no_rolling_upgrade(self._pool.view)):
            raise DeployError(f"{reason}; no server was changed")
        versions = [server.version for server in self._pool.view.servers] if self._pool.view else []
        try:
            for machine in machines:
                if self._upgrade and not machine.is_upgradable:
                    raise DeployError(
                        f"it is not a systemd service that runs {PROGRAM}: upgrade it in the way "
                        "that it was installed. A virtual environment needs Python 3.15 (see "
                        "docs/operate/upgrading.rst)"
                    )
                if machine.installation:
                    machine.installation.check_suitable(versions)
                    if self.checks_cpu and machine.installation.has_old_cpu:
                        print_message(f"{machine.server.name}: {OLD_CPU_PROBLEM}")
            for machine in machines:
                if machine.installation and upload:
                    print_message(f"{machine.server.name}: copying the archive")
                    machine.installation.upload()
        except DeployError as error:
            prefix = f"{machine.server.name}: "
            reason = error.message.removeprefix(prefix)
            raise DeployError(f"{prefix}{reason}; no server was changed") from None

    def _begin_deploy_action(self, target: DeployTarget, action: DeployAction) -> None:
        """Copy a server's files to its machine and begin `action`, such as a reload or restart.

        A server counts its reloads and the restarts that it refused. The relevant count is recorded
        first, so that a later increase shows that the server has reloaded or has refused to
        restart.
        """
        if action is DeployAction.RELOAD:
            self._record_reload_counts(target.server)
        elif action is DeployAction.RESTART and isinstance(target, LocalTarget):
            before = self._try_fetch_credential_fingerprints(target.server)

            def refusal() -> str:
                now = self._try_fetch_credential_fingerprints(target.server)
                refused = before and now and now.refused_restarts > before.refused_restarts
                return now.last_refusal if now and refused else ""

            target.fetch_restart_refusal = refusal
        target.apply_action(action)

    def _try_fetch_credential_fingerprints(self, server: ConfiguredServer) -> Credentials | None:
        with suppress(PoolUnavailable):
            return self._pool.fetch_credential_fingerprints(
                server.name, server.settings.own_server_entry.api
            )
        return None

    def _format_retry_command(self, *names: str) -> str:
        words = (
            licraft_shell_command(),
            "deploy",
            *names,
            *self.retry_options,
            "--dir",
            quote_path(self._pool.directory, ""),
        )
        return f"`{' '.join(words)}`"

    def _inspect_machine(self, server: ConfiguredServer) -> DeployTarget:
        is_setups = self._pool.directory.resolve() == windows_layout.POOL_DIR.resolve()
        if sys.platform == "win32" and is_setups and is_own_host(server.host):
            from licraft.cli.deploy.windows_target import WindowsTarget

            return WindowsTarget(server)
        local = LocalTarget(server)
        login = self._ssh_destination(server)
        if local.state is ProcessState.RUNNING or not (login or server.unit_path.exists()):
            return local
        others = [other for other in self._pool.servers if other is not server]
        shared = any(o.host == server.host or self._ssh_destination(o) == login for o in others)
        if login not in self._shells:
            self._shells[login] = _open_root_shell(server.host, login)
        return InstalledTarget(
            server, self._shells[login], shared=shared, archive=self._archive, upgrade=self._upgrade
        )

    def _ssh_destination(self, server: ConfiguredServer) -> str:
        """Return the ssh destination for `server`, or "" if it needs none, being on loopback."""
        pattern = self._login or ("" if is_loopback(server.host) else "{host}")
        return pattern.replace("{name}", server.name).replace("{host}", server.host)

    @staticmethod
    def _choose_deploy_action(target: DeployTarget, start: bool, restart: bool) -> DeployAction:
        if target.state is ProcessState.RUNNING:
            restarts = restart or target.needs_restart or target.installation
            return DeployAction.RESTART if restarts else DeployAction.RELOAD
        # systemd cannot reload a server that is still waiting for its pool.
        waits = target.state is ProcessState.STARTING
        starts = waits or (start and target.service.can_start)
        return DeployAction.START if starts else DeployAction.COPY

    def _finish_deploy_action(
        self, target: DeployTarget, action: DeployAction, *, wait: bool
    ) -> None:
        """Wait for a server to finish its reload or start, and print the outcome.

        A reload is always awaited. A start or restart is awaited only if `wait` is true.
        """
        if action is DeployAction.COPY and isinstance(target, LocalTarget):
            config = quote_path(self._pool.directory, target.server.config.name)
            _print_outcome(
                target,
                f"not running on this machine; start it with: {licraft_shell_command()} run "
                f"--config {config}",
            )
        elif action is DeployAction.COPY:
            _print_outcome(target, action.value)
        elif action is DeployAction.RELOAD or wait:
            failed = self._wait_until_files_in_use(target, reloads=action is DeployAction.RELOAD)
            if not target.has_current_marker:
                view = self._pool.fetch_pool_status(target.server)
                if view is not None and view.pool_key:
                    target.install_marker()
            if target.installation:
                target.installation.remove_old_releases()
            _print_outcome(target, f"only partly {action.value}" if failed else action.value)
            for step in failed:
                print_message(f"{target.server.name}: {step}")
            self.partly_reloaded += [target.server.name] if failed else []
        else:
            _print_outcome(
                target,
                f"{action.value}; it will serve once more than half of the pool's servers are "
                "running",
            )

    def _record_reload_counts(self, server: ConfiguredServer) -> None:
        """Record each server process's reload counter, so that the next reload is detected."""
        for name, url in self._pool.process_urls(server).items():
            self._reloads_before[name] = None
            with suppress(PoolUnavailable):
                reported = self._pool.fetch_credential_fingerprints(name, url)
                self._reloads_before[name] = reported.reloads

    def _wait_until_files_in_use(self, target: DeployTarget, *, reloads: bool) -> list[ReloadStep]:
        """Wait until a server uses the files that were just deployed to it.

        If the server was started or restarted, also wait until it is serving.

        Return the steps of the server's reload that failed, normally none. For example, a server
        may load its new access tokens and certificates but fail to reload another file.
        """
        look_s = time.monotonic() + _PROCESS_POLL_INTERVAL_S
        deadline_s = time.monotonic() + (_RELOAD_TIMEOUT_S if reloads else _START_TIMEOUT_S)
        while time.monotonic() < deadline_s:
            reason, steps = self._check_files_in_use(target.server, reloads=reloads)
            if reloads and not reason:
                return steps
            if steps:
                break  # The reload has finished, so waiting longer would not help.
            if not reloads and (not reason or time.monotonic() > look_s):
                if reason:
                    self.check_start(target.server)
                state = target.service.poll_state()
                look_s = time.monotonic() + _PROCESS_POLL_INTERVAL_S
                if state is ProcessState.FAILED:
                    reason = "the process exited"
                    break
                if state is ProcessState.RUNNING and not reason:
                    return []
                if not reason:  # The machine's additional server processes may need more time.
                    reason = f"it is {state.value}"
                    time.sleep(_PROCESS_POLL_INTERVAL_S / 2)
            time.sleep(_API_POLL_INTERVAL_S)
        for line in list_log_messages(target.service.read_log())[-LOG_TAIL_LINES:]:
            print_message(f"{target.server.name}: {line}")
        if target.installation and self._upgrade:
            back = f"{licraft_shell_command()} deploy {target.server.name} --archive OLD_ARCHIVE"
            print_message(f"to roll back, run `{back}` (docs/operate/upgrading.rst)")
        failed = "has not loaded its new files" if reloads else "is not serving"
        raise DeployError(
            f"{target.server.name} {failed}: {reason}. No more servers will be restarted: fix "
            f"the problem, then run {self._format_retry_command()}"
        )

    def _check_files_in_use(
        self, server: ConfiguredServer, *, reloads: bool
    ) -> tuple[str, list[ReloadStep]]:
        """Check whether a server uses the deployed files yet.

        Return a message that says what is still pending ("" if nothing is), and the steps of the
        server's reload that failed.
        """
        urls = self._pool.process_urls(server)
        failed: list[ReloadStep] = []
        try:
            for name, url in urls.items() if reloads else [*urls.items()][:1]:
                reported = self._pool.fetch_credential_fingerprints(name, url)
                if reloads and (before := self._reloads_before.get(name)) is not None:
                    if reported.reloads == before:
                        return "it has not finished the reload", []
                    failed += [
                        step for step in failed_steps(reported.last_reload) if step not in failed
                    ]
                if reason := _describe_credential_mismatch(server, reported):
                    return reason, failed
        except PoolUnavailable as error:
            return str(error), []
        if reloads:
            return "", failed
        view = self._pool.fetch_pool_status(server)
        state = view.state if view else "unknown (no response)"
        return "" if state in _SERVING_STATES else f"its state is {state}", []


def _explain_unmanaged_server(target: DeployTarget) -> str:
    if sys.platform != "linux" and isinstance(target, LocalTarget):
        return (
            "only on Linux can this command reload a local server: stop the server and repeat "
            "the command, or name its machine with `licraft deploy --ssh LOGIN`"
        )
    return (
        "the server is running, but neither as a service nor locally from the pool directory: "
        "stop it, or copy its files manually"
    )


def _open_root_shell(host: str, login: str) -> RootShell:
    """Return a shell on a server's machine, without ssh if that is this machine.

    A loopback address says nothing about the machine: with a login, it is that of the login.
    """
    if sys.platform != "linux" or is_loopback(host) or not is_own_host(host):
        return RootShell(login)
    errors = []
    for shell in (RootShell(""), RootShell(login)):  # A user without sudo may have root's ssh key.
        try:
            shell.run(":")
        except DeployError as error:
            errors.append(error)
        else:
            return shell
    raise errors[0]


def _print_outcome(target: DeployTarget, outcome: str) -> None:
    given = f"updated {join_names(target.changed_files, 4)}; " if target.changed_files else ""
    if target.installation:
        given = f"installed licraft {target.installation.release.info.version}; {given}"
    click.echo(sanitize_for_terminal(f"{target.server.name}: {given}{outcome}"))


def _describe_credential_mismatch(server: ConfiguredServer, reported: Credentials) -> str:
    """Describe the first certificate or token file that a server is not using yet.

    Return "" if the server uses all of them.
    """
    files = server.referenced_files()
    for key in _CERTIFICATE_KEYS:
        file = files.get(key)
        if file and file.exists() and reported.certificates.get(key) != fingerprint(read_pem(file)):
            return "; ".join(reported.faults) or f"it is using a different {file.name}"
    for role in ROLES:
        wanted = {*map(fingerprint, server.read_tokens(role))}
        if not wanted:
            continue
        # A server ignores heading-like lines in a token file unless it has accepted them before.
        odd = len(find_heading_lines(read_text(files[f"tokens.{role}"]), role))
        needed = {*map(fingerprint, server.read_tokens(role)[: -odd or None])}
        if not needed <= {t.fingerprint for t in reported.tokens if t.role == role} <= wanted:
            return "; ".join(reported.faults) or f"it accepts different {role} tokens"
    return ""


def _validate_files(target: DeployTarget) -> None:
    """Raise SettingsError if a server's files are unusable or include the CA's private key."""
    server = target.server
    files = {key: file for key, file in server.referenced_files().items() if file.exists()}
    source = str(server.config)
    if isinstance(target, InstalledTarget):
        secret = server.config.with_name("ca.key")
        for key, file in files.items():
            if secret.exists() and secret.read_bytes().strip() in file.read_bytes():
                raise SettingsError(
                    source,
                    [
                        f"`{key}` contains the private key from ca.key, which must not be "
                        "copied to a server"
                    ],
                )
        for key, file in server.referenced_files().items():
            if file in target.missing_files and not key.startswith("vendor_keys"):
                raise SettingsError(source, [f"`{key}`: {file} does not exist"])
            if file in target.missing_files:
                print_message(
                    f"{file} does not exist: {server.name} will not grant seats from that vendor"
                )
    admin = server.read_tokens("admin")
    client = server.read_tokens("client")
    for role, tokens in (("admin", admin), ("client", client)):
        if f"tokens.{role}" in files and not tokens:
            raise SettingsError(
                source, [f"`tokens.{role}` is empty: run `licraft token new {role}`"]
            )
    if {*admin} & {*client}:
        raise SettingsError(source, ["`tokens`: both files hold the same token"])


def validate_certificates(server: ConfiguredServer) -> None:
    """Raise SettingsError if a certificate does not match its key or peers would reject it."""
    files = {key: file for key, file in server.referenced_files().items() if file.exists()}
    source = str(server.config)
    if {"api.tls.cert", "api.tls.key"} <= files.keys():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        load_certificate_and_key(context, source, files["api.tls.cert"], files["api.tls.key"])
    if {"peer_tls.ca", "peer_tls.cert", "peer_tls.key"} <= files.keys():
        try:
            paths = (files[f"peer_tls.{key}"] for key in ("ca", "cert", "key"))
            loaded = PeerCredentials(*paths).load()
            loaded.verify_certificate()
            problem = loaded.find_name_problem(server.name, [server.host])
            if problem and len(server.settings.servers) > 1:
                raise SettingsError(source, [problem])
        except SettingsError as error:
            advice = "run `licraft renew` to create new certificates"
            if has_external_certificate(server, "peer_tls"):
                advice = "get a new certificate from the CA that issued this one"
            raise SettingsError(source, [*error.problems, advice]) from error
