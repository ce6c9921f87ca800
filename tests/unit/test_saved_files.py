"""User-supplied files are read the same way whichever program saved them."""

import codecs
import json
import re
import textwrap
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.backup.directory import back_up_directory, unpack_files, unpack_for_new_pool
from licraft.cli.common.parameters.options import read_token
from licraft.cli.main import cli
from licraft.cli.vendor.passphrases import read_passphrase_candidates
from licraft.client.network.transport import tls_context
from licraft.config.loading import load_settings
from licraft.errors import SettingsError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import (
    generate,
    load_private_key,
    load_public_key,
    private_text,
    public_text,
    write_keys,
)
from licraft.licensing.license_file import (
    decode_license_file,
    read_license_file,
    write_license_file,
)
from licraft.licensing.pasted_text import split_codes
from licraft.provisioning.certificate_authority import create_ca
from licraft.util.text_input import read_text

KEY = generate()
CODES = [make_code(KEY, feature="cad", count=100), make_code(KEY, feature="sim", count=5)]
CONFIGURATION = """\
pool: acme
server: alpha
data_dir: data/alpha
api:
  listen: 127.0.0.1:7700
servers:
  - name: alpha
    api: http://127.0.0.1:7700
    peer: 127.0.0.1:7800
tokens: none
ttl: 1h30m
"""


def signed(path: Path) -> list[tuple[str, int]]:
    """The codes that `licraft vendor sign` makes of a file."""
    key = path.with_name("vendor.key")
    key.write_text(private_text(KEY))
    done = CliRunner().invoke(cli, ["vendor", "sign", "--any-pool", str(path), "--key", str(key)])
    assert done.exit_code == 0, done.stderr
    codes = [read_code(line, ()) for line in done.stdout.splitlines()]
    return [(code.feature, code.count) for code in codes]


KINDS = {
    "configuration": (CONFIGURATION, lambda path: load_settings(path, {})),
    "license file": (
        write_license_file("acme", 7, [read_code(code, ()) for code in CODES]),
        lambda path: (
            read_license_file(decode_license_file(path.read_bytes()), [KEY.public], "acme").codes
        ),
    ),
    "codes": (
        "\n".join(CODES),
        lambda path: [read_code(part, [KEY.public]) for part in split_codes(read_text(path))],
    ),
    "public key": (public_text(KEY.public), load_public_key),
    "private key": (private_text(KEY), lambda path: load_private_key(path).public),
    "authorities": (
        create_ca("acme", datetime(2026, 1, 1, tzinfo=UTC)).cert,
        lambda path: tls_context(path).get_ca_certs(),
    ),
    "token": ("sample-token-0123456789\n", read_token),
    "passphrase": ("correct horse battery\n", lambda path: read_passphrase_candidates(path)[0]),
    "orders": ('{"feature": "cad", "count": 5}\n{"feature": "sim", "count": 1}\n', signed),
}
"""What a person hands over: its text, and how it is read."""

SAVED = {
    "a byte order mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16, big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-16 of Windows": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "CR LF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "no final line end": lambda text: text.rstrip("\n").encode(),
    "empty lines at the end": lambda text: f"{text}\n\n".encode(),
    "spaces at the ends of lines": lambda text: text.replace("\n", "  \n").encode(),
}


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("kind", KINDS)
def test_a_file_is_read_alike_however_it_was_saved(tmp_path, kind, saved):
    text, read = KINDS[kind]
    path = tmp_path / "file"
    path.write_text(text)
    expected = read(path)
    path.write_bytes(SAVED[saved](text))
    assert read(path) == expected
    assert expected


def quoted(text: str) -> str:
    return "".join(f"> {line}".rstrip() + "\n" for line in text.splitlines())


def wrapped(text: str) -> str:
    """The text with lines of at most 72 characters, as mail programs break long words."""
    lines = (
        textwrap.wrap(line, 72, break_on_hyphens=False, drop_whitespace=False) or [""]
        for line in text.splitlines()
    )
    return "".join(f"{part}\n" for line in lines for part in line)


MAILED = {
    "quoted": quoted,
    "quoted twice": lambda text: quoted(quoted(text)),
    "quoted without a space": lambda text: re.sub("(?m)^", ">", text.rstrip("\n")),
    "non-breaking spaces": lambda text: text.replace(" ", "\u00a0"),
    "wrapped": wrapped,
    "wrapped and quoted": lambda text: quoted(wrapped(text)),
    "in a fence": lambda text: f"```yaml\n{text}\n```\n",
    "a signature below": lambda text: f"{text}\n-- \nBob Vendor\nVendor Inc.\n",
}


@pytest.mark.parametrize("mailed", MAILED)
@pytest.mark.parametrize(
    "kind", ["license file", "codes", "public key", "private key", "authorities"]
)
def test_changes_by_mail_clients_and_word_processors_are_undone(tmp_path, kind, mailed):
    text, read = KINDS[kind]
    path = tmp_path / "file"
    path.write_text(text)
    expected = read(path)
    path.write_text(MAILED[mailed](text))
    assert read(path) == expected


@pytest.mark.parametrize(
    ("mailed", "said"),
    [
        ("quoted", 'line 1: ">" begins this line: remove what an email'),
        ("in a fence", 'line 1: "```" begins this line'),
        ("a signature below", 'line 13: "--" begins this line'),
        ("non-breaking spaces", "typographic space"),
    ],
)
def test_a_configuration_is_not_repaired(tmp_path, mailed, said):
    (path := tmp_path / "alpha.yaml").write_text(MAILED[mailed](CONFIGURATION))
    with pytest.raises(SettingsError, match=said):
        load_settings(path, {})


@pytest.mark.parametrize("mailed", ["quoted", "non-breaking spaces", "a signature below"])
def test_a_damaged_configuration_in_a_backup_is_restored(tmp_path, mailed):
    (pool := tmp_path / "pool").mkdir()
    (pool / "alpha.yaml").write_text(CONFIGURATION)
    backup, _ = back_up_directory(pool)
    damaged = MAILED[mailed](CONFIGURATION).encode()
    backup = replace(
        backup, files={"alpha.yaml": replace(backup.files["alpha.yaml"], data=damaged)}
    )
    servers = backup.load_servers(tmp_path / "new")["alpha"].settings.servers
    unpack_for_new_pool(backup, tmp_path / "new", servers)
    unpack_files(backup.files, tmp_path / "same")
    for name in ("new", "same"):
        assert load_settings(tmp_path / name / "alpha.yaml", {}).ttl_s == 5400


def test_a_code_that_moved_to_the_next_line_belongs_to_its_key():
    text = write_license_file("acme", 7, [read_code(code, ()) for code in CODES])
    moved = text.replace("code: LIC1", "code:\nLIC1")
    assert read_license_file(moved, [KEY.public], "acme").text == text
    assert read_license_file(quoted(wrapped(moved)), [KEY.public], "acme").text == text


def test_a_wrapped_path_is_not_put_together(tmp_path):
    path = tmp_path / "alpha.yaml"
    path.write_text(CONFIGURATION.replace("data/alpha", f"/srv/{'a' * 60}\nbbb"))
    with pytest.raises(SettingsError, match="line 4: this line is not `key: value`"):
        load_settings(path, {})


def test_the_words_around_a_code_may_be_in_any_encoding(tmp_path):
    path = tmp_path / "mail"
    mail = "\n".join(["Dear Zoë,", *CODES, "-- ", "Jürgen"])
    for encoding in ("cp1252", "utf-8", "utf-16"):
        path.write_bytes(mail.encode(encoding))
        for command in (["vendor", "inspect"], ["vendor", "file", "--sequence", "1"]):
            done = CliRunner().invoke(cli, [*command, str(path)])
            assert done.exit_code == 0, done.output
            assert len(re.findall("cad  |sim  |- code:", done.stdout)) == 2


@pytest.mark.parametrize(
    ("usual", "odd", "said"),
    [
        ("ttl: ", "ttl:\u00a0", "line 11: this line has a typographic space"),
        ("  listen", "\u00a0\u00a0listen", "line 5: this line has a typographic space"),
        ("listen: ", "listen:\u202f", "line 5: this line has a typographic space"),
        ("  - name", "  \u2022 name", "line 7: `\u2022` begins this line: write `-`"),
        ("server:", "\ufeffserver:", "line 2: this line has a typographic space"),
        ("acme\n", "acme\u00a0\n", ""),
        ("pool:", "pool\u00a0:", ""),
    ],
)
def test_one_odd_space_does_not_change_what_a_configuration_means(tmp_path, usual, odd, said):
    path = tmp_path / "alpha.yaml"
    path.write_text(CONFIGURATION)
    expected = load_settings(path, {})
    assert usual in CONFIGURATION
    path.write_text(CONFIGURATION.replace(usual, odd, 1))
    if said:
        with pytest.raises(SettingsError, match=said):
            load_settings(path, {})
    else:
        assert load_settings(path, {}) == expected


def test_curly_quotes_around_a_value_are_quotes(tmp_path):
    path = tmp_path / "alpha.yaml"
    path.write_text(CONFIGURATION)
    expected = load_settings(path, {})
    path.write_text(
        CONFIGURATION.replace("acme", "\u201cacme\u201d").replace(
            "data/alpha", "\u201edata/alpha\u201c"
        )
    )
    assert load_settings(path, {}) == expected


def test_normalized_text_is_stored_in_a_form_that_every_release_reads():
    text = write_license_file("acme", 7, [read_code(code, ()) for code in CODES])
    for changed in (quoted(text), wrapped(text), text.replace(": LIC1", ":\u00a0LIC1")):
        assert read_license_file(changed, [KEY.public], "acme").text == text
    older = text + "  distribution: alpha:5\n  threshold: 0.7\n"
    newer = text + "  distribution: alpha:5\n  borrowing_threshold: 0.7\n"
    assert read_license_file(older, [KEY.public], "acme").text == newer


def test_one_order_over_several_lines_and_a_list_of_orders_are_signed(tmp_path):
    path = tmp_path / "orders.json"
    orders = [{"feature": "cad", "count": 5}, {"feature": "sim", "count": 1}]
    expected = [("cad", 5), ("sim", 1)]
    for text in (
        json.dumps(orders),
        json.dumps(orders, indent=2),
        "\n".join(json.dumps(order, indent=2) for order in orders),
    ):
        path.write_text(text)
        assert signed(path) == expected


@pytest.mark.parametrize(
    ("order", "said"),
    [
        (
            '{"feature": "cad", "count": 5, "expires": "31.12.2027"}',
            "`expires` is '31.12.2027'; expected YYYY-MM-DD: write 2027-12-31",
        ),
        (
            '{"feature": "cad", "count": 5, "starts": "01/02/2027"}',
            "`starts` is '01/02/2027'; expected YYYY-MM-DD, because the order of day and month",
        ),
        ('{"feature": "cad", "count": "20"}', "`count` has to be a whole number"),
        ('{"featur": "cad", "count": 20}', "did you mean `feature`?"),
        ("{\u201cfeature\u201d: \u201ccad\u201d}", "use straight quotes"),
        ('{"feature":\u00a0"cad"}', "U+00A0 NO-BREAK SPACE"),
    ],
)
def test_invalid_order_is_refused_with_line_and_cause(tmp_path, order, said):
    path = tmp_path / "orders.json"
    path.write_text(f'{{"feature": "sim", "count": 1}}\n{order}\n')
    key = tmp_path / "vendor.key"
    key.write_text(private_text(KEY))
    done = CliRunner().invoke(cli, ["vendor", "sign", "--any-pool", str(path), "--key", str(key)])
    assert (done.exit_code, done.stdout) == (2, "")
    assert done.stderr.startswith(f"licraft: {path}: line 2: ")
    assert said in done.stderr


def test_a_secret_that_is_given_as_another_file_is_in_no_message(tmp_path):
    write_keys(tmp_path)
    public = str(tmp_path / "vendor.pub")
    key = str(tmp_path / "vendor.key")
    token = tmp_path / "admin.token"
    token.write_text("sample-admin-token\nsample-admin-token-before\n")
    secret = (tmp_path / "vendor.key").read_text().splitlines()[-2]
    for file in (key, str(token)):
        for arguments in (
            ["run", "--config", file],
            ["license", "verify", file, "--pub", public],
            ["license", "verify", public, "--pub", file],
            ["vendor", "inspect", file],
            ["vendor", "file", "--sequence", "1", file],
            ["vendor", "sign", file, "--key", key],
        ):
            done = CliRunner().invoke(cli, arguments)
            assert done.exit_code in (2, 4), (arguments, done.output)
            assert secret[-40:] not in done.output
            assert "sample-admin" not in done.output


def test_a_secret_is_in_no_message(tmp_path):
    secret = "sample-secret"
    path = tmp_path / "file"
    path.write_text(f"{secret}\u2019\n")
    for arguments in (
        ["status", "--token-file", str(path)],
        ["vendor", "keygen", str(tmp_path / "k"), "--passphrase-file", str(path)],
    ):
        path.write_text(f"{secret}\u2019\nmore\n")
        done = CliRunner().invoke(cli, arguments)
        assert done.exit_code == 2
        assert str(path) in done.stderr
        assert secret not in done.output
