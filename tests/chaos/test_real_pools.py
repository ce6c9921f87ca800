"""A short `make chaos`: real servers are killed, paused and, where possible, partitioned.

How long a failover takes is checked in virtual time:
`unit/client/heartbeats/test_failover_time.py`.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SEED = 739_976
SCENARIOS = ("kill/leader/full", "kill-brief/follower/full", "stop-30/leader/full")
SCENARIOS += ("slow-disk/follower/full", "sluggish-disk/leader/full")


@pytest.mark.gate
@pytest.mark.parametrize(
    "what",
    [
        pytest.param(["--minutes", "1.5", "--proxy", "nginx"], marks=pytest.mark.soak),
        ["--untimed", *(f"--scenario={s}" for s in SCENARIOS)],
    ],
)
def test_all_guarantees_hold_under_real_faults(what, tmp_path):
    if "nginx" in what and not shutil.which("nginx"):
        # The gate installs it, and treats a skip as a failure.
        pytest.skip("needs nginx")
    command = [sys.executable, "-m", "tests.chaos", "--holders", "60", *what]
    command += ["--seed", str(SEED), "--out", str(tmp_path)]
    played = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=580)
    assert played.returncode == 0, played.stdout + played.stderr
    # Without root or faketime the suite leaves out some faults, and still succeeds.
    if left_out := [line for line in played.stdout.splitlines() if line.startswith("skipped, ")]:
        pytest.skip("; ".join(left_out))
