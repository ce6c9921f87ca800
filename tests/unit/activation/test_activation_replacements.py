"""Replacing a leaked key, also across a restore."""

import json
import sqlite3
import time
from contextlib import closing
from itertools import permutations

import pytest
from support.real.activation_routes import Shop, day


def replace(shop, order=1):
    return shop.run(f"replace {order}").stdout.strip()


def test_later_requests_reach_the_new_key_and_never_the_old_one(shop):
    old = shop.send("orders", order=1, expires="10d")["key"]
    shop.send("orders", order=2, renews=1, expires="10d")
    stranger = shop.activate(old, "stranger")
    new = replace(shop, old)
    assert new != old
    for route, fields, last_day, is_canceled in (
        ("orders", {"order": 1, "expires": "10d"}, 20, False),
        ("orders", {"order": 3, "renews": 2, "expires": "10d"}, 30, False),
        ("refunds", {"order": 2}, 20, False),
        ("cancellations", {"order": 1}, 20, True),
        ("terms", {"order": 1, "expires": str(day(5)), "time": time.time() + 60}, 5, False),
    ):
        sale = shop.send(route, **fields)
        assert (sale["key"], sale["expires"]) == (new, str(day(last_day)))
        assert sale["canceled"] == is_canceled
        assert "key was replaced" in shop.activate(old, "stranger")
        assert shop.renew(stranger).startswith("removed: this machine's activation key was repl")
    shop.activate(new, "payer")
    assert shop.list_hosts() == {"1": ["payer"]}
    assert "replaced keys: 1" in shop.run("list 1").stdout
    assert "payer" not in shop.submit(key=old)
    assert "was replaced" in shop.submit(key=old)
    for command in ("cancel", "replace", "list"):
        assert "was replaced: give its order 1" in shop.run(f"{command} {old}", 2).stderr
    assert new.encode() not in b"".join(path.read_bytes() for path in shop.directory.iterdir())


def test_the_new_key_has_all_its_places_and_moves(shop):
    old = shop.sell("1")
    for _ in range(2):
        for number in range(3):
            assert shop.deactivate(shop.activate(old, f"host{number}")) is None
        last = shop.activate(old, "last")
        assert "too often" in shop.deactivate(last)
        old = replace(shop)
        assert shop.deactivate(last) is None


def test_a_shops_replacement_is_idempotent(shop):
    keys = [shop.send("orders", order=1)["key"]]
    shop.send("orders", order=2, renews=1)
    for order, name in ((1, "a"), (2, "a"), (1, 7), (1, "a"), (2, "7")):
        keys.append(shop.send("replacements", order=order, replacement=name)["key"])
    assert [keys.index(key) for key in keys] == [0, 1, 1, 3, 3, 3]
    assert json.loads(shop.run("replace 2 --json").stdout)["replaced"] == 3
    shop.send("replacements", 409, order=3, replacement="a")
    for fields in ({}, {"replacement": ""}, {"replacement": "b", "key": keys[0]}):
        shop.send("replacements", 400, order=1, **fields)
    shop.send("replacements", 409, order=shop.show(1)["key"], replacement="b")


def test_the_new_key_depends_on_the_services_secret(shop, tmp_path):
    other = Shop(tmp_path / "other")
    other.init()
    other.sell("1")
    old = shop.sell("1")
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        other.directory.joinpath("activations.db").unlink()
        with closing(sqlite3.connect(other.directory / "activations.db")) as copy:
            db.backup(copy)
            copy.executescript("UPDATE sales SET name = ''")
    assert replace(other, old) != replace(shop, old)


@pytest.mark.parametrize("is_sale_lost", [False, True])
@pytest.mark.parametrize("arrival", list(permutations(range(3))))
def test_tickets_recover_the_replacements_that_a_restore_has_undone(shop, arrival, is_sale_lost):
    if not is_sale_lost:
        shop.sell("1")
    shop.send("refunds", 409, order=2)  # The backup must have the token.
    shop.back_up()
    keys = [shop.sell("1")]
    tickets = [shop.activate(keys[0], "first")]
    for name in ("second", "third"):
        keys.append(shop.send("replacements", order=1, replacement=name)["key"])
        tickets.append(shop.activate(keys[-1], name))
    shop.restore()
    for turn, number in enumerate(arrival):
        is_newest = number == max(arrival[: turn + 1])
        assert ("was replaced" not in str(shop.renew(tickets[number]))) == is_newest
    assert shop.sell("1") == keys[2]
    for name in ("second", "third", "second"):
        assert shop.send("replacements", order=1, replacement=name)["key"] == keys[2]
    for key, ticket in zip(keys[:2], tickets, strict=False):
        assert "was replaced" in shop.activate(key, "stranger")
        assert "was replaced" in shop.renew(ticket)
    assert shop.renew(tickets[2]).id == tickets[2].id
    assert [len(hosts) for hosts in shop.list_hosts().values()] == [1]
    assert shop.send("replacements", order=1, replacement="fourth")["key"] not in keys


@pytest.mark.parametrize("is_recovered", [False, True])
def test_a_replacement_that_is_repeated_after_a_restore_gives_the_same_key(shop, is_recovered):
    old = shop.sell("1 --expires 10d")
    shop.back_up()
    shop.sell("2 --renews 1 --expires 10d")
    stranger = shop.activate(old, "stranger")
    payer = shop.activate(new := replace(shop), "payer")
    shop.restore()
    if is_recovered:
        shop.renew(payer)
    repeated = shop.run("replace 1")
    assert (repeated.stdout.strip(), "unchanged" in repeated.stderr) == (new, is_recovered)
    assert "was replaced" in shop.renew(stranger)
    assert shop.renew(payer).id == payer.id
    assert [each["id"] for each in shop.show(1)["activations"]] == [payer.id]
    assert shop.show(1)["expires"] == str(day(20))
    assert replace(shop) not in (old, new)


def test_an_earlier_release_cannot_revive_a_replaced_key(shop):
    shop.sell("1")
    replace(shop)
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        (row,) = db.execute("SELECT * FROM sales WHERE is_canceled")
        with pytest.raises(sqlite3.IntegrityError, match="was replaced"):
            db.execute("INSERT OR REPLACE INTO sales VALUES (?, ?, ?, ?, ?, 0, 0)", row[:5])
