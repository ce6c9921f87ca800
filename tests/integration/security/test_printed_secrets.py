"""A token that a command prints into a redirected file is readable only by that file's owner."""

import os
import stat
from contextlib import redirect_stdout

import pytest

from licraft.cli.main import cli

pytest_plugins = ["support.real.pool_fixtures"]


def run_into(path, pool, command):
    """Run a command with its output in a file that everyone can read, and return the status."""
    path.touch()
    path.chmod(0o644)
    with path.open("w") as file, redirect_stdout(file), pytest.raises(SystemExit) as ended:
        cli.main([*command.split(), "--dir", str(pool.directory)])
    return ended.value.code


def test_a_redirected_token_is_private(make_pool, tmp_path, monkeypatch):
    pool = make_pool({"cad": 2}, servers=1)
    output = tmp_path / "output"
    for command, mode in {
        "admin add erika --role administers": 0o600,
        "admin add ann --role reads --json": 0o600,
        "site add lyon": 0o600,
        "pool connection --admin": 0o600,
        "pool connection": 0o644,  # It is meant for all users.
    }.items():
        assert run_into(output, pool, command) == 0, command
        assert (stat.S_IMODE(output.stat().st_mode), bool(output.read_text())) == (mode, True)

    def deny(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "fchmod", deny)  # As for another user's file
    assert run_into(output, pool, "admin add bob --role reads") == 2
    assert output.read_text() == ""
    assert "bob" not in pool.licraft("admin", "list").stdout
