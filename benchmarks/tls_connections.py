"""Benchmark new TLS connections per CPU second, and memory per idle one, compared with nginx.

One licraft server and one nginx worker use the same certificate, TLS 1.3, X25519 and the same
cipher suite. Each connection makes one small request. Runs alternate between the servers.
`--against` adds another licraft build to the same run.

Usage: python -m benchmarks.tls_connections [--connections 2000] [--runs 7] [--against DIR]
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from benchmarks.load_generator import build_go_program, cpu_time_s
from benchmarks.long_run_member import resident_bytes
from benchmarks.reporting import make_argument_parser, report_results
from benchmarks.systems import (
    FEATURE,
    SEATS,
    Cluster,
    Endpoint,
    PoolSetup,
    ServerProcess,
    find_leader_endpoint,
    pin_to_core,
    run_licraft_pool,
)
from licraft.config.loading import load_settings
from licraft.system.file_limit import raise_file_limit

_CIPHER = "TLS_AES_256_GCM_SHA384"
"""What both servers choose for a client with OpenSSL's default preferences."""
_CLIENTS = 16
"""The number of concurrent clients in `handshakes/main.go`."""
_NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{ worker_connections 16384; }}
http {{
    access_log off;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen 127.0.0.1:{port} ssl backlog=4096;
        keepalive_timeout 120;
        ssl_certificate {cert};
        ssl_certificate_key {key};
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_conf_command Ciphersuites {cipher};
        ssl_session_cache shared:SSL:10m;
        ssl_session_timeout 10m;
        location = /healthz {{ default_type application/json; return 200 '{{"alive":true}}'; }}
    }}
}}
"""
"""The settings that ngx_http_ssl_module's documentation recommends, and no access log."""


@dataclass(frozen=True, slots=True)
class ConnectionCost:
    """A server's CPU time per new connection in each run, and its memory per idle connection."""

    full_us: list[float]
    resumed_us: list[float]
    idle_bytes: float


def measure(connections: int, runs: int, against: Path | None = None) -> dict[str, ConnectionCost]:
    """Measure each server, with `connections` connections per run."""
    raise_file_limit()  # nginx and the clients inherit the limit.
    builds: dict[str, dict[str, str]] = {"licraft": {}}
    if against is not None:
        builds["other build"] = {"PYTHONPATH": str(against.resolve()), "PYTHONSAFEPATH": "1"}
    with ExitStack() as stack:
        pools = {
            name: stack.enter_context(
                run_licraft_pool(1, {FEATURE: SEATS}, environ, core=0, setup=PoolSetup(https=True))
            )
            for name, environ in builds.items()
        }
        servers = {name: find_leader_endpoint(pool) for name, pool in pools.items()}
        servers["nginx"] = stack.enter_context(_run_nginx(pools["licraft"]))
        costs = {
            name: ConnectionCost([], [], _measure_idle_bytes(served, 2 * connections))
            for name, served in servers.items()
        }
        for _ in range(runs):
            for name, served in servers.items():
                costs[name].full_us.append(_measure_cpu_us(served, connections, resume=False))
            for name, served in servers.items():
                costs[name].resumed_us.append(_measure_cpu_us(served, connections, resume=True))
        return costs


def _measure_cpu_us(served: Endpoint, count: int, *, resume: bool) -> float:
    """Return the server's CPU time to accept a connection, answer a request, and close."""
    before_s = cpu_time_s(served.pids)
    with _connect(served, count, resume=resume):
        return (cpu_time_s(served.pids) - before_s) / count * 1e6


def _measure_idle_bytes(served: Endpoint, count: int) -> float:
    """Return the growth of the server's resident memory per open connection."""
    (pid,) = served.pids
    with _connect(served, 4 * _CLIENTS):  # The first handshakes load code and fill caches.
        before = resident_bytes(pid)
    with _connect(served, count, hold=True):
        return (resident_bytes(pid) - before) / count


@contextmanager
def _connect(
    served: Endpoint, count: int, *, resume: bool = False, hold: bool = False
) -> Iterator[None]:
    """Make `count` connections. With `hold`, they stay open until the block exits."""
    command = [str(build_go_program("handshakes")), f"-address={served.address}"]
    command += [f"-ca={served.ca}", f"-count={count}", f"-resume={resume}", f"-hold={hold}"]
    with subprocess.Popen(
        pin_to_core(1, command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as clients:
        assert clients.stdout is not None
        line = clients.stdout.readline()
        expected = {"resumed": count - _CLIENTS if resume else 0, "cipher": _CIPHER}
        if not line or json.loads(line) != expected:
            sys.exit(f"{served.address}: expected {expected} from the clients, but got {line!r}")
        yield


@contextmanager
def _run_nginx(pool: Cluster) -> Iterator[Endpoint]:
    """Run one nginx worker with the certificate of the pool's only server, on the same core."""
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if nginx is None:
        sys.exit("nginx is needed for the comparison (Debian: apt-get install nginx)")
    (name,) = pool.nodes
    tls = load_settings(pool.folder / f"{name}.yaml", {}).api.tls
    assert tls is not None
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory(prefix="nginx-bench-") as place:
        config = Path(place) / "nginx.conf"
        config.write_text(
            _NGINX_CONFIG.format(port=port, cert=tls.cert, key=tls.key, cipher=_CIPHER)
        )
        command = pin_to_core(0, [nginx, "-p", place, "-c", str(config)])
        process = ServerProcess(command, Path(place) / "nginx.log", os.environ)
        with Cluster({"nginx": process}, {}, Path(place)).running():
            _wait_until_listening(port)
            yield Endpoint(f"127.0.0.1:{port}", (process.pid,), ca=pool.ca)


def _wait_until_listening(port: int) -> None:
    for _ in range(600):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)  # Only polling shows that the port is open.
    sys.exit("nginx did not start within 30 s")


def _format_rate(own_us: list[float], nginx_us: list[float]) -> str:
    """Format the median rate, and the median of each run's ratio to nginx."""
    ratio = median(theirs / own for own, theirs in zip(own_us, nginx_us, strict=True))
    return f"{1e6 / median(own_us):,.0f} ({ratio:.2f})"


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--connections", type=int, default=2000, help="per run; 100 to 8,000")
    parser.add_argument("--runs", type=int, default=7, help="the median is used")
    parser.add_argument("--against", type=Path, help="directory of another build")
    options = parser.parse_args()
    costs = measure(options.connections, options.runs, options.against)
    nginx = costs["nginx"]
    rows = [
        ["full handshakes", *(_format_rate(c.full_us, nginx.full_us) for c in costs.values())],
        ["resumed", *(_format_rate(c.resumed_us, nginx.resumed_us) for c in costs.values())],
        ["KB per idle connection", *(f"{c.idle_bytes / 1000:.1f}" for c in costs.values())],
    ]
    caption = "New TLS connections per CPU second (relative to nginx), and memory"
    results = {name: asdict(cost) for name, cost in costs.items()}
    report_results(options, caption, ["", *costs], rows, results)


if __name__ == "__main__":
    main()
