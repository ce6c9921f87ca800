"""Upgrades, uninstalls and restores the server of an earlier `licraft setup`, under real systemd.

To skip the builds, set SETUP_ARCHIVES to a directory with the archives of all versions.
"""

import json

import pytest
from support.external.containers import bare_machine, soak
from support.external.containers import podman_fixture as podman_fixture
from support.polling import wait_for

from licraft import __version__
from released.setup_archives import find_archive

PLACES = """
    /etc/licraft /etc/licraft/licenses /etc/systemd/system/licraft.service.d /opt/licraft
    /opt/licraft/bin /opt/licraft/releases /opt/licraft/releases/* /var/backups/licraft
    /var/lib/licraft /var/lib/licraft/usage /var/lib/licraft-marker /var/lib/licraft-pool
""".replace("\n", "")
FILES = "find /etc /opt /usr /var/lib -ipath '*licraft*' ! -type d ! -path '*/notes.txt'"
POLICY = "{number: 1, groups: {designers: [ann]}}"


@soak("podman", "runc", "debootstrap", "micromamba")
@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
@pytest.mark.parametrize("is_upgraded", [True, False], ids=["upgraded", "as it is"])
@pytest.mark.parametrize("version", ["0.6.0", "1.0.0"])
def test_nothing_is_lost(podman, tmp_path, tmp_path_factory, version, is_upgraded, is_running):
    base = tmp_path_factory.getbasetemp()
    archives = [find_archive(base, each) for each in (version, __version__)]
    old, new = (f"/srv/licraft-{each}/bin/licraft" for each in (version, __version__))
    with bare_machine(podman, tmp_path, [], *archives) as inside:

        def shell(script):
            printed = inside("sh", "-ec", f"cd /srv; {script}")
            print(f"$ {script}\n{printed}")
            return printed

        def sell(feature):
            options = f"--key v/vendor.key --pool-key office-request.txt --feature {feature}"
            shell(f"licraft vendor code {options} --count 1 | licraft license add-code -")

        shell(f"for each in *.tar.gz; do tar xf $each; done; {old} vendor keygen v")
        shell(f"{old} setup --yes --pool office --vendor-key v/vendor.pub")
        sell("cad")
        notes = shell(f"for x in {PLACES}; do mkdir -p $x; echo $x | tee $x/notes.txt; done")
        shell("cp office.licraft desktop.licraft; nohup licraft checkout cad >held 2>&1 &")
        wait_for(lambda: "holding" in shell("cat held"), 120, "a seat", poll_s=1)
        if is_upgraded:
            shell("true" if is_running else "systemctl stop licraft")
            printed = shell(f"{new} setup --yes")
            assert f"installed licraft {__version__}" in printed
            assert "Next steps" not in printed
            assert "1 of 1 seat in use" in shell("licraft status")

        # None of this is in a backup.
        sell("mesh")
        shell(f"echo '{POLICY}' > policy.yaml; licraft policy install policy.yaml")
        shell("licraft offline take mesh --days 2")
        before = json.loads(shell("licraft status --json"))
        shell("true" if is_running else "systemctl stop licraft")

        printed = shell(f"{'licraft' if is_upgraded else new} setup --uninstall --yes")
        assert (".cold-backup" in printed) != is_running
        for directory in notes.split():
            assert shell(f"cat {directory}/notes.txt").strip() == directory
            assert f"{directory}/notes.txt" in printed or "backups" in directory
        assert shell(f"{FILES}; getent passwd licraft || :") == ""
        assert shell("systemctl is-active licraft || :").strip() == "inactive"

        assert "Next steps" not in shell(f"{new} setup --restore /var/backups/licraft --yes --now")
        after = json.loads(shell("licraft status --json"))
        assert (after["pool_key"], after["license"]) == (before["pool_key"], before["license"])
        assert POLICY in shell("licraft policy show")
        assert "mesh" in shell("licraft offline list --all-machines")
        assert "cad" in shell("licraft report usage")
        shell("HOME=/tmp licraft features --connection desktop.licraft")
        shell("systemctl is-active licraft && systemctl is-active licraft-daily.timer")
        assert "backed up the pool" in shell("licraft setup --daily")
