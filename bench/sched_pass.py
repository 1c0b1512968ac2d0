"""Time a scheduling pass over 10,000 pending jobs on 1,000 nodes. Run: python -m bench.sched_pass [SCALE]

The benchmark uses a busy cluster, where every node runs jobs and few more fit, and an idle one, where hundreds start.
Each result is the median CPU time of one cycle of the scheduler engine: ordering the queue and planning.

- cold: nothing is cached and no job has a pending reason yet, as after startup.
- full: the same pass again with request and account data cached, as in `flurm scheduler debug-job`.

Plans are then applied until no more jobs start, which fills the idle cluster. These passes use all caches:

- config: a partition changed, so only the queue order and data derived from job records stay valid.
- job end: a running job ended, one second after the previous pass.
- submit: a job was submitted, one second after the previous pass.
- burst: a job was submitted in the same second as the previous pass.
- held: like burst, but the job is held.

The stall column is the longest wall-clock time for which a full pass delayed another thread.
"""

from __future__ import annotations

import gc
import random
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

from immutables import Map

from flurm.core.commands import BatchEnded, SubmitJob, UpdatePartition
from flurm.core.records.cluster import AccountingSettings, Cluster, Settings
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import HIGHEST_PRIORITY, Allocation, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, ROOT, Association, Qos, Row, User, with_cluster
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import Resources
from flurm.core.records.scheduling import PreemptSettings, PrioritySettings, PriorityWeights, SchedulingSettings
from flurm.core.records.tables import put_new_jobs
from flurm.sched.cache.equivalence_keys import get_key_cache
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from flurm.sched.plan import Plan, plan
from flurm.sched.policies import Backfill
from flurm.sched.queue import PendingQueue, queue_order

NODES, CPUS, PENDING = 1_000, 16, 10_000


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


class SchedulerHarness(WhatIfSimulation):
    """A cluster with a queue and a scheduler, whose nodes execute every request immediately."""

    def __init__(self, state: Cluster, depth: int) -> None:
        """Simulate `state` from time 0 under the backfill scheduler, with the given backfill `depth`."""
        super().__init__(state, 0)
        self._queue, self._policy = PendingQueue(self.cluster, 0), Backfill(depth)
        self._sample_specs = [job.spec for _, job in sorted(state.jobs.items())[-100:] if job.spec.qos != "high"]

    def plan_cycle(self) -> Plan:
        """Update the queue order and return the plan of one scheduling cycle, without applying it."""
        self._queue = self._queue.advance(self.cluster, self.now_s)
        result = self._policy.plan(self.cluster, self._queue.order, self.now_s)
        assert result is not None
        return result

    def run_until_stable(self) -> None:
        """Apply plans until a cycle changes nothing."""
        while (result := self.plan_cycle()).is_news:
            self.execute(result.command(self.cluster, self.now_s))

    def time_cycle_after(self, change: Callable[[], object], advance_s: int = 0) -> float:
        """Return the median CPU ms of the cycle that follows advancing the clock and calling `change`."""
        times_ms = []
        for _ in range(5):
            self.run_until_stable()
            self.now_s += advance_s
            change()
            times_ms.append(_cpu_time_ms(self.plan_cycle))
        return statistics.median(times_ms)

    def update_partition(self) -> None:
        """Change a partition's time limit in a way that lets no further job start."""
        minutes = self.cluster.partitions["half"].max_time_min + 1
        self.execute(UpdatePartition(0, "half", changes={"max_time_min": minutes}, now_s=self.now_s))

    def end_oldest_job(self) -> None:
        """Complete the running job with the lowest ID."""
        job = self.cluster.jobs[min(self.cluster.active)]
        self.execute(BatchEnded(job.id, job.batch_host or "", 0, now_s=self.now_s))

    def submit(self, **overrides: object) -> None:
        """Submit a copy of an existing job, with the given fields changed."""
        self.execute(SubmitJob(self._sample_specs.pop().with_(**overrides), now_s=self.now_s))


def _cpu_time_ms(operation: Callable[[], object]) -> float:
    """Return the CPU milliseconds of one call, not counting the deallocation of its result."""
    gc.collect()
    gc.freeze()
    start_s = time.process_time()
    _result = operation()
    return (time.process_time() - start_s) * 1e3


def _with_cold_caches(state: Cluster) -> Cluster:
    """Return an equal cluster state for which the scheduler has nothing cached."""
    get_key_cache(pending_count=0)
    return state.with_(partitions=Map(state.partitions.items()), reservations=Map(state.reservations.items()))


def measure(state: Cluster, depth: int) -> str:
    """Time cold, full and incremental scheduling passes at one backfill depth; return a table row."""

    def run_full_pass() -> Plan:
        """Order the whole queue and plan one scheduling pass, without applying the plan."""
        return plan(state, queue_order(state, 0), 0, depth=depth)

    cold_ms, full_ms = [], []
    for _ in range(3):
        state = _with_cold_caches(state)
        cold_ms.append(_cpu_time_ms(run_full_pass))
        full_ms.append(_cpu_time_ms(run_full_pass))
    result, stall_ms, harness = run_full_pass(), longest_stall_ms(state, depth), SchedulerHarness(state, depth)
    incremental_ms = (
        harness.time_cycle_after(harness.update_partition),
        harness.time_cycle_after(harness.end_oldest_job, 1),
        harness.time_cycle_after(harness.submit, 1),
        harness.time_cycle_after(harness.submit),
    )
    times_ms = (
        *map(statistics.median, (cold_ms, full_ms)),
        *incremental_ms,
        harness.time_cycle_after(lambda: harness.submit(requested_priority=0)),
    )
    columns = "".join(f"{ms:10.{int(ms < 20)}f}" for ms in (*times_ms, stall_ms))
    return f"{columns}  {len(result.starts)} starts, {len(result.preemptions)} preempted"


def longest_stall_ms(state: Cluster, depth: int) -> float:
    """Return the longest delay that a scheduling pass causes to another thread, such as a heartbeat."""
    ticks_s = [time.perf_counter()]
    with ThreadPoolExecutor() as pool:
        future = pool.submit(lambda: plan(state, queue_order(state, 0), 0, depth=depth))
        while not future.done():
            time.sleep(0.001)
            ticks_s.append(time.perf_counter())
    return max((later - earlier for earlier, later in pairwise(ticks_s)), default=0) * 1e3


def main(scale: int = 1) -> None:
    """Print the times of scheduling passes on busy and idle clusters at two backfill depths.

    `scale` multiplies the 1,000 nodes and 10,000 pending jobs.
    """
    titles = "cold", "full", "config", "job end", "submit", "burst", "held", "stall"
    print(f"{'ms':33}{''.join(f'{item:>10}' for item in titles)}  result of the cold pass")
    for busy in (True, False):
        state = build_cluster(busy, scale=scale)
        for title, item in (("plain", state), ("all policies", with_all_policies(state))):
            for depth in (1, 20):
                print(f"{'busy' if busy else 'idle'}, {title:14} depth {depth:<5} {measure(item, depth)}", flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
