"""A named user who has lost a place blocks exactly one, and only while the user's programs run."""

from dataclasses import replace

import pytest
from support.virtual.named_users import install, request_for, sign

from licraft.schema.checkouts import Authorization
from licraft.testing import InProcessPool
from terms.oracle import Code, Need
from terms.table import open_world

PRO = Code(2, "pro", 2)
LOSSES = {
    "version": (PRO, (replace(PRO, version=1), Code(2, "basic", 2)), Need("basic", 2)),
    "option": (
        replace(PRO, support="26"),
        (replace(PRO, replaces=replace(PRO, support="26")), Code(2, "basic", 2, support="26")),
        Need("basic", 2),
    ),
    "key": (PRO, (replace(PRO, key="B"), Code(2, "basic", 2)), Need("basic", 2, "A")),
}
"""The first code, those that replace it, and a request for the term that its users lose."""


@pytest.mark.parametrize("second", ["checkout", "offline"])
@pytest.mark.parametrize("loss", LOSSES)
async def test_a_user_with_two_programs_blocks_one_place_and_an_idle_user_none(loss, second):
    old, new, wanted = LOSSES[loss]
    async with open_world("pool", "named") as w:
        await w.install((old,))
        need = Need("pro", 2, "A")
        assert await w.take(need)
        assert await (w.take_offline if second == "offline" else w.take)(need)
        idle = await w.take(need, "amy")
        await w.pool.checkin(w.pool.leader, idle.token)
        w.uses.remove(idle)
        await w.install(new)
        assert await w.take(wanted, "bob")
        assert not await w.take(wanted, "cy")


@pytest.mark.parametrize("loss", LOSSES)
async def test_two_running_users_block_two_places(loss):
    old, new, wanted = LOSSES[loss]
    async with open_world("pool", "named") as w:
        await w.install((old,))
        for user in "ann", "amy":
            assert await w.take(Need("pro", 2, "A"), user)
        await w.install(new)
        assert not await w.take(wanted, "bob")


async def renew(pool, server, token):
    """Return the next token of a seat, whose server may have failed."""
    confirm = {}
    for _ in range(20):
        (result,) = await pool.heartbeat(server, token, confirm=confirm)
        if result.ttl:
            return result.token or token
        confirm = {result.id: result.down_index} if result.status == "confirm" else {}
        await pool.advance(0.5)
    raise AssertionError(result)


@pytest.mark.parametrize("fails_over", [False, True], ids=["at its server", "after a crash"])
@pytest.mark.parametrize("loss", ["version", "option"])
async def test_two_users_who_share_a_seat_block_two_places(loss, fails_over):
    async with InProcessPool(3) as pool:
        server, other = (name for name in pool.names if name != pool.leader)

        def sign_places(version, **options):
            options |= {"share": "host"}
            return sign(pool, count=9, named_users=2, version=version, options=options)

        support = {"support": "26"} if loss == "option" else {}
        await install(pool, sign_places("2", edition="pro", **support))
        seats = [
            (await pool.checkout(server, request_for(user, version="2")))[1]
            for user in ("ann", "amy")
        ]
        assert seats[0].id == seats[1].id
        tokens = [seat.token for seat in seats]
        if fails_over:
            pool.crash(server)
        kept = sign_places("2" if support else "1", edition="pro")
        await install(pool, kept, sign_places("2", edition="basic", **support))
        for _ in range(8 * fails_over):
            await pool.advance(pool.ttl_s / 4)
            tokens = [await renew(pool, other, token) for token in tokens]
        request = request_for("bob", version="2", options=["edition=basic"])
        _, response = await pool.checkout(other, request)
        assert not isinstance(response, Authorization)
        assert response.cause == "named_users"


async def test_more_seats_for_the_same_named_users_renew_no_other_code():
    """Two codes have twice the seats of one, because every named-user code here has ten."""
    basic, pro = Code(1, "basic"), Code(1, "pro", support="27")
    async with open_world("pool", "named") as w:
        await w.install((replace(pro, edition="basic", count=2), basic, replace(pro, count=2)))
        assert await w.take(Need("basic"), "ann")
        assert await w.take(Need("basic"), "bob")
        assert await w.take(Need("basic"), "eve")
        await w._leave_all([use for use in w.uses if not use.support])
        await w.install((basic, pro, replace(pro, days=(-8, 300))))
        await w.ask_for_too_much()
        await w.ask_for_everything()


@pytest.mark.parametrize("key", ["", "A"], ids=["plain", "with proof"])
@pytest.mark.parametrize("is_at_once", [True, False], ids=["at once", "later"])
async def test_more_seats_for_the_same_named_users_cost_them_no_place(key, is_at_once):
    """The renewal of pro names no code. Two basic codes have twice the seats of one."""
    basic, pro = Code(2, "basic", support="26"), Code(2, "pro", support="26")
    half, renewal = replace(basic, count=1), replace(pro, support="27")
    async with open_world("pool", "named") as w:
        await w.install((basic, pro))
        assert await w.take(Need("pro", key=key), "ann")
        assert await w.take(Need("pro", key=key), "amy")
        if not is_at_once:
            await w.install((basic, renewal))
        await w.install((half, replace(half, days=(-8, 300)), renewal))
        assert await w.take(Need("basic", key=key), "bob")
        assert await w.take(Need("basic", key=key), "eve")
        assert not await w.take(Need("basic", key=key), "joe")
        assert not await w.take(Need("pro", key=key), "joe")
        await w.ask_for_too_much()
        await w.ask_for_everything()


@pytest.mark.parametrize("is_named", [True, False], ids=["named renewal", "unnamed renewal"])
async def test_more_seats_cost_no_place_although_their_code_replaces_another_edition(is_named):
    basic, pro, gold = Code(2, "basic", support="26"), Code(2, "pro", support="26"), Code(1, "gold")
    half = replace(basic, count=1)
    renewal = replace(pro, support="27", replaces=pro if is_named else None)
    async with open_world("pool", "named") as w:
        await w.install((basic, pro, gold))
        assert await w.take(Need("pro"), "ann")
        assert await w.take(Need("pro"), "amy")
        await w.install((half, replace(half, days=(-8, 300), replaces=gold), renewal))
        assert await w.take(Need("basic"), "bob")
        assert await w.take(Need("basic"), "eve")
        assert not await w.take(Need(), "joe")
        await w.ask_for_everything()
