"""A person's name is listed on request, and disappears from every server when it has expired."""

import gzip
import json
import re
import zlib
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
from click.testing import CliRunner
from support.virtual.api_administrator import Administrator
from support.virtual.sites import ask
from support.virtual.usage_reports import run_job

from licraft.cli.audit import audit
from licraft.core.log.commands import Audited, RecordRevocation
from licraft.offline.ticket import parse_ticket
from licraft.schema.checkouts import ClientInfo
from licraft.schema.offline import OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteLimitsBody
from licraft.server.admin.views import usage_reports
from licraft.server.config import ServerConfig
from licraft.server.seats import grants
from licraft.testing import InProcessPool, SiteLink

pytestmark = pytest.mark.gate

DAY_S = 86_400
NAME = "zebulon"
LIMIT = "rules:\n- {limit: cad, for: everyone, each: 3}\n"
AGES = {"usage_names_s": 2 * DAY_S, "audit_keep_s": 2 * DAY_S}


@pytest.fixture(autouse=True)
def configure(monkeypatch):
    monkeypatch.setattr(usage_reports._ReportProcess, "run", run_job)
    monkeypatch.setattr(usage_reports, "MIN_BACKLOG_FILES", 10**6)
    monkeypatch.setattr(usage_reports, "KEPT_S", 0.0)
    monkeypatch.setattr("licraft.testing.pool.ServerConfig", partial(ServerConfig, **AGES))


def unpack(content):
    """Yield a file's content, and whatever is compressed anywhere in it."""
    yield content
    if content.startswith(b"\x1f\x8b"):
        yield gzip.decompress(content)
    for found in re.finditer(rb"\x78[\x01\x5e\x9c\xda]", content):
        with suppress(zlib.error):
            yield zlib.decompressobj().decompress(content[found.start() :])


def find_name(*pools):
    """Return the kinds of files that have the name, also in base64, as in a checkout's token."""
    forms = [NAME.encode(), b"emVidWxv", b"plYnVsb2", b"6ZWJ1bG9u"]
    found = set()
    for pool in pools:
        for name in pool.names:
            folder = pool.data_dir(name)
            files = {
                p.relative_to(folder): p.read_bytes() for p in folder.rglob("*") if p.is_file()
            }
            if hasattr(pool.log, "hosts"):
                files |= {p.name: data for p, data in pool.log.hosts[name].disk.files.items()}
            for path, content in files.items():
                if any(form in part for part in unpack(content) for form in forms):
                    found.add(re.sub(r"-[-0-9]+", "", str(path)))
    return found


def skip_days(days, *pools, only=None):
    for pool in pools:
        for name, clock in pool.clocks.items():
            if only in (None, name):
                clock.set_wall(clock.wall() + days * DAY_S)


async def install_policy(pool, text):
    handlers = pool.server(pool.leader).admin.change_handlers
    done = await handlers.install_policy(PolicyRequest(text, anyway=True))
    assert not isinstance(done, Problem), done


async def use(pool, user=NAME, count=1, server="alpha"):
    seat = await ask(pool, count, user, server, wait=5.0)
    await pool.advance(4.0)
    await pool.checkin(server, seat.token)


async def get_report(pool, server="alpha"):
    days = {"from": "2026-11-01", "zone": "UTC"}
    found = json.loads(bytes(await pool.server(server).admin.usage_reports.get_report(days)))
    (cad,) = found["features"]
    totals = [cad[name] for name in ("peak", "wanted", "enough", "requests", "denied")]
    hours = [(row["site"], row["seat_hours"], row["requests"]) for row in found.get("sites", ())]
    return [*totals, *hours], {each["user"] for each in found["denials"]["askers"]}


async def download(pool, path, server="alpha"):
    response = Administrator(pool, server, "ada").route(f"GET {path}").handle(b"")
    return b"".join([block async for block in response.more])


async def list_personal_data(pool, user=NAME):
    lines = await download(pool, f"/v1/usage/personal-data?user={user}")
    return [json.loads(line) for line in lines.splitlines()]


def verify_audit_log(*files):
    return CliRunner().invoke(audit, ["verify", *map(str, files)])


async def test_a_leavers_name_disappears_from_every_file_and_the_totals_stay(monkeypatch):
    monkeypatch.setattr(grants, "_COMPACTION_S", 300.0)
    options = {"ttl_s": 12.0, "tick_s": 0.5, "raft": True, "wall_believed_after_s": 0.0}
    async with AsyncExitStack() as stack:
        parent = await stack.enter_async_context(InProcessPool(2, **options))
        await parent.install({"cad": 10})
        await install_policy(parent, f"number: 1\ngroups:\n  solo: [{NAME}]\n{LIMIT}")
        site = await stack.enter_async_context(InProcessPool(1, **options))
        await SiteLink(parent).connect(site, "lyon", SiteLimitsBody(lease=120, cap=1))
        await site.advance(2.0)

        await use(site)
        await use(parent, server="beta")
        assert isinstance(await ask(parent, 4, NAME), Problem), "over the limit"
        assert isinstance(await ask(site, 2, NAME), Problem), "the parent then grants it"
        await use(parent, count=2)
        alpha = parent.server("alpha")
        client = ClientInfo("run", NAME, f"{NAME}-laptop")
        offline = OfflineRequest("cad", machine=["m"], seconds=DAY_S, id="trip", client=client)
        seat = (await alpha.take_offline(offline))[1]
        await alpha.proposer.submit(
            Audited("admin", "::1", RecordRevocation("x", f"1 of cad, {NAME}"))
        )
        await parent.advance(8.0)
        assert "journal" in find_name(parent)
        stores = {each["store"] for each in await list_personal_data(parent)}
        assert stores == {"events", "events of site lyon", "policies", "held seats", "audit log"}
        await alpha.clients.offline.check_in(
            seat.id, OfflineReturn(parse_ticket(seat.ticket)[0].key)
        )
        await install_policy(parent, f"number: 2\n{LIMIT}")
        await parent.advance(15.0)

        skip_days(1, parent, site)
        await parent.advance(5.0)
        await use(parent, "colleague")
        await parent.advance(65.0)
        totals, denied = await get_report(parent)
        assert denied == {NAME}
        assert find_name(parent, site) >= {
            *("record.log", "audit.log"),
            *("usage/usage.jsonl.gz", "usage/usage.summary", "usage/sites/lyon/usage.jsonl"),
        }

        skip_days(2, parent, site)
        await parent.advance(370.0)
        assert find_name(parent, site) == set()
        (request,) = await list_personal_data(parent)
        assert request["text"] == f"ada (admin token) read everything about {NAME}"
        for server in parent.names:
            assert await get_report(parent, server) == (totals, {""})
            activity = parent.server(server).activity
            assert NAME not in str([*activity.events.events_after(0), *activity.denials.recent])
        assert (
            verify_audit_log(*(parent.data_dir(n) / "audit.log" for n in parent.names)).exit_code
            == 0
        )

        await use(site, "newcomer")
        await parent.advance(40.0)
        after, _ = await get_report(parent)
        assert after[3] == totals[3] + 1, "the site's upload continues in its rewritten log"


async def test_a_clock_that_the_pool_does_not_trust_hides_names_and_removes_none():
    async with InProcessPool(3, tick_s=0.5) as pool:
        await pool.install({"cad": 3})
        await use(pool)
        assert isinstance(await ask(pool, 4, NAME), Problem)
        await pool.advance(10.0)
        totals, _ = await get_report(pool)

        skip_days(400, pool, only="beta")
        await pool.advance(65.0)
        assert NAME.encode() in await download(pool, "/v1/usage")
        assert NAME.encode() not in await download(pool, "/v1/usage", "beta")
        skip_days(-400, pool, only="beta")
        assert NAME.encode() in await download(pool, "/v1/usage", "beta")

        for name in pool.names:  # After a long outage, the pool clock stays behind for hours.
            pool.crash(name)
        skip_days(30, pool)
        for name in pool.names:
            pool.start(name)
        assert NAME.encode() not in await download(pool, "/v1/usage")
        assert NAME not in str(list(pool.server("alpha").events.events_after(0)))
        await pool.until(pool.serving, "the pool serves")
        assert await get_report(pool) == (totals, {""})
        assert "usage/usage.jsonl.gz" in find_name(pool)


async def test_a_failed_removal_raises_an_alert_and_shows_no_names(monkeypatch):
    monkeypatch.setattr(usage_reports._ReportProcess, "run", lambda *_: (1, b"Permission denied"))
    async with InProcessPool(1, tick_s=0.5, wall_believed_after_s=0.0) as pool:
        await pool.install({"cad": 3})
        await use(pool)
        await pool.advance(10.0)
        skip_days(4, pool)
        views = pool.server("alpha").admin.views
        await pool.until(lambda: "usage_names_kept" in str(views.pool_status().concerns), "", 600.0)
        assert NAME.encode() not in await download(pool, "/v1/usage")


async def test_only_a_server_with_an_age_deletes_anything_and_its_audit_log_verifies(monkeypatch):
    def make_config(**fields):
        return ServerConfig(**fields, **(AGES if fields["server"] == "alpha" else {}))

    monkeypatch.setattr("licraft.testing.pool.ServerConfig", make_config)
    async with InProcessPool(2, tick_s=0.5, wall_believed_after_s=0.0) as pool:
        await pool.install({"cad": 3})
        await use(pool)
        admin = Administrator(pool, "alpha", "ada")
        for day, text in enumerate(("first", "second", "third")):
            skip_days(2 if day else 0, pool)
            await pool.advance(5.0)
            await admin.set_contact(text)
        await pool.advance(65.0)
        alpha, beta = (pool.data_dir(name) / "audit.log" for name in pool.names)
        assert "first" in beta.read_text()
        assert "contacts=:first" not in alpha.read_text()
        assert "contacts=:second" in alpha.read_text()
        assert NAME.encode() in await download(pool, "/v1/usage", "beta")
        assert NAME.encode() not in await download(pool, "/v1/usage", "alpha")
        await pool.advance(1.0)
        assert [verify_audit_log(*files).exit_code for files in ([alpha], [alpha, beta])] == [0, 0]

        records = pool.server("alpha").state.audit.count
        await pool.advance(130.0)
        assert pool.server("alpha").state.audit.count == records
        alpha.write_text("".join(alpha.read_text().splitlines(keepends=True)[1:]))
        assert "is missing before" in verify_audit_log(alpha).output


async def test_reading_names_is_audited_once_even_without_a_quorum():
    async with InProcessPool(3, tick_s=0.5) as pool:
        await pool.install({"cad": 3})

        def list_reads():
            records = pool.server("alpha").state.audit.recent
            return [r.what.partition("=")[2] for r in records if r.who.endswith("(ada)")]

        await download(pool, "/v1/usage")
        assert list_reads() == [], "the log has no names yet"
        await use(pool)
        await pool.advance(3.0)
        for server in pool.names:
            await download(pool, "/v1/usage?purpose=the+checkouts+of+ann", server)
            await download(pool, "/v1/usage", server)
            await pool.advance(1.0)
        assert list_reads() == ["the checkouts of ann"]
        for _ in range(2):
            await pool.advance(65.0)
            await download(pool, "/v1/usage")
        assert list_reads()[1:] == ["a download of the usage log"]

        pool.crash("beta")
        pool.crash("gamma")
        await pool.advance(10.0)
        assert await list_personal_data(pool, f"ACME%5C{NAME.upper()}")
        pool.start("beta")
        await pool.advance(20.0)
        assert list_reads()[2:] == [f"everything about ACME\\{NAME.upper()}"]
        assert "checkouts of ann" not in str(list(pool.server("alpha").events.events_after(0)))
