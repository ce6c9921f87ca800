"""The `AsyncClient` and `Client` methods for failovers, license updates, priority and backups."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from licraft.client._api_paths import build_path, with_query
from licraft.client._blocking import make_blocking
from licraft.client.administration import AdminMethods, AsyncAdminMethods
from licraft.schema.failovers import FailoverList, FailoverRecord, TransferList, TransferView
from licraft.schema.license_updates import AcceptRequest, LicenseUpdateList, UpdateResult
from licraft.schema.servers import PriorityAnswer, PriorityRequest


class AsyncMaintenanceMethods(AsyncAdminMethods):
    """The methods of `AsyncClient` that maintain the pool. Changes require the admin token."""

    async def failovers(self) -> list[FailoverRecord]:
        """List the pool's failovers, and what became of the checkouts, newest first."""
        return (await self._send_request("GET", "/v1/failovers", FailoverList)).failovers

    async def transfers(self) -> list[TransferView]:
        """List the recent transfers of seats between servers, newest first."""
        return (await self._send_request("GET", "/v1/transfers", TransferList)).transfers

    async def set_leader_priority(self, servers: Iterable[str]) -> PriorityAnswer:
        """Put `servers` first in the leader priority list, like `licraft server priority`.

        The other servers keep their order. Idempotent. Raises a ClientError for an unknown or
        repeated name, for a witness, and if the pool has servers of earlier releases.
        """
        request = PriorityRequest([servers] if isinstance(servers, str) else list(servers))
        return await self._send_mutating_request("PUT", "/v1/priority", PriorityAnswer, request)

    async def license_updates(self) -> LicenseUpdateList:
        """List the vendors' addresses for license updates, and the latest checks."""
        return await self._send_request("GET", "/v1/license/updates", LicenseUpdateList)

    async def apply_license_update(
        self, vendor: str, text: str, *, accept: bool = False
    ) -> UpdateResult:
        """Install the codes in a vendor's published file, like `licraft license refresh`.

        `vendor` is a fingerprint from `license_updates`, and `text` is the file at its `url`. Codes
        that would take something away are held, unless you `accept` them. Idempotent. Raises
        LicenseError if the file is not this vendor's file for this pool.
        """
        path = build_path("license", "updates", vendor)
        path = with_query(path, accept="true" if accept else None)
        return await self._send_request(
            "POST", path, UpdateResult, text.encode(), changes=True, content_type="text/plain"
        )

    async def refresh_license_update(self, vendor: str) -> UpdateResult:
        """Like `apply_license_update`, but the responding server downloads the file.

        Raises LicenseError if the download fails.
        """
        path = build_path("license", "updates", vendor, "refresh")
        return await self._send_request("POST", path, UpdateResult, changes=True, is_slow=True)

    async def accept_license_update(self, vendor: str, codes: Sequence[str]) -> UpdateResult:
        """Install the held codes with these IDs, which the responding server has already fetched.

        Idempotent. Raises LicenseError if that server holds other codes.
        """
        path = build_path("license", "updates", vendor, "accept")
        request = AcceptRequest(list(codes))
        return await self._send_mutating_request("POST", path, UpdateResult, request)

    async def record_backup(self) -> None:
        """Record that a complete backup has just been written, as `licraft pool save` does."""
        await self._send_mutating_request("POST", "/v1/saved/completed", type(None))


class MaintenanceMethods(AdminMethods):
    """The methods of `Client` that maintain the pool. Changes require the admin token."""

    failovers = make_blocking(AsyncMaintenanceMethods.failovers)
    transfers = make_blocking(AsyncMaintenanceMethods.transfers)
    set_leader_priority = make_blocking(AsyncMaintenanceMethods.set_leader_priority)
    license_updates = make_blocking(AsyncMaintenanceMethods.license_updates)
    refresh_license_update = make_blocking(AsyncMaintenanceMethods.refresh_license_update)
    accept_license_update = make_blocking(AsyncMaintenanceMethods.accept_license_update)
    apply_license_update = make_blocking(AsyncMaintenanceMethods.apply_license_update)
    record_backup = make_blocking(AsyncMaintenanceMethods.record_backup)
