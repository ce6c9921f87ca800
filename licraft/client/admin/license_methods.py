"""The client's methods for the license file, its updates and named users."""

from __future__ import annotations

from collections.abc import (
    Iterable,
    Mapping,
    Sequence,
)

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
    seat_distribution_to_json,
    with_log_index,
    with_query,
)
from licraft.errors import InvalidRequest
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.schema.license_updates import AcceptRequest, LicenseUpdateList, UpdateResult
from licraft.schema.licenses import (
    CodeRequest,
    Installed,
    LicenseDocument,
    LicensePreview,
    RollbackPreview,
    RollbackRequest,
)
from licraft.schema.named_users import NamedUserChange, NamedUserRequest, NamedUsersView


class AsyncLicenseMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for the license file, its updates and named users."""

    async def license(self, index: int = 0) -> LicenseDocument:
        """Return the installed license file. If there is none, `sequence` is 0 and `text` is
        empty.
        """
        return await self._send_request(
            "GET", with_log_index("/v1/license", index), LicenseDocument
        )

    async def install_license(
        self, text: str, *, alone: bool = False, force: bool = False
    ) -> Installed:
        """Install a license file on the pool.

        The file replaces its vendor's codes, unless it says that it keeps the installed ones. If
        `alone` is true, it replaces all codes. A file without a usable code needs `force`. Raises
        LicenseError with code `stale_sequence` or `invalid_license`.
        """
        return await self._put_license(text, alone=alone, force=force)

    async def add_codes(self, codes: Iterable[str]) -> Installed:
        """Add several license codes in one change, all or none. See `add_code`."""
        return await self._put_license("\n".join(codes), add=True)

    async def _put_license(self, text: str, **flags: bool) -> Installed:
        content = text.encode()
        if len(content) > MAX_LICENSE_BYTES:
            raise InvalidRequest(f"license file: more than {MAX_LICENSE_BYTES} bytes", "too_large")
        path = with_query("/v1/license", **{name: "true" for name, on in flags.items() if on})
        return await self._send_request(
            "PUT", path, Installed, content, changes=True, content_type="application/yaml"
        )

    async def add_code(
        self,
        code: str,
        distribution: str | Mapping[str, int] | None = None,
        threshold: float | None = None,
    ) -> Installed:
        """Add a license code to the pool's license file.

        `distribution` gives the number of seats for each server, as "alpha:10^beta:20" or as a
        mapping; by default the seats are split evenly, unless `distribute` has set targets.
        Idempotent. Raises LicenseError with code `invalid_license`.

        `threshold` is the feature's borrowing threshold, above 0 and at most 1.
        """
        request = CodeRequest(code, seat_distribution_to_json(distribution), threshold)
        return await self._send_mutating_request("POST", "/v1/license/codes", Installed, request)

    async def preview_license(self, text: str, *, alone: bool = False) -> LicensePreview:
        """Report which terms would get narrower if this license text were installed.

        The text is a license file or license codes. Nothing is installed.

        In the result, `lines` is a description for people, and `fewer` is true if anything would
        be lost, now or later. `unusable` says why `install_license` would need `force`. Otherwise
        this raises the same errors as that method.
        """
        path = with_query("/v1/license/preview", alone="true" if alone else None)
        return await self._send_request("POST", path, LicensePreview, text.encode(), changes=True)

    async def preview_license_rollback(self, to: int | None = None) -> RollbackPreview:
        """Describe a rollback to the license file number `to`, by default the previous file.

        Nothing is changed. Raises LicenseError if the pool does not have that file.
        """
        path = with_query("/v1/license/rollback", to=None if to is None else str(to))
        return await self._send_request("GET", path, RollbackPreview)

    async def roll_back_license(self, to: int) -> Installed:
        """Install the codes of the pool's earlier license file number `to` again. Idempotent."""
        path = "/v1/license/rollback"
        return await self._send_mutating_request("POST", path, Installed, RollbackRequest(to))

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

    async def preview_license_update(self, vendor: str, codes: Sequence[str]) -> LicensePreview:
        """Report what `accept_license_update` would change, or raise its error."""
        path = build_path("license", "updates", vendor, "preview")
        request = AcceptRequest(list(codes))
        return await self._send_mutating_request("POST", path, LicensePreview, request)

    async def accept_license_update(self, vendor: str, codes: Sequence[str]) -> UpdateResult:
        """Install the held codes with these IDs, which the responding server has already fetched.

        Idempotent. Raises LicenseError if that server holds other codes.
        """
        path = build_path("license", "updates", vendor, "accept")
        request = AcceptRequest(list(codes))
        return await self._send_mutating_request("POST", path, UpdateResult, request)

    async def named_users(self, feature: str, index: int = 0) -> NamedUsersView:
        """List the named users of a feature."""
        path = with_log_index(build_path("features", feature, "named-users"), index)
        return await self._send_request("GET", path, NamedUsersView)

    async def add_named_user(self, feature: str, user: str) -> NamedUserChange:
        """Assign a named user, or undo a removal. Raises LimitReached if no place is free."""
        path = build_path("features", feature, "named-users")
        return await self._send_mutating_request(
            "POST", path, NamedUserChange, NamedUserRequest(user)
        )

    async def remove_named_user(self, feature: str, user: str) -> NamedUserChange:
        """Remove a named user, whose online checkouts end at their next heartbeat."""
        path = build_path("features", feature, "named-users", "remove")
        return await self._send_mutating_request(
            "POST", path, NamedUserChange, NamedUserRequest(user)
        )


class LicenseMethods(MethodsBase):
    """The blocking versions of `AsyncLicenseMethods`."""

    license = make_blocking(AsyncLicenseMethods.license)
    install_license = make_blocking(AsyncLicenseMethods.install_license)
    add_codes = make_blocking(AsyncLicenseMethods.add_codes)
    add_code = make_blocking(AsyncLicenseMethods.add_code)
    preview_license = make_blocking(AsyncLicenseMethods.preview_license)
    preview_license_rollback = make_blocking(AsyncLicenseMethods.preview_license_rollback)
    roll_back_license = make_blocking(AsyncLicenseMethods.roll_back_license)
    license_updates = make_blocking(AsyncLicenseMethods.license_updates)
    apply_license_update = make_blocking(AsyncLicenseMethods.apply_license_update)
    refresh_license_update = make_blocking(AsyncLicenseMethods.refresh_license_update)
    preview_license_update = make_blocking(AsyncLicenseMethods.preview_license_update)
    accept_license_update = make_blocking(AsyncLicenseMethods.accept_license_update)
    named_users = make_blocking(AsyncLicenseMethods.named_users)
    add_named_user = make_blocking(AsyncLicenseMethods.add_named_user)
    remove_named_user = make_blocking(AsyncLicenseMethods.remove_named_user)
