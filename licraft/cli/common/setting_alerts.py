"""Alerts about settings that a server can run with, but that are probably mistakes."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from licraft.configuration.settings import Settings
from licraft.monitoring.alerts import alert
from licraft.pool_bodies import Concern
from licraft.values import shown_duration, url

_LEAST_GRACE_S = 600.0
"""A shorter time is probably a number of days without its unit."""
_OF_A_CONTAINER = Path("/run/secrets")
"""Docker and Podman put files there for one container, and let all in it read them."""


def likely_mistakes(settings: Settings) -> Iterator[Concern]:
    """An alert for each value that is valid, but probably not meant."""
    told, listen = url(settings.own.api), settings.api.listen
    if told.scheme == "http" and told.port == 80 != listen.port:
        meant = str(told._replace(port=listen.port))
        text = (
            f"clients are told to use port 80, and {settings.server} listens on port {listen.port}:"
            f" unless a proxy leads there, write `api: {meant}` in `servers`"
        )
        yield alert("port_mismatch", text, port=listen.port, url=meant)
    if 0 < settings.expiry_grace_s < _LEAST_GRACE_S:
        grace = shown_duration(settings.expiry_grace_s)
        text = (
            f"`expiry_grace` is {grace}, after which holders lose the seats of an expired license:"
            " write `14d` for days"
        )
        yield alert("expiry_grace_short", text, grace=grace)
    if (mail := settings.notify.mail) and mail.user and not mail.password_file:
        text = (
            "`notify.mail.user` is ignored without `notify.mail.password_file`: mail is sent"
            " without logging in"
        )
        yield alert("mail_user_ignored", text)


def open_secrets(settings: Settings) -> Iterator[Concern]:
    """An alert for each secret file that every user of the machine may read.

    Its group may read it: packages and units give such files to the group of the server.
    """
    tokens, tls, peer_tls = settings.tokens, settings.api.tls, settings.peer_tls
    files = {
        "tokens.admin": tokens.admin if tokens else None,
        "tokens.client": tokens.client if tokens else None,
        "api.tls.key": tls.key if tls else None,
        "peer_tls.key": peer_tls.key if peer_tls else None,
        "pool_secret": settings.pool_secret,
        **settings.notify.secret_files(),
    }
    for key, path in files.items():
        if path is None or path.is_relative_to(_OF_A_CONTAINER):
            continue
        with suppress(OSError):  # Whether it can be read shows when it is.
            if path.stat().st_mode & stat.S_IROTH:
                text = f"everybody on this machine may read {path} (`{key}`): chmod o-rwx {path}"
                yield alert("secret_readable", text, path=str(path), setting=key)
