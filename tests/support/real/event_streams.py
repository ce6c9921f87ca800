"""Reads the HTTP event stream of a real server."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import httpx

from support.polling import TIMEOUT_S
from support.real.processes import ServerPool


@contextmanager
def stream_lines(
    pool: ServerPool, server: str, place: str = "", **wanted: str
) -> Iterator[Iterator[str]]:
    """The lines that one server streams. Past events have names only for an administrator."""
    token = pool.admin if place or "last" in wanted else pool.client
    headers = {"authorization": f"Bearer {token}"}
    headers |= {"last-event-id": place} if place else {}
    url = f"{pool.urls[server]}/v1/events"
    with httpx.stream("GET", url, params=wanted, headers=headers, timeout=20) as answer:
        assert answer.status_code == 200, answer.read()
        assert answer.headers["content-type"] == "text/event-stream"
        lines = answer.iter_lines()
        next(lines)  # The stream is open, so it will include every later event.
        yield fail_when_idle(lines)


def fail_when_idle(lines):
    """Pass lines on, but fail after waiting for 30 s: keep-alives defeat the read timeout.

    Keep-alives that have piled up while the test did something else take no time to read.
    """
    waited_s = 0.0
    reading_since_s = time.monotonic()
    for line in lines:
        waited_s += time.monotonic() - reading_since_s
        assert line != ":" or waited_s < TIMEOUT_S, "the expected event has not arrived"
        yield line
        reading_since_s = time.monotonic()


@contextmanager
def events(pool: ServerPool, server: str, place: str = "", **wanted: str) -> Iterator[Iterator]:
    """The events that one server streams, as JSON objects."""
    with stream_lines(pool, server, place, **wanted) as told:
        yield (json.loads(line[6:]) for line in told if line.startswith("data: "))
