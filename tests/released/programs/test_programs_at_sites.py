"""Programs need no change at a site: today's and released clients against real servers."""

import time
from contextlib import closing

import pytest
from support.network.relays import Network
from support.real.processes import SHORT_LEASE_S
from support.real.site_processes import (
    add_site,
    install_bound_license,
    join,
    relay_to,
    wait_until_usable,
)

from licraft.licensing.keys import public_text
from released.site_programs import TODAY, Programs
from released.upgrade_fixtures import PREVIOUS

pytest_plugins = ["support.real.pool_fixtures"]

WARNING = "save your work"
TTL_S = 6.0


@pytest.fixture
def programs(tmp_path):
    with closing(Programs(tmp_path)) as programs:
        yield programs


@pytest.fixture
def network():
    with Network("site", "parent") as network:
        yield network


@pytest.fixture
def connect(make_pool, network):
    """Start a parent with 10 seats and its site, neither of which needs an access token."""

    def connect(servers=1, ttl_s=TTL_S, **limits):
        parent = make_pool(servers=1, tokens=False, ttl_s=ttl_s, lease_s=SHORT_LEASE_S)
        site = make_pool(servers=servers, tokens=False, ttl_s=ttl_s, lease_s=SHORT_LEASE_S)
        install_bound_license(parent, {"cad": 10})
        join(site, add_site(parent, "lyon", **limits), urls=relay_to(network, parent))
        wait_until_usable(site, limits.get("floor", 0))
        return parent, site

    return connect


def build_all(programs):
    return [
        *programs.build(TODAY, "python", "c", "exec"),
        *programs.build(PREVIOUS, "python", "c", "exec"),
    ]


@pytest.mark.gate
def test_proved_seats_outlast_the_link_and_end_after_a_warning(programs, connect, network):
    names = build_all(programs)
    parent, site = connect(lease=20)
    programs.start(names, site, vendor_key=public_text(parent.vendor.public))
    programs.wait_for_output(names, "granted")

    network.isolate("site")
    # Only a proved heartbeat can bring the warning, which comes more than a TTL after the cut.
    programs.wait_for_output(names, WARNING)
    for name in names:
        status = programs.exit_status(name)
        assert status != 0 if "exec" in name else "lost:" in programs.output(name)
        assert "Traceback" not in programs.output(name)
        assert "has no contact with its parent pool" in programs.output(name)
        # A program that misses the last heartbeat only knows that its seat has expired.
        assert TODAY not in name or "license has expired" not in programs.output(name)


@pytest.mark.soak
def test_proved_seats_survive_a_failover_without_the_link_and_a_late_renewal(
    programs, connect, network
):
    names = build_all(programs)
    parent, site = connect(servers=3, ttl_s=10.0, lease=60, floor=8)
    programs.start(names, site, vendor_key=public_text(parent.vendor.public))
    programs.wait_for_output(names, "granted")

    network.isolate("site")
    cut_s = time.monotonic()
    assert site.holders("alpha")[0]["server"] == "alpha"
    site.kill("alpha")
    programs.wait_for_output(names, WARNING)
    network.mend_all()
    time.sleep(cut_s + 65 - time.monotonic())  # Until after the end of the earlier lease.
    assert programs.running() == names
    assert len(site.holders("beta")) == len(names)


@pytest.mark.soak
def test_a_program_that_lists_both_pools_has_one_seat(programs, connect, network):
    names = build_all(programs)
    parent, site = connect(ttl_s=15.0, floor=len(names))
    programs.start(names, site, parent, vendor_key=public_text(parent.vendor.public))
    programs.wait_for_output(names, "granted")
    assert len(site.holders("alpha")) == len(names)

    # Every program misses a heartbeat and tries the parent, which cannot read the site's token.
    site.pause("alpha")
    time.sleep(8.0)
    site.resume("alpha")
    until_s = time.monotonic() + 15.0
    while time.monotonic() < until_s:
        assert not parent.holders("alpha")
        time.sleep(0.2)  # Sample for a whole TTL.
    assert programs.running() == names
    assert len(site.holders("alpha")) == len(names)


@pytest.mark.soak
def test_a_checkout_that_both_pools_could_grant_gets_one_seat(programs, connect, network):
    names = [
        *programs.build(TODAY, "python", "c"),
        *programs.build(PREVIOUS, "python", "c"),
    ]
    parent, site = connect(ttl_s=60.0)
    site.pause("alpha")  # The requests stay in its sockets, and the programs go on to the parent.
    programs.start(names, site, parent)
    programs.wait_for_output(names, "granted")
    site.resume("alpha")
    time.sleep(5.0)  # The site reads the abandoned requests, and could lease seats for them.
    assert (len(parent.holders("alpha")), site.holders("alpha")) == (len(names), [])
    assert programs.running() == names
