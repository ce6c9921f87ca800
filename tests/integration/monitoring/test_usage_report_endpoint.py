"""`GET /v1/usage/report` on a real server: the same figures as the command, computed in a
subprocess.
"""

import csv
import io
import json
import os
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from support.real.processes import wait_for
from support.real.synthetic_usage import FORMULA, SEATS, start_server_with_usage, year
from support.runner.dates import today
from support.samples import usage_year

WITHIN_S = 90
GATED = "support.patches.gated_counting"


@pytest.fixture
def pool(share_for_a_day, tmp_path):
    return share_for_a_day(lambda: start_server_with_usage(tmp_path / "use", year(), changed=GATED))


@pytest.fixture
def gate(pool):
    """A file that blocks every report from finishing while it exists."""
    path = pool.directory / "data" / "alpha" / "gate"
    path.touch()
    yield path
    for file in (path, *path.parent.glob("counting-*")):
        file.unlink(missing_ok=True)


def request_report(pool, query, **options):
    return pool.ask("alpha", "GET", f"/v1/usage/report?{query}", **options)


def wait_for_report(pool, query, status=200):
    """Poll until the report is no longer being computed, and return the response body."""
    answer = wait_for(
        lambda: (got := request_report(pool, query)).status != 202 and got, WITHIN_S, query
    )
    assert answer.status == status, answer
    return answer.body


def day_query(ago):
    """A query for one day."""
    return f"from={today() - timedelta(days=ago)}&to={today() - timedelta(days=ago)}"


def blocked_pids(gate):
    """Wait until a report process is blocked at the gate, and return the IDs of all such
    processes.
    """
    files = wait_for(lambda: list(gate.parent.glob("counting-*")), WITHIN_S, "a process counts")
    return [int(file.name.removeprefix("counting-")) for file in files]


def test_yearly_report_shows_seats_to_buy_and_idle_seats(pool):
    found = wait_for_report(pool, "span=12m")
    cad, mesh, sim = found["features"]
    assert [(use["licensed"], use["enough"], use["buy"]) for use in (cad, mesh, sim)] == [
        (20, 25, 5),
        (40, 27, 0),
        (6, 6, 0),
    ]
    assert (mesh["idle"], sim["idle"], cad["peak"], cad["wanted"]) == (13, 0, 20, 25)
    assert (len(found["steps"]), found["steps"][-1]) == (12, f"{today():%Y-%m}")
    assert (cad["licensed_steps"][0], cad["licensed_steps"][-1]) == (15, 20)
    command = json.loads(pool.licraft("report", "usage", "--by", "month", "--json").stdout)
    months = command["features"][0]["months"]
    assert cad["enough_steps"] == [month["enough"]["99"] for month in months]
    assert cad["wanted_steps"] == [month["wanted"] for month in months]
    assert cad["advice"].lower() == f"{command['features'][0]['advice']}.".lower()
    assert wait_for_report(pool, "span=12m")["time"] == found["time"], "it is kept"


def test_denials_of_yesterday_include_user_and_reason(pool):
    denials = wait_for_report(pool, "span=12m")["denials"]
    yesterday = str(today() - timedelta(days=1))
    assert (denials["first"], denials["last"], denials["total"]) == (yesterday, yesterday, 8)
    assert denials["askers"][0] == {
        **{"feature": "sim", "user": "carl", "host": "lap7", "reason": "excluded", "times": 3},
        **{"first": f"{yesterday}T10:00:00+00:00", "last": f"{yesterday}T14:00:00+00:00"},
        **{"text": "sim: line 4 of the policy denies it to carl", "help": ""},
    }
    assert list(csv.DictReader(io.StringIO(denials["csv"])))[-1]["user"] == f"'{FORMULA}"
    alone = wait_for_report(pool, "span=yesterday")
    assert alone["denials"] == denials
    assert [(use["denied"], use["buy"], use["idle"]) for use in alone["features"]] == [
        (5, None, None),
        (0, None, None),
        (3, None, None),
    ], "one day is too short for advice"


def test_days_follow_the_requested_time_zone(pool):
    """At UTC+12 a day ends between the second denial of carl and the third."""
    denials = wait_for_report(pool, f"{day_query(1)}&zone=Etc/GMT-12")["denials"]
    (carl,) = (asker for asker in denials["askers"] if asker["user"] == "carl")
    assert (carl["times"], carl["last"][11:]) == (2, "23:00:00+12:00")


def test_a_chart_by_day_has_the_seats_that_were_licensed_then(pool):
    first, last = (today() - timedelta(days=ago) for ago in (152, 148))
    cad = wait_for_report(pool, f"from={first}&to={last}")["features"][0]
    assert (cad["licensed_steps"], cad["enough_steps"]) == ([15, 15, 20, 20, 20], [])


def test_a_report_says_that_the_log_begins_later(pool):
    found = wait_for_report(pool, day_query(400))
    assert (found["steps"], found["features"], found["denials"]) == ([], [], None)
    assert "there is no earlier data" in found["notes"][0]


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("span=week", "span"),
        ("span=12m&from=2026-01-01", "span"),
        ("from=2026-02-30", "from"),
        ("from=2025-03-02&to=2025-03-01", "from"),
        ("from=9999-12-31", "from"),
        ("to=1.3.2026", "to"),
        ("zone=Mars/Olympus", "zone"),
        ("zone=Europe", "zone"),
        ("zone=/etc", "zone"),
    ],
)
def test_invalid_date_range_is_rejected_and_names_the_field(pool, query, field):
    assert wait_for_report(pool, query, 400)["field"] == field


def test_report_requires_permission_to_read_the_usage_log(pool):
    assert [request_report(pool, "", token=token).status for token in ("", pool.client)] == [
        401,
        403,
    ]


def test_one_report_is_computed_at_a_time_and_checkouts_continue(pool, gate):
    wait_for(
        lambda: request_report(pool, day_query(10)).body == {"done": 0.4, "behind": 0},
        WITHIN_S,
        "progress",
    )
    others = [request_report(pool, day_query(ago)) for ago in (11, 12, 13, 14)]
    assert [answer.body.get("behind") for answer in others] == [1, 2, 3, None]
    assert (others[-1].status, others[-1].code) == (429, "overloaded")
    (pid,) = blocked_pids(gate)
    server = os.getpriority(os.PRIO_PROCESS, pool.processes["alpha"].process.pid)
    assert os.getpriority(os.PRIO_PROCESS, pid) == min(19, server + 10)
    granted = pool.checkout("alpha", "mesh")
    assert pool.checkin("alpha", granted["token"]).status == 200
    gate.unlink()
    assert wait_for_report(pool, day_query(13))["steps"] == [str(today() - timedelta(days=13))]


def test_failed_report_process_is_reported_and_the_server_continues(pool, gate):
    assert request_report(pool, day_query(20)).status == 202
    os.kill(blocked_pids(gate)[0], signal.SIGKILL)
    assert "was killed by signal 9" in wait_for_report(pool, day_query(20), 500)["detail"]
    gate.write_text("memory")
    assert "needs too much memory" in wait_for_report(pool, day_query(21), 500)["detail"]
    assert pool.ready("alpha")


# -- these change the pool, and come last -----------------------------------------------------


def test_purchased_seats_apply_immediately_and_are_not_reported_idle(pool):
    assert wait_for_report(pool, "span=30d")["features"][0]["buy"] == 5
    pool.grant("alpha", "sim", 2)
    pool.install(SEATS | {"cad": 30})
    cad, mesh, sim = wait_for_report(pool, "span=30d")["features"]
    assert (cad["licensed"], cad["buy"], cad["idle"], mesh["idle"]) == (30, 0, None, 13)
    assert sim["wanted_steps"][-1] == 2, "seats that are held count before the log has them"


def test_a_report_says_that_the_log_is_not_written(pool):
    (file,) = (pool.directory / "data" / "alpha" / "usage").iterdir()
    file.unlink()
    file.mkdir()
    pool.grant("alpha", "mesh")
    wait_for(
        lambda: "cannot be written" in str(pool.get("alpha", "/v1/pool").body), 30, "the alert"
    )
    assert (
        wait_for_report(pool, day_query(0))["notes"][0]
        == "the usage log cannot be written: Is a directory"
    )


def test_stopping_the_server_kills_the_report_process(pool, gate):
    assert request_report(pool, day_query(30)).status == 202
    (pid,) = blocked_pids(gate)
    pool.stop("alpha")
    assert not Path(f"/proc/{pid}").exists()


@pytest.mark.gate
def test_csv_of_a_busy_year_matches_the_command(tmp_path):
    seats = {f"feature{number}": 3 for number in range(usage_year.FEATURES)}
    pool = start_server_with_usage(tmp_path / "pool", usage_year.generate_year(20_000), seats)
    try:
        found = wait_for_report(pool, "from=2025-12-01&to=2026-10-31")
        days = ("--from", "2025-12-01", "--to", "2026-10-31")
        command = pool.licraft("report", "usage", *days, "--csv").stdout
    finally:
        pool.close()
    assert found["csv"].splitlines() == command.splitlines()
    assert found["denials"]["total"] == sum(use["denied"] for use in found["features"]) > 0
