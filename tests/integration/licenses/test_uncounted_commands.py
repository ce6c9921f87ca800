"""Commands list and report the use of an uncounted feature, and never show its internal seats."""

import json
import re

import pytest
from support.real.processes import ServerPool

from licraft.client import Client

pytestmark = pytest.mark.gate

PART_OF_A_BILLION = re.compile(r"(?<![\w.-])(\d{9,10}|\d{1,3}(,\d{3}){2,})(?![\w.)-])")


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("uncounted") / "pool", servers=1, ttl_s=60.0)
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"viewer": None, "cad": 2})
        with Client(list(pool.urls.values()), pool.admin, user="ann") as client:
            client.checkout("viewer", 7).checkin()
            with client.checkout("viewer", 4321):
                yield pool
    finally:
        pool.close()


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("status", r"viewer +4321 +no limit"),
        ("features", r"viewer .*uncounted"),
        ("features viewer", r"4,?321"),
        ("holders", r"viewer +4321 "),
        ("seats show viewer", r"uncounted"),
        ("server list", r"4321"),
        ("why viewer", r"uncounted"),
        ("license show", r"viewer .*uncounted"),
        ("lmstat -a", r"Users of viewer: +\(Uncounted"),
        ("report usage", r"viewer .*uncounted .*4,?321"),
        ("audit show", r"uncounted"),
    ],
)
def test_a_command_shows_the_use_but_no_limit(pool, command, expected):
    done = pool.licraft(*command.split())
    assert re.search(expected, done.stdout), done.stdout + done.stderr
    assert not PART_OF_A_BILLION.search(done.stdout + done.stderr), done.stdout


@pytest.mark.parametrize("command", ["status", "server list"])
def test_a_servers_allocated_seats_are_a_number(pool, command):
    (server,) = json.loads(pool.licraft("server", "list", "--json").stdout)["servers"]
    assert server["uncounted"]
    shown = pool.licraft(*command.split()).stdout
    assert re.search(rf"up +4321 +{server['allocated']} ", shown), shown


def test_seat_settings_are_refused(pool):
    done = pool.licraft("seats", "retire", "viewer", "1")
    assert done.returncode != 0
    assert "viewer is uncounted" in done.stderr


def test_metrics_have_the_use_but_no_licensed_number(pool):
    text = pool.get(pool.names[0], "/metrics").body
    assert 'licraft_pool_uncounted{feature="viewer"} 1' in text
    assert 'licraft_seats_in_use{feature="viewer"} 4321' in text
    assert 'licraft_pool_seats_licensed{feature="viewer"}' not in text
