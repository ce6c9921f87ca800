"""Named users who may still run a newer version than their places have.

After a license change, a user's edition may have no place left for the user's version. The place
then keeps the edition. While the program runs, other editions have one place fewer for its version.
"""

from collections.abc import Iterable

from licraft.core.counting import named_combinations
from licraft.core.licenses import named_places
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.named_users import ANY_USER, RUNNING_USERS_SINCE, PlaceRequest
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.seats.quota import QuotaClaim


def has_room(state: PoolState, request: PlaceRequest) -> bool:
    """Return whether the user has the requested places, or can take them beside running users."""
    names = state.named_users[request.feature]
    # Since then, `named_combinations` counts the proofs of lost places, and only while they run.
    keeps_proofs = names.keeps_proofs and state.version < RUNNING_USERS_SINCE
    if not named_places.has_room(names, request, keeps_proofs=keeps_proofs):
        return False
    if not named_combinations.has_room(state, request):
        return False
    if not names.downgraded:
        return True
    own = named_places.list_held_versions(names, request.user)
    wanted = [place.version for place in request.places]
    return all(
        _has_newer_place(state, request, older)
        for older in dict.fromkeys(each.version for each in names.classes)
        if _is_any_newer(wanted, older) and not _is_any_newer(own, older)
    )


def _has_newer_place(state: PoolState, request: PlaceRequest, older: str) -> bool:
    """Return whether one more user may run a version after `older`."""
    names = state.named_users[request.feature]
    newer = {i: each for i, each in enumerate(names.classes) if reach(each.version) > reach(older)}
    free = sum(each.places - names.holders.get(i, 0) for i, each in newer.items())
    lost = {
        name: {p.options for p in names.users[name].used if _is_any_newer([p.version], older)}
        for name, held in names.downgraded.items()
        if name != request.user and name in names.users and not _is_any_newer(held, older)
    }
    if sum(map(bool, lost.values())) < max(1, free):
        return True
    sold = {each.options for each in newer.values()}
    used = set[str]().union(*lost.values())

    def includes_used(options: str) -> bool:
        own = set(state.editions.of(options))
        return any(own.issuperset(state.editions.of(each)) for each in used)

    def may_be_theirs(claim: QuotaClaim) -> bool:
        options = {parse_terms(key).options for key, _ in claim.terms + claim.withdrawn}
        is_old = claim.downgrades != names.downgrades
        # A move to a code with further options leaves no trace in `withdrawn`.
        may_have_moved = claim.has_changed_options and any(map(includes_used, options))
        return not options <= sold or (is_old and (may_have_moved or not options.isdisjoint(used)))

    claims = [
        claim
        for claim in state.quotas.claims.values()
        if claim.feature == request.feature and claim.version is not None
        if _is_any_newer([claim.version], older) and may_be_theirs(claim)
    ]
    users = {name for claim in claims for name in claim.users}
    running = sum(not claim.users for claim in claims) + sum(bool(lost.get(n)) for n in users)
    return ANY_USER not in users and running < max(1, free)


def _is_any_newer(versions: Iterable[str], older: str) -> bool:
    return any(reach(each) > reach(older) for each in versions)
