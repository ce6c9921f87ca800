"""`licraft license diff` compares two license files without a server."""

from click.testing import CliRunner
from support.samples.old_codes import old_code

from licraft.cli.main import cli
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file


def licraft(*arguments):
    return CliRunner().invoke(cli, list(arguments))


def test_a_file_whose_codes_replace_others_says_so(tmp_path):
    key = generate()
    old = [old_code(key, feature="mesh", count=5, version="2025", id="old")]
    files = {"old": old}
    for name, count, version in (("less", 2, "R2026a"), ("more", 6, "2026")):
        files[name] = [*old, old_code(key, feature="mesh", count=count, version=version, id="new")]
    new = {"feature": "mesh", "count": 4, "version": "2026", "id": "new"}
    files["upgrade"] = [*old, make_code(key, **new, replaces=["old"])]
    files["beside"] = [*old, make_code(key, **new)]
    for number, (name, codes) in enumerate(files.items(), 1):
        read = [read_code(code, [key.public]) for code in codes]
        (tmp_path / name).write_text(write_license_file("acme", number, read))
    less, more, upgrade, beside = (
        licraft("license", "diff", str(tmp_path / "old"), str(tmp_path / name)).stdout
        for name in ("less", "more", "upgrade", "beside")
    )
    assert less.endswith(
        "mesh: only 2 of 7 seats are valid: a code for version R2026a replaces the codes for 2025\n"
    )
    assert upgrade.endswith("mesh: new (4 seats for 2026) replaces old (5 seats for 2025)\n")
    assert ") replaces " not in more + beside
    assert "replaces the codes" not in more + beside
