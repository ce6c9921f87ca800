"""The example in docs/internals/claims.rst is what a pool does."""

from pathlib import Path

import pytest

from docs import reference
from licraft.core.licenses.license_terms import terms_of_code
from terms.oracle import Code, Need
from terms.table import open_world

pytestmark = pytest.mark.gate

PAGE = Path(__file__).resolve().parents[2] / "docs/internals/claims.rst"
BASIC = Code(2, "basic")
PRO_1 = Code(1, "pro", days=(-9, 5))
PRO_2 = Code(1, "pro", days=(-9, 0), replaces=PRO_1)
GOLD = Code(1, "gold", replaces=PRO_2)
PRO_3 = Code(1, "pro")


async def count_free(world, edition):
    taken = []
    while use := await world.take(Need(edition), ""):
        taken.append(use)
    for use in taken:
        await world.leave(use)
    await world.settle()
    return len(taken)


async def play(key):
    """Return the cells of each row but its event. With a vendor's `key`, Ann verifies proofs."""
    rows, names = [], {}

    async def install(name, *codes):
        await world.install((BASIC, *codes))
        names[terms_of_code(world.pool.server("hq").state.license.codes[-1]).key] = name

    async def add_row():
        await world.send_heartbeats()
        claims = list(world.pool.server("hq").state.quotas.claims.values())
        fields = [
            ", ".join(names[terms] for claim in claims for terms, _ in getattr(claim, field))
            for field in ("terms", "withdrawn", "resold")
        ]
        assert await count_free(world, "basic") == 2
        free = [each for each in ("gold", "pro") if await count_free(world, each)]
        rows.append([*fields, ", ".join(free)])

    async with open_world("pool") as world:
        await install("pro 1", PRO_1)
        ann = await world.take(Need("pro", key=key))
        await add_row()
        await install("pro 2", PRO_2)
        await add_row()
        await install("gold", GOLD)
        await add_row()
        await world.pass_midnight((BASIC, GOLD))
        await add_row()
        await install("pro 3", GOLD, PRO_3)
        await add_row()
        await world.leave(ann)
        await add_row()
    return rows


async def test_a_pool_does_what_the_table_says():
    table = [cells[1:] for head, cells in reference.entries(PAGE.read_text()) if head == "Event"]
    assert await play("A") == table[1:]


async def test_a_claim_without_a_proof_never_moves():
    rows = await play("")
    assert [row[:3] for row in rows[:-1]] == 5 * [["pro 1", "", ""]]
    assert [row[3] for row in rows] == ["", "", "gold", "gold", "gold", "gold, pro"]
