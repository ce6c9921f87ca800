"""What a change to seats, the queue, named users or servers would do, and what it did."""

from __future__ import annotations

from msgspec import Struct


class ChangeStep(Struct):
    """One checkout of a revocation by user or host."""

    id: str
    """The `id` to revoke."""
    etag: str
    """The If-Match header for that revocation."""


class ChangePreview(Struct):
    """The effects of a change. The texts may be reworded, and have times in ISO 8601."""

    title: str
    """The change as a question."""
    lines: list[str] = []
    """Sentences that name everyone and everything affected."""
    refusal: str = ""
    """Why the change cannot be made; empty if it can."""
    warning: str = ""
    """A consequence for people whom the request does not name; empty if there is none."""
    is_loss: bool = False
    """Whether running applications would lose seats, or usage could exceed the license."""
    steps: list[ChangeStep] = []
    """For a revocation by user or host: the checkouts to revoke, one by one."""
    etag: str = ""
    """The If-Match header for the change, as in the ETag header; empty if there are `steps`."""


class ChangeResult(Struct):
    """What a change did."""

    message: str
    """One or more sentences, with times in ISO 8601."""
