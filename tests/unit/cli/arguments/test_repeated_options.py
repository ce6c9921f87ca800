"""No command silently drops a value of a repeated option."""

import click
import pytest
from click.testing import CliRunner

from licraft.cli.exec.fast_args import parse_exec_args
from licraft.cli.main import cli


def iter_single_options(command, path=()):
    for each in command.params:
        if isinstance(each, click.Option) and not (each.multiple or each.is_flag):
            yield path, each.opts
    if isinstance(command, click.Group):
        for name in command.list_commands(None):
            yield from iter_single_options(command.get_command(None, name), (*path, name))


@pytest.mark.gate
def test_every_option_refuses_a_second_value(monkeypatch):
    monkeypatch.setattr(click.Command, "invoke", lambda *_: 1)
    options = list(iter_single_options(cli))
    assert len(options) > 200
    for path, names in options:
        done = CliRunner().invoke(cli, [*path, names[0], "1", names[-1], "2"])
        assert (done.exit_code, "takes only one value" in done.stderr) == (2, True), (path, names)


def test_aliases_conflict_but_equal_values_and_a_wrapped_command_do_not(monkeypatch):
    monkeypatch.setattr(click.Command, "invoke", lambda *_: 9)
    for line, expected in {
        "why cad --user a --user b": (2, True),
        "holders --at a --at=b": (2, True),
        "seats borrowing cad --on --off": (2, True),
        "exec -n 1 cad -n 2 true": (2, True),
        "why cad --user a --user a --json --json": (9, False),
        "exec cad -n 1 head -n 2 -n 3": (9, False),
    }.items():
        done = CliRunner().invoke(cli, line)
        assert (done.exit_code, "more than once" in done.stderr) == expected, line
    assert parse_exec_args(["-n", "1", "cad", "--count", "2", "true"]) is None
    assert parse_exec_args(["cad", "sim", "--", "true"]) is None
