"""An administrator on Windows creates, deploys, manages and backs up a pool that runs on Linux."""

import json
import os
import shutil
import signal
import stat
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest
from support.external.wine import TOOLS, WindowsWorkstation
from support.network.loopback import free_ports

from docs import hosts

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

LICRAFT = [sys.executable, "-m", "licraft"]
NOTIFY_SCRIPT = b"#!/bin/sh\r\ncat >/dev/null\r\n"
SHOW_ALL_HELP = """
from licraft.cli.main import cli
def show(words, command):
    assert cli.main([*words, '--help'], standalone_mode=False) == 0
    for name in command.list_commands(None) if hasattr(command, 'commands') else ():
        show([*words, name], command.get_command(None, name))
show([], cli)
"""
SHOW_ACCESS_LIST = """
import ctypes, sys
security = ctypes.WinDLL('advapi32')
for name in sys.argv[1:]:
    found, size, text = ctypes.create_string_buffer(999), ctypes.c_ulong(), ctypes.c_wchar_p()
    assert security.GetFileSecurityW(name, 4, found, 999, ctypes.byref(size))
    security.ConvertSecurityDescriptorToStringSecurityDescriptorW(
        found, 1, 4, ctypes.byref(text), None)
    print(text.value)
"""


@pytest.fixture
def ssh_environ(tmp_path):
    """The environment in which `ssh alpha` reaches a Linux host."""
    if reason := hosts.impossible() or [tool for tool in TOOLS if not shutil.which(tool)]:
        pytest.skip(f"needs root and the tools of `.ci/install soak`: {reason}")
    place = tmp_path / "hosts"
    environ = {"PATH": hosts.put_on_path(tmp_path / "bin"), hosts.PLACE: str(place)}
    yield environ
    if (place / "keeper").exists():
        subprocess.run(["ssh", "alpha", "systemctl stop licraft"], env=environ, check=False)
        os.kill(int((place / "keeper").read_text()), signal.SIGKILL)


@pytest.fixture
def windows(tmp_path, ssh_environ):
    with closing(WindowsWorkstation(tmp_path, ssh_environ)) as workstation:
        workstation.install()
        yield workstation


def test_administration_from_windows_and_restore_on_linux(windows, ssh_environ, tmp_path):
    def licraft(command, *more, status=0, into=""):
        done = windows.run("licraft.exe", *command.split(), *more, status=status)
        if into:
            (windows.home / into).write_bytes(done.stdout)
        return (done.stderr if status else done.stdout).decode()

    pool = windows.home / "pool"
    api, peer, *more_ports = free_ports(4)
    licraft(f"init pool --pool acme --systemd --https --server alpha=127.0.0.1:{api}:{peer}")
    licraft("vendor keygen vendor")
    shutil.copy(windows.home / "vendor/vendor.pub", pool)
    assert not [file for file in pool.glob("*.*") if b"\r" in file.read_bytes()]

    # As Notepad saves them, with a subdirectory and with a path on the server.
    (pool / "hooks").mkdir()
    (pool / "hooks/alert.sh").write_bytes(NOTIFY_SCRIPT)
    config = (pool / "alpha.yaml").read_text() + "notify: {command: hooks/alert.sh}\n"
    config = config.replace("[vendor.pub]", "[/etc/licraft/vendor.pub]")
    (pool / "alpha.yaml").write_text(config, encoding="utf-8-sig", newline="\r\n")
    assert "started" in licraft("deploy --dir pool --ssh '{name}'")
    licraft("connect pool")
    licraft("vendor code --key vendor/vendor.key --feature cad --count 10", into="cad.code")
    licraft("vendor file --pool acme --sequence 1 *.code", into="acme.lic")
    licraft("license install acme.lic")
    licraft("pool save acme.tgz")

    assert "sent" in licraft("notify")
    assert "Zoë" in licraft("token new client")  # The directory's name, in UTF-8
    licraft("renew")
    licraft("admin add zoe --role reads")
    assert json.loads(licraft("why cad --json"))["granted"]
    assert "Users of cad" in windows.run("lmutil.exe", "lmstat", "-a").stdout.decode()
    assert "\r\r" not in licraft("report usage --csv")
    licraft("audit show")
    assert "does not run on Windows" in licraft("top", status=2)
    windows.run("python.exe", "-c", SHOW_ALL_HELP)

    licraft("pool save acme.tgz")
    assert (windows.home / "acme.tgz.previous").exists()
    licraft("pool restore acme.tgz --into again")
    assert (windows.home / "again/hooks/alert.sh").read_bytes() == NOTIFY_SCRIPT
    private = ["acme.tgz", "pool/ca.key", "pool/client.token", "again/ca.key", "vendor/vendor.key"]
    lists = windows.run("python.exe", "-c", SHOW_ACCESS_LIST, "acme.lic", *private).stdout.split()
    assert [b";WD)" in each for each in lists] == [True] + [False] * len(private)  # Everyone
    licraft("server add beta 127.0.0.1:{}:{} --dir pool".format(*more_ports))
    assert (pool / "beta.yaml").exists()

    subprocess.run(["ssh", "alpha", "systemctl stop licraft"], env=ssh_environ, check=True)
    restored = tmp_path / "restored"
    restore = [*LICRAFT, "pool", "restore", windows.home / "acme.tgz"]
    subprocess.run([*restore, "--into", restored], check=True)
    modes = {name: (restored / name).stat().st_mode for name in ("ca.key", "hooks/alert.sh")}
    assert [*map(stat.S_IMODE, modes.values())] == [0o600, 0o700]
    config = (restored / "alpha.yaml").read_text().replace("/etc/licraft/", "")
    (restored / "alpha.yaml").write_text(config)
    with ExitStack() as stack:
        server = subprocess.Popen([*LICRAFT, "run", "--config", restored / "alpha.yaml"])
        stack.enter_context(server)
        stack.callback(server.terminate)
        subprocess.run([*restore, "--now", "--server", f"https://127.0.0.1:{api}"], check=True)
        shown = subprocess.check_output([*LICRAFT, "license", "show", "--json", "--dir", restored])
    assert [code["feature"] for code in json.loads(shown)["codes"]] == ["cad"]
