"""`licraft queue` on real servers, while clients are waiting."""

import json
import threading

from support.real.processes import ServerPool, wait_for

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]


def queue_entries(pool: ServerPool, at: str = "") -> list[tuple[int, str]]:
    shown = json.loads(pool.licraft("queue", "cam", "--json", at=at).stdout)
    return [(one["place"], one["client"]["user"]) for one in shown["waiting"]]


def test_administrator_lists_the_queue_and_moves_a_request_to_the_front(calm):
    served: list[str] = []

    def wait(name: str):
        with Client(calm.urls[name], calm.client, user=name) as client:
            client.checkout("cam", wait=60)
            served.append(name)
            client.close()

    with Client(list(calm.urls.values()), calm.client) as holder:
        one, others = holder.checkout("cam", 1), holder.checkout("cam", 6)
        threads = [threading.Thread(target=wait, args=[name]) for name in ("beta", "gamma")]
        for number, thread in enumerate(threads, 1):
            thread.start()
            wait_for(
                lambda number=number: len(queue_entries(calm)) == number, 20, "all before wait"
            )
        assert queue_entries(calm, "gamma") == [(1, "beta"), (2, "gamma")]
        heading, *_, last = calm.licraft("queue").stdout.splitlines()
        assert heading.split()[:5] == ["POSITION", "FEATURE", "SEATS", "USER", "HOST"]
        id = last.split()[-1]
        result = calm.licraft("queue", "--first", id).stdout
        assert result.endswith(" is now number 1 in the queue for cam.\n")
        moved = [(1, "gamma"), (2, "beta")]
        for name in calm.names:  # Any server may be the one that passes the seat on.
            wait_for(lambda at=name: queue_entries(calm, at) == moved, 20, "gamma is first")
        assert "moved gamma@" in calm.licraft("audit", "show").stdout
        one.checkin()
        wait_for(lambda: served, 20, "somebody has a seat")
        others.checkin()
        for thread in threads:
            thread.join()
    assert served == ["gamma", "beta"]


def test_unknown_request_cannot_be_moved_to_the_front(calm):
    unknown = calm.licraft("queue", "--first", "nobody")
    assert unknown.returncode == 1
    assert "no waiting request has the id nobody: run `licraft queue` to list" in unknown.stderr
