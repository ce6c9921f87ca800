"""Publication of the requests that need seats which another pool has.

A site's leader asks its parent for those seats. A parent asks its sites to return the seats that
they do not use. A request that would be denied at once is held briefly, so that either can happen.
"""

import asyncio
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.site_seats import list_site_seats
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import MAX_CANDIDATES, parse_terms
from licraft.core.log.commands import PublishDemand
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import (
    MAX_LISTED_REQUESTS,
    OwnSeats,
    SeatDemand,
    WaitingRequest,
    resolve_limits,
)
from licraft.schema.problems import RESERVED, Problem
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.server.checkout.model.acquire_request import AcquireAttempt, Phase
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.shortage_denials import explain_borrowing_limit
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter, CodeSelector, filter_for_request
from licraft.server.license.leased_seats import LeasedClass, LeasedSeats
from licraft.server.license.terms import CodeGroup
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_order import split_queue_key
from licraft.server.seats.waiters import (
    QueueEntry,
    QueueOrder,
    WaitCondition,
    WaitDeadlines,
    Waiter,
)
from licraft.util.memoization import memoize_by

_LOCAL_SEARCH_S = 0.25
"""A request that has waited less may only be waiting for seats from a peer."""
_SCAN_COST_S = 1e-4
"""The pause between two scans, for each waiting request, so that a long queue costs little."""
_MAX_ROWS = 1000
_SHORT_PER_SITE_S = 0.2
_MAX_KINDS = 8
_CODE_NAME_LENGTH = 24
_ANY_CODE = CodeFilter()


@dataclass(slots=True)
class _Shortage:
    began_s: float
    """When requests began to wait, or infinity if none has for `timeouts.SHORT_FOR_S`."""
    seen_s: float
    rows: dict[SeatDemand, float]
    """When each kind of request was last seen waiting."""


@dataclass(slots=True)
class _Need:
    """The seats that a request needs in its cheapest way, and in its most expensive one."""

    waiter: Waiter
    order: QueueOrder
    min_seats: int
    max_seats: int
    needs_proof: bool
    replaces: bool
    """Whether it replaces a checkout whose program may still be running."""


type _Needs = dict[tuple[QueueEntry, str, tuple[str, ...]], _Need]
"""The needs by request, feature and classes."""


def count_shortage_hold_s(sites: int) -> float:
    """Return how long the sites of a parent do without spare seats after the last wait.

    Afterward they all lease spare seats at once, and if there are too few for that, the next
    request recalls them all. With many sites, that must not happen often.
    """
    return max(timeouts.SHORT_FOR_S, _SHORT_PER_SITE_S * sites)


class DemandPublisher:
    """Tracks this server's waiting requests, in a pool that is a site or has sites."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        code_selector: CodeSelector,
        leased_seats: LeasedSeats,
    ) -> None:
        self._context = context
        self._grants = grants
        self._code_selector = code_selector
        self._leased_seats = leased_seats
        self.attempts: dict[AcquireAttempt, SeatRequest | None] = {}
        """The requests in progress, each with its part that is being held, if there is one."""
        self._held_since: dict[tuple[str, str], float] = {}
        self._needs: _Needs = {}
        self._gates: dict[str, tuple[str, ...]] = {}
        """The features for which requests need a turn, and the tickets that have one."""
        self._published: dict[str, tuple[tuple[SeatDemand, ...], float]] = {}
        self._scan_due_s = 0.0
        self._is_committing = False
        self._shortages: dict[str, _Shortage] = {}
        self._returnable = memoize_by(self._find_returnable, key=lambda: context.state.index)

    @property
    def is_enabled(self) -> bool:
        """Whether the pool is a site or has sites."""
        state = self._context.state
        return state.uplink is not None or bool(state.sites)

    def hold_for_other_pools(
        self, attempt: AcquireAttempt, request: SeatRequest, denial: Problem
    ) -> bool:
        """Give a request that found no seats here more time. Return whether it got any."""
        is_short = denial.code == DenialCode.NO_SEATS or denial.cause == RESERVED
        if attempt not in self.attempts or not is_short:
            return False
        if (
            _is_for_site(attempt)
            or attempt.acquire_request.is_failover
            or self.attempts.get(attempt)
        ):
            return False
        search_s = self._search_time_s(attempt, request)
        if not search_s and self._have_seats_arrived(attempt, request):
            search_s = timeouts.ALTERNATIVE_S
        deadline_s = self._find_deadline_s(attempt, search_s)
        if attempt.phase is Phase.CONFIRMING_DENIAL or deadline_s <= self._context.now():
            return False
        search_s = max(deadline_s, attempt.timeouts.search_s)
        attempt.timeouts = WaitDeadlines(deadline_s, deadline_s, search_s)
        self.attempts[attempt] = request
        asyncio.get_running_loop().call_soon(self.tick)
        return True

    def _find_deadline_s(self, attempt: AcquireAttempt, search_s: float) -> float:
        """Return until when to hold a request, whose alternatives are tried one after another."""
        now = self._context.now()
        key = (attempt.waiter.entry.id, attempt.waiter.client.id)
        while (
            self._held_since
            and next(iter(self._held_since.values())) < now - timeouts.TOTAL_SEARCH_S - 1.0
        ):
            del self._held_since[next(iter(self._held_since))]
        if not search_s:
            return now
        began_s = self._held_since.setdefault(key, attempt.began_s)
        deadline_s = max(began_s + search_s, attempt.began_s + timeouts.ALTERNATIVE_S)
        return min(deadline_s, began_s + timeouts.TOTAL_SEARCH_S)

    def _search_time_s(self, attempt: AcquireAttempt, request: SeatRequest) -> float:
        state = self._context.state
        feature = request.feature
        seats = state.table.features.get(feature)
        if seats is None:
            return 0.0
        if state.uplink is None:
            above_floor = self._returnable().get(feature)
            if above_floor is None or request.count > seats.deployed:
                return 0.0
            if self._name_required_codes(attempt, feature):
                return timeouts.SEARCH_S
            if not above_floor:
                return 0.0
            return timeouts.SCARCE_SEARCH_S if self.is_scarce(feature) else timeouts.SEARCH_S
        if feature in self._gates:
            return timeouts.SEARCH_S
        found = self._leased_seats.features().get(feature)
        if state.uplink.error or found is None or request.count > found.max_seats:
            return 0.0
        if len(found.classes) == 1 and seats.entitled >= found.max_seats:
            return 0.0
        takes_any = len(self._list_fitting_classes(attempt, feature)) == len(found.classes)
        return (
            timeouts.SCARCE_SEARCH_S
            if takes_any and feature in state.uplink.scarce
            else timeouts.SEARCH_S
        )

    def _have_seats_arrived(self, attempt: AcquireAttempt, request: SeatRequest) -> bool:
        """Return whether another pool's seats reached the free pool just after a failed search."""
        seats = self._context.state.table.features.get(request.feature)
        if seats is None or not seats.free or attempt.exhausted_feature != request.feature:
            return False
        unused = seats.free + self._grants.unused_seats(self._grants.queue(request.feature))
        return (
            attempt.waiter.condition.reason is WaitReason.SEATS
            and request.count <= unused
            and not explain_borrowing_limit(seats, self._context.name, request.count)
        )

    def _find_returnable(self) -> dict[str, bool]:
        """Return for each leased feature whether some site has more than its floor."""
        state = self._context.state
        found = dict[str, bool]()
        for site in state.sites.values():
            for feature, seats in list_site_seats(state, site).items():
                if not found.get(feature):
                    found[feature] = seats.leased > resolve_limits(site.limits, feature).floor
        return found

    # -- shortages in the whole pool ----------------------------------------------------------

    def is_short(self, feature: str) -> bool:
        """Return whether requests are waiting for a feature, or were a moment ago."""
        return feature in self._shortages

    def is_scarce(self, feature: str) -> bool:
        """Return whether a feature has been short for long enough that all sites have reacted."""
        found = self._shortages.get(feature)
        return found is not None and self._context.now() - found.began_s > timeouts.SEARCH_S

    def list_contested(
        self, site: str, features: Iterable[str]
    ) -> dict[str, list[tuple[str, ...]]]:
        """Return those `features` that other pools than `site` wait for, and the codes needed."""
        found = {}
        for feature in filter(self.is_short, features):
            if kinds := {row.classes for row in self._shortages[feature].rows if row.site != site}:
                found[feature] = sorted(filter(None, kinds))[:_MAX_KINDS]
        return found

    def update_shortages(self) -> dict[str, frozenset[SeatDemand]]:
        """Return the features that are short, each with the latest demand of all servers."""
        now = self._context.now()
        for server in self._context.state.servers.values():
            for row in server.demand:
                shortage = self._shortages.setdefault(row.feature, _Shortage(now, now, {}))
                shortage.began_s = min(shortage.began_s, now)
                shortage.seen_s = shortage.rows[row] = now
        for each in self._shortages.values():
            each.rows = {
                row: at_s for row, at_s in each.rows.items() if now - at_s < timeouts.CONTESTED_S
            }
            if now - each.seen_s >= timeouts.SHORT_FOR_S:
                each.began_s = math.inf
        hold_s = count_shortage_hold_s(len(self._context.state.sites))
        self._shortages = {
            name: each for name, each in self._shortages.items() if now - each.seen_s < hold_s
        }
        return {name: frozenset(each.rows) for name, each in self._shortages.items()}

    # -- this server's demand -----------------------------------------------------------------

    def tick(self) -> None:
        """Commit this server's demand if it has changed."""
        context = self._context
        me = context.state.servers.get(context.name)
        now = context.now()
        turns = self._turns
        if me is None or not (self.attempts or me.demand or turns or self._gates):
            return
        self._apply_turns()
        if self._is_committing or now < self._scan_due_s or not me.is_active:
            return
        self._scan_due_s = now + _SCAN_COST_S * len(self.attempts)
        is_site = context.state.uplink is not None
        rows = (self._sum_up_site(now) if is_site else self._sum_up_parent(now))[:_MAX_ROWS]
        if [_without_time(row) for row in rows] != [_without_time(row) for row in me.demand]:
            self._is_committing = True
            context.proposer.submit(PublishDemand(context.name, rows)).add_done_callback(
                self._resume
            )

    def _resume(self, _: object) -> None:
        self._is_committing = False

    @property
    def _turns(self) -> Mapping[str, tuple[str, ...]]:
        uplink = self._context.state.uplink
        return {} if uplink is None else uplink.turns

    def _apply_turns(self) -> None:
        """Re-evaluate the requests whose turn has come, or that no longer need one."""
        grants = self._grants
        before = self._gates
        gates = ((name, grants.find_turns(grants.queue(name))) for name in self._turns)
        self._gates = {name: tickets for name, tickets in gates if tickets is not None}
        if self._gates == before:
            return
        if before.keys() - self._gates.keys():
            grants.wait_queue.reevaluate_all()
            grants.wait_queue.tick()
        for entry, feature, _ in self._needs:
            if entry.ticket_at(self._context.name) in self._gates.get(feature, ()):
                for alternative in [
                    alternative
                    for alternative in entry.alternatives
                    if alternative.wait_list is not None
                ]:
                    grants.wait_queue.reevaluate(alternative)
                grants.serve_queue(grants.queue(feature))

    def note_published_demand(self) -> None:
        """Record when each server's demand was committed. Call this whenever some was."""
        before = self._published
        now = self._context.now()
        self._published = {}
        for name, server in self._context.state.servers.items():
            is_known = name in before and before[name][0] is server.demand
            self._published[name] = before[name] if is_known else (server.demand, now)

    def age_of_demand_s(self, server: str) -> float:
        """Return for how long a server's requests have waited since it published them."""
        known = self._published.get(server)
        return 0.0 if known is None else self._context.now() - known[1]

    def _iter_waiting(self, now: float) -> Iterator[tuple[AcquireAttempt, str, int]]:
        """Yield the requests that need seats from another pool, with their feature and count."""
        for attempt, held in self.attempts.items():
            waiter = attempt.waiter
            if waiter.wait_list is None:
                if held is not None:
                    yield attempt, held.feature, held.count
            elif waiter.wait_reason not in NON_COMPETING_REASONS:
                feature = waiter.condition.feature
                if held or feature in self._gates or waiter.entry.age_s(now) >= _LOCAL_SEARCH_S:
                    yield attempt, feature, waiter.count + waiter.condition.later_seats
                for part in waiter.condition.kept:
                    if part.feature != feature and part.feature in self._gates:
                        yield attempt, part.feature, part.count

    def _sum_up_parent(self, now: float) -> tuple[SeatDemand, ...]:
        sites: dict[tuple[str, tuple[str, ...]], str] = {}
        for attempt, feature, _ in self._iter_waiting(now):
            key = feature, self._name_required_codes(attempt, feature)
            is_named = _is_for_site(attempt)
            site = attempt.waiter.client.user.removeprefix("site ") if is_named else ""
            sites[key] = site if sites.get(key, site) == site else ""
        return tuple(SeatDemand(*key, site=site) for key, site in sorted(sites.items()))

    def _name_required_codes(self, attempt: AcquireAttempt, feature: str) -> tuple[str, ...]:
        """Return the terms, or for a proof the codes, that would do. Return () if all would."""
        asked = attempt.acquire_request
        part = next((each for each in asked.parts if each.feature == feature), asked.parts[0])
        found = self._code_selector.select(
            feature, asked.options.code_filter or filter_for_request(part)
        )
        groups = found.groups[:MAX_CANDIDATES]
        if found.provable is not None and found.provable.needs_counting:
            return tuple(name_code(group.code) for group in groups)
        is_any = len(found.groups) == len(self._code_selector.select(feature, _ANY_CODE).groups)
        return () if is_any else tuple(group.key for group in groups)

    def _sum_up_site(self, now: float) -> tuple[SeatDemand, ...]:
        state = self._context.state
        in_use = self._grants.ledger.in_use
        self._needs = self._list_needs(now)
        kinds: dict[tuple[str, tuple[str, ...]], list[_Need]] = {}
        for (_, feature, classes), need in sorted(self._needs.items(), key=lambda n: n[1].order):
            kinds.setdefault((feature, classes), []).append(need)
        rows = [
            SeatDemand(
                feature,
                classes,
                sum(need.max_seats for need in needs),
                needs[0].min_seats,
                state.time_s - int(needs[0].waiter.entry.age_s(now)),
                in_use.get(feature, 0),
                self._list_requests(feature, needs, now),
            )
            for (feature, classes), needs in kinds.items()
        ]
        # The leader must hear at once of each checkin that another pool is waiting for.
        others = sorted(self._turns.keys() - {row.feature for row in rows})
        return (*rows, *(SeatDemand(name, in_use=in_use.get(name, 0)) for name in others))

    def _list_requests(
        self, feature: str, needs: list[_Need], now: float
    ) -> tuple[WaitingRequest, ...]:
        return tuple(
            WaitingRequest(
                need.waiter.entry.ticket_at(self._context.name),
                need.min_seats,
                max(1, split_queue_key(need.order[0])[0]),
                need.waiter.condition.may_overtake,
                int(1000 * need.waiter.entry.age_s(now)),
                need.needs_proof,
                _find_own_seats(need, feature),
            )
            for need in needs[: MAX_LISTED_REQUESTS + len(self._turns.get(feature, ()))]
        )

    def _list_needs(self, now: float) -> _Needs:
        needs: _Needs = {}
        for attempt, feature, count in self._iter_waiting(now):
            waiter = attempt.waiter
            classes = self._list_fitting_classes(attempt, feature)
            key = waiter.entry, feature, classes
            if waiter.wait_list is not None and 0 < waiter.condition.taken_over < waiter.count:
                count -= self._count_reusable_seats(waiter.condition, classes)
            needs_proof = _needs_proof(attempt, count)
            options = attempt.acquire_request.options
            replaces = bool(options.instead_of or options.former_checkout)
            need = needs.setdefault(
                key, _Need(waiter, waiter.order, count, count, needs_proof, replaces)
            )
            need.min_seats = min(need.min_seats, count)
            need.max_seats = max(need.max_seats, count)
        listed = {key[:2] for key in needs}
        for (entry, feature, classes), need in self._needs.items():
            if entry.alternatives and (entry, feature) not in listed:
                is_between_polls = need.waiter.wait_list is not None and need.waiter.decision.done()
                has_turn = entry.ticket_at(self._context.name) in self._turns.get(feature, ())
                if is_between_polls or has_turn:
                    needs[entry, feature, classes] = need
        return needs

    def _count_reusable_seats(self, condition: WaitCondition, ids: tuple[str, ...]) -> int:
        """Return how many of the seats that a request takes over may be of the classes `ids`."""
        found = self._leased_seats.features().get(condition.feature)
        lease = self._leased_seats.uplink.leases.get(condition.feature)
        if found is None or lease is None or len(ids) == len(found.classes):
            return condition.taken_over
        others = {each.terms for each in found.classes}
        others -= {each.terms for each in found.classes if each.id in ids}
        claims = filter(None, map(self._context.state.quotas.claims.get, condition.taken_ids))
        unfit = sum(count for claim in claims for terms, count in claim.terms if terms in others)
        return max(0, min(condition.taken_over - unfit, sum(lease.seats.get(id, 0) for id in ids)))

    def _list_fitting_classes(self, attempt: AcquireAttempt, feature: str) -> tuple[str, ...]:
        """Return the IDs of the classes of seats that would serve a request, best first."""
        found = self._leased_seats.features().get(feature)
        asked = attempt.acquire_request
        classes = found.classes if found else ()
        part = next((each for each in asked.parts if each.feature == feature), None)
        if len(classes) < 2 or part is None:
            return tuple(each.id for each in classes)
        selection = self._code_selector.select(
            feature, asked.options.code_filter or filter_for_request(part)
        )
        fitting = (
            each.id
            for group in selection.groups
            for each in _match_classes(
                classes,
                group,
                self._context.state.editions,
                needs_proof=selection.provable is not None,
            )
        )
        return tuple(dict.fromkeys(fitting))


def _find_own_seats(need: _Need, feature: str) -> OwnSeats | None:
    condition = need.waiter.condition
    if not condition.taken_over or condition.feature != feature:
        return None
    return OwnSeats(condition.count, condition.taken_over, condition.taken_ids, not need.replaces)


def _needs_proof(attempt: AcquireAttempt, count: int) -> bool:
    """Return whether one license proof must cover the seats. An offline request has no nonce."""
    code_filter = attempt.acquire_request.options.code_filter
    if code_filter is not None and code_filter.offline_s and count > 1:
        return code_filter.vendors is not None
    return bool(attempt.acquire_request.parts[0].nonce)


def _match_classes(
    classes: tuple[LeasedClass, ...], group: CodeGroup, editions: Editions, *, needs_proof: bool
) -> list[LeasedClass]:
    """Return the classes of a group of codes, or those that have superseded a rotated key's."""
    same = [each for each in classes if each.terms == group.key]
    if not needs_proof:
        return same
    bound = [each for each in classes if each.code.pool_key]
    return (
        [each for each in same if each.code.code == group.code.code]
        or [each for each in same if each.code.pool_key]
        or [each for each in bound if editions.can_succeed(parse_terms(each.terms), group.terms)]
    )


def name_code(code: LicenseCode) -> str:
    """Return a short name for a license code, which is the same in a parent and its sites."""
    return code.code[-_CODE_NAME_LENGTH:]


def _is_for_site(attempt: AcquireAttempt) -> bool:
    code_filter = attempt.acquire_request.options.code_filter
    return code_filter is not None and bool(code_filter.terms)


def _without_time(row: SeatDemand) -> SeatDemand:
    requests = tuple(replace(each, waited_ms=0) for each in row.requests)
    return replace(row, since_s=0, requests=requests)
