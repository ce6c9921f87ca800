"""Repeating or upgrading `licraft setup` undoes nothing that the administrator has changed."""

import shlex
import sys

import pytest
from docs.page import Command
from docs.reader import Reader
from support.external.containers import base_image, booted_machine, soak
from support.external.containers import podman_fixture as podman_fixture

from licraft import __version__
from released.setup_archives import find_archive
from released.setup_changes import (
    BEFORE_RENEWAL,
    CLOSED_DIRECTORY,
    FILES,
    NO_BACKUP_ALERT,
    POOL,
    ROUNDS,
    TIMER,
    USER_UNITS,
    WRAPPER,
    list_steps,
)

PACKAGES = "systemd-sysv dbus libpam-systemd iproute2 firewalld ufw openssl procps netbase"
NETWORK = """
ip link add office0 type veth peer name lan0
ip address add 10.0.0.11/24 dev office0
ip link set office0 up
ip link set lan0 up
"""


@pytest.mark.soak
def test_a_repeated_setup_keeps_changes_to_files_and_units(tmp_path):
    steps = [
        "rm -r /opt/licraft",
        f"{sys.executable} -m licraft setup --pool office --address 127.0.0.1",
        *list_steps(FILES, "licraft setup --yes"),
        "rm /etc/licraft/.installed-*; chmod 644 /etc/licraft/admin.token",  # 1.0 kept no record.
        "licraft setup --yes",
        "test $(cd /etc/licraft; stat -c %a . ca.crt admin.token | paste -sd,) = 2755,644,640",
        f"systemctl enable --now {TIMER}; echo damaged > /etc/licraft/alpha.crt",
        *list_steps([NO_BACKUP_ALERT, WRAPPER, CLOSED_DIRECTORY], "licraft setup --yes"),
        "cmp /etc/licraft/alpha.crt /var/lib/licraft-pool/alpha.crt && grep alpha.crt printed",
        f"(cd {POOL}; openssl req -x509 -key alpha-https.key -subj /CN=office -days 30 -CA ca.crt "
        "-CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE "
        "-out alpha-https.crt)",
        *list_steps(BEFORE_RENEWAL, "licraft setup --daily"),
        f"openssl x509 -in {POOL}/alpha-https.crt -noout -checkend {100 * 86_400}",
        f"cmp /etc/licraft/alpha-https.crt {POOL}/alpha-https.crt",
    ]
    script = "\n".join(f"{{ {step}\n}}" for step in steps)
    (tmp_path / "steps.sh").write_text(script)
    (notes := tmp_path / "notes").mkdir()
    command = f"ssh office sh -ex {shlex.quote(str(tmp_path / 'steps.sh'))}"
    with Reader("setup", tmp_path, notes) as reader:
        reader.follow([Command(0, command, None)])


@soak("podman", "runc", "debootstrap", "micromamba")
@pytest.mark.parametrize("name", ROUNDS)
@pytest.mark.parametrize("version", ["1.0.0", "1.1.0", __version__])
def test_changes_survive_with_real_systemd_and_firewalls(
    podman, tmp_path, tmp_path_factory, version, name
):
    base = tmp_path_factory.getbasetemp()
    archives = {find_archive(base, each) for each in (version, __version__)}
    old, new = (f"/srv/licraft-{each}/bin/licraft" for each in (version, __version__))
    image = base_image(podman, tmp_path, "bookworm", PACKAGES.split())
    options = "--cap-add=NET_ADMIN", "--cap-add=NET_RAW"
    with booted_machine(podman, image, *archives, options=options) as inside:
        for step in (
            NETWORK,
            "systemctl disable --now firewalld" if name == "ufw" else "firewall-cmd --state",
            "for each in *.tar.gz; do tar xf $each; done",
            f"{old} setup --yes --pool office --address 10.0.0.11",
            *list_steps(ROUNDS[name], f"{new} setup --yes"),
            f"licraft --version | grep -F {__version__}",
        ):
            inside("sh", "-ec", f"cd /srv; {step}")


@soak("podman", "runc", "debootstrap", "micromamba")
def test_changes_to_a_user_service_survive(podman, tmp_path, tmp_path_factory):
    archive = find_archive(tmp_path_factory.getbasetemp(), __version__)
    image = base_image(podman, tmp_path, "bookworm", PACKAGES.split())
    with booted_machine(podman, image, archive, options=["--cap-add=NET_ADMIN"]) as inside:
        inside("sh", "-ec", "cd /srv; tar xf *.tar.gz; useradd -m ann; loginctl enable-linger ann")
        inside("sh", "-ec", "systemctl start user@$(id -u ann)")
        path = f"/srv/licraft-{__version__}/bin:$PATH"
        prepare = f"export XDG_RUNTIME_DIR=/run/user/$(id -u) PATH={path}"
        for step in (
            "licraft setup --yes --pool office --address 127.0.0.1",
            f"systemctl --user is-enabled licraft; systemctl --user is-active {TIMER}",
            *list_steps(USER_UNITS, "licraft setup --yes"),
        ):
            inside("su", "-l", "ann", "-c", f"set -e; {prepare}; {step}")
