"""Response bodies for clients: grants, denials with their reasons, and the server list.

Other modules decide whether a request is granted or denied.
"""

from datetime import date
from typing import Final, cast

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.license import CodeStatus
from licraft.core.licenses.license_expiry import UpcomingExpiry
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.pool.server_priority_list import priority_list, priority_list_version
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.core.product_version import covers_version
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.ledger import LedgerCheckout
from licraft.replication.engine import EngineStatus
from licraft.schema.checkouts import Authorization, FeatureCount, HeartbeatAnswer, HeartbeatResult
from licraft.schema.license_proofs import Proof
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerEntry, ServerList
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.util.clock import format_timestamp

UNCOUNTED_HAS_ENDED = (
    "its uncounted license has ended, and seats are granted again when all servers have reported "
    "their use"
)
_VALID: Final = CodeStatus.VALID
"""Cached because looking up an enum member is slow, and every checkout needs this one."""


class ResponseBuilder:
    """Builds the bodies of this server's responses to clients."""

    def __init__(self, server: str, lease: ServerLease, license_manager: LicenseManager) -> None:
        self._server = server
        self._lease = lease
        self._license_manager = license_manager
        self._granted_at = (0, "")
        # The server list is encoded only once, because every checkout response includes it.
        self._servers = cast(ServerList, msgspec.Raw(b"null"))
        self._version = -1
        self._public_url = ""
        self.grace_s = 0.0
        """A copy of `PoolState.job_grace_s`, which every grant and renewal reports."""
        self.site: LeasedSeats | None = None
        """Set if the pool is a site, whose lease limits every response."""

    def refresh_server_list(self, state: PoolState, status: EngineStatus, public_url: str) -> None:
        """Update the cached server list, which clients use for failover, and the grace.

        If there is a `public_url`, it is listed as the URL of every server.
        """
        self.grace_s = state.job_grace_s
        version = priority_list_version(state, status.leader, status.term)
        if version == self._version and public_url == self._public_url:
            return
        places = [
            ServerEntry(p.name, public_url or p.api, "leader" if p.leads else "follower", p.status)
            for p in priority_list(state, status.leader)
        ]
        encoded = msgspec.json.encode(ServerList(version, places))
        self._servers = cast(ServerList, msgspec.Raw(encoded))
        self._version = version
        self._public_url = public_url

    @property
    def server_list(self) -> ServerList:
        """The pool's servers, already encoded for a response."""
        return self._servers

    def find_ttl(self, checkout: LedgerCheckout, ttl_s: float) -> float:
        """Return the time to live of a new grant: the pool's `ttl_s`, or less at a site."""
        return ttl_s if self.site is None else self.site.limit_ttl(checkout, ttl_s)

    def build_grant(self, checkout: LedgerCheckout, ttl_s: float) -> Authorization:
        """Build the response for a granted checkout."""
        feature = checkout.feature
        second = int(checkout.granted_at_s)
        if second != self._granted_at[0]:
            self._granted_at = (second, format_timestamp(checkout.granted_at_s))
        response = Authorization(
            checkout.id,
            checkout.token,
            feature,
            checkout.count,
            self._server,
            ttl_s,
            ttl_s / 3,
            self._granted_at[1],
            self._servers,
        )
        response.grace = self.grace_s
        product = checkout.product
        if product is None and feature in self._license_manager.terms.by_version:
            response.version, response.options = self._license_manager.terms_for_checkout(
                checkout.id, feature
            )
        expiry = self._license_manager.expiry.upcoming_expiry(feature)
        if expiry is not None and self._expires_with(checkout, expiry):
            response.expires = str(expiry.day)
            response.expires_in_days = expiry.days
        if product is not None:
            self._describe_product(response, checkout, product)
        return response

    def add_booked_version(self, response: Authorization, needed: str, entry: str) -> None:
        """Show a job step the version that it needs, if only its booking has the claim on that."""
        if not covers_version(response.version or None, needed):
            response.version, _ = self._license_manager.terms_for_checkout(entry, response.feature)

    def _describe_product(
        self, response: Authorization, checkout: LedgerCheckout, product: Product
    ) -> None:
        """Make a response show the product and its terms, and the units as its price."""
        response.feature = product.feature
        response.count = product.seats
        response.paid = FeatureCount(checkout.feature, checkout.units)
        price = self._license_manager.terms.price_of(checkout.feature, product)
        if price is None:
            return
        code = price.code
        if code.version or price.options:
            response.version = code.version
            response.options = price.options
        expiry = self._license_manager.expiry.upcoming_price_expiry(product.feature)
        if (
            expiry is not None
            and expiry.day == code.expires
            and str(expiry.day) < (response.expires or "~")
        ):
            response.expires = str(expiry.day)
            response.expires_in_days = expiry.days

    def _expires_with(self, checkout: LedgerCheckout, expiry: UpcomingExpiry) -> bool:
        """Return whether a checkout's seats are known to be among those that expire soon."""
        state = self._license_manager.state
        claim = state.quotas.claims.get(checkout.id)
        if claim is not None and any(
            parse_terms(key).expires == str(expiry.day) for key, _ in claim.terms
        ):
            return True
        return expiry.seats >= state.table.features[checkout.feature].entitled

    def build_heartbeat_response(
        self, results: list[HeartbeatResult], version: int, proof: Proof | None
    ) -> HeartbeatAnswer:
        """Build a heartbeat response, with the server list if the client's `version` is stale."""
        servers = self._servers if self._version > version else None
        return HeartbeatAnswer(results, servers, proof, self.grace_s)

    def check_can_grant(self) -> Problem | None:
        """Return a denial if this server cannot grant seats right now, otherwise None."""
        if self._lease.may_grant():
            return None
        if (denial := self.check_can_serve()) is not None:
            return denial
        if not (self._lease.may_return_seats() or self._lease.is_witness):
            left_s = self._lease.recovery_remaining_s()
            detail = (
                f"{self._server} is recovering its list of checkouts and resumes granting in "
                f"{left_s:.0f} s"
            )
            return self.failover_error(DenialCode.RECOVERING, detail, left_s)
        return self.draining_error() if self._lease.draining else None

    def check_can_serve(self) -> Problem | None:
        """Return an error if this server can neither renew checkouts nor run admin commands.

        Otherwise return None.
        """
        name = self._server
        lease = self._lease
        if lease.stopping:
            return self.failover_error(DenialCode.DRAINING, f"{name} is stopping")
        if lease.leaving:
            return self.failover_error(
                DenialCode.DRAINING, f"{name} is being removed from the pool"
            )
        if not lease.is_valid():
            reason = (
                lease.health_monitor.out_of_service_reason()
                or "it cannot reach a majority of the pool"
            )
            detail = f"{name} does not hold its lease: {reason}"
            denial = self.failover_error(DenialCode.NO_QUORUM, detail)
            denial.cause = lease.health_monitor.out_of_service_cause() or None
            return denial
        return None

    def draining_error(self) -> Problem:
        """Build the error returned by a witness, or by a server that is being drained."""
        what = "a witness and holds no seats" if self._lease.is_witness else "being drained"
        return self.failover_error(
            DenialCode.DRAINING, f"{self._server} is {what}: try another server"
        )

    def recount_error(self) -> Problem:
        """Build the retryable error for a request that has waited too long for a recount."""
        detail = "the pool is still counting existing checkouts toward its limits: try again"
        return self.failover_error(DenialCode.NO_QUORUM, detail)

    def commit_error(self) -> Problem:
        """Build the retryable error for a command whose outcome this server has not learned."""
        detail = f"{self._server} cannot commit to the Raft log right now"
        return self.failover_error(DenialCode.NO_QUORUM, detail)

    def failover_error(self, code: DenialCode, detail: str, retry_after_s: float = 1.0) -> Problem:
        """Build a 503 (or 429) error that makes the client retry at another server."""
        status = 429 if code is DenialCode.OVERLOADED else 503
        return Problem(status, code, detail, retry_after=retry_after_s, servers=self._servers)

    def unit_of(self, feature: str) -> str:
        """Return what messages call a seat of a feature."""
        return self._license_manager.terms.unit_of(feature)

    def build_denial(self, code: DenialCode, seats: FeatureSeats) -> Problem:
        """Build the denial of an admitted request, for any reason but a lack of seats."""
        if code is DenialCode.OVERLOADED:
            summary = "too many requests are waiting on this server"
            denial = self.failover_error(code, f"{seats.feature}: {summary}")
            denial.summary = summary
            return denial
        if code is DenialCode.INVALID_REQUEST:
            return self.duplicate_id_error()
        detail = f"{self._server} timed out while granting the seats"
        return self.check_can_grant() or self.failover_error(code, detail)

    def duplicate_id_error(self) -> Problem:
        """Build the error for a request whose id was already used by a different request."""
        return Problem(400, DenialCode.INVALID_REQUEST, "another request used this id", field="id")

    def unknown_feature_error(self, feature: str, state: PoolState) -> Problem:
        """Build the error for a request that names a feature that the pool does not have."""
        if self.site is not None and (denial := self.site.explain_missing_feature(feature)):
            return denial
        names = state.table.features.keys() | self._license_manager.terms.prices.keys()
        known = ", ".join(sorted(names)[:20]) or "none: no license is installed"
        detail = f"no feature {feature!r} in this pool; it has {known}"
        cause = None if state.table.features else "no_license"
        return Problem(404, DenialCode.UNKNOWN_FEATURE, detail, field="feature", cause=cause)

    def check_license(self, seats: FeatureSeats, version: str | None) -> Problem | None:
        """Return a denial if the license does not cover the feature at `version`."""
        feature = seats.feature
        newest = seats.version
        if seats.status is not _VALID:
            return build_feature_denial(
                403, DenialCode.NOT_LICENSED, feature, explain_license_status(seats)
            )
        if (covered := covers_version(newest, version)) is None:
            detail = (
                f"{feature} is licensed up to version {newest}, which cannot be compared with "
                f"{version}: request a version in the same format"
            )
        elif not covered:
            detail = f"{feature} is licensed up to version {newest}, not {version}"
        elif not self._license_manager.is_verified(feature):
            summary = f"{self._server} cannot verify its license code"
            return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary)
        else:
            return None
        return Problem(403, DenialCode.NOT_LICENSED, detail)


def explain_license_status(seats: FeatureSeats) -> str:
    """Explain why the feature's license code grants no seats."""
    return explain_code_status(seats.status, seats.starts, seats.expires)


def explain_code_status(status: CodeStatus, starts: date | None, expires: date | None) -> str:
    """Explain why a license code with these dates is not valid."""
    match status:
        case CodeStatus.EXPIRED:
            return f"its license expired on {expires}; ask the vendor for a new code"
        case CodeStatus.NOT_STARTED:
            return f"its license starts on {starts}"
        case CodeStatus.OTHER_POOL:
            return (
                "its license code is bound to another pool; for a new code, send the vendor the "
                "output of `licraft license request`"
            )
        case CodeStatus.BAD_SIGNATURE:
            return "its license code is not signed by a trusted vendor"
        case CodeStatus.CANCELED:
            return "the vendor has canceled its license"
        case CodeStatus.REMOVED:
            return "it is no longer in the license file"
        case _:
            return f"its license code is {status}"
