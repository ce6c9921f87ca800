"""How `licraft exec` splits its arguments into features and the command."""

import click
import pytest

from licraft.cli.common.parameters import feature_arguments
from licraft.cli.exec import command as command_line


@pytest.fixture(name="read")
def read_fixture(monkeypatch):
    monkeypatch.setattr(
        command_line, "run_with_seats", lambda _, seats, command, *rest: (seats, command)
    )
    monkeypatch.setattr(feature_arguments, "_pool_has_feature", lambda pool, name: False)
    return lambda line: command_line.exec.main(line.split(), standalone_mode=False)


@pytest.mark.parametrize(
    ("line", "seats", "command"),
    [
        ("cad sim -- x", {"cad": 1, "sim": 1}, "x"),
        ("cad sim -n 2 cam=3 -- x", {"cad": 2, "sim": 2, "cam": 3}, "x"),
        ("cad -- git log -- x", {"cad": 1}, "git log -- x"),
        ("-- cad -- git log -- x", {"cad": 1}, "git log -- x"),
        ("cad -- sim=2 -- x", {"cad": 1}, "sim=2 -- x"),
        ("cad N=2 x", {"cad": 1}, "N=2 x"),
        # With counts.
        ("cad=2 x y", {"cad": 2}, "x y"),
        ("cad=2 -- x -- y", {"cad": 2}, "x -- y"),
        ("cad=2 sim -- x -n 4 -- y", {"cad": 2, "sim": 1}, "x -n 4 -- y"),
        ("cad sim=2 cam -n 3 -- x", {"cad": 3, "sim": 2, "cam": 3}, "x"),
        ("--wait 5 cad=1 --grace 5 sim=1 --json -- x", {"cad": 1, "sim": 1}, "x"),
    ],
)
def test_features_and_command(read, line, seats, command):
    assert read(line) == (seats, tuple(command.split()))


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("cad=1 cad=2 -- x", "given twice"),
        ("cad ls -l -- x", "No such option"),
        ("cad=1 sim=0 -- x", "the count of 'sim'"),
        ("cad=two -- x", "the count of 'cad'"),
        ("cad=1,sim=2 -- x", "write a space"),
        ("cad=1 sim=1 --", "Missing argument"),
        ("cad=2 -n 3 -- x", "either"),
        ("cad --no-seat-status 256 -- x", "255"),
    ],
)
def test_mistakes_are_usage_errors(read, line, said):
    with pytest.raises(click.UsageError) as raised:
        read(line)
    assert said in raised.value.format_message()
