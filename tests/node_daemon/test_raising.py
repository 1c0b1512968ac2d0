"""Each process of the node daemon raises once at each kind of message: it alone restarts, and no job's end is lost."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from actors.node_daemon.application import HANDLERS
from flurm.net import rpc
from tests.application.controllers import until
from tests.node_daemon.controller import PATIENCE_S
from tests.node_daemon.test_tree import InProcess
from tests.raising import Kind, When, handlers
from tests.thorough import THOROUGH, thorough_only

SAMPLE = 3
HANDLER = "Handler"


class Sick:
    """Says when a process raises, and keeps what there was to raise at."""

    def __init__(self, kind: Kind | None, when: When) -> None:
        self.kind, self.when = kind, when
        self.is_on = False
        self.met: set[Kind] = set()

    def choose(self, _process, kind):
        if not self.is_on:
            return None
        self.met.add(kind)
        if kind != self.kind:
            return None
        self.kind = None
        return self.when


def is_launched(cluster, job_id):
    """Whether the daemon takes a job; a controller tries again where it does not."""
    with suppress(rpc.Unreachable):
        return cluster.launch(job_id, "exit 9") == 0
    return False


def run(kind=None, when=When.BEFORE):
    """Run a job in a daemon where a process raises; gives what was met, and who else was restarted."""
    sick = Sick(kind, when)
    victims = {kind.process} - {HANDLER} if kind is not None else set()
    with handlers(sick.choose):
        cluster = InProcess()
        cluster.start()
        try:
            until(lambda: len(cluster.daemon.system.processes()) == len(pids(cluster)) + HANDLERS)
            before = pids(cluster)
            sick.is_on = True
            until(lambda: is_launched(cluster, 7), PATIENCE_S)
            assert cluster.ended(7).job_rc == 9 << 8
            until(lambda: sick.kind is None and victims <= restarted(cluster, before), PATIENCE_S)
            cluster.ping()
            others = restarted(cluster, before) - victims
        finally:
            sick.is_on = False
            cluster.close()
    return sick.met, others


def restarted(cluster, before):
    """The processes of which there is another one now."""
    now = pids(cluster)
    return {name for name in before if now.get(name, before[name]) != before[name]}


def pids(cluster):
    """The processes that have names."""
    return {process.name: process.pid for process in cluster.daemon.system.processes() if process.name}


@pytest.mark.timeout(600)
@thorough_only
def test_who_raises_restarts_alone_and_the_job_is_reported():
    kinds, _ = run()
    cases = [(kind, when) for kind in sorted(kinds) for when in When]
    for kind, when in cases if THOROUGH else random.Random(1).sample(cases, SAMPLE):
        assert run(kind, when)[1] == set(), f"{kind}, {when.value}"
