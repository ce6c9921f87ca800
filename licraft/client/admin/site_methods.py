"""The client's methods for sites and their parent pool."""

from __future__ import annotations

import msgspec

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
    with_log_index,
    with_query,
)
from licraft.client.typing_compat import (
    ParentView,
    SiteChange,
    SiteFile,
    SiteList,
    SiteSettings,
    SiteView,
)


class AsyncSiteMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for sites and their parent pool."""

    async def sites(self, index: int = 0) -> SiteList:
        """List the sites that lease seats from this pool, and what cannot be used at sites."""
        from licraft.schema.site_status import SiteList

        return await self._send_request("GET", with_log_index("/v1/sites", index), SiteList)

    async def site(self, name: str, index: int = 0, *, exceptions: bool = False) -> SiteView:
        """Return the state, seats and limits of one of this pool's sites.

        `exceptions` adds the ways in which the site differs from this pool.
        """
        from licraft.schema.site_status import SiteView

        query = {
            "index": str(index) if index else None,
            "exceptions": "true" if exceptions else None,
        }
        path = with_query(build_path("sites", name), **query)
        return await self._send_request("GET", path, SiteView)

    async def add_site(self, name: str, settings: SiteSettings | None = None) -> SiteFile:
        """Add a site, and return what its pool passes to `join_parent`. That contains a secret.

        `settings` is a `licraft.wire.SiteSettings` with the site's floors, caps and lease times.
        """
        from licraft.schema.sites import SiteFile, SiteSettings

        path = build_path("sites", name)
        return await self._send_mutating_request("POST", path, SiteFile, settings or SiteSettings())

    async def set_site_limits(self, name: str, settings: SiteSettings) -> SiteChange:
        """Replace a site's floor, cap and lease time for the features that `settings` names."""
        return await self._change_site("PUT", build_path("sites", name, "limits"), settings)

    async def revoke_site(self, name: str) -> SiteChange:
        """Revoke a site's credential. Its seats come back when their lease ends."""
        return await self._change_site("DELETE", build_path("sites", name, "credential"))

    async def write_off_site(self, name: str, *, earlier: bool = False) -> SiteChange:
        """Free a lost site's seats now. If it still runs, it can use them until its lease ends.

        With `earlier`, free only the seats of the pools that were this site before. Seats whose
        vendor forbids write-offs are not freed.
        """
        from licraft.schema.sites import SiteWriteOff

        path = build_path("sites", name, "write-off")
        return await self._change_site("POST", path, SiteWriteOff(earlier))

    async def remove_site(self, name: str) -> SiteChange:
        """Remove a site that holds no seats."""
        return await self._change_site("DELETE", build_path("sites", name))

    async def join_parent(self, file: SiteFile) -> SiteChange:
        """Make this pool the site that `file` describes, or change how it reaches its parent."""
        return await self._change_site("PUT", "/v1/parent", file)

    async def leave_parent(self) -> SiteChange:
        """Stop granting seats at this site, and return each when its holder has finished."""
        return await self._change_site("DELETE", "/v1/parent")

    async def parent(self, index: int = 0) -> ParentView:
        """Return this site's connection to its parent pool, and its leased seats.

        Raises Denied with code `not_found` if the pool is not a site.
        """
        from licraft.schema.site_status import ParentView

        return await self._send_request("GET", with_log_index("/v1/parent", index), ParentView)

    async def _change_site(
        self, method: str, path: str, request: msgspec.Struct | None = None
    ) -> SiteChange:
        from licraft.schema.sites import SiteChange

        return await self._send_mutating_request(method, path, SiteChange, request)


class SiteMethods(MethodsBase):
    """The blocking versions of `AsyncSiteMethods`."""

    sites = make_blocking(AsyncSiteMethods.sites)
    site = make_blocking(AsyncSiteMethods.site)
    add_site = make_blocking(AsyncSiteMethods.add_site)
    set_site_limits = make_blocking(AsyncSiteMethods.set_site_limits)
    revoke_site = make_blocking(AsyncSiteMethods.revoke_site)
    write_off_site = make_blocking(AsyncSiteMethods.write_off_site)
    remove_site = make_blocking(AsyncSiteMethods.remove_site)
    join_parent = make_blocking(AsyncSiteMethods.join_parent)
    leave_parent = make_blocking(AsyncSiteMethods.leave_parent)
    parent = make_blocking(AsyncSiteMethods.parent)
