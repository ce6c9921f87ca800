"""Today's code opens what a release stored for sites, prices, named users and local licenses."""

import json
import shutil
from functools import partial

import pytest
from support.real.processes import READY_S, wait_for

from licraft.errors import NotLicensed
from released import data, formats, holdings, license_models, replicated
from released.license_models import TRIAL_DAYS, USED_DAYS, local_client

either_pool = pytest.mark.parametrize("pool", ["parent", "site"])


@pytest.fixture(params=formats.FORMATS[3:], ids=lambda folder: folder.name)
def folder(request):
    return request.param


@pytest.fixture
def machine(folder, tmp_path):
    return shutil.copytree(folder / "local", tmp_path / "machine")


@either_pool
def test_the_log_of_a_real_pool_leads_to_the_same_states(folder, pool):
    assert replicated.other_state(formats.read_lines(folder / pool / "log.txt")) == ""


@pytest.mark.sweep(4)
@either_pool
def test_a_server_keeps_every_kind_of_seat(folder, pool):
    held = json.loads((folder / pool / "held.json").read_bytes())
    with license_models.served(folder / pool) as http:

        def post(path, body):
            return http.post(path, json=body).json()

        for seat in held["seats"]:
            wait_for(partial(holdings.renew, post, seat), READY_S, seat["name"])
        listed = license_models.list_held(lambda path: http.get(path).json(), held["listed"])
        assert list(data.lost(held["listed"], listed)) == []
        if pool == "parent":
            holdings.check_new_requests(post)
        if pool == "parent" and folder in formats.FORMATS[5:]:
            pro = {"feature": "suite", "options": holdings.PRO}
            holdings.check_new_requests(post, [("eve", pro)], [("eve", {"feature": "suite"})])


def test_a_statement_is_verified(folder):
    (statement,) = folder.glob("statements/usage-*")
    verified = license_models.verify_statement(statement, folder / "parent/alpha/license.yaml")
    recorded = json.loads((folder / "statements/verified.json").read_bytes())
    assert list(data.lost(recorded, verified)) == []


def test_a_node_locked_license_fits_its_machine(machine):
    with local_client(machine, 400, "later") as client, client.checkout("cad") as seat:
        assert (seat.license_model, seat.version) == ("node-locked", "2027")
        assert seat.options == {"edition": "pro"}


@pytest.mark.parametrize("deleted", ["trial-*", "state/**/trials/*"])
def test_a_trial_continues_from_either_record(machine, deleted):
    records = list(machine.glob(deleted))
    assert records
    for record in records:
        record.unlink()
    with local_client(machine, USED_DAYS + 1, "later") as client, client.checkout("sim") as seat:
        assert (seat.license_model, seat.expires_in_days) == ("trial", TRIAL_DAYS - USED_DAYS - 1)


@pytest.mark.parametrize(("day", "cause"), [(1, "clock_set_back"), (TRIAL_DAYS, "trial_ended")])
def test_a_trial_does_not_start_again(machine, day, cause):
    with local_client(machine, day, "later") as client, pytest.raises(NotLicensed) as denial:
        client.checkout("sim")
    assert denial.value.cause == cause
