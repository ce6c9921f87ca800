"""Rendering of the `licraft top` screen for a terminal of any size."""

from collections.abc import Callable, Sequence
from datetime import datetime

from rich.cells import set_cell_size
from rich.text import Text

from licraft.alerts.pool_alerts import collect_alerts
from licraft.cli.common.terminal.output import (
    Columns,
    fit_columns,
    format_age,
    format_seats,
    format_table_lines,
    lay_out_columns,
    sanitize_for_terminal,
)
from licraft.cli.common.views.pool_summary import (
    count_blocked_requests,
    count_reserved_seats,
    count_used_seats,
    count_waiting_requests,
    format_pool_summary,
    format_use,
)
from licraft.cli.common.views.queue_messages import format_queue_position, format_wait_reason
from licraft.cli.common.views.seat_counts import format_available, format_limit
from licraft.cli.features import FEATURE_COLUMNS, PRODUCT_COLUMNS, list_omitted_site_columns
from licraft.cli.top.pool_state import SORT_ORDERS, ObservedPool
from licraft.cli.top.ui_state import UiState
from licraft.core.seat_counts import SEAT
from licraft.schema.checkouts import AuthorizationView
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.features import FeatureView
from licraft.schema.queue import QueuedView, QueuePosition
from licraft.util.headings import name_heading
from licraft.util.plurals import format_count
from licraft.util.user_host_matching import fold_name
from licraft.util.value_parsing import format_duration

_BAR_WIDTH = 16
_MAX_PRODUCTS = 2
_SITE_COLUMNS = ("AT PARENT", "AT SITES")
_OVERVIEW_KEY_HINTS = "q quit   ? help   Enter open   / search   s sort   d denials"
_FEATURE_KEY_HINTS = "Esc back   / search   d denials   q quit"
_HELP = """\
Up, Down, PgUp, PgDn   select a row
Enter                  show who holds seats of the selected feature
Esc                    go back, or clear the search
/                      search features, products, users, hosts and apps
s                      sort features by another column
d                      show only denials, or all events
q                      quit

FREE: seats available to anyone. RESERVED: idle seats that are
reserved or booked. DENIED: denials in the last hour.
QUEUE: all waiting requests. NEEDED: the seats that they compete for.
LAST SEEN: time since the client's last heartbeat. A healthy
client sends about three heartbeats a minute."""

_HIGHLIGHTED_EVENTS = (EventKind.DENIED, EventKind.EXPIRED, EventKind.REVOKED)


def visible_features(observed_pool: ObservedPool, ui: UiState) -> list[FeatureView]:
    """Return the features that match the search, in the selected sort order."""
    denied = observed_pool.count_recent_denials()
    order = SORT_ORDERS[ui.order]
    found = [
        feature
        for feature in observed_pool.features
        if any(
            ui.search.lower() in name.lower()
            for name in (feature.feature, *(product.name for product in feature.products or []))
        )
    ]
    return sorted(found, key=lambda feature: order(feature, denied))


def visible_holders(observed_pool: ObservedPool, ui: UiState) -> list[AuthorizationView]:
    """Return the checkouts of the viewed feature that match the search, oldest first."""
    return [
        h
        for h in observed_pool.holders
        if ui.feature in (h.feature, (h.product or h).feature) and _matches_search(h, ui)
    ]


def _matches_search(row: AuthorizationView | QueuedView, ui: UiState) -> bool:
    client = row.client
    product = f" {row.product.feature}" if row.product else ""
    return fold_name(ui.search) in fold_name(f"{client.user} {client.host} {client.app}{product}")


def visible_row_keys(observed_pool: ObservedPool, ui: UiState) -> list[str]:
    """Return the feature name or checkout id of each table row, for `UiState.handle_key`."""
    if ui.feature:
        return [holder.id for holder in visible_holders(observed_pool, ui)]
    return [feature.feature for feature in visible_features(observed_pool, ui)]


def render_screen(observed_pool: ObservedPool, ui: UiState, columns: int, lines: int) -> list[Text]:
    """Render the summary, main table, recent events and key hints in at most `lines` lines."""
    if ui.show_help:
        return [Text(line) for line in [*_HELP.splitlines(), "", "Press any key to go back"]][
            :lines
        ]
    top = _render_header(observed_pool, ui)[: 3 if lines >= 8 else 1]
    events = _render_events(
        observed_pool, ui, max(0, (lines - len(top) - 2) // 3) if lines >= 14 else 0
    )
    room = lines - len(top) - len(events) - 1
    if ui.feature:
        prices = _render_product_table(observed_pool, ui, columns, room // 2)
        queue = _render_queue_table(observed_pool, ui, columns, (room - len(prices)) // 2)
        holders = _render_holder_table(observed_pool, ui, columns, room - len(prices) - len(queue))
        table = [*prices, *holders, *queue]
    else:
        table = _render_feature_table(observed_pool, ui, columns, room)
    blank = [Text()] * (room - len(table))
    keys = Text(_FEATURE_KEY_HINTS if ui.feature else _OVERVIEW_KEY_HINTS, style="dim")
    if ui.is_typing_search:
        keys = Text(f"search: {sanitize_for_terminal(ui.search)}\u2588")
    return [*top, *table, *blank, *events, keys][:lines]


def _render_header(observed_pool: ObservedPool, ui: UiState) -> list[Text]:
    """Render the summary of the pool or of the viewed feature, and the active search."""
    if observed_pool.outage_message:
        first = Text(sanitize_for_terminal(observed_pool.outage_message), style="bold red")
    else:
        well = not collect_alerts(observed_pool.pool) and not any(
            feature.wanted for feature in observed_pool.features
        )
        first = Text(
            sanitize_for_terminal(format_pool_summary(observed_pool.pool, observed_pool.features)),
            style="bold" if well else "bold yellow",
        )
    about = f"pool {observed_pool.pool.shown_as or observed_pool.pool.pool}, sorted by {ui.order}"
    if observed_pool.pool.site:
        about = f"site {observed_pool.pool.site} of {observed_pool.pool.parent}, {about}"
    if ui.feature:
        about = _summarize_feature(ui.feature, observed_pool)
    if ui.search and not ui.is_typing_search:
        about += f", matching {ui.search!r}"
    return [first, Text(sanitize_for_terminal(about), style="dim"), Text()]


def _summarize_feature(name: str, observed_pool: ObservedPool) -> str:
    """Return a one-line summary of a feature's seat counts."""
    found = next((feature for feature in observed_pool.features if feature.feature == name), None)
    if found is None:
        return f"{name}: no longer in the license"
    waits = f", {found.wanted} needed" if found.wanted else ""
    waits += (
        f", {count_waiting_requests(found)} in the queue" if count_waiting_requests(found) else ""
    )
    status = "" if found.status == "valid" else f", {found.status}"
    idle = f", {count_reserved_seats(found)} reserved" if count_reserved_seats(found) else ""
    if found.at_sites:
        idle += f", {found.at_sites} leased to sites, whose holders are not listed here"
    return f"{name}: {format_use([found])}{idle}{waits}{status}"


def _render_feature_table(
    observed_pool: ObservedPool, ui: UiState, columns: int, max_rows: int
) -> list[Text]:
    denied = observed_pool.count_recent_denials()
    omitted = list_omitted_site_columns(observed_pool.features)
    limit = name_heading(
        "SEATS", (each.seat_counts.unit != SEAT for each in observed_pool.features)
    )
    table: dict[str, Callable[[FeatureView], object]] = {
        "FEATURE": lambda feature: feature.feature,
        "": _render_usage_bar,
        "IN USE": count_used_seats,
        "RESERVED": lambda feature: count_reserved_seats(feature) or None,
        limit: lambda feature: format_limit(feature.seat_counts),
        "FREE": lambda feature: format_available(feature.seat_counts),
        **{name: FEATURE_COLUMNS[name] for name in _SITE_COLUMNS if name not in omitted},
        "NEEDED": lambda feature: feature.wanted or None,
        "QUEUE": lambda feature: count_waiting_requests(feature) or None,
        "DENIED": lambda feature: denied[feature.feature] or None,
        "STATUS": lambda feature: "" if feature.status == "valid" else feature.status,
        "PRODUCTS": lambda feature: _summarize_products(feature, ui),
    }
    if not any(feature.products for feature in observed_pool.features):
        del table["PRODUCTS"]
    if not any(map(count_reserved_seats, observed_pool.features)):
        del table["RESERVED"]
    if not any(
        count_blocked_requests(f) or count_waiting_requests(f) != f.wanted
        for f in observed_pool.features
    ):
        del table["QUEUE"]
    spare = ("STATUS", "", "DENIED", "PRODUCTS")
    optional = (*spare, *_SITE_COLUMNS, limit, "NEEDED", "QUEUE", "RESERVED", "IN USE")
    found = visible_features(observed_pool, ui)
    chosen = ui.selected_row([feature.feature for feature in found])
    return _render_table(
        table, found, lambda f: f.feature == chosen, _feature_color, optional, columns, max_rows
    )


def _summarize_products(feature: FeatureView, ui: UiState) -> str:
    """List the products that take the most of a feature's units, such as `sim 50, mesh 21`.

    Those that match the search come first.
    """
    products = sorted(
        feature.products or [], key=lambda p: (ui.search.lower() not in p.name.lower(), -p.units)
    )
    parts = [f"{product.name} {product.units}" for product in products[:_MAX_PRODUCTS]]
    return ", ".join(parts + ["..."] * (len(products) > _MAX_PRODUCTS))


def _render_product_table(
    observed_pool: ObservedPool, ui: UiState, columns: int, max_rows: int
) -> list[Text]:
    """Render the prices that the viewed feature has a part in, followed by a blank line.

    The products that match the search come first, and then those that take the most units.
    """
    found = [
        product
        for feature in observed_pool.features
        if feature.feature == ui.feature
        for product in (*(feature.products or []), *(feature.prices or []))
    ]
    if not found or max_rows < 3:
        return []
    found.sort(key=lambda p: (ui.search.lower() not in p.name.lower(), -p.units))
    optional = ("STATUS", "EXPIRES", "LEVEL", "CAP", "PAID WITH")
    table = _render_table(
        PRODUCT_COLUMNS, found, lambda _: False, lambda _: "", optional, columns, max_rows - 1
    )
    return [*table, Text()]


def _select_count_columns(
    rows: Sequence[AuthorizationView | QueuedView],
) -> Columns[AuthorizationView | QueuedView]:
    """Return the columns for the seats of `rows`, with any products and units."""
    if not any(row.product for row in rows):
        return {"SEATS": lambda row: row.count}
    return {
        "PRODUCT": lambda row: (row.product or row).feature,
        "SEATS": lambda row: (row.product or row).count,
        "PAID": lambda row: f"{row.count} {row.feature}" if row.product else "",
    }


def _render_holder_table(
    observed_pool: ObservedPool, ui: UiState, columns: int, max_rows: int
) -> list[Text]:
    table: Columns[AuthorizationView] = {
        "USER": lambda holder: holder.client.user,
        "HOST": lambda holder: holder.client.host,
        **_select_count_columns(observed_pool.holders),
        "HELD FOR": lambda holder: format_age(holder.granted_at),
        "LAST SEEN": lambda holder: format_age(holder.last_heartbeat),
        "APP": lambda holder: holder.client.app,
        "SERVER": lambda holder: holder.server,
        "ID": lambda holder: holder.id,
    }
    optional = ("ID", "SERVER", "APP", "LAST SEEN", "SEATS", "HOST")
    found = visible_holders(observed_pool, ui)
    if observed_pool.holders_feature != ui.feature:
        return []  # The holders have not been fetched yet.
    if not found:
        return [Text("No holders match the search" if ui.search else "Nobody holds a seat")][
            :max_rows
        ]
    chosen = ui.selected_row([holder.id for holder in found])
    return _render_table(
        table, found, lambda h: h.id == chosen, lambda _: "", optional, columns, max_rows
    )


def _render_queue_table(
    observed_pool: ObservedPool, ui: UiState, columns: int, max_rows: int
) -> list[Text]:
    """Render the table of requests that are waiting for the selected feature.

    The table follows a blank line. It lists the requests that match the user's search, as many as
    fit.
    """
    table: Columns[QueuedView] = {
        "QUEUE": lambda request: request.place,
        "USER": lambda request: request.client.user,
        "HOST": lambda request: request.client.host,
        **_select_count_columns(observed_pool.queue),
        "WAITING": lambda request: format_age(request.since),
        "REASON": lambda request: format_wait_reason(request.reason),
    }
    # A request for a product may also stand in the queues of the features that can pay for it.
    found = [r for r in observed_pool.queue if r.feature == ui.feature and _matches_search(r, ui)]
    if observed_pool.holders_feature != ui.feature or not found or max_rows < 3:
        return []
    optional = ("HOST", "SEATS", "WAITING")
    return [
        Text(),
        *_render_table(
            table, found, lambda _: False, lambda _: "", optional, columns, max_rows - 1
        ),
    ]


def _render_usage_bar(feature: FeatureView) -> str:
    """Render the fraction of a feature's seats that are in use as a bar."""
    if feature.seat_counts.kind == "nothing":
        return ""
    part = feature.seat_counts.fullness
    full = min(_BAR_WIDTH, int(part * _BAR_WIDTH + (0.5 if part < 1 else 0)))
    return "\u2588" * full + "\u2591" * (_BAR_WIDTH - full)


def _feature_color(feature: FeatureView) -> str:
    """Return the color of a feature's table row.

    The color is red if users are waiting or the license is not valid, and yellow if no seats are
    free. The row's text conveys the same information without color.
    """
    if feature.wanted or feature.status != "valid":
        return "red"
    return "yellow" if feature.seat_counts.is_full and not feature.obtainable else ""


def _render_table[T](
    table: Columns[T],
    rows: Sequence[T],
    is_chosen: Callable[[T], bool],
    style: Callable[[T], str],
    optional: Sequence[str],
    columns: int,
    max_lines: int,
) -> list[Text]:
    """Render a table of at most `max_lines` lines, scrolled to the selected row.

    If the table is too wide, the columns named in `optional` are dropped in that order.
    """
    at = next((i for i, row in enumerate(rows) if is_chosen(row)), 0)
    begin = max(0, min(at - (max_lines - 1) // 2, len(rows) - (max_lines - 1)))
    shown = rows[begin : begin + max(0, max_lines - 1)]
    head, *texts = format_table_lines(
        fit_columns(lay_out_columns(table, shown, ""), optional, columns)
    )
    lines = [Text(head, style="dim")]
    for row, text in zip(shown, texts, strict=True):
        chosen = " reverse" if is_chosen(row) else ""
        lines.append(Text(set_cell_size(text, columns), style=f"{style(row)}{chosen}".strip()))
    return lines[: max(0, max_lines)]


def _render_events(observed_pool: ObservedPool, ui: UiState, max_rows: int) -> list[Text]:
    """Render a heading and the most recent events, newest first."""
    if max_rows < 2:
        return []
    found: list[PoolEvent] = []
    for event in reversed(observed_pool.denials if ui.denials_only else observed_pool.events):
        if len(found) == max_rows - 1:
            break
        if event.is_about(ui.feature):
            found.append(event)
    units = {each.feature: each.seat_counts.unit for each in observed_pool.features}
    head = "DENIALS" if ui.denials_only else "RECENT ACTIVITY"
    return [
        Text(head, style="dim"),
        *(_render_event_line(each, units.get(each.feature, SEAT)) for each in found),
    ]


def _render_event_line(event: PoolEvent, unit: str) -> Text:
    try:
        at = datetime.fromisoformat(event.time).astimezone().strftime("%H:%M:%S")
    except ValueError:
        at = " " * 8
    style = "yellow" if event.kind in _HIGHLIGHTED_EVENTS else ""
    return Text(f"{at}  {sanitize_for_terminal(describe_event(event, unit))}", style=style)


def describe_event(event: PoolEvent, unit: str = SEAT) -> str:
    """Describe a pool event in one sentence."""
    if event.kind is EventKind.MISSED:
        return (
            f"{format_count(event.count, 'event was', 'events were')} skipped because too many "
            "arrived"
        )
    client = event.client
    what = format_seats(event.count, event.feature, unit)
    if product := event.product:
        what = format_seats(product.count, product.feature)
        # A request that is held up by a cap has a count of 0, which is not its price.
        if event.count or event.kind not in (EventKind.WAITING, EventKind.DENIED):
            what += f" ({event.count} {event.feature})"
    if client is None:
        who = "somebody"
    else:
        who = f"{client.user or 'somebody'}{f' on {client.host}' if client.host else ''}"
    for_s = f" after {format_duration(int(event.seconds))}" if event.seconds >= 1 else ""
    match event.kind:
        case EventKind.GRANTED:
            return f"{who} checked out {what}{for_s and f'{for_s} of waiting'}"
        case EventKind.RETURNED:
            return f"{who} checked in {what}{for_s}"
        case EventKind.EXPIRED:
            return f"{who} stopped sending heartbeats and lost {what}{for_s}"
        case EventKind.REVOKED:
            return f"{who} had {what} revoked{for_s}"
        case EventKind.REPRICED:
            return f"{who} now holds {what}"
        case EventKind.WAITING:
            position = QueuePosition(event.place, event.reason)
            return (
                f"{who} is waiting for "
                f"{what}{f': {format_queue_position(position)}' if position else ''}"
            )
        case EventKind.DENIED:
            return f"{who} was denied {what}{for_s}: {event.help or event.text}"
        case _:
            return event.text or event.kind
