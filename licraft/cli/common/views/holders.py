"""How commands show the editions and versions of holders, and find those that are in the way."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from licraft.cli.common.terminal.output import Columns
from licraft.cli.common.views.products import add_product_column
from licraft.cli.common.views.site_listings import warn_of_unreached_sites
from licraft.core.licenses.editions import SERVER_OPTIONS
from licraft.core.product_version import covers_version
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationList, AuthorizationView
from licraft.schema.holder_names import name_holder

if TYPE_CHECKING:
    from licraft.client import Client

_MAX_HOLDERS = 1000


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


def fetch_helpful_holders(
    client: Client, check: Check, version: str | None, options: Mapping[str, str]
) -> AuthorizationList:
    """Return the holders that `check` names, and those at sites whose seats fit its request."""
    feature = (check.paid or check).feature
    found = client.authorizations(feature, limit=_MAX_HOLDERS, sites=True)
    warn_of_unreached_sites(found.unreached)
    wanted = {f"{name}={text}" for name, text in options.items() if name not in SERVER_OPTIONS}
    if wanted and (editions := client.feature(feature).by_options):
        wanted -= set(editions[0].options).intersection(*(each.options for each in editions))
    at_sites = [each for each in found.authorizations if each.site]
    if not check.paid:
        at_sites = [h for h in at_sites if h.options is UNSET or wanted.issubset(h.options)]
        # A site can also run older versions on the seats that it has leased for a newer one.
        newer = [each for each in at_sites if covers_version(each.version or None, version)]
        at_sites = newer if newer or check.holders else at_sites
    holders = sorted(check.holders + at_sites, key=lambda each: each.granted_at)
    return replace(found, authorizations=holders)
