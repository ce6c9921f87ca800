"""`licraft notify`: make a license server send a test notification."""

import os
import ssl
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path

import click
import msgspec

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.common.connection.plain_http import PlainHttp
from licraft.cli.common.parameters.options import with_pool_options
from licraft.cli.common.terminal.errors import DENIED, OK, CommandError
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.client.network.faults import describe_connection_error
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.errors import LicraftError, NotAuthorized, PoolUnavailable, TextError
from licraft.provisioning.certificate_renewal import CA_FILE, COMBINED_CA_FILE
from licraft.schema.notifications import ChannelView, NoticeList
from licraft.schema.problems import Problem
from licraft.server.health.channels import build_channels, build_route, build_usable_channels
from licraft.system.notifications import (
    channel_kind,
    deliver,
    describe_destination,
    make_test_notification,
)
from licraft.system.outbound import use_route
from licraft.util.clock import format_timestamp
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.text_input import parse_access_tokens, read_pem, read_text

_CONNECT_S = 10.0
_TEST_S = 70.0
_MAX_BYTES = 4 * 1024 * 1024
_MAX_WAIT_S = 15.0


@click.command()
@click.option(
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Test the server configured in this file (YAML), using its admin token.",
)
@with_pool_options
def notify(pool_options: PoolOptions, config: Path | None) -> int:
    """Send a test notification (administrator).

    The running server sends the test through each email, webhook or other channel under `notify` in
    its configuration, so the test uses the same account, sandbox and proxy as a real alert. With
    --config, if that server is not running with those channels, this command sends the test itself
    and prints a warning.

    The exit status is 1 if a channel fails or a recipient is rejected.

    \b
    licraft notify
    licraft notify --config /etc/licraft/alpha.yaml
    """
    tested = (
        _send_test_via_pool(pool_options)
        if config is None
        else _send_test_via_configured_server(config, pool_options)
    )
    lines = (
        sanitize_for_terminal(f"{_format_channel_label(each)}: {each.fault or 'sent'}")
        for each in tested.channels
    )
    pool_options.print_result(tested, "\n".join(lines))
    return DENIED if any(each.fault for each in tested.channels) else OK


def _send_test_via_pool(pool_options: PoolOptions) -> NoticeList:
    """Send a test notification through the first server that responds."""
    server, _ = _find_responding_server(
        pool_options.urls, [pool_options.token or ""], [pool_options.ca, *pool_options.pool_cas]
    )
    return server.send_test()


def _find_responding_server(
    urls: Iterable[str], access_tokens: list[str], trusted: Sequence[Path | str | None]
) -> tuple[_NotificationApiClient, NoticeList]:
    """Return a client for the first URL that responds, and the channels that it lists."""
    reasons = []
    for url in urls:
        server = _NotificationApiClient(url, access_tokens, trusted)
        try:
            return server, server.list_channels()
        except PoolUnavailable as error:
            reasons.append(str(error))
    raise PoolUnavailable("; ".join(reasons))


def _send_test_via_configured_server(config: Path, pool_options: PoolOptions) -> NoticeList:
    """Send a test notification through the server that `config` describes.

    If that server is unavailable or uses different channels, send the test from this process.
    """
    settings = load_settings(config, os.environ)
    channels = build_channels(settings.notify_with_defaults)
    if not channels:
        raise CommandError(
            f"{config}: no channel is configured under `notify`; "
            "docs/operate/alerts.rst shows how to add "
            "one"
        )
    views = [ChannelView(channel_kind(each), describe_destination(each), "") for each in channels]
    tls = settings.api.tls
    peer_tls = settings.peer_tls
    trusted = [pool_options.ca, config.parent / CA_FILE, config.parent / COMBINED_CA_FILE]
    trusted += [tls.cert if tls else None, peer_tls.ca if peer_tls else None]
    urls = settings.list_urls_of(settings.server, settings.own_server_entry.api)
    try:
        server, running = _find_responding_server(
            urls, _list_admin_tokens_to_try(settings, pool_options.for_urls(*urls).token), trusted
        )
    except PoolUnavailable as error:
        reason = f"is not running or cannot be reached ({error})"
    except NotAuthorized:
        reason = "rejected the access token"
    else:
        if [(c.kind, c.to) for c in running.channels] == [(c.kind, c.to) for c in views]:
            return server.send_test()
        reason = f"does not use the channels in {config} until it is restarted"
    if sys.platform == "win32" and settings.notify.command:
        raise CommandError(
            f"server {settings.server} {reason}, and its `notify.command` cannot run on Windows: "
            "run this command on the server's machine"
        )
    channels = build_usable_channels(settings.notify_with_defaults)
    print_message(
        f"server {settings.server} {reason}. This command sends the test instead. That does not "
        "prove that the server can send notifications, because it has its own account, sandbox "
        "and proxy settings"
    )
    use_route(build_route(settings.outbound))
    message = make_test_notification(
        settings.pool, settings.server, format_timestamp(time.time()), settings.effective_public_url
    )
    for view, channel in zip(views, channels, strict=True):
        view.fault = str(deliver(channel, message) or "")
    return NoticeList(settings.server, None, views, [])


def _list_admin_tokens_to_try(settings: Settings, given: str | None) -> list[str]:
    found = []
    if settings.tokens is not None:
        with suppress(TextError):
            found = parse_access_tokens(
                read_text(settings.tokens.admin), str(settings.tokens.admin)
            )
    return [*found, *filter(None, [given])] or [""]


def _format_channel_label(channel: ChannelView) -> str:
    return f"email to {channel.to}" if channel.kind == "mail" else channel.kind


class _NotificationApiClient:
    """A minimal HTTP client for one server's notification endpoints.

    The regular client library is unsuitable because it would fail over to another server or time
    out.
    """

    def __init__(
        self, url: str, access_tokens: list[str], trusted: Sequence[Path | str | None]
    ) -> None:
        self._url = url
        self._tokens = access_tokens
        self._token = ""
        self._context = create_outgoing_context(system_cas=True)
        for ca in filter(None, trusted):
            with suppress(TextError, ValueError, ssl.SSLError):
                self._context.load_verify_locations(
                    cadata=ca if isinstance(ca, str) else read_pem(ca)
                )

    def list_channels(self) -> NoticeList:
        """Fetch the server's notification channels, such as email and webhooks.

        Each admin token is tried until the server accepts one. Raise PoolUnavailable or
        NotAuthorized on failure.
        """
        for token in self._tokens:
            self._token = token
            response = self._send_request("GET", "/v1/notices", _CONNECT_S)
            if isinstance(response, NoticeList):
                return response
            if response.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                raise PoolUnavailable(f"{self._url}: {response.detail}")
        raise NotAuthorized(f"{self._url} requires an administrator's access token")

    def send_test(self) -> NoticeList:
        """Make the server send a test notification, and return the result for each channel."""
        response = self._send_request("POST", "/v1/notices/test", _TEST_S)
        if isinstance(response, Problem) and response.retry_after:
            # The server rate-limits tests: wait for the requested delay and retry once.
            time.sleep(min(response.retry_after + 0.1, _MAX_WAIT_S))
            response = self._send_request("POST", "/v1/notices/test", _TEST_S)
        if isinstance(response, Problem):
            if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                raise NotAuthorized(response.detail)
            raise (LicraftError if response.retry_after else CommandError)(response.detail)
        print_message(
            f"server {response.server} ran the test, with the settings that it was started with"
        )
        return response

    def _send_request(self, method: str, path: str, timeout_s: float) -> NoticeList | Problem:
        http = PlainHttp(lambda: self._context, _CONNECT_S, timeout_s)
        try:
            with http.open(method, self._url, path, self._token) as response:
                status = response.status
                body = response.read(_MAX_BYTES)
            if status == HTTPStatus.OK:
                return msgspec.json.decode(body, type=NoticeList)
            return msgspec.json.decode(body, type=Problem)
        except (OSError, HTTPException, ValueError, msgspec.MsgspecError) as error:
            raise PoolUnavailable(
                f"{self._url}: {describe_connection_error(error) or 'no response'}"
            ) from error
