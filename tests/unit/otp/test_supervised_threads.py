"""Tests of how the supervision tree reacts to the failure of each kind of background thread."""

import errno
import queue
import threading

import pytest
from structlog.testing import capture_logs

from flurm.otp import Child, GenServer, Ok, Reply, Supervisor, System
from flurm.util import supervised_threads
from flurm.util.linked_pool import LinkedPool
from flurm.util.supervised_threads import MAX_RESTARTS, PERIOD_S, LinkedThread, RestartIntensity, ServiceThread
from flurm.util.threads import background_thread, count_threads_by_owner
from tests.support.waiting import wait_until

TIMEOUT_S = 20


class Owner(GenServer):
    """An actor that calls the functions that it is sent."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply(request(), state)


@pytest.fixture
def system(monkeypatch):
    monkeypatch.setattr(supervised_threads, "_roots", type(supervised_threads._roots)())  # Spare other tests' trees.
    monkeypatch.setattr(supervised_threads, "MAX_DELAY_S", 0)
    monkeypatch.setattr(supervised_threads, "SHORTAGE_DELAY_S", 0)
    monkeypatch.setattr(threading, "excepthook", supervised_threads.handle_uncaught_exception)
    system = System()
    with capture_logs():
        system.start(Supervisor(children=(Child("thread_owner", Owner),)), "root")
        yield system
        system.stop()


def fail():
    raise ValueError("bad input")


def run(thread):
    thread.start()
    thread.join(TIMEOUT_S)
    return thread


def run_service(errors):
    """Run a service thread that raises each of `errors` and then returns."""

    def work():
        if errors:
            raise errors.pop()

    return run(ServiceThread("fails", work))


def count_starts(system):
    system.call("thread_owner", lambda: None)
    return system.epoch("thread_owner")


def test_linked_thread_crashes_its_actor(system):
    run(system.call("thread_owner", lambda: LinkedThread("fails", fail)))
    wait_until(lambda: system.epoch("thread_owner") == 2)


def test_linked_thread_does_not_crash_the_successor_of_its_actor(system):
    thread = system.call("thread_owner", lambda: LinkedThread("fails", fail))
    system.kill("thread_owner")
    wait_until(lambda: system.whereis("thread_owner"))
    run(thread)
    assert count_starts(system) == 2


def test_temporary_thread_failure_is_only_logged(system):
    with capture_logs() as logs:
        run(system.call("thread_owner", lambda: background_thread("fails", fail)))
    assert "background thread failed" in [entry["event"] for entry in logs]
    assert count_starts(system) == 1


def test_failed_pool_task_does_not_crash_the_actor(system):
    with system.call("thread_owner", lambda: LinkedPool("works", 1)) as pool:
        assert isinstance(pool.submit(fail).exception(TIMEOUT_S), ValueError)
        assert pool.submit(abs, -1).result(TIMEOUT_S) == 1
    assert count_starts(system) == 1


def test_pool_runs_up_to_its_limit_and_cancels_the_rest_at_shutdown():
    pool, answers = LinkedPool("works", 2), queue.SimpleQueue()
    futures = [pool.submit(answers.get) for _ in range(3)]
    wait_until(lambda: futures[0].running() and futures[1].running())
    pool.shutdown(wait=False, cancel_futures=True)
    for _ in futures:
        answers.put(None)
    pool.shutdown()
    assert [future.cancelled() for future in futures] == [False, False, True]
    with pytest.raises(RuntimeError):
        pool.submit(fail)


def test_killed_actor_leaves_no_threads(system):
    system.call("thread_owner", lambda: LinkedPool("works", 1).submit(int))
    assert count_threads_by_owner()["thread_owner"] == {"works": 1}
    system.kill("thread_owner")
    wait_until(lambda: not count_threads_by_owner()["thread_owner"])


def test_service_thread_restarts_within_its_intensity(system):
    assert run_service([ValueError()] * MAX_RESTARTS).restarts == MAX_RESTARTS
    assert system.which_children("root")


def test_service_thread_past_its_intensity_crashes_the_root(system):
    run_service([ValueError()] * (MAX_RESTARTS + 1))
    wait_until(lambda: not system.processes())


def test_resource_shortage_does_not_count_against_the_intensity(system):
    run_service([OSError(errno.EMFILE, "Too many open files"), RuntimeError("can't start new thread")] * 20)
    assert system.which_children("root")


def test_old_failures_are_forgotten():
    intensity = RestartIntensity()
    delays_s = [intensity.record(0) for _ in range(MAX_RESTARTS)]
    assert (delays_s[:3], delays_s[-1]) == ([0.01, 0.02, 0.04], 1.0)
    assert intensity.record(PERIOD_S + 1) == 0.01
    assert not intensity.is_exceeded
