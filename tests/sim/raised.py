"""A short run of the whole tree through whatever messages there are, in which processes raise at some of them.

`run()` shows which kinds of messages are handled. `run(*plants)` is the same run, step by step, up to the first process
that raises, and looks that nobody restarts whom the supervisors' strategies do not name.
"""

from __future__ import annotations

import random
import shutil
import tempfile
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from actors import messages as m
from actors.net import agent
from actors.net.introductions import Introduction
from actors.net.node_probes import ProbeNodes, ProbeResult
from actors.node_manager import Calm, Held, Retry
from actors.programs.runner import KeeperGone
from actors.protocol_decoder import Crashed
from actors.tracer import Recent
from flurm.core import commands as c
from flurm.core.effects import AskAgain
from flurm.core.nodes.reachability import Survey
from flurm.core.records.nodes import NodeFacts, Partition
from flurm.core.records.steps import NO_STEPS
from flurm.otp import OtpError, ResponseDown
from flurm.otp.errors import Crash, ProcessDown
from flurm.otp.runtime.process import Process
from flurm.raft import events as v
from flurm.raft.effects import TakeSnapshot
from flurm.simulation.tree import programs
from flurm.simulation.tree.faults import Scene
from flurm.simulation.tree.invariants import Watch
from flurm.simulation.tree.plan import Fault, Plan
from flurm.simulation.tree.world import World, _quiet
from protocol.constants import MessageType
from protocol.versions import Version
from tests.faults import tree
from tests.raising import Kind, Planted, When, handlers

SETTLED_S = 1.0
"""So long after a process has raised, whoever has to be restarted has been."""
STORY = (
    Fault(at_s=2, kind="isolate", target="c3", for_s=3.5),
    Fault(at_s=6, kind="process", target="c2", other="flurm_protocol_decoder"),
    Fault(at_s=7.5, kind="process", target="c3", other="flurm_consensus"),
    Fault(at_s=9, kind="full_disk", target="c2", for_s=1.5),
    Fault(at_s=9, kind="node_cut", target="n1", for_s=4),
    Fault(at_s=10.5, kind="campaign", target="c2"),
    Fault(at_s=12, kind="said", target="c1"),
)
"""What else happens, so that there are messages that only then are sent."""
LEFT_OUT = {
    "flurm_prometheus_exporter",
    "flurm_replica_checker",
    *tree.below("flurm_accounting_sup"),
    *tree.below("flurm_federation_sup"),
}
ALWAYS = {tree.ROOT, *tree.PARENT} - LEFT_OUT - set(tree.CHILDREN["flurm_sched_plugin_sup"])
"""The processes that every simulated controller has; policies are started by the one in charge."""
SNAPSHOT_EVERY = 10
"""Entries: whoever was away for a while gets a snapshot."""
ROOT = 0
DEBUG = Partition("debug", nodes="n1")
SAID = (
    ("call", "flurm_state_manager", m.Reload()),  # It needs consensus, which the next messages may crash.
    ("call", "flurm_consensus", "status"),
    ("call", "flurm_consensus", v.ChangeMembership(("c1", "c2", "c3"))),
    ("call", "flurm_consensus", v.TransferLeadership()),
    ("cast", "flurm_consensus", Introduction(0, 0, {})),
    ("cast", "flurm_consensus", v.ChunkStored(0, 0)),
    ("cast", "flurm_consensus", v.ChunkFailed(0, 0)),
    ("cast", "flurm_state_manager", TakeSnapshot(0)),
    ("cast", "flurm_state_manager", m.DivergenceChanged()),
    ("info", "flurm_state_manager", "snapshot again"),
    ("info", "flurm_state_manager", "checkpoint"),
    ("info", "flurm_job_manager", m.NodeRequest(c.UpdateNode(now_s=0, user_id=ROOT, names="n1"), None)),
    ("info", "flurm_job_manager", KeeperGone(0)),
    ("call", "flurm_node_manager", "status"),
    ("cast", "flurm_node_manager", m.Reconfigured()),
    ("cast", "flurm_node_manager", ProbeNodes(frozenset({"n1"}), lambda _: None)),
    ("info", "flurm_node_manager", ProbeResult(Survey(("n1",), ()), "c2", None)),
    ("info", "flurm_node_manager", AskAgain("n1", 1)),
    ("info", "flurm_node_manager", Calm(1, NO_STEPS)),
    ("info", "flurm_node_manager", Held(c.RegisterNode("n1", NodeFacts(cpus=1, real_memory_mib=1), now_s=0), None)),
    ("info", "flurm_node_manager", Retry(agent.Task(agent.Kind.REGISTER, "n1"), 1)),
    ("call", "flurm_partition_manager", m.Request(c.CreatePartition(now_s=0, user_id=ROOT, partition=DEBUG))),
    ("call", "flurm_partition_manager", m.Request(c.UpdatePartition(now_s=0, user_id=ROOT, name="debug"))),
    ("call", "flurm_partition_manager", m.Request(c.DeletePartition(now_s=0, user_id=ROOT, name="none"))),
    ("call", "flurm_scheduler_engine", "status"),
    ("call", "flurm_scheduler_engine", m.RunCycle()),
    ("cast", "flurm_scheduler_engine", m.Reconfigured()),
    ("info", "flurm_scheduler_engine", ResponseDown("plan", "killed")),
    ("cast", "flurm_protocol_decoder", Crashed(MessageType.REQUEST_PING, Version.V22_05, "a bug")),
    ("call", "flurm_protocol_decoder", "status"),
    ("call", "flurm_protocol_encoder", "status"),
    ("call", "flurm_tracer", "status"),
    ("call", "flurm_tracer", Recent()),
    ("call", "flurm_health_checker", "health"),
)
"""What administrators, the disk and the application say now and then, and a process to itself when others fail."""


class Plant(NamedTuple):
    """Who raises: at which message of its kind, counted over all controllers, and when."""

    kind: Kind
    number: int
    when: When = When.BEFORE


class Raise(NamedTuple):
    """A process that has raised, and who was there."""

    controller: str
    victim: str
    there: frozenset[str]
    still_restarting: frozenset[str] = frozenset()
    """For one who has raised a moment before."""


class Forgiving(Watch):
    """Takes planted exceptions for what they are, and counts who dies of them."""

    def __init__(self, world: Any) -> None:
        super().__init__(world)
        self.died: Counter[tuple[str, str]] = Counter()

    def process_event(self, controller: Any, event: Any) -> None:
        if event.kind == "exited" and _is_planted(event.reason):
            self.died[controller.name, event.name or tree.UNNAMED] += 1
        else:
            super().process_event(controller, event)


class Restarts(Forgiving):
    """Looks who dies of a planted exception."""

    def __init__(self, world: Any) -> None:
        super().__init__(world)
        self.raised: Raise | None = None
        self.gone: Counter[tuple[str, str]] = Counter()

    def raises(self, process: Process) -> None:
        """A process is about to raise."""
        name = next(each.name for each in self._world.controllers.values() if each.system is process.system)
        there = frozenset(each.name for each in process.system.processes() if each.name)
        earlier = _named(self.raised.victim) if self.raised and self.raised.controller == name else ()
        self.raised = Raise(name, process.name or tree.UNNAMED, there, frozenset(earlier))
        self.gone.clear()
        self._world.scheduler.alarm(self._world.scheduler.now_s + SETTLED_S, self.judge)

    def process_event(self, controller: Any, event: Any) -> None:
        if self.raised is not None and event.kind == "exited" and event.reason != "normal":
            self.gone[controller.name, event.name or tree.UNNAMED] += 1
        super().process_event(controller, event)

    def judge(self, patience: int = 45) -> None:
        """Compare who was restarted with what the strategy names. The pool waits up to 5 s for a handler at work."""
        raised = self.raised
        if raised is None:
            return
        if patience and raised.victim == "flurm_acceptor_pool" and not self.gone[raised.controller, raised.victim]:
            self._world.scheduler.alarm(self._world.scheduler.now_s + 0.1, partial(self.judge, patience - 1))
            return
        self.raised = None
        gone = {name for where, name in self.gone if where == raised.controller}
        elsewhere = {each for each in self.gone if each[0] != raised.controller}
        named = _named(raised.victim)
        if elsewhere or gone - named - raised.still_restarting or (raised.there & named) - gone:
            self.violated(f"{raised.victim} raised: {sorted(named)} were to restart, {sorted(gone)} did, {elsewhere}")

    def gave_up(self, controller: Any, why: Any) -> None:
        """A root that raises takes its controller along, which is started anew."""
        if self.raised is None or (controller.name, tree.ROOT) != (self.raised.controller, self.raised.victim):
            super().gave_up(controller, why)


def _named(victim: str) -> set[str]:
    """Whom the strategies have restarted when this process dies."""
    if victim == tree.UNNAMED:
        return {victim}
    named = tree.restarted(victim) if victim != tree.ROOT else set(tree.below(victim))
    return named | {tree.UNNAMED} if "flurm_acceptor_pool" in named else named


def _said(world: Scene, fault: Fault) -> None:
    system = world.controllers[fault.target].system
    if system is not None:
        system.beside(partial(_say, system))


class RaisingWorld(World):
    """The world, and who raises in it."""

    watch: Restarts
    actions = World.actions | {"said": _said}

    def __init__(self, directory: Path, plants: tuple[Plant, ...]) -> None:
        super().__init__(Plan(8, seconds=15, programs=True, faults=STORY), directory)
        self.watch = Restarts(self)
        self.left = list(plants)
        self.handled: Counter[Kind] = Counter()
        self.eligible: dict[Kind, list[int]] = {}
        self.taken: set[tuple[type[Any], str, str]] = set()

    def run(self) -> None:
        """As ever; and then every controller has its whole tree again, and one is in charge."""
        super().run()
        for each in self.controllers.values():
            lacking = ALWAYS - {process.name for process in each.system.processes()} if each.system else ALWAYS
            if lacking:
                self.watch.violated(f"{each.name} lacks {sorted(lacking)}")
        if not any(each.published.in_charge for each in self.controllers.values()):
            self.watch.violated("nobody is in charge")

    def choose(self, process: Process, kind: Kind) -> When | None:
        """Whether a process raises now."""
        self.handled[kind] += 1
        self.taken.add((type(process.module), kind.way, kind.message.partition("(")[0]))
        number = self.handled[kind]
        if self._may_raise(process):
            self.eligible.setdefault(kind, []).append(number)
        if not self.left or self.left[0][:2] != (kind, number):
            return None
        self.watch.raises(process)
        return self.left.pop(0).when

    def _may_raise(self, process: Process) -> bool:
        """Whether its tree has started, so that it is restarted, and nothing else makes processes restart meanwhile."""
        now_s = self.scheduler.now_s
        is_disturbed = any(
            now_s - SETTLED_S * (fault.kind == "process") < fault.at_s <= now_s + SETTLED_S for fault in STORY
        )
        return not is_disturbed and any(
            each.system is process.system and each.has_started for each in self.controllers.values()
        )

    def _begin(self, fault: Fault) -> None:
        super()._begin(fault)
        self.disk_faults = False  # a full disk is no reason for any process to die


def _say(system: Any) -> None:
    for way, whom, message in SAID:
        with suppress(OtpError):
            getattr(system, way)(whom, message)


def run(*plants: Plant) -> RaisingWorld:
    """The run, with these exceptions, in their order."""
    base = Path("/dev/shm")
    directory = Path(tempfile.mkdtemp(prefix="flurm-raised-", dir=base if base.is_dir() else None))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(programs, "FAILS", 0)  # a job whose prolog has failed waits for two minutes
        patch.setattr("flurm.simulation.tree.world.SNAPSHOT_EVERY", SNAPSHOT_EVERY)
        world = RaisingWorld(directory, plants)
        random.seed(world.plan.seed)
        try:
            with handlers(world.choose), _quiet(world):
                world.run()
        finally:
            world.close()
            shutil.rmtree(directory, ignore_errors=True)
    return world


def _is_planted(reason: Any) -> bool:
    """Whether somebody died of a planted exception, or while he waited for the one who did."""
    error = reason.exception if isinstance(reason, Crash) else None
    return isinstance(error, Planted) or (isinstance(error, ProcessDown) and _is_planted(error.reason))
