"""The monitoring, admin and booking methods of `AsyncClient` and `Client`.

Each method wraps one endpoint of the HTTP API. `AsyncAdminMethods` defines it as a coroutine
function, and `make_blocking` derives the synchronous version for `Client`.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from licraft.client._api_paths import build_path, with_log_index, with_query
from licraft.client._blocking import make_blocking
from licraft.client._typing import (
    BookingView,
    OfflineView,
    ParentView,
    SiteChange,
    SiteFile,
    SiteList,
    SiteSettings,
    SiteView,
)
from licraft.client._typing import OfflineSeat as OfflineSeat  # Re-exported for `get_type_hints`.
from licraft.client.license_terms import encode_options
from licraft.errors import ClientError, InvalidRequest, NotAuthorized
from licraft.schema.administrators import (
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.schema.audit import AuditView
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationList, ClientInfo
from licraft.schema.config_reload import ReloadReport
from licraft.schema.events import EventList, PoolEvent
from licraft.schema.features import (
    AllocationsRequest,
    BorrowingRequest,
    DistributionRequest,
    FeatureList,
    FeatureView,
)
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.schema.history import History
from licraft.schema.ldap_groups import LdapGroupList, LdapMemberList, LdapSyncRequest
from licraft.schema.licenses import (
    CodeRequest,
    Installed,
    LicenseDocument,
    LicensePreview,
    RollbackPreview,
    RollbackRequest,
)
from licraft.schema.named_users import NamedUserChange, NamedUserRequest, NamedUsersView
from licraft.schema.policies import (
    PolicyDocument,
    PolicyInstalled,
    PolicyPreview,
    PolicyRequest,
    RuleList,
)
from licraft.schema.pool import ConnectionFile, PoolSettings, PoolView, SavedPool, SavedUsage, Topic
from licraft.schema.queue import QueueList
from licraft.schema.release_own_seats import OwnSeat as OwnSeat  # Re-exported for `get_type_hints`.
from licraft.schema.release_requests import Ask, AskList, AskRequest
from licraft.schema.servers import (
    ClockAnswer,
    LeaderAnswer,
    LeaderRequest,
    ServerAnswer,
    ServerRequest,
)
from licraft.schema.servers import PriorityAnswer as PriorityAnswer  # For `get_type_hints`.

T = TypeVar("T")

_LDAP_KEY = re.compile(r"""(?m)^(?![ \t]*#).*\bldap["']?[ \t]*:""")
"""Finds an LDAP group in a policy. Clients do not have the policy parser."""


class AsyncAdminMethods(ABC):
    """The methods of `AsyncClient` that inspect and administer the pool.

    Methods that change the pool require the admin token, except for the booking methods. `audit`
    and `preview_license` require the admin token too.

    To read your own write, pass the `index` that a change returned to a method that takes an
    `index`. The server then responds only after it has applied the Raft log up to that index.
    """

    info: ClientInfo
    _explicit_client_id: str | None
    """The `client_id` that the application set in order to share seats; None if the ID is
    random.
    """

    @abstractmethod
    async def _send_request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        content: bytes | None = None,
        *,
        changes: bool = False,
        is_slow: bool = False,
        content_type: str = "application/json",
    ) -> T:
        """Send a request to the pool and decode the response.

        Set `changes` if the request may modify the pool, and `is_slow` if the server may read an
        LDAP directory or download a file before it responds, which can take minutes.
        """

    @abstractmethod
    def _stream_events(self, path: str) -> AsyncIterator[PoolEvent]:
        """Stream the events at `path`, failing over from one server to the next."""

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

    async def authorizations(
        self,
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        limit: int = 0,
        search: str | None = None,
        start: str | None = None,
        *,
        sites: bool = False,
    ) -> AuthorizationList:
        """List the pool's online checkouts and their holders, optionally filtered.

        `limit` sets the page size; the oldest checkouts come first. To get the next page, pass the
        `next` field of the result as `start`; pages overlap. `search` matches part of a user, host
        or application name. With `sites`, a parent pool includes its sites, and names those that
        are `unreached`.
        """
        filters = {"feature": feature, "user": user, "server": server, "search": search}
        filters["from"] = start
        filters["sites"] = "true" if sites else None
        path = with_query("/v1/authorizations", limit=str(limit) if limit else None, **filters)
        return await self._send_request("GET", path, AuthorizationList)

    async def check(
        self,
        feature: str,
        count: int = 1,
        version: str | None = None,
        user: str | None = None,
        host: str | None = None,
        display: str | None = None,
        options: Mapping[str, str] | None = None,
    ) -> Check:
        """Test whether the pool would grant a checkout now, without checking out a seat.

        If the checkout would be denied, the result's `reason`, `detail` and `holders` explain why.
        `user` and `host` default to this client's values. `display` defaults to this client's value
        only if `host` is this machine.

        The result's `granted` says whether it would succeed.
        """
        info = self.info
        if display is None and host in (None, info.host):
            display = info.display or None
        path = partial(
            with_query,
            build_path("features", feature, "check"),
            count=str(count),
            version=version,
            options="\n".join(encode_options(options)) or None,
            user=info.user if user is None else user,
            host=info.host if host is None else host,
            project=info.project or None,
        )
        newer = {
            "app": info.app or None,
            "display": display or None,
            "id": self._explicit_client_id,
        }
        try:
            return await self._send_request("GET", path(**newer), Check)
        except InvalidRequest as error:
            if error.field not in newer:
                raise
        # Older servers reject these three parameters.
        return await self._send_request("GET", path(), Check)

    async def ask(self, checkout: str, note: str = "") -> Ask:
        """Ask the holder of a checkout to release its seats, on behalf of this client's user."""
        request = AskRequest(checkout, (self.info.user or "somebody")[:64], note)
        return await self._send_mutating_request("POST", "/v1/asks", Ask, request)

    async def asks(
        self, feature: str | None = None, user: str | None = None, *, sites: bool = False
    ) -> list[Ask]:
        """List recent release requests, in which one user asked another to give up seats.

        The list covers the last 10 minutes, or one TTL if that is longer, newest first. `user`
        filters by the holder who was asked. With `sites`, a parent pool includes its sites.
        """
        path = with_query("/v1/asks", feature=feature, user=user, sites="true" if sites else None)
        return (await self._send_request("GET", path, AskList)).asks

    async def denials(self, feature: str | None = None, user: str | None = None) -> list[PoolEvent]:
        """List the checkout requests that the pool recently denied, newest first.

        Each entry has a `reason`.
        """
        path = with_query("/v1/denials", feature=feature, user=user)
        return (await self._send_request("GET", path, EventList)).events

    async def queue(
        self,
        feature: str | None = None,
        id: str | None = None,
        limit: int | None = None,
        *,
        sites: bool = False,
    ) -> QueueList:
        """List the requests that are waiting for seats, in the order of each feature's queue.

        To list only one client's requests, pass its client ID as `id`. The IDs appear in the
        result's `waiting` list. `limit` is the maximum number of entries (default: 1,000).
        With `sites` and no `id`, a parent pool includes its sites.

        Each entry has its position, `place`, and a `reason`. The result's `usual` maps each feature
        to its recent median wait in seconds.
        """
        maximum = None if limit is None else str(limit)
        path = with_query(
            "/v1/queue", feature=feature, id=id, limit=maximum, sites="true" if sites else None
        )
        return await self._send_request("GET", path, QueueList)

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

        If `alone` is true, the license codes of all other vendors are removed. A file without a
        usable code needs `force`. Raises LicenseError with code `stale_sequence` or
        `invalid_license`.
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

    async def policy(self, index: int = 0) -> PolicyDocument:
        """Return the installed policy (the feature access rules). Its `number` is 0 if there is
        none.
        """
        return await self._send_request("GET", with_log_index("/v1/policy", index), PolicyDocument)

    async def rules(self, feature: str) -> RuleList:
        """Return the policy rules that apply to a feature, and the seats that they reserve.

        The result has the first 100 rules. Each has its `line` number, its `text`, the checked-out
        seats that count toward it (`held`), and the unused seats that it reserves (`idle`).
        """
        return await self._send_request("GET", build_path("features", feature, "rules"), RuleList)

    async def install_policy(self, text: str, *, anyway: bool = False) -> PolicyInstalled:
        """Install a policy on the pool.

        Set `anyway` to install it despite warnings about likely mistakes. Raises InvalidRequest,
        which names the offending line.
        """
        request = PolicyRequest(text, anyway)
        is_slow = bool(_LDAP_KEY.search(text))
        return await self._send_mutating_request(
            "PUT", "/v1/policy", PolicyInstalled, request, is_slow=is_slow
        )

    async def preview_policy(self, text: str) -> PolicyPreview:
        """Return a policy's likely mistakes, and the current holders that each rule would deny."""
        request = PolicyRequest(text)
        is_slow = bool(_LDAP_KEY.search(text))
        return await self._send_mutating_request(
            "POST", "/v1/policy/preview", PolicyPreview, request, is_slow=is_slow
        )

    async def ldap_groups(self) -> LdapGroupList:
        """Return the policy's LDAP groups, with their sizes and last synchronization."""
        return await self._send_request("GET", "/v1/policy/groups", LdapGroupList)

    async def ldap_members(self) -> dict[str, list[str]]:
        """Return the user names in each LDAP group of the policy. Requires the admin token."""
        found = await self._send_request("GET", "/v1/policy/groups/members", LdapMemberList)
        return found.members

    async def sync_ldap_groups(
        self, *, accept: Iterable[str] = (), retry_password: bool = False
    ) -> LdapGroupList:
        """Synchronize the policy's LDAP groups now.

        `accept` names the groups whose removals are applied even if they look suspicious.
        `retry_password` sends a password that the directory has rejected once more. Raises
        InvalidRequest if the directory cannot be read.

        The timeout is 60 times `read_timeout_s`, as it is for previewing or installing a policy
        that has LDAP groups.
        """
        groups = [accept] if isinstance(accept, str) else list(accept)
        request = LdapSyncRequest(groups, retry_password)
        return await self._send_mutating_request(
            "POST", "/v1/policy/groups/sync", LdapGroupList, request, is_slow=True
        )

    async def connection_file(self) -> ConnectionFile:
        """Return the file that connects a desktop to this pool. It includes the client token."""
        return await self._send_request("GET", "/v1/connection", ConnectionFile)

    async def saved(self) -> SavedPool:
        """Return a backup of the pool's state. The license file and the policy are not included.

        For a complete backup, use `licraft pool save`.
        """
        return await self._send_request("GET", "/v1/saved", SavedPool)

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
        request = CodeRequest(code, _seat_distribution_to_json(distribution), threshold)
        return await self._send_mutating_request("POST", "/v1/license/codes", Installed, request)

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
        )
        return await self._send_mutating_request("PUT", "/v1/pool", PoolView, request)

    async def administrators(self) -> list[AdministratorView]:
        """List the administrators who have personal access tokens."""
        return (
            await self._send_request("GET", "/v1/administrators", AdministratorList)
        ).administrators

    async def add_administrator(self, name: str, role: str) -> AdministratorToken:
        """Create a personal access token for an administrator.

        `role` is `reads` for read-only access, or `administers` to allow changes too.
        """
        request = AdministratorRequest(name, role)
        return await self._send_mutating_request(
            "POST", "/v1/administrators", AdministratorToken, request
        )

    async def remove_administrator(self, name: str) -> None:
        """Revoke an administrator's personal access token."""
        await self._send_mutating_request("DELETE", build_path("administrators", name), type(None))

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

    async def sites(self, index: int = 0) -> SiteList:
        """List the sites that lease seats from this pool, and what cannot be used at sites."""
        from licraft.schema.site_status import SiteList

        return await self._send_request("GET", with_log_index("/v1/sites", index), SiteList)

    async def site(self, name: str, index: int = 0) -> SiteView:
        """Return the state, seats and limits of one of this pool's sites."""
        from licraft.schema.site_status import SiteView

        path = with_log_index(build_path("sites", name), index)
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

    async def _route(
        self,
        call: Callable[[], Awaitable[T]],
        features: Collection[str] = (),
        is_there: Callable[[], Awaitable[bool]] | None = None,
    ) -> T:
        """Run `call` at one of several pools: the first that serves it, and where `is_there`."""
        return await call()

    def _may_list_parent(self) -> bool:
        """Return whether the client knows servers of a site, and others besides."""
        return False

    async def _change_site(
        self, method: str, path: str, request: msgspec.Struct | None = None
    ) -> SiteChange:
        from licraft.schema.sites import SiteChange

        return await self._send_mutating_request(method, path, SiteChange, request)

    async def lead(self, server: str) -> LeaderAnswer:
        """Transfer leadership to `server`, and wait until it is the leader."""
        return await self._send_mutating_request(
            "POST", "/v1/leader", LeaderAnswer, LeaderRequest(server)
        )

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

    async def distribute(
        self, feature: str, distribution: str | Mapping[str, int] | None
    ) -> FeatureView:
        """Set how many seats of a feature each server should have.

        `distribution` is "alpha:10^beta:20" or a mapping. Unused seats move immediately. Seats in
        use move when they are checked in, and `to_give` in the result counts them. With None, all
        seats stay where they are. Raises Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        request = DistributionRequest(_seat_distribution_to_json(distribution))
        path = build_path("features", feature, "distribution")
        return await self._send_mutating_request("PUT", path, FeatureView, request)

    async def add_allocations(self, feature: str, count: int, to: str | None = None) -> FeatureView:
        """Put `count` more licensed seats of a feature in service, so that they can be granted.

        A negative `count` takes seats out of service. `to` is the server that gains or loses the
        seats. Without it, added seats go to the free pool, and retired seats may come from any
        server. Raises Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        path = build_path("features", feature, "allocations")
        return await self._send_mutating_request(
            "POST", path, FeatureView, AllocationsRequest(count, to)
        )

    async def set_borrowing(
        self,
        feature: str,
        server: str | None = None,
        *,
        enabled: bool | UnsetType | None = UNSET,
        threshold: float | UnsetType | None = UNSET,
        floor: int | UnsetType | None = UNSET,
        cap: int | UnsetType | None = UNSET,
    ) -> FeatureView:
        """Set the limits for borrowing a feature's seats between servers, on `server` or on all.

        An omitted argument is left unchanged, and None restores the default. A server borrows when
        the fraction of its seats in use exceeds `threshold`, such as 0.8. Borrowing never leaves a
        server with fewer than `floor` seats or raises it above `cap` seats.
        """
        request = BorrowingRequest(enabled, threshold, server, floor, cap)
        path = build_path("features", feature, "borrowing")
        return await self._send_mutating_request("PUT", path, FeatureView, request)

    async def offline(self) -> list[OfflineView]:
        """List all offline checkouts in the pool, sorted by expiry, earliest first."""
        from licraft.schema.offline import OfflineList

        return (await self._send_request("GET", "/v1/offline", OfflineList)).seats

    async def write_off(self, id: str) -> None:
        """Free the seats of an offline checkout whose machine was lost.

        The pool can grant the seats again, although that machine can still use them until they
        expire. Raises Denied with code `not_found` if there is no offline checkout with this ID,
        and NotLicensed if the vendor forbids write-offs.
        """
        await self._send_mutating_request("DELETE", build_path("offline", id), type(None))

    async def book(
        self,
        job: str,
        features: Mapping[str, int],
        seconds: float = 86_400.0,
        begins: datetime | None = None,
        wait: float = 0.0,
        user: str | None = None,
    ) -> BookingView:
        """Reserve seats in advance for a batch job, such as {"cad": 2, "sim": 1}.

        Either all the seats are booked or none. The job's processes use the booked seats if
        LICRAFT_BOOKING is set to `job`. The booking lasts for `seconds` from `begins`. Pass `user`
        if the job runs as a different user than this client. Idempotent. Raises the same errors as
        `checkout`.

        `begins` is a `datetime`, and defaults to now. If the call is interrupted, the seats may
        still have been booked, so either retry or call `end_booking`.
        """
        from licraft.client.booking import book

        call = partial(
            book,
            self._send_mutating_request,
            job,
            features,
            seconds,
            begins,
            wait,
            self._client_info_for_user(user),
        )
        return await self._route(call, features)

    async def change_booking(
        self,
        job: str,
        features: Mapping[str, int] | None = None,
        until: datetime | None = None,
        wait: float = 0.0,
        user: str | None = None,
    ) -> BookingView:
        """Change the seat counts of a job's booking, such as {"cad": 3}, or its end time `until`.

        A count of 0 removes a feature, and features that are not listed stay unchanged. Idempotent.
        Raises Denied with code `not_found` if the job has no booking, and the same errors as
        `checkout`.
        """
        from licraft.client.booking import change_booking

        call = partial(
            change_booking,
            self._send_mutating_request,
            job,
            features or {},
            until,
            wait,
            self._client_info_for_user(user),
        )
        return await self._route(call, (), partial(self._has_booking, job))

    async def bookings(self) -> list[BookingView]:
        """List all bookings, sorted by end time, earliest first."""
        from licraft.schema.bookings import BookingList

        return (await self._send_request("GET", "/v1/bookings", BookingList)).bookings

    async def end_booking(self, job: str, user: str | None = None) -> None:
        """End a job's booking and free its seats. Running processes keep the seats that they hold.

        Idempotent. Requires the admin token unless the booking is for `user`, which defaults to
        this client's.
        """
        try:
            await self._route(
                partial(self._end_booking, job, user), (), partial(self._has_booking, job)
            )
        except ClientError as error:
            if error.code != "not_found" or error.server:
                raise

    async def _has_booking(self, job: str) -> bool:
        return any(each.id == job for each in await self.bookings())

    async def _end_booking(self, job: str, user: str | None) -> None:
        from licraft.client.booking import retry_if_outcome_unknown
        from licraft.schema.bookings import BookingEnd

        end = BookingEnd(self._client_info_for_user(user))
        try:
            path = build_path("bookings", job, "end")
            await retry_if_outcome_unknown(
                lambda: self._send_mutating_request("POST", path, type(None), end)
            )
        except NotAuthorized as refused:
            try:
                await self._send_mutating_request("DELETE", build_path("bookings", job), type(None))
            except NotAuthorized:
                raise refused from None

    def _client_info_for_user(self, user: str | None) -> ClientInfo:
        return self.info if user is None else msgspec.structs.replace(self.info, user=user)

    async def serve_first(self, id: str) -> None:
        """Move a waiting client to the front of the queue for as long as it keeps waiting.

        `id` is a client ID as listed by `queue`. Raises Denied with code `not_found` if no client
        with this ID is waiting.
        """
        await self._send_mutating_request("POST", build_path("queue", id, "first"), type(None))

    async def remove(self, id: str) -> None:
        """Revoke a checkout. The holder loses the seats, and they become available to others.

        The holder finds out at its next heartbeat.
        """
        await self._send_mutating_request("DELETE", build_path("authorizations", id), type(None))

    async def _send_mutating_request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        request: msgspec.Struct | None = None,
        *,
        is_slow: bool = False,
    ) -> T:
        content = None if request is None else msgspec.json.encode(request)
        return await self._send_request(
            method, path, body_type, content, changes=True, is_slow=is_slow
        )


class AdminMethods(ABC):
    """The methods of `Client` that inspect and administer the pool.

    These are the blocking versions of the methods of `AsyncAdminMethods`.
    """

    @abstractmethod
    def _run_blocking(self, work: Callable[[AsyncAdminMethods], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the underlying `AsyncClient`, and wait for the result."""

    pool = make_blocking(AsyncAdminMethods.pool)
    features = make_blocking(AsyncAdminMethods.features)
    feature = make_blocking(AsyncAdminMethods.feature)
    authorizations = make_blocking(AsyncAdminMethods.authorizations)
    check = make_blocking(AsyncAdminMethods.check)
    ask = make_blocking(AsyncAdminMethods.ask)
    asks = make_blocking(AsyncAdminMethods.asks)
    denials = make_blocking(AsyncAdminMethods.denials)
    queue = make_blocking(AsyncAdminMethods.queue)
    history = make_blocking(AsyncAdminMethods.history)
    audit = make_blocking(AsyncAdminMethods.audit)
    license = make_blocking(AsyncAdminMethods.license)
    preview_license = make_blocking(AsyncAdminMethods.preview_license)
    preview_license_rollback = make_blocking(AsyncAdminMethods.preview_license_rollback)
    roll_back_license = make_blocking(AsyncAdminMethods.roll_back_license)
    add_codes = make_blocking(AsyncAdminMethods.add_codes)
    install_license = make_blocking(AsyncAdminMethods.install_license)
    policy = make_blocking(AsyncAdminMethods.policy)
    rules = make_blocking(AsyncAdminMethods.rules)
    install_policy = make_blocking(AsyncAdminMethods.install_policy)
    preview_policy = make_blocking(AsyncAdminMethods.preview_policy)
    ldap_groups = make_blocking(AsyncAdminMethods.ldap_groups)
    ldap_members = make_blocking(AsyncAdminMethods.ldap_members)
    sync_ldap_groups = make_blocking(AsyncAdminMethods.sync_ldap_groups)
    connection_file = make_blocking(AsyncAdminMethods.connection_file)
    saved = make_blocking(AsyncAdminMethods.saved)
    restore = make_blocking(AsyncAdminMethods.restore)
    restore_usage = make_blocking(AsyncAdminMethods.restore_usage)
    add_code = make_blocking(AsyncAdminMethods.add_code)
    set_clock = make_blocking(AsyncAdminMethods.set_clock)
    set_pool = make_blocking(AsyncAdminMethods.set_pool)
    administrators = make_blocking(AsyncAdminMethods.administrators)
    add_administrator = make_blocking(AsyncAdminMethods.add_administrator)
    remove_administrator = make_blocking(AsyncAdminMethods.remove_administrator)
    named_users = make_blocking(AsyncAdminMethods.named_users)
    add_named_user = make_blocking(AsyncAdminMethods.add_named_user)
    remove_named_user = make_blocking(AsyncAdminMethods.remove_named_user)
    sites = make_blocking(AsyncAdminMethods.sites)
    site = make_blocking(AsyncAdminMethods.site)
    add_site = make_blocking(AsyncAdminMethods.add_site)
    set_site_limits = make_blocking(AsyncAdminMethods.set_site_limits)
    revoke_site = make_blocking(AsyncAdminMethods.revoke_site)
    write_off_site = make_blocking(AsyncAdminMethods.write_off_site)
    remove_site = make_blocking(AsyncAdminMethods.remove_site)
    join_parent = make_blocking(AsyncAdminMethods.join_parent)
    leave_parent = make_blocking(AsyncAdminMethods.leave_parent)
    parent = make_blocking(AsyncAdminMethods.parent)
    lead = make_blocking(AsyncAdminMethods.lead)
    add_server = make_blocking(AsyncAdminMethods.add_server)
    remove_server = make_blocking(AsyncAdminMethods.remove_server)
    reload_server = make_blocking(AsyncAdminMethods.reload_server)
    drain_server = make_blocking(AsyncAdminMethods.drain_server)
    undrain_server = make_blocking(AsyncAdminMethods.undrain_server)
    distribute = make_blocking(AsyncAdminMethods.distribute)
    add_allocations = make_blocking(AsyncAdminMethods.add_allocations)
    set_borrowing = make_blocking(AsyncAdminMethods.set_borrowing)
    offline = make_blocking(AsyncAdminMethods.offline)
    write_off = make_blocking(AsyncAdminMethods.write_off)
    book = make_blocking(AsyncAdminMethods.book)
    change_booking = make_blocking(AsyncAdminMethods.change_booking)
    bookings = make_blocking(AsyncAdminMethods.bookings)
    end_booking = make_blocking(AsyncAdminMethods.end_booking)
    serve_first = make_blocking(AsyncAdminMethods.serve_first)
    remove = make_blocking(AsyncAdminMethods.remove)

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

        async def following(client: AsyncAdminMethods) -> PoolEvent:
            nonlocal stream
            stream = stream or client.events(kinds, feature, user, server, last)
            return await stream.__anext__()

        async def over(client: AsyncAdminMethods) -> None:
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

        try:
            while True:
                yield self._run_blocking(following)
        finally:
            with suppress(ClientError):
                self._run_blocking(over)


def _seat_distribution_to_json(
    distribution: str | Mapping[str, int] | None,
) -> str | dict[str, int] | None:
    return dict(distribution) if isinstance(distribution, Mapping) else distribution


# Names that earlier releases exported.
AsyncPoolCalls = AsyncAdminMethods
PoolCalls = AdminMethods
