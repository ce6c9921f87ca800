"""Connects pools of real server processes as a parent and its sites."""

from collections.abc import Mapping

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from support.network.relays import Network
from support.real.processes import READY_S, ServerPool, wait_for


def install_bound_license(parent: ServerPool, counts: Mapping[str, int]) -> None:
    """Install codes that are bound to the pool's key, so that clients can verify proofs."""
    key, vendor = parent.get("alpha", "/v1/pool")["pool_key"], parent.vendor
    codes = [make_code(vendor, feature=f, count=n, pool_key=key) for f, n in counts.items()]
    text = write_license_file(None, 1, [read_code(code, [vendor.public]) for code in codes])
    answer = parent.ask("alpha", "PUT", "/v1/license", content=text.encode())
    assert answer.status == 200, answer


def add_site(parent: ServerPool, name: str, **limits: int) -> dict:
    """Add a site with a `floor`, `cap` or `lease` for all features, and return its site file."""

    def add():
        # The servers need a moment to agree on the state version, which sites depend on.
        answer = parent.ask("alpha", "POST", f"/v1/sites/{name}", {"defaults": limits})
        return answer.status == 201 and answer

    return wait_for(add, READY_S, f"the site {name} is added").body


def join(site: ServerPool, file: dict, **changes: object) -> None:
    """Make a pool the site in `file`, and wait until it has the parent's features."""
    wait_for(
        lambda: site.ask("alpha", "PUT", "/v1/parent", file | changes).status == 200,
        READY_S,
        "the pool joins",
    )
    site.wait_everywhere(
        lambda name: site.get(name, "/v1/features/cad").status == 200, READY_S, "the first lease"
    )


def relay_to(network: Network, parent: ServerPool) -> list[str]:
    """Return URLs that reach the parent's servers through the link from "site" to "parent"."""
    ports = (network.relay("parent", s.api_port, lambda _: "site") for s in parent.planned.values())
    return [f"http://127.0.0.1:{port}" for port in ports]


def leased(parent: ServerPool) -> int:
    """Return how many seats of cad the parent keeps for its sites."""
    return parent.feature("alpha")["commuters"]


def wait_until_usable(site: ServerPool, count: int) -> None:
    """Wait until every running server of a site knows of at least `count` seats of cad."""
    site.wait_everywhere(
        lambda name: site.feature(name)["deployed"] >= count, READY_S, f"{count} leased seats"
    )
