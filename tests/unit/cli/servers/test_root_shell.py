"""A password that is typed for sudo reaches sudo and nothing else; ssh and sudo are stand-ins."""

import os
import sys

import click
import pytest

from licraft.cli.deploy import root_shell
from licraft.cli.deploy.root_shell import DeployError, RootShell

PASSWORD = "touch leaked; é"
"""A shell that is given it leaves a trace."""

SUDO = r"""
name=$(cat name) policy=$(cat policy) interactive=true
while :; do
    case $1 in -n) interactive=false ;; -p) shift; prompt=$1 ;; -*) ;; *) break ;; esac
    shift
done
echo "$name: unable to resolve host alpha" >&2
[ "$name" = sudo ] || prompt="[sudo: $prompt] Password: "
if [ "$policy" != nopasswd ] && ! $interactive; then
    echo "$name: a password is required" >&2; exit 1
elif [ "$policy" = impatient ]; then
    printf %s "$prompt" >&2; until [ -e answered ]; do sleep 0.01; done
elif [ "$policy" = password ]; then
    until [ "${word-}" = "$(cat password)" ]; do
        printf %s "$prompt" >&2
        IFS= read -r word || { echo "$name: no password was provided" >&2; exit 1; }
        echo "$word" >> attempts
    done
fi
tee -a passed-on | "$@"
"""


@pytest.fixture(params=["sudo", "sudo-rs"])
def machine(request, tmp_path, monkeypatch):
    """The directory of a machine on which `policy` says whether sudo needs a password."""
    programs = {"ssh": 'for last; do :; done; exec sh -c "$last"', "id": "echo 1000", "sudo": SUDO}
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o700)
    for name, text in {"name": request.param, "policy": "password", "password": PASSWORD}.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(root_shell, "is_stderr_terminal", lambda: True)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    return tmp_path


@pytest.fixture
def typed(monkeypatch):
    """The passwords that the user has yet to type."""
    passwords = [PASSWORD]
    monkeypatch.setattr(click, "prompt", lambda *_, **__: passwords.pop(0))
    return passwords


@pytest.mark.parametrize("login", ["admin@alpha", ""])
def test_the_password_is_asked_for_once_and_goes_to_sudo_only(machine, typed, login):
    shell = RootShell(login)
    assert [shell.run("echo one"), shell.run("echo two")] == ["one\n", "two\n"]
    assert (machine / "attempts").read_text() == f"{PASSWORD}\n" * 2
    assert PASSWORD not in (machine / "passed-on").read_text()


def test_no_password_is_sent_once_sudo_stops_asking_for_it(machine, typed):
    shell = RootShell("alpha")
    shell.run("true")
    (machine / "policy").write_text("nopasswd")
    assert shell.run("echo two") == "two\n"
    assert PASSWORD not in (machine / "passed-on").read_text()


def test_a_password_that_sudo_asks_for_and_leaves_unread_is_not_executed(
    machine, typed, monkeypatch
):
    def encode(password):
        (machine / "answered").touch()
        return password.encode()

    (machine / "policy").write_text("impatient")
    monkeypatch.setattr(root_shell, "os", type("os", (), {"fsencode": encode}))
    assert RootShell("alpha").run("echo one") == "one\n"
    assert PASSWORD in (machine / "passed-on").read_text()
    assert not (machine / "leaked").exists()


def test_failing_script_runs_once_and_triggers_no_password_prompt(machine, typed):
    (machine / "policy").write_text("nopasswd")
    with pytest.raises(DeployError, match=r"^alpha: sudo: reload failed$"):
        RootShell("alpha").run(f"echo ran >> {machine}/runs; echo sudo: reload failed >&2; exit 1")
    assert ((machine / "runs").read_text(), typed) == ("ran\n", [PASSWORD])


def test_wrong_password_is_tried_once_and_the_script_is_not_sent_as_a_password(machine, typed):
    typed.insert(0, "wrong")
    shell = RootShell("alpha")
    with pytest.raises(DeployError, match=r"^alpha: sudo did not accept the password$"):
        shell.run("echo one")
    assert shell.run("echo two") == "two\n"
    assert (machine / "attempts").read_text() == f"wrong\n{PASSWORD}\n"


def test_without_a_terminal_the_refusal_of_sudo_is_reported(machine, typed, monkeypatch):
    monkeypatch.setattr(sys.stdin, "isatty", lambda: False)
    with pytest.raises(DeployError, match=r"a password is required.*--ssh LOGIN"):
        RootShell("alpha").run("echo one")


@pytest.mark.parametrize("policy", ["password", "nopasswd"])
def test_large_input_reaches_the_script_and_is_never_executed(machine, typed, policy):
    (machine / "policy").write_text(policy)
    content = f"touch {machine}/leaked\n".encode() * 10_000
    shell = RootShell("alpha")
    assert shell.run("cat", lambda stream: stream.write(content)).encode() == content
    shell.run("true", lambda stream: stream.write(content))
    with pytest.raises(DeployError, match="disk full"):
        shell.run("echo disk full >&2; exit 1", lambda stream: stream.write(content))
    assert not (machine / "leaked").exists()
