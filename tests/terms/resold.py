"""A history in which a code expires and is sold again while its holder runs."""

from dataclasses import replace

from terms.oracle import Code, Need

PRO = Code(1, "pro", 2)
BASIC = Code(1, "basic", 2)
OTHER_KEY = replace(PRO, key="B")
OLD_VERSION = replace(PRO, version=1)
NEED = Need("pro", 2, "A")


async def sell_pro_again(w, others, need=NEED):
    """The codes in `others` are on sale from before the expiration until the end."""
    expiring = replace(PRO, days=(-9, 0))
    await w.install((expiring,))
    assert await w.take(need)
    await w.install((*others, expiring))
    await w.send_heartbeats()
    await w.pass_midnight(others)
    await w.send_heartbeats()
    await w.install((*others, PRO))
    await w.send_heartbeats()
