"""The notification channel that posts JSON to a webhook.

Requests are signed as specified by Standard Webhooks (standardwebhooks.com).
"""

import hmac
import json
import re
import time
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import cast
from urllib.error import HTTPError
from urllib.request import HTTPRedirectHandler, HTTPSHandler, Request, build_opener

from licraft.system.notifications.messages import DeliveryError, NotificationMessage, describe_error
from licraft.system.notifications.network_helpers import (
    MAX_RESPONSE_BYTES,
    TIMEOUT_S,
    Secret,
    WebhookEndpoint,
    read_secret,
    tls_context,
)
from licraft.system.outbound import RouteHandler, read_at_most

_MAX_CHAT_TEXT = 4000


class _NoRedirectHandler(HTTPRedirectHandler):
    """A handler that rejects redirects, which would turn the POST into a GET without a body."""

    def redirect_request(self, *_: object) -> None:
        """Treat the redirect as an error."""


@dataclass(frozen=True, slots=True)
class WebhookChannel:
    """A channel that posts each notification to a URL as JSON."""

    url: Secret = field(repr=False)
    secret_file: Path | None = None
    ca_file: Path | None = None

    def send(self, message: NotificationMessage) -> None:
        """Post a notification to the webhook as JSON. Raises DeliveryError."""
        endpoint = WebhookEndpoint.from_secret(self.url)
        body = _encode_webhook_body(message)
        headers = {"Content-Type": "application/json", **endpoint.headers()}
        headers |= self._make_signature_headers(message.id, body)
        handlers = [_NoRedirectHandler(), HTTPSHandler(context=tls_context(self.ca_file))]
        handlers.append(RouteHandler(endpoint.route, endpoint.url))
        try:
            request = Request(endpoint.url, body, headers, method="POST")
            build_opener(*handlers).open(request, timeout=TIMEOUT_S).close()
        except HTTPError as response:
            text = ""
            with response, suppress(OSError, HTTPException):
                text = read_at_most(cast("HTTPResponse", response), MAX_RESPONSE_BYTES).decode(
                    errors="replace"
                )
            retry_after = response.headers.get("Retry-After", "")
            raise endpoint.response_error(response.code, text, retry_after) from None
        except (OSError, HTTPException, ValueError) as error:
            raise endpoint.connection_error(describe_error(error)) from None

    def _make_signature_headers(self, message_id: str, body: bytes) -> dict[str, str]:
        # Dots separate the signed parts, so the ID must have none.
        id = re.sub(r"[^A-Za-z0-9-]", "_", message_id)
        now = str(int(time.time()))
        headers = {"webhook-id": id, "webhook-timestamp": now}
        if self.secret_file is not None:
            secret = read_secret(self.secret_file, "secret_file")
            try:
                key = b64decode(secret.removeprefix("whsec_"))
            except ValueError:
                raise DeliveryError("`secret_file`: the secret is not Base64") from None
            signature = hmac.digest(key, f"{id}.{now}.".encode() + body, "sha256")
            headers["webhook-signature"] = f"v1,{b64encode(signature).decode()}"
        return headers


def _encode_webhook_body(message: NotificationMessage) -> bytes:
    return json.dumps(
        {
            "type": "advice" if message.state == "advice" else f"trouble.{message.state}",
            "timestamp": max(alert.time for alert in message.alerts),
            "text": message.chat_text(_MAX_CHAT_TEXT),
            "data": {
                "pool": message.pool,
                "server": message.server,
                **({"url": message.link} if message.link else {}),
                "text": message.text,
                "alerts": [asdict(alert) for alert in message.alerts],
            },
        }
    ).encode()
