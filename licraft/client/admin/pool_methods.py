"""The client's methods for the pool's servers, settings and backups."""

from __future__ import annotations

from collections.abc import (
    Iterable,
    Mapping,
)

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
)
from licraft.schema.config_reload import ReloadReport
from licraft.schema.pool import ConnectionFile, PoolSettings, PoolView, SavedPool, SavedUsage, Topic
from licraft.schema.servers import (
    ClockAnswer,
    LeaderAnswer,
    LeaderRequest,
    PriorityAnswer,
    PriorityRequest,
    ServerAnswer,
    ServerRequest,
)


class AsyncPoolMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for the pool's servers, settings and backups."""

    async def lead(self, server: str) -> LeaderAnswer:
        """Transfer leadership to `server`, and wait until it is the leader."""
        return await self._send_mutating_request(
            "POST", "/v1/leader", LeaderAnswer, LeaderRequest(server)
        )

    async def set_leader_priority(self, servers: Iterable[str]) -> PriorityAnswer:
        """Put `servers` first in the leader priority list, like `licraft server priority`.

        The other servers keep their order. Idempotent. Raises a ClientError for an unknown or
        repeated name, and for a witness.
        """
        request = PriorityRequest([servers] if isinstance(servers, str) else list(servers))
        return await self._send_mutating_request("PUT", "/v1/priority", PriorityAnswer, request)

    async def add_server(self, name: str, api: str, peer: str) -> ServerAnswer:
        """Add the server `name` to the pool.

        `api` is the URL of its HTTP API, and `peer` is the `host:port` that other servers connect
        to.
        """
        request = ServerRequest(name, api, peer)
        return await self._send_mutating_request("POST", "/v1/servers", ServerAnswer, request)

    async def remove_server(self, name: str) -> ServerAnswer:
        """Remove the server `name` from the pool."""
        return await self._send_mutating_request(
            "DELETE", build_path("servers", name), ServerAnswer
        )

    async def reload_server(self, name: str) -> ReloadReport:
        """Make the server `name` reload its configuration and the files that it refers to.

        Return the result of each step of the reload.
        """
        path = build_path("servers", name, "reload")
        return await self._send_mutating_request("POST", f"{path}?report=true", ReloadReport)

    async def drain_server(self, name: str) -> ServerAnswer:
        """Drain the server `name`: move its seats and clients to the other servers.

        Returns as soon as the command is committed. Draining is complete when `pool` reports 0
        `allocated` seats for the server.
        """
        return await self._send_mutating_request(
            "POST", build_path("servers", name, "drain"), ServerAnswer
        )

    async def undrain_server(self, name: str) -> ServerAnswer:
        """Return the drained server `name` to service, so that it grants seats again."""
        return await self._send_mutating_request(
            "POST", build_path("servers", name, "undrain"), ServerAnswer
        )

    async def set_clock(self) -> ClockAnswer:
        """Set the pool clock back to the wall-clock time of the server that gets this request.

        The pool clock is the time that all servers share, and determines when license codes start
        and expire. This call can only undo forward jumps: it moves the clock back by at most the
        total that it jumped in the last 7 days.

        In the result, `set_back` is how many seconds the clock moved, and `ahead` is how many it is
        still ahead of that server.
        """
        return await self._send_mutating_request("POST", "/v1/clock", ClockAnswer)

    async def set_pool(
        self,
        *,
        ttl: float | None = None,
        shown_as: str | None = None,
        contact: str | None = None,
        contacts: Mapping[str, str] | None = None,
        public: bool | None = None,
        public_names: bool | None = None,
        muted: list[Topic] | None = None,
        mail_to: list[str] | None = None,
        old_ca_expires: str | None = None,
        grace: float | None = None,
        backup_interval: float | None = None,
        client_names: bool | None = None,
    ) -> PoolView:
        """Change the pool's settings, like `licraft pool set`. Idempotent."""
        named = None if contacts is None else dict(contacts)
        request = PoolSettings(
            ttl,
            shown_as,
            contact,
            named,
            public,
            public_names,
            muted,
            mail_to,
            old_ca_expires,
            grace,
            backup_interval,
            client_names,
        )
        return await self._send_mutating_request("PUT", "/v1/pool", PoolView, request)

    async def connection_file(self) -> ConnectionFile:
        """Return the file that connects a desktop to this pool. It includes the client token."""
        return await self._send_request("GET", "/v1/connection", ConnectionFile)

    async def saved(self) -> SavedPool:
        """Return a backup of the pool's state. The license file and the policy are not included.

        For a complete backup, use `licraft pool save`.
        """
        return await self._send_request("GET", "/v1/saved", SavedPool)

    async def record_backup(self) -> None:
        """Record that a complete backup has just been written, as `licraft pool save` does."""
        await self._send_mutating_request("POST", "/v1/saved/completed", type(None))

    async def restore(self, saved: SavedPool) -> None:
        """Restore the backup `saved` into a new pool that has no license yet.

        Before you install the license, wait for the old pool's checkout TTL (`ttl`) to pass, so
        that the seats it granted have expired. Idempotent. Raises InvalidRequest if the pool
        already has a license.
        """
        await self._send_mutating_request("PUT", "/v1/saved", type(None), saved)

    async def restore_usage(self, part: int, lines: str) -> None:
        """Upload one chunk of a backed-up usage log to a server of the restored pool.

        Chunks are numbered from 0. An empty chunk marks the end.
        """
        await self._send_mutating_request(
            "PUT", "/v1/saved/usage", type(None), SavedUsage(part, lines)
        )


class PoolMethods(MethodsBase):
    """The blocking versions of `AsyncPoolMethods`."""

    lead = make_blocking(AsyncPoolMethods.lead)
    set_leader_priority = make_blocking(AsyncPoolMethods.set_leader_priority)
    add_server = make_blocking(AsyncPoolMethods.add_server)
    remove_server = make_blocking(AsyncPoolMethods.remove_server)
    reload_server = make_blocking(AsyncPoolMethods.reload_server)
    drain_server = make_blocking(AsyncPoolMethods.drain_server)
    undrain_server = make_blocking(AsyncPoolMethods.undrain_server)
    set_clock = make_blocking(AsyncPoolMethods.set_clock)
    set_pool = make_blocking(AsyncPoolMethods.set_pool)
    connection_file = make_blocking(AsyncPoolMethods.connection_file)
    saved = make_blocking(AsyncPoolMethods.saved)
    record_backup = make_blocking(AsyncPoolMethods.record_backup)
    restore = make_blocking(AsyncPoolMethods.restore)
    restore_usage = make_blocking(AsyncPoolMethods.restore_usage)
