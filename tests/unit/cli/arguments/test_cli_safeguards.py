"""Commands that validate or ask for confirmation before an irreversible action."""

import os
import pty
import socket
import subprocess
import sys

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.errors import SettingsError


def test_run_check_validates_the_configuration_without_starting(tmp_path):
    def run(*words):
        return CliRunner().invoke(cli, words, standalone_mode=False)

    assert run("init", str(tmp_path / "pool")).exception is None
    check = "run", "--check", "--config", str(tmp_path / "pool/alpha.yaml")
    assert "the configuration and its files are valid" in run(*check).stdout
    assert not list(tmp_path.glob("pool/data/alpha/*"))
    (tmp_path / "pool/alpha.key").write_bytes((tmp_path / "pool/beta.key").read_bytes())
    fault = run(*check).exception
    assert isinstance(fault, SettingsError)
    assert "does not belong to cert" in str(fault)


@pytest.mark.gate
def test_declining_the_confirmation_prompt_changes_nothing():
    words = "server", "remove", "beta"
    with socket.create_server(("127.0.0.1", 0)) as pool:
        keys, terminal = pty.openpty()
        os.write(keys, b"n\n")
        url = f"http://127.0.0.1:{pool.getsockname()[1]}"
        command = [sys.executable, "-m", "licraft", *words, "--server", url]
        done = subprocess.run(command, stdin=terminal, stderr=terminal, timeout=60, check=False)
        os.close(terminal)
        said = b""
        while b"nothing was changed" not in said:
            said += os.read(keys, 4096)
        os.close(keys)
        assert done.returncode == 1
        assert b"[y/N]" in said
        pool.setblocking(False)
        with pytest.raises(BlockingIOError):
            pool.accept()
