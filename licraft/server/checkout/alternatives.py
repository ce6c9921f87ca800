"""Requests that can be served in several ways: from own seats, at a price, or by another feature.

Each way is an ordinary `AcquireRequest`. They are first tried in order without waiting, so that a
later one is taken only if the whole pool has no seats for the earlier ones. A request that may wait
then stands in all their queues at once, and the first to get its seats wins.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from dataclasses import replace
from itertools import product

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.schema.problems import Problem
from licraft.server.checkout.acquire import SeatAcquirer
from licraft.server.checkout.acquire_request import (
    AcquiredCheckout,
    AcquireRequest,
    DeniedRequest,
    Race,
)
from licraft.server.checkout.admission import AdmissionController
from licraft.server.checkout.product_quotas import restate_for_product
from licraft.server.checkout.seat_request import SeatRequest
from licraft.server.seats.checkout_ownership import is_same_request
from licraft.server.seats.grants import GrantManager

MAX_QUEUED_WAYS = 16
"""The most combinations of alternatives in which one request waits."""
_MAX_REASONS = 3
_CAPACITY_DENIALS = (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)

Choices = Sequence[Sequence[SeatRequest]]
"""For each requested feature, the requests that could serve it, best first."""
_Result = list[AcquiredCheckout] | DeniedRequest


class AlternativeAcquirer:
    """Acquires seats in the first of several ways that can have them."""

    def __init__(
        self, grants: GrantManager, admission: AdmissionController, acquirer: SeatAcquirer
    ) -> None:
        self._grants = grants
        self._admission = admission
        self._acquirer = acquirer

    async def acquire(self, request: AcquireRequest, choices: Choices) -> _Result:
        """Acquire one of the choices for each part of `request`, or return the denial."""
        choices = [self._drop_hopeless(request, each) for each in choices]
        combinations = math.prod(map(len, choices))
        if combinations == 1:
            return await self._acquirer.acquire_all(replace(request, parts=[c[0] for c in choices]))
        # A request that has waited before must not give up its queue positions.
        is_resumed = (
            request.wait_s and request.parts[0].asked.waited and combinations <= MAX_QUEUED_WAYS
        )
        if not is_resumed:
            result = await self._try_in_order(request, choices)
            if isinstance(result, list) or not (request.wait_s and _may_change(result[1])):
                return result
        if combinations <= MAX_QUEUED_WAYS:
            return await self._wait_for_first(request, list(product(*choices)))
        ranks = range(min(MAX_QUEUED_WAYS, max(map(len, choices))))
        ways = [tuple(each[min(rank, len(each) - 1)] for each in choices) for rank in ranks]
        return await self._wait_for_first(request, ways)

    def _drop_hopeless(
        self, request: AcquireRequest, choices: Sequence[SeatRequest]
    ) -> Sequence[SeatRequest]:
        """Return the choices that free seats would satisfy, or else the one to be denied."""
        if len(choices) == 1:
            return choices
        known, features = (
            self._grants.ledger.get(choices[0].id),
            self._grants.state.table.features,
        )
        admitted, possible = [], []
        for choice in choices:
            asked = choice.asked
            if known and is_same_request(known, asked.feature, asked.count, request.client):
                return [choice]  # The request is a repetition.
            plan = self._admission.admit(choice, request.client, "", request.options)
            if not isinstance(plan, Problem) or plan.opens:
                admitted.append(choice)
                if choice.count <= self._admission.count_obtainable_seats(choice.feature):
                    possible.append(choice)
        licensed = [choice for choice in choices if choice.feature in features]
        return possible or (admitted or licensed or choices)[:1]

    async def _try_in_order(self, request: AcquireRequest, choices: Choices) -> _Result:
        """Try the best choices without waiting, and replace those that are denied."""
        ranks, denials = [0] * len(choices), list[DeniedRequest]()
        while True:
            parts = [each[rank] for each, rank in zip(choices, ranks, strict=True)]
            result = await self._acquirer.acquire_all(
                replace(request, parts=parts, wait_s=0.0, is_counted=False)
            )
            if isinstance(result, list) or _ends_request(result[1]):
                return result
            denials.append(result)
            denied = result[0].asked.feature
            # Another part that takes the same seats can also make room.
            rivals = sorted(
                (part.asked.feature != denied, -index)
                for index, part in enumerate(parts)
                if part.feature == result[0].feature and ranks[index] + 1 < len(choices[index])
            )
            if not rivals:
                break
            ranks[-rivals[0][1]] += 1
        part, problem = _combine_denials(denials if len(choices) == 1 else denials[-1:])
        if problem.code == DenialCode.NO_SEATS and not request.wait_s:
            self._grants.queue(part.feature).denied += 1
        return part, problem

    async def _wait_for_first(
        self, request: AcquireRequest, ways: Sequence[Sequence[SeatRequest]]
    ) -> _Result:
        """Wait in all `ways` at once."""
        race = Race()
        tasks = [
            asyncio.ensure_future(
                self._acquirer.acquire_all(
                    replace(request, parts=parts, race=race, rank=rank, is_counted=not rank)
                )
            )
            for rank, parts in enumerate(ways)
        ]
        denials: dict[int, DeniedRequest] = {}
        try:
            while len(denials) < len(tasks):
                running = [task for rank, task in enumerate(tasks) if rank not in denials]
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for rank, task in enumerate(tasks):
                    if task.done():
                        if isinstance(result := task.result(), list):
                            return result
                        denials[rank] = result
                for denied in denials.values():
                    if _ends_request(denied[1]) and not race.is_decided:
                        return denied
        finally:
            race.is_decided = True
            for task in tasks:
                task.cancel()
        found = [denied for _, denied in sorted(denials.items())]
        return _combine_denials(found if len(ways[0]) == 1 else found[:1])


def _may_change(problem: Problem) -> bool:
    """Return whether waiting could help a denied request."""
    return problem.code in _CAPACITY_DENIALS or bool(problem.opens)


def _ends_request(problem: Problem) -> bool:
    """Return whether a denial is about this server or this request, not about one feature."""
    return problem.status in (400, 429, 503) or problem.code == DenialCode.SUPERSEDED


def _combine_denials(denials: Sequence[DeniedRequest]) -> DeniedRequest:
    """Return the first denial that waiting could cure, with the reasons of the others."""
    (request, problem), *others = sorted(denials, key=lambda each: not _may_change(each[1]))
    reasons = [
        restate_for_product(part, other).detail for part, other in others[: _MAX_REASONS - 1]
    ]
    more = "".join(f"; {reason}" for reason in reasons)
    summary = problem.summary and problem.summary + more
    return request, structs.replace(problem, detail=problem.detail + more, summary=summary)
