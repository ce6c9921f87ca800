"""`licraft named-users`: list, assign and remove the people who may use a feature."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from os.path import exists, isfile
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.input_files import display_path, read_bytes, reject_wrong_file
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.previews import confirm_losses, fetch_preview
from licraft.cli.common.terminal.confirmation import yes_option
from licraft.cli.common.terminal.output import (
    Columns,
    is_stderr_terminal,
    join_names,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
    wrap_to_terminal,
)
from licraft.core.licenses.named_users import NAMED_USERS_SINCE, is_valid_user_key, user_key
from licraft.errors import ClientError, Denied, TextError
from licraft.schema.named_users import NamedUserChange, NamedUsersView, NamedUserView
from licraft.util.file_kinds import FileKind
from licraft.util.plurals import format_count
from licraft.util.text_input import decode_text
from licraft.util.user_lists import (
    MAX_LIST_BYTES,
    parse_typed_users,
    parse_user_list,
    parse_user_name,
    strip_name,
)
from licraft.util.value_parsing import format_duration

if TYPE_CHECKING:
    from licraft.client import AsyncClient, Client

_COLUMNS: Columns[NamedUserView] = {
    "USER": lambda each: each.user,
    "STATUS": lambda each: each.status,
    "IN USE": lambda each: "?" if each.in_use is None else each.in_use,
    "ASSIGNED BY": lambda each: each.assigned_by.replace("_", " "),
    "ASSIGNED": lambda each: each.assigned_at,
    "REASSIGNABLE": lambda each: each.free_at or each.reassignable_at or "now (never used)",
}
_PLACES: Columns[NamedUserView] = {"PLACES": lambda each: "; ".join(each.places or ["not chosen"])}
_LIST_SUFFIXES = (".csv", ".tsv", ".txt", ".lst", ".json", ".xls", ".xlsx", ".ods")
_LONG_LIST = 100
"""With more users than this, progress is shown, and `add` overlaps its requests."""
_MAX_BATCH = 32
"""The most concurrent requests. The client keeps this many connections open."""

_file_option = click.option(
    "--file",
    "files",
    metavar="FILE",
    multiple=True,
    help="Read the users from a text or CSV file, or from standard input with -; repeat for more.",
)


@click.group("named-users")
def named_users() -> None:
    """List, assign and remove the named users of a feature.

    A named-user license has a number of places. A user takes one at the first checkout, or when an
    administrator assigns it. Names are compared without case and domain. They are claimed by
    clients, not proved.
    """


@named_users.command("list")
@feature_parameter()
@with_pool_options
def list_(pool_options: PoolOptions, feature: str | None) -> None:
    """List the named users of one feature, or of all features.

    IN USE counts the user's seats, including offline ones. REASSIGNABLE is when a removed user's
    place becomes free. For other users, it is when the vendor's waiting time ends. A user is
    suspended if the license has shrunk and no longer has room.

    JSON field: `features`, with each feature's list as in the HTTP API.

    \b
    licraft named-users list
    licraft named-users list cad --json
    """
    with pool_options.create_client() as client:
        names = [feature] if feature else [f.feature for f in client.features() if f.named_users]
        lists = [client.named_users(name) for name in names]
    if pool_options.as_json:
        print_json({"features": lists})
        return
    if not lists:
        click.echo("no feature is licensed to named users")
    for number, found in enumerate(lists):
        if number:
            click.echo()
        click.echo(wrap_to_terminal(_summarize_list(found)))
        if found.users:
            has_classes = any(each.places for each in found.users)
            print_table(
                {**_COLUMNS, **(_PLACES if has_classes else {})},
                found.users,
                ("ASSIGNED", "ASSIGNED BY"),
            )


def _summarize_list(view: NamedUsersView) -> str:
    if not view.limit:
        kept = ", so this list is not enforced" if view.users else ""
        return f"{view.feature} has no valid license code for named users{kept}"
    text = f"{view.feature}: {view.assigned} of {format_count(view.limit, 'named user')} assigned"
    if view.reassign_after:
        text += f", reassignable {format_duration(view.reassign_after)} after first use"
    return text


@named_users.command()
@click.argument("feature")
@click.argument("users", metavar="[USER]...", nargs=-1)
@_file_option
@with_pool_options
def add(
    pool_options: PoolOptions, feature: str, users: tuple[str, ...], files: tuple[str, ...]
) -> None:
    """Assign places to users, or undo their removal (administrator).

    Separate names with spaces, commas or semicolons. A file with several columns needs a heading
    such as `user`, `login` or `email`.

    The command stops at the first user that fails. JSON field: `changes`.

    \b
    licraft named-users add cad ann bob
    licraft named-users add cad --file users.csv
    """
    names = _collect_users(users, files, {})
    with pool_options.create_client() as client:
        if len(names) > _LONG_LIST:
            _change_each(pool_options, names, _OverlappingAdder(client, feature))
        else:
            _change_each(
                pool_options, names, _ChangeSender(partial(client.add_named_user, feature))
            )


@named_users.command()
@click.argument("feature")
@click.argument("users", metavar="[USER]...", nargs=-1)
@_file_option
@yes_option
@with_pool_options
def remove(
    pool_options: PoolOptions,
    feature: str,
    users: tuple[str, ...],
    files: tuple[str, ...],
    yes: bool,
) -> None:
    """Remove users, and end their checkouts (administrator).

    A place that was never used is free at once. Any other place stays taken until the user's seats
    have expired and the vendor's waiting time has passed. Offline seats last until they expire or
    are returned. If checkouts would end, the command needs confirmation.

    The command stops at the first user that fails. JSON field: `changes`.

    \b
    licraft named-users remove cad bob
    """
    with pool_options.create_client() as client:
        listed = [each.user for each in client.named_users(feature).users] if users else []
        printed = {sanitize_for_terminal(name): name for name in listed}
        literal = printed | {name: name for name in listed}
        names = _collect_users(users, files, literal)
        unique = {name if name in literal else user_key(name): name for name in names}
        previews = {
            name: fetch_preview(client, "remove-user", name, feature=feature)
            for name in (() if yes else unique.values())
        }
        confirm_losses(previews.values())

        def remove_user(name: str) -> NamedUserChange:
            with client.unless_changed(previews[name].etag if previews else ""):
                return client.remove_named_user(feature, name)

        sender = _ChangeSender(remove_user)
        _change_each(pool_options, [*unique.values()], sender)


def _collect_users(
    words: Sequence[str], files: Sequence[str], literal: Mapping[str, str]
) -> list[str]:
    """Read all names before anything is changed.

    `literal` has the names that are on the list, which must be removable however odd they are.
    """
    names = []
    for word in filter(lambda word: word in literal or strip_name(word).strip(",;"), words):
        if word in literal:
            names.append(literal[word])
        elif word == "-" or word.lower().endswith(_LIST_SUFFIXES) or ("/" in word and exists(word)):
            names += _read_user_file(word)
        else:
            if isfile(word):
                print_message(f"{word} is taken as a user name: to read that file, use --file")
            names += parse_typed_users(word)
    for file in files:
        names += _read_user_file(file)
    if not names:
        raise click.UsageError("give at least one user name, or --file")
    return names


def _read_user_file(path: str) -> list[str]:
    data = read_bytes(path, MAX_LIST_BYTES)
    source = display_path(path)
    reject_wrong_file(path, FileKind.USER_LIST)
    return parse_user_list(decode_text(data, source, MAX_LIST_BYTES), source)


class _ChangeSender:
    """Sends the changes for a list of users, one at a time."""

    def __init__(self, change: Callable[[str], NamedUserChange]) -> None:
        self._change = change

    def choose_batch(self, users: Sequence[str]) -> Sequence[str]:
        """Return the first of the remaining users, and any others that can be sent with it."""
        return users[:1]

    def send(self, batch: Sequence[str]) -> Sequence[NamedUserChange | ClientError]:
        """Return the outcome for each user of a batch, in order."""
        return [self._change(batch[0])]


class _OverlappingAdder(_ChangeSender):
    """Adds users in batches of concurrent requests, which the pool can commit together.

    A batch has only users whom the pool is expected to accept. Any other user is sent alone, so
    that the first users get the last places, and nobody is added after a user who is refused.

    The order of the pool's list decides who is suspended, so the requests should arrive in order.
    They are sent in order from one event loop. Batches grow by one request at a time, so that only
    the last one has to wait for a new connection.
    """

    def __init__(self, client: Client, feature: str) -> None:
        super().__init__(partial(client.add_named_user, feature))
        self._client = client
        self._feature = feature
        self._size = 0
        self._assigned = self._limit = 0
        self._statuses: dict[str, str] | None = None
        """The status of each listed user; None if the list is unknown."""

    def choose_batch(self, users: Sequence[str]) -> Sequence[str]:
        if self._size == 1 and self._statuses is None:
            # The list is read after the first change, whose errors are the ones to report.
            with suppress(ClientError):
                listed = self._client.named_users(self._feature).users
                self._statuses = {each.user: each.status for each in listed}
        if self._statuses is None:
            self._size += 1
            return users[:1]
        new: set[str] = set()
        batch = []
        for user in users[: min(self._size + 1, _MAX_BATCH)]:
            key = _predict_key(user)
            if key is None or self._statuses.get(key) == "removed":
                break  # Undoing a removal can redistribute any number of places.
            if key not in self._statuses:
                new.add(key)
                if self._assigned + len(new) > self._limit:
                    break
            batch.append(user)
        self._size = max(self._size, len(batch))
        return batch or users[:1]

    def send(self, batch: Sequence[str]) -> Sequence[NamedUserChange | ClientError]:
        outcomes = self._client._run_blocking(partial(self._add_concurrently, batch))
        statuses = {} if self._statuses is None else self._statuses
        count = self._assigned
        for change in (each for each in outcomes if isinstance(each, NamedUserChange)):
            count += change.user not in statuses
            statuses[change.user] = change.status
            self._assigned, self._limit = change.assigned, change.limit
            if len(batch) > 1:  # A response also counts the later users of the same commit.
                change.assigned = min(change.assigned, count)
        return outcomes

    async def _add_concurrently(
        self, batch: Sequence[str], client: AsyncClient
    ) -> list[NamedUserChange | ClientError]:
        from asyncio import gather

        async def add_user(user: str) -> NamedUserChange | ClientError:
            try:
                return await client.add_named_user(self._feature, user)
            except ClientError as error:
                return error

        return await gather(*map(add_user, batch))


def _predict_key(user: str) -> str | None:
    """Return the name under which every release lists a user, or None if that is uncertain."""
    try:
        name = parse_user_name(user)
    except TextError:
        return None
    key = user_key(name)
    return key if is_valid_user_key(key) and key == user_key(name, NAMED_USERS_SINCE) else None


def _change_each(pool_options: PoolOptions, users: Sequence[str], sender: _ChangeSender) -> None:
    """Change the users in order, until one fails. The changes that were made are still reported."""
    done: dict[int, NamedUserChange] = {}
    unconfirmed: set[int] = set()
    try:
        while (start := len(done)) < len(users):
            with _show_progress(start, len(users)):
                batch = sender.choose_batch(users[start : start + _MAX_BATCH])
                unconfirmed = set(range(start, start + len(batch)))
                outcomes = dict(enumerate(sender.send(batch), start))
            changes = {n: each for n, each in outcomes.items() if isinstance(each, NamedUserChange)}
            errors = {n: each for n, each in outcomes.items() if isinstance(each, ClientError)}
            done |= changes
            unconfirmed = {n for n, error in errors.items() if not isinstance(error, Denied)}
            if not pool_options.as_json:
                for change in changes.values():
                    click.echo(wrap_to_terminal(_describe_change(change)))
            if errors:
                raise errors[min(errors)]
    finally:
        if pool_options.as_json and done:
            print_json({"changes": [*done.values()]})
        left = [n for n in range(len(users)) if n not in done]
        if skipped := [users[n] for n in left[1:] if n not in unconfirmed]:
            print_message(f"stopped at {users[left[0]]}, and skipped {join_names(skipped)}")
        if unconfirmed.intersection(left[1:]):
            names = join_names([users[n] for n in left if n in unconfirmed])
            print_message(f"{names} may have been added: it is safe to repeat the command")


@contextmanager
def _show_progress(done: int, total: int) -> Iterator[None]:
    """Show the progress through a long list on a terminal, and erase it before other output."""
    if total <= _LONG_LIST or not is_stderr_terminal():
        yield
        return
    text = f"{done:,} of {total:,} users"
    click.echo(text, err=True, nl=False)
    try:
        yield
    finally:
        click.echo(f"\r{' ' * len(text)}\r", err=True, nl=False)


def _describe_change(change: NamedUserChange) -> str:
    if change.status == "removed":
        return change.message or f"Removed {change.user}."  # A server of 1.2 sends no message.
    suspended = ", but is suspended" if change.status == "suspended" else ""
    return (
        f"{change.user} is a named user of {change.feature}{suspended}: {change.assigned} of "
        f"{change.limit} assigned"
    )
