"""`licraft slurm` synchronizes a fake of Slurm's `sacctmgr` with a real pool."""

import json
import os
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

# Responds as sacctmgr 24.11 does, and records each command that changes anything in `orders`.
# `jobs` holds the seats of Slurm's own jobs, and `others` the seats that Slurm has considered in
# use elsewhere since the last command. `absolute` stands for AllResourcesAbsolute in slurmdbd.conf.
SACCTMGR = """
import json, sys
from pathlib import Path
here = Path(__file__).parent
state = json.loads((here / "state.json").read_text())
words = [word for word in sys.argv[1:] if not word.startswith("-")]
values = dict(word.split("=", 1) for word in words if "=" in word)
resource = state["resources"].get(values.get("name"), {})
def save(answer):
    if "lastconsumed" in values:
        others = int(values["lastconsumed"]) - state["jobs"].get(values["name"], 0)
        state["others"][values["name"]] = max(0, others)
    resource.update(values)
    state["orders"].append(words)
    (here / "new.json").write_text(json.dumps(state))
    (here / "new.json").replace(here / "state.json")
    print(answer)
def share():
    if int(values["allowed"]) > (int(resource["count"]) if resource["flags"] else 100):
        sys.exit(" You can not allocate more than 100% of a resource")
    resource["allocated"] = values["allowed"]
match words[:2]:
    case ["show", "cluster"]:
        print("\\n".join(state["clusters"]))
    case ["show", "resource"]:
        for name, fields in state["resources"].items():
            if fields["server"] == values["server"]:
                print("|".join((name, *(fields[key] for key in values["format"].split(",")[1:]))))
    case [("add" | "modify"), "resource"] if "-i" not in sys.argv:
        sys.exit("it would ask whether that is meant")
    case ["add", "resource"] if values.get("cluster", "fluid") not in state["clusters"]:
        sys.exit(f" This cluster '{values['cluster']}' doesn't exist.\\n"
                 "        Contact your admin to add it to accounting.")
    case ["add", "resource"] if resource.get("allocated", "0") != "0":
        sys.exit(" Nothing new added.")
    case ["add", "resource"]:
        state["resources"][values["name"]] = resource
        flags = "Absolute" if state["absolute"] else ""
        resource |= {"allocated": "0", "flags": flags, **resource, **values}
        if "cluster" in values:
            share()
        save(" Adding Resource(s)")
    case ["modify", "resource"] if not resource:
        sys.exit(" Nothing modified")
    case ["modify", "resource"] if "cluster" in values and "count" in values:
        sys.exit("Can't change \\"count\\" on a cluster-based resource. Remove cluster selection.")
    case ["modify", "resource"]:
        if "allowed" in values:
            share()
        save(" Modified server resource ...")
"""


@dataclass
class FakeSlurm:
    """A fake `sacctmgr`, and the directory that holds its state."""

    folder: Path

    def __post_init__(self):
        program = self.folder / "sacctmgr"
        program.write_text(f"#!{sys.executable}\n{SACCTMGR}")
        program.chmod(0o755)
        nothing = {"resources": {}, "jobs": {}, "others": {}}
        self.write(clusters=["fluid"], absolute=False, orders=[], **nothing)

    def write(self, **state) -> None:
        path = self.folder / "state.json"
        before = json.loads(path.read_text()) if path.exists() else {}
        path.write_text(json.dumps(before | state))

    def read(self):
        return json.loads((self.folder / "state.json").read_text())

    def seats(self) -> dict[str, tuple[int, int]]:
        return {
            name: (int(fields["count"]), int(fields["lastconsumed"]))
            for name, fields in self.read()["resources"].items()
        }


@pytest.fixture
def slurm(tmp_path):
    return FakeSlurm(tmp_path)


def sync_slurm(
    pool: ServerPool, slurm: FakeSlurm, *options: str
) -> subprocess.CompletedProcess[str]:
    path = f"{slurm.folder}:{os.environ['PATH']}"
    return pool.licraft("slurm", *options, token=pool.client, PATH=path)


def test_slurm_follows_the_pool(make_pool, slurm):
    pool = make_pool({"cad": 100, "Sim": 30}, servers=1, ttl_s=60.0)
    shown = sync_slurm(pool, slurm)
    assert [line.split()[:4] for line in shown.stdout.splitlines()] == [
        ["sacctmgr", "-i", "add", "resource"]
    ] * 2
    assert slurm.seats() == {}, "it is only shown"

    assert sync_slurm(pool, slurm, "--apply").returncode == 0
    assert slurm.seats() == {"cad": (100, 0), "sim": (30, 0)}
    again = sync_slurm(pool, slurm, "--apply")
    assert (again.returncode, again.stdout, again.stderr) == (0, "", "")
    assert len(slurm.read()["orders"]) == 4
    assert {each["allocated"] for each in slurm.read()["resources"].values()} == {"100"}

    held = pool.grant("alpha", "cad", 1)["token"]
    pool.grant("alpha", "Sim", 5)
    sync_slurm(pool, slurm, "--apply")
    assert slurm.seats() == {"cad": (100, 1), "sim": (30, 5)}
    pool.checkin("alpha", held)
    pool.install({"cad": 80, "Sim": 30})
    sync_slurm(pool, slurm, "--apply")
    assert slurm.seats() == {"cad": (80, 0), "sim": (30, 5)}


def test_job_takes_over_the_seats_of_an_interactive_user(make_pool, slurm):
    pool = make_pool({"cad": 100}, servers=1, ttl_s=60.0)
    pool.grant("alpha", "cad", 5)
    sync_slurm(pool, slurm, "--apply")
    assert slurm.read()["others"] == {"cad": 5}
    slurm.write(jobs={"cad": 5})  # The number in use stays the same.
    sync_slurm(pool, slurm, "--apply")
    assert slurm.read()["others"] == {"cad": 0}


def test_several_clusters_need_a_choice(calm, slurm):
    slurm.write(clusters=["fluid", "pdf"])
    done = sync_slurm(calm, slurm, "--apply")
    assert (done.returncode, slurm.seats()) == (1, {})
    assert done.stderr.count("\n") == 1
    assert "--cluster" in done.stderr
    done = sync_slurm(calm, slurm, "--apply", "--cluster", "nix")
    assert (done.returncode, slurm.seats()) == (1, {})
    assert "Slurm has fluid, pdf, but no cluster named nix" in done.stderr
    assert sync_slurm(calm, slurm, "--apply", "--cluster", "pdf").returncode == 0
    assert slurm.read()["resources"]["cad"]["cluster"] == "pdf"


def test_cluster_gets_all_seats_when_slurm_uses_absolute_counts(make_pool, slurm):
    slurm.write(absolute=True)
    pool = make_pool({"cad": 250, "sim": 30}, servers=1, ttl_s=60.0)

    def shares():
        assert sync_slurm(pool, slurm, "--apply").returncode == 0
        resources = slurm.read()["resources"]
        return {name: int(fields["allocated"]) for name, fields in resources.items()}

    assert shares() == {"cad": 250, "sim": 30}
    pool.install({"cad": 300, "sim": 20})
    assert shares() == {"cad": 300, "sim": 20}


def test_without_a_leader_slurm_keeps_its_values(make_pool, slurm):
    pool = make_pool({"cad": 10}, ttl_s=60.0, lease_s=SHORT_LEASE_S)
    pool.grant("alpha", "cad", 3)
    sync_slurm(pool, slurm, "--apply")
    assert slurm.seats() == {"cad": (10, 3)}
    pool.kill(*pool.followers())
    before = slurm.read()["resources"]
    while (done := sync_slurm(pool, slurm, "--apply")).returncode == 0:
        before = slurm.read()["resources"]
    assert (done.returncode, done.stdout, slurm.read()["resources"]) == (1, "", before)
    assert done.stderr.count("\n") == 1


def test_follow_updates_slurm_as_soon_as_seats_change(make_pool, slurm):
    pool = make_pool({"cad": 100}, servers=2, ttl_s=60.0)
    environ = pool.environ | {
        "LICRAFT_SERVERS": ",".join(pool.urls.values()),
        "LICRAFT_TOKEN": pool.client,
        "PATH": f"{slurm.folder}:{os.environ['PATH']}",
    }
    command = [sys.executable, "-m", "licraft", "slurm", "--apply", "--follow"]
    with subprocess.Popen(command, env=environ, stderr=subprocess.PIPE, text=True) as follower:
        try:
            wait_for(lambda: slurm.seats() == {"cad": (100, 0)}, 20, "the license is there")
            pool.grant("alpha")

            def is_listening():
                pool.checkin("alpha", pool.grant("alpha")["token"])
                return slurm.seats()["cad"][1]

            wait_for(is_listening, 20, "it has subscribed to events", poll_s=0.2)
            for name, count, held in (("alpha", 2, 3), ("beta", 4, 7)):
                pool.grant(name, "cad", count)
                wait_for(
                    lambda held=held: slurm.seats()["cad"][1] == held, 20, f"{held} are in use"
                )
        finally:
            follower.send_signal(signal.SIGINT)
        assert follower.wait(20) == 130
        assert follower.stderr is not None
        assert follower.stderr.read().strip() == "licraft: interrupted"
