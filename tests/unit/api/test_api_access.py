"""Which Authorization header grants access to which endpoint."""

import pytest

from licraft.api.access import AccessControl, SharedTokens
from licraft.api.roles import Audience

ANY = Audience(frozenset(["client", "administers"]))
ADMIN = Audience(frozenset(["administers"]))
CONTROL = AccessControl(
    SharedTokens(admin=frozenset(["adm", "adm-old"]), client=frozenset(["cli"]))
)


@pytest.mark.parametrize(
    ("header", "status_any", "status_admin"),
    [
        (None, 401, 401),
        (b"", 401, 401),
        (b"Bearer", 401, 401),
        (b"Bearer ", 401, 401),
        (b"cli", 401, 401),
        (b"Bearer cl", 401, 401),
        (b"Bearer clix", 401, 401),
        (b"Bearer CLI", 401, 401),
        (b"Basic cli", 401, 401),
        (b"Bearer cli adm", 401, 401),
        (b"Bearer \xff", 401, 401),
        (b"Bearer cli", None, 403),
        (b"bearer  cli ", None, 403),
        (b"Bearer adm", None, None),
        (b"BEARER adm-old", None, None),
    ],
)
def test_authorization_header_decides_which_endpoints_are_allowed(header, status_any, status_admin):
    for access, status in [(ANY, status_any), (ADMIN, status_admin)]:
        refused = CONTROL.check_access(access, CONTROL.authenticate(header))
        assert (refused.status if refused else None) == status
        if refused:
            assert refused.code == "not_authorized"
            assert "cli" not in refused.detail.split()


@pytest.mark.parametrize("header", [b'Bearer "cli"', b"Bearer 'adm'", b'Bearer "adm'])
def test_quotes_around_a_token_are_reported(header):
    """Environment files for services and containers do not strip quotes."""
    refused = CONTROL.check_access(ANY, CONTROL.authenticate(header))
    assert refused is not None
    assert (refused.status, "in quotes" in refused.detail) == (401, True)


def test_without_tokens_every_endpoint_is_allowed():
    control = AccessControl(None)
    assert control.check_access(ADMIN, control.authenticate(None)) is None


@pytest.mark.parametrize("token", ["", " x", "x\n", "töken"])
def test_tokens_that_no_header_can_carry(token):
    with pytest.raises(ValueError, match="access token"):
        SharedTokens.from_pair(admin="a", client=token)


def test_an_admin_token_is_needed():
    with pytest.raises(ValueError, match="admin"):
        SharedTokens(admin=frozenset(), client=frozenset(["c"]))


def test_tokens_are_kept_out_of_reprs():
    assert "secret" not in repr(SharedTokens.from_pair(admin="secret-a", client="secret-c"))
