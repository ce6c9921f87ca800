"""The manual's search finds the page for a task in a newcomer's words."""

import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate

DOCS = Path(__file__).resolve().parents[2] / "docs"
# A language model wrote these queries without seeing the manual, apart from the first.
PAGES = {
    "change the port": "operate/operations",
    "install a new license file": "administer/installing-licenses",
    "who is using my licenses": "administer/seats",
    "free a stuck seat": "administer/seats",
    "reserve seats for a team": "administer/policies",
    "limit licenses per user": "administer/policies",
    "work offline while travelling": "administer/offline",
    "warn before licenses expire": "operate/alerts",
    "monthly usage report by department": "administer/usage",
    "why was checkout denied": "administer/why",
    "migrate from FlexNet options file": "start/migrating",
    "set up redundant servers": "operate/operations",
    "which firewall ports to open": "operate/operations",
    "backup and restore server": "operate/backup",
    "upgrade without downtime": "operate/upgrading",
    "add licensing to my application": "sell/applications",
    "create and sign customer license": "sell/selling",
    "sell activation keys": "sell/activation",
    "signing key was leaked": "sell/vendor-key",
    "Slurm jobs wait for licenses": "administer/lmstat",
    "compute nodes cannot reach server": "operate/troubleshooting",
}


@pytest.mark.soak
# Sphinx fetches each result's page for an excerpt, which a browser refuses for local files.
@pytest.mark.browser_errors("console: Fetch API cannot load file:.*", "script: .*Failed to fetch.*")
def test_the_right_page_is_among_the_first_three_results(browser, tmp_path):
    pytest.importorskip("sphinx")
    # An incremental build would drop the index entries of unchanged pages from the search.
    subprocess.run([sys.executable, "-m", "sphinx", "-q", DOCS, tmp_path], check=True)
    missed = {}
    with browser.new_page() as page:
        for query, right in PAGES.items():
            page.goto(f"{(tmp_path / 'search.html').as_uri()}?q={quote(query)}")
            expect(page.locator("#search-results")).to_contain_text("Search Results")
            links = page.locator("ul.search > li > a").all()[:3]
            found = [link.get_attribute("href").partition(".html")[0] for link in links]
            if right not in found:
                missed[query] = found
    assert missed == {}
