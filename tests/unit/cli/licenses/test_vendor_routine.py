"""Orders from a spreadsheet, renewals of all that is due, and the files for customers."""

import csv
import json
import os
import re
import shlex
import subprocess
import sys
from datetime import date
from pathlib import Path

import pytest
from click.testing import CliRunner
from unit.cli.licenses.vendor_commands import (
    DELIVER,
    KEY_A,
    KEY_B,
    LAPTOP,
    PC,
    RENEW,
    SELL,
    THIRD,
    UNBOUND,
    codes_in,
    day,
    run,
)

from licraft.cli.main import cli
from licraft.licensing import customer_files
from licraft.offline.machine_id import format_machine_id
from licraft.util.value_parsing import parse_end_date
from licraft.vendor import Register, read_code, read_license_file, write_keys

HEAD = "id,customer,feature,count,expires\n"

pytestmark = pytest.mark.usefixtures("key", "default_register")


def sign(table, more="", status=0):
    return run(f"sign --key vendor.key --any-pool {more}", table, status)


def delivered_ids(words=DELIVER):
    files = json.loads(run(f"{words} --json").stdout)["files"]
    return [[code.id for code in codes_in(Path("out", f["file"]).read_text())] for f in files]


@pytest.mark.parametrize(
    ("term", "first", "last"),
    [
        ("1y", None, "2032-06-15"),
        ("1y", date(2032, 1, 1), "2032-12-31"),
        ("1 Year", date(2032, 2, 29), "2033-02-28"),
        ("1mo", date(2031, 1, 31), "2031-02-28"),
        ("18 months", date(2031, 7, 1), "2032-12-31"),
    ],
)
def test_years_and_months_follow_the_calendar(term, first, last):
    assert str(parse_end_date(term, first, date(2031, 6, 15))) == last


@pytest.mark.parametrize(
    "table",
    [
        f"{HEAD}007,Müller,cad,5,2090-12-31".encode("utf-8-sig"),
        "Orders;;\r\n\r\nOrder ID;Customer;Feature;Seats;Expires;\r\n"
        "'007;Müller;cad;5,00;31.12.90;\r\n;;;\r\n".encode(),
        f'{HEAD}="007",Müller,cad,5,12/31/2090 0:00\n'.replace(",", "\t").encode("utf-16"),
        f'notes,{HEAD}"two\nlines",007, Müller ,cad,5,69763\n,Total,,,5,\n'.encode(),
    ],
)
def test_a_table_is_signed_like_the_same_order_in_json(table):
    order = {"id": "007", "customer": "Müller", "feature": "cad", "count": 5}
    assert sign(table).stdout == sign(json.dumps({**order, "expires": "2090-12-31"})).stdout


SHOP = (
    "Name,Email,Financial Status,Lineitem quantity,Lineitem sku,Revision\n"
    "#1001,ann@example.com,paid,5,cad,3\n"
    "#1001,ann@example.com,,2,sim,3\n"
)
COLUMNS = (
    "--column id=Name --column 'id=Lineitem sku' --column customer=Email "
    "--column 'feature=Lineitem sku' --column 'count=Lineitem quantity'"
)


def test_a_shops_export_is_signed_with_a_mapping():
    done = sign(SHOP, f"{COLUMNS} --default expires=2090-12-31")
    assert [(c.id, c.feature, c.count, str(c.expires)) for c in codes_in(done.stdout)] == [
        ("1001:cad", "cad", 5, "2090-12-31"),
        ("1001:sim", "sim", 2, "2090-12-31"),
    ]
    versions = SHOP.replace("Revision", "Version")
    assert "--column version=version, or skip it" in sign(versions, COLUMNS, status=2).stderr
    sign(versions, f"{COLUMNS} --default expires=2090-12-31 --ignore-column version")


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize(
    "title", ["Orders of May\n", "\nOrders\n\nMay\n\n", "[Shop] Orders\n", '"Acme" orders\n']
)
@pytest.mark.parametrize(("table", "words"), [(SHOP, COLUMNS), (f"{HEAD}a,A,cad,5,\n", "")])
def test_title_rows_are_skipped(table, words, title, separator):
    done = sign(title + table.replace(",", separator), f"{words} --json")
    first = json.loads(done.stdout)["codes"][0]
    assert (first["line"], read_code(first["code"], ()).count) == (title.count("\n") + 2, 5)


def test_an_export_may_have_a_single_column():
    done = sign("SKU\ncad\n", "--column feature=SKU --default count=1 --default customer=Acme")
    assert [code.feature for code in codes_in(done.stdout)] == ["cad"]


@pytest.mark.parametrize(
    ("table", "words", "reason"),
    [
        (SHOP, "", "--column FIELD=HEADING"),
        (f"Orders of May\n{SHOP}", "", "--column FIELD=HEADING"),
        (SHOP.replace("2,sim", "5,cad"), COLUMNS, "lists an article twice, merge the lines"),
        ('[\n{\n"feature": "cad", "count": 1}]', COLUMNS, "need a CSV file"),
        (SHOP.replace("Lineitem sku", "feature"), "", "'name', 'financial_status', 'lineitem_qu"),
        (SHOP, f"{COLUMNS} --column expires=Until", "until"),
        (SHOP, f"{COLUMNS} --column expirse=Name", "not a field of an order"),
        (SHOP, f"{COLUMNS} --default expires=1y --default expires=2y", "two defaults"),
        (SHOP, f"{COLUMNS} --column count=Name", "two columns give `count`"),
        (SHOP.replace("ann@", "Ann, ann@"), COLUMNS, "which has no heading"),
    ],
)
def test_an_export_is_not_signed_by_guessing(table, words, reason):
    command = f"vendor sign --key vendor.key --any-pool {words}"
    done = CliRunner().invoke(cli, shlex.split(command), table)
    assert (done.exit_code != 0, codes_in(done.stdout)) == (True, [])
    assert reason in done.stderr


def test_cells_hold_options_switches_requests_and_renewals():
    Path("request.txt").write_text(f"  pool key  {KEY_A}\n  instance  0123456789ab\n")
    head = "id,customer,feature,uncounted,pool key,options,expires,phone\n"
    row = 'a,Acme,cad,TRUE,request.txt,"share=user,host; tier=pro plus",2090-12-31,555\n'
    sign(head + row, "--ignore-column Phone")
    (code,) = codes_in(sign("renews,expires\na,1y\n").stdout)
    assert (code.is_uncounted, code.pool_key, code.expires) == (True, KEY_A, date(2091, 12, 31))
    assert code.program_options == {"share": "user,host", "tier": "pro plus"}
    assert "0123456789ab" in Path("sales.pools.json").read_text()


@pytest.mark.parametrize(("other", "month"), [("13/01/2090", 2), ("01/13/2090", 1)])
def test_other_dates_show_which_part_is_the_month(other, month):
    done = sign(f"{HEAD}a,A,cad,1,01/02/2090\nb,B,cad,1,{other}\n")
    assert codes_in(done.stdout)[0].expires.month == month
    assert "dates are read as" in done.stderr


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ("b,B,cad,1.000,1y", "`count` is '1.000'"),
        ("b,B,cad,,1y", "`count` is missing"),
        ("b,B,cad,1,01/02/2090", "can mean 2090-01-02 or 2090-02-01"),
        ("b,B,cad,1,12m", "a length such as 30d, 6mo or 1y"),
        ("b,#N/A,cad,1,1y", "`customer` is '#N/A'"),
        ("b,,cad,1,1y", "needs the customer's name"),
        ("b,B,cad,1,,1y", "column 6, which has no heading"),
        ("1.2E+11,B,cad,1,1y", "`id` is '1.2E+11'"),
        ("a,Ann Lee,cad,1,1y", "already used in line 2"),
    ],
)
def test_a_bad_row_is_named_by_its_line_and_nothing_is_signed(row, reason):
    done = sign(f'{HEAD}a,"Ann\nLee",cad,1,1y\n\n{row}\n', "--out out", status=2)
    assert reason in done.stderr.partition("line 5: ")[2]
    assert (done.stdout, Path("sales.csv").exists(), Path("out").exists()) == ("", False, False)


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ("feature,count,expirs\ncad,1,1y", "did you mean expires?"),
        ("feature,count,seats\ncad,1,2", "two columns give `count`"),
        ("feature,count,customer,email\ncad,1,A,ann", "`email` is 'ann'"),
        (HEAD, "has no orders"),
        ("feature,count,customer\ncad,1,Łukasz".encode("cp1250"), "line 2: not UTF-8 text"),
        (b"PK\x03\x04\0\xffxl/workbook.xml", "this is a workbook"),
    ],
)
def test_an_unclear_table_is_refused(table, reason):
    assert reason in sign(table, status=2).stderr


def test_due_codes_are_renewed_once_and_all_or_none():
    ends = {"lapsed": -20, "soon": 20, "unpaid": 20, "far": 100, "gone": -100}
    sign(HEAD + "".join(f"{id},{id} Inc,cad,1,{day(n)}\n" for id, n in ends.items()))
    run("code --key vendor.key --feature cad --trial 9 --expires 9d")
    before = Path("sales.csv").read_bytes()
    assert "be due again" in run(f"{RENEW} --due 60d --expires 2mo", status=2).stderr
    renew = f"{RENEW} --due 60d --expires 1y --except"
    assert "no code or customer" in run(f"{renew} typo", status=2).stderr
    assert Path("sales.csv").read_bytes() == before
    done = run(f"{renew} 'Unpaid Inc'")
    assert [code.replaces for code in codes_in(done.stdout)] == [("lapsed",), ("soon",)]
    assert "is a trial" in done.stderr
    assert run(f"{renew} unpaid").stdout == ""


def test_a_local_renewal_starts_at_once_and_adds_a_full_term():
    run(f"{SELL} --id a --machine {PC} --expires 2090-12-31")
    run(f"{RENEW} a --expires 2090-06-30", status=2)
    (code,) = codes_in(run(f"{RENEW} a --expires 1y").stdout)
    assert (code.starts, code.expires) == (None, date(2091, 12, 31))


def test_a_local_renewal_with_a_start_date_as_from_an_earlier_release():
    run(f"{SELL} --id a --machine {PC} --expires 2090-12-31")
    released = run(f"{RENEW} a --expires 1y --starts 2091-01-01").stdout
    assert run(f"{RENEW} a --expires 1y").stdout == released
    assert "has no code for cad until then" in run("file", released.split()[1]).stderr
    assert delivered_ids() == [["a:2091-12-31", "a"]]
    starts = [code.starts for code in codes_in(run(f"{RENEW} a:2091-12-31 --expires 1y").stdout)]
    assert starts == [date(2091, 1, 1), None, date(2091, 1, 1)]


def test_each_machine_and_feature_gets_a_code():
    sell = f"{SELL} --id a --feature sim"
    codes = codes_in(run(f"{sell} --machine {PC} --machine {LAPTOP}").stdout)
    assert len({(code.machine, code.feature) for code in codes}) == 4
    assert set(codes_in(run(f"{sell} --machine {LAPTOP} --machine {PC}").stdout)) == set(codes)
    assert "create a code for each" in run(f"{sell} --count 1 --any-pool", status=2).stderr


def test_a_license_is_found_by_its_machine_and_moved_by_its_first_id():
    run(f"{SELL} --id a --machine {PC} --expires 1y")
    with_card = format_machine_id([("system", b"pc1"), ("disk", b"pc1"), ("card", b"new")])
    assert "Acme" in run(f"list --machine {with_card}").stdout
    assert "found no code" in run(f"list --machine {LAPTOP}").stderr
    run(f"{RENEW} a --expires 1y")
    run(f"move a --key vendor.key --machine {LAPTOP} --machine {THIRD}", status=2)
    _, done, again = (run(f"move a --key vendor.key --machine {m}") for m in (LAPTOP, THIRD, THIRD))
    assert (again.stdout, "for 3 machines" in done.stderr) == (done.stdout, True)
    ((moved, *cancellations),) = delivered_ids()
    assert moved == codes_in(done.stdout)[0].id
    assert [id.partition("-")[0] for id in cancellations] == 3 * ["cancel"]


@pytest.mark.parametrize("binding", [f"--machine {PC}", f"--count 1 --pool-key {KEY_A}"])
def test_an_unbound_code_can_be_bound_later(binding):
    run(f"{SELL} --id a {binding}")
    sign(f"{HEAD}c,ACME,sim,1,\n")
    bind = f"code --key vendor.key --customer Acme --id d --replaces c {binding}"
    assert delivered_ids(f"{bind} --out out") == [["a", "d"]]


def test_names_stay_text_in_file_names_comments_and_the_list(key):
    names = ["A B", "A-B", "A/B", "../../x", "CON", "=1+1", "-rf", "...", "株" * 200]
    names += ["LIC1.eyJ eyJx", 'x" sequence: 9 # =']
    for number, name in enumerate(names):
        Register("sales.csv").sell(
            key, name, id=f"o{number}", feature="cad", count=1, any_pool=True
        )
    assert delivered_ids() == [[f"o{number}"] for number in range(len(names))]
    rows = list(csv.DictReader(Path("out/license-files.csv").read_text("utf-8-sig").splitlines()))
    assert rows[5]["customer"] == "'=1+1"
    assert {row["file"] for row in rows} == {path.name for path in Path("out").glob("*.lic")}
    for path in Path("out").glob("*.lic"):
        assert (path.name[0].isalnum(), path.name.startswith("con.")) == (True, False)
        assert len(read_license_file(path.read_text(), [key.public], "any").codes) == 1


def test_each_code_is_in_the_file_of_one_pool_and_no_file_removes_an_unbound_code():
    for id, pool_key in (("a", KEY_A), ("b", KEY_B)):
        run(f"{SELL} --id {id} --count 1 --pool-key {pool_key}")
    run(f"{UNBOUND} --id old --count 1 --expires 2020-01-01")
    assert delivered_ids() == [["a"], ["b"]]
    assert all("sequence:" in path.read_text() for path in Path("out").glob("*.lic"))
    assert delivered_ids(f"{UNBOUND} --id c --count 1 --out out") == [["a"], ["b"], ["c"]]
    assert not any("sequence:" in path.read_text() for path in Path("out").glob("*.lic"))


def test_after_a_reissue_only_applications_get_the_old_keys_codes():
    run(f"{UNBOUND} --id a --count 1")
    run(f"{SELL} --id m --machine {PC}")
    new = f"key-{write_keys(Path('new')).public.fingerprint[:4]}"
    files = delivered_ids("reissue --key new/vendor.key --old-pub vendor.pub --out out")
    assert files == [[f"m:{new}", "m"], [f"a:{new}"]]


def test_a_file_that_clients_would_refuse_as_too_large_is_split_by_machine(monkeypatch):
    monkeypatch.setattr(customer_files, "MAX_FILE_BYTES", 1000)
    assert len(delivered_ids(f"{SELL} --machine {PC} --machine {LAPTOP} --out out")) == 2


def test_a_sale_survives_a_missing_email_column_and_an_unwritable_directory():
    Path("sales.csv").write_text("customer,code\n,,a note without a heading\n")
    said = run(f"{UNBOUND} --id a --count 1 --email a@b.example --out sales.csv/x", status=2).stderr
    assert ("no column `email`" in said, "licraft vendor deliver" in said) == (True, True)
    assert delivered_ids() == [["a"]]


@pytest.mark.parametrize(
    ("start", "encoding"),
    [("", "utf-8"), ("Verk\u00e4ufe\r\ncustomer;code", "cp1252"), ("customer\tcode\n", "utf-16")],
)
def test_addresses_are_kept_in_a_register_that_began_without_any(start, encoding):
    Path("sales.csv").write_bytes(start.encode(encoding))
    run(f"{UNBOUND} --id first --count 1")
    before = Path("sales.csv").read_bytes().decode(encoding)
    sign("id,customer,email,feature,count,expires\na,Ann,ann@x.example,cad,1,9d\n")
    after = Path("sales.csv").read_bytes().decode(encoding)
    assert re.sub("[,;\t]email", "", after).startswith(before)
    done = run(f"{RENEW} --due 60d --expires 1y --out out --json")
    assert [file["email"] for file in json.loads(done.stdout)["files"]] == ["ann@x.example"]


def test_every_weak_machine_id_in_a_table_is_named_once():
    rows = (f"o{n},C{n},cad,{format_machine_id([('name', b'pc%d' % n)])}\n" for n in range(30))
    said = sign("id,customer,feature,machine\n" + "".join(rows)).stderr
    assert re.findall(r"line (\d+): the machine ID depends", said) == list(map(str, range(2, 32)))


def test_due_takes_the_lengths_that_expires_takes():
    sign(f"{HEAD}near,A,cad,1,3mo\nfar,B,cad,1,{day(94)}\n")
    assert len(run("list --due 1y --codes").stdout.split()) == 2
    assert [code.id for code in codes_in(run("list --due 3mo --codes").stdout)] == ["near"]
    for wrong in ("3m", "-1", "2020-01-01"):
        assert "such as 60d, 3mo or 1y" in run(f"list --due {wrong}", status=2).stderr
    assert "such as 30d, 6mo or 1y" in sign(f"{HEAD}c,C,cad,1,one year\n", status=2).stderr


@pytest.mark.gate
def test_a_file_name_that_the_locale_cannot_encode_is_explained(key):
    Register("sales.csv").sell(key, "J\u00f6rg", feature="cad", count=1, any_pool=True)
    command = [sys.executable, "-m", "licraft", "vendor", *DELIVER.split()]
    done, again = (
        subprocess.run(
            command,
            env=os.environ | {"LC_ALL": "C", "PYTHONUTF8": flag},
            capture_output=True,
            text=True,
        )
        for flag in "01"
    )
    assert (done.returncode, "set PYTHONUTF8=1" in done.stderr, again.returncode) == (2, True, 0)
