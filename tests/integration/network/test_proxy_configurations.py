"""What the shipped nginx and HAProxy configurations resend, and what they pass through.

The servers are scripted, so that each test controls their failures and sees every request.
"""

import shutil
import ssl
import threading
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import httpx
import pytest
from support.external.proxies import PREFIX, PROXIES, LoadBalancer
from support.real.processes import wait_for

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(not all(map(shutil.which, PROXIES)), reason="needs nginx and haproxy"),
]

PATIENCE_S = 60.0
NAMES = ("alpha", "beta", "gamma")
AFFINITY_PATHS = ("/v1/authorizations", "/v1/checkouts", "/v1/checkins")
SEAT_PATHS = (*AFFINITY_PATHS, "/v1/heartbeats")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        site, name = self.server.site, self.server.name
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path in ("/readyz", "/healthz"):
            site.checks[name, self.path] += 1
            return self.send(503 if site.unready and self.path == "/readyz" else 200)
        site.requests.append(SimpleNamespace(server=name, handler=self, body=body, path=self.path))
        action = site.script.pop(0) if site.script else 200
        return action(self) if callable(action) else self.send(action)

    do_GET = do_POST = do_PUT = do_DELETE = respond

    def send(self, status):
        self.send_response(status)
        self.send_header("content-length", str(len(self.server.name)))
        self.end_headers()
        self.wfile.write(self.server.name.encode())

    def handle(self):
        with suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


def crash(handler):
    handler.close_connection = True


def hang(handler):
    """Send no response, and record when the proxy closes the connection."""
    handler.close_connection = True
    with suppress(OSError):
        handler.rfile.read(1)
    handler.server.site.abandoned.set()


@pytest.fixture(params=PROXIES)
def site(request, tmp_path):
    """A proxy and three servers, which answer with the next item of `script`, or else with 200."""
    site = SimpleNamespace(script=[], requests=[], checks=Counter(), unready=False, servers={})
    site.abandoned = threading.Event()
    for name in NAMES:
        server = site.servers[name] = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.site, server.name = site, name
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    urls = {name: f"http://127.0.0.1:{s.server_port}" for name, s in site.servers.items()}
    site.proxy = LoadBalancer(request.param, SimpleNamespace(urls=urls), tmp_path, prefix=PREFIX)
    trust = ssl.create_default_context(cafile=site.proxy.ca)
    with (
        site.proxy,
        httpx.Client(
            base_url=site.proxy.url, verify=trust, trust_env=False, timeout=PATIENCE_S
        ) as site.http,
    ):
        yield site
    print(site.proxy.log.read_text())
    for server in site.servers.values():
        server.shutdown()
        server.server_close()


def test_requests_go_round_robin_with_their_path_and_the_clients_address(site):
    forged = {"x-forwarded-for": "192.0.2.1"}
    served = [site.http.get("/v1/features/a%2Fb?x=1", headers=forged).text for _ in range(6)]

    assert Counter(served) == dict.fromkeys(NAMES, 2)
    first = site.requests[0]
    assert first.path == f"{PREFIX}/v1/features/a%2Fb?x=1"
    assert ", ".join(first.handler.headers.get_all("x-forwarded-for")) == "192.0.2.1, 127.0.0.1"
    assert len({id(request.handler) for request in site.requests}) == 3, "connections are reused"


def post_from(site, address, paths, body=b"{}"):
    """Send each request on a new connection from `address`, and return the servers that answer."""
    trust = ssl.create_default_context(cafile=site.proxy.ca)
    transport = httpx.HTTPTransport(verify=trust, local_address=address)
    headers = {"connection": "close"}
    with httpx.Client(transport=transport, headers=headers, timeout=PATIENCE_S) as http:
        responses = [http.post(site.proxy.url + path, content=body) for path in paths]
    assert {response.status_code for response in responses} == {200}
    return {response.text for response in responses}


def test_checkouts_and_checkins_from_one_address_reach_one_server(site):
    used = set()
    for number in range(2, 100):
        (server,) = post_from(site, f"127.0.0.{number}", 2 * AFFINITY_PATHS)
        used.add(server)
        if used == set(NAMES):
            return
    pytest.fail(f"all clients went to {used}")


def test_heartbeats_and_retries_avoid_a_server_that_may_be_hung(site):
    post_from(site, "127.0.0.2", AFFINITY_PATHS)

    assert post_from(site, "127.0.0.2", 3 * ["/v1/heartbeats"]) == set(NAMES)
    for body in b'{"feature":"cad","retry":true}', b'{"retry": true, "wait": 40}':
        for path in "/v1/authorizations", "/v1/checkouts":
            assert post_from(site, "127.0.0.2", 3 * [path], body) == set(NAMES)


def test_a_client_moves_to_one_other_server_when_its_own_fails(site):
    (own,) = post_from(site, "127.0.0.2", AFFINITY_PATHS)
    site.script[:] = [503]

    (other,) = post_from(site, "127.0.0.2", ["/v1/checkouts"])

    assert other != own
    # After 5 s, nginx tries the first server again.
    assert post_from(site, "127.0.0.2", 2 * AFFINITY_PATHS) <= {other, own}


@pytest.mark.parametrize("failure", [503, crash])
def test_seat_requests_go_to_the_next_server_after_a_failure(site, failure):
    for path in SEAT_PATHS:
        site.script[:], site.requests[:] = [failure], []

        assert site.http.post(path, content=b'{"wait":0.0}').status_code == 200

        assert [request.body for request in site.requests] == [b'{"wait":0.0}'] * 2


@pytest.mark.parametrize("failure", [503, crash])
def test_an_administrators_change_is_never_resent(site, failure):
    changes = ("POST", "/v1/feature-changes"), ("PUT", "/v1/policy"), ("DELETE", "/v1/servers/x")
    for method, path in changes:
        site.script[:], site.requests[:] = [failure], []
        body = b"" if method == "DELETE" else b"{}"

        with suppress(httpx.TransportError):
            assert site.http.request(method, path, content=body).status_code in (502, 503)

        assert [(r.handler.command, r.body) for r in site.requests] == [(method, body)]


def test_a_refused_connection_is_hidden_from_clients(site):
    site.servers["beta"].shutdown()
    site.servers["beta"].server_close()

    for path in ("/v1/feature-changes", *SEAT_PATHS):
        assert {site.http.post(path, content=b"{}").status_code for _ in NAMES} == {200}


def test_requests_get_through_while_no_server_is_ready(site):
    site.unready = True
    if site.proxy.kind == "haproxy":
        down = "backend licraft_ready has no server available"
        wait_for(lambda: down in site.proxy.log.read_text(), PATIENCE_S, "all checks fail")
    site.script[:] = [503] * 20
    for _ in range(3):  # After the first request, nginx considers all servers failed.
        refused = site.http.post("/v1/authorizations", content=b"{}")
        assert refused.status_code == 503
        assert refused.text in NAMES, "the client gets a server's explanation"

    site.script.clear()
    assert site.http.post("/v1/heartbeats", content=b"{}").status_code == 200
    assert site.http.post("/v1/servers/alpha/undrain", content=b"{}").status_code == 200


def test_a_waiting_checkout_is_neither_cut_nor_resent(site):
    def drain_later(handler):
        threading.Event().wait(4.5)  # Longer than any of the proxies' short timeouts.
        handler.send(503)

    site.script[:] = [drain_later]

    response = site.http.post("/v1/authorizations", content=b'{"feature":"cad","wait":40.0}')

    assert (response.status_code, response.text) == (503, site.requests[0].server)
    assert len(site.requests) == 1


def test_a_waiting_checkout_ends_when_its_client_disconnects(site):
    site.script[:] = [hang]
    with pytest.raises(httpx.ReadTimeout):
        site.http.post(
            "/v1/authorizations", content=b'{"wait":40}', timeout=httpx.Timeout(PATIENCE_S, read=1)
        )

    assert site.abandoned.wait(PATIENCE_S / 2)  # The proxy's own timeout is 60 s.


def test_large_uploads_pass(site):
    backup = bytes(5 << 20)
    for method, path in ("PUT", "/v1/saved"), ("POST", "/v1/saved/preview"):
        assert site.http.request(method, path, content=backup).status_code == 200
        assert len(site.requests[-1].body) == len(backup)
