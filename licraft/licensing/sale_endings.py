"""Cancels a sale, or moves it to another pool or machine, which cancels the codes left behind.

Both concern all codes that replacements link, because any one of them could outlast the others.
Repeating a call adds nothing to the register. All functions may raise LicenseError.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import date, timedelta

from licraft.errors import LicenseError
from licraft.licensing.cancellations import make_cancellation
from licraft.licensing.codes import RENEWAL_ID_SUFFIX, make_move_id, vendor_of
from licraft.licensing.keys import VendorPrivateKey
from licraft.licensing.sale import Sale
from licraft.licensing.sales import SalesHistory


def cancel_sale(
    sales: SalesHistory, key: VendorPrivateKey, id: str, last_day: date | None = None
) -> list[Sale]:
    """End the sale that has the code `id`, at once or after `last_day`.

    Return what the customer needs: the codes for the remaining days, and the cancellations.
    """
    linked = sales.list_linked(id)
    known = min(filter(None, map(sales.find_last_day, linked)), default=date.max)
    if last_day and last_day < sales.today:
        raise LicenseError(f"{last_day} is in the past: to end the sale at once, give no day")
    if last_day and known < last_day:
        raise LicenseError(
            f"{id} has been canceled, and its last day is {known}: for more time, sell a new code"
        )
    last_day = last_day or sales.today - timedelta(days=1)
    if last_day < known:
        periods = sales.list_current_periods(linked)
        latest = [sale for sale in linked if not sales.find_replacement_sales(sale)]
        _require_signer(key, [*latest, *(period.sale for period in periods)])
        # A code that expires in time is not void, but its cancellation keeps it from being renewed.
        unexpired = [
            s for s in linked if s in latest or (s.code.expires or date.max) >= sales.today
        ]
        _cancel_codes(sales, key, unexpired, last_day)
        copies = dict[str, Sale]()
        for period in periods:
            is_needed = max(period.first_day, sales.today) <= last_day
            if is_needed and period.sale.code in sales.canceled:
                end = min(period.last_day, last_day)
                new_id = f"{RENEWAL_ID_SUFFIX.sub('', period.sale.code.id)}:{end}"
                sales.reissue_period(key, replace(period, last_day=end), {"id": new_id}, copies)
    linked = sales.list_linked(id)
    return _list_current(sales, linked) + sales.list_cancellations(linked)


def move_to_machine(sales: SalesHistory, key: VendorPrivateKey, id: str, machine: str) -> Sale:
    """Move a node-locked license to `machine`. `id` may be that of any of its codes."""
    chain = sales.list_chain(id)
    sale = next((sale for sale in chain if not sales.find_replacement_sales(sale)), chain[0])
    if sale.code.machine is None:
        raise LicenseError(
            f"{sale.code.id} is not node-locked: to move it to another pool, give that pool's key"
        )
    if sale.code.machine != machine:
        sale = sales.sell(key, {"renews": sales.key_of(sale.code), "machine": machine})
    _require_signer(key, [sale])
    old = [each for each in sales.list_linked(id) if each.code.machine not in (None, machine)]
    replaced = sales.list_predecessors(sale)
    _cancel_codes(sales, key, [each for each in old if each.code in replaced], None)
    return sale


def move_to_pool(
    sales: SalesHistory,
    key: VendorPrivateKey,
    pool_key: str,
    id: str | None = None,
    customer: str | None = None,
) -> list[Sale]:
    """Move the sale with the code `id`, or else all of a customer's, and return the new codes."""
    if (id is None) == (customer is None):
        raise LicenseError("give either the ID of a code or a customer")
    chosen = sales.list_sales(customer) if id is None else sales.list_linked(id)
    periods = [each for each in sales.list_current_periods(chosen) if not each.sale.code.is_local]
    if not periods:
        raise LicenseError(
            f"{id or customer} has no code for a pool that is valid today or later: it has "
            "expired, has been canceled, or is node-locked"
        )
    moving = [each for each in periods if each.sale.code.pool_key != pool_key]
    if customer and len({each.sale.code.pool_key for each in moving} - {None}) > 1:
        raise LicenseError(f"{customer} has codes for several pools: move each sale by its ID")
    _require_signer(key, [each.sale for each in moving])
    copies = dict[str, Sale]()
    for period in moving:
        new_id = make_move_id(period.sale.code, pool_key)
        # The key alone identifies the new pool, whose name may differ.
        sales.reissue_period(
            key, period, {"id": new_id, "pool_key": pool_key, "pool": None}, copies
        )
    replaced = {code for copy in copies.values() for code in sales.list_predecessors(copy)}
    old = [
        sale
        for sale in sales.list_sales(periods[0].sale.customer)
        if not sale.code.is_local and sale.code.pool_key != pool_key
        if sale.code in replaced or replaced.intersection(sales.list_predecessors(sale))
    ]
    _cancel_codes(sales, key, old, None)
    chosen = sales.list_sales(customer) if id is None else sales.list_linked(id)
    return [sale for sale in _list_current(sales, chosen) if not sale.code.is_local]


def _list_current(sales: SalesHistory, chosen: Iterable[Sale]) -> list[Sale]:
    return list(dict.fromkeys(period.sale for period in sales.list_current_periods(chosen)))


def _require_signer(key: VendorPrivateKey, current: Iterable[Sale]) -> None:
    for sale in current:
        if not vendor_of(sale.code, [key.public]):
            raise LicenseError(
                f"the code {sale.code.id} was not signed by this key. If you have replaced your "
                "key, run `licraft vendor reissue` first"
            )


def _cancel_codes(
    sales: SalesHistory, key: VendorPrivateKey, old: Sequence[Sale], last_day: date | None
) -> None:
    recorded = {sale.code.id for sale in sales.list_sales()}
    for sale in (each for each in old if each.code not in sales.canceled):
        code = sale.code
        # A replaced code that the register does not have would return with this one's removal.
        is_needed = last_day and (code.starts or date.min) > sales.today <= last_day
        unrecorded = [] if is_needed else [id for id in code.replaces or () if id not in recorded]
        made = make_cancellation(key, code, last_day, unrecorded)
        sales.record_external_code(sale.customer, made)
