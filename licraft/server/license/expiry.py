"""License expiry: advance warnings, and termination of the checkouts of expired features.

When a feature's last valid license code expires, no new seats are granted. Existing checkouts are
renewed for the configured `expiry_grace`, with a warning in the last hour, after which their
heartbeats get the result `lost`. Their seats still count as in use until their TTL expires, because
a client that misses that response keeps using them. A site uses its parent's grace period.
"""

import logging
import math
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from itertools import groupby

from licraft.alerts.alerts import MAX_LISTED, Value, make_alert, multi_feature_alert_params
from licraft.core.counting.license_replacement import record_past_license
from licraft.core.counting.price_schedules import (
    find_expiring_prices,
    find_invalid_products,
    group_products,
    price_schedules,
)
from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.licenses.license_ends import LicenseEnds, find_license_ends
from licraft.core.licenses.license_expiry import (
    UpcomingExpiry,
    find_expired_features,
    find_upcoming_expiries,
    group_codes_by_feature,
    last_day_with_current_seats,
)
from licraft.core.pool.state import PoolState
from licraft.core.seat_counts import SEAT, UNIT
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.pool import Concern
from licraft.schema.problems import LICENSE_EXPIRY
from licraft.server.context import ServerContext
from licraft.server.license.end_warnings import WARNING_S, EndWarning
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.token_fields import TokenFields
from licraft.util.plurals import format_count

log = logging.getLogger(__name__)

_EXPIRED = -1  # Used instead of a warning's number of days.


@dataclass(frozen=True, slots=True)
class GraceEnds:
    """When checkouts end, on the pool clock: by the feature of their seats, and by product."""

    seats: dict[str, float]
    prices: dict[str, float]


class ExpiryMonitor:
    """Tracks the features that have expired or will expire soon, according to the pool clock."""

    def __init__(self, context: ServerContext) -> None:
        self._replicated = context.replicated
        self._grace_s = context.config.expiry_grace_s
        self._expiring: dict[str, UpcomingExpiry] = {}
        self._expiring_prices: dict[str, UpcomingExpiry] = {}
        self._expired: dict[str, date] = {}
        self._ends = LicenseEnds()
        """The seats and prices whose last day is today, or earlier."""
        self._logged: set[tuple[str, date, int]] = set()
        self._products: dict[str, list[str]] = {}
        self.invalid_products: list[FeatureSeats] = []
        """The features that have only price codes, none of which is valid."""
        self._codes_of_renewed_features: dict[str, tuple[LicenseCode, ...]] = {}
        """All codes of each feature that has a code with a future start date."""
        self._last_days: dict[str, date | None] = {}

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state (read-only)."""
        return self._replicated.state

    def refresh(self) -> None:
        """Recompute expiries after a license or date change, and log each new warning once."""
        state = self.state
        which = (state.license, state.pool, state.pool_day, state.pool_key)
        self._expiring = find_upcoming_expiries(*which, state.version)
        today = state.pool_day
        codes = state.license.codes
        self._ends = self._find_ends().keep_within(today, 0)
        self._expired = {
            name: day
            for name, day in find_expired_features(*which).items()
            if state.uplink is None
            or day in (self._ends.seats.get(name), self._ends.prices.get(name))
        }
        schedules = price_schedules(*which)
        self._expiring_prices = find_expiring_prices(schedules, today)
        if state.uplink is not None:  # A site does not get the codes that start later.
            for name, day in state.uplink.catalog.renewed.items():
                for found in (self._expiring, self._expiring_prices):
                    if name in found and str(found[name].day) != day:
                        del found[name]
        self._products = group_products({name: plan[0][1] for name, plan in schedules.items()})
        self.invalid_products = find_invalid_products(*which)
        later = {code.feature for code in codes if code.starts and code.starts > today}
        renewed = tuple(code for code in codes if code.feature in later)
        self._codes_of_renewed_features = group_codes_by_feature(
            replace(state.license, codes=renewed)
        )
        self._last_days = {}
        soon = {(e.feature, e.day, e.warning_days): e for e in self._list_upcoming()}
        gone = {(feature, day, _EXPIRED): feature for feature, day in self._expired.items()}
        logged = self._logged
        self._logged = soon.keys() | gone.keys()
        for alert in self._expiring_alerts(soon[key] for key in soon.keys() - logged):
            log.warning("%s", alert.text)
        for alert in self._expired_alerts({gone[key]: key[1] for key in gone.keys() - logged}):
            log.error("%s", alert.text)

    def _find_ends(self) -> LicenseEnds:
        """Find the last days. A site relies on its parent's, because it may be missing codes."""
        state = self.state
        catalog = state.uplink.catalog if state.uplink else None
        today = state.pool_day
        names = {c.feature for c in state.license.codes if c.expires and c.expires <= today}
        codes = [code for code in state.license.codes if code.feature in names]
        if catalog is not None and catalog.ends is None:
            codes = [code for code in codes if code.feature not in catalog.renewed]
        own = find_license_ends(codes, state.pool, today, state.pool_key)
        own = own.postpone_to(state.past_licenses.ends)
        # A late renewal may start while the link is down.
        return own if catalog is None or catalog.ends is None else catalog.ends.postpone_to(own)

    def upcoming_expiry(self, feature: str) -> UpcomingExpiry | None:
        """Return the feature's seats that expire within 30 days, or None."""
        return self._expiring.get(feature)

    def upcoming_price_expiry(self, product: str) -> UpcomingExpiry | None:
        """Return the loss of one of the product's price codes within 30 days, or None."""
        return self._expiring_prices.get(product)

    def last_licensed_day(self, seats: FeatureSeats) -> date | None:
        """Return the last day on which the feature still has its current number of seats.

        Installed license codes that start later, such as renewals, are taken into account.
        """
        feature = seats.feature
        state = self.state
        if state.uplink is not None and feature in state.uplink.catalog.renewed:
            day = state.uplink.catalog.renewed[feature]
            return date.fromisoformat(day) if day else None
        if (
            feature not in self._codes_of_renewed_features
            or not seats.expires
            or not seats.entitled
        ):
            return seats.expires
        # Computed lazily, because doing it for 5,000 features at once would stall the server.
        if feature not in self._last_days:
            own = replace(state.license, codes=self._codes_of_renewed_features[feature])
            which = (state.pool, state.pool_day, state.pool_key, state.version)
            self._last_days[feature] = last_day_with_current_seats(own, *which)
        return self._last_days[feature]

    def alerts(self) -> list[Concern]:
        """Return alerts for past and upcoming expiries, one per expiry date."""
        return self._expired_alerts(self._expired) + self._expiring_alerts(self._list_upcoming())

    def is_any_grace_ending(self) -> bool:
        """Return whether any grace period is over, or so close to it that holders are warned."""
        soon_s = self.state.time_s + WARNING_S
        return any(
            self._grace_end_s(name, day) <= soon_s
            for ending in (self._ends.seats, self._ends.prices)
            for name, day in ending.items()
        )

    def predict_grace_ends(self, new: LicenseFile) -> GraceEnds:
        """Return the grace periods that installing `new` would start today, or shorten."""
        state = self.state
        ends = find_license_ends(new.codes, state.pool, state.pool_day, state.pool_key)
        ends = ends.postpone_to(record_past_license(state, new).ends).keep_within(state.pool_day, 0)

        def find_new(days: dict[str, date], known: dict[str, date]) -> dict[str, float]:
            return {
                name: self._grace_end_s(name, day)
                for name, day in days.items()
                if day < known.get(name, date.max)
            }

        return GraceEnds(
            find_new(ends.seats, self._ends.seats), find_new(ends.prices, self._ends.prices)
        )

    def _grace_end_s(self, name: str, last_day: date) -> float:
        uplink = self.state.uplink
        grace_s = self._grace_s
        if uplink is not None and uplink.grace_s is not None:
            grace_s = uplink.grace_s
        elif uplink is not None and name in self._ends.seats:
            grace_s = 0.0  # Until both pools are upgraded, the lease ends with the license.
        return _end_of_day_s(last_day) + grace_s

    def _checkout_end_s(self, fields: TokenFields) -> float:
        """Return when expiry ends a checkout, on the pool clock: infinity if it is not due."""
        product = fields.product.feature if fields.product is not None else ""
        end_s = math.inf
        for name, ending in ((fields.feature, self._ends.seats), (product, self._ends.prices)):
            if name in ending:
                end_s = min(end_s, self._grace_end_s(name, ending[name]))
        return end_s

    def has_grace_ended(self, fields: TokenFields) -> bool:
        """Return whether a checkout's license has expired, and its grace period is over."""
        return self._checkout_end_s(fields) <= self.state.time_s

    def warn_of_grace_ends(self, entries: Iterable[HeartbeatEntry]) -> None:
        """Announce the end in each renewal of a checkout whose grace period is nearly over."""
        text = "the license has not been renewed, so this seat ends"
        for entry in (each for each in entries if each.result.ttl is not None):
            end_s = self._checkout_end_s(entry.fields)
            if (left_s := end_s - self.state.time_s) <= WARNING_S:
                warning = EndWarning(LICENSE_EXPIRY, f"{end_s:.0f}", "The license server", text)
                warning.add_to(entry.result, max(0.0, left_s))

    def _list_upcoming(self) -> list[UpcomingExpiry]:
        """Return the expiries to warn about. A site leaves that to its parent, which can renew."""
        if self.state.uplink is not None:
            return []
        return [*self._expiring_prices.values(), *self._expiring.values()]

    def _describe_affected_products(self, features: list[str]) -> str:
        """Return the end of an alert's text: other products that are paid with these features."""
        paid = {name for each in features for name in self._products.get(each, ())}
        products = sorted(paid.difference(features))
        return f"; this also affects {format_truncated_list(products)}" if products else ""

    def _expiring_alerts(self, expiries: Iterable[UpcomingExpiry]) -> list[Concern]:
        by_day = sorted(expiries, key=lambda e: (e.day, not e.seats, e.feature))
        found = []
        for day, group in groupby(by_day, lambda e: e.day):
            rows = list(group)
            names = [f"{e.feature} ({self._describe_expiring_seats(e)})" for e in rows]
            days = rows[0].days
            features = [e.feature for e in rows]
            when = "today" if days == 0 else "tomorrow" if days == 1 else f"in {days} days"
            text = (
                f"{format_truncated_list(names)}: expires on {day}, {when}, at the end of the day "
                f"(UTC){self._describe_affected_products(features)}"
            )
            seats: list[Value] = ["uncounted" if e.is_uncounted else e.seats for e in rows]
            params = multi_feature_alert_params(features, seats=seats)
            params |= {"day": str(day), "days": days}
            found.append(make_alert("license_expiry", text, features[0], **params))
        return found

    def _expired_alerts(self, gone: dict[str, date]) -> list[Concern]:
        found = []
        groups: dict[tuple[date, float], list[str]] = {}
        for name, day in sorted(gone.items()):
            last_day = max(self._ends.seats.get(name, day), self._ends.prices.get(name, day))
            groups.setdefault((day, self._grace_end_s(name, last_day)), []).append(name)
        for (day, grace_end_s), features in sorted(groups.items()):
            until = ""
            text = (
                f"{format_truncated_list(features)}: expired on {day}: ask the vendor for a "
                f"new code{self._describe_affected_products(features)}"
            )
            if self.state.time_s < grace_end_s:
                until = format_grace_end(grace_end_s)
                text += f"; checkouts are renewed until {until}"
            params = multi_feature_alert_params(features) | {"day": str(day), "grace_until": until}
            found.append(make_alert("license_expiry", text, features[0], expired=1, **params))
        return found

    def _describe_expiring_seats(self, expiry: UpcomingExpiry) -> str:
        if expiry.is_uncounted:
            return "uncounted"
        unit = UNIT if self._products.get(expiry.feature) else SEAT
        return format_count(expiry.seats, unit) if expiry.seats else "price code"


def _end_of_day_s(day: date) -> float:
    """Return the end of a UTC day in Unix seconds."""
    return datetime.combine(day, time(), UTC).timestamp() + timedelta(days=1).total_seconds()


def format_grace_end(end_s: float) -> str:
    """Format the end of a grace period for people."""
    return datetime.fromtimestamp(end_s, UTC).strftime("%Y-%m-%d %H:%M UTC")


def format_truncated_list(names: list[str]) -> str:
    """Join the first few names with commas, followed by "and N more" if there are others."""
    more = len(names) - MAX_LISTED
    return ", ".join(names[:MAX_LISTED]) + (f" and {more} more" if more > 0 else "")
