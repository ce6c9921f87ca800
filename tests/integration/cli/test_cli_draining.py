"""`licraft server drain`, `undrain` and `remove` against scripted servers."""

import json

import pytest
from click.testing import CliRunner, Result
from integration.helpers.client_fakes import Body, FakePool, Reply

import licraft.cli.server.command
from licraft.cli.main import cli

DRAIN, UNDRAIN = "/v1/servers/beta/drain", "/v1/servers/beta/undrain"
INDEX = 40


def view(allocated: int, *, state: str = "draining", index: int = INDEX) -> Reply:
    """Return a `GET /v1/pool` response in which beta still has `allocated` seats."""
    beta = {
        "name": "beta",
        "role": "follower",
        "state": state,
        "url": "http://beta:7700",
        "incarnation": 1,
        "lease_remaining": None,
        "in_use": allocated,
        "allocated": allocated,
    }
    return Reply(
        200,
        {
            "pool": "acme",
            "server": "alpha",
            "state": "serving",
            "leader": "alpha",
            "term": 1,
            "applied_index": index,
            "priority": ["alpha", "beta"],
            "servers": [] if state == "removed" else [beta],
            "license": {"sequence": 1, "sha256": "00"},
            "trouble": [],
            "version": "1",
        },
    )


HELD: Body = {
    "authorizations": [
        {
            "id": f"id-{number}",
            "feature": feature,
            "count": 2,
            "client": {"id": "c", "user": user, "host": "ws\x1b12", "pid": 1, "app": "x"},
            "server": "beta",
            "granted_at": "2026-11-21T12:00:00Z",
            "last_heartbeat": "2026-11-21T12:00:20Z",
        }
        for number, (feature, user) in enumerate((("cad", "ann"), ("sim", "ann"), ("cad", "bob")))
    ],
    "truncated": False,
    "as_of": {"beta": None},
}


@pytest.fixture
def pool(monkeypatch):
    pool = FakePool()
    alpha = pool.members[0]
    alpha.always[DRAIN] = Reply(200, {"name": "beta", "state": "draining", "index": INDEX})
    alpha.always[UNDRAIN] = Reply(200, {"name": "beta", "state": "up", "index": INDEX})
    alpha.always["/v1/authorizations"] = Reply(200, HELD)
    monkeypatch.setenv("LICRAFT_SERVERS", ",".join(pool.urls))
    monkeypatch.delenv("LICRAFT_TOKEN", raising=False)
    monkeypatch.setattr(licraft.cli.server.command, "_POLL_S", 0.01)
    yield pool
    pool.close()


def licraft_server(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["server", *arguments])


def test_drain_reports_progress_and_returns_when_the_server_is_empty(pool):
    pool.members[0].plan("/v1/pool", view(7), view(7), view(3), view(0))
    result = licraft_server("drain", "beta")
    assert result.exit_code == 0
    assert result.stdout == "beta is draining and empty\n"
    told = result.stderr.splitlines()
    assert [line.count("7 seats left") for line in told] == [1, 0]
    assert "3 seats left" in told[1]
    assert pool.members[0].calls(DRAIN)[0]["_method"] == "POST"


@pytest.mark.parametrize(
    ("timings", "wait"),
    [
        ({"ttl": 20}, "up to about 20s (the pool's ttl)"),
        ({"ttl": 20, "former_ttl": 240}, "up to about 4m (the ttl before its last change)"),
        ({}, "the pool's ttl"),
    ],
)
def test_remove_explains_its_wait_once(pool, timings, wait):
    alpha = pool.members[0]
    alpha.always["/v1/servers/beta"] = Reply(
        200, {"name": "beta", "state": "removing", "index": INDEX}
    )
    removing = [Reply(200, view(left, state="removing").body | timings) for left in (3, 0)]
    alpha.plan("/v1/pool", *removing, view(0, state="removed"))
    result = licraft_server("remove", "beta", "--yes")
    assert (result.exit_code, result.stdout) == (0, "beta is removed\n")
    assert result.stderr.count(f"waiting for {wait}: clients that got seats from beta") == 1


def test_drain_ignores_a_stale_pool_view(pool):
    early = view(0, state="up", index=INDEX - 1)
    pool.members[0].plan("/v1/pool", early, view(3), view(0))
    result = licraft_server("drain", "beta")
    assert result.exit_code == 0
    assert len(pool.members[0].calls("/v1/pool")) == 3


def test_drain_timeout_lists_the_remaining_holders(pool):
    pool.members[0].always["/v1/pool"] = view(6)
    result = licraft_server("drain", "beta", "--timeout", "0.05")
    assert result.exit_code == 1
    assert result.stdout == ""
    last = result.stderr.splitlines()[-1]
    assert "4 of cad, 2 of sim held by ann@ws 12, bob@ws 12" in last
    assert pool.members[0].calls("/v1/authorizations")[0]["_target"].endswith("?server=beta")


@pytest.mark.parametrize(("state", "status"), [("removed", 0), ("up", 1)])
def test_drain_exits_when_the_server_is_removed_or_undrained(pool, state, status):
    pool.members[0].plan("/v1/pool", view(6), view(6, state=state))
    result = licraft_server("drain", "beta")
    assert result.exit_code == status
    assert ("an administrator has undrained it" in result.stderr) is (state == "up")


def test_drain_keeps_waiting_while_no_server_is_available(pool):
    refusal = {"status": 503, "code": "no_quorum", "detail": "no lease"}
    down = Reply(503, refusal | {"servers": pool.servers()})
    for server in pool.members[1:]:
        server.always["/v1/pool"] = down
    pool.members[0].plan("/v1/pool", view(6), down, view(0))
    result = licraft_server("drain", "beta")
    assert result.exit_code == 0
    assert "still waiting" in result.stderr


def test_drain_with_no_wait_and_with_json(pool):
    accepted = licraft_server("drain", "beta", "--no-wait").stdout
    assert accepted == "The server accepted the change to beta.\n"  # It has no previews.
    assert pool.members[0].calls("/v1/pool") == []
    pool.members[0].plan("/v1/pool", view(2), view(0))
    result = licraft_server("drain", "beta", "--json")
    assert json.loads(result.stdout) == {"name": "beta", "state": "draining", "index": INDEX}
    assert result.stderr == ""


def test_undrain(pool):
    assert licraft_server("undrain", "beta").stdout == "beta is up\n"
    assert json.loads(licraft_server("undrain", "beta", "--json").stdout)["state"] == "up"


@pytest.mark.parametrize(
    ("status", "code", "exit_status"),
    [(404, "not_found", 1), (409, "invalid_request", 2), (403, "not_authorized", 5)],
)
def test_errors_have_the_documented_exit_statuses(pool, status, code, exit_status):
    refusal = Reply(status, {"status": status, "code": code, "detail": f"says {code}"})
    for path, verb in ((DRAIN, "drain"), (UNDRAIN, "undrain")):
        pool.members[0].always[path] = refusal
        assert licraft_server(verb, "beta").exit_code == exit_status
