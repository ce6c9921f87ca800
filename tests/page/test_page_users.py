"""The web UI for users (search, wait estimates, release requests) and for administrators."""

import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from support.real.processes import wait_for

from licraft.licensing.codes import make_code
from licraft.offline.ticket import parse_ticket
from page.browser import missing
from page.errors import NO_TOKEN, OUTAGE
from page.helpers import (
    SEARCH_LABEL,
    XSS_NAME,
    accessibility_problems,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

PHONE = {"width": 360, "height": 740}


def search_for(page, text):
    """Type into the search box and return the results region."""
    # Text typed behind a modal dialog is lost, and a dialog stays open until its change is saved.
    expect(page.get_by_role("dialog")).to_have_count(0)
    page.get_by_role("searchbox", name=SEARCH_LABEL).fill(text)
    return page.get_by_role("region", name="Search results")


def update_settings(pool, **settings):
    """Update the pool's settings."""
    assert pool.ask("alpha", "PUT", "/v1/pool", settings).status == 200


def install_policy(pool, rules):
    number = pool.get("alpha", "/v1/policy")["number"] + 1
    text = f"number: {number}\nrules:\n{rules}"
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": text}).status == 200


def add_code(pool, **fields):
    code = make_code(pool.vendor, **fields)
    assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200


# -- search -------------------------------------------------------------------------------


def test_a_denied_user_sees_the_reason_and_the_contact(open_ui, pool):
    page = open_ui("#/settings")
    click_buttons(page, "Edit contact")
    page.get_by_role("dialog").get_by_role("textbox").fill(f"{XSS_NAME} it@example.com, 4711")
    click_buttons(page, "Save")
    answer = search_for(page, "Eve").locator(".person")
    expect(answer).to_contain_text(re.compile(r"eve was denied cad at [\d:]+: .*12 of 12 seats"))
    expect(answer).to_contain_text(f"who has a seat, or contact {XSS_NAME} it@example.com, 4711")
    expect(answer).to_contain_text("eve has 2 seats: 2 of sim.")
    mail = answer.get_by_role("link", name="it@example.com")
    expect(mail).to_have_attribute("href", "mailto:it@example.com")
    click_buttons(page, "Undo")
    expect(answer).not_to_contain_text("it@example.com")
    assert page.evaluate("window.hit") is None


def test_an_excluded_user_is_not_confused_with_a_similar_name(open_ui, pool):
    install_policy(pool, "- deny: sim\n  for: an\n  say: ask the design office\n")
    page = open_ui()
    found = search_for(page, "an")
    expect(found).to_contain_text("recent denials for user “an”")
    found.get_by_role("combobox").select_option("sim")
    expect(found.locator(".now")).to_contain_text(re.compile("Not available.* an .*design office"))
    found.get_by_role("combobox").select_option("x%2Fy ?&#")
    expect(found.locator(".now")).to_have_text("A seat is free now. You can start the application.")
    found.get_by_role("link", name="Line 4").click()
    expect(page.locator(".marked")).to_contain_text(["deny: sim", "for: an", "say: ask"])


def test_requests_far_back_in_a_long_queue_can_be_found(open_ui, pool):
    queue = [
        {"place": at, "id": f"c{at}", "feature": "cad", "count": 1, "server": "beta"}
        | {"client": {"user": f"user{at}", "host": "ws"}, "since": f"{datetime.now(UTC):%FT%TZ}"}
        for at in range(1, 15)
    ]
    response = {"waiting": queue, "total": 14, "usual": {"cad": 360}, "silent": []}
    page = open_ui("#/feature/cad")
    page.route("**/v1/queue*", lambda route: route.fulfill(json=response))
    expect(page.locator(".wanting")).to_contain_text("6 of 14")
    click_buttons(page, "Show all")
    expect(page.get_by_role("button", name="Move to front: user14")).to_be_visible()
    answer = search_for(page, "user12").locator(".person")
    expect(answer).to_contain_text("user12 is 12th in the queue for cad")
    expect(answer).to_contain_text("The typical recent wait is 6 min.")
    queue[0]["since"] = f"{datetime.now(UTC) - timedelta(hours=1):%FT%TZ}"
    expect(open_ui("#/feature/cad").locator(".wanting")).to_contain_text("The wait is longer")
    search_for(page, "user12")
    expect(answer).to_contain_text("longer than the usual 6 min, and there are not enough")
    page.unroute("**/v1/queue*")


def timestamp(seconds=0):
    """Return the API timestamp for `seconds` from now."""
    return f"{datetime.now(UTC) + timedelta(seconds=seconds):%FT%TZ}"


@pytest.mark.parametrize("part", [slice(1, 3), slice(None)], ids=["two", "all"])
def test_the_wait_is_estimated_from_the_available_data(open_ui, part):
    item = {"feature": "cad", "count": 1, "server": "beta", "since": timestamp(-3600)}
    waiting = [item | {"place": at, "id": f"c{at}", "client": {"user": f"w{at}"}} for at in (1, 2)]
    held = [
        item
        | {
            "id": f"h{at}",
            "client": {},
            "granted_at": timestamp(-age),
            "last_heartbeat": timestamp(),
        }
        for at, age in enumerate((3000, 1800))
    ]
    away = item | {"id": "lap", "count": 2, "client": {}, "until": timestamp(7200)}
    job = {"id": "7", "state": "booked", "client": {}, "until": timestamp(3 * 3600)}
    job["features"] = [{"name": "cad", "count": 3, "used": 1}]
    silent = [holder | {"last_heartbeat": timestamp(-480)} for holder in held]
    cases = [
        ({}, r"Not enough recent checkins to estimate the wait\. Ask a colleague who has a seat"),
        ({"pace": 300, "held": [3600] * 3}, "about 10 min. The estimate is based on the queue's"),
        (
            {"held": [60, 3600, 3600, 3600]},
            r"about (2\d|30) min. The estimate is based on recent checkout durations",
        ),
        ({"held": [60, 60, 60, 3600]}, "Not enough recent checkins"),
        ({"seats": [away]}, "free in about 2 h. This holds unless offline seats are renewed"),
        ({"seats": [away], "pace": 300}, "about 10 min. The estimate is based on"),
        ({"bookings": [job]}, "free in about 3 h. This holds unless a booking is extended"),
        ({"authorizations": silent, "pace": 300}, "about 2 min. This holds unless an unresponsive"),
    ]
    nothing = {"waiting": waiting, "total": 2, "usual": {}, "silent": [], "seats": []}
    nothing |= {"bookings": [], "authorizations": held, "as_of": {"beta": timestamp()}}
    response = dict(nothing)
    paths = re.compile(r"/v1/(queue|offline|bookings|authorizations\?.*feature=)")
    page = open_ui(
        "#/log", before=lambda page: page.route(paths, lambda route: route.fulfill(json=response))
    )
    for known, message in cases[part]:
        response = nothing | known
        expect(search_for(page, "w2").locator(".person")).to_contain_text(re.compile(message))
        expect(search_for(page, "")).to_have_count(0)
    response = nothing | {"pace": 300}
    click_buttons(page, "cad")
    expect(page.locator(".waits p")).to_have_text(
        [f"Estimated wait: about {n} min" for n in (5, 10)]
    )


def test_clearing_the_search_opens_the_feature_again(open_ui):
    page = open_ui("", viewport={"width": 1280, "height": 720})
    held = page.get_by_role("region", name="Holders of cad")
    expect(held).to_be_visible()
    search_for(page, "eve")
    expect(held).to_have_count(0)
    search_for(page, "")
    expect(held).to_be_visible()


def test_search_finds_offline_hosts_and_servers(open_ui, pool):
    client = {"user": "greta", "host": "lap9"}
    taken = {"feature": "sim", "id": "lap9", "machine": ["id.1"], "client": client}
    ticket = parse_ticket(pool.ask("beta", "POST", "/v1/offline", taken)["ticket"])[0]
    renewal = {"key": ticket.key, "machine": ticket.machine, "seconds": 40 * 86_400}
    assert pool.ask("beta", "POST", "/v1/offline/lap9/renewal", renewal).status == 200
    page = open_ui()
    found = search_for(page, "lap9")
    expect(found).to_contain_text("Shorter than requested: ")
    expect(found).to_contain_text("lap9 has 1 seat offline: 1 of sim.")
    expect(found.get_by_role("button", name="Write off the offline seats of greta")).to_be_visible()
    expect(search_for(page, "gam").get_by_role("button", name="Drain gamma")).to_be_visible()


def test_a_release_request_is_shown_to_the_holder(open_ui, pool):
    page = open_ui("#/?find=eve", token=pool.client)
    page.get_by_role("link", name="a colleague who has a seat").click()
    click_buttons(page, "Ask bob to release the seat")
    expect(page.get_by_label("Your name")).to_have_value("eve")
    page.get_by_label("Your name").fill("yuri")
    page.get_by_label("Message").fill(XSS_NAME)
    click_buttons(page, "Send request")
    expect(page.locator(".done")).to_contain_text("Asked bob to release a seat of cad")
    asks = open_ui("#/?find=bob").locator(".asks")
    expect(asks).to_contain_text("yuri asked bob on ws1 to release a seat of cad")
    expect(asks).to_contain_text(XSS_NAME)
    assert len(pool.holders("alpha", "?user=bob")) == 1


@pytest.mark.browser_errors("403 POST /v1/releases/.*")
def test_a_user_releases_their_own_seat_where_the_policy_allows_it(open_ui, pool):
    install_policy(pool, "- self_release: cad\n  for: bob\n")
    page = open_ui("#/?find=bob", token=pool.client)
    page.get_by_role("button", name=re.compile("^Release .* of cad on ws1")).click()
    page.get_by_label("Your user name").fill("yuri")
    click_buttons(page, "Release")
    expect(page.get_by_role("dialog")).to_contain_text("belongs to bob, not yuri")
    page.get_by_label("Your user name").fill("bob")
    click_buttons(page, "Release")
    expect(page.locator(".done")).to_contain_text("The seat is free after the next heartbeat")
    assert "user bob (self-release)" in str(pool.get("beta", "/v1/audit"))


# -- lists --------------------------------------------------------------------------------


def test_lists_are_filtered_and_sorted_by_the_url(open_ui):
    page = open_ui()
    names = page.locator(".feature h2")
    page.get_by_role("link", name="Denied today").click()
    expect(names).to_have_text(["cad"])
    assert page.url.endswith("#/?show=denied")
    open_ui("#/?sort=free")
    expect(names).to_have_text(["sim", "x%2Fy ?&#", "cad"])
    open_ui("#/holders")
    for _ in range(2):
        click_buttons(page, "Seats")
    expect(page.locator("td.seats")).to_have_text(["5", "4", "3", "2"])
    assert page.url.endswith("#/holders?by=-seats")
    page.get_by_role("link", name="Unresponsive").click()
    expect(page.get_by_text("No unresponsive clients.")).to_be_visible()
    open_ui("#/").get_by_role("link", name="Unresponsive hosts").click()
    expect(page.get_by_text("No unresponsive clients.")).to_be_visible()


def test_the_clicked_row_stays_under_the_pointer(open_ui):
    page = open_ui("", viewport={"width": 1280, "height": 400})
    expect(page.get_by_role("region", name="Holders of cad")).to_be_visible()
    expect(page.locator(".codes").last).to_contain_text("12 seats")
    name = page.get_by_role("button", name="sim", exact=True)
    name.scroll_into_view_if_needed()
    before = name.bounding_box()["y"]
    name.click()
    expect(page.get_by_role("region", name="Holders of sim")).to_be_attached()
    assert name.bounding_box()["y"] == pytest.approx(before, abs=2)


def test_the_print_layout_has_bars_and_no_buttons(open_ui):
    # The browser's time zone may be in another year than UTC, and the year may end meanwhile.
    years = "|".join(str((datetime.now(UTC) + timedelta(days)).year) for days in (-1, 1))
    page = open_ui()
    expect(feature_row(page, "cad")).to_be_visible()
    page.emulate_media(media="print")
    try:
        expect(page.locator("button:visible, input:visible")).to_have_count(0)
        expect(page.locator("header")).to_contain_text(re.compile(years))
        expect(page.locator(".bar s").first).to_have_css("print-color-adjust", "exact")
    finally:
        page.emulate_media(media="screen")


# -- administration -----------------------------------------------------------------------


@pytest.mark.browser_errors("412 POST /v1/changes/revoke")
def test_all_seats_of_a_host_are_revoked_in_one_step(open_ui, pool):
    for at, host in enumerate(["ws5", "ws5", "ws5", "ws55"]):
        client = {"user": f"max{at}", "host": host}
        pool.grant(pool.names[at % 3], "sim", client=client)
    page = open_ui()
    search_for(page, "ws5")
    click_buttons(page, "Revoke all seats of ws5", "Revoke")
    expect(page.locator(".done")).to_contain_text("Revoked 3 of 3 checkouts.")
    (left,) = pool.holders("alpha", "?search=ws5")
    assert left["client"]["host"] == "ws55"

    click_buttons(page, "Revoke the checkout of max3")
    expect(page.get_by_role("dialog")).to_contain_text("max3@ws55")
    assert pool.ask("alpha", "DELETE", f"/v1/authorizations/{left['id']}").status == 204
    click_buttons(page, "Revoke")
    expect(page.get_by_role("alert")).to_contain_text("this checkout has ended")
    expect(page.locator("dialog button")).to_have_text(["Cancel"])
    click_buttons(page, "Cancel")


@pytest.mark.browser_errors("400 POST /v1/policy/preview")
def test_a_policy_is_previewed_installed_and_undone(open_ui, pool):
    install_policy(pool, "- deny: sim\n  for: carl\n")
    before = pool.get("alpha", "/v1/policy")
    number = before["number"]
    page = open_ui("#/policy")
    expect(headline(page)).to_have_text(f"Policy {number}")
    click_buttons(page, "Edit")
    text, message = page.get_by_label("New policy"), page.locator(".difference")
    text.fill("number: [")
    expect(message.locator(".bad")).to_contain_text("line")
    effect = {"line": 3, "rule": "idle cad for everyone: 1h", "refused": ["ann"]}
    preview = {"number": number + 1, "doubts": [], "missing": [], "rules": [effect]}
    page.route("**/v1/policy/preview", lambda route: route.fulfill(json=preview), times=1)
    text.fill("idle")
    expect(message).to_contain_text(re.compile("end the checkouts of ann.*Other current holders"))
    text.fill(f"number: {number + 1}\nrules:\n- deny: cad\n  for: ann, carl\n")
    expect(message).to_contain_text("would deny ann.")
    assert pool.get("alpha", "/v1/policy")["number"] == number
    click_buttons(page, f"Install policy {number + 1}")
    expect(page.locator(".policy")).to_contain_text("for: ann, carl")
    click_buttons(page, "Undo")
    expect(headline(page)).to_have_text(f"Policy {number + 2}")
    assert pool.get("alpha", "/v1/policy")["text"].split("\n")[1:] == before["text"].split("\n")[1:]


def test_a_license_expiry_alert_opens_the_license_dialog(open_ui, pool):
    add_code(pool, feature="constructor", count=2, expires=datetime.now(UTC).date() + timedelta(9))
    page = open_ui()
    expect(feature_row(page, "constructor")).to_contain_text("expires ")
    line = page.locator(".trouble li", has_text="constructor")
    expect(line).to_contain_text(re.compile(r"expires on \d+ [A-Z]"))
    line.get_by_role("button", name="Install license").click()
    expect(page.get_by_label("Paste a license file")).to_be_visible()
    click_buttons(page, "Cancel")
    click_buttons(page, "constructor")
    expect(feature_row(page, "constructor")).to_contain_text("all seats are free")
    add_code(pool, feature="constructor", count=2, starts=datetime.now(UTC).date() + timedelta(10))
    expect(feature_row(page, "constructor").locator(".notes")).not_to_contain_text("expires ")


@pytest.mark.parametrize(("feature", "seats", "gap"), [("a", 2, 0), ("b", 1, 0), ("c", 2, 1)])
def test_the_expiry_note_is_shown_unless_all_seats_are_renewed(open_ui, pool, feature, seats, gap):
    last = datetime.now(UTC).date() + timedelta(45)
    add_code(pool, feature=feature, count=2, expires=last)
    page = open_ui()
    notes = feature_row(page, feature).locator(".notes")
    expect(notes).to_contain_text("expires ")
    add_code(pool, feature=feature, count=seats, starts=last + timedelta(1 + gap))
    add_code(pool, feature=f"{feature}-later", count=1, expires=last)
    expect(feature_row(page, f"{feature}-later").locator(".notes")).to_contain_text("expires ")
    expect(notes).to_have_text("" if (seats, gap) == (2, 0) else re.compile("expires "))
    click_buttons(page, feature)
    expect(feature_row(page, feature).locator(".codes")).to_contain_text(
        re.compile(r"seats? from \d")
    )


def test_a_row_shows_the_expiry_hour_west_of_utc_and_its_name_is_selectable(open_ui, pool):
    add_code(pool, feature="westward", count=2, expires=datetime.now(UTC).date() + timedelta(9))
    page = open_ui("#/?show=ends", timezone_id="America/Phoenix")
    expect(page.locator(".trouble")).to_contain_text("westward")
    expect(feature_row(page, "westward").locator(".notes")).to_contain_text(" at 17:00")
    name = page.get_by_role("button", name="westward", exact=True)
    for _ in range(10):  # A live update can move the row from under the pointer.
        box = name.bounding_box()
        page.evaluate("getSelection().removeAllRanges()")
        page.mouse.move(box["x"], box["y"] + box["height"] / 2)
        page.mouse.down()
        page.mouse.move(box["x"] + box["width"], box["y"] + box["height"] / 2, steps=5)
        page.mouse.up()
        if name.bounding_box() == box:
            break
    assert page.evaluate("getSelection().toString()") == "westward"
    expect(name).to_have_attribute("aria-expanded", "false")


def test_the_audit_log_describes_each_change(open_ui, pool):
    seat = pool.grant("alpha", "sim", client={"user": "ivan", "host": "ws9"})
    taken = {"feature": "sim", "id": "lap3", "machine": ["id.3"]}
    assert pool.ask("alpha", "POST", "/v1/offline", taken).status == 201
    install_policy(pool, "- deny: sim\n  for: carl\n")
    changes = {
        "Revoked 1 seat of sim from ivan@ws9": ("DELETE", f"authorizations/{seat['id']}"),
        "Wrote off the offline seats lap3 of sim": ("DELETE", "offline/lap3"),
        "Set the pool's name": ("PUT", "pool", {"shown_as": "Acme"}),
        "Created a token for uwe (read-only)": (
            "POST",
            "administrators",
            {"name": "uwe", "role": "reads"},
        ),
        "Revoked the token of uwe": ("DELETE", "administrators/uwe"),
        "Distributed sim: alpha 20, beta 10": (
            "PUT",
            "features/sim/distribution",
            {"distribution": {"alpha": 20, "beta": 10}},
        ),
        "Reloaded the files of beta": ("POST", "servers/beta/reload"),
    }
    for method, path, *body in changes.values():
        assert pool.ask("alpha", method, f"/v1/{path}", *body).status < 300, path
    expect(open_ui().locator(".events")).to_contain_text("admin token reloaded the files of beta")
    log = open_ui("#/log").get_by_role("region", name="Audit log")
    for message in (*changes, "Installed license file 1 with 3 codes", "Installed policy "):
        expect(log).to_contain_text(message)
    expect(log).not_to_contain_text(
        re.compile("(id|name|server|license|policy)=|sha256|[0-9a-f]{8}|alpha:|\\^")
    )


def test_the_audit_log_shows_an_older_servers_records_as_stored(open_ui, pool):
    assert pool.ask("alpha", "PUT", "/v1/pool", {"shown_as": "Acme, Inc"}).status == 200
    audit = pool.get("alpha", "/v1/audit").body
    last = audit["records"][-1]
    earlier_release = {name: value for name, value in last.items() if name != "text"}
    audit["records"] = [earlier_release | {"number": 0}, last]
    page = open_ui(
        "#/log", before=lambda p: p.route("**/v1/audit", lambda r: r.fulfill(json=audit))
    )
    new, old = (page.get_by_role("row").nth(at) for at in (1, 2))
    expect(new).to_contain_text(re.compile("admin token.*Set the pool's name.*as Acme, Inc.*done"))
    expect(old).to_contain_text(re.compile("Set pool shown_as=Acme, Inc.*as Acme, Inc.*done"))


def test_denials_are_described_from_their_fields_not_their_text(open_ui, pool):
    (denial, *_) = wait_for(
        lambda: pool.get("alpha", "/v1/denials?feature=cad&user=eve")["events"], 30.0, "a denial"
    )
    earlier_release = {name: value for name, value in denial.items() if name != "summary"}
    earlier_release |= {"id": "alpha.1.9", "client": {"user": "olga"}, "text": "cad: too few"}
    denials = {"events": [denial | {"text": "reworded"}, earlier_release]}
    page = open_ui(
        "#/feature/cad",
        before=lambda p: p.route("**/v1/denials*", lambda r: r.fulfill(json=denials)),
    )
    expect(page.locator(".denied")).to_contain_text(denial["summary"])
    expect(page.locator(".denied")).to_contain_text("Reason: cad: too few.")
    expect(page.locator("main")).not_to_contain_text("reworded")


@pytest.mark.browser_errors(NO_TOKEN)
def test_a_personal_token_is_created_audited_and_revoked(open_ui, pool):
    page = open_ui("#/settings")
    click_buttons(page, "Add an administrator")
    page.get_by_label("Name", exact=True).fill("erika")
    click_buttons(page, "Create token")
    token = page.get_by_label("Token for erika").input_value()
    own = open_ui("#/", token=token)
    expect(own.locator("header")).to_contain_text("erika")
    click_buttons(own, "Drain gamma", "Drain")
    click_buttons(own, "Undo")
    expect(own.locator(".done")).to_contain_text("Change undone.")
    own.get_by_role("link", name="Audit log", exact=True).click()
    expect(own.get_by_role("row").nth(1)).to_contain_text(re.compile("erika.*gamma"))
    click_buttons(page, "Remove erika", "Remove")
    expect(own.locator(".warning")).to_contain_text("Your token is no longer valid")


@pytest.mark.browser_errors(NO_TOKEN)
def test_guests_see_as_much_as_the_settings_allow(open_ui, pool):
    update_settings(pool, contact="Erika, 4711")
    guest = open_ui("#/feature/cad", token="")
    expect(guest.locator("form")).to_contain_text("a token, contact Erika, 4711.")
    page = open_ui("#/settings")
    expect(page.locator("main")).to_contain_text("Visitors without a token see only the contact.")
    expect(page.locator("main")).not_to_contain_text("has no access tokens")
    click_buttons(page, "Edit guest access")
    page.get_by_label("without names").check()
    click_buttons(page, "Save")
    expect(guest.get_by_role("region", name="Holders of cad")).to_be_visible()
    expect(guest.locator(".open")).to_contain_text("Erika, 4711")
    expect(guest.get_by_role("searchbox", name="Search features and servers")).to_be_visible()
    expect(guest.locator(".denied")).to_contain_text("Someone requested 2 seats")
    expect(guest.locator("main")).not_to_contain_text(re.compile("ann|eve |Could not load"))
    update_settings(pool, public_names=True)
    guest.reload()
    expect(guest.get_by_role("button", name="Ask ann to release the seat")).to_be_visible()
    expect(search_for(guest, "eve")).to_contain_text("eve was denied cad")
    update_settings(pool, public=False, public_names=False, contact="")


def test_a_denial_by_a_rule_is_shown_without_markup_and_with_one_contact(open_ui, pool):
    install_policy(pool, "- deny: sim\n  for: dora\n  say: ask the design office\n")
    update_settings(pool, contact="Erika, 4711")
    for _ in range(2):
        known = len(pool.get("alpha", "/v1/denials?user=dora")["events"])
        assert pool.checkout("alpha", "sim", client={"user": "dora"}).status == 403
        wait_for(
            lambda n=known: len(pool.get("alpha", "/v1/denials?user=dora")["events"]) > n,
            30.0,
            "it is a denial",
        )
    found = search_for(open_ui(), "dora")
    expect(found.locator(".now")).to_have_text("This still applies.")
    expect(found.locator(".denied")).to_contain_text("(1 earlier attempt)")
    expect(found.locator(".denied")).to_contain_text("“deny sim for dora”: ask the design office.")
    expect(found).not_to_contain_text(re.compile("`|Erika|licraft"))
    install_policy(pool, "- deny: sim\n  for: dora\n  say: not during the audit\n")
    expect(found.locator(".now")).to_contain_text("not during the audit. Contact Erika, 4711.")
    update_settings(pool, contact="")


def test_a_waiting_user_sees_their_queue_position(open_ui, pool):
    with ThreadPoolExecutor() as waiting:
        for at, user in enumerate(("nora", "otto"), 1):
            waiting.submit(
                pool.checkout, "gamma", "cad", wait=25, client={"id": user, "user": user}
            )
            wait_for(lambda at=at: pool.get("beta", "/v1/queue")["total"] == at, 20.0, "it waits")
        answer = search_for(open_ui(), "otto").locator(".person")
        expect(answer).to_contain_text("otto is 2nd in the queue for cad")


@pytest.mark.browser_errors(OUTAGE)
def test_a_test_notification_is_sent(open_ui, pool):
    response, script = pool.directory / "told", pool.directory / "tell"
    script.write_text(f"#!/bin/sh\ncat >> '{response}'\n")
    script.chmod(0o755)
    with (pool.directory / "beta.yaml").open("a") as config:
        config.write("\nnotify:\n  command: tell\n")
    pool.stop("beta")
    pool.start("beta")
    pool.wait_ready(within_s=60.0)
    page = open_ui("#/settings", at="beta")
    click_buttons(page, "Send a test", "Send")
    expect(page.locator(".done")).to_contain_text("The test was sent by command to tell.")
    assert "test" in response.read_text().lower()


@pytest.mark.parametrize(
    "options", [{"color_scheme": "dark"}, {"viewport": PHONE}], ids=["dark", "phone"]
)
def test_axe_finds_no_serious_violation_in_any_view(open_ui, pool, options):
    install_policy(pool, "- deny: sim\n  for: carl\n")
    page = open_ui("#/", **options)
    views = {"?find=eve": ".now", "holders": "td", "log": "td", "settings": "code", "policy": "ol"}
    for view, part in views.items():
        page.goto(f"{pool.urls['alpha']}/#/{view}")
        expect(page.locator(f"main {part}").first).to_be_visible()
        assert accessibility_problems(page) == [], view
    click_buttons(page, "Edit")
    expect(page.locator(".difference")).to_contain_text("1 rule")
    assert accessibility_problems(page) == []


def test_the_overview_counts_unresponsive_hosts_and_links_to_their_seats(open_ui, pool):
    listed = pool.get("alpha", "/v1/authorizations").body
    silent = [item | {"last_heartbeat": timestamp(-480)} for item in listed["authorizations"]]
    response = listed | {
        "authorizations": [item for item in silent if item["client"]["user"] == "bob"]
    }

    def stub_unresponsive_holders(page):
        page.route(
            re.compile(r"authorizations\?.*silent=450"), lambda to: to.fulfill(json=response)
        )

    page = open_ui(before=stub_unresponsive_holders)
    page.get_by_role("link", name="Unresponsive hosts: 1").click()
    expect(page.get_by_role("row").last).to_contain_text("no heartbeat for 8 min, expires in ")
    click_buttons(page, "Revoke all seats of ws1")
    expect(page.get_by_role("dialog")).to_contain_text("This revokes 4 seats of cad.")
