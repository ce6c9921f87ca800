"""Every kind of seat that state version 4 has, held in a pool of real servers through plain HTTP.

Release 5a956fb1 also granted more than was sold in some combinations (see `hold_excess`). Its
successors must let those holders finish.
"""

import base64
import itertools
import json
import secrets
from datetime import date, timedelta

from support.real.processes import READY_S, wait_for

from licraft.vendor import make_code, read_code, write_license_file

DAY_S = 86_400
MACHINE = ["laptop"]
PEOPLE = ("ann", "bob", "cy", "dee")
PRO = ["edition=pro"]
SUITE_PRO = {"feature": "suite", "count": 1, "options": {"edition": "pro"}}
SUITE_BASIC = {"feature": "suite", "count": 2, "options": {"edition": "basic"}}
POLICY = """\
number: 1
rules:
- {limit: sim, for: "ann, bob", together: 2}
- {reserve: sim, for: cy, seats: 1}
- {offline: "*", for: everyone, time: 60d}
"""


def list_terms():
    """Return the terms of each license code."""
    soon = date.today() + timedelta(days=2)
    basic, pro = {"options": {"edition": "basic"}}, {"options": {"edition": "pro"}}
    units, named = {"paid_with": "units"}, {"uncounted": True}
    by_feature = {
        "cad": [{"count": 12}],
        "sim": [{"count": 6}],
        "single": [{"count": 1}],
        "mesh": [{"count": 2, "version": "1"}, {"count": 1, "version": "2"}],
        "cam": [{"count": 2, **basic}, {"count": 1, **pro}],
        "view": [{"count": 1, "options": {"share": "user,host"}}],
        "plot": [{"count": 1, "options": {"linger": "1h"}}],
        "units": [{"count": 100}],
        "pre": [{**units, "price": 5, "level": "user"}],
        "post": [{**units, "price": 8, "level": "user"}],
        "solve": [{**units, "price": 3, "count": 2}],
        "draw": [{**named, "named_users": 2}],
        # These are for `hold_excess`.
        "flow": [
            {**units, "price": 1, "version": "1"},
            {**units, "price": 50, "version": "2", "count": 1, "order": 2},
        ],
        "paint": [{**named, "named_users": 3, **basic}, {**named, "named_users": 1, **pro}],
        "heat": [
            {**units, "price": 1, "count": 1},
            {**units, "price": 1, "count": 3, "expires": soon},
        ],
        "sketch": [{**named, "named_users": 1}, {**named, "named_users": 3, "expires": soon}],
        "field": [{"count": 1}, {"count": 3}],
    }
    return [{"feature": name, **terms} for name, codes in by_feature.items() for terms in codes]


def make_nonce(vendor):
    return f"3.{secrets.token_hex(16)}.{vendor}"


def build_request(user, **fields):
    client = {"id": secrets.token_hex(8), "user": user, "host": "ws1"}
    return {"id": secrets.token_hex(8), "client": client, **fields}


def renew(post, seat):
    """Send a heartbeat with `post(path, body)`, and return whether the seat was renewed.

    Fail if it is lost, or if it had a proof and no longer gets one for its license code.
    """
    body = {"tokens": [seat["token"]], "confirm": seat.get("confirm", {})}
    body |= {"nonce": make_nonce(seat["vendor"])} if seat["code"] else {}
    answer = post("/v1/heartbeats", body)
    if "results" not in answer:
        assert answer.get("status") == 503, (seat["name"], answer)
        return False
    (result,) = answer["results"]
    assert result["status"] != "lost", (seat["name"], result)
    seat["token"] = result.get("token", seat["token"])
    if result["status"] == "confirm":
        seat["confirm"] = {result["id"]: result["down_index"]}
    if "ttl" in result and seat["code"]:
        assert "license_code" in result, (seat["name"], answer)
        assert answer["proof"]["codes"][result["license_code"]] == seat["code"], seat["name"]
    return "ttl" in result


DENIED = (
    ("eve", {"feature": "single"}),
    ("ann", {"feature": "sim"}),
    ("eve", {"feature": "mesh", "version": "2"}),
    ("eve", {"feature": "cam", "options": PRO}),
    ("eve", {"feature": "view"}),
    ("eve", {"feature": "plot"}),
    ("eve", {"feature": "solve"}),
    ("eve", {"feature": "draw"}),
    ("eve", {"feature": "paint"}),
    ("eve", {"feature": "heat"}),
    ("eve", {"feature": "field"}),
    ("ann", {"feature": "cad", "count": 2, "booking": "job"}),
)
"""The requests that the held seats stand in the way of."""
GRANTED = (
    ("eve", {"feature": "cad"}),
    ("cy", {"feature": "sim"}),
    ("eve", {"feature": "mesh", "version": "1"}),
    ("eve", {"feature": "cam"}),
    ("ann", {"feature": "view"}),
    ("ann", {"feature": "plot"}),
    ("ann", {"feature": "pre"}),
    ("ann", {"feature": "draw"}),
    ("ann", {"feature": "cad", "booking": "job"}),
)


def check_new_requests(post, denied=DENIED, granted=GRANTED):
    """Check that the held seats are still counted, and that the others can be checked out."""

    def decide(user, fields):
        def respond():
            answer = post("/v1/authorizations", build_request(user, **fields))
            return answer.get("status") != 503 and answer

        return wait_for(respond, READY_S, f"a decision about {fields}")

    for user, fields in denied:
        answer = decide(user, fields)
        assert answer.get("status") in (403, 409), (user, fields, answer)
    for user, fields in granted:
        answer = decide(user, fields | {"wait": 10})
        assert "token" in answer, (user, fields, answer)
        post("/v1/checkins", {"tokens": [answer["token"]]})


class Holdings:
    """Licenses a pool and takes its seats, at each of its servers in turn."""

    def __init__(self, pool, parent=None):
        self._pool = pool
        self._vendor = (parent or pool).vendor.public.fingerprint
        self._servers = itertools.cycle(pool.names)
        self._codes = []
        self.seats = []
        """The checkouts that need heartbeats (see `renew`)."""
        self.offline = {}
        """The key of each offline checkout, by its ID."""

    def hold_every_kind(self, *more_terms):
        pool = self._pool
        key = wait_for(lambda: pool.get("alpha", "/v1/pool")["pool_key"], READY_S, "a pool key")
        self._codes = [
            make_code(pool.vendor, pool_key=key, **terms) for terms in (*more_terms, *list_terms())
        ]
        self._install(1, self._codes)
        self._send("PUT", "/v1/policy", {"text": POLICY})
        self._wait_everywhere("/v1/policy", "number", 1)
        self.check_out("ann", "cad")
        self.check_out("bob", "cad", proved=True)
        self.check_out("ann", "single")
        self.check_out("ann", "mesh", version="1")
        self.check_out("bob", "mesh", version="2", proved=True)
        self.check_out("ann", "cam", options=["edition=basic"])
        self.check_out("bob", "cam", options=PRO, proved=True)
        for feature in ("view", "view", "view", "pre", "post"):
            self.check_out("ann", feature)
        for feature in ("sim", "solve", "draw"):
            self.check_out("ann", feature)
            self.check_out("bob", feature, proved=True)
        self.check_out("ann", "plot")
        self._send("POST", "/v1/checkins", {"tokens": [self.seats.pop()["token"]]})
        self.take_offline("cy", "cad", 30)
        self.book("job", {"cad": 2})
        self.check_out("ann", "cad", booking="job")

    def renew_first_code(self, terms):
        """Replace the license's first code with one that has these terms, and return that."""
        key = self._pool.get("alpha", "/v1/pool")["pool_key"]
        self._codes[0] = make_code(self._pool.vendor, pool_key=key, **terms)
        self._install(2, self._codes)
        return self._codes[0]

    def hold_renewed_edition(self):
        """Version 6: hold the only seat of the first code, `SUITE_PRO`, and change its options."""
        self.check_out("ann", "suite", options=PRO)
        self.renew_first_code(SUITE_PRO | {"options": {"edition": "pro", "offline": "9d"}})

    def hold_remaining_seats(self):
        """Take all that was sold of the features of which `hold_excess` takes too much."""
        for user in PEOPLE:
            self.check_out(user, "paint", proved=True)
            self.check_out(user, "heat")
            self.take_offline(user, "field", 2)

    def hold_excess(self):
        """Take more than was sold of a version, an edition, a cap, named places and seats."""
        self.book("cheap", {"flow": 4})
        for user in PEOPLE:
            self.check_out("ann", "flow", version="2", booking="cheap")
            self.check_out(user, "paint", options=PRO, proved=True)
            self.take_offline(user, "heat", 30)
            self.take_offline(user, "sketch", 30)
        ids = [self.take_offline(user, "field", 2) for user in PEOPLE]
        self._install(2, self._codes[:-1])
        for id in ids:
            body = {"key": self.offline[id], "machine": MACHINE, "seconds": 30 * DAY_S}
            self._send("POST", f"/v1/offline/{id}/renewal", body)

    def _install(self, sequence, codes):
        read = [read_code(code, [self._pool.vendor.public]) for code in codes]
        self._send("PUT", "/v1/license", content=write_license_file(None, sequence, read).encode())
        self._wait_everywhere("/v1/license", "sequence", sequence)

    def _wait_everywhere(self, path, field, value):
        pool = self._pool
        pool.wait_everywhere(lambda at: pool.get(at, path).body.get(field) == value, READY_S, path)

    def check_out(self, user, feature, proved=False, **fields):
        vendor = self._vendor
        request = build_request(user, feature=feature, wait=10, **fields)
        request |= {"nonce": make_nonce(vendor)} if proved else {}
        answer = self._send("POST", "/v1/authorizations", request)
        seat = {"name": f"{feature} of {user}", "token": answer["token"], "vendor": vendor}
        self.seats.append(seat | {"code": answer["proof"]["code"] if proved else ""})

    def take_offline(self, user, feature, days, **fields):
        request = build_request(
            user, feature=feature, machine=MACHINE, seconds=days * DAY_S, **fields
        )
        answer = self._send("POST", "/v1/offline", request)
        ticket = json.loads(base64.urlsafe_b64decode(answer["ticket"].split(".")[1] + "=="))
        self.offline[answer["id"]] = ticket["key"]
        return answer["id"]

    def book(self, job, features):
        self._send("POST", "/v1/bookings", build_request("ann", id=job, features=features, wait=10))

    def _send(self, method, path, body=None, **more):
        server = next(self._servers)

        def respond():
            answer = self._pool.ask(server, method, path, body, **more)
            return answer.status != 503 and answer

        answer = wait_for(respond, READY_S, path)
        assert answer.status in (200, 201), (path, body, answer)
        return answer.body
