"""Fetches the codes that vendors publish for this pool, and installs those that take nothing away.

Every server checks on its own schedule. Installing is a compare-and-set, so two servers that find
the same codes add them once. Each server keeps its last results in `updates.json`.
"""

import asyncio
import dataclasses
import logging
import random
from collections.abc import Collection
from datetime import date

import msgspec
from msgspec.structs import replace

from licraft.core.licenses.license import LicenseFile
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.errors import LicenseError, ProposalError
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.update_files import name_update_file, read_update_file
from licraft.schema.license_updates import (
    FILE_DISAPPEARED,
    NOTHING_PUBLISHED,
    HeldUpdate,
    VendorUpdates,
)
from licraft.server.config import UpdateSource
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.license.manager import LicenseManager
from licraft.server.license.merge import append_license_codes
from licraft.server.license.preview import PlannedLicense
from licraft.server.license.update_plan import UpdatePlan, plan_update, select_own_codes
from licraft.util.atomic_files import write_atomically
from licraft.util.clock import format_timestamp

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 6 * 3600.0
RETRY_INTERVAL_S = 600.0
"""The interval after a failure, and while the pool has no license at all."""
_START_DELAY_S = 10.0
_INSTALL_RETRY_S = 10.0
_MAX_HELD = 20


class _VendorState(msgspec.Struct):
    """What this server knows of one vendor's updates."""

    status: VendorUpdates
    codes: list[str] = []
    """The codes of the last good file."""


class LicenseUpdater:
    """Keeps the pool's license up to date with the files that its vendors publish."""

    def __init__(self, context: ServerContext, manager: LicenseManager) -> None:
        self._context = context
        self._manager = manager
        self._path = context.config.data_dir / "updates.json"
        self._vendors = self._load()
        self._due_s: dict[str, float] = {}
        """When to fetch each URL next."""
        self._planned: dict[str, tuple[int, date]] = {}
        """For each vendor: the license and the day for which its codes were last planned."""
        self._random = random.Random(f"{context.name} {context.clock.wall()}")
        self._timer = IntervalTimer(1.0)
        self._install_due_s = 0.0
        self._save_lock = asyncio.Lock()

    def list_statuses(self) -> list[VendorUpdates]:
        """Return this server's last result for each vendor whose key names an address."""
        return [self._get_vendor(key).status for key in self._list_publishing_keys()]

    def tick(self, *, has_lease: bool) -> None:
        """Start the checks that are due, and plan again after the license has changed."""
        context = self._context
        if not (has_lease and self._timer.start_if_due(context.now())):
            return
        source = context.config.update_source
        for key in self._list_publishing_keys():
            fetching = "fetch updates", key.fingerprint
            planning = "plan updates", key.fingerprint
            vendor = self._get_vendor(key)
            first_s = context.now() + self._random.uniform(0, _START_DELAY_S)
            is_due = context.now() >= self._due_s.setdefault(vendor.status.url, first_s)
            if source and is_due and not context.tasks.is_running(fetching):
                context.tasks.start(self._fetch(key, source), fetching)
            is_planned = self._planned.get(key.fingerprint) == _identify_license(context.state)
            may_plan = context.now() >= self._install_due_s and not context.tasks.is_running(
                planning
            )
            if vendor.codes and may_plan and not is_planned:
                context.tasks.start(self._install_unattended(key), planning)

    async def download(self, fingerprint: str, *, was_published: bool) -> str | None:
        """Fetch a vendor's file now. Raises LicenseError.

        Return None if there is none, and no server has seen one (`was_published`).
        """
        key = self._require_key(fingerprint)
        vendor = self._get_vendor(key)
        config = self._context.config
        if (source := config.update_source or config.manual_update_source) is None:
            raise LicenseError(f"{self._context.name} cannot download files")
        try:
            text = await source(vendor.status.url)
            if text is None and (vendor.codes or was_published):
                raise LicenseError(FILE_DISAPPEARED)
        except LicenseError as error:
            if config.update_source:
                await self._record_failure(vendor, error)
            raise
        if text is None:
            await self._receive_file(key, None)
        return text

    async def apply_file(self, fingerprint: str, text: str, *, accept: bool) -> UpdatePlan:
        """Install the codes in a file that an administrator has fetched.

        Raises LicenseError, or a ProposalError if the change could not be committed.
        """
        key = self._require_key(fingerprint)
        await self._receive_file(key, text)
        return await self._install(key, accept=accept)

    async def accept_held(self, fingerprint: str, reviewed: Collection[str]) -> UpdatePlan:
        """Install the held codes of the last file, if they are the `reviewed` ones.

        Raises the same errors as `apply_file`.
        """
        return await self._install(await self._check_reviewed(fingerprint, reviewed), accept=True)

    async def plan_acceptance(self, fingerprint: str, reviewed: Collection[str]) -> PlannedLicense:
        """Return the result of `accept_held`, and change nothing."""
        key = await self._check_reviewed(fingerprint, reviewed)
        installed = self._context.state.license
        codes = self._get_vendor(key).codes
        plan = await asyncio.to_thread(self._make_plan, key, codes, installed, True)
        file = await asyncio.to_thread(self._apply_plan, plan, installed)
        return await self._manager.check_plan(PlannedLicense(file, "update"))

    async def _check_reviewed(self, fingerprint: str, reviewed: Collection[str]) -> VendorPublicKey:
        key = self._require_key(fingerprint)
        await self._plan_only(key)
        groups = [each for each in self._get_vendor(key).status.held if not each.rejected]
        held = {id for each in groups for id in each.codes}
        installed = {code.id for code in self._context.state.license.codes}
        if held != set(reviewed) - installed:
            raise LicenseError(
                f"{self._context.name} holds different codes than the ones that you accepted: "
                "check for updates, and review them again"
            )
        return key

    def _require_key(self, fingerprint: str) -> VendorPublicKey:
        self._manager.reject_if_site()
        key = next((k for k in self._list_publishing_keys() if k.fingerprint == fingerprint), None)
        if key is None:
            raise LicenseError(f"{self._context.name} has no such vendor key with an address")
        return key

    def _list_publishing_keys(self) -> list[VendorPublicKey]:
        state = self._context.state
        if state.uplink is not None or not state.pool_key:
            return []
        return [key for key in self._manager.configured_vendor_keys if key.updates_url]

    def _get_vendor(self, key: VendorPublicKey) -> _VendorState:
        name = name_update_file(key, self._context.state.pool_key)
        url = f"{key.updates_url.rstrip('/')}/{name}"
        known = self._vendors.get(key.fingerprint)
        if known is None or known.status.url != url:
            known = _VendorState(VendorUpdates(key.fingerprint, url))
            self._vendors[key.fingerprint] = known
        return known

    async def _fetch(self, key: VendorPublicKey, source: UpdateSource) -> None:
        vendor = self._get_vendor(key)
        url = vendor.status.url
        self._schedule(url, RETRY_INTERVAL_S)
        try:
            text = await source(url)
            if text is None and vendor.codes:
                raise LicenseError(FILE_DISAPPEARED)
            await self._receive_file(key, text)
        except LicenseError as error:
            if str(error) != vendor.status.error:
                log.warning("cannot check %s for license updates: %s", key.updates_url, error)
            await self._record_failure(vendor, error)
            return
        if vendor.codes or self._context.state.license.sequence:
            self._schedule(url, CHECK_INTERVAL_S)

    def _schedule(self, url: str, interval_s: float) -> None:
        self._due_s[url] = self._context.now() + interval_s * self._random.uniform(0.9, 1.1)

    async def _receive_file(self, key: VendorPublicKey, text: str | None) -> None:
        """Record a successful check, which found the file `text`, or none."""
        state = self._context.state
        vendor = self._get_vendor(key)
        note = NOTHING_PUBLISHED
        if text is not None:
            texts = await asyncio.to_thread(read_update_file, text, key, state.pool_key)
            codes = await asyncio.to_thread(select_own_codes, texts, key, state)
            vendor.codes = texts if codes else []
            note = "" if codes else NOTHING_PUBLISHED
        now = format_timestamp(self._context.clock.wall())
        held = vendor.status.held if vendor.codes else ()
        vendor.status = VendorUpdates(key.fingerprint, vendor.status.url, now, note=note, held=held)
        self._planned.pop(key.fingerprint, None)
        await self._save()

    async def _install_unattended(self, key: VendorPublicKey) -> None:
        REQUESTER.set(AdminRequester(f"license update {key.updates_url}", self._context.name))
        vendor = self._get_vendor(key)
        try:
            if not self._context.config.update_source:
                await self._plan_only(key)
            elif self._is_pool_calm():
                await self._install(key, accept=False)
            else:
                self._install_due_s = self._context.now() + _INSTALL_RETRY_S
        except ProposalError as error:
            log.info("a license update is not installed yet, and will be retried: %s", error)
            self._planned.pop(key.fingerprint, None)
            self._install_due_s = self._context.now() + _INSTALL_RETRY_S
        except LicenseError as error:
            log.warning("the update from %s was not installed: %s", key.updates_url, error)
            self._planned[key.fingerprint] = _identify_license(self._context.state)
            # No later check can help, so this is shown at once, like a rejected code.
            held = HeldUpdate("all features", (), str(error), rejected=True)
            vendor.status = replace(vendor.status, held=(held,))

    async def _record_failure(self, vendor: _VendorState, error: LicenseError) -> None:
        since = vendor.status.failing_since or format_timestamp(self._context.clock.wall())
        vendor.status = replace(vendor.status, error=str(error), failing_since=since)
        await self._save()

    def _is_pool_calm(self) -> bool:
        """Return whether every server can take part in the recount that a new code may start.

        Otherwise, that recount would block checkouts with a proof until a `ttl` has passed.
        """
        state = self._context.state
        reachable = {self._context.name, *self._context.raft_status().connected}
        if state.is_restore_pending:
            return False
        return all(
            server.reclaimed
            if server.status is ServerStatus.DOWN
            else not server.is_active or (server.name in reachable and not server.unconfirmed)
            for server in state.servers.values()
        )

    async def _install(self, key: VendorPublicKey, *, accept: bool) -> UpdatePlan:
        plan = UpdatePlan()
        codes = self._get_vendor(key).codes

        def update(installed: LicenseFile) -> LicenseFile:
            nonlocal plan
            plan = self._make_plan(key, codes, installed, accept)
            return self._apply_plan(plan, installed)

        planned_for = _identify_license(self._context.state)
        await self._manager.update_installed_file(update)
        if plan.added:
            ids = ", ".join(code.id for code in plan.added[:_MAX_HELD])
            log.info("installed the license update from %s: %s", key.updates_url, ids)
        await self._record_plan(key, codes, plan, planned_for)
        return plan

    def _apply_plan(self, plan: UpdatePlan, installed: LicenseFile) -> LicenseFile:
        if not plan.added:
            return installed
        pool = self._context.state.pool
        keys = self._manager.vendor_keys
        return append_license_codes(installed, plan.added, pool, keys, plan.dropped)

    async def _plan_only(self, key: VendorPublicKey) -> None:
        codes = self._get_vendor(key).codes
        planned_for = _identify_license(self._context.state)
        plan = await asyncio.to_thread(
            self._make_plan, key, codes, self._context.state.license, False
        )
        await self._record_plan(key, codes, plan, planned_for)

    def _make_plan(
        self, key: VendorPublicKey, texts: list[str], installed: LicenseFile, accept: bool
    ) -> UpdatePlan:
        state = dataclasses.replace(self._context.state, license=installed)
        published = select_own_codes(texts, key, state)
        return plan_update(state, published, key, self._manager.vendor_keys, accept=accept)

    async def _record_plan(
        self,
        key: VendorPublicKey,
        codes: list[str],
        plan: UpdatePlan,
        planned_for: tuple[int, date],
    ) -> None:
        vendor = self._get_vendor(key)
        if vendor.codes is not codes or not codes:
            return  # Another file has arrived meanwhile.
        self._planned[key.fingerprint] = planned_for
        status = replace(vendor.status, held=tuple(plan.held[:_MAX_HELD]), note=plan.note)
        if status != vendor.status:
            vendor.status = status
            await self._save()

    def _load(self) -> dict[str, _VendorState]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, _VendorState])
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            log.warning("%s is ignored, because it cannot be read: %s", self._path, error)
            return {}

    async def _save(self) -> None:
        async with self._save_lock:
            content = msgspec.json.encode(self._vendors)
            try:
                await asyncio.to_thread(write_atomically, self._path, content)
            except OSError as error:
                log.warning("%s cannot be written: %s", self._path, error.strerror)


def _identify_license(state: PoolState) -> tuple[int, date]:
    return state.license.sequence, state.pool_day
