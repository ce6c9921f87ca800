"""The CLI's command table, help output and exit statuses."""

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from licraft.cli.common.terminal.errors import exit_status_for, print_error
from licraft.cli.main import _SUBCOMMAND_SUGGESTIONS, COMMANDS, cli
from licraft.errors import (
    ClientError,
    DataError,
    InvalidRequest,
    InvariantBroken,
    LicenseError,
    LicraftError,
    LimitReached,
    NoSeatsAvailable,
    NotAuthorized,
    NotLicensed,
    PoolUnavailable,
    SeatLost,
    SettingsError,
    UnknownFeature,
)

ROOT = Path(__file__).parents[4]


def modules_after(*arguments: str) -> set[str]:
    """Return the modules that are loaded after running `licraft` with these arguments."""
    text = (
        "import sys\nfrom licraft.cli.main import cli\n"
        f"try:\n    cli.main({list(arguments)!r})\nexcept SystemExit:\n    pass\n"
        "print('\\n'.join(sys.modules), file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", text], cwd=ROOT, check=True, capture_output=True, text=True
    )
    return set(done.stderr.split())


def test_help_loads_no_command():
    loaded = modules_after("--help")
    assert "licraft.cli.main" in loaded
    assert not loaded & {
        "licraft.cli.status",
        "licraft.cli.exec.command",
        "httpx",
        "rich",
        "msgspec",
    }


def test_completing_a_command_s_name_loads_no_command(monkeypatch):
    words = {"_LICRAFT_COMPLETE": "bash_complete", "COMP_WORDS": "licraft ", "COMP_CWORD": "1"}
    text = (
        "import atexit, sys\nfrom licraft.__main__ import main\n"
        "atexit.register(lambda: print(*sys.modules, file=sys.stderr))\nmain()"
    )
    for name, value in words.items():
        monkeypatch.setenv(name, value)
    done = subprocess.run([sys.executable, "-c", text], check=True, capture_output=True, text=True)
    assert done.stdout.split() == [f"plain,{name}" for name in COMMANDS]
    commands = {f"licraft.cli.{name.replace('-', '_')}" for name in COMMANDS}
    assert not set(done.stderr.split()) & {*commands, "msgspec"}


@pytest.mark.parametrize(
    ("shell", "word", "offered"),
    [
        ("bash", "che", "plain,check\nplain,checkout\n"),  # But not the legacy `checkin`.
        ("bash", "--v", "plain,--version\n"),
        ("zsh", "sta", f"plain\nstatus\n{COMMANDS['status']}\n"),
        ("fish", "sta", f"plain,status\t{COMMANDS['status']}\n"),
    ],
)
def test_commands_are_completed_with_their_summaries(shell, word, offered):
    words = {"COMP_WORDS": f"licraft {word}", "COMP_CWORD": word if shell == "fish" else "1"}
    words["_LICRAFT_COMPLETE"] = f"{shell}_complete"
    assert CliRunner().invoke(cli, env=words, prog_name="licraft").output == offered


@pytest.mark.gate
def test_exec_loads_no_server():
    loaded = modules_after("exec", "cad", "--server", "http://127.0.0.1:1", "--", "true")
    assert "licraft.client" in loaded
    packages = {name.split(".")[1] for name in loaded if name.startswith("licraft.")}
    assert packages == {"cli", "client", "core", "errors", "offline", "schema", "system", "util"}
    assert {name for name in loaded if name.startswith("licraft.core.")} == {
        "licraft.core.product_version",
        "licraft.core.seat_counts",
    }
    utilities = {name.split(".")[2] for name in loaded if name.startswith("licraft.util.")}
    assert utilities == {
        "base64url",
        "clock",
        "conventions",
        "exit_statuses",
        "job_environment",
        "outgoing_tls",
        "pasted_codes",
        "plurals",
        "portable",
        "process_identity",
        "saved_email",
        "text_input",
        "value_parsing",
    }
    assert {name for name in loaded if name.startswith("licraft.system.")} == {"licraft.system.dns"}
    assert not loaded & {"licraft.schema.bookings", "licraft.schema.offline"}
    assert "licraft.offline.saved_seats" not in loaded, "this machine has no offline seat"
    assert not loaded & {"pysyncobj", "uvicorn", "cryptography", "pydantic", "yaml"}


@pytest.mark.parametrize("name", COMMANDS)
def test_command_table_matches_the_help_of_each_command(name):
    command = cli.get_command(click.Context(cli), name)
    assert command is not None
    assert command.name == name
    assert command.get_short_help_str(100) == COMMANDS[name]


def test_server_list_imports_no_configuration_libraries():
    loaded = modules_after("server", "list", "--help")
    assert "licraft.cli.server.listing" in loaded
    assert not loaded & {"cryptography", "pydantic", "yaml"}


def leaves(command, path=()):
    """Return the argument path of every command that is not a group."""
    if not isinstance(command, click.Group):
        return [path]
    context = click.Context(command)
    names = command.list_commands(context)
    return [leaf for n in names for leaf in leaves(command.get_command(context, n), (*path, n))]


@pytest.mark.parametrize("path", leaves(cli), ids=" ".join)
def test_each_command_s_help_has_an_example(path):
    result = CliRunner().invoke(cli, [*path, "--help"])
    assert result.exit_code == 0
    assert re.search(rf"\n  .*licraft {' '.join(path)}\b", result.output)
    assert result.output.count("\n  Examples:\n") == 1
    assert not re.search(r"[<>]=?x|x[<>]|RANGE", result.output), "a range in click's notation"


@pytest.mark.parametrize(
    ("command", "line"),
    [
        ("demo", r"--servers N +The number of servers; default: 3. +\[1 to 9]"),
        ("pool set", r"--ttl TIME [^[]*\[200ms to 7d]"),
        ("why", r"--count N [^[]*\[default: 1]"),
        ("vendor file", r"--sequence N [^[]* Required for a pool. --"),
    ],
)
def test_help_states_upper_limits_in_words(command, line):
    assert re.search(line, " ".join(CliRunner().invoke(cli, f"{command} --help").output.split()))


@pytest.mark.parametrize("group", sorted({" ".join(path[:-1]) for path in leaves(cli)}))
def test_no_summary_is_truncated(group):
    output = CliRunner().invoke(cli, f"{group} --help", terminal_width=60).output
    _, commands = output.split("\nOptions:\n")
    assert "..." not in commands


def test_vendor_help_lists_every_command_and_starts_with_the_keys():
    output = CliRunner().invoke(cli, "vendor --help").output
    listed = re.findall(r"(?m)^  ([a-z][a-z-]*)  ", output)
    vendor = cli.get_command(click.Context(cli), "vendor")
    assert listed[:3] == ["keygen", "code", "file"]
    assert sorted(listed) == sorted(["activation", *vendor.commands])


def test_suggestions_replace_no_command_and_lead_to_one():
    paths = {" ".join(path) for path in leaves(cli)}
    assert not paths & _SUBCOMMAND_SUGGESTIONS.keys()
    assert {*_SUBCOMMAND_SUGGESTIONS.values()} <= paths


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("statsu", "status"), ("chekout", "checkout"), ("licence", "license"), ("xyz", None)],
)
def test_a_mistyped_command_gets_a_suggestion(typed, meant):
    result = CliRunner().invoke(cli, [typed])
    assert result.exit_code == 2
    assert f"No such command '{typed}'" in result.stderr
    assert (f"Did you mean '{meant}'?" in result.stderr) is (meant is not None)


def test_help_names_every_command():
    result = CliRunner().invoke(cli, ["--help"])
    assert result.exit_code == 0
    for name, line in COMMANDS.items():
        assert name in result.output
        assert line in result.output


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["checkout"],
        ["checkout", "cad", "-n", "0"],
        ["exec", "cad"],
        ["exec"],
        ["exec", "--no-such-option", "cad", "true"],
        ["exec", "cad", "--no-such-option", "true"],
        ["revoke"],
        ["revoke", "id-1", "--host", "ws12"],
        ["revoke", "id-1", "--user", "ann"],
        ["status", "--server", "nonsense"],
        ["status", "--server", "http://a/v1/pool"],
        ["status", "--token", "t", "--token-file", "t"],
        ["status", "--token-file", "/nonexistent"],
        ["status", "--token", "a b"],
        ["license", "install", "/nonexistent"],
    ],
)
def test_wrong_usage_is_one_line_and_exit_status_2(arguments, monkeypatch):
    monkeypatch.setattr(
        "licraft.cli.status.fetch_json", lambda *_: None
    )  # A demo may run beside this.
    result = CliRunner().invoke(cli, arguments)
    assert result.exit_code == 2
    assert result.stdout == ""
    assert result.stderr.startswith("licraft: ")
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (NoSeatsAvailable("x"), 1),
        (LimitReached("x"), 1),
        (NotLicensed("x"), 1),
        (UnknownFeature("x"), 1),
        (SeatLost("x"), 1),
        (ClientError("x"), 1),
        (InvalidRequest("x"), 2),
        (SettingsError("node.yaml", ["a", "b"]), 2),
        (DataError("x"), 2),
        (click.UsageError("x"), 2),
        (PoolUnavailable("x"), 3),
        (LicenseError("x"), 4),
        (NotAuthorized("x"), 5),
        (KeyboardInterrupt(), 130),
        (click.Abort(), 130),
        (ValueError("x"), None),
    ],
)
def test_exit_statuses(error, status):
    assert exit_status_for(error) == status


def test_every_exception_of_ours_has_an_exit_status():
    kinds, seen = [LicraftError], set()
    while kinds:
        kind = kinds.pop()
        seen.add(kind)
        kinds += kind.__subclasses__()
    assert InvariantBroken in seen
    for kind in seen:
        assert exit_status_for(kind.__new__(kind)) is not None


def test_messages_say_what_to_do_next(capsys):
    print_error(NoSeatsAvailable("all 5 seats of cad are in use"))
    print_error(SettingsError("node.yaml", ["ttl: too short", "lease: no number"]))
    print_error(PoolUnavailable("bad\x1b[2Jnews"))
    lines = capsys.readouterr().err.splitlines()
    assert lines[0].startswith("licraft: all 5 seats of cad are in use; `licraft holders`")
    assert lines[1:3] == [
        "licraft: node.yaml: ttl: too short",
        "licraft: node.yaml: lease: no number",
    ]
    assert "\x1b" not in lines[3]
    assert "LICRAFT_SERVERS" in lines[3]
    assert "`licraft connect`" in lines[3]


def test_unexpected_exception_shows_its_full_traceback(monkeypatch):
    monkeypatch.setattr(cli, "callback", lambda: 1 / 0)
    assert isinstance(CliRunner().invoke(cli, ["status"]).exception, ZeroDivisionError)
