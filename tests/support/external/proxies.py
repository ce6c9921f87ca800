"""Runs a real nginx or HAProxy in front of a `ServerPool`, with the configuration in `config/`.

Only addresses, ports and paths are substituted, so the tests cover what operators copy. For a pool
without HTTPS, the files are edited as the manual describes.
"""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from licraft.daemon.child_processes import ChildServer, start_child_server, stop_child_servers
from support.external.notifications import self_signed
from support.network.loopback import free_ports
from support.real.processes import READY_S, ServerPool, wait_for

PROXIES = ("nginx", "haproxy")
PREFIX = "/licenses"
"""The path prefix in the shipped configurations."""

_CONFIG = Path(__file__).resolve().parents[3] / "config"
_SERVER_LINES = re.compile(r"(?m)^( +server )(\w+ +)?10\.0\.0\.11:7700(.*)\n.*\n.*\n")
_NAME_LINES = re.compile(r'(?m)^(?: +"~10\.0\.0\..*\n)+')
# The shipped files are included by, or appended to, the distribution's main configuration.
_NGINX_MAIN = """\
daemon off; master_process off; pid nginx.pid;
events { worker_connections 4096; }
http {
    log_format short '$msec $request $status $upstream_addr $upstream_status $request_time';
    access_log /dev/stdout short;
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    include licraft.conf;
}
"""
_HAPROXY_MAIN = """\
global
    log stdout format raw local0
    maxconn 2000
    nbthread 1
"""


class LoadBalancer:
    """One of `PROXIES`, which terminates TLS at `url`. Clients need the CA file `ca`.

    As a context manager it starts and stops the proxy. `log` has a line for each request.
    """

    def __init__(
        self,
        kind: str,
        pool: ServerPool,
        directory: Path,
        *,
        prefix: str = "",
        port: int = 0,
    ) -> None:
        """Write the proxy's files. A `prefix` works only with `configure_servers`."""
        self.kind, self._pool, self._directory = kind, pool, directory
        self.port = port or free_ports(1)[0]
        self.url = f"https://127.0.0.1:{self.port}{prefix}"
        self.log = directory / f"{kind}.log"
        self._process: ChildServer | None = None
        directory.mkdir(parents=True, exist_ok=True)
        self.ca, key = self_signed(directory)
        if kind == "nginx":
            self._command = self._write_nginx_files(key, prefix)
        else:
            self._command = self._write_haproxy_files(key)

    def configure_servers(self) -> None:
        """Set `public_url` and `api.proxies` in the servers' files. Call it before they start."""
        for name in self._pool.names:
            path = self._pool.directory / f"{name}.yaml"
            text = path.read_text().replace("\napi: {", "\napi: {proxies: [127.0.0.1], ")
            assert "proxies: [" in text, text
            path.write_text(f"{text}public_url: {self.url}\n")

    def start(self, enter: Sequence[str] = ()) -> None:
        """Start the proxy, behind the command prefix `enter`, and wait until it listens."""
        started = start_child_server(self.kind, [*enter, *self._command], self.log, os.environ)
        self._process = started

        def listens() -> bool:
            assert started.process.poll() is None, self.log.read_text()
            # Reading the socket table works in any network namespace, and sends no request.
            sockets = Path(f"/proc/{started.process.pid}/net/tcp").read_text()
            return f":{self.port:04X} 00000000:0000 0A" in sockets

        wait_for(listens, READY_S, f"{self.kind} listens")

    def close(self) -> None:
        """Stop the proxy."""
        if self._process is not None:
            stop_child_servers([self._process], 10.0)
            self._process = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _write_nginx_files(self, key: Path, prefix: str) -> list[str]:
        local = {
            "listen 443": f"listen 127.0.0.1:{self.port}",
            "/etc/nginx/licenses.crt": str(self.ca),
            "/etc/nginx/licenses.key": str(key),
            f"location {PREFIX}/": f"location {prefix}/",
            f"location ~ ^{PREFIX}/": f"location ~ ^{prefix}/",
        }
        (self._directory / "licraft.conf").write_text(self._localize("nginx/licraft.conf", local))
        main = self._directory / "nginx.conf"
        main.write_text(_NGINX_MAIN)
        return ["nginx", "-e", "stderr", "-p", str(self._directory), "-c", str(main)]

    def _write_haproxy_files(self, key: Path) -> list[str]:
        pem = self._directory / "licenses.pem"
        pem.write_bytes(self.ca.read_bytes() + key.read_bytes())
        local = {
            "bind :443": f"bind 127.0.0.1:{self.port}",
            "/etc/haproxy/licenses.pem": str(pem),
        }
        main = self._directory / "haproxy.cfg"
        main.write_text(_HAPROXY_MAIN + self._localize("haproxy/licraft.cfg", local))
        return ["haproxy", "-db", "-dW", "-f", str(main)]  # -dW makes warnings fatal.

    def _localize(self, name: str, local: dict[str, str]) -> str:
        """Return a shipped file with the pool's servers and the replacements in `local`."""
        addresses = {server: url.partition("://")[2] for server, url in self._pool.urls.items()}

        def server_lines(match: re.Match[str]) -> str:
            keyword, named, options = match.groups()
            return "".join(
                f"{keyword}{f'{server} ' if named else ''}{address}{options}\n"
                for server, address in addresses.items()
            )

        text = _SERVER_LINES.sub(server_lines, (_CONFIG / name).read_text())
        names = "".join(f'"~{address}$" {server};\n' for server, address in addresses.items())
        text = _NAME_LINES.sub(names, text)
        assert "10.0.0." not in text, text
        if all(url.startswith("https:") for url in self._pool.urls.values()):
            local = local | {f"/etc/{self.kind}/licraft-ca.crt": f"{self._pool.directory}/ca.crt"}
        else:
            text = re.sub(r"(?m)^ +(proxy_ssl_|default-server ssl ).*\n", "", text)
            text = text.replace("proxy_pass https:", "proxy_pass http:")
        for shipped, used in local.items():
            assert shipped in text, shipped
            text = text.replace(shipped, used)
        return text
