"""The `AsyncClient` and `Client` methods that set the leader priority and record backups."""

from __future__ import annotations

from collections.abc import Iterable

from licraft.client.administration import AdminMethods, AsyncAdminMethods, make_blocking
from licraft.schema.servers import PriorityAnswer, PriorityRequest


class AsyncMaintenanceMethods(AsyncAdminMethods):
    """The methods of `AsyncClient` that maintain the pool. They require the admin token."""

    async def set_leader_priority(self, servers: Iterable[str]) -> PriorityAnswer:
        """Put `servers` first in the leader priority list, like `licraft server priority`.

        The other servers keep their order. Idempotent. Raises InvalidRequest for an unknown or
        repeated name, for a witness, and if the pool has servers of earlier releases.
        """
        request = PriorityRequest([servers] if isinstance(servers, str) else list(servers))
        return await self._send_mutating_request("PUT", "/v1/priority", PriorityAnswer, request)

    async def record_backup(self) -> None:
        """Record that a complete backup has just been written, as `licraft pool save` does."""
        await self._send_mutating_request("POST", "/v1/saved/completed", type(None))


class MaintenanceMethods(AdminMethods):
    """The methods of `Client` that maintain the pool. They require the admin token."""

    set_leader_priority = make_blocking(AsyncMaintenanceMethods.set_leader_priority)
    record_backup = make_blocking(AsyncMaintenanceMethods.record_backup)
