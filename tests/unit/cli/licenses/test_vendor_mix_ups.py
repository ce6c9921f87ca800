"""Orders that a vendor gets wrong: renewals by an old ID, two buyers, odd names and machines."""

import csv
import json
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.offline import machine_id
from licraft.offline.machine_id import format_machine_id
from licraft.vendor import Register, make_code

PC = format_machine_id([("system", b"pc1"), ("disk", b"pc1")])
LAPTOP = format_machine_id([("system", b"pc2"), ("disk", b"pc2")])
SELL = "code --key vendor.key --feature cad --expires 2090-12-31"
RENEW = "renew a --key vendor.key"
DELIVER = "deliver out --pub vendor.pub"
HEAD = "id,customer,email,feature,count\n"

pytestmark = pytest.mark.usefixtures("key", "default_register")


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, ["vendor", *shlex.split(words)], input=stdin)
    assert done.exit_code == status, done.output
    return done


def sign(table, more=""):
    return run(f"sign --key vendor.key --any-pool {more}", table)


def list_terms():
    codes = [sale.code for sale in Register("sales.csv").sales()]
    return [(code.count, code.starts and code.starts.year, code.expires.year) for code in codes]


def test_a_renewal_until_a_date_continues_from_the_latest_code():
    run(f"{SELL} --id a --customer Acme --count 5 --any-pool --version 1")
    first = run(f"{RENEW} --expires 2091-12-31 --count 7").stdout
    second = run(f"{RENEW} --expires 2092-12-31").stdout
    table = "id,renews,expires\nthird,a,2093-12-31\n"
    third = sign(table).stdout
    for day, code in (("2091-12-31", first), ("2092-12-31", second), ("2090-06-30", third)):
        assert run(f"{RENEW} --expires {day}").stdout == code
    assert sign(table).stdout == third
    assert "specify third" in run(f"{RENEW} --expires 2093-06-30 --count 9", status=2).stderr
    assert list_terms() == [(5, None, 2090), (7, 2091, 2091), (7, 2092, 2092), (7, 2093, 2093)]
    run("upgrade third --version 2 --count 3 --key vendor.key")
    assert sign(table).stdout == third


def test_a_renewal_until_a_date_renews_each_part_of_a_split_once():
    run(f"{SELL} --id a --customer Acme --count 10 --any-pool --version 1")
    run("upgrade a --version 2 --count 3 --key vendor.key")
    assert (
        run(f"{RENEW} --expires 2091-12-31").stdout == run(f"{RENEW} --expires 2091-12-31").stdout
    )
    run(f"{RENEW} --expires 2092-12-31 --count 10", status=2)
    assert list_terms()[3:] == [(3, 2091, 2091), (7, 2091, 2091)]


def test_a_repeated_renewal_by_a_length_says_that_it_renews_nothing():
    run(f"{SELL} --id a --customer Acme --count 5 --any-pool")
    assert "nothing was renewed" not in run(f"{RENEW} --expires 1mo").stderr
    for done in (run(f"{RENEW} --expires 1mo --json"), sign("renews,expires\na,1mo\n")):
        assert "nothing was renewed" in done.stderr
        assert "renew a:2091-01-31" in done.stderr


@pytest.mark.parametrize(
    "kinds", ["SSS", "SS", "UU", "PP", "HH", "KKK", "NNN", "SKNNN", "S2NN", "SS2N", "H4N"]
)
def test_a_machine_id_that_lists_several_machines_is_not_signed(kinds):
    entries = [f"N0000000{k}" if k.isdigit() else f"{k}ABCDEF0{n}" for n, k in enumerate(kinds)]
    done = run(f"{SELL} --customer Ann --machine {machine_id._join(entries)}", status=2)
    assert "would license several machines" in done.stderr


def test_the_fullest_ids_of_real_machines_are_signed():
    devices = [(kind, b"serial-%d" % n) for kind in ("disk", "card") for n in (81, 92)]
    for others in (["system", "virtio disk"], ["system", "machine", "board", "board"]):
        found = [(kind, b"value-%d" % n) for n, kind in enumerate(others)]
        run(f"{SELL} --customer Ann --machine {format_machine_id([*found, *devices])}")


def test_every_command_warns_while_one_name_has_two_addresses(key):
    said = [sign(f"{HEAD}a,Alex Kim,one@x.example,cad,1\nb,alex kim,two@x.example,cad,2\n")]
    said.append(run(f"{SELL} --id c --customer 'Alex Kim' --count 3 --any-pool"))
    said.append(run("renew c --expires 1y --key vendor.key --json"))
    code = make_code(key, feature="cad", count=4)
    said.append(run(f"record {code} --customer 'Alex Kim' --pub vendor.pub"))
    said.append(run(DELIVER))
    for done in said:
        assert done.stderr.count("to 'two@x.example', but a was sold to 'one@x.example'") == 1
    register = Path("sales.csv")
    register.write_bytes(register.read_bytes().replace(b"one@x", b"TWO@x"))
    assert "was sold to" not in run(DELIVER).stderr


@pytest.mark.parametrize(
    ("first", "second", "warning"),
    [
        ("--email a@x.example", f"Ann --machine {LAPTOP}", "its machine is new for Ann"),
        ("", f"Ann --machine {LAPTOP} --email b@x.example", "its machine is new for Ann"),
        ("", f"Bo --machine {PC}", "its machine is also that of Ann"),
        (
            "--email a@x.example",
            "Bo --count 1 --any-pool --email a@x.example",
            "also the address of Ann",
        ),
        ("--email a@x.example", f"Ann --machine {LAPTOP} --email a@x.example", ""),
    ],
)
def test_an_order_that_may_be_another_buyers_causes_a_warning(first, second, warning):
    run(f"{SELL} --customer Ann --machine {PC} {first}")
    said = run(f"{SELL} --json --customer {second}").stderr
    assert warning in said if warning else not said


def test_recording_the_replacement_of_another_customers_code_causes_a_warning(key):
    run(f"{SELL} --id a --customer Acme --count 1 --any-pool")
    code = make_code(key, feature="cad", count=4, replaces=["a"], expires=None)
    assert "sold to Acme, not to Bo" in run(f"record {code} --customer Bo --pub vendor.pub").stderr


def test_the_mailing_list_marks_the_files_with_a_new_code():
    def read_marks(directory="out"):
        text = Path(directory, "license-files.csv").read_text("utf-8-sig")
        return [row["new"] for row in csv.DictReader(text.splitlines())]

    table = f"{HEAD}a,Acme,,cad,1\n"
    sign(table, "--out out")
    table += "b,Zenit,,cad,1\n"
    sign(table, "--out out")
    assert read_marks() == ["no", "yes"]
    sign(table + "c,Acme,,cad,2\n", "--out other")
    assert read_marks("other") == ["yes", "no"]
    files = json.loads(run(f"{DELIVER} --json").stdout)["files"]
    assert [file["new"] for file in files] == [True, False]


def test_a_near_miss_of_a_registered_feature_causes_a_warning():
    sign(f"{HEAD}a,A,,cad,1\nb,B,,cad,1\nc,C,,solver,1\n")
    wrong = ["Cad", "cad.", "Cad", "cda", "solvr"]
    names = [*wrong, "cad", "cam", "cad2", "cad-pro"]
    said = sign(HEAD + "".join(f"o{n},C{n},,{name},1\n" for n, name in enumerate(names))).stderr
    assert [line.split("'")[1] for line in said.splitlines() if "differs from" in line] == wrong
