"""What customers and their applications do: activating, renewing and releasing machines."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import date

from licraft.activation.directory import ServiceDirectory, read_grace_days
from licraft.activation.history import CANCELLATION
from licraft.activation.keys import identify_sale, read_ticket_secret, write_ticket_secret
from licraft.activation.machines import Requester
from licraft.activation.replacements import (
    generate_activation_id,
    is_replacement_lost,
    recover_replacements,
)
from licraft.activation.store import Activation, Sale, Store
from licraft.core.licenses.license import LicenseCode
from licraft.errors import LicenseError, TextError
from licraft.offline.ticket import Ticket, TicketPeriod, sign_ticket
from licraft.schema.offline import ActivationRenewal, ActivationRequest, OfflineSeat
from licraft.schema.problems import PROBLEM_TYPE, Problem
from licraft.server.license.terms import DEFAULT_MAX_OFFLINE_S
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count
from licraft.util.text_input import to_safe_line
from licraft.util.value_parsing import parse_duration

MOVES_PER_MACHINE = 3
"""How many releases a key allows in a year for each of its machines."""
_DAY_S = 86_400
_YEAR_S = 365 * _DAY_S
_EPOCH = date(1970, 1, 1).toordinal()
_ALARM_S = 30 * _DAY_S
_MAX_NAMED_HOSTS = 3
_REPLACED = "was replaced: enter the new key, or ask the vendor for it"


class Refusal(Exception):
    """A request is denied. The message is for the customer."""

    def __init__(self, status: int, code: str, detail: str) -> None:
        super().__init__(detail)
        self.problem = Problem(status, code, detail, type=PROBLEM_TYPE + code)


class ActivationService:
    """The rules of activation. All methods raise Refusal, or LicenseError for a vendor's fault."""

    def __init__(
        self, directory: ServiceDirectory, store: Store, wall: Callable[[], float] = time.time
    ) -> None:
        self.directory = directory
        self.store = store
        self.wall = wall

    def activate(self, request: ActivationRequest) -> OfflineSeat:
        """Give a machine one of its key's places, or the one that it has."""
        machine = Requester(request)
        id = self.find_sale(request.key).id  # Without a key, nobody gets the write lock.
        with self._record_refusal(id, machine.host), self.store.transaction():
            sale = self.store.find_sale(id)
            assert sale is not None
            code = self.directory.read_product(sale.product)
            if code.feature != request.feature:
                detail = f"this activation key is for {code.feature}, not for {request.feature}"
                raise Refusal(403, "not_licensed", detail)
            active = self.store.list_machines(id)
            own = next(filter(machine.match, active), None)
            activation = own or self._build_activation(sale, machine.traits)
            machine.update(activation, int(self.wall()))
            seat = self._issue_ticket(sale, code, activation, machine.match(activation))
            if own is None:
                if len(active) >= sale.machines:
                    raise Refusal(409, "no_seats", self._describe_full_key(active))
                self._settle_moves(sale, machine)
                self.store.save(activation)
        if own:
            self.store.record_renewal(own)
        return seat

    @contextmanager
    def _record_refusal(self, sale: bytes, host: str) -> Iterator[None]:
        try:
            yield
        except Refusal as refusal:
            self.store.record_refusal(sale, int(self.wall()), host, str(refusal))
            raise

    def _build_activation(self, sale: Sale, traits: list[str], id: str = "") -> Activation:
        id = id or generate_activation_id(self.store, sale)
        return Activation(id, sale.id, " ".join(traits), "", int(self.wall()))

    def _settle_moves(self, sale: Sale, machine: Requester) -> None:
        """Give a machine that comes back its move back. A new machine makes all moves final."""
        moves = self.store.list_undoable_moves(sale.id, int(self.wall()) - _YEAR_S)
        if own := next(filter(machine.match, moves), None):
            own.is_move = own.is_undoable = False
            self.store.save(own)
        else:
            self.store.confirm_moves(moves)

    def _describe_full_key(self, active: list[Activation]) -> str:
        hosts = ", ".join(each.host or each.id for each in active[:_MAX_NAMED_HOSTS])
        return (
            f"this activation key is in use on {format_count(len(active), 'machine')} ({hosts}"
            f"{', ...' if active[_MAX_NAMED_HOSTS:] else ''}): deactivate one, or release it at "
            f"{self.directory.url}"
        )

    def renew(self, id: str, request: ActivationRenewal) -> OfflineSeat:
        """Give an activated machine a new ticket, with its product's current code."""
        machine = Requester(request)
        ticketed = self._authenticate(id, request.key)
        sale, activation = self.store.find_sale(ticketed.id), self.store.find_activation(id)
        if self.store.find_replacement(ticketed.id):
            raise Refusal(409, "removed", f"this machine's activation key {_REPLACED}")
        is_lost = is_replacement_lost(self.store, id, ticketed)
        if is_lost or not (sale and activation) or sale.changed_s < ticketed.changed_s:
            with self.store.transaction():  # The ticket is newer than a restored backup.
                sale = self._recover_sale(id, ticketed)
                if (activation := self.store.find_activation(id)) is None:
                    activation = self._build_activation(sale, machine.traits, id)
                    machine.update(activation, activation.since_s)
                    self.store.save(activation)
        traits = machine.match(activation)
        with self._record_refusal(sale.id, machine.host or activation.host):
            if traits and activation.is_undoable and not (activation.is_move or sale.is_canceled):
                self._readmit(activation)
            # A client of 1.0 sends no machine ID, and never again accepts an ID that was removed.
            is_given_up = sale.is_canceled and not request.machine_id
            if (
                traits
                and not activation.ended_s
                and (is_given_up or self._is_surplus(sale, machine))
            ):
                activation.ended_s = int(self.wall())
                with self.store.transaction():
                    self.store.save(activation)
            if sale.is_canceled or activation.ended_s:
                what = f"key {self._describe_end(sale)}" if sale.is_canceled else "was released"
                raise Refusal(409, "removed", f"this machine's activation {what}")
            if not traits:
                raise Refusal(403, "not_licensed", "this activation is another machine's")
            machine.update(activation, int(self.wall()))
            code = self.directory.read_product(sale.product)
            seat = self._issue_ticket(sale, code, activation, traits)
        self.store.record_renewal(activation)
        return seat

    def _readmit(self, activation: Activation) -> None:
        """Give a machine that has lost its place in a downgrade a free one, or raise Refusal."""
        with self.store.transaction():
            sale = self.store.find_sale(activation.sale)
            assert sale is not None
            if len(active := self.store.list_machines(sale.id)) >= sale.machines:
                detail = f"this machine has lost its place, and {self._describe_full_key(active)}"
                raise Refusal(409, "removed", detail)
            if not any(each.fingerprint == activation.fingerprint for each in active):
                activation.ended_s, activation.is_undoable = 0, False
                self.store.save(activation)

    def _is_surplus(self, sale: Sale, machine: Requester) -> bool:
        """Return whether other machines use all of a key's places.

        A restore can bring back machines that were released. Nothing says which ones, so only those
        count that have renewed since the newest was recovered.
        """
        active = self.store.list_machines(sale.id)
        if len(active) <= sale.machines:
            return False
        running = (each for each in active if each.renewed_s >= active[-1].since_s)
        others = {each.fingerprint for each in running if not machine.match(each)}
        return len(others) >= sale.machines and not machine.match(active[-1])

    def _describe_end(self, sale: Sale) -> str:
        if self.store.find_replacement(sale.id):
            return _REPLACED
        events = self.store.list_events(sale.id)
        is_refund = any(e.is_refunded for e in events) and all(
            e.kind != CANCELLATION for e in events
        )
        return "was canceled because its order was refunded" if is_refund else "was canceled"

    def deactivate(self, id: str, secret: str) -> None:
        """Release the machine that has a ticket's secret. Idempotent."""
        ticketed = self._authenticate(id, secret)
        with self.store.transaction():
            if self.store.find_replacement(ticketed.id):
                return
            sale = self._recover_sale(id, ticketed)
            self._move(sale, self.store.find_activation(id) or self._build_activation(sale, [], id))

    def release(self, sale: Sale, id: str) -> None:
        """Release one of a key's machines. Idempotent."""
        with self.store.transaction():
            if (activation := self.store.find_activation(id)) and activation.sale == sale.id:
                self._move(sale, activation)

    def _move(self, sale: Sale, activation: Activation) -> None:
        if activation.ended_s:
            if activation.is_undoable and not activation.is_move:
                self.store.confirm_moves([activation])  # It does not want its place back.
            return
        if not self.count_moves_left(sale):
            detail = "this activation key was moved too often in the past year: contact the vendor"
            raise Refusal(403, "limit_reached", detail)
        activation.ended_s = int(self.wall())
        activation.is_move = activation.is_undoable = True
        self.store.save(activation)

    def count_moves_left(self, sale: Sale) -> int:
        """Return how many more machines the customer may release now."""
        moves = self.store.count_moves(sale.id, int(self.wall()) - _YEAR_S)
        return max(0, MOVES_PER_MACHINE * sale.machines - moves)

    def find_sale(self, key: str) -> Sale:
        """Return the sale of a key as someone has pasted it."""
        try:
            sale = self.store.find_sale(identify_sale(key))
        except TextError as error:
            detail = f"this is not an activation key: {to_safe_line(str(error))}"
            raise Refusal(400, "invalid_request", detail) from None
        if sale is None:
            raise Refusal(403, "not_licensed", "this activation key is unknown: contact the vendor")
        if self.store.find_replacement(sale.id):
            raise Refusal(403, "not_licensed", f"this activation key {_REPLACED}")
        return sale

    def _authenticate(self, id: str, secret: str) -> Sale:
        """Return the sale as it was when a ticket was issued."""
        ticketed = read_ticket_secret(self.directory, id, secret)
        if ticketed is None:
            raise Refusal(404, "not_found", "this service did not issue this activation")
        return ticketed

    def _recover_sale(self, activation: str, ticketed: Sale) -> Sale:
        """Return a ticket's current sale, after recovering what a restore has undone."""
        if ticketed.product:
            recover_replacements(self.directory, self.store, activation, ticketed, int(self.wall()))
        sale = self.store.find_sale(ticketed.id)
        if sale is None or sale.changed_s < ticketed.changed_s:
            if not ticketed.product:
                raise LicenseError("a ticket's product is missing: copy its code file here")
            ticketed.name = sale.name if sale else ""
            self.store.save(sale := ticketed)
        return sale

    def check_health(self) -> None:
        """Raise Refusal if the vendor must act. Anyone may read the message."""
        codes = self.directory.read_products()
        unusable = (name for name in self.directory.list_products() if name not in codes)
        if not self.store.is_healthy():
            detail = "the database has an error: check the disk, and the service's log"
        elif any(map(self.store.is_sold, unusable)):
            detail = "a product's code cannot be used: run `licraft vendor activation list`"
        elif any(_has_expired(code, self.wall() + _ALARM_S) for code in codes.values()):
            detail = "a product's code needs renewal: run `licraft vendor activation renew-codes`"
        else:
            return
        raise Refusal(503, "internal", detail)

    def can_activate(self, sale: Sale) -> bool:
        """Return whether a sale's product has a code that is valid now."""
        code = self.directory.read_products().get(sale.product)
        return code is not None and not _has_expired(code, self.wall())

    def is_expired(self, sale: Sale) -> bool:
        """Return whether a key's last day has passed. Its grace days may still last."""
        return sale.last_day > 0 and _find_end_s(sale.last_day) <= self.wall()

    def _issue_ticket(
        self, sale: Sale, code: LicenseCode, activation: Activation, traits: list[str]
    ) -> OfflineSeat:
        now_s = int(self.wall())
        if sale.is_canceled:
            raise Refusal(403, "not_licensed", f"this activation key {self._describe_end(sale)}")
        key_last_day = sale.last_day and sale.last_day + read_grace_days(code)
        if key_last_day and _find_end_s(key_last_day) <= now_s:
            detail = f"this activation key expired on {date.fromordinal(sale.last_day)}"
            raise Refusal(403, "not_licensed", detail)
        if _has_expired(code, now_s):
            raise LicenseError(f"the code of {sale.product} has expired: run `renew-codes`")
        code_last_day = code.expires.toordinal() if code.expires else 0
        period = dict(code.options).get("offline")
        until_s = now_s + int(parse_duration(period) if period else DEFAULT_MAX_OFFLINE_S)
        for day in filter(None, (key_last_day, code_last_day)):
            until_s = min(until_s, _find_end_s(day))
        ticket = Ticket(
            id=activation.id,
            feature=code.feature,
            count=1,
            pool=self.directory.url,
            pool_key=self.directory.key.public,
            key=write_ticket_secret(self.directory, activation.id, sale),
            machine=traits,
            taken=now_s,
            until=until_s,
            host=activation.host,
            version=code.version or "",
            options=dict(code.program_options),
            code=code.code,
        )
        last_day = date.fromordinal(sale.last_day) if sale.last_day else None
        text = sign_ticket(ticket, self.directory.key.sign, TicketPeriod(last_day=last_day))
        return OfflineSeat(ticket.id, ticket.feature, 1, format_timestamp(until_s), text)


def _has_expired(code: LicenseCode, time_s: float) -> bool:
    return code.expires is not None and _find_end_s(code.expires.toordinal()) <= time_s


def _find_end_s(last_day: int) -> int:
    return (last_day + 1 - _EPOCH) * _DAY_S
