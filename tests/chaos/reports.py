"""The messages between the chaos suite and its client processes.

Times are seconds on the machine's boot clock, which all processes and network namespaces share, so
reports from different processes can be merged.
"""

import msgspec

NEAR, FAR = "near", "far"
"""Where holders are; the far ones are cut off together with a server, where any are."""


class Hold(msgspec.Struct, frozen=True):
    """Seats that a client relied on in [from_s, until_s). `lost` is the reason, if it lost them."""

    from_s: float
    until_s: float
    lost: str = ""


class Renewal(msgspec.Struct, frozen=True):
    """A successful request to `server`, sent at `sent_s`. The response was seen at `seen_s`."""

    sent_s: float
    seen_s: float
    server: str


class HolderReport(msgspec.Struct, frozen=True):
    """One holder: what it asked for, what it held, and every heartbeat it sent."""

    feature: str
    count: int
    side: str
    hungry: bool
    holds: list[Hold]
    beats: list[float]
    renewals: list[Renewal]

    def home_at(self, at_s: float) -> str:
        """The server that had last renewed it, or granted it, by a moment; empty if none."""
        before = [renewal.server for renewal in self.renewals if renewal.seen_s <= at_s]
        return before[-1] if before else ""

    def held_at(self, at_s: float) -> bool:
        """Whether it relied on its seats at a moment."""
        return any(hold.from_s <= at_s < hold.until_s for hold in self.holds)


class SeatDemand(msgspec.Struct, frozen=True):
    """The seats that one holder wants. `home` is the server that it tries first.

    A `hungry` holder competes for seats in use, so it gets any seat that is wrongly free.
    """

    feature: str
    count: int
    home: str
    hungry: bool = False
    user: str = "chaos"


class ClientConfig(msgspec.Struct, frozen=True):
    """The configuration of one client process, whose holders arrive within `start_s`.

    Visitors write their history to the directory `keep_in`. `raw` is the number of plain HTTP
    clients that run beside them, and ask for `raw_features`. `ca` is the CA file for `https` URLs.
    """

    side: str
    urls: dict[str, str]
    token: str
    seed: int
    wishes: list[SeatDemand]
    start_s: float = 0.0
    keep_in: str = ""
    raw: int = 0
    ca: str = ""
    raw_features: tuple[str, ...] = ()


class Tally(msgspec.Struct, frozen=True):
    """How many holders hold now, and how many seats of each feature."""

    holding: int
    seats: dict[str, int]
