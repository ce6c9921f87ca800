"""A holder counts toward each combination of its terms, whichever codes now sell them."""

from dataclasses import replace

import pytest

from terms.oracle import Code, Need
from terms.resold import BASIC, NEED, OLD_VERSION, OTHER_KEY, PRO, sell_pro_again
from terms.table import open_world

pytestmark = pytest.mark.gate


async def test_a_moved_holder_counts_toward_its_edition_under_its_key():
    async with open_world("pool") as w:
        await sell_pro_again(w, (OTHER_KEY, BASIC))
        assert not await w.take(NEED, "")
        await w.ask_for_everything()


async def test_a_holder_counts_toward_its_edition_and_its_version_together():
    async with open_world("pool") as w:
        await w.install((PRO,))
        assert await w.take(Need("pro", 2))
        await w.install((replace(PRO, support="27"), BASIC, OLD_VERSION))
        assert not await w.take(Need("pro", 2), "")
        await w.ask_for_everything()


async def test_the_first_extension_of_an_offline_seat_keeps_the_key_of_an_earlier_proof():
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
        assert not await w.take(Need(key="B"), "")
        await w.ask_for_everything()
