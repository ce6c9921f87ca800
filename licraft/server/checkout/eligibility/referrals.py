"""Referrals: the denials with which a site sends a client on to its parent pool."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.policies.site_rules import COMPANY_WIDE, RESERVED_AT_PARENT
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest
from licraft.schema.problems import PREFER_REFERRAL, SITE_LEASE, Problem
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.events.denials import DenialTracker
from licraft.server.license.manager import LicenseManager

_Request = TypeVar("_Request", CheckoutRequest, CheckoutsRequest)
_Grant = TypeVar("_Grant")
_Result = tuple[int, _Grant | Problem]
_Outcome = _Result[_Grant] | Awaitable[_Result[_Grant]]

_REFERABLE_CODES = (
    DenialCode.NO_SEATS,
    DenialCode.NOT_LICENSED,
    DenialCode.EXCLUDED,
    DenialCode.UNKNOWN_FEATURE,
)
"""Not `limit_reached`: the parent counts personal limits separately, and would grant more."""


@dataclass(eq=False, repr=False)
class ParentReferrals:
    """Marks the denials of checkouts that the parent may grant. Other pools mark nothing."""

    _responses: ResponseBuilder
    _policy_evaluator: PolicyEvaluator
    _license_manager: LicenseManager
    _denials: DenialTracker

    def check_out(
        self, checkout: Callable[[_Request], _Outcome[_Grant]], request: _Request
    ) -> _Outcome[_Grant]:
        """Call `checkout`, and mark its denial."""
        outcome = checkout(request)
        if self._responses.site is None:
            return outcome
        if isinstance(outcome, tuple):
            return self._mark(request, outcome)
        return self._await_and_mark(request, outcome)

    def apply_preference(
        self, checkout: Callable[[_Request], _Outcome[_Grant]], request: _Request, prefer: str
    ) -> _Outcome[_Grant]:
        """Call `checkout`. A client that `prefer`s a referral does not wait for it in the queue."""
        is_wanted = request.wait and PREFER_REFERRAL in map(str.strip, prefer.lower().split(","))
        if is_wanted and (self._needs_parent(request) or self._has_reservation(request)):
            return self._refer_or_wait(checkout, request)
        return checkout(request)

    async def _refer_or_wait(
        self, checkout: Callable[[_Request], _Outcome[_Grant]], request: _Request
    ) -> _Result[_Grant]:
        outcome = checkout(structs.replace(request, wait=0.0))
        status, response = outcome if isinstance(outcome, tuple) else await outcome
        if isinstance(response, Problem) and request.client:  # The request goes on, here or there.
            if isinstance(request, CheckoutRequest):
                self._denials.discard_refusals(request.client, {request.feature: request.count})
            else:
                self._denials.discard_refusals(request.client, request.features)
        if not isinstance(response, Problem) or response.use_parent:
            return status, response
        outcome = checkout(request)
        return outcome if isinstance(outcome, tuple) else await outcome

    async def _await_and_mark(
        self, request: _Request, outcome: Awaitable[_Result[_Grant]]
    ) -> _Result[_Grant]:
        return self._mark(request, await outcome)

    def _mark(self, request: _Request, result: _Result[_Grant]) -> _Result[_Grant]:
        status, denial = result
        if not isinstance(denial, Problem) or denial.code not in _REFERABLE_CODES:
            return result
        if denial.code == DenialCode.NO_SEATS and self._has_reservation(request):
            detail = f"{denial.detail}; the seats reserved for you stay in the parent pool"
        elif denial.cause == SITE_LEASE or self._needs_parent(request):
            detail = denial.detail
        else:
            return result
        servers = self._responses.server_list
        return status, structs.replace(denial, detail=detail, use_parent=True, servers=servers)

    def _needs_parent(self, request: _Request) -> bool:
        """Return whether some way to serve a request is counted for the whole company."""
        site = self._responses.site
        if site is None:
            return False
        for feature in self._list_features(request):
            denial = self._policy_evaluator.check_access(feature, request.client)
            if feature in site.uplink.catalog.refused or (denial and denial.say == COMPANY_WIDE):
                return True
        return False

    def _has_reservation(self, request: _Request) -> bool:
        features = self._list_features(request)
        return any(
            self._policy_evaluator.find_rule(RESERVED_AT_PARENT, f, request.client)
            for f in features
        )

    def _list_features(self, request: _Request) -> list[str]:
        """Return the features that a request names, and those that could pay for them."""
        if isinstance(request, CheckoutRequest):
            names = [request.feature, *(request.alternatives or ())]
        else:
            names = list(request.features)
        terms = self._license_manager.terms
        products = (name for name in names if name in terms.prices)
        return names + [p.price.paid_with for name in products for p in terms.licensed_prices(name)]
