"""How commands show products and the units that they cost."""

from collections.abc import Sequence
from typing import Protocol

from msgspec import UnsetType

from licraft.cli.common.terminal.output import Columns
from licraft.schema.checkouts import FeatureCount
from licraft.util.headings import name_heading


class _Row(Protocol):
    @property
    def product(self) -> FeatureCount | UnsetType | None: ...


def format_product(product: FeatureCount | UnsetType | None) -> str | None:
    """Format a product as `sim`, or as `solve=8` for several seats. Return None without one."""
    if not product:
        return None
    return product.feature if product.count == 1 else f"{product.feature}={product.count}"


def add_product_column[RowT: _Row](columns: Columns[RowT], rows: Sequence[RowT]) -> Columns[RowT]:
    """Return `columns` with PRODUCT after SEATS, if any row pays for a product.

    The count of such a row is in units, so the heading SEATS changes too.
    """
    if not any(row.product for row in rows):
        return columns
    found = list(columns.items())
    at = list(columns).index("SEATS")
    found[at] = (name_heading("SEATS", (row.product for row in rows)), columns["SEATS"])
    found.insert(at + 1, ("PRODUCT", lambda row: format_product(row.product)))
    return dict(found)
