"""A vendor whose activation service is called in this process, with a clock that can be moved."""

import json
import shutil
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode

from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from licraft.offline.ticket import parse_ticket
from support.real.activation import ActivationVendor

DAY_S = 86_400


def day(offset):
    return datetime.now(UTC).date() + timedelta(offset)


class Shop(ActivationVendor):
    """Each request opens the database, so that a test can replace it."""

    ahead_s = 0
    token = ""

    def request(self, path, body=b"", method="POST", authorization=""):
        with closing(Store(self.directory, 0.05)) as store:
            directory = ServiceDirectory(self.directory)
            service = ActivationService(directory, store, lambda: time.time() + self.ahead_s)
            return respond(service, method, path, body, authorization)

    def post(self, path, **fields):
        """Return a ticket, None for an empty response, or an error's code and text."""
        response = self.request(path, json.dumps(fields).encode())
        body = json.loads(response.body or "null")
        if response.status >= 400:
            return f"{body['code']}: {body['detail']}"
        return body and parse_ticket(body["ticket"])[0]

    def activate(self, key, host, feature="cad"):
        machine = [f"disk-{host.encode().hex()[:20]}"]
        return self.post("/v1/activations", key=key, feature=feature, machine=machine, host=host)

    def renew(self, ticket, **changes):
        fields = {"key": ticket.key, "machine": ticket.machine} | changes
        return self.post(f"/v1/offline/{ticket.id}/renewal", **fields)

    def deactivate(self, ticket):
        return self.post(f"/v1/offline/{ticket.id}/return", key=ticket.key)

    def submit(self, **fields):
        return self.request("/", urlencode(fields).encode()).body.decode()

    def send(self, route, status=200, **fields):
        """Return the response to a request of the shop API."""
        self.token = self.token or self.run("token").stdout.strip()
        body = json.dumps(fields).encode()
        response = self.request(f"/v1/{route}", body, authorization=f"Bearer {self.token}")
        assert status in (None, response.status), response.body
        return json.loads(response.body)

    def show(self, order):
        return json.loads(self.run(f"list {order} --json").stdout)["sales"][0]

    def back_up(self):
        self.run(f"backup {self.directory.with_name('backup')}")

    def restore(self):
        shutil.rmtree(self.directory)
        self.directory.with_name("backup").rename(self.directory)
