"""A server raises a pool from before 1.2 to state version 8 before it grants anything."""

from dataclasses import replace

import pytest
from support.virtual.license_installation import add, install
from support.virtual.older_data import restart_upgraded, write_state_version
from support.virtual.sites import ask

from licraft.api.metrics.server_metrics import render_metrics
from licraft.core.codec import encode_state
from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.testing import InProcessPool

PRO = {"feature": "cad", "count": 1, "options": {"edition": "pro"}}
BASIC = {"feature": "cad", "count": 8, "options": {"edition": "basic"}}


@pytest.fixture
def versions():
    """The format versions of all entries that any server applies."""
    seen, apply = set(), ReplicatedState.apply

    def record(self, index, command):
        seen.add(command[0])
        return apply(self, index, command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ReplicatedState, "apply", record)
        yield seen


def report_peer(patch, pool, name, peer, version):
    """Make a server see a connected peer that supports only `version`."""
    engine = pool.engine(name)
    status = engine.status
    patch.setattr(engine, "status", lambda: replace(status(), state_versions={peer: version}))


@pytest.mark.parametrize("version", range(1, OLDEST_SERVED_VERSION))
async def test_a_dead_member_does_not_hold_the_pool_back(monkeypatch, version):
    write_state_version(monkeypatch, version)
    async with InProcessPool(3, ttl_s=12.0) as pool:
        await install(pool, PRO)
        pool.crash("gamma")
        await restart_upgraded(pool, monkeypatch)
        assert pool.server("alpha").state.version == OLDEST_SERVED_VERSION
        await add(pool, BASIC)
        await pool.advance(30.0)
        assert (await ask(pool, options=["edition=pro"])).token
        assert (await ask(pool, server="beta", options=["edition=pro"])).code == "no_seats"
        assert (await ask(pool, server="beta")).token

        pool.start("gamma")
        await pool.until(pool.serving)
        states = [pool.server(name).state for name in pool.names]
        await pool.until(lambda: len({state.index for state in states}) == 1)
        assert states[0].version == LATEST_STATE_VERSION
        assert len(set(map(encode_state, states))) == 1


@pytest.mark.parametrize("version", [1, 4, 7])
async def test_a_server_only_answers_queries_while_one_of_1_2_is_connected(
    monkeypatch, versions, caplog, version
):
    write_state_version(monkeypatch, version)
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        for name in pool.names:
            pool.crash(name)
        monkeypatch.undo()
        for name in ("alpha", "beta"):
            pool.start(name)
            report_peer(monkeypatch, pool, name, "gamma", OLDEST_SERVED_VERSION)
        await pool.advance(20.0)
        alpha = pool.server("alpha")
        assert (await ask(pool)).code == "no_quorum"
        assert caplog.text.count("complete it, or upgrade gamma too") == 2
        assert alpha.admin.views.pool_status().state == "starting"
        assert alpha.admin.views.get_license().codes[0].count == 3
        assert alpha.admin.views.get_feature("cad").entitled == 3
        assert 'feature="cad"' in await render_metrics(alpha)
        assert (await alpha.admin.change_handlers.set_leader_priority(["beta"])).status == 503
        assert (alpha.state.version, max(versions)) == (version, version)

        monkeypatch.undo()
        await pool.until(pool.serving)
        assert (alpha.state.version, alpha.state.priority) == (OLDEST_SERVED_VERSION, ())
        assert max(versions) > OLDEST_SERVED_VERSION, "1.2 must not be able to read the advance"
        assert not any(record.exc_info for record in caplog.records)


async def test_a_server_that_is_still_replaying_does_not_stop_those_of_1_2(monkeypatch, versions):
    write_state_version(monkeypatch, 6)
    async with InProcessPool(3) as pool:
        old_index = pool.server("gamma").state.index
        await restart_upgraded(pool, monkeypatch, OLDEST_SERVED_VERSION)
        pool.crash("gamma")
        monkeypatch.undo()
        gamma = pool.start("gamma", replayed=old_index)
        assert gamma.state.version == 6
        gamma.tick()
        await pool.until(pool.serving)
        assert max(versions) == OLDEST_SERVED_VERSION
