"""A mutation test passes only if a check kills the mutant, never because the mutant has rotted."""

import asyncio
import importlib
import logging
import re
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule
from simulation.mutants.all_mutants import MUTATIONS
from support.runner.mutants import (
    BrokenMutant,
    Mutant,
    MutantSurvived,
    assert_killed,
    assert_killed_by_a_seed,
    assert_killed_by_machine,
    check_fit,
    try_to_kill,
)

from licraft.errors import InvariantBroken

TESTS = Path(__file__).parents[1]
WITH_MUTANTS = [
    path
    for path in sorted(TESTS.rglob("test_*.py"))
    if re.search("^MUTANTS = ", path.read_text(encoding="utf-8"), re.MULTILINE)
]


class Product:
    def add(self, a, b=1, *, c=0) -> int:
        return a + b + c

    def total(self, *numbers):
        return sum(numbers)

    async def fetch(self):
        return 1

    @property
    def size(self):
        return 1


def adding(replacement, **options):
    return Mutant("adds wrongly", {(Product, "add"): replacement}, **options)


SUBTRACTS = adding(lambda self, a, b=1, *, c=0: a - b + c)
EQUIVALENT = adding(lambda self, a, b=1, *, c=0: c + b + a)
CRASHES = adding(lambda self, a, b=1, *, c=0: self.renamed)
WRONG_TYPE = adding(lambda self, a, b=1, *, c=0: "two")


def check():
    assert Product().add(1) + 1 == 3


class Adding(RuleBasedStateMachine):
    @rule(a=st.integers(), b=st.integers())
    def add(self, a, b):
        assert Product().add(a, b) - b == a


def test_an_assertion_kills_and_the_product_is_restored():
    assert isinstance(assert_killed(SUBTRACTS, check), AssertionError)
    check()


def test_a_broken_invariant_kills():
    def run():
        if Product().add(1) != 2:
            raise InvariantBroken("one and one")

    assert isinstance(assert_killed(SUBTRACTS, run), InvariantBroken)


def test_a_machine_kills_with_the_same_example_every_time():
    first, second = (assert_killed_by_machine(SUBTRACTS, Adding) for _ in range(2))
    assert first.__notes__ == second.__notes__


def test_a_surviving_mutant_fails_the_test(monkeypatch):
    monkeypatch.setattr("support.runner.mutants.MAX_EXAMPLES", 3)
    with pytest.raises(MutantSurvived):
        assert_killed(EQUIVALENT, check)
    with pytest.raises(MutantSurvived):
        assert_killed_by_a_seed(EQUIVALENT, lambda seed: check(), range(3))
    with pytest.raises(MutantSurvived):
        assert_killed_by_machine(EQUIVALENT, Adding)


def test_a_type_error_is_not_a_kill():
    with pytest.raises(TypeError):
        assert_killed(WRONG_TYPE, check)
    with pytest.raises(TypeError):
        assert_killed_by_machine(WRONG_TYPE, Adding)


def test_a_check_that_the_product_fails_too_is_not_a_kill():
    def run(seed=0):
        assert Product().add(1) == 7, "always wrong"

    class Wrong(RuleBasedStateMachine):
        @rule()
        def add(self):
            run()

    with pytest.raises(AssertionError, match="always wrong"):
        assert_killed(SUBTRACTS, run)
    with pytest.raises(AssertionError, match="always wrong"):
        assert_killed_by_a_seed(SUBTRACTS, run, range(3))
    with pytest.raises(AssertionError, match="always wrong"):
        assert_killed_by_machine(SUBTRACTS, Wrong)


def test_the_first_seed_is_tried_first_and_the_search_goes_on_if_it_does_not_kill():
    tried = []

    def run(seed):
        tried.append(seed)
        if seed == 1:
            check()

    assert_killed_by_a_seed(Mutant("", SUBTRACTS.replaced, first_seed=3), run, range(5))
    assert tried == [3, 0, 1, 1]


def chained():
    try:
        check()
    except TypeError as error:
        raise AssertionError("a server stopped") from error


def quoted():
    errors = []
    try:
        check()
    except TypeError as error:
        errors.append(repr(error))
    assert not errors, errors


def logged():
    try:
        check()
    except TypeError:
        logging.getLogger("licraft").exception("a task failed")
    raise AssertionError("nothing happened")


def in_a_thread():
    thread = threading.Thread(target=check)
    thread.start()
    thread.join()
    raise AssertionError("nothing happened")


@pytest.mark.parametrize("run", [chained, quoted, logged, in_a_thread])
def test_a_crash_that_a_harness_turns_into_an_assertion_is_not_a_kill(run):
    with pytest.raises(BrokenMutant, match="crash"):
        try_to_kill(WRONG_TYPE, run)


@pytest.mark.parametrize("mutant", [CRASHES, adding(lambda self, a, b=1, *, c=0: None)])
def test_a_swallowed_crash_or_missing_result_of_the_replacement_is_not_a_kill(mutant):
    def run():
        with suppress(Exception):
            Product().add(1)
        raise AssertionError("nothing happened")

    with pytest.raises(BrokenMutant, match="crashed"):
        try_to_kill(mutant, run)


def test_a_swallowed_crash_of_an_async_replacement_is_not_a_kill():
    async def fetch(self):
        return self.renamed

    async def run():
        assert await asyncio.gather(Product().fetch(), return_exceptions=True) != [None]
        raise AssertionError("nothing happened")

    with pytest.raises(BrokenMutant, match="crashed"):
        try_to_kill(Mutant("", {(Product, "fetch"): fetch}), lambda: asyncio.run(run()))


def test_a_failure_that_does_not_involve_the_mutant_is_not_a_kill():
    def run():
        raise AssertionError("unrelated")

    with pytest.raises(BrokenMutant, match="without calling it"):
        try_to_kill(SUBTRACTS, run)


def test_a_failure_for_another_reason_than_the_stated_one_is_not_a_kill():
    with pytest.raises(BrokenMutant, match="expected to fail by"):
        try_to_kill(Mutant("", SUBTRACTS.replaced, killed_by="overflow"), check)


@pytest.mark.parametrize(
    ("name", "replacement"),
    [
        pytest.param("renamed", lambda self: 0, id="no such target"),
        pytest.param("add", lambda self, a, b=1: 0, id="a keyword is missing"),
        pytest.param("add", lambda self, a, b, *, c=0: 0, id="a default is missing"),
        pytest.param("add", lambda self, a, *, b=1, c=0: 0, id="too few by position"),
        pytest.param("add", lambda self, x, b=1, *, c=0: 0, id="another name"),
        pytest.param("add", lambda self, b=1, a=0, *, c=0: 0, id="another order"),
        pytest.param("add", lambda self, a, b=1, *, c=0, d: 0, id="requires more"),
        pytest.param("total", lambda self, a=0, b=0: 0, id="not variadic"),
        pytest.param("fetch", lambda self: 0, id="not async"),
        pytest.param("size", lambda self: 0, id="not a property"),
    ],
)
def test_a_replacement_that_does_not_fit_is_an_error(name, replacement):
    with pytest.raises(BrokenMutant):
        try_to_kill(Mutant("", {(Product, name): replacement}), check)


@pytest.mark.parametrize(
    "replacement", [lambda *args, **keywords: 0, lambda this, a=0, b=1, c=0, d=0: 0]
)
def test_a_replacement_may_accept_more_than_the_original(replacement):
    check_fit(adding(replacement))


@pytest.mark.plain
def test_the_mutants_of_the_simulation_fit_the_product():
    for mutant in MUTATIONS:
        check_fit(mutant)


@pytest.mark.plain
@pytest.mark.parametrize("path", WITH_MUTANTS, ids=lambda path: path.stem)
def test_the_mutants_of_a_test_module_fit_the_product(path, monkeypatch):
    """This finds a stale signature without running the mutants, which takes much longer."""
    in_package = (path.parent / "__init__.py").exists()
    root = TESTS if in_package else path.parent
    monkeypatch.syspath_prepend(root)
    module = importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts))
    for mutant in module.MUTANTS:
        check_fit(mutant)
