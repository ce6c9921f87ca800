"""Keys that a release has sold, and machines that it has activated, keep working."""

import json
import shutil
import subprocess
from contextlib import closing

import pytest
from click.testing import CliRunner

from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from licraft.cli.main import cli
from licraft.client import Client
from licraft.offline.saved_seats import SavedSeats
from released import activations, data, formats
from released.upgrade_fixtures import PREVIOUS, run
from released.upgrade_fixtures import python as python


@pytest.fixture(params=formats.FORMATS[6:], ids=lambda folder: folder.name)
def folder(request, tmp_path):
    return shutil.copytree(request.param / "activation", tmp_path / "activation")


@pytest.fixture
def sold(folder):
    return json.loads((folder / "sold.json").read_bytes())


def test_the_vendor_sees_the_same_sales(folder, sold):
    words = ["vendor", "activation", "list", "--json", "--dir", str(folder / "service")]
    listed = json.loads(CliRunner().invoke(cli, words, catch_exceptions=False).stdout)
    assert list(data.lost(sold["sales"], listed)) == []


def test_each_sale_has_its_key_and_no_terms_of_a_shop(folder, sold):
    for order, key in sold["keys"].items():
        words = ["vendor", "activation", "list", order, "--json", "--dir", str(folder / "service")]
        (sale,) = json.loads(CliRunner().invoke(cli, words, catch_exceptions=False).stdout)["sales"]
        assert (sale["key"], sale["shop_terms"]["product"]) == (key, "")


@pytest.mark.parametrize(("order", "status"), [("unused", 201), ("full", 409), ("canceled", 403)])
def test_a_key_keeps_its_terms(folder, sold, order, status):
    key = sold["keys"][order]
    assert activations.activate(folder / "service", sold["time_s"], key, "ws3")[0] == status


def test_an_activated_machine_has_its_seat_and_can_renew_it(folder, sold):
    with data.machine(folder / "machine", sold["time_s"] + 60):
        with Client(vendor_key=folder / "vendor.pub") as client, client.checkout("cad") as seat:
            assert (seat.valid, seat.offline) == (True, True)
        ticket = SavedSeats().read(seat.id).ticket
    path = f"/v1/offline/{ticket.id}/renewal"
    fields = {"key": ticket.key, "machine": ticket.machine}
    assert activations.post(folder / "service", sold["time_s"] + 60, path, **fields)[0] == 200


def test_a_key_can_be_replaced_and_changed_by_a_fact(folder, sold):
    def run(*words):
        words = ["vendor", "activation", *words, "--dir", str(folder / "service")]
        return CliRunner().invoke(cli, words, catch_exceptions=False).stdout.strip()

    def activate(key, host):
        return activations.activate(folder / "service", sold["time_s"], key, host)

    new = run("replace", "renewal")
    assert "was replaced" in activate(sold["keys"]["full"], "ws2")[1]["detail"]
    body = json.dumps({"order": "full", "time": sold["time_s"] + 60, "machines": 3}).encode()
    header = f"Bearer {run('token')}"
    with closing(Store(folder / "service")) as store:
        directory = ServiceDirectory(folder / "service")
        service = ActivationService(directory, store, lambda: sold["time_s"] + 60)
        assert json.loads(respond(service, "POST", "/v1/terms", body, header).body)["key"] == new
    assert [activate(new, f"ws{number}")[0] for number in range(4)] == [201, 201, 201, 409]


OPEN_STORE = """
import pathlib, sys
from licraft.activation.store import Store

store = Store(pathlib.Path(sys.argv[1]))
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.gate
@pytest.mark.parametrize(
    ("python", "version"), [("f6c723a7", 7), ("3c3c8051", 7), (PREVIOUS, 8)], indirect=["python"]
)
def test_a_change_in_the_log_of_a_killed_service_is_kept(python, version, tmp_path):
    recorded = formats.FORMATS[version - 1] / "activation"
    sold = json.loads((recorded / "sold.json").read_bytes())
    service = shutil.copytree(recorded / "service", tmp_path / "service")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*python, "-c", OPEN_STORE, service], **pipes) as process:
        process.stdout.readline()
        run(python, "-m", "licraft", "vendor", "activation", "cancel", "unused", "--dir", service)
        process.kill()
    assert (service / "activations.db-wal").stat().st_size
    statuses = {
        order: activations.activate(service, sold["time_s"], key, "ws3")[0]
        for order, key in sold["keys"].items()
    }
    assert statuses == {"full": 409, "unused": 403, "canceled": 403}
