"""Expired names leave the usage log's files, whatever is in them and whenever the work stops."""

import gzip
import json
import os
import shutil
import zlib
from collections import Counter
from itertools import count
from pathlib import Path

import pytest

from licraft.server.events.retention import RetentionPeriod
from licraft.server.usage import name_removal
from licraft.server.usage.log_files import (
    UsageFiles,
    list_named_files,
    list_usage_files,
    read_time_range,
)
from licraft.server.usage.log_parts import read_log_parts
from licraft.server.usage.log_transfer import CopyProgress, advance_marks, read_batch
from licraft.server.usage.name_removal import remove_expired_names

FROM_MARCH = RetentionPeriod("2026-03-01", "2026-06-01")
NUMBERS = count(1)


def line(day, user="ann", kind="granted", **more):
    number = next(NUMBERS)
    client = {"id": "c-1", "user": user, "host": f"{user}-pc"}
    event = {"id": f"alpha.1.{number}", "time": f"{day}T12:00:00Z", "kind": kind, "server": "alpha"}
    event |= {"feature": "cad", "count": 1, "checkout": f"c{number}", "client": client, **more}
    return json.dumps(event, separators=(",", ":")).encode()


def write(folder, *batches):
    """Write each batch of lines to a file of its own."""
    folder.mkdir(parents=True, exist_ok=True)
    files = UsageFiles(folder, file_bytes=1)
    for batch in batches:
        files.append(batch)


def expire(folder, period=FROM_MARCH):
    UsageFiles(folder).finish_newest(period)
    remove_expired_names(folder, period)


def read(folder, names_from=""):
    lines = b"".join(read_time_range(folder, "", "", names_from)).splitlines()
    return [json.loads(each) if each.startswith(b"{") else {} for each in lines]


def users(folder, names_from=""):
    return [event.get("client", {}).get("user", "") for event in read(folder, names_from)]


def test_a_file_that_spans_the_limit_loses_its_names_day_by_day(tmp_path):
    write(tmp_path, [line("2026-02-28"), line("2026-03-01"), line("2026-03-02")])
    assert users(tmp_path, "2026-03-01") == ["", "ann", "ann"]
    assert users(tmp_path) == ["ann"] * 3
    expire(tmp_path)
    assert users(tmp_path) == ["", "ann", "ann"]
    assert not list_named_files(tmp_path, "2026-03-01")
    expire(tmp_path, RetentionPeriod("2026-03-02", "2026-06-01"))
    UsageFiles(tmp_path).append([line("2026-05-01")])
    assert users(tmp_path) == ["", "", "ann", "ann"]


def test_small_groups_and_projects_become_one_and_the_others_keep_their_totals(tmp_path):
    design = {"groups": ["design", "board"], "project": "bridge"}
    old = [line("2026-02-01", "ann", **design), line("2026-02-01", "ann", project="ann's thesis")]
    old += [line("2026-02-02", spelling, groups=["legal"]) for spelling in ("bo", "BO", "x\\bo")]
    old += [line("2026-02-02", user, groups=["legal"]) for user in ("cy", "di", "ed")]
    listed = [{"user": "ann", "host": "pc", **design}]
    old.append(line("2026-02-03", "", "denied", client=None, requesters=listed))
    later = [line("2026-04-01", f"user{n}", groups=["design"], project="Bridge") for n in range(4)]
    write(tmp_path, old, later)
    expire(tmp_path)
    events = read(tmp_path)[: len(old)]
    requests = [*events[:-1], *events[-1]["requesters"]]
    assert Counter((*each.get("groups", ()), each.get("project", "")) for each in requests) == {
        ("design", "(small)", "bridge"): 2,
        ("(small)",): 1,
        ("(small)", ""): 6,
    }

    restored = tmp_path / "restored"  # A backup's events are judged by no one's names.
    write(restored, [json.dumps(each, separators=(",", ":")).encode() for each in events])
    expire(restored)
    assert read(restored) == events


def test_leftovers_damage_and_wrong_dates_keep_no_names(tmp_path):
    torn = line("2026-01-02")[:-20]
    write(
        tmp_path,
        [line("2026-01-01", text="ann"), torn, b"ann", line("2036-01-01")],
        [line("2036-01-02")],
        [line("2026-01-03", f"ann{n}") for n in range(9000)],
        [line("2026-01-04", "", "asked", asker="ann")],
    )
    list(read_log_parts(tmp_path))
    first, _, corrupt, _ = list_usage_files(tmp_path)
    first.with_suffix("").write_bytes(gzip.decompress(first.read_bytes()))
    first.with_name(f"{first.name}.nameless.1").write_bytes(b"ann")
    corrupt.write_bytes(corrupt.read_bytes()[:-100])
    before = [event.get("kind") for event in read(tmp_path, "2026-03-01")]
    expire(tmp_path)
    assert [event.get("kind") for event in read(tmp_path)] == before
    assert {"granted", None, "missed"} < set(before)
    assert {path.suffix for path in tmp_path.iterdir()} == {".gz", ".jsonl"}
    assert b"ann" not in b"".join(read_time_range(tmp_path, "", "")).replace(b"cannot", b"")


def test_a_file_that_cannot_be_rewritten_stays_whole_and_holds_up_no_other(tmp_path, monkeypatch):
    write(tmp_path, [line("2026-01-01")], [line("2026-01-02")], [line("2026-04-01")])
    read_blocks = name_removal.read_blocks

    def fail_for_one(path):
        if "01-01" in path.name:
            raise OSError(5, "Input/output error")
        return read_blocks(path)

    monkeypatch.setattr(name_removal, "read_blocks", fail_for_one)
    with pytest.raises(OSError, match="Input/output"):
        expire(tmp_path)
    assert users(tmp_path) == ["ann", "", "ann"]


def test_the_work_can_be_killed_at_every_change_of_a_file(tmp_path):
    source = tmp_path / "source"
    write(
        source, [line("2026-01-01")], [line("2026-02-01"), line("2026-03-01")], [line("2026-03-02")]
    )
    write(source / "sites" / "lyon", [line("2026-01-01")], [line("2026-03-02")])
    list(read_log_parts(source))
    ids = [event["id"] for event in read(source)]

    class Killed(BaseException):
        pass

    for step in count():
        folder = shutil.copytree(source, tmp_path / str(step))
        calls = count()

        def kill_from_step(change, calls=calls, step=step):
            def run(*arguments, **options):
                if next(calls) >= step:  # No cleanup succeeds either.
                    raise Killed
                return change(*arguments, **options)

            return run

        is_complete = False
        with pytest.MonkeyPatch.context() as patch:
            for owner, name in ((os, "replace"), (os, "fsync"), (Path, "unlink")):
                patch.setattr(owner, name, kill_from_step(getattr(owner, name)))
            try:
                expire(folder)
                is_complete = True
            except Killed:
                pass
        assert [event["id"] for event in read(folder)] == ids
        assert users(folder, "2026-03-01") == ["", "", "ann", "ann"]
        expire(folder)
        assert users(folder) == ["", "", "ann", "ann"]
        assert users(folder / "sites" / "lyon") == ["", "ann"]
        assert {path.suffix for path in folder.rglob("usage-*")} == {".gz", ".jsonl"}
        if is_complete:
            break
    assert step > 15


def test_an_upload_resumes_in_a_file_that_has_been_rewritten(tmp_path):
    files = UsageFiles(tmp_path)
    sent, unsent = [line("2026-02-01") for _ in range(9)], [line("2026-02-02") for _ in range(9)]
    files.append(sent)
    batch = read_batch(tmp_path, "alpha", CopyProgress(), 1_769_950_000)
    marks = advance_marks({}, [("alpha.1", int(json.loads(sent[-1])["id"].split(".")[2]))])
    files.append(unsent)
    expire(tmp_path)
    rest = read_batch(tmp_path, "alpha", CopyProgress(batch.position, marks, batch.until_s), 2**31)
    received = zlib.decompress(rest.lines).splitlines()
    assert [json.loads(each)["id"] for each in received] == [json.loads(e)["id"] for e in unsent]
