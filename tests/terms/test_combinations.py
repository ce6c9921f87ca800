"""A holder counts toward each combination of its terms, whichever codes now sell them."""

from dataclasses import replace

import pytest
from support.runner.mutants import Mutant, assert_killed

from licraft.core.command_outcomes import CommandEffect
from licraft.core.counting.combinations import CombinationRoom
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.seat_matching import SeatMatching
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license_terms import SeatTerms
from licraft.core.licenses.running_terms import RunningTerms
from licraft.testing import run_virtual
from terms.oracle import Code, Need
from terms.resold import BASIC, NEED, OLD_VERSION, OTHER_KEY, PRO, sell_pro_again
from terms.table import open_world

pytestmark = pytest.mark.gate


async def test_a_moved_holder_counts_toward_its_edition_under_its_key():
    async with open_world("pool") as w:
        await sell_pro_again(w, (OTHER_KEY, BASIC))
        assert not await w.take(NEED, "")
        await w.ask_for_everything()


async def test_a_holder_counts_toward_its_edition_and_its_version_together():
    async with open_world("pool") as w:
        await w.install((PRO,))
        assert await w.take(Need("pro", 2))
        await w.install((replace(PRO, support="27"), BASIC, OLD_VERSION))
        assert not await w.take(Need("pro", 2), "")
        await w.ask_for_everything()


async def test_the_codes_of_one_checkout_share_the_room_in_a_combination():
    async with open_world("pool") as w:
        await w.install((Code(1, "pro", 2, support="25"),))
        assert await w.take(Need("pro", 2))
        alike = (Code(1, "pro", 2, support=year) for year in ("26", "27"))
        await w.install((*alike, Code(1, "pro"), Code(1, "basic", 2)))
        assert not await w.take(Need("pro", 2), "", count=2)
        assert await w.take(Need("pro", 2), "")


@pytest.mark.mutant
def test_a_checkout_exceeds_a_combination_if_each_code_has_its_own_room():
    # The matching of holders would also deny this checkout, but it does not apply to all claims.
    changes = {
        (CombinationRoom, "add"): lambda *_, **__: None,
        (CombinationRoom, "seat_holders"): lambda room, *_, **__: SeatMatching(room._terms),
    }
    play = test_the_codes_of_one_checkout_share_the_room_in_a_combination
    assert_killed(Mutant("shared room", changes, killed_by="excess"), lambda: run_virtual(play()))


async def test_the_first_extension_of_an_offline_seat_keeps_the_key_of_an_earlier_proof():
    first_key = Code(1, key="B")
    async with open_world("pool") as w:
        await w.install((Code(1), first_key))
        proved, seat = [await w.take_offline(Need()) for _ in range(2)]
        await w.leave(proved)
        await w.install((first_key,))
        assert await w.refresh_offline(seat) == "B"
        await w.install((Code(1),))
        assert await w.take_offline(Need(), seat)  # The machine keeps its other ticket.
        await w.install((Code(1), first_key))
        assert not await w.take(Need(key="B"), "")
        await w.ask_for_everything()


async def test_a_proof_that_has_moved_to_an_older_version_still_counts_toward_the_newer():
    async with open_world("pool") as w:
        await sell_pro_again(w, (OLD_VERSION, BASIC), replace(NEED, version=0))
        assert not await w.take(Need("pro", 2), "")


async def test_an_offline_seat_ends_before_its_combination_becomes_scarce():
    pro = Code(1, "pro", 2, key="", support="26")
    others = Code(1, "pro", key=""), Code(1, "basic", 2, key=""), replace(pro, support="")
    async with open_world("pool") as w:
        await w.install((replace(pro, support="25"),))
        assert await w.take_offline(Need("pro", 2))
        await w.install((*others, replace(pro, days=(-9, 0))))
        bob = await w.take_offline(Need("pro", 2), user="bob")
        await w.pass_midnight(others)
        assert bob not in w.uses


async def test_a_claim_from_before_a_holder_moved_is_proposed_again():
    async with open_world("pool") as w:
        await sell_pro_again(w, (OTHER_KEY, BASIC))
        server = w.pool.server("hq")
        state = server.state
        terms = ((w.find_terms(BASIC), 9, 0),)
        claim = ProposedClaim("cad", 1, "late", sequence=state.license.sequence, terms=terms)
        assert (await server.proposer.submit(claim.to_command("hq"))).effect is CommandEffect.NONE


OLD, MAX = Code(3), Code(2, "max", 2)
RESTARTS = {
    "version": (Need(version=2), OLD),
    "key": (Need(key="A"), Code(3, version=2, key="B")),
}
"""What Ann needs of `MAX` once her edition is gone, and the other code, which does not have it."""


@pytest.mark.parametrize(
    ("term", "is_max_first"), [("version", False), ("version", True), ("key", True)]
)
async def test_a_holder_whose_code_is_gone_keeps_a_seat_of_the_only_code_that_would_do(
    term, is_max_first
):
    need, other = RESTARTS[term]
    first, second = (Need("max"), need) if is_max_first else (need, Need("max"))
    async with open_world("pool") as w:
        await w.install((Code(2, "pro", 2),))
        ann = await w.take(need)
        await w.install((other, MAX))
        assert await w.take(first, "bob")
        if term == "version":
            assert not await w.take(Need("max"), "cy")
            assert not await w.take_offline(Need("max"), user="cy")
        assert not await w.take(second, "cy")
        assert await w.take(Need(), "dan", count=3)
        await w.leave(ann)
        assert await w.take(second, "cy")


async def test_an_offline_seat_is_extended_although_another_holder_could_not_restart_beside_it():
    async with open_world("pool") as w:
        await w.install((OLD, Code(1, "pro", 2), only := Code(1, "max", 2, key="")))
        assert await w.take(Need("pro", 2))
        bob = await w.take_offline(Need("max"), user="bob")
        await w.install((OLD, only))
        assert await w.take_offline(Need("max"), bob)


async def test_a_holder_who_blocks_a_code_with_her_option_leaves_others_the_code_with_her_version():
    async with open_world("pool") as w:
        await w.install((Code(1, "pro", 2),))
        assert await w.take(Need("pro", 2))
        await w.install((Code(3, "pro"), MAX))
        assert await w.take(Need("max"), "bob")
        assert not await w.take(Need(version=2), "cy")
        assert await w.take(Need("max"), "cy")


@pytest.mark.parametrize(("leased", "earlier", "left"), [("2", "1", 4), ("1", "2", 2)])
def test_holders_who_fit_a_sites_seat_take_no_more_than_it(leased, earlier, left):
    """A site of 1.1 does not say what it runs, so any of three holders may have its one seat."""
    old, new = (SeatTerms("plain", 0, False, -1, "", version).key for version in "12")
    seat = RunningTerms("plain", leased, "A")
    holders = {(seat, RunningTerms("plain", earlier, key)): 1 for key in "BCD"} | {(seat,): 1 - 3}
    sold = ((old, 2), (new, 5))
    room = CombinationRoom("cad", sold, holders, Editions())
    assert room.seat_holders(seat, sold).take((new,), 5) == left
