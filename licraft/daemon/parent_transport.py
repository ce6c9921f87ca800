"""A site's HTTP connections to its parent, made with the client library's transport."""

import ssl

from licraft.client.clock import boottime
from licraft.client.network.transport import NoResponse, Transport
from licraft.core.site_records.uplink import ParentConnection
from licraft.errors import ClientError
from licraft.server.sites.uplink.parent_client import ParentError
from licraft.util.outgoing_tls import create_outgoing_context

_CONNECT_TIMEOUT_S, _RECONNECT_TIMEOUT_S = 3.0, 10.0
"""The first attempt soon moves on from a dead server. The next allows for TLS over a slow link."""


class HttpParentTransport:
    """Reaches the parent directly, or through the site's proxy or that in LICRAFT_PROXY."""

    def __init__(self, connection: ParentConnection) -> None:
        """Raise ParentError if the CA certificates or the proxy cannot be used."""
        self._failed_urls: set[str] = set()
        context = None
        try:
            if connection.ca:
                context = create_outgoing_context(connection.ca, system_cas=False)
            proxy = connection.proxy or None
            self._transport = Transport(None, context, _CONNECT_TIMEOUT_S, boottime, proxy)
        except (ssl.SSLError, ValueError, TypeError, ClientError) as error:
            raise ParentError(f"the site file's CA or proxy is not valid: {error}") from None

    async def post(self, url: str, path: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Send a request, and return the status and body of the response. Raises ParentError."""
        connect_s = _RECONNECT_TIMEOUT_S if url in self._failed_urls else _CONNECT_TIMEOUT_S
        try:
            response = await self._transport.request(
                "POST", url, path, body, connect_timeout_s=connect_s, read_timeout_s=timeout_s
            )
        except (ClientError, ValueError) as error:
            raise _make_error(str(error)) from None
        if isinstance(response, NoResponse):
            self._failed_urls.add(url)
            raise _make_error(response.detail)
        self._failed_urls.discard(url)
        return response.status, response.body

    async def close(self) -> None:
        """Close all connections."""
        await self._transport.close()


def _make_error(detail: str) -> ParentError:
    """Replace the advice for a client, whose options do not affect a site's connection."""
    return ParentError(detail.replace("--ca or LICRAFT_CA", "`licraft site join --parent-ca`"))
