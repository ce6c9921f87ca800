"""On a CPU on which NumPy crashes, everything but usage reports works.

The CPU is imitated here. packaging/test_archive.py has the real wheels under QEMU.
"""

import json
import subprocess
import sys
from contextlib import closing

import pytest
from support.polling import wait_for
from support.real.processes import ServerPool
from support.real.synthetic_usage import year

from licraft.server.usage.log_files import UsageFiles, list_usage_files, read_blocks

CRASH = "import os, signal; os.kill(os.getpid(), signal.SIGILL)"
CURE = "Set the virtual machine's CPU type to host"
DAYS = 10


def break_numpy(pool, source):
    (pool.directory / "broken").mkdir()
    (pool.directory / "broken/numpy.py").write_text(source)
    pool.environ["PYTHONPATH"] = str(pool.directory / "broken")


def run(pool, *words, status=0):
    """Unlike `pool.licraft`, this starts a new Python."""
    environ = pool.environ | {"LICRAFT_SERVERS": pool.urls["alpha"], "LICRAFT_TOKEN": pool.admin}
    command = [sys.executable, "-m", "licraft", *words]
    done = subprocess.run(command, cwd=pool.directory, env=environ, capture_output=True, text=True)
    assert done.returncode == status, done.stderr
    return done.stderr


@pytest.fixture
def pool(tmp_path):
    with closing(ServerPool(tmp_path / "pool", 1, on_disk=True)) as created:
        yield created


@pytest.mark.gate
def test_the_server_grants_backs_up_and_keeps_its_usage_log(pool):
    break_numpy(pool, CRASH)
    pool.environ |= {"CRC32C_SW_MODE": "force", "LICRAFT_USAGE_KEEP": "365d"}  # No SSE 4.2.
    usage, log = pool.directory / "data/alpha/usage", pool.directory / "alpha.log"

    def start():
        pool.start(run=lambda config: [sys.executable, "-m", "licraft", "run", "--config", config])
        pool.wait_ready()

    start()
    assert CURE in log.read_text()
    pool.install({"cad": 1})
    pool.stop("alpha")
    for path in list_usage_files(usage):
        path.unlink()
    earlier, files = [*year(DAYS)], UsageFiles(usage, daily=True)
    for line in earlier:
        files.append([line])

    start()
    pool.checkin("alpha", pool.grant("alpha", client={"user": "zoe"})["token"])
    wait_for(lambda: "cannot summarize" in log.read_text(), 60, "the summary job")
    assert CURE in pool.get("alpha", "/v1/usage/report")["detail"]
    assert CURE in run(pool, "report", "usage", status=2)
    assert CURE in run(pool, "report", "checkouts", status=2)
    assert CURE in run(pool, "report", "statement", "statements", status=3)
    run(pool, "pool", "save", "backup.tgz", "--dir", ".")
    pool.stop("alpha")

    paths = list_usage_files(usage)
    assert [path.suffix for path in paths] == [".gz"] * DAYS + [".jsonl"]
    lines = b"".join(block for path in paths for block in read_blocks(path)).splitlines()
    assert lines[: len(earlier)] == earlier
    # Another machine, or this one with a better CPU, can report all of it.
    del pool.environ["PYTHONPATH"]
    report = pool.licraft("report", "checkouts", "--user=zoe", "--json", f"--dir={usage}")
    assert len(json.loads(report.stdout)["checkouts"]) == 1


@pytest.mark.gate
@pytest.mark.parametrize(
    ("source", "advice"),
    [(CRASH, CURE), ("raise ImportError('no libblas')", "does not load: ImportError: no libblas")],
    ids=["old CPU", "damaged"],
)
def test_the_check_tries_numpy(pool, source, advice):
    assert "NumPy" not in run(pool, "run", "--config", "alpha.yaml", "--check")
    break_numpy(pool, source)
    assert advice in run(pool, "run", "--config", "alpha.yaml", "--check")
