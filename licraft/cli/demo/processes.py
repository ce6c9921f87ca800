"""The demo's server processes, which a visitor can kill and restart."""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from licraft.config.settings import Settings
from licraft.daemon.child_processes import ChildServer, describe_exit


@dataclass(frozen=True, slots=True)
class DemoServer:
    """The settings of one demo server, and the path of its configuration file."""

    settings: Settings
    config: Path

    @property
    def name(self) -> str:
        """The server's name."""
        return self.settings.server

    @property
    def url(self) -> str:
        """The URL of the server's API and web UI."""
        return self.settings.own_server_entry.api


class ServerProcesses:
    """The latest process of each server.

    Only the main thread starts processes, because Linux kills a child when the thread that started
    it ends. Any thread may call `kill`, `request_restart` and `is_running`.
    """

    def __init__(
        self, servers: Sequence[DemoServer], start: Callable[[DemoServer], ChildServer]
    ) -> None:
        self._servers = {server.name: server for server in servers}
        self._start = start
        self._lock = threading.Lock()
        self.children: dict[str, ChildServer] = {}
        self._reported: set[str] = set()
        self._killed: set[str] = set()
        self._restarts: set[str] = set()

    def start_all(self) -> None:
        """Start every server."""
        for name, server in self._servers.items():
            self.children[name] = self._start(server)

    def is_running(self, name: str) -> bool:
        """Return whether a server's process runs, or is about to be restarted."""
        with self._lock:
            return name in self._restarts or self.children[name].process.poll() is None

    def kill(self, name: str) -> None:
        """Send SIGKILL to a server, and wait until its process has exited."""
        with self._lock:
            self._restarts.discard(name)
            self._killed.add(name)
            self.children[name].process.kill()
            self.children[name].process.wait()

    def request_restart(self, name: str) -> None:
        """Have the next `poll` start a server, unless it is running."""
        with self._lock:
            if self.children[name].process.poll() is not None:
                self._restarts.add(name)

    @property
    def have_all_exited(self) -> bool:
        """Whether no server runs, and no visitor who has killed one may want to restart it."""
        return not self._killed and not any(map(self.is_running, self.children))

    def poll(self) -> list[str]:
        """Perform the requested restarts, and return a message for each new exit or restart."""
        messages = []
        with self._lock:
            for name, child in self.children.items():
                if (code := child.process.poll()) is not None and name not in self._reported:
                    self._reported.add(name)
                    reason = describe_exit(code)
                    messages.append(f"server {name} exited: {reason}; its log is {child.log}")
                if name in self._restarts:
                    self.children[name] = self._start(self._servers[name])
                    messages.append(f"server {name} is restarting")
                    for names in (self._restarts, self._reported, self._killed):
                        names.discard(name)
        return messages
