"""License servers react to committed commands, and all three keep running whatever is committed."""

from random import Random

import pytest
from property.any_commands.commands import PLAUSIBLE, Scene, corrupted
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.codec import CodecError, decode_entry, encode_entry
from licraft.core.log import commands as core
from licraft.core.log.commands import (
    EndBooking,
    EndOfflineCheckout,
    ExtendOfflineCheckout,
    InstallPolicy,
    LogEntry,
    ServeFirst,
)
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.server.state_change_events import ChangeEventEmitter
from licraft.testing import InProcessPool, run_virtual

ORDERS = (
    *(
        core.Drain,
        core.PreferLeader,
        core.InstallLicense,
        core.ReportLicenseConflict,
        core.SetClock,
    ),
    *(core.SetDistribution, core.AddAllocations, core.SetBorrowing, core.RecordRevocation),
    *(core.RequestLoan, core.EndBorrow, core.RequestHandover, core.ForgetMoves),
    *(InstallPolicy, ServeFirst, ExtendOfflineCheckout, EndOfflineCheckout, EndBooking),
)
"""Commands that any server may commit, even after other commands have made them obsolete."""
FEATURES = "cad", "old", "sim"


async def live(seed, steps=100):
    """Run clients that come and go while random administrative commands are committed."""
    random, tokens = Random(seed), []
    async with InProcessPool(wall_believed_after_s=0.0) as pool:
        await pool.install(dict.fromkeys(FEATURES, 6))
        for step in range(steps):
            name, feature = random.choice(pool.running), random.choice(FEATURES)
            client = ClientInfo(id=f"u{step}", user="ann", host="ws1")
            server = pool.server(name)
            match random.randrange(8):
                case 0 | 1:
                    _, answer = await pool.checkout(name, CheckoutRequest(feature, client=client))
                    tokens.append(getattr(answer, "token", ""))
                case 2:
                    await pool.heartbeat(name, *tokens[-3:])
                case 3:
                    machine = ["id.1234", "board.5678"]
                    request = OfflineRequest(feature, f"lap{step}", machine, 1, 1e5, client=client)
                    await server.take_offline(request)
                case 4:
                    await server.book(BookingRequest(f"j{step}", {feature: 1}, 1e4, client=client))
                case _:
                    pool.log.append(order(random, server.state))
            await pool.advance(random.choice([0.01, 0.2, 1.0]))
            assert len(pool.running) == 3


def order(random, state):
    """Return a log entry with a random administrative command, which is occasionally corrupted."""
    command = PLAUSIBLE[random.choice(ORDERS)](Scene(random, state, state.version))
    odd = corrupted(random, command) if random.random() < 0.1 else command
    try:
        data = encode_entry(LogEntry("", 0, 0, (odd,)), state.version)
        decode_entry(data)
    except CodecError:
        return encode_entry(LogEntry("", 0, 0, (command,)), state.version)
    return data


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(3))
async def test_all_servers_keep_running(seed):
    await live(seed)


_follow_license = ChangeEventEmitter._detect_license_changes


def expects_a_code(self):
    """Assume that every license file has a code."""
    assert self._context.state.license.codes or not self._sequence, "the license file has no code"
    return _follow_license(self)


MUTANTS = [
    Mutant(
        "a server trusts the log",
        {(ChangeEventEmitter, "_detect_license_changes"): expects_a_code},
        first_seed=2,
        killed_by="the license file has no code",
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, lambda seed: run_virtual(live(seed)), range(20))
