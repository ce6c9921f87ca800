"""A known fault: a holder whose code is sold again counts toward each term, but not toward a pair.

Each case must fail as listed. When one passes, move it to the table, and update the manual.
"""

from dataclasses import replace

import pytest

from terms.oracle import Code, Need
from terms.table import open_world

pytestmark = pytest.mark.gate

PRO = Code(1, "pro", 2)
BASIC = Code(1, "basic", 2)
OTHER_KEY = replace(PRO, key="B")
OLD_VERSION = replace(PRO, version=1)
NEED = Need("pro", 2, "A")


@pytest.mark.parametrize(
    ("place", "others", "exceeded"),
    [
        ("pool", (OTHER_KEY, BASIC), "edition=pro key=A"),
        ("site", (OTHER_KEY, BASIC), "edition=pro key=A"),
        ("site", (OLD_VERSION, OTHER_KEY), "version=2 key=A"),
        ("site", (OLD_VERSION, BASIC), "edition=pro version=2"),
    ],
)
async def test_a_pair_of_terms_that_is_sold_again_can_be_exceeded(place, others, exceeded):
    expiring = replace(PRO, days=(-9, 0))
    async with open_world(place) as w:
        await w.install((expiring,))
        assert await w.take(NEED)
        await w.install((*others, expiring))
        await w.send_heartbeats()
        await w.pass_midnight(others)
        await w.send_heartbeats()
        await w.install((*others, PRO))
        await w.send_heartbeats()
        with pytest.raises(AssertionError, match=rf"excess: 2 cad with \({exceeded}\) are held"):
            await w.take(NEED, "", at=w.pool)
