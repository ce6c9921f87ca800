"""Sample messages for the notification channels, and helpers for receiving them in tests."""

import asyncio
import email
from datetime import datetime
from email.policy import default
from hashlib import sha256
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from licraft.system.notifications import NotificationMessage, NotifiedAlert


class RecordingMailHandler:
    """An SMTP handler that records the mail it receives."""

    def __init__(self):
        self.mails = []
        self.replies = {}
        """The SMTP reply for each recipient that is to be rejected."""
        self.data_reply, self.quit_reply, self.scan_s = "250 taken", "221 Bye", 0

    async def handle_QUIT(self, *_):
        return self.quit_reply

    async def handle_RCPT(self, server, session, envelope, address, options):
        if address in self.replies:
            return self.replies[address]
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        await asyncio.sleep(self.scan_s)
        mail = email.message_from_bytes(envelope.content, policy=default)
        self.mails.append((envelope.rcpt_tos, mail))
        return self.data_reply


def alert(text, time="2026-12-24T20:00:00Z", **more):
    key = f"acme.{sha256(text.encode()).hexdigest()[:8]}"
    return NotifiedAlert(f"{key}.17", key, text, "2026-12-24T20:00:00Z", time, **more)


def message(*alerts, state="begun", pool="acme"):
    return NotificationMessage(pool, "alpha", state, alerts)


def self_signed(directory, host="127.0.0.1"):
    """Write a self-signed certificate for an IP address and its key, and return both paths."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "recipient")])
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, datetime(2000, 1, 1), datetime(9999, 1, 1)
    )
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address(host))])
    cert = builder.add_extension(address, critical=False).sign(key, hashes.SHA256())
    paths = directory / "recipient.crt", directory / "recipient.key"
    paths[0].write_bytes(cert.public_bytes(Encoding.PEM))
    paths[1].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return paths
