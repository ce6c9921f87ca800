"""The C client finds its pools, tokens and CAs in connection files."""

import hashlib
import json
import os
import subprocess
import time
from contextlib import ExitStack, closing
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import (
    CA_EXPIRING,
    INVALID,
    LONG_MS,
    NO_SEATS,
    NOT_LICENSED,
    UNAVAILABLE,
    EventDriver,
    take,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import kind_fixture as kind_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import NO_CURL, SOURCES, Authority, build
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply
from support.polling import wait_for
from support.real.expiring_ca import ca_expiring

from licraft.client import Client
from licraft.licensing.keys import generate, public_text
from licraft.offline.connection_file import PoolConnection, format_connection
from licraft.offline.saved_servers import list_server_urls, save_server_urls
from licraft.schema.problems import SEND_TOKEN

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

CHECKOUT = "/v1/authorizations"
HEARTBEAT = "/v1/heartbeats"
linux_only = pytest.mark.parametrize("kind", ["memory"])


def deny(code, status=409):
    return Reply(status, {"code": code, "detail": code})


def count_requests(pool, path=CHECKOUT):
    return sum(seen == path for server in pool.members for seen, _ in server.requests)


def wait_for_error(program, text):
    """On a busy machine, a request that does not wait can time out before it gets its error."""
    wait_for(lambda: text in program.take().text, 90, f"an error says: {text}")
    return program.held()


@pytest.fixture(name="install")
def install_fixture(kind, request, tmp_path, monkeypatch):
    """A function that puts a connection file in the user's license directory."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    base = tmp_path
    if kind == "windows":
        prefix = tmp_path / request.getfixturevalue("wine")[1]["WINEPREFIX"]
        [base] = prefix.glob("drive_c/users/*/AppData/Roaming")
    directory = base / "licraft/licenses"
    directory.mkdir(parents=True, exist_ok=True)

    def install(name, urls, token="secret", **more):
        file = directory / f"{name}.licraft"
        file.write_text(format_connection(PoolConnection("pool", tuple(urls), token, **more)))
        return file

    yield install
    for file in directory.iterdir():
        file.unlink()


@pytest.fixture(name="fake")
def fake_fixture():
    with ExitStack() as cleanup:
        yield lambda count=1, tls=None: cleanup.enter_context(closing(FakePool(count, tls)))


@pytest.fixture(name="two")
def two_fixture(fake, install):
    pools = fake(), fake()
    for name, pool in zip("ab", pools, strict=True):
        install(name, pool.urls, f"token-{name}")
    return pools


@pytest.fixture(name="https")
def https_fixture(fake, tmp_path):
    authority = Authority(tmp_path / "ca.crt")
    return fake(1, authority.server_context("127.0.0.1")), authority


def test_a_ca_is_trusted_only_for_the_pool_of_its_file(https, fake, install, claims, tmp_path):
    pool, authority = https
    other = fake(1, authority.server_context("127.0.0.1"))
    install("a", pool.urls, ca=ca_expiring(authority.ca, authority.now + timedelta(days=9)))
    stale = install("b", other.urls, ca=Authority(tmp_path / "old.crt").ca.cert)
    program = claims([])
    assert take(program).held
    assert program.until(CA_EXPIRING)[-1] == CA_EXPIRING
    assert "a.licraft expires on" in program.text("ca_warning")
    pool.members[0].always[CHECKOUT] = deny("unknown_feature")
    assert "not signed by the CA" in wait_for_error(program, "b.licraft: get a new copy").text
    assert other.members[0].requests == []
    assert take(claims([], LICRAFT_CONNECTION=f'"{stale}"', LICRAFT_CA=str(authority.file))).held


@pytest.mark.parametrize("kind", ["threads"])
def test_old_libcurl_trusts_the_file_and_the_system(https, install, claims, tmp_path):
    pool, authority = https
    old = str(tmp_path / "old_curl.so")
    subprocess.run(["cc", "-shared", "-fPIC", SOURCES / "tests/old_curl.c", "-o", old], check=True)
    install("a", pool.urls, ca=authority.ca.cert)
    assert take(claims([], LD_PRELOAD=old, XDG_STATE_HOME="/dev/null")).held
    install("a", pool.urls, ca=Authority(tmp_path / "other.crt").ca.cert)
    program = claims([], LD_PRELOAD=old, SYSTEM_CAS=str(authority.file))
    assert take(program).held
    assert take(program, 1).held


@linux_only
@pytest.mark.parametrize("code", ["unknown_feature", "not_licensed", "not_authorized"])
def test_the_pool_that_has_a_feature_is_found_and_remembered(two, claims, code):
    two[0].members[0].always[CHECKOUT] = deny(code)
    program = claims([])
    assert take(program).held
    before = count_requests(two[0])
    assert take(program, 1).held
    assert count_requests(two[0]) == before


@linux_only
@pytest.mark.parametrize(("step", "code"), [(deny("no_seats"), NO_SEATS), (Lose(), UNAVAILABLE)])
def test_a_pool_that_is_full_or_may_have_granted_is_final(two, claims, step, code):
    two[0].members[0].always[CHECKOUT] = step
    assert claims([]).take(wait_ms=LONG_MS if code == NO_SEATS else 0).code == code
    assert count_requests(two[1]) == 0


def test_an_unreachable_pool_does_not_use_up_the_wait(two, claims):
    two[0].members[0].stop()
    two[1].members[0].always[CHECKOUT] = deny("unknown_feature")
    program = claims([])
    program.request(wait_ms=-1)
    wait_for(lambda: count_requests(two[1]), 60, "the second pool is asked")
    two[1].members[0].always.clear()
    assert program.held().held


@linux_only
def test_settings_win_and_a_token_goes_only_to_its_pool(two, claims):
    refused = claims([], token="other").take()
    assert (refused.code, "LICRAFT_CONNECTION" in refused.text) == (INVALID, True)
    assert take(claims([], token="token-b")).held
    assert take(claims(two[1].urls)).held
    assert two[0].members[0].requests == []


@linux_only
def test_each_pool_has_its_own_crash_record(two, claims, tmp_path):
    two[0].ttl = two[1].ttl = 600
    program = claims([])
    assert take(program).held
    two[0].members[0].always[CHECKOUT] = deny("unknown_feature")
    assert program.take("sim", 1, wait_ms=LONG_MS).held
    records = [json.loads(file.read_text()) for file in tmp_path.glob("state/**/*.json")]
    found = {seat["feature"]: record["servers"] for record in records for seat in record["seats"]}
    assert found == {"cad": two[0].urls, "sim": two[1].urls}


@linux_only
@pytest.mark.soak
def test_a_hung_pool_costs_no_seat_of_another(two, claims):
    two[0].ttl = 30
    two[1].ttl = 3
    program = claims([])
    assert take(program).held
    two[0].members[0].always |= {CHECKOUT: deny("unknown_feature"), HEARTBEAT: Hang()}
    assert program.take("sim", 1, wait_ms=LONG_MS).held
    time.sleep(31)  # The timeouts at the hung pool grow until its seat expires.
    assert [program.held(seat).held for seat in (0, 1)] == [0, 1]


@linux_only
def test_errors_name_the_file_or_say_where_to_put_one(fake, install, claims):
    key = public_text(generate().public)
    for settings in ({}, {"vendor_key": key}):
        assert "connection file (.licraft) in " in claims([], **settings).take().text
    pool = fake()
    damaged = install("a", pool.urls)
    damaged.write_text(damaged.read_text()[:-40])
    for code, settings in {INVALID: {}, NOT_LICENSED: {"vendor_key": key}}.items():
        refused = claims([], **settings).take()
        assert (refused.code, "a.licraft is incomplete" in refused.text) == (code, True)
        assert "machine ID" not in refused.text
    install("b", pool.urls, admin=True)
    assert "b.licraft has an administrator's token" in claims([]).take().text
    install("b", pool.urls)
    program = claims([])
    assert take(program).held
    pool.members[0].always[CHECKOUT] = deny("not_authorized", 401)
    assert "a.licraft is incomplete" in wait_for_error(program, "b.licraft: get a new copy").text


@linux_only
def test_a_running_client_uses_the_new_token_of_the_same_pool(make_pool, fake, install, claims):
    pool = make_pool({"cad": 1}, servers=1)
    install("a", pool.urls.values(), "stale")
    program = claims([])
    assert "a.licraft: get a new copy" in take(program).text
    install("a", fake().urls, pool.client)
    assert not take(program).held
    install("a", pool.urls.values(), pool.client)
    assert take(program).held


@linux_only
def test_a_token_without_a_pool_is_sent_only_to_a_pool_that_has_it(make_pool, install, claims):
    pool = make_pool({"cad": 1}, servers=1)
    install("a", pool.urls.values(), "stale")
    assert "so it was not sent" in take(claims([], token="of-another-pool")).text
    assert take(claims([], token=pool.client)).held


@linux_only
def test_a_token_is_not_sent_to_a_server_that_cannot_check_its_fingerprint(fake, install, claims):
    pool = fake()
    pool.members[0].always[CHECKOUT] = deny("not_authorized", 401)
    install("a", pool.urls)
    assert not take(claims([], token="of-another-pool")).held
    heads = [each["_head"] for each in pool.members[0].calls(CHECKOUT)]
    assert {("fingerprint:" in head, "of-another-pool" in head) for head in heads} == {
        (True, False)
    }


@linux_only
@pytest.mark.parametrize("form", ["127.0.0.1:{}", "{}@127.0.0.1", "http://127.0.0.1:{}"])
def test_an_address_without_a_scheme_gets_the_token_only_if_it_asks_for_it(fake, claims, form):
    (server,) = fake().members
    server.plan(CHECKOUT, Reply(401, {"code": "not_authorized", "detail": SEND_TOKEN}))
    assert take(claims([form.format(server.port)], token="secret")).held == ("//" not in form)
    sent = ["Bearer secret" in request["_head"] for request in server.calls(CHECKOUT)]
    assert sent == ([True] if "//" in form else [False, True])


@linux_only
def test_a_build_without_cryptography_can_use_a_personal_token(make_pool, install, tmp_path):
    pool = make_pool({"cad": 1}, servers=1)
    install("a", pool.urls.values(), pool.client)
    with Client(pool.urls.values(), pool.admin) as client:
        personal = client.add_administrator("nightly-build", "administers").token
    command = [build(tmp_path, "tests/claims.c", NO_CURL, proofs="none")]

    def take_with(token):
        with closing(EventDriver(command, os.environ | {"LICRAFT_TOKEN": token})) as program:
            return take(program)

    assert take_with(personal).held
    assert "so it was not sent" in take_with("of-another-pool").text


@linux_only
@pytest.mark.parametrize("length", [1, 55, 56, 63, 64, 119, 120, 500])
def test_the_fingerprint_is_the_sha256_of_a_token_of_any_length(fake, install, claims, length):
    pool, token = fake(), ("0123456789" * 50)[:length]
    install("a", pool.urls)
    assert take(claims([], token=token)).held
    digest = hashlib.sha256(token.encode()).hexdigest()
    assert f"Bearer fingerprint:{digest[:8]}\r\n" in pool.members[0].calls(CHECKOUT)[0]["_head"]


def test_a_named_server_gets_the_ca_of_its_file(https, install, claims):
    pool, authority = https
    install("a", ["https://office.invalid:7700"], ca=authority.ca.cert, aliases=tuple(pool.urls))
    assert take(claims(pool.urls)).held
    assert take(claims([f"{pool.urls[0].rpartition(':')[2]}@127.0.0.1"])).held


@linux_only
def test_a_running_client_follows_its_file_to_a_new_address(fake, install, claims):
    old, new, other = fake(), fake(), fake()
    old.members[0].stop()
    install("a", old.urls)
    program = claims([])
    assert program.take().code == UNAVAILABLE
    install("a", other.urls, "of-another-pool")
    assert program.take(wait_ms=1500).code == UNAVAILABLE
    install("a", new.urls)
    assert take(program).held
    assert other.members[0].requests == []


@linux_only
def test_a_misplaced_file_is_named(fake, install, claims):
    right = install("pool", fake().urls)
    right.rename(right.parents[1] / "office.txt")
    assert "office.txt is not used: save it as" in claims([]).take().text


def test_later_programs_start_without_the_first_server(fake, install, claims):
    pool = fake(3)
    install("a", pool.urls[:1])
    assert take(claims([])).held
    pool.members[0].stop()
    assert take(claims([])).held


@linux_only
def test_the_saved_list_is_shared_with_python(fake, install, claims, tmp_path):
    pool = fake(3)
    install("a", pool.urls[:1])
    connection = PoolConnection("pool", (pool.urls[0],), "secret")
    save_server_urls(connection, pool.urls[:2])
    pool.members[0].stop()
    assert take(claims([])).held
    assert list(list_server_urls(connection)) == pool.urls
    [saved] = tmp_path.glob("state/licraft/servers/*")
    inode = saved.stat().st_ino
    assert take(claims([])).held
    assert saved.stat().st_ino == inode
    saved.chmod(0o666)
    assert claims([]).take().code == UNAVAILABLE


@linux_only
def test_online_and_offline_seats_of_two_real_pools(make_pool, fake, install, claims, tmp_path):
    bystander = fake().members[0]
    bystander.always["/v1/pool"] = Reply(200, {"pool_key": "other"})
    bystander.always |= dict.fromkeys((CHECKOUT, "/v1/offline"), deny("unknown_feature"))
    install("a", [bystander.url])
    pools = {feature: make_pool({feature: 5}, servers=1, ttl_s=60) for feature in ("cad", "sim")}
    for feature, pool in pools.items():
        install(f"b-{feature}", pool.urls.values(), "stale")
        install(feature, pool.urls.values(), pool.client)
    program = claims([])
    for seat, feature in enumerate(pools):
        assert program.take(feature, seat, wait_ms=LONG_MS).held
        for seconds in (3600, 7200):
            assert (taken := program.take_offline(feature, seconds=seconds)).code == 0, taken
    assert len(list(tmp_path.glob("offline/*.seat"))) == 2
    for marker in tmp_path.glob("offline/*.held"):
        marker.unlink()  # The next use renews the seat.

    def use_and_renew():
        with closing(claims([])) as user:
            assert (user.take("sim").held, user.text("model")) == (1, "offline")
        return list(tmp_path.glob("offline/*.held"))

    wait_for(use_and_renew, 60, "the offline seat is renewed")
    for feature, pool in pools.items():
        assert (returned := program.return_offline(feature)).code == 0, returned
        wait_for(lambda pool=pool: len(pool.holders("alpha")) == 1, 60, "one seat is left")
    assert {path for path, _ in bystander.requests} <= {*bystander.always, "/healthz"}
