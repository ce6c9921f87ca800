"""Ann runs pro in version 2, and then only another edition has a place for that version."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from support.virtual.named_users import install, request_for, sign

from licraft.schema.checkouts import Authorization
from licraft.testing import InProcessPool
from terms.oracle import Code, Need
from terms.table import HOLDINGS, open_world

PRO = Code(1, "pro", 2)
OLD_PRO = replace(PRO, version=1)
BASIC = Code(1, "basic", 2)
CHANGES = {
    "basic is new": ((PRO,), (OLD_PRO, BASIC)),
    "basic stays": ((BASIC, PRO), (OLD_PRO, BASIC)),
    "pro is renamed": ((BASIC, PRO), (Code(1, "max", replaces=PRO), BASIC)),
    "pro is gone": ((Code(2), BASIC, PRO), (Code(2), BASIC)),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("holding", ["checkout", "named user", "named user offline"])
async def test_a_running_user_counts_toward_the_version(change, holding):
    old, new = CHANGES[change]
    async with open_world("pool", "named") as w:
        await w.install(old)
        assert await HOLDINGS[holding].take(w)
        await w.install(new)
        await w.ask_for_too_much()
        await w.ask_for_everything()


@pytest.mark.parametrize("holding", ["checkout", "named user"])
async def test_a_running_user_counts_toward_the_version_after_her_code_has_expired(holding):
    async with open_world("pool", "named") as w:
        await w.install((OLD_PRO, BASIC, replace(PRO, days=(-9, 0))))
        assert await HOLDINGS[holding].take(w)
        await w.pass_midnight((OLD_PRO, BASIC))
        await w.send_heartbeats()
        await w.ask_for_too_much()


async def test_the_version_is_free_once_she_has_restarted():
    async with open_world("pool", "named") as w:
        await w.install((PRO,))
        first = await w.take(Need("pro", 2))
        await w.install((OLD_PRO, replace(BASIC, count=2)))
        assert await w.take(Need(version=2), "bob")
        assert not await w.take(Need(version=2), "cy")
        assert await w.take(Need("pro", 1))
        await w.leave(first)
        await w.settle()
        assert await w.take(Need(version=2), "cy")


@pytest.mark.parametrize("is_offline", [False, True], ids=["online", "offline"])
async def test_a_user_whose_class_has_shrunk_counts_until_its_old_programs_have_ended(is_offline):
    async with open_world("pool", "named") as w:
        await w.install((replace(PRO, count=2),))
        assert await w.take(Need("pro", 2), "amy")
        assert await (w.take_offline if is_offline else w.take)(Need("pro", 2))
        first = list(w.uses)
        await w.install((PRO, OLD_PRO, BASIC))
        assert not await w.take(Need(version=2), "bob")
        assert await w.take(Need("pro", 2), "amy")
        assert await w.take(Need("pro", 1))
        for use in first:
            await w.leave(use)
        await w.install((PRO, OLD_PRO, BASIC, Code(1)))
        assert await w.take(Need(version=2), "bob")


@pytest.mark.parametrize("proof", [{}, {"nonce": "3.1"}], ids=["plain", "proved"])
async def test_a_program_with_further_options_is_not_taken_for_hers(proof):
    async with InProcessPool(1) as pool:

        def sign_places(count, version, **options):
            return sign(pool, uncounted=True, named_users=count, version=version, **options)

        async def take(user, **terms):
            return (await pool.checkout("alpha", request_for(user, version="2", **terms)))[1]

        pro = sign_places(2, "2", options={"edition": "pro"})
        await install(pool, sign_places(1, "2"), pro)
        ann = await take("ann")
        assert isinstance(await take("bob", options=["edition=pro"], **proof), Authorization)
        await pool.checkin("alpha", ann.token)
        await install(pool, sign_places(1, "1"), pro)
        assert isinstance(await take("cy", options=["edition=pro"]), Authorization)


async def test_she_can_take_the_place_that_her_program_blocks():
    async with open_world("pool", "named") as w:
        await w.install((PRO,))
        assert await w.take(Need("pro", 2))
        await w.install((OLD_PRO, BASIC))
        assert await w.take(Need("basic", 2))


async def test_of_three_who_ask_at_once_one_gets_the_place_beside_hers():
    async with open_world("three", "named") as w:
        await w.install((PRO,))
        assert await w.take(Need("pro", 2))
        await w.install((OLD_PRO, replace(BASIC, count=2)))
        requests = (w.pool.checkout(name, request_for(name, version="2")) for name in w.pool.names)
        responses = await asyncio.gather(*requests)
        assert sum(isinstance(body, Authorization) for _, body in responses) == 1


async def test_a_user_whose_place_was_upgraded_keeps_a_second_one_of_her_old_edition():
    upgrade = Code(1, "max", 2, replaces=PRO)
    async with open_world("pool", "named") as w:
        await w.install((OLD_PRO, PRO))
        first = await w.take(Need("pro", 2))
        await w.install((OLD_PRO, upgrade))
        assert await w.take(Need("pro"))
        await w.leave(first)
        await w.install((OLD_PRO, upgrade, Code(1, "basic")))
        assert not await w.take(Need("pro"), "bob")


async def test_she_keeps_that_second_place_for_her_offline_seat_after_a_restore():
    old, other = replace(PRO, offline="30d"), replace(OLD_PRO, offline="30d")
    upgrade = Code(1, "max", 2, offline="30d", replaces=old)
    async with open_world("pool", "named") as w, AsyncExitStack() as stack:
        await w.install((other, old))
        first = await w.take(Need("pro", 2))
        await w.install((other, upgrade), later=(old,))  # The file keeps the replaced code.
        await w.pool.checkin(w.pool.leader, first.token)
        w.uses.remove(first)
        assert await w.take_offline(Need("pro"))
        await w.restore_parent(stack)
        assert not await w.take(Need("pro"), "bob", at=w.pool)
