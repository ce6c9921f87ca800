"""Seats with license proofs stay held while a pool is upgraded, and are then counted per code."""

import subprocess
from contextlib import ExitStack

import pytest
from support.real.processes import wait_for

from licraft.client import Client, NoSeatsAvailable
from released.upgrade_fixtures import PATIENCE_S, pool, python, run

__all__ = ["pool", "python"]

RELEASES = [
    pytest.param("94bd2dce", marks=pytest.mark.gate),
    pytest.param("1d774c8", marks=pytest.mark.soak),
]

HOLDER = """
import sys
from licraft.client import Client

key, token, *urls = sys.argv[1:]
with Client(urls, token, vendor_key=key) as client, client.checkout("mill", wait=30) as seat:
    for question in sys.stdin:
        print(seat.valid, flush=True)
"""


@pytest.mark.parametrize("python", RELEASES, indirect=True)
def test_old_and_new_clients_keep_proved_seats_of_two_editions(python, pool, tmp_path):
    licraft, key = [*python, "-m", "licraft"], tmp_path / "vendor/vendor.pub"
    pool.start("alpha", "beta", run=lambda config: [*licraft, "run", "--config", str(config)])
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    pool_key = pool.get("gamma", "/v1/pool")["pool_key"]
    for count, edition in ((4, "basic"), (1, "pro")):
        terms = f"--count={count}", f"--option=edition={edition}", f"--pool-key={pool_key}"
        code = run(
            licraft, "vendor", "code", "--key", key.with_suffix(".key"), "--feature=mill", *terms
        )
        assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code.strip()}).status == 200

    with ExitStack() as stack:

        def client(server):
            return stack.enter_context(Client([pool.urls[server]], pool.client, vendor_key=key))

        def start_old_holder(server):
            command = [*python, "-c", HOLDER, key, pool.client, pool.urls[server]]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            return stack.enter_context(subprocess.Popen(command, **pipes))

        def has_seat(holder):
            print(file=holder.stdin, flush=True)
            return holder.stdout.readline() == "True\n"

        old = [start_old_holder(name) for name in ("alpha", "gamma")]
        new = [client("alpha").checkout("mill", wait=30)]
        new.append(client("gamma").checkout("mill", wait=30, options={"edition": "pro"}))
        for name in ("beta", "alpha"):
            assert all(map(has_seat, old))
            pool.stop(name)
            pool.start(name)
            pool.wait_ready(within_s=PATIENCE_S)

        def in_use():
            return [each["in_use"] for each in pool.get("gamma", "/v1/features/mill")["by_options"]]

        wait_for(lambda: in_use() == [3, 1], PATIENCE_S, "the held seats are counted")
        with pytest.raises(NoSeatsAvailable, match="edition=pro"):
            client("beta").checkout("mill", options={"edition": "pro"})
        assert client("beta").checkout("mill", wait=30).options == {"edition": "basic"}
        assert all(map(has_seat, old))
        assert all(seat.valid for seat in new)


@pytest.mark.gate
@pytest.mark.parametrize("python", ["5a956fb1"], indirect=True)
def test_an_old_server_counts_an_adopted_seat_under_the_options_in_its_token(
    python, pool, tmp_path
):
    licraft, key = [*python, "-m", "licraft"], tmp_path / "vendor/vendor.key"
    pool.start("alpha", "beta", run=lambda config: [*licraft, "run", "--config", str(config)])
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")

    def sell(id, edition, *more):
        terms = "--feature=mill", "--count=2", f"--id={id}", f"--option=edition={edition}", *more
        code = run(licraft, "vendor", "code", "--key", key, *terms).strip()
        assert pool.ask("gamma", "POST", "/v1/license/codes", {"code": code}).status == 200

    sell("first", "pro")
    with Client([pool.urls[name] for name in ("gamma", "alpha", "beta")], pool.client) as client:
        seat = client.checkout("mill", wait=30, options={"edition": "pro"})
        assert seat.server == "gamma"
        sell("second", "basic", "--replaces=first")
        pool.stop("gamma")
        wait_for(lambda: seat.server != "gamma", PATIENCE_S, "the seat moves to an old server")
        pool.start("gamma")
        pool.wait_ready(within_s=PATIENCE_S)
        sell("third", "pro")
        client.checkout("mill", wait=30, options={"edition": "pro"})
        with pytest.raises(NoSeatsAvailable, match="edition=pro"):
            client.checkout("mill", options={"edition": "pro"})
        assert seat.valid
