"""Node-locked and trial licenses in the C client, which must behave like the Python client."""

import json
import os
import quopri
import socket
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from integration.helpers.c_event_driver import (
    ENDED,
    GRANTED,
    INVALID,
    LOST,
    NO_SEATS,
    NOT_LICENSED,
    NOT_PROVED,
    RESUMED,
    WARNING,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_programs import CProgram
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.client_fakes import Hang
from integration.helpers.client_responses import CHECKIN, GRANT, SigningServer, encode, problem
from support.polling import wait_for
from support.runner.dates import today

from licraft.client import Client, NotLicensed, machine_id
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline import trial_clock
from licraft.offline.machine_id import format_machine_id
from licraft.offline.trial_clock import DAY_S, TrialRecord, parse_record

pytestmark = pytest.mark.gate

HERE, ELSEWHERE = machine_id(), format_machine_id([("system", b"other")])
ADVICE = f". Send the vendor this machine ID: {HERE}"


def day(offset: int):
    return today() + timedelta(days=offset)


class Customer:
    """A vendor's key and pool, and the license file and trial records of this machine."""

    def __init__(self, folder: Path, claims):
        self.signer, self.file = SigningServer(), folder / "cad.lic"
        self.key = self.signer.vendor
        self.public = public_text(self.key.public)
        name = trial_clock.record_name(self.key.public.fingerprint, "trial-1", HERE)
        self.records = [Path(path) for path in trial_clock.record_paths(name)]
        self.programs, self._claims = [], claims

    def locked(self, **terms):
        return make_code(self.key, **{"feature": "cad", "machine": HERE, "id": "order-1"} | terms)

    def trial(self, **terms):
        return make_code(self.key, **{"feature": "cad", "trial_days": 14, "id": "trial-1"} | terms)

    def sign(self, **fields):
        """Sign a payload that `make_code` would refuse."""
        payload = {"feature": "cad", "machine": HERE, "id": "order-1"} | fields
        signed = f"LIC1.{encode(json.dumps(payload).encode())}"
        return f"{signed}.{encode(self.key.sign(signed.encode()))}"

    def save(self, content):
        """Replace the file atomically, because a running program may read it at any time."""
        new = self.file.with_suffix(".new")
        new.write_bytes(content.encode() if isinstance(content, str) else content)
        new.replace(self.file)

    def use_up_trial(self, left_s):
        now, used_s = trial_clock.read_clocks(), 14 * DAY_S - left_s
        record = TrialRecord(now.wall_s - used_s, used_s, now.steady_s, now.boot)
        self.records[1].write_bytes(record.encode())

    def start(self, urls=(), **settings):
        self.programs.append(self._claims(list(urls), vendor_key=self.public, **settings))
        return self.programs[-1]

    def refusal_in_python(self, count=1, version=None, options=None):
        required = dict([options.split("=")]) if options else None
        with Client(vendor_key=self.public) as client, pytest.raises(NotLicensed) as raised:
            client.checkout("cad", count, version=version, options=required)
        return str(raised.value)


@pytest.fixture(name="kind", params=["memory", pytest.param("threads", marks=pytest.mark.soak)])
def kind_fixture(request):
    return request.param


@pytest.fixture(name="customer")
def customer_fixture(tmp_path, monkeypatch, claims):
    for variable in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "LICRAFT_OFFLINE"):
        monkeypatch.setenv(variable, str(tmp_path / variable))
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)
    monkeypatch.setenv("LICRAFT_LICENSE", str(tmp_path / "cad.lic"))
    customer = Customer(tmp_path, claims)
    yield customer
    try:
        for program in customer.programs:
            program.close()
    finally:
        for record in [customer.records[0], *customer.records[0].parent.glob("*")]:
            Path(trial_clock.record_paths(record.name)[1]).unlink(missing_ok=True)
        customer.signer.pool.close()


def test_a_node_locked_checkout_opens_no_connection(customer):
    terms = {"version": "3.0", "options": {"edition": "pro"}, "expires": day(30)}
    older = customer.locked(id="older", expires=day(5))
    customer.save("\n".join([customer.trial(), older, customer.locked(**terms)]))
    with socket.create_server(("127.0.0.1", 0)) as server:
        program = customer.start([f"http://127.0.0.1:{server.getsockname()[1]}"])
        assert program.do("machine", 88) == f"{len(HERE)}\t{HERE}"
        report = program.take(version="2.1", count=50)
        assert (report.event, report.held, report.server) == (GRANTED, 1, "")
        assert report.license_days in (29, 30)
        names = ("model", "id", "version", "option.edition", "expires", "until")
        until = f"{terms['expires'] + timedelta(days=9)}T00:00:00Z"
        expected = ["node-locked", "order-1", "3.0", "pro", str(terms["expires"]), until]
        assert [program.text(name) for name in names] == expected
        assert program.do("checkin", 0) == "0"
        program.close()
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert not customer.records[0].exists(), "an unused trial does not start"


def wrap(code, prefix=""):
    return "".join(f"{prefix}{code[at : at + 60]}\r\n" for at in range(0, len(code), 60))


def test_a_file_works_as_people_save_it(customer):
    codes = (customer.locked(id=f"order-{number}") for number in range(100_000))
    code = next(code for code in codes if "--" in code and "---" not in code)
    program = customer.start()
    for seat, content in enumerate(
        [
            f"\ufeff{code}\r\n",
            f"Dear Ann,\n\n> Your license:\n{wrap(code, '> > ')}> Regards, Bob\n",
            quopri.encodestring(f"Grüße: {code} \n".encode()),
            wrap(code).replace("\r\n", "\r").replace("-", "\u2011\u200b"),
            code.replace("--", "\u2014"),
            f"Grüße\n{code}".replace("-", "\u2013").encode("cp1252"),
            *(
                f"\ufeff{wrap(code)}".replace("-", "\u2013").encode(encoding)
                for encoding in ("utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
            ),
            code.encode("utf-16-le"),
            f"{code[:90]}\n{code}".ljust(1024 * 1024),
        ]
    ):
        customer.save(content)
        assert program.take(seat=seat).text == "", content[:600]


def test_an_unusable_license_gets_the_same_message_as_in_python(customer):
    code, program = customer.locked(), customer.start()
    for content, request, words in [
        (code[:-20], {}, "is damaged: a license code in it is incomplete"),
        (code[:-20] + code[-20:][::-1], {}, "is damaged: a license code in it was changed"),
        ("Dear Ann", {}, "contains no license code"),
        (code.ljust(1024 * 1024 + 1), {}, "larger than 1024 KiB"),
        (customer.locked(expires=day(-2)), {}, "expired on"),
        (customer.locked(starts=day(3)), {}, "is not valid yet"),
        (customer.locked(machine=ELSEWHERE), {}, "is for another machine"),
        (customer.trial(machine=ELSEWHERE), {}, "is for another machine"),
        (make_code(generate(), feature="cad", machine=HERE), {}, "is from another vendor"),
        (customer.locked(feature="sim"), {}, "is for the feature sim"),
        (customer.locked(version="2"), {"version": "3"}, "is for version 2, not 3"),
        (code, {"options": "edition=pro"}, "does not have edition=pro"),
        (customer.locked(count=2), {"count": 3}, "at most 2, not 3"),
        (customer.signer.make_code(), {}, "is a pool's license"),
        (customer.sign(cores=4), {}, "needs a newer version of the program"),
        (customer.sign(pool="acme"), {}, "needs a newer version of the program"),
        (f"{code[:99]}\n{customer.locked(expires=day(-9))}", {}, f"expired on {day(-9)}; "),
    ]:
        customer.save(content)
        refused = program.take(**request)
        assert (refused.code, refused.text) == (NOT_LICENSED, customer.refusal_in_python(**request))
        assert words in refused.text
        assert ADVICE in refused.text
    customer.file.unlink()
    assert "cad.lic does not exist" in program.take().text
    os.mkfifo(customer.file)
    assert "not a regular file" in program.take().text


def test_licenses_are_found_in_directories_and_in_the_programs_setting(customer, tmp_path, claims):
    directory, program = (
        tmp_path / "XDG_CONFIG_HOME/licraft/licenses",
        customer.start(LICRAFT_LICENSE=""),
    )
    directory.mkdir(parents=True)
    (directory / "other.lic").write_text(make_code(generate(), feature="x", machine=HERE))
    (directory / "cad.bak").write_text(customer.locked())
    assert "cad.bak was skipped" in program.take().text
    (directory / "cad.bak").rename(directory / "CAD.LIC.txt")
    assert program.take(seat=1).held
    assert (program.text("until", seat=1), program.text("expires", seat=1)) == (None, None)
    assert program.do("set", "license", customer.locked(feature="sim")) == "0"
    assert program.take("sim").held
    customer.save(customer.locked(feature="cam"))
    assert customer.start(LICRAFT_LICENSE=f'none::"{tmp_path}" ').take("cam").held
    assert "used only by a program that sets `vendor_key`" in claims([]).take("cam").text
    refused = claims([], license=str(customer.file)).take("cam")
    assert (refused.code, refused.text[:27]) == (INVALID, "license: needs `vendor_key`")


def test_the_pool_grants_what_no_local_license_covers(customer):
    signer = customer.signer
    signer.code = signer.make_code()
    customer.save(customer.locked(feature="sim") + customer.locked(expires=day(-5)))
    program = customer.start(signer.pool.urls)
    assert program.take_any("cad", "cam,sim").held
    assert (program.text("feature"), signer.server.calls(GRANT)) == ("sim", [])
    for seat, features in enumerate(["sim,cad", "cad,sim"], 1):
        assert program.take(features, seat).held
        assert program.text("feature", seat=seat) == features[:3]
        models = [program.text("model", feature, seat) for feature in ("sim", "cad")]
        assert models == ["node-locked", "pool"]
        assert program.do("checkin", seat) == "0"
    assert len(signer.server.calls(CHECKIN)) == 2
    busy = problem(409, "no_seats")
    busy.body["detail"] = "all seats are in use " * 30
    signer.server.always[GRANT] = busy
    refused = program.take("sim,cad")
    assert (refused.code, refused.text[:20]) == (NO_SEATS, "all seats are in use")
    assert refused.text.endswith(f"cad.lic expired on {day(-5)}{ADVICE} (license ID: order-1)")


def test_a_bought_seat_comes_before_the_trial_which_remains_the_fallback(customer):
    signer = customer.signer
    signer.code = signer.make_code()
    customer.save(customer.trial())
    program = customer.start(signer.pool.urls)
    assert (program.take().held, program.text("model")) == (1, "pool")
    assert not customer.records[0].exists(), "an unused trial does not start"
    signer.server.always[GRANT] = problem(409, "no_seats")
    assert program.take("cad", 1, wait_ms=-1).held
    assert program.text("model", seat=1) == "trial"


def test_a_trial_does_not_wait_again_for_a_silent_pool(customer):
    signer = customer.signer
    signer.code = signer.make_code()
    customer.save(customer.trial())
    grant, signer.server.always[GRANT] = signer.server.always[GRANT], Hang()
    program = customer.start(signer.pool.urls)
    assert (program.take().held, program.text("model")) == (1, "trial")
    signer.server.always[GRANT] = grant
    assert (program.take(seat=1).held, program.text("model", seat=1)) == (1, "trial")
    customer.save("")
    assert program.take(seat=2, wait_ms=-1).held
    assert program.text("model", seat=2) == "pool"


def test_a_trial_is_shared_with_python_and_survives_a_clock_change(customer):
    customer.save(f"{customer.trial()}\n{customer.trial(feature='sim')}")
    with Client(vendor_key=customer.public) as client:
        client.checkout("cad")
    start_s = parse_record(customer.records[0].read_bytes()).start_s
    customer.records[0].write_text("damaged")
    program = customer.start()
    program.do("days", 10)
    report = program.take("sim")
    assert (program.text("model"), round(report.left_ms / 1000 / DAY_S)) == ("trial", 4)
    assert program.text("expires") == str(datetime.fromtimestamp(start_s + 14 * DAY_S, UTC).date())
    program.close()
    assert [parse_record(path.read_bytes()).start_s for path in customer.records] == [start_s] * 2
    program = customer.start()
    program.do("days", -3)
    refused = program.take()
    assert "the clock was set back" in refused.text
    program.do("days", 15)
    assert "is a 14-day trial that ended on" in program.take().text
    program.do("days", 0)
    assert program.take().license_days == 14  # The uptime proves that the date was wrong.


@pytest.mark.parametrize(
    ("uptime_s", "is_same_boot", "is_ended"),
    [(0, True, True), (10**12, True, False), (10**12, False, True)],
)
def test_uptime_counts_while_the_clock_stands_still(customer, uptime_s, is_same_boot, is_ended):
    now = trial_clock.read_clocks()
    used_s = 14 * DAY_S - 1
    boot = now.boot if is_same_boot else "earlier"
    customer.records[1].write_bytes(TrialRecord(now.wall_s, used_s, uptime_s, boot).encode())
    customer.save(customer.trial())
    assert ("has ended" in customer.start().take().text) == is_ended


def test_a_trial_starts_in_c_and_a_purchase_takes_over_from_it(customer):
    customer.save(customer.trial())
    program = customer.start()
    assert program.take().license_days == 14
    program.close()
    assert [path.stat().st_mode & 0o777 for path in customer.records] == [0o644] * 2
    assert abs(parse_record(customer.records[0].read_bytes()).start_s - time.time()) < 600
    customer.use_up_trial(left_s=1800)
    program = customer.start()
    program.request()
    assert program.until(WARNING) == [GRANTED, WARNING]
    assert program.held().text.startswith("the trial seat of cad expires on ")
    customer.save(customer.locked(expires=day(1), grace_days=0))
    assert program.until(RESUMED) == [RESUMED]
    assert program.text("model") == "node-locked"
    program.do("days", 4)
    assert program.until(ENDED)[-1] == ENDED
    ended = program.held()
    assert (ended.code, "the license has expired" in ended.text) == (LOST, True)
    assert ADVICE in ended.text


def test_the_blocking_api_needs_no_servers_and_reports_the_end_of_a_trial(
    customer, commands, tmp_path, monkeypatch
):
    monkeypatch.delenv("LICRAFT_LICENSE")
    (tmp_path / "vendor.pub").write_text(customer.public)
    customer.programs.append(program := CProgram(commands, [], key=tmp_path / "vendor.pub"))
    assert program.opened == "open 0"
    assert program.do("checkout 0 cad").startswith("checkout 3 no license for cad: no license file")
    customer.save(customer.trial())
    assert program.do(f"license 0 {customer.file}") == "license 0"
    # The trial may end before a busy machine gets to the checkout.
    for left_s in (2, 10, 60):
        customer.records[0].unlink(missing_ok=True)
        customer.use_up_trial(left_s)
        if program.do("checkout 0 cad") == "checkout 0":
            break
    else:
        pytest.fail("the trial was not granted")
    wait_for(lambda: program.do("valid 0") and program.lost, 90)
    assert program.lost == ["lost: the seat of cad was lost: the trial has ended"]


def test_a_false_date_for_one_program_does_not_revive_a_license(customer, monkeypatch):
    customer.save(customer.locked(expires=day(-5)))
    program = customer.start()
    for days, is_held in [(-30, True), (0, False), (-30, False)]:
        program.do("days", days)
        assert program.take().held == is_held
        program.do("checkin", 0)
    monkeypatch.setattr(trial_clock, "time", SimpleNamespace(time=lambda: time.time() - 30 * DAY_S))
    assert "the clock was set back" in customer.refusal_in_python()


def test_a_trial_that_an_earlier_release_ended_in_1970_runs_from_its_last_start(customer):
    customer.save(customer.trial())
    record = TrialRecord(60, int(time.time()) - 3 * DAY_S - 60, 0, "-").encode()
    customer.records[1].write_bytes(record)
    with Client(vendor_key=customer.public) as client:
        assert round(client.checkout("cad").remaining / DAY_S) == 11
    customer.records[0].unlink()
    customer.records[1].write_bytes(record)
    assert round(customer.start().take().left_ms / 1000 / DAY_S) == 11


def test_a_local_code_is_not_a_proof(customer):
    signer = customer.signer
    signer.code = customer.sign(pool_key=signer.pool_key)
    refused = customer.start(signer.pool.urls, LICRAFT_LICENSE="").take()
    assert (refused.code, "is a node-locked or trial code" in refused.text) == (NOT_PROVED, True)
