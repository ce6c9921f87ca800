"""`vendor refuse` keeps the list in vendor.pub, also when an old register is restored."""

import json
import shlex
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.runner.dates import today

from licraft.cli.main import cli
from licraft.client import Client, NotLicensed
from licraft.licensing.keys import generate, load_public_keys, load_refusals, public_text
from licraft.offline.machine_id import read_machine_id
from licraft.schema.refusal_list import ALWAYS, hash_code, hash_pool_key

KEY_A, KEY_B = 43 * "a", 43 * "b"
SELL = "code --key vendor.key --customer Acme --feature cad"
CANCEL, MOVE = "cancel --key vendor.key", "move --key vendor.key"
DELIVER = "deliver out --pub vendor.pub"
REFUSE = "refuse --pub vendor.pub"
PUBLIC, REGISTER = Path("vendor.pub"), Path("sales.csv")

pytestmark = pytest.mark.usefixtures("key", "default_register")


def run(words, status=0):
    done = CliRunner().invoke(cli, ["vendor", *shlex.split(words)])
    assert done.exit_code == status, done.output
    return done


def day(days):
    return today() + timedelta(days)


def sell(id="a"):
    return run(f"{SELL} --id {id} --count 10 --expires {day(20)} --pool-key {KEY_A}")


def entry_of(sold):
    return hash_code(sold.stdout.strip())


def test_the_list_has_canceled_and_moved_codes_with_their_last_days():
    now, later, moved, _ = (entry_of(sell(id)) for id in "abcd")
    PUBLIC.write_text(PUBLIC.read_text() + public_text(generate().public))
    keys = load_public_keys(PUBLIC)
    run(f"{CANCEL} a --yes")
    run(f"{CANCEL} b --expires {day(5)} --yes")
    run(f"{MOVE} c --pool-key {KEY_B}")
    assert "3 added, 0 expired: build your next release" in run(REFUSE).stdout
    assert load_refusals(PUBLIC) == {now: ALWAYS, later: day(5), moved: ALWAYS}
    text = PUBLIC.read_text()
    assert json.loads(run(f"{REFUSE} --json").stdout) == {"entries": 3, "added": 0, "removed": 0}
    assert (PUBLIC.read_text(), load_public_keys(PUBLIC)) == (text, keys)


def test_an_application_with_the_file_refuses_the_code():
    code = run(f"{SELL} --id a --machine {read_machine_id()}").stdout
    run(f"{CANCEL} a --yes")
    with Client([], vendor_key=PUBLIC, license=code) as client:
        assert client.checkout("cad").id == "a"
    run(REFUSE)
    with (
        Client([], vendor_key=PUBLIC, license=code) as client,
        pytest.raises(NotLicensed, match="was canceled by the vendor"),
    ):
        client.checkout("cad")


def test_an_expired_code_leaves_the_list():
    old = run(
        f"{SELL} --id a --count 1 --pool-key {KEY_A} --starts {day(-90)} --expires {day(-30)}"
    )
    PUBLIC.write_text(f"Refuse: {entry_of(old)}\n{PUBLIC.read_text()}")
    assert "0 entries, 0 added, 1 expired" in run(REFUSE).stdout
    assert "Refuse" not in PUBLIC.read_text()


def test_an_old_register_cannot_shorten_the_list():
    sell()
    backup = REGISTER.read_bytes()
    unknown = entry_of(sell("b"))
    for id in "ab":
        run(f"{CANCEL} {id} --yes")
    run(REFUSE)
    listed = load_refusals(PUBLIC)
    REGISTER.write_bytes(backup)
    for command in (REFUSE, DELIVER, "publish www --pub vendor.pub"):
        assert "refuses a, but the register is missing" in run(command, status=2).stderr
    assert not Path("www").exists()
    run(f"{CANCEL} a --yes")
    assert f"1 entry that the register does not know, such as {unknown}" in run(REFUSE).stderr
    assert load_refusals(PUBLIC) == listed


def test_a_leaked_pool_key():
    sell()
    leak = f"{REFUSE} --pool-key {KEY_A}"
    assert "Acme would lose a: first run `licraft vendor move`" in run(leak, status=1).stderr
    assert "has no code for the pool key" in run(f"{REFUSE} --pool-key {KEY_B}", status=1).stderr
    assert not load_refusals(PUBLIC)
    run(f"{MOVE} a --pool-key {KEY_B}")
    run(leak)
    assert not run(REFUSE).stderr
    assert load_refusals(PUBLIC)[hash_pool_key(KEY_A)] == ALWAYS


def test_a_list_beyond_the_old_limit():
    sell()
    run(f"{CANCEL} a --yes")
    text = PUBLIC.read_text()
    PUBLIC.write_text("#" * (16 * 1024 - len(text) - 1) + "\n" + text)
    assert "grows beyond 16 KiB" in run(REFUSE, status=1).stderr
    run(f"{REFUSE} --yes")
    assert len(load_refusals(PUBLIC)) == 1
    run(REFUSE)


@pytest.mark.parametrize("separator", ["\n", " "])
def test_a_new_address_keeps_the_list(separator):
    sell()
    run(f"{CANCEL} a --yes")
    run(REFUSE)
    PUBLIC.write_text(PUBLIC.read_text().replace("\n", separator))
    run("updates-url https://example.com/licenses --pub vendor.pub")
    assert len(load_refusals(PUBLIC)) == 1


def test_the_private_key_and_a_damaged_list_are_left_alone():
    sell()
    assert "is a private key" in run("refuse --pub vendor.key", status=2).stderr
    PUBLIC.write_text(f"Refuse: 12ab\n{PUBLIC.read_text()}")
    assert "the line `Refuse: 12ab` is damaged" in run(REFUSE, status=2).stderr
