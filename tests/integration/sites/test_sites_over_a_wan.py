"""Real parents and sites in network namespaces, with 150 ms between them and links that fail."""

import os
import shutil
import socket
import threading
import time
from contextlib import closing, contextmanager

import pytest
from support.network.wan import ROUND_TRIP_S, Wan
from support.real.processes import READY_S, ServerPool, wait_for
from support.real.site_processes import add_site, join, leased, wait_until_usable

from licraft.client import Client
from licraft.daemon.child_processes import build_run_command

TTL_S = 10.0


class Offices(Wan):
    """A parent with 10 seats of cad at the office "hq", and the pools of its sites."""

    def __init__(self, directory):
        super().__init__(["hq", "lyon", "pune"])
        self._directory = directory
        self._pools: dict[str, ServerPool] = {}
        self._seats = []  # A seat that is dropped before its client closes gives a warning.

    def start_pools(self, **servers):
        """Start a pool with the given number of servers at each office, and return the pools."""
        for office, count in servers.items():
            pool = ServerPool(
                self._directory / office, count, lease_s=2.0, ttl_s=TTL_S, host=self.address(office)
            )
            self._pools[office] = self.enter_context(closing(pool))
            self.callback(lambda pool=pool: print(pool.directory, pool.logs()))
            self.start(office)
        for pool in self._pools.values():
            pool.wait_ready()
        self._pools["hq"].install({"cad": 10})
        return self._pools.values()

    def start(self, office, *names):
        with self.inside(office):
            self._pools[office].start(*names, run=build_run_command)

    def connect(self, office, **limits):
        join(self._pools[office], add_site(self._pools["hq"], office, **limits))
        wait_until_usable(self._pools[office], limits.get("floor", 0))

    def hold(self, office, count=1, wait=READY_S):
        """Check out seats with a client of their own, which renews them until the test ends."""
        pool = self._pools[office]
        client = self.enter_context(Client(list(pool.urls.values()), pool.client))
        self._seats.append(client.checkout("cad", count, wait=wait))
        return self._seats[-1]


@pytest.fixture
def offices(tmp_path):
    if os.geteuid() or not shutil.which("ip") or not os.path.exists("/dev/net/tun"):
        pytest.skip("needs root, iproute2 and /dev/net/tun")  # The gate treats this as a failure.
    with Offices(tmp_path) as offices:
        yield offices


def keep_holding(seats, for_s):
    """Let time pass, and assert that no seat expires, not even to be reacquired."""
    time.sleep(for_s)
    assert [(seat.valid, seat.last_gap) for seat in seats] == [(True, None)] * len(seats)


def connect_time_s(offices, office, parent):
    """Return how long a TCP handshake from an office to the parent takes, or None if it fails."""
    server, began_s = parent.planned["alpha"], time.monotonic()
    with offices.inside(office):
        try:
            socket.create_connection((server.host, server.api_port), 2.0).close()
        except TimeoutError:
            return None
    return time.monotonic() - began_s


@pytest.mark.gate
def test_one_site_outlasts_its_link_while_a_destroyed_sites_seats_return(offices):
    parent, lyon, pune = offices.start_pools(hq=1, lyon=1, pune=1)
    offices.connect("lyon", floor=3, cap=3)
    offices.connect("pune", floor=7, lease=10)
    assert connect_time_s(offices, "lyon", parent) >= ROUND_TRIP_S
    seats = [offices.hold("lyon", 2)]

    offices.cut("lyon")
    cut_s = time.monotonic()
    pune.kill("alpha")
    assert leased(parent) == 10
    assert connect_time_s(offices, "lyon", parent) is None
    seats.append(offices.hold("lyon", wait=0))
    assert lyon.checkout("alpha").status == 409

    seats.append(offices.hold("hq", 7))
    assert parent.checkout("alpha").status == 409
    keep_holding(seats, max(0.0, cut_s + TTL_S + 1 - time.monotonic()))


@pytest.mark.soak
@pytest.mark.parametrize("servers", [1, 3])
def test_a_cut_link_costs_no_seat_through_restarts_and_failovers(offices, servers):
    parent, lyon = offices.start_pools(hq=1, lyon=servers)
    offices.connect("lyon", floor=6, lease=600)
    seats = [offices.hold("lyon") for _ in range(3)]

    offices.cut("lyon")
    if servers > 1:
        owner = seats[0].server
        lyon.kill(owner)
        wait_for(lambda: seats[0].server != owner, READY_S, "the seat fails over")
        keep_holding(seats, TTL_S)
        offices.start("lyon", owner)
        lyon.wait_ready()
    for end in (lyon.kill, lyon.stop):
        end(*lyon.names)
        offices.start("lyon")
        lyon.wait_ready()
        keep_holding(seats, TTL_S)
    seats += [offices.hold("lyon") for _ in range(3)]
    seats.append(offices.hold("hq", 4))
    assert (lyon.checkout("alpha").status, parent.checkout("alpha").status) == (409, 409)

    assert seats.pop().checkin()
    offices.restore("lyon")
    seats.append(offices.hold("lyon", 4))
    keep_holding(seats, TTL_S)
    assert leased(parent) == 10


@pytest.mark.soak
def test_a_site_whose_lease_has_ended_resumes_when_its_link_returns(offices):
    parent, lyon = offices.start_pools(hq=1, lyon=1)
    offices.connect("lyon", floor=2, lease=10)
    seat = offices.hold("lyon")
    offices.cut("lyon")
    wait_for(lambda: not leased(parent), READY_S, "the parent frees the seats")
    assert not seat.valid
    assert "has ended" in lyon.checkout("alpha")["detail"]

    offices.restore("lyon")
    wait_for(lambda: lyon.checkout("alpha").status == 201, READY_S, "the site grants again")


@pytest.mark.soak
def test_a_waiting_request_gets_the_unused_seats_of_another_site(offices):
    offices.start_pools(hq=3, lyon=1, pune=1)
    offices.connect("lyon")
    offices.connect("pune")
    kept = offices.hold("pune", 2)
    assert offices.hold("pune", 8).checkin()
    # Unless somebody is waiting, a site keeps its spare seats for a minute.
    keep_holding([kept, offices.hold("lyon", 8, wait=30)], 0.0)


@pytest.mark.soak
def test_a_destroyed_sites_seats_return_when_the_lease_ends_and_no_sooner(offices):
    parent, lyon = offices.start_pools(hq=3, lyon=1)
    lease_s, renewal_s = 30, 3
    offices.connect("lyon", floor=10, lease=lease_s)
    lyon.kill("alpha")
    destroyed_s = time.monotonic()
    parent.kill(leader := parent.leader())
    offices.start("hq", leader)
    offices.hold("hq", 10)
    print("the seats returned after", waited_s := time.monotonic() - destroyed_s)
    assert waited_s > lease_s - renewal_s


@contextmanager
def delay_packets(offices, parent, name):
    """Make a server's answers arrive just before the site would give up."""
    offices.extra_delay_s = {parent.planned[name].api_port: 4.0}
    yield
    offices.extra_delay_s = {}


@contextmanager
def starve_process(offices, parent, name):
    """Let a server run for only a tenth of the time, in bursts that keep it in the pool."""
    done = threading.Event()

    def starve():
        while not done.wait(0.1):
            parent.pause(name)
            done.wait(0.9)
            parent.resume(name)

    thread = threading.Thread(target=starve)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@pytest.mark.soak
@pytest.mark.parametrize("slow_down", [delay_packets, starve_process])
def test_a_slow_server_at_the_parent_does_no_harm(offices, slow_down):
    parent, _ = offices.start_pools(hq=3, lyon=1)
    parent.install({"cad": 10_000})
    offices.connect("lyon", lease=20)
    seats = [offices.hold("lyon")]
    # The site may be using any of the servers. Each request needs more seats than it has.
    for name, count in zip(parent.names, (10, 100, 1000), strict=True):
        with slow_down(offices, parent, name):
            keep_holding(seats, 25.0)
            began_s = time.monotonic()
            seats.append(offices.hold("lyon", count))
            print(f"more seats after {time.monotonic() - began_s:.1f} s, with {name} slow")
    keep_holding(seats, 0.0)
