"""The obstacles that come from a feature's license codes: their seats, options and named places."""

from math import inf

from consistency import sites, sold
from consistency.obstacles import Obstacle, Route, obstacle_if
from consistency.sold import Claim
from consistency.vocabulary import (
    APPLICATION_OPTIONS,
    TakeOffline,
    replace,
)


def use_of_place(claim):
    return replace(claim, count=1, proof=None, offline_hours=0)


def is_counted_per_code(state, request, claim):
    """See the table in licenses.rst, "Codes with different terms"."""
    options = {code.options for code in state.seat_codes(claim.counted)}
    return bool(len(options) > 1 or claim.prover or isinstance(request, TakeOffline))


def check_named_users(state, claim):
    feature = claim.counted
    if not (places := state.count_places(feature)):
        return []
    users, own = state.users_of(feature), state.find_user(feature, claim.client.user)
    is_uniform = _has_one_kind_of_place(state, feature)
    earlier = [each for each in users[: users.index(own)] if not each.removal] if own else users
    uses = [use for each in users if not each.removal for use in each.uses]
    certain = (
        (own and own.removal)
        or (len(earlier) >= places and (is_uniform or not own))
        or not sold.have_places(state.codes, [*uses, use_of_place(claim)], feature)
        or (not (own and own.kinds) and _do_running_users_fill_a_term(state, claim, earlier))
    )
    if is_uniform:
        removed = sum(bool(each.removal) for each in users) if own else 0
        possible = len(earlier) + removed >= places
    else:
        possible = not (codes_with_a_place(state, claim) or _has_spare_places(state, claim))
    found = obstacle_if("named_users", claim.feature, certain, possible)
    if claim.prover and not (own and claim.prover in own.provers):
        found += _check_first_proof(state, claim)
    return found


def _check_first_proof(state, claim):
    """A user's first proof needs a place of its key beside all who hold one (license-terms.rst).

    A place that was used only without proofs keeps nothing of the key. It is not known which
    programs on a shared or lingering seat had the proof, or at which key an idle user's place is.
    """
    proved = [each for each in state.users_of(claim.counted) if claim.prover in each.provers]
    held = [each for each in state.holdings_of(claim.counted) if each.claim.prover == claim.prover]
    surely = {each.clients[0].user for each in held if len(each.holders) == 1}
    surely &= {each.user for each in proved if not each.removal}
    maybe = {client.user for each in held for client in each.clients} & {u.user for u in proved}
    for _, selling in _list_scarce_terms(state, claim, "prover"):
        places = sum(code.named_users for code in selling)
        kinds = {code.options for code in selling}
        placed = {each.user for each in proved if each.kinds & kinds}
        yield from obstacle_if(
            "named_users", claim.feature, len(surely) >= places, len(maybe | placed) >= places
        )


def _list_scarce_terms(state, claim, *names):
    """Yield each term of a claim, as a claim of its own, with the codes that sell it.

    A term that all codes have is left out, because only the total can limit it.
    """
    codes, bare = state.seat_codes(claim.counted), Claim(claim.counted, 1, claim.client)
    for name in ["prover"] if claim.price else names:
        term = replace(bare, **{name: getattr(claim, name)})
        if len(selling := list(filter(term.is_covered_by, codes))) < len(codes):
            yield term, selling


def _runs(claim, term):
    if claim.price:  # Its version and edition are those of the product, not of the units.
        claim = replace(claim, version=0, edition="")
    return term.version <= claim.version and all(
        getattr(term, name) in ("", getattr(claim, name)) for name in ("edition", "prover")
    )


def _do_running_users_fill_a_term(state, claim, users):
    """A user counts toward what they run, even if their place has lost it (named-users.rst)."""
    names = {each.user for each in users}
    held = [each for each in state.holdings_of(claim.counted) if len(each.holders) == 1]
    return any(
        len(names & {each.clients[0].user for each in held if _runs(each.claim, term)})
        >= sum(code.named_users for code in selling)
        for term, selling in _list_scarce_terms(state, claim, "edition", "version", "prover")
    )


def codes_with_a_place(state, claim):
    """Return the usable codes under which the user has or gets a place, whichever others have."""
    feature, usable = claim.counted, sold.usable_codes(state.codes, claim)
    if not state.count_places(feature) or _has_one_kind_of_place(state, feature):
        return usable
    own = state.find_user(feature, claim.client.user)
    others = [each for each in state.users_of(feature) if each is not own]
    current = {code.options for code in state.seat_codes(feature)}
    had = own.kinds if own else frozenset()
    kinds = {code.options for code in usable}
    if len(kinds & had if had <= current else kinds) > 1:  # It is not known which place they have.
        return frozenset()
    usable = [code for code in usable if code.options in had] or usable

    oldest = min(code.version for code in state.seat_codes(feature))
    outdated = [each for each in state.holdings_of(feature) if each.is_outdated]
    newer = [each for each in outdated if max(each.claim.version, each.assumed_version) > oldest]
    running = {client.user for each in newer for client in each.clients}

    def is_rival(user, code):
        # Users whose edition is no longer sold get a place of any kind.
        may_have = code.options in user.kinds or not user.kinds <= current
        return (
            may_have or is_carried(user, code) or (user.user in running and code.version > oldest)
        )

    def is_carried(user, code):
        # Users for whom the remaining codes have no place keep their edition under its renewal.
        earlier = others[: others.index(user)]
        return bool(code.replaces) and any(
            sum(kind in each.kinds for each in earlier)
            >= sum(c.named_users for c in state.seat_codes(feature) if c.options == kind)
            for kind in user.kinds
            if kind[0][0] == code.edition
        )

    def has_room(code):
        alike = [c for c in usable if c.options == code.options and c.version >= code.version]
        rivals = sum(is_rival(each, code) for each in others)
        taken = sum(len(each.kinds) or 1 for each in others) + len(had | {code.options})
        return rivals < sum(c.named_users for c in alike) and taken <= state.count_places(feature)

    return frozenset(filter(has_room, usable))


def _has_spare_places(state, claim):
    """Return whether each code has a place for the user, whichever places the others have."""
    users = state.users_of(claim.counted)
    codes = state.seat_codes(claim.counted)
    others = sum(each.user != claim.client.user for each in users)
    kinds = {code.options for code in codes}
    return all(others < c.named_users for c in codes) and all(u.kinds <= kinds for u in users)


def _has_one_kind_of_place(state, feature):
    codes = state.seat_codes(feature)
    kinds = {code.options for code in codes}.union(*(u.kinds for u in state.users_of(feature)))
    return len(kinds) == len({(code.version, code.prover) for code in codes}) == 1


def may_run_alike(codes, others):
    """A program shares only a seat with its own application options."""
    return any(a.application_options == b.application_options for a in codes for b in others)


def list_heirs(holding, before, codes):
    """A seat counts toward the renewal that names its code, or any if its options are withdrawn."""
    own = holding.heirs | {code.application_options for code in holding.codes}
    gone = own - {code.application_options for code in codes}
    heirs = set(holding.heirs)
    for old in (code for code in before if code.application_options in gone):
        named = [code for code in codes if old.id in code.replaces]
        heirs |= {code.application_options for code in named or codes}
    ids = {old.id for old in (*holding.codes, *holding.replaced)}
    ids |= {old.id for old in before if old.application_options in holding.heirs}
    named = {code.application_options for code in codes if ids.intersection(code.replaces)}
    return frozenset(heirs | named - own)


def _may_be_carried(state, holding):
    """A renewal carries a code's holders even if a neighbor has its options (license-terms.rst)."""
    codes = state.seat_codes(holding.claim.counted)
    has_twin = sum(may_run_alike([each], holding.codes) for each in holding.neighbors) > 1
    return has_twin and any(code.application_options in holding.heirs for code in codes)


def check_terms(state, after, route):
    """There must be enough seats under the codes that have the right terms."""
    claim, counted = route.claim, route.claim.counted
    codes = state.seat_codes(counted)
    if len(codes) == 1:
        return []
    was, now = (
        sold.count_unplaced(state.codes, claims_on_codes(s, claim), counted) for s in (state, after)
    )
    if now > was and len(sold.usable_codes(state.codes, claim)) < len(codes):
        return [Obstacle("terms", claim.feature)]
    if _exceeds_a_term(state, after, claim):
        return [Obstacle("terms", claim.feature)]
    if route.joins:
        return obstacle_if("terms", claim.feature, possible=_may_lack_version(state, route))
    has_room = has_room_anywhere(state, route)
    may_combine = not has_room and claim.units > 1 and state.count_places(counted)
    return [
        *obstacle_if("terms", claim.feature, possible=not has_room),
        *obstacle_if("named_users", claim.feature, possible=may_combine),
    ]


def _exceeds_a_term(state, after, claim):
    """Holders count toward the version and the key that they run, under whichever code."""

    def count(state, term):
        held = [each for each in state.holdings_of(claim.counted) if not each.is_booking]
        return sold.charge(
            each.claim
            for each in held
            if _runs(each.claim, term) or each.has_old_ticket(term.prover, state.hour)
        )

    return any(
        count(after, term) > max(count(state, term), sold.count_seats(selling))
        for term, selling in _list_scarce_terms(state, claim, "version", "prover")
    )


def _may_lack_version(state, route):
    """Return whether holders from an earlier license may fill the version that a joiner needs.

    One with a proof has the version of its code, which can be newer than it asked for.
    """
    claim, seat = route.claim, route.joins
    others = [each for each in state.holdings_of(claim.counted) if each is not seat]
    if claim.version <= seat.claim.version or not any(each.is_outdated for each in others):
        return False

    def find_newest(holding):
        proved = [code.version for code in holding.codes if holding.claim.prover]
        return max(holding.claim.version, holding.assumed_version, *proved)

    held = sold.charge(each.claim for each in others if find_newest(each) >= claim.version)
    selling = [selling for _, selling in _list_scarce_terms(state, claim, "version")]
    return any(held + claim.count > sold.count_seats(each) for each in selling)


def has_room_anywhere(state, route, reserved=()):
    return any(
        _has_room(state, route, some, reserved) for some in _list_choices(state, route.claim)
    )


def _list_choices(state, claim):
    """Return the sets of codes whose free seats the pool must be willing to combine for a claim."""
    usable = codes_with_a_place(state, claim)
    if (claim.prover or claim.offline_hours) and claim.units > 1:
        return [
            {c for c in usable if c.options == shown.options and sold.is_as_good(c, shown)}
            for shown in usable
        ]
    if not state.count_places(claim.counted):
        return [usable]
    covering = sold.usable_codes(state.codes, claim)
    kinds = [{c for c in covering if c.options == one.options} for one in covering]
    must_combine = all(sold.count_seats(kind) < claim.units for kind in kinds)
    is_one_edition = len({code.application_options for code in covering}) == 1
    if (must_combine or is_one_edition) and _has_spare_places(state, claim):
        return [covering]
    return [kind & usable for kind in kinds if kind & usable]


def check_options(state, after, route):
    """No seat with an application option is granted while as many are held as the codes sell.

    This holds whichever codes the seats were granted under, and whatever else has changed since.
    But a code that the vendor left alone keeps its seats when another one is renewed.
    """
    claim = route.claim
    held = state.holdings_of(claim.counted)
    if route.joins or not any(each.is_outdated for each in held):
        return
    codes = state.seat_codes(claim.counted)
    current = {code.application_options for code in codes}
    withdrawn = [c for each in held for c in each.codes if c.application_options not in current]
    for name in APPLICATION_OPTIONS:
        for given in {getattr(c, name) for c in sold.usable_codes(state.codes, claim)} - {""}:
            selling = [code for code in codes if getattr(code, name) == given]
            was, _ = _count_with_option(state, claim.counted, name, given)
            least, most = _count_with_option(after, claim.counted, name, given)
            certain = least > max(was, sold.count_seats(selling)) and len(selling) < len(codes)
            # The seats of one kind of code are already counted by `check_terms`.
            gone = {code for code in withdrawn if getattr(code, name) == given}
            kinds = {code.application_options for code in (*selling, *gone)}
            # Holders of a withdrawn code may count toward each code that could be its renewal.
            heirless = [
                h.claim
                for h in held
                if h.codes & gone and not sold.list_replaced(h.replaced, codes)
            ]
            most += sold.charge(heirless) * (len(selling) - 1)
            possible = len(kinds) > 1 and most > sum(code.count for code in selling)
            yield from obstacle_if("terms", claim.feature, certain, possible)


def _count_with_option(state, counted, name, given):
    """Return the fewest and the most held seats that can have an application option."""
    sure = []
    possible = []
    for each in state.holdings_of(counted):
        still_named = sold.list_replaced(each.replaced, state.codes)
        values = {
            getattr(old, name)
            for old in each.codes
            if not _spares_neighbors(state, each, old, name, still_named)
        }
        is_renewed = _may_be_carried(state, each) or any(
            _is_option_renewed(state, each, old, name)
            or _spares_neighbors(state, each, old, name, each.replaced)
            for old in each.codes
        )
        if values == {given} and not (each.is_booking or each.claim.price or is_renewed):
            sure.append(each.claim)
        if given in values or each.is_booking or each.claim.price:
            possible.append(each.claim)
    return sold.charge(sure), sold.charge(possible + sites.list_lease_claims(state, counted))


def _spares_neighbors(state, holding, old, name, replaced):
    """Codes that were sold beside `old` keep their seats if a renewal has `replaced` it."""
    beside = {each.options for each in holding.neighbors if not may_run_alike([each], [old])}
    codes = state.seat_codes(holding.claim.counted)
    return may_run_alike(replaced, [old]) and all(
        code.options in beside for code in codes if getattr(code, name) == getattr(old, name)
    )


def _is_option_renewed(state, holding, old, name):
    """Return whether a new code has changed only this option of `old`, and no other has grown."""
    codes = state.seat_codes(holding.claim.counted)
    if not holding.neighbors or any(c.options == old.options for c in codes):
        return False

    def count(among, code):
        return sum(each.count for each in among if each.options == code.options)

    new = [code for code in codes if count(codes, code) > count(holding.neighbors, code)]
    (other,) = set(APPLICATION_OPTIONS) - {name}
    return all(getattr(code, name) != getattr(old, name) for code in new) and any(
        getattr(code, other) == getattr(old, other) != "" for code in new
    )


def claims_on_codes(state, new):
    """Return the claims in use, as they count against a `new` one.

    Seats whose code is gone are charged to codes with the same application options, even of an
    older version. If there are none, `check_options` counts them. Either way, their version
    still counts against a request for that version, and their proof against one for a proof.
    """
    counted, codes = new.counted, state.seat_codes(new.counted)

    def loosen(holding):
        claim = replace(holding.claim, is_shared=False, offline_hours=0)
        heirs = [[c.version for c in codes if may_run_alike([c], [old])] for old in holding.codes]
        if not all(heirs) or _may_be_carried(state, holding):
            claim, heirs = replace(claim, edition="", support=""), [[0]]
        if not (new.prover or holding.codes <= set(codes)):
            claim = replace(claim, prover="")
        newest = max(new.version, min(map(max, heirs), default=inf))
        return claim if claim.price else replace(claim, version=min(claim.version, newest))

    held = [each for each in state.holdings_of(counted) if not each.is_booking]
    claims = [loosen(each) if each.is_outdated else each.claim for each in held]
    return claims + sites.list_lease_claims(state, counted)


def _has_room(state, route, codes, reserved=()):
    """Return whether some codes have room, even if the pool has put all it could under them.

    `reserved` are claims for which room must be left.
    """
    claim = route.claim
    all_codes = frozenset(state.seat_codes(claim.counted))
    has_overdraft = state.capacity(claim.counted) == sold.count_seats(all_codes)

    has_one_version = len({code.version for code in all_codes}) == 1

    def is_within(holding, some):
        if claim.prover and (holding.claim.prover or holding.request.proof):
            return True
        if holding.is_outdated:
            is_known = has_one_version and not (
                holding.is_booking or holding.claim.price or holding.site
            )
            has_heir = any(code.application_options in holding.heirs for code in some)
            return not is_known or has_heir or may_run_alike(holding.codes, some)
        if holding.is_booking or is_counted_per_code(state, holding.request, holding.claim):
            return bool(holding.codes & some)
        return sold.usable_codes(state.codes, holding.claim) <= some

    others = [
        h for h in state.holdings_of(claim.counted) if h not in (*route.replaces, route.booking)
    ]
    needed = claim.units + sites.count_out_of_reach(state, claim)
    return all(
        needed
        + sum(each.claim.units for each in others if is_within(each, some))
        + sum(each.count for each in reserved if any(map(each.is_covered_by, some)))
        <= (sold.count_seats(some) if has_overdraft else sum(code.count for code in some))
        for some in sold.subsets(all_codes)
        if codes <= some < all_codes
    )


def are_heirs_full(state, holding):
    """Offline seats whose code is gone keep its version, and its options if sold (offline.rst)."""
    pairs = [(new, old) for new in state.seat_codes(holding.claim.feature) for old in holding.codes]
    alike = [(new, old) for new, old in pairs if may_run_alike([new], [old])]
    oldest = holding.assumed_version
    heirs = {new for new, old in alike or pairs if new.version >= max(old.version, oldest)}
    is_moving = holding.is_outdated and not holding.is_booking
    return is_moving and not _has_room(state, Route(holding.claim), heirs)
