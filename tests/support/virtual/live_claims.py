"""The invariant that no running checkout counts as released.

A server neither adopts nor restores a checkout whose claim it believes to be released. If it
believes that of a running one, the next failure of the checkout's server costs a program its seat.
"""

from licraft.server.seats.tokens import decode_trusted_token


def find_released_checkout(pool, name, is_relied_on=lambda _: True):
    """Describe a checkout in the ledger of the server `name` that counts as released, or return "".

    After a crash, a ledger can still list checkouts that have ended: `is_relied_on` takes an ID.
    """
    if name not in pool.running or not (server := pool.server(name)).lease.is_valid():
        return ""
    modes = server.clients.seat_modes
    finder = server.clients.quota_claimer.missing_claims
    for seat in server.grants.ledger:
        if seat.id in server.state.quotas.claims or modes.lingering.is_lingering(seat.id):
            continue
        if seat.product and seat.product.is_leveled:
            continue  # Its group decides.
        roster = modes.sharing.sharers.get(seat.id)
        holders = [each.fields for each in roster.sharers.values()] if roster else ()
        for fields in holders or [decode_trusted_token(seat.token)]:
            if finder.is_claim_released(fields) and is_relied_on(seat.id):
                return f"released: {name} takes the running checkout {fields} for an ended one"
    return ""


def assert_no_checkout_is_released(*pools):
    for pool in pools:
        for name in pool.running:
            assert not (fault := find_released_checkout(pool, name)), fault
