"""Distribution of a feature's seats among servers, and its text form, "alpha:40^beta:30"."""

from collections.abc import Iterable, Sequence

MAX_SEATS = 1_000_000
"""The most seats that a command, a setting or a policy rule can name. It also means "no limit"."""
MAX_DISTRIBUTION_SERVERS = 64
"""How many servers a distribution may list. This exceeds the pool size, as some may have left."""
_MAX_NAME = 64
_MAX_DIGITS = 20


def parse_distribution(text: str) -> tuple[tuple[str, int], ...]:
    """Parse "alpha:40^beta:30" into (server, seats) pairs. Raise ValueError if it is invalid."""
    pairs: dict[str, int] = {}
    if text.count("^") >= MAX_DISTRIBUTION_SERVERS:
        raise ValueError(
            f"{text.count('^') + 1} servers are named; at most {MAX_DISTRIBUTION_SERVERS} can be"
        )
    for part in text.split("^"):
        name, colon, number = part.rpartition(":")
        server = name.strip()
        seats = number.strip()
        if not colon or not server:
            raise ValueError(
                f"{_quote_truncated(part.strip())} is not SERVER:SEATS, as in alpha:40^beta:30"
            )
        if len(server) > _MAX_NAME:
            raise ValueError(
                f"{_quote_truncated(server)} is not a server: a name has at most {_MAX_NAME} "
                "letters"
            )
        digits = seats.isascii() and seats.isdigit() and len(seats) <= _MAX_DIGITS
        if not digits or int(seats) > MAX_SEATS:
            raise ValueError(
                f"{_quote_truncated(seats)} seats for {server}: expected 0 to {MAX_SEATS}"
            )
        if server in pairs:
            raise ValueError(f"server {server} is named twice")
        pairs[server] = int(seats)
    return tuple(pairs.items())


def format_distribution(pairs: Iterable[tuple[str, int]]) -> str:
    """Format (server, seats) pairs as "alpha:40^beta:30"."""
    return "^".join(f"{server}:{seats}" for server, seats in pairs)


def split_seats_evenly(seats: int, servers: Sequence[str]) -> dict[str, int]:
    """Split seats evenly among servers. The first servers each get one seat of the remainder."""
    if not servers:
        return {}
    per_server, rest = divmod(seats, len(servers))
    return {server: per_server + (place < rest) for place, server in enumerate(servers)}


def distribute_new_seats(
    seats: int, allocations: dict[str, int], target: dict[str, int] | None, servers: Sequence[str]
) -> tuple[dict[str, int], int]:
    """Split new seats among servers. Return each server's part and the number left over.

    By default, the seats are split evenly. If `target` gives the number of seats that each server
    should have, the servers are filled up to those numbers in order. Leftover seats are for the
    free pool.
    """
    if target is None:
        if not servers:
            return {}, seats
        return split_seats_evenly(seats, servers), 0
    given: dict[str, int] = {}
    for server in servers:
        missing = max(0, target.get(server, 0) - allocations.get(server, 0))
        given[server] = min(seats, missing)
        seats -= given[server]
    return given, seats


def _quote_truncated(text: str) -> str:
    """Quote `text` for an error message, truncating it if it is long."""
    return repr(text if len(text) <= _MAX_NAME else f"{text[:_MAX_NAME]}...")
