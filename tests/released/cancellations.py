"""Canceled and moved sales, from format 9 on.

The vendor's register, published file and `vendor.pub` have them all. A pool has installed the
cancellation of `sim`, but not yet that of `cam`. A machine has a canceled node-locked license.
"""

import contextlib
import shutil
import tempfile
from datetime import date
from functools import partial
from pathlib import Path

from support.real.processes import READY_S, ServerPool, wait_for

from licraft.client import Client
from licraft.offline.machine_id import format_machine_id
from licraft.vendor import Register
from released import data, exports, license_models, license_updates, short_log, text

LAST_DAY = date(2998, 6, 30)
"""The day until which the canceled sale of `cad` lasts."""
LEAKED_KEY, NEW_KEY = 43 * "a", 43 * "b"


def write(folder):
    folder.mkdir()
    register = Register(folder / "sales.csv")
    with (
        tempfile.TemporaryDirectory() as name,
        contextlib.closing(ServerPool(Path(name, "pool"), 1, lease_s=3, ttl_s=120)) as pool,
    ):
        public = pool.directory / "vendor.pub"
        data.output_of("vendor", "updates-url", license_updates.URL, "--pub", public)
        pool.start(run=short_log.command_of)
        pool.wait_ready()
        _cancel_in_pool(folder, pool, register)
        wait_for((pool.directory / "data/alpha/snapshot").exists, READY_S, "a snapshot")
        # The last grant dates the recording (see `data.recorded_at_s`).
        pool.checkin("alpha", pool.grant("alpha", wait=30)["token"])
        data.keep_directory(pool, folder / "data")
        _cancel_on_machine(folder / "local", pool.vendor, register)
        for directory in (folder, folder / "local"):
            shutil.copy(public, directory)
        register.sell(pool.vendor, "Bolt", id="moved", feature="cad", count=1, pool_key=LEAKED_KEY)
        register.move_to_pool(pool.vendor, NEW_KEY, old="moved")
    sources = "--pub", folder / "vendor.pub", "--register", register.path
    data.output_of("vendor", "refuse", *sources, "--pool-key", LEAKED_KEY, "--yes")
    data.remove_locks(folder)
    (folder / "sales.json").write_text(text.dump(describe_sales(register)) + "\n", "utf-8")


def describe_sales(register):
    """Return all sales, and the IDs of the codes that each customer should have."""
    current = {
        customer: sorted(sale.code.id for sale in register.current_sales(customer))
        for customer in ("Acme", "Bolt", "Cy")
    }
    return {"sales": exports.describe_sales(register), "current": current}


def _cancel_in_pool(folder, pool, register):
    key = wait_for(lambda: pool.get("alpha", "/v1/pool")["pool_key"], READY_S, "a pool key")
    sources = "--pub", pool.directory / "vendor.pub", "--register", register.path
    publish = partial(data.output_of, "vendor", "publish", folder / "www", *sources)
    terms = {"count": 3, "pool_key": key, "expires": "2999-12-31"}
    for feature in ("cad", "sim", "cam"):
        register.sell(pool.vendor, "Acme", id=f"{feature}-1", feature=feature, **terms)
    with Client([pool.urls["alpha"]], pool.admin, user="bob", host="ws2") as client:
        publish()
        license_updates.apply_published_file(client, folder)
        register.cancel(pool.vendor, "sim-1")
        register.cancel(pool.vendor, "cad-1", LAST_DAY)
        publish()
        published = next((folder / "www").iterdir()).read_text("ascii")
        client.apply_license_update(pool.vendor.public.fingerprint, published, accept=True)
    register.cancel(pool.vendor, "cam-1")
    publish()


def _cancel_on_machine(folder, key, register):
    licenses = folder / "config/licraft/licenses"
    licenses.mkdir(parents=True)
    here = format_machine_id(license_models.IDENTIFIERS)
    sale = register.sell(key, "Cy", id="local-1", feature="cad", machine=here)
    (licenses / "cad.lic").write_text(f"{sale.code.code}\n")
    (cancellation,) = register.cancel(key, "local-1")
    (licenses / "cancellation.lic").write_text(f"{cancellation.code.code}\n")
