"""License files and codes that are given to one real server reach all of them (R10, R19, B11,
B25).
"""

import json
import signal
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from support.real.processes import POOL, ServerPool, ServerResponse, wait_for
from support.samples.old_codes import old_code

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import write_keys
from licraft.licensing.license_file import write_license_file

pytest_plugins = ["support.real.pool_fixtures"]

SEATS = {"cad": 30}


def configured_license_file(pool: ServerPool, name: str) -> Path:
    """The `license_file` of a server's configuration."""
    return pool.directory / f"{name}.lic"


def send_sighup(pool: ServerPool, name: str):
    """Make a server reload its files."""
    pool.processes[name].process.send_signal(signal.SIGHUP)


def stored_license_text(pool: ServerPool, name: str) -> str:
    """The license file in a server's data directory."""
    path = pool.directory / "data" / name / "license.yaml"
    return path.read_text() if path.exists() else ""


def wait_installed(pool: ServerPool, text: str, within_s: float = 20.0):
    """Wait until every running server has this very file, on its disk too."""
    pool.wait_everywhere(
        lambda name: (
            stored_license_text(pool, name)
            == text
            == pool.get(name, "/v1/license").body.get("text")
        ),
        within_s,
        "the license file",
    )


def text_at(pool: ServerPool, name: str) -> str:
    return str(pool.get(name, "/v1/license")["text"])


def alert_text(pool: ServerPool, name: str) -> str:
    return "\n".join(pool.get(name, "/v1/pool").body.get("trouble", []))


def install_records(pool: ServerPool, name: str) -> list[Any]:
    """Return a server's audit records of license installations."""
    records = pool.get(name, "/v1/audit")["records"]
    return [record for record in records if record["what"].startswith("install license")]


def add_code(
    pool: ServerPool, name: str, code: str, distribution: str | None = None
) -> ServerResponse:
    """Add a code at a server, retrying while there is no quorum. The request is idempotent."""
    body = {"code": code} | ({"distribution": distribution} if distribution else {})

    def attempt():
        answer = pool.ask(name, "POST", "/v1/license/codes", body, timeout_s=15.0)
        return answer.status != 503 and answer

    return wait_for(attempt, what=f"{name} has a quorum")


def test_r10_r19_file_given_to_a_stopped_server_reaches_all_when_it_starts(make_pool):
    pool = make_pool(SEATS)
    name = pool.followers()[0]
    pool.kill(name)
    newer = pool.license_text({"cad": 36}, sequence=9)
    configured_license_file(pool, name).write_text(newer)
    pool.start(name)
    wait_installed(pool, newer)
    assert pool.allocated(pool.leader()) == dict.fromkeys(pool.names, 12)
    # Writing the file changed the pool, so every server's audit log records it.
    for at in pool.names:
        *_, record = install_records(pool, at)
        assert record["what"].startswith("install license license=number 9 of 1 codes"), record
        assert (record["who"], record["where"]) == (
            f"license file {configured_license_file(pool, name)}",
            name,
        )
    # With a lower sequence number, the server adopts the pool's file.
    pool.kill(name)
    configured_license_file(pool, name).write_text(pool.license_text({"cad": 90}, sequence=8))
    pool.start(name)
    pool.wait_ready(name)
    wait_installed(pool, newer)
    wait_for(lambda: not alert_text(pool, name), 30, "the alert about the restarts is resolved")


def test_r19_conflicting_file_is_reported_by_every_server_until_resolved(
    make_pool,
):
    pool = make_pool(SEATS)
    pools = text_at(pool, "alpha")
    name, other = pool.followers()
    pool.kill(name)
    configured_license_file(pool, name).write_text(
        pool.license_text({"cad": 90, "cam": 2}, sequence=1)
    )
    pool.start(name)
    alert = f"server {name} has a license file with the same number"
    pool.wait_everywhere(lambda at: alert in alert_text(pool, at), 20, "the conflict is shown")
    wait_installed(pool, pools)
    for at in pool.names:
        assert [c["server"] for c in pool.get(at, "/v1/license")["conflicts"]] == [name]
    # Both can be compared from anywhere.
    wait_for(lambda: "refused" in pool.get(name, "/v1/license").body, 20, "it shows its own")
    diff = pool.licraft("license", "diff", at=other)
    assert diff.returncode == 0, diff.stderr
    assert "number 1, 1 license code" in diff.stdout
    assert "number 1, 2 license codes" in diff.stdout
    as_json = json.loads(pool.licraft("license", "diff", "--json", at=other).stdout)
    (found,) = as_json["differences"]
    assert sorted(
        (row["only_in"].split(":")[0], row["feature"], row["count"]) for row in found
    ) == [
        (name, "cad", 90),
        (name, "cam", 2),
        ("installed on the pool", "cad", 30),
    ]
    assert alert in pool.licraft("status", at=other).stdout
    # Resolve the conflict manually, by giving the server the pool's file.
    configured_license_file(pool, name).write_text(pools)
    send_sighup(pool, name)
    pool.wait_everywhere(lambda at: alert not in alert_text(pool, at), 20, "it is settled")
    assert (
        "no server has a license file that conflicts"
        in pool.licraft("license", "diff", at=other).stdout
    )


def test_sighup_reloads_the_license_file(make_pool):
    pool = make_pool(SEATS)
    name = pool.followers()[0]
    newer = pool.license_text({"cad": 33}, sequence=2)
    configured_license_file(pool, name).write_text(newer)
    send_sighup(pool, name)
    wait_installed(pool, newer)
    configured_license_file(pool, name).write_text("codes: [")
    send_sighup(pool, name)
    wait_for(lambda: "was not installed" in alert_text(pool, name), 20, "it says what is wrong")
    assert text_at(pool, name) == newer
    # The server keeps serving, and the alert clears once the file is fixed.
    configured_license_file(pool, name).write_text(newer)
    send_sighup(pool, name)
    wait_for(lambda: alert_text(pool, name) == "", 20, "it is well")
    pool.grant(name)


def test_b11_b12_b25_b26_a_code_is_added_at_any_server_and_deployed_by_its_criteria(make_pool):
    pool = make_pool(SEATS)
    first, second = pool.followers()
    leader = pool.leader()
    code = make_code(pool.vendor, feature="cad", count=12, pool=POOL)
    answer = add_code(pool, first, code, f"{second}:7^{leader}:5")
    assert answer.status == 200, answer
    assert answer["sequence"] == 2
    expected = {first: 10, second: 17, leader: 15}
    pool.wait_everywhere(lambda at: pool.allocated(at) == expected, 20, "the new distribution")
    wait_installed(pool, text_at(pool, first))
    # The same code again, at another server and from the command line, wrapped as in an email.
    wrapped = "\n".join(code[i : i + 60] for i in range(0, len(code), 60))
    again = pool.licraft("license", "add-code", wrapped, "--json", at=second)
    assert json.loads(again.stdout)["sequence"] == 2, again.stderr
    # A new feature, evenly.
    cam = old_code(pool.vendor, feature="cam", count=6, id="cam-1")
    said = pool.licraft("license", "add-code", cam, at=second)
    assert said.stdout.splitlines() == [
        "the code is in license file number 3 of the pool",
        "  6 seats of cam with no expiry date",
    ], said.stderr
    pool.wait_everywhere(lambda at: pool.get(at, "/v1/license")["sequence"] == 3, 20, "three")
    assert pool.allocated(first, "cam") == dict.fromkeys(pool.names, 2)
    shown = pool.licraft("license", "show", "--feature", "cam", at=first).stdout.splitlines()
    assert len(shown) == 4
    assert " cam " in shown[3]
    # A code for a newer version that reduces the seats prints a warning.
    newer = old_code(pool.vendor, feature="cam", count=2, id="cam-2", version="2026 SP1")
    said = pool.licraft("license", "add-code", newer, "--yes", at=second)
    assert said.stderr == (
        "licraft: cam: 6 seats now, 2 with this code\n"
        "licraft: cam: with this code, version 2026 SP1 instead of any version\n"
        "licraft: cam: only 2 of 8 seats are valid: a code for version 2026 SP1 replaces the codes"
        " for no version\n"
    )
    # A code that no trusted vendor signed is rejected with exit status 4, and nothing changes.
    refused = pool.licraft("license", "add-code", cam[:-4] + "AAAA", at=first)
    assert refused.returncode == 4
    assert pool.get(leader, "/v1/license")["sequence"] == 4
    client = pool.ask(first, "POST", "/v1/license/codes", {"code": cam}, token=pool.client)
    assert client.code == "not_authorized"


def large_license(pool: ServerPool, codes: int, features: int) -> str:
    """Return a license file with `codes` codes for `features` features. One code has a million
    seats.
    """
    last = datetime.now(UTC).date() + timedelta(days=400)
    shares = tuple((name, 3) for name in pool.names)
    read = []
    for number in range(codes):
        text = make_code(
            pool.vendor,
            feature=f"feature-{number % features:04d}",
            count=10 if number else 1_000_000,
            version="2026",
            expires=last,
            pool=POOL,
            options={"edition": "professional"},
        )
        code = replace(read_code(text, ()), trusted=True)
        read.append(replace(code, distribution=shares, threshold=0.8))
    return write_license_file(POOL, 2, read)


@pytest.mark.soak
@pytest.mark.gate
def test_a_license_of_5000_codes_and_1000_features_is_installed_and_stays_readable(make_pool):
    pool = make_pool(SEATS, lease_s=3.0, ttl_s=20.0)
    text = large_license(pool, 5_000, 1_000)
    name = pool.followers()[0]

    def install() -> ServerResponse | bool:
        # A slow machine may not finish within one request. Sending the same file is idempotent.
        answer = pool.ask(name, "PUT", "/v1/license", content=text.encode(), timeout_s=60.0)
        return answer.code != "outcome_unknown" and answer

    answer = wait_for(install, 90, "the outcome is known")
    assert answer.status == 200, answer
    pool.wait_everywhere(lambda at: stored_license_text(pool, at) == text, 60, "every disk")
    pool.wait_ready()  # On a busy machine, applying the file can outlast a lease.
    shown = pool.licraft("status", at=name).stdout.splitlines()
    assert len(shown) < 40
    assert max(map(len, shown)) < 300
    assert any("more features: `licraft features" in line for line in shown)
    listed = pool.licraft("features", at=name).stdout.splitlines()
    assert len(listed) > 1_000
    assert any(row.split()[:1] == ["feature-0000"] and "1000040" in row for row in listed)
    pool.grant(name, "feature-0999")


def test_sighup_loads_another_vendor_key_without_interrupting_clients(make_pool, tmp_path):
    pool = make_pool(SEATS)
    key = write_keys(tmp_path)
    code = make_code(key, feature="mill", count=3)
    seat = pool.grant("alpha", "cad")
    refused = add_code(pool, "alpha", code)
    assert (refused.status, "setup --vendor-key FILE" in refused["detail"]) == (422, True)
    for name in pool.urls:
        config = pool.directory / f"{name}.yaml"
        text = config.read_text()
        assert "vendor_keys: [" in text
        config.write_text(text.replace("vendor_keys: [", f"vendor_keys: [{tmp_path}/vendor.pub, "))
        send_sighup(pool, name)
    wait_for(lambda: add_code(pool, "alpha", code).status == 200, 20, "the key is trusted")
    wait_for(lambda: pool.checkout("beta", "mill").status == 201, 20, "beta grants")
    assert pool.heartbeat("alpha", seat["token"])["results"][0]["status"] == "renewed"
