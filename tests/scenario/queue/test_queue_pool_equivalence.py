"""Three servers answer a random sequence of requests with parts and alternatives as one does."""

import asyncio
import random

import pytest

from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, PriceCode

pytestmark = pytest.mark.gate

USERS = ["ann", "bob", "cy", "dee"]
PRICES = [
    PriceCode("big", "units", 4),
    PriceCode("small", "units", 1),
    PriceCode("either", "units", 2),
    PriceCode("either", "sim", 1, order=2),
]
NAMES = ["cad", "sim", "cad", "sim", "big", "small", "either"]
RULES = [
    "priority: cad, for: cy, place: 5",
    "priority: sim, for: dee, place: 5",
    "priority: units, for: bob, place: 5",
    "priority: big, for: ann, place: 3",
    "limit: cad, for: everyone, each: 100",
    "limit: units, for: everyone, together: 100",
]


async def send(pool, server, client, rng):
    """Send a random request. Compare it with its dry run if that is possible."""
    names = list(dict.fromkeys(rng.choices(NAMES, k=rng.randint(1, 3))))
    counts = {name: rng.choice([1, 1, 2]) for name in names}
    wait, count = rng.choice([0.0, 600.0]), counts[names[0]]
    if rng.random() < 0.5:
        request = CheckoutsRequest(counts, wait, client=client)
        print(server, client.id, client.user, counts, wait)
        _, answer = await pool.checkout_all(server, request)
        return answer if isinstance(answer, Problem) else answer.authorizations
    print(server, client.id, client.user, count, " or ".join(names), wait)
    check = await pool.server(server).check(names[0], count, "", client.user, "")
    request = CheckoutRequest(names[0], count, wait, client=client, alternatives=names[1:])
    status, answer = await pool.checkout(server, request)
    if not wait:
        assert check.granted == (status == 201 and answer.feature == names[0]), (check, answer)
    return answer if isinstance(answer, Problem) else [answer]


async def play(seed, servers):
    """Return, for each step, the requests that were answered and those that are still queued."""
    rng, history, pending, held = random.Random(seed), [], {}, []
    async with InProcessPool(servers, ttl_s=600.0) as pool:
        counts = {"cad": rng.randint(2, 4), "sim": rng.randint(1, 3), "units": rng.randint(4, 8)}
        await pool.install(counts, prices=PRICES)
        rules = "".join(f"- {{{rule}}}\n" for rule in rng.sample(RULES, rng.randint(1, 3)))
        print(counts, rules)
        admin = pool.server("alpha").admin
        await admin.change_handlers.install_policy(PolicyRequest(f"number: 1\nrules:\n{rules}"))
        await pool.advance(2.0)
        for step in range(30):
            server, dice = pool.running[rng.randrange(3) % servers], rng.random()
            if held and dice < 0.4:
                seat = held.pop(rng.randrange(len(held)))
                print("checkin", seat.server, seat.feature, seat.count, seat.paid)
                await pool.checkin(server, seat.token)
            elif pending and dice < 0.45:
                print("cancel", canceled := rng.choice(list(pending)))
                pending.pop(canceled).cancel()
            else:
                client = ClientInfo(f"run-{step}", rng.choice(USERS), pid=step)
                pending[step] = asyncio.ensure_future(send(pool, server, client, rng))
            await pool.advance(2.5)
            answers = {n: pending.pop(n).result() for n in list(pending) if pending[n].done()}
            for number, answer in answers.items():
                if isinstance(answer, Problem):
                    answers[number] = answer.code, answer.detail.split()[0]
                else:
                    held += answer
                    answers[number] = [(each.feature, each.paid) for each in answer]
            queue = (await admin.queue.list_waiting()).waiting
            history.append((step, answers, [(each.feature, each.client.pid) for each in queue]))
            print("   ", history[-1])
        for task in pending.values():
            task.cancel()
    return history


@pytest.mark.sweep
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.gate) for n in range(4, 24))]
)
async def test_three_servers_answer_as_one_does(seed):
    for one, three in zip(await play(seed, 1), await play(seed, 3), strict=True):
        assert three == one


@pytest.mark.parametrize("seed", range(3))
async def test_concurrent_requests_are_all_served_and_leave_nothing_behind(seed):
    rng = random.Random(seed)
    async with InProcessPool(3, ttl_s=600.0) as pool:
        counts = {"cad": 2, "sim": 2, "units": 7}
        await pool.install(counts, prices=PRICES)
        rules = "".join(f"- {{{rule}}}\n" for rule in rng.sample(RULES, 4))
        changes = pool.server("alpha").admin.change_handlers
        await changes.install_policy(PolicyRequest(f"number: 1\nrules:\n{rules}"))

        async def work(number):
            client = ClientInfo(f"run-{number}", USERS[number % len(USERS)])
            for _ in range(5):
                server, parts = rng.choice(pool.running), dict.fromkeys(rng.sample(NAMES, 3), 1)
                request = CheckoutsRequest(parts, 60.0, client=client)
                status, answer = await pool.checkout_all(server, request)
                assert status == 201, answer
                await asyncio.sleep(rng.random() / 5)
                await pool.checkin(server, *(each.token for each in answer.authorizations))

        await asyncio.gather(*map(work, range(10)))
        await pool.advance(1.0)
        for server in pool.running:
            status, answer = await pool.checkout_all(server, CheckoutsRequest(counts))
            assert status == 201, answer
            await pool.checkin(server, *(each.token for each in answer.authorizations))
