"""`licraft revoke`: let an administrator revoke checkouts."""

from collections.abc import Collection
from typing import TYPE_CHECKING

import click

from licraft.cli.common.checkout_filters import (
    CheckoutFilter,
    combine_filters,
    least_complete,
    list_names,
    warn_if_incomplete,
)
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.previews import NO_PREVIEW, confirm_losses, fetch_preview, make_change
from licraft.cli.common.terminal.confirmation import yes_option
from licraft.cli.common.terminal.errors import DENIED, OK
from licraft.cli.common.terminal.output import print_json, print_message, sanitize_for_terminal
from licraft.errors import ClientError, Denied, NotAuthorized
from licraft.schema.holder_names import name_holders
from licraft.util.exit_statuses import UNAVAILABLE
from licraft.util.user_host_matching import is_same_host, matches_user

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.checkouts import AuthorizationList, AuthorizationView


@click.command()
@click.argument("id", required=False)
@click.option(
    "--host",
    "hosts",
    metavar="HOST",
    multiple=True,
    help="Revoke all checkouts on this host, instead of one ID; repeat for more.",
)
@click.option(
    "--user",
    "users",
    metavar="USER",
    multiple=True,
    help="Revoke all checkouts of this user, instead of one ID; repeat for more.",
)
@click.option(
    "--feature",
    "features",
    metavar="FEATURE",
    multiple=True,
    help="With --host or --user: only this feature or product; repeat for more.",
)
@yes_option
@with_pool_options
def revoke(
    pool_options: PoolOptions,
    id: str | None,
    hosts: tuple[str, ...],
    users: tuple[str, ...],
    features: tuple[str, ...],
    yes: bool,
) -> int:
    """Revoke checkouts (administrator).

    `licraft holders` lists the IDs. With the same --host, --user and --feature, it shows what would
    be revoked. If you give both --host and --user, a checkout must match both. The seats are freed
    immediately or return to their booking, and the holder finds out at its next heartbeat. Offline
    seats are not revoked. A parent pool also revokes checkouts at its sites, and the exit status is
    3 if one of them cannot be reached.

    With --host or --user, or for a seat that several users share, the command names everyone
    affected, and needs confirmation. It then revokes only what it has shown.

    JSON field: `removed`, with the ID, or with all revoked IDs for --host or --user.

    \b
    licraft holders --user ann
    licraft revoke 0d5c8a52-4f7e-4a3f-9c67-6a5a0e6f8b1d --token-file admin.token
    licraft revoke --host ws12 --token-file admin.token
    """
    hosts, users, features = map(list_names, (hosts, users, features))
    if (id is None) is not bool(hosts or users):
        raise click.UsageError("give either a checkout ID, or --host or --user")
    if features and id is not None:
        raise click.UsageError("--feature needs --host or --user instead of a checkout ID")
    filters = combine_filters(hosts, users, features)
    with pool_options.create_client() as client:
        if id is not None:
            preview = fetch_preview(client, "revoke", id, yes)
            confirm_losses([preview] if preview.warning and not yes else [])
            result = make_change(client, "revoke", id, preview.etag, client.remove)
            pool_options.print_result({"removed": id}, result)
            return OK
        etags = None if yes else _confirm_selection(client, filters)
        revoked: dict[str, AuthorizationView] = {}
        results: list[str] = []
        failed_sites = set[str]()
        try:
            listing = least_complete(
                _revoke_matching(client, each, etags, revoked, results, failed_sites)
                for each in filters
            )
        except ClientError:
            if revoked:
                print_message(f"revoked before the error: {name_holders(revoked.values())}")
            raise
    warn_if_incomplete(listing)
    _note_unmatched_names(hosts, users, revoked.values())
    if pool_options.as_json:
        print_json({"removed": list(revoked)})
    elif results:
        click.echo("\n".join(results))
    if failed_sites or listing.unreached:
        return UNAVAILABLE
    return OK if revoked else DENIED


def _confirm_selection(client: Client, filters: list[CheckoutFilter]) -> dict[str, str] | None:
    """Return the entity tag of each checkout that the user agrees to revoke, or None for any."""
    previews = [fetch_preview(client, "revoke", None, False, **each._asdict()) for each in filters]
    confirm_losses(previews)
    if NO_PREVIEW in previews:
        return None
    return {step.id: step.etag for preview in previews for step in preview.steps}


def _revoke_matching(
    client: Client,
    checkout_filter: CheckoutFilter,
    etags: dict[str, str] | None,
    revoked: dict[str, AuthorizationView],
    results: list[str],
    failed_sites: set[str],
) -> AuthorizationList:
    """Revoke the selected checkouts and add them to `revoked`. Return the last list fetched."""
    while True:
        listing = checkout_filter.fetch(client)
        before = len(revoked)
        for each in listing.authorizations:
            if each.id in revoked or (etags is not None and each.id not in etags):
                continue
            if result := _try_revoke(client, each, etags[each.id] if etags else "*", failed_sites):
                revoked[each.id] = each
                results.append(result)
        if not listing.truncated or len(revoked) == before:
            return listing


def _note_unmatched_names(
    hosts: tuple[str, ...], users: tuple[str, ...], revoked: Collection[AuthorizationView]
) -> None:
    clients = [client for each in revoked for client in each.clients]
    unmatched = [h for h in hosts if not any(is_same_host(h, c.host) for c in clients)]
    unmatched += [u for u in users if not any(matches_user(u, c.user) for c in clients)]
    for name in unmatched:
        if "," in name or ";" in name:
            print_message(f"{name} is taken as one name: repeat the option for each name")
        else:
            print_message(f"no checkout of {name} was revoked")


def _try_revoke(
    client: Client, checkout: AuthorizationView, etag: str, failed_sites: set[str]
) -> str:
    """Return how a checkout has ended, or "" if its site fails, which is skipped from then on."""
    if checkout.site in failed_sites:
        return ""
    try:
        return make_change(client, "revoke", checkout.id, etag, client.remove)
    except ClientError as error:
        if isinstance(error, Denied) and error.code == "not_found":
            return sanitize_for_terminal(f"The checkout {checkout.id} had already ended.")
        is_outdated = isinstance(error, Denied) and error.code == "precondition_failed"
        is_conflict = is_outdated and not error.cause  # With a cause, the site did not respond.
        if not checkout.site or is_conflict or isinstance(error, NotAuthorized):
            raise
        print_message(str(error))
        failed_sites.add(checkout.site)
        return ""
