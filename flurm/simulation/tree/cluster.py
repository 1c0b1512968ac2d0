"""Assembly of the basic simulated cluster, and the phases of a run: faults, recovery and final checks."""

from collections import Counter
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig
from flurm.otp.runtime.sim import Scheduler
from flurm.simulation.tree import linearizability, power_save
from flurm.simulation.tree.clients import Operation, SimClient
from flurm.simulation.tree.controller import SimController
from flurm.simulation.tree.faults import FAULT_INJECTORS
from flurm.simulation.tree.invariants import InvariantChecker
from flurm.simulation.tree.name_service import simulated_name_service
from flurm.simulation.tree.network import SimNetwork
from flurm.simulation.tree.nodes import SimNode
from flurm.simulation.tree.plan import NODES, Fault, Plan, controller_names
from flurm.simulation.tree.recording import JobTraceRecorder
from flurm.simulation.tree.scripts import SCRIPT_SETTINGS
from flurm.simulation.tree.srun import SimSrun

NODE_CPUS = 4
CLIENT_COUNT = 4
SRUN_COUNT = 3
RECOVERY_TIMEOUT_S = 240.0
"""The time that the cluster has to recover after the faults end."""
SNAPSHOT_INTERVAL = 150
HEARTBEAT_MS = 200
ELECTION_TIMEOUT_MS = (500, 1000)


class ClusterWorld:
    """A simulated cluster: its controllers, nodes, clients, network and invariant checker."""

    fault_injectors = FAULT_INJECTORS
    controller_class = SimController
    run_time_range_s = (0.2, 20.0)
    node_poll_interval_s = 0.5
    settle_s = 15.0
    """The time between the end of the faults and `_finish_work`."""

    def __init__(self, plan: Plan, directory: Path, recorder: JobTraceRecorder | None = None) -> None:
        """Build a simulation's controllers, nodes, clients and network, without starting them.

        The controllers keep their state under `directory`. `recorder`, if given, traces job and node changes.
        """
        self.plan = plan
        self.recorder = recorder
        self.scheduler = Scheduler(plan.seed)
        self.network = SimNetwork(self.scheduler)
        self.history: list[Operation] = []
        self.known_jobs: list[tuple[int, str]] = []
        self.event_log: list[str] = []
        self.occurrences: Counter[str] = Counter()
        self.mean_request_interval_s = 2.0
        self.has_disk_faults = False
        self.corrupted_controllers: set[str] = set()
        self.checker = InvariantChecker(self)
        names = controller_names(plan.controllers)
        controllers = {}
        for name in names:
            config = _controller_config(name, names, plan.seed, with_scripts=plan.programs and recorder is None)
            config = power_save.with_cloud_nodes(config) if plan.on_demand else config
            controllers[name] = self.controller_class(config, self.network, directory / name, self)
        self.controllers: Mapping[str, SimController] = controllers
        self.nodes = {name: SimNode(name, NODE_CPUS, self) for name in NODES}
        self.clients = [SimClient(f"u{number}", self) for number in range(1, CLIENT_COUNT + 1)]

    def get_controller(self, name: str) -> SimController:
        """Return the controller with the given name."""
        return self.controllers[name]

    def log_event(self, message: str) -> None:
        """Append a timestamped line to the event log, unless the log is full."""
        if len(self.event_log) < 5000:
            self.event_log.append(f"{self.scheduler.now_s:9.3f} {message}")

    @simulated_name_service()
    def run(self) -> None:
        """Run the fault phase, the recovery phase and the final checks, stopping at the first violation."""
        if self.recorder is not None:
            self.recorder.record_start(self)
        for controller in self.controllers.values():
            controller.clock.rate = 1 + self.scheduler.random.uniform(-1e-3, 1e-3)
            controller.start()
        for node in self.nodes.values():
            node.is_powered_down = self.plan.on_demand
            node.start()
        for fault in self.plan.faults:
            self.scheduler.call_at(fault.at_s, partial(self._inject_fault, fault))
        for client in self.clients:
            self.scheduler.spawn(partial(client.run, self.plan.seconds), owner="clients")
        for number in range(1, SRUN_COUNT + 1 if self.plan.steps else 1):
            self.scheduler.spawn(partial(SimSrun(f"s{number}", self).run, self.plan.seconds), owner="clients")
        self.scheduler.spawn(partial(SimClient("w1", self).poll_nodes, self.plan.seconds), owner="clients")
        self.scheduler.drive(lambda: self.checker.violations, self.plan.seconds - self.scheduler.now_s)
        if self.checker.violations:
            return
        self._heal()
        self.scheduler.drive(lambda: self.checker.violations, self.settle_s)
        self.scheduler.spawn(self._finish_work, owner="clients")
        deadline_s = self.scheduler.now_s + RECOVERY_TIMEOUT_S
        while self.scheduler.now_s < deadline_s and not self.checker.violations and not self._is_quiescent():
            self.scheduler.drive(lambda: self.checker.violations, 1.0)
        if not self.checker.violations:
            self.checker.check_final_state()
        if not self.checker.violations:
            final_state = next(c.published.cluster for c in self.controllers.values() if c.is_up)
            final_state = self.checker.with_purged_jobs(final_state)
            self.checker.violations.extend(linearizability.check_history(self.history, final_state))

    def _finish_work(self) -> None:
        """Release every job that the clients know of, so that held jobs can finish."""
        for job_id, name in list(self.known_jobs):
            self.clients[0].change_job("release", job_id, name)

    def _has_converged(self) -> bool:
        """Return whether all controllers that can start have applied the same entries, and one of them leads."""
        published = [c.published for c in self.controllers.values() if not c.start_error]
        return (
            all(values.known_cluster is not None for values in published)
            and len({values.cluster_index for values in published}) == 1
            and any(values.is_active_leader for values in published)
        )

    def _is_quiescent(self) -> bool:
        """Return whether the controllers have converged under a leader and only held jobs remain.

        Recent requests must also have their responses, and cloud nodes must be powered down.
        """
        if not self._has_converged():
            return False
        if any(
            op.code is None and op.returned_s is None and op.invoked_s > self.scheduler.now_s - 15
            for op in self.history
        ):
            return False
        cluster = next(c.published.cluster for c in self.controllers.values() if c.is_up)
        if self.plan.on_demand and power_save.nodes_not_powered_down(self, cluster):
            return False
        pending_jobs = [cluster.jobs[job_id] for job_id in cluster.pending]
        return not cluster.active and all(job.priority == 0 for job in pending_jobs)

    def close(self) -> None:
        """Stop all clients, nodes and controllers."""
        self.scheduler.kill_tasks("clients")
        for node in self.nodes.values():
            node.stop_daemon()
        for controller in self.controllers.values():
            controller.lose_power()

    def _inject_fault(self, fault: Fault) -> None:
        """Log a planned fault and apply it, now or after `fault.steps` more simulation scheduler steps."""
        self.log_event(f"FAULT {fault}")
        action = partial(self._apply_fault, fault)
        if fault.steps:
            self.scheduler.after_steps(fault.steps, action)
        else:
            action()

    def _apply_fault(self, fault: Fault) -> None:
        self.occurrences[f"fault {fault.kind}"] += 1
        self.fault_injectors[fault.kind](self, fault)

    def _heal(self) -> None:
        """Remove all network and disk faults, and start the controllers and nodes that are down."""
        self.log_event("the faults are over")
        self.network.cut_links.clear()
        self.network.loss_rate = self.network.duplication_rate = self.network.delay_rate = 0.0
        for controller in self.controllers.values():
            disk = controller.disk
            disk.slow_s, disk.full, disk.failing_syncs = 0.0, False, 0
            controller.start()
        for node in self.nodes.values():
            node.start()


def _controller_config(name: str, names: list[str], seed: int, *, with_scripts: bool = False) -> Config:
    """Build one controller's configuration, tuned so that much happens in a short run.

    Odd seeds enable leader leases. `with_scripts` enables the controller's prolog and epilog, which the TLA+
    specifications for recorded runs do not model.
    """
    host = f"10.0.0.{names.index(name) + 1}"
    return Config(
        cluster_name="simulated",
        controller_name=name,
        slurmctld_host=host,
        controllers=tuple(
            ControllerAddress(f"10.0.0.{number}", 6817, peer) for number, peer in enumerate(names, start=1)
        ),
        raft_election_timeout=ELECTION_TIMEOUT_MS,
        raft_heartbeat_interval=HEARTBEAT_MS,
        raft_clock_drift_bound=0.01 if seed % 2 else None,
        raft_snapshot_interval=SNAPSHOT_INTERVAL,
        heartbeat_interval=10_000,
        heartbeat_timeout=30_000,
        scheduler_plugin="flurm_sched_fifo",
        min_job_age=1_000_000,
        def_mem_per_cpu=10,
        priority_type="priority/basic",
        nodes=tuple(
            NodeConfig(
                name=node_name,
                cpus=NODE_CPUS,
                cores_per_socket=NODE_CPUS,
                real_memory_mib=4000,
                address=node_name,
                gres=f"gpu:{NODE_CPUS}",
            )
            for node_name in NODES
        ),
        partitions=(PartitionConfig(name="debug", nodes=NODES, all_nodes=True, default=True),),
        slurm=dict(SCRIPT_SETTINGS) if with_scripts else {},
    )
