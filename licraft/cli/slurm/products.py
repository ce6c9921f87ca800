"""Products as Slurm licenses: how many seats the units of a counted feature can pay for.

Slurm counts each license separately, and cannot know that several products draw on the same units.
A product is therefore reported with as many free seats as the unused units could pay for.
"""

from collections.abc import Iterable

from licraft.core.prices import Price
from licraft.licensing.prices import build_price
from licraft.schema.features import FeatureView, ProductView
from licraft.schema.fields import MAX_COUNT


def map_license_names(features: Iterable[FeatureView]) -> dict[str, str]:
    """Return the pool's features and products by their names in Slurm, which are in lower case."""
    return {name.lower(): name for view in features for name in list_names(view)}


def list_names(view: FeatureView) -> list[str]:
    """Return the name of a feature, and those of the products that it pays for."""
    return [view.feature, *(product.name for product in view.products or ())]


def count_payable_seats(product: ProductView, units: int, in_use: int = 0) -> int:
    """Return how many seats `units` can pay for, when `in_use` seats already count toward the cap.

    With a price table, that is as many checkouts of the last step as fit, and the largest step that
    the remaining units cover. One job is then within the result exactly if it can be paid for.
    """
    if product.status != "valid":
        return 0
    price = build_price(product.paid_with, product.price, product.cap, "", False, product.order)
    return max(0, min(_count_seats(price, max(0, units)), (product.cap or MAX_COUNT) - in_use))


def _count_seats(price: Price, units: int) -> int:
    steps = price.steps or ((1, price.per_seat),)
    last_seats, last_units = steps[-1]
    if not last_units:
        return MAX_COUNT
    whole, rest = divmod(units, last_units)
    return whole * last_seats + max((seats for seats, cost in steps if cost <= rest), default=0)
