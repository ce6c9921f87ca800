"""A vendor's sales, and the rules that keep a sale from doubling a customer's seats.

Each ID identifies exactly one license code, except that the features of one trial share an ID.
Repeating an order returns the code that was issued before. A code can be replaced, by a renewal or
an upgrade, only once. The `sales_register` module stores the sales in a file.
"""

import base64
import hashlib
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from typing import Any

from licraft.core import product_version
from licraft.core.licenses.license import (
    OVERDRAFT,
    REPLACES,
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.errors import LicenseError
from licraft.licensing.cancellations import Cancellations, last_day_of, make_cancellation
from licraft.licensing.codes import (
    KEY_ID_SUFFIX,
    MAX_ID_CHARS,
    MAX_OPTION_CHARS,
    RENEWAL_ID_SUFFIX,
    read_code,
    read_code_to_renew,
    renewal_start_date,
    select_latest,
    sign_order,
    vendor_of,
)
from licraft.licensing.customer_names import (
    make_customer_key,
    validate_customer_name,
    validate_email,
)
from licraft.licensing.inheritance import (
    OPTION_PREFIX,
    check_removals,
    complete_replacement,
    inherited_terms,
    require_binding,
)
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey
from licraft.licensing.license_checks import find_mixed_named_users
from licraft.licensing.license_models import is_same_trial
from licraft.licensing.lint import suggest_spelling
from licraft.licensing.pasted_text import PREFIX
from licraft.licensing.pool_history import PoolRequest, validate_history
from licraft.licensing.price_checks import (
    check_for_any_pool,
    find_price_chains,
    find_price_warnings,
    raise_if_faults,
)
from licraft.licensing.prices import signed_count
from licraft.licensing.quoting import first_of, shown
from licraft.licensing.repeated_orders import (
    has_terms,
    is_result_of,
    read_last_day,
)
from licraft.licensing.replacement_lists import (
    READABLE_IDS_CHARS,
    SHORT_ID_CHARS,
    describe_unnamed_codes,
    explain_refusal,
    may_share_pool,
    reject_final_id,
)
from licraft.licensing.sale import Sale, reject_id_conflict, resolve_customer
from licraft.licensing.sale_mix_ups import MixUpDetector
from licraft.licensing.term_changes import describe_return, find_wider_terms, outlasts
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS
from licraft.util.plurals import format_count

_UPGRADE_ID_SUFFIX = re.compile(r":v[\w.-]+(:[0-9]+)?$")
"""Matches the version suffix that is appended to the ID of an upgrade."""
_MAX_SPELLING_HINTS = 10


@dataclass(frozen=True, slots=True)
class Period:
    """Consecutive days on which the code of a sale applies."""

    sale: Sale
    first_day: date
    last_day: date


class SalesHistory:
    """A vendor's sales of license codes, held in memory.

    Methods that add a sale may raise LicenseError.
    """

    def __init__(self, today: date) -> None:
        self.today = today
        self.unsaved: dict[str, Sale] = {}
        """The sales that have not been written to the file yet, by `key_of`."""
        self.requests: list[tuple[str, PoolRequest]] = []
        """The license requests that came with orders, each with its customer's name."""
        self.emails: dict[str, str] = {}
        """Each customer's latest email address, by `make_customer_key`."""
        self.sale_emails: dict[str, str | None] = {}
        """The address that each unsaved sale was made to, by `key_of`."""
        self.canceled = Cancellations()
        """Contains each code that is void, because its sale was canceled or moved."""
        self._cancellations: dict[str, Sale] = {}
        self._warnings: list[str] = []
        self._served_customers: dict[str, None] = {}
        self._mix_ups = MixUpDetector()
        self._by_id: dict[str, Sale] = {}
        self._sale_dates: dict[str, Collection[date]] = {}
        self._successors: dict[str, list[Sale]] = {}
        self._by_customer: dict[str, list[Sale]] = {}
        self._by_likeness: dict[tuple[object, ...], list[Sale]] = {}
        self._named_user_features: set[str] = set()
        self._failed_lookups = 0

    def index_sale(self, sale: Sale, sold: Collection[date] = ()) -> bool:
        """Add an existing sale to the in-memory indexes; return False if it is a duplicate.

        `sold` holds the dates on which the sale may have been made.
        """
        id = self.key_of(sale.code)
        if sale.code.cancels:
            if self._cancellations.setdefault(id, sale) is not sale:
                return False
            self.canceled.add(sale.code)
            return True
        if known := self._by_id.get(id):
            reject_id_conflict(known, sale)
            return False
        self._by_id[id] = sale
        self._sale_dates[id] = sold
        customer = make_customer_key(sale.customer)
        self._by_customer.setdefault(customer, []).append(sale)
        self._mix_ups.add_sale(self._by_customer[customer][0].customer, sale.code)
        self._by_likeness.setdefault(_likeness(sale), []).append(sale)
        if sale.code.named_users:
            self._named_user_features.add(sale.code.feature)
        for old in sale.code.replaces or ():
            self._successors.setdefault(old, []).append(sale)
        return True

    def index_email(self, sale: Sale, email: str) -> None:
        """Make the address that came with a known sale its customer's address."""
        self.emails[make_customer_key(sale.customer)] = email
        self._mix_ups.add_address(self.get_customer_name(sale.customer), email, sale.code.id)

    # -- queries ----------------------------------------------------------------------------

    def key_of(self, code: LicenseCode) -> str:
        """Return a code's unique name: its ID, or ID/FEATURE for a trial's later features."""
        first = self._by_id.get(code.id)
        return f"{code.id}/{code.feature}" if first and is_same_trial(code, first.code) else code.id

    def is_unsaved(self, sale: Sale) -> bool:
        """Return whether a sale is new, and has not been written to the file yet."""
        return self.key_of(sale.code) in self.unsaved

    def list_sales(self, customer: str | None = None) -> list[Sale]:
        """Return the sales to one customer, or all sales."""
        if customer is None:
            return list(self._by_id.values())
        name = make_customer_key(customer)
        if name not in self._by_customer:
            hint = suggest_spelling(name, self._by_customer)
            raise LicenseError(f"the register has no customer {shown(customer)}{hint}")
        return list(self._by_customer[name])

    def list_cancellations(self, sales: Iterable[Sale]) -> list[Sale]:
        """Return the cancellations that make the codes of these sales void."""
        found = (each for sale in sales for each in self.canceled.list_voiding(sale.code))
        return [self._cancellations[each.id] for each in found]

    def find_last_day(self, sale: Sale) -> date | None:
        """Return the day on which a cancellation ends a sale, whichever of its codes is given."""
        codes = [sale.code, *self.list_predecessors(sale)] if self._cancellations else []
        days = (last_day_of(each) for code in codes for each in self.canceled.list_for(code))
        return min(filter(None, days), default=None)

    def list_customers(self) -> list[str]:
        """Return the customers' names, as they are spelled in their first sales."""
        return [sales[0].customer for sales in self._by_customer.values()]

    def get_customer_name(self, customer: str) -> str:
        """Return a known customer's name as it is spelled in their first sale."""
        return self._by_customer[make_customer_key(customer)][0].customer

    def get_email(self, customer: str) -> str | None:
        """Return a customer's email address, if it is known."""
        return self.emails.get(make_customer_key(customer))

    def list_current_sales(self, customer: str) -> list[Sale]:
        """Return the sales whose codes a customer needs today or later.

        They include a code in its grace period, an expired one in a chain of replacements, and the
        cancellation of a code that could still be used.
        """
        sales = self.list_sales(customer)
        usable = [sale for sale in sales if not is_grace_over(sale, self.today)]
        gone = {sale for sale in sales if sale.code in self.canceled or self._has_moved(sale)}
        first = (sale for sale in usable if sale not in gone)
        needed = set(_walk_replacement_chain(first, self.find_replacement_sales)) - gone
        return [sale for sale in sales if sale in needed] + self.list_cancellations(usable)

    def _has_moved(self, sale: Sale) -> bool:
        """Return whether a code for another machine or pool has taken over for good."""
        return any(
            _start_date(later) <= self.today
            and _expiry_date(later) >= _expiry_date(sale)
            and _binding(later) not in (None, _binding(sale))
            and (later.code.is_local or not sale.code.is_local)  # A pool may not be set up yet.
            for later in _walk_replacement_chain([sale], self.find_replacement_sales)[1:]
        )

    def list_expiring(self, days: int, customer: str | None = None) -> list[Sale]:
        """Return the unrenewed, uncanceled sales that expire or expired within `days` of today."""
        near = [
            sale
            for sale in self.list_sales(customer)
            if abs((_expiry_date(sale) - self.today).days) <= days and sale.code.expires
        ]
        unrenewed = [
            s
            for s in near
            if all(_expiry_date(n) < _expiry_date(s) for n in self.find_replacement_sales(s))
            and not (s.code in self.canceled or self.find_last_day(s))
        ]
        return sorted(unrenewed, key=_expiry_date)

    def find_replacement_sales(self, sale: Sale) -> list[Sale]:
        """Return the renewals and upgrades that replace the license code of `sale`."""
        found = self._successors.get(sale.code.id, [])
        if sale.code.trial_days:
            return [each for each in found if each.code.feature == sale.code.feature]
        return found

    def list_chain(self, id: str) -> list[Sale]:
        """Return the sale with this ID, followed by its direct and indirect replacements."""
        return _walk_replacement_chain([self.get_sale(id)], self.find_replacement_sales)

    def list_linked(self, id: str) -> list[Sale]:
        """Return all codes of one sale: those that replacements link to this ID, either way."""
        first = self.get_sale(id)
        own = set(self.list_sales(first.customer))

        def step(sale: Sale) -> list[Sale]:
            linked = self.find_replacement_sales(sale) + self._find_replaced_sales(sale)
            return [each for each in linked if each in own]

        return _walk_replacement_chain([first], step)

    def compute_statuses(self) -> dict[str, CodeStatus]:
        """Return the status of each license code, by `key_of`.

        The statuses assume that each customer has installed all codes that were sold to them.
        """
        found: dict[str, CodeStatus] = {}
        for sold in self._by_customer.values():
            sales = [sale for sale in sold if sale.code not in self.canceled]
            found |= dict.fromkeys((self.key_of(sale.code) for sale in sold), CodeStatus.CANCELED)
            # Without these fields, the rules of a pool apply to every code.
            codes = tuple(replace(s.code, pool=None, machine=None, trial_days=None) for s in sales)
            statuses = license_code_statuses(LicenseFile(None, 1, "", codes), "", self.today)
            found |= zip((self.key_of(sale.code) for sale in sales), statuses, strict=True)
        return found

    def review_orders(self) -> Iterator[str]:
        """Yield the warnings about all orders since the register was read."""
        yield from self._warnings
        yield from self.review_addresses(self._served_customers)

    def review_addresses(self, customers: Iterable[str]) -> Iterator[str]:
        """Yield a warning for each customer whose codes were sold to different addresses."""
        for name in dict.fromkeys(map(self.get_customer_name, customers)):
            yield from self._mix_ups.review_addresses(name, self.get_email(name) or "")

    def review_sale(self, sale: Sale, intended: Collection[str] | None = ()) -> Iterator[str]:
        """Yield warnings about a sale that only the customer's other sales reveal."""
        if sale.code in self.canceled:
            yield f"the code {sale.code.id} has been canceled: do not send it"
        yield from self._review_replacement(sale, intended)
        yield from self._review_named_users(sale)
        if (price := sale.code.price) is None:
            return
        # The units may have been sold outside the register, so their absence is only a warning.
        codes = self._list_codes(sale.customer, {sale.code.feature, price.paid_with})
        if all(code.feature != price.paid_with for code in codes):
            yield (
                f"the register has no code for {price.paid_with} that was sold to {sale.customer}: "
                "a pool accepts this price code only together with one"
            )
            return
        others = [code for code in codes if code.id != sale.code.id]
        known = check_for_any_pool(find_price_warnings, others, self.today)
        found = check_for_any_pool(find_price_warnings, codes, self.today)
        yield from (line for line in found if line not in known)

    def _review_named_users(self, sale: Sale) -> Iterator[str]:
        """Yield the reason if a pool would refuse the code of a sale beside the customer's others.

        This is only a warning, because the customer may have several pools.
        """
        if sale.code.is_local or sale.code.feature not in self._named_user_features:
            return
        codes = self._list_codes(sale.customer, {sale.code.feature})
        others = [code for code in codes if code.id != sale.code.id]
        known = check_for_any_pool(find_mixed_named_users, others, self.today)
        found = check_for_any_pool(find_mixed_named_users, codes, self.today)
        yield from (line for line in found if line not in known)

    def _list_codes(self, customer: str, features: Collection[str]) -> list[LicenseCode]:
        sales = self._by_customer.get(make_customer_key(customer), ())
        codes = (sale.code for sale in sales if sale.code.feature in features)
        return [code for code in codes if code not in self.canceled]

    def _review_replacement(self, sale: Sale, intended: Collection[str] | None) -> Iterator[str]:
        """Yield a warning for each way in which a sale grants more than the codes it replaces.

        Terms whose names are in `intended` are not reported. With None, no terms are compared.
        """
        code = sale.code
        earlier = _walk_replacement_chain([sale], self._find_replaced_sales)[1:]
        old = self._find_directly_replaced_codes(sale)
        if old and intended is not None:
            wider = find_wider_terms(code, old, self.today)
            if any(code.starts == each.code.starts for each in earlier):
                wider.pop("starts", None)  # It also stands in for the code that was renewed.
            if changes := [change for term, change in wider.items() if term not in intended]:
                yield describe_wider_terms(old, changes)
        longer = self.list_current_periods(each for each in earlier if outlasts(each.code, code))
        returning = {each.sale: None for each in longer if each.first_day > _expiry_date(sale)}
        yield from (describe_return(code, each.code) for each in returning)
        if unnamed := self._list_unnamed_codes(sale):  # Releases before 2.0 signed such codes.
            yield describe_unnamed_codes(unnamed)

    def _list_unnamed_codes(self, sale: Sale) -> list[LicenseCode]:
        """Return the earlier codes that would count beside a sale's code, which omits them."""
        return [
            each.code
            for each in _walk_replacement_chain([sale], self._find_replaced_sales)[1:]
            if each.code.id not in (sale.code.replaces or ())
            and self._may_overlap(each, sale.code)
            and may_share_pool(each.code, sale.code)
        ]

    def _find_directly_replaced_codes(self, sale: Sale) -> list[LicenseCode]:
        """Return the codes that a sale replaces, except those that one of them had replaced."""
        named = self._find_replaced_sales(sale)
        earlier = _walk_replacement_chain(named, self._find_replaced_sales)
        indirect = {id for each in earlier for id in each.code.replaces or ()}
        return [each.code for each in named if each.code.id not in indirect]

    # -- selling ----------------------------------------------------------------------------

    def record_external_code(self, customer: str, code: LicenseCode) -> Sale:
        """Record the sale of a license code that was not created through this sales register."""
        if not code.trusted:
            raise LicenseError(f"the code {code.id} is not signed by your key")
        return self._record_sale(Sale(validate_customer_name(customer), code))

    def _record_sale(self, sale: Sale, email: str | None = None) -> Sale:
        """Record a new or repeated sale, with the address in its order."""
        code = sale.code
        customer = make_customer_key(sale.customer)
        name = self._by_customer.get(customer, [sale])[0].customer
        review = [] if code.cancels else list(self._mix_ups.review_order(name, code, email))
        if self.index_sale(sale):
            self.unsaved[self.key_of(code)] = sale
            self.sale_emails[self.key_of(code)] = email or self.get_email(name)
            review += (
                f"it replaces {old.code.id}, which was sold to {old.customer}, not to {name}"
                for old in self._find_replaced_sales(sale)
                if make_customer_key(old.customer) != customer
            )
            self._warnings += (f"{code.id}: {line}" for line in review)
        if email:
            self.index_email(sale, email)
        self._served_customers[name] = None
        return (self._cancellations if code.cancels else self._by_id)[self.key_of(code)]

    def sell(self, key: VendorPrivateKey, order: Mapping[str, Any], default_id: str = "") -> Sale:
        """Issue the license code for an order, or return the earlier sale for a repeated order.

        `order` has the fields of `sign_order` plus `customer`, `email` and `pool_history`; its
        `renews` and `replaces` may hold the ID or the text of an earlier code. `default_id` is
        used if the order has no ID. A renewal until a date continues from the latest replacement of
        the code that it names, unless that covers the date.
        """
        terms = {field: value for field, value in order.items() if value is not None}
        customer = validate_customer_name(terms.pop("customer")) if "customer" in terms else None
        email = validate_email(terms.pop("email")) if "email" in terms else None
        history = validate_history(terms.pop("pool_history", []))
        ids = terms.pop(REPLACES, ())
        ids = [ids] if isinstance(ids, str) else ids
        old = list(dict.fromkeys(self._find_earlier_sale(key, id, customer) for id in ids))
        if REPLACES in terms.get("options", ()):
            raise LicenseError(
                f"`{REPLACES}` cannot be set as an option here: pass the ids with --replaces"
            )
        before = None
        if "renews" in terms:
            renewed = self._find_earlier_sale(key, terms["renews"], customer)
            if not old:
                renewed, before = self._follow_renewals(key, renewed, terms)
            old.insert(0, renewed)
            terms["renews"] = renewed.code.code
        if before:
            made = before.code
            customer = customer or before.customer
        elif old and "renews" not in terms:
            codes = select_latest([read_code_to_renew(each.code.code, key) for each in old])
            check_removals(codes, terms.get("without"))
            complete = complete_replacement(codes, terms, self.today)
            made = self._sign_replacement(key, complete, old, default_id)
        else:
            made = self._sign_replacement(key, terms, old, default_id)
        sale = Sale(resolve_customer(made, customer, old), made)
        if history and made.pool_key:
            self.record_request(sale, PoolRequest(made.pool_key, history))
        if before := before or self._find_repeated_order(key, terms, sale, old):
            if {"renews", "expires"} <= terms.keys() and not (
                read_last_day(terms) or "id" in terms
            ):
                self._warn_of_repeated_renewal(old[0], before)
            return self._record_sale(before, email)
        ends = (self.find_last_day(latest) for each in old for latest in self._list_latest(each))
        if (last_day := min(filter(None, ends), default=date.max)) < _expiry_date(sale):
            raise LicenseError(
                f"{old[0].code.id} has been canceled, and its last day is {last_day}: to continue "
                "with this customer, sell a new code"
            )
        for each in old:
            self._reject_second_replacement(each, made, OVERDRAFT in terms.get("options", ()))
        require_binding(made, select_latest([each.code for each in old]), terms.get("any_pool"))
        self._reject_price_chain(sale)
        self._reject_unnamed_codes(sale)
        if "id" in terms:
            reject_final_id(made)
        return self._record_sale(sale, email)

    def renew(self, key: VendorPrivateKey, id: str, terms: Mapping[str, Any]) -> list[Sale]:
        """Renew a code like `sell`. With only a date, renew all parts that it was split into."""
        last_day = read_last_day(terms)
        changes_terms = any(value is not None for name, value in terms.items() if name != "expires")
        parts = self._list_latest(self._by_id[id]) if id in self._by_id else []
        if last_day is None or changes_terms or len(parts) < 2:
            return [self.sell(key, {**terms, "renews": id})]
        return [
            self._record_sale(part)
            if _expiry_date(part) >= last_day
            else self.sell(key, {**terms, "renews": part.code.id})
            for part in parts
        ]

    def _list_latest(self, sale: Sale) -> list[Sale]:
        """Return the sales at the end of a code's chain of replacements."""
        chain = _walk_replacement_chain([sale], self.find_replacement_sales)
        return [each for each in chain if not self.find_replacement_sales(each)] or chain

    def _follow_renewals(
        self, key: VendorPrivateKey, named: Sale, terms: Mapping[str, Any]
    ) -> tuple[Sale, Sale | None]:
        """Return the sale that a renewal continues, and the sale that already fulfills it, if any.

        Where the order's meaning is uncertain, the first is `named`, which is not replaced twice.
        """
        last_day = read_last_day(terms)
        # Replacements that are made together split the seats, and do not follow each other.
        if last_day is None or all(map(self.is_unsaved, self.find_replacement_sales(named))):
            return named, None
        parts = self._list_latest(named)
        chain = _walk_replacement_chain([named], self.find_replacement_sales)
        is_covered = min(map(_expiry_date, parts)) >= last_day
        if is_covered or "id" in terms:
            exact = [each for each in chain[1:] if each.code.expires == last_day]
            for each in exact + (parts if is_covered else []):
                if has_terms(each.code, terms) and vendor_of(each.code, [key.public]):
                    return named, each
        binding = {name: terms.get(name) for name in ("machine", "pool_key")}
        is_temporary = _expiry_date(parts[0]) < max(map(_expiry_date, chain))
        if is_covered or is_temporary or parts[1:] or not has_terms(parts[0].code, binding):
            return named, None
        return parts[0], None

    def _warn_of_repeated_renewal(self, old: Sale, renewal: Sale) -> None:
        latest = self._list_latest(renewal)[0].code
        self._warnings.append(
            f"nothing was renewed: {old.code.id} already has the renewal {renewal.code.id}, and a "
            f"length counts from the code that you name. For another term, renew {latest.id}, or "
            "give the new last day as a date"
        )

    def renew_due(
        self,
        key: VendorPrivateKey,
        due: Iterable[Sale],
        days: int,
        terms: Mapping[str, Any],
        warn: Callable[[str], None],
    ) -> list[Sale]:
        """Renew sales from `list_expiring(days)`, except for trials, with the given new `terms`.

        No renewal may be due itself, so that repeating the call renews nothing twice.
        """
        made = []
        errors = []
        for sale in due:
            name = f"{self.key_of(sale.code)} for {sale.customer}"
            if sale.code.trial_days or self.find_replacement_sales(sale):
                reason = "is a trial" if sale.code.trial_days else "was replaced by a shorter code"
                warn(f"{name} is skipped: it {reason}")
                continue
            try:
                made.append(self.sell(key, {**terms, "renews": sale.code.id}))
            except LicenseError as error:
                errors.append(f"{name}: {error}")
                continue
            if (_expiry_date(made[-1]) - self.today).days <= days:
                errors.append(
                    f"{name}: its renewal would expire on {made[-1].code.expires} and be due "
                    "again: give a later --expires, or fewer days with --due"
                )
        for line in first_of(errors):
            warn(line)
        if errors:
            raise LicenseError(
                f"{format_count(len(errors), 'code')} cannot be renewed, so no codes were created. "
                "To leave out a code, use --except"
            )
        return made

    def list_predecessors(self, sale: Sale) -> list[LicenseCode]:
        """Return the codes that a sale replaces, directly or not."""
        return [
            each.code for each in _walk_replacement_chain([sale], self._find_replaced_sales)[1:]
        ]

    def count_machines(self, sale: Sale) -> int:
        """Return on how many machines a code and its unexpired predecessors work."""
        chain = _walk_replacement_chain([sale], self._find_replaced_sales)
        return len({s.code.machine for s in chain if _expiry_date(s) >= self.today} - {None})

    def upgrade(
        self,
        key: VendorPrivateKey,
        id: str,
        version: str,
        count: int | None = None,
        price: int | str | None = None,
    ) -> list[Sale]:
        """Replace a license code with one for a newer product version.

        If only `count` of its seats are upgraded, a second code holds the rest at the old version.
        The cap of a price code is split in the same way, and `price` sets the new version's price.
        """
        old = read_code_to_renew(self.get_sale(id).code.code, key)
        if old.version is None:
            raise LicenseError(f"{id} is for every version: it needs no upgrade")
        if product_version.version_coverage_sort_key(
            version
        ) <= product_version.version_coverage_sort_key(old.version):
            raise LicenseError(f"{id} is for version {old.version}, and {version} is not newer")
        if price is not None and old.price is None:
            raise LicenseError(f"{id} grants seats, so it has no price to change")
        seats = signed_count(old)
        if count not in (None, seats) and not _is_divisible(old):
            raise LicenseError(
                f"{id} is not a number of floating seats, so it can only be upgraded as a whole"
            )
        if count is not None and not 1 <= count <= (seats or 0):
            has = f"a cap of {seats}" if old.price else format_count(seats or 0, "seat")
            raise LicenseError(
                f"{id} has {has if seats else 'no cap'}, so {count} cannot be upgraded"
            )
        kept = {
            **inherited_terms(old),
            "starts": self._find_upgrade_start_date(old),
            "expires": old.expires,
            "without": ["starts", *([OPTION_PREFIX + OVERDRAFT] if old.overdraft else [])],
            REPLACES: id,
        }
        repriced = {} if price is None else {"price": price}
        orders = [{**kept, **repriced, "version": version, "count": count or seats}]
        if count and seats and count < seats:  # Only the first code gets the overdraft.
            orders.append({**kept, "count": seats - count, "options": old.program_options})
        return [
            self.sell(key, order, self._make_upgrade_id(old, order["version"])) for order in orders
        ]

    def reissue(
        self,
        key: VendorPrivateKey,
        old_keys: Sequence[VendorPublicKey],
        warn: Callable[[str], None],
        customer: str | None = None,
    ) -> list[Sale]:
        """Replace each current code that one of `old_keys` signed with one that `key` signs.

        A code is current if it grants seats today or later. Return all current sales that `key` has
        signed, so that repeating the call has the same result.
        """
        if all(old == key.public for old in old_keys):
            raise LicenseError("the old key is the same as the new key: pass the new private key")
        current = self.list_current_periods(self.list_sales(customer))
        found = []
        reissued = dict[str, Sale]()
        for period in current:
            sale = period.sale
            signer = vendor_of(sale.code, [key.public, *old_keys])
            if signer == key.public.fingerprint:
                found.append(sale)
            elif signer:
                id = f"{KEY_ID_SUFFIX.sub('', sale.code.id)}:key-{key.public.fingerprint[:4]}"
                changes = {"vendor": None} if sale.code.vendor == signer else {}
                found.append(self.reissue_period(key, period, {**changes, "id": id}, reissued))
            else:
                warn(f"{sale.code.id} for {sale.customer} is skipped: the old key did not sign it")
        if current and not found:
            raise LicenseError("the old key signed none of the current codes: is it the right key?")
        # A customer may not have installed a cancellation yet, and files have only the new key's.
        for sale in (s for s in self.list_sales(customer) if not is_grace_over(s, self.today)):
            for old in (c for c in self.canceled.list_voiding(sale.code) if vendor_of(c, old_keys)):
                made = make_cancellation(key, sale.code, last_day_of(old), old.replaces or ())
                self.record_external_code(sale.customer, made)
        return list(dict.fromkeys(found))

    def record_request(self, sale: Sale, request: PoolRequest) -> None:
        """Note the license request that came with a sale, to be compared with earlier requests."""
        if sale.code.pool_key != request.pool_key:
            raise LicenseError(
                "the code is not bound to the pool of this request: to move it there, use "
                "`licraft vendor code` with --replaces and --pool-key"
            )
        if request.history:
            self.requests.append((sale.customer, request))

    def list_current_periods(self, sales: Iterable[Sale]) -> list[Period]:
        """Return the periods, today or later, in which the codes of these sales apply."""
        valid = (sale for sale in sales if sale.code not in self.canceled)
        periods = (each for sale in valid for each in self._list_periods(sale))
        # A renewal comes after the code that it renews, so that it can name that code's new ID.
        return sorted((p for p in periods if p.last_day >= self.today), key=lambda p: p.first_day)

    def reissue_period(
        self,
        key: VendorPrivateKey,
        period: Period,
        changes: Mapping[str, Any],
        reissued: dict[str, Sale],
    ) -> Sale:
        """Sign the terms of a sale again with `key`, and record the new code as its replacement.

        The new code is valid only in `period`. The other replacements of the old code cannot name
        it, so their seats would otherwise add up. `changes` has its ID and any other new terms.
        `reissued` collects the new sales of one command, by the codes that they copy.
        """
        sale = period.sale
        code = sale.code
        terms = {**inherited_terms(code), **changes}
        terms["starts"] = code.starts if period.first_day == _start_date(sale) else period.first_day
        terms["expires"] = (
            code.expires if period.last_day == _expiry_date(sale) else period.last_day
        )
        older = [each for each in self._find_legacy_peers(sale) if _is_newer_version(sale, each)]
        earlier = _walk_replacement_chain([sale, *older], self._find_replaced_sales)
        twins = [twin for each in earlier if (twin := reissued.get(self.key_of(each.code)))]
        # Continue the chain of replacements that have ended, so that no renewal of one adds seats.
        ended = [
            each
            for each in _walk_replacement_chain([sale], self.find_replacement_sales)[1:]
            if _expiry_date(each) < period.first_day and not self.find_replacement_sales(each)
        ]
        replaced = list(dict.fromkeys([sale, *twins, *ended, *older]))
        id = terms.pop("id")
        if len(id) > MAX_ID_CHARS or self._is_id_taken(id, code):
            id = self._make_short_id(id)
        try:
            made = self._sign_replacement(key, terms, replaced, id)
            self._reject_unnamed_codes(Sale(sale.customer, made))
        except LicenseError as error:
            raise LicenseError(f"{code.id} cannot be reissued: {error}") from None
        reissued[self.key_of(code)] = self.record_external_code(sale.customer, made)
        return reissued[self.key_of(code)]

    def _list_periods(self, sale: Sale) -> Iterator[Period]:
        """Yield the periods in which a sale's code is valid, and none of its replacements is."""
        later = _walk_replacement_chain([sale], self.find_replacement_sales)[1:]
        later += [each for each in self._find_legacy_peers(sale) if _is_newer_version(each, sale)]
        first_day, last_day = _start_date(sale), _expiry_date(sale)
        for each in sorted(later, key=_start_date):
            if first_day < _start_date(each):
                yield Period(sale, first_day, min(last_day, _start_date(each) - timedelta(days=1)))
            # A reissued trial starts afresh, which must not follow a license that was paid for.
            if _expiry_date(each) >= last_day or sale.code.trial_days:
                return
            first_day = max(first_day, _expiry_date(each) + timedelta(days=1))
        yield Period(sale, first_day, last_day)

    def _find_legacy_peers(self, sale: Sale) -> list[Sale]:
        """Return the sales that compete with `sale` by version, as in licraft's first release."""
        code = sale.code
        return [
            each
            for each in (self.list_sales(sale.customer) if code.replaces is None else ())
            if each.code.replaces is None
            and each.code.feature == code.feature
            and len({code.pool, each.code.pool} - {None}) < 2
            and len({code.pool_key, each.code.pool_key} - {None}) < 2
        ]

    def get_sale(self, id: str) -> Sale:
        """Return the sale of the license code with this ID. Raises LicenseError."""
        if id not in self._by_id:
            self._failed_lookups += 1  # A hint reads all IDs, and every order may have a bad one.
            known = self._by_id if self._failed_lookups <= _MAX_SPELLING_HINTS else ()
            raise LicenseError(
                f"the register has no code {shown(id)}{suggest_spelling(id, known)}; use "
                "`licraft vendor record` to add codes that were created outside the register"
            )
        return self._by_id[id]

    def _find_earlier_sale(self, key: VendorPrivateKey, name: str, customer: str | None) -> Sale:
        """Look up the sale to renew or replace, by the ID or the full text of its license code.

        A code given as text is first added to the sales history if it is not there yet.
        """
        if name in self._by_id or f"{PREFIX}." not in name:
            return self.get_sale(name)
        code = read_code_to_renew(name, key)
        known = self._by_id.get(self.key_of(code))
        return self.record_external_code(
            known.customer if known else resolve_customer(code, customer, []), code
        )

    def _sign_replacement(
        self, key: VendorPrivateKey, terms: dict[str, Any], old: list[Sale], default_id: str
    ) -> LicenseCode:
        """Sign a license code that replaces the codes of the `old` sales.

        The new code also names any unexpired codes that the old codes had replaced. Otherwise, a
        customer who never installed the old codes would get the seats of both the earlier codes and
        the new one. Call `_reject_unnamed_codes` before a new code is recorded.
        """
        ids = [sale.code.id for sale in old]
        named = {"id": default_id} if default_id else {}
        code = _sign_and_parse_license_code(key, {**named, **terms, REPLACES: ids}, self.today)
        earlier = _walk_replacement_chain(old, self._find_replaced_sales)[len(old) :]
        for sale in sorted(earlier, key=lambda each: not may_share_pool(each.code, code)):
            fits = len(" ".join([*ids, sale.code.id])) <= MAX_OPTION_CHARS
            if fits and self._may_overlap(sale, code):
                ids.append(sale.code.id)
        id = code.id
        if "id" not in terms and len(" ".join([*ids, id])) > READABLE_IDS_CHARS:
            id = self._make_short_id(id)
        if len(ids) == len(old) and id == code.id:
            return code
        return _sign_and_parse_license_code(key, {**terms, "id": id, REPLACES: ids}, self.today)

    def _may_overlap(self, old: Sale, code: LicenseCode) -> bool:
        """Return whether the code of an `old` sale is still unexpired when `code` applies."""
        return _expiry_date(old) >= max(self.today, code.starts or self.today)

    def _is_id_taken(self, id: str, code: LicenseCode) -> bool:
        """Return whether another sale prevents a replacement of `code` from having this ID."""
        return self.key_of(replace(code, id=id)) in self._by_id

    def _make_short_id(self, id: str) -> str:
        """Return a short, unused license code ID to stand in for `id`."""
        while True:
            digest = hashlib.sha256(id.encode()).digest()
            id = base64.b32encode(digest).decode().lower()[:SHORT_ID_CHARS]
            if id not in self._by_id:
                return id

    def _find_repeated_order(
        self, key: VendorPrivateKey, terms: dict[str, Any], sale: Sale, old: list[Sale]
    ) -> Sale | None:
        """Return the sale that an earlier, identical order created, if any."""

        def is_same_order(other: Sale) -> bool:
            code = other.code
            ids = other.code.replaces or ()
            if bool(old) != bool(ids) or any(each.code.id not in ids for each in old):
                return False
            if make_customer_key(other.customer) != make_customer_key(sale.customer):
                return False
            # A duration such as `30d` is relative to the date of the original order.
            sold = self._sale_dates[self.key_of(code)]
            days = {self.today, *(day for day in sold if day <= self.today)}
            return any(is_result_of(code, key, terms, day) for day in days)

        if known := self._by_id.get(self.key_of(sale.code)):
            if is_same_order(known):
                return known
            reject_id_conflict(known, sale)
        if "id" in terms:
            return None
        if old:
            earlier = (s for s in self.find_replacement_sales(old[0]) if not self.is_unsaved(s))
            return next(filter(is_same_order, earlier), None)
        if twin := next(filter(is_same_order, self._by_likeness.get(_likeness(sale), ())), None):
            raise LicenseError(
                f"{twin.customer} already has an identical code, {twin.code.id}: pass that id to "
                "get the code again, or a new id to sell more seats"
            )
        return None

    def _reject_second_replacement(
        self, old: Sale, code: LicenseCode, names_overdraft: bool
    ) -> None:
        """Raise LicenseError if a new license code replaces a code that was already replaced.

        The customer would otherwise get the seats of both replacements. The exception is a pair of
        replacements that are issued together and split the old code's seats between them.
        """
        others = self.find_replacement_sales(old)
        together = all(map(self.is_unsaved, others))
        had, *parts = (
            each.count if old.code.price is None else signed_count(each) or math.inf
            for each in (old.code, code, *(sale.code for sale in others))
        )
        if others and not (together and sum(parts) <= had and _is_divisible(old.code)):
            ids = [sale.code.id for sale in self._list_latest(old)]
            effect = (
                "be valid beside the first" if code.price or code.is_local else "add to its seats"
            )
            raise LicenseError(
                f"{old.code.id} has already been replaced, and a second replacement would "
                f"{effect}: specify {' or '.join(ids[:5])} instead"
            )
        if code.overdraft and not names_overdraft and any(each.code.overdraft for each in others):
            raise LicenseError(
                f"both parts of {old.code.id} would have its overdraft: give this part its own, or "
                f"`without` {OPTION_PREFIX}{OVERDRAFT}"
            )

    def _reject_unnamed_codes(self, sale: Sale) -> None:
        """Raise LicenseError if a new license code omits a code that it must replace."""
        if unnamed := self._list_unnamed_codes(sale):
            is_merge = len(self._find_directly_replaced_codes(sale)) > 1
            raise LicenseError(explain_refusal(sale.code, unnamed, is_merge=is_merge))

    def _reject_price_chain(self, sale: Sale) -> None:
        """Raise LicenseError if a new price forms a chain with one that the customer has."""
        code = sale.code
        if code.price is None:
            return
        linked = {
            other.code.feature
            for other in self._by_customer.get(make_customer_key(sale.customer), ())
            if (price := other.code.price)
            and (price.paid_with == code.feature or other.code.feature == code.price.paid_with)
        }
        if linked:
            codes = self._list_codes(sale.customer, {code.feature, *linked})
            known = check_for_any_pool(find_price_chains, codes, self.today)
            found = check_for_any_pool(find_price_chains, [*codes, code], self.today)
            raise_if_faults(line for line in found if line not in known)

    def _find_replaced_sales(self, sale: Sale) -> list[Sale]:
        keys = (self.key_of(replace(sale.code, id=id)) for id in sale.code.replaces or ())
        return [self._by_id[key] for key in keys if key in self._by_id]

    def _find_upgrade_start_date(self, code: LicenseCode) -> date | None:
        """Return the start date for a license code that upgrades `code` to a newer version.

        Normally the upgrade starts on the same date as `code`. But `code` may be the last in a
        series of renewals with no gaps and the same seats or price. The upgrade then starts on the
        same date as the first code in that series.
        """
        for before in self._find_replaced_sales(self._by_id[self.key_of(code)]):
            follows = code.starts is not None and code.starts == renewal_start_date(before.code)
            if follows and _extent(code) == _extent(before.code):
                return self._find_upgrade_start_date(before.code)
        return code.starts

    def _make_upgrade_id(self, old: LicenseCode, version: str) -> str:
        """Return an unused license code ID for an upgrade, such as `order-9:v2028`.

        Returns "" if the ID would be too long.
        """
        name = re.sub("[^A-Za-z0-9.]+", "-", version).removeprefix("v")
        id = first = f"{_UPGRADE_ID_SUFFIX.sub('', RENEWAL_ID_SUFFIX.sub('', old.id))}:v{name}"
        number = 1
        while self._is_id_taken(id, old):
            number += 1
            id = f"{first}:{number}"
        return id if len(id) <= MAX_ID_CHARS else ""


def describe_wider_terms(old: Iterable[LicenseCode], changes: Iterable[str]) -> str:
    """Return the line that tells a vendor which terms of the `old` codes a new code widens."""
    return f"wider than {' and '.join(code.id for code in old)}: {'; '.join(changes)}"


def _walk_replacement_chain(
    first: Iterable[Sale], step: Callable[[Sale], list[Sale]]
) -> list[Sale]:
    """Follow license code replacements from the `first` sales, and return all sales found.

    `step` returns the sales that are directly linked to a sale. The search is breadth first, and
    the result includes `first`.
    """
    found = list(first)
    seen = set(found)
    for sale in found:
        new = [other for other in step(sale) if other not in seen]
        seen.update(new)
        found += new
    return found


def _sign_and_parse_license_code(
    key: VendorPrivateKey, order: Mapping[str, Any], today: date
) -> LicenseCode:
    return read_code(sign_order(key, order, today), [key.public])


def _likeness(sale: Sale) -> tuple[object, ...]:
    """Return what a repeated order shares with the first one, and is cheap to compare."""
    code = sale.code
    return make_customer_key(sale.customer), code.feature, code.count, code.machine, code.pool_key


def _binding(sale: Sale) -> str | None:
    return sale.code.machine or sale.code.pool_key


def is_grace_over(sale: Sale, today: date) -> bool:
    """Return whether a code has expired even for applications that are already running."""
    grace_days = DEFAULT_GRACE_DAYS if sale.code.grace_days is None else sale.code.grace_days
    return (today - _expiry_date(sale)).days > grace_days + 1  # Clients tolerate one more day.


def _is_divisible(code: LicenseCode) -> bool:
    """Return whether two replacements can split what a license code grants between them."""
    return not (code.is_uncounted or code.is_local or code.named_users)


def _extent(code: LicenseCode) -> tuple[object, ...]:
    """Return the terms that say how much a license code grants."""
    return code.count, code.price, code.named_users, code.machine, code.trial_days


def _is_newer_version(sale: Sale, other: Sale) -> bool:
    one, two = (
        product_version.version_sort_key(each.code.version) if each.code.version else ()
        for each in (sale, other)
    )
    return one > two


def _start_date(sale: Sale) -> date:
    return sale.code.starts or date.min


def _expiry_date(sale: Sale) -> date:
    return sale.code.expires or date.max
