"""Start a licraft pool or an etcd cluster as real processes on loopback, for benchmarking.

All files are in a temporary directory, and every process stops when its context manager exits.
"""

import json
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import httpx

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey, write_keys
from licraft.licensing.license_file import write_license_file
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.provisioning.pool_files import (
    PEER_PORT_OFFSET,
    PlannedPool,
    PlannedServer,
    plan_local_servers,
    write_new_pool_files,
)
from licraft.server.consensus.pool_key import PoolKey

FEATURE = "cad"
LIMITED_FEATURE = "sim"
USER_LIMIT = 2
UNITS = "units"
UNIT_COUNT = 100_000
PRICE = 5
FIXED_PRICE_PRODUCT = "solve"
LEVELED_PRODUCT = "mesh"
POOL = "bench"
SEATS = 1000
READY_WITHIN_S = 120.0
_LOG_BYTES = 1500


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A running system under test: its client address, server process IDs and access token.

    `ca` is the CA certificate if the system uses TLS. A licraft pool also has the addresses of its
    `followers`, and the fingerprint of the `vendor` key.
    """

    address: str
    pids: tuple[int, ...]
    token: str = field(default="", repr=False)
    ca: Path | None = None
    followers: tuple[str, ...] = ()
    vendor: str = ""


@dataclass(frozen=True, slots=True)
class PoolSetup:
    """What a pool has in addition to access tokens.

    With `proofs`, the license codes are bound to the pool's key. If `user_limit` is not 0, a policy
    allows each user that many seats of `LIMITED_FEATURE`, and has no rule for other features.
    With `prices`, `FIXED_PRICE_PRODUCT` and `LEVELED_PRODUCT` each cost `PRICE` seats of `UNITS`.
    With `is_proxied`, the servers trust a proxy on 127.0.0.1 to name the clients' addresses.
    """

    https: bool = False
    proofs: bool = False
    user_limit: int = 0
    prices: bool = False
    is_proxied: bool = False
    program: tuple[str, ...] = (sys.executable, "-m", "licraft")


PLAIN = PoolSetup()
PRODUCTION = PoolSetup(https=True, proofs=True, user_limit=USER_LIMIT)


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The files of a CA certificate, and of a certificate and key for 127.0.0.1."""

    ca: Path
    cert: Path
    key: Path


class ServerProcess:
    """One server process, which can be killed and restarted."""

    def __init__(self, command: Sequence[str], log: Path, environ: Mapping[str, str]) -> None:
        self._command = command
        self._log = log
        self._environ = environ
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process ID, or 0 if the process has not been started."""
        return self._process.pid if self._process is not None else 0

    def start(self, prefix: Sequence[str] = ()) -> None:
        """Start the process, through the command `prefix` if given; its output goes to the log."""
        with self._log.open("ab") as output:
            self._process = subprocess.Popen(
                [*prefix, *self._command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=dict(self._environ),
            )

    def freeze(self) -> None:
        """Send SIGSTOP. The connections stay open but unresponsive, as when a machine dies."""
        if self._process is not None:
            self._process.send_signal(signal.SIGSTOP)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def terminate(self) -> None:
        """Send SIGTERM, then SIGKILL if the process has not exited after 10 s."""
        if self._process is None:
            return
        self._process.terminate()
        try:
            self._process.wait(timeout=10)
        except subprocess.TimeoutExpired:
            self.kill()

    def log_tail(self) -> str:
        """Return the end of the process's log."""
        text = self._log.read_bytes()[-_LOG_BYTES:].decode("utf-8", "replace")
        return f"-- {self._log.name}\n{text}"


@dataclass(frozen=True, slots=True)
class Cluster:
    """A group of server processes by name, with their API URLs."""

    nodes: Mapping[str, ServerProcess]
    urls: Mapping[str, str]
    folder: Path
    client_token: str = field(default="", repr=False)
    admin_token: str = field(default="", repr=False)
    vendor: VendorPrivateKey | None = field(default=None, repr=False)
    ca: Path | None = None

    def open_http_client(self, token: str = "") -> httpx.Client:
        """Return an HTTP client that trusts the cluster's CA, by default with the client token."""
        token = token or self.client_token
        return httpx.Client(
            headers={"Authorization": f"Bearer {token}"} if token else {},
            verify=ssl.create_default_context(cafile=self.ca) if self.ca else True,
            timeout=2.0,
        )

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run all servers until the block exits, and print their logs if it raises."""
        with ExitStack() as ends:
            for node in self.nodes.values():
                ends.callback(node.terminate)
                node.start()
            try:
                yield
            except BaseException:
                print("\n".join(n.log_tail() for n in self.nodes.values()), file=sys.stderr)
                raise


@contextmanager
def run_licraft_pool(
    servers: int,
    seats: Mapping[str, int],
    environ: Mapping[str, str] | None = None,
    core: int | None = None,
    processes: int = 1,
    *,
    setup: PoolSetup = PLAIN,
) -> Iterator[Cluster]:
    """Run a pool with the settings of `licraft init` and with `seats` evenly distributed.

    `environ` overrides settings through `LICRAFT_*` variables. If `core` is set, all servers are
    pinned to it. `processes` is the number of processes per server. If `setup` has a per-user
    limit, `seats` must include `LIMITED_FEATURE`, and if it has prices, `UNITS`. A pool without
    seats gets no license, so that it can become a site.
    """
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        folder = Path(place) / "pool"
        planned = _plan_servers(servers, processes)
        plan = PlannedPool(POOL, tuple(replace(each, https=setup.https) for each in planned))
        write_new_pool_files(folder, plan, datetime.now(UTC))
        key = write_keys(Path(place) / "vendor")
        (folder / "vendor.pub").write_text((Path(place) / "vendor" / "vendor.pub").read_text())
        bound_to = read_pool_key(folder) if setup.proofs else None
        license_text = write_license(key, 1, seats, bound_to, prices=setup.prices) if seats else ""
        nodes = {}
        for server in plan.servers:
            if license_text:
                (folder / f"{server.name}.lic").write_text(license_text)
            config = folder / f"{server.name}.yaml"
            if setup.is_proxied:
                _trust_local_proxy(config)
            command = [*setup.program, "run", "--config", str(config)]
            command += ["--processes", str(processes)]
            log = Path(place) / f"{server.name}.log"
            nodes[server.name] = ServerProcess(
                _pin_if_requested(core, command), log, os.environ | dict(environ or {})
            )
        pool = Cluster(
            nodes,
            {server.name: server.api_url for server in plan.servers},
            folder,
            (folder / "client.token").read_text().strip(),
            (folder / "admin.token").read_text().strip(),
            key,
            folder / "ca.crt" if setup.https else None,
        )
        with pool.running():
            with pool.open_http_client() as client:
                for url in pool.urls.values() if processes > 1 else ():
                    poll_until("all processes", partial(_are_up, client, url, servers * processes))
            wait_until_deployed(pool, seats)
            if setup.user_limit:
                rule = f"{{limit: {LIMITED_FEATURE}, for: everyone, each: {setup.user_limit}}}"
                install_policy(pool, f"number: 1\nrules:\n- {rule}\n")
            yield pool


@contextmanager
def run_pinned_licraft(
    servers: int,
    seats: int = SEATS,
    environ: Mapping[str, str] | None = None,
    *,
    setup: PoolSetup = PLAIN,
) -> Iterator[Endpoint]:
    """Run a pool with default settings on one core, and yield the leader's endpoint."""
    features = {FEATURE: seats} | ({LIMITED_FEATURE: seats} if setup.user_limit else {})
    features |= {UNITS: UNIT_COUNT} if setup.prices else {}
    with run_licraft_pool(servers, features, environ, core=0, setup=setup) as pool:
        yield pin_leader(pool)


def pin_leader(pool: Cluster) -> Endpoint:
    """Keep a pool's current leader in office, and return its endpoint.

    Otherwise it would soon transfer the leadership to the first server.
    """
    first = next(iter(pool.urls.values()))
    with pool.open_http_client(pool.admin_token) as client:
        url = _licraft_leader_url(client, first)
        name = next(name for name in pool.urls if pool.urls[name] == url)
        client.post(f"{first}/v1/leader", json={"server": name}, timeout=30).raise_for_status()
    return _leader_endpoint(pool, url)


@contextmanager
def run_pinned_etcd(nodes: int, *, secure: bool = False) -> Iterator[Endpoint]:
    """Run an etcd cluster with default settings on one core, and yield the leader's endpoint.

    With `secure`, it uses TLS and requires an access token.
    """
    with run_etcd_cluster(nodes, core=0, tls=secure) as cluster:
        with cluster.open_http_client() as client:
            leader = _etcd_leader_url(client, list(cluster.urls.values()))
            token = _enable_etcd_authentication(client, leader) if secure else ""
        yield replace(_leader_endpoint(cluster, leader), token=token)


@contextmanager
def run_etcd_cluster(
    count: int, core: int | None = None, *, tls: bool = False
) -> Iterator[Cluster]:
    """Run an etcd cluster with default settings, so every commit is synced to disk.

    With `tls`, clients connect over TLS, and peers over mutual TLS.
    """
    with tempfile.TemporaryDirectory(prefix="etcd-bench-") as place:
        base = find_free_port_range(count)
        names = [f"node{number}" for number in range(count)]
        files = write_tls_files(Path(place)) if tls else None
        scheme = "https" if tls else "http"
        urls = {name: f"{scheme}://127.0.0.1:{base + n}" for n, name in enumerate(names)}
        peers = {
            name: f"{scheme}://127.0.0.1:{base + PEER_PORT_OFFSET + n}"
            for n, name in enumerate(names)
        }
        token = secrets.token_hex(8)
        cluster = ",".join(f"{name}={peer}" for name, peer in peers.items())
        nodes = {}
        for name, url in urls.items():
            peer = peers[name]
            command = ["etcd", "--name", name, "--data-dir", f"{place}/{name}"]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            command += ["--initial-cluster", cluster, "--initial-cluster-state", "new"]
            command += ["--initial-cluster-token", token, "--logger", "zap"]
            command += _etcd_tls_flags(files) if files else []
            log = Path(place) / f"{name}.log"
            nodes[name] = ServerProcess(_pin_if_requested(core, command), log, os.environ)
        etcd = Cluster(nodes, urls, Path(place), ca=files.ca if files else None)
        with etcd.running(), etcd.open_http_client() as client:
            for url in urls.values():
                poll_until(f"{url}/health", partial(_is_healthy, client, url))
            yield etcd


def write_tls_files(folder: Path) -> TlsFiles:
    """Write certificates for another system, of the same kind as those of `licraft init`."""
    now = datetime.now(UTC)
    authority = create_ca(POOL, now)
    issued = issue_certificate(authority, "server", "127.0.0.1", now)
    files = TlsFiles(folder / "ca.crt", folder / "server.crt", folder / "server.key")
    files.ca.write_text(authority.cert)
    files.cert.write_text(issued.cert)
    files.key.write_text(issued.key)
    return files


def pin_to_core(core: int, command: Sequence[str]) -> list[str]:
    """Wrap a command with `taskset` to pin it to one core, if the machine has several."""
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2 or shutil.which("taskset") is None:
        return list(command)
    return ["taskset", "--cpu-list", str(cores[core % len(cores)]), *command]


def preload_checkouts(served: Endpoint, count: int) -> list[str]:
    """Check out `count` seats over one connection, pipelining 100 requests at a time.

    Returns their tokens. Raises SystemExit if a request is denied.
    """
    host, _, port = served.address.partition(":")
    body = f'{{"feature":"{FEATURE}"}}'
    head = f"POST /v1/authorizations HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n"
    request = f"{head}Authorization: Bearer {served.token}\r\n\r\n{body}".encode()
    tokens = []
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        answers = connection.makefile("rb")
        for done in range(0, count, 100):
            batch = min(100, count - done)
            connection.sendall(request * batch)
            for _ in range(batch):
                status = answers.readline()
                length = 0
                while (line := answers.readline()) not in (b"\r\n", b""):
                    name, _, value = line.partition(b":")
                    if name.lower() == b"content-length":
                        length = int(value)
                answer = answers.read(length)
                if b" 201 " not in status:
                    sys.exit(f"preloading stopped: {status!r} {answer[:300]!r}")
                tokens.append(json.loads(answer)["token"])
    return tokens


def write_license(
    key: VendorPrivateKey,
    sequence: int,
    seats: Mapping[str, int],
    pool_key: str | None = None,
    *,
    prices: bool = False,
) -> str:
    """Return a license file with these features and seat counts, and no expiry date.

    `prices` adds the price codes that `PoolSetup` describes.
    """
    codes = [
        make_code(key, feature=feature, count=count, pool_key=pool_key)
        for feature, count in seats.items()
    ]
    codes += make_price_codes(key, pool_key) if prices else []
    return write_license_file(POOL, sequence, [read_code(code, [key.public]) for code in codes])


def make_price_codes(key: VendorPrivateKey, pool_key: str | None) -> list[str]:
    """Return the price codes that `PoolSetup` describes."""
    sell = partial(make_code, key, paid_with=UNITS, price=PRICE, pool_key=pool_key)
    return [sell(feature=FIXED_PRICE_PRODUCT), sell(feature=LEVELED_PRODUCT, level="user,host")]


def read_pool_key(folder: Path) -> str:
    """Return the public key of the pool whose files are in `folder`."""
    return PoolKey((folder / "pool.secret").read_text().strip()).public


def wait_until_deployed(pool: Cluster, seats: Mapping[str, int]) -> None:
    """Wait until every server is ready and reports all `seats` as in service."""
    with pool.open_http_client() as client:
        for url in pool.urls.values():
            poll_until(f"{url}/readyz", partial(_is_ready, client, url))
        for url in pool.urls.values():
            poll_until(f"the seats at {url}", partial(_is_deployed, client, url, seats))


def _plan_servers(servers: int, processes: int) -> list[PlannedServer]:
    """Choose free ports for the servers. Several processes need one more port each."""
    ports = 1 if processes == 1 else 1 + processes
    first = find_free_port_range(servers * ports)
    return [plan_local_servers(servers, first + n * (ports - 1))[n] for n in range(servers)]


def _trust_local_proxy(config: Path) -> None:
    before, found, after = config.read_text().partition("\napi: {")
    assert found, f"{config} has no `api` line"
    config.write_text(f"{before}{found}proxies: [127.0.0.1], {after}")


def install_policy(pool: Cluster, text: str) -> None:
    """Install a pool's first policy, and wait until every server has it."""
    with pool.open_http_client(pool.admin_token) as client:
        first = next(iter(pool.urls.values()))
        client.put(f"{first}/v1/policy", json={"text": text}, timeout=30).raise_for_status()
        for url in pool.urls.values():
            poll_until(f"the policy at {url}", partial(_has_policy, client, url))


def _etcd_tls_flags(files: TlsFiles) -> list[str]:
    flags = ["--cert-file", str(files.cert), "--key-file", str(files.key)]
    flags += ["--peer-cert-file", str(files.cert), "--peer-key-file", str(files.key)]
    return [*flags, "--peer-trusted-ca-file", str(files.ca), "--peer-client-cert-auth"]


def _enable_etcd_authentication(client: httpx.Client, url: str) -> str:
    """Create etcd's root user, require authentication, and return that user's access token."""

    def post(path: str, **body: str) -> httpx.Response:
        return client.post(f"{url}/v3/auth/{path}", json=body, timeout=30).raise_for_status()

    password = secrets.token_hex(16)
    post("user/add", name="root", password=password)
    post("role/add", name="root")
    post("user/grant", user="root", role="root")
    post("enable")
    return str(post("authenticate", name="root", password=password).json()["token"])


def _leader_endpoint(cluster: Cluster, leader: str) -> Endpoint:
    pids = tuple(node.pid for node in cluster.nodes.values())
    return Endpoint(
        leader.partition("://")[2],
        pids,
        cluster.client_token,
        cluster.ca,
        tuple(url.partition("://")[2] for url in cluster.urls.values() if url != leader),
        cluster.vendor.public.fingerprint if cluster.vendor else "",
    )


def _pin_if_requested(core: int | None, command: Sequence[str]) -> list[str]:
    return list(command) if core is None else pin_to_core(core, command)


def _is_ready(client: httpx.Client, url: str) -> bool:
    return client.get(f"{url}/readyz").is_success


def _are_up(client: httpx.Client, url: str, count: int) -> bool:
    servers = client.get(f"{url}/v1/pool").raise_for_status().json()["servers"]
    return [server["state"] for server in servers] == ["up"] * count


def _has_policy(client: httpx.Client, url: str) -> bool:
    return bool(client.get(f"{url}/v1/policy").raise_for_status().json()["number"])


def _is_healthy(client: httpx.Client, url: str) -> bool:
    return bool(client.get(f"{url}/health").json()["health"] == "true")


def _is_deployed(client: httpx.Client, url: str, seats: Mapping[str, int]) -> bool:
    answer = client.get(f"{url}/v1/features")
    deployed = {f["feature"]: f["deployed"] for f in answer.raise_for_status().json()["features"]}
    return bool(deployed == seats)


def _licraft_leader_url(client: httpx.Client, url: str) -> str:
    pool = client.get(f"{url}/v1/pool").raise_for_status().json()
    return next((s["url"] for s in pool["servers"] if s["name"] == pool["leader"]), url)


def _etcd_leader_url(client: httpx.Client, urls: Sequence[str]) -> str:
    for url in urls:
        status = client.post(f"{url}/v3/maintenance/status", json={}).raise_for_status().json()
        if status["leader"] == status["header"]["member_id"]:
            return url
    return urls[0]


def poll_until(what: str, condition: Callable[[], bool]) -> None:
    """Wait until `condition` is true. Raises SystemExit if `what` takes too long."""
    deadline = time.monotonic() + READY_WITHIN_S
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except httpx.HTTPError, ValueError, KeyError:
            pass  # not up yet
        time.sleep(0.05)
    sys.exit(f"not ready within {READY_WITHIN_S:.0f} s: {what}")


def find_free_port_range(count: int) -> int:
    """Return the first of `count` consecutive free ports whose peer ports (+100) are also free."""
    for _ in range(100):
        first = 20_000 + secrets.randbelow(10_000)
        wanted = [first + n + more for n in range(count) for more in (0, PEER_PORT_OFFSET)]
        if all(_is_port_free(port) for port in wanted):
            return first
    sys.exit("no free ports found")


def _is_port_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
