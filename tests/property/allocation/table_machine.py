"""A state machine for one feature's allocation table, compared with a reference model of the
holders.

Administrators distribute, add, retire, limit and drain. Servers borrow, lend, hand over, adopt, go
down, are reclaimed, return and leave. Entries arrive late or twice. The simulated servers decide as
real ones do from their ledgers, which `apply` never sees. No holder may lose a seat, seats must be
conserved, and every token must lead to its seat.
"""

from dataclasses import replace

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from support.state.pools import CAD, NAMES, Pool, code, licensed
from support.state.strategies import NOBODY, bounds, few, late, seats
from table_oracle import Holders, Numbers

from licraft.core.codec import decode_entry, decode_state, encode_entry, encode_state
from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.log.commands import (
    AddAllocations,
    Adopt,
    Borrow,
    Command,
    Drain,
    DropServer,
    EndBorrow,
    ForgetMoves,
    HandOver,
    LogEntry,
    Release,
    RemoveServer,
    RequestLoan,
    SetBorrowing,
    SetDistribution,
)
from licraft.core.log.events import AppliedEntry, CheckoutMoved, ServerCameUp
from licraft.core.rules.seat_borrowing import distribute_available_seats
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel

SEATS = 20
DELTA = "delta"
FOUR = (*NAMES, DELTA)

servers = st.sampled_from(FOUR)
ids = st.sampled_from("ABCDEF")
ages = st.sampled_from([0, 0, 1, 3, 10])
targets = st.dictionaries(servers, st.integers(0, 14), max_size=3)
some = st.integers(0, 1 << 16)
"""Chooses one of however many there are."""


class TableMachine(RuleBasedStateMachine):
    """A pool of four, its administrators and its users."""

    KNOWS = 1  # the version of commands and state that all servers can read

    def __init__(self):
        super().__init__()
        self.pool: Pool = licensed(SEATS, names=FOUR, knows=self.KNOWS)
        self.holders = Holders({name: {} for name in FOUR})
        self.adoptions: list[Adopt] = []
        self.number = 0

    # -- queries

    @property
    def feature(self) -> FeatureSeats:
        return self.pool.feature()

    def numbers(self) -> Numbers:
        feature = self.feature
        parts = {name: feature.allocations.get(name, 0) for name in FOUR}
        retiring = sum(feature.retiring.values())
        return Numbers(
            feature.entitled, feature.desired_seats_in_service, feature.deployed, retiring, parts
        )

    def there(self, name: str) -> bool:
        return name in self.pool.state.servers

    def acts(self, name: str) -> bool:
        return self.there(name) and self.pool.state.servers[name].is_active

    def takes(self, name: str) -> bool:
        """Whether checkouts may move to a server."""
        return self.acts(name) and not self.pool.state.servers[name].removing

    def acting(self) -> list[str]:
        return [name for name in FOUR if self.acts(name)]

    def silent(self) -> list[str]:
        return [name for name in self.pool.state.servers if not self.acts(name)]

    def unused(self, name: str) -> int:
        return self.feature.allocations.get(name, 0) - self.holders.in_use(name)

    def lacks(self, name: str) -> int:
        target = self.feature.target or {}
        kept = self.feature.allocations.get(name, 0) - self.feature.retiring.get(name, 0)
        return max(0, target.get(name, 0) - kept)

    def way(self, id: str, server: str) -> str | None:
        """Return the server to which the state redirects a client with a token from this server."""
        members = self.pool.state.servers
        for _ in FOUR:
            if server not in members or id not in members[server].moved_checkouts:
                break
            server = members[server].moved_checkouts[id][0]
        return server if not server or server in members else None

    def now_and_then(self) -> bool:
        """Lets an event happen rarely, so that histories have other events too."""
        return self.pool.state.index % 8 == 0

    # -- actions

    def commit(self, command: Command, by: str = "") -> CommandOutcome:
        """Commit a command as it comes over the wire, and follow its events."""
        member = self.pool.state.servers.get(by)
        data = encode_entry(
            LogEntry(by, member.incarnation if member else 0, 0, (command,)), self.KNOWS
        )
        (command,) = decode_entry(data).commands
        applied = self.pool.ask(by, command) if by else self.pool.now(command)
        self.follow(applied)
        return applied.outcomes[0]

    def follow(self, applied: AppliedEntry):
        """Move checkouts between the ledgers according to the events."""
        for event in applied.events:
            match event:
                case CheckoutMoved(id=id, count=count) if count:
                    assert self.holders.home.get(id) == event.issuer
                    assert self.holders.records[event.issuer][id] == count
                    self.holders.move(id, event.server, self.pool.state.index)
                case ServerCameUp(server=name, adopted=adopted, reclaimed=reclaimed):
                    assert not set(adopted) & self.holders.records[name].keys()
                    assert not (reclaimed and self.holders.records[name])

    def lent(self, command: Command, by: str = "") -> CommandOutcome:
        """Commit a command that moves seats by borrowing only, and check floors and caps."""
        before = self.numbers()
        outcome = self.commit(command, by)
        for name, had in before.parts.items():
            limits, has = (
                self.feature.borrowing_limits_at(name),
                self.feature.allocations.get(name, 0),
            )
            if limits.enabled is False:
                assert has == had
            assert has >= min(had, limits.floor or 0)
            assert limits.cap is None or has <= max(had, limits.cap)
        return outcome

    def hands_over(self, id: str, issuer: str, server: str, late: int = 0):
        """Have the issuer hand a checkout over, or answer that it does not have it."""
        count = self.holders.records[issuer].get(id, 0)
        incarnation = self.pool.state.servers[server].incarnation - late
        fits = self.takes(server) and not late and issuer != server
        self.commit(HandOver(id, CAD, count, NOBODY, issuer, server, incarnation), issuer)
        if count:
            assert self.holders.home[id] == (server if fits else issuer)

    def adopts(self, command: Adopt):
        """Commit an adoption, which has an effect exactly where the account says so."""
        member = self.pool.state.servers[command.issuer]
        fits = self.takes(command.server) and self.holders.home.get(command.id) == command.issuer
        fits = fits and not member.is_active and not member.reclaimed
        fits = fits and member.down_index == command.down_index
        outcome = self.commit(command, command.server)
        assert (outcome.effect is CommandEffect.DONE) == fits
        assert not fits or self.holders.home[command.id] == command.server

    def confirmed_to(self, id: str, server: str) -> Adopt:
        """The adoption of a checkout whose client confirms it to another server."""
        issuer = self.holders.home[id]
        index = self.pool.state.servers[issuer].down_index
        count = self.holders.records[issuer][id]
        command = Adopt(id, CAD, count, NOBODY, issuer, index, server)
        self.adoptions.append(command)
        return command

    # -- clients --------------------------------------------------------------------------------

    @initialize(homes=st.lists(servers, min_size=4, max_size=4))
    def begin(self, homes):
        for id, server in zip("ABCD", homes, strict=True):
            self.check_out(id, server, 1)

    @rule(id=ids, server=servers, count=seats)
    def check_out(self, id, server, count):
        """A server grants an id only if it is in no ledger and has not moved away from that
        server.
        """
        if not self.there(server) or id in self.holders.home:
            return
        member, feature = self.pool.state.servers[server], self.feature
        if not member.may_grant or id in member.moved_checkouts or feature.excess_seats:
            return
        if count <= self.unused(server) - feature.seats_due_for_release(server):
            self.holders.grant(id, server, count)
            assert (
                sum(map(self.holders.in_use, FOUR))
                <= feature.desired_seats_in_service
                <= feature.entitled
            )

    @precondition(lambda self: self.holders.at(self.acting()))
    @rule(which=some)
    def check_in(self, which):
        held = self.holders.at(self.acting())
        self.holders.end(held[which % len(held)])

    @precondition(lambda self: self.holders.at(self.acting()))
    @rule(which=some, server=servers, late=late)
    def hand_over(self, which, server, late):
        held = self.holders.at(self.acting())
        id = held[which % len(held)]
        if self.there(server):
            self.hands_over(id, self.holders.home[id], server, late)

    @rule(id=ids, issuer=servers, server=servers)
    def hand_over_nothing(self, id, issuer, server):
        """A server is asked for a checkout that it does not have."""
        if self.acts(issuer) and self.there(server) and self.holders.home.get(id) != issuer:
            self.hands_over(id, issuer, server)

    @precondition(lambda self: self.holders.at(self.silent()) and self.acting())
    @rule(which=some, to=some, at_once=st.booleans(), late=late)
    def adopt(self, which, to, at_once, late):
        """A client of a lost server confirms its checkout; the adoption may be committed later."""
        held, acting = self.holders.at(self.silent()), self.acting()
        command = self.confirmed_to(held[which % len(held)], acting[to % len(acting)])
        if at_once:
            self.adopts(replace(command, down_index=command.down_index - late))

    @precondition(lambda self: self.holders.at(self.silent()) and self.acting())
    @rule(which=some, to=some, ends=st.booleans())
    def come_back_in_between(self, which, to, ends):
        """An adoption is committed after the lost server has come up and gone down again.

        In the meantime the client may have exited, and the seat may belong to somebody else.
        """
        held = self.holders.at(self.silent())
        id, other = held[which % len(held)], self.acting()[to % len(self.acting())]
        issuer = self.holders.home[id]
        command = self.confirmed_to(id, other)
        self.follow(self.pool.up(issuer))
        if not self.acts(issuer):
            return
        if ends and command.id in self.holders.home:
            count = self.holders.records[issuer][id]
            self.holders.end(id)
            self.check_out("F", issuer, count)
        self.follow(self.pool.down(issuer))
        self.adopts(command)

    @precondition(lambda self: self.adoptions and self.acting())
    @rule(which=some, to=some)
    def adopt_late(self, which, to):
        """An adoption that was proposed long ago is committed."""
        command = self.adoptions[which % len(self.adoptions)]
        server = self.acting()[to % len(self.acting())]
        if self.holders.home.get(command.id) != server and self.there(command.issuer):
            self.adopts(replace(command, server=server))

    @precondition(lambda self: self.holders.old and self.acting())
    @rule(which=some, to=some)
    def come_with_an_old_token(self, which, to):
        """A client that does not know about a move contacts any server."""
        known = sorted(self.holders.old)
        id, issuer = known[which % len(known)]
        server = self.acting()[to % len(self.acting())]
        member = self.pool.state.servers.get(issuer)
        if member is not None and not member.is_active:
            # It cannot be adopted from a server from which it has moved.
            count = self.holders.records[self.holders.home[id]][id]
            self.adopts(Adopt(id, CAD, count, NOBODY, issuer, member.down_index, server))
        holder = self.way(id, issuer)
        assert holder == self.holders.home[id]
        if not holder:
            return  # The seat is pool-held.
        if holder != server and self.acts(holder):
            self.hands_over(id, holder, server)
        elif holder != server:
            self.adopts(self.confirmed_to(id, server))

    @rule(age=ages)
    def forget(self, age):
        """Moves up to a log index are forgotten, when no client has a token from before them."""
        index = self.pool.state.index - age
        self.commit(ForgetMoves(index))
        self.holders.forget(index)
        for server in self.pool.state.servers.values():
            if server.is_active or server.reclaimed:
                assert all(moved > index for _, moved in server.moved_checkouts.values())

    # -- servers --------------------------------------------------------------------------------

    @rule(server=servers, count=st.integers(1, 6), due=st.booleans())
    def give_up(self, server, count, due):
        """A server gives up the seats that it owes, or more, as a drained one does."""
        count, before = min(count, self.unused(server)), self.numbers()
        if self.acts(server) and count:
            owed = self.feature.max_seats_to_release(server)
            release = Release(CAD, server, count, "", "", LendLevel.OFFERED, False, due)
            moved = self.commit(release, server).count
            assert moved == (min(count, owed) if due else count)
            assert self.feature.deployed <= before.deployed

    @rule(server=servers, want=st.integers(1, 12), need=few, reason=st.sampled_from(BorrowReason))
    def borrow(self, server, want, need, reason):
        self.number += 1
        hold = self.number % 2 > 0
        if self.there(server):
            id = f"{server}-{self.number}"
            self.lent(Borrow(id, CAD, server, want, need, reason, 0, hold), server)

    @rule(
        giver=servers, to=servers, count=few, leader=st.booleans(), level=st.sampled_from(LendLevel)
    )
    def lend(self, giver, to, count, leader, level):
        """A server gives unused seats to a borrow, whatever the floors and caps are."""
        if to not in self.feature.pending:
            self.borrow(to, 12, 12, BorrowReason.REQUEST)
        borrow = self.feature.pending.get(to)
        count = min(count, self.unused(giver))
        if borrow is not None and self.acts(giver):
            self.commit(RequestLoan(CAD, to, borrow.id, giver, level))
            self.lent(Release(CAD, giver, count, to, borrow.id, level, leader), giver)

    @rule(giver=servers, to=servers, floor=st.integers(0, 9), cap=st.integers(0, 9), which=some)
    def lend_within_bounds(self, giver, to, floor, cap, which):
        """Limits change while a borrow waits, and seats come to it in other ways meanwhile."""
        if to not in self.feature.pending:
            self.borrow(to, 12, 12, BorrowReason.REQUEST)
        self.bound(giver, None, floor, None, {"cap"})
        self.bound(to, None, None, 9 + cap, {"floor"})
        if self.acts(giver) and (held := self.holders.at([giver])) and self.there(to):
            self.hands_over(held[which % len(held)], giver, to)
        self.lend(giver, to, 8, False, LendLevel.UNUSED)

    @rule(server=servers, exhausted=st.booleans())
    def end_borrow(self, server, exhausted):
        borrow = self.feature.pending.get(server)
        if borrow is not None:
            self.commit(EndBorrow(CAD, server, borrow.id, exhausted))

    @precondition(lambda self: self.acting())
    @rule(which=some)
    def down(self, which):
        """A server goes down, most often one with seats in use."""
        acting = self.acting()
        held = self.holders.at(acting)
        name = self.holders.home[held[which % len(held)]] if held else acting[which % len(acting)]
        self.follow(self.pool.down(name))

    @precondition(lambda self: self.silent())
    @rule(which=some)
    def up(self, which):
        self.follow(self.pool.up(self.silent()[which % len(self.silent())]))

    @precondition(lambda self: self.silent())
    @rule(which=some)
    def reclaim(self, which):
        name = self.silent()[which % len(self.silent())]
        member = self.pool.state.servers[name]
        if not member.reclaimed:
            self.holders.reclaim(name, member.down_index)
            self.follow(self.pool.reclaim(name))

    @precondition(lambda self: self.there(DELTA) and not self.takes(DELTA))
    @rule()
    def drop(self):
        """A removed server is dropped once no client relies on its seats."""
        self.commit(DropServer(DELTA))
        assert self.there(DELTA) or not self.holders.records[DELTA]

    # -- administrators -------------------------------------------------------------------------

    @rule(count=st.integers(0, 30), share=targets)
    def install(self, count, share):
        text = "^".join(f"{name}:{seats}" for name, seats in share.items())
        retired = self.feature.retired
        self.pool.install(code(count, text))
        assert self.feature.entitled == count
        assert self.feature.retired >= retired

    @rule(share=targets)
    def distribute(self, share):
        before = self.numbers()
        outcome = self.commit(SetDistribution(CAD, tuple(share.items())))
        refusal = None
        if any(name not in self.pool.state.voters for name in share):
            refusal = CommandOutcome(CommandEffect.REFUSED, code=DenialCode.NOT_FOUND)
        elif sum(share.values()) > before.goal:
            refusal = CommandOutcome(
                CommandEffect.REFUSED, before.goal, DenialCode.EXCEEDS_ENTITLEMENT
            )
        if refusal is not None:
            assert outcome == refusal
            assert self.numbers() == before
            return
        assert outcome.effect is CommandEffect.DONE
        assert self.feature.target == (share or None)
        assert self.feature.deployed <= before.deployed
        if not self.feature.changing and share and not self.feature.excess_seats:
            # A server is below its target only where no seat was free.
            lacking = [n for n in self.pool.state.undrained_voters if self.lacks(n)]
            assert not lacking or not self.feature.free

    @rule(count=st.integers(-8, 8).filter(bool), to=st.sampled_from(["", *FOUR]))
    def add(self, count, to):
        before = self.numbers()
        # The seats of a down server go straight on to those that are waiting to borrow.
        takers = (
            {to, *self.feature.pending} if to in self.pool.state.reclaimable_servers() else {to}
        )
        outcome = self.commit(AddAllocations(CAD, count, to))
        after = self.numbers()
        if outcome.effect is not CommandEffect.DONE:
            assert after == before
            return
        assert after.goal - after.retiring == before.goal - before.retiring + count
        assert 0 <= after.goal <= after.entitled
        assert after.deployed <= max(before.deployed, after.goal)
        if count > 0 and to:
            # Seats that have not retired yet stay where they are; the others go to the server.
            lacked = max(0, after.goal - before.deployed)
            assert sum(after.parts[n] - before.parts[n] for n in takers) >= min(count, lacked)

    @rule(
        server=st.sampled_from(["", *FOUR]),
        enabled=st.sampled_from([None, None, True, False]),
        floor=bounds,
        cap=bounds,
        defaults=st.sets(st.sampled_from(["enabled", "floor", "cap"])),
    )
    def bound(self, server, enabled, floor, cap, defaults):
        before = self.numbers()
        lacking = {n for n in FOUR if n in self.feature.pending or self.lacks(n)}
        limits = BorrowingLimits(enabled, None, floor, cap)
        outcome = self.commit(SetBorrowing(CAD, server, limits, tuple(sorted(defaults))))
        for name in self.feature.pending if outcome.effect is CommandEffect.DONE else ():
            now = self.feature.borrowing_limits_at(name)
            assert now.enabled is not False, f"{name} waits, and may not borrow"
            # The command may also have given it what it lacked, up to its cap.
            assert now.cap is None or before.parts[name] < now.cap
        assert {n for n, has in self.numbers().parts.items() if has > before.parts[n]} <= lacking

    @rule(server=servers, on=st.booleans())
    def drain(self, server, on):
        """A drained server keeps the seats that are in use, until they move or come back."""
        self.commit(Drain(server, on))

    @precondition(lambda self: self.now_and_then())
    @rule()
    def remove(self):
        """One of the four servers begins to leave."""
        self.commit(RemoveServer(DELTA))

    # -- the engine -----------------------------------------------------------------------------

    @precondition(lambda self: self.now_and_then())
    @rule()
    def snapshot(self):
        """All servers start again from a snapshot."""
        self.pool.state = decode_state(encode_state(self.pool.state))

    @precondition(lambda self: any(entry.serial for entry in self.pool.log))
    @rule(which=some)
    def again(self, which):
        """A numbered entry is committed again, however late, and has no effect."""
        sequenced = [entry for entry in self.pool.log if entry.serial]
        before = self.state_bytes()
        applied = self.pool.apply(sequenced[which % len(sequenced)])
        assert applied.events == ()
        assert self.state_bytes() == before

    def state_bytes(self) -> bytes:
        """The state without the index, which every entry changes."""
        return encode_state(replace(self.pool.state, index=0))

    @precondition(lambda self: self.now_and_then())
    @rule()
    def all_come_back(self):
        """When all checkouts have ended, all changes have taken effect."""
        for name, member in list(self.pool.state.servers.items()):
            if not member.is_active:
                self.follow(self.pool.up(name))
        for id in list(self.holders.home):
            self.holders.end(id)
        # A checkout that has ended can still be adopted from a server that stays away, and expires
        # at the other one. This account does not follow that.
        self.adoptions.clear()
        for borrow in list(self.feature.pending.values()):
            self.commit(EndBorrow(CAD, borrow.server, borrow.id, False))
        expected = max(
            0, self.feature.desired_seats_in_service - sum(self.feature.retiring.values())
        )
        target = self.feature.target if self.feature.changing else None
        for _ in range(2):  # What a server has retired may come back to one that has to give.
            for name in self.acting():
                count = min(
                    self.unused(name),
                    max(self.feature.excess_seats, self.feature.seats_due_for_release(name)),
                )
                if count:
                    release = Release(CAD, name, count, "", "", LendLevel.OFFERED, False)
                    self.commit(release, name)
        if self.silent():
            return  # The seats that the leaving server owes are not released until it is reclaimed.
        assert (self.feature.above_target, self.feature.retiring, self.feature.excess_seats) == (
            {},
            {},
            0,
        )
        assert self.feature.deployed == expected
        # If the last surplus left with its holder, the change ends when seats are next distributed.
        distribute_available_seats(self.pool.state, self.feature, events := [])
        assert events == []
        assert not self.feature.changing
        if target and self.feature.free:
            assert not any(self.lacks(name) for name in self.pool.state.undrained_voters)

    # -- invariants

    @invariant()
    def nothing_is_taken_from_a_holder(self):
        for name in FOUR:
            assert self.holders.in_use(name) <= self.feature.allocations.get(name, 0)

    @invariant()
    def seats_are_neither_made_nor_lost(self):
        feature = self.feature
        parts = [feature.free, feature.pool_held, *feature.allocations.values()]
        assert min(parts) >= 0
        assert sum(parts) == feature.deployed
        assert 0 <= feature.desired_seats_in_service <= feature.entitled
        assert feature.deployed >= feature.desired_seats_in_service
        assert all(count > 0 for count in feature.above_target.values())
        assert bool(feature.above_target) <= feature.changing

    @invariant()
    def no_free_seat_lies_idle_while_a_request_waits_for_it(self):
        feature = self.feature
        idle = feature.free + sum(
            feature.allocations.get(name, 0) for name in self.pool.state.reclaimable_servers()
        )
        borrows = feature.pending.values()
        waiting = [b for b in borrows if b.reason is BorrowReason.REQUEST or b.leader_gave]
        # With floors and caps not every seat may go to everybody.
        assert feature.limits or feature.excess_seats or not (idle and waiting)

    @invariant()
    def every_token_leads_to_its_seat(self):
        for id, home in self.holders.home.items():
            assert self.way(id, home) == home
        for id, server in self.holders.old:
            assert self.way(id, server) == self.holders.home[id]
