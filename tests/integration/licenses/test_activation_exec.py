"""`licraft exec` on an activated machine."""

import subprocess
import sys
from contextlib import ExitStack

import pytest
from support.real.activation import ActivationVendor

from licraft.client import Client

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it suspends a process tree")


@pytest.mark.parametrize(
    ("grace", "limit"), [("60", "1m"), ("59", "59s, or about a minute if this machine has slept")]
)
def test_a_command_resumes_when_its_ended_ticket_is_renewed(tmp_path, monkeypatch, grace, limit):
    vendor = ActivationVendor(tmp_path / "vendor")
    vendor.init("--feature cad --option offline=3s")
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    monkeypatch.setenv("LICRAFT_SERVERS", vendor.url)  # It is no pool.
    command = [sys.executable, "-m", "licraft", "exec", "--grace", grace, "cad", "--", "cat"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with ExitStack() as stack:
        with vendor.serve():
            with Client() as client:
                client.activate("cad", vendor.sell("1"), vendor.url)
            job = stack.enter_context(subprocess.Popen(command, text=True, **pipes))
            stack.callback(job.terminate)
            print("started", file=job.stdin, flush=True)
            assert job.stdout.readline() == "started\n"
        message = next(line for line in job.stderr if "is suspended" in line)
        assert message.endswith(f"for up to {limit}\n")
        with vendor.serve():
            assert any("resuming the command" in line for line in job.stderr)
            job.communicate(timeout=30)
    assert job.returncode == 0
