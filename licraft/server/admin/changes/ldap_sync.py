"""Synchronization of the policy's LDAP groups into the replicated state.

Any server that has an `ldap` section can synchronize. The leader goes first. The others follow a
little later, and only if nobody has succeeded by then, so the groups stay current even if the
leader has no such section or cannot reach the directory.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.log.commands import Command, FailLdapSync, StageLdapChanges, SyncLdapGroups
from licraft.core.pool.ldap_groups import LdapGroup, LdapSync
from licraft.policies.policy import Policy, PolicyIssue
from licraft.schema.ldap_groups import LdapGroupList, LdapGroupView, LdapMemberList, LdapSyncRequest
from licraft.schema.problems import Problem
from licraft.server.admin.changes.ldap_changes import LdapChanges, compare_groups
from licraft.server.admin.changes.ldap_login import LdapLoginGuard
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.system.ldap.messages import (
    READ_TIMEOUT_S,
    DirectoryReading,
    GroupQuery,
    GroupReading,
    LimitExceeded,
)
from licraft.util.clock import format_known_time
from licraft.util.plurals import format_count
from licraft.util.text_input import normalize_nfc, to_safe_line

log = logging.getLogger(__name__)

LDAP_RPC: Rpc[GroupQuery, DirectoryReading | None] = Rpc(
    b"ldap:", msgpack_codec(GroupQuery), msgpack_codec(DirectoryReading | None)
)
"""Has a peer read the directory. The response is None if that peer has no `ldap` section."""

_STAGGER_S = 30.0
"""How much later than its predecessor a server synchronizes."""
_RETRY_S = 60.0
_PREVIEW_CACHE_S = 60.0
_PREVIEW_FAULT_CACHE_S = 5.0
"""Shorter, because an administrator who has fixed the directory will soon try again."""
_ATTEMPTS = 3
_MAX_ERROR_CHARS = 600
_TASK = "ldap sync"


@dataclass(frozen=True, slots=True)
class NewGroups:
    """The LDAP groups of a policy that is about to be installed."""

    members: dict[str, str]
    """The members of each of its groups, one on each line."""
    warnings: list[PolicyIssue]
    changes: LdapChanges
    """The changes that add the groups that the pool does not have yet."""
    interval_s: int = 0


@dataclass(frozen=True, slots=True)
class _PreviewReading:
    """The directory's answer to the latest preview."""

    names: frozenset[str]
    reading: DirectoryReading
    read_s: float

    def is_reusable(self, names: Collection[str], requested_s: float) -> bool:
        """Return whether this also answers a preview that was requested at `requested_s`."""
        reading = self.reading
        age_s = requested_s - self.read_s
        if reading.error and age_s < 0:  # Edits must not queue up for one timeout each.
            return True
        has_fault = reading.error or any(map(_is_faulty, reading.groups.values()))
        max_age_s = _PREVIEW_FAULT_CACHE_S if has_fault else _PREVIEW_CACHE_S
        return self.names == set(names) and age_s < max_age_s


class LdapSynchronizer:
    """Reads the directory, periodically and on request, and commits what has changed."""

    def __init__(
        self,
        context: ServerContext,
        commit: Callable[[Command], Awaitable[CommandOutcome | Problem]],
    ) -> None:
        self._context = context
        self._commit = commit
        self._directory = context.config.directory
        self._synced_s = context.state.ldap.synced_s
        self._due_s: float | None = None
        self._batches = 0
        self._sync_lock = asyncio.Lock()
        self._login = LdapLoginGuard(context, lambda command: self._commit_as(None, command))
        self._preview_lock = asyncio.Lock()
        self._previewed: _PreviewReading | None = None
        context.peers.register(LDAP_RPC, lambda _, query: self._read_here(query))

    def list_groups(self) -> LdapGroupList:
        """Return each group's size and the time of its last synchronization."""
        ldap = self._context.state.ldap
        views = [
            LdapGroupView(
                name,
                group.size,
                format_known_time(group.synced_s) or "",
                group.status.unresolved,
                group.status.pending_removals,
                group.status.problem,
            )
            for name, group in sorted(ldap.groups.items())
        ]
        return LdapGroupList(views, ldap.error)

    def list_members(self) -> LdapMemberList:
        """Return the user names in each group."""
        groups = self._context.state.ldap.groups
        return LdapMemberList({name: group.names for name, group in groups.items()})

    # -- synchronizing ----------------------------------------------------------------------

    def tick(self) -> None:
        """Start a synchronization if it is this server's turn."""
        context = self._context
        state = self._context.state
        self._login.tick()
        if self._directory is None or not state.policy.ldap_groups or state.is_restore_pending:
            return
        if state.uplink is not None:
            return  # The groups come from the parent pool.
        now = context.now()
        interval_s = self._directory.interval_s
        if self._due_s is None or state.ldap.synced_s != self._synced_s:
            self._synced_s = state.ldap.synced_s
            age_s = max(0, state.median_wall_clock_s - self._synced_s)
            self._due_s = now + max(min(interval_s, _RETRY_S), interval_s - age_s)
        if now < self._due_s or context.tasks.is_running(_TASK):
            return
        leader = context.raft_status().leader
        order = sorted(state.servers, key=lambda name: name != leader)
        if context.name in order and now >= self._due_s + order.index(context.name) * _STAGGER_S:
            context.tasks.start(self._sync_periodically(min(interval_s, _RETRY_S)), _TASK)

    async def _sync_periodically(self, retry_s: float) -> None:
        try:
            async with self._sync_lock:
                problem = await self._sync_once()
            if isinstance(problem, Problem):
                log.warning("the LDAP groups were not synchronized: %s", problem.detail)
        finally:
            self._due_s = max(self._due_s or 0.0, self._context.now() + retry_s)

    async def sync_now(self, request: LdapSyncRequest) -> LdapGroupList | Problem:
        """Synchronize for an administrator, who may accept removals that were held back."""
        accept = tuple(dict.fromkeys(normalize_nfc(name).lower() for name in request.accept))
        groups = self._context.state.policy.ldap_groups
        if request.retry_password:
            if problem := await self._login.forget_rejections():
                return problem
            self._previewed = None
            if not groups:  # The first policy with LDAP groups can now be installed.
                return self.list_groups()
        if not groups:
            return _refusal("the installed policy has no LDAP groups")
        if unknown := [name for name in accept if name not in groups]:
            return _refusal(f"the installed policy has no LDAP group `{unknown[0][:200]}`")
        async with self._sync_lock:
            for _ in range(_ATTEMPTS):
                if (done := await self._sync_once(accept)) is not False:
                    return done if isinstance(done, Problem) else self.list_groups()
        return _refusal("other servers are synchronizing the LDAP groups: try again")

    async def _sync_once(self, accept: tuple[str, ...] = ()) -> Problem | bool:
        """Read and commit all groups. Return False if another change was committed first."""
        ldap = self._context.state.ldap
        revision = ldap.revision
        stored = dict(ldap.groups)
        reading, changes = await self._read_and_compare(stored, stored, accept)
        if reading.error:
            if reading.error != self._context.state.ldap.error:
                await self._commit_as(None, FailLdapSync(revision, reading.error))
            return _refusal(f"the LDAP groups keep their members: {reading.error}")
        if revision != self._context.state.ldap.revision:
            return False
        sync = await self.stage(changes, reading.interval_s)
        if isinstance(sync, Problem):
            return sync
        automatic = AdminRequester("LDAP synchronization", self._context.name)
        requester = REQUESTER.get() or (automatic if changes.parts else None)
        outcome = await self._commit_as(requester, SyncLdapGroups(revision, sync, accept))
        return outcome if isinstance(outcome, Problem) else outcome.effect is CommandEffect.DONE

    async def stage(self, changes: LdapChanges, interval_s: int) -> LdapSync | Problem:
        """Commit changes in small entries, and return the value that puts them into effect.

        If another server stages changes meanwhile, the command with that value has no effect.
        """
        self._batches += 1
        batch = f"{self._context.name}.{self._context.state.index}.{self._batches}"
        for number, part in enumerate(changes.parts):
            outcome = await self._commit_as(None, StageLdapChanges(batch, not number, part))
            if isinstance(outcome, Problem):
                return outcome
            if outcome.effect is not CommandEffect.DONE:
                break
        statuses = changes.statuses
        return LdapSync(
            batch if changes.parts else "", tuple(statuses), tuple(statuses.values()), interval_s
        )

    async def _commit_as(
        self, requester: AdminRequester | None, command: Command
    ) -> CommandOutcome | Problem:
        """Commit a command, with an audit record only if there is a requester."""
        previous = REQUESTER.set(requester)
        try:
            return await self._commit(command)
        finally:
            REQUESTER.reset(previous)

    # -- installing a policy ----------------------------------------------------------------

    async def read_new_groups(
        self, policy: Policy, *, is_preview: bool = False
    ) -> NewGroups | Problem:
        """Read those LDAP groups of a policy that the pool does not have yet.

        A policy is refused if that fails. Without its groups, an `allow` rule would lock their
        members out, and a `deny` rule would let them in. A preview may get a recent reading, and
        gets no `changes`.
        """
        state = self._context.state
        lines = policy.ldap_groups
        retained = {name: group for name, group in state.ldap.groups.items() if name in lines}
        members = {name: group.members for name, group in retained.items()}
        if len(retained) == len(lines):
            return NewGroups(members, [], LdapChanges(), state.ldap.interval_s)
        names = [name for name in lines if name not in retained]
        if is_preview:
            reading = await self._read_for_preview(retained, names)
            changes = LdapChanges()
        else:
            reading, changes = await self._read_and_compare(retained, names)
        if reading.error:
            return _refusal(f"the policy's LDAP groups cannot be read: {reading.error}")
        warnings = []
        for name, group in reading.groups.items():
            if group.error:
                return _refusal(f"line {lines[name]}: LDAP group `{name}`: {group.error}")
            members[name] = group.members
            if _is_faulty(group):
                size = LdapGroup(group.members).size
                detail = f"LDAP group `{name}` has " + (
                    format_count(size, "member") if size else "no members"
                )
                if group.unresolved:
                    detail += f", and {group.unresolved:,} entries without a readable user name"
                warnings.append(PolicyIssue(lines[name], detail))
        return NewGroups(members, warnings, changes, reading.interval_s)

    # -- reading ----------------------------------------------------------------------------

    async def _read_for_preview(
        self, stored: Mapping[str, LdapGroup], names: Collection[str]
    ) -> DirectoryReading:
        """Read groups, or reuse the last reading: the web UI requests a preview after each edit."""
        requested_s = self._context.now()
        async with self._preview_lock:
            last = self._previewed
            if last is None or not last.is_reusable(names, requested_s):
                reading, _ = await self._read_and_compare(stored, names)
                last = _PreviewReading(frozenset(names), reading, self._context.now())
                self._previewed = last
            return last.reading

    async def _read_and_compare(
        self, stored: Mapping[str, LdapGroup], names: Collection[str], accept: Collection[str] = ()
    ) -> tuple[DirectoryReading, LdapChanges]:
        query = GroupQuery({n: stored.get(n, LdapGroup()).status.subgroups for n in names})
        reading = await self._read_here(query) or await self._read_at_peer(query)
        error = reading.error
        if not error:
            try:
                return reading, await asyncio.to_thread(
                    compare_groups, stored, reading.groups, accept
                )
            except LimitExceeded as exceeded:
                error = str(exceeded)
        return DirectoryReading(error=to_safe_line(error[:_MAX_ERROR_CHARS])), LdapChanges()

    async def _read_at_peer(self, query: GroupQuery) -> DirectoryReading:
        for name in self._context.list_started_peers():
            reading = await self._context.peers.try_call(name, LDAP_RPC, query, READ_TIMEOUT_S + 5)
            if reading is not None:
                return reading
        error = "no running server has an `ldap` section in its configuration"
        return DirectoryReading(error=error)

    async def _read_here(self, query: GroupQuery) -> DirectoryReading | None:
        """Read groups with this server's settings. Return None if it has none."""
        directory = self._directory
        if directory is None:
            return None
        reading = await self._login.read_groups(directory, query)
        reading.interval_s = round(directory.interval_s)
        return reading


def _is_faulty(group: GroupReading) -> bool:
    """Return whether a group is missing, empty or mostly unreadable."""
    return not group.members or group.unresolved > LdapGroup(group.members).size


def _refusal(detail: str) -> Problem:
    return Problem(409, DenialCode.INVALID_REQUEST, detail)
