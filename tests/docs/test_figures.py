"""The numbers in `capacity.rst` are those that the code goes by."""

from pathlib import Path

from released import configuration

from docs import reference
from licraft.api.protocol import ConnectionLimits
from licraft.client import async_client
from licraft.config import settings
from licraft.core.rules import membership
from licraft.core.seats import pool_held_seats
from licraft.core.site_records import sites
from licraft.licensing import license_file
from licraft.schema import fields, offline
from licraft.server.seats import grants, wait_queue

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/capacity.rst"
MOST = {
    "servers in a pool": settings.MAX_SERVERS,
    "license codes in a license file": license_file.MAX_CODES,
    "bytes in a license file": fields.MAX_LICENSE_BYTES,
    "seats in a license code": fields.MAX_COUNT,
    "checkouts per server": grants.MAX_CHECKOUTS,
    "waiting requests per feature and server": wait_queue.MAX_QUEUE,
    "waiting requests per user and server": wait_queue.MAX_PER_USER,
    "connections per server": ConnectionLimits().connections,
    "seconds that a request can wait for a seat": fields.MAX_WAIT_S,
    "checkouts per ``Client``": async_client.MAX_CLIENT_CHECKOUTS,
    "seats in one offline checkout": offline.MAX_OFFLINE_SEATS,
    "offline checkouts and bookings in a pool": pool_held_seats.MAX_POOL_HELD,
    "vendor keys per server": configuration.MOST["vendor_keys"],
    "sites of a pool": sites.MAX_SITES,
    "servers removed over the lifetime of a pool": membership.MAX_PAST_NAMES,
}


def test_the_page_of_limits_has_the_numbers_of_the_code() -> None:
    rows = reference.entries(PAGE.read_text("utf-8"))
    lines = [cells for head, cells in rows if head == "Maximum number of"]
    exact = [(what, number) for what, number in lines[1:] if not number.startswith("about")]
    documented = {what: float(number.replace(",", "")) for what, number in exact}
    assert documented == MOST
