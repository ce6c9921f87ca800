"""`licraft policy check` previews a policy's effect on all holders, or warns that some are
missing.
"""

import json
from collections import deque

import pytest
from click.testing import CliRunner
from integration.helpers.client_fakes import FakePool, Reply
from integration.helpers.client_responses import FEATURE, HOLDER

from licraft.cli.main import cli

NOT_BOB = "number: 1\nrules:\n- deny: cad\n  for: bob\n"
CUT = {"authorizations": [], "truncated": True, "as_of": {"alpha": "2026-12-21T12:00:00Z"}}
BOB = {**HOLDER, "id": "id-2", "client": {**HOLDER["client"], "user": "bob"}}


@pytest.fixture(name="pool")
def pool_fixture(monkeypatch):
    pool = FakePool(1)
    pool.members[0].always["/v1/features"] = Reply(200, {"features": [FEATURE]})
    monkeypatch.setenv("LICRAFT_SERVERS", pool.urls[0])
    yield pool
    pool.close()


def check(pool: FakePool, tmp_path, *lists: dict | Reply, options: tuple[str, ...] = ()):
    """Run `policy check` against a pool that returns these checkout lists in order."""
    replies = (each if isinstance(each, Reply) else Reply(200, each) for each in lists)
    pool.members[0].script["/v1/authorizations"] = deque(replies)
    (tmp_path / "policy.yaml").write_text(NOT_BOB)
    return CliRunner().invoke(cli, ["policy", "check", str(tmp_path / "policy.yaml"), *options])


def listing(*holders: dict, truncated: bool = False, silent: bool = False) -> dict:
    as_of = {"alpha": "2026-12-21T12:00:00Z", "beta": None if silent else "2026-12-21T12:00:00Z"}
    return {"authorizations": list(holders), "truncated": truncated, "as_of": as_of}


def checkout_list_queries(pool: FakePool) -> list[str]:
    targets = [body["_target"] for path, body in pool.members[0].requests if "auth" in path]
    return [target.partition("?")[2] for target in targets]


def test_a_long_list_is_read_in_pages(pool, tmp_path):
    first = {**listing(HOLDER, truncated=True, silent=True), "next": "17.5"}
    result = check(pool, tmp_path, first, listing(HOLDER, BOB))
    assert "deny cad for bob  bob" in result.stdout
    assert checkout_list_queries(pool) == ["limit=9999", "limit=9999&server=alpha&from=17.5"]


def test_a_list_without_a_next_page_is_queried_by_server_and_feature(pool, tmp_path):
    result = check(pool, tmp_path, CUT, CUT, listing(HOLDER, BOB))
    assert result.exit_code == 0, result.output
    assert "deny cad for bob  bob" in result.stdout
    assert "preview is incomplete" not in result.stderr
    assert checkout_list_queries(pool) == [
        "limit=9999",
        "server=alpha",
        "feature=cad&server=alpha",
    ]


def test_holders_that_are_missing_are_named(pool, tmp_path):
    result = check(pool, tmp_path, listing(HOLDER, silent=True))
    assert "preview is incomplete: some holders are missing (those at beta)" in result.stderr
    cut = CUT, CUT, CUT
    assert "holders are missing (some of cad)" in check(pool, tmp_path, *cut).stderr
    found = json.loads(check(pool, tmp_path, *cut, options=("--json",)).stdout)
    assert found["missing"] == ["some of cad"]
