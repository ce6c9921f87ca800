"""`wait_for_signal`, with which `licraft exec` and its supervisor receive all signals."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from support.polling import wait_for

WAITER = """
import signal, sys
from licraft.util.portable.processes import wait_for_signal

numbers = {signal.SIGINT, signal.SIGRTMAX}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print(flush=True)
received = wait_for_signal(numbers, float(sys.argv[1]))
print(received and (received.number, received.sender_pid))
"""


def start_waiter(timeout_s):
    command = [sys.executable, "-c", WAITER, str(timeout_s)]
    waiter = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    waiter.stdout.readline()
    wait_for(lambda: Path(f"/proc/{waiter.pid}/stat").read_text().split()[2] in "SZ")
    return waiter


def test_a_stop_past_the_timeout_is_no_signal():
    with start_waiter(0.5) as waiter:
        waiter.send_signal(signal.SIGSTOP)
        time.sleep(0.6)
        waiter.send_signal(signal.SIGCONT)
        assert waiter.stdout.read() == "None\n"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGRTMAX])
def test_a_signal_arrives_with_its_sender(number):
    with start_waiter(60) as waiter:
        waiter.send_signal(number)
        assert waiter.stdout.read() == f"({number:d}, {os.getpid()})\n"
