"""No command may exceed the log's size limit, and an oversized command does not block others."""

import asyncio

import pytest

from licraft.errors import OutcomeUnknown
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

CHECKOUTS = 4_000
LIMITS = """
number: 1
rules:
- limit: cad
  for: everyone
  each: 5000
"""


@pytest.mark.gate
async def test_oversized_command_is_rejected_and_the_next_one_succeeds():
    async with InProcessPool() as pool:
        await pool.install({"cad": 3})
        server = pool.server(pool.leader)
        features = ",".join(f"f{number:x}" for number in range(230_000))
        text = f"number: 1\nrules:\n- overdraft: '{features}'\n  for: everyone\n  seats: 1\n"
        refused = await server.admin.change_handlers.install_policy(
            PolicyRequest(text, anyway=True)
        )
        assert isinstance(refused, Problem)
        assert (refused.status, refused.code) == (413, "too_large")
        assert "InstallPolicy is" in refused.detail
        assert (await server.admin.change_handlers.drain("gamma", on=True)).name == "gamma"


async def test_quota_backfill_is_proposed_in_small_batches_while_commits_stall():
    """Each tick handles a batch of checkouts. A batch is retried, but only one proposal is in
    flight.
    """
    async with InProcessPool() as pool:
        await pool.install({"cad": CHECKOUTS}, distribution={"cad": f"alpha:{CHECKOUTS}"})
        alpha = pool.server("alpha")
        for number in range(CHECKOUTS):
            client = ClientInfo(id=f"c{number}", user=f"user {number % 500}", host="ws1")
            assert alpha.checkout(CheckoutRequest("cad", client=client))[0] == 201
        engine, sizes, stalled = pool.engine("alpha"), [], asyncio.Event()
        propose = engine.propose

        async def propose_or_wait(command, timeout_s):
            sizes.append(len(command))
            if stalled.is_set():
                await asyncio.sleep(timeout_s)
                raise OutcomeUnknown("there is no leader")
            return await propose(command, timeout_s)

        engine.propose = propose_or_wait
        assert not isinstance(
            await pool.server("beta").admin.change_handlers.install_policy(
                PolicyRequest(LIMITS, anyway=True)
            ),
            Problem,
        )
        await pool.until(lambda: alpha.state.policy.number == 1)
        stalled.set()
        await pool.advance(2.0)
        stalled.clear()
        await pool.until(lambda: len(alpha.state.quotas.claims) == CHECKOUTS, "all are counted")
        await pool.until(
            lambda: "alpha" in alpha.state.quotas.recounted_servers, "and it has said so"
        )
        assert max(sizes) < MAX_COMMAND_BYTES / 20
