"""Deterministic simulation of a pool, its clients and injected faults, from one seed.

`simulate` raises SafetyBroken if holders ever rely on more seats than are licensed, if two servers
differ at the same log index, or if the pool does not recover after all faults are healed.
"""

import asyncio
import random
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, chdir, contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from functools import lru_cache, partial
from pathlib import Path
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support.virtual.failover_helpers import heartbeats_not_forwarded
from support.virtual.full_scans import compared_with_full_scans

from licraft.core.codec import decode_entry
from licraft.errors import InvariantBroken
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey
from licraft.schema.policies import PolicyRequest
from licraft.testing.clock import WALL_S, ManualClock
from licraft.testing.loop import VirtualLoop, run_virtual
from licraft.testing.pool import InProcessPool, scratch
from simulation.actors.administrator import Administrator
from simulation.actors.client_behavior import ClientBehavior
from simulation.actors.clients import Client
from simulation.actors.jobs import Job
from simulation.actors.offline_clients import OfflineClient
from simulation.actors.real_clients import Application
from simulation.checkers import Checker
from simulation.holders import Holders, SafetyBroken
from simulation.injection.faults import FaultInjector
from simulation.injection.network import Network
from simulation.injection.upgrades import next_release
from simulation.liveness import Liveness
from simulation.plan import FAULTS, Plan, clock_rate, plan, storm
from simulation.prices import as_price_codes, write_policy
from simulation.randomness import seeded
from simulation.settling import Settling
from simulation.trace import Trace

__all__ = ["FAULTS", "Plan", "SafetyBroken", "plan", "run_plan", "simulate", "storm"]


_FRAMES = 4
_ENTRIES = 1000
"""More than a log has before it is compacted: a server that starts reads it again."""

LIMIT = "number: 1\nrules:\n- limit: '*'\n  for: everyone\n  except: judge\n  each: {}\n"

TODAY = datetime.fromtimestamp(WALL_S, UTC).date()


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run: event counts, the trace and its digest, and any violation."""

    tally: Counter[str]
    virtual_s: float
    digest: str
    story: Sequence[str]
    fault: str = ""


async def simulate(chosen: Plan, trace: Trace | None = None) -> Counter[str]:
    """Run one simulation and return its event counts. Raise SafetyBroken on a violation."""
    rng = random.Random(f"run {chosen.seed}")
    trace = trace or Trace()
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    trace.now, loop.look_s = loop.time, chosen.look_s
    async with InProcessPool(
        chosen.servers,
        lease_s=chosen.lease_s,
        ttl_s=chosen.ttl_s,
        drift=chosen.drift,
        threshold=chosen.thresholds,
        rates=chosen.rates,
        tick_s=chosen.tick_s,
        seed=chosen.seed,
        key=VENDOR_KEY,
        raft=chosen.raft,
        data_dir=Path(),
        # So short a run sees midnight only where wall clocks are believed at once.
        wall_believed_after_s=0.0 if chosen.expires else 4 * 3600.0,
    ) as pool:
        holders = Holders()
        network = Network(pool, rng)
        network.lost_ends = chosen.lost_ends
        network.ends_random.seed(f"ends {chosen.seed}")
        run = FaultInjector(chosen, pool, rng, network, trace)
        checker = Checker(
            pool,
            holders,
            trace,
            run.upgrades.knows if chosen.upgrades else None,
            doubts=not chosen.expires,
            limit=chosen.limit,
            prices=chosen.prices,
            token_limits=chosen.token_limits,
        )
        run.told = checker.told
        tallies = checker.seen.counts
        pool.log.on_applied = checker.applied
        pool.log.on_proposed = _each(checker.seen.proposed, run.proposed)
        if chosen.expires:
            _near_midnight(pool, chosen, rng)
        prices = as_price_codes(chosen.prices)
        await pool.install(
            chosen.features, expires=TODAY if chosen.expires else None, prices=prices
        )
        if chosen.limit or chosen.token_limits or chosen.end_rules:
            text = LIMIT.format(chosen.limit) if chosen.limit else write_policy(chosen.token_limits)
            text += "".join(chosen.end_rules.values())
            await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(text))
        if (
            chosen.shares or chosen.token_limits
        ):  # Clients may start before a server has the policy.
            servers = [pool.server(name) for name in pool.running]
            await pool.until(lambda: all(s.state.policy.number for s in servers), "a policy")
        liveness = None
        if chosen.raft and chosen.programs:
            liveness = Liveness(pool, network, tallies, TODAY if chosen.expires else date.max)
        clients = [
            _client_class(chosen, n)(
                f"c{n}",
                _habits(chosen, rng, tallies, trace, loop.look, liveness),
                network,
                holders,
                rng,
                checker.holders,
            )
            for n in range(chosen.clients)
        ]
        settling = Settling(chosen, pool, network, holders)
        lives = [loop.create_task(c.live(chosen.requested_features)) for c in clients]
        for life in lives:
            life.add_done_callback(checker.lived)
        trouble = loop.create_task(run.inject_faults())
        office = Administrator(pool, sorted(chosen.features), rng, trace, checker.told)
        orders = loop.create_task(office.work(chosen.orders_s or 1e9))
        notes = loop.create_task(run.upgrades.note())
        sampling = [loop.create_task(liveness.watch())] if liveness else []
        try:
            await watched(asyncio.sleep(chosen.duration_s), checker)
            trouble.cancel()
            orders.cancel()
            await asyncio.wait([trouble, orders])
            run.heal()
            network.lost_ends = 0.0
            trouble = loop.create_task(run.undrain())
            orders = loop.create_task(office.lift())
            await watched(run.membership.finished(4 * chosen.ttl_s + 60.0), checker)
            for client in clients:
                client.habits.behave()
            tallies["judged to hold again"] += await watched(settling.recover(), checker)
            for client, life in zip(clients, lives, strict=True):
                client.stopping = True
                if client.idle:
                    life.cancel()
            await watched(asyncio.wait(lives), checker)
            loop.look_s = 0.0  # Slow computing is a fault too: it can make a lease lapse.
            await watched(settling.settle(), checker)
        finally:
            for task in (*lives, trouble, orders, notes, *sampling):
                task.cancel()
            run.membership.close()
            tallies.update(run.done)
            tallies.update(office.done)
            tallies["lost ends"] = network.ends_lost
            tallies["log index"] = pool.log.index
            tallies["virtual seconds"] = int(pool.now())
            if chosen.raft:
                trace.tell("network", f"all messages: {pool.log.world.network.traffic_digest()}")
            trace.end()
            ended = Counter(tallies)
    return ended


def _client_class(chosen: Plan, number: int) -> type[Application | Client | OfflineClient | Job]:
    """Return the class of the client with this number."""
    if number < chosen.programs:
        return Application
    last = chosen.clients - number
    if last <= chosen.travellers:
        return OfflineClient
    return Job if last <= chosen.travellers + chosen.jobs else Client


def _near_midnight(pool: InProcessPool, chosen: Plan, rng: random.Random):
    """Set all wall clocks so that today ends in the middle of the run, about."""
    midnight_s = datetime.combine(TODAY + timedelta(days=1), time(), UTC).timestamp()
    left_s = chosen.duration_s * rng.uniform(0.2, 0.8)
    for clock in pool.clocks.values():
        clock.set_wall(midnight_s - left_s + rng.uniform(-30.0, 30.0))


def _each(*listeners: Callable[[bytes], None]) -> Callable[[str, bytes], None]:
    """Return a proposal callback that calls all listeners."""

    def tell(server: str, entry: bytes):
        for listener in listeners:
            listener(entry)

    return tell


async def watched[T](work: Awaitable[T], checker: Checker) -> T:
    """Await `work`, but raise as soon as a violation is found."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    task = asyncio.ensure_future(work)
    try:
        while not task.done() and checker.fault is None and not loop.faults:
            await asyncio.wait({task}, timeout=0.5)
        if checker.fault is not None:
            raise checker.fault
        if loop.faults:
            raise loop.faults[0]
        return await task
    except TimeoutError as fault:
        raise SafetyBroken(str(fault)) from fault
    finally:
        task.cancel()


def _habits(
    chosen: Plan,
    rng: random.Random,
    tallies: Counter[str],
    trace: Trace,
    look: Callable[[], float],
    liveness: Liveness | None,
) -> ClientBehavior:
    return ClientBehavior(
        clock=ManualClock(rate=clock_rate(rng, chosen.drift), source=look),
        heartbeat_part=rng.choice(chosen.heartbeats),
        stay_s=rng.choice(chosen.stays) * chosen.ttl_s,
        pause_s=rng.uniform(*chosen.pauses_s),
        greed=rng.choice((1, 1, 3)),
        timeout_s=rng.choice((chosen.ttl_s / 12, 2.0)),
        revives=chosen.revives,
        loyal=rng.random() < chosen.loyal,
        wanders=chosen.wanders,
        hedges=chosen.hedges,
        naps=chosen.naps,
        sleeps=chosen.sleeps,
        seats=rng.randint(1, chosen.seats),
        patient=rng.random() < 0.3,
        renames=rng.random() < 0.5,
        tallies=tallies,
        tell=trace.tell,
        liveness=liveness,
        forges=chosen.forges,
        reuses=chosen.reuses,
        replays=chosen.replays,
        batches=chosen.batches,
        balanced=chosen.balanced,
        burst_s=chosen.burst_s,
        begin_s=chosen.begin_s,
        prices=chosen.prices,
        ends=frozenset(chosen.end_rules),
    )


_SECRET = Ed25519PrivateKey.from_private_bytes(bytes(32))
VENDOR_KEY = VendorPrivateKey(VendorPublicKey("simulated", _SECRET.public_key()), _SECRET)
"""The vendor of every simulated pool: signatures must not differ from run to run."""


def run_plan(chosen: Plan, trace: Trace | None = None) -> Counter[str]:
    """Simulate a plan in virtual time. An exception includes the recent trace."""
    trace = trace or Trace()
    with simulated_process(chosen, trace):
        return run_virtual(simulate(chosen, trace))


@contextmanager
def simulated_process(chosen: Plan, trace: Trace) -> Iterator[None]:
    """Make this process deterministic for a plan, and add the recent trace to any exception."""
    try:
        # File paths must be the same in every run, because servers send some to their peers.
        with scratch() as folder, chdir(folder), seeded(chosen.seed), ExitStack() as release:
            release.enter_context(compared_with_full_scans())
            if not chosen.forwards:
                release.enter_context(heartbeats_not_forwarded())
            if chosen.shares:
                release.enter_context(
                    patch("licraft.server.checkout.quotas.claim_cache.BUSY_PER_S", 0)
                )
            if chosen.upgrades:
                release.enter_context(next_release())
            else:
                # All servers run the same release, so each entry is decoded only once.
                once = lru_cache(_ENTRIES)(decode_entry)
                for reader in (
                    "licraft.server.consensus.replicated_state",
                    "simulation.checkers.all",
                ):
                    release.enter_context(patch(f"{reader}.decode_entry", once))
            yield
    except Exception as fault:
        fault.add_note("\n".join(("what happened before:", *trace.lines)))
        fault.add_note(f"{chosen}")
        raise


def try_plan(chosen: Plan, *, whole: bool = False) -> Outcome:
    """Simulate a plan, and return any violation instead of raising it."""
    return try_run(partial(run_plan, chosen), whole=whole)


def try_run(run: Callable[[Trace], Counter[str]], *, whole: bool = False) -> Outcome:
    """Call `run` with a new trace, and return any violation instead of raising it."""
    trace = Trace(whole=whole)
    tally: Counter[str] = Counter()
    said = ""
    try:
        tally = run(trace)
    except (AssertionError, InvariantBroken, ValueError) as fault:
        # SafetyBroken is an AssertionError. The others come from the product's own checks.
        said = f"{type(fault).__name__}: {fault}"
        trace.lines.extend(_where(fault))
    return Outcome(tally, trace.now(), trace.digest(), trace.lines, said)


def _where(fault: BaseException) -> list[str]:
    """Return the last frames of the root cause's traceback."""
    seen = {id(fault)}
    while fault.__cause__ is not None and id(fault.__cause__) not in seen:
        fault = fault.__cause__
        seen.add(id(fault))
    frames = traceback.extract_tb(fault.__traceback__)[-_FRAMES:]
    return [f"{Path(f.filename).name}:{f.lineno} in {f.name}: {f.line}" for f in frames]
