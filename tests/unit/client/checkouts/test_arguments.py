"""Arguments that would fail much later are refused at once, and named."""

import inspect
import math
import typing
from datetime import timedelta
from fractions import Fraction

import pytest

from licraft.client import AsyncClient, AsyncSeat, AsyncSeats, Client, InvalidRequest, Seat, Seats


@pytest.mark.parametrize("name", ["on_lost", "on_suspended", "on_resumed"])
async def test_a_callback_is_a_function(name):
    with Client("http://127.0.0.1:1") as client, pytest.raises(InvalidRequest, match=name):
        client.checkout("cad", **{name: "save"})
    with pytest.raises(InvalidRequest, match=f"{name}: expected a function, found 'save'"):
        AsyncClient("http://127.0.0.1:1").checkout("cad", **{name: "save"})


def test_a_token_is_text():
    with pytest.raises(InvalidRequest, match="token: expected text, found bytes"):
        AsyncClient("http://127.0.0.1:1", b"secret")


@pytest.mark.parametrize("kind", [AsyncClient, Client])
@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        *(("read_timeout_s", value, "seconds") for value in (None, "5", -1, math.nan)),
        ("connect_timeout_s", timedelta(seconds=1), "seconds"),
        ("close_timeout_s", None, "seconds"),
        ("verify", False, "a file of certificate authorities"),
        *((name, 5, "text") for name in ("user", "host", "app", "project")),
    ],
)
def test_invalid_client_arguments_are_refused_immediately(kind, name, value, expected):
    with pytest.raises(InvalidRequest, match=f"^{name}: expected {expected}.*, found "):
        kind("http://127.0.0.1:1", **{name: value})


@pytest.mark.parametrize("seconds", [None, 0, 2, Fraction(1, 2), math.inf])
def test_a_time_may_be_any_number(seconds):
    AsyncClient("http://127.0.0.1:1", connect_timeout_s=seconds)


@pytest.mark.parametrize("kind", [AsyncClient, AsyncSeat, AsyncSeats, Client, Seat, Seats])
def test_tools_find_the_types_of_every_method(kind):
    """Some wrap a class while the program runs, and ask for them."""
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if name == "__enter__" or name == "__aenter__" or not name.startswith("_"):
            typing.get_type_hints(method)


def test_a_call_that_waits_does_not_pass_for_a_coroutine_function():
    """Some frameworks look through `__wrapped__` to decide whether to await a function."""
    for name, method in inspect.getmembers(Client, inspect.isfunction):
        assert not inspect.iscoroutinefunction(inspect.unwrap(method)), name
