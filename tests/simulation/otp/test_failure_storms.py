"""Tests that the supervision tree is consistent after overlapping random failures, in any order."""

import random

import pytest
from structlog.testing import capture_logs

from flurm.otp import OtpError
from flurm.otp.runtime.sim import Simulation
from tests.support.otp.generated_package import GeneratedPackage, make_env, start_reference
from tests.support.otp.random_trees import random_tree
from tests.support.otp.supervision_model import ChildSpec
from tests.thorough import THOROUGH

SEEDS = range(500 if THOROUGH else 15)


def storm(seed, fault_count=40):
    """Inject random kills, crashes and supervisor requests into a random tree, without waiting.

    Return the settled system and its event history.
    """
    package = GeneratedPackage(random_tree(seed))
    try:
        return run_with_faults(seed, fault_count)
    finally:
        package.close()


def run_with_faults(seed, fault_count):
    """Start the generated tree, inject faults, and return the system and its event history."""
    rng, root = random.Random(seed), ChildSpec("s1")
    system, history = Simulation(make_env(), seed), []
    system.observers.append(lambda event: history.append((event.kind, event.name, str(event.pid), str(event.reason))))
    system.start(start_reference(root), root.name)
    for _ in range(fault_count):
        for _step in range(rng.randrange(20)):
            system.scheduler.step()
        victims = [process.name for process in system.processes() if process.name != root.name]
        if not victims:
            break
        inject_fault(system, rng, rng.choice(victims))
    system.settle()
    return system, history


def inject_fault(system, rng, name):
    """Kill or crash the named process, or send its supervisor a random request about it."""
    parent = system.find(name).parent.name
    request = rng.choice((system.terminate_child, system.restart_child, system.delete_child))
    fault = rng.choice(
        (system.kill, system.crash, lambda name: system.beside(lambda: call_ignoring_errors(request, parent, name)))
    )
    call_ignoring_errors(fault, name)


def call_ignoring_errors(function, *args):
    """Call `function` and ignore OTP errors, since its target may have exited already."""
    try:
        function(*args)
    except OtpError:
        pass


@pytest.mark.parametrize("seed", SEEDS)
def test_storm_leaves_no_orphaned_lost_or_half_started_process(seed):
    with capture_logs():
        system, _history = storm(seed)
        processes = {process.pid: process for process in system.processes()}
        known = set(processes) - {root.pid for root in system.roots}
        listed = set()
        for process in processes.values():
            assert process.status == "running" and not process.pending and process.mailbox == 0
            assert all(other.pid in processes and process in other.links for other in process.links)
            if hasattr(process.state, "children"):
                pids = [pid for _id, pid, _kind in system.which_children(process.pid)]
                assert "restarting" not in pids
                listed.update(pid for pid in pids if pid is not None)
                for pid in listed & set(pids):
                    assert processes[pid].parent is process
        assert listed == known
        system.stop()
        assert system.processes() == []


def test_same_seed_gives_same_history():
    with capture_logs():
        assert storm(3)[1] == storm(3)[1]
        assert storm(3)[1] != storm(4)[1]
