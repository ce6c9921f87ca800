"""The usage log keeps whole lines, whatever happens to its files."""

import asyncio
import gzip
import os
import shutil
from datetime import date

import msgspec
import pytest
from msgspec.structs import replace

from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.events.stream import MAX_RETAINED, EventStream
from licraft.server.usage.log_files import UsageFiles, list_usage_files, read_time_range
from licraft.server.usage.usage_log import UsageLog
from licraft.testing.clock import ManualClock


def line(number: int, day: int = 1) -> bytes:
    """The line of an event in November 2026."""
    time = f"2026-11-{day:02}T12:00:{number % 60:02}.000000Z"
    return msgspec.json.encode(PoolEvent(f"alpha.1.{number}", time, EventKind.GRANTED, "alpha"))


def lines(folder, begin="", end="") -> list[bytes]:
    """Return all lines of the log in a directory."""
    return b"".join(read_time_range(folder, begin, end)).splitlines()


def stream() -> EventStream:
    """The stream of a server that was just started."""
    return EventStream("alpha", ManualClock())


async def written(log: UsageLog) -> None:
    """Let a log write what is new."""
    log.tick()
    await asyncio.sleep(2)


def test_lines_go_through_rotated_and_compressed_files_unchanged(tmp_path):
    files = UsageFiles(tmp_path / "usage", file_bytes=1000)
    expected = [line(n, day=1 + n // 10) for n in range(100)]
    for each in expected:
        files.append([each])
    found = list_usage_files(tmp_path / "usage")
    assert len(found) > 3
    assert [path.suffix for path in found] == [".gz"] * (len(found) - 1) + [".jsonl"]
    assert lines(tmp_path / "usage") == expected
    assert files.read_last_lines(25) == expected[-25:]
    assert files.read_last_lines(1000) == expected


@pytest.mark.parametrize(
    ("begin", "end", "first", "last"),
    [
        ("2026-11-03", "2026-11-05", 20, 40),
        ("2026-11-03T12:00:25Z", "", 25, 100),
        ("", "2026-11-03T12:00:25", 0, 25),
        ("2026-11-11", "", 100, 100),
    ],
)
def test_a_part_of_the_time_has_exactly_its_events(tmp_path, begin, end, first, last):
    files = UsageFiles(tmp_path, file_bytes=700)
    expected = [line(n, day=1 + n // 10) for n in range(100)]
    for each in expected:
        files.append([each])
    assert lines(tmp_path, begin, end) == expected[first:last]


def test_the_oldest_files_go_when_there_are_too_many_bytes(tmp_path):
    files = UsageFiles(tmp_path, file_bytes=2000, max_bytes=5000)
    for number in range(500):
        files.append([line(number)])
        assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 5200
    assert 2 < len(list_usage_files(tmp_path)) < 25
    assert lines(tmp_path)[-1] == line(499)


def test_truncated_line_is_repaired_after_a_restart(tmp_path):
    UsageFiles(tmp_path).append([line(1), line(2)])
    (path,) = list_usage_files(tmp_path)
    path.write_bytes(path.read_bytes()[:-5])
    assert lines(tmp_path) == [line(1)]
    UsageFiles(tmp_path).append([line(3)])
    assert lines(tmp_path) == [line(1), line(3)]


def test_directory_may_be_deleted_while_the_server_runs(tmp_path):
    files = UsageFiles(tmp_path / "usage")
    files.append([line(1)])
    shutil.rmtree(tmp_path / "usage")
    files.append([line(2)])
    assert lines(tmp_path / "usage") == [line(2)]


def test_the_last_part_of_a_disk_is_left_to_the_rest_of_the_server(tmp_path, monkeypatch):
    monkeypatch.setattr("licraft.server.usage.log_files.RESERVE_BYTES", 1 << 60)
    with pytest.raises(OSError, match="MB are free"):
        UsageFiles(tmp_path).append([line(1)])
    assert lines(tmp_path) == []


def test_a_damaged_file_becomes_a_line_about_it(tmp_path):
    files = UsageFiles(tmp_path, file_bytes=1)
    for number in range(3):
        files.append([line(number)])
    oldest = list_usage_files(tmp_path)[0]
    oldest.write_bytes(gzip.compress(line(0) + b"\n")[:-12])
    about, *rest = lines(tmp_path)
    assert msgspec.json.decode(about, type=PoolEvent).kind is EventKind.MISSED
    assert oldest.name.encode() in about
    assert rest == [line(1), line(2)]


async def test_a_restarted_server_begins_with_the_last_events(tmp_path):
    events = stream()
    log = UsageLog(tmp_path / "usage", events)
    events.emit(EventKind.DENIED, "no seats", feature="cad")
    events.emit(EventKind.REFUSED, "no seats", feature="cad")
    await log.close()
    again = stream()
    heard = []
    again.listeners.append(heard.append)
    log = UsageLog(tmp_path / "usage", again)
    assert [told.event.kind for told in heard] == [EventKind.DENIED]
    again.append(heard[0].event, heard[0].line)  # Another server reports the same event.
    await written(log)
    assert len(lines(tmp_path / "usage")) == 1


async def test_a_quiet_pool_writes_nothing(tmp_path):
    log = UsageLog(tmp_path / "usage", stream())
    await written(log)
    await log.close()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.gate
async def test_full_disk_raises_one_alert_and_buffered_events_are_written_later(
    tmp_path, monkeypatch, caplog
):
    events = stream()
    log = UsageLog(tmp_path / "usage", events)
    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", lambda *_: (_ for _ in ()).throw(OSError(28, "No space")))
        for number in range(MAX_RETAINED + 10):
            events.emit(EventKind.LICENSE, f"{number}")
        for _ in range(100):
            await written(log)
    assert len(caplog.records) == 1
    assert "No space" in caplog.text
    await asyncio.sleep(10)
    await written(log)
    found = [msgspec.json.decode(each, type=PoolEvent) for each in lines(tmp_path / "usage")]
    missed = [event.count for event in found if event.kind is EventKind.MISSED]
    assert sum(missed) + len(found) - len(missed) == MAX_RETAINED + 10


async def test_a_third_reader_waits(tmp_path):
    UsageFiles(tmp_path).append([line(1)])
    log = UsageLog(tmp_path, stream())
    readers = [log.read("", "") for _ in range(3)]
    for reader in readers[:2]:
        assert await anext(reader) == line(1) + b"\n"
    third = asyncio.ensure_future(anext(readers[2]))
    await asyncio.sleep(1)
    assert not third.done()
    await readers[0].aclose()
    assert await third == line(1) + b"\n"


@pytest.mark.parametrize("keep_days", [5, 4.1])
async def test_old_events_are_deleted_by_the_pool_clock(tmp_path, keep_days):
    days = [date(2026, 11, 9)]
    files = UsageFiles(tmp_path)
    files.append([line(1, day=1)])  # from a time without `usage_keep`
    log = UsageLog(tmp_path, stream(), today=lambda: days[-1], keep_s=keep_days * 86400.0)
    for day in (3, 5, 5, 9):
        log._files.append([line(day, day)])
    for today, kept in ((9, [5, 5, 9]), (10, [5, 5, 9]), (11, [9]), (14, [9]), (15, [])):
        days.append(date(2026, 11, today))
        await written(log)
        assert lines(tmp_path) == [line(day, day) for day in kept]
    log._files.append([line(16, day=16)])
    assert lines(tmp_path) == [line(16, day=16)]


async def test_anonymized_log_names_only_large_groups_also_after_a_restart(tmp_path):
    for users in (("ann", "ANN", "bob", "cy", "di", "ed"), ("ann",)):
        events = stream()
        log = UsageLog(tmp_path, events, names=False)
        for user in users:
            own = {"groups": (f"only-{user}", "design"), "project": f"thesis-{user}"}
            client = ClientInfo("0123456789abcdef", user, "ws1")
            events.emit(EventKind.GRANTED, feature="cad", client=client, **own)
        log._replayed_ids.clear()  # Both streams number their events alike.
        await log.close()
    found = [msgspec.json.decode(each, type=PoolEvent) for each in lines(tmp_path)]
    assert [event.groups[1] for event in found] == 5 * ["(small)"] + 2 * ["design"]
    assert {name for event in found for name in (event.groups[0], event.project)} == {"(small)"}


async def test_anonymized_log_has_no_names_but_identifies_repeated_denials(tmp_path):
    events = stream()
    log = UsageLog(tmp_path, events, names=False)
    ann, bob = (ClientInfo("0123456789abcdef", name, "ws1", 7, "cad") for name in ("ann", "bob"))
    for client in (ann, bob, replace(ann, user="ACME\\ANN", host="ws1.acme.com")):
        text = f"{client.user} has none"
        events.emit(EventKind.DENIED, text, feature="cad", client=client, help="ask bob")
    events.emit(EventKind.GRANTED, feature="cad", client=ann)
    events.emit(EventKind.GRANTED, feature="cad", client=replace(ann, user="eve"))
    events.emit(EventKind.ADMINISTRATION, "admin: checkin user=ann (done)")
    events.emit(EventKind.SERVER, "alpha is up")
    await log.close()
    found = [msgspec.json.decode(each, type=PoolEvent) for each in lines(tmp_path)]
    for name in (b"ann", b"bob", b"eve", b"ws1", b"ANN"):
        assert name not in b"".join(lines(tmp_path))
    asker, other, again, granted, never, *_ = (event.asker for event in found)
    assert asker == again == granted != other
    assert (never, found[0].client, found[-1].text) == ("", ClientInfo(ann.id), "alpha is up")
    assert next(events.events_after(0)).event.client == ann  # People who watch still see names.
