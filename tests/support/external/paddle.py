"""Made-up events with Paddle Billing's fields, and the shipped receiver as a process."""

import hmac
import json
import os
import socket
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path

from support.network.loopback import free_ports
from support.polling import wait_for
from support.runner.dates import today

RECEIVER = Path(__file__).parents[3] / "config/paddle/receiver.py"
SECRET = "the destination's secret"


def format_day(days):
    return str(today() + timedelta(days))


def format_time(days, second=0):
    return f"{format_day(days)}T00:00:{second:02}.123456Z"


def build_period(days):
    return days and {"starts_at": format_time(days[0]), "ends_at": format_time(days[1])}


def build_item(product="cad", quantity=1, *, is_recurring=True, owner="price"):
    """`owner` has the custom data: the price, the product, or neither."""
    data = {"price": None, "product": {"other": 1}, owner: {"product": product}}
    price = {"id": f"pri_{product}", "product_id": f"pro_{product}", "custom_data": data["price"]}
    price["billing_cycle"] = {"interval": "month", "frequency": 1} if is_recurring else None
    return {"price": price, "product": {"custom_data": data["product"]}, "quantity": quantity}


def build_event(kind, day, second, **data):
    event = {"event_id": f"evt_{os.urandom(8).hex()}", "event_type": kind}
    return event | {
        "occurred_at": format_time(day, second),
        "data": {"customer_id": "ctm_1"} | data,
    }


def build_subscription(change, day, days=None, status="active", items=None):
    data = {"id": "sub_1", "status": status, "created_at": format_time(-40)}
    data |= {"current_billing_period": build_period(days), "items": items or [build_item()]}
    return build_event(f"subscription.{change}", day, 1, **data)


def build_payment(id, day, days=None, items=None, origin="web"):
    """Without `days`, it is a one-time purchase. Only its line items have their products."""
    items = [dict(each) for each in items or [build_item(is_recurring=bool(days))]]
    lines = [
        {"id": f"line_{n}", "price_id": each["price"]["id"], "product": each.pop("product")}
        for n, each in enumerate(items)
    ]
    data = {"id": id, "origin": origin, "created_at": format_time(day), "items": items}
    data |= {"subscription_id": days and "sub_1", "billing_period": build_period(days)}
    return build_event("transaction.completed", day, 2, **data, details={"line_items": lines})


def build_adjustment(payment, day, action="refund", status="approved", lines=None, part="full"):
    """Without `lines`, it is for the whole payment."""
    items = [{"item_id": f"line_{n}", "type": part} for n in lines or [0]]
    data = {"id": f"adj_{action}_{lines}", "action": action, "status": status, "items": items}
    data |= {"type": "partial" if lines else "full", "transaction_id": payment}
    return build_event("adjustment.updated", day, 3, **data)


def sign(body, secret=SECRET, age_s=0):
    now = int(time.time()) - age_s
    return f"ts={now};h1={hmac.digest(secret.encode(), b'%d:%b' % (now, body), 'sha256').hex()}"


class Receiver:
    def __init__(self, directory, settings):
        (self.port,) = free_ports(1)
        self.directory = directory
        self.settings = settings | {"PADDLE_SECRET": SECRET, "PORT": str(self.port)}

    @contextmanager
    def run(self, text=None, **settings):
        """Run the shipped file, or this text."""
        program = self.directory / "receiver.py"
        program.write_text(text or RECEIVER.read_text())
        command = [sys.executable, "-I", "-S", program]  # It needs only the standard library.
        environment = self.settings | settings | {"STATE_DIRECTORY": str(self.directory)}

        def is_listening():
            assert process.poll() is None, self.read_log()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        with (
            (self.directory / "receiver.log").open("a") as log,
            subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process,
        ):
            try:
                wait_for(is_listening, what="the receiver listens")
                yield self
            finally:
                process.kill()

    def post(self, event, make_signature=sign, headers=None):
        body = json.dumps(event).encode()
        headers = {"Paddle-Signature": make_signature(body)} | (headers or {})
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request("POST", "/webhook", body, headers)
            return connection.getresponse().status

    def send(self, *events):
        """No event may wait for a later one. The retries are for timeouts on a busy machine."""
        for event in events:
            assert any(self.post(event) == 200 for _ in range(3)), self.read_log()

    def read_log(self):
        return (self.directory / "receiver.log").read_text()

    def wait_for_log(self, text, count=1):
        wait_for(lambda: self.read_log().count(text) >= count, what=f"the log has {text!r}")
