"""A key's terms, as a pure function of its orders, facts, refunds and cancellations.

Events count in the order of their times, so it does not matter when or how often they arrive.
"""

import re
from dataclasses import dataclass, replace
from datetime import date
from typing import NamedTuple

from licraft.activation.store import FACT, Event, Order, Sale
from licraft.util.value_parsing import parse_end_date

FIRST_ORDER, RENEWAL, CANCELLATION = "first order", "renewal", "cancellation"
RECOVERY = "recovery"
"""The terms in a ticket, which stand in for the orders that a restored backup is missing."""
NEVER = "never"
PAST_DUE = " (past due)"
"""Follows a fact's `expires` if the fact only takes back the unpaid time after that day."""
WITH_EARLIER_ORDERS = "earlier orders"
"""The `expires` of a cancellation that leaves what was paid before the renewal that it names."""
_NO_END = date.max.toordinal() + 1


class Terms(NamedTuple):
    """The fields of a `Sale` that its history decides."""

    product: str
    machines: int
    last_day: int
    is_canceled: bool


def compute_terms(events: list[Event]) -> Terms:
    """Return what a key allows after these events. Raises ValueError for a bad `expires`."""
    events = sort_events(events)
    recovery = next((each for each in reversed(events) if each.kind == RECOVERY), None)
    known = [each for each in events if each.kind != RECOVERY]
    if recovery is None or _is_explained(recovery, known):
        return _apply_events(known)
    return _apply_events([each for each in events if each.kind != RECOVERY or each is recovery])


def sort_events(events: list[Event]) -> list[Event]:
    """Return events in the order in which they apply.

    No renewal precedes the first order. In a tie, a fact follows orders and lesser facts.
    """
    start_ms = min((each.time_ms for each in _select_payments(events)), default=0)

    def rank(event: Event) -> tuple[int, int, str, int, str]:
        if event.kind == FACT:
            return event.time_ms, 2, event.expires, event.machines, event.product
        if event.kind == FIRST_ORDER:
            return start_ms, 0, "", 0, ""
        return event.time_ms, 1, event.name, 0, ""

    return sorted(events, key=rank)


def _select_payments(events: list[Event]) -> list[Event]:
    return [each for each in events if each.kind not in (FACT, CANCELLATION)]


@dataclass(slots=True)
class _Replay:
    """A key's terms so far, and what later events need to know about the earlier ones."""

    refunded_days: set[int]
    """The last days of refunded orders, except those that another order has paid for."""
    product: str = ""
    machines: int = 1
    last_day: int = 0
    first_last_day: int = 0
    recovered_day: int = 0
    paid_day: int = 0
    is_refunded: bool = False
    """Whether the latest period was refunded."""
    granted_day: int = 0
    granted_machines: int = 0
    replaced_product: str = ""
    """With the two above, what the vendor changed by hand. The shop's facts do not know of it."""
    ordered_ms: int = -1
    stated_ms: int = -1

    def apply_order(self, event: Event) -> None:
        """Apply a first order, a renewal or a recovery."""
        if event.kind == FIRST_ORDER:
            self.first_last_day = _find_last_day(event, 0)
        is_period = event.expires and event.kind != RECOVERY
        if is_period and (not event.is_refunded or _find_last_day(event, 0) in self.refunded_days):
            self.is_refunded = event.is_refunded
        is_grant = event.kind == RENEWAL and not event.is_shop
        # A renewal inherits the terms that it leaves out, even from a refunded first order.
        if not event.is_refunded or event.kind == FIRST_ORDER:
            if event.product not in ("", self.product):
                self.replaced_product = (self.replaced_product or self.product) if is_grant else ""
                self.product = event.product
            if event.machines:
                self.machines, self.granted_machines = event.machines, event.machines * is_grant
        if event.is_refunded:
            return
        self.ordered_ms = max(self.ordered_ms, event.time_ms)
        if event.kind == RECOVERY:
            self.recovered_day = _find_last_day(event, 0)
        elif not event.expires:
            self.last_day = self.last_day or self.first_last_day
        else:
            # An order without a time may be a repeat of one that the recovery includes.
            current = max(self.last_day, self.recovered_day) if event.is_timed else self.last_day
            day = _find_last_day(event, 0 if event.kind == FIRST_ORDER else current)
            self.last_day = max(day, current) if event.is_shop else day
            self.paid_day = max(self.paid_day, day)
            if is_grant:
                self.granted_day = day
            if not event.is_shop and day == _find_last_day(replace(event, day=1), 0):
                self.recovered_day = 0  # The vendor set a date.

    def apply_fact(self, event: Event) -> None:
        """Apply a fact, without taking away what the vendor has granted."""
        if event.product not in ("", self.replaced_product):
            self.product, self.replaced_product = event.product, ""
        if event.machines:
            self.machines = max(event.machines, self.granted_machines)
        if not event.expires:
            return
        stated = _find_last_day(replace(event, expires=event.expires.removesuffix(PAST_DUE)), 0)
        self.first_last_day = self.first_last_day or stated
        is_past_due = event.expires.endswith(PAST_DUE)
        day = max(stated, self.granted_day, self.paid_day if is_past_due else 0)
        self.paid_day = min(self.paid_day, day)
        if is_past_due or self.is_refunded or stated in self.refunded_days:  # It can only shorten.
            self.last_day = min(self.last_day, day)
            self.recovered_day = min(self.recovered_day, day)
        else:
            self.last_day, self.recovered_day = day, 0
            self.stated_ms = event.time_ms - 1  # A cancellation wins a tie.


def _apply_events(events: list[Event]) -> Terms:
    orders = _select_payments(events)
    days = {(_find_last_day(each, 0), each.is_refunded) for each in orders if each.expires}
    key = _Replay({day for day, _ in days if (day, False) not in days})
    for event in events:
        if event.kind == FACT:
            key.apply_fact(event)
        elif event.kind != CANCELLATION:
            key.apply_order(event)
    last_day = max(key.last_day, key.recovered_day)
    # An order revives any key, and a fact only one that the shop itself has canceled.
    cancellations = [
        each
        for each in events
        if each.kind == CANCELLATION
        and each.time_ms > max(key.ordered_ms, key.stated_ms if each.is_shop else -1)
    ]
    if cancellations and all(each.expires for each in cancellations):
        named = {(RENEWAL, each.name) for each in cancellations}
        count = next((n for n, each in enumerate(events) if (each.kind, each.name) in named), 0)
        # A fact may have announced the renewal's period, so only orders give time here.
        paid = _apply_events(
            [replace(e, expires="") if e.kind == FACT else e for e in events[:count]]
        )
        paid_day = min(paid.last_day or _NO_END, last_day)
        if not paid.is_canceled and paid_day >= max(each.day for each in cancellations):
            return paid._replace(last_day=paid_day % _NO_END)
    # A refund of the first order undoes the sale, and only another order can outlast that.
    is_undone = any(e.kind == FIRST_ORDER for e in orders) and all(e.is_refunded for e in orders)
    is_ended = bool(cancellations) or not last_day or is_undone
    return Terms(key.product, key.machines, (last_day or key.first_last_day) % _NO_END, is_ended)


def _find_last_day(event: Event, current: int) -> int:
    """A length continues the current term, unless that has ended."""
    if event.expires.strip().lower() == NEVER:
        return _NO_END
    is_running = event.day <= current < date.max.toordinal()
    first = date.fromordinal(current + 1) if is_running else None
    return parse_end_date(event.expires, first, date.fromordinal(event.day)).toordinal()


def _is_explained(recovery: Event, events: list[Event]) -> bool:
    """Return whether the lost orders are back, so that a refund can undo one of them."""
    earlier = (each for each in events if not each.is_timed or each.time_ms <= recovery.time_ms)
    terms = _apply_events([replace(each, is_refunded=False) for each in earlier])
    is_same = (terms.product, terms.machines) == (recovery.product, recovery.machines)
    is_as_long = (terms.last_day or _NO_END) >= _find_last_day(recovery, 0)
    return is_same and is_as_long and not terms.is_canceled


def find_next_time_ms(events: list[Event], now_s: int) -> int:
    """Return the time for an event that must count after all these."""
    return max([now_s * 1000, *(each.time_ms + 1 for each in events)])


def infer_events(sale: Sale, orders: list[Order], events: list[Event], today: int) -> list[Event]:
    """Return the events that a history is missing, if release 1.0 or a ticket changed its sale."""
    known = {each.name for each in events if each.kind in (FIRST_ORDER, RENEWAL)}
    history = list(events)
    previous = 0
    for order in orders:
        if order.name not in known:
            history.append(_convert_order(sale, order, previous, history, today))
        previous = order.last_day
    time_ms = find_next_time_ms(history, sale.changed_s)
    terms = compute_terms(history)
    if sale.is_canceled and not terms.is_canceled:
        history.append(Event(sale.id, CANCELLATION, "", time_ms))
    elif not sale.is_canceled and terms != (sale.product, sale.machines, sale.last_day, False):
        given = (sale.product, sale.machines, _format_day(sale.last_day))
        history.append(Event(sale.id, RECOVERY, "", time_ms, False, today, *given))
    return history[len(events) :]


def _convert_order(
    sale: Sale, order: Order, previous: int, history: list[Event], today: int
) -> Event:
    """An order of release 1.0 has no time, only its options and the last day that it gave."""
    options, renews, _ = order.terms.partition("--renews ")
    given = dict(re.findall(r"--(\w+) (.+?)(?= --| ?$)", options))
    event = Event(sale.id, RENEWAL if renews else FIRST_ORDER, order.name, 0)
    event.time_ms = find_next_time_ms(history, 0)
    event.day = min(previous or today, today)
    event.product = given.get("product", "" if renews else sale.product)
    event.machines = int(given.get("machines", 0))
    event.expires = given.get("expires", "" if renews else NEVER)
    if event.expires and _find_last_day(event, previous) != order.last_day:
        event.expires = _format_day(order.last_day)
    return event


def _format_day(last_day: int) -> str:
    return str(date.fromordinal(last_day)) if last_day else NEVER
