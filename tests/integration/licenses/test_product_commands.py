"""Products and alternatives in the commands that take seats, on a real server."""

import json
import time

import pytest
from support.real.processes import ServerPool

from licraft.cli.slurm.command import compute_desired_resources
from licraft.client import Client
from licraft.testing import PriceCode

pytestmark = pytest.mark.gate

SAY_FEATURE = ("--", "sh", "-c", 'echo "$LICRAFT_FEATURE"')
PAID = {"feature": "units", "count": 50}


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("products") / "pool", servers=1, ttl_s=60.0)
    try:
        pool.start()
        pool.wait_ready()
        prices = [PriceCode("Sim", "units", 25), PriceCode("mesh", "units", 21)]
        pool.install({"pro": 1, "units": 100}, prices=prices)
        yield pool
    finally:
        pool.close()


@pytest.fixture
def client(pool):
    with Client(list(pool.urls.values()), pool.admin) as client:
        yield client


@pytest.mark.parametrize("more", [(), ("--wait", "1m")])
def test_exec_tells_its_command_which_alternative_it_got(pool, client, more):
    words = ("exec", "pro", "--or", "gone", "--or", "Sim", *more, *SAY_FEATURE)
    assert pool.licraft(*words).stdout == "pro\n"
    with client.checkout("pro"):
        assert pool.licraft(*words).stdout == "Sim\n"


def test_exec_prints_the_price_as_json(pool):
    for features in (["Sim=2"], ["Sim=2", "pro"]):
        done = pool.licraft("exec", "--json", *features, "--", "true")
        first, *others = map(json.loads, done.stderr.splitlines())
        assert (first["feature"], first["count"], first["paid"]) == ("Sim", 2, PAID)
        assert not any("paid" in each for each in others)


def test_denial_of_a_product_quotes_its_price(pool, client):
    with client.checkout("units", 90):
        done = pool.licraft("exec", "Sim", "--", "true")
    assert done.returncode == 1
    assert "Sim needs 25 units" in done.stderr
    assert "--wait" in done.stderr
    assert "needs 125 units" in (said := pool.licraft("exec", "Sim=5", "true").stderr)
    assert said.endswith("request fewer seats\n")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("checkout", "pro", "Sim", "--or", "mesh"), "--or cannot be used with several features"),
        (("exec", "pro", "--or", "mesh=2", "true"), "give only the name"),
    ],
)
def test_alternatives_that_cannot_work_are_usage_errors(pool, words, said):
    done = pool.licraft(*words)
    assert done.returncode == 2
    assert said in done.stderr


def test_offline_seats_show_their_price(pool, tmp_path):
    def offline(*words):
        return pool.licraft("offline", *words, LICRAFT_OFFLINE=str(tmp_path)).stdout

    assert offline("take", "Sim", "-n", "2").startswith("2 seats of Sim for 50 units: offline")
    assert json.loads(offline("list", "--json"))[0]["paid"] == PAID
    assert offline("return", "Sim") == "checked in\n"


def test_slurm_job_books_a_product_and_leaves_less_of_the_others(pool, client):
    def run_script(context):
        variables = {
            "SLURM_SCRIPT_CONTEXT": context,
            "SLURM_JOB_ID": "7",
            "SLURM_JOB_USER": "ann",
            "SLURM_JOB_LICENSES": "sim@licraft:3",
            "SLURM_JOB_END_TIME": str(int(time.time()) + 600),
        }
        done = pool.licraft("booking", "slurm-job", **variables)
        assert (done.returncode, done.stderr) == (0, "")

    run_script("prolog_slurmctld")
    found, _ = compute_desired_resources(client.features(), client.pool())
    assert found == {"pro": (1, 0), "units": (100, 75), "sim": (4, 3), "mesh": (4, 3)}
    changed = pool.licraft("booking", "change", "7", "Sim=2", "--user", "ann")
    assert changed.stdout.startswith("job 7 has 2 seats of Sim for 50 units until")
    run_script("epilog_slurmctld")
    assert not client.bookings()
