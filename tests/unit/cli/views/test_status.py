"""The first line of `licraft status` reports a healthy pool or its most severe problem."""

import pytest
from click.testing import CliRunner
from status_views import pool, seats

from licraft.alerts.pool_alerts import collect_alerts, servers_for_display
from licraft.cli.common.terminal.output import join_names, wrap_to_terminal
from licraft.cli.common.views.pool_summary import format_pool_summary
from licraft.cli.main import cli
from licraft.schema.features import ProductView
from licraft.schema.pool import PoolView


def without_quorum(state: str = "no_quorum") -> PoolView:
    """The pool as alpha sees it after the others have stopped."""
    seen = pool(leader=None)
    seen.state = state
    for server in seen.servers[1:]:
        server.heard = False
    return seen


FIGURES = "3 of 3 servers, 107 of 200 seats in use"


@pytest.mark.parametrize(
    ("seen", "cad", "said"),
    [
        (pool(), seats("cad", 100), f"Healthy: {FIGURES}, no requests waiting"),
        (
            pool(trouble=["a certificate expires"]),
            seats("cad", 100),
            f"Healthy, 1 warning: {FIGURES}",
        ),
        (
            pool(),
            seats("cad", 100, waiting=1),
            f"cad is full, 1 seat needed: {FIGURES}",
        ),
        (
            pool(down="beta"),
            seats("cad", 100, elsewhere=3),
            f"beta is down, the pool is still serving: {FIGURES.replace('3', '2', 1)}",
        ),
        (
            pool(down="beta"),
            seats("cad", 100),
            f"beta is down, the pool is still serving: {FIGURES.replace('3', '2', 1)}",
        ),
        (
            pool(sequence=0),
            seats("cad", 0),
            "No license is installed: no seats can be granted",
        ),
        (
            pool(leader=None),
            seats("cad", 100),
            f"Electing a leader, still granting seats: {FIGURES}",
        ),
        (
            without_quorum(),
            seats("cad", 0, waiting=3),
            "No leader: seats cannot move between servers, and checkouts will soon fail",
        ),
    ],
)
def test_the_most_severe_problem_comes_first(seen, cad, said):
    assert format_pool_summary(seen, [cad, seats("sim", 7)]) == said
    assert len(said) <= 80


def test_a_change_of_leader_is_no_alert():
    assert collect_alerts(pool(leader=None)) == []


@pytest.mark.parametrize("state", ["serving", "no_quorum"])
def test_without_a_quorum_stopped_servers_are_not_shown_as_up(state):
    seen = without_quorum(state)
    assert [server.state for server in servers_for_display(seen)] == [
        "up",
        "unreachable",
        "unreachable",
    ]
    assert [(found.code, found.about) for found in collect_alerts(seen)] == [
        ("no_leader", ""),
        ("server_unreachable", "beta"),
        ("server_unreachable", "gamma"),
    ]


def test_long_lists_are_cut():
    assert join_names(["cad"]) == "cad"
    assert join_names(["cad", "cam"]) == "cad and cam"
    assert join_names(["a", "b", "c", "d", "e"], 3) == "a, b, c and 2 more"


def test_long_lines_fit_a_terminal_and_stay_whole_for_scripts(monkeypatch):
    line = "! server alpha is being drained: it grants nothing new\x1b, and sends clients away"
    assert wrap_to_terminal(line) == line.replace("\x1b", " ")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
    monkeypatch.setenv("COLUMNS", "40")
    lines = wrap_to_terminal(line).splitlines()
    assert all(len(part) <= 40 for part in lines)
    assert [part[:2] for part in lines] == ["! ", "  ", "  "]


@pytest.mark.parametrize(("in_use", "said"), [(88, "short of units"), (100, "full")])
def test_units_are_not_full_while_some_are_left_over(in_use, said):
    units = seats("units", in_use, elsewhere=25)
    units.products = [ProductView("sim", "units", "25")]
    assert format_pool_summary(pool(), [units]).startswith(f"units is {said}, 25 units needed")


@pytest.mark.parametrize("leveled", [0, 25])
def test_status_accounts_for_the_units_that_no_server_holds(leveled, monkeypatch):
    units = seats("units", 50)
    units.leveled = leveled
    monkeypatch.setattr("licraft.cli.status._fetch_status", lambda _: (pool(), [units]))
    output = CliRunner().invoke(cli, ["status"], catch_exceptions=False).output
    assert ("by leveled products on any server: 25 units" in output) == bool(leveled)
