"""A stateful mock of Paddle Billing's API, and the building blocks of made-up histories.

Fields, filters and page sizes follow Paddle's OpenAPI description. Which entities Paddle makes at
which moment is a reading of its documentation: see tests/assumptions.rst.
"""

from copy import deepcopy
from datetime import UTC, datetime
from hashlib import sha256
from urllib.parse import parse_qsl, urlencode, urlsplit

DAY_S = 86_400
START_S = datetime(2026, 6, 15, 6, tzinfo=UTC).timestamp()
"""Day 0, on which every history is judged."""
API_KEY_ID = "apikey_" + "0" * 26
API_KEY = f"pdl_sdbx_{API_KEY_ID}_secret"
LISTS = {  # The prefix of IDs, the default and largest page, and the filters.
    "subscriptions": ("sub_", 50, 200, {"customer_id"}),
    "transactions": ("txn_", 30, 30, {"customer_id", "subscription_id", "status"}),
    "adjustments": ("adj_", 10, 50, set()),
    "customers": ("ctm_", 50, 200, {"email", "status"}),
}


def at(day):
    return datetime.fromtimestamp(START_S + day * DAY_S, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def build_period(days):
    return days and {"starts_at": at(days[0]), "ends_at": at(days[1])}


def build_id(prefix, *parts):
    return f"{prefix}_{sha256(repr(parts).encode()).hexdigest()[:26]}"


def build_totals(cents):
    return {"subtotal": str(cents), "tax": "0", "total": str(cents)}


def item(product="cad", quantity=1, cycle=None, prorated=None, data=True, owner="price"):
    """A seat costs 10,000 cents. `data` is the owner's custom_data, or True for the product."""
    custom = {"price": None, "product": None, owner: {"product": product} if data is True else data}
    price = {
        "id": build_id("pri", product, cycle),
        "product_id": build_id("pro", product),
        "billing_cycle": cycle and {"interval": cycle, "frequency": 1},
        "custom_data": custom["price"],
    }
    return {
        "price": price,
        "product": {"id": price["product_id"], "custom_data": custom["product"]},
        "quantity": quantity,
        "proration": prorated and {"rate": "0.5", "billing_period": build_period(prorated)},
    }


class History:
    """One customer's events. An event's entity is Paddle's state from then on."""

    def __init__(self, name):
        self.name, self.events, self.entities = name, [], {}
        self.id, self.customer = build_id("sub", name), build_id("ctm", name)
        self.address = f"{self.customer}@example.com"
        self.unseen = 0
        """So many events are older than the receiver."""

    def bill_id(self, number):
        return build_id("txn", self.name, number)

    def emit(self, kind, day, id, **fields):
        now = at(day + len(self.events) / DAY_S)
        first = {"id": id, "customer_id": self.customer, "created_at": now}
        self.entities[id] = self.entities.get(id, first) | fields
        event = {"event_id": build_id("evt", self.name, len(self.events)), "event_type": kind}
        self.events.append(event | {"occurred_at": now, "data": deepcopy(self.entities[id])})
        return self

    def subscribe(self, day, days=None, items=None, status="active"):
        old = self.entities.get(self.id, {})
        has_period = status not in ("paused", "canceled")
        period = (build_period(days) or old["current_billing_period"]) if has_period else None
        fields = {"status": status, "current_billing_period": period}
        if items:
            fields["items"] = [
                {k: each[k] for k in ("price", "product", "quantity")} for each in items
            ]
        return self.emit(f"subscription.{'updated' if old else 'created'}", day, self.id, **fields)

    def bill(self, number, day, items, days=None, origin="web", status="completed", cents=10_000):
        """A bill with a period or a recurring item belongs to the subscription."""
        id, period = self.bill_id(number), build_period(days)
        is_own = days or origin == "subscription_charge" or items[0]["price"]["billing_cycle"]
        if origin == "subscription_recurring":  # Paddle's examples prorate renewals at the rate 1.
            whole = {"rate": "1", "billing_period": period}
            items = [each | {"proration": each["proration"] or whole} for each in items]
        lines = [
            {"id": build_id("txnitm", id, n), "price_id": each["price"]["id"]}
            | {k: each[k] for k in ("product", "quantity", "proration")}
            | {"totals": build_totals(cents * each["quantity"])}
            for n, each in enumerate(items)
        ]
        fields = {
            "status": status,
            "origin": origin,
            "billed_at": at(day),
            "subscription_id": self.id if is_own else None,
            "billing_period": period,
            "items": [{k: each[k] for k in ("price", "quantity", "proration")} for each in items],
            "details": {"line_items": lines},
        }
        return self.emit(f"transaction.{status}", day, id, **fields)

    def mark(self, number, day, status):
        return self.emit(f"transaction.{status}", day, self.bill_id(number), status=status)

    def adjust(self, number, day, action="refund", status="approved", lines=None, cents=None):
        """Without `lines`, it is for the whole bill. With `cents`, for a part of each line."""
        bill = self.entities[self.bill_id(number)]
        id = build_id("adj", bill["id"], action, lines, cents)
        items = [
            {"item_id": line["id"], "type": "partial" if cents else "full"}
            | {"totals": build_totals(cents or line["totals"]["total"])}
            for n, line in enumerate(bill["details"]["line_items"])
            if line["quantity"] > 0 and (lines is None or n in lines)
        ]
        fields = {"action": action, "status": status, "type": "partial" if lines else "full"}
        fields |= {"transaction_id": bill["id"], "subscription_id": bill["subscription_id"]}
        kind = "updated" if id in self.entities else "created"
        return self.emit(f"adjustment.{kind}", day, id, items=items, **fields)


class Paddle:
    """The API. Its lists are newest first, and `after` names the last ID of the previous page."""

    def __init__(self, clock):
        self.clock, self.entities, self.request_times = clock, {}, []
        self.key_expires_at = None
        self.forbidden = set()
        self.page_limit = 200
        self.limit_every = 0
        """Every so many requests, the API responds with 429 for a minute."""
        self.blocked_until_s = self.early_requests = 0

    def apply(self, *events):
        for entity in (event["data"] for event in events):
            id = entity["customer_id"]
            self.entities[entity["id"]] = entity
            self.entities.setdefault(
                id, {"id": id, "email": f"{id}@example.com", "status": "active"}
            )

    def respond(self, url, authorization):
        """Return a GET request's status, body and headers."""
        path, query = urlsplit(url).path, dict(parse_qsl(urlsplit(url).query))
        kind, _, id = path.strip("/").partition("/")
        now_s = self.clock()
        self.request_times.append(now_s)
        if now_s < self.blocked_until_s:
            self.early_requests += 1
        elif self.limit_every and len(self.request_times) % self.limit_every == 0:
            self.blocked_until_s = now_s + 60
        if now_s < self.blocked_until_s:
            return 429, {"error": {"code": "too_many_requests"}}, {"Retry-After": "60"}
        is_expired = (self.key_expires_at or "9") < at((now_s - START_S) / DAY_S)
        if is_expired or authorization != f"Bearer {API_KEY}" or kind in self.forbidden:
            return 403, {"error": {"code": "forbidden"}}, {}
        if (kind, id) == ("api-keys", API_KEY_ID):
            return 200, {"data": {"id": id, "expires_at": self.key_expires_at}}, {}
        if not id:
            return 200, self._list(kind, query), {}
        if id not in self.entities:
            return 404, {"error": {"code": "not_found"}}, {}
        return 200, {"data": self._include(self.entities[id], query)}, {}

    def _include(self, entity, query):
        """The worst case: what the key may not read is left out without an error."""
        if query.get("include") != "adjustments" or "adjustments" in self.forbidden:
            return entity
        own = [e for e in list(self.entities.values()) if e.get("transaction_id") == entity["id"]]
        return entity | ({"adjustments": own} if own else {})

    def _list(self, kind, query):
        prefix, usual, largest, filters = LISTS[kind]
        others = {"per_page", "after", "include", "search", "billed_at[GT]"}
        assert set(query) <= filters | others, query
        since = query.get("billed_at[GT]")
        wanted = ({"status": "active"} if kind == "customers" else {}) | query
        found = [
            entity
            for id, entity in sorted(self.entities.items(), reverse=True)
            if id.startswith(prefix) and id < query.get("after", "~")
            if all((entity[f] or "null") in wanted[f].split(",") for f in filters & set(wanted))
            if query.get("search", "") in entity.get("email", "")
            if not since or (entity["billed_at"] or "") > since
        ]
        page = found[: min(int(query.get("per_page", usual)), largest, self.page_limit)]
        following = urlencode(query | ({"after": page[-1]["id"]} if page else {}))
        paging = {"next": f"https://paddle.invalid/{kind}?{following}", "has_more": page != found}
        return {
            "data": [self._include(each, query) for each in page],
            "meta": {"pagination": paging},
        }
