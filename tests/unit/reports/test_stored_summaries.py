"""Stored summaries are a cache: they are rebuilt when in doubt, and deleted with their log file."""

import json
import os
import shutil
import time
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.reports.log.log_events import MAX_EVENT_SEATS, LoggedClient, UsageEvent
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.server.usage import log_parts, summary_files
from licraft.server.usage.log_files import UsageFiles, list_usage_files, summary_path

USAGE = ("usage", "--from", "2025-11-01", "--by", "user")


@pytest.fixture(autouse=True)
def _utc(monkeypatch):
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def event(day, hour, kind, id, user="ann"):
    fields = {"id": f"alpha.1.{day}{hour:02}", "time": f"2025-11-{day:02}T{hour:02}:00:00.000000Z"}
    fields |= {"kind": kind, "server": "alpha", "feature": "cad", "count": 1, "checkout": id}
    return json.dumps(fields | {"client": {"user": user}}, separators=(",", ":")).encode()


def day_of_events(day, user="ann"):
    """Two checkouts of an hour, and one of bob from 18:00 to 6:00 on the next day."""
    return [
        *[event(day, 6, "returned", f"night{day - 1}", "bob")] * (day > 1),
        event(day, 9, "granted", f"a{day}", user),
        event(day, 10, "returned", f"a{day}", user),
        event(day, 18, "granted", f"night{day}", "bob"),
        event(day, 19, "granted", f"b{day}", user),
        event(day, 20, "returned", f"b{day}", user),
    ]


def write_log(folder, days=(1, 2, 3, 4), user="ann"):
    files = UsageFiles(folder, daily=True)
    for day in days:
        files.append(day_of_events(day, user))
    return folder


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.setattr("licraft.cli.report.usage_logs._TAIL_LINES", 1)  # The files are tiny.
    return write_log(tmp_path / "usage")


def run(folder, *arguments):
    done = CliRunner().invoke(cli, ["report", *arguments, "--json", "--dir", str(folder)])
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def seat_hours(folder, *arguments):
    shares = run(folder, *(arguments or USAGE))["shares"]
    return {share["name"]: share["seat_hours"] for share in shares}


def summaries(folder):
    return sorted(folder.rglob("*.summary*"))


def test_a_second_report_reads_only_the_newest_file(log, monkeypatch):
    first = run(log, *USAGE)
    assert summaries(log) == list(map(summary_path, list_usage_files(log)[:-1]))
    read, opened = log_parts.read_blocks, set()

    def record(path):
        opened.add(path)
        return read(path)

    monkeypatch.setattr("licraft.server.usage.log_files.read_blocks", record)
    monkeypatch.setattr(log_parts, "read_blocks", None)
    assert run(log, *USAGE) == first
    assert seat_hours(log) == {"bob": 3 * 12 + 2, "ann": 8}
    assert opened == {list_usage_files(log)[0], list_usage_files(log)[-1]}, "and the first event"


def test_a_checkout_is_found_between_two_files(log):
    """Neither the file with its grant nor the one with its end has an event in the period."""
    (row,) = run(log, "checkouts", "--at", "2025-11-03 01:00")["checkouts"]
    assert (row["id"], row["seconds"]) == ("night2", 12 * 3600)


def test_a_checkout_from_the_file_before_the_period_counts(log):
    days = ("--from", "2025-11-03", "--to", "2025-11-03")
    assert seat_hours(log, "usage", *days, "--by", "user") == {"bob": 6 + 6, "ann": 2}


def test_a_reused_id_ends_the_checkout_whose_end_was_lost(tmp_path):
    """The second file cannot use its summary, and bob's checkout from the first file ends in it."""
    files = UsageFiles(tmp_path, daily=True)
    files.append([event(1, 8, "granted", "a2", "carl"), *day_of_events(1)])
    files.append(day_of_events(2))
    files.append([event(3, 6, "returned", "night2", "bob")])
    shares = run(tmp_path, *USAGE)["shares"]
    found = [(share["name"], share["seat_hours"], share["requests"]) for share in shares]
    assert found == [("bob", 24, 2), ("ann", 4, 4), ("carl", 1, 1)]  # The median duration.


@pytest.mark.parametrize("fault", ["empty", "truncated", "flipped", "version", "foreign", "mode"])
def test_an_invalid_summary_is_rebuilt(log, tmp_path, monkeypatch, fault):
    expected = run(log, *USAGE)
    path = summaries(log)[1]
    good = path.read_bytes()
    if fault == "foreign":
        other = write_log(tmp_path / "other", user="nna")
        run(other, *USAGE)
        assert list_usage_files(other)[1].stat().st_size == list_usage_files(log)[1].stat().st_size
        shutil.copy(summaries(other)[1], path)
    elif fault == "version":
        with monkeypatch.context() as patch:
            patch.setattr(summary_files, "SUMMARY_VERSION", 0)
            run(log, *USAGE)
        assert path.read_bytes() != good
    elif fault == "mode":
        path.chmod(0o644)
    else:
        flipped = good.replace(b"cad", b"cae", 1)
        path.write_bytes({"empty": b"", "truncated": good[:-9], "flipped": flipped}[fault])
    assert run(log, *USAGE) == expected
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (good, 0o600)


def test_a_corrupt_log_file_is_reported_although_it_has_a_summary(log):
    run(log, *USAGE)
    path = list_usage_files(log)[1]
    path.write_bytes(path.read_bytes()[:-8] + bytes(8))
    assert f"{path.name} cannot be read" in run(log, *USAGE)["notes"][0]


def test_backfilled_and_late_events_count(tmp_path):
    log = write_log(tmp_path / "usage", (3, 4))
    assert seat_hours(log)["ann"] == 4
    write_log(log / "earlier", (1, 2))
    assert seat_hours(log)["ann"] == 8
    late = [event(2, 11, "granted", "late"), event(2, 14, "returned", "late")]
    UsageFiles(log).append([*late, event(4, 21, "leader", "")])
    assert seat_hours(log)["ann"] == 11


def test_a_summary_is_deleted_with_its_log_file(log):
    run(log, *USAGE)
    UsageFiles(log).remove_before("2025-11-02")
    assert [path.name[13:23] for path in summaries(log)] == ["2025-11-02", "2025-11-03"]
    UsageFiles(log, file_bytes=1, max_bytes=2).append(day_of_events(5))
    assert summaries(log) == []


def test_orphaned_and_abandoned_summaries_are_deleted(log):
    run(log, *USAGE)
    first, *others = summaries(log)
    list_usage_files(log)[0].unlink()
    for path in (first, others[0]):
        path.with_name(f"{path.name}.7.new").touch()
    os.utime(others[0].with_name(f"{others[0].name}.7.new"), (0, 0))
    run(log, *USAGE)
    assert summaries(log) == others


def test_other_files_in_the_directory_are_left_alone(log):
    own = [log / "usage-2025.summary", log / "usage-000009-2025-11-09.summary.pdf"]
    for path in own:
        path.touch()
    run(log, *USAGE)
    assert all(path.exists() for path in own)


def test_a_summary_has_the_permissions_of_its_log_file(log):
    list_usage_files(log)[0].chmod(0o660)
    run(log, *USAGE)
    assert [path.stat().st_mode & 0o777 for path in summaries(log)] == [0o660, 0o600, 0o600]


def test_a_read_only_directory_gives_the_same_report(log, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError

    with monkeypatch.context() as patch:  # File modes would not stop root.
        patch.setattr(summary_files, "atomic_write", refuse)
        found = run(log, *USAGE)
    assert summaries(log) == []
    assert found == run(log, *USAGE)


def test_peaks_by_user_are_right_for_the_largest_numbers():
    """The users, the period and the seats do not fit into 63 bits together."""
    begin = datetime(2025, 1, 1, tzinfo=UTC)
    usage = UsageReportBuilder(
        ReportPeriod(begin, begin + timedelta(days=800), UTC), group_by=lambda who: who.user
    )
    usage.process_events(
        UsageEvent(
            "", begin, "granted", "a", "cad", MAX_EVENT_SEATS - n, f"{n}", LoggedClient(f"{n}")
        )
        for n in range(200)
    )
    peaks = {int(share.name): share.peak for share in usage.build_report("user").shares}
    assert peaks == {n: MAX_EVENT_SEATS - n for n in range(200)}
