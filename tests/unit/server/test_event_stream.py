"""A slow reader of the event stream learns how many events it missed; a reconnecting reader misses
none.
"""

import asyncio
from contextlib import aclosing
from itertools import cycle, islice

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.client.admin.events import EventReader
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.admin.views import event_subscriptions
from licraft.server.events import stream
from licraft.testing import run_virtual
from licraft.util.clock import SystemClock


async def test_slow_reader_is_notified_of_the_number_of_missed_events(monkeypatch):
    monkeypatch.setattr(stream, "MAX_RETAINED", 10)
    events = stream.EventStream("alpha", SystemClock())
    events.emit(EventKind.SERVER, "0")
    reader = EventReader()
    async with aclosing(
        event_subscriptions.EventSubscriptions(events, lambda: False).subscribe({"last": "1"})
    ) as parts:
        assert reader.feed(await anext(parts)) == []
        assert [event.text for event in reader.feed(await anext(parts))] == ["0"]
        for number in range(1, 31):
            events.emit(EventKind.SERVER, str(number))
        missed, *rest = reader.feed(await anext(parts))
    assert (missed.kind, missed.count, missed.server) == (EventKind.MISSED, 20, "alpha")
    assert missed.time == rest[0].time
    assert [event.text for event in rest] == [str(number) for number in range(21, 31)]


async def test_events_of_a_restarted_server_arrive_although_its_clock_was_set_back():
    events = stream.EventStream("alpha", SystemClock())
    reader, place = EventReader(), {"Last-Event-ID": "beta.200.5,"}
    async with aclosing(
        event_subscriptions.EventSubscriptions(events, lambda: False).subscribe(place)
    ) as parts:
        await anext(parts)
        event = PoolEvent("beta.150.1", "", EventKind.SERVER, "beta")
        events.append(event, msgspec.json.encode(event))
        assert reader.feed(await anext(parts)) == [event]
        assert reader.last_event_id == "beta.150.1,"


async def test_reader_misses_nothing_wherever_its_connection_breaks():
    events = stream.EventStream("alpha", SystemClock())
    events.emit(EventKind.SERVER, "before the subscription")
    subscriptions = event_subscriptions.EventSubscriptions(events, lambda: False)
    async with aclosing(subscriptions.subscribe({})) as parts:
        greeting = await anext(parts)
        ids = [events.emit(EventKind.SERVER).id for _ in range(2)]
        batch = await anext(parts)
    ids.append(events.emit(EventKind.SERVER).id)
    for length in range(len(batch) + 1):
        reader = EventReader()
        seen = [event.id for event in reader.feed(greeting + batch[:length])]
        rest, _ = await read(events, {"Last-Event-ID": reader.last_event_id})
        assert list(dict.fromkeys(seen + rest)) == ids, batch[:length]


@pytest.mark.parametrize(("subscribers", "writes"), [(1, 20), (200, 5), (600, 5)])
def test_many_subscribers_get_all_events_in_fewer_writes(subscribers, writes):
    async def receive():
        events = stream.EventStream("alpha", SystemClock())
        subscriptions = event_subscriptions.EventSubscriptions(events, lambda: events.count > 40)
        categories = islice(cycle(event_subscriptions.SubscriberCategory), subscribers)

        async def follow(category):
            reader, parts = EventReader(), subscriptions.subscribe({}, audience=category)
            return [reader.feed(part) async for part in parts][1:]

        followers = asyncio.gather(*map(follow, categories))
        await asyncio.sleep(0.05)  # All have subscribed. The time is virtual.
        for _ in range(40):
            events.emit(EventKind.SERVER)
            await asyncio.sleep(0.1)
        events.emit(EventKind.SERVER)
        return (await followers)[-1]

    batches = run_virtual(receive())
    assert (len(batches), sum(map(len, batches))) == (writes, 40)


class Origin:
    """The ordered events that one server emits; the server may restart."""

    def __init__(self, name):
        self.name, self.start, self.made = name, 100, 0
        self.told = []

    def tell(self, again):
        if again:
            self.start, self.made = self.start + 1, 0
        self.made += 1
        id = f"{self.name}.{self.start}.{self.made}"
        self.told.append(PoolEvent(id, "", EventKind.SERVER, self.name))


@given(st.data())
@pytest.mark.gate
def test_reader_that_switches_servers_gets_each_event_once(data):
    """Whatever the order in which the events of several servers have come to both."""
    origins = [Origin(name) for name in ("alpha", "beta.1", "gamma")]
    streams = [
        stream.EventStream("alpha", SystemClock()),
        stream.EventStream("beta.1", SystemClock()),
    ]
    known = [[0, 0, 0], [0, 0, 0]]

    def get(at, number):
        """The next event of a server comes to one of both."""
        for event in origins[number].told[known[at][number] :][:1]:
            known[at][number] += 1
            streams[at].append(event, msgspec.json.encode(event))

    def go_on(steps):
        for _ in range(data.draw(st.integers(0, steps))):
            number = data.draw(st.integers(0, 2))
            if data.draw(st.booleans()):
                origins[number].tell(again=data.draw(st.integers(0, 9)) == 0)
            get(data.draw(st.integers(0, 1)), number)

    go_on(30)
    seen, place = asyncio.run(read(streams[0], {"last": "1000"}))
    go_on(10)
    if data.draw(st.booleans()):
        more, place = asyncio.run(read(streams[1], {"Last-Event-ID": place}))
        seen += more
    for number, origin in enumerate(origins):
        for _ in origin.told:
            get(1, number)
    seen += asyncio.run(read(streams[1], {"Last-Event-ID": place}))[0]
    assert sorted(seen) == sorted(event.id for origin in origins for event in origin.told)


async def read(events, parameters):
    """Return the ids of a stream's available events, and the position to resume from."""
    reader, looks = EventReader(), iter((False, True))
    with pytest.MonkeyPatch.context() as changed:
        changed.setattr(event_subscriptions, "_POLL_INTERVAL_S", 0)
        watcher = event_subscriptions.EventSubscriptions(events, lambda: next(looks)).subscribe(
            parameters
        )
        told = [event.id async for part in watcher for event in reader.feed(part)]
    return told, reader.last_event_id or parameters.get("Last-Event-ID", "")
