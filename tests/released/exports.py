"""Files that users keep outside a server: pool backups, offline texts and the vendor's register.

They are recorded from format 3 on. All keys and tokens in them were generated for the recording.
"""

import base64
import contextlib
import json
import os
import shutil
import tempfile
import time
from pathlib import Path
from unittest import mock

import httpx
from support.network.loopback import free_ports
from support.real.processes import wait_for

from licraft.vendor import Register, make_code, read_code, write_keys
from released import data, text

PASSPHRASE = "only for tests"
RESTORED = (
    "features",
    "license show",
    "policy show",
    "booking list",
    "offline list --pool",
    "distribution show cad",
)
"""The commands whose output describes a restored pool."""


def write_archive(folder, directory):
    """Decode the recorded `licraft pool save` archive into `directory`, and return its path."""
    archive = directory / "acme.tgz"
    archive.write_bytes(base64.decodebytes((folder / "saved-pool/acme.tgz.base64").read_bytes()))
    return archive


@contextlib.contextmanager
def empty_server(folder):
    """Run a new server with the recorded pool's secret; yield its URL and its directory.

    The server runs without TLS, because the certificates in the archive will expire.
    """
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        shutil.copy(folder / "data/vendor.pub", directory)
        shutil.copy(folder / "data/alpha/pool.secret", directory)
        (directory / "pool.secret").chmod(0o600)
        # `pool restore` contacts each server at its advertised address.
        api, peer = ports = free_ports(2)
        config = data.CONFIG.replace(":7700", f":{api}").replace(":7800", f":{peer}")
        (directory / "alpha.yaml").write_text(config + "pool_secret: pool.secret\n")
        wall_s = data.recorded_at_s(folder / "data")
        with (
            data.server(directory, wall_s, ports) as url,
            data.machine(directory / "machine", wall_s),
        ):
            yield url, directory


def describe_pool(url):
    """Return what the commands and the API report about a restored pool."""

    def is_recounted():
        """The restored seats fill the policy's reservation, once the pool has counted them."""
        return not data.run("features", url)["features"][0]["counts"]["reserved"]

    wait_for(is_recounted, 30, "the seats are counted under the policy")
    found = {command: data.run(command, url) for command in RESTORED}
    pool = httpx.get(f"{url}/v1/pool", trust_env=False).json()
    del pool["servers"]  # Their ports differ in each run.
    return found | {"GET /v1/pool": pool}


def restore_archive(folder):
    """Restore the recorded archive on a new server, and describe the result."""
    with empty_server(folder) as (url, directory):
        data.output_of("pool", "restore", write_archive(folder, directory), "--now", url=url)
        usage = httpx.get(f"{url}/v1/usage", trust_env=False).text.splitlines()
        # The events of the lost pool come first; those of the new server differ in each run.
        saved_at = json.loads((folder / "saved-pool/response.json").read_bytes())["time"]
        events = [event for event in map(json.loads, usage) if event["time"] < saved_at]
        return describe_pool(url) | {"usage": events}


# --- Recording a new format ---


def write(folder, pool):
    """Record the offline texts and the backup of a running pool."""
    with mock.patch.dict(os.environ, {"LICRAFT_TOKEN": pool.admin}):
        _write_offline_texts(folder / "by-hand", pool.urls["alpha"])
        write_backup(folder / "saved-pool", pool)
    # Replays start at the time of the next grant, which must be later than everything saved.
    time.sleep(2)


def _write_offline_texts(folder, url):
    """Stop the exchange of texts at each step, on a separate machine each time."""
    for step in ("requested", "answered", "proved", "returned"):
        directory = folder / step
        directory.mkdir(parents=True)
        with data.machine(directory / "machine", time.time()):
            request = data.output_of("offline", "request", "cam", "--days", "30")
            (directory / "request.txt").write_text(request)
            if step != "requested":
                proof = ["--proof"] if step == "proved" else []
                answer = data.output_of("offline", "answer", *proof, request, url=url)
                (directory / "answer.txt").write_text(answer)
            if step == "returned":
                data.output_of("offline", "accept", answer)
                (directory / "return.txt").write_text(data.output_of("offline", "return", "cam"))
        data.remove_locks(directory / "machine")


def write_backup(folder, pool):
    """Record the archive of `licraft pool save`, and the response that it is made from."""
    folder.mkdir()
    with tempfile.TemporaryDirectory() as name:
        source, archive = Path(name, "pool"), Path(name, "acme.tgz")
        ignored = shutil.ignore_patterns("data", "*.log", "vendor.key")
        shutil.copytree(pool.directory, source, ignore=ignored)
        data.output_of("pool", "save", archive, "--dir", source, url=pool.urls["alpha"])
        (folder / "acme.tgz.base64").write_bytes(base64.encodebytes(archive.read_bytes()))
    headers = {"authorization": f"Bearer {pool.admin}"}
    response = httpx.get(f"{pool.urls['alpha']}/v1/saved", headers=headers, trust_env=False)
    (folder / "response.json").write_bytes(response.raise_for_status().content)


def write_register(folder):
    """Record a register with sales, a renewal and an upgrade, and the vendor's encrypted key."""
    key = write_keys(folder, passphrase=PASSPHRASE)
    register = Register(folder / "sales.csv")
    terms = {"version": "2027", "options": {"site": "north"}, "pool": "acme"}
    register.sell(key, "Acme", id="order-1", feature="cad", count=10, any_pool=True, **terms)
    terms = {"expires": "2997-12-31", "any_pool": True}
    register.sell(key, "Müller, Inc.", id="order-2", feature="sim", count=5, **terms)
    register.renew(key, "order-2", "2998-12-31", id="order-3")
    register.upgrade(key, "order-1", "2028", count=4)
    code = make_code(key, id="order-4", feature="cam", count=2)
    register.record("Acme", read_code(code, [key.public]))
    data.remove_locks(folder)
    (folder / "sales.json").write_text(text.dump(describe_sales(register)) + "\n", "utf-8")


def describe_sales(register):
    """Return the terms of every sale, by the id of its code."""
    names = ("feature", "count", "version", "starts", "expires", "pool", "replaces", "options")
    sales = {
        sale.code.id: {"customer": sale.customer, "code": sale.code.code}
        | {name: getattr(sale.code, name) for name in names}
        for sale in register.sales()
    }
    return json.loads(json.dumps(sales, default=str))
