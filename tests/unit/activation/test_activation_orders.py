"""A key's terms after orders, refunds and cancellations, from the commands and from a shop."""

import json
import random
import sqlite3
import time
from contextlib import closing

import pytest
from support.real.activation_routes import DAY_S, day

from licraft.cli.common.terminal.errors import DENIED


def summarize(sale):
    return sale["product"], sale["machines"], sale["expires"], sale["canceled"]


def test_a_refund_undoes_one_order(shop):
    key = shop.sell("1 --expires 10d --machines 2")
    ticket = shop.activate(key, "a")
    for words in ("2 --expires 20d", "3 --expires 40d", "4 --expires never --machines 3"):
        shop.sell(f"{words} --renews 1")
    lifetime = shop.renew(ticket)
    assert summarize(shop.show(1)) == ("cad", 3, None, False)
    for order, days in ((4, 70), (2, 50), (2, 50), (1, 40)):
        assert f"2 machines until {day(days)}" in shop.run(f"refund {order}").stdout
        shop.renew(lifetime)  # An older ticket brings nothing back.
    assert "is canceled" in shop.run("refund 3").stdout
    shop.sell("3 --expires 40d --renews 1")
    assert "refunded" in shop.renew(lifetime)
    assert "refunded" in shop.activate(key, "b")
    shop.sell("5 --renews 1")
    assert summarize(shop.show(1)) == ("cad", 2, str(day(10)), False)


def test_the_vendor_can_shorten_a_key_and_always_cancel_it(shop):
    key = shop.sell("first")
    shop.sell(f"second --renews first --expires {day(3)}")
    assert shop.show("first")["expires"] == str(day(3))
    for order, other in (("second", "first"), ("first", "second")):
        assert f"with the paid time of {other}." in shop.run(f"cancel {order}", DENIED).stderr
    assert not shop.show("first")["canceled"]
    shop.run("cancel second --yes")
    assert shop.show("first")["canceled"]
    shop.sell("third --renews first")
    assert shop.run(f"cancel {key}").stdout == "the key of first is canceled\n"
    assert shop.show("first")["canceled"]
    assert key.encode() not in b"".join(path.read_bytes() for path in shop.directory.iterdir())


def test_a_length_does_not_end_a_lifetime_key_unasked(shop):
    shop.sell("1")
    renew = "sell 2 --renews 1 --expires 30d"
    assert "never expires" in shop.run(renew, DENIED).stderr
    assert shop.show(1)["expires"] is None
    shop.run(f"{renew} --yes")
    assert shop.show(1)["expires"] == str(day(30))


def test_the_shop_api_needs_the_current_token(shop):
    def post(header):
        return shop.request("/v1/orders", b'{"order": 1}', authorization=header).status

    assert b"activation token" in shop.request("/v1/orders").body
    old, new = (shop.run("token --yes").stdout.strip() for _ in range(2))
    assert [post(each) for each in ("", "Bearer ", f"Bearer {old}", new)] == [401] * 4
    assert shop.list_hosts() == {}
    assert shop.run("token", DENIED).stdout == ""
    assert post(f"bearer {new}") == 200
    assert new.encode() not in b"".join(path.read_bytes() for path in shop.directory.iterdir())
    shop.run("token --revoke")
    assert post(f"Bearer {new}") == 404


@pytest.mark.parametrize(
    ("expires", "expected"),
    [
        ("2040-03-01", "2040-03-01"),
        ("2040-03-01T23:59:59.123456789Z", "2040-03-01"),
        ("2040-03-01T23:00:00-05:00", "2040-03-02"),
        ("2040-03-01 10:00:00", "2040-03-01"),
        (2214172800, "2040-03-01"),
        ("2214172800000", "2040-03-01"),
        ("2020-01-01", "2020-01-01"),
        ("never", None),
    ],
)
def test_a_shop_gives_dates_in_its_own_form(shop, expires, expected):
    sold = shop.send("orders", order=7, expires=expires)
    assert (sold["expires"], sold) == (expected, shop.show(7))


@pytest.mark.parametrize(
    ("route", "status", "fields"),
    [
        *(("orders", 400, {"expires": each}) for each in (0, "30", "", "soon", 1e300, True)),
        ("orders", 400, {"expire": "1y"}),
        ("orders", 400, {"time": "yesterday"}),
        ("orders", 400, {"time": -1}),
        ("cancellations", 400, {"order": 1, "time": "2999-01-01T00:00:00Z"}),
        ("orders", 400, {"machines": 0}),
        ("orders", 400, {"product": "../cad"}),
        ("orders", 409, {"renews": 3}),
        ("orders", 409, {"order": 1, "machines": 2}),
        ("cancellations", 409, {}),
        ("refunds", 409, {}),
    ],
)
def test_a_bad_or_early_request_changes_nothing(shop, route, status, fields):
    shop.send("orders", order=1)
    before = shop.run("list --json").stdout
    shop.send(route, status, **{"order": 2} | fields)
    assert shop.run("list --json").stdout == before


def test_late_and_repeated_requests_neither_shorten_nor_end_a_key(shop):
    now_s = int(time.time())
    shop.send("orders", order=1, expires=str(day(5)), time=now_s - 90)
    shop.send("orders", order=3, renews=1, expires=str(day(60)), machines=3, time=now_s - 30)
    late = shop.send("orders", order=2, renews=1, expires=str(day(30)), machines=2, time=now_s - 60)
    assert summarize(late) == ("cad", 3, str(day(60)), False)
    assert not shop.send("cancellations", order=1, time=now_s - 40)["canceled"]
    assert shop.send("cancellations", order=3)["canceled"]
    revived = shop.send("orders", order=4, renews=1, expires=str(day(1)))
    assert summarize(revived) == summarize(late)
    assert [shop.send("cancellations", order=late) for late in (3, 2)] == [revived] * 2
    assert shop.send("refunds", order=4)["canceled"]


@pytest.mark.parametrize(
    ("first", "expected"),
    [("never", (None, False)), (9, (9, False)), (0, (0, False)), (-1, (400, True))],
)
def test_canceling_a_renewal_leaves_the_time_that_was_paid_before(shop, first, expected):
    now_s, (last_day, is_canceled) = int(time.time()), expected
    expires = first if first == "never" else str(day(first))
    shop.send("orders", order=1, expires=expires, time=now_s - 90)
    if first != "never":  # Shops announce a period before its payment.
        shop.send("terms", order=1, expires=str(day(400)), time=now_s - 70)
    shop.send("orders", order=2, renews=1, expires=str(day(400)), machines=3, time=now_s - 60)
    sale = shop.send("cancellations", order=2, time=now_s)
    expires = None if last_day is None else str(day(last_day))
    assert summarize(sale) == ("cad", 3 if is_canceled else 1, expires, is_canceled)
    assert shop.send("cancellations", order=2) == sale
    assert shop.send("cancellations", order=1)["canceled"]


def test_a_cancellation_that_an_earlier_release_stored_still_ends_the_whole_key(shop):
    shop.send("orders", order=1, expires="1y")
    shop.send("orders", order=2, renews=1, expires="1y")
    shop.send("cancellations", order=2)
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db, db:
        db.execute("UPDATE events SET expires = '' WHERE kind = 'cancellation'")
        db.execute("UPDATE sales SET is_canceled = 1")
    assert shop.send("terms", order=1, machines=2, time=time.time() + 9)["canceled"]
    assert not shop.send("terms", order=1, expires="never", time=time.time() + 9)["canceled"]


@pytest.mark.parametrize("seed", range(12))
def test_the_order_and_number_of_a_shops_requests_do_not_matter(shop, seed):
    rng = random.Random(seed)
    shop.init("--feature cad --product pro")
    now_s = int(time.time())
    times = sorted(rng.choices(range(now_s - 120 * DAY_S, now_s - 30 * DAY_S, DAY_S), k=6))
    requests = []
    for number, time_s in enumerate(times):
        terms = {
            "expires": rng.choice(["1mo", "1y", "9d", str(day(rng.randint(-9, 400))), "never"]),
            "machines": rng.choice([None, 1, 4]),
            "product": rng.choice(["cad", "pro", *[None] * number]),
            "renews": rng.randrange(number) if number else None,
        }
        requests.append(("orders", {"order": number, "time": time_s, **terms}))
        if rng.random() < 0.4:
            requests.append(("cancellations", {"order": number, "time": time_s + 30 * DAY_S}))
        if rng.random() < 0.4:
            requests.append(("refunds", {"order": number}))

    def deliver(prefix, queue):
        before = None
        while queue:
            route, fields = queue.pop(0)
            names = {
                n: f"{prefix}{fields[n]}" for n in ("order", "renews") if fields.get(n) is not None
            }
            sale = shop.send(route, None, **fields | names)
            if sale.get("status") == 409:
                queue.append((route, fields))
                continue
            if route == "orders" and before and not before["canceled"]:
                assert (sale["expires"] or "never") >= (before["expires"] or "never")
            before = sale
        return summarize(before)

    expected = deliver("in order ", list(requests))
    for turn in range(4):
        assert deliver(f"{turn}-", rng.sample(requests * 2, 2 * len(requests))) == expected


def lose_a_renewal(shop):
    """Return a ticket with a renewal of 20 days, which the restored database does not have."""
    key = shop.send("orders", order=1, expires="10d")["key"]
    shop.back_up()
    shop.send("orders", order=2, renews=1, expires="20d", machines=2)
    ticket = shop.activate(key, "a")
    shop.restore()
    assert shop.renew(ticket).id == ticket.id
    shop.ahead_s = 60
    return ticket


def test_a_lost_order_counts_once_when_it_is_repeated_and_can_be_refunded(shop):
    ticket = lose_a_renewal(shop)
    repeated = shop.send("orders", order=2, renews=1, expires="20d", machines=2)
    assert summarize(repeated) == ("cad", 2, str(day(30)), False)
    shop.send("refunds", order=2)
    shop.renew(ticket)
    assert summarize(shop.show(1)) == ("cad", 1, str(day(10)), False)


def test_a_lost_order_outlasts_other_orders_and_refunds(shop):
    lose_a_renewal(shop)
    newer = shop.send("orders", order=3, renews=1, expires="5d", time=time.time() + 50)
    assert summarize(newer) == ("cad", 2, str(day(35)), False)
    shop.send("refunds", order=3)
    assert summarize(shop.send("refunds", order=1)) == ("cad", 2, str(day(30)), False)


def test_a_key_that_only_a_ticket_knows_can_be_renewed_and_refunded(shop):
    shop.send("refunds", 409, order=1)
    shop.back_up()
    ticket = shop.activate(key := shop.sell("1 --expires 30d"), "a")
    shop.restore()
    shop.renew(ticket)
    assert shop.show(key)["order"] is None
    renewed = shop.send("orders", order=2, renews=1, expires=str(day(9)))
    assert (renewed["key"], renewed["expires"]) == (key, str(day(30)))
    assert "sell it again" in shop.send("refunds", 409, order=1)["detail"]
    shop.sell("1 --expires 30d")
    assert shop.send("refunds", order=1)["expires"] == str(day(9))


def test_orders_of_release_1_0_can_be_refunded(shop):
    for words in ("1 --expires 10d", "2 --renews 1 --expires 20d", "3 --renews 1 --expires 5d"):
        shop.sell(f"{words} --machines {words[0]}")
    shop.sell("canceled")
    shop.run("cancel canceled")
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        db.execute("DROP TABLE events")
    shop.run("refund 2")
    assert summarize(shop.show(1)) == ("cad", 3, str(day(15)), False)
    late = shop.send("orders", order=4, renews="canceled", time=time.time() - 60)
    assert late["canceled"]
    assert not json.loads(shop.sell("5 --renews canceled --json"))["canceled"]
