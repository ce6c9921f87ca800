"""A site's record of its parent pool, and of the seats that it has leased from there.

The site's `PoolState.license` has the parent's license codes, with the leased numbers as their
counts (`core.counting.leased_license`). To the rest of the pool, a lease is therefore a license
that grows and shrinks. `core.rules.uplink` changes this record, and `core.site_records.sites` is
the parent's side.
"""

from dataclasses import dataclass, field
from datetime import date

from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_ends import LicenseEnds
from licraft.core.site_records.sites import SiteLimits, Succession
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class ParentConnection:
    """How a site reaches its parent, and how they recognize each other."""

    site: str
    parent: str
    """The name of the parent pool."""
    parent_key: str
    certificate: str
    """The signature of the site's credential on this pool's key. The credential is not stored."""
    urls: tuple[str, ...]
    ca: str = ""
    """The CA certificates of the parent's HTTPS servers, in PEM format."""
    proxy: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class CatalogEntry:
    """A class of seats, or a price, with the number of seats that the parent has of it."""

    id: str
    seats: int


@dataclass(frozen=True, slots=True)
class Catalog:
    """What the parent offers to this site. `entries` describes the codes of the site's license."""

    digest: str = ""
    entries: tuple[CatalogEntry, ...] = ()
    vendor_keys: tuple[str, ...] = ()
    """The vendors' public keys that the parent trusts, in hexadecimal."""
    limits: dict[str, SiteLimits] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)
    """The features and products that the parent does not lease, each with the reason."""
    renewed: dict[str, str] = field(default_factory=dict)
    """For features and products with codes that start later: their last day as it is now, or ""."""
    is_complete: bool = field(default=False, metadata=added_in_version(5))
    """Whether the site has also installed the codes that the parent sent for other days."""
    ends: LicenseEnds | None = field(default=None, metadata=added_in_version(5))
    """The last days in the parent's whole license, as far as a lease can reach."""
    refused_from: dict[str, date] = field(default_factory=dict, metadata=added_in_version(5))
    """The features and products that a renewal will add to `refused`, each with its first day."""


@dataclass(frozen=True, slots=True)
class NewCatalog:
    """A catalog, with the license code for each of its entries."""

    catalog: Catalog
    codes: tuple[LicenseCode, ...]


@dataclass(frozen=True, slots=True)
class FeatureLease:
    """What the parent's last answer said about one feature. Seats are listed by class ID.

    The site may grant `seats`. The parent has promised to keep `kept`, which is more while seats
    are in use that the site should return, for `length_s` from when the request was sent.
    """

    seats: dict[str, int]
    kept: dict[str, int]
    length_s: int
    later: dict[str, Succession] = field(default_factory=dict, metadata=added_in_version(5))
    """What becomes of the classes that expire or shrink before the lease ends."""
    proofs: dict[str, int] = field(default_factory=dict, metadata=added_in_version(5))
    """For classes that a rotated key has signed: how many of the seats they may prove."""


@dataclass(slots=True)
class Uplink:
    """A site's connection to its parent, and its current lease."""

    connection: ParentConnection
    serial: int = 0
    """The serial number of the latest request. Each attempt has a new one."""
    joined: int = 0
    """Only requests with a higher serial number were sent over the current `connection`."""
    accepted: int = 0
    """The serial number of the request whose answer is in effect, or 0."""
    accepted_at_s: int = 0
    """When that was, by the wall clocks. It is only for display."""
    error: str = ""
    """Why the last attempt to reach the parent failed, or "" if it succeeded."""
    error_code: str = ""
    """If there is an `error`: the code with which the parent refused, or "". Only for display."""
    catalog: Catalog = field(default_factory=Catalog)
    leases: dict[str, FeatureLease] = field(default_factory=dict)
    length_s: int = 0
    """The length of the lease for features that are not in `leases`."""
    delegation: str = ""
    """The parent's permission to sign license proofs (`Proof.site`)."""
    scarce: tuple[str, ...] = ()
    """The features for which, as of the last answer, others had been waiting for some time."""
    taken: dict[str, int] = field(default_factory=dict)
    """The seats of each feature that others were using or keeping then. It is only for display."""
    grace_s: float | None = field(default=None, metadata=added_in_version(5))
    """The parent's `expiry_grace`, unless either pool is too old for it."""
    turns: dict[str, tuple[str, ...]] = field(default_factory=dict, metadata=added_in_version(5))
    """For the features that other pools wait for: the tickets of the requests whose turn it is."""
    hides_names: bool = field(default=False, metadata=added_in_version(9))
    """Whether the parent shows no names to the client token, which it shares with its sites."""

    def length_for(self, feature: str) -> int:
        """Return for how long after the accepted request the feature's seats may be used."""
        lease = self.leases.get(feature)
        return self.length_s if lease is None else lease.length_s
