"""Every change in the web UI, crossed with a colleague's change on another server.

The colleague acts between the preview and the confirmation, or between a change and its Undo.
"""

import json
import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest
from support.real.processes import ServerPool, wait_for

from licraft.licensing.codes import make_code
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = [pytest.mark.gate, pytest.mark.browser_errors("412 .*")]

NUMBERS = count(1)


class Colleague:
    """An administrator named bob, who works on beta. The page is served by alpha."""

    def __init__(self, pool):
        self.pool = pool
        created = pool.ask(
            "beta", "POST", "/v1/administrators", {"name": "bob", "role": "administers"}
        )
        self.token = created["token"]

    def send(self, call, body=None):
        answer = self.pool.ask("beta", *call.split(), body, token=self.token)
        assert answer.status < 300, answer
        return answer.body

    def read(self, path):
        """Return alpha's view, once it has caught up."""
        index = self.pool.get("beta", "/v1/pool")["applied_index"]
        self.pool.get("alpha", f"/v1/pool?index={index}")
        return self.pool.get("alpha", path).body

    def set(self, **settings):
        self.send("PUT /v1/pool", settings)

    def deny(self, user):
        number = self.read("/v1/policy")["number"] + 1
        text = f"number: {number}\nrules:\n- deny: sim\n  for: {user}\n"
        self.send("PUT /v1/policy", {"text": text, "anyway": True})

    def add_code(self):
        self.send("POST /v1/license/codes", {"code": self.make_code()})

    def make_code(self):
        return make_code(self.pool.vendor, feature=f"extra{next(NUMBERS)}", count=1)

    def distribute(self, seats):
        self.send("PUT /v1/features/cad/distribution", {"distribution": {"alpha": seats}})

    def cap(self, seats):
        self.send("PUT /v1/sites/oslo/limits", {"defaults": {"cap": seats}})

    def renew(self, path, body):
        """Replace a site or an administrator with another of the same name."""
        self.pool.ask("beta", "DELETE", path)
        self.send(f"POST {path.removesuffix('/' + body.get('name', '?'))}", body)


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    with closing(ServerPool(tmp_path_factory.mktemp("conflicts") / "pool", lease_s=2.0)) as pool:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 12, "sim": 30})
        yield pool


@pytest.fixture(scope="module")
def bob(pool):
    return Colleague(pool)


@dataclass
class Change:
    """`prepare` resets the subject, and `enter` gets a dialog as far as its button `submit`."""

    subject: str
    view: str
    prepare: Callable[[Colleague], object]
    enter: Callable[[Any, Colleague], object]
    submit: str
    interfere: Callable[[Colleague], object]
    read: Callable[[Colleague], object]
    has_undo: bool = False


def fill(button, label, text):
    def enter(page, bob):
        click_buttons(page, button)
        page.get_by_role("dialog").get_by_label(label).fill(text(bob) if callable(text) else text)

    return enter


def tick(button, label):
    def enter(page, _):
        click_buttons(page, button)
        page.get_by_role("dialog").get_by_label(label).click()

    return enter


def click(*buttons):
    return lambda page, _: click_buttons(page, *buttons)


def open_previous_policy(page, _):
    page.locator(".license-history a").nth(1).click()
    click_buttons(page, "Roll back")


def choose_export(page, bob):
    parts = {name: bob.read(f"/v1/{name}") for name in ("license", "policy", "saved")}
    export = parts | {name: parts[name]["text"] for name in ("license", "policy")}
    bob.set(contact="After the export")
    bob.deny("after")
    bob.read("/v1/pool")
    click_buttons(page, "Import")
    file = {"name": "a.json", "mimeType": "text/plain", "buffer": json.dumps(export).encode()}
    page.get_by_label("File exported").set_input_files(file)


def read_settings(*names):
    return lambda bob: [bob.read("/v1/pool")[name] for name in names]


def read_policy(bob):
    return bob.read("/v1/policy")["text"].partition("\n")[2]


def read_license(bob):
    return sorted(code["feature"] for code in bob.read("/v1/license")["codes"])


def read_site(bob):
    site = bob.read("/v1/sites/oslo")
    return site.get("state"), site.get("defaults")


def next_policy(bob):
    return f"number: {bob.read('/v1/policy')['number'] + 5}\nrules:\n- deny: cad\n  for: mine\n"


def renew_site(bob):
    bob.renew("/v1/sites/oslo", {})


def renew_carl(bob):
    bob.renew("/v1/administrators/carl", {"name": "carl", "role": "reads"})


CHANGES = {
    "contact": Change(
        "the contact for the pool",
        "#/settings",
        lambda bob: bob.set(contact="Desk"),
        fill("Edit contact", "Name, with", "Mine"),
        "Save",
        lambda bob: bob.set(contact="Bob"),
        read_settings("contact"),
        has_undo=True,
    ),
    "policy": Change(
        "the policy",
        "#/policy",
        lambda bob: bob.deny("first"),
        fill("Edit", "New policy", next_policy),
        "Install policy",
        lambda bob: bob.deny("theirs"),
        read_policy,
        has_undo=True,
    ),
    "license rollback": Change(
        "the license",
        "#/license",
        Colleague.add_code,
        click("Roll back"),
        "Roll back to file",
        Colleague.add_code,
        read_license,
    ),
    "license code": Change(
        "the license",
        "#/license",
        id,
        fill("Install license", "Paste a license", Colleague.make_code),
        "Add 1 code",
        Colleague.add_code,
        read_license,
    ),
    "policy rollback": Change(
        "the policy",
        "#/policy",
        lambda bob: [bob.deny(user) for user in ("first", "second")],
        open_previous_policy,
        "Roll back to policy",
        lambda bob: bob.deny("theirs"),
        read_policy,
    ),
    "import": Change(
        "the contact for the pool",
        "#/settings",
        lambda bob: (bob.set(contact="Desk"), bob.deny("first")),
        choose_export,
        "Import",
        lambda bob: bob.set(contact="Bob"),
        lambda bob: (read_policy(bob), read_settings("contact")(bob)),
    ),
    "guest access": Change(
        "guest access",
        "#/settings",
        lambda bob: bob.set(public=False, public_names=False),
        tick("Edit guest access", "with names"),
        "Save",
        lambda bob: bob.set(public=True, public_names=False),
        read_settings("public", "public_names"),
        has_undo=True,
    ),
    "recipients": Change(
        "the email recipients",
        "#/settings",
        lambda bob: bob.set(mail_to=[]),
        fill("Edit notifications", "Additional email", "mine@example.com"),
        "Save",
        lambda bob: bob.set(mail_to=["bob@example.com"]),
        lambda bob: bob.read("/v1/notices")["mail_to"],
        has_undo=True,
    ),
    "priority": Change(
        "the leader priority",
        "#/servers",
        lambda bob: bob.send("PUT /v1/priority", {"servers": ["alpha", "beta"]}),
        click("Edit leader priority", "Move gamma up"),
        "Save",
        lambda bob: bob.send("PUT /v1/priority", {"servers": ["beta", "alpha"]}),
        read_settings("leader_priority"),
        has_undo=True,
    ),
    "distribution": Change(
        "the distribution of cad",
        "#/feature/cad",
        lambda bob: bob.distribute(1),
        fill("Edit distribution", "alpha", "2"),
        "Save",
        lambda bob: bob.distribute(3),
        lambda bob: bob.read("/v1/features/cad")["servers"]["alpha"]["target"],
        has_undo=True,
    ),
    "threshold": Change(
        "the borrowing limits of cad",
        "#/feature/cad",
        lambda bob: bob.send("PUT /v1/features/cad/borrowing", {"threshold": 0.5}),
        fill("Edit distribution", "Borrowing threshold", "60"),
        "Save",
        lambda bob: bob.send("PUT /v1/features/cad/borrowing", {"threshold": 0.7}),
        lambda bob: bob.read("/v1/features/cad")["borrowing"]["threshold"],
        has_undo=True,
    ),
    "site cap": Change(
        "the limits of the site oslo",
        "#/sites?of=oslo",
        renew_site,
        fill("Edit limits", "Cap", "4"),
        "Save",
        lambda bob: bob.cap(7),
        read_site,
        has_undo=True,
    ),
    "site credential": Change(
        "the site oslo",
        "#/sites?of=oslo",
        renew_site,
        click("Revoke credential"),
        "Revoke",
        renew_site,
        read_site,
    ),
    "site removal": Change(
        "the site oslo",
        "#/sites?of=oslo",
        renew_site,
        click("Remove"),
        "Remove",
        renew_site,
        read_site,
    ),
    "administrator": Change(
        "the administrator carl",
        "#/settings",
        renew_carl,
        click("Remove carl"),
        "Remove",
        renew_carl,
        lambda bob: len(bob.read("/v1/administrators")["administrators"]),
    ),
}


def open_change(open_ui, bob, change, **options):
    """Return the page, and the button that makes the change."""
    change.prepare(bob)
    change.read(bob)
    page = open_ui(change.view, at="alpha", **options)
    change.enter(page, bob)
    button = page.get_by_role("dialog").get_by_role("button", name=change.submit)
    expect(button).to_be_visible()
    return page, button


def read_input(page):
    fields = "[...document.querySelectorAll('dialog :is(input, textarea, .ranking b)')]"
    return page.evaluate(f"{fields}.map((each) => [each.value ?? each.textContent, each.checked])")


@pytest.mark.sweep
@pytest.mark.parametrize("name", CHANGES)
def test_a_change_of_the_same_subject_is_shown_and_the_input_is_kept(open_ui, bob, name):
    change = CHANGES[name]
    page, button = open_change(open_ui, bob, change)
    typed = read_input(page)
    change.interfere(bob)
    theirs = change.read(bob)
    button.press("Enter")
    alert = page.get_by_role("dialog").get_by_role("alert")
    expect(alert).to_contain_text(f"bob changed {change.subject}")
    expect(alert).to_be_focused()
    expect(button).to_be_visible()
    assert (change.read(bob), read_input(page)) == (theirs, typed)
    button.press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert change.read(bob) != theirs


@pytest.mark.sweep
@pytest.mark.parametrize("name", CHANGES)
def test_a_change_of_another_subject_is_no_conflict_and_undo_overwrites_nothing(open_ui, bob, name):
    change = CHANGES[name]
    page, button = open_change(open_ui, bob, change)
    before = change.read(bob)
    other = f"other{next(NUMBERS)}"
    bob.send("POST /v1/administrators", {"name": other, "role": "reads"})
    bob.send(f"DELETE /v1/administrators/{other}")
    if name != "import":  # An import resets every setting, so that none is unrelated.
        bob.set(shown_as=other, contacts={"sim": other})
    button.press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert change.read(bob) != before
    if change.has_undo:
        change.interfere(bob)
        theirs = change.read(bob)
        page.get_by_role("button", name="Undo").press("Enter")
        expect(page.locator(".done")).to_contain_text(f"bob changed {change.subject}")
        expect(page.get_by_role("button", name="Undo")).to_have_count(0)
        assert change.read(bob) == theirs


def test_a_policy_draft_gets_the_next_number_after_a_conflict(open_ui, bob):
    bob.deny("first")
    number = bob.read("/v1/policy")["number"] + 1
    page = open_ui("#/policy", at="alpha")
    fill("Edit", "New policy", f"number: {number}\nrules: []\n")(page, bob)
    bob.deny("theirs")
    click_buttons(page, f"Install policy {number}")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("Your change was not")
    click_buttons(page, f"Install policy {number + 1}")
    expect(page.locator(".done")).to_contain_text(f"Policy {number + 1} is installed.")


def test_an_interrupted_import_names_what_it_has_imported(open_ui, bob):
    bob.deny("first")
    page = open_ui("#/settings", at="alpha")
    choose_export(page, bob)
    conflict = {"status": 412, "json": {"detail": "bob changed the contact"}}
    page.route("**/v1/saved/settings", lambda route: route.fulfill(**conflict))
    page.get_by_role("dialog").get_by_role("button", name="Import", exact=True).click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(
        re.compile(r"Imported policy \d+\. The import of the settings failed: [Bb]ob changed")
    )


def test_a_policy_draft_remembers_the_policy_that_it_was_made_from(open_ui, bob):
    phone = {"width": 360, "height": 740}
    page, button = open_change(open_ui, bob, CHANGES["policy"], viewport=phone)
    click_buttons(page, "Cancel")
    bob.deny("theirs")
    wait_for(lambda: "theirs" in read_policy(bob), 10.0, "alpha has the policy")
    page.reload()
    click_buttons(page, "Edit")
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("your unsaved draft")).to_have_value(re.compile("for: mine"))
    expect(dialog.locator(".difference")).to_contain_text("- for: theirs")
    button.click()
    expect(dialog.get_by_role("alert")).to_contain_text("bob changed the policy")
    assert accessibility_problems(page) == []
    click_buttons(page, "Discard changes", "Cancel")
    bob.deny("later")
    expect(page.locator(".policy")).to_contain_text("for: later")
    click_buttons(page, "Edit")
    expect(dialog.get_by_label("New policy", exact=True)).to_have_value(re.compile("for: later"))
