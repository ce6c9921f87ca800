"""The earliest waiting request of each site and feature, which waits in the parent's queue too."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.sites.catalog import ParentCatalog
from licraft.server.sites.gathering import SeatGatherer
from licraft.server.sites.messages import FeatureReport, Wish
from licraft.server.sites.offers import count_excess

_WAIT_S = 90.0
"""Longer than the time between two requests of a site."""
_MAX_FEATURES = 64


@dataclass(frozen=True, slots=True)
class _SiteRequests:
    """The requests in the queue, and the site's message that listed them."""

    instance: str
    serial: int
    waiting: list[asyncio.Task[None]]


class SiteQueue:
    """Keeps the sites' requests in this server's queue from one of their messages to the next."""

    def __init__(
        self, context: ServerContext, grants: GrantManager, gatherer: SeatGatherer
    ) -> None:
        self._context = context
        self._grants = grants
        self._gatherer = gatherer
        self._sites: dict[str, _SiteRequests] = {}

    def update(
        self,
        name: str,
        instance: str,
        serial: int,
        reports: Mapping[str, FeatureReport],
        catalog: ParentCatalog,
    ) -> None:
        """Queue the `first` request in each of these reports, in place of the site's earlier ones.

        Call this before the seats that the site returns are freed, or later requests get them.
        """
        old, waiting = self._sites.pop(name, None), []
        for feature, report in list(reports.items())[:_MAX_FEATURES]:
            if report.first is not None and feature in catalog.features:
                work = self._wait(name, instance, feature, report.first, report.waited_s, catalog)
                waiting.append(self._context.tasks.start(work))
        if waiting:
            self._sites[name] = _SiteRequests(instance, serial, waiting)
        for task in old.waiting if old else ():
            task.cancel()

    def on_site_changed(self, name: str) -> None:
        """Withdraw a site's requests if it has since talked to another server, or is gone."""
        known, site = self._sites.get(name), self._context.state.sites.get(name)
        if known is None:
            return
        is_current = site is not None and bool(site.credential)
        if site is not None and site.instance == known.instance:
            is_current &= site.serial <= known.serial
        if not is_current or (site is not None and known.instance in site.past_instances):
            for task in self._sites.pop(name).waiting:
                task.cancel()

    async def _wait(
        self,
        name: str,
        instance: str,
        feature: str,
        wish: Wish,
        waited_s: float,
        catalog: ParentCatalog,
    ) -> None:
        state, offered = self._context.state, catalog.features[feature].classes
        classes = [offered[id] for id in wish.classes if id in offered]
        best = min(classes, key=lambda each: count_excess(state, each, offered), default=None)
        if best is not None:
            since = self._grants.waiting.timeline.index_at(self._context.now() - waited_s) + 1
            await self._gatherer.add_seats(name, instance, best, wish.count, _WAIT_S, since)
