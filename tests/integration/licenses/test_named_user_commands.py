"""`licraft named-users`, and the places in other commands, on a real server."""

import json

import pytest
from support.real.processes import ServerPool

from licraft.licensing.codes import make_code

pytestmark = pytest.mark.gate


@pytest.fixture
def pool(tmp_path):
    pool = ServerPool(tmp_path / "pool", servers=1, ttl_s=60.0)
    try:
        pool.start()
        pool.wait_ready()
        code = make_code(pool.vendor, feature="cad", named_users=2)
        assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        yield pool
    finally:
        pool.close()


def test_an_administrator_fills_the_places_and_a_client_only_sees_them(pool):
    assert "a checkout would assign ann" in pool.licraft("why", "cad", "--user", "ann").stdout
    added = pool.licraft("named-users", "add", "cad", "Ann", "a/b", "cy", "--json")
    assert [each["user"] for each in json.loads(added.stdout)["changes"]] == ["ann", "a/b"]
    assert added.returncode == 1
    assert "no free place for cy" in added.stderr
    status = pool.licraft("status").stdout
    assert "NAMED USERS" in status
    assert "2 of 2" in status
    assert pool.licraft("named-users", "remove", "cad", "ann", token=pool.client).returncode == 5
    assert pool.licraft("named-users", "remove", "cad", "a/b").returncode == 0
    listed = pool.licraft("named-users", "list", "--json", token=pool.client)
    (cad,) = json.loads(listed.stdout)["features"]
    assert [each["user"] for each in cad["users"]] == ["ann"]


def test_only_those_who_may_see_past_use_see_when_a_user_first_worked(pool):
    def list_times(token):
        users = pool.ask("alpha", "GET", "/v1/features/cad/named-users", token=token)["users"]
        fields = "assigned_at", "first_used_at", "reassignable_at", "free_at"
        return [users[-1][name] != "hidden" for name in fields]

    pool.checkin("alpha", pool.grant("alpha", "cad", client={"user": "dora"})["token"])
    removed = pool.licraft("named-users", "remove", "cad", "dora", "--yes", at="alpha").stdout
    assert removed.startswith("Removed dora from cad. The place becomes free at 20")
    tokens = {
        role: pool.ask("alpha", "POST", "/v1/administrators", {"name": role, "role": role})["token"]
        for role in ("reads", "helpdesk")
    }
    assert list_times(pool.client) == [False] * 4
    assert list_times(tokens["helpdesk"]) == [False, False, False, True]
    assert list_times(tokens["reads"]) == [True] * 4
