"""Counts the seats that a policy limits or reserves, and the seats of newer versions.

A checkout that one of these counts concerns needs a *right* beside its seats. Rights are replicated
state: one count for the whole pool, whichever servers the seats come from. `core.rules.rights`
changes it.

A program that the oldest licensed version of a feature serves needs no right for its version. For
each newer version, the programs that need it or a later one have no more seats than are licensed of
these versions. So each program can have a seat of a version that serves it.

A seat that is proved to be of a vendor's codes needs a right, too, if its feature also has seats of
other codes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from licraft.core.product_version import Versions, too_old
from licraft.core.versions import KNOWN, since


@dataclass(frozen=True, slots=True)
class Right:
    """The seats of one checkout, and the counts that have them.

    More than one of the `servers` may have the checkout, or ask for its seats: a request may come
    to several. `version` is that of a program which needs a newer one than
    the oldest that is licensed; an empty one needs the newest. `proved` seats are shown to their
    program to be of its vendor's codes.
    """

    servers: tuple[str, ...]
    feature: str
    count: int
    keys: tuple[str, ...] = ()
    version: str | None = None
    proved: bool = field(default=False, metadata=since(3))


@dataclass(slots=True)
class Rights:
    """All rights. The rights that a policy asks for are under the policy numbered `policy`."""

    policy: int = 0
    """0 if the policy counts nothing."""
    begun: int = 0
    """The log index at which servers had to begin to note their checkouts anew."""
    noted: tuple[str, ...] = ()
    """The servers that have noted all checkouts from before that."""
    held: dict[str, Right] = field(default_factory=dict)
    """By checkout."""
    counts: dict[str, int] = field(default_factory=dict)
    versions: dict[str, dict[str, int]] = field(default_factory=dict)
    """The seats by feature and version, of rights that have a version."""
    proofs: dict[str, int] = field(default_factory=dict, metadata=since(3))
    """The proved seats by feature."""

    def for_policy(self, policy: int, index: int) -> Rights:
        """The rights under another policy: the counts of versions and proofs go on, others end."""
        held = {
            id: replace(right, keys=())
            for id, right in self.held.items()
            if right.version is not None or right.proved
        }
        return Rights(policy, index, held=held, versions=self.versions, proofs=self.proofs)

    def add(self, id: str, right: Right) -> None:
        """Count the seats of a checkout, under each count once."""
        known = self.held.pop(id, None)
        if known is not None:
            self._count(known, -known.count)
            right = Right(
                tuple(dict.fromkeys(known.servers + right.servers)),
                known.feature,
                known.count,
                known.keys or right.keys,
                right.version if known.version is None else known.version,
                known.proved or right.proved,
            )
        self._count(right, right.count)
        self.held[id] = right

    def end(self, id: str) -> None:
        """Count the seats of a checkout no more."""
        right = self.held.pop(id, None)
        if right is not None:
            self._count(right, -right.count)

    def join(self, id: str, other: str) -> None:
        """Count the seats of another checkout under the right of this one."""
        more = self.held.pop(other, None)
        if more is None:
            return
        right = self.held.get(id)
        if right is not None:
            self._count(more, -more.count)
            self.end(id)
            more = Right(
                right.servers,
                right.feature,
                right.count + more.count,
                tuple(dict.fromkeys(right.keys + more.keys)),
                more.version if right.version is None else right.version,
                right.proved or more.proved,
            )
            self._count(more, more.count)
        self.held[id] = more

    def lower(self, id: str, count: int) -> None:
        """Count at most so many seats of a checkout from here on."""
        right = self.held.get(id)
        if right is not None and right.count > count:
            self.end(id)
            self.add(id, replace(right, count=count))

    def claim(self, id: str, server: str) -> None:
        """Note that a right is for a checkout at one more server."""
        right = self.held.get(id)
        if right is not None and server not in right.servers:
            self.held[id] = replace(right, servers=(*right.servers, server))

    def give_up(self, id: str, server: str) -> None:
        """Note that a server does not need a right any more; without any it ends."""
        right = self.held.get(id)
        if right is None or server not in right.servers:
            return
        left = tuple(name for name in right.servers if name != server)
        if left:
            self.held[id] = replace(right, servers=left)
        else:
            self.end(id)

    def lacks(
        self,
        count: int,
        in_service: int,
        keys: Iterable[str],
        limits: Iterable[tuple[str, int]],
        reserved: Iterable[tuple[str, int]],
        state_version: int = KNOWN,
    ) -> str:
        """The count that leaves no room for `count` more seats; empty if there is room.

        `limits` has the most that some counts may be. `reserved` has the seats that each group
        keeps for itself, the last one for all others with none: a group that has more than its own
        takes them from the rest of the seats `in_service`. Where others have too many of these
        already, each group still gets its own.

        By `state_version`, that of the pool's state, all its servers decide alike.
        """
        for key, most in limits:
            if self.counts.get(key, 0) + count > most:
                return key
        left, common, last, asks_common = in_service, 0, "", state_version < 3
        for key, seats in reserved:
            own = min(seats, left)
            left -= own
            used = self.counts.get(key, 0)
            if key in keys:
                used += count
                asks_common = asks_common or used > own
            common += max(0, used - own)
            last = key
        return last if asks_common and common > left else ""

    def beyond(self, feature: str, versions: Versions, place: int) -> int:
        """The seats of programs that are too new for the first `place` of the licensed versions."""
        held = self.versions.get(feature, {})
        return sum(count for version, count in held.items() if too_old(versions, version) >= place)

    def full(self, feature: str, versions: Versions, version: str, count: int) -> int:
        """The place from which on the licensed versions lack `count` more seats; 0 if none does."""
        for place in range(too_old(versions, version), 0, -1):
            there = sum(seats for _, seats in versions[place:])
            if self.beyond(feature, versions, place) + count > there:
                return place
        return 0

    def kept(
        self,
        feature: str,
        versions: Versions,
        version: str,
        count: int,
        newer: Iterable[tuple[str, int]],
        keys: Iterable[str],
        state_version: int = KNOWN,
    ) -> int:
        """The idle seats of newer versions that reservations keep, if they leave no `count` more.

        `newer` has the reservations for versions that serve the program. The first get theirs, and
        each group gets its own, as in `lacks`.
        """
        left = sum(seats for _, seats in versions[too_old(versions, version) :])
        kept = 0
        for key, seats in newer:
            own = min(seats, left) if state_version >= 3 else seats
            left -= own
            idle = own - self.counts.get(key, 0)
            if key not in keys:
                kept += max(0, idle)
            elif state_version >= 3 and count <= idle:
                return 0
        return kept if kept and self.full(feature, versions, version, count + kept) else 0

    def idle(
        self, in_service: int, unused: int, reserved: Iterable[tuple[str, int]]
    ) -> dict[str, int]:
        """How many of the `unused` seats each group keeps for itself and does not use.

        `reserved` is as for `lacks`.
        """
        left, found = in_service, {}
        for key, seats in reserved:
            own = min(seats, left)
            left -= own
            found[key] = min(unused, max(0, own - self.counts.get(key, 0)))
            unused -= found[key]
        return found

    def _count(self, right: Right, count: int) -> None:
        for key in right.keys:
            _add(self.counts, key, count)
        if right.version is not None:
            by_version = self.versions.setdefault(right.feature, {})
            _add(by_version, right.version, count)
            if not by_version:
                del self.versions[right.feature]
        if right.proved:
            _add(self.proofs, right.feature, count)


def _add(counts: dict[str, int], key: str, count: int) -> None:
    counts[key] = counts.get(key, 0) + count
    if not counts[key]:
        del counts[key]
