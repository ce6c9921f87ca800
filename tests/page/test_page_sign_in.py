"""Company sign-in in a browser, against oidc-provider."""

from contextlib import closing

import pytest
from support.external.oidc import configure_servers, run_provider
from support.external.proxies import PREFIX, LoadBalancer
from support.polling import wait_for
from support.real.processes import READY_S, ServerPool

from page.errors import NO_TOKEN, OUTAGE
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect

pytestmark = [pytest.mark.gate, pytest.mark.browser_errors(NO_TOKEN)]

BUTTON = "Sign in with your company account"
GROUPS = {"erika": ["admins"], "rita": ["auditors"], "hans": ["desk"], "nils": ["staff"]}
SHORT_S = 10
LONG_WAIT_MS = 1000 * READY_S


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with closing(ServerPool(tmp_path_factory.mktemp("sign-in") / "pool", ttl_s=600.0)) as pool:
        pool.enable_https()
        yield pool


@pytest.fixture(scope="module")
def provider(servers):
    uris = [f"{url}/" for url in servers.urls.values()]
    with run_provider(servers.directory / "provider.log", uris) as running:
        configure_servers(servers, running.issuer)
        yield running


@pytest.fixture
def pool(servers, provider):
    provider.control(groups=GROUPS, lifetime_s=3600, down=False, refreshes=0)
    for name in servers.names:
        if not servers.running(name):
            servers.start(name)
    servers.wait_ready()
    return servers


@pytest.fixture
def page(browser, pool):
    with browser.new_context(ignore_https_errors=True) as context:
        context.set_default_timeout(LONG_WAIT_MS)
        opened = context.new_page()
        opened.goto(f"{pool.urls['alpha']}/#/settings")
        yield opened


def log_in(page, user):
    page.get_by_label("User").fill(user)
    page.get_by_role("button", name="Log in").click()


def sign_in(page, user="erika"):
    click_buttons(page, BUTTON)
    log_in(page, user)
    expect(page.get_by_role("banner")).to_contain_text(f"{user}@example.com", timeout=LONG_WAIT_MS)


def type_contact(page, text):
    click_buttons(page, "Edit contact")
    page.get_by_label("Name, with").fill(text)


def save_contact(page, text):
    page.get_by_role("dialog").get_by_role("button", name="Save").click()
    expect(page.locator(".done")).to_contain_text(f"Contact set to {text}.")


def change_contact(page, text):
    type_contact(page, text)
    save_contact(page, text)


def read_token(page):
    return page.evaluate("sessionStorage.getItem('licraft-token')")


def wait_for_new_token(page):
    old = read_token(page)
    wait_for(lambda: read_token(page) != old, READY_S, "the token is renewed", poll_s=0.3)


@pytest.mark.browser_errors("403 GET /v1/me")
def test_sign_in_change_and_sign_out(page, pool):
    sign_in(page)
    assert page.url == f"{pool.urls['alpha']}/#/settings"
    uris = page.get_by_label("Redirect URIs").get_by_role("listitem")
    expect(uris).to_have_text([f"{url}/" for url in pool.urls.values()])
    change_contact(page, "desk@example.com")
    audit = pool.get("alpha", "/v1/audit")
    assert "erika@example.com (administers subject erika)" in str(audit.body)

    click_buttons(page, "Sign out")
    click_buttons(page, BUTTON)
    log_in(page, "nils")  # The provider asks again, although it still has Erika's session.
    expect(page.get_by_role("status")).to_contain_text(
        "nils@example.com has no role in this pool (the `groups` claim matches no role): "
        "contact desk@example.com"
    )
    assert read_token(page) is None
    assert accessibility_problems(page) == []
    sign_in(page, "rita")
    expect(page.get_by_role("banner")).to_contain_text("rita@example.com (read-only)")

    click_buttons(page, "Create token")
    page.get_by_role("dialog").get_by_role("button", name="Create token").click()
    token = page.get_by_label("Token for rita@example.com, expires").input_value()
    click_buttons(page, "Close")
    assert pool.ask("alpha", "GET", "/v1/me", token=token)["role"] == "reads"


@pytest.mark.soak
@pytest.mark.browser_errors("400 POST /token")
def test_a_dialog_keeps_its_input_through_a_refresh_and_a_new_sign_in(page, provider):
    provider.control(lifetime_s=SHORT_S)
    sign_in(page)
    type_contact(page, "Typed before")
    wait_for_new_token(page)
    provider.control(groups={})  # The provider now refuses to refresh.
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Your sign-in has expired.", timeout=LONG_WAIT_MS)
    provider.control(groups=GROUPS, lifetime_s=3600)
    page.context.clear_cookies()
    with page.context.expect_page() as opened:
        dialog.get_by_role("button", name=BUTTON).click()
    with opened.value.expect_event("close"):
        log_in(opened.value, "erika")
    save_contact(page, "Typed before")


@pytest.mark.soak
@pytest.mark.browser_errors("400 POST /token", "403 GET /v1/me")
@pytest.mark.parametrize("groups", [{}, {"erika": ["staff"]}], ids=["deleted", "left the group"])
def test_a_removed_user_loses_access_when_the_token_ends(page, pool, provider, groups):
    provider.control(lifetime_s=SHORT_S)
    sign_in(page)
    provider.control(groups=groups)
    expect(page.locator(".warning")).to_contain_text("Your sign-in has expired.")
    expect(page.get_by_role("button", name="Edit contact")).to_have_count(0)
    assert pool.ask("beta", "GET", "/v1/pool", token=read_token(page)).status == 401


@pytest.mark.soak
@pytest.mark.browser_errors("403 GET .*")
def test_a_dialog_explains_a_role_that_was_lowered(page, provider):
    provider.control(lifetime_s=SHORT_S)
    sign_in(page)
    type_contact(page, "Too late")
    provider.control(groups={"erika": ["auditors"]})
    expect(page.get_by_role("dialog")).to_contain_text("(read-only) may not make this change")


@pytest.mark.soak
def test_the_helpdesk_signs_in_and_creates_a_token_that_expires(page, pool):
    sign_in(page, "hans")
    click_buttons(page, "Create token", "Create token")
    field = page.get_by_label("Token for hans@example.com, expires")
    me = pool.ask("alpha", "GET", "/v1/me", token=field.input_value())
    assert (me["name"], me["role"]) == ("hans@example.com", "helpdesk")


@pytest.mark.soak
def test_a_duplicated_tab_does_not_end_the_first_tabs_session(page, provider):
    provider.control(lifetime_s=SHORT_S)
    sign_in(page)
    with page.context.expect_page() as opened:
        page.evaluate("void open(location.href)")  # It gets a copy of the session storage.
    copy = opened.value
    expect(copy.locator(".warning")).to_contain_text("Your sign-in has expired.")
    wait_for_new_token(page)
    change_contact(page, "First tab")
    click_buttons(copy, "Sign in again", BUTTON)
    expect(copy.get_by_role("banner")).to_contain_text("erika@example.com")


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE, "400 POST /token")
def test_refresh_and_a_new_sign_in_work_after_the_pages_server_is_killed(page, pool, provider):
    provider.control(lifetime_s=2 * SHORT_S)
    sign_in(page)
    pool.kill("alpha")
    expect(page.get_by_role("banner")).to_contain_text("live from beta", timeout=LONG_WAIT_MS)
    wait_for_new_token(page)
    pool.wait_ready("beta", "gamma")
    change_contact(page, "After failover")
    provider.control(groups={})
    expect(page.locator(".warning")).to_contain_text("sign-in has expired", timeout=LONG_WAIT_MS)
    provider.control(groups=GROUPS)
    click_buttons(page, "Sign in again", BUTTON)
    page.wait_for_url(f"{pool.urls['beta']}/#/settings")
    change_contact(page, "At beta")


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE)
def test_a_rotated_key_interrupts_neither_a_sign_in_nor_a_session(page, provider):
    provider.control(rotate=True, lifetime_s=4 * SHORT_S)
    sign_in(page)
    type_contact(page, "New key")
    provider.control(rotate=True)
    wait_for_new_token(page)
    save_contact(page, "New key")


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE)
def test_a_session_outlasts_an_outage_of_the_provider_and_a_restart(page, pool, provider):
    provider.control(lifetime_s=4 * SHORT_S)
    sign_in(page)
    provider.control(down=True)
    pool.stop("alpha")
    pool.start("alpha")
    pool.wait_ready()
    assert pool.ask("alpha", "GET", "/v1/me", token=read_token(page)).status == 200
    type_contact(page, "During the outage")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Your sign-in has expired.", timeout=LONG_WAIT_MS)
    dialog.get_by_role("button", name=BUTTON).click()
    expect(dialog).to_contain_text(f"{provider.issuer} cannot be reached")
    assert pool.get("alpha", "/v1/me")["role"] == "administers"
    provider.control(down=False)
    save_contact(page, "During the outage")  # The refresh token has signed Erika in again.


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE, "409 GET /licenses/server-.*")
def test_sign_in_behind_a_load_balancer(browser, tmp_path):
    pool = ServerPool(tmp_path / "pool", ttl_s=600.0)
    balancer = LoadBalancer("nginx", pool, tmp_path / "nginx", prefix=PREFIX)
    balancer.configure_servers()
    with (
        closing(pool),
        run_provider(tmp_path / "provider.log", [f"{balancer.url}/"]) as provider,
        balancer,
        browser.new_context(ignore_https_errors=True) as context,
    ):
        configure_servers(pool, provider.issuer)
        pool.start()
        pool.wait_ready()
        many = [*(f"{number:036}" for number in range(199)), "admins"]
        provider.control(groups={"erika": many}, lifetime_s=4 * SHORT_S, rotate=True)
        page = context.new_page()
        page.goto(f"{balancer.url}/#/settings")
        sign_in(page)
        expect(page.get_by_label("Redirect URIs")).to_have_text(f"{balancer.url}/")
        pool.kill("alpha")
        wait_for_new_token(page)
        pool.wait_ready("beta", "gamma")
        change_contact(page, "Through nginx")
