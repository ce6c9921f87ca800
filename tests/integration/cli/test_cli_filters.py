"""Commands take a feature in the same way, and `holders` lists what `revoke` would end."""

import json

import click
import msgspec
import pytest
from click.testing import CliRunner
from integration.helpers.client_fakes import FakePool, Reply

from licraft.cli.main import cli
from licraft.schema.checkouts import AuthorizationList, AuthorizationView, ClientInfo

LIST = "/v1/authorizations"
TIME = "2026-11-21T12:00:00Z"
CHECKOUTS = [
    AuthorizationView(id, "cad", 1, ClientInfo("c", user, host), "alpha", TIME, TIME)
    for id, user, host in [
        ("a", "ann", "ws1.example.com"),
        ("b", "ACME\\Ann", "ws12"),
        ("c", "bob", "WS1"),
        ("d", "ws1", "lab"),
    ]
]
REQUIRED = ["why", "free", "ask", "release", "seats show", "seats borrowing"]
REQUIRED += ["offline take", "offline request"]
OPTIONAL = ["features", "queue", "named-users list", "license show"]
OPTIONAL += ["report usage", "report checkouts"]


def licraft(line):
    return CliRunner().invoke(cli, line.split(), catch_exceptions=False)


@pytest.mark.parametrize("command", REQUIRED + OPTIONAL)
def test_a_feature_is_an_argument_or_an_option(command, monkeypatch):
    features = []
    monkeypatch.setattr(
        click.Command, "invoke", lambda _, c: features.append(c.params.get("feature"))
    )
    for words in ("cad", "--feature cad", "cad --feature cad"):
        assert licraft(f"{command} {words}").exit_code == 0
    assert [name for name in features if name] == ["cad"] * 3
    both = licraft(f"{command} cad --feature sim")
    assert (both.exit_code, "not both" in both.stderr) == (2, True)
    assert licraft(command).exit_code == (2 if command in REQUIRED else 0)


@pytest.fixture
def server(monkeypatch):
    """A server that lists all checkouts, as its search for part of a name may."""
    pool = FakePool(1)
    monkeypatch.setenv("LICRAFT_SERVERS", pool.urls[0])
    listed = AuthorizationList(CHECKOUTS, False, {"alpha": TIME}, len(CHECKOUTS))
    pool.members[0].always[LIST] = Reply(200, msgspec.json.encode(listed))
    for checkout in CHECKOUTS:
        pool.members[0].always[f"{LIST}/{checkout.id}"] = Reply(204, b"")
    yield pool.members[0]
    pool.close()


@pytest.mark.parametrize(
    ("filters", "ids"),
    [
        ("--host ws1", "ac"),
        ("--host ws1 --user ann", "a"),
        ("--host ws12 --host lab", "bd"),
        ("--user ann --user bob --user Ann", "abc"),
        ("--host nowhere", ""),
    ],
)
def test_holders_lists_what_revoke_ends(server, filters, ids):
    listed = json.loads(licraft(f"holders {filters} --json").stdout)
    assert [each["id"] for each in listed["authorizations"]] == [*ids]
    assert listed["total"] == len(ids)
    assert json.loads(licraft(f"revoke {filters} --json --yes").stdout) == {"removed": [*ids]}


@pytest.mark.parametrize("words", ["cad sim", "--feature cad sim", "--feature cad --feature sim"])
def test_holders_takes_features_as_arguments_or_options(server, words):
    assert len(licraft(f"holders {words} --at alpha").stdout.splitlines()) == 1 + len(CHECKOUTS)
    assert [call["_target"] for call in server.calls(LIST)] == [
        f"{LIST}?feature={name}&server=alpha&sites=true" for name in ("cad", "sim")
    ]
