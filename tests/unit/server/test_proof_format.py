"""The keys, signatures and signed messages of license proofs are the ones that clients expect."""

from base64 import urlsafe_b64decode

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.schema.license_proofs import parse_vendor_fingerprints, proof_text, proof_version
from licraft.server.consensus.pool_key import PoolKey


def test_a_pool_keeps_the_key_to_which_its_license_codes_are_bound():
    assert PoolKey("5e" * 32).public == "NKTJv81Rgx2IVF7Jbx_TZB7q9Fu6P9-58Nm1ntb2nEc"


@given(st.binary(min_size=32, max_size=32), st.binary(max_size=1000))
@example(bytes(32), b"")
def test_libsodium_signs_the_same_bytes_as_openssl(secret, message):
    seed = HKDF(SHA256(), length=32, salt=None, info=b"licraft pool key").derive(secret)
    openssl, key = Ed25519PrivateKey.from_private_bytes(seed), PoolKey(secret.hex())
    assert urlsafe_b64decode(key.public + "=") == openssl.public_key().public_bytes_raw()
    assert urlsafe_b64decode(key.sign(message) + "==") == openssl.sign(message)


@pytest.mark.parametrize(
    ("version", "row"),
    [
        (1, '"b","cad",2,1500'),
        (2, '"a","renewed","b","cad",2,1500'),
        (3, '"a","renewed","b","cad",2,1500,"SIG"'),
        (4, '"a","renewed","b","cad",2,1500,"SIG","UNITS",25'),
    ],
)
def test_each_version_of_the_message_is_as_documented(version, row):
    newer = ([("a", "renewed")], ["LIC1.PAYLOAD.SIG"], [("LIC1.PAYLOAD.UNITS", 25)])[: version - 1]
    text = proof_text("n", "alpha", "key", [("b", "cad", 2, 1.5)], *newer)
    assert text.decode() == f'["licraft proof {version}","n","alpha","key",[[{row}]]]'


@pytest.mark.parametrize(
    ("nonce", "version", "vendors"),
    [
        ("random", 1, ()),
        ("3.random", 1, ()),
        ("v.random.a", 1, ()),
        ("2.random.a", 2, ("a",)),
        ("3.random.a,b", 3, ("a", "b")),
        ("4.random.a", 4, ("a",)),
        ("20.random.a.later", 4, ("a",)),
    ],
)
def test_a_nonce_names_a_version_and_vendor_keys(nonce, version, vendors):
    assert (proof_version(nonce), parse_vendor_fingerprints(nonce)) == (version, vendors)
