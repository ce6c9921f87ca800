"""Named users who may still run a newer version than their places have.

After a license change, a user's edition may have no place left for the user's version. The place
then keeps the edition. While the program runs, other editions have one place fewer for its version.
"""

from collections.abc import Iterable

from licraft.core.counting import named_combinations
from licraft.core.licenses import named_places
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.named_users import PlaceRequest
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.seats.quota import QuotaClaim


def has_room(state: PoolState, request: PlaceRequest) -> bool:
    """Return whether the user has the requested places, or can take them beside running users."""
    names = state.named_users[request.feature]
    if not (named_places.has_room(names, request) and named_combinations.has_room(state, request)):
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
    lost = [
        {place.options for place in names.users[name].used if _is_any_newer([place.version], older)}
        for name, held in names.downgraded.items()
        if name != request.user and name in names.users and not _is_any_newer(held, older)
    ]
    if sum(map(bool, lost)) < max(1, free):
        return True
    sold = {each.options for each in newer.values()}
    used = set[str]().union(*lost)

    def includes_used(options: str) -> bool:
        own = set(state.editions.of(options))
        return any(own.issuperset(state.editions.of(each)) for each in used)

    def may_be_theirs(claim: QuotaClaim) -> bool:  # Claims do not name their users.
        options = {parse_terms(key).options for key, _ in claim.terms + claim.withdrawn}
        is_old = claim.downgrades != names.downgrades
        # A move to a code with further options leaves no trace in `withdrawn`.
        may_have_moved = claim.has_changed_options and any(map(includes_used, options))
        return not options <= sold or (is_old and (may_have_moved or not options.isdisjoint(used)))

    running = sum(
        _is_any_newer([claim.version], older) and may_be_theirs(claim)
        for claim in state.quotas.claims.values()
        if claim.feature == request.feature and claim.version is not None
    )
    return running < max(1, free)


def _is_any_newer(versions: Iterable[str], older: str) -> bool:
    return any(reach(each) > reach(older) for each in versions)
