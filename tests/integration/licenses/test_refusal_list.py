"""The Python and the C client refuse the codes and pool keys that their `vendor.pub` lists."""

import hashlib
import json
import time
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import ENDED
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.client_responses import CHECKOUTS, SigningServer, encode
from support.polling import wait_for
from support.real.bound_licenses import install, license_request
from support.runner.dates import today

from licraft.client import Client
from licraft.errors import LicraftError
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.ticket import Ticket, sign_ticket
from licraft.offline.trusted_time import TrustedTime

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

ASK = ": ask your license administrator or the vendor for a current license"
CANCELED = f"its license code was canceled by the vendor{ASK}"
WITHDRAWN = f"its license code is for a pool key that the vendor has withdrawn{ASK}"
OTHERS = "".join(f"Refuse: {number:016x}\n" for number in range(1000))
CASES = [
    # The list, where `{day[3]}` is in three days; then the error, or the days of 100 that are left.
    (OTHERS, 100),
    ("Refuse: {code}\n", CANCELED),
    (OTHERS + "> Refuse:\n{code}\n", CANCELED),
    ("Refuse: {pool}\n", WITHDRAWN),
    ("Refuse: {code}:{day[3]}\n", 3),
    ("Refuse: {code}:{day[200]}\n", 100),
    ("Refuse: {code}:{day[-1]}\n", 0),
    ("Refuse: {code}:{day[-2]}\n", CANCELED),
    ("Refuse: {code}:{day[9]}\nRefuse: {code}:{day[3]}\nRefuse: {code}:{day[5]}\n", 3),
    ("Refuse: {code}:{day[3]}\nRefuse: {pool}\n", WITHDRAWN),
]


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def entry_of(code: str) -> str:
    return digest(code.rpartition(".")[0])


class Days:
    def __getitem__(self, days):
        return today() + timedelta(int(days))


@pytest.fixture(name="kind")
def kind_fixture():
    return "memory"


@pytest.fixture(name="signer")
def signer_fixture(tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    signer = SigningServer()
    signer.code = signer.make_code(expires=today() + timedelta(100))
    yield signer
    signer.pool.close()


def run_both_clients(claims, urls, key, feature="cad", **settings) -> list[int | str | None]:
    """Return each client's days left, or its error."""
    program = claims(urls, vendor_key=key, **settings)
    taken = program.take(feature)
    program.close()
    results = [taken.license_days if taken.held else taken.text]
    try:
        with Client(urls, vendor_key=key, **settings) as client, client.checkout(feature) as seat:
            return [*results, seat.expires_in_days]
    except LicraftError as error:
        return [*results, str(error)]


def save_offline_seat(signer):
    files, taken = SavedSeats(), int(time.time())
    about = "abcd", "cad", 1, "main", signer.pool_key, "secret", files.machine
    ticket = Ticket(*about, taken, taken + 86_400, code=signer.code)
    moment = TrustedTime.from_wall_clock(files.clock)
    files.keep(SavedSeat(ticket, moment.seen_s, moment, sign_ticket(ticket, signer.sign)))


def delegate_to_site(signer):
    content = json.dumps({"key": signer.pool_key}).encode()
    signed = f"SITE1.{encode(content)}"
    link, prove = f"{signed}.{signer.sign(signed.encode())}", signer._prove
    signer._prove = lambda *given, **more: prove(*given, **more) | {"site": link}


@pytest.mark.parametrize("holder", ["proof", "site", "units", "offline"])
def test_table(holder, signer, claims):
    listed = signer.code
    if holder == "site":
        delegate_to_site(signer)
    elif holder == "units":
        signer.sell_product({}, {"expires": today() + timedelta(100)})
        listed = signer.units_code
    elif holder == "offline":
        save_offline_seat(signer)
    urls = [] if holder == "offline" else signer.pool.urls
    keys = public_text(generate().public), public_text(signer.vendor.public)
    for lines, expected in CASES:
        text = lines.format(code=entry_of(listed), pool=digest(signer.pool_key), day=Days())
        for result in run_both_clients(claims, urls, text + "".join(keys)):
            is_right = expected in str(result) if isinstance(expected, str) else result == expected
            assert is_right, (lines[-80:], result)


def test_another_spelling_of_the_signature_is_refused_too(signer, claims):
    key = f"Refuse: {entry_of(signer.code)}\n{public_text(signer.vendor.public)}"
    signer.code = signer.code[:-1] + chr(ord(signer.code[-1]) + 1)
    for result in run_both_clients(claims, signer.pool.urls, key):
        assert CANCELED in result


@pytest.mark.parametrize("entry", ["", "0123", "0123456789ABCDEF", "0123456789abcdef:2027-02-30"])
def test_a_damaged_entry_is_an_error(entry, signer, claims):
    key = f"{public_text(signer.vendor.public)}Refuse: {entry}\n"
    expected = f"vendor_key: the line `Refuse: {entry}` is damaged"
    assert run_both_clients(claims, signer.pool.urls, key) == [expected] * 2


def test_a_server_that_always_shows_the_canceled_code_is_asked_twice(signer, claims):
    entry = entry_of(signer.code)
    run_both_clients(
        claims, signer.pool.urls, f"Refuse: {entry}\n{public_text(signer.vendor.public)}"
    )
    nonces = [request["nonce"] for request in signer.server.calls(CHECKOUTS)]
    assert [nonce.endswith(f",{entry[:6]}") for nonce in nonces] == [False, True] * 2
    wait_for(lambda: len(signer.server.calls("/v1/checkins")) == 4)


def test_a_running_program_ends_after_the_last_day_and_the_grace_period(signer, claims):
    last_day = today() + timedelta(3)
    key = f"Refuse: {entry_of(signer.code)}:{last_day}\n{public_text(signer.vendor.public)}"
    program = claims(signer.pool.urls, vendor_key=key)
    assert program.take().held
    program.do("days", 12)
    assert program.until(ENDED)[-1] == ENDED
    assert f"its license expired on {last_day}" in program.held().text


def test_a_real_pool_proves_the_valid_code_beside_canceled_ones(enduring, claims, tmp_path):
    at = enduring.leader()
    bound = {"feature": "cad", "pool_key": license_request(enduring, at)["pool_key"]}
    valid = make_code(enduring.vendor, count=1, expires=today() + timedelta(30), **bound)
    canceled = [
        make_code(enduring.vendor, count=5, expires=today() + timedelta(days), **bound)
        for days in (30, 300)
    ]
    install(enduring, valid, *canceled, sequence=99, at=at)
    lines = "".join(f"Refuse: {entry_of(code)}\n" for code in canceled)
    urls, key = list(enduring.urls.values()), lines + public_text(enduring.vendor.public)
    assert run_both_clients(claims, urls, key, token=enduring.client) == [30, 30]

    file = tmp_path / "vendor.pub"
    file.write_text(OTHERS * 5 + key)
    with Client(urls, enduring.client, vendor_key=file) as client, client.checkout("cad", id="job"):
        for result in run_both_clients(claims, urls, key, token=enduring.client):
            assert "seat" in result, "the valid code has only one"
