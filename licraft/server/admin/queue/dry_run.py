"""Dry-run checkouts, which report whether seats would be granted now and, if not, why."""

import asyncio
from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass
from difflib import get_close_matches
from itertools import chain, islice

from msgspec import UNSET
from msgspec.structs import replace

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.site_seats import list_site_seats
from licraft.core.licenses.license import CodeStatus
from licraft.core.licenses.named_users import user_key
from licraft.core.pool.state import PoolState
from licraft.core.rules.server_absence import count_reclaimable_seats
from licraft.core.seat_counts import SEAT
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.schema.checkout_dry_run import Check, Quote
from licraft.schema.checkouts import (
    AuthorizationList,
    CheckoutRequest,
    ClientInfo,
    FeatureCount,
)
from licraft.schema.fields import MAX_ALTERNATIVES, MAX_COUNT
from licraft.schema.problems import PRODUCT_CAP, SEATS_MOVING, Problem
from licraft.server.admin.queue.pool_queue import PoolQueue
from licraft.server.admin.views.denial_holders import DenialHolders
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator, list_needed_seats
from licraft.server.checkout.eligibility.named_users import find_place
from licraft.server.checkout.model.denial_helpers import suggest_remedy
from licraft.server.checkout.model.grant_plan import DEFAULT_OPTIONS, GrantKind, GrantPlan
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.quotas.product_quotas import restate_for_product
from licraft.server.checkout.quotas.quota_check import deny_for_earlier_requests
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.context import ServerContext
from licraft.server.health.checks import HealthChecks
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_messages import LendableSeats
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.server.seats.token_fields import client_fields
from licraft.server.seats.waiters import Waiter
from licraft.server.sites.parent.availability import RemoteSeatEstimator
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

MAX_HOLDERS = 100
_PEER_TIMEOUT_S = 0.4
"""How long peers may take to report their lendable seats. A real search for seats waits as long."""
_MAX_NAMES_COMPARED = 300
_MAX_SITES_NAMED = 3
_SETTLE_S = 0.3
_ELECTION_S = 1.5
_POLL_INTERVAL_S = 0.02


@dataclass(eq=False, repr=False)
class CheckoutDryRun:
    """Handler that simulates a non-waiting checkout, step by step, without granting any seats."""

    _context: ServerContext
    _grants: GrantManager
    _ledger_sync: LedgerSync
    _responses: ResponseBuilder
    _views: PoolViews
    _queue: PoolQueue
    _quota_claimer: QuotaClaimer
    _admission: AdmissionController
    _wait_evaluator: WaitEvaluator
    _remote_seats: RemoteSeatBroker
    _holders: DenialHolders
    _other_pools: RemoteSeatEstimator
    _health_checks: HealthChecks

    async def check(
        self,
        feature: str,
        count: int,
        version: str,
        user: str,
        host: str,
        project: str = "",
        app: str = "",
        display: str = "",
        id: str = "",
        options: str = "",
        booking: str = "",
        alternatives: str = "",
    ) -> Check | Problem:
        """Report whether `user` on `host` would be granted `count` seats now.

        A server that currently cannot grant seats also rejects the dry run, so that the client
        tries another server. With `alternatives`, the result is that of the best feature.
        """
        if (refusal := self._responses.check_can_grant()) is not None:
            return refusal
        client = ClientInfo(id, user, host, app=app, project=project, display=display)
        request = CheckoutRequest(feature, count, version=version or None, client=client)
        if options:
            request.options = options.split("\n")
        request.booking = booking or UNSET
        checks = []
        for name in dict.fromkeys([feature, *alternatives.splitlines()][: MAX_ALTERNATIVES + 1]):
            check = await self._check_feature(replace(request, feature=name), client)
            if isinstance(check, Problem) or check.granted:
                return check
            checks.append(check)
        return min(checks, key=_rank_outcome)

    async def _check_feature(self, request: CheckoutRequest, client: ClientInfo) -> Check | Problem:
        feature = request.feature
        alternatives = self._admission.pricing.list_alternatives(request)
        claim_cache = self._quota_claimer.claim_cache
        check = await self._simulate(request, alternatives, client)
        if isinstance(check, Check) and check.reason == DenialCode.NO_SEATS:
            # A real checkout would recall the units that busy servers keep for ended programs.
            keys = claim_cache.group_counters(seat_request.feature for seat_request in alternatives)
            if keys:
                await claim_cache.recall(keys)
                check = await self._simulate(request, alternatives, client)
        if isinstance(check, Check):
            check.contact = self._context.state.contact_for(feature)
            alerts = self._health_checks.list_proof_alerts()
            check.warning = next((each.text for each in alerts if each.about == feature), UNSET)
            check.sites = len(self._context.state.sites) or UNSET
            if (unit := self._responses.unit_of(feature)) != SEAT:
                check.unit = unit
            counted = check.paid.feature if check.paid else feature
            if (uplink := self._context.state.uplink) is not None:
                check.parent = uplink.connection.parent
                check.leasable = self._other_pools.most_leasable(counted)
            if counts := self._views.count_named_users(counted):
                state = self._context.state
                listed = state.named_users[counted].users.get(user_key(client.user, state.version))
                check.named_users = counts
                check.is_assigned = listed is not None and listed.is_active
        return check

    async def _simulate(
        self, client_request: CheckoutRequest, alternatives: list[SeatRequest], client: ClientInfo
    ) -> Check | Problem:
        if any(seat_request.product is not None for seat_request in alternatives):
            return await self._compare_alternatives(client_request, alternatives, client)
        return await self._simulate_checkout(alternatives[0], client)

    async def _compare_alternatives(
        self, client_request: CheckoutRequest, alternatives: list[SeatRequest], client: ClientInfo
    ) -> Check | Problem:
        """Simulate each way to pay for a product, and report the one that a checkout would take."""
        checks = []
        quotes = []
        for seat_request in alternatives:
            if seat_request.is_leveled:  # A lingering member of its group may change its cost.
                await self._remote_seats.find_lingering_ids(seat_request)
            request = self._admission.update_price(
                seat_request, client_fields(client), DEFAULT_OPTIONS
            )
            if isinstance(request, Problem):
                return _denied_result(request_own_seats(client_request), request)
            check = await self._simulate_checkout(request, client)
            if isinstance(check, Problem):
                return check
            quote = Quote(
                request.feature, request.count, client_request.count, check.granted, check.unused
            )
            quote.reason = check.reason
            quote.detail = check.summary or check.detail
            quote.uncounted = check.uncounted
            if request.price is not None:
                quote.price = request.price.price.units_for(client_request.count) or 0
                quote.leveled = request.member is not None
                quote.unused = await self._count_obtainable_units(request, client)
                check.unused = self._count_affordable_seats(request, client, quote.unused)
                if self._is_unlimited(request.feature):
                    quote.unused = min(quote.unused, MAX_COUNT)
                    quote.uncounted = True
                if check.cause != PRODUCT_CAP:
                    check.paid = FeatureCount(request.feature, request.count)
            checks.append(check)
            quotes.append(quote)
        chosen = min(checks, key=_rank_outcome)
        if chosen.paid and chosen.reason == DenialCode.NO_SEATS:
            holder = await self._holders.describe_largest(alternatives[checks.index(chosen)])
            chosen.detail += f"; {holder}" if holder else ""
        unused = max(check.unused for check in checks)
        return replace(
            chosen,
            feature=client_request.feature,
            count=client_request.count,
            unused=unused,
            alternatives=quotes,
        )

    def _is_unlimited(self, feature: str) -> bool:
        seats = self._context.state.table.features.get(feature)
        return seats is not None and seats.is_unlimited

    async def _count_obtainable_units(self, request: SeatRequest, client: ClientInfo) -> int:
        """Return the most units that one checkout could get now, if no quota applied."""
        seats = self._context.state.table.features.get(request.feature)
        if seats is None or seats.status is not CodeStatus.VALID:
            return 0
        others = await self._query_peer_seats(request.feature)
        waiter = self._grants.wait_queue.create_waiter(
            "", client_fields(client), BorrowReason.REQUEST
        )
        own = self._max_grantable_seats(waiter, request, seats, others)
        return own + self._count_seats_in_other_pools(request)

    def _count_seats_in_other_pools(self, request: SeatRequest) -> int:
        """Return the seats that the parent or the sites would give, if nobody waits for them."""
        is_waited_for = self._grants.queue(request.feature).ready
        may_ask = self._can_commit_borrow() and not is_waited_for
        return self._other_pools.count_for(request) if may_ask else 0

    def _add_seats_in_other_pools(self, request: SeatRequest, plan: GrantPlan, own: int) -> int:
        """Return the `own` seats plus those from other pools, as far as the policy allows."""
        remote = self._count_seats_in_other_pools(request)
        if not remote or self._is_unlimited(request.feature):
            return own

        def is_refused(count: int) -> bool:
            asked = replace(request, count=count)
            denial = plan.demand and self._quota_claimer.predict_denial(asked, plan.demand)
            return bool(denial and denial.code != DenialCode.NO_SEATS)

        limit = min(own + remote, max(request.count, MAX_COUNT))
        return max(own, bisect_left(range(1, limit + 1), True, key=is_refused))

    def _count_affordable_seats(self, request: SeatRequest, client: ClientInfo, units: int) -> int:
        """Return the most seats that one checkout could get; of a product, at a request's price."""
        key = request.price.key if request.price else ""
        who = client_fields(client)
        pricing = self._admission.pricing
        waiter = self._grants.wait_queue.create_waiter("", who, BorrowReason.REQUEST)

        def is_denied(count: int) -> bool:
            client_request = replace(request.client_request, count=count)
            paid = request_own_seats(client_request)
            if request.price is not None:
                found = pricing.find_request(client_request, request.feature, key, may_level=True)
                if found is None or found.price is None or found.price.key != key:
                    return True
                paid = found
            plan = self._admission.admit(paid, who)
            if isinstance(plan, Problem) or (
                plan.needs_seats and paid.count > units + plan.takeover.seats
            ):
                return True
            if any(self._is_held_up(waiter, each) for each in list_needed_seats([(paid, plan)])):
                return True
            return bool(
                plan.demand and self._wait_evaluator.check_quotas(waiter, paid, plan).blocker
            )

        return bisect_left(range(1, MAX_COUNT + 1), True, key=is_denied)

    async def _simulate_checkout(self, request: SeatRequest, client: ClientInfo) -> Check | Problem:
        """Simulate one way to serve a request: admission, reuse of a seat, quotas, free seats."""
        seats = self._context.state.table.features.get(request.feature)
        if seats is None:
            return _denied_result(request, self._explain_missing_feature(request))
        who = client_fields(client)
        plan = self._admission.admit(request, who)
        if isinstance(plan, GrantPlan) and plan.offers:
            shared = await self._remote_seats.dry_run_offers(request, who, plan.offers)
            plan = shared or self._admission.admit(request, who)
        if isinstance(plan, Problem):
            return _denied_result(request, plan)
        if (denial := self._check_combined_places(request, client, plan)) is not None:
            return _denied_result(request, denial)
        if not plan.needs_seats:
            return await self._simulate_seat_reuse(request, client, plan, seats)
        waiter = self._grants.wait_queue.create_waiter(
            "", client_fields(client), BorrowReason.REQUEST
        )
        is_blocked = await self._is_blocked_by_quota(waiter, request, plan)
        refusal = None
        can_fit = request.count <= self._admission.count_obtainable_seats(request.feature)
        if plan.demand is not None and is_blocked and can_fit:
            refusal = self._wait_evaluator.quota_checker.find_denial(request, plan)
            if refusal is None and seats.is_unlimited:
                refusal = deny_for_earlier_requests(request)
        if refusal is not None and refusal.code != DenialCode.NO_SEATS:
            return await self._explain_limit(request, client, seats, refusal)
        (needed,) = list_needed_seats([(request, plan)])
        others = await self._poll_peer_seats_until_stable(seats, needed.count)
        seats = self._context.state.table.features.get(request.feature, seats)
        check = self._simulate_search(waiter, request, plan, seats, others, is_blocked=is_blocked)
        if isinstance(check, Problem) or check.granted:
            return check
        use = self._list_use(request.feature, others)
        return await self._explain_shortage(waiter, request, seats, use, check, refusal)

    async def _explain_limit(
        self, request: SeatRequest, client: ClientInfo, seats: FeatureSeats, refusal: Problem
    ) -> Check:
        """Return the result for a request that the policy refuses, with the feature's counts."""
        check = _denied_result(request, refusal)
        counts = self._views.seat_counter.count(seats)
        check.in_use = counts.online + counts.leveled
        check.taken = counts.taken
        check.in_service = seats.shown_in_service
        if request.price is None and request.count > 1:  # The caller does this for a product.
            unused = await self._count_obtainable_units(request, client)
            check.unused = self._count_affordable_seats(
                request, client, min(unused, request.count - 1)
            )
        return check

    def _check_combined_places(
        self, request: SeatRequest, client: ClientInfo, plan: GrantPlan
    ) -> Problem | None:
        """Return a denial if the seats would combine codes, and the user cannot have each place."""
        terms = self._wait_evaluator.quota_checker.predict_terms(request, plan)
        if len(terms) < 2:
            return None
        selection = self._admission.code_selector.select_for_request(request)
        place = find_place(
            self._context.state, request.feature, client.user, selection, terms=terms
        )
        return place if isinstance(place, Problem) else None

    def _list_use(self, feature: str, peer_seats: dict[str, LendableSeats]) -> dict[str, int]:
        own = self._grants.ledger.in_use.get(feature, 0)
        return {self._context.name: own, **{name: each.in_use for name, each in peer_seats.items()}}

    def _simulate_search(
        self,
        waiter: Waiter,
        request: SeatRequest,
        plan: GrantPlan,
        seats: FeatureSeats,
        peer_seats: dict[str, LendableSeats],
        *,
        is_blocked: bool,
    ) -> Check | Problem:
        """Count the seats that a request could get from this server, its peers and other pools."""
        feature = request.feature
        count = request.count
        (needed,) = list_needed_seats([(request, plan)])
        if self._would_borrow_seats(seats, needed.count) and not self._can_commit_borrow():
            detail = (
                f"{self._context.name} cannot reach a majority of the pool, so it cannot "
                "borrow seats"
            )
            return self._responses.failover_error(DenialCode.NO_QUORUM, detail)
        local = count - needed.count + self._max_grantable_seats(waiter, needed, seats, peer_seats)
        if seats.is_unlimited:  # Report the most that a checkout can ask for.
            local = min(local, max(count, MAX_COUNT))
        if plan.demand is not None:
            limit = min(local, count - 1) if is_blocked else local
            local = self._quota_claimer.max_claimable_seats(
                request, plan.demand, limit, plan.takeover
            )
            local = self._leave_quota_for_waiters(waiter, request, plan, local)
        unused = self._add_seats_in_other_pools(request, plan, local)
        servers = [self._grants.lendable_seats(feature), *peer_seats.values()]
        counts = self._views.seat_counter.count(seats, self._list_use(feature, peer_seats))
        return Check(
            feature,
            count,
            count <= unused,
            unused,
            sum(each.waiting for each in servers),
            in_use=counts.online + counts.leveled,
            taken=counts.taken,
            in_service=seats.deployed,
            uncounted=(seats.is_unlimited and unused >= MAX_COUNT) or UNSET,
            elsewhere=(unused - local) or UNSET,
            uncertain=self._other_pools.count_uncertain(request, unused - local) or UNSET,
        )

    def _leave_quota_for_waiters(
        self, waiter: Waiter, request: SeatRequest, plan: GrantPlan, limit: int
    ) -> int:
        """Return the most seats, up to `limit`, that earlier requests for a quota leave over."""

        def is_blocked(count: int) -> bool:
            resized = replace(request, count=count)
            return self._wait_evaluator.check_quotas(waiter, resized, plan).blocker is not None

        if limit <= request.count or not is_blocked(limit):
            return limit
        return request.count + bisect_left(range(request.count + 1, limit), True, key=is_blocked)

    async def _explain_shortage(
        self,
        waiter: Waiter,
        request: SeatRequest,
        seats: FeatureSeats,
        in_use_by_server: dict[str, int],
        result: Check,
        refusal: Problem | None,
    ) -> Check:
        """Add the cause, the queue position and the holders to a search that found too few."""
        feature = request.feature
        held_back = await self._queue.list_blocked_request_keys(feature)
        denied = refusal or self._quota_claimer.denials.shortages.explain(
            request,
            seats,
            in_use_by_server,
            is_waited_for=result.waiting > len(held_back),
            away=self._describe_away_seats(seats),
        )
        check = _denied_result(request, denied)
        check.unused = result.unused
        check.waiting = result.waiting
        if result.elsewhere and refusal is None:  # The seats that sites would return count too.
            rest = replace(denied, in_use=check.in_use - result.elsewhere)
            check.help = _denied_result(request, rest).help
        if refusal is None:
            check.in_use = result.in_use
        own_turn, _, _ = self._wait_evaluator.queue_order(waiter, request)
        is_capped = check.cause == PRODUCT_CAP
        needed = request.client_request.count if is_capped else request.count
        can_grow = self._context.state.uplink is not None or check.cause == SEATS_MOVING
        if needed <= (
            self._admission.count_obtainable_seats(feature) if can_grow else check.in_service
        ):
            check.place = await self._queue.get_queue_position(feature, own_turn)
            check.ahead = max(0, check.place - 1 - bisect_left(held_back, own_turn))
        check.usual = self._queue.median_wait_s(feature)
        held = request.client_request.feature if is_capped else feature
        competition = None if is_capped else self._holders.find_competition(request)
        holders = await self._views.list_checkouts(
            held, None, None, limit=MAX_HOLDERS, competition=competition
        )
        if isinstance(holders, AuthorizationList):
            check.holders = holders.authorizations
        return check

    def _explain_missing_feature(self, request: SeatRequest) -> Problem:
        """Return the denial for a feature that has no seats: no price fits, or it is unknown."""
        feature = request.feature
        state = self._context.state
        if self._admission.pricing.is_product(feature):
            return self._admission.pricing.explain_denial(request.client_request)
        unknown = self._responses.unknown_feature_error(feature, state)
        names = chain(state.table.features, self._views.product_views.names)
        if near := _suggest_feature_names(feature, names):
            unknown.detail = f"no feature {feature!r} in this pool; perhaps you mean {near}"
        return unknown

    async def _is_blocked_by_quota(
        self, waiter: Waiter, request: SeatRequest, plan: GrantPlan
    ) -> bool:
        """Return whether a quota blocks a request, after recalling cached claims."""
        if self._wait_evaluator.check_quotas(waiter, request, plan).blocker is None:
            return False
        await self._quota_claimer.claim_cache.recall(
            self._quota_claimer.claim_cache.cached_counters(plan.demand)
        )
        return self._wait_evaluator.check_quotas(waiter, request, plan).blocker is not None

    async def _simulate_seat_reuse(
        self, request: SeatRequest, client: ClientInfo, plan: GrantPlan, seats: FeatureSeats
    ) -> Check:
        """Return the dry-run result for a checkout that would reuse the user's existing seat.

        That seat is either shared with another checkout, or lingering (still reserved for its last
        holder after a checkin). A product that costs no further units needs neither.
        """
        feature = request.feature
        count = request.count
        waiter = self._grants.wait_queue.create_waiter(
            "", client_fields(client), BorrowReason.REQUEST
        )
        if await self._is_blocked_by_quota(waiter, request, plan):
            refusal = self._wait_evaluator.quota_checker.find_denial(request, plan)
            return _denied_result(request, refusal or deny_for_earlier_requests(request))
        counts = self._views.seat_counter.count(seats)
        check = Check(
            feature,
            count,
            True,
            count,
            0,
            in_use=counts.online + counts.leveled,
            taken=counts.taken,
            in_service=seats.shown_in_service,
        )
        if plan.checkout is not None:
            check.reuses = "shared" if plan.kind is GrantKind.SHARE else "lingering"
        if request.price is None:  # The caller does this for a product.
            unused = await self._count_obtainable_units(request, client)
            check.unused = max(count, self._count_affordable_seats(request, client, unused))
        return check

    async def _poll_peer_seats_until_stable(
        self, seats: FeatureSeats, count: int
    ) -> dict[str, LendableSeats]:
        """Poll the other servers for their used and lendable seats until the numbers settle.

        A single poll could mislead the dry run: a seat in transit between two servers is counted by
        neither, and checkouts in progress may be about to take seats. If the numbers do not settle
        in time, the latest responses are returned.

        If the dry run would have to borrow seats, it also waits for any leader election to finish,
        as a real checkout does.
        """
        queue = self._grants.queue(seats.feature)
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        while True:
            places = seats.free, dict(seats.allocations)
            others = await self._query_peer_seats(seats.feature)
            waited_s = loop.time() - begun_s
            moves = (
                places != (seats.free, seats.allocations)
                or queue.is_searching_for_seats
                or queue.set_aside
                or queue.placeholder_seats
                or any(other.moving for other in others.values())
            )
            elects = self._would_borrow_seats(seats, count) and not self._can_commit_borrow()
            if waited_s >= (_ELECTION_S if elects else _SETTLE_S) or not (moves or elects):
                return others
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _query_peer_seats(self, feature: str) -> dict[str, LendableSeats]:
        """Query each peer's used and lendable seats. For a peer that does not respond, use its last
        report.
        """
        names = [name for name in self._context.state.servers if name != self._context.name]
        connected = self._context.raft_status().connected
        asked = [name for name in names if name in connected]
        answers = await asyncio.gather(
            *(
                self._ledger_sync.fetch_lendable_seats(name, feature, _PEER_TIMEOUT_S)
                for name in asked
            )
        )
        known = dict(zip(asked, answers, strict=True))
        there = self._context.state.servers  # A server may have left the pool during the await.
        return {
            name: known.get(name) or self._last_reported_seats(feature, name)
            for name in names
            if name in there
        }

    def _last_reported_seats(self, feature: str, name: str) -> LendableSeats:
        """Estimate how many seats another server could lend, from the usage it last reported.

        A disconnected server can lend none.
        """
        state = self._context.state
        in_use = self._grants.in_use(name).get(feature, 0)
        seats = state.table.features.get(feature)
        works = state.servers[name].may_grant and name in self._context.raft_status().connected
        if seats is None or not works:
            return LendableSeats(in_use, 0, 0)
        unused = seats.allocations.get(name, 0) - in_use
        return LendableSeats(in_use, max(0, min(unused, seats.lendable_seats(name))), 0)

    def _max_grantable_seats(
        self,
        waiter: Waiter,
        request: SeatRequest,
        seats: FeatureSeats,
        peer_seats: dict[str, LendableSeats],
    ) -> int:
        """Return the most seats that this server could grant now, including by borrowing."""
        queue = self._grants.queue(seats.feature)
        own = self._grants.grantable_seats(queue)
        order = self._wait_evaluator.queue_order(waiter, request)
        if queue.has_request_ahead(waiter.entry, order):
            if self._is_held_up(waiter, request):
                return 0
            # Only requests up to some size may overtake.
            return bisect_left(
                range(1, own + 1),
                True,
                key=lambda count: self._is_held_up(waiter, replace(request, count=count)),
            )
        if seats.excess_seats:
            return 0
        if not self._can_commit_borrow():
            return own  # Nothing can be borrowed.
        state = self._context.state
        available = [name for name in state.reclaimable_servers() if name != self._context.name]
        lent = sum(count_reclaimable_seats(state, seats, name) for name in available)
        for name, other in peer_seats.items():
            if name not in available:
                goes_first = (order[0], self._context.name) < (other.queue_key, name)
                lent += other.lendable + (other.collected if goes_first else 0)
        obtainable = seats.free + lent
        room = seats.borrowable_seats(self._context.name)
        # Without a cap, only each single borrow is limited.
        return own + (obtainable if room >= MAX_SEATS else min(obtainable, room))

    def _is_held_up(self, waiter: Waiter, request: SeatRequest) -> bool:
        """Return whether a request would have to wait for an earlier one on this server."""
        queue = self._grants.queue(request.feature)
        order = self._wait_evaluator.queue_order(waiter, request)
        is_behind = queue.has_request_ahead(waiter.entry, order)
        return is_behind and self._wait_evaluator.is_short_of_seats(waiter, request)

    def _would_borrow_seats(self, seats: FeatureSeats, count: int) -> bool:
        """Return whether this server would borrow from its peers to grant `count` seats."""
        queue = self._grants.queue(seats.feature)
        if queue.ready or seats.excess_seats or not self._grants.grantable_seats(queue) < count:
            return False
        elsewhere = seats.deployed - seats.allocations.get(self._context.name, 0)
        return (
            count <= seats.deployed
            and min(elsewhere, seats.borrowable_seats(self._context.name)) > 0
        )

    def _can_commit_borrow(self) -> bool:
        """Return whether this server is connected to the leader and to a quorum.

        It needs both to borrow seats from another server, which takes a Raft log entry.
        """
        status = self._context.raft_status()
        voters = [server.name for server in self._context.state.servers.values() if server.is_voter]
        heard = [name for name in voters if name == self._context.name or name in status.connected]
        in_touch = status.leader == self._context.name or status.leader in status.connected
        return in_touch and 2 * len(heard) > len(voters)

    def _describe_away_seats(self, seats: FeatureSeats) -> str:
        """Describe a feature's booked, offline and leased seats, and when they become free.

        Return "" if there are none.
        """
        state = self._context.state
        feature = seats.feature
        said = []
        for purpose, how in ((HoldPurpose.BOOKING, "booked"), (HoldPurpose.OFFLINE, "offline")):
            found = [
                holding
                for holding in state.pool_held.values()
                if (holding.feature, holding.purpose) == (feature, purpose) and holding.idle_count
            ]
            if found:
                count = sum(each.idle_count for each in found)
                first = min(found, key=lambda k: k.until_s)
                whose = first.client.user or "somebody"
                if purpose is HoldPurpose.BOOKING and first.held_for:
                    whose = f"job {first.held_for}"
                time = format_timestamp(first.until_s)[:16].replace("T", " ")
                until = f"until {time} UTC for {whose}"
                until_text = until if len(found) == 1 else f"the first of them {until}"
                said.append(f"{format_count(count, 'is', 'are')} {how} {until_text}")
        if leased := self._views.seat_counter.count(seats).at_sites:
            names = _name_sites(state, feature)
            said.append(f"{format_count(leased, 'is', 'are')} leased to sites{names}")
        return " and ".join(said)


def _name_sites(state: PoolState, feature: str) -> str:
    """Name the sites with the most seats of a feature, as in ` (lyon uses 16 of 18)`."""
    found = [
        (name, seats)
        for name, site in state.sites.items()
        if (seats := list_site_seats(state, site).get(feature)) and seats.leased
    ]
    found.sort(key=lambda each: (-each[1].leased, each[0]))
    parts = [
        f"{name} uses {each.in_use} of {each.leased}" for name, each in found[:_MAX_SITES_NAMED]
    ]
    if len(found) > len(parts):
        parts.append(format_count(len(found) - len(parts), "more site"))
    return f" ({', '.join(parts)})" if parts else ""


def _denied_result(request: SeatRequest, problem: Problem) -> Check:
    """Build the dry-run result for a request that would be denied with `problem`."""
    counted = CheckoutRequest(request.feature, request.count, version=request.version)
    help = suggest_remedy(counted, problem)
    problem = restate_for_product(request, problem)
    return Check(
        request.feature,
        request.count,
        False,
        0,
        0,
        str(problem.code),
        problem.detail,
        help,
        in_use=problem.in_use or 0,
        taken=problem.in_use or 0,
        in_service=problem.deployed or 0,
        say=problem.say or "",
        opens=problem.opens or "",
        summary=problem.summary or "",
        cause=problem.cause or "",
    )


def _rank_outcome(check: Check) -> tuple[bool, bool, bool]:
    """Return a sort key that prefers a grant, and then a denial that waiting could cure."""
    is_short = check.reason == DenialCode.NO_SEATS
    is_curable = is_short or check.reason == DenialCode.LIMIT_REACHED or bool(check.opens)
    is_too_large = is_short and check.cause != PRODUCT_CAP and check.count > check.in_service
    return not check.granted, not (check.granted or is_curable), is_too_large


def _suggest_feature_names(name: str, features: Iterable[str]) -> str:
    """Return the feature names that resemble `name`, joined by "or", or "" if there are none."""
    alike = (known for known in features if known[:1].lower() == name[:1].lower())
    known = {each.lower(): each for each in islice(alike, _MAX_NAMES_COMPARED)}
    found = get_close_matches(name.lower(), known, 3, 0.5)
    return " or ".join(known[each] for each in found)
