"""SVG bar charts of the seats needed per day or month, compared with the seats available."""

from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

MAX_DAILY_BARS = 70
"""Reports that cover more days than this have one bar per month."""

_WIDTH = 720
_HEIGHT = 150
_LEFT, _TOP, _BELOW = 44, 16, 34
"""The margins around the bars, for the axis, the values and the labels."""
_BASELINE = _TOP + _HEIGHT
_MAX_BARS_WITH_VALUES = 24
"""With more bars than this, they are too narrow to be labeled with their values."""
_MAX_TICKS = 5


class Bar(NamedTuple):
    """One bar of a chart, `seats` high, whose top `shortfall` seats are highlighted.

    `available` is the number of seats that the pool had, if known. The `label` below the bar has up
    to two lines.
    """

    seats: int
    shortfall: int
    available: int | None
    title: str
    label: str = ""


def render_bar_chart(bars: Sequence[Bar], description: str) -> str:
    """Return an SVG bar chart. `description` is its text alternative for screen readers."""
    maximum = max(max(bar.seats, bar.available or 0, 1) for bar in bars)
    unit = _choose_tick_interval(maximum)
    top = -(-maximum // unit) * unit
    seat = _HEIGHT / top
    width = (_WIDTH - _LEFT) / len(bars)
    size = f"0 0 {_WIDTH} {_BASELINE + _BELOW}"
    parts = [f'<svg viewBox="{size}" role="img" aria-label="{escape(description)}">']
    for seats in range(0, top + 1, unit):
        y = _BASELINE - seats * seat
        parts.append(f'<path class=scale d="M{_LEFT} {y:.1f}H{_WIDTH}"/>')
        parts.append(f'<text x="{_LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{seats:,}</text>')
    for number, bar in enumerate(bars):
        parts += _render_bar(
            bar, _LEFT + number * width, width, seat, len(bars) <= _MAX_BARS_WITH_VALUES
        )
    return "".join([*parts, "</svg>"])


def _render_bar(
    bar: Bar, x: float, width: float, seat_height: float, with_number: bool
) -> Iterator[str]:
    """Yield the SVG elements of one bar. `seat_height` is the height that represents one seat."""
    yield f"<g><title>{escape(bar.title)}</title>"
    served = bar.seats - bar.shortfall
    for kind, low, high in (("use", 0, served), ("lack", served, bar.seats)):
        if low < high:
            yield (
                f'<rect class={kind} x="{x + width * 0.1:.1f}" '
                f'y="{_BASELINE - high * seat_height:.1f}" width="{width * 0.8:.1f}" '
                f'height="{(high - low) * seat_height:.1f}"/>'
            )
    if bar.available is not None:
        y = _BASELINE - bar.available * seat_height
        yield f'<path class=there d="M{x:.1f} {y:.1f}h{width:.1f}"/>'
    at = f'x="{x + width / 2:.1f}" text-anchor="middle"'
    if bar.seats and with_number:
        yield (
            f"<text class=count {at} "
            f'y="{_BASELINE - bar.seats * seat_height - 4:.1f}">{bar.seats:,}</text>'
        )
    for line, text in enumerate(bar.label.splitlines()):
        yield f'<text {at} y="{_BASELINE + 14 + 13 * line}">{escape(text)}</text>'
    yield "</g>"


def _choose_tick_interval(maximum: int) -> int:
    """Return the tick interval (1, 2, 5, 10, 20, 50 and so on) for an axis up to `maximum`."""
    unit = 1
    while unit * _MAX_TICKS < maximum:
        unit = unit * 5 // 2 if str(unit)[0] == "2" else unit * 2
    return unit
