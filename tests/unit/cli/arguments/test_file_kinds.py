"""A file that is given to the wrong command gets one line, which says what it is."""

import contextlib
import io
import json
import random
import shlex
import socket
import tarfile
import zipfile
from datetime import date
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.api.http.decoding import InvalidRequestError, decode_license
from licraft.cli.main import cli
from licraft.cli.site.site_file import format_site_file
from licraft.core.licenses.license import LicenseFile
from licraft.core.pool.audit import AuditRecord
from licraft.errors import LicenseError, TextError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import load_private_key
from licraft.licensing.license_checks import find_license_faults
from licraft.licensing.license_file import parse_license_file
from licraft.offline import text_exchange
from licraft.offline.connection_file import PoolConnection, format_connection
from licraft.policies.policy import read_policy
from licraft.schema.sites import SiteFile
from licraft.server.license.storage import read_license_text
from licraft.util.file_kinds import FileKind, identify_file

K = FileKind
SECRET = "5ec2e7" * 10 + "abcd"
LICENSES = (K.LICENSE_FILE, K.LICENSE_CODES, K.LOCAL_LICENSE)
WITH_CODES = (*LICENSES, K.SALES_REGISTER)
SELL = "vendor code --feature cad --count 1 --any-pool"
COMMANDS = {
    "license install FILE": LICENSES,
    "license install -": LICENSES,
    "license add-code FILE": LICENSES,
    "license verify FILE --pub vendor.pub": LICENSES,
    "license verify LICENSE_FILE --pub FILE": (
        K.VENDOR_PUBLIC_KEY,
        K.VENDOR_PRIVATE_KEY,
        K.TLS_KEY,
    ),
    "license diff FILE LICENSE_FILE": LICENSES,
    "policy install FILE": (K.POLICY,),
    "policy import FILE": (K.OPTIONS, K.RESERVATIONS),
    "policy import -": (K.OPTIONS, K.RESERVATIONS),
    "named-users add cad --file FILE": (K.USER_LIST,),
    "run --config FILE": (K.CONFIGURATION,),
    "connect FILE": (K.CONNECTION,),
    "connect -": (K.CONNECTION,),
    "status --connection FILE": (K.CONNECTION,),
    "status --token-file FILE": (K.TOKEN,),
    "status --ca FILE": (K.CERTIFICATE,),
    "site join FILE": (K.SITE,),
    "pool restore FILE": (K.BACKUP, K.GZIP),
    "audit verify FILE": (K.AUDIT_LOG,),
    "report usage --by group --groups FILE": (K.USER_LIST, K.POLICY),
    "machine-id --check FILE": LICENSES,
    "offline accept FILE": (K.OFFLINE_ANSWER,),
    "offline answer FILE": (K.OFFLINE_REQUEST,),
    "offline return --text FILE": (K.OFFLINE_RETURN,),
    f"{SELL} --key FILE": (K.VENDOR_PRIVATE_KEY,),
    f"{SELL} --key vendor.key --pool-key FILE": (K.LICENSE_REQUEST,),
    "vendor code --feature cad --key vendor.key --machine FILE": (K.MACHINE_ID, K.SALES_REGISTER),
    f"{SELL} --key vendor.key --customer A --register FILE": (K.SALES_REGISTER,),
    "vendor sign FILE --key vendor.key --any-pool": (K.ORDERS,),
    "vendor file FILE --sequence 1": WITH_CODES,
    "vendor inspect FILE": WITH_CODES,
    "vendor verify FILE --license LICENSE_FILE": (K.STATEMENT,),
}
"""The kinds that each command accepts, or for which it has a more specific message."""

WRITTEN = {
    K.FLEXNET_LICENSE: "SERVER lic1 001122334455\nINCREMENT cad acmed 1.0 permanent 5",
    K.RLM_LICENSE: "HOST lic1 ANY 5053\nISV acme\nLICENSE acme cad 1.0 permanent 5 sig=00",
    K.SENTINEL_LICENSE: "14 cad Ni LONG NORMAL NETWORK EXCL 5_KEYS INFINITE_KEYS 1 JAN 2026",
    K.FLEXNET_LOG: ' 9:15:02 (acmed) OUT: "cad" ann@ws1\n9:15:03 (lmgrd) TIMESTAMP 1/2/2026',
    K.RLM_LOG: "01/02 09:15 (acme) OUT: cad v1.0 by ann@ws1",
    K.LMSTAT: "Users of cad:  (Total of 5 licenses issued;  Total of 1 license in use)",
    K.OPTIONS: "GROUP design ann bob\nINCLUDE cad GROUP design",
    K.RESERVATIONS: "cad:design:1:ann bob",
    K.POLICY: "number: 1\nrules:\n- deny: cad\n  for: bob",
    K.ORDERS: "customer,feature,seats\nAcme,cad,5",
    K.USER_LIST: "user,department\nann,design",
    K.LICENSE_REQUEST: f"pool      acme\npool key  {'A' * 43}",
    K.STATEMENT: json.dumps({"statement": {"pool": "acme"}, "signature": "x"}, indent=2),
    K.USAGE_LOG: '{"id":"a","time":"2026-12-31T18:41:56Z","kind":"granted","feature":"cad"}',
    K.AUDIT_LOG: AuditRecord(1, 1, *[""] * 8).to_line(),
    K.CONNECTION: format_connection(PoolConnection("acme", ("http://alpha:7700",), SECRET)),
    K.SITE: format_site_file(SiteFile("lyon", "acme", "A" * 43, SECRET, ["http://alpha:7700"])),
    K.OFFLINE_REQUEST: text_exchange.encode_request_text(
        text_exchange.RequestPayload(b"12345", b"12345678", "cad", 1, 60)
    ),
    K.OFFLINE_ANSWER: text_exchange.encode_response_text(
        "a", text_exchange.ResponsePayload(60, b"1234567890")
    ),
    K.OFFLINE_RETURN: text_exchange.encode_return_text("a" * 8, "b" * 8),
    K.HTML: "<!DOCTYPE html>\n<html><body>Sign in</body></html>",
    K.RICH_TEXT: r"{\rtf1\ansi Dear customer}",
}


def run(command: str, data: bytes = b""):
    return CliRunner().invoke(cli, shlex.split(command), input=data, catch_exceptions=False)


def pack_zip(name: str) -> bytes:
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        archive.writestr(name, "text")
    return buffer.getvalue()


def pack_tar(name: str) -> bytes:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w:gz") as archive:
        archive.addfile(tarfile.TarInfo(name))
    return buffer.getvalue()


@pytest.fixture(scope="module")
def directory(tmp_path_factory) -> Path:
    """A directory with vendor keys, and with a sample of each kind under the kind's name."""
    root = tmp_path_factory.mktemp("kinds")
    with contextlib.chdir(root):
        for command in ("vendor keygen .", "vendor keygen other", "init pool --servers 3"):
            assert run(command).exit_code == 0
        codes = run(f"{SELL} --key vendor.key --customer A --register sales.csv").stdout_bytes
        trial = run("vendor code --feature cad --trial 9d --key vendor.key").stdout_bytes
        files = {
            K.VENDOR_PRIVATE_KEY: "vendor.key",
            K.VENDOR_PUBLIC_KEY: "vendor.pub",
            K.SALES_REGISTER: "sales.csv",
            K.CONFIGURATION: "pool/alpha.yaml",
            K.TOKEN: "pool/admin.token",
            K.TLS_KEY: "pool/alpha.key",
            K.CERTIFICATE: "pool/ca.crt",
        }
        samples = {
            **{kind: f"{text}\n".encode() for kind, text in WRITTEN.items()},
            **{kind: Path(name).read_bytes() for kind, name in files.items()},
            K.LICENSE_CODES: codes,
            K.LICENSE_FILE: run("vendor file --sequence 1", codes).stdout_bytes,
            K.LOCAL_LICENSE: run("vendor file", trial).stdout_bytes,
            K.MACHINE_ID: b"M1-S3F9A02C1-K77D0B1E4-N0C55A9D2-AFD8\n",
            K.BACKUP: pack_tar("pool/alpha.yaml"),
            K.GZIP: pack_tar("licraft-1/bin/licraft"),
            K.PDF: b"%PDF-1.7\n%\xe2\xe3\xcf\xd3\n1 0 obj\n",
            K.WORKBOOK: pack_zip("xl/workbook.xml"),
            K.OFFICE: pack_zip("[Content_Types].xml"),
            K.ZIP: pack_zip("acme.lic"),
            K.IMAGE: b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR",
            K.BINARY: random.Random(1).randbytes(2000),
        }
    for kind, data in samples.items():
        (root / kind.name).write_bytes(data)
    return root


@pytest.fixture
def samples(directory, monkeypatch) -> dict[FileKind, bytes]:
    def fail(*_):
        pytest.fail("the command tried to reach a server")

    monkeypatch.chdir(directory)
    monkeypatch.setattr(socket.socket, "connect", fail)
    return {kind: Path(kind.name).read_bytes() for kind in K if kind.advice}


def is_text(kind: FileKind) -> bool:
    return bool(kind.pattern)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
def test_each_kind_is_recognized_however_it_was_saved(samples, encoding):
    for kind, data in samples.items():
        saved = data.decode().replace("\n", "\r\n").encode(encoding) if is_text(kind) else data
        assert identify_file(saved) is kind


@pytest.mark.parametrize("command", COMMANDS)
def test_a_wrong_file_gets_one_line_and_changes_nothing(samples, command):
    wrong = []
    for kind, data in samples.items():
        if kind in COMMANDS[command]:
            continue
        done = run(command.replace(" FILE", f" {kind.name}"), data)
        lines = done.stderr.splitlines()
        is_named = len(lines) == 1 and f"this is {kind.noun}, not" in lines[0]
        has_leaked = any(len(w) > 30 and w.decode("latin-1") in done.stderr for w in data.split())
        if (
            not (done.exit_code and is_named and kind.advice in lines[0])
            or done.stdout
            or has_leaked
        ):
            wrong.append((kind.name, done.exit_code, done.output[:200]))
        assert Path(kind.name).read_bytes() == data
    assert not wrong, "\n".join(map(str, wrong))


def test_the_parsers_of_a_server_name_a_wrong_file(samples):
    for kind, data in samples.items():
        if kind not in LICENSES:
            with pytest.raises((LicenseError, InvalidRequestError)) as caught:
                parse_license_file(decode_license(data), ())
            assert kind.noun in str(caught.value)
        if is_text(kind) and kind is not K.POLICY:
            with pytest.raises(TextError) as caught:
                read_policy(data.decode())
            assert kind.noun in str(caught.value)
    assert K.PDF.noun in str(read_license_text(Path(K.PDF.name)))


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("# SERVER lic1 001122334455\n# LIC1.x\nexclude cad user ann", K.OPTIONS),
        ("USER,FEATURE,SEATS\nann,cad,1", K.USER_LIST),
        ("customer,feature,renews\nAcme,cad,LIC1.x", K.ORDERS),
        ("<html><body>LIC1.eyJ</body></html>", K.LICENSE_CODES),
    ],
)
def test_an_expected_file_may_resemble_another_kind(text, kind):
    assert identify_file(text, kind) is kind


def test_two_vendors_with_one_feature_name_are_both_named(directory):
    keys = [load_private_key(directory / name) for name in ("vendor.key", "other/vendor.key")]
    codes = tuple(
        read_code(make_code(key, feature="core", **terms), [key.public])
        for key, terms in zip(keys, ({"count": 5}, {"named_users": 2}), strict=True)
    )
    [fault] = find_license_faults(LicenseFile(None, 1, "", codes), "acme", date(2026, 1, 1), None)
    assert "Two vendors" in fault
    assert all(key.public.fingerprint in fault for key in keys)
