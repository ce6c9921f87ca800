"""Pool connection options, tables, and the alerts that `licraft status` shows."""

import json
from datetime import UTC, datetime
from operator import itemgetter

import click
from click.testing import CliRunner

from licraft.alerts.alerts import make_alert
from licraft.alerts.pool_alerts import collect_health_items
from licraft.cli.common.parameters.options import DEFAULT_URL, PoolOptions, with_pool_options
from licraft.cli.common.terminal.output import print_json, print_table
from licraft.cli.main import cli
from licraft.provisioning.certificate_authority import create_ca
from licraft.schema.licenses import LicenseView
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView


def chosen(arguments: list[str], environment: dict[str, str]) -> PoolOptions:
    """The options that a command gets."""
    seen: list[PoolOptions] = []

    @click.command()
    @with_pool_options
    def command(pool: PoolOptions) -> None:
        seen.append(pool)

    environment = {"LICRAFT_SERVERS": "", "LICRAFT_TOKEN": "", **environment}
    result = CliRunner().invoke(command, arguments, env=environment, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return seen[0]


def test_servers_come_from_the_option_or_the_environment_or_the_default():
    environment = {"LICRAFT_SERVERS": "7700@alpha:7701@beta"}
    assert chosen([], {}).urls[0] == DEFAULT_URL  # A running demo adds its other servers.
    assert chosen([], environment).urls == ("http://alpha:7700", "http://beta:7701")
    given = ["--server", "http://c:1", "--server", "2@d"]
    assert chosen(given, environment).urls == ("http://c:1", "http://d:2")


def test_tokens_come_from_the_option_or_a_file_or_the_environment(tmp_path):
    file = tmp_path / "client.token"
    file.write_text("from-file\n")
    environment = {"LICRAFT_TOKEN": "from-environment"}
    assert chosen([], {}).token is None
    assert chosen([], environment).token == "from-environment"
    assert chosen(["--token-file", str(file)], environment).token == "from-file"
    pool = chosen(["--token", "given"], environment)
    assert pool.token == "given"
    assert "given" not in repr(pool)


def test_a_pool_directory_overrides_the_ca_of_the_environment_but_not_the_option(tmp_path):
    (ca := tmp_path / "other.crt").write_text(create_ca("other", datetime.now(UTC)).cert)
    environment = {"LICRAFT_CA": str(ca)}
    assert chosen(["--dir", str(tmp_path)], environment).ca is None
    assert chosen(["--dir", str(tmp_path), "--ca", str(ca)], environment).ca == ca


def test_an_empty_token_file_is_refused(tmp_path):
    (tmp_path / "nothing").write_text("\n")
    result = CliRunner().invoke(cli, ["status", "--token-file", str(tmp_path / "nothing")])
    assert result.exit_code == 2
    assert "nothing is empty: expected an access token" in result.stderr


def test_tables_are_plain_and_never_cut_when_piped(capsys):
    rows = [("a" * 300, 7, None), ("b\x1b[31m", 12, "x")]
    print_table({name: itemgetter(i) for i, name in enumerate(("NAME", "COUNT", "NOTE"))}, rows)
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "NAME" + " " * 296 + "  COUNT  NOTE"
    assert lines[1] == "a" * 300 + "      7  -"
    assert lines[2].split() == ["b", "[31m", "12", "x"]


def test_an_empty_table_is_its_heading(capsys):
    print_table({"A": str, "B": str}, [])
    assert capsys.readouterr().out == "A  B\n"


def test_on_a_terminal_tables_are_drawn_and_other_people_s_text_is_no_markup(capsys, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    print_table({"SERVER": str, "STATE": len}, ["[red]alpha[/red]"])
    printed = capsys.readouterr().out
    assert "[red]alpha[/red]" in printed
    assert "\u2500" in printed


def test_an_id_can_be_copied_from_a_narrow_terminal(capsys, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    id, name = "0d5c8a52-4f7e-4a3f-9c67-6a5a0e6f8b1d", "a-rather-long-name"
    print_table(
        dict.fromkeys(("FEATURE", "ID", "USER", "HOST"), str) | {"ID": lambda _: id}, [name]
    )
    assert id in capsys.readouterr().out


def pool_view(**changes: object) -> PoolView:
    server = ServerView("alpha", "leader", "up", "http://a", 1, 2.5, 3, 10)
    license = LicenseView(7, "00")
    view = PoolView(
        "acme", "alpha", "serving", "alpha", 3, 9, ["alpha"], [server], license, [], "1"
    )
    for name, value in changes.items():
        setattr(view, name, value)
    return view


def trouble(view):
    return [concern.text for concern in collect_health_items(view)]


def test_a_healthy_pool_has_no_alerts():
    assert trouble(pool_view()) == []


def test_an_alert_about_a_peer_is_not_shown_twice():
    down = ServerView("beta", "follower", "down", "http://b", 1, None, 0, 10)
    told = "server beta is down: its seats are kept for it"
    assert trouble(
        pool_view(servers=[down], concerns=[make_alert("server_down", told, "beta")])
    ) == [told]


def test_alerts_combine_server_reports_and_derived_problems():
    down = ServerView("beta", "follower", "down", "http://b", 1, None, 0, 10, heard=False)
    view = pool_view(
        leader=None, servers=[down], license=LicenseView(0, ""), trouble=["disk nearly full"]
    )
    found = trouble(view)
    assert found[0] == "disk nearly full"
    assert [line.split(":")[0] for line in found[1:]] == [
        "no leader",
        "server beta is down",
    ]


def test_json_on_a_terminal_escapes_control_characters(capsys):
    """U+009B starts a terminal escape sequence, and U+202E reverses the text direction."""
    odd = {"user": "\u202eann", "host": "ws\x9b2J\x1b\u2028", "app": "Zoë אבג 👩"}
    print_json(odd)
    printed = capsys.readouterr().out
    assert json.loads(printed) == odd
    assert "Zoë אבג 👩" in printed
    assert all(c.isprintable() for c in printed.replace("\n", ""))
