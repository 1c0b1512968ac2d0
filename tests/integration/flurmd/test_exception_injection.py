"""Injects one exception per message kind into each flurmd actor.

Only that actor may restart, and no job completion may be lost.
"""

import random
from contextlib import suppress

import pytest

from flurm.app.flurmd import HANDLERS
from flurm.net import rpc
from tests.support.exception_injection import InjectionPoint, MessageKind, inject_exceptions
from tests.support.flurmd.fake_controller import TIMEOUT_S
from tests.support.flurmd.in_process import InProcessCluster
from tests.support.waiting import wait_until
from tests.thorough import THOROUGH, thorough_only

SAMPLE_SIZE = 3
HANDLER = "Handler"


class ExceptionInjector:
    """Selects one message at which an actor raises, and records the message kinds that occur."""

    def __init__(self, kind: MessageKind | None, when: InjectionPoint) -> None:
        self.kind, self.when = kind, when
        self.enabled = False
        self.seen_kinds: set[MessageKind] = set()

    def choose(self, _process, kind):
        """Return when to raise for the first message of the target kind, and None for any other."""
        if not self.enabled:
            return None
        self.seen_kinds.add(kind)
        if kind != self.kind:
            return None
        self.kind = None
        return self.when


def try_launch(cluster, job_id):
    """Return whether the daemon accepts a launch. A controller would retry if it does not."""
    with suppress(rpc.UnreachableError):
        return cluster.launch(job_id, "exit 9") == 0
    return False


def run_job_with_exception(kind=None, when=InjectionPoint.BEFORE):
    """Run a job while one actor raises, and return the message kinds seen and other restarted actors."""
    injector = ExceptionInjector(kind, when)
    victims = {kind.process} - {HANDLER} if kind is not None else set()
    with inject_exceptions(injector.choose):
        cluster = InProcessCluster()
        cluster.start()
        try:
            wait_until(lambda: len(cluster.daemon.system.processes()) == len(pids_by_name(cluster)) + HANDLERS)
            before = pids_by_name(cluster)
            injector.enabled = True
            wait_until(lambda: try_launch(cluster, 7), TIMEOUT_S)
            assert cluster.wait_for_completion(7).job_rc == 9 << 8
            wait_until(lambda: injector.kind is None and victims <= restarted_since(cluster, before), TIMEOUT_S)
            cluster.ping()
            also_restarted = restarted_since(cluster, before) - victims
        finally:
            injector.enabled = False
            cluster.close()
    return injector.seen_kinds, also_restarted


def restarted_since(cluster, before):
    """Return the names of the processes whose pid differs from the one in `before`."""
    current = pids_by_name(cluster)
    return {name for name in before if current.get(name, before[name]) != before[name]}


def pids_by_name(cluster):
    """Return the pids of the daemon's named processes."""
    return {process.name: process.pid for process in cluster.daemon.system.processes() if process.name}


@pytest.mark.timeout(600)
@thorough_only
def test_raising_actor_restarts_alone_and_job_is_still_reported():
    kinds, _ = run_job_with_exception()
    cases = [(kind, when) for kind in sorted(kinds) for when in InjectionPoint]
    for kind, when in cases if THOROUGH else random.Random(1).sample(cases, SAMPLE_SIZE):
        assert run_job_with_exception(kind, when)[1] == set(), f"{kind}, {when.value}"
