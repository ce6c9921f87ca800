"""Handlers that build the responses to `GET` requests from this server's state."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Container
from dataclasses import asdict, dataclass
from datetime import date
from functools import partial
from operator import itemgetter
from typing import cast

from msgspec import UNSET, UnsetType, structs
from msgspec.structs import replace

from licraft import __version__
from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.competition import Competition
from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.pool.server_priority_list import priority_list
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.seat_counts import SeatCounts
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.licensing.code_views import list_code_views
from licraft.schema.audit import AuditLine, AuditView, parse_audit_change
from licraft.schema.checkouts import AuthorizationList, AuthorizationView, WaitingFor
from licraft.schema.features import (
    AllocationView,
    BorrowedView,
    BorrowingView,
    FeatureList,
    FeatureView,
    OpenBorrow,
    OptionSeatsView,
    VersionView,
)
from licraft.schema.licenses import ConflictView, LicenseDocument, LicenseView, RefusedView
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.policies import PolicyDocument, ReservationList, RuleList
from licraft.schema.pool import PoolInstanceView, PoolView
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import public_client_info
from licraft.schema.servers import Readiness, ServerView
from licraft.server.admin.views.holder_terms import HolderTerms, select_checkouts
from licraft.server.admin.views.product_views import ProductViews
from licraft.server.admin.views.seat_counter import SeatCounter
from licraft.server.admin.views.setup_progress import SetupProgress
from licraft.server.checkout.model.responses import (
    UNCOUNTED_HAS_ENDED,
    ResponseBuilder,
    explain_license_status,
)
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.events.audit_text import describe_record
from licraft.server.events.stream import product_view
from licraft.server.health.blocked_seats import advise_on_blocked_seats
from licraft.server.health.checks import HealthChecks
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_messages import (
    LIST_LIMIT,
    CheckoutQuery,
    CheckoutQueryResult,
    HostQuery,
    ReportedCheckout,
)
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.server.seats.pool_use import list_use
from licraft.server.seats.queue_statistics import (
    pool_wait_counts,
    wanted_seats,
)
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.plurals import format_count
from licraft.util.text_input import normalize_nfc

_INDEX_WAIT_S = 5.0
_LINES_AT_ONCE = 100
_FEATURES_AT_ONCE = 50


@dataclass(eq=False, repr=False)
class PoolViews:
    """Read-only handlers that present this server's view of the pool as HTTP response bodies."""

    _context: ServerContext
    _lease: ServerLease
    _grants: GrantManager
    _ledger_sync: LedgerSync
    _license_manager: LicenseManager
    _responses: ResponseBuilder
    _health_checks: HealthChecks
    seat_counter: SeatCounter
    product_views: ProductViews
    _leased_seats: LeasedSeats
    _setup_progress: SetupProgress

    async def wait_for_index(self, index: int) -> Problem | None:
        """Wait until this server has applied the Raft log up to `index`.

        Return an error on timeout.
        """
        context = self._context
        if await context.wait_until(lambda: context.state.index >= index, _INDEX_WAIT_S):
            return None
        detail = (
            f"{context.name} has applied the log up to index {context.state.index}, but not yet up "
            f"to {index}"
        )
        return self._responses.failover_error(DenialCode.NO_QUORUM, detail)

    def readiness(self) -> Readiness:
        """Report whether this server can grant seats and, if not, why."""
        lease = self._lease
        return Readiness(
            lease.may_grant(), lease.state_name(), self._health_checks.describe_local_state()
        )

    def pool_status(self) -> PoolView:
        """Return the pool's status, including its servers, its leader and its alerts."""
        state = self._context.state
        status = self._context.raft_status()
        # An isolated server remembers a leader that may no longer be the leader.
        in_touch = status.leader == status.server or status.leader in status.connected
        leader = status.leader if in_touch else None
        servers = self._build_server_views(leader, status.connected)
        alerts = self._health_checks.current_alerts()
        advice = [*self._health_checks.current_advice(), *advise_on_blocked_seats(state)]
        return PoolView(
            pool=state.pool or self._context.config.pool,
            server=self._context.name,
            state=self._lease.state_name(),
            leader=leader,
            term=status.term,
            applied_index=status.applied_index,
            priority=[place.name for place in priority_list(state, leader)],
            servers=servers,
            license=LicenseView(state.license.sequence, state.license.sha256),
            trouble=[line.text for line in alerts],
            version=__version__,
            pool_key=state.pool_key,
            clock=format_timestamp(state.time_s) if state.clock_s else "",
            advice=[line.text for line in advice],
            ttl=state.ttl_s,
            former_ttl=state.former_ttl_s if state.former_ttl_s > state.ttl_s else 0.0,
            grace=state.grace_s,
            shown_as=state.shown_as,
            contact=state.contacts.get("", ""),
            contacts={feature: text for feature, text in state.contacts.items() if feature},
            public=state.public,
            public_names=state.guests_see_names,
            client_names=UNSET if state.clients_see_names else False,
            concerns=alerts + advice,
            removed=dict(Counter(state.past_names)),
            instances=[
                PoolInstanceView(
                    each.id, *(format_timestamp(s)[:10] for s in (each.restored_s, each.backup_s))
                )
                if each.restored_s
                else PoolInstanceView(each.id)
                for each in state.instances
            ],
            public_url=self._context.reloadable.public_url,
            sites=len(state.sites) or UNSET,
            site=state.uplink.connection.site if state.uplink else UNSET,
            parent=state.uplink.connection.parent if state.uplink else UNSET,
            next_steps=self._setup_progress.list_next_steps() or UNSET,
            leader_priority=state.configured_priority,
            license_updates=[
                each
                for each in self._health_checks.list_license_updates()
                if each.checked_at or each.error
            ]
            or UNSET,
            last_backup=format_known_time(state.last_backup_s) or "",
            backup_interval=UNSET if state.backup_interval_s is None else state.backup_interval_s,
            is_ttl_set=bool(state.ttl_index),
        )

    def _build_server_views(
        self, leader: str | None, connected: Container[str]
    ) -> list[ServerView]:
        """Describe each server. `connected` has the peers that this server can reach."""
        state = self._context.state
        features = state.table.features.values()
        unlimited = [seats for seats in features if seats.has_unlimited_seats]
        counted = [s for s in features if not s.has_unlimited_seats] if unlimited else features
        return [
            ServerView(
                name=server.name,
                role="leader" if server.name == leader else "follower",
                state=server.state_name,
                url=server.api,
                incarnation=server.starts,
                lease_remaining=round(self._lease.lease_remaining_s(), 3)
                if server.name == self._context.name
                else None,
                in_use=sum(self._grants.in_use(server.name).values()),
                allocated=sum(seats.allocations.get(server.name, 0) for seats in counted)
                + self._count_unlimited_seats_held(server, unlimited),
                peer=server.peer,
                heard=server.name == self._context.name or server.name in connected,
                healthy=server.is_healthy,
                generation=server.generation,
                witness=server.witness,
                uncounted=not server.drained and any(seats.is_unlimited for seats in unlimited),
                version=self._health_checks.gossip.find_version(server.name),
                seats_return_in=self._health_checks.failovers.estimate_seconds_until_reclaim(
                    server
                ),
            )
            for server in state.servers.values()
        ]

    def _count_unlimited_seats_held(self, server: ServerState, features: list[FeatureSeats]) -> int:
        """Return the seats of uncounted features that a server's clients hold.

        Reported use may be out of date, so a drained server is empty only when it has no seats.
        """
        used = self._grants.in_use(server.name) if features else {}
        minimum = int(server.drained)
        return sum(
            min(seats.allocations.get(server.name, 0), max(used.get(seats.feature, 0), minimum))
            for seats in features
        )

    # -- seats -----------------------------------------------------------------------------

    def list_features(self) -> FeatureList | Awaitable[FeatureList]:
        """List all features, sorted by name. If there are many, return an awaitable for the
        list.
        """
        features = self._context.state.table.features
        names = sorted(name for name, seats in features.items() if not seats.is_removed)
        if len(names) > _FEATURES_AT_ONCE:
            return self._list_features_in_batches(names)
        return FeatureList([self._build_feature_view(features[name]) for name in names])

    async def _list_features_in_batches(self, names: list[str]) -> FeatureList:
        """Build the feature list in batches, so that checkouts can run in between.

        Features that are removed in the meantime are skipped.
        """
        found: list[FeatureView] = []
        for start in range(0, len(names), _FEATURES_AT_ONCE):
            features = self._context.state.table.features
            some = names[start : start + _FEATURES_AT_ONCE]
            found += [self._build_feature_view(features[name]) for name in some if name in features]
            await asyncio.sleep(0)
        return FeatureList(found)

    def get_feature(self, name: str) -> FeatureView | Problem:
        """Return one feature or product, or a 404 `unknown_feature` error."""
        if self.product_views.is_without_seats(name):
            return self.product_views.build_feature_view(name)
        seats = self._context.state.table.features.get(name)
        if seats is None or seats.is_removed:
            return self._responses.unknown_feature_error(name, self._context.state)
        return self._build_feature_view(seats)

    def list_rules(self, name: str) -> RuleList | Problem:
        """Return the policy rules that apply to a feature, or a 404 `unknown_feature` error."""
        is_product = self.product_views.is_without_seats(name)
        counted = self.product_views.list_counted_features(name)[0] if is_product else name
        seats = self._context.state.table.features.get(counted)
        if not is_product and (seats is None or seats.is_removed):
            return self._responses.unknown_feature_error(name, self._context.state)
        return self.seat_counter.list_rules(name, seats)

    async def list_reservations(self) -> ReservationList:
        """Return the rules that have idle reserved seats, letting checkouts run in between."""
        found = {}
        for name in sorted(self._context.state.table.features):
            listed = self.list_rules(name)
            if isinstance(listed, RuleList) and (idle := [r for r in listed.rules if r.idle]):
                found[name] = idle
            await asyncio.sleep(0)
        return ReservationList(found)

    def _build_feature_view(self, seats: FeatureSeats) -> FeatureView:
        """Build the API response that describes one feature and its seats.

        In the response, `waiting`, `denied` and `borrowing.sources` cover only this server.
        """
        state = self._context.state
        use = list_use(self._grants, seats)
        counts = self.seat_counter.count(seats, use)
        queue = self._grants.queues.get(seats.feature)
        servers = {
            name: _build_allocation_view(seats, server, use[name])
            for name, server in state.servers.items()
        }
        waits = pool_wait_counts(state, self._context.name, seats.feature, self._grants.wait_queue)
        by_reason = {reason: requests for reason, (requests, _) in sorted(waits.items())}
        limits = seats.borrowing_limits_at("")
        last_day = self._license_manager.expiry.last_licensed_day(seats)
        products = self.product_views.list_products(seats.feature)
        pool_held = counts.away + counts.leveled
        deployed = seats.free + pool_held + sum(view.allocated for view in servers.values())
        return FeatureView(
            feature=seats.feature,
            version=seats.version,
            entitled=seats.entitled,
            deployed=deployed,
            free=seats.free,
            in_use=counts.online + counts.leveled,
            commuters=pool_held,
            waiting=len(queue.waiters) if queue else 0,
            denied=queue.denied if queue else 0,
            starts=_format_date(seats.starts),
            expires=_format_date(last_day),
            status=CodeStatus.EXPIRED
            if self.seat_counter.has_lease_ended(seats.feature)
            else seats.status,
            borrowing=BorrowingView(
                enabled=seats.is_borrowing_enabled(""),
                pending=len(seats.pending),
                open=self._list_open_borrows(seats),
                sources=BorrowedView(**queue.borrowed) if queue else BorrowedView(),
                threshold=limits.threshold,
                floor=limits.floor,
                cap=limits.cap,
            ),
            servers=servers,
            over=self._leased_seats.count_lasting_excess(seats),
            to_give=sum(view.to_give for view in servers.values()),
            missing=sum(
                max(0, (view.target or 0) - view.allocated + view.retiring)
                for view in servers.values()
            ),
            index=state.index,
            expires_in_days=(last_day - state.pool_day).days if last_day else None,
            warning=self._describe_license_problem(seats),
            retired=seats.retired,
            booked=counts.booked,
            reserved=counts.reserved,
            overdraft=seats.overdraft,
            overdrawn=counts.count_overdrawn(seats.entitled, seats.overdraft),
            pool_waiting=sum(by_reason.values()),
            waiting_for=cast(WaitingFor, by_reason),
            wanted=wanted_seats(waits),
            versions=self._build_version_views(seats, counts),
            by_options=self._build_option_views(seats.feature),
            uncounted=seats.is_unlimited or UNSET,
            named_users=self.count_named_users(seats.feature),
            at_sites=counts.at_sites if state.sites else UNSET,
            in_use_at_sites=counts.in_use_at_sites if state.sites else UNSET,
            withheld=seats.shown_withheld if state.sites else UNSET,
            leasable=self._leased_seats.max_leasable_seats(seats.feature)
            if state.uplink
            else UNSET,
            obtainable=self._leased_seats.count_obtainable(seats.feature)
            if state.uplink
            else UNSET,
            leveled=seats.leveled if products else UNSET,
            products=products or UNSET,
            prices=self.product_views.list_prices(seats.feature) or UNSET,
            counts=counts,
        )

    def count_named_users(self, feature: str) -> NamedUserCounts | UnsetType:
        """Return a feature's licensed and assigned places, if it is licensed to named users."""
        names = self._context.state.named_users.get(feature)
        return NamedUserCounts(names.limit, names.taken) if names and names.limit else UNSET

    def _build_option_views(self, feature: str) -> list[OptionSeatsView]:
        """List a feature's seats by their options, if its license codes differ in those."""
        terms = self._license_manager.terms
        state = self._context.state
        if feature not in terms.different_options:
            return []
        views: dict[str, OptionSeatsView] = {}
        for group in terms.groups(feature).values():
            options = [f"{name}={text}" for name, text in group.code.program_options.items()]
            found = views.setdefault(group.terms.options, OptionSeatsView(options, 0, 0))
            found.seats += group.seats
            if found.seats >= UNCOUNTED_SEATS:
                found.seats = UNCOUNTED_SEATS
                found.uncounted = True
        held = [(parse_terms(k).options, n) for k, n in state.quotas.terms.get(feature, {}).items()]
        for old, count in sorted(held, key=lambda each: each[0] not in views):
            closest = [old] if old in views else state.editions.list_closest(old, views)
            for each in closest:
                room = max(0, views[each].seats - views[each].in_use)
                charged = count if each == closest[-1] else min(count, room)
                views[each].in_use += charged
                count -= charged
        if self.seat_counter.has_displaced_holders(feature):
            for digest, view in views.items():
                room = self.seat_counter.count_claimable(feature, options=digest)
                view.held_for_displaced = max(0, view.seats - view.in_use - room) or UNSET
        return list(views.values())

    def _build_version_views(self, seats: FeatureSeats, counts: SeatCounts) -> list[VersionView]:
        """List a feature's licensed versions and their free seats, if it has several."""
        versions = seats.versions if seats.status is CodeStatus.VALID else ()
        found = []
        free = counts.reachable if counts.is_counted else seats.deployed - counts.taken
        for place, (version, count) in enumerate(versions if len(versions) > 1 else ()):
            there = sum(number for _, number in versions[place:])
            used = (
                self._context.state.quotas.count_newer_version_seats(seats.feature, versions, place)
                if place
                else 0
            )
            free = max(0, min(free, there - used))
            if free and place and seats.feature in self._license_manager.terms.different_options:
                free = min(free, self.seat_counter.count_claimable(seats.feature, version))
            is_uncounted = seats.is_unlimited and there >= UNCOUNTED_SEATS
            found.append(VersionView(version or None, count, free, is_uncounted or UNSET))
        return found

    def _describe_license_problem(self, seats: FeatureSeats) -> str | None:
        """Describe a current or upcoming problem with a feature's license, or return None."""
        if seats.status is not CodeStatus.VALID:
            return explain_license_status(seats)
        if self.seat_counter.has_lease_ended(seats.feature):
            return "the site's lease has ended, and its parent pool has not renewed it"
        if seats.is_ending_unlimited:
            return UNCOUNTED_HAS_ENDED
        if excess := self._leased_seats.count_lasting_excess(seats):
            return f"over by {excess}: the excess is retired as seats are checked in"
        expiry = self._license_manager.expiry.upcoming_expiry(seats.feature)
        if expiry is None:
            return None
        unit = self._license_manager.terms.unit_of(seats.feature)
        ending = format_count(expiry.seats, f"{unit} expires", f"{unit}s expire")
        what = "uncounted license expires" if expiry.is_uncounted else ending
        return f"{what} at the end of {expiry.day} (UTC)"

    def _list_open_borrows(self, seats: FeatureSeats) -> list[OpenBorrow]:
        """List the servers' unfinished requests to borrow seats of a feature, oldest first."""
        if not seats.pending:
            return []
        leader = self._context.raft_status().leader
        return [
            OpenBorrow(
                id=borrow.id,
                server=borrow.server,
                reason=borrow.reason,
                want=borrow.wanted_seats,
                need=borrow.need,
                source=_current_borrow_source(borrow, leader),
                asked=list(borrow.asked_lenders),
                got={source.value: count for source, count in borrow.received.items()},
            )
            for borrow in sorted(seats.pending.values(), key=lambda b: (b.since, b.server))
        ]

    async def list_checkouts(
        self,
        feature: str | None,
        user: str | None,
        server: str | None,
        search: str = "",
        limit: int = 0,
        silent_s: int = 0,
        from_s: float = 0.0,
        host: str = "",
        id: str = "",
        competition: Competition | None = None,
    ) -> AuthorizationList | Problem:
        """List the checkouts on all servers or on one. Each server that responds reports its own
        checkouts.

        `search` is a substring of the user, host or application name. With a `limit`, the
        longest-held checkouts come first, and the response's `next` is the `from_s` of the next
        page. With `silent_s`, only checkouts that have had no heartbeat for that many seconds are
        listed. With a `competition`, only those whose seats would help it are.
        """
        known = self._context.state.servers
        if server and server not in known:
            detail = f"no server {server} in this pool; it has {', '.join(known)}"
            return Problem(404, DenialCode.NOT_FOUND, detail, field="server")
        names = [server] if server else list(known)
        maximum = limit or LIST_LIMIT
        sought = normalize_nfc(search).casefold()
        query = CheckoutQuery("", feature or "", user or "", sought, id, maximum, silent_s, from_s)
        if host:
            query = HostQuery(**structs.asdict(query), host=host)
        parts = await select_checkouts(partial(self._query_servers, names), query, competition)
        lines: list[tuple[float, str, ReportedCheckout]] = []
        for name, part in zip(names, parts, strict=True):
            lines += [(each.granted_at_s, name, each) for each in part.checkouts]
        if limit:
            lines.sort(key=itemgetter(0))
        listed = lines[:maximum]
        truncated = len(lines) > maximum or any(part.truncated for part in parts)
        # Each server has sent its oldest checkouts, so none older than the last listed is missing.
        goes_on = truncated and 0 < limit == len(listed) and listed[-1][0] > from_s
        left_out = [part.total - len(part.checkouts) for part in parts if part.truncated]
        return AuthorizationList(
            authorizations=await self._build_checkout_views(listed),
            truncated=truncated,
            as_of={
                name: None if part.as_of_s is None else format_timestamp(part.as_of_s)
                for name, part in zip(names, parts, strict=True)
            },
            total=len(lines) + sum(left_out) if all(n > 0 for n in left_out) else UNSET,
            next=repr(listed[-1][0]) if goes_on else UNSET,
        )

    async def _query_servers(
        self, names: list[str], query: CheckoutQuery
    ) -> list[CheckoutQueryResult]:
        queries = (replace(query, server=name) for name in names)
        return await asyncio.gather(*map(self._ledger_sync.query_checkouts, queries))

    async def _build_checkout_views(
        self, lines: list[tuple[float, str, ReportedCheckout]]
    ) -> list[AuthorizationView]:
        views: list[AuthorizationView] = []
        terms = HolderTerms(self._context.state, self._license_manager.terms)
        for start in range(0, len(lines), _LINES_AT_ONCE):
            views += [
                terms.add_to(_build_checkout_view(server, line, self._context.state))
                for _, server, line in lines[start : start + _LINES_AT_ONCE]
            ]
            await asyncio.sleep(0)  # Yield so that checkouts are not delayed.
        return views

    # -- license and audit -----------------------------------------------------------------

    def get_license(self) -> LicenseDocument:
        """Return the installed license file, with the status of each license code.

        If no file is installed, the response has the sequence number 0.
        """
        state = self._context.state
        refused = self._license_manager.conflict
        codes = list_code_views(
            state.license, state.pool, state.pool_day, state.pool_key, state.version
        )
        return LicenseDocument(
            state.license.sequence,
            state.license.text,
            codes,
            [ConflictView(name, digest) for name, digest in state.license_conflicts.items()],
            RefusedView(str(refused.source), refused.sequence, refused.text) if refused else None,
        )

    def get_policy(self) -> PolicyDocument:
        """Return the installed policy, or a response with policy number 0 if there is none."""
        return PolicyDocument(self._context.state.policy.number, self._context.state.policy.text)

    def list_audit_records(self, after: int) -> AuditView:
        """Return the audit records numbered above `after`. The replicated state holds only the
        latest records.
        """
        audit = self._context.state.audit
        records = [
            AuditLine(
                **asdict(r),
                sha256=r.sha256,
                change=parse_audit_change(r.who, r.what, r.outcome, r.before, r.after),
                text=describe_record(r, self._license_manager.terms.unit_of),
            )
            for r in audit.records_after(after)
        ]
        return AuditView(audit.count, audit.sha256, records)


def _build_allocation_view(seats: FeatureSeats, server: ServerState, in_use: int) -> AllocationView:
    name = server.name
    limits = seats.borrowing_limits_at(name)
    allocated = seats.allocations.get(name, 0)
    target = None if seats.is_unlimited else seats.target
    return AllocationView(
        allocated=min(allocated, in_use) if seats.is_ending_unlimited else allocated,
        in_use=in_use,
        target=target.get(name, 0) if target is not None else None,
        threshold=seats.borrowing_threshold_at(name, server.threshold),
        to_give=0 if seats.has_unlimited_seats else seats.above_target.get(name, 0),
        retiring=seats.retiring.get(name, 0),
        borrowing=seats.is_borrowing_enabled(name),
        floor=limits.floor,
        cap=limits.cap,
    )


def _current_borrow_source(borrow: PendingBorrow, leader: str | None) -> str | None:
    """Return who is currently being asked for seats on behalf of a pending borrow.

    A server that needs seats asks the leader first ("leader"), and then the remaining servers
    ("others"). Return None once every server has been asked.
    """
    if borrow.exhausted:
        return None
    return "others" if borrow.leader_gave or borrow.server == leader else "leader"


def _format_date(day: date | None) -> str | None:
    return day.isoformat() if day else None


def _build_checkout_view(
    server: str, checkout: ReportedCheckout, state: PoolState
) -> AuthorizationView:
    # A server that is down does not report that a group's charge has been split differently.
    claim = (
        state.quotas.claims.get(checkout.id)
        if checkout.product and checkout.product.is_leveled
        else None
    )
    return AuthorizationView(
        id=checkout.id,
        feature=checkout.feature,
        count=checkout.count if claim is None else claim.count,
        client=public_client_info(checkout.client),
        server=server,
        granted_at=format_timestamp(checkout.granted_at_s),
        last_heartbeat=format_timestamp(checkout.heard_at_s),
        product=product_view(checkout.product) or UNSET,
        idle=checkout.idle_s or UNSET,
        sharers=[public_client_info(each) for each in checkout.sharers] or UNSET,
    )
