"""Installation of license files in the pool, and this server's on-disk copy of the installed file.

A server may have two local license files: the one named in its configuration, and its copy from the
previous run. Whenever it acquires its lease, it compares them with the installed file. For each
vendor, the file with the higher sequence number wins (see `merge`). If the numbers are equal and
the contents differ, the installed file stays and the conflict is reported.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from licraft.alerts.alerts import make_alert, multi_feature_alert_params
from licraft.core.codec import encode_entry
from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.licenses.license import (
    CANCELS_SINCE,
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_text_digest,
    pack_license,
)
from licraft.core.log.commands import InstallLicense, LogEntry, ReportLicenseConflict
from licraft.core.pool.state import PoolState
from licraft.errors import LicenseError, NotExecuted, ProposalError, TextError
from licraft.licensing.cancellations import Cancellations
from licraft.licensing.codes import describe_code, read_code
from licraft.licensing.keys import VendorPublicKey, public_key_from_hex
from licraft.licensing.license_checks import unusable_file_error
from licraft.licensing.license_file import (
    ADD_VENDOR_KEY_HINT,
    explain_refused_seat_setting,
    explain_wrong_license,
    parse_license_file,
    read_license_file,
)
from licraft.licensing.license_models import explain_local_code
from licraft.licensing.pasted_text import PREFIX, split_codes
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.schema.licenses import LicensePreview
from licraft.schema.pool import Concern
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester, wrap_with_requester
from licraft.server.consensus.preconditions import check_outcome, check_precondition
from licraft.server.context import ServerContext
from licraft.server.license.expiry import ExpiryMonitor, format_truncated_list
from licraft.server.license.merge import (
    FileComparison,
    append_license_codes,
    apply_cancellations,
    compare_with_installed,
    describe_merge,
    explain_unusable_file,
    is_addition,
    merge_file,
    reject_license_faults,
    renumber_earlier_file,
    stale_sequence_error,
)
from licraft.server.license.preview import PlannedLicense, preview_license_change, seats_in_use
from licraft.server.license.storage import backup_path, read_license_text, write_with_backup
from licraft.server.license.terms import LicensedTerms, VersionAndOptions

log = logging.getLogger(__name__)

_MAX_INSTALL_ATTEMPTS = 8
_RETRY_S = 1.0
_COPY_RETRY_S = 10.0
_ENTRY_HEADROOM_BYTES = 64 * 1024  # For other commands in the same log entry.

type TextOrError = str | TextError
"""The text of a file, or the error that prevented reading it."""

type Distribution = tuple[tuple[str, int], ...]
"""Pairs of a server name and a number of seats."""


@dataclass(frozen=True, slots=True)
class ConflictingLicenseFile:
    """A local license file with the installed file's sequence number but different content.

    `sequence` is the local file's number, and `pool_sequence` is the installed file's. They are
    normally equal. They can differ in a pool with several vendors, where files are compared by each
    vendor's own number.
    """

    source: Path
    sequence: int
    text: str
    pool_sequence: int


class LicenseManager:
    """Installs license files and codes, and keeps this server's local files in sync."""

    def __init__(self, context: ServerContext) -> None:
        self._server = context.name
        self._replicated = context.replicated
        self._proposer = context.proposer
        self._keys: Sequence[VendorPublicKey] = context.config.vendor_keys
        self._own_keys: Sequence[VendorPublicKey] = self._keys
        self._parent_keys: tuple[str, ...] = ()
        """At a site: the vendor keys that the parent trusts, which `_keys` then includes."""
        self._verified_catalog = ""
        self._copy_path = context.config.data_dir / "license.yaml"
        self._configured_path = context.config.license_file
        self.expiry = ExpiryMonitor(context)
        # Read the previous run's copy now. It may be newer than the pool's file, which will soon
        # overwrite it.
        found = read_license_text(self._copy_path)
        self._previous_copy = None if isinstance(found, TextError) and found.missing else found
        self._had_lease = False
        self._is_reconcile_due = False
        self._refreshed_version = CANCELS_SINCE
        self._reconcile_task: asyncio.Task[None] | None = None
        self._sync_task: asyncio.Task[None] | None = None
        # Install one file at a time, because two could be too large for one log entry.
        self._install_lock = asyncio.Lock()
        self._last_proposal: asyncio.Future[CommandOutcome] | None = None
        self._is_copy_stale = False
        self._unverified_features: frozenset[str] = frozenset()
        self._alerts: dict[str, Concern] = {}
        self.conflict: ConflictingLicenseFile | None = None
        self.terms = LicensedTerms(self.state)

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state (read-only)."""
        return self._replicated.state

    @property
    def alerts(self) -> list[Concern]:
        """Alerts about this server's license files and keys."""
        return list(self._alerts.values())

    @property
    def vendor_keys(self) -> Sequence[VendorPublicKey]:
        """The public keys with which this server verifies license codes."""
        return self._keys

    @property
    def configured_vendor_keys(self) -> Sequence[VendorPublicKey]:
        """The part of `vendor_keys` that does not come from a site's parent."""
        return self._own_keys

    def is_verified(self, feature: str) -> bool:
        """Return whether this server's vendor keys verify the feature's license codes."""
        return feature not in self._unverified_features

    def terms_for_checkout(self, checkout: str, feature: str) -> VersionAndOptions:
        """Return the licensed version and the options of a checkout's seats."""
        return self.terms.of_checkout(self.state, checkout, feature)

    # -- reacting to state changes ------------------------------------------------------------

    def refresh(self, resized: frozenset[str] | None = None) -> None:
        """Update derived state after the installed license file or the pool's date has changed.

        At a site, it may be that only the counts of the features `resized` have changed.
        """
        if self.state.license.sequence:
            self.expiry.refresh()
            if resized is None:
                self.terms = LicensedTerms(self.state)
            else:
                self.terms = self.terms.copy_with_new_counts(self.state, resized)
            uplink = self.state.uplink
            if uplink is None:
                self._schedule_local_copy_sync()
            elif uplink.catalog.digest != self._verified_catalog:  # Not only the counts differ.
                self._verified_catalog = uplink.catalog.digest
                self._parent_keys = uplink.catalog.vendor_keys
                self.use_vendor_keys(self._own_keys)
        if self._refreshed_version < CANCELS_SINCE <= self.state.version:
            self._is_reconcile_due = True  # A cancellation may have waited for the upgrade.
        self._refreshed_version = self.state.version
        if self.conflict and self.conflict.pool_sequence < self.state.license.sequence:
            self.conflict = None
            # The new file may be another vendor's, and leave the conflict unresolved.
            self._is_reconcile_due = True

    def tick(self, *, has_lease: bool) -> None:
        """Reconcile the local license files with the pool's after a new lease or a `reload`."""
        self._is_reconcile_due = self._is_reconcile_due or (has_lease and not self._had_lease)
        self._had_lease = has_lease
        if has_lease and self._is_reconcile_due and self._reconcile_task is None:
            self._is_reconcile_due = False
            self._reconcile_task = asyncio.get_running_loop().create_task(
                self._reconcile_local_files()
            )
            self._reconcile_task.add_done_callback(self._on_reconcile_done)

    def reload(self, keys: Sequence[VendorPublicKey] | None = None) -> None:
        """Schedule a reread of the configured license file, using new vendor `keys` if given.

        If this server does not hold a valid lease, the file is read once it does.
        """
        self.use_vendor_keys(self._own_keys if keys is None else keys)
        self._is_reconcile_due = True

    def use_vendor_keys(self, keys: Sequence[VendorPublicKey]) -> None:
        """Replace the trusted vendor keys, and verify the installed license codes again."""
        self._keys = self._own_keys = keys
        if self._parent_keys:
            self._keys = tuple(dict.fromkeys([*keys, *map(public_key_from_hex, self._parent_keys)]))
        if self.state.license.sequence:
            self._schedule_local_copy_sync()

    # -- installing -----------------------------------------------------------------------

    async def install(self, text: str, alone: bool = False, force: bool = False) -> int:
        """Verify a license file, install it in the pool, and return the pool's new sequence number.

        Unless `alone` is true, other vendors' codes are kept, or all codes if the file says so. A
        file without a usable code needs `force`. Raise `LicenseError` if the file is rejected, and
        `NotExecuted` or `OutcomeUnknown` if it could not be committed.
        """
        file = await asyncio.to_thread(self._read_file, text)

        def merge(installed: LicenseFile) -> LicenseFile:
            merged = self._merge_file(installed, file, alone)
            if not force and (reason := explain_unusable_file(file, merged, self.state)):
                raise unusable_file_error(reason)
            return merged

        return await self.update_installed_file(merge)

    async def add_codes(self, text: str) -> int:
        """Add all license codes in `text` in one change. Otherwise this is like `add_code`."""
        if not text.lstrip().startswith(f"{PREFIX}."):
            raise LicenseError(
                explain_wrong_license(text)
                or f"expected license codes, which begin with `{PREFIX}.`"
            )
        return await self.update_installed_file(partial(self._merge_codes_text, text=text))

    async def roll_back(self, to: int) -> int:
        """Install the codes of the pool's earlier file `to`, and return the new sequence number."""
        return await self.update_installed_file(partial(self._restore_earlier_file, to=to), to)

    def _restore_earlier_file(self, installed: LicenseFile, to: int) -> LicenseFile:
        texts = self.state.past_licenses.texts
        if not texts:
            raise LicenseError(
                "the pool has no earlier license file: install the right file with "
                "`licraft license install FILE --renumber`"
            )
        if to not in texts:
            numbers = ", ".join(map(str, texts))
            raise LicenseError(f"the pool has no earlier license file number {to}, only {numbers}")
        earlier = parse_license_file(texts[to], self._keys)
        # Installed codes have been verified, possibly with another server's keys.
        known = {code.code for code in installed.codes if code.trusted}
        for code in earlier.codes:
            if not code.trusted and code.code not in known:
                raise self._untrusted_code_error(code)
        earlier = replace(earlier, codes=tuple(replace(c, trusted=True) for c in earlier.codes))
        return renumber_earlier_file(installed, earlier, self._keys)

    async def add_code(
        self, text: str, distribution: Distribution | None, threshold: float | None
    ) -> int:
        """Add a license code to the installed file, and return the resulting sequence number.

        Nothing changes if the file already contains the code. Raise the same errors as `install`.
        """
        self.reject_if_site()
        code = replace(
            self._parse_and_validate_license_code(text),
            distribution=distribution,
            threshold=threshold,
        )
        if (code.price or code.is_uncounted) and (distribution or threshold):
            setting = "distribution" if distribution else "borrowing threshold"
            raise LicenseError(explain_refused_seat_setting(code, setting))
        return await self.update_installed_file(partial(self._add_new_codes, codes=[code]))

    async def plan_install(self, text: str, alone: bool = False) -> PlannedLicense:
        """Return the result of installing a license file or license codes, and change nothing.

        Raise `LicenseError` if the installation would be rejected even with `force`.
        """
        self.reject_if_site()
        return await self.check_plan(await asyncio.to_thread(self._merge_text, text, alone))

    async def plan_rollback(self, to: int) -> PlannedLicense:
        """Return the result of `roll_back`, and change nothing."""
        self.reject_if_site()
        file = await asyncio.to_thread(self._restore_earlier_file, self.state.license, to)
        return await self.check_plan(PlannedLicense(file, summary=f"Changes back to file {to}"))

    async def check_plan(self, plan: PlannedLicense) -> PlannedLicense:
        """Complete a plan. Raise `LicenseError` if its file would be rejected."""
        installed = self.state.license
        file = await asyncio.to_thread(self._apply_cancellations, installed, plan.file)
        canceled = Cancellations(file.codes) if file is not plan.file else Cancellations()
        plan = replace(plan, file=file, canceled=[c for c in plan.file.codes if c in canceled])
        if plan.file.sequence <= installed.sequence and not plan.file.says_the_same(installed):
            raise _stale_file_error(plan.file, installed.sequence)
        await asyncio.to_thread(reject_license_faults, plan.file, self.state)
        ends = await asyncio.to_thread(self.expiry.predict_grace_ends, plan.file)
        return replace(plan, grace_ends=ends)

    async def preview(self, text: str) -> LicensePreview:
        """Describe what installing a license file or license codes would change."""
        return await self.describe_plan(await self.plan_install(text))

    async def describe_plan(
        self, plan: PlannedLicense, use: Mapping[str, Mapping[str, int]] | None = None
    ) -> LicensePreview:
        """Describe a planned change. `use` is the current use by server and feature, if known."""
        used = seats_in_use(self.state, use)
        return await asyncio.to_thread(preview_license_change, self.state, plan, used, self._keys)

    def reject_if_site(self) -> None:
        """Raise `LicenseError` if this pool is a site, which has no license file."""
        if (uplink := self.state.uplink) is not None:
            raise LicenseError(
                f"this pool is the site {uplink.connection.site}, which leases its seats: install "
                f"the license in the parent pool {uplink.connection.parent}"
            )

    def _apply_cancellations(self, installed: LicenseFile, file: LicenseFile) -> LicenseFile:
        return apply_cancellations(installed, file, self._keys, self.state.version)

    def _merge_text(self, text: str, alone: bool) -> PlannedLicense:
        """Parse a vendor's license file or codes, and merge them into the pool's file."""
        state = self.state
        if text.lstrip().startswith(f"{PREFIX}."):
            return PlannedLicense(self._merge_codes_text(state.license, text), "code")
        file = self._read_file(text)
        merged = self._merge_file(state.license, file, alone)
        plan = PlannedLicense(merged, unusable=explain_unusable_file(file, merged, state))
        if not alone and is_addition(file, state.license):
            return plan
        summary = describe_merge(state.license, file, merged, self._keys)
        return replace(plan, summary=summary, vendor_sequence=file.sequence)

    def _merge_file(self, installed: LicenseFile, file: LicenseFile, alone: bool) -> LicenseFile:
        if alone or not is_addition(file, installed):
            return merge_file(installed, file, self._keys, alone)
        # The file's number is kept, so that `license_file` cannot undo a later rollback.
        return self._add_new_codes(installed, file.codes, file.sequence)

    def _read_file(self, text: str) -> LicenseFile:
        """Parse and verify a vendor's license file, and name the remedy for an unknown key."""
        try:
            return read_license_file(text, self._keys, self.state.pool)
        except LicenseError as error:
            if error.cause != "untrusted_vendor":
                raise
            raise LicenseError(f"{error}. {ADD_VENDOR_KEY_HINT}", error.code, error.cause) from None

    def _merge_codes_text(self, installed: LicenseFile, text: str) -> LicenseFile:
        """Parse the license codes in `text`, and return the pool's file with them added."""
        texts = split_codes(text)
        # A sale that has moved ends with cancellations for both pools.
        own = [each for each in texts if not self._cancels_elsewhere(each)] or texts
        return self._add_new_codes(installed, list(map(self._parse_and_validate_license_code, own)))

    def _cancels_elsewhere(self, text: str) -> bool:
        code = read_code(text, self._keys)
        return bool(code.cancels) and code.pool_key not in (None, self.state.pool_key)

    def _add_new_codes(
        self, installed: LicenseFile, codes: Sequence[LicenseCode], sequence: int = 0
    ) -> LicenseFile:
        """Return the pool's license file with `codes` added, or unchanged if it has them all."""
        by_id = {(known.vendor, known.id): known for known in installed.codes}
        new = []
        for code in codes:
            known = by_id.setdefault((code.vendor, code.id), code)
            if known is code:
                new.append(code)
            elif known.code != code.code:
                raise LicenseError(
                    f"another code has the id {code.id} already ({describe_code(known)}): "
                    "ask the vendor for a code with an id of its own"
                )
        if not new:
            return installed
        return append_license_codes(installed, new, self.state.pool, self._keys, sequence=sequence)

    async def update_installed_file(
        self, update: Callable[[LicenseFile], LicenseFile], rollback_to: int | None = None
    ) -> int:
        """Apply `update` to the pool's license file, and return the new sequence number.

        The commit is a compare-and-set, and is retried if the pool's file changed in the meantime.
        """
        self.reject_if_site()
        async with self._install_lock:
            for _ in range(_MAX_INSTALL_ATTEMPTS):
                installed = self.state.license
                file = await asyncio.to_thread(update, installed)
                file = await asyncio.to_thread(self._apply_cancellations, installed, file)
                if file is installed:
                    return installed.sequence
                await asyncio.to_thread(reject_license_faults, file, self.state)
                short = await asyncio.to_thread(pack_license, file)
                outcome = await self._commit_install(
                    InstallLicense(short, installed.sequence, rollback_to)
                )
                if outcome.effect is not CommandEffect.NONE:
                    return _installed_sequence_or_raise(file, outcome)
        raise NotExecuted(
            f"the license file was changed concurrently during each of {_MAX_INSTALL_ATTEMPTS} "
            "attempts: try again"
        )

    def _parse_and_validate_license_code(self, text: str) -> LicenseCode:
        """Parse a license code. Raise `LicenseError` if it can never grant a seat in this pool."""
        state = self.state
        code = read_code(text, self._keys)
        if code.is_local:
            raise LicenseError(explain_local_code(code))
        what = f"{'' if code.cancels else 'the code for '}{describe_code(code)}, id {code.id},"
        match code.status(state.pool, state.pool_day, state.pool_key):
            case CodeStatus.BAD_SIGNATURE:
                raise self._untrusted_code_error(code)
            case CodeStatus.OTHER_POOL if code.pool in (None, state.pool):
                raise LicenseError(
                    f"{what} is bound to the key of another pool: send the vendor the output of "
                    "`licraft license request`, and ask for a new code"
                )
            case CodeStatus.OTHER_POOL:
                raise LicenseError(
                    f"{what} is bound to the pool `{code.pool}`; this pool is `{state.pool}`: ask "
                    "the vendor for a code for this pool"
                )
            case CodeStatus.EXPIRED if not code.cancels:
                raise LicenseError(
                    f"{what} expired on {code.expires}: ask the vendor for a new one"
                )
        return code

    def _untrusted_code_error(self, code: LicenseCode) -> LicenseError:
        return LicenseError(
            f"the code for {describe_code(code)}, id {code.id}, is not signed by a vendor that "
            f"{self._server} trusts. Was it changed, or is its vendor's key missing? "
            f"{ADD_VENDOR_KEY_HINT}",
            cause="untrusted_vendor",
        )

    async def _commit_install(self, command: InstallLicense) -> CommandOutcome:
        if self.state.restore_parts:
            raise LicenseError(
                "a restore of this pool is incomplete, so some offline and booked seats are still"
                " unknown: run `licraft pool restore` again, which installs the license too"
            )
        proposed = wrap_with_requester(command)
        entry = LogEntry(self._server, 0, 0, (proposed,))
        size = len(await asyncio.to_thread(encode_entry, entry, self.state.version))
        if size > MAX_COMMAND_BYTES - _ENTRY_HEADROOM_BYTES:
            raise LicenseError(
                f"the license file is too large to be replicated ({size} bytes as a command, at "
                f"most {MAX_COMMAND_BYTES - _ENTRY_HEADROOM_BYTES}): have the vendor merge its "
                "codes"
            )
        await self._replicated.dry_run(proposed)
        if (
            self._last_proposal is not None
        ):  # An installation that timed out may still be committed.
            await asyncio.wait([self._last_proposal])
        if not (conflict := check_precondition(self.state, command)):
            earlier_records = self.state.audit.count
            self._last_proposal = self._proposer.submit(proposed)
            outcome = await asyncio.shield(self._last_proposal)
            if not (conflict := check_outcome(self.state, command, outcome, earlier_records)):
                return outcome
        raise LicenseError(conflict.detail, conflict.code)

    # -- reconciling local files with the pool ------------------------------------------------

    async def _reconcile_local_files(self) -> None:
        """Install any local license file that is newer than the pool's, and report any conflict."""
        await self._remove_canceled_codes()
        if self._configured_path is not None:
            await self._install_if_newer(
                self._configured_path,
                await asyncio.to_thread(read_license_text, self._configured_path),
            )
        if self._previous_copy is not None and await self._install_if_newer(
            self._copy_path, self._previous_copy
        ):
            self._previous_copy = None
        await self._publish_conflict(await self._find_conflict())
        if self._is_reconcile_due:
            await asyncio.sleep(_RETRY_S)

    async def _remove_canceled_codes(self) -> None:
        """Apply the cancellations that an earlier release has installed as expired codes."""
        codes = self.state.license.codes
        if any(map(Cancellations(codes).__contains__, codes)):
            REQUESTER.set(AdminRequester("license cancellation", self._server))
            try:
                await self.update_installed_file(lambda installed: installed)
            except ProposalError:
                self._is_reconcile_due = True

    async def _install_if_newer(self, source: Path, text: TextOrError) -> bool:
        """Install a license file from this server's disk if it is newer than the pool's.

        Return False if this must be retried.
        """
        self._alerts.pop(str(source), None)
        if isinstance(text, TextError):
            if text.missing:
                log.info("%s: the license file does not exist yet", source)
            else:
                self._alert_file_rejected(source, text.detail)
            return True
        # The audit log names the file, since the person who put it there is unknown.
        REQUESTER.set(AdminRequester(f"license file {source}", self._server))
        try:
            installed = self.state.license
            file, comparison = await asyncio.to_thread(
                self._parse_and_compare_local_file, text, installed
            )
            if source == self._copy_path and file.sequence < installed.sequence:
                comparison = FileComparison.OLDER  # It is an earlier version of the pool's file.
            if comparison is FileComparison.NEWER:
                changes = await self.preview(text)
                # The copy is a file that the pool has accepted before.
                await self.install(text, force=source == self._copy_path)
                for line in changes.lines:
                    log.warning("%s: %s", source, line)
                log.info("%s: sequence %d is now the pool's license", source, file.sequence)
            elif comparison is FileComparison.OLDER:
                log.info(
                    "%s: sequence %d is older than the pool's license and is ignored",
                    source,
                    file.sequence,
                )
        except LicenseError as error:
            if (
                error.code != DenialCode.STALE_SEQUENCE
            ):  # Stale means that a newer file won the race.
                self._alert_file_rejected(source, str(error))
        except ProposalError as error:
            log.warning("%s: not installed yet: %s", source, error)
            self._is_reconcile_due = True
            return False
        return True

    def _parse_and_compare_local_file(
        self, text: str, installed: LicenseFile
    ) -> tuple[LicenseFile, FileComparison]:
        """Parse a local license file and compare it with the installed one."""
        file = parse_license_file(text, self._keys)
        return file, compare_with_installed(file, installed, self._keys)

    async def _find_conflict(self) -> ConflictingLicenseFile | None:
        """Find a license file on this server's disk that conflicts with the installed one.

        Files conflict if they have the same sequence number but different content. Three files are
        checked: the configured file, this server's copy of the installed file, and the backup of
        that copy (`.previous`).
        """
        for source in (self._configured_path, self._copy_path, backup_path(self._copy_path)):
            if source is None:
                continue
            text = await asyncio.to_thread(read_license_text, source)
            installed = self.state.license
            if not isinstance(text, str) or text == installed.text:
                continue
            try:
                file, comparison = await asyncio.to_thread(
                    self._parse_and_compare_local_file, text, installed
                )
            except LicenseError:
                continue
            if comparison is FileComparison.CONFLICTING:
                return ConflictingLicenseFile(source, file.sequence, text, installed.sequence)
        return None

    async def _publish_conflict(self, refused: ConflictingLicenseFile | None) -> None:
        """Tell the pool whether a local license file conflicts with the installed one.

        This is committed to the replicated state, so that every server can show it.
        """
        if refused is not None and refused != self.conflict:
            log.error(
                "%s: ignored, because the pool has a different license file with the same "
                "sequence number %d: `licraft license diff` shows how they differ",
                refused.source,
                refused.sequence,
            )
        self.conflict = refused
        digest = license_text_digest(refused.text) if refused else ""
        me = self.state.servers.get(self._server)
        if me is None or me.license_conflict == digest:
            return
        sequence = refused.pool_sequence if refused else 0
        try:
            await self._proposer.submit(ReportLicenseConflict(self._server, sequence, digest))
        except ProposalError as error:
            log.warning("could not report the status of the license file to the pool: %s", error)
            self._is_reconcile_due = True

    def _on_reconcile_done(self, task: asyncio.Task[None]) -> None:
        self._reconcile_task = None
        if not task.cancelled() and task.exception() is not None:
            log.error("checking the local license files failed", exc_info=task.exception())

    # -- the local copy of the pool's file ----------------------------------------------------

    def _schedule_local_copy_sync(self) -> None:
        """Save and verify the installed license file in the background.

        If that task is already running, it is made to repeat.
        """
        self._is_copy_stale = True
        if self._sync_task is None:
            self._sync_task = asyncio.get_running_loop().create_task(self._sync_local_copy())
            self._sync_task.add_done_callback(_log_sync_failure)

    async def _sync_local_copy(self) -> None:
        try:
            while self._is_copy_stale:
                self._is_copy_stale = False
                installed = self.state.license
                try:
                    if self.state.uplink is None:  # A site's license has no text.
                        await asyncio.to_thread(write_with_backup, self._copy_path, installed.text)
                    self._alerts.pop("copy", None)
                except OSError as error:
                    reason = error.strerror or str(error)
                    text = f"{self._copy_path}: the license copy cannot be written: {reason}"
                    alert = make_alert(
                        "license_copy_unwritable", text, path=str(self._copy_path), detail=reason
                    )
                    self._set_alert("copy", alert)
                    self._is_copy_stale = True
                await self._verify_codes(installed)
                if self._is_copy_stale and "copy" in self._alerts:
                    await asyncio.sleep(_COPY_RETRY_S)
        finally:
            self._sync_task = None  # Not in a done callback, which could miss a change.

    async def _verify_codes(self, installed: LicenseFile) -> None:
        """Alert on features whose license codes this server's vendor keys cannot verify."""
        keys = self._keys
        self._unverified_features = await asyncio.to_thread(
            _find_unverified_features, installed.codes, keys
        )
        self._is_copy_stale = self._is_copy_stale or keys is not self._keys
        self._alerts.pop("keys", None)
        if self._unverified_features:
            me = self._server
            features = sorted(self._unverified_features)
            text = (
                f"{format_truncated_list(features)}: {me} cannot verify the license codes with "
                "its vendor_keys, so it grants none of these seats; add the vendor's public key "
                "and send the server SIGHUP"
            )
            self._set_alert(
                "keys",
                make_alert("vendor_key_missing", text, me, **multi_feature_alert_params(features)),
            )

    def _alert_file_rejected(self, source: Path, reason: str) -> None:
        text = f"license file {source} was not installed: {reason}"
        self._set_alert(
            str(source), make_alert("license_file_rejected", text, path=str(source), detail=reason)
        )

    def _set_alert(self, source: str, alert: Concern) -> None:
        if self._alerts.get(source) != alert:
            log.error("%s", alert.text)
        self._alerts[source] = alert


def _log_sync_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("updating the local copy of the license file failed", exc_info=task.exception())


def _installed_sequence_or_raise(file: LicenseFile, outcome: CommandOutcome) -> int:
    """Return a license file's sequence number if it was installed, or raise an error.

    The error says why the installation failed.
    """
    if outcome.effect is CommandEffect.DONE:
        return file.sequence
    if outcome.effect is CommandEffect.STALE:
        raise NotExecuted("this server was down when the license file was committed")
    if outcome.code == DenialCode.STALE_SEQUENCE:
        raise _stale_file_error(file, outcome.count)
    raise LicenseError(f"the pool refused the file: {outcome.code}", outcome.code)


def _stale_file_error(file: LicenseFile, installed: int) -> LicenseError:
    """Build the error for a license file that is not newer than the installed one."""
    same = "with other content " if installed == file.sequence else ""
    return stale_sequence_error(file.sequence, installed, same)


def _find_unverified_features(
    codes: Iterable[LicenseCode], keys: Sequence[VendorPublicKey]
) -> frozenset[str]:
    """Return the features that have a license code that none of `keys` has signed."""
    features = set()
    for code in (each for each in codes if not each.cancels):
        try:
            trusted = read_code(code.code, keys).trusted
        except LicenseError:  # The code was written by a different licraft release.
            trusted = False
        if not trusted:
            features.add(code.feature)
    return frozenset(features)
