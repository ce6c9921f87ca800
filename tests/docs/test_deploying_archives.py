"""Tests installations and upgrades from an archive, on the fake machines of `hosts`."""

import json
import platform
import shlex
import sys

import pytest
from released.setup_archives import find_archive
from released.upgrade_fixtures import install_release
from support.external.archives import build_archive, run

from docs.page import Command
from docs.reader import Reader
from licraft import __version__
from licraft.core.state_version import LATEST_STATE_VERSION

LEFT_ALONE = "no server was changed"
OLD_CPU = "licraft: alpha: usage reports cannot run on this machine: ... CPU type to host ..."


@pytest.fixture
def follow(tmp_path, forking):
    """A function that types commands, each with its output and perhaps its exit status."""

    def follow(*steps):
        (tmp_path / "notes").mkdir()
        with Reader("archive", tmp_path, tmp_path / "notes", forking) as reader:
            reader.follow([Command(number, *step) for number, step in enumerate(steps)])

    return follow


def write_small_archive(top, before="", **changes):
    """Write an unpacked archive whose commands run this checkout, after the line `before`."""
    (top / "bin").mkdir(parents=True)
    script = f'#!/bin/sh\n{before}\nexec {shlex.quote(sys.executable)} -m licraft "$@"\n'
    for name in ("licraft", "lmutil"):
        (top / "bin" / name).write_text(script)
    release = {"version": __version__, "architecture": platform.machine(), "state_version": 6}
    (top / "release.json").write_text(json.dumps(release | changes))
    run("sh", "-c", 'cd "$0" && sha256sum bin/* release.json > SHA256SUMS', top)


def deploy(archive):
    return f"licraft deploy --dir pool --ssh alpha --archive {archive}"


@pytest.mark.soak
def test_unusable_archives_do_no_harm_and_a_failed_upgrade_is_rolled_back(follow, tmp_path):
    write_small_archive(tmp_path / "good")
    write_small_archive(tmp_path / "next", "# Another build.", report_cpu_flag="future")
    write_small_archive(tmp_path / "foreign", architecture="s390x")
    write_small_archive(tmp_path / "older", version="0.5.1", state_version=5)
    write_small_archive(tmp_path / "unrunnable", "echo no glibc; exit 1")
    write_small_archive(tmp_path / "failing", '[ "$2" = --help ] && exit; exit 2')
    write_small_archive(tmp_path / "damaged", version="7")
    (tmp_path / "damaged/bin/lmutil").write_text("")
    (tmp_path / "good/ca.key").touch()
    releases = "/opt/licraft/releases"
    follow(
        ("licraft init pool --server alpha=10.0.0.11 && tar -czf good.tar.gz good",),
        (f"ssh alpha 'mkdir {releases} && mount -t tmpfs -o size=1m small {releases}'",),
        (deploy("good"), f"...\n... 1 MB of free space, but needs 100 MB; {LEFT_ALONE}", 3),
        (f"ssh alpha 'mount -t tmpfs large {releases} && echo mine > {releases}/notes'",),
        (deploy("good.tar.gz"), "...\nalpha: installed licraft ...; started"),
        ("ssh alpha 'test -x /usr/bin/licraft -a -x /opt/licraft/bin/licraft.before-archive'",),
        ("ssh alpha 'cd /opt/licraft/current; echo *'", "SHA256SUMS bin release.json"),
        ("ssh alpha cat /run/licraft-unit/server > pid; head -c -4 good.tar.gz > cut.tar.gz",),
        (deploy("cut.tar.gz"), "licraft: cut.tar.gz is damaged ...", 2),
        (deploy("damaged"), f"...\n...the archive is damaged ...{LEFT_ALONE}", 3),
        (deploy("foreign"), f"...\n...the archive is for s390x...{LEFT_ALONE}", 3),
        (deploy("older"), f"...\n...whose data 0.5.1 cannot read; {LEFT_ALONE}", 3),
        (deploy("unrunnable"), f"...\n...does not run here: no glibc; {LEFT_ALONE}", 3),
        ("ssh alpha cat /run/licraft-unit/server | cmp - pid",),
        (f"ssh alpha ls -A {releases}", f"{__version__}-...\nnotes"),
        (
            deploy("failing"),
            "...\n...to roll back, ...\n...is not serving...--archive failing...",
            3,
        ),
        (deploy("good"), f"...\nalpha: installed licraft {__version__}; started"),
        ("ssh alpha 'echo mine > /opt/licraft/previous/bin/plugin'",),
        (f"{deploy('next')} --dry-run", f"...\n{OLD_CPU}\nalpha: ... (dry run)"),
        (deploy("next"), f"...\n{OLD_CPU}\n...copying the archive\nalpha: installed ..."),
        (
            f"ssh alpha 'cd {releases}; cat notes */bin/plugin; ls */SHA256SUMS | wc -l'",
            "mine\nmine\n2",
        ),
    )


@pytest.mark.gate
def test_a_server_on_an_older_python_is_not_stopped_in_vain(follow, tmp_path):
    write_small_archive(tmp_path / "new")
    old = "#!/bin/sh\necho 'licraft, version 1.2.0'\n"
    (tmp_path / "old").write_text(old)
    (tmp_path / "old.conf").write_text("[Service]\nExecStart=\nExecStart=/srv/venv/bin/licraft\n")
    drop_ins = "/etc/systemd/system/licraft.service.d"
    follow(
        ("licraft init pool --server alpha=10.0.0.11 --systemd",),
        ("licraft deploy --dir pool --ssh alpha && ssh alpha cat /run/licraft-unit/server > pid",),
        ("licraft deploy --dir pool --upgrade", "...use --archive FILE...its own Python...", 2),
        (f"ssh alpha mkdir {drop_ins} && scp old.conf alpha:{drop_ins}",),
        (deploy("new"), f"...\n...needs Python 3.15 ...; {LEFT_ALONE}", 3),
        ("scp old alpha:/opt/licraft/bin/licraft",),
        (
            f"ssh alpha {sys.executable} -m licraft setup --yes",
            "licraft: the server runs licraft 1.2.0 ... Run setup from the archive...",
            2,
        ),
        ("ssh alpha systemctl is-active licraft",),
        ("ssh alpha cat /run/licraft-unit/server | cmp - pid",),
    )


@pytest.mark.soak
def test_a_pool_of_1_1_is_upgraded_only_after_all_servers_have_stopped(follow, tmp_path):
    (source := tmp_path / "source").mkdir()
    install_release("3c3c8051", source)
    # The service's user can neither read the test's directory nor cache bytecode, so each host gets
    # a compiled copy.
    run(sys.executable, "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", source)
    select = f"export PYTHONPATH=/opt/source:{source} PYTHONSAFEPATH=1"
    write_small_archive(tmp_path / "old", select, version="1.1.0", state_version=7)
    write_small_archive(tmp_path / "new", state_version=LATEST_STATE_VERSION)
    refusal = "licraft: ... runs licraft 1.1.0, so ...: stop all of them and repeat the upgrade..."
    own = "/var/lib/licraft-pool"
    follow(
        ("sh old/bin/licraft init pool --server a=10.0.0.11 --server b=10.0.0.12",),
        ("scp -r source a:/opt/source && scp -r source b:/opt/source",),
        ("licraft deploy --dir pool --ssh '{name}' --archive old",),
        ("licraft deploy --dir pool --archive new", f"...\n{refusal}{LEFT_ALONE}", 3),
        (f"""echo '{{"server": "a"}}' > pool/setup.json && scp -r pool a:{own}""",),
        (f"ssh a {sys.executable} -m licraft setup --yes", f"{refusal}nothing was changed", 3),
        ("for host in a b; do ssh $host ls /opt/licraft/releases; done", "1.1.0-...\n1.1.0-..."),
        ("rm pool/setup.json; for host in a b; do ssh $host systemctl stop licraft; done",),
        ("licraft deploy --dir pool --archive new", "...\n" + "...: installed ...; started\n" * 2),
    )


@pytest.mark.soak
def test_three_servers_are_installed_and_upgraded_while_a_seat_is_held(follow, tmp_path):
    run(sys.executable, "-m", "licraft", "vendor", "keygen", tmp_path / "v")
    build_archive(tmp_path, "--fast", "--vendor-key", tmp_path / "v/vendor.pub")
    servers = " ".join(f"--server {name}=10.0.0.1{at}" for at, name in enumerate("abc", 1))
    job = "sh -c 'touch held; until [ -e finish ]; do sleep 0.2; done'"
    follow(
        ("for host in a b c; do ssh $host rm -r /opt/licraft; done",),
        ("tar -xf licraft-*.tar.gz && mv licraft-*/ old",),
        (f"old/bin/licraft init pool --https {servers}",),
        (
            "old/bin/licraft deploy --dir pool --ssh '{name}'",
            "...\n" + "...: installed licraft ...; started\n" * 3,
        ),
        ("old/bin/licraft connect pool && ssh a licraft --version",),
        ("licraft vendor code --key v/vendor.key --feature cad --count 1 > code",),
        ("licraft vendor file --sequence 1 code > cad.lic && licraft license install cad.lic",),
        (f"(licraft exec cad --grace 0 -- {job}; echo $? > status) &",),
        ("until [ -e held -o -e status ]; do sleep 0.2; done; test -e held",),
        ("cp -r old new && (cd new && echo fixed > NEWS && sha256sum NEWS >> SHA256SUMS)",),
        ("new/bin/licraft deploy", "...: reloaded\n" * 3),
        ("new/bin/licraft deploy --upgrade --dry-run", "...; restarted (dry run)\n" * 3),
        ("new/bin/licraft deploy --upgrade", "...\n" + "...: installed ...; restarted\n" * 3),
        (
            "ssh b 'cat $(readlink /proc/$(cat /run/licraft-unit/server)/exe"
            " | sed s/runtime.*//)NEWS'",
        ),
        ("new/bin/licraft deploy --upgrade", "...: reloaded\n" * 3),
        ("licraft deploy b --archive licraft-*.tar.gz", "...\nb: installed ...; restarted"),
        ("ssh b 'cd /opt/licraft; ls */NEWS'", "previous/NEWS"),
        ("touch finish; until [ -s status ]; do sleep 0.2; done; cat status", "0"),
    )


@pytest.mark.soak
def test_a_pool_rolls_from_the_archive_of_1_2_while_seats_are_held(
    follow, tmp_path, tmp_path_factory
):
    for version in ("1.2.0", __version__):
        run("tar", "-xf", find_archive(tmp_path_factory.getbasetemp(), version), "-C", tmp_path)
    old, new = (f"licraft-{version}/bin/licraft" for version in ("1.2.0", __version__))
    servers = " ".join(f"--server {name}=10.0.0.1{at}" for at, name in enumerate("abc", 1))
    job = "sh -c 'echo >> held; until [ -e finish ]; do sleep 0.2; done'"
    hold = f"($program exec cad --grace 0 -- {job}; echo $? >> status) &"
    holders = f'{new} holders --json | grep -o \'"id": *"[^"]*\' | sort'
    follow(
        ("for host in a b c; do ssh $host rm -r /opt/licraft; done",),
        (f"{old} vendor keygen v && {old} init pool --https {servers} && cp v/vendor.pub pool",),
        (f"{old} deploy --dir pool --ssh '{{name}}' && {old} connect pool",),
        (f"{old} vendor code --key v/vendor.key --feature cad --count 6 > code",),
        (f"{old} vendor file --sequence 1 code > cad.lic && {old} license install cad.lic",),
        (f"touch held status; for program in {f'{old} {new} ' * 3}; do {hold} done",),
        ("until [ $(cat held status | wc -l) -ge 6 ]; do sleep 0.2; done; test ! -s status",),
        (f"{holders} > before && test -s before",),
        (f"{new} deploy --upgrade", "...\n" + f"...licraft {__version__}; restarted\n" * 3),
        ("ssh a /opt/licraft/current/runtime/bin/python3 --version", "Python 3.15..."),
        (f"{new} exec cad -- true", "...", 1),
        (f"sleep 10; test ! -s status && {holders} | cmp - before",),
        ("touch finish; until [ $(wc -l < status) = 6 ]; do sleep 0.2; done; uniq status", "0"),
    )


@pytest.mark.gate
def test_a_server_on_this_machine_needs_no_ssh(follow, tmp_path):
    write_small_archive(tmp_path / "good")
    licraft = f"{sys.executable} -m licraft"
    # The address exists only in a network namespace, which has nothing but loopback.
    (tmp_path / "script").write_text(
        "ip link set lo up; ip address add 192.0.2.1/32 dev lo\n"
        "ln -s /bin/false /usr/local/sbin/ssh; rm -r /opt/licraft\n"
        f"{licraft} init pool --server solo=192.0.2.1\n"
        f"{licraft} deploy --dir pool --ssh 'admin@{{host}}' --archive good\n"
    )
    follow(
        ("scp -r good script solo:",),
        ("ssh solo unshare --net sh -e script", "...\nsolo: installed licraft ...; started"),
    )
