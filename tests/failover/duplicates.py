"""Finds the seats that servers keep for an application besides the one that it received.

If a server stalls or a response is lost, two servers may grant one request. The duplicate must end
within 10 s of its server's return. The exception is clients that should share a seat, but were
given one each. Both use theirs until the next heartbeat merges them, and the vacated seat then
expires.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass

PERIOD_S = 0.5
LIMIT_S = 10.0
EXPIRY_MARGIN_S = 5.0
"""Servers add the allowed clock drift to the `ttl`, and look for expired checkouts periodically."""


@dataclass
class Duplicate:
    """A period in which an application had a surplus seat."""

    app: str
    has_same_id: bool
    since_s: float
    seconds: float = 0.0
    limit_s: float = LIMIT_S

    @property
    def is_overdue(self):
        return self.seconds > self.limit_s


class DuplicateMonitor:
    """Reads the ledgers of all working servers. A failed server's seats are reclaimed anyway."""

    def __init__(self, world):
        self._world = world
        self._current = {}
        self._found = []
        self._app_by_token = {}
        self._task = world.spawn(self._run())

    async def finish(self):
        """Wait until each duplicate has ended or is overdue. Return all that there were."""
        while not all(each.is_overdue for each in self._current.values()):
            assert not self._task.done(), self._task
            await asyncio.sleep(PERIOD_S)
        assert not self._task.done(), self._task
        # One that was seen only once may be a checkout on its way to another server.
        return [each for each in self._found if each.seconds]

    async def _run(self):
        ttl_s = self._world.pool.ttl_s
        while True:
            await asyncio.sleep(PERIOD_S)
            now_s, earlier, self._current = self._world.now(), self._current, {}
            for owner, ids in self._list_surpluses():
                app = owner.name
                if app not in earlier:
                    earlier[app] = Duplicate(app, len(ids) == 1, now_s)
                    self._found.append(earlier[app])
                duplicate = self._current[app] = earlier[app]
                duplicate.seconds = round(now_s - duplicate.since_s, 1)
                if len(ids) > 1 and ids == {seat.id for seat in owner.seats}:
                    duplicate.limit_s = ttl_s / 3 + ttl_s + EXPIRY_MARGIN_S

    def _list_surpluses(self):
        """Yield each application with a surplus seat, and its checkouts' IDs."""
        held = self._read_ledgers()
        for app in self._world.apps:
            if checkouts := {each for each in held[app.name] if each[1] != app.expired_id}:
                if app.is_closed and app.seats:  # Its own seat counts even after the checkin.
                    checkouts.add(_locate_own_seat(app, checkouts))
                if len(checkouts) > 1:
                    yield app, {id for _, id in checkouts}

    def _read_ledgers(self):
        pool, held = self._world.pool, defaultdict(set)
        for name in pool.running:
            server = pool.server(name)
            if server.lease.is_valid() and not pool.engine(name).paused:
                for checkout in server.grants.ledger:
                    if checkout.token not in self._app_by_token:  # Decoding a token is slow.
                        self._app_by_token[checkout.token] = checkout.client.app
                    held[self._app_by_token[checkout.token]].add((name, checkout.id))
        return held


def _locate_own_seat(app, checkouts):
    """Return the server and the ID of the seat that an application has received.

    Any client of a shared seat can move it in a failover, while the others still name the failed
    server. The new server keeps that seat for a `ttl`, because it may have further clients.
    """
    places = [(seat.server, seat.id) for seat in app.seats]
    held = [place for place in places if place in checkouts]
    return held[0] if held and app.began_with_one_seat else places[0]
