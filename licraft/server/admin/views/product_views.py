"""The prices of products and their use in the whole pool, as the views of features show them."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from msgspec import UNSET
from msgspec.structs import replace

from licraft.core.licenses.license import CodeStatus, LicenseCode
from licraft.core.prices import Price, ProductUse, requested_feature
from licraft.core.seat_counts import SeatCounts
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.features import BorrowingView, FeatureView, ProductView
from licraft.schema.fields import MAX_COUNT
from licraft.server.admin.views.seat_counter import SeatCounter
from licraft.server.checkout.model.responses import explain_code_status
from licraft.server.context import ServerContext
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_statistics import visible_waiters
from licraft.util.memoization import memoize_by


@dataclass(slots=True)
class _Breakdown:
    """All prices with their use: by product, and merged into one per product by counted feature."""

    prices: dict[str, list[ProductView]] = field(default_factory=dict)
    products: dict[str, list[ProductView]] = field(default_factory=dict)


class ProductViews:
    """Breaks the use of counted features down by product.

    The use of offline seats, bookings and leveled groups is in the replicated state. The rest is
    exact for this server, and as last reported for peers and sites, like a feature's seats in use.
    """

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
        seat_counter: SeatCounter,
    ) -> None:
        self._seat_counter = seat_counter
        self._leased_seats = leased_seats
        self._context = context
        self._grants = grants
        self._license_manager = license_manager
        self._held_by_pool = memoize_by(
            lambda: _add_up(self._iter_pool_held_use()), key=lambda: context.state.index
        )
        self._breakdown = memoize_by(
            self._build_breakdown,
            key=lambda: (context.state.index, grants.ledger.product_changes, license_manager.terms),
        )

    @property
    def names(self) -> Iterable[str]:
        """The products that have a price code, whether valid or not."""
        return self._license_manager.terms.price_statuses

    def is_without_seats(self, name: str) -> bool:
        """Return whether `name` is a product that the list of features leaves out."""
        seats = self._context.state.table.features.get(name)
        return (seats is None or seats.is_removed) and name in self.names

    def list_counted_features(self, product: str) -> list[str]:
        """Return the features that a product is paid with, in the order of use."""
        terms = self._license_manager.terms
        if product not in terms.price_statuses:
            return []
        codes = terms.prices.get(product) or terms.price_statuses[product][:1]
        return list(dict.fromkeys(code.price.paid_with for code in codes if code.price))

    def list_products(self, feature: str) -> list[ProductView]:
        """Return the products that are paid with a feature, sorted by name."""
        return self._breakdown().products.get(feature, [])

    def list_prices(self, product: str) -> list[ProductView]:
        """Return a product's prices in the order of use."""
        return self._breakdown().prices.get(product, [])

    def list_own_use(self) -> list[ProductUse]:
        """Return the use of each price in this pool, without its sites."""
        return _add_up((*self._held_by_pool(), *self._iter_server_use()))

    def build_feature_view(self, product: str) -> FeatureView:
        """Describe a product that has no seats of its own as if it were a feature."""
        state = self._context.state
        terms = self._license_manager.terms
        prices = self.list_prices(product)
        code, status = terms.price_statuses[product]
        in_use = sum(each.in_use for each in prices)
        maximum = 0
        more = 0
        is_unlimited = False
        available = 0
        for licensed, view in zip(terms.licensed_prices(product), prices, strict=False):
            price = licensed.price
            seats = state.table.features.get(view.paid_with)
            if status is not CodeStatus.VALID or _outlasts(licensed.code, code):
                code = licensed.code
                status = CodeStatus.VALID
            if seats is not None:
                unused, free = self._count_spendable_units(seats)
                units = seats.entitled
                cap = price.cap or MAX_COUNT
                if state.uplink is not None:
                    units = max(units, self._leased_seats.max_leasable_seats(seats.feature))
                is_unlimited |= seats.is_unlimited and price.cap is None
                maximum = max(maximum, min(cap, _count_seats_for(price, units)))
                more = max(more, min(cap - view.in_use, _count_seats_for(price, unused)))
                available = max(available, min(cap - view.in_use, _count_seats_for(price, free)))
        is_valid = status is CodeStatus.VALID
        at_sites = sum(each.in_use_at_sites for each in prices)
        total = in_use + at_sites + more
        queues = self._list_queues(product)
        return FeatureView(
            feature=product,
            version=code.version,
            entitled=max(maximum, total),
            deployed=total,
            free=in_use + more,
            in_use=in_use,
            commuters=at_sites,
            waiting=_count_waiting(queues, product),
            denied=sum(queue.denied_products[product] for queue in queues),
            starts=code.starts.isoformat() if code.starts else None,
            expires=code.expires.isoformat() if code.expires else None,
            status=status,
            borrowing=BorrowingView(enabled=False, pending=0),
            servers={},
            index=state.index,
            expires_in_days=(code.expires - state.pool_day).days if code.expires else None,
            warning=None if is_valid else explain_code_status(status, code.starts, code.expires),
            uncounted=is_unlimited or UNSET,
            at_sites=at_sites if state.sites else UNSET,
            in_use_at_sites=at_sites if state.sites else UNSET,
            prices=prices,
            counts=SeatCounts(
                total=None if is_unlimited else total,
                online=in_use,
                at_sites=at_sites,
                in_use_at_sites=at_sites,
                reserved=more - available,
            ).add_up(is_valid=is_valid),
        )

    def _list_queues(self, product: str) -> list[FeatureQueue]:
        queues = self._grants.queues
        return [queues[name] for name in self.list_counted_features(product) if name in queues]

    def _count_spendable_units(self, seats: FeatureSeats) -> tuple[int, int]:
        """Return the units that somebody could spend now, and those that anyone could."""
        counts = self._seat_counter.count(seats)
        is_site = self._context.state.uplink is not None
        at_parent = self._leased_seats.count_obtainable(seats.feature) if is_site else 0
        if counts.available is None:
            return seats.deployed - counts.taken, seats.deployed - counts.taken
        return counts.reachable + at_parent, counts.available + at_parent

    def _build_breakdown(self) -> _Breakdown:
        terms = self._license_manager.terms
        found = _Breakdown()
        by_terms: dict[tuple[str, str], ProductView] = {}
        for product, (code, status) in terms.price_statuses.items():
            for each in terms.licensed_prices(product):
                view = _build_price_view(each.code, each.price, CodeStatus.VALID)
                by_terms[product, each.key] = view
                found.prices.setdefault(product, []).append(view)
            if product not in found.prices and code.price is not None:
                found.prices[product] = [_build_price_view(code, code.price, status)]

        def find_row(use: ProductUse) -> ProductView:
            prices = found.prices.setdefault(use.product, [])
            # A running checkout keeps a price that the license may no longer have.
            alike = (each for each in prices if each.paid_with == use.feature)
            row = by_terms.get((use.product, use.terms)) or next(alike, None)
            if row is None:
                row = ProductView(use.product, use.feature, "", status=CodeStatus.REMOVED.value)
                prices.append(row)
            return row

        for use in self.list_own_use():
            row = find_row(use)
            row.in_use += use.seats
            row.units += use.units
        for use in self._iter_site_use():
            row = find_row(use)
            row.in_use_at_sites += use.seats
            row.units_at_sites += use.units
        for _, prices in sorted(found.prices.items()):
            for feature in dict.fromkeys(each.paid_with for each in prices):
                merged = _merge_prices([each for each in prices if each.paid_with == feature])
                found.products.setdefault(feature, []).append(merged)
        return found

    def _iter_pool_held_use(self) -> Iterator[ProductUse]:
        state = self._context.state
        for holding in state.pool_held.values():
            if (product := holding.product) is not None and not holding.written_off:
                yield ProductUse(
                    holding.feature, product.feature, product.terms, product.seats, holding.count
                )
            for step in holding.lent.values() if product is None else ():
                if (spent := step.product) is not None:  # It spends booked units.
                    yield ProductUse(
                        holding.feature, spent.feature, spent.terms, spent.seats, step.count
                    )
        for name, group in state.quotas.groups.items():
            for id, member in state.quotas.list_members(name).items():
                units = state.quotas.claims[id].count
                seats = 0 if member.is_cached else member.seats
                yield ProductUse(group.feature, member.feature, member.terms, seats, units)

    def _iter_server_use(self) -> Iterator[ProductUse]:
        yield from self._grants.ledger.list_product_use(self._context.state.pool_held)
        for name, server in self._context.state.servers.items():
            if name == self._context.name or not server.products:
                continue
            # Checkouts may have moved away with their units since the server reported them.
            yield from _limit_use(server.products, self._grants.in_use(name))

    def _iter_site_use(self) -> Iterator[ProductUse]:
        for site in self._context.state.sites.values():
            if site.products and site.leases:
                # A lease may have ended since the site's report.
                in_use = Counter[str]()
                for lease in site.leases.values():
                    in_use[lease.seat_class.feature] += lease.in_use
                yield from _limit_use(site.products, in_use)


def _limit_use(uses: Iterable[ProductUse], left: dict[str, int]) -> Iterator[ProductUse]:
    """Yield the reported `uses`, scaled down to the units in `left`, which they are taken from."""
    for use in uses:
        units = min(use.units, left.get(use.feature, 0))
        left[use.feature] = left.get(use.feature, 0) - units
        seats = use.seats * units // use.units if use.units else use.seats
        yield use._replace(seats=seats, units=units)


def _count_waiting(queues: Iterable[FeatureQueue], product: str) -> int:
    """Count the requests for a product once each, although they may wait in several queues."""
    waiters = (waiter for queue in queues for waiter in visible_waiters(queue))
    return len(
        {each.entry for each in waiters if requested_feature("", each.condition.product) == product}
    )


def _add_up(uses: Iterable[ProductUse]) -> list[ProductUse]:
    """Return one entry for each price."""
    totals: dict[tuple[str, str, str], tuple[int, int]] = {}
    for use in uses:
        seats, units = totals.get(use[:3], (0, 0))
        totals[use[:3]] = seats + use.seats, units + use.units
    return [ProductUse(*key, *total) for key, total in totals.items()]


def _build_price_view(code: LicenseCode, price: Price, status: CodeStatus) -> ProductView:
    return ProductView(
        code.feature,
        price.paid_with,
        price.text,
        price.cap,
        list(price.level),
        price.add_up,
        price.order,
        code.version,
        code.expires.isoformat() if code.expires else None,
        status.value,
    )


def _merge_prices(prices: list[ProductView]) -> ProductView:
    """Return the first price, with the caps and the use of all."""
    caps = [each.cap for each in prices if each.cap is not None]
    return replace(
        prices[0],
        cap=sum(caps) if len(caps) == len(prices) else None,
        in_use=sum(each.in_use for each in prices),
        units=sum(each.units for each in prices),
        in_use_at_sites=sum(each.in_use_at_sites for each in prices),
        units_at_sites=sum(each.units_at_sites for each in prices),
    )


def _outlasts(first: LicenseCode, other: LicenseCode) -> bool:
    return other.expires is not None and (first.expires is None or first.expires > other.expires)


def _count_seats_for(price: Price, units: int) -> int:
    """Return the most seats that one checkout could get for `units`, without leveling."""
    if price.steps:
        return max((maximum for maximum, cost in price.steps if cost <= units), default=0)
    return units // price.per_seat if price.per_seat else MAX_COUNT
