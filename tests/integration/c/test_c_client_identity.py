"""The C client detects the client identity by the same rules as the Python client."""

import pytest
from integration.helpers.c_programs import begin_fixture as begin_fixture
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.client_responses import GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture

from licraft.util.process_identity import detect_identity

pytestmark = pytest.mark.gate


@pytest.mark.parametrize(
    "variables",
    [
        {},
        {"DISPLAY": "ws1.example.com:10.1", "WAYLAND_DISPLAY": "wayland-0"},
        {"DISPLAY": "", "WAYLAND_DISPLAY": "wayland-0", "SESSIONNAME": "Console"},
        {"SESSIONNAME": "RDP-Tcp#3"},
        {"DISPLAY": ":0", "LICRAFT_DISPLAY": "job:7.1", "LICRAFT_CLIENT_ID": "a & b"},
    ],
)
def test_both_clients_send_the_same_names(pool, begin, monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert begin().do("checkout 0 cad 1 0") == "checkout 0"
    sent, expected = pool.members[0].calls(GRANT)[0]["client"], detect_identity()
    assert sent.get("display") == expected.get("display")
    assert sent["id"] == expected.get("id", sent["id"])
