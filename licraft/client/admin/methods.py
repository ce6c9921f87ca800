"""The monitoring, admin and booking methods of `AsyncClient` and `Client`, for all subjects.

Each method wraps one endpoint of the HTTP API. The module of its subject defines it as a coroutine
function, and `make_blocking` derives the synchronous version for `Client`.
"""

from licraft.client.admin.access_methods import AccessMethods, AsyncAccessMethods
from licraft.client.admin.booking_methods import AsyncBookingMethods, BookingMethods
from licraft.client.admin.conditional import ConditionalChanges
from licraft.client.admin.license_methods import AsyncLicenseMethods, LicenseMethods
from licraft.client.admin.monitoring_methods import AsyncMonitoringMethods, MonitoringMethods
from licraft.client.admin.pool_methods import AsyncPoolMethods, PoolMethods
from licraft.client.admin.seat_methods import AsyncSeatMethods, SeatMethods
from licraft.client.admin.site_methods import AsyncSiteMethods, SiteMethods


class AsyncAdminMethods(
    AsyncMonitoringMethods,
    AsyncSeatMethods,
    AsyncLicenseMethods,
    AsyncAccessMethods,
    AsyncPoolMethods,
    AsyncSiteMethods,
    AsyncBookingMethods,
    ConditionalChanges,
):
    """The methods of `AsyncClient` that inspect and administer the pool.

    Methods that change the pool require the admin token, except for the booking methods. `audit`
    and `preview_license` require the admin token too.

    To read your own write, pass the `index` that a change returned to a method that takes an
    `index`. The server then responds only after it has applied the Raft log up to that index.
    """


class AdminMethods(
    MonitoringMethods,
    SeatMethods,
    LicenseMethods,
    AccessMethods,
    PoolMethods,
    SiteMethods,
    BookingMethods,
    ConditionalChanges,
):
    """The methods of `Client` that inspect and administer the pool.

    These are the blocking versions of the methods of `AsyncAdminMethods`.
    """
