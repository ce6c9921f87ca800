"""A mock of Paddle sends webhooks to the receiver from 1.1's manual, behind the shipped nginx."""

import hmac
import json
import os
import socket
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from support.polling import wait_for
from support.real.activation import ActivationVendor
from support.real.activation_nginx import behind_nginx, has_ipv6_loopback
from support.runner.dates import today

from licraft.client import Client, NotLicensed, PoolUnavailable
from licraft.offline.saved_seats import SavedSeats

pytestmark = pytest.mark.gate

RECEIVER = Path(__file__).with_name("paddle-receiver-1.1.txt")
SECRET = "the destination's secret"
DAY_S = 86_400


def format_time(days):
    """Return noon, so many days from today, in Paddle's format."""
    return f"{today() + timedelta(days)}T00:00:00.123456Z"


def build_event(kind, day, **data):
    return {"event_type": kind, "occurred_at": format_time(day), "data": data}


def build_subscription(change, day):
    data = {"id": "sub_1", "customer_id": "ctm_1", "created_at": format_time(-40)}
    return build_event(f"subscription.{change}", day, **data)


def build_payment(id, day, last_day=None, origin="subscription_recurring"):
    """Without a last day, it is a one-time purchase."""
    data = {"id": id, "customer_id": "ctm_1", "subscription_id": None, "billing_period": None}
    if last_day is None:
        return build_event("transaction.completed", day, **data, origin="web")
    data["subscription_id"] = "sub_1"
    data["billing_period"] = {"starts_at": format_time(day), "ends_at": format_time(last_day)}
    return build_event("transaction.completed", day, **data, origin=origin)


def build_refund(payment, day, **changes):
    data = {"id": "adj_1", "action": "refund", "status": "approved", "type": "full"} | changes
    return build_event("adjustment.updated", day, **data, transaction_id=payment)


def build_history():
    """Return a subscription's events, by name."""
    return {
        "created": build_subscription("created", -40),
        "paid": build_payment("txn_1", -40, 10, origin="web"),
        "renewed": build_payment("txn_2", -9, 40),
        "renewal refunded": build_refund("txn_2", -8),
        "paused": build_subscription("paused", -7),
        "revived": build_payment("txn_3", -6, 24),
        "canceled": build_subscription("canceled", -5),
    }


def sign(body, secret=SECRET, age_s=0):
    now = int(time.time()) - age_s
    return f"ts={now};h1={hmac.digest(secret.encode(), b'%d:%b' % (now, body), 'sha256').hex()}"


def post(url, path, body, headers):
    """Return the status and the body of the response."""
    with closing(HTTPSConnection(urlsplit(url).netloc, timeout=30)) as connection:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()


class MockShop:
    def __init__(self, vendor, output):
        self._vendor, self._output = vendor, output

    def post(self, event, make_signature=sign):
        body = json.dumps(event).encode()
        headers = {"Content-Type": "application/json", "Paddle-Signature": make_signature(body)}
        return post(self._vendor.url, "/webhook", body, headers)[0]

    def send(self, *events):
        """Deliver each event twice, and retry failures after the others. Return their number."""
        pending, failures = [event for event in events for _ in range(2)], 0
        for _ in range(5):
            pending = [event for event in pending if self.post(event) != 200]
            failures += len(pending)
        assert pending == []
        return failures

    def read_key(self):
        """Return the only key that the receiver has given to the buyer."""
        ((customer, key),) = {tuple(line.split()) for line in self._output.read_text().splitlines()}
        assert customer == "ctm_1"
        return key


@contextmanager
def run_receiver(vendor, port, output):
    """Run the manual's text, with only its ports changed."""
    program, text = output.with_name("receiver.py"), RECEIVER.read_text()
    program.write_text(text.replace("7790", str(vendor.port)).replace("7791", str(port)))
    secrets = {"PADDLE_SECRET": SECRET, "SHOP_TOKEN": vendor.run("token").stdout.strip()}
    command = [sys.executable, "-S", program]  # It needs only the standard library.

    def is_listening():
        assert process.poll() is None, "the receiver has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        output.open("w") as file,
        subprocess.Popen(command, stdout=file, env=os.environ | secrets) as process,
    ):
        try:
            wait_for(is_listening, what="the receiver listens")
            yield
        finally:
            process.kill()


@pytest.fixture
def vendor(tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)
    return ActivationVendor(tmp_path / "vendor")


@pytest.fixture
def service():
    """Close this to stop the service early."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def shop(vendor, service, tmp_path, monkeypatch):
    with behind_nginx(vendor, tmp_path / "nginx", monkeypatch) as webhook_port:
        vendor.init()
        service.enter_context(vendor.serve())
        with run_receiver(vendor, webhook_port, tmp_path / "keys.txt"):
            yield MockShop(vendor, tmp_path / "keys.txt")


def activate(vendor, key):
    with Client(vendor_key=vendor.public) as client:
        client.activate("cad", key, vendor.url)


def run_application(vendor):
    """Return the days that are paid for, or None for a lifetime key."""
    with Client(vendor_key=vendor.public) as client, client.checkout("cad") as seat:
        return seat.expires_in_days


@contextmanager
def run_a_day_later(vendor):
    store = SavedSeats()
    (saved,) = (seat.saved for seat in store.all())
    saved.asked_s -= DAY_S
    store.save(saved)
    with Client(vendor_key=vendor.public) as client, client.checkout("cad") as seat:
        yield seat


def expect_paid_days(vendor, days):
    with run_a_day_later(vendor) as seat:
        wait_for(lambda: seat.expires_in_days == days, what="the seat shows the new last day")


def expect_stop(vendor, reason):
    with run_a_day_later(vendor) as seat:
        wait_for(lambda: not seat.valid, what="the seat is lost")
    with pytest.raises(NotLicensed, match=reason):
        run_application(vendor)


def list_sales(vendor):
    return json.loads(vendor.run("list --json").stdout)["sales"]


def test_an_application_follows_its_subscription(vendor, shop):
    history = build_history()
    assert shop.send(history["paid"], history["created"]) > 0
    activate(vendor, shop.read_key())
    assert run_application(vendor) == 10

    shop.send(history["renewed"], history["paid"])
    expect_paid_days(vendor, 40)
    shop.send(history["renewal refunded"], history["renewed"])
    expect_paid_days(vendor, 10)
    shop.send(history["paused"], history["paid"])
    expect_stop(vendor, "canceled")
    shop.send(history["revived"], history["paused"])
    assert run_application(vendor) == 24
    shop.send(history["canceled"], history["revived"], history["created"])
    expect_stop(vendor, "canceled")
    assert shop.read_key()


@pytest.mark.parametrize(
    ("last", "days"),
    [("renewed", 40), ("renewal refunded", 10), ("paused", 0), ("revived", 24), ("canceled", 0)],
)
def test_events_in_reverse_order_give_the_same_key(vendor, shop, last, days):
    history = build_history()
    events = list(history.values())[: list(history).index(last) + 1]
    assert shop.send(*reversed(events)) > 0
    if days:
        activate(vendor, shop.read_key())
        assert run_application(vendor) == days
    else:
        with pytest.raises(NotLicensed, match="canceled"):
            activate(vendor, shop.read_key())


def test_refunding_a_subscriptions_only_payment_ends_its_key(vendor, shop):
    history = build_history()
    shop.send(history["created"], history["paid"])
    activate(vendor, shop.read_key())
    shop.send(build_refund("txn_1", -1, action="chargeback"))
    expect_stop(vendor, "expired")


def test_only_a_full_approved_refund_ends_a_lifetime_key(vendor, shop):
    purchase = build_payment("txn_1", -3)
    shop.send(purchase)
    activate(vendor, shop.read_key())
    before = list_sales(vendor)
    ignored = [
        build_refund("txn_1", -2, type="partial"),
        build_refund("txn_1", -2, status="pending_approval"),
        build_refund("txn_1", -2, status="rejected"),
        build_refund("txn_1", -2, action="credit"),
        build_payment("txn_2", -2, 30, origin="subscription_payment_method_change"),
        build_payment("txn_3", -2, 30, origin="subscription_charge"),
        build_payment("txn_4", -2) | {"event_type": "transaction.payment_failed"},
        build_event("customer.updated", -2, id="ctm_1"),
    ]
    assert shop.send(*ignored) == 0
    assert list_sales(vendor) == before
    assert run_application(vendor) is None

    shop.send(build_refund("txn_1", -1), purchase)
    expect_stop(vendor, "refunded|canceled")


def test_bad_and_stale_signatures_change_nothing(vendor, shop):
    purchase = build_payment("txn_1", 0)
    for make_signature in (
        lambda body: "",
        lambda body: "ts=é;h1=é",
        lambda body: sign(body).partition(";")[0],
        lambda body: sign(body)[:-1],
        lambda body: sign(body + b" "),
        lambda body: sign(body, "another secret"),
        lambda body: sign(body, age_s=60),
        lambda body: sign(body, age_s=-60),
        lambda body: f"ts={int(time.time())};{sign(body, age_s=60).partition(';')[2]}",
    ):
        assert shop.post(purchase, make_signature) == 401
    assert list_sales(vendor) == []

    # While a secret is rotated, there is a signature for each of them.
    wrong = f"h1={'0' * 64}"
    assert shop.post(purchase, lambda body: f"{sign(body)};{wrong}") == 200
    assert shop.post(purchase, lambda body: sign(body).replace(";", f";{wrong};")) == 200
    assert [sale["order"] for sale in list_sales(vendor)] == ["txn_1"]


def test_a_stopped_service_is_explained_and_loses_no_sale(vendor, service, shop):
    service.close()
    purchase = build_payment("txn_1", 0) | {"padding": "x" * 100_000}  # As with many items.
    assert shop.post(purchase) == 503
    with pytest.raises(PoolUnavailable, match=r"service is not available .*try again later"):
        activate(vendor, "any key")
    with vendor.serve():
        assert shop.send(purchase) == 0
        activate(vendor, shop.read_key())


def test_the_shop_api_works_through_nginx_with_only_the_newest_token(vendor, shop):
    old, new = (vendor.run("token --yes").stdout.strip() for _ in range(2))

    def sell(token):
        return post(vendor.url, "/v1/orders", '{"order": 1}', {"Authorization": f"Bearer {token}"})

    assert sell(old)[0] == 401
    assert shop.post(build_payment("txn_1", 0)) == 503
    activate(vendor, json.loads(sell(new)[1])["key"])


@pytest.mark.skipif(not has_ipv6_loopback(), reason="this machine has no IPv6")
def test_nginx_listens_on_ipv6(vendor, shop):
    with (
        socket.create_connection(("::1", urlsplit(vendor.url).port), 30) as plain,
        ssl.create_default_context().wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        connection.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
        assert connection.recv(100).split()[1] == b"200"
