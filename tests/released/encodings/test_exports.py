"""Today's code opens the backups, offline seats and vendor's register that a release wrote."""

import json
import shutil
import socket
import tarfile

import httpx
import pytest

from licraft.client import Client, PoolUnavailable
from licraft.vendor import Register, load_private_key, load_public_key, read_code
from released import data, exports, formats


@pytest.fixture(params=formats.FORMATS[2:], ids=lambda folder: folder.name)
def folder(request):
    return request.param


@pytest.fixture
def offline_url():
    """The URL of a port that is reserved for the test and refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


def read_json(path):
    return json.loads(path.read_bytes())


def restored_by_the_release(folder):
    """What a release said after a restore, without its idle reserved seats.

    Those were wrong: it did not count the seats that the reservation's users had booked.
    """
    said = read_json(folder / "saved-pool/restored.json")
    for feature in (said["distribution show cad"], *said["features"]["features"]):
        del feature["reserved"]
    for instance in said["GET /v1/pool"].get("instances", [])[-1:]:
        del instance["id"]  # Each restore generates a new one.
    for booking in said["booking list"]:
        booking.pop("last_active", None)  # It is the time of the restore.
    return said


def use_machine(folder, recorded, directory):
    """Run on a copy of a recorded machine, at the time of the recording."""
    shutil.copytree(folder / recorded / "machine", directory / "machine")
    return data.machine(directory / "machine", data.recorded_at_s(folder / "data"))


def offline_features(url):
    return sorted(seat["feature"] for seat in data.run("offline list --pool", url))


# --- Backups ---


@pytest.mark.sweep
@pytest.mark.gate
def test_a_pool_is_restored_from_an_archive(folder):
    restored = exports.restore_archive(folder)
    assert list(data.lost(restored_by_the_release(folder), restored)) == []
    original = read_json(folder / "answers.json")
    for command in ("policy show", "offline list --pool"):
        assert list(data.lost(original[command], restored[command])) == []
    assert restored["GET /v1/pool"]["pool_key"] == original["GET /v1/pool"]["pool_key"]
    assert "denied" in {event["kind"] for event in restored["usage"]}


@pytest.mark.sweep
@pytest.mark.gate
def test_a_pool_is_restored_through_the_api(folder):
    expected = restored_by_the_release(folder)
    del expected["usage"]  # Only the archive has the usage log.
    with exports.empty_server(folder) as (url, _), Client([url]) as client:
        saved = (folder / "saved-pool/response.json").read_bytes()
        httpx.put(f"{url}/v1/saved", content=saved, trust_env=False).raise_for_status()
        client.install_policy(expected["policy show"]["text"], anyway=True)
        client.install_license((folder / "data/alpha/license.yaml").read_text("utf-8"))
        assert list(data.lost(expected, exports.describe_pool(url))) == []


def test_the_pool_directory_is_restored_from_an_archive(folder, tmp_path):
    archive, directory = exports.write_archive(folder, tmp_path), tmp_path / "pool"
    data.output_of("pool", "restore", archive, "--into", directory)
    with tarfile.open(archive) as tar:
        saved = {m.name: tar.extractfile(m).read() for m in tar if m.name.startswith("pool/")}
    assert {"pool/admin.token", "pool/alpha.key", "pool/pool.secret"} <= saved.keys()
    for name, content in saved.items():
        if not name.endswith(".yaml"):  # The list of servers in these is updated.
            assert (tmp_path / name).read_bytes() == content
    assert [path.name for path in directory.glob("*.yaml")] == ["alpha.yaml"]
    assert (directory / "alpha.key").stat().st_mode & 0o777 == 0o600


# --- Offline seats ---


def test_an_offline_seat_works_without_a_server(folder, tmp_path, offline_url):
    with (
        use_machine(folder, "data", tmp_path),
        Client([offline_url]) as client,
        client.checkout("cad") as seat,
    ):
        assert (seat.valid, seat.offline, seat.count) == (True, True, 1)
        assert (seat.version, seat.options) == ("2027", {"site": "north"})
        with pytest.raises(PoolUnavailable):
            client.checkout("cad")


@pytest.mark.parametrize("step", ["answered", "proved"])
def test_a_recorded_response_is_accepted(folder, step, tmp_path, offline_url):
    vendor_key = folder / "data/vendor.pub" if step == "proved" else None
    with use_machine(folder, f"by-hand/{step}", tmp_path):
        data.output_of("offline", "accept", (folder / f"by-hand/{step}/answer.txt").read_text())
        with Client([offline_url], vendor_key=vendor_key) as client, client.checkout("cam") as seat:
            assert (seat.valid, seat.offline, seat.count) == (True, True, 1)


def test_a_returned_seat_stays_unusable(folder, tmp_path, offline_url):
    with (
        use_machine(folder, "by-hand/returned", tmp_path),
        Client([offline_url]) as client,
        pytest.raises(PoolUnavailable),
    ):
        client.checkout("cam")


@pytest.mark.sweep
@pytest.mark.gate
def test_recorded_request_and_return_texts_are_processed(folder, tmp_path):
    request = (folder / "by-hand/requested/request.txt").read_text()
    returned = (folder / "by-hand/returned/return.txt").read_text()
    with data.served(folder / "data") as (url, _):
        assert offline_features(url) == ["cad", "cam", "cam", "cam"]
        data.output_of("offline", "return", "--text", returned, url=url)
        assert offline_features(url) == ["cad", "cam", "cam"]
        answer = data.output_of("offline", "answer", request, url=url)
        assert offline_features(url) == ["cad", "cam", "cam", "cam"]
    with use_machine(folder, "by-hand/requested", tmp_path):
        assert "1 seat of cam" in data.output_of("offline", "accept", answer)


# --- The vendor's register ---


def test_a_register_is_listed_and_continued(folder, tmp_path):
    shutil.copytree(folder / "register", tmp_path, dirs_exist_ok=True)
    (tmp_path / "vendor.key").chmod(0o600)
    key = load_private_key(tmp_path / "vendor.key", exports.PASSPHRASE)
    public = load_public_key(tmp_path / "vendor.pub")
    register, recorded = Register(tmp_path / "sales.csv"), read_json(tmp_path / "sales.json")
    assert exports.describe_sales(register) == recorded
    assert all(read_code(sale["code"], [public]).trusted for sale in recorded.values())

    repeated = register.sell(key, "Acme", id="order-4", feature="cam", count=2)
    assert repeated.code.code == recorded["order-4"]["code"]
    renewal = register.renew(key, "order-3", "2999-12-31", id="order-5")
    assert (renewal.customer, str(renewal.code.starts)) == ("Müller, Inc.", "2999-01-01")
    assert exports.describe_sales(register).keys() == {*recorded, "order-5"}
    assert register.path.read_bytes().startswith((folder / "register/sales.csv").read_bytes())


def test_the_sales_of_a_release_can_be_moved_and_canceled(folder, tmp_path):
    register = Register(shutil.copy(folder / "register/sales.csv", tmp_path))
    key = load_private_key(folder / "register/vendor.key", exports.PASSPHRASE)
    moved = register.move_to_pool(key, 43 * "n", old="order-1")
    assert {(sale.code.version, sale.code.count) for sale in moved} == {("2028", 4), ("2027", 6)}
    canceled = register.cancel(key, "order-3")
    assert sorted(sale.code.cancels for sale in canceled) == ["order-2", "order-3"]
    recorded = read_json(folder / "register/sales.json")
    assert list(data.lost(recorded, exports.describe_sales(register))) == []
