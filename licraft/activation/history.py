"""A key's terms, as a pure function of its orders, facts, refunds and cancellations.

Events count in the order of their times, so it does not matter when or how often they arrive.
"""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import date
from typing import NamedTuple

from licraft.activation.store import FACT, Event, Order, Sale
from licraft.util.value_parsing import parse_end_date

FIRST_ORDER, RENEWAL, CANCELLATION = "first order", "renewal", "cancellation"
RECOVERY = "recovery"
"""The terms in a ticket, which stand in for the orders that a restored backup is missing."""
NEVER = "never"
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


def _apply_events(events: list[Event]) -> Terms:
    orders = _select_payments(events)
    days = {(_find_last_day(each, 0), each.is_refunded) for each in orders if each.expires}
    refunded_days = {day for day, _ in days if (day, False) not in days}
    product, machines = "", 1
    last_day = first_last_day = recovered_day = 0
    paid_ms = canceled_ms = -1
    for event in events:
        if event.kind == CANCELLATION:
            canceled_ms = event.time_ms
            continue
        # A renewal inherits the terms that it leaves out, even from a refunded first order.
        if event.kind == FIRST_ORDER:
            first_last_day = _find_last_day(event, 0)
        if not event.is_refunded or event.kind == FIRST_ORDER:
            product, machines = event.product or product, event.machines or machines
        if event.kind == FACT and event.expires:
            day = _find_last_day(event, 0)
            first_last_day = first_last_day or day
            if day not in refunded_days:  # Otherwise, it only restates a refunded payment.
                last_day, recovered_day = day, 0
                paid_ms = max(paid_ms, event.time_ms - 1)  # A cancellation wins a tie.
        if event.is_refunded or event.kind == FACT:
            continue
        paid_ms = max(paid_ms, event.time_ms)
        if event.kind == RECOVERY:
            recovered_day = _find_last_day(event, 0)
        elif not event.expires:
            last_day = last_day or first_last_day
        else:
            # An order without a time may be a repeat of one that the recovery includes.
            current = max(last_day, recovered_day) if event.is_timed else last_day
            last_day = _find_last_day(event, 0 if event.kind == FIRST_ORDER else current)
            if event.is_shop:
                last_day = max(last_day, current)
            elif last_day == _find_last_day(replace(event, day=1), 0):  # The vendor set a date.
                recovered_day = 0
    last_day = max(last_day, recovered_day)
    # A refund of the first order undoes the sale, and only another order can outlast that.
    is_undone = any(e.kind == FIRST_ORDER for e in orders) and all(e.is_refunded for e in orders)
    is_canceled = canceled_ms > paid_ms or not last_day or is_undone
    return Terms(product, machines, (last_day or first_last_day) % _NO_END, is_canceled)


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
