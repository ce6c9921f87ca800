"""The blocking HTTP client of `report`, `pool save`, `notify` and `deploy`."""

import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from licraft.cli.common.connection.plain_http import PlainHttp

HTTP = PlainHttp(ssl.create_default_context, 30.0, 30.0)


class ScriptedHandler(BaseHTTPRequestHandler):
    """Responds with the server's next status. The status 0 closes the connection instead."""

    def do_GET(self):
        self.server.requests.append((self.path, self.headers["proxy-authorization"]))
        if status := self.server.statuses.pop(0):
            self.send_response_only(status)
            self.end_headers()

    def do_POST(self):
        self.do_GET()


@pytest.fixture
def server(monkeypatch):
    monkeypatch.delenv("LICRAFT_PROXY", raising=False)
    with HTTPServer(("127.0.0.1", 0), ScriptedHandler) as started:
        started.requests, started.url = [], f"http://127.0.0.1:{started.server_port}"
        thread = threading.Thread(target=started.serve_forever, args=(0.01,))
        thread.start()
        yield started
        started.shutdown()
        thread.join()


@pytest.mark.parametrize(
    ("method", "statuses"),
    [("GET", [502, 0, 504, 200]), ("GET", [503] * 4), ("GET", [500]), ("POST", [502])],
)
def test_only_a_get_is_repeated_and_only_a_few_times(server, method, statuses):
    server.statuses = [*statuses, 204]
    with HTTP.open(method, f"{server.url}/licenses", "/v1/usage", None) as response:
        assert response.status == statuses[-1]
    assert server.requests == [("/licenses/v1/usage", None)] * len(statuses)


def test_licraft_proxy_is_used(server, monkeypatch):
    server.statuses = [200]
    monkeypatch.setenv("LICRAFT_PROXY", server.url.replace("//", "//ann:secret@"))
    with HTTP.open("GET", "http://127.0.0.1:9/licenses", "/v1/usage", None):
        assert server.requests == [
            ("http://127.0.0.1:9/licenses/v1/usage", "Basic YW5uOnNlY3JldA==")
        ]
