"""A pool's `public_url` replaces the servers' own URLs in the list that clients get."""

import msgspec
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkouts import HeartbeatRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerAnswer, ServerRequest
from licraft.testing import InProcessPool

PUBLIC = "https://gateway.example.com/licenses"
NAMES = ("alpha", "beta", "gamma")


async def set_public_url(pool: InProcessPool, url: str, *names: str):
    for name in names:
        pool.server(name).set_public_url(url)
    await pool.until(
        lambda: all(
            pool.server(at).state.servers[name].public_url == url for at in NAMES for name in names
        ),
        within_s=5.0,
    )


def list_newer_than(pool: InProcessPool, token: str, version: int):
    """Return the server list that a heartbeat gets if its client has `version`."""
    _, answer = pool.server("beta").heartbeat(HeartbeatRequest([token], servers_version=version))
    return msgspec.json.decode(msgspec.json.encode(answer)).get("servers")


def alert_codes(pool: InProcessPool) -> list[str]:
    return [each.code for each in pool.server("gamma").admin.views.pool_status().concerns]


async def test_running_clients_learn_of_each_change_of_the_public_url():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta")
        own = list_newer_than(pool, token, 0)
        assert list_newer_than(pool, token, own["version"]) is None

        await set_public_url(pool, PUBLIC, *NAMES)
        public = list_newer_than(pool, token, own["version"])
        assert [entry["url"] for entry in public["list"]] == [PUBLIC] * 3
        view = pool.server("beta").admin.views.pool_status()
        assert view.public_url == PUBLIC
        assert {server.url for server in view.servers} == {entry["url"] for entry in own["list"]}

        await set_public_url(pool, "", *NAMES)
        assert list_newer_than(pool, token, public["version"])["list"] == own["list"]


async def test_servers_that_disagree_raise_one_alert():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await set_public_url(pool, PUBLIC, "alpha")
        await pool.until(lambda: alert_codes(pool) == ["public_url_differs"], within_s=30.0)
        await set_public_url(pool, PUBLIC, "beta", "gamma")
        await pool.until(lambda: not alert_codes(pool), within_s=30.0)


async def test_a_new_server_may_share_a_url_only_if_it_is_the_public_one():
    async with InProcessPool(3) as pool:
        changes, taken = (
            pool.server("alpha").admin.change_handlers,
            pool.server("beta").state.servers["beta"].api,
        )
        request = ServerRequest("delta", taken, "delta:7800")
        assert isinstance(await changes.add_server(request), Problem)
        await set_public_url(pool, taken, *NAMES)
        assert isinstance(await changes.add_server(request), ServerAnswer)
