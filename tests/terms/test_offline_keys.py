"""An offline seat counts against each vendor key under which it has a ticket."""

import pytest

from terms.oracle import Code, Need
from terms.table import open_world


@pytest.mark.parametrize(("sold", "refreshed"), [(3, ["B", "B"]), (2, ["B", "B"]), (1, ["", ""])])
async def test_a_ticket_that_extends_nothing_counts_against_a_new_key(sold, refreshed):
    old_key = Code(3)
    new_key = Code(sold, key="B")
    async with open_world("pool") as w:
        await w.install((old_key,))
        seats = [await w.take_offline(Need()) for _ in range(2)]
        await w.install((new_key,))
        assert [await w.refresh_offline(each) for each in seats] == refreshed
        await w.install((new_key, old_key))
        await w.ask_for_too_much()
        await w.ask_for_everything()


@pytest.mark.parametrize(("sold", "refreshed"), [(2, "B"), (1, "")])
async def test_a_seat_gets_its_first_proof_only_if_the_key_has_room(sold, refreshed):
    other_key = Code(1)
    async with open_world("pool") as w:
        await w.install((other_key, Code(1, key="B")))
        proved, unproved = [await w.take_offline(Need()) for _ in range(2)]
        assert (proved.need.key, unproved.need.key) == ("B", "")
        await w.install((Code(sold, key="B"),))
        assert await w.refresh_offline(unproved) == refreshed
        await w.install((other_key, Code(sold, key="B")))
        await w.ask_for_too_much()
        await w.ask_for_everything()
