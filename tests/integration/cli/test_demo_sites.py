"""`licraft demo --sites`: the printed commands cut and restore a link, which seats outlast."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.real.processes import READY_S, free_demo_port, wait_for

from licraft.cli.main import cli
from licraft.client import Client, NoSeatsAvailable


@contextmanager
def run_demo(tmp_path, *options):
    """Yield a function that returns the output of a running demo, which must stop cleanly."""
    output = tmp_path / "output"
    environ = {key: value for key, value in os.environ.items() if not key.startswith("LICRAFT_")}
    command = [sys.executable, "-m", "licraft", "demo", "--dir", tmp_path / "a demo", *options]
    with output.open("w") as file:
        process = subprocess.Popen(command, env=environ, stdout=file, stderr=subprocess.STDOUT)
    try:
        wait_for(lambda: re.search("Ctrl-C|vendor_key", output.read_text()), 2 * READY_S, "ready")
        yield output.read_text
        process.send_signal(signal.SIGINT)
        assert process.wait(READY_S) == 0
        assert not re.search("Traceback|Warning", output.read_text())
    finally:
        process.kill()
        process.wait()
        print(output.read_text())


@pytest.mark.gate
def test_the_printed_commands_cut_and_restore_a_link(tmp_path):
    options = "--sites", "--servers=1", "--feature=cad=20", f"--port={free_demo_port()}"
    with run_demo(tmp_path, *options) as read_output:
        (url,) = re.findall(r"(?m)^  lyon +(\S+)$", read_output())
        cut, restore = re.findall(r"(?m)^  ((?:touch|rm) .*)$", read_output())
        with Client([url]) as lyon:
            wait_for(lambda: lyon.feature("cad").deployed == 2, READY_S, "the site's floor")
            subprocess.run(cut, shell=True, check=True)
            wait_for(lambda: "site lyon has no contact" in read_output(), READY_S, "the cut")
            assert lyon.checkout("cad", 2, wait=READY_S).valid
            with pytest.raises(NoSeatsAvailable, match="no contact"):
                lyon.checkout("cad")
            subprocess.run(restore, shell=True, check=True)
            assert lyon.checkout("cad", 10, wait=READY_S).valid
        wait_for(lambda: "site lyon is connected" in read_output(), READY_S, "the link's return")
        assert "site pune" not in read_output()


@pytest.mark.soak
def test_simulated_users_are_warned_and_the_sites_restart_from_the_directory(tmp_path):
    options = "--sites", "--simulate", "--json", "--lease=20s", f"--port={free_demo_port(5)}"
    with run_demo(tmp_path, *options) as read_output:
        sites = json.loads(read_output().splitlines()[0])["sites"]
        for name, site in sites.items():
            with Client([site["url"]]) as client:
                holders = wait_for(lambda: client.authorizations().authorizations, READY_S, "users")
                assert holders[0].client.host.startswith(f"{name}-")
        Path(sites["pune"]["cut_file"]).touch()
        wait_for(lambda: "site pune has no seats" in read_output(), READY_S, "the lease's end")
        assert set(re.findall(r"@(\S*)ws\d+ is warned", read_output())) == {"pune-"}

    with run_demo(tmp_path) as read_output, Client([sites["pune"]["url"]]) as pune:
        assert "for 20s at a time" in read_output()
        assert pune.checkout("cad", 30, wait=READY_S).valid


@pytest.mark.gate
def test_a_restarted_demo_announces_the_features_of_its_license(tmp_path):
    options = "--servers=1", "--feature=x=3", "--product=y=1", f"--port={free_demo_port()}"
    for each in (options, ()):
        with run_demo(tmp_path, "--json", *each) as read_output:
            assert json.loads(read_output().splitlines()[0])["features"] == {"x": 3}


def test_a_lease_needs_sites():
    refused = CliRunner().invoke(cli, ["demo", "--lease", "1m"])
    assert (refused.exit_code, "add --sites" in refused.output) == (2, True)
