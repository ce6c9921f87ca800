"""Malformed and hostile license files and codes are refused with a location and a cause."""

import re
import subprocess
import sys

import pytest
import yaml
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from support.samples.bad_codes import POOL, InvalidLicenseCase, Vendor, bad_codes
from support.samples.bad_licenses import bad_files

from licraft.cli.main import cli
from licraft.errors import LicenseError
from licraft.licensing.codes import read_code
from licraft.licensing.keys import _wrap_private_key, public_text
from licraft.licensing.license_file import decode_license_file, read_license_file
from licraft.util import strict_yaml

pytestmark = pytest.mark.gate

# Always the same keys: the names of the cases depend on what is in the codes.
VENDOR = Vendor(
    *(_wrap_private_key(Ed25519PrivateKey.from_private_bytes(bytes([n] * 32))) for n in (1, 2))
)
KEYS = [VENDOR.key.public]
CODES = list(bad_codes(VENDOR))
FILES = list(bad_files(VENDOR))

MAX_MESSAGE_CHARS = 4_000
ROOM_BYTES = 96 * 1024 * 1024


def check(case: InvalidLicenseCase, message: str):
    """Check the properties that every error message must have."""
    assert re.search(case.cause, message), message
    if case.line is not None:
        assert f"line {case.line}: " in message, message
    assert message.isprintable(), repr(message)
    assert len(message) <= MAX_MESSAGE_CHARS


def test_invalid_samples_are_numerous_and_distinct():
    assert len(FILES) >= 200
    assert len(CODES) >= 200
    for cases in (FILES, CODES):
        assert len({case.data for case in cases}) == len(cases)


def test_samples_are_derived_from_a_valid_license():
    file = read_license_file(VENDOR.file(), KEYS, POOL)
    assert [(code.feature, code.count) for code in file.codes] == [("cad", 100), ("sim", 50)]
    terms = VENDOR.with_terms("distribution: alpha:60^beta:40")
    assert read_license_file(terms, KEYS, POOL).codes[0].distribution


@pytest.mark.parametrize("case", CODES, ids=lambda case: case.name)
def test_a_bad_code_is_refused_with_its_cause(case):
    with pytest.raises(LicenseError) as caught:
        read_code(case.data.decode("utf-8", "surrogatepass"), KEYS)
    assert caught.value.code == "invalid_license"
    check(case, str(caught.value))


@pytest.mark.parametrize("case", FILES, ids=lambda case: case.name)
def test_a_bad_file_is_refused_with_its_line_and_its_cause(case):
    with pytest.raises(LicenseError) as caught:
        read_license_file(decode_license_file(case.data), KEYS, POOL)
    assert caught.value.code == "invalid_license"
    check(case, str(caught.value))


@pytest.mark.soak
def test_the_worst_files_are_refused_in_little_memory(tmp_path):
    large = [case for case in FILES if len(case.data) > 500_000]
    assert len(large) > 20
    paths = []
    for number, case in enumerate(large):
        paths.append(tmp_path / f"{number}.lic")
        paths[-1].write_bytes(case.data)
    program = (
        "import resource, sys\n"
        "from licraft.errors import LicenseError\n"
        "from licraft.licensing.license_file import decode_license_file, parse_license_file\n"
        "pages = int(open('/proc/self/statm').read().split()[0])\n"
        "room = pages * resource.getpagesize() + int(sys.argv[1])\n"
        "resource.setrlimit(resource.RLIMIT_AS, (room, room))\n"
        "for path in sys.argv[2:]:\n"
        "    try:\n"
        "        parse_license_file(decode_license_file(open(path, 'rb').read()), ())\n"
        "    except LicenseError:\n"
        "        continue\n"
        "    sys.exit(path)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(ROOM_BYTES), *map(str, paths)],
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_without_libyaml_the_same_files_are_refused(monkeypatch):
    monkeypatch.setattr(strict_yaml, "_Loader", yaml.SafeLoader)
    small = [case for case in FILES if len(case.data) < 50_000 and not case.name.startswith("code")]
    assert len(small) > 200
    for case in small:
        with pytest.raises(LicenseError) as caught:
            read_license_file(decode_license_file(case.data), KEYS, POOL)
        assert str(caught.value).isprintable()
    assert read_license_file(VENDOR.file(), KEYS, POOL).sequence == 50


@given(st.data())
def test_a_file_with_changed_bytes_has_no_code_that_was_not_signed(data):
    file = bytearray(VENDOR.with_terms("distribution: alpha:60^beta:40").encode())
    for _ in range(data.draw(st.integers(1, 3))):
        place = data.draw(st.integers(0, len(file) - 1))
        file[place : place + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=2))
    try:
        read = read_license_file(decode_license_file(bytes(file)), KEYS, POOL)
    except LicenseError:
        return
    assert [code.code for code in read.codes] == [VENDOR.cad]
    assert sum(seats for _, seats in read.codes[0].distribution or ()) <= 100


@pytest.mark.parametrize("command", ["license verify", "vendor inspect"])
def test_the_command_line_refuses_them_with_exit_status_4(tmp_path, command):
    key = tmp_path / "vendor.pub"
    key.write_text(public_text(VENDOR.key.public))
    arguments = {
        "license verify": ["--pub", str(key), "--pool", POOL],
        "vendor inspect": ["--pub", str(key)],
    }[command]
    # What is good elsewhere: a file for another pool, and a code, can be looked at.
    shown = ("pool umbrella", "a code alone") if command == "vendor inspect" else ()
    cases = [c for c in FILES if c.is_text and len(c.data) < 100_000 and c.name not in shown]
    assert len(cases) >= 400
    wrong = []
    for case in cases:
        path = tmp_path / "bad.lic"
        path.write_bytes(case.data)
        done = CliRunner().invoke(cli, [*command.split(), str(path), *arguments])
        said = done.stderr.removeprefix("licraft: ").removesuffix("\n")
        if done.exit_code != 4 or "\n" in said or path.read_bytes() != case.data:
            wrong.append((case.name, done.exit_code, done.stderr))
    assert wrong == []
