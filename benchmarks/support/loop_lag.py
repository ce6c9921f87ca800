"""An in-process probe that detects event-loop stalls and records what caused them.

Each pause is measured in wall time, which is what clients experience, and in the CPU time of the
loop's thread. On a busy machine, only the wall time includes time spent on other processes.
"""

import asyncio
import gc
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

BEAT_S = 0.001
_MIN_PAUSE_S = 0.005


@dataclass(frozen=True, slots=True)
class LoopPause:
    """One event-loop pause in milliseconds: wall time, CPU time, and the time of labeled
    activities.
    """

    wall_ms: float
    cpu_ms: float
    parts_ms: Mapping[str, float]


class LagProbe:
    """A 1 ms timer on the running event loop that records a pause whenever it fires late."""

    def __init__(self) -> None:
        self.pauses: list[LoopPause] = []
        self._parts: dict[str, float] = {}
        self._loop = asyncio.get_running_loop()
        self._wall_s = time.perf_counter()
        self._cpu_s = time.thread_time()
        self._gc_s = 0.0
        self._timer = self._loop.call_later(BEAT_S, self._on_timer)
        gc.callbacks.append(self._on_gc_event)

    @contextmanager
    def label_activity(self, name: str) -> Iterator[None]:
        """Attribute the time spent in this block to `name` in any pause that includes it."""
        started = time.perf_counter()
        try:
            yield
        finally:
            self._add_activity_time(name, time.perf_counter() - started)

    def clear(self) -> None:
        """Discard the pauses recorded so far."""
        self.pauses.clear()

    def close(self) -> None:
        """Stop the probe."""
        self._timer.cancel()
        gc.callbacks.remove(self._on_gc_event)

    def _on_timer(self) -> None:
        wall_s = time.perf_counter()
        cpu_s = time.thread_time()
        late_s = wall_s - self._wall_s - BEAT_S
        if late_s > _MIN_PAUSE_S:
            self.pauses.append(LoopPause(late_s * 1e3, (cpu_s - self._cpu_s) * 1e3, self._parts))
        self._parts = {}
        self._wall_s = wall_s
        self._cpu_s = cpu_s
        self._timer = self._loop.call_later(BEAT_S, self._on_timer)

    def _on_gc_event(self, phase: str, info: Mapping[str, int]) -> None:
        if phase == "start":
            self._gc_s = time.perf_counter()
        else:
            self._add_activity_time("garbage", time.perf_counter() - self._gc_s)

    def _add_activity_time(self, name: str, seconds: float) -> None:
        self._parts[name] = self._parts.get(name, 0.0) + seconds * 1e3
