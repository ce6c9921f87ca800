"""The table of host programs by kinds of seat, with real packages, servers and processes.

A test is one row. Each cell works, or raises a ClientError that gives the cause and what to do.
"""

import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest
from integration.helpers import hosted_application
from support.real.activation import ActivationVendor
from support.real.activation_nginx import behind_nginx
from support.real.bound_licenses import bound_code, install, license_request, vendor_key
from support.real.expiring_ca import https_server
from support.real.processes import ServerPool
from support.runner import connection_files
from support.runner.license_directories import private_license_directories

from licraft.client import Client, ClientError, machine_id
from licraft.licensing.codes import make_code
from licraft.offline.connection_file import PoolConnection, format_connection
from licraft.provisioning.certificate_authority import create_ca

pytestmark = pytest.mark.gate

ROOT = Path(__file__).resolve().parents[3]
WORKS = {kind: kind for kind in hosted_application.KINDS} | {"activation": "offline"}
"""The license model of each kind of seat."""

PLAIN = "import application; application.print_row()"
INJECT = "import truststore; truststore.inject_into_ssl()\n"
LATE_WORKER = """
import threading, application

def work():
    threading.main_thread().join()
    application.print_row()

threading.Thread(target=work).start()
"""
FORKED_WORKER = """
import multiprocessing, application

clients = {kind: application.create_client(kind) for kind in application.KINDS}
for kind, client in clients.items():
    application.use_seat(client, kind)
with clients["pool"].checkout("pool") as seat:
    worker = multiprocessing.get_context("fork").Process(
        target=application.print_row, args=[clients.get]
    )
    worker.start()
    worker.join()
    assert seat.checkin()
"""
SUBINTERPRETER = """
import _testcapi
_testcapi.run_in_subinterp(
    "import sys; sys.path.insert(0, ''); import application; application.print_row()"
)
"""
GEVENT = """
from gevent import monkey; monkey.patch_all()
import gevent, application
gevent.spawn(application.print_row).get()
"""
TK = """
import queue, time, tkinter, application

window, callbacks = tkinter.Tk(), queue.SimpleQueue()

def run_callbacks():
    window.after(50, run_callbacks)
    while not callbacks.empty():
        callbacks.get()()

def wait(future):
    future.add_done_callback(lambda _: window.quit())
    future.exception()
    time.sleep(1.5)  # The seat has arrived, but the application is still loading.
    window.mainloop()
    return future.result()

window.after(0, run_callbacks)
application.print_row(lambda kind: application.create_client(kind, callbacks.put), wait)
"""
QT = """
from PySide6.QtCore import QEventLoop, QTimer
from PySide6.QtWidgets import QApplication, QLabel
import application

app, window = QApplication(["qt", "-platform", "offscreen"]), QLabel()

def call(run):
    QTimer.singleShot(0, window, run)

def wait(future):
    loop = QEventLoop()
    QTimer.singleShot(0, lambda: future.add_done_callback(lambda _: loop.quit()))
    loop.exec()
    return future.result()

application.print_row(lambda kind: application.create_client(kind, call), wait)
"""


def run(*command, **variables):
    return subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, timeout=600
    )


def check(*command):
    done = run(*command)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    """Run a pool and an activation service over HTTPS, and yield the application's environment."""
    directory = tmp_path_factory.mktemp("hosts")
    with (
        closing(ServerPool(directory / "pool", 1, ttl_s=18)) as pool,
        pytest.MonkeyPatch.context() as patch,
    ):
        pool.enable_https()
        pool.environ["LICRAFT_CA"] = str(pool.directory / "ca.crt")
        pool.start()
        vendor = ActivationVendor(directory / "vendor")
        pool.wait_ready()
        key = license_request(pool, "alpha")["pool_key"]
        codes = [bound_code(pool, key, feature) for feature in ("pool", "offline")]
        install(pool, *codes, sequence=1, at="alpha")
        ca = (pool.directory / "ca.crt").read_text()
        connection = PoolConnection("acme", tuple(pool.urls.values()), pool.client, ca)
        (directory / "acme.licraft").write_text(format_connection(connection))
        local_codes = (
            make_code(vendor.private, feature="trial", trial_days=14),
            make_code(vendor.private, feature="node-locked", machine=machine_id()),
        )
        with behind_nginx(vendor, directory / "nginx", patch):
            service_ca = os.environ["SSL_CERT_FILE"]
            patch.undo()  # pip needs the system's CAs.
            vendor.init("--feature activation")
            with vendor.serve():
                settings = {
                    "connection": str(directory / "acme.licraft"),
                    "vendor_key": vendor_key(pool) + vendor.public,
                    "service": vendor.url,
                }
                environ = {"SSL_CERT_FILE": service_ca, "LICRAFT_LICENSE": "\n".join(local_codes)}
                yield vendor, settings, environ


@pytest.fixture
def run_row(variables, request, tmp_path, monkeypatch):
    """Return a function that runs a host program, and returns its row of the table."""
    vendor, settings, environ = variables
    shutil.copy(hosted_application.__file__, tmp_path / "application.py")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    settings = settings | {
        "activation_key": vendor.sell(tmp_path.name),
        "wait_for_renewal": request.node.get_closest_marker("soak") is not None,
    }

    def run_host(*command):
        done = run(*command, HOSTED_SETTINGS=json.dumps(settings), **home, **environ)
        assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
        return json.loads(done.stdout)

    with private_license_directories(tmp_path / "home") as home:
        yield run_host


def install_client_with(*packages, python=sys.executable):
    """Install `licraft-client` and `packages` in a new environment, and return its Python."""
    check(python, "-m", "venv", "venv")
    check("venv/bin/pip", "install", f"{ROOT}/clients/python[proof]", *packages)
    return "venv/bin/python"


@pytest.mark.parametrize(
    "program",
    [INJECT + PLAIN, LATE_WORKER, FORKED_WORKER, SUBINTERPRETER],
    ids=["truststore", "worker-after-main-thread", "forked-worker", "subinterpreter"],
)
def test_every_kind_of_seat_works(run_row, program):
    assert run_row(sys.executable, "-c", program) == WORKS


SERVER_WITH_TRUSTSTORE_OF_WINDOWS = """
import runpy, ssl, sys

def verify(context, chain, server_hostname=None):
    if not chain:
        raise ssl.SSLCertVerificationError("Peer sent no certificates to verify")

sys.modules["truststore._api"]._verify_peercerts_impl = verify
runpy.run_module("licraft", run_name="__main__")
"""


def test_a_server_accepts_clients_under_truststore(tmp_path):
    """On Windows, truststore rejects every peer without a certificate, even on a server's side."""
    command = [sys.executable, "-c", INJECT + SERVER_WITH_TRUSTSTORE_OF_WINDOWS, "run", "--config"]
    with https_server(tmp_path, run=lambda config: [*command, str(config)]) as started:
        context = ssl.create_default_context(cadata=started.ca.cert)
        with Client(started.url, verify=context) as client, client.checkout("cad") as seat:
            assert seat.count == 1


def test_a_second_interpreter_is_told_why_cryptography_does_not_load(run_row):
    row = run_row(sys.executable, "-c", "import cryptography.exceptions" + SUBINTERPRETER)
    (message,) = set(row.values())
    assert message.startswith("invalid_request: vendor_key: cannot load cryptography")
    assert "not yet support subinterpreters" in message
    assert "use only the main interpreter" in message


@pytest.mark.soak
@pytest.mark.parametrize(
    ("package", "program"),
    [
        ("pip-system-certs", f"import ssl; assert ssl.SSLContext.__module__ != 'ssl'; {PLAIN}"),
        ("gevent", GEVENT),
        ("gevent", GEVENT.replace("patch_all()", "patch_all(thread=False)")),
        ("PySide6-Essentials", QT),
    ],
    ids=["pip-system-certs", "gevent", "gevent-with-real-threads", "qt"],
)
def test_every_kind_of_seat_works_with_a_package(run_row, package, program):
    assert run_row(install_client_with(package), "-c", program) == WORKS


@pytest.mark.soak
def test_every_kind_of_seat_works_before_the_main_loop_of_tk(run_row):
    assert run_row("xvfb-run", "-a", sys.executable, "-c", TK) == WORKS


@pytest.mark.soak
def test_every_kind_of_seat_works_in_a_pyinstaller_bundle(run_row):
    Path("bundle.py").write_text(PLAIN)
    # PyInstaller needs a shared libpython. Debian's Python has one, unlike conda-forge's 3.15.
    python = install_client_with("pyinstaller", python="/usr/bin/python3.11")
    check(python, "-m", "PyInstaller", "--onefile", "bundle.py")
    shutil.rmtree("venv")
    assert run_row("dist/bundle") == WORKS


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with https_server(tmp_path_factory.mktemp("https"), tokens=True) as started:
        yield started


@pytest.mark.parametrize("words", [["status"], ["exec", "cad", "--", "true"]], ids=" ".join)
def test_commands_verify_the_ca_of_a_connection_file_under_truststore(server, tmp_path, words):
    def run_command(ca):
        connection_files.install(PoolConnection("acme", (server.url,), server.token, ca))
        return run(sys.executable, "-m", "licraft", *words, PYTHONPATH=str(tmp_path))

    (tmp_path / "sitecustomize.py").write_text(INJECT)
    trusted = run_command(server.ca.cert)
    assert trusted.returncode == 0, trusted.stderr
    refused = run_command(create_ca("other", server.now).cert)
    assert refused.returncode == 3
    assert "not signed by the CA" in refused.stdout + refused.stderr


TRY_CAS = """
import logging, ssl, sys
standard = ssl.create_default_context(cafile="right.crt")
import truststore; truststore.inject_into_ssl()
from licraft.client import Client, PoolUnavailable

logging.basicConfig(stream=sys.stdout, format="%(message)s")
unlisted = ssl.create_default_context(cafile="right.crt")
for verify in (standard, unlisted, "expiring.crt", "wrong.crt"):
    try:
        with Client(*sys.argv[1:], verify=verify) as client:
            client.checkout("cad")
        print("granted")
    except PoolUnavailable as error:
        print("refused" if "untrusted CA" in str(error) else error)
"""


def test_verify_keeps_its_meaning_under_truststore(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("right.crt").write_text(server.ca.cert)
    Path("expiring.crt").write_text(server.ca_copy(10))
    Path("wrong.crt").write_text(create_ca("other", server.now).cert)
    # The system trusts the server, but `verify` replaces the system's CAs.
    done = run(sys.executable, "-c", TRY_CAS, server.url, server.token, SSL_CERT_FILE="right.crt")
    warning = server.warning(tmp_path / "expiring.crt", 10)
    assert done.stdout.splitlines() == ["granted", "granted", warning, "granted", "refused"]


def test_a_python_that_refuses_threads_is_named_as_the_cause(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(ClientError, match=r"interpreter shutdown.*call client\.start") as raised:
        Client("http://127.0.0.1:9").start()
    assert raised.value.code == "no_thread"


PEER_CONTEXTS = """
import pathlib, ssl, sys
from licraft.replication.peer_credentials import PeerCredentials

peer = PeerCredentials(*map(pathlib.Path, sys.argv[1:])).load()
for context, is_server in (peer.accepting, True), (peer.dialing, False):
    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=is_server)
    print(len(context.get_ca_certs()), context.verify_mode == ssl.CERT_REQUIRED)
"""


def test_peers_trust_only_the_ca_of_their_pool_under_truststore(tmp_path):
    with closing(ServerPool(tmp_path, 1)):
        files = [tmp_path / name for name in ("ca.crt", "alpha.crt", "alpha.key")]
        done = run(sys.executable, "-c", INJECT + PEER_CONTEXTS, *files)
    assert done.stdout == "1 True\n1 True\n", done.stderr
