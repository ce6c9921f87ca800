"""`licraft named-users add` overlaps the requests for a long list, with the same result."""

import asyncio
import json
import signal
import threading
from itertools import count

import pytest
from click.testing import CliRunner
from support.real.processes import ServerPool

from licraft.cli import named_users
from licraft.cli.main import cli
from licraft.client import AsyncClient, Client
from licraft.errors import PoolUnavailable
from licraft.licensing.codes import make_code

pytestmark = pytest.mark.gate

USERS = [f"u{n}" for n in range(120)]
_features = (f"cad{n}" for n in count())


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("users") / "pool", servers=1, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        yield pool
    finally:
        pool.close()


class Feature:
    """A new feature with named users."""

    def __init__(self, pool, places=1000):
        self.pool, self.name = pool, next(_features)
        code = make_code(pool.vendor, feature=self.name, named_users=places)
        assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200

    def add(self, users, *options, file="-"):
        environ = {"LICRAFT_SERVERS": self.pool.urls["alpha"], "LICRAFT_TOKEN": self.pool.admin}
        words = ["named-users", "add", self.name, "--file", file, *options]
        return CliRunner(env=environ).invoke(cli, words, "\n".join(users), catch_exceptions=False)

    def list_users(self):
        view = self.pool.get("alpha", f"/v1/features/{self.name}/named-users")
        return [each["user"] for each in view["users"]]


def before_each_request(monkeypatch, hook):
    """Await `hook(user)` before each request. Return the number in flight at each one's start."""
    add, in_flight, counts = AsyncClient.add_named_user, [], []

    async def add_named_user(client, feature, user):
        in_flight.append(user)
        counts.append(len(in_flight))
        try:
            await hook(user)
            return await add(client, feature, user)
        finally:
            in_flight.remove(user)

    monkeypatch.setattr(AsyncClient, "add_named_user", add_named_user)
    return counts


def test_requests_overlap_within_a_bound_and_the_output_keeps_its_order(pool, monkeypatch):
    counts = before_each_request(monkeypatch, lambda _: asyncio.sleep(0))
    users = [f"u{n}" for n in range(600)]
    cad = Feature(pool)
    added = cad.add(users)
    assert (added.exit_code, added.stderr, max(counts)) == (0, "", 32)
    assert added.stdout.splitlines() == [
        f"u{n} is a named user of {cad.name}: {n + 1} of 1000 assigned" for n in range(600)
    ]
    assert sorted(cad.list_users()) == sorted(users)


def test_the_first_users_get_the_last_places_even_if_their_requests_are_late(pool, monkeypatch):
    before_each_request(monkeypatch, lambda user: asyncio.sleep(0.1 if user == "u59" else 0))
    cad = Feature(pool, places=60)
    assert cad.add(["u40"]).exit_code == 0
    added = cad.add([*USERS[:30], "U29", "u3@acme.com", *USERS[30:]], "--json")
    changes = json.loads(added.stdout)["changes"]
    assert [each["user"] for each in changes] == [*USERS[:30], "u29", "u3", *USERS[30:60]]
    counts = [*range(2, 32), 31, 31, *range(32, 42), 41, *range(42, 61)]
    assert [each["assigned"] for each in changes] == counts
    assert added.exit_code == 1
    assert "stopped at u60, and skipped u61, " in added.stderr
    assert "no free place for u60 (60 of 60 assigned)" in added.stderr
    assert "may have been" not in added.stderr
    assert sorted(cad.list_users()) == sorted(USERS[:60])


def test_nobody_is_added_after_a_name_that_the_server_refuses(pool):
    cad = Feature(pool)
    too_long_in_lowercase = "\N{LATIN CAPITAL LETTER I WITH DOT ABOVE}" * 200
    added = cad.add([*USERS[:30], too_long_in_lowercase, *USERS[30:]])
    assert added.exit_code == 2
    assert "and skipped u30, " in added.stderr
    assert sorted(cad.list_users()) == sorted(USERS[:30])


def test_users_are_added_one_by_one_if_the_list_cannot_be_read(pool, monkeypatch):
    def fail(*_):
        raise PoolUnavailable("no server responds", "unreachable")

    monkeypatch.setattr(Client, "named_users", fail)
    counts = before_each_request(monkeypatch, lambda _: asyncio.sleep(0))
    cad = Feature(pool, places=20)
    assert cad.add(USERS).exit_code == 1
    assert (cad.list_users(), max(counts)) == (USERS[:20], 1)


def test_after_a_failure_each_user_is_reported_as_added_skipped_or_uncertain(pool, monkeypatch):
    async def fail(user):
        if user in ("u11", "u13"):  # The batch is from u10 to u14.
            raise PoolUnavailable(f"the connection for {user} broke", "outcome_unknown")

    before_each_request(monkeypatch, fail)
    cad = Feature(pool)
    added = cad.add(USERS, "--json")
    reported = [each["user"] for each in json.loads(added.stdout)["changes"]]
    assert reported == [*USERS[:11], "u12", "u14"]
    assert sorted(cad.list_users()) == sorted(reported)
    assert added.exit_code == 3
    assert "stopped at u11, and skipped u15, " in added.stderr
    assert "u11 and u13 may have been added" in added.stderr
    assert "the connection for u11 broke" in added.stderr


def test_an_interrupt_reports_the_users_whose_requests_were_sent(pool, monkeypatch):
    async def interrupt(user):
        if user == "u5":  # The batch is from u3 to u5.
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            await asyncio.Event().wait()

    before_each_request(monkeypatch, interrupt)
    cad = Feature(pool)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        added = cad.add(USERS, "--json")
    finally:
        signal.signal(signal.SIGINT, previous)
    assert [each["user"] for each in json.loads(added.stdout)["changes"]] == USERS[:3]
    assert added.exit_code == 130
    assert "stopped at u3, and skipped u6, " in added.stderr
    assert "u3, u4 and u5 may have been added" in added.stderr


def test_a_terminal_shows_the_progress_through_a_long_list_and_erases_it(pool, monkeypatch):
    monkeypatch.setattr(named_users, "is_stderr_terminal", lambda: True)
    cad = Feature(pool)
    assert cad.add(USERS[:2]).stderr == ""
    added = cad.add(USERS, "--json")
    assert len(json.loads(added.stdout)["changes"]) == len(USERS)
    assert "\r10 of 120 users\r" in added.stderr
    assert added.stderr.endswith(" \r")


def test_a_list_in_a_legacy_encoding_is_refused(pool, tmp_path):
    cad = Feature(pool)
    (path := tmp_path / "users.txt").write_bytes("ann\nŁukasz\n".encode("cp1250"))
    added = cad.add([], file=str(path))
    assert (added.exit_code, cad.list_users()) == (2, [])
    assert "line 2: not UTF-8 text: byte 0xa3. Save it as UTF-8" in added.stderr
