"""Conversion of FlexNet and RLM INCLUDE and EXCLUDE lines to policy rules.

Excluded users are denied. Once an options file has an INCLUDE line for a feature, everyone who is
not included is denied too. A line may apply to only one of a feature's licenses, in which case the
users that it denies may still get a seat through another license.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace

from licraft.policies.import_result import ImportedRule, join_subjects
from licraft.policies.subjects import EVERYONE


class AccessRuleBuilder:
    """A collector of INCLUDE and EXCLUDE lines that produces `allow` and `deny` rules."""

    def __init__(self) -> None:
        self._licenses: dict[str, dict[str, None]] = defaultdict(dict)
        self._lines: list[tuple[ImportedRule, str]] = []

    def register_license(self, feature: str, license: str) -> None:
        """Record that the options file mentions a specific license of a feature.

        Register all licenses before calling `add_line`. Versions are not interchangeable as
        licenses are, so a ban on one of them must apply to all.
        """
        if "VERSION=" not in license.upper():
            self._licenses[feature][license] = None

    def has_multiple_licenses(self, feature: str) -> bool:
        """Return whether the options file mentions more than one license of a feature.

        If it mentions just one, that license is assumed to be the feature's only license.
        """
        return len(self._licenses.get(feature, ())) > 1

    def add_line(self, rule: ImportedRule, license: str) -> None:
        """Add an INCLUDE or EXCLUDE line of an options file.

        The line applies to one license of a feature, or to all of them if `license` is empty. An
        INCLUDE line that names nobody still denies everyone else.
        """
        is_one = (
            self.has_multiple_licenses(rule.features) and license in self._licenses[rule.features]
        )
        self._lines.append((rule, license if is_one else ""))

    def build_rules(self) -> Iterator[ImportedRule]:
        """Yield rules that deny excluded users, then allow included ones, then deny the rest."""
        yield from (rule for rule, license in self._lines if rule.verb == "deny" and not license)
        for feature in filter(self.has_multiple_licenses, self._licenses):
            yield from self._build_per_license_rules(feature)
        closed: dict[str, list[str]] = defaultdict(list)
        for rule, _ in self._lines:
            if rule.verb == "allow" and not self.has_multiple_licenses(rule.features):
                closed[rule.features].append(str(rule.line))
                if rule.people:
                    yield rule
        for feature, lines in sorted(closed.items(), key=lambda item: item[0] == "*"):
            named = f"line {lines[0]}" if len(lines) == 1 else f"lines {', '.join(lines)}"
            because = f"{named}: anyone who is not on an INCLUDE line is denied"
            yield ImportedRule("deny", feature, EVERYONE, comment=because)

    def _build_per_license_rules(self, feature: str) -> Iterator[ImportedRule]:
        """Yield the access rules for a feature that has several licenses.

        A user is allowed if at least one of the licenses allows them. A license without an INCLUDE
        line is open to everyone, unless there is such a line for its package or for all features.
        """
        names = {"*", feature.lower()}
        lines = [
            (replace(rule, features=feature), license)
            for rule, license in self._lines
            if rule.features == feature or not names.isdisjoint(rule.features.lower().split(", "))
        ]
        found: list[ImportedRule] = []
        for license in self._licenses[feature]:
            about = [rule for rule, which in lines if which in ("", license)]
            included = [rule for rule in about if rule.verb == "allow"]
            excluded = [rule for rule, which in lines if which == license and rule.verb == "deny"]
            if not included:
                if not excluded:
                    return
                included = [replace(excluded[0], verb="allow", people=EVERYONE)]
            more = (
                (("except", join_subjects(rule.people for rule in excluded)),) if excluded else ()
            )
            found += [replace(rule, extra_keys=more) for rule in included if rule.people]
        yield from found
        because = "users who may not use any of the licenses are denied"
        yield ImportedRule("deny", feature, EVERYONE, comment=because)
