"""All routes of the HTTP API, in one module per resource.

To add a route, add it to `ROUTES` in the module of its resource, and have it call the component of
`LicenseServer` that handles it. `EXAMPLES` holds example bodies for the OpenAPI document.
"""

from licraft.api.routes import (
    administrators,
    backups,
    bookings,
    changes,
    checkouts,
    events,
    features,
    health,
    license,
    named_users,
    notifications,
    offline,
    policy,
    pool,
    queue,
    seat_release,
    servers,
    sites,
    usage,
)

CLIENT_ROUTES = checkouts.CLIENT_ROUTES
ROUTES = (
    *checkouts.ROUTES,
    *offline.ROUTES,
    *bookings.ROUTES,
    *queue.ROUTES,
    *seat_release.ROUTES,
    *changes.ROUTES,
    *features.ROUTES,
    *named_users.ROUTES,
    *license.ROUTES,
    *policy.ROUTES,
    *pool.ROUTES,
    *servers.ROUTES,
    *sites.ROUTES,
    *backups.ROUTES,
    *events.ROUTES,
    *usage.ROUTES,
    *notifications.ROUTES,
    *administrators.ROUTES,
    *health.ROUTES,
)
EXAMPLES = {
    **offline.EXAMPLES,
    **bookings.EXAMPLES,
    **seat_release.EXAMPLES,
    **changes.EXAMPLES,
    **events.EXAMPLES,
    **features.EXAMPLES,
    **license.EXAMPLES,
    **named_users.EXAMPLES,
    **policy.EXAMPLES,
    **pool.EXAMPLES,
    **servers.EXAMPLES,
    **sites.EXAMPLES,
    **backups.EXAMPLES,
    **usage.EXAMPLES,
    **notifications.EXAMPLES,
    **administrators.EXAMPLES,
}
