"""Tab completion of feature and server names in each shell, set up as the manual describes."""

import os
import pty
import re
import select
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import pool_fixture as pool_fixture

from licraft.cli.completion import LOOKUP_TIMEOUT_S

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

PAGE = (Path(__file__).resolve().parents[3] / "docs/reference/commands.rst").read_text("utf-8")
FILES = {"bash": ".bashrc", "zsh": ".zshrc", "fish": ".config/fish/config.fish"}
BEFORE = {"zsh": "autoload -U compinit\ncompinit\n"}
COLORS = re.compile(rb"\x1b\[[?\d;]*[A-Za-z]")
WITHIN_S = 20.0


def completed(line: str, **environ: str) -> list[str]:
    """Return the bash completions for the last word of a command line."""
    words = {"COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    done = subprocess.run(
        [Path(sys.executable).with_name("licraft")],
        env=os.environ | words | environ | {"_LICRAFT_COMPLETE": "bash_complete"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return [text.partition(",")[2] for text in done.stdout.split()]


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("licraft checkout ", ["cad", "cam", "sim"]),
        ("licraft exec ca", ["cad", "cam"]),
        ("licraft seats add s", ["sim"]),
        ("licraft license show --feature s", ["sim"]),
        ("licraft server drain ", ["alpha", "beta", "gamma"]),
        ("licraft holders --at b", ["beta"]),
        ("licraft server add ", []),
        ("licraft site remove ", []),
        ("licraft admin remove ", []),
        ("licraft vendor code --feature ", []),
    ],
)
def test_features_and_servers_are_completed(calm, line, names):
    urls = ",".join(calm.urls.values())
    assert completed(line, LICRAFT_SERVERS=urls, LICRAFT_TOKEN=calm.client) == names


def test_completion_uses_the_server_and_token_options(calm):
    line = f"licraft free --server {calm.urls['beta']} --token {calm.client} s"
    assert completed(line) == ["sim"]


def test_a_slow_pool_is_not_waited_for(calm, pool):
    """The response comes after completion gives up, but before the client's read timeout."""
    server, features = pool.members[0], calm.get("alpha", "/v1/features").body
    server.always["/v1/features"] = Reply(200, features, after_s=LOOKUP_TIMEOUT_S + 1)
    assert completed("licraft free ", LICRAFT_SERVERS=server.url) == []


def test_a_pool_that_does_not_answer_is_not_waited_for():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert completed("licraft free ", LICRAFT_SERVERS=address) == []
    assert completed("licraft free ", LICRAFT_SERVERS=address) == []
    assert completed("licraft free ", LICRAFT_SERVERS="ftp://x") == []


@pytest.mark.parametrize("shell", FILES)
def test_tab_completes_in_a_shell(calm, shell, tmp_path):
    if not shutil.which(shell):
        pytest.skip(f"needs {shell}")
    (line,) = re.findall(rf"``([^`]*_LICRAFT_COMPLETE={shell}_source[^`]*)``", PAGE)
    file = tmp_path / FILES[shell]
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(BEFORE.get(shell, "") + line + "\n")
    environ = {
        "HOME": str(tmp_path),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TERM": "dumb",
        "LICRAFT_SERVERS": ",".join(calm.urls.values()),
        "LICRAFT_TOKEN": calm.client,
    }
    process, terminal = pty.fork()
    if not process:
        os.execvpe(shell, [shell, "-i"], environ)
    try:
        # The command prints the seat count only if both words were completed.
        os.write(terminal, b"licraft fre\tsi\t\r")
        shown, deadline = b"", time.monotonic() + WITHIN_S
        while not re.search(rb"\n30\r", COLORS.sub(b"", shown)):
            assert time.monotonic() < deadline, shown.decode()
            if select.select([terminal], [], [], 1)[0]:
                shown += os.read(terminal, 4096)
        assert b"not found" not in shown
    finally:
        os.close(terminal)
        os.waitpid(process, 0)
