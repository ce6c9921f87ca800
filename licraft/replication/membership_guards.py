"""Safeguards that make PySyncObj change the pool's members one at a time.

The replicated state lists the members. PySyncObj's own membership changes are pickled and lost on
restart, so they are not used; PySyncObj only asks this module whether a leader may append a change.
A change takes effect on each server when that server applies it. Four rules ensure that any two
majorities in use overlap:

    M1  A leader appends a change only after it has applied the previous change and an entry of
        its own term.
    M2  A server becomes a candidate only after it has applied all entries known to be committed.
    M3  After a restart, the members come from the snapshot and the committed log.
    M4  The ID of a removed member is never reused (`member_id`, `core.rules.membership`).

`docs/internals/engine.rst` shows what fails without these rules. A server that is joining or
leaving is a learner: it receives the log but does not vote. PySyncObj calls this a read-only node.
"""

import logging
from collections.abc import Callable

from licraft.replication.election_guards import ElectionGuards
from licraft.replication.engine import MemberList, MembershipState
from licraft.replication.member_id import server_name_of
from licraft.replication.peer_messages import MEMBERSHIP_CHANGE
from licraft.replication.pysyncobj_adapter import FOLLOWER, RaftNode, Workaround

log = logging.getLogger(__name__)

MAX_LEARNER_LAG = 100
"""A learner counts as caught up when it is at most this many entries behind."""


class MembershipGuards(ElectionGuards):
    """A SyncObj that takes its cluster membership from the replicated state.

    `GuardedSyncObj` initializes the attributes declared here.
    """

    _membership: MembershipState | None
    _members: MemberList
    _on_members: Callable[[MemberList], None]
    _fallback_s: float
    _SyncObj__otherNodes: set[RaftNode]
    _SyncObj__readonlyNodes: set[RaftNode]

    @property
    def leader_name(self) -> str | None:
        """The server name of the leader, or None if no leader is known."""
        leader = self._getLeader()
        return None if leader is None else server_name_of(leader.id)

    def find_voter(self, server: str) -> str | None:
        """Return the member ID of the voter with this server name, or None if there is none."""
        return next((member for member in self.voters if server_name_of(member) == server), None)

    @property
    def caught_up_learners(self) -> frozenset[str]:
        """On the leader, the names of the learners that have nearly the whole log; else empty."""
        if not self._SyncObj__readonlyNodes or not self._isLeader():
            return frozenset()
        matched = self._SyncObj__raftMatchIndex
        enough = self.last_log_index - MAX_LEARNER_LAG
        return frozenset(
            server_name_of(node.id)
            for node in self._SyncObj__readonlyNodes & self._SyncObj__connectedNodes
            if matched.get(node, 0) >= max(enough, 1)
        )

    def _sync_members_from_state(self) -> None:
        """Update PySyncObj's voters and learners if the replicated member list has changed."""
        state = self._membership
        if state is None or state.members_index == self._members.index:
            return
        members = state.members()
        if members is None:
            return
        configured = self._members
        configured_rank = self._rank
        self._set_member_list(members)
        if not configured.index and configured.voters.keys() == members.voters.keys():
            # The first timeout after a start was drawn for the order in the configuration file.
            self._SyncObj__raftElectionDeadline += self._slot_s * (self._rank - configured_rank)
        voters = {RaftNode(name) for name in members.voters if name != self._server}
        learners = {RaftNode(name) for name in members.learners if name != self._server}
        gone = (self._SyncObj__otherNodes | self._SyncObj__readonlyNodes) - voters - learners
        self._SyncObj__otherNodes = voters
        self._SyncObj__readonlyNodes = learners
        for node in voters | learners:
            # PySyncObj does the same for every node when it becomes the leader.
            self._SyncObj__raftNextIndex.setdefault(node, self.last_log_index + 1)
            self._SyncObj__raftMatchIndex.setdefault(node, 0)
            self._SyncObj__lastResponseTime.setdefault(node, self._clock())
        for node in gone:
            self._forget_node(node)
        self._on_members(members)
        if self._isLeader() and not self._is_voter:
            # This leader has just committed its own removal, which its predecessor had appended.
            self.transferLeadership()
            self._SyncObj__setState(FOLLOWER)
            self._SyncObj__raftLeader = None

    def _set_member_list(self, members: MemberList) -> None:
        """Store the member list, and derive the voters and this server's priority rank from it."""
        self._members = members
        order = list(members.voters)
        self.voters = frozenset(order)
        self._size = len(order)
        self._is_voter = self._server in members.voters
        self._rank = order.index(self._server) if self._is_voter else self._size

    def _forget_node(self, node: RaftNode) -> None:
        """Discard the replication progress of a removed server."""
        for known in (
            self._SyncObj__raftNextIndex,
            self._SyncObj__raftMatchIndex,
            self._SyncObj__lastResponseTime,
        ):
            known.pop(node, None)

    # PySyncObj's hooks for membership changes.

    def _SyncObj__parseChangeClusterRequest(self, command: bytes) -> bytes | None:
        """Return `command` if it is a membership change.

        PySyncObj then calls `__changeCluster` for it.
        """
        return command if command[0] == MEMBERSHIP_CHANGE else None

    def _SyncObj__changeCluster(self, command: bytes) -> bool:
        """Return whether this leader may append a membership change to the log.

        A refused change is never applied.
        """
        refusal = self._reason_to_refuse_member_change(command[1:])
        if refusal is not None:
            log.info("membership change refused: %s", refusal)
        return refusal is None

    def _SyncObj__doChangeCluster(self, command: bytes, reverse: bool = False) -> bool:
        """Do nothing when a change is appended or dropped. It takes effect only when applied."""
        return False

    def _SyncObj__updateClusterConfiguration(self, nodes: object) -> None:
        """Do nothing, because the members come from the replicated state in the snapshot."""

    def _reason_to_refuse_member_change(self, command: bytes) -> str | None:
        """Return why a membership change must be refused right now, or None if it is allowed."""
        after = self._membership.voters_after(command) if self._membership is not None else None
        if after is None:
            return "the command is not a membership change"
        if not self.is_established_leader:
            return "this leader has not yet committed an entry in its own term"
        if Workaround.ONE_CHANGE in self._guards and self._has_unapplied_member_change():
            return "the previous change has not been applied yet"
        if len(after ^ self.voters) > 1:
            return "it would change more than one voter"
        if self._server not in after:
            # The leader's own removal must be committed by another leader.
            self.transferLeadership()
            return f"{self._server} is the leader and must transfer leadership first"
        heard = self._clock() - self._fallback_s / 2
        last = self._SyncObj__lastResponseTime
        connected = self._SyncObj__connectedNodes
        answering = {self._server} | {node.id for node in connected if last.get(node, 0.0) > heard}
        if 2 * len(after & answering) <= len(after):
            silent = ", ".join(sorted(after - answering))
            return f"the new membership would have no quorum: no response from {silent}"
        return None

    def _has_unapplied_member_change(self) -> bool:
        """Return whether the log contains a membership change that has not been applied yet."""
        first = self._journal[0][1]
        unapplied = self._journal[self.raftLastApplied + 1 - first :]
        return any(entry[0][0] == MEMBERSHIP_CHANGE for entry in unapplied)
