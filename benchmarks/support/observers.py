"""Send a pool the requests of an administrator's open web UI, and of Prometheus.

A browser would compete with the servers for the benchmark's cores, so threads send its requests at
the intervals of `licraft/web/state.js` and `polling.js`. The web UI shows the list of holders,
which it reloads after events: on a busy pool, that is as often as its debouncing allows.
"""

import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import httpx

from benchmarks.support.systems import Cluster

_CHANGES = "/v1/feature-changes"
_EVENTS = "/v1/events"
_METRICS = "/metrics"
_WEB_UI_INTERVALS_S = {
    "/v1/pool": 1.0,
    _CHANGES: 1.0,
    "/v1/authorizations?limit=200": 0.4,
    "/v1/sites": 5.0,
    "/v1/denials": 10.0,
    "/v1/history?hours=2": 60.0,
    "/v1/me": 30.0,
}
_SCRAPE_S = 15.0


@dataclass(slots=True)
class Observations:
    """The number of successful responses for each path, and of failures."""

    responses: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)

    def find_problems(self) -> list[str]:
        """Describe the failed requests, and the paths that never had a response."""
        paths = (*_WEB_UI_INTERVALS_S, _EVENTS, _METRICS)
        silent = [f"no response to {path}" for path in paths if not self.responses[path]]
        return silent + [f"{count} times {failure}" for failure, count in self.failures.items()]


@contextmanager
def run_observers(pool: Cluster, web_ui_url: str, doomed_url: str) -> Iterator[Observations]:
    """Observe a pool until the block exits. Requests to `doomed_url` may fail."""
    seen = Observations()
    stop = threading.Event()

    def poll(url: str, path: str, interval_s: float) -> None:
        cursor = None
        with pool.open_http_client(pool.admin_token) as client:
            while not stop.is_set():
                try:
                    response = client.get(url + path, params=cursor, timeout=30)
                    if response.raise_for_status() and path == _CHANGES:
                        cursor = {"since": response.json()["cursor"]}
                    seen.responses[path] += 1
                except httpx.HTTPError as fault:
                    if url != doomed_url:
                        seen.failures[f"{path}: {fault}"] += 1
                stop.wait(interval_s)

    def read_events() -> None:
        with pool.open_http_client(pool.admin_token) as client:
            while not stop.is_set():
                with (
                    suppress(httpx.ReadTimeout),  # An idle stream must not outlast the block.
                    client.stream("GET", web_ui_url + _EVENTS, timeout=20) as stream,
                ):
                    for _ in stream.raise_for_status().iter_bytes():
                        seen.responses[_EVENTS] += 1
                        if stop.is_set():
                            break

    polls = [(web_ui_url, *each) for each in _WEB_UI_INTERVALS_S.items()]
    polls += [(url, _METRICS, _SCRAPE_S) for url in pool.urls.values()]
    with ThreadPoolExecutor(len(polls) + 1) as threads:
        tasks = [threads.submit(read_events), *(threads.submit(poll, *each) for each in polls)]
        try:
            yield seen
        finally:
            stop.set()
        for task in tasks:
            task.result()
