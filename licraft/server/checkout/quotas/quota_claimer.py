"""Committing and releasing the quota claims that checkouts need (see `core.seats.quota`).

Quota counters are replicated, and a claim is committed before its seats are granted, so no failure
can cause a limit to be exceeded. A checkout needs a claim only in these cases:

* A limit or a reservation applies.

* The client needs a newer product version than the oldest licensed one.

* The client needs a license proof, and the pool can give one for only some of its seats.

* The seats pay for a product that has a cap or is leveled.

A busy server reuses claims on limits, so that most checkouts need no commit (see `claim_cache`).
"""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice

from msgspec import structs

from licraft.core.command_outcomes import CommandEffect, CommandOutcome
from licraft.core.counting.admission import (
    Quota,
    count_others,
    find_shortage,
    iter_quotas,
)
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.supply import limit_to_terms
from licraft.core.licenses.license_terms import count_choosable_seats
from licraft.core.log.commands import ClaimQuota, Command, EndClaims, RenameClaim
from licraft.core.log.events import CheckoutMoved
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.core.prices import ProductDemand
from licraft.core.product_version import count_too_old_versions, covers_version
from licraft.core.rules.quota import find_unknown_quota
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import (
    is_step_checkout,
)
from licraft.core.seats.quota import QuotaClaim
from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.policies.policy import QuotaDemand
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.named_users import restrict_terms
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.grant_plan import Takeover
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.claim_cache import ClaimCache, is_cached_claim_id
from licraft.server.checkout.quotas.missing_claims import MissingClaim, MissingClaimFinder
from licraft.server.checkout.quotas.product_quotas import (
    find_product_demand,
    satisfies_product_demand,
)
from licraft.server.checkout.quotas.quota_denials import QuotaDenials
from licraft.server.checkout.quotas.scan_triggers import SCAN_BATCH_SIZE, ScanTriggers
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter, CodeSelector
from licraft.server.license.manager import LicenseManager
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.seats.checkout_ownership import find_client_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.transfer import propose_seat_transfer

RECOUNT_TIMEOUT_S = 4.0
"""How long to wait for all servers to count their existing checkouts toward the quotas."""
_MAX_COUNTERS_PER_COMMAND = 5_000
"""A soft limit on the number of quota counters that one command refers to."""
_RESCAN_INTERVAL_S = 0.5
"""The least time between the starts of two scans for missing claims, after the first."""
_PEER_CLAIM_TIMEOUT_S = 2.0
_NO_CLAIM = QuotaClaim((), "", 0)


class QuotaClaimer:
    """Commits, backfills and releases the quota claims for this server's checkouts."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        responses: ResponseBuilder,
        proof_signer: ProofSigner,
        code_selector: CodeSelector,
        license_manager: LicenseManager,
    ) -> None:
        self._license_manager = license_manager
        self._context = context
        self._grants = grants
        self._policy_evaluator = policy_evaluator
        self._responses = responses
        self.denials = QuotaDenials(context, grants, policy_evaluator, responses, proof_signer)
        self._code_selector = code_selector
        self._pinned: dict[str, int] = {}
        self._releasing: set[str] = set()
        """The ids whose claims are being released. A new checkout with such an id needs a new
        claim.
        """
        self._unsent_releases: list[str] = []
        self.claim_cache = ClaimCache(context, grants, policy_evaluator, self._has_checkout)
        self.scan_triggers = ScanTriggers()
        self.missing_claims = MissingClaimFinder(
            context,
            grants,
            policy_evaluator,
            code_selector,
            license_manager,
            self.claim_cache,
            self.scan_triggers.missing,
        )
        self._is_ledger_counted = False
        """Whether every checkout from before the cached claims were last reset has its own claim.
        Until then, one of the forgotten cached claims may be all that counts it.
        """
        self._rescan_timer = IntervalTimer(_RESCAN_INTERVAL_S)
        self._is_backfill_scan_finished = False
        self._is_full_scan = True
        self._is_scan_partial = False
        """Whether the backfill scan has run during a recovery, so that it may miss checkouts."""
        self._pending_own_claims: asyncio.Future[CommandOutcome] | None = None
        self._backfill_scan: Iterator[list[MissingClaim | None]] = iter(())
        self._stale_claim_scan: Iterator[str] = iter(())
        self._pending_backfill: asyncio.Future[CommandOutcome] | None = None
        self._pending_release: asyncio.Future[CommandOutcome] | None = None
        """The latest release command. As with backfills, the next scan waits until it has been
        applied.
        """

    @property
    def _state(self) -> PoolState:
        return self._context.state

    def required_claim(
        self, request: SeatRequest, code_filter: CodeFilter, claim_id: str = ""
    ) -> QuotaDemand | None:
        """Return the quota claim that the request needs, or None if it needs none.

        Also return None if the committed claim `claim_id` is already sufficient.
        """
        demand = self._policy_evaluator.quota_demand(
            request.feature, request.client, request.product_name
        )
        if code_filter.terms:  # A site's seats are unreserved ones, and limits are for people.
            reserved = self._policy_evaluator.active_reservations(request.feature)
            demand = QuotaDemand((reserved[-1][0],), (), reserved) if reserved else None
        seats = self._state.table.features.get(request.feature)
        version = request.version
        if (
            version is not None
            and seats is not None
            and count_too_old_versions(seats.versions, version)
        ):
            demand = replace(demand or QuotaDemand(), version=version)
            # Its seats could also serve a reservation of an older version.
            demand = self._add_version_reservations(request.feature, demand)
        selection = self._code_selector.select(request.feature, code_filter)
        if selection.needs_claim and request.count:
            proofs = selection.provable.seats if selection.provable else None
            user = request.client.user if request.client else ""
            terms = restrict_terms(self._state, request.feature, user, selection, request.count)
            demand = replace(demand or QuotaDemand(), proofs=proofs, terms=terms)
            if terms and seats and demand.reserved:
                demand = self._add_version_reservations(request.feature, demand)
        if request.product is not None:
            product = find_product_demand(
                request, self._state, self._license_manager.terms, self._policy_evaluator
            )
            if demand is not None and not request.count:
                demand = QuotaDemand(demand.keys)  # Its units may rise when another member ends.
            if product is not None:
                demand = (
                    replace(demand, product=product) if demand else QuotaDemand(product=product)
                )
        if demand is not None and claim_id and self.has_claim(claim_id, request.count, demand):
            return None
        return demand

    def _add_version_reservations(self, feature: str, demand: QuotaDemand) -> QuotaDemand:
        found = self._policy_evaluator.find_version_reservations(feature, 1)
        return replace(demand, newer=tuple(found), newer_positions=tuple(found.values()))

    def build_claim(
        self, request: SeatRequest, demand: QuotaDemand, old_ids: Sequence[str] = ()
    ) -> ProposedClaim:
        """Return the claim that replaces those of `old_ids`, for a commit or for a dry run."""
        state = self._state
        claim = ProposedClaim(
            request.feature,
            request.count,
            request.id,
            instead_of=old_ids[0] if old_ids else "",
            also_instead_of=tuple(old_ids[1:]),
            policy=state.quotas.policy,
            keys=demand.keys,
            limits=demand.limits,
            reserved=demand.reserved,
            newer=demand.newer,
            newer_positions=demand.newer_positions,
            sequence=state.license.sequence if demand.terms or demand.product else 0,
            version=demand.version,
            proofs=demand.proofs,
            product=demand.product,
        )
        if demand.terms is None:
            return claim
        return limit_to_terms(state, claim, demand.terms, count_others(state, claim))

    def could_lease_enough(self, request: SeatRequest, demand: QuotaDemand) -> bool:
        """Return whether this pool is a connected site whose lease could grow to fit a request."""
        site = self._responses.site
        feature = site.features().get(request.feature) if site and not site.uplink.error else None
        if feature is None or request.count > feature.max_seats:
            return False
        is_proved = demand.proofs is not None
        fitting = [
            (each.terms, each.licensed)
            for each in feature.classes
            if covers_version(each.code.version, demand.version or None)
            and (demand.terms is None or each.terms in demand.terms.eligible)
            and (each.code.pool_key or not is_proved)
        ]
        return request.count <= count_choosable_seats(fitting, proved=is_proved)

    def must_await_recount(self, request: SeatRequest, demand: QuotaDemand) -> bool:
        """Return whether the counters that would decide a claim are still incomplete."""
        return find_unknown_quota(self._state, self.build_claim(request, demand)) is not None

    def has_claim(self, id: str, count: int, demand: QuotaDemand) -> bool:
        """Return whether the checkout `id` has a sufficient claim of its own, or a cached one."""
        if self.claim_cache.covers(id, count, demand):
            return True
        claim = self._state.quotas.claims.get(id, _NO_CLAIM)
        is_own = self._context.name in claim.servers and id not in self._releasing
        return is_own and _claim_satisfies_demand(claim, demand)

    def has_joined(self, request: SeatRequest) -> bool:
        """Return whether a leveled request is a member of its group, so that it is paid for."""
        id = request.id
        member = request.member
        if member is None or id in self._releasing or id not in self._state.quotas.claims:
            return False
        claim = self._state.quotas.claims[id]
        return self._context.name in claim.servers and satisfies_product_demand(
            claim, ProductDemand(member)
        )

    def is_claimed_elsewhere(self, id: str) -> bool:
        """Return whether there is a claim with this ID that this server has no part in."""
        claim = self._state.quotas.claims.get(id)
        return claim is not None and self._context.name not in claim.servers

    async def catch_up(self) -> None:
        """Wait until this server has applied all claims and releases that are already committed."""
        await wait_for_outcome(self._submit(EndClaims(self._context.name, ())))

    async def wait_for_terms(self, seat: LedgerCheckout) -> None:
        """Wait until this server knows the code of a seat that a peer may just have granted.

        The claim decides which options the response shows, and the peer can apply it earlier.
        """
        has_claim = not is_step_checkout(seat.id)
        if has_claim and seat.feature in self._license_manager.terms.different_options:
            await self._context.wait_until(
                lambda: seat.id in self._state.quotas.claims, _PEER_CLAIM_TIMEOUT_S
            )

    def is_releasing_product(self, ids: Iterable[str]) -> bool:
        """Return whether these checkouts hold a cap or a charge that is worth waiting for.

        It is not on a busy server, whose clients would be slowed down by a second commit.
        """
        claims = self._state.quotas.claims
        return not self.claim_cache.is_busy() and any(
            id in claims and claims[id].product for id in ids
        )

    async def wait_for_releases(self, timeout_s: float) -> None:
        """Wait until the releases that this server has decided on are committed."""
        self._send_releases()
        if self._pending_release is not None:
            await asyncio.wait([self._pending_release], timeout=timeout_s)

    def pin_claims(self, ids: Iterable[str]) -> None:
        """Protect the quota claims of checkouts that are still being acquired.

        The claims are not released as stale until `unpin_claims` is called.
        """
        for id in ids:
            self._pinned[id] = self._pinned.get(id, 0) + 1

    async def commit_claim(
        self,
        request: SeatRequest,
        demand: QuotaDemand,
        old_ids: Sequence[str],
        *,
        may_cache: bool,
    ) -> CommandEffect | Problem:
        """Commit a quota claim, and return the effect of the command.

        The effect is DONE on success, REFUSED if a quota is full, and NONE if the claim cannot be
        decided yet.

        The checkouts `old_ids` end when this one is granted, so their seats count as available.
        If `may_cache` is true, the claim may be a cached claim. For a leveled request, the caller
        must have set its seats aside, and this method takes them over.
        """
        id = request.id
        claim_cache = self.claim_cache
        product = demand.product
        if may_cache and (
            cached := claim_cache.build_claim(id, request.feature, request.count, demand)
        ):
            effect = await self._commit(cached, is_batched=claim_cache.are_claims_sparse())
            if effect is CommandEffect.DONE:
                return effect
            claim_cache.discard(cached.id)
            if isinstance(effect, Problem):
                return effect
            if cached.policy != self._state.quotas.policy:
                return CommandEffect.NONE  # `demand` is from the previous policy.
        is_leveled = product is not None and bool(product.claim.group)
        if demand.terms is not None and self._state.table.features[request.feature].recounts_terms:
            if is_leveled:
                queue = self._grants.queue(request.feature)
                self._grants.end_set_aside(queue, request.count, self._grants.incarnation)
            return CommandEffect.NONE  # The limits would be computed from incomplete counts.
        command = self.build_claim(request, demand, old_ids).to_command(self._context.name)
        return await (self._join_group(command) if is_leveled else self._commit(command))

    async def _join_group(self, command: ClaimQuota) -> CommandEffect | Problem:
        """Commit a leveled claim. Its seats stay set aside until the outcome is known."""
        grants = self._grants
        incarnation = self._grants.incarnation
        queue = grants.queue(command.feature)
        self._send_releases()
        joining = propose_seat_transfer(
            self._context.proposer,
            command,
            lambda _: grants.end_set_aside(queue, command.count, incarnation),
        )
        return await self.await_effect(joining)

    async def _commit(
        self, command: ClaimQuota, *, is_batched: bool = False
    ) -> CommandEffect | Problem:
        submit = self._context.proposer.submit_batched if is_batched else self._submit
        return await self.await_effect(submit(command))

    async def await_effect(
        self, outcome: asyncio.Future[CommandOutcome]
    ) -> CommandEffect | Problem:
        """Wait for a submitted command, and return its effect or a denial that may be retried."""
        done = await wait_for_outcome(outcome)
        return self._responses.commit_error() if done is None else done.effect

    def unpin_claims(self, ids: list[str]) -> None:
        """Undo `pin_claims`, and release the quota claims of checkouts not in the ledger."""
        for id in ids:
            self._pinned[id] -= 1
            if not self._pinned[id]:
                del self._pinned[id]
        self.release_stale_claims(ids)

    def release_stale_claims(self, ids: list[str]) -> None:
        """Release the quota claims of those of the given checkouts that have ended.

        The releases of one event loop iteration are combined into one command.
        """
        claims = self._context.replicated.state.quotas.claims
        for id in ids:
            self.claim_cache.end_use(id)
            if id in claims and id not in self._releasing and self._is_claim_stale(id):
                if not self._unsent_releases:
                    asyncio.get_running_loop().call_soon(self._send_releases)
                self._unsent_releases.append(id)
                self._releasing.add(id)

    def pass_claim_on(
        self, id: str, lingering: LedgerCheckout
    ) -> asyncio.Future[CommandOutcome] | None:
        """Give the claim of the ended checkout `id`, if it has one, to its lingering seat."""
        claim = self._state.quotas.claims.get(id)
        name = self._context.name
        if claim is None:
            return None
        if claim.servers != (name,):
            return self._claim_for_checkouts([lingering])
        return self._submit(RenameClaim(name, id, lingering.id))

    def _send_releases(self) -> None:
        ended = tuple(self._unsent_releases)
        self._unsent_releases = []
        if ended:
            self._pending_release = self._submit(EndClaims(self._context.name, ended))
            self._pending_release.add_done_callback(
                lambda _: self._releasing.difference_update(ended)
            )

    def _submit(self, command: Command) -> asyncio.Future[CommandOutcome]:
        """Submit a command after any unsent releases, so that the log has them in order."""
        self._send_releases()
        return self._context.proposer.submit(command)

    def on_checkout_moved(self, event: CheckoutMoved) -> None:
        """Give a product's checkout a new claim if it has moved here and had to change its ID.

        Its old claim ends with the other client's checkout that has that ID here.
        """
        if event.product is None or event.server != self._context.name:
            return
        checkout = find_client_checkout(self._grants.ledger, event.id, event.client)
        if checkout is not None and checkout.id != event.id and self.can_compute_claims():
            self._claim_for_checkouts([checkout])

    def _claim_for_checkouts(
        self, checkouts: Iterable[LedgerCheckout | None]
    ) -> asyncio.Future[CommandOutcome] | None:
        """Propose the quota claims that existing checkouts are missing, if there are any."""
        found = [
            noted
            for each in checkouts
            if each and (noted := self.missing_claims.find_for_checkout(each))
        ]
        return (
            self._submit(self.missing_claims.build_command(found, complete=False))
            if found
            else None
        )

    # -- cached claims ------------------------------------------------------------------------

    def can_compute_claims(self) -> bool:
        """Return False while a policy that has quotas is being parsed, as after a restart."""
        return self._policy_evaluator.loading is None or not self._state.quotas.policy

    def claim_before_handover(self, id: str) -> None:
        """Propose a claim for a checkout that is about to move away, if it has none of its own."""
        if (cached := self.claim_cache.by_checkout.get(id)) is not None:
            cached.is_closed = True
        if self._state.quotas.policy and self.can_compute_claims():
            self._claim_for_checkouts([self._grants.ledger.get(id)])

    def claim_before_adoption(self, fields: TokenFields) -> Callable[[], None] | None:
        """Propose a claim for a checkout that this server is about to adopt, if it has none.

        When the failed server returns or is reclaimed, its cached claims end, and a recount stops
        waiting for it. Call the result once the outcome of the adoption is known.
        """
        id = fields.id
        if is_step_checkout(id):
            return None
        missing = self.missing_claims.find_for_adoption(fields) or self._find_cached_cover(fields)
        if missing is None:
            return None
        self.pin_claims([id])
        self._submit(self.missing_claims.build_command([missing], complete=False))
        return partial(self.unpin_claims, [id])

    def _find_cached_cover(self, fields: TokenFields) -> MissingClaim | None:
        """Return the claim for a checkout that only a cached claim may be counting."""
        if self._state.quotas.claims.get(fields.id, _NO_CLAIM).keys:
            return None
        demand = self._policy_evaluator.quota_demand(
            fields.feature, fields.client_info, fields.product_name
        )
        if demand is None or not self.claim_cache.cached_counters(demand):
            return None
        return MissingClaim(fields.id, fields.feature, fields.count, demand.keys, None)

    def _return_closed_claims(self) -> None:
        """Release the cached claims that are due, after giving their checkouts their own claims."""
        if _is_command_in_flight(self._pending_own_claims):
            return
        ledger = self._grants.ledger
        returned = []
        covered = []
        for cached in self.claim_cache.close_due_claims():
            checkout = ledger.get(cached.checkout) or ledger.departing.get(cached.checkout)
            if checkout is not None and self.missing_claims.find_for_checkout(checkout):
                covered.append(checkout)
            elif cached.checkout not in self._pinned:
                self.claim_cache.discard(cached.id)
                returned.append(cached.id)
        self.release_stale_claims(returned)
        del covered[_MAX_COUNTERS_PER_COMMAND:]
        if (claims := self._claim_for_checkouts(covered)) is not None:
            self._pending_own_claims = claims
            # Some of the checkouts may end before they have their claims.
            claims.add_done_callback(lambda _: self.release_stale_claims([c.id for c in covered]))

    # -- denials ------------------------------------------------------------------------------

    def predict_denial(
        self, request: SeatRequest, demand: QuotaDemand, old_ids: Sequence[str] = ()
    ) -> Problem | None:
        """Return the denial that a quota claim would get now, or None if it would succeed.

        The checkouts `old_ids` end when this one is granted, so their seats count as available.
        """
        if request.feature not in self._state.table.features:
            return None
        claim = self.build_claim(request, demand, old_ids)
        shortage = find_shortage(self._state, claim)
        return shortage and self.denials.explain(request, demand, shortage)

    def list_quotas(
        self, request: SeatRequest, demand: QuotaDemand, takeover: Takeover
    ) -> list[Quota]:
        """Return the quotas that a request must fit once the checkouts in `takeover` have ended."""
        state = self._state
        claim = self.build_claim(request, demand, takeover.claim_ids)
        if not takeover.leaves_groups:
            return list(iter_quotas(state, claim))
        other_claims = count_others(state, claim)
        # Replacing a member's claim frees no units, so such members end before the commit.
        count = request.count - takeover.group_units
        for freed in takeover.group_claims:
            other_claims.adjust_counters(freed, -1)
            count += freed.count
        for passed in takeover.passed_claims:
            other_claims.adjust_counters(passed, -1)
        claim = replace(claim, count=count)
        if demand.terms is not None:
            claim = limit_to_terms(state, claim, demand.terms, other_claims)
        return list(iter_quotas(state, claim, other_claims))

    def max_claimable_seats(
        self, request: SeatRequest, demand: QuotaDemand, limit: int, takeover: Takeover
    ) -> int:
        """Return the largest seat count, up to `limit`, whose quota claim would succeed now."""

        def refused(count: int) -> bool:
            quotas = self.list_quotas(structs.replace(request, count=count), demand, takeover)
            return any(quota.is_short for quota in quotas)

        is_licensed = request.feature in self._state.table.features
        return bisect_left(range(1, limit + 1), True, key=refused) if is_licensed else 0

    # -- scans --------------------------------------------------------------------------------

    def tick(self) -> None:
        """Add missing quota claims for live checkouts, and release those of ended checkouts."""
        if self._policy_evaluator.loading is not None:
            return  # The previous policy used different quota counters.
        quotas = self._state.quotas
        triggers = self.scan_triggers
        triggers.on_ledger_changed(self._grants.list_ledger_changes())
        licenses = self._license_manager  # A new day and a snapshot also replace its terms.
        generation = self._policy_evaluator.cache_generation
        triggers.compare_inputs((generation, licenses.terms, licenses.vendor_keys))
        if self.claim_cache.reset_if_outdated():
            self._is_ledger_counted = False
            triggers.add(None)
            self._restart_backfill_scan()
        self._return_closed_claims()
        if quotas.groups:
            self.claim_cache.recall_groups_for_waiters()
        is_recounting = quotas.recount_index and self._is_recount_unfinished()
        if quotas.policy or is_recounting or (quotas.groups and not self._is_ledger_counted):
            self._backfill_claims()
        if quotas.claims:
            self._scan_for_stale_claims()

    def _is_recount_unfinished(self) -> bool:
        """Return whether this server has yet to report, or may adopt unreported checkouts."""
        recounted_servers = self._state.quotas.recounted_servers
        return self._context.name not in recounted_servers or any(
            server.status is ServerStatus.DOWN
            and not server.reclaimed
            and server.name not in recounted_servers
            for server in self._state.servers.values()
        )

    def _backfill_claims(self) -> None:
        """Propose a batch of quota claims for checkouts that predate the policy or moved here."""
        if _is_command_in_flight(self._pending_backfill):
            return
        if self._pending_backfill is not None and not _did_command_take_effect(
            self._pending_backfill
        ):
            self._restart_backfill_scan()
        self._pending_backfill = None
        quotas = self._state.quotas
        is_noted = self._context.name in quotas.recounted_servers
        self._is_scan_partial = self._is_scan_partial or self._grants.is_recovering
        if self._is_backfill_scan_finished:
            if not (self._is_ledger_counted or self._is_scan_partial):
                self._is_ledger_counted = True
                self.release_stale_claims(list(filter(is_cached_claim_id, quotas.claims)))
            is_due = not is_noted or self._rescan_timer.start_if_due(self._context.now())
            # A full scan of several batches takes a while to reach the last, so it starts at once.
            is_urgent = self.scan_triggers.missing.has_all and not self._is_full_scan
            size = len(self._grants.ledger) + len(self._state.pool_held)
            if not (is_due or (is_urgent and size >= SCAN_BATCH_SIZE)):
                return
            self._restart_backfill_scan(is_full=not (is_noted and self._is_ledger_counted))
        found: list[MissingClaim] = []
        looked_at = 0
        complete = True
        for part in self._backfill_scan:
            looked_at += len(part)
            found += filter(None, part)
            if (
                looked_at >= SCAN_BATCH_SIZE
                or sum(len(each.keys) for each in found) >= _MAX_COUNTERS_PER_COMMAND
            ):
                complete = False
                break
        self._is_backfill_scan_finished = complete
        is_first = complete and not (is_noted or self._is_scan_partial)
        if found or is_first:
            command = self.missing_claims.build_command(found, complete=is_first)
            self._pending_backfill = self._submit(command)

    def _restart_backfill_scan(self, *, is_full: bool = True) -> None:
        backlog = self.scan_triggers.missing.take()
        only = None if is_full else backlog
        self._is_full_scan = only is None
        self._backfill_scan = self.missing_claims.iter_batches(only)
        self._is_backfill_scan_finished = False
        self._is_scan_partial = self._grants.is_recovering

    def _scan_for_stale_claims(self) -> None:
        """Scan the next batch of quota claims, and release those whose checkouts have ended."""
        if _is_command_in_flight(self._pending_release):
            return
        some = list(islice(self._stale_claim_scan, SCAN_BATCH_SIZE))
        name = self._context.name
        claims = self._state.quotas.claims
        backlog = self.scan_triggers.stale
        if not some:
            only = backlog.take()
            self._stale_claim_scan = iter(list(claims if only is None else only))
        pool_held = self._state.pool_held  # The state machine ends the claims of leased seats.
        some = [id for id in some if not (id in pool_held and id.startswith(SITE_ID_PREFIX))]
        own = [id for id in some if name in claims.get(id, _NO_CLAIM).servers]
        cached = self.claim_cache.by_id
        find = self._grants.ledger.get
        unused = [id for id in own if find(id) is None]
        backlog.add(unused)  # Whatever protects one of them now ends without a trigger.
        self.release_stale_claims([id for id in unused if id not in cached])
        for id in [id for id in some if claims.get(id, _NO_CLAIM).product is not None]:
            self._grants.update_leveled_units(id)  # A snapshot or a restart brings no events.

    def _is_claim_stale(self, id: str) -> bool:
        """Return whether this server holds a quota claim for a checkout that it no longer has."""
        if self._context.name not in self._state.quotas.claims.get(id, _NO_CLAIM).servers:
            return False
        if id in self._grants.unconfirmed_claims:
            return False
        if is_cached_claim_id(id):
            return self._is_ledger_counted and id not in self.claim_cache.by_id
        return not (self._has_checkout(id) or self._state.find_lending_entry(id))

    def _has_checkout(self, id: str) -> bool:
        """Return whether a checkout is in the ledger, or is being acquired or handed over."""
        ledger = self._grants.ledger
        return ledger.get(id) is not None or id in ledger.departing or id in self._pinned


def _is_command_in_flight(pending_outcome: asyncio.Future[CommandOutcome] | None) -> bool:
    return pending_outcome is not None and not pending_outcome.done()


def _did_command_take_effect(pending_outcome: asyncio.Future[CommandOutcome]) -> bool:
    return (
        pending_outcome.exception() is None
        and pending_outcome.result().effect is CommandEffect.DONE
    )


def _claim_satisfies_demand(claim: QuotaClaim, demand: QuotaDemand) -> bool:
    """Return whether an existing quota claim meets every requirement in `demand`."""
    counted = bool(claim.keys) or not demand.keys
    versioned = claim.version is not None or demand.version is None
    has_terms = demand.terms is None or bool(
        claim.terms if demand.proofs is None else claim.proved_terms
    )
    signer = demand.terms.signer if demand.terms else ""
    is_proved = demand.proofs is None or claim.is_proved_for(signer)
    return (
        counted
        and versioned
        and has_terms
        and is_proved
        and satisfies_product_demand(claim, demand.product)
    )
