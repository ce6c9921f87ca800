"""License files and codes in a pool: installation, conflicts, seat reductions and expiry."""

import asyncio
import logging
from datetime import date, timedelta

import pytest
from msgspec import UNSET
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.log.commands import InstallLicense
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.licenses import CodeRequest, Installed
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, late, run_virtual

TODAY = date(2026, 11, 21)
DAY = timedelta(days=1)
DAY_S = 86_400.0
HOUR_S = 3_600.0
TTL_S = 12.0
CONFLICT = "has a license file with the same number"
GAMMA_CONFLICT = f"server gamma {CONFLICT}"


def a_pool(**options: float) -> InProcessPool:
    """Return a pool that trusts wall-clock jumps immediately, unlike the pools in
    `test_wall_clocks.py`.
    """
    return InProcessPool(
        3,
        lease_s=3.0,
        ttl_s=TTL_S,
        drift=0.1,
        threshold=1.0,
        wall_believed_after_s=0.0,
        **options,
    )


async def add(
    pool: InProcessPool, at: str, code: str, distribution: str | dict[str, int] | None = None
) -> Installed | Problem:
    return await pool.server(at).admin.change_handlers.add_license_code(
        CodeRequest(code, distribution)
    )


async def must_add_code(
    pool: InProcessPool, at: str, code: str, distribution: str | dict[str, int] | None = None
) -> int:
    """Add a code, assert that it is accepted, and return the license file's new sequence number."""
    answer = await add(pool, at, code, distribution)
    assert isinstance(answer, Installed), answer
    return answer.sequence


def license_copies(pool: InProcessPool) -> set[str]:
    """Return the distinct license files that the running servers have on disk."""
    return {(pool.data_dir(name) / "license.yaml").read_text() for name in pool.running}


async def wait_for_license(pool: InProcessPool, sequence: int):
    """Wait until every running server has the license with this sequence number, in memory and on
    disk.
    """

    def everywhere() -> bool:
        servers = [pool.server(name) for name in pool.running]
        if any(server.admin.views.get_license().sequence != sequence for server in servers):
            return False
        return license_copies(pool) == {servers[0].admin.views.get_license().text}

    await pool.until(everywhere, f"license {sequence} everywhere", within_s=20.0)


def servers_alerting(pool: InProcessPool, text: str) -> list[str]:
    """Return the running servers that report an alert containing `text`."""
    return [
        n
        for n in pool.running
        if any(text in line for line in pool.server(n).admin.views.pool_status().trouble)
    ]


def set_days(pool: InProcessPool, days: float, *servers: str):
    """Set the wall clocks of the named servers, or of all, to `days` after the test's first
    noon.
    """
    for name in servers or pool.names:
        clock = pool.clocks[name]
        clock.set_wall(1_795_262_400.0 + days * DAY_S)


# -- adding codes -----------------------------------------------------------------------------


async def test_a_code_is_added_at_any_server_and_is_in_every_servers_file():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        for number, name in enumerate(("beta", "gamma", "alpha"), start=2):
            code = make_code(pool.key, feature="cad", count=3)
            assert await must_add_code(pool, name, code) == number
            await wait_for_license(pool, number)
            # Adding the code again, at any server, changes nothing.
            for again in pool.names:
                assert await must_add_code(pool, again, f" {code[:60]}\n{code[60:]} ") == number
        assert allocated(pool) == {"alpha": 5, "beta": 5, "gamma": 5}
        assert len(pool.server("alpha").admin.views.get_license().codes) == 4


async def test_first_code_creates_the_pools_license_file():
    async with a_pool() as pool:
        code = make_code(pool.key, feature="cad", count=5)
        assert await must_add_code(pool, "gamma", code, {"beta": 4}) == 1
        await wait_for_license(pool, 1)
        assert allocated(pool) == {"beta": 4, "free": 1}
        assert "pool: acme" in pool.server("alpha").admin.views.get_license().text


async def test_codes_with_and_without_a_distribution_add_up():
    """The seats of a code go where its distribution says, or to all servers evenly."""

    async with a_pool() as pool:
        await pool.install({"cad": 9})
        code = make_code(pool.key, feature="cad", count=4)
        await must_add_code(pool, "beta", code, "gamma:4")
        assert allocated(pool, "beta") == {"alpha": 3, "beta": 3, "gamma": 7}
        await must_add_code(pool, "alpha", make_code(pool.key, feature="cad", count=3))
        assert allocated(pool, "alpha") == {"alpha": 4, "beta": 4, "gamma": 8}


async def test_codes_that_are_added_at_the_same_moment_are_all_in_the_file():
    async with a_pool() as pool:
        await pool.install({"cad": 3})
        pool.log.fate = fate_of(InstallLicense, late(0.3))
        codes = [make_code(pool.key, feature="cad", count=3) for _ in range(6)]
        numbers = await asyncio.gather(
            *(must_add_code(pool, pool.names[i % 3], code) for i, code in enumerate(codes))
        )
        assert sorted(numbers) == [2, 3, 4, 5, 6, 7]
        await wait_for_license(pool, 7)
        ids = {code.id for code in pool.server("beta").admin.views.get_license().codes}
        assert len(ids) == 7
        assert sum(allocated(pool).values()) == 21


async def test_a_code_that_can_never_grant_anything_is_refused_and_changes_nothing():
    async with a_pool() as pool:
        await pool.install({"cad": 3})
        key = pool.key
        good = make_code(key, feature="cad", count=3, id="one")
        await must_add_code(pool, "alpha", good)
        before = pool.server("alpha").admin.views.get_license()
        cases = [
            (make_code(generate(), feature="cad", count=3), None, "not signed by"),
            (make_code(key, feature="cad", count=3, pool="other"), None, "bound to the pool"),
            (make_code(key, feature="cad", count=3, expires=TODAY - DAY), None, "expired on"),
            (make_code(key, feature="cad", count=9, id="one"), None, "another code has the id"),
            (make_code(key, feature="cad", count=3), "beta:4", "adds up to 4"),
            (good[:-9], None, ""),
            ("LIC1", None, ""),
        ]
        for code, distribution, why in cases:
            answer = await add(pool, "beta", code, distribution)
            assert isinstance(answer, Problem), code
            assert (answer.status, answer.code) == (422, "invalid_license")
            assert why in answer.detail
        answer = await add(pool, "beta", good, "delta:1")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.field) == (400, "distribution")
        assert pool.server("alpha").admin.views.get_license() == before
        later = make_code(key, feature="cad", count=3, starts=TODAY + DAY)
        assert await must_add_code(pool, "beta", later) == 3


# -- files that servers are given --------------------------------------------------------------


async def test_newer_file_on_an_isolated_server_wins_after_it_reconnects():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.log.isolate("gamma")
        await pool.advance(5.0)
        newer = pool.license_text({"cad": 9}, sequence=8)
        pool.given_license("gamma").write_text(newer)
        answer = await pool.server("beta").admin.change_handlers.install_license(
            pool.license_text({"cad": 7})
        )
        assert isinstance(answer, Installed)
        pool.log.heal()
        await wait_for_license(pool, 8)
        assert license_copies(pool) == {newer}
        assert sum(allocated(pool).values()) == 9


async def test_license_file_is_read_again_on_reload():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        given = pool.given_license("beta")
        given.write_text(pool.license_text({"cad": 8}, sequence=3))
        await pool.advance(5.0)
        assert pool.server("beta").admin.views.get_license().sequence == 1
        pool.server("beta").license_manager.reload()
        await wait_for_license(pool, 3)
        # A lower sequence number is ignored, without an alert.
        given.write_text(pool.license_text({"cad": 80}, sequence=2))
        pool.server("beta").license_manager.reload()
        await pool.advance(2.0)
        assert pool.server("beta").admin.views.get_license().sequence == 3
        assert servers_alerting(pool, "license") == []
        # An unreadable file raises an alert on this server until it is fixed.
        given.write_text("sequence: [")
        pool.server("beta").license_manager.reload()
        await pool.until(lambda: servers_alerting(pool, "given.lic") == ["beta"])
        given.unlink()
        pool.server("beta").license_manager.reload()
        await pool.until(lambda: servers_alerting(pool, "given.lic") == [])


async def test_conflicting_file_with_the_same_number_is_reported_everywhere_until_resolved():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pools = pool.server("alpha").admin.views.get_license().text
        other = pool.license_text({"cad": 60}, sequence=1)
        given = pool.given_license("gamma")

        async def conflicts():
            """Assert that every server reports the conflict, with the data to compare the files."""
            await pool.until(lambda: servers_alerting(pool, GAMMA_CONFLICT) == list(pool.names))
            await pool.until(
                lambda: pool.server("gamma").admin.views.get_license().refused is not None
            )
            for name in pool.names:
                found = pool.server(name).admin.views.get_license()
                assert [c.server for c in found.conflicts] == ["gamma"]
                assert found.text == pools
                refused = found.refused
                assert (refused.text if refused else "") == (other if name == "gamma" else "")
            assert sum(allocated(pool).values()) == 6

        given.write_text(other)
        pool.crash("gamma")
        pool.start("gamma")
        await conflicts()
        # The alert survives restarts, and stays while gamma is down.
        pool.crash("gamma")
        pool.crash("beta")
        pool.start("beta")
        await pool.until(lambda: servers_alerting(pool, GAMMA_CONFLICT) == ["alpha", "beta"])
        pool.start("gamma")
        await pool.until(pool.serving)
        await conflicts()
        # The pool's own file resolves the conflict, even with different formatting.
        given.write_text(f"# from the pool\n{pools}")
        pool.server("gamma").license_manager.reload()
        await pool.until(lambda: servers_alerting(pool, CONFLICT) == [])
        assert pool.server("gamma").admin.views.get_license().refused is None
        # So does a newer file, installed at any server.
        given.write_text(other)
        pool.server("gamma").license_manager.reload()
        await conflicts()
        await pool.install({"cad": 7}, at="beta")
        await pool.until(lambda: servers_alerting(pool, CONFLICT) == [])
        assert pool.server("gamma").admin.views.get_license().refused is None
        pool.server("gamma").license_manager.reload()
        await pool.advance(3.0)
        assert servers_alerting(pool, CONFLICT) == []


@pytest.mark.plain
async def test_refresh_requested_at_the_end_of_a_refresh_is_not_lost(monkeypatch):
    async with a_pool() as pool:
        await pool.install({"cad": 3})
        await wait_for_license(pool, 1)
        keeper = pool.server("alpha").license_manager
        verified = []

        async def verify(installed):
            verified.append(installed.sequence)
            if len(verified) == 1:
                asyncio.get_running_loop().call_soon(keeper.refresh)

        monkeypatch.setattr(keeper, "_verify_codes", verify)
        keeper.refresh()
        await pool.advance(1)
        assert verified == [1, 1]


async def test_conflicting_copy_in_the_data_directory_is_reported_until_resolved():
    """A server restarts with a different file that has the pool's sequence number in its data
    directory.
    """

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await wait_for_license(pool, 1)
        other = pool.license_text({"cad": 60}, sequence=1)
        data = pool.data_dir("gamma")

        async def shown():
            await pool.until(lambda: servers_alerting(pool, GAMMA_CONFLICT) == list(pool.names))
            await wait_for_license(pool, 1)
            found = pool.server("gamma").admin.views.get_license().refused
            assert found is not None
            assert (found.text, found.sequence) == (other, 1)
            assert sum(allocated(pool).values()) == 6

        async def come_back(with_other: bool):
            pool.crash("gamma")
            if with_other:
                (data / "license.yaml").write_text(other)
            pool.start("gamma")
            await pool.until(pool.serving)
            await pool.advance(3.0)

        await come_back(with_other=True)
        await shown()
        # Neither a reload nor a restart resolves the conflict.
        for _ in range(2):
            pool.server("gamma").license_manager.reload()
            await pool.advance(3.0)
            await shown()
        await come_back(with_other=False)
        await shown()
        # Deleting the conflicting file resolves it.
        (data / "license.previous").unlink()
        pool.server("gamma").license_manager.reload()
        await pool.until(lambda: servers_alerting(pool, CONFLICT) == [])
        assert pool.server("gamma").admin.views.get_license().refused is None
        # So does installing a newer file.
        await come_back(with_other=True)
        await shown()
        await pool.install({"cad": 7}, at="beta")
        await pool.until(lambda: servers_alerting(pool, CONFLICT) == [])
        await come_back(with_other=False)
        assert servers_alerting(pool, CONFLICT) == []


async def test_vendor_keys_are_reloaded_too():
    async with InProcessPool(3, strangers=["gamma"]) as pool:
        await pool.install({"cad": 6}, at="alpha")
        await pool.until(
            lambda: (
                servers_alerting(pool, "cannot verify the license codes with its vendor_keys")
                == ["gamma"]
            )
        )
        assert (await expect_denial(pool, "gamma")).code == "not_licensed"
        pool.server("gamma").license_manager.reload((pool.key.public,))
        await pool.until(lambda: servers_alerting(pool, "vendor_keys") == [])
        await must_checkout(pool, "gamma")


# -- seat reductions ----------------------------------------------------------------------------


async def test_a_license_for_fewer_seats_takes_none_from_holders():
    async with a_pool() as pool:
        await pool.install({"cad": 9, "cam": 3})
        tokens = {name: await must_checkout(pool, name, 2) for name in pool.names}
        # One feature shrinks, then it is gone from the file.
        for features, entitled, status in (
            ({"cad": 3, "cam": 3}, 3, "valid"),
            ({"cam": 3}, 0, "removed"),
        ):
            await pool.install(features)
            await pool.advance(1.0)
            seen = pool.server("gamma").admin.views.get_feature("cad")
            assert not isinstance(seen, Problem)
            assert (seen.entitled, seen.deployed, seen.over) == (entitled, 6, 6 - entitled)
            assert seen.status == status
            assert servers_alerting(pool, f"the excess ({6 - entitled} of cad) is retired") == list(
                pool.names
            )
            for name, token in tokens.items():
                assert (await send_one_heartbeat(pool, name, token)).status == "renewed"
                assert (await expect_denial(pool, name)).code in ("no_seats", "not_licensed")
        await pool.checkin("alpha", tokens["alpha"])
        await pool.until(lambda: bool(servers_alerting(pool, "the excess (4 of cad) is retired")))
        await pool.checkin("beta", tokens["beta"])
        await pool.until(lambda: bool(servers_alerting(pool, "the excess (2 of cad) is retired")))
        await pool.checkin("gamma", tokens["gamma"])
        await pool.until(lambda: servers_alerting(pool, "the excess") == [])
        assert allocated(pool) == {}


async def test_a_server_gives_up_surplus_seats_once_however_long_that_takes():
    """The seats that remain stay at the server that the license file names."""

    async with a_pool() as pool:
        await pool.install({"cad": 10}, distribution={"cad": "gamma:10"})
        pool.log.latency_s = (0.2, 0.3)
        await pool.install({"cad": 4}, distribution={"cad": "gamma:4"})
        await pool.advance(2.0)
        assert all(allocated(pool, name) == {"gamma": 4} for name in pool.names)


# -- expiry -------------------------------------------------------------------------------------


def test_expiry_warnings_are_logged_once_at_30_14_7_and_1_days(caplog):
    last = TODAY + 40 * DAY

    def lines() -> list[str]:
        return [r.message for r in caplog.records if "expire" in r.message]

    async def program():
        async with InProcessPool(1, wall_believed_after_s=0.0) as pool:
            await pool.install({"cad": 6}, expires=last)
            code = make_code(pool.key, feature="cad", count=2, expires=last + 90 * DAY)
            await must_add_code(pool, "alpha", code)
            seen = []
            for day in range(42):
                set_days(pool, day)
                await pool.advance(2.0)
                view = pool.server("alpha").admin.views.get_feature("cad")
                assert not isinstance(view, Problem)
                left = view.expires_in_days
                trouble = [
                    t
                    for t in pool.server("alpha").admin.views.pool_status().trouble
                    if "expires" in t
                ]
                assert bool(view.warning) == bool(trouble) == (left is not None and left <= 30)
                if lines():
                    assert lines() == trouble
                    seen.append(left)
                    caplog.clear()
            assert seen == [30, 14, 7, 1]
            assert not isinstance(view, Problem)
            assert view.entitled == 2  # The other code's seats remain.
            assert view.expires == (last + 90 * DAY).isoformat()

    with caplog.at_level(logging.WARNING):
        run_virtual(program())


async def test_there_is_no_warning_if_another_code_takes_over_at_once():
    async with a_pool() as pool:
        await pool.install({"cad": 6}, expires=TODAY + 3 * DAY)
        assert servers_alerting(pool, "expires on 2026-11-24, in 3 days") == list(pool.names)
        following = make_code(pool.key, feature="cad", count=6, starts=TODAY + 4 * DAY)
        await must_add_code(pool, "beta", following)
        await pool.advance(0.5)
        assert servers_alerting(pool, "expires") == []


@pytest.mark.gate
@pytest.mark.parametrize(
    ("following", "days"),
    [
        ([(6, 41, 400)], 400),
        ([(6, 41, None)], None),
        ([(6, 42, 400)], 40),
        ([(5, 41, 400)], 40),
        ([(9, 41, 100), (6, 101, 200)], 200),
        ([(6, day, day) for day in range(41, 101)], 100),
    ],
    ids=["renewed", "for ever", "a gap", "fewer seats", "twice", "day by day"],
)
async def test_expiry_date_of_a_feature_includes_its_renewals(following, days):
    async with a_pool() as pool:
        await pool.install({"cad": 6}, expires=TODAY + 40 * DAY)
        assert pool.server("alpha").admin.views.get_feature("cad").expires_in_days == 40
        for count, first, last in following:
            span = {"starts": TODAY + first * DAY, "expires": last and TODAY + last * DAY}
            await must_add_code(
                pool, "alpha", make_code(pool.key, feature="cad", count=count, **span)
            )
        view = pool.server("alpha").admin.views.get_feature("cad")
        assert (view.expires_in_days, view.expires) == (days, days and str(TODAY + days * DAY))


@pytest.mark.parametrize(
    ("days", "more", "told"),
    [
        (0, None, ("2026-11-21", 0)),
        (3, None, ("2026-11-24", 3)),
        (31, None, (UNSET, UNSET)),
        (None, None, (UNSET, UNSET)),
        (3, 60, (UNSET, UNSET)),  # Some seats expire, but the feature stays licensed.
    ],
)
async def test_checkout_reports_when_its_license_expires(days, more, told):
    async with a_pool() as pool:
        await pool.install({"cad": 6}, expires=None if days is None else TODAY + days * DAY)
        if more is not None:
            code = make_code(pool.key, feature="cad", count=2, expires=TODAY + more * DAY)
            await must_add_code(pool, "alpha", code)
        _, answer = await pool.checkout("alpha", CheckoutRequest("cad"))
        assert isinstance(answer, Authorization)
        assert (answer.expires, answer.expires_in_days) == told


@pytest.mark.parametrize("grace_s", [0.0, 2 * HOUR_S])
async def test_holders_are_renewed_until_the_grace_period_ends_despite_one_wrong_clock(grace_s):
    """gamma's clock is set back by a year. The pool clock follows the other servers."""

    async with a_pool(expiry_grace_s=grace_s) as pool:
        await pool.install({"cad": 9, "cam": 3})
        text = pool.license_text({"cad": 9}, expires=TODAY)
        codes = [make_code(pool.key, feature="cam", count=3)]
        answer = await pool.server("beta").admin.change_handlers.install_license(text)
        assert isinstance(answer, Installed)
        await must_add_code(pool, "beta", codes[0])
        tokens = {name: await must_checkout(pool, name) for name in pool.names}
        set_days(pool, -365.0, "gamma")

        async def statuses() -> set[str]:
            return {(await send_one_heartbeat(pool, n, t)).status for n, t in tokens.items()}

        set_days(pool, 0.4999, "alpha", "beta")  # 23:59:51
        await pool.advance(2.0)
        assert await statuses() == {"renewed"}
        set_days(pool, 0.5 + 1 / DAY_S, "alpha", "beta")
        await pool.advance(2.0)
        for name in pool.names:
            problem = await expect_denial(pool, name)
            assert (problem.code, "expired on 2026-11-21" in problem.detail) == (
                "not_licensed",
                True,
            )
        assert servers_alerting(pool, "cad: expired on 2026-11-21") == list(pool.names)
        until = servers_alerting(pool, "renewed until 2026-11-22 02:00 UTC")
        assert until == (list(pool.names) if grace_s else [])
        if grace_s:
            assert await statuses() == {"renewed"}
            set_days(pool, 0.5 + (grace_s - 5) / DAY_S, "alpha", "beta")
            await pool.advance(2.0)
            assert await statuses() == {"renewed"}
            set_days(pool, 0.5 + grace_s / DAY_S, "alpha", "beta")
            await pool.advance(2.0)
        for name in pool.names:
            for token in tokens.values():
                result = await send_one_heartbeat(pool, name, token)
                assert (result.status, result.code) == ("lost", "not_licensed")
        # Setting all clocks back does not extend the license.
        set_days(pool, -100.0)
        await pool.advance(3.0)
        assert await statuses() == {"lost"}


async def test_new_code_after_expiry_does_not_grant_a_seat_twice():
    """The holder may not know that its seat is lost, so the seat stays in use for its `ttl`."""

    async with a_pool() as pool:
        await pool.install({"cad": 3}, expires=TODAY)
        token = await must_checkout(pool, "alpha")
        set_days(pool, 0.5 + 1 / DAY_S)
        await pool.advance(2.0)
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "lost"
        await must_add_code(pool, "gamma", make_code(pool.key, feature="cad", count=3))
        await pool.advance(0.5)
        # The holder still has its seat, which is renewed if a heartbeat arrives in time.
        assert (await expect_denial(pool, "beta", 3)).code == "no_seats"
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "renewed"


async def test_expiry_of_one_of_two_codes_emits_the_remaining_seat_count():
    """Usage reports need to know how many seats were licensed at each time."""
    async with a_pool() as pool:
        await pool.install({"cad": 6}, expires=TODAY)
        await must_add_code(pool, "alpha", make_code(pool.key, feature="cad", count=2))
        set_days(pool, 1)
        await pool.advance(2.0)
        events = [told.event for told in pool.server("beta").events.events_after(0)]
        changes = [event.licensed for event in events if event.licensed]
        assert [(change["cad"].before, change["cad"].after) for change in changes] == [
            (0, 6),
            (6, 8),
            (8, 2),
        ]
        assert "licensed seats have changed: cad has 2 (before: 8)" in [e.text for e in events]


async def test_a_heartbeat_for_several_features_loses_only_the_expired_ones():
    async with a_pool() as pool:
        await pool.install({"cad": 3}, expires=TODAY)
        await must_add_code(pool, "beta", make_code(pool.key, feature="cam", count=3))
        await pool.advance(0.1)  # The others have applied it too.
        cad, again = await must_checkout(pool, "alpha"), await must_checkout(pool, "beta")
        _, cam = await pool.checkout("alpha", CheckoutRequest("cam"))
        assert isinstance(cam, Authorization)
        set_days(pool, 0.5 + 1 / DAY_S)
        await pool.advance(2.0)
        answer = await pool.heartbeat("alpha", cad, cam.token, "nonsense", again)
        assert not isinstance(answer, Problem)
        assert [(r.status, r.code) for r in answer] == [
            ("lost", "not_licensed"),
            ("renewed", None),
            ("lost", "not_authorized"),
            ("lost", "not_licensed"),
        ]
