"""Today's code opens a release's license updates, connection files and recovery files.

Most of these files are ignored if they cannot be read, so a server that starts proves nothing.
"""

import json
import shutil
import socket
from unittest import mock

import pytest

from licraft.cli.common.connection.installed import list_admin_sources, read_source
from licraft.cli.setup.layout import read_record
from licraft.client import Client
from licraft.errors import DataError
from licraft.offline.checkout_records import find_abandoned_records
from licraft.offline.connection_file import find_connections
from licraft.offline.saved_servers import list_server_urls
from licraft.provisioning import formed_marker
from licraft.replication.journal_damage import inspect_journal
from licraft.server.seats.usage_ceilings import UsageCeilings
from released import calls, data, formats, holdings, license_updates, machine_files


@pytest.fixture(params=formats.FORMATS[5:], ids=lambda folder: folder.name)
def folder(request):
    return request.param


@pytest.fixture
def desktop(folder, tmp_path):
    copy = shutil.copytree(folder / "desktop", tmp_path / "desktop")
    for path in copy.rglob("*"):
        path.chmod(0o700)  # Git does not keep the modes.
    with machine_files.desktop(copy):
        yield copy


# --- License updates and renewals ---


@pytest.mark.gate
def test_license_updates_and_rollbacks_get_the_same_responses(folder):
    assert list(calls.differences(folder / "updates")) == []


@pytest.mark.gate
def test_a_pool_keeps_a_held_update_and_installs_a_published_file(folder):
    with data.served(folder / "updates/data") as (url, _), Client([url]) as client:
        (source,) = client.license_updates().vendors
        assert [held.codes for held in source.held] == [("sim-1",)]
        assert license_updates.apply_published_file(client, folder / "updates").added == ["cam-1"]


@pytest.mark.parametrize("day", [0, license_updates.OFFLINE_DAYS - 1])
def test_an_offline_seat_has_a_proof_before_and_after_a_renewal(folder, tmp_path, day):
    recorded = folder / "updates/data"
    machine = shutil.copytree(recorded / "machine", tmp_path / "machine")
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        with (
            data.machine(machine, data.recorded_at_s(recorded) + day * holdings.DAY_S),
            Client([url], vendor_key=recorded / "vendor.pub") as client,
            client.checkout("cad") as seat,
        ):
            assert (seat.valid, seat.offline) == (True, True)


# --- A desktop ---


def test_connection_files_are_found(desktop):
    assert machine_files.make_connection(desktop) in find_connections()[0].values()
    (source,) = list_admin_sources()
    assert read_source(source) == machine_files.make_connection(desktop, admin=True)


def test_learned_servers_are_remembered(desktop):
    urls = list_server_urls(machine_files.make_connection(desktop))
    assert urls == (*machine_files.SERVERS, machine_files.LEARNED_SERVER)


@pytest.mark.usefixtures("desktop")
def test_the_seats_of_a_crashed_application_are_found():
    (record,) = find_abandoned_records(machine_files.SERVERS)
    assert list(data.lost([machine_files.SEAT], [vars(seat) for seat in record.seats])) == []


# --- A server ---


def test_setup_remembers_its_choices(folder):
    assert read_record(folder / "setup") == machine_files.SETUP


def test_a_marker_still_prevents_an_empty_start(folder):
    name = formed_marker.format_marker_name(machine_files.SETTINGS)
    stored = formed_marker.read_marker(folder / "setup" / name)
    current = machine_files.build_marker(folder / "setup")
    assert stored == current
    assert formed_marker.is_permit_valid(current.permit, machine_files.PERMITTED_AT)
    assert not formed_marker.may_start_empty([stored], current, machine_files.PERMITTED_AT)


def test_damage_after_a_clean_shutdown_is_detected(folder, tmp_path):
    data.unpack(folder / "updates/data", tmp_path)
    journal = tmp_path / "alpha/journal"
    journal.write_bytes(journal.read_bytes()[:-1])
    with pytest.raises(DataError, match="after a clean shutdown"):
        inspect_journal(journal.parent)


def test_usage_ceilings_are_read(folder):
    context = mock.Mock()
    context.config.data_dir = folder / "updates/data/alpha"
    context.state.table.features = ["cad"]
    context.state.servers = {}
    stored = json.loads((context.config.data_dir / "ceilings.json").read_bytes())
    loaded = UsageCeilings(context, mock.Mock()).load(stored["incarnation"])
    assert loaded["cad"] == stored["ceilings"]["cad"] > 0
