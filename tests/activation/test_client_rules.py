"""When a client waits for the service, how often it asks, and what the application sees."""

import asyncio
import logging
import shutil
from functools import wraps
from unittest.mock import patch

import pytest
from support.real.activation import ActivationVendor

from activation.world import DAY_S, HOUR_S, World
from licraft.client import NotLicensed
from licraft.errors import InvalidRequest
from licraft.offline.saved_seats import SavedSeats
from licraft.testing.loop import run_virtual

PRO = {"options": {"edition": "pro"}}


@pytest.fixture
def world(tmp_path):
    created = World(tmp_path)
    for edition in ("basic", "pro"):
        created.vendor.init(f"--feature cad --product {edition} --option edition={edition}")
    return created


def activated(terms=""):
    """Run a test in virtual time, on a machine that has just entered the key of order 1."""

    def decorate(test):
        @wraps(test)
        def run(world, **fixtures):
            async def main():
                with world.installed():
                    world.key = world.command(f"sell 1 --product basic {terms}")
                    assert await world.activate(world.key) == ""
                    world.requests.clear()
                    await test(world, **fixtures)

            run_virtual(main())

        return run

    return decorate


async def measure_s(world, awaitable):
    began_s = world.elapsed_s
    await awaitable
    return round(world.elapsed_s - began_s, 1)


@activated()
async def test_a_short_program_renews_once_a_day(world):
    for _ in range(3 * 24):
        world.sleep(HOUR_S)
        assert await world.run() == "basic"
    assert len(world.requests) == 3
    world.service = "down"
    world.sleep(29.9 * DAY_S)
    assert await world.run() == "basic"


@activated()
async def test_a_hung_service_delays_no_checkout_and_exits_by_two_seconds_a_day(world):
    world.service = "hung"
    for _ in range(2):
        world.sleep(DAY_S)
        assert [await measure_s(world, world.run()) for _ in range(3)] == [2, 0, 0]
    began_s = world.elapsed_s
    async with world.open_client() as client, client.checkout("cad"):
        assert world.elapsed_s == began_s


@activated()
async def test_a_failure_without_a_wait_leaves_time_for_a_later_run(world):
    world.service = "down"
    world.sleep(DAY_S)
    await world.run()
    world.service = "up"
    await world.run()
    world.service = "down"
    world.sleep(29.9 * DAY_S)
    assert await world.run() == "basic"


@activated()
async def test_an_unwritable_directory_causes_no_wait(world):
    world.service = "hung"
    world.sleep(DAY_S)
    with patch.object(SavedSeats, "save", side_effect=InvalidRequest("the disk is full")):
        assert await measure_s(world, world.run()) == 0


@activated()
async def test_a_full_disk_does_not_keep_a_canceled_key_running(world):
    world.command("cancel 1")
    world.sleep(DAY_S)
    with patch.object(SavedSeats, "save", side_effect=InvalidRequest("the disk is full")):
        await world.run(hold_s=10)
        assert (await world.run()).startswith("stopped")


@activated()
async def test_a_ticket_that_cannot_be_saved_is_used_until_a_refund(world):
    world.sleep(31 * DAY_S)
    with patch.object(SavedSeats, "save", side_effect=InvalidRequest("the disk is full")):
        async with world.open_client() as client, client.checkout("cad") as seat:
            world.clock_error_s = -400 * DAY_S
            await world.work(31 * DAY_S, seat)
            assert seat.valid
            assert len(world.requests) <= 32
            world.command("refund 1")
            await world.work(1.3 * DAY_S, seat)
            assert seat.lost
        assert (await world.run()).startswith("stopped")


@activated()
async def test_a_ticket_in_memory_ends_on_time_and_with_its_process(world):
    world.sleep(31 * DAY_S)
    with patch.object(SavedSeats, "save", side_effect=InvalidRequest("the disk is full")):
        async with world.open_client() as client, client.checkout("cad") as seat:
            world.service = "down"
            assert "is not available" in await world.run()
            world.clock_error_s = -400 * DAY_S
            await world.work(29.9 * DAY_S, seat)
            assert seat.valid
            world.sleep(0.2 * DAY_S)
            await asyncio.sleep(30)
            assert (seat.valid, seat.lost) == (False, False)
            world.service = "up"
            await asyncio.sleep(6)
            assert seat.valid


@activated()
async def test_a_ticket_in_memory_keeps_its_limit_of_programs(world):
    world.vendor.init("--feature cad --product one --option edition=one --option share_limit=1")
    world.command("sell 2 --renews 1 --product one")
    world.sleep(31 * DAY_S)
    with patch.object(SavedSeats, "save", side_effect=InvalidRequest("the disk is full")):
        async with world.open_client() as client, client.checkout("cad"):
            assert "other programs on this machine" in await world.run()


@activated()
async def test_a_loop_of_checkouts_sends_few_requests(world):
    for _ in range(60):
        assert await world.run(**PRO) == "stopped: this activation key does not have edition=pro"
        await asyncio.sleep(0.9)
    assert 5 <= len(world.requests) <= 9
    world.command("sell 2 --renews 1 --product pro")
    await asyncio.sleep(15)
    assert await world.run(**PRO) == "pro"

    world.service = "down"
    world.sleep(DAY_S)
    world.requests.clear()
    async with world.open_client() as client:
        for _ in range(60):
            async with client.checkout("cad"):
                await asyncio.sleep(1)
    assert len(world.requests) == 1


@activated()
async def test_programs_that_start_together_on_an_expired_ticket_all_run(world):
    world.sleep(31 * DAY_S)
    assert await asyncio.gather(*(world.run() for _ in range(20))) == ["basic"] * 20
    assert len(world.requests) == 1


@pytest.mark.parametrize(
    ("service", "cause", "requests", "wait_s"),
    [
        ("up", "canceled", 1, 0.1),
        ("hung", "not available", 1, 5),
        ("down", "not available", 5, 0.5),
    ],
)
@activated()
async def test_programs_that_start_together_share_a_denial(world, service, cause, requests, wait_s):
    world.command("cancel 1")
    world.service = service
    world.sleep(31 * DAY_S)
    runs = asyncio.gather(*(world.run() for _ in range(20)))
    assert await measure_s(world, runs) == pytest.approx(wait_s, abs=0.15)
    assert all(cause in text for text in runs.result())
    assert len(world.requests) == requests


@pytest.mark.parametrize(
    ("second", "result", "wait_s"),
    [("down", "stopped", 3.6), ("hung", "stopped", 5), ("up", "basic", 3.6)],
)
@activated()
async def test_programs_share_one_retry_of_a_slow_failure(world, second, result, wait_s):
    world.sleep(31 * DAY_S)
    world.service, world.latency_s = "down", 1.8
    post = world.request

    async def request(*arguments, **options):
        world.service = second if world.requests else "down"
        return await post(*arguments, **options)

    world.request = request
    runs = asyncio.gather(*(world.run() for _ in range(6)))
    assert await measure_s(world, runs) == pytest.approx(wait_s, abs=0.21)
    assert [text.split(":")[0] for text in runs.result()].count(result) >= 5
    assert len(world.requests) == 2


@pytest.mark.parametrize(("fate", "wait_s"), [("killed", 0), ("stopped", 6)])
@activated()
async def test_another_program_takes_over_a_renewal(world, fate, wait_s):
    world.sleep(31 * DAY_S)
    world.service = "hung"
    with patch("asyncio.wait_for", lambda request, _: request):  # It notices no timeout.
        first = asyncio.create_task(world.run())
        await asyncio.sleep(0.01)
    world.service = "up"
    runs = asyncio.gather(*(world.run() for _ in range(10)))
    if fate == "killed":
        asyncio.get_running_loop().call_later(0.2, first.cancel)
    assert round(await measure_s(world, runs)) == wait_s
    assert (runs.result(), len(world.requests)) == (["basic"] * 10, 2)
    await asyncio.wait([first])


@activated()
async def test_a_denial_waits_for_a_hung_service_once_a_minute(world):
    world.service = "hung"
    world.sleep(31 * DAY_S)
    assert [await measure_s(world, world.run()) for _ in range(3)] == [5, 0, 0]
    async with world.open_client() as client:
        with pytest.raises(NotLicensed, match=r"expired on .* is not available") as denial:
            await client.checkout("cad")
    assert denial.value.cause == "service_unavailable"
    world.service = "up"
    await asyncio.sleep(61)
    assert await world.run() == "basic"


@pytest.mark.parametrize("service", ["down", "hung"])
@pytest.mark.parametrize("grace", [0, 20, 3600])
@pytest.mark.parametrize("offline_s", [8, 58])
@activated()
async def test_a_woken_laptop_keeps_asking_for_a_minute(world, service, grace, offline_s):
    async with world.open_client() as client, client.checkout("cad", grace=grace) as seat:
        await asyncio.sleep(10)
        world.service = service
        world.sleep(31 * DAY_S)
        await asyncio.sleep(offline_s)
        assert (seat.valid, seat.lost) == (False, False)
        world.service = "up"
        await asyncio.sleep(5.5)
        assert seat.valid


@activated()
async def test_the_minute_begins_again_after_another_sleep_and_then_ends(world):
    async with world.open_client() as client, client.checkout("cad") as seat:
        await asyncio.sleep(10)
        world.service = "hung"
        for _ in range(2):
            world.sleep(31 * DAY_S)
            await asyncio.sleep(50)
            assert (seat.valid, seat.lost) == (False, False)
        await asyncio.sleep(25)
        assert "is not available" in seat.lost_detail
    world.service = "up"
    await asyncio.sleep(15)
    assert await world.run() == "basic"


@activated()
async def test_a_refunded_key_does_not_run_after_waking(world):
    async with world.open_client() as client, client.checkout("cad") as seat:
        await asyncio.sleep(10)
        world.command("refund 1")
        world.service = "hung"
        world.sleep(31 * DAY_S)
        for second in range(15):
            assert not seat.valid
            world.service = "hung" if second < 8 else "up"
            await asyncio.sleep(1)
        assert "refunded" in seat.lost_detail


@pytest.mark.parametrize(("grace", "offline_s"), [(0, 30), (3600, 1800)])
@activated()
async def test_a_woken_laptop_waits_for_its_network(world, grace, offline_s):
    async with world.open_client() as client, client.checkout("cad", grace=grace) as seat:
        await asyncio.sleep(10)
        world.service = "down"
        world.sleep(31 * DAY_S)
        await asyncio.sleep(offline_s)
        assert (seat.valid, seat.lost) == (False, False)
        world.service = "up"
        await asyncio.sleep(21)
        assert seat.valid


@activated("--expires 3d")
async def test_an_application_sees_the_paid_day_and_is_warned_an_hour_before_its_end(world):
    warnings = []
    callbacks = {"on_suspended": lambda _, left_s: warnings.append(left_s)}
    async with world.open_client() as client, client.checkout("cad", **callbacks) as seat:
        first = seat.expires
        world.command(f"sell 2 --renews 1 --expires {world.day(5)}")
        await world.work(DAY_S, seat)
        assert first < seat.expires == str(world.day(5))
        await world.work(5 * DAY_S, seat)
        assert "key expired on" in seat.lost_detail
    assert 0.7 * HOUR_S < warnings[0] <= HOUR_S
    world.command("sell 3 --renews 1 --expires never")
    async with world.open_client() as client, client.checkout("cad") as seat:
        assert (seat.expires, seat.expires_in_days) == (None, None)


@activated()
async def test_failing_renewals_are_announced_weeks_ahead(world, caplog):
    world.service = "down"
    async with world.open_client() as client, client.checkout("cad") as seat:
        await world.work(7 * DAY_S, seat)
        assert seat.renewal_problem is None
        await world.work(DAY_S, seat)
        assert "service is not available" in seat.renewal_problem
        await world.work(DAY_S, seat)
        async with world.open_client() as other, other.checkout("cad") as short:
            assert short.renewal_problem == seat.renewal_problem
        world.service = "up"
        await world.work(HOUR_S, seat)
        assert seat.renewal_problem is None
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert [text[:20] for text in warnings] == ["cad stops working on"] * 2


@activated()
async def test_a_refunded_upgrade_stops_the_application_that_needs_it(world):
    world.command("sell 2 --renews 1 --product pro")
    async with world.open_client() as client:
        needy, modest = await client.checkout("cad", **PRO), await client.checkout("cad")
        world.command("refund 2")
        await world.work(DAY_S + HOUR_S, modest)
        assert "does not have edition=pro" in needy.lost_detail
        assert (modest.valid, modest.options["edition"]) == (True, "basic")


@activated()
async def test_the_key_that_was_entered_last_wins(world):
    other = world.command("sell 2 --product pro")
    for key, edition in [(other, "pro"), (world.key, "basic")] * 2:
        world.clock_error_s -= HOUR_S
        assert (await world.activate(key), await world.run()) == ("", edition)


@activated()
async def test_an_expired_second_key_delays_only_one_checkout(world):
    assert await world.activate(world.command("sell 2 --product pro --expires 2d")) == ""
    world.service = "hung"
    for wait_s in (5, 0, 0):
        world.sleep(3 * DAY_S)
        began_s = world.elapsed_s
        async with world.open_client() as client, client.checkout("cad"):
            assert round(world.elapsed_s - began_s) == wait_s


@activated()
async def test_an_odd_paste_works_or_is_explained(world):
    assert await world.activate(f"\udcff {world.key}") == ""
    assert "paste only the key" in await world.activate(world.key * 200)


@activated()
async def test_another_machine_in_a_shared_home_does_no_harm(world):
    own = dict(world.hardware)
    world.change_hardware(name="other", system="d4" * 16, disk="other", card="3c:52:82:00:00:02")
    assert "activated for another machine, desk" in await world.run()
    world.change_hardware(**own)
    world.service = "down"
    assert await world.run() == "basic"


@activated()
async def test_deactivating_spares_another_vendor(world, tmp_path):
    first, world.vendor = world.vendor, ActivationVendor(tmp_path / "other", world.vendor.url)
    world.vendor.init()
    assert await world.activate(world.command("sell 1")) == ""
    assert await world.call("deactivate") == ""
    world.vendor = first
    assert await world.run() == "basic"


@activated()
async def test_deactivating_drops_a_ticket_that_the_service_does_not_know(world):
    shutil.rmtree(world.vendor.directory)
    world.vendor.init()
    key = world.command("sell 1")
    assert await world.activate(key) == ""
    assert await world.call("deactivate") == ""
    assert "not activated" in await world.call("deactivate")
    assert world.activate_elsewhere(key) == 201


@activated()
async def test_a_machine_that_left_after_a_restored_backup_can_return(world, tmp_path):
    world.command(f"backup {tmp_path / 'backup'}")
    assert await world.call("deactivate") == ""
    world.vendor.directory = tmp_path / "backup"
    assert (await world.activate(world.key), await world.run()) == ("", "basic")
