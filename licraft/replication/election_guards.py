"""Election safeguards for PySyncObj: pre-vote, a leader probe and leader priority.

PySyncObj runs the election itself. Before that, a server asks its peers whether they would vote for
it, and asks the leader over a separate connection whether it is still the leader. As a result,
neither a partitioned server nor one broken connection can depose a leader.

For background, see PySyncObj defect L4 in `docs/internals/engine.rst`.
"""

import random
from collections.abc import Callable

from pysyncobj import SyncObj

from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import Message
from licraft.replication.pysyncobj_adapter import FOLLOWER, RaftNode, Workaround

LeaderProbe = Callable[[str, Callable[[int | None], None]], None]
"""Asks a server whether it is the leader, and calls back with its term, or with None."""


class ElectionGuards(SyncObj):  # type: ignore[misc]  # PySyncObj has no types
    """A SyncObj that starts an election only if a pre-vote shows that it would win.

    `GuardedSyncObj` initializes the attributes declared here.
    """

    _journal: DurableJournal
    _clock: Callable[[], float]
    _rng: random.Random
    _guards: frozenset[Workaround]
    _server: str
    _is_voter: bool  # whether this server counts toward the quorum
    _size: int  # the number of voters
    _rank: int  # this server's position among the voters, by leader priority
    _min_timeout_s: float
    _max_timeout_s: float
    _leader_heard_at: float
    _ticked_at: float
    _defer_elections_until = float("-inf")  # until then, peers run for election first
    _check_leader: LeaderProbe | None
    _round: int  # the current pre-vote round; responses to earlier rounds are ignored
    _pre_votes: set[RaftNode]
    _pre_vote_won: bool
    _leader_silent: bool  # whether this round's leader probe has failed
    _counted_votes: tuple[int, set[RaftNode]]  # a term, and the voters already counted in it
    _SyncObj__raftElectionDeadline: float
    _SyncObj__raftLeader: RaftNode | None

    @property
    def last_log_index(self) -> int:
        """The index of the last log entry."""
        return self._journal[-1][1]

    def find_live_leader(self) -> str | None:
        """Return the member ID of the leader, or None if it has sent no recent message."""
        leader = self._SyncObj__raftLeader
        return leader.id if leader is not None and self._is_leader_alive() else None

    def step_down(self, for_s: float) -> None:
        """Become a follower, and let all peers run for election first for `for_s` seconds.

        This server still becomes a candidate eventually, because it may be the only one whose log
        is recent enough to win.
        """
        self._defer_elections_until = self._clock() + for_s
        if self._isLeader():
            self._SyncObj__setState(FOLLOWER)
            self._SyncObj__raftLeader = None
            self._SyncObj__raftElectionDeadline = self._clock() + self._election_timeout_s()

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Return the next election timeout, in seconds."""
        return self._election_timeout_s()

    @property
    def _slot_s(self) -> float:
        """The width of each server's part of the range of election timeouts."""
        return (self._max_timeout_s - self._min_timeout_s) / max(1, self._size)

    def _election_timeout_s(self) -> float:
        """Return a randomized election timeout that is shorter for higher-priority servers."""
        if self._size == 1 and self._is_voter:
            return 0.0
        timeout_s = self._min_timeout_s + self._slot_s * (self._rank + 0.6 * self._rng.random())
        if self._defer_elections_until > self._ticked_at:
            timeout_s += 2 * self._max_timeout_s
        return timeout_s

    def _is_pre_vote_due(self) -> bool:
        """Return whether the election timeout has expired and a pre-vote must be held first."""
        return bool(
            self._needs_pre_vote()
            and self._can_be_candidate()
            and not self._isLeader()
            and self._SyncObj__raftElectionDeadline < self._clock()
        )

    def _needs_pre_vote(self) -> bool:
        """Return whether this server must win a pre-vote before it may start an election."""
        return bool(
            Workaround.PRE_VOTE in self._guards
            and self._size > 1
            and not self._pre_vote_won
            and not self._SyncObj__transferInProgress
        )

    def _can_be_candidate(self) -> bool:
        """Return whether this server may run for election.

        It must be a voter, and must have applied all entries known to be committed, because until
        then it may not know the full set of voters (rule M2 in `membership_guards`).
        """
        known = self.raftLastApplied >= self.raftCommitIndex
        return self._is_voter and (known or Workaround.APPLIED_BEFORE_STANDING not in self._guards)

    def _SyncObj__connectedToAnyone(self) -> bool:
        """Return whether this server may start an election. PySyncObj calls this just before one.

        An election requires a successful pre-vote. The check at the start of each tick is not
        enough to enforce that, because the election timeout can expire later in the same tick.
        """
        allowed = self._can_be_candidate() and not self._needs_pre_vote()
        return allowed and bool(super()._SyncObj__connectedToAnyone())

    def _start_pre_vote(self) -> None:
        """Ask the peers whether they would vote for this server, and probe the leader."""
        self._SyncObj__raftElectionDeadline = self._clock() + self._election_timeout_s()
        self._round += 1
        self._pre_votes = set()
        self._probe_leader()
        question = {
            "type": "pre_vote",
            "term": self.raftCurrentTerm,
            "round": self._round,
            "last_log_index": self.last_log_index,
            "last_log_term": self._journal[-1][2],
        }
        for node in self._SyncObj__otherNodes:
            self._SyncObj__transport.send(node, dict(question))

    def _probe_leader(self) -> None:
        """Ask the known leader whether it still leads. The pre-vote round waits for the result."""
        leader = self._SyncObj__raftLeader
        round_ = self._round
        self._leader_silent = leader is None or self._check_leader is None
        if leader is not None and self._check_leader is not None:
            self._check_leader(leader.id, lambda term: self._on_leader_probe_result(round_, term))

    def _on_leader_probe_result(self, round_: int, term: int | None) -> None:
        """Handle the result of asking the last known leader whether it still leads.

        Cancel the pre-vote round if it is the leader in this term. Otherwise continue the round.
        """
        if round_ != self._round:
            return
        if term is not None and term >= self.raftCurrentTerm:
            self._round += 1
            return
        self._leader_silent = True
        self._start_election_if_pre_vote_won()

    def _handle_pre_vote_request(self, node: RaftNode, message: Message) -> None:
        """Grant a pre-vote if no leader is alive and the candidate's log is at least as recent."""
        theirs = (message["last_log_term"], message["last_log_index"])
        ours = (self._journal[-1][2], self.last_log_index)
        granted = (
            message["term"] >= self.raftCurrentTerm
            and theirs >= ours
            and not self._is_leader_alive()
        )
        if message["term"] > self.raftCurrentTerm and self._isLeader():
            # The candidate ignores messages with a lower term, so it can rejoin only in a new term.
            self._adopt_term(message["term"])
            return
        answer = {
            "type": "pre_vote_answer",
            "term": self.raftCurrentTerm,
            "round": message["round"],
            "granted": granted,
        }
        self._SyncObj__transport.send(node, answer)

    def _is_leader_alive(self) -> bool:
        """Return whether this server is the leader, or recently heard from a connected leader."""
        if self._isLeader():
            return True
        leader = self._SyncObj__raftLeader
        silence_s = self._clock() - self._leader_heard_at
        return leader in self._SyncObj__connectedNodes and silence_s < 0.9 * self._min_timeout_s

    def _handle_pre_vote_response(self, node: RaftNode, message: Message) -> None:
        """Count a peer's pre-vote if it is for the current round."""
        if message["term"] > self.raftCurrentTerm:
            self._adopt_term(message["term"])
            return
        if message["round"] != self._round or not message["granted"] or self._isLeader():
            return
        if node not in self._SyncObj__otherNodes:
            return
        self._pre_votes.add(node)
        self._start_election_if_pre_vote_won()

    def _start_election_if_pre_vote_won(self) -> None:
        """Start an election if a majority granted the pre-vote and no leader is known to be alive.

        The last known leader is first asked directly whether it still leads.
        """
        if self._leader_silent and 2 * (len(self._pre_votes) + 1) > self._size:
            self._schedule_election()

    def _schedule_election(self) -> None:
        """End the pre-vote round, and make the next tick start one election."""
        self._round += 1
        self._pre_vote_won = True
        self._SyncObj__raftElectionDeadline = 0.0

    def _adopt_term(self, term: int) -> None:
        """Switch to a higher term. A leader steps down and runs for election in the next term."""
        led = self._isLeader()
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None
        if led:
            self._schedule_election()

    def _is_first_vote_from_peer(self, node: RaftNode, term: int) -> bool:
        """Return whether this is the first vote received from the peer in `term`.

        PySyncObj would otherwise count duplicate votes.
        """
        if node not in self._SyncObj__otherNodes:
            return False
        if self._counted_votes[0] != term:
            self._counted_votes = (term, set())
        if node in self._counted_votes[1]:
            return False
        self._counted_votes[1].add(node)
        return True
