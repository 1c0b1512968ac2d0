"""The futures of calls."""

import signal
import sys
import threading

import pytest

from flurm.api import backlog


@pytest.mark.parametrize("timeout", [None, 100])
def test_ctrl_c_that_the_kernel_gives_to_another_thread_ends_the_wait_for_a_result(monkeypatch, timeout):
    monkeypatch.setattr(backlog, "AWAKE_S", 0.005)
    future = backlog.Call(b"", b"").future
    too_late = threading.Timer(5, future.cancel)
    other = threading.Timer(0.03, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGINT))
    try:
        with pytest.raises(KeyboardInterrupt):
            too_late.start(), other.start(), future.result(timeout)
    finally:
        too_late.cancel()
    assert not future.done()


def test_a_wait_for_a_result_ends_with_its_time_and_with_what_the_call_has_raised():
    future = backlog.Call(b"", b"").future
    with pytest.raises(TimeoutError):
        future.result(0.001)
    future.set_exception(TimeoutError("the call's own"))
    with pytest.raises(TimeoutError, match="own"):
        future.result()


def test_an_exception_that_counts_as_false_is_raised_too():
    class NoFindings(Exception):
        def __len__(self):
            return 0

    future = backlog.Call(b"", b"").future
    future.set_exception(NoFindings())
    with pytest.raises(NoFindings):
        future.result()


@pytest.mark.parametrize("lock", [backlog.Backlog()._changed, backlog.Call(b"", b"").future._condition])
def test_no_python_runs_where_ctrl_c_would_leave_a_lock_taken(lock):
    events = []
    sys.setprofile(lambda _, event, __: events.append(event))
    with lock:
        pass
    sys.setprofile(None)
    assert "call" not in events
