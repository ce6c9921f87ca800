"""The choice of a node-locked or trial code for a checkout, and the reasons why none fits."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Any, Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from licraft.client.local.local_errors import LicenseProblem
from licraft.client.proofs.license_terms import (
    TOLERANCE,
    LicenseTerms,
    RequiredTerms,
    count_days_left,
)
from licraft.errors import TextError
from licraft.offline import expiry_record, machine_id, trial_clock
from licraft.offline.license_files import LicenseSource, read_codes
from licraft.offline.trial_clock import DAY_S, ClockReading
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS
from licraft.util.base64url import decode_base64url

TRIAL = "trial"
NODE_LOCKED = "node-locked"
_KNOWN_FIELDS = frozenset(
    (
        *("vendor", "id", "feature", "version", "count", "starts", "expires", "pool", "options"),
        *("grace_days", "machine", "trial_days"),
    )
)
_CANCELLATION_EXPIRES = date(2000, 1, 1)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_TIME_S = 253_402_214_400
"""The last day that `datetime` can represent."""


class VendorKeys(Protocol):
    """The keys whose codes a search accepts."""

    @property
    def find_signer(self) -> Callable[[str], str | None]:
        """A function that returns the fingerprint of the key that signed a code, or None."""

    @property
    def refusals(self) -> Mapping[str, date]:
        """The last valid day of each canceled code, by its hash."""

    def has_key(self, fingerprint: str) -> bool:
        """Return whether one of the keys has this fingerprint."""


class LocalTerms(LicenseTerms):
    """The fields of a node-locked or trial code."""

    id: str = ""
    vendor: str = ""
    count: int | None = None
    pool: str | None = None

    @property
    def replaces(self) -> list[str]:
        """The IDs of the codes that this code replaces."""
        return self.options.get("replaces", "").split()

    def cancels(self, other: LocalTerms) -> bool:
        """Return whether this cancels `other` (`licensing.cancellations`), which may be itself."""
        if self.expires != _CANCELLATION_EXPIRES or "cancels" not in self.options:
            return False
        outlasts = self.options.get("last_day", "") < str(other.expires or date.max)
        is_named = (self.vendor, self.options["cancels"]) == (other.vendor, other.id)
        return other is self or (is_named and outlasts)

    @property
    def ends_s(self) -> int:
        """The Unix time of the last second of the code's last day."""
        return (((self.expires or date.max) - _EPOCH.date()).days + 1) * DAY_S - 1

    def is_in_force(self, day: date) -> bool:
        """Return whether `day` is within the code's dates, without any tolerance."""
        return (self.starts or date.min) <= day <= (self.expires or date.max)


class ParsedCode(Struct, frozen=True):
    """A license code whose signature has not been checked yet."""

    text: str
    terms: LocalTerms
    has_unknown_fields: bool


class LocalGrant(Struct, frozen=True):
    """A code that permits a checkout. A trial also has the paths of its record, and its end.

    `last_day` (UTC) and `trial_left_s` include the installed codes that follow without a gap.
    """

    terms: LocalTerms
    checked_at_s: int
    last_day: date | None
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
    def days_left(self) -> int | None:
        """The days from the check to `last_day`, if there is one."""
        today = to_utc(self.checked_at_s).date()
        return None if self.last_day is None else count_days_left(self.last_day, today)


def to_utc(time_s: float) -> datetime:
    """Convert a Unix time, which may come from a damaged record or a wrong clock."""
    return _EPOCH + timedelta(seconds=max(0, min(time_s, _MAX_TIME_S)))


@lru_cache(maxsize=1024)
def parse_code(text: str) -> ParsedCode | None:
    """Return the fields of a license code, or None if they cannot be read."""
    try:
        payload = decode_base64url(text.split(".")[1])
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
    return machine_id.read_machine().is_licensed(standard)


class _FoundCode(Struct, eq=False):
    """A code in a file, and what the search has learned about it."""

    source: LicenseSource
    code: ParsedCode
    problem: LicenseProblem | None = None
    record_paths: Sequence[str] = ()
    trial_used_s: int | None = None
    """None unless this is a trial that had started before the search."""

    @property
    def terms(self) -> LocalTerms:
        return self.code.terms

    def describe(self, cause: str, text: str) -> LicenseProblem:
        return LicenseProblem(cause, self.source.name, text, True, self.terms.id)


class LicenseSearch:
    """One checkout's search through the local licenses.

    It reads files and, unless it `is_dry_run`, writes this machine's records.
    """

    def __init__(
        self,
        sources: Sequence[LicenseSource],
        keys: VendorKeys,
        required: RequiredTerms,
        *,
        is_dry_run: bool = False,
    ) -> None:
        self._keys = keys
        self._required = required
        self._is_dry_run = is_dry_run
        self._now: ClockReading = trial_clock.read_clocks()
        self.today = to_utc(self._now.wall_s).date()
        self._codes: list[_FoundCode] = []
        self._cancellations: list[LocalTerms] = []
        self._file_problems: list[LicenseProblem] = []
        for source in sources:
            self._read_source(source)
        self._codes.sort(
            key=lambda each: (each.terms.ends_s, each.terms.starts or date.min), reverse=True
        )

    def _read_source(self, source: LicenseSource) -> None:
        def report(cause: str, text: str) -> None:
            self._file_problems.append(LicenseProblem(cause, source.name, text, source.is_named))

        if source.is_skipped:
            return report("no_license", "was skipped: its name does not end in .lic")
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
                terms = parsed[0].terms.apply_refusals(parsed[0].text, self._keys.refusals)
                self._codes.append(_FoundCode(source, replace(parsed[0], terms=terms)))
            else:
                report("damaged", "is damaged: a license code in it is incomplete or was changed")
        return None

    def list_terms(self) -> list[LocalTerms]:
        """Return the terms of the vendor's node-locked and trial codes, for any machine."""
        codes = {
            found_code.code.text: found_code.terms
            for found_code in self._codes
            if found_code.terms.is_local and not found_code.terms.cancels(found_code.terms)
        }
        return [terms for text, terms in codes.items() if self._keys.find_signer(text)]

    def find(self, feature: str, count: int, *, trials: bool = True) -> LocalGrant | None:
        """Return the node-locked code that lasts longest, or else the first usable trial.

        This starts the trial that it returns, and no other.
        """
        own = self._select_own_codes(feature)
        for found in own:
            found.problem = self._check_clock(found)
        own = [found for found in own if found.problem is None]  # An expired code replaces nothing.
        self._cancellations = [found.terms for found in own if found.terms.cancels(found.terms)]
        replaced = self._find_replaced(own, self.today)
        for found in own:
            if found in replaced:
                found.problem = found.describe("replaced", f"is replaced by {replaced[found]}")
            else:
                found.problem = self._check_terms(found, count, self.today)
        usable = [found for found in own if found.problem is None]
        grant = self._use_node_locked(usable) or (self._use_trials(usable) if trials else None)
        if grant is None:
            return None
        return replace(grant, last_day=self._follow_renewals(own, count, grant.last_day))

    def _select_own_codes(self, feature: str) -> list[_FoundCode]:
        """Return the feature's codes that the vendor has signed for this machine."""
        return [
            found_code
            for found_code in self._codes
            if found_code.terms.feature == feature
            and found_code.terms.is_local
            and (found_code.terms.machine is None or is_for_this_machine(found_code.terms.machine))
            and not found_code.code.has_unknown_fields
            and self._keys.find_signer(found_code.code.text)
        ]

    def _find_replaced(self, own_codes: Sequence[_FoundCode], day: date) -> dict[_FoundCode, str]:
        """Return the codes that are replaced on `day`, each with the ID of its replacement.

        As in a pool, this is transitive, and the first of two codes that replace each other stays.
        A trial replaces only trials, so that its end cannot take a purchase with it.
        """
        by_id: dict[tuple[str, str], list[_FoundCode]] = {}
        for found_code in self._codes:
            by_id.setdefault((found_code.terms.feature, found_code.terms.id), []).append(found_code)
        replaced: dict[_FoundCode, str] = {}
        for found_code in own_codes:
            new = found_code.terms
            ids = new.replaces if new.is_in_force(day) and found_code not in replaced else []
            while ids:
                for old in by_id.get((new.feature, ids.pop()), ()):
                    if (
                        old not in replaced
                        and old.terms.id != new.id
                        and (old.terms.is_local if new.trial_days is None else old.terms.trial_days)
                        and self._keys.find_signer(old.code.text)
                    ):
                        replaced[old] = new.id
                        ids += old.terms.replaces
        return replaced

    def _check_terms(self, found_code: _FoundCode, count: int, day: date) -> LicenseProblem | None:
        """Return why a code does not permit the request on `day`, or None if it does."""
        terms = found_code.terms
        if any(each.cancels(terms) for each in self._cancellations):
            return found_code.describe("canceled", "was canceled by the vendor")
        if violation := terms.find_violation(self._required, day):
            if violation == terms.refusal:
                return found_code.describe("canceled", violation)
            if violation.startswith("starts"):
                return found_code.describe("not_started", f"is not valid yet: it {violation}")
            cause = "expired" if violation.startswith("expired") else "other_terms"
            return found_code.describe(cause, violation)
        if terms.count is not None and count > terms.count:
            text = f"allows a count of at most {terms.count}, not {count}"
            return found_code.describe("other_terms", text)
        return None

    def _check_clock(self, found_code: _FoundCode) -> LicenseProblem | None:
        """Update a code's expiry record. Return a problem if the clock was set back since then."""
        terms = found_code.terms
        if terms.expires is None:
            return None
        paths = self._find_records(found_code, f"{terms.expires} {terms.id}")
        ends_s = terms.ends_s + 1 + TOLERANCE.days * DAY_S
        if not self._is_dry_run:
            expiry_record.record_check(paths, ends_s, self._now)
        if not expiry_record.is_revived(paths, ends_s, self._now):
            return None
        return found_code.describe(
            "clock_set_back",
            f"expired on {terms.expires}, and then the clock was set back to {self.today}: if that "
            "date is right, ask for a new code",
        )

    def _find_records(self, found_code: _FoundCode, subject: str) -> list[str]:
        signer = self._keys.find_signer(found_code.code.text) or ""
        name = trial_clock.record_name(signer, subject, machine_id.read_machine().legacy_id)
        return trial_clock.record_paths(name)

    def _follow_renewals(
        self, own_codes: Sequence[_FoundCode], count: int, last_day: date | None
    ) -> date | None:
        """Extend `last_day` by the node-locked codes that start later and leave no gap."""
        later = [
            found_code
            for found_code in own_codes
            if found_code.terms.trial_days is None
            and (found_code.terms.starts or date.min) > self.today
        ]
        while later and last_day is not None and last_day < date.max:
            day = last_day + timedelta(days=1)
            replaced = self._find_replaced(own_codes, day)
            ends = [
                found_code.terms.expires
                for found_code in later
                if found_code.terms.is_in_force(day)
                and found_code not in replaced
                and self._check_terms(found_code, count, day) is None
            ]
            if not ends:
                break
            last_day = ends[0]
        return last_day

    def _use_node_locked(self, usable: Sequence[_FoundCode]) -> LocalGrant | None:
        for found_code in usable:
            if found_code.terms.trial_days is None:
                return LocalGrant(found_code.terms, self._now.wall_s, found_code.terms.expires)
        return None

    def _use_trials(self, usable: Sequence[_FoundCode]) -> LocalGrant | None:
        """Continue a running trial, so that an extension keeps its days, or else start one."""
        trials = [found_code for found_code in usable if found_code.terms.trial_days is not None]
        for found_code in trials:
            found_code.record_paths = self._find_records(found_code, found_code.terms.id)
            length_s = (found_code.terms.trial_days or 0) * DAY_S
            record = trial_clock.peek_trial(found_code.record_paths, self._now, length_s)
            found_code.trial_used_s = None if record is None else record.used_s
        trials.sort(
            key=lambda t: (t.trial_used_s is None, t.terms.ends_s, -(t.terms.trial_days or 0))
        )
        now_s = self._now.wall_s
        for index, found_code in enumerate(trials):
            found_code.problem = self._advance_trial(found_code)
            if found_code.problem is None:
                end_s = _find_end_of_trials(trials[index:], now_s)
                left_s = max(_trial_left_s(found_code), end_s - now_s)
                return LocalGrant(
                    found_code.terms, now_s, to_utc(end_s).date(), found_code.record_paths, left_s
                )
        return None

    def _advance_trial(self, found_code: _FoundCode) -> LicenseProblem | None:
        """Start or continue a trial. Return why that is impossible, or None."""
        now = self._now
        day = self.today
        paths = found_code.record_paths
        if self._is_dry_run and found_code.trial_used_s is None:
            return None
        update = trial_clock.peek_trial if self._is_dry_run else trial_clock.advance_trial
        days = found_code.terms.trial_days or 0
        record = update(paths, now, days * DAY_S)
        if record is None:
            text = f"is a trial that cannot start: cannot write {paths[0]}"
            return found_code.describe("trial_not_saved", text)
        if record.used_s >= days * DAY_S:
            ended = to_utc(record.start_s + days * DAY_S).date()
            when = f"ended on {ended}" if ended <= day else "has ended"
            return found_code.describe("trial_ended", f"is a {days}-day trial that {when}")
        if record.is_clock_set_back(now):
            text = f"is a trial, and the clock was set back to {day}: correct the date to continue"
            return found_code.describe("clock_set_back", text)
        return None

    def _describe_origin(self, found_code: _FoundCode) -> LicenseProblem:
        """Return why `_select_own_codes` has left out a code for a requested feature."""
        if self._keys.find_signer(found_code.code.text) is None:
            return self._describe_bad_signature(found_code, is_relevant=True)
        if found_code.terms.machine is not None and not is_for_this_machine(
            found_code.terms.machine
        ):
            return found_code.describe("other_machine", "is for another machine")
        return found_code.describe("unsupported", "needs a newer version of the program")

    def _describe_bad_signature(
        self, found_code: _FoundCode, *, is_relevant: bool
    ) -> LicenseProblem:
        terms = found_code.terms
        name = found_code.source.name
        if self._keys.has_key(terms.vendor):
            text = "is damaged: a license code in it was changed"
            return LicenseProblem("damaged", name, text, is_relevant or found_code.source.is_named)
        text = "is from another vendor, or is damaged: this program's vendor did not sign it"
        return LicenseProblem("other_vendor", name, text, is_relevant)

    def list_problems(self, features: Sequence[str]) -> Iterator[LicenseProblem]:
        """Yield the reasons why `find` has returned nothing for these features."""
        yield from self._file_problems
        for found_code in self._codes:
            terms = found_code.terms
            name = found_code.source.name
            if not terms.is_local:
                text = (
                    "is a pool's license: install it on a license server, and set LICRAFT_SERVERS"
                )
                yield LicenseProblem("pool_license", name, text, False)
            elif terms.feature in features:
                yield found_code.problem or self._describe_origin(found_code)
            elif self._keys.find_signer(found_code.code.text):
                text = f"is for the feature {terms.feature}"
                yield LicenseProblem("other_feature", name, text, False, terms.id)
            else:
                problem = self._describe_bad_signature(found_code, is_relevant=False)
                # Programs of several vendors share the default directories.
                if found_code.source.is_named or problem.cause == "damaged":
                    yield problem


def _trial_left_s(trial: _FoundCode) -> int:
    return (trial.terms.trial_days or 0) * DAY_S - (trial.trial_used_s or 0)


def _find_end_of_trials(trials: Sequence[_FoundCode], now_s: int) -> int:
    """Return when the last of these trials ends, if each starts only when it is needed."""
    end_s = 0
    begins_s = dict[str, int]()
    for trial in trials:
        next_s = max(now_s, end_s) if trial.trial_used_s is None else now_s
        begin_s = begins_s.setdefault(trial.record_paths[0], next_s)  # Codes may share a record.
        end_s = max(end_s, min(begin_s + _trial_left_s(trial), trial.terms.ends_s))
    return end_s
