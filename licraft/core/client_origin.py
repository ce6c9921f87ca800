"""Where a request came from. The pool stores this for seats that it judges again later."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ClientOrigin:
    """What a policy can match besides a `ClientIdentity`."""

    project: str = ""
    display: str = ""
    address: str = ""
