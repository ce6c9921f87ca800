"""Serves a directory over HTTPS with a real nginx."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from licraft.daemon.child_processes import start_child_server, stop_child_servers
from support.external.notifications import self_signed
from support.network.loopback import free_ports
from support.real.processes import READY_S, wait_for

_CONFIG = """\
daemon off; master_process off; pid nginx.pid;
events {{}}
http {{
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    {http}
}}
"""
_SITE = """
access_log off;
server {{
    listen 127.0.0.1:{port} ssl;
    ssl_certificate {cert};
    ssl_certificate_key {key};
    root {root};
}}
"""


@dataclass(frozen=True)
class StaticSite:
    """A running web server, which serves `root` at `url`. Clients need the CA file `ca`."""

    url: str
    root: Path
    ca: Path


@contextmanager
def run_static_site(directory: Path) -> Iterator[StaticSite]:
    (port,) = free_ports(1)
    root = directory / "html"
    root.mkdir(parents=True)
    cert, key = self_signed(directory)
    site = _SITE.format(port=port, cert=cert, key=key, root=root)
    with run_nginx(directory, site, "127.0.0.1", port):
        yield StaticSite(f"https://127.0.0.1:{port}", root, cert)


@contextmanager
def run_nginx(directory: Path, http: str, host: str, port: int) -> Iterator[None]:
    """Run nginx with this content of its `http` block, which listens at the given address."""
    config = directory / "nginx.conf"
    config.write_text(_CONFIG.format(http=http))
    command = ["nginx", "-e", "stderr", "-p", str(directory), "-c", str(config)]
    child = start_child_server("nginx", command, directory / "nginx.log", os.environ)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((host, port)) == 0

    try:
        wait_for(listens, READY_S, "nginx listens")
        yield
    finally:
        stop_child_servers([child], 5.0)
