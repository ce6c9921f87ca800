"""All views of the queue agree, and none mistakes a request that a policy blocks for a seat
shortage.
"""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.virtual.scenario_helpers import must_checkout

from licraft.api.metrics.server_metrics import render_metrics
from licraft.cli.common.views.pool_summary import count_waiting_requests, format_pool_summary
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckinRequest, CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

LIMIT = "- limit: cad\n  for: farm\n  each: 1\n"
CLOSED = "- deny: cad\n  for: night\n  hours: 11:00-12:02\n"
"""The clocks of a pool begin at noon."""
RESERVED = "- reserve: cad\n  for: artist\n  seats: 1\n"


class Site:
    """A pool with a policy, and the requests that wait in it."""

    def __init__(self, pool):
        self.pool = pool
        self.tasks = []

    def request(self, user, count=1, wait=0.0, **more):
        client = ClientInfo(f"c-{user}-{len(self.tasks)}", user, "ws1", 1)
        return CheckoutRequest("cad", count, wait, client=client, **more)

    async def take(self, server, user, count=1, **more):
        status, seat = await self.pool.checkout(server, self.request(user, count, **more))
        assert status == 201
        return seat.token

    async def wait(self, server, user, count=1, **more):
        request = self.request(user, count, 900.0, **more)
        self.tasks.append(asyncio.ensure_future(self.pool.checkout(server, request)))
        await self.pool.advance(2.5)
        return self.tasks[-1]

    async def metric(self, name):
        """Return a metric's sums over all servers, grouped by its last label."""
        sums = Counter()
        for server in self.pool.running:
            text = await render_metrics(self.pool.server(server))
            for family in text_string_to_metric_families(text):
                for sample in family.samples if family.name == name else ():
                    sums[[*sample.labels.values()][-1]] += sample.value
        return sums

    def headline(self):
        server = self.pool.server("alpha")
        return format_pool_summary(
            server.admin.views.pool_status(), server.admin.views.list_features().features
        )


@asynccontextmanager
async def site_with(seats, rules):
    async with InProcessPool(3, threshold=1.0, ttl_s=3600.0) as pool:
        await pool.install({"cad": seats})
        await pool.server("alpha").admin.change_handlers.install_policy(
            PolicyRequest(f"number: 1\nrules:\n{rules}")
        )
        await pool.advance(2.0)
        site = Site(pool)
        try:
            yield site
        finally:
            for task in site.tasks:
                task.cancel()
            await asyncio.gather(*site.tasks, return_exceptions=True)


@pytest.mark.gate
async def test_every_server_counts_the_requests_that_the_queue_lists():
    async with site_with(4, LIMIT + CLOSED) as site:
        pool = site.pool
        job = BookingRequest("4711", {"cad": 1}, client=ClientInfo(user="step"))
        assert (await pool.server("alpha").book(job))[0] == 201
        await site.take("alpha", "step", booking="4711")
        await site.take("alpha", "farm")
        await site.take("beta", "eve", 2)
        await site.wait("beta", "farm")
        await site.wait("gamma", "ann", 2)
        await site.wait("gamma", "night")
        await site.wait("alpha", "step", booking="4711")
        await site.wait("beta", "bob")
        by_reason = {"booking": 1, "hours": 1, "limit": 1, "seats": 2}
        for name, own in (("alpha", 1), ("beta", 2), ("gamma", 2)):
            server = pool.server(name)
            assert [
                (r.place, r.reason, r.ahead)
                for r in (await server.admin.queue.list_waiting()).waiting
            ] == [
                (1, "limit", 0),
                (2, "seats", 0),
                (3, "hours", 1),
                (4, "booking", 1),
                (5, "seats", 1),
            ]
            cad = server.admin.views.get_feature("cad")
            assert (cad.waiting, cad.pool_waiting, count_waiting_requests(cad)) == (own, 5, 5)
            assert (cad.waiting_for, cad.wanted) == (by_reason, 3)
            check = await server.check("cad", 1, "", "zoe", "ws1")
            assert (check.waiting, check.place, check.ahead) == (5, 6, 2)
        assert await site.metric("licraft_requests_waiting") == {"cad": 5}
        assert await site.metric("licraft_requests_waiting_by_reason") == by_reason
        assert site.headline().startswith("cad is full, 3 seats needed")
        first = await pool.server("alpha").admin.queue.list_waiting(limit=2)
        assert (len(first.waiting), first.total) == (2, 5)

        pool.crash("gamma")
        await pool.advance(10.0)
        assert pool.server("alpha").admin.views.get_feature("cad").pool_waiting == 3


@pytest.mark.gate
async def test_a_request_that_waits_under_a_reservation_counts_as_waiting_for_seats():
    async with site_with(2, RESERVED) as site:
        await site.take("alpha", "eve")
        await site.wait("beta", "ann")
        assert site.pool.server("alpha").admin.views.get_feature("cad").waiting_for == {
            "reservation": 1
        }
        assert site.headline().startswith("cad is short of seats, 1 seat needed")
        await site.take("alpha", "artist")
        await site.pool.advance(60.0)
        assert site.headline().startswith("cad is full, 1 seat needed")
        assert (
            site.pool.server("gamma").admin.history.recent_history(1.0).features["cad"].waiting[-1]
            == 1
        )
        assert (await site.metric("licraft_longest_wait_seconds"))["cad"] > 60


@pytest.mark.gate
async def test_requests_blocked_by_a_policy_are_not_a_seat_shortage():
    async with site_with(9, LIMIT + CLOSED) as site:
        pool, alpha = site.pool, site.pool.server("alpha")
        token = await site.take("alpha", "farm")
        served = [await site.wait("alpha", "farm"), await site.wait("beta", "night")]
        await pool.advance(70.0)
        assert site.headline().endswith("2 requests are waiting, but not for free seats")
        assert alpha.admin.history.recent_history(1.0).features["cad"].waiting == [0]
        assert await site.metric("licraft_longest_wait_seconds") == {"cad": 0}
        alpha.checkin(CheckinRequest([token]))
        await pool.advance(70.0)
        assert [task.result()[0] for task in served] == [201, 201]
        for name in pool.names:
            assert (await pool.server(name).admin.queue.list_waiting()).usual == {}
            kinds = [told.event.kind for told in pool.server(name).events.events_after(0)]
            assert kinds.count(EventKind.WAITING) == 2
            assert EventKind.DENIED not in kinds


@pytest.mark.gate
async def test_a_wait_for_seats_begins_when_the_feature_opens():
    async with site_with(1, CLOSED) as site:
        await must_checkout(site.pool, "alpha")
        await site.wait("beta", "night")
        await site.pool.advance(150.0 - site.pool.now())
        assert site.pool.server("alpha").admin.views.get_feature("cad").waiting_for == {"seats": 1}
        assert 20 < (await site.metric("licraft_longest_wait_seconds"))["cad"] < 40


@pytest.mark.gate
@pytest.mark.parametrize("change", ["new policy", "move to the front"])
async def test_a_request_that_falls_beyond_its_limit_is_no_longer_demand(change):
    async with site_with(1, CLOSED if change == "new policy" else LIMIT) as site:
        alpha = site.pool.server("alpha")
        await site.take("alpha", "eve")
        await site.wait("alpha", "bob")
        await site.wait("beta", "ann")
        await site.wait("beta", "farm")
        await site.wait("alpha", "farm")
        if change == "new policy":
            policy = PolicyRequest(f"number: 2\nrules:\n{LIMIT}")
            await alpha.admin.change_handlers.install_policy(policy)
        else:
            assert await alpha.admin.queue.move_to_front("c-farm-3") is None
        await site.pool.advance(4.0)
        assert alpha.admin.views.get_feature("cad").wanted == 3
