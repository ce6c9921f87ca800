"""`licraft report usage --dir`: what it prints, and what it says when it cannot."""

import csv
import io
import json
import time

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.server.usage.log_files import UsageFiles

DAYS = ("--from", "2026-11-02", "--to", "2026-11-02")


@pytest.fixture
def report(tmp_path, monkeypatch):
    """Run the command on the log of a day on which Ann held a seat for two hours."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    about = '"server":"alpha","feature":"cad","count":1,"checkout":"a","client":{"user":"ann"}'
    lines = [
        '{"id":"alpha.1.1","time":"2026-11-01T09:00:00.0Z","kind":"leader","server":"alpha"}',
        f'{{"id":"alpha.1.2","time":"2026-11-02T09:00:00.0Z","kind":"granted",{about}}}',
        f'{{"id":"alpha.1.3","time":"2026-11-02T11:00:00.0Z","kind":"returned",{about}}}',
        '{"id":"alpha.1.4","time":"2026-11-05T09:00:00.0Z","kind":"leader","server":"alpha"}',
    ]
    UsageFiles(tmp_path / "usage").append([line.encode() for line in lines])

    def run(*options: str):
        return CliRunner().invoke(cli, ["report", "usage", "--dir", str(tmp_path), *options])

    yield run
    monkeypatch.undo()
    time.tzset()


def test_the_formats_agree(report):
    (use,) = json.loads(report("--json", *DAYS).stdout)["features"]
    (row,) = csv.DictReader(io.StringIO(report("--csv", *DAYS).stdout))
    assert (use["peak"], use["seat_hours"], use["mean"]) == (1, 2.0, 0.08)
    assert (row["peak"], row["seat_hours"], row["seats"]) == ("1", "2.0", "")
    assert "<svg" in report("--html", *DAYS).stdout
    shown = report(*DAYS, "--by", "hour").stdout
    assert "Mon  .........##............." in shown
    assert "cad      09:00     1         1.0         1       0" in shown


@pytest.mark.parametrize(
    "line",
    [
        *("ann: design", "ANN: design", "design: bob, Ann", "design: [ann, bob]", "design: [ann]"),
        "lab: bob, carl\ndesign: ann",
        "design: ann\nlab: [bob]",
        "bob: design\nann: Design",
        "lab: bob, carl\nann: design\ndave: design",
        "design: bob, carl\nann: design",
        "design: user ann, bob,\nlab:",
    ],
)
def test_groups_come_from_a_file(report, tmp_path, line):
    groups = tmp_path / "groups.yaml"
    groups.write_text(line)
    found = json.loads(report(*DAYS, "--json", "--by", "group", "--groups", str(groups)).stdout)
    assert ([share["name"] for share in found["shares"]], found["notes"]) == (["design"], [])


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("bob: lab\ndesign: ann", "line 2 mentions the user ann but puts them in no group"),
        ("ann: Forschung, Entwicklung", "line 1 mentions the user ann"),
        ("design: ann bob", "line 1 mentions the user ann"),
        ("design: carl, bob; ann", "line 1 mentions the user ann"),
        ("design: bob, ann.", "line 1 mentions the user ann"),
        ("ann:", "line 1 mentions the user ann"),
        ("lab: ann, bob\ndesign: [ann]", "line 2: ann is also in lab (line 1), and is counted in"),
        ("lab: ann, bob\ndesign: ann", "ann is also in design (line 2), and is counted in lab"),
        ("lab: bob, carl\nAnn: ann", "line 2: both Ann and ann are users"),
        ("lab: ann, host ws31", "line 1: `host ws31` is ignored"),
        ("bob: lab\nann: no", "line 2: put quotes around a name"),
        ("groups:\n  lab: ann, bob", "line 1: expected `user: group` or `group: ann, bob`"),
    ],
)
def test_suspicious_line_of_the_groups_file_is_reported(report, tmp_path, text, warning):
    groups = tmp_path / "groups.yaml"
    groups.write_text(text)
    done = report(*DAYS, "--by", "group", "--groups", str(groups))
    assert warning in done.stderr
    assert "None" not in done.stdout


def test_a_group_keeps_a_name_that_looks_like_a_number(report, tmp_path):
    groups = tmp_path / "groups.yaml"
    groups.write_text("ann: 4.10")
    assert "cad,4.10," in report(*DAYS, "--csv", "--by", "group", "--groups", str(groups)).stdout


def test_groups_file_that_matches_no_user_is_reported(report, tmp_path):
    groups = tmp_path / "groups.yaml"
    groups.write_text("design: ann")
    done = report(*DAYS, "--by", "group", "--groups", str(groups))
    assert "matches no user in the usage log: add a line `user: group` for each user" in done.stderr


def test_a_log_without_names_has_no_sums_by_user_and_the_report_says_so(report, tmp_path):
    (path,) = (tmp_path / "usage").iterdir()
    path.write_text(path.read_text().replace('"user":"ann"', '"id":"0123456789abcdef"'))
    done = report(*DAYS, "--json", "--by", "user")
    found = json.loads(done.stdout)
    assert [share["name"] for share in found["shares"]] == [""]
    assert found["features"][0]["seat_hours"] == 2.0
    assert "no breakdown by user: clients sent no names, or the servers have" in done.stderr


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (("--from", "2026-11-06"), "expected a day before 2026-11-05"),
        (("--from", "2.11.2026"), "write 2026-11-02"),
        (("--to", "2026-10-31"), "the usage log begins on 2026-11-01"),
        (("--feature", "cam"), "nobody has used it"),
        (("--groups", __file__), "needs --by group"),
        (("--csv", "--html"), "give one of them"),
        (("--dir", "."), "no usage log found"),
    ],
)
def test_report_errors_are_one_line(report, options, said):
    done = report(*options)
    assert done.exit_code in (1, 2)
    assert said in done.stderr
    assert done.stderr.count("\n") == 1
