"""How long a scheduling pass takes: 10,000 pending jobs on 1,000 nodes. Run:
python -m bench.sched_pass [TIMES AS MANY]

Two clusters: a busy one (every node has running jobs, little fits) and an idle one (hundreds start). Each figure is the
median processor time of what the scheduler engine has done for one cycle: ordering the queue, and planning.

cold      nothing is known, as after a start, and no job's record says yet why it waits
full      the same again, as `flurm scheduler debug-job` does it: known is what each request and account amounts to

Then plans are carried out until nothing more starts, which fills the idle cluster, and passes keep all they can:

config    a partition has been changed: only the order stays, and what follows from the records of jobs
job end   a running job has ended, a second after the last pass
submit    a job was submitted, a second after the last pass
burst     a job was submitted in the second of the last pass
held      so was one that is held

stall     by the clock on the wall: the longest that a pass anew has made another thread wait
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
from flurm.core.records.cluster import Accounting, Cluster, Settings
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import HIGHEST_PRIORITY, Allocation, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, ROOT, Association, Qos, Row, User, with_site
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import Resources
from flurm.core.records.scheduling import Preempting, Priorities, Scheduling, Weights
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put_all
from flurm.sched.likeness import likenesses
from flurm.sched.plan import Plan, plan
from flurm.sched.policies import Backfill
from flurm.sched.queue import Queue, queue_order
from flurm.sched.replay import Replay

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
    first = len(jobs) + 1
    for job_id in range(first, first + PENDING * scale):
        jobs[job_id] = _job(job_id, _request(rng), priority=HIGHEST_PRIORITY - job_id)
    everything = (1 << len(names)) - 1
    parts = {
        "debug": Partition("debug", node_mask=everything),
        "half": Partition("half", node_mask=everything >> len(names) // 2, max_time_min=1440),
    }
    empty = Cluster(
        settings=Settings(default_memory_per_cpu_mib=1000, max_job_count=2 * len(jobs)),
        nodes=Map({node.name: node for node in nodes}),
        node_order=names,
        partitions=Map(parts),
        next_job_id=len(jobs) + 1,
        next_priority=HIGHEST_PRIORITY - len(jobs) - 1,
    )
    return put_all(empty, jobs.values())


def _job(job_id: int, spec: JobSpec, **more: object) -> Job:
    return keep_once(Job(job_id, spec, partition=spec.partitions[0]).with_(**more))


def _request(rng: random.Random) -> JobSpec:
    tasks = rng.choice((1, 1, 1, 1, 2, 4, 8, 16, 64, 256))
    spec = JobSpec(
        partitions=(rng.choice(("debug", "debug", "half")),),
        num_tasks=tasks,
        min_cpus=tasks,
        time_limit_min=rng.choice((5, 10, 30, 60, 240, 600)),
    )
    return spec.with_(memory_per_cpu_mib=2000) if rng.random() < 0.2 else spec


def _fill(node: Node, rng: random.Random, jobs: dict[int, Job]) -> Node:
    used, first = 0, len(jobs) + 1
    while used < CPUS - 1:
        cores = min(rng.choice((1, 2, 4, 8)), CPUS - used)
        share = NodeShare(node.index, ((1 << cores) - 1) << used, Resources(cores, cores * 1000))
        job_id = len(jobs) + 1
        end_s = rng.randrange(60, 36_000)
        spec = JobSpec(partitions=("debug",))
        allocation = Allocation((share,))
        running = {"state": JobState.RUNNING, "node_names": (node.name,), "launch": "sent"}
        jobs[job_id] = _job(job_id, spec, allocation=allocation, end_s=end_s, priority=1, **running)
        used += cores
    return node.with_(
        used_cores=(1 << used) - 1, used=Resources(used, used * 1000), jobs=(*range(first, len(jobs) + 1),)
    )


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
        jobs[job.id] = keep_once(job.with_(spec=spec))
    reserved = (
        Reservation("maintenance", 1, 86_400, 90_000, ("MAINT",), nodes=names),
        Reservation("course", 2, 36_000, 43_200, ("DAILY",), nodes=names[:50]),
        Reservation("debug", 3, 0, 3600, ("TIME_FLOAT",), lead_s=1800, nodes=names[-10:]),
    )
    state = state.with_(
        **dict.fromkeys(("jobs", "pending", "active", "namesakes"), Map()),
        own_registry=with_site(state.own_registry, here).with_rows(rows),
        accounting=Accounting("controllers", True, ("associations", "limits", "safe")),
        scheduling=Scheduling(Priorities(Weights(fair_share=1000)), Preempting("qos", ("requeue",))),
        reservations=Map({each.name: each for each in reserved}),
    )
    return put_all(state, jobs.values())


class Cycles(Replay):
    """A cluster with a queue manager and a scheduler, and nodes that do at once what they are told."""

    def __init__(self, state: Cluster, depth: int) -> None:
        super().__init__(state, 0)
        self._queue, self._policy = Queue(self.cluster, 0), Backfill(depth)
        self._like = [job.spec for _, job in sorted(state.jobs.items())[-100:] if job.spec.qos != "high"]

    def cycle(self) -> Plan:
        """Decide."""
        self._queue = self._queue.following(self.cluster, self.now_s)
        decided = self._policy.plan(self.cluster, self._queue.order, self.now_s)
        assert decided is not None
        return decided

    def come_to_rest(self) -> None:
        """Carry plans out until there is nothing new."""
        while (decided := self.cycle()).is_news:
            self.do(decided.command(self.cluster, self.now_s))

    def after(self, change: Callable[[], object], later_s: int = 0) -> float:
        """Milliseconds of the cycle that follows such a change."""
        took_ms = []
        for _ in range(5):
            self.come_to_rest()
            self.now_s += later_s
            change()
            took_ms.append(_timed(self.cycle))
        return statistics.median(took_ms)

    def change_a_rule(self) -> None:
        """One that lets no other job start."""
        minutes = self.cluster.partitions["half"].max_time_min + 1
        self.do(UpdatePartition(0, "half", changes={"max_time_min": minutes}, now_s=self.now_s))

    def end_a_job(self) -> None:
        """The oldest."""
        job = self.cluster.jobs[min(self.cluster.active)]
        self.do(BatchEnded(job.id, job.batch_host or "", 0, now_s=self.now_s))

    def submit(self, **more: object) -> None:
        """A job like one that is there."""
        self.do(SubmitJob(self._like.pop().with_(**more), now_s=self.now_s))


def _timed(work: Callable[[], object]) -> float:
    gc.collect()
    gc.freeze()
    begun_s = time.process_time()
    _kept = work()
    return (time.process_time() - begun_s) * 1e3


def _unknown(state: Cluster) -> Cluster:
    """The same, of which nothing is remembered."""
    likenesses(waiting=0)
    return state.with_(partitions=Map(state.partitions.items()), reservations=Map(state.reservations.items()))


def measure(state: Cluster, depth: int) -> str:
    """A line of the table."""

    def from_nothing() -> Plan:
        return plan(state, queue_order(state, 0), 0, depth=depth)

    first, anew = [], []
    for _ in range(3):
        state = _unknown(state)
        first.append(_timed(from_nothing))
        anew.append(_timed(from_nothing))
    decided, stall_ms, live = from_nothing(), longest_stall_ms(state, depth), Cycles(state, depth)
    later = (
        live.after(live.change_a_rule),
        live.after(live.end_a_job, 1),
        live.after(live.submit, 1),
        live.after(live.submit),
    )
    times_ms = *map(statistics.median, (first, anew)), *later, live.after(lambda: live.submit(requested_priority=0))
    figures = "".join(f"{each:10.{int(each < 20)}f}" for each in (*times_ms, stall_ms))
    return f"{figures}  {len(decided.starts)} starts, {len(decided.preemptions)} preempted"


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
    titles = "cold", "full", "config", "job end", "submit", "burst", "held", "stall"
    print(f"{'ms':33}{''.join(f'{each:>10}' for each in titles)}  result of the cold pass")
    for busy in (True, False):
        state = cluster(busy, scale=scale)
        for title, each in (("plain", state), ("all policies", with_everything(state))):
            for depth in (1, 20):
                print(f"{'busy' if busy else 'idle'}, {title:14} depth {depth:<5} {measure(each, depth)}", flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
