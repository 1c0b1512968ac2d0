"""Tests of the simulator itself: determinism, virtual time, deadlocks, livelocks and kills."""

import os
import subprocess
import sys

import pytest

import flurm.otp.runtime.sim as sim
from flurm.otp import CallTimeout, GenServer, NoReply, Ok, Reply
from flurm.otp.runtime.sim import Deadlock, Livelock, Simulation
from tests.thorough import thorough_only


class Runner(GenServer):
    """A server that runs the functions that it receives and records other casts."""

    def init(self, args):
        return Ok([])

    def handle_call(self, request, sender, state):
        return NoReply(state) if request == "never" else Reply(request(self) if callable(request) else state, state)

    def handle_cast(self, message, state):
        if callable(message):
            message(self)
            return NoReply(state)
        return NoReply([*state, message])


def receive_from_two_senders(seed):
    """Return the messages that a process receives from two concurrent senders, in order."""
    system = Simulation(seed=seed)
    for name in "abc":
        system.spawn(Runner, name=name)
    for name in "ab":
        system.cast(name, lambda actor: [actor.cast("c", (actor.name, number)) for number in range(4)])
    system.settle()
    return system.call("c", "state")


def test_seed_interleaves_senders_but_preserves_per_sender_order():
    orders = {tuple(receive_from_two_senders(seed)) for seed in range(30)}
    assert len(orders) > 5
    for order in orders:
        for name in "ab":
            assert [number for sender, number in order if sender == name] == [0, 1, 2, 3]
    assert receive_from_two_senders(3) == receive_from_two_senders(3)


def test_time_advances_only_when_no_process_is_runnable():
    system = Simulation()
    system.spawn(Runner, name="a")
    start_s = system.now_s()
    for _ in range(100):
        system.call("a", "state")
    assert system.now_s() == start_s
    with pytest.raises(CallTimeout):
        system.call("a", "never", timeout_s=3600.0)
    assert system.now_s() == start_s + 3600.0


def test_sleep_uses_virtual_time():
    system, wake_times_s = Simulation(), []
    system.spawn(Runner, name="a")
    system.beside(lambda: (system.sleep(5), wake_times_s.append(system.monotonic_s())))
    system.beside(lambda: (system.sleep(2), wake_times_s.append(system.monotonic_s())))
    system.sleep(10)
    assert wake_times_s == [2.0, 5.0] and system.monotonic_s() == 10.0


def test_endless_wait_raises_deadlock():
    system = Simulation()
    system.spawn(Runner, name="a")
    with pytest.raises(Deadlock):
        system.call("a", "never", timeout_s=float("inf"))


def test_loop_without_time_advance_raises_livelock(monkeypatch):
    monkeypatch.setattr(sim, "MAX_STEPS", 1000)
    system = Simulation()
    system.spawn(Runner, name="a")
    system.spawn(Runner, name="b")

    def bounce(actor):
        actor.cast("b" if actor.name == "a" else "a", bounce)

    system.cast("a", bounce)
    with pytest.raises(Livelock):
        system.settle()


def test_killed_process_runs_no_more_code():
    for seed in range(20):
        system, lines = Simulation(seed=seed), []
        system.spawn(Runner, name="a")
        system.spawn(Runner, name="b")

        def work(actor, lines=lines):
            for number in range(10):
                lines.append(number)
                actor.call("b", "state")

        system.cast("a", work)
        system.until(lambda lines=lines: len(lines) == 3)
        system.kill("a")
        system.settle()
        assert lines == [0, 1, 2]


STORM_SCRIPT = """
import hashlib, logging, structlog
structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
from tests.support.otp.failure_storms import storm
print(hashlib.sha1(repr([storm(seed)[1] for seed in range(5)]).encode()).hexdigest())
"""


@thorough_only
def test_run_is_reproducible_across_interpreters():
    digests = {
        subprocess.run(
            [sys.executable, "-c", STORM_SCRIPT],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(digests) == 1
