"""Encoding of backups, which splits a large pool state into parts and joins them again.

The state of a very large pool has tens of megabytes. That is too much for one Raft command, and
encoding it in one JSON call would stall the server. Each *part* is a `PoolState` with only some of
the features, contacts, LDAP groups, named users, pool-held seats, sites, bookings or past policies.
The *head* has everything else.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from licraft.core.codec import CodecError, decode_state, encode_state
from licraft.core.licenses.named_users import NamedUser, NamedUserList, add_named_users
from licraft.core.pool.ldap_groups import LdapState
from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import AllocationTable
from licraft.core.seats.pool_held_seats import PoolHeldSeats
from licraft.core.seats.quota import QuotaState

PART_BYTES = 256 * 1024
_PART_ITEMS = 1000
_ONE_LINE_BYTES = 4 * 1024 * 1024
"""State version 3 can read a backup only as a single line of at most this size."""


def split_backup(
    saved_state: PoolState, part_bytes: int = PART_BYTES
) -> list[tuple[PoolState, bytes]]:
    """Split a backup into pieces that each fit in one Raft command.

    The backup's features, contacts, offline and booked seats, and bookings are divided into
    *parts*, which must be restored in order. Everything else goes into one *head*. Each piece is
    returned together with its encoded bytes.

    A part exceeds `part_bytes` only if it consists of a single item. The head has no size limit.
    """
    empty = PoolState(version=saved_state.version)

    def with_pool_held(pool_held: dict[str, PoolHeldSeats]) -> PoolState:
        quotas = {
            id: saved_state.quotas.claims[id] for id in pool_held if id in saved_state.quotas.claims
        }
        return replace(empty, pool_held=pool_held, quotas=QuotaState(claims=quotas))

    def with_named_users(feature: str, users: dict[str, NamedUser]) -> PoolState:
        return replace(empty, named_users={feature: NamedUserList(users=users)})

    def cut[K, T](
        items: Mapping[K, T], make: Callable[[dict[K, T]], PoolState], step: int = _PART_ITEMS
    ) -> Iterator[tuple[PoolState, bytes]]:
        keys = list(items)
        for first in range(0, len(keys), step):
            some = {key: items[key] for key in keys[first : first + step]}
            part = make(some)
            data = encode_state(part)
            if len(data) <= part_bytes or len(some) == 1:
                yield part, data
            else:
                yield from cut(some, make, (len(some) + 1) // 2)

    head = replace(
        saved_state,
        table=AllocationTable(),
        contacts={},
        pool_held={},
        quotas=QuotaState(),
        bookings={},
    )
    head.ldap = replace(saved_state.ldap, groups={})
    head.named_users = {}
    head.sites = {}
    head.past_policies = {}
    return [
        (head, encode_state(head)),
        *cut(saved_state.table.features, lambda some: replace(empty, table=AllocationTable(some))),
        *cut(saved_state.contacts, lambda some: replace(empty, contacts=some)),
        *cut(saved_state.ldap.groups, lambda some: replace(empty, ldap=LdapState(some))),
        *(
            part
            for feature, names in saved_state.named_users.items()
            for part in cut(names.users, partial(with_named_users, feature))
        ),
        *cut(saved_state.pool_held, with_pool_held),
        *cut(saved_state.sites, lambda some: replace(empty, sites=some)),
        *cut(saved_state.bookings, lambda some: replace(empty, bookings=some)),
        *cut(saved_state.past_policies, lambda some: replace(empty, past_policies=some)),
    ]


def encode_backup(saved_state: PoolState) -> str:
    """Encode a backup of the pool state: as one line if small, or else one line per part."""
    lines = [data for _, data in split_backup(saved_state)]
    if sum(map(len, lines)) <= _ONE_LINE_BYTES:
        return encode_state(saved_state).decode()
    return "\n".join([line.decode() for line in lines])


def decode_backup(text: str) -> PoolState:
    """Decode the output of `encode_backup`. Raise CodecError if it is invalid."""
    try:
        saved, *parts = [decode_state(line.encode()) for line in text.rstrip("\n").split("\n")]
    except UnicodeError as error:
        raise CodecError(f"not valid Unicode: {error}") from error
    for part in parts:
        saved.table.features |= part.table.features
        saved.contacts |= part.contacts
        saved.ldap.groups |= part.ldap.groups
        add_named_users(saved.named_users, part.named_users)
        saved.pool_held |= part.pool_held
        saved.sites |= part.sites
        saved.past_policies |= part.past_policies
        saved.bookings |= part.bookings
        for id, claim in part.quotas.claims.items():
            saved.quotas.add_claim(id, claim)
    return saved
