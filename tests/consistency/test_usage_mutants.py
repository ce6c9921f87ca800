"""The comparison at the end of a run notices a wrong usage report or statement."""

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from consistency.run import Run
from consistency.seeds import generate
from licraft.reports import metering
from licraft.reports.analysis.usage_tables import UsageTables
from licraft.reports.history import checkout_replay
from licraft.reports.log import summarizer
from licraft.server.events.denials import DenialTracker

MUTANTS = [
    Mutant(
        "no checkin is final",
        {
            (
                checkout_replay.CheckoutReplay,
                "_close_checkout",
            ): lambda self, checkout, end, status, reason="": self._add_open_checkout(checkout)
        },
        killed_by="peak is too high",
    ),
    Mutant(
        "reports omit replayed checkouts",
        {(UsageTables, "add_checkout"): lambda *_, **__: None},
        killed_by="report's peak is too low",
    ),
    Mutant(
        "statements omit checkouts",
        {(metering.UsageMeter, "_add_span"): lambda *_, **__: None},
        killed_by="statement's peak is too low",
    ),
    Mutant(
        "denials are not logged",
        {(DenialTracker, "_emit_denial"): lambda self, refusal, times=1, requesters=None: None},
        killed_by="denials is too low",
    ),
    Mutant(
        "statements have no places",
        {(metering, "find_highest_count"): lambda history, begin, end: 0},
        first_seed=108,
        killed_by="places are too low",
    ),
    Mutant(
        "nobody is turned away",
        {(summarizer, "_classify_denial"): lambda event: event.reason},
        first_seed=108,
        killed_by="turned away are too low",
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_wrong_usage_figures_are_caught(mutant):
    seeds = {mutant.first_seed, *range(60)}
    assert_killed_by_a_seed(mutant, lambda seed: Run(generate(seed)).play(), seeds)
