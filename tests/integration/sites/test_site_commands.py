"""`licraft site`, and backups at both ends of a link, with real servers."""

import json
import shutil

import pytest
from support.network.relays import Network
from support.real.processes import READY_S, SHORT_LEASE_S, wait_for
from support.real.site_processes import leased, relay_to, wait_until_usable

from licraft.licensing.codes import make_code
from licraft.licensing.keys import public_text

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate


def run(pool, command, status=0):
    done = pool.licraft(*command.split())
    assert done.returncode == status, done
    return done.stdout + done.stderr


def add_site(parent, site, options):
    def add():
        # The server needs a moment to adopt the state version that sites depend on.
        return parent.licraft("site", "add", "lyon", *options.split()).stdout

    (site.directory / "lyon.site").write_text(wait_for(add, READY_S, "the site is added"))


def wipe(pool):
    pool.kill("alpha")
    shutil.rmtree(pool.directory / "data" / "alpha")
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0
    pool.start()


def test_a_site_is_managed_from_its_first_lease_to_its_removal(make_pool):
    parent, site = (
        make_pool({"cad": 10}, servers=1, https=True, lease_s=SHORT_LEASE_S),
        make_pool(servers=1, lease_s=SHORT_LEASE_S),
    )
    parent.environ["LICRAFT_CA"] = str(parent.directory / "ca.crt")
    (site.directory / "vendor.pub").unlink()
    site.kill("alpha")
    site.start()
    site.wait_ready()
    add_site(parent, site, "--floor cad=2 --cap 6")
    assert "lyon: has not joined yet" in run(parent, "status")
    price = make_code(parent.vendor, feature="gui", paid_with="cad", price=1)
    assert parent.ask("alpha", "POST", "/v1/license/codes", {"code": price}).status < 300
    assert "on demand: cad and gui" in run(site, f"site join lyon.site --wait {READY_S}")
    wait_until_usable(site, 2)

    # A lease from before does not make a wrong CA look right.
    assert "no lease" in run(site, "site join lyon.site --parent-ca ca.crt --wait 0.3", 3)
    # What is not named stays, and an address without a scheme does not turn HTTPS off.
    address = parent.urls["alpha"].replace("https://127.0.0.1", "localhost")
    run(site, f"site join lyon.site --parent {address} --proxy http://127.0.0.1:9 --wait 0")
    run(site, "site join lyon.site --parent-ca ca.crt --wait 0")
    link = site.get("alpha", "/v1/parent")
    assert (link["urls"], link["proxy"]) == ([f"https://{address}"], "http://127.0.0.1:9")
    run(site, f"site join lyon.site --reset --wait {READY_S}")

    assert "vendor_keys: ok\n" in run(site, "server reload alpha")
    # The parent's vendor key is in no file here, but has not been removed either.
    log = site.directory / "alpha.log"
    (site.directory / "vendor.pub").write_text(public_text(site.vendor.public))
    wait_for(lambda: "`vendor_keys` have changed" in log.read_text(), READY_S, "the reload")
    assert "keeping the previous vendor keys" not in log.read_text()
    assert json.loads(run(site, "status --json"))["site_status"]["state"] == "connected"

    assert run(site, "free cad") == "6\n"
    assert "this site can lease only 6" in run(site, "exec cad -n 7 -- true", 1)
    assert "against the parent pool" in run(site, "license request", 2)
    assert "Total of 6 licenses issued" in run(site, "lmstat -a")
    assert "2 RESERVATIONs for GROUP sites" in run(parent, "lmstat -a")

    changed = json.loads(
        run(parent, "site set lyon --lease cad=1h --json").partition("licraft:")[0]
    )
    assert changed["limits"] == {"cad": {"floor": 2, "cap": None, "lease": 3600}}
    assert changed["defaults"]["cap"] == 6

    assert "would lose its credential" in run(parent, "site remove lyon", 1)
    assert "runs on its own with 2 cad" in run(parent, "site revoke lyon --yes")
    assert "refuses this site" in run(site, f"site join lyon.site --wait {READY_S}", 5)
    assert "request fewer" not in run(site, "exec cad -n 5 -- true", 1)
    assert "would stop granting seats" in run(site, "site leave", 1)
    assert "cannot return them now" in run(site, "site leave --yes", 3)
    assert "may still hold seats" in run(parent, "site remove lyon", 2)
    assert "usage can then exceed the license" in run(parent, "site write-off lyon", 1)
    assert leased(parent) == 2
    assert "wrote off 2 seats" in run(parent, "site write-off lyon --yes")
    run(parent, "site remove lyon")
    assert "no sites" in run(parent, "site list")


def test_both_ends_are_restored_from_backups(make_pool):
    parent, site = (
        make_pool({"cad": 10}, servers=1, lease_s=SHORT_LEASE_S),
        make_pool(servers=1, lease_s=SHORT_LEASE_S),
    )
    (parent.directory / "policy.txt").write_text("number: 1\nrules: [{deny: cad, for: eve}]\n")
    add_site(parent, site, "--floor 2 --cap 6")
    run(parent, "policy install policy.txt --anyway")
    with Network("site", "parent") as network:
        run(site, f"site join lyon.site --parent {relay_to(network, parent)[0]} --wait {READY_S}")
        wait_until_usable(site, 2)
        assert [run(each, "pool save saved.tgz").count("\n") for each in (parent, site)] == [1, 1]

        run(parent, "site set lyon --floor 4")
        wait_until_usable(site, 4)
        network.isolate("site")
        wipe(parent)
        assert "withheld until each site has reported" in run(
            parent, "pool restore saved.tgz --now"
        )
        assert "lyon: no contact since this pool was restored" in run(parent, "status")
        assert run(parent, "free cad") == "4\n"
        network.mend_all()
        wait_for(lambda: not parent.feature("alpha")["withheld"], READY_S, "the site reports")

        wipe(site)
        assert "write-off lyon --earlier" in run(site, "pool restore saved.tgz")
        wait_until_usable(site, 2)
        assert "line 2" in run(site, "why cad --user eve", 1)
        run(parent, "site write-off lyon --earlier --yes")
        assert leased(parent) == 2
