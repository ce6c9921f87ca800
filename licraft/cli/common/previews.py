"""Presents the server's preview and result of a change, and has a loss confirmed."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.errors import Denied
from licraft.schema.changes import ChangePreview

if TYPE_CHECKING:
    from licraft.client import Client

NO_PREVIEW = ChangePreview("", is_loss=True)
_SEATS_LOST = "applications that lose their seats may exit without saving"


def fetch_preview(
    client: Client, action: str, id: str | None = None, yes: bool = False, **selection: str | None
) -> ChangePreview:
    """Return the preview of a change, or NO_PREVIEW during a rolling upgrade.

    With `yes`, nobody reads the preview, so its entity tag matches any state.
    """
    try:
        preview = client.preview_change(action, id, **selection)
    except Denied as error:
        if error.code != "not_found":
            raise
        return NO_PREVIEW
    if preview.refusal:
        preview.etag = ""  # The change then fails with its own error and exit status.
    elif yes:
        preview.etag = "*"
    return preview


def make_change(
    client: Client, action: str, id: str, etag: str, direct: Callable[[str], object]
) -> str:
    """Make a change as the preview with `etag` showed it, and return what the server says it did.

    Otherwise, call `direct` with `id`: if there is no usable preview, if the request reaches a
    server of 1.2, or if the subject was not found, as when a checkout is moving between servers.
    Its endpoint does not describe the result, which may still be pending.
    """
    with client.unless_changed(etag):
        try:
            if etag:
                return sanitize_for_terminal(client.make_change(action, id))
        except Denied as error:
            if "not_found" not in (error.code, error.cause):
                raise
        direct(id)
    return sanitize_for_terminal(f"The server accepted the change to {id}.")


def confirm_losses(previews: Collection[ChangePreview], risk: str = _SEATS_LOST) -> None:
    """Show the previews that have a loss, and exit unless the user agrees to them.

    `risk` is the general consequence, which is shown in place of a missing preview.
    """
    lines = [line for p in previews if p.is_loss for line in (p.warning, *p.lines) if line]
    if NO_PREVIEW in previews:
        lines += ["this server runs licraft 1.2, which does not say who is affected", risk]
    for line in lines[:-1]:
        print_message(line)
    if lines:
        require_confirmation(lines[-1])
