"""Recognizing an activated machine, also after it was renamed or reinstalled."""

from contextlib import suppress

from licraft.activation.store import Activation
from licraft.errors import TextError
from licraft.offline.fingerprint import TRAIT_BYTES, is_same_machine
from licraft.offline.machine_id import is_one_machine, matches_machine, parse_machine_id
from licraft.schema.offline import ActivationRenewal, ActivationRequest
from licraft.util.text_input import to_safe_line

_MAX_HOST_CHARS = 64


class Requester:
    """The machine that has sent a request. A malformed machine ID counts as none."""

    def __init__(self, request: ActivationRequest | ActivationRenewal) -> None:
        self.traits = list(dict.fromkeys(request.machine))
        self.host = to_safe_line(request.host)[:_MAX_HOST_CHARS]
        self.machine_id = ""
        with suppress(TextError):
            if is_one_machine(id := parse_machine_id(request.machine_id)):
                self.machine_id = id
        self._identifying = _list_traits(self.machine_id).intersection(self.traits)

    def match(self, activation: Activation) -> list[str]:
        """Return the traits for this machine's ticket, or none if it is another machine.

        They are all from the activation's first fingerprint, so it cannot drift to another machine.
        """
        first = activation.fingerprint.split()
        has_majority = is_same_machine(first, self.traits)
        # One of two traits is no majority, so a ticket with both would not survive a new name.
        if has_majority and len(first) > 2:
            return first
        stable = self._identifying.intersection(first)
        if stable and matches_machine(activation.machine_id, self.machine_id):
            stable &= _list_traits(activation.machine_id)
            if stable:
                return [trait for trait in first if trait in stable]
        return first if has_majority else []

    def update(self, activation: Activation, now_s: int) -> None:
        """Note this request in its machine's activation, which keeps its first machine ID."""
        activation.host = self.host or activation.host
        activation.machine_id = activation.machine_id or self.machine_id
        activation.renewed_s = now_s


def _list_traits(machine_id: str) -> set[str]:
    return {entry[1 : 1 + 2 * TRAIT_BYTES] for entry in machine_id.lower().split("-")[1:-1]}
