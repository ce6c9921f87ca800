"""Runs the manual's commands and the demo's servers in forks of a process that has loaded licraft.

A command gets the files, directory, environment and network of its `fork_client`, and is killed
when that is. Commands that depend on their own process, such as `exec`, start as they do for users.
"""

import contextlib
import ctypes
import gc
import importlib
import io
import marshal
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

_UNFORKED = "exec|run|setup"
_CLONE_NEWNET = 0x40000000  # linux/sched.h
_SYS_PIDFD_OPEN = 434
_MAX_BYTES = 1 << 20


def _client_command(address):
    return [sys.executable, "-I", "-S", str(Path(__file__).with_name("fork_client.py")), address]


@contextlib.contextmanager
def forked_commands(directory):
    """Start the fork server, and put a `licraft` that uses it into `directory`."""
    address, real = str(directory / "socket"), Path(sys.executable).with_name("licraft")
    script = directory / "licraft"
    script.write_text(
        f'#!/bin/sh\ncase $1 in {_UNFORKED}) exec {shlex.quote(str(real))} "$@" ;; esac\n'
        f'exec {shlex.join(_client_command(address))} "$@"\n'
    )
    script.chmod(0o755)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        command = [sys.executable, "-P", __file__, str(listener.fileno())]
        with subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[listener.fileno()]):
            yield directory  # The server exits when its input is closed.


def _serve(listener):
    """Fork for each client. This returns only in the process of a command."""
    gc.freeze()
    signal.signal(signal.SIGCHLD, lambda *_: _reap_children())
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        with listener.accept()[0] as client:
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                listener.close()
                request, descriptors, *_ = socket.recv_fds(client, _MAX_BYTES, 4)
                if pid := os.fork():
                    _watch(client, pid)
                return _become(descriptors, *marshal.loads(request))
    sys.exit()


def _reap_children():
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _watch(client, pid):
    """Report a command's exit status, or kill it if its client is gone."""
    with contextlib.suppress(OSError):
        client.send(b"%d" % pid)
    exit_of_command = ctypes.CDLL(None).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if client in select.select([client, exit_of_command], [], [])[0]:
        os.kill(pid, signal.SIGKILL)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with contextlib.suppress(OSError):
        client.send(b"%d" % status)
    os._exit(0)


def _become(descriptors, arguments, environ, directory, umask):
    *streams, network = descriptors
    if not os.path.samestat(os.fstat(network), os.stat("/proc/self/ns/net")):
        assert ctypes.CDLL(None).setns(network, _CLONE_NEWNET) == 0
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    for descriptor in descriptors:
        os.close(descriptor)
    for number, name in enumerate(("stdin", "stdout", "stderr")):  # They may be pipes now.
        file = io.FileIO(number, "w" if number else "r", closefd=False)
        stream = io.TextIOWrapper(file if number else io.BufferedReader(file), write_through=True)
        setattr(sys, name, stream)
    os.setsid()
    os.chdir(directory)
    os.umask(umask)
    os.environ.clear()
    os.environ.update(environ)
    time.tzset()
    sys.argv = ["licraft", *arguments]


if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[1]))
    from support.real.forked import run_and_exit

    from licraft.cli.demo import command as demo
    from licraft.cli.main import COMMANDS, main

    for name in COMMANDS:
        importlib.import_module(f"licraft.cli.{name.replace('-', '_')}")
    own = socket.socket(fileno=int(sys.argv[1]))
    run = [*_client_command(own.getsockname()), "run", "--config"]
    assert callable(demo.build_run_command)
    demo.build_run_command = lambda config: [*run, str(config)]
    _serve(own)
    run_and_exit(main)
