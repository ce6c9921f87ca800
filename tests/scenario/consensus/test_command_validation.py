"""An administrative command that would crash every server is rejected before it reaches the log."""

import pytest

from licraft.core.command_outcomes import DONE
from licraft.core.log.commands import InstallLicense, InstallPolicy, SetClock
from licraft.core.rules import RULES
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

POLICY = "number: 1\nrules:\n- limit: cad\n  for: everyone\n  each: 2\n"
ORDERS = {
    InstallLicense: lambda pool, server: server.admin.change_handlers.install_license(
        pool.license_text({"cad": 10})
    ),
    InstallPolicy: lambda pool, server: server.admin.change_handlers.install_policy(
        PolicyRequest(POLICY, anyway=True)
    ),
    SetClock: lambda pool, server: server.admin.change_handlers.reset_pool_clock(),
}


def raise_halfway(state, command, events):
    state.table.features["cad"].free += 1
    raise KeyError("a feature that is not there")


def lose_a_seat(state, command, events):
    state.table.features["cad"].free -= 1
    return DONE


async def assert_pool_is_unharmed(pool):
    """Assert that the state is unchanged and that every server still grants seats."""
    assert len(pool.running) == 3
    for name in pool.running:
        state = pool.server(name).state
        assert (state.license.sequence, state.policy.number) == (1, 0)
        assert (await pool.checkout(name, CheckoutRequest("cad")))[0] == 201


@pytest.mark.parametrize("kind", ORDERS, ids=lambda kind: kind.__name__)
async def test_command_whose_rule_raises_changes_nothing(kind, monkeypatch):
    async with InProcessPool() as pool:
        await pool.install({"cad": 9})
        monkeypatch.setitem(RULES, kind, raise_halfway)
        with pytest.raises(KeyError):
            await ORDERS[kind](pool, pool.server(pool.leader))
        await assert_pool_is_unharmed(pool)


async def test_command_that_breaks_an_invariant_changes_nothing(monkeypatch):
    async with InProcessPool() as pool:
        await pool.install({"cad": 9})
        monkeypatch.setitem(RULES, InstallLicense, lose_a_seat)
        refused = await ORDERS[InstallLicense](pool, pool.server(pool.leader))
        assert (
            "the change would make the pool's state inconsistent: cad: a negative part"
            in refused.detail
        )
        await assert_pool_is_unharmed(pool)
