"""The load generator sends the requests and access patterns that the benchmarks describe."""

import json
import shutil
import socketserver
import threading
from collections import Counter
from contextlib import ExitStack
from dataclasses import replace

import msgspec
import pytest

from benchmarks.checkout_kinds import KINDS
from benchmarks.support.load_generator import run_load
from benchmarks.support.systems import Endpoint
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.license_proofs import parse_vendor_fingerprints, proof_version

pytestmark = [
    pytest.mark.gate,
    pytest.mark.real_time,
    pytest.mark.skipif(shutil.which("go") is None, reason="needs Go"),
]

_USERS = 12
_VENDOR = "0123456789abcdef"
_RESPONSE = b'{"token":"t","proof":{"signature":"s","code":"c"},"unknown":[]}'


class _RecordingHandler(socketserver.StreamRequestHandler):
    """Grants every checkout, and records its body together with the server's number."""

    def handle(self):
        while request_line := self.rfile.readline():
            headers = dict(line.split(b": ") for line in iter(self.rfile.readline, b"\r\n"))
            body = self.rfile.read(int(headers[b"Content-Length"]))
            is_checkout = b"/v1/authorizations" in request_line
            if is_checkout:
                self.server.checkouts.append((self.server.number, json.loads(body)))
                self.server.sources.add((json.loads(body)["client"]["user"], self.client_address))
            head = b"HTTP/1.1 %d OK\r\nContent-Length: %d\r\n\r\n"
            self.wfile.write(head % (201 if is_checkout else 200, len(_RESPONSE)) + _RESPONSE)


def _record_checkouts(kind, sources=None, *, only_warm_up=False):
    """Run one kind of checkout against three mock servers. Server 0 is the leader."""
    checkouts, addresses = [], []
    with ExitStack() as stack:
        for number in range(3):
            server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), _RecordingHandler)
            stack.enter_context(server)
            server.number, server.checkouts = number, checkouts
            server.sources = set() if sources is None else sources
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            addresses.append(f"127.0.0.1:{server.server_address[1]}")
        served = Endpoint(addresses[0], (), followers=tuple(addresses[1:]), vendor=_VENDOR)
        workload = replace(KINDS[kind].workload, users=_USERS)
        if only_warm_up:
            run_load("licraft", served, 3, 0.0, workload=workload, warm_up=True)
            return checkouts
        # Enough checkouts that a user is missed by chance less than once in a billion runs.
        while len(checkouts) < 30 * _USERS:
            assert run_load("licraft", served, 3, 0.1, workload=workload).errors == 0
    return checkouts


@pytest.mark.parametrize(
    ("kind", "servers", "roams"),
    [
        ("limit-leader", {0}, False),
        ("limit-follower", {1}, False),
        ("limit-sticky", {0, 1, 2}, False),
        ("limit-random", {0, 1, 2}, True),
    ],
)
def test_users_reach_the_servers_of_their_access_pattern(kind, servers, roams):
    visits = {(server, body["client"]["user"]) for server, body in _record_checkouts(kind)}
    users = {user for _, user in visits}
    assert {server for server, _ in visits} == servers
    assert len(users) <= _USERS
    assert (len(visits) > len(users)) is roams


def test_behind_a_proxy_each_user_has_an_address_of_their_own():
    sources = set()
    _record_checkouts("limit-nginx", sources)
    pairs = {(user, host) for user, (host, _) in sources}
    assert len(pairs) == len({host for _, host in pairs}) == _USERS


@pytest.mark.parametrize("kind", ["limit-leader", "limit-sticky", "limit-nginx"])
def test_a_warm_up_reaches_every_user_however_short_its_time(kind, monkeypatch):
    monkeypatch.setattr("benchmarks.support.load_generator._WARM_UP_S", 0)
    checkouts = _record_checkouts(kind, only_warm_up=True)
    visits = Counter((server, body["client"]["user"]) for server, body in checkouts)
    assert list(visits.values()) == [2] * _USERS


def test_a_new_user_is_never_seen_again():
    clients = [body["client"] for _, body in _record_checkouts("limit-new")]
    for field in ("id", "user", "host"):
        assert len({client[field] for client in clients}) == len(clients)


def test_a_request_has_the_fields_of_the_python_client_and_a_fresh_id_and_nonce():
    bodies = [body for _, body in _record_checkouts("limit-proof")]
    assert msgspec.to_builtins(msgspec.convert(bodies[0], CheckoutRequest)) == bodies[0]
    assert proof_version(bodies[0]["nonce"]) == 4
    assert parse_vendor_fingerprints(bodies[0]["nonce"]) == (_VENDOR,)
    assert len({body["id"] for body in bodies}) == len(bodies)
    assert len({body["nonce"] for body in bodies}) == len(bodies)
    assert len({body["client"]["user"] for body in bodies}) == _USERS
