"""The network link between two in-process pools, one of which is a site of the other."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from urllib.parse import urlsplit

import msgspec

from licraft.errors import LicraftError, ProposalError
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteFile, SiteLimitsBody, SiteMessage, SiteReply, SiteSettings
from licraft.server.sites.uplink.parent_client import ParentError
from licraft.testing.pool import InProcessPool

_CONNECT_TIMEOUT_S = 3.0


@dataclass
class SiteLink:
    """Carries a site's requests to the servers of `parent`, with a delay in each direction.

    While the link `is_cut`, requests and responses are lost. While it `loses_responses`, the parent
    still handles the requests. `sent` is called with the path and body of each request, so that a
    test can repeat it later with `deliver`.
    """

    parent: InProcessPool
    delay_s: float = 0.05
    is_cut: bool = False
    sent: Callable[[str, bytes], None] = lambda *_: None
    file: SiteFile | None = None
    loses_responses: bool = field(default=False, kw_only=True)
    _serving: set[asyncio.Task[tuple[int, bytes]]] = field(default_factory=set)

    async def connect(
        self, site: InProcessPool, name: str, defaults: SiteLimitsBody | None = None
    ) -> SiteLink:
        """Add the site `name` to the parent, let `site` join it, and wait for its first lease."""
        admin = self.parent.server(self.parent.leader).admin
        file = await admin.sites.add(name, SiteSettings(defaults))
        if isinstance(file, Problem):
            raise LicraftError(f"{file.code}: {file.detail}")
        self.file = file
        site.parent_link = self
        joined = await site.server(site.leader).admin.sites.join(file)
        if isinstance(joined, Problem):
            raise LicraftError(f"{joined.code}: {joined.detail}")
        await site.until(lambda: all(site.server(n).state.license.sequence for n in site.running))
        return self

    async def post(self, url: str, path: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Send a request, as `ParentTransport` does."""
        self.sent(path, body)
        server = (urlsplit(url).hostname or "").removesuffix(".invalid")
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S if self.is_cut else timeout_s):
                await self._cross()
                serving = asyncio.ensure_future(self.deliver(server, path, body))
                self._serving.add(serving)
                serving.add_done_callback(self._serving.discard)
                response = await asyncio.shield(serving)
                await self._cross()
        except TimeoutError:
            raise ParentError("no response in time") from None
        if not response[0] or self.loses_responses:
            raise ParentError("cannot connect")
        return response

    async def _cross(self) -> None:
        await asyncio.sleep(self.delay_s)
        if self.is_cut:
            await asyncio.Event().wait()

    async def deliver(self, name: str, path: str, body: bytes) -> tuple[int, bytes]:
        """Have the parent's server `name` handle a request. The status is 0 if it is not there."""
        if name not in self.parent.running:
            return 0, b""
        server = self.parent.server(name)
        await self.parent.engine(name).awake()
        handle: Callable[[SiteMessage], Awaitable[SiteReply | Problem]] = getattr(
            server.sites, f"serve_{path.rpartition('/')[2]}"
        )
        try:
            answer = await handle(msgspec.json.decode(body, type=SiteMessage))
        except ProposalError:
            return 0, b""
        if name not in self.parent.running or self.parent.server(name) is not server:
            return 0, b""
        server.flush_ledger()
        return answer.status if isinstance(answer, Problem) else 200, msgspec.json.encode(answer)

    async def close(self) -> None:
        """Do nothing, because there are no connections."""
