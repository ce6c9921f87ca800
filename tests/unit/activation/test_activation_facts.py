"""A key's terms after a shop's facts and reversed refunds, and reading a sale."""

import json
import random
import sqlite3
import time
from contextlib import closing
from itertools import permutations
from urllib.parse import quote

import pytest
from support.real.activation_routes import DAY_S, day

START_S = int(time.time()) - 100 * DAY_S


def build(route, when, expires=None, **fields):
    """Return a request at the time `when`, whose last day is `expires` days from today."""
    fields["expires"] = None if expires is None else str(day(expires))
    given = {name: value for name, value in fields.items() if value is not None}
    return route, {"order": "sub", "time": START_S + when, **given}


def first(when, expires, **fields):
    return build("orders", when, expires, **{"product": "cad"} | fields)


def pay(when, order, expires, **fields):
    return build("orders", when, expires, order=order, renews="sub", **fields)


def fact(when, expires=None, **fields):
    return build("terms", when, expires, **fields)


def overdue(when, expires):
    return fact(when, expires, past_due=True)


def cancel(when):
    return build("cancellations", when)


def refund(when, order):
    return build("refunds", when, order=order)


def reverse(when, order):
    return build("refund-reversals", when, order=order)


def deliver(shop, prefix, requests):
    """Send requests as a shop does, which retries a 409. Return the last response."""
    queue, sale = list(requests), None
    for _ in range(len(queue) ** 2):
        if not queue:
            break
        route, fields = queue.pop(0)
        names = {name: prefix + fields[name] for name in ("order", "renews") if name in fields}
        sale = shop.send(route, None, **fields | names)
        if sale.get("status") == 409:
            queue.append((route, fields))
    assert not queue, sale
    return sale


CANCELED = None
HISTORIES = {
    "shortened": (5, 1, [first(0, 30), fact(1, 40), fact(2, 5)]),
    "lengthened": (40, 1, [first(0, 30), fact(1, 5), fact(2, 40)]),
    "paid later": (60, 1, [first(0, 30), fact(1, 5), pay(2, "b", 60)]),
    "first order later": (30, 2, [fact(0, 5, machines=3), first(1, 30, machines=2), cancel(-1)]),
    "on demand": (60, 3, [fact(0, 30, machines=3), pay(1, "b", 60)]),
    "only machines": (30, 2, [first(0, 30), fact(1, machines=4), fact(2, machines=2)]),
    "tie of facts": (9, 4, [fact(1, 5, machines=4), fact(1, 9), first(1, 30)]),
    "revived": (40, 1, [first(0, 30), cancel(1), fact(2, 40)]),
    "not revived": (CANCELED, 2, [first(0, 30), cancel(1), fact(2, machines=2)]),
    "tie with a cancellation": (CANCELED, 1, [first(0, 30), cancel(1), fact(1, 40)]),
    "refund, fact first": (30, 1, [first(0, 30), fact(1, 60), pay(2, "b", 60), refund(3, "b")]),
    "refund, fact last": (30, 1, [fact(0, 30), pay(1, "b", 60), refund(2, "b"), fact(3, 60)]),
    "refund of an extra": (60, 1, [first(0, 60), pay(1, "b", 60), fact(2, 60), refund(3, "b")]),
    "refund of all": (CANCELED, 1, [fact(0, 60), pay(1, "b", 60), refund(2, "b")]),
    "refund of the first": (CANCELED, 1, [first(0, 30), fact(1, 40), refund(2, "sub")]),
    "first of two": (70, 1, [first(0, 30), pay(1, "b", 60), fact(2, 70), refund(3, "sub")]),
    "moved and refunded": (5, 1, [first(0, 5), pay(1, "b", 60), fact(2, 61), refund(3, "b")]),
    "moved, then refunded": (9, 1, [first(0, 5), fact(1, 9), pay(2, "b", 60), refund(3, "b")]),
    "shortened after a refund": (3, 1, [first(0, 5), pay(1, "b", 60), refund(2, "b"), fact(3, 3)]),
    "past due": (30, 1, [first(0, 30), fact(1, 60), overdue(2, 30)]),
    "past due twice": (30, 1, [first(0, 30), fact(1, 60), overdue(2, 30), overdue(3, 60)]),
    "past due after a trial": (9, 1, [first(0, 1), fact(1, 39), overdue(2, 9)]),
    "past due, but paid": (60, 1, [first(0, 30), pay(1, "b", 60), overdue(2, 30)]),
    "past due, moved earlier": (9, 1, [first(0, 90), fact(1, 9), fact(2, 39), overdue(3, 9)]),
    "past due and canceled": (CANCELED, 1, [first(0, 30), cancel(1), overdue(2, 30)]),
    "reversed": (30, 1, [first(0, 30), refund(1, "sub"), reverse(2, "sub")]),
    "reversed at once": (30, 1, [first(0, 30), refund(1, "sub"), reverse(1, "sub")]),
    "refunded again": (CANCELED, 1, [first(0, 30), reverse(2, "sub"), refund(3, "sub")]),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_a_history_gives_its_terms_in_every_order_of_arrival(shop, name):
    last_day, machines, requests = HISTORIES[name]
    for turn, arrival in enumerate(permutations(requests)):
        sale = deliver(shop, f"{turn}-", [*arrival, arrival[0]])
        assert sale["machines"] == machines, arrival
        assert sale["canceled"] == (last_day is CANCELED), arrival
        assert sale["canceled"] or sale["expires"] == str(day(last_day)), arrival


@pytest.mark.parametrize("seed", range(12))
def test_any_order_and_repetition_of_timed_requests_gives_the_same_sale(shop, seed):
    rng = random.Random(seed)
    shop.init("--feature cad --product pro")

    def draw():
        """Few times and days, so that there are ties, and facts that restate payments."""
        return rng.randrange(5), rng.choice([-3, 10, 20, 30])

    def draw_terms():
        return {"machines": rng.choice([None, 1, 4]), "product": rng.choice(["cad", "pro"])}

    has_first = rng.random() < 0.7
    orders = ["sub"] * has_first + ["b", "c"]
    requests = [(first if has_first else fact)(*draw(), **draw_terms())]
    for order in "bc":
        when, expires = draw()
        requests.append(pay(when, order, expires, machines=rng.choice([None, 2])))
    for number in range(8):
        when, expires = draw()
        choices = [
            *[fact(when, expires, **draw_terms())] * 2,
            fact(when, machines=number + 1),
            overdue(when, expires),
            cancel(when),
            refund(when, rng.choice(orders)),
            reverse(when, rng.choice(orders)),
            ("replacements", {"order": rng.choice(orders), "replacement": number}),
        ]
        requests.append(rng.choice(choices))

    def play(prefix, arrival):
        sale = deliver(shop, prefix, arrival)
        refunded = {each["order"][len(prefix) :]: each["refunded"] for each in sale["orders"]}
        fields = ("product", "machines", "expires", "canceled", "replaced")
        return [sale[name] for name in fields], refunded

    expected = play("in order ", requests)
    for turn in range(4):
        assert play(f"{turn}-", rng.sample(requests * 2, 2 * len(requests))) == expected


def test_only_an_order_revives_a_key_that_the_vendor_has_canceled(shop):
    shop.send("orders", **first(0, 30)[1])
    shop.run("cancel sub")
    later = {"time": time.time() + 60, "expires": str(day(60))}
    assert shop.send("terms", order="sub", **later)["canceled"]
    assert not shop.send("orders", order="b", renews="sub", **later)["canceled"]


def test_facts_leave_what_the_vendor_has_granted_until_that_is_refunded(shop):
    def state(ahead_s, product, machines):
        terms = {"product": product, "machines": machines, "expires": str(day(30))}
        sale = shop.send("terms", order="sub", time=time.time() + ahead_s, **terms)
        return sale["product"], sale["machines"], sale["expires"]

    for product in ("pro", "gold"):
        shop.init(f"--feature cad --product {product}")
    shop.send("orders", **first(0, 30)[1])
    shop.sell("gift --renews sub --product pro --machines 3 --expires never")
    assert state(60, "cad", 1) == ("pro", 3, None)
    assert state(70, "gold", 5) == ("gold", 5, None)
    assert state(80, "cad", 1) == ("cad", 3, None)
    shop.run("refund gift")
    assert state(90, "cad", 1) == ("cad", 1, str(day(30)))


def test_a_fact_makes_the_key_that_its_first_order_would_have(shop):
    shop.back_up()
    key = shop.sell("sub")
    shop.restore()
    stated = shop.send("terms", order="sub", time=START_S, expires=str(day(3)))
    assert (stated["key"], stated["orders"]) == (key, [])
    assert shop.send("terms", order="sub", time=START_S, expires=str(day(3))) == stated
    assert f"Z: --product cad --expires {day(3)}" in shop.run("list sub").stdout
    assert shop.activate(key, "a").feature == "cad"
    assert shop.send("orders", order="sub", time=START_S + 1, expires=str(day(1)))["key"] == key
    assert shop.show("sub")["expires"] == str(day(3))


def test_a_first_order_without_a_product_leaves_it_to_the_facts(shop):
    shop.init("--feature cad --product pro")
    assert "choose a product" in shop.send("terms", 400, **fact(0, 9)[1])["detail"]
    late = [fact(0, 9, product="cad"), build("orders", 2, 9), fact(1, product="pro")]
    assert deliver(shop, "", late)["product"] == "pro"


@pytest.mark.parametrize(
    ("route", "status", "fields"),
    [
        *(("terms", 400, {"expires": each}) for each in ("30d", "1y", "", 0, "1970-01-01", "none")),
        ("terms", 400, {"time": None, "expires": "2040-01-01"}),
        ("terms", 400, {"time": "2999-01-01", "expires": "2040-01-01"}),
        ("terms", 400, {"order": "a\n", "expires": "2040-01-01"}),
        ("terms", 400, {"renews": 1}),
        ("terms", 400, {"past_due": True}),
        ("terms", 400, {"expires": "2040-01-01 (past due)"}),
        ("terms", 400, {"product": "cam"}),
        ("terms", 400, {"machines": 0}),
        ("terms", 409, {"order": 2, "expires": None, "machines": 2}),
        ("terms", 200, {"expires": None}),
        ("refunds", 400, {"time": "2999-01-01"}),
        ("refund-reversals", 409, {"order": 2}),
        ("refund-reversals", 400, {"machines": 2}),
        ("refund-reversals", 200, {}),
    ],
)
def test_a_bad_or_empty_request_changes_nothing(shop, route, status, fields):
    shop.send("orders", order=1, expires="9d", time=time.time() - 60)
    shop.init("--feature cam")
    before = shop.run("list --json").stdout
    shop.send(route, status, **{"order": 1, "time": time.time()} | fields)
    assert shop.run("list --json").stdout == before


def test_refunds_and_reversals_without_a_time_apply_as_they_arrive(shop):
    shop.send("orders", order=1)
    assert shop.send("refunds", order=1)["canceled"]
    assert not shop.send("refund-reversals", order=1, time=START_S)["canceled"]
    assert shop.send("refunds", order=1)["canceled"]
    assert shop.send("refund-reversals", order=1, time=START_S)["canceled"]
    assert "is not refunded, and its key is for cad" in shop.run("refund 1 --undo").stdout
    assert not shop.send("refunds", order=1, time=START_S + 9)["canceled"]
    assert "is canceled" in shop.run("refund 1").stdout


def test_a_refund_of_release_1_1_can_be_reversed(shop):
    shop.sell("1")
    shop.run("refund 1")
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        db.execute("DROP TABLE refund_times")
    assert not shop.send("refund-reversals", order=1, time=START_S)["canceled"]


def test_a_later_fact_shortens_a_key_that_was_recovered_from_a_ticket(shop):
    key = shop.send("terms", order=1, time=START_S, expires=str(day(10)))["key"]
    shop.back_up()
    shop.send("terms", order=1, time=START_S + 1, expires=str(day(40)))
    ticket = shop.activate(key, "a")
    shop.restore()
    shop.renew(ticket)
    assert shop.send("terms", order=1, time=START_S, machines=1)["expires"] == str(day(40))
    shop.ahead_s = 60
    shop.send("terms", order=1, time=time.time() + 50, expires=str(day(20)))
    shop.renew(ticket)
    assert shop.show(1)["expires"] == str(day(20))


def test_the_shop_reads_a_sale_by_any_of_its_orders(shop):
    def read(order, token=None):
        header = f"Bearer {token or shop.token}"
        return shop.request(f"/v1/orders/{quote(order, safe='')}", b"", "GET", header)

    shop.send("orders", order="#1/ü ?%41")
    sale = shop.send("orders", order=2, renews="#1/ü ?%41")
    assert [json.loads(read(order).body) for order in ("#1/ü ?%41", "2")] == [sale] * 2
    assert [read(order).status for order in ("3", "", sale["key"], "\0")] == [404] * 4
    assert read("2", "wrong").status == read("3", "wrong").status == 401


@pytest.mark.parametrize("route", ["terms", "refund-reversals", "replacements"])
def test_every_route_needs_the_token(shop, route):
    shop.send("orders", order=1)
    assert shop.request(f"/v1/{route}", b'{"order": 1}').status == 401
