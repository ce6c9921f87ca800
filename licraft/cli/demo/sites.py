"""The two sites of `licraft demo --sites`: pools of one server that lease the demo pool's seats."""

import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from msgspec import structs

from licraft.cli.common.terminal.next_steps import licraft_shell_command
from licraft.cli.demo.links import run_link
from licraft.cli.site.site_file import format_site_file, read_site_file
from licraft.client import Client, LicraftError
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.provisioning.pool_files import (
    PEER_PORT_OFFSET,
    PlannedPool,
    PlannedServer,
    create_file,
    write_new_pool_files,
)
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.util.value_parsing import format_duration

NAMES = ("lyon", "pune")
DEFAULT_LEASE_S = 300
"""Short enough that a user can watch a lease end."""
_FLOOR_FRACTION = 0.1
_POLL_S = 1.0
_STATE_CHANGES = {
    "connected": "is connected to the parent again",
    "no_contact": "has no contact with the parent, and runs on its own until its lease ends",
    "lease_ended": "has no seats, because its lease has ended",
}


@dataclass(frozen=True, slots=True)
class DemoSite:
    """A site's only server, which has the site's name. Its link is cut while `cut_file` exists."""

    settings: Settings
    config: Path
    cut_file: Path

    @property
    def name(self) -> str:
        """The name of the site, of its pool and of its server."""
        return self.settings.server

    @property
    def url(self) -> str:
        """The URL of the site's server."""
        return self.settings.own_server_entry.api


def has_sites(directory: Path) -> bool:
    """Return whether an earlier demo in `directory` had sites."""
    return any((directory / name / f"{name}.yaml").exists() for name in NAMES)


def load_or_create_sites(directory: Path, first_port: int) -> list[DemoSite]:
    """Return the sites in subdirectories of `directory`, and create those that are missing."""
    sites = []
    for port, name in enumerate(NAMES, first_port):
        config = directory / name / f"{name}.yaml"
        if not config.exists():
            server = PlannedServer(name, "127.0.0.1", port, port + PEER_PORT_OFFSET)
            plan = PlannedPool(name, (server,), tokens=False)
            write_new_pool_files(config.parent, plan, datetime.now(UTC))
        sites.append(DemoSite(load_settings(config, {}), config, directory / f"{name}.cut"))
    return sites


class DemoSites(ExitStack):
    """Connects the running sites to their parent, and reports what happens to their links."""

    def __init__(self, sites: Sequence[DemoSite], report: Callable[[str], None]) -> None:
        super().__init__()
        self.sites = sites
        self._report = report
        self._clients: dict[str, Client] = {}
        self._states = dict.fromkeys((site.name for site in sites), "connected")
        self._next_poll_at = 0.0
        self._lease_s = DEFAULT_LEASE_S

    def connect(self, parent_servers: Sequence[Settings], lease_s: int | None) -> None:
        """Start the links, and do what `licraft site add` and `licraft site join` do."""
        with Client([server.own_server_entry.api for server in parent_servers], proxy="") as parent:
            # A floor gives a site spare seats for the users who arrive while its link is cut.
            floors = {
                view.feature: SiteLimitsBody(floor=int(view.deployed * _FLOOR_FRACTION))
                for view in parent.features()
                if view.deployed and not view.uncounted
            }
            settings = SiteSettings(SiteLimitsBody(lease=lease_s or DEFAULT_LEASE_S), floors)
            for site in self.sites:
                path = site.config.with_suffix(".site")
                if not path.exists():
                    create_file(path, format_site_file(parent.add_site(site.name, settings)), 0o600)
                elif lease_s is not None:
                    parent.set_site_limits(site.name, SiteSettings(settings.defaults))
                self._lease_s = parent.site(site.name).defaults.lease or DEFAULT_LEASE_S
                site.cut_file.unlink(missing_ok=True)
                ports = [server.api.listen.port for server in parent_servers]
                urls = self.enter_context(run_link(ports, site.cut_file))
                client = self.enter_context(Client([site.url], read_timeout_s=5.0, proxy=""))
                # The link has other ports in every run, so a site from --dir joins again.
                client.join_parent(structs.replace(read_site_file(str(path)), urls=urls))
                self._clients[site.name] = client

    def are_connected(self) -> bool:
        """Return whether every site has a lease, and contact with its parent."""
        return all(self._fetch_state(name) == "connected" for name in self._clients)

    def report_changes(self) -> None:
        """Report each site whose state has changed. Queries the sites at most once per second."""
        if time.monotonic() < self._next_poll_at:
            return
        for name, before in self._states.items():
            state = self._states[name] = self._fetch_state(name) or before
            if state != before and state in _STATE_CHANGES:
                self._report(f"site {name} {_STATE_CHANGES[state]}")
        self._next_poll_at = time.monotonic() + _POLL_S

    def _fetch_state(self, name: str) -> str | None:
        try:
            return self._clients[name].parent().state
        except LicraftError:
            return None

    def welcome_lines(self, feature: str) -> Iterator[str]:
        """Yield the sites' URLs and the commands to try."""
        licraft = licraft_shell_command()
        first = self.sites[0]
        yield f"sites, which lease the pool's seats for {format_duration(self._lease_s)} at a time:"
        yield from (f"  {site.name:8} {site.url}" for site in self.sites)
        yield f"hold a seat at {first.name}, and see both sites from their parent:"
        yield f"  {licraft} checkout --server {first.url} {feature}"
        yield f"  {licraft} site list"
        yield f"cut the link of {first.name}, and restore it:"
        yield f"  touch {shlex.quote(str(first.cut_file))}"
        yield f"  rm {shlex.quote(str(first.cut_file))}"
