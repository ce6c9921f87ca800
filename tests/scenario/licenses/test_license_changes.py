"""A preview shows what a license would change, and a future license does not affect the current
one.
"""

from datetime import date, datetime, timedelta

import pytest
from support.samples.old_codes import old_code
from support.virtual.scenario_helpers import allocated, must_checkout

from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate
from licraft.schema.licenses import CodeRequest, Installed, LicensePreview
from licraft.schema.offline import OfflineRequest, OfflineSeat
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

TODAY = date(2026, 11, 21)
DAY = timedelta(days=1)
LAST = date(2026, 12, 31)
NEXT = LAST + DAY
NEXT_LAST = date(2027, 12, 31)
NOON_S = 1_795_262_400.0  # of TODAY


def a_pool() -> InProcessPool:
    """Return a pool that trusts wall-clock jumps immediately."""
    return InProcessPool(3, threshold=1.0, wall_believed_after_s=0.0)


async def preview_license(pool: InProcessPool, text: str) -> tuple[list[str], bool]:
    """Return what installing `text` would change, and assert that the preview changes nothing."""
    before = pool.server("beta").admin.views.get_license()
    found = await pool.server("beta").admin.change_handlers.preview_license(text)
    assert isinstance(found, LicensePreview), found
    assert pool.server("beta").admin.views.get_license() == before
    return found.lines, found.fewer


async def add(pool: InProcessPool, code: str, distribution: str | None = None):
    answer = await pool.server("beta").admin.change_handlers.add_license_code(
        CodeRequest(code, distribution)
    )
    assert isinstance(answer, Installed), answer


# -- previews -----------------------------------------------------------------------------------


async def test_preview_shows_a_renewal_that_overlaps_the_old_license():
    async with a_pool() as pool:
        await pool.install({"render": 20}, expires=TODAY + 14 * DAY)
        renewal = make_code(pool.key, feature="render", count=20, expires=NEXT_LAST)
        assert await preview_license(pool, renewal) == (
            ["render: 40 seats until 2026-12-05, then 20 until 2027-12-31, then none"],
            False,
        )
        # A renewal that starts when the old code expires needs no warning.
        starts = TODAY + 15 * DAY
        follows = make_code(pool.key, feature="render", count=20, starts=starts, expires=NEXT_LAST)
        assert await preview_license(pool, follows) == ([], False)


async def test_preview_shows_seats_that_a_file_removes_now_or_later():
    async with a_pool() as pool:
        await pool.install({"cad": 170, "cam": 5, "sim": 4, "mill": 1})
        await must_checkout(pool, "alpha", 3)
        await pool.advance(3.0)  # The servers report their seats in use.
        codes = [
            make_code(pool.key, feature="cad", count=170, starts=NEXT),
            make_code(pool.key, feature="cam", count=6, expires=LAST),
            make_code(pool.key, feature="sim", count=9),
        ]
        text = "pool: null\nsequence: 2\ncodes:\n" + "".join(f"- code: {code}\n" for code in codes)
        assert await preview_license(pool, text) == (
            [
                "cad: 170 seats now, none with this file until 2026-12-31, then 170;"
                " 3 stay in use until they are checked in",
                "cam: 6 seats until 2026-12-31, then none; without this file 5 seats",
                "mill: 1 seat now, none with this file",
            ],
            True,
        )


async def test_preview_warns_of_an_upgrade_only_if_it_has_fewer_seats():
    async with a_pool() as pool:
        await add(pool, make_code(pool.key, feature="cad", count=6, version="2026", id="old"))
        for count, told in [(6, []), (4, ["cad: 6 seats now, 4 with this code"])]:
            code = make_code(pool.key, feature="cad", count=count, version="2027", replaces=["old"])
            assert await preview_license(pool, code) == (told, bool(told))


async def test_preview_warns_if_reservations_would_exceed_the_license():
    async with a_pool() as pool:
        await pool.install({"cad": 10})
        rules = "number: 1\nrules:\n- reserve: cad\n  for: ann\n  seats: 6\n"
        assert not isinstance(
            await pool.server("beta").admin.change_handlers.install_policy(PolicyRequest(rules)),
            Problem,
        )
        lines, _ = await preview_license(pool, pool.license_text({"cad": 5}, sequence=2))
        assert lines == [
            "cad: 10 seats now, 5 with this file",
            "policy 1, line 3: the reservations up to this line total 6 seats of cad,"
            " but the license has 5",
        ]


async def test_license_file_loaded_from_disk_logs_the_seats_that_it_removes(caplog):
    async with a_pool() as pool:
        await pool.install({"cad": 10})
        given = pool.given_license("gamma")
        given.write_text(pool.license_text({"cad": 5}, sequence=2))
        pool.server("gamma").license_manager.reload()
        await pool.until(lambda: pool.server("gamma").admin.views.get_license().sequence == 2)
        await pool.advance(1.0)
        assert f"{given}: cad: 10 seats now, 5 with this file" in caplog.messages


async def test_preview_rejects_a_license_that_installation_would_reject():
    async with a_pool() as pool:
        await pool.install({"cad": 10})
        for text, code in [
            (pool.license_text({"cad": 5}, sequence=2, key=generate()), "invalid_license"),
            (make_code(pool.key, feature="cad", count=1, expires=TODAY - DAY), "invalid_license"),
            ("LIC1.x", "invalid_license"),
            (pool.license_text({"cad": 5}, sequence=1), "stale_sequence"),
        ]:
            answer = await pool.server("beta").admin.change_handlers.preview_license(text)
            assert isinstance(answer, Problem)
            assert answer.code == code


# -- next year's license --------------------------------------------------------------------------

NEXT_YEAR = {
    "an upgrade that replaces this year's": {"version": "2027", "replaces": ["this-year"]},
    "of a newer version": {"version": "2027"},
    "of an older version": {"version": "2025"},
    "fewer seats, by distribution": {"distribution": "gamma:2"},
    "of the first release": {"version": "2027"},
}


@pytest.mark.gate
@pytest.mark.parametrize("kind", NEXT_YEAR)
async def test_a_code_for_next_year_leaves_this_years_seats_alone_until_then(kind):
    async with a_pool() as pool:
        more = dict(NEXT_YEAR[kind])
        distribution = more.pop("distribution", None)
        make = old_code if kind == "of the first release" else make_code
        own = {"feature": "cad", "version": "2026"}
        await add(pool, make(pool.key, count=9, id="this-year", expires=LAST, **own))
        await pool.advance(1.0)

        def seen() -> list[object]:
            (view,) = pool.server("beta").admin.views.list_features().features
            return [allocated(pool, "beta"), view.entitled, view.version, view.expires, view.status]

        before = seen()
        assert before[1:] == [9, "2026", "2026-12-31", "valid"]
        dates = {"id": "next-year", "starts": NEXT, "expires": NEXT_LAST}
        await add(pool, make(pool.key, count=2, **(own | dates | more)), distribution)
        await pool.advance(1.0)
        assert seen() == before
        for name in pool.names:
            pool.clocks[name].set_wall(NOON_S + (NEXT - TODAY).days * 86_400)
        await pool.advance(8.0)
        assert seen()[1:] == [2, more.get("version", "2026"), "2027-12-31", "valid"]


@pytest.mark.parametrize(
    ("renewed", "away", "until"),
    [
        (20, 1, "2026-12-21"),  # As asked: 30 days.
        (5, 5, "2026-12-21"),
        (5, 6, "2026-12-05"),
        (0, 1, "2026-12-05"),
    ],
)
async def test_offline_checkout_may_span_a_renewal_that_has_enough_seats(renewed, away, until):
    async with a_pool() as pool:
        await pool.install({"render": 20}, expires=TODAY + 14 * DAY)
        if renewed:
            follows = {"starts": TODAY + 15 * DAY, "expires": NEXT_LAST}
            await add(pool, make_code(pool.key, feature="render", count=renewed, **follows))
        request = OfflineRequest("render", "laptop", ["id.1234"], away, 30 * 86_400.0)
        _, seat = await pool.server("beta").take_offline(request)
        assert isinstance(seat, OfflineSeat), seat
        # Until the end of the last licensed day.
        last = datetime.fromisoformat(seat.until) - timedelta(seconds=1)
        assert str(last.date()) == until


# -- codes that add up unintentionally -----------------------------------------------------------


async def test_preview_warns_of_a_feature_that_differs_only_in_capitalization():
    async with a_pool() as pool:
        await pool.install({"cad": 5})
        (line,), _ = await preview_license(pool, make_code(pool.key, feature="CAD", count=5))
        assert line.startswith("CAD: differs from cad only in capitalization")
        assert await preview_license(pool, make_code(pool.key, feature="cam", count=5)) == (
            [],
            False,
        )


async def test_preview_warns_of_a_duplicate_order_and_a_mistyped_upgrade():
    async with a_pool() as pool:
        order = {"feature": "cad", "count": 5}
        await add(pool, make_code(pool.key, **order, id="order-9"))
        assert await preview_license(pool, make_code(pool.key, **order, id="order-9")) == (
            [],
            False,
        )
        twice = make_code(pool.key, **order, id="order-9b")
        (line,), _ = await preview_license(pool, twice)
        assert "the codes order-9 and order-9b differ only in their id" in line
        mistyped = make_code(pool.key, **order, version="2027", id="new", replaces=["oder-9"])
        (line,), _ = await preview_license(pool, mistyped)
        assert "replaces oder-9, and no code here has that id (did you mean order-9?)" in line
        # The warning appears once. Previews of later codes do not repeat it.
        await add(pool, mistyped)
        assert await preview_license(pool, make_code(pool.key, feature="sim", count=1)) == (
            [],
            False,
        )
        upgrade = make_code(pool.key, **order, version="2027", replaces=["order-9", "new"])
        assert not any("no code here" in line for line in (await preview_license(pool, upgrade))[0])
