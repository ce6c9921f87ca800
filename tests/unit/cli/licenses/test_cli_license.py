"""`licraft license diff` of two files."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.core.licenses.license import LicenseCode
from licraft.core.seat_distribution import parse_distribution
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, load_private_key, write_keys
from licraft.licensing.license_file import write_license_file

KEY = generate()


def a_code(count: int, feature: str = "cad") -> LicenseCode:
    return read_code(make_code(KEY, feature=feature, count=count), [KEY.public])


def diff(*files: Path, as_json: bool = False) -> str:
    options = ["--json"] if as_json else []
    result = CliRunner().invoke(cli, ["license", "diff", *map(str, files), *options])
    assert result.exit_code == 0, result.output
    return result.output


def test_two_files_are_compared_by_their_codes(tmp_path):
    both, gone, new, moved = a_code(9), a_code(8), a_code(7, "cam"), a_code(6)
    elsewhere = replace(moved, distribution=parse_distribution("alpha:6"))
    old_file, new_file = tmp_path / "old.lic", tmp_path / "new.lic"
    old_file.write_text(write_license_file("acme", 1, [both, gone, moved]))
    new_file.write_text(write_license_file("acme", 2, [elsewhere, new, both]))
    (rows,) = json.loads(diff(old_file, new_file, as_json=True))["differences"]
    assert {(r["only_in"], r["id"], r["count"], r["distribution"]) for r in rows} == {
        (str(old_file), gone.id, 8, None),
        (str(old_file), moved.id, 6, None),
        (str(new_file), moved.id, 6, "alpha:6"),
        (str(new_file), new.id, 7, None),
    }
    shown = diff(old_file, new_file)
    assert f"{old_file}: number 1, 3 license codes, for pool acme" in shown
    assert shown.count(moved.id) == 2
    assert both.id not in shown


def test_seats_for_another_pool_are_named_when_a_file_is_verified(tmp_path):
    write_keys(tmp_path / "keys")
    public = tmp_path / "keys" / "vendor.pub"
    key = load_private_key(tmp_path / "keys" / "vendor.key")
    codes = [
        read_code(make_code(key, feature=name, count=9, pool=pool), [key.public])
        for name, pool in (("cad", "ACME"), ("sim", "acme"), ("cam", None))
    ]
    path = tmp_path / "a.lic"
    path.write_text(write_license_file("acme", 1, codes))
    result = CliRunner().invoke(cli, ["license", "verify", str(path), "--pub", str(public)])
    assert result.exit_code == 0
    assert result.stderr == (
        "licraft: cad is for the pool `ACME`, not for `acme`: 9 seats cannot be used\n"
    )


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--pool", "acme"], "cad are bound to a pool key, which was not checked"),
        (
            ["--pool-key", 43 * "B"],
            "cad is bound to the key of another pool: 1 seat cannot be used",
        ),
        (["--pool-key", 43 * "A"], ""),
    ],
)
def test_a_binding_to_a_pool_key_is_named_when_a_file_is_verified(tmp_path, options, said):
    write_keys(tmp_path)
    key = load_private_key(tmp_path / "vendor.key")
    code = read_code(make_code(key, feature="cad", count=1, pool_key=43 * "A"), [key.public])
    path = tmp_path / "a.lic"
    path.write_text(write_license_file(None, 1, [code]))
    words = ["license", "verify", str(path), "--pub", str(tmp_path / "vendor.pub"), *options]
    errors = CliRunner().invoke(cli, words).stderr
    assert said in errors
    assert bool(said) == bool(errors)


def test_files_of_the_same_codes_do_not_differ(tmp_path):
    path = tmp_path / "a.lic"
    path.write_text(write_license_file(None, 1, [a_code(9)]))
    assert "both have the same codes" in diff(path, path)
    result = CliRunner().invoke(cli, ["license", "diff", *([str(path)] * 3)])
    assert result.exit_code == 2
