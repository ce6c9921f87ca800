"""The faults of the table. A name such as `freeze-leader` is an operation and its victims."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

SETUP_TTL_S = 600.0
"""The `ttl` that `licraft setup` gives a single server."""
SHORT_STALLS_S = {"short_stall": 1.5, "short_stall_1s": 1.0, "short_stall_2s": 2.0}
"""Stalls that are shorter than the lease."""
_VICTIMS = {
    "nobody": slice(0),
    "leader": slice(1),
    "follower": slice(1, 2),
    "two": slice(2),
    "all": slice(None),
}


@dataclass(frozen=True)
class Fault:
    """`inject(world, victims)` causes the fault."""

    inject: Callable
    victims: str = "follower"
    servers: int = 3
    ttl_s: float = 60.0
    allows_grants: bool = True
    """False if no server may grant afterward, so that only holders are tested."""
    is_outage: bool = False
    """True if the clients' times are measured from the end of `inject`."""

    def list_victims(self, names):
        return names[_VICTIMS[self.victims]]


def apply_to_each(operation):
    async def inject(world, victims):
        for name in victims:
            await getattr(world, operation)(name)

    return inject


async def stall(world, victims, length_s=10):
    await world.freeze(victims[0])
    await asyncio.sleep(length_s)
    await world.thaw(victims[0])


async def crash_and_return(world, victims):
    await world.kill(victims[0])
    await asyncio.sleep(5)
    await world.start(victims[0])


async def restart_in_turn(world, victims):
    for name in victims:
        await world.stop(name)
        await asyncio.sleep(2)
        await world.start(name)
        await world.until_ready([name])
        await asyncio.sleep(2)


async def freeze_last_ready_server(world, victims):
    for name in world.names:
        if name not in victims:
            await world.drain(name)
    await asyncio.sleep(25)
    await world.freeze(victims[0])


def make_outage(how, length_s):
    """Return a fault that takes its victims down for a while. `how` is stop, kill or power."""

    async def inject(world, victims):
        await asyncio.gather(*map(world.stop if how == "stop" else world.kill, victims))
        await asyncio.sleep(length_s)
        for name in victims:
            await world.start(name, reboot=how == "power")
        await world.until_ready(victims)

    return inject


async def add_edition_in_recovery(world, victims):
    await make_outage("power", 2)(world, victims)
    await world.add_edition("free")


async def change_address(world, _):
    await world.change_address()


async def suspend_clients(world, _):
    await world.suspend_clients(30)


def _list_faults():
    yield "none", Fault(apply_to_each("kill"), "nobody")
    for victim in ("leader", "follower"):
        for operation in ("kill", "freeze", "unplug", "cut_clients", "cut_peers", "drain"):
            yield f"{operation}-{victim}", Fault(apply_to_each(operation), victim)
        yield f"stall-{victim}", Fault(stall, victim)
        yield f"crash_and_return-{victim}", Fault(crash_and_return, victim)
    for operation in ("kill", "freeze", "unplug"):
        yield f"{operation}-two_of_five", Fault(apply_to_each(operation), "two", servers=5)
    # The server keeps its lease, so it still grants the requests that clients have sent elsewhere.
    for name, length_s in SHORT_STALLS_S.items():
        yield name, Fault(partial(stall, length_s=length_s))
    yield "rolling_restart", Fault(restart_in_turn, "all")
    yield "drain-all", Fault(apply_to_each("drain"), "all", allows_grants=False)
    yield "freeze-last_ready", Fault(freeze_last_ready_server, allows_grants=False, is_outage=True)
    yield "license_in_recovery", Fault(add_edition_in_recovery, is_outage=True)
    yield "power-all", Fault(make_outage("power", 15), "all", is_outage=True)
    yield "address", Fault(change_address, "nobody")
    yield "sleep", Fault(suspend_clients, "nobody", is_outage=True)
    single = {"servers": 1, "ttl_s": SETUP_TTL_S}
    yield "single-restart", Fault(make_outage("stop", 5), "all", is_outage=True, **single)
    yield "single-kill", Fault(make_outage("kill", 5), "all", is_outage=True, **single)
    yield "single-power", Fault(make_outage("power", 90), "all", is_outage=True, **single)
    yield "single-address", Fault(change_address, "nobody", **single)


FAULTS = dict(_list_faults())
OUTAGE_KINDS = {
    "power-all": "power",
    "single-restart": "stop",
    "single-kill": "kill",
    "single-power": "power",
}
"""The faults that take all servers down, and how they do it."""
