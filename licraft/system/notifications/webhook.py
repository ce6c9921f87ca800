"""The notification channel that posts JSON to a webhook.

Requests are signed as specified by Standard Webhooks (standardwebhooks.com).
"""

import hmac
import json
import re
import time
from base64 import b64decode, b64encode
from dataclasses import asdict, dataclass, field
from pathlib import Path

from licraft.system.notifications.messages import DeliveryError, NotificationMessage
from licraft.system.notifications.network_helpers import Secret, WebhookEndpoint, read_secret
from licraft.system.web_requests import WebRequestError, send_request

_MAX_CHAT_TEXT = 4000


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
        try:
            response = send_request(endpoint.url, endpoint.route, self.ca_file, headers, body=body)
        except WebRequestError as error:
            raise endpoint.connection_error(str(error)) from None
        if not 200 <= response.status < 300:
            text = response.body.decode(errors="replace")
            raise endpoint.response_error(response.status, text, response.retry_after)

    def _make_signature_headers(self, message_id: str, body: bytes) -> dict[str, str]:
        # Dots separate the signed parts, so the ID must have none.
        id = re.sub(r"[^A-Za-z0-9-]", "_", message_id)
        now = str(int(time.time()))
        headers = {"Webhook-Id": id, "Webhook-Timestamp": now}
        if self.secret_file is not None:
            secret = read_secret(self.secret_file, "secret_file")
            try:
                key = b64decode(secret.removeprefix("whsec_"))
            except ValueError:
                raise DeliveryError("`secret_file`: the secret is not Base64") from None
            signature = hmac.digest(key, f"{id}.{now}.".encode() + body, "sha256")
            headers["Webhook-Signature"] = f"v1,{b64encode(signature).decode()}"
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
