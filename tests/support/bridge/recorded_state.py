"""The cluster recorded by record_queries.py, rebuilt as core state.

Job requests and scheduling decisions are written out here. Only timestamps, priorities and host details are taken from
the recording, because they differ from run to run.
"""

from typing import Any

from immutables import Map

from flurm.bridge.jobs.fields import split_fields
from flurm.core.records.array_index import EMPTY_ARRAY_INDEX
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobState, NodeFlag, NodeState, PartitionState, Reason
from flurm.core.records.jobs import Allocation, ArrayTask, Dependency, Job, JobSpec, NodeShare, Script
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.records.resources import Resources
from protocol.constants import JobFlag, MailFlag
from protocol.hostlist import expand
from tests.support.bridge import recorded
from tests.support.core.world import EMPTY_CLUSTER

DEFAULT_PART = int(JobFlag.USE_DEFAULT_PART)
MEM_SET = int(JobFlag.MEM_SET)
SPEC = JobSpec(
    user_id=1001, group_id=1001, user_name="alice", partitions=("debug",), submit_host="ctl",
    memory_per_cpu_mib=100, bit_flags=DEFAULT_PART,
)  # fmt: skip

SCRIPT = Script(digest="d", work_dir="/mnt/alice")
JOB_OPTIONS: dict[str, dict[str, Any]] = {
    "plain": {},
    "mem": {"num_tasks": 1, "memory_per_cpu_mib": None, "memory_per_node_mib": 200, "time_limit_min": 5,
            "comment": "hello", "std_out": "out.%j.%N", "std_err": "err", "bit_flags": DEFAULT_PART | MEM_SET},
    "two": {"num_tasks": 2, "min_nodes": 2, "max_nodes": 2, "ntasks_per_node": 1, "memory_per_cpu_mib": 150,
            "min_cpus": 2, "bit_flags": DEFAULT_PART | MEM_SET},
    "excl": {"exclusive": 0, "required_nodes": "n4", "work_dir": "/tmp", "time_limit_min": 60},
    "short": {}, "ok": {}, "fail": {}, "sig": {}, "gone": {}, "held": {}, "admin": {}, "dep": {}, "array": {},
    "long": {},
    "whole": {"min_nodes": 4, "max_nodes": 4, "num_tasks": None, "cpus_per_task": 2, "min_cpus": 8, "exclusive": 0,
              "time_limit_min": 3, "nice": 5},
    "begin": {},
    "feat": {"features": "fast", "excluded_nodes": "n2", "num_tasks": 1},
    "opts": {"num_tasks": 3, "max_nodes": 2, "min_cpus": 3, "cpus_per_task": 1, "ntasks_per_node": 2,
             "memory_per_cpu_mib": None, "memory_per_node_mib": 300, "time_min_min": 1, "time_limit_min": 20,
             "std_in": "/dev/null", "std_out": "o%A", "partitions": ("long",), "bit_flags": MEM_SET},
    "multi": {"partitions": ("debug", "long"), "bit_flags": 0},
    "share": {"exclusive": 1, "overcommit": True, "contiguous": True, "tmp_disk_mib": 5},
    "mincpu": {"min_cpus_per_node": 2, "req_switch": 1, "wait_for_switch_s": 300},
    "dist": {"num_tasks": 2, "min_cpus": 2, "sockets_per_node": 1, "cores_per_socket": 2, "threads_per_core": 1,
             "ntasks_per_core": 1},
    "single": {},
    "holes": {},
    "noreq": {"requeue": False, "mail_type": int(MailFlag.JOB_END), "mail_user": "x@y"},
    "mem0": {"memory_per_cpu_mib": None, "memory_per_node_mib": 0, "bit_flags": DEFAULT_PART | MEM_SET},
    "script": {"argv": ("/mnt/alice/s.sh", "a", "b"), "std_out": "s.out"},
    "wide": {"num_tasks": 8, "min_cpus": 8},
    "wide2": {"num_tasks": 8, "min_cpus": 8, "partitions": ("long", "debug"), "time_limit_min": 5, "bit_flags": 0},
    "range": {"num_tasks": 3, "min_nodes": 1, "max_nodes": 3, "min_cpus": 3},
    "twoc": {"num_tasks": 2, "cpus_per_task": 2, "min_cpus": 4},
    "requeue": {},
}  # fmt: skip
REASONS = {
    "whole": Reason.PRIORITY, "begin": Reason.BEGIN_TIME, "dep": Reason.DEPENDENCY, "feat": Reason.RESOURCES,
    "opts": Reason.RESOURCES, "admin": Reason.HELD_ADMIN, "requeue": Reason.BEGIN_TIME,
    "long": Reason.JOB_ARRAY_TASK_LIMIT, "array": Reason.JOB_ARRAY_TASK_LIMIT, "wide2": Reason.PARTITION_CONFIG,
    "two": Reason.BEGIN_TIME,
}  # fmt: skip
HELD_JOBS = ("held", "multi", "share", "mincpu", "dist", "single", "holes", "noreq", "mem0", "script", "admin", "wide",
        "range", "twoc")  # fmt: skip
ARRAYS = {
    "array": ArrayTask(70006, waiting=0x3FF, max_running=2, count=10, lowest=0, highest=9),
    "holes": ArrayTask(70017, waiting=0xAA, count=4, lowest=1, highest=7),
    "long": ArrayTask(0, waiting=0x1C, max_running=1, count=4, lowest=1, highest=4),
}
DEPENDENCIES = {
    "dep": (Dependency("afterok", 70000),),
    "single": (Dependency("singleton"),),
}


def build_cluster(release: str, moment: str, version: int) -> Cluster:
    """Return the complete cluster state at a recorded moment."""
    jobs = recorded.load_reply(release, moment, "jobs2", version).record.jobs
    cluster = build_cluster_without_jobs(release, moment, version)
    arrays: dict[int, tuple[int, ...]] = {}
    jobs_by_id = {}
    for info in jobs:
        jobs_by_id[info.job_id] = build_job(info, cluster, release)
        if info.array_job_id:
            arrays[info.array_job_id] = (*arrays.get(info.array_job_id, ()), info.job_id)
    members = {
        array: EMPTY_ARRAY_INDEX.updated((), [jobs_by_id[job_id] for job_id in ids], 0) for array, ids in arrays.items()
    }
    return cluster.with_(jobs=Map(jobs_by_id), arrays=Map(members))


def build_cluster_without_jobs(release: str, moment: str, version: int) -> Cluster:
    """Return the nodes, partitions and settings at a recorded moment, without job records."""
    node_infos = {node.name: node for node in recorded.load_reply(release, moment, "nodes", version).record.node_array}
    order = ("n1", "n2", "n3", "n4")
    nodes = {name: _build_node(name, index, node_infos[name], moment) for index, name in enumerate(order)}
    for job_info in recorded.load_reply(release, moment, "jobs2", version).record.jobs:
        if job_info.job_state & 0xFF == JobState.RUNNING:
            _add_node_usage(nodes, job_info)
    partitions = (
        Partition("debug", "n[1-4]", 0b1111, is_default=True, max_time_min=60, default_time_min=10),
        Partition("long", "n[3-4]", 0b1100),
        Partition("down", "n[1-4]", 0b1111, state=PartitionState.DOWN),
        Partition("drained", "n[1-4]", 0b1111, state=PartitionState.DRAIN),
    )
    settings = Settings(cluster_name="testc", first_job_id=70000, default_memory_per_cpu_mib=100, selection=("cr_cpu",))
    return EMPTY_CLUSTER.with_(
        settings=settings, nodes=Map(nodes), node_order=order, partitions=Map({p.name: p for p in partitions})
    )


def _build_node(name: str, index: int, info: Any, moment: str) -> Node:
    facts = NodeFacts(
        version=info.version, arch="x86_64", os=info.os, boot_s=info.boot_time, daemon_start_s=info.slurmd_start_time
    )
    node = Node(
        name, index, hostname="ctl", address="127.0.0.1", port=17001 + index, cpus=2, sockets=1, cores_per_socket=2,
        real_memory_mib=1000, features=("fast",) if index < 2 else ("big",), facts=facts, state=NodeState.IDLE,
        last_busy_s=info.last_busy,
    )  # fmt: skip
    if info.node_state & NodeFlag.PLANNED:
        node = node.with_(flags=NodeFlag.PLANNED)
    if moment == "mixed":
        if name == "n3":
            node = node.with_(state=NodeState.DOWN, reason="broken", reason_uid=0, reason_s=info.reason_time)
        if name == "n4":
            node = node.with_(flags=NodeFlag.DRAIN, reason="bad disk", reason_uid=0, reason_s=info.reason_time)
    return node


def _add_node_usage(nodes: dict[str, Node], info: Any) -> None:
    """Add a running job's CPUs and memory to the used resources of its nodes."""
    per_cpu, per_node = (
        JOB_OPTIONS[info.name].get("memory_per_cpu_mib", 100),
        JOB_OPTIONS[info.name].get("memory_per_node_mib", 0),
    )
    for index, name in enumerate(sorted(expand(info.nodes))):
        cpus = (info.job_resrcs.core_bitmap.mask >> 2 * index & 3).bit_count()
        node, memory = nodes[name], per_node or per_cpu * cpus
        nodes[name] = node.with_(used=node.used + Resources(cpus, memory))


def build_job(info: Any, cluster: Cluster, release: str) -> Job:
    """Return the core job that should be reported as the recorded JobInfo `info`."""
    name = info.name
    spec_fields, script_fields = split_fields(JOB_OPTIONS[name])
    spec = SPEC.with_(protocol_version={"22.05": 0x2600, "24.11": 0x2A00}[release], **spec_fields)
    if info.tres_per_task:
        spec = spec.with_(tres_per_task=f"cpu={spec.cpus_per_task}")
    if name == "opts":
        spec = spec.with_(deadline_s=info.deadline)
    state = JobState(info.job_state & 0xFF)
    job = Job(
        info.job_id, spec, SCRIPT.with_(name=name, **script_fields), state=state,
        priority=0 if name in HELD_JOBS else info.priority, partition=spec.partitions[0],
        submit_s=info.submit_time, eligible_s=info.eligible_time, start_s=info.start_time,
        last_evaluated_s=info.last_sched_eval, array=_build_array_task(info),
        scheduled_by="Backfill" if info.bitflags & JobFlag.BACKFILL_SCHED else "Main",
        restarts=info.restart_cnt,
    )  # fmt: skip
    if state is JobState.PENDING:
        return _with_pending_reason(job, info, cluster)
    job = job.with_(end_s=info.end_time, exit_status={"fail": 3 << 8, "sig": 9}.get(name, 0))
    if name in ("fail", "sig"):
        job = job.with_(reason=Reason.NON_ZERO_EXIT_CODE)
    if state is JobState.CANCELLED and info.nodes:
        job = job.with_(exit_status=15)
    if info.nodes:
        return _with_allocation(job, info, cluster)
    reason = Reason.HELD_USER if name in HELD_JOBS else Reason.PRIORITY
    return job.with_(reason=reason, planned_nodes=_node_mask(cluster, info.sched_nodes))


def _with_pending_reason(job: Job, info: Any, cluster: Cluster) -> Job:
    name = job.script.name
    dependencies = DEPENDENCIES.get(name, ())
    reason = REASONS.get(name, Reason.HELD_USER if name in HELD_JOBS else Reason.PRIORITY)
    if name == "dep" and "failed" in info.dependency:
        dependencies = tuple(dependency.with_(state="failed") for dependency in dependencies)
        reason = Reason.DEPENDENCY_NEVER_SATISFIED
    text = info.state_desc if name in ("opts", "wide2") else None
    planned = _node_mask(cluster, info.sched_nodes)
    return job.with_(reason=reason, dependencies=dependencies, reason_text=text, planned_nodes=planned)


def _with_allocation(job: Job, info: Any, cluster: Cluster) -> Job:
    """Return the job with its recorded allocation: the first core or both cores of each node."""
    cores, shares = info.job_resrcs.core_bitmap.mask, []
    whole_nodes = job.script.name in ("excl", "whole")
    for index, node in enumerate(sorted(expand(info.nodes))):
        core_mask = cores >> 2 * index & 3
        cpus = core_mask.bit_count()
        memory = job.spec.memory_per_node_mib or (job.spec.memory_per_cpu_mib or 0) * cpus
        shares.append(NodeShare(cluster.nodes[node].index, core_mask, Resources(cpus, memory)))
    allocation = Allocation(tuple(shares), whole_nodes=whole_nodes)
    names = tuple(cluster.names_in(allocation.node_mask))
    return job.with_(allocation=allocation, node_names=names, time_limit_min=info.time_limit)


def _node_mask(cluster: Cluster, hostlist: str | None) -> int:
    return cluster.mask_of(expand(hostlist)) if hostlist else 0


def _build_array_task(info: Any) -> ArrayTask | None:
    array = ARRAYS.get(info.name)
    if array is None:
        return None
    array = array.with_(job_id=info.array_job_id)
    if info.array_task_id != 0xFFFFFFFE:
        return array.with_(task_id=info.array_task_id, waiting=0)
    return array.with_(waiting=int(info.array_task_str, 16)) if info.array_task_str else array
