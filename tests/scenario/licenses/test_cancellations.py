"""Each way to end a sale, with each kind of code and holder, and what may happen afterward.

Acme has a code and its early renewal, and Ann holds a seat. Bob asks for one after each step. The
holders of node-locked licenses are in `integration/licenses/local_license_cases`.
"""

from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from inspect import isawaitable
from itertools import count, product

import pytest
from support.virtual.older_data import restart_upgraded, write_state_version
from support.virtual.sites import back_up, restore
from support.virtual.vendor_site import CUSTOMER, Customer, PublishingVendor

from licraft.licensing.cancellations import make_cancellation
from licraft.licensing.customer_files import plan_customer_files
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.licensing.sale_endings import cancel_sale, move_to_pool
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.licenses import RollbackRequest
from licraft.schema.offline import OfflineRenewal, OfflineRequest
from licraft.schema.problems import Problem
from licraft.server.license import manager
from licraft.testing import InProcessPool, SiteLink

SETTINGS = {"wall_believed_after_s": 0.0, "tick_s": 0.5, "lease_s": 6.0, "ttl_s": 600}
NEW_POOL_KEY = 43 * "n"
LAST_DAY = 2
KINDS = {
    "seats": {"count": 2},
    "unbound seats": {"count": 2, "pool_key": None, "any_pool": True},
    "an edition": {"count": 2, "version": "3", "options": {"edition": "pro"}},
    "uncounted": {"count": None, "uncounted": True},
    "named users": {"count": None, "named_users": 2},
    "a price": {"count": None, "paid_with": "units", "price": 2},
}
ENDINGS = "canceled at once", "canceled for a later day", "moved"
HOLDERS = "checkout", "checkout with proof", "offline seat", "booking", "checkout at a site"
EVENTS = "renewal", "rollback", "old file", "old code", "old update", "restart", "restore"


class Acme(Customer):
    """`home` is the pool or the site in which Ann and Bob work."""

    def __init__(self, pool, stack):
        super().__init__(pool)
        self.home, self.stack, self.numbers = pool, stack, count()
        self.vendor = PublishingVendor(self.server.state.pool_key, self.today, key=pool.key)
        self.trust_vendor()

    @property
    def handlers(self):
        return self.server.admin.change_handlers

    def trust_vendor(self):
        for name in self.pool.running:
            self.pool.server(name).license_manager.use_vendor_keys([self.vendor.public])

    async def buy(self, **terms):
        self.vendor.sell("units", feature="units", count=20)
        self.vendor.sell("first", expires=self.today + timedelta(5), **terms)
        self.vendor.sell("renewal", renews="first", expires="1y")
        self.old_codes = self.vendor.list_current_codes()
        await self.install(self.write_old_file())

    def write_old_file(self):
        return write_license_file(None, self.server.state.license.sequence + 1, self.old_codes)

    def end_sale(self, ending):
        """Return the file that the vendor sends for this pool."""
        sales, key = self.vendor.sales, self.vendor.key
        if ending == "moved":
            move_to_pool(sales, key, NEW_POOL_KEY, "first")
        else:
            last_day = self.today + timedelta(LAST_DAY) if "later" in ending else None
            cancel_sale(sales, key, "first", last_day)
        files = plan_customer_files(sales, CUSTOMER, [key.public], lambda _: None)
        return next(file for file in files if file.codes[0].id == "units").render(1000)

    async def install(self, text):
        done = await self.handlers.install_license(text)
        assert not isinstance(done, Problem), done
        await self.pool.advance(4)

    async def call(self, handler, *arguments):
        server = self.home.server(self.home.running[-1])
        result = getattr(server, handler)(*arguments)
        result = await result if isawaitable(result) else result
        server.flush_ledger()
        return result[1] if isinstance(result, tuple) else result

    async def take(self, user, holder="checkout"):
        body = {"client": ClientInfo(f"c{next(self.numbers)}", user, "ws")}
        if holder == "booking":
            return await self.call("book", BookingRequest("job", {"cad": 1}, 3600, **body))
        if holder == "offline seat":
            body |= {"id": "laptop", "seconds": 3600, "machine": ["id.laptop"]}
            return await self.call("take_offline", OfflineRequest("cad", **body))
        nonce = f"4.1.{self.vendor.public.fingerprint}" if "proof" in holder else None
        return await self.call("checkout", CheckoutRequest("cad", nonce=nonce, **body))

    async def is_licensed(self):
        response = await self.take("bob")
        # A site never gets a cancellation, and forgets a product that its parent no longer has.
        denials = {"not_licensed"} | ({"unknown_feature"} if self.home is not self.pool else set())
        assert not isinstance(response, Problem) or response.code in denials, response
        return not isinstance(response, Problem)

    async def pass_days(self, days):
        for clock in self.home.clocks.values() if self.home is not self.pool else ():
            clock.set_wall(clock.wall() + days * 86_400)
        await super().pass_days(days)

    async def restore(self, backup):
        was_home = self.home is self.pool
        self.pool = await restore(self.stack, self.pool, backup, **SETTINGS)
        self.trust_vendor()
        if was_home:
            self.home = self.pool
        else:
            self.home.parent_link.parent = self.pool
        await self.pool.advance(10)

    async def go_through(self, event):
        match event:
            case "renewal":
                await self.pass_days(6)
            case "rollback":
                await self.handlers.roll_back_license(RollbackRequest(1))
            case "old file":
                await self.handlers.install_license(self.write_old_file(), alone=True, force=True)
            case "old code":
                await self.handlers.add_license_codes(self.old_codes[-1].code)
            case "old update":
                self.files[self.vendor.url] = self.vendor.write_file(self.old_codes)
                assert (await self.refresh(accept=True)).added == []
            case "restart":
                for name in self.pool.names:
                    self.pool.crash(name)
                    self.start(name)
                await self.pool.until(self.pool.serving)
            case "restore":
                await self.restore(back_up(self.pool))
        await self.pool.advance(4)


@asynccontextmanager
async def open_acme(servers=1, *, has_site=False, **terms):
    async with AsyncExitStack() as stack:
        pool = await stack.enter_async_context(InProcessPool(servers, **SETTINGS))
        await pool.advance(2)
        acme = Acme(pool, stack)
        await acme.buy(**terms)
        if has_site:
            site = InProcessPool(["lyon"], strangers=["lyon"], secret="6f" * 32, **SETTINGS)
            acme.home = await stack.enter_async_context(site)
            await SiteLink(pool, delay_s=0.02).connect(site, "lyon", None)
        yield acme


async def play(ending, kind, holder, event):
    async with open_acme(has_site="site" in holder, **KINDS[kind]) as acme:
        held = await acme.take("ann", holder)
        assert not isinstance(held, Problem), held
        await acme.install(acme.end_sale(ending))
        assert await acme.is_licensed() == ("later" in ending)
        if "checkout" in holder:  # As with any smaller license, a running program goes on.
            (result,) = (await acme.call("heartbeat", HeartbeatRequest([held.token]))).results
            assert result.ttl, result
        elif holder == "offline seat":
            ticket = parse_ticket(held.ticket)[0]
            longer = OfflineRenewal(ticket.key, seconds=20 * 86_400, machine=["id.laptop"])
            extended = await acme.call("renew_offline", ticket.id, longer)
            if not isinstance(extended, Problem):
                days = (parse_ticket(extended.ticket)[0].until - ticket.until) / 86_400
                assert days <= (LAST_DAY + 1 if "later" in ending else 0)
        await acme.go_through(event)
        if "later" in ending and event != "renewal":
            response = await acme.take("bob")  # Ann and Bob may have both seats already.
            assert not isinstance(response, Problem) or response.code == "no_seats", response
        await acme.pass_days(LAST_DAY + 1 if "later" in ending else 0)
        assert not await acme.is_licensed(), "the canceled code is valid again"
        assert acme.seats("units") == 20


CELLS = [
    (ending, kind, holder, event)
    for ending, kind, holder, event in product(ENDINGS, KINDS, HOLDERS, EVENTS)
    if (kind, holder) not in {("named users", HOLDERS[-1]), ("unbound seats", HOLDERS[1])}
]
SAMPLE = CELLS[::23]


@pytest.mark.gate
@pytest.mark.parametrize("cell", SAMPLE, ids=" | ".join)
async def test_an_ended_sale_never_returns(cell):
    await play(*cell)


@pytest.mark.soak
@pytest.mark.parametrize("cell", [cell for cell in CELLS if cell not in SAMPLE], ids=" | ".join)
async def test_an_ended_sale_never_returns_in_the_rest_of_the_table(cell):
    await play(*cell)


async def test_a_cancellation_is_held_and_previewed_until_the_administrator_accepts_it():
    async with open_acme(3) as acme:
        file = acme.end_sale("canceled at once")
        preview = await acme.server.license_manager.preview(file)
        assert preview.fewer
        assert "cad: 10 seats now, none with this file" in preview.lines
        assert sum("neither a rollback nor an old file" in line for line in preview.lines) == 2
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        result = await acme.refresh()
        assert (result.added, result.note, acme.seats()) == ([], "", 10)
        assert "it cancels the code first, which cannot be undone" in acme.status().held[0].reason
        assert len((await acme.refresh(accept=True)).added) == 2
        assert "the vendor has canceled its license" in (await acme.take("bob")).detail
        assert (acme.status().held, (await acme.refresh()).note) == ((), "")
        alerts = acme.server.admin.health_checks.current_alerts()
        assert [alert for alert in alerts if "license" in alert.code] == []
        refused = await acme.handlers.roll_back_license(RollbackRequest(1))
        assert "has canceled the code first for cad, so it cannot be installed" in refused.detail
        acme.vendor.sell("back", count=3)
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        assert ((await acme.refresh()).added, acme.seats()) == (["back"], 3)


async def test_an_older_backup_has_the_code_until_the_cancellation_is_accepted_again():
    async with open_acme() as acme:
        backup = back_up(acme.pool)
        await acme.install(acme.end_sale("canceled at once"))
        await acme.restore(backup)
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        assert (len((await acme.refresh()).held), acme.seats()) == (2, 10)
        await acme.refresh(accept=True)
        assert acme.seats() == 0


async def test_a_later_file_without_the_cancellation_is_no_conflict_and_can_be_repeated():
    async with open_acme() as acme:
        await acme.install(acme.end_sale("canceled at once"))
        acme.old_codes.append(acme.vendor.sell("more", count=3))
        file = acme.write_old_file()
        preview = await acme.server.license_manager.preview(file)
        assert "cad: code first is left out: the vendor has canceled it" in preview.lines
        for _ in range(2):
            await acme.install(file)
        assert (acme.seats(), acme.server.state.license.sequence) == (3, 1001)
        licenses = acme.server.license_manager
        _, comparison = licenses._parse_and_compare_local_file(file, acme.server.state.license)
        assert comparison.name == "SAME"


async def test_only_a_trusted_vendor_cancels_and_a_retired_key_blocks_nothing():
    async with open_acme() as acme:
        file = acme.end_sale("canceled at once")
        (cancellation, *_) = (code for code in acme.vendor.list_current_codes() if code.cancels)
        forged = f"{cancellation.code[:-8]}AAAAAAAA"
        assert "is not signed by" in (await acme.handlers.add_license_codes(forged)).detail
        await acme.install(f"{acme.write_old_file()}- code: {forged}\n")
        assert acme.installed() == ["units", "first", "renewal"]

        await acme.install(file)
        old, acme.pool.key = acme.vendor, generate()
        acme.vendor = PublishingVendor(old.pool_key, acme.today, key=acme.pool.key)
        acme.old_codes = [acme.vendor.sell("new")]
        acme.server.license_manager.use_vendor_keys([old.public, acme.vendor.public])
        await acme.handlers.install_license(acme.write_old_file(), alone=True)
        acme.trust_vendor()
        await acme.pool.advance(4)
        assert len(acme.installed()) == 3
        assert await acme.is_licensed()
        await acme.restore(back_up(acme.pool))
        assert acme.seats() == 10


async def test_a_cancellation_waits_for_the_upgrade_of_all_servers(monkeypatch):
    write_state_version(monkeypatch, 8)
    async with open_acme() as acme:
        file = acme.end_sale("canceled at once")
        assert "finish the upgrade first" in (await acme.handlers.install_license(file)).detail
        # To a server of 1.2, it is an expired code.
        monkeypatch.setattr(manager, "apply_cancellations", lambda _, file, *__: file)
        await acme.install(file)
        assert (acme.seats(), len(acme.installed())) == (10, 5)
        await restart_upgraded(acme.pool, monkeypatch)
        await acme.pool.advance(10)
        assert (acme.seats(), len(acme.installed())) == (0, 3)


@pytest.mark.parametrize("remedy", ["rollback", "alone"])
async def test_another_vendors_cancellation_is_pointed_out_and_can_be_undone(remedy):
    async with open_acme() as acme:
        licenses, other = acme.server.license_manager, generate()
        licenses.use_vendor_keys([acme.vendor.public, other.public])
        before = acme.server.state.license.sequence
        foreign = [make_cancellation(other, code, None) for code in acme.old_codes[1:]]
        file = write_license_file(None, 1, foreign)
        preview = await licenses.preview(file)
        await acme.install(file)
        assert acme.seats() == 0
        refused = await acme.handlers.add_license_codes(acme.old_codes[1].code)

        if remedy == "rollback":
            await acme.handlers.roll_back_license(RollbackRequest(before))
        else:
            await acme.handlers.install_license(acme.write_old_file(), alone=True)
        await acme.pool.advance(4)
        assert (acme.seats(), acme.installed()) == (10, ["units", "first", "renewal"])
        for text in (preview.lines[-1], refused.detail):
            assert f"the key {other.public.fingerprint}, which has signed none of" in text


@pytest.mark.parametrize("has_reissued_codes", [True, False])
async def test_a_vendors_new_key_cancels_the_codes_of_its_old_one(has_reissued_codes):
    async with open_acme() as acme:
        old, new, sales = acme.vendor.public, generate(), acme.vendor.sales
        acme.server.license_manager.use_vendor_keys([old, new.public])
        old_file = write_license_file(None, acme.server.state.license.sequence, acme.old_codes)
        reissued = [sale.code for sale in sales.reissue(new, [old], pytest.fail)]
        if has_reissued_codes:
            await acme.install(write_license_file(None, 500, reissued))
        before = acme.server.state.license.sequence
        cancel_sale(sales, new, "first")
        (file,) = plan_customer_files(sales, CUSTOMER, [new.public], pytest.fail)
        await acme.install(file.render(1000))
        assert acme.seats() == 0

        for text in (old_file, acme.write_old_file()):
            await acme.handlers.install_license(text)
        if has_reissued_codes:
            await acme.handlers.roll_back_license(RollbackRequest(before))
        await acme.pool.advance(4)
        assert not await acme.is_licensed()
