"""A site's holder counts against its resold code, although other leases have each of its terms."""

import pytest

from terms.oracle import Need
from terms.resold import BASIC, NEED, OLD_VERSION, OTHER_KEY, sell_pro_again
from terms.table import open_world

pytestmark = pytest.mark.gate


@pytest.mark.parametrize(
    ("others", "need"),
    [
        ((OTHER_KEY, BASIC), NEED),
        ((OLD_VERSION, OTHER_KEY), NEED),
        ((OLD_VERSION, BASIC), NEED),
        ((OLD_VERSION, BASIC), Need("pro", 2)),
    ],
    ids=["edition and key", "version and key", "edition and version", "without a proof"],
)
async def test_a_resold_code_is_free_only_after_its_holder_has_left(others, need):
    async with open_world("site") as w:
        await sell_pro_again(w, others, need)
        assert not await w.take(need, "", at=w.pool)
        await w.ask_for_everything()
