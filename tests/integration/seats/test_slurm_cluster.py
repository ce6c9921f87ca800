"""The manual's recipes for Slurm, run as written on a real Slurm.

One Debian 13 container without a network runs systemd, slurmctld, slurmd, slurmdbd and a server.
Debian 12's Slurm is too old for license counts. Podman caches the steps of building the image.
"""

import json
import re
import shutil
import textwrap

from released.setup_archives import find_debian_package
from support.external.containers import (
    ROOT,
    base_image,
    booted_machine,
    soak,
)
from support.external.containers import podman_fixture as podman_fixture
from support.real.processes import wait_for

from licraft import __version__

PATIENCE_S = 300

CONTAINERFILE = """
FROM {base}
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes \
--no-install-recommends \\
    dbus mariadb-server munge slurm-client slurmctld slurmd slurmdbd systemd-sysv
RUN systemctl disable slurmctld slurmd slurmdbd
# With libmariadb3 11.8.9, every query of slurmdbd fails with error 5027. Give it Debian 12's.
RUN sed -i '1{{p;s/trixie/bookworm/}}' /etc/apt/sources.list && apt-get update \\
    && apt-get download libmariadb3/bookworm && dpkg --extract libmariadb3_*.deb /opt/mariadb \\
    && echo LD_LIBRARY_PATH=$(echo /opt/mariadb/usr/lib/*-gnu) > /etc/default/slurmdbd
COPY licraft.deb /srv/licraft.deb
"""

START_SLURM = """
# Slurm resolves no names on a machine whose only address is 127.0.0.1.
ip address add 127.0.0.2/8 dev lo
cat > /etc/slurm/slurm.conf <<END
ClusterName=fluid
SlurmctldHost=alpha(127.0.0.1)
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
ProctrackType=proctrack/linuxproc
SelectTypeParameters=CR_CPU
TaskPlugin=task/none
MpiDefault=none
AccountingStorageType=accounting_storage/slurmdbd
PrivateData=jobs
MinJobAge=2
SlurmdParameters=config_overrides
NodeName=alpha NodeAddr=127.0.0.1 CPUs=8
PartitionName=main Nodes=alpha Default=YES
PartitionName=hidden Nodes=alpha Hidden=YES
END
echo CgroupPlugin=disabled > /etc/slurm/cgroup.conf
install -m 600 -o slurm /dev/stdin /etc/slurm/slurmdbd.conf <<END
DbdHost=localhost
SlurmUser=slurm
StorageType=accounting_storage/mysql
StorageUser=slurm
END
mariadb -e "create user slurm@localhost; grant all on slurm_acct_db.* to slurm@localhost"
systemctl start slurmdbd
until sacctmgr -i add cluster fluid; do systemctl is-active slurmdbd; sleep 1; done
systemctl start slurmctld slurmd
useradd --create-home ann
useradd nagios
# The application reports its checkout, and runs until the file with its job's ID exists.
install /dev/stdin /usr/local/bin/solver <<'END'
#!/bin/sh
licraft holders --json > seen.$SLURM_JOB_ID
mv seen.$SLURM_JOB_ID started.$SLURM_JOB_ID
until [ -e finish ] || [ -e finish.$SLURM_JOB_ID ]; do sleep 0.2; done
END
"""

START_POOL = """
apt-get install --yes ./licraft.deb
licraft vendor keygen vendor
licraft init pool --pool acme --servers 1 --systemd
cp vendor/vendor.pub pool
licraft deploy --dir pool
licraft vendor code --key vendor/vendor.key --feature cad --count 6 > cad.code
licraft vendor file --pool acme --sequence 1 cad.code > cad.lic
licraft license install cad.lic --token-file pool/admin.token
cp pool/client.token pool/ca.crt .
install -o ann client.token ca.crt /home/ann
"""


def find_recipe(page, words):
    """Return the one code block of a manual page that contains `words`."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    blocks = re.findall(r"(?m)^( *)\.\. code-block:: text\n\n((?:\1   .*\n)+)", text)
    (found,) = (textwrap.dedent(block) for _, block in blocks if words in block)
    return found.replace("https://", "http://")  # The pool here is on loopback.


def build_image(podman, folder, package):
    """Return an image that has Slurm, and the Debian package in /srv."""
    base = base_image(podman, folder, "trixie", ["ca-certificates"])
    (folder / "image").mkdir()
    (folder / "image/Containerfile").write_text(CONTAINERFILE.format(base=base))
    shutil.copy(package, folder / "image/licraft.deb")
    name = "localhost/licraft-test-slurm"
    podman("build", "--layers", "--network=host", f"--tag={name}", folder / "image")
    return name


class Site:
    """The machine, with the commands that root and the user ann run on it."""

    def __init__(self, inside):
        self.inside = inside
        self.submission = find_recipe("administer/lmstat.rst", "sbatch job.sh")
        self.exports, _, _ = self.submission.partition("sbatch")

    def as_root(self, script, **more):
        return self.inside("bash", "-euc", f"cd /srv\n{script}", **more)

    def as_ann(self, script, **more):
        return self.inside("su", "--login", "ann", "-c", f"set -e\n{script}", **more)

    def wait(self, check, what):
        wait_for(check, PATIENCE_S, what)

    def submit(self):
        return self.as_ann(self.submission).split()[-1]

    def find_checkouts(self, job):
        """Wait until a job's application runs, and return the checkouts that it saw."""
        path = f"/home/ann/started.{job}"
        self.wait(lambda: self.as_root(f"test ! -s {path} || cat {path}"), f"job {job} runs")
        return self.as_root(f"cat {path}")

    def finish(self, job):
        self.as_ann(f"touch finish.{job}")

    def list_bookings(self):
        found = json.loads(self.as_ann(f"{self.exports}licraft booking list --json"))
        return {each["id"]: each["features"][0]["count"] for each in found}

    def wait_for_bookings(self, wanted):
        self.wait(lambda: self.list_bookings() == wanted, f"the bookings are {wanted}")

    def wait_for_licenses(self, counts):
        self.wait(lambda: counts in self.as_root("scontrol show license"), f"Slurm has {counts}")


def check_package(site):
    """The package has the pinned dependencies, and does not start the timer by itself."""
    pins = (ROOT / ".ci/constraints.txt").read_text().replace("_", "-")
    names = site.as_root("cd /opt/licraft/lib/*/site-packages; ls -d *.dist-info").lower().split()
    found = ["==".join(name.split("-")[:2]).removesuffix(".dist") for name in names]
    unpinned = [each for each in found if each.replace("_", "-") not in pins.split()]
    assert [each.partition("==")[0] for each in unpinned] == ["licraft"]
    assert site.as_root("systemctl is-enabled licraft-slurm.timer", fails=True) == "disabled\n"


def check_monitoring_recipe(site):
    lmstat = "runuser -u nagios -- /opt/licraft/bin/lmutil lmstat -a -c 7700@alpha"
    assert "permission denied" in site.as_root(lmstat, fails=True)
    site.as_root(find_recipe("administer/lmstat.rst", "-g nagios"))
    assert "Total of 6 licenses issued" in site.as_root(lmstat)


def check_jobs_use_their_bookings(site):
    job = site.submit()
    assert f"fluid.{job}@" in site.find_checkouts(job)
    site.finish(job)
    site.wait_for_bookings({})
    site.as_ann("touch finish")
    said = site.as_ann(site.exports + find_recipe("administer/lmstat.rst", "salloc --licenses"))
    site.as_ann("rm finish")
    (job,) = re.findall(r"Granted job allocation (\d+)", said)
    assert f"fluid.{job}@" in site.find_checkouts(job)
    site.wait_for_bookings({})


def check_outages(site):
    """One job ends and an array starts while the pool is down, and Slurm forgets the first."""
    site.wait_for_licenses("Used=0 Free=6")
    site.as_root("systemctl stop licraft-slurm.timer licraft-slurm")
    site.as_ann(f"{site.exports}licraft booking make pdf.1 cad=1")
    idle = "--licenses=cad@licraft:1 --wrap 'sleep 1000'"
    ending = site.submit()
    staying = site.as_ann(f"sbatch --partition=hidden {idle}").split()[-1]
    site.find_checkouts(ending)
    site.wait_for_bookings({"pdf.1": 1, f"fluid.{ending}": 2, f"fluid.{staying}": 1})

    site.as_root("systemctl stop licraft")
    site.finish(ending)
    starting = site.as_ann(f"sbatch --array=1-2 {idle}").split()[-1]
    log = "journalctl --identifier=licraft"
    site.wait(
        lambda: f"fluid.{starting} starts without a booking" in site.as_root(log), "it starts"
    )
    ask = f"squeue --jobs={ending}"
    site.wait(lambda: "Invalid job id" in site.as_root(ask, fails=None), "Slurm forgets the job")
    site.as_root("systemctl start licraft")
    stale = {"pdf.1": 1, f"fluid.{ending}": 2, f"fluid.{staying}": 1}
    assert site.list_bookings() == stale

    sync = "licraft slurm --apply --bookings"
    said = site.as_root(f"{site.exports}runuser -u nagios -- {sync}", fails=True)
    assert "PrivateData hides other users' jobs" in said
    site.as_root("systemctl stop slurmctld")
    assert "jobs keep what they have booked" in site.as_root(sync, fails=True)
    assert site.list_bookings() == stale

    site.as_root("systemctl start slurmctld licraft-slurm.timer")
    running = staying, starting, int(starting) + 1
    site.wait_for_bookings({"pdf.1": 1} | {f"fluid.{job}": 1 for job in running})
    site.wait_for_licenses("Total=6 Used=3 Free=2")


@soak("podman", "runc", "debootstrap")
def test_the_manuals_slurm_recipe_works_and_survives_an_outage(podman, tmp_path, tmp_path_factory):
    hosts = [f"--add-host={name}:127.0.0.1" for name in ("alpha", "beta", "gamma")]
    options = ["--hostname=alpha", "--cap-add=NET_ADMIN", *hosts]
    package = find_debian_package(tmp_path_factory.getbasetemp(), __version__)
    image = build_image(podman, tmp_path, package)
    with booted_machine(podman, image, options=options) as inside:
        site = Site(inside)
        site.as_root(START_SLURM + START_POOL)
        check_package(site)
        check_monitoring_recipe(site)
        site.as_root(find_recipe("administer/lmstat.rst", "enable --now licraft-slurm.timer"))
        scripts = find_recipe("administer/lmstat.rst", "PrologSlurmctld=")
        site.as_root(f"cat >> /etc/slurm/slurm.conf <<END\n{scripts}END\nscontrol reconfigure")
        site.wait_for_licenses("Total=6 Used=0 Free=6")
        site.as_ann(f"cat > job.sh <<END\n{find_recipe('administer/lmstat.rst', '#SBATCH')}END")
        check_jobs_use_their_bookings(site)
        check_outages(site)
