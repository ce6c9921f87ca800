"""A vendor with an activation service, which is used through the `licraft` command."""

import json
import shlex
import subprocess
import sys
from contextlib import contextmanager

from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.licensing.keys import load_private_key, write_keys
from support.network.loopback import free_ports


class ActivationVendor:
    def __init__(self, directory, url=None):
        write_keys(directory)
        self.private = load_private_key(directory / "vendor.key")
        self.public = (directory / "vendor.pub").read_text()
        self.directory = directory / "activation"
        (self.port,) = free_ports(1)
        self.url = url or f"http://127.0.0.1:{self.port}"

    def run(self, words, status=0):
        arguments = ["vendor", "activation", *shlex.split(words), "--dir", str(self.directory)]
        done = CliRunner().invoke(cli, arguments, catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done

    def init(self, options="--feature cad", status=0):
        """Set up a product whose keys end with their last day, unless `options` say otherwise."""
        key = self.directory.with_name("vendor.key")
        options += "" if "--grace-days" in options else " --grace-days 0"
        return self.run(f"init --key {key} --url {self.url} {options}", status)

    def sell(self, words):
        return self.run(f"sell {words}").stdout.strip()

    def list_hosts(self):
        """Return each order's activated hosts."""
        sales = json.loads(self.run("list --json").stdout)["sales"]
        return {sale["order"]: [each["host"] for each in sale["activations"]] for sale in sales}

    @contextmanager
    def serve(self):
        command = [sys.executable, "-m", "licraft", "vendor", "activation", "serve"]
        command += ["--dir", self.directory, "--listen", f"127.0.0.1:{self.port}"]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            try:
                while "is listening" not in (line := process.stdout.readline()):
                    assert line, "the service has exited"
                yield process
            finally:
                process.kill()
