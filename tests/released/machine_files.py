"""The files on a desktop, and those beside a server's configuration, from format 6 on."""

import contextlib
import os
import shutil
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from support.real.processes import POOL

from licraft.cli.common.connection.installed import install_connection
from licraft.cli.setup.layout import SetupRecord
from licraft.offline import checkout_records
from licraft.offline.connection_file import PoolConnection
from licraft.offline.saved_servers import save_server_urls
from licraft.provisioning import formed_marker
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files

SERVERS = ("https://alpha.example:7700", "https://beta.example:7700")
LEARNED_SERVER = "https://gamma.example:7700"
SEAT = {"feature": "cad", "count": 2, "url": SERVERS[1], "token": "seat-token"}
SETTINGS = SimpleNamespace(pool=POOL, server="alpha", generation=2, join=False)
PERMITTED_AT = datetime(2027, 1, 1, 12, tzinfo=UTC)
SETUP = SetupRecord(
    server="beta",
    backup_dir="/srv/backups",
    keep_days=7,
    firewall=False,
    opened_port=7700,
    archive_update_urls=["https://vendor.example/licenses"],
    program=["/opt/licraft/bin/licraft"],
    restoring="/srv/backups/acme.tgz",
    renewing=True,
)


@contextlib.contextmanager
def desktop(folder):
    """Act as the user whose files are in `folder`, always on the same machine and boot."""
    folder = folder.absolute()  # With a relative path, the real home directory would be used.
    environ = {"XDG_STATE_HOME": str(folder / "state"), "XDG_CONFIG_HOME": str(folder / "config")}
    with (
        mock.patch.dict(os.environ, environ, clear=True),
        mock.patch("socket.gethostname", return_value="ws1"),
        mock.patch.object(checkout_records, "read_boot_id", return_value="boot"),
        mock.patch.object(checkout_records, "_read_installation_id", return_value="installation"),
    ):
        yield


def make_connection(folder, admin=False):
    """Return the content of a connection file on the desktop in `folder`."""
    token = "admin-token" if admin else "client-token"
    return PoolConnection(POOL, SERVERS, token, (folder / "ca.crt").read_text("ascii"), admin)


def build_marker(folder):
    """Return the marker of a server whose configuration is in `folder`."""
    return formed_marker.build_marker(SETTINGS, folder, folder / "pool.secret")


# --- Recording a new format ---


def write(folder):
    with tempfile.TemporaryDirectory() as name:
        pool = Path(name, "pool")
        planned = PlannedPool(POOL, plan_local_servers(1, 7700), True)
        write_new_pool_files(pool, planned, datetime.now(UTC))
        _write_desktop(folder / "desktop", pool)
        _write_setup(folder / "setup", pool)


def _write_desktop(folder, pool):
    folder.mkdir()
    shutil.copy(pool / "ca.crt", folder)
    with desktop(folder):
        install_connection(make_connection(folder))
        install_connection(make_connection(folder, admin=True))
        save_server_urls(make_connection(folder), [*SERVERS, LEARNED_SERVER])
        checkout_records.CheckoutRecord(SERVERS).save([checkout_records.RecordedSeat(**SEAT)])


def _write_setup(folder, pool):
    folder.mkdir()
    shutil.copy(pool / "pool.secret", folder)
    SETUP.save(folder)
    formed_marker.write_permit(folder, PERMITTED_AT)
    (folder / formed_marker.format_marker_name(SETTINGS)).write_bytes(build_marker(folder).encode())
