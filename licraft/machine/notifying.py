"""Tells people something by mail, by a webhook, or by a command of their own."""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import smtplib
import ssl
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import formatdate
from http.client import HTTPException
from pathlib import Path
from typing import Literal, Protocol
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, ProxyHandler, Request, build_opener

from licraft.errors import TextError
from licraft.texts import read_text

_WITHIN_S = 15.0
_MAX_SUBJECT = 150
_SECRET = "whsec_"


class NotTold(Exception):
    """A message was not taken; the text says why."""


@dataclass(frozen=True, slots=True)
class Message:
    """Something to tell; one that is sent twice has the same `id`."""

    id: str
    pool: str
    server: str
    """The server that sends it."""
    text: str
    since: str
    """When it has begun, in UTC."""
    over: bool = False
    is_advice: bool = False

    @property
    def state(self) -> str:
        """One of `begun`, `over` and `advice`."""
        return "advice" if self.is_advice else "over" if self.over else "begun"

    @property
    def headline(self) -> str:
        """The message in one line."""
        return f"{'over: ' if self.over else ''}{self.text}"


class Channel(Protocol):
    """A way to tell people something."""

    def tell(self, message: Message) -> None:
        """Send a message; raises NotTold."""
        ...


@dataclass(frozen=True, slots=True)
class Mail:
    """Sends mail to some people by an SMTP server."""

    to: tuple[str, ...]
    sender: str
    host: str
    port: int
    security: Literal["none", "starttls", "tls"]
    user: str = ""
    password_file: Path | None = None

    def tell(self, message: Message) -> None:
        """Send a message; raises NotTold."""
        mail = EmailMessage()
        mail["Subject"] = _line(f"licraft {message.pool}: {message.headline}")[:_MAX_SUBJECT]
        mail["From"] = Address("licraft", addr_spec=self.sender)
        mail["To"] = ", ".join(self.to)
        mail["Date"] = formatdate()
        mail["Message-ID"] = f"<{message.id}@licraft>"
        mail["Auto-Submitted"] = "auto-generated"
        mail.set_content(
            f"{message.headline}\n\nsince {message.since}, told by the license server"
            f" {message.server} of the pool {message.pool}.\n"
            "`licraft status` shows how it is now.\n"
        )
        context = ssl.create_default_context()
        try:
            if self.security == "tls":
                smtp: smtplib.SMTP = smtplib.SMTP_SSL(
                    self.host, self.port, timeout=_WITHIN_S, context=context
                )
            else:
                smtp = smtplib.SMTP(self.host, self.port, timeout=_WITHIN_S)
            with smtp:
                if self.security == "starttls":
                    smtp.starttls(context=context)
                if self.password_file is not None:
                    smtp.login(self.user, read_text(self.password_file).strip())
                smtp.send_message(mail)
        except (OSError, smtplib.SMTPException, ValueError, TextError) as fault:
            raise NotTold(f"{self.host}:{self.port}: {_reason(fault)}") from fault


class _NoRedirect(HTTPRedirectHandler):
    """A redirected POST would become a GET without its body."""

    def redirect_request(self, *_: object) -> None:
        """Follow no redirection: the answer is a refusal."""


@dataclass(frozen=True, slots=True)
class Webhook:
    """Sends a message as JSON, signed as Standard Webhooks says (standardwebhooks.com)."""

    url: str
    secret_file: Path | None = None

    def tell(self, message: Message) -> None:
        """Send a message; raises NotTold."""
        body = json.dumps(
            {
                "type": "advice" if message.is_advice else f"trouble.{message.state}",
                "timestamp": message.since,
                "data": {"pool": message.pool, "server": message.server, "text": message.text},
            }
        ).encode()
        try:
            headers = {"content-type": "application/json", **self._signed(message.id, body)}
            request = Request(self.url, body, headers, method="POST")
            with build_opener(ProxyHandler(), _NoRedirect()).open(request, timeout=_WITHIN_S):
                pass
        except HTTPError as fault:
            fault.close()
            raise NotTold(f"{self.place}: it answered with status {fault.code}") from None
        except (OSError, HTTPException, ValueError, TextError) as fault:
            raise NotTold(f"{self.place}: {_reason(fault)}") from None

    @property
    def place(self) -> str:
        """The host alone: the rest of such a URL is often a secret."""
        return urlsplit(self.url).hostname or "the webhook"

    def _signed(self, id: str, body: bytes) -> Mapping[str, str]:
        moment = str(int(time.time()))
        headers = {"webhook-id": id, "webhook-timestamp": moment}
        if self.secret_file is not None:
            key = b64decode(read_text(self.secret_file).strip().removeprefix(_SECRET))
            signed = hmac.new(key, f"{id}.{moment}.".encode() + body, hashlib.sha256).digest()
            headers["webhook-signature"] = f"v1,{b64encode(signed).decode()}"
        return headers


@dataclass(frozen=True, slots=True)
class Program:
    """Runs a program, which gets the message as its input and in its environment."""

    path: Path

    def tell(self, message: Message) -> None:
        """Run it; raises NotTold if it does not end with status 0 in time."""
        about = {
            "LICRAFT_NOTICE": message.id,
            "LICRAFT_NOTICE_STATE": message.state,
            "LICRAFT_POOL": message.pool,
        }
        try:
            done = subprocess.run(
                [self.path],
                input=f"{message.headline}\n".encode(),
                env={**os.environ, **about},
                timeout=_WITHIN_S,
                check=False,
                capture_output=True,
            )
        except (OSError, subprocess.TimeoutExpired) as fault:
            raise NotTold(f"{self.path}: {_reason(fault)}") from fault
        if done.returncode:
            said = _line(done.stderr.decode("utf-8", "replace"))[:_MAX_SUBJECT]
            raise NotTold(f"{self.path}: it ended with status {done.returncode}: {said}")


def described(channel: Channel) -> tuple[str, str]:
    """The kind of a channel and its destination, without its secrets."""
    if isinstance(channel, Mail):
        return "mail", ", ".join(channel.to)
    if isinstance(channel, Webhook):
        return "webhook", channel.place
    return "command", channel.path.name if isinstance(channel, Program) else ""


def trial(pool: str, server: str, now: str) -> Message:
    """The message by which people try their channels."""
    id = f"{pool}.test.{''.join(filter(str.isdigit, now))}"
    return Message(id, pool, server, "this is a test: so you will be told of trouble", now)


def told(channel: Channel, message: Message) -> str:
    """Tell a message by one channel; returns why that failed, or nothing."""
    try:
        channel.tell(message)
    except NotTold as fault:
        return str(fault)
    return ""


def _line(text: str) -> str:
    return " ".join(text.split())


def _reason(fault: BaseException) -> str:
    reason = getattr(fault, "reason", fault)
    return _line(getattr(reason, "strerror", None) or str(reason) or type(fault).__name__)
