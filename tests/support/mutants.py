"""Mutation testing: break the product on purpose, and check that a test fails."""

from unittest import mock

from hypothesis import Phase, seed, settings
from hypothesis.internal.conjecture import providers
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test

from support.profiles import EXAMPLES


def notices(machine: type[RuleBasedStateMachine], begin: int | None = None) -> bool:
    """Whether a machine fails within what four runs of `ci` try: for faults that were planted.

    It stops at the first failure, as it is: nobody reads a small one of a planted fault. `begin` is
    a seed with which a rare one comes early.
    """
    of_its_own = machine.TestCase.settings
    share = of_its_own.max_examples / settings().max_examples
    tried = settings(
        of_its_own,
        max_examples=max(1, round(4 * EXAMPLES["ci"] * share)),
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        print_blob=False,
        report_multiple_bugs=False,
    )
    if begin is not None:
        machine = seed(begin)(type(machine.__name__, (machine,), {}))
    # Hypothesis also draws the constants of all loaded modules: other tests would change the run.
    with mock.patch.object(providers, "_get_local_constants", return_value=providers.Constants()):
        try:
            run_state_machine_as_test(machine, settings=tried)
        except Exception:  # noqa: BLE001  # Whatever a fault does to the product is a failure.
            return True
    return False
