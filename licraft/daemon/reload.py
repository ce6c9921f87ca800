"""Reloading of a running server's configuration, tokens, certificates and license.

A reload runs when an administrator requests it, or when files change. Files are read in threads, so
that a hanging file system does not stall the event loop.

This module also checks whether the server could restart with its current files.
"""

import asyncio
import enum
import errno
import logging
import os
import socket
import time
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from pathlib import Path

from licraft.alerts.alerts import make_alert
from licraft.api.server import ApiServer
from licraft.config.addresses import HostPort, parse_address
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.daemon.config_alerts import find_exposed_secrets, find_likely_mistakes
from licraft.daemon.file_watcher import FileSnapshot, FileWatcher, list_watched_files, take_snapshot
from licraft.daemon.token_files import (
    ROLES,
    AccessTokens,
    ends_within_known_token,
    may_end_within_token,
)
from licraft.errors import LicenseError, LicraftError, SettingsError, TextError
from licraft.licensing.keys import load_trusted_keys
from licraft.licensing.license_checks import unusable_file_error
from licraft.licensing.license_file import (
    explain_local_license,
    explain_wrong_license,
    parse_license_file,
)
from licraft.replication.peer_credentials import LoadedPeerCredentials, PeerCredentials
from licraft.schema.config_reload import FAILED, OK, SKIPPED, ReloadStep, failed_steps
from licraft.schema.credentials import fingerprint
from licraft.schema.pool import Concern
from licraft.server.health.channels import build_usable_channels
from licraft.server.ldap_settings import build_usable_directory
from licraft.server.license.merge import FileComparison, compare_with_installed
from licraft.server.license.storage import read_license_text
from licraft.server.lifecycle import RunningServer
from licraft.system.certificate_checks import check_https_certificate, find_validity_problem
from licraft.system.certificates import CertificateExpiryMonitor, parse_certificate_chain, read_pem
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.util.text_input import to_safe_line
from licraft.util.value_parsing import parse_pool_url

log = logging.getLogger("licraft")

GRACE_S = 60.0
"""How long changed files may look incomplete before the server stops waiting for the rest."""
_EXPIRY_CHECK_INTERVAL_S = 600.0
_NOT_CONFIGURED = SKIPPED, "not configured"
_ALERT_STEPS = {
    **{f"tokens.{role}": "tokens" for role in ROLES},
    "api.tls": "api_certificate",
    "peer_tls": "peer_certificates",
}
"""Maps reload steps to the step names in alerts, which are part of an alert's identity."""

type _StepResult = tuple[str, str]
"""The status of a reload step and its detail message."""


class _Trigger(enum.Enum):
    """Why files are reloaded, which determines how far they are trusted to be complete."""

    REQUEST = enum.auto()
    """An administrator has asked for it, so the files are as intended."""
    CHANGE = enum.auto()
    """Files have changed. Anything that could lock clients out waits, and failures are expected."""
    GRACE_ENDED = enum.auto()
    """A change could not be applied, and the files have stayed the same for `GRACE_S`."""


def check_startup_files(settings: Settings) -> list[str]:
    """Read the files that a server needs at startup, and return any warnings.

    Raise the same errors as a real start would.
    """
    access = AccessTokens(settings.tokens, settings.data_dir)
    warnings = [*_check_certificates(settings)]
    build_usable_channels(settings.notify_with_defaults)
    build_usable_directory(settings.ldap)
    text = settings.license_file and read_license_text(settings.license_file)
    local = explain_local_license(text) if isinstance(text, str) else ""
    if reason := settings.license_file and (explain_wrong_license(settings.license_file) or local):
        warnings.append(f"license_file: {settings.license_file}: {reason}")
    _, missing = load_trusted_keys(settings.vendor_keys)
    alerts = [*find_likely_mistakes(settings), *find_exposed_secrets(settings), *access.alerts()]
    return [*warnings, *(each.text for each in alerts), *map(_format_missing_key_warning, missing)]


def _check_certificates(settings: Settings) -> Iterator[str]:
    """Yield warnings about the certificates. Raise SettingsError if one cannot work."""
    own = settings.own_server_entry
    peer = settings.peer_tls
    if peer is not None:
        loaded = PeerCredentials(peer.ca, peer.cert, peer.key).load()
        loaded.verify_certificate()
        if problem := loaded.find_name_problem(own.name, [parse_address(own.peer).host]):
            if len(settings.servers) > 1:
                raise SettingsError("peer_tls", [problem])
            yield f"peer_tls: {problem}"
    if (tls := settings.api.tls) is not None:
        hosts = {parse_pool_url(url).host for url in (own.api, settings.public_url) if url}
        peer_ca = peer.ca if peer else None
        yield from check_https_certificate(tls.cert, tls.key, sorted(hosts), peer_ca)


class FileReloader:
    """The component that reloads the files named in a running server's configuration."""

    def __init__(
        self,
        config: Path,
        settings: Settings,
        running: RunningServer,
        api: ApiServer,
        access: AccessTokens,
        snapshots: Mapping[str, FileSnapshot],
    ) -> None:
        """Track the files of a server whose `settings` were read from the file `config`.

        `snapshots` describes the watched files from before the server first read them.
        """
        self._config = config
        self._settings = settings
        self._running = running
        self._api = api
        self._access = access
        self._watcher = FileWatcher(list_watched_files(settings))
        self._attempted = dict(snapshots)
        """The files of each setting as of its last reload, successful or not."""
        self._applied = dict(snapshots)
        self._grace_ends_s: dict[str, float] = {}
        """When to stop waiting for each setting whose change has not been applied."""
        self._unaudited: asyncio.Queue[str] = asyncio.Queue()
        self._expiry_monitor = CertificateExpiryMonitor()
        self._reloading = asyncio.Lock()
        self._failure_alerts: dict[str, Concern] = {}
        """Alerts by failed step, and for any restart that was refused since the last reload."""
        self._warnings: list[Concern] = []
        self._marker_alerts: list[Concern] = []
        self._pass_tokens_to_health_monitor()
        self._track_api_certificate()
        if tls := settings.peer_tls:
            self._track_peer_certificates(PeerCredentials(tls.ca, tls.cert, tls.key).load())
        self._publish_alerts([*find_exposed_secrets(settings)])

    # -- reloading ----------------------------------------------------------------------------

    async def reload(self) -> list[ReloadStep]:
        """Reload all files. If a file is unusable, its previous contents stay in effect."""
        async with self._reloading:
            log.info("SIGHUP: reloading license_file, vendor_keys, tokens and certificates")
            # The tokens come first: one may have leaked.
            steps = await self._reload_setting("tokens", _Trigger.REQUEST)
            steps.append(await _run_reload_step("configuration", self._reload_configuration()))
            for setting in ("api.tls", "peer_tls", "vendor_keys", "license_file"):
                steps += await self._reload_setting(setting, _Trigger.REQUEST)
            self._failure_alerts.clear()
            self._warnings.clear()  # Log them again.
            self._record_steps(steps)
            await self._refresh_alerts()
            self._api.credentials.record_reload(steps)
            return steps

    async def watch_files(self) -> None:
        """Reload files when they change, and log certificates that expire soon. Runs forever."""
        with self._watcher:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._log_expiring_certificates())
                tasks.create_task(self._audit_automatic_reloads())
                while True:
                    deadline_s = min(self._grace_ends_s.values(), default=None)
                    touched = await self._watcher.wait_for_changes(deadline_s)
                    async with self._reloading:
                        await self._reload_changed_settings(touched)

    async def _reload_changed_settings(self, touched: Sequence[str]) -> None:
        """Reload the `touched` settings whose contents differ, and those whose grace has ended."""
        has_new_keys = False
        for setting, paths in self._watcher.files.items():
            now_s = asyncio.get_running_loop().time()
            is_overdue = now_s >= self._grace_ends_s.get(setting, float("inf"))
            # The license file may have been rejected only because its vendor's key was missing.
            is_retried = has_new_keys and setting == "license_file"
            if not (setting in touched or is_overdue or is_retried):
                continue
            differs = await run_in_daemon_thread(take_snapshot, paths) != self._attempted[setting]
            if differs and setting not in touched:
                # It is being written, and the watcher reports it when it has stopped changing.
                self._grace_ends_s[setting] = now_s + GRACE_S
            elif differs or is_overdue or is_retried:
                trigger = _Trigger.GRACE_ENDED if is_overdue and not differs else _Trigger.CHANGE
                is_applied = await self._reload_automatically(setting, trigger)
                has_new_keys = has_new_keys or (is_applied and setting == "vendor_keys")
        await self._refresh_alerts()  # The mode of a file may have changed, too.

    async def _reload_automatically(self, setting: str, trigger: _Trigger) -> bool:
        """Reload one setting after its files have changed, and return whether that succeeded."""
        before = self._applied[setting]
        steps = await self._reload_setting(setting, trigger)
        failures = self._select_failures(steps)
        if failures and trigger is _Trigger.CHANGE:
            self._grace_ends_s[setting] = asyncio.get_running_loop().time() + GRACE_S
            details = "; ".join(dict.fromkeys(step.detail for step in failures))
            log.info("`%s` has changed, but may be incomplete: %s", setting, details)
            return False
        log.info("the files of `%s` have changed", setting)
        self._record_steps(steps)
        self._api.credentials.update_reload_steps(steps)
        # Installing a license file creates its own audit record.
        if self._applied[setting] != before and setting != "license_file":
            self._unaudited.put_nowait(setting)
        return not failures

    async def _reload_setting(self, setting: str, trigger: _Trigger) -> list[ReloadStep]:
        """Reload the files of one setting. `tokens` has a step for each role."""
        snapshot = await run_in_daemon_thread(take_snapshot, self._watcher.files[setting])
        self._attempted[setting] = snapshot
        self._grace_ends_s.pop(setting, None)
        if setting == "tokens":
            steps = await self._reload_tokens(trigger)
        elif snapshot.unfinished_pem and trigger is not _Trigger.REQUEST:
            detail = f"keeping the previous files: {snapshot.unfinished_pem} is truncated"
            steps = [ReloadStep(setting, FAILED, detail)]
        else:
            step = {
                "api.tls": self._reload_api_certificate,
                "peer_tls": self._reload_peer_certificates,
                "vendor_keys": self._reload_vendor_keys,
                "license_file": self._reload_license,
            }[setting]
            steps = [await _run_reload_step(setting, step(trigger))]
        if len(self._select_failures(steps)) < len(steps):
            self._applied[setting] = snapshot
        return steps

    def _select_failures(self, steps: list[ReloadStep]) -> list[ReloadStep]:
        """Return the steps that loaded nothing. An ignored heading has an alert of its own."""
        ignored = self._ignored_line_warnings().values()
        return [step for step in failed_steps(steps) if step.detail not in ignored]

    def _record_steps(self, steps: list[ReloadStep]) -> None:
        """Log the results of reload steps, and replace the alerts about these steps."""
        for step in steps:
            log.log(logging.ERROR if step.status == FAILED else logging.INFO, "reload %s", step)
            self._failure_alerts.pop(step.name, None)
        for step in self._select_failures(steps):
            if step.name != "license_file":  # The license manager raises its own alerts.
                self._failure_alerts[step.name] = _make_reload_failure_alert(step)
        self._expiry_monitor.log_due_warnings(time.time())

    async def _reload_tokens(self, trigger: _Trigger) -> list[ReloadStep]:
        if self._access.valid_tokens is None:
            return [ReloadStep(f"tokens.{role}", *_NOT_CONFIGURED) for role in ROLES]
        is_truncated = {
            _Trigger.CHANGE: may_end_within_token,
            _Trigger.GRACE_ENDED: ends_within_known_token,
        }.get(trigger)
        try:
            errors: dict[str, Exception] = {
                **await run_in_daemon_thread(self._access.reload, is_truncated)
            }
            self._api.set_tokens(self._access.valid_tokens)
            self._pass_tokens_to_health_monitor()
        except Exception as error:  # noqa: BLE001  # A bug here must not skip the other steps.
            errors = dict.fromkeys(ROLES, error)
        kept = "keeping the previous access tokens"
        details = self._ignored_line_warnings() | {
            r: f"{kept}: {_describe_error(e)}" for r, e in errors.items()
        }
        return [
            ReloadStep(f"tokens.{role}", FAILED if role in details else OK, details.get(role, ""))
            for role in ROLES
        ]

    def _ignored_line_warnings(self) -> dict[str, str]:
        """Return warnings about ignored lines in the admin and client token files, by role.

        A line is ignored if it looks like a heading instead of an access token.
        """
        files = self._access.files
        texts = {role: "; ".join(a.text for a in file.ignored) for role, file in files.items()}
        return {role: text for role, text in texts.items() if text}

    async def _reload_configuration(self) -> _StepResult:
        try:
            settings = await run_in_daemon_thread(load_settings, self._config, os.environ)
        except SettingsError as error:
            return FAILED, f"keeping the previous list of vendor keys: {_describe_error(error)}"
        self._watcher.files = {**self._watcher.files, "vendor_keys": settings.vendor_keys}
        if settings.public_url != self._settings.public_url:
            self._settings = self._settings.model_copy(update={"public_url": settings.public_url})
            self._api.set_public_url(self._settings.effective_public_url)
            self._running.server.set_public_url(self._settings.effective_public_url)
        changed = [
            field.alias or name
            for name, field in Settings.model_fields.items()
            if name != "vendor_keys" and getattr(settings, name) != getattr(self._settings, name)
        ]
        return OK, f"changes to {', '.join(changed)} need a restart" if changed else ""

    async def _reload_api_certificate(self, trigger: _Trigger) -> _StepResult:
        if (tls := self._settings.api.tls) is None:
            return _NOT_CONFIGURED
        try:
            if trigger is not _Trigger.REQUEST:
                await run_in_daemon_thread(_require_current_certificate, tls.cert)
            await self._api.reload_certificate()
        except SettingsError as error:
            return FAILED, f"keeping the previous API certificate: {_describe_error(error)}"
        self._track_api_certificate()
        return OK, ""

    async def _reload_peer_certificates(self, _trigger: _Trigger) -> _StepResult:
        if (tls := self._settings.peer_tls) is None:
            return _NOT_CONFIGURED
        try:
            loaded = await run_in_daemon_thread(PeerCredentials(tls.ca, tls.cert, tls.key).load)
            self._running.use_peer_certificates(loaded)
        except SettingsError as error:
            return FAILED, f"keeping the previous peer certificates: {_describe_error(error)}"
        self._track_peer_certificates(loaded)
        return OK, ""

    async def _reload_vendor_keys(self, trigger: _Trigger) -> _StepResult:
        manager = self._running.server.license_manager
        paths = self._watcher.files["vendor_keys"]
        kept = "keeping the previous vendor keys"
        try:
            keys, missing = await run_in_daemon_thread(load_trusted_keys, paths)
        except LicenseError as error:
            return FAILED, f"{kept}: {_describe_error(error)}"
        before = {key.fingerprint for key in manager.configured_vendor_keys}
        if before - {key.fingerprint for key in keys}:
            if missing and trigger is not _Trigger.REQUEST:
                return FAILED, f"{kept}: {missing[0]} does not exist"
            if trigger is _Trigger.CHANGE:
                return FAILED, f"{kept} for {GRACE_S:g} s, because one has been removed"
        manager.use_vendor_keys(keys)
        if manager.state.uplink is not None:
            return OK, ""  # A site gets the keys from its parent.
        return OK, "; ".join(map(_format_missing_key_warning, missing))

    async def _reload_license(self, trigger: _Trigger) -> _StepResult:
        """Make the license manager reread the license file, and report whether it is valid.

        The license manager installs a newer file as soon as the pool has a quorum.
        """
        result = await self._check_license_file(trigger)
        if result[0] != FAILED or trigger is not _Trigger.CHANGE:
            self._running.server.license_manager.reload()
        return result

    async def _check_license_file(self, trigger: _Trigger) -> _StepResult:
        license_manager = self._running.server.license_manager
        path = self._settings.license_file
        installed = license_manager.state.license
        if path is None:
            return _NOT_CONFIGURED
        text = await run_in_daemon_thread(read_license_text, path)
        if isinstance(text, TextError):
            return (SKIPPED, f"{path} does not exist") if text.missing else (FAILED, str(text))
        try:
            file = await asyncio.to_thread(parse_license_file, text, license_manager.vendor_keys)
            how = await asyncio.to_thread(
                compare_with_installed, file, installed, license_manager.vendor_keys
            )
            if how is FileComparison.NEWER and license_manager.state.license is installed:
                # A file that is cut off between two license codes is valid, but has fewer seats.
                preview = await license_manager.preview(text)
                if preview.unusable:
                    raise unusable_file_error(preview.unusable)
                if preview.fewer and trigger is _Trigger.CHANGE:
                    return (
                        FAILED,
                        f"{path} has fewer seats or narrower terms, so it waits {GRACE_S:g} s",
                    )
        except LicenseError as error:
            return FAILED, f"{path} was not installed: {_describe_error(error)}"
        return {
            FileComparison.SAME: (OK, ""),
            FileComparison.NEWER: (OK, f"license file number {file.sequence} is being installed"),
            FileComparison.OLDER: (
                OK,
                f"license file number {file.sequence} is older than the pool's, so it is ignored",
            ),
            FileComparison.CONFLICTING: (
                FAILED,
                f"the pool has a different license file with the same number, {file.sequence}: "
                "compare them with `licraft license diff`",
            ),
        }[how]

    async def _log_expiring_certificates(self) -> None:
        while True:
            self._expiry_monitor.log_due_warnings(time.time())
            await asyncio.sleep(_EXPIRY_CHECK_INTERVAL_S)

    async def _audit_automatic_reloads(self) -> None:
        """Write the audit records in the background, because they have to wait for a quorum."""
        while True:
            setting = await self._unaudited.get()
            await self._running.server.admin.process_control.audit_automatic_reload(setting)

    # -- restarting ---------------------------------------------------------------------------

    async def find_restart_problem(self) -> str:
        """Return why the server could not restart with its current files, or "" if it could.

        The reason is also logged, and stays an alert until the next reload or restart.
        """
        try:
            await run_in_daemon_thread(self._validate_restart)
        except Exception as error:  # noqa: BLE001  # A restart would hit the same error.
            reason = _describe_error(error)
            text = f"a restart was refused, because the server could not start again: {reason}"
            log.error("%s", text)
            self._api.credentials.record_refused_restart(reason)
            self._failure_alerts["restart"] = make_alert("restart_refused", text, detail=reason)
            await self._refresh_alerts()
            return reason
        return ""

    def _validate_restart(self) -> None:
        before = self._settings
        after = load_settings(self._config, os.environ)
        check_startup_files(after)
        identity = {
            "pool": before.pool == after.pool,
            "server": before.server == after.server,
            "data_dir": os.path.realpath(before.data_dir) == os.path.realpath(after.data_dir),
        }
        problems = [
            f"{key} has changed: change it back, or stop the server and start it on its machine"
            for key, is_same in identity.items()
            if not is_same
        ]
        problems += _check_new_listen_addresses(before, after)
        if problems:
            raise SettingsError(str(self._config), problems)

    # -- reporting to the log, `licraft status` and `deploy` ----------------------------------

    def _pass_tokens_to_health_monitor(self) -> None:
        tokens = self._access.valid_tokens
        self._running.server.admin.health_checks.set_access_tokens(
            tokens.admin | tokens.client if tokens else ()
        )

    def _track_api_certificate(self) -> None:
        if tls := self._settings.api.tls:
            ends_s = self._api.certificate_expiry_s
            self._running.server.admin.health_checks.set_certificate_expiry("api.tls", ends_s)
            self._expiry_monitor.track_certificate(
                f"the certificate in `api.tls` ({tls.cert})", ends_s
            )

    def _track_peer_certificates(self, loaded: LoadedPeerCredentials) -> None:
        files = loaded.files
        self._expiry_monitor.track_certificate(
            f"this server's peer certificate ({files.cert})", loaded.certificate_expires_s
        )
        self._expiry_monitor.track_certificate(
            f"the CA certificate in `peer_tls.ca` ({files.ca})", loaded.ca_expires_s
        )
        self._api.credentials.certificates["peer_tls.cert"] = fingerprint(loaded.cert_pem)
        self._api.credentials.certificates["peer_tls.ca"] = fingerprint(loaded.ca_pem)
        self._api.credentials.peer_ca_pem = loaded.ca_pem

    async def set_marker_alerts(self, alerts: list[Concern]) -> None:
        """Replace the alerts about the marker that guards against a start without data."""
        self._marker_alerts = alerts
        await self._refresh_alerts()

    async def _refresh_alerts(self) -> None:
        exposed = await run_in_daemon_thread(lambda: [*find_exposed_secrets(self._settings)])
        self._publish_alerts(exposed)

    def _publish_alerts(self, exposed_secrets: list[Concern]) -> None:
        """Raise alerts for failed reload steps, likely misconfigurations and exposed secrets."""
        server = self._running.server
        found = [*find_likely_mistakes(self._settings), *exposed_secrets, *self._access.alerts()]
        found += [*self._marker_alerts, *self._running.list_journal_alerts()]
        if self._running.data_was_copied:
            text = (
                f"{server.config.data_dir} was copied since the last start: if it was restored "
                f"from a backup, {server.name} has lost track of offline seats and may be missing "
                "the latest license and policy"
            )
            found.append(make_alert("data_dir_copied", text, path=str(server.config.data_dir)))
        for each in found:
            if each not in self._warnings:
                log.warning("%s", each.text)
        self._warnings = found
        server.admin.health_checks.set_file_alerts([*self._failure_alerts.values(), *found])


def _require_current_certificate(path: Path) -> None:
    """Raise SettingsError if an HTTPS certificate has expired or is not valid yet."""
    for certificate in parse_certificate_chain(read_pem("api.tls", "cert", path))[:1]:
        if problem := find_validity_problem(certificate):
            raise SettingsError("api.tls", [f"cert {path} {problem}"])


def _make_reload_failure_alert(step: ReloadStep) -> Concern:
    text = f"the reload of `{step.name}` failed: {step.detail}"
    name = _ALERT_STEPS.get(step.name, step.name)
    return make_alert("reload_failed", text, step=name, detail=step.detail)


async def _run_reload_step(name: str, step: Awaitable[_StepResult]) -> ReloadStep:
    try:
        return ReloadStep(name, *await step)
    except Exception as error:  # noqa: BLE001  # A bug in one step must not skip the other steps.
        return ReloadStep(name, FAILED, _describe_error(error))


def _describe_error(error: Exception) -> str:
    """Format an error from a reload step as one line for the administrator.

    The text of an unexpected error is written only to the server's log, because it may quote the
    contents of a secret file.
    """
    if isinstance(error, LicraftError):
        return to_safe_line(str(error).replace("\n", "; "))
    log.error("unexpected error while reading the server's files", exc_info=error)
    return f"unexpected {type(error).__name__}: see the server's log"


def _format_missing_key_warning(path: Path) -> str:
    return f"vendor key {path} does not exist yet: copy vendor.pub there"


def _check_new_listen_addresses(before: Settings, after: Settings) -> Iterator[str]:
    """Yield an error message for each changed listen address that the server could not bind."""
    own: tuple[HostPort, ...] = before.api.listen, before.peer_address
    for key, address in (("api.listen", after.api.listen), ("peer_listen", after.peer_address)):
        if address in own:
            continue
        try:
            family, *_, where = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)[0]
            socket.create_server(where, family=family).close()
        except OSError as error:
            if error.errno == errno.EAFNOSUPPORT and address.host == "::":
                continue  # The server would listen on IPv4 instead.
            if error.errno != errno.EADDRINUSE or all(address.port != a.port for a in own):
                yield f"{key}: cannot listen on {address}: {error.strerror}"
