"""Which files setup and deploy take for their own. The rules in Python and in shell must agree."""

import hashlib
import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest
from support.real.foreign_files import add_foreign_files, list_files, list_missing

from licraft.cli.deploy import own_files
from licraft.cli.setup import units
from licraft.cli.setup.installers import delete_units
from licraft.provisioning.pool_directory import read_servers
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files

ROOT = Path(__file__).parents[4]


def run_shell(script, *arguments):
    command = ["sh", "-euc", own_files.SHELL_FUNCTIONS + script, "sh", *arguments]
    subprocess.run(command, check=True, capture_output=True)


def write_release(releases, name=""):
    listed = ["bin/licraft", "runtime/bin/python3", "licenses/a b/LICENSE", "release.json"]
    checksums = "".join(f"{'0' * 64}  {each}\n" for each in listed).encode()
    release = releases / (name or f"1.0.0-{hashlib.sha256(checksums).hexdigest()[:12]}")
    for each in (*listed, "runtime/lib/__pycache__/os.pyc", "vendor-keys/vendor.pub"):
        (release / each).parent.mkdir(parents=True, exist_ok=True)
        (release / each).touch()
    (release / "SHA256SUMS").write_bytes(checksums)
    return release


@pytest.fixture(params=["Python", "shell"])
def delete_release(request):
    if request.param == "shell":
        return lambda release: run_shell('delete_release "$1"', release)
    return lambda release: own_files.delete_files(own_files.list_release_files(release), release)


def test_a_release_is_deleted_without_what_was_added_to_it(tmp_path, delete_release):
    delete_release(write_release(tmp_path))
    assert not any(tmp_path.iterdir())
    release = write_release(tmp_path)
    foreign = add_foreign_files(release, release / "bin")
    delete_release(release)
    assert list_files(tmp_path) == foreign.keys()


def test_a_copy_of_a_release_and_a_link_to_one_stay(tmp_path, delete_release):
    elsewhere = write_release(tmp_path / "elsewhere")
    write_release(tmp_path, "1.0.0-patched")
    (tmp_path / elsewhere.name).symlink_to(elsewhere)
    add_foreign_files(tmp_path)
    before = list_files(tmp_path)
    for entry in sorted(tmp_path.iterdir()):
        delete_release(entry)
    assert list_files(tmp_path) == before


def create_server(directory):
    write_new_pool_files(
        directory, PlannedPool("office", plan_local_servers(1, 7700)), datetime.now(UTC)
    )
    return read_servers(directory)[0]


@pytest.mark.parametrize("language", ["Python", "shell"])
def test_only_a_version_that_this_pool_has_installed_is_overwritten(tmp_path, language):
    installed = tmp_path / "etc"
    installed.mkdir()
    file = installed / "server.yaml"

    def install(server, content):
        if language == "Python":
            own_files.InstallRecord(installed, server).write({file: content}, 0o644)
        else:
            record = installed / own_files.format_record_name(server)
            script = 'record=$1; add_to_record "$2"; keep_unless_recorded "$3"'
            run_shell(script, record, own_files.format_record_line(file, content), file)
            file.write_bytes(content)
        assert own_files.InstallRecord(installed, server).list_files() == [file]
        return sorted(path.read_bytes() for path in installed.glob("server.yaml*"))

    server, namesake = (create_server(tmp_path / name) for name in ("pool", "other"))
    assert install(server, b"1") == [b"1"]
    assert install(server, b"2") == [b"2"]
    file.write_bytes(b"edited")
    assert install(server, b"3") == [b"3", b"edited"]
    assert install(namesake, b"4") == [b"3", b"4", b"edited"]


def test_the_servers_files_are_those_of_the_manual(tmp_path):
    section = (ROOT / "docs/reference/capacity.rst").read_text().partition("data-directory-files")
    names = {*re.findall(r"(?m)^   \* - ``(.+)``$", section[2])} - {"usage", "processes"}
    assert len(names) > 15
    names |= {"audit.log.16", "former.log.1", "license.previous", "record.new", "journal.new"}
    names |= {"usage/usage-000001-2027-01-02.jsonl.gz", "usage/sites/lyon/status.json"}
    for name in (*names, *(f"processes/alpha-2/{each}" for each in names)):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    foreign = add_foreign_files(tmp_path, tmp_path / "usage")
    for name in ("beta/journal", "journal.damaged-1", "audit.log.txt"):
        foreign[tmp_path / name] = ""
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    own_files.delete_files(own_files.list_data_files(tmp_path), tmp_path)
    assert (list_files(tmp_path), list_missing(foreign)) == (foreign.keys(), [])


def test_an_edited_unit_is_set_aside(tmp_path):
    files = units.render_daily_units(['/home/o\'b "x"/licraft', "setup", "--daily"])
    files["user.service"] = units.render_user_server(["/opt/licraft", "run"])
    files["setup.conf"] = units.render_visible_paths([Path("/srv/a"), Path("/srv/b c")])
    edited = files[units.DAILY_TIMER].replace("=daily", "=hourly")
    for name, text in (files | {"edited.timer": edited}).items():
        (tmp_path / name).write_text(text)
    assert len(delete_units(sorted(tmp_path.iterdir()))) == len(files)
    (kept,) = tmp_path.iterdir()
    assert (kept.read_text(), kept.suffix[:8]) == (edited, ".before-")
