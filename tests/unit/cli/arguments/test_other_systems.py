"""On Windows and macOS, unsupported commands fail with an explanation before contacting a
server.
"""

import subprocess
import sys

import pytest

MACOS = "del signal.sigtimedwait; sys.platform = 'darwin'"
SIGNALS = "for name in 'sigtimedwait SIGKILL SIGHUP SIGUSR1 SIGXCPU'.split(): delattr(signal, name)"
WINDOWS = f"{SIGNALS}\nsys.platform = 'win32'"


def licraft(system, *words):
    program = f"import signal, sys\n{system}\nfrom licraft.__main__ import main\nmain()"
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True)


@pytest.mark.parametrize("system", [MACOS, WINDOWS], ids=["macOS", "Windows"])
def test_exec_suggests_alternatives_on_unsupported_systems(system):
    done = licraft(system, "exec", "--help")
    assert (done.returncode, done.stdout) == (2, "")
    (line,) = done.stderr.splitlines()
    assert "exec needs Linux" in line
    assert "`licraft checkout FEATURE`" in line


def test_server_command_names_the_supported_systems():
    done = licraft(WINDOWS, "demo", "--help")
    said = "licraft: demo does not run on Windows: run it on Linux, or in WSL\n"
    assert (done.returncode, done.stderr) == (2, said)


def test_checkout_needs_no_signals_of_posix():
    done = licraft(SIGNALS, "checkout", "--help")
    assert (done.returncode, done.stderr) == (0, "")
