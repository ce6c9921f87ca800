"""Recording where an offline checkout or a booking came from, to apply the policy to it later."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec import UNSET

from licraft.core.client_origin import ClientOrigin
from licraft.core.seats.pool_held_seats import Booking, PoolHeldSeats
from licraft.schema.checkouts import ClientInfo
from licraft.server.checkout.eligibility.policy_evaluator import ANONYMOUS_CLIENT, CLIENT_ADDRESS


def capture_origin(client: ClientInfo | None) -> ClientOrigin:
    """Return the origin of the current request."""
    client = client or ANONYMOUS_CLIENT
    return ClientOrigin(client.project or "", client.display or "", CLIENT_ADDRESS.get())


def describe_holder(holding: PoolHeldSeats | Booking) -> ClientInfo:
    """Return the client as it was in its original request."""
    origin = holding.origin or ClientOrigin()
    return ClientInfo(*holding.client, origin.project or UNSET, origin.display or UNSET)


@contextmanager
def act_as_holder(holding: PoolHeldSeats | Booking) -> Iterator[ClientInfo]:
    """Yield the holder, and meanwhile apply the policy to its original address."""
    with act_from_address(holding.origin.address if holding.origin else CLIENT_ADDRESS.get()):
        yield describe_holder(holding)


@contextmanager
def act_from_address(address: str) -> Iterator[None]:
    """Apply the policy to `address` instead of the address of the current request."""
    token = CLIENT_ADDRESS.set(address)
    try:
        yield
    finally:
        CLIENT_ADDRESS.reset(token)
