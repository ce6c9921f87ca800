"""Responses and events carry fields, so that no reader has to parse a message."""

import asyncio

import msgspec

from licraft.api.redaction import _anonymize_dry_run, _anonymize_event, _redact_audit_details
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.features import AllocationsRequest
from licraft.schema.licenses import CodeRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.testing import InProcessPool


async def test_an_empty_pool_and_an_untrusted_vendor_have_a_cause():
    async with InProcessPool(1) as pool:
        server = pool.server("alpha")
        assert (await pool.checkout("alpha", CheckoutRequest("cad")))[1].cause == "no_license"
        assert (await server.check("cad", 1, "", "ann", "ws1")).cause == "no_license"
        await pool.install({"cad": 2})
        assert (await pool.checkout("alpha", CheckoutRequest("cam")))[1].cause is None
        code = make_code(generate(), feature="cam", count=1)
        assert (
            await server.admin.change_handlers.add_license_code(CodeRequest(code))
        ).cause == "untrusted_vendor"


async def test_summaries_and_changes_reach_events_but_not_readers_without_names():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2})
        server = pool.server("alpha")
        before = REQUESTER.set(AdminRequester("admin 3f2a91bc (erika)", "10.0.0.7"))
        await server.admin.change_handlers.install_policy(
            PolicyRequest("number: 1\nrules:\n- deny: cad\n  for: dora\n")
        )
        await server.admin.change_handlers.add_or_retire_seats("cad", AllocationsRequest(-1))
        REQUESTER.reset(before)
        request = CheckoutRequest("cad", client=ClientInfo(user="dora"))
        _, problem = await pool.checkout("alpha", request)
        check = await server.check("cad", 1, "", "dora", "")
        await asyncio.sleep(5)

        events = {told.event.kind: told.event for told in server.events.events_after(0)}
        denial, retired = events[EventKind.DENIED], events[EventKind.DISTRIBUTION]
        assert "dora" in problem.summary
        assert problem.summary == check.summary == denial.summary
        assert (retired.change.action, retired.change.user) == ("add_allocations", "erika")
        assert events[EventKind.ADMINISTRATION].change.action == "install_policy"

        hidden = [
            _anonymize_dry_run(check),
            _anonymize_event(denial),
            _redact_audit_details(retired),
        ]
        hidden += map(EventAnonymizer().anonymize, (denial, retired))
        text = msgspec.json.encode(hidden).decode()
        assert "dora" not in text
        assert "erika" not in text
