"""The programs in clients/samples run unchanged under each license model in turn."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest
from integration.helpers.c_programs import CAPTURE_TEXT, ROOT, STRICT
from support.real.processes import ServerPool
from support.runner.license_directories import private_license_directories

pytest_plugins = ["support.real.pool_fixtures"]

WORK = "walls\nroof\ndoor\n"


class Samples:
    """The built samples, with the vendor's and the customer's commands."""

    def __init__(self, pool: ServerPool, directories: dict[str, str]):
        self.pool = pool
        self.environ = pool.environ | directories | {"USER": "ann", "LOGNAME": "ann"}

    def licraft(self, *arguments: str) -> str:
        done = self.pool.licraft(*arguments, LICRAFT_VENDOR_REGISTER="sales.csv")
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def sell(self, id: str, terms: str) -> str:
        command = f"vendor code --key vendor.key --customer Acme --id {id} {terms}"
        return self.licraft(*command.split())

    def run(self, status: int = 0, **environ: str) -> Iterator[str]:
        """Yield the output of each sample."""
        for command in ([sys.executable, "house.py"], ["./house"]):
            where = {"cwd": self.pool.directory, "env": self.environ | environ}
            done = subprocess.run(command, **where, **CAPTURE_TEXT, timeout=60)
            assert done.returncode == status, done
            yield done.stdout + done.stderr


@pytest.fixture(name="samples")
def samples_fixture(make_pool, tmp_path) -> Iterator[Samples]:
    """Build the C sample with the commands in the docs."""
    if not all(map(shutil.which, ("cc", "curl-config"))):
        pytest.skip("needs gcc, libcurl4-openssl-dev and libssl-dev")
    pool = make_pool(servers=1)
    (pool.directory / "licraft").symlink_to(ROOT)
    (pool.directory / "vendor").mkdir()
    shutil.copy(pool.directory / "vendor.pub", pool.directory / "vendor")
    page = (ROOT / "docs/sell/license-models.rst").read_text("utf-8")
    (build,) = re.findall(r"build the C program::\n\n((?:   .*\n)+)", page)
    strict = build.replace(" cc ", f" cc {' '.join(STRICT)} -D_POSIX_C_SOURCE=200809L ")
    subprocess.run(["sh", "-ec", strict], cwd=pool.directory, check=True)
    with private_license_directories(tmp_path / "home") as directories:
        yield Samples(pool, directories)


@pytest.mark.gate
def test_the_samples_run_under_each_license_model_in_turn(samples):
    pool, machine = samples.pool, samples.licraft("machine-id")
    for output in samples.run(status=1):
        assert output.startswith("cannot run: ")
        assert machine in output

    (pool.directory / "trial.lic").write_text(samples.sell("trial", "--feature cad --trial 14d"))
    for output in samples.run(LICRAFT_LICENSE="trial.lic"):
        assert re.fullmatch(rf"license: trial\nlast day: [\d-]{{10}}\n{WORK}", output)

    (pool.directory / "ann.lic").write_text(
        samples.sell("locked", f"--feature cad --machine {machine}")
    )
    outputs = samples.run(LICRAFT_LICENSE="trial.lic:ann.lic")
    assert set(outputs) == {f"license: node-locked\n{WORK}"}

    samples.environ |= {"LICRAFT_SERVERS": pool.urls[pool.names[0]], "LICRAFT_TOKEN": pool.client}
    (pool.directory / "request.txt").write_text(samples.licraft("license", "request"))

    def install(id: str, terms: str):
        code = samples.sell(id, f"{terms} --pool-key request.txt")
        samples.licraft("license", "add-code", code, "--yes")

    install("floating", "--feature cad --count 1")
    assert set(samples.run()) == {f"license: pool\n{WORK}"}

    install("named", "--feature cad --named-users 1 --uncounted --replaces floating")
    assert set(samples.run()) == {f"license: pool\n{WORK}"}
    for output in samples.run(status=1, USER="bob", LOGNAME="bob"):
        assert "named user" in output

    install("units", "--feature units --count 25")
    install("price", "--feature cad --paid-with units --price 25 --replaces named")
    outputs = samples.run(USER="bob", LOGNAME="bob")
    assert set(outputs) == {f"license: pool\npaid: 25 units\n{WORK}"}
