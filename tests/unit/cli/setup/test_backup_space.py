"""The daily job's backups on a simulated disk: sparse files of the real sizes, in virtual days."""

import asyncio
import base64
import functools
import os
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from licraft.cli.backup import retention
from licraft.cli.backup.contents import read_backup
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.setup import daily
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import create_pool
from licraft.provisioning.pool_files import PlannedServer
from licraft.server.health.disk_space import SHORTAGE_FILE, DiskSpaceMonitor

MB = 1024 * 1024
HEAD_BYTES = 32 * 1024
RELEASED = Path(__file__).parents[3] / "released"
OURS, THEIRS = (
    base64.decodebytes((RELEASED / f"format-{n}/saved-pool/acme.tgz.base64").read_bytes())
    for n in (8, 7)
)
"""The backups of two pools that are both named acme."""


def write_sparse(path, size_mb, head=b""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(head)
    os.truncate(path, max(HEAD_BYTES, int(size_mb * MB)))
    return path


class Machine:
    """A server whose `pool save` writes a real backup, padded to the size of the usage log."""

    def __init__(self, home, monkeypatch):
        self.layout = Layout.in_home(home)
        self.layout.pool.mkdir(parents=True)
        create_pool(self.layout.pool, "acme", PlannedServer("alpha", "10.0.0.11", 7700, 7800), 600)
        self.data = read_own_server(self.layout.pool).settings.data_dir
        self.backups = self.layout.backups
        self.now = datetime(2030, 1, 1, tzinfo=UTC)
        self.disk_mb, self.other_disk_mb, self.others_mb = 5000, None, 0
        self.least_free_mb = float("inf")
        self.set_log(0)

        @functools.cache
        def decode(head):
            (home / "head.tgz").write_bytes(head)
            return read_backup(home / "head.tgz")

        def read_head(path):
            with path.open("rb") as file:
                return decode(file.read(HEAD_BYTES))

        class Clock(datetime):
            now = staticmethod(lambda _: self.now)
            strptime = staticmethod(functools.cache(datetime.strptime))

        secret = decode(OURS).directory.get_content("pool.secret")
        (self.layout.pool / "pool.secret").write_bytes(secret)
        for module in (daily, retention):
            monkeypatch.setattr(module, "datetime", Clock)
        monkeypatch.setattr(retention, "read_backup", read_head)
        for name in ("read_servers", "back_up_directory"):  # Only for speed.
            monkeypatch.setattr(daily, name, functools.cache(getattr(daily, name)))
        monkeypatch.setattr(daily, "run_command", self._save)
        monkeypatch.setattr(shutil, "disk_usage", self._measure)
        self._monkeypatch = monkeypatch

    def use_other_disk(self, size_mb):
        self.other_disk_mb = size_mb
        self._monkeypatch.setattr(retention.BackupSpace, "_shares_disk", lambda _: False)

    def set_log(self, size_mb):
        self.log_mb = size_mb
        write_sparse(self.data / "usage/usage-000001-2030-01-01.jsonl.gz", size_mb)

    def _measure(self, path):
        files = [
            os.lstat(f"{top}/{name}") for top, _, names in os.walk(self.backups) for name in names
        ]
        backups = sum({each.st_ino: each.st_size for each in files}.values())
        free = (self.disk_mb - self.others_mb - self.log_mb) * MB
        if self.other_disk_mb is None:
            free -= backups
        elif path == self.backups:
            free = self.other_disk_mb * MB - backups
        return SimpleNamespace(total=self.disk_mb * MB, free=int(free))

    def _save(self, _command, path, *_):
        if self._measure(self.backups).free < self.log_mb * MB:
            raise CommandError("No space left on device")
        write_sparse(path, self.log_mb, OURS)
        self.least_free_mb = min(self.least_free_mb, self._measure(self.data).free / MB)

    def name(self, age_days):
        return self.backups / f"acme-{self.now - timedelta(age_days):%Y-%m-%d-%H%M%S}.tgz"

    def run(self, days=1):
        for _ in range(days):
            self.now += timedelta(days=1)
            daily.back_up(self.layout, quiet=False, may_refuse=True)

    def list_ages(self):
        times = retention.list_backups(self.backups, "acme").values()
        return sorted((self.now - time).days for time in times)

    def list_alerts(self):
        async def poll():
            monitor = DiskSpaceMonitor("alpha", self.data)
            with self._monkeypatch.context() as patch, suppress(asyncio.CancelledError):
                patch.setattr(asyncio, "sleep", cancel)
                await monitor.run()
            return [each for each in monitor.current_alerts() if each.code == "backup_space_low"]

        async def cancel(_):
            raise asyncio.CancelledError

        return asyncio.run(poll())


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


@pytest.mark.gate
@pytest.mark.parametrize(
    ("log_mb", "others_mb", "other_disk_mb", "kept", "has_alert"),
    [
        (100, 0, None, 30, False),
        (130, 0, None, 30, True),
        (400, 0, None, 10, True),
        (1024, 0, None, 3, True),
        (100, 4000, None, 5, True),
        (0.1, 4900, None, 30, False),  # Deleting these would not help the server.
        (400, 4500, 20_000, 30, False),
        (400, 0, 2100, 5, True),
    ],
)
def test_what_is_kept_on_each_disk(machine, log_mb, others_mb, other_disk_mb, kept, has_alert):
    machine.others_mb = others_mb
    if other_disk_mb:
        machine.use_other_disk(other_disk_mb)
    machine.set_log(log_mb)
    machine.run(days=30)
    assert machine.list_ages()[-1] == 29
    machine.run(days=3)
    ages = machine.list_ages()
    assert (len(ages), ages[:2]) == (kept, [0, 1])
    assert min(2 * kept, 29) <= ages[-1] < 30 or kept == 3
    assert machine.least_free_mb >= min(256, 4999 - others_mb - log_mb - 4)
    alerts = machine.list_alerts()
    assert len(alerts) == has_alert
    assert all(str(machine.backups) in each.text and "--backup-dir" in each.text for each in alerts)


def make_link(path):
    path.symlink_to(write_sparse(path.parent.parent / "elsewhere.tgz", 100, OURS))
    return path


def make_hard_link(path):
    os.link(write_sparse(path, 100, OURS), path.with_name("keep.tgz"))
    return path


FOREIGN = {
    "symbolic link": make_link,
    "hard link": make_hard_link,
    "renamed copy": lambda path: write_sparse(path.with_stem(f"{path.stem}-keep"), 100, OURS),
    "other pool": lambda path: write_sparse(path, 100, THEIRS),
    "damaged": lambda path: write_sparse(path, 100, OURS[:-99]),
    "cold backup": lambda path: write_sparse(path.with_suffix(".cold-backup") / "journal", 100),
}


@pytest.mark.parametrize("age_days", [-9, 0, 2.5, 400])
@pytest.mark.parametrize("kind", FOREIGN)
def test_a_full_disk_costs_neither_the_newest_good_backup_nor_other_files(machine, kind, age_days):
    machine.set_log(100)
    own = [write_sparse(machine.name(age), 100, OURS) for age in (1, 2, 3, 4)]
    foreign = FOREIGN[kind](machine.name(age_days))
    machine.others_mb = 4700
    with pytest.raises(CommandError, match=r"no backup was made.*--backup-dir"):
        machine.run()
    assert [path.exists() for path in (*own, foreign)] == [True, False, False, False, True]
    assert machine.list_alerts()


def test_a_small_separate_disk_keeps_its_backups(machine):
    machine.use_other_disk(80)
    machine.disk_mb = 80
    machine.set_log(1)
    machine.run(days=30)
    assert len(machine.list_ages()) == 30


def test_a_failing_job_deletes_nothing_on_a_separate_disk_that_has_room(machine, monkeypatch):
    machine.use_other_disk(130)
    machine.set_log(10)
    own = [write_sparse(machine.name(age), 10, OURS) for age in range(10)]
    monkeypatch.setattr(daily, "run_command", Mock(side_effect=CommandError("the server is down")))
    with pytest.raises(CommandError, match="down"):
        machine.run()
    assert all(path.exists() for path in own)


def test_retention_by_age_spares_a_link(machine):
    machine.backups.mkdir()
    link = make_link(machine.name(400))
    machine.run(days=31)
    assert link.is_symlink()


def test_backups_go_on_when_only_one_fits(machine):
    machine.set_log(100)
    machine.others_mb = 4500
    machine.run(days=3)
    assert machine.list_ages() == [0]


def test_a_parent_leaves_room_for_the_logs_of_its_sites(machine):
    (machine.data / "usage/sites").mkdir()
    machine.set_log(100)
    machine.others_mb = 4000
    machine.run(days=6)
    assert machine.least_free_mb >= 512


def test_the_remains_of_an_interrupted_backup_are_deleted(machine):
    ends = (".tgz.0123abcd.new", ".tgz.mine.new")
    left, draft = (write_sparse(machine.name(9).with_suffix(end), 100) for end in ends)
    os.utime(left, (0, 0))
    os.utime(draft, (0, 0))
    machine.run()
    assert (left.exists(), draft.exists()) == (False, True)


def test_the_alert_ends_only_with_room_to_spare(machine):
    raised = []
    for log_mb in (110, 125, 110, 90):
        machine.set_log(log_mb)
        machine.run()
        raised.append(bool(machine.list_alerts()))
    assert raised == [False, True, True, False]


def test_fewer_days_end_the_alert(machine):
    machine.set_log(400)
    machine.run(days=12)
    assert machine.list_alerts()
    record = read_record(machine.layout.pool)
    record.keep_days = 5
    record.save(machine.layout.pool)
    machine.run()
    assert not machine.list_alerts()


def test_the_disk_that_the_manual_recommends_for_a_full_log_needs_no_alert(machine):
    machine.disk_mb, machine.others_mb = 45_000, 405
    machine.set_log(1024)
    machine.run()
    assert not machine.list_alerts()


@pytest.mark.soak
def test_ten_years_at_the_load_of_the_manual(machine):
    """5,000 checkouts a day make 150 MB a year. Summaries and the audit log take space too."""
    alerts, counts, oldest = [], [], []
    for day in range(3653):
        machine.set_log(min(1024, day * 150 / 365))
        machine.others_mb = 200 + machine.log_mb / 5
        machine.run()
        ages = machine.list_ages()
        alerts.append((machine.data / SHORTAGE_FILE).exists())
        counts.append(len(ages))
        oldest.append(ages[-1])
    warned, thinned = alerts.index(True), next(d for d in range(30, 3653) if counts[d] < 30)
    print(f"{warned=} {thinned=} {counts[365::365]=} {machine.least_free_mb=}")
    assert machine.least_free_mb >= 256
    assert min(counts[30:]) == 3
    assert alerts == sorted(alerts)
    assert thinned - warned >= 60
    assert max(oldest) <= 31
    assert all(sum(oldest[day : day + 90]) / 90 >= 14 for day in range(30, 3563))
