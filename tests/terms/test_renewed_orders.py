"""A renewal that names a code carries that code's holders, even if another has the same options."""

import random
from dataclasses import replace

import pytest

from licraft.core import state_version
from licraft.core.licenses.named_places import list_held_versions
from licraft.core.licenses.offer_history import CARRIES_SINCE
from terms.oracle import Code, Need
from terms.table import DEFAULT_GRACE, open_world

pytestmark = pytest.mark.gate

FIRST = Code(4, "basic", support="27", days=(-9, 200))
SECOND = Code(1, "basic", support="27", days=(-9, 100))
PRO = Code(2, "pro", support="27", days=(-9, 150))
BASIC_USER, PRO_USER = Need("basic"), Need("pro")


def renew(old, **changes):
    new = {"support": str(int(old.support) + 1), "days": (-9, old.days[1] + 30), "replaces": old}
    return replace(old, **new | changes)


async def take_all(w, need, at=None, most=9):
    """Return the seats that strangers get. A site needs a moment to lease them."""
    uses = []
    while len(uses) < most and (use := await w.take(need, "", at=at, wait=8 * bool(w.sites))):
        uses.append(use)
    return uses


async def count_free(w, need, at=None):
    await w._leave_all(uses := await take_all(w, need, at))
    await w.pool.advance(1)
    return len(uses)


async def start(w, holding, count, need=BASIC_USER):
    booking = holding == "step" and await w.book(count)
    for number in range(count):
        if holding == "offline":
            assert await w.take_offline(need, user=f"ann{number}")
        else:
            wanted = replace(need, key="A" * (holding == "proof"))
            assert await w.take(wanted, "ann" if booking else f"ann{number}", job=booking, wait=30)


HOLDINGS = [
    *(("pool", "", each) for each in ("checkout", "proof", "offline", "step")),
    *(("site", "", each) for each in ("checkout", "proof", "offline")),
    *(("pool", "named", each) for each in ("checkout", "proof")),
    ("pool", "share", "checkout"),
]


@pytest.mark.parametrize(("place", "mode", "holding"), HOLDINGS)
@pytest.mark.parametrize("second", [SECOND, replace(FIRST, count=1)], ids=["later", "same day"])
async def test_renewing_one_order_locks_out_no_other_edition(place, mode, holding, second):
    async with open_world(place, mode) as w:
        await w.install((FIRST, second, PRO))
        await start(w, holding, 4)
        await w.install((renew(FIRST), second, PRO))
        await w.send_heartbeats()
        for pool in dict.fromkeys((w.pool, w.home)):
            assert await count_free(w, PRO_USER, pool) == 2
            assert await count_free(w, BASIC_USER, pool) == 1


@pytest.mark.parametrize("place", ["pool", "site"])
@pytest.mark.parametrize("newer", ["renewal", "other order"])
async def test_the_old_holders_leave_a_newer_version_free(place, newer):
    second = replace(SECOND, count=2, version=1 + (newer == "other order"))
    first = replace(FIRST, count=2)
    async with open_world(place) as w:
        await w.install((first, PRO))
        await start(w, "checkout", 2)
        await w.install((first, second, PRO))
        await w.install((renew(first, version=3 - second.version), second, PRO))
        assert len(await take_all(w, Need("basic", 2), w.pool)) == 2
        assert await count_free(w, PRO_USER, w.pool) == 2


@pytest.mark.parametrize("place", ["pool", "site"])
@pytest.mark.parametrize(("seats", "free"), [(1, 0), (2, 1), (3, 2)])
async def test_a_smaller_renewal_carries_only_as_many_as_it_has_seats(place, seats, free):
    spare = Code(3, "lite")
    async with open_world(place) as w:
        await w.install((FIRST, SECOND, PRO, spare))
        await start(w, "checkout", 4)
        await w.install((renew(FIRST, count=seats), SECOND, PRO, spare))
        assert await count_free(w, BASIC_USER, w.pool) == 0
        assert await count_free(w, PRO_USER, w.pool) == free


THIRD = replace(SECOND, count=2, days=(-9, 120))
NEXT = renew(FIRST)
SALES = {
    "a split": [(renew(FIRST, count=3), renew(FIRST, count=1, support="27"), SECOND)],
    "a split into two editions": [
        (renew(FIRST, count=3), renew(FIRST, count=1, edition="gold"), SECOND)
    ],
    "a merge": [(renew(FIRST, count=5), renew(SECOND, days=NEXT.days), THIRD)],
    "a renewal of a renewal": [(NEXT, SECOND), (renew(NEXT), SECOND)],
    "a late renewal": [(SECOND,), (NEXT, SECOND)],
    "one order after the other": [(NEXT, SECOND), (NEXT, renew(SECOND))],
    "an upgrade of the other order": [
        (NEXT, SECOND),
        (NEXT, renew(SECOND, support="27", edition="pro"), THIRD),
    ],
}


@pytest.mark.parametrize("place", ["pool", "site"])
@pytest.mark.parametrize("sale", SALES)
async def test_the_holders_are_carried_through(place, sale):
    async with open_world(place) as w:
        await w.install((FIRST, SECOND, PRO))
        await start(w, "checkout", 4)
        for codes in SALES[sale]:
            await w.install((*codes, PRO))
        sold = sum(code.count for code in w.licenses[-1] if code.edition == "pro")
        assert await count_free(w, PRO_USER, w.pool) == sold
        await w.ask_for_too_much(everywhere=True)
        await w.ask_for_everything()


async def test_a_renewal_does_not_carry_the_holders_of_another_order():
    """One order was changed from pro to basic. The other is then renewed as pro."""
    other = replace(PRO, days=(-9, 50))
    basic = renew(other, edition="basic")
    async with open_world("pool") as w:
        await w.install((other, PRO))
        await w.install((basic, PRO))
        await start(w, "checkout", 2, PRO_USER)
        assert await count_free(w, PRO_USER) == 0
        await w.install((basic, renew(PRO, support="27")))
        assert await count_free(w, PRO_USER) == 0
        assert await count_free(w, BASIC_USER) == 2


async def test_a_pool_of_state_version_8_follows_the_rule_after_its_upgrade(monkeypatch):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", CARRIES_SINCE - 1)
    async with open_world("pool") as w:
        await w.install((FIRST, SECOND, PRO))
        await start(w, "checkout", 4)
        await w.install((NEXT, SECOND, PRO), later=(FIRST,))
        assert await count_free(w, PRO_USER) == 0
        monkeypatch.undo()
        await w.restart()
        await w.send_heartbeats()
        assert await count_free(w, PRO_USER) == 2
        assert await count_free(w, BASIC_USER) == 1


async def has_current_proof(w, use):
    for _ in range(3):
        result = await w._send_heartbeat(use)
        if result and isinstance(result.license_code, int):
            return True
        await w.pool.advance(2)
    return False


async def play_three_years(place, mode, key, seed):
    """Each midnight is the anniversary of one order. The pool stays full, and restarts slowly."""
    r = random.Random(seed)
    editions = r.sample(["basic", "pro", r.choice(["basic", "pro"])], 3)
    orders = [Code(r.randint(1, 3), e, support="27", days=(-9, n)) for n, e in enumerate(editions)]
    async with open_world(place, mode, **DEFAULT_GRACE) as w:

        async def restart(uses):
            await w._leave_all(uses)
            await w.pool.advance(3 if w.sites else 0.3)
            for edition in r.sample(["basic", "pro"], 2):
                sold = sum(code.count for code in orders if code.edition == edition)
                for _ in range(sold - sum(use.need.edition == edition for use in w.uses)):
                    pool = r.choice((w.pool, w.home))
                    use = await w.take(Need(edition, key=key), "", at=pool, wait=70 * bool(w.sites))
                    assert use, f"denial: {w.trace[-1].strip()}"
                assert not await w.take(Need(edition, key=key), "", at=w.pool)
            await w.send_heartbeats()

        await w.install(tuple(orders))
        await restart([])
        for day in range(1, 10):
            old = orders[(day - 1) % 3]
            new = renew(old, days=(day, day + 2))
            await w.install(tuple(orders), later=(new,))
            orders[(day - 1) % 3] = new
            await w.pass_midnight(tuple(orders))
            await w.send_heartbeats()
            for use in w.uses if key else ():
                assert await has_current_proof(w, use), f"proof: {use.seat} has none"
            earlier = r.sample(w.uses, len(w.uses))
            await restart(earlier[::2])
            await restart(earlier[1::2])


@pytest.mark.parametrize(
    ("place", "mode", "key"),
    [
        ("pool", "", ""),
        ("pool", "", "A"),
        ("pool", "named", ""),
        ("site", "", ""),
        ("site", "", "A"),
    ],
)
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.soak) for n in range(1, 9))]
)
async def test_orders_are_renewed_one_by_one_for_three_years(place, mode, key, seed):
    await play_three_years(place, mode, key, seed)


@pytest.mark.parametrize("key", ["", "A"], ids=["plain", "with proof"])
@pytest.mark.parametrize("versions", [(2, 2, 1), (2, 1, 2), (1, 2, 2)], ids=str)
async def test_a_renewal_carries_a_named_user_rather_than_an_older_version_of_its_options(
    key, versions
):
    old, older = Code(2, "pro", 2, support="26"), Code(1, "pro", 1, support="26")
    async with open_world("pool", "named") as w:
        await w.install((old, older))
        for number, version in enumerate(versions):
            assert await w.take(Need("pro", version, key), f"ann{number}")
        await w.install((renew(old), older, replace(old, count=1)))
        assert await w.take(Need("pro", 2, key), "bob")
        assert not await w.take(Need(), "joe")
        for number, version in enumerate(versions):
            assert await w.take(Need("pro", version), f"ann{number}")
        await w.ask_for_everything()


@pytest.mark.parametrize(("support", "version"), [("27", "2"), ("28", "1")])
async def test_state_version_8_places_the_users_of_a_split_code_as_1_2_does(
    monkeypatch, support, version
):
    """Servers of 1.2 apply the same log, so this must hold even where it gives an older version."""
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", CARRIES_SINCE - 1)
    old = Code(2, "pro", 2, support="26")
    one, other = (renew(old, count=1, support=year) for year in ("27", "28"))
    older = replace(one, version=1, support=support)
    async with open_world("pool", "named") as w:
        await w.install((old,))
        await start(w, "checkout", 2, Need("pro", 2))
        await w.install((one, other, older))
        names = w._server(w.pool).state.named_users["cad"]
        versions = [list_held_versions(names, user) for user in ("ann0", "ann1")]
        assert versions == [("2",), (version,)]
