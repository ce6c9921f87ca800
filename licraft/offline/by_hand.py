"""Offline checkout for an air-gapped machine: create a request text and accept the response text.

The checkout period starts when the request is created, no matter how long the exchange takes.
"""

from __future__ import annotations

from licraft.errors import TextError
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.storage_directory import ASKED_SUFFIX
from licraft.offline.text_exchange import (
    RequestPayload,
    decode_id,
    decode_response_text,
    encode_id,
    encode_request_text,
    generate_offline_id,
)
from licraft.offline.ticket import Ticket, extract_ticket_text, parse_ticket
from licraft.offline.trusted_time import TrustedTime


def ask(
    files: SavedSeats,
    feature: str,
    days: float | None = None,
    count: int = 1,
    version: str = "",
    user: str = "",
    host: str = "",
) -> str:
    """Save a pending request on this machine, and return the request text to take to the pool.

    If `days` is omitted, the pool's default duration applies.
    """
    id = generate_offline_id()
    moment = TrustedTime.from_wall_clock(files.clock)
    machine = files.machine
    ticket = Ticket(id, feature, count, "", "", "", machine, 0, 0, user, host, version)
    files.save(SavedSeat(ticket, moment.seen_s, moment, by_text=True), ASKED_SUFFIX)
    traits = bytes.fromhex("".join(machine))
    minutes = max(1, round(days * 1440)) if days else 0
    return encode_request_text(
        RequestPayload(decode_id(id), traits, feature, count, minutes, user, host, version)
    )


def accept(files: SavedSeats, text: str) -> SavedSeat:
    """Save the offline seats that the pool granted to this air-gapped machine.

    The pool's response is either a short text for typing or a full signed ticket. Raises TextError
    if it is invalid or matches no pending request.
    """
    waiting = [pending_seat for pending_seat in files.asked() if pending_seat.by_text]
    signed = extract_ticket_text(text)
    for pending_seat in waiting:
        ticket = (
            _ticket_from_long_response(signed, pending_seat)
            if signed
            else _ticket_from_short_response(text, pending_seat)
        )
        if ticket is not None:
            pending_seat.ticket = ticket
            pending_seat.signed = signed
            return files.keep(pending_seat)
    if not waiting:
        raise TextError(
            "this machine has no pending request: create one with `licraft offline request`"
        )
    raise TextError("this answer is for another request, or several of its groups are mistyped")


def _ticket_from_short_response(text: str, pending_seat: SavedSeat) -> Ticket | None:
    answer = decode_response_text(text, pending_seat.ticket.id)
    if answer is None:
        return None
    given = pending_seat.ticket
    return Ticket(
        given.id,
        given.feature,
        given.count,
        "",
        "",
        encode_id(answer.key),
        given.machine,
        0,
        answer.lasts_s,
        given.user,
        given.host,
        answer.version,
        answer.options,
    )


def _ticket_from_long_response(text: str, pending_seat: SavedSeat) -> Ticket | None:
    ticket, _, _ = parse_ticket(text)
    return ticket if ticket.id == pending_seat.ticket.id else None
