"""The shipped receiver, between a mock of Paddle, a real activation service and a mail server."""

import json
import re
import shutil
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import permutations
from pathlib import Path
from threading import Thread

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from support.external.notifications import RecordingMailHandler, self_signed
from support.external.paddle import RECEIVER, SECRET, Receiver, format_day, sign
from support.external.paddle import build_adjustment as adjustment
from support.external.paddle import build_event as event
from support.external.paddle import build_item as item
from support.external.paddle import build_payment as payment
from support.external.paddle import build_period as period
from support.external.paddle import build_subscription as subscription
from support.network.loopback import free_ports
from support.real.activation import ActivationVendor
from support.real.activation_routes import Shop

pytestmark = pytest.mark.gate
pytest_plugins = ["support.external.recipients"]

API_KEY = "pdl_the_api_key"
ENDED = "ended"


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    """Tests share the service, and so each uses its own IDs."""
    vendor = ActivationVendor(tmp_path_factory.mktemp("paddle") / "vendor")
    vendor.init()
    vendor.init("--feature cad --product cad-pro --option edition=pro")
    vendor.init("--feature cam")
    vendor.token = vendor.run("token").stdout.strip()
    with vendor.serve():
        yield vendor


@pytest.fixture
def api():
    class Api(BaseHTTPRequestHandler):
        def do_GET(self):
            is_allowed = self.headers["Authorization"] == f"Bearer {API_KEY}"
            data = server.entities.get(self.path) if is_allowed else None
            self.send_response_only(200 if data else 404)
            self.end_headers()
            self.wfile.write(json.dumps({"data": data} if data else {"error": "unknown"}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        server.entities = {"/customers/ctm_1": {"email": "buyer@example.com"}}
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def receiver(vendor, api, box, tmp_path):
    settings = {"SERVICE_URL": vendor.url, "SHOP_TOKEN": vendor.token, "PADDLE_API_KEY": API_KEY}
    settings |= {"PADDLE_API_URL": f"http://127.0.0.1:{api.server_port}"}
    settings |= {"SMTP_HOST": "127.0.0.1", "SMTP_PORT": str(box.port)}
    receiver = Receiver(tmp_path, settings | {"MAIL_FROM": "Sales <sales@example.com>"})
    yield receiver
    log = receiver.read_log()
    keys = [mail.get_content().split()[-1] for _, mail in box.mails]
    assert not [each for each in (SECRET, API_KEY, vendor.token, *keys) if each in log]


def rename(events, prefix):
    return json.loads(re.sub('"(?=sub_|txn_)', f'"{prefix}.', json.dumps(events)))


def read_sales(vendor, prefix):
    """Return the product, machines and last day of each sale, or that it has ended."""
    return {
        name: ENDED
        if sale["canceled"] or (sale["expires"] or "9") < format_day(0)
        else (sale["product"], sale["machines"], sale["expires"])
        for sale in json.loads(vendor.run("list --json").stdout)["sales"]
        if (name := sale["order"].removeprefix(f"{prefix}.")) != sale["order"]
    }


def read_key(vendor, order):
    return json.loads(vendor.run(f"list {order} --json").stdout)["sales"][0]["key"]


def build_histories():
    """Return each history's events, and the sales that it must leave."""

    def key(last_day, machines=1, product="cad"):
        return product, machines, None if last_day is None else format_day(last_day)

    def once(product="cad", quantity=1, **options):
        return item(product, quantity, is_recurring=False, **options)

    def signup(last_day, items=None, status="active"):
        days = (-40, last_day)
        created = subscription("created", -40, days, status, items)
        return [created, payment("txn_1", -40, days, items)]

    def change(*items):
        return subscription("updated", -5, (-40, 10), items=items)

    training, both = once("training", owner="nobody"), [item(), item("cam", 2)]
    bought = payment("txn_1", -9)
    basket = payment("txn_1", -9, items=[training, once(), once("cam", 2)])
    due = [*signup(-9), subscription("updated", -9, (-9, 21))]
    renewed = [*due, payment("txn_2", -9, (-9, 21), origin="subscription_recurring")]
    overdue = [*due, subscription("past_due", -8, (-9, 21), "past_due")]
    paused = [*signup(10), subscription("paused", -7, status="paused")]
    disputed = [bought, adjustment("txn_1", -8, "chargeback")]
    warned = [bought, adjustment("txn_1", -8, "chargeback_warning")]
    late_charge = item(quantity=4) | {"proration": {"billing_period": period((-20, -9))}}
    prorated = payment("txn_2", -5, (-5, 10), [item(quantity=2)], "subscription_update")
    failing = [
        subscription("updated", -1, (-1, 29)),
        subscription("past_due", 0, (-1, 29), "past_due"),
    ]
    subscriptions = {
        "refunded, and then past due": ([*signup(-1), adjustment("txn_1", -9), *failing], ENDED),
        "past due twice": ([*overdue, subscription("updated", 0, (0, 30), "past_due")], ENDED),
        "extra charge unpaid": (
            [*signup(10), subscription("past_due", -2, (-40, 10), "past_due")],
            key(10),
        ),
        "date moved and refunded": (
            [*signup(10), subscription("updated", -5, (-40, 11)), adjustment("txn_1", -3)],
            ENDED,
        ),
        "too many seats": (signup(10, [item(quantity=1200)]), key(10, 1000)),
        "seats": (signup(10, [item(quantity=3, owner="product")]), key(10, 3)),
        "renewed": (renewed, key(21)),
        "renewal refunded": ([*renewed, adjustment("txn_2", -3)], ENDED),
        "only payment refunded": ([*signup(10), adjustment("txn_1", -3)], ENDED),
        "past due": (overdue, ENDED),
        "paid late": ([*overdue, payment("txn_2", -2, (-9, 21))], key(21)),
        "trial extended": (
            [*signup(-6, status="trialing"), subscription("updated", -7, (-40, 8), "trialing")],
            key(8),
        ),
        "date moved later": ([*signup(10), subscription("updated", -5, (-40, 20))], key(20)),
        "date moved earlier": ([*signup(10), subscription("updated", -5, (-40, 3))], key(3)),
        "invoice not yet due": (signup(10)[:1], key(10)),
        "upgraded": ([*signup(10), change(item("cad-pro", 5))], key(10, 5, "cad-pro")),
        "fewer seats": ([*signup(10, [item(quantity=5)]), change(item())], key(10)),
        "prorated and refunded": (
            [*signup(10), change(item(quantity=3)), prorated, adjustment("txn_2", -3)],
            key(10, 3),
        ),
        "prorated later": ([payment("txn_2", -9, (-9, 21), [item(), late_charge])], key(21)),
        "extra charge refunded": (
            [
                *signup(10),
                payment("txn_2", -5, (-5, 30), origin="subscription_charge"),
                payment("txn_3", -5, (-5, 30), origin="subscription_payment_method_change"),
                adjustment("txn_2", -3),
            ],
            key(10),
        ),
        "paused": (paused, ENDED),
        "resumed": ([*paused, subscription("resumed", -3, (-40, 10))], key(10)),
        "canceled": ([*renewed, subscription("canceled", -1, status="canceled")], ENDED),
        "earlier subscriber": ([adjustment("txn_1", -10), renewed[-1]], key(21)),
        "earlier subscriber past due": (
            [
                subscription("past_due", 0, (0, 30), "past_due"),
                subscription("updated", 0, (0, 30), "past_due"),
            ],
            key(0),
        ),
        "earlier subscriber past due twice": (
            [overdue[-1], subscription("updated", 0, (0, 30), "past_due")],
            ENDED,
        ),
    }
    purchases = {
        "bought": ([payment("txn_1", -9, items=[once(quantity=2), once()])], key(None, 3)),
        "all items refunded": ([bought, adjustment("txn_1", -8, lines=[0])], ENDED),
        "not refunded": (
            [
                bought,
                adjustment("txn_1", -8, lines=[0], part="partial"),
                adjustment("txn_1", -8, status="pending_approval"),
                adjustment("txn_1", -7, status="rejected"),
                adjustment("txn_1", -6, "credit"),
                bought | {"event_type": "transaction.payment_failed"},
                event("customer.updated", -5, 0, id="ctm_1"),
            ],
            key(None),
        ),
        "chargeback": (disputed, ENDED),
        "chargeback won": ([*disputed, adjustment("txn_1", -2, "chargeback_reverse")], key(None)),
        "reversed": ([*disputed, adjustment("txn_1", -2, "chargeback", "reversed")], key(None)),
        "warning": (warned, ENDED),
        "warning reversed": (
            [*warned, adjustment("txn_1", -2, "chargeback_warning_reverse")],
            key(None),
        ),
        "refunded, and chargeback won": (
            [*disputed, adjustment("txn_1", -7), adjustment("txn_1", -2, "chargeback_reverse")],
            ENDED,
        ),
    }
    unlicensed = [item("support", owner="nobody")]
    return {
        **{name: (events, {"sub_1": sale}) for name, (events, sale) in subscriptions.items()},
        **{name: (events, {"txn_1": sale}) for name, (events, sale) in purchases.items()},
        "unlicensed": (
            [
                *signup(10, unlicensed),
                payment("txn_2", -9, items=[training]),
                adjustment("txn_2", -8),
                subscription("canceled", -1, None, "canceled", unlicensed),
            ],
            {},
        ),
        "training refunded": (
            [basket, adjustment("txn_1", -8, lines=[0])],
            {"txn_1": key(None), "txn_1+2": key(None, 2, "cam")},
        ),
        "one product refunded": (
            [basket, adjustment("txn_1", -8, lines=[2])],
            {"txn_1": key(None), "txn_1+2": ENDED},
        ),
        "basket refunded": ([basket, adjustment("txn_1", -8)], {"txn_1": ENDED, "txn_1+2": ENDED}),
        "two products": (signup(10, both), {"sub_1": key(10), "sub_1+2": key(10, 2, "cam")}),
        "with a lifetime item": (
            signup(10, [item(), once("cam")]),
            {"sub_1": key(10), "txn_1-once": key(None, 1, "cam")},
        ),
    }


@pytest.mark.parametrize("step", [1, -1], ids=["in order", "reversed"])
def test_each_history_leaves_the_right_keys_also_if_it_is_repeated(vendor, receiver, step):
    histories = build_histories()
    with receiver.run():
        for _ in range(2):
            found = {}
            for name, (events, _) in histories.items():
                receiver.send(*rename(events[::step], f"{name}{step}"))
                found[name] = read_sales(vendor, f"{name}{step}")
            assert found == {name: sales for name, (_, sales) in histories.items()}
    assert "no key for pri_training" in receiver.read_log()
    assert "allows 1000 machines, not 1200" in receiver.read_log()


def test_a_refund_reaches_the_key_of_a_feature_that_replaced_the_paid_one(vendor, receiver):
    paid = payment("txn_1", -20, (-20, 10))
    changed = subscription("updated", -10, (-20, 10), items=[item("cam")])
    earlier = [payment("txn_0", -40, (-40, -20)), adjustment("txn_0", -1)]
    with receiver.run():
        for turn, events in enumerate(permutations([paid, changed, adjustment("txn_1", -5)])):
            prefix = f"feature{turn}"
            receiver.send(*rename(events, prefix))
            assert set(read_sales(vendor, prefix).values()) == {ENDED}, turn
            won = adjustment("txn_1", -2, status="reversed")
            receiver.send(*rename([won, *earlier], prefix))
            assert ("cam", 1, format_day(10)) in read_sales(vendor, prefix).values(), turn


def test_a_purchase_that_a_restore_has_lost_can_be_refunded(receiver, tmp_path):
    shop = Shop(tmp_path / "vendor")
    shop.init()
    receiver.settings |= {"SERVICE_URL": shop.url, "SHOP_TOKEN": shop.run("token").stdout.strip()}
    shop.back_up()
    bought = payment("txn_1", -3)
    with receiver.run():
        with shop.serve():
            receiver.send(bought)
        ticket = shop.activate(read_key(shop, "txn_1"), "a")
        shop.restore()
        assert shop.renew(ticket).feature == "cad"
        with shop.serve():
            receiver.send(bought, adjustment("txn_1", -1))
    assert "refunded" in shop.renew(ticket)


def test_each_product_of_a_subscription_keeps_its_key(vendor, receiver):
    def change(day, *products):
        items = [item(each) for each in products]
        receiver.send(*rename([subscription("updated", day, (-9, 9), items=items)], "plans"))
        sales = read_sales(vendor, "plans")
        return [sales[name] if sales[name] == ENDED else sales[name][0] for name in sorted(sales)]

    with receiver.run():
        assert change(-9, "cad") == ["cad"]
        assert change(-8, "cam") == [ENDED, "cam"]
        assert change(-7, "cam", "cad-pro") == ["cad-pro", "cam"]
        assert change(-6, "cad") == ["cad", ENDED]


def test_an_unpaid_extra_charge_takes_no_paid_time(vendor, receiver):
    days = (-9, 21)
    events = [payment("txn_1", -9, days), subscription("past_due", -2, days, "past_due")]
    with receiver.run():
        receiver.send(*rename(events, "extra"))
    assert read_sales(vendor, "extra") == {"sub_1": ("cad", 1, format_day(21))}


def test_a_setting_stands_in_for_custom_data(vendor, receiver):
    items = [item("a", owner="nobody"), item("b", owner="nobody")]
    with receiver.run(PADDLE_PRODUCTS="pri_a=cad pro_b=cam"):
        receiver.send(*rename([payment("txn_1", -9, (-9, 21), items)], "setting"))
    assert sorted(each[0] for each in read_sales(vendor, "setting").values()) == ["cad", "cam"]


@pytest.mark.parametrize("owner", ["price", "nobody"])
def test_a_vendor_switches_from_the_receiver_of_1_1(receiver, api, tmp_path, owner):
    vendor = ActivationVendor(tmp_path / "vendor")
    vendor.init()
    receiver.settings |= {
        "SERVICE_URL": vendor.url,
        "SHOP_TOKEN": vendor.run("token").stdout.strip(),
    }
    old = Path(__file__).with_name("paddle-receiver-1.1.txt").read_text()
    old = old.replace("7790", str(vendor.port)).replace("7791", str(receiver.port))
    old = old.replace("print(customer, key, flush=True)", "pass")
    items = [item(owner=owner)]
    earlier = [
        subscription("created", -40, (-40, -9), items=items),
        payment("txn_1", -40, (-40, -9), items),
        payment("txn_2", -30),
        payment("txn_3", -30),
        adjustment("txn_3", -20, "chargeback"),
    ]
    unrepeated = payment("txn_4", -30)
    yearly = [
        subscription("updated", -5, (-5, 360), items=items),
        payment("txn_6", -5, (-5, 360), items, "subscription_update"),
        adjustment("txn_6", -1),
    ]
    api.entities["/transactions/old.txn_4"] = unrepeated["data"]
    later = [
        payment("txn_5", -9, (-9, 21), items),
        adjustment("txn_3", -2, "chargeback_reverse"),
        adjustment("txn_4", -2, lines=[0]),
    ]
    with vendor.serve():
        with receiver.run(old):
            receiver.send(*rename([*earlier, unrepeated], "old"), *rename(earlier[:1], "unpaid"))
        key = read_key(vendor, "old.sub_1")
        vendor.sell("seats --renews old.sub_1 --machines 3")
        with receiver.run():
            receiver.send(*rename(earlier + later + yearly, "old"))
            overdue = subscription("past_due", 0, (0, 30), "past_due", items)
            receiver.send(*rename([overdue], "unpaid"))
    assert read_sales(vendor, "unpaid") == {"sub_1": ENDED}
    lifetime = ("cad", 1, None)
    assert read_sales(vendor, "old") == {
        "sub_1": ("cad", 3, format_day(21)),
        "txn_2": lifetime,
        "txn_3": lifetime,
        "txn_4": ENDED,
    }
    assert read_key(vendor, "old.txn_5") == key


def test_a_key_is_mailed_once_despite_concurrent_events_and_a_restart(vendor, receiver, box):
    days = (-9, 21)
    events = rename([subscription("created", -9, days), payment("txn_1", -9, days)], "mail")
    with receiver.run(), ThreadPoolExecutor(6) as threads:
        list(threads.map(receiver.send, events * 3))
        receiver.wait_for_log("was mailed")
    with receiver.run():
        receiver.send(*events, *rename([payment("txn_2", -1)], "mail"))
        receiver.wait_for_log("mail.txn_2 was mailed")
    assert [(to, mail.get_content().split()[-1]) for to, mail in box.mails] == [
        (["buyer@example.com"], read_key(vendor, order)) for order in ("mail.sub_1", "mail.txn_2")
    ]


def test_a_key_that_is_replaced_before_its_mail_is_sent_once(vendor, receiver, api, box):
    text = RECEIVER.read_text().replace("MAIL_RETRY_S = 300", "MAIL_RETRY_S = 0")
    first, last = rename([payment("txn_1", -1), payment("txn_2", -1)], "leak")
    customer = api.entities.pop("/customers/ctm_1")
    with receiver.run(text):
        receiver.send(first)
    vendor.run("replace leak.txn_1")
    api.entities["/customers/ctm_1"] = customer
    with receiver.run(text):
        receiver.wait_for_log("leak.txn_1 was mailed")
        receiver.send(first, last)
        receiver.wait_for_log("leak.txn_2 was mailed")
    keys = [mail.get_content().split()[-1] for _, mail in box.mails]
    assert keys == [read_key(vendor, f"leak.txn_{n}") for n in (1, 2)]


def test_a_failed_mail_is_logged_and_retried_also_after_a_restart(receiver, api, box):
    text = RECEIVER.read_text().replace("MAIL_RETRY_S = 300", "MAIL_RETRY_S = 0")
    (purchase,) = rename([payment("txn_1", -1)], "retry")
    customer = api.entities.pop("/customers/ctm_1")
    box.replies["buyer@example.com"] = "451 try again later"
    with receiver.run(text):
        receiver.send(purchase)
        receiver.wait_for_log("customers/ctm_1 returned 404")
        api.entities["/customers/ctm_1"] = {"email": "a@example.com\r\nBcc: b@example.com"}
        receiver.wait_for_log("is not mailed yet: ValueError")
        api.entities["/customers/ctm_1"] = customer
        receiver.wait_for_log("try again later")
    assert box.mails == []
    assert all(line.startswith(purchase["event_id"]) for line in receiver.read_log().splitlines())
    box.replies.clear()
    with receiver.run(text):
        receiver.wait_for_log("was mailed")
    assert [to for to, _ in box.mails] == [["buyer@example.com"]]


def test_a_silent_mail_server_does_not_delay_events(receiver):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(30)
        with receiver.run(SMTP_PORT=str(silent.getsockname()[1])):
            receiver.send(*rename([payment("txn_1", -1)], "silent"))
            with silent.accept()[0]:
                receiver.send(*rename([payment("txn_2", -1)], "silent"))
                assert "mailed" not in receiver.read_log()


def test_a_login_needs_a_trusted_certificate(receiver, tmp_path):
    cert, key = self_signed(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(cert, key)
    handler, (port,) = RecordingMailHandler(), free_ports(1)
    server = Controller(
        handler,
        hostname="127.0.0.1",
        port=port,
        tls_context=context,
        auth_required=True,
        authenticator=lambda *given: AuthResult(success=given[-1].password == b"sesame"),
    )
    receiver.settings |= {"SMTP_PORT": str(port), "SMTP_USER": "shop", "SMTP_PASSWORD": "sesame"}
    events = rename([payment("txn_1", -1)], "login")
    server.start()
    try:
        with receiver.run():
            receiver.send(*events)
            receiver.wait_for_log("CERTIFICATE_VERIFY_FAILED")
        with receiver.run(SSL_CERT_FILE=str(cert)):
            receiver.send(*events)
            receiver.wait_for_log("was mailed")
    finally:
        server.stop()
    assert len(handler.mails) == 1


def test_each_failure_is_logged_with_its_event_and_reason(vendor, receiver):
    def expect(status, reason, event, **options):
        assert receiver.post(event, **options) == status
        line = receiver.read_log().splitlines()[-1]
        assert reason in line
        assert line.startswith(event.get("event_id", "a request"))

    unknown = item("cadd\x1b[2J\nforged", is_recurring=False)
    good, bad = rename([payment("txn_1", -1), payment("txn_2", -1, items=[unknown])], "failed")
    with receiver.run():
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: "")
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: "ts=é;h1=é")
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: sign(body + b" "))
        expect(401, "clock", good, make_signature=lambda body: sign(body, age_s=60))
        expect(401, "clock", good, make_signature=lambda body: sign(body, age_s=-60))
        expect(413, "1 MiB", {}, headers={"Content-Length": str(2**20 + 1)})
        expect(503, "event_type", {})
        expect(503, "cadd", bad)
    with receiver.run(SHOP_TOKEN="an old token"):
        expect(503, "token is missing or wrong", good)
    with receiver.run(SERVICE_URL=f"http://127.0.0.1:{free_ports(1)[0]}"):
        expect(503, "is unreachable", good)
    assert "\x1b" not in receiver.read_log()
    assert read_sales(vendor, "failed") == {}
    with receiver.run():  # While a secret is rotated, there is a signature for each of them.
        assert receiver.post(good, lambda body: sign(body).replace(";", ";h1=00;")) == 200


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit():
    unit = RECEIVER.with_name("licraft-paddle.service")
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stderr
