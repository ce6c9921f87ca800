"""Follows docs/start/one-server.rst under systemd, behind firewalld and a proxy.

The server is a container. Its only neighbor is a network namespace with a desktop, tinyproxy, and
the vendor's nginx, which listens on that namespace's loopback address.
"""

import pytest
from support.external.archives import build_archive
from support.external.containers import base_image, booted_machine, soak
from support.external.containers import podman_fixture as podman_fixture
from support.polling import wait_for

from licraft import __version__

PACKAGES = """
    systemd-sysv dbus libpam-systemd sudo iproute2 firewalld tinyproxy-bin nginx-light openssl curl
    procps netbase
"""
OFFICE = r"""
systemctl disable --now nginx
ip netns add lan
ip link add office0 type veth peer name lan0 netns lan
ip address add 10.0.0.11/24 dev office0
ip link set office0 up
ip -n lan address add 10.0.0.1/24 dev lan0
ip -n lan link set lan0 up
ip -n lan link set lo up
firewall-cmd --zone=internal --change-interface=office0
firewall-cmd --zone=work --add-source=10.0.0.0/24
firewall-cmd --zone=drop --add-source=10.0.0.66
mkdir -p /etc/netns/lan /srv/www
echo 127.0.0.1 vendor.example > /etc/netns/lan/hosts
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=vendor.example -keyout web.key -out web.crt \
    -addext subjectAltName=DNS:vendor.example
echo 'events {} http { server { listen 127.0.0.1:443 ssl; root /srv/www;
    ssl_certificate /srv/web.crt; ssl_certificate_key /srv/web.key; } }' > nginx.conf
printf 'Port 3128\nBasicAuth ann secret\nLogFile "/srv/proxy.log"\n' > proxy.conf
ip netns exec lan nginx -c /srv/nginx.conf
ip netns exec lan tinyproxy -c /srv/proxy.conf
for user in admin ann bob; do useradd -m $user; done
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
cp licraft-*.tar.gz ~admin
tar xf licraft-*.tar.gz
mv licraft-*/ elsewhere
elsewhere/bin/licraft vendor keygen vendor --updates-url https://vendor.example
chmod -R a+rX /srv
"""
LEFTOVERS = (
    "find / -xdev -ipath '*licraft*' -not -path '/srv/*' -not -path '/home/*' "
    "-not -path '/var/backups/licraft*'; getent passwd licraft; getent group licraft; "
    "for when in '' --permanent; do firewall-cmd $when --list-all-zones | grep 7700; done; :"
)


class Office:
    def __init__(self, inside):
        self._inside = inside

    def run(self, script, fails=False):
        return self._inside("sh", "-ec", f"cd /srv; {script}", fails=fails)

    def type(self, command, fails=False):
        printed = self._inside("su", "-l", "admin", "-c", command, fails=fails)
        print(f"$ {command}\n{printed}")
        return printed

    def publish(self, command):
        vendor = "LICRAFT_VENDOR_REGISTER=sales.csv elsewhere/bin/licraft vendor"
        self.run(f"{vendor} {command} --key vendor/vendor.key")
        self.run(f"{vendor} publish www --pub vendor/vendor.pub; chmod -R a+rX www")

    def on_desktop(self, user, command, fails=False):
        shell = f"su -l {user} -c 'PATH=$PATH:/srv/elsewhere/bin; {command}'"
        return self.run(f"ip netns exec lan {shell}", fails)

    def hand_out_file(self):
        self.run("install -m 644 ~admin/office.licraft .")
        for user in ("ann", "bob"):
            self.on_desktop(user, "install -D -t ~/.config/licraft/licenses /srv/office.licraft")


@pytest.fixture
def office(podman, tmp_path):
    archive = build_archive(tmp_path, "--fast")
    image = base_image(podman, tmp_path, "bookworm", PACKAGES.split())
    options = "--cap-add=NET_ADMIN", "--cap-add=NET_RAW", "--hostname=office"
    with booted_machine(podman, image, archive, options=options) as inside:
        created = Office(inside)
        created.run(OFFICE)
        yield created


@soak("podman", "runc", "debootstrap")
def test_updates_an_address_change_and_an_uninstall(office):
    office.type(f"tar xf licraft-{__version__}-linux-*.tar.gz")
    setup = f"sudo licraft-{__version__}/bin/licraft setup"
    updates = "--license-updates --proxy http://ann:secret@10.0.0.1:3128"
    printed = office.type(f"{setup} --vendor-key /srv/vendor/vendor.pub {updates}")
    for zone in ("internal", "work"):
        assert f"opened TCP port 7700 in the zone {zone}" in printed
    assert "closed in the firewall's zone drop" in printed
    assert "`licraft setup --ca-file FILE`" in " ".join(printed.split())
    order = "--customer Acme --feature cad --pool-key ~admin/office-request.txt --expires 30d"
    office.publish(f"code --id first --count 1 {order}")
    assert "gets no updates" not in office.type("sudo licraft setup --ca-file /srv/web.crt")
    assert "CONNECT vendor.example:443" in office.run("cat proxy.log")

    office.hand_out_file()
    office.on_desktop("ann", "nohup licraft checkout cad >held 2>&1 &")
    wait_for(lambda: "ann" in office.type("sudo licraft holders"), 60, "ann has the seat")
    assert "in use by ann@office" in office.on_desktop("bob", "licraft exec cad -- true", True)
    browser = "curl -skL -H accept:text/html 10.0.0.11:7700"
    assert "<title>" in office.on_desktop("bob", browser)
    office.publish("renew first --expires 1y")
    assert "1 seat of cad from " in office.type("sudo licraft license refresh")

    office.run("ip address flush dev office0; ip address add 10.0.0.12/24 dev office0")
    assert "use --address" in office.type("sudo licraft setup", fails=True)
    assert "address has changed" in office.type("sudo licraft setup --address 10.0.0.12")
    office.hand_out_file()
    assert "ann" in office.on_desktop("bob", "licraft holders")
    office.run("pkill -u ann -TERM -f checkout")
    office.on_desktop("bob", "licraft exec cad --wait 30s -- true")

    assert "are kept" in office.type("sudo licraft setup --uninstall --yes")
    assert office.run(f"set +e; {LEFTOVERS}").split() == []
    office.type(f"{setup} --restore /var/backups/licraft --yes --now")
    office.on_desktop("bob", "licraft exec cad --wait 30s -- true")
