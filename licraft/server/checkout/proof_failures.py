"""Alerts about applications that asked for a license proof and got seats without one.

Such an application checks its seats in again and does not start, so no denial records the failure.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from licraft.alerts.alerts import make_alert
from licraft.licensing.codes import vendor_of
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.license_proofs import parse_vendor_fingerprints
from licraft.schema.pool import Concern
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.context import ServerContext
from licraft.server.license.manager import LicenseManager

ALERT_CODE = "proof_failed"
MAX_FAILURES = 20
_UNBOUND_RETENTION_S = 86_400.0
_RETENTION_S = 3600.0
"""The other causes can also be fixed by replacing the application, which the pool cannot see."""
_MAX_QUOTED_CHARS = 100


@dataclass(frozen=True, slots=True)
class _Failure:
    request: CheckoutRequest
    host: str
    at_s: float


class ProofFailures:
    """Remembers the latest requests that the license cannot prove, until it can."""

    def __init__(
        self, context: ServerContext, license_manager: LicenseManager, pricing: Pricing
    ) -> None:
        self._context = context
        self._license_manager = license_manager
        self._pricing = pricing
        self._failures: dict[tuple[str, tuple[str, ...]], _Failure] = {}
        """The last failure for each feature and set of vendor keys, oldest first."""
        self.has_occurred = False

    def record(self, request: CheckoutRequest) -> None:
        """Note that a request with a nonce was granted without a proof."""
        self.has_occurred = True
        needed = CheckoutRequest(
            request.feature,
            request.count,
            version=request.version,
            options=request.options,
            nonce=request.nonce,
        )
        key = request.feature, parse_vendor_fingerprints(request.nonce or "")
        host = request.client.host[:_MAX_QUOTED_CHARS] if request.client else ""
        self._failures.pop(key, None)
        self._failures[key] = _Failure(needed, host, self._context.now())
        if len(self._failures) > MAX_FAILURES:
            del self._failures[next(iter(self._failures))]

    def current_alerts(self) -> Iterator[Concern]:
        """Yield an alert for each recent failure that would happen again, and forget the others."""
        for key, failure in sorted(self._failures.items()):
            cause = self._find_cause(failure.request)
            retention_s = _UNBOUND_RETENTION_S if cause == "unbound" else _RETENTION_S
            if cause and self._context.now() < failure.at_s + retention_s:
                yield self._build_alert(failure, cause)
            else:
                self._failures.pop(key, None)

    def _find_cause(self, request: CheckoutRequest) -> str:
        """Return why a request gets no proof, or "" if it gets one or has no license at all."""
        terms = self._license_manager.terms
        prices = terms.licensed_prices(request.feature)
        codes = [*terms.valid_codes(request.feature), *(price.code for price in prices)]
        if not codes or self._pricing.can_prove(request):
            return ""
        if self._pricing.can_prove(replace(request, version=None, options=UNSET)):
            return "terms"
        vendors = parse_vendor_fingerprints(request.nonce or "")
        signers = {vendor_of(code, self._license_manager.vendor_keys) for code in codes}
        return "other_vendor" if vendors and signers.isdisjoint(vendors) else "unbound"

    def _build_alert(self, failure: _Failure, cause: str) -> Concern:
        state = self._context.state
        feature = failure.request.feature
        where = f" (last on {failure.host})" if failure.host else ""
        source = f" from the parent pool {state.uplink.connection.parent}" if state.uplink else ""
        text = (
            f"{feature}: applications are refused for lack of a license proof{where}, because "
            f"{_explain_cause(failure.request, cause)}: send the application's vendor the output "
            f"of `licraft license request`{source}, and install the new license"
        )
        return make_alert(
            ALERT_CODE,
            text,
            feature,
            cause=cause,
            host=failure.host,
            sequence=state.license.sequence,
            reported_by=self._context.name,
        )


def _explain_cause(request: CheckoutRequest, cause: str) -> str:
    if cause == "unbound":
        return "the license is not bound to the pool's key"
    if cause == "terms":
        version = [f"version {request.version}"] if request.version else []
        needed = ", ".join([*version, *(request.options or ())])
        return f"no bound code of their vendor covers {needed[:_MAX_QUOTED_CHARS]}"
    vendors = parse_vendor_fingerprints(request.nonce or "")
    keys = " or ".join(key for key in vendors if re.fullmatch("[0-9a-f]{16}", key))
    return f"the license is not signed with their vendor key {keys}".rstrip()
