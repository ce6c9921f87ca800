"""Which clients may share a seat, by the attributes in a license code's `share` option."""

from collections.abc import Sequence

import msgspec
from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.editions import SHARE
from licraft.licensing.lint import SHARE_ATTRIBUTES
from licraft.schema.checkouts import ClientInfo
from licraft.server.license.code_selection import CodeFilter
from licraft.server.seats.checkout_ownership import has_own_client_id
from licraft.server.seats.reusable_seat_offers import make_group_name
from licraft.server.seats.sharer_rosters import LEGACY_SUFFIX, sent_identity
from licraft.server.seats.token_fields import CheckoutTerm, SharerMark, TokenFields
from licraft.util.user_host_matching import fold_name, is_same_host, is_same_user, user_host_key

_TOKEN_ATTRIBUTES = ("id", "user", "host", "app")
"""The sharing attributes that every token contains."""

SharingAttributes = dict[str, str]
"""The client attributes (user, host and so on) that must match for clients to share a seat."""


class JoinRequest(msgspec.Struct, tag="join", array_like=True):
    """A client's request to use a shared or lingering seat of `group`, on any server."""

    group: str
    feature: str
    count: int
    client: ClientIdentity
    details: tuple[str, str, str | None]
    """The client's project and display, and the version that it needs."""
    names: SharingAttributes
    dry_run: bool = False
    term: CheckoutTerm | None = None
    options: tuple[str, ...] = ()
    vendors: tuple[str, ...] | None = None
    product: str = ""
    """The product that the seats pay for. Such seats may linger, but are never shared."""
    mark: SharerMark | None = None
    """The mark for the client's token."""
    instead_of: tuple[str, str] = ("", "")
    """The checkout ID and the `SharerMark.id` of a sharer that leaves when this client joins."""
    policy: int = 0
    keys: tuple[str, ...] = ()
    """The counters that the client matches in that policy, which may depend on its address."""
    limits: tuple[tuple[str, int], ...] = ()
    address: str = ""
    """The address for the client's token."""
    is_term_new: bool = False
    """Whether `term` begins with this request, instead of coming from an earlier checkout."""

    @property
    def code_filter(self) -> CodeFilter:
        """What the client requires of the seat's license code."""
        return CodeFilter(self.details[2], self.options, self.vendors)


def select_attributes(rule: Sequence[str], client: ClientInfo | None) -> SharingAttributes:
    """Return a client's values for the attributes in `rule`, or {} if it is missing one."""
    names = {kind: getattr(client, kind, "") or "" for kind in rule if kind in SHARE_ATTRIBUTES}
    return names if len(names) == len(rule) and all(names.values()) else {}


def attributes_match(names: SharingAttributes, others: SharingAttributes) -> bool:
    """Return whether two clients' attributes match, however their names are spelled."""
    same = {"user": is_same_user, "host": is_same_host}
    return all(
        same.get(kind, _equal_ignoring_case)(name, others.get(kind, ""))
        for kind, name in names.items()
    )


def _equal_ignoring_case(name: str, other: str) -> bool:
    return fold_name(name) == fold_name(other)


def sharing_group(feature: str, count: int, names: SharingAttributes) -> str:
    """Return the name of the group of clients with these attributes, or "" if there are none.

    Clients with merely similar attributes may get the same name, so an equal name does not prove
    that they may share.
    """
    user, host = user_host_key(names.get("user", ""), names.get("host", ""))
    common = {"user": user, "host": host}
    parts = [common.get(kind, fold_name(name)) for kind, name in names.items()]
    return make_group_name(SHARE, feature, count, parts) if names else ""


def sent_client_info(fields: TokenFields) -> ClientInfo:
    """Return the client in a sharer's token as it identified itself in its request."""
    id = sent_identity(fields).id if has_own_client_id(fields.client) else ""
    is_legacy = fields.sharer is None or not fields.sharer.rule
    return structs.replace(fields.client_info, id=LEGACY_SUFFIX.sub("", id) if is_legacy else id)


def could_have_shared(first: TokenFields, other: TokenFields, current_rule: Sequence[str]) -> bool:
    """Return whether two tokens with the same checkout ID can be for the same shared seat.

    The later client was admitted under the rule in its token. `current_rule` stands in for a token
    that records none.
    """
    if first.product or other.product or first.requested != other.requested:
        return False
    rules = [(each.sharer and each.sharer.rule) or current_rule for each in (first, other)]
    for rule in filter(None, rules):
        kinds = [kind for kind in rule if kind in _TOKEN_ATTRIBUTES]
        names, others = (
            select_attributes(kinds, sent_client_info(each)) for each in (first, other)
        )
        if len(names) == len(kinds) and attributes_match(names, others):
            return True
    return False
