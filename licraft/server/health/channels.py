"""Construction of a server's notification channels from its `notify` settings."""

from typing import Literal

from licraft.config.settings import (
    MailSettings,
    NotifySettings,
    OutboundSettings,
    WebhookUrlSettings,
)
from licraft.errors import SettingsError
from licraft.system.notifications import (
    ChatChannel,
    CommandChannel,
    MailChannel,
    NotificationChannel,
    PagerDutyChannel,
    WebhookChannel,
)
from licraft.system.notifications.apprise_channels import PAGERDUTY_URL, check_apprise_version
from licraft.system.notifications.network_helpers import Secret
from licraft.system.outbound import Route

_IMPLICIT_TLS_PORT = 465
_CHATS: tuple[Literal["slack", "teams", "mattermost"], ...] = ("slack", "teams", "mattermost")


def build_usable_channels(notify: NotifySettings) -> tuple[NotificationChannel, ...]:
    """Build the configured notification channels, checking that this machine can use them.

    Raises SettingsError if a channel needs Apprise and Apprise is not available.
    """
    needs_apprise = [key for key in (*_CHATS, "pagerduty") if getattr(notify, key)]
    if needs_apprise and (problem := check_apprise_version()):
        raise SettingsError(f"notify.{needs_apprise[0]}", [problem])
    return build_channels(notify)


def build_channels(notify: NotifySettings) -> tuple[NotificationChannel, ...]:
    """Build the configured notification channels, without checking that they are usable."""
    found: list[NotificationChannel] = []
    ca_file = notify.ca_file
    if (mail := notify.mail) is not None:
        login = mail.user, mail.password_file
        host, port = mail.server
        found.append(
            MailChannel(
                tuple(mail.to), mail.sender, host, port, _mail_security_mode(mail), *login, ca_file
            )
        )
    if (webhook := notify.webhook) is not None:
        found.append(WebhookChannel(_webhook_url_or_file(webhook), webhook.secret_file, ca_file))
    if notify.command is not None:
        found.append(CommandChannel(notify.command))
    found += (
        ChatChannel(name, _webhook_url_or_file(chat), ca_file)
        for name in _CHATS
        if (chat := getattr(notify, name))
    )
    if (pager := notify.pagerduty) is not None:
        found.append(
            PagerDutyChannel(pager.key_file or pager.key or "", pager.url or PAGERDUTY_URL, ca_file)
        )
    return tuple(found)


def build_route(outbound: OutboundSettings) -> Route:
    """Return the route of a server's notifications and license updates."""
    return Route(outbound.proxy, outbound.no_proxy, outbound.proxy_password_file)


def _webhook_url_or_file(section: WebhookUrlSettings) -> Secret:
    return section.url_file or section.url or ""


def _mail_security_mode(mail: MailSettings) -> Literal["none", "starttls", "tls"]:
    if mail.security is not None:
        return mail.security
    if mail.server.port == _IMPLICIT_TLS_PORT:
        return "tls"
    return "none" if mail.server.host in ("localhost", "127.0.0.1", "::1") else "starttls"
