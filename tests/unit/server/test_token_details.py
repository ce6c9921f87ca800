"""A token has only as many optional fields as it needs, in the order of earlier releases."""

from base64 import urlsafe_b64decode

import pytest
from msgspec import convert, msgpack

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product
from licraft.schema.fields import Token
from licraft.server.seats.token_fields import NOBODY, CheckoutTerm, SharerMark, TokenDetails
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


def test_a_token_drops_its_project_and_display_rather_than_exceed_the_length_limit():
    name = "図" * 128
    client = ClientIdentity("id", name, "ws1", 1, name)
    details = TokenDetails(name, name, "", address="2001:db8:85a3:8d3:1319:8a2e:370:7348")
    issuer = TokenIssuer(b"secret")
    token = issuer.issue("a", "cad", 1, "alpha", 1, client, details)
    assert convert(token, Token) == token
    assert issuer.verify(token).address == details.address
