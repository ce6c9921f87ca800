"""A client that merges feature deltas ends up with the same list as a full listing."""

import asyncio

from msgspec.structs import replace
from support.virtual.api_administrator import Administrator
from support.virtual.scenario_helpers import must_checkout

from licraft.testing import InProcessPool


async def test_only_changed_features_are_returned():
    many = {f"f{number}": 3 for number in range(120)}
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3, "old": 3, **many})
        await pool.advance(5.0)
        alpha = pool.server("alpha")
        first = await alpha.admin.feature_changes.changes_since("")
        assert (first.whole, len(first.features)) == (True, 122)

        await pool.advance(10.0)
        at_rest = await alpha.admin.feature_changes.changes_since(first.cursor)
        assert (at_rest.whole, at_rest.features, at_rest.gone) == (False, [], [])

        await must_checkout(pool, "beta")
        await pool.advance(5.0)
        used = await alpha.admin.feature_changes.changes_since(at_rest.cursor)
        assert [(view.feature, view.in_use) for view in used.features] == [("cad", 1)]

        await pool.install({"cad": 3, "new": 3, **many})
        later = await alpha.admin.feature_changes.changes_since(first.cursor, alpha.state.index)
        merged = {view.feature: view for view in (*first.features, *later.features)}
        for name in later.gone:
            del merged[name]
        whole = (await alpha.admin.views.list_features()).features
        assert "new" in merged
        assert [replace(merged[name], index=0) for name in sorted(merged)] == [
            replace(view, index=0) for view in whole
        ]


async def test_the_shared_list_is_at_most_a_second_old_and_shows_a_change_at_once(pool):
    async with pool:
        await pool.install({"cad": 9})
        await pool.advance(3.0)
        ann = Administrator(pool, "alpha", "ann")

        async def read_in_use():
            (view,) = (await ann.send("GET /v1/feature-changes")).body["features"]
            return view["in_use"]

        assert await read_in_use() == 0
        await must_checkout(pool, "alpha")
        assert await read_in_use() == 0
        await pool.advance(1.01)
        assert await read_in_use() == 1
        (held,) = (await ann.send("GET /v1/authorizations")).body["authorizations"]
        assert (await ann.send(f"DELETE /v1/authorizations/{held['id']}")).status < 300
        assert await read_in_use() == 0


async def test_a_change_during_a_refresh_is_not_lost(pool):
    async with pool:
        await pool.install({"cad": 9} | {f"f{number}": 3 for number in range(120)})
        await pool.advance(3.0)
        feed = pool.server("alpha").admin.feature_changes
        refresh = asyncio.create_task(feed.changes_since(""))
        await asyncio.sleep(0)  # The refresh has listed the first batch of features.
        await must_checkout(pool, "alpha")
        feed.invalidate()
        before = await refresh
        assert before.features[0].in_use == 0
        assert [view.in_use for view in (await feed.changes_since(before.cursor)).features] == [1]


async def test_cursor_from_another_server_or_incarnation_gets_a_full_listing():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        cursor = (await pool.server("gamma").admin.feature_changes.changes_since("")).cursor
        await pool.stop("gamma")
        await pool.advance(1.0)
        pool.start("gamma")
        await pool.advance(5.0)
        own = (await pool.server("beta").admin.feature_changes.changes_since("")).cursor
        for name, sent in [("beta", cursor), ("gamma", cursor), ("beta", own + "9"), ("beta", ".")]:
            found = await pool.server(name).admin.feature_changes.changes_since(sent)
            assert (found.whole, len(found.features)) == (True, 1)


async def test_status_shows_which_peers_are_unreachable():
    async with InProcessPool(3) as pool:
        pool.crash("beta")
        pool.crash("gamma")
        await pool.advance(5.0)
        assert [
            server.heard for server in pool.server("alpha").admin.views.pool_status().servers
        ] == [
            True,
            False,
            False,
        ]
