"""Compare measurements with a baseline, and withhold the result if the machine is too noisy.

Every baseline is measured twice, and the second measurement is its *control*. Both do the same
work, so their ratio should be 1. If it is off by more than `TOLERANCE`, no ratio to that baseline
is reported. Each round runs all trials in a new order, and a ratio is the median of the ratios
within the rounds, so that a change in the machine's speed affects both sides alike.
"""

import random
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

TOLERANCE = 0.10


@dataclass(frozen=True, slots=True)
class Ratio:
    """A ratio to a baseline, and that of the baseline's control. `value` is None if withheld."""

    value: float | None
    control: float

    def __str__(self) -> str:
        """Return the ratio and its control, for a table."""
        figure = "withheld" if self.value is None else f"{self.value:.2f}"
        return f"{figure} (control {self.control:.2f})"


def control_name(baseline: str) -> str:
    """Return the name of the trial that repeats `baseline`."""
    return f"{baseline}, control"


def run_interleaved[T](trials: Mapping[str, Callable[[], T]], rounds: int) -> dict[str, list[T]]:
    """Run every trial once per round, in a shuffled order, and return the results of each."""
    results: dict[str, list[T]] = {name: [] for name in trials}
    shuffler = random.Random(0)
    for number in range(1, rounds + 1):
        print(f"round {number} of {rounds}", file=sys.stderr)
        for name in shuffler.sample(list(trials), len(trials)):
            results[name].append(trials[name]())
    return results


def compare(samples: Mapping[str, Sequence[float]], name: str, baseline: str) -> Ratio:
    """Return the ratio of the trial `name` to `baseline`, given each trial's value per round.

    Raises KeyError if the baseline has no control.
    """

    def ratio_of(trial: str) -> float:
        return median(a / b for a, b in zip(samples[trial], samples[baseline], strict=True))

    control = ratio_of(control_name(baseline))
    return Ratio(ratio_of(name) if 1 - TOLERANCE <= control <= 1 + TOLERANCE else None, control)
