"""Alerts about licenses, seats and the policy, all derived from the replicated state."""

from collections.abc import Callable, Iterable, Iterator

from licraft.alerts.alerts import make_alert, multi_feature_alert_params
from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus
from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.pool import Concern
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.responses import explain_license_status
from licraft.server.license.expiry import format_truncated_list
from licraft.server.license.proof_signer import ProofSigner
from licraft.util.clock import format_timestamp


def invalid_license_alerts(state: PoolState, products: Iterable[FeatureSeats]) -> Iterator[Concern]:
    """Yield alerts for a missing license and for features whose license codes are not valid.

    `products` are the features that have only price codes, none of which is valid.
    """
    if state.is_formed and not state.license.sequence and state.uplink is None:
        text = "no license is installed: run `licraft license install FILE`"
        yield make_alert(
            "no_license", f"{text}, or restore a backup with `licraft pool restore FILE`"
        )
    groups: dict[tuple[CodeStatus, str], list[FeatureSeats]] = {}
    for seats in (*state.table.features.values(), *products):
        is_fault = seats.status not in (CodeStatus.VALID, CodeStatus.EXPIRED, CodeStatus.CANCELED)
        if is_fault and not seats.is_removed:
            starts = str(seats.starts) if seats.status is CodeStatus.NOT_STARTED else ""
            groups.setdefault((seats.status, starts), []).append(seats)
    for (status, starts), group in groups.items():
        features = [seats.feature for seats in group]
        text = f"{format_truncated_list(features)}: {explain_license_status(group[0])}"
        params = multi_feature_alert_params(features) | {"status": status.value, "starts": starts}
        yield make_alert("license_invalid", text, features[0], **params)


def license_conflict_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield an alert for each server whose license file conflicts with the pool's.

    Two files conflict if they have the same sequence number but different content.
    """
    sequence = state.license.sequence
    for name in state.license_conflicts:
        text = (
            f"server {name} has a license file with the same number ({sequence}) as the installed "
            "one but different contents, and the pool keeps the installed one: compare them with "
            "`licraft license diff`, then install a file with a higher number, or fix the file "
            f"and send SIGHUP to {name}"
        )
        yield make_alert("license_conflict", text, name, sequence=sequence)


def unverifiable_seat_alerts(proof_signer: ProofSigner) -> Iterator[Concern]:
    """Yield alerts for features with seats that an application cannot verify as licensed.

    An application can ask the pool for a signature that proves that its vendor licensed the seat.
    That fails for seats whose license code is not bound to this pool's key or was signed with
    another vendor key, so such an application can use only some of the feature's seats.
    """
    for feature, bound, unbound in proof_signer.partly_provable_features():
        if bound < UNCOUNTED_SEATS:
            text = (
                f"{feature}: only {bound} {'seat is' if bound == 1 else 'seats are'} bound to "
                "this pool's key, and applications that verify the vendor key cannot use the "
                "other seats: ask the vendor for bound codes to replace "
                f"{format_truncated_list(unbound)}"
            )
            yield make_alert(
                "seats_unbound", text, feature, bound=bound, codes=format_truncated_list(unbound)
            )
    for shared in proof_signer.shared_names():
        yield make_alert("several_vendor_keys", shared.describe(), shared.feature, keys=shared.keys)


def excess_seat_alerts(
    state: PoolState, count_excess: Callable[[FeatureSeats], int]
) -> Iterator[Concern]:
    """Yield an alert for features with too many seats in service.

    The excess may be in the pool as a whole or on a single server.
    """
    # What is left of an uncounted license is unused, and the feature's warning explains it.
    table = [seats for seats in state.table.features.values() if not seats.has_unlimited_seats]
    rows = [(seats.feature, "", count) for seats in table if (count := count_excess(seats))]
    rows += [(seats.feature, *excess) for seats in table for excess in seats.retiring.items()]
    if rows:
        items = [f"{count} of {name}{at and f' at {at}'}" for name, at, count in rows]
        features, servers, counts = zip(*rows, strict=True)
        params = multi_feature_alert_params(features, servers=servers, seats=counts)
        text = (
            f"too many seats are in service: the excess ({format_truncated_list(items)}) is "
            "retired as seats are checked in"
        )
        yield make_alert("seats_over", text, features[0], **params)


def offline_write_off_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield alerts for offline checkouts whose seats an administrator freed before expiry.

    The offline holders may still be using those seats.
    """
    counts: dict[tuple[str, str, str], int] = {}
    for holding in state.pool_held.values():
        if holding.written_off > 0:
            holder = (
                " on ".join(name for name in (holding.client.user, holding.client.host) if name)
                or "somebody"
            )
            identity = holding.feature, holder, format_timestamp(holding.until_s)[:10]
            counts[identity] = counts.get(identity, 0) + holding.written_off
    for (feature, holder, until), count in counts.items():
        text = (
            f"{count} {'seat' if count == 1 else 'seats'} of {feature} may be in use beyond the "
            f"license until {until}, because the offline checkout of {holder} was written off"
        )
        yield make_alert(
            "seats_written_off", text, feature, count=count, holder=holder, until=until
        )


def policy_alerts(policy_evaluator: PolicyEvaluator) -> Iterator[Concern]:
    """Yield an alert if the installed policy has lines that are ambiguous or have no effect."""
    policy = policy_evaluator.policy
    if found := [*policy.errors, *policy.ambiguities]:
        first = found[0]
        more = len(found) - 1
        text = f"policy {policy.number}, {first}" + (f", and {more} more" if more else "")
        yield make_alert(
            "policy_problem",
            text,
            policy=policy.number,
            line=first.line,
            detail=first.detail,
            more=more,
        )


def overbooked_reservation_alerts(
    policy_evaluator: PolicyEvaluator, state: PoolState
) -> Iterator[Concern]:
    """Yield an alert if the policy reserves more seats of a feature than currently exist."""
    if state.uplink is not None:
        return  # The parent compares the policy with the license.
    rows = []
    for feature, count in policy_evaluator.reserved_seats_by_feature().items():
        seats = state.table.features.get(feature)
        if (
            seats
            and seats.status is CodeStatus.VALID
            and count > seats.deployed + seats.shown_withheld - seats.excess_seats
        ):
            rows.append((feature, count, seats.deployed - seats.excess_seats))
    if rows:
        policy = policy_evaluator.policy.number
        items = [
            f"{feature} ({count} reserved, {there} available)" for feature, count, there in rows
        ]
        features, reserved, available = zip(*rows, strict=True)
        params = multi_feature_alert_params(features, reserved=reserved, seats=available)
        text = (
            f"policy {policy} reserves more seats than exist: {format_truncated_list(items)}; the "
            "last reservations in the policy get only the remaining seats"
        )
        yield make_alert("policy_overbooked", text, features[0], policy=policy, **params)
