"""A real HTTPS server, and copies of its CA certificate with expiry dates that a test chooses."""

import ipaddress
import re
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from licraft.provisioning.certificate_authority import (
    VALIDITY,
    CertificateWithKey,
    create_ca,
    issue_certificate,
    renew_ca_certificate,
)
from support.real.processes import ServerPool


def readable_by_wine(make):
    """Call `make` until it returns a certificate that Wine 8 accepts.

    Wine 8 rejects a signature with a leading zero byte, which affects one certificate in 128.
    """
    while True:
        made = make()
        signature = x509.load_pem_x509_certificate(made.cert.encode()).signature
        if min(decode_dss_signature(signature)).bit_length() > 248:
            return made


def ca_expiring(ca: CertificateWithKey, at: datetime) -> str:
    """A certificate of the same CA with this expiry, as PEM text."""
    return readable_by_wine(lambda: replace(ca, cert=renew_ca_certificate(ca, at - VALIDITY))).cert


@dataclass(frozen=True)
class HttpsServer:
    """A running server with seats of `cad`."""

    url: str
    ca: CertificateWithKey
    now: datetime
    token: str

    def ca_copy(self, days_left: float) -> str:
        return ca_expiring(self.ca, self.now + timedelta(days=days_left))

    def warning(self, file: Path, days_left: float) -> str:
        return (
            f"the certificate authority in {file} expires on"
            f" {self.now + timedelta(days=days_left):%Y-%m-%d}, and no license server can be"
            " reached after that: ask your administrator for the pool's new ca.crt"
        )


@contextmanager
def https_server(directory: Path, *, tokens: bool = False, run=None) -> Iterator[HttpsServer]:
    now = datetime.now(UTC)
    ca = create_ca("acme", now)
    address = [x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
    leaf = readable_by_wine(
        lambda: issue_certificate(ca, "alpha", "localhost", now, https=True, extra_names=address)
    )
    with closing(ServerPool(directory, 1, ttl_s=60, tokens=tokens)) as pool:
        (directory / "https.crt").write_text(leaf.cert)
        (directory / "https.key").write_text(leaf.key)
        config = directory / "alpha.yaml"
        tls = "tls: {cert: https.crt, key: https.key}"
        text = re.sub(r"(?m)^(api: .*)}", rf"\1, {tls}}}", config.read_text())
        config.write_text(text.replace("http:", "https:"))
        url = pool.urls["alpha"] = pool.urls["alpha"].replace(
            "http://127.0.0.1", "https://localhost"
        )
        context = ssl.create_default_context(cadata=ca.cert)
        pool._http[url] = httpx.Client(base_url=url, verify=context, trust_env=False)
        pool.start(run=run)
        pool.wait_ready()
        pool.install({"cad": 100})
        yield HttpsServer(url, ca, now, pool.client)
