"""The manual's routine for 200 customers, and the ways in which customers install what they get."""

import csv
import shlex
import shutil
from email.message import EmailMessage
from pathlib import Path
from textwrap import indent

import pytest
from click.testing import CliRunner
from docs.page import Command, steps

from licraft.cli.main import cli
from licraft.client import Client, ClientError, machine_id
from licraft.offline import license_files
from licraft.offline.machine_id import format_machine_id
from licraft.provisioning import machine_directory
from licraft.pytest_fixtures import _run_server

PAGE = Path(__file__).resolve().parents[3] / "docs/sell/selling.rst"
SELL = "vendor code --key vendor/vendor.key"


@pytest.fixture(scope="module")
def server():
    with _run_server({"other": 1}) as running:
        yield running


@pytest.fixture
def pool(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("SUDO_USER", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("LICRAFT_SERVERS", server.urls[0])
    Path("vendor").mkdir()
    for name in ("vendor.key", "vendor.pub"):
        shutil.copy(Path(server.vendor_key).with_name(name), "vendor")
    with Client(server.urls, vendor_key=server.vendor_key) as client:
        yield client


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, shlex.split(words), input=stdin)
    assert done.exit_code == status, done.output
    return done


def installed_ids(pool):
    return {code.id for code in pool.license().codes}


def write_orders(pool_key):
    """Every fifth customer is due. Customer 0 has this machine, and customer 5 this pool."""
    rows = ["id,customer,email,feature,expires,count,machine,pool_key"]
    for n in range(200):
        other = format_machine_id([(kind, b"pc-%d" % n) for kind in ("system", "disk")])
        pooled = f"10,,{pool_key if n == 5 else f'k{n:042}'}"
        terms = pooled if n % 2 else f",{other if n else machine_id()},"
        rows.append(f"o-{n},Firm {n},it@{n}.example,cad,{'1y' if n % 5 else '20d'},{terms}")
    Path("orders.csv").write_text("\r\n".join(rows), "utf-8-sig")


@pytest.mark.gate
def test_the_manuals_recipe_serves_200_customers(pool, monkeypatch):
    earlier, _, recipe = PAGE.read_text("utf-8").partition("Serve many customers")
    keygen, *commands = [
        step.text.replace("\\\n", "").removeprefix("licraft ")
        for step in [next(steps(earlier)), *steps(recipe)]
        if isinstance(step, Command)
    ]
    assert (keygen, len(commands) < 5) == ("vendor keygen vendor", True)  # The pool has made a key.
    write_orders(pool.pool().pool_key)
    results = []
    for _ in range(2):
        for command in commands:
            run(command)
        results.append(
            [path.read_bytes() for path in [Path("sales.csv"), *Path().glob("renewed/*")]]
        )
        if not Path("first").exists():
            shutil.copytree("sold", "first")
    assert results[0] == results[1]
    assert len(list(Path("first").glob("*.lic"))) == 200
    rows = csv.reader(Path("renewed/license-files.csv").read_text("utf-8-sig").splitlines()[1:])
    assert [email for _, email, *_ in rows] == [f"it@{n}.example" for n in range(0, 200, 5)]

    before = installed_ids(pool)
    run("license install first/firm-5.pool.lic")
    run("license add-code -", run(f"{SELL} --id extra --feature sim --count 1").stdout)
    for directory in ("renewed", "first"):
        run(f"license install {directory}/firm-5.pool.lic")
    assert "another pool" in run("license install first/firm-1.pool.lic", status=4).stderr
    assert installed_ids(pool) > {*before, "o-5", "extra"}
    with pool.checkout("cad", count=10), pytest.raises(ClientError, match="10"):
        pool.checkout("cad")
    sent, kept = Path("renewed/firm-5.pool.lic").read_text(), installed_ids(pool)
    pool.install_license(sent)  # As the web UI does.
    assert installed_ids(pool) == kept
    pool.install_license(sent, alone=True)
    assert [code.status for code in pool.license().codes] == ["valid", "not_started"]

    monkeypatch.delenv("LICRAFT_SERVERS")

    def days_left(file):
        with (
            Client(vendor_key="vendor/vendor.pub", license=file) as app,
            app.checkout("cad") as seat,
        ):
            return seat.expires_in_days

    assert days_left("first/firm-0.lic") <= 20 < 380 < days_left("renewed/firm-0.lic")
    with pytest.raises(ClientError, match="another machine"):
        days_left("first/firm-2.lic")
    run("license install first/firm-2.lic", status=4)
    run("license install renewed/firm-0.lic")
    assert days_left(None) > 380


@pytest.mark.parametrize(
    "form", ["plain", "letter", "reply", "quoted-printable", "base64", "attached"]
)
@pytest.mark.parametrize("kind", ["codes", "file"])
def test_install_accepts_what_the_vendor_sent(pool, kind, form):
    id, before = f"{kind}-{form}", installed_ids(pool)
    text = run(f"{SELL} --feature cam --count 1 --id old --expires 2020-01-01").stdout
    text += run(f"{SELL} --feature cam --count 1 --id {id}").stdout
    if kind == "file":
        text = run(f"vendor file --sequence {pool.license().sequence + 1}", text).stdout
    letter, mail = f"Dear Jörg,\n\nyour codes:\n\n{text}\nRegards\n", EmailMessage()
    if form == "attached":
        mail.set_content("See the attachment.")
        mail.add_attachment(text.encode(), "application", "octet-stream", filename="a.lic")
    elif form in ("quoted-printable", "base64"):
        mail.set_content(letter, cte=form)
        mail.add_alternative(f"<html>{text[:99]}<wbr>{text[99:]}</html>", subtype="html")
    reply = f"{letter}\n{indent(pool.license().text, '> ')}"
    texts = {"plain": text, "letter": letter.encode("cp1252"), "reply": reply}
    run("license install --yes -", texts.get(form, mail.as_bytes()))
    assert installed_ids(pool) == ({id, "old"} if kind == "file" else {id, *before})


def test_a_file_whose_number_was_used_up_is_installed_with_the_suggested_command(pool):
    added, sent = (run(f"{SELL} --feature cut --count 1 --id {id}").stdout for id in "ab")
    text = run(f"vendor file --sequence {pool.license().sequence + 1}", added + sent).stdout
    Path("next file.lic").write_text(text)
    run(f"license install {added}")
    refusal = run("license install 'next file.lic'", status=4).stderr
    run(refusal.split("`licraft ")[1].partition("`")[0] + " --yes")
    assert installed_ids(pool) == {"a", "b"}


SIGN = "vendor sign orders.csv --out sold --key vendor/vendor.key --register sales.csv --any-pool"


def test_a_row_that_was_cut_off_signs_nothing(pool):
    Path("orders.csv").write_text("id,customer,feature,count,expires\na,A,cad,5,1y\nb,B,cad,5\n")
    assert "ends before the column `expires`" in run(SIGN, status=2).stderr
    assert not Path("sales.csv").exists()


def test_a_mailed_file_stays_additive_and_doubtful_orders_draw_warnings(pool):
    orders = "id,customer,email,feature,count,pool_key\nm1,A,a@x.example,mill,1,\n"
    orders += f"m2,A,a@x.example,turn,1,{pool.pool().pool_key}\n"
    Path("orders.csv").write_text(orders)
    assert "bound and unbound" in run(SIGN).stderr
    Path("orders.csv").write_text(orders.replace("a@", "b@"))
    assert "not saved without a new sale" in run(SIGN).stderr
    before, text = installed_ids(pool), Path("sold/a.pool.lic").read_text()
    run("license install -", "Hi,\n\n" + text.replace("\n", "\n\n"))
    assert installed_ids(pool) == {*before, "m1", "m2"}


def test_sudo_installs_a_node_locked_file_for_all_users_whatever_the_name(pool, monkeypatch):
    row = f'a,"x ""sequence"": 1",cad,{machine_id()}'
    Path("orders.csv").write_text(f"id,customer,feature,machine\n{row}\n")
    run(SIGN)
    monkeypatch.setenv("SUDO_USER", "ann")
    monkeypatch.setattr("os.geteuid", lambda: 0)
    for module in license_files, machine_directory:
        monkeypatch.setattr(module, "license_directories", lambda: ["root", "etc/everyone"])
    Path("etc").mkdir(0o750)
    run(f"license install {next(Path('sold').glob('*.lic'))}")
    assert list(Path("etc/everyone").glob("*.lic"))
    assert Path("etc").stat().st_mode & 0o001, "users can reach it"
