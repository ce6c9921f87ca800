"""What the vendor does: selling, renewing and canceling keys, and releasing machines."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from licraft.activation.directory import ServiceDirectory
from licraft.activation.keys import derive_key, identify_sale
from licraft.activation.store import Activation, Order, Sale, Store
from licraft.errors import LicenseError
from licraft.util.value_parsing import parse_end_date

MAX_MACHINES = 1000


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
    """The vendor's changes to the database. All methods raise LicenseError."""

    def __init__(self, directory: ServiceDirectory, store: Store, now_s: int) -> None:
        self._directory = directory
        self._store = store
        self._now_s = now_s

    def sell(self, name: str, terms: OrderTerms) -> Sale:
        """Record an order, and return its sale. Repeating an order changes nothing."""
        with self._store.transaction():
            if order := self._store.find_order(name):
                if order.terms != str(terms):
                    raise LicenseError(
                        f"the order {name} exists with {order.terms or 'no options'}. To change "
                        f"its key, sell a new order with --renews {name}"
                    )
                return self.find_sale(name)
            if terms.renews:
                sale = self.find_sale(terms.renews)
                sale.last_day = self._store.find_ordered_last_day(sale.id)
            else:
                id = identify_sale(derive_key(self._directory, name))
                recovered = self._store.find_sale(id)
                sale = Sale(id, name, "", 1, 0, False, recovered.changed_s if recovered else 0)
            self._apply_terms(sale, terms)
            self._store.save(Order(name, sale.id, str(terms), sale.last_day))
            if terms.renews and terms.machines:  # The newest machines lose their places.
                self._end(self.list_machines(sale)[terms.machines :])
            return sale

    def _apply_terms(self, sale: Sale, terms: OrderTerms) -> None:
        products = self._directory.list_products()
        if not (terms.product or sale.product) and len(products) > 1:
            raise LicenseError(f"choose a --product: {', '.join(products)}")
        product = terms.product or sale.product or "".join(products)
        feature = self._directory.read_product(product).feature
        if sale.product and feature != self._directory.read_product(sale.product).feature:
            raise LicenseError(f"{product} is another feature than {sale.product}: sell a new key")
        sale.product = product
        sale.machines = terms.machines or sale.machines
        if terms.expires:
            sale.last_day = self._parse_last_day(terms.expires, sale.last_day)
        sale.is_canceled = False
        self._save_change(sale)

    def _parse_last_day(self, text: str, current: int) -> int:
        """A length continues the current term, unless that has ended."""
        today = datetime.fromtimestamp(self._now_s, UTC).date()
        is_running = today.toordinal() <= current < date.max.toordinal()
        first = date.fromordinal(current) + timedelta(1) if is_running else None
        try:
            last_day = parse_end_date(text, first, today)
        except (ValueError, OverflowError) as error:
            raise LicenseError(f"--expires {text}: expected {error}") from None
        if last_day < today:
            raise LicenseError(f"--expires {text} is in the past: use `cancel` to end a key")
        return last_day.toordinal()

    def cancel(self, name: str) -> Sale:
        """End the key of an order, and all its activations."""
        with self._store.transaction():
            sale = self.find_sale(name)
            sale.is_canceled = True
            self._save_change(sale)
            self._end(self.list_machines(sale))
            return sale

    def release(self, name: str, machine: str) -> Activation:
        """End the activation with this ID or host name. That does not count as a move."""
        with self._store.transaction():
            active = self.list_machines(self.find_sale(name))
            found = [each for each in active if machine in (each.id, each.host)]
            if len(found) != 1:
                known = ", ".join(f"{each.id} ({each.host})" for each in active) or "none"
                raise LicenseError(f"give the ID of one of the order's machines: {known}")
            self._end(found)
            return found[0]

    def find_sale(self, name: str) -> Sale:
        """Return the sale of an order."""
        order = self._store.find_order(name)
        if sale := order and self._store.find_sale(order.sale):
            return sale
        raise LicenseError(f"there is no order {name}")

    def list_machines(self, sale: Sale) -> list[Activation]:
        """Return a sale's current activations, oldest first."""
        return [each for each in self._store.list_activations(sale.id) if not each.ended_s]

    def _save_change(self, sale: Sale) -> None:
        # A ticket with a later time would override the change, as after a restore.
        sale.changed_s = max(self._now_s, sale.changed_s + 1)
        self._store.save(sale)

    def _end(self, activations: list[Activation]) -> None:
        for each in activations:
            each.ended_s = self._now_s
            self._store.save(each)
