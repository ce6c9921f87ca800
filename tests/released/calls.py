"""HTTP requests exactly as released clients send them, with the released server's responses.

A file lists the requests in order, each followed by its response. The server's data is in the same
directory. Later requests reuse tokens from earlier responses, so a replay substitutes the current
tokens for the recorded ones.
"""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.client import HTTPResponse
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import httpx
from support.real.processes import wait_for

from licraft.client import Client
from licraft.errors import LicraftError
from licraft.offline.connection_file import parse_connection
from released import data

HOST = b"127.0.0.1:7700"
"""The address that the released clients were given."""
SECRET = ("token", "id", "ticket")
"""The fields whose values a server generates and clients send back."""
CHANGE_TEXTS = {"title", "lines", "refusal", "message"}


LINES = 20
"""How many lines of a usage log are recorded."""


class Call(NamedTuple):
    """A request, with the status and JSON body of its response."""

    request: bytes
    status: int
    answer: Any


def differences(folder: Path) -> Iterator[str]:
    """Return how the current server's responses to the requests in `folder` differ from the
    recorded ones.
    """
    calls = read(folder / "calls.txt")
    changed: dict[bytes, bytes] = {}
    with data.served(folder / "data") as (url, _):
        for call in calls:
            request = _correct_length(_with(call.request, changed))
            status, answer = _send_request(url, request)
            told = request.partition(b"\r\n")[0].decode()
            if status != call.status:
                yield f"{told}: was {call.status}, is {status} with {answer}"
            _map_generated_values(call.answer, answer, changed)
            known = json.loads(_with(json.dumps(call.answer).encode(), changed))
            if told.startswith("GET /v1/connection ") and status == call.status:
                for body in (known, answer):  # The text around the encoded block is for people.
                    body["text"] = parse_connection(body["text"].encode(), told)
            if told.startswith("GET /v1/usage/summaries") and status == call.status:
                for file in (*known, *answer):  # An internal cache, empty until it is built.
                    file["summary"] = type(file["summary"]).__name__
            if " /v1/changes/" in told and status == call.status:
                for body in (known, answer):  # The API says that these texts may be reworded.
                    body |= {key: bool(body[key]) for key in body.keys() & CHANGE_TEXTS}
            yield from (f"{told}: {fault}" for fault in data.lost(known, answer))


def _with(text: bytes, changed: dict[bytes, bytes]) -> bytes:
    for old, new in changed.items():
        text = text.replace(old, new)
    return text


def _correct_length(request: bytes) -> bytes:
    """Update `Content-Length`, because a current token can be longer than the recorded one."""
    head, separator, body = request.partition(b"\r\n\r\n")
    return (
        re.sub(rb"(?im)^(content-length: *)\d+", rb"\g<1>%d" % len(body), head) + separator + body
    )


def _map_generated_values(
    before: Any, now: Any, changed: dict[bytes, bytes], name: str = ""
) -> None:
    """Record which current values correspond to the values that the released server generated."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key in before.keys() & now.keys():
            _map_generated_values(before[key], now[key], changed, key)
    elif isinstance(before, list) and isinstance(now, list):
        for old, new in zip(before, now, strict=False):
            _map_generated_values(old, new, changed, name)
    elif name in SECRET and isinstance(before, str) and isinstance(now, str) and len(before) > 7:
        has_grown = name == "token" and len(now) > len(before)
        if len(now) == len(before) or has_grown:
            changed[before.encode()] = now.encode()


def _send_request(url: str, request: bytes) -> tuple[int, Any]:
    """Send a request unchanged. From an event stream, read only the requested events."""
    host, _, port = url.removeprefix("http://").partition(":")
    with socket.create_connection((host, int(port)), timeout=20) as connection:
        connection.sendall(request)
        with HTTPResponse(connection) as answer:
            answer.begin()
            return answer.status, _read(answer, request)


def _read(answer: HTTPResponse, request: bytes) -> Any:
    kind = answer.headers.get_content_type()
    if kind == "text/event-stream":
        found = re.search(rb"last=(\d+)", request)
        events = (line for line in answer if line.startswith(b"data:"))
        return [json.loads(next(events)[5:]) for _ in range(int(found[1]) if found else 1)]
    text = answer.read()
    if kind in ("application/json", "application/problem+json"):
        return json.loads(text)
    return [json.loads(line) for line in text.splitlines()[:LINES]]


# --- The file ---

_CALL = re.compile(r"((?:.|\n)+?)\n=> (\d+) (.*)\n\n")


def read(path: Path) -> list[Call]:
    """Read the recorded requests from a file."""
    calls = []
    for request, status, answer in _CALL.findall(path.read_text("utf-8")):
        head, _, body = request.partition("\n\n")
        sent = head.replace("\n", "\r\n") + "\r\n\r\n" + body
        calls.append(Call(sent.encode(), int(status), json.loads(answer)))
    return calls


def write(folder: Path, use: Callable[[str, list[Call]], None]) -> None:
    """Record the traffic between the clients and the server of this release."""
    calls: list[Call] = []
    with data.served(folder / "data") as (url, _), _recorder(url, calls) as recorder:
        use(recorder, calls)
    texts = []
    for call in calls:
        request = call.request.decode().replace("\r\n", "\n")
        texts.append(f"{request}\n=> {call.status} {json.dumps(call.answer, ensure_ascii=False)}")
    (folder / "calls.txt").write_text("\n\n".join(texts) + "\n\n", "utf-8")


@contextlib.contextmanager
def _recorder(url: str, calls: list[Call]) -> Iterator[str]:
    """A proxy that forwards requests and records them with their responses."""
    one_by_one = threading.Lock()
    listener = socket.create_server(("127.0.0.1", 0))
    address = f"127.0.0.1:{listener.getsockname()[1]}"

    def serve(connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as incoming:
            while head := b"".join(takewhile(bytes.strip, incoming)):
                length = re.search(rb"(?i)content-length: (\d+)", head)
                body = incoming.read(int(length[1])) if length else b""
                request = head.replace(address.encode(), HOST) + b"\r\n" + body
                with one_by_one:
                    status, answer = _send_request(url, request)
                    calls.append(Call(request, status, answer))
                said = b"" if status == 204 else json.dumps(answer).encode()
                kind = b"application/json" if status < 400 else b"application/problem+json"
                if b"/v1/events" in head:
                    said = b"".join(b"data: %b\n\n" % json.dumps(e).encode() for e in answer)
                    kind = b"text/event-stream"
                if b"/v1/usage" in head:
                    said = b"".join(json.dumps(e).encode() + b"\n" for e in answer)
                begin = b"HTTP/1.1 %d -\r\ncontent-type: %b\r\ncontent-length: %d\r\n\r\n"
                connection.sendall(begin % (status, kind, len(said)) + said)

    def listen() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=serve, args=listener.accept()[:1], daemon=True).start()

    threading.Thread(target=listen, daemon=True).start()
    try:
        yield f"http://{address}"
    finally:
        listener.close()


def use_pool(url: str, calls: list[Call]) -> None:
    """Exercise the pool's API as clients and people do. Queries come first, before seats expire."""
    for command in ("report usage", "free cad", "policy show", "booking list"):
        data.run(command, url)
    with Client([url], user="ann", host="ws1", app="cad", project="p 1") as client:
        client.queue("cad")
        client.check("cad", count=2)
        client.denials()
        client.rules("cad")
        client.history()
        client.failovers()
        client.transfers()
        client.connection_file()
        client.reservations()
        client.policy_history()
        client.past_policy(2)
        next(client.events(["denied"], last=1))
        with client.checkout("sim", id="call-1"):
            wait_for(lambda: b"/v1/heartbeats" in calls[-1].request, 120, "a heartbeat")
        with client.checkout_all({"cad": 1, "sim": 1}, id="call-2"):
            pass
        with mock.patch.dict(os.environ, {"LICRAFT_BOOKING": "4711"}):
            client.checkout("cad", id="call-3").checkin()
        client.install_policy(data.POLICY.replace("number: 3", "number: 4"))
        client.roll_back_policy(3)
        client.asks()
        client.administrators()
        client.set_pool(shown_as="Acme Corp", contacts={"sim": "the lab"})
        client.set_pool(grace=1800, backup_interval=7 * 86_400)
        client.set_leader_priority(["alpha"])
        client.add_administrator("erin", "reads")
        client.remove_administrator("erin")
        client.add_administrator("hank", "helpdesk")
        for shows_names in (False, True):
            client.set_pool(client_names=shows_names)
        with client.unless_changed(client.preview_change("revoke", "ann-2").etag):
            client.make_change("revoke", "ann-2")
        client.change_booking("monday", {"sim": 2}, user="bob")
    environ = os.environ | {"LICRAFT_SERVERS": url, "LOGNAME": "ann"}
    for booking in ("", "4711"):
        command = [sys.executable, "-m", "licraft", "exec", "cad", "--", "true"]
        subprocess.run(command, env=environ | {"LICRAFT_BOOKING": booking}, check=True)
    for command in (
        "booking make job-7 cad=1 sim=1 --for 1h --user ann",
        "booking make job-8 cad=1 --from 2999-12-31T08:00 --for 1h --user ann",
        "booking end job-7 --user ann",
        "offline renew cad --days 3",
        "offline list --pool",
        "offline return cad",
        "offline take cad --days 2",
        "license set-clock",
    ):
        data.run(command, url)
    statement = Path(__file__).parent / "format-4/statements/usage-acme-2026-12.json"
    with httpx.Client(base_url=url, trust_env=False) as browser:  # Only the web UI sends these.
        browser.post("/v1/named-users/parse", json={"text": "ann; bob"})
        browser.post("/v1/usage/statement/verify", json={"text": statement.read_text("utf-8")})
    with Client([url]) as client, contextlib.suppress(LicraftError):  # This pool is no site.
        client.leave_parent()
    with Client([url]) as client:  # This is last, because later responses would show its time.
        client.record_backup()
