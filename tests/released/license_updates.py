"""A vendor's published file, and a pool that has got its codes from earlier versions of that file.

They are recorded from format 6 on. The pool has `cad` and its renewal, and holds `sim`, which it
has rolled back. The file also has `cam`. A machine has `cad` offline until after the renewal.
"""

import contextlib
import os
import tempfile
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from unittest import mock

from support.real.processes import READY_S, ServerPool, wait_for

from licraft.client import Client
from licraft.vendor import Register, make_code
from released import calls, data, short_log

URL = "https://vendor.example/licenses"
"""Nothing is fetched from here, because the servers run without `license_updates`."""
FIRST_CODE_DAYS = 2
OFFLINE_DAYS = 21


def apply_published_file(client, folder):
    """Give a pool the file that it would have downloaded."""
    (source,) = client.license_updates().vendors
    published = folder / "www" / source.url.removeprefix(f"{URL}/")
    return client.apply_license_update(source.vendor, published.read_text("ascii"))


# --- Recording a new format ---


def write(folder):
    with (
        tempfile.TemporaryDirectory() as name,
        contextlib.closing(ServerPool(Path(name, "pool"), 1, lease_s=3, ttl_s=120)) as pool,
    ):
        data.output_of("vendor", "updates-url", URL, "--pub", pool.directory / "vendor.pub")
        pool.start(run=short_log.command_of)
        pool.wait_ready()
        _sell_and_publish(folder, pool, Register(Path(name, "sales.csv")))
        with (
            data.machine(folder / "data/machine", time.time()),
            mock.patch.dict(os.environ, {"LICRAFT_TOKEN": pool.client}),
        ):
            data.output_of("offline", "take", "cad", "--days", OFFLINE_DAYS, url=pool.urls["alpha"])
        data.remove_locks(folder / "data/machine")
        wait_for((pool.directory / "data/alpha/snapshot").exists, READY_S, "a snapshot")
        # The last grant dates the recording (see `data.recorded_at_s`).
        pool.checkin("alpha", pool.grant("alpha", wait=30)["token"])
        data.keep_directory(pool, folder / "data")
        calls.write(folder, partial(_change_license, folder, pool))


def _sell_and_publish(folder, pool, register):
    key = wait_for(lambda: pool.get("alpha", "/v1/pool")["pool_key"], READY_S, "a pool key")
    sell = partial(register.sell, pool.vendor, "Acme", count=3, pool_key=key)
    sources = "--pub", pool.directory / "vendor.pub", "--register", register.path
    publish = partial(data.output_of, "vendor", "publish", folder / "www", *sources)
    last_day = datetime.now(UTC).date() + timedelta(days=FIRST_CODE_DAYS)
    with Client([pool.urls["alpha"]], pool.admin, user="bob", host="ws2") as client:
        sell(id="cad-1", feature="cad", expires=last_day)
        register.renew(pool.vendor, "cad-1", "2999-12-31", id="cad-2")
        publish()
        first = apply_published_file(client, folder)
        sell(id="sim-1", feature="sim")
        publish()
        assert apply_published_file(client, folder).added == ["sim-1"]
        client.roll_back_license(first.sequence)
        assert apply_published_file(client, folder).held
    sell(id="cam-1", feature="cam")
    publish()


def _change_license(folder, pool, url, _):
    with Client([url], user="bob", host="ws2") as client:
        (source,) = client.license_updates().vendors
        (published,) = (folder / "www").iterdir()
        client.apply_license_update(source.vendor, published.read_text("ascii"))
        client.preview_license_update(source.vendor, ["sim-1"])
        client.apply_license_update(source.vendor, published.read_text("ascii"), accept=True)
        client.preview_license_rollback()
        client.roll_back_license(client.preview_license_rollback(1).to)
        client.add_codes(make_code(pool.vendor, feature=name, count=1) for name in ("pre", "post"))
        client.install_license(pool.license_text({"cad": 5}, sequence=20), force=True)
