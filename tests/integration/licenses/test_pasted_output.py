"""What one command prints, the next accepts: as it is, as JSON, or in a saved email."""

import json
import re
from email.message import EmailMessage
from textwrap import indent

import pytest
from click.testing import CliRunner
from support.real.processes import ServerPool

from licraft.cli.common.parameters.input_files import read_license
from licraft.cli.common.parameters.license_requests import read_pool_key
from licraft.cli.main import cli
from licraft.cli.site.site_file import read_site_file
from licraft.client import Client
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code

pytestmark = pytest.mark.gate


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("pasted") / "pool", servers=1, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        for terms in ({"feature": "cad", "count": 99}, {"feature": "paint", "named_users": 3}):
            code = make_code(pool.vendor, **terms)
            assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        yield pool
    finally:
        pool.close()


@pytest.fixture
def run(pool, tmp_path):
    environ = {"LICRAFT_SERVERS": pool.urls["alpha"], "LICRAFT_TOKEN": pool.admin}
    runner = CliRunner(env={**environ, "LICRAFT_OFFLINE": str(tmp_path / "offline")})

    def run(line, *more, stdin=None, status=0):
        done = runner.invoke(cli, [*line.split(), *more], stdin, catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done.stdout

    return run


@pytest.fixture
def save(tmp_path):
    def save(text):
        (tmp_path / "saved.txt").write_text(text)
        return str(tmp_path / "saved.txt")

    return save


def write_email(body, *attachments, encoding="quoted-printable"):
    message = EmailMessage()
    message["From"], message["Received"] = "ann@example.com", "by relay " * 600
    message.set_content(body, cte=encoding)
    message.add_alternative(f"<div>{body}</div>", subtype="html")
    for data in (bytes(range(256)) * 200, *attachments):
        message.add_attachment(data, "application", "octet-stream", filename="file")
    return message.as_string().replace("\n", "\r\n")


FORMS = (
    str,
    write_email,
    lambda text: write_email(text, encoding="base64"),
    lambda text: write_email("Here it is.", text.encode("utf-16")),
    lambda text: write_email(text, text.encode()),
)
both_outputs = pytest.mark.parametrize("flag", ["", "--json"])


def test_an_email_without_a_license_is_called_that(run, save):
    for attachment, text in ((b"Terms: see page 2", "ask your vendor"), (b"%PDF-1.7\n", "a PDF")):
        with pytest.raises(LicenseError, match=f"an email without a license.*{text}"):
            read_license(save(write_email("Here it is.", attachment)))


@both_outputs
def test_license_request(run, save, flag):
    expected, text = json.loads(run("license request --json")), run(f"license request {flag}")
    found = [read_pool_key(save(form(text))) for form in FORMS]
    found += map(read_pool_key, [text, " ".join(text.split()), indent(text, "> ")])
    for each in found:
        assert each.pool_key == expected["pool_key"]
        assert [instance.id for instance in each.history] == [expected["pool_history"][0]["id"]]


def test_license_file(run, save, pool):
    text = run("license show --text")
    for printed in (text, run("license show --json")):
        assert {read_license(save(form(printed))).strip() for form in FORMS} == {text.strip()}
    other = make_code(pool.vendor, feature="sim", count=1)
    with pytest.raises(LicenseError, match="several licenses"):
        read_license(save(write_email(other, text.encode())))
    with Client([pool.urls["alpha"]], pool.admin) as client:
        newer = re.sub(r"sequence: \d+", "sequence: 50", text)
        assert client.install_license(write_email("Hello", newer.encode())).sequence == 50


@both_outputs
def test_offline_codes(run, save, flag):
    for form, proof in [*((form, "") for form in FORMS), (FORMS[3], "--proof")]:
        request = run(f"offline request cad {flag}")
        answer = run(f"offline answer {flag} {proof}", stdin=form(request))
        run("offline accept", save(form(f"{answer}\nYou wrote:\n{indent(request, '> ')}")))
        run("offline return --text", stdin=form(run(f"offline return cad {flag}")))
    assert json.loads(run("offline list --all-machines --json")) == []


def test_usage_statement(run, save, tmp_path):
    month = json.loads(run("audit show --json"))["records"][-1]["time"][:7]
    printed = run(f"report statement --json --month {month}", str(tmp_path / "statements"))
    key = json.loads(printed)["statement"]["pool_key"]
    for form in FORMS:
        assert month in run(f"vendor verify --pool-key={key}", save(form(printed)))


def test_times(run):
    made = json.loads(run("booking make job cad=1 --json"))
    in_table = re.findall(r"\S+ \S+ UTC", run("booking list"))[-1]
    for time in (made["until"], in_table):
        changed = json.loads(run("booking change job --json --until", time))
        assert changed["until"][:16] == made["until"][:16]
    now = json.loads(run("audit show --json"))["records"][-1]["time"]
    for time in (now, f"{now[:10]} {now[11:16]} UTC", f"{now[:19]}.000+00:00"):
        run("report checkouts --from", time, "--to", in_table)
        run("report usage --from", time)


def test_policy_and_token(run, save):
    run("policy install -", stdin="number: 1\nrules: []\n")
    assert "identical" in run("policy diff -", stdin=run("policy show --json"))
    run("audit show --token-file", save(run("admin add erika --role reads --json")))


def test_named_users(run, save, pool):
    def list_users():
        (found,) = json.loads(run("named-users list paint --json"))["features"]
        return [each["user"] for each in found["users"]]

    for words, flag in [
        (["ann\r", "bob\r", "\r"], ""),
        (["ann,", "bob@x;ann@x"], "--json"),
        ([save("ann\r\nbob")], ""),
    ]:
        run("named-users add paint", *words)
        assert list_users() == ["ann", "bob"]
        run("named-users remove paint -", stdin=run(f"named-users list paint {flag}"))
    run("named-users add paint ann --file -", stdin="bob,Design\ncy,Sales", status=2)
    run("named-users add paint missing.csv", status=2)
    assert list_users() == []
    for junk in ("a,b", "users.csv", "\ufeffann\r"):
        pool.grant("alpha", "paint", 1, client={"user": junk})
    printed = [line.split()[0] for line in run("named-users list paint").splitlines()[2:]]
    run("named-users remove paint --yes", *printed)
    assert run("named-users list paint").count("removed") == 3


def test_revoke_honors_every_user_and_host(run, pool):
    ids = [
        pool.grant("alpha", "cad", 1, client={"user": user, "host": host}).body["id"]
        for user, host in [("ann", "a"), ("jo\u0308rg", "b"), ("ann", "c"), ("cy", "a")]
    ]
    printed = run("revoke --json --yes --user ann --user j\u00f6rg --host a --host b")
    assert json.loads(printed)["removed"] == ids[:2]


@both_outputs
def test_site_file(run, save, flag):
    text = run(f"site add office{len(flag)} {flag}")
    expected = read_site_file(save(text))
    for form in (*FORMS, lambda text: f"Ann wrote:\n{indent(text, '> ')}"):
        assert read_site_file(save(form(text))) == expected
