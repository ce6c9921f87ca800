"""Programs at a site keep their seats when those at the parent do, and are warned otherwise."""

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest
from support.virtual.named_users import install, sign
from support.virtual.sites import TTL_S, Company, ask

from licraft.client.proofs.proof import LicenseProofVerifier, summarize_checkouts
from licraft.licensing.keys import generate, public_text
from licraft.schema.checkouts import HeartbeatRequest
from licraft.schema.sites import SiteLimitsBody, SiteSettings, SiteWriteOff
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.license.leased_seats import MIN_TTL_S
from licraft.server.sites.parent.delegation import sign_delegation
from licraft.testing import InProcessPool, SiteLink

pytestmark = pytest.mark.gate

UNITS = {"feature": "units", "count": 20}
PRICE = {"paid_with": "units", "price": 5}


async def license(company, *codes):
    await install(company.parent, *(sign(company.parent, **fields) for fields in codes))


async def hold_all(company, site, counts):
    """Start a holder for each count, at one server after another."""
    holders = []
    for number, count in enumerate(counts):
        server = site.names[number % len(site.names)]
        holders.append(await company.hold(site, count, f"user{number}", server, wait=10.0))
        await site.advance(0.1)
    return holders


async def write_off(company, site, taken, feature="cad"):
    """Give `taken` seats to someone else behind the site's back, and then restore its link."""
    site.parent_link.is_cut = True
    await site.advance(1.0)
    await company.admin.sites.write_off("lyon", SiteWriteOff())
    other = await company.hold(company.parent, taken, feature=feature)
    site.parent_link.is_cut = False
    return other


async def until_warned(site, holders):
    await site.until(lambda: any(each.warnings for each in holders), within_s=60.0)


@pytest.mark.parametrize(
    ("servers", "counts", "taken", "staying"),
    [
        (1, [1, 1, 1, 1], 1, [True, True, True, False]),
        (3, [1, 1, 1, 1], 1, [True, True, False, True]),
        (3, [4, 2, 1], 4, [False, True, True]),
    ],
)
async def test_after_a_write_off_only_the_excess_ends(servers, counts, taken, staying):
    async with Company({"cad": sum(counts)}, servers=1) as company:
        lyon = await company.add_site(servers=servers, lease=200)
        holders = await hold_all(company, lyon, counts)
        await write_off(company, lyon, taken)
        await until_warned(lyon, holders)
        await lyon.advance(1.5 * TTL_S)
        assert all(each.is_valid for each in holders)
        assert "than the 3 that its parent pool has" in (await ask(lyon)).detail
        await lyon.advance(3 * TTL_S)
        assert [each.is_valid for each in holders] == staying
        assert "uses more seats" in holders[staying.index(False)].warnings[0]
        assert (await ask(lyon)).code == "no_seats"


@pytest.mark.parametrize("confirms", [False, True])
async def test_an_excess_seat_is_in_use_until_its_holder_confirms_or_its_ttl_ends(confirms):
    async with Company({"cad": 2}, servers=1) as company:
        lyon = await company.add_site(lease=200)
        first, last = await hold_all(company, lyon, [1, 1])
        await write_off(company, lyon, 1)
        await until_warned(lyon, [last])
        await lyon.advance(1.5 * TTL_S)
        last.task.cancel()
        await lyon.advance(last.until_s - lyon.now() - MIN_TTL_S / 2)
        for _ in range(2):  # The first response may get lost.
            (result,) = await lyon.heartbeat("alpha", last.token)
            assert (result.status, result.code, result.cause) == ("lost", "no_seats", "site_excess")
        ledger = lyon.server("alpha").grants.ledger
        assert ledger.get(last.seat.id)
        if confirms:
            await lyon.checkin("alpha", last.token)
        await lyon.until(lambda: not ledger.get(last.seat.id), within_s=3.0)
        assert (last.is_valid, first.is_valid) == (confirms, True)


@pytest.mark.parametrize("where", ["site", "parent"])
async def test_a_warned_holder_stays_if_someone_else_checks_in(where):
    async with Company({"cad": 2}, servers=1) as company:
        lyon = await company.add_site(lease=200)
        first, last = await hold_all(company, lyon, [1, 1])
        other = await write_off(company, lyon, 1)
        await until_warned(lyon, [last])
        await (first if where == "site" else other).check_in()
        await lyon.advance(3 * TTL_S)
        assert (last.is_valid, first.warnings) == (True, [])


@pytest.mark.parametrize("servers", [1, 3])
async def test_requests_wait_in_order_while_a_site_has_too_many_seats(servers):
    async with Company({"cad": 2}, servers=1) as company:
        lyon = await company.add_site(servers=servers, lease=200)
        holders = await hold_all(company, lyon, [1, 1])
        await write_off(company, lyon, 1)
        await until_warned(lyon, holders)
        denial = await ask(lyon)
        assert (denial.status, denial.code, denial.cause) == (409, "no_seats", "site_excess")
        waiting = []
        for user in ("bob", "cat"):
            waiting.append(asyncio.ensure_future(ask(lyon, user=user, wait=6.0)))
            await lyon.advance(0.5)
        assert not any(each.done() for each in waiting)
        for holder in holders:
            await holder.check_in()
        await lyon.advance(3.0)
        assert waiting[0].result().count == 1
        assert (await waiting[1]).code == "no_seats"


async def test_idle_seats_at_another_site_are_recalled_before_anyone_loses_a_seat():
    async with Company({"cad": 2}, servers=1) as company:
        lyon, oslo = await company.add_site(), await company.add_site("oslo")
        holders = await hold_all(company, lyon, [1, 1])
        lyon.parent_link.is_cut = True
        await lyon.advance(1.0)
        await company.admin.sites.write_off("lyon", SiteWriteOff())
        await (await company.hold(oslo, 2)).check_in()
        lyon.parent_link.is_cut = False
        await lyon.advance(5 * TTL_S)
        assert all(each.is_valid for each in holders)


async def test_the_warning_does_not_outlast_the_lease_that_was_written_off():
    async with Company({"cad": 2}, servers=1) as company:
        lyon = await company.add_site(lease=20)
        first, last = await hold_all(company, lyon, [1, 1])
        await write_off(company, lyon, 1)
        await lyon.advance(19.0)
        assert (first.is_valid, last.is_valid, bool(last.warnings)) == (True, False, True)
        await lyon.advance(2 * TTL_S)
        assert first.is_valid


async def test_a_lingering_seat_ends_in_place_of_a_running_program():
    async with Company({}, servers=1) as company:
        await license(company, {"count": 2, "options": {"linger": "1h"}})
        lyon = await company.add_site()
        first, last = await hold_all(company, lyon, [1, 1])
        await first.check_in()
        await write_off(company, lyon, 1)
        await lyon.advance(4 * TTL_S)
        assert (last.is_valid, last.warnings) == (True, [])


async def test_a_leveled_group_that_does_not_fit_ends():
    async with Company({}, servers=1) as company:
        await license(company, UNITS, PRICE | {"level": "user"})
        lyon = await company.add_site()
        holders = [await company.hold(lyon, user=user) for user in ("ann", "bob", "ann", "bob")]
        await write_off(company, lyon, 13, "units")
        await lyon.advance(5 * TTL_S)
        assert [(h.is_valid, not h.warnings) for h in holders] == [(True, True), (False, False)] * 2


@pytest.mark.parametrize(
    ("code", "staying"),
    [(None, 4), ({"count": 9}, 4), ({"count": 3}, 3), ({"named_users": 9}, 4), (UNITS, 4)],
    ids=["cap", "enough", "too-few", "named", "removed"],
)
async def test_an_uncounted_feature_gets_a_limit(code, staying):
    async with Company({"cad": None}, servers=1) as company:
        lyon = await company.add_site(servers=3)
        holders = await hold_all(company, lyon, [1] * 4)
        if code is None:
            await company.admin.sites.set_limits("lyon", SiteSettings(SiteLimitsBody(cap=3)))
        else:
            await license(company, code)
        await lyon.advance(3 * TTL_S)
        assert sum(each.is_valid for each in holders) == staying
        assert all(each.is_valid != bool(each.warnings) for each in holders)
        if code is None:
            assert "may lease at most 3" in (await ask(lyon)).detail


async def is_renewed_with_proof(pool, verifier, seat):
    nonce = verifier.make_nonce()
    _, answer = pool.server("alpha").heartbeat(HeartbeatRequest([seat.token], nonce=nonce))
    is_valid = verifier.is_valid_renewal(nonce, answer, summarize_checkouts([seat]))
    return is_valid and answer.results[0].status == "renewed"


async def hold_with_proof(company, pool, verifier, **asked):
    nonce = verifier.make_nonce()
    holder = await company.hold(pool, nonce=nonce, wait=10.0, **asked)
    assert verifier.verify_checkout(nonce, holder.seat, request_id=holder.seat.id) is None
    return holder


def make_verifier(company, monkeypatch):
    """Return a client's verifier, whose clock agrees with the pools'."""
    wall = company.parent.clocks["alpha"].wall
    monkeypatch.setattr(
        "licraft.client.proofs.proof.utc_now", lambda: datetime.fromtimestamp(wall(), UTC)
    )
    return LicenseProofVerifier(public_text(company.parent.key.public))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([{"count": 5}], []),
        ([{"count": 5}], [{"count": 1}]),
        ([{"count": 5}], [{"count": 5, "named_users": 5}]),
        ([PRICE], []),
        ([PRICE], [PRICE | {"price": 9}]),
        ([PRICE], [PRICE | {"count": 1}]),
    ],
    ids=["removed", "shrunk", "named", "price-removed", "price-replaced", "price-capped"],
)
async def test_programs_with_proofs_keep_their_seats_under_a_new_license(
    before, after, monkeypatch
):
    async with Company({}, servers=1) as company:
        await license(company, UNITS, *before)
        verifier = make_verifier(company, monkeypatch)
        pools = company.parent, await company.add_site(lease=20)
        holders = [await hold_with_proof(company, pool, verifier) for pool in pools]
        await license(company, UNITS, *after)
        await company.parent.advance(30.0)
        for each in holders:
            assert await is_renewed_with_proof(each.pool, verifier, each.seat)
            assert (each.is_valid, each.warnings) == (True, [])


@pytest.mark.parametrize(
    ("codes", "asked"),
    [
        ([{"count": 4}], {}),
        ([{"count": 4, "version": "1"}, {"count": 3, "version": "2"}], {"version": "2"}),
        ([UNITS, PRICE], {}),
    ],
    ids=["seats", "versions", "product"],
)
async def test_programs_that_know_only_a_rotated_key_go_on_and_start(codes, asked, monkeypatch):
    async with Company({}, servers=1) as company:
        parent, key = company.parent, generate()
        old = [sign(parent, **fields) for fields in codes]
        await install(parent, *old)
        lyon, verifier = await company.add_site(), make_verifier(company, monkeypatch)
        holder = await hold_with_proof(company, lyon, verifier, **asked)
        parent.server("alpha").license_manager.reload([parent.key.public, key.public])
        new = [sign(parent, key, replaces=[c.id], **f) for c, f in zip(old, codes, strict=True)]
        await install(parent, *old, *new)
        await lyon.advance(5.0)
        assert await is_renewed_with_proof(lyon, verifier, holder.seat)
        for _ in range(2):
            await hold_with_proof(company, lyon, verifier, **asked)


@asynccontextmanager
async def before_midnight(grace_s, *codes):
    """Yield a company and its site 20 s before midnight. Dates in `codes` are days from today."""
    company = Company({})
    company.parent = parent = InProcessPool(
        1, ttl_s=TTL_S, tick_s=0.1, expiry_grace_s=grace_s, wall_believed_after_s=0
    )
    async with company:
        lyon = await company.start_pool(expiry_grace_s=5.0, wall_believed_after_s=0)
        for clock in (parent.clocks["alpha"], lyon.clocks["alpha"]):
            clock.set_wall(clock.wall() // 86_400 * 86_400 + 86_400 - 25)
        await parent.advance(3.0)
        today = parent.server("alpha").state.pool_day
        dates = [
            {k: today + timedelta(c[k]) for k in ("starts", "expires") if k in c} for c in codes
        ]
        await license(company, *(code | days for code, days in zip(codes, dates, strict=True)))
        await SiteLink(parent).connect(lyon, "lyon", SiteLimitsBody(lease=600))
        await lyon.advance(1.0)
        yield company, lyon


LAST_DAY = {"count": 9, "expires": 0}


@pytest.mark.parametrize(
    ("codes", "is_cut"),
    [
        ([LAST_DAY], False),
        ([LAST_DAY], True),
        ([LAST_DAY, {"count": 9, "starts": 40}], False),
        ([{"uncounted": True, "expires": 0}], False),
        ([UNITS, PRICE | {"expires": 0}], False),
        ([UNITS | {"expires": 0}, PRICE], False),
    ],
    ids=["seats", "link-down", "late-renewal", "uncounted", "price", "units"],
)
async def test_expiry_has_the_parents_grace_period_and_warning(codes, is_cut, monkeypatch):
    async with before_midnight(30.0, *codes) as (company, lyon):
        verifier = make_verifier(company, monkeypatch)
        holders = [await hold_with_proof(company, p, verifier) for p in (company.parent, lyon)]
        lyon.parent_link.is_cut = is_cut
        await lyon.advance(40.0)
        assert (await ask(lyon)).detail == (await ask(company.parent)).detail
        for each in holders:
            assert each.seat.expires_in_days == 0
            assert await is_renewed_with_proof(each.pool, verifier, each.seat)
            assert "the license has not been renewed" in each.warnings[0]
        await lyon.advance(20.0)
        assert not any(each.is_valid for each in holders)


@pytest.mark.parametrize("price", [PRICE, PRICE | {"count": 3}], ids=["price", "capped-price"])
async def test_a_valid_price_does_not_prolong_a_features_own_seats(price):
    async with before_midnight(0.0, LAST_DAY, UNITS, price) as (company, lyon):
        holders = [await company.hold(pool) for pool in (company.parent, lyon)]
        await lyon.advance(30.0)
        assert [(each.is_valid, bool(each.warnings)) for each in holders] == [(False, True)] * 2


@pytest.mark.parametrize(
    "codes",
    [
        [LAST_DAY, {"count": 9, "starts": 1}],
        [LAST_DAY, {"count": 1, "starts": 1}],
        [LAST_DAY, {"count": 9, "starts": 1, "named_users": 5}],
        [UNITS, PRICE | {"expires": 0}, PRICE | {"starts": 1}],
        [UNITS, PRICE | {"expires": 0}, PRICE | {"starts": 1, "count": 5}],
    ],
    ids=["same", "smaller", "named", "price", "capped-price"],
)
async def test_a_renewal_at_midnight_is_no_expiry(codes, caplog):
    async with before_midnight(0.0, *codes) as (company, lyon):
        holder = await company.hold(lyon, 2)
        await lyon.advance(40.0)
        assert (holder.is_valid, holder.warnings) == (True, [])
        assert "expired on" not in caplog.text


def test_only_the_sites_own_valid_delegation_is_carried_over():
    parent, other, day_s = PoolKey("11" * 32), PoolKey("22" * 32), 86_400

    def renew(previous):
        return sign_delegation(parent, "lyon", ["cad"], previous, 9 * day_s, day_s)

    assert renew(sign_delegation(parent, "lyon", ["sim"], "", 9 * day_s, 60)) != renew("")
    for previous in (
        sign_delegation(other, "lyon", ["sim"], "", 9 * day_s, 60),
        sign_delegation(parent, "oslo", ["sim"], "", 9 * day_s, 60),
        sign_delegation(parent, "lyon", ["sim"], "", day_s, 60),
        "SITE1.é.",
    ):
        assert renew(previous) == renew("")


async def test_a_denial_tells_a_silent_parent_from_a_full_one():
    async with Company({"cad": 1, "sim": 1}, servers=1) as company:
        lyon = await company.add_site()
        await company.hold(company.parent)
        detail = (await ask(lyon)).detail
        assert "has no more" in detail
        assert "0 of 0" not in detail
        lyon.parent_link.is_cut = True
        assert "waiting for an answer" in (await ask(lyon, feature="sim")).detail
