"""For each term of a license code, the model notices a pool that ignores it.

`TERM_MUTANTS` change what the servers read from a code, so they do not depend on where a term is
enforced. `grace_days` has none, because only applications enforce it. `RULE_MUTANTS` each break
one of the rules that enforce the terms.
"""

from dataclasses import replace

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from consistency import vocabulary as v
from consistency import wire
from consistency.run import Run
from consistency.seeds import generate
from licraft.core.licenses import license_terms
from licraft.core.rules import licenses, pool_held_seats
from licraft.licensing import codes
from licraft.server.checkout import license_proofs
from licraft.server.checkout.quotas.shared_claims import SharedClaims
from licraft.server.license.code_selection import CodeSelector

_parse_and_verify = codes._parse_and_verify


def misread(change):
    def parse(code, keys):
        read, signer = _parse_and_verify(code, keys)
        return change(read), signer

    return parse


def with_fields(**fields):
    return misread(lambda code: replace(code, **fields))


def with_more(field):
    return misread(lambda code: replace(code, **{field: getattr(code, field) * 2}))


def with_price(**fields):
    return misread(lambda code: replace(code, price=code.price and replace(code.price, **fields)))


def with_option(name, text=None):
    """Read an option as `text`, or not at all."""

    def change(code):
        options = [(key, text if key == name else given) for key, given in code.options]
        return replace(code, options=tuple(each for each in options if each[1] is not None))

    return misread(change)


def count_one_seat(code):
    return replace(code, is_uncounted=False, count=1) if code.is_uncounted else code


def charge_the_first_tier(code):
    if not (code.price and code.price.steps):
        return code
    steps = tuple((seats, code.price.steps[0][1]) for seats, _ in code.price.steps)
    return replace(code, price=replace(code.price, steps=steps))


def credit_the_vendor(code, keys):
    vendor = wire.signing_key(v.VENDOR).public.fingerprint
    read, signer = _parse_and_verify(code, keys)
    return replace(read, vendor=vendor), signer and vendor


def ignoring(term, parse, seed):
    return Mutant(term, {(codes, "_parse_and_verify"): parse}, first_seed=seed)


TERM_MUTANTS = [
    ignoring("count", with_more("count"), 1),
    ignoring("version", with_fields(version=None), 15),
    ignoring("edition", with_option("edition", "pro"), 8),
    ignoring("signer", credit_the_vendor, 115),
    ignoring("pool_key", with_fields(pool_key=None), 1),
    ignoring("starts", with_fields(starts=None), 297),
    ignoring("expires", with_fields(expires=None), 43),
    ignoring("replaces", with_option("replaces", ""), 266),
    ignoring("overdraft", with_option("overdraft"), 46),
    ignoring("share", with_option("share", "host"), 22),
    ignoring("share_limit", with_option("share_limit"), 621),
    ignoring("linger", with_option("linger"), 18),
    ignoring("min_idle", with_option("min_idle"), 8),
    ignoring("offline", with_option("offline"), 10),
    ignoring("max_ttl", with_fields(max_ttl=None), 22),
    ignoring("no_write_off", with_fields(no_write_off=False), 939),
    ignoring("uncounted", misread(count_one_seat), 103),
    ignoring("named_users", with_more("named_users"), 108),
    ignoring("reassign_after", with_fields(reassign_after=0), 1260),
    ignoring("price", with_price(per_seat=1, steps=()), 1),
    ignoring("tiers", misread(charge_the_first_tier), 22),
    ignoring("cap", with_price(cap=None), 42),
    ignoring("level", with_price(level=(), add_up=False), 1),
    ignoring("add_up", with_price(add_up=False), 70),
    ignoring("order", with_price(order=1), 621),
]


def count_only_licensed_terms(feature, licensed, held, editions, wanted=()):
    return {key: max(0, seats - held.get(key, 0)) for key, seats in licensed}


RULE_MUTANTS = [
    Mutant(
        "seats under a replaced code are not charged",
        {(license_terms, "count_free_seats"): count_only_licensed_terms},
        first_seed=4032,
    ),
    Mutant(
        "a new code needs no recount",
        {(licenses, "_mark_terms_for_recount"): lambda state, before: False},
        first_seed=570,
    ),
    Mutant(
        "write-offs are always allowed",
        {(pool_held_seats, "forbids_write_off"): lambda state, id: False},
        first_seed=1063,
    ),
    Mutant(
        "the pool's ttl applies",
        {(license_proofs, "_limit_ttl"): lambda ttl_s, max_ttl_s: ttl_s},
        first_seed=42,
    ),
    Mutant(
        "any code decides about sharing",
        {(SharedClaims, "_allows_sharing_rule"): lambda self, feature, options: True},
        first_seed=570,
    ),
    Mutant(
        "any code fits",
        {
            (CodeSelector, "_keep_fitting_groups"): lambda self, feature, groups, code_filter: (
                tuple(groups)
            )
        },
        first_seed=6,
    ),
]


def play(seed):
    Run(generate(seed)).play()


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", TERM_MUTANTS + RULE_MUTANTS, ids=str)
def test_a_pool_that_ignores_a_term_is_caught(mutant):
    assert_killed_by_a_seed(mutant, play, {mutant.first_seed, *range(150)})
