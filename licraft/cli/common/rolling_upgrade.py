"""Whether a running pool can be upgraded to this release one server at a time."""

import re

from licraft.schema.pool import PoolView

_BEFORE_1_2 = re.compile(r"0\.|1\.[01]\.")


def explain_no_rolling_upgrade(pool: PoolView | None) -> str:
    """Return why an upgraded server would not serve beside the others, or "" if it would.

    `pool` is the status from any one server, or None if all are stopped.
    """
    if pool is None or len(pool.servers) < 2:
        return ""
    incomplete = [alert for alert in pool.concerns if alert.code == "upgrade_incomplete"]
    if _BEFORE_1_2.match(pool.version):
        reason = f"{pool.server} runs licraft {pool.version}"
        remedy = "upgrade to 1.2 first"
    elif pool.version.startswith("1.2.") and incomplete:
        reason = "the pool's upgrade to 1.2 is incomplete"
        remedy = f"first {incomplete[0].params['detail']}"
    else:
        return ""
    return (
        f"{reason}, so the servers cannot be upgraded one at a time: stop all of them and repeat "
        f"the upgrade, or {remedy} (see docs/operate/upgrading.rst)"
    )
