"""The C client and the Python client read the same from every connection file."""

import base64
import json
import quopri
import random
import textwrap
import zlib
from email.message import EmailMessage

import pytest
from integration.helpers.c_programs import reader_fixture as reader_fixture
from integration.helpers.c_programs import run_reader

from licraft.errors import InvalidRequest
from licraft.offline.connection_file import PoolConnection, format_connection, read_connection
from licraft.util.saved_email import is_email

pytestmark = pytest.mark.gate

TEXT = format_connection(
    PoolConnection("acme", ("https://a:7700", "https://b/x"), "t", "C\nA" * 40)
)
OTHER = format_connection(PoolConnection("other", ("http://[::1]:7700",), admin=True))
URLS = ["HTTPS://Alpha:1/", "a:7700", "a", "ftp://a", "http://a:0", "http://a:65536", "http://u@a"]
URLS += ["http://a/v1", "http://a/x/../y", "http://a//x", "http://a/%41", "http://a/x?y", "", 1]
FIELDS = {
    "pool": ["", "-a", "a b", "a" * 64, "a" * 65, "\u00e4", 1, None],
    "servers": [[], "http://a", None, ["a:1"] * 16, ["a:1"] * 17, *([url] for url in URLS)],
    "token": ["", "a b", "a\r\nX: y", '"\\', "\u00e4", "a\0", 1, None],
    "ca": ["", "\u00e4\U0001f3e0", [], None],
    "admin": [True, False, 1, "true", None],
    "future": [{"admin": True}],
}


def wrap_json(content: bytes) -> bytes:
    block = base64.b64encode(b"%08x%s" % (zlib.crc32(content), content)).rstrip(b"=")
    return b"BEGIN LICRAFT CONNECTION\n%s\nEND LICRAFT CONNECTION\n" % block


def attach(content: bytes) -> bytes:
    message = EmailMessage()
    message.set_content("Here it is.")
    message.add_attachment(content, maintype="application", subtype="octet-stream")
    message.set_boundary(f"part{len(content)}")
    return bytes(message)


def list_saved_forms() -> list[bytes]:
    texts = [TEXT, OTHER, TEXT * 2, TEXT + OTHER, TEXT[:400] + OTHER, "", "{\\rtf1 x}"]
    texts += [textwrap.indent(TEXT, "> "), textwrap.fill(TEXT, 17), TEXT.replace("\n", "\xa0\r\n")]
    encodings = "utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"
    forms = [text.encode(encoding) for text in texts for encoding in encodings]
    forms += [quopri.encodestring(text.encode(), quotetabs=True) for text in texts]
    for content in (TEXT.encode(), TEXT.encode("utf-16")):
        forms.append(content)
        for _ in range(4):
            forms.append(attach(forms[-1]))
    return forms


def mutate(content: bytes, chance: random.Random) -> bytes:
    at = chance.randrange(len(content) + 1)
    added = chance.choice([b"", b"=", b"=3D", b"\0", b"\n", b"A", chance.randbytes(2)])
    return content[:at] + added + content[at + chance.choice([0, 0, 1, 4, len(content)]) :]


def read_in_python(path):
    try:
        found = read_connection(str(path))
    except InvalidRequest as error:
        return str(error).removeprefix(f"the connection file {path} ")
    return [found.pool, ",".join((*found.servers, "")), found.token, found.ca, found.admin]


def read_in_c(reader, directory, contents):
    paths = [directory / str(number) for number in range(len(contents))]
    for path, content in zip(paths, contents, strict=True):
        path.write_bytes(content)
    results = run_reader(reader, "connections", "-", lines=paths)
    return dict(zip(paths, map(json.loads, results), strict=True))


@pytest.mark.parametrize("rounds", [600, pytest.param(20_000, marks=pytest.mark.soak)])
def test_both_clients_agree_on_saved_and_damaged_files(reader, tmp_path, rounds):
    chance = random.Random(rounds)
    forms = list_saved_forms()
    files = [form for form in forms if not is_email(form)]
    contents = forms + [mutate(chance.choice(files), chance) for _ in range(rounds)]
    contents += [
        wrap_json(json.dumps({"pool": "p", "servers": ["a:1"], name: value}).encode())
        for name, values in FIELDS.items()
        for value in values
    ]
    found = read_in_c(reader, tmp_path, contents)
    assert {path: each for path, each in found.items() if each != read_in_python(path)} == {}
    assert 0.2 < sum(isinstance(each, list) for each in found.values()) / len(found) < 0.8


def test_a_damaged_email_gives_its_connection_or_an_error(reader, tmp_path):
    """Python's `email` package and the C client recover from different kinds of damage."""
    chance = random.Random(1)
    emails = list(filter(is_email, list_saved_forms()))
    contents = [TEXT.encode(), *(mutate(chance.choice(emails), chance) for _ in range(200))]
    found = read_in_c(reader, tmp_path, contents)
    intact = found[tmp_path / "0"]
    for results in (found.values(), map(read_in_python, found)):
        connections = [each for each in results if not isinstance(each, str)]
        assert len(connections) > 20
        assert all(each == intact for each in connections)


def test_damaged_json_with_a_correct_checksum_upsets_no_sanitizer(reader, tmp_path):
    chance = random.Random(1)
    content = rb'{"pool":"p","servers":["http://[::1]:1/x"],"ca":"\ud83c\udfe0\n","admin":true}'
    read_in_c(reader, tmp_path, [wrap_json(mutate(content, chance)) for _ in range(500)])
