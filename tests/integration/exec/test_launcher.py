"""The installed commands ignore other tools' Python variables, and `exec` passes everything on."""

import os
import shutil
import signal
import subprocess
import sys
import venv
from pathlib import Path

import pytest
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.exec_jobs import ROOT

ADDED = ("LICRAFT_SEAT_ID", "LICRAFT_FEATURE", "LICRAFT_SERVER")


@pytest.fixture
def scripts(tmp_path):
    """A directory with the commands, as pip installs them."""
    directory = Path(shutil.copytree(ROOT / "packaging/bin", tmp_path / "with space/bin"))
    (directory / "Licraft.py").write_text(f"#!{sys.executable}\nimport sys\n")
    return directory


@pytest.fixture
def foreign(tmp_path):
    """The variables of a tool that has its own Python 2."""
    (tmp_path / "enum.py").write_text('print "Python 2"')
    paths = ("HOME", "PATH", "EXECUTABLE", "USERBASE", "IOENCODING", "HASHSEED", "INSPECT")
    return {f"PYTHON{name}": str(tmp_path) for name in paths}


def run(command, environ, **options):
    done = subprocess.run(command, env=environ, capture_output=True, input=b"", **options)
    assert done.returncode == 0, done.stderr
    return os.fsdecode(done.stdout)


def assert_passes_on(pool, licraft, environ):
    environ = environ | {"LICRAFT_SERVERS": ",".join(pool.urls)}
    printed = run([*licraft, "exec", "cad", "--", "/usr/bin/env", "-0"], environ)
    received = dict(entry.split("=", 1) for entry in printed.split("\0")[:-1])
    assert all(received.pop(name) for name in ADDED)
    assert received == environ


@pytest.mark.parametrize("shell", [(), ("/bin/bash", "--posix")])
def test_the_command_gets_exactly_its_callers_environment(pool, scripts, foreign, shell):
    odd = {"a.b-c": "1", "BASH_FUNC_module%%": "() { :\n}", "IFS": "A", "PWD": "/gone", "_": "x"}
    odd |= {"BYTES": "\udcff\n", "EMPTY": "", "PATH": "/none", "LARGE": "x" * 120_000}
    assert_passes_on(pool, [*shell, scripts / "licraft"], foreign | odd | {"SHELLOPTS": "nounset"})


@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "C"}])
def test_python_m_does_not_pass_on_its_coerced_locale(pool, locale):
    assert_passes_on(pool, [sys.executable, "-m", "licraft"], locale)


@pytest.mark.parametrize("ignored", [(), (signal.SIGPIPE, signal.SIGINT, signal.SIGHUP)])
def test_the_command_gets_its_callers_signal_settings(pool, scripts, ignored):
    def prepare():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        for number in ignored:
            signal.signal(number, signal.SIG_IGN)

    environ = {"LICRAFT_SERVERS": ",".join(pool.urls)}
    show = ["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"]
    wrapped = run([scripts / "licraft", "exec", "cad", "--", *show], environ, preexec_fn=prepare)
    assert wrapped == run(show, environ, preexec_fn=prepare)


def test_a_link_to_lmutil_runs_its_subcommand(scripts, foreign, tmp_path):
    (tmp_path / "lmstat").symlink_to(scripts / "lmutil")
    assert "Usage: lmstat" in run([tmp_path / "lmstat", "--help"], foreign)


@pytest.mark.parametrize("path", ["[]", "sys.path"])
def test_child_processes_are_isolated_too(foreign, path):
    del foreign["PYTHONEXECUTABLE"]  # The launcher removes it.
    program = (
        "import os, sys; from licraft.util.python_process import *; "
        f"CHILD_IMPORT_PATH += {path}; "
        "os.execv(sys.executable, [*python_command('licraft'), '--version'])"
    )
    assert "licraft" in run([sys.executable, "-I", "-c", program], foreign)


@pytest.mark.parametrize(("is_removed", "status"), [(False, 1), (True, 127)])
def test_a_replaced_python_is_explained(scripts, is_removed, status):
    venv.create(scripts.parent, symlinks=True)
    (scripts / "Licraft.py").write_text(f"#!{scripts}/python3\nimport sys\n")
    if is_removed:
        (scripts / "python3").unlink()
        (scripts / "python3").symlink_to("python3.10")
    done = subprocess.run([scripts / "licraft", "status"], capture_output=True, text=True)
    assert done.returncode == status
    (message,) = done.stderr.splitlines()
    assert "create it again with python3 -m venv" in message
