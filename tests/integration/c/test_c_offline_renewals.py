"""The C client, the Python client and the commands agree about offline seats across renewals."""

import json
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from support.real.bound_licenses import install

from licraft.client import Client, ClientError
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.ticket import Ticket, sign_ticket
from licraft.offline.trusted_time import TrustedTime
from licraft.server.consensus.pool_key import PoolKey

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

DAY_S = 86_400
PRO = {"edition": "pro"}
VENDOR = generate()
POOL_KEY = PoolKey("ab" * 32)


@pytest.fixture(name="kind")
def kind_fixture(tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    return "memory"


def sell(first=3, last=300, key=VENDOR, **terms):
    starts, expires = (datetime.now(UTC).date() + timedelta(days=day) for day in (first, last))
    usual = {"feature": "cad", "version": "2027", "options": PRO, "pool_key": POOL_KEY.public}
    return make_code(key, count=2, starts=starts, expires=expires, **usual | terms)


def save_seat(renewals):
    """Save a seat for 21 days, whatever its codes allow. The first expires on day 2."""
    files = SavedSeats()
    moment = TrustedTime.from_wall_clock(files.clock)
    now_s = int(moment.seen_s)
    ticket = Ticket(
        *("lap7", "cad", 1, "acme", POOL_KEY.public, "secret", files.machine),
        taken=now_s,
        until=now_s + 21 * DAY_S,
        version="2027",
        options=PRO,
        code=sell(0, 2),
    )
    files.keep(SavedSeat(ticket, now_s, moment, sign_ticket(ticket, POOL_KEY.sign, None, renewals)))


def try_both_clients(claims, day, vendor=VENDOR, version="2027", count=1):
    """Return whether the C and the Python client accept this machine's seat on a day."""
    key = public_text(vendor.public)
    program = claims([], vendor_key=key)
    program.do("days", day)
    in_c = bool(program.take(count=count, version=version, options="edition=pro").held)
    program.close()
    now = datetime.now(UTC) + timedelta(days=day)
    with (
        patch("licraft.client.proofs.proof.utc_now", lambda: now),
        Client([], vendor_key=key) as client,
    ):
        try:
            with client.checkout("cad", count=count, version=version, options=PRO):
                return in_c, True
        except ClientError:
            return in_c, False


@pytest.mark.parametrize(
    ("renewals", "asked", "is_accepted"),
    [
        ([{}], {}, True),
        ([{"last": 5}, {"first": 6, "last": 14}, {"first": 15}], {}, True),
        ([{"version": "2028", "options": PRO | {"offline": "60d"}}], {}, True),
        ([], {}, False),
        ([{"last": 7}], {}, False),
        ([{"first": 14}], {}, False),
        ([{"key": generate()}], {}, False),
        ([{"pool_key": None}], {}, False),
        ([{"feature": "sim"}], {}, False),
        ([{"version": "2026"}], {}, False),
        ([{"options": {"edition": "basic"}}], {}, False),
        ([{"options": PRO | {"offline": "14d"}}], {}, False),
        ([{"version": "2028"}], {"version": "2028"}, False),
        ([{"options": PRO | {"share": "user"}}], {"count": 2}, False),
    ],
)
def test_both_clients_accept_only_what_the_vendor_signed(claims, renewals, asked, is_accepted):
    save_seat([sell(**each) for each in renewals])
    assert try_both_clients(claims, 0) == (True, True)
    assert try_both_clients(claims, 10, **asked) == (is_accepted, is_accepted)


def test_a_shortened_seat_has_a_reason_and_regains_its_duration(make_pool, claims, tmp_path):
    pool = make_pool(servers=1)
    urls = list(pool.urls.values())
    own = {"key": pool.vendor, "pool_key": pool.get("alpha", "/v1/pool")["pool_key"]}

    def run(*words):
        return pool.licraft("offline", *words, LICRAFT_OFFLINE=str(tmp_path / "offline"))

    install(pool, old := sell(0, 2, **own), sequence=1, at="alpha")
    program = claims(urls, token=pool.client, vendor_key=public_text(pool.vendor.public))
    report = program.take_offline(seconds=21 * DAY_S)
    with Client(urls, pool.client) as client:
        reason = client.renew_offline("cad").shortened
    assert "no installed renewal" in reason
    assert report.text.endswith(reason)
    assert (program.take().held, program.text("shortened")) == (1, reason)
    program.do("checkin", 0)
    assert reason in run("list").stderr
    assert reason in run("answer", run("request", "cad").stdout).stderr

    install(pool, old, sell(**own), sequence=2, at="alpha")
    report = program.take_offline()
    assert round(report.left_ms / 1000 / DAY_S) == 21
    (listed,) = json.loads(run("list", "--json").stdout)
    assert "shortened" not in listed
    assert listed["older_clients_until"] in report.text
    assert try_both_clients(claims, 20, pool.vendor) == (True, True)
