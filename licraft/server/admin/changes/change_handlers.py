"""Handlers for the administrative endpoints that change the pool.

An administrator can send a request to any server. Each change is committed to the Raft log as a
command, the state machine's rules accept or reject it, and the outcome becomes the HTTP response.
The command is recorded in the audit log with the requester's name.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec import UNSET, UnsetType

from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.counting.price_schedules import add_product_seats, current_prices
from licraft.core.leases import LEASES_PER_TTL
from licraft.core.licenses.license import NO_LICENSE, LicenseFile
from licraft.core.log.commands import (
    AddAllocations,
    AddServer,
    Command,
    Drain,
    EndOfflineCheckout,
    InstallLicense,
    InstallPolicy,
    Member,
    MembershipCommand,
    PreferLeader,
    RecordRevocation,
    RemoveServer,
    RestorePool,
    ServeFirst,
    SetBorrowing,
    SetClock,
    SetDistribution,
    SetLeaderPriority,
    SetOldCa,
    SetPool,
)
from licraft.core.pool.administrators import ACCESS_LIMITS_SINCE
from licraft.core.pool.policy import NO_POLICY, PolicyFile
from licraft.core.pool.state import PoolState
from licraft.core.rules.membership import MAX_PAST_NAMES, MAX_SERVERS
from licraft.core.rules.pool_held_seats import forbids_write_off
from licraft.core.seat_distribution import format_distribution, parse_distribution
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowingLimits
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import HoldEndReason, HoldPurpose
from licraft.errors import (
    LicenseError,
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
    SettingsError,
    TextError,
    TooLarge,
)
from licraft.licensing.code_views import list_code_views
from licraft.policies.lint import lint_policy
from licraft.policies.policy import Policy
from licraft.replication.address_book import split_address
from licraft.schema.features import (
    AllocationsRequest,
    BorrowingRequest,
    DistributionRequest,
    FeatureView,
)
from licraft.schema.licenses import (
    CodeRequest,
    CodeView,
    Installed,
    LicensePreview,
    RollbackPreview,
    RollbackRequest,
)
from licraft.schema.policies import PolicyInstalled, PolicyRequest
from licraft.schema.pool import PoolSettings, PoolView
from licraft.schema.problems import Problem
from licraft.schema.servers import (
    ClockAnswer,
    LeaderAnswer,
    PriorityAnswer,
    ServerAnswer,
    ServerRequest,
)
from licraft.server.admin.changes.ldap_sync import LdapSynchronizer, NewGroups
from licraft.server.admin.changes.policy_history import PolicyHistoryHandlers
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.checkout.eligibility.policy_evaluator import POLICY_RPC, PolicyEvaluator
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.consensus.admin_identity import get_precondition, wrap_with_requester
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.preconditions import (
    check_outcome,
    check_precondition,
    refuse_outdated,
)
from licraft.server.consensus.upgrade_hints import require_state_version
from licraft.server.context import ServerContext
from licraft.server.license.ending_checkouts import HolderLister, describe_ending_checkouts
from licraft.server.license.expiry import format_truncated_list
from licraft.server.license.manager import LicenseManager
from licraft.server.license.preview import PlannedLicense
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_messages import ReportedCheckout
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.server.seats.revocations import CHECKOUT_CHANGED, Revoker, digest_reported
from licraft.server.sites.license_notes import announce_license_change
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count
from licraft.util.text_input import to_safe_line

_COMMIT_S = 5.0
_ELECTION_S = 2.5
_INSTALL_S = 12.0
_READ_S = 3.0
_LEAD_S = 5.0
_ATTEMPT_S = 1.0
_PAUSE_S = 0.1
_MOVE_S = 1.0
_LICENSE_ERROR_STATUSES: dict[str, int] = {
    DenialCode.STALE_SEQUENCE: 409,
    DenialCode.PRECONDITION_FAILED: 412,
}
_DRY_RUN_COMMANDS = (InstallPolicy, RestorePool, SetClock)
"""Commands that change all features at once, and so are tested first with
`ReplicatedState.dry_run`.
"""


@dataclass(eq=False, repr=False)
class AdminChangeHandlers:
    """Handlers that turn administrators' requests into committed Raft commands."""

    _context: ServerContext
    _grants: GrantManager
    _revoker: Revoker
    _ledger_sync: LedgerSync
    _license_manager: LicenseManager
    _responses: ResponseBuilder
    _views: PoolViews
    _pool_time: PoolTimeEstimator
    _policy_evaluator: PolicyEvaluator

    def __post_init__(self) -> None:
        self.ldap = LdapSynchronizer(self._context, self.commit)
        self.policy_history = PolicyHistoryHandlers(self._context, self.install_policy)

    # -- license ---------------------------------------------------------------------------

    async def install_license(
        self, text: str, alone: bool = False, force: bool = False
    ) -> Installed | Problem:
        """Verify a license file and install it in the pool.

        With `alone`, only this file is installed. Otherwise other vendors' licenses are kept.
        A file without a usable code needs `force`.
        """
        return await self.run_license_install(
            lambda: self._license_manager.install(text, alone, force)
        )

    async def add_license_codes(self, text: str) -> Installed | Problem:
        """Add several license codes to the installed file, all or none."""
        return await self.run_license_install(lambda: self._license_manager.add_codes(text))

    async def roll_back_license(self, request: RollbackRequest) -> Installed | Problem:
        """Install the codes of an earlier license file again."""
        return await self.run_license_install(lambda: self._license_manager.roll_back(request.to))

    async def preview_license(
        self, text: str, alone: bool = False, list_holders: HolderLister | None = None
    ) -> LicensePreview | Problem:
        """List the changes that a license file or license codes would make if installed."""
        plan = partial(self._license_manager.plan_install, text, alone)
        return await self.preview_license_change(plan, list_holders)

    async def preview_license_rollback(
        self, to: int = 0, list_holders: HolderLister | None = None
    ) -> RollbackPreview | Problem:
        """List the changes that a rollback would make, by default to the previous file."""
        available = list(self._context.state.past_licenses.texts)
        to = to or max(available, default=0)
        plan = partial(self._license_manager.plan_rollback, to)
        found = await self.preview_license_change(plan, list_holders)
        return found if isinstance(found, Problem) else RollbackPreview(to, available, found)

    async def preview_license_change(
        self, make_plan: Callable[[], Awaitable[PlannedLicense]], list_holders: HolderLister | None
    ) -> LicensePreview | Problem:
        """Describe a change. Without `list_holders`, checkouts at sites are left out."""
        if refusal := self._context.check_pool_formed():
            return refusal
        try:
            plan = await make_plan()
        except LicenseError as error:
            return self._license_error_response(error)
        state = self._context.state
        use = {self._context.name: self._grants.ledger.in_use}
        found = await self._license_manager.describe_plan(plan, use)
        list_holders = list_holders or partial(self._views.list_checkouts, user=None, server=None)
        ending = await describe_ending_checkouts(state, plan, list_holders)
        at_sites = await asyncio.to_thread(announce_license_change, state, plan.file)
        lines = [*ending, *found.lines, *at_sites]
        changes = await asyncio.to_thread(_compare_codes, state, plan.file)
        fewer = found.fewer or bool(ending)
        return LicensePreview(
            lines, fewer, found.unusable, plan.summary, plan.vendor_sequence, *changes
        )

    async def add_license_code(self, request: CodeRequest) -> Installed | Problem:
        """Add a license code to the installed license file."""
        try:
            targets = _parse_target_distribution(request.distribution)
        except ValueError as error:
            return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="distribution")
        unknown = next(
            (name for name, _ in targets if name not in self._context.state.servers), None
        )
        if unknown is not None:
            detail = f"no server {unknown} in this pool"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="distribution")
        return await self.run_license_install(
            lambda: self._license_manager.add_code(request.code, targets or None, request.threshold)
        )

    async def install_policy(self, request: PolicyRequest) -> PolicyInstalled | Problem:
        """Validate and install a policy, which holds the site's rules for using features."""
        if (uplink := self._context.state.uplink) is not None:
            detail = (
                f"this pool is the site {uplink.connection.site}, which follows its parent's "
                f"policy: install the policy in the pool {uplink.connection.parent}"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        if conflict := check_precondition(self._context.state, InstallPolicy(NO_POLICY)):
            return conflict
        try:
            policy = await self._policy_evaluator.preload(request.text)
        except TextError as error:
            return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="text")
        state = self._context.state
        seats = add_product_seats(
            {name: each.entitled for name, each in state.table.features.items()},
            current_prices(state.license, state.pool, state.pool_day, state.pool_key),
        )
        products = self._license_manager.terms.products
        found = await asyncio.to_thread(
            lambda: [str(doubt) for doubt in lint_policy(policy, seats, products)]
        )
        groups = await self.ldap.read_new_groups(policy)
        if isinstance(groups, Problem):
            return groups
        found += map(str, groups.warnings)
        if found and not request.anyway:
            more = f", and {format_count(len(found) - 1, 'more warning')}" if len(found) > 1 else ""
            detail = f"{found[0]}{more}; confirm this to install the policy anyway"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="text")
        outcome = await self._commit_policy(request.text, policy, groups)
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is CommandEffect.NONE:
            detail = "the policy was not installed, because its LDAP groups just changed: try again"
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        if outcome.effect is CommandEffect.REFUSED:
            detail = (
                f"policy {outcome.count} is already installed: compare it with the new policy "
                "(`licraft policy diff`), keep the changes of others, and raise the `number`"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="text")
        return PolicyInstalled(policy.number, self._context.state.index)

    async def _commit_policy(
        self, text: str, policy: Policy, groups: NewGroups
    ) -> CommandOutcome | Problem:
        """Commit a policy, which takes effect together with the members of its new LDAP groups."""
        sync = None
        if policy.number > self._context.state.policy.number:
            await self._preload_policy_on_peers(text)
            if policy.ldap_groups:
                sync = await self.ldap.stage(groups.changes, groups.interval_s)
        if isinstance(sync, Problem):
            return sync
        file = PolicyFile(policy.number, text, policy.overdraft, tuple(policy.ldap_groups))
        return await self.commit(InstallPolicy(file, policy.has_quotas, sync))

    async def _preload_policy_on_peers(self, text: str) -> None:
        """Have the peers parse a new policy before it takes effect.

        Checkouts then do not have to wait while a large policy is parsed.

        A peer that does not respond parses the policy when it is committed.
        """
        body = text.encode()
        names = self._context.raft_status().connected
        asked = (self._context.peers.call(name, POLICY_RPC, body, _READ_S) for name in names)
        await asyncio.gather(*asked, return_exceptions=True)

    async def reset_pool_clock(self) -> ClockAnswer | Problem:
        """Set the pool clock back to this server's wall clock time.

        The pool clock is the time on which the servers agree, and determines when licenses expire.
        A reset can move it back only by a limited amount, so the response says how far the pool
        clock is still ahead of the wall clock.
        """
        outcome = await self.commit(SetClock(self._pool_time.wall_s))
        if isinstance(outcome, Problem):
            return outcome
        state = self._context.state
        ahead_s = (
            round(-self._pool_time.pool_clock_lag_s())
            if self._pool_time.is_pool_clock_ahead()
            else 0
        )
        return ClockAnswer(format_timestamp(state.time_s), state.index, outcome.count, ahead_s)

    async def run_license_install(
        self, install: Callable[[], Awaitable[int]]
    ) -> Installed | Problem:
        """Run a change of the license, and turn its result or its failure into a response."""
        if refusal := await self._check_can_change(InstallLicense(NO_LICENSE)):
            return refusal
        try:
            # Verifying thousands of codes can outlast the request, so the installation is shielded.
            installing = asyncio.ensure_future(install())
            installing.add_done_callback(_consume_exception)
            sequence = await self._await_change(asyncio.shield(installing), _INSTALL_S)
        except LicenseError as error:
            return self._license_error_response(error)
        if isinstance(sequence, Problem):
            return sequence
        return Installed(sequence, self._context.state.index)

    def _license_error_response(self, error: LicenseError) -> Problem:
        status = _LICENSE_ERROR_STATUSES.get(error.code, 422)
        sequence = self._context.state.license.sequence
        return Problem(status, error.code, str(error), sequence=sequence, cause=error.cause or None)

    # -- servers ---------------------------------------------------------------------------

    async def update_pool_settings(self, request: PoolSettings) -> PoolView | Problem:
        """Change pool-wide settings."""
        state = self._context.state
        named = request.contacts or {}
        for feature, text in named.items():
            is_known = (
                feature in state.table.features
                or feature in self._license_manager.terms.price_statuses
            )
            if text.strip() and not is_known:
                return self._responses.unknown_feature_error(feature, state)
        if request.client_names is False and (
            problem := require_state_version(state, ACCESS_LIMITS_SINCE, "hiding names")
        ):
            return problem
        if request.client_names and state.uplink and state.uplink.hides_names:
            detail = "the parent pool hides names from desktops: change that setting there"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="client_names")
        names = state.clients_see_names if request.client_names is None else request.client_names
        if request.public_names and not names:
            detail = "guests cannot see names while desktops do not: show them to desktops first"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="public_names")
        if (day := request.old_ca_expires) is not None:
            outcome = await self.commit(SetOldCa(day))
            if isinstance(outcome, Problem):
                return outcome
            if outcome.effect is CommandEffect.REFUSED:
                return Problem(
                    409, DenialCode.INVALID_REQUEST, "not a valid date", field="old_ca_expires"
                )
            if request == PoolSettings(old_ca_expires=day):
                return self._views.pool_status()
        named = named if request.contact is None else {"": request.contact, **named}
        contacts = tuple((feature, to_safe_line(text)) for feature, text in named.items())
        public = request.public, request.public_names
        muted, to = (None if v is None else tuple(v) for v in (request.muted, request.mail_to))
        command = SetPool(
            request.ttl,
            request.shown_as,
            contacts,
            *public,
            muted,
            to,
            request.grace,
            request.backup_interval,
            request.client_names,
        )
        outcome = await self.commit(command)
        if isinstance(outcome, Problem):
            return self.report_partial_change(outcome, [] if day is None else ["old_ca_expires"])
        if outcome.effect is not CommandEffect.DONE:
            least_s = LEASES_PER_TTL * self._context.state.lease_s
            detail = f"the ttl must be at least {LEASES_PER_TTL} times the lease: {least_s:g} s"
            detail += "" if day is None else "; only old_ca_expires was changed"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="ttl")
        return self._views.pool_status()

    async def set_leader(self, server: str) -> LeaderAnswer | Problem:
        """Transfer leadership to `server`, and wait until it is the leader."""
        if server not in self._context.state.servers:
            return await self._check_can_commit() or self._unknown_server_error(server)
        outcome = await self.commit(PreferLeader(server))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is not CommandEffect.DONE:
            return self._cannot_lead_error(server)
        context = self._context
        index = self._context.state.index

        def may_lead() -> bool:
            member = context.state.servers.get(server)
            return member is not None and member.may_grant

        await context.wait_until(
            lambda: context.raft_status().leader == server or not may_lead(), _LEAD_S
        )
        status = context.raft_status()
        if status.leader == server:
            return LeaderAnswer(server, status.term, index)
        if not may_lead():
            return self._cannot_lead_error(server)
        now = status.leader or "no server"
        detail = (
            f"after {_LEAD_S:g} s, {now} is the leader instead of {server}: check again, or retry"
        )
        return self._responses.failover_error(DenialCode.OUTCOME_UNKNOWN, detail)

    async def set_leader_priority(self, names: Sequence[str]) -> PriorityAnswer | Problem:
        """Put servers first in the leader priority list. The leader then hands over by itself."""
        if refusal := await self._check_can_commit() or self._check_priority(names):
            return refusal
        outcome = await self.commit(SetLeaderPriority(tuple(names)))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is not CommandEffect.DONE:
            detail = "the priority was not changed, because the servers just changed: try again"
            return self._check_priority(names) or Problem(409, DenialCode.INVALID_REQUEST, detail)
        return PriorityAnswer(self._context.state.configured_priority, self._context.state.index)

    def _check_priority(self, names: Sequence[str]) -> Problem | None:
        """Explain why `names` cannot be put first in the leader priority list, if that is so."""
        state = self._context.state
        for name in names:
            if name not in state.servers:
                return self._unknown_server_error(name, field="servers")
            if names.count(name) > 1:
                detail = f"{name} is named more than once: name each server at most once"
                return Problem(400, DenialCode.INVALID_REQUEST, detail, field="servers")
            if state.servers[name].witness:
                return self._cannot_lead_error(name, field="servers")
        return None

    def _cannot_lead_error(self, name: str, field: str = "server") -> Problem:
        server = self._context.state.servers.get(name)
        if server is not None and server.witness:
            detail = f"{name} is a witness and cannot lead: choose a server that holds seats"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field=field)
        drained = server is not None and server.drained
        step = f"`licraft server undrain {name}`" if drained else "make sure that it is running"
        detail = f"{name} is {server.state_name if server else 'removed'} and cannot lead: {step}"
        return self._responses.failover_error(DenialCode.NO_QUORUM, detail)

    async def drain(self, server: str, *, on: bool) -> ServerAnswer | Problem:
        """Start or stop draining a server. Its seats move to other servers in the background."""
        outcome = await self.commit(Drain(server, on))
        if isinstance(outcome, Problem):
            return outcome
        if refusal := self.check_drain(server, on=on):
            return refusal
        member = self._context.state.servers[server]
        return ServerAnswer(server, member.state_name, self._context.state.index, member.generation)

    def check_drain(self, server: str, *, on: bool) -> Problem | None:
        """Explain why a server cannot be drained or undrained, if that is so."""
        member = self._context.state.servers.get(server)
        if member is None:
            return self._unknown_server_error(server)
        if member.removing:
            detail = f"{server} is being removed from the pool, and cannot be drained or undrained"
        elif member.witness and not on:
            detail = (
                f"{server} is a witness: to let it grant seats, remove `witness` from its "
                "configuration and restart it"
            )
        else:
            return None
        return Problem(409, DenialCode.INVALID_REQUEST, detail, field="server")

    async def add_server(self, request: ServerRequest) -> ServerAnswer | Problem:
        """Add a server to the pool. It becomes a voter once it is running and has caught up with
        the log.
        """
        try:
            split_address(request.peer)
        except SettingsError as error:
            return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="peer")
        member = Member(request.name, request.api, request.peer)
        outcome = await self.commit(AddServer(member))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.code == DenialCode.LIMIT_REACHED:
            detail = (
                f"a pool can have at most {MAX_SERVERS} servers, and at most {MAX_PAST_NAMES:,} "
                "can ever be removed from it: one of these limits has been reached"
            )
            return Problem(403, DenialCode.LIMIT_REACHED, detail)
        if outcome.effect is CommandEffect.REFUSED:
            return Problem(
                409, DenialCode.INVALID_REQUEST, self._explain_member_conflict(member), field="name"
            )
        return self._build_membership_response(request.name)

    async def remove_server(self, name: str) -> ServerAnswer | Problem:
        """Start removing a server. It leaves the pool once no client can still rely on its
        seats.
        """
        outcome = await self.commit(RemoveServer(name))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.code == DenialCode.NOT_FOUND:
            return self._unknown_server_error(name, field="name")
        if outcome.effect is CommandEffect.REFUSED:
            detail = f"{name} is the last server of the pool: it can be stopped, not removed"
            if len(self._context.state.voters) > 1:
                detail = f"{name} cannot be removed: all other servers of the pool are witnesses"
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="name")
        return self._build_membership_response(name)

    def _build_membership_response(self, name: str) -> ServerAnswer:
        state = self._context.state
        if server := state.servers.get(name):
            return ServerAnswer(name, server.state_name, state.members_index, server.generation)
        return ServerAnswer(
            name, "removed", state.members_index, state.last_removed_generation(name)
        )

    def _explain_member_conflict(self, new: Member) -> str:
        """Explain why a server with this name or address cannot join the pool."""
        for server in self._context.state.servers.values():
            if new.name == server.name and server.removing:
                return f"{server.name} is being removed: add it again when the removal is complete"
            if new.name == server.name:
                return f"{server.name} is already in the pool, at {server.api} and {server.peer}"
            if new.api == server.api or new.peer == server.peer:
                return f"{server.name} already uses {server.api} and {server.peer}"
        return f"{new.name} cannot be added now"

    def _unknown_server_error(self, name: str, field: str = "server") -> Problem:
        detail = f"no server {name} in this pool; it has {', '.join(self._context.state.voters)}"
        return Problem(404, DenialCode.NOT_FOUND, detail, field=field)

    # -- seats -----------------------------------------------------------------------------

    async def revoke_checkout(self, id: str) -> Problem | None:
        """Revoke a checkout on whichever server has it. Return None on success.

        The audit record is committed first, so a revocation that cannot be recorded is not carried
        out.
        """
        known = await self._find_checkout(id)
        if refusal := self._check_unchanged(id, known) or await self.audit_revocation(id, known):
            return refusal
        digest = get_precondition().digest
        # While a checkout moves between servers, there is a moment when no server has it.
        deadline_s = asyncio.get_running_loop().time() + _MOVE_S
        while self._revoker.has_changed(id, digest) or not self._revoker.revoke(id):
            found, silent = await self._ledger_sync.revoke_on_any_peer(
                self._context.state.servers, id, digest
            )
            if found:
                break
            if digest:
                if refusal := self._check_unchanged(id, await self._find_checkout(id)):
                    return refusal
                if silent:  # As without a digest, the holder of a down server's checkout loses it.
                    self._grants.tombstones.mark_permanently_ended(id)
            if silent or asyncio.get_running_loop().time() > deadline_s:
                return _checkout_not_found_error(id, silent)
            await asyncio.sleep(_PAUSE_S)
        if await self._revoker.wait([id], _COMMIT_S):
            return None
        detail = f"the revocation of {id} was not committed in time: check again"
        return self._responses.failover_error(DenialCode.OUTCOME_UNKNOWN, detail)

    def _check_unchanged(
        self, id: str, checkout: LedgerCheckout | ReportedCheckout | None
    ) -> Problem | None:
        """Return the 412 response if a checkout is not as the request's preview showed it."""
        digest = get_precondition().digest
        is_changed = self._revoker.has_changed(id, digest) or (
            digest
            and isinstance(checkout, ReportedCheckout)
            and digest_reported(checkout) != digest
        )
        return (
            refuse_outdated(self._context.state, None, id, CHECKOUT_CHANGED) if is_changed else None
        )

    async def describe_checkout(self, id: str) -> str:
        """Describe a checkout as the audit log does, or return "" if no server reports it."""
        return _describe_holder(await self._find_checkout(id))

    async def _find_checkout(self, id: str) -> LedgerCheckout | ReportedCheckout | None:
        servers = self._context.state.servers
        return self._grants.ledger.get(id) or await self._ledger_sync.find_checkout(servers, id)

    async def audit_revocation(
        self, id: str, checkout: LedgerCheckout | ReportedCheckout | None
    ) -> Problem | None:
        """Record the revocation of a checkout in the audit log. Return None on success."""
        outcome = await self.commit(RecordRevocation(id, _describe_holder(checkout)))
        return outcome if isinstance(outcome, Problem) else None

    async def write_off_offline_seats(self, id: str) -> Problem | None:
        """Return the seats of an offline checkout to the pool before the checkout expires.

        The offline machine cannot be notified, so it can still use the same seats until the
        checkout expires.
        """
        if (refusal := self.check_write_off(id)) and refusal.code == DenialCode.NOT_FOUND:
            return refusal
        feature = self._context.state.pool_held[id].feature
        outcome = await self.commit(EndOfflineCheckout(id, feature, HoldEndReason.WRITTEN_OFF))
        if isinstance(outcome, Problem):
            return outcome
        return self.check_write_off(id) if outcome.code is DenialCode.NOT_LICENSED else None

    def check_write_off(self, id: str) -> Problem | None:
        """Explain why offline seats cannot be written off, if that is so."""
        state = self._context.state
        holding = state.pool_held.get(id)
        if holding is None or holding.purpose is not HoldPurpose.OFFLINE:
            return Problem(404, DenialCode.NOT_FOUND, f"no seats with the id {id} are offline")
        if holding.written_off or not forbids_write_off(state, id):
            return None
        detail = (
            f"{holding.feature}: its license forbids writing off offline seats; they become "
            f"free after they expire at {format_timestamp(holding.until_s)}"
        )
        return Problem(403, DenialCode.NOT_LICENSED, detail)

    async def move_to_front_of_queue(self, id: str, who: str) -> Problem | None:
        """Move a waiting client to the front of the queue. Return None on success."""
        outcome = await self.commit(ServeFirst(id, who))
        return outcome if isinstance(outcome, Problem) else None

    async def set_distribution(
        self, feature: str, request: DistributionRequest
    ) -> FeatureView | Problem:
        """Set how many seats of a feature each server should have."""
        try:
            target = _parse_target_distribution(request.distribution)
        except ValueError as error:
            return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="distribution")

        def exceeds(seats: FeatureSeats, _: int) -> str:
            total = format_count(
                sum(count for _, count in target), self._responses.unit_of(feature)
            )
            wanted = f"{format_distribution(target)} is {total}"
            return f"{wanted}, but only {seats.desired_seats_in_service} can be distributed"

        servers = [name for name, _ in target]
        return await self._commit_seat_change(
            feature, SetDistribution(feature, target), servers, exceeds
        )

    async def add_or_retire_seats(
        self, feature: str, request: AllocationsRequest
    ) -> FeatureView | Problem:
        """Take seats of a feature out of service (retire them), or put retired seats back.

        A positive count puts seats back, and a negative count retires them.
        """
        if not request.count:
            return Problem(
                400, DenialCode.INVALID_REQUEST, "the number of seats must not be 0", field="count"
            )
        server = request.to or ""
        uplink = self._context.state.uplink
        if uplink is not None:
            site = uplink.connection.site
            parent = uplink.connection.parent
            detail = (
                f"this pool is the site {site}, whose seats follow its demand: set its floor or "
                f"cap in the pool {parent}, with `licraft site set {site}`"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)

        def exceeds(_: FeatureSeats, left: int) -> str:
            amount = format_count(abs(request.count), self._responses.unit_of(feature))
            if request.count > 0:
                return f"cannot add {amount}, only {left} can be added"
            at = f" at {server}" if server else ""
            return f"cannot retire {amount}{at}, only {left} can be retired"

        command = AddAllocations(feature, request.count, server)
        return await self._commit_seat_change(feature, command, [server] if server else [], exceeds)

    async def set_borrowing_limits(
        self, feature: str, request: BorrowingRequest
    ) -> FeatureView | Problem:
        """Change the limits on how many seats of a feature servers borrow from each other.

        The change applies to one server or to all servers.
        """
        asked = {
            "enabled": request.enabled,
            "threshold": request.threshold,
            "floor": request.floor,
            "cap": request.cap,
        }
        if all(value is UNSET for value in asked.values()):
            detail = "nothing to change: give enabled, threshold, floor or cap"
            return Problem(400, DenialCode.INVALID_REQUEST, detail)
        limits = BorrowingLimits(
            _unset_to_none(request.enabled),
            _unset_to_none(request.threshold),
            _unset_to_none(request.floor),
            _unset_to_none(request.cap),
        )
        defaults = tuple(name for name, value in asked.items() if value is None)
        server = request.server or ""
        command = SetBorrowing(feature, server, limits, defaults)
        return await self._commit_seat_change(
            feature, command, [server] if server else [], lambda *_: ""
        )

    async def _commit_seat_change(
        self,
        feature: str,
        command: AddAllocations | SetBorrowing | SetDistribution,
        servers: list[str],
        exceeds: Callable[[FeatureSeats, int], str],
    ) -> FeatureView | Problem:
        """Commit a change to a feature's seat allocation, and return the updated feature.

        `exceeds` builds the error message for a change that needs more seats than exist.
        """
        if self._views.product_views.is_without_seats(feature):
            counted = self._views.product_views.list_counted_features(feature)
            detail = (
                f"{feature} has no seats of its own, because it is paid with "
                f"{' or '.join(counted)}: change that feature instead"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        seats = self._context.state.table.features.get(feature)
        if seats is not None and seats.is_unlimited:
            detail = (
                f"{feature} is uncounted, so it has no seats to distribute, retire or borrow: "
                "use a `limit` rule in the policy to restrict its use"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        outcome = await self.commit(command)
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is CommandEffect.DONE:
            return self._views.get_feature(feature)
        seats = self._context.state.table.features.get(feature)
        if seats is None or outcome.code == DenialCode.UNKNOWN_FEATURE:
            return self._responses.unknown_feature_error(feature, self._context.state)
        if outcome.code == DenialCode.NOT_FOUND:
            known = self._context.state.voters
            return self._unknown_server_error(
                next((n for n in servers if n not in known), servers[0])
            )
        if outcome.code == DenialCode.DRAINING:
            detail = (
                f"cannot allocate seats to {servers[0]}: it is being drained or removed from "
                "the pool, or is a witness"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="to")
        if outcome.code == DenialCode.EXCEEDS_ENTITLEMENT:
            unit = self._responses.unit_of(feature)
            detail = (
                f"{feature}: {exceeds(seats, outcome.count)}:"
                f" {format_count(seats.entitled, f'{unit} is', f'{unit}s are')} licensed, "
                f"{seats.shown_in_service} in service"
            )
            return Problem(
                409, outcome.code, detail, entitled=seats.entitled, deployed=seats.shown_in_service
            )
        detail = f"{feature}: the floor would be above the cap"
        return Problem(409, DenialCode.INVALID_REQUEST, detail, field="floor")

    # -- committing ------------------------------------------------------------------------

    async def commit(self, command: Command) -> CommandOutcome | Problem:
        """Commit a command to the Raft log and return its outcome.

        Return an error response if the command was not, or may not have been, committed.
        """
        if refusal := await self._check_can_change(command):
            return refusal
        if isinstance(command, MembershipCommand):
            return await self._await_change(self._commit_membership_change(command), 2 * _COMMIT_S)
        tried_out = isinstance(command, _DRY_RUN_COMMANDS)
        return await self._await_change(
            self._submit_audited_command(command), _INSTALL_S if tried_out else _COMMIT_S
        )

    def report_partial_change(self, error: Problem, done: Sequence[str]) -> Problem:
        """Return the error for a request whose earlier steps, listed in `done`, took effect."""
        if not done:
            return error
        if error.code == DenialCode.PRECONDITION_FAILED:
            detail = f"after {format_truncated_list(list(done))}, the rest of {error.detail}"
            return Problem(error.status, error.code, detail)
        detail = (
            f"the request was carried out in part ({format_truncated_list(list(done))}), so repeat "
            f"it. Its next step failed: {error.detail}"
        )
        return self._responses.failover_error(DenialCode.OUTCOME_UNKNOWN, detail)

    async def _check_can_change(self, command: Command) -> Problem | None:
        return await self._check_can_commit() or check_precondition(self._context.state, command)

    async def _check_can_commit(self) -> Problem | None:
        """Return an error response if this server cannot accept changes now, otherwise None.

        A server without a valid lease first waits briefly for one, in case an election is in
        progress. The wait is worthwhile because the administrator chose this server and, unlike a
        client, does not fail over to another.
        """

        def may_be_over() -> bool:
            refusal = self._responses.check_can_serve()
            return refusal is None or refusal.code != DenialCode.NO_QUORUM

        await self._context.wait_until(may_be_over, _ELECTION_S)
        return self._responses.check_can_serve()

    async def _submit_audited_command(self, command: Command) -> CommandOutcome | Problem:
        if isinstance(command, _DRY_RUN_COMMANDS):
            await self._context.replicated.dry_run(command)
        earlier_records = self._context.state.audit.count
        outcome = await self._context.proposer.submit(wrap_with_requester(command))
        if outcome.effect is CommandEffect.STALE:
            raise NotExecuted("this server was marked as down before the change was committed")
        return check_outcome(self._context.state, command, outcome, earlier_records) or outcome

    async def _commit_membership_change(self, command: MembershipCommand) -> CommandOutcome:
        """Commit a membership change, with retries. Membership changes are idempotent.

        The Raft engine rejects a membership change while another one is in progress.
        """
        deadline_s = asyncio.get_running_loop().time() + _COMMIT_S
        fault: NotExecuted | OutcomeUnknown
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                return await self._context.proposer.commit_membership_change(
                    wrap_with_requester(command), _ATTEMPT_S
                )
            except NotExecuted as failed:
                fault = failed
            except OutcomeUnknown as failed:
                fault = unknown = failed
            if asyncio.get_running_loop().time() > deadline_s:
                break
            await asyncio.sleep(_PAUSE_S)
        if unknown is not None:
            raise unknown
        raise NotExecuted(
            "another membership change is in progress, or the resulting set of servers would "
            f"have no quorum ({fault})"
        )

    async def _await_change[T](self, change: Awaitable[T], within_s: float) -> T | Problem:
        """Wait for a change and return its result. Convert a timeout or proposal error to an error
        response.
        """
        try:
            async with asyncio.timeout(within_s):
                return await change
        except TooLarge as error:
            return Problem(413, DenialCode.TOO_LARGE, str(error))
        except NotExecuted as error:
            code = DenialCode.OVERLOADED if isinstance(error, Overloaded) else DenialCode.NO_QUORUM
            return self._responses.failover_error(
                code, f"the change was not made, and it is safe to retry: {error}"
            )
        except OutcomeUnknown as error:
            return self._responses.failover_error(
                DenialCode.OUTCOME_UNKNOWN, f"the change may or may not have been made: {error}"
            )
        except TimeoutError:
            detail = (
                f"the change did not complete within {within_s:g} s, but may still take "
                "effect: check before you retry"
            )
            return self._responses.failover_error(DenialCode.OUTCOME_UNKNOWN, detail)


def _compare_codes(state: PoolState, new: LicenseFile) -> tuple[list[CodeView], list[CodeView]]:
    """Return the codes that only `new` has, and those that only the installed file has."""
    which = state.pool, state.pool_day, state.pool_key, state.version

    def subtract(file: LicenseFile, other: LicenseFile) -> list[CodeView]:
        known = {code.code for code in other.codes}
        views = zip(file.codes, list_code_views(file, *which), strict=True)
        return [view for code, view in views if code.code not in known]

    return subtract(new, state.license), subtract(state.license, new)


def _consume_exception(done: asyncio.Future[int]) -> None:
    """Retrieve a future's exception, so that asyncio does not log it as unhandled.

    This matters when the requester has stopped waiting for the future.
    """
    if not done.cancelled():
        done.exception()


def _parse_target_distribution(
    distribution: str | Mapping[str, int] | None,
) -> tuple[tuple[str, int], ...]:
    """Return a distribution as (server, seats) pairs, or no pairs if the request clears it.

    Raises ValueError if the distribution is malformed.
    """
    if not distribution:
        return ()
    if isinstance(distribution, str):
        return parse_distribution(distribution)
    return tuple(distribution.items())


def _describe_holder(checkout: LedgerCheckout | ReportedCheckout | None) -> str:
    """Return a short description of a checkout and its holder for the audit log."""
    if checkout is None:
        return ""
    _, user, host, _, app = checkout.client
    product = f" for {checkout.product.feature}" if checkout.product else ""
    return f"{checkout.units} of {checkout.feature}{product}, {user}@{host} {app}".rstrip()


def _checkout_not_found_error(id: str, unreachable_servers: list[str]) -> Problem:
    """Build the error response for a checkout ID that none of the servers knows.

    `unreachable_servers` lists the servers that did not respond, and so might still have the
    checkout.
    """
    if unreachable_servers:
        detail = (
            f"checkout {id} was not found, but these servers did not respond: "
            f"{', '.join(unreachable_servers)}"
        )
        return Problem(503, DenialCode.OUTCOME_UNKNOWN, detail, retry_after=1.0)
    return Problem(404, DenialCode.NOT_FOUND, f"no checkout {id} in this pool")


def _unset_to_none[T](value: T | UnsetType | None) -> T | None:
    return None if isinstance(value, UnsetType) else value
