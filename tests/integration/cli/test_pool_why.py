"""`licraft why` and `licraft free` on real servers, beside real checkouts."""

import json

from support.network.loopback import free_ports

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]


def test_why_and_free_agree_with_a_checkout(calm):
    assert calm.licraft("free", "cam").stdout == "7\n"
    assert calm.licraft("why", "cam", "-n", "7").returncode == 0
    assert calm.licraft("why", "cam", "-n", "8").returncode == 1
    with Client(list(calm.urls.values()), calm.client) as client, client.checkout("cam", 7) as held:
        assert calm.licraft("free", "cam", at="beta").stdout == "0\n"
        denied = calm.licraft("why", "cam", at="gamma")
        assert denied.returncode == 1
        assert denied.stdout.startswith("No seat of cam: none left, 7 of 7 seats are in use.\n")
        assert held.id in denied.stdout
        told = json.loads(calm.licraft("why", "cam", "--json").stdout)
        assert (told["granted"], told["reason"]) == (False, "no_seats")
        assert calm.licraft("exec", "cam", "--", "true").returncode == 1


def test_scripts_get_a_number_or_nothing(calm):
    unknown = calm.licraft("free", "camm")
    assert (unknown.returncode, unknown.stdout) == (1, "")
    assert "perhaps you mean cam" in unknown.stderr
    away = calm.licraft("free", "cam", LICRAFT_SERVERS=f"127.0.0.1:{free_ports(1)[0]}")
    assert (away.returncode, away.stdout) == (3, "")
