"""The branches for macOS that the imitation in support/macos does not reach."""

import errno
import fcntl
import os
import signal
import sys

import pytest

from licraft.util.portable import descendants, processes
from licraft.util.portable.durability import sync_file, sync_file_data

F_FULLFSYNC = 51


@pytest.mark.parametrize("sync", [sync_file, sync_file_data])
@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (0, [F_FULLFSYNC]),
        (errno.ENOTSUP, [F_FULLFSYNC, "fsync"]),
        (errno.EIO, [F_FULLFSYNC, errno.EIO]),
    ],
)
def test_sync_flushes_the_drive_and_hides_no_failure(monkeypatch, sync, failure, expected):
    calls = []

    def control(descriptor, command):
        calls.append(command)
        if failure:
            raise OSError(failure, "failed")

    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
        try:
            sync(99)
        except OSError as error:
            calls.append(error.errno)
    assert calls == expected


@pytest.mark.parametrize(
    ("soft", "hard", "chosen"), [(256, 2**63 - 1, 10240), (256, 1024, 1024), (65536, 2**20, 65536)]
)
def test_file_limit_is_one_that_macos_accepts(monkeypatch, soft, hard, chosen):
    monkeypatch.setattr(processes, "IS_MACOS", True)
    assert processes.choose_soft_file_limit(soft, hard) == chosen


def test_signals_that_macos_would_discard_get_a_handler(monkeypatch):
    handlers = {}
    monkeypatch.setattr(processes, "IS_MACOS", True)
    monkeypatch.setattr(signal, "signal", handlers.__setitem__)
    monkeypatch.setattr(signal, "getsignal", lambda _: signal.SIG_DFL)
    processes.prepare_to_wait_for_signals()
    assert callable(handlers[signal.SIGCHLD])
    assert callable(handlers[signal.SIGWINCH])


def test_only_the_orphans_of_the_command_are_its_descendants(monkeypatch):
    own, group = os.getpid(), os.getpgrp()
    other = group + 1
    table = {}
    seat_ids = {-5: "ours", -6: "theirs"}

    def run_ps(*arguments):
        if arguments[0] == "eww":
            return 0, [f"{pid + base} app LICRAFT_SEAT_ID={id} A=b" for pid, id in seat_ids.items()]
        rows = [
            f"{pid + base} {parent} {pgid} Ss+  Thu Jan  1 00:00:0{second} 2026     My App"
            for pid, (parent, pgid, second) in table.items()
        ]
        return 0, [*rows, "rest of a name"]

    def find():
        tracker.invalidate()
        return [pid - base for pid, _ in tracker.find()]

    base = 10**8
    monkeypatch.setattr(descendants, "_run_ps", run_ps)
    table[-1] = 1, group, 0  # It is older than the command.
    tracker = descendants.MacDescendants()
    tracker.expect_command("LICRAFT_SEAT_ID", "ours")
    table[-2] = own, other, 0
    assert find() == [-2]
    table[-2] = 1, other, 0  # It was seen before.
    table[-3] = base - 2, other, 0
    table[-4] = 1, group, 0
    table[-5] = 1, other, 0
    table[-6] = 1, group, 0
    table[-7] = 1, other, 0
    found = find()
    assert (sorted(found), found[-1]) == ([-5, -4, -3, -2], -3)
    table[-2] = 1, other, 1  # Its PID was reused.
    table[-3] = 1, other, 0
    assert sorted(find()) == [-5, -4, -3]
