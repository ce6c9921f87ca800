"""The data stored in a checkout token."""

from __future__ import annotations

import msgspec

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product
from licraft.schema.checkouts import ClientInfo

NOBODY = ClientIdentity("", "", "", 0, "")


class CheckoutTerm(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A checkout's wall-clock start time and its time limit (0 for none).

    It also holds the sequence number of the installed policy that set the limit.
    """

    since_s: float
    policy: int
    time_s: float = 0.0
    warn_s: float = 0.0


TokenDetails = (
    tuple[()]
    | tuple[str, str, str | None]
    | tuple[str, str, str | None, CheckoutTerm]
    | tuple[str, str, str | None, CheckoutTerm | None, str, bool]
    | tuple[str, str, str | None, CheckoutTerm | None, str, bool, Product]
)
"""The optional fields of a token, from `TokenFields.project` on. Unneeded ones are omitted."""


def client_fields(info: ClientInfo | None) -> ClientIdentity:
    """Return the client's identity in the form that tokens and the ledger store."""
    if info is None:
        return NOBODY
    return ClientIdentity(info.id, info.user, info.host, info.pid, info.app)


def request_details(client: ClientInfo | None, version: str | None) -> tuple[str, str, str | None]:
    """Return a request's project, display and required version, for its token."""
    who = client or ClientInfo()
    return who.project or "", who.display or "", version or None


def build_details(
    details: tuple[str, str, str | None],
    term: CheckoutTerm | None,
    license_terms: str = "",
    is_proved: bool = False,
    product: Product | None = None,
) -> TokenDetails:
    """Append a checkout's time limit, license terms and product, if any, to its token's details."""
    if product is not None:
        return (*details, term, license_terms, is_proved, product)
    if license_terms:
        return (*details, term, license_terms, is_proved)
    return details if term is None else (*details, term)


class TokenFields(msgspec.Struct, array_like=True, gc=False):
    """The contents of a checkout token: the checkout and the server that granted it.

    The token also names that server's period of service (its incarnation). Servers of version 0.1
    omit the fields after `client`.
    """

    version: int
    id: str
    feature: str
    count: int
    server: str
    incarnation: int
    client: ClientIdentity
    project: str = ""
    display: str = ""
    needs: str | None = ""
    """The product version that the client needs: None for any version, or "" if unknown."""
    term: CheckoutTerm | None = None
    license_terms: str = ""
    """The key of the terms under which the seats were granted, if they differ or were proved."""
    is_proved: bool = False
    product: Product | None = None

    @property
    def requested(self) -> tuple[str, int]:
        """The feature and the count that the client asked for."""
        return (self.feature, self.count) if self.product is None else self.product[:2]

    @property
    def product_name(self) -> str:
        """The name of the product that the seats pay for, or "" if there is none."""
        return "" if self.product is None else self.product.feature

    @property
    def client_info(self) -> ClientInfo:
        """The client as it identified itself in its request."""
        return ClientInfo(*self.client, self.project, self.display)

    @property
    def details(self) -> TokenDetails:
        """The checkout token's optional fields, such as project, display and version."""
        details = self.project, self.display, self.needs
        if self.needs == "":
            return ()
        return build_details(details, self.term, self.license_terms, self.is_proved, self.product)
