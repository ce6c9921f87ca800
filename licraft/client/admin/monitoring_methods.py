"""The client's methods for the pool's status, events and history."""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import suppress
from functools import partial

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
    with_log_index,
    with_query,
)
from licraft.client.proofs.license_terms import encode_options
from licraft.errors import ClientError
from licraft.schema.audit import AuditView
from licraft.schema.checkout_dry_run import Check
from licraft.schema.events import EventList, PoolEvent
from licraft.schema.failovers import FailoverList, FailoverRecord, TransferList, TransferView
from licraft.schema.features import (
    FeatureList,
    FeatureView,
)
from licraft.schema.history import History
from licraft.schema.pool import PoolView


class AsyncMonitoringMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for the pool's status, events and history."""

    async def pool(self, index: int = 0) -> PoolView:
        """Return the status of the pool, as seen by the first server that responds.

        The result includes its servers, and its current alerts in `trouble`.
        """
        return await self._send_request("GET", with_log_index("/v1/pool", index), PoolView)

    async def features(self, index: int = 0) -> list[FeatureView]:
        """Return the status of every feature that has seats of its own, sorted by name."""
        return (
            await self._send_request("GET", with_log_index("/v1/features", index), FeatureList)
        ).features

    async def feature(self, name: str, index: int = 0) -> FeatureView:
        """Return the status of one feature. Raises UnknownFeature if the pool has no such
        feature.
        """
        return await self._send_request(
            "GET", with_log_index(build_path("features", name), index), FeatureView
        )

    async def check(
        self,
        feature: str,
        count: int = 1,
        version: str | None = None,
        user: str | None = None,
        host: str | None = None,
        display: str | None = None,
        options: Mapping[str, str] | None = None,
        *,
        booking: str | None = None,
        sites: bool = False,
    ) -> Check:
        """Test whether the pool would grant a checkout now, without checking out a seat.

        If the checkout would be denied, the result's `reason`, `detail` and `holders` explain why.
        `user` and `host` default to this client's values. `display` defaults to this client's value
        only if `host` is this machine.

        `booking` names a job whose booked seats would be used. With `sites`, a parent pool includes
        the holders at its sites. Servers before 2.0 ignore both.

        The result's `granted` says whether it would succeed.
        """
        info = self.info
        if display is None and host in (None, info.host):
            display = info.display or None
        build = partial(
            with_query,
            build_path("features", feature, "check"),
            count=str(count),
            version=version,
            options="\n".join(encode_options(options)) or None,
            user=info.user if user is None else user,
            host=info.host if host is None else host,
            project=info.project or None,
            app=info.app or None,
            display=display or None,
            id=self._explicit_client_id,
        )
        path = build(booking=booking or None, sites="true" if sites else None)
        try:
            return await self._send_request("GET", path, Check)
        except ClientError as error:
            if "unknown query parameter" not in str(error):
                raise
            return await self._send_request("GET", build(), Check)

    async def denials(self, feature: str | None = None, user: str | None = None) -> list[PoolEvent]:
        """List the checkout requests that the pool recently denied, newest first.

        Each entry has a `reason`.
        """
        path = with_query("/v1/denials", feature=feature, user=user)
        return (await self._send_request("GET", path, EventList)).events

    def events(
        self,
        kinds: Iterable[str] = (),
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        last: int = 0,
    ) -> AsyncIterator[PoolEvent]:
        """Stream the pool's events for use with `async for`. See `Client.events` for details."""
        filters = {"feature": feature, "user": user, "server": server}
        latest = str(last) if last else None
        kind = ",".join(kinds) or None
        return self._stream_events(with_query("/v1/events", kind=kind, last=latest, **filters))

    async def history(self, hours: int = 24) -> History:
        """Return the usage of each feature over the last `hours` hours (at most 24)."""
        return await self._send_request("GET", f"/v1/history?hours={hours}", History)

    async def audit(self, after: int = 0) -> AuditView:
        """Return those of the audit log's last 256 records whose number is above `after`."""
        return await self._send_request("GET", f"/v1/audit?after={after}", AuditView)

    async def failovers(self) -> list[FailoverRecord]:
        """List the pool's failovers, and what became of the checkouts, newest first."""
        return (await self._send_request("GET", "/v1/failovers", FailoverList)).failovers

    async def transfers(self) -> list[TransferView]:
        """List the recent transfers of seats between servers, newest first."""
        return (await self._send_request("GET", "/v1/transfers", TransferList)).transfers


class MonitoringMethods(MethodsBase):
    """The blocking versions of `AsyncMonitoringMethods`."""

    pool = make_blocking(AsyncMonitoringMethods.pool)
    features = make_blocking(AsyncMonitoringMethods.features)
    feature = make_blocking(AsyncMonitoringMethods.feature)
    check = make_blocking(AsyncMonitoringMethods.check)
    denials = make_blocking(AsyncMonitoringMethods.denials)
    history = make_blocking(AsyncMonitoringMethods.history)
    audit = make_blocking(AsyncMonitoringMethods.audit)
    failovers = make_blocking(AsyncMonitoringMethods.failovers)
    transfers = make_blocking(AsyncMonitoringMethods.transfers)

    def events(
        self,
        kinds: Iterable[str] = (),
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        last: int = 0,
    ) -> Iterator[PoolEvent]:
        """Yield the pool's events as they happen, starting with the `last` most recent ones.

        The iterator never ends: if a server fails, it continues on another server. `kinds` filters
        by the values of `licraft.schema.events.EventKind`. If there are too many events to
        deliver, a `missed` event reports how many were dropped. Raises PoolUnavailable if no server
        responds to the initial request.
        """
        stream: AsyncIterator[PoolEvent] | None = None

        async def following(client: AsyncMonitoringMethods) -> PoolEvent:
            nonlocal stream
            stream = stream or client.events(kinds, feature, user, server, last)
            return await stream.__anext__()

        async def over(client: AsyncMonitoringMethods) -> None:
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

        try:
            while True:
                yield self._run_blocking(following)
        finally:
            with suppress(ClientError):
                self._run_blocking(over)
