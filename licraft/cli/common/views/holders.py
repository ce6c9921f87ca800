"""How commands show the editions and versions of holders."""

from collections.abc import Sequence

from msgspec import UNSET

from licraft.cli.common.terminal.output import Columns, print_message
from licraft.cli.common.views.products import add_product_column
from licraft.cli.common.views.site_listings import warn_of_unreached_sites
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationView
from licraft.schema.holder_names import name_holder


def add_license_columns(
    columns: Columns[AuthorizationView], rows: Sequence[AuthorizationView]
) -> Columns[AuthorizationView]:
    """Return `columns` with PRODUCT, VERSION, OPTIONS and SHARED WITH, if any row has them."""
    *first, last = add_product_column(columns, rows).items()
    found = dict(first)  # Scripts can rely on the last column, and on the positions of the others.
    if any(row.version for row in rows):
        found["VERSION"] = lambda row: row.version or None
    if any(row.options for row in rows):
        found["OPTIONS"] = lambda row: ",".join(row.options or ()) or None
    if any(row.sharers for row in rows):
        found["SHARED WITH"] = lambda row: ",".join(map(name_holder, row.sharers or ())) or None
    return found | dict([last])


def warn_of_omitted_holders(check: Check) -> None:
    """Say which sites are missing from the holders of a dry run."""
    warn_of_unreached_sites(check.unreached)
    if check.sites and check.reason == "no_seats" and check.unreached is UNSET:
        print_message("this server omits the holders at sites: `licraft holders` lists them")
