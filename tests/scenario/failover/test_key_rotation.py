"""Programs that verify proofs keep their seats in a failure, after a vendor has rotated its key."""

import pytest
from support.virtual.failover_helpers import make_failover_pool, wait_until_marked_down
from support.virtual.live_claims import assert_no_checkout_is_released
from support.virtual.named_users import install, request_for, sign

from licraft.licensing.keys import generate
from licraft.schema.checkouts import HeartbeatRequest

OLD_CODES = [{"id": "old1", "count": 2}, {"id": "old2", "count": 2}]
REISSUED = [{"id": f"new{n}", "count": 2, "replaces": [f"old{n}"]} for n in (1, 2)]
SALES = {
    "nothing": [],
    "more seats": [{"id": "more", "count": 2}],
    "a larger code": [{"id": "larger", "count": 4, "replaces": ["new1"]}],
    "a merged code": [{"id": "merged", "count": 5, "replaces": ["new1", "new2"]}],
    "an upgrade": [{"id": "upgrade", "count": 2, "version": "2", "replaces": ["new1"]}],
    "another last day": [{"id": "later", "count": 2, "expires": "2099-01-01"}],
}


class Customer:
    def __init__(self, pool, trusts):
        self.pool, self.new_key = pool, generate()
        keys = {"old": pool.key, "new": self.new_key}
        named = ",".join(keys[name].public.fingerprint for name in trusts.split())
        self.nonce = f"4.1.{named}" if named else "a nonce that names no key"
        self.trust_both_keys()

    def trust_both_keys(self):
        for name in self.pool.running:
            keys = [self.pool.key.public, self.new_key.public]
            self.pool.server(name).license_manager.reload(keys)

    async def buy(self, *new_codes):
        codes = [(None, each) for each in OLD_CODES] + [(self.new_key, each) for each in new_codes]
        await install(
            self.pool, *(sign(self.pool, key, **{"version": "1"} | c) for key, c in codes)
        )

    async def take_seat(self):
        _, seat = await self.pool.checkout("gamma", request_for("ann", nonce=self.nonce, wait=2.0))
        assert seat.proof
        return seat

    async def fill_pool(self):
        while (await self.pool.checkout("alpha", request_for("bob", wait=0.5)))[0] == 201:
            pass

    async def renew(self, server, seat):
        confirm = {}
        for _ in range(2):
            request = HeartbeatRequest([seat.token], confirm=confirm, nonce=self.nonce)
            response = self.pool.server(server).heartbeat(request)
            (result,) = (response if isinstance(response, tuple) else await response)[1].results
            if result.status != "confirm":
                break
            confirm = {result.id: result.down_index}
        seat.token = result.token or seat.token
        return result

    async def kill(self):
        self.pool.crash("gamma")
        await wait_until_marked_down(self.pool, "gamma")
        return "beta"

    async def cut_power(self):
        self.pool.crash("gamma")
        (self.pool.data_dir("gamma") / "former.log").unlink(missing_ok=True)
        server = self.pool.start("gamma", reboot=True)
        self.trust_both_keys()
        await self.pool.until(server.lease.is_valid)
        return "gamma"


FAILURES = pytest.mark.parametrize("fail", [Customer.kill, Customer.cut_power])


@FAILURES
@pytest.mark.parametrize("trusts", ["old new", "old", "new", ""])
@pytest.mark.parametrize("sale", SALES)
async def test_a_program_that_starts_after_the_rotation_keeps_its_seat(sale, trusts, fail):
    async with make_failover_pool() as pool:
        customer = Customer(pool, trusts)
        await customer.buy(*REISSUED, *SALES[sale])
        seat = await customer.take_seat()
        await customer.fill_pool()
        assert_no_checkout_is_released(pool)
        result = await customer.renew(await fail(customer), seat)
        assert result.status in ("adopted", "renewed")


@FAILURES
async def test_a_program_that_reacquires_its_seat_after_the_rotation_keeps_it(fail):
    """Its token still names the old key, whose other programs would need a claim now."""
    async with make_failover_pool() as pool:
        customer = Customer(pool, "old new")
        await customer.buy()
        seat = await customer.take_seat()
        await pool.advance(pool.ttl_s + 2)
        await customer.buy(*REISSUED, *SALES["more seats"])
        assert (await customer.renew("gamma", seat)).status == "converted"
        await customer.fill_pool()
        result = await customer.renew(await fail(customer), seat)
        assert result.status in ("adopted", "renewed")


@FAILURES
@pytest.mark.parametrize("trusts", ["old new", "new"])
async def test_an_ended_checkout_that_needed_a_claim_does_not_come_back(trusts, fail):
    async with make_failover_pool() as pool:
        customer = Customer(pool, trusts)
        await customer.buy(*REISSUED, *SALES["an upgrade"])
        ended = await customer.take_seat()
        await pool.advance(1.0)
        await pool.checkin("gamma", ended.token)
        await customer.take_seat()
        result = await customer.renew(await fail(customer), ended)
        assert result.status not in ("adopted", "renewed")


@pytest.mark.parametrize("proofs", [(True, False), (False, True)])
async def test_a_superseded_code_adds_no_seats_to_its_upgraded_edition(proofs):
    async with make_failover_pool() as pool:
        new_key = Customer(pool, "").new_key
        pro = {"count": 1, "options": {"edition": "pro"}}
        await install(
            pool,
            sign(pool, id="old", version="1", **pro),
            sign(pool, new_key, version="2", replaces=["old"], **pro),
            sign(pool, new_key, version="2", count=5, options={"edition": "basic"}),
        )
        statuses = []
        for has_proof in proofs:
            nonce = f"4.1.{pool.key.public.fingerprint}" if has_proof else None
            request = request_for("ann", nonce=nonce, options=["edition=pro"], wait=1.0)
            statuses.append((await pool.checkout("gamma", request))[0])
        assert statuses == [201, 409]
