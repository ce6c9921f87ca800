"""Clients distinguish the licensed pool from a server that has copied everything except the pool
key.
"""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date

import httpx
import pytest
from integration.helpers.client_fakes import FakePool, Reply
from support.real.bound_licenses import bound_code, install, license_request, vendor_key
from support.real.bound_licenses import pool_fixture as pool_fixture
from support.real.event_streams import events
from support.real.processes import wait_for

from licraft.client import Client, NotProved, SeatState
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import public_text, write_keys
from licraft.licensing.license_file import write_license_file
from licraft.server.consensus.pool_key import PoolKey

pytest_plugins = ["support.real.pool_fixtures"]

TTL_S = 6.0  # of the pools that tests make
GRANT, BEAT, CHECKIN = "/v1/authorizations", "/v1/heartbeats", "/v1/checkins"


def test_proved_seat_is_renewed_and_survives_the_loss_of_its_server(pool):
    first, second = pool.followers()
    urls = [pool.urls[first], pool.urls[second], pool.urls[pool.leader()]]
    with Client(urls, pool.client, vendor_key=vendor_key(pool)) as client:
        seat = client.checkout("cad", count=2)
        assert seat.server == first
        pool.kill(first)  # The seat moves to another server, again with proofs.
        wait_for(lambda: seat.server != first and seat.state is SeatState.HELD, 20, "it moved")


def test_client_reads_the_license_terms_set_by_the_vendor(make_pool):
    pool = make_pool()
    name = pool.leader()
    terms = {"expires": date(2099, 12, 31), "version": "2026.1", "options": {"cores": "64"}}
    key = license_request(pool, name)["pool_key"]
    code = make_code(pool.vendor, feature="cad", count=5, pool_key=key, **terms)
    install(pool, code, sequence=1, at=name)
    with Client([pool.urls[name]], pool.client) as client, client.checkout("cad") as seat:
        assert (seat.version, seat.options, seat.expires) == ("2026.1", {"cores": "64"}, None)
    with (
        Client([pool.urls[name]], pool.client, vendor_key=vendor_key(pool)) as client,
        client.checkout("cad") as seat,
    ):
        assert (seat.version, seat.options) == ("2026.1", {"cores": "64"})
        assert seat.expires == "2099-12-31"


def test_seat_granted_after_a_long_wait_is_renewed_with_a_proof(pool):
    name = pool.leader()
    with (
        Client([pool.urls[name]], pool.client) as holder,
        Client([pool.urls[name]], pool.client, vendor_key=vendor_key(pool)) as client,
    ):
        full = holder.checkout("cad", count=30, wait=5)
        began_s = time.monotonic()
        with ThreadPoolExecutor() as waiting:
            granted = waiting.submit(client.checkout, "cad", 1, 20.0)
            wait_for(lambda: time.monotonic() > began_s + TTL_S / 3 + 0.5, 20, "a heartbeat's time")
            assert full.checkin()
            assert granted.result(20).valid


def test_unbound_code_gives_no_proof_and_the_seat_is_checked_in(pool):
    name = pool.leader()
    with (
        events(pool, name, kind="returned,expired", feature="cam") as ended,
        Client([pool.urls[name]], pool.client, vendor_key=vendor_key(pool)) as client,
    ):
        with pytest.raises(NotProved, match="licraft license request"):
            client.checkout("cam")
        assert next(ended)["kind"] == "returned"
        assert pool.feature(name, "cam")["in_use"] == 0
    with Client([pool.urls[name]], pool.client) as client:
        assert client.checkout("cam").valid  # A client that requests no proof still gets the seat.


def test_codes_for_another_pool_s_key_grant_nothing_here(pool):
    name = pool.followers()[0]
    other = bound_code(pool, PoolKey("77" * 32).public, "sim")
    install(
        pool, bound_code(pool, license_request(pool, name)["pool_key"]), other, sequence=2, at=name
    )
    pool.grant(name, "cad")
    refused = pool.checkout(name, "sim")
    assert (refused.status, refused.code) == (403, "not_licensed")
    statuses = {c["feature"]: c["status"] for c in pool.get(name, "/v1/license")["codes"]}
    assert statuses == {"cad": "valid", "sim": "other_pool"}


def test_a_binding_to_another_key_is_named_as_the_cause_of_lost_seats(pool, tmp_path):
    code = read_code(bound_code(pool, PoolKey("77" * 32).public), [pool.vendor.public])
    file = tmp_path / "new.lic"
    file.write_text(write_license_file(None, 99, [code]))
    compared = pool.licraft("license", "diff", str(file)).stdout
    assert f"cad: code {code.id} is bound to the key of another pool" in compared
    assert f"{code.pool_key[:8]}..." in compared
    installed = pool.licraft("license", "install", str(file), "--force", "--yes").stderr
    assert "cad is bound to the key of another pool: 30 seats cannot be used" in installed


def test_every_server_reports_the_same_pool_key_even_after_a_restart(pool):
    told = {name: license_request(pool, name) for name in pool.names}
    assert len({json.dumps(answer) for answer in told.values()}) == 1
    pool.stop(*pool.names)
    pool.start()
    pool.wait_ready()
    assert license_request(pool, pool.names[0]) == told[pool.names[0]]


def test_vendor_rotates_its_key_while_clients_use_either_key(pool):
    """Servers read the new key from the file that they have, without a restart."""
    new = write_keys(pool.directory / "new")
    public = pool.directory / "vendor.pub"
    keys = {"old": vendor_key(pool), "new": public_text(new.public)}
    keys["both"] = keys["old"] + keys["new"]
    public.write_text(keys["both"])
    for name in pool.names:
        pool.processes[name].process.send_signal(signal.SIGHUP)
    bound = license_request(pool, "alpha")["pool_key"]
    old = bound_code(pool, bound)
    replaces = [read_code(old, [pool.vendor.public]).id]
    code = make_code(new, feature="cad", count=30, pool_key=bound, replaces=replaces)
    read = [read_code(each, [pool.vendor.public, new.public]) for each in (old, code)]
    text = write_license_file(None, 2, read).encode()

    def is_installed() -> bool:
        return pool.ask("beta", "PUT", "/v1/license", content=text).status == 200

    wait_for(is_installed, 20, "beta has read the new key")
    for name in pool.names:
        wait_for(lambda name=name: pool.feature(name)["status"] == "valid", 20, "it knows the key")
        for which, key in keys.items():
            with (
                Client([pool.urls[name]], pool.client, vendor_key=key) as client,
                client.checkout("cad") as seat,
            ):
                assert seat.valid, (name, which)
    assert pool.feature("alpha")["deployed"] == 30


def test_renewals_without_a_proof_do_not_keep_a_seat(pool):
    """A server that has everything except the pool key responds in place of the pool."""
    fake = FakePool(1)
    try:
        member = fake.members[0]
        renewed = {"id": "", "status": "renewed", "ttl": 6.0}
        member.always[BEAT] = Reply(200, lambda body: {"results": [{**renewed, "id": seat.id}]})
        urls = [pool.urls[pool.leader()], member.url]
        with Client(urls, pool.client, vendor_key=vendor_key(pool)) as client:
            seat = client.checkout("cad")
            pool.kill(*pool.names)
            wait_for(lambda: bool(member.calls(BEAT)), 20, "the other server is asked")
            wait_for(lambda: seat.lost, 20, "the seat is lost")
    finally:
        fake.close()


def test_requests_without_a_nonce_get_no_proof(pool):
    name = pool.leader()
    plain = pool.grant(name)
    assert "proof" not in plain.body
    with_nonce = pool.grant(name, nonce="n" * 22)
    assert set(with_nonce.body) - set(plain.body) == {"proof"}
    beat = pool.heartbeat(name, plain["token"]).body
    assert "proof" not in beat
    too_long = httpx.post(
        f"{pool.urls[name]}{GRANT}",
        json={"feature": "cad", "nonce": "n" * 200},
        headers={"authorization": f"Bearer {pool.client}"},
        trust_env=False,
    )
    assert too_long.status_code == 400
