"""Runs a real forward proxy, tinyproxy, which requires a password."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from licraft.daemon.child_processes import start_child_server, stop_child_servers
from support.network.loopback import free_ports
from support.real.processes import READY_S, wait_for

USER, PASSWORD = "ann", "se-cr.et"


@dataclass(frozen=True)
class ForwardProxy:
    """A running proxy."""

    address: str
    log: Path

    @property
    def url(self) -> str:
        """The value for LICRAFT_PROXY. A part of the password is percent-encoded."""
        return f"http://{USER}:{PASSWORD.replace('-', '%2D')}@{self.address}"


@contextmanager
def run_tinyproxy(directory: Path) -> Iterator[ForwardProxy]:
    (port,) = free_ports(1)
    config, log = directory / "tinyproxy.conf", directory / "tinyproxy.log"
    config.write_text(
        f"Port {port}\nListen 127.0.0.1\nBasicAuth {USER} {PASSWORD}\nLogLevel Info\nTimeout 600\n"
    )
    child = start_child_server("tinyproxy", ["tinyproxy", "-d", "-c", str(config)], log, os.environ)
    try:
        wait_for(lambda: "Accepting connections" in log.read_text(), READY_S, "tinyproxy listens")
        yield ForwardProxy(f"127.0.0.1:{port}", log)
    finally:
        stop_child_servers([child], 0.5)
