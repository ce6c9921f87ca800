"""Which ID tokens a server accepts, and when it fetches the provider's keys."""

import asyncio
import base64
import json
import time
from functools import partial

import pytest
from joserfc.jwk import ECKey, OctKey, RSAKey
from support.external.oidc import ROLES, list_documents, sign_token

from licraft.api import oidc
from licraft.api.access import AccessControl, SharedTokens
from licraft.api.roles import Caller
from licraft.config.settings import OidcSettings
from licraft.system.web_requests import WebRequestError, WebResponse

ISSUER = "https://login.example.com/acme"
KEY = RSAKey.generate_key(2048, {"kid": "first"})
NEXT_KEY = ECKey.generate_key("P-256", {"kid": "next"})
sign = partial(sign_token, KEY, ISSUER)


class Server:
    """A server's access control, with a provider whose documents are in memory."""

    def __init__(self, data_dir, monkeypatch):
        self.data_dir = data_dir
        self.documents = list_documents(ISSUER, KEY)
        self.fetches = 0
        self._task = None

        async def call(function, *arguments):
            return function(*arguments)

        monkeypatch.setattr(oidc, "run_in_daemon_thread", call)
        monkeypatch.setattr(oidc, "send_request", self._respond)

    def _respond(self, url, *_, **__):
        self.fetches += "well-known" in url
        if not self.documents:
            raise WebRequestError("Connection refused")
        body = self.documents.get(url.removeprefix(f"{ISSUER}/"))
        return WebResponse(200 if body else 404, body or b"", "", "")

    async def start(self, **changes):
        if self._task:
            self._task.cancel()
        settings = {"issuer": ISSUER, "client_id": "licraft", "roles": ROLES, **changes}
        self.provider = oidc.IdentityProvider(OidcSettings(**settings), self.data_dir, None)
        self._access = AccessControl(SharedTokens.from_pair("adm", "cli"))
        self._access.set_verifier(self.provider.verify_token)
        self._task = asyncio.create_task(self.provider.run())
        await asyncio.sleep(1)

    def authenticate(self, token):
        return self._access.authenticate(f"Bearer {token}".encode())

    def status(self, token):
        return getattr(self.authenticate(token), "status", 200)


@pytest.fixture
def server(tmp_path, monkeypatch):
    return Server(tmp_path, monkeypatch)


def replace_part(index, value):
    parts = sign().split(".")
    text = value if isinstance(value, str) else json.dumps(value)
    parts[index] = base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")
    return ".".join(parts)


def in_s(seconds):
    return int(time.time()) + seconds


BAD_TOKENS = {
    "unsigned": lambda: replace_part(0, {"alg": "none"}).rpartition(".")[0] + ".",
    "no signature": lambda: replace_part(2, ""),
    "wrong key": lambda: sign_token(RSAKey.generate_key(2048, {"kid": "first"}), ISSUER),
    "wrong type of key": lambda: sign_token(NEXT_KEY, ISSUER, {"kid": "first"}),
    "HMAC": lambda: sign_token(
        OctKey.import_key(KEY.as_dict()["n"], {"kid": "first"}), ISSUER, {"alg": "HS256"}
    ),
    "another algorithm": lambda: sign({"alg": "RS512"}),
    "changed claims": lambda: replace_part(1, {"sub": "other"}),
    "another audience": lambda: sign(aud="wiki"),
    "a longer audience": lambda: sign(aud="licraft-test"),
    "another application": lambda: sign(aud=["wiki", "licraft"], azp="wiki"),
    "another issuer": lambda: sign(iss=f"{ISSUER}2"),
    "just expired": lambda: sign(exp=in_s(0)),
    "long expired": lambda: sign(exp=in_s(-3600)),
    "expiry is text": lambda: sign(exp="never"),
    "not yet valid": lambda: sign(nbf=in_s(600)),
    "issued later": lambda: sign(iat=in_s(600)),
    "oversized": lambda: sign(filler="x" * 20_000),
    "empty subject": lambda: sign(sub=""),
    **{f"no {name}": partial(sign, **{name: None}) for name in ("iss", "aud", "exp", "sub")},
    "no algorithm": lambda: replace_part(0, {"kid": "first"}),
    "algorithm is a list": lambda: replace_part(0, {"alg": ["RS256"]}),
    "key ID is a list": lambda: replace_part(0, {"alg": "RS256", "kid": ["x"]}),
    "unknown critical header": lambda: replace_part(0, {"alg": "RS256", "crit": ["x"], "x": 1}),
    "critical header is a number": lambda: replace_part(0, {"alg": "RS256", "crit": 1}),
    "header is not JSON": lambda: replace_part(0, '{"alg'),
    "five parts": lambda: f"{sign()}.a.b",
    "one part": lambda: "eyJhbGciOi",
    "not ASCII": lambda: f"{sign()}é",
}


@pytest.mark.parametrize("name", BAD_TOKENS)
async def test_a_bad_token_is_refused_without_a_fetch(server, name):
    await server.start()
    assert server.status(BAD_TOKENS[name]()) == 401
    await asyncio.sleep(60)
    assert server.fetches == 1


async def test_a_token_names_the_person_and_its_end(server):
    await server.start()
    end = in_s(60)
    token = sign(exp=end, nbf=in_s(200), aud=["licraft", "wiki"], azp="licraft")
    assert server.authenticate(token) == Caller("administers", "erika", "u-17", end)
    assert server.authenticate(sign(preferred_username="a\nb")).name == "a b"
    assert server.authenticate(sign(preferred_username=None)).name == "u-17"
    assert server.status(sign(groups=[*(f"{n:036}" for n in range(199)), "admins"])) == 200


@pytest.mark.parametrize(
    ("claim", "values", "role"),
    [
        ("groups", {"groups": ["leads", "desk", "admins"]}, "administers"),
        ("groups", {"groups": ["leads", "desk"]}, "helpdesk"),
        ("groups", {"groups": "leads"}, "reads"),
        ("groups", {"groups": "not-admins-either"}, None),
        ("groups", {"groups": ["Admins", ["admins"]]}, None),
        ("groups", {"groups": {"admins": False}}, None),
        ("groups", {"groups": None}, None),
        ("sub", {"sub": "desk"}, "helpdesk"),
        ("email", {"email": "admins", "email_verified": True}, "administers"),
        ("email", {"email": "admins", "email_verified": False}, None),
        ("email", {"email": "admins"}, None),
    ],
)
async def test_only_a_whole_value_gives_a_role(server, claim, values, role):
    await server.start(claim=claim)
    caller = server.authenticate(sign(**values))
    if role:
        assert caller.role == role
    else:
        assert caller.status == 403
        assert caller.detail.startswith("erika has no role in this pool")
        assert caller.detail.endswith("contact your license administrator")


async def test_a_new_key_is_fetched_and_a_withdrawn_one_is_refused(server):
    await server.start()
    server.documents = list_documents(ISSUER, NEXT_KEY)
    new = sign_token(NEXT_KEY, ISSUER)
    assert (server.status(new), server.authenticate(new).cause) == (503, "signing_key_unknown")
    await asyncio.sleep(oidc.MIN_FETCH_INTERVAL_S)
    assert (server.status(new), server.status(sign())) == (200, 503)
    await asyncio.sleep(oidc.MIN_FETCH_INTERVAL_S)
    assert server.status(sign()) == 401


async def test_unknown_keys_cause_one_fetch_in_ten_seconds(server):
    await server.start()
    for number in range(1200):
        assert server.status(sign_token(NEXT_KEY, ISSUER, {"kid": str(number)})) == 503
        await asyncio.sleep(0.05)
    assert server.fetches == 7


async def test_keys_are_fetched_every_hour(server):
    await server.start()
    server.documents = list_documents(ISSUER, NEXT_KEY)
    await asyncio.sleep(3700)
    assert (server.fetches, server.status(sign_token(NEXT_KEY, ISSUER))) == (2, 200)


async def test_saved_keys_serve_a_restart_during_an_outage_but_no_other_issuer(server):
    await server.start()
    server.documents = {}
    await server.start()
    assert server.status(sign()) == 200
    assert [alert.code for alert in server.provider.list_alerts()] == ["oidc_provider_failing"]
    await server.start(issuer=f"{ISSUER}2")
    assert server.status(sign(iss=f"{ISSUER}2")) == 503
    (server.data_dir / oidc.KEYS_FILE).write_text("{")
    await server.start()
    assert (server.status(sign()), server.status("adm")) == (503, 200)
    server.documents = list_documents(ISSUER, KEY)
    await asyncio.sleep(80)
    assert (server.status(sign()), server.provider.list_alerts()) == (200, [])


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        (list_documents(ISSUER, KEY, **{"jwks_uri": "http://127.0.0.1/keys"}), "https:// address"),
        (list_documents(f"{ISSUER}/", KEY), f"the provider calls itself {ISSUER}/"),
        ({".well-known/openid-configuration": None}, "status 404: check `oidc.issuer`"),
        ({".well-known/openid-configuration": b"<html>"}, "is not valid OpenID Connect"),
        ({"keys": b'{"keys": []}'}, "keys is not valid"),
        ({"keys": b'{"keys": [1]}'}, "keys is not valid"),
        ({"keys": b"[]"}, "keys is not valid"),
    ],
)
async def test_a_wrong_provider_is_explained_and_the_keys_are_kept(server, changes, text):
    await server.start()
    server.documents |= changes
    await asyncio.sleep(3700)
    (alert,) = server.provider.list_alerts()
    assert text in alert.text
    assert server.status(sign()) == 200
