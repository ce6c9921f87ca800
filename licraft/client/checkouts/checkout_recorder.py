"""Which of a client's checkouts are in its recovery record. See `offline.checkout_records`."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.validity import SeatState
from licraft.offline.checkout_records import LONG_TTL_S, MAX_RECORDED, CheckoutRecord
from licraft.schema.checkouts import CheckinAnswer


class CheckoutRecorder:
    """Keeps each checkout on record from its grant until a server confirms its checkin."""

    def __init__(self) -> None:
        self.record: CheckoutRecord | None = None
        self._recorded: dict[HeldCheckout, None] = {}
        self._unconfirmed: list[HeldCheckout] = []
        """Returned checkouts that stay locked, because repeating their `id` may get them back."""

    def update(self, changed: Iterable[HeldCheckout], renewed: Container[HeldCheckout]) -> None:
        """Record the current tokens of the `changed` checkouts, and drop those that are lost."""
        if self.record is None:
            return
        is_outdated = False
        for checkout in changed:
            if checkout in self._recorded:
                if _is_returned(checkout):
                    continue
                del self._recorded[checkout]
                is_outdated = True
            if (
                checkout.ttl_s > LONG_TTL_S
                and checkout in renewed
                and not (checkout.needs_no_server or checkout.is_repeatable)
                and len(self._recorded) < MAX_RECORDED
            ):
                self._recorded[checkout] = None
                is_outdated = True
        if is_outdated:
            self._save()

    def finish_checkin(self, tokens: Sequence[str], response: CheckinAnswer | None) -> None:
        """Drop the checkouts whose checkin `response` confirms, and leave the others to recovery.

        An `unknown` checkout is unconfirmed: the checkin may not have reached its server.
        """
        sent = set(tokens)
        returned = [each for each in self._recorded if each.token in sent and _is_returned(each)]
        unconfirmed = [
            each
            for each in returned
            if response is None or (response.unknown and each.id not in response.released)
        ]
        repeatable = [each for each in unconfirmed if each.application_id is not None]
        self._unconfirmed += [each for each in repeatable if each not in self._unconfirmed]
        self._leave([each for each in unconfirmed if each not in repeatable])
        self._drop([each for each in returned if each not in repeatable])

    def leave_unconfirmed(self, requested_ids: Container[str | None]) -> None:
        """Leave the unconfirmed checkins to recovery, unless a request may get the seats back."""
        self._leave([e for e in self._unconfirmed if e.application_id not in requested_ids])

    def forget_returned(self, application_id: str) -> None:
        """Drop the returned checkouts with this ID, because the application uses it again."""
        same = (each for each in self._recorded if each.application_id == application_id)
        self._drop([*filter(_is_returned, same)])

    def forget_all(self) -> None:
        """Drop all checkouts, whose checkins may be those of a parent process."""
        self._drop(list(self._recorded))

    def close(self) -> None:
        """Leave all returned checkouts to recovery, and delete the record."""
        self._leave([*filter(_is_returned, self._recorded)])
        self.forget_all()

    def _leave(self, returned: Sequence[HeldCheckout]) -> None:
        if returned and self.record is not None:
            # An exchange would pass a time limit on, even if the checkin has arrived.
            exchange_s = min(each.ttl_s if each.ends_at is None else 0.0 for each in returned)
            self.record.leave_returned([each.to_recorded_seat() for each in returned], exchange_s)
            self._drop(returned)

    def _drop(self, checkouts: Sequence[HeldCheckout]) -> None:
        if recorded := [each for each in checkouts if each in self._recorded]:
            for checkout in recorded:
                del self._recorded[checkout]
            self._unconfirmed = [each for each in self._unconfirmed if each in self._recorded]
            self._save()

    def _save(self) -> None:
        if self.record is not None:
            self.record.save([each.to_recorded_seat() for each in self._recorded])


def _is_returned(checkout: HeldCheckout) -> bool:
    return checkout.current_validity().state is SeatState.RETURNED
