"""The identity that a client sends: arguments override variables, which override system values."""

import pytest

from licraft.util.process_identity import detect_identity

DISPLAYS = [
    ({}, None),
    ({"DISPLAY": ":10"}, ":10"),
    ({"DISPLAY": "ws1.example.com:10.1"}, "ws1.example.com:10"),
    ({"DISPLAY": ":0", "WAYLAND_DISPLAY": "wayland-0"}, ":0"),
    ({"DISPLAY": "", "WAYLAND_DISPLAY": "wayland-0"}, "wayland-0"),
    ({"SESSIONNAME": "RDP-Tcp#3"}, "RDP-Tcp#3"),
    ({"DISPLAY": ":0", "LICRAFT_DISPLAY": "job:7.1"}, "job:7.1"),
]


@pytest.mark.parametrize(("variables", "display"), DISPLAYS)
def test_the_display_is_the_desktop_session(monkeypatch, variables, display):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert detect_identity().get("display") == display


def test_arguments_override_variables(monkeypatch):
    for name in ("APP", "PROJECT", "DISPLAY", "CLIENT_ID"):
        monkeypatch.setenv(f"LICRAFT_{name}", "set")
    names = "app", "project", "display", "id"
    assert [detect_identity()[name] for name in names] == ["set"] * 4
    given = detect_identity(app="cad", project="", display="", client_id="word")
    assert [given.get(name) for name in names] == ["cad", None, None, "word"]
