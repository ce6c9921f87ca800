"""Every server shows unused reserved seats separately from the seats in use."""

from datetime import datetime, timedelta

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest

POLICY = """\
number: {}
rules:
- reserve: cad
  for: ann
  seats: 4
- reserve: cad
  for: host ws*
  seats: 3
  lend: {}
- limit: c*
  for: bob
  together: 5
"""


async def install(pool, number=1, lends="false"):
    text = POLICY.format(number, lends)
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(text)
    )
    assert answer.number == number, answer
    # Each server must report its existing checkouts before new ones are granted.
    await pool.advance(2.0)


async def checkout(pool, user, count, host="lap1"):
    client = ClientInfo(user=user, host=host)
    status, _ = await pool.checkout(pool.leader, CheckoutRequest("cad", count, client=client))
    await pool.advance(2.0)
    return status


def seat_counts(pool):
    """Return the counts of used, unused reserved, and offline seats, on which all servers must
    agree.
    """
    views = [pool.server(name).admin.views.get_feature("cad") for name in pool.running]
    (figures,) = {(view.in_use, view.reserved, view.commuters - view.booked) for view in views}
    return figures


async def test_unused_reservations_are_not_counted_as_in_use(pool):
    async with pool:
        await pool.install({"cad": 10})
        assert seat_counts(pool) == (0, 0, 0)
        await install(pool)
        assert seat_counts(pool) == (0, 7, 0)
        assert await checkout(pool, "ann", 1) == 201
        assert seat_counts(pool) == (1, 6, 0)
        assert await checkout(pool, "bob", 3) == 201
        assert seat_counts(pool) == (4, 6, 0)
        assert await checkout(pool, "carl", 1) == 403, "all others are kept"
        rules = pool.server(pool.running[-1]).admin.views.list_rules("cad")
        assert [(r.line, r.people, r.held, r.idle) for r in rules.rules] == [
            (3, "ann", 1, 3),
            (6, "host ws*", 0, 3),
            (10, "bob", 3, 0),
        ]
        assert (rules.number, rules.total) == (1, 3)
        assert rules.rules[0].text == "reserve cad for ann: 4"


async def test_free_seat_count_depends_on_the_user_and_host(pool):
    async with pool:
        await pool.install({"cad": 10})
        await install(pool)
        assert await checkout(pool, "bob", 1) == 201
        server = pool.server(pool.leader)
        free = {}
        for user, host in (("ann", "lap1"), ("carl", "lap1"), ("carl", "ws5"), ("bob", "ws5")):
            free[user, host] = (await server.check("cad", 1, "", user, host)).unused
        assert free == {
            ("ann", "lap1"): 6,
            ("carl", "lap1"): 2,
            ("carl", "ws5"): 5,
            ("bob", "ws5"): 4,
        }


async def test_lending_reservation_withholds_no_seats(pool):
    async with pool:
        await pool.install({"cad": 10})
        await install(pool, lends="true")
        assert seat_counts(pool) == (0, 4, 0)
        assert await checkout(pool, "carl", 6) == 201


async def test_seats_already_held_by_others_are_not_counted_as_reserved(pool):
    async with pool:
        await pool.install({"cad": 10})
        assert await checkout(pool, "carl", 8) == 201
        await install(pool)
        assert seat_counts(pool) == (8, 2, 0)


async def test_offline_seats_count_in_their_reservation(pool):
    async with pool:
        await pool.install({"cad": 10})
        await install(pool)
        client = ClientInfo(user="ann", host="lap7")
        request = OfflineRequest("cad", "lap7", ["id.1234"], 2, 86_400.0, client=client)
        status, _ = await pool.server(pool.leader).take_offline(request)
        assert status == 201
        await pool.advance(2.0)
        assert seat_counts(pool) == (0, 5, 2)
        view = pool.server(pool.leader).admin.views.get_feature("cad")
        assert view.deployed - view.in_use - view.commuters - view.reserved == 3
        assert await checkout(pool, "carl", 4) == 403
        assert await checkout(pool, "carl", 3) == 201
        (seat,) = pool.server(pool.leader).clients.offline.list_seats().seats
        taken, until = map(datetime.fromisoformat, (seat.since, seat.until))
        assert until - taken == timedelta(days=1)


async def test_a_feature_without_a_policy_has_no_rules(pool):
    async with pool:
        await pool.install({"cad": 10})
        found = pool.server(pool.leader).admin.views.list_rules("cad")
        assert (found.number, found.rules, found.total) == (0, [], 0)
        assert pool.server(pool.leader).admin.views.list_rules("sim").code == "unknown_feature"
