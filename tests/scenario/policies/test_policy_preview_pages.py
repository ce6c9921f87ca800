"""A policy preview lists each holder once, even if the holders span several pages."""

from licraft.schema import checkout_pagination
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.admin.views import pool_views as views
from licraft.server.seats import ledger_sync
from licraft.testing import InProcessPool

FEATURES = [f"f{number}" for number in range(30)]
POLICY = """number: 1
rules:
- limit: "*"
  for: everyone
  each: 1
- deny: "*"
  for: everyone
"""


async def test_the_number_of_listings_does_not_grow_with_the_features(monkeypatch):
    monkeypatch.setattr(checkout_pagination, "PAGE_SIZE", 9)
    monkeypatch.setattr(views, "LIST_LIMIT", 10)
    monkeypatch.setattr(ledger_sync, "LIST_LIMIT", 10)
    listings, listing = [], ledger_sync.LedgerSync.query_checkouts

    def counted(self, query):
        listings.append(query)
        return listing(self, query)

    async with InProcessPool(3, threshold=1.0) as pool:
        shares = dict.fromkeys(FEATURES, "alpha:1^gamma:1")
        await pool.install(dict.fromkeys(FEATURES, 2), distribution=shares)
        users = []
        for feature in FEATURES:
            for server in ("alpha", "gamma"):
                users.append(f"{server}-{feature}")
                request = CheckoutRequest(feature, client=ClientInfo(user=users[-1]))
                assert (await pool.checkout(server, request))[0] == 201
                await pool.advance(0.001)
        await pool.advance(3.0)  # Until the servers have reported their seats in use.
        beta = pool.server("beta")
        monkeypatch.setattr(ledger_sync.LedgerSync, "query_checkouts", counted)
        found = await beta.admin.policy_preview.preview(PolicyRequest(POLICY))
        monkeypatch.undo()

    # Nobody exceeds the limit, unless a checkout at the edge of two pages is counted twice.
    assert [rule.refused for rule in found.rules] == [[], sorted(users)]
    assert found.missing == []
    assert len([each for each in listings if each.server == "alpha"]) <= 5
    assert not any(each.feature for each in listings)
