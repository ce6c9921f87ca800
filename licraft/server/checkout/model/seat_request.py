"""The request type of the slow path: what a program asked for, and the seats that pay for it."""

from msgspec import UNSET, Struct, UnsetType

from licraft.core.licenses.licensed_prices import LicensedPrice
from licraft.core.prices import Product, ProductClaim
from licraft.schema.checkouts import CheckoutRequest, ClientInfo


class SeatRequest(Struct, gc=False):
    """One way to serve `client_request`: with `count` seats of the counted `feature`.

    Those are the seats that the program named, or the units that pay for a `product`. For a leveled
    product, `count` is what it adds to its group's charge, and becomes 0 once the pool holds those
    units.
    """

    client_request: CheckoutRequest
    feature: str
    count: int
    id: str
    """The ID that the checkout will have, or "" if none has been chosen."""
    client: ClientInfo | None
    nonce: str | None
    booking: str | UnsetType
    version: str | None = None
    """The version that the code of `feature` must cover. A product requires it of its price."""
    options: list[str] | UnsetType = UNSET
    """The options that the code of `feature` must have. A product requires them of its price."""
    product: Product | None = None
    price: LicensedPrice | None = None
    """The price code of `product`. Either both are set, or neither."""
    member: ProductClaim | None = None
    """Its place in a group, if it is leveled."""
    owner: tuple[str, ...] = ()
    """The `LevelGroup.owner` of that group."""
    enlarges: Product | None = None
    """The booked seats that it adds to. Its `count` is then the difference, and never updated."""
    includes: tuple[CheckoutRequest, ...] = ()
    """The other parts of a request for several features whose units `count` includes."""
    priority: int | None = None
    """For a request that waits at a site: its priority there, and whether it may overtake."""
    overtakes: bool = False
    uses_booked_units: bool = False
    """Whether a job step pays for its product with seats that were booked as `feature`."""

    @property
    def product_name(self) -> str:
        """The name of the product, or "" for a feature's own seats."""
        return "" if self.product is None else self.product.feature

    @property
    def is_leveled(self) -> bool:
        """Whether the request joins a group, whose units the pool holds."""
        return self.member is not None


def request_own_seats(client_request: CheckoutRequest) -> SeatRequest:
    """Return the request for the seats of the feature that `client_request` names."""
    return SeatRequest(
        client_request,
        client_request.feature,
        client_request.count,
        client_request.id or "",
        client_request.client,
        client_request.nonce,
        client_request.booking,
        client_request.version,
        client_request.options,
    )
