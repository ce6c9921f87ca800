"""A seeded usage log of one year, for the tests and the benchmark of large reports."""

import heapq
import math
import random
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from licraft.server.usage.log_files import UsageFiles

BEGIN_S = int(datetime(2025, 12, 1, tzinfo=UTC).timestamp())
YEAR_S = 365 * 86_400
SERVERS = ("alpha", "beta", "gamma")
FEATURES = 40
USERS = 3000
_LINES = 20_000


def generate_year(events: int, seed: int = 1) -> Iterator[bytes]:
    """Yield about `events` log lines in time order, with most of the activity on workdays."""
    chance = random.Random(seed)
    weights = [1 / (n + 1) for n in range(FEATURES)]
    # A seat is held for about 50 minutes, and most requests come in 2,300 hours of the year.
    seats = [max(2, round(events / 2 * w / sum(weights) / 2300)) for w in weights]
    used = [0] * FEATURES
    held: list[tuple[float, int, int, int, str]] = []
    numbers = dict.fromkeys(SERVERS, 0)

    def line(at: float, kind: str, feature: int, user: int, checkout: str, rest: str) -> bytes:
        server = SERVERS[user % 3]
        numbers[server] += 1
        second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(at))
        return (
            f'{{"id":"{server}.{BEGIN_S}.{numbers[server]}"'
            f',"time":"{second}.{int(at % 1 * 1e6):06}Z","kind":"{kind}"'
            f',"server":"{server}","feature":"feature{feature}","count":1'
            f',"checkout":"{checkout}","client":{{"id":"c-{user:016x}","user":"user{user}"'
            f',"host":"ws{user}.example.com","pid":{user + 300},"app":"cad.exe"}}{rest}}}'
        ).encode()

    at, made = float(BEGIN_S), 0
    pause_s = YEAR_S / (events / 2)
    while made < events:
        moment = time.gmtime(at)
        busy = 3.3 if moment.tm_wday < 5 and 7 <= moment.tm_hour < 18 else 0.12
        at += chance.expovariate(busy / pause_s)
        while held and held[0][0] <= at:
            end, feature, user, number, seconds = heapq.heappop(held)
            used[feature] -= 1
            made += 1
            yield line(end, "returned", feature, user, f"{number:032x}", f',"seconds":{seconds}')
        (feature,) = chance.choices(range(FEATURES), weights)
        user = chance.randrange(USERS)
        made += 1
        if used[feature] >= seats[feature]:
            yield line(at, "denied", feature, user, "", ',"reason":"no_seats"')
            continue
        used[feature] += 1
        length_s = chance.lognormvariate(math.log(1500), 1.2)
        heapq.heappush(held, (at + length_s, feature, user, made, f"{length_s:.3f}"))
        yield line(at, "granted", feature, user, f"{made:032x}", "")


def write_usage_log(folder: Path, events: int, seed: int = 1) -> int:
    """Write a synthetic one-year usage log, and return its number of events."""
    files, lines, count = UsageFiles(folder), [], 0
    for line in generate_year(events, seed):
        lines.append(line)
        count += 1
        if len(lines) == _LINES:
            files.append(lines)
            lines = []
    if lines:
        files.append(lines)
    return count
