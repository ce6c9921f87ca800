"""Views take their numbers from `SeatCounts`, instead of counting seats by themselves."""

import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "licraft"

DECISIONS = (
    "server/checkout/acquisition/acquire.py",
    "server/checkout/ending/site_excess.py",
    "server/checkout/modes/takeover.py",
    "server/checkout/acquisition/wait_evaluator.py",
    "server/seats/borrower.py",
    "server/sites/uplink/planner.py",
    "server/sites/uplink/planning/mixed_contested.py",
)
"""These grant or move seats, so they must not rely on numbers that are meant for display."""


def find_users(pattern, *places):
    paths = (path for place in places for path in PACKAGE.glob(place))
    return {
        path.relative_to(PACKAGE).as_posix()
        for path in paths
        if re.search(pattern, path.read_text(encoding="utf-8"))
    }


def test_no_view_adds_up_the_pool_held_seats():
    total = r"\.commuters\b|(?<!state)(?<!saved)\.pool_held\b"
    found = find_users(f"{total}|count_idle_held_seats|sum_site_seats", "**/*.py")
    outside = {path for path in found if not path.startswith("core/")}
    assert outside - set(DECISIONS) == {"schema/features.py"}  # For earlier releases' responses.


@pytest.mark.parametrize(
    "place",
    [
        *(
            "cli/features.py",
            "cli/status.py",
            "cli/common/views/*seat*.py",
            "cli/common/views/pool_summary.py",
        ),
        *("cli/top/*.py", "cli/slurm/*.py", "cli/flexnet/*.py"),
        *("api/metrics/server_metrics.py", "server/admin/views/usage_history.py"),
    ],
)
def test_no_view_works_out_what_a_feature_counts(place):
    raw = r"\b(seats|feature|view|f)\.(uncounted|is_unlimited|named_users|offline|booked)\b"
    assert any(PACKAGE.glob(place))
    assert not find_users(raw, place)
