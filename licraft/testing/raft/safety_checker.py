"""A safety checker for the Raft simulation, which raises SafetyViolation at the first violation.

The checker observes every entry that a server appends or applies, every message, and every response
to a proposer. It verifies Raft's five properties (election safety, leader append-only, log
matching, leader completeness and state machine safety), that quorums overlap during membership
changes, and the contract of `propose`.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from licraft.errors import NotExecuted
from licraft.replication.engine import MemberList
from licraft.replication.peer_messages import RaftEntry

NO_COMMAND = b"\x01"


class SafetyViolation(AssertionError):
    """A Raft safety property was violated. The message describes the violation."""


class CommittedEntry(NamedTuple):
    """The entry committed at one log index, and a digest of all commands up to that index.

    `max_commit_term` is an upper bound on the Raft term in which the entry was committed: the term
    in which a server first applied it. An entry may be committed in a later term than the one in
    which it was created.
    """

    content: bytes
    term: int
    digest: bytes
    max_commit_term: int


class LeadershipClaim(NamedTuple):
    """A server that believes it is the leader, with its term and its view of the voters."""

    server: str
    term: int
    voters: frozenset[str]


def extend_history_digest(digest: bytes, index: int, command: bytes) -> bytes:
    """Return the digest of the command history after appending one more command."""
    return hashlib.sha256(b"%b%d:%b" % (digest, index, command)).digest()


class RaftSafetyChecker:
    """Records what the simulated servers do, and raises SafetyViolation on a contradiction."""

    def __init__(self) -> None:
        self.history: list[CommittedEntry] = [
            CommittedEntry(b"", -1, b"", -1),
            CommittedEntry(NO_COMMAND, 0, b"", -1),
        ]
        self.index_of: dict[bytes, int] = {}
        self.succeeded: dict[bytes, int] = {}
        self.never_executed: set[bytes] = set()
        self.unknown = 0
        self.leaders: dict[int, str] = {}
        self.fault: SafetyViolation | None = None
        self.member_lists = [MemberList(0, {}, {})]
        self._entries: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._votes: dict[tuple[str, int], str] = {}
        self._terms: dict[str, int] = {}
        self._rounds: dict[str, int] = {}
        self._allowed_candidates: set[str] = set()

    def record_violation(self, description: str) -> SafetyViolation:
        """Create and return a SafetyViolation for the caller to raise.

        The first violation is also stored, because PySyncObj may swallow the exception.
        """
        fault = SafetyViolation(description)
        self.fault = self.fault or fault
        return fault

    # The log.

    def check_append(self, server: str, entry: RaftEntry, previous: RaftEntry | None) -> None:
        """Check log matching: an index and a term identify one entry and its predecessor."""
        content, index, term = entry
        before = None if previous is None else previous[2]
        known = self._entries.setdefault((index, term), (content, before))
        if known[0] != content:
            raise self.record_violation(f"{server}: two entries {index} of term {term}")
        if before is not None and known[1] != before:
            if known[1] is not None:
                raise self.record_violation(
                    f"{server}: entry {index} of term {term} follows terms {known[1]} and {before}"
                )
            self._entries[index, term] = (content, before)

    def check_truncation(
        self, server: str, entries: Iterable[RaftEntry], log: Sequence[RaftEntry]
    ) -> None:
        """Check that removing `entries` from a server's Raft log loses no committed entry.

        `log` is what remains after the removal.
        """
        first = log[0][1]
        for _, index, term in entries:
            if index >= len(self.history) or self.history[index].term != term or index < first:
                continue
            if index > log[-1][1] or log[index - first][2] != term:
                raise self.record_violation(
                    f"{server} cuts the committed entry {index} of term {term}"
                )

    def check_apply(self, server: str, entry: RaftEntry, current_term: int) -> None:
        """Check state machine safety: all servers apply the same entry at each index."""
        content, index, term = entry
        history = self.history
        if index > len(history):
            raise self.record_violation(f"{server} applies {index} after {len(history) - 1}")
        if index < len(history):
            known = history[index]
            if (known.content, known.term) != (content, term):
                raise self.record_violation(
                    f"{server} applies {content!r} of term {term} at {index}, "
                    f"where {known.content!r} of term {known.term} is"
                )
            return
        digest = history[-1].digest
        if content != NO_COMMAND:
            command = content[1:]
            digest = extend_history_digest(digest, index, command)
            self._check_committed_once(server, command, index)
        history.append(CommittedEntry(content, term, digest, current_term))

    def _check_committed_once(self, server: str, command: bytes, index: int) -> None:
        """Check that a command is not committed twice, or after being reported as not executed."""
        if command in self.never_executed:
            raise self.record_violation(f"{server} applies {command!r}, reported as never executed")
        if command in self.index_of:
            raise self.record_violation(
                f"{server} applies {command!r} at {index} and {self.index_of[command]}"
            )
        self.index_of[command] = index

    def check_snapshot_restore(self, server: str, index: int, digest: bytes) -> None:
        """Check that a restored snapshot matches the committed state at its index."""
        if index >= len(self.history) or self.history[index].digest != digest:
            raise self.record_violation(f"{server} restores another state than that of {index}")

    # Members.

    @property
    def members(self) -> MemberList:
        """The member list after the latest membership change that any server has applied."""
        return self.member_lists[-1]

    def check_member_list(self, server: str, members: MemberList) -> None:
        """Check that all servers agree on the member list introduced at each log index."""
        if members.index > self.members.index:
            self.member_lists.append(members)
        elif members not in self.member_lists:
            raise self.record_violation(
                f"{server} has other members since {members.index}: {members}"
            )

    def check_election_voters(self, server: str, term: int, voters: frozenset[str]) -> None:
        """Check that a new leader's voter list was at most one membership change out of date.

        Voter lists that differ by one change have overlapping quorums. An older list could elect a
        second leader.
        """
        newest = next(
            (
                known
                for known in reversed(self.member_lists)
                if self.history[known.index].max_commit_term < term
            ),
            self.member_lists[0],
        )
        if newest.index and len(voters ^ frozenset(newest.voters)) > 1:
            raise self.record_violation(
                f"{server} leads term {term} by {sorted(voters)}, "
                f"where {sorted(newest.voters)} count since {newest.index}"
            )

    def check_single_quorum(
        self, leaders: Iterable[LeadershipClaim], terms: Mapping[str, int]
    ) -> None:
        """Check that a leader of an older term no longer has a quorum with which to commit.

        `terms` gives the current term of every server, including stopped ones.
        """
        *earlier, newest = sorted(leaders, key=lambda leader: leader.term)
        for leader in earlier:
            own = [v for v in leader.voters if terms.get(v, 0) <= leader.term]
            if leader.term < newest.term and 2 * len(own) > len(leader.voters):
                raise self.record_violation(
                    f"two majorities: that of {leader} is {own}, beside {newest}"
                )

    def forget_server(self, server: str) -> None:
        """Discard the term and votes of a server that is replaced by one with an empty disk."""
        self._terms.pop(server, None)
        for key in [key for key in self._votes if key[0] == server]:
            del self._votes[key]

    # Elections.

    def check_new_leader(self, server: str, term: int, log: Sequence[RaftEntry]) -> None:
        """Check that each term has only one leader, and that it has all committed entries."""
        known = self.leaders.get(term)
        if known == server:
            return
        if known is not None:
            raise self.record_violation(f"{server} and {known} lead term {term}")
        self.leaders[term] = server
        self._allowed_candidates.add(server)  # A leader may run again after it sees a higher term.
        first = log[0][1]
        last = log[-1][1]
        # Consider only entries committed in earlier terms: a paused leader may be observed after
        # its successors have committed more.
        committed = len(self.history)
        while self.history[committed - 1].max_commit_term >= term:
            committed -= 1
        if last < committed - 1:
            raise self.record_violation(
                f"{server} leads term {term} with {last} of {committed - 1} committed entries"
            )
        for _, index, entry_term in log[: max(0, committed - first)]:
            if self.history[index].term != entry_term:
                raise self.record_violation(
                    f"{server} leads term {term} with another entry {index}"
                )

    def check_sent_message(self, server: str, peer: str, message: Mapping[str, Any]) -> None:
        """Record the Raft term and vote in an outgoing message.

        Later checks verify that the sender never goes back on them, even after a restart.
        """
        kind = message["type"]
        if kind == "response_vote":
            self._check_vote(server, message["term"], peer)
        elif kind == "request_vote":
            self._check_candidacy(server, message["term"])
        elif kind == "append_entries":
            # A server can win an election and step down before `check_new_leader` sees it.
            self._allowed_candidates.add(server)
        elif kind == "pre_vote":
            self._rounds[server] = message["round"]
        elif kind == "timeout_now" or (
            kind == "pre_vote_answer"
            and message["granted"]
            and message["round"] == self._rounds.get(peer)
        ):
            self._allowed_candidates.add(peer)
        term = message.get("term", 0)
        if term > self._terms.get(server, 0):
            self._terms[server] = term

    def _check_candidacy(self, server: str, term: int) -> None:
        """Check that a server was entitled to start an election.

        It must have held a pre-vote, received a leadership transfer, or been the leader before.
        """
        if (server, term) not in self._votes:
            if server not in self._allowed_candidates:
                raise self.record_violation(f"{server} stands in term {term}, and nobody was asked")
            self._allowed_candidates.remove(server)
        self._check_vote(server, term, server)

    def _check_vote(self, server: str, term: int, candidate: str) -> None:
        """Check that a server votes at most once per term, even across crashes."""
        known = self._votes.setdefault((server, term), candidate)
        if known != candidate:
            raise self.record_violation(
                f"{server} votes for {known} and {candidate} in term {term}"
            )

    def check_restart(self, server: str, term: int, vote: str | None) -> None:
        """Check that a restarted server still has the term and vote that it sent to its peers."""
        said = self._terms.get(server, 0)
        if term < said:
            raise self.record_violation(f"{server} starts in term {term} and was in {said}")
        cast = self._votes.get((server, term))
        if cast is not None and vote != cast:
            raise self.record_violation(
                f"{server} starts with a vote for {vote}, and voted for {cast}"
            )

    # Proposers.

    def check_proposal_success(self, server: str, command: bytes, index: object) -> None:
        """Check that a command is committed at the index reported to its proposer."""
        if self.index_of.get(command) != index:
            raise self.record_violation(
                f"{server} reports {command!r} at {index}; it is at {self.index_of.get(command)}"
            )
        self.succeeded[command] = self.index_of[command]

    def check_proposal_failure(self, server: str, command: bytes, error: BaseException) -> None:
        """Check that a command reported as NotExecuted is not committed, now or later."""
        if not isinstance(error, NotExecuted):
            self.unknown += 1
            return
        if command in self.index_of:
            raise self.record_violation(f"{server} reports {command!r} as never executed: {error}")
        self.never_executed.add(command)

    def check_final_state(self, states: Mapping[str, tuple[int, bytes]]) -> None:
        """Check that all servers end in the same state, with every acknowledged command applied."""
        end = len(self.history) - 1
        for server, (index, digest) in states.items():
            if (index, digest) != (end, self.history[end].digest):
                raise self.record_violation(
                    f"{server} ends at {index} with another state than {end}"
                )
        for command, index in self.succeeded.items():
            if self.history[index].content[1:] != command:
                raise self.record_violation(f"{command!r} was reported done and is not there")
