"""Old command and option names behave like the new names, and no text recommends them."""

import re
from pathlib import Path

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from licraft.cli.legacy_names import OLD_COMMANDS, OLD_GROUPS, OLD_OPTIONS
from licraft.cli.main import cli

ROOT = Path(__file__).parents[4]
SAME = {
    "authorizations --server-name beta --json": "holders --at beta --json",
    "checkin --host ws12 --yes": "revoke --host ws12 --yes",
    "servers --watch 5": "server list --watch 5",
    "leader transfer beta": "server lead beta",
    "pool request --json": "license request --json",
    "distribution show cad": "seats show cad",
    "distribution set cad beta:2": "seats distribute cad beta:2",
    "allocations add cad -5 --to beta": "seats add cad -5 --at beta",
    "allocations add --to=beta cad -- -5": "seats add --at=beta cad -- -5",
    "borrowing set cad --only beta --off": "seats borrowing cad --at beta --off",
    "borrowing set cad --token --only": "seats borrowing cad --token=--only",
    "booking slurm --wait 1m": "booking slurm-job --wait 1m",
    "license verify a --key k --key l --pool m": "license verify a --pub k --pub l --pool m",
    "offline list --pool": "offline list --all-machines",
    "offline return --for A9E19 R1GT0": "offline return --text A9E19 R1GT0",
    "policy import a.opt --from rlm": "policy import a.opt --product rlm",
}
OLD_FLAGS = [(command, f"--{old}") for command, olds in OLD_OPTIONS.items() for old in olds]


@pytest.fixture
def called(monkeypatch):
    """Runs a command line, and returns the function that it would call, with its arguments."""

    def call(line):
        calls = []
        with monkeypatch.context() as patch:
            patch.setattr(
                click.Context, "invoke", lambda _, f, /, **given: calls.append((f, given))
            )
            cli.main(line.split(), standalone_mode=False)
        return calls[-1]

    return call


@pytest.mark.parametrize("old", SAME)
def test_an_old_name_does_the_same_as_its_new_one(called, old):
    function, given = called(old)
    assert (function, given) == called(SAME[old])
    assert any(given.values())


def test_each_old_name_is_tried():
    assert all(any(line.startswith(f"{old} ") for line in SAME) for old in OLD_COMMANDS)
    for command, flag in OLD_FLAGS:
        assert any(flag in old.split() and new.startswith(command) for old, new in SAME.items())


def test_the_words_of_other_commands_are_not_renamed(called):
    assert called("exec checkin -- servers --only")[1]["command"] == ("servers", "--only")
    assert called("booking make job cad --for 1h")[0].__name__ == "make"
    assert CliRunner().invoke(cli, ["leader", "remove", "beta"]).stderr.count("No such command")


@pytest.mark.parametrize("old", OLD_GROUPS)
def test_an_old_group_shows_the_help_of_the_new_group(old):
    shown = CliRunner().invoke(cli, [old, "--help"])
    assert shown.exit_code == 0
    assert shown.stdout == CliRunner().invoke(cli, [OLD_GROUPS[old], "--help"]).stdout


@pytest.mark.parametrize("old", [*OLD_COMMANDS, *map(" ".join, OLD_FLAGS)])
def test_help_and_completion_hide_old_names(old):
    *before, word = old.split()
    if old.split()[0] in OLD_GROUPS:
        before, word = [], old.split()[0]
    offered = ShellComplete(cli, {}, "licraft", "").get_completions(before, word)
    assert word not in [each.value for each in offered]
    shown = CliRunner().invoke(cli, [*before, "--help"])
    assert shown.exit_code == 0
    assert not re.search(rf"^  {word}(  | [A-Z[])", shown.stdout, re.MULTILINE)


def recommended(text):
    """Return the old names in a text, including names split across lines or Python strings."""
    text = re.sub(r' ?"\n\s*f?" ?|\\\n', " ", text)
    names = [name.replace(" ", r"\s+") for name in (*OLD_COMMANDS, *OLD_GROUPS)]
    flags = [rf"{command}\b[^`|\n]*\s{flag}" for command, flag in OLD_FLAGS]
    program = r"(?:licraft|program\(\))(?:\}|\.exe)?"
    return re.findall(rf"{program}\s+({'|'.join(names + flags)})(?![\w-])", text)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("by ``licraft\n   checkin ID``", ["checkin"]),
        ('"see `licraft pool"\n    f" request`"', ["pool request"]),
        ('f"{licraft} pool request > request.txt"', ["pool request"]),
        ('f"{program()} servers"', ["servers"]),
        ("licraft license verify a --key b", ["license verify a --key"]),
        ("licraft license verify a --pool-key b; licraft booking slurm-job", []),
    ],
)
def test_an_old_name_in_a_text_is_found(text, found):
    assert recommended(text) == found


@pytest.mark.gate
def test_no_message_or_page_recommends_an_old_name():
    files = [ROOT / "README.rst", *(ROOT / "docs").rglob("*.rst"), *(ROOT / "config").rglob("*")]
    files += [file for kind in ("py", "js") for file in (ROOT / "licraft").rglob(f"*.{kind}")]
    files += [
        file for kind in ("h", "md", "rst") for file in (ROOT / "clients").glob(f"*/*.{kind}")
    ]
    found = {str(file): recommended(file.read_text("utf-8")) for file in files if file.is_file()}
    assert {file: names for file, names in found.items() if names} == {}
