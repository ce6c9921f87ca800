"""A parent and two sites agree with the reference model, which notices when they do not."""

import pytest
from msgspec import structs
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from consistency.seeds import generate_with_sites
from consistency.site_run import SiteRun
from licraft.server.admin.views import company_lists
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.checkout.eligibility.referrals import ParentReferrals
from licraft.server.sites.uplink.planning.model import Demand

_list_requests = Demand.list_requests


def play(seed):
    SiteRun(generate_with_sites(seed)).play()


GATE_SEEDS = (*range(8), *range(400_002, 400_008), 100_000, 100_001)
SOAK_SEEDS = (*range(8, 14), *range(400_008, 400_020), *range(100_002, 100_008))


@pytest.mark.parametrize(
    "seed",
    [*GATE_SEEDS, *(pytest.param(seed, marks=pytest.mark.soak) for seed in SOAK_SEEDS)],
)
def test_a_parent_and_its_sites_agree_with_the_model(seed):
    play(seed)


def list_requests_as_new(self):
    return [structs.replace(each, waited_s=0.0) for each in _list_requests(self)]


MUTANTS = [
    Mutant(
        "a site's waiting request loses its age",
        {(Demand, "list_requests"): list_requests_as_new},
        first_seed=400_012,
        killed_by="out of turn",
    ),
    Mutant(
        "each site serves its own queue",
        {(DemandPublisher, "list_contested"): lambda self, site, features: {}},
        first_seed=545,
        killed_by="out of turn",
    ),
    Mutant(
        "the parent recalls no spare seats",
        {(DemandPublisher, "_find_returnable"): lambda self: {}},
    ),
    Mutant(
        "sites refer nobody",
        {(ParentReferrals, "_mark"): lambda self, request, result: result},
        first_seed=4,
    ),
    Mutant(
        "the parent lists only its own holders",
        {
            (company_lists, "label_checkouts"): lambda site, listing: structs.replace(
                listing, authorizations=[]
            )
        },
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_sites_that_differ_from_one_pool_are_caught(mutant):
    assert_killed_by_a_seed(mutant, play, {mutant.first_seed, *range(50)})
