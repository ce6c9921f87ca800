"""The programs of `docs/sell/embedding.rst` work in their frameworks, where these are installed."""

import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

import licraft.client
from docs.page import File, steps
from licraft.client import Client, NotProved
from licraft.licensing.keys import generate, public_text
from licraft.pytest_fixtures import LicensePool

pytestmark = pytest.mark.gate

PAGE = Path(__file__).resolve().parents[2] / "docs/sell/embedding.rst"
PROGRAMS = {step.name: step.text for step in steps(PAGE.read_text("utf-8")) if type(step) is File}

USER = """
import time
from PySide6.QtWidgets import QApplication
from licraft.client import Client

def look(app):
    seen, until_s = [], time.monotonic() + 50
    while "save now" not in seen and time.monotonic() < until_s:
        app.processEvents()
        if (text := window.text()) not in seen:
            seen.append(text)
            if text == "begin":
                with Client() as administrator:
                    (mine,) = administrator.authorizations("cad").authorizations
                    administrator.remove(mine.id)
    print(*seen, sep=", ")

QApplication.exec = look
"""
"""Looks at the window, and has its seat taken away."""

SLOW_TK = """
import time, tkinter

def start_late(window, mainloop=tkinter.Tk.mainloop):
    waiting.result()
    time.sleep(2)  # Tk refuses another thread's call after waiting 1 s for the main loop.
    waiting.add_done_callback(lambda _: window.quit())
    mainloop(window)
    print(label["text"])

tkinter.Tk.mainloop = start_late
"""


WORKER = """
from celery.contrib.testing.worker import start_worker

app.conf.update(broker_url="memory://", result_backend="cache+memory://")
with start_worker(app, perform_ping_check=False):
    print(mesh.delay().get(timeout=50))
"""


@pytest.fixture(autouse=True)
def _pool(licraft_pool: LicensePool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("LICRAFT_SERVERS", licraft_pool.urls[0])
    monkeypatch.chdir(tmp_path)
    (tmp_path / "pool").mkdir()
    shutil.copy(licraft_pool.vendor_key, "pool/vendor.pub")


def loaded(name: str) -> ModuleType:
    """A program of the page as a module."""
    module = ModuleType(name)
    exec(compile(PROGRAMS[name], name, "exec"), module.__dict__)
    return module


def in_use() -> int:
    """The seats of cad that are in use."""
    with Client() as client:
        return client.feature("cad").in_use


def test_a_notebook_has_a_seat_while_its_cell_runs() -> None:
    pytest.importorskip("ipykernel")
    nbclient, nbformat = pytest.importorskip("nbclient"), pytest.importorskip("nbformat")
    cell = nbformat.v4.new_code_cell(PROGRAMS["cell.py"])
    nbclient.NotebookClient(nbformat.v4.new_notebook(cells=[cell])).execute()
    assert [output.text for output in cell.outputs] == ["a mesh, with a seat of cad\n"]
    assert in_use() == 0


def test_a_program_without_a_client_has_its_vendors_pool_alone() -> None:
    """The page says so of `vendor_key`, beside its first program."""
    another = public_text(generate().public)
    with pytest.raises(NotProved):
        licraft.client.seat("cad", vendor_key=another)
    with licraft.client.seat("cad", vendor_key="pool/vendor.pub") as proved:
        assert proved.valid
    assert in_use() == 0


@pytest.mark.soak
def test_a_window_shows_that_its_seat_comes_and_goes(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("PySide6")
    monkeypatch.setenv("QT_QPA_PLATFORM", "offscreen")
    program = [sys.executable, "-c", USER + PROGRAMS["window.py"]]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("waiting for a seat, begin, save now\n", "")
    assert in_use() == 0


@pytest.mark.soak
def test_a_tk_window_learns_of_a_seat_that_arrived_before_its_main_loop() -> None:
    program = ["xvfb-run", "-a", sys.executable, "-c", SLOW_TK + PROGRAMS["tk_window.py"]]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("begin\n", "")
    assert in_use() == 0


def test_a_web_service_has_a_seat_for_its_requests() -> None:
    testclient = pytest.importorskip("fastapi.testclient")
    with testclient.TestClient(loaded("service.py").app) as browser:
        assert browser.get("/mesh").json() == "a mesh"
    assert in_use() == 0


def test_a_worker_has_a_seat_for_its_task() -> None:
    pytest.importorskip("celery")
    # In a process of its own: it changes how all of its process logs.
    program = [sys.executable, "-c", PROGRAMS["worker.py"] + WORKER]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert done.stdout == "a mesh\n", done.stderr
    assert in_use() == 0
