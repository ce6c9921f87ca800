"""A feature's first limit by project, display or address counts the running applications."""

import asyncio

import pytest
from support.virtual.failover_helpers import make_failover_pool, wait_until_marked_down
from support.virtual.named_users import install, sign
from support.virtual.scenario_helpers import heartbeat_and_confirm, is_recovering

from licraft.core.log.commands import Adopt, HandOver
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.eligibility.client_origin import act_from_address

ANN = ClientInfo(user="ann", host="ws1", project="bridge", display="console")
BOB = ClientInfo(user="bob", host="ws2", project="tower", display="remote")
ADDRESSES = {"ann": "10.1.2.3", "bob": "10.9.9.9"}

pytestmark = pytest.mark.parametrize(
    "subject", ["project bridge", "display console", "address 10.1.2.0/24"]
)


async def request_seat(pool, client, feature="cad", count=1, **more):
    with act_from_address(ADDRESSES[client.user]):
        request = CheckoutRequest(feature, count, client=client, **more)
        return (await pool.checkout("gamma" if "gamma" in pool.running else "beta", request))[1]


async def install_limit(pool, subject, seats, feature="cad"):
    text = f"number: 1\nrules: [{{limit: {feature}, for: {subject}, together: {seats}}}]"
    await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    await pool.advance(2)


async def assert_one_seat_is_left(pool, feature="cad"):
    assert (await request_seat(pool, ANN, feature)).token
    assert (await request_seat(pool, ANN, feature)).code == "limit_reached"


async def keep_running(pool, token):
    await pool.advance(1)


async def restart(pool, token):
    await pool.stop("gamma")
    await pool.until(pool.start("gamma").may_grant)


async def fail_over(pool, token):
    pool.crash("gamma")
    await wait_until_marked_down(pool, "gamma")
    with act_from_address("192.0.2.1"):  # A load balancer
        assert (await heartbeat_and_confirm(pool, "beta", token)).status == "adopted"


async def crash_during_move(pool, token, kind):
    """Let beta crash before it applies the commit with which it takes the checkout over."""
    beta = pool.server("beta")
    pool.engine("beta").lag_s = 1.0
    fields = beta.grants.token_issuer.verify(token)
    if kind is Adopt:
        beta.seats.mover.adopt(fields, "gamma", beta.state.servers["gamma"].down_index)
    else:
        beta.seats.mover.request_handover(fields, "gamma")
    await pool.until(lambda: pool.server("alpha").state.servers["beta"].received)
    pool.crash("beta")
    await pool.until(pool.start("beta").may_grant)
    assert (await heartbeat_and_confirm(pool, "beta", token)).ttl


async def crash_during_handover(pool, token):
    await crash_during_move(pool, token, HandOver)


async def crash_during_adoption(pool, token):
    pool.crash("gamma")
    await wait_until_marked_down(pool, "gamma")
    await crash_during_move(pool, token, Adopt)


@pytest.mark.parametrize("event", [crash_during_handover, crash_during_adoption])
async def test_the_limit_counts_a_checkout_whose_new_server_has_crashed(subject, event):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        await event(pool, (await request_seat(pool, ANN)).token)
        await install_limit(pool, subject, 2)
        await assert_one_seat_is_left(pool)


async def test_the_limit_counts_the_product_of_a_job_step_whose_server_has_lost_power(subject):
    async with make_failover_pool() as pool:
        mesh = sign(pool, feature="mesh", paid_with="cad", price=1)
        await install(pool, sign(pool, count=30), mesh)
        job = BookingRequest("job", {"cad": 1}, 3600.0, client=ClientInfo(user="ann"))
        assert (await pool.server("gamma").book(job))[0] == 201
        step = await request_seat(pool, ANN, "mesh", booking="job")
        pool.crash("gamma")
        await pool.until(pool.start("gamma", reboot=True).lease.is_valid)
        while is_recovering(pool, "gamma"):
            assert (await heartbeat_and_confirm(pool, "gamma", step.token)).ttl
            await pool.advance(2)
        await install_limit(pool, subject, 2, "mesh")
        await assert_one_seat_is_left(pool, "mesh")


@pytest.mark.parametrize("event", [keep_running, restart, fail_over])
@pytest.mark.parametrize("options", [{}, {"min_idle": "5m"}, {"edition": "pro"}])
async def test_the_limit_counts_only_the_checkouts_that_match(subject, options, event):
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=30, options=options))
        await request_seat(pool, BOB)
        await event(pool, (await request_seat(pool, ANN)).token)
        await install_limit(pool, subject, 2)
        await assert_one_seat_is_left(pool)


async def test_the_limit_counts_a_checkout_that_had_to_wait(subject):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        everything = await request_seat(pool, BOB, count=6, wait=5.0)
        waiting = asyncio.ensure_future(request_seat(pool, ANN, wait=5.0))
        await pool.advance(1)
        await pool.checkin("gamma", everything.token)
        assert (await waiting).token
        await install_limit(pool, subject, 2)
        await assert_one_seat_is_left(pool)


@pytest.mark.parametrize("booking", [None, "job"])
async def test_the_limit_counts_a_product(subject, booking):
    async with make_failover_pool() as pool:
        mesh = sign(pool, feature="mesh", paid_with="cad", price=1)
        await install(pool, sign(pool, count=30), mesh)
        job = BookingRequest("job", {"cad": 2}, 3600.0, client=ClientInfo(user="ann"))
        assert (await pool.server("gamma").book(job))[0] == 201
        assert (await request_seat(pool, ANN, "mesh", booking=booking)).token
        await install_limit(pool, subject, 2, "mesh")
        await assert_one_seat_is_left(pool, "mesh")
