"""A term that an order does not name stays as it was, and a sale is bound unless told otherwise."""

import json
import shlex
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft import vendor
from licraft.cli.main import cli
from licraft.licensing.codes import make_code
from licraft.licensing.inheritance import inherited_terms
from licraft.offline.machine_id import format_machine_id
from licraft.vendor import LicenseError, Register, read_code, write_keys

OLD_POOL, NEW_POOL = 43 * "a", 43 * "b"
PC = format_machine_id([("system", b"pc1"), ("disk", b"pc1")])
CODE = "code --key vendor.key"
SELL = f"{CODE} --register sales.csv --customer Acme"
SIGN = "sign --key vendor.key --register sales.csv"
TERMS = (
    f"--id a --feature cad --count 10 --version 2027 --expires 2090-12-31 --pool-key {OLD_POOL} "
    "--option edition=pro --option offline=0 --option overdraft=2 --max-ttl 5m --no-write-off"
)
LOCAL = f"--id a --feature cad --machine {PC} --version 2 --option edition=pro --expires 2090-12-31"

pytestmark = pytest.mark.usefixtures("key")


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, ["vendor", *shlex.split(words)], input=stdin)
    assert done.exit_code == status, done.output
    assert not (status and done.stdout)
    return done


def sign(words, stdin=""):
    return [read_code(text, ()) for text in run(words, stdin).stdout.split()]


def list_terms(code):
    return inherited_terms(code) | {"starts": code.starts, "expires": code.expires}


@pytest.mark.parametrize(
    ("words", "stdin"),
    [
        (f"{SELL} --replaces a --pool-key {NEW_POOL}", ""),
        (f"{SELL} --replaces old.code --pool-key {NEW_POOL}", ""),
        (f"{CODE} --replaces old.code --pool-key {NEW_POOL}", ""),
        (SIGN, f"customer,replaces,feature,count,expires,pool_key\nAcme,a,,,,{NEW_POOL}\n"),
        (SIGN, json.dumps({"customer": "Acme", "replaces": ["a"], "pool_key": NEW_POOL})),
    ],
)
def test_a_move_to_another_pool_keeps_all_other_terms(words, stdin):
    (old,) = sign(f"{SELL} {TERMS}")
    Path("old.code").write_text(old.code)
    (new,) = sign(words, stdin)
    assert (list_terms(new), new.replaces) == (list_terms(old) | {"pool_key": NEW_POOL}, ("a",))
    if "--register" in words:
        assert sign(words, stdin) == [new]


def test_a_replacement_of_a_mere_id_does_not_become_perpetual(key):
    order = {"feature": "cad", "count": 1, "replaces": ["a"]}
    words = f"{CODE} --feature cad --count 1 --replaces a"
    assert "would never expire" in run(words, status=2).stderr
    assert "would never expire" in run("sign --key vendor.key", json.dumps(order), 2).stderr
    with pytest.raises(LicenseError, match="would never expire"):
        vendor.sign_payload(key, json.dumps(order))
    with pytest.raises(LicenseError, match="would never expire"):
        vendor.make_code(key, **order)
    assert sign(f"{words} --expires never")[0].expires is None
    assert read_code(vendor.make_code(key, **order, expires=None), ()).replaces == ("a",)


def test_no_terms_are_copied_from_a_code_of_another_key():
    other = write_keys(Path("other"))
    code = make_code(other, id="a", feature="cad", count=999)
    Register("sales.csv").record("Acme", read_code(code, [other.public]))
    for words in (f"{SELL} --replaces a", f"{CODE} --replaces {code}"):
        assert "not signed by this key" in run(words, status=2).stderr


def test_a_length_counts_from_tomorrow_unless_the_replaced_code_starts_later():
    today = datetime.now(UTC).date()
    for starts, expires in (("2020-01-01", today + timedelta(9)), ("2090-01-01", date(2090, 1, 9))):
        (old,) = sign(f"{CODE} {TERMS} --starts {starts}")
        assert sign(f"{CODE} --replaces {old.code} --expires 9d")[0].expires == expires


def test_merged_codes_pass_on_only_the_terms_that_they_share():
    run(f"{SELL} {TERMS}")
    run(f"{SELL} {TERMS.replace('--id a', '--id b').replace('2090', '2091')}")
    merge = f"{SELL} --replaces a --replaces b"
    assert "each have their own count, expires:" in run(merge, status=2).stderr
    (code,) = sign(f"{merge} --count 20 --expires 2091-06-30")
    assert (code.count, code.version, code.pool_key) == (20, "2027", OLD_POOL)


def test_the_parts_of_a_split_do_not_both_inherit_the_overdraft():
    run(f"{SELL} {TERMS}")
    table = "id,replaces,feature,count,without\nb,a,cad,6,\nc,a,cad,4,{}\n"
    assert "both parts of a" in run(SIGN, table.format(""), 2).stderr
    assert [code.overdraft for code in sign(SIGN, table.format("option:overdraft"))] == [2, 0]


@pytest.mark.parametrize(
    ("first", "change", "expected"),
    [
        (TERMS, f"--machine {PC}", (PC, None, 10, {"edition": "pro"})),
        (TERMS, "--paid-with units --price 5", (None, OLD_POOL, 0, None)),
        (LOCAL, f"--count 3 --pool-key {NEW_POOL}", (None, NEW_POOL, 3, None)),
    ],
)
def test_another_license_model_keeps_the_terms_that_apply_to_it(first, change, expected):
    (old,) = sign(f"{SELL} {first}")
    (new,) = sign(f"{SELL} --replaces a {change}")
    assert (new.machine, new.pool_key, new.count) == expected[:3]
    assert new.program_options == (expected[3] or old.program_options)
    assert (new.version, new.expires) == (old.version, old.expires)


def test_a_local_license_does_not_become_uncounted_seats_in_a_pool():
    run(f"{SELL} {LOCAL}")
    assert "`count`" in run(f"{SELL} --replaces a --pool-key {NEW_POOL}", status=2).stderr


def test_a_renewal_changes_one_option_and_removes_another_only_on_request():
    (old,) = sign(f"{SELL} {TERMS}")
    renew = f"{CODE} --renews {old.code} --expires 1y --option support=2028"
    assert sign(renew)[0].program_options == old.program_options | {"support": "2028"}
    (new,) = sign(f"{renew} --without option:offline --without version")
    assert (new.program_options, new.version) == ({"edition": "pro", "support": "2028"}, None)
    assert "option:edition" in run(f"{renew} --without edition", status=2).stderr
    assert "no earlier code" in run(f"{CODE} {TERMS} --without version", status=2).stderr
    table = "renews,expires,options\na,2091-12-31,support=2028\n"
    assert sign(SIGN, table) == sign(SIGN, table) == sign(renew)


@pytest.mark.parametrize("change", ["--version 1", "--option edition=basic", "--count 1"])
@pytest.mark.parametrize("command", [CODE, SELL])
def test_a_narrower_node_locked_renewal_leaves_the_paid_term_alone(command, change):
    (old,) = sign(f"{command} {LOCAL}")
    saved = run(f"{command} --renews {old.code} --expires 1y {change}").stdout
    current, renewal = (read_code(text, ()) for text in saved.split())
    assert (current, renewal.starts) == (old, date(2091, 1, 1))
    Path("cad.lic").write_text(saved)
    *earlier, third = sign(f"{command} --renews cad.lic --expires 1y")
    assert (set(earlier), third.starts) == ({old, renewal}, renewal.starts)


@pytest.mark.parametrize("register", ["", "--register sales.csv"])
def test_every_output_of_a_waiting_renewal_has_the_current_code(register):
    customer = "--customer Acme" if register else ""
    (old,) = sign(f"{CODE} {register} {customer} {LOCAL}")
    order = {"renews": old.id if register else old.code, "expires": "2091-12-31", "version": "1"}
    words = f"--key vendor.key {register}"
    renewal = f"--renews {old.code} --expires 2091-12-31 --version 1"
    texts = [
        run(f"sign {words}", json.dumps(order)).stdout,
        json.loads(run(f"sign {words} --json", json.dumps(order)).stdout)["codes"][0]["code"],
        json.loads(run(f"code {words} {customer} {renewal} --json").stdout)["code"],
    ]
    if register:
        done = run(f"renew a {words} --expires 2091-12-31 --version 1 --json")
        texts.append(json.loads(done.stdout)["codes"][0]["code"])
    for text in texts:
        current, new = (read_code(each, ()) for each in text.split())
        assert (current, new.starts) == (old, date(2091, 1, 1))


@pytest.mark.parametrize(("year", "starts"), [(2091, None), (2089, date(2091, 1, 1))])
def test_only_an_earlier_year_makes_a_node_locked_renewal_wait(year, starts):
    (old,) = sign(f"{CODE} {LOCAL} --option support=2090")
    *_, new = sign(f"{CODE} --renews {old.code} --expires 1y --option support={year}")
    assert new.starts == starts


def test_a_delivery_overwrites_no_file_without_a_license():
    run(f"{SELL} {TERMS} --out out")
    (path,) = Path("out").glob("*.lic")
    path.write_text("notes on Acme")
    deliver = "deliver out --register sales.csv --pub vendor.pub"
    assert "would be overwritten" in run(deliver, status=2).stderr
    assert path.read_text() == "notes on Acme"


def test_a_wider_node_locked_renewal_is_valid_at_once():
    (old,) = sign(f"{CODE} {LOCAL}")
    (new,) = sign(f"{CODE} --renews {old.code} --expires 1y --version 3 --option solver=fast")
    assert new.starts is None


def test_a_sale_needs_a_binding_or_a_choice():
    table = "id,customer,feature,count,pool,any_pool\nb,Acme,cad,1,acme,{}\n"
    for words, stdin in (
        (f"{SELL} --feature cad --count 1", ""),
        (SIGN, table.format("")),
        (f"{SIGN} --any-pool", table.format("no")),
        ("sign --key vendor.key", '{"feature": "cad", "count": 1}'),
    ):
        assert "--any-pool" in run(words, stdin, 2).stderr
    assert not Path("sales.csv").exists()
    assert sign(SIGN, table.format("yes"))[0].pool == "acme"
    assert sign(f"{CODE} --feature cad --count 1")[0].pool_key is None
    assert "contradicts" in run(f"{SELL} {TERMS} --any-pool", status=2).stderr


def test_any_pool_for_a_whole_table_unbinds_no_code():
    run(f"{SELL} {TERMS}")
    table = "id,renews,replaces,expires\nb,a,,1y\nc,,b,\n"
    assert [code.pool_key for code in sign(f"{SIGN} --any-pool", table)] == [OLD_POOL] * 2


def test_the_sales_of_an_earlier_release_are_repeated_and_continued_without_a_choice(key):
    """They are unbound, and the replacement has inherited nothing."""
    for terms in (
        {"id": "a", "version": "1", "expires": date(2090, 12, 31)},
        {"id": "b", "replaces": ["a"]},
        {"id": "due", "expires": datetime.now(UTC).date()},
    ):
        code = make_code(key, feature="cad", count=5, **terms)
        Register("sales.csv").record("Acme", read_code(code, [key.public]))
    table = "id,customer,feature,count,version,expires,replaces\n"
    table += "a,Acme,cad,5,1,2090-12-31,\nb,Acme,cad,5,,,a\n"
    sold = [sale.code.code for sale in Register("sales.csv").sales()]
    assert run(SIGN, table).stdout.split() == sold[:2]
    register = "--register sales.csv"
    assert len(sign(f"renew --due 9d --expires 1y --key vendor.key {register}")) == 1
    write_keys(Path("new"))
    assert len(sign(f"reissue --key new/vendor.key --old-pub vendor.pub {register}")) == 3
