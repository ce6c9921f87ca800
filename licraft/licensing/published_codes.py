"""Decides which codes of the sales register a vendor publishes for each pool."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.quoting import first_of
from licraft.licensing.sale import Sale
from licraft.licensing.sales import SalesHistory


@dataclass(slots=True)
class PoolUpdate:
    """The current sales that one vendor key has signed for one pool."""

    vendor: VendorPublicKey
    pool_key: str
    sales: list[Sale] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Publication:
    """The contents of all update files, and the current codes for pools that none of them has."""

    updates: Sequence[PoolUpdate]
    left_out: Sequence[Sale]


def plan_publication(
    sales: SalesHistory, keys: Sequence[VendorPublicKey], warn: Callable[[str], None]
) -> Publication:
    """Return an update for each pool to which one of the vendor's `keys` has ever sold a code.

    A pool without current codes gets an empty update, which overwrites its earlier one.
    """
    by_fingerprint = {key.fingerprint: key for key in keys}
    updates: dict[tuple[str, str], PoolUpdate] = {}
    owners: dict[str, dict[str, None]] = {}
    left_out: list[Sale] = []
    for customer in sales.list_customers():
        current = set(sales.list_current_sales(customer))
        unbound = []
        foreign = []
        sold = sales.list_sales(customer)
        for sale in (s for s in sold + sales.list_cancellations(sold) if not s.code.is_local):
            pool_key = sale.code.pool_key
            if pool_key and (signer := vendor_of(sale.code, keys)):
                empty = PoolUpdate(by_fingerprint[signer], pool_key)
                update = updates.setdefault((signer, pool_key), empty)
                if sale in current:
                    update.sales.append(sale)
                    owners.setdefault(pool_key, {})[customer] = None
            elif sale in current and not pool_key:
                unbound.append(sale)
            elif sale in current and not (sale.code.cancels or sales.find_replacement_sales(sale)):
                foreign.append(sale)
        for skipped, reason in (
            (unbound, "a code without a pool key works in any pool, so send it yourself"),
            (foreign, "no key in the public key file signed it"),
        ):
            if skipped:
                ids = ", ".join(first_of([sale.code.id for sale in skipped]))
                warn(f"left out {ids} for {customer}: {reason}")
                left_out += skipped
    for pool_key, names in owners.items():
        if len(names) > 1:
            warn(
                f"the pool key {pool_key} has codes for {' and '.join(first_of(list(names)))}, "
                "and its file has all of them: check that these customers share one pool"
            )
    return Publication(list(updates.values()), left_out)
