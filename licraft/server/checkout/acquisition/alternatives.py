"""Requests that can be served in several ways: from own seats, at a price, or by another feature.

Each way is an ordinary `AcquireRequest`. They are first tried in order without waiting, so that a
later one is taken only if the whole pool has no seats for the earlier ones. A request that may wait
then gets one queue entry, under which all its ways wait. The first to get its seats wins, and if
the same seats would do for several, `GrantManager.serve_queue` gives them to the best.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import product

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.schema.fields import SLICE_S
from licraft.schema.problems import Problem
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.model.acquire_request import (
    AcquireRequest,
    Denied,
    Granted,
    Poll,
    Race,
)
from licraft.server.checkout.model.denial_helpers import is_worth_waiting
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.product_quotas import restate_for_product
from licraft.server.seats.checkout_ownership import is_same_request
from licraft.server.seats.grants import GrantManager
from licraft.util.memoization import memoize_by

MAX_QUEUED_WAYS = 16
"""The most combinations of alternatives in which one request waits."""
_MAX_REASONS = 3

type Choices = Sequence[Sequence[SeatRequest]]
"""For each requested feature, the requests that could serve it, best first."""


class AlternativeAcquirer:
    """Acquires seats in the first of several ways that can have them."""

    def __init__(
        self, grants: GrantManager, admission: AdmissionController, acquirer: SeatAcquirer
    ) -> None:
        self._grants = grants
        self._admission = admission
        self._acquirer = acquirer

    async def acquire_at_current_prices(
        self, request: AcquireRequest, choices: Choices, list_choices: Callable[[], Choices]
    ) -> Granted | Denied:
        """Like `acquire`, but start over at the same position if a new license adds choices."""
        deadline_s = self._acquirer.now() + request.wait_s
        choices = choices or [[part] for part in request.parts]
        resumes = request.wait_s >= SLICE_S
        entry = None
        while True:
            poll = Poll(self._watch_prices(choices, list_choices), resumes, entry)
            result = await self.acquire(replace(request, poll=poll), choices)
            is_final = isinstance(result, Granted) or result.problem.code == DenialCode.SUPERSEDED
            left_s = deadline_s - self._acquirer.now()
            if is_final or not poll.must_start_over or left_s <= 0:
                return result
            choices, entry = list_choices(), poll.entry
            request = replace(request, wait_s=left_s)

    def _watch_prices(
        self, choices: Choices, list_choices: Callable[[], Choices]
    ) -> Callable[[], bool]:
        """Return a function that tells whether a change of the license has added to `choices`."""
        generation = self._admission.pricing.generation
        listed = generation()

        def has_new_ways() -> bool:
            return generation() is not listed and bool(
                _identify_ways(list_choices()) - _identify_ways(choices)
            )

        return memoize_by(has_new_ways, key=generation)

    async def acquire(self, request: AcquireRequest, choices: Choices) -> Granted | Denied:
        """Acquire one of the choices for each part of `request`, or return the denial."""
        choices = [self._drop_hopeless(request, each) for each in choices]
        combinations = math.prod(map(len, choices))
        if combinations == 1:
            return await self._acquirer.acquire_all(replace(request, parts=[c[0] for c in choices]))
        if not (request.since or request.parts[0].client_request.waited):
            # Trying the ways takes time, in which later requests must not get ahead.
            request = self._acquirer.record_arrival(request)
        # A request that has waited before must not give up its queue positions.
        is_resumed = (
            request.wait_s
            and (request.parts[0].client_request.waited or (request.poll and request.poll.entry))
            and combinations <= MAX_QUEUED_WAYS
        )
        if not is_resumed:
            result = await self._try_in_order(request, choices)
            if isinstance(result, Granted) or not (request.wait_s and _may_change(result)):
                return result
        if combinations <= MAX_QUEUED_WAYS:
            return await self._wait_for_first(request, list(product(*choices)))
        ranks = range(min(MAX_QUEUED_WAYS, max(map(len, choices))))
        alternatives = [tuple(each[min(rank, len(each) - 1)] for each in choices) for rank in ranks]
        return await self._wait_for_first(request, alternatives)

    def _drop_hopeless(
        self, request: AcquireRequest, choices: Sequence[SeatRequest]
    ) -> Sequence[SeatRequest]:
        """Return the choices that free seats would satisfy, or else the one to be denied."""
        if len(choices) == 1:
            return choices
        known = self._grants.ledger.get(choices[0].id)
        features = self._grants.state.table.features
        admitted = []
        possible = []
        for choice in choices:
            client_request = choice.client_request
            if known and is_same_request(
                known, client_request.feature, client_request.count, request.client
            ):
                return [choice]  # The request is a repetition.
            plan = self._admission.admit(choice, request.client, "", request.options)
            if not isinstance(plan, Problem) or is_worth_waiting(plan):
                admitted.append(choice)
                if choice.count <= self._admission.count_obtainable_seats(choice.feature):
                    possible.append(choice)
        licensed = [choice for choice in choices if choice.feature in features]
        return possible or (admitted or licensed or choices)[:1]

    async def _try_in_order(self, request: AcquireRequest, choices: Choices) -> Granted | Denied:
        """Try the best choices without waiting, and replace those that are denied."""
        # With few combinations, all that could fit are tried. With many, a choice is never undone.
        is_exhaustive = math.prod(map(len, choices)) <= MAX_QUEUED_WAYS
        untried = {(0,) * len(choices)}
        denials = list[Denied]()
        while untried:
            untried.remove(ranks := min(untried))
            parts = [each[rank] for each, rank in zip(choices, ranks, strict=True)]
            result = await self._acquirer.acquire_all(
                replace(request, parts=parts, wait_s=0.0, is_counted=False, poll=None)
            )
            if isinstance(result, Granted) or _ends_request(result.problem):
                return result
            denials.append(result)
            successors = _list_successors(choices, ranks, result.request)
            untried.update(successors if is_exhaustive else successors[:1])
        denied = _combine_denials(denials, len(choices))
        if denied.problem.code == DenialCode.NO_SEATS and not request.wait_s:
            self._grants.queue(denied.request.feature).count_denials(denied.request.product)
        return denied

    async def _wait_for_first(
        self, request: AcquireRequest, alternatives: Sequence[Sequence[SeatRequest]]
    ) -> Granted | Denied:
        """Wait in all `alternatives` at once."""
        race = Race()
        tasks = [
            asyncio.ensure_future(
                self._acquirer.acquire_all(
                    replace(request, parts=parts, race=race, rank=rank, is_counted=not rank)
                )
            )
            for rank, parts in enumerate(alternatives)
        ]
        denials: dict[int, Denied] = {}
        try:
            while len(denials) < len(tasks):
                running = [task for rank, task in enumerate(tasks) if rank not in denials]
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for rank, task in enumerate(tasks):
                    if task.done():
                        if isinstance(result := task.result(), Granted):
                            return result
                        denials[rank] = result
                for denied in denials.values():
                    if _ends_request(denied.problem) and not race.is_decided:
                        return denied
        finally:
            race.is_decided = True
            for task in tasks:
                task.cancel()
            if race.entry is not None and len(denials) < len(tasks):
                # A way that has timed out holds its position.
                for alternative in list(race.entry.alternatives):
                    self._grants.wait_queue.dequeue(alternative)
        found = [denied for _, denied in sorted(denials.items())]
        return _combine_denials(found, len(alternatives[0]))


def _identify_ways(choices: Choices) -> set[tuple[str, str, str]]:
    return {
        (way.product_name, way.feature, way.price.key if way.price else "")
        for ways in choices
        for way in ways
    }


def _list_successors(
    choices: Choices, ranks: tuple[int, ...], denied: SeatRequest
) -> list[tuple[int, ...]]:
    """Return the next combinations that might avoid a denial, the most promising first.

    Each has the next choice for the denied part, or for another part that takes the same seats.
    """
    parts = [each[rank] for each, rank in zip(choices, ranks, strict=True)]
    own = [
        n
        for n, part in enumerate(parts)
        if part.client_request.feature == denied.client_request.feature
    ]
    rivals = [n for n, part in enumerate(parts) if part.feature == denied.feature]
    return [
        (*ranks[:n], ranks[n] + 1, *ranks[n + 1 :])
        for n in (*own, *reversed(rivals))
        if ranks[n] + 1 < len(choices[n])
    ]


def _may_change(denied: Denied) -> bool:
    """Return whether waiting could help a denied request."""
    return denied.is_for_capacity or bool(denied.problem.opens)


def _ends_request(problem: Problem) -> bool:
    """Return whether a denial is about this server or this request, not about one feature."""
    return problem.status in (400, 429, 503) or problem.code == DenialCode.SUPERSEDED


def _combine_denials(denials: Sequence[Denied], parts: int) -> Denied:
    """Return the first denial that waiting could cure, with the reasons of the others."""
    if parts > 1:  # The last combination shows what remains short when all choices are used up.
        return max(reversed(denials), key=_may_change)
    first, *others = sorted(denials, key=lambda each: not _may_change(each))
    details = (restate_for_product(each.request, each.problem).detail for each in (first, *others))
    reasons = list(dict.fromkeys(details))[1:_MAX_REASONS]
    problem = first.problem
    more = "".join(f"; {reason}" for reason in reasons)
    summary = problem.summary and problem.summary + more
    return Denied(
        first.request,
        structs.replace(problem, detail=problem.detail + more, summary=summary),
        first.demand_s,
    )
