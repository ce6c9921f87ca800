"""Starting and stopping the HTTP server, with and without TLS."""

import asyncio
import datetime
import ipaddress
import socket
import ssl

import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from integration.helpers.api_fakes import (
    FakeLicenseServer,
    RawConnection,
    checkout,
    request,
    serving,
)
from support.polling import until

from licraft.api.protocol import ConnectionLimits
from licraft.api.server import ApiServer
from licraft.errors import SettingsError
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.schema.problems import Problem

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """A self-signed certificate for 127.0.0.1, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "licraft test")])
    now = datetime.datetime.now(datetime.UTC)
    signed = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(
            x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]),
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    folder = tmp_path_factory.mktemp("tls")
    (folder / "cert.pem").write_bytes(signed.public_bytes(serialization.Encoding.PEM))
    (folder / "key.pem").write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return folder / "cert.pem", folder / "key.pem"


async def test_requests_over_tls(certificate):
    trust = ssl.create_default_context(cafile=str(certificate[0]))
    async with serving(FakeLicenseServer(), tls=certificate) as server:
        base = f"https://127.0.0.1:{server.port}"
        async with httpx.AsyncClient(base_url=base, verify=trust) as client:
            answer = await client.post("/v1/authorizations", json={"feature": "cad"})
            assert answer.status_code == 201
            assert (await client.get("/v1/pool")).status_code == 200
            large = b"#" * 1_000_000
            assert (await client.put("/v1/license", content=large)).status_code == 200
        plain = await RawConnection.to(server.port)
        await plain.send(checkout())
        assert b"201" not in await plain.closed()


async def test_tls_pipelining_beyond_the_read_ahead_limit(certificate):
    trust = ssl.create_default_context(cafile=str(certificate[0]))
    service = FakeLicenseServer()
    async with serving(service, tls=certificate) as server:
        wire = await RawConnection.to(server.port, ssl=trust)
        sending = asyncio.ensure_future(wire.send(checkout("wait") + checkout() * 5000))
        await until(lambda: service.waiting)
        service.waiting[0].set_result((404, Problem(404, "unknown_feature", "gone")))
        assert (await wire.answer()).status == 404
        for _ in range(5000):
            assert (await wire.answer()).status == 201
        await sending
        wire.close()


async def test_tls_handshake_times_out(certificate):
    limits = ConnectionLimits(handshake_s=0.2, sweep_s=0.05)
    async with serving(FakeLicenseServer(), tls=certificate, limits=limits) as server:
        wire = await RawConnection.to(server.port)
        assert await wire.closed() == b""


async def test_a_renewed_certificate_is_used_for_new_connections(certificate, tmp_path):
    pair = tmp_path / "cert.pem", tmp_path / "key.pem"
    for file, first in zip(pair, certificate, strict=True):
        file.write_bytes(first.read_bytes())
    trust = ssl.create_default_context(cafile=str(certificate[0]))
    async with serving(FakeLicenseServer(), tls=pair) as server:
        kept = await RawConnection.to(server.port, ssl=trust)
        # A certificate without its key changes nothing.
        now = datetime.datetime.now(datetime.UTC)
        renewed = issue_certificate(create_ca("acme", now), "alpha", "127.0.0.1", now)
        pair[0].write_text(renewed.cert)
        with pytest.raises(SettingsError, match="does not belong to cert"):
            await server.reload_certificate()
        (await RawConnection.to(server.port, ssl=trust)).close()
        pair[1].write_text(renewed.key)
        await server.reload_certificate()
        with pytest.raises(ssl.SSLCertVerificationError):
            await RawConnection.to(server.port, ssl=trust)
        await kept.send(checkout())
        assert (await kept.answer()).status == 201
        kept.close()


async def test_pool_certificates_pass_strict_verification(tmp_path):
    """Since Python 3.13, clients enforce RFC 5280 by default."""
    now = datetime.datetime.now(datetime.UTC)
    authority = create_ca("acme", now)
    issued = issue_certificate(authority, "alpha", "127.0.0.1", now)
    pair = tmp_path / "alpha.crt", tmp_path / "alpha.key"
    pair[0].write_text(issued.cert)
    pair[1].write_text(issued.key)
    trust = ssl.create_default_context(cadata=authority.cert)
    trust.verify_flags |= ssl.VERIFY_X509_STRICT
    async with serving(FakeLicenseServer(), tls=pair) as server:
        (await RawConnection.to(server.port, ssl=trust)).close()


async def test_error_names_the_port_in_use():
    async with serving(FakeLicenseServer()) as first:
        second = ApiServer(FakeLicenseServer(), "127.0.0.1", first.port, tls=None, tokens=None)
        with pytest.raises(SettingsError) as raised:
            await second.start()
        message = str(raised.value)
        assert f"127.0.0.1:{first.port} is already in use" in message
        assert "choose another port" in message
        await second.stop()


@pytest.mark.parametrize("host", ["192.0.2.1", "no such host"])
async def test_error_names_the_address_that_cannot_be_bound(host):
    server = ApiServer(FakeLicenseServer(), host, 7700, tls=None, tokens=None)
    with pytest.raises(SettingsError, match="7700"):
        await server.start()


async def test_error_names_the_unusable_certificate_file(tmp_path, certificate):
    wrong = tmp_path / "wrong.pem"
    wrong.write_text("not a key")
    missing = tmp_path / "missing.pem"
    for pair, faulty in [((missing, wrong), missing), ((certificate[0], wrong), wrong)]:
        server = ApiServer(FakeLicenseServer(), "127.0.0.1", 0, tls=pair, tokens=None)
        with pytest.raises(SettingsError, match=str(faulty)):
            await server.start()


async def test_stop_closes_idle_connections_and_frees_the_port():
    async with serving(FakeLicenseServer()) as server:
        port = server.port
        idle, half = [await RawConnection.to(port) for _ in range(2)]
        await idle.send(checkout())
        assert (await idle.answer()).status == 201
        await half.send(b"POST /v1")
        began = asyncio.get_running_loop().time()
        await server.stop()
        assert asyncio.get_running_loop().time() - began < 1
        assert await idle.closed() == b""
        assert await half.closed() == b""
        with socket.socket() as probe:
            # Bind as a restarting server would. This fails if a listener remains.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
            probe.listen()
        await server.stop()  # a second stop is a no-op


async def test_stop_waits_for_in_flight_requests():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(checkout("wait"))
        await until(lambda: service.waiting)
        stopping = asyncio.ensure_future(server.stop())
        await asyncio.sleep(0.05)
        assert not stopping.done()
        service.waiting[0].set_result((404, Problem(404, "unknown_feature", "gone")))
        answer = await wire.answer()
        assert (answer.status, answer.headers["connection"]) == (404, "close")
        await stopping


async def test_stop_cancels_requests_after_a_timeout():
    service = FakeLicenseServer()
    async with serving(service, limits=ConnectionLimits(stop_s=0.2)) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(checkout("wait") + request("GET", "/healthz"))
        await until(lambda: service.waiting)
        await server.stop()
        assert service.waiting[0].cancelled()
        assert await wire.closed() == b""


async def test_date_header_stays_current():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        dates = set()
        async with asyncio.timeout(20):
            while len(dates) < 2:
                await wire.send(checkout())
                dates.add((await wire.answer()).headers["date"])
