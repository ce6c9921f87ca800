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
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {cert};
        ssl_certificate_key {key};
        root {root};
    }}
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
    root, config = directory / "html", directory / "nginx.conf"
    root.mkdir(parents=True)
    cert, key = self_signed(directory)
    config.write_text(_CONFIG.format(port=port, cert=cert, key=key, root=root))
    command = ["nginx", "-e", "stderr", "-p", str(directory), "-c", str(config)]
    child = start_child_server("nginx", command, directory / "nginx.log", os.environ)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_for(listens, READY_S, "nginx listens")
        yield StaticSite(f"https://127.0.0.1:{port}", root, cert)
    finally:
        stop_child_servers([child], 5.0)
