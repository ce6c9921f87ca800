"""Clients that find real HTTPS pools through connection files."""

import pickle
import subprocess
import sys
from contextlib import ExitStack, closing, nullcontext

import pytest
from integration.helpers.client_fakes import FakePool, Reply
from integration.helpers.client_responses import GRANT, problem
from msgspec.structs import replace
from support.network.loopback import free_ports
from support.real.processes import ServerPool
from support.runner.connection_files import install

from licraft.client import Client
from licraft.errors import InvalidRequest, NotAuthorized, NotLicensed, PoolUnavailable
from licraft.offline.connection_file import PoolConnection
from licraft.schema.problems import SEND_TOKEN

pytest_plugins = ["support.real.pool_fixtures"]

WAIT_S = 60
PATIENT = {"connect_timeout_s": 30, "read_timeout_s": 30}
FORKING_PROGRAM = f"""
import os, sys, licraft.client
with licraft.client.seat("sim", wait={WAIT_S}) as inherited:
    if not os.fork():
        with licraft.client.seat("sim", wait={WAIT_S}) as own:
            print(inherited.valid, own.valid)
        sys.exit()
    os.wait()
    print(inherited.valid)
"""


@pytest.fixture(scope="module")
def pools(tmp_path_factory):
    """Two pools by their only feature, each with its own token and CA."""
    started = {}
    with ExitStack() as stack:
        for feature in ("cad", "sim"):
            pool = started[feature] = ServerPool(tmp_path_factory.mktemp(feature) / "pool", 1)
            stack.callback(pool.close)
            pool.enable_https()
            pool.start()
        for feature, pool in started.items():
            pool.wait_ready()
            pool.install({feature: 5})
        yield started


@pytest.fixture
def connections(pools):
    return [
        PoolConnection(name, (p.urls["alpha"],), p.client, (p.directory / "ca.crt").read_text())
        for name, p in pools.items()
    ]


def works(client, feature="cad", wait=WAIT_S):
    with client, client.checkout(feature, wait=wait) as seat:
        return seat.valid


def test_stale_and_damaged_files_do_not_stop_good_ones(connections):
    cad, sim = connections
    install(replace(cad, pool="a")).write_text("BEGIN LICRAFT CONNECTION")
    for each in (replace(cad, pool="b", token="stale"), cad, sim):
        install(each)
    with pickle.loads(pickle.dumps(Client(**PATIENT))) as client:
        with client.checkout("cad", wait=WAIT_S):
            assert client.licensed("sim", wait=WAIT_S)(lambda: True)()
        with pytest.raises(NotAuthorized, match=r"b\.licraft.*a\.licraft is incomplete"):
            client.checkout("paint", wait=WAIT_S)
    command = [sys.executable, "-c", FORKING_PROGRAM]
    assert subprocess.check_output(command, text=True) == "False True\nTrue\n"


@pytest.mark.parametrize(("field", "error"), [("token", NotAuthorized), ("ca", PoolUnavailable)])
def test_a_stale_file_is_named_and_its_replacement_needs_no_restart(connections, field, error):
    cad, sim = connections
    install(replace(cad, **{field: getattr(sim, field)}))
    with Client(**PATIENT) as client:
        with pytest.raises(error, match=r"cad\.licraft: get a new copy"):
            client.checkout("cad")
        install(cad)
        assert works(client)


def test_a_ca_is_trusted_only_for_its_pool_and_the_systems_for_all(pools, connections, monkeypatch):
    cad, sim = connections
    install(replace(cad, ca=sim.ca))
    install(replace(sim, ca=cad.ca))
    with Client(**PATIENT) as client, pytest.raises(PoolUnavailable, match="not signed"):
        client.checkout("sim")
    assert works(Client(verify=pools["cad"].directory / "ca.crt"))
    monkeypatch.setenv("SSL_CERT_FILE", str(pools["cad"].directory / "ca.crt"))
    assert works(Client())


def test_arguments_and_variables_win(connections, monkeypatch):
    cad, sim = connections
    path = install(replace(cad, token="stale"))
    monkeypatch.setenv("LICRAFT_TOKEN", cad.token)
    assert works(Client())
    other = install(sim)
    with pytest.raises(InvalidRequest, match="LICRAFT_CONNECTION"):
        Client()
    assert repr(Client(token=sim.token)) == f"<Client {sim.servers[0]}>"
    monkeypatch.setenv("LICRAFT_CONNECTION", str(path))
    assert works(Client())
    monkeypatch.setenv("LICRAFT_SERVERS", "http://127.0.0.1:9/#/servers")
    assert repr(Client()) == "<Client http://127.0.0.1:9>"
    assert works(Client(connection=other), "sim")


def test_a_token_without_a_pool_is_sent_only_to_a_pool_that_has_it(pools, connections):
    cad, sim = connections
    install(cad)
    with pytest.raises(NotAuthorized, match="so it was not sent"):
        works(Client(token=sim.token, **PATIENT))
    with Client(token=pools["cad"].admin, **PATIENT) as client:
        assert client.administrators() is not None


def test_a_token_is_not_sent_to_a_server_that_cannot_check_its_fingerprint():
    with closing(FakePool(1)) as pool:
        pool.members[0].always[GRANT] = problem(401, "not_authorized")
        install(PoolConnection("old", tuple(pool.urls)))
        with Client(token="of-another-pool", **PATIENT) as client, pytest.raises(NotAuthorized):
            client.checkout("cad")
        (request,) = pool.members[0].calls(GRANT)
    assert "Bearer fingerprint:" in request["_head"]


def test_a_named_server_gets_the_token_and_the_ca_of_its_file(connections, monkeypatch):
    cad, sim = connections
    install(replace(cad, servers=("https://office.invalid:7700",), aliases=cad.servers))
    install(sim)
    assert works(Client(cad.servers, **PATIENT))
    monkeypatch.setenv("LICRAFT_SERVERS", f"{sim.servers[0].rpartition(':')[2]}@127.0.0.1")
    assert works(Client(**PATIENT), "sim")
    with pytest.raises(PoolUnavailable, match=r"not signed|untrusted"):
        works(Client([*cad.servers, *sim.servers], **PATIENT), wait=0)


def test_a_running_client_follows_its_file_to_a_new_address_but_not_to_another_pool(connections):
    cad, sim = connections
    install(replace(cad, servers=(f"https://127.0.0.1:{free_ports(1)[0]}",)))
    with Client(**PATIENT) as client:
        install(replace(sim, pool="cad"))
        with pytest.raises(PoolUnavailable, match="refused"):
            client.checkout("sim", wait=1.5)
        install(cad)
        assert works(client)


@pytest.mark.parametrize("place", ["licenses/cad.txt", "cad.licraft", "license/cad.licraft"])
def test_a_misplaced_file_is_named(connections, place):
    right = install(connections[0])
    wrong = right.parents[1] / place
    wrong.parent.mkdir(exist_ok=True)
    right.rename(wrong)
    with pytest.raises(InvalidRequest, match=f"{wrong} is not used: save it as {right}"):
        Client()


def test_errors_without_a_usable_file_say_what_to_do(pools, connections):
    key = pools["cad"].directory / "vendor.pub"
    for text in ("administrator's connection file", r"cad\.licraft has no line"):
        with pytest.raises(InvalidRequest, match=text):
            Client()
        with pytest.raises(NotLicensed, match=text):
            works(Client(vendor_key=key))
        install(connections[0]).write_text("")
    with pytest.raises(InvalidRequest, match=r"such as https://127\.0\.0\.1:7700"):
        Client("127.0.0.1")


@pytest.mark.gate
def test_a_later_program_starts_while_the_only_server_in_its_file_is_down(make_pool):
    pool = make_pool({"cad": 30}, servers=3)
    install(PoolConnection("acme", (pool.urls["gamma"],), pool.client))
    assert works(Client())
    pool.kill("gamma")
    assert works(Client())


@pytest.mark.parametrize("form", ["127.0.0.1:{}", "{}@127.0.0.1", "http://127.0.0.1:{}"])
def test_an_address_without_a_scheme_gets_the_token_only_if_it_asks_for_it(form):
    with closing(FakePool(1)) as pool:
        (server,) = pool.members
        server.plan(
            GRANT, Reply(401, {"status": 401, "code": "not_authorized", "detail": SEND_TOKEN})
        )
        address = form.format(server.port)
        with (
            Client(address if "@" in form else iter([address]), "secret", **PATIENT) as client,
            pytest.raises(NotAuthorized) if "//" in form else nullcontext(),
        ):
            client.checkout("cad")
        sent = ["Bearer secret" in request["_head"] for request in server.calls(GRANT)]
    assert sent == ([True] if "//" in form else [False, True])
