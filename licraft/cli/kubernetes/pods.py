"""The pods of a pool's StatefulSet: their names and addresses, and what each one reports.

A pod that has not started its server yet responds with a `WaitingPod`. This lets the other pods
distinguish a pod without data from a pod that they cannot reach.
"""

import socket
import ssl
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import TCPServer
from threading import Thread
from typing import Literal

import msgspec

from licraft.config.settings import MAX_SERVERS, TlsSettings
from licraft.schema.pool import PoolView
from licraft.schema.problems import PROBLEM_TYPE
from licraft.system.certificates import load_certificate_and_key
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.text_input import read_pem

API_PORT = 7700
PEER_PORT = 7800
POLL_S = 1.0
_TIMEOUT_S = 3.0
_MAX_BODY_BYTES = 256 * 1024

VolumeState = Literal["empty", "founding", "has_data"]
"""`founding` is an empty volume whose pod has agreed with the others to create a new pool."""


@dataclass(frozen=True, slots=True)
class StatefulSet:
    """The name of a StatefulSet, and the DNS name of its headless service.

    Each server has the name of its pod.
    """

    name: str
    domain: str
    https: bool = False
    ca: Path | None = None
    """The CA certificates for HTTPS, instead of the system's."""

    def create_tls_context(self) -> ssl.SSLContext | None:
        """Return a context with the current CA certificates, if the pods use HTTPS."""
        if not self.https:
            return None
        pem = read_pem(self.ca) if self.ca else None
        return create_outgoing_context(pem, system_cas=pem is None)

    def pod_name(self, ordinal: int) -> str:
        """Return the name of the pod with this ordinal, which counts from 0."""
        return f"{self.name}-{ordinal}"

    def ordinal(self, server: str) -> int | None:
        """Return the ordinal of a server's pod, or None if the server runs somewhere else."""
        prefix, _, number = server.rpartition("-")
        return int(number) if prefix == self.name and number.isdecimal() else None

    def host(self, ordinal: int) -> str:
        """Return a pod's DNS name."""
        return f"{self.pod_name(ordinal)}.{self.domain}"

    def api_url(self, ordinal: int) -> str:
        """Return the URL of a pod's HTTP API."""
        return f"http{'s' * self.https}://{self.host(ordinal)}:{API_PORT}"

    def peer_address(self, ordinal: int) -> str:
        """Return the address at which the other servers reach a pod."""
        return f"{self.host(ordinal)}:{PEER_PORT}"


class WaitingPod(msgspec.Struct, frozen=True):
    """The response of a pod whose server has not started.

    It extends the body of `/readyz`, and is also a `Problem`, so that clients report its `detail`.
    """

    host: str
    volume: VolumeState
    replicas: int
    """The pool size in the pod's ConfigMap. Pods receive a new value at different times."""
    detail: str = ""
    state: str = "waiting"
    ready: bool = False
    status: int = 503
    code: str = "no_quorum"
    type: str = f"{PROBLEM_TYPE}no_quorum"
    cause: str = "pod_waiting"


@dataclass(frozen=True, slots=True)
class PodStatus:
    """The result of querying one pod. If `view` and `waiting` are None, `error` says why."""

    ordinal: int
    view: PoolView | None = None
    waiting: WaitingPod | None = None
    error: str = ""
    exists: bool = True
    """False if the cluster's DNS has no record of the pod."""

    @property
    def has_no_data(self) -> bool:
        """Whether the pod has confirmed that its volume holds no server's data."""
        return self.waiting is not None and self.waiting.volume != "has_data"


def query_pods(pods: StatefulSet, token: str, skip: int | None = None) -> list[PodStatus]:
    """Query every pod that a pool can have, except for the ordinal `skip`."""
    ordinals = [ordinal for ordinal in range(MAX_SERVERS) if ordinal != skip]
    with ThreadPoolExecutor(len(ordinals)) as threads:
        return list(threads.map(lambda ordinal: query_pod(pods, ordinal, token), ordinals))


def newest_view(statuses: Iterable[PodStatus], *, with_leader: bool) -> PoolView | None:
    """Return the most recent view of the pool, optionally only from servers that have a leader."""
    views = [status.view for status in statuses if status.view is not None]
    if with_leader:
        views = [view for view in views if view.leader is not None and view.servers]
    return max(views, key=lambda view: view.applied_index, default=None)


def describe_pods(pods: StatefulSet, statuses: Sequence[PodStatus]) -> str:
    """Describe the state of some pods, for a log message."""

    def describe(status: PodStatus) -> str:
        if status.waiting is not None:
            return f"waiting, {status.waiting.volume}, {status.waiting.replicas} replicas"
        return status.error if status.view is None else status.view.state

    return ", ".join(f"{pods.pod_name(each.ordinal)} ({describe(each)})" for each in statuses)


def instance_id(view: PoolView) -> str | None:
    """Return the ID that distinguishes a pool from earlier ones with the same name and Secrets."""
    return view.instances[-1].id if view.instances else None


def query_pod(pods: StatefulSet, ordinal: int, token: str) -> PodStatus:
    """Query one pod."""
    host = pods.host(ordinal)
    try:
        # With the trailing dot, a missing name is not looked up in the search domains as well.
        with closing(HTTPConnection(f"{host}.", API_PORT, timeout=_TIMEOUT_S)) as connection:
            if context := pods.create_tls_context():
                connection.connect()
                connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
            connection.request("GET", "/v1/pool", headers={"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            body = response.read()
    except (OSError, HTTPException) as error:
        if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
            return PodStatus(ordinal, error="not in DNS", exists=False)
        return PodStatus(ordinal, error=getattr(error, "strerror", None) or str(error))
    # A cached DNS record may point to an address that now belongs to another pod.
    try:
        if response.status == HTTPStatus.OK:
            view = msgspec.json.decode(body, type=PoolView)
            if view.server == pods.pod_name(ordinal):
                return PodStatus(ordinal, view=view)
        elif (waiting := msgspec.json.decode(body, type=WaitingPod)).host == host:
            return PodStatus(ordinal, waiting=waiting)
    except msgspec.DecodeError:
        return PodStatus(ordinal, error=f"HTTP {response.status} {response.reason}")
    return PodStatus(ordinal, error="another pod has its address")


class WaitingResponder(ThreadingHTTPServer):
    """Responds on the API port until the license server starts: alive, but not ready."""

    def __init__(self, report: WaitingPod, tls: TlsSettings | None = None) -> None:
        self.report = report
        self._dual_stack = socket.has_dualstack_ipv6()
        self.address_family = socket.AF_INET6 if self._dual_stack else socket.AF_INET
        super().__init__(("", API_PORT), _WaitingHandler)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            load_certificate_and_key(context, "api.tls", tls.cert, tls.key)
            # Each connection's own thread does the handshake, so that a slow one blocks no probe.
            self.socket = context.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )

    def server_bind(self) -> None:
        """Listen on IPv4 and IPv6, without the base class's reverse DNS lookup."""
        if self._dual_stack:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        TCPServer.server_bind(self)

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Respond to requests in the background, and release the port afterward."""
        with self:
            Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()
            try:
                yield
            finally:
                self.shutdown()


class _WaitingHandler(BaseHTTPRequestHandler):
    server: WaitingResponder
    timeout = _TIMEOUT_S

    def handle(self) -> None:
        with suppress(OSError):  # The client has gone, or has failed the TLS handshake.
            super().handle()

    def do_GET(self) -> None:
        is_liveness_probe = self.path == "/healthz"
        body = msgspec.json.encode({"alive": True} if is_liveness_probe else self.server.report)
        self.send_response(HTTPStatus.OK if is_liveness_probe else HTTPStatus.SERVICE_UNAVAILABLE)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        # With a body left unread, closing the connection would reset it and lose the response.
        length = self.headers.get("Content-Length", "")
        self.rfile.read(min(int(length[:9]), _MAX_BODY_BYTES) if length.isdecimal() else 0)
        self.do_GET()

    def do_PUT(self) -> None:
        self.do_POST()

    def do_DELETE(self) -> None:
        self.do_POST()

    def log_message(self, *_: object) -> None:
        """Do not log the probes."""
