"""A shortcut for the limited or leveled checkouts of a busy server that find no cached claim.

Most of them need nothing but a commit. Their claim is proposed at once, without the bookkeeping of
the wait queue, which would cost as much as everything else. A request for which this fails
continues in `SeatAcquirer`, like any other.
"""

import asyncio
from dataclasses import dataclass

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.policies.policy import QuotaDemand
from licraft.schema.problems import Problem
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.acquire_request import AcquiredCheckout
from licraft.server.checkout.model.grant_plan import DEFAULT_OPTIONS, GrantKind, GrantPlan
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.seats.grants import GrantManager


@dataclass(eq=False, repr=False)
class DirectClaims:
    """Grants a limited checkout with one commit, if it has to wait for nothing else."""

    _grants: GrantManager
    _admission: AdmissionController
    _responses: ResponseBuilder
    _policy_evaluator: PolicyEvaluator
    _quota_claimer: QuotaClaimer

    def __post_init__(self) -> None:
        self._running: dict[str, asyncio.Event | None] = {}
        """The checkouts whose claims are being committed, with an event if a retry is waiting."""

    async def try_grant(
        self, request: SeatRequest, client: ClientIdentity
    ) -> AcquiredCheckout | Problem | None:
        """Claim quota and grant seats. Return None if the request must take the usual path."""
        id = request.id
        queue = self._grants.queue(request.feature)
        demand = self._find_demand(request, client)
        if (
            demand is None
            or id in self._running
            or (queue.ready and request.count)
            or request.count > self._grants.grantable_seats(queue)
            or queue.turns is not None
            or not (
                self._quota_claimer.claim_cache.has_uncontested_room(request.count, demand)
                or _only_joins_group(demand)
            )
        ):
            return None
        if demand.product is not None:
            queue.set_aside += request.count  # `commit_claim` takes these seats over.
        self._running[id] = None
        self._quota_claimer.pin_claims([id])
        try:
            ldap_generation = self._policy_evaluator.ldap_generation
            effect = await self._quota_claimer.commit_claim(request, demand, (), may_cache=True)
            if isinstance(effect, Problem):
                return effect
            if (
                effect is CommandEffect.DONE
                and ldap_generation == self._policy_evaluator.ldap_generation
            ):
                return self._grant_if_still_admitted(request, client)
            return None
        finally:
            self._quota_claimer.unpin_claims([id])
            if (finished := self._running.pop(id)) is not None:
                finished.set()

    async def wait_for(self, id: str) -> None:
        """Wait until `try_grant` has finished with the checkout `id`, if it is running."""
        if id in self._running:
            finished = self._running[id] = self._running[id] or asyncio.Event()
            await finished.wait()

    def _admit(
        self, request: SeatRequest, client: ClientIdentity, claim_id: str
    ) -> GrantPlan | None:
        if (
            self._policy_evaluator.loading is not None
            or self._responses.check_can_grant() is not None
        ):
            return None
        plan = self._admission.admit(request, client, request.id, DEFAULT_OPTIONS, claim_id)
        return plan if isinstance(plan, GrantPlan) else None

    def _find_demand(self, request: SeatRequest, client: ClientIdentity) -> QuotaDemand | None:
        plan = self._admit(request, client, "")
        return None if plan is None else plan.cacheable_demand(DEFAULT_OPTIONS)

    def _grant_if_still_admitted(
        self, request: SeatRequest, client: ClientIdentity
    ) -> AcquiredCheckout | None:
        id = request.id
        if request.product is not None:
            priced = self._admission.update_price(request, client, DEFAULT_OPTIONS)
            if isinstance(priced, Problem):
                return None
            request = priced
        plan = self._admit(request, client, id)
        if plan is None or plan.kind is not GrantKind.TAKE_UNUSED or plan.groups or plan.new_user:
            return None
        code = self._admission.choose_code(request, DEFAULT_OPTIONS, id)
        details = self._admission.build_token_details(request, code, None, DEFAULT_OPTIONS)
        queue = self._grants.queue(request.feature)
        granted = self._grants.try_grant(queue, id, request.count, client, details)
        return None if granted is None else AcquiredCheckout(request, granted, plan.kind, code=code)


def _only_joins_group(demand: QuotaDemand) -> bool:
    """Return whether a request is leveled, and counts toward no quota for which others may wait."""
    product = demand.product
    if product is None or demand.keys or demand.terms is not None or demand.proofs is not None:
        return False
    return (
        bool(product.claim.group)
        and product.cap is None
        and not (product.claim.keys or product.claim.add_up)
    )
