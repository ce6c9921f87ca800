"""All commands show the same waiting requests, with their queue positions and reasons."""

from contextlib import ExitStack

from support.real.processes import ServerPool, wait_for

from licraft.client import Client

POLICY = "number: 1\nrules:\n- limit: cad\n  for: farm\n  each: 1\n"


def test_commands_agree_on_requests_that_wait_at_another_server(tmp_path):
    pool = ServerPool(tmp_path / "pool")
    with ExitStack() as stack:
        stack.callback(pool.close)
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 1})
        assert pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY}).status == 200
        wait_for(lambda: pool.get("gamma", "/v1/policy")["number"] == 1, 20.0, "the policy")

        def client(user):
            return stack.enter_context(
                Client([pool.urls["gamma"]], pool.client, user=user, host="ws")
            )

        def lines(*words):
            output = pool.licraft(*words, "--server", pool.urls["alpha"]).stdout
            return [" ".join(line.split()) for line in output.splitlines()]

        stack.enter_context(client("farm").checkout("cad", wait=30))
        for count, user in enumerate(("farm", "ann"), 1):
            stack.callback(client(user).checkout_soon("cad", wait=120).cancel)
            wait_for(lambda n=count: pool.feature("alpha")["pool_waiting"] == n, 20.0, "it waits")
        farm, ann = (one["id"] for one in pool.get("alpha", "/v1/queue")["waiting"])
        _, first, second = lines("queue")
        assert first.startswith("1 cad 1 farm")
        assert first.endswith(f"limit reached {farm}")
        assert second.endswith(f"not enough seats {ann}")
        feature = lines("features", "cad")
        assert "demand 2 waiting, 0 shortages at this server" in feature
        assert "waiting limit reached: 1, not enough seats: 1" in feature
        own = "Already waiting: ws is number 2 in the queue (not enough seats), and next for a seat"
        why = lines("why", "cad", "--user", "ann")
        assert own in why
        new = "a new request would be number 3 in the queue, and number 2 for a seat"
        assert f"Queue position: {new}" in why
