"""A heading in a token file is a token only for a server that has accepted it before."""

import pytest

from licraft.config.settings import TokenFiles
from licraft.daemon.token_files import AccessTokens
from licraft.errors import SettingsError
from licraft.replication.data_directory import JOURNAL_NAME

ADMIN, CLIENT, NEW = "a1" * 20, "b2" * 20, "c3" * 20
HEADINGS = ["Admin-Token", "Administrator of ACME", "Administrator-Token:", "#2026-12-01-rotated"]


class Server:
    """The token files and the data directory of a server."""

    def __init__(self, directory):
        self.data = directory / "data"
        self.admin, self.client = directory / "admin.token", directory / "client.token"
        self.admin.write_text(ADMIN)
        self.client.write_text(CLIENT)

    def has_served(self):
        self.data.mkdir(exist_ok=True)
        (self.data / JOURNAL_NAME).touch()

    def start(self):
        files = TokenFiles.model_construct(admin=self.admin, client=self.client)
        access = AccessTokens(files, self.data)
        self.has_served()
        access.save_accepted_digests()
        return access


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


def codes(access):
    return [alert.code for alert in access.alerts()]


def test_a_new_server_does_not_start_with_a_heading(server):
    server.admin.write_text(f"Administrator of ACME\n{ADMIN}\n")
    with pytest.raises(SettingsError, match=r"line 1 of .*admin\.token looks like a heading"):
        server.start()


@pytest.mark.parametrize("heading", [*HEADINGS, "=" * 40])
def test_an_added_heading_is_no_token_after_a_reload_or_a_restart(server, heading):
    access = server.start()
    server.admin.write_text(f"{heading}\n{NEW}\n")
    assert access.reload() == {}
    for after in (access, server.start(), server.start()):
        assert (after.valid_tokens.admin, codes(after)) == ({NEW}, ["token_line_ignored"])


def test_data_of_an_earlier_release_keeps_its_heading_token_until_removed(server):
    server.has_served()
    server.client.write_text(f"secret\n{CLIENT}\n")
    for access in (server.start(), server.start()):
        assert (access.valid_tokens.client, codes(access)) == (
            {"secret", CLIENT},
            ["token_guessable"],
        )
    server.admin.write_text(f"secret\n{ADMIN}\n")
    assert server.start().valid_tokens.admin == {ADMIN}
    server.client.write_text(CLIENT)
    access.reload()
    server.client.write_text(f"secret\n{CLIENT}\n")
    assert server.start().valid_tokens.client == {CLIENT}


def test_a_short_token_stays_valid_while_it_is_rotated(server):
    server.client.write_text("secret")
    server.start()
    server.client.write_text(f"{NEW}\nsecret")
    assert server.start().valid_tokens.client == {NEW, "secret"}


@pytest.mark.parametrize("content", ["", "only a heading", "caf\u00e9"])
def test_one_invalid_file_does_not_block_reloading_the_other(server, content):
    access = server.start()
    server.admin.write_text(content)
    server.client.write_text(NEW)
    assert list(access.reload()) == ["admin"]
    assert (access.valid_tokens.admin, access.valid_tokens.client) == ({ADMIN}, {NEW})


def test_client_token_never_becomes_an_admin_token(server):
    access = server.start()
    server.admin.write_text("")
    server.client.write_text(ADMIN)
    assert list(access.reload()) == ["admin", "client"]
    assert access.valid_tokens.client == {CLIENT}


def test_a_token_in_the_place_of_its_file_is_not_quoted(server):
    server.admin = server.admin.with_name(NEW)
    with pytest.raises(SettingsError, match="not the token itself") as caught:
        server.start()
    assert NEW not in str(caught.value)
