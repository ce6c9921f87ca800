"""What license codes mean for a pool's sites, as previews and `licraft site add` announce it."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from licraft.core.licenses.editions import OFFLINE
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.site_records.sites import SiteLimits, resolve_limits
from licraft.policies.policy import Policy
from licraft.policies.site_exceptions import SiteException, announce_policy
from licraft.server.license.lease_limits import longest_lease_s
from licraft.server.sites.parent.catalog import find_refused_features
from licraft.util.value_parsing import format_duration

_MAX_LINES = 20

type LimitsBySite = Mapping[str, Mapping[str, SiteLimits]]


@dataclass(frozen=True, slots=True)
class _Finding:
    """An exception for the sites that may lease `feature`, and for longer than `lease_s`."""

    exception: SiteException
    subject: str
    feature: str
    lease_s: float = 0.0


def announce_license_change(state: PoolState, new: LicenseFile) -> list[str]:
    """Return a line for each exception that installing `new` would create, now or later.

    This may run in a thread.
    """
    sites = {name: site.limits for name, site in state.sites.copy().items()}
    if not sites:
        return []
    return announce_codes(_list_usable(state, new), sites, _list_usable(state, state.license))


def announce_codes(
    codes: Sequence[LicenseCode], sites: LimitsBySite, before: Sequence[LicenseCode] = ()
) -> list[str]:
    """Return a line for each exception that `codes` cause at `sites`, and `before` did not."""
    known = set(_find_exceptions(before))
    lines = list[str]()
    leases_s = (resolve_limits(own, key).lease_s for own in sites.values() for key in ("", *own))
    longest_s = max(leases_s, default=0)
    for each in dict.fromkeys([*_find_newly_counted(before, codes), *_find_exceptions(codes)]):
        if each in known or each.lease_s >= longest_s:
            continue
        limits = ((name, resolve_limits(own, each.feature)) for name, own in sites.items())
        if names := [name for name, own in limits if own.cap and own.lease_s > each.lease_s]:
            if len(lines) == _MAX_LINES:
                return [*lines, "further codes also work differently at sites"]
            lines.append(each.exception.announce(each.subject, names))
    return lines


def announce_site(
    state: PoolState, policy: Policy, name: str, limits: Mapping[str, SiteLimits]
) -> list[str]:
    """Return a line for each way in which the site `name` differs from its parent.

    This may run in a thread.
    """
    codes = _list_usable(state, state.license)
    lines = announce_codes(codes, {name: limits})
    lines += announce_policy(policy, [name])
    counted = Counter(code.feature for code in codes if not code.price)
    mixed = [resolve_limits(limits, feature) for feature, count in counted.items() if count > 1]
    general = {
        SiteException.NO_PROOF: any(code.pool_key for code in codes),
        SiteException.WITHIN_LEASE: True,
        SiteException.FLOOR: any(each.floor for each in limits.values()),
        SiteException.FLOOR_AT_CAP: any(0 < each.cap <= each.floor for each in mixed),
        SiteException.QUEUE_AT_CAP: any(0 < each.cap < MAX_SEATS for each in mixed),
        SiteException.QUEUE_DELAY: True,
        SiteException.RENEWAL: any(code.expires for code in codes),
        SiteException.LOCAL_CHOICE: len(codes) > 1,
        SiteException.LOCAL_VIEWS: True,
    }
    lines = [line for line in lines if not line.endswith(SiteException.NOT_COUNTED.value)]
    return lines + [each.announce("", [name]) for each, applies in general.items() if applies]


def _list_usable(state: PoolState, file: LicenseFile) -> list[LicenseCode]:
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    pairs = zip(file.codes, license_code_statuses(file, *which), strict=True)
    return [code for code, status in pairs if status in (CodeStatus.VALID, CodeStatus.NOT_STARTED)]


def _find_exceptions(codes: Sequence[LicenseCode]) -> Iterator[_Finding]:
    refused = find_refused_features(codes)
    paid_with = {code.feature: code.price.paid_with for code in codes if code.price}
    for name, reason in refused.items():
        yield _Finding(SiteException.PARENT_ONLY, f"{name} ({reason})", paid_with.get(name, name))
    for code in codes:
        if code.price and code.price.cap is not None:
            subject = f"the cap of {code.feature}"
            yield _Finding(SiteException.NOT_COUNTED, subject, code.price.paid_with)
    for code in (code for code in codes if code.feature not in refused):
        name = code.feature
        options = code.program_options
        leased = code.price.paid_with if code.price else name
        if OFFLINE in options:
            lease_s = longest_lease_s(code)
            subject = f"{name} (code {code.id} limits its lease to {format_duration(lease_s)})"
            yield _Finding(SiteException.SHORT_LEASE, subject, leased, lease_s)
        if options.get("share") or options.get("linger") or (code.price and code.price.level):
            yield _Finding(
                SiteException.PER_POOL, f"{name} (shared, leveled or lingering seats)", leased
            )


def _find_newly_counted(
    before: Sequence[LicenseCode], after: Sequence[LicenseCode]
) -> Iterator[_Finding]:
    had, has = ({c.feature for c in codes if c.is_uncounted} for codes in (before, after))
    for name in sorted((had - has) & {code.feature for code in after}):
        yield _Finding(SiteException.NOW_COUNTED, f"{name} (no longer uncounted)", name)
