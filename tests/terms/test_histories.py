"""Fixed samples of the random histories and the ordinary sales pass. `make soak` plays the rest."""

from functools import partial

import pytest
from support.runner.mutants import Mutant, assert_killed

from licraft.core.counting import admission, named_combinations
from licraft.core.counting.combinations import CombinationRoom
from licraft.core.rules import quota, site_holders
from terms import hostile, ordinary, rotations
from terms.oracle import Code, Need, Use, find_excess
from terms.suite import sample_names

pytestmark = pytest.mark.gate

SEEDS = range(4)
FOUND = {
    "shared": [2170, 3135, 3150],
    "pool": [1144],
    "named": [1028, 20270105253, 20270105341, 20270105383, 20270105479],
    "site": [1161],
    "bad link": [1177],
    "two sites": [1067],
}
"""Seeds that exposed an excess which no other test of the gate shows."""
FOUND_IN_ROTATIONS = {
    "shared": [20270108007, 20270308508],
    "one server": [20270208052, 20270209051],
}
EVERY = 50

_list_combinations = CombinationRoom.list_combinations
_fits = named_combinations._fits


def keep_free_seats(free, claim, other_claims, editions, old=None, *, is_matched):
    return free


def forget_old_options(self, wanted, own=()):
    return _list_combinations(self, wanted[:1], own)


def ignore_proved_places(state, request, place):
    return place.is_proved or _fits(state, request, place)


def remove_rule(name, owner, attribute, replacement, kind, seed):
    mutant = Mutant(name, {(owner, attribute): replacement}, killed_by="excess")
    return mutant, hostile.Cell(kind, seed)


RULES = [
    remove_rule("claims", admission, "limit_combinations", keep_free_seats, "pool", 11),
    remove_rule(
        "reacquired seats", CombinationRoom, "list_combinations", forget_old_options, "sleeping", 93
    ),
    remove_rule(
        "first proofs", quota, "has_room_for_proof", lambda *_, **__: True, "sleeping", 125
    ),
    remove_rule("job steps", admission, "find_step_version", lambda *_, **__: None, "booked", 113),
    remove_rule("places", named_combinations, "has_room", lambda *_, **__: True, "named", 8),
    remove_rule("proved places", named_combinations, "_fits", ignore_proved_places, "named", 175),
    remove_rule("sites", site_holders, "_list_adjustments", lambda *_, **__: (), "site", 3),
]


@pytest.mark.parametrize("kind", hostile.KINDS)
def test_no_grant_in_a_random_history_exceeds_what_is_sold(kind):
    seeds = {*SEEDS, *FOUND.get(kind, ()), *(cell.seed for _, cell in RULES if cell.kind == kind)}
    for seed in sorted(seeds):
        assert hostile.play(hostile.Cell(kind, seed)).grants.total() > hostile.CHANGES


@pytest.mark.parametrize("kind", rotations.KINDS)
def test_every_program_keeps_its_seat_through_a_key_rotation_and_failures(kind):
    for seed in (0, 1, *FOUND_IN_ROTATIONS.get(kind, ())):
        assert rotations.play(rotations.Cell(kind, seed)).grants.total() > rotations.SALES


@pytest.mark.parametrize(("kind", "seed"), [("site", 20270105303), ("two sites", 20270105430)])
def test_a_renewal_has_room_for_its_old_holder_if_its_other_holders_fit_elsewhere(kind, seed):
    assert hostile.play(hostile.Cell(kind, seed)).grants.total() > hostile.CHANGES


@pytest.mark.parametrize(("other", "is_excess"), [("", False), ("27", True)])
def test_the_oracle_excuses_an_old_option_only_on_a_seat_of_the_renewal(other, is_excess):
    old, basic = Code(1, "pro", support="26"), Code(1, "basic", support="26")
    spare = Code(1, "pro", support="25")
    codes = Code(1, "pro", support=other, replaces=old), spare, basic
    needs = Need("pro", support="26"), Need("pro", support=other), Need("basic", support="26")
    uses = [Use(str(need), "cad", 1, 1, need) for need in needs]
    excess = find_excess(codes, uses[:2], uses, uses[2], history=[(old, spare, basic), codes])
    assert bool(excess) == is_excess


@pytest.mark.mutant
@pytest.mark.parametrize(("mutant", "cell"), RULES, ids=[mutant.name for mutant, _ in RULES])
def test_a_history_fails_without_each_rule(mutant, cell):
    assert_killed(mutant, partial(hostile.play, cell))


@pytest.mark.parametrize("holders", ordinary.HOLDERS)
def test_after_an_ordinary_sale_every_seat_can_be_used_once(holders):
    cells = ordinary.list_cells()
    names = set(sample_names(EVERY, cells)) - ordinary.read_known_denials()
    worlds = [
        ordinary.play(cells[name]) for name in sorted(names) if cells[name].holders == holders
    ]
    assert worlds
    assert all(world.grants for world in worlds)


def test_a_carried_holder_at_a_site_blocks_only_one_code():
    name = "site | version | three codes, support | renew one (early, renews)"
    ordinary.play(ordinary.list_cells()[name])


def test_the_known_denials_name_cells():
    assert ordinary.read_known_denials() <= ordinary.list_cells().keys()


@pytest.mark.parametrize("when", ["early", "a day late"])
def test_a_renewal_to_options_that_were_already_sold_blocks_no_second_seat(when):
    name = f"pool | version | three codes, support | renew all ({when}, renews)"
    ordinary.play(ordinary.list_cells()[name])
