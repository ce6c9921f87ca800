"""Table headings for rows that count seats, units or both."""

from collections.abc import Iterable


def name_heading(heading: str, in_units: Iterable[object]) -> str:
    """Return a table heading that says units as well as seats, or instead, for rows `in_units`."""
    kinds = set(map(bool, in_units))
    if True not in kinds:
        return heading
    units = heading.replace("SEAT", "UNIT").replace("Seat", "Unit")
    if False not in kinds or units == heading:
        return units
    return f"{heading.partition('-')[0]}/{units if units.isupper() else units.lower()}"
