"""The warning that a holder gets before a license or a site's lease ends its checkout."""

from dataclasses import dataclass

from licraft.schema.checkouts import AskNote, HeartbeatResult
from licraft.schema.problems import TIME_LIMIT
from licraft.util.value_parsing import format_duration

WARNING_S = 3600.0
"""How long before the end the warning begins, at most."""


@dataclass(frozen=True, slots=True)
class EndWarning:
    """A client shows it once for each `occasion`. The time that is left completes its `text`."""

    cause: str
    occasion: str
    sender: str
    text: str

    def add_to(self, result: HeartbeatResult, left_s: float) -> None:
        """Announce the end in a renewal, unless something else ends the checkout earlier."""
        if result.ends_in is not None and result.ends_in < left_s:
            return
        rounded_s = max(1, int(left_s if left_s < 120 else left_s // 60 * 60))
        note = f"{self.text} in {format_duration(rounded_s)}; save your work"
        result.ends_in = round(left_s, 3)
        result.cause = self.cause
        result.ask = AskNote(f"{self.cause}.{self.occasion}", self.sender, note, TIME_LIMIT)
