"""Fixtures that run a real SMTP server and a real HTTP server, and record the messages they
receive.
"""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from aiosmtpd.controller import Controller

from support.external.notifications import RecordingMailHandler
from support.network.loopback import free_ports


@pytest.fixture
def box():
    box = RecordingMailHandler()
    (box.port,) = free_ports(1)
    controller = Controller(box, hostname="127.0.0.1", port=box.port)
    controller.start()
    yield box
    controller.stop()


@pytest.fixture
def hook():
    class Hook(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            server.got.append((dict(self.headers.items()), body))
            status, text = server.respond(self, body)
            self.send_response(status)
            for name, value in server.headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_):
            pass

    server = HTTPServer(("127.0.0.1", 0), Hook)
    server.got, server.answers = [], 204
    server.headers = {"location": "/elsewhere"}
    server.respond = lambda request, body: (server.answers, "")
    server.url = f"http://127.0.0.1:{server.server_port}/hooks/licraft"
    Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()
