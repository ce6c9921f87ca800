"""The counting of license terms in its plainest form, however slow. Recorded logs depend on it."""

from collections import Counter
from dataclasses import replace
from itertools import combinations

from licraft.core.counting import admission
from licraft.core.counting.admission import QuotaKind, make_quota
from licraft.core.counting.combinations import MATCHES_HOLDERS_SINCE, CombinationRoom, select_proved
from licraft.core.licenses.editions import SINCE as EDITIONS_SINCE
from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.core.licenses.license_terms import parse_terms, take_seats
from licraft.core.licenses.running_terms import RunningTerms
from licraft.core.product_version import count_too_old_versions
from licraft.core.product_version import version_coverage_sort_key as reach


def includes(key, other):
    a, b = parse_terms(key), parse_terms(other)
    mine, theirs = ((t.options, t.max_ttl, t.no_write_off, t.grace_days) for t in (a, b))
    return mine == theirs and reach(a.version) >= reach(b.version) and a.expires >= b.expires


def count_provable_seats(free):
    available = [(key, seats) for key, seats in free if seats > 0]
    totals = (sum(n for key, n in available if includes(key, shown)) for shown, _ in available)
    return max(totals, default=0)


def choose_proved_terms(free, count):
    available = [(key, seats) for key, seats in free if seats > 0]
    for key, seats in available:
        if seats >= count:
            return ((key, count),)
    for first in available:
        rest = [each for each in available if each != first and includes(each[0], first[0])]
        if found := take_seats([first, *rest], count):
            return found
    return ()


def list_usable_terms(sold, count):
    combined = ([key for key in sold if includes(key, shown)] for shown in sold)
    usable = {key for keys in combined if count <= sum(map(sold.get, keys)) for key in keys}
    return [key for key in sold if key in usable]


def charge_seats(free, keys, count):
    for key in keys:
        charged = min(count, free[key])
        free[key] -= charged
        count -= charged
    return count


def count_free_seats(feature, licensed, held, editions):
    sold = dict(licensed)
    free = {key: max(0, seats - held.get(key, 0)) for key, seats in licensed}
    excess = [(parse_terms(key), count - sold.get(key, 0)) for key, count in held.items()]
    unplaced = 0
    for terms, count in sorted(excess, key=lambda each: reach(each[0].version), reverse=True):
        alike = [key for key in free if editions.are_same(parse_terms(key).options, terms.options)]
        covering = [key for key in alike if editions.can_succeed(parse_terms(key), terms)]
        covering.sort(key=lambda key: parse_terms(key).options != terms.options)
        unplaced += charge_seats(free, (*covering, *reversed(alike)), max(0, count))
    for keys, room in list_option_rooms(feature, sold, held, editions) if unplaced else ():
        charge_seats(free, keys, max(0, sum(free[key] for key in keys) - room))
    return free


def list_option_rooms(feature, sold, held, editions):
    keys, room = {}, Counter()
    for key, count in sold.items():
        for option in editions.of(parse_terms(key).options):
            keys.setdefault(option, []).append(key)
            room[option] += count
    unused = {key: max(0, count - held.get(key, 0)) for key, count in sold.items()}
    for key, count in held.items():
        old = parse_terms(key).options
        room.subtract(dict.fromkeys(editions.of(old), count))
        changed, renewals = find_renewal(feature, old, keys, editions)
        room.update(dict.fromkeys(changed, count - charge_seats(unused, renewals, count)))
    found = [(its, room[option]) for option, its in keys.items() if len(its) < len(sold)]
    return sorted(found, key=lambda each: len(each[0]))


def find_renewal(feature, old, selling, editions):
    sellers = {option: selling.get(option, []) for option in editions.of(old)}
    new = {
        key
        for keys in sellers.values()
        for key in keys
        if not editions.history.was_sold_beside(feature, old, parse_terms(key).options)
    }
    changed = [option for option, keys in sellers.items() if new.isdisjoint(keys)]
    untouched = {key for option in changed for key in sellers[option]}
    renewals = [key for keys in sellers.values() if untouched.isdisjoint(keys) for key in keys]
    return changed, [key for key in renewals if key in new] if untouched else []


def iter_version_quotas(state, claim, free_terms=None):
    others, versions = state.quotas, state.table.features[claim.feature].versions
    held = others.versions.get(claim.feature, {}).items()

    def count_newer(seats, place):
        return sum(n for version, n in seats if count_too_old_versions(versions, version) >= place)

    quotas = []
    for place in range(count_too_old_versions(versions, claim.version or ""), 0, -1):
        limit, used = sum(count for _, count in versions[place:]), count_newer(held, place)
        quotas.append(make_quota(QuotaKind.VERSION, str(place), limit, used, claim.count))
    yield from quotas
    if free_terms:
        free = [(parse_terms(key).version, count) for key, count in free_terms.items()]
        quotas = [
            each._replace(headroom=min(each.headroom, count_newer(free, int(each.key))))
            for each in quotas
        ]
    top = len(quotas)
    positions = claim.newer_positions or (top,) * len(claim.newer)
    for place in sorted({min(each, top) for each in positions} - {0}, reverse=True):
        newer = [r for r, each in zip(claim.newer, positions, strict=False) if each >= place]
        yield admission._version_reservation_quota(
            others, quotas[top - place :], newer, claim, state.version
        )


def list_unclaimed_terms(state, claim):
    versions = state.table.features[claim.feature].versions
    held = state.quotas.terms.get(claim.feature, {})
    proved = state.quotas.count_proved_terms(claim.feature, claim.foreign)
    free = []
    for key, most_held, most_proved in claim.terms:
        rooms = most_held - held.get(key, 0), most_proved - proved.get(key, 0)
        free.append((key, rooms[0] if claim.proofs is None else min(rooms)))
    if (claim.proofs is None and not claim.sold) or len(versions) < 2:
        return free
    if state.version < admission.SINCE:
        return free
    unused = None
    if claim.sold:
        unused = count_free_seats(claim.feature, claim.sold, held, state.editions)
    else:
        claim = replace(claim, newer=(), newer_positions=())
    found, taken = [], Counter()
    for key, usable in free:
        count, version = usable, parse_terms(key).version
        quotas = iter_version_quotas(state, replace(claim, version=version), unused)
        limiting = [each for each in quotas if each.limit]
        if claim.proofs is None:
            limiting = [q for q in limiting if q.kind is QuotaKind.RESERVED_VERSION and q.used]
        if any(each.is_short for each in limiting):
            for quota in limiting:
                oldest = int(quota.key or 0) if state.version >= EDITIONS_SINCE else 0
                room = quota.headroom - sum(n for place, n in taken.items() if place >= oldest)
                count = max(0, min(count, room))
            taken[count_too_old_versions(versions, version)] += count
        found.append((key, count))
    return found


def count_unseated(sold, wishes):
    """By Hall's theorem, that is the worst overload of the terms that some `wishes` depend on."""
    groups = (group for size in range(len(wishes) + 1) for group in combinations(wishes, size))
    return max(
        sum(wishes[each] for each in group) - sum(sold[key] for key in set().union(*group))
        for group in groups
    )


def limit_combinations(state, free, claim, old):
    if not claim.licensed:
        return free
    holders = state.quotas.holders.get(claim.feature, {})
    own = dict(old.list_holders() if old else ())
    rooms = [(CombinationRoom(claim.feature, claim.licensed, holders, state.editions), own)]
    if claim.proofs is not None:
        rivals, has = (select_proved(its, claim.signer, claim.foreign) for its in (holders, own))
        rooms.append((CombinationRoom(claim.feature, claim.provable, rivals, state.editions), has))
    earlier = []
    if claim.succeeds and not own:
        earlier = [RunningTerms(parse_terms(claim.succeeds).options, claim.version)]

    def find_wanted(key):
        terms = parse_terms(key)
        version = claim.version if claim.proofs is None else terms.version
        return RunningTerms(terms.options, version), *earlier

    def count_room(key, count):
        for room, has in rooms:
            combinations = room.list_combinations(find_wanted(key), has)
            left = (min(room.list_rooms(each)) for each in combinations)
            count = min(count, max(0, min(left, default=UNCOUNTED_SEATS)))
        return count

    sold, wishes = dict(claim.licensed), Counter()
    needs = RunningTerms("", claim.version, None if claim.proofs is None else claim.signer)

    def take(choices, count):
        before = count_unseated(sold, wishes)
        count -= count_unseated(sold, wishes + Counter({choices: count})) - before
        wishes[choices] += count
        return count

    kinds = [(rooms[0][0].list_choices(h, needs, claim.provable), n) for h, n in holders.items()]
    left_over = [
        (second, count - take(first, count))
        for (first, second), count in sorted(kinds, key=lambda each: each[0][::-1])
        if len(first) < len(sold) and count > 0
    ]
    for second, count in left_over:
        if len(second) < len(sold):
            take(second, count)

    def seat(key, count):
        new = find_wanted(key)[0]._replace(signer=needs.signer)
        return take(rooms[0][0].list_choices((new,), new, claim.provable)[0], count)

    is_matched = state.version >= MATCHES_HOLDERS_SINCE and not (old or claim.succeeds)
    whole = next(([each] for each in free if count_room(*each) >= claim.count), [])
    found = {}
    for key, count in dict([*whole, *free]).items():
        found[key] = count_room(key, count)
        if is_matched and found[key] > 0:
            found[key] = seat(key, found[key])
        for room, _ in rooms if found[key] > 0 else ():
            room.add(find_wanted(key)[0], found[key])
    return [(key, found[key]) for key, _ in free]
