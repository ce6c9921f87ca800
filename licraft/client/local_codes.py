"""The choice of a node-locked or trial code for a checkout, and the reasons why none fits."""

from __future__ import annotations

import math
from base64 import urlsafe_b64decode
from collections.abc import Iterator, Sequence
from datetime import date, datetime, timedelta, timezone
from functools import lru_cache
from typing import Any

import msgspec
from msgspec import Struct

from licraft.client.license_terms import TOLERANCE, LicenseTerms, RequiredTerms
from licraft.client.local_errors import LicenseProblem
from licraft.client.proof import LicenseProofVerifier
from licraft.errors import TextError
from licraft.offline import machine_id, trial_clock
from licraft.offline.license_files import LicenseSource, read_codes
from licraft.offline.trial_clock import DAY_S, ClockReading
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS

TRIAL, NODE_LOCKED = "trial", "node-locked"
_KNOWN_FIELDS = frozenset(
    (
        *("vendor", "id", "feature", "version", "count", "starts", "expires", "pool", "options"),
        *("grace_days", "machine", "trial_days"),
    )
)
_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MAX_TIME_S = 253_402_214_400
"""The last day that `datetime` can represent."""


class LocalTerms(LicenseTerms):
    """The fields of a node-locked or trial code."""

    id: str = ""
    vendor: str = ""
    count: int | None = None
    pool: str | None = None


class ParsedCode(Struct, frozen=True):
    """A license code whose signature has not been checked yet."""

    text: str
    terms: LocalTerms
    has_unknown_fields: bool


class LocalGrant(Struct, frozen=True):
    """A code that permits a checkout. A trial also has the paths of its record, and its end."""

    terms: LocalTerms
    checked_at_s: int
    record_paths: Sequence[str] = ()
    trial_left_s: float = math.inf

    @property
    def model(self) -> str:
        """The license model that applications see."""
        return NODE_LOCKED if self.terms.trial_days is None else TRIAL

    @property
    def left_s(self) -> float:
        """For how long from `checked_at_s` a running application may keep its seat."""
        return min(self.trial_left_s, self.grace_ends_s - self.checked_at_s)

    @property
    def grace_ends_s(self) -> float:
        """The Unix time from which `LicenseTerms.is_grace_over` is true."""
        terms = self.terms
        if terms.expires is None:
            return math.inf
        grace_days = DEFAULT_GRACE_DAYS if terms.grace_days is None else terms.grace_days
        return ((terms.expires - _EPOCH.date()).days + TOLERANCE.days + grace_days + 1) * DAY_S

    @property
    def last_day(self) -> date | None:
        """The last day of the license or the trial (UTC), or None if there is none."""
        if self.terms.trial_days is None:
            return self.terms.expires
        trial_ends = to_utc(self.checked_at_s + self.trial_left_s).date()
        return min(trial_ends, self.terms.expires or date.max)


def to_utc(time_s: float) -> datetime:
    """Convert a Unix time, which may come from a damaged record or a wrong clock."""
    return _EPOCH + timedelta(seconds=max(0, min(time_s, _MAX_TIME_S)))


@lru_cache(maxsize=1024)
def parse_code(text: str) -> ParsedCode | None:
    """Return the fields of a license code, or None if they cannot be read."""
    try:
        payload = urlsafe_b64decode(text.split(".")[1] + "==")
        fields = msgspec.json.decode(payload, type=dict[str, Any])
        terms = msgspec.convert(fields, LocalTerms)
    except (ValueError, msgspec.DecodeError, RecursionError):
        return None
    return ParsedCode(text, terms, terms.pool is not None or not _KNOWN_FIELDS.issuperset(fields))


def is_for_this_machine(licensed: str) -> bool:
    """Return whether the machine ID in a code matches this machine."""
    try:
        standard = machine_id.parse_machine_id(licensed)
    except TextError:
        return False
    return machine_id.matches_machine(standard, machine_id.read_machine_id())


class _FoundCode(Struct, frozen=True):
    source: LicenseSource
    code: ParsedCode


class LicenseSearch:
    """One checkout's search through the local licenses. It reads and writes files."""

    def __init__(
        self, sources: Sequence[LicenseSource], keys: LicenseProofVerifier, required: RequiredTerms
    ) -> None:
        self._keys = keys
        self._required = required
        self._now: ClockReading = trial_clock.read_clocks()
        self._codes: list[_FoundCode] = []
        self._file_problems: list[LicenseProblem] = []
        self._refusals: dict[str, list[LicenseProblem]] = {}
        for source in sources:
            self._read_source(source)

    def _read_source(self, source: LicenseSource) -> None:
        def report(cause: str, text: str) -> None:
            self._file_problems.append(LicenseProblem(cause, source.name, text, source.is_named))

        try:
            codes = read_codes(source)
        except FileNotFoundError:
            return report("unreadable", "does not exist")
        except IsADirectoryError:
            return report("unreadable", "is a directory without a readable *.lic file")
        except OSError as error:
            return report("unreadable", f"cannot be read: {error.strerror}")
        if not codes:
            report("damaged", "is damaged or not a license file: it contains no license code")
        for readings in codes:
            parsed = [code for code in map(parse_code, readings) if code is not None]
            if len(parsed) > 1:  # Only the signature tells what a long dash stands for.
                parsed = [code for code in parsed if self._keys.find_signer(code.text)] or parsed
            if parsed:
                self._codes.append(_FoundCode(source, parsed[0]))
            else:
                report("damaged", "is damaged: a license code in it is incomplete or was changed")
        return None

    def find(self, feature: str, count: int, *, trials: bool = True) -> LocalGrant | None:
        """Return the node-locked code that lasts longest, or else the first usable trial.

        This starts the trial that it returns, and no other.
        """
        codes = [
            found
            for found in self._codes
            if found.code.terms.feature == feature and found.code.terms.is_local
        ]
        locked = [found for found in codes if found.code.terms.trial_days is None]
        locked.sort(key=lambda found: found.code.terms.expires or date.max, reverse=True)
        others = [found for found in codes if trials and found.code.terms.trial_days is not None]
        for found in locked + others:
            outcome = self._check_code(found, count)
            if isinstance(outcome, LocalGrant):
                return outcome
            self._refusals.setdefault(feature, []).append(outcome)
        return None

    def _check_code(self, found: _FoundCode, count: int) -> LocalGrant | LicenseProblem:
        terms, now = found.code.terms, self._now

        def refuse(cause: str, text: str) -> LicenseProblem:
            return LicenseProblem(cause, found.source.name, text, True, terms.id)

        signer = self._keys.find_signer(found.code.text)
        if signer is None:
            return self._describe_bad_signature(found, is_relevant=True)
        if found.code.has_unknown_fields:
            return refuse("unsupported", "needs a newer version of the program")
        if terms.machine is not None and not is_for_this_machine(terms.machine):
            return refuse("other_machine", "is for another machine")
        day = to_utc(now.wall_s).date()
        if violation := terms.find_violation(self._required, day):
            if violation.startswith("starts"):
                return refuse("not_started", f"is not valid yet: it {violation}")
            return refuse(
                "expired" if violation.startswith("expired") else "other_terms", violation
            )
        if terms.count is not None and count > terms.count:
            return refuse("other_terms", f"allows a count of at most {terms.count}, not {count}")
        if terms.trial_days is None:
            return LocalGrant(terms, now.wall_s)
        name = trial_clock.record_name(signer, terms.id, machine_id.read_machine_id())
        paths = trial_clock.record_paths(name)
        record = trial_clock.advance_trial(paths, now)
        if record is None:
            return refuse(
                "trial_not_saved", f"is a trial that cannot start: cannot write {paths[0]}"
            )
        length_s = terms.trial_days * DAY_S
        if record.used_s >= length_s:
            ended = to_utc(record.start_s + length_s).date()
            when = f"ended on {ended}" if ended <= day else "has ended"
            return refuse("trial_ended", f"is a {terms.trial_days}-day trial that {when}")
        if record.is_clock_set_back(now):
            return refuse(
                "clock_set_back",
                f"is a trial, and the clock was set back to {day}: correct the date to continue",
            )
        return LocalGrant(terms, now.wall_s, paths, length_s - record.used_s)

    def _describe_bad_signature(self, found: _FoundCode, *, is_relevant: bool) -> LicenseProblem:
        terms, name = found.code.terms, found.source.name
        if self._keys.has_key(terms.vendor):
            text = "is damaged: a license code in it was changed"
            return LicenseProblem("damaged", name, text, is_relevant or found.source.is_named)
        text = "is from another vendor, or is damaged: this program's vendor did not sign it"
        return LicenseProblem("other_vendor", name, text, is_relevant)

    def list_problems(self, features: Sequence[str]) -> Iterator[LicenseProblem]:
        """Yield the reasons why `find` has returned nothing for these features."""
        for feature in features:
            yield from self._refusals.get(feature, ())
        yield from self._file_problems
        for found in self._codes:
            terms, name = found.code.terms, found.source.name
            if not terms.is_local:
                text = (
                    "is a pool's license: install it on a license server, and set LICRAFT_SERVERS"
                )
                yield LicenseProblem("pool_license", name, text, False)
            elif terms.feature in features:
                continue
            elif self._keys.find_signer(found.code.text):
                text = f"is for the feature {terms.feature}"
                yield LicenseProblem("other_feature", name, text, False, terms.id)
            else:
                problem = self._describe_bad_signature(found, is_relevant=False)
                # Programs of several vendors share the default directories.
                if found.source.is_named or problem.cause == "damaged":
                    yield problem
