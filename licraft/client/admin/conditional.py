"""Changes that take effect only if nobody else has changed their subject in the meantime."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from msgspec import Struct

from licraft.client.network.transport import NoResponse, ReceivedResponse


class Basis(Struct):
    """The state on which the changes in an `unless_changed` block are based."""

    etag: str = ""

    def note(self, response: ReceivedResponse | NoResponse) -> None:
        """Keep the response's entity tag, if it is the first."""
        if not self.etag and isinstance(response, ReceivedResponse):
            self.etag = response.etag


BASIS: ContextVar[Basis | None] = ContextVar("licraft_basis", default=None)


class ConditionalChanges:
    """The method that `Client` and `AsyncClient` share for conditional changes."""

    @contextmanager
    def unless_changed(self, etag: str = "") -> Iterator[None]:
        """Base the changes in a `with` block on the first thing that the block reads or previews.

        If anyone has changed the same subject since, such as the policy or the license, a change
        does nothing and raises `Denied` with the code `precondition_failed`. The message says who
        changed what. Use a block for one pool, and for one change of each subject. Pass `etag`
        to base the changes on an earlier preview instead.
        """
        token = BASIS.set(Basis(etag))
        try:
            yield
        finally:
            BASIS.reset(token)
