"""Time the scheduler on 10,000 pending jobs and 1,000 busy nodes. Run: python -m bench.sched_pass [SCALE]

All results are CPU milliseconds for ordering the queue and planning, without applying the plans.

- cold pass: one complete pass at backfill depth 1 with nothing cached (median).

The other columns use the controller's short cycles and the default backfill depth:

- first sweep: all cycles until the first backfill sweep ends, as after startup.
- later sweep: a sweep that follows the job ends and submissions below.
- longest slice: the longest cycle of both sweeps, except the very first, which also indexes the queue.
- job end, submission: the cycles of the quick pass that follows one such event (median).
"""

import gc
import math
import random
import statistics
import sys
import time
from collections.abc import Callable

from immutables import Map

from flurm.core.commands import BatchEnded, SubmitJob
from flurm.core.effects import Submitted
from flurm.core.records.cluster import AccountingSettings, Cluster, Settings
from flurm.core.records.copies import JobDirectory
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import HIGHEST_PRIORITY, Allocation, CodeSnapshot, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, ROOT, Association, Qos, Row, User, with_cluster
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import Resources
from flurm.core.records.scheduling import PreemptSettings, PrioritySettings, PriorityWeights, SchedulingSettings
from flurm.core.records.tables import put_new_jobs
from flurm.core.versions import NEWEST_VERSION
from flurm.sched.cache.equivalence_keys import get_key_cache
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from flurm.sched.policies import Backfill, run_policy
from flurm.sched.queue import PendingQueue, queue_order
from flurm.sched.results import Progress

NODES, CPUS, PENDING = 1_000, 16, 10_000
EVENTS = 15
COLUMNS = "cold pass", "first sweep", "later sweep", "longest slice", "job end", "submission"


def build_cluster(busy: bool, seed: int = 1, scale: int = 1) -> Cluster:
    """Build a cluster of identical nodes with a queue of mixed jobs, nearly full if `busy` is set."""
    rng = random.Random(seed)
    names = tuple(f"n{index + 1}" for index in range(NODES * scale))
    nodes = [
        Node(name, index, cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=64_000, state=NodeState.IDLE)
        for index, name in enumerate(names)
    ]
    jobs: dict[int, Job] = {}
    if busy:
        for index, node in enumerate(nodes):
            nodes[index] = _fill_node(node, rng, jobs)
    first_id = len(jobs) + 1
    for job_id in range(first_id, first_id + PENDING * scale):
        jobs[job_id] = _make_job(job_id, _random_job_spec(rng), priority=HIGHEST_PRIORITY - job_id)
    all_nodes = (1 << len(names)) - 1
    partitions = {
        "debug": Partition("debug", node_mask=all_nodes),
        "half": Partition("half", node_mask=all_nodes >> len(names) // 2, max_time_min=1440),
    }
    empty = Cluster(
        machine_version=NEWEST_VERSION,
        settings=Settings(default_memory_per_cpu_mib=1000, max_job_count=2 * len(jobs)),
        nodes=Map({node.name: node for node in nodes}),
        node_order=names,
        partitions=Map(partitions),
        next_job_id=len(jobs) + 1,
        next_priority=HIGHEST_PRIORITY - len(jobs) - 1,
    )
    return put_new_jobs(empty, jobs.values())


def _make_job(job_id: int, spec: JobSpec, **overrides: object) -> Job:
    """Build a job record in the spec's first partition, with the fields in `overrides` replaced."""
    return intern_job(Job(job_id, spec, partition=spec.partitions[0]).with_(**overrides))


def _random_job_spec(rng: random.Random) -> JobSpec:
    """Return a job request with a random task count, partition, time limit and memory per CPU."""
    tasks = rng.choice((1, 1, 1, 1, 2, 4, 8, 16, 64, 256))
    spec = JobSpec(
        partitions=(rng.choice(("debug", "debug", "half")),),
        num_tasks=tasks,
        min_cpus=tasks,
        time_limit_min=rng.choice((5, 10, 30, 60, 240, 600)),
    )
    return spec.with_(memory_per_cpu_mib=2000) if rng.random() < 0.2 else spec


def _fill_node(node: Node, rng: random.Random, jobs: dict[int, Job]) -> Node:
    """Add running jobs to `jobs` until the node has at most one free CPU, and return the updated node."""
    used, first_id = 0, len(jobs) + 1
    while used < CPUS - 1:
        cores = min(rng.choice((1, 2, 4, 8)), CPUS - used)
        share = NodeShare(node.index, ((1 << cores) - 1) << used, Resources(cores, cores * 1000))
        job_id = len(jobs) + 1
        end_s = rng.randrange(60, 36_000)
        spec = JobSpec(partitions=("debug",))
        allocation = Allocation((share,))
        running = {"state": JobState.RUNNING, "node_names": (node.name,), "launch": "sent"}
        jobs[job_id] = _make_job(job_id, spec, allocation=allocation, end_s=end_s, priority=1, **running)
        used += cores
    return node.with_(
        used_cores=(1 << used) - 1, used=Resources(used, used * 1000), jobs=(*range(first_id, len(jobs) + 1),)
    )


def with_all_policies(state: Cluster) -> Cluster:
    """Return the cluster with fair share, limits, preemption and three reservations added.

    There are 200 users in 20 accounts, with limits on users, accounts and one QOS. A tenth of the pending jobs have a
    QOS that preempts a tenth of the running jobs.
    """
    rng, cluster_name, names = random.Random(2), state.settings.cluster_name, state.node_order
    rows: list[Row] = [Qos("normal", 1, limits={"max_wall_pj": 1440}), Qos("low", 2), Qos("high", 3, preempts=(2,))]
    for n in range(20):
        rows.append(Association(cluster_name, f"a{n}", id=10 + n, parent=ROOT, limits={"grp_tres": {CPU: len(names)}}))
    for n in range(200):
        association = Association(
            cluster_name, f"a{n % 20}", f"u{n}", id=100 + n, limits={"max_jobs": len(names) // 30}
        )
        rows += [User(f"u{n}", n), association]
    jobs = {}
    for _, job in sorted(state.jobs.items()):
        n, qos = rng.randrange(200), "normal" if rng.random() > 0.1 else "low" if job.allocation else "high"
        spec = job.spec.with_(user_id=n, user_name=f"u{n}", account=f"a{n % 20}", qos=qos)
        jobs[job.id] = intern_job(job.with_(spec=spec))
    reservations = (
        Reservation("maintenance", 1, 86_400, 90_000, ("MAINT",), nodes=names),
        Reservation("course", 2, 36_000, 43_200, ("DAILY",), nodes=names[:50]),
        Reservation("debug", 3, 0, 3600, ("TIME_FLOAT",), lead_s=1800, nodes=names[-10:]),
    )
    state = state.with_(
        **dict.fromkeys(("jobs", "pending", "active", "singleton_index"), Map()),
        own_registry=with_cluster(state.own_registry, cluster_name).with_rows(rows),
        accounting=AccountingSettings("controllers", True, ("associations", "limits", "safe")),
        scheduling=SchedulingSettings(
            PrioritySettings(PriorityWeights(fair_share=1000)), PreemptSettings("qos", ("requeue",))
        ),
        reservations=Map({reservation.name: reservation for reservation in reservations}),
    )
    return put_new_jobs(state, jobs.values())


def with_requeued_jobs(state: Cluster) -> Cluster:
    """Return the cluster as a lab in which a tenth of the pending jobs were preempted and have a copied directory."""
    rng, jobs = random.Random(3), dict(state.jobs)
    for job in map(state.jobs.__getitem__, sorted(state.pending)[::10]):
        holder, *names = rng.sample(state.node_order, 1 + math.ceil((job.spec.num_tasks or 1) / CPUS))
        run = JobRun(0, RunCause.PREEMPTED, 0, 0, tuple(names))
        directories = tuple(JobDirectory(rank, 0, name, holder, 1, is_final=True) for rank, name in enumerate(names))
        spec = job.spec.with_(code=CodeSnapshot("0" * 64))
        jobs[job.id] = intern_job(job.with_(spec=spec, restarts=1, runs=(run,), directories=directories))
    state = state.with_(
        **dict.fromkeys(("jobs", "pending", "active", "singleton_index"), Map()),
        settings=state.settings.with_(has_lab_defaults=True),
    )
    return put_new_jobs(state, jobs.values())


class SchedulerHarness(WhatIfSimulation):
    """A cluster under the controller's incremental scheduler, whose nodes execute every request immediately."""

    def __init__(self, state: Cluster) -> None:
        """Simulate `state` from time 0. The scheduler's clock is the CPU time plus the pauses that were skipped."""
        super().__init__(state, 0)
        self._queue: PendingQueue | None = None
        self._policy, self._skipped_s = Backfill(), 0.0
        self._policy.limit_cycle_time(lambda: time.process_time() + self._skipped_s)
        self._sample_specs = [job.spec for _, job in sorted(state.jobs.items())[-100:] if job.spec.qos != "high"]

    def _run_cycle(self, times_ms: list[float]) -> Progress:
        """Plan one cycle, append its CPU time to `times_ms`, and apply the plan."""
        start_s, cluster, now_s = time.process_time(), self.cluster, self.now_s
        self._queue = self._queue.advance(cluster, now_s) if self._queue else PendingQueue(cluster, now_s)
        result = run_policy(self._policy, cluster, self._queue.packed_order, now_s)
        times_ms.append((time.process_time() - start_s) * 1e3)
        assert result is not None and result.progress is not None
        self.plan = result
        if result.is_news:
            self.execute(result.command(cluster, now_s))
        return result.progress

    def time_sweep(self) -> list[float]:
        """Return the CPU ms of each cycle until the next backfill sweep ends."""
        times_ms: list[float] = []
        while not (progress := self._run_cycle(times_ms)).finished_sweep:
            assert progress.resume_in_s is not None, "no sweep is due"
            self._skipped_s += progress.resume_in_s
        return times_ms

    def time_quick_pass(self, event: Callable[[], None]) -> float:
        """Advance by a second, cause an event, and return the CPU ms of the cycles that follow at once."""
        times_ms: list[float] = []
        self.now_s += 1
        event()
        while self._run_cycle(times_ms).resume_in_s == 0 or self.plan.starts:
            pass
        return sum(times_ms)

    def end_oldest_job(self) -> None:
        """Complete the running job with the lowest ID."""
        job = self.cluster.jobs[min(self.cluster.active)]
        self.execute(BatchEnded(job.id, job.batch_host or "", 0, now_s=self.now_s))

    def submit(self) -> None:
        """Submit a copy of an existing job."""
        reply = self.execute(SubmitJob(self._sample_specs.pop(), now_s=self.now_s))
        assert isinstance(reply, Submitted), reply


def _time_cold_pass(state: Cluster) -> float:
    """Return the CPU ms of a complete pass at depth 1, on an equal state for which nothing is cached."""
    get_key_cache(pending_count=0)
    state = state.with_(partitions=Map(state.partitions.items()), reservations=Map(state.reservations.items()))
    start_s = time.process_time()
    Backfill(depth=1).plan(state, queue_order(state, 0), 0)
    return (time.process_time() - start_s) * 1e3


def measure(state: Cluster) -> tuple[float, ...]:
    """Return the CPU ms for each of `COLUMNS`."""
    gc.collect()
    gc.freeze()
    cold_ms, harness = statistics.median(_time_cold_pass(state) for _ in range(3)), SchedulerHarness(state)
    first_ms = harness.time_sweep()
    quick_ms = [
        statistics.median(harness.time_quick_pass(event) for _ in range(EVENTS))
        for event in (harness.end_oldest_job, harness.submit)
    ]
    later_ms = harness.time_sweep()
    return cold_ms, sum(first_ms), sum(later_ms), max(first_ms[1:] + later_ms), *quick_ms


def main(scale: int = 1) -> None:
    """Print the table without and with site policies, and with requeued jobs.

    `scale` multiplies the numbers of nodes and jobs.
    """
    print(f"{'CPU ms':12}{''.join(f'{title:>15}' for title in COLUMNS)}")
    plain = build_cluster(busy=True, scale=scale)
    states = {"plain": plain, "all policies": with_all_policies(plain), "requeued": with_requeued_jobs(plain)}
    for title, state in states.items():
        print(f"{title:12}{''.join(f'{ms:15.{int(ms < 20)}f}' for ms in measure(state))}", flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
