"""What protects the activation service from its vendor's mistakes, and from costly requests."""

import asyncio
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from urllib.parse import urlencode

import pytest
from support.real.activation_routes import DAY_S, Shop, day

from licraft.activation import web
from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.cli.common.terminal.errors import DENIED
from licraft.errors import TextError
from licraft.offline.base32_groups import encode_groups, find_group_candidates, find_valid_runs

TERMS = "--version 1 --period 7d --grace-days 2 --option edition=pro"


def init(shop, words="", status=0, key="vendor.key"):
    """Run `init` for cad with no other defaults than its own, and return the product's terms."""
    key = shop.directory.parent / key
    said = shop.run(f"init --key {key} --url {shop.url} --feature cad {words}", status).stderr
    code = ServiceDirectory(shop.directory).read_product("cad")
    return (code.version, code.expires, code.program_options), said


def test_a_new_product_has_three_grace_days_and_a_stored_one_keeps_its_own(tmp_path):
    shop = Shop(tmp_path)
    assert "created a new service" in init(shop)[1]
    key = shop.sell(f"1 --expires {day(5)}")
    for days, works in ((8, True), (9, False)):
        shop.ahead_s = days * DAY_S
        assert isinstance(shop.activate(key, "a"), str) != works
    init(shop, "--grace-days 0")
    assert init(shop)[0][2] == {"share": "host", "offline": "30d"}


def test_a_repeated_init_changes_only_what_it_names(tmp_path):
    shop = Shop(tmp_path)
    (version, expires, options), _ = init(shop, f"{TERMS} --expires 5y")
    assert init(shop) == ((version, expires, options), "")
    terms, said = init(shop, "--version 2 --grace-days 4 --option solver=fast")
    assert terms == ("2", expires, options | {"key_grace_days": "4", "solver": "fast"})
    assert "now have --feature cad --version 2" in said
    terms, _ = init(shop, "--without version --without option:solver --grace-days 2")
    assert terms == (None, expires, options)
    assert "is given twice" in init(shop, "--option a=1 --option a=2", 2)[1]


@pytest.mark.parametrize(
    ("words", "key", "reason"),
    [
        ("--version 0.9", "vendor.key", "name a new --product"),
        ("--option edition=basic", "vendor.key", "name a new --product"),
        ("", "other/vendor.key", f"would now sign --feature cad {TERMS}."),
    ],
)
def test_init_asks_before_sold_keys_may_stop_working(tmp_path, words, key, reason):
    shop = Shop(tmp_path)
    Shop(tmp_path / "other")
    init(shop, TERMS)
    file = shop.directory / "cad.code"
    before = file.read_text()
    assert reason in init(shop, words, DENIED, key)[1]
    assert file.read_text() == before
    assert init(shop, f"{words} --yes", key=key)[0][2]["offline"] == "7d"
    assert file.read_text() != before


@pytest.mark.gate
@pytest.mark.parametrize("words", ["token", "sell 2", "replace 1", "list 1"])
def test_a_redirected_secret_is_private(shop, tmp_path, words):
    shop.sell("1")
    file = tmp_path / "secret"
    command = [sys.executable, "-m", "licraft", "vendor", "activation", *words.split()]
    with file.open("w") as output:
        file.chmod(0o644)
        subprocess.run([*command, "--dir", shop.directory], stdout=output, check=True)
    assert (bool(file.read_text()), file.stat().st_mode & 0o777) == (True, 0o600)


def test_renewed_codes_keep_their_terms_unless_another_key_signed_them(shop, tmp_path):
    shop.init(f"--feature cad --product pro --expires 10d {TERMS}")
    ticket = shop.activate(shop.sell("1 --product pro"), "a")
    renew = f"renew-codes --expires {day(1000)} --key"
    Shop(tmp_path / "other")
    assert "did not sign it" in shop.run(f"{renew} {tmp_path}/other/vendor.key", 2).stderr
    assert shop.run(f"{renew} {tmp_path}/vendor.key").stdout.splitlines() == [
        f"{shop.directory} can activate cad until {day(1000)}: --feature cad --period 30d",
        f"{shop.directory} can activate pro until {day(1000)}: --feature cad {TERMS}",
    ]
    shop.ahead_s = 900 * DAY_S
    assert (shop.renew(ticket).version, shop.renew(ticket).options) == ("1", ticket.options)


def test_only_the_served_directory_sells_without_a_warning(shop, tmp_path):
    assert "`serve` has never run" in shop.run("sell 1").stderr
    with shop.serve():
        assert "serve" not in shop.run("sell 1").stderr
    shop.back_up()
    shop.directory = tmp_path / "backup"
    assert "`serve` has never run" in shop.run("cancel 1").stderr


@pytest.mark.parametrize("is_served", [False, True])
def test_another_services_secret_is_refused(shop, tmp_path, is_served):
    if is_served:
        with shop.serve():
            pass
    else:
        shop.sell("1")
    other = Shop(tmp_path / "other")
    other.init()
    shutil.copytree(other.directory, shop.directory, dirs_exist_ok=True)
    for words in ("sell 2", "list", "serve", f"renew-codes --key {tmp_path}/other/vendor.key"):
        assert "has another secret" in shop.run(words, 2).stderr
    assert "has another secret" in shop.init(status=2).stderr


def test_a_stray_code_file_is_named_and_harmless(shop):
    (shop.directory / "notes.code").write_bytes(b"\xff")
    assert "notes.code is damaged" in shop.run("sell 1").stderr
    assert shop.request("/healthz", method="GET").status == 200
    (shop.directory / "cad.code").write_text("")
    assert shop.request("/healthz", method="GET").status == 503


def test_a_backup_into_an_unusable_place_is_an_error(shop, tmp_path):
    assert "too long" in shop.run(f"backup {tmp_path / ('x' * 300)}", 2).stderr


def test_the_health_check_fails_a_month_before_a_code_ends(shop):
    shop.init("--feature cad --expires 40d")
    key = shop.sell("1")
    for days, status in ((10, 200), (11, 503), (41, 503)):
        shop.ahead_s = days * DAY_S
        assert shop.request("/healthz", method="HEAD").status == status
        assert ("contact the vendor" in shop.submit(key=key)) == (days > 40)


def test_a_failing_write_spares_renewals_and_fails_the_health_check(shop):
    ticket = shop.activate(shop.sell("1"), "a")
    renewal = f'{{"key": "{ticket.key}", "machine": ["{ticket.machine[0]}"]}}'.encode()
    with closing(Store(shop.directory)) as store, closing(sqlite3.connect(store.path)) as db:
        service = ActivationService(ServiceDirectory(shop.directory), store)
        fail = "CREATE TRIGGER fail BEFORE INSERT ON machines BEGIN SELECT RAISE(FAIL, 'full'); END"
        for change, status in ((fail, 503), ("DROP TRIGGER fail", 200)):
            db.execute(change)
            path = f"/v1/offline/{ticket.id}/renewal"
            assert web.respond(service, "POST", path, renewal).status == 200
            assert web.respond(service, "GET", "/healthz", b"").status == status


def test_a_stranger_causes_no_write(shop, tmp_path):
    ticket = shop.activate(shop.sell("1"), "a")
    other = Shop(tmp_path / "other")
    other.init()
    key = other.sell("1")
    shop.run("token")
    with closing(sqlite3.connect(shop.directory / "activations.db")) as db:
        before = db.execute("PRAGMA data_version").fetchone()
        shop.activate(key, "b")
        shop.submit(key=key, release=ticket.id)
        shop.renew(ticket, key="wrong")
        shop.request("/v1/orders", b'{"order": 2}')
        shop.request("/healthz", method="GET")
        assert db.execute("PRAGMA data_version").fetchone() == before


def test_a_first_open_waits_for_another_one(tmp_path):
    with closing(sqlite3.connect(tmp_path / "activations.db")) as db, ThreadPoolExecutor() as pool:
        db.execute("BEGIN IMMEDIATE")
        opening = pool.submit(lambda: Store(tmp_path, 0).close())
        with pytest.raises(TimeoutError):
            opening.result(0.2)
        db.rollback()
        opening.result()


def count_calls(function):
    calls = []
    previous = sys.getprofile()
    sys.setprofile(lambda *_: calls.append(None))
    try:
        with suppress(TextError):
            function()
    finally:
        sys.setprofile(previous)
    return len(calls)


@pytest.mark.parametrize("groups", [1, 6, 32])
def test_the_work_for_a_pasted_text_is_linear(shop, groups):
    words = encode_groups(bytes(range(80))).split()[:groups] * 680
    for search in (
        lambda text: shop.request("/", urlencode({"key": text}).encode()),
        lambda text: list(find_group_candidates(text)),
        lambda text: list(find_valid_runs(text)),
    ):
        texts = (" ".join(words[:size]) for size in (170, 680))
        # Each lambda is called before the loop variable changes.
        short, long = (count_calls(lambda: search(text)) for text in texts)  # noqa: B023
        assert long < 4.5 * short


def test_a_form_with_many_fields_is_refused(shop):
    assert b"too many fields" in shop.request("/", b"a=1&" * 8000).body


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (b"a:\r\n" * 5000 + b"\r\n", b"413"),
        (b"transfer-encoding: chunked\r\n\r\n" + b"1\r\na\r\n" * 5000, b"413"),
        (b"a:" + b" " * 100 + b"b\r\n\r\n", b"400"),
        (
            b"authorization: Bearer TOKEN\r\ncontent-length: 99\r\n\r\n" + b'{"order":1}'.ljust(99),
            b"200",
        ),
    ],
    ids=["headers", "chunks", "blanks", "order"],
)
def test_the_server_reads_only_requests_of_a_usual_shape(shop, rest, status):
    rest = rest.replace(b"TOKEN", shop.run("token").stdout.strip().encode())

    async def send(service):
        async with await web.start_server(service, "127.0.0.1", shop.port):
            reader, writer = await asyncio.open_connection("127.0.0.1", shop.port)
            with closing(writer):
                writer.write(b"POST /v1/orders HTTP/1.1\r\nhost: a\r\n" + rest)
                return await reader.readline()

    with closing(Store(shop.directory)) as store:
        service = ActivationService(ServiceDirectory(shop.directory), store)
        assert asyncio.run(send(service)).split()[1] == status
