"""An alert is raised if a policy reserves more seats than exist, even if the policy has not
changed.
"""

from datetime import datetime, timedelta

import pytest

from licraft.schema.features import AllocationsRequest
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

SIX = "number: 1\nrules:\n" + "".join(
    f"- reserve: cad\n  for: {user}\n  seats: {seats}\n" for user, seats in (("ann", 4), ("bob", 2))
)
A_MINUTE = "number: 1\nrules:\n- reserve: cad\n  for: ann\n  seats: 9\n  hours: {}-{}\n"


def reservation_alerts(pool: InProcessPool) -> list[str]:
    """Return the alerts about reservations that one of the servers reports."""
    lines = pool.server(pool.running[-1]).admin.views.pool_status().trouble
    return [line for line in lines if "reserves" in line]


async def install(pool: InProcessPool, text: str):
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(text, anyway=True)
    )
    assert answer.number == 1, answer
    await pool.advance(1.0)


async def test_smaller_license_raises_an_overbooking_alert(pool):
    async with pool:
        await pool.install({"cad": 6, "sim": 1})
        await install(pool, SIX)
        assert reservation_alerts(pool) == []
        await pool.install({"cad": 5, "sim": 1})
        await pool.advance(1.0)
        line = (
            "policy 1 reserves more seats than exist: cad (6 reserved, 5 available);"
            " the last reservations in the policy get only the remaining seats"
        )
        assert reservation_alerts(pool) == [line]


async def test_retired_seats_cannot_be_reserved(pool):
    async with pool:
        await pool.install({"cad": 6})
        await install(pool, SIX)
        await pool.server(pool.leader).admin.change_handlers.add_or_retire_seats(
            "cad", AllocationsRequest(-2)
        )
        await pool.advance(1.0)
        assert "cad (6 reserved, 4 available)" in reservation_alerts(pool)[0]


@pytest.mark.gate
async def test_overbooking_alert_follows_the_hours_of_a_reservation(pool):
    async with pool:
        await pool.install({"cad": 6})
        now = datetime.fromisoformat(pool.server(pool.leader).admin.views.pool_status().clock)
        begin, end = (f"{now + timedelta(minutes=more):%H:%M}" for more in (2, 3))
        await install(pool, A_MINUTE.format(begin, end))
        assert reservation_alerts(pool) == []
        await pool.until(lambda: reservation_alerts(pool), "the minute begins", 150.0)
        assert "cad (9 reserved, 6 available)" in reservation_alerts(pool)[0]
        await pool.until(lambda: not reservation_alerts(pool), "the minute ends", 90.0)
