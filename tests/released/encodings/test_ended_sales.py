"""What a vendor has canceled with a release stays canceled, and its shop sells nothing twice."""

import json
import shutil
from datetime import date

import pytest

from licraft.client import Client, NotLicensed
from licraft.errors import LicenseError
from licraft.licensing.keys import load_refusals
from licraft.schema.refusal_list import hash_code, hash_pool_key
from licraft.vendor import Register
from released import cancellations, data, formats, shop
from released.license_models import local_client


@pytest.fixture(params=formats.FORMATS[8:], ids=lambda folder: folder.name)
def folder(request):
    return request.param


@pytest.fixture
def canceled(folder, tmp_path):
    return shutil.copytree(folder / "canceled", tmp_path / "canceled")


@pytest.fixture
def recorded(canceled):
    return json.loads((canceled / "sales.json").read_bytes())


def test_a_register_has_the_same_current_sales(canceled, recorded):
    assert cancellations.describe_sales(Register(canceled / "sales.csv")) == recorded


def test_the_public_key_refuses_the_same_codes(canceled, recorded):
    entries = {id: hash_code(sale["code"]) for id, sale in recorded["sales"].items()}
    assert load_refusals(canceled / "vendor.pub") == {
        **{entries[id]: date.min for id in ("sim-1", "cam-1", "local-1", "moved")},
        entries["cad-1"]: cancellations.LAST_DAY,
        hash_pool_key(cancellations.LEAKED_KEY): date.min,
    }


@pytest.mark.parametrize("ended_by", ["cancellation", "refusal"])
def test_a_canceled_license_stays_unusable_on_its_machine(canceled, ended_by):
    machine = canceled / "local"
    if ended_by == "refusal":
        (machine / "config/licraft/licenses/cancellation.lic").unlink()
        shutil.copy(canceled / "vendor.pub", machine)
    with local_client(machine, 0, "later") as client, pytest.raises(NotLicensed) as denial:
        client.checkout("cad")
    assert denial.value.cause == "canceled"


@pytest.mark.gate
def test_a_pool_keeps_its_cancellations_and_installs_a_published_one(canceled, recorded):
    with data.served(canceled / "data") as (url, _), Client([url]) as client:

        def list_licensed():
            return {each.feature for each in client.features() if each.entitled}

        assert list_licensed() == {"cad", "cam"}
        with pytest.raises(LicenseError, match="canceled"):
            client.add_codes([recorded["sales"]["sim-1"]["code"]])
        (source,) = client.license_updates().vendors
        (published,) = (canceled / "www").iterdir()
        client.apply_license_update(source.vendor, published.read_text("ascii"), accept=True)
        assert list_licensed() == {"cad"}


def test_the_paddle_receiver_finishes_its_work_and_repeats_none(folder):
    histories = shop.build_histories()
    with shop.open_world() as world:
        shop.load(world, folder / "shop")
        world.paddle.apply(*(event for history in histories for event in history.events))
        world.start()
        assert "refused" in world.receiver.describe_problems()
        world.wait(3000)
        keys = [sale["key"] for each in histories for sale in world.read_sales(each).values()]
        assert len(keys) == 3
        assert sorted(world.list_mailed_keys()) == sorted(keys[1:])
        world.run_daily()
        assert (len(world.list_mailed_keys()), world.receiver.describe_problems()) == (2, "")
