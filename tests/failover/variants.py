"""Worlds that differ from the plain one in their transport, policy, license, seats or IDs."""

import asyncio
import ssl

from failover.sockets import LATENCY_S
from failover.world import World
from licraft.client.network.connecting import TLS_TIMEOUT_FACTOR
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, SiteLink


class HttpsWorld(World):
    """A connection needs a TLS handshake, which a frozen server cannot complete.

    Its kernel still accepts the TCP connection, so the client waits for the longer timeout.
    """

    scheme = "https"
    _context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Saves loading the system's CAs.

    def get_client_options(self):
        return {"verify": self._context}

    async def connect(self, resolver, url, context, within_s, proxy=None):
        assert context is not None, f"{url} is not encrypted"
        deadline_s = self.now() + within_s * (1 + TLS_TIMEOUT_FACTOR)
        link = await super().connect(resolver, url, context, within_s, proxy)
        try:
            async with asyncio.timeout_at(deadline_s):
                for _ in range(2):
                    await link.transmit()
                    await link.peer.awake()
                    await asyncio.sleep(LATENCY_S)
        except TimeoutError:
            raise TimeoutError("no encrypted connection in time") from None
        if link.peer.gone.done():
            raise ConnectionResetError(104, "")
        return link


class LimitedWorld(World):
    """Each user may have one seat of a feature. Waiters wait for that limit, and not for a seat."""

    def start_waiter(self, path, first, holder):
        return self.start_app(path, first, user=holder.user)

    async def install_license(self, features, contested):
        features = features | dict.fromkeys(contested, 6)
        await self.pool.install(features)
        rules = "".join(f"- {{limit: {name}, for: everyone, each: 1}}\n" for name in features)
        handlers = self.pool.server(self.pool.leader).admin.change_handlers
        installed = await handlers.install_policy(PolicyRequest(f"number: 1\nrules:\n{rules}"))
        assert not isinstance(installed, Problem), installed


class SharedWorld(World):
    """Each application is two clients of one user, which share a seat. Both must be served."""

    def start_app(self, path, first, *, is_pinned=False, user=""):
        app = super().start_app(path, first, is_pinned=is_pinned, user=user)
        app.add_client(self.list_urls(path, first if is_pinned else first + 1, is_pinned))
        return app

    async def install_license(self, features, contested):
        await self.pool.install(features | dict.fromkeys(contested, 1), options={"share": "user"})


class OwnIdWorld(World):
    """Each application supplies the ID of its request, which all servers therefore get."""

    def start_app(self, path, first, *, is_pinned=False, user=""):
        app = super().start_app(path, first, is_pinned=is_pinned, user=user)
        app.request_id = app.name.replace(" ", "-")
        return app


class SiteWorld(World):
    """The pool is a site, which leases seats on demand from a parent that never fails."""

    async def install_license(self, features, contested):
        parent = InProcessPool(1, tick_s=self.pool.tick_s)
        await self.exit_stack.enter_async_context(parent)
        await parent.install(features | dict.fromkeys(contested, 1))
        await SiteLink(parent).connect(self.pool, "lyon")


VARIANTS = {
    "plain": World,
    "https": HttpsWorld,
    "limit": LimitedWorld,
    "shared": SharedWorld,
    "site": SiteWorld,
    "own_id": OwnIdWorld,
}
