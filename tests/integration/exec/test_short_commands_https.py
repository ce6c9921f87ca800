"""A short command needs no full client for the HTTPS server of a connection file either."""

import pytest
from support.real.expiring_ca import https_server
from support.real.short_commands import CONNECTED, run_with_variables
from support.runner.connection_files import install

from licraft.client import Client
from licraft.offline.connection_file import PoolConnection
from licraft.offline.saved_servers import list_server_urls
from licraft.provisioning.certificate_authority import create_ca

pytestmark = pytest.mark.gate


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with https_server(tmp_path_factory.mktemp("https"), tokens=True) as started:
        yield started


@pytest.fixture
def run_exec(server, tmp_path, monkeypatch):
    def run(ca, command=("true",), **options):
        connection = PoolConnection("acme", (server.url,), server.token, ca)
        install(connection)
        result = run_with_variables(state, "exec", "cad", "--", *command, **options)
        return *result, connection

    state = {"XDG_STATE_HOME": str(tmp_path)}
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return run


def count_seats_in_use(server):
    with Client(
        connection=install(PoolConnection("acme", (server.url,), server.token, server.ca.cert))
    ) as client:
        return client.feature("cad").in_use


def test_the_seat_is_taken_and_returned_and_the_server_list_is_saved(server, run_exec):
    listed = server.url.replace("localhost", "127.0.0.1")
    status, modules, _, connection = run_exec(server.ca.cert)
    assert (status, modules & {"asyncio", "licraft.client"}) == (0, set())
    assert list_server_urls(connection) == (server.url, listed)
    assert count_seats_in_use(server) == 0


@pytest.mark.parametrize("words", [("status",), ("free", "cad")], ids=" ".join)
def test_a_query_connects_once_and_loads_no_client(server, words):
    install(PoolConnection("acme", (server.url,), server.token, server.ca.cert))
    status, modules, messages = run_with_variables({}, *words)
    assert (status, modules & {"asyncio", "licraft.client"}) == (0, set())
    assert messages.count(CONNECTED) == 1


def test_the_full_client_takes_over_for_a_longer_command(server, run_exec):
    status, modules, *_ = run_exec(server.ca.cert, command=("sleep", "2"), alone_s=0.1)
    assert (status, "licraft.client" in modules, count_seats_in_use(server)) == (0, True, 0)


def test_a_server_of_another_ca_is_refused(server, run_exec):
    status, _, messages, _ = run_exec(create_ca("other", server.now).cert)
    assert (status, "not signed by the CA" in messages) == (3, True)


def test_a_ca_that_expires_soon_is_reported(server, run_exec):
    status, _, messages, _ = run_exec(server.ca_copy(10))
    assert (status, "no license server can be reached after that" in messages) == (0, True)
