"""Benchmark the CPU time that TLS session resumption saves, by type of certificate key.

Python's `ssl` module connects to a licraft server with TLS 1.3 and a P-256 key exchange. Each
connection makes one small request. Runs alternate between full and resumed handshakes.

Usage: python -m benchmarks.resumption [--connections 500] [--runs 5] [--json FILE]
"""

from __future__ import annotations

import socket
import ssl
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from ipaddress import ip_address
from statistics import median

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from benchmarks.load_generator import cpu_time_s
from benchmarks.reporting import make_argument_parser, report_results
from benchmarks.systems import FEATURE, SEATS, Cluster, PoolSetup, run_licraft_pool
from licraft.provisioning.certificate_authority import CertificateWithKey, as_pem

_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_KEY_TYPES: dict[str, Callable[[], _Key]] = {
    "ECDSA P-256": partial(ec.generate_private_key, ec.SECP256R1()),
    "RSA 2048": partial(rsa.generate_private_key, 65537, 2048),
    "RSA 4096": partial(rsa.generate_private_key, 65537, 4096),
}
_HOST = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class CpuTime:
    """The CPU time per connection."""

    server_us: float
    client_us: float


def measure(connections: int, runs: int) -> dict[str, dict[str, CpuTime]]:
    """Return the median CPU times of a `full` and a `resumed` handshake for each key type."""
    costs = {}
    with run_licraft_pool(1, {FEATURE: SEATS}, core=0, setup=PoolSetup(https=True)) as pool:
        ((name, node),) = pool.nodes.items()
        port = int(pool.urls[name].rpartition(":")[2])
        for key_type, generate in _KEY_TYPES.items():
            trust = _restart_with_new_certificate(pool, generate)
            with _wait_for_resumption(trust, port) as first:
                offers = {"full": None, "resumed": first.session}
                samples: dict[str, list[CpuTime]] = {kind: [] for kind in offers}
                for _ in range(runs):
                    for kind, session in offers.items():
                        samples[kind].append(_run(node.pid, trust, port, session, connections))
            costs[key_type] = {
                kind: CpuTime(median(t.server_us for t in all_), median(t.client_us for t in all_))
                for kind, all_ in samples.items()
            }
    return costs


def _run(
    pid: int, trust: ssl.SSLContext, port: int, session: ssl.SSLSession | None, count: int
) -> CpuTime:
    with ExitStack() as connections:
        server_s, client_s = cpu_time_s([pid]), time.process_time()
        for _ in range(count):
            connection = connections.enter_context(_connect(trust, port, session))
            if connection.session_reused != (session is not None):
                sys.exit("the server did not resume a session")
        client_s = time.process_time() - client_s
        return CpuTime((cpu_time_s([pid]) - server_s) / count * 1e6, client_s / count * 1e6)


def _connect(trust: ssl.SSLContext, port: int, session: ssl.SSLSession | None) -> ssl.SSLSocket:
    """Open a connection, and complete one request on it."""
    plain = socket.create_connection((_HOST, port), timeout=30)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = trust.wrap_socket(plain, server_hostname=_HOST, session=session)
    connection.sendall(f"GET /healthz HTTP/1.1\r\nHost: {_HOST}\r\n\r\n".encode())
    connection.recv(4096)
    return connection


def _wait_for_resumption(trust: ssl.SSLContext, port: int) -> ssl.SSLSocket:
    """Return a connection whose session the server has still resumed after two seconds."""
    for _ in range(60):
        try:
            first = _connect(trust, port, None)
        except ConnectionRefusedError:
            time.sleep(0.5)  # Only polling shows that the port is open.
            continue
        time.sleep(2.0)  # A server replaces its ticket key while it starts.
        with _connect(trust, port, first.session) as second:
            if second.session_reused:
                return first
        first.close()
    sys.exit("the server did not start again, or resumes no sessions")


def _restart_with_new_certificate(pool: Cluster, generate: Callable[[], _Key]) -> ssl.SSLContext:
    """Give the server a certificate from a new CA, and return a context that trusts that CA."""
    ((name, node),) = pool.nodes.items()
    ca_key = generate()
    ca = _issue("ca", ca_key, ca_key, x509.BasicConstraints(ca=True, path_length=None))
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ip_address(_HOST))])
    own = _issue(name, generate(), ca_key, hosts)
    node.terminate()
    (pool.folder / f"{name}-https.crt").write_text(own.cert)
    (pool.folder / f"{name}-https.key").write_text(own.key)
    node.start()
    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.load_verify_locations(cadata=ca.cert)
    trust.set_ecdh_curve("prime256v1")  # Fix the curve, because defaults vary by machine.
    return trust


def _issue(name: str, key: _Key, ca_key: _Key, extension: x509.ExtensionType) -> CertificateWithKey:
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
        .issuer_name(x509.Name.from_rfc4514_string("CN=ca"))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=90))
        .add_extension(extension, critical=False)
        .sign(ca_key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return CertificateWithKey(as_pem(certificate), private.decode())


def _format_saving(full_us: float, resumed_us: float) -> list[str]:
    return [f"{full_us:,.0f}", f"{resumed_us:,.0f} ({resumed_us / full_us - 1:+.0%})"]


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--connections", type=int, default=500, help="per run; 100 to 900")
    parser.add_argument("--runs", type=int, default=5, help="the median is used")
    options = parser.parse_args()
    costs = measure(options.connections, options.runs)
    rows = [
        [
            key_type,
            *_format_saving(cost["full"].server_us, cost["resumed"].server_us),
            *_format_saving(cost["full"].client_us, cost["resumed"].client_us),
        ]
        for key_type, cost in costs.items()
    ]
    heads = ["Key", "Server, full", "Server, resumed", "Client, full", "Client, resumed"]
    results = {key: {kind: asdict(t) for kind, t in cost.items()} for key, cost in costs.items()}
    report_results(options, "CPU µs per new connection", heads, rows, results)


if __name__ == "__main__":
    main()
