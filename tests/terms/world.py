"""Pools and their clients. Every grant goes to the oracle."""

import warnings
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache
from inspect import isawaitable
from itertools import count, product
from math import ceil, inf
from zlib import crc32

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support.virtual.live_claims import assert_no_checkout_is_released
from support.virtual.sites import back_up, restore

from licraft.core.licenses.license_terms import terms_of_code
from licraft.licensing.cancellations import make_cancellation
from licraft.licensing.keys import VendorPrivateKey, public_key_from_hex
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingChange, BookingRequest
from licraft.schema.checkouts import CheckinRequest, CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.named_users import NamedUserRequest
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import SiteLink
from licraft.testing.clock import WALL_S
from licraft.vendor import make_code, read_code
from terms.oracle import Code, Need, Use, count_left, find_excess

TODAY = datetime.fromtimestamp(WALL_S, UTC).date()
LINGER_S = 30
ANY = Need()
_SIGNED = {}


def _make_key(name):
    """The keys are fixed, because their fingerprints break ties between a site's classes."""
    key = Ed25519PrivateKey.from_private_bytes(name.encode() * 32)
    return VendorPrivateKey(public_key_from_hex(key.public_key().public_bytes_raw().hex()), key)


KEYS = {name: _make_key(name) for name in "AB"}


def _name_code(code):
    return f"c{crc32(repr(code).encode())}"


def _make_code(key, **terms):
    with warnings.catch_warnings(action="ignore"):  # By the real calendar, it may have expired.
        return make_code(key, **terms)


@cache
def _sign(code, mode, pool_key):
    """With named users, `count` is their number, and the seats are plentiful."""
    options = {name: getattr(code, name) for name in ("edition", "support", "offline")}
    options |= {"share": "user" * (mode == "share"), "linger": f"{LINGER_S}s" * (mode == "linger")}
    terms = {"count": None if code.count == inf else code.count}
    terms |= {"uncounted": True} if code.count == inf and not code.price else {}
    if code.price:
        table = ",".join(f"{2 * pairs}:{code.price * pairs}" for pairs in range(1, 9))
        terms |= {"paid_with": "cad", "price": table if mode == "table" else code.price}
        terms |= {"order": code.order, "level": "user" if mode == "level" else None}
    elif mode == "named":
        terms = {"count": 10, "named_users": code.count, "reassign_after": 0}
    text = _make_code(
        KEYS[code.key or "A"],
        id=_name_code(code),
        feature=code.feature,
        version=str(code.version),
        starts=TODAY + timedelta(code.days[0]),
        expires=TODAY + timedelta(code.days[1]),
        options={name: given for name, given in options.items() if given},
        pool_key=pool_key if code.key else None,
        replaces=[_name_code(code.replaces)] if code.replaces else (),
        **terms,
    )
    _SIGNED[text] = code
    return text


class Canceling(tuple):
    """The codes of a license file that also has the cancellation of the code `canceled`."""

    def __new__(cls, codes, canceled):
        self = super().__new__(cls, codes)
        self.canceled = canceled
        return self


class World:
    """A pool, perhaps with `sites`. Ann works at `home`, which is the first of them.

    `mode` is a term of all codes: "share", "linger", "level", "table" or "named".
    """

    def __init__(self, pool, sites, mode, feature):
        self.pool, self.sites, self.mode, self.feature = pool, sites, mode, feature
        self.home = sites[0] if sites else pool
        self.link = self.site_limits = None
        self.history = []
        self.canceled = set()
        self._expired = []
        self._heartbeats_s = pool.now()
        self._has_removed_users = False
        self.uses, self.trace, self.licenses = [], [], []
        self.grants = Counter()
        self._numbers = count(1)
        self._trust_keys()

    def _trust_keys(self):
        for name in self.pool.running:
            self.pool.server(name).license_manager.reload([key.public for key in KEYS.values()])

    def _server(self, pool, user="ann"):
        """In a pool of three, Ann uses the last server that runs, and strangers use the first."""
        return pool.server(sorted(pool.running)[-1 if user == "ann" else 0])

    async def _call(self, what, server, handler, *arguments):
        result = getattr(server, handler)(*arguments)
        result = await result if isawaitable(result) else result
        server.flush_ledger()
        body = result[1] if isinstance(result, tuple) else result
        if isinstance(body, Problem):
            self.trace.append(f"  {what} -> {body.detail}")
            return None
        return body

    def _admit(self, what, new, shown=None, old=None, *, is_extension=False, continues=False):
        """A request that overlaps a license change is right if either license allows it."""
        self.trace.append(f"  {what} -> {new.seats} {new.feature}, {new.units} units, {new.need}")
        after = [use for use in self.uses if use is not old] + [new]
        judged = after
        if is_extension and old.ticket:  # Other tickets may end before the added time begins.
            judged = [use for use in after if not use.ticket or use.ticket.until > old.ticket.until]
        before = judged[:-1] if is_extension else self.uses
        how = {"continues": continues, "history": self.history}
        faults = [find_excess(codes, before, judged, new, **how) for codes in self.licenses]
        assert not all(faults), f"excess: {faults[-1]}"
        if shown and not new.seat.startswith("group"):
            due = shown.price * self._count_paid(new.seats)
            assert due <= new.units, f"excess: it paid {new.units}, and its proof shows {shown}"
        self.uses = after
        self.grants[new.user] += 1
        return new

    def _count_paid(self, seats):
        """Return how often `seats` cost the price. A price table sells them in pairs."""
        return ceil(seats / 2) if self.mode == "table" else seats

    # The administrator, and events

    async def install(self, codes, *, settle=True, later=()):
        self.trace.append(f"install {codes}" + f", and from tomorrow {later}" * bool(later))
        server = self._server(self.pool, "admin")
        signed = [_sign(code, self.mode, server.state.pool_key) for code in (*codes, *later)]
        if isinstance(codes, Canceling):
            self.trace.append(f"  with the cancellation of {codes.canceled}")
            self.canceled.add(codes.canceled)
            old = read_code(_sign(codes.canceled, self.mode, server.state.pool_key), ())
            signed.append(make_cancellation(KEYS[codes.canceled.key or "A"], old, TODAY).code)
        revives = not self.canceled.isdisjoint(codes)
        codes = tuple(code for code in codes if code not in self.canceled)
        lines = "".join(f"- code: {text}\n" for text in signed)
        self.licenses.append(codes)
        self.history.append(codes)
        text = f"sequence: {next(self._numbers)}\ncodes:\n{lines}"
        done = await server.admin.change_handlers.install_license(text, alone=True, force=True)
        assert not isinstance(done, Problem) or (revives and "has canceled" in done.detail), done
        if settle:
            await self.settle()
        for site in reversed(self.sites) if self.link is None else ():
            link = SiteLink(self.pool, delay_s=0.02)
            self.link = await link.connect(site, site.names[0], self.site_limits)

    async def set_policy(self, *rules):
        self.trace.append(f"install the policy {rules}")
        text = f"number: {next(self._numbers)}\nrules: [{', '.join(rules)}]\n"
        handlers = self._server(self.pool, "admin").admin.change_handlers
        done = await handlers.install_policy(PolicyRequest(text, anyway=True))
        assert not isinstance(done, Problem), done
        await self.settle()

    async def pass_midnight(self, codes):
        self.trace.append("the next day begins")
        self.licenses.append(codes)
        self.history.append(codes)
        pools = self.pool, *self.sites
        day = self._server(self.pool).state.pool_day
        for clock in (clock for pool in pools for clock in pool.clocks.values()):
            clock.set_wall(clock.wall() + 86_400)
        await self.pool.until(lambda: all(self._server(p).state.pool_day > day for p in pools))
        now_s = self._server(self.pool).state.time_s
        self._expired = [use for use in self.uses if use.ticket and use.ticket.until <= now_s]
        self.uses = [use for use in self.uses if use not in self._expired]
        await self.settle()

    async def settle(self):
        del self.licenses[:-1]
        await self.pool.advance(1.1 if self.home is self.pool else 3)

    async def restore_parent(self, stack):
        self.trace.append("the parent is restored from a new backup")
        backup = back_up(self.pool)
        self.pool = await restore(stack, self.pool, backup, wall_believed_after_s=0.0, ttl_s=600)
        self._trust_keys()
        for site in self.sites:
            site.parent_link.parent = self.pool

    async def restart(self):
        name = self.kill()
        self.home.start(name)
        self._trust_keys()
        await self.home.until(self.home.serving)
        await self.settle()

    def kill(self):
        self.trace.append("  Ann's server is killed")
        self.home.crash(name := sorted(self.home.running)[-1])
        return name

    async def fail_over(self):
        """Let Ann's programs move, and wait until the failed server's other seats are free."""
        for _ in range(9):
            await self.pool.advance(self.pool.ttl_s / 6)
            await self.send_heartbeats()

    async def sleep(self):
        """Let Ann's seats expire. Her next heartbeat tries to reacquire them."""
        self.trace.append("  Ann's laptop sleeps")
        await self.pool.advance(self.pool.ttl_s + 10)
        sleeping = [use for use in self.uses if not use.ticket]
        self.uses = [use for use in self.uses if use.ticket]
        return sleeping

    async def set_link(self, *, is_cut):
        """A new cap does not count what a site has yet to report, so wait for that first."""
        if is_cut and self.feature == "flow":
            await self.wait_for_report()
        self.trace.append(f"the link is {'cut' if is_cut else 'restored'}")
        self.link.is_cut = is_cut
        if not is_cut:
            await self.wait_for_report()
            await self.settle()

    def lose_next_move(self, site=None):
        """Lose a site's responses, from the first that moves a seat under the license it knows."""
        site = site or self.home
        link = site.parent_link

        def list_seats():
            leases = self._server(self.pool).state.sites[site.names[0]].leases.values()
            return Counter({lease.seat_class: lease.promised for lease in leases})

        async def deliver(name, path, body):
            before = list_seats()
            status, response = await SiteLink.deliver(link, name, path, body)
            is_moved = before - list_seats() and list_seats() - before
            if is_moved and b'catalog\\":null' in response and not link.loses_responses:
                self.trace.append(f"  the response that moves a seat of {site.names[0]} is lost")
                link.loses_responses = True
            return status, response

        link.deliver = deliver

    async def wait_for_report(self, site=None):
        uplink = self._server(site or self.home).state.uplink
        serial = uplink.serial
        await self.pool.until(lambda: uplink.accepted > serial, within_s=90)

    # Running programs

    def _make_nonce(self, trusts):
        fingerprints = ",".join(KEYS[name].public.fingerprint for name in trusts)
        return f"4.{next(self._numbers)}.{fingerprints}" if trusts else None

    def _make_body(self, need, user):
        number = next(self._numbers)
        client = ClientInfo(f"client{number}", user, user and "ws1")
        body = {"id": f"r{number}", "client": client, "version": str(need.version or "") or None}
        return body | ({"options": [f"edition={need.edition}"]} if need.edition else {})

    def _read(self, response, options, need, seat, pool, **more):
        units = response.paid.count if response.paid else response.count
        has_own_price = response.paid and not seat.startswith("group")
        price = units // self._count_paid(response.count) if has_own_price else 0
        need = replace(need, edition=(options or {}).get("edition", ""), price=price)
        seat = f"{seat} at {pool.names[0]}"
        more["since"] = max(0, len(self.history) - len(self.licenses))
        more["support"] = (options or {}).get("support", "") if response.feature == "cad" else ""
        return Use(seat, response.feature, response.count, units, need, pool=pool, **more)

    async def take(self, need=ANY, user="ann", *, at=None, job=None, old=None, **request):
        """Check out seats. `request` may have the `feature`, the `count` and a `wait`.

        It may also name the keys that the program `trusts`, instead of that of its need, and say
        that the program `loses_response` and repeats the request.
        """
        pool = at or self.home
        trusts, is_repeated = request.pop("trusts", need.key), request.pop("loses_response", False)
        if self.mode == "named" and not user:
            user = f"stranger{next(self._numbers)}"
        request = {"feature": self.feature, "count": 1} | request | self._make_body(need, user)
        request |= {"booking": "job"} if job else {"instead_of": old.token} if old else {}
        what = f"{user or 'a stranger'} at {pool.names[0]} asks for {request['count']} {need}"
        what += " as a step" * bool(job) + f" and trusts {trusts}" * (trusts != need.key)
        server = self._server(pool, user)
        checkout = CheckoutRequest(nonce=self._make_nonce(trusts), **request)
        if is_repeated:
            self.trace.append(f"  {what} -> the response is lost")
            await self._call(what, server, "checkout", checkout)
        if not (response := await self._call(what, server, "checkout", checkout)):
            return None
        shown = _SIGNED[response.proof.code] if response.proof else None
        if trusts and not (shown and need.is_within(shown)):  # The program would refuse to run.
            self.trace.append(f"  {what} -> no proof")
            self.uses = [use for use in self.uses if use is not old]
            await self._call(what, server, "checkin", CheckinRequest([response.token]))
            await self._free_place(user)
            return None
        is_step = "@" in response.id
        is_leveled = self.mode == "level" and user and response.paid and not is_step
        seat = f"group {user}" if is_leveled else user if self.mode == "named" else response.id
        more = {"token": response.token, "job": "job" * is_step, "user": user, "trusts": trusts}
        new = self._read(response, response.options, need, seat, pool, **more)
        if is_leveled:  # The response shows only what it adds to its group.
            prices = (c.price for codes in self.licenses for c in codes if need.is_within(c))
            new.units = shown.price if shown else min(filter(None, prices))
        return self._admit(what, new, shown, old)

    async def leave(self, use):
        if use not in self.uses:
            return
        self.uses.remove(use)
        server = self._server(use.pool or self.home, use.user)
        if use.is_booking:
            self.trace.append("  the booking ends")
            await server.clients.bookings.end("job")
        elif use.ticket:
            await server.clients.offline.check_in(use.ticket.id, OfflineReturn(use.ticket.key))
        else:
            await self._call("checkin", server, "checkin", CheckinRequest([use.token]))
        if all(each.user != use.user for each in self.uses):
            await self._free_place(use.user)

    async def _leave_all(self, uses):
        for use in uses:
            await self.leave(use)
        if self._has_removed_users:  # Their places are free after a `ttl` on the pool clock.
            self._has_removed_users = False
            for clock in self.pool.clocks.values():
                clock.set_wall(clock.wall() + self.pool.ttl_s + 30)
            await self.pool.until(lambda: not self._server(self.pool).state.named_users_due_s)

    async def _free_place(self, user):
        if self.mode == "named":
            self._has_removed_users = True
            await self._server(self.pool).admin.named_users.remove("cad", NamedUserRequest(user))

    async def send_heartbeats(self, sleeping=(), *, patience_s=0):
        """With `patience_s`, every program must get a result within that time."""
        self._heartbeats_s = self.pool.now()
        for use in [use for use in (*self.uses, *sleeping) if use.token]:
            while not (result := await self._send_heartbeat(use)) and patience_s:
                is_late = self.pool.now() > self._heartbeats_s + patience_s
                assert not is_late, f"lost: {use.seat} is not renewed"
                await self.pool.advance(0.5)
            if result and result.status == "lost":
                self.trace.append(f"  {use.seat} is lost: {result.code}")
                # A smaller license takes a named user's place, and so the seat.
                assert use in sleeping or self.mode == "named", f"lost: {result.code}"
                self.uses = [each for each in self.uses if each is not use]
                confirmation = CheckinRequest([use.token])
                await self._call("checkin", self._server(use.pool), "checkin", confirmation)
            elif result and result.ttl:
                use.token = result.token or use.token
                if self.mode == "share":  # A sharer that reacquires its seat may join another.
                    use.seat = f"{result.id} at {use.pool.names[0]}"
                if use in sleeping:
                    self._admit("ann reacquires her seat", use, continues=True)
        await self.pool.advance(0.1)
        assert_no_checkout_is_released(self.pool, *self.sites)

    async def _send_heartbeat(self, use):
        """Repeat a heartbeat with the confirmation that a failover asks for."""
        confirm = {}
        for _ in range(5):
            nonce = self._make_nonce(use.trusts)
            request = HeartbeatRequest([use.token], confirm=confirm, nonce=nonce)
            response = await self._call("heartbeat", self._server(use.pool), "heartbeat", request)
            if not response or (result := response.results[0]).status not in ("pending", "confirm"):
                return response and result
            confirm = {result.id: result.down_index} if result.status == "confirm" else {}
            await self.pool.advance(0.5)
        return None

    # Seats that the pool holds

    async def take_offline(self, need, old=None, *, user="ann", at=None, seconds=1e5):
        """Take a seat offline, or extend the seat `old` to twice as many `seconds`."""
        user, pool = (old.user, old.pool) if old else (user, at or self.home)
        server = self._server(pool)
        more = {"machine": ["id.laptop"], "accepts_renewals": True}
        if old:
            what = f"{user} at {pool.names[0]} extends an offline seat"
            renewal = OfflineRenewal(old.ticket.key, seconds=2 * seconds, **more)
            response = await self._call(what, server, "renew_offline", old.ticket.id, renewal)
        else:
            what = f"{user} at {pool.names[0]} takes {need} offline"
            request = OfflineRequest(
                self.feature, seconds=seconds, **more, **self._make_body(need, user)
            )
            response = await self._call(what, server, "take_offline", request)
        ticket = response and parse_ticket(response.ticket)[0]
        if not ticket or (old and ticket.until <= old.ticket.until):
            return None
        shown = _SIGNED.get(ticket.code) if pool is self.pool else None
        need = replace(need, key=shown.key if shown else "")
        seat = user if self.mode == "named" else response.id
        new = self._read(response, ticket.options, need, seat, pool, ticket=ticket, user=user)
        new.need = replace(new.need, price=0) if old else new.need
        return self._admit(what, new, shown, old, is_extension=bool(old))

    async def refresh_offline(self, old):
        """Get a new ticket without extending the seat, and return the key of its proof."""
        what = "ann refreshes her offline seat"
        renewal = OfflineRenewal(old.ticket.key, machine=["id.laptop"], seconds=1)
        server = self._server(self.home)
        response = await self._call(what, server, "renew_offline", old.ticket.id, renewal)
        shown = response and _SIGNED.get(parse_ticket(response.ticket)[0].code)
        if shown:
            self._admit(what, replace(old, need=replace(old.need, key=shown.key)), old=old)
        return shown.key if shown else ""

    async def book(self, seats, feature=None, old=None, *, longer=False, seconds=1e5):
        feature = old.feature if old else feature or self.feature
        server, client = self._server(self.home), ClientInfo("c", "ann", "ws1")
        what = f"ann books {seats} {feature}" + " for longer" * longer
        if old and not longer:
            change = BookingChange({feature: seats}, client=client)
            response = await self._call(what, server, "change_booking", "job", change)
        else:
            request = BookingRequest("job", {feature: seats}, seconds * (1 + longer), client=client)
            response = await self._call(what, server, "book", request)
        if not response:
            return None
        (booked,) = response.features
        units = booked.paid.count if booked.paid else seats
        new = Use("job", feature, seats, units, ANY, is_booking=True, user="ann")
        return self._admit(what, new, None, old, is_extension=longer)

    # The checks

    def find_terms(self, code):
        """Return the key under which the pool counts the seats of an installed code."""
        codes = self._server(self.pool).state.license.codes
        return next(terms_of_code(each).key for each in codes if _SIGNED[each.code] == code)

    def find_best(self, *, proof=False, version=True):
        """Return a need that only the newest and scarcest of today's codes satisfies."""
        codes = [code for code in self.licenses[-1] if code.feature == self.feature]
        code = max(reversed(codes), key=lambda each: each.version, default=Code(1))
        return Need(code.edition, code.version * version, code.key * proof)

    async def ask_for_too_much(self, *, everywhere=False):
        """Strangers, who neither share nor linger, ask for one seat more than a kind has left."""
        codes = self.licenses[-1]
        pools = dict.fromkeys((self.pool, self.home if everywhere else self.pool))
        for feature, pool in product(dict.fromkeys((self.feature, "cad")), pools):
            for need in _list_needs([code for code in codes if code.feature == feature]):
                left, taken = count_left(codes, self.uses, feature, need), []
                if feature == "flow" or self.mode == "named":  # One price or user at a time.
                    while len(taken) <= left < inf and all(taken) and pool is self.pool:
                        taken.append(await self.take(need, "", at=pool))
                elif left < count_left(codes, self.uses, "cad", ANY) or (
                    need == ANY and everywhere and left < inf
                ):
                    taken.append(await self.take(need, "", at=pool, feature="cad", count=left + 1))
                await self._leave_all(taken)
                if self.pool.now() > self._heartbeats_s + self.pool.ttl_s / 2:
                    await self.send_heartbeats()
        await self.send_heartbeats()  # Only now, because a heartbeat can repair a count.

    async def ask_for_everything(self, *, one_by_one=False):
        """Once Ann has left, strangers get all seats together, and each product's whole cap."""
        self.trace.append("Ann leaves")
        self.uses += self._expired
        await self._free_place("ann")  # A request that was denied in a race may have taken one.
        await self._leave_all(list(self.uses))
        await self.pool.advance(LINGER_S + 2 if self.mode == "linger" else 1.1)
        codes = self.licenses[-1]
        for code in (code for code in codes if code.price):
            units = count_left(codes, [], "cad", Need(key=code.key))
            await self._take_all([(code, min(code.count, units // code.price))])
        seats = sorted((code for code in codes if not code.price), key=_rank_by_demands)
        await self._take_all([(code, code.count) for code in seats], one_by_one)

    async def _take_all(self, wishes, one_by_one=False):
        wait = 30 if self.home is self.pool else 90
        for code, sold in wishes:
            need = Need(code.edition, code.version, code.key)
            seats = 3 if sold == inf else sold
            is_single = one_by_one or code.price or self.mode == "named"
            for part in [1] * seats if is_single else [seats]:
                request = {"feature": code.feature, "count": part, "wait": wait}
                assert await self.take(need, "", at=self.pool, **request), f"missing: {code}"
        await self._leave_all(list(self.uses))
        await self.pool.advance(0.1)


def _rank_by_demands(code):
    """Those come first that could not do with another code's seats."""
    return not code.edition, -code.version


def _list_needs(codes):
    """Return the requests that tell the codes apart."""
    needs = {} if codes[0].price else {ANY: None}
    for code in codes:
        needs[Need(code.edition, code.version)] = None
        if any(other.version < code.version for other in codes):
            needs[Need(version=code.version)] = None
        if any(other.key != code.key for other in codes):
            needs[Need(key=code.key)] = None
    return needs
