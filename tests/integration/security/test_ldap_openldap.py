"""LDAP groups from a real OpenLDAP server with 10,000 users."""

import asyncio
import json
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.external.slapd import (
    BASE,
    LIMITED,
    READER,
    USERS,
    Slapd,
    group,
    group_dn,
    ldif,
    user_dn,
)
from support.network.loopback import free_ports
from support.real.processes import ServerPool, wait_for

from licraft.provisioning.certificate_authority import create_ca
from licraft.system.ldap.directory import LdapDirectory
from licraft.system.ldap.messages import GroupQuery

pytestmark = pytest.mark.gate

PATIENCE_S = 120.0
ANN, BOB, CARL, DORA = USERS[:4]
POSIX_USER = {"objectClass": ["account", "posixAccount"], "uidNumber": "1", "homeDirectory": "/"}
GROUPS = "".join(
    [
        group("Staff", [*map(user_dn, USERS[:5000]), group_dn("Plant")]),
        group("Plant", [*map(user_dn, USERS[5000:]), group_dn("Staff")]),
        group("Design", [user_dn(ANN), group_dn("Lab"), user_dn("deleted")]),
        ldif(
            group_dn("Lab"),
            objectClass="groupOfUniqueNames",
            uniqueMember=[f"{user_dn(BOB)}#'01'B", group_dn("Design"), group_dn("unix")],
        ),
        ldif(group_dn("unix"), objectClass="posixGroup", gidNumber="7", memberUid=CARL.upper()),
        ldif(user_dn("primary"), cn="primary", gidNumber="7", **POSIX_USER),
        group("R&D (*)", [user_dn(DORA)]),
        group("Twin", [user_dn(ANN)]),
        ldif(f"cn=Twin,{BASE}", objectClass="groupOfNames", member=user_dn(BOB)),
        group("Users of CAD", [user_dn(ANN), group_dn("Team")]),
        group("Team", [user_dn(BOB)]),
    ]
)
POLICY = """\
number: 1
groups:
  design: {ldap: users of cad}
rules:
- {allow: cad, for: group design}
- {deny: cad, for: everyone}
- {limit: cad, for: group design, together: 50}
"""


@pytest.fixture(name="slapd", scope="module")
def slapd_fixture(tmp_path_factory):
    slapd = Slapd(tmp_path_factory.mktemp("slapd"), GROUPS)
    slapd.start()
    yield slapd
    slapd.stop()


def read(slapd, *names, **changes):
    files = (str(slapd.directory / name) for name in ("ldap.password", "ca.crt"))
    directory = replace(
        LdapDirectory((slapd.ldaps,), BASE, READER, *files, timeout_s=60), **changes
    )
    return asyncio.run(directory.read_groups(GroupQuery(dict.fromkeys(names, ""))))


def test_nested_groups_of_each_kind_over_starttls_after_a_failover(slapd):
    urls = f"ldaps://127.0.0.1:{free_ports(1)[0]}", slapd.ldap
    twin = group_dn("twin")
    found = read(slapd, "design", "r&d (*)", "r*", "x)(cn=lab", "twin", twin, urls=urls)
    assert found.error == ""
    assert found.groups["design"].members.split() == [ANN, BOB, CARL, "primary"]
    assert found.groups["design"].unresolved == 1
    assert (found.groups["r&d (*)"].members, found.groups[twin].members) == (DORA, ANN)
    assert "does not exist" in found.groups["r*"].error
    assert "does not exist" in found.groups["x)(cn=lab"].error
    assert "several groups" in found.groups["twin"].error


def test_a_size_limit_is_an_error_and_not_a_smaller_group(slapd):
    found = read(slapd, "staff", bind_dn=LIMITED)
    assert (found.groups, "sizeLimitExceeded" in found.error) == ({}, True)


def test_the_certificate_and_the_password_are_checked(slapd, tmp_path):
    (tmp_path / "other.crt").write_text(create_ca("other", datetime.now(UTC)).cert)
    (tmp_path / "wrong").write_text("hunter2")
    urls = slapd.ldaps, slapd.ldap
    error = read(slapd, "design", urls=urls, ca_file=str(tmp_path / "other.crt")).error
    assert error.count("certificate verify failed") == 2
    by_name = tuple(url.replace("127.0.0.1", "localhost") for url in urls)
    assert read(slapd, "design", urls=by_name).error.count("Hostname mismatch") == 2
    error = read(slapd, "design", password_file=str(tmp_path / "wrong")).error
    assert ("invalidCredentials" in error, "hunter2" in error) == (True, False)


def test_a_stopped_directory_times_out(slapd):
    slapd.process.send_signal(signal.SIGSTOP)
    try:
        error = read(slapd, "design", urls=(slapd.ldaps, slapd.ldap), timeout_s=1).error
    finally:
        slapd.process.send_signal(signal.SIGCONT)
    assert error.count("timed out") == 2, error


@pytest.fixture(name="pool")
def pool_fixture(slapd, tmp_path):
    """A pool with the default lease, in which only the followers know the directory."""
    pool = ServerPool(tmp_path / "pool", lease_s=3.0, ttl_s=600.0)
    section = {
        "urls": [slapd.ldaps],
        "base": BASE,
        "bind_dn": READER,
        "password_file": str(slapd.directory / "ldap.password"),
        "ca_file": str(slapd.directory / "ca.crt"),
        "timeout": "60s",
    }
    for name in ("beta", "gamma"):
        with (pool.directory / f"{name}.yaml").open("a") as file:
            file.write(f"\nldap: {json.dumps(section)}\n")
    try:
        pool.start()
        pool.wait_ready(within_s=PATIENCE_S)
        pool.install({"cad": 100})
        yield pool
    finally:
        pool.close()
        slapd.process.send_signal(signal.SIGCONT)


def test_a_pool_through_growth_a_hidden_group_an_outage_and_a_hang(pool, slapd):
    def licraft(*words, status=0):
        done = pool.licraft(*words, at="alpha", timeout_s=PATIENCE_S)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def gets_seat(user):
        def decide():
            status = pool.checkout("alpha", client={"user": user}).status
            return status != 503 and status

        return wait_for(decide, PATIENCE_S, "a decision") == 201

    def alerts():
        concerns = pool.get("alpha", "/v1/pool")["concerns"]
        return [each["code"] for each in concerns if each["topic"] == "policy"]

    (pool.directory / "policy.yaml").write_text(POLICY)
    licraft("policy", "install", "policy.yaml")
    assert [gets_seat(user) for user in (ANN, f"ACME\\{BOB}", CARL)] == [True, True, False]
    assert "line 6 of policy 1" in licraft("why", "cad", "--user", CARL, status=1)
    assert f"users of cad: {BOB}\n" in licraft("policy", "groups", "--members")
    (pool.directory / "groups.yaml").write_text("drafting: {ldap: Users of CAD}\n")
    report = "report", "usage", "--by", "group", "--groups", "groups.yaml"
    wait_for(lambda: "drafting" in licraft(*report), PATIENCE_S, "the report has the group")

    slapd.replace(group_dn("Team"), "member", [group_dn("Staff")])
    assert json.loads(licraft("policy", "sync", "--json"))["groups"][0]["size"] == 10_000
    assert gets_seat(USERS[-1])

    slapd.replace(user_dn(DORA), "description", "hidden")
    assert "1 of its entries cannot be read" in licraft("policy", "sync", status=1)
    assert (gets_seat(DORA), alerts()) == (True, ["ldap_group_shrank"])
    slapd.replace(user_dn(DORA), "description", "visible")

    slapd.replace(group_dn("Team"), "description", "hidden")
    assert f"nested group {group_dn('Team')}" in licraft("policy", "sync", status=1)
    assert (gets_seat(USERS[-1]), alerts()) == (True, ["ldap_group_shrank"])
    licraft("policy", "sync", "--accept", "Users of CAD")
    assert (gets_seat(USERS[-1]), alerts()) == (False, [])
    assert "accepted=users of cad" in licraft("audit", "show", "--json")

    slapd.stop()
    assert "Connection refused" in licraft("policy", "sync", status=2)
    assert (gets_seat(ANN), alerts()) == (True, ["ldap_sync_failing"])
    slapd.start()

    slapd.process.send_signal(signal.SIGSTOP)
    pid = pool.processes["beta"].process.pid
    with ThreadPoolExecutor() as threads:
        threads.submit(pool.licraft, "policy", "sync", at="beta", timeout_s=PATIENCE_S)
        (worker,) = wait_for(lambda: children(pid), PATIENCE_S, "beta reads the directory")
        pool.grant("beta", wait=30, client={"user": ANN})
        pool.stop("beta")  # It waits for much less than `ldap.timeout`.
        assert not worker.exists()


def children(pid):
    """Return the /proc directories of a server's LDAP workers."""
    found = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    directories = [Path("/proc", child) for child in found]
    return [each for each in directories if b"ldap.worker" in (each / "cmdline").read_bytes()]
