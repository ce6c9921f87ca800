"""A pool keeps its earlier policies within a size limit, and in its backups."""

import pytest

from licraft.core import state_version
from licraft.core.pool.policy import MAX_HISTORY_CHARS
from licraft.schema.policies import PolicyRequest, PolicyRollbackRequest
from licraft.testing import InProcessPool


def handlers_of(pool, name="alpha"):
    return pool.server(name).admin.change_handlers


async def install(pool, *texts):
    for text in texts:
        assert (await handlers_of(pool).install_policy(PolicyRequest(text, anyway=True))).index


def list_numbers(pool, name="alpha"):
    return [each.number for each in handlers_of(pool, name).policy_history.list_policies().policies]


async def test_the_history_is_bounded_and_survives_a_restore_in_parts():
    padding = f"#{'x' * 200}\n" * (MAX_HISTORY_CHARS // 700)
    texts = [f"number: {number}\nrules: []\n{padding}" for number in range(1, 7)]
    async with InProcessPool(3) as pool:
        await install(pool, *texts)
        await pool.advance(1.0)
        assert list_numbers(pool, "gamma") == [6, 5, 4, 3]
        saved = await pool.server("beta").admin.backups.create_backup()
    async with InProcessPool(3) as pool:
        assert await pool.server("alpha").admin.backups.restore(saved) is None
        await install(pool, texts[-1])
        assert list_numbers(pool) == [6, 5, 4, 3]
        assert handlers_of(pool).policy_history.get_policy(3).text == texts[2]


@pytest.mark.parametrize(
    "layout",
    [
        "# number: 77\nnumber: {}\nrules: []\n",
        '{{"rules": [], "number": {}}}',
        "rules:\n- deny: cad\n  for: ann\n  say: 'call number: 555'\nnumber: {}\n",
    ],
)
async def test_a_rollback_changes_only_the_number(layout):
    async with InProcessPool(1) as pool:
        await install(pool, layout.format(1), "number: 7\nrules:\n- {deny: sim, for: bob}\n")
        for _ in range(2):
            request = PolicyRollbackRequest(1, anyway=True)
            assert (await handlers_of(pool).policy_history.roll_back(request)).number == 8
        assert pool.server("alpha").state.policy.text == layout.format(8)


async def test_the_previous_state_version_has_no_history(monkeypatch):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", 8)
    async with InProcessPool(1) as pool:
        await install(pool, "number: 1\nrules: []", "number: 2\nrules: []")
        assert list_numbers(pool) == [2]


async def test_a_policy_with_warnings_is_refused_in_words():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        request = PolicyRequest("number: 1\nrules:\n- {deny: cadd, for: ann}\n")
        refusal = await handlers_of(pool).install_policy(request)
        assert refusal.detail.endswith("; confirm this to install the policy anyway")
