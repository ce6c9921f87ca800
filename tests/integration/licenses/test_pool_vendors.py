"""License files of two vendors in a real pool, installed by the command line."""

import os
import pty
import subprocess
import sys
import time
from datetime import timedelta

import pytest
from support.real.processes import ServerPool
from support.runner.dates import today

from licraft.client import Client
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import write_keys
from licraft.licensing.license_file import write_license_file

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

    def install(name: str, text: str, *options: str):
        (pool.directory / name).write_text(text)
        return pool.licraft("license", "install", name, *options)

    def seats() -> dict[str, int]:
        return {f["feature"]: f["entitled"] for f in pool.get("alpha", "/v1/features")["features"]}

    said = install("flow.lic", pool.license_text({"flow": 5}, sequence=7, key=other))
    assert said.stderr == ""
    assert said.stdout.splitlines() == [
        "license file number 7 is installed on the pool",
        "  5 seats of flow with no expiry date",
    ]
    assert seats() == {"cad": 170, "flow": 5}
    assert pool.licraft("exec", "cad", "--", "true", token=pool.client).returncode == 0
    # The first vendor continues with its number 2. A script needs --yes to lose seats.
    said = install("cad.lic", pool.license_text({"cad": 100}, sequence=2))
    assert (said.returncode, "use --yes" in said.stderr, seats()["cad"]) == (1, True, 170)
    said = install("cad.lic", pool.license_text({"cad": 100}, sequence=2), "--yes")
    assert said.returncode == 0
    assert said.stdout == (
        "license file number 2 is installed; merged with the codes of other vendors, the pool's "
        "file has number 8\n  100 seats of cad with no expiry date\n"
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
    assert status == 1
    assert "cad: 100 seats now, 20 with this file" in said
    assert "Continue? [y/N]" in said
    assert "nothing was changed" in said
    assert seats() == {"cad": 100, "flow": 5}
    status, said = at_a_terminal(pool, "", *command, "--yes")
    assert (status, "Continue?" in said) == (0, False)
    assert seats() == {"cad": 20, "flow": 5}


def test_install_reports_no_merge_without_codes_of_other_vendors(make_pool):
    pool = make_pool({"cad": 170}, servers=1)
    other = trust_another(pool, "alpha")

    def install(text: str, *options: str) -> str:
        (pool.directory / "new.lic").write_text(text)
        return pool.licraft("license", "install", "new.lic", *options).stdout

    install(pool.license_text({"flow": 5}, sequence=7, key=other))
    said = install(pool.license_text({"cad": 170}, sequence=2), "--alone", "--yes")
    assert said.startswith("license file number 2 is installed; the pool's file has number 8\n")
    # The pool's number stays ahead of the only remaining vendor's.
    said = install(pool.license_text({"cad": 180}, sequence=3))
    assert said.startswith("license file number 3 is installed; the pool's file has number 9\n")


def test_a_wrong_file_is_refused_unless_forced_and_rolled_back_with_one_command(make_pool):
    pool = make_pool({"cad": 5}, servers=1)

    def list_features():
        return [code["feature"] for code in pool.get("alpha", "/v1/license")["codes"]]

    foreign = read_code(make_code(pool.vendor, feature="sim", count=9, pool="other"), ())
    (pool.directory / "wrong.lic").write_text(write_license_file(None, 40, [foreign]))
    refused = pool.licraft("license", "install", "wrong.lic", "--yes")
    assert (refused.returncode, "--force" in refused.stderr) == (4, True)
    pool.licraft("license", "install", "wrong.lic", "--force", "--yes")
    assert list_features() == ["sim"]
    assert (
        "number 1 are installed again, as number 41"
        in pool.licraft("license", "rollback", "--yes").stdout
    )
    added = [
        make_code(pool.vendor, feature=name, count=1, id=f"{name}-1") for name in ("cam", "sim")
    ]
    pool.licraft("license", "add-code", " ".join(added))
    (pool.directory / "next.lic").write_text(
        pool.license_text({"cad": 9, "cam": 9, "sim": 9}, sequence=2)
    )
    status, said = at_a_terminal(pool, "n\n", "license", "install", "next.lic", "--renumber")
    assert (status, "code cam-1 (1 seat) is not in this file" in said) == (1, True)
    refused = pool.licraft("license", "rollback")
    assert (refused.returncode, list_features()) == (1, ["cad", "cam", "sim"])
    pool.licraft("license", "rollback", "--yes")
    assert list_features() == ["cad"]


def test_adding_a_code_asks_only_if_something_is_lost(make_pool):
    pool = make_pool(servers=1)
    other = trust_another(pool, "alpha")

    def add(*options, key=pool.vendor, **terms):
        code = make_code(key, **{"feature": "cad", "count": 5} | terms)
        return pool.licraft("license", "add-code", code, *options)

    end = today() + timedelta(days=20)
    assert add(id="first", expires=end).returncode == 0
    renewal = add(id="second", replaces=["first"], expires=end + timedelta(days=365))
    assert (renewal.returncode, renewal.stderr.count("--yes")) == (0, 0)
    for terms, loss in (
        ({"count": 2, "replaces": ["second"], "expires": None}, "5 seats now, 2 with this code"),
        ({"key": other, "count": 50}, "licensed by several vendor keys"),
    ):
        refused = add(**terms)
        assert (refused.returncode, loss in refused.stderr) == (1, True), refused.stderr
        assert pool.feature("alpha", "cad")["entitled"] == 5
    assert add("--yes", key=other, count=50).returncode == 0


@pytest.mark.gate
def test_commands_name_the_checkouts_that_they_would_end_and_need_confirmation(
    make_pool, monkeypatch
):
    pool = make_pool({"sim": 5}, servers=1)
    monkeypatch.setenv("LICRAFT_OFFLINE", str(pool.directory / "offline"))
    policy = "number: 1\nrules:\n- {max_time: cad, for: everyone, time: 1s}\n"
    (pool.directory / "policy.yaml").write_text(policy)
    with Client(pool.urls["alpha"], token=pool.admin, user="ann", host="ws1") as client:
        client.add_code(make_code(pool.vendor, feature="cad", named_users=2))
        seat = client.checkout("cad")
        offline = client.take_offline("sim")
        time.sleep(1.0)  # The checkout must be older than the policy's limit.
        status, said = at_a_terminal(pool, "n\n", "policy", "install", "policy.yaml", "--anyway")
        assert (status, "ann@ws1" in said, "[y/N]" in said) == (1, True, True), said
        assert len(client.authorizations().authorizations) == 1
        for words in (
            ("policy", "install", "policy.yaml", "--anyway"),
            ("named-users", "remove", "cad", "ANN"),
            ("revoke", "--host", "ws1"),
            ("offline", "write-off", offline.id),
        ):
            refused = pool.licraft(*words)
            assert (refused.returncode, "ann@ws1" in refused.stderr) == (1, True), refused.stderr
            assert [each.id for each in client.authorizations().authorizations] == [seat.id]
        assert not client.offline()[0].written_off
        assert pool.licraft("named-users", "remove", "cad", "ANN", "--yes").returncode == 0
        assert at_a_terminal(pool, "y\n", "offline", "write-off", offline.id)[0] == 0
        assert client.offline()[0].written_off


def test_a_policy_that_only_allows_is_installed_only_anyway(make_pool):
    pool = make_pool({"cad": 5}, servers=1)
    (pool.directory / "policy.yaml").write_text("number: 1\nrules:\n- {allow: cad, for: ann}\n")
    refused = pool.licraft("policy", "install", "policy.yaml")
    assert (refused.returncode, "keeps nobody out" in refused.stderr) == (2, True)
    assert pool.get("alpha", "/v1/policy")["number"] == 0
    assert pool.licraft("policy", "install", "policy.yaml", "--anyway").returncode == 0
    pool.kill("alpha")
    pool.start()
    pool.wait_ready()
    assert pool.get("alpha", "/v1/policy")["number"] == 1
