"""Simulates one generated configuration under faults, from one seed."""

import asyncio
import logging
import random
from collections import Counter
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from consistency import sold, wire
from consistency import vocabulary as v
from consistency.generator import CHANGE_TRAITS
from consistency.seeds import make_generator

from licraft.offline.ticket import parse_ticket
from licraft.schema.offline import OfflineReturn
from licraft.schema.problems import Problem
from licraft.testing.loop import run_virtual
from licraft.testing.pool import InProcessPool
from simulation.checkers import Checker
from simulation.combinations.workload import Workload
from simulation.holders import Holders, SafetyBroken
from simulation.injection.faults import FaultInjector
from simulation.injection.network import Network
from simulation.plan import FAULTS, HALF_ALIVE, RECORDS, plan
from simulation.randomness import waiting_s
from simulation.run import simulated_process, watched
from simulation.trace import Trace

SCENARIO = "combinations"
MORE_OPERATIONS = 200
PAUSES_S = (0.002, 0.05, 1.5)
"""The mean times between operations. Most are short enough for requests to race."""
TIMERS_S = 4 * v.TTL_S
"""Enough for a recovery, a timeout, a lingering seat and the cleanup of claims, in a row."""

_FAULT_SETS = (
    tuple(name for name in FAULTS if name != "license"),
    ("isolate", "absent", "absent", "orphan", "return", "restart", "overthrow", "stop", "compact"),
    ("absent", "crash", "split", "lag", "elect", "bad network", "compact"),
    HALF_ALIVE,
)


class PoolWithTwoSigners(InProcessPool):
    def start(self, name, **how):
        server = super().start(name, **how)
        server.license_manager.reload(wire.trusted_keys())
        return server


def make_plan(seed, **changes):
    rng = random.Random(f"{SCENARIO} {seed}")
    chosen = {
        "servers": 3,
        "lease_s": 3.0,
        "ttl_s": float(v.TTL_S),
        "drift": 0.01,
        "tick_s": 0.25,
        "raft": True,
        "forwards": rng.random() < 0.75,
        "faults": rng.choice(_FAULT_SETS),
        "calm_s": rng.choice((10.0, 25.0)),
        "records": rng.choice((("kept",), ("kept",), RECORDS)),
        "shares": rng.random() < 0.25,
    }
    return plan(seed, **chosen | changes)


def run_plan(chosen, trace=None):
    """Simulate a plan in virtual time and return its event counts, or raise SafetyBroken."""
    trace = trace or Trace()
    with simulated_process(chosen, trace):
        return run_virtual(_simulate(chosen, trace))


async def _simulate(chosen, trace):
    trace.now = asyncio.get_running_loop().time
    async with PoolWithTwoSigners(
        chosen.servers,
        lease_s=chosen.lease_s,
        ttl_s=chosen.ttl_s,
        drift=chosen.drift,
        threshold=chosen.thresholds,
        rates=chosen.rates,
        tick_s=chosen.tick_s,
        seed=chosen.seed,
        key=wire.signing_key(v.VENDOR),
        raft=chosen.raft,
        data_dir=Path(),
        expiry_grace_s=v.EXPIRY_GRACE_DAYS * 86_400,
        wall_believed_after_s=0.0,
    ) as pool:
        rng = random.Random(f"run {chosen.seed}")
        faults = FaultInjector(chosen, pool, rng, Network(pool, rng), trace)
        faults.network.lost_ends = 0.5
        faults.network.ends_random.seed(f"ends {chosen.seed}")
        workload = Workload(faults, Counter())
        invariants = Checker(pool, Holders(), trace, is_relied_on=workload.checker.is_relied_on)

        def check_entry(server, index):
            invariants.applied(server, index)
            workload.note_entry(server, index)

        pool.log.on_applied = check_entry
        pool.log.on_proposed = lambda server, entry: faults.proposed(entry)
        calendar = SimpleNamespace(now=lambda _: wire.DAY_ZERO + timedelta(hours=workload.hour))
        try:
            with (
                patch("licraft.client.proofs.license_terms.datetime", calendar),
                _exceptions_fail(workload),
            ):
                await watched(_play(workload, chosen.seed), invariants)
        finally:
            trace.end()
            for task in workload.tasks:
                task.cancel()
            await asyncio.sleep(0.001)  # Canceled clients start tasks, which the loop must see.
        return workload.tally + Counter({f"fault: {name}": n for name, n in faults.done.items()})


@contextmanager
def _exceptions_fail(workload):
    """End the run at an exception that a server or a client only logs."""

    class Handler(logging.Handler):
        def emit(self, record):
            if record.exc_info:
                fault = SafetyBroken(f"exception: {record.getMessage()}: {record.exc_info[1]!r}")
                fault.__cause__ = record.exc_info[1]
                workload.fail(fault)

    handler, level = Handler(), logging.root.manager.disable
    logging.disable(logging.WARNING)
    logging.root.addHandler(handler)
    try:
        yield
    finally:
        logging.root.removeHandler(handler)
        logging.disable(level)


def generate_operations(seed):
    """Yield the operations of a seed's configuration in the consistency test, and then more.

    Changes and unlicensed requests become rarer, so that more requests compete for seats.
    """
    generator = make_generator(seed)
    traits = generator.traits
    yield v.InstallLicense(0, generator.make_license())
    yield generator.install_policy()
    for number in range(generator.operation_count + MORE_OPERATIONS):
        may_change = number < generator.operation_count or number % 5 == 0
        generator.traits = traits if may_change else traits.difference(CHANGE_TRAITS)
        operation = generator.make_operation()
        for _ in range(0 if may_change else 5):
            if isinstance(operation, v.Request) and not _is_licensed(operation, generator):
                operation = generator.make_request(type(operation))
        yield operation


def _is_licensed(request, generator):
    terms = sold.Claim("", 1, request.client, request.version, request.edition, request.proof)
    codes = sold.valid_codes(generator.codes, generator.hour // 24)
    return request.parts.keys() <= {code.feature for code in codes if terms.is_covered_by(code)}


async def _play(workload, seed):
    faults, operations = workload.faults, generate_operations(seed)
    for installation in (next(operations), next(operations)):
        await workload.perform(installation)
    sampling = asyncio.create_task(workload.liveness.watch())
    injecting = asyncio.create_task(faults.inject_faults())
    for operation in operations:
        await asyncio.sleep(waiting_s(faults.rng, faults.rng.choice(PAUSES_S)))
        workload.start(operation)
    outages = [injecting, *(t for t, what in workload.tasks.items() if isinstance(what, v.Outage))]
    for task in outages:
        task.cancel()
    await asyncio.wait(outages)
    faults.heal()
    faults.note("all faults are over")
    undraining = asyncio.create_task(faults.undrain())
    await asyncio.sleep(v.TTL_S / 2)
    await _leave(workload)
    await _check_out_everything(workload)
    sampling.cancel()
    undraining.cancel()


async def _leave(workload):
    """End every holding, and check that nothing stays counted."""
    pool = workload.pool
    for session in workload.sessions.values():
        if session.status in ("waiting", "running"):
            session.leave()
    await pool.until(
        lambda: not workload.tasks and not workload.network.has_pending_requests(),
        "every request is answered",
        TIMERS_S,
    )
    await pool.until(pool.serving, "all servers serve again", TIMERS_S)
    deadline_s = pool.now() + TIMERS_S
    while left := _list_leftovers(pool):
        if pool.now() > deadline_s:
            raise SafetyBroken(f"still counted after everyone has left: {left}")
        await _end_pool_held_seats(workload)
        await asyncio.sleep(2.0)


async def _end_pool_held_seats(workload):
    """This includes the seats of clients that never got their response."""
    state = workload.pool.server(workload.pool.names[0]).state
    for id, session in workload.sessions.items():
        asked = session.asked
        if id in state.bookings:
            await workload.call(asked, "clients.bookings.end", id)
        elif id in state.pool_held and not state.pool_held[id].written_off:
            seat = await workload.call(asked, "take_offline", wire.write_request(asked))
            if not isinstance(seat, Problem):
                key = parse_ticket(seat.ticket)[0].key
                await workload.call(asked, "clients.offline.check_in", id, OfflineReturn(key))


def _list_leftovers(pool):
    left = {}
    for server in map(pool.server, pool.names):
        state = server.state
        left |= {each.id: "a checkout" for each in server.grants.ledger}
        left |= {id: kept for id, kept in state.pool_held.items() if not kept.written_off}
        left |= state.bookings | state.quotas.claims | state.quotas.groups
    return left


async def _check_out_everything(workload):
    """Request each code's seats with its terms, and each feature's seats together."""
    pool, codes = workload.pool, [code for code in workload.checker.codes if not code.paid_with]
    await workload.perform(v.InstallPolicy(0, ()))
    if any(code.named_users for code in codes):
        codes = tuple(v.replace(code, named_users=0) for code in codes)
        await workload.perform(v.InstallLicense(0, codes))
    for name, seats in list(pool.server(pool.leader).state.table.features.items()):
        if retired := min(seats.retired, sold.count_seats(sold.seat_codes(codes, name))):
            await workload.perform(v.Retire(0, name, -retired))
    index = pool.log.index
    await pool.until(lambda: all(pool.engine(name).applied >= index for name in pool.names))
    wishes = []
    for code in codes:
        version = code.version if code.version < 100 else 0
        terms = {"version": version, "edition": code.edition, "proof": code.prover or ""}
        total = sold.count_seats(sold.seat_codes(codes, code.feature))
        wishes += [(code.feature, code.count, terms), (code.feature, total, {})]
    for number, (feature, seats, terms) in enumerate(wishes):
        parts = {feature: min(seats, 100)}
        asked = v.Checkout(number, f"z{number}", v.Client("judge", "ws1"), parts, **terms)
        body, name = wire.write_request(asked), pool.names[number % len(pool.names)]
        body.wait = TIMERS_S  # The seats of the previous request may linger.
        _, response = await pool.checkout(name, body)
        if isinstance(response, Problem) or (asked.proof and not response.proof):
            raise SafetyBroken(f"not available after everyone has left: {asked}: {response}")
        workload.tally["granted after everyone has left"] += 1
        await pool.checkin(name, response.token)
