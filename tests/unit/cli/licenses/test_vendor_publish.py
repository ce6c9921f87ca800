"""The files that a vendor publishes for its customers' pools."""

import json
import os
import shlex
import stat
from pathlib import Path

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.licensing import update_files
from licraft.licensing.keys import load_public_keys
from licraft.licensing.update_files import name_update_file, read_update_file
from licraft.vendor import read_code

KEY_A = 43 * "a"
KEY_B = 43 * "b"
URL = "https://example.com/licenses"
PUBLISH = "publish www --pub vendor.pub"

pytestmark = pytest.mark.usefixtures("key", "default_register")


def run(words, status=0):
    done = CliRunner().invoke(cli, ["vendor", *shlex.split(words)])
    assert done.exit_code == status, done.output
    return done


def sell(id, customer, pool_key=None, more=""):
    bound = f"--pool-key {pool_key}" if pool_key else "--any-pool"
    terms = f"--id {id} --customer {customer} --feature cad --count 5 --expires 2090-12-31"
    run(f"code --key vendor.key {terms} {bound} {more}")


def read_published_ids(pool_key, key_number=0):
    key = load_public_keys(Path("vendor.pub"))[key_number]
    text = Path("www", name_update_file(key, pool_key)).read_text()
    return sorted(read_code(code, ()).id for code in read_update_file(text, key, pool_key))


def test_each_pool_gets_a_public_file_that_changes_only_with_its_codes():
    sell("a", "Acme", KEY_A)
    sell("b", "Zenit", KEY_B)
    sell("unbound", "Nord")
    umask = os.umask(0o077)
    try:
        done = run(PUBLISH)
    finally:
        os.umask(umask)
    assert "left out unbound for Nord" in done.stderr
    assert "no `Updates:` line" in done.stderr
    assert (read_published_ids(KEY_A), read_published_ids(KEY_B)) == (["a"], ["b"])
    before = {path: path.stat() for path in Path("www").iterdir()}
    assert [stat.S_IMODE(each.st_mode) for each in before.values()] == [0o644, 0o644]
    assert stat.S_IMODE(Path("www").stat().st_mode) == 0o755

    Path("www/index.html").write_text("Hello")
    run("renew a --expires 1y --key vendor.key")
    assert "2 files, 1 changed" in run(PUBLISH).stdout
    assert read_published_ids(KEY_A) == ["a", "a:2091-12-31"]
    assert sum(path.stat().st_ino != old.st_ino for path, old in before.items()) == 1
    assert Path("www/index.html").read_text() == "Hello"


def test_a_code_that_has_moved_leaves_the_file_of_its_old_pool():
    sell("a", "Acme", KEY_A)
    run(PUBLISH)
    sell("moved", "Acme", KEY_B, "--replaces a")
    run(PUBLISH)
    assert (read_published_ids(KEY_A), read_published_ids(KEY_B)) == ([], ["moved"])


def test_two_customers_with_one_pool_key_share_a_file_with_a_warning():
    sell("a", "Acme", KEY_A)
    sell("b", "Zenit", KEY_A)
    assert "has codes for Acme and Zenit" in run(PUBLISH).stderr
    assert read_published_ids(KEY_A) == ["a", "b"]


def test_each_key_of_a_rotation_has_its_own_file_and_address():
    sell("a", "Acme", KEY_A)
    run(f"keygen new --updates-url {URL}")
    left_out = json.loads(run("publish www --pub new/vendor.pub --json").stdout)["left_out"]
    assert left_out == [{"id": "a", "customer": "Acme"}]
    reissued = run("reissue --key new/vendor.key --old-pub vendor.pub").stdout
    old = load_public_keys(Path("vendor.pub"))[0]
    with Path("vendor.pub").open("a") as file:
        file.write(f"Call us at any time.\n{Path('new/vendor.pub').read_text()}")
    (warning,) = run(PUBLISH).stderr.splitlines()
    assert old.fingerprint in warning
    assert read_published_ids(KEY_A) == ["a"]
    assert read_published_ids(KEY_A, 1) == [read_code(reissued.strip(), ()).id]

    run(f"updates-url {URL}/2 --pub vendor.pub")
    assert [key.updates_url for key in load_public_keys(Path("vendor.pub"))] == [f"{URL}/2"] * 2
    text = Path("vendor.pub").read_text()
    assert text.count("Updates:") == 2
    assert "Call us" in text
    assert not run(PUBLISH).stderr


@pytest.mark.parametrize("url", ["http://example.com", "example.com", f"{URL}?a=1", f"{URL}\nx"])
def test_an_address_that_no_pool_can_use_is_refused(url):
    before = Path("vendor.pub").read_text()
    assert "the address must" in run(f"updates-url '{url}' --pub vendor.pub", 2).stderr
    run(f"keygen new --updates-url '{url}'", 2)
    assert Path("vendor.pub").read_text() == before
    assert not Path("new").exists()


def test_a_directory_with_secrets_is_refused():
    sell("a", "Acme", KEY_A, "--out mail")
    for directory in (".", "mail"):
        assert "would become public" in run(f"publish {directory} --pub vendor.pub", 2).stderr
    assert not list(Path().rglob("*.update"))


def test_a_pool_with_too_many_codes_does_not_stop_the_others(monkeypatch):
    monkeypatch.setattr(update_files, "MAX_UPDATE_BYTES", 600)
    sell("a1", "Acme", KEY_A)
    sell("a2", "Acme", KEY_A)
    sell("b", "Zenit", KEY_B)
    assert "the file for Acme is not written" in run(PUBLISH, 2).stderr
    assert read_published_ids(KEY_B) == ["b"]
