"""`licraft report checkouts`: rows for unusual checkouts, formats, times, and its errors."""

import csv
import io
import json
import time
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.cli.report import past_checkouts
from licraft.cli.report.usage_logs import UsageLogs
from licraft.reports.log.log_events import CurrentCheckouts, LoggedClient, UsageEvent
from licraft.server.usage.log_files import UsageFiles, read_time_range

AT = ("--at", "2025-11-03 14:05")


@pytest.fixture(autouse=True)
def zone(monkeypatch):
    """Sets the time zone, which is UTC at first."""

    def set_zone(name):
        monkeypatch.setenv("TZ", name)
        time.tzset()

    set_zone("UTC")
    yield set_zone
    monkeypatch.undo()
    time.tzset()


def event(when, kind, id="", server="alpha", user="ann", **more):
    """An event at `14:05` on November 3, or at `11-02T14:05`."""
    when = when if "T" in when else f"11-03T{when}"
    about = {"feature": "cad", "count": 1, "checkout": id, "client": {"user": user}} if id else {}
    return {"time": f"2025-{when}:00Z", "kind": kind, "server": server, **about, **more}


@pytest.fixture
def log(tmp_path):
    """Writes a log from October 1 to November 3, 18:00, with these events."""

    def write(*events):
        events = event("10-01T00:00", "leader"), *events, event("18:00", "leader")
        lines = [{"id": f"alpha.1.{number}", **each} for number, each in enumerate(events)]
        encoded = [json.dumps(line, separators=(",", ":")).encode() for line in lines]
        UsageFiles(tmp_path / "usage").append(encoded)
        return "--dir", str(tmp_path)

    return write


def run(*options):
    return CliRunner().invoke(cli, ["report", "checkouts", *options])


def rows(*options):
    """Each row as `id start end status servers`, with the times of day."""
    done = run("--json", *options)
    assert done.exit_code == 0, done.output
    return [
        " ".join([r["id"], *((r[t] or "?" * 12)[11:16] for t in ("start", "end")), r["status"]])
        + "".join(f" {server}" for server in r["servers"])
        for r in json.loads(done.stdout)["checkouts"]
    ]


def test_the_table_names_who_had_the_seats_at_a_moment(log):
    loop = event("14:05", "summed", "x", user="ci", checkout="", times=40, seconds=2.0)
    source = log(
        event("11-02T09:00", "granted", "moves"),
        event("11:00", "granted", "before"),
        event("12:00", "moved", "moves", "beta", other="alpha"),
        event("12:30", "granted", "laptop", user="bob"),
        event("12:31", "offline", "laptop", user="bob"),
        event("13:00", "granted", "j7@3.a", user="farm"),
        event("14:00", "granted", "lingering.a", user="carl"),
        event("14:05", "returned", "before"),
        loop,
        {**loop, "place": 1},
        event("14:06", "granted", "after"),
        event("14:10", "returned", "lingering.a", user="carl"),
        event("15:00", "revoked", "j7@3.a", user="farm"),
        event("16:30", "expired", "moves", "beta", seconds=16200),
    )
    assert [
        " ".join(line.split()) for line in run(*source, "--at", "14:05").output.split("\n")
    ] == [
        "Checkouts at 2025-11-03 14:05:00",
        "",
        "FEATURE SEATS USER HOST APP START END DURATION STATUS SERVERS NOTE",
        "cad 1 ann - - 2025-11-02 09:00:00 2025-11-03 16:30:00 1d7h30m expired alpha,beta",
        "cad 1 bob - - 2025-11-03 12:30:00 - 5h30m open alpha offline since 2025-11-03 12:31:00",
        "cad 1 farm - - 2025-11-03 13:00:00 2025-11-03 15:00:00 2h revoked alpha booked by job j7",
        "cad 1 carl - - 2025-11-03 14:00:00 2025-11-03 14:10:00 10m returned alpha lingering",
        "cad 1 ci - - 2025-11-03 14:05:00 2025-11-03 14:05:10 4s returned alpha"
        " 80 brief checkouts in a loop",
        "",
    ]
    assert rows(*source, *AT, "--user", "BOB") == ["laptop 12:30 ? open alpha"]
    assert run(*source, "--at", "2025-10-20 9:00").output == "No checkouts at 2025-10-20 09:00:00\n"


GRANT, GAP = event("14:00", "granted", "a"), event("14:30", "missed", count=7)
ADOPTED = event("14:10", "adopted", "a", "beta", other="alpha")
RECLAIMED = event("14:20", "reclaimed", server="beta", other="alpha")


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        pytest.param(
            [event("15:00", "returned", "a", seconds=7200)],
            ["a 13:00 15:00 returned alpha"],
            id="only the end is logged",
        ),
        pytest.param(
            [ADOPTED, event("15:00", "returned", "a", "beta", seconds=3000)],
            ["a ? 15:00 returned alpha beta"],
            id="moved, and granted before the log",
        ),
        pytest.param(
            [event("15:00", "offline", "a", reason="written off")],
            ["a ? 15:00 written_off"],
            id="offline before the log",
        ),
        pytest.param(
            [GRANT, RECLAIMED, event("16:00", "expired", "a", seconds=7200)],
            ["a 14:00 14:20 lost alpha"],
            id="a lost server comes back",
        ),
        pytest.param(
            [GRANT, event("14:11", "expired", "a", seconds=660), ADOPTED, RECLAIMED],
            ["a 14:00 ? open alpha beta"],
            id="expires at a server that is cut off",
        ),
        pytest.param(
            [GRANT, event("13:59", "moved", "a", "beta", other="alpha")],
            ["a 14:00 ? open alpha beta"],
            id="a clock is behind",
        ),
        pytest.param([GRANT, GAP], ["a 14:00 ? unknown alpha"], id="may have ended in a gap"),
        pytest.param(
            [GRANT, {**event("15:00", "expired", "a"), "id": "saved.1.0", "client": None}],
            ["a 14:00 15:00 lost alpha"],
            id="open at a backup",
        ),
    ],
)
def test_an_incomplete_history_is_one_truthful_row(log, events, expected):
    assert rows(*log(*events), *AT) == expected


def test_the_reason_for_a_revocation_is_shown(log):
    source = log(GRANT, event("15:00", "revoked", "a", reason="time_limit"))
    assert run(*source).stdout.endswith("revoked  alpha    time limit reached\n")


def test_gaps_and_the_start_of_the_log_are_reported(log, tmp_path):
    source = log(GRANT, GAP)
    with next((tmp_path / "usage").iterdir()).open("a") as file:
        file.write('{"time":"2025-11-03T18:00:00Z"}\n')
    done = run(*source, "--from", "2025-09-01", "--json")
    assert json.loads(done.stdout)["missing"] == 8
    assert "up to 8 events are missing in the log" in done.stderr
    assert "the usage log begins at 2025-10-01 00:00:00" in done.stderr
    later = run(*source, "--at", "17:00")
    assert later.stdout.startswith("No checkouts")
    assert "1 earlier checkout has no end in the log and may still have been held" in later.stderr


def test_names_stay_text_in_every_format(log):
    name = '=1+1,"Jö"\n\x1b[2J\u202e'
    source = log(event("14:00", "granted", "a", user=name))
    text = run(*source, "--csv").stdout
    assert text[0] == "\ufeff"  # Without it, Excel garbles the name.
    (row,) = csv.DictReader(io.StringIO(text[1:]))
    assert (row["user"], row["end"]) == ('\'=1+1,"Jö"  [2J ', "")
    as_json = run(*source, "--json").stdout
    (fields,) = json.loads(as_json)["checkouts"]
    assert (fields["user"], fields["start"], list(fields)) == (name, row["start"], list(row))
    assert (as_json + run(*source).stdout).replace("\n", "").isprintable()


def test_a_long_list_is_printed_whole_and_aligned(log):
    source = log(*(event("14:00", "granted", f"{n}", user="u" * (n // 99)) for n in range(1100)))
    _, _, *table = run(*source).stdout.splitlines()
    assert (len(table), len({len(line) for line in table[1:]})) == (1101, 1)
    assert len(rows(*source)) == len(run(*source, "--csv").stdout.splitlines()) - 1 == 1100


def test_times_are_those_of_the_machine(log, zone):
    source = log(event("10-26T00:20", "granted", "a"), event("10-26T00:40", "returned", "a"))
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    assert rows(*source, "--at", "2025-10-26T02:30+02:00") == ["a 02:20 02:40 returned alpha"]
    assert rows(*source, "--at", "2025-10-26T02:30+01:00") == []
    assert rows(*source, "--from", "2025-10-26", "--to", "1:59") == []
    assert len(rows(*source, "--from", "2025-10-26", "--to", "2025-10-26")) == 1
    assert "occurred twice" in run(*source, "--at", "2025-10-26 02:30").stderr
    assert "was skipped" in run(*source, "--at", "2025-03-30 02:30").stderr


@pytest.fixture
def pool_reads(monkeypatch, tmp_path):
    """Serves the log as a pool would that holds `live`; returns where each read began."""
    reads = []
    begin, end = datetime(2025, 10, 1, tzinfo=UTC), datetime(2025, 11, 3, 18, tzinfo=UTC)
    live = UsageEvent(
        "", end.replace(hour=13), "granted", "alpha", "cad", 1, "live", LoggedClient("zoe")
    )

    def from_pool(pool, since, purpose=""):
        reads.append(f"{since:%Y-%m-%d}")
        held = CurrentCheckouts({"alpha": end, "beta": end}, {"live": live})
        return UsageLogs(begin, end, [read_time_range(tmp_path / "usage", reads[-1], "")], held)

    monkeypatch.setattr(past_checkouts, "fetch_logs_from_pool", from_pool)
    return reads


LIVE = event("13:00", "granted", "live")
OLD = event("10-02T08:00", "granted", "a")


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([OLD, event("10-03T08:00", "returned", "a"), LIVE], []),
        ([OLD, LIVE, RECLAIMED], ["a 08:00 14:20 lost alpha"]),
        (
            [
                OLD,
                event("10-03T09:00", "moved", "a", "beta", other="alpha"),
                LIVE,
                event("15:00", "returned", "a", "beta", seconds=2_700_000),
            ],
            ["a 08:00 15:00 returned alpha beta"],
        ),
    ],
)
def test_the_whole_log_of_a_pool_is_read_only_if_needed(log, pool_reads, events, expected):
    log(*events)
    assert rows(*AT) == [*expected, "live 13:00 ? open alpha"]
    assert pool_reads == ["2025-10-27", *(["2000-01-01"] if expected else [])]


@pytest.mark.usefixtures("pool_reads")
def test_the_pool_decides_what_is_open_and_adds_no_names_to_a_log_without(log):
    log(event("14:00", "granted", "a", user=""))
    assert rows(*AT) == ["live 13:00 ? open alpha", "a 14:00 ? unknown alpha"]
    done = run(*AT)
    assert "zoe" not in done.stdout
    assert "`usage_names: false`" in done.stderr


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (("--at", "2pm"), "expected a time such as 14:05"),
        (("--at", "24:00"), "from 00:00 to 23:59:59"),
        (("--at", "23.10.2025 14:05"), "write 2025-10-23"),
        (("--at", "0001-01-01 00:00"), "expected a year from 2000"),
        (("--at", "2025-11-02"), "add a time"),
        (("--at", "19:00"), "the usage log ends at 2025-11-03 18:00:00"),
        (("--at", "2025-09-30 12:00"), "the usage log begins at 2025-10-01"),
        ((*AT, "--to", "15:00"), "cannot be combined with --from or --to"),
        (("--from", "15:00", "--to", "14:00"), "expected a time before 2025-11-03 14:00:00"),
        (("--from", "9999-12-31"), "expected a year from 2000"),
        (("--feature", "cam"), "no such feature in the usage log"),
        (("--csv", "--json"), "give one of them"),
    ],
)
def test_bad_options_get_a_one_line_error(log, options, said):
    done = run(*log(GRANT), *options)
    assert done.exit_code in (1, 2)
    assert said in done.stderr
    assert done.stderr.count("\n") == 1
