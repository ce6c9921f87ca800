"""Tracking of the checkouts whose units change while they run.

A leveled checkout accounts for a part of its group's charge, and that part changes when another
member of the group ends. Reports still count it as one checkout.
"""

import math
from collections.abc import KeysView
from operator import attrgetter
from typing import NamedTuple

from licraft.reports.log.log_events import UsageEvent, unix_ms


class UnitStep(NamedTuple):
    """The units that a checkout holds from the Unix time `since_ms` on."""

    since_ms: int
    units: int


class _Change(NamedTuple):
    at_ms: int
    before: int | None
    after: int


class RepricingLog:
    """The changes to the units of the checkouts that a report has not closed yet."""

    def __init__(self) -> None:
        self._changes: dict[str, list[_Change]] = {}

    @property
    def ids(self) -> KeysView[str]:
        """The IDs of the checkouts that have changes."""
        return self._changes.keys()

    def record_event(self, event: UsageEvent) -> None:
        """Record the units of a checkout that was repriced, moved, or taken offline.

        The last two matter because a server that is down logs no `repriced` events, and because an
        offline checkout pays the full price.
        """
        before = event.previous if event.kind == "repriced" else None
        change = _Change(unix_ms(event.time), before, event.count)
        self._changes.setdefault(event.checkout, []).append(change)

    def take_steps(
        self, checkout: UsageEvent, start_ms: int, end_ms: float = math.inf
    ) -> list[UnitStep]:
        """Return the units of a checkout over time, and forget its changes up to `end_ms`.

        `checkout` is any of its events. If that is not the grant, it may have a later count, so
        the first step comes from the first change.
        """
        if checkout.checkout not in self._changes:
            return [UnitStep(start_ms, checkout.count)]
        changes = sorted(self._changes.pop(checkout.checkout, ()), key=attrgetter("at_ms"))
        if later := [change for change in changes if change.at_ms > end_ms]:
            self._changes[checkout.checkout] = later  # The ID has been used again.
        changes = [change for change in changes if start_ms <= change.at_ms <= end_ms]
        first = changes[0].before if changes else None
        steps = [UnitStep(start_ms, checkout.count if first is None else first)]
        for change in changes:
            if change.at_ms == steps[-1].since_ms:
                steps.pop()
            if not steps or change.after != steps[-1].units:
                steps.append(UnitStep(change.at_ms, change.after))
        return steps
