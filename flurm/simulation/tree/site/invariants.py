"""The invariants that the simulated site adds to those of the basic simulation.

The checker counts usage from the job records, independently of the controller's indexes. It also counts how often each
feature takes effect, so that a test can show that the invariants have something to check.
"""

from collections import Counter
from typing import Any

from immutables import Map

from flurm.core.nodes.registration import NOT_RESPONDING
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.resources import NO_RESOURCES
from flurm.raft.records import Configuration
from flurm.simulation.tree.clients import Operation
from flurm.simulation.tree.invariants import InvariantChecker
from flurm.simulation.tree.site import config
from flurm.simulation.tree.site.users import ARRAY_TASKS, ARRAY_THROTTLE

ACCOUNTING_BUG_EVENTS = (
    "unexpected error in the accounting writer",
    "unexpected error in an accounting call from another controller",
    "cannot create accounting records for a state change; it will be missing from the history",
    "accounting database rejected a record; saving it to a file",
)
TRANSFERS_EXHAUSTED_EVENT = "leadership was transferred too often; marking unreachable nodes down"
PROBE_TIMEOUT_S = 15.0
"""The time for which a leader may wait for a peer that pings nodes on its behalf."""


class SiteChecker(InvariantChecker):
    """An invariant checker that also knows limits, dependencies, reservations and purged jobs."""

    def __init__(self, world: Any) -> None:
        """Start checking the simulated site `world`."""
        super().__init__(world)
        self.latest = Cluster()
        """The state after the last entry that any controller has applied."""
        self.members: Configuration | None = None
        """The Raft membership at that entry."""
        self.jobs: dict[int, Job] = {}
        """The last record of every job, including the purged ones."""
        self.have_voted: set[str] = set()
        """The controllers that have been voting members of the established cluster."""
        self._dependencies: dict[int, tuple[str, int]] = {}
        self._connected_since_s: dict[tuple[object, ...], float] = {}

    def on_publish(self, controller: Any, name: str, value: Any) -> None:
        """Check a published value, and follow the committed membership."""
        super().on_publish(controller, name, value)
        if name == "applied" and value.index and controller.is_voting:
            self.have_voted.add(controller.name)
        if name == "applied" and value.index == self.highest_index:
            self.members = value.configuration

    def on_response(self, op: Operation) -> None:
        """Check a response, and note whether a purge explains an unknown job ID."""
        super().on_response(op)
        op.is_purged = op.job_id in self.jobs and op.job_id not in self.latest.jobs

    def on_error_logged(self, event: str, fields: dict[str, Any]) -> None:
        """Report a logged error as a violation if it indicates a bug."""
        super().on_error_logged(event, fields)
        if event in ACCOUNTING_BUG_EVENTS:
            self.record_violation(f"{event}: {fields}")
        elif event == TRANSFERS_EXHAUSTED_EVENT:
            self._connected_since_s.clear()

    def with_purged_jobs(self, cluster: Cluster) -> Cluster:
        """Return the state with the last records of the finished jobs that it no longer has."""
        finished = Map({job.id: job for job in self.jobs.values() if job.state.is_finished})
        return cluster.with_(jobs=finished.update(cluster.jobs))

    def _check_new_state(self, cluster: Cluster) -> None:
        super()._check_new_state(cluster)
        before, self.latest = self.latest, cluster
        changes = [(self.jobs.get(job.id), job) for job in cluster.jobs.values() if self.jobs.get(job.id) is not job]
        self.jobs.update(cluster.jobs)
        for old, job in changes:
            self._observe_job(old, job, before)
        if changes:
            self._check_limits(cluster)
        for name, node in before.nodes.items():
            if node.state is not NodeState.DOWN and cluster.nodes[name].state is NodeState.DOWN:
                self._check_node_failure(name, cluster.nodes[name].reason)
        self._world.occurrences["purge"] += len(cluster.jobs) < len(before.jobs)
        self._world.occurrences["new configuration"] += before.fingerprint not in ("", cluster.fingerprint)

    def _observe_job(self, old: Job | None, job: Job, before: Cluster) -> None:
        occurrences = self._world.occurrences
        if job.dependencies:
            self._dependencies[job.id] = job.dependencies[0].kind, job.dependencies[0].job_id
        if job.is_pending and (old is None or old.reason != job.reason):
            occurrences[f"pending for {job.reason.value}"] += 1
        if job.preempted_s and not (old and old.preempted_s):
            occurrences["preemption by cancel" if job.state.is_finished else "preemption by requeue"] += 1
        if job.state is JobState.RUNNING and (old is None or old.state is not JobState.RUNNING):
            occurrences["array task"] += job.array is not None
            occurrences["job in reservation"] += bool(job.spec.reservation)
            self._check_dependency(job)
            self._check_reservations(job, before)

    def _check_dependency(self, job: Job) -> None:
        """Check that a starting job's dependency on a job or a whole array is satisfied."""
        if job.id not in self._dependencies:
            return
        self._world.occurrences["dependent job"] += 1
        kind, target_id = self._dependencies[job.id]
        for other in self.jobs.values():
            is_target = target_id == (other.array.job_id if other.array else other.id)
            if is_target and not (other.state is JobState.COMPLETED if kind == "afterok" else other.state.is_finished):
                self.record_violation(f"job {job.id} started {kind} job {other.id}, which is {other.state.name}")

    def _check_reservations(self, job: Job, before: Cluster) -> None:
        """Check that a starting job is on the nodes of its reservation, and on those of no other."""
        for name, reservation in before.reservations.items():
            if self.latest.reservations.get(name) != reservation or job.start_s >= reservation.end_s:
                continue
            if any((node in reservation.nodes) != (job.spec.reservation == name) for node in job.node_names):
                self.record_violation(
                    f"job {job.id} with reservation {job.spec.reservation} started on {job.node_names}, but "
                    f"reservation {name} has {reservation.nodes}"
                )

    def _check_limits(self, cluster: Cluster) -> None:
        """Check that no limit is exceeded, and that exactly the unfinished jobs count as submitted."""
        used: Counter[tuple[str, int]] = Counter()
        unfinished = 0
        for job in cluster.jobs.values():
            if not job.state.is_finished:
                count = job.array.waiting.bit_count() if job.array and job.array.task_id is None else 1
                used[f"submitted jobs of user {job.spec.user_id}", config.MAX_SUBMITTED_PER_USER] += count
                unfinished += count
            if job.state is JobState.RUNNING and job.allocation is not None:
                used["CPUs of the account", config.ACCOUNT_CPUS] += job.allocation.held.cpus
                used[f"running jobs of user {job.spec.user_id}", config.MAX_JOBS_PER_USER] += 1
                used["licenses", config.LICENSE_COUNT] += int((job.spec.licenses or ":0").partition(":")[2])
                if job.array is not None:
                    used[f"running tasks of array {job.array.job_id}", ARRAY_THROTTLE] += 1
        for (name, limit), amount in used.items():
            if amount > limit:
                self.record_violation(f"{amount} {name} exceed the limit of {limit}")
        if (counted := sum(entry.count for entry in cluster.submitted.values())) != unfinished:
            self.record_violation(f"{counted} jobs count against submit limits, but {unfinished} are unfinished")

    def observe_network(self) -> None:
        """Note since when each follower has been connected to the same leader and to all nodes."""
        world, now_s = self._world, self._world.scheduler.now_s
        network, nodes = world.network, world.nodes.values()
        is_disturbed = (
            network.loss_rate
            or network.delay_rate
            or world.is_changing_members
            or not all(node.is_up for node in nodes)
            or any(now_s - killed_s < PROBE_TIMEOUT_S for killed_s in self.last_kill_s.values())
        )
        voters = [] if is_disturbed else [c for c in world.controllers.values() if c.is_voting and not c.disk.full]
        keys = [
            (leader.published.consensus.term, peer.name, peer.boot_count)
            for leader in voters
            for peer in voters
            if leader.published.is_active_leader and peer is not leader
            if all(
                network.can_reach(peer.name, h.name) and network.can_reach(h.name, peer.name) for h in (leader, *nodes)
            )
        ]
        self._connected_since_s = {key: self._connected_since_s.get(key, now_s) for key in keys}

    def _check_node_failure(self, name: str, reason: str | None) -> None:
        """Check that a silent node is not marked down while a follower that reaches all nodes could lead."""
        self._world.occurrences["node down"] += 1
        self.observe_network()
        for (_, peer, _), since_s in self._connected_since_s.items():
            if reason == NOT_RESPONDING and self._world.scheduler.now_s - since_s > config.HEARTBEAT_TIMEOUT_S:
                self.record_violation(f"node {name} was marked down although {peer} reaches all nodes")

    def check_final_state(self) -> None:
        """Check also that all resources were returned, and that each array task exists once."""
        if awaited := self._world.awaited:
            self.record_violation(f"the site did not recover: it still waits for {awaited}")
        super().check_final_state()
        for node in self.latest.nodes.values():
            if node.used != NO_RESOURCES or node.used_cores or node.used_gres or node.jobs or node.completing_jobs:
                self.record_violation(f"the resources of {node.name} were not returned: {node}")
        tasks: dict[int, list[int]] = {}
        for array in filter(None, (job.array for job in self.jobs.values())):
            mask = array.waiting if array.task_id is None else 1 << array.task_id
            tasks.setdefault(array.job_id, []).extend(task for task in range(mask.bit_length()) if mask >> task & 1)
        for job_id, found in tasks.items():
            if sorted(found) != list(range(1, ARRAY_TASKS + 1)):
                self.record_violation(f"array {job_id} has the tasks {sorted(found)}")
