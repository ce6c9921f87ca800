"""Command-line values must not be misread, or rejected with a library's obscure message."""

import time
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from licraft.cli.booking import make
from licraft.cli.main import cli
from licraft.cli.offline import take
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate


def value(command, name, text):
    """Return the value that an option parses from a string."""
    option = next(each for each in command.params if each.name == name)
    return option.type.convert(text, option, None)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["booking", "make", "Job 1", "cad"], "'Job 1': expected a name of at most 64 letters"),
        (["booking", "make", "4711/3", "cad"], "'4711/3': expected a name of at most 64 letters"),
        (["booking", "make", "j", "cad=2,sim=1"], "a space between features, as in cad=2 sim=1"),
        (["policy", "import", "x.opt", "--package", "s=cad sim"], "with its features: s=a,b"),
        (["policy", "import", "x.opt", "--package", "s=cad;sim"], "with its features: s=a,b"),
        (["demo", "--feature", "cad=2,sim=1"], "expected a name and a count, as in cad=3"),
        (["booking", "make", "j", "cad", "--from", "8"], "'8': expected a time such as 14:30"),
        (["booking", "make", "j", "cad", "--from", "24.12.2026 9:00"], "such as 2026-12-24T09:00"),
        (["offline", "take", "cad", "--days", "1,5"], "'1,5': expected days such as 14 or 1.5"),
        (["offline", "take", "cad", "--days", "for ever"], "expected days such as 14"),
        (["license", "add-code", "x", "--threshold", "0,8"], "at most 1, such as 0.8"),
    ],
)
def test_invalid_value_error_shows_the_expected_format(words, said):
    done = CliRunner().invoke(cli, words)
    assert (done.exit_code, said in done.output) == (2, True), done.output


@pytest.mark.parametrize(
    ("text", "days"), [("14", 14), ("14d", 14), ("2 weeks", 14), ("36h", 1.5), ("0.5", 0.5)]
)
def test_days_may_have_a_unit(text, days):
    assert value(take, "days", text) == days


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("2027-03-28T01:59", "2027-03-28T00:59"),
        ("2027-03-28T02:30", "2027-03-28T01:30"),  # It does not exist: 3:30 is meant.
        ("2027-03-28 03:00", "2027-03-28T01:00"),
        ("2027-10-31T02:30", "2027-10-31T00:30"),  # It comes twice: the first is meant.
    ],
)
def test_a_booking_begins_in_time_when_the_clocks_change(text, meant, monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        found = value(make, "begins", text).astimezone(UTC)
        assert found == datetime.fromisoformat(meant).replace(tzinfo=UTC)
    finally:
        monkeypatch.undo()
        time.tzset()


def test_codes_are_added_from_a_file(tmp_path):
    """With a threshold only one is taken, which is told before a server is asked."""
    codes = [make_code(generate(), feature=name, count=1) for name in ("cad", "sim")]
    path = tmp_path / "both.code"
    path.write_text("Hi Bob,\n" + "\n".join(codes))
    done = CliRunner().invoke(cli, ["license", "add-code", str(path), "--threshold", "0.5"])
    assert (done.exit_code, "found 2 license codes" in done.output) == (2, True)
