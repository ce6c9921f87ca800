"""Denials and lists show what the pool counts, if a feature has several editions or versions."""

from dataclasses import replace

import pytest
from msgspec import UNSET

from licraft.cli.flexnet.snapshot import LmstatSnapshot, OfflineAndReservedSeats
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.sites import SiteLimitsBody
from terms.oracle import Code, Need
from terms.table import open_world

pytestmark = pytest.mark.gate

BASIC, PRO = Code(2, "basic", support="26"), Code(1, "pro", 2, support="27")
MAX = ClientInfo("c", "max", "ws9", pid=1)


async def name_holders(w, **needs):
    """Return the end of a denial, and the users in a dry run."""
    server = w.pool.server("hq")
    _, denial = await w.pool.checkout("hq", CheckoutRequest("cad", client=MAX, **needs))
    options = "\n".join(needs.get("options", ()))
    check = await server.check("cad", 1, needs.get("version", ""), "max", "ws9", options=options)
    return denial.detail.partition("in use by ")[2], [each.client.user for each in check.holders]


@pytest.mark.parametrize("others", [1, 2, 120])
@pytest.mark.parametrize("needs", [{"options": ["edition=pro"]}, {"version": "2"}])
async def test_only_the_holder_of_the_scarce_seat_is_named(needs, others):
    async with open_world("pool") as w:
        await w.install((replace(BASIC, count=max(2, others)), PRO))
        for number in range(others):
            assert await w.take(Need("basic"), f"user{number}")
        await w.pool.advance(1)
        assert await w.take(Need("pro"), "zoe")
        named, listed = await name_holders(w, **needs)
        assert (named.split()[0], "user" in named, listed) == ("zoe@ws1", False, ["zoe"])


async def test_a_request_for_any_seat_names_every_holder():
    async with open_world("pool") as w:
        await w.install((BASIC, PRO))
        for user in "ann", "bob", "zoe":
            assert await w.take(Need(), user)
        assert await name_holders(w) == ("ann@ws1, bob@ws1, zoe@ws1", ["ann", "bob", "zoe"])


async def test_a_version_without_editions_names_only_those_who_need_it():
    async with open_world("pool") as w:
        await w.install((Code(1), Code(1, version=2)))
        assert await w.take(Need(), "ann")
        assert await w.take(Need(version=2), "zoe")
        assert await name_holders(w, version="2") == ("zoe@ws1", ["zoe"])
        listing = await w.pool.server("hq").admin.views.list_checkouts("cad", None, None)
        shown = [(each.version, each.options) for each in listing.authorizations]
        assert shown == [("1", UNSET), ("2", UNSET)]


async def test_the_holders_of_an_exceeded_edition_are_named():
    async with open_world("pool") as w:
        await w.install((BASIC, replace(PRO, count=2)))
        for user, edition in ("ann", "basic"), ("yan", "pro"), ("zoe", "pro"):
            assert await w.take(Need(edition), user)
        await w.install((replace(BASIC, count=5), PRO))
        assert await name_holders(w, options=["edition=pro"]) == (
            "yan@ws1, zoe@ws1",
            ["yan", "zoe"],
        )


async def test_a_seat_that_a_displaced_holder_blocks_is_not_shown_as_available():
    async with open_world("pool") as w:
        await w.install((BASIC, PRO))
        assert await w.take(Need("pro"))
        await w.install((BASIC, replace(PRO, support="26"), Code(1, "basic", 2, support="27")))
        views = w.pool.server("hq").admin.views
        view = views.get_feature("cad")
        assert (view.counts.available, view.counts.held_for_displaced) == (2, 1)
        assert [each.free for each in view.versions] == [2, 0]
        left = [
            each.seats - each.in_use - (each.held_for_displaced or 0) for each in view.by_options
        ]
        assert left == [2, 0, 0]
        (ann,) = (await views.list_checkouts("cad", None, None)).authorizations
        assert (ann.version, ann.options) == ("2", ["edition=pro", "support=27"])
        assert await name_holders(w, options=["support=27"]) == ("ann@ws1", ["ann"])
        facts = views.pool_status(), views.get_license(), [view], {}, frozenset(), []
        report = LmstatSnapshot(*facts, OfflineAndReservedSeats([], {}, []))
        assert "earlier_license" in "".join(next(report.feature_sections()).format_lines())
        assert await w.take(Need(), "", count=2)
        assert not await w.take(Need(), "")


async def test_at_a_site_that_has_reached_its_cap_every_holder_is_in_the_way():
    async with open_world("site") as w:
        w.site_limits = SiteLimitsBody(cap=2)
        await w.install((BASIC, PRO))
        for user in "ann", "bob":
            assert await w.take(Need("basic"), user)
        check = await w.home.server("lyon").check("cad", 1, "", "max", "ws9", options="edition=pro")
        assert [each.client.user for each in check.holders] == ["ann", "bob"]


async def test_a_parent_counts_only_the_idle_seats_of_the_edition_at_a_site():
    async def is_pro_free():
        await w.settle()
        await w.home.server("lyon").sites.link.report_use(5)
        return (await w.pool.server("hq").check("cad", 1, "2", "max", "ws9")).granted

    async with open_world("site") as w:
        await w.install((replace(BASIC, count=4), PRO))
        assert await w.take(Need("basic"))
        bob = await w.take(Need("pro"), "bob")
        assert not await is_pro_free()
        await w.leave(bob)
        assert await w.take(Need("basic"), "cy")
        assert await is_pro_free()


async def test_a_job_step_and_its_booked_seat_block_one_seat_after_a_license_change():
    async with open_world("pool") as w:
        await w.install((Code(3, "basic", 2),))
        step = await w.take(Need("basic"), job=(job := await w.book(1)))
        await w.install((Code(3), Code(3, "pro", 2)))
        views = w.pool.server("hq").admin.views
        for _ in range(2):  # The second step starts under the new license.
            feature = views.get_feature("cad")
            kept = OfflineAndReservedSeats([], {}, [])
            held = {
                "cad": (
                    await w.pool.server("hq").admin.views.list_checkouts(None, None, None)
                ).authorizations
            }
            facts = views.pool_status(), views.get_license(), [feature], held, frozenset(), [], kept
            report = "\n".join(next(LmstatSnapshot(*facts).feature_sections()).format_lines())
            assert "Total of 1 license in use" in report
            assert (feature.counts.taken, feature.counts.available) == (1, 5)
            assert await w.take(Need(), "", count=5)
            await w._leave_all([w.uses[-1], step])
            await w.pool.advance(2)
            step = await w.take(Need("pro"), job=job)
            assert step
            await w.pool.advance(2)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("key", ["", "A"])
async def test_a_proof_can_join_the_shared_seat_that_a_dry_run_shows_after_a_renewal(version, key):
    async with open_world("pool", "share") as w:
        await w.install((Code(1, version=version),))
        first = await w.take(Need(key=key))
        await w.install((Code(1, days=(-9, 400)),))
        assert (await w.pool.server("hq").check("cad", 1, "", "ann", "ws1")).granted
        second = await w.take(Need(key="A"))
        assert second
        assert second.seat == first.seat
        await w.send_heartbeats()
        assert not await w.take(Need(key="A"), "bob")
        await w.ask_for_everything()
