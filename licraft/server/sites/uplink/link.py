"""A site's leader renews the lease, asks for more seats and returns spare ones.

Each attempt commits a new serial number first, so no request is ever sent twice. Between requests,
a long poll lets the parent ask for seats back, or say that it has some.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace
from itertools import count

import msgspec

from licraft.core.command_outcomes import CommandEffect
from licraft.core.licenses.license import OVERDRAFT, LicenseCode
from licraft.core.log.commands import AcceptLease, AdoptPolicy, BeginExchange, Command, ShrinkLease
from licraft.core.pool.ldap_groups import LdapGroup
from licraft.core.pool.policy import PolicyFile
from licraft.core.prices import ProductUse
from licraft.core.rules.uplink import is_awaited, is_closed
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import resolve_limits
from licraft.core.site_records.uplink import Catalog, CatalogEntry, NewCatalog
from licraft.errors import LicenseError, ProposalError, TextError, TooLarge
from licraft.licensing.codes import read_code
from licraft.licensing.keys import VendorPublicKey, public_key_from_hex
from licraft.policies.policy import Policy
from licraft.schema.sites import CHECKING_SITE
from licraft.server.checkout.eligibility.policy_evaluator import EMPTY_POLICY, PolicyEvaluator
from licraft.server.context import ServerContext
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.messages import (
    MAX_PRODUCTS,
    WATCH_S,
    CatalogCode,
    CatalogUpdate,
    FeatureReport,
    LeaseAnswer,
    LeaseRequest,
    ProductReport,
    SharedCatalog,
    SiteCall,
    Trade,
    WatchAnswer,
    WatchRequest,
    Wish,
)
from licraft.server.sites.uplink.parent_client import ParentChanged, ParentClient, ParentError
from licraft.server.sites.uplink.planner import LeasePlan, LeasePlanner
from licraft.server.sites.uplink.turns import TurnTracker
from licraft.util.hooks import unset_hook

log = logging.getLogger(__name__)

_CATALOG_TIMEOUT_S = 60.0
_PAUSE_S = 0.05
"""The shortest time between two requests."""
_FIRST_RETRY_S = 0.5
_LAST_ASK_AGAIN_S = 30.0
_RETIRE_S = 0.5
_REPLAN_S, _REPLAN_PER_FEATURE_S = 0.25, 0.0005
"""The pause between two plans while the log stands still. It is longer if planning costs more."""
_EXCHANGE_TASK = "lease from the parent"
_WATCH_TASK = "watch the parent"


class ParentLink:
    """Keeps a site's lease in line with its demand, while this server is the site's leader."""

    def __init__(
        self,
        context: ServerContext,
        leased_seats: LeasedSeats,
        policy_evaluator: PolicyEvaluator,
        parent_client: ParentClient,
        planner: LeasePlanner,
    ) -> None:
        self._context = context
        self._leased_seats = leased_seats
        self._policy_evaluator = policy_evaluator
        self._parent_client = parent_client
        self._planner = planner
        self.start_calls: Callable[[list[SiteCall]], None] = unset_hook
        self.list_product_use: Callable[[], list[ProductUse]] = unset_hook
        self._reported_use: dict[str, object] = {}
        self._reported_products: list[ProductReport] = []
        self._reported_closed = False
        self._reported_trades: list[Trade] = []
        self._due_serial = 0
        """A request is due until one with this serial number has been sent."""
        self._turns = TurnTracker(context)
        self._watch_numbers = count(1)
        self._is_leading = False
        self._planned: tuple[int, float] = 0, 0.0
        """The log index of the last plan, and when the next is due."""
        self._renew_at_s = self._not_before_s = 0.0
        self._renew_s = timeouts.LAST_RETRY_S
        self._failures = 0
        self._joined = 0
        self._error = self._error_code = ""
        self._answered = 0
        """The serial number of the last request that was answered, unless one has failed since."""
        self._short_features: list[str] = []
        self._queued: dict[str, Wish] = {}
        """The requests that are waiting in the parent's queue, by feature."""
        self._refusals: dict[str, tuple[float, float]] = {}
        """For features of which it got too few seats: when to ask again, and after what pause."""

    def tick(self, *, is_leader: bool) -> None:
        """Start a request if one is due, or else a poll."""
        context = self._context
        uplink = self._context.state.uplink
        if (
            uplink is None
            or not is_leader
            or context.state.restore_parts
            or context.state.site_membership.has_left
        ):
            self._is_leading = False
            return
        now = context.now()
        if not self._is_leading:
            self._is_leading = True
            self._error = uplink.error
            self._answered = 0
            self._error_code = uplink.error_code
            self._joined = uplink.joined
            self._turns.start_leading(list(uplink.turns))
        if not self._turns.publish() or context.tasks.is_running(_EXCHANGE_TASK):
            return
        self._forget_earlier_connection()
        if now < self._not_before_s:
            return
        is_due = now >= self._renew_at_s or self._answered != uplink.serial or not uplink.accepted
        is_due = is_due or uplink.serial + 1 == self._due_serial
        is_due = is_due or is_closed(context.state) != self._reported_closed
        is_watching = context.tasks.is_running((_WATCH_TASK, uplink.serial))
        is_planned = self._planned[0] == context.state.index and now < self._planned[1]
        if is_watching and is_planned and not is_due:
            return
        plan = self._planner.plan(self._short_features, self._turns.contested)
        self._turns.stalled_features = plan.stalled_features
        if not self._turns.publish():
            return
        pause_s = _REPLAN_S + _REPLAN_PER_FEATURE_S * len(plan.reports)
        self._planned = context.state.index, now + pause_s
        if is_due or self._has_changes(plan):
            context.tasks.start(self._try_exchange(plan), _EXCHANGE_TASK)
        elif not is_watching:
            context.tasks.start(self._watch(uplink.serial), (_WATCH_TASK, uplink.serial))

    def _forget_earlier_connection(self) -> None:
        """After a join, try at once, and do not report the last error as the new connection's."""
        if self._joined != (joined := self._leased_seats.uplink.joined):
            self._joined = joined
            self._failures = 0
            self._not_before_s = 0.0
            self._error = self._error_code = ""

    async def report_use(self, within_s: float) -> int:
        """Renew the lease if the parent's numbers are out of date. Return the lease's serial."""
        context = self._context

        def get_accepted() -> int:
            return context.state.uplink.accepted if context.state.uplink else 0

        uplink = context.state.uplink
        if (
            uplink
            and _list_use(self._planner.plan(self._short_features, self._turns.contested).reports)
            != self._reported_use
        ):
            serial = self._due_serial = uplink.serial + 1
            await self._continue()
            await context.wait_until(lambda: get_accepted() >= serial, within_s)
        return get_accepted()

    def _has_changes(self, plan: LeasePlan) -> bool:
        """Return whether the site has seats to return, or wants some that it may well get."""
        now = self._context.now()
        reports = plan.reports
        wants = (name for name, report in reports.items() if report.more)
        return (
            bool(plan.shrink_to)
            or self._queued != {name: each.first for name, each in reports.items() if each.first}
            or any(trade not in self._reported_trades for trade in _list_trades(reports))
            or self._turns.has_new_requests(reports)
            or self._has_new_capped_use()
            or any(now >= self._refusals.get(name, (now, 0.0))[0] for name in wants)
            or any(
                count > (reports[name].holds.get(id, 0) if name in reports else 0)
                for name, lease in self._leased_seats.uplink.leases.items()
                for id, count in lease.kept.items()
            )
        )

    def _has_new_capped_use(self) -> bool:
        """Return whether the parent counts an outdated report against a product's new cap.

        A site refuses products with a cap, so only the holders from before the cap are left.
        """
        refused = self._leased_seats.uplink.catalog.refused

        def select_refused(products: list[ProductReport]) -> list[ProductReport]:
            return [each for each in products if each.product in refused]

        reported = select_refused(self._reported_products)
        return bool(refused) and reported != select_refused(self._report_products())

    def _report_products(self) -> list[ProductReport]:
        return [ProductReport(*use) for use in self.list_product_use()[:MAX_PRODUCTS]]

    # -- requests for a lease -----------------------------------------------------------------

    async def _try_exchange(self, plan: LeasePlan) -> None:
        pause_s = _PAUSE_S
        is_connected = self._answered > 0
        self._answered = 0
        shrunk = LeasePlan()
        try:
            if plan.shrink_to and is_connected and not self._turns.probe_if_needed():
                await self._retire_seats(plan.shrink_to)
                shrunk = plan
            elif lapsing := self._leased_seats.list_lapsing_classes():
                await self._retire_seats(lapsing)
            await self._exchange(shrunk)
        except ParentChanged:
            pass
        except ParentError as error:
            pause_s = self._record_failure(str(error), error.code)
        except TooLarge as error:
            pause_s = self._record_failure(f"the parent's license or policy is too large: {error}")
        except ProposalError:
            pause_s = _FIRST_RETRY_S
        self._not_before_s = self._context.now() + pause_s

    def _record_failure(self, error: str, code: str = "") -> float:
        """Count a failed request, and return the pause before the next one."""
        self._failures += 1
        rounds, rest = divmod(self._failures, len(self._leased_seats.uplink.connection.urls))
        if rest:
            return _PAUSE_S  # Another of the parent's servers is next.
        if not self._error:
            log.warning("no contact with the parent pool: %s", error)
        self._error = error
        self._error_code = code
        if CHECKING_SITE in error:  # The parent decides within seconds.
            return 2 * _FIRST_RETRY_S
        return min(_FIRST_RETRY_S * 2 ** min(rounds - 1, 10), timeouts.LAST_RETRY_S, self._renew_s)

    async def _retire_seats(self, seats: dict[str, dict[str, int]]) -> None:
        """Take seats out of service. Only then does a report stop counting them as held."""
        await self._commit(ShrinkLease(seats))

        def is_done() -> bool:
            features = self._context.state.table.features
            return not any(features[name].excess_seats for name in seats if name in features)

        await self._context.wait_until(is_done, _RETIRE_S)

    async def _exchange(self, shrunk: LeasePlan) -> None:
        """Send one request. `shrunk` is the plan for which seats were just taken out of service."""
        self._forget_earlier_connection()
        serial = self._leased_seats.uplink.serial + 1
        if not await self._commit(BeginExchange(serial, self._error, self._error_code)):
            return
        uplink = self._leased_seats.uplink
        if not is_awaited(uplink, serial):
            return
        # From here on, only the answer to this request can raise what the site holds.
        reports = self._planner.plan(self._short_features, self._turns.contested).reports
        self._planner.keep_claimed_seats(reports, shrunk)
        request = self._build_request(serial, reports)
        # A slow link needs longer for a large catalog, but a dead one must not block every attempt.
        is_patient = not uplink.accepted or self._failures % 8 == 7
        self._leased_seats.clock.note_request(serial)
        self._turns.record_request()
        sent_s = self._context.now()
        response = await self._parent_client.call(
            "lease", request, LeaseAnswer, _CATALOG_TIMEOUT_S if is_patient else timeouts.REQUEST_S
        )
        self.start_calls(response.calls)
        catalog = await self._read_catalog(serial, response.catalog) if response.catalog else None
        accept = AcceptLease(
            serial,
            response.leases,
            response.length_s,
            response.delegation,
            tuple(response.scarce),
            catalog,
            tuple(response.taken.items()),
            grace_s=response.grace_s,
            hides_names=response.hides_names,
        )
        if not await self._commit(accept):
            return
        if self._error:
            log.info("the parent pool answers again")
        self._answered = serial
        self._planner.parent_counts_holders = response.counts_holders
        self._failures = 0
        self._error = ""
        self._renew_at_s = sent_s + response.renew_s
        self._renew_s = response.renew_s
        self._reported_use = _list_use(reports)
        self._reported_products = request.products
        self._reported_closed = request.is_closed
        self._reported_trades = _list_trades(reports)
        if response.catalog is not None and any(report.in_use for report in reports.values()):
            self._renew_at_s = 0.0  # The parent needs to know the holders' classes in this catalog.
        self._record_refusals(request, response)
        self._turns.record_answer(request, response)
        self._turns.publish()

    def _build_request(self, serial: int, reports: dict[str, FeatureReport]) -> LeaseRequest:
        state = self._context.state
        uplink = self._leased_seats.uplink
        return LeaseRequest(
            serial,
            uplink.catalog.digest if uplink.catalog.is_complete else "",  # Stored by 0.4
            reports,
            delegation=uplink.delegation,
            state_version=state.version,
            replaces=state.site_membership.replaces,
            was_refused=state.site_membership.was_refused,
            is_closed=is_closed(state),
            products=self._report_products(),
            takes_calls=True,
            accepted=uplink.accepted,
        )

    def _record_refusals(self, request: LeaseRequest, response: LeaseAnswer) -> None:
        now = self._context.now()
        before = self._refusals
        self._refusals = {}
        self._queued = {}
        for name, report in request.features.items():
            lease = response.leases.get(name)
            gained = sum(lease.seats.values() if lease else ()) - sum(report.keeps.values())
            if report.first is not None and gained < report.first.count:
                self._queued[name] = report.first
            if response.catalog is None and gained < sum(wish.count for wish in report.more):
                is_swap = response.contested and response.contested.get(name)
                pause_s = timeouts.FIRST_SWAP_AGAIN_S if is_swap else timeouts.FIRST_ASK_AGAIN_S
                if name in before:
                    pause_s = min(2 * before[name][1], _LAST_ASK_AGAIN_S)
                self._refusals[name] = now + pause_s, pause_s
        self._short_features = response.short

    async def _commit(self, command: Command) -> bool:
        outcome = await asyncio.shield(self._context.proposer.submit(command))
        return outcome.effect is CommandEffect.DONE

    async def _read_catalog(self, serial: int, update: CatalogUpdate) -> NewCatalog:
        """Install the parent's policy, and return the rest of its catalog."""
        state = self._context.state
        try:
            shared = msgspec.json.decode(update.shared, type=SharedCatalog)
            policy = (
                await self._policy_evaluator.preload(shared.policy)
                if shared.policy
                else EMPTY_POLICY
            )
        except (msgspec.DecodeError, TextError) as error:
            raise ParentError(
                f"upgrade this site: it cannot read the parent's policy: {error}"
            ) from None
        file = PolicyFile(shared.policy_number, shared.policy, (), tuple(shared.groups))
        members = {name: group.members for name, group in state.ldap.groups.items()}
        if (file, shared.groups) != (state.policy, members):
            await self._adopt_policy(serial, file, policy, shared.groups)
        keys = self._leased_seats.uplink.connection.parent_key, state.pool_key
        return await asyncio.to_thread(_convert_catalog, update, shared, *keys)

    async def _adopt_policy(
        self, serial: int, file: PolicyFile, policy: Policy, members: dict[str, str]
    ) -> None:
        groups = {name: LdapGroup(text) for name, text in members.items()}
        if not await self._commit(AdoptPolicy(serial, file, policy.has_quotas, groups)):
            raise ParentChanged("a later request has been sent")

    # -- the long poll ------------------------------------------------------------------------

    async def _watch(self, serial: int) -> None:
        digest = self._leased_seats.uplink.catalog.digest
        number = next(self._watch_numbers)
        request = WatchRequest(serial, number, digest, self._short_features)
        request.takes_calls = True
        request.contested = self._turns.contested
        request.waiting = list(self._queued)
        try:
            response = await self._parent_client.call(
                "watch", request, WatchAnswer, WATCH_S + timeouts.REQUEST_S
            )
            self.start_calls(response.calls)
        except ParentError:
            response = None
        if serial != self._answered:
            return
        if response is None:
            # A proxy may end every poll early, so this must not cause a flood of requests.
            self._not_before_s = self._context.now() + _FIRST_RETRY_S
        else:
            for name in set(self._short_features) - set(response.short):
                self._refusals.pop(name, None)
            if response.contested != self._turns.contested:
                self._refusals.clear()
            self._turns.record_contested(response.contested)
            self._short_features = response.short
        if response is None or response.should_renew:
            self._renew_at_s = 0.0
        self._context.tasks.start_detached(self._continue())

    async def _continue(self) -> None:
        """React to a poll's answer without waiting for the next tick of an idle server."""
        await asyncio.sleep(max(0.0, self._not_before_s - self._context.now()))
        self.tick(is_leader=self._is_leading)


def _convert_catalog(
    update: CatalogUpdate, shared: SharedCatalog, parent_key: str, own_key: str
) -> NewCatalog:
    """Turn the parent's license codes into the site's, which have no seats yet."""
    keys = list(map(public_key_from_hex, shared.vendor_keys))
    refused = dict(shared.refused)
    dated = _read_codes(shared.all_codes, keys)
    if len(dated) < len(shared.all_codes):
        dated = []  # An unreadable code may supersede others.
    names = {code.feature for _, code in dated}
    current = [pair for pair in _read_codes(shared.codes, keys) if pair[1].feature not in names]
    entries = []
    codes = []
    for each, code in current + dated:
        entries.append(CatalogEntry(each.id, each.seats))
        is_capped = resolve_limits(update.limits, code.feature).cap < MAX_SEATS
        local = _convert_code(code, own_key if code.pool_key == parent_key else code.pool_key)
        if is_capped or not code.is_uncounted:
            local = replace(local, count=0, is_uncounted=False)
        codes.append(replace(local, threshold=each.threshold))
    renewed = {name: str(day or "") for name, day in shared.renewed.items()}
    catalog = Catalog(
        update.digest, tuple(entries), tuple(shared.vendor_keys), update.limits, refused, renewed
    )
    catalog = replace(catalog, is_complete=True, ends=shared.ends, refused_from=shared.refused_from)
    return NewCatalog(catalog, tuple(codes))


def _read_codes(
    rows: list[CatalogCode], keys: list[VendorPublicKey]
) -> list[tuple[CatalogCode, LicenseCode]]:
    found = []
    for each in rows:
        try:
            found.append((each, read_code(each.text, keys)))
        except LicenseError as error:
            log.warning("a license code of the parent pool cannot be used here: %s", error)
    return found


def _convert_code(code: LicenseCode, pool_key: str | None) -> LicenseCode:
    """Bind a code to this pool. Its overdraft is part of what the parent has to lease."""
    options = tuple(pair for pair in code.options if pair[0] != OVERDRAFT or code.replaces is None)
    return replace(code, pool=None, pool_key=pool_key, options=options)


def _list_trades(reports: dict[str, FeatureReport]) -> list[Trade]:
    return [trade for report in reports.values() for trade in report.trades if trade.can_suspend]


def _list_use(reports: dict[str, FeatureReport]) -> dict[str, object]:
    used = ((name, each) for name, each in reports.items() if each.in_use)
    return {name: (each.in_use, dict(each.running or ())) for name, each in used}
