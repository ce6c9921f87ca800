"""The HTTP server behind the demo's buttons in the web UI. It runs in the demo's own process.

* `GET /status` returns a `DemoStatus`.
* `POST /servers/NAME/ACTION` returns one too. The actions are `kill`, `restart` and `rush`.

It listens on loopback, and accepts only requests whose `Origin` is the web UI of a demo server. No
other website can send that header. A check of `Host` rules out DNS rebinding as well.
"""

import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

import msgspec
from msgspec import Struct

from licraft.cli.demo.processes import DemoServer, ServerProcesses
from licraft.cli.demo.rush import DURATION_S, RecentRush, RushPlan, RushRunner, plan_rush
from licraft.client import Client, LicraftError
from licraft.config.demo import CONTROLS_HOST
from licraft.util.plurals import format_count

_ACTION_PATH = re.compile(r"/servers/([^/]+)/(kill|restart|rush)")
_TIMEOUT_S = 5.0
_SHUTDOWN_POLL_S = 0.1


class DemoStatus(Struct):
    """What the web UI shows about the demo."""

    running: dict[str, bool]
    """Whether each server's process runs, in priority order."""
    rush: RushPlan | None
    rush_s: float
    has_simulated_usage: bool
    recent_rush: RecentRush | None


class ControlError(Exception):
    """A request that is rejected, with its HTTP status."""

    def __init__(self, status: HTTPStatus, detail: str) -> None:
        super().__init__(detail)
        self.status = status


class DemoControls:
    """Performs a visitor's actions on the pool's servers, one at a time."""

    def __init__(
        self,
        servers: Sequence[DemoServer],
        processes: ServerProcesses,
        rushes: RushRunner,
        report: Callable[[str], None],
        *,
        has_simulated_usage: bool,
    ) -> None:
        self._urls = {server.name: server.url for server in servers}
        self._processes = processes
        self._rushes = rushes
        self._report = report
        self._has_simulated_usage = has_simulated_usage
        self._lock = threading.Lock()
        ports = [server.settings.api.listen.port for server in servers]
        self.origins = {
            f"http://{host}:{port}".removesuffix(":80")
            for host in (CONTROLS_HOST, "localhost")
            for port in ports
        }

    def describe(self) -> DemoStatus:
        """Return the demo's current status."""
        running = {name: self._processes.is_running(name) for name in self._urls}
        rushes = self._rushes
        return DemoStatus(
            running, rushes.current, DURATION_S, self._has_simulated_usage, rushes.recent
        )

    def perform(self, action: str, name: str) -> None:
        """Kill, restart or rush the server `name`. Raise ControlError if that is not possible."""
        if name not in self._urls:
            raise ControlError(HTTPStatus.NOT_FOUND, "the demo has no such server")
        with self._lock:
            if action == "kill":
                self._processes.kill(name)
            elif action == "restart":
                self._processes.request_restart(name)
            else:
                self._start_rush(name)

    def _start_rush(self, name: str) -> None:
        reject = partial(ControlError, HTTPStatus.CONFLICT)
        if self._rushes.current is not None:
            raise reject("another rush is in progress: wait until it ends")
        try:
            with Client([self._urls[name]], read_timeout_s=_TIMEOUT_S, proxy="") as client:
                state = client.pool().state
                features = client.features()
        except LicraftError:
            raise reject(f"{name} is not responding: try again when it is up") from None
        if state != "serving":
            raise reject(f"{name} is not granting seats now: try again when it is")
        others = [other for other in self._urls if other != name]
        plan = plan_rush(name, features, set(filter(self._processes.is_running, others)))
        if plan is None:
            raise reject("no other server has unused seats to lend: try again later")
        self._rushes.start(plan, [self._urls[each] for each in (name, *others)])
        seats = format_count(plan.seats, "seat")
        self._report(f"a rush of users requests {seats} of {plan.feature} from {name}")


class ControlServer(ThreadingTCPServer):
    """Has a free loopback port from the start, so that the pool's servers can be given it."""

    daemon_threads = True
    controls: DemoControls

    def __init__(self) -> None:
        super().__init__((CONTROLS_HOST, 0), _RequestHandler)
        self.port = self.server_address[1]

    @contextmanager
    def serve(self, controls: DemoControls) -> Iterator[None]:
        """Handle requests in the background."""
        self.controls = controls
        thread = threading.Thread(
            target=self.serve_forever, args=(_SHUTDOWN_POLL_S,), name="demo controls"
        )
        thread.start()
        try:
            yield
        finally:
            self.shutdown()
            thread.join()


class _RequestHandler(BaseHTTPRequestHandler):
    server: ControlServer
    timeout = _TIMEOUT_S

    def handle(self) -> None:
        with suppress(ConnectionError):  # The browser has closed the page.
            super().handle()

    def do_GET(self) -> None:
        self._respond()

    def do_POST(self) -> None:
        self._respond()

    def log_message(self, format: str, *args: Any) -> None:
        """Keep requests out of the demo's output."""

    def _respond(self) -> None:
        origin = self.headers.get("Origin", "")
        is_own_page = origin in self.server.controls.origins
        status = HTTPStatus.OK
        try:
            if not is_own_page or self.headers["Host"] != f"{CONTROLS_HOST}:{self.server.port}":
                raise ControlError(HTTPStatus.FORBIDDEN, "only the demo's web UI may control it")
            body = msgspec.json.encode(self._route())
        except ControlError as error:
            status = error.status
            body = msgspec.json.encode({"detail": str(error)})
        self.send_response(status)
        if is_own_page:
            self.send_header("Access-Control-Allow-Origin", origin)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def _route(self) -> DemoStatus:
        controls = self.server.controls
        if self.command == "POST" and (match := _ACTION_PATH.fullmatch(self.path)):
            controls.perform(match[2], match[1])
        elif (self.command, self.path) != ("GET", "/status"):
            raise ControlError(HTTPStatus.NOT_FOUND, "the demo has no such control")
        return controls.describe()
