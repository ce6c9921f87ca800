"""Prometheus metrics: which server reports each one, and that their sums match the API."""

import asyncio
from collections import defaultdict
from datetime import UTC, date, datetime, timedelta

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.virtual.scenario_helpers import expect_denial, must_checkout

from licraft.api.metrics.server_metrics import FEATURES_PER_BATCH, render_metrics
from licraft.licensing.codes import make_code
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.licenses import CodeRequest, Installed
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyInstalled, PolicyRequest
from licraft.testing import InProcessPool, PriceCode

TODAY = date(2026, 11, 21)
Samples = dict[tuple[str, ...], float]
"""The samples of one name, by the values of their labels."""


async def figures(pool: InProcessPool, *servers: str) -> dict[str, Samples]:
    """Return the metrics of these servers, or of all running servers, summed."""
    found: dict[str, Samples] = defaultdict(lambda: defaultdict(float))
    for server in servers or pool.running:
        text = await render_metrics(pool.server(server))
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                found[sample.name][tuple(sample.labels.values())] += sample.value
    return found


async def test_a_sum_over_all_servers_is_what_the_api_says():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 60, "sim": 7})
        for server, count in {"alpha": 3, "beta": 19, "gamma": 5}.items():
            await must_checkout(pool, server, count)
        await pool.advance(5)
        sums = await figures(pool)
        for feature in pool.server("gamma").admin.views.list_features().features:
            name = (feature.feature,)
            allocated = sum(part.allocated for part in feature.servers.values())
            assert sums["licraft_seats_in_use"][name] == feature.in_use
            assert sums["licraft_seats_allocated"][name] == allocated
            assert sums["licraft_pool_seats_in_use"][name] == feature.in_use
            assert sums["licraft_pool_seats_licensed"][name] == feature.entitled
            assert sums["licraft_pool_seats_in_service"][name] == feature.deployed
            assert sums["licraft_pool_seats_unallocated"][name] == feature.free
        assert sums["licraft_seats_in_use"]["cad",] == 27
        assert sums["licraft_leader"][()] == 1
        assert sum(sums["licraft_borrowed_seats_total"].values()) > 0


async def test_pool_held_seats_are_reported_separately():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 20})
        server = pool.server(pool.leader)
        policy = "number: 1\nrules:\n- reserve: cad\n  for: ann\n  seats: 5\n"
        assert isinstance(
            await server.admin.change_handlers.install_policy(PolicyRequest(policy)),
            PolicyInstalled,
        )
        await pool.advance(2)
        await must_checkout(pool, "beta", 3)
        away = OfflineRequest("cad", "lap7", ["id.1234"], 2, 86_400.0)
        assert (await server.take_offline(away))[0] == 201
        assert (await server.book(BookingRequest("4711", {"cad": 4})))[0] == 201
        await pool.advance(2)
        seen = await figures(pool)
        kinds = ("in_use", "offline", "booked", "reserved", "overdrawn")
        assert [seen[f"licraft_pool_seats_{kind}"]["cad",] for kind in kinds] == [5, 2, 4, 5, 0]


async def test_every_metric_has_one_header_and_all_its_samples_behind_it():
    async with InProcessPool(1) as pool:
        await pool.install({f"feature{number}": 1 for number in range(3 * FEATURES_PER_BATCH)})
        text = await render_metrics(pool.server("alpha"))
        families = [family.name for family in text_string_to_metric_families(text)]
        assert len(families) == len(set(families)) == text.count("# TYPE")
        assert text.count("licraft_seats_in_use{") == 3 * FEATURES_PER_BATCH


async def test_rendering_metrics_of_many_features_yields_to_other_tasks():
    async with InProcessPool(1) as pool:
        await pool.install({f"feature{number}": 1 for number in range(3 * FEATURES_PER_BATCH)})
        writing = asyncio.ensure_future(render_metrics(pool.server("alpha")))
        turns = 0
        while not writing.done():
            await asyncio.sleep(0)
            turns += 1
        assert turns > 3


@pytest.mark.parametrize(("witnesses", "tolerated"), [(["gamma"], 1), (["beta", "gamma"], 0)])
async def test_witnesses_count_toward_the_quorum_but_cannot_replace_a_server(witnesses, tolerated):
    async with InProcessPool(3, witnesses=witnesses) as pool:
        await pool.advance(2)
        seen = await figures(pool, "alpha")
        assert seen["licraft_pool_servers"]["up",] == 3
        assert seen["licraft_pool_witnesses"][()] == len(witnesses)
        assert seen["licraft_pool_failures_tolerated"][()] == tolerated


async def test_drained_servers_cannot_replace_the_last_one_that_grants_seats():
    async with InProcessPool(3) as pool:
        for name, tolerated in (("beta", 1), ("gamma", 0)):
            await pool.server("alpha").admin.change_handlers.drain(name, on=True)
            await pool.advance(2)
            seen = await figures(pool, "alpha")
            assert seen["licraft_pool_failures_tolerated"][()] == tolerated


async def test_only_a_leader_with_a_valid_lease_reports_pool_metrics():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        assert "licraft_pool_servers" not in await figures(pool, "beta")
        seen = await figures(pool, "alpha")
        assert seen["licraft_pool_servers"]["up",] == 3
        assert seen["licraft_pool_failures_tolerated"][()] == 1
        pool.crash("alpha")
        pool.log.elect("beta")
        await pool.advance(8)
        seen = await figures(pool)
        states = seen["licraft_pool_servers"]
        assert (states["up",], states["down",]) == (2, 1)
        assert seen["licraft_pool_failures_tolerated"][()] == 0
        assert seen["licraft_trouble_lines"][()] >= 2  # at each server that is left
        (text,) = (text for (text,) in seen["licraft_trouble"] if "alpha is down" in text)
        assert not any(map(str.isdigit, text))
        pool.crash("gamma")
        await pool.advance(8)
        seen = await figures(pool)
        assert seen["licraft_ready"][()] == 0
        assert "licraft_pool_servers" not in seen


async def test_a_denial_is_counted_at_one_server_and_unlicensed_names_are_not_labels():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        assert (await figures(pool))["licraft_denials_total"]["cad", "no_seats"] == 0
        for server in pool.running:
            await expect_denial(pool, server, 7)
            await pool.checkout(server, CheckoutRequest(f"guess-at-{server}"))
        await pool.advance(5)
        denials = (await figures(pool))["licraft_denials_total"]
        counted = {labels: count for labels, count in denials.items() if count}
        assert counted == {("cad", "no_seats"): 3, ("", "unknown_feature"): 3}


async def test_denial_counters_exist_before_the_first_denial():
    """Prometheus would miss the first denials if the counter did not start at zero."""
    rules = "- deny: cad\n  for: ann\n- limit: sim*\n  for: everyone\n  each: 1\n"
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 6, "sim": 6, "cam": 6})
        server = pool.server("alpha")
        policy = PolicyRequest(f"number: 1\nrules:\n{rules}")
        assert isinstance(
            await server.admin.change_handlers.install_policy(policy), PolicyInstalled
        )
        await pool.advance(1)
        denials = (await figures(pool))["licraft_denials_total"]
        reasons = {(name, reason) for name, reason in denials if name}
        always = {
            (name, why) for name in ("cad", "sim", "cam") for why in ("no_seats", "not_licensed")
        }
        assert reasons == always | {("cad", "excluded"), ("sim", "limit_reached")}


async def test_queue_length_and_wait_time_metrics():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "alpha", 6)
        request = CheckoutRequest("cad", 1, 300.0)
        waiting = asyncio.ensure_future(pool.checkout("beta", request))
        await pool.advance(20)
        seen = await figures(pool, "beta")
        assert seen["licraft_requests_waiting"]["cad",] == 1
        assert 20 <= seen["licraft_longest_wait_seconds"]["cad",] < 21
        waiting.cancel()


async def test_seat_expiry_metrics():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})

        async def expires(feature: str, **code: date) -> float | None:
            text = make_code(pool.key, feature=feature, count=1, **code)
            assert isinstance(
                await pool.server("alpha").admin.change_handlers.add_license_code(
                    CodeRequest(text)
                ),
                Installed,
            )
            await pool.advance(1)
            return (await figures(pool))["licraft_pool_expiry_timestamp_seconds"].get((feature,))

        last = TODAY + timedelta(days=9)
        end = datetime(last.year, last.month, last.day, tzinfo=UTC) + timedelta(days=1)
        assert await expires("sim", expires=last) == end.timestamp()
        far = TODAY + timedelta(days=400)
        assert await expires("cam", expires=far) == end.timestamp() + 391 * 86_400
        assert await expires("cad") is None
        # Another code takes over on the next day.
        assert await expires("sim", starts=last + timedelta(days=1)) is None


async def test_products_are_a_breakdown_of_the_feature_that_pays():
    prices = [PriceCode("sim", "units", 25), PriceCode("gui", "units", 21, level="user")]
    async with InProcessPool(3) as pool:
        await pool.install({"units": 100}, prices=prices)
        for server, feature, count, status in [
            ("beta", "sim", 2, 201),
            ("beta", "gui", 1, 201),
            ("gamma", "gui", 1, 201),
            ("alpha", "units", 9, 201),
            ("gamma", "sim", 1, 409),
        ]:
            request = CheckoutRequest(feature, count, client=ClientInfo(server, "ann"))
            assert (await pool.checkout(server, request))[0] == status
        await pool.advance(5)
        seen = await figures(pool)
        assert seen["licraft_pool_seats_in_use"] == {("units",): 80}
        assert seen["licraft_seats_in_use"] == {("units",): 59}
        assert seen["licraft_pool_seats_leveled"] == {("units",): 21}
        assert seen["licraft_pool_seats_offline"] == {("units",): 0}
        assert seen["licraft_pool_product_units"] == {("units", "gui"): 21, ("units", "sim"): 50}
        assert seen["licraft_pool_product_seats"] == {("units", "gui"): 2, ("units", "sim"): 2}
        assert seen["licraft_product_denials_total"] == {("units", "gui"): 0, ("units", "sim"): 1}
        assert sum(seen["licraft_denials_total"].values()) == 1


async def test_a_product_reports_its_expiry_and_the_denials_that_follow():
    last, gone = TODAY + timedelta(days=9), TODAY - timedelta(days=1)
    prices = [PriceCode("sim", "units", 25, expires=last), PriceCode("gui", "units", 1)]
    prices.append(PriceCode("old", "units", 1, expires=gone))
    async with InProcessPool(3) as pool:
        await pool.install({"units": 100}, prices=prices)
        assert (await pool.checkout("beta", CheckoutRequest("old")))[0] == 403
        await pool.advance(5)
        seen = await figures(pool)
        today_s = datetime(TODAY.year, TODAY.month, TODAY.day, tzinfo=UTC).timestamp()
        expiries = {("old",): today_s, ("sim",): today_s + 10 * 86_400}
        assert seen["licraft_pool_expiry_timestamp_seconds"] == expiries
        assert seen["licraft_denials_total"]["old", "not_licensed"] == 1
