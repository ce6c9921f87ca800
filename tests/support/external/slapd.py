"""A real OpenLDAP server on loopback, with 10,000 users, TLS, and a size limit of 500 entries."""

import os
import shutil
import signal
import socket
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from support.network.loopback import free_ports
from support.real.processes import wait_for

BASE = "dc=example,dc=com"
PASSWORD = "correct h\u00f6rse"
READER, LIMITED, ROOT = (f"cn={name},{BASE}" for name in ("licraft", "limited", "root"))
USERS = [f"first.last{number}" for number in range(10_000)]

_CONFIG = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile {directory}/ldap.crt
TLSCertificateKeyFile {directory}/ldap.key
database mdb
maxsize 268435456
dbnosync
suffix "{base}"
rootdn "{root}"
rootpw secret
directory {directory}/db
index objectClass,cn eq
limits dn.exact="{reader}" size=500 size.prtotal=unlimited
access to filter=(description=hidden) by * none
access to attrs=userPassword by anonymous auth
access to * by users tls_ssf=128 read by anonymous auth
"""


def user_dn(name):
    return f"uid={name},ou=people,{BASE}"


def group_dn(name):
    return f"cn={name},ou=groups,{BASE}"


def ldif(dn, **attributes):
    lines = [f"dn: {dn}"]
    for name, values in attributes.items():
        lines += (f"{name}: {v}" for v in ([values] if isinstance(values, str) else values))
    return "\n".join(lines) + "\n\n"


def group(name, members):
    return ldif(group_dn(name), objectClass="groupOfNames", cn=name, member=members)


class Slapd:
    def __init__(self, directory: Path, groups: str):
        path = f"{os.environ['PATH']}:/usr/sbin"
        self._slapd, slapadd = (shutil.which(name, path=path) for name in ("slapd", "slapadd"))
        if not (self._slapd and slapadd):
            # The gate installs it, and treats a skip as a failure.
            pytest.skip("needs slapd")
        self.directory, self.process = directory, None
        self._ports = free_ports(2)
        self.ldap, self.ldaps = (
            f"{scheme}://127.0.0.1:{port}"
            for scheme, port in zip(("ldap", "ldaps"), self._ports, strict=True)
        )
        now = datetime.now(UTC)
        ca = create_ca("company", now)
        own = issue_certificate(ca, "ldap", "127.0.0.1", now, https=True)
        entries = [
            ldif(BASE, objectClass="domain", dc="example"),
            *(
                ldif(f"ou={name},{BASE}", objectClass="organizationalUnit", ou=name)
                for name in ("people", "groups")
            ),
            *(
                ldif(f"cn={name},{BASE}", objectClass="person", sn=name, userPassword=PASSWORD)
                for name in ("licraft", "limited")
            ),
            *(ldif(user_dn(name), objectClass="account", uid=name) for name in USERS),
            groups,
        ]
        (directory / "db").mkdir()
        for name, text in {
            "slapd.conf": _CONFIG.format(directory=directory, base=BASE, root=ROOT, reader=READER),
            "ca.crt": ca.cert,
            "ldap.crt": own.cert,
            "ldap.key": own.key,
            "ldap.password": f"{PASSWORD}\n",
            "data.ldif": "".join(entries),
        }.items():
            (directory / name).write_text(text, encoding="utf-8")
            (directory / name).chmod(0o600)
        load = [slapadd, "-q", "-f", directory / "slapd.conf", "-l", directory / "data.ldif"]
        subprocess.run(load, check=True)

    def start(self):
        config, urls = self.directory / "slapd.conf", f"{self.ldap} {self.ldaps}"
        self.process = subprocess.Popen([self._slapd, "-d", "0", "-f", config, "-h", urls])
        wait_for(self._is_listening, 60, "slapd listens")

    def _is_listening(self):
        assert self.process.poll() is None, "slapd exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._ports[1])) == 0

    def stop(self):
        self.process.send_signal(signal.SIGCONT)
        self.process.terminate()
        self.process.wait(60)

    def replace(self, dn, attribute, values):
        change = ldif(dn, changetype="modify", replace=attribute, **{attribute: values})
        command = ["ldapmodify", "-x", "-H", self.ldap, "-D", ROOT, "-w", "secret"]
        subprocess.run(command, input=change, text=True, check=True, stdout=subprocess.DEVNULL)
