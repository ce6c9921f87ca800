"""Hypothesis profiles, chosen by HYPOTHESIS_PROFILE.

`dev` (`make test`) and `ci` (`.ci/run`) try the same examples in every run, so a failure is caused
by the change under test. `soak` tries many more at random, and stores the failures that it finds.
"""

import os

from hypothesis import HealthCheck, settings
from hypothesis.database import DirectoryBasedExampleDatabase
from hypothesis.internal.conjecture import providers

EXAMPLES = {"dev": 25, "ci": 50, "soak": int(os.environ.get("SOAK_EXAMPLES", "1000"))}
STEPS = 50
"""The default number of steps that a state machine takes in one example."""


def register():
    """Register the profiles and load the chosen one. Call it before tests are imported."""
    for name, count in EXAMPLES.items():
        fixed = name != "soak"
        settings.register_profile(
            name,
            max_examples=count,
            derandomize=fixed,
            database=None if fixed else DirectoryBasedExampleDatabase(".hypothesis/examples"),
            print_blob=True,
            # The time that an example takes depends on the machine's load.
            deadline=None,
            suppress_health_check=[HealthCheck.too_slow],
        )
    settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or "dev")
    if settings().derandomize:
        # Hypothesis also draws the constants of all imported modules, so a test's examples would
        # depend on the tests that ran before it in the same process.
        assert callable(providers._get_local_constants)
        providers._get_local_constants = providers.Constants


def examples(share: float = 1.0, *, steps: int = STEPS) -> settings:
    """Return settings that run `share` times as many examples as the current profile.

    Use a smaller share for slow tests and a larger one for fast tests.
    """
    count = max(1, round(settings().max_examples * share))
    return settings(max_examples=count, stateful_step_count=steps)
