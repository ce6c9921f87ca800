"""In FIPS mode, tokens and IDs stay the same."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import licraft
from licraft.server.seats.reusable_seat_offers import make_group_name

FIPS_MODE = """
import hashlib
def refuse(*args, **parameters):
    raise TypeError("invalid keyword argument for openssl_blake2b()")
hashlib.blake2b = hashlib.blake2s = refuse
"""
PRINT_HASHES = """
from licraft.cli.flexnet.formatting import blake2b
from licraft.schema.public_client_ids import hash_client_id
from licraft.server.seats.tokens import TokenIssuer
issuer = TokenIssuer(bytes(range(32)))
token = issuer.issue("id", "cad", 1, "alpha", 1, ("secret", "ann", "ws1", 7, "app"))
assert issuer.verify(token).feature == "cad"
print(token, hash_client_id("secret"))
print(blake2b(b"ann", digest_size=6, key=bytes(16)).hexdigest())
"""


@pytest.mark.gate
def test_formats_are_unchanged_in_fips_mode():
    outputs = [
        subprocess.check_output([sys.executable, "-c", prefix + PRINT_HASHES])
        for prefix in ("", FIPS_MODE)
    ]
    assert outputs[0] == outputs[1]


def test_shared_seats_have_the_names_that_earlier_servers_offer():
    assert make_group_name("cad", "ann") == "e85baf35376f356a"


def test_no_other_module_uses_a_hash_that_fips_mode_removes():
    uses = re.compile(r"hashlib(\.| import .*)(blake2|md5|scrypt)")
    sources = Path(licraft.__file__).parent.rglob("*.py")
    found = {path.name for path in sources if uses.search(path.read_text("utf-8"))}
    # Only a server shares seats, and it runs on a newer Python than RHEL has.
    assert found == {"blake2.py", "reusable_seat_offers.py"}
