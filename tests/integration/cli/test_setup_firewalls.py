"""The first `licraft setup` on a machine whose real ufw or firewalld already has rules."""

import sys

import pytest
from support.external.containers import ROOT, base_image, booted_machine, soak
from support.external.containers import podman_fixture as podman_fixture

PACKAGES = "systemd-sysv dbus libpam-systemd iproute2 firewalld ufw openssl procps netbase"
NETWORK = """
ip link add office0 type veth peer name lan0
ip address add 10.0.0.11/24 dev office0
ip link set office0 up
ip link set lan0 up
"""
START = {
    "ufw": "systemctl disable --now firewalld; ufw --force enable; ufw allow 22/tcp",
    "firewalld": "firewall-cmd --state",
}
SHOW = {
    "ufw": "ufw status verbose",
    "firewalld": "firewall-cmd --list-all-zones; firewall-cmd --permanent --list-all-zones",
}
FROM = "source address=10.0.5.0/24"
SERVICE = (
    "firewall-cmd --permanent --new-service=license; "
    "firewall-cmd --permanent --service=license --add-port=7700/tcp; firewall-cmd --reload"
)
EXPIRE_CERTIFICATE = """
systemctl stop licraft
{python} -c 'import datetime, pathlib; from licraft.provisioning import pool_files
time = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
pool_files.write_https_certificate(pathlib.Path("/var/lib/licraft-pool"), "alpha", time)'
"""
RULES = [
    ("ufw", ""),
    ("ufw", "ufw allow from 10.0.5.0/24 to 10.0.0.11 port 7700"),
    (
        "ufw",
        r"printf '[license]\ntitle=x\ndescription=x\nports=7700/tcp\n' > "
        "/etc/ufw/applications.d/license; ufw allow from 10.0.5.0/24 to any app license",
    ),
    ("firewalld", ""),
    (
        "firewalld",
        "firewall-cmd --zone=work --add-source=10.0.5.0/24; "
        "firewall-cmd --zone=work --add-port=7700/tcp",
    ),
    (
        "firewalld",
        f"{SERVICE}; "
        f"firewall-cmd --add-rich-rule='rule family=ipv4 {FROM} service name=license accept'",
    ),
    (
        "firewalld",
        "firewall-cmd --permanent "
        f"--add-rich-rule='rule family=ipv4 {FROM} port port=7000-8000 protocol=tcp accept'",
    ),
]


@soak("podman", "runc", "debootstrap")
@pytest.mark.parametrize(("name", "rule"), RULES, ids=range(len(RULES)))
def test_the_port_is_opened_only_if_nothing_mentions_it(podman, tmp_path, name, rule):
    image = base_image(podman, tmp_path, "bookworm", PACKAGES.split())
    mounts = (f"--volume={path}:{path}:ro" for path in {sys.base_prefix, sys.prefix, ROOT})
    options = "--cap-add=NET_ADMIN", "--cap-add=NET_RAW", *mounts
    with booted_machine(podman, image, options=options) as inside:

        def run(script):
            return inside("sh", "-ec", f"cd /srv; {script}")

        run(f"{NETWORK}{START[name]}\n{rule}")
        before = run(SHOW[name])
        printed = run(f"{sys.executable} -m licraft setup --yes --pool office --address 10.0.0.11")
        print(printed)
        assert (run(SHOW[name]) == before) == bool(rule)
        assert ("has not opened TCP port 7700" in printed) == bool(rule)
        if not rule:
            assert "TCP port" not in run("licraft setup --verbose")
            run(EXPIRE_CERTIFICATE.format(python=sys.executable))
            run("licraft setup --uninstall --yes")
            assert run(SHOW[name]) == before
            restore = "setup --restore /var/backups/licraft --yes --now"
            printed = run(f"{sys.executable} -m licraft {restore}")
            assert "renewed alpha-https.crt" in printed
            assert "opened TCP port 7700" in printed
            assert run(SHOW[name]) != before
