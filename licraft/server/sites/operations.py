"""Everything that a parent can ask a site to do. Like `messages`, this is a released format."""

from msgspec import UNSET, Struct, UnsetType

from licraft.schema.release_requests import AskRequest


class ListHolders(Struct, tag=True):
    """List the oldest checkouts that match, as an `AuthorizationList`."""

    feature: str = ""
    user: str = ""
    search: str = ""
    limit: int = 0
    silent_s: int = 0
    from_s: float = 0.0
    host: str | UnsetType = UNSET
    id: str | UnsetType = UNSET
    """A site that runs 1.2 ignores this and `host`."""


class ListWaiting(Struct, tag=True):
    """List the first waiting requests, as a `QueueList`."""

    feature: str
    limit: int


class ListAsks(Struct, tag=True):
    """List the recent release requests, as an `AskList`."""

    feature: str
    user: str


class ReportUse(Struct, tag=True):
    """Renew the lease if the use has changed. The result is the lease's serial number."""


class DescribeHolder(Struct, tag=True):
    """Describe a checkout in one line, for the parent's audit log."""

    checkout: str


class AskHolder(Struct, tag=True):
    """Pass on a release request from the client at `address`. The result is an `Ask`."""

    request: AskRequest
    address: str


class RevokeCheckout(Struct, tag=True):
    """Revoke a checkout for the parent's administrator `who`. The result is null."""

    checkout: str
    who: str
    address: str
    digest: str | UnsetType = UNSET
    """The checkout as a preview showed it. A site that runs 1.2 ignores this."""


Listing = ListHolders | ListWaiting | ListAsks
Operation = Listing | ReportUse | DescribeHolder | AskHolder | RevokeCheckout
