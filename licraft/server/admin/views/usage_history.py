"""In-memory history of each feature's recent usage in the whole pool.

Each server records the usage that it has observed since it started, without querying its peers. It
keeps the last two hours at one-minute resolution and the last day at ten-minute resolution, which
takes 19 MB for 4,000 features.
"""

from array import array
from collections import Counter, deque
from collections.abc import Iterator

from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.demand import is_seat_shortage
from licraft.schema.events import PoolEvent
from licraft.schema.history import FeatureHistory, History
from licraft.schema.pool import Concern
from licraft.server.admin.views.seat_counter import SeatCounter
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.events.denials import DenialTracker
from licraft.server.health.advice import AdviceCollector
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_statistics import pool_wait_counts, wanted_seats
from licraft.util.clock import Clock, format_timestamp

STEP_S = 60
STEPS = 120
STEPS_PER_LONG_STEP = 10
"""The number of one-minute samples that are merged into one ten-minute sample."""
LONG_STEPS = 144
_BATCH_SIZE = 500

type _SamplesByFeature = dict[str, array[int]]
"""For each feature, a flat array that holds the values of consecutive samples."""
_VALUES_PER_SAMPLE = 4
"""The values in each sample: seats in use, seats in service, seats waited for, and denied
requests.
"""


class UsageHistory:
    """Time series of the pool-wide usage of all features, as observed by this server."""

    def __init__(
        self,
        server: str,
        replicated: ReplicatedState,
        grants: GrantManager,
        denials: DenialTracker,
        clock: Clock,
        seat_counter: SeatCounter,
    ) -> None:
        self._server = server
        self._replicated = replicated
        self._grants = grants
        self._denials = denials
        self._clock = clock
        self._seat_counter = seat_counter
        self._begin_s = clock.wall()
        self._due_s = clock.now() + STEP_S
        self._count = 0
        self._short_term: _SamplesByFeature = {}
        self._long_term: _SamplesByFeature = {}
        # Any existing denials were loaded from the usage log and predate this process.
        self._last_denial: PoolEvent | None = denials.recent[-1] if denials.recent else None
        self._denied: Counter[str] = Counter()
        self._shortages = deque([set[str]()], maxlen=LONG_STEPS)
        """For each ten-minute sample, the features that denied a request for lack of seats."""
        self._adding: Iterator[None] = iter(())
        self.advice: list[Concern] = []
        """Advice based on the last day, updated with each ten-minute sample."""

    def tick(self) -> None:
        """Count newly denied checkouts, and sample each feature's usage if a sample is due."""
        self._count_denials()
        now = self._clock.now()
        if now >= self._due_s:  # After a pause, catch up by one sample per tick, for at most a day.
            self._due_s = max(self._due_s, now - STEP_S * STEPS_PER_LONG_STEP * LONG_STEPS) + STEP_S
            for _ in self._adding:
                pass  # Finish the previous sample first.
            self._adding = self._record_sample()
        next(self._adding, None)

    def recent_history(self, hours: float) -> History:
        """Return the last `hours` of history, at the finest resolution that covers that period."""
        if hours * 3600 <= STEPS * STEP_S:
            steps = self._short_term
            step_s = STEP_S
            known = self._count
        else:
            begun = self._count % STEPS_PER_LONG_STEP
            steps = {
                name: self._long_term.get(name, array("I")) + _merge_samples(numbers, begun)
                for name, numbers in self._short_term.items()
            }
            step_s = STEP_S * STEPS_PER_LONG_STEP
            known = -(-self._count // STEPS_PER_LONG_STEP)
        length = min(known, int(hours * 3600 / step_s))
        features = {name: _to_feature_history(numbers, length) for name, numbers in steps.items()}
        return History(
            format_timestamp(self._clock.wall()), step_s, features, format_timestamp(self._begin_s)
        )

    def _count_denials(self) -> None:
        recent = self._denials.recent
        if recent and recent[-1] is not self._last_denial:
            for event in reversed(recent):
                if event is self._last_denial:
                    break
                self._denied[event.feature] += event.times
                if is_seat_shortage(event):
                    self._shortages[-1].add(event.feature)
            self._last_denial = recent[-1]

    def _record_sample(self) -> Iterator[None]:
        """Record a one-minute sample, and a ten-minute sample if one is complete.

        This generator yields between batches, to spread thousands of features over several ticks.
        """
        state = self._replicated.state
        features = [seats for seats in state.table.features.values() if not seats.is_removed]
        denied = self._denied
        self._denied = Counter()
        self._count += 1
        is_long = self._count % STEPS_PER_LONG_STEP == 0
        short: _SamplesByFeature = {}
        long: _SamplesByFeature = {}
        advice = AdviceCollector(STEP_S * STEPS_PER_LONG_STEP, is_site=state.uplink is not None)
        shortages = list(self._shortages)
        if is_long:
            self._shortages.append(set())
        for number, seats in enumerate(features, 1):
            name = seats.feature
            counts = self._seat_counter.count(seats)
            step = [
                counts.in_use,
                counts.total or 0,
                self._count_seats_waited_for(seats),
                denied[name],
            ]
            short[name] = _append_sample(self._short_term.get(name), step, STEPS)
            if is_long:
                merged = _merge_samples(short[name], STEPS_PER_LONG_STEP)
                long[name] = _append_sample(self._long_term.get(name), merged, LONG_STEPS)
                day = _to_feature_history(long[name], len(long[name]) // _VALUES_PER_SAMPLE)
                if seats.overdraft or any(day.waiting) or any(day.denied):
                    advice.analyze_feature(
                        name,
                        day,
                        seats.entitled if seats.overdraft else None,
                        counts.offline,
                        [name in some for some in shortages[-len(day.denied) :]],
                        in_units=counts.kind == "units",
                    )
            if number % _BATCH_SIZE == 0:
                yield
        self._short_term = short
        if is_long:
            self._long_term, self.advice = long, advice.build_advice()

    def _count_seats_waited_for(self, seats: FeatureSeats) -> int:
        """Return the number of seats that queued requests are waiting for in the whole pool.

        Peers report their queues only with their lease renewals. The number of seats that
        servers are trying to borrow from each other is therefore used as a lower bound.
        """
        state = self._replicated.state
        counts = pool_wait_counts(state, self._server, seats.feature, self._grants.wait_queue)
        return max(wanted_seats(counts), sum(borrow.need for borrow in seats.pending.values()))


def _append_sample(
    numbers: array[int] | None, more: array[int] | list[int], maximum: int
) -> array[int]:
    """Append a sample to a series and return the series, trimmed to the last `maximum` samples."""
    numbers = array("I") if numbers is None else numbers
    numbers.extend(more)
    del numbers[: -maximum * _VALUES_PER_SAMPLE]
    return numbers


def _merge_samples(numbers: array[int], count: int) -> array[int]:
    """Merge the last `count` samples into one, with peak seat counts and total denials.

    Return an empty array if `count` is 0.
    """
    if not count:
        return array("I")
    last = numbers[-count * _VALUES_PER_SAMPLE :]
    return array(
        "I",
        [*(max(last[of::_VALUES_PER_SAMPLE]) for of in range(3)), sum(last[3::_VALUES_PER_SAMPLE])],
    )


def _to_feature_history(numbers: array[int], length: int) -> FeatureHistory:
    """Return a feature's last `length` samples.

    The time before the feature was licensed is padded with zeros.
    """
    numbers = numbers[-length * _VALUES_PER_SAMPLE :] if length else array("I")
    before = [0] * (length - len(numbers) // _VALUES_PER_SAMPLE)
    return FeatureHistory(
        *(before + numbers[of::_VALUES_PER_SAMPLE].tolist() for of in range(_VALUES_PER_SAMPLE))
    )
