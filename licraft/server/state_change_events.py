"""Emits events for the changes that committed log entries make to the pool's state.

Every server applies the same entries, but only one emits each event. That is normally the server
that proposed the change. When seats move, it is the server that received them.

Entries from before this server last came up emit nothing, because their events were emitted at the
time.

An event that frees seats has the time of its proposal. A peer can apply the entry first and grant
the seats again, and reports would otherwise count them twice.
"""

from collections.abc import Callable
from typing import Any

from licraft.core.counting.price_schedules import current_prices, find_invalid_products
from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus
from licraft.core.log.commands import Reclaim, RenewLease, ServerDown
from licraft.core.log.events import (
    AppliedEntry,
    CheckoutMoved,
    Event,
    LicenseChanged,
    MembersChanged,
    PoolHeldChanged,
    SeatsBorrowed,
    SeatsRedistributed,
    ServerCameUp,
)
from licraft.core.prices import requested_feature
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.licensing.prices import format_prices
from licraft.replication.engine import EngineStatus
from licraft.schema.audit import parse_audit_change
from licraft.schema.events import ORDERLY, EventKind, SeatChange, SeatTransfer
from licraft.schema.public_client_ids import public_client_info
from licraft.server.checkout.model.responses import explain_license_status
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.events.audit_text import describe_record
from licraft.server.events.stream import EventStream, product_view
from licraft.server.events.transfers import describe_transfer
from licraft.server.usage.write_off_events import WriteOffRecovery
from licraft.util.plurals import format_count

_MAX_FEATURES_NAMED = 5
_SILENT_ACTIONS = ("read_names", "expire_audit_records")
"""Audit records that are no change, and therefore no event."""
_DISTRIBUTION_ACTIONS = ("set_distribution", "add_allocations", "set_borrowing")


class ChangeEventEmitter:
    """Emits events that describe changes to the replicated state.

    Every server sees each change, so an event is emitted only by the server responsible for it.
    """

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        events: EventStream,
        unit_of: Callable[[str], str],
        find_checkout: Callable[[str], LedgerCheckout | None],
    ) -> None:
        self._find_checkout = find_checkout
        self._unit_of = unit_of
        self._context = context
        self._lease = lease
        self._events = events
        self._write_offs = WriteOffRecovery(context, events, self._emit_offline_event)
        self._leads = False
        self._audited = 0
        self._sequence = 0
        self._faults: dict[str, str] = {}
        self._licensed: dict[str, int] = {}
        self._places: dict[str, int] = {}
        self._prices: dict[str, str] = {}
        self._renewed_s: dict[str, int] = {}
        """The time of each server's last lease renewal, by its own wall clock."""
        self._record_renewals()

    def tick(self, status: EngineStatus) -> None:
        """Emit an event if this server has just become the leader."""
        if status.leads and not self._leads:
            text = f"{self._context.name} leads the pool"
            self._events.emit(EventKind.LEADER, text)
        self._leads = status.leads
        self._write_offs.tick(status)

    def emit_server_up(self, *, was_orderly: bool) -> None:
        """Emit an event saying that this server has come up, and has restored its checkouts."""
        name = self._context.name
        silence = self._measure_silence(name)
        self._events.record_downtime(silence.get("silent", 0.0))
        reason = ORDERLY if was_orderly else ""
        self._events.emit(EventKind.SERVER, f"{name} is up", other=name, reason=reason, **silence)

    def _measure_silence(self, server: str) -> dict[str, Any]:
        """Return the fields that say when a server was last in service, if that is known."""
        if server not in self._renewed_s:
            return {}
        silent_s = max(0.0, self._context.clock.wall() - self._renewed_s[server])
        ttl_s = self._context.state.lease_s + self._events.find_timeout_s()
        return {"silent": round(silent_s, 3), "ttl": round(ttl_s, 3)}

    def _record_renewals(self) -> None:
        for server in self._context.state.servers.values():
            if server.raw_wall_s:  # The state forgets these times whenever a server comes up.
                self._renewed_s[server.name] = server.raw_wall_s

    def on_snapshot_restored(self) -> None:
        """Compare future changes with a restored Raft snapshot, and emit no events for it."""
        self._detect_license_changes()
        self._detect_seat_count_changes()
        self._detect_place_changes()
        self._detect_price_changes()
        self._audited = self._context.state.audit.count
        self._write_offs.on_snapshot_restored()
        # This server has renewed nothing meanwhile, but the others may have.
        self._renewed_s = {n: at for n, at in self._renewed_s.items() if n == self._context.name}
        self._record_renewals()

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """Emit events for the changes made by a committed log entry."""
        proposed = (
            self._lease.is_up
            and applied.server == self._context.name
            and applied.incarnation == self._lease.incarnation
        )
        self._write_offs.on_entry_applied(applied)
        # A new license has its own event, which stands for the seats that it distributes.
        is_new_license = any(isinstance(event, LicenseChanged) for event in applied.events)
        for event in applied.events:
            if isinstance(event, RenewLease | ServerCameUp):
                self._record_renewals()
            if self._lease.is_up:
                self._emit_seat_event(event)
            if proposed:
                self._emit_pool_event(event)
            if proposed and isinstance(event, SeatsRedistributed) and not is_new_license:
                self._emit_redistribution(event)
            if isinstance(event, LicenseChanged):
                changed = self._detect_seat_count_changes()
                how = "licensed" if self._context.state.uplink is None else "leased"
                news = self._detect_license_changes() or _describe_seat_changes(changed, how)
                news += self._detect_price_changes()
                if (places := self._detect_place_changes()) and not news:
                    news = ["the number of named-user places has changed"]
                # Reports would take a site's leased seats for the license, and advise buying more.
                is_leased = self._context.state.uplink is not None
                for text in news if proposed else ():
                    self._events.emit(
                        EventKind.LICENSE,
                        text,
                        licensed=None if is_leased else changed,
                        places=places or None,
                    )
                    changed = {}
                    places = {}
        if self._context.state.audit.count > self._audited:
            for record in (
                self._context.state.audit.records_after(self._audited) if proposed else ()
            ):
                change = parse_audit_change(record.who, record.what, record.outcome)
                if change.action in _SILENT_ACTIONS:
                    continue
                shares = change.action in _DISTRIBUTION_ACTIONS
                kind = EventKind.DISTRIBUTION if shares else EventKind.ADMINISTRATION
                words = describe_record(record, self._unit_of)
                text = f"{words.actor} {words.action} ({words.outcome})".removesuffix(" (done)")
                self._events.emit(kind, text, change=change)
            self._audited = self._context.state.audit.count

    def _emit_seat_event(self, event: Event) -> None:
        """Emit an event if this server has borrowed seats or taken over a checkout."""
        match event:
            case SeatsBorrowed(server=server) if server == self._context.name:
                is_early = event.reason == BorrowReason.REQUEST and not event.is_needed
                reason = "threshold" if is_early else str(event.reason)
                transfer = SeatTransfer(event.lender, server, reason)
                unit = self._unit_of(event.feature)
                self._events.emit(
                    EventKind.BORROWED,
                    describe_transfer(transfer, event.feature, event.count, unit),
                    feature=event.feature,
                    count=event.count,
                    reason=event.reason,
                    other=event.source,
                    transfer=transfer,
                )
            case CheckoutMoved(server=server, issuer="") if server == self._context.name:
                # A job step received seats from its job's booking.
                step = self._find_checkout(event.id)
                self._events.emit(
                    EventKind.GRANTED,
                    feature=event.feature,
                    count=event.count,
                    checkout=event.id,
                    client=public_client_info(event.client),
                    product=product_view(event.product),
                    **(self._events.attribute_checkout(step)[1] if step else {}),
                )
            case CheckoutMoved(server=server, has_moved=True) if server == self._context.name:
                claim = self._context.state.quotas.claims.get(event.id)
                count = claim.count if claim is not None and claim.group else event.count
                name = requested_feature(event.feature, event.product)
                how = "took over" if event.adopted else "got"
                self._events.emit(
                    EventKind.ADOPTED if event.adopted else EventKind.MOVED,
                    f"{server} {how} a checkout of {name} from {event.issuer}",
                    feature=event.feature,
                    count=count,
                    checkout=event.id,
                    client=public_client_info(event.client),
                    other=event.issuer,
                    product=product_view(event.product),
                )
            case _:
                pass

    def _emit_pool_event(self, event: Event) -> None:
        """Emit an event for a change in server status, pool membership or offline seats."""
        match event:
            case ServerDown(server=server):
                silence = self._measure_silence(server)
                self._events.emit(EventKind.SERVER, f"{server} is down", other=server, **silence)
            case Reclaim(server=server):
                text = f"the others may borrow the seats of {server}, which is down"
                age_s = self._context.proposer.applied_age_s
                silence = self._measure_silence(server)
                self._events.emit(EventKind.RECLAIMED, text, other=server, age_s=age_s, **silence)
            case PoolHeldChanged(purpose=HoldPurpose.OFFLINE):
                age_s = self._context.proposer.applied_age_s if event.end else 0.0
                self._emit_offline_event(event, age_s)
            case MembersChanged(server=server, state=state):
                text = f"{server} is {state or 'no longer in the pool'}"
                self._events.emit(EventKind.SERVER, text, other=server)
            case _:
                pass

    def _emit_redistribution(self, event: SeatsRedistributed) -> None:
        seats = self._context.state.table.features.get(event.feature)
        if seats is None or seats.has_unlimited_seats:
            return
        transfer = SeatTransfer(event.source, event.target, event.reason)
        self._events.emit(
            EventKind.TRANSFERRED,
            describe_transfer(transfer, event.feature, event.count, self._unit_of(event.feature)),
            feature=event.feature,
            count=event.count,
            transfer=transfer,
        )

    def _emit_offline_event(self, event: PoolHeldChanged, age_s: float) -> None:
        """Emit an event for the start or end of an offline checkout."""
        client = public_client_info(event.client)
        paid_for = f" for {event.product.feature}" if event.product else ""
        holder = client.user or client.host or "somebody"
        whose = f"{event.count} of {event.feature}{paid_for}, with {holder}"
        self._events.emit(
            EventKind.OFFLINE,
            f"{whose}: {event.end}" if event.end else f"{whose}, used offline",
            feature=event.feature,
            count=event.count,
            checkout=event.id,
            client=client,
            reason=event.end,
            age_s=age_s,
            product=product_view(event.product),
        )

    def _detect_license_changes(self) -> list[str]:
        """Describe how the license file and its validity have changed since the last call."""
        state = self._context.state
        news = []
        # A site has no license file: its sequence number rises whenever its lease changes.
        if state.license.sequence != self._sequence and state.uplink is None:
            self._sequence = state.license.sequence
            news.append(f"license file {self._sequence} is installed")
        products = find_invalid_products(state.license, state.pool, state.pool_day, state.pool_key)
        faults = {
            seats.feature: explain_license_status(seats)
            for seats in (*state.table.features.values(), *products)
            if seats.status is not CodeStatus.VALID
        }
        news += [
            f"{name}: {reason}"
            for name, reason in faults.items()
            if self._faults.get(name) != reason
        ]
        self._faults = faults
        return news

    def _detect_price_changes(self) -> list[str]:
        """Return a line that names the products whose price differs from that at the last call."""
        state = self._context.state
        before = self._prices
        prices = current_prices(state.license, state.pool, state.pool_day, state.pool_key)
        self._prices = {
            product: format_prices(codes) or "none" for product, codes in prices.items()
        }
        parts = [
            f"{product}: {now} (before: {was})"
            for product, was in before.items()
            if (now := self._prices.get(product, "none")) != was
        ]
        if more := len(parts[_MAX_FEATURES_NAMED:]):
            parts[_MAX_FEATURES_NAMED:] = [f"{more} more products"]
        return [f"prices have changed: {'; '.join(parts)}"] if parts else []

    def _detect_seat_count_changes(self) -> dict[str, SeatChange]:
        """Return the features whose number of licensed seats has changed since the last call."""
        before = self._licensed
        after = {
            seats.feature: seats.entitled for seats in self._context.state.table.features.values()
        }
        self._licensed = after
        return _compare_counts(before, after)

    def _detect_place_changes(self) -> dict[str, SeatChange]:
        """Return the features whose number of named-user places has changed since the last call."""
        before = self._places
        lists = self._context.state.named_users
        self._places = {feature: names.limit for feature, names in lists.items()}
        return _compare_counts(before, self._places)


def _compare_counts(before: dict[str, int], after: dict[str, int]) -> dict[str, SeatChange]:
    return {
        name: SeatChange(
            before.get(name, 0), after.get(name, 0), after.get(name) == UNCOUNTED_SEATS
        )
        for name in sorted(before.keys() | after.keys())
        if before.get(name, 0) != after.get(name, 0)
    }


def _describe_seat_changes(changed: dict[str, SeatChange], how: str) -> list[str]:
    """Return a line that describes the changes in licensed or leased seats, if there are any."""
    if not changed:
        return []
    parts = [
        f"{name} {'is uncounted' if seats.uncounted else f'has {seats.after}'} "
        f"(before: {'uncounted' if seats.before == UNCOUNTED_SEATS else seats.before})"
        for name, seats in changed.items()
    ]
    omitted = len(parts) - _MAX_FEATURES_NAMED
    more = [format_count(omitted, "more feature")] if omitted > 0 else []
    return [f"{how} seats have changed: {', '.join([*parts[:_MAX_FEATURES_NAMED], *more])}"]
