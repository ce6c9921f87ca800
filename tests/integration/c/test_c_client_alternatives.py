"""The C client's alternatives and prices, on scripted servers."""

import pytest
from integration.helpers.c_event_driver import (
    INVALID,
    NOT_PROVED,
    QUEUED,
    UNAVAILABLE,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    SigningServer,
    problem,
)
from support.polling import wait_for

from licraft.licensing.codes import make_code
from licraft.licensing.keys import public_text

pytestmark = pytest.mark.gate


@pytest.fixture(name="kind", params=["memory", pytest.param("threads", marks=pytest.mark.soak)])
def kind_fixture(request):
    return request.param


@pytest.fixture(name="server")
def server_fixture():
    pool = FakePool(1)
    yield pool.members[0]
    pool.close()


@pytest.fixture(name="program")
def program_fixture(server, claims):
    return claims([server.url])


def granting(server, feature, units=None) -> Reply:
    paid = {} if units is None else {"paid": {"feature": "units", "count": units}}
    return Reply(201, lambda body: server.authorization(body | {"feature": feature}) | paid)


def test_a_retry_repeats_the_alternatives_and_the_seat_names_the_granted_one(server, program):
    server.plan(GRANT, Lose(), granting(server, "Basic Edition", 0))
    assert program.take_any("pro=2", " lite, pro,,Basic Edition ,lite").held
    first, second = server.calls(GRANT)
    assert (first["id"], first["count"]) == (second["id"], 2)
    assert first["alternatives"] == second["alternatives"] == ["lite", "Basic Edition"]
    assert (program.text("feature"), program.paid()) == ("Basic Edition", ("units", 0))
    assert program.paid("pro") is None
    program.do("release", 0)
    assert program.paid() is None


def test_an_empty_list_sends_no_field(server, program):
    assert program.take_any("cad", "cad,").held
    assert "alternatives" not in server.calls(GRANT)[0]
    assert (program.text("feature"), program.paid()) == ("cad", None)


def test_invalid_alternatives_are_refused(server, program):
    many = ",".join(f"f{number}" for number in range(16))
    for feature, alternatives, fault in [
        ("cad,sim", "lite", "a request for several features cannot have alternatives"),
        ("pro", "lite=2", "lite=2: an alternative cannot have its own count"),
        ("pro", many, "more than 15 alternatives were requested"),
    ]:
        refused = program.take_any(feature, alternatives)
        assert (refused.code, refused.text) == (INVALID, fault)
    assert server.requests == []


def test_a_feature_that_was_not_requested_is_checked_in(server, program):
    server.always[GRANT] = granting(server, "other")
    refused = program.take_any("pro", "lite")
    assert (refused.code, "do not match the request" in refused.text) == (UNAVAILABLE, True)
    wait_for(lambda: server.calls(CHECKIN))


def test_the_proof_must_be_for_the_granted_feature(claims):
    signer = SigningServer()  # It signs every seat as one of cad.
    try:
        program = claims(signer.pool.urls, vendor_key=public_text(signer.vendor.public))
        price = {"paid_with": "units", "price": 5, "pool_key": signer.pool_key}
        paid = {"paid": signer.paid}
        for granted, licensed, fault in [
            ("cad", "pro", "its license code is for another feature"),
            ("pro", "pro", "the licensed pool did not sign this response"),
            ("cad", "cad", ""),
        ]:
            signer.code = make_code(signer.vendor, feature=licensed, **price)
            signer.server.always[GRANT] = Reply(
                201, lambda body, granted=granted: signer.grant(body | {"feature": granted}) | paid
            )
            result = program.take_any("pro", "cad")
            assert (result.code, fault in result.text) == (NOT_PROVED if fault else 0, True)
        signer.wait_for_heartbeats()
        assert program.held().held
    finally:
        signer.pool.close()


def test_a_reacquired_seat_keeps_its_feature_and_takes_the_new_price(server, claims):
    server.pool.ttl = 0.6
    server.plan(GRANT, granting(server, "lite", 5))
    server.always[GRANT] = granting(server, "lite", 7)
    program = claims([server.url], grace="60")
    assert program.take_any("pro", "lite").held
    server.always[BEAT], server.pool.ttl = problem(503, "no_quorum"), 60.0
    wait_for(lambda: program.held().held and program.paid() == ("units", 7))
    again = server.calls(GRANT)[-1]
    assert (again["feature"], "instead_of" in again) == ("lite", True)
    assert "alternatives" not in again


def test_each_waiting_request_reports_its_best_position(server, program):
    def entry(counted, place, product=None):
        label = {"product": {"feature": product, "count": 1}} if product else {}
        return {"feature": counted, "place": place, **label}

    waiting = [entry("lite", 7), entry("suite", 6, "pro"), entry("suite", 8, "pro")]
    waiting += [entry("units", 1, "mesh"), entry("units", 3, "pro"), entry("units", 9, "pro")]
    server.always |= {GRANT: Hang(), "/v1/queue": Reply(200, {"waiting": waiting})}
    program.request("pro", seat=0, wait_ms=-1)
    program.request_any("units", "pro,lite", seat=1, wait_ms=-1)
    events = [program.next(), program.next()]
    assert sorted((e.tag, e.event, e.place) for e in events) == [(0, QUEUED, 3), (1, QUEUED, 7)]
    server.always[GRANT] = None
