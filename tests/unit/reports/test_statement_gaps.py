"""The figures and gaps that a usage statement takes from the files of a usage log."""

from datetime import datetime

import msgspec
import pytest

from licraft.schema.checkouts import AuthorizationList
from licraft.server.usage.report_jobs import StatementJob
from licraft.server.usage.statement_usage import compute_monthly_usage


def event(time, kind="leader", checkout="", process="alpha.1", **more):
    """An event at a time such as `11-02T09` in 2026."""
    about = {"feature": "cad", "count": 1, "checkout": checkout} if checkout else {}
    head = {"id": f"{process}.1", "time": f"2026-{time}:00:00.0Z", "kind": kind}
    return msgspec.json.encode(head | {"server": process.partition(".")[0]} | about | more)


def server(time, name, what, process="alpha.1"):
    return event(time, "server", process=process, other=name, text=f"{name} is {what}")


OCTOBER = [event("10-01T00"), event("10-02T00", process="beta.1")]


@pytest.fixture
def measure(tmp_path):
    """Write each list of lines to a log file, and return the usage and gaps of November."""

    def run(*files, **changes):
        for number, lines in enumerate(files, 1):
            if lines:
                day = msgspec.json.decode(lines[0])["time"][:10]
                (tmp_path / f"usage-{number:06}-{day}.jsonl").write_bytes(b"\n".join([*lines, b""]))
        now = "2026-12-20T00:00:00Z"
        listed = AuthorizationList([], False, {"alpha": now, "beta": now})
        now_s = datetime.fromisoformat(now).timestamp()
        job = StatementJob(
            "2026-11", (), str(tmp_path), now_s, {"cad": 2}, listed, [], [], [], False
        )
        usage = compute_monthly_usage(msgspec.structs.replace(job, **changes), lambda _: None)
        gaps = [(gap.kind, gap.begin[5:13], gap.end[5:13], gap.count) for gap in usage.gaps]
        return usage.features[0], gaps

    return run


def test_checkouts_are_cut_at_the_ends_of_the_month(measure):
    use, gaps = measure(
        [*OCTOBER, event("10-05T00", "granted", "long"), event("10-06T00", "granted", "old")],
        [event("10-07T00", "returned", "old"), event("10-31T20", "granted", "crashed")],
        [event("11-01T01", "expired", "crashed", silent=7200.0)],
        [event("11-30T22", "granted", "late", count=3)],
        [event("12-01T05", "returned", "late", count=3), event("12-09T00", "returned", "long")],
        [event("12-10T00")],
    )
    assert (use.peak, use.seat_hours, use.peak_above, use.seat_hours_above) == (4, 726, 2, 4)
    assert gaps == []


def test_summed_checkouts_count_above_the_license_by_their_own_level(measure):
    brief = {"feature": "cad", "count": 1, "times": 900, "seconds": 360.0}
    use, _ = measure(
        [
            *(*OCTOBER, event("11-02T00", "granted", "a", count=3)),
            *(event("11-02T01", "summed", place=place, **brief) for place in (0, 1)),
            event("11-02T02", "returned", "a", count=3),
        ]
    )
    assert (use.peak, use.seat_hours, use.seat_hours_above) == (3, 6.2, 2.1)


def test_a_checkout_from_an_earlier_month_counts_until_its_server_failed(measure):
    use, gaps = measure(
        [*OCTOBER, event("10-05T00", "granted", "a", "beta.1")],
        [server("11-02T00", "beta", "down"), event("11-02T01", "reclaimed", other="beta")],
        [server("11-05T00", "beta", "no longer in the pool")],
    )
    assert use.seat_hours == 24
    assert gaps == [
        ("checkouts_estimated", "11-02T00", "11-02T00", 1),
        ("server_down", "11-02T00", "11-05T00", 1),
        ("server_removed", "11-05T00", "11-05T00", 1),
    ]


@pytest.mark.parametrize(
    ("files", "gap"),
    [
        ([], ("no_log", "11-01T00", "12-01T00", 1)),
        ([[event("11-10T00")]], ("no_log", "11-01T00", "11-10T00", 1)),
        (
            [[*OCTOBER, event("11-05T09")], [], [event("11-08T09")]],
            ("log_file_missing", "11-05T00", "11-09T00", 1),
        ),
        (
            [[*OCTOBER, event("11-05T00"), b"{broken"]],
            ("log_damaged", "11-01T00", "12-01T00", 1),
        ),
        (
            [[*OCTOBER, event("11-05T00"), event("11-05T01", "missed", count=7)]],
            ("events_dropped", "11-05T00", "11-05T01", 7),
        ),
        (
            [
                [*OCTOBER, server("10-20T00", "beta", "down")],
                [event("10-21T00")],
                [event("12-02T00")],
            ],
            ("server_down", "11-01T00", "12-01T00", 1),
        ),
        (  # For example, the disk was full until a restart.
            [
                [*OCTOBER, event("11-20T00")],
                [server("12-03T00", "alpha", "up", "alpha.2")],
                [event("12-04T00")],
            ],
            ("server_down", "11-20T00", "12-01T00", 1),
        ),
        (  # The change from 5 to today's 2 seats was not logged.
            [[*OCTOBER, event("11-20T00", "license", licensed={"cad": {"before": 2, "after": 5}})]],
            ("license_unknown", "11-20T00", "12-01T00", 1),
        ),
        (  # An earlier release did not log the last heartbeat.
            [[*OCTOBER, event("11-02T00", "granted", "a"), event("11-03T00", "expired", "a")]],
            ("checkouts_estimated", "11-03T00", "11-03T00", 1),
        ),
        (
            [[*OCTOBER, *(event(f"11-{day}T00", "missed", count=2) for day in range(10, 30))]],
            ("events_dropped", "11-01T00", "11-29T00", 40),
        ),
    ],
)
def test_each_gap_in_the_log_is_declared(measure, files, gap):
    assert measure(*files)[1] == [gap]


def test_a_corrupt_file_is_declared_in_every_month_that_it_may_cover(measure, tmp_path):
    (tmp_path / "usage-000002-2026-10-20.jsonl.gz").write_bytes(b"not gzip")
    assert measure(OCTOBER, [], [event("11-08T00")])[1] == [
        ("log_damaged", "11-01T00", "11-08T00", 1)
    ]


def test_gaps_of_other_months_are_not_declared(measure):
    restart = server("10-03T00", "alpha", "up", "alpha.2")
    early = [*OCTOBER, b"{broken", restart, event("10-04T00", "missed", process="alpha.2", count=7)]
    late = [event("12-02T00", process="alpha.2"), server("12-03T00", "beta", "down", "alpha.2")]
    assert measure(early, [event("10-05T00", process="alpha.2")], late, restores=[(1, 2)])[1] == []


def test_a_restore_and_a_failing_log_are_declared(measure):
    times = [int(datetime.fromisoformat(f"2026-11-{day}T00Z").timestamp()) for day in (10, 12)]
    _, gaps = measure([*OCTOBER, event("11-20T00")], restores=[times], is_log_failing=True)
    assert gaps == [
        ("log_unwritable", "11-20T00", "12-01T00", 1),
        ("restored", "11-10T00", "11-12T00", 1),
    ]


@pytest.mark.parametrize(
    ("cause", "corrected", "above"),
    [
        ("license file 2 is installed", "11-06T00", 1),
        ("license file 2 is installed", "11-13T00", 3),
        ("cad: expired on 2026-11-04", "11-06T00", 3),
    ],
)
def test_only_a_file_that_is_soon_replaced_is_disregarded(measure, cause, corrected, above):
    use, gaps = measure(
        [*OCTOBER, event("11-05T00", "license", text=cause, licensed={"cad": {"before": 2}})],
        [
            event("11-05T01", "granted", "job", count=3),
            event("11-05T02", "returned", "job", count=3),
        ],
        [
            event(
                corrected,
                "license",
                text="license file 3 is installed",
                licensed={"cad": {"after": 9}},
            )
        ],
        [event("12-10T00")],
        licensed={"cad": 9},
    )
    assert use.peak_above == above
    assert gaps == ([("license_corrected", "11-05T00", corrected, 1)] if above == 1 else [])
