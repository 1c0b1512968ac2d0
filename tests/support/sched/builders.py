"""Builders of small cluster states for tests of node selection and scheduling."""

from typing import Any

from flurm.core.commands import PendingUpdate, StartDecision
from flurm.core.records.array_index import EMPTY_ARRAY_INDEX
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Reason
from flurm.core.records.jobs import HIGHEST_PRIORITY, Allocation, ArrayTask, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.resources import Resources
from flurm.core.select.node_names import compress, node_mask
from flurm.sched.plan import Plan, plan
from flurm.sched.queue import queue_order
from tests.support.core.world import EMPTY_CLUSTER


class ClusterBuilder:
    """A builder that edits a cluster state directly, bypassing the state machine."""

    __test__ = False

    def __init__(self, nodes: list[Node], partitions: list[Partition], settings: Settings) -> None:
        self.state = EMPTY_CLUSTER.with_(settings=settings)
        tables = self.state.nodes.update({node.name: node for node in nodes})
        self.state = self.state.with_(nodes=tables, node_order=tuple(node.name for node in nodes))
        for partition in partitions:
            self.put_partition(partition)
        self.next_id = 1

    def put_partition(self, partition: Partition) -> None:
        """Add or replace a partition."""
        partition = partition.with_(node_mask=node_mask(self.state, partition.nodes))
        self.state = self.state.with_(partitions=self.state.partitions.set(partition.name, partition))

    def change_partition(self, name: str, **changes: object) -> None:
        """Change fields of a partition."""
        self.put_partition(self.state.partitions[name].with_(**changes))

    def change_node(self, name: str, **changes: object) -> None:
        """Change fields of a node."""
        self.state = self.state.with_(nodes=self.state.nodes.set(name, self.state.nodes[name].with_(**changes)))

    def drain(self, *names: str) -> None:
        """Drain nodes."""
        for name in names:
            self.change_node(name, flags=NodeFlag.DRAIN)

    def put(self, job: Job) -> None:
        """Store a job and update the pending, planned, active and array indexes."""
        jobs = self.state.jobs.set(job.id, job)
        pending, active = self.state.pending, self.state.active
        pending = pending.set(job.id, job.submit_s) if job.is_pending else _without(pending, job.id)
        active = active.set(job.id, job.start_s) if job.allocation is not None else _without(active, job.id)
        arrays, before = self.state.arrays, self.state.jobs.get(job.id)
        if job.array is not None:
            removed, active_delta = [before] if before and before.array else [], len(active) - len(self.state.active)
            arrays = arrays.set(
                job.array.job_id, arrays.get(job.array.job_id, EMPTY_ARRAY_INDEX).updated(removed, [job], active_delta)
            )
        planned = self.state.planned
        planned = planned.set(job.id, 0) if job.is_pending and job.planned_nodes else _without(planned, job.id)
        self.state = self.state.with_(jobs=jobs, pending=pending, active=active, arrays=arrays, planned=planned)

    def submit(self, partition: str = "debug", priority: int | None = None, **spec: Any) -> int:
        """Add a pending job and return its ID. `nodes` is -N and `tasks` is -n."""
        job_id = self.next_id
        self.next_id += 1
        self.put(
            Job(
                id=job_id,
                spec=make_spec(partition=partition, **spec),
                priority=HIGHEST_PRIORITY - job_id if priority is None else priority,
                partition=partition.split(",", maxsplit=1)[0],
                submit_s=job_id,
            )
        )
        return job_id

    def submit_array(self, tasks: int, max_running: int = 0, **spec: Any) -> int:
        """Add an array with pending tasks 0 to `tasks` - 1 and return its ID."""
        job_id = self.submit(**spec)
        array = ArrayTask(job_id, waiting=(1 << tasks) - 1, max_running=max_running, count=tasks, highest=tasks - 1)
        self.put(self.job(job_id).with_(array=array))
        return job_id

    def change_job(self, job_id: int, **changes: object) -> None:
        """Change fields of a job."""
        self.put(self.job(job_id).with_(**changes))

    def job(self, job_id: int) -> Job:
        """Return the job's record."""
        return self.state.jobs[job_id]

    def run(self, node: str, cores: int = 1, minutes: int = 60, memory_mib: int = 0, **spec: Any) -> int:
        """Start a job at time 0 on the first free cores of a node and return its ID."""
        record = self.state.nodes[node]
        free = [core for core in range(record.cores) if not record.used_cores >> core & 1][:cores]
        share = NodeShare(
            record.index, sum(1 << core for core in free), Resources(cores * record.threads_per_core, memory_mib)
        )
        job_id = self.submit(**spec)
        self.start(StartDecision(job_id, Allocation((share,)), "debug"), now_s=0, minutes=minutes)
        return job_id

    def start(self, start: StartDecision, now_s: int, minutes: int | None = None) -> int:
        """Apply a planned start as the state machine would, and return the ID of the running job."""
        job = self.job(start.job_id)
        if start.task_id is not None and job.array is not None:
            job = self._split_task(job, start.task_id)
        limit = minutes or job.spec.time_limit_min or self.state.partitions[start.partition].max_time_min
        self.put(
            job.with_(
                state=JobState.RUNNING,
                reason=Reason.NONE,
                partition=start.partition,
                allocation=start.allocation,
                start_s=now_s,
                end_s=now_s + limit * 60,
            )
        )
        for share in start.allocation.shares:
            node = self.state.node_at(share.node)
            assert not node.used_cores & share.cores, f"cores of {node.name} given out twice"
            self.change_node(
                node.name,
                used_cores=node.used_cores | share.cores,
                used=node.used + share.held,
                exclusive_job=job.id if start.allocation.whole_nodes else 0,
            )
        return job.id

    def finish(self, job_id: int) -> None:
        """End a running job."""
        job = self.job(job_id)
        assert job.allocation is not None
        for share in job.allocation.shares:
            node = self.state.node_at(share.node)
            self.change_node(
                node.name,
                used_cores=node.used_cores & ~share.cores,
                used=node.used - share.held,
                exclusive_job=0,
            )
        self.put(job.with_(state=JobState.COMPLETED, allocation=None))

    def apply_pending_update(self, update: PendingUpdate) -> None:
        """Set a pending job's reason and expected start as the state machine would."""
        self.change_job(
            update.job_id,
            reason=update.reason,
            reason_text=update.text,
            start_s=update.start_s,
            planned_nodes=update.nodes,
        )

    def _split_task(self, job: Job, task_id: int) -> Job:
        assert job.array is not None
        waiting = job.array.waiting & ~(1 << task_id)
        if waiting:
            self.put(job.with_(array=job.array.with_(waiting=waiting)))
            job = job.with_(id=self.next_id)
            self.next_id += 1
        assert job.array is not None
        return job.with_(array=job.array.with_(task_id=task_id, waiting=0))


def cluster_of(
    nodes: int = 2,
    cpus: int = 4,
    memory_mib: int = 4000,
    extra_nodes: tuple[Node, ...] = (),
    partitions: tuple[Partition, ...] = (),
    **settings: Any,
) -> ClusterBuilder:
    """Build a cluster of identical idle nodes n1, n2, ... in partition `debug`, plus any extras."""
    uniform_nodes = [make_node(f"n{number + 1}", cpus=cpus, memory_mib=memory_mib) for number in range(nodes)]
    all_nodes = [node.with_(index=index) for index, node in enumerate([*uniform_nodes, *extra_nodes])]
    if not any(partition.name == "debug" for partition in partitions):
        partitions = (Partition("debug", nodes="ALL", is_default=True), *partitions)
    return ClusterBuilder(all_nodes, list(partitions), Settings(**settings))


def make_node(name: str, cpus: int = 4, memory_mib: int = 4000, **fields: Any) -> Node:
    """Build an idle node, by default with one socket."""
    threads, sockets = int(fields.get("threads_per_core", 1)), int(fields.get("sockets", 1))
    fields.setdefault("cores_per_socket", cpus // threads // sockets)
    return Node(name, 0, cpus=cpus, real_memory_mib=memory_mib, state=NodeState.IDLE, **fields)


def make_spec(
    partition: str = "debug",
    nodes: int | None = None,
    tasks: int | None = None,
    minutes: int | None = None,
    **spec: Any,
) -> JobSpec:
    """Build a job spec as a client would send it. `nodes` is -N, `tasks` is -n and `minutes` is -t."""
    per_task = int(spec.get("cpus_per_task") or 1)
    if nodes is not None:
        spec |= {"min_nodes": nodes, "max_nodes": nodes}
    count = tasks or int(spec.get("min_nodes") or 1)
    spec.setdefault("min_cpus", count * per_task)
    spec.setdefault("time_limit_min", minutes)
    return JobSpec(partitions=tuple(partition.split(",")), num_tasks=tasks, **spec)


def format_allocation(cluster: ClusterBuilder, allocation: Allocation | None) -> str | None:
    """Format an allocation as CPUs per node, such as `n1:1 n2:2`. Return None for None."""
    if allocation is None:
        return None
    return " ".join(f"{cluster.state.node_order[share.node]}:{share.held.cpus}" for share in allocation.shares)


def format_node_mask(cluster: ClusterBuilder, mask: int) -> str:
    """Format a node mask as a hostlist."""
    return compress([cluster.state.node_order[index] for index in bit_indexes(mask)])


def _without(table, key: int):  # type: ignore[no-untyped-def]
    return table.delete(key) if key in table else table


EASY, CONSERVATIVE = 1, 50


def plan_cycle(cluster: ClusterBuilder, now_s: int = 0, depth: int = EASY) -> Plan:
    """Compute one scheduling cycle without applying it."""
    return plan(cluster.state, queue_order(cluster.state, now_s), now_s, depth=depth)


def started_ids(result: Plan) -> list[int]:
    return [start.job_id for start in result.starts]


def pending_reasons(result: Plan) -> dict[int, str]:
    return {update.job_id: update.text or str(update.reason) for update in result.outlooks}
