"""One server's grant manager and checkout mover, with fakes around them."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import cast

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import Command, RequestHandover
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.seats.ledger import LedgerCheckout
from licraft.server.consensus.proposer import Proposer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.events.stream import EventStream
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.peer_checkouts import PeerCheckouts
from licraft.server.seats.sharer_rosters import SharerRosters
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tombstones import Tombstones
from licraft.testing import ManualClock

ANN = ClientIdentity("c", "ann", "ws1", 7, "cad.exe")
BOOT = "boot-1"
LEASE_S = 3.0


class Commands:
    """A fake proposer that records its commands."""

    def __init__(self) -> None:
        self.attempted: list[Command] = []
        self.submitted: list[Command] = []
        self.futures: list[asyncio.Future[CommandOutcome]] = []

    def try_commit_once(self, *commands: Command) -> None:
        self.attempted += commands

    def submit(self, command: Command) -> asyncio.Future[CommandOutcome]:
        self.submitted.append(command)
        self.futures.append(asyncio.get_running_loop().create_future())
        return self.futures[-1]


class Lease:
    """A fake server lease."""

    def __init__(self) -> None:
        self.incarnation = 2
        self.is_up = self.leased = True
        self.recovers = 0.0

    def is_valid(self) -> bool:
        return self.leased

    def recovery_remaining_s(self) -> float:
        return self.recovers


class Bench:
    """The second incarnation of `beta`, with a ledger file, in a pool with alpha and gamma."""

    def __init__(self, directory: Path, *, incarnation: int = 2) -> None:
        state = PoolState("acme", "00" * 32, LEASE_S, 12.0, 0.1)
        for name in ("alpha", "beta", "gamma"):
            up = ServerStatus.UP
            state.servers[name] = ServerState(name, "", "", incarnation=2, status=up)
        machine = ReplicatedState()
        machine.state = state
        self.state = state
        self.clock = ManualClock()
        self.log = LedgerFile(directory / "record.log", BOOT)
        events = EventStream("beta", self.clock)
        former = Tombstones("beta", directory / "former.log", machine, events, self.clock)
        self.grants = GrantManager(
            "beta", machine, lambda: True, self.clock, self.log, events, former
        )
        self.lease = Lease()
        self.lease.incarnation = incarnation
        self.commands = Commands()
        self.moves = CheckoutMover(
            "beta",
            self.grants,
            cast(ServerLease, self.lease),
            cast(Proposer, self.commands),
            self.clock,
            PeerCheckouts(SimpleNamespace(name="beta", state=state), events, None),
            SharerRosters(self.grants, self.log, self.clock),
        )
        self.grants.release_owed_seats = lambda _: False
        self.grants.before_handover = self.moves.before_adoption = lambda _: None
        self.moves.undo_adoptions = lambda _: None
        self.moves.may_move = lambda: True
        if incarnation:
            self.grants.start_incarnation(incarnation, None, 0)
            self.grants.maintain_ledger_file()

    def fields(self, id: str = "A", count: int = 2) -> TokenFields:
        """The contents of a token of gamma."""
        token = self.grants.token_issuer.issue(id, "cad", count, "gamma", 2, ANN)
        fields = self.grants.token_issuer.verify(token)
        assert fields is not None
        return fields

    def granted(self, id: str = "A", count: int = 2) -> LedgerCheckout:
        """Add a checkout to beta's ledger."""
        return self.grants.grant("cad", id, count, ANN)

    def asked(self, id: str = "A", count: int = 2) -> None:
        """Have gamma claim a checkout of beta."""
        self.moves.on_handover_requested(RequestHandover(id, "cad", count, "beta", "gamma", 2))

    def on_disk(self) -> list[str]:
        """Return the ids that another process would find in the ledger file."""
        self.log.flush()
        saved = LedgerFile(self.log._path, BOOT).load()
        return [a.id for a in saved.checkouts] if saved is not None else []
