"""The audit log of a real pool: every server records every change, and tampering is detected."""

import json
import stat
from pathlib import Path
from typing import Any

import httpx
from support.real.processes import ServerPool, wait_for

from licraft.licensing.codes import make_code

pytest_plugins = ["support.real.pool_fixtures"]


def audit_file(pool: ServerPool, name: str) -> Path:
    return pool.directory / "data" / name / "audit.log"


def read_records(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def wait_for_records(pool: ServerPool, count: int, *names: str) -> list[dict[str, Any]]:
    """Wait until the named servers (default: all) have the same `count` records on disk."""
    chosen = names or tuple(pool.names)

    def same() -> bool:
        return all(len(read_records(audit_file(pool, name))) == count for name in chosen)

    wait_for(same, 20, f"{count} records on every disk")
    texts = {audit_file(pool, name).read_text() for name in chosen}
    assert len(texts) == 1
    return read_records(audit_file(pool, chosen[0]))


def test_every_administrative_request_is_recorded_with_its_author(make_pool):
    pool = make_pool({"cad": 30})  # the first record
    follower, other = pool.followers()
    seat = pool.grant(other).body
    assert pool.licraft("revoke", seat["id"], at=follower).returncode == 0
    assert pool.status_of(other, seat["token"]) == "lost"
    assert pool.feature(other)["servers"][other]["in_use"] == 0
    assert pool.licraft("server", "drain", other, "--no-wait", at=follower).returncode == 0
    assert pool.licraft("server", "undrain", other, at=follower).returncode == 0
    assert pool.licraft("server", "lead", follower, at=other).returncode == 0
    changes = [
        ("POST", "/v1/features/cad/allocations", {"count": -3}),
        ("PUT", "/v1/features/cad/distribution", {"distribution": {other: 20}}),
        ("PUT", "/v1/features/cad/borrowing", {"threshold": 0.5}),
    ]
    for method, path, body in changes:
        answer = pool.ask(other, method, path, body)
        assert answer.status == 200, answer
    more = make_code(pool.vendor, feature="cam", count=5)
    assert pool.ask(other, "POST", "/v1/license/codes", {"code": more}).status == 200
    # Refused changes are recorded too, but requests without permission are not.
    assert pool.ask(other, "POST", "/v1/features/cad/allocations", {"count": 99}).status == 409
    assert pool.ask(other, "POST", f"/v1/servers/{other}/drain", token=pool.client).status == 403

    records = wait_for_records(pool, 10)
    assert [record["number"] for record in records] == list(range(1, 11))
    whats = [record["what"].split("=")[0].rpartition(" ")[0] for record in records]
    assert whats == [
        "install license",
        "remove authorization",
        "drain",
        "drain",
        "prefer leader",
        "add allocations",
        "set distribution",
        "set borrowing",
        "install license",
        "add allocations",
    ]
    assert records[1]["what"].startswith(f"remove authorization id={seat['id']} holder=1 of cad")
    assert "retired 3" in records[5]["after"]
    assert "entitled cam 5" in records[8]["after"]
    assert records[9]["outcome"] == "refused exceeds_entitlement"
    assert {record["where"] for record in records} == {"127.0.0.1"}
    roles = {record["who"].split(" ")[0] for record in records}
    assert roles == {"admin"}
    by_command = {record["who"] for record in records[1:5]}
    assert len(by_command) == 1
    assert "@" in by_command.pop()  # the name that the command line gives
    for name in pool.names:
        assert stat.S_IMODE(audit_file(pool, name).stat().st_mode) == 0o600
        assert pool.admin not in audit_file(pool, name).read_text()


def test_user_name_header_is_sanitized_and_truncated(make_pool):
    pool = make_pool({"cad": 30}, servers=1)
    (name,) = pool.names
    for given in ("Zo%C3%AB", "a%0Ab%1B[31m", "%FF%FE", "x" * 5_000, "%"):
        answer = httpx.put(
            f"{pool.urls[name]}/v1/license",
            content=b"sequence: 1",
            headers={"authorization": f"Bearer {pool.admin}", "licraft-user": given},
            trust_env=False,
        )
        assert answer.status_code == 422  # nothing was committed
        path = f"{pool.urls[name]}/v1/servers/{name}/drain"
        for verb in ("drain", "undrain"):
            answer = httpx.post(
                path.removesuffix("drain") + verb,
                headers={"authorization": f"Bearer {pool.admin}", "licraft-user": given},
                trust_env=False,
            )
            assert answer.status_code == 200
    records = wait_for_records(pool, 11)
    names = [record["who"].partition(" (")[2].removesuffix(")") for record in records[1::2]]
    assert names == ["Zo\u00eb", "ab[31m", "\ufffd\ufffd", "x" * 128, "%"]


def test_the_client_behind_a_proxy_is_recorded(make_pool):
    pool = make_pool(servers=1)
    pool.stop("alpha")
    config = pool.directory / "alpha.yaml"
    listen = f"127.0.0.1:{pool.planned['alpha'].api_port}"
    text = config.read_text()
    assert f"api: {{listen: {listen}}}" in text
    config.write_text(
        text.replace(f"listen: {listen}}}", f"listen: {listen}, proxies: [127.0.0.1]}}", 1)
    )
    pool.start("alpha")
    pool.wait_ready()
    headers = {
        "authorization": f"Bearer {pool.admin}",
        "x-forwarded-for": "198.51.100.1, 192.0.2.7",
    }
    url = f"{pool.urls['alpha']}/v1/leader"
    answer = httpx.post(url, json={"server": "alpha"}, headers=headers, trust_env=False)
    assert answer.status_code == 200
    (record,) = wait_for_records(pool, 1)
    assert record["where"] == "192.0.2.7"


def test_removed_altered_and_missing_lines_are_found(make_pool, tmp_path):
    pool = make_pool({"cad": 30})
    alpha, beta, _ = pool.names
    for on in ("drain", "undrain", "drain", "undrain"):
        assert pool.ask(beta, "POST", f"/v1/servers/{alpha}/{on}").status == 200
    wait_for_records(pool, 5)
    whole = audit_file(pool, alpha).read_text().splitlines()
    path = tmp_path / "audit.log"

    def verdict(changed: list[str], *more: str) -> tuple[int, str]:
        path.write_text("".join(f"{line}\n" for line in changed))
        done = pool.licraft("audit", "verify", str(path), *more, at=beta)
        return done.returncode, done.stdout

    good, text = verdict(whole)
    assert (good, text.partition(":")[0]) == (0, "good")
    for at in range(4):
        status, text = verdict(whole[:at] + whole[at + 1 :])
        assert (status, f"record {at + 1} is missing" in text) == (1, True), text
    for at in range(5):
        altered = whole[at].replace("admin", "nobody")
        status, text = verdict([*whole[:at], altered, *whole[at + 1 :]])
        assert (status, f"line {at + 1}: the record was altered" in text) == (1, True), text
    swapped = [whole[1], whole[0], *whole[2:]]
    assert verdict(swapped)[0] == 1
    # A gap in one server's file is reported even if another server's file has the record.
    for at in (0, 2):
        status, text = verdict(whole[:at] + whole[at + 1 :], str(audit_file(pool, beta)))
        assert (status, f"missing record {at + 1} between" in text) == (1, True), text
    # A truncated end is detectable only against another server's file or the pool.
    assert verdict(whole[:-1])[0] == 0
    status, text = verdict(whole[:-1], str(audit_file(pool, beta)))
    assert (status, "ends at record 4, but other sources end at 5" in text) == (1, True), text
    assert verdict(whole[:-1], "--against-pool")[0] == 1
    assert verdict(whole, "--against-pool", str(audit_file(pool, beta)))[0] == 0
    assert pool.licraft("audit", "verify", at=beta).returncode == 0
    # A completely rebuilt chain differs from the chain of the other servers.
    forged = forge(whole)
    assert verdict(forged)[0] == 0
    status, text = verdict(forged, str(audit_file(pool, beta)))
    assert (status, "record 2 differs" in text) == (1, True), text


def forge(whole: list[str]) -> list[str]:
    """Rebuild the hash chain as an attacker would after altering its second record."""
    from licraft.core.pool.audit import AuditRecord

    made = []
    previous = json.loads(whole[0])["previous"]
    for number, line in enumerate(whole, 1):
        plain = json.loads(line)
        del plain["sha256"]
        plain["previous"] = previous
        plain["who"] = "admin 00000000" if number == 2 else plain["who"]
        record = AuditRecord(**plain)
        made.append(record.to_line())
        previous = record.sha256
    return made
