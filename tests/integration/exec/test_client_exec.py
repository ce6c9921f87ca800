"""`licraft exec` under shells, schedulers and terminals, with real processes and a scripted
pool.
"""

import os
import pty
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import BEAT, CHECKIN, GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.exec_jobs import (
    ENDS_WITHIN_S,
    EXEC,
    ROOT,
    alive,
    job,
    process_tree_pids,
    stat_of,
    wait_for_exit,
    wait_for_line,
)
from support.polling import wait_for

from licraft.cli.exec.supervisor import FORWARDED_SIGNALS, GROUP_SIGNAL_WINDOW_S

pytestmark = pytest.mark.gate

# Prints every signal that it receives, and exits on SIGTERM.
LISTENER = """
import signal, sys
every = set(signal.valid_signals()) - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD}
signal.pthread_sigmask(signal.SIG_BLOCK, every)
print("runs", flush=True)
while True:
    number = signal.sigwait(every)
    print("got", int(number), flush=True)
    if number == signal.SIGTERM:
        sys.exit(7)
"""


# Status, streams, shells


@pytest.mark.parametrize(
    ("command", "status", "said"),
    [
        ("true", 0, ""),
        ("sh -c 'exit 42'", 42, ""),
        ("sh -c 'kill -KILL $$'", 137, ""),
        ("sh -c 'kill -TERM $$'", 143, ""),
        ("sh -c 'kill -SEGV $$'", 139, ""),
        ("/nowhere/at/all", 127, "licraft: /nowhere/at/all: command not found\n"),
        ("/", 126, "licraft: /: cannot be run: Permission denied\n"),
        ("''", 126, "licraft: : cannot be run: execve: argv first element cannot be empty\n"),
    ],
)
def test_exec_returns_the_exit_status_of_the_command(pool, command, status, said):
    with job(pool, f"exec {EXEC} -- {command}") as process:
        assert wait_for_exit(process) == (status, "", said)
    assert not pool.members[0].granted


@pytest.mark.parametrize(
    ("words", "count"),
    [
        ("printf '%s ' a -n 4", 1),
        ("-- printf '%s ' a -n 4", 1),
        ("-n 2 printf '%s ' a -n 4", 2),
        ("-n2 --wait=5 -- printf '%s ' a -n 4", 2),
        ("printf '%s ' a -n 4 --wait x --help --no-such-option", 1),
        ("-- printf '%s ' a -n 4 -- --wait x", 1),
    ],
)
def test_options_end_at_the_first_word_of_the_command(pool, words, count):
    with job(pool, f"exec {EXEC} {words}") as process:
        expected = words.partition("'%s ' ")[2]
        assert wait_for_exit(process) == (0, f"{expected} ", "")
    assert pool.members[0].calls(GRANT)[0]["count"] == count


def test_a_script_without_an_interpreter_is_run_by_the_shell(pool, tmp_path):
    """This matches nice(1) and timeout(1)."""
    script = tmp_path / "job"
    script.write_text('echo "$1"; exit 6\n')
    script.chmod(0o755)
    with job(pool, f"PATH={tmp_path}:$PATH exec {EXEC} job 'it runs'") as process:
        assert wait_for_exit(process) == (6, "it runs\n", "")


def test_command_inherits_the_standard_streams(pool):
    with job(pool, f"echo question | {EXEC} -- sh -c 'cat; echo wrong >&2'") as process:
        assert wait_for_exit(process) == (0, "question\n", "wrong\n")


def test_exec_works_with_closed_standard_streams(pool):
    with job(pool, f"exec {EXEC} --wait 5 -- sh -c 'exit 4' <&- >&- 2>&-") as process:
        assert process.wait(ENDS_WITHIN_S) == 4


def test_script_with_set_e_stops_when_the_command_fails(pool):
    script = f"set -e; {EXEC} -- true; echo first; {EXEC} -- false; echo second"
    with job(pool, script) as process:
        status, output, _ = wait_for_exit(process)
        assert (status, output) == (1, "first\n")


@pytest.mark.parametrize("control", ["", "set -m;"], ids=["", "job control"])
def test_exec_can_run_in_the_background(pool, control):
    """With job control, `licraft exec` runs in its own process group."""
    script = f"{control} {EXEC} -- sh -c 'echo runs; exit 5' & wait $!; echo status $?"
    with job(pool, script, shell="bash") as process:
        assert wait_for_line(process, "status") == "5"


def test_command_gets_its_seat_in_environment_variables(pool):
    script = f"{EXEC} -n 2 -- sh -c 'echo $LICRAFT_SEAT_ID $LICRAFT_FEATURE $LICRAFT_SERVER'"
    with job(pool, script) as process:
        id, feature, server = wait_for_exit(process)[1].split()
    (asked,) = pool.members[0].calls(GRANT)
    assert (id, feature, server, asked["count"]) == (asked["id"], "cad", "alpha", 2)


# Signals


def test_signals_are_forwarded_to_the_command(pool):
    """The exit status is still the command's."""
    numbers = [
        *(signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT),
        *(signal.SIGALRM, signal.SIGXCPU, signal.SIGCONT, signal.SIGWINCH, signal.SIGRTMIN),
    ]
    with job(pool, f'exec {EXEC} -- {sys.executable} -c "$PROGRAM"', LISTENER) as process:
        wait_for_line(process, "runs")
        for number in numbers:
            process.send_signal(number)
            assert wait_for_line(process, "got") == str(int(number))
        process.send_signal(signal.SIGTERM)
        assert wait_for_line(process, "got") == str(int(signal.SIGTERM))
        assert wait_for_exit(process)[0] == 7
    assert not pool.members[0].granted


def received_signals(process: subprocess.Popen[str]) -> list[int]:
    """Return the signals that the listener received until it exited."""
    return [
        int(line.split()[1]) for line in wait_for_exit(process)[1].splitlines() if "got" in line
    ]


def test_a_signal_to_the_whole_group_reaches_the_command_once(pool):
    """Many programs treat a second signal as a request to stop immediately."""
    numbers = [signal.SIGUSR1, signal.SIGINT, signal.SIGHUP, signal.SIGTERM]
    with job(pool, f'exec {EXEC} -- {sys.executable} -c "$PROGRAM"', LISTENER) as process:
        wait_for_line(process, "runs")
        for number in numbers[:-1]:
            os.killpg(process.pid, number)
            assert wait_for_line(process, "got") == str(int(number))
        time.sleep(2 * GROUP_SIGNAL_WINDOW_S)  # A duplicate would have arrived by now.
        os.killpg(process.pid, numbers[-1])
        assert received_signals(process) == [signal.SIGTERM]


def test_a_signal_to_each_process_of_a_job_reaches_the_command_once(pool):
    """Slurm and systemd signal the processes of a job one after another."""
    with job(pool, f'exec {EXEC} -- {sys.executable} -c "$PROGRAM"', LISTENER) as process:
        wait_for_line(process, "runs")
        for pid in process_tree_pids(process.pid):
            os.kill(pid, signal.SIGUSR1)
        assert wait_for_line(process, "got") == str(int(signal.SIGUSR1))
        time.sleep(2 * GROUP_SIGNAL_WINDOW_S)  # A duplicate would have arrived by now.
        process.send_signal(signal.SIGTERM)
        assert received_signals(process) == [signal.SIGTERM]


def test_pkill_matches_one_process_by_licraft_and_all_by_the_command(pool):
    """Otherwise the supervisor could not determine whether the command also received the signal."""
    with job(pool, f"exec {EXEC} -- sh -c 'echo runs; sleep 60.5; exit'") as process:
        wait_for_line(process, "runs")
        lines = {
            pid: Path(f"/proc/{pid}/cmdline").read_bytes() for pid in process_tree_pids(process.pid)
        }
        assert [pid for pid, line in lines.items() if b"licraft" in line] == [process.pid]
        assert all(b"60.5" in line for line in lines.values())
        assert Path(f"/proc/{list(lines)[1]}/comm").read_text() == "attendant\n"


def test_a_command_that_has_left_the_group_gets_its_signals(pool):
    """For example, `timeout 10 setsid CMD` must terminate CMD."""
    with job(pool, f"exec {EXEC} -- setsid sh -c 'echo runs; exec sleep 60'") as process:
        wait_for_line(process, "runs")
        os.killpg(process.pid, signal.SIGTERM)
        assert wait_for_exit(process)[0] == 128 + signal.SIGTERM


def test_timeout_signals_the_command_once(pool):
    """timeout(1) signals its child and then its process group."""
    script = f'exec timeout -s USR1 -k 5 2 {EXEC} -- {sys.executable} -c "$PROGRAM"'
    with job(pool, script, LISTENER) as process:
        wait_for_line(process, "got")
        time.sleep(2 * GROUP_SIGNAL_WINDOW_S)  # A duplicate would have arrived by now.
        process.send_signal(signal.SIGTERM)
        assert received_signals(process).count(signal.SIGUSR1) == 0


def test_a_signal_that_came_before_the_command_reaches_it():
    """The process group received the signal before the command was started."""
    program = """
import os, signal
from licraft.cli.exec import supervisor
signal.pthread_sigmask(signal.SIG_BLOCK, supervisor.WATCHED_SIGNALS)
os.kill(os.getpid(), signal.SIGTERM)
control, keep = os.pipe()
policy = supervisor.TerminationPolicy(1, 1, False)
raise SystemExit(supervisor.supervise_command(["sleep", "60"], policy, control, (), {}))
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, timeout=ENDS_WITHIN_S)
    assert done.returncode == 128 + signal.SIGTERM


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGINT])
def test_signal_while_waiting_for_seats_exits_cleanly(pool, number):
    alpha = pool.members[0]
    alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=60))
    with job(pool, f"exec {EXEC} --wait 60 -- true") as process:
        wait_for(lambda: alpha.calls(GRANT))
        process.send_signal(number)
        assert wait_for_exit(process)[0] == 128 + number


def test_ignored_signals_stay_ignored(pool):
    """Under nohup, SIGHUP is ignored both while waiting for seats and by the command."""
    alpha = pool.members[0]
    alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=1.0))
    program = "echo runs; for i in 1 2 3 4 5; do sleep 0.1; done; echo done"
    with job(pool, f"exec nohup {EXEC} --wait 60 -- sh -c '{program}'") as process:
        wait_for(lambda: alpha.calls(GRANT))
        os.killpg(process.pid, signal.SIGHUP)
        wait_for_line(process, "runs")
        os.killpg(process.pid, signal.SIGHUP)
        wait_for_line(process, "done")
        assert wait_for_exit(process)[0] == 0


def test_client_threads_block_the_forwarded_signals(pool):
    """A signal on a client thread would kill the process and leave the seats checked out until they
    expire.
    """
    with job(pool, f"exec {EXEC} --wait 5 -- sh -c 'echo runs; exec sleep 60'") as process:
        wait_for_line(process, "runs")
        tasks = Path(f"/proc/{process.pid}/task")
        wait_for(lambda: len(list(tasks.iterdir())) > 1)  # The client's thread has started.
        threads = {path.name: path for path in tasks.iterdir()}
        del threads[str(process.pid)]  # The main thread forwards signals.
        for path in threads.values():
            (mask,) = re.findall(r"SigBlk:\s*(\w+)", (path / "status").read_text())
            assert all(int(mask, 16) >> number - 1 & 1 for number in FORWARDED_SIGNALS)
        process.send_signal(signal.SIGTERM)
        assert wait_for_exit(process)[0] == 128 + signal.SIGTERM
    assert not pool.members[0].granted


def test_signal_after_the_command_exited_is_ignored(pool):
    """The seat is still checked in, and the exit status is still the command's."""
    alpha = pool.members[0]
    released = Reply(200, {"released": [], "unknown": []}, after_s=1.0)
    alpha.plan(CHECKIN, released)
    # A shorter job would reuse its connection, and repeat a checkin that is this slow.
    with job(pool, f"exec {EXEC} -- sh -c 'sleep 1.1; exit 3'") as process:
        wait_for(lambda: alpha.calls(CHECKIN))
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGINT)
        assert wait_for_exit(process)[0] == 3
    assert len(alpha.calls(CHECKIN)) == 1


# Terminals


@contextmanager
def terminal() -> Iterator[tuple[int, int]]:
    """Open a pseudoterminal, and yield the user's end and the program's end."""
    person, program = pty.openpty()
    try:
        yield person, program
    finally:
        os.close(person)
        os.close(program)


def test_ctrl_c_reaches_the_command_once(pool):
    """The terminal signals the whole process group, so the signal need not be forwarded."""
    with terminal() as (person, program):
        script = f'exec {EXEC} -- {sys.executable} -c "$PROGRAM"'
        with job(pool, script, LISTENER, terminal=program) as process:
            wait_for_line(process, "runs")
            os.write(person, b"\x03")
            assert wait_for_line(process, "got") == str(int(signal.SIGINT))
            os.write(person, b"\x1c")
            assert wait_for_line(process, "got") == str(int(signal.SIGQUIT))
            process.send_signal(signal.SIGTERM)
            assert wait_for_line(process, "got") == str(int(signal.SIGTERM))
            assert wait_for_exit(process)[0] == 7


def test_ctrl_z_stops_the_job_and_fg_resumes_it_with_its_seat(pool):
    """The user gets the shell prompt back, and `fg` resumes the job."""
    pool.ttl = 6.0
    alpha = pool.members[0]
    # Use a single process: a shell in the middle of vfork cannot stop until its child has started.
    command = "echo runs $$; exec sleep 60"
    with terminal() as (person, program):
        interactive = "exec bash --norc --noprofile -i"
        with job(pool, interactive, command, terminal=program) as process:
            os.write(person, f'{EXEC} -- sh -c "$PROGRAM"\n'.encode())
            pid = int(wait_for_line(process, "runs"))
            ours = int(stat_of(pid)[1])
            os.write(person, b"\x1a")
            os.write(person, b"echo stopped\n")
            wait_for_line(process, "stopped")
            wait_for(lambda: stat_of(pid)[0] == stat_of(ours)[0] == "T")
            before = len(alpha.calls(BEAT))
            os.write(person, b"fg\n")
            wait_for(lambda: len(alpha.calls(BEAT)) > before)
            assert alive(pid)
            os.kill(ours, signal.SIGTERM)
            os.write(person, b"echo status $?\n")
            assert wait_for_line(process, "status") == "143"
