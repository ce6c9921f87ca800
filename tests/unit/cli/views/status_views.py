"""Sample views of a pool and its features, for tests of what commands print."""

from licraft.schema.features import BorrowingView, FeatureView, OpenBorrow
from licraft.schema.licenses import LicenseView
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView


def pool(
    *, down: str = "", leader: str | None = "alpha", sequence: int = 7, trouble=()
) -> PoolView:
    servers = [
        ServerView(name, "follower", "down" if name in down else "up", "", 1, None, 0, 10)
        for name in ("alpha", "beta", "gamma")
    ]
    license = LicenseView(sequence, "00")
    return PoolView(
        "acme", "alpha", "serving", leader, 3, 9, [], servers, license, list(trouble), "1"
    )


def seats(name: str, in_use: int, *, waiting: int = 0, elsewhere: int = 0) -> FeatureView:
    """A feature of 100 seats; `elsewhere` are waited for at other servers."""
    borrows = [OpenBorrow("b", "beta", "request", elsewhere, elsewhere, None, [])]
    borrowing = BorrowingView(True, 1, borrows if elsewhere else [])
    parts = (None, 100, 100, 0, in_use, 0, waiting, 0, None, None, "valid", borrowing, {})
    wanted = waiting + elsewhere
    return FeatureView(name, *parts, pool_waiting=waiting + bool(elsewhere), wanted=wanted)
