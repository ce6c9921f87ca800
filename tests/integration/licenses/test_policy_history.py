"""Earlier policies on the command line, and confirmations that a colleague's change overtakes."""

import os
import pty
import subprocess
import sys
import time

import pytest

from licraft.client import Client, Denied
from licraft.licensing.codes import make_code

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

SHORT = "number: 1  # by ann\nrules:\n- {max_time: cad, for: everyone, time: 1s}\n"


def confirm_after(pool, interfere, *arguments):
    """Run a command on a terminal, and agree after `interfere`. Return its status and output."""
    person, terminal = pty.openpty()
    environ = pool.environ | {"LICRAFT_SERVERS": pool.urls["alpha"], "LICRAFT_TOKEN": pool.admin}
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    command = [sys.executable, "-m", "licraft", *arguments]
    with subprocess.Popen(command, env=environ, cwd=pool.directory, **streams) as process:
        os.close(terminal)
        said = ""
        while "[y/N]" not in said:
            said += os.read(person, 65_536).decode()
        interfere()
        os.write(person, b"y\n")
        status = process.wait(60)
    said += os.read(person, 65_536).decode()
    os.close(person)
    return status, said


def test_a_rollback_is_confirmed(make_pool):
    pool = make_pool({"cad": 5}, servers=2)
    assert "no earlier policy" in pool.licraft("policy", "rollback").stderr
    with Client(pool.urls["beta"], token=pool.admin, user="bob", host="ws2") as bob:
        bob.install_policy(SHORT, anyway=True)
        bob.install_policy("number: 2\nrules:\n- {allow: cad, for: bob}\n", anyway=True)
        bob.install_policy("number: 3\nrules: []\n")
        listed = pool.licraft("policy", "history").stdout.splitlines()
        assert [row.split()[::2] for row in listed[1:]] == [[n, "bob@ws2"] for n in "321"]
        assert pool.licraft("policy", "show", "--number", "1").stdout == SHORT
        assert "no policy 9, only 3, 2, 1" in pool.licraft("policy", "show", "--number", "9").stderr
        assert "keeps nobody out" in pool.licraft("policy", "rollback").stderr

        _held = bob.checkout("cad")  # An unreferenced seat causes a warning.
        time.sleep(1.0)  # The checkout must be older than the policy's limit.
        back = ("policy", "rollback", "--to", "1", "--anyway")
        refused = pool.licraft(*back)
        assert (refused.returncode, "bob@ws2" in refused.stderr) == (1, True)
        status, said = confirm_after(
            pool, lambda: bob.install_policy("number: 4\nrules: []"), *back
        )
        assert (status, "bob@ws2 changed the policy" in said) == (1, True), said
        assert bob.policy().number == 4
        for _ in range(2):
            assert "again, as policy 5" in pool.licraft(*back, "--yes").stdout
        assert bob.policy().text == SHORT.replace("number: 1", "number: 5")


def test_a_confirmed_license_change_does_not_remove_a_code_that_was_added_meanwhile(make_pool):
    pool = make_pool({"cad": 5}, servers=2)
    (pool.directory / "less.lic").write_text(pool.license_text({"cad": 3}, sequence=9))
    with Client(pool.urls["beta"], token=pool.admin, user="bob", host="ws2") as bob:
        names = iter(("sim", "cam", "mesh", "post"))

        def add_code():
            bob.add_code(make_code(pool.vendor, feature=next(names), count=1))

        add_code()
        for words in (("rollback",), ("install", "less.lic")):
            status, said = confirm_after(pool, add_code, "license", *words)
            assert (status, "bob@ws2 changed the license" in said) == (1, True), said
        assert len(bob.license().codes) == 4

        with bob.unless_changed():
            bob.license()
            assert pool.licraft("license", "rollback", "--yes", at="alpha").returncode == 0
            with pytest.raises(Denied) as refusal:
                add_code()
        assert refusal.value.code == "precondition_failed"
        assert bob.audit().records[-1].change.params["rollback_to"] == "3"
