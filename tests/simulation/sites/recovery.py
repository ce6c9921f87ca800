"""Checks that, once the faults are over, all seats come back without an administrator."""

import asyncio
from http import HTTPStatus

from msgspec.structs import replace

from licraft.core.rules.pool_held_seats import CLOCK_MARGIN_S
from licraft.core.sites import EffectiveLimits, resolve_limits
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.server.sites.planner import SPARE_FOR_S
from licraft.server.sites.watches import WATCH_S
from simulation.holders import SafetyBroken
from simulation.sites.company import Company
from simulation.sites.licenses import FEATURES, NEEDS, Need
from simulation.sites.offices import Office


async def check_recovery(company: Company):
    """Send the clients home, and require that each pool in turn can then grant every seat."""
    for clients in company.clients.values():
        for client, task in clients.items():
            client.stopping = True
            if client.idle:
                task.cancel()
    await _wait_until_idle(company)
    await _check_quiet(company)
    for office in company.offices:
        for needs in (NEEDS[: len(FEATURES)], NEEDS[len(FEATURES) :]):
            await asyncio.gather(*(_take_all_seats(company, office, need) for need in needs))


def _find_limits(company: Company, site: Office, feature: str) -> EffectiveLimits:
    return resolve_limits(company.parent.state.sites[site.name].limits, feature)


async def _wait_until_idle(company: Company):
    timing, loop = company.plan.timing, asyncio.get_running_loop()
    # Offline seats outlast their clients, and so do the leases of lost pools.
    limit_s = 3 * max(timing.site_leases_s) + 4 * timing.ttl_s + CLOCK_MARGIN_S + 3 * SPARE_FOR_S
    deadline_s = loop.time() + 1.2 * limit_s
    while problem := _find_leftovers(company):
        if loop.time() > deadline_s:
            raise SafetyBroken(f"long after the faults, {problem}")
        await asyncio.sleep(timing.lease_s)


def _find_leftovers(company: Company) -> str:
    """Say what still differs from a company in which nothing has happened, or return ""."""
    for office in company.offices:
        servers = [office.pool.server(name) for name in office.servers]
        if not office.pool.serving() or not office.state.license.sequence:
            return f"{office.name} is {[server.status() for server in servers]}"
        if any(len(server.grants.ledger) for server in servers):
            return f"{office.name} has checkouts"
    state = company.parent.state
    for feature in FEATURES:
        seats, licensed = (
            state.table.features[feature],
            Need(feature).count_licensed(state.license.codes),
        )
        if seats.deployed != licensed or seats.withheld:
            return f"{seats.deployed} of {licensed} seats of {feature} are in service"
        at_sites = floors = 0
        for site in company.sites:
            own, floor = (
                site.state.table.features[feature],
                _find_limits(company, site, feature).floor,
            )
            at_sites, floors = at_sites + own.deployed, floors + floor
            if own.deployed > floor or own.commuters:
                return f"{site.name} has {own.deployed} of {feature}, with a floor of {floor}"
        if not seats.commuters == at_sites == min(floors, licensed):
            return (
                f"the parent keeps {seats.commuters} of {feature}, the sites have {at_sites}, and "
                f"their floors are {floors}"
            )
    return ""


async def _check_quiet(company: Company):
    """An idle site only renews its lease and polls. One that is below its floor also asks."""
    timing = company.plan.timing
    renew_s, period_s = min(timing.site_leases_s) // 10, 4 * WATCH_S
    before = {wan: wan.requests for wan in company.wans.values()}
    await asyncio.sleep(period_s)
    for wan, count in before.items():
        if wan.requests - count > 2 * period_s / min(renew_s, WATCH_S) + 20:
            raise SafetyBroken(
                f"idle {wan.name} sent {wan.requests - count} requests in {period_s} s"
            )


async def _take_all_seats(company: Company, office: Office, need: Need):
    """Request at once every seat that is neither another site's floor nor above the cap."""
    limits = {site: _find_limits(company, site, need.feature) for site in company.sites}
    count = need.count_licensed(company.parent.state.license.codes)
    count -= sum(each.floor for site, each in limits.items() if site is not office)
    count = min(count, limits[office].cap) if office in limits else count
    company.trace.tell(office.name, f"asks for {count} of {need}")
    requests = (_check_out(company, office, need, f"judge{n}") for n in range(count))
    for answer in await asyncio.gather(*requests):
        if not isinstance(answer, Authorization):
            raise SafetyBroken(f"{office.name} cannot get all {count} seats of {need}: {answer}")
        await office.pool.checkin(answer.server, answer.token)
        company.tally["seats granted after recovery"] += 1


async def _check_out(
    company: Company, office: Office, need: Need, client: str
) -> Authorization | Problem:
    """Wait for a seat, but not for so long that one which was granted at once expires.

    Like a real client, retry after a 503. A recount takes a tick, which is long in some plans.
    """
    pool, server = office.pool, company.random.choice(office.servers)
    deadline_s = pool.now() + 0.9 * pool.ttl_s
    request = CheckoutRequest(
        need.feature, wait=0.9 * pool.ttl_s, client=ClientInfo(client), **need.request_fields()
    )
    while True:
        status, answer = await pool.checkout(server, request)
        if status != HTTPStatus.SERVICE_UNAVAILABLE or pool.now() + pool.tick_s >= deadline_s:
            return answer
        await asyncio.sleep(pool.tick_s)
        request = replace(request, wait=deadline_s - pool.now())
