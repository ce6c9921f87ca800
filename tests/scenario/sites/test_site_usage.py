"""Sites upload their usage logs, and the parent's reports and statements include them."""

import json
import shutil
import zlib
from collections import Counter
from functools import partial

import msgspec
import pytest
from click.testing import CliRunner
from support.virtual.sites import LEASE_S, TTL_S, Company, Holder, ask
from support.virtual.usage_reports import run_job

from licraft.cli.report.command import report as report_command
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteMessage, SiteReply
from licraft.server.admin.views import usage_reports
from licraft.server.config import ServerConfig
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.sites import usage_upload
from licraft.server.sites.messages import request_text
from licraft.server.usage import log_transfer, site_log_files
from licraft.server.usage.log_files import read_time_range

pytestmark = pytest.mark.gate

USAGE_PATH = "/v1/site/usage"
UPLOADED_S = 12.0
"""Enough for an event to reach all servers of the parent."""


@pytest.fixture(autouse=True)
def compute_in_this_process(monkeypatch):
    monkeypatch.setattr(usage_reports._ReportProcess, "run", run_job)
    monkeypatch.setattr(usage_reports, "KEPT_S", 0.0)


async def get_report(pool, server="alpha", **parameters):
    service = pool.server(server).admin.usage_reports
    found = await service.get_report({"span": "7d", "zone": "UTC", **parameters})
    return found if isinstance(found, Problem) else json.loads(bytes(found))


async def get_statement(pool, month="2026-11"):
    found = await pool.server("alpha").admin.usage_reports.get_statement({"month": month})
    return getattr(found, "statement", found)


def copy_directory(company, server="alpha", site="lyon"):
    return company.parent.data_dir(server) / "usage" / "sites" / site


def read_events(directory, kind="granted"):
    lines = b"".join(read_time_range(directory, "", "")).splitlines()
    return [event for event in map(json.loads, lines) if kind in ("", event["kind"])]


def count_users(company, server):
    return Counter(e["client"]["user"] for e in read_events(copy_directory(company, server)))


async def use(pool, user, server="alpha"):
    seat = await ask(pool, 1, user, server, wait=5.0)
    await pool.checkin(server, seat.token)


async def hold(company, pool, count):
    _, seat = await pool.checkout("alpha", CheckoutRequest("cad", count, id="same", wait=5.0))
    holder = Holder(pool, seat, pool.now())
    company.callback(holder.task.cancel)
    return holder


def run_report(*arguments):
    result = CliRunner().invoke(report_command, [*map(str, arguments), "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


async def test_a_denial_at_a_site_does_not_count_if_the_parent_then_grants():
    async with Company() as company:
        parent, lyon = company.parent, await company.add_site(servers=1, cap=1)
        for user in ("ann", "bob"):
            assert isinstance(await ask(lyon, 2, user), Problem)
        await ask(parent, 2, "bob")
        await parent.advance(UPLOADED_S + 3.0)
        found = await get_report(parent)
        assert [each["user"] for each in found["denials"]["askers"]] == ["ann"]
        assert found["features"][0]["wanted"] == 4


async def test_reports_at_the_parent_cover_all_sites_although_names_and_ids_are_the_same():
    async with Company() as company:
        parent, lyon = company.parent, await company.add_site(servers=1, cap=4)
        oslo = await company.add_site("oslo", cap=3)
        await parent.advance(5.0)
        seats = [await hold(company, *each) for each in ((parent, 2), (lyon, 4), (oslo, 3))]
        assert isinstance(await ask(lyon, 2, "bob"), Problem)
        await parent.advance(36.0)
        await seats[1].check_in()
        await parent.advance(UPLOADED_S)

        for server in parent.names:
            found = await get_report(parent, server)
            (cad,) = found["features"]
            numbers = [cad[name] for name in ("licensed", "peak", "wanted", "requests", "denied")]
            assert numbers == [10, 9, 11, 3, 1]
            by_site = {row["site"]: (row["peak"], row["denied"]) for row in found["sites"]}
            assert by_site == {"": (2, 0), "lyon": (4, 1), "oslo": (3, 0)}
            assert [(a["user"], a["site"]) for a in found["denials"]["askers"]] == [("bob", "lyon")]
            assert not [note for note in found["notes"] if "site" in note]
        for found in (await get_report(parent, site="lyon"), await get_report(lyon)):
            (cad,) = found["features"]
            assert (cad["peak"], cad["wanted"], cad["licensed"], cad["buy"]) == (4, 6, None, None)
            assert set(cad["licensed_steps"]) == {None}
        assert (await get_report(parent, site="-"))["features"][0]["peak"] == 2
        assert (await get_report(parent, site="rome")).status == 404

        statement = await get_statement(parent)
        (cad,) = statement.features
        assert (cad.peak, cad.peak_above, cad.licensed[-1].seats) == (9, 0, 10)
        assert cad.seat_hours * 3600 == pytest.approx(4 * 36 + 5 * 48, abs=15)
        assert {g.kind for g in statement.gaps} == {"month_not_finished", "no_log", "site_no_log"}
        assert "site of acme" in (await get_statement(lyon)).detail

        directory = parent.data_dir("beta")
        rows = run_report("checkouts", "--dir", directory)["checkouts"]
        found = {row["site"]: (row["seats"], row["status"], *row["servers"]) for row in rows}
        assert found == {
            "": (2, "open", "alpha"),
            "lyon": (4, "returned", "alpha"),
            "oslo": (3, "open", "alpha"),
        }
        found = run_report("usage", "--dir", directory, "--by", "site", "--site", "oslo")
        assert [(row["name"], row["peak"]) for row in found["shares"]] == [("oslo", 3)]
        (cad,) = run_report("usage", "--dir", lyon.data_dir("alpha"))["features"]
        assert (cad["peak"], cad["licensed"], cad["advice"]) == (4, None, "")


async def test_a_site_without_contact_is_noted_and_its_open_checkouts_stop_counting():
    async with Company() as company:
        parent, lyon = company.parent, await company.add_site(floor=4)
        await company.hold(lyon, 4)
        await parent.advance(UPLOADED_S)
        lyon.parent_link.is_cut = True
        await parent.advance(40.0)
        await company.hold(parent, 5, wait=5.0)
        await parent.advance(3.0)
        found = await get_report(parent)
        assert found["features"][0]["peak"] == 5
        assert "missing or late from site lyon (since 2026-11-" in found["notes"][-1]
        statement = await get_statement(parent)
        assert statement.features[0].peak == 5
        assert "site_not_uploaded" in {gap.kind for gap in statement.gaps}

        lyon.parent_link.is_cut = False
        await parent.advance(2 * UPLOADED_S)
        found = await get_report(parent)
        assert (found["features"][0]["peak"], "lyon" in str(found["notes"])) == (9, False)
        assert "site_not_uploaded" not in {gap.kind for gap in (await get_statement(parent)).gaps}


async def test_seats_that_move_faster_than_the_upload_are_not_counted_twice():
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site()
        holder = await company.hold(lyon, 10, wait=5.0)
        await parent.advance(UPLOADED_S)
        lyon.server("alpha").sites.uploader.tick = lambda is_leader: None
        await holder.check_in()
        await company.hold(parent, 10, wait=5.0)
        await parent.advance(3.0)
        assert (await get_report(parent))["features"][0]["peak"] == 10
        assert (await get_statement(parent)).features[0].peak_above == 0


@pytest.mark.parametrize("crashes", [False, True])
async def test_the_checkouts_of_a_site_end_with_its_lease(crashes):
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site(lease=20)
        holder = await company.hold(lyon, 8, wait=5.0)
        await parent.advance(3.0)
        lyon.parent_link.is_cut = True
        if crashes:
            lyon.crash("alpha")
        else:
            await lyon.until(lambda: not lyon.server("alpha").grants.ledger)
            assert not holder.is_valid
            assert company.leased()
        await parent.until(lambda: not company.leased())
        successor = await company.hold(parent, 9, wait=5.0)
        await parent.advance(1.0)
        await successor.check_in()
        lyon.parent_link.is_cut = False
        if crashes:
            lyon.start("alpha")
        await parent.advance(3 * UPLOADED_S)
        (cad,) = (await get_report(parent))["features"]
        assert (cad["peak"], cad["requests"]) == (9, 2)
        assert (await get_statement(parent)).features[0].peak == 9


async def test_a_shorter_lease_ends_no_checkout_before_the_ttl_that_its_holder_was_given():
    async with Company(servers=1) as company:
        lyon = await company.add_site()
        await ask(lyon, 2, wait=5.0)
        lyon.parent_link.is_cut = True
        server = lyon.server("alpha")
        server.sites.leased_seats.clock.age_s = lambda: LEASE_S + 5.0
        await lyon.advance(TTL_S - 2)
        assert server.sites.leased_seats.seconds_left("cad") == 0
        assert server.grants.ledger


async def test_a_checkout_that_a_site_lost_in_a_reboot_does_not_stay_open():
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site(floor=4)
        await use(lyon, "bob")  # A lost checkout is assumed to have lasted as long as this one.
        await ask(lyon, 4)
        await parent.advance(9.0)
        lyon.crash("alpha")
        lyon.start("alpha", reboot=True)
        await parent.advance(30.0)
        await company.hold(parent, 5, wait=5.0)
        await parent.advance(3.0)
        found = await get_report(parent)
        assert (found["features"][0]["peak"], "lyon" in str(found["notes"])) == (5, False)


async def test_events_that_a_site_deleted_before_their_upload_are_declared():
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site(floor=2)
        await parent.advance(UPLOADED_S)
        await lyon.stop("alpha")
        shutil.rmtree(lyon.data_dir("alpha") / "usage")
        lyon.start("alpha")
        await parent.advance(UPLOADED_S)
        assert "site lyon: the usage log has no events from" in str(await get_report(parent))
        assert "log_damaged" in {gap.kind for gap in (await get_statement(parent)).gaps}


async def test_no_event_is_lost_or_repeated_through_failures_at_both_ends(monkeypatch):
    monkeypatch.setattr(log_transfer, "_SCAN_BYTES", 1500)
    async with Company(servers=3) as company:
        parent, lyon = company.parent, await company.add_site(servers=3, floor=6, lease=3600)
        link, users = lyon.parent_link, []

        async def use_everywhere():
            for server in lyon.running:
                users.append(f"user{len(users)}")
                await use(lyon, users[-1], server)
            await lyon.advance(4.0)

        async def restart(pool, name):
            pool.crash(name)
            await pool.advance(6.0)
            await use_everywhere()
            pool.start(name)
            await pool.until(pool.serving)

        await use_everywhere()
        for name in lyon.names:
            await restart(lyon, name)
        link.is_cut = True
        await restart(lyon, "alpha")
        await restart(lyon, "beta")
        link.is_cut = False
        await lyon.advance(25.0)
        for name in parent.names:
            await restart(parent, name)

        # The parent stores a batch, but its answer is lost.
        async def deliver_and_cut(name, path, body, deliver=link.deliver):
            response = await deliver(name, path, body)
            link.is_cut |= b"batch" in body
            return response

        link.deliver = deliver_and_cut
        await use_everywhere()
        await lyon.until(lambda: link.is_cut)
        await lyon.advance(1.0)
        del link.deliver
        link.is_cut = False
        await use_everywhere()
        await lyon.until(
            lambda: (
                lyon.now() % 5 < 0.1
                and all(count_users(company, name) == Counter(users) for name in parent.names)
            ),
            within_s=150.0,
        )


async def test_the_parent_recovers_from_a_crash_between_its_writes_and_from_deleted_files():
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site(floor=2)
        status = copy_directory(company) / "status.json"
        await use(lyon, "ann")
        await parent.advance(UPLOADED_S)
        before = status.read_bytes()
        await use(lyon, "bob")
        await parent.advance(UPLOADED_S)
        parent.crash("alpha")
        status.write_bytes(before)
        parent.start("alpha")
        await use(lyon, "carl")
        await parent.advance(2 * UPLOADED_S)
        assert count_users(company, "alpha") == Counter(["ann", "bob", "carl"])
        shutil.rmtree(copy_directory(company))
        await use(lyon, "dora")
        await parent.advance(UPLOADED_S)
        assert count_users(company, "alpha") == Counter(["ann", "bob", "carl", "dora"])


async def test_a_parents_server_without_a_copy_fetches_the_history_of_a_site_that_is_gone():
    async with Company() as company:
        parent, lyon = company.parent, await company.add_site(floor=2)
        await use(lyon, "ann")
        await parent.advance(UPLOADED_S)
        lyon.crash("alpha")
        parent.crash("beta")
        shutil.rmtree(copy_directory(company, "beta").parent)
        parent.start("beta")
        await parent.advance(UPLOADED_S)
        assert count_users(company, "beta") == Counter(["ann"])


async def test_an_idle_site_sends_one_small_message_per_interval(monkeypatch):
    monkeypatch.setattr(usage_upload, "IDLE_UPLOAD_S", 30.0)
    async with Company(servers=1) as company:
        lyon, sizes = await company.add_site(), []
        await lyon.advance(40.0)
        lyon.parent_link.sent = lambda path, body: path == USAGE_PATH and sizes.append(len(body))
        await lyon.advance(62.0)
        assert len(sizes) == 2
        assert max(sizes) < 1000


@pytest.mark.parametrize("nameless", ["parent", "site"])
async def test_names_are_not_stored_if_either_end_omits_them(monkeypatch, nameless):
    def configure(end):
        config = partial(ServerConfig, usage_names=end != nameless)
        monkeypatch.setattr("licraft.testing.pool.ServerConfig", config)

    monkeypatch.setattr(usage_upload, "IDLE_UPLOAD_S", 5.0)
    configure("parent")
    async with Company(servers=1) as company:
        configure("site")
        lyon = await company.add_site(floor=2, cap=2)
        await company.hold(lyon, 2, "mallory")
        await ask(lyon, 1, "mallory")
        await lyon.advance(UPLOADED_S)
        directory = copy_directory(company)
        (denial,) = read_events(directory, "denied")
        held = zlib.decompress((directory / "checkouts.z").read_bytes()).decode()
        assert denial["asker"]
        assert '"feature":"cad"' in held
        assert "mallory" not in held + str(read_events(directory, ""))


class Uploader:
    """Sends uploads that a site's own key has signed."""

    def __init__(self, site):
        self.site, self.number = site, 0
        site.parent_link.is_cut = True

    def make_event(self, **fields):
        self.number += 1
        event = {"id": f"x.1.{self.number}", "time": "2026-11-21T11:00:00Z", "kind": "granted"}
        return event | {"server": "alpha", "feature": "cad", "count": 1} | fields

    async def send(self, **fields):
        link, state = self.site.parent_link, self.site.server("alpha").state
        instances = state.instances, link.parent.server("alpha").state.instances
        ids = {"instance": instances[0][-1].id, "parent_instance": instances[1][-1].id}
        body, own = msgspec.json.encode(ids | fields).decode(), state.uplink.connection
        key = PoolKey(state.secret)
        signature = key.sign(request_text("usage", own.parent_key, own.site, body))
        message = SiteMessage(own.site, key.public, own.certificate, body, signature)
        self.last = msgspec.json.encode(message)
        return await link.deliver("alpha", USAGE_PATH, self.last)

    async def upload(self, *events, lines=None, **fields):
        self.number += 1
        reply = msgspec.json.decode(
            (await self.send(serial=10**6, number=self.number))[1], type=SiteReply
        )
        lines = lines or zlib.compress(msgspec.json.Encoder().encode_lines(events))
        batch = {"lines": lines, "position": {}, "until_s": 2**52, "is_last": True}
        return (await self.send(token=json.loads(reply.body)["token"], batch=batch, **fields))[0]


async def test_bad_uploads_are_refused_and_a_site_speaks_only_for_itself():
    async with Company() as company:
        parent, lyon = company.parent, await company.add_site()
        await hold(company, parent, 2)
        await parent.advance(UPLOADED_S)
        site, stored = Uploader(lyon), read_events(copy_directory(company), "")
        event = site.make_event
        for bad in (
            event(time="../../x"),
            event(time="2026-13-41T00:00:00Z"),
            event(id="x"),
            event(count=-1),
            event(text="x" * 20_000),
            [],
        ):
            assert await site.upload(event(), bad) == 400
        assert await site.upload(*(event() for _ in range(3000))) == 400
        assert await site.upload(lines=b"not compressed") == 400
        assert await site.upload(event(), checkouts=zlib.compress(b" " * 2**22)) == 400
        assert read_events(copy_directory(company), "") == stored

        now = (await get_report(parent))["time"]
        forged = (
            event(time=now, kind="license", licensed={"cad": {"before": 10, "after": 99}}),
            event(time=now, kind="reclaimed", other="alpha", feature=""),
            event(time=now, kind="returned", checkout="same", site="oslo"),
            event(time="2999-01-01T00:00:00Z"),
        )
        assert await site.upload(*forged) == 200
        await parent.advance(UPLOADED_S)
        for name in parent.names:
            assert (await lyon.parent_link.deliver(name, USAGE_PATH, site.last))[0] == 409
        assert not read_events(copy_directory(company))
        (cad,) = (await get_statement(parent)).features
        assert [period.seats for period in cad.licensed] == [0, 10]
        assert cad.seat_hours * 3600 == pytest.approx(2 * 2 * UPLOADED_S, abs=4)
        assert [row["site"] for row in (await get_report(parent))["sites"]] == ["", "lyon"]


async def test_a_site_can_push_out_only_its_own_history(monkeypatch):
    monkeypatch.setattr(site_log_files, "SITE_FILE_BYTES", 1000)
    monkeypatch.setattr(site_log_files, "MAX_SITE_BYTES", 20_000)
    async with Company(servers=1) as company:
        parent, lyon, oslo = (
            company.parent,
            await company.add_site(),
            await company.add_site("oslo"),
        )
        await use(oslo, "ann")
        await parent.advance(UPLOADED_S)
        site, now = Uploader(lyon), (await get_report(parent))["time"]
        for _ in range(20):
            assert await site.upload(*(site.make_event(time=now) for _ in range(20))) == 200
        assert len(list(copy_directory(company).glob("usage-*"))) == 5
        assert len(read_events(copy_directory(company, site="oslo"))) == 1
        assert "old events have been deleted for site lyon" in str(await get_report(parent))
        monkeypatch.setattr(site_log_files, "SITE_RESERVE_BYTES", 2**60)
        assert await site.upload(site.make_event()) == 429


async def test_the_parents_retention_applies_to_its_sites(monkeypatch):
    config = partial(ServerConfig, usage_keep_s=10 * 86_400)
    monkeypatch.setattr("licraft.testing.pool.ServerConfig", config)
    async with Company(servers=1) as company:
        parent, lyon = company.parent, await company.add_site()
        lyon.parent_link.is_cut = True
        await parent.advance(5.0)
        site = Uploader(lyon)
        for day in (1, 12, 20):
            assert await site.upload(site.make_event(time=f"2026-11-{day:02}T00:00:00Z")) == 200

        def list_days():
            return [event["time"][8:10] for event in read_events(copy_directory(company))]

        assert list_days() == ["12", "20"]
        parent.crash("alpha")
        shorter = partial(ServerConfig, usage_keep_s=5 * 86_400)
        monkeypatch.setattr("licraft.testing.pool.ServerConfig", shorter)
        parent.start("alpha")
        await parent.advance(5.0)
        assert list_days() == ["20"]
