"""Guards of membership: a pool's members change one at a time, by committed commands.

The replicated state lists the members. PySyncObj's own changes of members are pickled, and
forgotten at a restart; it only asks here whether a leader may append a change. A change counts on
each server when it has applied it. Four rules make any two majorities in use overlap:

    M1  A leader appends a change only after it has applied the one before it, and an entry of
        its own term.
    M2  A server stands for election only after it has applied all that it knows to be committed.
    M3  After a restart the members are those of the snapshot and of the committed log.
    M4  The name of a server that was removed is never used again (`core.rules.membership`).

`docs/engine.rst` shows a failure without them. A server that joins or leaves is a learner: it
gets the log and does not count. PySyncObj calls that a read-only node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from licraft.replication.elections import ElectionGuards
from licraft.replication.engine import MemberList, MembershipState
from licraft.replication.library import FOLLOWER, Guard, Node
from licraft.replication.messages import CHANGE

log = logging.getLogger(__name__)

NEARLY_ENTRIES = 100
"""A learner has caught up when it lacks no more than these: it has them in a moment."""


class MembershipGuards(ElectionGuards):
    """A SyncObj whose members are those of the replicated state.

    `GuardedSyncObj` sets the attributes declared here.
    """

    _membership: MembershipState | None
    _members: MemberList
    _on_members: Callable[[MemberList], None]
    _fallback_s: float
    _SyncObj__otherNodes: set[Node]
    _SyncObj__readonlyNodes: set[Node]

    @property
    def caught_up_learners(self) -> frozenset[str]:
        """The learners with nearly the whole log, as far as this server knows as the leader."""
        if not self._SyncObj__readonlyNodes or not self._isLeader():
            return frozenset()
        matched, enough = self._SyncObj__raftMatchIndex, self.end_index - NEARLY_ENTRIES
        return frozenset(
            node.id
            for node in self._SyncObj__readonlyNodes & self._SyncObj__connectedNodes
            if matched.get(node, 0) >= max(enough, 1)
        )

    def _adopt_members(self) -> None:
        """Count by the members of the replicated state, if they have changed."""
        state = self._membership
        if state is None or state.members_index == self._members.index:
            return
        members = state.members()
        if members is None:
            return
        self._count_by(members)
        voters = {Node(name) for name in members.voters if name != self._server}
        learners = {Node(name) for name in members.learners if name != self._server}
        gone = (self._SyncObj__otherNodes | self._SyncObj__readonlyNodes) - voters - learners
        self._SyncObj__otherNodes = voters
        self._SyncObj__readonlyNodes = learners
        for node in voters | learners:
            # PySyncObj does the same for every node when it becomes the leader.
            self._SyncObj__raftNextIndex.setdefault(node, self.end_index + 1)
            self._SyncObj__raftMatchIndex.setdefault(node, 0)
            self._SyncObj__lastResponseTime.setdefault(node, self._clock())
        for node in gone:
            self._forget_node(node)
        self._on_members(members)
        if self._isLeader() and not self._is_voter:
            # It has just committed its own removal, which the leader before had appended.
            self.transferLeadership()
            self._SyncObj__setState(FOLLOWER)
            self._SyncObj__raftLeader = None

    def _count_by(self, members: MemberList) -> None:
        """Take over a list of members, and this server's place in it."""
        self._members = members
        order = list(members.voters)
        self.voters = frozenset(order)
        self._size = len(order)
        self._is_voter = self._server in members.voters
        self._rank = order.index(self._server) if self._is_voter else self._size

    def _forget_node(self, node: Node) -> None:
        """Forget how far a server that is gone had the log."""
        for known in (
            self._SyncObj__raftNextIndex,
            self._SyncObj__raftMatchIndex,
            self._SyncObj__lastResponseTime,
        ):
            known.pop(node, None)

    # PySyncObj's questions about a change of members.

    def _SyncObj__parseChangeClusterRequest(self, command: bytes) -> bytes | None:
        """Return a command if it changes the members: PySyncObj then asks `__changeCluster`."""
        return command if command[0] == CHANGE else None

    def _SyncObj__changeCluster(self, command: bytes) -> bool:
        """Return whether this leader may append a change now; a refused one is never executed."""
        refusal = self._refusal_of(command[1:])
        if refusal is not None:
            log.info("a change of members is refused: %s", refusal)
        return refusal is None

    def _SyncObj__doChangeCluster(self, command: bytes, reverse: bool = False) -> bool:
        """Do nothing when a change is appended or dropped: it counts when it is applied."""
        return False

    def _SyncObj__updateClusterConfiguration(self, nodes: object) -> None:
        """Do nothing: the members are in the snapshot's state."""

    def _refusal_of(self, command: bytes) -> str | None:
        """Return why a change of members is refused now, or None."""
        after = self._membership.voters_after(command) if self._membership is not None else None
        if after is None:
            return "the command changes no members"
        if not self.leads:
            return "this leader has not yet committed anything of its own term"
        if Guard.ONE_CHANGE in self._guards and self._change_is_open():
            return "the change before is not applied yet"
        if len(after ^ self.voters) > 1:
            return "it would change more than one voter"
        if self._server not in after:
            # Removing the leader: another one has to commit that.
            self.transferLeadership()
            return f"{self._server} leads, and hands over first"
        heard = self._clock() - self._fallback_s / 2
        last = self._SyncObj__lastResponseTime
        connected = self._SyncObj__connectedNodes
        answering = {self._server} | {node.id for node in connected if last.get(node, 0.0) > heard}
        if 2 * len(after & answering) <= len(after):
            silent = ", ".join(sorted(after - answering))
            return f"no majority of the servers that would count is there: {silent} are silent"
        return None

    def _change_is_open(self) -> bool:
        """Return whether the log has a change of members that is not applied yet."""
        first = self._journal[0][1]
        unapplied = self._journal[self.raftLastApplied + 1 - first :]
        return any(entry[0][0] == CHANGE for entry in unapplied)
