"""Clients that know only a load balancer: real nginx and HAProxy, with the shipped configurations.

One pool serves all tests, so each test leaves it healthy and has features of its own.
"""

import shutil
import ssl
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from functools import partial

import httpx
import pytest
from support.external.proxies import PREFIX, PROXIES, LoadBalancer
from support.patches import slow_disk
from support.real.processes import ServerPool, wait_for

from licraft.client import Client

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(not all(map(shutil.which, PROXIES)), reason="needs nginx and haproxy"),
]

PATIENCE_S = 60.0
TTL_S = 18.0
SEATS = {"held": 60, "drain": 9, "queue": 1, "laptop": 1, "job": 2, "raw": 6, "events": 1}


class Site:
    """A pool, and the ways to reach it through its load balancer."""

    def __init__(self, pool, proxy, stack):
        self.pool, self.proxy = pool, proxy
        self.http = stack.enter_context(
            httpx.Client(
                base_url=proxy.url,
                headers={"authorization": f"Bearer {pool.admin}"},
                verify=ssl.create_default_context(cafile=proxy.ca),
                trust_env=False,
                timeout=PATIENCE_S,
            )
        )

    def client(self):
        return Client(self.proxy.url, self.pool.client, verify=str(self.proxy.ca))

    def licraft(self, *arguments, **environ):
        """Run a command that must succeed, and return its output."""
        known = {"LICRAFT_SERVERS": self.proxy.url, "LICRAFT_CA": str(self.proxy.ca)}
        done = self.pool.licraft(*arguments, timeout_s=2 * PATIENCE_S, **known | environ)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_in_use(self, feature, seats):
        def matches():
            return self.pool.feature("alpha", feature)["in_use"] == seats

        wait_for(matches, PATIENCE_S, f"{seats} seats of {feature} are in use")

    def wait_round_robin(self):
        """Wait until the pool is healthy, and the load balancer uses all servers."""
        self.pool.wait_ready()

        def uses_all():
            views = [self.http.get("/v1/pool").json() for _ in self.pool.names]
            all_up = all(server["state"] == "up" for view in views for server in view["servers"])
            return all_up and {view["server"] for view in views} == set(self.pool.names)

        wait_for(uses_all, PATIENCE_S, "round robin over all servers")


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    """A running pool, and both load balancers, which take turns at its public URL."""
    directory = tmp_path_factory.mktemp("balanced")
    with closing(ServerPool(directory / "pool", lease_s=2.0, ttl_s=TTL_S)) as pool:
        pool.enable_https()
        nginx = LoadBalancer("nginx", pool, directory / "nginx", prefix=PREFIX)
        haproxy = LoadBalancer(
            "haproxy", pool, directory / "haproxy", prefix=PREFIX, port=nginx.port
        )
        nginx.configure_servers()
        for name in pool.names:
            pool.start(name, run=partial(slow_disk.command, pool.directory / f"{name}.delay"))
        pool.wait_ready()
        pool.install(SEATS)
        yield pool, {"nginx": nginx, "haproxy": haproxy}


@pytest.fixture(scope="module", params=PROXIES)
def kind(request):
    return request.param


@pytest.fixture
def site(deployment, kind):
    pool, proxies = deployment
    with ExitStack() as stack:
        site = Site(pool, stack.enter_context(proxies[kind]), stack)
        site.wait_round_robin()
        yield site
    print(pool.logs(), site.proxy.log.read_text()[-20_000:], sep="\n")


def test_heartbeats_do_not_move_a_seat(site):
    """A move would cost entries in the Raft log. Without forwarding, two in three would move."""
    token = site.http.post("/v1/authorizations", json={"feature": "raw"}).json()["token"]
    statuses = []
    for _ in range(30):
        (result,) = site.http.post("/v1/heartbeats", json={"tokens": [token]}).json()["results"]
        statuses.append(result["status"])
        token = result.get("token", token)

    # On a busy machine a server can appear silent, which justifies a move.
    assert statuses.count("renewed") >= 27, statuses
    assert site.http.post("/v1/checkins", json={"tokens": [token]}).json()["released"]
    site.wait_in_use("raw", 0)


def test_a_retried_checkout_counts_once(site, kind):
    request = {"feature": "raw", "id": f"once-{kind}", "client": {"id": f"secret-of-{kind}"}}
    first = site.http.post("/v1/authorizations", json=request)
    retries = [site.http.post("/v1/authorizations", json=request | {"retry": True}) for _ in "abc"]

    assert [response.status_code for response in (first, *retries)] == [201, 200, 200, 200]
    assert {response.json()["server"] for response in retries} == {first.json()["server"]}
    site.wait_in_use("raw", 1)
    site.http.post("/v1/checkins", json={"tokens": [retries[0].json()["token"]]})
    site.wait_in_use("raw", 0)


def test_checkouts_succeed_during_a_drain(site):
    with site.client() as client:
        own = client.checkout("drain", wait=PATIENCE_S).server
    site.licraft("server", "drain", own)
    try:
        with site.client() as client:
            seats = [client.checkout("drain") for _ in range(6)]
            assert own not in {seat.server for seat in seats}
        site.licraft("exec", "drain", "--", "true")
    finally:
        site.licraft("server", "undrain", own)
    site.wait_in_use("drain", 0)


def test_heartbeats_reach_drained_servers_when_the_only_other_one_hangs(site):
    """A seat with a short TTL can expire before a health check detects the hung server."""
    pool = site.pool
    seat = site.http.post("/v1/authorizations", json={"feature": "drain"}).json()
    heartbeat = partial(site.http.post, "/v1/heartbeats", json={"tokens": [seat["token"]]})
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        for name in set(pool.names) - {seat["server"]}:
            site.licraft("server", "drain", name)
            stack.callback(site.licraft, "server", "undrain", name)
        wait_for(
            lambda: all(site.http.get("/readyz").is_success for _ in range(9)),
            PATIENCE_S,
            "the load balancer knows of the drain",
        )
        pool.pause(seat["server"])
        stack.callback(pool.resume, seat["server"])
        sent = [threads.submit(heartbeat) for _ in pool.names]

        answered, _ = wait(sent, PATIENCE_S / 2, FIRST_COMPLETED)

        assert {response.result().status_code for response in answered} == {200}
    site.wait_round_robin()
    site.http.post("/v1/checkins", json={"tokens": [seat["token"]]})
    site.wait_in_use("drain", 0)


def test_waiting_jobs_run_in_order_after_a_long_wait(site, tmp_path):
    """After a third of the TTL in the queue, a client must renew its seat before it uses it."""
    order = tmp_path / "order"

    def run(name):
        site.licraft("exec", "queue", "--wait", "100", "--", "sh", "-c", f"echo {name} >>{order}")

    def queue():
        return {request["id"] for request in site.http.get("/v1/queue").json()["waiting"]}

    with ThreadPoolExecutor() as threads, site.client() as client:
        seat = client.checkout("queue", wait=PATIENCE_S)
        jobs = [threads.submit(run, "first")]
        wait_for(queue, PATIENCE_S, "the first job waits")
        time.sleep(TTL_S / 3)  # After this long a wait, the client must renew its new seats.
        jobs.append(threads.submit(run, "second"))
        wait_for(lambda: len(queue()) == 2, PATIENCE_S, "the second job waits")
        seat.checkin()
        for job in jobs:
            job.result()

    assert order.read_text().split() == ["first", "second"]


def test_an_offline_seat_is_taken_used_and_returned(site, tmp_path):
    laptop = {"LICRAFT_OFFLINE": str(tmp_path / "offline")}
    site.licraft("offline", "take", "laptop", "--days", "2", **laptop)
    site.licraft("exec", "laptop", "--", "true", **laptop)  # The pool has no other seat.
    site.licraft("offline", "return", "laptop", **laptop)

    with site.client() as client:
        assert client.checkout("laptop", wait=PATIENCE_S).valid


def test_each_step_of_a_job_uses_its_booking(site, kind):
    site.licraft("booking", "make", kind, "job=2", "--for", "1h", "--wait", "60")
    for _ in range(2):  # The pool has no other seats.
        site.licraft("exec", "job", "-n", "2", "--wait", "60", "--", "true", LICRAFT_BOOKING=kind)
    site.licraft("booking", "end", kind)

    with site.client() as client:
        assert client.checkout("job", 2, wait=PATIENCE_S).valid


def test_events_are_not_buffered_and_the_audit_log_has_the_clients_address(site, kind):
    address = f"127.0.0.{7 + PROXIES.index(kind)}"
    elsewhere = httpx.HTTPTransport(
        verify=ssl.create_default_context(cafile=site.proxy.ca), local_address=address
    )
    with (
        site.http.stream("GET", "/v1/events") as stream,
        httpx.Client(transport=elsewhere, headers=site.http.headers, timeout=PATIENCE_S) as http,
    ):
        seat = http.post(f"{site.proxy.url}/v1/authorizations", json={"feature": "events"}).json()
        next(line for line in stream.iter_lines() if seat["id"] in line)
        assert http.delete(f"{site.proxy.url}/v1/authorizations/{seat['id']}").is_success

    wait_for(lambda: address in site.http.get("/v1/audit").text, PATIENCE_S, "an audit record")


@pytest.mark.parametrize("fault", ["stalled", pytest.param("hanging disk", marks=pytest.mark.soak)])
def test_holders_keep_their_seats_when_a_server_is_half_alive(site, fault):
    pool = site.pool
    with ExitStack() as stack:
        clients = [stack.enter_context(site.client()) for _ in range(6)]
        seats = [client.checkout("held", wait=PATIENCE_S) for client in clients]
        ids = [seat.id for seat in seats]
        own = seats[-1].server  # The load balancer sends this address's checkouts there.
        delay = pool.directory / f"{own}.delay"
        if fault == "stalled":
            pool.pause(own)
            stack.callback(pool.resume, own)
        else:
            slow_disk.set_delay(delay, slow_disk.HANGS)
            stack.callback(slow_disk.set_delay, delay, 0)

        site.licraft("exec", "held", "--wait", "60", "--", "true")
        wait_for(
            lambda: all(seat.server != own or not seat.valid for seat in seats),
            PATIENCE_S,
            "the seats move or end",
        )

        assert [seat.lost_detail for seat in seats if not seat.valid] == []
        assert [seat.id for seat in seats] == ids
