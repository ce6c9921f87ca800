"""A connection file survives email and editors, and is never misread. Also its saved servers."""

import random
import string
import textwrap
from contextlib import suppress
from email.message import EmailMessage

import pytest

from licraft.errors import InvalidRequest
from licraft.offline.connection_file import PoolConnection, format_connection, parse_connection
from licraft.offline.saved_servers import list_server_urls, save_server_urls

EDITS = (
    lambda text: text.replace("\n", "\r\n"),
    lambda text: text.replace("\n", "\n\n"),
    lambda text: text.replace(" ", "\u00a0"),
    lambda text: textwrap.indent(text, "> "),
    lambda text: textwrap.fill(text, 37),
    lambda text: f"Grüße, 你好\n{text}\n-- \nAnn\n{text}",
)
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252")


def random_connection(rng):
    servers = tuple(
        f"https://s{n}.invalid:{rng.randint(1, 9999)}" for n in range(rng.randint(1, 9))
    )
    token = "".join(rng.choices(string.ascii_letters + string.punctuation, k=rng.randrange(50)))
    ca = "".join(rng.choices(string.printable, k=rng.randrange(300)))
    return PoolConnection("acme", servers, token, ca, rng.random() < 0.5)


def save(text, rng):
    """Return `text` as a file, or in a saved email that may have been forwarded."""
    content = text.encode(rng.choice(ENCODINGS), "replace")
    mail = EmailMessage()
    form = rng.choice(("file", "attachment", "8bit", "base64", "quoted-printable"))
    if form == "file":
        return content
    if form == "attachment":
        mail.add_attachment(content, "application", "octet-stream", filename="acme.licraft")
    else:
        mail.set_content(text, cte=form)
        mail.add_alternative(text.replace("\n", "<br>\n"), "html")
    forwarded = EmailMessage()
    forwarded.add_attachment(mail)
    return rng.choice((mail, forwarded)).as_bytes()


@pytest.mark.gate
def test_any_connection_survives_editors_and_email():
    for seed in range(100):
        rng = random.Random(seed)
        connection = random_connection(rng)
        text = format_connection(connection)
        for edit in rng.sample(EDITS, rng.randrange(4)):
            text = edit(text)
        assert parse_connection(save(text, rng), f"seed {seed}") == connection


def test_damage_never_gives_another_connection():
    for seed in range(300):
        rng = random.Random(seed)
        connection = random_connection(rng)
        content = bytearray(format_connection(connection).encode())
        start = rng.randrange(len(content))
        content[start : start + rng.choice((0, 1, 65, 9999))] = rng.randbytes(rng.randrange(3))
        with suppress(InvalidRequest):
            assert parse_connection(bytes(content), "file") == connection, seed


def test_a_file_with_two_connections_is_rejected():
    text = "".join(format_connection(random_connection(random.Random(seed))) for seed in (1, 2))
    with pytest.raises(InvalidRequest, match="both contains several"):
        parse_connection(text.encode(), "both")


def test_saved_servers_are_private_and_never_downgrade_to_http(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    connection = PoolConnection("acme", ("https://a:1",), "token")
    save_server_urls(connection, ["https://b:1", "http://c:1", "https://a:1"])
    assert list_server_urls(connection) == ("https://a:1", "https://b:1")
    (saved,) = tmp_path.glob("licraft/servers/*")
    saved.chmod(0o666)
    assert list_server_urls(connection) == connection.servers
