"""Logs that crashed a released licraft, and again at every restart. The current code must apply
them.
"""

from support.state.pools import CAD, CAM, Pool, code

from licraft.core.apply import apply
from licraft.core.client_identity import ClientIdentity
from licraft.core.codec import decode_entry, decode_state, encode_entry, encode_state, state_digest
from licraft.core.log.commands import EndOfflineCheckout, Release, StartOfflineCheckout
from licraft.core.pool.state import PoolState
from licraft.core.seats.borrow_types import LendLevel
from licraft.core.seats.pool_held_seats import HoldEndReason

ANN = ClientIdentity("c", "ann", "lap7", 1, "cam")
DAY_S = 86_400


def a_feature_that_left_with_a_lost_seat() -> Pool:
    """The last of three license files grants seats for an older product version."""
    pool = Pool(("alpha",), knows=2)
    pool.renew("alpha")
    newest = code(10, id="new", version="2026", replaces="")
    pool.install(newest, code(1, feature=CAM, replaces=""))
    pool.ask(
        "alpha",
        StartOfflineCheckout("alpha", "lap7", CAM, 1, ANN, pool.state.time_s + DAY_S, "lap7"),
    )
    pool.now(EndOfflineCheckout("lap7", CAM, HoldEndReason.WRITTEN_OFF))
    pool.install(newest)
    pool.ask("alpha", Release(CAM, "alpha", 1, "", "", LendLevel.OFFERED, False, due=True))
    assert CAM not in pool.state.table.features
    assert "lap7" in pool.state.pool_held
    pool.install(newest, code(5, id="old", version="2024", replaces=""))
    return pool


def test_every_server_reaches_the_same_state_from_any_starting_point():
    pool = a_feature_that_left_with_a_lost_seat()
    assert (pool.feature(CAD).deployed, pool.feature(CAD).recount_version) == (15, "2026")
    log = [encode_entry(entry, 2) for entry in pool.log]
    state = PoolState()
    for begin in range(len(log) + 1):
        late = decode_state(encode_state(state))
        for index in range(begin, len(log)):
            apply(late, index + 1, decode_entry(log[index]))
        assert state_digest(late) == state_digest(pool.state)
        if begin < len(log):
            apply(state, begin + 1, decode_entry(log[begin]))
