"""What the vendor and its shop do: selling, renewing, canceling, refunding and replacing keys."""

from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from typing import Any

from licraft.activation import history
from licraft.activation.directory import ServiceDirectory
from licraft.activation.history import CANCELLATION, FIRST_ORDER, NEVER, RENEWAL
from licraft.activation.keys import derive_key, derive_next_key, identify_sale
from licraft.activation.replacements import MAX_REPLACEMENTS, replace_key
from licraft.activation.store import FACT, Activation, Event, Order, Sale, Store
from licraft.errors import LicenseError, TextError
from licraft.util.clock import format_timestamp

MAX_MACHINES = 1000
_MAX_ORDER_CHARS = 128
_MAX_CLOCK_SKEW_S = 600


class OrderConflict(LicenseError):
    """An order has not arrived, or exists with other terms."""


@dataclass(frozen=True, slots=True)
class OrderTerms:
    """An order's options. Those that are None keep a renewed key's terms, or take the defaults."""

    product: str | None = None
    machines: int | None = None
    expires: str | None = None
    renews: str | None = None

    def __str__(self) -> str:
        """Return the terms as the command's options."""
        values = ((name, getattr(self, name)) for name in self.__slots__)
        return " ".join(f"--{name} {value}" for name, value in values if value is not None)


class SalesDesk:
    """The vendor's changes to the database. All methods raise LicenseError.

    A shop's requests may be late or repeated. Its orders never shorten a key. It may give the time
    of an event in `time_ms`.
    """

    def __init__(
        self, directory: ServiceDirectory, store: Store, now_s: int, *, is_shop: bool = False
    ) -> None:
        self._directory = directory
        self._store = store
        self._now_s = now_s
        self._today = _find_day(now_s)
        self._is_shop = is_shop

    def sell(self, name: str, terms: OrderTerms, time_ms: int | None = None) -> Sale:
        """Record an order, and return its sale. Repeating an order changes nothing."""
        _check_order_name(name)
        with self._store.transaction():
            if order := self._store.find_order(name):
                if order.terms != str(terms):
                    raise OrderConflict(
                        f"the order {name} exists with {order.terms or 'no options'}. To change "
                        f"its key, sell a new order with --renews {name}"
                    )
                return self.find_sale(name)
            sale = self.find_sale(terms.renews) if terms.renews else self._open_sale(name)
            events = self._load_history(sale) if sale.product else []
            event = self._build_event(
                sale, RENEWAL if terms.renews else FIRST_ORDER, name, events, time_ms
            )
            has_product = bool(terms.renews) or any(e.kind == FACT and e.product for e in events)
            event.product = self._choose_product(sale, terms.product, has_product)
            event.machines = terms.machines or 0
            event.expires = terms.expires or ("" if terms.renews else NEVER)
            self._check_expires(event)
            self._store.save(Order(name, sale.id, str(terms), 0))
            self._record(sale, events, event)
            return sale

    def state_terms(self, name: str, terms: OrderTerms, time_ms: int) -> Sale:
        """Record a fact: a key's terms as of some time. One with a last day may begin a sale.

        `terms.expires` is an ISO date or `never`, which `history.PAST_DUE` may follow.
        """
        _check_order_name(name)
        self._check_time(time_ms)
        with self._store.transaction():
            sale = self._open_sale(name) if terms.expires else self.find_sale(name)
            events = self._load_history(sale) if sale.product else []
            product = self._choose_product(sale, terms.product, bool(sale.product))
            given = (product, terms.machines or 0, terms.expires or "")
            fact = Event(sale.id, FACT, name, time_ms, True, 1, *given, is_shop=True)
            if any(given) and not _is_repeated_fact(events, fact):
                self._record(sale, events, fact)
            return sale

    def _open_sale(self, name: str) -> Sale:
        """Return the sale of an order, or an unsaved one without a product."""
        with suppress(OrderConflict):
            return self.find_sale(name)
        return Sale(identify_sale(derive_key(self._directory, name)), name, "", 1, 0, False, 0)

    def _choose_product(self, sale: Sale, product: str | None, is_optional: bool) -> str:
        if is_optional and not product:
            return ""
        product = product or sale.product
        if not product:
            products = list(self._directory.read_products())
            if len(products) > 1:
                raise LicenseError(f"choose a --product: {', '.join(products)}")
            product = (products or self._directory.list_products() or [""])[0]
        feature = self._directory.read_product(product).feature
        if sale.product and feature != self._directory.read_product(sale.product).feature:
            raise LicenseError(f"{product} is another feature than {sale.product}: sell a new key")
        return product

    def _check_expires(self, event: Event) -> None:
        last_day = _compute_terms([event], event).last_day
        if 0 < last_day < self._today and not self._is_shop:
            raise LicenseError(
                f"--expires {event.expires} is in the past: use `cancel` to end a key"
            )

    def cancel(self, name: str, time_ms: int | None = None) -> Sale:
        """End a key. Its machines keep their places, in case a later order revives it.

        If a shop names a renewal, the time that earlier orders have paid for stays.
        """
        with self._store.transaction():
            sale = self._find_target(name)
            events = self._load_history(sale)
            order = name if self._is_shop else ""  # The vendor may have given the key itself.
            if not (self._is_shop and _is_repeated_cancellation(events, order, time_ms)):
                event = self._build_event(sale, CANCELLATION, order, events, time_ms)
                if any((each.kind, each.name) == (RENEWAL, order) for each in events):
                    event.expires = history.WITH_EARLIER_ORDERS
                self._record(sale, events, event)
            return sale

    def refund(self, name: str, time_ms: int | None = None, *, is_reversal: bool = False) -> Sale:
        """Undo one order, so that its key has the terms of its other orders, or restore it.

        The latest of an order's refunds and reversals applies, and in a tie, the reversal.
        """
        self._check_time(time_ms)
        with self._store.transaction():
            sale = self.find_sale(name)
            events = self._load_history(sale)
            order = next((each for each in _select_orders(events) if each.name == name), None)
            if order is None:
                raise OrderConflict(
                    f"the order {name} has not arrived, or was lost in a restore: "
                    "sell it again first"
                )
            latest_ms = self._store.read_refund_time_ms(name)
            if time_ms is None:
                # A shop's refund may have arrived long after it happened, and after its reversal.
                is_undated = self._is_shop and not is_reversal
                time_ms = max(latest_ms + 1, 0 if is_undated else self._now_s * 1000)
            if time_ms > latest_ms or (time_ms == latest_ms and is_reversal):
                self._store.save_refund_time(name, time_ms)
                if order.is_refunded == is_reversal:
                    events.remove(order)
                    order.is_refunded = not is_reversal
                    self._record(sale, events, order)
            return sale

    def replace_key(self, name: str, replacement: str = "") -> Sale:
        """Give a sale a new key, and end the old one for good.

        Repeating a named replacement changes nothing. Nor does the first request after one was
        recovered from a ticket, because that is its repeat after a restore.
        """
        with self._store.transaction():
            sale = self._find_target(name)
            earlier = self._store.list_replacements(sale.id)
            if replacement and any(each.name == replacement for each in earlier):
                return sale
            if recovered := next((each for each in earlier if each.name is None), None):
                recovered.name = replacement
                self._store.save(recovered)
                return sale
            if len(earlier) >= MAX_REPLACEMENTS:
                raise LicenseError("this key was replaced too often: sell a new one")
            return replace_key(self._directory, self._store, sale, replacement, self._now_s)

    def _check_time(self, time_ms: int | None) -> None:
        """A time in the future would outrank later events."""
        if time_ms is not None and time_ms > (self._now_s + _MAX_CLOCK_SKEW_S) * 1000:
            raise LicenseError("time is in the future: give the time when the event happened")

    def _build_event(
        self, sale: Sale, kind: str, name: str, events: list[Event], time_ms: int | None
    ) -> Event:
        event = Event(
            sale.id, kind, name, 0, time_ms is not None, self._today, is_shop=self._is_shop
        )
        self._check_time(time_ms)
        if time_ms is None:
            event.time_ms = history.find_next_time_ms(events, self._now_s)
        else:
            event.time_ms, event.day = time_ms, _find_day(min(time_ms // 1000, self._now_s))
        return event

    def _load_history(self, sale: Sale) -> list[Event]:
        events = self._store.list_events(sale.id)
        inferred = history.infer_events(sale, self._store.list_orders(sale.id), events, self._today)
        for event in inferred:
            self._store.save(event)
        return events + inferred

    def _record(self, sale: Sale, events: list[Event], event: Event) -> None:
        """Add an event to a key's history, and save the terms that follow."""
        before = sale.machines
        terms = _compute_terms([*events, event], event)
        sale.product, sale.machines, sale.last_day, sale.is_canceled = terms
        # A ticket with a later time would override the change, as after a restore.
        sale.changed_s = max(self._now_s, sale.changed_s + 1)
        self._store.save(event)
        self._store.save(sale)
        for newest in self._store.list_orders(sale.id)[-1:]:  # Release 1.0 continues its term.
            newest.last_day = sale.last_day
            self._store.save(newest)
        if sale.machines < before:  # The newest machines lose their places.
            self._end(self._store.list_machines(sale.id)[sale.machines :], is_undoable=True)

    def release(self, name: str, machine: str) -> Activation:
        """End the activation with this ID or host name. That does not count as a move."""
        with self._store.transaction():
            active = self._store.list_machines(self.search(name).id)
            found = [each for each in active if machine in (each.id, each.host)]
            if len(found) != 1:
                known = ", ".join(f"{each.id} ({each.host})" for each in active) or "none"
                raise LicenseError(f"give the ID of one of the order's machines: {known}")
            self._end(found)
            return found[0]

    def _end(self, activations: list[Activation], *, is_undoable: bool = False) -> None:
        for each in activations:
            each.ended_s, each.is_undoable = self._now_s, is_undoable
            self._store.save(each)

    def find_sale(self, name: str) -> Sale:
        """Return the sale of an order, also if only a fact or a ticket has made the sale."""
        order = self._store.find_order(name)
        id = order.sale if order else identify_sale(derive_key(self._directory, name))
        if (sale := self._store.find_current_sale(id)) is None:
            raise OrderConflict(f"there is no order {name}")
        sale.name = sale.name if order else name
        return sale

    def _find_target(self, text: str) -> Sale:
        return self.find_sale(text) if self._is_shop else self.search(text)

    def search(self, text: str) -> Sale:
        """Return the sale of an order, or of a key as someone has pasted it."""
        with suppress(OrderConflict):
            return self.find_sale(text)
        try:
            sale = self._store.find_sale(identify_sale(text))
        except TextError as error:
            hint = f", and as a key, {error}" if len(text) > 25 else ""
            raise LicenseError(f"there is no order {text[:_MAX_ORDER_CHARS]}{hint}") from None
        if sale is None:
            raise LicenseError("this key was not sold here: check --dir, or repeat its order")
        if self._store.find_replacement(sale.id):  # A command must not hit its successor unawares.
            raise LicenseError(f"this key was replaced: give its order {sale.name}".rstrip())
        return sale

    def describe(self, sale: Sale) -> dict[str, Any]:
        """Return the JSON fields of a sale in a list."""
        return {
            "order": sale.name or None,
            **_describe_terms(sale),
            "activations": [
                {
                    "id": each.id,
                    "host": each.host,
                    "since": format_timestamp(each.since_s),
                    "renewed": format_timestamp(each.renewed_s) if each.renewed_s else None,
                }
                for each in self._store.list_machines(sale.id)
            ],
        }

    def describe_fully(self, sale: Sale) -> dict[str, Any]:
        """Return the JSON fields of a single sale, with its key, orders and refusals."""
        events = history.sort_events(self._store.list_events(sale.id))
        refunded = {each.name for each in events if each.is_refunded}
        machines = {each.name: each.machines or None for each in _select_orders(events)}
        refusals = self._store.list_refusals(sale.id)
        key = derive_key(self._directory, sale.name) if sale.name else None
        if replacements := self._store.list_replacements(sale.id):
            key = derive_next_key(self._directory, replacements[-1].old)
        return {
            "key": key,
            **self.describe(sale),
            "orders": [
                {
                    "order": each.name,
                    "terms": each.terms,
                    "machines": machines.get(each.name),
                    "refunded": each.name in refunded,
                }
                for each in self._store.list_orders(sale.id)
            ],
            "facts": [_describe_fact(each) for each in events if each.kind == FACT],
            "shop_terms": self._describe_shop_terms(sale, events),
            "replaced": len(replacements),
            "refused": refusals[-1].number if refusals else 0,
            "refusals": [
                {"time": format_timestamp(each.time_s), "host": each.host, "reason": each.reason}
                for each in refusals
            ],
        }

    def _describe_shop_terms(self, sale: Sale, events: list[Event]) -> dict[str, Any]:
        """A shop compares these with its own data, to send only what has changed there."""
        lost = history.infer_events(sale, self._store.list_orders(sale.id), events, self._today)
        own = (each for each in events + lost if each.is_shop or each.kind == history.RECOVERY)
        return _describe_terms(history.compute_terms([replace(e, is_refunded=False) for e in own]))


def _describe_terms(terms: Sale | history.Terms) -> dict[str, Any]:
    return {
        "product": terms.product,
        "machines": terms.machines,
        "expires": str(date.fromordinal(terms.last_day)) if terms.last_day else None,
        "canceled": bool(terms.is_canceled),
    }


def _check_order_name(name: str) -> None:
    if not (0 < len(name) <= _MAX_ORDER_CHARS and name.isprintable() and name == name.strip()):
        raise LicenseError(f"ORDER must be 1 to {_MAX_ORDER_CHARS} printable characters")


def _compute_terms(events: list[Event], newest: Event) -> history.Terms:
    try:
        return history.compute_terms(events)
    except (ValueError, OverflowError) as error:
        raise LicenseError(f"--expires {newest.expires}: expected {error}") from None


def _is_repeated_cancellation(events: list[Event], order: str, time_ms: int | None) -> bool:
    """One without a time is a repeat if the key was canceled after the order that it names."""
    cancellations = [each for each in events if each.kind == CANCELLATION]
    if time_ms is not None:
        return any((each.name, each.time_ms) == (order, time_ms) for each in cancellations)
    ordered_ms = max((e.time_ms for e in _select_orders(events) if e.name == order), default=0)
    latest_ms = max((each.time_ms for each in _select_orders(events)), default=0)
    return any(  # That of another renewal may have left this order's time.
        each.time_ms > ordered_ms
        and (not each.expires or each.name == order or each.time_ms <= latest_ms)
        for each in cancellations
    )


def _is_repeated_fact(events: list[Event], fact: Event) -> bool:
    """The fact that began a sale was stored with the default product."""
    return any(each == replace(fact, product=fact.product or each.product) for each in events)


def _describe_fact(fact: Event) -> dict[str, str]:
    terms = OrderTerms(fact.product or None, fact.machines or None, fact.expires or None)
    return {"time": format_timestamp(fact.time_ms // 1000), "terms": str(terms)}


def _select_orders(events: list[Event]) -> list[Event]:
    return [each for each in events if each.kind in (FIRST_ORDER, RENEWAL)]


def _find_day(time_s: int) -> int:
    return datetime.fromtimestamp(time_s, UTC).toordinal()
