"""Follows docs/start/one-server.rst in virtual machines, with an application outside them.

To skip the build, set ONE_SERVER_ARCHIVE to an unpacked archive.
"""

import hashlib
import os
import re
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from support.external.archives import build_archive
from support.polling import wait_for
from support.real.desktop import Vendor, environment_with_home, run_application
from support.runner.builds import build_shared

from docs.page import Command, steps
from docs.reader import Reader, fits
from docs.virtual_machines import TIMEOUT_S, create_machines
from licraft import __version__

pytestmark = pytest.mark.timeout(7200)

ROOT = Path(__file__).resolve().parents[2]
_, *_PARTS = re.split(r"(?m)^(.+)\n-{4,}$", (ROOT / "docs/start/one-server.rst").read_text())
SECTIONS = {title: [*steps(text)] for title, text in zip(_PARTS[::2], _PARTS[1::2], strict=True)}
NEW_VERSION = "99.0.0"


def test_a_seat_takes_five_commands_including_the_application():
    assert sum(len(commands) for title, commands in SECTIONS.items() if title[0].isdigit()) == 4


def test_every_section_with_commands_is_followed():
    source = Path(__file__).read_text()
    assert [t for t, commands in SECTIONS.items() if commands and f'"{t}"' not in source] == []


def follow(machine, title, setup_options=""):
    """Type the commands of a section, and return their output."""
    printed = ""
    for command in SECTIONS[title]:
        text = command.text.replace("NEW", NEW_VERSION).replace("VERSION", __version__)
        output = machine.run(text.replace(" setup", f" setup {setup_options}"))
        assert fits(command.output or "...", output), f"`{text}` printed:\n{output}"
        printed += output
    return printed


@pytest.fixture
def machines(tmp_path):
    with create_machines(tmp_path) as created:
        created["office"].power_on()
        yield created


@pytest.fixture
def vendor(tmp_path):
    return Vendor(tmp_path / "vendor", "cad")


@pytest.fixture
def unpacked(tmp_path, tmp_path_factory, vendor):
    """The contents of the vendor's archive."""

    def build(directory):
        subprocess.run(["tar", "xf", build_archive(directory, "--fast")], cwd=directory, check=True)

    name = f"licraft-{__version__}"
    base = tmp_path_factory.getbasetemp()
    source = os.environ.get("ONE_SERVER_ARCHIVE") or build_shared(base, __name__, build) / name
    copy = shutil.copytree(source, tmp_path / name)
    shutil.copy(vendor.key, copy / "vendor-keys")
    return copy


def deliver(machine, unpacked):
    archive = unpacked.with_name(f"{unpacked.name}-linux-x86_64.tar.gz")
    if not archive.exists():
        command = ["tar", "-I", "gzip -1", "-cf", archive, unpacked.name]
        subprocess.run(command, cwd=unpacked.parent, check=True)
    machine.wait_for_boot()
    machine.upload(archive)


def make_newer(unpacked):
    newer = shutil.copytree(unpacked, unpacked.with_name(f"licraft-{NEW_VERSION}"))
    (module,) = newer.glob("runtime/lib/python*/site-packages/licraft/__init__.py")
    for file in (module, newer / "release.json"):
        file.write_text(file.read_text().replace(__version__, NEW_VERSION))
    command = [newer / "runtime/bin/python3", "-IBm", "compileall", "-qf", module]
    subprocess.run([*command, "--invalidation-mode", "unchecked-hash"], check=True)
    names = [line[66:] for line in (newer / "SHA256SUMS").read_text().splitlines()]
    (newer / "SHA256SUMS").write_bytes(subprocess.check_output(["sha256sum", *names], cwd=newer))
    return newer


def buy_license(office, vendor, count):
    office.upload(vendor.sell(office.download("office-request.txt", vendor.key.parent), count))


def connect_desktop(office, home):
    environ = environment_with_home(home)
    office.download("office.licraft", home)
    for command in SECTIONS["3. Connect the desktops"]:
        subprocess.run(["sh", "-c", command.text], cwd=home, env=environ, check=True)
    return home


def fetch_fingerprint(office):
    program = "import ssl; print(ssl.get_server_certificate(('10.0.0.11', 7700)), end='')"
    pem = subprocess.check_output([*office.enter, sys.executable, "-c", program], text=True)
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).digest().hex(":").upper()


def survive_power_cut(office, application):
    office.cut_power()
    office.power_on()
    application.wait_for_renewal()
    office.wait_for_boot()


@pytest.mark.soak
def test_a_seat_survives_a_power_cut_and_the_backup_restores(unpacked, machines, vendor, tmp_path):
    office = machines["office"]
    deliver(office, unpacked)
    office.run("sudo ufw allow 22/tcp && sudo ufw --force enable")
    follow(office, "1. Start the server")
    buy_license(office, vendor, 1)
    follow(office, "2. Install the license")
    desktop = connect_desktop(office, tmp_path / "desktop")
    other = Vendor(tmp_path / "other", "mesh")

    with run_application(desktop, vendor, office.enter) as application:
        survive_power_cut(office, application)
        office.run("systemctl is-active licraft-daily.timer && rm -r licraft-*")
        assert "1 of 1" in office.run("licraft exec cad -- true", status=1)
        secrets = "/etc/licraft/admin.token /var/lib/licraft-pool/ca.key /var/backups/licraft"
        assert office.run(f"cat {secrets}", status=1).count("Permission denied") == 3
        assert fetch_fingerprint(office) in follow(office, "See who has the seats")
        office.upload(other.key, "other-vendor.pub")
        follow(office, "Renew a license, or add a vendor")
        buy_license(office, other, 1)
        follow(office, "2. Install the license")
        follow(office, "Back up")
        office.run("sudo tar -C /mnt -c backup > backup.tar")
        backups = office.download("backup.tar", tmp_path)
        refusal = office.run("sudo licraft setup --restore /mnt/backup/licraft --yes", status=2)
        assert "running with a license" in refusal

    office.destroy()
    office.power_on()
    deliver(office, unpacked)
    office.run("sudo tar -C /mnt -x", backups.read_bytes())
    follow(office, "Restore, or move to another machine", "--yes --now")
    with (
        run_application(desktop, vendor, office.enter),
        run_application(desktop, other, office.enter),
    ):
        assert "Healthy" in office.run("sudo licraft status")

    follow(office, "Uninstall", "--yes")
    leftovers = "sudo find /etc /opt /usr/bin /var/lib -name '*licraft*'; getent passwd licraft"
    assert office.run(f"{leftovers}; sudo ls /mnt/backup/licraft | head -1").startswith("office-")


@pytest.mark.soak
def test_a_users_server_becomes_a_service_and_grows_to_three(unpacked, machines, vendor, tmp_path):
    office, *others = machines.values()
    deliver(office, unpacked)
    assert "user service `licraft`, starts at boot" in follow(office, "Without sudo")
    buy_license(office, vendor, 5)
    office.run("licraft-*/bin/licraft license install office.lic")
    office.run("systemctl --user start licraft-daily")
    desktop = connect_desktop(office, tmp_path / "desktop")

    with run_application(desktop, vendor, office.enter) as application:
        survive_power_cut(office, application)
        assert "moved the pool" in office.run("sudo licraft-*/bin/licraft setup")
        office.run("! systemctl --user is-enabled licraft")
        assert "with sudo" in office.run("licraft setup", status=2)
        deliver(office, make_newer(unpacked))
        for machine in others:
            machine.power_on()
        assert "restarted" in follow(office, "Upgrade")
        office.run(f"sudo {unpacked.name}/bin/licraft setup")
        assert NEW_VERSION in office.run("licraft --version")
        for machine in machines.values():
            machine.wait_for_boot()
            machine.connect_to_other_guests()
        printed = follow(office, "Grow to three servers")
        assert SECTIONS["Grow to three servers"][-1].text in printed  # As a next step.
        assert "shortened the ttl from 10m to 1m" in printed
        for machine in machines.values():
            assert "3 of 3 servers" in machine.run("sudo licraft status")
        new_desktop = connect_desktop(office, tmp_path / "new desktop")
        assert "10.0.0.13" in (new_desktop / "office.licraft").read_text()
        application.wait_for_renewal()
        # The other machines' network runs through this one, so it cannot lose its power.
        office.run("sudo sh -c 'systemctl kill -s KILL licraft; systemctl stop licraft'")
        with run_application(new_desktop, vendor, office.enter):
            application.wait_for_renewal()
            assert "alpha is down" in others[0].run("sudo licraft status")


@pytest.mark.soak
def test_a_pip_installation_renews_its_certificate_and_restores(machines, vendor, tmp_path):
    office = machines["office"]
    # Installing in the guest would need a package index, so the environment is moved there.
    venv = tmp_path / "venv"
    source = shutil.copytree(
        ROOT, tmp_path / "source", ignore=shutil.ignore_patterns(".*", "build")
    )
    python = Path(sys.base_prefix).resolve()  # The guest's own is too old.
    subprocess.run([python / "bin/python3", "-m", "venv", venv], check=True)
    pip = [venv / "bin/pip", "install", "-q", "-c", ROOT / ".ci/constraints.txt", source]
    subprocess.run(pip, env=os.environ | {"LICRAFT_COMPILE": "0"}, check=True)
    office.wait_for_boot()
    office.run("sudo tar xP", subprocess.check_output(["tar", "cP", python]))
    office.run("tar x", subprocess.check_output(["tar", "-C", tmp_path, "-c", "venv"]))
    office.run(f"grep -rlF {venv} venv/bin | xargs sed -i 's|{venv}|/home/admin/venv|'")
    office.upload(vendor.key)

    office.run("umask 077; sudo venv/bin/licraft setup --vendor-key vendor.pub --address office")
    buy_license(office, vendor, 1)
    follow(office, "2. Install the license")
    assert "address has changed" in office.run("sudo licraft setup --address 10.0.0.11 --yes")
    with run_application(connect_desktop(office, tmp_path / "desktop"), vendor, office.enter):
        office.run("sudo licraft deploy")

    office.run("sudo systemctl stop licraft")
    office.run("sudo licraft setup --restore /var/backups/licraft --yes --now")
    before = fetch_fingerprint(office)
    office.run("sudo date -s '+830 days'")
    wait_for(lambda: fetch_fingerprint(office) != before, TIMEOUT_S, "a renewal", poll_s=5)
    # All of Debian's timers fire at once, so this run may time out. The next one must finish it.
    office.run("sudo systemctl start licraft-daily || sudo systemctl start licraft-daily")
    office.run("licraft exec cad --wait 5m -- true")


@pytest.mark.soak
def test_root_takes_a_server_over_and_upgrades_it_on_a_fake_host(unpacked, vendor, tmp_path):
    """This needs no emulation, so it finds most faults much sooner."""
    old = unpacked / "bin/licraft"
    new = make_newer(unpacked) / "bin/licraft"
    sell = f"vendor code --key {vendor.key.with_suffix('.key')} --feature cad --count 1"
    commands = [
        (f"rm -r /opt/licraft; {old} setup --user --pool office --address 10.0.0.11", None),
        (f"{old} {sell} --pool-key office-request.txt | {old} license install -", None),
        (f"({old} checkout cad > held 2>&1 &); until grep holding held; do sleep 1; done", None),
        (f"{old} setup", "moved the pool ...\n..."),
        (f"{new} setup", f"...\nalpha: installed licraft {NEW_VERSION}; restarted\n..."),
        (f"{old} setup", "alpha: reloaded\n..."),
        ("licraft status --json | grep backup_interval", "...86400..."),
        ("licraft status", f"...\nHealthy...1 of 1 seat in use...\n...\n...{NEW_VERSION}\n..."),
    ]
    (notes := tmp_path / "notes").mkdir()
    with Reader("setup", tmp_path, notes) as reader:
        reader.follow([Command(0, f"ssh office '{text}'", output) for text, output in commands])
