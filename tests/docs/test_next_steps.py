"""The next steps that `licraft init` prints lead a newcomer to a seat, when they are pasted."""

import re

import pytest
from click.testing import CliRunner

from docs.page import Command
from docs.reader import Reader
from licraft.cli.main import cli

pytestmark = pytest.mark.gate

_COMMAND = re.compile(r"^ {5}(.*)$", re.MULTILINE)


@pytest.mark.parametrize("option", ["", "--https"])
def test_the_steps_of_a_new_pool_work(tmp_path, forking, option):
    folder, notes = tmp_path / "my pools", tmp_path / "notes"
    folder.mkdir()
    notes.mkdir()
    with Reader("licraft init", folder, notes, forking) as reader:
        reader.follow([Command(0, f"licraft init pool --servers 3 {option} > steps")])
        pasted = _COMMAND.findall((folder / "steps").read_text())
        said = {"licraft exec cad --dir pool -- echo it works": "it works"}
        reader.follow([Command(n, text, said.get(text)) for n, text in enumerate(pasted, start=1)])
    assert len(pasted) == 12
    assert said.keys() <= set(pasted)


@pytest.mark.parametrize(
    ("servers", "starts"),
    [
        (["--server=a=[fd00::a]:1:2", "--server=b=h:1:2"], ["deploy --dir POOL"]),
        (["--servers=2", "--systemd"], ["deploy --dir POOL"]),
        (
            ["--server=a=127.0.0.1:1:2", "--server=b=h:1:2"],
            ["run --config POOL/a.yaml", "deploy b --dir POOL"],
        ),
    ],
)
def test_servers_elsewhere_and_units_are_deployed(tmp_path, servers, starts):
    done = CliRunner().invoke(cli, ["init", str(tmp_path / "pool"), *servers])
    assert done.exit_code == 0, done.output
    pasted = "\n".join(_COMMAND.findall(done.output)).replace(str(tmp_path / "pool"), "POOL")
    assert re.findall(r"licraft ((?:run|deploy) .*)", pasted) == starts
