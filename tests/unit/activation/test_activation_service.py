"""The activation service's rules, through the vendor's commands and its HTTP routes."""

import json
import shutil
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.real.activation_routes import DAY_S, Shop, day

from licraft.activation.keys import identify_sale
from licraft.errors import TextError


def test_a_key_fits_its_machines_and_its_feature(shop):
    key = shop.sell("1 --machines 2")
    assert "is for cad, not for sim" in shop.activate(key, "a", "sim")
    first, again, _ = (shop.activate(key, host) for host in "aab")
    shop.activate(key, "a")  # It stays the older one.
    assert (first.id, first.until - first.taken) == (again.id, 30 * DAY_S)
    assert shop.activate(key, "c").startswith(
        "no_seats: this activation key is in use on 2 machines"
    )
    shop.ahead_s = 100 * DAY_S  # A place outlasts its ticket.
    assert "(a, b)" in shop.activate(key, "c")
    assert shop.renew(first).until > first.until
    assert "another machine's" in shop.renew(first, machine=["other"])
    assert shop.list_hosts() == {"1": ["a", "b"]}
    assert key.encode() not in b"".join(path.read_bytes() for path in shop.directory.iterdir())


@pytest.mark.parametrize(
    "paste",
    [
        str.lower,
        lambda key: f"  {key}\r\n",
        lambda key: key.replace("-", ""),
        lambda key: key.replace("-", "\u2013"),
        lambda key: key.replace("0", "O").replace("1", "l").replace("-", " "),
        lambda key: f'> Your key: "{key[:12]}\n> {key[12:]}". Thank you',
        lambda key: f"\ufeff{key[:9]}\u200b{key[9:]}\xa0",
        lambda key: f"*{key}*",
        lambda key: f"Key:[<{key}>](see_below)",
        lambda key: "".join(chr(ord(each) + 0xFEE0) for each in key),
        lambda key: f"{key[:14]}\r\n> > {key[14:20]}\u201d'{key[20:]}",
        lambda key: key + key,
        lambda key: f"{key[:20]} {key}",
        lambda key: f"<td>{key[:8]}<wbr>{key[8:].replace('-', '&#8209;')}</td>",
        lambda key: f"Dear Ann,\n\n{'Thanks for order 12345. ' * 80}\nKEY{key}\n{'Terms ' * 300}",
    ],
)
def test_a_key_works_as_people_paste_it(shop, paste):
    assert shop.activate(paste(shop.sell("1")), "a").feature == "cad"


def test_a_wrong_key_is_explained(shop, tmp_path):
    key = shop.sell("1")
    for at in (0, 13, 34):
        typo = key[:at] + ("A" if key[at] != "A" else "B") + key[at + 1 :]
        for text in (typo, f"Your key is *{typo}*. Enjoy", key[:at] + key[at + 1 :]):
            assert f"group {at // 6 + 1} is mistyped" in shop.activate(text, "a")
    for text in ("", key[:-6], "LIC1.abc"):
        assert shop.activate(text, "a").startswith("invalid_request: this is not an activation key")
    other = Shop(tmp_path / "other")
    other.init()
    assert "is unknown" in shop.activate(other.sell("1"), "a")


@given(st.text(max_size=80))
def test_any_text_is_a_key_or_an_error(text):
    with suppress(TextError):
        assert len(identify_sale(text)) == 12


def test_orders_are_idempotent_and_a_renewal_continues_the_term(shop):
    key = shop.sell(f"1 --expires {day(9)}")
    ticket = shop.activate(key, "a")
    assert 9 * DAY_S < ticket.until - ticket.taken <= 10 * DAY_S
    assert "--renews 1" in shop.run("sell 1 --machines 5", 2).stderr
    for words in ("2 --renews 1 --expires 10d", "3 --renews 1 --expires 5d") * 2:
        assert shop.sell(words) == key
    assert json.loads(shop.sell(f"1 --expires {day(9)} --json"))["expires"] == str(day(24))
    assert shop.renew(ticket).until == ticket.until + 15 * DAY_S
    shop.ahead_s = 26 * DAY_S
    assert shop.renew(ticket) == f"not_licensed: this activation key expired on {day(24)}"


def test_a_canceled_key_stays_so_until_it_is_renewed(shop):
    key = shop.sell("1 --machines 2")
    ticket = shop.activate(key, "a")
    shop.run("cancel 1")
    assert "it is canceled" in shop.run("sell 1 --machines 2").stderr
    assert shop.renew(ticket).startswith("removed")
    assert "was canceled" in shop.activate(key, "a")
    assert "now works again" in shop.run("sell 2 --renews 1").stderr
    assert shop.renew(ticket).startswith("removed")  # A client of 1.0 has given its ticket up.
    kept, surplus = (shop.activate(key, host) for host in "ab")
    shop.sell("3 --renews 1 --machines 1")
    assert shop.renew(kept).id == kept.id
    assert shop.renew(surplus).startswith("removed: this machine has lost its place")
    shop.sell("4 --renews 1 --machines 2")
    assert shop.renew(surplus).id == surplus.id
    assert shop.activate(key, "c").startswith("no_seats")


def test_moves_are_limited_but_not_the_vendors(shop):
    key = shop.sell("1")
    for host in "abc":
        ticket = shop.activate(key, host)
        assert [shop.deactivate(ticket), shop.deactivate(ticket)] == [None, None]
        assert shop.renew(ticket).startswith("removed")
    ticket = shop.activate(key, "d")
    assert shop.deactivate(ticket).startswith("limit_reached")
    assert "moved too often" in shop.submit(key=key, release=ticket.id)
    assert ticket.id in shop.run("release 1 other", 2).stderr
    shop.run("release 1 d")
    shop.ahead_s = 366 * DAY_S
    assert shop.deactivate(shop.activate(key, "e")) is None


def test_the_page_gives_the_next_step_for_each_state_of_a_key(shop):
    key = shop.sell("1 --expires 30d")
    assert "enter it in the application there" in shop.submit(key=key)
    for host in "abc":
        ticket = shop.activate(key, host)
        assert "first release one of these" in shop.submit(key=key)
        assert "Release this machine?" in shop.submit(key=key, choose=ticket.id)
        assert shop.list_hosts() == {"1": [host]}
        assert f"Released <b><bdi>{host}<" in shop.submit(key=key, release=ticket.id)
    ticket = shop.activate(key, "d")
    page = shop.submit(key=key, choose=ticket.id)
    assert ("ask the vendor to release one" in page, "<button" in page) == (True, False)
    shop.ahead_s = 32 * DAY_S
    assert "has expired. Renew it" in shop.submit(key=key)
    shop.run("cancel 1 --yes")
    assert "Buy a new key" in shop.submit(key=key)


def test_one_customer_can_neither_see_nor_change_another(shop):
    own, other = shop.sell("1"), shop.sell("2")
    mine, theirs = shop.activate(own, "<b>mine"), shop.activate(other, "theirs")
    page = shop.submit(key=own, release=theirs.id)
    assert ("&lt;b&gt;mine" in page, "<b>mine" in page, "theirs" in page) == (True, False, False)
    assert shop.renew(theirs, key=mine.key).startswith("not_found")
    assert shop.post(f"/v1/offline/{theirs.id}/return", key=mine.key).startswith("not_found")
    shop.submit(key=own, release=mine.id)
    assert shop.list_hosts() == {"1": [], "2": ["theirs"]}
    assert "<script" not in shop.submit(key='"><script>')


def test_a_restored_backup_locks_nobody_out(shop, tmp_path):
    moved, renewed = shop.sell("moved"), shop.sell("renewed --expires 5d")
    old, short = shop.activate(moved, "old"), shop.activate(renewed, "b")
    shop.run(f"backup {tmp_path / 'backup'}")
    shop.deactivate(old)
    shop.sell("more --renews renewed --expires 1y")
    late = shop.sell("late --machines 2")
    tickets = [shop.activate(moved, "new"), shop.renew(short), shop.activate(late, "c")]
    shutil.rmtree(shop.directory)
    (tmp_path / "backup").rename(shop.directory)

    shop.ahead_s = 20 * DAY_S
    assert [shop.renew(ticket).id for ticket in tickets] == [ticket.id for ticket in tickets]
    assert shop.activate(late, "d").host == "d"
    assert shop.activate(late, "e").startswith("no_seats")
    assert shop.sell("late --machines 2") == late
    shop.run("cancel late")
    assert shop.renew(tickets[2]).startswith("removed")


def test_a_new_code_reaches_the_machines_and_an_ending_one_is_announced(shop):
    shop.init("--feature cad --expires 10d --version 1 --yes")
    assert "all keys of cad stop working" in shop.run("sell 1").stderr
    ticket = shop.activate(shop.sell("1"), "a")
    assert ticket.until - ticket.taken <= 11 * DAY_S
    shop.ahead_s = 12 * DAY_S
    assert shop.renew(ticket).startswith("internal")
    shop.init("--feature cad --version 2 --period 7d --expires 2y")
    new = shop.renew(ticket)
    assert (new.version, new.until - new.taken, shop.run("list").stderr) == ("2", 7 * DAY_S, "")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("sell 1", "choose a --product: cad, sim"),
        ("sell 1 --product paint", "no product paint"),
        ("sell 1 --product cad --expires soon", "--expires soon: expected"),
        ("sell 1 --product cad --expires 2020-01-01", "in the past"),
        ("sell 1 --renews 7", "no order 7"),
        ("sell 1 --renews 0 --product sim", "another feature"),
        ("sell ''", "ORDER must be"),
        ("cancel 7", "no order 7"),
        ("backup /", "exists"),
        ("serve --listen nowhere", "--listen: expected"),
    ],
)
def test_a_bad_command_changes_nothing(shop, words, message):
    shop.sell("0")
    shop.init("--feature sim")
    assert message in shop.run(words, 2).stderr
    assert shop.list_hosts() == {"0": []}


@pytest.mark.parametrize(
    "options",
    ["--url http://example.com", "--period soon", "--option x", "--product ../x", "--expires 0"],
)
def test_a_bad_init_creates_nothing(tmp_path, options):
    shop = Shop(tmp_path)
    shop.init(f"--feature cad {options}", 2)
    assert "run `licraft vendor activation init`" in shop.run("list", 2).stderr


@pytest.mark.parametrize("body", [b"", b"\xff", b"[" * 9000, b'{"key": 1}'])
def test_a_bad_request_gets_a_clear_error(shop, body):
    for path in ("/v1/activations", "/v1/offline/a/renewal", "/v1/offline/a/return", "/"):
        assert shop.request(path, body).status == 400
    assert shop.request("/v1/pool", body).status == 404
