"""Signing warns about a vendor's likely mistakes; a repeated order or renewal gives the same
code.
"""

import json
import warnings
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import licraft.vendor
from licraft.cli.main import cli
from licraft.core.licenses.license import LicenseCode, LicenseFile, compute_entitlements
from licraft.licensing.codes import read_code
from licraft.licensing.keys import generate, load_public_key
from licraft.licensing.lint import lint_pool_license_codes
from licraft.vendor import LicenseWarning

POOL_KEY = 43 * "k"
REQUEST = (
    f"> Request for license codes\n>   pool      acme\n>   pool key  {POOL_KEY}\n> The vendor\n"
)

pytestmark = pytest.mark.usefixtures("key")


def run(*arguments: str, stdin: str = "") -> Result:
    return CliRunner().invoke(cli, ["vendor", *arguments], input=stdin)


def made(*arguments: str) -> tuple[LicenseCode, list[str]]:
    """Create a code, and return it with the warnings that follow the line about its effect."""
    done = run("code", "--key", "vendor.key", *arguments)
    assert done.exit_code == 0, done.output
    assert len(done.stdout.splitlines()) == 1
    effect, *doubts = done.stderr.splitlines()
    assert "seat" in effect
    return read_code(done.stdout, [load_public_key(Path("vendor.pub"))]), doubts


def seats(day: date, *codes: LicenseCode) -> int:
    file = LicenseFile("acme", 1, "", codes)
    return compute_entitlements(file, "acme", day, pool_key=POOL_KEY)["cad"].count


CAD = ("--feature", "cad", "--count", "5")
NEVER = ("--expires", "never")


def test_a_renewal_names_the_old_code_and_neither_doubles_nor_loses_a_seat():
    terms = ("--pool-key", POOL_KEY, "--option", "module=flow", "--option", "overdraft=2")
    old, _ = made(*CAD, *terms, "--id", "order-9", "--expires", "2130-12-31")
    Path("old.code").write_text(old.code)
    renew = ("--renews", "old.code", "--expires", "365d")
    new, doubts = made(*renew)
    assert doubts == ["licraft: wider than order-9: expires 2130-12-31 -> 2131-12-31"]
    assert (new.starts, new.expires) == (date(2131, 1, 1), date(2131, 12, 31))
    assert (new.count, new.pool_key, new.options[:2]) == (5, POOL_KEY, old.options[:2])
    days = [date(2130, 12, 30) + timedelta(days=n) for n in range(4)]
    assert [seats(day, old, new) for day in days] == [5, 5, 5, 5]
    assert made(*renew)[0] == new  # Mailed twice it adds nothing.
    order = json.dumps({"renews": old.code, "expires": "365d"})
    assert run("sign", "--any-pool", "--key", "vendor.key", stdin=order).stdout.strip() == new.code
    more, _ = made("--renews", new.code, "--expires", "2132-12-31", "--count", "8")
    assert (more.id, more.count) == ("order-9:2132-12-31", 8)
    assert seats(date(2132, 1, 1), old, new, more) == 8


def test_invalid_renewals_are_refused():
    old, _ = made(*CAD, "--expires", "2130-12-31")
    foreign = licraft.vendor.make_code(generate(), feature="cad", count=900)
    for arguments, message in (
        (
            ["--renews", old.code],
            "the old code expires on 2130-12-31: specify when the new code expires",
        ),
        (["--renews", foreign], "was not signed by this key"),
        (["--renews", old.code, "--feature", "sim", "--expires", "9d"], "the old code is for cad"),
        (["--feature", "cad"], "Missing option '--count'"),
    ):
        done = run("code", "--key", "vendor.key", *arguments)
        assert (done.exit_code, done.stdout) == (2, "")
        assert message in done.stderr


def test_a_code_that_adds_up_says_how_to_renew_one():
    def effect(*arguments: str) -> str:
        return run("code", "--key", "vendor.key", *CAD, *arguments).stderr

    assert (
        "the seats of other codes (to renew an existing code instead, use --renews CODE)"
        in effect()
    )
    assert "--renews" not in effect("--starts", "2130-01-01") + effect(
        "--replaces", "order-9", *NEVER
    )
    assert effect("--json") == ""


def test_term_is_a_number_of_whole_days():
    before = datetime.now(UTC).date()
    expires = made(*CAD, "--expires", "30d")[0].expires
    assert before <= expires - timedelta(days=30) <= datetime.now(UTC).date()
    assert made(*CAD, "--starts", "2130-01-01", "--expires", "52w")[0].expires == date(2130, 12, 30)
    order = {"feature": "cad", "count": 1, "starts": "2130-02-01", "expires": "28d", "id": "a"}
    done = run("sign", "--any-pool", "--key", "vendor.key", stdin=json.dumps(order))
    assert (read_code(done.stdout, ()).expires, done.stderr) == (date(2130, 2, 28), "")
    for text in ("30", "36h", "0d", "30x", "99999999d"):
        done = run("code", "--key", "vendor.key", *CAD, "--expires", text)
        assert (done.exit_code, "expected YYYY-MM-DD" in done.stderr) == (2, True)


@pytest.mark.parametrize(
    ("terms", "said"),
    [
        ({"expires": "2020-01-01"}, "the code expired on 2020-01-01"),
        ({"options": {"share_limit": "4"}}, "no effect without `share`"),
        ({"options": {"offline": "1m"}}, "'1m', less than an hour: a month is 30d"),
        ({"options": {"offline": "90"}}, "'90', which is in seconds: write 90s, or 90d for days"),
        ({"options": {"ofline": "90d"}}, "ignore the option 'ofline' (did you mean offline?)"),
        (
            {"options": {"Over-Draft": "2"}},
            "ignore the option 'Over-Draft' (did you mean overdraft?)",
        ),
        (
            {"version": "all"},
            "'all' is not a version number: omit the version to cover all versions",
        ),
        ({"replaces": ["order-1"], "expires": "never"}, "replaces order-1, which is its own id"),
    ],
)
def test_likely_mistake_is_signed_with_a_warning(key, terms, said):
    order = {"feature": "cad", "count": 1, "id": "order-1", **terms}
    arguments = ["--feature", "cad", "--count", "1", "--id", "order-1"]
    for name, value in terms.items():
        for each in [value] if isinstance(value, str) else value:
            pair = f"{each}={value[each]}" if isinstance(value, dict) else each
            arguments += [f"--{name.removesuffix('s') if name == 'options' else name}", pair]
    code, doubts = made(*arguments)
    assert [said in line for line in doubts] == [True]
    done = run("sign", "--any-pool", "--key", "vendor.key", stdin=json.dumps(order))
    assert (done.exit_code, done.stdout.strip()) == (0, code.code)
    assert f"licraft: line 1: {doubts[0].removeprefix('licraft: ')}\n" == done.stderr
    with pytest.warns(LicenseWarning) as warned:
        assert licraft.vendor.sign_payload(key, json.dumps(order)) == code.code
    assert [said in str(each.message) for each in warned] == [True]
    assert warned[0].filename == __file__


@pytest.mark.parametrize(
    ("terms", "said"),
    [
        ({"options": {"share": "user,"}}, "`share` is 'user,': expected some of id, user,"),
        ({"options": {"share": "user,,hots"}}, "`share` is 'user,,hots': expected some of id,"),
        ({"options": {"overdraft": "0"}}, "beyond the licensed count, from 1 to 999999"),
        ({"options": {"share": "usr,host"}}, "`share` is 'usr,host': expected some of id, user,"),
        ({"options": {"share": "user", "share_limit": "few"}}, "`share_limit` is 'few'"),
        ({"options": {"linger": "5 moments"}}, "`linger` is '5 moments': expected a duration"),
        ({"options": {"min_idle": "1,5h"}}, "`min_idle` is '1,5h': expected a duration"),
        ({"options": {"offline": "14 Tage"}}, "`offline` is '14 Tage': expected a duration"),
        ({"options": {"overdraft": "10%"}}, "`overdraft` is '10%': expected the number"),
        ({"pool": "ACME GmbH"}, "'ACME GmbH' is not a valid pool name: expected a name of"),
        ({"expires": "2027-02-30"}, "a valid date as YYYY-MM-DD, but 2027-02-30 does not exist"),
        ({"expires": "permanent"}, "or `never` for a license without an end"),
    ],
)
def test_terms_that_servers_cannot_parse_are_not_signed(key, terms, said):
    """Nobody would notice before a customer misses something."""
    order = json.dumps({"feature": "cad", "count": 1, "id": "order-1", **terms})
    done = run("sign", "--any-pool", "--key", "vendor.key", stdin=order)
    assert (done.exit_code, done.stdout, said in done.stderr) == (2, "", True)
    with pytest.raises(licraft.vendor.LicenseError, match="expected"):
        licraft.vendor.sign_payload(key, order)


def test_old_code_with_an_invalid_option_warns_at_installation():
    code, _ = made(*CAD, "--id", "order-1")
    old = replace(code, options=(*code.options, ("offline", "forever")))
    [line] = lint_pool_license_codes([old], date(2026, 12, 24))
    assert line.startswith("cad: code order-1: the option `offline` is 'forever': expected a dur")
    assert list(lint_pool_license_codes([old], date(2026, 12, 24), frozenset({old.code}))) == []


def test_several_features_in_one_code_cause_a_warning():
    _, [doubt] = made("--feature", "cad, sim", "--count", "1", "--id", "order-1")
    assert "the feature name 'cad, sim' looks like a list: each feature needs its own code" in doubt


def test_valid_orders_are_signed_without_a_warning(key):
    options = {"share": "user, host", "share_limit": "4", "linger": "5m", "module": "flow"}
    options |= {"offline": "0", "min_idle": "0s"}
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        licraft.vendor.make_code(key, feature="cad", count=1, options=options)


def test_orders_without_an_id_are_counted():
    orders = '{"feature": "cad", "count": 5}\n{"feature": "cad", "count": 5, "id": "order-9"}'
    done = run("sign", "--any-pool", "--key", "vendor.key", stdin=orders)
    assert (done.exit_code, len(done.stdout.splitlines())) == (0, 2)
    assert "1 of 2 orders have no `id`" in done.stderr


def test_license_file_warns_of_a_duplicate_order_and_a_mistyped_upgrade():
    def file(*codes: LicenseCode) -> str:
        done = run("file", "--sequence", "1", *(code.code for code in codes))
        assert done.exit_code == 0
        return done.stderr

    nine, again = (made(*CAD, "--id", id)[0] for id in ("order-9", "order-9b"))
    assert "the codes order-9 and order-9b differ only in their id" in file(nine, again)
    upgrade = made(*CAD, "--replaces", "oder-9", *NEVER, "--id", "order-10")[0]
    assert "replaces oder-9, and no code here has that id (did you mean order-9?)" in file(
        nine, upgrade
    )
    assert file(upgrade) == file(nine) == ""


@pytest.mark.parametrize(("other", "warns"), [("order-2:2031-12-31", False), ("order-4", True)])
def test_an_upgrade_may_replace_a_renewal_that_the_pool_has_skipped(other, warns):
    codes = [made(*CAD, "--id", id)[0] for id in ("order-2", "order-3")]
    codes.append(made(*CAD, *NEVER, "--replaces", "order-2", "--replaces", other)[0])
    done = run("file", "--sequence", "1", *(code.code for code in codes))
    assert (done.exit_code, "no code here has that id" in done.stderr) == (0, warns)


def test_a_pools_key_is_taken_from_its_request():
    Path("mail.txt").write_text(REQUEST)
    assert made(*CAD, "--pool-key", "mail.txt")[0].pool_key == POOL_KEY
    done = run("code", "--key", "vendor.key", *CAD, "--pool-key", "vendor.pub")
    assert (done.exit_code, "not a license request" in done.stderr) == (2, True)
