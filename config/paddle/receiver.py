"""Keeps activation keys equal to what Paddle's API says now: see docs/sell/activation-shop.rst.

A webhook only says which subscription or transaction to read. A daily run reads them all.
"""

import argparse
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
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from datetime import UTC, date, datetime
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from os import environ
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen

from entitlement import NEVER, UNLICENSED, Json, Keys, Terms, compute_keys

try:
    SHOP = environ.get("SERVICE_URL", "http://127.0.0.1:7790") + "/v1", environ["SHOP_TOKEN"]
    PADDLE = environ["PADDLE_API_URL"].rstrip("/"), environ["PADDLE_API_KEY"]
    SECRET, SELL_SINCE = environ["PADDLE_SECRET"], str(date.fromisoformat(environ["SELL_SINCE"]))
    SENDER, ALERT_TO = environ["MAIL_FROM"], environ["ALERT_TO"]
    SMTP_HOST, SMTP_PORT = environ["SMTP_HOST"], int(environ.get("SMTP_PORT", "587"))
    PRODUCTS = dict(pair.split("=") for pair in environ.get("PADDLE_PRODUCTS", "").split())
except KeyError as missing:
    sys.exit(f"{missing} is not set: add it to /etc/licraft-paddle.env")
except ValueError as invalid:
    sys.exit(f"check SELL_SINCE (YYYY-MM-DD), SMTP_PORT and PADDLE_PRODUCTS (ID=NAME): {invalid}")

RETRY_S, ALERT_AFTER_S, DAY_S = 300, 3600, 86_400
API_KEY_WARNING_S = 14 * DAY_S
IMPLICIT_TLS_PORTS = (465, 2465)
MAX_MACHINES = 1000  # The service's limit for one key.
DAILY_RUN, API_KEY, WEBHOOKS = "the daily run", "Paddle's API key", "Paddle's webhooks"
LISTS = "subscriptions?per_page=200", "transactions?subscription_id=null&status=completed"
HINT = 0  # The due time of a task that a webhook has queued, which puts it first.
DB_PATH = Path(environ.get("STATE_DIRECTORY", "."), "receiver.db")
SCHEMA = """
CREATE TABLE IF NOT EXISTS tasks (id PRIMARY KEY, due_s);
CREATE TABLE IF NOT EXISTS products (sale PRIMARY KEY, product);
CREATE TABLE IF NOT EXISTS problems (subject PRIMARY KEY, error, alert_s);
-- due_s is NULL once a key is sent. Only release 1.2 has used `event`.
CREATE TABLE IF NOT EXISTS mail (key_hash PRIMARY KEY, sale, customer, event, due_s);
CREATE INDEX IF NOT EXISTS mail_by_time ON mail (due_s);
"""
DB_LOCK = threading.Lock()
db: sqlite3.Connection
is_dry_run = False
heard_s = time.time()  # When the last webhook was accepted, or else when the receiver started.


class NotFound(OSError):
    """An API does not know an ID."""


def open_database(*, is_copy: bool = False) -> None:
    """Commands work on a copy in memory, so they can run as root beside the receiver."""
    global db
    path = ":memory:" if is_copy else DB_PATH
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    if is_copy and DB_PATH.exists():
        with closing(sqlite3.connect(DB_PATH)) as original:
            original.backup(db)
    db.executescript(SCHEMA)


def sql(query: str, *values: Any) -> list[Any]:
    """Run one statement, from any thread."""
    with DB_LOCK:
        return db.execute(query, values).fetchall()


def log(text: str) -> None:
    """Write one line, whatever characters the text contains."""
    sys.stderr.write(text[:1000].encode("unicode_escape").decode() + "\n")


def call(api: tuple[str, str], path: str, attempts: int = 3, **fields: Any) -> Json:
    """POST the fields, or GET if there are none. Raises OSError."""
    headers = {"Authorization": f"Bearer {api[1].strip()}", "Paddle-Version": "1"}
    headers["User-Agent"] = "licraft-paddle"
    body = json.dumps(fields).encode() if fields else None
    try:
        with urlopen(Request(f"{api[0]}/{path}", body, headers), timeout=30) as reply:
            return dict(json.load(reply))
    except HTTPError as error:
        with error:
            reason = error.read(600).decode(errors="replace")
        if error.code == 429 and attempts > 1:
            time.sleep(min(float(error.headers.get("Retry-After", 60)), RETRY_S))
            return call(api, path, attempts - 1, **fields)
        is_unknown = error.code == 404 and "not_found" in reason and "API is off" not in reason
        kind = NotFound if is_unknown else OSError
        raise kind(f"{api[0]}/{path} returned {error.code}: {reason}") from None
    except OSError as error:
        raise OSError(f"{api[0]} is unreachable: {error}") from None


def read_page(path: str) -> tuple[list[Json], str]:
    """Return a page of one of Paddle's lists, and the path of the next page if there is one."""
    page = call(PADDLE, path)
    paging = page["meta"]["pagination"]
    following = (
        f"{urlsplit(path).path}?{urlsplit(paging['next']).query}" if paging["has_more"] else ""
    )
    return page["data"], following


def read_list(path: str) -> Iterator[Json]:
    """Yield all entities of one of Paddle's lists."""
    while path:
        entities, path = read_page(path)
        yield from entities


@cache
def check_permission() -> None:
    """If Paddle left out the adjustments that the key may not read, refunds would look paid."""
    call(PADDLE, "adjustments?per_page=1")


def read_paddle(id: str) -> Iterator[tuple[str, Keys, Json]]:
    """Yield the name, keys and entity of each sale of a subscription or a transaction."""
    check_permission()
    subscription, bills = None, []
    try:
        if id.startswith("txn_"):
            bills = [call(PADDLE, f"transactions/{id}?include=adjustments")["data"]]
            id = bills[0]["subscription_id"] or id
        if id.startswith("sub_"):
            subscription = call(PADDLE, f"subscriptions/{id}")["data"]
    except NotFound:  # Paddle's simulator makes up IDs. The daily run finds a real one.
        log(f"Paddle does not know {id}")
        return
    if subscription:
        bills = list(read_list(f"transactions?subscription_id={id}&include=adjustments"))
    entities = {each["id"]: each for each in [*bills, subscription] if each}
    for name, keys in compute_keys(subscription, bills, PRODUCTS).items():
        yield name, keys, entities[name.removesuffix("-once")]


def read_sales(id: str) -> dict[str, Json]:
    """Each product has its own key. Their sales are named ID, ID+2, ID+3 and so on.

    Which product has which name depends on the past, so the receiver's database has the last word.
    A sale that a restore of the service has lost has only its `product`.
    """
    sales: dict[str, Json] = {}
    while True:
        name, sale = f"{id}+{len(sales) + 1}" if sales else id, {}
        with suppress(NotFound):
            sale = call(SHOP, f"orders/{quote(name)}")
            sale["product"] = sale["shop_terms"]["product"] or sale["product"]
        for (product,) in sql("SELECT product FROM products WHERE sale = ?", name):
            sale["product"] = product
        if not sale:
            return sales
        sales[name] = sale


def refresh(id: str) -> None:
    """State the keys of a subscription or a transaction. One bad product stops no other."""
    errors = [error for sale in read_paddle(id) for error in state_keys(*sale)]
    if errors:
        raise errors[0]


def state_keys(id: str, keys: Keys, entity: Json) -> list[OSError]:
    """Give each product a sale, and end the other sales. Return the failures."""
    sales, is_once = read_sales(id), id.startswith("txn_")
    is_old = is_once and (entity["billed_at"] or entity["created_at"]) < SELL_SINCE
    if is_old and not sales:
        return []
    if (unlicensed := keys.pop(UNLICENSED, None)) and not keys:
        orders = sales.get(id, {}).get("orders", [])
        if any(each["order"] == id and not each["machines"] for each in orders):
            # The receiver of release 1.1 has sold this key, and it needed no custom_data.
            machines = sales[id]["shop_terms"]["machines"]
            keys[sales[id]["product"]] = unlicensed._replace(machines=machines)
        else:
            log(f"{id}: no item has a product in custom_data or PADDLE_PRODUCTS")
    errors, delivered = [], set(sales) if is_old else set()
    for product, terms in keys.items():
        try:
            sale = place_key(id, sales, keys, product, terms, entity) if terms else {}
            if sale and sale["order"] not in delivered:
                queue_mail(sale, entity["customer_id"])
        except OSError as error:
            errors.append(error)
    is_unsure = errors or (unlicensed and (is_once or not keys))  # A setting may be wrong.
    for name, sale in sales.items():
        is_over = not keys[sale["product"]] if sale["product"] in keys else not is_unsure
        if is_over and "orders" in sale:
            end_key(name, sale)
    return errors


def place_key(
    id: str, sales: dict[str, Json], keys: Keys, product: str, terms: Terms, entity: Json
) -> Json:
    """Use the product's sale, or after a change of plan one of the same feature, or a new one."""
    same = [name for name, sale in sales.items() if sale["product"] == product]
    spare = [
        name for name, sale in sales.items() if sale["product"] not in keys and "orders" in sale
    ]
    for name in [*same, *spare, f"{id}+{len(sales) + 1}" if sales else id]:
        try:
            sale = state_key(name, sales.get(name, {}), product, terms, entity["created_at"])
            break
        except OSError as error:
            if "another feature" not in str(error) or name not in sales:
                raise
    sql("REPLACE INTO products VALUES (?, ?)", name, product)
    sales[name] = sale | {"product": product}
    return sale


def state_key(name: str, sale: Json, product: str, terms: Terms, created_at: str) -> Json:
    """Send what the service does not know yet. `shop_terms` ignores the vendor's own changes."""
    fact: Json = {"product": product, "machines": min(terms.machines, MAX_MACHINES)}
    expires = None if terms.last_day == NEVER else terms.last_day
    wanted = fact | {"expires": expires, "canceled": False}
    if is_changed := sale.get("shop_terms") != wanted:
        verb = "change" if "orders" in sale else "sell"
        log(f"{name}: {verb} {product}, machines {fact['machines']}, expires {terms.last_day}")
    if is_dry_run:
        return {"order": name, "key": name} | sale | (wanted if is_changed else {})
    if is_changed:
        sale = call(SHOP, "terms", order=name, time=time.time(), expires=terms.last_day, **fact)
    if all(each["order"] != name for each in sale["orders"]):
        # This order lets the vendor `refund` the sale. It is older than the facts, which win.
        first: Json = fact | {"time": created_at, "expires": expires and created_at}
        sale = call(SHOP, "orders", order=name, **first)
    # A refund that an earlier receiver has sent blocks facts. The service ignores this reversal
    # if the refund is newer than the payment, so a refund by hand stays.
    for each in reversed(sale["orders"]):
        is_blocked = sale["canceled"] or (sale["expires"] or NEVER) < terms.last_day
        if is_blocked and each["refunded"] and each["order"].startswith("txn_") and terms.paid_at:
            sale = call(SHOP, "refund-reversals", order=each["order"], time=terms.paid_at)
    return sale


def end_key(name: str, sale: Json) -> None:
    """Cancel a key once, so that it stays valid if the vendor revives it by hand."""
    own = [each for each in sale["orders"] if each["order"].startswith(("txn_", "sub_"))]
    is_refunded = any(each["refunded"] for each in own)  # Release 1.2 ended keys in this way.
    is_settled = is_refunded and (sale["canceled"] or sale["orders"][-1] not in own)
    stated = sale["shop_terms"]  # It has no product if the vendor has made the sale by hand.
    if not is_settled and not (stated["canceled"] and (stated["product"] or sale["canceled"])):
        log(f"{name}: cancel")
        if not is_dry_run:
            call(SHOP, "cancellations", order=name, time=time.time())


def check_api_key() -> None:
    """Raise OSError if the API key expires soon. A key from before May 2025 has no ID."""
    for id in re.findall("apikey_[a-z0-9]{26}", PADDLE[1]):
        end = call(PADDLE, f"api-keys/{id}")["data"]["expires_at"]
        if end and datetime.fromisoformat(end).timestamp() < time.time() + API_KEY_WARNING_S:
            raise OSError(f"it expires on {end[:10]}: set a new PADDLE_API_KEY, and restart")


def check_webhooks() -> None:
    """Anyone can send a bad signature, so it is a problem only if a sale has had no webhook."""
    since = datetime.fromtimestamp(heard_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    path = f"transactions?status=completed&{quote('billed_at[GT]')}={since}"
    if missed := read_page(path)[0]:
        for delay_s, each in enumerate(missed):
            queue(each["id"], delay_s)
        raise OSError(f"all have been rejected since {since}: check PADDLE_SECRET and the clock")


def queue(id: str, delay_s: float = 0) -> None:
    """Add a task, unless it is queued already."""
    sql("INSERT OR IGNORE INTO tasks VALUES (?, ?)", id, time.time() + delay_s)


def run_task(id: str) -> None:
    """A task is the daily run, a check, a page of a list, a subscription or a transaction."""
    if id == DAILY_RUN:
        check_permission.cache_clear()
        for each in (API_KEY, *LISTS):
            queue(each)
        sql("REPLACE INTO tasks VALUES (?, ?)", DAILY_RUN, time.time() + DAY_S)
    elif id == API_KEY:
        check_api_key()
    elif id == WEBHOOKS:
        check_webhooks()
    elif "?" in id:  # One ID a second from each list stays below Paddle's 240 requests a minute.
        entities, following = read_page(id)
        for delay_s, each in enumerate(filter(None, [*(e["id"] for e in entities), following])):
            queue(each, delay_s)
    else:
        refresh(id)


def attempt(subject: str, action: Callable[..., None], *arguments: str) -> bool:
    """Return whether an action has succeeded. A failure is a problem until it does."""
    try:
        action(*arguments)
    except Exception as error:  # noqa: BLE001 - one failure must not stop the other sales
        log(f"{subject} failed: {error!r}")
        row = subject, repr(error), time.time() + ALERT_AFTER_S
        sql("INSERT OR IGNORE INTO problems VALUES (?, ?, ?)", *row)
        sql("UPDATE problems SET error = ? WHERE subject = ?", repr(error), subject)
        return False
    sql("DELETE FROM problems WHERE subject = ?", subject)
    return True


def run_due_tasks() -> None:
    """A hint is read again later, in case Paddle's API lags behind its webhooks."""
    while due := sql("SELECT * FROM tasks WHERE due_s <= ? ORDER BY due_s LIMIT 1", time.time()):
        id, due_s = due[0]
        retry_s = time.time() + RETRY_S
        sql("UPDATE tasks SET due_s = ? WHERE id = ? AND due_s = ?", retry_s, id, due_s)
        if attempt(id, run_task, id) and due_s != HINT:  # A newer hint keeps its row.
            sql("DELETE FROM tasks WHERE id = ? AND due_s = ?", id, retry_s)


def is_valid(sale: Json) -> bool:
    """Return whether a key is neither canceled nor past its last day."""
    today = str(datetime.fromtimestamp(time.time(), UTC).date())
    return not sale["canceled"] and (sale["expires"] or NEVER) >= today


def hash_key(sale: Json) -> str:
    """Return what identifies a key in the database, which must not contain the key."""
    return hashlib.sha256(sale["key"].encode()).hexdigest()


def queue_mail(sale: Json, customer: str) -> None:
    """Have a valid key mailed, unless it was sent."""
    if is_valid(sale):
        row = hash_key(sale), sale["order"], customer
        sql("INSERT OR IGNORE INTO mail VALUES (?, ?, ?, '', 0)", *row)


def send_mail(to: str | Address, subject: str, text: str) -> None:
    """Send one message. It is encrypted, unless it goes to this machine without a login."""
    message = EmailMessage()
    message["To"], message["From"], message["Subject"] = to, SENDER, subject
    message["Date"], message["Message-ID"] = formatdate(), make_msgid(domain=SMTP_HOST)
    message.set_content(text)
    user, is_tls = environ.get("SMTP_USER"), SMTP_PORT in IMPLICIT_TLS_PORTS
    options = {"context": ssl.create_default_context()} if is_tls else {}
    connect: Any = smtplib.SMTP_SSL if is_tls else smtplib.SMTP
    with closing(connect(SMTP_HOST, SMTP_PORT, timeout=30, **options)) as smtp:
        try:
            if not is_tls and (user or SMTP_HOST not in ("localhost", "127.0.0.1")):
                smtp.starttls(context=ssl.create_default_context())
            if user:
                smtp.login(user, environ.get("SMTP_PASSWORD", ""))
            smtp.send_message(message)
        finally:
            with suppress(OSError):  # A failed QUIT must not send a delivered key again.
                smtp.quit()


def send_key(sale: Json, customer: str) -> None:
    """Mail a sale's key to the address that Paddle has for the customer."""
    user, _, domain = call(PADDLE, f"customers/{customer}")["data"]["email"].rpartition("@")
    if domain.encode("idna").decode("idna") == domain.lower():  # The codec turns ß into ss.
        domain = domain.encode("idna").decode()
    text = f"Thank you for your order. Your activation key is:\n\n{sale['key']}\n"
    send_mail(Address("", user, domain), f"Your activation key for {sale['product']}", text)
    log(f"the key of {sale['order']} was mailed")


def send_queued_key(key_hash: str, order: str, customer: str) -> None:
    """Mail a key, unless it has ended or was replaced since it was queued."""
    if hash_key(sale := call(SHOP, f"orders/{quote(order)}")) == key_hash and is_valid(sale):
        send_key(sale, customer)
        sql("UPDATE mail SET due_s = NULL WHERE key_hash = ?", key_hash)
    else:
        sql("DELETE FROM mail WHERE key_hash = ?", key_hash)
        queue_mail(sale, customer)


def send_due_mail() -> None:
    """Mail the queued keys, and the problems that have lasted an hour, again each day."""
    for key_hash, order, customer, *_ in sql("SELECT * FROM mail WHERE due_s <= ?", time.time()):
        if not attempt(f"the mail of {order}", send_queued_key, key_hash, order, customer):
            sql("UPDATE mail SET due_s = ? WHERE key_hash = ?", time.time() + RETRY_S, key_hash)
    if sql("SELECT 1 FROM problems WHERE alert_s <= ? LIMIT 1", time.time()):
        delay_s = DAY_S
        try:
            send_mail(ALERT_TO, "licraft's Paddle receiver needs attention", describe_problems())
        except (OSError, ValueError) as error:
            log(f"the alert to {ALERT_TO} failed: {error!r}")
            delay_s = RETRY_S
        sql("UPDATE problems SET alert_s = ?", time.time() + delay_s)


def describe_problems() -> str:
    """Return a line for each of the oldest problems, or "" if there are none."""
    lines = [f"{subject}: {error}\n" for subject, error, _ in sql("SELECT * FROM problems")]
    return "".join(lines[:20]) + (f"and {len(lines) - 20} more\n" if lines[20:] else "")


def check_signature(header: str, body: bytes) -> None:
    """Raise PermissionError unless Paddle has just signed this body."""
    sent = "".join(re.findall(r"\bts=([0-9]{1,12})", header)[:1])
    expected = hmac.digest(SECRET.encode(), sent.encode() + b":" + body, "sha256").hex()
    if not any(hmac.compare_digest(expected, h1) for h1 in re.findall("h1=([0-9a-f]+)", header)):
        raise PermissionError("the signature is wrong: check PADDLE_SECRET")
    if abs(age_s := time.time() - int(sent)) > 5:
        raise PermissionError(f"the signature is {age_s:.0f} s old: check this machine's clock")


def accept_webhook(header: str, body: bytes) -> None:
    """Raise PermissionError if the signature is bad, and queue a check for missed sales."""
    global heard_s
    try:
        check_signature(header, body)
    except PermissionError:
        queue(WEBHOOKS, RETRY_S)
        raise
    heard_s = time.time()


def queue_hint(event: Json) -> None:
    """Note which subscription, transaction or API key an event concerns."""
    data = event["data"]
    id = data.get("subscription_id") or data.get("transaction_id") or data["id"]
    if re.fullmatch("(sub|txn|apikey)_[a-z0-9]+", id):
        sql("REPLACE INTO tasks VALUES (?, ?)", API_KEY if id.startswith("apikey") else id, HINT)


class Handler(BaseHTTPRequestHandler):
    """The webhook, and the health check."""

    timeout = 4  # Paddle waits for 5 s, and retries an event until it gets the status 200.

    def do_POST(self) -> None:
        """Check and queue one event, and log why if that fails."""
        status = 413  # The status is that of the step that fails.
        try:
            if not 0 <= (size := int(self.headers.get("Content-Length", 0))) <= 2**20:
                raise ValueError("the body is larger than 1 MiB")
            status = 401
            accept_webhook(self.headers.get("Paddle-Signature", ""), body := self.rfile.read(size))
            status = 503
            queue_hint(json.loads(body))
            status = 200
        except Exception as error:  # noqa: BLE001 - every failure is logged, and Paddle retries
            log(f"a webhook failed: {type(error).__name__}: {error}")
        self.send_response_only(status)
        self.end_headers()

    def do_GET(self) -> None:
        """Report the problems. Only `/webhook` is public, so no other path may show them."""
        problems = describe_problems() if (is_known := self.path == "/healthz") else ""
        self.send_response_only(503 if problems else 200 if is_known else 404)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(problems.encode())


def repeat(action: Callable[[], None], has_failed: threading.Event) -> None:
    """Polling also finds the retries that have become due."""
    try:
        while True:
            action()
            time.sleep(0.25)
    finally:
        has_failed.set()


def serve() -> None:
    """Mail has its own thread, so that a slow mail server delays no key."""
    open_database()
    server = ThreadingHTTPServer(("127.0.0.1", int(environ.get("PORT", "7791"))), Handler)
    # A setting may have been corrected, so nothing waits for its retry.
    sql("UPDATE tasks SET due_s = 1 WHERE id IN (SELECT subject FROM problems)")
    sql("UPDATE mail SET due_s = 0 WHERE due_s > 0")
    sql("REPLACE INTO tasks VALUES (?, ?)", DAILY_RUN, time.time())
    has_failed = threading.Event()
    for action in (server.serve_forever, run_due_tasks, send_due_mail):
        threading.Thread(target=repeat, args=[action, has_failed], daemon=True).start()
    has_failed.wait()
    time.sleep(1)  # The thread prints its traceback, and then systemd restarts the process.
    sys.exit(1)


def list_purchases(query: str) -> Iterator[tuple[Json, Json]]:
    """Yield each customer that matches a query with each of their sales."""
    for customer in read_list(f"customers?status=active,archived&{query}"):
        for path in LISTS:
            for entity in read_list(f"{path}&customer_id={customer['id']}"):
                for name, _, _ in read_paddle(entity["id"]):
                    sales = read_sales(name).values()
                    yield from ((customer, sale) for sale in sales if "orders" in sale)


def main(arguments: list[str]) -> None:
    """Run the receiver, or one of the vendor's commands."""
    global is_dry_run
    parser = argparse.ArgumentParser(description="Without an option, run the receiver.")
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--dry-run", action="store_true", help="show what a daily run would do")
    group.add_argument("--find", metavar="TEXT", help="list the sales of a buyer's address or name")
    group.add_argument("--resend", metavar="ADDRESS", help="mail a buyer's valid keys again")
    options = parser.parse_args(arguments)
    if not arguments:
        serve()
    open_database(is_copy=True)
    if is_dry_run := options.dry_run:
        ids = [each["id"] for path in LISTS for each in read_list(path)]
        results = [attempt(API_KEY, check_api_key), *(attempt(id, refresh, id) for id in ids)]
        for (order,) in sql("SELECT sale FROM mail WHERE due_s IS NOT NULL"):
            log(f"{order}: mail its key")
        log(f"read {len(ids)} subscriptions and purchases, and changed nothing")
        sys.exit(0 if all(results) else 1)
    text = (options.find or options.resend or "").strip()
    if not text or (options.resend and "," in text):
        parser.error("give one buyer's address")
    found = list(list_purchases(f"{'search' if options.find else 'email'}={quote(text)}"))
    if not (found := [each for each in found if options.find or is_valid(each[1])]):
        sys.exit(f"{text} has no {'sale' if options.find else 'valid key'}")
    for customer, sale in found:
        end = "canceled" if sale["canceled"] else sale["expires"] or NEVER
        print(sale["order"], sale["product"], sale["machines"], end, repr(customer["email"]))
        if options.resend:
            send_key(sale, customer["id"])


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (OSError, ValueError) as error:
        sys.exit(str(error))
