"""How long a scheduling pass takes: 10,000 pending jobs on 1,000 nodes. Run:
python -m bench.sched_pass [TIMES AS MANY]

Two clusters: a busy one (every node has running jobs, little fits) and an idle one (hundreds start). Processor time,
with the ordering of the queue; no job's record says yet what is found.
"""

from __future__ import annotations

import gc
import random
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

from immutables import Map

from flurm.core.records.cluster import Accounting, Cluster, Settings
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Allocation, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, ROOT, Association, Qos, Row, User, with_site
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import Resources
from flurm.core.records.scheduling import Preempting, Priorities, Scheduling, Weights
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order

NODES, CPUS, PENDING = 1_000, 16, 10_000


def cluster(busy: bool, seed: int = 1, scale: int = 1) -> Cluster:
    """A cluster of equal nodes with a queue of mixed requests."""
    rng = random.Random(seed)
    names = tuple(f"n{index + 1}" for index in range(NODES * scale))
    nodes = [
        Node(name, index, cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=64_000, state=NodeState.IDLE)
        for index, name in enumerate(names)
    ]
    jobs: dict[int, Job] = {}
    if busy:
        for index, node in enumerate(nodes):
            nodes[index] = _fill(node, rng, jobs)
    active = Map(dict.fromkeys(jobs, 0))
    first = len(jobs) + 1
    for job_id in range(first, first + PENDING * scale):
        jobs[job_id] = Job(job_id, _request(rng, job_id), priority=4_000_000_000 - job_id, submit_s=job_id)
    everything = (1 << len(names)) - 1
    parts = {
        "debug": Partition("debug", node_mask=everything),
        "half": Partition("half", node_mask=everything >> len(names) // 2, max_time_min=1440),
    }
    return Cluster(
        settings=Settings(default_memory_per_cpu_mib=1000),
        jobs=Map(jobs),
        nodes=Map({node.name: node for node in nodes}),
        node_order=names,
        partitions=Map(parts),
        pending=Map(dict.fromkeys(range(first, first + PENDING * scale), 0)),
        active=active,
    )


def _request(rng: random.Random, job_id: int) -> JobSpec:
    tasks = rng.choice((1, 1, 1, 1, 2, 4, 8, 16, 64, 256))
    spec = JobSpec(
        partitions=(rng.choice(("debug", "debug", "half")),),
        num_tasks=tasks,
        min_cpus=tasks,
        time_limit_min=rng.choice((5, 10, 30, 60, 240, 600)),
    )
    return spec.with_(memory_per_cpu_mib=2000) if rng.random() < 0.2 else spec


def _fill(node: Node, rng: random.Random, jobs: dict[int, Job]) -> Node:
    used = 0
    while used < CPUS - 1:
        cores = min(rng.choice((1, 2, 4, 8)), CPUS - used)
        share = NodeShare(node.index, ((1 << cores) - 1) << used, Resources(cores, cores * 1000))
        job_id = len(jobs) + 1
        end_s = rng.randrange(60, 36_000)
        spec = JobSpec(partitions=("debug",))
        allocation = Allocation((share,))
        jobs[job_id] = Job(job_id, spec, state=JobState.RUNNING, allocation=allocation, end_s=end_s, priority=1)
        used += cores
    return node.with_(used_cores=(1 << used) - 1, used=Resources(used, used * 1000))


def with_everything(state: Cluster) -> Cluster:
    """The same with 200 users in 20 accounts, limits at both levels and on a QOS, a tenth of the queue in a QOS that
    preempts a tenth of what runs, and three reservations."""
    rng, here, names = random.Random(2), state.settings.cluster_name, state.node_order
    rows: list[Row] = [Qos("normal", 1, limits={"max_wall_pj": 1440}), Qos("low", 2), Qos("high", 3, preempts=(2,))]
    for n in range(20):
        rows.append(Association(here, f"a{n}", id=10 + n, parent=ROOT, limits={"grp_tres": {CPU: len(names)}}))
    for n in range(200):
        own = Association(here, f"a{n % 20}", f"u{n}", id=100 + n, limits={"max_jobs": len(names) // 30})
        rows += [User(f"u{n}", n), own]
    jobs = {}
    for _, job in sorted(state.jobs.items()):
        n, qos = rng.randrange(200), "normal" if rng.random() > 0.1 else "low" if job.allocation else "high"
        spec = job.spec.with_(user_id=n, user_name=f"u{n}", account=f"a{n % 20}", qos=qos)
        jobs[job.id] = job.with_(spec=spec, partition=spec.partitions[0])
    reserved = (
        Reservation("maintenance", 1, 86_400, 90_000, ("MAINT",), nodes=names),
        Reservation("course", 2, 36_000, 43_200, ("DAILY",), nodes=names[:50]),
        Reservation("debug", 3, 0, 3600, ("TIME_FLOAT",), lead_s=1800, nodes=names[-10:]),
    )
    return state.with_(
        jobs=Map(jobs),
        own_registry=with_site(state.own_registry, here).with_rows(rows),
        accounting=Accounting("controllers", True, ("associations", "limits", "safe")),
        scheduling=Scheduling(Priorities(Weights(fair_share=1000)), Preempting("qos", ("requeue",))),
        reservations=Map({each.name: each for each in reserved}),
    )


def measure(state: Cluster, depth: int) -> str:
    """The median of five passes, and what each decides."""
    took_ms = []
    for _ in range(5):
        gc.collect()
        gc.freeze()
        begun_s = time.process_time()
        decided = plan(state, queue_order(state, 0), 0, depth=depth)
        took_ms.append((time.process_time() - begun_s) * 1e3)
    told = f"{statistics.median(took_ms):7.0f} ms  {len(decided.starts)} starts, {len(decided.preemptions)} preempted"
    return f"{told}; others wait {longest_stall_ms(state, depth):.0f} ms at most"


def longest_stall_ms(state: Cluster, depth: int) -> float:
    """By how much a pass makes another thread late, such as the one with the heartbeats."""
    ticks_s = [time.perf_counter()]
    with ThreadPoolExecutor() as pool:
        planned = pool.submit(lambda: plan(state, queue_order(state, 0), 0, depth=depth))
        while not planned.done():
            time.sleep(0.001)
            ticks_s.append(time.perf_counter())
    return max((later - earlier for earlier, later in pairwise(ticks_s)), default=0) * 1e3


def main(scale: int = 1) -> None:
    """Print a line for each cluster and depth."""
    for busy in (True, False):
        state = cluster(busy, scale=scale)
        for title, each in (("plain", state), ("everything on", with_everything(state))):
            for depth in (1, 20):
                print(f"{'busy' if busy else 'idle'}, {title:14} depth {depth:2} {measure(each, depth)}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
