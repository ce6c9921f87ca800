"""A vendor with a sales register, and the web server on which it publishes a pool's codes."""

from dataclasses import replace

from licraft.licensing.keys import generate
from licraft.licensing.sales import SalesHistory
from licraft.licensing.update_files import name_update_file, write_update_file

CUSTOMER = "Acme"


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
