"""Using an idle seat withdraws its warning, and the next idle period gets its own."""

from unit.client.whole_pool import WholePool

from licraft.schema.policies import PolicyRequest
from licraft.testing import run_virtual

POLICY = "number: 1\nrules:\n- {idle: cad, for: everyone, time: 70s}\n"


def test_each_idle_period_has_a_warning_that_use_withdraws():
    async def run():
        async with WholePool() as pool, pool.client() as client:
            handlers = pool.server(pool.leader).admin.change_handlers
            await handlers.install_policy(PolicyRequest(POLICY))
            await pool.advance(1)
            calls = []
            seat = await client.checkout(
                "cad",
                on_suspended=lambda *_: calls.append("warned"),
                on_resumed=lambda _: calls.append("resumed"),
            )
            for pause_s in (2, 0, 2):
                seat.idle()
                await pool.advance(25)
                seat.used()
                if pause_s:
                    await pool.advance(pause_s)
            assert calls == ["warned", "resumed"] * 3

    run_virtual(run())
