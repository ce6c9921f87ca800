"""A new pool over HTTPS, from the sign-in to the first seat, in the browser and the terminal."""

from contextlib import closing

import pytest
from click.testing import CliRunner
from support.real.bound_licenses import bound_code, vendor_key
from support.real.processes import ServerPool, untrusted_vendor_key, wait_for

from licraft.cli.license import install
from licraft.client import Client
from licraft.errors import NotProved
from licraft.offline.connection_file import read_connection
from licraft.util.outgoing_tls import create_outgoing_context
from page.errors import NO_TOKEN
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    with closing(ServerPool(tmp_path_factory.mktemp("setup") / "pool", 1, ttl_s=600.0)) as pool:
        pool.enable_https()
        pool.start()
        pool.wait_ready()
        yield pool


def run(pool, *words):
    return pool.licraft(*words, LICRAFT_CA=str(pool.directory / "ca.crt"))


def download(page, button):
    with page.expect_download() as started:
        click_buttons(page, button)
    return started.value


@pytest.mark.browser_errors(NO_TOKEN, "422 POST /v1/license/preview")
def test_checklist_leads_to_the_first_proved_seat(open_ui, pool, monkeypatch):
    page = open_ui(token="", ignore_https_errors=True, viewport={"width": 390, "height": 800})
    expect(page.get_by_text("/etc/licraft/admin.token")).to_be_visible()
    expect(page.get_by_text(r"C:\ProgramData\licraft-server\pool\admin.token")).to_be_visible()
    page.get_by_label("Access token").fill(pool.admin)
    click_buttons(page, "Sign in")
    step = page.locator("[aria-current=step]")
    expect(step).to_contain_text("Send the request")
    assert accessibility_problems(page) == []
    status = run(pool, "status")
    assert "next, send your vendor" in status.stderr
    assert "next," not in status.stdout
    request = run(pool, "license", "request")
    assert "next, send this request" in request.stderr
    assert run(pool, "license", "request", "--json").stderr == ""
    assert download(page, "Download request").path().read_text() == request.stdout
    expect(step).to_contain_text("Install the license")

    click_buttons(page, "Choose or paste the license")
    dialog = page.get_by_role("dialog")
    dialog.locator("textarea").fill(pool.license_text({"cad": 5}, key=untrusted_vendor_key()))
    expect(dialog).to_contain_text("licraft setup --vendor-key FILE")
    dialog.locator("textarea").fill(pool.license_text({"cad": 5}))
    expect(dialog).not_to_contain_text("--vendor-key")
    expect(dialog).to_contain_text("File 1 contains")
    click_buttons(page, "Install file 1")
    expect(step).to_contain_text("Connect the desktops")
    file = download(page, "Download connection file")
    assert file.suggested_filename == "acme.licraft"

    found = read_connection(str(file.path()))
    trust = create_outgoing_context(found.ca, system_cas=False)
    with Client(found.servers, found.token, verify=trust, vendor_key=vendor_key(pool)) as desktop:
        with pytest.raises(NotProved):
            desktop.checkout("cad")
        expect(page.locator(".trouble")).to_contain_text("not bound to the pool's key")
        for command in ["status"], ["check"], ["why", "cad"]:
            assert "licraft license request" in run(pool, *command).stdout
        monkeypatch.setattr("licraft.cli.license.is_stderr_terminal", lambda: True)
        code = bound_code(pool, desktop.pool().pool_key)
        installed = CliRunner().invoke(install, [code, "--dir", str(pool.directory)])
        assert "next, connect the desktops" in installed.stderr
        expect(page.locator(".trouble")).not_to_contain_text("lack of a license proof")
        with desktop.checkout("cad", wait=30):
            expect(step).to_have_count(0)
    wait_for(lambda: run(pool, "status").stderr == "", 30, "no step is left")
    page.get_by_role("link", name="Settings").click()
    assert download(page, "Download connection file").path().read_text() == file.path().read_text()
