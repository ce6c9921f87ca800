"""Applications that accept any seat with a valid license proof, for tests of the servers.

They check no license terms themselves, like the clients of earlier releases.
"""

from base64 import urlsafe_b64decode
from itertools import count

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from msgspec import UNSET

from licraft.core.licenses.license import LicenseCode
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.offline.ticket import parse_ticket
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.license_proofs import proof_text
from licraft.schema.offline import OfflineRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

CUSTOMER = generate()
"""A signing key that the customer has made."""
DAY_S = 86_400


class Site:
    """A customer's pool, with the licenses and applications of the feature `cad`."""

    def __init__(self, pool: InProcessPool):
        self.pool = pool
        self.numbers = count(1)

    @property
    def state(self):
        return self.pool.server(self.pool.leader).state

    def code(self, seats, key=None, **terms) -> str:
        """Return a code by the vendor, or by `key`, that is bound to the pool."""
        terms = {"pool_key": self.state.pool_key, "feature": "cad", **terms}
        return make_code(key or self.pool.key, count=seats, **terms)

    async def install(self, *codes, settle_s=1.0):
        pool, keys = self.pool, [self.pool.key.public, CUSTOMER.public]
        for name in pool.running:
            pool.server(name).license_manager.reload(keys)
        pool.sequence += 1
        text = write_license_file(None, pool.sequence, [read_code(code, keys) for code in codes])
        answer = await pool.server(pool.leader).admin.change_handlers.install_license(
            text, alone=True, force=True
        )
        assert not isinstance(answer, Problem), answer
        await pool.advance(settle_s)

    async def pass_days(self, days):
        for clock in self.pool.clocks.values():
            clock.set_wall(clock.wall() + days * DAY_S)
        await self.pool.advance(12.0)

    async def start(self, at="", proof=3, **asked) -> Application:
        """Start an application. `proof` is the version of proofs that it asks for, if any."""
        number = next(self.numbers)
        application = Application(
            self, at or self.pool.running[number % len(self.pool.running)], f"app{number}", proof
        )
        await application.check_out(**asked)
        return application

    async def start_all(self, most=12, **asked) -> list[Application]:
        """Start applications until one is refused, and return the others."""
        started = []
        while len(started) < most and (application := await self.start(**asked)).is_licensed:
            started.append(application)
        return started

    async def take_offline(self, days, **asked):
        """Return the ticket and its code, if the vendor signed that; or the denial and None."""
        name = f"laptop{next(self.numbers)}"
        request = OfflineRequest(
            "cad",
            name,
            [name],
            seconds=days * DAY_S,
            client=ClientInfo(user="ann", host=name),
            **asked,
        )
        _, answer = await self.pool.server(self.pool.leader).take_offline(request)
        if isinstance(answer, Problem):
            return answer, None
        return self.read_ticket(answer)

    def read_ticket(self, answer):
        ticket = parse_ticket(answer.ticket)[0]
        return ticket, self.read_vendor_code(ticket.code)

    def read_vendor_code(self, text) -> LicenseCode | None:
        code = read_code(text, [self.pool.key.public]) if text else None
        return code if code and code.trusted and code.pool_key == self.state.pool_key else None


class Application:
    """One checkout. `code` is the vendor's license code that it runs under, if it has a proof."""

    def __init__(self, site: Site, at: str, name: str, proof: int):
        self.site, self.at, self.name, self.proof = site, at, name, proof
        self.seat = self.denial = self.code = None
        self.valid_until_s = 0.0

    @property
    def is_licensed(self) -> bool:
        return self.site.pool.now() < self.valid_until_s

    @property
    def edition(self):
        return (self.code.program_options if self.proof else self.seat.options).get("edition")

    def make_nonce(self):
        vendor = self.site.pool.key.public.fingerprint
        return f"{self.proof}.{next(self.site.numbers)}.{vendor}" if self.proof else None

    async def check_out(self, options=UNSET, **asked):
        pool, nonce = self.site.pool, self.make_nonce()
        client = ClientInfo(id=self.name, user="ann", host="ws1")
        request = CheckoutRequest(
            "cad", id=f"{self.name}-request", client=client, nonce=nonce, options=options, **asked
        )
        _, answer = await pool.checkout(self.at, request)
        if isinstance(answer, Problem):
            self.denial = answer
            return
        self.seat = answer
        if self.proof and answer.proof:
            self.verify(answer.proof, nonce, (request.id, "granted"), answer, answer.proof.code)
            self.code = self.site.read_vendor_code(answer.proof.code)
        if self.code or not self.proof:
            self.valid_until_s = pool.now() + answer.ttl
        else:
            await self.stop()

    def verify(self, proof, nonce, asked, granted, code):
        seats = [(granted.id, "cad", self.seat.count, granted.ttl)]
        codes = [code] if self.proof == 3 else None
        key = Ed25519PublicKey.from_public_bytes(urlsafe_b64decode(proof.pool_key + "="))
        text = proof_text(nonce, proof.server, proof.pool_key, seats, [asked], codes)
        key.verify(urlsafe_b64decode(proof.signature + "=="), text)

    async def heartbeat(self, confirm=None):
        """Renew the seat, at another server if its own is down, and move to a delivered code."""
        pool, nonce = self.site.pool, self.make_nonce()
        sent_s, self.at = pool.now(), self.at if self.at in pool.running else pool.running[0]
        result = pool.server(self.at).heartbeat(
            HeartbeatRequest([self.seat.token], nonce=nonce, confirm=confirm)
        )
        _, answer = result if isinstance(result, tuple) else await result
        if self.at in pool.running:
            pool.server(self.at).flush_ledger()
        row = None if isinstance(answer, Problem) else answer.results[0]
        if row is not None and row.status == "confirm" and self.is_licensed and not confirm:
            await self.heartbeat({row.id: row.down_index})
        elif row is not None and row.status == "lost":
            self.valid_until_s = 0.0
        elif row is not None and row.ttl is not None and self.is_licensed:
            if self.proof:
                text = "" if row.license_code is None else answer.proof.codes[row.license_code]
                self.verify(answer.proof, nonce, (self.seat.id, row.status), row, text)
                self.code = self.site.read_vendor_code(text) or self.code
            self.seat.id, self.seat.token = row.id, row.token or self.seat.token
            self.seat.ttl, self.valid_until_s = row.ttl, sent_s + row.ttl

    async def stop(self):
        self.valid_until_s = 0.0
        if self.at in self.site.pool.running:
            await self.site.pool.checkin(self.at, self.seat.token)
