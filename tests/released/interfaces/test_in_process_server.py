"""Tests written against earlier releases call the request handlers of an in-process server."""

from licraft.testing import InProcessPool
from licraft.wire import CheckoutRequest

RELEASED_HANDLERS = """
    add_allocations add_code add_server audit authorizations book bookings bound_borrowing
    change_booking check checkin checkout checkout_all distribute drain end_booking end_own_booking
    feature features heartbeat history install_license install_policy latest_denials lead license
    offline policy pool preview_license preview_policy queue reached readiness remove_authorization
    remove_server renew_offline restore restore_usage return_offline rules saved serve_first
    set_clock set_pool take_offline usage usage_report watch write_off
"""


async def test_the_handlers_keep_their_released_names():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 30})
        await pool.checkout("alpha", CheckoutRequest("cad", count=12))
        server = pool.server("alpha")
        handlers = {name: getattr(server, name, None) for name in RELEASED_HANDLERS.split()}
        assert [name for name, handler in handlers.items() if not callable(handler)] == []
        assert (server.feature("cad").deployed, server.feature("cad").in_use) == (30, 12)
