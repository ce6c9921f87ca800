"""`licraft lmstat` and `lmutil` against real pools, read as monitors, scripts and schedulers do."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass
from io import StringIO
from typing import Literal, NoReturn
from unittest.mock import patch

import pytest
from support.external.lmstat_readers import by_lines, by_paragraphs, check
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for
from support.tokens.token_pool import check_out, run_token_pool

from licraft.cli.common import unattended_connections
from licraft.cli.lmutil import main as lmutil_main
from licraft.cli.main import main as licraft_main
from licraft.client import AsyncClient

pytest_plugins = ["support.real.pool_fixtures"]


@dataclass
class CommandResult:
    """The exit status and output of a command."""

    status: int
    stdout: str
    stderr: str


def run(
    main: Callable[[Sequence[str]], NoReturn], *arguments: str, **environ: str
) -> CommandResult:
    """Run a command in this process, for speed, with only the given licraft variables set."""
    output, errors = StringIO(), StringIO()
    variables = {"LICRAFT_SERVERS": "", "LICRAFT_TOKEN": "", "LM_LICENSE_FILE": "", **environ}
    with (
        patch.dict(os.environ, variables),
        redirect_stdout(output),
        redirect_stderr(errors),
        pytest.raises(SystemExit) as ended,
    ):
        main(arguments)
    return CommandResult(int(ended.value.code or 0), output.getvalue(), errors.getvalue())


def lmutil(pool: ServerPool, *arguments: str, token: str = "") -> CommandResult:
    """Run `lmutil` as a legacy tool does, passing only the server addresses."""
    return run(lmutil_main, *arguments, LICRAFT_TOKEN=token or pool.client)


def lmstat(pool: ServerPool, *arguments: str, **environ: str) -> str:
    """What `licraft lmstat` prints with the settings of licraft."""
    known = {"LICRAFT_SERVERS": ",".join(pool.urls.values()), "LICRAFT_TOKEN": pool.client}
    done = run(licraft_main, "lmstat", *arguments, **(known | environ))
    assert (done.status, done.stderr) == (0, "")
    return done.stdout


def port_at_host_list(pool: ServerPool, between: str = ",") -> str:
    return between.join(f"{each.api_port}@127.0.0.1" for each in pool.planned.values())


def hold(pool: ServerPool, name: str, feature: str, count: int, user: str, host: str) -> str:
    client = {"id": user, "user": user, "host": host, "pid": 1, "app": "cad"}
    answer = pool.grant(name, feature, count, client=client)
    return str(answer["token"])


@pytest.fixture(scope="module")
def calm(tmp_path_factory):
    """A pool in which seats stay for a minute without heartbeats."""
    pool = ServerPool(tmp_path_factory.mktemp("calm") / "pool", ttl_s=60.0)
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 100, "sim": 30, "cam": 7})
        yield pool
    finally:
        pool.close()


@pytest.fixture
def held(calm):
    """Three users at different servers."""
    tokens = {
        name: hold(calm, name, *seats)
        for name, seats in {
            "alpha": ("cad", 1, "ann", "ws12"),
            "beta": ("cad", 3, "Jürgen Müller", "node_7.example.com"),
            "gamma": ("sim", 2, "x (v1.0) (a/1 1), start Fri 12/18 9:02\nUsers of cam:", "y" * 128),
        }.items()
    }
    yield tokens
    for name, token in tokens.items():
        calm.checkin(name, token)


def test_an_idle_pool(calm):
    read = check(lmstat(calm, "-a"))
    assert read.features == {"cad": (100, 0), "cam": (7, 0), "sim": (30, 0)}
    assert read.servers == dict.fromkeys(calm.names, "up")
    assert read.masters == [calm.leader()]


def test_a_busy_pool(calm, held):
    shown = lmstat(calm, "-a")
    read = check(shown)
    assert read.features == {"cad": (100, 4), "cam": (7, 0), "sim": (30, 2)}
    holders = {seats[0]: seats for seats in read.holders["cad"]}
    assert holders["ann"][1:4] == ("ws12", "ws12", "alpha")
    assert holders["Jurgen_Muller"][1] == "node-7.example.com"
    assert holders["Jurgen_Muller"][5] == 3
    assert [seats[5] for seats in read.holders["sim"]] == [2]
    assert check(lmstat(calm, "-a")).holders == read.holders, "handles stay"
    only = check(lmstat(calm, "-f", "cad"))
    assert (only.features, only.holders["cad"]) == ({"cad": (100, 4)}, read.holders["cad"])
    assert [*check(lmstat(calm, "-A")).features] == ["cad", "sim"]


def test_other_lmstat_options(calm):
    title, now, *_ = lmstat(calm, "-v").splitlines()
    assert title.startswith("lmutil - ")
    assert now.startswith("lmstat v")
    assert "Users of" not in lmstat(calm)
    assert "Users of" not in lmstat(calm, "-A", "-f", "cam")
    assert "Vendor daemon" not in lmstat(calm, "-s")
    assert [line.split()[0] for line in lmstat(calm, "-i").splitlines()[9:]] == [
        "cad",
        "sim",
        "cam",
    ]
    (vendor,) = by_lines(lmstat(calm, "-lm", "-vd")).vendors
    assert f"Users of features served by {vendor}:\n\nUsers of cad:" in lmstat(calm, "-S", vendor)
    unknown = lmutil(calm, "lmstat", "-c", port_at_host_list(calm), "-S", "others", "-f", "cad")
    assert (unknown.status, "Users of cad:" in unknown.stdout) == (159, False)
    assert "has no vendor others" in unknown.stderr
    assert vendor in unknown.stderr


def test_lmstat_options_add_up(calm):
    def body(*options):
        return lmstat(calm, *options).splitlines()[3:]

    assert body("-a", "-i") == [*body("-a"), "", *body("-i")]
    assert body("-i", "-s") == [*body("-s"), "", *body("-i")]
    assert body("-s", "-vd") == body()
    assert lmstat(calm, "-a", "-vd").splitlines()[1].startswith("Flexible License Manager status")
    assert body("sim", "-a", "-i") == [*body("-f", "sim"), "", *body("-i", "sim")]


def test_an_unknown_feature(calm):
    shown = lmstat(calm, "-a", "-f", "nosuch")
    assert "Users of nosuch: Cannot get users of nosuch: No such feature exists. (-5,222)" in shown
    assert by_lines(shown).features == {}


def test_server_addresses_come_from_an_option_a_file_or_the_environment(calm, tmp_path):
    expected = by_lines(lmstat(calm, "-a")).features
    file = tmp_path / "acme.lic"
    servers = [f"SERVER 127.0.0.1 ANY {each.api_port}" for each in calm.planned.values()]
    file.write_text("\n".join(["# ours", *servers, "USE_SERVER"]))
    nowhere = {"LICRAFT_SERVERS": ""}
    for given in (
        port_at_host_list(calm),
        port_at_host_list(calm, ":"),
        str(file),
        f"{file}:{port_at_host_list(calm)}",
    ):
        assert by_lines(lmstat(calm, "-c", given, "-a", **nowhere)).features == expected
        shown = lmstat(calm, "-a", LM_LICENSE_FILE=given, **nowhere)
        assert by_lines(shown).features == expected


@pytest.mark.parametrize("is_machine_wide", [True, False])
@pytest.mark.parametrize("is_listed_first", [True, False])
def test_another_server_in_the_license_path_never_gets_the_token(
    calm, monkeypatch, is_machine_wide, is_listed_first
):
    files = (calm.directory / "client.token",) if is_machine_wide else ()
    monkeypatch.setattr(unattended_connections, "MACHINE_TOKEN_FILES", files)
    with socket.create_server(("127.0.0.1", 0)) as other:
        places = [port_at_host_list(calm), f"{other.getsockname()[1]}@127.0.0.1"]
        path = ":".join(reversed(places) if is_listed_first else places)
        token = "" if is_machine_wide else calm.client
        shown = lmstat(calm, "-a", "-t", "2", LM_LICENSE_FILE=path, LICRAFT_TOKEN=token)
        assert "Users of cad:" in shown
        other.setblocking(False)
        received = b""
        with suppress(BlockingIOError):
            while True:
                with other.accept()[0] as connection:
                    received += connection.recv(65536)
    assert b"authorization" in received
    assert calm.client.encode() not in received


def test_files_that_name_no_server(calm, tmp_path):
    empty = tmp_path / "empty.lic"
    empty.write_text("VENDOR acme\n")
    for place, status in ((empty, 243), (tmp_path / "missing.lic", 226)):
        done = lmutil(calm, "lmstat", "-a", "-c", str(place))
        assert done.status == status
        assert "\n\nError getting status: " in done.stdout
        assert str(place) in done.stderr


def test_no_server_responds(calm):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # It does not listen, so that connections are refused.
        port = silent.getsockname()[1]
        done = lmutil(calm, "lmstat", "-a", "-c", f"{port}@127.0.0.1")
    refused = 'Cannot connect to license server system. (-15,570:111 "Connection refused")'
    assert done.status == 241
    assert done.stdout.endswith(f"\n\nError getting status: {refused}\n")


def test_without_an_access_token(calm):
    done = run(lmutil_main, "lmstat", "-a", "-c", port_at_host_list(calm))
    assert (done.status, "Users of" in done.stdout) == (240, False)
    assert "client.token" in done.stderr


def test_lmutil(calm, held):
    where = ("-c", port_at_host_list(calm))
    assert check(lmutil(calm, "lmstat", "-a", *where).stdout).features["cad"] == (100, 4)
    increments = [
        line.split()[1:] for line in lmutil(calm, "lmcksum", *where).stdout.splitlines()[3:]
    ]
    assert ["cad", "1.0", "permanent", "100"] in [
        [words[1], *words[3:]] for words in increments if words[0] == "INCREMENT"
    ]
    assert "This license can be checked out" in lmutil(calm, "lmdiag", *where, "cad", "-n").stdout
    refused = lmutil(calm, "lmreread")
    assert (refused.status, refused.stdout) == (1, "")
    assert "lmreread" in refused.stderr


def test_administrator_revokes_seats_with_lmremove(calm, held):
    where = ("-c", port_at_host_list(calm))
    (ann,) = (s for s in by_lines(lmstat(calm, "-a")).holders["cad"] if s[0] == "ann")
    user, host, display, server, handle, _ = ann
    by_handle = ("lmremove", *where, "-h", "cad", server, "1", str(handle))
    assert lmutil(calm, *by_handle).status == 5, "the client token is not enough"
    assert lmutil(calm, *by_handle, token=calm.admin).status == 0
    assert calm.status_of("alpha", held["alpha"]) == "lost"
    assert lmutil(calm, *by_handle, token=calm.admin).status == 1

    hold(calm, "alpha", "cad", 1, "ann", "ws12")
    by_user = ("lmremove", *where, "cad", user, host, display)
    assert lmutil(calm, *by_user, token=calm.admin).status == 0
    assert check(lmstat(calm, "-a")).features["cad"] == (100, 3)


def test_closed_output_pipe_is_not_an_error(calm):
    read, write = os.pipe()
    os.close(read)
    environ = calm.environ | {"LICRAFT_TOKEN": calm.client}
    program = "from licraft.cli.lmutil import main; main()"
    command = [sys.executable, "-c", program, "lmstat", "-a", "-c", port_at_host_list(calm)]
    done = subprocess.run(command, env=environ, stdout=write, stderr=subprocess.PIPE, check=False)
    os.close(write)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_pool_without_a_license(make_pool):
    pool = make_pool(servers=1)
    shown = lmstat(pool, "-a")
    assert by_lines(shown).features == {}
    assert by_lines(shown).vendors == ["licraft"]
    assert by_paragraphs(shown)


def test_servers_that_are_lost(make_pool):
    pool = make_pool({"cad": 10}, ttl_s=60, lease_s=SHORT_LEASE_S)
    lost, stays = pool.followers()
    hold(pool, lost, "cad", 2, "ann", "ws12")
    time.sleep(4)  # The server reports to the leader once a second, which no endpoint shows.
    pool.kill(lost)
    wait_for(lambda: pool.state_of(lost, pool.leader()) == "down", 20, "the server is down")
    read = check(lmstat(pool, "-a"))
    assert read.servers == {name: "silent" if name == lost else "up" for name in pool.names}
    # Its unused seats are held for its clients, so a scheduler must not see them as free.
    assert read.features == {"cad": (10, pool.allocated(stays)[lost])}
    assert read.holders["cad"][0][0] == "ann"

    pool.kill(stays)
    where = ("-c", port_at_host_list(pool))
    told = wait_for(
        lambda: _if_status_240(lmutil(pool, "lmstat", "-a", *where)), 20, "no old figures"
    )
    assert "Error getting status: " in told.stdout
    assert "Users of" not in told.stdout


def _if_status_240(done: CommandResult) -> CommandResult | Literal[False]:
    return done if done.status == 240 else False


@pytest.fixture(scope="module")
def token_pool(tmp_path_factory):
    with run_token_pool(tmp_path_factory.mktemp("tokens") / "pool") as running:
        yield running


def rows(read, feature):
    """The user, display and licenses of each holder."""
    return sorted((user, display, count) for user, _, display, *_, count in read.holders[feature])


def test_lmstat_counts_products_once_under_the_feature_that_pays(token_pool):
    pool = token_pool
    read = check(lmstat(pool, "-a"))
    assert read.features == {"lite": (1, 1), "units": (100, 77)}
    assert rows(read, "lite") == [("dan", "ws-dan", 1)]
    assert rows(read, "units") == [
        ("ann", "sim", 25),
        ("bob", "gui", 21),
        ("eve", "lite", 2),
        ("fay", "ws-fay", 3),
        ("gus", "solve:2", 8),
        ("hal", "solve", 5),
        ("ivy", "lite:3", 6),
    ]
    assert read.reserved == {"units": 7}
    for feature, figures in read.features.items():
        assert check(lmstat(pool, "-f", feature)).features == {feature: figures}
    licenses = [line.split() for line in lmstat(pool, "-i").splitlines()[9:]]
    assert [(f[0], f[2]) for f in licenses if f[0] in ("lite", "sim")] == [
        ("lite", "1"),
        ("sim", "0"),
    ]


def test_lmstat_shows_a_product_in_seats_if_asked_by_name(token_pool):
    pool = token_pool
    sim, solve, mesh = (check(lmstat(pool, "-f", name)) for name in ("sim", "solve", "mesh"))
    assert (sim.features, rows(sim, "sim")) == ({"sim": (1, 1)}, [("ann", "units:25", 1)])
    assert (mesh.features, rows(mesh, "mesh")) == ({"mesh": (2, 1)}, [("bob", "units:0", 1)])
    assert rows(solve, "solve") == [("gus", "units:8", 2), ("hal", "units:5", 1)]
    assert (solve.features["solve"][1], solve.reserved) == (11, {"solve": 8})


def test_a_waiting_request_is_queued_in_units_and_in_seats(token_pool):
    pool = token_pool

    def list_queued(feature):
        lines = lmstat(pool, "-f", feature).splitlines()
        return [(line.split()[2], line.split()[-2]) for line in lines if " queued for " in line]

    assert check_out(pool, "kim", "units", 23).status == 201
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(check_out, pool, "joe", "solve", 4, wait=60)
        wait_for(lambda: list_queued("units") == [("solve:4", "8")], 20, "joe waits")
        assert list_queued("solve") == [("units:8", "4")]
        remove = ("lmremove", "-c", port_at_host_list(pool))
        lmutil(pool, *remove, "units", "kim", "ws-kim", "ws-kim", token=pool.admin)
        assert waiting.result().status == 201
    assert lmutil(pool, *remove, "solve", "joe", "ws-joe", "units:7", token=pool.admin).status
    removed = lmutil(pool, *remove, "solve", "joe", "ws-joe", "units:8", token=pool.admin)
    assert removed.stdout.splitlines()[-1] == "solve: 4 taken back"


def test_status_lists_prices_below_the_features(token_pool):
    pool = token_pool
    shown = run(
        licraft_main, "status", LICRAFT_SERVERS=pool.urls["alpha"], LICRAFT_TOKEN=pool.client
    )
    assert "1 of 1 seat and 70 of 100 units in use" in shown.stdout.splitlines()[0]
    table = [line.split()[:5] for line in shown.stdout.partition("PRODUCT")[2].splitlines()[1:]]
    assert ["sim", "units", "25", "1", "25"] in table
    assert ["solve", "units", "1:5,4:8,9:12", "11", "20"] in table


def test_reservations_of_all_features_take_one_request_unless_the_server_is_older(
    make_pool, tmp_path, monkeypatch
):
    pool = make_pool({"cad": 200, "sim": 30, "cam": 7}, servers=1)
    rules = [f"- {{reserve: cad, for: user{n}, seats: 1}}" for n in range(103)]
    rules.append("- {reserve: sim, for: host ws12, seats: 4}")
    (tmp_path / "policy.yaml").write_text("\n".join(["number: 1", "rules:", *rules]))
    assert pool.licraft("policy", "install", str(tmp_path / "policy.yaml")).returncode == 0
    send, paths, renamed = AsyncClient._send_request, [], {}

    def record(self, method, path, *more, **options):
        paths.append(path)
        return send(self, method, renamed.get(path, path), *more, **options)

    monkeypatch.setattr(AsyncClient, "_send_request", record)
    shown = lmstat(pool, "-a").partition("Feature usage info:")[2]
    assert "Total of 103 licenses in use" in shown
    assert "3 RESERVATIONs for GROUP other_rules" in shown
    assert "4 RESERVATIONs for HOST ws12" in shown
    assert not [path for path in paths if path.endswith("/rules")]

    renamed["/v1/reservations"] = "/v1/not-in-this-release"
    assert lmstat(pool, "-a").partition("Feature usage info:")[2] == shown
