"""Raft engines on loopback in one process, with real sockets, real files and PySyncObj."""

import asyncio
import errno
import os
import threading

import pytest
from support.polling import until
from support.real.loopback_engines import NAMES, Digest, Pool, echo

from licraft.errors import (
    DataError,
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
    PeerUnreachable,
)
from licraft.replication import pysyncobj_engine
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.replication.pysyncobj_engine import (
    start_engine,
)

pytestmark = pytest.mark.real_time


async def test_commits_from_leader_and_followers_reach_all(tmp_path):
    async with Pool(tmp_path) as pool:
        assert await pool.elected() == "alpha"  # the highest priority
        for name in NAMES:
            await pool.engines[name].propose(b"first", 20.0)
            results = await asyncio.gather(
                *(pool.engines[name].propose(b"%d" % n, 20.0) for n in range(200))
            )
            indices = [result[0] for result in results]
            assert indices == sorted(set(indices))
        await pool.same_everywhere()
        assert pool.machines["gamma"].count == 603
        assert pool.changes > 0
        assert await pool.engines["beta"].ask("gamma", b"hi", 5.0) == b"beta:hi"
        status = pool.engines["beta"].status()
        assert status.connected == {"alpha", "gamma"}
        assert not status.leads
        assert status.applied_index == pool.machines["beta"].index


def test_replication_works_on_uvloop(tmp_path):
    uvloop = pytest.importorskip("uvloop")

    async def scenario():
        async with Pool(tmp_path, compaction_entries=20) as pool:
            await pool.elected()
            await pool.stop("gamma")
            for _ in range(100):
                await pool.engines["beta"].propose(b"x", 20.0)
            await pool.start("gamma")
            await pool.same_everywhere()
            assert pool.machines["gamma"].restored_at > 0

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario())


async def test_the_survivors_of_a_killed_leader_commit_again(tmp_path):
    """The deadline is tested in virtual time, in `tests/scenario/failover/test_deadlines.py`."""
    async with Pool(tmp_path) as pool:
        for _ in range(5):
            leader = await pool.elected()
            await pool.commit(leader, b"before")
            pool.kill(leader)
            await pool.commit(next(iter(pool.engines)), b"after")
            await pool.start(leader)
            await pool.same_everywhere()


async def test_nothing_acknowledged_is_lost_when_all_are_killed(tmp_path):
    async with Pool(tmp_path, compaction_entries=50) as pool:
        committed = 0
        for _ in range(3):
            name = await pool.elected()
            for n in range(70):
                await pool.engines[name].propose(b"%d" % n, 20.0)
                committed += 1
            for other in NAMES:
                pool.kill(other)
            for other in NAMES:
                await pool.start(other)
            await pool.elected()
            await pool.same_everywhere()
            assert pool.machines["beta"].count == committed


async def test_a_server_that_lags_catches_up_by_a_snapshot(tmp_path):
    async with Pool(tmp_path, compaction_entries=100) as pool:
        await pool.elected()
        await pool.stop("gamma")
        for _ in range(10):
            await asyncio.gather(
                *(pool.engines["beta"].propose(bytes(300), 20.0) for _ in range(50))
            )
        await pool.start("gamma")
        await pool.same_everywhere()
        assert pool.machines["gamma"].restored_at > 300
        await pool.commit("gamma", b"and goes on")
        await pool.same_everywhere()
        await pool.stop("gamma")
        await pool.start("gamma")
        await pool.same_everywhere()
    files = {p.name for p in (tmp_path / "gamma").iterdir()}
    assert files == {"journal", "journal.closed", "lock", "snapshot"}
    assert (tmp_path / "alpha" / "journal").stat().st_size < 100_000


async def test_minority_cannot_commit(tmp_path):
    async with Pool(tmp_path) as pool:
        leader = await pool.elected()
        for name in NAMES:
            if name != leader:
                pool.kill(name)
        with pytest.raises(OutcomeUnknown):
            await pool.engines[leader].propose(b"x", 0.3)
        await until(lambda: pool.engines[leader].status().leader is None)
        with pytest.raises(NotExecuted, match="no leader"):
            await pool.engines[leader].propose(b"x", 0.3)
        term = pool.engines[leader].status().term
        await asyncio.sleep(1.2)
        assert pool.engines[leader].status().term == term  # pre-vote


async def test_leadership_is_handed_over(tmp_path):
    async with Pool(tmp_path) as pool:
        leader = await pool.elected()
        target = pool.follower()
        with pytest.raises(NotExecuted, match="is not the leader"):
            await pool.engines[target].transfer(leader)
        with pytest.raises(NotExecuted, match="not a voting member of the pool"):
            await pool.engines[leader].transfer("delta")
        await pool.engines[leader].transfer(target)
        await until(lambda: pool.leader == target)
        pool.kill(leader)
        await until(lambda: leader not in pool.engines[target].status().connected)
        with pytest.raises(NotExecuted, match="not connected"):
            await pool.engines[target].transfer(leader)


async def test_a_pool_of_one(tmp_path):
    async with Pool(tmp_path, ("alpha",), compaction_entries=20) as pool:
        await pool.elected()
        await asyncio.gather(*(pool.engines["alpha"].propose(b"x", 20.0) for _ in range(100)))
        pool.kill("alpha")
        await pool.start("alpha")
        await pool.elected()
        assert pool.machines["alpha"].count == 100
        with pytest.raises(PeerUnreachable):
            await pool.engines["alpha"].ask("beta", b"", 1.0)


async def test_large_commands_and_proposal_limits(tmp_path):
    async with Pool(tmp_path, max_proposals=4) as pool:
        leader = await pool.elected()
        engine = pool.engines[pool.follower()]
        for size in (0, 65_535, 65_536, 131_072, MAX_COMMAND_BYTES):
            result = await engine.propose(bytes(size), 20.0)
            assert result[1] == size
        with pytest.raises(ValueError, match="at most"):
            await engine.propose(bytes(MAX_COMMAND_BYTES + 1), 1.0)
        results = await asyncio.gather(
            *(pool.engines[leader].propose(b"x", 20.0) for _ in range(6)),
            return_exceptions=True,
        )
        assert sum(isinstance(result, Overloaded) for result in results) == 2
        await pool.same_everywhere()


async def test_state_machine_exception_stops_the_server_without_a_result(tmp_path):
    async with Pool(tmp_path) as pool:
        leader = await pool.elected()
        with pytest.raises(OutcomeUnknown, match="not total"):
            await pool.engines[leader].propose(b"raise", 20.0)
        # The next leader commits the command and stops too. After that there is no quorum.
        await until(lambda: len(pool.faults) == 2)
        assert {str(fault) for fault in pool.faults} == {"not total"}
        with pytest.raises(NotExecuted, match="stopped"):
            await pool.engines[leader].propose(b"x", 1.0)


async def test_a_full_disk_stops_the_server_before_it_acknowledges(tmp_path, monkeypatch):
    async with Pool(tmp_path, ("alpha",)) as pool:
        await pool.elected()

        def full(descriptor: int):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(os, "fdatasync", full)
        with pytest.raises(OutcomeUnknown, match="No space left"):
            await pool.engines["alpha"].propose(b"x", 20.0)
        assert pool.machines["alpha"].count == 0
        assert isinstance(pool.faults[0], DataError)
        assert "journal" in str(pool.faults[0])


async def test_leader_without_quorum_steps_down_even_while_its_disk_is_slow(tmp_path, monkeypatch):
    """There are no ticks during a disk sync, but a leader without followers must not wait for the
    disk.
    """
    sync, stands, goes_on = os.fdatasync, threading.Event(), threading.Event()

    def slow(descriptor: int):
        stands.set()
        goes_on.wait(60.0)
        sync(descriptor)

    async with Pool(tmp_path) as pool:
        leader = pool.engines[await pool.elected()]
        for name in [name for name in pool.names if name != pool.leader]:
            pool.kill(name)
        monkeypatch.setattr(os, "fdatasync", slow)
        changes = pool.changes
        proposal = asyncio.create_task(leader.propose(b"x", 20.0))
        try:
            await until(stands.is_set)
            await until(lambda: leader.status().leader is None)
            await until(lambda: pool.changes > changes)
            assert not leader.status().leads
            assert not proposal.done()
            with pytest.raises(NotExecuted, match="no leader"):
                await leader.propose(b"y", 1.0)
        finally:
            goes_on.set()
            proposal.cancel()


async def test_pending_proposals_are_limited_in_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr(pysyncobj_engine, "MAX_PROPOSED_BYTES", 80_000)

    async with Pool(tmp_path) as pool:
        leader = await pool.elected()
        term = pool.engines[leader].status().term
        follower = pool.engines[pool.follower()]
        commands = [bytes(10_000)] * 12
        outcomes = await asyncio.gather(
            *(follower.propose(command, 20.0) for command in commands), return_exceptions=True
        )
        refused = [outcome for outcome in outcomes if isinstance(outcome, Overloaded)]
        assert len(refused) == 4
        assert all("bytes wait already" in str(outcome) for outcome in refused)
        # Accepted proposals are applied, the leader is unchanged, and new proposals fit again.
        await follower.propose(b"x", 20.0)
        await pool.same_everywhere()
        assert pool.engines[leader].status().term == term
        assert pool.machines[leader].count == 9


async def test_a_directory_in_use_or_damaged_is_refused(tmp_path):
    pool = Pool(tmp_path, ("alpha",), compaction_entries=10)
    async with pool:
        await pool.elected()
        for _ in range(30):
            await pool.commit("alpha", b"x")
        with pytest.raises(DataError, match="in use by another server"):
            await start_engine(pool.config("alpha"), Digest(), echo, lambda: None)
    snapshot = tmp_path / "alpha" / "snapshot"
    whole = snapshot.read_bytes()
    snapshot.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    with pytest.raises(DataError, match="snapshot: checksum"):
        await pool.start("alpha")
    snapshot.unlink()
    with pytest.raises(DataError, match="snapshot of what comes before is missing"):
        await pool.start("alpha")
    snapshot.write_bytes(whole)
    async with pool:
        assert pool.machines["alpha"].count <= 30
        await pool.elected()
        await until(lambda: pool.machines["alpha"].count == 30)


async def test_cancelling_a_proposal_does_not_affect_the_others(tmp_path):
    async with Pool(tmp_path) as pool:
        await pool.elected()
        engine = pool.engines[pool.follower()]
        tasks = [asyncio.create_task(engine.propose(b"x", 20.0)) for _ in range(20)]
        await asyncio.sleep(0)
        for task in tasks[::2]:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert sum(isinstance(r, asyncio.CancelledError) for r in results) == 10
        assert sum(isinstance(r, tuple) for r in results) == 10
        await pool.same_everywhere()
        assert pool.machines["alpha"].count == 20
