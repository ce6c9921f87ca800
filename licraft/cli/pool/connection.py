"""`licraft pool connection`: print the file that connects a machine to the pool."""

from urllib.parse import urlsplit

import click
from msgspec import structs

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.output import make_output_private, print_message
from licraft.config.addresses import is_loopback
from licraft.offline.connection_file import SUFFIX, format_connection, parse_connection
from licraft.util.text_input import read_pem


@click.command()
@click.option("--admin", is_flag=True, help="Include your own token instead of the client token.")
@with_pool_options
def connection(pool_options: PoolOptions, admin: bool) -> None:
    """Print the file that connects a machine to the pool (administrator).

    It contains the pool's addresses, the client token and the CA certificates, including those in
    --ca. Install it with `licraft connect`. With a pool directory, no server has to be running.
    JSON fields: `file_name` and `text`.

    \b
    licraft pool connection > acme.licraft
    licraft pool connection --admin --dir pool > acme-admin.licraft
    """
    from licraft.provisioning.directory_connection import (
        extract_certificates,
        read_directory_connection,
    )

    if (known := pool_options.known) and known.source.is_dir():
        found = read_directory_connection(known.source, admin=admin)
    else:
        with pool_options.create_client() as client:
            found = parse_connection(client.connection_file().text.encode(), "from the pool")
    if pool_options.ca:
        found = structs.replace(found, ca=extract_certificates(found.ca, read_pem(pool_options.ca)))
    if admin:
        found = structs.replace(found, token=pool_options.token or "", admin=True)
        make_output_private()
    text = format_connection(found)
    pool_options.print_result({"file_name": found.pool + SUFFIX, "text": text}, text.rstrip())
    if all(is_loopback(urlsplit(url).hostname or "") for url in found.servers):
        print_message("the pool has only loopback addresses, so the file works only on its machine")
