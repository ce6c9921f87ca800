"""Decides which of a vendor's published codes a pool installs, and which wait for a person.

The plan only adds codes: one that is missing from the vendor's file means nothing. The file may be
any that the vendor ever published, or a part of one. `docs/administer/installing-licenses.rst`
lists the codes that wait.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import date, timedelta

from licraft.core.licenses.license import CodeStatus, LicenseCode, LicenseFile
from licraft.core.pool.policy import NO_POLICY
from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import AllocationTable
from licraft.errors import LicenseError
from licraft.licensing.cancellations import Cancellations
from licraft.licensing.codes import describe_code, read_code, vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.license_checks import find_license_faults
from licraft.licensing.license_file import MAX_CODES
from licraft.schema.license_updates import HeldUpdate
from licraft.server.license.preview import PlannedLicense, preview_license_change
from licraft.util.plurals import format_count

KEEP_EXPIRED = timedelta(days=400)
"""How long an expired code stays in the license file. It is longer than any grace period."""

_Codes = list[LicenseCode]


@dataclass(slots=True)
class UpdatePlan:
    """The changes that a vendor's file makes to the pool's license."""

    added: _Codes = field(default_factory=list)
    dropped: _Codes = field(default_factory=list)
    """Installed codes that expired long ago. They are dropped only when others are added."""
    held: list[HeldUpdate] = field(default_factory=list)
    note: str = ""


def select_own_codes(texts: Iterable[str], vendor: VendorPublicKey, state: PoolState) -> _Codes:
    """Return the codes that `vendor` has signed for this pool. Raises LicenseError for others."""
    texts = list(dict.fromkeys(texts))
    if len(texts) > MAX_CODES:
        raise LicenseError(f"the file has more than {MAX_CODES} codes, which no pool can hold")
    codes = []
    for text in texts:
        with suppress(LicenseError):  # It may be for a later release.
            code = read_code(text, [vendor])
            if code.trusted and _is_bound_to(code, state):
                codes.append(code)
    if texts and not codes:
        raise LicenseError("the file has no code that this vendor has signed for this pool")
    return codes


def plan_update(
    state: PoolState,
    published: Sequence[LicenseCode],
    vendor: VendorPublicKey,
    keys: Sequence[VendorPublicKey],
    *,
    accept: bool = False,
) -> UpdatePlan:
    """Plan the installation of the result of `select_own_codes`.

    With `accept`, only the codes that the pool would reject are held.
    """
    plan = UpdatePlan()
    installed = _group_by_feature(state.license.codes)
    outdated: _Codes = []
    for name, offered in _group_by_feature(published).items():
        feature = _FeatureUpdate(state, installed.get(name, []), offered, vendor, keys)
        outdated += feature.missing_successors
        feature.choose_codes(plan, accept=accept)
    plan.added = _keep_installable(state, plan.added, plan.held)
    if plan.added:
        plan.dropped = list(_find_obsolete(state, plan.added, vendor))
    if outdated:
        plan.note = (
            f"the vendor's file is older than the installed license: it lacks {outdated[0].id}"
            + (f" and {format_count(len(outdated) - 1, 'other code')}" if outdated[1:] else "")
        )
    return plan


class _ReplacementChains:
    """Which codes of one feature replace which, directly or through others."""

    def __init__(self, codes: Iterable[LicenseCode]) -> None:
        self._replaces = {code.id: code.replaces or () for code in codes}

    def find_replaced(self, codes: Iterable[LicenseCode]) -> set[str]:
        """Return the IDs of all codes that any of `codes` replaces."""
        found: set[str] = set()
        todo = [id for code in codes for id in code.replaces or ()]
        while todo:
            if (id := todo.pop()) not in found:
                found.add(id)
                todo += self._replaces.get(id, ())
        return found

    def find_links(self, current: _Codes, others: _Codes) -> _Codes:
        """Return those of `others` through which one `current` code replaces another."""
        ids = {code.id for code in current}
        replaced = self.find_replaced(current)
        return [c for c in others if c.id in replaced and ids & self.find_replaced([c])]


class _FeatureUpdate:
    """The published and the installed codes of one feature."""

    def __init__(
        self,
        state: PoolState,
        installed: _Codes,
        published: _Codes,
        vendor: VendorPublicKey,
        keys: Sequence[VendorPublicKey],
    ) -> None:
        self._state = state
        self._keys = keys
        self._installed = installed
        self._chains = _ReplacementChains([*installed, *published])
        today = state.pool_day
        offered = {code.code for code in published}
        canceled = Cancellations([*installed, *published])
        self.missing_successors = [
            code
            for code in installed
            if code.replaces and code.code not in offered and not _has_expired(code, today)
            if _is_bound_to(code, state) and vendor_of(code, [vendor])
            if not (code.cancels or code in canceled)
        ]
        """The installed renewals and upgrades that the vendor's file does not know."""
        self._already_replaced = self._chains.find_replaced(self.missing_successors)
        known = {code.code for code in installed}
        new = [c for c in published if c.code not in known and c.id not in self._already_replaced]
        new = [code for code in new if code not in canceled]
        current = [code for code in new if not _has_expired(code, today)]
        links = self._chains.find_links(
            [code for code in (*installed, *current) if not _has_expired(code, today)],
            [code for code in new if _has_expired(code, today)],
        )
        self._new = [self._inherit_settings(code) for code in (*links, *current)]

    def choose_codes(self, plan: UpdatePlan, *, accept: bool) -> None:
        """Add each new code to `plan.added` or to `plan.held`."""
        waiting = []
        for group in _group_splits(self._new):
            if not accept and (reason := self._find_doubt(group)):
                plan.held.append(_hold(group, reason))
            else:
                waiting.append(group)
        chosen = [code for group in waiting for code in group]
        if accept or not chosen or not self._find_harm([], chosen):
            plan.added += chosen
            return
        # One group may make up for another, so repeat until no more can be added.
        chosen = []
        while True:
            reasons = []
            for group in waiting:
                reasons.append(self._find_harm(chosen, group))
                chosen += () if reasons[-1] else group
            if all(reasons):
                break
            waiting = [group for group, reason in zip(waiting, reasons, strict=True) if reason]
        plan.added += chosen
        plan.held += map(_hold, waiting, reasons)

    def _find_doubt(self, group: _Codes) -> str:
        """Return why the vendor or the administrator may not want these codes, or ""."""
        if ids := [code.cancels for code in group if code.cancels]:
            return f"it cancels the code {', '.join(ids)}, which cannot be undone"
        if any(map(self._state.past_licenses.was_removed, group)):
            doubt = "an administrator has removed it from this pool before"
            return f"{doubt}; {harm}" if (harm := self._find_harm([], group)) else doubt
        replaced = self._chains.find_replaced(group)
        for other in self.missing_successors if replaced & self._already_replaced else ():
            shared = replaced & self._chains.find_replaced([other])
            if shared and other.id not in replaced and any(_overlap(c, other) for c in group):
                return (
                    f"it replaces {min(shared)}, but so does the installed code {other.id}, which "
                    "the vendor's file lacks: their seats would add up, so ask the vendor"
                )
        return ""

    def _find_harm(self, chosen: _Codes, group: _Codes) -> str:
        """Return what adding `group` would take away, or wrongly add, after `chosen`; else ""."""
        before = [*self._installed, *chosen]
        after = [*before, *group]
        chains = _ReplacementChains(after)
        for code in group:
            unreached = self._chains.find_replaced([code]) - chains.find_replaced([code])
            if any(old.id in unreached and _overlap(code, old) for old in after):
                return "it continues a code that is held"
        if not before or all(code.replaces == () and not code.price for code in group):
            return ""
        state = self._state
        name = group[0].feature
        seats = state.table.features.get(name)
        part = replace(
            state,
            license=_make_file(before),
            table=AllocationTable({name: seats} if seats else {}),
            policy=NO_POLICY,
        )
        change = PlannedLicense(_make_file(after), "update")
        preview = preview_license_change(part, change, {}, self._keys)
        return preview.lines[0].removeprefix(f"{name}: ") if preview.fewer else ""

    def _inherit_settings(self, code: LicenseCode) -> LicenseCode:
        """Give a code the distribution and threshold of the installed code that it replaces."""
        replaced = self._chains.find_replaced([code])
        old = next((each for each in reversed(self._installed) if each.id in replaced), None)
        if old is None or code.price or code.is_uncounted:
            return code
        fits = code.count >= old.count
        return replace(
            code, distribution=old.distribution if fits else None, threshold=old.threshold
        )


def _keep_installable(state: PoolState, codes: _Codes, held: list[HeldUpdate]) -> _Codes:
    """Return the codes of the features that the pool would not reject, and hold the others."""
    kept: _Codes = []

    def try_features(features: list[_Codes]) -> None:
        batch = [code for feature in features for code in feature]
        fault = _find_fault(state, [*kept, *batch])
        if not fault:
            kept.extend(batch)
        elif len(features) == 1:
            held.append(_hold(batch, fault, is_rejected=True))
        else:
            try_features(features[: len(features) // 2])
            try_features(features[len(features) // 2 :])

    if codes:  # A price needs the feature that pays it.
        by_feature = _group_by_feature(codes).values()
        try_features(sorted(by_feature, key=lambda own: any(code.price for code in own)))
    return kept


def _find_fault(state: PoolState, added: _Codes) -> str:
    ids = {(code.vendor, code.id): code for code in state.license.codes}
    for code in added:
        if (other := ids.setdefault((code.vendor, code.id), code)) is not code:
            return f"another code has the ID {code.id} ({describe_code(other)}): ask the vendor"
    obsolete = sum(_has_expired(c, state.pool_day - KEEP_EXPIRED) for c in state.license.codes)
    if len(ids) - obsolete > MAX_CODES:
        return f"a license file holds only {MAX_CODES} codes: ask the vendor to merge some"
    file = _make_file([*state.license.codes, *added])
    return next(find_license_faults(file, state.pool, state.pool_day, state.pool_key), "")


def _find_obsolete(
    state: PoolState, added: _Codes, vendor: VendorPublicKey
) -> Iterator[LicenseCode]:
    """Yield the vendor's codes for this pool that expired long ago, unless a chain needs them."""
    if state.pool_day - date.min < KEEP_EXPIRED:
        return
    cutoff = state.pool_day - KEEP_EXPIRED
    paying = {code.price.paid_with for code in (*state.license.codes, *added) if code.price}
    for name, codes in _group_by_feature([*state.license.codes, *added]).items():
        old = [code for code in codes if _has_expired(code, cutoff)]
        recent = [code for code in codes if not _has_expired(code, cutoff)]
        if not old or (name in paying and not recent):
            continue
        links = _ReplacementChains(codes).find_links(recent, old)
        for code in old:
            if code not in links and _is_bound_to(code, state) and vendor_of(code, [vendor]):
                yield code


def _group_splits(codes: _Codes) -> list[_Codes]:
    """Group the codes that replace the same ones, such as the parts of a partial upgrade."""
    groups: dict[object, _Codes] = {}
    for code in codes:
        groups.setdefault(frozenset(code.replaces or ()) or code.id, []).append(code)
    return list(groups.values())


def _group_by_feature(codes: Iterable[LicenseCode]) -> Mapping[str, _Codes]:
    groups: dict[str, _Codes] = {}
    for code in codes:
        groups.setdefault(code.feature, []).append(code)
    return groups


def _hold(codes: _Codes, reason: str, *, is_rejected: bool = False) -> HeldUpdate:
    return HeldUpdate(codes[0].feature, tuple(code.id for code in codes), reason, is_rejected)


def _make_file(codes: _Codes) -> LicenseFile:
    canceled = Cancellations(codes)
    return LicenseFile(None, 1, "", tuple(code for code in codes if code not in canceled))


def _is_bound_to(code: LicenseCode, state: PoolState) -> bool:
    status = code.status(state.pool, state.pool_day, state.pool_key)
    return code.pool_key == state.pool_key and status is not CodeStatus.OTHER_POOL


def _has_expired(code: LicenseCode, day: date) -> bool:
    return code.expires is not None and code.expires < day and not code.cancels


def _overlap(code: LicenseCode, other: LicenseCode) -> bool:
    return not (
        _has_expired(code, other.starts or date.min) or _has_expired(other, code.starts or date.min)
    )
