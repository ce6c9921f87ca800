"""A fixed part of the table passes, and each rule is needed for one of its cells.

`make soak` plays the whole table.
"""

from dataclasses import replace
from functools import partial

import pytest
from support.runner.mutants import Mutant, assert_killed
from support.virtual.older_data import write_state_version

from licraft.core.licenses import named_places
from licraft.core.rules import bookings, holder_claims, job_steps, quota
from licraft.core.seats.quota import COVERS_HOLDERS_SINCE, QuotaState
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.offline_tickets import TicketIssuer
from licraft.server.checkout.quotas.shared_claims import SharedClaims
from licraft.server.license import manager
from licraft.server.license.code_selection import CodeSelection
from terms.suite import sample_names
from terms.table import HOLDINGS, list_cells, play

pytestmark = pytest.mark.gate

EVERY = 90

_update_site_claims = holder_claims._update_site_claims
_has_proved_room = named_places._has_proved_room
_is_outdated = named_places.is_outdated
_index_selection = CodeSelection.__post_init__
_issue = TicketIssuer.issue


def do_nothing(*_, **__):
    return None


def reprice_steps_too(state, part, added, terms):
    job_steps.reprice_booking(replace(state, version=6), part, added, terms)


def omit_products(state, name, sales):
    state.sites[name].products = ()
    _update_site_claims(state, name, sales)


def choose_the_code_again(self, id, holding, request, plan=None):
    return _issue(self, id, holding, request)


def omit_signer(self):
    _index_selection(self)
    self.best = self.best._replace(signer="")


def reacquire_at_any_price(self, client_request, feature, key):
    return self.find_request(client_request, feature, key, may_level=True)


def forget_proved_places(names, request, place, *, keeps_proofs):
    return _has_proved_room(names, request, place, keeps_proofs=False)


def ignore_new_classes(names, request):
    return _is_outdated(names, replace(request, chosen_from=()))


def remove_rule(name, owner, attribute, replacement, cell):
    return Mutant(name, {(owner, attribute): replacement}, killed_by="excess"), cell


RULES = [
    remove_rule(
        "the recount asks every holder",
        QuotaState,
        "widen",
        do_nothing,
        "pool | flow | one price | leveled, later proof | key replaced | nothing",
    ),
    remove_rule(
        "a joiner is compared with the claim",
        SharedClaims,
        "_counts_version",
        lambda self, seat, needed: True,
        "pool | cad | two pro seats | two shared seats | count lowered | join both with needs",
    ),
    remove_rule(
        "a step keeps its price",
        bookings,
        "reprice_booking",
        reprice_steps_too,
        "pool | flow | two prices | booking with step | code removed | enlarge",
    ),
    remove_rule(
        "a claim remembers a withdrawn edition",
        holder_claims,
        "remember_move",
        do_nothing,
        "pool | cad | editions of one version | checkout with proof | edition renamed | midnight",
    ),
    remove_rule(
        "a lease remembers withdrawn terms",
        holder_claims,
        "_remember_withdrawn_classes",
        do_nothing,
        "site | cad | versions | checkout with proof | edition renamed | nothing",
    ),
    remove_rule(
        "a site reports its products",
        holder_claims,
        "_update_site_claims",
        omit_products,
        "site | flow | one price | checkout | count lowered | nothing",
    ),
    remove_rule(
        "a ticket shows the code of its plan",
        TicketIssuer,
        "issue",
        choose_the_code_again,
        "pool | flow | one price | offline seat | price raised | race 0",
    ),
    remove_rule(
        "a token names the key of its proof",
        CodeSelection,
        "__post_init__",
        omit_signer,
        "site | cad | one code | shared, later proof | key added | join with proof, first leaves",
    ),
    remove_rule(
        "a reacquired product keeps its edition",
        Pricing,
        "find_request_to_continue",
        reacquire_at_any_price,
        "pool | flow | two prices | checkout | price raised and put last | reacquire",
    ),
    remove_rule(
        "a place keeps its version",
        named_places,
        "_find_version_heir",
        lambda names, place, added, editions: place.options,
        "pool | cad | versions | named user | renewed | nothing",
    ),
    remove_rule(
        "a place keeps its key",
        named_places,
        "_has_proved_room",
        forget_proved_places,
        "pool | cad | two keys | named user | renewed | nothing",
    ),
    remove_rule(
        "a place is chosen from the current classes",
        named_places,
        "is_outdated",
        ignore_new_classes,
        "pool | cad | editions of one version | named user offline | renewed | race 0",
    ),
]


@pytest.mark.parametrize("holding", HOLDINGS)
def test_no_grant_exceeds_what_is_sold_and_nothing_stays_taken(holding):
    cells = list_cells()
    names = dict.fromkeys([*sample_names(EVERY), *(name for _, name in RULES)])
    worlds = {name: play(cells[name]) for name in names if cells[name].holding == holding}
    # Two seats cannot be held under a license for one.
    possible = [w for name, w in worlds.items() if "one plain seat | two shared" not in name]
    assert sum(bool(world.grants["ann"]) for world in possible) > len(possible) / 2


@pytest.mark.mutant
@pytest.mark.parametrize(("mutant", "name"), RULES, ids=[mutant.name for mutant, _ in RULES])
def test_a_cell_fails_without_each_rule(mutant, name, monkeypatch):
    # Later state versions also limit combinations, which hides some of these mutants.
    write_state_version(monkeypatch, COVERS_HOLDERS_SINCE)
    assert_killed(mutant, partial(play, list_cells()[name]))


@pytest.mark.parametrize("place", ["pool", "site"])
def test_a_canceled_code_returns_without_the_rule(place):
    cell = list_cells()[f"{place} | cad | editions | checkout with proof | code canceled | nothing"]
    play(cell)
    mutant = Mutant(
        "a canceled code stays away",
        {(manager, "apply_cancellations"): lambda installed, file, keys, state_version: file},
        killed_by="excess",
    )
    assert_killed(mutant, partial(play, cell))


def test_an_extension_counts_against_both_keys_even_without_a_new_claim(monkeypatch):
    """A server of 1.0 shows the new key's code even if the pool has not changed the claim."""
    mutant, name = remove_rule(
        "tickets of two keys count against both",
        QuotaState,
        "forget_signer",
        do_nothing,
        "pool | cad | one plain seat | offline seat | key replaced | extend",
    )
    play(list_cells()[name])
    monkeypatch.setattr(quota, "_adds_signer", lambda *_: False)
    monkeypatch.setattr(TicketIssuer, "_is_counted_for_key", lambda *_: True)
    assert_killed(mutant, partial(play, list_cells()[name]))
