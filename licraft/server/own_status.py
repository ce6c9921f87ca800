"""Follows this server's status in the pool: it comes up, holds a lease, goes down or leaves.

Only one thing is decided here: whether the record of a server that comes up still has all checkouts
that it granted.
"""

from __future__ import annotations

import logging
from dataclasses import astuple

from licraft.core.commands import Member, MoveServer, RenewLease, ServerDown
from licraft.core.events import ServerCameUp
from licraft.core.outcomes import Code
from licraft.core.state import PoolState
from licraft.machine.processes import machine_of
from licraft.server.log.here import Here
from licraft.server.log.pool_key import keep_seed
from licraft.server.log.server_lease import ServerLease
from licraft.server.news import News
from licraft.server.seats.grants import Grants
from licraft.server.seats.lender import Lender
from licraft.server.seats.moves import Moves

log = logging.getLogger(__name__)


class OwnStatus:
    """Has the lease and the record of one server follow its status in the pool."""

    def __init__(
        self,
        here: Here,
        lease: ServerLease,
        grants: Grants,
        lender: Lender,
        moves: Moves,
        news: News,
    ) -> None:
        self._here = here
        self._lease = lease
        self._grants = grants
        self._lender = lender
        self._moves = moves
        self._news = news

    def came_up(self, event: ServerCameUp) -> None:
        """Act on the start of a server; if it is this one, go on with its record or recover."""
        me, state = self._here.name, self._here.state
        self._moves.forget_claims(event.server)
        if event.server != me or not self._lease.is_this_process(event):
            return
        first = self._lease.incarnation == 0
        saved = self._grants.recall(event.previous)
        if event.reclaimed:
            # No client relies on its checkouts any more, and others may have the seats.
            self._grants.forget()
            saved = None
        elif not first or event.previous == 0:
            saved = None  # Its record is in memory, or it has never granted a seat.
        elif saved is None or not self._moves.complete(saved):
            saved = None
            self._lease.recover()
            log.warning(
                "%s does not know what it had granted: it recovers for %.0f s",
                me,
                self._lease.recovering_s(),
            )
        self._lease.came_up(event.incarnation)
        self._grants.begin(event.incarnation, saved, state.servers[me].moved_index)
        self._moves.begin(event.adopted, recalled=saved is not None)
        if not self._lease.recovering_s():
            self._grants.keep_log()
        log.info(
            "%s is up (start %d) with %d checkouts",
            me,
            event.incarnation,
            len(self._grants.record),
        )
        self._news.came_up()
        self._tell_addresses()
        keep_seed(self._here.config.data_dir / "pool.secret", state.secret)
        if other := _other_servers(self._here.config.members, state, me):
            log.warning("`servers` in the configuration differs from the pool's own: %s", other)

    def renewed(self, event: RenewLease) -> None:
        """Extend the lease; when it begins, serve the requests that wait before later ones."""
        if event.server != self._here.name:
            return
        before = self._lease.may_grant()
        self._lease.renewed(event.serial)
        if not before and self._lease.may_grant():
            self._serve_all()

    def went_down(self, event: ServerDown) -> None:
        """Act on a server that was designated as down."""
        self._moves.forget_claims(event.server)
        if event.server == self._here.name:
            self._end_lease()

    def follow_removal(self) -> None:
        """Grant nothing more if this server is being removed, and return its unused seats."""
        me = self._here.state.servers.get(self._here.name)
        leaving = self._lease.up and (me is None or me.removing)
        if leaving and not self._lease.leaving:
            if self._lease.may_grant():
                self._lender.return_unused()
            self._grants.waiting.turn_away(Code.DRAINING)
        self._lease.leave(leaving)

    def restored(self) -> None:
        """Act on a snapshot, which tells no events."""
        me = self._here.state.servers.get(self._here.name)
        known = me is not None and me.incarnation == self._lease.incarnation
        told = self._moves.restored(self._here.replicated.seen_index)
        if self._lease.incarnation and not (known and told):
            # A start of this server is hidden in the snapshot, and with it whether the seats had
            # been reclaimed before; or a checkout moved unseen, to this server or away from it.
            self._grants.forget()
            self._lease.recover()
            self._moves.know_steps()
        if me is None or not known or not me.acts:
            self._moves.forget_claims(self._here.name)
            self._end_lease()
        self.follow_removal()
        self._serve_all()

    def _end_lease(self) -> None:
        self._lease.went_down()
        self._grants.waiting.turn_away(Code.NO_QUORUM)

    def _serve_all(self) -> None:
        """Give unused seats to the requests that wait for them, at other servers too."""
        for feature in self._here.state.table.features:
            self._grants.serve(self._grants.queue(feature))

    def _tell_addresses(self) -> None:
        """Have the pool take over this server's own addresses, if its configuration has others."""
        config, known = self._here.config, self._here.state.servers[self._here.name]
        known_as = Member(known.name, known.api, known.peer)
        for member in config.members if config.listens_there else ():
            if member.name == known.name and member != known_as:
                log.info("%s is at %s and %s: telling the pool", *astuple(member))
                self._here.proposer.submit(MoveServer(member))


def _other_servers(configured: tuple[Member, ...], state: PoolState, me: str) -> str:
    """How the other servers of a configuration differ from those of the pool, which count."""
    pools = {s.name: Member(s.name, s.api, s.peer) for s in state.servers.values()}
    files = {member.name: member for member in configured}
    parts = [
        *(f"{name} is not in it" for name in pools if not {name, machine_of(name)} & files.keys()),
        *(f"{name} is no server of the pool" for name in files if name not in pools),
        *(
            f"{name} is at {pools[name].api} and {pools[name].peer}"
            for name in files.keys() & pools.keys()
            if name != me and files[name] != pools[name]
        ),
    ]
    return "; ".join(sorted(parts))
