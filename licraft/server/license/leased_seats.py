"""The seats that a site has leased, and the rule that nothing it grants outlasts their lease."""

import math
from collections.abc import Iterable, Set
from dataclasses import dataclass

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.leased_license import list_statuses
from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus, LicenseCode
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.prices import Product
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.site_records.site_membership import SiteMembership
from licraft.core.site_records.sites import EffectiveLimits, resolve_limits
from licraft.core.site_records.uplink import Uplink
from licraft.schema.checkouts import HeartbeatResult
from licraft.schema.problems import SITE_EXCESS, SITE_LEASE, Problem
from licraft.server.context import ServerContext
from licraft.server.license.end_warnings import WARNING_S, EndWarning
from licraft.server.license.lease_clock import LeaseClock
from licraft.server.license.lease_limits import VendorLeaseLimits, longest_lease_s
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.memoization import memoize_by

MIN_TTL_S = 1.0
"""A lease with less time left counts as ended, or heartbeats would become ever more frequent."""
_LAPSED_TTL_S = 0.001
_WARNING_FRACTION = 0.25
_RETRY_S = 1.0
_LAPSING_S = 30.0
"""How long before their vendor's limit seats leave service, so that checkouts get other ones."""
_SILENT_S = 0.75
"""After this time without an answer, a denial no longer relies on the parent's previous one."""


@dataclass(frozen=True, slots=True)
class LeasedClass:
    """A class of seats in a site's catalog. `licensed` is how many the parent has in all."""

    id: str
    code: LicenseCode
    terms: str
    licensed: int


@dataclass(frozen=True, slots=True)
class LeasableFeature:
    """A feature that a site can lease. It can never have more than `max_seats` seats of it."""

    classes: tuple[LeasedClass, ...]
    limits: EffectiveLimits
    max_seats: int


class LeasedSeats:
    """Answers what this server may do with leased seats. Use it only if the pool is a site."""

    def __init__(self, context: ServerContext, boot: str) -> None:
        self._context = context
        self.clock = LeaseClock(context, boot)
        self._vendor_limits = memoize_by(
            lambda: VendorLeaseLimits(context.state.license.codes), key=self._catalog_key
        )
        self.features = memoize_by(self._index_catalog, key=self._catalog_key)
        """Returns the features in the catalog that are licensed today, by name."""
        self._promised_s: dict[str, float] = {}
        """For each feature: when the longest lease ends on which this process has based a `ttl`."""
        self._covered_s: dict[str, float] = {}
        self._overdrawn: set[str] = set()
        self._denied_for_excess: set[str] = set()
        self._surveyed: object = None
        self._awaited = 0, math.inf
        """The accepted request's serial number, and since when a later one has had no answer."""

    @property
    def uplink(self) -> Uplink:
        """The site's record of its parent."""
        uplink = self._context.state.uplink
        assert uplink is not None, "this pool is not a site"
        return uplink

    def _catalog_key(self) -> object:
        catalog = self.uplink.catalog
        today = self._context.state.pool_day
        return catalog.digest, catalog.is_complete, today, self.membership.is_leaving

    @property
    def membership(self) -> SiteMembership:
        """Whether the site is leaving its parent."""
        return self._context.state.site_membership

    def _index_catalog(self) -> dict[str, LeasableFeature]:
        state = self._context.state
        catalog = self.uplink.catalog
        found: dict[str, dict[str, LeasedClass]] = {}
        statuses = list_statuses(state, state.license.codes, state.pool_day)
        for entry, code, status in zip(
            catalog.entries, state.license.codes, statuses, strict=False
        ):
            if code.price is None and status is CodeStatus.VALID:
                known = found.setdefault(code.feature, {}).get(entry.id)
                seats = min(UNCOUNTED_SEATS, entry.seats + (known.licensed if known else 0))
                newest = known.code if known and known.code.is_uncounted else code
                each = LeasedClass(entry.id, newest, terms_of_code(code).key, seats)
                found[code.feature][entry.id] = each
        features = {}
        for name, classes in found.items():
            limits = resolve_limits(catalog.limits, name)
            if self.membership.is_leaving:
                limits = EffectiveLimits(0, 0, limits.lease_s)
            maximum = min(limits.cap, sum(each.licensed for each in classes.values()))
            features[name] = LeasableFeature(tuple(classes.values()), limits, maximum)
        return features

    def max_leasable_seats(self, feature: str) -> int:
        """Return the most seats of a feature that the site could lease."""
        found = self.features().get(feature)
        return 0 if found is None else found.max_seats

    def count_obtainable(self, feature: str) -> int:
        """Return how many more seats the parent would lease, judging by its last answer."""
        uplink = self.uplink
        found = self.features().get(feature)
        seats = self._context.state.table.features.get(feature)
        if found is None or seats is None or uplink.error or feature in uplink.scarce:
            return 0
        left = sum(each.licensed for each in found.classes) - uplink.taken.get(feature, 0)
        return max(0, min(found.max_seats, left) - seats.entitled)

    def count_lasting_excess(self, seats: FeatureSeats) -> int:
        """Return the excess seats that are worth reporting. This works in any pool.

        Spare seats that a site is returning are an excess for a moment, but not a problem.
        """
        excess = seats.excess_seats
        uplink = self._context.state.uplink
        if not excess or uplink is None:
            return excess
        lease = uplink.leases.get(seats.feature)
        allowed = min(
            sum(lease.kept.values()) if lease else 0, self.max_leasable_seats(seats.feature)
        )
        return max(0, min(excess, seats.deployed - allowed))

    def seconds_left(self, feature: str, limit_s: float = math.inf) -> float | None:
        """Return for how long a feature's seats may be used, or 0 if their lease has ended.

        Return None if they must not be used now, but may be soon: this server does not know the
        lease's age, or the parent has freed seats that are still in service here. `limit_s`
        is the longest lease that the vendor allows for the codes in question.
        """
        left_s = self._lease_left_s(feature, limit_s)
        return left_s if not left_s or self._is_kept_by_parent(feature) else None

    def _lease_left_s(self, feature: str, limit_s: float) -> float | None:
        uplink = self.uplink
        age_s = self.clock.age_s()
        if age_s is None:
            return None
        left_s = uplink.length_for(feature) - age_s
        context = self._context
        end_s = context.now() + left_s + context.state.longest_ttl_s * context.state.drift
        self._promised_s[feature] = max(end_s, self._promised_s.get(feature, end_s))
        left_s = min(left_s, limit_s - age_s)
        if left_s < MIN_TTL_S:
            return 0.0 if self.clock.is_up_to_date else None
        return left_s

    def seconds_left_for(self, feature: str, product: Product | None) -> float | None:
        """Return `seconds_left` for seats that pay for `product`, if there is one."""
        limit_s = math.inf if product is None else self._vendor_limits().of_product(product)
        return self.seconds_left(feature, limit_s)

    def list_lapsing_classes(self) -> dict[str, dict[str, int]]:
        """Return the `ShrinkLease` for classes that are about to end before the rest of a lease."""
        age_s = self.clock.age_s() or 0.0
        found = dict[str, dict[str, int]]()
        for name, feature in self.features().items():
            lease = self.uplink.leases.get(name)
            if lease is None or len(feature.classes) < 2:
                continue
            for each in feature.classes:
                is_lapsing = longest_lease_s(each.code) < min(lease.length_s, age_s + _LAPSING_S)
                if is_lapsing and lease.seats.get(each.id):
                    found.setdefault(name, {})[each.id] = 0
        return found

    def pop_lapsed_features(self) -> set[str]:
        """Return the features whose lease has ended, along with each `ttl` from this process.

        This works in any pool.
        """
        now = self._context.now()
        promised = self._promised_s
        due = [feature for feature, end_s in promised.items() if end_s < now]
        lapsed = {name for name in due if self.seconds_left(name) == 0 and promised[name] < now}
        for feature in lapsed:
            del promised[feature]
        return lapsed

    def _is_kept_by_parent(self, feature: str) -> bool:
        seats = self._context.state.table.features.get(feature)
        if seats is None or seats.is_unlimited:
            return True
        if seats.deployed <= self.count_kept(feature):
            return True
        # Under a cap, a site counts the seats of an uncounted license, but nobody else needs them.
        found = self.features().get(feature)
        return found is not None and any(c.licensed == UNCOUNTED_SEATS for c in found.classes)

    def count_kept(self, feature: str) -> int:
        """Return how many seats the parent has promised to keep for the site."""
        lease = self.uplink.leases.get(feature)
        return 0 if lease is None else sum(lease.kept.values())

    def list_overdrawn(self) -> Set[str]:
        """Return the features with more seats in service than the parent keeps for the site."""
        state = self._context.state
        uplink = self.uplink
        key = uplink.accepted, state.pool_day, self.clock.is_up_to_date
        if key != self._surveyed:
            self._surveyed = key
            features = state.table.features
            self._overdrawn = set(filter(self._is_overdrawn, features))
            if (age_s := self.clock.age_s()) is not None:
                began_s = self._context.now() - age_s
                for name in features.keys() - self._overdrawn:
                    self._covered_s[name] = began_s + uplink.length_for(name)
        elif self._overdrawn:
            self._overdrawn = set(filter(self._is_overdrawn, self._overdrawn))
        return self._overdrawn

    def _is_overdrawn(self, feature: str) -> bool:
        seats = self._context.state.table.features.get(feature)
        # Holders of a feature that has expired or was removed go on, as they do at the parent.
        is_licensed = seats is not None and seats.status is CodeStatus.VALID
        return is_licensed and not self._is_kept_by_parent(feature)

    def covered_until_s(self, feature: str) -> float:
        """Return the end of the last lease that this process saw cover all seats in service."""
        return self._covered_s.get(feature, -math.inf)

    def note_awaited_answer(self) -> None:
        """Record since when the site has been waiting for its parent, if it is."""
        uplink = self.uplink
        if uplink.serial > uplink.accepted != self._awaited[0]:
            self._awaited = uplink.accepted, self._context.now()

    def check_can_grant(
        self, feature: str, product: Product | None, *, is_holder: bool
    ) -> Problem | None:
        """Return a denial if the lease does not allow new checkouts of a feature now.

        If the site has too many seats, new requests find none. A client that holds or has booked
        its seats gets a temporary error instead, because `no_seats` would make it give them up.
        """
        left_s = self.seconds_left_for(feature, product)
        if left_s is None:
            error = self.unconfirmed_lease_error()
            if self._is_kept_by_parent(feature):
                return error
            summary = (
                f"the site {self.uplink.connection.site} has more seats in service than the "
                f"{self.count_kept(feature)} that its parent pool has for it, and grants none "
                "until the excess is checked in"
            )
            error.detail = detail = f"{feature}: {summary}"
            if is_holder or self._lease_left_s(feature, math.inf) is None:
                return error
            self._denied_for_excess.add(feature)
            return Problem(409, DenialCode.NO_SEATS, detail, cause=SITE_EXCESS, summary=summary)
        if left_s:
            return self._check_renewal(feature if product is None else product.feature, feature)
        uplink = self.uplink
        reason = f": {uplink.error}" if uplink.error else ""
        summary = (
            f"the lease of the site {uplink.connection.site} has ended, and its parent pool "
            f"{uplink.connection.parent} has not renewed it{reason}"
        )
        detail = f"{feature}: {summary}"
        return Problem(403, DenialCode.NOT_LICENSED, detail, cause=SITE_LEASE, summary=summary)

    def pop_ended_excess(self) -> set[str]:
        """Return the features whose excess has caused a denial, and has ended since."""
        ended = set(filter(self._is_kept_by_parent, self._denied_for_excess))
        self._denied_for_excess -= ended
        return ended

    def closed_site_error(self, feature: str) -> Problem:
        """Build the denial of a site that is leaving its parent, or has left."""
        link = self.uplink.connection
        summary = f"the site {link.site} is closed: use the parent pool {link.parent}"
        detail = f"{feature}: {summary}"
        return Problem(403, DenialCode.NOT_LICENSED, detail, cause=SITE_LEASE, summary=summary)

    def _check_renewal(self, *names: str) -> Problem | None:
        """Return a denial if, since the last contact, a code for the parent alone has started."""
        uplink = self.uplink
        for name in names:
            day = uplink.catalog.refused_from.get(name)
            if day is not None and day <= self._context.state.pool_day:
                summary = (
                    f"not available at the site {uplink.connection.site}, because since {day} its "
                    "license has a limit that only the parent pool can count"
                )
                detail = f"{name}: {summary}; use the parent pool {uplink.connection.parent}"
                code = DenialCode.NOT_LICENSED
                return Problem(403, code, detail, cause=SITE_LEASE, summary=summary)
        return None

    def unconfirmed_lease_error(self) -> Problem:
        """Build the error that makes a client try another server, or try again."""
        connection = self.uplink.connection
        detail = (
            f"{self._context.name} is waiting for the parent pool {connection.parent} to confirm "
            f"the lease of the site {connection.site}"
        )
        return Problem(503, DenialCode.RECOVERING, detail, cause=SITE_LEASE, retry_after=_RETRY_S)

    def explain_missing_feature(self, feature: str) -> Problem | None:
        """Return a denial for a feature that the site does not have because of its parent."""
        uplink = self.uplink
        if not uplink.accepted:
            return self.unconfirmed_lease_error()
        if (reason := uplink.catalog.refused.get(feature)) is None:
            return None
        summary = f"not available at the site {uplink.connection.site}, because {reason}"
        detail = f"{feature}: {summary}; use the parent pool {uplink.connection.parent}"
        return Problem(403, DenialCode.NOT_LICENSED, detail, cause=SITE_LEASE, summary=summary)

    def explain_shortage(self, feature: str, count: int) -> str:
        """Return the end of a `no_seats` denial, which says why the site did not get more."""
        uplink = self.uplink
        found = self.features().get(feature)
        site = uplink.connection.site
        parent = uplink.connection.parent
        seats = self._context.state.table.features.get(feature)
        leased = seats.entitled if seats and not seats.is_unlimited else 0
        if found is not None and max(count, 1 + leased) > found.limits.cap:
            return f"; the site {site} may lease at most {found.limits.cap}"
        if uplink.error:
            return f"; the site {site} cannot lease more, because it has no contact with {parent}"
        accepted, since_s = self._awaited
        if accepted == uplink.accepted and self._context.now() - since_s > _SILENT_S:
            return f"; the site {site} is waiting for an answer from its parent pool {parent}"
        return f"; the parent pool {parent} has no more for the site {site}"

    def limit_ttl(self, checkout: LedgerCheckout, ttl_s: float) -> float:
        """Return the time to live for a checkout that has just been granted."""
        fields = decode_trusted_token(checkout.token)
        limit_s = self._vendor_limits().of_checkout(self._context.state, fields)
        left_s = self.seconds_left(checkout.feature, limit_s)
        return floor_to_ms(min(ttl_s, left_s)) if left_s else _LAPSED_TTL_S

    def limit_renewals(self, entries: Iterable[HeartbeatEntry]) -> None:
        """Shorten or withdraw the renewals in a heartbeat, and warn of the lease's end."""
        limits = self._vendor_limits()
        for entry in entries:
            result = entry.result
            if result.ttl is None:
                continue
            fields = entry.fields
            limit_s = limits.of_checkout(self._context.state, entry.read(entry.current_token))
            left_s = self._lease_left_s(fields.feature, limit_s)
            if left_s is None:
                entry.result = HeartbeatResult(fields.id, "pending", retry_after=_RETRY_S)
            elif not left_s:
                entry.result = HeartbeatResult(
                    fields.id, "lost", code=DenialCode.NOT_LICENSED, cause=SITE_LEASE
                )
            else:
                result.ttl = floor_to_ms(min(result.ttl, left_s))
                length_s = min(limit_s, self.uplink.length_for(fields.feature))
                self._warn_if_ending(result, length_s, left_s)

    def _warn_if_ending(self, result: HeartbeatResult, length_s: float, left_s: float) -> None:
        uplink = self.uplink
        if left_s <= min(WARNING_S, length_s * _WARNING_FRACTION):
            site = f"site {uplink.connection.site}"
            text = f"the {site} has no contact with its parent pool, and its seats end"
            EndWarning(SITE_LEASE, str(uplink.accepted), site, text).add_to(result, left_s)


def floor_to_ms(seconds: float) -> float:
    """Round a time to live down to the precision with which a license proof signs it."""
    return int(seconds * 1000) / 1000
