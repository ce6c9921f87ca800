"""`licraft report` at a real parent includes the checkouts of its site."""

import json

from support.real.processes import READY_S, wait_for
from support.real.site_processes import add_site, join, wait_until_usable

pytest_plugins = ["support.real.pool_fixtures"]


def test_reports_at_both_ends(make_pool):
    parent, lyon = make_pool({"cad": 10}, servers=1, ttl_s=120.0), make_pool(servers=1, ttl_s=120.0)
    join(lyon, add_site(parent, "lyon", floor=4))
    wait_until_usable(lyon, 4)
    lyon.grant("alpha", count=4, wait=30)
    parent.grant("alpha", count=2, wait=30)
    copy = parent.directory / "data" / "alpha" / "usage" / "sites" / "lyon"
    wait_for(
        lambda: any(b"granted" in f.read_bytes() for f in copy.glob("usage-*")), READY_S, "upload"
    )

    def report(pool, *arguments):
        return json.loads(pool.licraft("report", *arguments, "--json").stdout)

    found = report(parent, "usage", "--by", "site")
    assert [(use["peak"], use["licensed"]) for use in found["features"]] == [(6, 10)]
    assert {row["name"]: row["peak"] for row in found["shares"]} == {"": 2, "lyon": 4}
    rows = report(parent, "checkouts", "--site", "lyon")["checkouts"]
    assert [(row["site"], row["seats"], row["status"]) for row in rows] == [("lyon", 4, "open")]
    found = report(lyon, "usage")
    assert [(use["peak"], use["seats"], use["buy"]) for use in found["features"]] == [
        (4, None, None)
    ]
    assert "leases its seats" in found["notes"][-1]
