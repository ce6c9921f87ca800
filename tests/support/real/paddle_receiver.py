"""The shipped receiver, a real activation service and a mock of Paddle, in virtual time."""

import io
import json
import sqlite3
import time
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace
from urllib.error import HTTPError, URLError

from licraft.activation.directory import ServiceDirectory
from licraft.activation.sales import SalesDesk
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from support.external.paddle import API_KEY, DAY_S, START_S, Paddle, at, build_id
from support.real.activation_routes import Shop

ROOT = Path(__file__).parents[3]
RECEIVER = ROOT / "config/paddle/receiver.py"
DAYS = {None: None} | {at(day)[:10]: day for day in range(-5, 800)}
SETTINGS = {
    "PADDLE_SECRET": "the destination's secret",
    "PADDLE_API_KEY": API_KEY,
    "PADDLE_API_URL": "http://paddle.invalid",
    "PADDLE_PRODUCTS": f"{build_id('pro', 'typo')}=cad-pro",
    "SELL_SINCE": "2020-01-01",
    "MAIL_FROM": "Sales <sales@example.com>",
    "ALERT_TO": "vendor@example.com",
    "SMTP_HOST": "127.0.0.1",
}


def create_vendor(directory):
    vendor = Shop(directory)
    for options in ("cad", "cad --product cad-pro --option edition=pro", "cam"):
        vendor.init(f"--feature {options} --grace-days 3")
    vendor.token = vendor.run("token").stdout.strip()
    return vendor


@cache
def compile_receiver(release):
    old = ROOT / f"tests/integration/licenses/paddle-receiver-{release}.txt"
    path = old if release else RECEIVER
    text = path.read_text().replace("\nThreadingHTTPServer((", "\n# ")  # 1.1's starts at once.
    return compile(text, path, "exec")


class World:
    """HTTP requests are function calls here, and so is mail unless `SMTP_PORT` is set."""

    def __init__(self, directory, monkeypatch):
        self.directory, self.monkeypatch = directory, monkeypatch
        self.now_s = START_S
        self.vendor = create_vendor(directory / "vendor")
        self.paddle = Paddle(self.time)
        self.mails, self.lines, self.errors = [], [], ExitStack()
        self.is_service_down, self.receiver = False, None
        self.open_service()
        monkeypatch.syspath_prepend(RECEIVER.parent)
        monkeypatch.setattr("sys.dont_write_bytecode", True)

    def open_service(self):
        self.store = Store(self.vendor.directory)
        self.service = ActivationService(
            ServiceDirectory(self.vendor.directory), self.store, self.time
        )

    def restore_service(self):
        self.store.close()
        self.vendor.restore()
        self.open_service()

    def close(self):
        self.stop()
        self.errors.close()
        self.store.close()

    def time(self):
        self.now_s += 0.002
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds

    @property
    def desk(self):
        """What the vendor's commands use."""
        self.sleep(2)
        return SalesDesk(self.service.directory, self.store, int(self.now_s) - 1)

    def load(self, release="", **settings):
        """Return a receiver's module: today's, or that of a release."""
        own = {"SHOP_TOKEN": self.vendor.token, "STATE_DIRECTORY": str(self.directory)}
        for name, value in (SETTINGS | own | settings).items():
            self.monkeypatch.setenv(name, value)
        module = ModuleType("receiver")
        exec(compile_receiver(release), vars(module))
        module.urlopen, module.log = self.urlopen, self.lines.append
        module.time = SimpleNamespace(time=self.time, sleep=self.sleep)
        module.deliver = lambda customer, key: None  # 1.1 has no mail.
        if "SMTP_PORT" not in settings:
            smtp = SimpleNamespace(send_message=self.mails.append, quit=time.time, close=time.time)
            module.smtplib = SimpleNamespace(SMTP=lambda *_, **__: smtp)
        return module

    def start(self, **settings):
        """Start or restart today's receiver, without its daily run."""
        self.stop()
        self.receiver = self.load(**settings)
        self.receiver.open_database()
        self.receiver.sql("PRAGMA synchronous = OFF")

    def stop(self):
        if self.receiver:
            self.receiver.db.close()

    def run_command(self, *arguments, **settings):
        """Return the exit status or the error's text."""
        module = self.load(**settings)
        try:
            return module.main(list(arguments)) or 0
        except SystemExit as error:
            return error.code
        finally:
            module.db.close()

    def urlopen(self, request, timeout):
        url, authorization = request.full_url, request.get_header("Authorization")
        if url.startswith(SETTINGS["PADDLE_API_URL"]):
            status, fields, headers = self.paddle.respond(url, authorization)
            body = json.dumps(fields).encode()
        elif self.is_service_down:
            raise URLError("Connection refused")
        else:
            method, path = request.get_method(), request.selector
            response = respond(self.service, method, path, request.data or b"", authorization)
            status, body, headers = response.status, response.body, {}
        if status >= 400:
            error = HTTPError(url, status, "", headers, io.BytesIO(body))
            raise self.errors.enter_context(error)  # Earlier releases do not close it.
        return io.BytesIO(body)

    def wait(self, seconds=0):
        """Let the receiver do what becomes due in this time."""
        end_s = self.now_s + seconds
        query = "SELECT due_s FROM tasks UNION SELECT due_s FROM mail"
        query += " UNION SELECT alert_s FROM problems"
        while True:
            self.receiver.run_due_tasks()
            self.receiver.send_due_mail()
            if self.now_s >= end_s:
                return
            due = [due_s for (due_s,) in self.receiver.sql(query) if due_s is not None]
            self.now_s = max(self.now_s, min([end_s, *due]))

    def wait_until(self, day):
        self.wait(START_S + day * DAY_S - self.now_s)

    def send(self, *events):
        """Let these events happen, and deliver their webhooks."""
        for event in events:
            self.paddle.apply(event)
            self.receiver.queue_hint(event)
            self.wait()

    def run_daily(self):
        """Do one daily run, and schedule no other."""
        self.receiver.queue(self.receiver.DAILY_RUN)
        self.wait()
        self.receiver.sql("DELETE FROM tasks WHERE id = ?", self.receiver.DAILY_RUN)
        self.wait(3000)

    def read_sales(self, history):
        desk = self.desk
        return {
            sale.name: desk.describe_fully(sale)
            for sale in self.store.list_sales()
            if sale.name[:30] in history.entities
        }

    def activates(self, sale):
        fields = {"key": sale["key"], "feature": sale["product"][:3], "machine": ["disk.1"]}
        body = json.dumps(fields | {"host": "desk"}).encode()
        return respond(self.service, "POST", "/v1/activations", body).status == 201

    def read_keys(self, history):
        """Return the product, machines and last day of each key that really activates."""
        sales = filter(self.activates, self.read_sales(history).values())
        return sorted((s["product"], s["machines"], DAYS[s["expires"]]) for s in sales)

    def list_mailed_keys(self):
        return [
            mail.get_content().split()[-1] for mail in self.mails if "key for" in mail["Subject"]
        ]

    def list_alerts(self):
        return [mail.get_content() for mail in self.mails if mail["To"] == SETTINGS["ALERT_TO"]]

    def dump_service(self):
        with closing(sqlite3.connect(self.store.path)) as db:
            return list(db.iterdump())
