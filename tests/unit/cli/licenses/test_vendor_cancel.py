"""`vendor cancel` and `vendor move`, and what the register's other commands make of them."""

import json
from pathlib import Path

import pytest
from unit.cli.licenses.vendor_commands import (
    DELIVER,
    KEY_A,
    KEY_B,
    LAPTOP,
    PC,
    RENEW,
    SELL,
    codes_in,
    day,
    run,
)

from licraft.licensing.refusals import update_refusals
from licraft.licensing.sales_register import read_sales
from licraft.schema.refusal_list import hash_code
from licraft.vendor import LicenseError, Register, make_code, write_keys

CANCEL = "cancel --key vendor.key"
MOVE = "move --key vendor.key"

pytestmark = pytest.mark.usefixtures("key", "default_register")


def sell(id="a", binding=f"--pool-key {KEY_A}", more=""):
    return run(f"{SELL} --id {id} --count 10 --expires {day(20)} {binding} {more}")


def summarize(text):
    """Return the last day of each code, and the IDs of the canceled codes."""
    codes = codes_in(text)
    return [c.expires for c in codes if not c.cancels], sorted(
        c.cancels for c in codes if c.cancels
    )


def deliver():
    files = json.loads(run(f"{DELIVER} --json").stdout)["files"]
    return [summarize(Path("out", each["file"]).read_text()) for each in files]


def list_canceled():
    """Return the codes that the vendor's next release refuses today."""
    sales = read_sales(Path("sales.csv"), pytest.fail)
    refused = {name for name, day in update_refusals(sales, {}).items() if day < sales.today}
    return [sale.code.id for sale in sales.list_sales() if hash_code(sale.code.code) in refused]


def test_a_cancellation_needs_confirmation():
    sell()
    before = Path("sales.csv").read_bytes()
    refused = run(f"{CANCEL} a", status=1)
    assert (
        "the sale to Acme ends at once, and that cannot be undone: a, 10 of cad" in refused.stderr
    )
    assert (refused.stdout, Path("sales.csv").read_bytes()) == ("", before)
    done = run(f"{CANCEL} a --yes")
    after = Path("sales.csv").read_bytes()
    assert run(f"{CANCEL} a").stdout == done.stdout
    assert Path("sales.csv").read_bytes() == after


@pytest.mark.parametrize("binding", [f"--pool-key {KEY_A}", f"--machine {PC}", "--any-pool"])
def test_a_canceled_sale_is_not_renewed_delivered_or_reissued(binding):
    sell(binding=binding)
    run(f"{RENEW} a --expires {day(40)}")
    sell("b", binding, "--version 1")
    renewal = f"a:{day(40)}"
    assert summarize(run(f"{CANCEL} {renewal} --yes").stdout) == ([], ["a", renewal])
    assert list_canceled() == ["a", renewal]
    assert deliver() == [([day(20)], ["a", renewal])]
    assert [c.id[0] for c in codes_in(run(f"{RENEW} --due 60d --expires 1y").stdout)] == ["b"]
    assert "has been canceled" in run(f"{RENEW} {renewal} --expires 1y", status=2).stderr
    assert "has been canceled: do not send it" in sell(binding=binding).stderr
    write_keys(Path("new"))
    reissued = run("reissue --key new/vendor.key --old-pub vendor.pub").stdout
    assert {code.id[0] for code in codes_in(reissued)} == {"b"}


def test_a_customer_still_gets_a_cancellation_after_a_change_of_keys():
    sell()
    run(f"{CANCEL} a --expires {day(5)} --yes")
    write_keys(Path("new"))
    reissue = "reissue --key new/vendor.key --old-pub vendor.pub --out mail"
    run(reissue)
    assert summarize(Path("mail/acme.pool.lic").read_text()) == ([day(5)], ["a"])
    before = Path("sales.csv").read_bytes()
    run(reissue)
    assert Path("sales.csv").read_bytes() == before


@pytest.mark.parametrize(
    ("days", "sent"),
    [(5, ([5], ["a", "a:"])), (20, ([20], ["a:"])), (30, ([20, 30], ["a:"])), (40, ([20, 40], []))],
)
def test_a_sale_lasts_until_its_last_day_and_no_longer(days, sent):
    sell()
    run(f"{RENEW} a --expires {day(40)}")
    done = run(f"{CANCEL} a --expires {day(days)} --yes")
    ends, canceled = summarize(done.stdout)
    assert (ends, [id[:2] for id in canceled]) == ([day(n) for n in sent[0]], sent[1])
    assert deliver() == [(ends, canceled)]
    assert list_canceled() == []
    assert "no code is due" in run(f"{RENEW} --due 60d --expires 1y").stderr
    assert "sell a new code" in run(f"{CANCEL} a --expires {day(50)} --yes", status=2).stderr
    assert summarize(run(f"{CANCEL} a --yes").stdout)[0] == []
    assert {row["status"] for row in json.loads(run("list --json").stdout)["sales"]} == {"canceled"}


def test_a_cancellation_also_names_a_replaced_code_that_the_register_does_not_have(key):
    code = make_code(key, feature="cad", count=1, id="b", replaces=["a"], expires=None)
    run(f"record {code} --customer Acme --pub vendor.pub")
    (cancellation,) = codes_in(run(f"{CANCEL} b --yes").stdout)
    assert (cancellation.cancels, cancellation.replaces) == ("b", ("a",))


def test_a_shorter_replacement_warns_that_the_old_code_returns(monkeypatch):
    old = sell().stdout
    shorter = f"{SELL} --count 1 --expires {day(3)} --replaces"
    warning = f"a becomes valid again after {day(3)}, until {day(20)}: to end a sale, use"
    assert warning in run(f"{shorter} a").stderr
    assert "valid again" not in run(f"{CANCEL} a --expires {day(5)} --yes").stderr
    monkeypatch.delenv("LICRAFT_VENDOR_REGISTER")
    assert warning in run(f"{shorter.replace('--customer Acme', '')} {old}").stderr


def test_mistakes_change_nothing():
    sell()
    sell("b", f"--pool-key {KEY_B}")
    sell("c", f"--machine {PC}")
    write_keys(Path("other"))
    before = Path("sales.csv").read_bytes()
    for words, error in {
        f"{CANCEL} x --yes": "has no code 'x'",
        f"{CANCEL} a --expires {day(-1)} --yes": "is in the past",
        "cancel a --key other/vendor.key --yes": "was not signed by this key",
        f"move a --key other/vendor.key --pool-key {KEY_B}": "was not signed by this key",
        f"{MOVE} a": "give either --pool-key or --machine",
        f"{MOVE} --pool-key {KEY_B}": "give either the ID",
        f"{MOVE} a --pool-key short": "is not a pool key",
        f"{MOVE} a --machine {PC}": "is not node-locked",
        f"{MOVE} c --pool-key {KEY_B}": "has no code for a pool",
        f"{MOVE} --customer Acme --pool-key {43 * 'c'}": "has codes for several pools",
    }.items():
        assert error in " ".join(run(words, status=2).stderr.split())
    assert Path("sales.csv").read_bytes() == before


def test_a_move_keeps_the_terms_and_cancels_the_old_codes():
    sell(more="--version 3 --option edition=pro --pool old")
    run(f"{RENEW} a --expires {day(40)} --count 4")
    sell("b")
    done = run(f"{MOVE} --customer Acme --pool-key {KEY_B}")
    terms = [(c.count, c.version, c.starts, c.expires, c.pool) for c in codes_in(done.stdout)]
    assert terms == [
        (10, "3", None, day(20), None),
        (10, None, None, day(20), None),
        (4, "3", day(21), day(40), None),
    ]
    assert {code.pool_key for code in codes_in(done.stdout)} == {KEY_B}
    assert run(f"{MOVE} --customer Acme --pool-key {KEY_B}").stdout == done.stdout
    old = ["a", f"a:{day(40)}", "b"]
    assert list_canceled() == old
    assert deliver() == [([day(20), day(20), day(40)], []), ([], old)]
    assert codes_in(run(f"{RENEW} b --expires {day(90)}").stdout)[0].pool_key == KEY_B
    back = codes_in(run(f"{MOVE} a --pool-key {KEY_A}").stdout)
    assert [code.pool_key for code in back] == [KEY_A, KEY_A]
    assert not {code.id for code in back} & set(list_canceled())


def test_a_move_does_not_undo_a_cancellation():
    sell()
    run(f"{CANCEL} a --expires {day(5)} --yes")
    assert summarize(run(f"{MOVE} a --pool-key {KEY_B}").stdout) == ([day(5)], [])
    assert "no code is due" in run(f"{RENEW} --due 60d --expires 1y").stderr


def test_the_python_api_cancels_and_moves(key):
    register = Register("sales.csv")
    terms = {"feature": "cad", "count": 5, "expires": day(20)}
    register.sell(key, "Acme", id="a", pool_key=KEY_A, **terms)
    register.sell(key, "Acme", id="b", machine=PC, **terms)
    (moved,) = register.move_to_pool(key, KEY_B, old="a")
    assert (moved.code.pool_key, register.move(key, "b", LAPTOP).code.machine) == (KEY_B, LAPTOP)
    assert list_canceled() == ["a", "b"]
    sent = register.cancel(key, "a", day(3))
    assert [sale.code.expires for sale in sent if not sale.code.cancels] == [day(3)]
    assert set(sent) < set(register.current_sales("Acme"))
    assert [sale.code.machine for sale in register.ending(30)] == [LAPTOP]
    with pytest.raises(LicenseError, match="has been canceled"):
        register.renew(key, "a", day(400))


@pytest.mark.filterwarnings("ignore:.*needs the current code until then")
def test_the_python_api_returns_a_narrower_node_locked_renewal_with_the_current_code(key):
    register = Register("sales.csv")
    old = register.sell(key, "Acme", id="a", feature="cad", count=8, machine=PC, expires=day(20))
    renewal = register.renew(key, "a", day(400), count=2).code
    assert [code.count for code in codes_in(renewal.code)] == [8, 2]
    assert (renewal.count, renewal.code.split()[0]) == (2, old.code.code)
