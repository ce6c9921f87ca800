"""The C client inside a host application: callbacks, shutdown, and failures in its environment."""

import ctypes
import json
import subprocess
import sys
import time
from asyncio import CancelledError, StreamReader, StreamWriter, open_connection, sleep, start_server
from contextlib import closing, suppress

import pytest
from integration.helpers.c_programs import CAPTURE_TEXT, MEMORY, SOURCES, CProgram, build
from integration.helpers.c_programs import begin_fixture as begin_fixture
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.c_programs import reader_fixture as reader_fixture
from integration.helpers.client_fakes import Body, FakePool, Hang, Reply
from integration.helpers.client_responses import BEAT, CHECKIN, GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

pytestmark = pytest.mark.gate

INVALID, UNAVAILABLE = 6, 7
REVOKED_MESSAGE = "the seat of {} was lost: an administrator revoked the checkout"


def revoke_features(pool: FakePool, *features: str):
    """Make the first server revoke the seats of these features and renew all others."""
    server = pool.members[0]

    def result(id: str) -> Body:
        if server.granted[id]["feature"] in features:
            return {"id": id, "status": "lost", "code": "removed"}
        return {"id": id, "status": "renewed", "ttl": pool.ttl}

    def answer(body: Body) -> Body:
        return {"results": [result(token.split("|")[0]) for token in body["tokens"]]}

    server.always[BEAT] = Reply(200, answer)


def test_blocking_callback_does_not_delay_heartbeats(pool, begin):
    pool.ttl = 0.7
    program = begin(lost="block")
    assert program.do("checkout 0 cad") == program.do("checkout 1 sim") == "checkout 0"
    revoke_features(pool, "cad")
    wait_for(lambda: program.do("valid 0").startswith("valid 0"))
    time.sleep(pool.ttl + 0.1)  # The callback blocks for longer than the ttl.
    assert program.do("valid 1").startswith("valid 1")
    revoke_features(pool, "cad", "sim")
    wait_for(lambda: program.do("valid 1") and len(program.lost) > 2)
    assert program.lost == [
        f"lost: {REVOKED_MESSAGE.format('cad')}",
        "lost: goes on",
        f"lost: {REVOKED_MESSAGE.format('sim')}",
    ]


def test_client_closes_even_if_a_callback_hangs(pool, begin):
    pool.ttl = 0.7
    program = begin(lost="hang")
    assert program.do("checkout 0 cad") == program.do("checkout 1 sim") == "checkout 0"
    revoke_features(pool, "cad")
    wait_for(lambda: program.do("valid 1") and program.lost)
    assert program.do("close") == "closed"
    assert pool.members[0].granted == {}, "its seats are checked in"


@pytest.mark.parametrize("by_hand", [0, 1])
def test_a_callback_may_close_the_client(pool, begin, by_hand):
    pool.ttl = 0.7
    program = begin(lost="close", by_hand=by_hand)
    assert program.do("checkout 0 cad") == program.do("checkout 1 sim") == "checkout 0"
    revoke_features(pool, "cad")
    time.sleep(pool.ttl / 2 if by_hand else 0)  # A heartbeat is due.
    program.do("heartbeat")
    wait_for(lambda: program.do("valid 1").endswith("the seat was checked in"))
    assert program.do("checkout 0 cad").startswith(f"checkout {INVALID} ")
    wait_for(lambda: pool.members[0].granted == {})


def test_callback_may_exit_the_process(pool, commands):
    pool.ttl = 0.7
    program = CProgram(commands, pool.urls, lost="exit")
    assert program.do("checkout 0 cad") == program.do("checkout 1 sim") == "checkout 0"
    revoke_features(pool, "cad")
    assert program.process.wait(20) == 3
    with program.process:
        assert program.process.stdout.read() == f"lost: {REVOKED_MESSAGE.format('cad')}\n"
        assert program.process.stderr.read() == ""
    assert pool.members[0].granted == {}, "its seats are checked in"


def test_exit_without_close_checks_in_the_seats(pool, begin):
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    program.tell("exit")
    program.close()
    assert pool.members[0].granted == {}


def test_seat_granted_during_close_is_checked_in(reader):
    grant = {
        "id": "a",
        "token": "a|alpha|1",
        "feature": "cad",
        "count": 1,
        "ttl": 60,
        "heartbeat": 20,
    }
    said = subprocess.run([reader, "grant", json.dumps(grant)], **CAPTURE_TEXT, check=True)
    assert said.stdout == 2 * "the client is being closed, given back\n"


def test_server_of_another_pool_cannot_revoke_a_seat(begin):
    ours, other = FakePool(1), FakePool(1)
    ours.ttl, other.version = 1.5, 99
    (home,), (stranger,) = ours.members, other.members
    foreign = {"id": "", "status": "lost", "code": "not_authorized"}
    stranger.always[BEAT] = Reply(200, {"results": [foreign], "servers": other.servers()})
    program = begin([home.url, stranger.url])
    try:
        assert program.do("checkout 0 cad") == "checkout 0"
        home.plan(BEAT, Hang())
        wait_for(lambda: len(home.calls(BEAT)) > 2)
        assert program.do("valid 0").startswith("valid 1")
        assert len(stranger.calls(BEAT)) == 1, "a server of another pool is not retried"
        program.close()
    finally:
        ours.close()
        other.close()


def test_responses_from_another_service_are_ignored(pool, begin):
    gateway = {"message": "no route", "code": "not_found", "type": "invalid_request"}
    pool.members[0].always |= {GRANT: Reply(404, gateway), CHECKIN: Reply(200, {"ok": True})}
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert program.do("checkin 0") == "checkin 0"
    assert pool.members[1].granted == {}
    assert len([call for call in pool.members[1].calls(CHECKIN) if "keep" not in call]) == 1


def test_after_a_silent_server_the_others_are_only_probed(pool, begin):
    for server in pool.members:
        server.always |= {GRANT: Hang(), "/healthz": Hang()}
    program = begin()
    assert program.do("checkout 0 cad").startswith(f"checkout {UNAVAILABLE} no license server")
    wait_for(lambda: all(server.calls("/healthz") for server in pool.members))
    assert [bool(server.calls(GRANT)) for server in pool.members] == [True, False, False]


def test_checkin_succeeds_over_a_slow_network(pool, begin):
    """Each request needs a new connection, which takes longer than the threshold for an
    unresponsive server.
    """
    server, delay_s = pool.members[0], 0.8

    async def pass_on(reader: StreamReader, writer: StreamWriter):
        with closing(writer), suppress(CancelledError):
            await sleep(delay_s)
            if reader.at_eof():
                return  # The program has given up.
            there, to = await open_connection("127.0.0.1", server.port)
            with closing(to):
                to.write(await reader.read(65536))
                response = await there.read(65536)
            writer.write(response.replace(b"\r\n", b"\r\nconnection: close\r\n", 1))

    line = pool.run(start_server(pass_on, "127.0.0.1", 0))
    program = begin([f"http://127.0.0.1:{line.sockets[0].getsockname()[1]}"])
    members, pool.members = pool.members, []  # Advertise no other address to the client.
    assert program.do("checkout 0 cad") == "checkout 0"
    program.close()
    pool.members = members
    pool.loop.call_soon_threadsafe(line.close)
    assert server.granted == {}


def test_hanging_dns_lookup_does_not_block_the_client(pool, tmp_path):
    """The lookup of the first server's name never returns."""
    scarce = build_with_failure_injection(tmp_path)
    urls = f"http://alpha.example:7700,{pool.urls[0]}"
    said = subprocess.run([scarce, "names", urls], **CAPTURE_TEXT)
    assert (said.stdout, said.stderr) == ("0 failures, then a seat\n", "")


def test_dns_failure_is_not_cached(pool, tmp_path):
    """libcurl 8.16 and later cache failed lookups."""
    url = pool.urls[0].replace("127.0.0.1", "alpha.example")
    said = subprocess.run([build_with_failure_injection(tmp_path), "late", url], **CAPTURE_TEXT)
    assert (said.stdout, said.stderr) == ("0 failures, then a seat\n", "")


def test_allocation_failure_fails_the_checkout_without_a_crash(pool, tmp_path):
    said = subprocess.run(
        [build_with_failure_injection(tmp_path, *MEMORY), "memory", pool.urls[0]], **CAPTURE_TEXT
    )
    assert said.stderr == ""
    assert int(said.stdout.split()[0]) > 5
    assert said.stdout.endswith(" failures, then a seat\n")


def build_with_failure_injection(folder, *flags: str):
    if sys.platform != "linux":
        pytest.skip("--wrap needs GNU's linker")
    wrap = "-Wl,--wrap=malloc,--wrap=calloc,--wrap=realloc"
    return build(folder, "tests/scarce.c", *flags, wrap, "-rdynamic")


def test_private_build_exports_no_functions(commands, tmp_path):
    for flags, shown in ([], True), (["-DLICRAFT_PRIVATE"], False):
        library = tmp_path / f"{shown}.so"
        command = ["cc", "-shared", "-fPIC", *flags, str(SOURCES / "licraft.c"), "-o", str(library)]
        subprocess.run([*command, "-lcurl", "-lpthread"], check=True)
        assert hasattr(ctypes.CDLL(str(library)), "licraft_open") == shown


@pytest.mark.parametrize(
    ("named", "known"),
    [
        ("7701@Alpha:@beta", ["http://alpha:7701", "http://beta:7700"]),
        ("http://Gate/Licraft/,[::1]:7700", ["http://gate/Licraft", "http://[::1]:7700"]),
        ("http://alpha:77000", ["server `http://alpha:77000`: expected http://host:port"]),
        (
            "alpha",
            ["server `alpha`: expected a URL with scheme and port, such as https://alpha:7700"],
        ),
        ("https://alpha:7700/#/usage", ["https://alpha:7700"]),
    ],
)
def test_server_list_syntax(reader, named, known):
    said = subprocess.run([reader, "servers", named], **CAPTURE_TEXT, check=True)
    assert said.stdout.splitlines() == known


def test_client_keeps_learning_new_server_addresses(reader):
    said = subprocess.run([reader, "move", "http://last:7700"], **CAPTURE_TEXT, check=True)
    assert said.stdout.splitlines() == ["http://alpha:7700", "http://last:7700"]
