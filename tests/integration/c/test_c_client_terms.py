"""The C client enforces the signed terms of a license, whatever a scripted pool sends."""

import time
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import (
    ENDED,
    GRANTED,
    INVALID,
    LOST,
    NOT_PROVED,
    WARNING,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import CHECKOUTS, SigningServer
from support.polling import wait_for
from support.runner.dates import today

from licraft.client import Client
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.ticket import Ticket, sign_ticket
from licraft.offline.trusted_time import TrustedTime

pytestmark = pytest.mark.gate

DAY_S = 86_400
NEXT_YEAR = today() + timedelta(days=365)
NO_SEATS = Reply(409, {"code": "no_seats", "detail": "all seats are in use"})


@pytest.fixture(name="kind", params=["memory", pytest.param("threads", marks=pytest.mark.soak)])
def kind_fixture(request):
    return request.param


@pytest.fixture(name="signer")
def signer_fixture():
    signer = SigningServer()
    yield signer
    signer.pool.close()


@pytest.fixture(name="program")
def program_fixture(signer, claims):
    return claims(signer.pool.urls, vendor_key=public_text(signer.vendor.public))


def test_the_code_must_cover_the_requested_version_and_options(signer, program):
    signer.code = signer.make_code(version="2025", options={"edition": "basic", "note": 'a="b"'})
    for asked, fault in [
        ({"version": "2030"}, "is for version 2025, not 2030"),
        ({"version": "nightly"}, "is for version 2025, not nightly"),
        ({"options": "edition=pro"}, "does not have the option edition=pro"),
    ]:
        refused = program.take(**asked)
        assert (refused.code, fault in refused.text) == (NOT_PROVED, True), refused.text
    wait_for(lambda: len(signer.server.calls("/v1/checkins")) == 3)
    assert program.take(version="2025.1", options='edition=basic note=a="b"').held
    assert signer.server.calls(CHECKOUTS)[-1]["options"] == ["edition=basic", 'note=a="b"']


def test_a_grant_without_a_proof_names_the_possible_causes(program):
    assert "covers the requested version and options" in program.take().text


def test_a_proxy_cannot_swap_the_code(signer, program):
    signer.code = signer.make_code(options={"edition": "basic"})
    assert program.take(seat=1).held
    signer.swapped_code = signer.make_code(options={"edition": "pro"})
    assert "the licensed pool did not sign this response" in program.take().text
    signer.wait_for_heartbeats()
    assert program.text("option.edition", seat=1) == "basic"


def test_malformed_options_are_rejected(program):
    for options in ("pro", "=pro", "a=b " * 9, "a=" + "b" * 320, "a=" + "b" * 2000):
        refused = program.take(options=options)
        assert (refused.code, refused.text[:8]) == (INVALID, "options:")


def test_the_ttl_is_limited_at_checkout_and_on_renewal(signer, program):
    signer.code = signer.make_code(max_ttl=60)
    assert program.take(seat=1).ttl_ms == 6000
    signer.pool.ttl = 3600.0
    wait_for(lambda: program.held(1).ttl_ms == 60_000)
    assert program.take().ttl_ms == 60_000


def test_a_product_needs_the_vendors_units_and_the_signed_payment(signer, program):
    expired = {"expires": today() - timedelta(days=3)}
    for unfit in ({"key": generate()}, {"feature": "coins"}, {"pool_key": None}, expired):
        signer.sell_product({}, unfit)
        assert "for the units that were paid" in program.take().text
    signer.sell_product({}, {})
    signer.paid = {"feature": "units", "count": 1}
    assert "did not sign this response" in program.take().text
    signer.sell_product({}, {"feature": "coins"})
    signer.paid = {"feature": "coins", "count": 5}
    assert "its payment does not match" in program.take().text


def test_a_product_has_the_lower_max_ttl_of_its_codes(signer, program):
    signer.pool.ttl = 3600.0
    for seat, limits in enumerate([(60, 90), (90, 60), (None, 60)]):
        signer.sell_product(*({"max_ttl": limit} for limit in limits))
        assert program.take(seat=seat).ttl_ms == 60_000


def test_a_product_ends_with_the_grace_period_of_its_latest_units(signer, program):
    signer.sell_product({"expires": NEXT_YEAR}, {"expires": today()})
    assert (program.take().held, program.text("expires")) == (1, str(today()))
    last_day = today() + timedelta(days=20)
    terms = {"pool_key": signer.pool_key, "expires": last_day, "grace_days": 0}
    signer.units_code = make_code(signer.vendor, feature="units", count=9, **terms)
    wait_for(lambda: program.text("expires") == str(last_day))
    program.do("days", 22)
    assert program.until(ENDED)[-1] == ENDED
    assert f"its license expired on {last_day}" in program.held().text


def test_a_heartbeat_delivers_a_renewal(signer, program):
    signer.code = signer.make_code(version="2025", expires=today(), options={"edition": "pro"})
    assert program.take(version="2025", options="edition=pro").held
    pro = {"expires": NEXT_YEAR, "options": {"edition": "pro"}}
    for unfit in [
        signer.make_code(version="2024", **pro),
        signer.make_code(expires=NEXT_YEAR),
        make_code(generate(), feature="cad", count=1, pool_key=signer.pool_key, **pro),
    ]:
        signer.code = unfit
        signer.wait_for_heartbeats()
        assert program.text("expires") == str(today())
    signer.code = signer.make_code(version="2026", **pro)
    wait_for(lambda: program.text("expires") == str(NEXT_YEAR))
    program.do("days", 100)
    signer.wait_for_heartbeats()
    assert (program.held().held, program.text("version")) == (1, "2026")


@pytest.mark.parametrize(("grace_days", "kept_days"), [(None, 7), (30, 30)])
def test_a_seat_ends_after_the_grace_period_although_the_pool_renews_it(
    signer, program, grace_days, kept_days
):
    signer.code = signer.make_code(expires=today(), grace_days=grace_days)
    assert program.take().held
    program.do("days", kept_days)  # One more day is tolerated, in case midnight passes.
    wait_for(lambda: len(signer.server.calls(CHECKOUTS)) == 2)
    signer.wait_for_heartbeats(3)
    assert program.held().held, "the replacement had the expired code, but costs no seat"
    assert len(signer.server.calls(CHECKOUTS)) == 2
    program.do("days", kept_days + 2)
    assert program.until(ENDED)[-1] == ENDED
    ended = program.held()
    assert (ended.code, f"its license expired on {today()}" in ended.text) == (LOST, True)
    last = signer.server.calls(CHECKOUTS)[2]["id"]
    wait_for(lambda: any(last in str(body) for body in signer.server.calls("/v1/checkins")))


def hold_until_renewed(signer, program, *steps):
    """Hold a seat while its code expires, with a renewal that heartbeats do not deliver."""
    signer.delivers_code, signer.code = False, signer.make_code(expires=today())
    assert program.take().held
    signer.code = signer.make_code(expires=NEXT_YEAR)
    signer.wait_for_heartbeats()
    assert program.text("expires") == str(today())
    signer.server.plan(CHECKOUTS, *steps)
    program.do("days", 2)


def assert_renewed_unnoticed(signer, program):
    wait_for(lambda: program.text("expires") == str(NEXT_YEAR))
    signer.wait_for_heartbeats()
    assert program.held().held
    assert [program.next(0).event for _ in range(2)] in ([GRANTED, 0], [GRANTED, WARNING])


def test_the_checkout_is_exchanged_if_heartbeats_deliver_no_code(signer, program):
    hold_until_renewed(signer, program)
    assert_renewed_unnoticed(signer, program)
    first, second = signer.server.calls(CHECKOUTS)
    assert second["instead_of"].startswith(first["id"])
    assert program.text("id") == second["id"]


def test_a_lost_response_to_the_request_for_a_proof_does_not_cost_the_seat(signer, program):
    hold_until_renewed(signer, program, Reply(502, lambda body: signer.grant(body) and b""))
    assert_renewed_unnoticed(signer, program)
    _, lost, repeated = signer.server.calls(CHECKOUTS)
    assert (lost["id"], lost["nonce"]) == (repeated["id"], repeated["nonce"])


def test_a_denied_request_for_a_proof_is_repeated_before_giving_up(signer, program):
    hold_until_renewed(signer, program, NO_SEATS)
    wait_for(lambda: len(signer.server.calls(CHECKOUTS)) == 2)
    signer.wait_for_heartbeats()
    assert (program.held().held, program.text("expires")) == (1, str(today()))
    program.do("days", 20)
    assert_renewed_unnoticed(signer, program)


def test_an_unsigned_replacement_is_kept_but_gets_no_new_code(signer, program):
    """Otherwise a proxy could move many clients to one checkout, and keep them there."""
    unsigned = Reply(201, lambda body: signer.grant(body) | {"proof": None})
    hold_until_renewed(signer, program, unsigned)
    wait_for(lambda: signer.replaced != {None})
    signer.delivers_code = True
    signer.wait_for_heartbeats(3)
    assert (program.held().held, program.text("expires")) == (1, str(today()))


def test_an_offline_ticket_must_stay_within_the_signed_terms(signer, claims, tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    files, program = SavedSeats(), claims([], vendor_key=public_text(signer.vendor.public))

    def take(days, signed_options, ahead_days=0, **asked):
        taken = int(time.time()) + ahead_days * DAY_S
        about = "abcd", "cad", 1, "main", signer.pool_key, "secret", files.machine
        code = signer.make_code(version="2025", options=signed_options)
        claimed = {"edition": "pro", "share": "user"}
        ticket = Ticket(*about, taken, taken + days * DAY_S, options=claimed, code=code)
        moment = TrustedTime.from_wall_clock(files.clock)
        files.keep(SavedSeat(ticket, moment.seen_s, moment, sign_ticket(ticket, signer.sign)))
        return program.take(**asked)

    assert "forbids offline use" in take(1, {"offline": "0"}).text
    assert "lasts longer than its license code allows" in take(31, {}).text
    assert "lasts longer than its license code allows" in take(8, {"offline": "1w"}).text
    assert "lasts longer than its license code allows" in take(7, {"offline": "1w"}, 2).text
    assert "it is for version 2025, not 2030" in take(1, {}, version="2030").text
    assert "does not have the option edition=pro" in take(1, {}, options="edition=pro").text
    assert take(60, {"offline": "60d"}).held
    assert "are using too many" in program.take(seat=1).text, "the code does not allow sharing"


def test_both_clients_show_the_last_day_of_a_renewal_that_they_would_accept(signer, program):
    soon, later = today() + timedelta(days=5), NEXT_YEAR + timedelta(days=9)

    def renewal(key=signer.vendor, **terms):
        usual = {"feature": "cad", "count": 1, "pool_key": signer.pool_key, "expires": NEXT_YEAR}
        return make_code(key, starts=soon + timedelta(days=1), **usual | terms)

    def check(last_day):
        assert program.take(version="2").held
        with client.checkout("cad", version="2") as seat:
            assert seat.expires == program.text("expires") == (last_day and str(last_day))
        program.do("checkin", 0)

    with Client(signer.pool.urls, vendor_key=public_text(signer.vendor.public)) as client:
        signer.code = signer.make_code(expires=soon)
        for code, last_day in [
            (renewal(), NEXT_YEAR),
            (renewal(expires=None), None),
            (renewal(key=generate()), soon),
            (renewal(pool_key=None), soon),
            (renewal(feature="sim"), soon),
            (renewal(version="1"), soon),
            ("LIC1.damaged", soon),
        ]:
            signer.renewals = {signer.code: code}
            check(last_day)
        signer.sell_product({"expires": soon}, {"expires": soon})
        signer.renewals = {signer.code: renewal(paid_with="units", price=5, expires=later)}
        check(soon)
        signer.renewals = signer.renewals | {signer.units_code: renewal(feature="units")}
        check(NEXT_YEAR)


def test_a_heartbeat_announces_a_renewal_which_does_not_extend_the_current_code(signer, program):
    signer.code = signer.make_code(expires=today(), grace_days=0)
    assert program.take().license_days == 0
    signer.renewals = {signer.code: signer.make_code(starts=NEXT_YEAR, expires=NEXT_YEAR)}
    wait_for(lambda: program.held().license_days > 360)
    program.do("days", 5)
    wait_for(lambda: not program.held(wait_ms=0).held)
