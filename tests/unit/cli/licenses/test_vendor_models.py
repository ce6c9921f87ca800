"""`licraft vendor` signs, records, renews and moves the codes of each license model."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.licensing.license_models import model_terms
from licraft.offline.machine_id import format_machine_id
from licraft.vendor import LicenseError, Register, make_code, read_code, write_keys

SIGN = "code --key vendor.key --feature cad"
REGISTER = "--key vendor.key --register sales.csv"
SELL = f"code {REGISTER} --customer Acme --feature cad"
OLD, NEW = (format_machine_id([("system", name), ("disk", name)]) for name in (b"old", b"new"))
MODELS = {
    f"--machine {OLD}": {"machine": OLD},
    f"--machine {OLD} --trial 2w --count 4": {"machine": OLD, "trial_days": "14d", "count": 4},
    "--trial 14": {"trial_days": 14},
    "--uncounted": {"uncounted": True},
    "--named-users 3 --reassign-after 0": {"named_users": 3, "reassign_after": 0},
    "--named-users 3 --reassign-after 30d --count 2": {
        **{"named_users": 3, "reassign_after": "30d", "count": 2}
    },
}

pytestmark = pytest.mark.usefixtures("key")


def run(words, *more, stdin="", status=0, group="vendor"):
    done = CliRunner().invoke(cli, [group, *words.split(), *more], input=stdin)
    assert done.exit_code == status, done.output
    assert "1000000000" not in done.output
    return done


def codes_of(done):
    return [read_code(text, ()) for text in done.stdout.split()]


def restrictions(code):
    return code.count, model_terms(code)


@pytest.mark.parametrize("flags", MODELS)
def test_flags_and_orders_make_the_same_code(flags):
    order = json.dumps({"id": "a", "feature": "cad", **MODELS[flags]})
    assert (
        run("sign --key vendor.key --any-pool", stdin=order).stdout
        == run(f"{SIGN} --id a {flags}").stdout
    )


def test_a_pasted_machine_id_is_signed_in_its_standard_form(key):
    pasted = f"> {OLD[:15].lower()}\r\n> {OLD[15:]}."
    plain = run(f"{SIGN} --id a --machine {OLD}")
    assert run(f"{SIGN} --id a --uncounted --machine", pasted).stdout == plain.stdout
    assert make_code(key, id="a", feature="cad", machine=pasted) == plain.stdout.strip()
    assert "servers" not in plain.stderr


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (f"--machine {OLD.replace('-K', '-P')}", "typing error"),
        ("--machine laptop", "not a complete machine ID"),
        *((f"--trial {days}", "whole days from 1 to 365") for days in ("0", "36h", "1m", "366")),
        ("--trial 14d --pool acme", "a trial code cannot have `pool`"),
        (f"--machine {OLD} --pool-key {'A' * 43}", "a node-locked code cannot have `pool_key`"),
        ("--trial 14d --max-ttl 5m", "cannot have `max_ttl`"),
        ("--trial 14d --no-write-off", "cannot have `no_write_off`"),
        ("--trial 14d --named-users 2", "cannot have `named_users`"),
        ("--trial 14d --count 2 --option overdraft=1", "cannot have `overdraft`"),
        ("--uncounted --count 2", "both `uncounted` and `count`"),
        ("--named-users 2 --option overdraft=1", "no count to exceed"),
        ("--count 2 --reassign-after 0", "Missing option '--named-users'"),
        ("--paid-with units --price 2 --named-users 2", "a price code cannot have"),
        ("--feature sim --uncounted", "repeated only with --trial"),
    ],
)
def test_terms_that_cannot_work_are_refused(flags, reason):
    assert reason in run(f"{SIGN} {flags}", status=2).stderr


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        (f"--machine {format_machine_id([('name', b'pc')])}", "host name alone"),
        ("--trial 14d --option share=user", "`share` has no effect without a license server"),
        ("--trial 14d --grace-days 3", "no effect without `expires`"),
    ],
)
def test_likely_mistakes_cause_a_warning(flags, warning):
    assert warning in run(f"{SIGN} {flags}").stderr


@pytest.mark.parametrize("flags", MODELS)
def test_renewals_upgrades_and_reissues_keep_every_restriction(flags):
    binding = "" if MODELS[flags].keys() & {"machine", "trial_days"} else "--any-pool"
    sold = run(f"{SELL} --id a --version 1 --expires 2090-12-31 {flags} {binding}")
    write_keys(Path("new"))
    later = [
        *codes_of(run("code --key vendor.key --expires 365d --renews", sold.stdout)),
        *codes_of(run(f"upgrade a --version 2 {REGISTER}")),
        *codes_of(run(f"renew a:v2 --expires 365d {REGISTER}")),
        *codes_of(run("reissue --key new/vendor.key --old-pub vendor.pub --register sales.csv")),
    ]
    (first,) = codes_of(sold)
    # A local renewal replaces its predecessor at once, so only the renewal is reissued.
    assert list(map(restrictions, later)) == [restrictions(first)] * (4 if first.is_local else 5)
    rows = json.loads(run("list --register sales.csv --json").stdout)["sales"]
    assert [row["id"] for row in rows if row["status"] == "valid"] == [later[3].id]
    assert all(MODELS[flags].keys() <= row.keys() for row in rows)
    assert run("list --register sales.csv --ending 99999").stderr == ""
    assert "1000000000" not in Path("sales.csv").read_text()
    assert "already used" in run(f"{SELL} --id a --count 1", status=2).stderr
    run("inspect - --json", stdin=sold.stdout)


def test_a_replacement_that_drops_a_restriction_is_reported():
    run(f"{SELL} --id a --named-users 3 --count 2 --reassign-after 30d --any-pool")
    wider = "--named-users 4 --uncounted --reassign-after 1d"
    said = run(f"{SELL} --id b --replaces a {wider}").stderr
    assert "seats 2 -> uncounted; named users 3 -> 4; reassign_after 30d -> 1d" in said
    floating = f"{SELL} --id c --replaces b --without named-users"
    assert "`count`" in run(floating, status=2).stderr
    assert "named users 4 -> anyone" in run(f"{floating} --count 9").stderr
    assert "cannot have both kinds" in run(f"{SELL} --id d --named-users 1 --any-pool").stderr
    run(f"{SELL} --id m --machine {OLD}")
    assert codes_of(run(f"{SELL} --replaces m --trial 30d"))[0].machine == OLD


def test_a_renewal_can_add_or_remove_the_count_but_not_leave_the_pool():
    old = run(f"{SIGN} --count 5 --option overdraft=1").stdout
    uncounted = run(f"{SIGN} --uncounted --renews", old)
    assert "seats 5 -> uncounted" in uncounted.stderr
    assert codes_of(run(f"{SIGN} --count 3 --renews", uncounted.stdout))[0].count == 3
    assert "is for a pool" in run(f"{SIGN} --machine {OLD} --renews", old, status=2).stderr


def test_a_node_locked_license_moves_at_once_and_only_once(key):
    run(f"{SELL} --id a --machine {OLD} --expires 2090-12-31")
    done = run(f"renew a --machine {NEW} {REGISTER}")
    (moved,) = codes_of(done)
    assert (moved.machine, moved.starts, str(moved.expires)) == (NEW, None, "2090-12-31")
    assert "the old code keeps working" in done.stderr
    assert run(f"renew a --machine {NEW} {REGISTER}").stdout == done.stdout
    register, third = Register("sales.csv"), format_machine_id([("system", b"third")])
    with pytest.raises(LicenseError, match="already been replaced"):
        register.renew(key, "a", "2090-12-31", machine=third)
    for machine in (OLD, NEW):
        moved = register.move(key, moved.id, machine).code
    listed = run("list --register sales.csv").stdout
    assert [listed.count(each) for each in ("canceled", "superseded", " valid ")] == [3, 0, 1]


def test_the_features_of_a_trial_share_an_id_also_after_a_reissue():
    assert len({code.id for code in codes_of(run(f"{SIGN} --feature sim --trial 9"))}) == 1
    sell = f"{SELL} --feature sim --trial 9 --id t --version 1"
    sold = run(sell)
    assert [(code.id, code.feature) for code in codes_of(sold)] == [("t", "cad"), ("t", "sim")]
    assert run(sell).stdout == sold.stdout
    assert "t/sim" in run("list --register sales.csv").stdout
    orders = [{"id": "t", "feature": f, "trial_days": 9, "version": "1"} for f in ("cad", "sim")]
    assert run("sign --key vendor.key", stdin=json.dumps(orders)).stdout == sold.stdout
    run("sign --key vendor.key", stdin=json.dumps(orders[:1] * 2), status=2)
    for id in ("t", "t/sim"):
        upgraded = run(f"upgrade {id} --version 2 {REGISTER}")
        assert codes_of(upgraded)[0].id == "t:v2"
        assert "starts the trial again" in upgraded.stderr
    write_keys(Path("new"))
    cad, sim = codes_of(
        run("reissue --key new/vendor.key --old-pub vendor.pub --register sales.csv")
    )
    assert (cad.id, cad.feature, sim.feature) == (sim.id, "cad", "sim")


def test_local_codes_make_a_file_for_applications_and_never_one_for_a_pool():
    local, floating = (run(f"{SIGN} {flags}").stdout for flags in ("--trial 9", "--count 1"))
    text = run("file", stdin=local).stdout
    assert ("LICRAFT_LICENSE" in text, text.endswith(local)) == (True, True)
    assert "9-day trial" in run("inspect - --pub vendor.pub", stdin=text).stdout
    for words, codes in (("file --sequence 1", local + floating), ("file --pool acme", local)):
        assert "a pool cannot use" in run(words, stdin=codes, status=2).stderr
    assert "Missing option '--sequence'" in run("file", stdin=floating, status=2).stderr
    for file in (text, local, f"sequence: 1\ncodes:\n- code: {local}"):
        done = run("verify - --pub vendor.pub", stdin=file, status=4, group="license")
        assert "is a trial license for cad, which a pool cannot use" in done.stderr


def test_a_server_check_warns_about_a_local_license():
    run("pool --servers 1", group="init")
    Path("pool/alpha.lic").write_text(run(f"{SIGN} --trial 9").stdout)
    assert "a pool cannot use" in run("--config pool/alpha.yaml --check", group="run").stderr


def test_license_commands_show_uncounted_and_named_user_codes():
    for name, flags in (("a", "--uncounted"), ("b", "--named-users 3")):
        Path(name).write_text(run("file --sequence 1", stdin=run(f"{SIGN} {flags}").stdout).stdout)
    for words in ("verify b --pub vendor.pub", "diff a b"):
        table = run(words, group="license").stdout
        assert ("uncounted" in table, "3 named users, reassignable after 1d" in table) == (
            True,
        ) * 2
        run(words, "--json", group="license")
    both = Path("a").read_text() + Path("b").read_text()
    assert "both kinds" in run("file --sequence 2", stdin=both, status=2).stderr
