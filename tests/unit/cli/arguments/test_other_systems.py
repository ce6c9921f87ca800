"""Every command loads without what Windows and macOS lack, or says that it cannot run there."""

import subprocess
import sys

import pytest

from licraft.cli.backup.archive import ArchivedFile
from licraft.cli.backup.directory import back_up_directory, unpack_files
from licraft.cli.deploy.targets import _convert_script_to_unix
from licraft.cli.main import COMMANDS, cli
from licraft.cli.platforms import UNAVAILABLE_COMMANDS
from licraft.errors import SettingsError
from licraft.util.portable.shells import expand_file_arguments, quote_argument

LOAD_WITHOUT_UNIX = """
# These choose their own code by platform, so they must load first.
import asyncio, ctypes, getpass, os, select, shutil, signal, socket, ssl, subprocess, sys, tarfile
import tempfile, time, urllib.request, uuid, zoneinfo
import click, numpy

for name in "fcntl grp pwd resource syslog termios tty uvloop".split():
    sys.modules[name] = None
for module, names in {
    os: "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK WNOHANG chown fchmod fchown fdatasync fork"
    " getegid geteuid getgid getuid killpg posix_fadvise pread pwrite register_at_fork statvfs",
    select: "epoll poll",
    signal: "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGTSTP SIGUSR1 SIGUSR2"
    " SIGWINCH SIGXCPU pthread_sigmask setitimer sigtimedwait",
    socket: "AF_UNIX SO_REUSEPORT TCP_INFO",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime tzset",
}.items():
    for name in names.split():
        vars(module).pop(name, None)

import licraft.cli.lmutil
from licraft.cli.main import cli

for name in sys.argv[1:]:
    assert cli.main([name, "--help"], standalone_mode=False) == 0

# Commands import these only when they need them.
import licraft.cli.completion, licraft.server.events.audit_log, licraft.server.sites.license_notes
import licraft.server.usage.log_parts, licraft.server.usage.site_replay
"""


@pytest.mark.gate
def test_commands_for_windows_load_without_unix_modules_and_functions():
    names = COMMANDS.keys() - UNAVAILABLE_COMMANDS["win32"]
    command = [sys.executable, "-c", LOAD_WITHOUT_UNIX, *names]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.count("Usage: ") == len(names)


@pytest.mark.parametrize("system", UNAVAILABLE_COMMANDS)
def test_unavailable_commands_have_help_and_say_what_to_do(system, monkeypatch, capsys):
    monkeypatch.setattr(sys, "platform", system)
    for name, advice in UNAVAILABLE_COMMANDS[system].items():
        assert cli.main([name, "--help"], standalone_mode=False) == 0
        assert f"{name} does not run on" in capsys.readouterr().out
        with pytest.raises(SystemExit, match="2"):
            cli.main([name, "cad", "--wait", "5", "--", "solver", "--help"])
        (line,) = capsys.readouterr().err.splitlines()
        assert line.endswith(advice)


@pytest.mark.parametrize("name", [r"..\outside", "C:outside", "ca.key:stream"])
def test_windows_refuses_names_in_a_backup_that_mean_another_place(name, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(SettingsError, match="restore on Linux"):
        unpack_files({name: ArchivedFile(b"")}, tmp_path / "pool")
    assert not any(tmp_path.iterdir())


def test_files_in_a_backup_from_windows_are_private(tmp_path, monkeypatch):
    (tmp_path / "ca.key").touch()
    (tmp_path / "ca.key").chmod(0o666)  # Python reports this for every writable file there.
    monkeypatch.setattr(sys, "platform", "win32")
    assert back_up_directory(tmp_path)[0].files["ca.key"].mode == 0o600


@pytest.mark.parametrize(
    ("program", "deployed"),
    [
        (b"\xef\xbb\xbf#!/bin/sh\r\ntrue\r\n", b"#!/bin/sh\ntrue\n"),
        (b"#!/bin/sh\nprintf '\r\n'", b"#!/bin/sh\nprintf '\r\n'"),
        (b"\x7fELF\r\n", b"\x7fELF\r\n"),
    ],
)
def test_only_scripts_from_a_windows_editor_are_converted(program, deployed):
    assert _convert_script_to_unix(program) == deployed


def test_hints_use_the_quotes_of_windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    words = [r"C:\pools\acme", "My Pool\\", "a&b", ""]
    assert [*map(quote_argument, words)] == [r"C:\pools\acme", r'"My Pool\\"', '"a&b"', '""']


def test_only_wildcards_in_file_names_are_expanded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cad.code").touch()
    others = ["*", "cad*", "$HOME", "*.lic"]
    assert [*expand_file_arguments(["*.code", *others])] == ["cad.code", *others]
