"""`licraft vendor` tracks a sale's terms: limits, replacements, new keys and pool copies."""

import json
from datetime import date
from itertools import combinations
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.samples.old_codes import old_code

from licraft.cli.main import cli
from licraft.core.licenses.license import LicenseFile, licensed_seat_counts
from licraft.licensing.inheritance import inherited_terms
from licraft.vendor import LicenseError, LicenseWarning, Register, make_code, read_code, write_keys

POOL_KEY = 43 * "k"
SELL = "code --key vendor.key --customer Acme --feature cad --count 5"
UNBOUND = f"{SELL} --any-pool"
TERMS = (
    f"--id o-1 --version 2027 --expires 2090-12-31 --option edition=pro --pool-key {POOL_KEY} "
    "--max-ttl 5m --no-write-off --grace-days 0"
)
LIMITS = "max_ttl=5m, no_write_off, grace_days=0"
REISSUE = "reissue --key new/vendor.key --old-pub vendor.pub"

pytestmark = pytest.mark.usefixtures("key", "default_register")


@pytest.fixture
def new_key():
    return write_keys(Path("new"))


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, ["vendor", *words.split()], input=stdin)
    assert done.exit_code == status, done.output
    return done


def codes_of(done):
    return [read_code(text, ()) for text in done.stdout.split()]


def limits_of(done):
    return [(code.max_ttl, code.no_write_off, code.grace_days) for code in codes_of(done)]


def max_leasable_seats(day):
    """Return the most seats that any choice of the codes in the register grants on a day."""
    codes = [sale.code for sale in Register("sales.csv").sales()]
    return max(
        licensed_seat_counts(LicenseFile(None, 1, "", some), "acme", day)["cad"]
        for size in range(1, len(codes) + 1)
        for some in combinations(codes, size)
    )


# -- limits -------------------------------------------------------------------------------


def test_limits_are_signed_shown_and_inherited():
    sold = run(f"{SELL} {TERMS}")
    renewed = run("renew o-1 --key vendor.key --expires 2091-12-31")
    upgraded = run("upgrade o-1:2091-12-31 --key vendor.key --version 2028 --count 2")
    for done in (sold, renewed, upgraded):
        assert set(limits_of(done)) == {(300, True, 0)}
        assert "release of licraft" not in done.stderr, "every supported server installs limits"
    assert LIMITS in run("inspect -", sold.stdout).stdout
    assert LIMITS in Path("sales.csv").read_text("utf-8")
    (shown,) = json.loads(run("inspect - --json", sold.stdout).stdout)["codes"]
    listed = json.loads(run("list --json").stdout)["sales"][0]
    for row in (shown, listed):
        assert (row["max_ttl"], row["no_write_off"], row["grace_days"]) == (300, True, 0)


def test_a_code_without_limits_gets_no_column():
    sold = run(UNBOUND)
    assert "LIMITS" not in run("inspect -", sold.stdout).stdout


def test_a_register_with_few_columns_keeps_the_limits():
    Path("sales.csv").write_text("customer;code\n")
    run(f"{SELL} {TERMS}")
    assert limits_of(run("renew o-1 --key vendor.key --expires 30d")) == [(300, True, 0)]


def test_orders_set_and_lift_limits(monkeypatch):
    monkeypatch.delenv("LICRAFT_VENDOR_REGISTER")
    order = {"feature": "cad", "count": 1, "no_write_off": True, "grace_days": 3, "any_pool": True}
    done = run("sign --key vendor.key", json.dumps([order | {"max_ttl": t} for t in ("2m", 45)]))
    assert limits_of(done) == [(120, True, 3), (45, True, 3)]
    renewal = {"renews": done.stdout.split()[0], "no_write_off": False, "grace_days": 0}
    done = run("sign --key vendor.key", json.dumps(renewal))
    assert limits_of(done) == [(120, False, 0)]
    assert ": write-offs forbidden -> allowed\n" in done.stderr


@pytest.mark.parametrize(
    ("name", "value"), [("max_ttl", "5s"), ("max_ttl", "soon"), ("grace_days", 366)]
)
def test_a_limit_out_of_range_is_refused(name, value):
    option = f"--{name.replace('_', '-')}"
    assert option in run(f"{SELL} {option} {value}", status=2).stderr
    order = {"customer": "Acme", "feature": "cad", "count": 1, name: value}
    assert name in run("sign --key vendor.key", json.dumps(order), status=2).stderr


# -- wider terms --------------------------------------------------------------------------


def test_a_replacement_names_each_term_that_becomes_wider():
    run(f"{SELL} {TERMS} --starts 2090-01-01 --pool acme --option offline=0")
    wider = (
        "code --key vendor.key --replaces o-1 --count 6 --option overdraft=1 --expires never "
        "--any-pool --grace-days 7"
    )
    for term in ("starts", "version", "max-ttl", "no-write-off", "option:edition"):
        wider += f" --without {term}"
    wider += " --without option:offline"
    assert run(wider).stderr.splitlines()[-1].split("; ") == [
        "licraft: wider than o-1: seats 5 -> 6",
        "overdraft 0 -> 1",
        "option edition 'pro' -> not set",
        "option offline '0' -> '30d'",
        "starts 2090-01-01 -> immediately",
        "expires 2090-12-31 -> never",
        "version 2027 -> every version",
        "pool acme -> any pool",
        "pool key kkkkkkkk... -> any pool",
        "max_ttl 5m -> unlimited",
        "write-offs forbidden -> allowed",
        "grace_days 0 -> 7",
    ]


def test_renewals_and_upgrades_name_only_what_they_widen():
    run(f"{SELL} {TERMS}")
    said = run("renew o-1 --key vendor.key --expires 2091-12-31").stderr
    assert "wider than o-1: expires 2090-12-31 -> 2091-12-31\n" in said
    said = run("upgrade o-1:2091-12-31 --key vendor.key --version 2028").stderr
    assert "wider than o-1:2091-12-31: version 2027 -> 2028\n" in said
    smaller = f"{SELL} {TERMS}".replace("o-1", "o-2").replace("--count 5", "--count 4")
    assert "wider" not in run(f"{smaller} --replaces o-1:v2028").stderr


def test_python_keeps_the_terms_that_are_left_out_and_warns_of_none_that_are_named(key):
    register = Register("sales.csv")
    order = {"feature": "cad", "count": 5, "expires": "2090-12-31", "version": "1"}
    with pytest.raises(LicenseError, match="any_pool"):
        register.sell(key, "Acme", id="o-1", **order)
    register.sell(key, "Acme", id="o-1", pool_key=POOL_KEY, **order)
    code = register.sell(key, "Acme", id="o-2", count=9, replaces=["o-1"]).code
    assert (code.expires, code.version, code.pool_key) == (date(2090, 12, 31), "1", POOL_KEY)
    code = register.renew(key, "o-2", "never", without=["version"]).code
    assert (code.expires, code.version, code.count) == (None, None, 9)


# -- a new key ----------------------------------------------------------------------------


def test_reissue_keeps_all_terms_and_can_be_repeated(key, new_key):
    (old,) = codes_of(run(f"{SELL} {TERMS} --option overdraft=2"))
    run(f"{UNBOUND} --id expired --expires 2020-01-01")
    run(f"{UNBOUND.replace('Acme', 'Bolt')} --id o-2 --vendor Example")
    renew = "renew {} --key new/vendor.key --expires 2091-12-31"
    assert "`licraft vendor reissue`" in run(renew.format("o-1"), status=2).stderr
    first, again = run(REISSUE), run(REISSUE)
    assert first.stdout == again.stdout
    assert "wider" not in first.stderr
    acme, bolt = (read_code(text, [new_key.public]) for text in first.stdout.split())
    assert (acme.trusted, acme.replaces, acme.expires) == (True, ("o-1",), old.expires)
    assert inherited_terms(acme) == inherited_terms(old) | {"vendor": new_key.public.fingerprint}
    assert bolt.vendor == "Example"
    assert [sale.code for sale in Register("sales.csv").reissue(new_key, [key.public], "Bolt")] == [
        bolt
    ]
    assert codes_of(run(renew.format(acme.id)))[0].id == "o-1:2091-12-31"


@pytest.mark.parametrize("starts", [date(2091, 1, 1), date(2090, 12, 1)])
def test_a_reissued_code_and_its_future_renewal_never_add_up(new_key, starts):
    run(f"{SELL} {TERMS}")
    run(f"renew o-1 --key vendor.key --starts {starts} --expires 2091-12-31")
    current, renewal = codes_of(run(REISSUE))
    assert ((starts - current.expires).days, renewal.starts) == (1, starts)
    assert codes_of(run(REISSUE)) == [current, renewal]
    run(f"upgrade {renewal.id} --key new/vendor.key --version 2028")
    days = (date(2090, 6, 1), date(2090, 12, 15), date(2091, 6, 1))
    assert [max_leasable_seats(day) for day in days] == [5, 5, 5]


def test_reissue_does_not_revive_a_code_of_the_first_release(key, new_key):
    for version in ("1", "2"):
        code = old_code(key, feature="cad", count=5, id=f"v{version}", version=version)
        Register("sales.csv").record("Acme", read_code(code, [key.public]))
    assert [code.version for code in codes_of(run(REISSUE))] == ["2"]
    assert max_leasable_seats(date(2090, 1, 1)) == 5


def test_reissue_signs_only_what_the_old_key_has_signed(new_key):
    other = write_keys(Path("other"))
    foreign = make_code(other, feature="cad", count=999, id="o-9")
    Register("sales.csv").record("Acme", read_code(foreign, [other.public]))
    assert "signed none of the current codes" in run(REISSUE, status=2).stderr
    assert "same as the new key" in run(REISSUE.replace("new/", ""), status=2).stderr
    run(UNBOUND)
    done = run(REISSUE)
    assert [code.count for code in codes_of(done)] == [5]
    assert "o-9 for Acme is skipped" in done.stderr


# -- restores and copies ------------------------------------------------------------------

RESTORED = ", restored 2030-02-02 from a backup of 2030-02-01"
RESTORE, COPY = "restored on 2030-02-02 from a backup of 2030-02-01", "POSSIBLE COPY"


def write_request(history):
    """Save a quoted request. Each letter is an instance, which was restored if it is a capital."""
    lines = [f"instance  {12 * id.lower()}{RESTORED * id.isupper()}" for id in history]
    text = "".join(f">   {line}\r\n" for line in (f"pool key  {POOL_KEY}", *lines))
    Path("request.txt").write_text(text)


@pytest.mark.parametrize(
    ("histories", "expected"),
    [
        (["a", "a"], None),
        (["a", ""], None),  # from a server of an earlier release
        (["aB", "aB"], None),
        (["aB"], RESTORE),
        (["a", "aB"], RESTORE),
        (["a", "aBC"], RESTORE),
        (["a", "B"], RESTORE),  # from a backup of an earlier release
        (["a", "b"], COPY),
        (["a", "aB", "a"], COPY),
        (["a", "B", "a"], COPY),
        (["aB", "aC"], COPY),
    ],
)
def test_the_register_warns_of_restores_and_copies_but_sells(histories, expected):
    for number, history in enumerate(histories):
        write_request(history)
        done = run(f"{SELL} --id o-{number} --pool-key request.txt")
    assert [word for word in (RESTORE, COPY) if word in done.stderr] == [*filter(None, [expected])]
    assert len(Path("sales.csv").read_text("utf-8").splitlines()) == 1 + len(histories)


def test_renewals_upgrades_and_orders_check_the_request(key):
    write_request("a")
    run(f"{SELL} {TERMS}".replace(POOL_KEY, "request.txt"))
    write_request("aB")
    options = "--key vendor.key --request request.txt"
    assert RESTORE in run(f"renew o-1 --expires 2091-12-31 {options}").stderr
    write_request("a")
    assert COPY in run(f"upgrade o-1:2091-12-31 --version 2028 {options}").stderr
    with pytest.warns(LicenseWarning, match=COPY):
        Register("sales.csv").renew(key, "o-1:v2028", "30d", pool_history=[{"id": 12 * "c"}])
    order = {"customer": "Acme", "feature": "sim", "count": 1, "pool_key": POOL_KEY}
    for id, status, said in ((12 * "d", 0, COPY), ("d", 2, "`pool_history` is wrong")):
        text = json.dumps(order | {"pool_history": [{"id": id}]})
        assert said in run("sign --key vendor.key", text, status).stderr
    run(f"{UNBOUND} --id unbound --expires 30d")
    said = run(f"renew unbound --expires 30d {options}", status=2).stderr
    assert "not bound to the pool of this request" in said


def test_a_damaged_file_of_requests_does_not_prevent_a_sale():
    write_request("a")
    Path("sales.pools.json").write_text("{")
    done = run(f"{SELL} --pool-key request.txt")
    assert "restores are not checked" in done.stderr
    assert len(codes_of(done)) == 1
