"""A subprocess that reads a JSON request, sends it through Apprise, and prints a JSON result.

Apprise runs in its own process because it is slow to import, logs secret URLs, and reports only
success or failure. In this process it cannot write to the server's log, and a transport adapter can
capture the HTTP response.
"""

import json
import logging
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, cast

import requests
from apprise import AppriseAsset, NotifyFormat, NotifyType
from requests.adapters import HTTPAdapter

from licraft.system.notifications.messages import DeliveryError, describe_error
from licraft.system.notifications.network_helpers import MAX_RESPONSE_BYTES, TIMEOUT_S, tls_context
from licraft.util.outgoing_proxy import ProxyUrl

_PLACEHOLDER = "unused"
"""A dummy for the tokens from which Apprise builds URLs. `_CapturingAdapter` sets the real URL."""

_PLUGINS: dict[str, tuple[str, dict[str, Any]]] = {
    "slack": (
        "slack.NotifySlack",
        {
            "token_a": _PLACEHOLDER,
            "token_b": _PLACEHOLDER,
            "token_c": _PLACEHOLDER,
            "include_footer": False,
        },
    ),
    "teams": (
        "workflows.NotifyWorkflows",
        {"host": "invalid", "workflow": _PLACEHOLDER, "signature": _PLACEHOLDER},
    ),
    "mattermost": ("mattermost.NotifyMattermost", {"host": "invalid", "token": _PLACEHOLDER}),
    "pagerduty": ("pagerduty.NotifyPagerDuty", {"apikey": _PLACEHOLDER}),
}


class _CapturingAdapter(HTTPAdapter):
    """A `requests` transport adapter that records the HTTP result of Apprise's request.

    It also directs the request to the URL that the administrator configured.
    """

    def __init__(self, job: dict[str, Any]) -> None:
        super().__init__()
        self._url = job["url"]
        self._headers = job["headers"]
        self._proxies = {"all": job["proxy"]} if job["proxy"] else {}
        self._is_slack = job["service"] == "slack"
        self._context = tls_context(Path(job["ca_file"]) if job["ca_file"] else None)
        self.result: dict[str, Any] = {"error": "Apprise sent no request"}

    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        """Make the connection trust the same CAs as licraft's other notification channels."""
        host, pool = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {**pool, "ssl_context": self._context}

    def proxy_headers(self, proxy: str) -> dict[str, str]:
        """Return the proxy's login as the other channels send it. requests allows only Latin-1."""
        return ProxyUrl.parse(proxy).headers

    def send(self, request: requests.PreparedRequest, *_: Any, **__: Any) -> requests.Response:
        """Send Apprise's request to the configured URL, through the proxy if it has one."""
        request.url = self._url
        request.headers.pop("Authorization", None)  # The Events API needs no API key.
        request.headers.update(self._headers)
        if self._is_slack:
            _add_slack_preview(request)
        try:
            response = super().send(request, timeout=TIMEOUT_S, proxies=self._proxies)
            body = response.content[:MAX_RESPONSE_BYTES].decode(errors="replace")
        except requests.RequestException as error:
            self.result = {"error": describe_error(_root_cause(error))}
            raise
        retry_after = response.headers.get("Retry-After", "")[:100]
        self.result = {"status": response.status_code, "body": body, "retry_after": retry_after}
        return response


def _add_slack_preview(request: requests.PreparedRequest) -> None:
    """Give each attachment a `fallback`, without which a push notification has no text."""
    message = json.loads(cast("str | bytes", request.body))
    for attachment in message.get("attachments", ()):
        attachment.setdefault("fallback", attachment.get("text", ""))
    request.prepare_body(json.dumps(message).encode(), None)


def _root_cause(error: BaseException) -> BaseException:
    while (cause := error.__cause__ or error.__context__) is not None:
        error = cause
    return error


def _send_with_apprise(job: dict[str, Any]) -> dict[str, Any]:
    adapter = _CapturingAdapter(job)
    # Apprise creates its own sessions. The patch is safe: this process sends one message.
    requests.Session.get_adapter = lambda *_, **__: adapter  # type: ignore[method-assign]
    path, options = _PLUGINS[job["service"]]
    module, name = path.split(".")
    plugin = getattr(import_module(f"apprise.plugins.{module}"), name)(
        asset=AppriseAsset(app_id="licraft"),
        include_image=False,
        redirect=False,
        **options,
        **job["options"],
    )
    # The body is ready for the service, so Apprise must not convert it.
    is_sent = plugin.notify(
        body=job["body"],
        notify_type=NotifyType(job["type"]),
        body_format=NotifyFormat.TEXT,
        body_passthrough=True,
    )
    return {"sent": is_sent, **adapter.result}


def main() -> None:
    """Send the request read from standard input. Print the result as the last line of stderr."""
    logging.disable()
    try:
        result = _send_with_apprise(json.load(sys.stdin))
    except DeliveryError as error:
        result = {"error": str(error)}
    except Exception as error:  # noqa: BLE001  # Its text could quote a secret.
        result = {"error": f"Apprise failed with {type(error).__name__}"}
    print(f"\n{json.dumps(result)}", file=sys.stderr)


if __name__ == "__main__":
    main()
