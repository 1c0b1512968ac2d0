"""Invariants of the cluster simulation.

They are checked whenever a controller publishes a value, a job starts or a client gets a response. Violations are
recorded in a list, because an actor could swallow an exception. The driver ends the run as soon as it sees one.
"""

from typing import Any

from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.gres import NO_INDEX
from flurm.otp.errors import Crash
from flurm.raft.records import Role
from flurm.simulation.tree import power_save
from flurm.simulation.tree.clients import Operation
from flurm.storage.errors import CorruptFileError

MAX_RETAINED_STATES = 400
FULL_COMPARE_INTERVAL = 25
STORAGE_ERROR_NAMES = frozenset(
    {"StoragePoisonedError", "StorageError", "StorageFullError", "LogPoisonedError", "BlobsLostError"}
)
"""Names of the exceptions that actors may crash with after a disk fault."""
RESTART_GRACE_S = 1.0
"""For this long after an actor is killed, other actors may crash at startup because it is missing."""

BUG_EVENTS = (
    "unexpected error while applying a command to the cluster state",
    "unexpected error while sending a request to a node",
    "Raft log writer crashed",
)
"""Log events that always indicate a bug, and therefore fail a simulation."""


class InvariantChecker:
    """Observes the events of one cluster simulation and records the invariants that they violate."""

    def __init__(self, world: Any) -> None:
        """Start checking the simulated cluster `world`, with no observations or violations yet."""
        self._world = world
        self.violations: list[str] = []
        self.leaders: dict[int, str] = {}
        self.states: dict[int, Cluster] = {}
        self.highest_index = 0
        self.job_starts: dict[tuple[int, int], str] = {}
        self.steps: set[tuple[int, int, int]] = set()
        """The (job ID, restart count, step ID) of every step granted to an srun."""
        self.acknowledged: dict[int, str] = {}
        self.comparison_count = 0
        self.applied_indexes: dict[str, int] = {}
        self.last_kill_s: dict[str, float] = {}
        """For each controller, the last time a fault killed one of its actors."""

    def record_violation(self, message: str) -> None:
        """Record a violation with the current virtual time, which fails the run."""
        self.violations.append(f"at {self._world.scheduler.now_s:.3f} s: {message}")

    def on_publish(self, controller: Any, name: str, value: Any) -> None:
        """Check a newly published applied index, Raft status or leadership flag of a controller."""
        if name == "cluster_index":
            self._check_applied_state(controller, value, controller.published.known_cluster)
        elif name == "consensus" and value is not None and value.role is Role.LEADER:
            term_leader = self.leaders.setdefault(value.term, value.member)
            if term_leader != value.member:
                self.record_violation(f"two leaders in term {value.term}: {term_leader} and {value.member}")
        elif name == "is_active_leader" and value:
            self._check_new_leader(controller)

    def _check_applied_state(self, controller: Any, index: int, cluster: Cluster | None) -> None:
        """Check that the applied index has not decreased, and that the state is valid and matches peers."""
        if cluster is None:
            return
        if index < self.applied_indexes.get(controller.name, 0):
            self.record_violation(
                f"the applied index of {controller.name} went back from "
                f"{self.applied_indexes[controller.name]} to {index}"
            )
        self.applied_indexes[controller.name] = index
        expected = self.states.get(index)
        if expected is None:
            self.states[index] = cluster
            if index > self.highest_index:
                self.highest_index = index
                self._record_trace(controller, index, cluster)
                self._check_new_state(cluster)
            if len(self.states) > MAX_RETAINED_STATES:
                del self.states[next(iter(self.states))]  # Evict the oldest state.
        elif expected is not cluster:
            self._compare_states(controller, index, expected, cluster)

    def _check_new_state(self, cluster: Cluster) -> None:
        """Check a state that no controller has reached before."""
        self._check_resources(cluster)
        self._check_steps(cluster)

    def with_purged_jobs(self, cluster: Cluster) -> Cluster:
        """Return the state with the finished jobs that it no longer has. The basic simulation purges none."""
        return cluster

    def _record_trace(self, controller: Any, index: int, cluster: Cluster) -> None:
        """Pass a new state to the trace recorder, if any, and report a mismatch with its log replay."""
        recorder = self._world.recorder
        if recorder is not None and (mismatch := recorder.record_applied(self._world, controller.name, index, cluster)):
            self.record_violation(mismatch)

    def _compare_states(self, controller: Any, index: int, expected: Cluster, cluster: Cluster) -> None:
        """Check that two controllers' states at the same log index are equal.

        Most calls compare only summary fields. One in `FULL_COMPARE_INTERVAL` compares full snapshots.
        """
        self.comparison_count += 1
        is_equal = (
            expected.version,
            expected.next_job_id,
            len(expected.jobs),
            expected.jobs_changed_s,
            expected.reply_count,
        ) == (
            cluster.version,
            cluster.next_job_id,
            len(cluster.jobs),
            cluster.jobs_changed_s,
            cluster.reply_count,
        )
        if is_equal and self.comparison_count % FULL_COMPARE_INTERVAL == 0:
            is_equal = snapshot.dump(expected) == snapshot.dump(cluster)
        if not is_equal:
            self.record_violation(f"the state of {controller.name} at entry {index} differs from the other controllers")

    def _check_resources(self, cluster: Cluster) -> None:
        """Check that no node is over-allocated and that no two jobs share a core or GPU."""
        shares_by_node: dict[int, list[Any]] = {}
        for job_id in cluster.active:
            allocation = cluster.jobs[job_id].allocation
            for share in allocation.shares if allocation is not None else ():
                job = cluster.jobs[job_id]
                if job.state is JobState.RUNNING or job.completing >> share.node & 1:
                    shares_by_node.setdefault(share.node, []).append(share)
        for index, shares in shares_by_node.items():
            node = cluster.node_at(index)
            if sum(share.held.cpus for share in shares) > node.cpus:
                self.record_violation(f"{node.name} is over-allocated: {shares}")
            gpus = [grant.index for share in shares for grant in share.gres]
            gpu_indexes = [index for index in gpus if index != NO_INDEX]  # Unregistered nodes only count GPUs.
            if (
                len(gpu_indexes) > len(set(gpu_indexes))
                or sum(g.count for share in shares for g in share.gres) > node.cpus
            ):
                self.record_violation(f"two jobs have the same GPU of {node.name}")
            cores = 0
            for share in shares:
                if cores & share.cores:
                    self.record_violation(f"two jobs have the same cores of {node.name}")
                cores |= share.cores

    def _check_steps(self, cluster: Cluster) -> None:
        """Check that steps belong to running jobs and use disjoint cores within the job's allocation."""
        for job_id, steps in cluster.steps.items():
            job = cluster.jobs.get(job_id)
            if job is None or job.state is not JobState.RUNNING or job.allocation is None:
                self.record_violation(f"job {job_id} has steps but is not running")
                continue
            free_cores = {cluster.node_order[share.node]: int(share.cores) for share in job.allocation.shares}
            for share in (share for step in steps.running for share in step.shares):
                if share.cores & ~free_cores.get(share.node, 0):
                    self.record_violation(f"two steps of job {job_id} have the same cores of {share.node}")
                free_cores[share.node] = free_cores.get(share.node, 0) & ~share.cores

    def on_step_created(self, job_id: int, step_id: int, restarts: int) -> None:
        """Record a step granted to an srun, and check that its ID is unique."""
        if (job_id, restarts, step_id) in self.steps:
            self.record_violation(f"step id {job_id}.{step_id} was assigned twice")
        self.steps.add((job_id, restarts, step_id))

    def _check_new_leader(self, controller: Any) -> None:
        """Check that a new active leader has every acknowledged job."""
        cluster = self.with_purged_jobs(controller.published.cluster)
        missing = [job_id for job_id in self.acknowledged if job_id not in cluster.jobs]
        if missing:
            self.record_violation(f"{controller.name} became the active leader without acknowledged jobs {missing[:5]}")

    def on_response(self, op: Operation) -> None:
        """Record an acknowledged submission, and check that its job ID is unique."""
        if op.kind == "submit" and op.code == 0:
            if op.job_id in self.acknowledged:
                self.record_violation(
                    f"job id {op.job_id} was assigned to both {self.acknowledged[op.job_id]} and {op.name}"
                )
            self.acknowledged[op.job_id] = op.name

    def on_job_started(self, node: Any, key: tuple[int, int]) -> None:
        """Check that a job starts once per restart, after its prolog and earlier runs, and within the node's CPUs."""
        cluster = self.states.get(self.highest_index)
        job = cluster.jobs.get(key[0]) if cluster is not None else None
        if job is not None and job.restarts == key[1] and job.launch == "prolog":
            self.record_violation(
                f"job {key[0]} started on {node.name} before its prolog had finished and its nodes were ready"
            )
        if key in self.job_starts:
            self.record_violation(
                f"job {key[0]} (restart {key[1]}) started twice: on {node.name}, and before on {self.job_starts[key]}"
            )
        self.job_starts[key] = node.name
        if job is not None and not job.spec.fault_tolerance.fence:  # A fenced run may still exist, but frozen.
            self._check_earlier_runs_are_gone(key)
        if self._world.recorder is not None:
            self._world.recorder.record_launch(self._world)
        if node.busy_cpus > node.cpus:
            self.record_violation(f"node {node.name} is over-allocated: jobs use {node.busy_cpus} CPUs of {node.cpus}")

    def _check_earlier_runs_are_gone(self, key: tuple[int, int]) -> None:
        """Check that no node has another run of the job that is starting."""
        job_id, number = key
        for node in self._world.nodes.values():
            for _, other in node.jobs[job_id].running if job_id in node.jobs else ():
                if other != number:
                    self.record_violation(f"two runs of job {job_id} at once: {other} is still on {node.name}")

    def on_process_event(self, controller: Any, event: Any) -> None:
        """Report an actor crash as a violation, unless an injected fault explains it."""
        if event.kind != "exited" or not isinstance(event.reason, Crash):
            return
        if event.reason.kind in STORAGE_ERROR_NAMES and self._world.has_disk_faults:
            return
        killed_s = self.last_kill_s.get(controller.name, -RESTART_GRACE_S)
        if event.reason.kind == "NoProcess" and self._world.scheduler.now_s - killed_s < RESTART_GRACE_S:
            return
        self.record_violation(f"{controller.name}: {event.name} crashed: {event.reason}\n{event.reason.traceback}")

    def on_error_logged(self, event: str, fields: dict[str, Any]) -> None:
        """Report a logged error as a violation if it indicates a bug."""
        if event in BUG_EVENTS:
            self.record_violation(f"{event}: {fields}")

    def on_tree_exit(self, controller: Any, reason: Any) -> None:
        """Report the exit of a supervision tree as a violation, unless disk faults were injected."""
        if not self._world.has_disk_faults:
            self.record_violation(f"the supervision tree of {controller.name} gave up: {reason}")

    def on_start_failure(self, controller: Any, error: Exception) -> None:
        """Report a controller's failure to open its storage, unless a fault corrupted its files."""
        if not (isinstance(error, CorruptFileError) and controller.name in self._world.corrupted_controllers):
            self.record_violation(f"{controller.name} cannot start: {error}")

    def on_controller_down(self, controller: Any) -> None:
        """Forget a stopped controller's applied index, because it may restart from an earlier one."""
        self.applied_indexes.pop(controller.name, None)

    def check_final_state(self) -> None:
        """Check after recovery that controllers agree, jobs have finished and cloud nodes are off."""
        running = [c for c in self._world.controllers.values() if c.is_up]
        indexes = {c.name: c.published.cluster_index for c in running}
        if len(set(indexes.values())) != 1:
            self.record_violation(f"controllers disagree on the last log index: {indexes}")
            return
        dumps = {snapshot.dump(c.published.cluster) for c in running}
        if len(dumps) != 1:
            self.record_violation("controllers end in different states")
        cluster: Cluster = running[0].published.cluster
        self._check_jobs(self.with_purged_jobs(cluster))
        if self._world.plan.on_demand and (powered_on := power_save.nodes_not_powered_down(self._world, cluster)):
            self.record_violation(f"idle nodes were not powered down: {powered_on}")

    def _check_jobs(self, cluster: Cluster) -> None:
        """Check that no job was lost, duplicated or renamed, and that no job, step or script is stuck."""
        lost = [job_id for job_id in self.acknowledged if job_id not in cluster.jobs]
        if lost:
            self.record_violation(f"acknowledged jobs were lost: {lost[:5]}")
        id_by_name: dict[str, int] = {}
        for job in cluster.jobs.values():
            submitted_id = job.array.job_id if job.array else job.id
            if id_by_name.setdefault(job.script.name, submitted_id) != submitted_id:
                self.record_violation(
                    f"{job.script.name} was submitted once and exists as {id_by_name[job.script.name]} and {job.id}"
                )
        for job_id, name in self.acknowledged.items():
            if job_id in cluster.jobs and cluster.jobs[job_id].script.name != name:
                self.record_violation(
                    f"the name of job {job_id} changed from {name} to {cluster.jobs[job_id].script.name}"
                )
        if cluster.steps:
            self.record_violation(f"finished jobs still have steps: {sorted(cluster.steps)[:5]}")
        if cluster.programs:
            self.record_violation(f"programs started by the controller never finished: {sorted(cluster.programs)[:5]}")
        stuck = [j for j in cluster.jobs.values() if not _is_finished_or_held(j)]
        if stuck:
            examples = [(j.id, j.state.name, str(j.reason), j.launch, j.completing, j.restarts) for j in stuck[:3]]
            nodes = [(n.name, n.state.name, int(n.flags), n.reason) for n in cluster.nodes.values()]
            self.record_violation(f"{len(stuck)} jobs never finished: {examples}; nodes {nodes}")


def _is_finished_or_held(job: Any) -> bool:
    """Return whether a job has fully finished, including its epilogs, or is pending with priority 0."""
    return (job.state.is_finished and not job.completing and not job.epilog_run) or (
        job.is_pending and job.priority == 0
    )
