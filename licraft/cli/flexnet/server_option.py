"""FlexNet-style server selection through the `-c` option or LM_LICENSE_FILE."""

import os
import re
from pathlib import Path

import click

from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.unattended_connections import with_machine_token
from licraft.errors import LicraftError, TextError
from licraft.offline.connection_file import SUFFIX
from licraft.util.text_input import read_text

DEFAULT_PORT = 7700

license_path_option = click.option(
    "-c",
    "places",
    metavar="PLACE",
    multiple=True,
    help=(
        "The servers, as port@host[,...], or a file with SERVER lines. Default: --server, then "
        "LM_LICENSE_FILE, then LICRAFT_SERVERS, then the installed connections."
    ),
)


class FlexnetError(LicraftError):
    """A problem that FlexNet has its own error for, such as an unreadable license file.

    `text` and `error` are FlexNet's message and error number for the problem.
    """

    def __init__(self, text: str, error: int, reason: str) -> None:
        super().__init__(reason)
        self.text = text
        self.error = error


def resolve_flexnet_servers(pool_options: PoolOptions, given: tuple[str, ...]) -> PoolOptions:
    """Return connection options for the servers that a FlexNet command should query.

    The servers are named by `-c`, by LM_LICENSE_FILE, or by licraft's own settings. Raise
    FlexnetError or InvalidRequest if the servers cannot be determined.
    """
    return with_machine_token(_apply_license_path(pool_options, given))


def list_flexnet_pools(pool_options: PoolOptions, given: tuple[str, ...]) -> list[PoolOptions]:
    """Like `resolve_flexnet_servers`, but with all installed pools if no servers are named."""
    named = _apply_license_path(pool_options, given)
    named.takes_seats = True  # A report changes nothing, so any pool with the feature will do.
    return [
        with_machine_token(each) for each in ([named] if named.features else named.list_pools())
    ]


def _apply_license_path(pool_options: PoolOptions, given: tuple[str, ...]) -> PoolOptions:
    from licraft.client import server_urls

    if len(given) == 1 and given[0].endswith(SUFFIX):
        if pool_options.source:
            raise click.UsageError("-c FILE cannot be used together with --connection or --dir")
        pool_options.source = given[0]
        return pool_options.for_urls()
    explicit = pool_options.source or click.get_current_context().params.get("servers")
    text = ",".join(given) or ("" if explicit else os.environ.get("LM_LICENSE_FILE", ""))
    if not text.strip():
        return pool_options
    options = pool_options.for_urls(*server_urls(",".join(_parse_license_path(text))))
    options.is_token_unverified = bool(options.given_token)  # These may be other vendors' servers.
    return options


def _parse_license_path(text: str) -> list[str]:
    """Return the server addresses in a list of `port@host` entries, URLs or license files."""
    found = []
    for part in filter(None, map(str.strip, re.split("[,;]", text))):
        # A colon separates entries, except inside a URL or an IPv6 address.
        pieces = [part] if "://" in part else re.split(r":(?![^\[]*\])", part)
        for piece in filter(None, pieces):
            port, at, host = piece.partition("@")
            if "://" in piece:
                found.append(piece)
            elif at:
                found.append(f"{port or DEFAULT_PORT}@{host}")
            else:
                found += _read_server_lines(Path(piece))
    return found


def _read_server_lines(path: Path) -> list[str]:
    """Return the addresses in the `SERVER HOST ID [PORT]` lines of a FlexNet license file."""
    try:
        lines = read_text(path).splitlines()
    except TextError as error:
        reason = f"{error}; expected port@host or a license file"
        raise FlexnetError("Cannot read license file. (-30,0)", -30, reason) from None
    words = [line.split() for line in lines]
    servers = [each for each in words if len(each) >= 3 and each[0].upper() == "SERVER"]
    if not servers:
        raise FlexnetError(
            "No SERVER line in license file. (-13,0)", -13, f"{path}: no SERVER line"
        )
    return [
        f"{each[3] if len(each) > 3 and each[3].isdecimal() else DEFAULT_PORT}@{each[1]}"
        for each in servers
    ]
