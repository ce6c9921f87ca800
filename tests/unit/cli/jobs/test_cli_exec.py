"""Which signals the `licraft exec` supervisor forwards to its command."""

import signal
import time

import pytest

from licraft.cli.exec.supervisor import (
    GROUP_SIGNAL_WINDOW_S,
    SIGNAL_REPORT_TIMEOUT_S,
    _SignalClassifier,
)

TERM = signal.SIGTERM


@pytest.fixture(name="wait")
def wait_fixture(monkeypatch):
    """Let time pass."""
    now = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])

    def wait(seconds: float):
        now[0] += seconds

    return wait


def test_a_signal_to_one_process_is_passed_on(wait):
    signals = _SignalClassifier()
    signals.record_signal(TERM, by_supervisor=False)
    assert signals.pop_classified_signals() == []
    wait(signals.seconds_until_next_classification())
    assert signals.pop_classified_signals() == [(TERM, False)]
    assert signals.pop_classified_signals() == []


@pytest.mark.parametrize("late_s", [0.0, GROUP_SIGNAL_WINDOW_S / 2, SIGNAL_REPORT_TIMEOUT_S / 2])
def test_a_signal_to_the_process_group_is_not_forwarded_again(wait, late_s):
    """`licraft exec` may report it late."""
    signals = _SignalClassifier()
    signals.record_signal(TERM, by_supervisor=True)
    wait(late_s)
    signals.record_signal(TERM, by_supervisor=False)
    wait(signals.seconds_until_next_classification())
    assert signals.pop_classified_signals() == [(TERM, True)]


def test_a_signal_to_one_process_and_then_to_its_group_is_not_forwarded_again(wait):
    """This is how timeout(1) sends a signal."""
    signals = _SignalClassifier()
    for here in (False, False, True, False):
        signals.record_signal(TERM, by_supervisor=here)
        wait(GROUP_SIGNAL_WINDOW_S / 10)
    wait(GROUP_SIGNAL_WINDOW_S)
    assert signals.pop_classified_signals() == [(TERM, True)]


def test_different_signals_are_tracked_separately(wait):
    signals = _SignalClassifier()
    signals.record_signal(TERM, by_supervisor=False)
    signals.record_signal(signal.SIGUSR1, by_supervisor=True)
    wait(SIGNAL_REPORT_TIMEOUT_S)
    assert signals.pop_classified_signals() == [(TERM, False), (signal.SIGUSR1, False)]
