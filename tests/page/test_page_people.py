"""The page answers people, and an administrator works in it."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from support.processes import wait_for

from licraft.licensing.codes import make_code
from page.browser import missing
from page.pages import FIELD, ODD, headline, press, row, serious_faults

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

PHONE = {"width": 360, "height": 740}


def find(page, text):
    """Type into the one field; returns the part with the answer."""
    page.get_by_role("searchbox", name=FIELD).fill(text)
    return page.get_by_role("region", name="What was found")


def settle(pool, **settings):
    """Change settings of the pool."""
    assert pool.ask("alpha", "PUT", "/v1/pool", settings).status == 200


def install_policy(pool, rules):
    number = pool.get("alpha", "/v1/policy")["number"] + 1
    text = f"number: {number}\nrules:\n{rules}"
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": text}).status == 200


def add_code(pool, **fields):
    code = make_code(pool.vendor, **fields)
    assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200


# -- the one field -------------------------------------------------------------------------


def test_somebody_who_was_denied_learns_why_and_whom_to_ask(look, pool):
    page = look("#/settings")
    press(page, "Change whom to ask")
    page.get_by_role("dialog").get_by_role("textbox").fill(f"{ODD} it@example.com, 4711")
    press(page, "Save")
    answer = find(page, "Eve").locator(".person")
    expect(answer).to_contain_text(re.compile(r"eve was denied cad at [\d:]+: .*12 of 12 seats"))
    expect(answer).to_contain_text(f"Ask a colleague who has a seat, or {ODD} it@example.com, 4711")
    expect(answer).to_contain_text("eve has 2 seats: 2 of sim.")
    mail = answer.get_by_role("link", name="it@example.com")
    expect(mail).to_have_attribute("href", "mailto:it@example.com")
    press(page, "Undo")
    expect(answer).not_to_contain_text("it@example.com")
    assert page.evaluate("window.hit") is None


def test_somebody_whom_a_rule_shuts_out_is_not_taken_for_a_namesake(look, pool):
    install_policy(pool, "- deny: sim\n  for: an\n  say: ask the design office\n")
    page = look()
    found = find(page, "an")
    expect(found).to_contain_text("Nobody called “an” has seats")
    found.get_by_role("combobox").select_option("sim")
    expect(found.locator(".now")).to_contain_text(re.compile("No. Closed to an .*design office"))
    found.get_by_role("combobox").select_option("x%2Fy ?&#")
    expect(found.locator(".now")).to_have_text("A seat is free now: start the program.")
    found.get_by_role("link", name="Line 4").click()
    expect(page.locator(".marked")).to_contain_text(["deny: sim", "for: an", "say: ask"])


def test_the_ninth_in_the_queue_is_told_the_place_and_can_be_reached(look, pool):
    queue = [
        {"place": at, "id": f"c{at}", "feature": "cad", "count": 1, "server": "beta"}
        | {"client": {"user": f"user{at}", "host": "ws"}, "since": f"{datetime.now(UTC):%FT%TZ}"}
        for at in range(1, 15)
    ]
    told = {"waiting": queue, "total": 14, "usual": {"cad": 360}, "silent": []}
    page = look("#/feature/cad")
    page.route("**/v1/queue*", lambda route: route.fulfill(json=told))
    expect(page.locator(".wanting")).to_contain_text("6 of 14")
    press(page, "Show all")
    expect(page.get_by_role("button", name="Serve user14 first")).to_be_visible()
    answer = find(page, "user12").locator(".person")
    expect(answer).to_contain_text("user12 is 12th in the queue for cad")
    expect(answer).to_contain_text("Others have waited 6 min of late.")
    queue[0]["since"] = f"{datetime.now(UTC) - timedelta(hours=1):%FT%TZ}"
    expect(look("#/feature/cad").locator(".wanting")).to_contain_text("The queue is slower")
    find(page, "user12")
    expect(answer).to_contain_text("slower than the usual 6 min, and too few seats came back")
    page.unroute("**/v1/queue*")


def stamp(seconds=0):
    """The time in so many seconds, as the API has it."""
    return f"{datetime.now(UTC) + timedelta(seconds=seconds):%FT%TZ}"


@pytest.mark.parametrize("part", [slice(1, 3), slice(None)], ids=["two", "all"])
def test_somebody_who_waits_gets_a_guess_from_what_the_pool_knows(look, part):
    one = {"feature": "cad", "count": 1, "server": "beta", "since": stamp(-3600)}
    waiting = [one | {"place": at, "id": f"c{at}", "client": {"user": f"w{at}"}} for at in (1, 2)]
    held = [
        one | {"id": f"h{at}", "client": {}, "granted_at": stamp(-age), "last_heartbeat": stamp()}
        for at, age in enumerate((3000, 1800))
    ]
    away = one | {"id": "lap", "count": 2, "client": {}, "until": stamp(7200)}
    job = {"id": "7", "state": "booked", "client": {}, "until": stamp(3 * 3600)}
    job["features"] = [{"name": "cad", "count": 3, "used": 1}]
    silent = [holder | {"last_heartbeat": stamp(-480)} for holder in held]
    cases = [
        ({}, r"Too few seats came back of late for a guess\. Ask a colleague who has a seat"),
        ({"pace": 300, "held": [3600] * 3}, "about 10 min. That is a guess by the queue's pace"),
        (
            {"held": [60, 3600, 3600, 3600]},
            r"about (2\d|30) min. That is a guess by how long seats",
        ),
        ({"held": [60, 60, 60, 3600]}, "Too few seats came back"),
        ({"seats": [away]}, "due in about 2 h. That is so unless offline seats are renewed"),
        ({"seats": [away], "pace": 300}, "about 10 min. That is a guess"),
        ({"bookings": [job]}, "due in about 3 h. That is so unless a booking is extended"),
        ({"authorizations": silent, "pace": 300}, "about 2 min. That is so unless a silent"),
    ]
    nothing = {"waiting": waiting, "total": 2, "usual": {}, "silent": [], "seats": []}
    nothing |= {"bookings": [], "authorizations": held, "as_of": {"beta": stamp()}}
    told = dict(nothing)
    paths = re.compile(r"/v1/(queue|offline|bookings|authorizations\?.*feature=)")
    page = look(
        "#/log", before=lambda page: page.route(paths, lambda route: route.fulfill(json=told))
    )
    for known, said in cases[part]:
        told = nothing | known
        expect(find(page, "w2").locator(".person")).to_contain_text(re.compile(said))
        expect(find(page, "")).to_have_count(0)
    told = nothing | {"pace": 300}
    press(page, "cad")
    expect(page.locator(".waits p")).to_have_text(
        [f"Perhaps served in about {n} min" for n in (5, 10)]
    )


def test_clearing_the_search_opens_the_feature_again(look):
    page = look("", viewport={"width": 1280, "height": 720})
    held = page.get_by_role("region", name="Who has seats of cad")
    expect(held).to_be_visible()
    find(page, "eve")
    expect(held).to_have_count(0)
    find(page, "")
    expect(held).to_be_visible()


def test_laptops_and_servers_are_found(look, pool):
    client = {"user": "greta", "host": "lap9"}
    taken = {"feature": "sim", "id": "lap9", "machine": ["id.1"], "client": client}
    assert pool.ask("beta", "POST", "/v1/offline", taken).status == 201
    page = look()
    found = find(page, "lap9")
    expect(found).to_contain_text("lap9 has 1 seat offline: 1 of sim.")
    expect(found.get_by_role("button", name="Write off what greta has offline")).to_be_visible()
    expect(find(page, "gam").get_by_role("button", name="Drain gamma")).to_be_visible()


def test_a_colleague_asks_for_a_seat_and_the_holder_sees_it(look, pool):
    page = look("#/?find=eve", token=pool.client)
    page.get_by_role("link", name="a colleague who has a seat").click()
    press(page, "Ask bob for the seat")
    expect(page.get_by_label("Your name")).to_have_value("eve")
    page.get_by_label("Your name").fill("yuri")
    page.get_by_label("A note").fill(ODD)
    press(page, "Ask")
    expect(page.locator(".done")).to_contain_text("bob is asked for a seat of cad")
    asks = look("#/?find=bob").locator(".asks")
    expect(asks).to_contain_text("yuri asked bob on ws1 for a seat of cad")
    expect(asks).to_contain_text(ODD)
    assert len(pool.holders("alpha", "?user=bob")) == 1


def test_a_user_releases_an_own_seat_where_the_policy_allows_it(look, pool):
    install_policy(pool, "- self_release: cad\n  for: bob\n")
    page = look("#/?find=bob", token=pool.client)
    page.get_by_role("button", name=re.compile("^Release .* of cad on ws1")).click()
    page.get_by_label("Your user name").fill("yuri")
    press(page, "Release")
    expect(page.get_by_role("dialog")).to_contain_text("belongs to bob, not yuri")
    page.get_by_label("Your user name").fill("bob")
    press(page, "Release")
    expect(page.locator(".done")).to_contain_text("It is free once its program has been notified")
    assert "user bob (self-release)" in str(pool.get("beta", "/v1/audit"))


# -- lists ---------------------------------------------------------------------------------


def test_lists_are_filtered_and_sorted_by_the_address(look):
    page = look()
    names = page.locator(".feature h2")
    page.get_by_role("link", name="Denied today").click()
    expect(names).to_have_text(["cad"])
    assert page.url.endswith("#/?show=denied")
    look("#/?sort=free")
    expect(names).to_have_text(["sim", "x%2Fy ?&#", "cad"])
    look("#/holders")
    for _ in range(2):
        press(page, "Seats")
    expect(page.locator("td.seats")).to_have_text(["5", "4", "3", "2"])
    assert page.url.endswith("#/holders?by=-seats")
    page.get_by_role("link", name="Silent").click()
    expect(page.get_by_text("No program is silent.")).to_be_visible()
    look("#/").get_by_role("link", name="Silent machines").click()
    expect(page.get_by_text("No program is silent.")).to_be_visible()


def test_the_clicked_row_stays_under_the_pointer(look):
    page = look("", viewport={"width": 1280, "height": 400})
    expect(page.get_by_role("region", name="Who has seats of cad")).to_be_visible()
    expect(page.locator(".codes").last).to_contain_text("12 seats")
    name = page.get_by_role("button", name="sim", exact=True)
    name.scroll_into_view_if_needed()
    before = name.bounding_box()["y"]
    name.click()
    expect(page.get_by_role("region", name="Who has seats of sim")).to_be_attached()
    assert name.bounding_box()["y"] == pytest.approx(before, abs=2)


def test_on_paper_there_are_bars_and_no_buttons(look):
    # The browser's time zone may be in another year than UTC, and the year may end meanwhile.
    years = "|".join(str((datetime.now(UTC) + timedelta(days)).year) for days in (-1, 1))
    page = look()
    expect(row(page, "cad")).to_be_visible()
    page.emulate_media(media="print")
    try:
        expect(page.locator("button:visible, input:visible")).to_have_count(0)
        expect(page.locator("header")).to_contain_text(re.compile(years))
        expect(page.locator(".bar s").first).to_have_css("print-color-adjust", "exact")
    finally:
        page.emulate_media(media="screen")


# -- an administrator's work ---------------------------------------------------------------


def test_all_seats_of_a_machine_are_taken_back_in_one_step(look, pool):
    for at, host in enumerate(["ws5", "ws5", "ws5", "ws55"]):
        client = {"user": f"max{at}", "host": host}
        assert pool.checkout(pool.names[at % 3], "sim", client=client).status == 201
    page = look()
    find(page, "ws5")
    press(page, "Take all back from ws5", "Take 3 seats back")
    expect(page.locator(".done")).to_contain_text("Took 3 seats back from ws5: 3 of sim.")
    (left,) = pool.holders("alpha", "?search=ws5")
    assert left["client"]["host"] == "ws55"

    press(page, "Take back from max3")
    assert pool.ask("alpha", "DELETE", f"/v1/authorizations/{left['id']}").status == 204
    press(page, "Take back")
    expect(page.locator(".done")).to_contain_text("max3 has given it back already.")


def test_a_policy_is_tried_before_it_counts_and_undone(look, pool):
    install_policy(pool, "- deny: sim\n  for: carl\n")
    before = pool.get("alpha", "/v1/policy")
    number = before["number"]
    page = look("#/policy")
    expect(headline(page)).to_have_text(f"Policy {number}")
    press(page, "Change")
    text, said = page.get_by_label("The text of the new policy"), page.locator(".difference")
    text.fill("number: [")
    expect(said.locator(".bad")).to_contain_text("line")
    text.fill(f"number: {number + 1}\nrules:\n- deny: cad\n  for: ann, carl\n")
    expect(said).to_contain_text("would refuse ann.")
    assert pool.get("alpha", "/v1/policy")["number"] == number
    press(page, f"Install policy {number + 1}")
    expect(page.locator(".policy")).to_contain_text("for: ann, carl")
    press(page, "Undo")
    expect(headline(page)).to_have_text(f"Policy {number + 2}")
    assert pool.get("alpha", "/v1/policy")["text"].split("\n")[1:] == before["text"].split("\n")[1:]


def test_a_line_of_trouble_leads_to_its_place(look, pool):
    add_code(pool, feature="constructor", count=2, expires=datetime.now(UTC).date() + timedelta(9))
    page = look()
    expect(row(page, "constructor")).to_contain_text("ends ")
    line = page.locator(".trouble li", has_text="constructor")
    expect(line).to_contain_text(re.compile(r"expires on \d+ [A-Z]"))
    line.get_by_role("button", name="Install or add").click()
    expect(page.get_by_label("A license file, or")).to_be_visible()
    press(page, "Cancel")
    press(page, "constructor")
    expect(row(page, "constructor")).to_contain_text("all seats are free")
    add_code(pool, feature="constructor", count=2, starts=datetime.now(UTC).date() + timedelta(10))
    expect(row(page, "constructor").locator(".notes")).not_to_contain_text("ends ")


@pytest.mark.parametrize(("feature", "seats", "gap"), [("a", 2, 0), ("b", 1, 0), ("c", 2, 1)])
def test_a_license_ends_in_45_days_unless_all_its_seats_are_renewed(
    look, pool, feature, seats, gap
):
    last = datetime.now(UTC).date() + timedelta(45)
    add_code(pool, feature=feature, count=2, expires=last)
    page = look()
    notes = row(page, feature).locator(".notes")
    expect(notes).to_contain_text("ends ")
    add_code(pool, feature=feature, count=seats, starts=last + timedelta(1 + gap))
    add_code(pool, feature=f"{feature}-later", count=1, expires=last)
    expect(row(page, f"{feature}-later").locator(".notes")).to_contain_text("ends ")
    expect(notes).to_have_text("" if (seats, gap) == (2, 0) else re.compile("ends "))
    press(page, feature)
    expect(row(page, feature).locator(".codes")).to_contain_text(re.compile(r"seats? from \d"))


def test_a_row_names_the_hour_of_its_end_in_the_west_and_its_name_can_be_copied(look, pool):
    add_code(pool, feature="westward", count=2, expires=datetime.now(UTC).date() + timedelta(9))
    page = look("#/?show=ends", timezone_id="America/Phoenix")
    expect(page.locator(".trouble")).to_contain_text("westward")
    expect(row(page, "westward").locator(".notes")).to_contain_text(" at 17:00")
    name = page.get_by_role("button", name="westward", exact=True)
    box = name.bounding_box()
    page.mouse.move(box["x"], box["y"] + box["height"] / 2)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"], box["y"] + box["height"] / 2, steps=5)
    page.mouse.up()
    assert page.evaluate("getSelection().toString()") == "westward"
    expect(name).to_have_attribute("aria-expanded", "false")


def test_the_log_says_each_change_in_words(look, pool):
    seat = pool.checkout("alpha", "sim", client={"user": "ivan", "host": "ws9"})
    taken = {"feature": "sim", "id": "lap3", "machine": ["id.3"]}
    assert pool.ask("alpha", "POST", "/v1/offline", taken).status == 201
    install_policy(pool, "- deny: sim\n  for: carl\n")
    changes = {
        "Took 1 seat of sim back from ivan@ws9": ("DELETE", f"authorizations/{seat['id']}"),
        "Wrote off the offline seats lap3 of sim": ("DELETE", "offline/lap3"),
        "Set the pool's name": ("PUT", "pool", {"shown_as": "Acme"}),
        "Made a token for uwe, who reads": (
            "POST",
            "administrators",
            {"name": "uwe", "role": "reads"},
        ),
        "Withdrew the token of uwe": ("DELETE", "administrators/uwe"),
        "Had beta reread its files": ("POST", "servers/beta/reload"),
    }
    for method, path, *body in changes.values():
        assert pool.ask("alpha", method, f"/v1/{path}", *body).status < 300, path
    expect(look().locator(".events")).to_contain_text("admin token had beta reread its files")
    log = look("#/log").get_by_role("region", name="The audit log")
    for said in (*changes, "Installed license file 1 with 3 codes", "Installed policy "):
        expect(log).to_contain_text(said)
    expect(log).not_to_contain_text(
        re.compile("(id|name|server|license|policy)=|sha256|[0-9a-f]{8}")
    )


def test_the_audit_log_is_described_from_its_fields_whatever_its_text(look, pool):
    assert pool.ask("alpha", "PUT", "/v1/pool", {"shown_as": "Acme, Inc"}).status == 200
    audit = pool.get("alpha", "/v1/audit").body
    last = audit["records"][-1]
    reworded = last | dict.fromkeys(("who", "what", "before", "after", "outcome"), "reworded")
    earlier_release = {name: value for name, value in last.items() if name != "change"}
    audit["records"] = [earlier_release | {"number": 0}, reworded]
    page = look("#/log", before=lambda p: p.route("**/v1/audit", lambda r: r.fulfill(json=audit)))
    new, old = (page.get_by_role("row").nth(at) for at in (1, 2))
    expect(new).to_contain_text(re.compile("admin token.*Set the pool's name.*as Acme, Inc.*done"))
    expect(new).not_to_contain_text("reworded")
    expect(old).to_contain_text(re.compile("Set pool shown_as=Acme, Inc.*as Acme, Inc.*done"))


def test_events_and_denials_are_described_from_their_fields_whatever_their_text(look, pool):
    (denial, *_) = wait_for(
        lambda: pool.get("alpha", "/v1/denials?feature=cad&user=eve")["events"], 30.0, "a denial"
    )
    earlier_release = {name: value for name, value in denial.items() if name != "summary"}
    earlier_release |= {"id": "alpha.1.9", "client": {"user": "olga"}, "text": "cad: too few"}
    denials = {"events": [denial | {"text": "reworded"}, earlier_release]}
    drain = {"action": "drain", "params": {"server": "beta", "on": "True"}}
    stream = ""
    for at, change in enumerate([{"action": "remove_authorization"}, drain]):
        event = {"id": f"alpha.1.{at}", "time": denial["time"], "server": "alpha"}
        event |= {"kind": "administration", "text": "reworded"}
        event["change"] = change | {"user": "erika", "effect": "done"}
        stream += f"data: {json.dumps(event)}\n\n"

    def reword(page):
        page.route("**/v1/denials*", lambda route: route.fulfill(json=denials))
        page.route(
            "**/v1/events*", lambda r: r.fulfill(body=stream, content_type="text/event-stream")
        )

    page = look("#/feature/cad", before=reword)
    expect(page.locator(".denied")).to_contain_text(denial["summary"])
    expect(page.locator(".denied")).to_contain_text("Reason: cad: too few.")
    expect(page.locator(".events")).to_contain_text("erika drained beta")
    expect(page.locator("main")).not_to_contain_text(re.compile("reworded|took back"))


def test_an_administrator_gets_a_token_and_the_log_has_the_name(look, pool):
    page = look("#/settings")
    press(page, "Add an administrator")
    page.get_by_label("Name", exact=True).fill("erika")
    press(page, "Make a token")
    token = page.get_by_label("The token of erika").input_value()
    own = look("#/", token=token)
    expect(own.locator("header")).to_contain_text("erika")
    press(own, "Drain gamma", "Drain")
    press(own, "Undo")
    expect(own.locator(".done")).to_contain_text("Undone.")
    own.get_by_role("link", name="Log", exact=True).click()
    expect(own.get_by_role("row").nth(1)).to_contain_text(re.compile("erika.*gamma"))
    press(page, "Remove erika", "Remove")
    expect(own.locator(".warning")).to_contain_text("Your token is no longer valid")


def test_guests_see_as_much_as_the_settings_allow(look, pool):
    settle(pool, contact="Erika, 4711")
    guest = look("#/feature/cad", token="")
    expect(guest.locator("form")).to_contain_text("If you have none, ask Erika, 4711.")
    page = look("#/settings")
    press(page, "Change what guests see")
    page.get_by_label("without names").check()
    press(page, "Save")
    expect(guest.get_by_role("region", name="Who has seats of cad")).to_be_visible()
    expect(guest.locator(".open")).to_contain_text("Erika, 4711")
    expect(guest.get_by_role("searchbox", name="Find a feature or server")).to_be_visible()
    expect(guest.locator(".denied")).to_contain_text("Somebody wanted 2 seats")
    expect(guest.locator("main")).not_to_contain_text(re.compile("ann|eve |not known"))
    settle(pool, public_names=True)
    guest.reload()
    expect(guest.get_by_role("button", name="Ask ann for the seat")).to_be_visible()
    expect(find(guest, "eve")).to_contain_text("eve was denied cad")
    settle(pool, public=False, public_names=False, contact="")


def test_a_denial_by_a_rule_is_in_plain_words_with_one_contact(look, pool):
    install_policy(pool, "- deny: sim\n  for: dora\n  say: ask the design office\n")
    settle(pool, contact="Erika, 4711")
    for _ in range(2):
        known = len(pool.get("alpha", "/v1/denials?user=dora")["events"])
        assert pool.checkout("alpha", "sim", client={"user": "dora"}).status == 403
        wait_for(
            lambda n=known: len(pool.get("alpha", "/v1/denials?user=dora")["events"]) > n,
            30.0,
            "it is a denial",
        )
    found = find(look(), "dora")
    expect(found.locator(".now")).to_have_text("That is still so.")
    expect(found.locator(".denied")).to_contain_text("and once before")
    expect(found.locator(".denied")).to_contain_text("“deny sim for dora”: ask the design office.")
    expect(found).not_to_contain_text(re.compile("`|Erika|licraft"))
    install_policy(pool, "- deny: sim\n  for: dora\n  say: not during the audit\n")
    expect(found.locator(".now")).to_contain_text("not during the audit. Ask Erika, 4711.")
    settle(pool, contact="")


def test_somebody_who_waits_is_told_the_place(look, pool):
    with ThreadPoolExecutor() as waiting:
        for at, user in enumerate(("nora", "otto"), 1):
            waiting.submit(
                pool.checkout, "gamma", "cad", wait=25, client={"id": user, "user": user}
            )
            wait_for(lambda at=at: pool.get("beta", "/v1/queue")["total"] == at, 20.0, "it waits")
        answer = find(look(), "otto").locator(".person")
        expect(answer).to_contain_text("otto is 2nd in the queue for cad")


def test_notices_are_seen_and_tested(look, pool):
    told, tell = pool.directory / "told", pool.directory / "tell"
    tell.write_text(f"#!/bin/sh\ncat >> '{told}'\n")
    tell.chmod(0o755)
    with (pool.directory / "beta.yaml").open("a") as config:
        config.write("\nnotify:\n  command: tell\n")
    pool.stop("beta")
    pool.start("beta")
    pool.wait_ready(within_s=60.0)
    page = look("#/settings", at="beta")
    press(page, "Send a test", "Send")
    expect(page.locator(".done")).to_contain_text("The test was sent by command to tell.")
    assert "test" in told.read_text().lower()


@pytest.mark.parametrize(
    "options", [{"color_scheme": "dark"}, {"viewport": PHONE}], ids=["dark", "phone"]
)
def test_axe_finds_no_serious_fault_in_any_view(look, pool, options):
    install_policy(pool, "- deny: sim\n  for: carl\n")
    page = look("#/", **options)
    views = {"?find=eve": ".now", "holders": "td", "log": "td", "settings": "code", "policy": "ol"}
    for view, part in views.items():
        page.goto(f"{pool.urls['alpha']}/#/{view}")
        expect(page.locator(f"main {part}").first).to_be_visible()
        assert serious_faults(page) == [], view
    press(page, "Change")
    expect(page.locator(".difference")).to_contain_text("1 rule")
    assert serious_faults(page) == []


def test_the_first_view_counts_silent_machines_and_leads_to_their_seats(look, pool):
    listed = pool.get("alpha", "/v1/authorizations").body
    silent = [one | {"last_heartbeat": stamp(-480)} for one in listed["authorizations"]]
    told = listed | {"authorizations": [one for one in silent if one["client"]["user"] == "bob"]}

    def with_silence(page):
        page.route(re.compile(r"authorizations\?.*silent=450"), lambda to: to.fulfill(json=told))

    page = look(before=with_silence)
    page.get_by_role("link", name="Silent machines: 1").click()
    expect(page.get_by_role("row").last).to_contain_text("silent for 8 min, free in ")
    press(page, "Take all back from ws1")
    expect(page.get_by_role("dialog")).to_contain_text("Take 4 seats back")
