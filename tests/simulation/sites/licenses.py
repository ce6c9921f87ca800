"""The simulated vendor's licenses, and how many seats they have for each kind of request."""

import random
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from licraft.core.license import LicenseCode
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from simulation.run import TODAY, VENDOR_KEY


@dataclass(frozen=True)
class Need:
    """A request for any seat of a feature, or for one of the newest version or with an option."""

    feature: str
    version: str = ""
    option: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, (self.feature, self.version, self.option)))

    def request_fields(self) -> dict[str, Any]:
        """Return the fields with which a checkout request asks for such a seat."""
        fields = {"version": self.version, "options": [f"{self.option}=yes"] * bool(self.option)}
        return {name: value for name, value in fields.items() if value}

    def count_licensed(self, codes: Iterable[LicenseCode]) -> int:
        """Return how many seats of these codes would do."""
        return sum(
            code.count
            for code in codes
            if code.feature == self.feature
            and self.version in ("", code.version)
            and (not self.option or self.option in dict(code.options))
        )


FEATURES = ("cad", "solver")
SPECIAL_NEEDS = (Need("cad", version="2.0"), Need("solver", option="gpu"))
NEEDS = (*map(Need, FEATURES), *SPECIAL_NEEDS)


class Vendor:
    """Issues licenses that are larger or smaller than the last one, or are valid for longer."""

    def __init__(self, rng: random.Random, *, has_classes: bool):
        self._random, self._sequence = rng, 0
        # No wall clock is wrong by so much that a license expires.
        self._expires = TODAY + timedelta(days=10_000)
        self._codes: list[dict[str, Any]] = [
            {"feature": "cad", "count": rng.randint(4, 9), "version": "1.0"},
            {"feature": "solver", "count": rng.randint(3, 5)},
        ]
        if has_classes:
            self._codes += [
                {"feature": "cad", "count": rng.randint(2, 3), "version": "2.0"},
                {"feature": "solver", "count": 2, "options": {"gpu": "yes"}},
            ]

    def change_terms(self) -> str:
        """Change what the next license has, and return the kind of change."""
        rng = self._random
        kind, code = (
            rng.choice(("smaller", "smaller", "larger", "renewed")),
            rng.choice(self._codes),
        )
        if kind == "renewed":
            self._expires += timedelta(days=365)
        elif kind == "smaller" and code["count"] > 1:
            code["count"] = rng.randint((code["count"] + 2) // 3, code["count"] - 1)
        else:
            kind, code["count"] = "larger", code["count"] + rng.randint(1, 4)
        return f"{kind} license"

    def issue(self) -> str:
        """Return the text of the next license file."""
        self._sequence += 1
        texts = (make_code(VENDOR_KEY, expires=self._expires, **code) for code in self._codes)
        codes = [read_code(text, [VENDOR_KEY.public]) for text in texts]
        return write_license_file(None, self._sequence, codes)
