"""The Slack, Teams, Mattermost and PagerDuty channels, which send through `apprise_worker`."""

import json
import re
import sys
from dataclasses import dataclass, field, replace
from importlib import metadata
from pathlib import Path
from typing import Any, Literal

from licraft.system.notifications.command_channel import run_process
from licraft.system.notifications.messages import (
    TEST_CODE,
    DeliveryError,
    NotificationMessage,
    NotifiedAlert,
)
from licraft.system.notifications.network_helpers import (
    TIMEOUT_S,
    Secret,
    WebhookEndpoint,
    read_secret,
)
from licraft.util.python_process import python_command

PAGERDUTY_URL = "https://events.pagerduty.com/v2/enqueue"
_MIN_APPRISE = (2, 4)
"""Keep this in step with setup.cfg. Much older versions cannot resolve PagerDuty incidents."""
_MAX_CHAT_TEXT = 3000
_MAX_SUMMARY = 1024
_WORKER = python_command("licraft.system.notifications.apprise_worker", "-P")
_WORKER_TIMEOUT_S = 3 * TIMEOUT_S
_APPRISE_TYPES = {"critical": "failure", "warning": "warning", "info": "info"}
"""Apprise's notification type for each severity."""


@dataclass(frozen=True, slots=True)
class ChatChannel:
    """A channel that posts to an incoming webhook of Slack, Teams or Mattermost."""

    service: Literal["slack", "teams", "mattermost"]
    url: Secret = field(repr=False)
    ca_file: Path | None = None

    def send(self, message: NotificationMessage) -> None:
        """Post a notification to the chat service. Raises DeliveryError."""
        kind = "success" if message.is_resolved else _APPRISE_TYPES.get(message.severity, "warning")
        body = message.chat_text(_MAX_CHAT_TEXT)
        request = {"service": self.service, "type": kind, "body": body, "options": {}}
        _post_via_worker(self.url, self.ca_file, request)


@dataclass(frozen=True, slots=True)
class PagerDutyChannel:
    """A channel for PagerDuty's Events API v2. Each alert triggers and resolves its own
    incident.
    """

    key: Secret = field(repr=False)
    url: str = field(default=PAGERDUTY_URL, repr=False)
    ca_file: Path | None = None

    def send(self, message: NotificationMessage) -> None:
        """Trigger or resolve a PagerDuty incident for each alert. Raises DeliveryError."""
        for alert in message.alerts:
            if not message.is_resolved:
                self._send_event("trigger", message, alert)
            if message.is_resolved or alert.code == TEST_CODE:
                self._send_event("resolve", message, alert)

    def _send_event(self, action: str, message: NotificationMessage, alert: NotifiedAlert) -> None:
        key = read_secret(self.key, "key_file")
        if not re.fullmatch(r"[!-~]+", key):
            raise DeliveryError("`key_file` must contain the integration key and nothing else")
        extra = {"fix": alert.fix, "web_ui": message.link}
        options = {
            "integrationkey": key,
            "action": action,
            "dedup": f"licraft.{alert.key}",
            "source": message.server,
            "component": alert.subject or "pool",
            "group": message.pool,
            "class_id": alert.code,
            "details": {**alert.params, **{key: text for key, text in extra.items() if text}},
        }
        request = {
            "service": "pagerduty",
            "type": _APPRISE_TYPES.get(alert.severity, "warning"),
            "body": f"licraft {message.pool}: {alert.text}"[:_MAX_SUMMARY],
            "options": options,
        }
        _post_via_worker(self.url, self.ca_file, request, key)


def check_apprise_version() -> str:
    """Check the installed Apprise version without importing it; return an error message, or ""."""
    try:
        version = metadata.version("apprise")
    except metadata.PackageNotFoundError:
        found = "which is not installed"
    else:
        if tuple(map(int, re.findall(r"\d+", version)[:2])) >= _MIN_APPRISE:
            return ""
        found = f"but {version} is installed"
    wanted = ".".join(map(str, _MIN_APPRISE))
    return (
        f"requires Apprise {wanted} or newer, {found}: install licraft with its `notify` extra,"
        f" or run `{sys.executable} -m pip install 'apprise>={wanted}'`"
    )


def _post_via_worker(
    url: Secret, ca_file: Path | None, request: dict[str, Any], *secrets: str
) -> None:
    """Send one request through the Apprise subprocess.

    Secrets are passed on standard input, because `ps` would show command-line arguments.
    """
    endpoint = WebhookEndpoint.from_secret(url)
    endpoint = replace(endpoint, route=replace(endpoint.route, fallback="all"))  # Like requests.
    try:
        proxy = endpoint.route.find_proxy(endpoint.url)
    except ValueError as error:
        raise DeliveryError(str(error)) from None
    request["proxy"] = proxy.url if proxy else ""
    request |= {"url": endpoint.url, "headers": endpoint.headers(), "ca_file": str(ca_file or "")}
    done = run_process("Apprise", _WORKER, json.dumps(request), {}, _WORKER_TIMEOUT_S)
    try:
        result = json.loads(done.stderr.splitlines()[-1])
    except IndexError, ValueError:
        problem = check_apprise_version() or f"Apprise exited with status {done.returncode}"
        raise DeliveryError(problem) from None
    if "error" in result:
        raise endpoint.connection_error(result["error"])
    if not result["sent"]:
        raise endpoint.response_error(
            result["status"], result["body"], result["retry_after"], *secrets
        )
