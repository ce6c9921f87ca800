"""Adapters that give the leader-kill benchmark one black-box interface to licraft and etcd.

The benchmark commits increasing numbers, and later checks that every server still has each
acknowledged number. In licraft a number is a license file's sequence number; in etcd it is a key.

A license file supersedes all files with lower numbers, so a loss is detectable only until a later
file is installed. The numbers are therefore written sequentially to the leader that will be killed,
so that its death stops the writes, and the probe for recovery changes nothing.
"""

import asyncio
import base64
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Protocol

import httpx

from benchmarks.support.systems import FEATURE, Cluster, write_license

MOVED = "moved"
SEATS = {FEATURE: 100, MOVED: 90}
_MOVED_AT_ONCE = 60
_WAIT_S = 2.0
_REQUEST_S = 10.0
_LOOK_S = 1.0
_LIMITS = httpx.Limits(max_connections=200, max_keepalive_connections=20)
_LAG = 5  # Log entries. A server this close counts as caught up, since lease renewals never stop.


@dataclass(frozen=True, slots=True)
class Leadership:
    """The leader and term that all running servers agree on."""

    leader: str
    term: int


class KillTarget(Protocol):
    """A cluster under test that stores increasing numbers, so that lost writes can be detected."""

    cluster: Cluster

    async def get_leadership(self, names: Iterable[str]) -> Leadership | None:
        """Return the leader and term if these servers are serving, agree, and are caught up."""
        ...

    async def commit_number(self, name: str, number: int) -> bool:
        """Try once to commit a number through a server. Return whether it was acknowledged."""
        ...

    async def probe_commit(self, name: str) -> int | None:
        """Try once to commit a write that leaves the numbers unchanged. Return its term, or
        None.
        """
        ...

    async def count_missing(self, name: str, numbers: Collection[int]) -> int | None:
        """Count the acknowledged numbers that a server is missing. Return None if it is
        unreachable.
        """
        ...

    async def run_client_round(self, name: str, turn: int) -> bool:
        """Run one round of client load on a server. Return whether it succeeded."""
        ...

    async def close(self) -> None:
        """Close the connections."""
        ...


class LicraftTarget:
    """A licraft pool as a `KillTarget`. Numbers are license sequence numbers; the load is
    checkouts.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        if cluster.vendor is None:
            raise ValueError("the pool has no vendor to write licenses")
        # The vendor signs the codes, not the sequence number, so every file can reuse the codes.
        self._license = write_license(cluster.vendor, 0, SEATS)
        self._admins = _make_http_clients(cluster, cluster.admin_token)
        self._users = _make_http_clients(cluster, cluster.client_token)

    async def get_leadership(self, names: Iterable[str]) -> Leadership | None:
        """Return the leader and term if these servers are serving, agree, and are caught up."""
        views = await asyncio.gather(
            *(_request_json(self._users[n], "GET", "/v1/pool") for n in names)
        )
        if not all(view and view["state"] == "serving" for view in views):
            return None
        told = {(view["leader"], view["term"]) for view in views}
        applied = [view["applied_index"] for view in views]
        if len(told) != 1 or max(applied) - min(applied) > _LAG:
            return None
        leader, term = told.pop()
        return Leadership(leader, term) if leader else None

    async def commit_number(self, name: str, number: int) -> bool:
        """Install a license file with this sequence number."""
        text = self._license_with_sequence(number)
        answer = await _request_json(self._admins[name], "PUT", "/v1/license", content=text)
        return bool(answer and answer["sequence"] == number)

    async def probe_commit(self, name: str) -> int | None:
        """Submit license number 1, which is rejected because a later file is installed.

        The rejection is the result of a committed command. The returned term confirms this: a
        server that rejected the file locally would still be in the dead leader's term.
        """
        try:
            answer = await self._admins[name].put(
                "/v1/license", content=self._license_with_sequence(1)
            )
        except httpx.TransportError:
            return None
        if answer.status_code != 409:
            return None
        view = await _request_json(self._users[name], "GET", "/v1/pool")
        return int(view["term"]) if view is not None else None

    async def count_missing(self, name: str, numbers: Collection[int]) -> int | None:
        """Count the numbers above the installed sequence number, which supersedes all lower
        ones.
        """
        answer = await _request_json(self._users[name], "GET", "/v1/license")
        return sum(n > answer["sequence"] for n in numbers) if answer is not None else None

    async def run_client_round(self, name: str, turn: int) -> bool:
        """Check a seat out and in. Every fourth round requests enough seats to force borrowing."""
        moves = turn % 4 == 0
        request = {
            "feature": MOVED if moves else FEATURE,
            "count": _MOVED_AT_ONCE if moves else 1,
            "wait": _WAIT_S if moves else 0,
        }
        client = self._users[name]
        granted = await _request_json(client, "POST", "/v1/authorizations", json=request)
        if granted is None:
            return False
        body = {"tokens": [granted["token"]]}
        return await _request_json(client, "POST", "/v1/checkins", json=body) is not None

    def _license_with_sequence(self, number: int) -> str:
        return self._license.replace("sequence: 0", f"sequence: {number}", 1)

    async def close(self) -> None:
        """Close the connections."""
        for client in (*self._admins.values(), *self._users.values()):
            await client.aclose()


class EtcdTarget:
    """An etcd cluster as a `KillTarget`. Each number is a key, written through the JSON gateway."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._clients = _make_http_clients(cluster, "")

    async def get_leadership(self, names: Iterable[str]) -> Leadership | None:
        """Return the leader and term if these nodes agree and are caught up."""
        wanted = list(names)
        path = "/v3/maintenance/status"
        found = await asyncio.gather(
            *(_request_json(self._clients[n], "POST", path, json={}) for n in wanted)
        )
        if not all(found):
            return None
        ids = {status["header"]["member_id"]: n for n, status in zip(wanted, found, strict=True)}
        told = {(status.get("leader"), int(status["raftTerm"])) for status in found}
        applied = [int(status["raftAppliedIndex"]) for status in found]
        if len(told) != 1 or max(applied) - min(applied) > _LAG:
            return None
        leader, term = told.pop()
        return Leadership(ids[leader], term) if leader in ids else None

    async def commit_number(self, name: str, number: int) -> bool:
        """Write the key for this number."""
        body = {"key": _encode_etcd_key("ledger", number), "value": _encode_etcd_key("", number)}
        return await _request_json(self._clients[name], "POST", "/v3/kv/put", json=body) is not None

    async def probe_commit(self, name: str) -> int | None:
        """Write an unrelated key, and return the term from the response."""
        body = {"key": _encode_etcd_key("probe", 0), "value": _encode_etcd_key("", 0)}
        answer = await _request_json(self._clients[name], "POST", "/v3/kv/put", json=body)
        return int(answer["header"]["raft_term"]) if answer is not None else None

    async def count_missing(self, name: str, numbers: Collection[int]) -> int | None:
        """Count the numbers whose keys are missing from this node's local store."""
        if not numbers:
            return 0
        body = {
            "key": _encode_etcd_key("ledger", min(numbers)),
            "range_end": _encode_etcd_key("ledger", max(numbers) + 1),
            "serializable": True,
            "keys_only": True,
        }
        answer = await _request_json(self._clients[name], "POST", "/v3/kv/range", json=body)
        if answer is None:
            return None
        found = {pair["key"] for pair in answer.get("kvs", ())}
        return sum(_encode_etcd_key("ledger", number) not in found for number in numbers)

    async def run_client_round(self, name: str, turn: int) -> bool:
        """Put a key and delete it."""
        client = self._clients[name]
        key = _encode_etcd_key("work", turn)
        put = await _request_json(client, "POST", "/v3/kv/put", json={"key": key, "value": key})
        if put is None:
            return False
        deleted = await _request_json(client, "POST", "/v3/kv/deleterange", json={"key": key})
        return deleted is not None

    async def close(self) -> None:
        """Close the connections."""
        for client in self._clients.values():
            await client.aclose()


def _make_http_clients(cluster: Cluster, token: str) -> dict[str, httpx.AsyncClient]:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return {
        name: httpx.AsyncClient(
            base_url=url, headers=headers, timeout=_REQUEST_S, limits=_LIMITS, trust_env=False
        )
        for name, url in cluster.urls.items()
    }


async def _request_json(client: httpx.AsyncClient, method: str, path: str, **body: Any) -> Any:
    """Send a request and return its JSON body, or None if the request failed."""
    timeout_s = _LOOK_S if not body or body == {"json": {}} else _REQUEST_S
    try:
        answer = await client.request(method, path, timeout=timeout_s, **body)
    except httpx.TransportError:
        return None
    return answer.json() if answer.is_success else None


def _encode_etcd_key(kind: str, number: int) -> str:
    return base64.b64encode(f"{kind}/{number:012d}".encode()).decode()
