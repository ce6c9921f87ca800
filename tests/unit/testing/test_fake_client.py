"""`FakeClient` gives an application's tests a client that needs no pool and behaves like the real
one.
"""

import inspect

import pytest

import licraft.client
from licraft.client import (
    Client,
    ClientError,
    InvalidRequest,
    NoSeatsAvailable,
    NotLicensed,
    PoolUnavailable,
    SeatState,
    UnknownFeature,
)
from licraft.testing import FakeClient


def test_fake_client_can_replace_a_real_client():
    client = FakeClient()
    assert isinstance(client, Client)
    for name in ("checkout", "checkout_all", "licensed", "close", "start"):
        real, fake = (inspect.signature(getattr(kind, name)) for kind in (Client, FakeClient))
        assert real == fake, name


def test_seats_are_held_checked_in_and_counted():
    with FakeClient({"cad": 2}) as client:
        with client.checkout("cad", 2) as seat:
            assert (seat.valid, seat.count, client.held) == (True, 2, [seat])
            with pytest.raises(NoSeatsAvailable) as full:
                client.checkout("cad")
            numbers = full.value.feature, full.value.count, full.value.in_use, full.value.deployed
            assert numbers == ("cad", 1, 2, 2)
        assert seat.state is SeatState.RETURNED
        with client.checkout("cad"), pytest.raises(UnknownFeature):
            client.checkout("sim")
        assert client.asked == ["cad", "cad", "cad", "sim"]
    with pytest.raises(ClientError):
        client.checkout("cad")


def test_test_can_script_a_denial():
    client = FakeClient()
    client.deny("cad")
    with pytest.raises(NoSeatsAvailable, match="in use"):
        client.checkout("cad")
    client.deny("cad", NotLicensed("too old", "not_licensed"))
    with pytest.raises(NotLicensed):
        client.checkout("cad")
    client.allow("cad")
    assert client.checkout("cad").valid


def test_lost_seat_is_reported_once():
    client, told = FakeClient(), []
    seat = client.checkout("cad", on_lost=told.append)
    client.lose(seat)
    client.lose(seat)
    assert told == [seat]
    assert (seat.valid, seat.lost, seat.lost_reason) == (False, True, "removed")
    assert seat.lost_detail == "an administrator revoked the checkout"


def test_a_seat_is_suspended_and_held_again():
    client, told = FakeClient(), []
    seat = client.checkout(
        "cad",
        on_suspended=lambda seat, left_s: told.append((seat.state, round(left_s))),
        on_resumed=lambda seat: told.append((seat.state, round(seat.remaining))),
    )
    client.suspend(left_s=25)
    with pytest.raises(PoolUnavailable):
        client.checkout("cad")
    assert seat.valid
    client.resume()
    assert told == [(SeatState.SUSPENDED, 25), (SeatState.HELD, 60)]


def test_a_wrong_call_is_refused_as_by_the_real_client():
    with pytest.raises(InvalidRequest):
        FakeClient().checkout("cad", count=0)


def test_decorator_works_and_terms_are_reported():
    client = FakeClient(versions={"cad": "2026"}, options={"cad": {"cores": "8"}})

    @client.licensed("cad")
    def work():
        (seat,) = client.held
        return seat.version, seat.options

    assert work() == ("2026", {"cores": "8"})
    assert client.held == []


def test_several_features_are_granted_or_denied_together():
    with FakeClient({"cad": 1, "sim": 1}) as client:
        with client.checkout_all({"cad": 1, "sim": 1}) as seats:
            client.lose(seats["sim"])
            assert not seats.valid
            assert seats["cad"].valid
        assert client.held == []
        client.deny("sim")
        with pytest.raises(NoSeatsAvailable):
            client.checkout_all({"cad": 1, "sim": 1})
        assert client.held == []


def test_plugins_share_and_windows_do_not_wait():
    client = FakeClient({"cad": 1})
    first = client.checkout("cad", shared=True)
    second = client.checkout_soon("cad", shared=True).result(0)
    assert first.id == second.id
    first.checkin()
    assert (first.valid, second.valid) == (False, True)
    assert isinstance(client.checkout_soon("cad").exception(0), NoSeatsAvailable)
    second.checkin()
    assert client.checkout("cad").valid


def test_fake_client_can_replace_the_default_client(monkeypatch):
    client = FakeClient()
    monkeypatch.setattr("licraft.client.seat", client.seat)
    with licraft.client.seat("cad", wait=60, grace=5, vendor_key="vendor.pub") as seat:
        assert client.held == [seat]


def test_seat_takes_the_positional_arguments_of_the_real_function():
    client = FakeClient({"lite": 1})
    seat = client.seat("pro", 1, 60, None, None, 3600, "vendor.pub", None, ["lite"], "a.lic")
    assert seat.feature == "lite"
    with pytest.raises(TypeError):
        client.seat("lite", 1, count=1)
