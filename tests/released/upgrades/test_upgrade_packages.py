"""Upgrades of 1.2 on the distribution's Python, as a package or a virtual environment,."""

import json
from functools import partial

import pytest
from support.external.containers import bare_machine, soak
from support.external.containers import podman_fixture as podman_fixture
from support.polling import wait_for

from licraft import __version__
from released.setup_archives import find_archive, find_debian_package

VERSIONS = ("1.2.0", __version__)
JOB = "sh -c 'touch held$0; until [ -e finish ]; do sleep 0.2; done'"
SELL = """
licraft license request > request.txt
licraft vendor code --key v/vendor.key --pool-key request.txt --feature cad --count 3 > cad.code
licraft license add-code cad.code
"""
SETTINGS = "find /etc/licraft /etc/systemd/system -type f -printf '%p %u %g %m ' -exec sha1sum {} +"


def run_script(inside, script):
    return inside("sh", "-ec", f"cd /srv; {script}")


def hold_seats(shell, program, count):
    for job in range(count):
        command = f"{program} exec cad --grace 0 -- {JOB} {job}"
        shell(f"(set +e; {command}; echo $? > status{job}) > job{job}.log 2>&1 &")
    wait_for(lambda: shell("ls").count("held") == count, 120, "the seats", poll_s=1)


def list_holders(shell):
    return [each["id"] for each in json.loads(shell("licraft holders --json"))["authorizations"]]


def finish_jobs(shell, count):
    shell("touch finish")
    wait_for(lambda: shell("ls").count("status") == count, 120, "the jobs' end", poll_s=1)
    assert shell("cat status*").split() == ["0"] * count


@soak("podman", "runc", "debootstrap", "micromamba", "dh")
@pytest.mark.parametrize("is_setup", [True, False], ids=["setup", "by hand"])
def test_the_debian_package_keeps_data_settings_and_seats(
    podman, tmp_path, tmp_path_factory, is_setup
):
    old, new = (find_debian_package(tmp_path_factory.getbasetemp(), each) for each in VERSIONS)
    with bare_machine(podman, tmp_path, ["python3"], old, new) as inside:
        shell = partial(run_script, inside)
        shell(f"dpkg --install {old.name}; licraft vendor keygen v")
        if is_setup:
            shell("licraft setup --yes --pool office --vendor-key v/vendor.pub")
        else:
            shell("cp /usr/share/doc/licraft/examples/single-server.yaml /etc/licraft/server.yaml")
            shell("cp v/vendor.pub /etc/licraft; systemctl start licraft")
        shell(SELL)
        shell("mkdir -p /etc/systemd/system/licraft.service.d; systemctl disable licraft")
        shell("printf '[Service]\\nNice=1\\n' > /etc/systemd/system/licraft.service.d/own.conf")
        shell("systemctl daemon-reload")
        hold_seats(shell, "licraft", 1)
        before, holders = json.loads(shell("licraft status --json")), list_holders(shell)
        settings = shell(SETTINGS)

        assert "warning" not in shell(f"dpkg --install {new.name}")
        after = json.loads(shell("licraft status --json"))
        assert (before["version"], after["version"]) == VERSIONS
        assert (after["pool_key"], after["license"]) == (before["pool_key"], before["license"])
        assert list_holders(shell) == holders
        assert shell(SETTINGS) == settings
        assert shell("systemctl is-enabled licraft || :").strip() == "disabled"
        assert "Traceback" not in shell("journalctl -u licraft")
        finish_jobs(shell, 1)

        shell("apt-get purge --yes 'python3*' 'libpython3*'; systemctl restart licraft")
        assert shell("dpkg --verify licraft; test ! -e /opt/licraft/lib") == ""
        assert "cad" in shell("licraft report usage")
        if is_setup:
            shell("systemctl start licraft-daily; licraft setup --yes")


@soak("podman", "runc", "debootstrap", "micromamba")
def test_setup_replaces_a_virtual_environment_on_an_older_python(
    podman, tmp_path, tmp_path_factory
):
    base = tmp_path_factory.getbasetemp()
    old, new = find_debian_package(base, "1.2.0"), find_archive(base, __version__)
    with bare_machine(podman, tmp_path, ["python3"], old, new) as inside:
        shell = partial(run_script, inside)
        # That package contains an ordinary virtual environment.
        shell(f"dpkg --extract {old.name} old; mv old/opt/licraft /opt; tar xf {new.name}")
        shell("/opt/licraft/bin/licraft vendor keygen v")
        shell("/opt/licraft/bin/licraft setup --yes --pool office --vendor-key v/vendor.pub")
        shell(SELL)
        hold_seats(shell, "licraft", 1)
        holders = list_holders(shell)
        shell(f"licraft-{__version__}/bin/licraft setup --yes")
        assert json.loads(shell("licraft status --json"))["version"] == __version__
        assert list_holders(shell) == holders
        finish_jobs(shell, 1)
