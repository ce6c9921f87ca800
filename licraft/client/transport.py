"""Send one HTTP request to one server; return an `Answer` or `NoAnswer`, raise no error.

Cookies, redirects, and the proxies and .netrc of the environment have no place between a program
and its license servers.
"""

from __future__ import annotations

import asyncio
import math
import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Union
from urllib.parse import quote, urlsplit

import h11
from msgspec import Struct
from msgspec.structs import replace

from licraft import __version__
from licraft.client.ca_expiry import CaExpiry
from licraft.client.clock import Clock
from licraft.client.connecting import connect
from licraft.client.connection import MAX_ANSWER_BYTES as MAX_ANSWER_BYTES
from licraft.client.connection import Broken, Connection, Late, Take, Unusable
from licraft.client.faults import in_words
from licraft.client.liveness import Wires
from licraft.errors import InvalidRequest, TextError
from licraft.machine.look_ups import Names

KEEPALIVE_CONNECTIONS = 32
KEEPALIVE_S = 90.0
_MAX_CA_BYTES = 16 * 1024 * 1024

Verify = Union[ssl.SSLContext, str, Path, None]
"""The authorities that a server's certificate is checked with: a context or a PEM file.

None stands for those of the system.
"""


class Answer(Struct, frozen=True):
    """A server's answer to a request that was sent at `sent_at` or later."""

    url: str
    sent_at: float
    status: int
    body: bytes


class NoAnswer(Struct, frozen=True):
    """A request without a usable answer.

    `may_have_arrived` is False if the server cannot have seen the request. `broken`: the
    connection ended, as one does that the server no longer keeps alive. `late`: the server was
    connected, and has not answered in time.
    """

    url: str
    sent_at: float
    detail: str
    may_have_arrived: bool
    broken: bool = False
    late: bool = False


class Gate:
    """Lets a request pass to one server only: the first that is ready to take it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.owner: str | None = None
        self.entered: asyncio.Future[None] = self._loop.create_future()
        self._entered_s = 0.0

    def enter(self, url: str) -> bool:
        """Whether the request may be sent to `url`, which is connected: only the first may."""
        if self.owner is None:
            self.owner = url
            self._entered_s = self._loop.time()
            self.entered.set_result(None)
        return self.owner == url

    def since_entered(self) -> float:
        """Seconds since the request was sent; 0 if it was not."""
        return self._loop.time() - self._entered_s if self.owner else 0.0


class Transport:
    """Keeps the connections to the pool's servers.

    Their number is not limited: a checkout may wait on one of them, and must not delay a
    heartbeat. The client limits how many checkouts can wait.
    """

    def __init__(
        self, token: str | None, verify: Verify, connect_timeout_s: float | None, clock: Clock
    ) -> None:
        self._headers = {
            "accept": "application/json",
            "accept-encoding": "identity",
            "user-agent": f"licraft-client/{__version__}",
        }
        if not isinstance(token, (str, type(None))):
            raise InvalidRequest(f"token: expected text, found {type(token).__name__}")
        if token := (token or "").strip():
            if not (token.isascii() and token.isprintable()) or " " in token:
                raise InvalidRequest("token: only visible ASCII characters are possible")
            self._headers["authorization"] = f"Bearer {token}"
        self.connect_timeout_s = math.inf if connect_timeout_s is None else connect_timeout_s
        self._clock = clock
        self.begin_anew()
        # Reading the system's certificate authorities takes long, so it is left to the first
        # request to an https URL.
        self._context = None if verify is None else tls_context(verify)
        self._given = verify is not None
        self._file = os.path.abspath(verify) if isinstance(verify, (str, os.PathLike)) else ""
        self._read_s = _changed_s(self._file)
        self._ca_expiry = CaExpiry(self._file)

    def begin_anew(self) -> None:
        """Forget all connections: they belong to an event loop that is not used any more."""
        self._wires = Wires()
        self._names = Names()
        self._idle = _IdleConnections()

    async def ask(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes | None = None,
        *,
        read_timeout_s: float,
        connect_timeout_s: float | None = None,
        repeat: bool = False,
        content_type: str = "application/json",
        user: str = "",
        gate: Gate | None = None,
    ) -> Answer | NoAnswer:
        """Send one request and read its whole answer, within connect plus read timeout.

        With `repeat`, a request is sent once more if it broke on a connection that had been kept
        alive: most likely the server was closing it. `sent_at` is then the time of the first
        sending, so that no seat counts as valid too long. Nothing of the request is sent before
        the `gate` lets it pass.
        """
        headers = {"content-type": content_type} if content is not None else {}
        if user:  # for the audit of a change
            headers["licraft-user"] = quote(user, safe="@ ")
        request = self._request(method, url, path, headers, content)
        connect_s = connect_timeout_s or self.connect_timeout_s
        send = partial(self._send, url, request, content or b"", connect_s, read_timeout_s, gate)
        if unknown := await self._names.find(urlsplit(url).hostname or ""):
            return NoAnswer(url, self._clock(), unknown, may_have_arrived=False)
        kept_alive = self._idle.take(url)
        outcome = await send(kept_alive)
        if repeat and kept_alive and isinstance(outcome, NoAnswer) and outcome.broken:
            again = await send(None)
            if isinstance(again, NoAnswer):
                again = replace(again, may_have_arrived=True, broken=False)
            return replace(again, sent_at=outcome.sent_at)
        return outcome

    async def stream(
        self, url: str, path: str, headers: Mapping[str, str], take: Take, quiet_s: float
    ) -> Answer | NoAnswer:
        """Send a `GET` request, and give each part of its answer to `take` as it comes.

        Returns when the answer has ended, or when nothing has come for `quiet_s`. Only a refusal
        has a body then.
        """
        request = self._request("GET", url, path, headers, None)
        if unknown := await self._names.find(urlsplit(url).hostname or ""):
            return NoAnswer(url, self._clock(), unknown, may_have_arrived=False)
        return await self._send(
            url, request, b"", self.connect_timeout_s, quiet_s, None, self._idle.take(url), take
        )

    def unheard(self, url: str) -> bool:
        """Whether the machine of `url` does not acknowledge the bytes sent to it."""
        return self._wires.unheard(url)

    def _request(
        self, method: str, url: str, path: str, headers: Mapping[str, str], content: bytes | None
    ) -> h11.Request:
        fields = {"host": urlsplit(url).netloc, **self._headers, **headers}
        if content is not None or method != "GET":
            fields["content-length"] = str(len(content or b""))
        try:
            return h11.Request(method=method, target=path, headers=list(fields.items()))
        except (h11.LocalProtocolError, ValueError) as error:
            raise InvalidRequest(f"{url}{path}: {error}") from error

    async def _send(
        self,
        url: str,
        request: h11.Request,
        content: bytes,
        connect_s: float,
        answer_s: float,
        gate: Gate | None,
        connection: Connection | None,
        take: Take | None = None,
    ) -> Answer | NoAnswer:
        """Send a request on a connection, or else on a new one."""
        sent_at = self._clock()
        if connection is None:
            try:
                context = self._tls() if url.startswith("https:") else None
                connection = await connect(self._names, url, context, connect_s)
            # RuntimeError: threads for look-ups are refused while the interpreter ends.
            except (OSError, RuntimeError, ValueError) as error:
                trusted = self._context if self._given else None
                detail = _said(error, "cannot connect", trusted, self._file)
                return NoAnswer(url, sent_at, detail, may_have_arrived=False)
            self._wires.add(url, connection.wire)
        if issuer := connection.issuer:
            self._ca_expiry.check(self._tls, issuer)
        if gate is not None and not gate.enter(url):
            connection.close()
            detail = "another server was ready sooner"
            return NoAnswer(url, sent_at, detail, may_have_arrived=False)
        try:
            status, body = await connection.exchange(request, content, answer_s, take)
        except Late:
            return NoAnswer(url, sent_at, "no answer in time", may_have_arrived=True, late=True)
        except Broken as error:
            detail = _said(error, "connection broken")
            return NoAnswer(url, sent_at, detail, may_have_arrived=True, broken=True)
        except Unusable as error:
            return NoAnswer(url, sent_at, str(error), may_have_arrived=True)
        self._idle.keep(url, connection)
        return Answer(url, sent_at, status, body)

    def _tls(self) -> ssl.SSLContext:
        if self._context is None:
            self._context = tls_context(None)
        elif (changed_s := _changed_s(self._file)) not in (0.0, self._read_s):
            # A program may run for longer than its authority lasts: a new file counts.
            with suppress(InvalidRequest):
                self._read_s, self._context = changed_s, tls_context(self._file)
        return self._context

    async def close(self) -> None:
        """Close every connection."""
        self._idle.close()


class _IdleConnections:
    """The connections that wait for another request, the one that was used last at the end."""

    def __init__(self) -> None:
        self._kept: list[tuple[str, float, Connection]] = []

    def take(self, url: str) -> Connection | None:
        """The connection to `url` that was used last, if the server has not closed it."""
        self._close_old()
        for place in reversed(range(len(self._kept))):
            if self._kept[place][0] == url:
                connection = self._kept.pop(place)[2]
                if connection.usable:
                    return connection
                connection.close()
        return None

    def keep(self, url: str, connection: Connection) -> None:
        """Add a connection that can be used again."""
        if connection.usable:
            self._kept.append((url, asyncio.get_running_loop().time(), connection))
            self._close_old()
        else:
            connection.close()

    def close(self) -> None:
        """Close them all."""
        while self._kept:
            self._kept.pop()[2].close()

    def _close_old(self) -> None:
        oldest_s = asyncio.get_running_loop().time() - KEEPALIVE_S
        while len(self._kept) > KEEPALIVE_CONNECTIONS or (
            self._kept and self._kept[0][1] < oldest_s
        ):
            self._kept.pop(0)[2].close()


def tls_context(verify: Verify) -> ssl.SSLContext:
    """The context to check servers with; raises InvalidRequest if its file cannot be used."""
    if isinstance(verify, ssl.SSLContext):
        return verify
    if verify is None:
        return ssl.create_default_context()
    from licraft.texts import read_pem

    # From Python 3.13 on, the default context refuses authorities of companies that 3.11 takes.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cadata=read_pem(Path(verify), _MAX_CA_BYTES))
    except TextError as error:
        raise InvalidRequest(f"certificate authorities {error}") from error
    except (ValueError, ssl.SSLError) as error:
        raise InvalidRequest(
            f"certificate authorities {verify}: found no certificate; expected PEM text, with a"
            " line `-----BEGIN CERTIFICATE-----`"
        ) from error
    return context


def _changed_s(path: str) -> float:
    """When a regular file was last changed; 0 if there is none."""
    with suppress(OSError):
        if os.path.isfile(path):
            return os.stat(path).st_ctime
    return 0.0


def _said(
    error: Exception, otherwise: str, trusted: ssl.SSLContext | None = None, name: str = ""
) -> str:
    """The error in words, with the failed step in front."""
    text = in_words(error, trusted, name)
    return f"{otherwise}: {text}" if text else otherwise
