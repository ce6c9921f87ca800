"""Checks that, once the faults are over, all seats come back without an administrator."""

import asyncio
from collections.abc import Callable
from functools import partial
from http import HTTPStatus

from msgspec.structs import replace

from licraft.core.seats.pool_held_seats import CLOCK_MARGIN_S
from licraft.core.site_records.sites import EffectiveLimits, resolve_limits
from licraft.core.site_records.timeouts import SPARE_FOR_S
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.server.sites.messages import WATCH_S
from simulation.holders import SafetyBroken
from simulation.sites.company import Company
from simulation.sites.licenses import FEATURES, Need, list_needs
from simulation.sites.offices import Office
from simulation.sites.plan import DEFAULT


async def check_recovery(company: Company):
    """Send the clients home, and require that each pool in turn can then grant every seat."""
    for clients in company.clients.values():
        for client, task in clients.items():
            client.stopping = True
            if client.idle:
                task.cancel()
    traits = company.plan.traits
    await _wait_until(company, _find_checkouts)
    if "policy" in traits:
        await company.insist(company.parent, partial(company.install_policy, has_limits=False))
    if "expiry" in traits:
        company.vendor.renew_expired()
        await company.insist(company.parent, company.install_license)
    if company.plan.timing.duration_s < 2 * CLOCK_MARGIN_S:
        await _write_off_laptops(company)
    await _wait_until(company, _find_leftovers)
    if company.plan.timing is not DEFAULT:  # With so many ticks, idling is expensive.
        await _check_quiet(company)
    needs = list_needs(traits)
    for office in company.offices:
        await asyncio.gather(*(_take_all_seats(company, office, Need(name)) for name in FEATURES))
        for need in company.random.sample(needs, min(2, len(needs))):
            await _take_all_seats(company, office, need)


async def _write_off_laptops(company: Company):
    """Free the offline seats that were not returned, or a short run would mostly wait for them."""
    for office in company.offices:
        company.stop_clients(office)
        for seat in office.find_leader().clients.offline.list_seats().seats:
            await office.find_leader().admin.change_handlers.write_off_offline_seats(seat.id)


def _find_limits(company: Company, site: Office, feature: str) -> EffectiveLimits:
    return resolve_limits(company.parent.state.sites[site.name].limits, feature)


async def _wait_until(company: Company, find_problem: Callable[[Company], str]):
    timing, loop = company.plan.timing, asyncio.get_running_loop()
    # Offline seats outlast their clients, and so do the leases of lost pools.
    limit_s = 3 * max(timing.site_leases_s) + 4 * timing.ttl_s + CLOCK_MARGIN_S + 3 * SPARE_FOR_S
    deadline_s = loop.time() + 1.2 * limit_s
    while problem := find_problem(company):
        if loop.time() > deadline_s:
            raise SafetyBroken(f"long after the faults, {problem}")
        await asyncio.sleep(timing.lease_s)


def _find_checkouts(company: Company) -> str:
    """Name a pool that is not serving or still has checkouts, or return ""."""
    for office in company.offices:
        servers = [office.pool.server(name) for name in office.servers]
        if not office.pool.serving() or not office.state.license.sequence:
            return f"{office.name} is {[server.status() for server in servers]}"
        if any(len(server.grants.ledger) for server in servers):
            return f"{office.name} has checkouts"
    return ""


def _find_leftovers(company: Company) -> str:
    """Say what still differs from a company in which nothing has happened, or return ""."""
    state = company.parent.state
    for feature in state.table.features:
        seats, licensed = (
            state.table.features[feature],
            Need(feature).count_licensed(company.checker.terms.valid_codes),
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
            if own.deployed > floor or own.pool_held:
                return f"{site.name} has {own.deployed} of {feature}, with a floor of {floor}"
        if not seats.pool_held == at_sites == min(floors, licensed):
            return (
                f"the parent keeps {seats.pool_held} of {feature}, the sites have {at_sites}, and "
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
    count = need.count_licensed(company.checker.terms.valid_codes)
    count -= sum(each.floor for site, each in limits.items() if site is not office)
    count = min(count, limits[office].cap) if office in limits else count
    company.trace.tell(office.name, f"asks for {count} of {need}")
    # Such a site changes its codes for one request at a time (sites.rst), which can exceed a TTL.
    is_slow = office in limits and limits[office].floor >= limits[office].cap
    held, numbers = [], range(count)
    while numbers:
        answers = await asyncio.gather(
            *(_check_out(company, office, need, f"judge{n}") for n in numbers)
        )
        denials = {
            n: each for n, each in zip(numbers, answers, strict=True) if isinstance(each, Problem)
        }
        held += [each for each in answers if isinstance(each, Authorization)]
        if denials and not (is_slow and len(denials) < len(numbers)):
            raise SafetyBroken(
                f"{office.name} cannot get all {count} seats of {need}: {denials.popitem()[1]}"
            )
        for seat in held if denials else ():
            await office.pool.heartbeat(seat.server, seat.token)
        numbers = list(denials)
    for seat in held:
        await office.pool.checkin(seat.server, seat.token)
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
        need.feature,
        wait=0.9 * pool.ttl_s,
        client=ClientInfo(client),
        nonce=need.nonce,
        **need.request_fields(),
    )
    while True:
        status, answer = await pool.checkout(server, request)
        if status != HTTPStatus.SERVICE_UNAVAILABLE or pool.now() + pool.tick_s >= deadline_s:
            return answer
        await asyncio.sleep(pool.tick_s)
        request = replace(request, wait=deadline_s - pool.now())
