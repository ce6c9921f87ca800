"""The commands of `licraft vendor` with a register."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate

CODE = "code --key vendor.key --feature cad --count 5 --version 2027 --expires 2098-12-31 --id o-1"
CODE += " --any-pool"

pytestmark = pytest.mark.usefixtures("key", "default_register")


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, ["vendor", *words.split()], input=stdin)
    assert done.exit_code == status, done.output
    assert not (status and done.stdout)
    return done


def listed(*fields):
    sales = json.loads(run("list --json").stdout)["sales"]
    return [tuple(sale[field] for field in fields) for sale in sales]


def test_a_sale_its_renewal_and_its_upgrade_are_entered_once():
    renew = "renew o-1 --key vendor.key --expires 365d"
    upgrade = "upgrade o-1:2099-12-31 --key vendor.key --version 2028"
    codes = ""
    for words in (f"{CODE} --customer Acme", renew, upgrade):
        first, again = run(words), run(words)
        assert first.stdout == again.stdout
        assert ("sold before" in first.stderr, "sold before" in again.stderr) == (False, True)
        codes += first.stdout
    assert listed("customer", "id", "status", "replaced_by") == [
        ("Acme", "o-1", "superseded", ["o-1:2099-12-31", "o-1:v2028"]),
        ("Acme", "o-1:2099-12-31", "not_started", ["o-1:v2028"]),
        ("Acme", "o-1:v2028", "valid", []),
    ]
    assert run("list --customer acme --codes").stdout == codes
    assert "(did you mean acme?)" in run("list --customer acne", status=2).stderr
    assert "no code expires within 60 days" in run("list --ending 60").stderr


def test_without_a_register_the_code_is_the_same_and_no_file_is_made(monkeypatch):
    monkeypatch.delenv("LICRAFT_VENDOR_REGISTER")
    alone = run(CODE).stdout
    assert "--customer requires --register" in run(f"{CODE} --customer Acme", status=2).stderr
    assert sorted(path.name for path in Path().iterdir()) == ["vendor.key", "vendor.pub"]
    assert run(f"{CODE} --customer Acme --register sales.csv").stdout == alone


def test_orders_are_entered_all_or_none():
    order = {"customer": "Acme", "id": "o-1", "feature": "cad", "count": 5, "expires": "30d"}
    order["any_pool"] = True
    good, bad = ([order, {"renews": id, "expires": "365d"}] for id in ("o-1", "o-2"))
    done = run("sign --key vendor.key", json.dumps(bad), status=2)
    assert "the register has no code 'o-2'" in done.stderr
    assert not Path("sales.csv").exists()
    codes = run("sign --key vendor.key", json.dumps(good)).stdout
    assert run("sign --key vendor.key", json.dumps(good)).stdout == codes
    assert listed("customer", "code") == [("Acme", code) for code in codes.split()]


def test_no_code_is_printed_unless_it_is_in_the_register():
    Path(".~lock.sales.csv#").touch()
    assert "open in a spreadsheet" in run(f"{CODE} --customer Acme", status=2).stderr
    done = run("renew o-1 --key vendor.key --expires 30d", status=2)
    assert "sales.csv: there is no such register" in done.stderr


def test_earlier_codes_are_entered_if_they_are_the_vendors(key):
    ours, other = (make_code(key, feature="cad", count=5, id=id) for id in ("o-1", "o-2"))
    foreign = make_code(generate(), feature="cad", count=5)
    record = "record --customer Acme --pub vendor.pub"
    assert "not signed by your key" in run(record, f"{ours}\n{foreign}", status=2).stderr
    assert run(record, f"Dear customer,\n> {ours}\n").stdout == "sales.csv: 1 of 1 code is new\n"
    assert "0 of 1 code is new" in run(record, ours).stdout
    run(f"code --key vendor.key --renews {other} --customer Bolt --id o-3")
    assert listed("customer", "id") == [("Acme", "o-1"), ("Bolt", "o-2"), ("Bolt", "o-3")]
