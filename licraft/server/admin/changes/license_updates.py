"""Handlers for the license updates that an administrator fetches with `licraft license refresh`."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from licraft.errors import LicenseError
from licraft.schema.license_updates import (
    NOTHING_PUBLISHED,
    AcceptRequest,
    LicenseUpdateList,
    UpdateResult,
)
from licraft.schema.licenses import LicensePreview
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.context import ServerContext
from licraft.server.health.checks import HealthChecks
from licraft.server.license.ending_checkouts import HolderLister
from licraft.server.license.update_plan import UpdatePlan
from licraft.server.license.updates import LicenseUpdater


@dataclass(eq=False, repr=False)
class LicenseUpdateHandlers:
    """Lists the vendors' addresses for updates, and installs a file that was fetched from one."""

    _context: ServerContext
    _updater: LicenseUpdater
    _health_checks: HealthChecks
    _changes: AdminChangeHandlers

    def list_vendors(self) -> LicenseUpdateList:
        """Return the address and the latest check of each vendor that publishes updates."""
        is_automatic = self._context.config.update_source is not None
        return LicenseUpdateList(is_automatic, self._health_checks.list_license_updates())

    async def refresh(self, vendor: str) -> UpdateResult | Problem:
        """Download a vendor's published file, and install the codes that take nothing away."""
        checks = self._health_checks.list_license_updates()
        was_published = any(each.vendor == vendor and each.was_published for each in checks)
        try:
            text = await self._updater.download(vendor, was_published=was_published)
        except LicenseError as error:
            return Problem(422, error.code, str(error))
        if text is None:
            state = self._context.state
            return UpdateResult([], [], NOTHING_PUBLISHED, state.license.sequence, state.index)
        return await self.apply_file(vendor, text, accept=False)

    async def preview(
        self, vendor: str, request: AcceptRequest, list_holders: HolderLister
    ) -> LicensePreview | Problem:
        """List the changes that `accept` would make."""
        plan = partial(self._updater.plan_acceptance, vendor, request.codes)
        return await self._changes.preview_license_change(plan, list_holders)

    async def accept(self, vendor: str, request: AcceptRequest) -> UpdateResult | Problem:
        """Install the codes that this server holds, without a download."""
        return await self._install(partial(self._updater.accept_held, vendor, request.codes))

    async def apply_file(self, vendor: str, text: str, accept: bool) -> UpdateResult | Problem:
        """Install the codes in a vendor's published file. Harmful ones need `accept`."""
        return await self._install(partial(self._updater.apply_file, vendor, text, accept=accept))

    async def _install(self, apply: Callable[[], Awaitable[UpdatePlan]]) -> UpdateResult | Problem:
        plan = UpdatePlan()

        async def install() -> int:
            nonlocal plan
            plan = await apply()
            return self._context.state.license.sequence

        installed = await self._changes.run_license_install(install)
        if isinstance(installed, Problem):
            return installed
        added = [code.id for code in plan.added]
        return UpdateResult(added, plan.held, plan.note, installed.sequence, installed.index)
