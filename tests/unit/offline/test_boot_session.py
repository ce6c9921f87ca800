"""A boot is recognized without Linux's boot ID, but only by something that a reboot destroys."""

import os
import subprocess
import sys
import tempfile

import pytest

from licraft.util.portable import uptime

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.fixture(autouse=True)
def hide_boot_id(monkeypatch, tmp_path):
    monkeypatch.setattr(uptime, "_BOOT_ID", tmp_path / "hidden")


def test_a_token_in_memory_lasts_until_it_is_gone(monkeypatch):
    sessions = []
    for _ in range(2):
        with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
            monkeypatch.setattr(uptime, "_BOOT_TOKEN", f"{memory}/")
            sessions.append(uptime.read_boot_session())
            assert uptime.read_boot_session() == sessions[-1] != ""
            assert uptime.boot_id() == "", "a server must not rely on it"
    assert sessions[0] != sessions[1]


def test_a_token_on_a_disk_is_ignored(monkeypatch, tmp_path):
    if subprocess.check_output(["stat", "-f", "-c", "%T", tmp_path]) == b"tmpfs\n":
        pytest.skip("the temporary directory is in memory")
    (tmp_path / str(os.geteuid())).write_text("0" * 32)
    monkeypatch.setattr(uptime, "_BOOT_TOKEN", f"{tmp_path}/")
    assert uptime.read_boot_session() == ""
