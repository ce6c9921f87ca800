"""`licraft report checkouts` on a pool of real servers, one of which is lost."""

import json

from support.real.processes import SHORT_LEASE_S, wait_for

pytest_plugins = ["support.real.pool_fixtures"]


def test_each_checkout_is_one_row_with_its_real_end(make_pool):
    pool = make_pool({"cad": 12}, ttl_s=30.0, lease_s=SHORT_LEASE_S)

    def take(server, user, **more):
        return pool.checkout(server, client={"user": user, "host": "ws1"}, **more).body

    def rows(*options):
        done = pool.licraft("report", "checkouts", "--json", *options, at="alpha")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)["checkouts"]

    pool.checkin("alpha", take("alpha", "ann")["token"])
    revoked, moving = take("beta", "bob"), take("gamma", "carl", count=2)
    assert pool.licraft("revoke", revoked["id"]).returncode == 0
    wait_for(lambda: len(rows()) == 3, 20, "alpha has the grants")
    pool.kill("gamma")

    def is_adopted():
        (result,) = pool.heartbeat("beta", moving["token"]).body["results"]
        if result["status"] == "confirm":
            pool.heartbeat("beta", moving["token"], confirm={result["id"]: result["down_index"]})
        return "beta" in [each["server"] for each in pool.holders("beta", "?server=beta")]

    wait_for(lambda: pool.state_of("gamma", "beta") == "down", 20, "gamma is down")
    wait_for(is_adopted, 20, "beta has adopted the checkout")
    ann, bob, carl = rows()
    assert [(r["user"], r["seats"], r["status"], r["servers"]) for r in (ann, bob, carl)] == [
        ("ann", 1, "returned", ["alpha"]),
        ("bob", 1, "revoked", ["beta"]),
        ("carl", 2, "open", ["gamma", "beta"]),
    ]
    assert ann["start"] <= ann["end"] <= bob["start"] <= bob["end"]
    moment = carl["start"][:19] + carl["start"][23:]
    assert [row["id"] for row in rows("--at", moment, "--user", "carl")] == [moving["id"]]

    refused = pool.licraft("report", "checkouts", token=pool.client)
    assert (refused.returncode, refused.stdout) == (5, "")
