"""`licraft report usage` with several logs: one pool's servers, its sites, and other pools."""

import json

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.server.usage.log_files import UsageFiles


def make_log(seats, *, feature="cad", day=2, minute=0, is_site=False):
    """Return a day on which all seats were used. The events' IDs are the same in every log."""
    licensed = None if is_site else {feature: {"before": 0, "after": seats}}
    checkout = {"feature": feature, "count": seats, "checkout": f"{day}.{minute}"}
    events = [
        {"kind": "license", "licensed": licensed},
        {"kind": "granted", **checkout},
        {"kind": "returned", **checkout},
        {"kind": "leader"},
    ]
    return [
        {"id": f"alpha.{day}.{n}", "time": f"2026-11-0{day}T1{n}:0{minute}:00.0Z", **event}
        for n, event in enumerate(events)
    ]


def run(command, logs, tmp_path, *more):
    options = ["--from", "2026-11-01", *more]
    for number, log in enumerate(logs):
        lines = [json.dumps({**each, "server": "alpha"}, separators=",:").encode() for each in log]
        UsageFiles(tmp_path / str(number)).append(lines)
        options += ["--dir", str(tmp_path / str(number))]
    return CliRunner().invoke(cli, ["report", command, *options])


NORTH = make_log(3)
SOUTH = make_log(4, minute=1)


@pytest.mark.parametrize(
    ("logs", "is_refused"),
    [
        pytest.param([NORTH, SOUTH], True, id="two pools"),
        pytest.param([NORTH, SOUTH[1:]], True, id="an older license"),
        pytest.param([NORTH, NORTH[1:], SOUTH], True, id="two servers and another pool"),
        pytest.param([NORTH, NORTH], False, id="two servers"),
        pytest.param([NORTH[:3], NORTH[1:]], False, id="a server that joined later"),
        pytest.param([NORTH[::3], NORTH[1:3]], False, id="a copy that fills a gap"),
        pytest.param([NORTH, make_log(3, day=3)], False, id="an archive and its continuation"),
        pytest.param([NORTH, make_log(2, minute=1, is_site=True)], False, id="a site"),
        pytest.param([NORTH, make_log(4, minute=1, feature="sim")], False, id="other features"),
    ],
)
def test_only_logs_with_conflicting_licenses_are_refused(tmp_path, logs, is_refused):
    result = run("usage", logs, tmp_path)
    assert result.exit_code == (2 if is_refused else 0), result.output
    assert ("logs of different pools" in result.output) == is_refused


def test_the_checkouts_of_two_pools_can_be_listed(tmp_path):
    assert run("checkouts", [NORTH, SOUTH], tmp_path).exit_code == 0


def test_pools_that_overlap_only_after_the_period_are_not_refused(tmp_path):
    logs = [make_log(3, day=1) + make_log(3, day=4), make_log(4, day=4, minute=1)]
    assert run("usage", logs, tmp_path, "--to", "2026-11-02").exit_code == 0
