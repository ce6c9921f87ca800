"""A real nginx with the shipped `activation.conf`, which listens only on loopback."""

import re
import socket
from contextlib import contextmanager
from pathlib import Path

from support.external.notifications import self_signed
from support.external.static_site import run_nginx
from support.network.loopback import free_ports

SAMPLE = Path(__file__).parents[3] / "config/nginx/activation.conf"


def has_ipv6_loopback():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@contextmanager
def behind_nginx(vendor, directory, monkeypatch, host="127.0.0.1"):
    """Set `vendor.url` to nginx's address, and yield the port to which it passes webhooks."""
    port, webhook_port = free_ports(2)
    directory.mkdir()
    cert, key = self_signed(directory, host)
    text = SAMPLE.read_text()
    for old, new in {
        "listen 443 ssl;": f"listen {host}:{port} ssl;",
        "listen [::]:443 ssl;": f"listen [::1]:{port} ssl;" if has_ipv6_loopback() else "",
        "/etc/nginx/activation.crt": cert,
        "/etc/nginx/activation.key": key,
        ":7790": f":{vendor.port}",
        ":7791": f":{webhook_port}",
    }.items():
        assert old in text
        text = text.replace(old, str(new))
    assert set(re.findall(r"(?m)^ *listen (\S+)", text)) <= {f"{host}:{port}", f"[::1]:{port}"}
    vendor.url = f"https://{host}:{port}"
    monkeypatch.setenv("SSL_CERT_FILE", str(cert))
    with run_nginx(directory, f"access_log access.log; {text}", host, port):
        yield webhook_port
