"""The usage statement, which a pool signs for its vendor (`GET /v1/usage/statement`).

A statement has no free text, so it cannot contain the name of a user or a machine.
"""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

STATEMENT_VERSION = 1
MONTH_PATTERN = r"^2[0-9]{3}-(0[1-9]|1[0-2])$(?!\n)"
OTHER_VERSIONS = "other"

GAP_DESCRIPTIONS = {
    "month_not_finished": "the month was not over, so the statement is provisional",
    "no_log": "the usage log does not reach back this far: the pool is new or its log was pruned",
    "log_file_missing": "files of the usage log were deleted",
    "log_damaged": "parts of the usage log cannot be read",
    "log_unwritable": "the usage log could not be written, so its latest events may be missing",
    "events_dropped": "events were dropped before they reached the usage log",
    "server_down": "a server was down or restarted, and events may have been lost",
    "server_removed": "a server was removed from the pool",
    "server_unreachable": "a server was unreachable, so its latest events may be missing",
    "restored": "the pool was restored, and all earlier usage comes from the backup",
    "checkouts_estimated": "the log has no exact start or last heartbeat for some checkouts",
    "license_unknown": "the log does not show the licensed number for all of this time",
    "license_corrected": "a file with too few seats was soon replaced, and is disregarded",
    "site_no_log": "a site's usage log does not reach back this far: it is new or was pruned",
    "site_not_uploaded": "a site has not uploaded its usage for this time",
    "site_replaced": "a site was restored or replaced, and its earlier pool's usage is unknown",
    "site_written_off": "a site's seats were written off while it could still use them",
    "site_removed": "a site was removed before its lease had ended",
    "features_omitted": "features were left out on request",
}
"""The kinds of gaps. Later releases may add more."""


class StatementGap(Struct, frozen=True):
    """A reason why the figures of a usage statement may be incomplete."""

    kind: str
    """The cause, as a code; later releases may add more."""
    begin: str
    """The start of the affected time, in UTC."""
    end: str
    """The end of the affected time, in UTC."""
    count: int = 1
    """How many events, lines, checkouts, features or incidents it concerns."""


class LicensedPeriod(Struct):
    """The licensed seats of a feature, from a point in time until the next period."""

    since: str
    """When this number began to apply, in UTC."""
    seats: int | None
    """The licensed seats, without overdraft; null if uncounted or unknown."""
    uncounted: bool
    """Whether the feature had no limit."""


class StatementProduct(Struct):
    """The use of a product in one month, as far as it was paid with one counted feature."""

    product: str
    """The name of the product."""
    peak: int
    """The most seats of the product in use at one time."""
    seat_hours: float
    """The product's seats multiplied by hours of use."""
    unit_hours: float
    """The product's part of the feature's `seat_hours`."""


class StatementVersion(Struct):
    """The use of one version of an application in one month."""

    product: str
    """The product that was paid with the feature; empty for checkouts of the feature itself."""
    version: str
    """The version in the requests; empty if none, or `other` if it is rare or has unknown words."""
    seat_hours: float
    """The version's part of the feature's `seat_hours`."""


class StatementFeature(Struct):
    """The use of a feature in one month. For a feature that pays for products, seats are units."""

    feature: str
    """The feature's name."""
    licensed: list[LicensedPeriod]
    """The licensed seats at the start of the month, and each change."""
    peak: int
    """The most seats in use at one time."""
    seat_hours: float
    """Seats multiplied by hours of use."""
    peak_above: int
    """The most seats in use above the number licensed at the time."""
    seat_hours_above: float
    """The part of `seat_hours` above the licensed number."""
    products: list[StatementProduct]
    """The products that were paid with this feature."""
    named_places: int | UnsetType = UNSET
    """The most named-user places that were licensed in the month."""
    versions: list[StatementVersion] | UnsetType = UNSET
    """The versions that ran, the most used first; omitted if no request gave one."""


class MonthlyUsage(Struct):
    """The part of a statement that is computed from the usage log."""

    features: list[StatementFeature]
    gaps: list[StatementGap]


class UsageStatement(Struct):
    """A pool's usage in one calendar month (UTC)."""

    version: int
    """The version of the statement's format."""
    pool: str
    """The name of the pool."""
    pool_key: str
    """The public key of the pool."""
    instance: str
    """The pool's instance ID, which changes with each restore."""
    month: str
    """The calendar month, in UTC."""
    created: str
    """When the statement was computed, in UTC."""
    previous: str
    """The hash of the previous month's statement, as given in the request; may be empty."""
    features: list[StatementFeature]
    """The features that were licensed or used in the month, unless left out on request."""
    gaps: list[StatementGap]
    """The reasons why the figures may be incomplete."""

    @property
    def is_provisional(self) -> bool:
        """Whether it was written before the end of its month."""
        return any(gap.kind == "month_not_finished" for gap in self.gaps)


class SignedStatement(Struct):
    """A usage statement with the signature of the pool's key."""

    statement: UsageStatement
    """The signed content."""
    signature: str
    """The Ed25519 signature of the pool's key, in base64url."""


def add_months(month: str, count: int) -> str:
    """Return the month that is `count` months after a month such as `2026-11`."""
    year, number = divmod(int(month[:4]) * 12 + int(month[5:]) - 1 + count, 12)
    return f"{year:04}-{number + 1:02}"
