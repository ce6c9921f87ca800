"""In FIPS mode, tokens, IDs and the names of shared seats stay the same."""

import hashlib
import random
import re
import subprocess
import sys
from pathlib import Path

import pytest

import licraft
from licraft.util import blake2

FIPS_MODE = """
import hashlib
def refuse(*args, **parameters):
    raise TypeError("invalid keyword argument for openssl_blake2b()")
hashlib.blake2b = hashlib.blake2s = refuse
"""
PRINT_HASHES = """
from licraft.cli.flexnet.formatting import blake2b
from licraft.schema.public_client_ids import hash_client_id
from licraft.server.seats.reusable_seat_offers import make_group_name
from licraft.server.seats.tokens import TokenIssuer
issuer = TokenIssuer(bytes(range(32)))
token = issuer.issue("id", "cad", 1, "alpha", 1, ("secret", "ann", "ws1", 7, "app"))
assert issuer.verify(token).feature == "cad"
print(token, hash_client_id("secret"), make_group_name("cad", "ann"))
print(blake2b(b"ann", digest_size=6, key=bytes(16)).hexdigest())
"""


@pytest.mark.gate
def test_formats_are_unchanged_in_fips_mode():
    outputs = [
        subprocess.check_output([sys.executable, "-c", prefix + PRINT_HASHES])
        for prefix in ("", FIPS_MODE)
    ]
    assert outputs[0] == outputs[1]


def test_own_blake2s_agrees_with_hashlib(monkeypatch):
    monkeypatch.setattr(blake2, "_IS_BUILTIN", False)
    for length in (0, 1, 63, 64, 65, 128, 200):
        data = random.Random(length).randbytes(length)
        for size in (8, 32):
            expected = hashlib.blake2s(data, digest_size=size).digest()
            assert blake2.blake2s_digest(data, size) == expected


def test_no_other_module_uses_a_hash_that_fips_mode_removes():
    uses = re.compile(r"hashlib(\.| import .*)(blake2|md5|scrypt)")
    sources = Path(licraft.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if uses.search(path.read_text("utf-8"))] == ["blake2.py"]
