"""A short cluster simulation that covers every message kind and makes actors raise at chosen messages.

`run_with_injections()` records which message kinds are handled. With injections, the run is identical up to the first
exception, and checks that only the processes named by the supervisors' strategies restart.
"""

import random
import shutil
import tempfile
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from actors.node_manager import HeartbeatSlice, HeldRegistration, RecheckDue
from actors.nodes.directory_checker import Checked
from actors.nodes.failure_prober import ProbeEvent
from actors.nodes.step_waker import StepDebounce
from actors.protocol_decoder import CodecCrashed
from actors.tracer import GetRecentSpans
from flurm.controller import messages as m
from flurm.controller.agent.actor_loop import Callback
from flurm.controller.agent.node_probes import ProbeNodes, ProbeResult
from flurm.controller.ha.discovery import MembershipInfo
from flurm.controller.scripts.runner import ScriptdExited
from flurm.core import commands as c
from flurm.core.effects import PingNodes, ProbeJobNodes, RequestRegistrationLater, SendTimeLimit, WakeMoreSruns
from flurm.core.nodes.failure_probes import Probe
from flurm.core.nodes.heartbeats.events import HeartbeatDue
from flurm.core.nodes.reachability import ReachabilitySurvey
from flurm.core.records.nodes import NodeFacts, Partition
from flurm.core.records.steps import NO_STEPS
from flurm.otp import OtpError, ResponseDown
from flurm.otp.errors import Crash, ProcessDown
from flurm.otp.runtime.process import Process
from flurm.raft import events as v
from flurm.raft.effects import TakeSnapshot
from flurm.simulation.tree import scripts
from flurm.simulation.tree.faults import FaultContext
from flurm.simulation.tree.invariants import InvariantChecker
from flurm.simulation.tree.plan import Fault, Plan
from flurm.simulation.tree.world import ClusterWorld, _capture_logs
from protocol.constants import MessageType
from protocol.leases import LeaseRequest
from protocol.versions import Version
from tests.support.exception_injection import InjectedError, InjectionPoint, MessageKind, inject_exceptions
from tests.support.faults import supervision_tree

SEED = 9
RESTART_WINDOW_S = 1.0
"""The time after an exception within which all resulting restarts are complete."""
SCENARIO = (
    Fault(at_s=2, kind="isolate", target="c3", for_s=3.5),
    *(Fault(at_s=at_s, kind="commands", target="c1") for at_s in (3.5, 4, 4.5, 5, 9.2)),
    Fault(at_s=6, kind="process", target="c2", other="flurm_protocol_decoder"),
    Fault(at_s=7.5, kind="process", target="c3", other="flurm_consensus"),
    Fault(at_s=9, kind="full_disk", target="c2", for_s=1.5),
    Fault(at_s=9, kind="node_cut", target="n1", for_s=4),
    Fault(at_s=10.5, kind="campaign", target="c2"),
    Fault(at_s=12, kind="extra_messages", target="c1"),
)
"""Additional faults, which cause messages that a healthy cluster never sends."""
NOT_SIMULATED = {
    "flurm_prometheus_exporter",
    "flurm_replica_checker",
    "flurm_storage_checker",
    *supervision_tree.walk_subtree("flurm_accounting_sup"),
    *supervision_tree.walk_subtree("flurm_read_sup"),
    *supervision_tree.walk_subtree("flurm_gateway_sup"),
    *supervision_tree.walk_subtree("flurm_federation_sup"),
}
REQUIRED_PROCESSES = (
    {supervision_tree.ROOT, *supervision_tree.PARENT}
    - NOT_SIMULATED
    - set(supervision_tree.CHILDREN["flurm_sched_plugin_sup"])
)
"""The processes of every simulated controller. Only the active leader starts scheduling policies."""
SNAPSHOT_INTERVAL = 10
"""Log entries between snapshots. It is low so that a member that was briefly absent receives a snapshot."""
ROOT = 0
DEBUG = Partition("debug", nodes="n1")
EXTRA_MESSAGES = (
    ("call", "flurm_state_manager", m.Reload()),  # It needs consensus, which the next messages may crash.
    ("call", "flurm_consensus", "status"),
    ("call", "flurm_consensus", v.ChangeMembership(("c1", "c2", "c3"))),
    ("call", "flurm_consensus", v.TransferLeadership()),
    ("cast", "flurm_consensus", v.TransferLeadership()),
    ("cast", "flurm_consensus", MembershipInfo(0, 0, {})),
    ("cast", "flurm_consensus", v.ChunkStored(0, 0)),
    ("cast", "flurm_consensus", v.ChunkFailed(0, 0)),
    ("cast", "flurm_state_manager", TakeSnapshot(0)),
    ("cast", "flurm_state_manager", m.DivergenceChanged()),
    ("info", "flurm_state_manager", "snapshot retry"),
    ("info", "flurm_state_manager", "checkpoint"),
    ("info", "flurm_job_manager", m.NodeRequest(c.UpdateNode(now_s=0, user_id=ROOT, names="n1"), None)),
    ("call", "flurm_job_manager", m.RenewLeases(LeaseRequest("n1", "boot"), 0)),
    ("info", "flurm_hook_runner", ScriptdExited(0)),
    ("info", "flurm_blob_collector", m.Tick()),
    ("cast", "flurm_config_proposer", m.MachineVersionChanged()),
    ("call", "flurm_node_manager", "status"),
    ("cast", "flurm_node_manager", m.Reconfigured()),
    ("cast", "flurm_node_manager", ProbeNodes(frozenset({"n1"}), lambda _: None)),
    ("info", "flurm_node_manager", ProbeResult(ReachabilitySurvey(("n1",), ()), "c2", frozenset())),
    ("cast", "flurm_node_agent", m.Reconfigured()),
    ("cast", "flurm_health_scheduler", m.Reconfigured()),
    ("cast", "flurm_directory_checker", m.CheckDirectories()),
    ("info", "flurm_directory_checker", Checked((0, "n1", "/p", None, None), frozenset(), None)),
    ("cast", "flurm_node_agent", m.ExecuteEffects((ProbeJobNodes(1), SendTimeLimit(1), WakeMoreSruns(1)))),
    ("info", "flurm_node_agent", Callback(lambda: None)),
    ("cast", "flurm_node_manager", RequestRegistrationLater("n1", 1)),
    ("info", "flurm_node_manager", RecheckDue("n1")),
    ("info", "flurm_failure_prober", ProbeEvent(Probe(1, 0, {}))),
    ("info", "flurm_node_manager", PingNodes(("n1",))),
    ("info", "flurm_node_manager", HeartbeatSlice(HeartbeatDue(), ["n1"], [])),
    ("info", "flurm_step_waker", StepDebounce(1, NO_STEPS)),
    (
        "info",
        "flurm_node_manager",
        HeldRegistration(c.RegisterNode("n1", NodeFacts(cpus=1, real_memory_mib=1), now_s=0), None),
    ),
    ("call", "flurm_partition_manager", m.Request(c.CreatePartition(now_s=0, user_id=ROOT, partition=DEBUG))),
    ("call", "flurm_partition_manager", m.Request(c.UpdatePartition(now_s=0, user_id=ROOT, name="debug"))),
    ("call", "flurm_partition_manager", m.Request(c.DeletePartition(now_s=0, user_id=ROOT, name="none"))),
    ("call", "flurm_scheduler_engine", "status"),
    ("call", "flurm_scheduler_engine", m.RunCycle()),
    ("cast", "flurm_scheduler_engine", m.Reconfigured()),
    ("info", "flurm_scheduler_engine", "continue"),
    ("info", "flurm_scheduler_engine", "next priorities"),
    ("info", "flurm_scheduler_engine", ResponseDown("plan", "killed")),
    ("cast", "flurm_protocol_decoder", CodecCrashed(MessageType.REQUEST_PING, Version.V22_05, "a bug")),
    ("call", "flurm_protocol_decoder", "status"),
    ("call", "flurm_protocol_encoder", "status"),
    ("info", "flurm_protocol_encoder", "sweep"),
    ("info", "flurm_protocol_encoder", "reset"),
    ("call", "flurm_tracer", "status"),
    ("call", "flurm_tracer", GetRecentSpans()),
    ("call", "flurm_health_checker", "health"),
)
"""Occasional messages from administrators, storage and the application, and those that an actor sends itself after a
failure.
"""


class Injection(NamedTuple):
    """An exception to inject at the `number`-th message of a kind, counted across all controllers."""

    kind: MessageKind
    number: int
    when: InjectionPoint = InjectionPoint.BEFORE


class RaisedException(NamedTuple):
    """The process that raised, and the processes that were running on its controller at the time."""

    controller: str
    victim: str
    running: frozenset[str]
    still_restarting: frozenset[str] = frozenset()
    """The processes that may still be restarting because of the previous exception."""


class InjectionTolerantChecker(InvariantChecker):
    """An invariant checker that counts deaths from injected exceptions instead of reporting them."""

    def __init__(self, world: Any) -> None:
        super().__init__(world)
        self.injected_deaths: Counter[tuple[str, str]] = Counter()

    def on_process_event(self, controller: Any, event: Any) -> None:
        if event.kind == "exited" and _is_injected(event.reason):
            self.injected_deaths[controller.name, event.name or supervision_tree.CONNECTION_HANDLER] += 1
        else:
            super().on_process_event(controller, event)


class RestartChecker(InjectionTolerantChecker):
    """An invariant checker that verifies which processes restart after an injected exception."""

    def __init__(self, world: Any) -> None:
        super().__init__(world)
        self.raised: RaisedException | None = None
        self.exit_counts: Counter[tuple[str, str]] = Counter()

    def expect_restarts(self, process: Process) -> None:
        """Record that `process` is about to raise, and schedule the check of the restarts."""
        name = next(
            candidate.name for candidate in self._world.controllers.values() if candidate.system is process.system
        )
        running = frozenset(candidate.name for candidate in process.system.processes() if candidate.name)
        earlier = _expected_restarts(self.raised.victim) if self.raised and self.raised.controller == name else ()
        self.raised = RaisedException(
            name, process.name or supervision_tree.CONNECTION_HANDLER, running, frozenset(earlier)
        )
        self.exit_counts.clear()
        self._world.scheduler.call_at(self._world.scheduler.now_s + RESTART_WINDOW_S, self.check_restarts)

    def on_process_event(self, controller: Any, event: Any) -> None:
        if self.raised is not None and event.kind == "exited" and event.reason != "normal":
            self.exit_counts[controller.name, event.name or supervision_tree.CONNECTION_HANDLER] += 1
        super().on_process_event(controller, event)

    def check_restarts(self, retries: int = 45) -> None:
        """Compare the restarted processes with those that the supervision strategy names.

        The check is retried for the acceptor pool, which waits up to 5 s for a busy handler.
        """
        raised = self.raised
        if raised is None:
            return
        if (
            retries
            and raised.victim == "flurm_acceptor_pool"
            and not self.exit_counts[raised.controller, raised.victim]
        ):
            self._world.scheduler.call_at(self._world.scheduler.now_s + 0.1, partial(self.check_restarts, retries - 1))
            return
        self.raised = None
        exited = {name for controller, name in self.exit_counts if controller == raised.controller}
        elsewhere = {key for key in self.exit_counts if key[0] != raised.controller}
        expected = _expected_restarts(raised.victim)
        if elsewhere or exited - expected - raised.still_restarting or (raised.running & expected) - exited:
            self.record_violation(
                f"{raised.victim} raised: {sorted(expected)} were to restart, {sorted(exited)} did, {elsewhere}"
            )

    def on_tree_exit(self, controller: Any, reason: Any) -> None:
        """Tolerate the exit of a controller whose root supervisor raised. The controller is restarted."""
        if self.raised is None or (controller.name, supervision_tree.ROOT) != (
            self.raised.controller,
            self.raised.victim,
        ):
            super().on_tree_exit(controller, reason)


def _expected_restarts(victim: str) -> set[str]:
    """Return the processes that the supervision strategies restart when `victim` dies."""
    if victim == supervision_tree.CONNECTION_HANDLER:
        return {victim}
    expected = (
        supervision_tree.expected_restarts(victim)
        if victim != supervision_tree.ROOT
        else set(supervision_tree.walk_subtree(victim))
    )
    return expected | {supervision_tree.CONNECTION_HANDLER} if "flurm_acceptor_pool" in expected else expected


def _inject_extra_messages(world: FaultContext, fault: Fault) -> None:
    """Send `EXTRA_MESSAGES` on the fault's target controller, in the background."""
    system = world.controllers[fault.target].system
    if system is not None:
        system.beside(partial(_send_extra_messages, system))


def _inject_commands(world: FaultContext, fault: Fault) -> None:
    """Make the leader's log grow, however few jobs the seed's clients submit at the time."""
    for controller in world.controllers.values():
        if controller.system is not None and controller.published.is_active_leader:
            for _ in range(SNAPSHOT_INTERVAL):
                controller.system.cast("flurm_consensus", m.propose(c.WakeJobs(now_s=int(controller.system.now_s()))))


class InjectionSimulation(ClusterWorld):
    """A simulated cluster that counts handled messages and injects exceptions at the chosen ones."""

    checker: RestartChecker
    fault_injectors = ClusterWorld.fault_injectors | {
        "extra_messages": _inject_extra_messages,
        "commands": _inject_commands,
    }

    def __init__(self, directory: Path, injections: tuple[Injection, ...]) -> None:
        super().__init__(Plan(SEED, seconds=15, programs=True, faults=SCENARIO), directory)
        self.checker = RestartChecker(self)
        self.pending_injections = list(injections)
        self.handled: Counter[MessageKind] = Counter()
        self.eligible: dict[MessageKind, list[int]] = {}
        self.covered_handlers: set[tuple[type[Any], str, str]] = set()

    def run(self) -> None:
        """Run the simulation, then check that every controller has a full tree and one is active leader."""
        super().run()
        for controller in self.controllers.values():
            missing = (
                REQUIRED_PROCESSES - {process.name for process in controller.system.processes()}
                if controller.system
                else REQUIRED_PROCESSES
            )
            if missing:
                self.checker.record_violation(f"{controller.name} lacks {sorted(missing)}")
        if not any(controller.published.is_active_leader for controller in self.controllers.values()):
            self.checker.record_violation("no controller is the active leader")

    def choose(self, process: Process, kind: MessageKind) -> InjectionPoint | None:
        """Count a message, and return when its handler must raise, or None if it must not."""
        self.handled[kind] += 1
        self.covered_handlers.add((type(process.module), kind.handler_type, kind.message.partition("(")[0]))
        number = self.handled[kind]
        if self._can_inject(process):
            self.eligible.setdefault(kind, []).append(number)
        if not self.pending_injections or self.pending_injections[0][:2] != (kind, number):
            return None
        self.checker.expect_restarts(process)
        return self.pending_injections.pop(0).when

    def _can_inject(self, process: Process) -> bool:
        """Return whether the process's tree has started and no other fault causes restarts around now."""
        now_s = self.scheduler.now_s
        is_disturbed = any(
            now_s - RESTART_WINDOW_S * (fault.kind == "process") < fault.at_s <= now_s + RESTART_WINDOW_S
            for fault in SCENARIO
        )
        return not is_disturbed and any(
            controller.system is process.system and controller.has_started for controller in self.controllers.values()
        )

    def _inject_fault(self, fault: Fault) -> None:
        super()._inject_fault(fault)
        self.has_disk_faults = False  # No process may die because of a full disk.


def _send_extra_messages(system: Any) -> None:
    for method, target, message in EXTRA_MESSAGES:
        with suppress(OtpError):
            getattr(system, method)(target, message)


def run_with_injections(*injections: Injection) -> InjectionSimulation:
    """Run the scenario with the given injections, in order, and return the finished simulation."""
    base = Path("/dev/shm")
    directory = Path(tempfile.mkdtemp(prefix="flurm-raised-", dir=base if base.is_dir() else None))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scripts, "FAILURE_RATE", 0)  # A job whose prolog failed would wait for two minutes.
        patch.setattr("flurm.simulation.tree.cluster.SNAPSHOT_INTERVAL", SNAPSHOT_INTERVAL)
        world = InjectionSimulation(directory, injections)
        random.seed(world.plan.seed)
        try:
            with inject_exceptions(world.choose), _capture_logs(world):
                world.run()
        finally:
            world.close()
            shutil.rmtree(directory, ignore_errors=True)
    return world


def _is_injected(reason: Any) -> bool:
    """Return whether an exit was caused by an injected exception, directly or through a failed call."""
    error = reason.exception if isinstance(reason, Crash) else None
    return isinstance(error, InjectedError) or (isinstance(error, ProcessDown) and _is_injected(error.reason))
