"""A pool of real server processes whose peer connections pass through a `Network`."""

import contextlib
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from support.network.relays import Network
from support.real.processes import SHORT_LEASE_S, ServerPool, ServerResponse, wait_for

SAMPLE_S = 0.02
COMMITS_WITHIN_S = 20.0
AGREE_WITHIN_S = 20.0


@dataclass(frozen=True, slots=True)
class LeaderView:
    """The leader and the term, as one server sees them."""

    leader: str | None
    term: int


@dataclass(slots=True)
class LeaderHistory:
    """The leader views that each server reported while it was watched, oldest first."""

    views: dict[str, list[LeaderView]] = field(default_factory=dict)

    @property
    def all(self) -> set[LeaderView]:
        """The distinct views reported by any of the servers."""
        return {view for views in self.views.values() for view in views}


class RelayedPool(ServerPool):
    """A pool whose servers connect through relays, which identify each caller by its process."""

    def __init__(self, directory: Path, network: Network):
        # These tests check elections, and leader handback would cause additional ones.
        super().__init__(directory, tokens=True, lease_s=SHORT_LEASE_S)
        self.environ["LICRAFT_LEADER_HANDBACK"] = "false"
        self.network = network
        relays = {
            str(server.peer_port): network.relay(server.name, server.peer_port, self._dialer)
            for server in self.planned.values()
        }
        for name in self.names:
            path = self.directory / f"{name}.yaml"
            text = path.read_text(encoding="utf-8")
            for port, relay in relays.items():
                # Change only the advertised address. The listen address stays the same.
                address = f"peer: 127.0.0.1:{port}}}"
                assert text.count(address) == 1
                text = text.replace(address, f"peer: 127.0.0.1:{relay}}}")
            path.write_text(text, encoding="utf-8")

    def _dialer(self, port: int) -> str | None:
        """Return the name of the server that owns the connection from this loopback port."""
        lines = Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()[1:]
        local = f"0100007F:{port:04X}"
        sockets = {f"socket:[{line.split()[9]}]" for line in lines if line.split()[1] == local}
        for name in self.names:
            if self.running(name):
                with contextlib.suppress(OSError):
                    folder = f"/proc/{self.processes[name].process.pid}/fd"
                    if sockets & {_descriptor_target(entry) for entry in os.scandir(folder)}:
                        return name
        return None

    def view(self, name: str) -> LeaderView | None:
        """Return the leader and term as one server sees them, or None if it does not respond."""
        answer = self.get(name, "/v1/pool")
        return LeaderView(answer["leader"], answer["term"]) if answer.status == 200 else None

    def agreed(self, *names: str) -> LeaderView | None:
        """Return the view that the named servers (default: all) share, or None if they disagree or
        have no leader.
        """
        views = {self.view(name) for name in names or self.names}
        (view,) = views if len(views) == 1 else (None,)
        return view if view is not None and view.leader is not None else None

    def wait_agreed(self, *names: str, after_term: int = 0) -> LeaderView:
        """Wait until the named servers (default: all) agree on a leader in a term after
        `after_term`.
        """

        def elected() -> LeaderView | Literal[False]:
            view = self.agreed(*names)
            return view if view is not None and view.term > after_term else False

        return wait_for(elected, AGREE_WITHIN_S, "the servers agree on a leader")

    def applied(self, name: str) -> int:
        """The log index that a server has applied."""
        return int(self.get(name, "/v1/pool")["applied_index"])

    def wait_alike(self, within_s: float = 20.0):
        """Wait until all servers reach the highest applied index, then check that their states
        match.
        """
        index = max(self.applied(name) for name in self.names)
        self.wait_everywhere(lambda name: self.applied(name) >= index, within_s, "all applied")
        texts = {self.get(name, "/v1/license")["text"] for name in self.names}
        assert len(texts) == 1
        assert self.unbalanced() == []

    def commit_at(self, name: str):
        """Commit a new license file at a server, with retries."""
        self._sequence += 1
        text = self.license_text({"cad": 100 + self._sequence}, sequence=self._sequence)

        def installed() -> bool:
            answer = self.propose_license(name, text)
            # If an earlier attempt did commit, the retry gets `stale_sequence`.
            return answer.status == 200 or answer.code == "stale_sequence"

        wait_for(installed, COMMITS_WITHIN_S, f"a commit at {name}")

    def propose_license(self, name: str, text: str) -> ServerResponse:
        """Send one request to install a license file, without retries."""
        return self.ask(name, "PUT", "/v1/license", content=text.encode(), timeout_s=15.0)

    @contextmanager
    def watched(self, *names: str) -> Iterator[LeaderHistory]:
        """Record the leader and term at the named servers (default: all) for the duration of the
        block.
        """
        over = threading.Event()
        watch = LeaderHistory({name: [] for name in names or self.names})

        def look():
            for name, views in watch.views.items():
                view = self.view(name)
                if view is not None and (not views or views[-1] != view):
                    views.append(view)

        def keep_looking():
            while not over.wait(SAMPLE_S):
                look()

        look()
        thread = threading.Thread(target=keep_looking)
        thread.start()
        try:
            yield watch
        finally:
            over.set()
            thread.join()
        look()


def _descriptor_target(entry: os.DirEntry[str]) -> str:
    """Return the link target of a file descriptor, or "" if it has been closed."""
    try:
        return os.readlink(entry.path)
    except OSError:
        return ""
