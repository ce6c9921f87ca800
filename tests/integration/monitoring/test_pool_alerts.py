"""Which tokens may read which alerts of a real pool."""

from support.real.processes import wait_for

pytest_plugins = ["support.real.pool_fixtures"]


def test_only_administrators_learn_which_secret_is_weak(make_pool):
    pool = make_pool({"cad": 3}, servers=1)
    (pool.directory / "admin.token").chmod(0o644)
    pool.ask("alpha", "POST", "/v1/servers/alpha/reload")

    def codes(token, path="/v1/pool"):
        view = pool.ask("alpha", "GET", path, token=token).body
        assert ("admin.token" in str(view)) == (token == pool.admin and bool(view["concerns"]))
        return [concern["code"] for concern in view["concerns"]]

    assert wait_for(lambda: codes(pool.admin), 20, "the alert") == ["secret_readable"]
    assert codes(pool.client) == codes(pool.client, "/v1/pool?index=1") == ["admin_warning"]
    assert pool.licraft("check", "--seen", "seen.json", token=pool.client).returncode == 1
