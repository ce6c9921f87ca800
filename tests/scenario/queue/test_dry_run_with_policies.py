"""A dry run and a real checkout agree for every user, under random policies and licenses."""

import random

import pytest

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

USERS, HOSTS = ("ann", "bob", "eve"), ("ws1", "ws2")
RULES = (
    "- limit: cad\n  for: everyone\n  each: {}",
    "- limit: cad\n  for: group design\n  together: {}",
    "- reserve: cad\n  for: {who}\n  seats: {}",
    "- deny: cad\n  for: {who}",
    "- linger: cad\n  for: {who}\n  time: 1h",
    "- overtake: cad\n  for: {who}\n  seats: {}",
)
SHARES = ({}, {}, {"share": "user"}, {"share": "user, host", "share_limit": "2"})


async def install(pool: InProcessPool, chance: random.Random):
    """Install a license with up to three versions, and a policy of up to three rules."""
    pool.sequence += 1
    options = chance.choice(SHARES)
    codes = [
        make_code(pool.key, feature="cad", count=chance.randint(1, 4), version=v, options=options)
        for v in chance.choice([(None,), ("2025", "2026"), ("2024", "2025", None)])
    ]
    read = [read_code(code, [pool.key.public]) for code in codes]
    text = write_license_file(None, pool.sequence, read)
    answer = await pool.server(pool.leader).admin.change_handlers.install_license(text)
    assert not isinstance(answer, Problem), answer
    lines = [f"number: {pool.sequence}", "groups:\n  design: ann, bob", "rules:"]
    for rule in chance.sample(RULES, chance.randint(1, 3)):
        lines.append(rule.format(chance.randint(1, 3), who=chance.choice(USERS)))
    # A policy that reserves more seats than the new license has is rejected, and the old one stays.
    await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest("\n".join(lines))
    )
    await pool.advance(2.0)


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(12))
async def test_dry_run_matches_a_checkout_under_random_policies(seed):
    chance = random.Random(seed)
    async with InProcessPool(3, seed=seed, ttl_s=600.0) as pool:
        await install(pool, chance)
        held: list[tuple[str, str]] = []
        for step in range(30):
            if chance.random() < 0.1:
                await install(pool, chance)
            if held and chance.random() < 0.4:
                await pool.checkin(*held.pop(chance.randrange(len(held))))
            await pool.advance(1.0)
            server, user, host = map(chance.choice, (pool.names, USERS, HOSTS))
            count, version = chance.choice((1, 1, 1, 2)), chance.choice(("", "", "2025", "2026"))
            said = await pool.server(server).check("cad", count, version, user, host)
            client = ClientInfo(id=f"{seed}.{step}", user=user, host=host)
            request = CheckoutRequest("cad", count, version=version or None, client=client)
            _, got = await pool.checkout(server, request)
            if isinstance(got, Authorization):
                held.append((server, got.token))
            reason = "" if isinstance(got, Authorization) else got.code
            assert not isinstance(said, Problem), said
            assert (said.granted, said.reason) == (not reason, reason), (
                f"{step}\n{request}\n{said}\n{got}\n{pool.server(server).state.policy.text}"
            )


async def test_a_request_above_its_limit_is_told_what_is_free_and_not_to_wait_for_a_checkin():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 50})
        policy = PolicyRequest("number: 1\nrules:\n" + RULES[0].format(2))
        await pool.server("alpha").admin.change_handlers.install_policy(policy)
        await pool.advance(1.0)
        await pool.checkout("alpha", CheckoutRequest("cad", client=ClientInfo("b", "bob", "ws2")))
        check = await pool.server("alpha").check("cad", 3, "", "ann", "ws1")
        assert (check.reason, check.cause) == ("limit_reached", "over_limit")
        assert (check.unused, check.in_use, check.in_service) == (2, 1, 50)
        assert "checkin" not in check.help
