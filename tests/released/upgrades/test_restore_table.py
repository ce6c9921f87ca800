"""`setup --restore`, by the kind of backup, its condition and the machine.

Each cell has a backup directory with a good daily backup and a newer backup in that condition. The
gate checks the choice and the warnings for every file, and starts a server for two cells.
"""

import fcntl
import itertools
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from contextlib import ExitStack
from datetime import UTC
from functools import partial
from pathlib import Path

import pytest
from chaos.clocks import library
from click.testing import CliRunner
from support.network.loopback import free_ports, is_free
from support.real.desktop import Vendor, environment_with_home
from support.runner.builds import build_shared

from licraft.cli.backup.archive import ArchivedFile, read_archive, write_archive
from licraft.cli.backup.cold import read_stopped_server, write_cold_backup
from licraft.cli.backup.contents import read_backup
from licraft.cli.backup.retention import TIME_FORMAT
from licraft.cli.main import cli
from licraft.cli.setup.installers import stop_local_server
from licraft.cli.setup.layout import Layout
from licraft.provisioning.pool_files import PEER_PORT_OFFSET
from released.data import unpack
from released.upgrade_fixtures import RELEASES, install_release

COMMITS = {version: commit for commit, version in RELEASES.items()}
KINDS = [
    *itertools.product(("today", "1.2.0", "1.1.0"), ("daily", "cold")),
    *itertools.product(("1.0.0", "0.6.0"), ("daily",)),
]
"""Setup exists since 0.6, and cold backups since 1.1."""
AGES_DAYS = {"a week old": 7, "3 years old": 1100, "11 years old": 4000}
"""HTTPS certificates expire after 820 days, and the CA after ten years."""
CONDITIONS = ["good", "damaged", "truncated", *AGES_DAYS]
MACHINES = ["same", "reinstalled", "new address"]
POOL_FILES = """
    alpha.yaml setup.json pool.secret vendor.pub admin.token client.token ca.crt alpha.crt alpha.key
    alpha-https.crt alpha-https.key
""".split()  # noqa: SIM905
SHIFTED_MAIN = """
import runpy, select, time
time.sleep = lambda seconds: select.select([], [], [], seconds)
runpy.run_module("licraft", run_name="__main__")
"""
"""Under libfaketime 0.9.10, Python's own `time.sleep` fails with EINVAL."""


class Machine:
    """A home directory, in which one release runs with its clock some days behind."""

    def __init__(self, home, source=None, age_days=0):
        self.home = home
        self.layout = Layout.in_home(home)
        self._environ = environment_with_home(home) | {"XDG_RUNTIME_DIR": str(home)}
        self._python = source / "venv/bin/python" if source else sys.executable
        self._program = ["-c", SHIFTED_MAIN] if age_days else ["-m", "licraft"]
        if age_days:
            self._environ |= {"LD_PRELOAD": str(library()), "FAKETIME": f"-{age_days}d"}
            self._environ |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
            self._environ["FAKETIME_FORCE_MONOTONIC_FIX"] = "0"

    def run(self, *words):
        result = subprocess.run(
            [self._python, "-P", *self._program, *map(str, words)],
            cwd=self.home,
            env=self._environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert result.returncode == 0, result.stdout
        return result.stdout


def install(commit, directory):
    """Setup starts its server without PYTHONPATH, so a release needs a virtual environment."""
    install_release(commit, directory)
    venv.create(directory / "venv", symlinks=True)
    (packages,) = directory.glob("venv/lib/*/site-packages")
    (packages / "release.pth").write_text(f"{directory}\n{sysconfig.get_path('purelib')}\n")


def record_history(directory, source, age_days, has_cold):
    """Leave a stopped server in `home`, and its backups in `backups`."""
    machine = Machine(directory / "home", source, age_days)
    layout = machine.layout
    vendor = Vendor(directory / "vendor", "cad")
    port = next(port for port in free_ports(20) if is_free(port + PEER_PORT_OFFSET))
    options = "--pool=office", "--address=127.0.78.1", f"--port={port}"
    try:
        machine.run("setup", "--user", *options, "--vendor-key", vendor.key)
        key = "--key", vendor.key.with_suffix(".key"), "--pool-key", "office-request.txt"
        code = machine.run("vendor", "code", *key, "--feature=cad", "--count=5")
        (machine.home / "code").write_text(code)
        machine.run("license", "add-code", "code")
        machine.run("admin", "add", "erika", "--role=reads")
        machine.run("setup", "--user", "--daily")
        machine.run("setup", "--user", "--daily")
        if has_cold:
            machine.run("setup", "--user", "--uninstall", "--yes")
            (cold,) = layout.backups.glob("*.cold-backup")
            if age_days:  # File times are real. It is as old as the last daily backup.
                made = read_backup(max(layout.backups.glob("*.tgz"))).time.astimezone(UTC)
                cold = cold.rename(cold.with_stem(f"office-{made:{TIME_FORMAT}}"))
        shutil.copytree(layout.backups, directory / "backups")
        if has_cold:
            machine.run("setup", "--user", "--restore", cold, "--now", "--yes")
        machine.run("admin", "remove", "erika")
        if not age_days:
            machine.run("offline", "take", "cad", "--count=2", "--days=2")
    finally:
        stop_local_server(layout.pool)


@pytest.fixture
def prepare(tmp_path, tmp_path_factory):
    """Return a function that sets up a machine, and returns it with its backups, oldest first."""
    base = tmp_path_factory.getbasetemp()
    machine = Machine(tmp_path / "home")

    def build(release, kind, place, age_days=0):
        commit = COMMITS.get(release)
        source = commit and build_shared(base, f"venv {commit}", partial(install, commit))
        has_cold = (release, "cold") in KINDS
        record = partial(record_history, source=source, age_days=age_days, has_cold=has_cold)
        history = build_shared(base, f"restore {release} {age_days}", record)
        lock = stack.enter_context(history.with_suffix(".port").open("w"))
        fcntl.flock(lock, fcntl.LOCK_EX)  # Its restored servers all have the same port.
        ignore = shutil.ignore_patterns("*.cold-backup" if kind == "daily" else "")
        backups = shutil.copytree(history / "backups", tmp_path / "backups", ignore=ignore)
        if place == "same":
            shutil.copytree(Layout.in_home(history / "home").pool, machine.layout.pool)
        return machine, [*sorted(backups.glob("*.tgz")), *backups.glob("*.cold-backup")]

    with ExitStack() as stack:
        yield build


def spoil(content, condition):
    third = len(content) // 3
    return content[:third] + (bytes(third) + content[2 * third :]) * (condition == "damaged")


def spoil_file(path, condition):
    if condition == "missing":
        path.unlink()
    else:
        path.write_bytes(spoil(path.read_bytes(), condition))


def read_tree(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def preview(monkeypatch):
    """Return a function that runs a restore up to its question, and returns what it prints."""

    def run(machine, source, *options):
        monkeypatch.setattr(os, "environ", {"HOME": str(machine.home), "PATH": ""})
        before = read_tree(source)
        command = ["setup", "--user", "--restore", str(source), *options]
        printed = CliRunner().invoke(cli, command).output
        assert read_tree(source) == before
        return printed

    return run


def check_cell(prepare, release, kind, condition, place, damage=None):
    machine, (*_, older, newest) = prepare(release, kind, place, AGES_DAYS.get(condition, 0))
    is_spoiled = condition in ("damaged", "truncated")
    if is_spoiled:
        spoil_file(newest / "data/journal" if kind == "cold" else newest, condition)
    if damage:
        damage(machine, newest)
    before = read_tree(newest.parent)
    port = next(port for port in free_ports(20) if is_free(port + PEER_PORT_OFFSET))
    options = ["--address=127.0.78.2", f"--port={port}"] if place == "new address" else []
    try:
        printed = machine.run(
            "setup", "--user", "--restore", newest.parent, "--now", "--yes", *options
        )
        machine.run("exec", "cad", "--wait=60", "--", "true")
        status = json.loads(machine.run("status", "--json"))
    finally:
        stop_local_server(machine.layout.pool)
    assert f"restoring {older if is_spoiled else newest}," in printed
    assert (f"skipping a file: {newest}" in printed) == is_spoiled
    assert "erika" in printed
    assert "checked out offline or renewed since" in printed
    assert ("2 of cad" in printed) == (place == "same" and condition not in AGES_DAYS)
    assert "pool_restored" in json.dumps(status)
    assert read_tree(newest.parent) == before


@pytest.mark.soak
@pytest.mark.parametrize("place", MACHINES)
@pytest.mark.parametrize("condition", CONDITIONS)
@pytest.mark.parametrize(("release", "kind"), KINDS)
def test_a_restore_ends_with_a_working_pool(prepare, release, kind, condition, place):
    check_cell(prepare, release, kind, condition, place)


@pytest.mark.gate
def test_a_cold_backup_survives_damage_in_files_that_a_server_does_not_need(prepare):
    def damage(_, cold):
        for path in read_tree(cold / "data"):
            # Without `record.log`, the server starts too, but holds its seats back for one ttl.
            if path.name not in ("journal", "journal.closed", "snapshot", "record.log"):
                spoil_file(path, "damaged")

    check_cell(prepare, "today", "cold", "good", "reinstalled", damage)


@pytest.mark.gate
def test_damaged_files_on_the_machine_do_not_replace_those_of_the_backup(prepare):
    def damage(machine, _):
        for name in ("alpha.key", "alpha.yaml", "setup.json"):
            spoil_file(machine.layout.pool / name, "damaged")

    check_cell(prepare, "today", "daily", "good", "same", damage)


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["cold", "daily"])
def test_a_backup_is_skipped_if_a_server_would_not_start_with_it(prepare, preview, kind):
    machine, (*_, older, newest) = prepare("today", kind, "reinstalled")
    names = [f"pool/{name}" for name in POOL_FILES] + ["data/journal"] * (kind == "cold")
    saved = read_tree(newest.parent)
    wrong = []
    for name, condition in itertools.product(names, ["damaged", "truncated", "missing"]):
        if (name, condition) == ("pool/setup.json", "missing"):
            continue  # It has defaults.
        if name.endswith(".token") and (kind, condition) == ("daily", "truncated"):
            continue  # It was that short before the backup, and a shorter token is a token.
        if kind == "cold":
            spoil_file(newest / name, condition)
        else:  # The file was damaged while the server ran.
            archive = read_archive(newest)
            content = archive.pool_files.pop(Path(name).name).data
            if condition != "missing":
                archive.pool_files[Path(name).name] = ArchivedFile(spoil(content, condition))
            write_archive(newest, archive, [])
        printed = preview(machine, newest.parent)
        if f"restoring {older}," not in printed or f"skipping a file: {newest}" not in printed:
            wrong.append((name, condition, printed))
        for path, content in saved.items():
            path.write_bytes(content)
    assert wrong == []
    assert f"restoring {newest}," in preview(machine, newest.parent)


@pytest.mark.gate
def test_a_cold_backup_that_has_lost_a_whole_token_is_the_last_resort(prepare, preview):
    machine, (*_, older, cold) = prepare("today", "cold", "same")
    tokens = machine.layout.pool / "client.token"
    first = tokens.read_text()
    tokens.write_text(f"{first}{'a' * 43}\n")
    shutil.rmtree(cold)
    pool = machine.layout.pool
    cold = write_cold_backup(pool, pool / "data/alpha", older.parent)
    assert f"restoring {cold}," in preview(machine, cold.parent)
    (cold / "pool/client.token").write_text(first)
    printed = preview(machine, cold.parent)
    assert f"skipping a file: {cold} is damaged: pool/client.token has changed" in printed
    assert f"restoring {older}," in printed
    assert f"restoring {cold}," in preview(machine, cold)


@pytest.mark.gate
def test_a_backup_without_its_vendor_key_is_chosen_if_the_key_is_given(prepare, preview, tmp_path):
    machine, (*_, cold) = prepare("today", "cold", "reinstalled")
    key = shutil.move(cold / "pool/vendor.pub", tmp_path / "given.pub")
    assert f"restoring {cold}," in preview(machine, cold.parent, "--vendor-key", str(key))


@pytest.mark.gate
def test_a_typo_does_not_let_one_server_replace_several(prepare, preview):
    machine, (*_, cold) = prepare("today", "cold", "reinstalled")
    pool = Layout.in_home(machine.home).pool
    assert CliRunner().invoke(cli, ["init", str(pool), "--servers", "3"]).exit_code == 0
    with (pool / "beta.yaml").open("a") as file:
        file.write("typo: 1\n")
    assert "several servers" in preview(machine, cold)


@pytest.mark.gate
def test_a_named_backup_is_refused_only_for_damage_that_cannot_be_fixed(prepare, preview):
    machine, (*_, cold) = prepare("today", "cold", "reinstalled")
    spoil_file(cold / "pool/alpha.key", "damaged")
    printed = preview(machine, cold)
    assert "alpha.key" in printed
    assert f"restoring {cold}," in printed
    (cold / "data/snapshot").write_bytes(bytes(100))
    printed = preview(machine, cold)
    assert "not a licraft snapshot" in printed
    assert "restoring" not in printed


@pytest.mark.gate
def test_a_crashed_servers_journal_is_as_new_as_its_last_whole_entry(prepare, preview):
    machine, (*_, older, cold) = prepare("today", "cold", "reinstalled")
    (cold / "data/journal.closed").unlink()
    spoil_file(cold / "data/journal", "truncated")
    printed = preview(machine, cold.parent)
    assert "has lost its end" in printed
    assert f"restoring {older}," in printed


@pytest.mark.gate
def test_a_cold_restore_names_what_it_revives_and_forgets(prepare, preview):
    machine, (*_, cold) = prepare("today", "cold", "same")
    printed = preview(machine, cold)
    assert "revoked since, and valid again: erika" in printed
    assert "2 of cad" in printed
    assert "shared tokens" not in printed
    shutil.rmtree(machine.layout.pool)
    assert "shared tokens" in preview(machine, cold)


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["cold", "daily"])
def test_a_shared_token_that_was_replaced_on_the_machine_stays_revoked(prepare, kind):
    machine, (*_, newest) = prepare("today", kind, "same")
    tokens = machine.layout.pool / "client.token"
    tokens.write_text("a" * 43)
    try:
        machine.run("setup", "--user", "--restore", newest, "--now", "--yes")
    finally:
        stop_local_server(machine.layout.pool)
    assert tokens.read_text() == "a" * 43


@pytest.mark.parametrize(
    "folder",
    sorted(Path(__file__).parents[1].glob("format-*/data")),
    ids=lambda path: path.parent.name,
)
def test_the_data_of_every_release_passes_verification(folder, tmp_path):
    unpack(folder, tmp_path)
    before = read_tree(tmp_path)
    state, is_whole = read_stopped_server(tmp_path / "alpha", "acme", "alpha")
    assert state.license.sequence
    assert is_whole
    assert read_tree(tmp_path) == before
