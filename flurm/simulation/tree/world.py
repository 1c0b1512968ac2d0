"""One run: controllers, nodes and clients on one scheduler, the faults of a plan, and what was seen.

``run(plan)`` gives a ``Report``. The same plan gives the same run, step by step, as long as strings hash alike
(``PYTHONHASHSEED``, which `flurm simulate` sets).
"""

from __future__ import annotations

import random
import shutil
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig
from flurm.otp.runtime.sim import Scheduler
from flurm.simulation.tree import cloud, linear
from flurm.simulation.tree.clients import Client, Op
from flurm.simulation.tree.controller import Controller
from flurm.simulation.tree.faults import ACTIONS
from flurm.simulation.tree.invariants import Watch
from flurm.simulation.tree.network import Network
from flurm.simulation.tree.nodes import SimNode
from flurm.simulation.tree.plan import NODES, Fault, Plan, controller_names
from flurm.simulation.tree.programs import PROGRAMS
from flurm.simulation.tree.recording import Recorder
from flurm.simulation.tree.sruns import Srun

CPUS = 4
CLIENTS = 4
SRUNS = 3
RECOVERY_S = 240.0
"""How long everything may take to come right when the faults are over."""
SNAPSHOT_EVERY = 150
HEARTBEAT_MS = 200
ELECTION_MS = (500, 1000)


class Report(msgspec.Struct):
    """What came of a run."""

    plan: Plan
    violations: list[str]
    history: list[Op] = []
    entries: int = 0
    terms: int = 0
    jobs: int = 0
    acknowledged: int = 0
    unanswered: int = 0
    steps: int = 0
    took_s: float = 0.0
    trail: list[str] = []

    @property
    def failed(self) -> bool:
        """Whether something that must hold did not."""
        return bool(self.violations)


def run(plan: Plan, recorder: Recorder | None = None) -> Report:
    """Run a plan from beginning to end; where asked for, the jobs' story is written down."""
    began_s = time.process_time()
    base = Path("/dev/shm")
    directory = Path(tempfile.mkdtemp(prefix="flurm-sim-", dir=base if base.is_dir() else None))
    world = World(plan, directory, recorder)
    chance = random.getstate()
    random.seed(plan.seed)  # of those who ask the module rather than the scheduler
    try:
        with _quiet(world):
            world.run()
    finally:
        world.close()
        random.setstate(chance)
        shutil.rmtree(directory, ignore_errors=True)
    watch = world.watch
    return Report(
        plan=plan,
        violations=watch.violations,
        history=world.history,
        entries=watch.highest,
        terms=max(watch.leaders, default=0),
        jobs=len(watch.starts),
        acknowledged=len(watch.acknowledged),
        unanswered=sum(op.code is None for op in world.history),
        steps=world.scheduler.total_steps,
        took_s=time.process_time() - began_s,
        trail=world.trail,
    )


@contextmanager
def _quiet(world: World) -> Iterator[None]:
    """What is logged goes to the watch instead of to a terminal."""
    before = structlog.get_config()

    def note(_logger: Any, method: str, event: Any) -> Any:
        if event.pop("exc_info", None):
            event["traceback"] = traceback.format_exc()
        if method in ("error", "exception", "critical"):
            world.watch.logged(str(event.get("event")), event)
        if method != "debug":
            world.note(f"{method}: {event}")
        raise structlog.DropEvent

    structlog.configure(processors=[note], cache_logger_on_first_use=False)
    try:
        yield
    finally:
        structlog.configure(**before)


class World:
    """Everything there is."""

    actions = ACTIONS

    def __init__(self, plan: Plan, directory: Path, recorder: Recorder | None = None) -> None:
        self.plan = plan
        self.recorder = recorder
        self.scheduler = Scheduler(plan.seed)
        self.network = Network(self.scheduler)
        self.history: list[Op] = []
        self.known_jobs: list[tuple[int, str]] = []
        self.trail: list[str] = []
        self.pause_s = 2.0
        self.disk_faults = False
        self.flipped: set[str] = set()
        self.watch = Watch(self)
        names = controller_names(plan.controllers)
        self.controllers: dict[str, Controller] = {}
        for name in names:
            config = _config(name, names, plan.seed, programs=plan.programs and recorder is None)
            config = cloud.on_demand(config) if plan.on_demand else config
            self.controllers[name] = Controller(config, self.network, directory / name, self)
        self.nodes = {name: SimNode(name, CPUS, self) for name in NODES}
        self.clients = [Client(f"u{number}", self) for number in range(1, CLIENTS + 1)]

    def controller(self, name: str) -> Controller:
        """The controller of that name."""
        return self.controllers[name]

    def note(self, what: str) -> None:
        """A line of the run's story."""
        if len(self.trail) < 5000:
            self.trail.append(f"{self.scheduler.now_s:9.3f} {what}")

    def run(self) -> None:
        """The faults' time, then the time to recover, then the last checks."""
        if self.recorder is not None:
            self.recorder.begin(self)
        for controller in self.controllers.values():
            controller.clock.rate = 1 + self.scheduler.random.uniform(-1e-3, 1e-3)
            controller.start()
        for node in self.nodes.values():
            node.is_switched_off = self.plan.on_demand
            node.start()
        for fault in self.plan.faults:
            self.scheduler.alarm(fault.at_s, partial(self._begin, fault))
        for client in self.clients:
            self.scheduler.spawn(partial(client.run, self.plan.seconds), owner="clients")
        for number in range(1, SRUNS + 1 if self.plan.steps else 1):
            self.scheduler.spawn(partial(Srun(f"s{number}", self).run, self.plan.seconds), owner="clients")
        self.scheduler.spawn(partial(Client("w1", self).look, self.plan.seconds), owner="clients")
        self.scheduler.drive(lambda: self.watch.violations, self.plan.seconds - self.scheduler.now_s)
        if self.watch.violations:
            return
        self._heal()
        self.scheduler.drive(lambda: self.watch.violations, 15.0)
        self.scheduler.spawn(self._finish, owner="clients")
        deadline_s = self.scheduler.now_s + RECOVERY_S
        while self.scheduler.now_s < deadline_s and not self.watch.violations and not self._is_quiet():
            self.scheduler.drive(lambda: self.watch.violations, 1.0)
        if not self.watch.violations:
            self.watch.check_end()
        if not self.watch.violations:
            final = next(c.published.cluster for c in self.controllers.values() if c.is_up)
            self.watch.violations.extend(linear.check(self.history, final))

    def _finish(self) -> None:
        """The users give up what they held, so that every job can end."""
        for job_id, name in list(self.known_jobs):
            self.clients[0].change("release", job_id, name)

    def _is_quiet(self) -> bool:
        up = [c for c in self.controllers.values() if not c.damaged]
        if any(not c.is_up or c.published.known_cluster is None for c in up):
            return False
        if len({c.published.cluster_index for c in up}) != 1 or not any(c.published.in_charge for c in up):
            return False
        if any(
            op.code is None and op.returned_s is None and op.invoked_s > self.scheduler.now_s - 15
            for op in self.history
        ):
            return False
        cluster = up[0].published.cluster
        if self.plan.on_demand and cloud.left_on(self, cluster):
            return False
        waits = [cluster.jobs[job_id] for job_id in cluster.pending]
        return not cluster.active and all(job.priority == 0 for job in waits)

    def close(self) -> None:
        """Let go of everything."""
        self.scheduler.end("clients")
        for node in self.nodes.values():
            node.stop_daemon()
        for controller in self.controllers.values():
            controller.lose_power()

    def _begin(self, fault: Fault) -> None:
        self.note(f"FAULT {fault}")
        action = partial(self.actions[fault.kind], self, fault)
        if fault.steps:
            self.scheduler.after_steps(fault.steps, action)
        else:
            action()

    def _heal(self) -> None:
        self.note("the faults are over")
        self.network.cut.clear()
        self.network.loss = self.network.doubling = self.network.lateness = 0.0
        for controller in self.controllers.values():
            disk = controller.disk
            disk.slow_s, disk.full, disk.failing_syncs = 0.0, False, 0
            controller.start()
        for node in self.nodes.values():
            node.start()


def _config(name: str, names: list[str], seed: int, *, programs: bool = False) -> Config:
    """The configuration of one controller: what differs from the defaults is so that much happens in little time.

    Every other seed has leases. What `programs` around jobs do is no part of the specs that recorded runs are held
    against.
    """
    host = f"10.0.0.{names.index(name) + 1}"
    return Config(
        cluster_name="simulated",
        controller_name=name,
        slurmctld_host=host,
        controllers=tuple(
            ControllerAddress(f"10.0.0.{number}", 6817, other) for number, other in enumerate(names, start=1)
        ),
        raft_election_timeout=ELECTION_MS,
        raft_heartbeat_interval=HEARTBEAT_MS,
        raft_clock_drift_bound=0.01 if seed % 2 else None,
        raft_snapshot_interval=SNAPSHOT_EVERY,
        heartbeat_interval=10_000,
        heartbeat_timeout=30_000,
        scheduler_plugin="flurm_sched_fifo",
        min_job_age=1_000_000,
        def_mem_per_cpu=10,
        priority_type="priority/basic",
        nodes=tuple(
            NodeConfig(
                name=each, cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=4000, address=each, gres=f"gpu:{CPUS}"
            )
            for each in NODES
        ),
        partitions=(PartitionConfig(name="debug", nodes=NODES, all_nodes=True, default=True),),
        slurm=dict(PROGRAMS) if programs else {},
    )
