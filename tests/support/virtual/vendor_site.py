"""A vendor with a sales register, and the web server on which it publishes a pool's codes."""

from dataclasses import replace

from licraft.licensing.keys import generate
from licraft.licensing.sales import SalesHistory
from licraft.licensing.update_files import name_update_file, write_update_file

CUSTOMER = "Acme"
INTERVAL_S = 20.0
"""How often the pools of the tests check for updates."""


class PublishingVendor:
    """Sells codes for one pool. `files` is its web server's content, by URL."""

    def __init__(self, pool_key, today, url="https://vendor.example/updates", key=None):
        self.key = key or generate()
        self.public = replace(self.key.public, updates_url=url)
        self.pool_key = pool_key
        self.sales = SalesHistory(today)
        self.url = f"{url}/{name_update_file(self.public, pool_key)}"

    def sell(self, id, **order):
        """Sell a code; by default, 10 seats of `cad`."""
        terms = {"feature": "cad", "count": 10, "pool_key": self.pool_key, "customer": CUSTOMER}
        order = order if "renews" in order else terms | order
        return self.sales.sell(self.key, {"id": id, **order}).code

    def upgrade(self, id, version, count=None):
        return [sale.code for sale in self.sales.upgrade(self.key, id, version, count)]

    def list_current_codes(self):
        return [sale.code for sale in self.sales.list_current_sales(CUSTOMER)]

    def write_file(self, codes=None):
        """Return the file that the vendor would publish now, or one with the given codes."""
        codes = self.list_current_codes() if codes is None else codes
        return write_update_file(self.public, self.pool_key, [code.code for code in codes])


class Customer:
    """A pool, its vendor, and the vendor's web server."""

    def __init__(self, pool):
        self.pool = pool
        self.files = {}
        self.requests = []

    async def download(self, url):
        self.requests.append(url)
        if isinstance(found := self.files.get(url), Exception):
            raise found
        return found

    @property
    def server(self):
        return self.pool.server(self.pool.running[-1])

    @property
    def today(self):
        return self.server.state.pool_day

    def seats(self, feature="cad"):
        return self.server.state.table.features[feature].entitled

    def installed(self):
        return [code.id for code in self.server.state.license.codes]

    def status(self):
        (status,) = self.server.admin.views.pool_status().license_updates
        return status

    def alerts(self):
        found = self.server.admin.health_checks.current_alerts()
        return {alert.code: alert.text for alert in found if "update" in alert.code}

    def start(self, name):
        self.pool.start(name).license_manager.use_vendor_keys([self.vendor.public])

    async def publish(self, file=None):
        self.files[self.vendor.url] = self.vendor.write_file() if file is None else file
        await self.pool.advance(1.1 * INTERVAL_S + 5)

    async def refresh(self, *, accept=False):
        handlers = self.server.admin.license_updates
        fingerprint = self.vendor.public.fingerprint
        result = await handlers.apply_file(fingerprint, self.files[self.vendor.url], accept)
        await self.pool.advance(5)
        return result

    async def pass_days(self, days):
        for clock in self.pool.clocks.values():
            clock.set_wall(clock.wall() + days * 86400)
        await self.pool.advance(5)
        self.vendor.sales.today = self.today
