"""The last released C client and today's verify a pool's proofs, also through a failover."""

import shutil
import subprocess
from pathlib import Path

import pytest
from support.real.bound_licenses import pool_fixture as pool_fixture
from support.real.bound_licenses import vendor_key

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.soak

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = r"""
#include "licraft.h"
#include <stdio.h>
#include <string.h>
#include <unistd.h>

/* Print the server of a proved seat each time that it changes, twice. */
int main(int count, char **arguments) {
    licraft_client *client = licraft_new();
    licraft_set(client, "servers", arguments[1]);
    licraft_set(client, "token", arguments[2]);
    licraft_set(client, "vendor_key", arguments[3]);
    licraft_seat *seat = licraft_request(client, "cad", 1, NULL, 30000, 0);
    licraft_report report = {sizeof report}, shown = {0};
    for (int lines = 0; lines < 2; usleep(20000)) { /* No event reports a change of server. */
        if (!licraft_held(seat, 40000, &report)) return puts(report.text), 1;
        if (strcmp(report.server, shown.server)) {
            shown = report, lines++;
            puts(shown.server);
            fflush(stdout);
        }
    }
    return 0;
}
"""


@pytest.mark.parametrize("release", ["94bd2dce", None])
def test_a_proved_seat_moves_to_another_server(pool, release, tmp_path):
    for name in ("licraft.c", "licraft.h"):
        if release:
            show = ["git", "-C", ROOT, "show", f"{release}:clients/c/{name}"]
            (tmp_path / name).write_bytes(subprocess.check_output(show))
        else:
            shutil.copy(ROOT / "clients/c" / name, tmp_path)
    (tmp_path / "main.c").write_text(PROGRAM)
    build = ["cc", "-DLICRAFT_OPENSSL", "-pthread", "main.c", "licraft.c", "-lcurl", "-lcrypto"]
    subprocess.run(build, cwd=tmp_path, check=True)
    first, second = pool.followers()
    servers = f"{pool.urls[first]},{pool.urls[second]}"
    command = [tmp_path / "a.out", servers, pool.client, vendor_key(pool)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
        try:
            assert program.stdout.readline().strip() == first
            pool.kill(first)
            assert program.stdout.readline().strip() in (second, pool.leader())
        finally:
            program.kill()
