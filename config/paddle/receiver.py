"""Turns Paddle Billing's webhooks into activation keys: see docs/sell/activation-shop.rst."""

import hashlib
import hmac
import json
import re
import smtplib
import sqlite3
import ssl
import sys
import threading
import time
from contextlib import closing
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from os import environ
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

Json = dict[str, Any]
Items = dict[str, list[Json]]  # Paddle's items, by product or by order.
SHOP = environ.get("SERVICE_URL", "http://127.0.0.1:7790") + "/v1", environ["SHOP_TOKEN"]
PADDLE = environ["PADDLE_API_URL"].rstrip("/"), environ["PADDLE_API_KEY"]
SECRET, SENDER, SMTP_HOST = environ["PADDLE_SECRET"], environ["MAIL_FROM"], environ["SMTP_HOST"]
PRODUCTS = dict(pair.split("=") for pair in environ.get("PADDLE_PRODUCTS", "").split())
TIMEOUT_S = 4  # Paddle waits for 5 s, and then retries.
MAIL_RETRY_S = 300
MAX_MACHINES = 1000  # The service's limit for one key.
LOCK = threading.Lock()  # One event at a time, because each reads sales and then changes them.
DB_PATH = environ.get("STATE_DIRECTORY", ".") + "/receiver.db"
DB = sqlite3.connect(DB_PATH, isolation_level=None, check_same_thread=False)
DB.execute("CREATE TABLE IF NOT EXISTS payments (id PRIMARY KEY, json)")
DB.execute("CREATE TABLE IF NOT EXISTS mail (key_hash PRIMARY KEY, sale, customer, event, due_s)")


def log(text: str) -> None:
    """Write one line, whatever characters an event contains."""
    sys.stderr.write(text[:1000].encode("unicode_escape").decode() + "\n")


def call(api: tuple[str, str], path: str, **fields: Any) -> Json:
    """POST the fields, or GET if there are none. An unknown order gives an empty result."""
    headers = {"Authorization": f"Bearer {api[1].strip()}", "User-Agent": "licraft-paddle"}
    body = json.dumps(fields).encode() if fields else None
    try:
        with urlopen(Request(f"{api[0]}/{quote(path)}", body, headers), timeout=TIMEOUT_S) as reply:
            return dict(json.load(reply))
    except HTTPError as error:
        reason = error.read(600).decode(errors="replace")
        if api is SHOP and not fields and error.code == 404 and "API is off" not in reason:
            return {}
        raise OSError(f"{api[0]}/{path} returned {error.code}: {reason}") from None
    except OSError as error:
        raise OSError(f"{api[0]} is unreachable: {error}") from None


def find_items(data: Json, *, is_recurring: bool) -> Items:
    """Return the licensed items of a subscription or transaction, by licraft's product."""
    found: Items = {}
    end = (data.get("billing_period") or {}).get("ends_at")
    for item in data["items"]:
        price, proration = item["price"], item.get("proration")
        if bool(price.get("billing_cycle")) != is_recurring or item["quantity"] < 1:
            continue
        if proration and end and proration["billing_period"]["ends_at"][:10] < end[:10]:
            continue  # A late charge for the previous period.
        lines = data.get("details", {}).get("line_items", [])
        lines = [line for line in lines if line["price_id"] == price["id"]]
        owners = [price, *(each.get("product") or {} for each in [item, *lines])]
        names = [(each.get("custom_data") or {}).get("product") for each in owners]
        names += [PRODUCTS.get(price["id"]), PRODUCTS.get(price["product_id"])]
        if product := next(filter(None, names), None):
            found.setdefault(product, []).append(item | {"lines": [each["id"] for each in lines]})
        else:
            log(f"{data['id']}: no key for {price['id']}, which has no product in custom_data")
    return found


def read_sales(id: str) -> dict[str, Json]:
    """Each product has its own key. Their sales are named ID, ID+2, ID+3 and so on."""
    sales: dict[str, Json] = {}
    while sale := call(SHOP, "orders/" + (name := f"{id}+{len(sales) + 1}" if sales else id)):
        sales[name] = sale
    return sales


def is_from_1_1(id: str, sales: dict[str, Json]) -> bool:
    """Return whether licraft 1.1's receiver made a sale. Its first order had no machines."""
    return id in sales and not any(o["machines"] for o in sales[id]["orders"] if o["order"] == id)


def sell(id: str, items: Items, when: str, first_order: Json) -> Items:
    """State each product's machines, in a new sale if need be. Return the items by sale."""
    sales = read_sales(id)
    if not items and is_from_1_1(id, sales):  # That receiver needed no custom_data.
        send_first_order(id, sales, first_order)
        return {id: []}
    sold: Items = {}
    for product, group in items.items():
        quantity = sum(item["quantity"] for item in group)
        if quantity > MAX_MACHINES:
            log(f"{id}: the key for {product} allows {MAX_MACHINES} machines, not {quantity}")
        terms = {"product": product, "machines": min(quantity, MAX_MACHINES)}
        same = [name for name in sales if sales[name]["product"] == product]
        spare = [name for name in sales if sales[name]["product"] not in items and name not in sold]
        new = f"{id}+{len(sales) + 1}" if sales else id
        for name in [*same, *spare, new]:  # A change of plan keeps the key of the same feature.
            try:
                send_first_order(name, sales, first_order | terms)
                sales[name] = call(SHOP, "terms", order=name, time=when, **terms)
                sold[name] = group
                break
            except OSError as error:
                if "another feature" not in str(error):
                    raise
    return sold


def send_first_order(name: str, sales: dict[str, Json], fields: Json) -> None:
    """Begin a sale. One that the service has recovered after a restore also needs this order."""
    if name not in sales or all(each["order"] != name for each in sales[name]["orders"]):
        call(SHOP, "orders", order=name, **fields)


def follow_subscription(data: Json, when: str) -> list[str]:
    """State a subscription's terms, or cancel its keys. Return its sales."""
    id, start, period = data["id"], data["created_at"], data.get("current_billing_period")
    sold = sell(id, find_items(data, is_recurring=True), when, {"time": start, "expires": start})
    sales = read_sales(id)
    for name in sales:
        is_removed = sold and name not in sold  # With no item at all, custom_data may be missing.
        if is_removed or data["status"] not in ("active", "trialing", "past_due"):
            call(SHOP, "cancellations", order=name, time=when)
        elif sold and period and data["status"] == "past_due":
            has_no_period = len(sales[name]["orders"]) == 1 and sales[name]["expires"] == start[:10]
            if has_no_period and not is_from_1_1(id, sales):  # It is older than the receiver.
                call(SHOP, "terms", order=name, time=start, expires=period["starts_at"])
            call(SHOP, "terms", order=name, time=when, expires=period["starts_at"], past_due=True)
        elif sold and period:
            call(SHOP, "terms", order=name, time=when, expires=period["ends_at"])
    if len(sales) > 1:  # A refund may have arrived before this event added a product.
        query = "SELECT id FROM payments WHERE json_extract(json, '$.subscription') = ?"
        for (payment,) in DB.execute(query, [id]).fetchall():
            refund_added_products(payment, save_payment(payment, {}, {}))
    return list(sold)


def follow_payment(data: Json, when: str) -> list[str]:
    """Sell a payment's one-time items, and renew its subscription. Return the orders."""
    id, start, subscription = data["id"], data["created_at"], data.get("subscription_id")
    once = find_items(data, is_recurring=False)
    orders = sell(f"{id}-once" if subscription else id, once, start, {"time": start})
    items, period = find_items(data, is_recurring=True), data.get("billing_period")
    fields: Json = {"count": len(data.get("details", {}).get("line_items") or data["items"])}
    buys_time = data["origin"] not in ("subscription_charge", "subscription_payment_method_change")
    if subscription and period and buys_time:
        if items and data["origin"] == "subscription_update":  # Quantities may be differences.
            sales = read_sales(subscription)
            sold = {name: items[p] for name in sales if (p := sales[name]["product"]) in items}
        else:
            sold = sell(subscription, items, start, {"time": start, "expires": start})
        for name, group in sold.items():
            order = id + name.removeprefix(subscription)
            call(SHOP, "orders", order=order, time=when, renews=name, expires=period["ends_at"])
            orders[order] = group
        if sold and data["origin"] != "subscription_update":  # It pays for a whole period.
            fields |= {"subscription": subscription, "period": period}
    elif items:
        log(f"{id}: no key for its recurring items, because it pays for no subscription's period")
    lines = {name: [line for item in orders[name] for line in item["lines"]] for name in orders}
    return settle(id, save_payment(id, fields | {"orders": lines}, {}))


def follow_adjustment(data: Json, when: str) -> list[str]:
    """Apply a final refund or chargeback of whole items, or its reversal. Return the orders."""
    id, kind = data["transaction_id"], data["action"].removesuffix("_reverse")
    status, is_reversal = data["status"], kind != data["action"]
    lines = [each.get("item_id", "") for each in data["items"] if each["type"] == "full"]
    lines = ["all"] if data.get("type") == "full" else lines
    is_final = status == "approved" or (status == "reversed" and not is_reversal)
    if kind not in ("refund", "chargeback", "chargeback_warning") or not is_final or not lines:
        return []
    change = [when, kind, lines, status == "approved" and not is_reversal]
    orders = settle(id, save_payment(id, {}, {f"{data['id']} {status}": change}))
    if not orders:
        log(f"{id}: its adjustment is saved, but this payment has no key so far")
    return orders


def save_payment(id: str, fields: Json, adjustments: Json) -> Json:
    """Add to a payment's record, and return it. An adjustment may arrive before its payment."""
    row = DB.execute("SELECT json FROM payments WHERE id = ?", [id]).fetchone()
    payment: Json = (json.loads(row[0]) if row else {"adjustments": {}}) | fields
    payment["adjustments"] |= adjustments
    DB.execute("REPLACE INTO payments VALUES (?, ?)", [id, json.dumps(payment)])
    return payment


def settle(id: str, payment: Json) -> list[str]:
    """Refund or restore each of a payment's orders, and return them."""
    orders = payment.get("orders") or ({id: []} if call(SHOP, f"orders/{id}") else {})
    if payment["adjustments"]:
        for order, lines in orders.items():
            call(SHOP, choose_route(id, payment, lines), order=order, time=time.time())
        refund_added_products(id, payment)
    return list(orders)


def choose_route(id: str, payment: Json, own_lines: list[str]) -> str:
    """An order is refunded if its own lines are, or the whole payment is."""
    latest: dict[tuple[str, str], bool] = {}  # By kind: a won chargeback does not undo a refund.
    for _, kind, lines, is_taken in sorted(payment["adjustments"].values()):
        latest |= {(kind, line): is_taken for line in lines}
    taken = {line for (_, line), is_taken in latest.items() if is_taken}
    if taken and "all" not in taken and "count" not in payment:  # An earlier sale.
        payment["count"] = len(call(PADDLE, f"transactions/{id}")["data"]["details"]["line_items"])
    is_full = "all" in taken or len(taken) >= payment.get("count", 1)
    return "refunds" if is_full or (own_lines and taken >= set(own_lines)) else "refund-reversals"


def refund_added_products(id: str, payment: Json) -> None:
    """A product that was added during a period has no order of that payment. Give it one."""
    if not payment["adjustments"] or "period" not in payment:
        return
    start, end = payment["period"]["starts_at"], payment["period"]["ends_at"]
    for name, sale in read_sales(payment["subscription"]).items():
        order = id + name.removeprefix(payment["subscription"])
        was_in_use = any(start[:19] <= fact["time"][:19] < end[:19] for fact in sale["facts"])
        if was_in_use and order not in payment["orders"]:
            call(SHOP, "orders", order=order, time=start, renews=name, expires=end)
            call(SHOP, choose_route(id, payment, []), order=order, time=time.time())


def apply(event: Json) -> None:
    """Pass an event to its handler, and queue a mail for each key that it concerns."""
    kind, data = event["event_type"], event["data"]
    follow = {"subscription": follow_subscription, "adjustment": follow_adjustment}
    handler = follow_payment if kind == "transaction.completed" else follow.get(kind.split(".")[0])
    for order in handler(data, event["occurred_at"]) if handler else ():
        sale = call(SHOP, f"orders/{order}")
        if not sale["canceled"]:
            queue_mail(sale, data["customer_id"], event["event_id"])


def hash_key(sale: Json) -> str:
    """Return what identifies a key in the database, which must not contain the key."""
    return hashlib.sha256(sale["key"].encode()).hexdigest()


def queue_mail(sale: Json, customer: str, event: str) -> None:
    """Have a sale's key mailed at once, unless it was sent, in which case `due_s` is NULL."""
    DB.execute(
        "INSERT INTO mail VALUES (?, ?, ?, ?, 0) "
        "ON CONFLICT (key_hash) DO UPDATE SET due_s = 0 WHERE due_s IS NOT NULL",
        [hash_key(sale), sale["order"], customer, event],
    )


def send_key(sale: Json, customer: str) -> None:
    """Mail a sale's key to the address that Paddle has for the customer."""
    message = EmailMessage()
    message["To"] = Address(addr_spec=call(PADDLE, f"customers/{customer}")["data"]["email"])
    message["From"], message["Subject"] = SENDER, f"Your activation key for {sale['product']}"
    message["Date"], message["Message-ID"] = formatdate(), make_msgid(domain=SMTP_HOST)
    message.set_content(f"Thank you for your order. Your activation key is:\n\n{sale['key']}\n")
    smtp = smtplib.SMTP(SMTP_HOST, int(environ.get("SMTP_PORT", "587")), timeout=30)
    with closing(smtp):  # No QUIT: if it failed, a delivered key would be sent again.
        if (user := environ.get("SMTP_USER")) or SMTP_HOST not in ("localhost", "127.0.0.1"):
            smtp.starttls(context=ssl.create_default_context())
        if user:
            smtp.login(user, environ.get("SMTP_PASSWORD", ""))
        smtp.send_message(message)


def send_keys() -> None:
    """Mail has its own thread, so that a slow mail server does not delay the response to Paddle."""
    while True:
        with LOCK:
            due = DB.execute("SELECT * FROM mail WHERE due_s < ?", [time.time()]).fetchall()
        for key_hash, order, customer, event, _ in due:
            try:
                if hash_key(sale := call(SHOP, f"orders/{order}")) == key_hash:
                    send_key(sale, customer)
                    due_s, outcome = None, "was mailed"
                else:
                    with LOCK:
                        queue_mail(sale, customer, event)
                    due_s, outcome = None, "was replaced, so only the new key is sent"
            except Exception as error:  # noqa: BLE001 - one bad address must not stop other mail
                due_s, outcome = time.time() + MAIL_RETRY_S, f"is not mailed yet: {error!r}"
            with LOCK:
                DB.execute("UPDATE mail SET due_s = ? WHERE key_hash = ?", [due_s, key_hash])
            log(f"{event}: the key of {order} {outcome}")
        time.sleep(0.5)  # Polling also finds the retries that have become due.


def check_signature(header: str, body: bytes) -> None:
    """Raise PermissionError unless Paddle has just signed this body."""
    sent = "".join(re.findall(r"\bts=([0-9]{1,12})", header)[:1])
    expected = hmac.digest(SECRET.encode(), sent.encode() + b":" + body, "sha256").hex()
    if not any(hmac.compare_digest(expected, h1) for h1 in re.findall("h1=([0-9a-f]+)", header)):
        raise PermissionError("the signature is wrong: check PADDLE_SECRET")
    if abs(age_s := time.time() - int(sent)) > 5:
        raise PermissionError(f"the signature is {age_s:.0f} s old: check this machine's clock")


class Receiver(BaseHTTPRequestHandler):
    """Paddle retries an event until it gets the status 200."""

    timeout = TIMEOUT_S

    def do_POST(self) -> None:
        """Check and apply one event, and log why if that fails."""
        status, body = 413, b""  # The status is that of the step that fails.
        try:
            if not 0 <= (size := int(self.headers.get("Content-Length", 0))) <= 2**20:
                raise ValueError("the body is larger than 1 MiB")
            status = 401
            check_signature(self.headers.get("Paddle-Signature", ""), body := self.rfile.read(size))
            status = 503
            if not LOCK.acquire(timeout=TIMEOUT_S):
                raise TimeoutError("earlier events are still in progress")
            try:
                apply(json.loads(body))
            finally:
                LOCK.release()
            status = 200
        except Exception as error:  # noqa: BLE001 - every failure is logged, and Paddle retries
            event = b" ".join(re.findall(rb'"event_(?:id|type)": *"([\w.]{1,60})"', body)[:2])
            log(f"{event.decode() or 'a request'} failed: {type(error).__name__}: {error}")
        self.send_response_only(status)
        self.end_headers()


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", int(environ.get("PORT", "7791"))), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    send_keys()  # If this fails, the process exits, and systemd restarts it.
