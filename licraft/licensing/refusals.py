"""Keeps the list in a vendor's public key file in step with the sales register."""

from collections.abc import Mapping
from datetime import date

from licraft.errors import LicenseError
from licraft.licensing.cancellations import last_day_of
from licraft.licensing.sale import Sale
from licraft.licensing.sales import SalesHistory, is_grace_over
from licraft.schema.refusal_list import ALWAYS, hash_code, hash_pool_key


def update_refusals(sales: SalesHistory, listed: Mapping[str, date]) -> dict[str, date]:
    """Return the list with the register's cancellations, and without its expired codes."""
    reject_outdated_register(sales, listed)
    refusals = dict(listed)
    for sale in sales.list_sales():
        if is_grace_over(sale, sales.today):
            refusals.pop(hash_code(sale.code.code), None)
        elif sale.code in sales.canceled:
            refusals[hash_code(sale.code.code)] = _find_last_day(sales, sale)
    return refusals


def reject_outdated_register(sales: SalesHistory, listed: Mapping[str, date]) -> None:
    """Raise LicenseError if the register has lost a cancellation that the list has."""
    ids = [
        sales.key_of(sale.code)
        for sale in (sales.list_sales() if listed else ())
        if listed.get(hash_code(sale.code.code), date.max) < _find_last_day(sales, sale)
        and not is_grace_over(sale, sales.today)
    ]
    if ids:
        others = f" and {len(ids) - 1} more" if ids[1:] else ""
        raise LicenseError(
            f"the key file refuses {ids[0]}{others}, but the register is missing the cancellation: "
            "restore a newer register, or repeat `licraft vendor cancel` or `licraft vendor move`"
        )


def list_unknown_entries(sales: SalesHistory, listed: Mapping[str, date]) -> list[str]:
    """Return the entries that are neither a code nor a pool key of the register."""
    codes = [sale.code for sale in sales.list_sales()]
    known = {hash_code(code.code) for code in codes}
    known |= {hash_pool_key(code.pool_key) for code in codes if code.pool_key}
    return sorted(listed.keys() - known)


def _find_last_day(sales: SalesHistory, sale: Sale) -> date:
    """Return the last day that the list gives a code, or `date.max` if it is not canceled."""
    days = (last_day_of(each) or ALWAYS for each in sales.canceled.list_voiding(sale.code))
    last_day = min(days, default=date.max)
    return last_day if last_day >= sales.today else ALWAYS
