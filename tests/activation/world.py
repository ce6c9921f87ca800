"""A vendor, its service and one customer's machine, in virtual time.

The commands, the service and the client are the product's. The clocks, the machine's identifiers
and the network are simulated.
"""

import asyncio
import json
import shutil
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

from support.real.activation import ActivationVendor

from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from licraft.client import AsyncClient, ClientError
from licraft.client.network.transport import NoResponse, ReceivedResponse
from licraft.offline.machine_id import read_machine

HOUR_S = 3600
DAY_S = 86_400
PC = {"name": "desk", "system": "a1" * 16, "disk": "S4EWNX0R1", "card": "3c:52:82:00:00:01"}
VM = {"name": "guest", "system": "b2" * 16}


class World:
    """It starts today at noon (UTC), which is day 0. `service` is `up`, `down` or `hung`."""

    def __init__(self, directory):
        self.vendor = ActivationVendor(directory / "vendor", "https://activate.example.com")
        self.home = directory / "home"
        self.start = datetime.now(UTC).replace(hour=12, minute=0, second=0, microsecond=0)
        self.service = "up"
        self.hardware = dict(PC)
        self.clock_error_s = 0
        self.latency_s = 0.1
        self.requests = []
        self._skipped_s = 0.0
        self._boot = 1
        self._booted_s = -HOUR_S

    @property
    def elapsed_s(self):
        return asyncio.get_running_loop().time() + self._skipped_s

    def _true_wall(self):
        return self.start.timestamp() + self.elapsed_s

    def _wall(self):
        return self._true_wall() + self.clock_error_s

    def day(self, number):
        return (self.start + timedelta(number)).date()

    @contextmanager
    def installed(self):
        def read_identifiers():
            return [(kind, value.encode()) for kind, value in self.hardware.items()]

        with ExitStack() as stack:
            for name, value in {
                "time.time": self._wall,
                "os.fsync": lambda _: None,
                "licraft.client.proofs.proof.utc_now": lambda: datetime.fromtimestamp(
                    self._wall(), UTC
                ),
                "licraft.offline.trusted_time.read_boot_id": lambda: f"boot{self._boot}",
                "licraft.offline.trusted_time.read_boot_session": str,
                "licraft.offline.fingerprint.read_identifiers": read_identifiers,
                "licraft.offline.machine_id.read_identifiers": read_identifiers,
                "licraft.client.local.activation_service.Transport": lambda *_: self,
            }.items():
                stack.enter_context(patch(name, value))
            stack.enter_context(patch.dict("os.environ", LICRAFT_OFFLINE=str(self.home)))
            stack.callback(read_machine.cache_clear)
            read_machine.cache_clear()
            yield self

    # The vendor

    def command(self, words):
        with patch("time.time", self._true_wall):
            return self.vendor.run(words).stdout.strip()

    def post(self, path, body):
        directory = self.vendor.directory
        with closing(Store(directory)) as store:
            service = ActivationService(ServiceDirectory(directory), store, self._true_wall)
            return respond(service, "POST", path, body)

    def activate_elsewhere(self, key):
        """Return the status that a second machine gets for a key."""
        fields = {"key": key, "feature": "cad", "machine": ["elsewhere"], "host": "elsewhere"}
        return self.post("/v1/activations", json.dumps(fields).encode()).status

    # The network

    async def request(self, method, url, path, body, read_timeout_s):
        self.requests.append(path)
        await asyncio.sleep(read_timeout_s if self.service == "hung" else self.latency_s)
        if self.service != "up":
            return NoResponse(url, 0.0, "no response", False)
        response = self.post(path, body)
        return ReceivedResponse(url, 0.0, response.status, response.body)

    async def close(self):
        pass

    # The machine

    def sleep(self, seconds):
        """Let time pass without running any process."""
        self._skipped_s += seconds

    async def work(self, seconds, seat):
        """Let time pass while a seat is held. Its client runs every 6 h, and near its end."""
        end_s = self.elapsed_s + seconds
        while (left_s := end_s - self.elapsed_s) > 0:
            step_s = seat.remaining / 5 if seat.valid else left_s
            self.sleep(min(left_s, 6 * HOUR_S, step_s))
            await asyncio.sleep(1.5)

    def reboot(self):
        self._boot += 1
        self._booted_s = self.elapsed_s

    def change_hardware(self, **identifiers):
        self.hardware.update(identifiers)
        read_machine.cache_clear()

    def wipe_home(self):
        shutil.rmtree(self.home)

    def open_client(self, **settings):
        settings = {"vendor_key": self.vendor.public, "host": self.hardware["name"], **settings}
        return AsyncClient(clock=lambda: self.elapsed_s - self._booted_s, **settings)

    async def call(self, method, *arguments):
        """Run a program that calls one method of the client. Return its error's text, or ""."""
        try:
            async with self.open_client() as client:
                await getattr(client, method)("cad", *arguments)
        except ClientError as error:
            return str(error)
        return ""

    def activate(self, key):
        return self.call("activate", key, self.vendor.url)

    async def run(self, hold_s=0, **terms):
        """Run the application. Return its edition, or else "stopped: " and the message."""
        try:
            async with self.open_client() as client, client.checkout("cad", **terms) as seat:
                if hold_s:
                    await asyncio.sleep(hold_s)
                return describe(seat)
        except ClientError as error:
            return f"stopped: {error}"


def describe(seat):
    if seat.valid:
        return seat.options["edition"]
    return f"stopped: {seat.lost_detail or 'paused'}"
