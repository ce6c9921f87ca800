"""License files of two vendors in a real pool, installed by the command line."""

import os
import pty
import subprocess
import sys

from support.real.processes import ServerPool

from licraft.licensing.keys import write_keys

pytest_plugins = ["support.real.pool_fixtures"]


def trust_another(pool: ServerPool, name: str):
    """Make a second vendor, and start a server that has the keys of both."""
    other = write_keys(pool.directory / "other")
    config = pool.directory / f"{name}.yaml"
    text = config.read_text()
    assert "vendor_keys: [vendor.pub]" in text
    pool.stop(name)
    config.write_text(text.replace("[vendor.pub]", "[vendor.pub, other/vendor.pub]"))
    pool.start(name)
    pool.wait_ready(name)
    return other


def at_a_terminal(pool: ServerPool, answer: str, *arguments: str) -> tuple[int, str]:
    """Run a command on a terminal and type `answer`. Return its exit status and output."""
    person, terminal = pty.openpty()
    environ = pool.environ | {"LICRAFT_SERVERS": pool.urls["alpha"], "LICRAFT_TOKEN": pool.admin}
    command = [sys.executable, "-m", "licraft", *arguments]
    os.write(person, answer.encode())
    with subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal, env=environ, cwd=pool.directory
    ) as process:
        status = process.wait(60)
    said = os.read(person, 65_536).decode()
    os.close(terminal)
    os.close(person)
    return status, said


def test_vendor_file_replaces_only_its_own_seats_and_warns_of_reductions(make_pool):
    pool = make_pool({"cad": 170}, servers=1)
    other = trust_another(pool, "alpha")

    def install(name: str, text: str):
        (pool.directory / name).write_text(text)
        return pool.licraft("license", "install", name)

    def seats() -> dict[str, int]:
        return {f["feature"]: f["entitled"] for f in pool.get("alpha", "/v1/features")["features"]}

    said = install("flow.lic", pool.license_text({"flow": 5}, sequence=7, key=other))
    assert (said.stdout, said.stderr) == ("license file number 7 is installed on the pool\n", "")
    assert seats() == {"cad": 170, "flow": 5}
    assert pool.licraft("exec", "cad", "--", "true", token=pool.client).returncode == 0
    # The first vendor continues with its number 2. In a script, the file is installed with a
    # warning.
    said = install("cad.lic", pool.license_text({"cad": 100}, sequence=2))
    assert said.returncode == 0
    assert said.stdout == (
        "license file number 2 is installed; merged with the codes of other vendors, the pool's "
        "file has number 8\n"
    )
    assert said.stderr == "licraft: cad: 170 seats now, 100 with this file\n"
    said = install("old.lic", pool.license_text({"cad": 170}, sequence=1))
    assert said.returncode == 4
    assert "the pool has 2 of this vendor installed" in said.stderr
    # `license diff` shows the same warning.
    (pool.directory / "cad.lic").write_text(pool.license_text({"cad": 20}, sequence=3))
    said = pool.licraft("license", "diff", "cad.lic")
    assert said.stdout.endswith("\ncad: 100 seats now, 20 with this file\n"), said
    # On a terminal, the command prompts first.
    command = ("license", "install", "cad.lic")
    status, said = at_a_terminal(pool, "n\n", *command)
    assert status == 2
    assert "cad: 100 seats now, 20 with this file" in said
    assert "Install it? [y/N]" in said
    assert "nothing was installed" in said
    assert seats() == {"cad": 100, "flow": 5}
    status, said = at_a_terminal(pool, "", *command, "--yes")
    assert (status, "Install it?" in said) == (0, False)
    assert seats() == {"cad": 20, "flow": 5}


def test_install_reports_no_merge_without_codes_of_other_vendors(make_pool):
    pool = make_pool({"cad": 170}, servers=1)
    other = trust_another(pool, "alpha")

    def install(text: str, *options: str) -> str:
        (pool.directory / "new.lic").write_text(text)
        return pool.licraft("license", "install", "new.lic", *options).stdout

    install(pool.license_text({"flow": 5}, sequence=7, key=other))
    said = install(pool.license_text({"cad": 170}, sequence=2), "--alone")
    assert said == "license file number 2 is installed; the pool's file has number 8\n"
    # The pool's number stays ahead of the only remaining vendor's.
    said = install(pool.license_text({"cad": 180}, sequence=3))
    assert said == "license file number 3 is installed; the pool's file has number 9\n"
