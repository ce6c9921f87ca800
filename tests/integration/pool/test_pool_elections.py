"""Changes to the license and the distribution criteria, sent to a follower while there is no
leader.

Claims R10, R19, B7 to B12, B21 to B26, B32. The leader is killed and the change is sent
immediately. The response arrives after the commit, every running server has the change at the
returned log index, and the change is applied once. All tests share one pool, and each changes
something different.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from support.real.processes import POOL, ServerPool, ServerResponse, wait_for

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

pytest_plugins = ["support.real.pool_fixtures"]

CAD, SIM = "/v1/features/cad", "/v1/features/sim"
LICENSE_S = 15.0


def targets(feature: Any) -> dict[str, int | None]:
    return {name: part["target"] for name, part in feature["servers"].items()}


def assert_visible(
    pool: ServerPool, path: str, index: int, seen: Callable[[Any], bool], *servers: str
):
    """Check read-your-writes: each of these servers has the change at log index `index`."""
    for server in servers:
        answer = pool.ask(server, "GET", f"{path}?index={index}")
        assert answer.status == 200, answer
        assert seen(answer.body), f"{server}: {answer}"


def assert_applied_once(
    pool: ServerPool,
    ask: Callable[[str], ServerResponse],
    words: str,
    path: str,
    seen: Callable[[Any], bool],
):
    """Send a change to a follower while there is no leader.

    The audit record must start with `words`, and the response of `path` must satisfy `seen`.
    """
    pool.wait_ready()
    leader, at, other = pool.leader(), *pool.followers()
    recorded = pool.get(at, "/v1/audit")["count"]
    pool.kill(leader)
    answer = ask(at)
    assert answer.status == 200, answer
    assert_visible(pool, path, answer["index"], seen, at, other)
    pool.start(leader)
    pool.wait_ready(leader)
    assert_visible(pool, path, answer["index"], seen, *pool.names)
    for server in pool.names:
        (record,) = pool.get(server, f"/v1/audit?after={recorded}")["records"]
        assert record["what"].startswith(words), record
        assert record["outcome"] == "done", record
        assert record["index"] <= answer["index"]


def test_b7_b8_b21_b22_the_distribution_is_changed(enduring):
    body = {"distribution": "alpha:0^beta:60^gamma:40"}
    assert_applied_once(
        enduring,
        lambda at: enduring.ask(at, "PUT", f"{CAD}/distribution", body),
        "set distribution",
        CAD,
        lambda feature: targets(feature) == {"alpha": 0, "beta": 60, "gamma": 40},
    )
    wait_for(
        lambda: enduring.allocated("gamma") == {"alpha": 0, "beta": 60, "gamma": 40},
        20,
        "the seats have followed",
    )


def test_r10_r19_b32_a_file_is_installed(enduring):
    """The file assigns all its seats to one server."""
    code = make_code(enduring.vendor, feature="cam", count=50, pool=POOL)
    shares = (("alpha", 0), ("beta", 50), ("gamma", 0))
    read = replace(read_code(code, [enduring.vendor.public]), distribution=shares)
    content = write_license_file(POOL, 70, [read]).encode()
    assert_applied_once(
        enduring,
        lambda at: enduring.ask(at, "PUT", "/v1/license", content=content, timeout_s=LICENSE_S),
        "install license",
        "/v1/license",
        lambda license: license["sequence"] == 70 and license["text"].encode() == content,
    )
    copies = [enduring.directory / "data" / name / "license.yaml" for name in enduring.names]
    wait_for(lambda: all(c.read_bytes() == content for c in copies), 20, "it is on every disk")
    # Of the seven seats of the first license some were elsewhere already, and stay there.
    assert enduring.feature("gamma", "cam")["deployed"] == 50
    assert targets(enduring.feature("gamma", "cam")) == {"alpha": 0, "beta": 50, "gamma": 0}
    assert enduring.unbalanced() == []
