"""The checkout ledger: the checkouts that one server has granted, and when they expire.

Each server has its own ledger, which is not replicated. The ledger tracks which seats are in use;
it does not decide whether more may be granted. Times are seconds on the server's own clock.

A server may have a million checkouts and must stay responsive, so no operation may take long. The
ledger is split into many small shards because resizing one large dict would block the server.
"""

from collections.abc import Iterator, Mapping
from heapq import heappop, heappush
from typing import Any, Final, Protocol

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product, ProductUse
from licraft.core.seats.pool_held_seats import (
    PoolHeldSeats,
    booked_seats_id,
    is_step_checkout,
    job_of_checkout,
)

MAX_EXPIRY_DELAY_S: Final = 0.25
"""The longest delay in detecting an expiry, unless very many coincide. It is never early."""
_HEARTBEAT_RESOLUTION_S: Final = MAX_EXPIRY_DELAY_S / 4
"""Heartbeats within this interval share the first one's timestamp object, to save memory."""
_MIN_RESCAN_INTERVAL_S = MAX_EXPIRY_DELAY_S / 2
_MAX_SCANNED_PER_CALL = 10_000
_MAX_EXPIRED_PER_CALL = 250
"""Limits on how many checkouts one `CheckoutLedger.expire` call scans and removes."""


class LedgerCheckout(Protocol):
    """Seats of one feature that one client holds for as long as it sends heartbeats.

    `client` is (id, user, host, pid, app). `granted_at_s` is wall-clock time, for display. Only
    `leveled_units` and `heard_s`, the time of the last heartbeat, ever change.
    """

    id: str
    feature: str
    count: int
    token: str
    granted_at_s: float
    heard_s: float
    product: Product | None
    leveled_units: int
    """A leveled checkout's part of its group's charge. Its `count` is 0."""

    @property
    def units(self) -> int:
        """The seats that it accounts for, whether this server or the pool holds them."""
        ...

    @property
    def client(self) -> ClientIdentity:
        """The client's ID, user, host, process ID and application name."""
        ...


class CheckoutLedger:
    """One server's in-memory table of the checkouts that it has granted.

    Checkouts are indexed by ID and by checkout token. The ledger also counts the seats in use per
    feature.
    """

    def __init__(self) -> None:
        # Sharded by the last two characters of the ID and the first two of the token.
        self._by_id: dict[str, dict[str, LedgerCheckout]] = {}
        self._by_token: dict[str, dict[str, LedgerCheckout]] = {}
        self.departing: dict[str, LedgerCheckout] = {}
        """The checkouts that are being handed over to another server, by ID."""
        self._count = 0
        # Many heartbeats share this object. If typed as float, compiled code would copy it.
        self._heard_s: Any = 0.0
        # A heap with one item per shard of `_by_token`: the time of its oldest heartbeat, or later.
        self._oldest: list[tuple[float, str]] = []
        self.in_use: dict[str, int] = {}
        # The seats and the units of products, by counted feature, product and price.
        self._products: dict[tuple[str, str, str], tuple[int, int]] = {}
        self._product_steps: dict[str, ProductUse] = {}
        self.product_changes = 0
        """Increases whenever a checkout of an unleveled product is added or removed."""

    def __len__(self) -> int:
        return self._count + len(self.departing)

    def __iter__(self) -> Iterator[LedgerCheckout]:
        for part in self.iter_batches(1):
            yield from part

    def iter_batches(self, min_size: int = 0) -> Iterator[list[LedgerCheckout]]:
        """Yield all checkouts in small batches. The ledger may change between batches.

        A checkout that stays in the ledger throughout appears in exactly one batch. All batches but
        the last have at least `min_size` checkouts. Without that, even a small ledger may have
        thousands of batches, most of them empty.
        """
        part: list[LedgerCheckout] = []
        for key in list(self._by_token):
            if self.departing:
                part += [c for c in self.departing.values() if c.token[:2] == key]
            if shard := self._by_token.get(key):
                part += shard.values()
            if len(part) >= min_size:
                yield part
                part = []
        if part:
            yield part

    def get(self, id: str) -> LedgerCheckout | None:
        """Return the checkout with this ID, or None."""
        part = self._by_id.get(id[-2:])
        return part.get(id) if part is not None else None

    def find_by_token(self, token: str) -> LedgerCheckout | None:
        """Return the checkout that has exactly this checkout token, or None."""
        part = self._by_token.get(token[:2])
        return part.get(token) if part is not None else None

    def grant(self, checkout: LedgerCheckout, now_s: float) -> None:
        """Add a checkout. Its ID must not be in the ledger yet."""
        id = checkout.id
        token = checkout.token
        feature = checkout.feature
        self.renew(checkout, now_s)
        ids = self._by_id.get(id[-2:])
        if ids is None:
            ids = self._by_id[id[-2:]] = {}
        elif id in ids:
            raise ValueError(f"checkout {id} is on record")
        ids[id] = checkout
        part = self._by_token.get(token[:2])
        if part is None:
            part = self._by_token[token[:2]] = {}
            heappush(self._oldest, (checkout.heard_s, token[:2]))
        part[token] = checkout
        self._count += 1
        self.in_use[feature] = self.in_use.get(feature, 0) + checkout.count
        if checkout.product is not None:
            self._count_product(checkout, checkout.product, 1)

    def _count_product(self, checkout: LedgerCheckout, product: Product, sign: int) -> None:
        if product.is_leveled:
            return
        self.product_changes += 1
        key = checkout.feature, product.feature, product.terms
        if is_step_checkout(checkout.id):
            self._product_steps.pop(checkout.id, None)
            if sign > 0:
                self._product_steps[checkout.id] = ProductUse(*key, product.seats, checkout.count)
            return
        seats, units = self._products.pop(key, (0, 0))
        if seats := seats + sign * product.seats:
            self._products[key] = seats, units + sign * checkout.count

    def list_product_use(self, pool_held: Mapping[str, PoolHeldSeats]) -> tuple[ProductUse, ...]:
        """Return the use of products, without that of groups and bookings, which the pool knows.

        A job step is included once its booking is no longer among the `pool_held` seats.
        """
        totals = dict(self._products)
        for id, step in self._product_steps.items():
            names = step.product, step.feature
            bookings = [pool_held.get(booked_seats_id(job_of_checkout(id), name)) for name in names]
            if not any(each is not None and id in each.lent for each in bookings):
                key = step.feature, step.product, step.terms
                seats, units = totals.get(key, (0, 0))
                totals[key] = seats + step.seats, units + step.units
        return tuple(ProductUse(*key, *use) for key, use in totals.items())

    def renew(self, checkout: LedgerCheckout, now_s: float) -> None:
        """Record a heartbeat for `checkout`."""
        if now_s - self._heard_s >= _HEARTBEAT_RESOLUTION_S:
            self._heard_s = now_s
        checkout.heard_s = self._heard_s

    def remove(self, id: str) -> LedgerCheckout | None:
        """Remove and return a checkout, or return None if it is not in the ledger."""
        checkout = self._remove_from_indexes(id)
        if checkout is not None:
            self.in_use[checkout.feature] -= checkout.count
            if checkout.product is not None:
                self._count_product(checkout, checkout.product, -1)
        return checkout

    def begin_handover(self, id: str) -> LedgerCheckout | None:
        """Start handing a checkout over to another server. Return it, or None if it is unknown.

        Until `finish_handover`, its seats stay in use, and it can neither be renewed nor expire.
        """
        checkout = self._remove_from_indexes(id)
        if checkout is not None:
            self.departing[id] = checkout
        return checkout

    def finish_handover(self, id: str) -> LedgerCheckout | None:
        """Remove a checkout that another server has taken over, and free its seats here.

        Return the checkout, or None if it is unknown.
        """
        checkout = self.departing.pop(id, None)
        if checkout is not None:
            self.in_use[checkout.feature] -= checkout.count
            if checkout.product is not None:
                self._count_product(checkout, checkout.product, -1)
        return checkout

    def is_being_handed_over(self, id: str) -> bool:
        """Return whether a checkout is being handed over to another server."""
        return id in self.departing

    def _remove_from_indexes(self, id: str) -> LedgerCheckout | None:
        ids = self._by_id.get(id[-2:])
        checkout = ids.pop(id, None) if ids is not None else None
        if checkout is not None:
            token = checkout.token
            del self._by_token[token[:2]][token]
            self._count -= 1
        return checkout

    def expire(self, now_s: float, duration_s: float) -> list[LedgerCheckout]:
        """Remove and return the checkouts that have had no heartbeat for `duration_s` seconds.

        Each call does a bounded amount of work. `has_more_to_expire` reports whether to call again.
        """
        over_s = now_s - duration_s - _HEARTBEAT_RESOLUTION_S
        gone: list[LedgerCheckout] = []
        looked_at = 0
        while self._oldest and self._oldest[0][0] <= over_s:
            if looked_at >= _MAX_SCANNED_PER_CALL or len(gone) >= _MAX_EXPIRED_PER_CALL:
                break
            key = heappop(self._oldest)[1]
            part = self._by_token[key]
            looked_at += len(part)
            oldest_s = now_s
            for checkout in part.values():
                heard_s = checkout.heard_s
                if heard_s > over_s:
                    oldest_s = min(oldest_s, heard_s)
                elif len(gone) < _MAX_EXPIRED_PER_CALL:
                    gone.append(checkout)
                else:
                    oldest_s = heard_s
                    break
            if oldest_s > over_s:
                oldest_s = max(oldest_s, over_s + _MIN_RESCAN_INTERVAL_S)
            heappush(self._oldest, (oldest_s, key))
        for checkout in gone:
            self.remove(checkout.id)
        return gone

    def has_more_to_expire(self, now_s: float, duration_s: float) -> bool:
        """Return whether `expire` has more checkouts to scan."""
        return (
            bool(self._oldest)
            and self._oldest[0][0] <= now_s - duration_s - _HEARTBEAT_RESOLUTION_S
        )

    def clear(self) -> None:
        """Remove all checkouts."""
        self._by_id.clear()
        self._by_token.clear()
        self.departing.clear()
        self._oldest.clear()
        self._count = 0
        self.in_use.clear()
        self._products.clear()
        self._product_steps.clear()
        self.product_changes += 1
