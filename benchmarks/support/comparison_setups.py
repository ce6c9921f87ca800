"""The systems that the comparison benchmark runs, and where each is favored or penalized."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial

from benchmarks.support import other_systems, systems
from benchmarks.support.load_generator import MINIMAL, Workload
from benchmarks.support.systems import Endpoint


@dataclass(frozen=True, slots=True)
class SystemSetup:
    """One compared configuration: the system, how to start it, and how it represents a seat."""

    name: str
    system: str
    servers: int
    start: Callable[[], AbstractContextManager[Endpoint]]
    seat: str
    favored: str
    hindered: str
    workload: Workload = MINIMAL

    def report_fields(self) -> dict[str, object]:
        """Return the fields that the HTML report shows."""
        kept = ("name", "system", "servers", "seat", "favored", "hindered")
        return {name: getattr(self, name) for name in kept}


@dataclass(frozen=True, slots=True)
class Comparison:
    """One table of results, and its setups."""

    title: str
    description: str
    setups: Sequence[SystemSetup]


BASELINE = "licraft"
"""The setup that the others are compared with."""

_MEMORY = "a grant does not wait for the disk or for another server"
_ALONE = "a single server, with no failover"
_LOSES_GRANTS = "a power failure loses up to a second of grants, so seats can be granted twice"
_MORE_WORK = "only licraft checks an access token, signs each seat, and uses HTTP and JSON"
_CONSENSUS = (
    "every operation is synced on two servers before the response, which licraft does only for "
    "seats that move between servers; the three servers share one core but could use more"
)

_NO_PROOF = "it signs no proof"
_COMMITS = "only a grant that needs a commit waits for the disk and for another server"
_PROOFS = "only licraft signs a proof for each seat, evaluates a policy, and uses HTTP and JSON"
_PROVED_SEAT = "a checkout with a proof, under a policy"
_REDIS_SEAT = "a member of two sorted sets, the feature's and the user's, taken by a script"
_REDIS_PASSWORD = "it checks the password once per connection"

_USERS = 2000
_LIMITED = Workload(users=_USERS, user_limit=systems.USER_LIMIT)
_PROVED = Workload(systems.LIMITED_FEATURE, _USERS, proofs=True)
_run_production_pool = partial(systems.run_pinned_licraft, 3, setup=systems.PRODUCTION)

_PRODUCTION_SETUPS = [
    SystemSetup(
        BASELINE,
        "licraft",
        3,
        _run_production_pool,
        _PROVED_SEAT,
        f"{_COMMITS}; all clients use the leader",
        _PROOFS,
        workload=_PROVED,
    ),
    SystemSetup(
        "licraft, no cached claims",
        "licraft",
        3,
        _run_production_pool,
        f"{_PROVED_SEAT}, for a user who is new to the pool",
        "all clients use the leader",
        f"every grant commits a claim on its user's limit; {_PROOFS}",
        workload=replace(_PROVED, pattern="new"),
    ),
    SystemSetup(
        "Redis, synced each second",
        "redis",
        1,
        partial(other_systems.run_redis, "everysec", secure=True),
        _REDIS_SEAT,
        f"{_LOSES_GRANTS}; {_ALONE}; {_NO_PROOF}; {_REDIS_PASSWORD}",
        "",
        workload=_LIMITED,
    ),
    SystemSetup(
        "Redis, synced always",
        "redis",
        1,
        partial(other_systems.run_redis, "always", secure=True),
        _REDIS_SEAT,
        f"{_ALONE}; {_NO_PROOF}; {_REDIS_PASSWORD}",
        "it waits for the disk",
        workload=_LIMITED,
    ),
    SystemSetup(
        "etcd",
        "etcd",
        3,
        partial(systems.run_pinned_etcd, 3, secure=True),
        "two keys, the seat's and one of the user's slots, created by one transaction",
        f"{_NO_PROOF}; all clients use the leader, and never compete for a key",
        "every operation is synced on two servers before the response; the three servers share "
        "one core but could use more",
        workload=_LIMITED,
    ),
]

_PLAIN_SETUPS = [
    SystemSetup(
        BASELINE,
        "licraft",
        3,
        partial(systems.run_pinned_licraft, 3),
        "a checkout",
        _MEMORY,
        _MORE_WORK,
    ),
    SystemSetup(
        "Redis, synced each second",
        "redis",
        1,
        partial(other_systems.run_redis, "everysec"),
        "a member of a sorted set, taken by a script",
        f"{_LOSES_GRANTS}; {_ALONE}",
        "",
    ),
    SystemSetup(
        "Redis, synced always",
        "redis",
        1,
        partial(other_systems.run_redis, "always"),
        "a member of a sorted set, taken by a script",
        _ALONE,
        "it waits for the disk",
    ),
    SystemSetup(
        "PostgreSQL",
        "postgresql",
        1,
        other_systems.run_postgresql,
        "a row, taken by a transaction",
        _ALONE,
        "it waits for the disk, and could use more cores",
    ),
    SystemSetup(
        "etcd",
        "etcd",
        3,
        partial(systems.run_pinned_etcd, 3),
        "a key that expires with its client's lease",
        "",
        _CONSENSUS,
    ),
    SystemSetup(
        "ZooKeeper",
        "zookeeper",
        3,
        partial(other_systems.run_zookeeper, 3),
        "an ephemeral node, which expires with its client's session",
        "",
        _CONSENSUS,
    ),
]

COMPARISONS = {
    "production": Comparison(
        "Production checkouts",
        f"Every system uses TLS, authenticates its clients, and limits each of {_USERS:,} users to "
        f"{systems.USER_LIMIT} seats. licraft also signs a license proof for every checkout.",
        _PRODUCTION_SETUPS,
    ),
    "plain": Comparison(
        "Plain checkouts",
        "Client connections are not encrypted, and there are no proofs and no per-user limits.",
        _PLAIN_SETUPS,
    ),
}
