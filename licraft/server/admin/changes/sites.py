"""Handlers with which administrators add and change sites, and connect a site to its parent."""

import secrets
from dataclasses import replace

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.counting.site_write_offs import list_protected_leases
from licraft.core.log.commands import (
    AddSite,
    Command,
    JoinParent,
    LeaveParent,
    RemoveSite,
    RevokeSite,
    SetSiteLimits,
    WriteOffSite,
)
from licraft.core.pool.state import PoolState
from licraft.core.rules.uplink import list_held_features
from licraft.core.site_records.sites import MAX_SITES, SiteLimits
from licraft.core.site_records.uplink import ParentConnection
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteChange, SiteFile, SiteSettings, SiteWriteOff
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.views.site_views import unknown_site_error
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.context import ServerContext
from licraft.server.license.expiry import format_truncated_list
from licraft.server.sites.messages import certificate_text


class SiteHandlers:
    """The administrator's changes to sites, at the parent and at the site."""

    def __init__(self, context: ServerContext, change_handlers: AdminChangeHandlers) -> None:
        self._context = context
        self._change_handlers = change_handlers

    async def add(self, name: str, settings: SiteSettings) -> SiteFile | Problem:
        """Add a site, or give a revoked one a new credential. Only its public half is stored."""
        limits = _read_limits(settings)
        credential = secrets.token_hex(32)
        if isinstance(limits, Problem):
            return limits
        reason = f"the site {name} already exists: to replace its credential, first revoke it"
        if self._context.state.uplink is not None:
            reason = "this pool is a site itself, and cannot have sites: add it at the parent"
        done = await self._commit(name, AddSite(name, PoolKey(credential).public, limits), reason)
        if isinstance(done, Problem):
            return done
        state = self._context.state
        urls = (s.public_url or s.api for s in state.servers.values() if not s.witness)
        return SiteFile(name, state.pool, state.pool_key, credential, list(dict.fromkeys(urls)))

    async def set_limits(self, name: str, settings: SiteSettings) -> SiteChange | Problem:
        """Change a site's floors, caps and lease times."""
        limits = _read_limits(settings)
        if isinstance(limits, Problem):
            return limits
        return await self._commit(name, SetSiteLimits(name, limits), "these limits are not valid")

    async def revoke(self, name: str) -> SiteChange | Problem:
        """Revoke a site's credential. Its seats come back when their lease ends."""
        return await self._commit(name, RevokeSite(name), "")

    async def write_off(self, name: str, request: SiteWriteOff) -> SiteChange | Problem:
        """Free a site's seats at once, although it could go on using them until its lease ends."""
        reason = (
            f"the vendor forbids write-offs, so the seats of {name} come back when its lease ends"
        )
        if self._context.state.is_restore_pending:
            reason = "the pool is being restored: write off the site when the license is installed"
        done = await self._commit(name, WriteOffSite(name, request.earlier), reason)
        if isinstance(done, SiteChange) and name in self._context.state.sites:
            done.protected = _list_protected(self._context.state, name, earlier=request.earlier)
        return done

    async def remove(self, name: str) -> SiteChange | Problem:
        """Forget a site that holds no seats."""
        reason = (
            f"the site {name} may still hold seats: run `licraft site leave` there, or set its cap "
            "to 0, and wait until it has returned them. If it is lost, write it off"
        )
        return await self._commit(name, RemoveSite(name), reason)

    async def join(self, file: SiteFile) -> SiteChange | Problem:
        """Make this pool the site in `file`, or change how it reaches its parent."""
        state = self._context.state
        if file.parent_key == state.pool_key:
            detail = "this is the parent pool itself: run this against the site's pool"
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        certificate = PoolKey(file.credential).sign(
            certificate_text(file.parent_key, file.site, state.pool_key)
        )
        urls = tuple(url.rstrip("/") for url in file.urls)
        connection = ParentConnection(
            file.site, file.parent, file.parent_key, certificate, urls, file.ca, file.proxy
        )
        reason = "this pool has a license, a policy or sites of its own: a site must be a new pool"
        if state.uplink is not None:
            old = state.uplink.connection
            if (old.site, old.parent_key) == (file.site, file.parent_key):
                # A new file has the parent's current addresses and CA.
                kept = {*file.keep} if old.certificate == certificate else {*file.keep} & {"proxy"}
                connection = replace(connection, **{name: getattr(old, name) for name in kept})
            reason = f"this pool is already the site {old.site} of {old.parent}: "
            if state.site_membership.is_leaving:
                held = format_truncated_list(list_held_features(state))
                reason += f"try again when its seats of {held} are checked in (`licraft holders`)"
            else:
                reason += "to change its name or parent, first run `licraft site leave`"
        command = JoinParent(connection, file.replace, int(self._context.clock.wall()))
        return await self._commit(file.site, command, reason)

    async def leave(self) -> SiteChange | Problem:
        """Stop granting seats at this site, and return them as their holders finish."""
        uplink = self._context.state.uplink
        reason = "this pool is not a site, so it has no parent"
        if uplink is None:
            return Problem(409, DenialCode.INVALID_REQUEST, reason)
        return await self._commit(uplink.connection.site, LeaveParent(), reason)

    async def _commit(self, name: str, command: Command, refusal: str) -> SiteChange | Problem:
        outcome = await self._change_handlers.commit(command)
        if isinstance(outcome, Problem):
            return outcome
        state = self._context.state
        if outcome.effect is CommandEffect.DONE:
            return SiteChange(name, state.index, outcome.count)
        if outcome.code == DenialCode.NOT_FOUND:
            return unknown_site_error(state, name)
        if outcome.code == DenialCode.LIMIT_REACHED:
            refusal = f"a pool can have at most {MAX_SITES} sites"
        return Problem(409, DenialCode.INVALID_REQUEST, refusal)


def _list_protected(state: PoolState, name: str, *, earlier: bool) -> list[str]:
    """Return the features of which a write-off has left seats with a site."""
    site = state.sites[name]
    leases = (site.leases[id] for id in list_protected_leases(state, site))
    found = {
        each.seat_class.feature for each in leases if not earlier or each.instance != site.instance
    }
    if site.restored_limits is not None:
        found.update(site.protected_seats or ())
    return sorted(found)


def _read_limits(settings: SiteSettings) -> dict[str, SiteLimits] | Problem:
    given = settings.features | ({} if settings.defaults is None else {"": settings.defaults})
    for name, each in given.items():
        if each.floor is not None and each.cap is not None and each.floor > each.cap:
            detail = f"{name or 'all features'}: the floor {each.floor} is above the cap {each.cap}"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="floor")
    return {name: SiteLimits(each.floor, each.cap, each.lease) for name, each in given.items()}
