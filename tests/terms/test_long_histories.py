"""A holder that has run through more license changes than the pool remembers is still counted."""

from dataclasses import replace

import pytest

from licraft.core.counting.withdrawn_terms import MAX_REMEMBERED
from terms.oracle import Code, Need
from terms.table import open_world

pytestmark = pytest.mark.gate

BASIC = Code(2, "basic")
PRO = Code(1, "pro", 2)
FIRST = Need("pro", 2, "A")


async def rename_daily(w, changes):
    """A running program's claim moves to another code only when its own has expired."""
    codes = BASIC, replace(PRO, days=(-9, 0))
    await w.install(codes)
    assert await w.take(FIRST)
    for day in range(1, changes + 1):
        renamed = replace(PRO, edition=f"e{day}", days=(day, day))
        await w.install(codes, later=(renamed,))
        await w.pass_midnight(codes := (BASIC, renamed))
        await w.send_heartbeats()
    return codes


async def rename_at_site(w, changes, **fields):
    """A lease moves with each new license."""
    await w.install((BASIC, PRO))
    assert await w.take(FIRST)
    for number in range(changes):
        codes = replace(BASIC, **fields), replace(PRO, edition=f"e{number}", **fields)
        await w.install(codes)
        await w.send_heartbeats()
    return codes


def count_remembered(w):
    state = w.pool.server("hq").state
    leases = (each.earlier for site in state.sites.values() for each in site.holders.values())
    return max(map(len, (*leases, *(each.withdrawn for each in state.quotas.claims.values()))))


@pytest.mark.parametrize("place", ["pool", "site"])
@pytest.mark.parametrize("changes", [MAX_REMEMBERED + 1, MAX_REMEMBERED + 3])
@pytest.mark.parametrize("is_rollback", [False, True], ids=["added", "rollback"])
async def test_the_first_edition_is_not_sold_twice(place, changes, is_rollback):
    async with open_world(place) as w:
        last = await (rename_daily if place == "pool" else rename_at_site)(w, changes)
        assert MAX_REMEMBERED <= count_remembered(w) <= MAX_REMEMBERED + 1
        if place == "site":  # Otherwise the seat could move before strangers ask.
            await w.set_link(is_cut=True)
        await w.install((BASIC, PRO) if is_rollback else (*last, PRO))
        await w.ask_for_too_much()
        if place == "site":
            await w.set_link(is_cut=False)
            await w.ask_for_too_much(everywhere=True)
        await w.ask_for_everything()


@pytest.mark.parametrize("dropped", [{"version": 1}, {"key": "B"}], ids=str)
async def test_the_first_version_and_key_at_a_site_are_not_sold_twice(dropped):
    async with open_world("site") as w:
        last = await rename_at_site(w, MAX_REMEMBERED + 2, **dropped)
        await w.set_link(is_cut=True)
        await w.install((*last, replace(PRO, edition="")))
        await w.ask_for_too_much()
        await w.set_link(is_cut=False)
        await w.ask_for_too_much(everywhere=True)
        await w.ask_for_everything()


async def test_a_claim_with_a_summary_blocks_no_other_edition():
    async with open_world("pool") as w:
        await rename_daily(w, MAX_REMEMBERED + 2)
        assert await w.take(Need("basic"), "", count=2)


async def test_a_site_with_a_summary_blocks_no_other_edition_and_gets_the_renewal():
    async with open_world("site") as w:
        *_, renewal = await rename_at_site(w, MAX_REMEMBERED + 2)
        assert await w.take(Need("basic"), "", at=w.pool, count=2)
        assert await w.take(Need(renewal.edition), old=w.uses[0])


async def test_a_site_uses_its_seat_again_after_a_long_rollback():
    async with open_world("site") as w:
        await rename_at_site(w, MAX_REMEMBERED + 2)
        await w.install((BASIC, PRO))
        await w.ask_for_too_much(everywhere=True)
        await w.leave(w.uses[0])
        assert await w.take(FIRST, wait=90)
        assert await w.take(Need("basic"), "", at=w.pool, count=2, wait=90)


async def test_the_holders_of_several_summarized_classes_add_up():
    first = replace(PRO, support="26"), replace(PRO, support="27")
    async with open_world("site") as w:
        await w.install(first)
        assert await w.take(FIRST)
        assert await w.take(FIRST)
        for number in range(MAX_REMEMBERED + 1):
            await w.install((BASIC, last := Code(2, f"e{number}", 2)))
            await w.send_heartbeats()
        await w.set_link(is_cut=True)
        await w.install((BASIC, last, replace(PRO, count=2)))
        await w.ask_for_too_much()
