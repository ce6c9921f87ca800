"""Tests `licraft deploy` in setups that the docs do not cover, on the fake machines of `hosts`."""

import sys
from pathlib import Path

import pytest

from docs.page import Command
from docs.reader import Reader

pytestmark = pytest.mark.gate

UNIT = Path(__file__).resolve().parents[2] / "config/licraft.service"
EDITED = (
    "licraft: alpha: /etc/licraft/server.yaml was edited or installed by hand\n"
    "licraft: no file was replaced. ... --overwrite alpha"
)


@pytest.fixture
def follow(tmp_path, forking):
    """A function that types commands, each with its output and perhaps its exit status."""

    def follow(*steps):
        folder, notes = tmp_path / "my pools", tmp_path / "notes"
        folder.mkdir()
        notes.mkdir()
        with Reader("deploy", folder, notes, forking) as reader:
            reader.follow([Command(number, *step) for number, step in enumerate(steps)])

    return follow


@pytest.mark.soak
def test_the_unit_of_a_package_gets_server_yaml_and_no_other_server_is_touched(follow):
    follow(
        ("licraft init pool --pool acme --server alpha=10.0.0.11:7700:7800",),
        (f"scp {UNIT} alpha:/etc/systemd/system/licraft.service",),
        (
            "licraft deploy --dir pool --ssh '{name}'",
            "licraft: pool/vendor.pub does not exist: alpha will not grant seats from that vendor\n"
            "alpha: updated admin.token, alpha-https.crt, alpha-https.key, alpha.crt and 5 more; "
            "started",
        ),
        (
            "ssh alpha 'cd /etc/licraft; stat -c \"%a %U %G\" * | uniq; echo *'",
            "644 root licraft\n640 root licraft\nacme.alpha.formed admin.token alpha-https.crt "
            "alpha-https.key alpha.crt alpha.key ca.crt client.token pool.secret server.yaml",
        ),
        ("ssh alpha 'ls /var/lib/licraft-marker/licraft/servers/*'", "acme.alpha.formed"),
        ("ssh alpha 'systemctl stop licraft; rm -r /var/lib/licraft /var/lib/licraft-marker'",),
        ("ssh alpha systemctl start --no-block licraft",),
        ("until ssh alpha journalctl -u licraft -n 5 | grep 'for its data'; do sleep 0.2; done",),
        ("licraft pool allow-empty --dir pool --yes",),
        ("licraft deploy --dir pool", "...\nalpha: updated allow-empty; started"),
        ("licraft vendor keygen vendor && cp vendor/vendor.pub pool/other.pub",),
        ("sed -i 's/vendor.pub/other.pub/' pool/alpha.yaml",),
        ("licraft deploy --dir pool", "alpha: updated other.pub and server.yaml; reloaded"),
        ("sed -i '/name: alpha/{p;s/alpha/beta/;s/:7/:8/g}' pool/alpha.yaml",),
        ("licraft deploy --dir pool", "alpha: updated server.yaml; reloaded"),
        ("ssh alpha 'cd /etc/licraft; echo \\# mine | tee -a server.yaml server.yaml.new'",),
        ("md5sum pool/*.* > sums; ssh alpha 'md5sum /etc/licraft/*' > installed",),
        *(
            (f"licraft {command} --dir pool", EDITED, 1)
            for command in ("deploy", "renew --yes", "renew --new-authority", "token new admin")
        ),
        ("md5sum --quiet -c sums && ssh alpha md5sum --quiet -c < installed",),
        ("licraft deploy --dir pool --overwrite beta", "licraft: beta: unknown server...", 2),
        (
            "licraft deploy --dir pool --overwrite alpha",
            "licraft: alpha: kept the earlier server.yaml as /etc/licraft/server.yaml.before-...\n"
            "alpha: updated server.yaml; reloaded",
        ),
        ("ssh alpha 'cd /etc/licraft; grep -l mine *'", "server.yaml.before-...\nserver.yaml.new"),
        ("echo \\# ours | tee -a pool/alpha.yaml | ssh alpha tee -a /etc/licraft/server.yaml",),
        ("ssh alpha 'cd /etc/licraft; chmod 440 alpha.key; chmod 644 *.crt *.token; chmod o= .'",),
        (
            "licraft renew --dir pool",
            "...\nlicraft: alpha: reset the permissions of /etc/licraft/admin.token and "
            "/etc/licraft/client.token, ...\nalpha: updated ...; reloaded\n...",
        ),
        (
            "ssh alpha 'cd /etc/licraft; stat -c %a . alpha.key alpha.crt admin.token'",
            "2750\n440\n644\n640",
        ),
        ("ssh alpha 'rm /etc/licraft/.installed-*'",),  # As if the files had been copied by hand.
        ("licraft token new client --dir pool", "...\nalpha: updated client.token; reloaded\n..."),
        ("ssh alpha 'echo \\# mine >> /etc/licraft/server.yaml'",),
        ("licraft token forget client --dir pool --yes", EDITED, 1),
        ("licraft token forget client --dir pool --yes --overwrite alpha", "...\nThe old ..."),
        ("cat pool/ca.key >> pool/ca.crt",),
        ("licraft deploy --dir pool", "...contains the private key from ca.key, ...", 2),
        ("licraft init new --pool other --server beta=10.0.0.12:7700:7800",),
        (
            "licraft deploy --dir new --ssh alpha",
            "...alpha is running server alpha of pool acme: ...\n...nothing was changed",
            3,
        ),
        ("test ! -e new/ssh.txt",),
    )


@pytest.mark.soak
def test_a_machine_that_is_not_reached_holds_up_restarts_but_no_token(follow):
    servers = " ".join(f"--server {n}=10.0.0.1{at}:7700:7800" for at, n in enumerate("abc", 1))
    follow(
        (f"licraft init pool {servers} && licraft vendor keygen v && cp v/vendor.pub pool",),
        ("licraft deploy c --dir pool --ssh '{name}'", "c: ...serve once more than half..."),
        ("licraft deploy a b --dir pool", "b: updated ...; started\na: updated ...; started"),
        ("sed -i s/:7700/:8700/g pool/*.yaml",),
        ("licraft deploy --dir pool", "licraft: c, b and a would get new URLs within ...", 1),
        ("licraft deploy a b --dir pool --dry-run", "...; restarted (dry run)\n" * 2),
        ("sed -i s/:8700/:7700/g pool/*.yaml",),
        ("ssh c 'systemctl stop licraft; rm -r /opt/licraft /etc/systemd/system/licraft.*'",),
        (
            "licraft token new client --dir pool",
            "...\n...: updated client.token; reloaded\n...: updated client.token; reloaded\n"
            "licraft: c: c has neither /opt/licraft/bin/licraft ...\n"
            "licraft: c not reached: ... `licraft deploy c --dir pool`",
            3,
        ),
        ("licraft renew --new-authority --dir pool", "...\n...nothing was changed...", 3),
        ("licraft deploy --restart --dir pool", "...\n...no server was restarted...", 3),
        ("licraft deploy b --restart --dir pool", "b: restarted"),
    )


def test_uninstall_leaves_the_files_of_others_and_a_stopped_server_is_restored(follow):
    places = "etc/licraft etc/licraft/licenses etc/systemd/system/licraft.service.d opt/licraft"
    places += " var/lib/licraft var/lib/licraft/usage var/lib/licraft-marker var/lib/licraft-pool"
    # A host starts with this machine's files, which may include container images with licraft.
    find = "find /etc /opt/licraft /var/lib -path *licraft* ! -type d -cnewer started"
    licraft = f"{sys.executable} -m licraft"
    steps = [
        (f"touch started; rm -r /opt/licraft; {licraft} vendor keygen v", None),
        (f"{licraft} setup --pool office --vendor-key v/vendor.pub --address 127.0.0.1", None),
        ("licraft setup --backup-dir /etc/licraft/backups", None),
        (
            "licraft vendor code --key v/vendor.key --feature cad --count 1"
            " --pool-key office-request.txt | licraft license install -",
            None,
        ),
        (f"for each in {places}; do echo $each > /$each/policy.yaml; done", None),
        (
            "echo \\# | tee -a /etc/systemd/system/licraft-daily.timer /etc/licraft/server.yaml",
            None,
        ),
        ("echo ExecStart=/opt/licraft/bin/licraft slurm > /etc/systemd/system/slurm.service", None),
        ("systemctl stop licraft", None),
        (
            "licraft setup --uninstall --yes",
            "copied the pool and its data to /etc/licraft/backups/office-....cold-backup...\n...\n"
            "/opt/licraft and the account licraft stay, because .../slurm.service needs them.\n"
            "These files stay...\n...\n  /var/lib/licraft/usage/policy.yaml\n...",
        ),
        (f"for each in {places}; do grep -qx $each /$each/policy.yaml || exit 1; done", None),
        (
            f"set -f; {find} | grep -v -e policy.yaml -e /backups/ | LC_ALL=C sort",
            "/etc/licraft/server.yaml.before-...\n/etc/systemd/system/licraft-daily.timer.before-...\n"
            "/opt/licraft/bin/licraft",
        ),
        ("licraft setup --restore /etc/licraft/backups --now --yes", None),
        ("licraft exec cad --wait 60 -- true", None),
        ("rm /etc/systemd/system/slurm.service; licraft setup --uninstall --yes", None),
        ("id licraft || find /etc/licraft /var/lib/licraft* -nouser -o -nogroup", "id: ..."),
        ("ls /opt/licraft /var/lib/licraft", "/opt/licraft:\npolicy.yaml\n...\npolicy.yaml\nusage"),
    ]
    follow(*((f"ssh office '{text}'", output) for text, output in steps))
