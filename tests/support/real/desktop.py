"""A vendor, and a desktop whose application knows nothing but that vendor's key."""

import os
import subprocess
import sys
from contextlib import contextmanager

from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.licensing.keys import write_keys
from support.polling import wait_for

_APPLICATION = """
import sys, time
from licraft.client import Client

with Client(vendor_key=sys.argv[1]) as client, client.checkout(sys.argv[2], wait=120) as seat:
    for _ in sys.stdin:
        print(seat.valid, seat.last_gap, time.monotonic() + seat.remaining, flush=True)
"""


class Vendor:
    def __init__(self, directory, feature):
        write_keys(directory)
        self.key = directory / "vendor.pub"
        self.feature = feature

    def sell(self, request, count):
        """Return a file with a license code for the pool that wrote `request`."""
        words = ["vendor", "code", "--key", self.key.with_suffix(".key"), "--pool-key", request]
        words += ["--feature", self.feature, "--count", count]
        result = CliRunner().invoke(cli, [*map(str, words)])
        assert result.exit_code == 0, result.output
        file = self.key.with_name("office.lic")
        file.write_text(result.stdout)
        return file


def environment_with_home(home):
    """Return the environment of a user who has set no variable for licraft."""
    home.mkdir(parents=True, exist_ok=True)
    return {"HOME": str(home), "PATH": os.environ["PATH"], "LANG": "C.UTF-8"}


class Application:
    def __init__(self, process):
        self._process = process

    def read_deadline(self):
        """Assert that the seat has been valid without a gap, and return when it would expire."""
        print(file=self._process.stdin, flush=True)
        words = self._process.stdout.readline().split()
        assert words[:2] == ["True", "None"], f"the application has no seat: {words}"
        return float(words[2])

    def wait_for_renewal(self):
        before = self.read_deadline()
        wait_for(lambda: self.read_deadline() > before + 3, 600, "a heartbeat", poll_s=0.5)


@contextmanager
def run_application(home, vendor, enter=()):
    """Hold a proved seat in another process."""
    with subprocess.Popen(
        [*enter, sys.executable, "-c", _APPLICATION, vendor.key, vendor.feature],
        env=environment_with_home(home),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        application = Application(process)
        application.read_deadline()
        yield application
