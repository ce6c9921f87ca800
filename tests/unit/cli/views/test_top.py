"""What `licraft top` shows and what its keys do, on a terminal of any size."""

import itertools

import pytest
from rich.cells import cell_len

from licraft.cli.top.pool_state import SORT_ORDERS, ObservedPool
from licraft.cli.top.render import describe_event, render_screen, visible_features, visible_row_keys
from licraft.cli.top.terminal import decode_keys
from licraft.cli.top.ui_state import UiState
from licraft.core.seat_counts import UNIT, SeatCounts
from licraft.schema.checkouts import AuthorizationView, ClientInfo, FeatureCount
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.features import BorrowingView, FeatureView, ProductView
from licraft.schema.licenses import LicenseView
from licraft.schema.pool import PoolView
from licraft.schema.queue import QueuedView
from licraft.schema.servers import ServerView

HOSTILE = "eve\x1b[31m\r\n\u202e\u9ec4"


def feature(name: str, in_use: int, waiting: int = 0) -> FeatureView:
    """A feature of ten seats."""
    borrowing = BorrowingView(True, 0)
    parts = (None, 10, 10, 0, in_use, 0, waiting, 0, None, None, "valid", borrowing, {})
    return FeatureView(name, *parts, pool_waiting=waiting, wanted=waiting)


def holder(user: str, id: str) -> AuthorizationView:
    client = ClientInfo("c", user, HOSTILE, 7, "cad.exe")
    return AuthorizationView(id, "cad", 1, client, "alpha", "2026-11-21T12:00:00Z", "")


def event(kind: EventKind, name: str = "cad", **more) -> PoolEvent:
    client = ClientInfo("c", "ann", "ws12", 7, "cad.exe")
    about = {"feature": name, "count": 2, "client": client} | more
    return PoolEvent("a.1.1", "2026-11-21T12:00:00.125000Z", kind, "alpha", **about)


def seen() -> ObservedPool:
    server = ServerView("alpha", "leader", "up", "http://a", 1, 2.5, 3, 10)
    pool = PoolView(
        "acme", "alpha", "serving", "alpha", 3, 9, [], [server], LicenseView(7, "00"), [], "1"
    )
    found = ObservedPool(pool, [feature("cad", 9), feature("cam", 10), feature("sim", 10, 2)])
    found.features += [feature(f"{HOSTILE}{i}", 0) for i in range(50)]
    found.holders = [holder(HOSTILE, "id-1"), holder("bob", "id-2")]
    found.holders_feature = "cad"
    found.record_event(event(EventKind.GRANTED))
    found.record_event(event(EventKind.REFUSED))
    found.record_event(event(EventKind.DENIED, "sim", text=HOSTILE))
    return found


def text(view: UiState, columns: int = 80, lines: int = 24) -> str:
    return "\n".join(line.plain for line in render_screen(seen(), view, columns, lines))


def after(*pressed: str, view: UiState | None = None) -> UiState:
    view = view or UiState()
    for key in pressed:
        view.handle_key(key, visible_row_keys(seen(), view))
    return view


def test_full_features_with_waiting_requests_come_first():
    assert [f.feature for f in visible_features(seen(), UiState())][:3] == ["sim", "cam", "cad"]
    assert text(UiState()).splitlines()[0].startswith("sim is full, 2 seats needed")


@pytest.mark.parametrize(
    "view",
    [UiState(), UiState(feature="cad"), UiState(show_help=True), UiState(is_typing_search=True)],
)
def test_screen_fits_any_terminal_and_names_are_escaped(view):
    for columns, lines in itertools.product((1, 20, 80, 200), range(1, 40)):
        shown = render_screen(seen(), view, columns, lines)
        assert len(shown) <= lines
        assert all(c.isprintable() for line in shown for c in line.plain)
    wide = [line for line in render_screen(seen(), view, 80, 24) if line.plain.startswith("eve")]
    assert all(cell_len(line.plain) <= 80 for line in wide)


def test_selection_survives_a_change_of_sort_order():
    view = after("down", "down")
    assert view.selected_key == "cad"
    assert after("s", view=view).order == list(SORT_ORDERS)[1]
    assert view.selected_key == "cad"
    assert (
        after("end", "down", "page up", "home", view=view).selected_key
        == visible_row_keys(seen(), view)[0]
    )


def test_enter_shows_the_holders_and_escape_goes_back():
    view = after("down", "down", "enter")
    assert view.feature == "cad"
    assert "bob" in text(view)
    assert after("escape", view=view).feature == ""
    assert view.selected_key == "cad"


def test_search_input_captures_shortcut_keys():
    view = after("/", "s", "i", "q", "backspace")
    assert (view.search, view.should_quit) == ("si", False)
    assert visible_row_keys(seen(), view) == ["sim"]
    assert after("enter", "escape", view=view).search == ""
    assert after("q", view=view).should_quit


def test_holders_are_searched_by_user_machine_and_program():
    view = UiState(feature="cad", search="BOB")
    assert visible_row_keys(seen(), view) == ["id-2"]
    assert "No holders match the search" in text(UiState(feature="cad", search="zoe"))


def test_feature_view_lists_its_queue_with_positions_and_reasons():
    found = seen()
    found.queue = [
        QueuedView(place, "", "cad", 1, ClientInfo(user=user), "alpha", "", reason=reason)
        for place, (user, reason) in enumerate([("zoe", "limit"), (HOSTILE, "")], 1)
    ]
    lines = [
        " ".join(line.plain.split())
        for line in render_screen(found, UiState(feature="cad"), 120, 24)
    ]
    at = lines.index("QUEUE USER HOST SEATS WAITING REASON")
    assert lines[at + 1].startswith("1 zoe")
    assert lines[at + 1].endswith("limit reached")
    assert lines[at + 2].endswith("not enough seats")
    for height in range(1, 30):
        shown = render_screen(found, UiState(feature="cad"), 80, height)
        assert len(shown) <= height
        assert all(line.plain.isprintable() for line in shown)


def test_waiting_event_shows_queue_position_and_reason():
    assert describe_event(event(EventKind.WAITING, place=3, reason="hours")) == (
        "ann on ws12 is waiting for 2 seats of cad: number 3 in the queue (outside opening hours)"
    )


def test_pool_held_seats_are_neither_in_use_nor_free():
    found = seen()
    assert "RESERVED" not in text(UiState())
    cad = found.features[0]
    cad.in_use, cad.commuters, cad.booked, cad.reserved = 3, 3, 1, 2
    head, *lines = [line.plain for line in render_screen(found, UiState(), 80, 24)][3:]
    line = next(line.split() for line in lines if line.startswith("cad"))
    assert head.split()[1:7] == ["IN", "USE", "RESERVED", "SEATS", "FREE", "NEEDED"]
    assert line[2:] == ["5", "3", "10", "2"]
    top = [line.plain for line in render_screen(found, UiState(feature="cad"), 80, 24)]
    assert top[1] == "cad: 5 of 10 seats in use, 3 reserved"


def test_units_are_not_listed_under_the_heading_for_seats():
    found = seen()
    found.features[0].counts = SeatCounts(unit=UNIT, total=10).add_up()
    assert " SEATS/UNITS " in render_screen(found, UiState(), 80, 24)[3].plain
    del found.features[1:]
    assert any(" UNITS " in line.plain for line in render_screen(found, UiState(), 80, 24))


def test_lingering_seats_are_not_shown_as_checkouts():
    found = seen()
    before = len(found.events)
    found.record_event(event(EventKind.GRANTED, checkout="lingering.a"))
    assert len(found.events) == before


def test_denial_filter_hides_other_events_and_refusals():
    assert "ann on ws12 checked out 2 seats of cad" in text(UiState())
    denials = text(after("d"))
    assert "was denied 2 seats of sim" in denials
    assert "checked out 2 seats" not in denials
    assert len(seen().events) == 2


@pytest.mark.parametrize(
    ("told", "words"),
    [
        (
            event(EventKind.GRANTED, seconds=90.5),
            "ann on ws12 checked out 2 seats of cad after 1m30s",
        ),
        (event(EventKind.RETURNED, client=None), "somebody checked in 2 seats of cad"),
        (event(EventKind.DENIED, help="1 more seat"), "was denied 2 seats of cad: 1 more seat"),
        (event(EventKind.LEADER, text="beta leads the pool"), "beta leads the pool"),
        (event(EventKind.MISSED, count=12), "12 events were skipped because too many arrived"),
    ],
)
def test_events_are_described_in_words(told, words):
    assert words in describe_event(told)


def test_keys_have_names_and_unknown_ones_do_nothing():
    typed = b"\x1b[A\x1bOBq\x1b[5~\x1b[1;5C\r\x1b\x00\xc3\xa9"
    assert decode_keys(typed) == ["up", "down", "q", "page up", "enter", "escape", "\u00e9"]


def screen_with_products(view: UiState, columns: int = 80, lines: int = 24) -> list[list[str]]:
    """The words of each line, for a pool in which cad pays for gui, which is leveled, and solve."""
    found = seen()
    cad = found.features[0]
    cad.commuters = cad.leveled = 1
    cad.products = [
        ProductView("gui", "cad", "1", level=["user"], in_use=1, units=1),
        ProductView("solve", "cad", "1:5,4:8", in_use=4, units=8),
    ]
    found.holders[0].product = FeatureCount("gui", 1)
    found.holders[1].product, found.holders[1].count = FeatureCount("solve", 4), 8
    return [line.plain.split() for line in render_screen(found, view, columns, lines)]


def test_searching_for_a_product_finds_the_feature_that_pays():
    _, _, _, head, row, after_rows, *_ = screen_with_products(UiState(search="GU"), 120)
    assert head[-1] == "PRODUCTS"
    assert (row[0], row[2:]) == ("cad", ["9", "10", "1", "gui", "1,", "solve", "8"])
    assert not after_rows


def test_a_feature_shows_its_prices_and_each_holder_with_product_and_units():
    lines = screen_with_products(UiState(feature="cad", search="solve"))
    assert lines[4][:5] == ["solve", "cad", "1:5,4:8", "4", "8"]
    assert [line[0] for line in lines if "solve" in line[1:]] == ["bob"]
    assert " solve 4 8 cad " in next(" ".join(line) for line in lines if line[:1] == ["bob"])
    for height in range(1, 30):
        assert len(screen_with_products(UiState(feature="cad"), 40, height)) <= height


@pytest.mark.parametrize(
    ("kind", "units", "said"),
    [
        (EventKind.GRANTED, 0, "checked out 4 seats of solve (0 cad)"),
        (EventKind.REPRICED, 8, "now holds 4 seats of solve (8 cad)"),
        (EventKind.WAITING, 0, "is waiting for 4 seats of solve"),
    ],
)
def test_events_of_a_product_name_its_units(kind, units, said):
    told = event(kind, count=units, product=FeatureCount("solve", 4))
    assert describe_event(told) == f"ann on ws12 {said}"
