"""Display names for notification channels and their destinations, with secrets omitted."""

from collections import Counter
from collections.abc import Iterable

from licraft.system.notifications.apprise_channels import ChatChannel, PagerDutyChannel
from licraft.system.notifications.command_channel import CommandChannel
from licraft.system.notifications.mail import MailChannel
from licraft.system.notifications.messages import NotificationChannel
from licraft.system.notifications.network_helpers import read_url_host
from licraft.system.notifications.webhook import WebhookChannel

_KINDS = {MailChannel: "mail", WebhookChannel: "webhook", PagerDutyChannel: "pagerduty"}


def channel_kind(channel: NotificationChannel) -> str:
    """Return the channel's key in the `notify` section of the configuration."""
    return (
        channel.service
        if isinstance(channel, ChatChannel)
        else _KINDS.get(type(channel), "command")
    )


def describe_destination(channel: NotificationChannel) -> str:
    """Describe where a notification channel delivers to, without revealing secrets.

    The description is its recipients, its host, or the name of its program or of the file that
    holds its URL.
    """
    if isinstance(channel, MailChannel):
        return ", ".join(channel.to)
    if isinstance(channel, WebhookChannel | ChatChannel | PagerDutyChannel):
        return read_url_host(channel.url) if isinstance(channel.url, str) else channel.url.name
    return channel.path.name if isinstance(channel, CommandChannel) else ""


def name_channels(channels: Iterable[NotificationChannel]) -> dict[str, NotificationChannel]:
    """Assign each channel a name that is the same on all servers with the same configuration."""
    seen: Counter[str] = Counter()
    named = {}
    for channel in channels:
        kind = channel_kind(channel)
        seen[kind] += 1
        named[kind if seen[kind] == 1 else f"{kind}-{seen[kind]}"] = channel
    return named
