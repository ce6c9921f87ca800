"""A token has only as many optional fields as it needs, in the order of earlier releases."""

from base64 import urlsafe_b64decode

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import convert, msgpack

from licraft.core.licenses.license_terms import SeatTerms
from licraft.core.prices import Product
from licraft.licensing.lint import SHARE_ATTRIBUTES
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.fields import Token
from licraft.server.seats.token_fields import (
    MAX_NAME_BYTES,
    NOBODY,
    CheckoutTerm,
    SharerMark,
    TokenDetails,
    client_fields,
    fits_in_token,
)
from licraft.server.seats.tokens import TokenIssuer


@pytest.mark.parametrize(
    "values",
    [
        (),
        ("", "", None),
        ("bridge", ":0", ""),
        ("", "", "", None, "", False, None, None, "192.0.2.7"),
        ("bridge", ":0", "2026", CheckoutTerm(1.0, 2)),
        ("", "", None, None, "terms", False),
        ("", "", None, None, "", False, Product("mesh", 1)),
        ("", "", None, None, "", False, None, SharerMark("alpha 1 1", "a", ("user",))),
    ],
)
def test_a_token_ends_with_its_last_used_field(values):
    issuer, details = TokenIssuer(b"secret"), TokenDetails(*values) if values else None
    token = issuer.issue("a", "cad", 1, "alpha", 1, NOBODY, details)
    body = urlsafe_b64decode(token + "==")[16:]
    assert body == msgpack.encode((1, "a", "cad", 1, "alpha", 1, NOBODY, *values))
    assert issuer.verify(token).details == details


SERVER = "s" * 64
ADDRESS = "fe80:1111:2222:3333:4444:5555:6666:7777%" + "i" * 15
NUMBER = 2**32 - 1
SIGNER = "f" * 16
LICENSED_VERSION = "9" * 128
TERMS = SeatTerms("o" * 24, 604_800, True, 365, "2099-12-31", LICENSED_VERSION).key
CHECKOUT_ID = f"{'i' * 64}.100+{'h' * 16}++"
STEP_ID = f"{'j' * 64}@{NUMBER}.{CHECKOUT_ID}"
MARK = SharerMark(f"{SERVER} {NUMBER} {NUMBER}", CHECKOUT_ID, SHARE_ATTRIBUTES, 1.5)


@st.composite
def longest_names(draw):
    """Nine names that have as many bytes together as a request may have."""
    letter = draw(st.sampled_from("xé漢\U0001f600"))
    size = len(letter.encode())
    names, left = [], MAX_NAME_BYTES
    for index in range(9):
        least = max(0, left - 128 * (8 - index))
        count = min(left // size, draw(st.integers(min(128, -(-least // size)), 128)))
        names.append(letter * count)
        left -= size * count
    return draw(st.permutations(names))


@given(longest_names(), st.sampled_from(["shared", "step", "product step", "leveled"]))
@example([*["x" * 100] * 7, "", ""], "shared")
@example(["", *["x" * 100] * 7, ""], "product step")
@example(["", *["x" * 100] * 7, ""], "leveled")
def test_an_admitted_request_fits_in_a_token_with_all_that_servers_can_add(names, kind):
    id, user, host, app, project, display, feature, paid_with, version = names
    client = ClientInfo(id, user, host, 2**63 - 1, app, project, display)
    assert fits_in_token(CheckoutRequest(feature, version=version, client=client), paid_with)
    group = f"{'g' * 16} proved by {','.join([SIGNER] * 7)}++" if kind == "leveled" else ""
    is_product = kind in ("product step", "leveled")
    details = TokenDetails(
        project,
        display,
        LICENSED_VERSION if is_product or not version else version,
        CheckoutTerm(1.5, NUMBER, 1.5, 1.5),
        TERMS,
        True,
        Product(feature, NUMBER, group, "t" * 16, version) if is_product else None,
        MARK if kind == "shared" else None,
        ADDRESS,
        SIGNER,
    )
    identity = client_fields(client)._replace(id=f"{id}+{NUMBER}" if id else "g" * 34)
    issuer = TokenIssuer(b"secret")
    checkout = STEP_ID if "step" in kind else CHECKOUT_ID
    counted = paid_with if is_product else feature
    token = issuer.issue(checkout, counted, NUMBER, SERVER, NUMBER, identity, details)
    fields = issuer.verify(convert(token, Token))
    assert (fields.project, fields.display, fields.address) == (project, display, ADDRESS)
    assert is_product or not version or fields.needs == version
