"""`lmutil` as old tools call it: by a link, with servers in FlexNet's forms, without a token."""

from pathlib import Path

import click
import pytest

from licraft.cli import lmutil
from licraft.cli.common import unattended_connections
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.flexnet.server_option import FlexnetError, resolve_flexnet_servers
from licraft.errors import NotAuthorized


def test_a_link_named_lmstat_is_lmstat(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["/usr/local/bin/lmstat", "-v"])
    with pytest.raises(SystemExit, match="0"):
        lmutil.main()
    assert capsys.readouterr().out.splitlines()[1].startswith("lmstat v")


@pytest.mark.parametrize(("name", "said"), [("lmreread", "license install"), ("lmfoo", "lmstat")])
def test_other_commands_are_refused_by_name(name, said, capsys):
    with pytest.raises(SystemExit, match="1"):
        lmutil.main([name, "-c", "7700@alpha"])
    seen = capsys.readouterr()
    assert (seen.out, name in seen.err, said in seen.err) == ("", True, True)


def test_machine_wide_token_is_the_fallback(monkeypatch, tmp_path):
    file = tmp_path / "client.token"
    monkeypatch.setattr(unattended_connections, "MACHINE_TOKEN_FILES", (tmp_path / "none", file))
    given, none = (PoolOptions(("http://a:1",), False, None, token) for token in ("own", None))
    assert unattended_connections.with_machine_token(none).token is None
    file.write_text("of-the-machine\n")
    assert unattended_connections.with_machine_token(none).given_token == "of-the-machine"
    assert unattended_connections.with_machine_token(given).token == "own"


def test_an_unreadable_token_is_reported_when_the_pool_wants_one(monkeypatch):
    def deny(*_):
        raise PermissionError

    monkeypatch.setattr(Path, "open", deny)
    said = unattended_connections.describe_error(NotAuthorized("no token", "not_authorized"))
    assert said.startswith("cannot read /etc/licraft-client.token: permission denied")
    assert unattended_connections.describe_error(OSError("other")) == "other"


def servers(*given: str, **params: object) -> list[str]:
    """The addresses of the servers that options `-c` name."""
    with click.Context(click.Command("lmstat")) as context:
        context.params.update(params)
        ours = PoolOptions(("http://ours:1",), False, None, "token")
        return [url.removeprefix("http://") for url in resolve_flexnet_servers(ours, given).urls]


@pytest.mark.parametrize(
    ("given", "found"),
    [
        ("7700@alpha", ["alpha:7700"]),
        ("7700@alpha,7701@beta", ["alpha:7700", "beta:7701"]),
        ("7700@alpha:7701@beta", ["alpha:7700", "beta:7701"]),
        ("7700@alpha; 7701@beta", ["alpha:7700", "beta:7701"]),
        ("@alpha", ["alpha:7700"]),
        ("7700@[fd00::1]:7701@beta", ["[fd00::1]:7700", "beta:7701"]),
        ("https://alpha:7700", ["https://alpha:7700"]),
    ],
)
def test_servers_are_named_as_for_flexnet(given, found):
    assert servers(given) == found


def test_a_license_file_names_servers(tmp_path):
    file = tmp_path / "a.lic"
    file.write_text("SERVER alpha ANY 7700\nserver beta 0050569a\nVENDOR acme\nUSE_SERVER\n")
    assert servers(str(file)) == ["alpha:7700", "beta:7700"]
    file.write_text("SERVER\n")
    with pytest.raises(FlexnetError):
        servers(str(file))


def test_option_overrides_variable_which_overrides_licraft_settings(monkeypatch):
    monkeypatch.delenv("LM_LICENSE_FILE", raising=False)
    assert servers() == ["ours:1"]
    monkeypatch.setenv("LM_LICENSE_FILE", "7700@alpha")
    assert servers() == ["alpha:7700"]
    assert servers("7700@beta") == ["beta:7700"]
    assert servers(servers=("http://ours:1",)) == ["ours:1"]
