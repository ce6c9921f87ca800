"""Sets the markers by which the Makefile selects each tier. CONTRIBUTING.rst explains the tiers."""

from collections import defaultdict
from pathlib import Path

import pytest

QUICK_LIST = "tests/quick.txt"
COMPILED_DIRECTORIES = tuple(
    f"tests/{name}/" for name in ("scenario", "property", "unit/api", "unit/core", "unit/server")
)
"""The tests that run against the compiled modules. The Makefile lists the same directories."""
STATIC_DIRECTORY = "tests/architecture/"
SWEEP_CASES = 3


def read_quick_modules(root: Path) -> list[str]:
    lines = (root / QUICK_LIST).read_text("utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def mark_tiers(items, root):
    _thin_sweeps(items)
    quick_modules = set(read_quick_modules(root))
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        is_listed = item.nodeid.partition("::")[0] in quick_modules
        if is_listed and markers.isdisjoint(("gate", "mutant", "soak")):
            item.add_marker(pytest.mark.quick)
        if item.nodeid.startswith(COMPILED_DIRECTORIES) and markers.isdisjoint(("plain", "mutant")):
            item.add_marker(pytest.mark.compiled)
        if item.nodeid.startswith(STATIC_DIRECTORY) and markers.isdisjoint(("gate", "soak")):
            item.add_marker(pytest.mark.static)


def _thin_sweeps(items):
    """Move the cases of each `sweep` to the soak, except for a few that are evenly spaced."""
    sweeps = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sweep") and not item.get_closest_marker("soak"):
            sweeps[item.nodeid.partition("[")[0]].append(item)
    for cases in sweeps.values():
        (count,) = cases[0].get_closest_marker("sweep").args or [SWEEP_CASES]
        kept = {round(n * (len(cases) - 1) / max(1, count - 1)) for n in range(count)}
        for position, item in enumerate(cases):
            if position not in kept:
                item.add_marker(pytest.mark.soak)
