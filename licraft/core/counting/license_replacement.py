"""What carries over when a license file is replaced. The rule and its preview both use this."""

from collections import Counter
from dataclasses import dataclass, replace

from licraft.core.licenses import past_licenses
from licraft.core.licenses.license import CodeStatus, Entitlement, LicenseFile, compute_entitlements
from licraft.core.licenses.license_expiry import group_codes_by_feature
from licraft.core.licenses.past_licenses import PastLicenses
from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import KEEPS_TARGET_SINCE


@dataclass(frozen=True, slots=True)
class TargetPlan:
    """What becomes of the distribution that an administrator has set for a feature."""

    before: dict[str, int] | None
    target: dict[str, int] | None
    is_kept: bool
    """Whether `target` is still the administrator's, rather than the license file's."""
    licensed_target: dict[str, int] | None


def record_past_license(state: PoolState, new: LicenseFile) -> PastLicenses:
    """Return `state.past_licenses` as it is once `new` is installed."""
    if state.version < past_licenses.SINCE:
        return state.past_licenses
    return state.past_licenses.record_replacement(
        state.license, new, state.pool, state.pool_day, state.pool_key
    )


def plan_own_targets(state: PoolState, new: LicenseFile) -> dict[str, TargetPlan]:
    """Return a plan for each administrator's distribution whose licensed distribution changes.

    It gives way only to a file that assigns seats to servers differently. The seats that an added
    code assigns are added to it.
    """
    own = {name: seats for name, seats in state.table.features.copy().items() if seats.own_target}
    if not own:
        return {}
    part = replace(new, codes=tuple(code for code in new.codes if code.feature in own))
    old_codes = group_codes_by_feature(state.license)
    new_codes = group_codes_by_feature(part)
    entitlements = compute_entitlements(
        part, state.pool, state.pool_day, list(state.servers), state.pool_key, state.version
    )
    plans = {}
    for name, entitlement in entitlements.items():
        seats = own[name]
        licensed = dict(entitlement.assigned_seats) or None
        if entitlement.status is not CodeStatus.VALID or licensed == seats.licensed_target:
            continue
        had = _select_assigned(seats.licensed_target)
        has = _select_assigned(licensed)
        is_addition = name in old_codes and set(old_codes[name]) <= set(new_codes[name])
        if state.version >= KEEPS_TARGET_SINCE and not has:
            continue  # See `ignore_missing_distributions`.
        if state.version >= KEEPS_TARGET_SINCE and has == had:
            plan = TargetPlan(seats.target, seats.target, True, licensed)
        elif state.version >= KEEPS_TARGET_SINCE and is_addition and seats.target:
            plan = TargetPlan(
                seats.target, dict(Counter(seats.target) + (has - had)), True, licensed
            )
        else:
            plan = TargetPlan(seats.target, dict(entitlement.distribution) or None, False, licensed)
        plans[name] = plan
    return plans


def ignore_missing_distributions(state: PoolState, entitlements: dict[str, Entitlement]) -> None:
    """Let a license without a distribution count as unchanged where an administrator has set one.

    Then neither a file that leaves its distribution out nor its rollback replaces the setting.
    """
    for name, seats in state.table.features.items() if state.version >= KEEPS_TARGET_SINCE else ():
        if seats.own_target and seats.licensed_target and name in entitlements:
            own = entitlements[name]
            own.assigned_seats = own.assigned_seats or tuple(seats.licensed_target.items())


def _select_assigned(licensed_target: dict[str, int] | None) -> Counter[str]:
    """Return the seats that codes assign to particular servers."""
    return Counter({name: count for name, count in (licensed_target or {}).items() if name})
