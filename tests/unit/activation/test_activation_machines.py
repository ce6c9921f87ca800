"""How the service recognizes, counts and remembers a key's machines."""

import sqlite3
from contextlib import closing

from support.real.activation_routes import DAY_S, day

from licraft.offline.fingerprint import hash_identifiers, is_same_machine
from licraft.offline.machine_id import format_machine_id


def describe(name, **identifiers):
    """Return the fields with which a machine's client describes it."""
    found = [(kind, value.encode()) for kind, value in {"name": name, **identifiers}.items()]
    return {
        "host": name,
        "machine": hash_identifiers(found),
        "machine_id": format_machine_id(found),
    }


def activate(shop, key, fields):
    return shop.post("/v1/activations", key=key, feature="cad", **fields)


def test_a_renamed_virtual_machine_keeps_its_ticket_and_its_place(shop):
    key = shop.sell("1")
    ticket = activate(shop, key, describe("guest", system="a1"))
    renamed = describe("build", system="a1")
    assert is_same_machine(ticket.machine, renamed["machine"])
    assert shop.renew(ticket, **renamed).id == ticket.id
    assert shop.list_hosts() == {"1": ["build"]}
    other = describe("guest", system="b2")
    assert "another machine's" in shop.renew(ticket, **other)
    assert "another machine's" in shop.renew(
        ticket, **other | {"machine_id": renamed["machine_id"]}
    )
    assert activate(shop, key, other).startswith("no_seats")


def test_a_reinstalled_machine_is_recognized_but_cannot_drift(shop):
    key = shop.sell("1")
    first = describe("desk", system="a1", disk="S4EWNX0R1", card="3c:52")
    ticket = activate(shop, key, first | {"machine_id": "M1-malformed"})
    reinstalled = describe("studio", system="b2", disk="S4EWNX0R1", card="3c:52")
    assert activate(shop, key, reinstalled).startswith("no_seats")
    assert shop.renew(ticket, **first).machine == first["machine"]
    again = activate(shop, key, reinstalled)
    assert (again.id, again.machine) == (ticket.id, first["machine"][2:])
    moved = describe("studio", system="b2", disk="S9ZZNX0R7", card="3c:52")
    assert activate(shop, key, moved).startswith("no_seats")


def test_a_revived_key_keeps_its_machines(shop):
    fields = describe("desk", system="a1")
    ticket = activate(shop, shop.sell("1"), fields)
    shop.run("cancel 1")
    assert shop.renew(ticket, **fields) == "removed: this machine's activation key was canceled"
    shop.sell("2 --renews 1")
    assert shop.renew(ticket, **fields, seconds=730 * DAY_S).id == ticket.id


def test_a_key_works_for_its_grace_days_unless_it_is_canceled(shop):
    shop.init("--feature cad --grace-days 3")
    key = shop.sell(f"1 --expires {day(1)} --machines 2")
    ticket = shop.activate(key, "a")
    assert 4 * DAY_S < ticket.until - ticket.taken <= 5 * DAY_S
    shop.ahead_s = 4 * DAY_S
    assert shop.renew(ticket).until == shop.activate(key, "b").until == ticket.until
    shop.ahead_s = 5 * DAY_S
    assert shop.renew(ticket).endswith(f"expired on {day(1)}")
    shop.ahead_s = 3 * DAY_S
    shop.run("cancel 1")
    assert shop.renew(ticket).startswith("removed")


def test_a_machine_that_comes_straight_back_gets_its_move_back(shop):
    key = shop.sell("1")
    for _ in range(5):
        assert shop.deactivate(shop.activate(key, "a")) is None
    for host in "ba":
        assert shop.deactivate(shop.activate(key, host)) is None
    assert shop.deactivate(shop.activate(key, "b")).startswith("limit_reached")


def test_a_restore_does_not_add_a_place_for_good(shop):
    key = shop.sell("1 --machines 2")
    kept, released = shop.activate(key, "kept"), shop.activate(key, "released")
    shop.back_up()
    shop.run("release 1 released")
    new = shop.activate(key, "new")
    shop.restore()
    shop.ahead_s = DAY_S
    assert [shop.renew(new, host="new").id, shop.renew(kept).id] == [new.id, kept.id]
    assert shop.renew(released).startswith("removed")
    assert shop.list_hosts() == {"1": ["kept", "new"]}


def test_support_sees_a_keys_orders_renewals_and_last_refusals(shop):
    key = shop.sell("shop-1")
    shop.sell("shop-2 --renews shop-1")
    shop.run("refund shop-2")
    ticket = shop.activate(key, "desk")
    shop.ahead_s = 3 * DAY_S
    shop.renew(ticket)
    for number in range(8):
        shop.activate(key, f"extra{number}")
    sale = shop.show(f"'my key is *{key.lower()}*'")
    assert (sale["order"], sale["key"], sale["refused"]) == ("shop-1", key, 8)
    assert [each["refunded"] for each in sale["orders"]] == [False, True]
    assert [each["host"][-1] for each in sale["refusals"]] == [*"34567"]
    shown = shop.run("list shop-2").stdout
    for text in (
        key,
        "shop-2 (refunded)",
        f"last renewed {day(3)}",
        "extra7: this activation key is",
    ):
        assert text in shown


def test_a_renewal_does_not_need_the_write_lock(shop):
    ticket = shop.activate(key := shop.sell("1"), "a")
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        db.execute("BEGIN IMMEDIATE")
        assert shop.renew(ticket).id == ticket.id
        assert "another machine's" in shop.renew(ticket, machine=["other"])
        assert shop.activate(key, "a").startswith("internal")
