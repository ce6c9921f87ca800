"""The user interface state of `licraft top`, and the key bindings that change it."""

from collections.abc import Sequence
from dataclasses import dataclass

from licraft.cli.top.pool_state import SORT_ORDERS

_MOVE_KEYS = {"up": -1, "k": -1, "down": 1, "j": 1, "page up": -10, "page down": 10}
_JUMP_KEYS = {"home": -(10**9), "g": -(10**9), "end": 10**9, "G": 10**9}
_MAX_SEARCH = 60


@dataclass(slots=True)
class UiState:
    """The viewed feature, selected row, sort order and search text in `licraft top`."""

    feature: str = ""
    """The feature whose holders are shown; empty for the list of all features."""
    selected_key: str = ""
    """The feature name or checkout id of the selected row, so that the selection survives
    re-sorting.
    """
    search: str = ""
    is_typing_search: bool = False
    """Whether typed characters are added to the search text."""
    order: str = next(iter(SORT_ORDERS))
    denials_only: bool = False
    """Whether the event list shows only denials."""
    show_help: bool = False
    should_quit: bool = False

    def handle_key(self, key: str, lines: Sequence[str]) -> None:
        """Apply a key press.

        `lines` holds the feature names or checkout ids of the visible rows, in order.
        """
        if self.is_typing_search:
            self._edit_search(key)
            return
        if self.show_help:
            self.show_help = False
            return
        match key:
            case "q":
                self.should_quit = True
            case "?" | "h":
                self.show_help = True
            case "/":
                self.is_typing_search = True
                self.search = ""
            case "s":
                names = list(SORT_ORDERS)
                self.order = names[(names.index(self.order) + 1) % len(names)]
            case "d":
                self.denials_only = not self.denials_only
            case "enter" | "right" if not self.feature and lines:
                self.feature = self.selected_row(lines)
                self.search = ""
                self.selected_key = ""
            case "escape" | "backspace" | "left":
                self._clear_search_or_close_feature()
            case _ if step := _MOVE_KEYS.get(key) or _JUMP_KEYS.get(key):
                self._move_selection(step, lines)

    def selected_row(self, lines: Sequence[str]) -> str:
        """Return the selected entry of `lines`, defaulting to the first; "" if `lines` is empty."""
        return self.selected_key if self.selected_key in lines else next(iter(lines), "")

    def _move_selection(self, step: int, lines: Sequence[str]) -> None:
        if lines:
            at = lines.index(self.selected_row(lines)) + step
            self.selected_key = lines[min(max(at, 0), len(lines) - 1)]

    def _clear_search_or_close_feature(self) -> None:
        """Clear the search if there is one; otherwise close the open feature."""
        if self.search:
            self.search = ""
        elif self.feature:
            self.feature, self.selected_key = "", self.feature

    def _edit_search(self, key: str) -> None:
        match key:
            case "enter":
                self.is_typing_search = False
            case "escape":
                self.is_typing_search = False
                self.search = ""
            case "backspace":
                self.search = self.search[:-1]
            case _ if len(key) == 1 and len(self.search) < _MAX_SEARCH:
                self.search += key
