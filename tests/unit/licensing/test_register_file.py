"""The file of a vendor's register: as spreadsheets save it, used by many, and after a crash."""

import csv
import io
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.licensing import sales_register as register_module
from licraft.licensing.keys import write_keys
from licraft.licensing.spreadsheet import CsvSheet, make_empty_sheet, parse_possible_dates
from licraft.vendor import LicenseError, LicenseWarning, Register

CAD = {
    "feature": "cad",
    "count": 5,
    "version": "2027.10",
    "expires": "2099-02-01",
    "any_pool": True,
}
pytestmark = pytest.mark.filterwarnings("error::licraft.vendor.LicenseWarning")


@pytest.fixture
def key(tmp_path):
    return write_keys(tmp_path)


@pytest.fixture
def register(tmp_path, key):
    register = Register(tmp_path / "sales.csv")
    for id, customer in (("o-1", "Müller; Söhne, GmbH"), ("0042", "=1+1"), ("o-3", "007")):
        register.sell(key, customer, id=id, **CAD)
    return register


def saved(register, separator=",", encoding="utf-8-sig", change=lambda rows: rows):
    """Save a register again, as a spreadsheet does."""
    rows = list(csv.reader(io.StringIO(register.path.read_text("utf-8-sig"))))
    with register.path.open("w", encoding=encoding, newline="") as file:
        csv.writer(file, delimiter=separator).writerows(change(rows))


def edited(register, old, new):
    register.path.write_bytes(register.path.read_bytes().replace(old, new, 1))


def rearranged(rows):
    """A title, other headings and days, a new column, columns and rows in reverse, and a sum."""
    head, *body = ([*reversed(row), "a note\nof two lines"] for row in rows)
    body = [[cell.replace("2099-02-01", "01.02.99") for cell in row] for row in reversed(body)]
    return [["Sales"], [], [name.title() for name in head], *body, ["", ""], ["Sum", "=SUM(J:J)"]]


@pytest.mark.parametrize(
    "form",
    [
        {"separator": ";", "change": rearranged},
        {"separator": "\t", "encoding": "utf-16"},
        {"encoding": "utf-8"},
        {"change": lambda rows: [[row[0], row[-1]] for row in rows]},
    ],
)
def test_a_saved_register_is_read_and_gets_rows_in_its_own_form(register, key, form):
    before = set(register.sales())
    saved(register, **form)
    data = register.path.read_bytes()
    assert set(register.sales()) == before
    renewal = register.renew(key, "o-1", "365d")
    assert (renewal.customer, renewal.code.version) == ("Müller; Söhne, GmbH", "2027.10")
    assert set(register.sales()) == {*before, renewal}
    assert data in register.path.read_bytes()


def test_a_register_with_each_line_in_one_cell_is_read(register):
    before, lines = register.sales(), register.path.read_text("utf-8-sig").splitlines()
    saved(register, ";", change=lambda _: [[line] for line in lines])
    assert register.sales() == before


def test_the_encoding_of_windows_is_read_with_a_warning_and_loses_no_letter(register, key):
    before = register.sales()
    saved(register, ";", "cp1252")
    with pytest.warns(LicenseWarning, match="read as Windows-1252"):
        assert register.sales() == before
    with pytest.warns(LicenseWarning), pytest.raises(LicenseError, match="cannot represent 'Ł'"):
        register.sell(key, "Łódź", id="o-4", **CAD)


@pytest.mark.parametrize(
    ("old", "new", "note"),
    [(b",5,", b",50,", "`seats` is '50'"), (b"2099-02-01", b"2/1/2098", "`expires` is '2/1/2098'")],
)
def test_changed_cell_changes_no_sale_and_is_reported(register, old, new, note):
    before = register.sales()
    edited(register, old, new)
    with pytest.warns(LicenseWarning, match=f"row 2: {note}, but the code"):
        assert register.sales() == before


@pytest.mark.parametrize(
    ("pattern", "new", "fault"),
    [
        (rb"(?s).*", b"PK\x03\x04xl/workbook.xml", "this is a workbook"),
        (rb",code", b",key", "no row has the headings `customer` and `code`"),
        (rb",sold", b",Code", "two columns are called `code`"),
        (rb"LIC1\S+", b"", "row 2: its `code` is empty"),
        (rb",LIC1", b",,LIC1", "row 2: its license code is not in the column `code`"),
        (rb".{9}\r\n$", b"", "row 4: the license code is cut short"),
        (rb'GmbH"', b"GmbH", "row 2: its quotes do not match"),
        (
            rb"\"'007\"(.*\n)",
            rb"\g<0>Other\1",
            "row 5: the id o-3 is already used by a code for 007",
        ),
    ],
)
def test_a_damaged_register_names_the_cause_and_stays_as_it_is(register, key, pattern, new, fault):
    data = re.sub(pattern, new, register.path.read_bytes(), count=1)
    register.path.write_bytes(data)
    with pytest.raises(LicenseError, match=f"sales.csv: {fault}"):
        register.sell(key, "Acme", id="o-4", **CAD)
    assert register.path.read_bytes() == data


@given(st.text("=+-@'\",;| 07.eA\uff1d", min_size=1).map(str.strip).filter(bool))
@example("'=1")
@example("'007")
@example("0,-")
def test_any_text_comes_back_and_no_separator_makes_a_formula_of_it(text):
    data = CsvSheet(make_empty_sheet(["a", "b"]), ["a"]).render_with_new_rows(
        [{"a": text, "b": text}]
    )
    assert [row for _, row, _ in CsvSheet(data, ["a"]).iter_rows()] == [{"a": text, "b": text}]
    for part in re.split("[,;|]", data.decode().splitlines()[1]):
        assert not part.lstrip('" ').startswith(tuple("=+-@\uff1d"))


@given(st.lists(st.sampled_from([b",", b";", b'"', b"\n", b"\r", b"a", b"\0", b"\xff", b"\x81"])))
def test_any_bytes_are_rows_or_a_license_error(parts):
    try:
        rows = list(CsvSheet(b"a,b\n" + b"".join(parts), ["a", "b"]).iter_rows())
    except LicenseError:
        return
    assert all(number > 1 for number, _, _ in rows)


@pytest.mark.parametrize(
    "cell",
    ["2030-12-31 00:00", "31.12.2030", "12/31/30", "31-Dec-30", "December 31, 2030", "47848"],
)
def test_days_are_read_as_spreadsheets_write_them(cell):
    assert date(2030, 12, 31) in parse_possible_dates(cell)


def test_concurrent_writers_lose_no_row_and_create_each_code_once(register, key):
    def sell(number):
        return Register(register.path).sell(key, "Acme", id=f"n-{number // 2}", **CAD)

    with ThreadPoolExecutor(8) as threads:
        made = set(threads.map(sell, range(32)))
    assert len(made) == len(register.path.read_bytes().splitlines()) - 4 == 16
    assert set(register.sales("Acme")) == made


CRASH = """
import os, pathlib
from licraft.vendor import Register, load_private_key
os.fsync = lambda file: (os.ftruncate(file, 500), os._exit(9))
Register("sales.csv").renew(load_private_key(pathlib.Path("vendor.key")), "o-1", "30d")
"""


def test_a_crash_while_writing_leaves_the_register_whole_and_unlocked(register, key, tmp_path):
    before = register.path.read_bytes()
    assert subprocess.run([sys.executable, "-c", CRASH], cwd=tmp_path).returncode == 9
    assert register.path.read_bytes() == before
    assert register.renew(key, "o-1", "30d") == register.sales()[-1]


def test_locked_or_oversized_register_is_refused(register, key, monkeypatch):
    monkeypatch.setattr(register_module, "LOCK_WAIT_S", 0.05)
    with (
        register_module.update_register(register.path, print),
        pytest.raises(LicenseError, match="has held the lock"),
    ):
        register.renew(key, "o-1", "30d")
    monkeypatch.setattr(register_module, "MAX_REGISTER_BYTES", register.path.stat().st_size)
    with pytest.raises(LicenseError, match="a register is limited to"):
        register.renew(key, "o-1", "30d")
    assert len(register.sales()) == 3


@pytest.mark.parametrize("name", [".~lock.sales.csv#", "~$sales.csv"])
def test_no_row_is_added_while_a_spreadsheet_would_save_over_it(register, key, name):
    register.path.with_name(name).touch()
    with pytest.raises(LicenseError, match="open in a spreadsheet"):
        register.renew(key, "o-1", "30d")
    assert len(register.sales()) == 3


def test_a_link_and_the_mode_of_the_file_stay(register, key, tmp_path):
    register.path.chmod(0o600)
    os.symlink(register.path, link := tmp_path / "link.csv")
    Register(link).renew(key, "o-1", "30d")
    assert (len(register.sales()), register.path.stat().st_mode & 0o777) == (4, 0o600)
