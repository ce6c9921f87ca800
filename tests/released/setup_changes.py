"""Everything that `licraft setup` writes, each with a change by hand that it must not undo.

A round applies its changes together, runs setup once, and compares what each one shows.
"""

from typing import NamedTuple

POOL = "/var/lib/licraft-pool"
UNITS = "/etc/systemd/system"
TIMER = "licraft-daily.timer"
ZONES = "firewall-cmd --list-all-zones; firewall-cmd --permanent --list-all-zones"
RULE = 'rule family="ipv4" source address="10.0.0.0/28" port port="7700" protocol="tcp" accept'
TIMER_STATE = f"systemctl is-enabled {TIMER}; systemctl is-active {TIMER}"


class Change(NamedTuple):
    name: str
    command: str
    show: str
    remains: str = ""
    """What setup must say under "What remains"."""


def edit(name, path, line, remains=""):
    return Change(name, f"echo '{line}' >> {path}", f"cat {path}", remains)


def permit(name, command, path):
    return Change(name, f"{command} {path}", f"stat -c '%a %U %G' {path}")


def firewalld(*commands):
    return "; ".join(f"firewall-cmd {x}; firewall-cmd --permanent {x}" for x in commands)


FILES = [
    edit(
        "installed configuration",
        "/etc/licraft/server.yaml",
        'notify: {webhook: {url: "http://127.0.0.1:9/alerts"}}',
        "copied your changes from /etc/licraft/server.yaml",
    ),
    edit(
        "installed token", "/etc/licraft/client.token", "Zq3vX8kLm2Pw9RtY6uBn4HcJ7sDf1GaE5oKi0xMyT"
    ),
    edit("timer", f"{UNITS}/{TIMER}", "# mine", f"{TIMER} has your changes"),
    edit("daily unit", f"{UNITS}/licraft-daily.service", "Nice=19", "service has your changes"),
    Change("disabled timer", f"systemctl disable --now {TIMER}", TIMER_STATE, "is turned off"),
    Change(
        "disabled server",
        "systemctl disable licraft; systemctl stop licraft",
        "systemctl is-enabled licraft",
        "licraft.service is disabled",
    ),
    permit("mode of a key", "chmod 440", "/etc/licraft/alpha.key"),
    permit("mode of the CA", "chmod 644", "/etc/licraft/ca.crt"),
    permit("mode of a unit", "chmod 600", f"{UNITS}/licraft-daily.service"),
    permit("mode of the desktops' file", "chmod 600", "office.licraft"),
    permit("mode of the machine's file", "chmod 640", "/etc/licraft/licenses/office.licraft"),
    permit("group of the machine's file", "chgrp users", "/etc/licraft/licenses/office.licraft"),
    permit("mode of the backups", "chmod 750", "/var/backups/licraft"),
    permit("mode of the pool directory", "chmod 750", POOL),
    permit("mode of the installed directory", "chmod 2755", "/etc/licraft"),
]
"""These need no real systemd."""

ROUNDS = {
    "files": [
        *FILES,
        edit("server's unit", f"{UNITS}/licraft.service", "# mine"),
        Change(
            "zone of the company",
            firewalld(
                "--zone=internal --add-source=10.0.0.0/16",
                f"--zone=internal --add-rich-rule='{RULE}'",
            ),
            ZONES,
            "restricted by your own rule in the firewall's zone internal",
        ),
    ],
    "masks": [
        edit("configuration", f"{POOL}/alpha.yaml", 'outbound: {proxy: "http://127.0.0.1:9"}'),
        Change(
            "certificate",
            f"cd {POOL}; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=office -days 30 "
            "-addext subjectAltName=IP:10.0.0.11,IP:127.0.0.1 -keyout alpha-https.key "
            "-out alpha-https.crt; cat alpha-https.crt >> ca.crt",
            f"cat {POOL}/alpha-https.crt {POOL}/ca.crt",
        ),
        Change(
            "drop-in",
            f"mkdir -p {UNITS}/licraft.service.d; "
            f"printf '[Service]\\nNice=5\\n' > {UNITS}/licraft.service.d/override.conf",
            f"cat {UNITS}/licraft.service.d/*",
        ),
        Change(
            "masked timer",
            f"systemctl disable --now {TIMER}; rm {UNITS}/{TIMER}; systemctl mask {TIMER}",
            TIMER_STATE,
            f"systemctl unmask {TIMER}",
        ),
        Change(
            "closed port, and another zone",
            firewalld("--remove-port=7700/tcp", "--zone=dmz --change-interface=office0"),
            ZONES,
            "closed in the firewall's zone dmz",
        ),
    ],
    "ufw": [
        Change(
            "firewall turned on later",
            "ufw allow from 10.0.0.0/28 to any port 7700 proto tcp; ufw --force enable",
            "ufw status",
            "restricted by your own rule in the firewall",
        ),
        Change("stopped timer", f"systemctl stop {TIMER}", TIMER_STATE, "is turned off"),
        Change(
            "installed certificate",
            "cd /etc/licraft; openssl req -x509 -key alpha-https.key -subj /CN=office -days 200 "
            f"-CA ca.crt -CAkey {POOL}/ca.key -addext basicConstraints=CA:FALSE "
            "-addext subjectAltName=IP:10.0.0.11,IP:127.0.0.1 -out alpha-https.crt",
            "cat /etc/licraft/alpha-https.crt",
            "copied your changes from /etc/licraft/alpha-https.crt",
        ),
    ],
}
USER_UNITS = [
    edit("user's unit", "~/.config/systemd/user/licraft.service", "# mine", "has your changes"),
    Change(
        "user's disabled units",
        f"systemctl --user disable --now licraft {TIMER}",
        f"systemctl --user is-enabled licraft {TIMER}",
        f"systemctl --user enable --now {TIMER}",
    ),
]
BEFORE_RENEWAL = [
    edit("configuration before a renewal", "/etc/licraft/server.yaml", "# mine"),
    edit(
        "token before a renewal", "/etc/licraft/admin.token", "Hn4Rt7Yw2Qe9Lk3Zx6Cv8Bm1As5Df0GjUi"
    ),
    permit("mode of a renewed key", "chmod 440", "/etc/licraft/alpha-https.key"),
    permit("mode of the directory before a renewal", "chmod 2711", "/etc/licraft"),
]
CLOSED_DIRECTORY = permit("closed directory", "chmod 2750", "/etc/licraft")._replace(
    remains="chmod o+x /etc/licraft"
)
WRAPPER = Change(
    "wrapper of an installation by pip",
    "sed -i '2a export TZ=UTC' /opt/licraft/bin/licraft",
    "grep TZ /opt/licraft/bin/licraft",
)
NO_BACKUP_ALERT = Change(
    "alert for missed backups",
    "licraft pool set --backup-interval 0",
    "licraft status --json | grep -o '\"backup_interval\": *[0-9.]*'",
)


def list_steps(changes, setup):
    """Return the shell commands that must all succeed. Each of the table's ends with its name."""
    steps = [f"({each.command}) # {each.name}" for each in changes]
    shows = {f"shown{number}": each for number, each in enumerate(changes)}
    steps += [
        f"(set +e; {x.show}; :) > {file}; test -s {file} # {x.name}" for file, x in shows.items()
    ]
    steps += [f"{setup} > printed 2>&1 || {{ cat printed; exit 1; }}"]
    steps += [f"(set +e; {x.show}) | diff {file} - # {x.name}" for file, x in shows.items()]
    remaining = "sed -n '/^What remains/,$p' printed | tr -s ' \\n' ' '"
    for each in filter(lambda change: change.remains, changes):
        text = each.remains.replace("`", "\\`")
        steps += [f'{remaining} | grep -qF "{text}" || {{ cat printed; exit 1; }} # {each.name}']
    return [*steps, "licraft features"]
