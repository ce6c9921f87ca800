"""No proved seat exceeds what the vendor sold, whatever the customer does within one pool.

The customer has a signing key of their own, installs any mix of codes, and uses the commands of an
administrator. The applications accept every seat that has a valid proof.
"""

import asyncio
import random
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import UNSET
from support.mutants import Mutant, assert_killed_by_a_seed
from support.profiles import examples
from support.proved_seats import CUSTOMER, DAY_S, Site

from licraft.core import license_terms
from licraft.core.rules import licenses, pool_held_seats
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import ClientInfo
from licraft.schema.features import AllocationsRequest, BorrowingRequest, DistributionRequest
from licraft.schema.offline import OfflineRenewal, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.pool import PoolSettings
from licraft.schema.problems import Problem
from licraft.server.checkout import license_proofs
from licraft.server.checkout.shared_claims import SharedClaims
from licraft.server.license.code_selection import CodeSelector
from licraft.testing import InProcessPool, run_virtual

ROUNDS, STEPS = 4, 6
MAX_TTL_S = 40
BASIC, PRO = {"edition": "basic", "offline": "5d"}, {"edition": "pro", "offline": "0"}
POLICY = """number: {}
rules:
- {{limit: cad, for: everyone, each: 50}}
- {{linger: cad, for: everyone, time: {}s}}
"""


class Customer:
    """The customer's moves, and the seats that applications rely on."""

    def __init__(self, site: Site, seed: int):
        self.site, self.pool, self.random = site, site.pool, random.Random(seed)
        self.applications, self.tickets, self.tasks = [], [], []
        self.policy = self.days = 0
        self.has_removed = False
        self.wish, self.codes = {}, []
        limits = {"max_ttl": MAX_TTL_S, "no_write_off": True}
        soon, later = (site.state.pool_day + timedelta(days=days) for days in (2, 400))
        self.sold = [
            site.code(2, id="basic", version="2025", options=BASIC, **limits),
            site.code(1, id="newer", version="2026", options=BASIC, **limits),
            site.code(1, id="pro", version="2026", options=PRO, expires=soon, **limits),
            site.code(
                1, id="pro2", version="2026", options=PRO, expires=later, replaces=["pro"], **limits
            ),
        ]
        generous = {"edition": "pro", "offline": "365d", "share": "user", "overdraft": "3"}
        self.own = [
            site.code(5, CUSTOMER, version="2099", options=generous, pool_key=None),
            site.code(5, CUSTOMER, version="2026", options=BASIC, **limits),
            site.code(1, CUSTOMER, options={"share": "user"}, replaces=["basic", "pro", "pro2"]),
        ]

    def check(self):
        now_s = self.site.state.time_s
        held = [(each.code, each.seat.count) for each in self.running if each.code]
        held += [
            (code, ticket.count) for ticket, code in self.tickets if code and now_s < ticket.until
        ]

        def count(edition, versions):
            alike = [(c, seats) for c, seats in held if c.program_options["edition"] == edition]
            return sum(seats for code, seats in alike if code.version in versions)

        assert count("pro", ["2026"]) <= 1, "too many pro seats"
        assert count("basic", ["2026"]) <= 1, "too many seats for 2026"
        assert count("basic", ["2025", "2026"]) <= 3, "too many basic seats"
        assert all(each.seat.ttl <= MAX_TTL_S for each in self.running if each.code), "ttl"

    @property
    def running(self):
        return [each for each in self.applications if each.is_licensed]

    @property
    def admin(self):
        return self.pool.server(self.pool.leader).admin.changes

    @property
    def followers(self):
        return [name for name in self.pool.running if name != self.pool.leader]

    def pick(self, *choices):
        return self.random.choice(choices)

    async def install(self):
        """Add a code to the license file, remove one, or do both."""
        for _ in range(self.pick(1, 1, 2)):
            code = self.pick(*self.sold, *self.sold, *self.sold[2:], *self.own)
            self.codes = (
                [each for each in self.codes if each != code] or [code]
                if code in self.codes
                else [*self.codes, code]
            )
        await self.site.install(*self.codes, settle_s=self.pick(0.0, 1.0))

    def choose_request(self):
        wishes = [("2026", UNSET), ("2026", ["edition=basic"]), ("2025", ["edition=basic"])]
        wishes += [(None, ["edition=pro"])] * 2 + [(None, UNSET), ("2030", UNSET)]
        return dict(zip(("version", "options"), self.pick(*wishes), strict=True))

    async def start(self, version, options, **more):
        asked = {"version": version, "options": options, "count": self.pick(1, 1, 1, 1, 2), **more}
        application = await self.site.start(proof=self.pick(0, 2, 2, 3, 3, 3), **asked)
        if code := application.code:
            assert (version or "") <= code.version, "a version beyond the code"
            assert {f"edition={application.edition}"}.issuperset(options or ()), "another edition"
        self.applications.append(application)

    async def start_many(self):
        await asyncio.gather(*(self.start(**self.wish) for _ in range(4)))

    async def queue(self):
        self.tasks += [asyncio.ensure_future(self.start(wait=4.0, **self.wish)) for _ in range(2)]

    async def stop(self):
        for each in self.running:
            if not each.code or self.pick(True, False, False):
                await each.stop()

    async def start_over(self):
        """Free all seats, and go after other terms."""
        await self.finish_waiting()
        for each in self.running:
            await each.stop()
        server = self.pool.server(self.pool.leader)
        while self.tickets:
            ticket, _ = self.tickets.pop()
            await server.clients.offline.check_in(ticket.id, OfflineReturn(ticket.key))
        for job in list(self.site.state.bookings):
            await server.clients.bookings.end(job)
        self.wish = self.choose_request()
        # Begin with all that was sold, or with one code, whose seats then need no quota claims.
        wished = self.sold[2] if self.wish["options"] == ["edition=pro"] else self.sold[1]
        self.codes = self.pick([wished], self.sold[:3])
        await self.site.install(*self.codes)

    async def revoke(self):
        """The holder goes on until its next heartbeat, which `max_ttl` bounds."""
        for each in self.running[:1]:
            if not isinstance(await self.admin.revoke_checkout(each.seat.id), Problem):
                for other in self.running:
                    other.valid_until_s *= other.seat.id != each.seat.id

    async def take_offline(self):
        for each in self.running:
            await each.stop()
        await self.pool.advance(0.2)
        ticket, code = await self.site.take_offline(self.pick(1, 5, 5, 300), **self.wish)
        if not isinstance(ticket, Problem):
            self.keep(ticket, code)

    async def renew_offline(self):
        offline = self.pool.server(self.pool.leader).clients.offline
        for ticket, _ in self.tickets[-1:]:
            renewal = OfflineRenewal(ticket.key, ticket.machine, self.pick(5, 300) * DAY_S)
            if not isinstance(answer := await offline.renew(ticket.id, renewal), Problem):
                ticket, code = self.site.read_ticket(answer)
                if code:
                    self.tickets.pop()
                    self.keep(ticket, code)

    def keep(self, ticket, code):
        allowed_s = 5 * DAY_S if code and code.program_options == BASIC else 0
        assert not code or ticket.until - ticket.taken <= allowed_s, "offline for too long"
        self.tickets.append((ticket, code))

    async def write_off(self):
        await self.take_offline()
        for ticket, _ in self.tickets:
            await self.admin.write_off_offline_seats(ticket.id)

    async def run_job(self):
        job, server = f"job{next(self.site.numbers)}", self.pool.server(self.pool.leader)
        await server.book(
            BookingRequest(job, {"cad": self.pick(1, 2)}, client=ClientInfo(user="ann"))
        )
        for _ in range(2):
            await self.start(booking=job, count=1, **self.wish)
        if self.pick(True, False):
            await server.clients.bookings.end(job)

    async def move_seats(self):
        name = self.pick(*self.pool.running)
        await self.admin.set_distribution("cad", DistributionRequest(f"{name}:1"))
        for count in (-1, 1):
            await self.admin.add_or_retire_seats("cad", AllocationsRequest(count))

    async def drain(self):
        """Drain a server, so that its holders move, and put it back in service."""
        name = self.pick(*self.pool.running)
        await self.admin.drain(name, on=True)
        await self.pool.advance(1.0)
        for each in self.running:
            each.at = self.pick(*self.pool.running)
            await each.heartbeat()
        await self.admin.drain(name, on=False)

    async def change_settings(self):
        await self.admin.update_pool_settings(PoolSettings(ttl=self.pick(30.0, 3600.0)))
        await self.admin.set_borrowing_limits(
            "cad", BorrowingRequest(threshold=self.pick(0.5, 1.0))
        )
        await self.admin.reset_pool_clock()
        await self.admin.set_leader(self.pick(*self.pool.running))
        await self.pool.advance(2.0)

    async def remove_server(self):
        if len(self.pool.running) == 3 and not self.has_removed:
            self.has_removed = True
            await self.admin.remove_server(self.pick(*self.followers))

    async def change_policy(self):
        self.policy += 1
        await self.admin.install_policy(PolicyRequest(POLICY.format(self.policy, self.pick(1, 2))))

    async def restart(self):
        """Crash a follower, or start it again. Waiting requests end first, as in a real server."""
        await self.finish_waiting()
        down = [name for name in self.pool.names if name not in self.pool.running]
        if down:
            self.pool.start(down[0])
        elif not self.has_removed:
            self.pool.crash(self.pick(*self.followers))
        await self.pool.advance(6.0)

    async def pass_days(self):
        if len(self.pool.running) == 3 and not self.days:
            self.days = 3
            await self.site.pass_days(self.days)

    async def finish_waiting(self):
        await asyncio.gather(*self.tasks)

    async def play(self):
        """In each round, the customer keeps asking for the same terms, between any other moves."""
        moves = [self.install] * 6 + [self.take_offline, self.write_off, self.queue] * 2
        moves += [self.stop, self.revoke, self.renew_offline, self.run_job, self.move_seats]
        moves += [self.change_policy, self.restart, self.pass_days]
        moves += [self.drain, self.change_settings, self.remove_server]
        for _ in range(ROUNDS):
            await self.start_over()
            for move in (self.stop, *self.random.choices(moves, k=STEPS)):
                await move()
                await self.start_many()
                self.check()
                await asyncio.gather(*(each.heartbeat() for each in self.running))
                await self.pool.advance(0.2)
                self.check()
        await self.finish_waiting()


def play(seed):
    async def main():
        async with InProcessPool(seed=seed, wall_believed_after_s=0.0, tick_s=0.2) as pool:
            await Customer(Site(pool), seed).play()

    run_virtual(main())


@examples(0.2)
@given(st.integers(0, 2**32))
def test_no_proved_seat_exceeds_what_was_sold(seed):
    play(seed)


def count_only_licensed_terms(licensed, held):
    return {key: max(0, seats - held.get(key, 0)) for key, seats in licensed}


MUTANTS = [
    Mutant(
        "seats under a replaced code are not charged",
        {(license_terms, "count_free_seats"): count_only_licensed_terms},
        first_seed=31,
    ),
    Mutant(
        "a new code needs no recount",
        {(licenses, "_mark_terms_for_recount"): lambda state, before: False},
        first_seed=3,
    ),
    Mutant(
        "write-offs are always allowed",
        {(pool_held_seats, "_forbids_write_off"): lambda state, id: False},
        first_seed=14,
    ),
    Mutant(
        "the pool's ttl applies", {(license_proofs, "_limit_ttl"): lambda ttl_s, max_ttl_s: ttl_s}
    ),
    Mutant(
        "any code decides about sharing",
        {(SharedClaims, "_allows_sharing_rule"): lambda self, feature, options: True},
    ),
    Mutant(
        "any code fits",
        {(CodeSelector, "_keep_fitting_groups"): lambda self, groups, wanted: tuple(groups)},
        first_seed=1,
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, play, range(60))
