"""Overlapping random failures in a random supervision tree, on the simulator."""

import random

from flurm.otp import OtpError
from flurm.otp.runtime.sim import Simulation
from tests.support.otp.generated_package import GeneratedPackage, make_env, start_reference
from tests.support.otp.random_trees import random_tree
from tests.support.otp.supervision_model import ChildSpec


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
