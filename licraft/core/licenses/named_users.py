"""The lists of people who may use the features that are licensed to named users.

A license code with `named_users` gives its feature that many *places*. A user takes a place at the
first checkout, or when an administrator assigns it, and no seat is granted before that is
committed. A removed user's place stays taken until none of the user's seats can be in use anymore,
and until the vendor's waiting time is over. `core.rules.named_users` changes the lists, and
`core.licenses.named_places` counts the places of codes that differ.
"""

from dataclasses import dataclass, field, replace
from unicodedata import normalize

from licraft.core.product_version import version_coverage_sort_key
from licraft.core.state_version import LATEST_STATE_VERSION, added_in_version

MAX_NAMED_USERS = 10_000
"""The most places that one feature can have."""
MAX_NAME_CHARS = 256
NAMED_USERS_SINCE = 4
"""The first state version that has these lists."""
_NFC_SINCE = 5
"""The state version from which both Unicode forms of a name are one user."""
RUNNING_USERS_SINCE = 9
"""The first state version in which claims name their users, and a lost place counts only once."""
ANY_USER = ""
"""Among the users of a claim, it stands for those of a shared seat who are not known."""
DEFAULT_REASSIGN_S = 86_400
"""How long after its first use a place can go to someone else, unless the license code says."""


@dataclass(frozen=True, slots=True)
class PlaceClass:
    """The places of the codes that have the same `options` (a digest) and `version`."""

    options: str
    version: str
    places: int


@dataclass(frozen=True, slots=True)
class Place:
    """What a user needs a place for. A use with a proof needs a second `Place` that says so."""

    options: str
    """A digest."""
    version: str
    is_proved: bool = False
    signers: tuple[str, ...] = ()
    """For a proof: the fingerprints of the codes' signers, if they are known."""

    @property
    def key(self) -> str:
        """The options and the version as one string."""
        return f"{self.options} {self.version}"

    @property
    def unproved(self) -> Place:
        """The same place without a proof."""
        return Place(self.options, self.version)

    def proved_by(self, signers: tuple[str, ...]) -> Place:
        """Return this place with a proof under the codes of `signers`."""
        return Place(self.options, self.version, is_proved=True, signers=signers)

    def shares_signer_with(self, other: Place) -> bool:
        """Return whether two places with a proof may be under the same signer's codes."""
        return not (self.signers and other.signers and set(self.signers).isdisjoint(other.signers))

    def covers(self, other: Place) -> bool:
        """Return whether a user who has this place needs nothing more for `other`."""
        mine, theirs = (version_coverage_sort_key(each.version) for each in (self, other))
        # A place under one signer's codes also serves a client that trusts further signers.
        has_codes = self.options == other.options and set(self.signers).issubset(other.signers)
        return has_codes and self.is_proved == other.is_proved and mine >= theirs


@dataclass(frozen=True, slots=True)
class PlaceRequest:
    """The places that a user needs for a grant. If there are none, a place of any class will do."""

    feature: str
    user: str
    places: tuple[Place, ...] = ()
    provable: tuple[PlaceClass, ...] = ()
    """For a proof: the classes of the codes that the client trusts."""
    planned_classes: tuple[int, ...] | None = None
    """The user's `classes` when the seats were chosen, if the choice can still be made again."""
    chosen_from: tuple[PlaceClass, ...] = field(default=(), metadata=added_in_version(7))
    """The list's `classes` when the `places` were chosen."""

    @property
    def is_proved(self) -> bool:
        """Whether the user gets a license proof."""
        return any(place.is_proved for place in self.places)


@dataclass(frozen=True, slots=True)
class NamedUser:
    """One user on a list. Times are on the pool clock, and 0 stands for never."""

    assigned_s: int
    first_used_s: int = 0
    reassign_at_s: int = 0
    """The earliest time at which the vendor lets the place go to someone else."""
    free_at_s: int = 0
    """After a removal: when the place becomes free, unless the user still has offline or booked
    seats."""
    is_suspended: bool = False
    """Whether the license has shrunk, so that it has no room for this user."""
    by_administrator: bool = False
    """Whether an administrator assigned the place before the user's first checkout."""
    used: tuple[Place, ...] = field(default=(), metadata=added_in_version(5))
    """All that the user has needed a place for, under any license."""
    classes: tuple[int, ...] = field(default=(), metadata=added_in_version(5))
    """The positions in `NamedUserList.classes` of the user's current places."""
    double_places: tuple[Place, ...] = field(default=(), metadata=added_in_version(9))
    """The last places of a user who had several, while the list has no classes, as in a backup."""

    @property
    def is_removed(self) -> bool:
        """Whether an administrator has removed the user, whose place is not free yet."""
        return self.free_at_s > 0

    @property
    def is_active(self) -> bool:
        """Whether the user may check out seats."""
        return not (self.free_at_s or self.is_suspended)

    @property
    def status(self) -> str:
        """The word for the user's state in the audit log and the HTTP API."""
        return "removed" if self.is_removed else "suspended" if self.is_suspended else "active"


@dataclass(slots=True)
class NamedUserList:
    """The named users of one feature, in the order in which they got their places.

    `limit` is 0 while no valid code has named users. The list is kept anyway, so that installing
    another license for a moment does not empty it.
    """

    limit: int = 0
    reassign_s: int = 0
    users: dict[str, NamedUser] = field(default_factory=dict)
    """The places that are taken, by `user_key`."""
    classes: tuple[PlaceClass, ...] = field(default=(), metadata=added_in_version(5))
    holders: dict[int, int] = field(default_factory=dict, metadata=added_in_version(5))
    """The number of users in each of the `classes`, by position."""
    second_places: int = field(default=0, metadata=added_in_version(5))
    """The places that users have in addition to their first."""
    successors: dict[str, tuple[str, ...]] = field(
        default_factory=dict, metadata=added_in_version(6)
    )
    """For used options that no class has, or whose code was renewed: those that stand in."""
    version_heirs: dict[str, str] = field(default_factory=dict, metadata=added_in_version(7))
    """By `Place.key`: the other options under which a used place keeps its version."""
    keeps_proofs: bool = field(default=False, metadata=added_in_version(7))
    """Whether the pool has state version 7, from which lost proofs and versions still count."""
    downgraded: dict[str, tuple[str, ...]] = field(
        default_factory=dict, metadata=added_in_version(7)
    )
    """The versions of the places of each user who has used a newer version than those."""
    downgrades: int = field(default=0, metadata=added_in_version(7))
    """How often users have been downgraded. Claims from before the last time may be theirs."""
    unplaced: tuple[Place, ...] = field(default=(), metadata=added_in_version(8))
    """Places that a user has used, and that have terms on sale which the user's places do not."""

    def list_current_options(self, options: str) -> tuple[str, ...]:
        """Return the options of the classes in which a place with `options` may be counted."""
        return options, *self.successors.get(options, ())

    @property
    def taken(self) -> int:
        """The number of places that are not free."""
        return len(self.users) + self.second_places

    @property
    def has_room(self) -> bool:
        """Whether a place is free."""
        return self.taken < self.limit


def add_named_users(lists: dict[str, NamedUserList], added: dict[str, NamedUserList]) -> None:
    """Add the users from one part of a backup to the lists from the earlier parts."""
    for feature, names in added.items():
        # Classes are assigned again when the license is installed.
        users = {name: replace(user, classes=()) for name, user in names.users.items()}
        lists.setdefault(feature, NamedUserList()).users |= users


def user_key(user: str, state_version: int = LATEST_STATE_VERSION) -> str:
    """Return the name under which a user is listed: in lowercase, and without a domain."""
    name = user.strip().lower()
    return upgrade_key(name.rpartition("\\")[2].partition("@")[0].strip() or name, state_version)


def upgrade_key(key: str, state_version: int) -> str:
    """Convert a `user_key` that may be from an earlier state version."""
    composed = normalize("NFC", key) if state_version >= _NFC_SINCE else key
    return composed if is_valid_user_key(composed) else key  # NFC makes a few letters longer.


def upgrade_keys(names: NamedUserList, state_version: int) -> None:
    """Convert the keys of a list, and merge the users whose keys become equal.

    A merged user has the earlier position, and is removed only if both were.
    """
    users: dict[str, NamedUser] = {}
    for name, user in names.users.items():
        key = upgrade_key(name, state_version)
        earlier = users.get(key)
        if earlier is not None and earlier.is_removed:
            del users[key]  # A removed user's position must not displace anyone.
        users[key] = user if earlier is None else _merge_users(earlier, user)
    names.users = users


def _merge_users(first: NamedUser, second: NamedUser) -> NamedUser:
    is_removed = first.is_removed and second.is_removed
    return replace(
        first,
        first_used_s=min(filter(None, (first.first_used_s, second.first_used_s)), default=0),
        reassign_at_s=max(first.reassign_at_s, second.reassign_at_s),
        free_at_s=max(first.free_at_s, second.free_at_s) if is_removed else 0,
        used=tuple(dict.fromkeys(first.used + second.used)),
    )


def is_valid_user_key(key: str) -> bool:
    """Return whether `key` can be on a list."""
    return 0 < len(key) <= MAX_NAME_CHARS
