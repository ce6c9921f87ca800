"""The C client against a real pool: license proofs, and offline seats, whose files it shares with
the Python client.
"""

import json
import os
import shutil
import subprocess
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from integration.helpers.c_event_driver import (
    DENIED,
    ENDED,
    GRANTED,
    INVALID,
    NOT_LICENSED,
    NOT_PROVED,
    REFUSED,
    RESUMED,
    UNAVAILABLE,
    WARNING,
    EventDriver,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.client_fakes import FakePool, Lose, Reply
from msgspec.structs import replace
from support.polling import wait_for
from support.real.bound_licenses import install, license_request

from licraft.client import Client, PoolUnavailable
from licraft.errors import InvalidRequest
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline.saved_seats import SavedSeats

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

DAY_S = 86_400
LAST_DAY = datetime.now(UTC).date() + timedelta(days=400)


@pytest.fixture(name="kind", params=["memory", "threads"])
def kind_fixture(request):
    return request.param


@pytest.fixture(scope="module", name="pool")
def pool_fixture(enduring):
    """A pool with license codes bound to its key. Two applications may share a seat of sim.

    The products mesh, solve and gui are paid with units.
    """
    name = enduring.leader()
    bound = {"count": 100, "pool_key": license_request(enduring, name)["pool_key"]}
    about = {"version": "2026", "expires": LAST_DAY, "options": {"edition": "pro"}}
    cad = make_code(enduring.vendor, feature="cad", **about, **bound)
    shared = {"share": "user,host", "share_limit": "2"}
    sim = make_code(enduring.vendor, feature="sim", options=shared, **bound)
    units = make_code(enduring.vendor, feature="units", **bound)
    priced = {"paid_with": "units", "pool_key": bound["pool_key"]}
    mesh = make_code(enduring.vendor, feature="mesh", price=21, **priced)
    solve = make_code(enduring.vendor, feature="solve", price="1:5,4:8", count=4, **priced)
    gui = make_code(enduring.vendor, feature="gui", price=7, level="user,host", **priced)
    install(enduring, cad, sim, units, mesh, solve, gui, sequence=99, at=name)
    return enduring


@pytest.fixture(name="python")
def python_fixture(pool, tmp_path, monkeypatch):
    """A Python client on the same machine."""
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    with Client(list(pool.urls.values()), pool.client) as client:
        yield client


@pytest.fixture(name="near")
def near_fixture(pool, claims):
    """A factory that starts a C test program that can reach the pool."""
    return lambda **more: claims(list(pool.urls.values()), token=pool.client, **more)


def edit_saved_seat(id, later_s=0.0, moment=None, **ticket):
    """Rewrite an offline seat's file, for example to simulate the passage of time."""
    files = SavedSeats()
    saved = files.read(id)
    saved.asked_s -= later_s
    saved.moment, saved.ticket = (
        replace(saved.moment, **moment or {}),
        replace(saved.ticket, **ticket),
    )
    files.save(saved)


def test_several_features_are_proved_by_one_of_several_keys(pool, near):
    others = public_text(generate().public)
    assert near(vendor_key=others).take("cad,sim=2").code == NOT_PROVED
    program = near(vendor_key=others)
    program.do("set", "vendor_key", public_text(pool.vendor.public).replace("\n", " "))
    granted = program.take("sim=2,cad")
    assert granted.held
    assert granted.server in pool.names
    assert granted.license_days in (399, 400), "midnight may have passed"
    about = [program.text(name, "cad") for name in ("version", "expires", "option.edition")]
    assert about == ["2026", str(LAST_DAY), "pro"]
    program.close()
    wait_for(lambda: pool.feature(pool.leader(), "sim")["in_use"] == 0)


def test_products_and_alternatives_are_proved_and_report_their_price(pool, near):
    program = near(vendor_key=public_text(pool.vendor.public))
    assert program.take("solve=4,cad,gui").held
    paid = [program.paid(feature) for feature in ("solve", "cad", "gui")]
    assert paid == [("units", 8), None, ("units", 7)]
    assert program.take("gui", seat=1).held
    assert program.paid(seat=1) == ("units", 0), "it is leveled with the first"
    assert program.take_any("solve", "missing,mesh,cad", seat=2, count=2).held, "solve has a cap"
    assert (program.text("feature", seat=2), program.paid(seat=2)) == ("mesh", ("units", 42))
    program.close()
    wait_for(lambda: pool.feature(pool.leader(), "units")["in_use"] == 0)


def test_an_offline_product_is_used_unless_the_pool_has_a_preferred_feature(
    pool, python, near, claims
):
    key = public_text(pool.vendor.public)
    online, away = near(vendor_key=key), claims([], vendor_key=key)
    assert online.take_offline("mesh", count=2).code == 0
    assert online.take_any("missing", "cad,mesh", seat=1).held
    assert (online.text("feature", seat=1), online.paid(seat=1)) == ("cad", None)
    assert online.take_any("missing", "mesh,cad", wait_ms=-1).server == ""
    assert away.take_any("cad", "mesh").held
    for program in (online, away):
        assert (program.text("feature"), program.paid()) == ("mesh", ("units", 42))
        program.do("checkin", 0)
    assert online.take_offline("mesh", count=2).code == 0, "a renewal"
    with python.checkout("mesh") as seat:
        assert (seat.paid.feature, seat.paid.count) == ("units", 42)
    assert online.return_offline("mesh").code == 0


def test_an_offline_seat_is_used_without_servers_by_one_program_at_a_time(pool, python, claims):
    taken = python.take_offline("cad", days=2)
    program = claims([], vendor_key=public_text(pool.vendor.public))
    granted = program.take(version="2025 SP1")
    assert (granted.event, granted.held, granted.server) == (GRANTED, 1, "")
    assert 2 * DAY_S - 240 < granted.left_ms / 1000 <= 2 * DAY_S
    assert (program.text("id"), program.text("option.edition")) == (taken.id, "pro")
    ends = [datetime.fromisoformat(end) for end in (program.text("until"), taken.until)]
    assert abs((ends[0] - ends[1]).total_seconds()) <= 1
    assert "other programs on this machine are using too many of its 1" in claims([]).take().text
    with pytest.raises(InvalidRequest, match="a program on this machine is still using the seat"):
        python.return_offline("cad")
    with Client([]) as alone:
        with pytest.raises(PoolUnavailable, match="are using too many"):
            alone.checkout("cad")
        program.do("checkin", 0)
        with alone.checkout("cad"):
            assert "are using too many" in program.take().text
    assert "it is for version 2026, not 2027" in program.take(version="2027").text
    assert not program.take("cad,sim").held
    assert program.take().held, "the failed request for both features left no seat held"


def test_an_offline_seat_is_counted_in_a_read_only_sandbox(near, python, claims, tmp_path):
    read_only = 'mount --bind -o ro "$0" "$0" && exec "$@"'
    sandbox = ["unshare", "--map-root-user", "--mount", "sh", "-c", read_only, str(tmp_path)]
    if not shutil.which("unshare") or subprocess.run([*sandbox, "true"]).returncode:
        pytest.skip("needs a private mount namespace")
    outside = near()
    assert outside.take_offline("sim").code == 0  # Two programs may share it.
    environ = os.environ | {"LICRAFT_SERVERS": ""}
    with closing(EventDriver([*sandbox, *outside.process.args], environ)) as inside:
        assert inside.do("set", "servers", "") == "0"
        assert [inside.take("sim", seat).held for seat in range(2)] == [1, 1]
        assert "are using too many" in claims([]).take("sim").text


def test_applications_share_an_offline_seat_as_the_license_allows(python, claims, near):
    python.take_offline("sim")
    assert [claims([]).take("sim").held for _ in range(3)] == [1, 1, 0]
    assert near().take("sim").server, "the client falls back to the pool"


@pytest.mark.parametrize(
    ("changed", "fault"),
    [
        ({"machine": ["000000", "111111"]}, "it was checked out on another machine"),
        ({"later_s": 2 * DAY_S}, "it expired on 20"),
        (
            {"moment": {"boot": "another", "seen_s": time.time() + DAY_S}},
            "earlier than a time it showed before",
        ),
    ],
)
def test_offline_seat_is_refused_on_another_machine_or_at_a_wrong_time(
    python, claims, changed, fault
):
    edit_saved_seat(python.take_offline("cad", days=2).id, **changed)
    assert fault in claims([]).take().text


def test_damaged_copied_or_checked_in_seat_file_is_not_used(python, claims, tmp_path):
    file = tmp_path / "offline" / f"{python.take_offline('cad').id}.seat"
    content, program = file.read_bytes(), claims([])
    file.write_bytes(content.replace(b'"count":1', b'"count":9'))
    assert "its file is damaged" in program.take().text
    file.write_bytes(content)
    python.return_offline("cad")
    file.write_bytes(content)
    assert "it was given back" in program.take().text
    file.rename(file.with_stem("copy"))
    assert "its file is a copy" in program.take().text


def test_with_a_vendor_key_only_the_signed_ticket_is_trusted(pool, python, claims):
    id = python.take_offline("cad", days=1).id
    edit_saved_seat(id, count=5, until=2**32)
    assert "does not prove" in claims([], vendor_key=public_text(generate().public)).take().text
    program = claims([], vendor_key=public_text(pool.vendor.public))
    assert "too many of its 1" in program.take(count=2).text
    assert 0 < program.take().left_ms <= DAY_S * 1000


def test_restoring_a_backup_does_not_revive_a_checked_in_seat(python, near, tmp_path):
    here, backup = tmp_path / "offline", tmp_path / "backup"

    def offline_after_a_restore():
        shutil.rmtree(here)
        shutil.copytree(backup, here)
        program = near()
        granted = program.take()
        program.close()
        assert granted.held
        return not granted.server

    id = python.take_offline("cad").id
    shutil.copytree(here, backup)
    assert offline_after_a_restore()
    assert (SavedSeats().look(id).fault, SavedSeats().look(id).old) == ("", False)
    python.return_offline("cad")
    assert not offline_after_a_restore()
    assert (here / f"{id}.returned").exists()


def test_offline_seat_in_use_is_renewed_when_the_pool_is_reachable(pool, python, near):
    id, key = python.take_offline("cad", days=2).id, public_text(pool.vendor.public)
    edit_saved_seat(id, later_s=DAY_S)
    program = near(vendor_key=key)
    assert program.take().held
    wait_for(lambda: program.held().left_ms > 1.9 * DAY_S * 1000)
    program.close()
    with Client([], vendor_key=key) as alone, alone.checkout("cad") as seat:
        assert seat.remaining > 1.9 * DAY_S, "Python reads the file that C has written"


def test_renewal_period_starts_when_the_request_is_sent(python, claims):
    taken, slow = python.take_offline("cad", days=2), FakePool(1)
    edit_saved_seat(taken.id, later_s=DAY_S)
    answer = Reply(200, {"ticket": taken.ticket}, after_s=0.8)
    slow.members[0].always[f"/v1/offline/{taken.id}/renewal"] = answer
    try:
        program = claims(slow.urls)
        assert program.take().held
        wait_for(lambda: program.held().left_ms > DAY_S * 1000)
        assert program.held().left_ms < 2 * DAY_S * 1000 - 750
    finally:
        slow.close()


def test_elapsed_time_is_saved_and_expiry_is_reported(python, claims, tmp_path):
    id = python.take_offline("cad", days=2).id
    edit_saved_seat(id, later_s=2 * DAY_S - 600)
    file = tmp_path / "offline" / f"{id}.seat"
    before = json.loads(file.read_text().splitlines()[0])["moment"]["seen_s"]
    program = claims([])
    assert program.take().text.startswith("the offline seat of cad expires on 20")
    wait_for(lambda: SavedSeats().read(id).moment.seen_s > before)
    program.close()
    program = claims([])
    edit_saved_seat(id, later_s=SavedSeats().look(id).saved.left_s - 3)
    program.request()
    assert program.until(ENDED) == [GRANTED, WARNING, ENDED]
    assert "the offline period has expired" in program.held().text
    assert SavedSeats().look(id).saved.left_s < 0.1


def test_a_renewal_by_another_program_reaches_a_seat_in_use(python, claims):
    id = python.take_offline("cad", days=2).id
    edit_saved_seat(id, later_s=2 * DAY_S - 20)
    program = claims([])
    program.request()
    assert program.until(WARNING) == [GRANTED, WARNING]
    python.renew_offline("cad")
    assert program.next().event == RESUMED


def test_a_renewal_without_the_required_options_does_not_extend_a_seat_in_use(python, claims):
    id = python.take_offline("cad", days=2).id
    program = claims([])
    edit_saved_seat(id, later_s=SavedSeats().look(id).saved.left_s - 6)
    assert program.take(options="edition=pro").held
    edit_saved_seat(id, later_s=-DAY_S, options={"edition": "basic"})
    assert program.until(ENDED) == [GRANTED, WARNING, ENDED]


@pytest.fixture(name="scripted")
def scripted_fixture():
    pool = FakePool(1)
    yield pool.members[0]
    pool.close()


def offline_ids(python):
    return {seat.id for seat in python.offline()}


def file_endings(tmp_path):
    return sorted({file.suffix for file in (tmp_path / "offline").glob("*")} - {".lock"})


def test_python_uses_and_returns_a_seat_that_c_took(pool, python, near, tmp_path):
    key = public_text(pool.vendor.public)
    taken = near(vendor_key=key).take_offline("cad", 2, DAY_S, "2025", "edition=pro")
    assert (taken.event, taken.code) == (GRANTED, 0), taken.text
    assert taken.text.startswith("cad: 2 checked out for offline use until 20")
    assert 0.9 * DAY_S < taken.left_ms / 1000 <= DAY_S
    (saved,) = SavedSeats().all()
    assert (saved.fault, saved.old, file_endings(tmp_path)) == ("", False, [".held", ".seat"])
    with Client([], vendor_key=key) as alone, alone.checkout("cad", count=2):
        assert "is still using the seat" in near().return_offline().text
    python.return_offline("cad")
    wait_for(lambda: saved.id not in offline_ids(python))


def test_c_renews_and_returns_a_seat_that_python_took(python, near, claims, tmp_path):
    id, program = python.take_offline("cad", days=1).id, near()
    assert program.take_offline(seconds=3 * DAY_S).left_ms > 2.9 * DAY_S * 1000
    assert [seat.id for seat in SavedSeats().all()] == [id]
    assert "return that checkout first" in program.take_offline(count=2).text
    assert "return that checkout first" in program.take_offline(options="edition=basic").text
    assert "does not have the option edition=basic" in claims([]).take(options="edition=basic").text
    assert program.take(options="edition=pro").server == ""
    assert program.return_offline().code == INVALID, "this program is using the seat"
    program.do("checkin", 0)
    shutil.copy(tmp_path / "offline" / f"{id}.seat", tmp_path / "backup")
    assert program.return_offline()[:2] == (ENDED, 0)
    wait_for(lambda: id not in offline_ids(python))
    assert program.return_offline().text == "cad: this machine has no such seat offline"
    shutil.copy(tmp_path / "backup", tmp_path / "offline" / f"{id}.seat")
    assert "it was given back" in claims([]).take().text


def test_seats_that_cannot_be_used_do_not_stay_checked_out(python, near, tmp_path):
    before = offline_ids(python)
    assert near(vendor_key=public_text(generate().public)).take_offline().code == NOT_PROVED
    program = near()
    assert program.take_offline(options="edition=basic").code == NOT_LICENSED
    assert program.take_offline(seconds=100 * DAY_S).code == DENIED
    assert file_endings(tmp_path) == []
    wait_for(lambda: offline_ids(python) <= before)


def test_invalid_arguments_are_reported(near, claims, tmp_path):
    program = near()
    for arguments, fault in [
        ({"feature": ""}, "no feature was specified"),
        ({"count": 101}, "count: expected 1 to 100"),
        ({"seconds": -1}, "seconds: expected 0 to"),
        ({"options": "pro"}, "options: expected NAME=VALUE, found pro"),
    ]:
        refused = program.take_offline(**arguments)
        assert (refused.event, refused.code, fault in refused.text) == (REFUSED, INVALID, True)
    assert "no license server is configured" in claims([]).take_offline().text
    (tmp_path / "file").touch()
    assert "cannot save" in near(LICRAFT_OFFLINE=str(tmp_path / "file/below")).take_offline().text
    program.do("close")
    assert "the client is closed" in program.return_offline().text


def test_seats_of_another_machine_are_not_returned(python, near):
    edit_saved_seat(python.take_offline("cad").id, machine=["000000", "111111"])
    assert near().return_offline().code == INVALID


def test_seats_stay_usable_if_the_return_did_not_reach_their_pool(python, claims, scripted):
    id, program = python.take_offline("cad").id, claims([scripted.url])
    other_pool = {
        "type": "urn:licraft:problem:not_found",
        "code": "not_found",
        "detail": "not here",
    }
    scripted.always[f"/v1/offline/{id}/return"] = Reply(404, other_pool)
    assert program.return_offline().text == "cad was not returned: not here"
    scripted.stop()
    assert program.return_offline().code == UNAVAILABLE
    saved = SavedSeats().look(id)
    assert (saved.fault, saved.old) == ("", False)


@pytest.mark.parametrize("step", [Lose(), Reply(503, {"code": "no_quorum", "detail": "timeout"})])
def test_an_unconfirmed_return_disables_the_seats_and_can_be_repeated(
    python, near, claims, scripted, tmp_path, step
):
    id = python.take_offline("cad").id
    scripted.always[f"/v1/offline/{id}/return"] = step
    python.close()  # It would complete the return in the background.
    assert "has not confirmed the return" in claims([scripted.url]).return_offline().text
    assert file_endings(tmp_path) == [".returning"]
    assert near().return_offline().code == 0
    assert file_endings(tmp_path) == [".returned"]


def test_seats_from_a_lost_response_are_returned_by_the_next_call(
    pool, python, near, claims, scripted, tmp_path
):
    scripted.always["/v1/pool"] = Reply(200, {"pool_key": python.pool().pool_key})
    scripted.always["/v1/offline"] = Lose()
    assert claims([scripted.url]).take_offline().code == UNAVAILABLE
    (asked,) = SavedSeats().asked()
    sent = {
        name: value for name, value in scripted.calls("/v1/offline")[0].items() if name[0] != "_"
    }
    assert pool.ask(pool.leader(), "POST", "/v1/offline", sent).status == 201
    assert near().take_offline("sim").code == 0
    assert file_endings(tmp_path) == [".held", ".seat"]
    wait_for(lambda: asked.ticket.id not in offline_ids(python))


def test_a_seat_whose_code_has_expired_ends_although_the_pool_renews_it(pool, near):
    program = near(vendor_key=public_text(pool.vendor.public))
    assert program.take().held
    program.do("days", 800)
    assert program.until(ENDED) == [GRANTED, ENDED]
    assert f"its license expired on {LAST_DAY}" in program.held().text
    assert program.take(seat=1).code == NOT_PROVED


def test_a_late_renewal_undoes_neither_a_longer_one_nor_a_return(python, claims, scripted):
    taken, files = python.take_offline("cad", days=1), SavedSeats()
    meanwhile = [lambda: python.renew_offline("cad", 9), lambda: python.return_offline("cad")]

    def respond_late(_):
        meanwhile.pop(0)()
        return {"ticket": taken.ticket}

    scripted.always["/v1/pool"] = Reply(200, {"pool_key": python.pool().pool_key})
    scripted.always[f"/v1/offline/{taken.id}/renewal"] = Reply(200, respond_late)
    program = claims([scripted.url])
    assert program.take_offline().code == 0
    assert files.read(taken.id).length_s > 8 * DAY_S
    assert "it was given back" in program.take_offline().text
    assert files.all() == []


def test_a_failed_return_keeps_a_renewal_that_arrived_meanwhile(python, claims, scripted):
    files = SavedSeats()
    saved = files.read(python.take_offline("cad", days=1).id)
    longer = replace(saved.ticket, until=saved.ticket.until + DAY_S)

    def refuse_late(_):
        files.keep(replace(saved, ticket=longer))
        return {"type": "urn:licraft:problem:not_found", "code": "not_found", "detail": "not here"}

    scripted.always[f"/v1/offline/{longer.id}/return"] = Reply(404, refuse_late)
    assert "was not returned" in claims([scripted.url]).return_offline().text
    assert [(seat.saved.ticket, seat.fault, seat.old) for seat in files.all()] == [
        (longer, "", False)
    ]


def test_the_time_is_not_saved_while_python_changes_the_files(python, claims):
    id, files, program = python.take_offline("cad").id, SavedSeats(), claims([])
    before = files.read(id)
    with files.lock():
        assert program.take().held
        for _ in range(2):
            program.next(wait_ms=200)
        assert files.read(id) == before
