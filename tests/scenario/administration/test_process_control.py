"""An administrator can reload, restart or stop any server, and read its log."""

import asyncio

import pytest

from licraft.schema.servers import LogLine
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool


class FakeProcess:
    """A stand-in for a server's process, which records the actions that it is told to perform."""

    def __init__(self, name):
        self.name = name
        self.obeys = ["reload", "restart", "stop"]
        self.got = []
        self.send_signal = self.got.append

    def supported_actions(self):
        return self.obeys

    def recent_log_lines(self):
        return [LogLine("2026-11-21T12:00:00Z", "info", f"this is {self.name}")]


def with_processes(pool):
    for name in pool.running:
        pool.server(name).admin.process_control.log_and_signals = FakeProcess(name)
    return {name: pool.server(name).admin.process_control.log_and_signals for name in pool.running}


@pytest.mark.parametrize(("asked", "order"), [("alpha", "restart"), ("gamma", "stop")])
async def test_action_reaches_only_the_named_server_and_is_audited(asked, order):
    async with InProcessPool(3) as pool:
        processes, services = with_processes(pool), pool.server(asked).admin.process_control
        REQUESTER.set(AdminRequester("erika", "10.0.0.9"))
        assert await services.send_action("gamma", order) is None
        await pool.advance(1.0)
        assert [process.got for process in processes.values()] == [[], [], [order]]
        record = pool.server("beta").admin.views.list_audit_records(0).records[-1]
        assert (record.who, record.what) == ("erika", f"signal server server=gamma to={order}")
        assert [line.text for line in (await services.read_log("gamma")).lines] == ["this is gamma"]


async def test_stopping_a_server_needed_for_quorum_requires_anyway():
    async with InProcessPool(3) as pool:
        processes, services = with_processes(pool), pool.server("alpha").admin.process_control
        pool.crash("gamma")
        for order in ("restart", "stop"):
            refusal = await services.send_action("beta", order)
            assert (refusal.status, refusal.field) == (409, "anyway")
            assert "only 1 of 3 servers would be working" in refusal.detail
        assert (await services.send_action("gamma", "reload")).detail == "gamma is not responding"
        assert (await services.read_log("delta")).status == 404
        assert await services.send_action("beta", "reload") is None
        assert await services.send_action("beta", "stop", anyway=True) is None
        await pool.advance(1.0)
        assert processes["beta"].got == ["reload", "stop"]


async def test_server_that_is_about_to_stop_does_not_count_toward_quorum():
    async with InProcessPool(3) as pool:
        with_processes(pool)
        services = pool.server("alpha").admin.process_control
        first, second = await asyncio.gather(
            *(services.send_action(n, "stop") for n in ("beta", "gamma"))
        )
        assert (first, second.field) == (None, "anyway")
        assert (
            await pool.server("gamma").admin.process_control.send_action("alpha", "restart")
        ).field == "anyway"


async def test_action_that_cannot_be_audited_or_performed_is_not_sent():
    async with InProcessPool(3) as pool:
        processes, services = with_processes(pool), pool.server("alpha").admin.process_control
        processes["beta"].obeys = ["reload"]
        assert (
            "use the service manager on that machine"
            in (await services.send_action("beta", "stop")).detail
        )
        pool.crash("beta")
        pool.crash("gamma")
        await pool.advance(10.0)
        assert (await services.send_action("alpha", "stop", anyway=True)).status == 503
        await pool.advance(1.0)
        assert [process.got for process in processes.values()] == [[], [], []]
        assert (await services.read_log("alpha")).lines
