"""Every process under `licraft exec` runs only while seats are held, or is terminated."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from integration.helpers.client_fakes import FakePool, Hang
from integration.helpers.client_responses import GRANT, problem
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.exec_jobs import (
    ENDS_WITHIN_S,
    EXEC,
    alive,
    job,
    process_tree_pids,
    processes,
    revoke_seats,
    session_pids,
    stat_of,
    wait_for_exit,
    wait_for_line,
)
from support.polling import wait_for

pytestmark = pytest.mark.gate


def test_command_has_time_to_exit_even_without_a_grace_period(pool):
    pool.ttl = 2.0
    program = 'trap "sleep 0.5; echo saved; exit 0" TERM; echo runs; while :; do sleep 0.1; done'
    with job(pool, f"exec {EXEC} --grace 0 -- sh -c '{program}'") as process:
        wait_for_line(process, "runs")
        revoke_seats(pool)
        wait_for_line(process, "saved")
        status, _, errors = wait_for_exit(process)
        assert status == 1
        assert "an administrator revoked the checkout; terminating the command" in errors
        assert "killing" not in errors


def test_command_that_ignores_sigterm_is_killed_only_after_kill_after(pool):
    pool.ttl = 2.0
    program = (
        '(trap "" TERM; while :; do sleep 0.05; done) & echo child $!;'
        ' trap "echo asked" TERM; while :; do sleep 0.05; done'
    )
    with job(pool, f"exec {EXEC} --kill-after 1 -- sh -c '{program}'") as process:
        child = int(wait_for_line(process, "child"))
        revoke_seats(pool)
        wait_for_line(process, "asked")
        before = time.monotonic()
        status, _, errors = wait_for_exit(process)
        assert time.monotonic() - before > 0.9
        assert status == 1
        assert "the command did not exit within 1 s; killing it" in errors
        assert not alive(child)


def test_stopped_command_is_resumed_so_that_it_can_terminate(pool):
    pool.ttl = 2.0
    with job(pool, f"exec {EXEC} --grace 30 -- sh -c 'echo runs $$; exec sleep 1000'") as process:
        pid = int(wait_for_line(process, "runs"))
        os.kill(pid, signal.SIGSTOP)
        revoke_seats(pool)
        assert wait_for_exit(process)[0] == 1
        assert not alive(pid)


def test_daemonized_child_is_terminated_with_the_command(pool):
    """The daemon is found even though it has left its session, process group and parent."""
    pool.ttl = 2.0
    program = "(setsid sh -c 'echo daemon $$; exec sleep 1000' &); echo runs; sleep 1000"
    with job(pool, f'exec {EXEC} --grace 5 -- sh -c "$PROGRAM"', program) as process:
        pid = int(wait_for_line(process, "daemon"))
        try:
            wait_for(lambda: parent_of(parent_of(pid)) == process.pid)  # it was reparented
            revoke_seats(pool)
            assert wait_for_exit(process)[0] == 1
            assert not alive(pid)
        finally:
            kill(pid)


def kill(pid: int):
    """Kill a process that has left its session, if it is still alive."""
    if alive(pid):
        os.kill(pid, signal.SIGKILL)


def parent_of(pid: int) -> int:
    return int(stat_of(pid)[1])


DAEMON = "setsid env -i sh -c 'echo daemon $$; exec sleep 1000 >/dev/null 2>&1' &"
"""A command that exits immediately and leaves a daemon with a new session and an empty
environment.
"""


def test_seat_is_held_until_the_children_of_a_launcher_exit(pool):
    program = "(echo runs $$; while [ ! -e end ]; do sleep 0.05; done) & exit 3"
    with job(pool, f'cd $(mktemp -d); pwd; exec {EXEC} -- sh -c "$PROGRAM"', program) as process:
        folder = wait_for_line(process, "/")
        launcher = int(wait_for_line(process, "runs"))
        wait_for(lambda: not alive(launcher))
        assert "its seats are still held for sh (" in process.stderr.readline()
        assert pool.members[0].granted
        Path("/", folder, "end").touch()
        assert wait_for_exit(process)[0] == 3
    assert not pool.members[0].granted


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_after_the_launcher_exited_terminates_its_children(pool, number):
    """This works even though shells make background processes ignore Ctrl-C."""
    program = "(echo runs $$; exec sleep 1000) & exit 3"
    with job(pool, f'exec {EXEC} -- sh -c "$PROGRAM"', program) as process:
        launcher = int(wait_for_line(process, "runs"))
        wait_for(lambda: not alive(launcher))
        process.send_signal(number)
        assert wait_for_exit(process)[0] == 3


@pytest.mark.parametrize("helper", ["sleep 1000", "setsid sleep 1000"])
@pytest.mark.parametrize("to_all", [False, True])
def test_leftover_processes_are_terminated_when_the_command_exits_on_sigterm(pool, helper, to_all):
    """This matches how a container is stopped."""
    program = f'{helper} & trap "exit 5" TERM; echo runs; while :; do sleep 0.05; done'
    with job(pool, f'exec {EXEC} -- sh -c "$PROGRAM"', program) as process:
        wait_for_line(process, "runs")
        (os.killpg if to_all else os.kill)(process.pid, signal.SIGTERM)
        assert wait_for_exit(process)[0] == 5
    assert not pool.members[0].granted


def test_a_long_grace_period_does_not_delay_the_kill(pool):
    pool.ttl = 2.0
    program = "trap '' TERM; echo runs; exec sleep 1000"
    with job(pool, f'exec {EXEC} --grace 1h -- sh -c "$PROGRAM"', program) as process:
        wait_for_line(process, "runs")
        revoke_seats(pool)
        status, _, errors = wait_for_exit(process)
        assert status == 1
        assert "the command did not exit within 10 s; killing it" in errors


def test_leave_daemons_keeps_daemons_running(pool):
    """Like a shell, `licraft exec` does not wait for the daemons. The seat is checked in."""
    with job(pool, f'exec {EXEC} --leave-daemons -- sh -c "$PROGRAM"', DAEMON) as process:
        pid = int(wait_for_line(process, "daemon"))
        try:
            assert wait_for_exit(process)[0] == 0
            assert alive(pid)
        finally:
            kill(pid)
    assert not pool.members[0].granted


@pytest.mark.parametrize("killed", ["the holder", "its only child"])
def test_all_processes_terminate_when_exec_or_its_supervisor_is_killed(pool, killed):
    program = f"{DAEMON} echo daemon $$; exec sleep 1000"  # The two lines may come in either order.
    with job(pool, f'exec {EXEC} -- sh -c "$PROGRAM"', program) as process:
        pids = {int(wait_for_line(process, "daemon")) for _ in range(2)}
        try:
            (child,) = (pid for pid in processes() if stat_of(pid)[1:2] == [str(process.pid)])
            os.kill(process.pid if killed == "the holder" else child, signal.SIGKILL)
            wait_for(lambda: not any(map(alive, pids)))
            assert process.wait(ENDS_WITHIN_S) in (-signal.SIGKILL, 128 + signal.SIGKILL)
        finally:
            for pid in pids:
                kill(pid)


def test_no_process_remains_after_a_denial(pool):
    """The supervisor process is started before the seats are granted."""
    pool.members[0].plan(GRANT, problem(409, "no_seats"))
    with job(pool, f"exec {EXEC} -- true") as process:
        assert wait_for_exit(process)[0] == 1
        assert session_pids(process.pid) == []


def test_no_process_remains_when_exec_is_killed_while_waiting(pool):
    for server in pool.members:
        server.always[GRANT] = Hang()
    with job(pool, f"exec {EXEC} --wait 60 -- true") as process:
        wait_for(lambda: len(process_tree_pids(process.pid)) == 2)
        attendant = process_tree_pids(process.pid)[1]
        process.kill()
        wait_for(lambda: not alive(attendant))


def test_command_of_a_killed_exec_is_killed_before_the_seat_expires(pool):
    pool.ttl = 4.0
    program = "trap '' TERM; echo runs $$; while :; do sleep 0.05; done"
    with job(pool, f'exec {EXEC} --kill-after 600 -- sh -c "$PROGRAM"', program) as process:
        pid = int(wait_for_line(process, "runs"))
        process.kill()
        wait_for(lambda: not alive(pid), 4.0)


def test_command_is_terminated_even_without_proc(pool):
    """In a chroot, for example."""
    inside = f"mount -t tmpfs none /proc; exec {EXEC} --kill-after 0.2 -- sh -c '$PROGRAM'"
    program = 'trap "" TERM; echo runs $$; while :; do sleep 0.05; done'
    alone = ["unshare", "--user", "--map-root-user", "--mount"]
    if subprocess.run([*alone, "mount", "-t", "tmpfs", "none", "/proc"], check=False).returncode:
        pytest.skip("needs user namespaces")
    pool.ttl = 2.0
    with job(pool, f'exec {" ".join(alone)} sh -c "{inside}"', program) as process:
        pid = int(wait_for_line(process, "runs"))
        revoke_seats(pool)
        assert wait_for_exit(process)[0] == 1
        assert not alive(pid)


def test_processes_started_before_exec_are_left_alone(pool):
    """`licraft exec` replaces the shell and inherits its children, which need no seat."""
    pool.ttl = 2.0
    script = f"sleep 1000 & echo other $!; exec {EXEC} --grace 5 -- sh -c 'echo runs; sleep 1000'"
    with job(pool, script) as process:
        other = int(wait_for_line(process, "other"))
        wait_for_line(process, "runs")
        revoke_seats(pool)
        # The other process keeps the output pipes open, so do not wait for EOF.
        assert process.wait(ENDS_WITHIN_S) == 1
        assert alive(other)
        kill(other)


def test_orphans_of_a_long_job_are_reaped(pool):
    program = "for i in 1 2 3 4 5; do (sh -c true &); done; echo runs; exec sleep 1000"
    with job(pool, f'exec {EXEC} -- sh -c "$PROGRAM"', program) as process:
        wait_for_line(process, "runs")

        def children() -> list[str]:
            stats = [stat_of(pid) for pid in processes()]
            return [stat[0] for stat in stats if stat[1:2] == [str(process.pid)]]

        wait_for(lambda: len(children()) == 1 and "Z" not in children())
        process.send_signal(signal.SIGTERM)
        assert wait_for_exit(process)[0] == 143


# Expired seats

COUNTER = "i=0; while :; do i=$((i+1)); echo runs $i; sleep 0.05; done"


def test_job_suspended_past_the_ttl_resumes_with_a_new_seat(pool):
    """While a scheduler suspends the job or the machine sleeps, its seat may go to another
    client.
    """
    pool.ttl = 2.0
    with job(pool, f"exec {EXEC} -- sh -c '{COUNTER}'") as process:
        wait_for_line(process, "runs")
        os.killpg(process.pid, signal.SIGSTOP)
        time.sleep(4)  # real time must pass for the seat to expire
        os.killpg(process.pid, signal.SIGCONT)
        # The client may be so quick that the command need not be stopped.
        wait_for(lambda: len(pool.members[0].calls(GRANT)) == 2)
        wait_for_line(process, "runs")
        process.send_signal(signal.SIGTERM)
        assert wait_for_exit(process)[0] == 143


def descendant_states(process: subprocess.Popen[str]) -> set[str]:
    """Return the process states in a job, excluding the session leader."""
    stats = [stat_of(pid) for pid in session_pids(process.pid) if pid != process.pid]
    return {stat[0] for stat in stats if stat} - {"Z"}


def test_command_is_suspended_while_exec_is_stopped(pool):
    """A stopped `licraft exec` cannot renew the seats."""
    with job(pool, f"exec {EXEC} -- sh -c '{COUNTER}'") as process:
        wait_for_line(process, "runs")
        os.kill(process.pid, signal.SIGSTOP)
        wait_for(
            lambda: "T" in descendant_states(process) and "R" not in descendant_states(process)
        )
        os.kill(process.pid, signal.SIGCONT)
        wait_for(lambda: "T" not in descendant_states(process))
        process.send_signal(signal.SIGTERM)
        assert wait_for_exit(process)[0] == 143


@contextmanager
def without_servers(pool: FakePool, options: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a job whose command is suspended because its seats expired with all servers down."""
    pool.ttl = 2.0
    with job(pool, f"exec {EXEC} {options} -- sh -c '(exec sleep 1000) & {COUNTER}'") as process:
        wait_for_line(process, "runs")
        for server in pool.members:
            server.stop()
        wait_for(lambda: descendant_states(process) == {"T"})
        yield process


def test_command_is_suspended_until_seats_are_reacquired(pool):
    with without_servers(pool, "--grace 60") as process:
        assert "the command is suspended until new seats are granted" in process.stderr.readline()
        for server in pool.members:
            pool.run(server.start())
        assert "resuming the command with 1 seat of cad" in process.stderr.readline()
        wait_for(lambda: "T" not in descendant_states(process))
        process.send_signal(signal.SIGTERM)
        wait_for_line(process, "runs")


def test_resumed_command_without_seats_is_suspended_again(pool):
    """A scheduler that resumes a job knows nothing about its seats."""
    with without_servers(pool, "--grace 60") as process:
        os.killpg(process.pid, signal.SIGCONT)
        wait_for(lambda: descendant_states(process) == {"T"})


def test_command_is_terminated_if_seats_are_not_reacquired_within_the_grace_period(pool):
    with without_servers(pool, "--grace 1") as process:
        status, _, errors = wait_for_exit(process)
        assert status == 1
        assert "lost 1 seat of cad: no license server answered for " in errors
        assert "; terminating the command" in errors


def test_suspended_command_can_be_interrupted(pool):
    with without_servers(pool, "--grace 60") as process:
        process.send_signal(signal.SIGINT)
        assert wait_for_exit(process)[0] == 130


def test_suspended_command_terminates_when_exec_is_killed(pool):
    with without_servers(pool, "--grace 60") as process:
        process.kill()
        wait_for(lambda: not descendant_states(process))


def test_process_stopped_by_the_user_stays_stopped(pool):
    pool.ttl = 2.0
    program = f"(exec sleep 1000) & kill -STOP $!; echo stopped $!; {COUNTER}"
    with job(pool, f'exec {EXEC} --grace 60 -- sh -c "$PROGRAM"', program) as process:
        pid = int(wait_for_line(process, "stopped"))
        os.kill(process.pid, signal.SIGSTOP)
        time.sleep(4)  # real time must pass for the seat to expire
        os.kill(process.pid, signal.SIGCONT)
        assert "; resuming the command with 1 seat of cad" in process.stderr.readline()
        wait_for_line(process, "runs")
        assert stat_of(pid)[0] == "T"
