"""A pool whose users check seats out and in, for tests of shared and lingering seats."""

from contextlib import asynccontextmanager

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool
from support.virtual.proved_seats import Site
from support.virtual.scenario_helpers import heartbeat_and_confirm

TTL_S = 12.0


class Office(Site):
    """Requests go to `beta` and come from the host `ws1`, unless a test says otherwise."""

    async def set_policy(self, *rules):
        text = f"number: {next(self.numbers)}\nrules:\n" + "".join(f"- {{{r}}}\n" for r in rules)
        answer = await self.pool.server("alpha").admin.change_handlers.install_policy(
            PolicyRequest(text)
        )
        assert not isinstance(answer, Problem), answer
        await self.pool.advance(1.0)

    async def ask(
        self, user, count=1, *, feature="cad", at="beta", host="ws1", proof=False, **more
    ):
        vendor = self.pool.key.public.fingerprint
        nonce = f"3.{next(self.numbers)}.{vendor}" if proof else None
        client = ClientInfo(f"{user}'s secret", user, host)
        request = CheckoutRequest(feature, count, client=client, nonce=nonce, **more)
        return (await self.pool.checkout(at, request))[1]

    async def take(self, *arguments, **more):
        seat = await self.ask(*arguments, **more)
        assert isinstance(seat, Authorization), seat
        return seat

    async def check_in(self, *seats):
        for seat in seats:
            await self.pool.checkin("alpha", seat.token)
        await self.pool.advance(0.5)

    async def beat(self, seat, at="alpha"):
        """Renew a seat as a client does. Return "held", or the reason why it is lost."""
        for _ in range(20):
            result = await heartbeat_and_confirm(self.pool, at, seat.token)
            if result.status != "pending":
                break
            await self.pool.advance(0.2)
        seat.id, seat.token = result.id, result.token or seat.token
        return "held" if result.ttl else result.code

    async def hold(self, seconds, *seats):
        for _ in range(int(seconds / 3)):
            assert [await self.beat(seat) for seat in seats] == ["held"] * len(seats)
            await self.pool.advance(3.0)

    async def disrupt(self, how):
        """Restart, drain or lose `beta`."""
        pool = self.pool
        await pool.advance(0.5)
        if how == "drain":
            await pool.server("beta").admin.change_handlers.drain("beta", on=True)
        elif how == "restart":
            pool.crash("beta")
            pool.start("beta")
            await pool.until(pool.server("beta").may_grant, "it is back")
        elif how == "failover":
            pool.crash("beta")
            await pool.until(lambda: not pool.server("alpha").state.servers["beta"].is_active)
        await pool.advance(0.5)

    @property
    def checkouts(self):
        return [each for name in self.pool.running for each in self.pool.server(name).grants.ledger]


@asynccontextmanager
async def open_office():
    async with InProcessPool(ttl_s=TTL_S, wall_believed_after_s=0.0, tick_s=0.1) as pool:
        yield Office(pool)
