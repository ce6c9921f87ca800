"""The known faults in which more is granted than was sold.

Each case must fail as listed. When one passes, move it to another module, and update the manual.
"""

from dataclasses import replace

import pytest

from terms.oracle import Code, Need
from terms.resold import BASIC, NEED, OLD_VERSION, OTHER_KEY, PRO, sell_pro_again
from terms.table import open_world

pytestmark = pytest.mark.gate


def expect_excess(terms):
    return pytest.raises(AssertionError, match=rf"excess: \d cad with \({terms}\) are held")


async def test_a_moved_holder_does_not_count_toward_its_edition_under_its_key():
    async with open_world("pool") as w:
        await sell_pro_again(w, (OTHER_KEY, BASIC))
        with expect_excess("edition=pro key=A"):
            await w.take(NEED, "")


async def test_a_holder_counts_toward_its_edition_and_its_version_under_different_codes():
    async with open_world("pool") as w:
        await w.install((PRO,))
        assert await w.take(Need("pro", 2))
        await w.install((replace(PRO, support="27"), BASIC, OLD_VERSION))
        with expect_excess("edition=pro version=2"):
            await w.take(Need("pro", 2), "")


async def test_the_first_extension_of_an_offline_seat_forgets_the_key_of_an_earlier_proof():
    first_key = Code(1, key="B")
    async with open_world("pool") as w:
        await w.install((Code(1), first_key))
        proved, seat = [await w.take_offline(Need()) for _ in range(2)]
        await w.leave(proved)
        await w.install((first_key,))
        assert await w.refresh_offline(seat) == "B"
        await w.install((Code(1),))
        assert await w.take_offline(Need(), seat)  # The machine keeps its other ticket.
        await w.install((Code(1), first_key))
        with expect_excess("key=B"):
            await w.take(Need(key="B"), "")
