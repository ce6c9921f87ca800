"""Previews and restores the settings from a backup in a running pool.

Each difference is applied with the command that an administrator would use, so the normal rules
validate it and the audit log records it. The backup's offline and booked seats are not restored.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import NamedTuple

import msgspec

from licraft.core.backup_parts import decode_backup
from licraft.core.codec import CodecError
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.licenses.license import NO_LICENSE
from licraft.core.licenses.named_users import NamedUserList
from licraft.core.log.commands import (
    AddAllocations,
    Command,
    InstallLicense,
    InstallPolicy,
    SetBorrowing,
    SetDistribution,
    SetLeaderPriority,
    SetPool,
    SetSiteLimits,
)
from licraft.core.pool.administrators import ACCESS_LIMITS_SINCE
from licraft.core.pool.backup import extract_backup
from licraft.core.pool.policy import NO_POLICY
from licraft.core.pool.state import JOB_GRACE_SINCE, PoolState
from licraft.core.seat_distribution import format_distribution
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowingLimits
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.core.site_records.sites import SiteLimits
from licraft.schema.pool import PoolSettings, SavedPool, SettingChanges
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.consensus.preconditions import check_precondition
from licraft.server.context import ServerContext
from licraft.server.license.expiry import format_truncated_list
from licraft.util.plurals import format_count
from licraft.util.text_input import to_safe_line
from licraft.util.value_parsing import format_duration


class _SettingDiff(NamedTuple):
    """A setting that differs between a backup and the pool.

    It holds a description, and the command that restores the setting, or None if no command can.
    """

    text: str
    command: Command | None


class SettingsRestorer:
    """Handlers that compare a backup's settings with the pool's, and restore them."""

    def __init__(self, context: ServerContext, change_handlers: AdminChangeHandlers) -> None:
        self._context = context
        self._change_handlers = change_handlers

    async def preview(self, request: SavedPool) -> SettingChanges | Problem:
        """List the settings that `apply_settings` would change, without changing anything."""
        steps = await self._diff_backup(request)
        if isinstance(steps, Problem):
            return steps
        whole = InstallLicense(NO_LICENSE), InstallPolicy(NO_POLICY), *_list_commands(steps)
        if conflict := check_precondition(self._context.state, *whole):
            return conflict
        left_out = [step.text for step in steps if step.command is None]
        return SettingChanges([step.text for step in steps if step.command], left_out)

    async def apply_settings(self, request: SavedPool) -> SettingChanges | Problem:
        """Apply the differing settings one at a time. If this is interrupted, a retry applies the
        rest.
        """
        steps = await self._diff_backup(request)
        if isinstance(steps, Problem):
            return steps
        if conflict := check_precondition(self._context.state, *_list_commands(steps)):
            return conflict
        done = SettingChanges([], [])
        for text, command in steps:
            outcome = await self._change_handlers.commit(command) if command else None
            if isinstance(outcome, Problem):
                return self._change_handlers.report_partial_change(outcome, done.changes)
            if outcome is None:
                done.left_out.append(text)
            elif outcome.effect is CommandEffect.DONE:
                done.changes.append(text)
            else:
                done.left_out.append(f"{text}: refused with {outcome.code}")
        return done

    async def _diff_backup(self, request: SavedPool) -> list[_SettingDiff] | Problem:
        if refusal := self._context.check_pool_formed():
            return refusal
        try:
            saved = await asyncio.to_thread(decode_backup, request.state)
            _validate_settings(saved)
        except (CodecError, msgspec.ValidationError) as error:
            return Problem(
                400, DenialCode.INVALID_REQUEST, f"not a valid backup: {error}", field="state"
            )
        state = self._context.state
        licensed = {name for name, seats in state.table.features.items() if not seats.is_removed}
        current = extract_backup(replace(state, pool_held={}, bookings={}))
        products = {code.feature for code in state.license.codes if code.price}
        steps = list(_diff_pool_settings(current, saved, licensed | products))
        steps += _diff_priority(state, saved)
        for each in (current, saved):
            for seats in each.table.features.values():
                seats.keep_settings_of(each.servers)
        for name, seats in saved.table.features.items():
            is_uncounted = name in licensed and state.table.features[name].is_unlimited
            if name in licensed and not is_uncounted:
                steps += _diff_feature_settings(current.table.features[name], seats, state)
            elif seats.target or seats.limits or seats.retired:
                reason = "uncounted" if is_uncounted else "not licensed"
                steps.append(_SettingDiff(f"the settings of {name}: the feature is {reason}", None))
        steps += _diff_site_limits(current, saved)
        return steps + [_SettingDiff(text, None) for text in _list_not_imported(state, saved)]


def _list_commands(steps: list[_SettingDiff]) -> list[Command]:
    return [step.command for step in steps if step.command]


def _list_not_imported(state: PoolState, saved_state: PoolState) -> Iterator[str]:
    """Yield what a backup has, the pool does not, and only a restore can bring back."""
    for feature, listed in sorted(saved_state.named_users.items()):
        known = state.named_users.get(feature, NamedUserList()).users
        missing = [
            to_safe_line(name)
            for name, user in listed.users.items()
            if name not in known and not user.is_removed
        ]
        if missing:
            names = format_truncated_list(missing)
            yield f"the named users of {to_safe_line(feature)} ({names}): assign them again"
    offline = sum(
        held.purpose is HoldPurpose.OFFLINE and held.until_s > state.time_s
        for id, held in saved_state.pool_held.items()
        if id not in state.pool_held
    )
    for count, noun in (
        (offline, "offline checkout"),
        (len(saved_state.bookings.keys() - state.bookings.keys()), "booking"),
        (
            len(saved_state.past_policies.keys() - state.past_policies.keys()),
            "old policy version",
        ),
    ):
        if count:
            yield f"{format_count(count, noun)}: only a restore into a new pool includes them"
    if (interval_s := saved_state.backup_interval_s) and not state.backup_interval_s:
        yield f"the backup interval of {format_duration(interval_s)}: schedule the backups again"
    for name in sorted(
        (set(saved_state.priority) & saved_state.servers.keys()) - state.servers.keys()
    ):
        yield f"the leader priority of {to_safe_line(name)}: no such server is in this pool"


def _diff_priority(state: PoolState, saved_state: PoolState) -> Iterator[_SettingDiff]:
    """Yield the difference in the leader priority list, if an administrator had set that."""
    old = state.configured_priority
    named = tuple(name for name in dict.fromkeys(saved_state.priority) if name in old)
    new = dict.fromkeys((*named, *old))
    command = SetLeaderPriority(named)
    yield from _diff_if_changed("leader priority", ", ".join(new), ", ".join(old), command)


def _diff_site_limits(state: PoolState, saved_state: PoolState) -> Iterator[_SettingDiff]:
    """Yield the differences in the sites' floors, caps and lease times. No credential changes."""
    for name, site in sorted(saved_state.sites.items()):
        if name not in state.sites:
            yield _SettingDiff(f"the site {to_safe_line(name)}: add it again", None)
            continue
        current = state.sites[name].limits
        for feature in sorted(site.limits.keys() | current.keys()):
            new = site.limits.get(feature, SiteLimits())
            old = current.get(feature, SiteLimits())
            what = f"site {name}, limits for {to_safe_line(feature) or 'all features'}"
            command = SetSiteLimits(name, {feature: new})
            yield from _diff_if_changed(what, _describe_limits(new), _describe_limits(old), command)


def _describe_limits(limits: SiteLimits) -> str:
    lease = limits.lease_s and format_duration(limits.lease_s)
    values = {"floor": limits.floor, "cap": limits.cap, "lease": lease}
    return ", ".join(f"{name} {value}" for name, value in values.items() if value is not None)


def _validate_settings(saved_state: PoolState) -> None:
    """Raise ValidationError if `PUT /v1/pool` would reject the settings in a backup."""
    given = {
        "grace": saved_state.grace_s,
        "shown_as": saved_state.shown_as,
        "muted": saved_state.muted,
        "mail_to": saved_state.mail_to,
    }
    msgspec.convert({"ttl": saved_state.ttl_s, **given}, PoolSettings)
    for contact in saved_state.contacts.values():
        msgspec.convert({"contact": contact}, PoolSettings)


def _diff_pool_settings(
    current: PoolState, saved_state: PoolState, licensed: set[str]
) -> Iterator[_SettingDiff]:
    """Yield the differences between the current and the backed-up pool-wide settings."""
    public = SetPool(public=saved_state.public, public_names=saved_state.public_names)
    ttl = format_duration(saved_state.ttl_s), format_duration(current.ttl_s)
    for what, (new, old), command in (
        ("ttl", ttl, SetPool(ttl_s=saved_state.ttl_s)),
        ("name", (saved_state.shown_as, current.shown_as), SetPool(shown_as=saved_state.shown_as)),
        (
            "visible without a token",
            (_describe_public_access(saved_state), _describe_public_access(current)),
            public,
        ),
        (
            "muted notifications",
            map(", ".join, (saved_state.muted, current.muted)),
            SetPool(muted=saved_state.muted),
        ),
        (
            "additional email recipients",
            map(", ".join, (saved_state.mail_to, current.mail_to)),
            SetPool(mail_to=saved_state.mail_to),
        ),
    ):
        yield from _diff_if_changed(what, new, old, command)
    if saved_state.version >= JOB_GRACE_SINCE:
        grace_s = saved_state.upgraded_grace_s
        grace = format_duration(grace_s), format_duration(current.grace_s)
        yield from _diff_if_changed("grace", *grace, SetPool(grace_s=grace_s))
    if min(saved_state.version, current.version) >= ACCESS_LIMITS_SINCE:
        new, old = ("names" if each.client_names else "seats" for each in (saved_state, current))
        desktops = SetPool(client_names=saved_state.client_names)
        yield from _diff_if_changed("visible to desktops", new, old, desktops)
    for name in sorted(saved_state.contacts.keys() | current.contacts.keys()):
        what = f"contact for {name}" if name else "contact"
        new = to_safe_line(saved_state.contacts.get(name, ""))
        old = current.contacts.get(name, "")
        if name and new and new != old and name not in licensed:
            yield _SettingDiff(f"{what}: the feature is not licensed", None)
        else:
            yield from _diff_if_changed(what, new, old, SetPool(contacts=((name, new),)))


def _diff_feature_settings(
    current: FeatureSeats, saved: FeatureSeats, state: PoolState
) -> Iterator[_SettingDiff]:
    """Yield the differences between a feature's current and backed-up settings.

    The number of retired (out-of-service) seats comes first, because the distribution of seats
    among the servers must fit the seats that remain in service.
    """
    name = current.feature
    retire = AddAllocations(name, current.retired - saved.retired, "")
    yield from _diff_if_changed(
        f"retired seats of {name}", str(saved.retired), str(current.retired), retire
    )
    target, before = (tuple(sorted((seats.target or {}).items())) for seats in (saved, current))
    what = f"distribution of {name}"
    if unknown := [server for server, _ in target if server not in state.voters]:
        yield _SettingDiff(f"{what}: no server {unknown[0]} is in this pool", None)
    elif saved.own_target or current.own_target:
        new = format_distribution(target)
        old = format_distribution(before)
        yield from _diff_if_changed(what, new, old, SetDistribution(name, target))
    for server in sorted(saved.limits.keys() | current.limits.keys()):
        what = f"borrowing of {name} at {server}" if server else f"borrowing of {name}"
        limits, had = (seats.limits.get(server, BorrowingLimits()) for seats in (saved, current))
        if server and server not in state.servers:
            yield _SettingDiff(f"{what}: no such server is in this pool", None)
        else:
            command = SetBorrowing(name, server, limits, tuple(asdict(limits)))
            yield from _diff_if_changed(what, _format_limits(limits), _format_limits(had), command)


def _diff_if_changed(
    description: str, new: str, old: str, command: Command
) -> Iterator[_SettingDiff]:
    if new != old:
        yield _SettingDiff(f"{description}: {new or 'none'} (was: {old or 'none'})", command)


def _describe_public_access(state: PoolState) -> str:
    if not state.public:
        return "nothing"
    return "seats and names" if state.public_names else "seats"


def _format_limits(limits: BorrowingLimits) -> str:
    given = ((name, value) for name, value in asdict(limits).items() if value is not None)
    return ", ".join(f"{name} {str(value).lower()}" for name, value in given)
