"""Shows the server's preview of a change, and asks for confirmation if it would cause a loss."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.output import print_message
from licraft.errors import Denied
from licraft.schema.changes import ChangePreview

if TYPE_CHECKING:
    from licraft.client import Client

NO_PREVIEW = ChangePreview("", ["This server runs licraft 1.2, and has no preview."], is_loss=True)


def fetch_preview(
    client: Client, action: str, id: str | None = None, **selection: str | None
) -> ChangePreview:
    """Return the preview of a change, or NO_PREVIEW during a rolling upgrade."""
    try:
        preview = client.preview_change(action, id, **selection)
    except Denied as error:
        if error.code != "not_found":
            raise
        return NO_PREVIEW
    if preview.refusal:
        preview.etag = ""  # The change then fails with its own error and exit status.
    return preview


def confirm_change(client: Client, action: str, id: str) -> str:
    """Have the user confirm a change if it has a loss, and return the entity tag of its preview."""
    preview = fetch_preview(client, action, id)
    confirm_losses([preview])
    return preview.etag


def confirm_losses(previews: Iterable[ChangePreview]) -> None:
    """Show the previews that have a loss, and exit unless the user agrees to them."""
    lines = [line for p in previews if p.is_loss for line in (p.warning, *p.lines) if line]
    for line in lines[:-1]:
        print_message(line)
    if lines:
        require_confirmation(lines[-1])
