"""The exceptions to "one pool" that `licraft site add` and `site set` announce."""

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from licraft.errors import TextError

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.sites import SiteLimitsBody


def list_site_exceptions(
    client: Client, name: str, limits: Mapping[str, SiteLimitsBody]
) -> list[str]:
    """Return a line for each way in which the site `name` will differ from its parent."""
    from licraft.core.licenses.license import CodeStatus
    from licraft.core.site_records.sites import SiteLimits
    from licraft.licensing.codes import read_codes_in
    from licraft.policies.policy import read_policy
    from licraft.server.sites.license_notes import announce_site

    license = client.license()
    policy = client.policy()
    usable = {c.id for c in license.codes if c.status in (CodeStatus.VALID, CodeStatus.NOT_STARTED)}
    codes = [code for code in read_codes_in(license.text) if code.id in usable]
    own = {key: SiteLimits(each.floor, each.cap, each.lease) for key, each in limits.items()}
    rules = None
    if policy.number:
        with suppress(TextError):  # A newer release wrote it.
            rules = read_policy(policy.text)
    return announce_site(codes, rules, name, own)
