"""`licraft vendor` signs, records, renews and checks price codes."""

import csv
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.core.prices import Price
from licraft.vendor import LicenseWarning, Register, read_code, write_keys, write_license_file

SIGN = "code --key vendor.key"
SELL = f"{SIGN} --register sales.csv --customer Acme --any-pool"
REGISTER = "--key vendor.key --register sales.csv"
UNITS = "--id u --feature units --count 100"
SIM_IN_UNITS = "--feature sim --paid-with units"
SIM = f"--id s {SIM_IN_UNITS} --price 25"
BATCH = (
    "--id b --feature batch --paid-with units --price 1:21,2:42 --level user,host --add-up "
    "--count 4 --order 2 --version 2027 --expires 2090-12-31"
)
BATCH_PRICE = Price("units", 0, ((1, 21), (2, 42)), 4, ("user", "host"), True, 2)
BATCH_TEXT = "1:21,2:42 units, cap 4, leveled by user+host, added up, order 2"

pytestmark = pytest.mark.usefixtures("key")


def run(words, stdin="", status=0, group="vendor"):
    done = CliRunner().invoke(cli, [group, *words.split()], input=stdin)
    assert done.exit_code == status, done.output
    return done


def sign(*terms):
    return "".join(run(f"{SIGN} {each}").stdout for each in terms)


def order(status=0, **fields):
    return run("sign --key vendor.key --any-pool", json.dumps(fields), status)


def prices_of(done):
    return [read_code(text, ()).price for text in done.stdout.split()]


# -- signing ------------------------------------------------------------------------------


def test_flags_and_orders_make_the_same_code():
    done = run(f"{SIGN} {BATCH}")
    assert (prices_of(done), read_code(done.stdout, ()).count) == ([BATCH_PRICE], 0)
    assert f"batch at {BATCH_TEXT}, for version 2027" in done.stderr
    assert "release of licraft" not in done.stderr, "every supported server installs a price"
    same = {"id": "b", "feature": "batch", "paid_with": "units", "add_up": True, "count": 4}
    same |= {"order": 2, "version": "2027", "expires": "2090-12-31"}
    for price, level in (("1:21,2:42", ["host", "user"]), ("1: 21; 2: 42", "Host, User")):
        assert order(**same, price=price, level=level).stdout == done.stdout
    for price in (25, 25.0, "25", " 25 "):
        assert order(id="s", feature="sim", paid_with="units", price=price).stdout == sign(SIM)
    assert prices_of(order(feature="sim", paid_with="units", price=0)) == [Price("units", 0)]


@pytest.mark.parametrize(
    ("terms", "reason"),
    [
        ("--paid-with units", "Missing option '--price'"),
        ("--price 5 --count 1", "Missing option '--paid-with'"),
        ("--count 1 --level user", "need `paid_with` and `price`"),
        ("--paid-with sim --price 5", "cannot be paid with itself"),
        ("--paid-with units --price 4:8,1:5", "out of order: 1:5 follows 4:8"),
        ("--paid-with units --price 1:5,4:4", "may not cost less"),
        ("--paid-with units --price 0:0,4:4", "for 0 seats"),
        ("--paid-with units --price 1,000", "without thousands separators"),
        ("--paid-with units --price 1:1,000:2000", "without thousands separators"),
        ("--paid-with units --price 2,5", "For a fraction"),
        ("--paid-with units --price 1:5,2-4:8", "write 4:8 for up to 4 seats"),
        ("--paid-with units --price=-1", "whole numbers from 0 to 1000000"),
        ("--paid-with units --price 5 --level users", "did you mean user?"),
        ("--paid-with units --price 5 --add-up", "`add_up` needs `level`"),
        ("--paid-with units --price 5 --option share=user", "use `level`"),
        ("--paid-with units --price 5 --option share_limit=2", "use `level`"),
        ("--paid-with units --price 5 --option overdraft=2", "code of the counted feature"),
    ],
)
def test_a_price_that_cannot_work_is_not_signed(terms, reason):
    done = run(f"{SIGN} --feature sim {terms}", status=2)
    assert (reason in " ".join(done.stderr.split()), done.stdout) == (True, "")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "missing required field `price`"),
        ({"price": 2.5}, "For a fraction"),
        ({"price": True}, "`$.price`"),
        ({"price": ""}, "is not a price"),
        ({"price": 5, "order": "2"}, "`order` has to be a whole number"),
        ({"price": 5, "levels": "user"}, "did you mean `level`?"),
    ],
)
def test_a_wrong_order_names_the_field(fields, reason):
    assert reason in order(2, feature="sim", paid_with="units", **fields).stderr


def test_inspect_and_diff_show_prices_only_if_there_are_any():
    units, batch = sign(UNITS), sign(BATCH)
    assert "PRICE" not in run("inspect -", units).stdout
    assert BATCH_TEXT in run("inspect -", units + batch).stdout
    plain, priced = json.loads(run("inspect - --json", units + batch).stdout)["codes"]
    assert {name: priced[name] for name in priced.keys() - plain.keys()} == {
        **{"paid_with": "units", "price": "1:21,2:42", "cap": 4},
        **{"level": ["user", "host"], "add_up": True, "order": 2},
    }
    Path("1.lic").write_text(run("file --sequence 1", units).stdout)
    Path("2.lic").write_text(run("file --sequence 2", units + batch).stdout)
    assert BATCH_TEXT in run("diff 1.lic 2.lic", group="license").stdout
    assert BATCH_TEXT in run("verify 2.lic --pub vendor.pub", group="license").stdout


# -- the sales register -------------------------------------------------------------------


def test_the_register_shows_a_price_and_counts_no_seats_for_it():
    run(f"{SELL} {UNITS}")
    sold = run(f"{SELL} {BATCH}")
    assert run(f"{SELL} {BATCH}").stdout == sold.stdout
    with Path("sales.csv").open(encoding="utf-8-sig") as file:
        rows = [(row["seats"], row["options"]) for row in csv.DictReader(file)]
    assert rows == [("100", ""), ("", f"({BATCH_TEXT})")]
    listed = run("list --register sales.csv")
    assert (BATCH_TEXT in listed.stdout, listed.stderr) == (True, "")
    other = run(f"{SELL} {BATCH}".replace("1:21,2:42", "30"), status=2).stderr
    assert f"with price {BATCH_TEXT}, not 30 units per seat" in other


def test_renewals_upgrades_and_reissues_inherit_the_price():
    Path("sales.csv").write_text("customer;code\n")
    write_keys(Path("new"))
    run(f"{SELL} {BATCH}")
    assert prices_of(run(f"renew b {REGISTER} --expires 2091-12-31")) == [BATCH_PRICE]
    assert prices_of(run(f"upgrade b:2091-12-31 {REGISTER} --version 2028")) == [BATCH_PRICE]
    reissue = "reissue --key new/vendor.key --old-pub vendor.pub --register sales.csv"
    assert prices_of(run(reissue)) == [BATCH_PRICE]
    assert "be valid beside the first" in run(f"renew b {REGISTER} --expires 9d", status=2).stderr


def test_a_renewal_or_an_upgrade_can_change_the_price():
    run(f"{SELL} {UNITS} --version 2027")
    run(f"{SELL} {BATCH}")
    made = run(f"upgrade b {REGISTER} --version 2028 --count 1 --price 30")
    assert [(p.text, p.cap) for p in prices_of(made)] == [("30", 1), ("1:21,2:42", 3)]
    free = run(f"renew b:v2028 {REGISTER} --expires 2091-12-31 --price 0")
    assert "wider than b:v2028: price 30 -> 0" in free.stderr
    assert prices_of(free)[0].text == "0"
    run(f"{SELL} {SIM} --version 2027")
    assert "has no cap" in run(f"upgrade s {REGISTER} --version 2028 --count 1", status=2).stderr
    assert prices_of(run(f"upgrade s {REGISTER} --version 2028")) == [Price("units", 25)]
    for command in ("upgrade u --version 2028", "renew u --expires 9d"):
        assert "grants seats" in run(f"{command} {REGISTER} --price 1", status=2).stderr


def test_an_order_can_lift_leveling():
    done = order(renews=sign(BATCH).strip(), expires="9d", level=[], order=1)
    assert prices_of(done) == [Price("units", 0, BATCH_PRICE.steps, 4)]


@pytest.mark.parametrize(
    ("terms", "change"),
    [
        ("--price 1:21,2:42,3:50 --count 4", "price 1:21,2:42 -> 1:21,2:42,3:50"),
        ("--without count", "cap 4 -> none"),
        ("--price 1:21,2:42 --count 4 --level user --add-up", "level user,host -> user"),
        ("--without add-up", "seats are no longer added up"),
        ("--price 1:22,2:42 --count 3", ""),
    ],
)
def test_a_replacement_names_a_more_generous_price(terms, change):
    run(f"{SELL} {UNITS}")
    run(f"{SELL} {BATCH}")
    same = "--replaces b --feature batch --paid-with units --version 2027 --expires 2090-12-31"
    lines = run(f"{SELL} {same} {terms}").stderr.splitlines()
    assert [line.partition("wider than b: ")[2] for line in lines[1:]] == [change][: bool(change)]


def test_the_register_refuses_a_chain_and_warns_of_missing_units(key):
    assert "the register has no code for units that was sold to Acme" in run(f"{SELL} {SIM}").stderr
    for link in ("--feature units --paid-with gold", "--feature lite --paid-with sim"):
        assert "prices cannot form a chain" in run(f"{SELL} {link} --price 1", status=2).stderr
    run(f"{SELL.replace('Acme', 'Other')} --feature lite --paid-with sim --price 1")
    run(f"{SELL} {UNITS}")
    with pytest.warns(LicenseWarning, match="one seat costs 101 units .* has only 100"):
        Register("sales.csv").sell(
            key, "Acme", any_pool=True, feature="big", paid_with="units", price=101
        )


# -- license files ------------------------------------------------------------------------

LITE = "--id l --feature lite --paid-with sim --price 1"


@pytest.mark.parametrize(
    ("codes", "reason"),
    [
        ([SIM], "sim (code s) is paid with units, but the license has no code for units:"),
        ([SIM, "--feature Units --count 9"], "no code for units (did you mean Units?)"),
        ([UNITS, SIM, LITE], "lite (code l) is paid with sim, which is itself paid with units"),
        ([UNITS, f"{SIM} --starts 2090-01-01", LITE, "--feature sim --count 1"], "a chain"),
        ([UNITS, SIM, "--feature units --paid-with sim --price 1"], "a chain"),
    ],
)
def test_a_file_with_a_price_that_cannot_work_is_neither_built_nor_good(codes, reason):
    text = sign(*codes)
    assert reason in run("file --sequence 1", text, status=2).stderr
    Path("a.lic").write_text(write_license_file(None, 1, [read_code(c, ()) for c in text.split()]))
    assert reason in run("verify a.lic --pub vendor.pub", status=4, group="license").stderr


@pytest.mark.parametrize(
    ("codes", "warning"),
    [
        ([f"{UNITS} --pool acme --starts 2090-01-01", f"{SIM} --pool-key {43 * 'k'}"], ""),
        ([UNITS, f"{SIM} --pool a", f"{LITE} --pool b", "--feature sim --count 1"], ""),
        ([UNITS, SIM, LITE, "--feature sim --count 1 --replaces s --expires never"], ""),
        ([UNITS, f"{LITE} --expires 2020-01-01"], ""),
        ([UNITS, SIM, f"--id t {SIM_IN_UNITS} --price 20 --replaces s --expires never"], ""),
        (
            [UNITS, SIM, f"--id t {SIM_IN_UNITS} --price 20"],
            "both set a price in units, and s is tried",
        ),
        (
            [UNITS, f"{SIM} --count 2", f"--id t {SIM_IN_UNITS} --price 25 --count 2"],
            "their caps add up (2 + 2)",
        ),
        (
            [UNITS, f"--id s {SIM_IN_UNITS} --price 4:101"],
            "costs 101 units (code s), but the license has only 100",
        ),
        ([f"{UNITS} --expires 2020-01-01", SIM], "the license has none that are valid"),
        ([f"{UNITS} --expires 2089-12-31", f"{SIM} --starts 2090-01-01"], "from 2090-01-01 on"),
    ],
)
def test_a_file_warns_only_of_likely_mistakes(codes, warning):
    lines = run("file --sequence 1", sign(*codes)).stderr.splitlines()
    assert [warning in line for line in lines] == [True] * bool(warning)


@pytest.mark.parametrize("setting", ["distribution: alpha:0", "borrowing_threshold: 0.5"])
def test_a_price_code_has_no_seats_to_distribute(setting):
    Path("a.lic").write_text(f"{run('file --sequence 1', sign(UNITS, SIM)).stdout}  {setting}\n")
    refusal = run("verify a.lic --pub vendor.pub", status=4, group="license").stderr
    assert "line 6: code 2: the price code for sim has no seats" in refusal
