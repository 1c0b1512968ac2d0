"""Tests of the futures that an executor returns."""

import signal
import sys
import threading

import pytest

from flurm.api import call_queue


@pytest.mark.parametrize("timeout", [None, 100])
def test_sigint_delivered_to_other_thread_interrupts_result(monkeypatch, timeout):
    monkeypatch.setattr(call_queue, "WAKE_INTERVAL_S", 0.005)
    future = call_queue.RemoteCall(b"", b"").future
    watchdog = threading.Timer(5, future.cancel)
    interrupter = threading.Timer(0.03, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGINT))
    try:
        with pytest.raises(KeyboardInterrupt):
            watchdog.start(), interrupter.start(), future.result(timeout)
    finally:
        watchdog.cancel()
    assert not future.done()


def test_result_distinguishes_its_timeout_from_one_raised_by_call():
    future = call_queue.RemoteCall(b"", b"").future
    with pytest.raises(TimeoutError):
        future.result(0.001)
    future.set_exception(TimeoutError("the call's own"))
    with pytest.raises(TimeoutError, match="own"):
        future.result()


def test_falsy_exception_is_raised():
    class FalsyError(Exception):
        def __len__(self):
            return 0

    future = call_queue.RemoteCall(b"", b"").future
    future.set_exception(FalsyError())
    with pytest.raises(FalsyError):
        future.result()


@pytest.mark.parametrize("lock", [call_queue.CallQueue()._changed, call_queue.RemoteCall(b"", b"").future._condition])
def test_lock_runs_no_python_code_that_sigint_could_interrupt(lock):
    events = []
    sys.setprofile(lambda _, event, __: events.append(event))
    with lock:
        pass
    sys.setprofile(None)
    assert "call" not in events
