"""Which keys a customer has paid for, as a pure function of what Paddle's API says now.

docs/sell/activation-shop.rst states the rule. A *bill* is one of Paddle's transactions.
"""

from collections import Counter, defaultdict
from datetime import datetime, timedelta
from fractions import Fraction
from typing import Any, NamedTuple

UNLICENSED = ""  # The product of items without a license.
NEVER = "never"  # It sorts after every date.
NOT_FOR_TIME = ("subscription_charge", "subscription_payment_method_change")
SAME_MOMENT = timedelta(minutes=1)


class Terms(NamedTuple):
    """What one key allows."""

    machines: int
    last_day: str
    paid_at: str = ""  # When its bill was issued, or its dispute was won.


Json = dict[str, Any]
Products = dict[str, str]  # licraft's product for a price's or a product's ID.
Keys = dict[str, Terms | None]  # By licraft's product. None ends a key.


def compute_keys(subscription: Json | None, bills: list[Json], names: Products) -> dict[str, Keys]:
    """Return the keys of a subscription and of each one-time purchase, by the name of the sale."""
    sales: dict[str, Keys] = {}
    for bill in bills:
        if bill["status"] == "completed" and (found := group_lines(bill, names, is_once=True)):
            keys = sales[bill["id"] + ("-once" if bill["subscription_id"] else "")] = {}
            for product, lines in found.items():
                kept = sum(line["quantity"] for line in lines if not is_undone(bill, line))
                keys[product] = Terms(kept, NEVER, find_paid_at(bill)) if kept > 0 else None
    if subscription:
        quantities: Counter[str] = Counter()
        for item in subscription["items"]:
            product = find_product(item["price"], item.get("product") or {}, names)
            quantities[product] += item["quantity"]
        sales[subscription["id"]] = {
            product: compute_terms(subscription, bills, names, product, quantity)
            for product, quantity in quantities.items()
        }
    return sales


def compute_terms(
    subscription: Json, bills: list[Json], names: Products, product: str, quantity: int
) -> Terms | None:
    """The current period counts, unless the bill that opened it is unpaid or was paid back."""
    if subscription["status"] not in ("active", "trialing", "past_due"):
        return None
    period = subscription["current_billing_period"]
    paid = ("paid", "completed") + (() if subscription["status"] == "past_due" else ("billed",))

    def is_good(bill: Json) -> bool:
        found = group_lines(bill, names)  # A product that was added later follows the whole bill.
        lines = found.get(product) or [line for group in found.values() for line in group]
        undone = [is_undone(bill, line) for line in lines if line["quantity"] > 0]
        return bill["status"] in paid and not (undone and all(undone))

    issued = [
        bill
        for bill in sorted(bills, key=lambda bill: datetime.fromisoformat(bill["created_at"]))
        if bill["status"] not in ("draft", "ready") and bill["origin"] not in NOT_FOR_TIME
        if group_lines(bill, names)
    ]
    latest_start = datetime.fromisoformat(period["starts_at"]) + SAME_MOMENT
    begun = [bill for bill in issued if find_start(bill) <= latest_start]
    if (opener := max(begun, key=find_start, default=None)) is None:
        return Terms(quantity, period["ends_at"][:10])
    if is_good(opener):
        changes = issued[issued.index(opener) + 1 :]
        machines = count_machines(opener, changes, names, product, quantity)
        return Terms(machines, period["ends_at"][:10], find_paid_at(opener)) if machines else None
    earlier = [bill for bill in begun if find_start(bill) < find_start(opener)]
    good = [bill for bill in earlier if is_good(bill)]
    ends = [bill["billing_period"]["ends_at"][:10] for bill in good if bill["billing_period"]]
    is_imported = not earlier and opener["origin"] == "subscription_recurring"
    if is_imported or (earlier and is_good(earlier[-1])):  # The time up to this bill was free.
        ends.append(str(find_start(opener).date()))
    return Terms(quantity, max(ends), find_paid_at(good[-1]) if good else "") if ends else None


def count_machines(
    opener: Json, changes: list[Json], names: Products, product: str, quantity: int
) -> int:
    """Leave out the seats that were added during the period, if their charge was paid back."""
    paid = sum(line["quantity"] for line in group_lines(opener, names).get(product, []))
    unpaid = 0
    for bill in changes:
        found = group_lines(bill, names)
        lines = found.pop(product, [])
        added = max(0, sum(line["quantity"] for line in lines))
        is_swap = any(line["quantity"] < 0 for group in found.values() for line in group)
        if is_swap or not all(is_undone(bill, line) for line in lines if line["quantity"] > 0):
            paid += added
        else:
            unpaid += added
    return min(quantity, max(paid, quantity - unpaid))  # The seats may have been removed since.


def is_undone(bill: Json, line: Json) -> bool:
    """Return whether refunds, chargebacks and credits, less their reversals, cover a line."""
    shares: defaultdict[str, Fraction] = defaultdict(Fraction)
    for each in bill.get("adjustments") or []:
        own = [item for item in each["items"] or [] if item["item_id"] == line["id"]]
        amount = sum(abs(int(item["totals"]["total"])) for item in own)
        is_full = any(whole.get("type") == "full" for whole in [each, *own])
        kind = "reversal " * each["action"].endswith("_reverse") + each["status"]
        shares[kind] += 1 if is_full else Fraction(amount, int(line["totals"]["total"]) or 1)
    # A reversal is an adjustment of its own, and may also change the status of the original.
    given_back = max(Fraction(0), shares["reversal approved"] - shares["reversed"])
    return shares["approved"] - given_back >= 1


def group_lines(bill: Json, names: Products, *, is_once: bool = False) -> dict[str, list[Json]]:
    """Return a bill's recurring or one-time lines, by product. Credited seats are negative."""
    prices = {item["price"]["id"]: item["price"] for item in bill["items"]}
    end = bill["billing_period"]["ends_at"][:10] if bill["billing_period"] else ""
    found = defaultdict(list)
    for line in bill["details"]["line_items"]:
        price, proration = prices[line["price_id"]], line.get("proration")
        if not is_once and proration and proration["billing_period"]["ends_at"][:10] < end:
            continue  # A late charge or credit for the previous period.
        if bool(price["billing_cycle"]) != is_once:
            found[find_product(price, line["product"], names)].append(line)
    return found


def find_product(price: Json, product: Json, names: Products) -> str:
    """`names` comes first, because a bill's copy of `custom_data` cannot be corrected."""
    given = [names.get(price["id"]), names.get(price["product_id"])]
    given += [(each.get("custom_data") or {}).get("product") for each in (price, product)]
    return str(next(filter(None, given), UNLICENSED))


def find_start(bill: Json) -> datetime:
    """The vendor may give a subscription's first invoice any period, or none."""
    times = [bill["billing_period"]["starts_at"]] if bill["billing_period"] else []
    if bill["origin"] in ("web", "api") or not times:
        times.append(bill["created_at"])
    return min(map(datetime.fromisoformat, times))


def find_paid_at(bill: Json) -> str:
    """Return when a bill was issued, or when an adjustment of it was last reversed."""
    won = [each for each in bill.get("adjustments") or [] if each["action"].endswith("_reverse")]
    return str(max(each["created_at"] for each in [bill, *won]))
