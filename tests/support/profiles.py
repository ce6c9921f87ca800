"""How hard hypothesis tries, by profile, and a test's share of that.

`dev` is quick and looks elsewhere each time; `ci` tries more, and the same in each run, so that a
failure is the change's own; `nightly` tries far more at random, prints the blob that repeats a
failure, and keeps what it found. Chosen by HYPOTHESIS_PROFILE or, before that, by pytest's
--hypothesis-profile.
"""

import os

from hypothesis import settings
from hypothesis.database import DirectoryBasedExampleDatabase

EXAMPLES = {"dev": 25, "ci": 100, "nightly": 3000}
STEPS = 50
"""How many steps a machine takes in an example, unless it says otherwise."""


def register():
    """Make the profiles known and load the chosen one; to be called before tests are imported."""
    # No deadline anywhere: how long an example takes says more about who else computes.
    settings.register_profile("dev", deadline=None, max_examples=EXAMPLES["dev"])
    settings.register_profile(
        "ci",
        deadline=None,
        max_examples=EXAMPLES["ci"],
        derandomize=True,
        print_blob=True,
        database=None,
    )
    settings.register_profile(
        "nightly",
        deadline=None,
        max_examples=EXAMPLES["nightly"],
        derandomize=False,
        print_blob=True,
        database=DirectoryBasedExampleDatabase(".hypothesis/examples"),
    )
    settings.load_profile(chosen())


def chosen() -> str:
    """The profile that the environment asks for: `ci` where a CI service says it is one."""
    return os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "dev")


def examples(share: float = 1.0, *, steps: int = STEPS) -> settings:
    """So many times the examples of the profile: less for costly ones, more for quick ones."""
    count = max(1, round(settings().max_examples * share))
    return settings(max_examples=count, stateful_step_count=steps)
